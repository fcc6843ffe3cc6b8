//! Runs a stream of deploys, scales and restarts at random hosts, and knows which versions may be in force.

use std::collections::{BTreeMap, BTreeSet};
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use dunlin_gossip::rng::Rng;
use dunlin_tests::cluster::{TIMEOUT, text};
use dunlin_tests::site::{Machine, Site};
use dunlin_tests::wait::until;

use crate::damage::Damage;
use crate::round::Round;
use crate::truth::{Replica, list_replicas};
use crate::workload::{self, FIRST_VERSION, STACKS, STORES};
use crate::{HOSTS, report};

/// A command is killed after so many seconds, because its agent may be stopped.
const COMMAND_SECONDS: u32 = 30;

/// A command that has not ended yet.
struct Pending {
    child: Child,
    description: String,
    /// The version that it deploys.
    version: Option<u64>,
}

/// The stream. Each stack has one command at a time, so its acknowledged deploys have an order.
pub(crate) struct Writes {
    is_enabled: bool,
    last_version: u64,
    pending: BTreeMap<&'static str, Pending>,
    /// The first version of the current round, if that round can separate the hosts that accept its deploys.
    first_concurrent: Option<u64>,
    /// The version of each stack's last acknowledged deploy, of deploys that may be concurrent with it, and of later
    /// ones that failed and may have taken effect.
    pub(crate) possible_versions: BTreeMap<&'static str, BTreeSet<u64>>,
}

impl Writes {
    pub(crate) fn new(is_enabled: bool) -> Self {
        let possible_versions = STACKS.map(|stack| (stack, BTreeSet::from([FIRST_VERSION]))).into();
        let pending = BTreeMap::new();
        Self { is_enabled, last_version: FIRST_VERSION, pending, first_concurrent: None, possible_versions }
    }

    /// Deploys on two sides of a partition are concurrent. The side that writes a service last wins, even by a restart.
    pub(crate) fn begin_round(&mut self, round: &Round) {
        self.first_concurrent = round.can_partition().then_some(self.last_version + 1);
    }

    /// Starts a command every few seconds, for this time. The last ones may still run afterwards.
    pub(crate) fn run_for(&mut self, time: Duration, site: &Site, damage: &Damage, rng: &mut Rng) {
        let start = Instant::now();
        let hosts: Vec<usize> = (0..HOSTS).filter(|n| damage.has_agent(*n)).collect();
        while let Some(left) = time.checked_sub(start.elapsed()) {
            std::thread::sleep(left.min(Duration::from_millis(rng.range(1000..6000))));
            let stack = *rng.pick(&STACKS).expect("a stack");
            let is_busy = self.pending.get_mut(stack).is_some_and(|last| matches!(last.child.try_wait(), Ok(None)));
            if let Some(n) = rng.pick(&hosts).filter(|_| self.is_enabled && !is_busy) {
                self.finish_stack(stack);
                self.start_random(&site.hosts[*n], stack, rng);
            }
        }
    }

    fn start_random(&mut self, host: &Machine, stack: &'static str, rng: &mut Rng) {
        let replicas = rng.range(1..5);
        let store = rng.pick(&STORES).expect("a store");
        let words = match (rng.below(10), stack) {
            (0..4, _) => "deploy".to_owned(),
            (4..6, _) => format!("scale {stack}/web={replicas}"),
            (6, _) => format!("restart {stack}/"),
            (7, _) => format!("restart {stack}/web"),
            (8, "bank") => format!("scale {store}=0"),
            (_, "bank") => format!("restart {store}"),
            _ => format!("restart {}", workload::LEADER),
        };
        let args: Vec<&str> = words.split(' ').chain(["--timeout", "10"]).collect();
        let mut command = workload::command(host, stack, COMMAND_SECONDS, &args);
        let mut description = format!("{words} at {}", host.name);
        let mut version = None;
        if words == "deploy" {
            self.last_version += 1;
            version = Some(self.last_version);
            command.env("VERSION", self.last_version.to_string()).env("REPLICAS", replicas.to_string());
            description += &format!(": {stack} in version {} with web={replicas}", self.last_version);
        }
        report(&format!("    {description}"));
        let child = command.stdout(Stdio::null()).stderr(Stdio::piped()).spawn().expect("nsenter starts");
        self.pending.insert(stack, Pending { child, description, version });
    }

    /// Waits for the commands that still run.
    pub(crate) fn finish(&mut self) {
        for stack in STACKS {
            self.finish_stack(stack);
        }
    }

    fn finish_stack(&mut self, stack: &'static str) {
        let Some(pending) = self.pending.remove(stack) else { return };
        let output = pending.child.wait_with_output().expect("the command's output");
        if !output.status.success() {
            let errors = text(&output.stderr);
            let error = errors.lines().find(|line| line.starts_with("error")).unwrap_or_default();
            report(&format!("    failed with {}: {}: {error}", output.status, pending.description));
        }
        if let Some(version) = pending.version {
            let possible = self.possible_versions.entry(stack).or_default();
            if output.status.success() {
                possible.retain(|earlier| self.first_concurrent.is_some_and(|first| *earlier >= first));
            }
            possible.insert(version);
        }
    }

    /// Scales the stores on a host to 0, and waits until they have ended.
    pub(crate) fn stop_stores(&mut self, site: &Site, n: usize) {
        self.finish();
        until("the stores to stop", 2 * TIMEOUT, || {
            let is_store = |replica: &Replica| replica.host == n && STORES.contains(&replica.service.as_str());
            let Some(store) = list_replicas(site).into_iter().find(is_store) else { return Ok(()) };
            let outcome = site.hosts[n].run("dunlin", &["scale", &format!("{}=0", store.service), "--ack", "1"]);
            std::thread::sleep(Duration::from_secs(1));
            Err(format!("{store} runs: {outcome:?}"))
        });
    }

    /// Starts the stores that are scaled to 0, in a sound cluster. Returns true if there were any.
    pub(crate) fn start_stopped_stores(&self, site: &Site) -> bool {
        let running: Vec<String> = list_replicas(site).into_iter().map(|replica| replica.service).collect();
        let stopped: Vec<&str> = STORES.into_iter().filter(|store| !running.iter().any(|name| name == store)).collect();
        for store in &stopped {
            site.hosts[0].sh(&format!("dunlin scale {store}=1 --ack all"));
        }
        !stopped.is_empty()
    }
}
