//! The options of `dunlin top`.

use clap::Args;

/// Watch the cluster in the terminal, problems first
///
/// Shows problems, stacks, services, replicas, nodes, rollouts, events and volumes as they change, with live logs from
/// all nodes. If the agent restarts or the connection breaks, it says so and reconnects.
///
/// The keys follow k9s: `:` jumps, `/` filters, `l` shows logs, `p` previous logs, `s` a shell, `d` details, and `?`
/// all keys. Enter on a problem opens the log that explains it.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  dunlin top\n  dunlin top nodes\n  dunlin top logs shop")]
pub(crate) struct Top {
    /// The view to start in, as typed after `:`, such as nodes, shop/web or logs shop [default: problems]
    pub(crate) view: Vec<String>,
}
