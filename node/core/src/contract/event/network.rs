//! Events of kind `network`: subnets and addresses of the service network.

use alloc::string::String;
use core::fmt;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::contract::NoticeLevel;
use dunlin_gossip::model::{Port, PortHolder};
use dunlin_gossip::time::Duration;
use dunlin_network::floating::{ReleaseReason, TakeReason};
use ipnet::Ipv4Net;

use crate::contract::codes::coded_enum;

coded_enum! {
    /// A change in the service network.
    pub enum NetworkEvent {
        /// The node claimed a subnet for its containers.
        "subnet-claimed" => SubnetClaimed { subnet: Ipv4Net },
        /// Another node has the better claim on the node's subnet, or the cluster has another pool.
        "subnet-lost" => SubnetLost { subnet: Ipv4Net, to: Option<String> },
        /// A running container got a new address.
        "container-moved" => Moved { address: Ipv4Addr },
        /// A running container could not be given a new address.
        "container-move-failed" => MoveFailed { address: Ipv4Addr, error: String, retry_in: Duration },
        /// A service has another virtual address.
        "virtual-address-changed" => VirtualAddressChanged { from: Ipv4Addr, to: Ipv4Addr },
        /// Another program listens on a cluster port, which therefore stays closed on the node.
        "port-in-use" => PortTaken { port: Port, holder: Option<PortHolder> },
        /// No other program keeps that cluster port closed any longer.
        "port-freed" => PortFreed { port: Port },
        /// The cluster's pools overlap a route of the node's host.
        "route-overlaps" => RouteOverlaps { route: Ipv4Net },
        /// Every default pool overlaps a route of the node's host.
        "no-free-pool" => NoFreePool,
        /// The node needs a subnet and finds none.
        "no-free-subnet" => NoFreeSubnet { pool: Ipv4Net },
        /// A service needs a virtual address and none is free.
        "no-free-virtual-address" => NoFreeVirtualAddress { pool: Ipv4Net },
        /// The node has become the owner of a floating address.
        "address-taken" => AddressTaken { address: IpAddr, why: TakeReason },
        /// Another node has become the owner of a floating address. Only that node knows why.
        "address-moved" => AddressMoved { address: IpAddr },
        /// The node no longer holds a floating address.
        "address-released" => AddressReleased { address: IpAddr, why: ReleaseReason },
        /// The node could not put a floating address on its interface.
        "address-not-taken" => AddressNotTaken { address: IpAddr, error: String },
        /// A machine outside the cluster answers for a floating address.
        "address-conflict" => AddressInUse { address: IpAddr, mac: String },
        /// The hook of a floating address has failed on its owner.
        "address-hook-error" => HookFailed { address: IpAddr, error: String },
    }
}

impl NetworkEvent {
    pub(super) const fn level(&self) -> NoticeLevel {
        match self {
            Self::SubnetClaimed { .. } | Self::Moved { .. } => NoticeLevel::Info,
            Self::PortFreed { .. } => NoticeLevel::Info,
            Self::PortTaken { .. } => NoticeLevel::Warn,
            Self::AddressTaken { .. } | Self::AddressMoved { .. } | Self::AddressReleased { .. } => NoticeLevel::Info,
            Self::AddressNotTaken { .. } | Self::AddressInUse { .. } | Self::HookFailed { .. } => NoticeLevel::Warn,
            Self::SubnetLost { .. }
            | Self::MoveFailed { .. }
            | Self::VirtualAddressChanged { .. }
            | Self::RouteOverlaps { .. } => NoticeLevel::Warn,
            Self::NoFreePool | Self::NoFreeSubnet { .. } | Self::NoFreeVirtualAddress { .. } => NoticeLevel::Error,
        }
    }
}

impl fmt::Display for NetworkEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const REMEDY: &str = "choose another range with `dunlin network pool CIDR`";
        match self {
            Self::SubnetClaimed { subnet } => write!(f, "took the subnet {subnet}"),
            Self::SubnetLost { subnet, to: Some(node) } => write!(f, "lost the subnet {subnet} to {node}"),
            Self::SubnetLost { subnet, to: None } => write!(f, "lost the subnet {subnet}, which is outside the pool"),
            Self::Moved { address } => write!(f, "moved to the address {address}"),
            Self::MoveFailed { address, error, retry_in } => {
                write!(f, "could not move to {address}, next try in {} s: {error}", retry_in.as_secs())
            }
            Self::VirtualAddressChanged { from, to } => {
                write!(f, "has the virtual address {to} instead of {from}; restart clients that keep the old one")
            }
            Self::PortTaken { port, holder: Some(holder) } => write!(f, "keeps port {port} closed: {holder} has it"),
            Self::PortTaken { port, holder: None } => write!(f, "keeps port {port} closed: another program has it"),
            Self::PortFreed { port } => write!(f, "no longer leaves port {port} to another program"),
            Self::RouteOverlaps { route } => write!(f, "the service network overlaps the route to {route}; {REMEDY}"),
            Self::AddressTaken { address, why } => write!(f, "took the address {address}: {why}"),
            Self::AddressMoved { address } => write!(f, "took the address {address}"),
            Self::AddressReleased { address, why } => write!(f, "released the address {address}: {why}"),
            Self::AddressNotTaken { address, error } => write!(f, "cannot take the address {address}: {error}"),
            Self::AddressInUse { address, mac } => write!(f, "a machine outside the cluster ({mac}) has {address}"),
            Self::HookFailed { address, error } => write!(f, "the hook of {address} failed, and is retried: {error}"),
            Self::NoFreePool => write!(f, "every default pool overlaps a route of this host; {REMEDY}"),
            Self::NoFreeSubnet { pool } => {
                write!(f, "no subnet of {pool} is free here, so containers run outside the service network; {REMEDY}")
            }
            Self::NoFreeVirtualAddress { pool } => write!(f, "no virtual address of {pool} is free; {REMEDY}"),
        }
    }
}
