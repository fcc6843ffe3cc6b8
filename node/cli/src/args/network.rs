//! The options of `dunlin network`.

use clap::Subcommand;

use super::Listing;

/// `dunlin network`
#[derive(Debug, Subcommand)]
pub(crate) enum Network {
    /// List the Compose networks of all stacks, with their services
    #[command(after_help = "Example:\n  dunlin network ls")]
    Ls(Listing),
    /// Show the members of a network, with their names, addresses and replicas
    ///
    /// Also lists the hosts on which every process is a member.
    #[command(after_help = "Example:\n  dunlin network inspect shop_default")]
    Inspect {
        /// The network's name, as `dunlin network ls` shows it
        name: String,
        #[command(flatten)]
        listing: Listing,
    },
    /// List the hosts with their subnets and WireGuard devices, and the cluster's address pools
    #[command(after_help = "Example:\n  dunlin network hosts")]
    Hosts(Listing),
    /// Move the service network to another address range
    ///
    /// Containers keep running, but their open connections break.
    #[command(after_help = "Example:\n  dunlin network pool 10.200.0.0/16")]
    Pool {
        /// A private IPv4 range, from /8 to /23
        #[arg(value_parser = |text: &str| dunlin_agent::network::parse_pool(text).map(|range| range.to_string()))]
        range: String,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
}
