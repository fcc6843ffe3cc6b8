//! Gives each container that uses an armed group a guard, which pauses it when the group's lease expires.
//!
//! A running container gets and loses its guard without a restart. One with `partition: majority` has a guard anyway,
//! which then gets the earlier of both deadlines, and kills.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::model::{AllocId, ContainerOption, GroupId, MovedData, Phase, VolumeName};
use dunlin_gossip::time::{Duration, Instant};

use super::conditions::{find_successor, has_left, overlaps, was_replaced};
use super::home::Duty;
use super::{FailoverEffects, Fence, Situation, invariants};
use crate::allocation::OwnAllocation;
use crate::contract::DriverCommand;
use crate::lease::tenure::{Tenure, Tenures};
use crate::snapshot::Snapshot;
use crate::view::View;

/// An unanswered command is repeated after this time.
const RESEND: Duration = Duration::from_secs(2);

#[derive(Clone, PartialEq, Eq, Debug)]
enum State {
    /// An earlier agent may have given it a guard.
    Unknown,
    /// The driver has been asked for a guard, or to dismiss it. The command is repeated at this time.
    Changing {
        wants_guard: bool,
        resend_at: Instant,
    },
    Active,
    /// The guard has paused the container, whose data had these homes then.
    Paused(MovedData),
    Failed(String),
}

#[derive(Clone, Debug)]
struct Guard {
    attempt: u32,
    state: State,
    /// The last deadline that it was given.
    until: Instant,
}

/// The runs that have a guard, or may have one.
#[derive(Clone, Debug, Default)]
pub(super) struct Guards(BTreeMap<AllocId, Guard>);

/// The deadline for the guard of a container that uses this data: the end of the first lease to expire. A guard that is
/// about to be dismissed is still extended.
pub(super) fn find_deadline(
    duties: &BTreeMap<GroupId, Duty>,
    tenures: &Tenures,
    names: &[VolumeName],
) -> Option<Instant> {
    let covering = || duties.iter().filter(|(_, duty)| overlaps(&duty.members, names));
    let until = |(id, _): (&GroupId, &Duty)| tenures.get(id).map_or(Instant::ZERO, Tenure::until);
    covering().filter(|(_, duty)| duty.is_guarding()).map(until).min().or_else(|| covering().map(until).max())
}

/// The one group whose lease a container needs. None if a fence around its network cannot hold the container, because
/// it has devices, a folder that its file marks as shared, or a runtime whose mounts the guard cannot see.
pub(super) fn find_fence_group(duties: &BTreeMap<GroupId, Duty>, view: &View, own: &OwnAllocation) -> Option<GroupId> {
    let bypasses_network = |option: &ContainerOption| {
        matches!(
            option,
            ContainerOption::Privileged
                | ContainerOption::Devices(_)
                | ContainerOption::DeviceCgroupRules(_)
                | ContainerOption::EngineDevices(_)
                | ContainerOption::Runtime(_)
        )
    };
    let spec = own.spec()?;
    if spec.workload.options().iter().any(bypasses_network) || spec.host_paths.values().any(|path| path.is_shared) {
        return None;
    }

    let names = own.reach(view);
    let mut covering = duties.iter().filter(|(_, duty)| overlaps(&duty.members, &names));
    let (group, _) = covering.next()?;
    covering.next().is_none().then_some(*group)
}

/// Asserts a deadline before a guard gets it. If this returns false, the failover does not extend the guard.
pub(super) fn confirm_deadline(
    situation: Situation<'_>,
    duties: &BTreeMap<GroupId, Duty>,
    names: &[VolumeName],
    until: Instant,
    effects: &mut FailoverEffects,
) -> bool {
    let Err(violation) = invariants::check_deadline(situation, duties, names, until) else { return true };
    let covering = duties.iter().filter(|(_, duty)| overlaps(&duty.members, names));
    effects.record_violation(covering.map(|(group, _)| group), violation);
    false
}

/// The allocations that may be running with some of this data.
pub(super) fn list_users<'a>(
    cluster: Snapshot<'a>,
    data: &'a MovedData,
) -> impl Iterator<Item = (AllocId, &'a OwnAllocation)> {
    let running = cluster.owned.iter().filter(|(_, own)| own.may_run());
    running.filter(move |(_, own)| overlaps(data, &own.reach(cluster.view))).map(|(id, own)| (*id, own))
}

impl Guards {
    /// Notes the containers that an earlier agent may have guarded.
    pub(super) fn adopt(&mut self, cluster: Snapshot<'_>) {
        for record in cluster.view.successions().values().filter(|record| record.home == cluster.me) {
            for (id, own) in list_users(cluster, &record.members) {
                self.0.insert(id, Guard { attempt: own.attempt, state: State::Unknown, until: Instant::ZERO });
            }
        }
    }

    pub(super) fn has(&self, id: AllocId, attempt: u32) -> bool {
        self.0.get(&id).is_some_and(|guard| guard.attempt == attempt)
    }

    /// Records a run that starts with its guard.
    pub(super) fn on_start(&mut self, id: AllocId, attempt: u32) {
        self.0.insert(id, Guard { attempt, state: State::Active, until: Instant::ZERO });
    }

    pub(super) fn on_report(&mut self, id: AllocId, attempt: u32, outcome: Result<bool, String>) {
        let Some(guard) = self.0.get_mut(&id).filter(|guard| guard.attempt == attempt) else { return };
        let State::Changing { wants_guard, .. } = guard.state else { return };
        match (outcome, wants_guard) {
            (Ok(true), true) => guard.state = State::Active,
            (Err(why), true) => guard.state = State::Failed(why),
            (Ok(false), false) => {
                self.0.remove(&id);
            }
            // The reply is to an earlier command.
            _ => {}
        }
    }

    /// True if each container that uses this data has its guard.
    pub(super) fn cover_all(&self, cluster: Snapshot<'_>, data: &MovedData) -> bool {
        list_users(cluster, data).all(|(id, own)| {
            self.0
                .get(&id)
                .is_some_and(|it| it.attempt == own.attempt && matches!(it.state, State::Active | State::Paused(_)))
        })
    }

    pub(super) fn is_any_left(&self, cluster: Snapshot<'_>, data: &MovedData) -> bool {
        !self.0.is_empty() && list_users(cluster, data).any(|(id, own)| self.has(id, own.attempt))
    }

    /// True if a container need not stop ahead of the lease's end, because its guard pauses it.
    fn can_pause(&self, id: AllocId, own: &OwnAllocation) -> bool {
        let is_active = self.0.get(&id).is_some_and(|guard| guard.state == State::Active);
        let has_started = own.record.phase != Phase::Starting;
        own.is_paused || (is_active && has_started && !own.is_leased() && !planted(Bug::StopsInsteadOfPause))
    }

    /// Records that a container is paused or runs. True if it is paused, and its data has since been taken or removed.
    fn follow_pause(&mut self, view: &View, id: AllocId, own: &OwnAllocation, names: &[VolumeName]) -> bool {
        match self.0.get_mut(&id).map(|guard| &mut guard.state) {
            Some(state @ State::Paused(_)) if !own.is_paused => *state = State::Active,
            Some(State::Paused(data)) if was_replaced(view, data) => return true,
            Some(State::Paused(_)) => {}
            _ if own.is_paused => {
                let homes = names.iter().filter_map(|name| Some((name.clone(), view.volumes().get(name)?.since)));
                let state = State::Paused(homes.collect());
                self.0.insert(id, Guard { attempt: own.attempt, state, until: Instant::ZERO });
            }
            _ => {}
        }
        own.is_paused && has_left(view, names)
    }

    /// Starts, extends and dismisses guards, and stops the containers that must not run any longer.
    pub(super) fn update(
        &mut self,
        situation: Situation<'_>,
        duties: &BTreeMap<GroupId, Duty>,
        effects: &mut FailoverEffects,
    ) {
        let Situation { cluster: Snapshot { me, view, owned, .. }, tenures, now, .. } = situation;
        self.0.retain(|id, it| owned.get(id).is_some_and(|own| own.may_run() && own.attempt == it.attempt));
        for (id, own) in owned.iter().filter(|(_, own)| own.may_run()) {
            let names = own.reach(view);
            let covering = || duties.iter().filter(|(_, duty)| duty.is_guarding() && overlaps(&duty.members, &names));
            let binding = || covering().filter(|(_, duty)| duty.is_binding).filter_map(|(id, _)| tenures.get(id));

            // Another node may use the data already, so even the writes of a graceful stop would be lost.
            let is_overtaken = find_successor(view, me, &names).is_some()
                || binding().any(Tenure::is_lost)
                || self.follow_pause(view, *id, own, &names);
            // A container that its guard cannot pause stops early enough to end cleanly.
            if is_overtaken || (binding().any(|tenure| tenure.stop_at() <= now) && !self.can_pause(*id, own)) {
                effects.fences.push(Fence { alloc: *id, is_overtaken });
                continue;
            }
            // Only `Failover::resume_paused` gives a paused container a new deadline.
            if own.is_paused {
                continue;
            }

            // Without a guard, nothing would stop the container if the agent died. It may not run with armed data.
            if let Some(Guard { state: State::Failed(why), .. }) = self.0.get(id) {
                let why = format!("a container cannot be guarded: {why}");
                effects.unguarded.extend(covering().map(|(group, _)| (*group, why.clone())));
                effects.fences.extend(binding().next().map(|_| Fence { alloc: *id, is_overtaken: false }));
                if covering().next().is_none() {
                    self.0.remove(id);
                }
                continue;
            }

            let deadline = find_deadline(duties, tenures, &names).filter(|until| *until > now);
            if deadline.is_some_and(|until| !confirm_deadline(situation, duties, &names, until, effects)) {
                continue;
            }
            self.update_one(*id, own, covering().next().is_some(), deadline, now, effects);
        }
    }

    /// Extends the guard of one container, and asks the driver to start or dismiss it.
    fn update_one(
        &mut self,
        alloc: AllocId,
        own: &OwnAllocation,
        wants_guard: bool,
        deadline: Option<Instant>,
        now: Instant,
        effects: &mut FailoverEffects,
    ) {
        if !wants_guard && (own.is_leased() || !self.0.contains_key(&alloc)) {
            self.0.remove(&alloc);
            return;
        }
        let attempt = own.attempt;
        let guard = self.0.entry(alloc).or_insert(Guard { attempt, state: State::Unknown, until: Instant::ZERO });
        if let Some(until) = deadline.filter(|until| *until > guard.until) {
            guard.until = until;
            effects.extensions.push(alloc);
        }
        if own.is_leased() {
            guard.state = State::Active;
        }
        let is_done = match guard.state {
            State::Active | State::Paused(_) => wants_guard,
            State::Changing { wants_guard: asked, resend_at } => asked == wants_guard && now < resend_at,
            State::Unknown | State::Failed(_) => false,
        };
        // A driver changes guards only once the container has started.
        if is_done || own.record.phase == Phase::Starting || (wants_guard && deadline.is_none()) {
            return;
        }
        guard.state = State::Changing { wants_guard, resend_at: now + RESEND };
        effects.guard_commands.push(DriverCommand::Guard { alloc, attempt, until: deadline.filter(|_| wants_guard) });
    }
}
