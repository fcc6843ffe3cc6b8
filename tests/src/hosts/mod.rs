//! Hosts with a container engine each, for tests of the service network.
//!
//! A host is a network namespace with its own `dockerd` and its own agent. One more namespace is the switch between
//! them and their default gateway. Nothing touches the network of the machine itself.

mod container;
mod host;
mod images;

use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::Output;
use std::sync::atomic::{AtomicU8, Ordering};

pub use container::Container;
pub(crate) use container::output_of;
pub use host::Host;
pub(crate) use host::{list_cgroups, thaw};
pub use images::write_random;
use serde_json::Value;
use tempfile::TempDir;

use crate::cluster::{TIMEOUT, text};
use crate::env::{has_namespaces, has_program, skip_test};
use crate::netns::{run_best_effort, run_checked, tun};
use crate::wait::until;

/// The address of the hosts' default gateway. It stands for everything outside the cluster.
pub const GATEWAY: Ipv4Addr = Ipv4Addr::new(10, 79, 0, 254);

/// A counter that makes namespace names unique within a test process.
static SETS: AtomicU8 = AtomicU8::new(0);

/// A set of hosts. Dropping it kills their processes and removes their namespaces and files.
#[derive(Debug)]
pub struct Hosts {
    /// The hosts, named `h1`, `h2` and so on.
    pub all: Vec<Host>,
    switch: String,
    token: String,
    root: TempDir,
}

/// True if this machine can run [`Hosts`]. If not, it records the test as skipped.
#[must_use]
pub fn can_run(test: &str) -> bool {
    let has_programs = ["dockerd", "docker", "nft", "iptables", "nsenter", "busybox"].into_iter().all(has_program);
    let can = has_namespaces() && has_programs && Path::new("/dev/net/tun").exists();
    if !can {
        skip_test(test, "it needs root, /dev/net/tun, dockerd, nft, iptables and busybox");
    }
    can
}

/// Checks that the output of `dunlin nodes` has this many live nodes with an engine. The error holds the rows.
pub(crate) fn check_all_have_engines(rows: &Value, count: usize) -> Result<(), String> {
    let has_engine = |row: &&Value| row["state"] == "alive" && row["drivers"].to_string().contains("docker");
    let alive = rows.as_array().into_iter().flatten().filter(has_engine).count();
    if alive == count { Ok(()) } else { Err(rows.to_string()) }
}

impl Hosts {
    /// Starts this many hosts with their engines, and no agent yet.
    ///
    /// # Panics
    /// If an engine does not start.
    #[must_use]
    pub fn new(count: u8) -> Self {
        let tag = format!("dunlin-test-{}-{}", std::process::id(), SETS.fetch_add(1, Ordering::Relaxed));
        let root = TempDir::with_prefix("dunlin-hosts-").expect("a temporary directory");
        let mut hosts = Self { all: Vec::new(), switch: format!("{tag}-switch"), token: String::new(), root };
        let switch = hosts.switch.clone();
        run_checked("ip", &["netns", "add", &switch]);
        run_checked("ip", &["-n", &switch, "link", "add", "br0", "up", "type", "bridge"]);
        run_checked("ip", &["-n", &switch, "addr", "add", &format!("{GATEWAY}/24"), "dev", "br0"]);
        for number in 1..=count {
            hosts.all.push(Host::new(&tag, number, hosts.root.path()));
            hosts.all.last_mut().expect("the new host").boot(&switch);
        }
        for host in &hosts.all {
            until("an engine", TIMEOUT, || host.docker(&["version"]).map_err(|_| host.engine_log()));
        }
        hosts
    }

    /// Gives every engine the image `busybox`.
    ///
    /// # Panics
    /// If this machine has no static busybox.
    pub fn import_busybox(&self) {
        let tree = self.root.path().join("busybox.tar").display().to_string();
        std::fs::write(&tree, dunlin_test_host::engine::busybox_tree().expect("busybox")).expect("a file");
        std::thread::scope(|scope| {
            for host in &self.all {
                scope.spawn(|| host.docker(&["import", &tree, "busybox"]).expect("docker import"));
            }
        });
    }

    /// Creates a cluster at the first host and starts all agents. `init` and `agent` are extra arguments for those two
    /// commands.
    ///
    /// # Panics
    /// If the nodes do not find each other in time.
    pub fn form_cluster(&mut self, init: &[&str], agent: &[&str]) {
        let advertise = format!("{}:7400", self.all[0].address);
        let made = self.all[0].json(&[&["init", "--name", "h1", "--advertise", &advertise], init].concat());
        made.expect("init")["token"].as_str().expect("a token").clone_into(&mut self.token);
        for n in 0..self.all.len() {
            self.start_agent(n, agent);
        }
        self.wait_for_engines();
    }

    /// Waits until every node sees all nodes alive and with an engine.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn wait_for_engines(&self) {
        for host in &self.all {
            until("all nodes alive", TIMEOUT, || {
                check_all_have_engines(&host.json(&["nodes"])?, self.all.len())
                    .map_err(|rows| format!("{rows}\n{}", host.log()))
            });
        }
    }

    /// Starts a host's agent and does not wait for it.
    pub fn start_agent(&mut self, n: usize, args: &[&str]) {
        let seed = format!("{}:7400", self.all[0].address);
        let join = if n == 0 { &[][..] } else { &["--join", &seed, "--token", &self.token] };
        self.all[n].start_agent(&[join, args].concat());
    }

    /// Writes a Compose file and returns its path. `${DUNLIN}` becomes the path of the binary.
    ///
    /// # Panics
    /// If it cannot be written.
    #[must_use]
    pub fn write_file(&self, name: &str, compose: &str) -> PathBuf {
        let file = self.root.path().join(format!("{name}.yaml"));
        std::fs::write(&file, compose.replace("${DUNLIN}", &crate::env::dunlin().display().to_string()))
            .expect("a file");
        file
    }

    /// Deploys a Compose file at the first host, and waits until it is ready. Returns what the command printed.
    ///
    /// # Panics
    /// If the deploy fails.
    pub fn deploy(&self, stack: &str, compose: &str) -> String {
        let file = self.write_file(stack, compose).display().to_string();
        let args = ["deploy", "--stack", stack, "--wait", "--timeout", "240", "-f", &file];
        let Output { status, stdout, stderr } = self.all[0].dunlin(&args);
        let output = text(&stdout) + &text(&stderr);
        assert!(status.success(), "{output}\n{}", text(&self.all[0].dunlin(&["ps"]).stdout));
        output
    }

    /// Plugs a host's cable in, or pulls it.
    pub fn set_link(&self, n: usize, is_up: bool) {
        run_checked("ip", &["-n", &self.switch, "link", "set", &self.all[n].name, if is_up { "up" } else { "down" }]);
    }

    /// Cuts a host's link and kills everything on it, as a power cut does.
    pub fn cut_power(&mut self, n: usize) {
        self.set_link(n, false);
        self.all[n].kill_everything();
    }

    /// Runs `work` at the gateway. Sockets that it opens stay there.
    ///
    /// # Errors
    /// Any error of `work`.
    pub fn at_gateway<T: Send>(&self, work: impl FnOnce() -> std::io::Result<T> + Send) -> std::io::Result<T> {
        tun::within(&self.switch, work)
    }
}

impl Drop for Hosts {
    fn drop(&mut self) {
        if std::thread::panicking() {
            self.all.iter().for_each(|host| eprintln!("--- the agent of {}\n{}", host.name, host.log()));
        }
        self.all.clear();
        run_best_effort("ip", &["netns", "del", &self.switch]);
    }
}
