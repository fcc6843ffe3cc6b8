//! Watches the silent home of one group at its standby, and takes over.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::model::{Arming, Home, Succession, Workload};
use dunlin_gossip::time::{Duration, Instant};

use super::Tick;
use super::conditions::{MAX_TAKEOVERS, Unarmed, check_takeover, is_in_force};
use super::visitors::lacks_live_entry;
use crate::contract::{CopyAtRest, CopyCommand, DesiredEvent, Promotion};
use crate::data::homes::{all_homes, batch_of};
use crate::data::moves::orders::order_promotion;
use crate::lease::tenure::{Tenure, Tenures, Wish};
use crate::lease::terms::{HELD, LEASE, RENEW, STOP_AHEAD};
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
    heard_at: Instant,
    has_heard: bool,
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

    /// Returns none if this node is not the standby, or the home is well. A host that shuts down begins no takeover.
    pub(super) fn update(&mut self, tick: &mut Tick<'_>, contact: Contact, is_shutdown: bool) -> Option<Wish> {
        let cluster = tick.situation.cluster;
        let now = tick.situation.now;
        let record = tick.record.filter(|record| record.standby() == Some(cluster.me))?;
        let is_alive = cluster.gossip.member_state(record.home) == Some(MemberState::Alive);
        let is_well = is_alive && cluster.view.faults_of(record.home).next().is_none();
        if is_well || (is_shutdown && record.state == Arming::Armed(cluster.me)) || !is_in_force(cluster.view, record) {
            give_back(tick, record);
            return None;
        }
        let idle = tick.tenure.and_then(|tenure| tenure.idle_for(now));
        let mut is_late = false;
        if let Some(idle) = idle
            && !core::mem::replace(&mut self.has_heard, true)
        {
            if now.since(contact.since) > idle {
                self.not_before = now;
                self.inspect_at = now;
            } else {
                is_late = idle > LATE_NEWS;
            }
        }
        if (is_late || now.since(self.heard_at) > SILENCE) && !planted(Bug::StandbyImpatient) {
            self.not_before = now + PATIENCE;
        }
        let Some(tenure) = tick.tenure else { return Some(Wish::Watch) };
        self.heard_at = self.heard_at.max(tenure.heard_at().unwrap_or(Instant::ZERO));
        let Some(idle) = idle else {
            return Some(if self.is_willing { Wish::Decide } else { Wish::Watch });
        };
        if self.inspect_at <= now && idle >= SHORTEST_WATCH {
            self.inspect_at = now + INSPECTION_PAUSE;
            tick.effects.copy_commands.push(CopyCommand::Inspect(tick.id));
            if self.copy.is_none() {
                tick.effects.copy_commands.push(CopyCommand::PrepareStarts(list_workloads(cluster, record)));
            }
        }
        let mut free_at = self.not_before.max(now + LEASE.saturating_sub(idle));
        // A home that has fed the copy since this node's boot did not lose power together with it.
        if !matches!(self.copy, Some((Some(CopyAtRest { was_fed: true, .. }), _))) {
            free_at = free_at.max(self.booted + PATIENCE);
        }
        if now < free_at || self.copy.is_none() {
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

    /// Takes the next step: it requests the lease, writes `Taken`, and orders the promotion once that is chosen.
    fn take_over(&mut self, tick: &mut Tick<'_>, record: &Succession, idle: Duration) -> Result<(), String> {
        let me = tick.situation.cluster.me;
        if !self.is_willing {
            self.plan_promotion(tick, record, idle)?;
            self.is_willing = true;
        }
        let Some(epoch) = tick.epoch_to_write() else { return Ok(()) };
        if record.term.epoch != epoch {
            self.plan_promotion(tick, record, idle)?;
            tick.write(&record.followed_by(epoch, Arming::Taken(me)));
        } else if tick.is_chosen() {
            let order = self.plan_promotion(tick, record, idle)?;
            let mut next = Succession { home: me, ..record.followed_by(epoch, Arming::Off) };
            next.replaced = core::mem::take(&mut next.members);
            next.takeovers.push(tick.wall);
            next.takeovers.drain(..next.takeovers.len().saturating_sub(MAX_TAKEOVERS));
            tick.write(&next);
            tick.effects.batch.extend(order);
        }
        Ok(())
    }

    /// The order that makes this node's copy the data, or why there must be none.
    fn plan_promotion(&self, tick: &Tick<'_>, record: &Succession, idle: Duration) -> Result<Batch, String> {
        let cluster = tick.situation.cluster;
        let view = cluster.view;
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
        let Some((Some(copy), reported_at)) = &self.copy else { return Err("it has no whole copy".to_string()) };
        let age = copy.age.saturating_add(tick.situation.now.since(*reported_at));
        let loss = age.saturating_sub(idle);
        if loss > MAX_LOSS && !planted(Bug::StandbyIgnoresLag) {
            return Err(format!("its copy may lack {} s of writes", loss.as_secs()));
        }

        let held = copy.roots.clone();
        let promotion = Promotion { volume, to: cluster.me, group: tick.id, held, without: [].into() };
        let (order, warnings) = order_promotion(cluster, &promotion, tick.wall).map_err(|why| why.to_string())?;
        warnings.into_iter().next().map_or(Ok(order), Err)
    }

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

/// The workloads that a takeover would start.
fn list_workloads(cluster: Snapshot<'_>, record: &Succession) -> Vec<Workload> {
    let services = cluster.view.data_set(record.home, record.members.keys()).services;
    let current = services.iter().filter_map(|service| cluster.view.services().get(service));
    current.map(|it| it.service.spec.workload.clone()).collect()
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
        tick.write(&record.followed_by(record.term.epoch, Arming::Off));
    }
}
