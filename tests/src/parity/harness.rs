//! Applies a scenario's operations to real agents, and tracks which hosts are dead, paused or partitioned.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use dunlin_sim::scenario::{Scenario, Start};

use super::history::Applied;
use super::plan::Operation;
use super::watch::now_ms;
use crate::cluster::{Cluster, kill9, processes_in, text};
use crate::netns::Network;
use crate::query;

/// A real cluster, and the faults that are currently applied to it.
#[derive(Debug)]
pub struct Harness {
    /// The agents.
    pub cluster: Cluster,
    scenario: Scenario,
    /// The number of versions deployed so far. It makes each version distinct.
    versions: u32,
    /// True while a stack is deployed.
    pub deployed: bool,
    /// Hosts without an agent. The value is true if the whole host is down.
    dead: BTreeMap<usize, bool>,
    /// `cut` holds the hosts on the far side of a partition, and `mute` those that cannot send.
    cut: BTreeSet<usize>,
    mute: BTreeSet<usize>,
    /// Paused agents, each with the time when it resumes.
    paused: Vec<(usize, Instant)>,
    /// The last status of each killed agent, kept for its counters.
    pub past_statuses: Vec<serde_json::Value>,
}

impl Harness {
    /// Wraps a running cluster.
    #[must_use]
    pub fn new(cluster: Cluster, scenario: Scenario) -> Self {
        Self {
            cluster,
            scenario,
            versions: 0,
            deployed: false,
            dead: BTreeMap::new(),
            cut: BTreeSet::new(),
            mute: BTreeSet::new(),
            paused: Vec::new(),
            past_statuses: Vec::new(),
        }
    }

    /// The number of nodes.
    #[must_use]
    pub fn size(&self) -> usize {
        self.cluster.nodes.len()
    }

    /// True while the agent of host `n` runs.
    #[must_use]
    pub fn is_up(&self, n: usize) -> bool {
        !self.dead.contains_key(&n)
    }

    /// The hosts whose agents run.
    #[must_use]
    pub fn up(&self) -> Vec<usize> {
        (0..self.size()).filter(|n| self.is_up(*n)).collect()
    }

    /// True if two hosts can reach each other in both directions.
    #[must_use]
    pub fn can_reach(&self, a: usize, b: usize) -> bool {
        self.cut.contains(&a) == self.cut.contains(&b) && !self.mute.contains(&a) && !self.mute.contains(&b)
    }

    /// True while the agent of host `n` is paused.
    #[must_use]
    pub fn is_paused(&self, n: usize) -> bool {
        self.paused.iter().any(|(paused, _)| *paused == n)
    }

    fn network(&self) -> &Network {
        self.cluster.network.as_ref().expect("a network of its own")
    }

    /// Establishes the scenario's initial state. For the start `running`, it deploys the stack and waits until that is
    /// ready.
    ///
    /// # Panics
    /// If the cluster does not settle.
    pub fn start(&mut self) {
        self.settle("the start");
        if self.scenario.start == Start::Running {
            self.deploy(&[0], false);
            self.settle("the first deploy");
        }
    }

    /// Applies an operation. Returns it with its hosts resolved, and with the time when it took effect.
    ///
    /// # Panics
    /// If the operation fails or has no effect.
    pub fn apply(&mut self, operation: &Operation) -> Applied {
        let operation = match operation {
            Operation::CrashBusyHosts(count) => Operation::CrashHosts(self.pick_busy_hosts(*count)),
            other => other.clone(),
        };
        let before = now_ms();
        match &operation {
            Operation::Deploy { at, same } => self.deploy(at, *same),
            Operation::Scale { service, replicas } => {
                self.write(&["scale", &format!("{service}={replicas}")]);
            }
            Operation::Remove => {
                self.write(&["rm", "shop"]);
                self.deployed = false;
            }
            Operation::CrashAgents(hosts) => hosts.iter().for_each(|n| self.crash_agent(*n)),
            Operation::CrashHosts(hosts) => return Applied { at_ms: self.crash_hosts(hosts), operation },
            Operation::CrashBusyHosts(_) => {}
            Operation::KillProcesses(count) => self.kill_processes(usize::try_from(*count).unwrap_or(usize::MAX)),
            Operation::Restart => self.restart(),
            Operation::Pause(hosts, time) => hosts.iter().for_each(|n| self.pause(*n, *time)),
            Operation::Partition(far) => {
                let near: Vec<usize> = (0..self.size()).filter(|n| !far.contains(n)).collect();
                self.network().cut(&near, far);
                self.cut.extend(far);
            }
            Operation::Mute(hosts) => {
                hosts.iter().for_each(|n| self.network().mute(*n));
                self.mute.extend(hosts);
            }
            Operation::Heal => {
                (0..self.size()).filter(|n| self.is_up(*n)).for_each(|n| self.network().heal_around(n));
                self.cut.clear();
                self.mute.clear();
            }
            Operation::Network(conditions) => self.network().set(conditions.clone()),
        }
        Applied { at_ms: before, operation }
    }

    /// Picks `count` hosts from the end, and prefers those that run a replica. It never picks the first host.
    fn pick_busy_hosts(&self, count: usize) -> Vec<usize> {
        let rows = query::ready(&self.cluster, self.up()[0], "").expect("the ready replicas");
        let runs = |n: &usize| rows.iter().any(|row| row["node"] == self.cluster.nodes[*n].name.as_str());
        let busy = self.up().into_iter().filter(|n| *n > 0);
        let mut order: Vec<usize> = busy.rev().collect();
        order.sort_by_key(|n| !runs(n));
        order.truncate(count);
        assert_eq!(order.len(), count, "too few hosts are up");
        order
    }

    fn write(&self, args: &[&str]) {
        let at = self.up().first().copied().expect("a running agent");
        let output = self.cluster.nodes[at].run(args);
        assert!(output.status.success(), "{args:?}: {} {}", text(&output.stdout), text(&output.stderr));
    }

    /// Saves an agent's counters, which are lost when it is killed.
    fn save_counters(&mut self, n: usize) {
        if let Ok(status) = query::agent(&self.cluster, n, "status") {
            self.past_statuses.push(status);
        }
    }

    fn crash_agent(&mut self, n: usize) {
        self.save_counters(n);
        self.cluster.kill_agent(n);
        self.dead.insert(n, false);
    }

    /// Simulates a power cut: the hosts send nothing, not even a refusal. Returns the time when they fell silent.
    fn crash_hosts(&mut self, hosts: &[usize]) -> u64 {
        hosts.iter().for_each(|n| self.save_counters(*n));
        if let Some(network) = self.cluster.network.as_ref() {
            hosts.iter().for_each(|n| network.silence(*n));
        }
        let silent = now_ms();
        for n in hosts {
            self.cluster.kill_node(*n);
            self.dead.insert(*n, true);
        }
        silent
    }

    fn kill_processes(&self, count: usize) {
        let mut rows = query::ready(&self.cluster, 0, "").expect("the ready replicas");
        rows.reverse();
        assert!(rows.len() >= count, "only {} run", rows.len());
        for row in rows.iter().take(count) {
            let node = self.cluster.nodes.iter().find(|node| row["node"] == node.name.as_str()).expect("its node");
            let port = format!("PORT={}", query::endpoint(row).expect("an endpoint").port());
            let serves = |pid: &u32| {
                let read = |file: &str| text(&std::fs::read(format!("/proc/{pid}/{file}")).unwrap_or_default());
                read("cmdline").split('\0').nth(1) == Some("hello") && read("environ").split('\0').any(|v| v == port)
            };
            kill9(processes_in(&node.dir).into_iter().find(serves).expect("the workload's process"));
        }
    }

    fn restart(&mut self) {
        assert!(!self.dead.is_empty(), "nothing is dead");
        for (n, whole) in std::mem::take(&mut self.dead) {
            if let Some(network) = self.cluster.network.as_ref().filter(|_| whole) {
                network.heal_around(n);
            }
            self.cluster.start_agent(n);
        }
    }

    fn pause(&mut self, n: usize, time: Duration) {
        self.signal(n, "-STOP");
        self.paused.push((n, Instant::now() + time));
    }

    fn signal(&self, n: usize, signal: &str) {
        let pid = self.cluster.nodes[n].pid().expect("a running agent").to_string();
        let status = std::process::Command::new("kill").args([signal, &pid]).status();
        assert!(status.is_ok_and(|s| s.success()), "kill {signal} {pid}");
    }

    /// Resumes the agents whose pause is over. Returns when the next pause ends.
    pub fn wake(&mut self) -> Option<Instant> {
        let now = Instant::now();
        let (over, still): (Vec<_>, Vec<_>) =
            std::mem::take(&mut self.paused).into_iter().partition(|(_, until)| *until <= now);
        over.iter().for_each(|(n, _)| self.signal(*n, "-CONT"));
        self.paused = still;
        self.paused.iter().map(|(_, until)| *until).min()
    }

    fn deploy(&mut self, at: &[usize], same: bool) {
        std::thread::scope(|scope| {
            for (index, n) in at.iter().enumerate() {
                self.versions += u32::from(index == 0 || !same);
                let compose = self.compose(self.versions);
                let cluster = &self.cluster;
                scope.spawn(move || {
                    let output = cluster.deploy(*n, &compose, &[]);
                    assert!(output.status.success(), "{} {}", text(&output.stdout), text(&output.stderr));
                });
            }
        });
        self.deployed = true;
    }

    /// The Compose file for the scenario's services, with the same health check timing as in the simulator.
    fn compose(&self, version: u32) -> String {
        let hosts = u32::try_from(self.size()).unwrap_or(u32::MAX);
        let mut compose = "services:\n".to_owned();
        for line in &self.scenario.services {
            let replicas = line.replicas.among(hosts);
            let reserve = line.behaviour.reserve;
            let cpus = format!("{}.{:03}", reserve.cpu_milli / 1_000, reserve.cpu_milli % 1_000);
            compose.push_str(&format!(
                "  {}:\n    command: ${{DUNLIN}} hello\n    environment: {{GREETING: version-{version}}}\n    \
                 ports: [{{target: 8080, name: http}}]\n    stop_grace_period: 5s\n    deploy:\n      replicas: \
                 {replicas}\n      restart_policy: {{condition: any, delay: 1s, window: 5s}}\n      \
                 resources: {{reservations: {{cpus: '{cpus}', memory: {}}}}}\n    x-dunlin:\n      healthcheck:\n        \
                 http: {{port: http, path: /health}}\n        interval: 2s\n        timeout: 1s\n        retries: 3\n        \
                 start_period: 5s\n",
                line.name, reserve.memory_bytes
            ));
        }
        compose
    }

    /// The names of the scenario's services.
    #[must_use]
    pub fn services(&self) -> Vec<String> {
        self.scenario.services.iter().map(|line| line.name.clone()).collect()
    }

    /// The names of the replicas that a deploy requests.
    pub fn replicas(&self) -> impl Iterator<Item = String> {
        let hosts = u32::try_from(self.size()).unwrap_or(u32::MAX);
        let lines = self.scenario.services.iter();
        lines.flat_map(move |line| (1..=line.replicas.among(hosts)).map(|n| format!("shop/{}.{n}", line.name)))
    }

    /// The hosts whose agents run, grouped by side of the partition.
    #[must_use]
    pub fn sides(&self) -> [BTreeSet<usize>; 2] {
        let (far, near) = self.up().into_iter().partition(|n| self.cut.contains(n));
        [near, far]
    }
}
