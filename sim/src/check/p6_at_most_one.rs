//! P6: of a replica with `partition: majority` at most one process runs at any moment, whatever hosts, clocks and agents do: judged
//! by the true time of each start and end, not by what anybody believes. Promised for clock rates within a hundredth.
//!
//! Excepted is what runs on a host that was suspended, whose clock stood still: by that clock until the lease that it had before is over,
//! but no longer than until a voter tells its agent that another node has it; and then until it is killed.

use dunlin_core::lease::terms::{HELD, KILL};
use dunlin_gossip::model::{AllocId, ReplicaKey, VoterList};

use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::host::Host;
use crate::world::queue::Nanos;

/// At each start of a process.
pub(crate) fn check(world: &mut World, replica: &ReplicaKey) {
    let lone: Vec<_> = world.truth.runs.get(replica).into_iter().flatten().filter(|run| run.is_lone).collect();
    let judged = lone.iter().filter(|run| !is_excepted(&world.hosts[run.host as usize], run.alloc, world.now));
    if judged.count() > 1 {
        let about = Subjects::of_replica(replica, lone.iter().map(|run| run.host));
        let hosts: Vec<_> = lone.iter().map(|run| format!("host {} as {:?}", run.host, run.alloc)).collect();
        let (hosts, events) = (hosts.join(" and "), world.truth.last_events(replica));
        world.violation("p6-at-most-one", about, format!("{replica} runs on {hosts}; {events}"));
    }
}

/// Before each end of one: what was excepted when another one started may have run on for too long since.
pub(crate) fn check_end(world: &mut World, replica: &ReplicaKey) {
    let mut runs = world.truth.runs.get(replica).into_iter().flatten();
    if runs.any(|run| world.hosts[run.host as usize].suspended.is_some()) {
        check(world, replica);
    }
}

/// The agent of a host that was suspended has taken an input: of what does it know by now that another node has the lease?
pub(crate) fn listen(host: &mut Host, now: Nanos) {
    let (Some(node), now) = (host.node.as_ref(), host.clock.local(now)) else { return };
    for process in host.processes.all.values_mut().filter(|process| process.told.is_none()) {
        process.told = node_view::has_lost(node, &process.replica).then_some(now);
    }
}

/// True while a host that was suspended cannot know that what it runs is another's by now.
fn is_excepted(host: &Host, alloc: AllocId, now: Nanos) -> bool {
    let Some(suspended) = host.suspended else { return false };
    // What died with its host has nothing to answer for.
    let Some(process) = host.processes.all.get(&alloc) else { return true };
    let now = host.clock.local(now);
    // A lease that ends later was granted after the host had gone on.
    let by_lease = process.lease.is_some_and(|end| end <= suspended + HELD && now <= end + KILL);
    by_lease && process.told.is_none_or(|told| now <= told + KILL)
}

/// True if more than half of the voters are there, by the newest list that anybody there knows: without them nothing of the kind
/// need run.
pub(super) fn has_voters(world: &World) -> bool {
    let nodes = world.judged().filter_map(|host| host.node.as_ref());
    let Some(list) = nodes.map(|node| node_view::voters(node)).max_by_key(|list| list.version) else { return false };
    let is_there = |host: &&Host| host.is_up() && list.voters.contains(&host.id);
    world.judged().filter(is_there).count() >= VoterList::majority(list.voters.len())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;

    #[test]
    fn a_suspended_host_is_excepted_until_it_is_told_and_no_longer() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 5\nstart: joined\nservices: [{name: db, replicas: 5, partition: majority}]\n\
                    timeline: [{at: 11s, deploy: }, {at: 150s, suspend: {hosts: 1, time: 40s}}]\nsettle: 60s\nend: 300s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(189 * crate::world::queue::SECOND);
        let twice = world.truth.runs.iter().find(|(_, runs)| runs.len() > 1).map(|(replica, _)| replica.clone());
        let twice = twice.ok_or("nobody has taken over what it ran")?;
        assert_eq!(world.checks.violations, []);
        let told = Some(dunlin_gossip::time::Instant::ZERO);
        world.hosts.iter_mut().flat_map(|host| host.processes.all.values_mut()).for_each(|process| process.told = told);
        check_end(&mut world, &twice);
        let broken = world.checks.violations.first().ok_or("it runs twice")?;
        assert_eq!(broken.invariant, "p6-at-most-one");
        assert!(broken.detail.contains(&format!("{twice} runs on host ")), "{}", broken.detail);
        Ok(())
    }

    const GROWS: &str = "name: grows\nabout: voters come and go\nhosts: 9\nsettle: 60s\nend: 300s\n\
                         timeline:\n  - {at: 150s, drain: {hosts: [0, 1], deadline: 5s}}\n";

    #[test]
    fn voters_grow_to_seven_and_two_that_are_drained_at_once_are_replaced() -> Result<(), String> {
        let mut world = World::new(Arc::new(parse("grows", GROWS)?), Seed(3));
        world.advance(140 * crate::world::queue::SECOND);
        let lists = |world: &World| -> Vec<VoterList> {
            world
                .hosts
                .iter()
                .filter_map(|host| host.node.as_ref())
                .map(|node| node_view::voters(node).clone())
                .collect()
        };
        let before = lists(&world);
        assert!(before.iter().all(|list| *list == before[0] && list.voters.len() == 7), "{before:?}");
        assert!(before[0].voters.contains(&world.hosts[0].id), "the first node began the list");
        world.run();
        let after = lists(&world);
        let drained = [world.hosts[0].id, world.hosts[1].id];
        let is_right = |list: &VoterList| list.voters.len() == 7 && !drained.iter().any(|id| list.voters.contains(id));
        assert!(after.iter().all(|list| *list == after[0] && is_right(list)), "{after:?}");
        assert_eq!(world.checks.violations, []);
        Ok(())
    }
}
