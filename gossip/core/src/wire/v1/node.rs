//! The layouts of a node's header, a join token and a node's removal.

use alloc::borrow::Cow;
use core::net::{IpAddr, Ipv4Addr};

use ipnet::Ipv4Net;
use serde::de::Error;
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::record::record;
use super::tail::{Behind, Optional, Tail};
use crate::model::{
    DeviceGroup, Epoch, ExtraCapacity, ExtraResources, Flaps, HostAddresses, NodeHeader, Removal, SubnetClaim, Token,
    TokenId,
};
use crate::time::Wall;

record!(NodeHeader {
    fields { name, addresses, service_address, labels, allocatable, drivers, platform, version, certificate, adopted }
    tails(header) {
        supply: Tail<SupplyTail<'_>> = Tail(SupplyTail::of(header)),
        later: Behind<Later<'_>> =
            Behind(Later { flaps: header.flaps, addresses: Tail(Cow::Borrowed(&header.host_addresses)) }),
    }
    from_tails {
        supply: ExtraCapacity { further: supply.0.further, devices: supply.0.devices.into_owned() },
        rebalancing_since: supply.0.presence.0.came,
        second_address: supply.0.presence.0.second_address.0,
        flaps: later.0.flaps,
        host_addresses: later.0.addresses.0.into_owned(),
    }
    extensions {
        1 => network,
        2 => network_faults,
        3 => faults,
        4 => ingress,
        5 => taken_ports,
        6 => floating,
        7 => can_notify,
        8 => failing_routes,
        9 => can_leave_caches,
        10 => can_forward_ports,
        11 => agent_faults,
        12 => exposure,
        13 => port_openings,
        14 => knows_sites,
        15 => stopped,
        16 => filtered_ports,
        17 => public_addresses,
    }
});

#[derive(PartialEq, Default, Serialize, Deserialize)]
struct SupplyTail<'a> {
    further: ExtraResources,
    devices: Cow<'a, [DeviceGroup]>,
    #[serde(default)]
    presence: Tail<Presence>,
}

#[derive(PartialEq, Default, Serialize, Deserialize)]
struct Presence {
    came: Option<Epoch>,
    #[serde(default)]
    second_address: Tail<Option<IpAddr>>,
}

impl<'a> SupplyTail<'a> {
    fn of(header: &'a NodeHeader) -> Self {
        let ExtraCapacity { further, devices } = &header.supply;
        let presence = Presence { came: header.rebalancing_since, second_address: Tail(header.second_address) };
        Self { further: *further, devices: devices.into(), presence: Tail(presence) }
    }
}

#[derive(PartialEq, Default, Serialize, Deserialize)]
struct Later<'a> {
    flaps: Flaps,
    #[serde(default)]
    addresses: Tail<Cow<'a, HostAddresses>>,
}

impl Serialize for SubnetClaim {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let Self { subnet, since, was_used } = self;
        (subnet.addr(), subnet.prefix_len(), since, was_used).serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for SubnetClaim {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let (address, prefix, since, was_used) = <(Ipv4Addr, u8, Wall, bool)>::deserialize(deserializer)?;
        Ok(Self { subnet: Ipv4Net::new(address, prefix).map_err(D::Error::custom)?, since, was_used })
    }
}

record!(Token {
    fields { id, secret_hash, issuer, label, created, expires }
    tails(token) { uses: Optional<u32> = Optional(token.uses) }
    from_tails { uses: uses.0 }
    extensions {}
});

record!(Removal {
    fields { node, kind, by, at }
    tails(removal) { token: Optional<TokenId> = Optional(removal.token) }
    from_tails { token: token.0 }
    extensions {}
});
