//! Finds the causes of broken promises: what each host did or learned about the affected replicas and hosts, and which
//! messages told it.
//!
//! A run cannot keep this data for later, because it would be nearly all of the cluster's traffic. But runs are
//! deterministic, so a run that broke promises is repeated, this time tracking only the affected replicas and hosts.
//! The amount of data depends only on what is tracked, not on the cluster size or on how late a violation was detected.

pub(crate) mod rerun;

use std::collections::{BTreeMap, VecDeque};

use dunlin_core::contract::{Event as CoreEvent, EventReason};
use dunlin_gossip::contract::MemberReason;
use dunlin_gossip::model::ReplicaKey;

use crate::check::truth::Truth;
use crate::trace::run_log::{Causes, Kind, Message, Note};
use crate::trace::scope::ViolationScope;
use crate::world::host_names::HostNames;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// The number of observations kept per replica or host: ten from each of 10,000 hosts.
const MAX_OBSERVATIONS: usize = 100_000;
/// The maximum number of tracked hosts.
const MAX_HOSTS: usize = 64;
/// Limits for one diagram: hosts, affected hosts among them, messages, and notes on what hosts did or learned.
const LANES: usize = 8;
const AFFECTED: usize = 5;
const MESSAGES: usize = 30;
const NOTES: usize = 30;
/// When a host finds a peer unresponsive, the diagram shows this many of its last messages to the peer, up to this age.
const UNANSWERED: usize = 2;
const UNANSWERED_AGE: Nanos = 3 * SECOND;

/// Something that a host did or learned.
#[derive(Clone, Debug)]
struct Observation {
    at: Nanos,
    host: HostNo,
    text: String,
    /// The message that caused the observation, or the host's own messages that got no reply.
    messages: Vec<Message>,
}

/// The observations of all hosts about one replica or host.
#[derive(Clone, Debug, Default)]
struct History {
    observations: VecDeque<Observation>,
    /// For a replica, the hosts that it was on, each with the last time that it was seen there.
    locations: BTreeMap<HostNo, Nanos>,
}

impl History {
    fn push(&mut self, entry: Observation) {
        if self.observations.len() == MAX_OBSERVATIONS {
            self.observations.pop_front();
        }
        self.observations.push_back(entry);
    }

    /// Returns the replica's hosts: the one where it was lost, then the later ones, newest first.
    fn locations(&self, lost: Nanos) -> Vec<HostNo> {
        let mut locations: Vec<(Nanos, HostNo)> = self.locations.iter().map(|(host, at)| (*at, *host)).collect();
        locations.sort_unstable();
        let before = locations.partition_point(|(at, _)| *at <= lost);
        let since = locations.split_off(before);
        locations.last().into_iter().chain(since.iter().rev()).map(|(_, host)| *host).collect()
    }
}

/// Tracks the affected replicas and hosts during the repeated run.
#[derive(Clone, Debug, Default)]
pub(crate) struct CauseTracker {
    /// Events before this time cannot be a cause and are ignored.
    since: Nanos,
    names: HostNames,
    replicas: BTreeMap<ReplicaKey, History>,
    hosts: BTreeMap<HostNo, History>,
    /// The most recently sent messages, each with a hash of its bytes.
    sent: VecDeque<(u64, Message)>,
    /// The message being delivered: its sender (unless the link is gone), its receiver and its hash.
    arriving: Option<(Option<HostNo>, HostNo, u64)>,
}

impl CauseTracker {
    /// Records where the tracked replicas run.
    fn record_locations(&mut self, at: Nanos, truth: &Truth) {
        let replicas: Vec<ReplicaKey> = self.replicas.keys().cloned().collect();
        for replica in replicas {
            let on = truth.runs.get(&replica).into_iter().flatten();
            on.for_each(|run| self.record_location(at, &replica, run.host));
        }
    }

    /// Records that a replica is on a host, and starts tracking that host.
    fn record_location(&mut self, at: Nanos, replica: &ReplicaKey, host: HostNo) {
        let Some(history) = self.replicas.get_mut(replica) else { return };
        history.locations.insert(host, at);
        if self.hosts.len() < MAX_HOSTS {
            self.hosts.entry(host).or_default();
        }
    }

    fn observe_replica(&mut self, replica: &ReplicaKey, entry: Observation) {
        if let Some(history) = self.replicas.get_mut(replica).filter(|_| entry.at >= self.since) {
            history.push(entry);
        }
    }

    /// Returns the index in `sent` of the message being delivered. If several messages are identical, returns the last
    /// one that `can_be` accepts.
    fn arriving(&self, can_be: impl Fn(&Message) -> bool) -> Option<usize> {
        let (from, to, arriving_hash) = self.arriving?;
        let is_match = |message: &Message| message.to == to && from.is_none_or(|from| message.from == from);
        self.sent.iter().rposition(|(hash, message)| *hash == arriving_hash && is_match(message) && can_be(message))
    }

    fn track_arrival(&mut self, now: Nanos, at: Option<Nanos>) {
        // Match a message that was due by now, or one that a cut delayed and that is still marked as not received.
        let place = self.arriving(|message| message.arrives.map_or_else(|| at.is_some(), |due| due <= now));
        let Some((_, message)) = place.and_then(|place| self.sent.get_mut(place)) else { return };
        let before = *message;
        message.arrives = at;
        // Update the copies in the observations of hosts that found the receiver unresponsive.
        let observations =
            self.hosts.get_mut(&before.to).into_iter().flat_map(|history| history.observations.iter_mut().rev());
        let since = observations.take_while(|entry| entry.at + UNANSWERED_AGE >= before.sent);
        since.flat_map(|entry| &mut entry.messages).filter(|of| **of == before).for_each(|of| of.arrives = at);
    }

    /// Returns the message that host `by` is receiving, if any.
    fn incoming_message(&self, by: HostNo) -> Vec<Message> {
        let place = self.arriving.filter(|(_, to, _)| *to == by).and_then(|_| self.arriving(|_| true));
        place.and_then(|place| self.sent.get(place)).map(|(_, message)| *message).into_iter().collect()
    }

    /// Returns the last messages that host `by` sent to `whom`, which it finds unresponsive.
    fn unanswered_messages(&self, at: Nanos, by: HostNo, target: HostNo) -> Vec<Message> {
        let sent = self.sent.iter().rev().map(|(_, message)| *message);
        let of_late = sent.take_while(|message| message.sent + UNANSWERED_AGE >= at);
        of_late.filter(|message| (message.from, message.to) == (by, target)).take(UNANSWERED).collect()
    }

    /// Tracks an event of the node on host `by`. `about` is the host that the event names.
    fn event(&mut self, at: Nanos, by: HostNo, about: Option<HostNo>, event: &CoreEvent) {
        let is_own = about == Some(by);
        let observe = |text: String, messages: Vec<Message>| Observation { at, host: by, text, messages };
        if let Some(replica) = event.replica.as_ref().filter(|replica| self.replicas.contains_key(*replica)) {
            if is_own {
                self.record_location(at, replica, by);
                return self.observe_replica(replica, observe(format!("{replica} {}", event.reason), Vec::new()));
            }
            let on = about.map_or_else(String::new, |on| format!(" on {}", self.names.of(on)));
            let told = self.incoming_message(by);
            return self.observe_replica(replica, observe(format!("{replica}{on}: {}", event.reason), told));
        }
        if let Some(service) = event.service.as_ref().filter(|_| event.replica.is_none()) {
            let of_service = self.replicas.keys().filter(|replica| replica.service == *service).cloned();
            for replica in of_service.collect::<Vec<_>>() {
                let told = self.incoming_message(by);
                self.observe_replica(&replica, observe(format!("{service} {}", event.reason), told));
            }
        }
        let Some(host) = about.filter(|host| at >= self.since && self.hosts.contains_key(host)) else { return };
        let messages = match event.member().map(|change| change.reason) {
            Some(MemberReason::Silence | MemberReason::Refusal) => self.unanswered_messages(at, by, host),
            Some(
                MemberReason::Joined
                | MemberReason::Refuted
                | MemberReason::Gossip
                | MemberReason::Left
                | MemberReason::Forgotten
                | MemberReason::Removed,
            ) => self.incoming_message(by),
            None if is_own && matches!(event.reason, EventReason::Node(_)) => Vec::new(),
            None => return,
        };
        let target = if is_own { String::new() } else { format!("{} ", self.names.of(host)) };
        let entry = observe(format!("{target}{}", event.reason), messages);
        self.hosts.entry(host).or_default().push(entry);
    }
}

impl CauseTracker {
    /// Returns the hosts that a violation affects: the hosts that it names, then the hosts that ran its replicas. For a
    /// violation without replicas, the second group is the hosts that found a named host unresponsive.
    fn affected(&self, scope: &ViolationScope) -> Vec<HostNo> {
        let replicas = scope.replicas.iter().filter_map(|replica| self.replicas.get(replica));
        let locations = replicas.flat_map(|history| history.locations(scope.since));
        let histories =
            scope.hosts.iter().filter(|_| scope.replicas.is_empty()).filter_map(|host| self.hosts.get(host));
        let found_out = |entry: &&Observation| entry.messages.iter().any(|message| message.from == entry.host);
        let accusers =
            histories.flat_map(|history| history.observations.iter().rev().filter(found_out)).map(|entry| entry.host);
        let mut all: Vec<HostNo> = Vec::new();
        for host in scope.hosts.iter().copied().chain(locations).chain(accusers) {
            if all.len() < AFFECTED && !all.contains(&host) {
                all.push(host);
            }
        }
        all
    }

    /// Traces a violation backwards: from the affected hosts' observations to the senders of their messages, and so on.
    fn collect_causes(&self, scope: &ViolationScope) -> Causes {
        let affected = self.affected(scope);
        let replicas = scope.replicas.iter().filter_map(|replica| self.replicas.get(replica));
        let histories = replicas.chain(affected.iter().filter_map(|host| self.hosts.get(host))).enumerate();
        let all = histories.flat_map(|(number, history)| history.observations.iter().map(move |entry| (number, entry)));
        let mut all: Vec<_> = all.filter(|(_, entry)| (scope.since..=scope.at).contains(&entry.at)).collect();
        all.sort_by_key(|(_, entry)| entry.at);
        let violation = scope.violation;
        let at = scope.at;
        let mut causes = Causes { violation, at, hosts: affected.clone(), messages: Vec::new(), notes: Vec::new() };
        // A sender's observations count only for the subject of its message, and only up to the time it was sent.
        let mut senders: BTreeMap<(usize, HostNo), Nanos> = BTreeMap::new();
        for (history, entry) in all.into_iter().rev() {
            let until = senders.get(&(history, entry.host)).copied();
            let counts = affected.contains(&entry.host) || until.is_some_and(|until| entry.at <= until);
            if !counts || causes.notes.len() == NOTES {
                continue;
            }
            causes.notes.push(Note { at: entry.at, host: entry.host, text: self.names.replace_ids(&entry.text) });
            for message in &entry.messages {
                if add_message(&mut causes, *message) && message.to == entry.host {
                    senders.entry((history, message.from)).or_insert(message.sent);
                }
            }
        }
        if scope.replicas.is_empty() || causes.messages.is_empty() {
            for message in self.last_to(&affected, scope) {
                add_message(&mut causes, message);
            }
        }
        causes
    }

    /// Returns the last messages sent to `hosts`. If any carry records, it returns only those.
    fn last_to(&self, hosts: &[HostNo], scope: &ViolationScope) -> Vec<Message> {
        let last = |has_records: bool| -> Vec<Message> {
            let sent = self.sent.iter().rev().map(|(_, message)| *message);
            let to_them = sent.filter(|message| {
                matches!(message.kind, Kind::Push | Kind::Sync) == has_records
                    && hosts.contains(&message.to)
                    && (scope.since..=scope.at).contains(&message.sent)
            });
            to_them.take(MESSAGES / 2).collect()
        };
        let records = last(true);
        if records.is_empty() { last(false) } else { records }
    }
}

/// Adds a message to a diagram. Returns false if there is no room for the message or its hosts.
fn add_message(causes: &mut Causes, message: Message) -> bool {
    let ends = [message.from, message.to].into_iter().filter(|end| !causes.hosts.contains(end));
    let ends: Vec<HostNo> = ends.collect();
    if causes.messages.len() == MESSAGES || causes.hosts.len() + ends.len() > LANES {
        return false;
    }
    causes.hosts.extend(ends);
    if !causes.messages.contains(&message) {
        causes.messages.push(message);
    }
    true
}

#[cfg(test)]
mod tests {
    use std::ops::Range;
    use std::sync::Arc;

    use dunlin_gossip::model::{ServiceKey, ServiceName, Slot};
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::operators::stack;
    use crate::scenario::parse;
    use crate::world::World;
    use crate::world::queue::MS;

    #[test]
    fn causes_of_a_claim_follow_the_messages_that_reported_the_crash() {
        let message = |from, to, sent| Message { from, to, sent, arrives: Some(sent + 1), kind: Kind::Probes };
        let observe =
            |at, host, text: &str, told| Observation { at, host, text: text.to_owned(), messages: vec![told] };
        let service = ServiceKey { stack: stack(), service: ServiceName::new("web").expect("a name") };
        let replica = ReplicaKey { service, slot: Slot::Number(1) };
        let mut tracker = CauseTracker::default();
        let claimed = Observation { at: 15, host: 1, text: "claimed".to_owned(), messages: Vec::new() };
        let locations = BTreeMap::from([(8, 3), (7, 10), (1, 15)]);
        tracker.replicas.insert(replica.clone(), History { observations: VecDeque::from([claimed]), locations });
        let death = [
            observe(5, 1, "n7 suspect", message(6, 1, 4)),   // before the time span
            observe(11, 3, "n7 suspect", message(3, 7, 10)), // the host that detected the crash
            observe(12, 2, "n7 suspect", message(3, 2, 11)),
            observe(13, 4, "n7 suspect", message(3, 4, 12)), // told no affected host
            observe(14, 1, "n7 suspect", message(2, 1, 13)),
            observe(16, 2, "n7 down", message(5, 2, 15)), // after its message was sent
        ];
        tracker.hosts.insert(7, History { observations: VecDeque::from(death), locations: BTreeMap::new() });
        let scope = ViolationScope { violation: 0, since: 10, at: 20, hosts: Vec::new(), replicas: vec![replica] };
        let causes = tracker.collect_causes(&scope);
        assert_eq!(causes.hosts, [7, 1, 2, 3], "the old owner, the new owner, then the senders");
        assert_eq!(causes.messages, [message(2, 1, 13), message(3, 2, 11), message(3, 7, 10)]);
        assert_eq!(
            causes.notes.iter().map(|note| (note.at, note.host)).collect::<Vec<_>>(),
            [(15, 1), (14, 1), (12, 2), (11, 3)]
        );
    }

    #[test]
    fn crashed_host_receives_nothing_and_clogged_host_receives_late() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 4\nstart: joined\nservices: [{name: web, replicas: 9}]\ntimeline:\n  \
                    - {at: 10s, crash-hosts: [0]}\n  - {at: 20s, clog: [1]}\n  - {at: 20100ms, deploy: {at: [2]}}\n  \
                    - {at: 21s, heal: }\nsettle: 1s\nend: 60s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.start_tracking(&[ViolationScope {
            violation: 0,
            since: 0,
            at: 0,
            hosts: vec![0, 1],
            replicas: Vec::new(),
        }]);
        // Returns the arrival times of messages sent to a host in a time span, including the copies in observations.
        let arrival = |world: &World, to: HostNo, sent: Range<Nanos>| -> Vec<Option<Nanos>> {
            let tracker = world.checks.tracker.as_deref();
            let all = tracker.into_iter().flat_map(|tracker| tracker.sent.iter().map(|(_, message)| message));
            let observations = tracker
                .and_then(|tracker| tracker.hosts.get(&to))
                .into_iter()
                .flat_map(|history| &history.observations);
            let all = all.chain(observations.flat_map(|entry| &entry.messages)).filter(|message| message.to == to);
            all.filter(|message| sent.contains(&(message.sent / MS))).map(|message| message.arrives).collect()
        };
        world.advance(15 * SECOND);
        assert!(arrival(&world, 0, 5_000..9_000).iter().any(Option::is_some));
        let dead = arrival(&world, 0, 10_000..14_000);
        assert!(!dead.is_empty() && dead.iter().all(Option::is_none), "{dead:?}");
        world.advance(20_900 * MS - world.now);
        let cut_off = arrival(&world, 1, 20_000..20_700);
        assert!(!cut_off.is_empty() && cut_off.iter().all(Option::is_none), "{cut_off:?}");
        world.advance(2 * SECOND);
        let late = arrival(&world, 1, 20_000..20_700).into_iter().flatten().min();
        assert!(late.is_some_and(|at| at >= 21 * SECOND), "{late:?}");
        Ok(())
    }

    #[test]
    fn without_observations_last_messages_are_shown_and_records_preferred() {
        let message = |from, to, sent, kind| Message { from, to, sent, arrives: Some(sent + 1), kind };
        let sent = [message(1, 2, 5, Kind::Sync), message(1, 2, 6, Kind::Probes), message(2, 1, 7, Kind::Push)];
        let tracker =
            CauseTracker { sent: sent.into_iter().map(|message| (0, message)).collect(), ..CauseTracker::default() };
        let of = |host| {
            let scope = ViolationScope { violation: 0, since: 0, at: 20, hosts: vec![host], replicas: Vec::new() };
            tracker.collect_causes(&scope).messages
        };
        assert_eq!((of(2), of(1)), (vec![sent[0]], vec![sent[2]]));
    }
}
