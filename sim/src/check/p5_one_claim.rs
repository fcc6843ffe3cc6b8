//! P5: with a stable view, exactly one process runs for each replica and revision, and none for anything unwanted.
//! There can be more during a failover or a rollout; `duplicate_s` reports for how long. Processes on a host without an
//! agent cannot be stopped, so they are checked once it is back.
//!
//! A rollout goes slot by slot. If a lower slot has no room anywhere (P3 checks that first), the higher slots keep
//! their old version until there is room. The old version also stays on a drained host if no other has room, and in a
//! start-first slot if both versions do not fit. A replica that moves to rebalance runs twice until it is ready on its
//! new host.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{ReplicaKey, Service, ServiceKey, Slot};

use super::{Broken, p5_jobs, p5_rollouts, p7_share};
use crate::check::expected;
use crate::check::subjects::Subjects;
use crate::check::truth::Run;
use crate::world::World;
use crate::world::workload::Behaviour;

/// Checks that no surplus process runs.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let versioned = |(key, service): (ServiceKey, Arc<Service>)| {
        let version = Behaviour::of(&service.spec.workload).version;
        (key, (service, version))
    };
    let wanted: BTreeMap<_, _> = expected::wanted(world).into_iter().map(versioned).collect_map();
    let blocked_rollouts = p5_rollouts::blocked_rollouts(world);
    for (replica, all) in &world.truth.runs {
        let runs: Vec<_> = all.iter().filter(|run| world.is_managed(run.host)).collect();
        if runs.is_empty() {
            continue;
        }
        let service = wanted.get(&replica.service);
        let is_wanted = service.is_some_and(|(service, _)| expected::is_wanted(service.mode, replica.slot));
        let version = service.map(|(_, version)| *version);
        let is_job = service.is_some_and(|(service, _)| service.mode.job().is_some());
        let waits = || !is_job && version.is_some_and(|version| waits_for_lower(world, replica, version));
        let leaves = |run: &Run| expected::is_drained(world, run.host) || world.hosts[run.host as usize].is_half_dead();
        let starts_first = || p5_rollouts::starts_first(world, &replica.service);
        // A cron run that an earlier deploy started may finish.
        let is_run = service.is_some_and(|(service, _)| expected::is_cron(service.mode));
        let may_run = |run: &&Run| is_run || Some(run.version) == version || waits() || starts_first() || leaves(run);
        let is_blocked = is_wanted && blocked_rollouts.contains(&replica.service);
        let is_alone = |runs: &[&Run]| runs.len() == 1 || p7_share::is_moving(world, replica, runs, version);
        let is_right = match is_blocked {
            true => p5_rollouts::may_run(world, replica, &runs),
            false => is_wanted && is_alone(&runs) && runs.iter().all(may_run) && !p5_jobs::is_over(world, replica),
        };
        if !is_right {
            let hosts: Vec<_> =
                runs.iter().map(|run| format!("host {} at version {}", run.host, run.version)).collect();
            let hosts = hosts.join(" and ");
            let events = world.truth.last_events(replica);
            let detail = format!("{replica} runs on {hosts}, wanted version {version:?}; {events}");
            return Err(Broken {
                invariant: "p5-one-claim",
                about: Subjects::of_replica(replica, runs.iter().map(|run| run.host)),
                detail,
            });
        }
    }
    Ok(())
}

/// True if a lower slot of its service is not ready at this version anywhere.
pub(super) fn waits_for_lower(world: &World, replica: &ReplicaKey, version: u64) -> bool {
    let Slot::Number(slot) = replica.slot else { return false };
    let is_ready = |run: &Run| run.ready && run.version == version && world.faults.is_judged(run.host);
    (1..slot).any(|lower| {
        let lower = ReplicaKey { service: replica.service.clone(), slot: Slot::Number(lower) };
        !world.truth.runs.get(&lower).into_iter().flatten().any(is_ready)
    })
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    #[test]
    fn duplicate_violation_names_all_hosts() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 2\nstart: running\nservices: [{name: web, replicas: 1}]\ntimeline: []\n\
                    settle: 1s\nend: 20s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(2 * SECOND);
        assert!(check(&world).is_ok());
        let runs = world.truth.runs.values_mut().next().ok_or("it runs")?;
        let run = *runs.first().ok_or("somewhere")?;
        runs.push(Run { host: 1 - run.host, ..run });
        let message = check(&world).err().map(|broken| broken.detail).unwrap_or_default();
        let hosts = format!("runs on host {} at version 1 and host {} at version 1,", run.host, 1 - run.host);
        assert!(message.contains(&hosts), "{message}");
        Ok(())
    }
}
