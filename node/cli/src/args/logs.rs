//! The options of `dunlin logs`.

use clap::Args;

/// Show the output of replicas on any node
///
/// The output of a single replica is printed byte for byte. With several replicas, each line starts with the
/// replica's name, lines longer than 64 KiB are split, and a missing final newline is added.
///
/// Without --follow, exits with 1 if none of the replicas is on a node. If a replica's output cannot be read, the
/// reason goes to standard error, the other replicas continue, and the exit code is not 0.
///
/// Nodes keep the last 10 to 20 MB of a process's output, and as much for each of a container's last two runs.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  dunlin logs shop/web\n  dunlin logs -f web.2 db --tail 100")]
pub(crate) struct Logs {
    /// The services, replicas or stacks to show, such as shop/web, web, web.2 or shop [default: all]
    pub(crate) what: Vec<String>,
    /// Keep printing new output until Ctrl-C, or until all replicas have finished
    ///
    /// Follows up to 256 replicas across updates and moves, and waits for those that have no node yet. Output that
    /// cannot be read is retried, and affects the exit code only if it never becomes readable.
    ///
    /// If the local agent restarts, waits up to 60 s for it. Without --tail, the output resumes where it stopped,
    /// unless that part is no longer kept.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show the output of each replica's previous allocation
    ///
    /// Use this for a replica that was replaced, rolled back, moved or removed. For restarts in place, use plain
    /// `dunlin logs`.
    ///
    /// An agent remembers the last 512 allocations that it saw end since it started. Each node keeps the output of its
    /// last 64.
    #[arg(short, long, conflicts_with = "follow")]
    pub(crate) previous: bool,
    /// Show only the last N lines
    #[arg(short = 'n', long, value_name = "N")]
    pub(crate) tail: Option<usize>,
    /// Wait until this node has the write that returned this timestamp (`hlc` in its JSON output)
    #[arg(long, value_name = "HLC")]
    pub(crate) at_least: Option<u64>,
}
