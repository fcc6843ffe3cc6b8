//! Tells receivers outside the cluster about problems that last, and about their ends.
//!
//! The live nodes with the lowest ids are the *candidates*, and each watches the list of problems. For each target, one
//! of them is the *sender*. It records a lasting problem as an incident, delivers it, and records that it has. These
//! records are replicated, so another candidate continues where a dead sender stopped. A failed delivery passes the
//! target to the next candidate, whose own network may work.
//!
//! Delivery is at least once. `docs/src/design/notifications.md` lists the cases in which a message repeats.

pub mod message;
pub mod targets;
mod watch;

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::RangeInclusive;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Incident, NotifyFailure, NotifyFormat, NotifyStatus, NotifyTarget};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Kind, RecordId, codec};
use watch::Watch;

use crate::contract::{Delivery, DeliveryError, NotifyRejection, Reach, Sighting};
use crate::snapshot::{Batch, Snapshot};
use crate::text::node_name;
use crate::view::headers::{header_of, is_there};

/// The most incidents of one target. Further problems wait for room, worst first.
const MAX_INCIDENTS: usize = 500;
/// The intervals that a target may have.
const INTERVALS: RangeInclusive<Duration> = Duration::from_secs(1)..=Duration::from_secs(3_600);
/// How many nodes watch the problems and take turns after failures (a guess).
const CANDIDATES: usize = 3;
/// The time between two looks at the problems.
const CHECK_PERIOD: Duration = Duration::from_secs(2);
/// How long a new sender waits for the last records of the previous one, and a node after a partition for those of the
/// other side. Gossip needs well under a second.
const SETTLE: Duration = Duration::from_secs(4);
/// The pause after the first failure. It doubles with each further one.
const FIRST_PAUSE: Duration = Duration::from_secs(4);
/// The longest pause between two attempts, unless the target asks for more.
const MAX_PAUSE: Duration = Duration::from_secs(300);
/// The longest pause for a webhook that its service has revoked (a guess).
const MAX_REVOKED_PAUSE: Duration = Duration::from_secs(24 * 3_600);
/// The longest pause that a target can ask for.
const MAX_RETRY_AFTER: Duration = Duration::from_secs(3_600);

/// The timers of a target for which this node is the sender.
#[derive(Debug)]
struct Turn {
    /// When the target was added. A new target of the same name inherits no pause.
    added: Wall,
    began: Instant,
    send_at: Instant,
}

/// The notifications of one node.
#[derive(Debug)]
pub(crate) struct Notifier {
    /// None while the cluster has no target.
    check_at: Option<Instant>,
    /// None while this node is no candidate.
    watch: Option<Watch>,
    turns: BTreeMap<String, Turn>,
    /// The deliveries that the shell has not reported on, by target.
    in_flight: BTreeMap<String, Delivery>,
    /// The records to write. While the node's write limit holds them back, the notifier decides nothing.
    pub(crate) unwritten: Batch,
}

impl Notifier {
    pub(crate) fn new(state: &State, now: Instant) -> Self {
        Self {
            check_at: state.of_kind(Kind::NOTIFY_TARGET).next().map(|_| now),
            watch: None,
            turns: BTreeMap::new(),
            in_flight: BTreeMap::new(),
            unwritten: Batch::new(),
        }
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.check_at
    }

    /// Records that a target was added, changed or removed.
    pub(crate) fn on_target_changed(&mut self, now: Instant) {
        self.check_at.get_or_insert(now);
    }

    /// Runs the timer. Returns true if the shell has to list the problems.
    pub(crate) fn tick(&mut self, cluster: Snapshot<'_>, now: Instant) -> bool {
        if self.check_at.is_none_or(|at| now < at) {
            return false;
        }
        let has_targets = cluster.gossip.state().of_kind(Kind::NOTIFY_TARGET).next().is_some();
        self.check_at = has_targets.then(|| now + CHECK_PERIOD);
        let is_watching = has_targets && cluster.gossip.is_synced() && candidates(cluster).contains(&cluster.me);
        if !is_watching {
            self.watch = None;
            self.turns.clear();
        }
        is_watching
    }

    /// Updates the incidents of the targets that this node sends to, and returns the deliveries that are due.
    pub(crate) fn check(
        &mut self,
        cluster: Snapshot<'_>,
        problems: Vec<Sighting>,
        now: Instant,
        wall: Wall,
    ) -> Vec<Delivery> {
        let reach = measure_reach(cluster.gossip);
        let watch = self.watch.get_or_insert_with(|| Watch::new(reach, now));
        watch.observe(problems, reach, now);
        if !self.unwritten.is_empty() || watch.rejoined_at.is_some_and(|at| now < at + SETTLE) {
            return Vec::new();
        }
        let state = cluster.gossip.state();
        let candidates = candidates(cluster);
        let mut earlier_turns = core::mem::take(&mut self.turns);
        let mut deliveries = Vec::new();
        for (name, target) in targets::all(state) {
            let status = targets::status(state, &name);
            let recorded = status.as_ref().map(|status| status.sender).filter(|node| candidates.contains(node));
            if recorded.or_else(|| candidates.first().copied()) != Some(cluster.me) {
                continue;
            }
            let pause = status.as_ref().and_then(|status| status.failure.as_ref()).map(|failure| failure.pause);
            let new_turn = Turn { added: target.since, began: now, send_at: now + pause.unwrap_or_default() };
            let turn = earlier_turns.remove(&name).filter(|turn| turn.added == target.since).unwrap_or(new_turn);
            let turn = self.turns.entry(name.clone()).or_insert(turn);
            if now < turn.began + SETTLE || self.in_flight.contains_key(&name) {
                continue;
            }
            let news = if target.format == NotifyFormat::Heartbeat {
                Some(Vec::new())
            } else {
                update_incidents(state, watch, &name, &target, wall, &mut self.unwritten)
            };
            if let Some(incidents) = news.filter(|_| turn.send_at <= now) {
                turn.send_at = now + target.interval;
                let sender = node_name(cluster.view, cluster.me);
                let delivery = Delivery { name: name.clone(), target, sender, reach, incidents };
                deliveries.push(delivery.clone());
                self.in_flight.insert(name, delivery);
            }
        }
        deliveries
    }

    /// Records the result of a delivery.
    pub(crate) fn on_delivered(
        &mut self,
        cluster: Snapshot<'_>,
        name: &str,
        result: Result<(), DeliveryError>,
        wall: Wall,
    ) {
        let Some(Delivery { target, incidents, .. }) = self.in_flight.remove(name) else { return };
        let state = cluster.gossip.state();
        if targets::read(state, name).is_none_or(|current| current.since != target.since) {
            return;
        }
        let before = targets::status(state, name);
        let status = match result {
            Ok(()) => {
                let delivered = (!incidents.is_empty()).then_some(wall);
                for (key, incident) in incidents {
                    let open = incident.ended.is_none().then_some(Incident { is_announced: true, ..incident });
                    self.unwritten.push((RecordId::incident(name, key), open.as_ref().map(codec::encode)));
                }
                NotifyStatus { sender: cluster.me, delivered, failure: None }
            }
            Err(error) => {
                self.turns.remove(name);
                count_failure(cluster, &target, before.as_ref(), error, wall)
            }
        };
        if before.as_ref() != Some(&status) {
            self.unwritten.push((RecordId::notify_status(name), Some(codec::encode(&status))));
        }
    }
}

/// Adds the changes of a target's incidents to `batch`. Returns the incidents to deliver, if a message is due.
///
/// A message is due only for news of an earlier check. Those are replicated by now, and one more check has gathered
/// their consequences.
fn update_incidents(
    state: &State,
    watch: &Watch,
    name: &str,
    target: &NotifyTarget,
    wall: Wall,
    batch: &mut Batch,
) -> Option<Vec<(u64, Incident)>> {
    let mut incidents = targets::incidents(state, name);
    let had_news = incidents.iter().any(|(key, incident)| watch.is_news(*key, incident));
    for (key, change) in watch.find_changes(name, target, &incidents, wall) {
        batch.push((RecordId::incident(name, key), change.as_ref().map(codec::encode)));
        incidents.remove(&key);
        incidents.extend(change.map(|incident| (key, incident)));
    }
    // With nothing left to send, no success would ever clear the failure.
    if incidents.values().all(|incident| incident.is_announced && incident.ended.is_none())
        && let Some(status) = targets::status(state, name).filter(|status| status.failure.is_some())
    {
        batch.push((RecordId::notify_status(name), Some(codec::encode(&NotifyStatus { failure: None, ..status }))));
    }
    let news: Vec<_> = incidents.into_iter().filter(|(key, incident)| watch.is_news(*key, incident)).collect();
    (had_news && !news.is_empty()).then_some(news)
}

/// The status after a failed delivery: the next candidate tries, after a longer pause.
fn count_failure(
    cluster: Snapshot<'_>,
    target: &NotifyTarget,
    before: Option<&NotifyStatus>,
    error: DeliveryError,
    wall: Wall,
) -> NotifyStatus {
    let earlier = before.and_then(|status| status.failure.as_ref());
    let failed_before = earlier.map_or(0, |failure| failure.attempts);
    let longest = if target.format == NotifyFormat::Heartbeat { target.interval.min(MAX_PAUSE) } else { MAX_PAUSE };
    let mut backoff = FIRST_PAUSE.saturating_mul(2_u32.saturating_pow(failed_before)).min(longest);
    if let Some(earlier) = earlier
        && is_revoked(target, &error)
    {
        backoff = earlier.pause.saturating_mul(2).min(MAX_REVOKED_PAUSE);
    }
    let failure = NotifyFailure {
        since: earlier.map_or(wall, |failure| failure.since),
        attempts: failed_before.saturating_add(1),
        node: cluster.me,
        error: error.text,
        pause: backoff.max(error.retry_after.unwrap_or_default().min(MAX_RETRY_AFTER)),
    };
    let candidates = candidates(cluster);
    let next = candidates.iter().find(|node| **node > cluster.me).or_else(|| candidates.first());
    NotifyStatus {
        sender: next.copied().unwrap_or(cluster.me),
        delivered: before.and_then(|status| status.delivered),
        failure: Some(failure),
    }
}

/// True if Slack or Discord no longer accepts a webhook. Discord restricts clients that keep calling it. For other
/// receivers these codes prove nothing: a proxy answers 404 while the service behind it is down.
const fn is_revoked(target: &NotifyTarget, error: &DeliveryError) -> bool {
    matches!(target.format, NotifyFormat::Slack | NotifyFormat::Discord)
        && matches!(error.status, Some(401 | 403 | 404 | 410))
}

/// The nodes that may send, by id. A node without a working disk cannot share its records, so it sends only if no other
/// can, and then alone.
fn candidates(cluster: Snapshot<'_>) -> Vec<NodeId> {
    let view = cluster.view;
    let able = || {
        let present = cluster.gossip.members().filter(|(_, state)| is_there(*state)).map(|(node, _)| node);
        present.filter(|node| header_of(view, *node).is_some())
    };
    let storing: Vec<NodeId> = able().filter(|node| view.can_store(*node)).take(CANDIDATES).collect();
    if storing.is_empty() { able().take(1).collect() } else { storing }
}

fn measure_reach(gossip: &Gossip) -> Reach {
    Reach {
        alive: gossip.members().filter(|(_, state)| *state == MemberState::Alive).count(),
        members: gossip.members().filter(|(_, state)| *state != MemberState::Left).count(),
    }
}

/// The deliveries that test one target, or all.
///
/// # Errors
/// There is no such target.
pub fn plan_test(gossip: &Gossip, sender: &str, name: Option<&str>) -> Result<Vec<Delivery>, NotifyRejection> {
    let chosen = match name {
        Some(name) => BTreeMap::from([(name.to_string(), targets::find(gossip.state(), name)?)]),
        None => targets::all(gossip.state()),
    };
    if chosen.is_empty() {
        return Err(NotifyRejection::NoTargets);
    }
    let reach = measure_reach(gossip);
    let test = |(name, target)| Delivery { name, target, sender: sender.to_string(), reach, incidents: Vec::new() };
    Ok(chosen.into_iter().map(test).collect())
}
