//! P3, half-dead hosts: every node names exactly the hosts whose engine is stopped or whose disk is full, and no
//! replica with a volume ever starts beside another run of it. [`p3_drain`](super::p3_drain) checks that other replicas
//! leave.

use std::collections::BTreeSet;

use dunlin_core::query;
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::ReplicaKey;

use super::Broken;
use crate::check::expected;
use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::queue::SECOND;

/// Checks that each node's problems name the true faults, and no others.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let mut faults = BTreeSet::new();
    for host in world.checked_hosts().filter(|host| host.is_up()) {
        faults.extend(host.disk.full.then(|| format!("disk-full:{}", host.id)));
        faults.extend(host.is_engine_stopped.then(|| format!("engine-down:{}", host.id)));
    }
    // Whether a slow disk hangs is a matter of degree.
    let slow = world.hosts.iter().filter(|host| host.disk.slower >= 10 * SECOND);
    let may_hang: BTreeSet<String> = slow.map(|host| format!("disk-hung:{}", host.id)).collect_set();
    for host in world.checked_hosts() {
        let Some(node) = host.node.get() else { continue };
        let problems = query::host_problems(node);
        let name = |key: &str, reason| format!("{reason}:{}", key.rsplit(':').next().unwrap_or_default());
        let listed: BTreeSet<String> = problems
            .iter()
            .map(|row| name(&row.key, &row.reason))
            .filter(|fault| !may_hang.contains(fault))
            .collect_set();
        if listed != faults {
            let detail = format!("host {} lists the faults {listed:?}, and the true ones are {faults:?}", host.no);
            return Err(Broken { invariant: "p3-host-faults", about: Subjects::of_hosts([host.no]), detail });
        }
    }
    Ok(())
}

/// Checks that a replica with a volume has not started while it runs on a half-dead host.
pub(crate) fn check_start(world: &mut World, no: HostNo, replica: &ReplicaKey) {
    // An operator may give the data another home at any time. P12 covers those runs.
    if !world.data.mounts.is_empty() {
        return;
    }
    let mut hosts = world.truth.runs.get(replica).into_iter().flatten().map(|run| run.host);
    let Some(other) = hosts.find(|other| *other != no && world.hosts[*other as usize].is_half_dead()) else { return };
    if expected::wanted(world).iter().any(|(key, service)| *key == replica.service && expected::has_data(service)) {
        let detail = format!("{replica} starts on host {no}, while it still writes its data on host {other}");
        world.violation("p3-second-writer", Subjects::of_replica(replica, [no, other]), detail);
    }
}
