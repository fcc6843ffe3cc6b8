//! The demo's cluster: real agent processes, each on its own loopback address.

use std::collections::BTreeSet;
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use dunlin_api::{Endpoint as _, GetStatus, ListNodes, NodeRow};
use dunlin_gossip::contract::MemberState;

use super::guard::{kill_all, processes_in};
use crate::client::Client;
use crate::command::init::InitDocument;
use crate::failure::{Failure, Kind};

/// The polling interval.
pub(super) const POLL_INTERVAL: Duration = Duration::from_millis(15);

/// One node of the demo.
pub(super) struct Node {
    pub(super) name: String,
    pub(super) address: IpAddr,
    pub(super) client: Client,
    dir: PathBuf,
    agent: Option<Child>,
}

impl Node {
    /// The address of the node's DNS server.
    pub(super) const fn dns(&self) -> SocketAddr {
        SocketAddr::new(self.address, 7453)
    }

    /// The node's data directory.
    pub(super) fn dir(&self) -> &Path {
        &self.dir
    }

    const fn port(&self) -> SocketAddr {
        SocketAddr::new(self.address, 7400)
    }
}

/// The nodes of the demo.
pub(super) struct Cluster {
    exe: PathBuf,
    pub(super) nodes: Vec<Node>,
    token: String,
}

impl Cluster {
    /// Creates the cluster and starts every agent. It waits only for the first one.
    pub(super) fn start(exe: &Path, dir: &Path, count: u8) -> Result<Self, Failure> {
        let nodes = (1..=count).map(|n| node(dir, n)).collect::<Result<Vec<_>, _>>()?;
        let mut cluster = Self { exe: exe.to_owned(), nodes, token: String::new() };
        cluster.token = cluster.init()?;
        for n in 0..cluster.nodes.len() {
            cluster.start_agent(n)?;
            if n == 0 {
                let first = &cluster.nodes[0];
                wait("the first agent to answer", Duration::from_secs(20), || {
                    first
                        .client
                        .get(GetStatus.read_as::<serde::de::IgnoredAny>())
                        .map(drop)
                        .map_err(|_| cluster.log_tail(0))
                })?;
            }
        }
        Ok(cluster)
    }

    fn init(&self) -> Result<String, Failure> {
        let first = &self.nodes[0];
        let output = Command::new(&self.exe)
            .args(["init", "--json", "--name", &first.name, "--advertise", &first.port().to_string(), "--data-dir"])
            .arg(&first.dir)
            .output()
            .map_err(|e| Failure::failed(format!("cannot run dunlin init: {e}")))?;
        let errors = String::from_utf8_lossy(&output.stderr).into_owned();
        let document: InitDocument = serde_json::from_slice(&output.stdout)
            .map_err(|_| Failure::failed(format!("dunlin init failed: {}", errors.trim())))?;
        Ok(document.token)
    }

    /// Starts or restarts one agent.
    pub(super) fn start_agent(&mut self, n: usize) -> Result<(), Failure> {
        let seed = self.nodes[0].port().to_string();
        let node = &self.nodes[n];
        let log = File::options().create(true).append(true).open(node.dir.join("agent.log"));
        let log = log.map_err(|e| Failure::failed(format!("{}: {e}", node.dir.display())))?;
        let mut command = Command::new(&self.exe);
        command.arg("agent").arg("--data-dir").arg(&node.dir).args(["--name", &node.name]);
        command.args(["--bind", &node.port().to_string(), "--dns", &node.dns().to_string(), "--workload-dns", "off"]);
        command.args(["--cpus", "1", "--memory", "512M", "--network", "off"]);
        // The nodes share one host, so they need disjoint port ranges for workloads that bind all addresses.
        let base = 21_000 + 500 * n;
        command.args(["--ports", &format!("{base}-{}", base + 499)]);
        if n > 0 {
            command.args(["--join", &seed]).env("DUNLIN_TOKEN", &self.token);
        }
        command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(log);
        let child = command.spawn().map_err(|e| Failure::failed(format!("cannot start an agent: {e}")))?;
        self.nodes[n].agent = Some(child);
        Ok(())
    }

    /// Kills a node's agent, keepers and workloads with SIGKILL, and returns their number. This resembles a power loss,
    /// except that the kernel still refuses connections.
    pub(super) fn kill(&mut self, n: usize) -> usize {
        let mut all = BTreeSet::new();
        // A keeper may start a process between two scans, so repeat until none is left.
        loop {
            let found = processes_in(&self.nodes[n].dir);
            if found.is_empty() {
                break;
            }
            kill_all(&found);
            all.extend(found);
        }
        if let Some(mut agent) = self.nodes[n].agent.take() {
            let _killed = agent.wait();
        }
        all.len()
    }

    /// The last lines of an agent's log, for failures.
    pub(super) fn log_tail(&self, n: usize) -> String {
        let text = std::fs::read_to_string(self.nodes[n].dir.join("agent.log")).unwrap_or_default();
        let lines: Vec<&str> = text.lines().collect();
        let from = lines.len().saturating_sub(5);
        format!("{}'s log ends with: {}", self.nodes[n].name, lines.get(from..).unwrap_or_default().join(" / "))
    }

    /// Succeeds if this node sees all nodes alive.
    pub(super) fn sees_all_alive(&self, n: usize) -> Result<(), String> {
        let rows: Vec<NodeRow> = self.nodes[n].client.get(ListNodes).map_err(|_| self.log_tail(n))?;
        // A known name means that the node's header, and so its capacity, has arrived. Only then can it get replicas.
        let alive = rows.iter().filter(|r| r.state() == Some(MemberState::Alive) && !r.name.is_empty()).count();
        if alive == self.nodes.len() {
            return Ok(());
        }
        Err(format!("{} sees {alive} of {} alive", self.nodes[n].name, self.nodes.len()))
    }
}

fn node(dir: &Path, n: u8) -> Result<Node, Failure> {
    // Each demo uses its own block of 127/8, so that two can run at the same time.
    let pid = std::process::id();
    let block = u8::try_from(pid % 100).unwrap_or(0);
    let sub = u8::try_from(pid / 100 % 250).unwrap_or(0);
    let dir = dir.join(format!("n{n}"));
    std::fs::create_dir_all(&dir).map_err(|e| Failure::failed(format!("cannot create {}: {e}", dir.display())))?;
    Ok(Node {
        name: format!("n{n}"),
        address: IpAddr::V4(Ipv4Addr::new(127, 100 + block, sub, n)),
        client: crate::client::local(&dir),
        dir,
        agent: None,
    })
}

/// Polls until `probe` succeeds. On timeout, the failure includes the probe's last error.
pub(super) fn wait<T>(
    what: &str,
    within: Duration,
    mut probe: impl FnMut() -> Result<T, String>,
) -> Result<T, Failure> {
    let start = Instant::now();
    loop {
        match probe() {
            Ok(value) => return Ok(value),
            Err(missing) if start.elapsed() > within => {
                let text = format!("waited {within:?} for {what}: {missing}");
                return Err(Failure::new(Kind::TimedOut, text, "inspect the cluster with: dunlin demo --hold"));
            }
            Err(_) => std::thread::sleep(POLL_INTERVAL),
        }
    }
}
