//! Measures device fragments: the idle device capacity of a node that typical requests cannot use (Weng et al., "Beware
//! of Fragmentation", USENIX ATC 2023). Placing a replica where fragments grow least keeps room for large requests.
//!
//! The typical requests come from the deployed services, so all nodes compute the same mix. The mix also carries the
//! anti-affinities and volume homes of the cluster. It uses integers only.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DeviceRequest, ExtraCapacity, ServiceSpec};

use super::WaitingReplica;
use super::affinity::AntiAffinities;
use super::device::Units;
use super::home::Homes;
use super::room::Room;

/// The most request classes; the rarest are dropped. In a real GPU trace, 64 cover more than 95 % of all requests.
const MAX_CLASSES: usize = 64;
/// The sum of the weights of all classes.
const UNIT: u64 = 1 << 16;
/// The growth of fragments is rounded to one part in this many of a device. Best fit decides smaller differences.
pub const DEVICE_PARTS: u64 = 25;

/// The typical device requests, the anti-affinities and the volume homes of a cluster.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct WorkloadMix {
    classes: Vec<RequestClass>,
    pub(super) avoided: AntiAffinities,
    pub(super) homes: Homes,
    pub(super) default_zones: BTreeMap<NodeId, IpAddr>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
struct RequestClass {
    request: DeviceRequest,
    cpu_milli: u64,
    weight: u64,
}

/// A mix without device requests, anti-affinities or volume homes.
pub(super) static NONE: WorkloadMix = WorkloadMix {
    classes: Vec::new(),
    avoided: AntiAffinities::NONE,
    homes: Homes::NONE,
    default_zones: BTreeMap::new(),
};

impl WorkloadMix {
    /// Builds the mix from specifications and the number of replicas of each.
    pub fn of<'a>(specs: impl Iterator<Item = (&'a ServiceSpec, u64)>) -> Self {
        let mut counts: BTreeMap<(&str, u32, u32, &[String], u64), u64> = BTreeMap::new();
        for (spec, times) in specs {
            for request in &spec.placing.devices {
                let DeviceRequest { kind, models, count, milli } = request;
                let key = (kind.as_str(), *count, *milli, models.as_slice(), spec.reservation.cpu_milli);
                *counts.entry(key).or_default() += times;
            }
        }
        let mut classes: Vec<_> = counts.into_iter().collect();
        classes.sort_by_key(|(key, times)| (Reverse(*times), *key));
        classes.truncate(MAX_CLASSES);
        let all: u64 = classes.iter().map(|(_, times)| *times).sum::<u64>().max(1);
        let class =
            |((kind, count, milli, models, cpu_milli), times): ((&str, u32, u32, &[String], u64), u64)| RequestClass {
                request: DeviceRequest { kind: kind.into(), models: models.to_vec(), count, milli },
                cpu_milli,
                weight: (u128::from(times) * u128::from(UNIT) / u128::from(all)).try_into().unwrap_or(UNIT),
            };
        Self { classes: classes.into_iter().map(class).collect(), ..Self::default() }
    }

    /// Sets the anti-affinities.
    #[must_use]
    pub fn with_anti_affinities(self, avoided: AntiAffinities) -> Self {
        Self { avoided, ..self }
    }

    /// Sets the homes of volumes.
    #[must_use]
    pub fn with_homes(self, homes: Homes) -> Self {
        Self { homes, ..self }
    }

    /// Sets the sites that soft rules about the label `zone` use for the nodes that lack it.
    #[must_use]
    pub fn with_default_zones(self, default_zones: BTreeMap<NodeId, IpAddr>) -> Self {
        Self { default_zones, ..self }
    }

    /// The node that has a replica's stopped container, or on which it should make its new folders.
    #[must_use]
    pub fn intended_node(&self, waiting: &WaitingReplica<'_>) -> Option<NodeId> {
        self.homes.intended_node(waiting.replica, waiting.spec)
    }

    /// Rounds the growth of fragments to `parts` instead of [`DEVICE_PARTS`]. Benchmarks use this to compare step
    /// sizes.
    #[must_use]
    pub fn with_device_parts(mut self, parts: u64) -> Self {
        // The rounding step is a constant, so scale the weights instead.
        for class in &mut self.classes {
            class.weight = class.weight * parts / DEVICE_PARTS;
        }
        self
    }

    /// The idle device capacity of a node that typical requests cannot use, in thousandths of a device times 65,536.
    #[must_use]
    pub fn fragments(&self, room: &Room, supply: &ExtraCapacity, units: &Units) -> u64 {
        self.classes.iter().map(|class| class.weight * class.unusable(room, supply, units)).sum()
    }
}

impl RequestClass {
    /// The idle capacity that this class cannot use: all if the request does not fit, else the pieces that are too
    /// small.
    fn unusable(&self, room: &Room, supply: &ExtraCapacity, units: &Units) -> u64 {
        let DeviceRequest { kind, models, count, milli } = &self.request;
        let mut idle = 0_u64;
        let mut small = 0_u64;
        let mut able = 0_u32;
        for (group, left) in supply.units().zip(units) {
            if group.kind != *kind {
                continue;
            }
            idle += u64::from(*left);
            let suits = models.is_empty() || models.contains(&group.model);
            if suits && left >= milli {
                able += 1;
            } else {
                small += u64::from(*left);
            }
        }
        if able < *count || room.base.cpu_milli < self.cpu_milli { idle } else { small }
    }
}
