//! The options of `dunlin problems`.

use super::Listing;

/// `dunlin problems`
#[derive(Debug, clap::Args)]
pub(crate) struct Problems {
    /// Also list each problem that a lost host causes, as --json does
    #[arg(short, long)]
    pub(crate) all: bool,
    #[command(flatten)]
    pub(crate) listing: Listing,
}
