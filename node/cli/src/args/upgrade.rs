//! The options of `dunlin upgrade`.

use std::path::PathBuf;

use clap::Args;

use crate::times::parse_seconds;

/// Replace the dunlin binary on this node, or node by node on others
///
/// Every selected node first fetches the file and checks its digest, its processor, and that it runs as dunlin. Then
/// one node after another runs it on trial and installs it. Workloads keep running. Nodes that already run the file are
/// skipped, so an interrupted upgrade can be repeated.
///
/// A node whose new agent crashes, hangs, loses its peers or does not adopt its replicas goes back by itself. The nodes
/// that this command has already upgraded then go back too. Each node keeps its previous binary as `upgrade/previous`
/// in its data directory.
///
/// The command refuses while a node runs a version before 0.5.0, and it installs no such version.
///
/// Exits with 1 unless all selected nodes run the file in the end.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  dunlin upgrade ./dunlin\n  dunlin upgrade ./dunlin --node oslo\n  \
                        dunlin upgrade ./dunlin --all")]
pub(crate) struct Upgrade {
    /// The new dunlin binary
    pub(crate) file: PathBuf,
    /// Upgrade all nodes, this one last
    #[arg(long)]
    pub(crate) all: bool,
    /// Upgrade this node, given by name or id (repeatable) [default: the node that receives the command]
    #[arg(long, value_name = "NODE", conflicts_with = "all")]
    pub(crate) node: Vec<String>,
    /// Go back if a new agent is not well after this many seconds, at most 3600
    #[arg(long, default_value_t = 60, value_name = "SECONDS", value_parser = parse_seconds(1..=3_600))]
    pub(crate) timeout: u32,
    /// Has no effect; earlier manuals show it
    #[arg(long, hide = true)]
    pub(crate) unit: Option<String>,
    /// Print the result as JSON instead of progress lines
    #[arg(long)]
    pub(crate) json: bool,
}
