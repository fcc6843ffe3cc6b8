//! P6: at any moment, at most one process runs for a replica with `partition: majority`, whatever hosts, clocks and
//! agents do. The check uses the true time of each start and exit. The guarantee assumes clock rates within 1 %.
//!
//! Processes on a host that was suspended are exempt, because its clock stopped. The exemption lasts until the old
//! lease expires by that clock or a voter reports its new holder, whichever is first, plus the time to kill the
//! process.

use dunlin_core::lease::terms::{HELD, KILL};
use dunlin_gossip::model::{AllocId, ReplicaKey};

use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::host::Host;
use crate::world::queue::Nanos;

/// Checks a replica at each process start.
pub(crate) fn check(world: &mut World, replica: &ReplicaKey) {
    let exclusive: Vec<_> =
        world.truth.runs.get(replica).into_iter().flatten().filter(|run| run.is_exclusive).collect();
    let judged = exclusive.iter().filter(|run| !is_excepted(&world.hosts[run.host as usize], run.alloc, world.now));
    if judged.count() > 1 {
        let about = Subjects::of_replica(replica, exclusive.iter().map(|run| run.host));
        let hosts: Vec<_> = exclusive.iter().map(|run| format!("host {} as {:?}", run.host, run.alloc)).collect();
        let hosts = hosts.join(" and ");
        let events = world.truth.last_events(replica);
        world.violation("p6-at-most-one", about, format!("{replica} runs on {hosts}; {events}"));
    }
}

/// Checks a replica before each process exit, because a process's exemption may have ended since the last start.
pub(crate) fn check_end(world: &mut World, replica: &ReplicaKey) {
    let mut runs = world.truth.runs.get(replica).into_iter().flatten();
    if runs.any(|run| world.hosts[run.host as usize].suspended.is_some()) {
        check(world, replica);
    }
}

/// Records which leases a formerly suspended agent knows it has lost. Called after each of its inputs.
pub(crate) fn record_lost_leases(host: &mut Host, now: Nanos) {
    let (Some(node), now) = (host.node.get(), host.clock.local(now)) else { return };
    for process in host.processes.all.values_mut().filter(|process| process.lost_at.is_none()) {
        process.lost_at = node_view::has_lost(node, &process.replica).then_some(now);
    }
}

/// True while a formerly suspended host cannot know that another node has taken over the replica.
fn is_excepted(host: &Host, alloc: AllocId, now: Nanos) -> bool {
    let Some(suspended) = host.suspended else { return false };
    // A process that died with its host cannot overlap with another.
    let Some(process) = host.processes.all.get(&alloc) else { return true };
    let now = host.clock.local(now);
    // A lease that expires later was granted after the host resumed.
    let by_lease = process.lease.is_some_and(|end| end <= suspended + HELD && now <= end + KILL);
    by_lease && process.lost_at.is_none_or(|lost_at| now <= lost_at + KILL)
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::model::VoterList;
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;

    #[test]
    fn suspended_host_is_exempt_until_it_learns_of_lost_lease() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 5\nstart: joined\nservices: [{name: db, replicas: 5, partition: majority}]\n\
                    timeline: [{at: 11s, deploy: }, {at: 150s, suspend: {hosts: 1, time: 40s}}]\nsettle: 60s\nend: 300s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(189 * crate::world::queue::SECOND);
        let twice = world.truth.runs.iter().find(|(_, runs)| runs.len() > 1).map(|(replica, _)| replica.clone());
        let twice = twice.ok_or("no replica was taken over")?;
        assert_eq!(world.checks.violations, []);
        let lost_at = Some(dunlin_gossip::time::Instant::ZERO);
        world
            .hosts
            .iter_mut()
            .flat_map(|host| host.processes.all.values_mut())
            .for_each(|process| process.lost_at = lost_at);
        check_end(&mut world, &twice);
        let broken = world.checks.violations.first().ok_or("it runs twice")?;
        assert_eq!(broken.invariant, "p6-at-most-one");
        assert!(broken.detail.contains(&format!("{twice} runs on host ")), "{}", broken.detail);
        Ok(())
    }

    const GROWS: &str = "name: grows\nabout: voters come and go\nhosts: 9\nsettle: 60s\nend: 300s\n\
                         timeline:\n  - {at: 150s, drain: {hosts: [0, 1], deadline: 5s}}\n";

    #[test]
    fn voters_grow_to_seven_and_two_drained_voters_are_replaced() -> Result<(), String> {
        let mut world = World::new(Arc::new(parse("grows", GROWS)?), Seed(3));
        world.advance(140 * crate::world::queue::SECOND);
        let lists = |world: &World| -> Vec<VoterList> {
            world.hosts.iter().filter_map(|host| host.node.get()).map(|node| node_view::voters(node).clone()).collect()
        };
        let before = lists(&world);
        assert!(before.iter().all(|list| *list == before[0] && list.voters.len() == 7), "{before:?}");
        assert!(before[0].voters.contains(&world.hosts[0].id), "the first node is a voter");
        world.run();
        let after = lists(&world);
        let drained = [world.hosts[0].id, world.hosts[1].id];
        let is_right = |list: &VoterList| list.voters.len() == 7 && !drained.iter().any(|id| list.voters.contains(id));
        assert!(after.iter().all(|list| *list == after[0] && is_right(list)), "{after:?}");
        assert_eq!(world.checks.violations, []);
        Ok(())
    }
}
