//! P3 and P5 for jobs. Each slot finishes within a bounded time after the last fault. A slot does not run once all
//! nodes know that it has finished. No more slots run at once than the job's parallelism allows.
//!
//! A node may report a job as permanently failed only if one of its processes failed, or if a fault may have used up the
//! only try of a migration. A job that can only fail must be reported so if it has a retry limit.
//!
//! The guarantee is at least once. A rerun counts only if the first result had time to spread, and is enforced only by
//! a scenario's limits.

use std::time::Duration;

use dunlin_core::Node;
use dunlin_gossip::model::{Mode, ReplicaKey, Service, ServiceKey, Slot};

use super::{Broken, p3_crons};
use crate::check::expected;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::scenario::Action;
use crate::world::World;
use crate::world::queue::{Nanos, SECOND};
use crate::world::workload::Behaviour;

/// The time within which a job's result reaches all nodes of a healthy network.
pub(crate) const SPREAD_TIME: Nanos = 2 * SECOND;

/// Records the start of a job's process, and counts it if it is a rerun or exceeds the parallelism.
pub(crate) fn note(world: &mut World, replica: &ReplicaKey, behaviour: &Behaviour) {
    if behaviour.finish_ms == 0 {
        return;
    }
    p3_crons::note(world, replica);
    let is_run = matches!(replica.slot, Slot::Run(..));
    let finished = world.truth.finish(replica, behaviour.version).map(|(_, at)| at);
    let finished = if is_run { world.truth.run_finish(replica) } else { finished };
    if finished.is_some_and(|at| at + SPREAD_TIME < world.now) {
        world.truth.figures.reruns += 1;
        world.truth.note(world.now, replica, "it runs again, though it has finished");
        let events = world.truth.last_events(replica);
        world.truth.figures.record_case(
            "reruns",
            world.now,
            Subjects::of_replica(replica, []),
            format_args!("{replica} ({events})"),
        );
    }
    let is_of = |line: &&crate::scenario::ServiceLine| line.name == replica.service.service.as_str();
    let most = world.scenario.services.iter().find(is_of).map_or(0, |line| line.parallelism);
    let first = ReplicaKey { service: replica.service.clone(), slot: Slot::Number(0) };
    let of_service = world.truth.runs.range(first..).take_while(|(other, _)| other.service == replica.service);
    let runs_in_progress =
        of_service.filter(|(_, runs)| runs.iter().any(|run| run.version == behaviour.version)).count();
    if most > 0 && !is_run && runs_in_progress > usize::try_from(most).unwrap_or(usize::MAX) {
        world.truth.figures.parallelism_violations += 1;
        world.truth.figures.record_case("crowded", world.now, Subjects::of_replica(replica, []), replica);
        world.truth.note(world.now, replica, "starts beyond the job's parallelism");
    }
}

/// Checks that jobs have failed permanently if and only if they should have.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let Some(node) = world.checked_hosts().find_map(|host| host.node.get()) else { return Ok(()) };
    for (key, service) in expected::wanted(world) {
        let (Mode::Job(job) | Mode::GlobalJob(job)) = service.mode else { continue };
        let behaviour = Behaviour::of(&service.spec.workload);
        let has_room = || expected::with_capacity(world, &behaviour.reserve, i32::MIN, None).is_some();
        let has_host = || has_room() && expected::has_suitable_host(world, &key, &service);
        // `p3_progress` checks whether the slots of a global job had to finish.
        let is_bounded = service.mode.count().is_some_and(|count| count > 0) && job.backoff_limit < u32::MAX;
        let what = if node_view::has_failed(node, &key) {
            // A process that is stopped for its timeout may still exit with code 0 before the signal takes effect.
            let takes = Duration::from_millis(behaviour.finish_ms);
            let has_reason = world.truth.failed.contains(&(key.clone(), behaviour.version))
                || job.timeout.is_some_and(|most| most < takes)
                || (job.backoff_limit == 0 && may_lose_migration(world, &key, &service));
            (!has_reason).then_some("has failed permanently, though none of its processes failed")
        } else {
            (behaviour.is_bad() && is_bounded && has_host()).then_some("can only fail, but has not failed permanently")
        };
        if let Some(what) = what {
            return Err(Broken {
                invariant: "p5-jobs",
                about: Subjects::of_service(&key, []),
                detail: format!("{key} {what}"),
            });
        }
    }
    Ok(())
}

/// True if a service waits for a job in a container, and the scenario does more than deploy.
fn may_lose_migration(world: &World, key: &ServiceKey, job: &Service) -> bool {
    let wanted = expected::wanted(world);
    job.spec.workload.image().is_some()
        && wanted.iter().any(|(_, it)| it.spec.awaited_jobs().any(|name| *name == key.service))
        && world.scenario.timeline.iter().any(|step| !matches!(step.action, Action::Deploy { .. }))
}

/// True if a job slot has finished, or never will because its job has failed. A global job's slot is not affected by
/// failures on other hosts.
pub(super) fn is_done(world: &World, replica: &ReplicaKey, service: &Service) -> bool {
    let version = Behaviour::of(&service.spec.workload).version;
    let has_failed = |node: &Node| !service.mode.is_global() && node_view::has_failed(node, &replica.service);
    service.mode.job().is_some()
        && (world.truth.finish(replica, version).is_some()
            || world
                .checked_hosts()
                .filter_map(|host| host.node.get())
                .any(|node| node_view::is_finished(node, replica) || has_failed(node)))
}

/// True while a job with limited parallelism has running slots that its other slots must wait for.
pub(super) fn is_in_progress(world: &World, key: &ServiceKey, service: &Service) -> bool {
    let is_paced = service.mode.job().is_some_and(|job| job.parallelism > 0);
    let version = Behaviour::of(&service.spec.workload).version;
    let mut runs = world.truth.runs.iter().filter(|(replica, _)| replica.service == *key).flat_map(|(_, runs)| runs);
    is_paced && runs.any(|run| run.version == version && world.is_managed(run.host))
}

/// True if all checked nodes know that a job slot has finished.
pub(super) fn is_over(world: &World, replica: &ReplicaKey) -> bool {
    let mut nodes = world.checked_hosts().filter_map(|host| host.node.get()).peekable();
    nodes.peek().is_some() && nodes.all(|node| node_view::is_finished(node, replica))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;

    const BAD: &str = r#"
name: x
about: y
hosts: 2
start: joined
services:
  - {name: work, replicas: 1, bad-version: 1, spec: {"mode": {"Job": {"completions": 1, "parallelism": 0, "backoff_limit": 3, "timeout": null}}, "restart": {"condition": "OnFailure"}}}
timeline: [{at: 1s, deploy: }]
settle: 60s
end: 90s
"#;

    #[test]
    fn job_fails_permanently_only_with_failed_process() -> Result<(), String> {
        let mut world = World::new(Arc::new(parse("x", BAD)?), Seed(1));
        let message = |world: &World| check(world).err().map(|broken| broken.detail).unwrap_or_default();
        world.advance(2 * SECOND);
        assert!(message(&world).contains("has not failed permanently"), "{}", message(&world));
        world.run();
        assert_eq!((world.checks.violations.as_slice(), message(&world).as_str()), (&[][..], ""));
        world.truth.failed.clear();
        assert!(message(&world).contains("none of its processes failed"), "{}", message(&world));
        Ok(())
    }

    /// The process is signalled after four seconds and exits with code 0 during its slow stop. It still counts as late.
    #[test]
    fn job_may_fail_by_timeout_without_failed_process() -> Result<(), String> {
        let late = BAD.replace("bad-version: 1", "finish-after: 5s, stop: 2s").replace(
            r#""backoff_limit": 3, "timeout": null"#,
            r#""backoff_limit": 1, "timeout": {"secs": 4, "nanos": 0}"#,
        );
        let mut world = World::new(Arc::new(parse("x", &late)?), Seed(1));
        world.run();
        assert!(world.truth.failed.is_empty(), "a process failed: {:?}", world.truth.failed);
        assert_eq!(world.checks.violations.as_slice(), &[]);
        Ok(())
    }
}
