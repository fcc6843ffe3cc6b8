//! Rejections with floating addresses and public zones.

use alloc::string::String;
use core::net::IpAddr;

use dunlin_network::floating::MAX_ADDRESSES;
use ipnet::IpNet;

use super::table::rejections;

rejections! {
    /// A floating address or a public zone cannot be added or removed.
    pub enum AddressRejection {
        /// The text is no IP address, or no host can have that address.
        "invalid-address" (BadRequest) {
            NotAnAddress { text: String } =>
                error("`{text}` is not an IP address") remedy("write it without a prefix length, as in 192.168.1.50"),
            NotUnicast { address: IpAddr } =>
                error("{address} is a loopback, link-local, multicast or reserved address")
                remedy("choose a free address of the nodes' subnet"),
            EdgeOfSubnet { address: IpAddr, subnet: IpNet } =>
                error("{address} is the network or broadcast address of {subnet}") remedy("choose another"),
        }
        /// The address belongs to a node, or to the service network.
        "address-of-cluster" (BadRequest) {
            OfNode { address: IpAddr, node: String } =>
                error("{address} is an address of node {node}") remedy("choose one that no machine has"),
            InPool { address: IpAddr, pool: IpNet } =>
                error("{address} is in the service network's pool {pool}")
                remedy("choose a free address of the nodes' subnet"),
        }
        /// No node could hold the address.
        "address-without-node" (BadRequest) {
            NoServiceNetwork =>
                error("no node can hold a floating address")
                remedy("nodes need this version and the service network; see `dunlin network hosts`"),
            OutsideSubnets { address: IpAddr, subnets: String } =>
                error("{address} is in no subnet of the nodes ({subnets})")
                remedy("choose an address in a listed subnet; on rented servers, add a name, or give --routed and --hook"),
            NoNodeMeets { address: IpAddr } =>
                error("no node that could hold {address} meets the constraints")
                remedy("correct --on, or label the nodes first"),
        }
        /// The hook or a constraint of the address is missing or malformed.
        "invalid-address-option" (BadRequest) {
            MissingHook =>
                error("a routed address needs a hook") remedy("give --hook with a program that moves the address"),
            InvalidHook =>
                error("the hook must be the absolute path of a program") remedy("install it at that path on the nodes"),
            InvalidConstraint { error: String, remedy: String } => error("{error}") remedy("{remedy}"),
            TooManyConstraints { limit: usize } => error("an address can have at most {limit} constraints"),
        }
        /// The cluster has as many floating addresses as it can have.
        "too-many-addresses" (TooMany) {
            TooMany =>
                error("a cluster can have at most {} floating addresses", MAX_ADDRESSES)
                remedy("remove one with `dunlin address rm`"),
        }
        /// The cluster has no such floating address.
        "no-such-address" (NotFound) {
            NoSuchAddress { address: IpAddr } =>
                error("{address} is not a floating address") remedy("dunlin address ls"),
        }
        /// A service publishes a port at the floating address.
        "address-still-named" (BadRequest) {
            StillNamed { address: IpAddr, services: String } =>
                error("{address} is named in the ports of {services}")
                remedy("change those ports and deploy, or give --force"),
        }
        /// The text is no name that the cluster can keep alive in the internet's DNS.
        "invalid-zone" (BadRequest) {
            NotAZone { text: String } =>
                error("`{text}` is not the name of a zone") remedy("write it as in in.example.com"),
            PrivateZone { zone: String } =>
                error("{zone} is not a name of the internet") remedy("choose one below your domain: in.example.com"),
            BareDomain { zone: String } =>
                error("{zone} is a bare domain") remedy("add in.{zone} instead, or give --hook"),
        }
        /// The cluster has another public zone, or another name with a hook.
        "zone-exists" (BadRequest) {
            SecondZone { zone: String } =>
                error("the cluster has the public zone {zone}, and one serves all domains")
                remedy("point your names at it, or run `dunlin address rm {zone}`"),
            SecondHook { zone: String } =>
                error("the cluster has a hook for {zone}, and can have only one")
                remedy("let that hook update both names, or run `dunlin address rm {zone}`"),
        }
        /// The cluster has no such public zone.
        "no-such-zone" (NotFound) {
            NoSuchZone { zone: String } => error("{zone} is not a public zone") remedy("dunlin address ls"),
        }
    }
}
