//! P1: once writes stop, nodes that can reach each other hold byte-identical replicated state.

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;

use super::Broken;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;

/// Checks that all running agents (of the core, if there is one) have the same state hash.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let mut hashes = world.checked_hosts().filter_map(|h| h.node.get().map(|node| (h.no, node_view::state_hash(node))));
    let Some((first, expected)) = hashes.next() else { return Ok(()) };
    hashes.find(|(_, hash)| *hash != expected).map_or(Ok(()), |(other, hash)| {
        let why =
            if world.net.is_partitioned(first, other) { "; a cut is still there: end it with `heal`" } else { "" };
        let states = format!("({expected:016x}, {hash:016x})");
        let detail = format!("host {first} and host {other} hold different states {states}{why}");
        Err(Broken { invariant: "p1-convergence", about: Subjects::of_hosts([first, other]), detail })
    })
}

/// Finds a host whose membership view is wrong. Each agent must see the members that it can reach as alive, and dead or
/// unreachable ones as down. `first` is checked first, because a host that was just wrong usually still is.
pub(super) fn members_disagree(world: &World, first: HostNo) -> Option<HostNo> {
    let observer = world.hosts.get(first as usize).filter(|host| world.is_judged(host));
    if observer.is_some_and(|observer| !has_correct_members(world, observer, admitted(world))) {
        return Some(first);
    }
    // Building this list costs more than checking one observer, so all observers share it.
    let all: Vec<Admitted> = admitted(world).collect();
    world
        .checked_hosts()
        .find(|observer| !has_correct_members(world, observer, all.iter().copied()))
        .map(|host| host.no)
}

/// A host that is a member of the cluster.
#[derive(Clone, Copy)]
struct Admitted {
    id: NodeId,
    no: HostNo,
    /// True if hosts that can reach it should see it as alive.
    is_healthy: bool,
}

/// All admitted hosts, in order of ids.
fn admitted(world: &World) -> impl Iterator<Item = Admitted> {
    let all = world.by_id.iter().map(|(id, no)| (*id, &world.hosts[*no as usize]));
    all.filter(|(_, host)| host.is_admitted).map(|(id, host)| {
        let is_stalled = host.paused_until == u64::MAX;
        Admitted { id, no: host.no, is_healthy: host.is_up() && !is_stalled }
    })
}

fn has_correct_members(world: &World, observer: &Host, mut hosts: impl Iterator<Item = Admitted>) -> bool {
    let Some(node) = observer.node.get() else { return true };
    let mut members = node_view::members(node).peekable();
    // Both lists are in order of ids.
    hosts.all(|host| {
        let is_it = |(member, _): &(NodeId, MemberState)| *member == host.id;
        let mut held = members.next_if(is_it);
        while held.is_none() && members.next_if(|(member, _)| *member < host.id).is_some() {
            held = members.next_if(is_it);
        }
        if host.no == observer.no {
            return true;
        }
        let is_there = host.is_healthy && !world.net.is_partitioned(observer.no, host.no);
        match held.map(|(_, state)| state) {
            Some(MemberState::Alive) => is_there,
            Some(MemberState::Down | MemberState::Left) | None => !is_there,
            Some(MemberState::Suspect) => false,
        }
    })
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    #[test]
    fn violation_mentions_cut_only_while_it_is_unhealed() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: running\nservices: [{name: web, replicas: 3}]\n\
                    timeline: [{at: 1s, partition: [0]}, {at: 2s, deploy: {at: [0]}}]\nsettle: 1s\nend: 9s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(3 * SECOND);
        let message = |world: &World| check(world).err().map(|broken| broken.detail).unwrap_or_default();
        assert!(message(&world).ends_with("a cut is still there: end it with `heal`"), "{}", message(&world));
        // The states still differ, but the cut is no longer the cause.
        world.net.heal();
        assert!(message(&world).ends_with(')'), "{}", message(&world));
        Ok(())
    }
}
