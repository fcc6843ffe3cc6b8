//! Resources other than CPU and memory: what a node offers, what a replica requests, and what a claim reserves.

use alloc::boxed::Box;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::AllocId;
use super::resources::impl_arithmetic;
use crate::id::NodeId;

/// One whole device, in thousandths.
pub const WHOLE_DEVICE: u32 = 1_000;
/// Most devices of one node. Devices that a header lists beyond this number are not allocated.
pub const MAX_DEVICES: usize = 256;

/// Normalizes the name of a device kind. Only `gpu` is case-insensitive, because Swarm users write `GPU`.
#[must_use]
pub fn device_kind(word: &str) -> &str {
    if word.eq_ignore_ascii_case("gpu") { "gpu" } else { word }
}

/// Amounts of resources other than CPU and memory. A node offers only the amounts that it declares.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug, Serialize, Deserialize)]
pub struct ExtraResources {
    /// Processes and threads.
    pub pids: u64,
    /// Bytes of disk.
    pub disk_bytes: u64,
}

impl_arithmetic!(ExtraResources { pids, disk_bytes });

/// A group of identical devices of one node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeviceGroup {
    /// `gpu`, or any name that the operator chose.
    pub kind: String,
    /// The model, as constraints name it; empty if unknown.
    pub model: String,
    /// The number of devices.
    pub count: u32,
}

/// The capacity of a node other than CPU and memory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ExtraCapacity {
    /// Pids and disk space.
    pub further: ExtraResources,
    /// Devices, numbered consecutively from 0 in this order.
    pub devices: Vec<DeviceGroup>,
}

impl ExtraCapacity {
    /// The group of each device, in order of device number.
    pub fn units(&self) -> impl Iterator<Item = &DeviceGroup> {
        self.devices.iter().flat_map(|group| (0..group.count).map(move |_| group)).take(MAX_DEVICES)
    }
}

/// Devices that a replica requests.
#[derive(Clone, PartialEq, Eq, Hash, Debug, Serialize, Deserialize)]
pub struct DeviceRequest {
    /// The kind of device.
    pub kind: String,
    /// The acceptable models. Empty means any model.
    pub models: Vec<String>,
    /// The number of devices.
    pub count: u32,
    /// The fraction of each device, in thousandths.
    pub milli: u32,
}

/// A device, or part of one, that a claim holds.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct DeviceHold {
    /// The device's number on its node.
    pub unit: u32,
    /// The reserved fraction, in thousandths.
    pub milli: u32,
}

/// The reservation of a claim other than CPU and memory.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ExtraReservation {
    /// Pids and disk space.
    pub further: ExtraResources,
    /// Devices.
    pub devices: Vec<DeviceHold>,
}

/// The allocation from which a newly joined node takes over a replica to rebalance the cluster.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RebalanceSource {
    /// The node that runs the replica.
    pub node: NodeId,
    /// The allocation on that node.
    pub alloc: AllocId,
    /// The utilization of the node that takes over, in percent.
    pub full: u8,
    /// The mean utilization of the nodes that are eligible for the replica, in percent.
    pub mean: u8,
}

impl ExtraReservation {
    /// Converts to the form that an allocation stores: `None` if nothing is reserved.
    #[must_use]
    pub fn boxed(self) -> Option<Box<Self>> {
        (self != Self::default()).then(|| Box::new(self))
    }
}
