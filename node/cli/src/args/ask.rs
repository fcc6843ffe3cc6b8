//! What can be typed to ask placement.

use clap::Args;

use super::{Listing, StackSource};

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
#[group(required = true, multiple = true, args = ["lose", "drain", "add", "label"])]
pub(crate) struct Whatif {
    /// Nodes that die, by name or label; repeat for more
    #[arg(long, value_name = "node=A,B|LABEL=VALUE")]
    pub(crate) lose: Vec<String>,
    /// Nodes whose work goes elsewhere, likewise
    #[arg(long, value_name = "node=A,B|LABEL=VALUE")]
    pub(crate) drain: Vec<String>,
    /// Nodes that come, like one that is there, and how many
    #[arg(long, value_name = "like=NODE[,COUNT]")]
    pub(crate) add: Vec<String>,
    /// A label that changes, of a node or of all with a label; without a value it goes
    #[arg(long, value_name = "NODE|LABEL=VALUE:KEY=[VALUE]")]
    pub(crate) label: Vec<String>,
    #[command(flatten)]
    pub(crate) listing: Listing,
}

/// `dunlin explain`
#[derive(Debug, Args)]
pub(crate) struct Explain {
    /// A replica, as in shop/web.3, or web.3 where that is unambiguous
    pub(crate) replica: String,
    #[command(flatten)]
    pub(crate) listing: Listing,
}
