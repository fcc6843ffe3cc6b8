//! Reads the world between two events, and adds what it finds to the recording.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::Node;
use dunlin_core::contract::{Event as CoreEvent, EventReason};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Mode, ReplicaKey, ServiceKey, Slot};

use super::{HeatMap, Recorder, Recording, Series};
use crate::check::answers::{Answers, Place};
use crate::check::expected;
use crate::check::node_view;
use crate::trace::measure::seconds;
use crate::trace::run_log::{Kind, RunLog};
use crate::trace::stays::Stays;
use crate::world::World;
use crate::world::host::Host;
use crate::world::host_names::HostNames;
use crate::world::host_set::HostSet;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos, SECOND};

/// The number of nodes whose membership view is sampled. More would cost more than the run itself.
const MAX_OBSERVERS: usize = 100;

impl World {
    /// Starts recording the run.
    pub(crate) fn start_recording(&mut self) {
        self.recorder = Some(Recorder::new(self.scenario.end, self.scenario.hosts));
        self.run_log = Some(Box::new(RunLog::new(self.hosts.len())));
        let mut stays = Stays::default();
        for (replica, run) in
            self.truth.runs.iter().flat_map(|(replica, runs)| runs.iter().map(move |run| (replica, run)))
        {
            stays.started(self.now, replica, run.host, run.alloc);
            if run.ready {
                stays.ready(self.now, replica, run.alloc);
            }
        }
        self.truth.stays = Some(stays);
    }

    /// Takes the samples that are due before the event at time `at`.
    pub(crate) fn record_until(&mut self, at: Nanos) {
        let Some(mut recorder) = self.recorder.take_if(|recorder| recorder.next <= at) else { return };
        while recorder.next <= at {
            self.sample(&mut recorder);
            if self.run_log.as_ref().is_some_and(|run_log| run_log.failovers.is_time_to_ask(recorder.next)) {
                self.query_wait_reasons(recorder.next);
            }
            recorder.next += recorder.step;
        }
        self.recorder = Some(recorder);
    }

    /// Records an event of the node on host `by`.
    pub(crate) fn record_event(&mut self, by: HostNo, event: &CoreEvent) {
        let Self { run_log, by_id, truth, net, hosts, now, .. } = self;
        let Some(run_log) = run_log else { return };
        let about = event.node.and_then(|node| by_id.get(&node).copied());
        if let Some(replica) = event.replica.as_ref().filter(|_| matches!(event.reason, EventReason::Claim(_))) {
            // A claim is a takeover if the replica runs on a host that the claimant cannot reach and has marked down.
            // If it has not marked that host down, the claim is for a new revision.
            let is_away = |host: HostNo| net.is_partitioned(host, by) || hosts[host as usize].paused_until > *now;
            let node = hosts[by as usize].node.get();
            let holds = |host: HostNo| node.and_then(|node| node_view::member(node, hosts[host as usize].id));
            let on = truth.runs.get(replica).into_iter().flatten().map(|run| run.host).filter(|host| *host != by);
            let away: Vec<HostNo> =
                on.filter(|host| is_away(*host) && holds(*host) == Some(MemberState::Down)).collect();
            run_log.failovers.record_takeover(replica, &away, by);
        }
        run_log.event(*now, by, about, event);
    }

    /// Records that a replica became ready on a host.
    pub(crate) fn record_ready(&mut self, on: HostNo, replica: &ReplicaKey) {
        let Self { run_log: Some(run_log), hosts, answers, now, .. } = self else { return };
        let answering = answers.answering(&replica.service, &(replica.slot, hosts[on as usize].id));
        run_log.failovers.ready(*now, replica, on, answering.into_iter().flat_map(HostSet::iter));
    }

    /// Asks a healthy node why the lost replicas are still waiting.
    fn query_wait_reasons(&mut self, at: Nanos) {
        let judged: Vec<HostNo> = self.checked_hosts().filter(|host| host.is_up()).map(|host| host.no).collect();
        let well = judged.iter().copied().find(|no| self.is_healthy(*no, 0)).or_else(|| judged.first().copied());
        let Some(node) = well.and_then(|no| self.hosts[no as usize].node.get()) else { return };
        let why = node_view::waiting(node);
        let by = well.unwrap_or_default();
        if let Some(run_log) = &mut self.run_log {
            run_log.failovers.record_wait_reasons(at, by, &why);
        }
    }

    /// True if the cluster wants a replica that is ready nowhere.
    fn is_missing(&self, replica: &ReplicaKey) -> bool {
        let node = self.checked_hosts().find_map(|host| host.node.get());
        let is_ready = self.truth.runs.get(replica).into_iter().flatten().any(|run| run.ready);
        !is_ready && node.is_none_or(|node| node_view::wants(node, replica) && !node_view::is_finished(node, replica))
    }

    /// Returns the recording at the end of the run.
    pub(crate) fn take_recording(&mut self) -> Option<Recording> {
        let recorder = self.recorder.take()?;
        self.query_wait_reasons(self.now);
        let mut run_log = self.run_log.take().map(|run_log| *run_log).unwrap_or_default();
        run_log.failovers.close(|replica| self.is_missing(replica));
        let names = HostNames::new(&self.hosts);
        let notes = run_log.failovers.all.iter_mut().flat_map(|failover| &mut failover.notes);
        notes.for_each(|note| note.text = names.replace_ids(&note.text));
        run_log.scopes = std::mem::take(&mut self.checks.scopes);
        let quiet_from = self.scenario.quiet_from();
        Some(Recording {
            about: self.scenario.about.clone(),
            end: self.now,
            network: self.scenario.network.clone(),
            quiet_from,
            settle_by: quiet_from + self.scenario.settle,
            series: recorder.series,
            heat: recorder.heat.worst(),
            run_log,
            stays: self.truth.stays.take().unwrap_or_default(),
            script: self.faults.script.clone(),
            names,
        })
    }

    fn sample(&self, recorder: &mut Recorder) {
        self.sample_bytes(recorder);
        let series = &mut recorder.series;
        series.at_s.push(seconds(recorder.next));
        self.sample_replicas(series);
        self.sample_agreement(series, &mut recorder.heat);
        self.sample_names(series);
    }

    fn sample_bytes(&self, recorder: &mut Recorder) {
        let all = self.hosts.iter().map(|host| host.sent(self.checks.last_check)).sum::<u64>();
        let sent = self.run_log.as_ref().map(|run_log| run_log.sent.clone()).unwrap_or_default();
        let (before, sent_before) = std::mem::replace(&mut recorder.bytes_before, (all, sent.clone()));
        let a_second = |bytes: u64| bytes * (SECOND / MS) / (recorder.step / MS);
        let of = |kind| a_second(sent.get(&kind).copied().unwrap_or(0) - sent_before.get(&kind).copied().unwrap_or(0));
        let series = &mut recorder.series;
        let all = a_second(all - before);
        series.bytes_per_s.push(all);
        let [probes, control, push, sync] = [Kind::Probes, Kind::Control, Kind::Push, Kind::Sync].map(of);
        series.probe_bytes_per_s.push(probes);
        series.control_bytes_per_s.push(control);
        series.push_bytes_per_s.push(push);
        series.sync_bytes_per_s.push(sync);
        series.link_bytes_per_s.push(all.saturating_sub(probes + control + push + sync));
    }

    fn sample_replicas(&self, series: &mut Series) {
        let services: BTreeMap<ServiceKey, Mode> =
            expected::wanted(self).into_iter().map(|(key, service)| (key, service.mode)).collect_map();
        let mut due = self.due(&services);
        let mut running = 0;
        let mut ready = 0;
        let mut processes = 0;
        for (replica, runs) in &self.truth.runs {
            let judged = || runs.iter().filter(|run| self.faults.is_judged(run.host));
            let is_wanted = services.get(&replica.service).is_some_and(|mode| expected::is_wanted(*mode, replica.slot));
            let is_running = is_wanted && judged().next().is_some();
            processes += judged().count() as u64;
            running += u64::from(is_running);
            ready += u64::from(is_wanted && judged().any(|run| run.ready));
            // A finished slot still runs on nodes that have not heard of its end. Count it as wanted too, so that it
            // does not hide a missing replica.
            if let Some(slots) = due.get_mut(&replica.service).filter(|_| is_running) {
                slots.insert(replica.slot);
            }
        }
        let count = |(service, mode): (&ServiceKey, &Mode)| match due.get(service) {
            Some(slots) => slots.len() as u64,
            None => mode.count().map_or(self.hosts.len() as u64, u64::from),
        };
        series.wanted.push(services.iter().map(count).sum());
        series.running.push(running);
        series.ready.push(ready);
        series.surplus.push(processes - running);
    }

    /// Returns the job slots that should be in progress. It asks a node with the most common state, because a
    /// partitioned node does not hear of completions. One query covers all slots, as there may be thousands.
    fn due(&self, services: &BTreeMap<ServiceKey, Mode>) -> BTreeMap<ServiceKey, BTreeSet<Slot>> {
        let commonest = self.states().into_values().max_by_key(|(nodes, _)| *nodes);
        let Some((_, node)) = commonest else { return BTreeMap::new() };
        let jobs = services.iter().filter(|(_, mode)| mode.job().is_some());
        jobs.map(|(service, _)| (service.clone(), node_view::open_slots(node, service))).collect_map()
    }

    /// Maps each state hash to the number of nodes that hold it and one of those nodes.
    fn states(&self) -> BTreeMap<u64, (u64, &Node)> {
        let mut states = BTreeMap::new();
        for node in self.checked_hosts().filter_map(|host| host.node.get()) {
            states.entry(node_view::state_hash(node)).or_insert((0, node)).0 += 1;
        }
        states
    }

    fn sample_agreement(&self, series: &mut Series, heat: &mut HeatMap) {
        let nodes: Vec<_> = self.checked_hosts().filter_map(|host| host.node.get()).collect();
        let states = self.states();
        let commonest = states.iter().max_by_key(|(_, (nodes, _))| *nodes).map(|(state, _)| *state);
        for (no, letters) in heat.hosts.iter().zip(&mut heat.letters) {
            let state = self.hosts.get(*no as usize).and_then(|host| host.node.get()).map(node_view::state_hash);
            letters.push(state.map_or(' ', |state| if Some(state) == commonest { '.' } else { 'x' }));
        }
        series.nodes_up.push(nodes.len() as u64);
        series.states.push(states.len() as u64);
        series.agree.push(states.into_values().map(|(nodes, _)| nodes).max().unwrap_or(0));
        let observers = nodes.iter().step_by(nodes.len().div_ceil(MAX_OBSERVERS).max(1));
        let count =
            |node: &Node| node.gossip().members().filter(|(_, state)| *state == MemberState::Alive).count() as u64;
        let mut alive: Vec<u64> = observers.map(|node| count(node)).collect();
        alive.sort_unstable();
        series.alive_min.push(alive.first().copied().unwrap_or(0));
        series.alive_median.push(alive.get(alive.len() / 2).copied().unwrap_or(0));
        series.alive_max.push(alive.last().copied().unwrap_or(0));
    }

    /// Samples stale and missing DNS answers. Nodes with equal answers are evaluated once; at rest, that is all nodes.
    fn sample_names(&self, series: &mut Series) {
        let ready = self.ready_places();
        let mut groups: BTreeMap<u64, (HostNo, u64)> = BTreeMap::new();
        for host in self.checked_hosts().filter(|host: &&Host| host.is_up()) {
            groups.entry(self.answers.digest(host.no)).or_insert((host.no, 0)).1 += 1;
        }
        let mut stale = 0;
        let mut missing = 0;
        for (host, nodes) in groups.into_values() {
            let (more, less) = difference(&self.answers, host, &ready);
            stale += more * nodes;
            missing += less * nodes;
        }
        series.stale.push(stale);
        series.missing.push(missing);
    }

    /// Returns the ready instances of each service, which DNS should answer with.
    fn ready_places(&self) -> BTreeMap<&ServiceKey, BTreeSet<Place>> {
        let mut ready: BTreeMap<&ServiceKey, BTreeSet<Place>> = BTreeMap::new();
        for (replica, runs) in &self.truth.runs {
            for run in runs.iter().filter(|run| run.ready && self.faults.is_judged(run.host)) {
                let on: NodeId = self.hosts[run.host as usize].id;
                ready.entry(&replica.service).or_default().insert((replica.slot, on));
            }
        }
        ready
    }
}

/// Returns how many of a host's DNS answers are not ready, and how many ready instances they lack.
fn difference(answers: &Answers, host: HostNo, ready: &BTreeMap<&ServiceKey, BTreeSet<Place>>) -> (u64, u64) {
    let mut stale = 0;
    let mut right = 0;
    for service in answers.services(host) {
        let should = ready.get(service);
        for place in answers.by(host, service, ..) {
            let is_right = should.is_some_and(|should| should.contains(place));
            right += u64::from(is_right);
            stale += u64::from(!is_right);
        }
    }
    let all: usize = ready.values().map(BTreeSet::len).sum();
    (stale, all as u64 - right)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;

    #[test]
    fn job_slots_count_as_wanted_while_due() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: joined\nservices:\n  - {name: web, replicas: 2}\n  \
                    - {name: sum, replicas: 3, finish-after: 5s, parallelism: 2}\n  \
                    - {name: tidy, replicas: 1, finish-after: 25s, schedule: {cron: \"* * * * *\"}}\n\
                    timeline: [{at: 5s, deploy: }]\nsettle: 30s\nend: 118s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        let mut series = Series::default();
        for second in [8, 13, 40, 75, 110] {
            world.advance(second * SECOND - world.now);
            world.sample_replicas(&mut series);
        }
        assert_eq!(series.wanted, [4, 3, 2, 3, 2], "two slots, the third, none, a run by the calendar, none");
        assert_eq!(series.running, series.wanted);
        assert_eq!(series.surplus, [0; 5]);
        Ok(())
    }

    #[test]
    fn slot_unknown_to_partitioned_host_is_not_surplus() -> Result<(), String> {
        let text = "name: x\nabout: y\nstart: joined\nnodes: [{cordoned: true}, {count: 4}]\n\
                    services: [{name: sum, replicas: 3, finish-after: 8s, parallelism: 1}]\n\
                    timeline: [{at: 12s, deploy: }, {at: 14s, partition: [0]}]\nsettle: 1s\nend: 60s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        let mut series = Series::default();
        // The second slot runs, and host 0 has not heard that the first slot finished.
        world.advance(24 * SECOND);
        world.sample_replicas(&mut series);
        let second = world.truth.runs.clone();
        world.advance(26 * SECOND);
        world.sample_replicas(&mut series);
        // Simulate a node that has not heard of the completion either and still runs the slot.
        world.truth.runs = second;
        world.sample_replicas(&mut series);
        assert_eq!([&series.wanted, &series.running, &series.ready], [&[1, 0, 1]; 3]);
        assert_eq!(series.surplus, [0; 3]);
        Ok(())
    }

    #[test]
    fn job_is_wanted_on_eligible_hosts_even_without_room() -> Result<(), String> {
        let text = r#"
name: x
about: y
start: joined
nodes: [{count: 2, labels: {disk: ssd}}, {count: 2}]
services:
  - name: each
    finish-after: 5s
    spec:
      mode: {"GlobalJob": {"completions": 1, "parallelism": 0, "backoff_limit": 2, "timeout": null}}
      constraints: [{"attribute": "node.labels.disk", "op": "Equal", "value": "ssd"}]
      restart: {"condition": "OnFailure"}
  - {name: tidy, replicas: 1, memory: 64GiB, finish-after: 5s, schedule: {cron: "* * * * *"}}
timeline: [{at: 12s, deploy: }]
settle: 1s
end: 100s
"#;
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        let mut series = Series::default();
        for second in [15, 20, 75] {
            world.advance(second * SECOND - world.now);
            world.sample_replicas(&mut series);
        }
        assert_eq!(series.wanted, [2, 0, 1], "on the hosts with the label, no more, a run for which no host has room");
        assert_eq!(series.running, [2, 0, 0]);
        Ok(())
    }
}
