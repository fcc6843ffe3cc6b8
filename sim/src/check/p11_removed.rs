//! P11, as far as there is trust in a world without keys: who was removed is out for good. Its agent has stopped what it ran and has
//! ended, however often it is started, and nobody counts it among the members, whoever speaks of it.

use dunlin_gossip::contract::MemberState;

use super::Broken;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::host::Host;

/// No removed node takes part.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let broken = |about, detail| Err(Broken { about, invariant: "p11-removed", detail });
    for removed in world.hosts.iter().filter(|host| host.is_removed && world.faults.is_judged(host.no)) {
        if removed.is_up() {
            return broken(
                Subjects::of_hosts([removed.no]),
                format!("host {} was removed, and its agent runs", removed.no),
            );
        }
        let counts_it = |host: &&Host| {
            let state = host.node.as_ref().and_then(|node| node_view::member(node, removed.id));
            state.is_some_and(|state| state != MemberState::Left)
        };
        if let Some(host) = world.judged().find(counts_it) {
            return broken(
                Subjects::of_hosts([host.no, removed.no]),
                format!("host {} counts host {} among the members, which was removed", host.no, removed.no),
            );
        }
    }
    Ok(())
}
