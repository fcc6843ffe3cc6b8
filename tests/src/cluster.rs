//! A cluster of real agents, each on its own loopback address, driven through the command line as a user would.

use std::fs::File;
use std::net::Ipv4Addr;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Output, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use serde_json::Value;
use tempfile::TempDir;

use crate::env::dunlin;
use crate::netns::Network;
use crate::wait::until;

/// The timeout for anything that should take seconds.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The default CPUs and memory of a node.
const CAPACITY: [&str; 2] = ["2", "1G"];

/// The command prefix for agents in network namespaces. It makes mounts shared, as systemd does. Without shared mounts,
/// process workloads see the host's `resolv.conf`.
const WITH_SHARED_MOUNTS: [&str; 4] = ["unshare", "--mount", "--propagation", "shared"];

/// A counter that gives each cluster of a test process its own addresses.
static CLUSTERS: AtomicU8 = AtomicU8::new(0);

/// One node.
#[derive(Debug)]
pub struct Node {
    /// The node's name.
    pub name: String,
    /// The node's address.
    pub address: Ipv4Addr,
    /// The node's data directory.
    pub dir: PathBuf,
    agent: Option<Child>,
    /// The binary that runs this node's agent and commands.
    binary: PathBuf,
    /// The command prefix that enters this node's host. It is empty for nodes on loopback.
    prefix: Vec<String>,
}

impl Node {
    /// Builds a command that runs a program on this node's host.
    fn command(&self, program: &str) -> Command {
        let mut words = self.prefix.iter().map(String::as_str).chain([program]);
        let mut command = Command::new(words.next().unwrap_or(program));
        command.args(words);
        command
    }

    /// Builds a `dunlin` command for this node without starting it.
    #[must_use]
    pub fn dunlin(&self, args: &[&str]) -> Command {
        let mut command = Command::new(&self.binary);
        command.arg("--data-dir").arg(&self.dir).args(args).envs([crate::env::NO_MIN_UPTIME]);
        command
    }

    /// Runs a `dunlin` command against this node.
    ///
    /// # Panics
    /// If the binary cannot be started.
    #[must_use]
    pub fn run(&self, args: &[&str]) -> Output {
        self.dunlin(args).stdin(Stdio::null()).output().expect("the dunlin binary starts")
    }

    /// Runs a `dunlin` command with `--json` and parses its output.
    ///
    /// # Errors
    /// The command's output, if it is not JSON.
    pub fn json(&self, args: &[&str]) -> Result<Value, String> {
        let mut args = args.to_vec();
        args.push("--json");
        let output = self.run(&args);
        serde_json::from_slice(&output.stdout)
            .map_err(|_| format!("{args:?}: {} {}", text(&output.stdout), text(&output.stderr)))
    }

    /// The last lines of the agent's log.
    #[must_use]
    pub fn log(&self) -> String {
        let all = std::fs::read_to_string(self.dir.join("agent.log")).unwrap_or_default();
        let lines: Vec<&str> = all.lines().collect();
        lines.get(lines.len().saturating_sub(15)..).unwrap_or_default().join("\n")
    }

    /// The agent's process id, while it runs.
    #[must_use]
    pub fn pid(&self) -> Option<u32> {
        self.agent.as_ref().map(Child::id)
    }
}

/// A test cluster. Dropping it kills all its processes.
#[derive(Debug)]
pub struct Cluster {
    /// The nodes, named `n1`, `n2` and so on.
    pub nodes: Vec<Node>,
    token: String,
    root: TempDir,
    /// The network of namespaces, unless the nodes are on loopback.
    pub network: Option<Network>,
    /// The CPUs and memory that each agent reports for its host.
    capacity: [String; 2],
    /// Extra command-line options for each agent.
    options: Vec<String>,
    /// True if agents get `--bind` and `--dns`. Otherwise they detect their address, which needs one host per agent.
    pub is_bound: bool,
}

impl Cluster {
    /// Starts a cluster on loopback and waits until all nodes see each other.
    ///
    /// # Panics
    /// If the cluster does not form in time.
    #[must_use]
    pub fn start(count: u8) -> Self {
        Self::with(count, None, CAPACITY)
    }

    /// Starts a cluster whose hosts are network namespaces. Needs root.
    ///
    /// # Panics
    /// If the cluster does not form in time.
    #[must_use]
    pub fn start_on_network(count: u8) -> Self {
        Self::with(count, Some(Network::new(count)), CAPACITY)
    }

    /// Starts a cluster on `network`, or on loopback without one. `capacity` is each node's CPUs and memory.
    ///
    /// # Panics
    /// If the cluster does not form in time.
    #[must_use]
    pub fn with(count: u8, network: Option<Network>, capacity: [&str; 2]) -> Self {
        Self::build(count, network, capacity, &[])
    }

    /// Starts a cluster on loopback, with extra options for each agent.
    ///
    /// # Panics
    /// If the cluster does not form in time.
    #[must_use]
    pub fn with_options(count: u8, options: &[&str]) -> Self {
        Self::build(count, None, CAPACITY, options)
    }

    /// Starts a cluster in network namespaces, with extra options for each agent. Needs root.
    ///
    /// # Panics
    /// If the cluster does not form in time.
    #[must_use]
    pub fn on_network_with_options(count: u8, options: &[&str]) -> Self {
        Self::build(count, Some(Network::new(count)), CAPACITY, options)
    }

    /// Starts a cluster on loopback with one node for each of the given binaries.
    ///
    /// # Panics
    /// If the cluster does not form in time.
    #[must_use]
    pub fn with_programs(programs: &[&Path]) -> Self {
        Self::build_with_programs(programs, None, CAPACITY, &[])
    }

    pub(crate) fn build(count: u8, network: Option<Network>, capacity: [&str; 2], options: &[&str]) -> Self {
        Self::build_with_programs(&vec![dunlin(); usize::from(count)], network, capacity, options)
    }

    fn build_with_programs(
        programs: &[&Path],
        network: Option<Network>,
        capacity: [&str; 2],
        options: &[&str],
    ) -> Self {
        let root = TempDir::with_prefix("dunlin-test-").expect("a temporary directory");
        let serial = CLUSTERS.fetch_add(1, Ordering::Relaxed);
        let pid = std::process::id();
        let block = 100 + u8::try_from(pid % 100).expect("below 100");
        let sub = u8::try_from((pid / 100 + u32::from(serial) * 17) % 250).expect("below 250");
        let nodes = (1_u8..)
            .zip(programs)
            .map(|(n, program)| Node {
                name: format!("n{n}"),
                address: network
                    .as_ref()
                    .map_or_else(|| Ipv4Addr::new(127, block, sub, n), |w| w.address(usize::from(n) - 1)),
                dir: root.path().join(format!("n{n}")),
                agent: None,
                binary: program.to_path_buf(),
                prefix: network.as_ref().map_or_else(Vec::new, |w| {
                    [w.prefix(usize::from(n) - 1), WITH_SHARED_MOUNTS.map(str::to_owned).to_vec()].concat()
                }),
            })
            .collect();
        let capacity = capacity.map(str::to_owned);
        let options = options.iter().map(ToString::to_string).collect();
        let mut cluster = Self { nodes, token: String::new(), root, network, capacity, options, is_bound: true };
        for node in &cluster.nodes {
            std::fs::create_dir_all(&node.dir).expect("a data directory");
        }
        let advertise = format!("{}:7400", cluster.nodes[0].address);
        let init = cluster.nodes[0].json(&["init", "--name", "n1", "--advertise", &advertise]).expect("init");
        init["token"].as_str().expect("a token").clone_into(&mut cluster.token);
        for n in 0..cluster.nodes.len() {
            cluster.start_agent(n);
            if n == 0 {
                until("the first agent", TIMEOUT, || cluster.nodes[0].json(&["status"]));
            }
        }
        cluster.wait_for_all_alive();
        cluster
    }

    /// Sets the join token for agents that start later. With an empty token, they start without `--join`.
    pub fn set_token(&mut self, token: &str) {
        token.clone_into(&mut self.token);
    }

    /// Sets the extra command-line options for agents that start later.
    pub fn set_options(&mut self, options: &[&str]) {
        self.options = options.iter().map(ToString::to_string).collect();
    }

    /// Starts one more node on loopback. It joins with the current token.
    ///
    /// # Panics
    /// If the agent cannot be started.
    pub fn add_node(&mut self) {
        let n = self.add_host();
        std::fs::create_dir_all(&self.nodes[n].dir).expect("a data directory");
        self.start_agent(n);
    }

    /// Adds a host on loopback with a copy of another node's data directory. Does not start its agent.
    ///
    /// # Panics
    /// If the directory cannot be copied.
    pub fn add_copy(&mut self, of: usize) {
        let n = self.add_host();
        let copied = Command::new("cp").arg("-a").args([&self.nodes[of].dir, &self.nodes[n].dir]).status();
        assert!(copied.expect("cp").success());
    }

    fn add_host(&mut self) -> usize {
        let n = self.nodes.len();
        let [a, b, c, _] = self.nodes[0].address.octets();
        let name = format!("n{}", n + 1);
        let dir = self.root.path().join(&name);
        let last = u8::try_from(n + 1).expect("few nodes");
        let address = Ipv4Addr::new(a, b, c, last);
        let binary = self.nodes[0].binary.clone();
        self.nodes.push(Node { name, address, dir, agent: None, prefix: Vec::new(), binary });
        n
    }

    /// Changes the last octet of a host's address. The node's next agent binds to the new address.
    pub fn move_node(&mut self, n: usize, last: u8) {
        let [a, b, c, _] = self.nodes[n].address.octets();
        self.nodes[n].address = Ipv4Addr::new(a, b, c, last);
    }

    /// Sets the binary for a node's next agent and for all later commands.
    pub fn replace_program(&mut self, n: usize, program: &Path) {
        program.clone_into(&mut self.nodes[n].binary);
    }

    /// Starts or restarts an agent and does not wait for it.
    ///
    /// # Panics
    /// If the agent cannot be started.
    pub fn start_agent(&mut self, n: usize) {
        self.start_agent_with(n, &[]);
    }

    /// Starts or restarts an agent with extra environment variables, and does not wait for it.
    ///
    /// # Panics
    /// If the agent cannot be started.
    pub fn start_agent_with(&mut self, n: usize, environment: &[(&str, &str)]) {
        let seed = format!("{}:7400", self.nodes[0].address);
        let node = &mut self.nodes[n];
        let log = File::options().create(true).append(true).open(node.dir.join("agent.log")).expect("a log");
        let mut command = node.command(&node.binary.display().to_string());
        command.arg("agent").arg("--data-dir").arg(&node.dir).args(["--name", &node.name]);
        if self.is_bound {
            command.args(["--bind", &format!("{}:7400", node.address), "--dns", &format!("{}:7453", node.address)]);
        }
        // The ranges repeat in a large cluster, so that they stay below the kernel's ephemeral ports.
        let base = 22_000 + 400 * (n % 25);
        let [cpus, memory] = &self.capacity;
        command.args(["--cpus", cpus, "--memory", memory, "--ports", &format!("{base}-{}", base + 399)]);
        if n > 0 && !self.token.is_empty() {
            command.args(["--join", &seed]).env("DUNLIN_TOKEN", &self.token);
        }
        // These hosts share one container engine. `hosts` is the harness for the service network.
        command.env("DUNLIN_NETWORK", "off");
        // Only one agent on this machine can serve DNS on the engine's bridge, so a test has to ask for that.
        if node.prefix.is_empty() && !self.options.iter().any(|option| option == "--workload-dns") {
            command.args(["--workload-dns", "off"]);
        }
        command.args(&self.options).envs(environment.iter().copied());
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        node.agent = Some(command.spawn().expect("an agent"));
    }

    /// Waits for an agent to exit by itself, and returns its exit code.
    ///
    /// # Panics
    /// If the agent is not running, or does not exit in time.
    pub fn wait_for_exit(&mut self, n: usize) -> Option<i32> {
        let node = &mut self.nodes[n];
        let mut agent = node.agent.take().expect("a running agent");
        let ended = until("the agent to exit", TIMEOUT, || match agent.try_wait() {
            Ok(Some(status)) => Ok(status),
            Ok(None) => Err(node.log()),
            Err(error) => Err(error.to_string()),
        });
        ended.code()
    }

    /// Kills only the agent, with SIGKILL. Its workloads keep running.
    ///
    /// # Panics
    /// If the agent is not running.
    pub fn kill_agent(&mut self, n: usize) {
        let mut agent = self.nodes[n].agent.take().expect("a running agent");
        agent.kill().expect("SIGKILL");
        agent.wait().expect("its exit status");
    }

    /// Kills all processes of a node with SIGKILL: agent, keepers and workloads.
    pub fn kill_node(&mut self, n: usize) {
        let dir = self.nodes[n].dir.clone();
        until("the node's processes to exit", TIMEOUT, || {
            let left = processes_in(&dir);
            left.iter().for_each(|pid| kill9(*pid));
            if left.is_empty() { Ok(()) } else { Err(format!("{left:?}")) }
        });
        if let Some(mut agent) = self.nodes[n].agent.take() {
            agent.wait().expect("its exit status");
        }
    }

    /// Waits until every running node sees all nodes alive, and knows their names.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn wait_for_all_alive(&self) {
        let all = self.nodes.len();
        for node in self.nodes.iter().filter(|n| n.agent.is_some()) {
            until("all nodes alive", TIMEOUT, || {
                let rows = node.json(&["nodes"]).map_err(|e| format!("{e}\n{}", node.log()))?;
                // A member has no name until its header arrives.
                let is_known = |r: &&Value| self.nodes.iter().any(|n| r["name"] == n.name.as_str());
                let alive =
                    rows.as_array().into_iter().flatten().filter(|r| r["state"] == "alive").filter(is_known).count();
                if alive == all { Ok(()) } else { Err(format!("{} sees {alive} of {all}: {rows}", node.name)) }
            });
        }
    }

    /// Writes a Compose file, deploys it at a node as the stack `shop`, and returns the command's output.
    ///
    /// # Panics
    /// If the file cannot be written.
    #[must_use]
    pub fn deploy(&self, n: usize, compose: &str, more: &[&str]) -> Output {
        let file = self.root.path().join(format!("compose-{n}.yaml"));
        std::fs::write(&file, compose.replace("${DUNLIN}", &dunlin().display().to_string())).expect("a file");
        let file = file.display().to_string();
        let mut args = vec!["deploy", "-f", &file, "--stack", "shop"];
        args.extend_from_slice(more);
        self.nodes[n].run(&args)
    }

    /// The rows of `dunlin ps` at a node.
    ///
    /// # Errors
    /// The command's output, if it is not JSON.
    pub fn ps(&self, n: usize) -> Result<Vec<Value>, String> {
        self.nodes[n].json(&["ps"]).map(|v| v.as_array().cloned().unwrap_or_default())
    }

    /// Waits until a node lists exactly this many replicas, all ready, and returns their rows.
    ///
    /// # Panics
    /// If that does not happen in time.
    #[must_use]
    pub fn wait_ready(&self, n: usize, replicas: usize) -> Vec<Value> {
        until(&format!("{replicas} ready replicas"), TIMEOUT, || {
            let rows = self.ps(n)?;
            let ready: Vec<Value> = rows.iter().filter(|r| r["ready"] == true).cloned().collect();
            if ready.len() == replicas && rows.len() == replicas {
                Ok(ready)
            } else {
                Err(format!("{} ready: {}\n{}", ready.len(), Value::from(rows), self.nodes[n].log()))
            }
        })
    }

    /// Resolves a name at a node with `dig +short`, and returns the sorted lines.
    ///
    /// # Panics
    /// If dig cannot be started.
    #[must_use]
    pub fn dig(&self, n: usize, name: &str, kind: &str) -> Vec<String> {
        let server = format!("@{}", self.nodes[n].address);
        let args = [&server, "-p", "7453", "+short", "+tries=1", "+time=2", name, kind];
        let output = self.nodes[n].command("dig").args(args).output().expect("dig");
        let mut lines: Vec<String> = text(&output.stdout).lines().map(str::to_owned).collect();
        lines.sort();
        lines
    }
}

impl Drop for Cluster {
    fn drop(&mut self) {
        for n in 0..self.nodes.len() {
            let dir = self.nodes[n].dir.clone();
            for _ in 0..200 {
                let left = processes_in(&dir);
                if left.is_empty() {
                    break;
                }
                left.iter().for_each(|pid| kill9(*pid));
                std::thread::park_timeout(Duration::from_millis(10));
            }
            if let Some(mut agent) = self.nodes[n].agent.take() {
                let _ended = agent.wait();
            }
        }
    }
}

/// Converts a command's output to text.
#[must_use]
pub fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

/// Sends SIGKILL. It is no error if the process has already exited.
pub fn kill9(pid: u32) {
    let _gone = kill(Pid::from_raw(pid.cast_signed()), Signal::SIGKILL);
}

/// Lists the processes that have `dir` on their command line or run inside it.
#[must_use]
pub fn processes_in(dir: &Path) -> Vec<u32> {
    let me = std::process::id();
    let needle = dir.display().to_string();
    let mut found = Vec::new();
    for entry in std::fs::read_dir("/proc").into_iter().flatten().flatten() {
        let Some(pid) = entry.file_name().to_str().and_then(|n| n.parse::<u32>().ok()) else { continue };
        let line = text(&std::fs::read(entry.path().join("cmdline")).unwrap_or_default());
        let works_there = std::fs::read_link(entry.path().join("cwd")).is_ok_and(|cwd| cwd.starts_with(dir));
        if pid != me && !line.is_empty() && (works_there || line.contains(&needle)) {
            found.push(pid);
        }
    }
    found
}
