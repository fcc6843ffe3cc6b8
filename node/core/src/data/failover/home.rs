//! Arms and disarms one group at its home.

use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Arming, Epoch, Mode, MovedData, ServiceKey, Succession, Term, VolumeName};
use dunlin_gossip::time::{Duration, Instant};

use super::Tick;
use super::conditions::{Unarmed, binds, find_successor};
use super::guards::Guards;
use crate::lease::tenure::Wish;
use crate::lease::terms::{HELD, LEASE, MIN_TO_START};
use crate::snapshot::Snapshot;

/// A home that has been unable to run the services for this long lets the lease expire. Cuts may have ended with the
/// fault, so this is less than the greatest loss that a standby accepts.
const FAULT_PATIENCE: Duration = Duration::from_secs(40);

/// The state of a home that holds or wants the lease of a group.
#[derive(Clone, Debug, Default)]
pub(super) struct Duty {
    /// The data whose users need the lease.
    pub(super) members: MovedData,
    /// Since when those users get guards.
    guards_since: Option<Instant>,
    /// True if another node may take over, so that the users must stop with the lease.
    pub(super) is_binding: bool,
    /// Since when the standby or too many voters have seemed down, while this node held the lease.
    doubt_since: Option<Instant>,
    /// Since when a service has been down while this host has a fault.
    failing_since: Option<Instant>,
    /// True if the record was chosen at the last update.
    was_chosen: bool,
}

impl Duty {
    pub(super) const fn is_guarding(&self) -> bool {
        self.guards_since.is_some()
    }

    /// Returns none once this node has nothing to do as the group's home. `standby` is none if nobody asks for
    /// failover.
    pub(super) fn update(
        &mut self,
        tick: &mut Tick<'_>,
        standby: Option<&Result<NodeId, Unarmed>>,
        guards: &Guards,
    ) -> Option<Wish> {
        let view = tick.situation.cluster.view;
        let now = tick.situation.now;
        let bound = tick.record.filter(|record| binds(view, tick.situation.voters, record));
        let wanted = self.choose_arming(tick, standby, bound);
        let all = bound.map(|record| &record.members).into_iter().chain(wanted.as_ref().map(|(_, members)| members));
        self.members.extend(all.flatten().map(|(name, since)| (name.clone(), *since)));
        let names: Vec<VolumeName> = self.members.keys().cloned().collect();
        if find_successor(view, view.me(), &names).is_some() {
            return None;
        }
        // A write that is on its way may arm the group.
        self.is_binding = bound.is_some() || (self.is_binding && tick.must_wait);
        let has_time = tick.tenure.is_some_and(|tenure| tenure.until() >= now + MIN_TO_START);
        if self.is_binding {
            self.guards_since.get_or_insert(now);
            tick.wake_at(tick.tenure.map_or(now + LEASE, |tenure| tenure.stop_at()));
        } else if (wanted.is_none() || !has_time) && self.guards_since.take().is_some() {
            tick.effects.allows_starts = true;
        }
        let is_chosen = tick.is_chosen();
        tick.effects.allows_starts |= !core::mem::replace(&mut self.was_chosen, is_chosen) && is_chosen;
        match (wanted, bound) {
            (None, None) => {
                (self.is_binding || guards.is_any_left(tick.situation.cluster, &self.members)).then_some(Wish::Hold)
            }
            (Some(_), Some(record))
                if standby.is_some_and(Result::is_ok)
                    && record.standby().is_some()
                    && self.should_resign(tick, record) =>
            {
                Some(Wish::Lapse)
            }
            (Some((standby, members)), _) => Some(self.arm(tick, standby, members, guards)),
            (None, Some(record)) => Some(disarm(tick, record)),
        }
    }

    /// The standby and the data with which the group should be armed.
    fn choose_arming(
        &mut self,
        tick: &mut Tick<'_>,
        standby: Option<&Result<NodeId, Unarmed>>,
        bound: Option<&Succession>,
    ) -> Option<(NodeId, MovedData)> {
        let now = tick.situation.now;
        let since = self.doubt_since.take();
        match standby? {
            Ok(standby) => Some((*standby, tick.situation.cluster.view.data_groups().get(&tick.id)?.members.clone())),
            Err(why) if why.may_be_isolation() => {
                let is_held = tick.tenure.is_some_and(|tenure| tenure.is_held(now));
                let since = *self.doubt_since.insert(since.filter(|_| is_held).unwrap_or(now));
                tick.wake_at(since + LEASE);
                let record = bound.filter(|_| now < since + LEASE)?;
                Some((record.standby()?, record.members.clone()))
            }
            Err(_) => None,
        }
    }

    /// True if a service of the group has been down for long while this host has a fault. If no takeover follows, the
    /// home takes the lease again for a while.
    fn should_resign(&mut self, tick: &Tick<'_>, record: &Succession) -> bool {
        let Snapshot { me, view, .. } = tick.situation.cluster;
        let now = tick.situation.now;
        let is_down = |service: &ServiceKey| {
            view.services().get(service).is_some_and(|it| matches!(it.service.mode, Mode::Replicated(1..)))
                && !view.of_service(service).any(|(node, _, alloc)| node == me && alloc.ready)
        };
        let is_failing = view.faults_of(me).next().is_some()
            && record.members.keys().flat_map(|name| view.services_mounting(name)).any(is_down);
        let since = self.failing_since.filter(|since| now.since(*since) < 2 * FAULT_PATIENCE).unwrap_or(now);
        self.failing_since = is_failing.then_some(since);
        is_failing && now.since(since) >= FAULT_PATIENCE
    }

    fn arm(&mut self, tick: &mut Tick<'_>, standby: NodeId, members: MovedData, guards: &Guards) -> Wish {
        let cluster = tick.situation.cluster;
        let own = tick.record.filter(|record| record.home == cluster.me && record.members == members);
        let is_armed = own.is_some_and(|record| record.state == Arming::Armed(standby));
        if is_armed && tick.is_chosen() {
            self.members = members;
            return Wish::Hold;
        }
        let Some(epoch) = tick.epoch_to_write() else { return Wish::Decide };
        if is_armed && own.is_some_and(|record| record.term.epoch == epoch) {
            return Wish::Decide;
        }
        // A container with a lease of its own may have got a later deadline before, and a guard never shortens that.
        let since = *self.guards_since.get_or_insert(tick.situation.now);
        let has_renewed = tick.tenure.is_some_and(|tenure| tenure.until() >= since + HELD);
        if is_armed || (has_renewed && guards.cover_all(cluster, &members)) || planted(Bug::ArmedUnguarded) {
            let state = Arming::Armed(standby);
            let next =
                tick.record.map_or_else(|| first_record(cluster.me, epoch, state), |it| it.followed_by(epoch, state));
            tick.write(&Succession { home: cluster.me, members, ..next });
            self.is_binding = true;
        }
        Wish::Decide
    }
}

const fn first_record(home: NodeId, epoch: Epoch, state: Arming) -> Succession {
    let term = Term { epoch, revision: 0 };
    Succession { term, home, state, members: MovedData::new(), replaced: MovedData::new(), takeovers: Vec::new() }
}

/// Writes `Disarming`, and `Off` once that is chosen. An agent that finds `Off` on its disk needs no voter.
fn disarm(tick: &mut Tick<'_>, record: &Succession) -> Wish {
    if let Some(epoch) = tick.epoch_to_write() {
        if record.state != Arming::Disarming || record.term.epoch != epoch {
            tick.write(&record.followed_by(epoch, Arming::Disarming));
        } else if tick.is_chosen() {
            tick.write(&record.followed_by(epoch, Arming::Off));
        }
    }
    Wish::Decide
}
