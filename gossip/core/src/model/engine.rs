//! Values of [`ContainerOption`](super::ContainerOption) that have several fields and go to the engine unchanged.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::Content;

/// A command that runs inside a container when the container starts or stops.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Hook {
    /// The program and its arguments.
    pub command: Vec<String>,
    /// `USER[:GROUP]`; none for the container's user.
    pub user: Option<String>,
    /// The command has all capabilities.
    pub privileged: bool,
    /// The working directory. `None` means the container's.
    pub working_dir: Option<String>,
    /// Variables in addition to the container's.
    pub environment: BTreeMap<String, Content>,
}

/// Settings of the kernel's CPU scheduler. Zero leaves a setting at its default.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct CpuScheduling {
    /// The weight against other containers of the node; the default is 1,024.
    pub shares: u32,
    /// The period of the quota, in microseconds.
    pub period: u32,
    /// CPU time per period, in microseconds.
    pub quota: u32,
    /// The period of real-time scheduling, in microseconds.
    pub realtime_period: u32,
    /// Real-time CPU time per period, in microseconds.
    pub realtime_runtime: u32,
}

/// Weights and limits of block I/O. The keys of the maps are device paths of the host.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct BlockIo {
    /// The weight against other containers, from 10 to 1,000; zero for the default.
    pub weight: u16,
    /// Weights on single devices.
    pub device_weights: BTreeMap<String, u64>,
    /// Bytes read per second.
    pub read_bytes: BTreeMap<String, u64>,
    /// Bytes written per second.
    pub write_bytes: BTreeMap<String, u64>,
    /// Reads per second.
    pub read_operations: BTreeMap<String, u64>,
    /// Writes per second.
    pub write_operations: BTreeMap<String, u64>,
}

/// A request to one of the engine's device drivers.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct EngineDevices {
    /// Such as `nvidia` or `cdi`. Without one the engine selects a driver by the capabilities.
    pub driver: Option<String>,
    /// How many devices; -1 for all, and 0 if `ids` names them.
    pub count: i32,
    /// The devices, by the driver's names for them.
    pub ids: Vec<String>,
    /// The capabilities that the driver must have.
    pub capabilities: Vec<String>,
    /// Options of the driver.
    pub options: BTreeMap<String, String>,
}

impl EngineDevices {
    /// True for a request to the engine's own GPU driver. CDI devices are names that only the engine can interpret.
    #[must_use]
    pub fn is_for_gpus(&self) -> bool {
        match self.driver.as_deref() {
            Some("cdi") => false,
            Some("nvidia") => true,
            Some(_) | None => self.capabilities.iter().any(|capability| capability == "gpu"),
        }
    }
}
