//! The part of P11 that needs no keys: a removed node stays out of the cluster. Its agent stops its workloads and exits
//! after every start. No node counts it as a member, whatever gossip arrives.

use dunlin_gossip::contract::MemberState;

use super::Broken;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::host::Host;

/// Checks that no removed node runs or counts as a member.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let broken = |about, detail| Err(Broken { about, invariant: "p11-removed", detail });
    for removed in world.hosts.iter().filter(|host| host.is_removed && world.faults.is_judged(host.no)) {
        if removed.is_up() {
            return broken(
                Subjects::of_hosts([removed.no]),
                format!("host {} was removed, but its agent still runs", removed.no),
            );
        }
        let counts_it = |host: &&Host| {
            let state = host.node.get().and_then(|node| node_view::member(node, removed.id));
            state.is_some_and(|state| state != MemberState::Left)
        };
        if let Some(host) = world.checked_hosts().find(counts_it) {
            return broken(
                Subjects::of_hosts([host.no, removed.no]),
                format!("host {} still counts the removed host {} as a member", host.no, removed.no),
            );
        }
    }
    Ok(())
}
