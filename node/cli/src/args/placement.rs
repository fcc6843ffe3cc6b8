//! The options of `dunlin plan`, `whatif` and `explain`.

use clap::{ArgGroup, Args};

use super::{Listing, StackSource};
use crate::times::parse_seconds;

/// `dunlin plan`
#[derive(Debug, Args)]
pub(crate) struct Plan {
    #[command(flatten)]
    pub(crate) source: StackSource,
    #[command(flatten)]
    pub(crate) listing: Listing,
}

/// `dunlin whatif`
#[derive(Debug, Args)]
#[group(required = true, multiple = true, args = ["lose", "lose_any", "drain", "add", "label"])]
#[command(group(ArgGroup::new("loss").args(["lose", "lose_any"]).multiple(true)))]
pub(crate) struct Whatif {
    /// Assume that these nodes fail, selected by name or label (repeatable)
    ///
    /// `uplink=NODE` assumes that the site of that node goes offline and keeps running. The site's address works too.
    #[arg(long, value_name = "node=A,B|LABEL=VALUE")]
    pub(crate) lose: Vec<String>,
    /// List each application that would not survive the loss of some node or uplink, with reason and remedy
    #[arg(long, conflicts_with_all = ["lose", "drain", "add", "label"])]
    pub(crate) lose_any: bool,
    /// Assume that these nodes are drained, selected by name or label (repeatable)
    #[arg(long, value_name = "node=A,B|LABEL=VALUE")]
    pub(crate) drain: Vec<String>,
    /// Assume that COUNT copies of an existing node join (repeatable)
    #[arg(long, value_name = "like=NODE[,COUNT]")]
    pub(crate) add: Vec<String>,
    /// Assume that a label changes on one node, or on all nodes with a label (repeatable)
    ///
    /// An empty value removes the label.
    #[arg(long, value_name = "NODE|LABEL=VALUE:KEY=[VALUE]")]
    pub(crate) label: Vec<String>,
    /// Wait until each application would survive the loss, and say what is still missing
    ///
    /// Needs --lose or --lose-any. Exits with 0 once all is safe, and with 3 on timeout.
    #[arg(long, requires = "loss")]
    pub(crate) wait: bool,
    /// Give up waiting after this many seconds; 0 asks only once
    #[arg(long, default_value_t = 600, value_name = "SECONDS", requires = "wait")]
    #[arg(value_parser = parse_seconds(0..=86_400))]
    pub(crate) timeout: u32,
    #[command(flatten)]
    pub(crate) listing: Listing,
}

/// `dunlin explain`
#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// The replica, such as shop/web.3, or web.3 if that is unambiguous
    pub(crate) replica: String,
    #[command(flatten)]
    pub(crate) listing: Listing,
}
