//! The options of `dunlin logs`.

use clap::Args;

/// `dunlin logs`
#[derive(Debug, Args)]
pub(crate) struct Logs {
    /// Services, replicas or stacks: shop/web, web, web.2, shop [default: all]
    pub(crate) what: Vec<String>,
    /// Go on until Ctrl-C, or until all has ended for good
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// The output of the allocation that each replica had before, such as a version that was rolled back
    #[arg(short, long, conflicts_with = "follow")]
    pub(crate) previous: bool,
    /// Only the last lines
    #[arg(short = 'n', long, value_name = "N")]
    pub(crate) tail: Option<usize>,
    /// Wait until this node holds the write whose reply carried this stamp
    #[arg(long, value_name = "HLC")]
    pub(crate) at_least: Option<u64>,
}
