//! Keeps a voter or a standby whose host shuts down until the homes can do without it.
//!
//! A UPS shuts all hosts down at once. A home needs its lease while its containers stop, and then its standby for the
//! last cut. So the leaving node repeats a *notice*, and each home answers whether it still needs that node.

use alloc::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::GroupId;
use dunlin_gossip::time::{Duration, Instant};

use super::conditions::has_majority_without;
use super::departure::Departure;
use super::{FailoverEffects, Situation};
use crate::lease::message::Message;

/// The pause between two notices.
const RESEND: Duration = Duration::from_millis(250);
/// A home that has not answered for this long is out of reach.
const SILENCE: Duration = Duration::from_secs(5);
/// How long a home waits for its own shutdown before it disarms (a guess at the spread between hosts on one UPS).
const DISARM_DELAY: Duration = Duration::from_secs(3);
/// How long a home that runs on holds a leaving node while it tries to disarm. A guess.
const DISARM_PATIENCE: Duration = Duration::from_secs(50);
/// The longest stay of a leaving node, whatever the homes answer. systemd forces a shutdown after this time.
const LONGEST_STAY: Duration = Duration::from_mins(30);
/// A node counts as leaving for this long after its last notice. By then it is down, or grants leases again.
const NOTICE_LIFE: Duration = Duration::from_secs(15);

/// The other homes with an armed group of which this node is a voter or the standby.
pub(crate) fn list_dependent_homes(situation: Situation<'_>) -> BTreeSet<NodeId> {
    let view = situation.cluster.view;
    let is_voter = situation.voters.contains(&view.me());
    let armed = view.successions().values().filter(|record| view.allows_takeover(record));
    let homes = armed.filter(|record| is_voter || record.standby() == Some(view.me())).map(|record| record.home);
    homes.filter(|home| *home != view.me() && view.is_up(*home)).collect()
}

/// The notice of this node, whose host shuts down.
#[derive(Clone, Debug)]
pub(super) struct OwnNotice {
    /// They get notices until the agent exits. A home would otherwise count on a node that stays only for other data.
    notified: BTreeSet<NodeId>,
    /// The homes that may still need this node, each with the time of its last answer.
    homes: BTreeMap<NodeId, Instant>,
    send_at: Instant,
    deadline: Instant,
}

impl OwnNotice {
    pub(super) fn new(situation: Situation<'_>) -> Self {
        let now = situation.now;
        let notified = list_dependent_homes(situation);
        let homes = notified.iter().map(|home| (*home, now)).collect();
        Self { notified, homes, send_at: now, deadline: now + LONGEST_STAY }
    }

    pub(super) fn is_over(&self) -> bool {
        self.homes.is_empty()
    }

    pub(super) fn on_answer(&mut self, home: NodeId, is_needed: bool, now: Instant) {
        if is_needed && now < self.deadline {
            self.homes.insert(home, now);
        } else {
            self.homes.remove(&home);
        }
    }

    /// Sends the notices that are due. Returns when to call again.
    pub(super) fn update(&mut self, situation: Situation<'_>, effects: &mut FailoverEffects) -> Option<Instant> {
        let Situation { cluster, now, .. } = situation;
        self.homes.retain(|home, at| cluster.view.is_up(*home) && now < self.deadline.min(*at + SILENCE));
        if self.send_at <= now {
            self.send_at = now + RESEND;
            self.notified.extend(list_dependent_homes(situation));
            effects.messages.extend(self.notified.iter().map(|home| (*home, Message::Leaving)));
        }
        (!self.notified.is_empty()).then_some(self.send_at)
    }
}

#[derive(Clone, Copy, Debug)]
struct Notice {
    first_at: Instant,
    last_at: Instant,
    is_answered: bool,
}

/// The nodes from which a home has notices.
#[derive(Clone, Debug, Default)]
pub(super) struct LeavingPeers(BTreeMap<NodeId, Notice>);

impl LeavingPeers {
    pub(super) fn on_notice(&mut self, from: NodeId, now: Instant) {
        self.expire(now);
        let first_at = self.0.get(&from).map_or(now, |notice| notice.first_at);
        self.0.insert(from, Notice { first_at, last_at: now, is_answered: false });
    }

    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, notice| now < notice.last_at + NOTICE_LIFE);
    }

    pub(super) fn contains(&self, node: NodeId) -> bool {
        self.0.contains_key(&node)
    }

    /// True if a group is about to lose its standby or its lease, and this host has not begun to shut down too.
    pub(super) fn should_disarm(&self, situation: Situation<'_>, id: GroupId) -> bool {
        let has_waited = |node| self.0.get(&node).is_some_and(|it| it.first_at + DISARM_DELAY <= situation.now);
        !self.0.is_empty()
            && (standby_of(situation, id).is_some_and(has_waited) || ends_majority(situation, has_waited))
    }

    /// Answers the new notices. `groups` are those of which this node has or wants the lease.
    pub(super) fn answer(
        &mut self,
        situation: Situation<'_>,
        groups: impl Iterator<Item = GroupId> + Clone,
        departure: Option<&Departure>,
        effects: &mut FailoverEffects,
    ) {
        let needs_voters = ends_majority(situation, |node| self.contains(node));
        for (node, notice) in self.0.iter_mut().filter(|(_, notice)| !notice.is_answered) {
            let needs_vote = needs_voters && situation.voters.contains(node);
            let mut open = groups.clone().filter(|id| match departure {
                Some(departure) if departure.keeps_armed(*id) => !departure.is_done_with(*id) && !departure.is_over(),
                _ => situation.now < notice.first_at + DISARM_PATIENCE,
            });
            let is_needed = open.any(|id| needs_vote || standby_of(situation, id) == Some(*node));
            effects.messages.push((*node, Message::LeavingSeen { is_needed }));
            notice.is_answered = true;
        }
    }
}

fn standby_of(situation: Situation<'_>, id: GroupId) -> Option<NodeId> {
    situation.cluster.view.data_groups().get(&id)?.standby
}

/// True if a majority of the voters is up, but only with those that leave.
fn ends_majority(situation: Situation<'_>, is_leaving: impl Fn(NodeId) -> bool) -> bool {
    let Situation { cluster, voters, .. } = situation;
    !has_majority_without(cluster.view, voters, is_leaving) && has_majority_without(cluster.view, voters, |_| false)
}
