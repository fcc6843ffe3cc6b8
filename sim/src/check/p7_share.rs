//! P7, rebalancing. A host that joined, was reinstalled, lost all its processes or accepts work again gets its fair
//! share of the replicas and no more. It takes them no faster than its rate allows, and each is ready there before it
//! stops elsewhere.
//!
//! All counts come from the ground truth and not from what nodes report. A move within the host's fair share counts as
//! required, and any further move as surplus.

use dunlin_gossip::model::{ReplicaKey, Resources};

use crate::check::expected;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::check::truth::Run;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};
use crate::world::workload::Behaviour;

/// A replica that moves to rebalance runs twice for at most this long.
const MOVES: Nanos = 90 * SECOND;
/// Tolerance for the rate check: the first counted replica may have started slowly and the last one quickly.
const SLACK: Nanos = 3 * SECOND;

/// CPU and memory as one number. One CPU counts as much as 4 GiB.
const fn weight(resources: &Resources) -> u64 {
    resources.cpu_milli + (resources.memory_bytes >> 22)
}

/// The load that a host would have if all hosts were equally full. `None` if it accepts no work.
fn share(world: &World, no: HostNo) -> Option<u64> {
    let takes = |host: &&Host| world.is_managed(host.no) && expected::is_schedulable(world, host);
    let mut used = 0;
    let mut all = 0;
    for host in world.checked_hosts().filter(takes) {
        used += weight(&world.truth.used(host.no));
        all += weight(&host.capacity);
    }
    let host = world.hosts.get(no as usize).filter(takes)?;
    Some(used * weight(&host.capacity) / all.max(1))
}

/// Counts a process start that is a rebalancing move. Returns true if it is one, and within the host's fair share.
pub(crate) fn note_start(world: &mut World, replica: &ReplicaKey, run: &Run) -> bool {
    let elsewhere = |other: &&Run| {
        other.host != run.host && other.version == run.version && other.ready && world.is_managed(other.host)
    };
    let is_taken = world
        .truth
        .runs
        .get(replica)
        .into_iter()
        .flatten()
        .any(|other| elsewhere(&other) && !expected::is_drained(world, other.host));
    if world.scenario.rebalance == 0 || !is_taken || !world.truth.arrivals.contains_key(&run.host) {
        return false;
    }
    let after = weight(&world.truth.used(run.host).plus(&run.reserve));
    let is_due = share(world, run.host).is_some_and(|share| after <= share + share / 50);
    let now = world.now;
    let pause = 60 * SECOND / u64::from(world.scenario.rebalance);
    let taken = world.truth.arrivals.entry(run.host).or_default();
    taken.retain(|at| at + 60 * SECOND > now);
    taken.push(now);
    let since = taken.first().map_or(0, |first| now - first);
    let exceeds_rate_limit = (taken.len() as u64 - 1) * pause > since + SLACK;
    let figures = &mut world.truth.figures;
    figures.shares += 1;
    figures.moves_minimum += u64::from(is_due);
    figures.rate_limit_violations += u64::from(exceeds_rate_limit);
    figures.record_case(
        "shares",
        now,
        Subjects::of_replica(replica, [run.host]),
        format_args!("{replica} taken by host {}", run.host),
    );
    if exceeds_rate_limit {
        figures.record_case(
            "hurried",
            now,
            Subjects::of_replica(replica, [run.host]),
            format_args!("{replica} taken by host {}", run.host),
        );
    }
    world.truth.note(now, replica, if is_due { "moves to rebalance" } else { "moves beyond a fair share" });
    is_due
}

/// Counts a gap if an agent stopped a ready, wanted replica that is not ready elsewhere.
pub(crate) fn note_end(world: &mut World, no: HostNo, replica: &ReplicaKey, ended: Run) {
    let Some(node) = world.hosts[no as usize].node.get().filter(|_| ended.ready && !ended.is_exclusive) else {
        return;
    };
    let Some((_, service)) = node_view::service(node, &replica.service) else { return };
    let behaviour = Behaviour::of(&service.spec.workload);
    let wants = node_view::wants(node, replica) && service.mode.job().is_none() && behaviour.version == ended.version;
    let is_elsewhere = world.truth.runs.get(replica).into_iter().flatten().any(|run| run.ready && run.host != no);
    if wants && !is_elsewhere {
        world.truth.figures.gaps += 1;
        world.truth.figures.record_case(
            "gaps",
            world.now,
            Subjects::of_replica(replica, [no]),
            format_args!("{replica} stopped on host {no}"),
        );
        world.truth.note(world.now, replica, "stops before it is ready elsewhere");
    }
}

/// True if a replica runs twice because it is moving to rebalance.
pub(super) fn is_moving(world: &World, replica: &ReplicaKey, runs: &[&Run], version: Option<u64>) -> bool {
    let since = version.and_then(|version| world.truth.double_since(replica, version));
    let is_young = since.is_some_and(|since| since + MOVES > world.now);
    let has_come = |run: &&Run| world.truth.arrivals.contains_key(&run.host);
    world.scenario.rebalance > 0 && runs.len() == 2 && is_young && runs.iter().any(has_come)
}

/// The new or returned hosts that lack more than a tenth of their fair share, and more than one replica.
pub(super) fn unbalanced(world: &World) -> Vec<HostNo> {
    let largest = world.truth.runs.values().flatten().map(|run| weight(&run.reserve)).max().unwrap_or(0);
    let lacks = |no: &&HostNo| {
        let used = weight(&world.truth.used(**no));
        share(world, **no).is_some_and(|share| used + largest.max(share / 10) < share)
    };
    world.truth.arrivals.keys().filter(lacks).copied().collect()
}
