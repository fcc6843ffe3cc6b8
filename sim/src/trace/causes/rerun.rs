//! Repeats a run, and passes its events, outputs and messages to the tracker.

use std::collections::BTreeSet;
use std::sync::Arc;

use dunlin_core::contract::Output;
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, Slot};
use dunlin_gossip::rng::Seed;
use dunlin_names::NameChange;

use super::{CauseTracker, History, Observation};
use crate::check::answers::Answers;
use crate::scenario::{Scenario, Target};
use crate::trace::progress::ProgressCounters;
use crate::trace::run_log::{Causes, Message, Note};
use crate::trace::scope::ViolationScope;
use crate::world::World;
use crate::world::event::Event;
use crate::world::host_names::HostNames;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The number of sent messages that are remembered, which covers a few seconds.
const MAX_SENT: usize = 1 << 18;
/// The maximum number of faults in one diagram.
const FAULTS: usize = 10;

/// Repeats a run up to its last broken promise and returns the causes of each one.
pub(crate) fn find_causes(
    scenario: Arc<Scenario>,
    seed: Seed,
    mut scopes: Vec<ViolationScope>,
    watch: &ProgressCounters,
) -> Vec<Causes> {
    let Some(last) = scopes.iter().map(|scope| scope.at).max() else { return Vec::new() };
    scopes.sort_by_key(|scope| scope.at);
    watch.start_seed(last);
    let mut world = World::new(scenario, seed);
    world.start_tracking(&scopes);
    let mut causes = Vec::new();
    for scope in &scopes {
        if world.now < scope.at && !world.advance_watched(scope.at, watch) {
            break;
        }
        causes.extend(world.causes_of(scope));
    }
    causes.sort_by_key(|causes| causes.violation);
    causes
}

impl World {
    /// Starts tracking the replicas and hosts of these violations.
    pub(super) fn start_tracking(&mut self, scopes: &[ViolationScope]) {
        let mut tracker = CauseTracker {
            since: scopes.iter().map(|scope| scope.since).min().unwrap_or(0),
            names: HostNames::new(&self.hosts),
            replicas: scopes
                .iter()
                .flat_map(|of| &of.replicas)
                .map(|of| (of.clone(), History::default()))
                .collect_map(),
            hosts: scopes.iter().flat_map(|of| &of.hosts).map(|of| (*of, History::default())).collect_map(),
            ..CauseTracker::default()
        };
        tracker.record_locations(self.now, &self.truth);
        self.checks.tracker = Some(Box::new(tracker));
    }

    /// Tracks a simulator event. If it delivers a message, the receiver's next outputs are attributed to that message.
    pub(crate) fn track_event(&mut self, event: &Event) {
        let Self { checks, net, truth, now, .. } = self;
        let Some(tracker) = &mut checks.tracker else { return };
        tracker.arriving = match event {
            Event::Packet { from, to, bytes, .. } => Some((Some(*from), *to, hash64(bytes))),
            Event::Frame { link, to, frame } => {
                let from = net.links.get(*link).map(|link| link.ends[1 - link.end_of(*to)]);
                Some((from, *to, hash64(frame.bytes())))
            }
            _ => None,
        };
        // A timeline step may kill replicas, so record where they are first.
        if matches!(event, Event::Step(_)) {
            tracker.record_locations(*now, truth);
        }
    }

    /// Tracks an output of the node on host `by`.
    pub(crate) fn track_output(&mut self, by: HostNo, output: &Output) {
        let Self { checks, by_id, answers, now, .. } = self;
        let Some(tracker) = &mut checks.tracker else { return };
        match output {
            Output::Event(event) => {
                let about = event.node.and_then(|node| by_id.get(&node).copied());
                tracker.event(*now, by, about, event);
            }
            Output::Names(change) => {
                let replicas: Vec<ReplicaKey> = tracker.replicas.keys().cloned().collect();
                for replica in replicas {
                    for (node, is_answered) in changed_answers(answers, by, &replica, change) {
                        let on =
                            by_id.get(&node).map_or_else(String::new, |on| format!(" on {}", tracker.names.of(*on)));
                        let word = if is_answered { "answers" } else { "no longer answers" };
                        let text = format!("{word} with {replica}{on}");
                        let messages = tracker.incoming_message(by);
                        tracker.observe_replica(&replica, Observation { at: *now, host: by, text, messages });
                    }
                }
            }
            Output::Gossip(_)
            | Output::Reply(..)
            | Output::Driver(_)
            | Output::Move(_)
            | Output::Copy(_)
            | Output::Notify(_)
            | Output::NetworkChanged => {}
        }
    }

    /// Records that a message was sent.
    pub(crate) fn track_send(&mut self, bytes: &[u8], message: Message) {
        let Some(tracker) = &mut self.checks.tracker else { return };
        if tracker.sent.len() == MAX_SENT {
            tracker.sent.pop_front();
        }
        tracker.sent.push_back((hash64(bytes), message));
    }

    /// Records when the message being delivered is actually received, or `None` if it never is. This replaces the
    /// estimate made when it was sent.
    pub(crate) fn track_arrival(&mut self, at: Option<Nanos>) {
        let now = self.now;
        if let Some(tracker) = &mut self.checks.tracker {
            tracker.track_arrival(now, at);
        }
    }

    /// Returns the causes of a violation. Call it once the run has reached the time of the violation.
    fn causes_of(&self, scope: &ViolationScope) -> Option<Causes> {
        let mut causes = self.checks.tracker.as_ref()?.collect_causes(scope);
        let mut fault_notes: Vec<Note> = Vec::new();
        for step in self.faults.script.iter().filter(|step| (scope.since..=scope.at).contains(&step.at)) {
            let mut action = step.action.clone();
            let text = action.word().to_owned();
            let Some(Target::Hosts(hosts)) = action.target() else { continue };
            let drawn = hosts.iter().filter(|host| causes.hosts.contains(host));
            fault_notes.extend(drawn.map(|host| Note { at: step.at, host: *host, text: text.clone() }));
        }
        let first = fault_notes.len().saturating_sub(FAULTS);
        causes.notes.extend(fault_notes.drain(first..));
        causes.notes.sort_by_key(|note| note.at);
        causes.messages.sort_by_key(|message| message.sent);
        let Causes { hosts, messages, notes, .. } = &mut causes;
        let ends = |host: &HostNo| messages.iter().any(|message| message.from == *host || message.to == *host);
        hosts.retain(|host| ends(host) || notes.iter().any(|note| note.host == *host));
        hosts.sort_unstable();
        (!causes.hosts.is_empty()).then_some(causes)
    }
}

/// Returns the nodes whose instance of `replica` a change adds to (true) or removes from (false) the DNS answers of
/// `by`.
fn changed_answers(answers: &Answers, by: HostNo, replica: &ReplicaKey, change: &NameChange) -> Vec<(NodeId, bool)> {
    let (service, instances, places) = match change {
        NameChange::Service { service, instances, .. } => (service, instances.as_slice(), None),
        NameChange::Partial { service, places, instances } => (service, instances.as_slice(), Some(places)),
        NameChange::ServiceGone(service) => (service, &[][..], None),
        NameChange::Node { .. } | NameChange::NodeGone(_) => return Vec::new(),
    };
    if *service != replica.service {
        return Vec::new();
    }
    // A node answers with an instance on a suspect node only if it knows no other instance.
    let has_others = instances.iter().any(|of| !of.is_suspect)
        || answers.by(by, service, ..).any(|place| places.is_some_and(|told| !told.contains(place)));
    let answered = instances.iter().filter(|of| of.slot == replica.slot && !(of.is_suspect && has_others));
    let now: BTreeSet<NodeId> = answered.map(|of| of.node).collect_set();
    let of_slot = |(slot, node): &(Slot, NodeId)| (*slot == replica.slot).then_some(*node);
    let mut nodes: BTreeSet<NodeId> = match places {
        Some(places) => places.iter().filter_map(of_slot).collect_set(),
        None => answers.by(by, service, ..).filter_map(of_slot).collect_set(),
    };
    nodes.extend(&now);
    let told = nodes.into_iter().map(|node| (node, now.contains(&node)));
    let has = |node| answers.has(by, service, &(replica.slot, node));
    told.filter(|(node, is_answered)| has(*node) != *is_answered).collect()
}
