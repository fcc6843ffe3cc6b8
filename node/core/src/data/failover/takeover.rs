//! Watches the silent home of one group at its standby, and takes over.
//!
//! **The lease keeps two writers apart** ([`Watch::take_over`]). The standby gets it only after the home's has expired,
//! and by then the guards have paused the home's containers. It promotes its copy only once `Taken` is chosen, so the
//! home learns of the takeover before it can resume them.
//!
//! **The waits keep a healthy home in its place** ([`Watch::update`]). After a failure of the whole network or a
//! blackout, the lease has expired although the home is well. A takeover would then lose writes for nothing, so the
//! home gets time to return first. A wait that is too short causes a needless takeover, and never a second writer.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::invariant::Violation;
use dunlin_gossip::model::{Arming, Home, MoveState, Succession, Workload};
use dunlin_gossip::time::{Duration, Instant};
use dunlin_gossip::wire::RecordId;

use super::conditions::{MAX_TAKEOVERS, Unarmed, check_takeover};
use super::visitors::lacks_live_entry;
use super::{Situation, Tick, invariants};
use crate::contract::{CopyAtRest, CopyCommand, DesiredEvent, Promotion};
use crate::data::homes::{all_homes, batch_of};
use crate::data::moves::orders::order_promotion;
use crate::lease::tenure::{Tenure, Tenures, Wish};
use crate::lease::terms::{HELD, LEASE, RENEW, STOP_AHEAD, ms};
use crate::snapshot::{Batch, Snapshot};
use crate::text::node_name;

/// A standby takes over only if its copy was at most this old when the home last renewed the lease.
pub const MAX_LOSS: Duration = Duration::from_secs(60);
/// A standby watches at least this long, so that it notices if it is the one that is cut off.
const SHORTEST_WATCH: Duration = Duration::from_secs(4);
/// A standby counts as cut off once no majority has answered for this long.
const SILENCE: Duration = Duration::from_millis(2_500);
/// A standby that first hears from a majority this long after the home's last renewal has probably been cut off too.
const LATE_NEWS: Duration = HELD.saturating_sub(STOP_AHEAD);
/// After a standby was cut off or has booted, the home gets this long to return as well.
const PATIENCE: Duration = Duration::from_secs(30);
/// The pause between two looks at the copy.
const INSPECTION_PAUSE: Duration = Duration::from_secs(2);
/// The pause before a standby that cannot take over checks again.
const REFUSAL_PAUSE: Duration = Duration::from_secs(10);

// A standby that is cut off notices that before its watch could end.
const _: () = assert!(ms(SILENCE) < ms(SHORTEST_WATCH));
// A standby that notices the failure in time has watched and inspected its copy when the lease expires.
const _: () = assert!(ms(SHORTEST_WATCH) < ms(LEASE) && ms(LATE_NEWS) < ms(LEASE));
// Voters grant nothing for one lease after a blackout. The home then still has time to ask them first.
const _: () = assert!(ms(PATIENCE) > ms(LEASE) + ms(RENEW));

/// The time in which a majority has renewed this node's own leases without a gap. The node was not cut off in it.
#[derive(Clone, Copy, Debug)]
pub(super) struct Contact {
    since: Instant,
    /// When a missing renewal becomes a gap.
    until: Instant,
}

impl Contact {
    pub(super) const NONE: Self = Self { since: Instant::ZERO, until: Instant::ZERO };

    pub(super) fn update(&mut self, tenures: &Tenures, now: Instant) {
        if self.until <= now {
            self.since = now;
        }
        if let Some(expiry) = tenures.values().filter(|tenure| tenure.is_held(now)).map(Tenure::until).max() {
            self.until = expiry - HELD + RENEW + SILENCE;
        }
    }
}

/// The state of a standby whose home is silent.
#[derive(Clone, Debug)]
pub(super) struct Watch {
    booted: Instant,
    /// When a majority last answered, or else when the watch began.
    heard_at: Instant,
    /// True once a majority has answered.
    has_heard: bool,
    /// The end of the time in which the home may return.
    not_before: Instant,
    inspect_at: Instant,
    /// The shell's last report on the copy, and when that came.
    copy: Option<(Option<CopyAtRest>, Instant)>,
    /// True once this node has found that it could take over, and so requests the lease.
    is_willing: bool,
    has_refused: bool,
}

impl Watch {
    pub(super) fn new(booted: Instant, now: Instant) -> Self {
        Self {
            booted,
            heard_at: now,
            has_heard: false,
            not_before: now + SHORTEST_WATCH,
            inspect_at: now + SHORTEST_WATCH,
            copy: None,
            is_willing: false,
            has_refused: false,
        }
    }

    pub(super) fn on_copy(&mut self, copy: Option<CopyAtRest>, now: Instant) {
        self.copy = Some((copy, now));
    }

    /// Takes the watch as far as it can go now. Returns none if this node is not the standby, or the home is well.
    pub(super) fn update(&mut self, tick: &mut Tick<'_>, contact: Contact, is_shutdown: bool) -> Option<Wish> {
        let cluster = tick.situation.cluster;
        let now = tick.situation.now;
        let record = tick.record.filter(|record| record.standby() == Some(cluster.me))?;
        if !is_takeover_wanted(cluster, record, is_shutdown) {
            give_back(tick, record);
            return None;
        }

        // Membership only suspects the home. The voters know for how long it has not renewed the lease.
        let idle = tick.tenure.and_then(|tenure| tenure.idle_for(now));
        self.wait_if_cut_off(idle, contact, now);
        let Some(tenure) = tick.tenure else { return Some(Wish::Watch) };
        self.heard_at = self.heard_at.max(tenure.heard_at().unwrap_or(Instant::ZERO));
        let Some(idle) = idle else {
            // A node that has just got the lease asks the voters anew. It keeps the lease while it waits for them.
            return Some(if self.is_willing { Wish::Decide } else { Wish::Watch });
        };
        if self.is_willing && idle < LEASE && tenure.expects_answers(now) {
            // The first answers may include that of a voter which the home has reached for longer than a majority.
            // A node that gave the lease up for that would request it again as soon as the other voters have answered.
            return Some(Wish::Decide);
        }

        self.inspect_copy(tick, record, idle);
        let free_at = self.find_end_of_wait(idle, now);
        if now < free_at || self.copy.is_none() {
            // This node does not request the lease yet, so that a home which returns finds it free.
            self.is_willing = false;
            tick.wake_at(free_at);
            return Some(Wish::Watch);
        }

        match self.take_over(tick, record, idle) {
            Ok(()) => Some(Wish::Decide),
            Err(why) => {
                self.refuse(tick, record, why);
                Some(Wish::Watch)
            }
        }
    }

    /// Gives the home more time if this node has been cut off from the voters too. The whole network may have failed,
    /// and the home may return a little later than this node.
    fn wait_if_cut_off(&mut self, idle: Option<Duration>, contact: Contact, now: Instant) {
        let mut is_late = false;
        if let Some(idle) = idle
            && !self.has_heard
        {
            self.has_heard = true;
            if now.since(contact.since) > idle {
                // The voters have renewed this node's own leases ever since the home fell silent. That proves what the
                // shortest watch would.
                self.not_before = now;
                self.inspect_at = now;
            } else {
                is_late = idle > LATE_NEWS;
            }
        }

        let is_silent = now.since(self.heard_at) > SILENCE;
        if (is_late || is_silent) && !planted(Bug::StandbyImpatient) {
            self.not_before = now + PATIENCE;
        }
    }

    /// Asks the shell for the age of the copy, and has the starts prepared. That changes no data and creates no
    /// container, so it is safe while the home still runs.
    fn inspect_copy(&mut self, tick: &mut Tick<'_>, record: &Succession, idle: Duration) {
        let Situation { cluster, now, .. } = tick.situation;
        if now < self.inspect_at || idle < SHORTEST_WATCH {
            return;
        }
        self.inspect_at = now + INSPECTION_PAUSE;
        tick.effects.copy_commands.push(CopyCommand::Inspect(tick.id));
        if self.copy.is_none() {
            tick.effects.copy_commands.push(CopyCommand::PrepareStarts(list_workloads(cluster, record)));
        }
    }

    /// When this node may request the lease: the home's grants have expired, and it has had its time to return.
    fn find_end_of_wait(&self, idle: Duration, now: Instant) -> Instant {
        let grants_expire_at = now + LEASE.saturating_sub(idle);
        let end = self.not_before.max(grants_expire_at);
        // A home that has fed the copy since this node's boot did not lose power together with it.
        let was_fed = matches!(self.copy, Some((Some(CopyAtRest { was_fed: true, .. }), _)));
        if was_fed { end } else { end.max(self.booted + PATIENCE) }
    }

    /// Takes the next step of a takeover. Each one plans the promotion anew, because the records may have changed.
    fn take_over(&mut self, tick: &mut Tick<'_>, record: &Succession, idle: Duration) -> Result<(), String> {
        // 1. Request the lease, but only if a promotion could follow. A standby that holds it keeps the home paused.
        if !self.is_willing {
            self.plan_promotion(tick, record, idle)?;
            self.is_willing = true;
        }

        // 2. Wait for the lease, and for a majority's answers under it. The lease proves that the home's containers are
        //    paused or dead. The answers prove that `record` is current: the home has not disarmed the group unseen.
        let Some(epoch) = tick.epoch_to_write() else { return Ok(()) };

        // 3. Write `Taken`. The home can still override that, so nothing starts yet.
        if record.term.epoch != epoch {
            self.plan_promotion(tick, record, idle)?;
            let taken = record.followed_by(epoch, Arming::Taken(tick.situation.cluster.me));
            return tick.write(&taken).map_err(|violation| violation.to_string());
        }

        // 4. Promote once `Taken` is chosen. Each later holder of the lease reads it, so the home resumes nothing.
        if tick.is_chosen() {
            let order = self.plan_promotion(tick, record, idle)?;
            self.promote(tick, record, order).map_err(|violation| violation.to_string())?;
        }
        Ok(())
    }

    /// Ends a takeover with one write: the order of the promotion, and the value `Off`. That value names the replaced
    /// data, so it bars the old home as `Taken` did, until that node has the new homes.
    fn promote(&self, tick: &mut Tick<'_>, taken: &Succession, order: Batch) -> Result<(), Violation> {
        let Situation { cluster, now, .. } = tick.situation;
        invariants::check_loss(self.find_copy(now).map(|(_, age)| age), tick.tenure, now)?;

        let mut next = Succession { home: cluster.me, ..taken.followed_by(taken.term.epoch, Arming::Off) };
        next.replaced = core::mem::take(&mut next.members);
        next.takeovers.push(tick.wall);
        next.takeovers.drain(..next.takeovers.len().saturating_sub(MAX_TAKEOVERS));
        tick.write(&next)?;
        tick.effects.batch.extend(order);
        Ok(())
    }

    /// The whole copy that the shell has last reported, with its present age.
    fn find_copy(&self, now: Instant) -> Option<(&CopyAtRest, Duration)> {
        let (copy, reported_at) = self.copy.as_ref()?;
        copy.as_ref().map(|copy| (copy, copy.age.saturating_add(now.since(*reported_at))))
    }

    /// The order that makes this node's copy the data, or why there must be none.
    fn plan_promotion(&self, tick: &Tick<'_>, record: &Succession, idle: Duration) -> Result<Batch, String> {
        let cluster = tick.situation.cluster;
        let view = cluster.view;

        // The lease fences only the data that the home has armed.
        let changed = "the data or its standby has changed";
        let group = view.data_groups().get(&tick.id).filter(|group| group.home == record.home).ok_or(changed)?;
        let standby = check_takeover(view, group).map_err(|why| why.to_string())?;
        let is_same_data = record.members.iter().all(|(name, since)| view.is_home_of(record.home, name, *since));
        if standby != cluster.me || !is_same_data {
            return Err(changed.to_string());
        }
        if lacks_live_entry(view, group, |_| false) {
            return Err(Unarmed::EntriesDown.to_string());
        }

        let volume = record.members.keys().next().ok_or(changed)?.clone();
        let (copy, age) = self.find_copy(tick.situation.now).ok_or("it has no whole copy")?;
        // The home has written for at most one lease after its last renewal. The rest of `idle` has lost nothing.
        let loss = age.saturating_sub(idle);
        if loss > MAX_LOSS && !planted(Bug::StandbyIgnoresLag) {
            return Err(format!("its copy may lack {} s of writes", loss.as_secs()));
        }

        // Data that has joined the copy since the last arming may still have users without a guard.
        let mut held = copy.roots.clone();
        held.retain(|name, _| record.members.contains_key(name));
        let promotion = Promotion { volume, to: cluster.me, group: tick.id, held, without: [].into() };
        let (order, warnings) = order_promotion(cluster, &promotion, tick.wall).map_err(|why| why.to_string())?;
        // No operator is there to accept a warning.
        warnings.into_iter().next().map_or(Ok(order), Err)
    }

    /// Gives the lease and the takeover up for a while, so that the home can return. Logs only the first refusal.
    fn refuse(&mut self, tick: &mut Tick<'_>, record: &Succession, why: String) {
        self.is_willing = false;
        self.not_before = tick.situation.now + REFUSAL_PAUSE;
        give_back(tick, record);
        if !core::mem::replace(&mut self.has_refused, true) {
            let volumes = record.members.keys().cloned().collect();
            let home = node_name(tick.situation.cluster.view, record.home);
            tick.effects.events.push(DesiredEvent::TakeoverRefused { volumes, home, why });
        }
    }
}

/// True if the home seems down or reports a fault, and still has the data. A host that shuts down completes a takeover,
/// but begins none.
fn is_takeover_wanted(cluster: Snapshot<'_>, record: &Succession, is_shutdown: bool) -> bool {
    let is_alive = cluster.gossip.member_state(record.home) == Some(MemberState::Alive);
    let is_well = is_alive && cluster.view.faults_of(record.home).next().is_none();
    let has_begun = record.state != Arming::Armed(cluster.me);
    !is_well && (has_begun || !is_shutdown) && cluster.view.allows_takeover(record)
}

/// The workloads that a takeover would start.
fn list_workloads(cluster: Snapshot<'_>, record: &Succession) -> Vec<Workload> {
    let services = cluster.view.data_set(record.home, record.members.keys()).services;
    let current = services.iter().filter_map(|service| cluster.view.services().get(service));
    current.map(|it| it.service.spec.workload.clone()).collect()
}

/// True while the old home of a takeover may lack the new homes. Only the record keeps it from using its data then.
///
/// Records arrive in any order. But once the hour of a record has settled, every member has that record.
pub(super) fn bars_old_home(cluster: Snapshot<'_>, record: &Succession) -> bool {
    let state = cluster.gossip.state();
    record.replaced.keys().any(|name| {
        let is_promoting = cluster.view.moves_of(name).values().any(|order| order.state == MoveState::Wanted);
        is_promoting || state.siblings(&RecordId::volume(name)).iter().any(|home| home.hlc() >= state.settled_below())
    })
}

/// The writes that confirm this node's homes against those of a move. The old home may have written these just before
/// it fell silent, so that they arrive only after the takeover.
pub(super) fn overrule_late_handover(cluster: Snapshot<'_>, record: &Succession) -> Batch {
    let mut confirmed = Vec::new();
    for (name, replaced) in record.replaced.iter().filter(|(name, _)| cluster.view.disputed_volumes().contains(name)) {
        let (late, current): (Vec<Home>, Vec<Home>) =
            all_homes(cluster, name).into_iter().partition(|home| home.since == *replaced);
        if let ([_], [home]) = (&late[..], &current[..])
            && home.node == cluster.me
            && home.since > *replaced
        {
            confirmed.push((name.clone(), Some(home.clone())));
        }
    }
    batch_of(&confirmed)
}

/// Ends a takeover that this node has begun, or its right to one after a move has brought the data here. It has not
/// taken its copy, so that needs neither lease nor majority.
fn give_back(tick: &mut Tick<'_>, record: &Succession) {
    let view = tick.situation.cluster.view;
    let has_arrived = record.members.iter().all(|(name, since)| view.is_home_of(view.me(), name, *since));
    if (has_arrived || matches!(record.state, Arming::Taken(_))) && !tick.must_wait {
        let _is_tried_again = tick.write(&record.followed_by(record.term.epoch, Arming::Off));
    }
}
