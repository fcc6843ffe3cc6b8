//! What can be typed to ask placement.

use std::path::PathBuf;

use clap::Args;

use super::{Listing, ProjectOptions};

/// `dunlin plan`
#[derive(Debug, Args)]
pub(crate) struct Plan {
    /// A Compose file, or `-` for standard input; repeat to merge more [default: those that COMPOSE_FILE names, or
    /// compose.yaml or docker-compose.yml here or in a folder above, with compose.override.yaml]
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) project: ProjectOptions,
    /// The stack's name [default: COMPOSE_PROJECT_NAME, the file's `name:`, or its folder's name]
    #[arg(long, value_name = "S")]
    pub(crate) stack: Option<String>,
    /// Also the services with this profile, `*` for all; repeat for more [default: those that COMPOSE_PROFILES names]
    #[arg(long, value_name = "P")]
    pub(crate) profile: Vec<String>,
    /// Replace the stack even if it was deployed from another folder or host and has none of the file's services
    #[arg(long)]
    pub(crate) replace: bool,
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
