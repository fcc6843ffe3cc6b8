//! Scores a node on which a replica fits. Smaller is better, and the first difference decides:
//!
//! 1. the weights of unmet preferred affinities;
//! 2. replicas of the service at the same label values;
//! 3. replicas of the service on the node, so that losing one node does not take down a service while others have room;
//! 4. whether the node has devices that the replica does not use;
//! 5. the growth of device fragments;
//! 6. the imbalance of free CPU and memory, in hundredths;
//! 7. best fit: the fuller node wins. This tie-break improves packing more than a larger k does;
//! 8. the rendezvous rank.
//!
//! Stopping allocations count for whether a replica fits, but not for the score: the new replica outlives them.

use alloc::borrow::Cow;

use dunlin_gossip::model::{ExtraCapacity, Resources, ServiceSpec, Strategy, WHOLE_DEVICE};

use super::affinity::Penalty;
use super::device::{self, Units};
use super::mix::{DEVICE_PARTS, WorkloadMix};
use super::rank::Rank;
use super::room::Room;

/// The score of a node for a replica. Smaller is better, and the first field that differs decides.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, serde::Serialize, schemars::JsonSchema)]
pub struct Score {
    /// The weights of the preferred affinities that would be unmet.
    pub unmet: u64,
    /// Replicas of the service on nodes with the same values of its spread labels.
    pub crowd: u64,
    /// Replicas of the service on the node.
    pub same_service: u32,
    /// One if the node has devices and the replica requests none.
    pub idle_devices: u32,
    /// By how much the fragments of its devices would grow, in 25ths of a device.
    pub fragments: i64,
    /// The difference between the free shares of CPU and memory afterwards, in hundredths.
    pub uneven: u64,
    /// The room that would be free (with `strategy: spread`, used), in ten-thousandths of each resource.
    pub left: u64,
}

/// A node on which a replica fits, with its score.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ScoredCandidate {
    /// The candidate's index.
    pub index: usize,
    /// Its rank in the replica's rendezvous order.
    pub rank: Rank,
    /// Its score.
    pub score: Score,
}

/// The input of a score: a candidate's free room once its stopping allocations have ended, its total, and its devices.
pub(super) struct NodeCapacity<'a> {
    pub(super) left: Room,
    pub(super) all: Resources,
    pub(super) devices: Option<(&'a ExtraCapacity, Cow<'a, Units>)>,
}

/// Scores a node for a replica of `spec`.
pub(super) fn score(
    spec: &ServiceSpec,
    capacity: &NodeCapacity<'_>,
    mix: &WorkloadMix,
    penalty: Penalty,
    same_service: u32,
) -> Score {
    let room = capacity.left.minus(&Room::needed(spec));
    let all = capacity.all;
    let cpu = share(room.base.cpu_milli, all.cpu_milli);
    let memory = share(room.base.memory_bytes, all.memory_bytes);
    let mut left = cpu + memory;
    let mut uneven = cpu.abs_diff(memory) / 100;
    let mut fragments = 0;
    if let Some((supply, units)) = &capacity.devices {
        let mut after = units.to_vec();
        let holds = device::choose(&spec.placing.devices, supply, &after).unwrap_or_default();
        device::take(&mut after, &holds);
        fragments = growth(mix.fragments(&capacity.left, supply, units), mix.fragments(&room, supply, &after));
        let idle: u64 = after.iter().copied().map(u64::from).sum();
        left = cpu + share(idle, after.len() as u64 * 1_000);
        uneven = 0;
    }
    let idle_devices = u32::from(spec.placing.devices.is_empty() && capacity.devices.is_some());
    let packed =
        Score { unmet: penalty.unmet, crowd: penalty.crowd, same_service, idle_devices, fragments, uneven, left };
    match spec.placing.strategy {
        Strategy::Apart => packed,
        Strategy::Binpack => Score { same_service: 0, ..packed },
        Strategy::Spread => Score { fragments: 0, uneven: 0, left: FULL.saturating_sub(left), ..packed },
    }
}

/// The sum of the free shares of CPU and memory on an empty node, in ten-thousandths.
const FULL: u64 = 20_000;

/// The growth of fragments, in steps of 1/[`DEVICE_PARTS`] of a device.
fn growth(before: u64, after: u64) -> i64 {
    /// One step, in the unit of fragments.
    const STEP: i128 = (WHOLE_DEVICE as i128 / DEVICE_PARTS as i128) << 16;
    let grown = i128::from(after) - i128::from(before);
    i64::try_from((grown + STEP / 2).div_euclid(STEP)).unwrap_or(i64::MAX)
}

/// The ratio of `part` to `whole`, in ten-thousandths.
fn share(part: u64, whole: u64) -> u64 {
    let whole = whole.max(1);
    // 128-bit division is slow, and most amounts do not need it.
    part.checked_mul(10_000).map_or_else(
        || u64::try_from(u128::from(part) * 10_000 / u128::from(whole)).unwrap_or(u64::MAX),
        |part| part / whole,
    )
}

/// The size class of a specification: its devices, then the log2 of its weight. The logarithm keeps small differences
/// from changing the order of replicas.
pub(super) fn size_class(spec: &ServiceSpec) -> (u64, u32) {
    let devices = spec.placing.devices.iter().map(|d| u64::from(d.count) * u64::from(d.milli)).sum();
    (devices, 64 - super::rank::weight(&spec.reservation).leading_zeros())
}

/// Counts the hard placement rules of a specification, other than constraints and ports.
pub(super) fn count_hard_rules(spec: &ServiceSpec) -> usize {
    let placing = &spec.placing;
    let models = placing.devices.iter().filter(|d| !d.models.is_empty()).count();
    let hard = placing.affinities.iter().filter(|a| a.weight.is_none()).count();
    models + hard + placing.skews.len() + usize::from(placing.max_per_node.is_some())
}
