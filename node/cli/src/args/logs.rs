//! The options of `dunlin logs`.

use clap::Args;

/// `dunlin logs`
#[derive(Debug, Args)]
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
