//! The options of `dunlin address`.

use std::net::IpAddr;

use clap::{Args, Subcommand};

use super::Listing;

/// `dunlin address`
#[derive(Debug, Subcommand)]
pub(crate) enum Address {
    /// Add an address that a live node always holds
    ///
    /// Choose a free address of the nodes' subnet, outside the router's DHCP range. Published ports are open there,
    /// whichever host runs the service. Waits until a node holds the address. If another machine has it, nothing is
    /// added. Adding an address again replaces its options.
    #[command(after_help = "Examples:\n  dunlin address add 192.168.1.50\n  \
                      dunlin address add 192.168.1.51 --on node.labels.room==cellar\n  \
                      dunlin address add 203.0.113.9 --routed --hook /usr/local/bin/move-address")]
    Add(AddressAdd),
    /// List the floating addresses, with their owners and open ports
    ///
    /// NEXT names the nodes that would take an address over, in order.
    #[command(after_help = "Example:\n  dunlin address ls")]
    Ls(Listing),
    /// Remove a floating address
    #[command(after_help = "Example:\n  dunlin address rm 192.168.1.50")]
    Rm {
        /// The IPv4 or IPv6 address
        address: IpAddr,
        /// Remove it even if the ports of a service name it
        #[arg(long)]
        force: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}

/// `dunlin address add`
#[derive(Debug, Args)]
pub(crate) struct AddressAdd {
    /// The IPv4 or IPv6 address, without a prefix length
    pub(crate) address: IpAddr,
    /// Run this program on each new owner; it must exist at this absolute path on the nodes
    #[arg(long, value_name = "PROGRAM")]
    pub(crate) hook: Option<String>,
    /// Let the hook move the address, on a network that ignores ARP, such as a cloud's
    #[arg(long, requires = "hook")]
    pub(crate) routed: bool,
    /// Use only nodes that meet this placement constraint (repeatable)
    #[arg(long = "on", value_name = "CONSTRAINT")]
    pub(crate) constraints: Vec<String>,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
