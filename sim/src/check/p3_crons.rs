//! P3 and P5 for cron services, by the world's true clock. A run that is due after the last fault is running or done,
//! unless its policy skips or replaces it. Runs do not overlap if their policy forbids that.
//!
//! The guarantee is at least once. Reruns, overlaps and abandoned runs are counted, and fail a run only if the scenario
//! limits them.

use dunlin_gossip::model::{Cron, Overlap, ReplicaKey, Service, ServiceKey, Slot};

use super::Broken;
use crate::check::expected;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::check::truth::Run;
use crate::world::World;
use crate::world::clock::Clock;
use crate::world::host::Host;
use crate::world::queue::{Nanos, SECOND};
use crate::world::workload::Behaviour;

/// A run must have started this many seconds after it was due, if there is room, whatever its node's rank.
const BOUND_S: u64 = 50;
/// The time allowed between the end of one slot and the start of the next.
const PAUSE: Nanos = 20 * SECOND;

/// The true wall time, in seconds.
fn wall_s(at: Nanos) -> u64 {
    Clock::default().wall(at).0 / 1_000
}

fn due_of(slot: Slot) -> Option<u64> {
    match slot {
        Slot::Run(due, _) => Some(due),
        Slot::Number(_) | Slot::Node(_) => None,
    }
}

/// The due times of a service's runs that have a process which matches the filter.
fn runs_in_progress(world: &World, service: &ServiceKey, is_match: impl Fn(&Run) -> bool) -> Vec<u64> {
    let first = ReplicaKey { service: service.clone(), slot: Slot::Number(0) };
    let of_service = world.truth.runs.range(first..).take_while(|(replica, _)| replica.service == *service);
    let meant = of_service.filter(|(_, runs)| runs.iter().any(&is_match));
    let mut all: Vec<u64> = meant.filter_map(|(replica, _)| due_of(replica.slot)).collect();
    all.dedup();
    all
}

/// Records the start of a cron run's process, and counts it if it overlaps another run against its policy.
pub(super) fn note(world: &mut World, replica: &ReplicaKey) {
    let Some(due) = due_of(replica.slot) else { return };
    let others = runs_in_progress(world, &replica.service, |_| true).into_iter().filter(|other| *other != due).count();
    let is_of = |line: &&crate::scenario::ServiceLine| line.name == replica.service.service.as_str();
    let line = world.scenario.services.iter().find(is_of);
    let model = line.and_then(|line| line.model.as_ref()?.mode.cron().copied());
    let cron = line.and_then(|line| line.cron).or(model);
    let is_forbidden = cron.is_some_and(|cron| cron.overlap != Overlap::Allow);
    if others > 0 && is_forbidden {
        world.truth.figures.overlaps += 1;
        world.truth.figures.record_case("overlaps", world.now, Subjects::of_replica(replica, []), replica);
        world.truth.note(world.now, replica, "starts while another run is active");
    }
    world.truth.cron_starts.insert((replica.service.clone(), due), world.now);
}

/// True if the replica's service replaces its runs, and the next run is due by any host's clock.
pub(super) fn is_replaced(world: &World, replica: &ReplicaKey) -> bool {
    let Some(due) = due_of(replica.slot) else { return false };
    let Some((_, cron, _)) = wanted(world).into_iter().find(|(key, ..)| *key == replica.service) else { return false };
    let Some(next) = dunlin_core::dates::Dates::of(&cron).and_then(|dates| dates.after(due)) else { return false };
    cron.overlap == Overlap::Replace && world.checked_hosts().any(|host| host.clock.wall(world.now).0 / 1_000 >= next)
}

/// The cron services that are wanted.
fn wanted(world: &World) -> Vec<(ServiceKey, Cron, std::sync::Arc<Service>)> {
    let all = expected::wanted(world).into_iter();
    all.filter_map(|(key, service)| Some((key, *service.mode.cron()?, service))).collect()
}

/// True if all slots of a run are done, or a slot has just ended and the next is about to start.
fn is_done_or_running(world: &World, key: &ServiceKey, due: u64, slots: u32) -> bool {
    let finish = |n| world.truth.run_finish(&ReplicaKey { service: key.clone(), slot: Slot::Run(due, n) });
    let ends: Vec<Nanos> = (1..=slots).filter_map(finish).collect();
    ends.len() as u64 >= u64::from(slots) || ends.iter().any(|at| at + PAUSE > world.now)
}

/// Checks that the latest due run is done or running, and that runs overlap only where allowed.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    for (key, cron, service) in wanted(world) {
        let running = runs_in_progress(world, &key, |run| world.is_managed(run.host));
        let events = |due| {
            let replica = ReplicaKey { service: key.clone(), slot: Slot::Run(due, 1) };
            world.truth.last_events(&replica)
        };
        if cron.overlap != Overlap::Allow && running.len() > 1 {
            let last = events(running.last().copied().unwrap_or_default());
            let detail = format!("{key}: the runs {running:?} are under way at once, which is not allowed; {last}");
            return Err(Broken { invariant: "p5-overlap", about: Subjects::of_service(&key, []), detail });
        }
        let Some(due) = latest_due(world, &cron) else { continue };
        let Behaviour { reserve, fail_one_in, .. } = Behaviour::of(&service.spec.workload);
        let replica = ReplicaKey { service: key.clone(), slot: Slot::Run(due, 1) };
        // If starts fail at random, each of the few remaining hosts may have had a failure.
        let refuses = |host: &Host| {
            let now = host.clock.local(world.now);
            host.node.get().is_none_or(|node| node_view::refuses(node, host.id, &replica, now))
        };
        let is_excused = running.contains(&due)
            || is_done_or_running(world, &key, due, cron.job.completions)
            // A host whose clock is ahead has already finished later runs.
            || is_past(world, &key, due, &cron)
            // The run was skipped because of an earlier one, or replaced by a later one.
            || (cron.overlap != Overlap::Allow && is_displaced_by_overlap(world, &key, due))
            || (fail_one_in > 0 && world.checked_hosts().all(refuses))
            || expected::with_capacity(world, &reserve, service.spec.priority, Some((&replica, &service))).is_none();
        if !is_excused {
            let detail = format!("{key}: the run due at {due} is neither done nor under way; {}", events(due));
            return Err(Broken { invariant: "p3-cron", about: Subjects::of_service(&key, []), detail });
        }
    }
    Ok(())
}

/// The latest run that was due after the last fault, and long enough ago that it must have started.
fn latest_due(world: &World, cron: &Cron) -> Option<u64> {
    let dates = dunlin_core::dates::Dates::of(cron)?;
    let since = cron.job.since.wall().0 / 1_000;
    let calm = wall_s(world.scenario.quiet_from()) + BOUND_S;
    // Uses the clock that is furthest behind, because restoring a host's disk may also set its clock back.
    let clocks = world.checked_hosts().map(|host| host.clock.wall(world.now).0 / 1_000);
    let now = clocks.min().unwrap_or_else(|| wall_s(world.now)).min(wall_s(world.now));
    let skew = world.scenario.skew_ms / 1_000 + 1;
    let due = dates.upto(now.checked_sub(BOUND_S)?, calm.max(since + skew))?;
    (cron.job.completions > 0).then_some(due)
}

/// True if enough later runs have finished to push this one out of the history. Such a run is never started.
fn is_past(world: &World, key: &ServiceKey, due: u64, cron: &Cron) -> bool {
    let later = world.truth.cron_starts.range((key.clone(), due + 1)..).take_while(|((service, _), _)| service == key);
    later.filter(|((_, run), _)| world.truth.last_finish_of_run(key, *run).is_some()).count() >= cron.history_len()
}

/// True if an earlier run was active or had only just finished when this one was due, or a later run has started.
fn is_displaced_by_overlap(world: &World, key: &ServiceKey, due: u64) -> bool {
    let first = (key.clone(), 0);
    let all = world.truth.cron_starts.range(first..).take_while(|((service, _), _)| service == key);
    let was_active = |run: u64| {
        // A host that has not heard of a run's end repeats it.
        let last_end = world.truth.cron_ends.get(&(key.clone(), run));
        world.truth.last_finish_of_run(key, run).is_none() || last_end.is_some_and(|at| wall_s(*at) + 2 >= due)
    };
    all.map(|((_, run), _)| *run).any(|run| run > due || (run < due && was_active(run)))
}

/// Runs that started but are neither done, running nor replaced.
pub(super) fn lost(world: &World) -> Vec<ReplicaKey> {
    let mut lost = Vec::new();
    let now = wall_s(world.now);
    for (key, cron, _) in wanted(world) {
        let since = cron.job.since.wall().0 / 1_000;
        let running = runs_in_progress(world, &key, |_| true);
        let due_times: Vec<u64> = world
            .truth
            .cron_starts
            .keys()
            .filter(|(service, due)| *service == key && *due > since)
            .map(|(_, due)| *due)
            .collect();
        for due in &due_times {
            let is_replaced = cron.overlap == Overlap::Replace && due_times.iter().any(|other| other > due);
            let is_past = is_past(world, &key, *due, &cron);
            let is_done = is_done_or_running(world, &key, *due, cron.job.completions);
            if !is_done && !is_past && !is_replaced && !running.contains(due) && due + BOUND_S < now {
                lost.push(ReplicaKey { service: key.clone(), slot: Slot::Run(*due, 1) });
            }
        }
    }
    lost
}
