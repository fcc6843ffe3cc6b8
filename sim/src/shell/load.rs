//! Shares a scenario's load out among the hosts, and records how well the services follow it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use dunlin_core::autoscale::{PERIOD, is_overloaded};
use dunlin_core::contract::{Input, LoadSample};
use dunlin_core::load::count_needed;
use dunlin_gossip::model::{ServiceKey, ServiceSpec};
use dunlin_gossip::time::Wall;

use crate::check::expected;
use crate::report::json::LoadOutcome;
use crate::trace::measure::seconds;
use crate::world::World;
use crate::world::event::Event;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

const ROUND: Nanos = PERIOD.as_secs() * SECOND;
const HOUR: Nanos = 3_600 * SECOND;

pub(crate) type Loads = BTreeMap<ServiceKey, LoadRecord>;

/// How a service has followed its load.
#[derive(Clone, Debug, Default)]
pub(crate) struct LoadRecord {
    max: u32,
    most_needed: u32,
    most_ready: u32,
    /// The decisions of all nodes by their stamp and new size, each with the time of the simulation.
    resizes: BTreeMap<(Wall, u32), Nanos>,
    overload: Nanos,
    pub(crate) longest_overload: Nanos,
    ready_in_overload: u32,
}

impl LoadRecord {
    /// The most changes of size in any one hour.
    pub(crate) fn count_hourly_resizes(&self) -> u64 {
        let count_from = |start: &Nanos| self.resizes.values().filter(|at| (*start..start + HOUR).contains(at)).count();
        self.resizes.values().map(count_from).max().unwrap_or(0) as u64
    }

    pub(crate) fn summarize(&self, key: &ServiceKey) -> LoadOutcome {
        LoadOutcome {
            service: key.service.to_string(),
            max: self.max,
            most_needed: self.most_needed,
            most_ready: self.most_ready,
            resizes_per_hour: self.count_hourly_resizes(),
            overload_s: seconds(self.longest_overload),
            ready_in_overload: self.ready_in_overload,
        }
    }
}

impl World {
    /// Gives each agent its sample of one period.
    pub(crate) fn load_round(&mut self) {
        let scenario = Arc::clone(&self.scenario);
        if scenario.load_until().is_some_and(|until| self.now + ROUND <= until) {
            self.queue.push(self.now + ROUND, Event::LoadRound);
        }
        let agents = self.hosts.iter().filter(|host| host.answers(self.now));
        let mut samples = agents.map(|host| (host.no, LoadSample::default())).collect();
        for (key, service) in expected::wanted(self) {
            if let Some(line) = scenario.load.iter().find(|line| line.service == key.service.as_str())
                && let Some(mean) = line.milli_at(self.now)
            {
                let spread = mean.saturating_mul(line.noise.num.into()) / u64::from(line.noise.den.max(1));
                let load = mean - spread + self.chance.below(2 * spread + 1);
                let ready = self.share_out(&key, &service.spec, load, &mut samples);
                self.record_load(&key, &service.spec, mean, load, ready);
            }
        }
        for (no, sample) in samples {
            self.feed(no, Input::Load(Box::new(sample)));
        }
    }

    /// Divides a load evenly: as requests among the agents, and as processor time among the ready processes. A node
    /// reads the one that the service scales by. Returns the number of ready replicas.
    fn share_out(
        &self,
        key: &ServiceKey,
        spec: &ServiceSpec,
        load: u64,
        samples: &mut BTreeMap<HostNo, LoadSample>,
    ) -> u32 {
        let agents = samples.len() as u64;
        for sample in samples.values_mut() {
            sample.requests_milli.get_or_insert_default().insert(key.to_string(), load / agents);
        }
        let processes = self.hosts.iter().flat_map(|host| host.processes.all.iter().map(|(id, it)| (host.no, *id, it)));
        let ready: Vec<_> = processes.filter(|(.., it)| it.replica.service == *key && it.is_ready(self.now)).collect();
        let limit = Some(spec.limits.cpu_milli).filter(|limit| *limit > 0).unwrap_or(u64::MAX);
        for (no, alloc, _) in &ready {
            if let Some(sample) = samples.get_mut(no) {
                sample.cpu_milli.insert(*alloc, limit.min(load / ready.len() as u64));
            }
        }
        let slots: BTreeSet<_> = ready.iter().map(|(.., process)| process.replica.slot).collect();
        u32::try_from(slots.len()).unwrap_or(u32::MAX)
    }

    fn record_load(&mut self, key: &ServiceKey, spec: &ServiceSpec, mean: u64, load: u64, ready: u32) {
        let Some(policy) = spec.autoscale else { return };
        let target = policy.target_milli(spec.reservation.cpu_milli);
        let record = self.loads.entry(key.clone()).or_default();
        record.max = policy.max;
        record.most_needed = record.most_needed.max(count_needed(mean, target));
        record.most_ready = record.most_ready.max(ready);
        record.overload = if is_overloaded(load, ready, target) { record.overload + ROUND } else { 0 };
        if record.overload > record.longest_overload {
            record.longest_overload = record.overload;
            record.ready_in_overload = ready;
        }
        let sizings = self.hosts.iter().filter_map(|host| host.node.get()?.view().sizings().get(key));
        for decision in sizings.flat_map(|sizing| &sizing.decisions).filter(|it| it.from != it.to) {
            record.resizes.entry((decision.at, decision.to)).or_insert(self.now);
        }
    }
}
