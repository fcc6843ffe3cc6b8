//! The options of `dunlin conflicts`.

use clap::{Args, Subcommand};

use super::{Durability, Listing};

/// `dunlin conflicts`
#[derive(Debug, Args)]
pub(crate) struct Conflicts {
    #[command(flatten)]
    pub(crate) listing: Listing,
    #[command(subcommand)]
    pub(crate) command: Option<ConflictCommand>,
}

/// The subcommands of `dunlin conflicts`.
#[derive(Debug, Subcommand)]
pub(crate) enum ConflictCommand {
    /// Resolve a conflict by keeping one version on all nodes
    Resolve(Resolve),
}

/// `dunlin conflicts resolve`
#[derive(Debug, Args)]
pub(crate) struct Resolve {
    /// The conflict as `dunlin conflicts` lists it, such as shop/web, web, shop, `volume:shop_data` or `node:n2`
    pub(crate) what: String,
    /// Keep this version: its number in the list, a prefix of its id (at least 4 digits), or `current`
    #[arg(long, value_name = "VERSION")]
    pub(crate) keep: String,
    #[command(flatten)]
    pub(crate) durability: Durability,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}
