//! Port ranges and local ports of a specification.

use serde::{Deserialize, Serialize};

use super::ServiceSpec;

/// A range of host ports from which the node chooses one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct PortRange {
    /// The index of the port in the specification's `ports`.
    pub port: u32,
    /// The lowest number.
    pub first: u16,
    /// The highest number.
    pub last: u16,
}

impl PortRange {
    /// The number of ports in the range.
    #[must_use]
    pub fn len(&self) -> u32 {
        u32::from(self.last.saturating_sub(self.first)) + 1
    }

    /// Always false: a range has at least one port.
    #[must_use]
    pub const fn is_empty(&self) -> bool {
        false
    }
}

impl ServiceSpec {
    /// The range of a port, if it has one.
    #[must_use]
    pub fn port_range(&self, port: usize) -> Option<&PortRange> {
        self.port_ranges.iter().find(|range| usize::try_from(range.port) == Ok(port))
    }

    /// True if a port is open to its own host only.
    #[must_use]
    pub fn is_local_port(&self, port: usize) -> bool {
        self.local_ports.iter().any(|local| usize::try_from(*local) == Ok(port))
    }
}
