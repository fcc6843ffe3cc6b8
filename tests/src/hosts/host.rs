//! One host: a network namespace with a container engine and an agent.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;

use super::{Container, GATEWAY};
use crate::cluster::{TIMEOUT, text};
use crate::env::dunlin;
use crate::netns::{run_best_effort, run_checked, tun};
use crate::site::{Init, find_engine};
use crate::wait::until;

/// The script that starts an engine. It hides the machine's own containerd, which the engine would otherwise share. The
/// engine's mounts disappear with its namespace.
const ENGINE: &str = r#"mkdir -p /run/containerd && mount -t tmpfs tmpfs /run/containerd && exec dockerd "$@""#;
const CGROUPS: &str = "/sys/fs/cgroup";

/// A host. Dropping it kills everything on it.
#[derive(Debug)]
pub struct Host {
    /// The name of the host's node.
    pub name: String,
    /// The host's address.
    pub address: Ipv4Addr,
    /// The agent's data directory.
    pub data: PathBuf,
    /// The name of the host's network namespace, and of its containers' control group.
    namespace: String,
    dir: PathBuf,
    engine: Option<Child>,
    agent: Option<Child>,
}

impl Host {
    pub(super) fn new(tag: &str, number: u8, root: &Path) -> Self {
        let name = format!("h{number}");
        let [a, b, c, _] = GATEWAY.octets();
        let dir = root.join(&name);
        let namespace = format!("{tag}-{name}");
        let address = Ipv4Addr::new(a, b, c, number);
        Self { name, address, data: dir.join("dunlin"), namespace, dir, engine: None, agent: None }
    }

    /// Creates the namespace, plugs it into the switch, and starts the engine.
    pub(super) fn boot(&mut self, switch: &str) {
        let ip = |namespace: &str, words: String| {
            run_checked("ip", &[vec!["-n", namespace], words.split(' ').collect()].concat())
        };
        let own = &self.namespace;
        let port = &self.name;
        run_checked("ip", &["netns", "add", own]);
        ip(switch, format!("link add {port} up master br0 type veth peer name eth0 netns {own}"));
        ip(own, format!("addr add {}/24 dev eth0", self.address));
        ip(own, "link set lo up".to_owned());
        ip(own, "link set eth0 up".to_owned());
        ip(own, format!("route add default via {GATEWAY}"));
        fs::create_dir_all(&self.dir).expect("a folder");
        fs::write(self.dir.join("daemon.json"), "{}").expect("the engine's settings");
        self.start_engine();
    }

    fn start_engine(&mut self) {
        let mut command = self.command("unshare");
        command.args(["--mount", "sh", "-c", ENGINE, "sh", "--host", &self.engine_address(), "--log-level", "warn"]);
        let files = [("config-file", "daemon.json"), ("data-root", "docker"), ("exec-root", "run"), ("pidfile", "pid")];
        for (option, name) in files {
            command.arg(format!("--{option}")).arg(self.dir.join(name));
        }
        command.args([
            "--exec-opt",
            "native.cgroupdriver=cgroupfs",
            "--cgroup-parent",
            &format!("/{}", self.namespace),
        ]);
        // These hosts never have systemd, but they can have the engine of a site that does.
        if Init::from_env() == Init::Systemd {
            let engine = find_engine().expect("the folder of `.ci/new-engine` in DUNLIN_NEW_ENGINE");
            command.env("PATH", format!("{}:/usr/sbin:/usr/bin", engine.display()));
            command.args(["--feature", "containerd-snapshotter=true"]);
        }
        self.engine = Some(self.spawn(command, "engine.log"));
    }

    /// Restarts the engine, which stops its containers.
    pub fn restart_engine(&mut self) {
        stop_child(&mut self.engine, Signal::SIGTERM);
        self.start_engine();
    }

    pub(super) fn start_agent(&mut self, args: &[&str]) {
        let mut command = self.command("unshare");
        // Processes get their own resolv.conf only if mounts are shared, as they are under systemd.
        command.args(["--mount", "--propagation", "shared"]).arg(dunlin()).args(["agent", "--name", &self.name]);
        command.args(["--advertise", &format!("{}:7400", self.address), "--cpus", "8", "--memory", "8G"]).args(args);
        // Tests count pulls and copies, and these hosts share a disk whose free space would decide about spare images.
        command.args(["--spare-images", "0"]);
        self.agent = Some(self.spawn(command, "agent.log"));
    }

    /// Sends the agent a signal and waits for it to exit. Its workloads keep running.
    pub fn stop_agent(&mut self, signal: Signal) {
        stop_child(&mut self.agent, signal);
    }

    /// Waits for the agent to exit by itself, and returns its exit code.
    ///
    /// # Panics
    /// If the agent does not exit in time.
    pub fn wait_for_agent(&mut self) -> Option<i32> {
        let agent = self.agent.as_mut().expect("a running agent");
        let status =
            until("the agent to exit", TIMEOUT, || agent.try_wait().expect("its state").ok_or_else(String::new));
        self.agent = None;
        status.code()
    }

    fn spawn(&self, mut command: Command, log: &str) -> Child {
        let log = File::options().create(true).append(true).open(self.dir.join(log)).expect("a log");
        command.stdout(Stdio::null()).stderr(log).spawn().expect("the program starts")
    }

    fn engine_address(&self) -> String {
        format!("unix://{}", self.dir.join("docker.sock").display())
    }

    /// Builds a command that runs on this host. It uses `nsenter`, because `ip netns exec` hides the control groups.
    pub fn command(&self, program: impl AsRef<std::ffi::OsStr>) -> Command {
        let mut command = Command::new("nsenter");
        command.arg(format!("--net=/var/run/netns/{}", self.namespace)).arg(program).stdin(Stdio::null());
        command
            .env("DOCKER_HOST", self.engine_address())
            .env("DUNLIN_DATA_DIR", &self.data)
            .envs([crate::env::NO_MIN_UPTIME])
            .env_remove("DUNLIN_NETWORK");
        command
    }

    /// Runs a program on this host and returns its output.
    ///
    /// # Errors
    /// The program's output, if it failed.
    pub fn run(&self, program: &str, args: &[&str]) -> Result<String, String> {
        super::container::output_of(self.command(program).args(args))
    }

    /// Runs `docker` against this host's engine.
    ///
    /// # Errors
    /// The command's output, if it failed.
    pub fn docker(&self, args: &[&str]) -> Result<String, String> {
        self.run("docker", args)
    }

    /// Runs a `dunlin` command on this host.
    ///
    /// # Panics
    /// If the binary cannot be started.
    #[must_use]
    pub fn dunlin(&self, args: &[&str]) -> Output {
        self.command(dunlin()).args(args).output().expect("dunlin starts")
    }

    /// Runs a `dunlin` command with a terminal. The file `screen` gets its output as it appears.
    ///
    /// # Errors
    /// The command's output, if it failed.
    pub fn dunlin_on_terminal(&self, args: &[&str], screen: &Path) -> Result<String, String> {
        let line = format!("'{}' '{}'", dunlin().display(), args.join("' '"));
        self.run("script", &["--quiet", "--return", "--flush", "--command", &line, &screen.display().to_string()])
    }

    /// Runs a `dunlin` command with `--json` and parses its output.
    ///
    /// # Errors
    /// The command's error output, and the agent's log.
    pub fn json(&self, args: &[&str]) -> Result<Value, String> {
        let output = self.dunlin(&[args, &["--json"]].concat());
        serde_json::from_slice(&output.stdout)
            .map_err(|_| format!("{args:?}: {}\n{}", text(&output.stderr), self.log()))
    }

    /// Fetches the agent's metrics page.
    ///
    /// # Errors
    /// The agent does not reply.
    pub fn metrics(&self) -> Result<String, String> {
        let mut page = String::new();
        let read = UnixStream::connect(self.data.join("dunlin.sock")).and_then(|mut socket| {
            socket.write_all(b"GET /metrics HTTP/1.1\r\nhost: dunlin\r\nconnection: close\r\n\r\n")?;
            socket.read_to_string(&mut page)
        });
        read.map(|_| page).map_err(|error| error.to_string())
    }

    /// Runs `work` on this host. Sockets that it opens stay there.
    ///
    /// # Errors
    /// Any error of `work`.
    pub fn within<T: Send>(&self, work: impl FnOnce() -> std::io::Result<T> + Send) -> std::io::Result<T> {
        tun::within(&self.namespace, work)
    }

    /// The running container of a replica such as `shop/web.1`.
    ///
    /// # Errors
    /// The replica is not running on this host.
    pub fn container(&self, replica: &str) -> Result<Container, String> {
        Container::find(replica, Path::new("/proc"), |args| self.docker(args))
            .map_err(|why| format!("{}: {why}", self.name))
    }

    /// The processes on this host outside containers, each with its command line.
    #[must_use]
    pub fn processes(&self) -> Vec<(Pid, String)> {
        let listed = Command::new("ip").args(["netns", "pids", &self.namespace]).output();
        let line = |pid: Pid| text(&fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default()).replace('\0', " ");
        pids(&listed.map(|listed| text(&listed.stdout)).unwrap_or_default()).map(|pid| (pid, line(pid))).collect()
    }

    /// The last lines of the agent's log.
    #[must_use]
    pub fn log(&self) -> String {
        let all = fs::read_to_string(self.dir.join("agent.log")).unwrap_or_default();
        let lines: Vec<&str> = all.lines().collect();
        lines[lines.len().saturating_sub(40)..].join("\n")
    }

    pub(super) fn engine_log(&self) -> String {
        fs::read_to_string(self.dir.join("engine.log")).unwrap_or_default()
    }

    /// Kills the agent, the engine and all workloads. It does not panic, since a failed test calls it too.
    pub(super) fn kill_everything(&mut self) {
        stop_child(&mut self.agent, Signal::SIGKILL);
        stop_child(&mut self.engine, Signal::SIGKILL);
        for _ in 0..500 {
            let members = |group: &PathBuf| fs::read_to_string(group.join("cgroup.procs")).unwrap_or_default();
            let contained: String = list_cgroups(&self.namespace).iter().map(members).collect();
            let left: Vec<Pid> = self.processes().into_iter().map(|(pid, _)| pid).chain(pids(&contained)).collect();
            if left.is_empty() {
                return;
            }
            for pid in left {
                let _ = kill(pid, Signal::SIGKILL);
            }
            thaw(&self.namespace);
            std::thread::park_timeout(Duration::from_millis(10));
        }
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        self.kill_everything();
        for group in list_cgroups(&self.namespace) {
            let _ = fs::remove_dir(group);
        }
        run_best_effort("ip", &["netns", "del", &self.namespace]);
    }
}

/// The control group of this name and its children, in all hierarchies. Each group comes before its parent.
pub(crate) fn list_cgroups(name: &str) -> Vec<PathBuf> {
    let folders = |parent: &Path| {
        let entries = fs::read_dir(parent).into_iter().flatten().flatten();
        entries.map(|entry| entry.path()).filter(|path| path.is_dir()).collect::<Vec<_>>()
    };
    let hierarchies = folders(Path::new(CGROUPS)).into_iter().chain([CGROUPS.into()]);
    let parents = hierarchies.map(|hierarchy| hierarchy.join(name)).filter(|parent| parent.is_dir());
    let mut open: Vec<PathBuf> = parents.collect();
    let mut groups = Vec::new();
    while let Some(group) = open.pop() {
        open.extend(folders(&group));
        groups.push(group);
    }
    groups.reverse();
    groups
}

/// Thaws a control group and its children. With cgroup v1, a process that is frozen for a cut does not die before that.
pub(crate) fn thaw(name: &str) {
    for state in list_cgroups(name).iter().map(|group| group.join("freezer.state")).filter(|state| state.exists()) {
        let _may_be_gone = fs::write(state, "THAWED");
    }
}

/// Parses process ids, one per line. A control group lists a process of another PID namespace as 0.
fn pids(lines: &str) -> impl Iterator<Item = Pid> {
    lines.lines().filter_map(|line| line.parse().ok()).filter(|pid| *pid > 1).map(Pid::from_raw)
}

fn stop_child(child: &mut Option<Child>, signal: Signal) {
    if let Some(mut child) = child.take() {
        let _gone = kill(Pid::from_raw(child.id().cast_signed()), signal);
        let _ended = child.wait();
    }
}
