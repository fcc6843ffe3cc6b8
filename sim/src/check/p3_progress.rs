//! P3: within a bounded time after the last fault, every replica runs if some live node has room for it. No operator
//! has to help.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{Mode, ReplicaKey, RestartCondition, Service, ServiceKey, Slot};

use super::{Broken, p3_dependencies, p5_jobs, p5_rollouts};
use crate::check::expected;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::check::truth::{Run, Wanted};
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::workload::Behaviour;

/// The wanted services at the end of a run. If no agent runs, these are the services that the last agent wanted.
fn wanted_at_end(world: &World) -> Vec<(ServiceKey, Arc<Service>)> {
    if world.checked_hosts().any(Host::is_up) { expected::wanted(world) } else { world.checks.last_wanted.clone() }
}

/// The services and lost replicas that are still wanted at the end of a run. Cron runs have their own limit.
pub(crate) fn still_wanted(world: &World) -> Wanted {
    let services: BTreeMap<_, _> = wanted_at_end(world).into_iter().collect_map();
    let is_wanted = |replica: &&ReplicaKey| {
        services.get(&replica.service).is_some_and(|service| {
            let is_run = expected::is_cron(service.mode);
            !is_run && expected::is_wanted(service.mode, replica.slot) && !p5_jobs::is_done(world, replica, service)
        })
    };
    let replicas = world.truth.lost().filter(is_wanted).cloned().collect_set();
    let has_any = |(_, service): &(ServiceKey, Arc<Service>)| service.mode.count() != Some(0);
    let at_version = |(key, service): (ServiceKey, Arc<Service>)| (key, Behaviour::of(&service.spec.workload).version);
    Wanted { replicas, services: services.into_iter().filter(has_any).map(at_version).collect_map() }
}

/// Checks that every wanted replica is ready at its version, unless no host has room for it.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let blocked_rollouts = p5_rollouts::blocked_rollouts(world);
    for (service, specification) in expected::wanted(world) {
        let behaviour = Behaviour::of(&specification.spec.workload);
        if expected::is_cron(specification.mode)
            || p5_jobs::is_in_progress(world, &service, &specification)
            || p3_dependencies::waits(world, &service, &specification)
            || (blocked_rollouts.contains(&service) && !ends_everywhere(specification.mode, &behaviour))
            || (behaviour.is_exclusive && !expected::has_voters(world))
        {
            continue;
        }
        let Some(count) = specification.mode.count() else {
            check_global(world, &service, &specification)?;
            continue;
        };
        let priority = specification.spec.priority;
        let replica = |n| ReplicaKey { service: service.clone(), slot: Slot::Number(n) };
        let is_right = |run: &Run| run.version == behaviour.version && run.ready && world.is_managed(run.host);
        // `truth.runs` is sorted by slot.
        let running = world.truth.runs.range(replica(1)..).filter(|(_, runs)| runs.iter().any(is_right));
        let mut running =
            running.map(|(replica, _)| replica).take_while(|replica| replica.service == service).peekable();
        for n in 1..=count {
            while running.next_if(|other| other.slot < Slot::Number(n)).is_some() {}
            if running.peek().is_some_and(|other| other.slot == Slot::Number(n)) {
                continue;
            }
            let replica = replica(n);
            if p5_jobs::is_done(world, &replica, &specification) || may_stay_ended(world, &replica, &specification) {
                continue;
            }
            // A replica that already runs somewhere, at any version, preempts nothing.
            let priority = if world.truth.runs.get(&replica).is_none_or(Vec::is_empty) { priority } else { i32::MIN };
            if let Some(host) =
                expected::with_capacity(world, &behaviour.reserve, priority, Some((&replica, &specification)))
            {
                let events = world.truth.last_events(&replica);
                let version = behaviour.version;
                let no = host.no;
                let view = host.node.get().map(|node| node_view::describe_replica(node, &replica)).unwrap_or_default();
                let detail = format!(
                    "{replica} does not run at version {version} though host {no} has room and sees: {view}; {events}"
                );
                return Err(Broken { invariant: "p3-progress", about: Subjects::of_replica(&replica, [no]), detail });
            }
        }
    }
    Ok(())
}

/// True for a global job that terminates, if only by failing permanently. It has no rollout that could be blocked.
fn ends_everywhere(mode: Mode, behaviour: &Behaviour) -> bool {
    matches!(mode, Mode::GlobalJob(job) if !behaviour.is_bad() || job.backoff_limit < u32::MAX)
}

/// Checks that a global service runs on each suitable host, and that a global job is done, running or failed there.
fn check_global(world: &World, service: &ServiceKey, specification: &Service) -> Result<(), Broken> {
    let behaviour = Behaviour::of(&specification.spec.workload);
    let is_job = specification.mode.job().is_some();
    for host in world.checked_hosts().filter(|host| host.is_up()) {
        let replica = ReplicaKey { service: service.clone(), slot: Slot::Node(host.id) };
        let mut runs = world.truth.runs.get(&replica).into_iter().flatten();
        // A job's process exits by itself, perhaps before it is ready.
        let is_there = runs.any(|run| run.version == behaviour.version && (run.ready || is_job))
            || p5_jobs::is_done(world, &replica, specification)
            || may_stay_ended(world, &replica, specification);
        let takes_it = || expected::takes(world, host, expected::suitable(world, &replica, specification).as_ref());
        // If starts fail at random, a failed one is retried later.
        let refuses = |node| node_view::refuses(node, host.id, &replica, host.clock.local(world.now));
        let rests = || behaviour.fail_one_in > 0 && host.node.get().is_some_and(refuses);
        if !is_there && expected::room(world, host).holds(&behaviour.reserve) && takes_it() && !rests() {
            let view = host.node.get().map(|node| node_view::describe_replica(node, &replica)).unwrap_or_default();
            let events = world.truth.last_events(&replica);
            let what = if is_job { "is neither done nor under way" } else { "does not run" };
            let detail = format!("{replica} {what} on host {}, which sees: {view}; {events}", host.no);
            return Err(Broken { invariant: "p3-progress", about: Subjects::of_replica(&replica, [host.no]), detail });
        }
    }
    Ok(())
}

/// True if a replica exited by itself, and its restart policy makes that exit final or limits the restarts.
fn may_stay_ended(world: &World, replica: &ReplicaKey, service: &Service) -> bool {
    let restart = &service.spec.restart;
    let is_task = service.spec.restarts_only_server && service.mode.count() == Some(1) && service.spec.ports.is_empty();
    let is_final = |succeeded: bool| match restart.condition {
        RestartCondition::None => true,
        RestartCondition::OnFailure if is_task => true,
        RestartCondition::OnFailure => succeeded || restart.max_attempts.is_some(),
        RestartCondition::Any => restart.max_attempts.is_some(),
    };
    let version = Behaviour::of(&service.spec.workload).version;
    let end = world.truth.self_exited.get(replica).filter(|(self_exited, _)| *self_exited == version);
    service.mode.job().is_none() && end.is_some_and(|(_, succeeded)| is_final(*succeeded))
}

/// Counts the wanted replicas of replicated services that are not ready anywhere, because there is no room, no host
/// suits, or they crash.
pub(crate) fn unready(world: &World) -> u32 {
    let mut unready = 0;
    for (service, specification) in wanted_at_end(world) {
        let Some(count) = specification.mode.count().filter(|_| specification.mode.job().is_none()) else { continue };
        let first = ReplicaKey { service: service.clone(), slot: Slot::Number(0) };
        let of_service = world.truth.runs.range(first..).take_while(|(replica, _)| replica.service == service);
        let is_wanted = |slot: Slot| expected::is_wanted(specification.mode, slot);
        let ready = of_service.filter(|(replica, runs)| is_wanted(replica.slot) && runs.iter().any(|run| run.ready));
        unready += count.saturating_sub(u32::try_from(ready.count()).unwrap_or(u32::MAX));
    }
    unready
}

impl World {
    /// The number of replicas that the cluster wants to run.
    pub(crate) fn wanted_replicas(&self) -> u32 {
        let all = u32::try_from(self.hosts.len()).unwrap_or(u32::MAX);
        let count = |mode: Mode| mode.count().unwrap_or(all);
        wanted_at_end(self).iter().map(|(_, service)| count(service.mode)).sum()
    }

    /// Saves the wanted services if the agent that is about to exit is the last one running.
    pub(crate) fn save_last_wanted(&mut self, no: HostNo) {
        if self.checked_hosts().filter(|host| host.is_up()).map(|host| host.no).eq([no]) {
            self.checks.last_wanted = expected::wanted(self);
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::operators;
    use crate::scenario::parse;
    use crate::world::queue::{MS, SECOND};

    /// A global job. After a failure it restarts at once, and once more after five seconds.
    const ONCE_EACH: &str = r#"{"mode": {"GlobalJob": {"completions": 1, "parallelism": 0, "backoff_limit": 2, "timeout": null}}, "restart": {"condition": "OnFailure"}}"#;

    /// The result of the check at `second` and at the end, for a global job that is deployed after 12 seconds.
    fn after(order: &str, more: &str, second: u64) -> Result<[Result<(), String>; 2], String> {
        let text = format!(
            "name: x\nabout: y\nhosts: 3\nstart: joined\nservices:\n  \
             - {{name: each, finish-after: 1s{more}, spec: {ONCE_EACH}}}\n\
             timeline: [{{at: 11s, {order}}}, {{at: 12s, deploy: }}]\nsettle: 30s\nend: 70s\nfaults-may-miss: true\n"
        );
        let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
        world.advance(second * SECOND);
        let meanwhile = check(&world).map_err(|broken| broken.detail);
        world.run();
        assert_eq!(world.checks.violations, [], "{order}{more}");
        Ok([meanwhile, check(&world).map_err(|broken| broken.detail)])
    }

    #[test]
    fn global_job_must_finish_or_fail_on_each_suitable_host() -> Result<(), String> {
        for (order, more, second, late) in [
            ("hang-drivers: {hosts: [0], time: 20s}", "", 15, Some("on host 0")),
            ("cordon: [0]", "", 15, None),
            ("no-execute: [0]", "", 15, None),
            // Host 0 is exempt. The others retry until they reach the limit.
            ("cordon: [0]", ", bad-version: 1", 15, Some("on host 1")),
            // A permanent failure on the other hosts does not exempt host 0.
            ("hang-drivers: {hosts: [0], time: 20s}", ", bad-version: 1", 28, Some("on host 0")),
        ] {
            let [meanwhile, end] = after(order, more, second)?;
            let is_seen = match (&meanwhile, late) {
                (Err(detail), Some(late)) => detail.contains(late),
                (found, late) => found.is_ok() && late.is_none(),
            };
            assert!(is_seen && end.is_ok(), "{order}{more}: {meanwhile:?}, {end:?}");
        }
        Ok(())
    }

    #[test]
    fn replica_may_stay_down_only_if_it_exited_by_itself() -> Result<(), String> {
        for (more, timeline, found) in [
            ("", "{at: 10s, crash-hosts: [0]}", [false, true]),
            ("finish-after: 5s, ", "", [true, true]),
            // The process's exit was final, so the later crash of its host does not restart it.
            ("finish-after: 5s, ", "{at: 10s, crash-hosts: [0]}", [true, true]),
        ] {
            let text = format!(
                "name: x\nabout: y\nhosts: 3\nstart: running\nservices:\n  \
                 - {{name: web, replicas: 1, on: [0], {more}spec: {{\"restart\": {{\"condition\": \"OnFailure\"}}}}}}\n\
                 timeline: [{timeline}]\nsettle: 30s\nend: 60s\n"
            );
            let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
            let holds = [10_500, 40_000].map(|ms| {
                world.advance(ms * MS - world.now);
                check(&world).is_ok()
            });
            assert_eq!(holds, found, "{more}{timeline}");
        }
        Ok(())
    }

    #[test]
    fn learnt_reservations_do_not_block_new_replicas() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 2\nstart: running\n\
                    services: [{name: web, replicas: 2, uses-cpu-milli: 9000}]\n\
                    timeline: [{at: 400s, scale: {service: web, replicas: 9}}]\nsettle: 20s\nend: 440s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(399 * SECOND);
        let is_full = |host: &Host| {
            let reserved = host.node.get().map(|node| node_view::reserved(node, host.id)).unwrap_or_default();
            reserved.cpu_milli == host.capacity.cpu_milli && expected::room(&world, host).cpu_milli > 0
        };
        assert!(world.hosts.iter().all(is_full));
        world.run();
        assert_eq!((world.checks.violations.as_slice(), unready(&world)), (&[][..], 0));
        Ok(())
    }

    #[test]
    fn failed_replica_may_stay_down_only_if_restart_policy_allows() -> Result<(), String> {
        let bounded = r#""OnFailure", "max_attempts": 3"#;
        for (restart, holds) in [(r#""OnFailure""#, false), (bounded, true), (r#""None""#, true), (r#""Any""#, false)] {
            let text = format!(
                "name: x\nabout: y\nhosts: 3\nstart: running\nservices:\n  \
                 - {{name: web, replicas: 1, spec: {{\"restart\": {{\"condition\": {restart}}}}}}}\n\
                 timeline: []\nsettle: 30s\nend: 60s\n"
            );
            let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
            world.advance(2 * SECOND);
            // The process fails without its node noticing.
            let runs = world.truth.runs.iter().find_map(|(replica, runs)| Some((replica.clone(), runs.first()?.alloc)));
            let (replica, alloc) = runs.ok_or("it runs")?;
            world.truth.ended(world.now, &replica, alloc, "a test");
            assert_eq!(check(&world).is_ok(), holds, "{restart}");
        }
        Ok(())
    }

    #[test]
    fn tainted_host_has_room_only_for_tolerant_replica() -> Result<(), String> {
        for (tolerated, has_room) in [("gpu", true), ("disk", false)] {
            let spec = format!(r#"{{"placing": {{"tolerance": {{"taints": [{{"key": "{tolerated}"}}]}}}}}}"#);
            let text = format!(
                "name: x\nabout: y\nstart: joined\nnodes: [{{count: 2, taints: [\"gpu:no-schedule\"]}}]\n\
                 services:\n  - {{name: web, spec: {spec}}}\ntimeline: []\nsettle: 1s\nend: 20s\n"
            );
            let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
            world.advance(5 * SECOND);
            let service = world.scenario.services.first().map(|line| operators::service(line, 1, 1));
            let service = service.ok_or("there is one")?;
            let replica = ReplicaKey { service: operators::service_key("web").ok_or("a name")?, slot: Slot::Number(1) };
            let found = expected::with_capacity(&world, &service.spec.reservation, 0, Some((&replica, &service)));
            assert_eq!(found.is_some(), has_room, "{tolerated}");
        }
        Ok(())
    }
}
