//! P3 and P5 of work that runs to completion: each slot is finished, in bounded time after the last fault; what everybody
//! knows to be finished does not run; and no more slots are under way than may be.
//!
//! That one has failed for good is a node's word, which must have a reason: something of it ended badly. And where its author
//! bounds how often it is tried, one that can only end badly must come to that.
//!
//! At least once is what is promised, so a slot that runs again is judged only where a scenario says that none may, and only
//! where its end had time to be known.

use std::time::Duration;

use dunlin_core::Node;
use dunlin_gossip::model::{Mode, ReplicaKey, Service, ServiceKey, Slot};

use super::{Broken, p3_crons, p3_progress};
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::queue::{Nanos, SECOND};
use crate::world::workload::Behaviour;

/// An end is known by then, where nothing keeps hosts apart.
pub(crate) const SPREADS: Nanos = 2 * SECOND;

/// A process of a job has come up: may it?
pub(crate) fn note(world: &mut World, replica: &ReplicaKey, behaviour: &Behaviour) {
    if behaviour.finish_ms == 0 {
        return;
    }
    p3_crons::note(world, replica);
    let is_run = matches!(replica.slot, Slot::Run(..));
    let finished = world.truth.finish(replica, behaviour.version).map(|(_, at)| at);
    let finished = if is_run { world.truth.run_finish(replica) } else { finished };
    if finished.is_some_and(|at| at + SPREADS < world.now) {
        world.truth.figures.reruns += 1;
        world.truth.note(world.now, replica, "it runs again, though it has finished");
        let events = world.truth.last_events(replica);
        world.truth.figures.counted(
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
    let under_way = of_service.filter(|(_, runs)| runs.iter().any(|run| run.version == behaviour.version)).count();
    if most > 0 && !is_run && under_way > usize::try_from(most).unwrap_or(usize::MAX) {
        world.truth.figures.crowded += 1;
        world.truth.figures.counted("crowded", world.now, Subjects::of_replica(replica, []), replica);
        world.truth.note(world.now, replica, "it begins out of its turn");
    }
}

/// Jobs have failed for good where they had to, and only there.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let Some(node) = world.judged().find_map(|host| host.node.as_ref()) else { return Ok(()) };
    for (key, service) in p3_progress::wanted(world) {
        let (Mode::Job(job) | Mode::GlobalJob(job)) = service.mode else { continue };
        let behaviour = Behaviour::of(&service.spec.workload);
        let has_room = || p3_progress::with_room(world, &behaviour.reserve, i32::MIN, None).is_some();
        // Whether a host's own slot had to end is for P3 to say.
        let is_bounded = service.mode.count().is_some_and(|count| count > 0) && job.backoff_limit < u32::MAX;
        let what = if node_view::has_failed(node, &key) {
            // Told to end for its time's sake, it may come to its own end before it obeys, as if all were well.
            let takes = Duration::from_millis(behaviour.finish_ms);
            let has_reason = world.truth.failed.contains(&(key.clone(), behaviour.version))
                || job.timeout.is_some_and(|most| most < takes);
            (!has_reason).then_some("has failed for good, though nothing of it ended badly")
        } else {
            (behaviour.is_bad() && is_bounded && has_room()).then_some("can only fail, and has not failed for good")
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

/// True for a slot of a job that is finished, or never will be since its job has failed. What is to be done on each host goes on
/// wherever it has not ended itself.
pub(super) fn is_done(world: &World, replica: &ReplicaKey, service: &Service) -> bool {
    let version = Behaviour::of(&service.spec.workload).version;
    let has_failed = |node: &Node| !service.mode.is_global() && node_view::has_failed(node, &replica.service);
    service.mode.job().is_some()
        && (world.truth.finish(replica, version).is_some()
            || world
                .judged()
                .filter_map(|host| host.node.as_deref())
                .any(|node| node_view::is_finished(node, replica) || has_failed(node)))
}

/// True while slots of a job run that goes so many at a time: others wait for them.
pub(super) fn is_under_way(world: &World, key: &ServiceKey, service: &Service) -> bool {
    let is_paced = service.mode.job().is_some_and(|job| job.parallelism > 0);
    let version = Behaviour::of(&service.spec.workload).version;
    let mut runs = world.truth.runs.iter().filter(|(replica, _)| replica.service == *key).flat_map(|(_, runs)| runs);
    is_paced && runs.any(|run| run.version == version && world.answers_for(run.host))
}

/// True for a slot of a job of which everybody who is judged knows that it is finished.
pub(super) fn is_over(world: &World, replica: &ReplicaKey) -> bool {
    let mut nodes = world.judged().filter_map(|host| host.node.as_ref()).peekable();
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
    fn a_job_fails_for_good_where_it_must_and_only_there() -> Result<(), String> {
        let mut world = World::new(Arc::new(parse("x", BAD)?), Seed(1));
        let told = |world: &World| check(world).err().map(|broken| broken.detail).unwrap_or_default();
        world.advance(2 * SECOND);
        assert!(told(&world).contains("has not failed for good"), "{}", told(&world));
        world.run();
        assert_eq!((world.checks.violations.as_slice(), told(&world).as_str()), (&[][..], ""));
        world.truth.failed.clear();
        assert!(told(&world).contains("nothing of it ended badly"), "{}", told(&world));
        Ok(())
    }

    /// It is told to end after four seconds, takes its time, and comes to its own end meanwhile: too late all the same.
    #[test]
    fn what_outlasts_its_time_has_a_reason_to_fail() -> Result<(), String> {
        let late = BAD.replace("bad-version: 1", "finish-after: 5s, stop: 2s").replace(
            r#""backoff_limit": 3, "timeout": null"#,
            r#""backoff_limit": 1, "timeout": {"secs": 4, "nanos": 0}"#,
        );
        let mut world = World::new(Arc::new(parse("x", &late)?), Seed(1));
        world.run();
        assert!(world.truth.failed.is_empty(), "it ended badly: {:?}", world.truth.failed);
        assert_eq!(world.checks.violations.as_slice(), &[]);
        Ok(())
    }
}
