//! The options of `dunlin ui`.

use clap::Args;

/// Open a page in the browser that shows what is wrong, and why
///
/// The page shows problems, stacks, replicas, nodes, events and live logs. It can pause, resume, promote and undo
/// rollouts. This command serves it on 127.0.0.1 until Ctrl-C.
///
/// The printed link logs in one browser, once, within 10 minutes. Press Enter for another link.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  dunlin ui\n  dunlin -H ssh://oslo ui\n  dunlin ui --no-open --port 7480")]
pub(crate) struct Ui {
    /// Listen on this port of 127.0.0.1 [default: any free port]
    #[arg(long)]
    pub(crate) port: Option<u16>,
    /// Print the link without starting a browser ($BROWSER, else xdg-open)
    #[arg(long)]
    pub(crate) no_open: bool,
}
