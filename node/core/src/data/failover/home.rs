//! Arms and disarms one group at its home.
//!
//! **The containers have guards whenever a standby could read `Armed`.** So arming starts the guards first, and writes
//! the record last. Disarming goes the other way: `Disarming` is chosen, `Off` is on the disk, and only then do the
//! guards go. A home that is cut off can have no value chosen, so it keeps its guards.

use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Arming, Epoch, Mode, MovedData, ServiceKey, Succession, Term, VolumeName};
use dunlin_gossip::time::{Duration, Instant};

use super::conditions::{Unarmed, binds, find_successor};
use super::guards::Guards;
use super::{MAX_LOSS, Tick};
use crate::lease::tenure::Wish;
use crate::lease::terms::{HELD, LEASE, MIN_TO_START, ms};
use crate::snapshot::Snapshot;

/// A home that has been unable to run the services for this long lets the lease expire, for as long again.
const FAULT_PATIENCE: Duration = Duration::from_secs(40);

// Cuts may have ended with the fault. The standby still accepts its copy when the home stops renewing.
const _: () = assert!(ms(FAULT_PATIENCE) < ms(MAX_LOSS));
// The lease expires before the home asks for it again.
const _: () = assert!(ms(FAULT_PATIENCE) > ms(LEASE));

/// The state of a home that holds or wants the lease of a group.
#[derive(Clone, Debug, Default)]
pub(super) struct Duty {
    /// The data whose users need the lease.
    pub(super) members: MovedData,
    /// Since when all those users get guards.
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
        let bound = tick.record.filter(|record| binds(view, tick.situation.voters, record));
        let wanted = self.choose_arming(tick, standby, bound);
        let all = bound.map(|record| &record.members).into_iter().chain(wanted.as_ref().map(|(_, members)| members));
        let count_before = self.members.len();
        self.members.extend(all.flatten().map(|(name, since)| (name.clone(), *since)));
        // The users of new data may have a later deadline from another lease, so `arm` waits for a renewal again.
        if self.members.len() > count_before && self.is_guarding() {
            self.guards_since = Some(tick.situation.now);
        }

        // A home that knows of a takeover no longer competes for the lease. `Guards::update` kills its containers.
        let names: Vec<VolumeName> = self.members.keys().cloned().collect();
        if find_successor(view, view.me(), &names).is_some() {
            return None;
        }

        self.update_guarding(tick, bound.is_some(), wanted.is_some());
        let is_chosen = tick.is_chosen();
        tick.effects.allows_starts |= !core::mem::replace(&mut self.was_chosen, is_chosen) && is_chosen;

        match (wanted, bound) {
            // A guard that is not dismissed yet would pause its container without the lease.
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

    /// Decides whether the containers need guards. They lose them only while no record lets a standby take over.
    fn update_guarding(&mut self, tick: &mut Tick<'_>, is_bound: bool, wants_arming: bool) {
        let now = tick.situation.now;
        // A write that is on its way may arm the group.
        self.is_binding = is_bound || (self.is_binding && tick.must_wait);
        let has_time = tick.tenure.is_some_and(|tenure| tenure.until() >= now + MIN_TO_START);
        if self.is_binding {
            self.guards_since.get_or_insert(now);
            tick.wake_at(tick.tenure.map_or(now + LEASE, |tenure| tenure.stop_at()));
        } else if (!wants_arming || !has_time) && self.guards_since.take().is_some() {
            tick.effects.allows_starts = true;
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
            // If this node is the one that is cut off, its lease ends within the wait, and the group stays armed.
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

    /// Takes the next step of arming: it gets the lease, reads the record, starts the guards, and writes `Armed`.
    ///
    /// A home with a new lease writes `Armed` again. That overrides an unchosen `Taken` which it has not seen.
    fn arm(&mut self, tick: &mut Tick<'_>, standby: NodeId, members: MovedData, guards: &Guards) -> Wish {
        let cluster = tick.situation.cluster;
        let own = tick.record.filter(|record| record.home == cluster.me && record.members == members);
        let is_armed = own.is_some_and(|record| record.state == Arming::Armed(standby));
        if is_armed && tick.is_chosen() {
            self.members = members;
            return Wish::Hold;
        }

        // An epoch proves that this node holds the lease, and has seen each value that was chosen before.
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
            write_record(tick, &Succession { home: cluster.me, members, ..next });
            self.is_binding = true;
        }
        Wish::Decide
    }
}

fn write_record(tick: &mut Tick<'_>, next: &Succession) {
    if let Err(violation) = tick.write(next) {
        tick.effects.record_violation([&tick.id], violation);
    }
}

const fn first_record(home: NodeId, epoch: Epoch, state: Arming) -> Succession {
    let term = Term { epoch, revision: 0 };
    Succession { term, home, state, members: MovedData::new(), replaced: MovedData::new(), takeovers: Vec::new() }
}

/// Writes `Disarming`, and `Off` once that is chosen. A standby that gets the lease later reads a majority, so it finds
/// one of the two instead of `Armed`. An agent that finds `Off` on its disk therefore needs no voter.
fn disarm(tick: &mut Tick<'_>, record: &Succession) -> Wish {
    if let Some(epoch) = tick.epoch_to_write() {
        if record.state != Arming::Disarming || record.term.epoch != epoch {
            write_record(tick, &record.followed_by(epoch, Arming::Disarming));
        } else if tick.is_chosen() {
            write_record(tick, &record.followed_by(epoch, Arming::Off));
        }
    }
    Wish::Decide
}
