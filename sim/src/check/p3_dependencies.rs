//! P3 for services with `depends_on`. While a dependency is not ready in the ground truth and the wanted version has
//! not started, the service need not run, and its old version may keep running.

use dunlin_gossip::model::{ReplicaKey, Service, ServiceKey, Slot, StartCondition};

use crate::check::expected;
use crate::check::truth::Run;
use crate::world::World;
use crate::world::workload::Behaviour;

/// True if a service may still have to wait for its dependencies before its wanted version starts.
pub(super) fn waits(world: &World, key: &ServiceKey, service: &Service) -> bool {
    let after = &service.spec.depends_on;
    let version = Behaviour::of(&service.spec.workload).version;
    if after.is_empty() || has_begun(world, key, version) {
        return false;
    }
    let wanted = expected::wanted(world);
    after.iter().any(|first| {
        let of_name = wanted.iter().find(|(key, _)| key.service == first.service);
        of_name.is_some_and(|(key, service)| !meets_condition(world, key, service, first.until))
    })
}

/// The running processes of a service, in order of slots.
fn runs<'a>(world: &'a World, key: &'a ServiceKey) -> impl Iterator<Item = &'a Run> {
    let first = ReplicaKey { service: key.clone(), slot: Slot::Number(0) };
    let of_service = world.truth.runs.range(first..).take_while(move |(replica, _)| replica.service == *key);
    of_service.flat_map(|(_, runs)| runs)
}

/// True if a process of this version runs, or was the last of its replica to exit.
fn has_begun(world: &World, key: &ServiceKey, version: u64) -> bool {
    let first = ReplicaKey { service: key.clone(), slot: Slot::Number(0) };
    let mut self_exited = world.truth.self_exited.range(first..).take_while(|(replica, _)| replica.service == *key);
    runs(world, key).any(|run| run.version == version) || self_exited.any(|(_, (last, _))| *last == version)
}

/// True if a dependency has met its start condition, and no other version of it still runs.
fn meets_condition(world: &World, key: &ServiceKey, service: &Service, until: StartCondition) -> bool {
    let version = Behaviour::of(&service.spec.workload).version;
    let is_done = |slot| world.truth.finish(&ReplicaKey { service: key.clone(), slot }, version).is_some();
    if until == StartCondition::Finished {
        let mut up = world.checked_hosts().filter(|host| host.is_up());
        return match service.mode.count() {
            Some(slots) => (1..=slots).map(Slot::Number).all(is_done),
            None => up.all(|host| is_done(Slot::Node(host.id))),
        };
    }
    let runs: Vec<&Run> = runs(world, key).filter(|run| world.is_managed(run.host)).collect();
    let is_there = runs.iter().any(|run| run.ready) && runs.iter().all(|run| run.version == version);
    is_there || service.mode.count() == Some(0)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    const SLOW: &str = "
name: x
about: y
hosts: 3
start: joined
compose:
  text: |
    services:
      db: {image: d, healthcheck: {test: check, interval: 1s, start_period: 60s}}
      web: {image: w, depends_on: {db: {condition: service_healthy}}}
  processes: {db: {ready: 15s}}
timeline: [{at: 3s, deploy: }]
settle: 40s
end: 60s
";

    #[test]
    fn dependent_service_waits_without_violation_then_starts() -> Result<(), String> {
        let mut world = World::new(Arc::new(parse("x", SLOW)?), Seed(1));
        let at = [10, 40].map(|second| {
            world.advance(second * SECOND - world.now);
            let wanted = expected::wanted(&world);
            let web = wanted.iter().find(|(key, _)| key.service.as_str() == "web");
            web.map(|(key, service)| (waits(&world, key, service), runs(&world, key).count()))
        });
        assert_eq!(at, [Some((true, 0)), Some((false, 1))]);
        world.run();
        assert_eq!(world.checks.violations, []);
        Ok(())
    }
}
