//! The registers of the service network.
//!
//! Nodes that do not know these kinds keep, forward and collect them like any other register with many writers.

use ipnet::Ipv4Net;

use super::{Class, Kind, RecordId};
use crate::model::ServiceKey;

impl RecordId {
    /// The one register with the cluster's address ranges.
    #[must_use]
    pub fn network_pools() -> Self {
        Self::new(Class::ManyWriters, Kind::NETWORK_POOLS, b"network-pools")
    }

    /// A service's virtual address; the key is `stack/service`.
    #[must_use]
    pub fn virtual_address(service: &ServiceKey) -> Self {
        Self::new(Class::ManyWriters, Kind::VIRTUAL_ADDRESS, alloc::format!("{service}").as_bytes())
    }

    /// A removed node's subnet, which no node may claim yet; the key is its CIDR text.
    #[must_use]
    pub fn resting_subnet(subnet: Ipv4Net) -> Self {
        Self::new(Class::ManyWriters, Kind::RESTING_SUBNET, alloc::format!("{subnet}").as_bytes())
    }
}

#[cfg(test)]
mod tests {
    use core::net::Ipv4Addr;

    use crate::model::{AddressClaim, PoolChoice};
    use crate::time::Wall;
    use crate::wire::codec;

    #[test]
    fn bytes_of_network_records_stay_the_same() {
        let first = Ipv4Addr::new(10, 64, 0, 0);
        let since = Wall(7);
        let pools = PoolChoice { first, prefix_len: 11, since, is_requested: true };
        assert_eq!(codec::encode(&pools), [10, 64, 0, 0, 11, 7, 1]);
        let claim = AddressClaim { address: first, since, has_port_aliases: false, freed: Some(Wall(9)) };
        assert_eq!(codec::encode(&claim), [10, 64, 0, 0, 7, 0, 1, 9]);
    }
}
