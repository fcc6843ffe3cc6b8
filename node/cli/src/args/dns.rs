//! The options of `dunlin dns`.

use std::net::SocketAddr;

use clap::{Args, Subcommand};

use super::Listing;

/// `dunlin dns`
#[derive(Debug, Subcommand)]
pub(crate) enum Dns {
    /// Resolve a name, and show which replicas are left out of the answer and why
    ///
    /// A name without a trailing dot is relative to the cluster's zone. The answer reflects this node's state; another
    /// node may have newer information.
    #[command(after_help = "Examples:\n  dunlin dns query web.shop\n  dunlin dns query shop/web\n  \
                      dunlin dns query _http._tcp.web.shop\n  dunlin dns query web.shop.dunlin.internal --json")]
    Query(DnsQuery),
    /// Print all names that this node knows as a zone file
    ///
    /// Omits names with `rr`, whose answers are random; port and slot names below `nearest`, labels and nodes; and
    /// reverse names, which belong to other zones.
    #[command(after_help = "Example:\n  dunlin dns export > dunlin.internal.zone")]
    Export(Listing),
    /// Serve generated names without a cluster, for benchmarks
    ///
    /// Serves s0, s1 and so on in default.dunlin.internal, until it is killed.
    #[command(after_help = "Example:\n  dunlin dns bench-server --names 1000 --listen 127.0.0.1:5300")]
    BenchServer(BenchServer),
}

/// `dunlin dns query`
#[derive(Debug, Args)]
pub(crate) struct DnsQuery {
    /// A DNS name, or a service or replica as `dunlin ps` shows it
    pub(crate) name: String,
    #[command(flatten)]
    pub(crate) listing: Listing,
}

/// `dunlin dns bench-server`
#[derive(Debug, Args)]
pub(crate) struct BenchServer {
    /// Serve this many names, each with one address
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1_000_000))]
    pub(crate) names: u32,
    /// Change the address of this many names per second
    #[arg(long, default_value_t = 0, value_name = "N", value_parser = clap::value_parser!(u32).range(0..=100_000))]
    pub(crate) changes_per_s: u32,
    /// Listen on this address, over UDP and TCP
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) listen: SocketAddr,
}
