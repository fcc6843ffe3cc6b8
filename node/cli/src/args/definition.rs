//! The options of `dunlin inspect` and `dunlin export`.

use std::path::PathBuf;

use clap::Args;

use super::Listing;

/// Show the definition of a service as a Compose file
///
/// Shows what the cluster runs, with all variables filled in and without defaults, and who deployed it when. Values in
/// `environment` are shown. The contents of secrets, configs and shipped files are not.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  dunlin inspect shop/web\n  dunlin inspect web --revision 5f2a91c0 --json")]
pub(crate) struct Inspect {
    /// The service, such as shop/web, or web if that is unambiguous
    pub(crate) service: String,
    /// Show this revision from `dunlin rollout history`; the start of its id is enough
    #[arg(long, value_name = "REVISION")]
    pub(crate) revision: Option<String>,
    #[command(flatten)]
    pub(crate) listing: Listing,
}

/// Write a stack to a folder as a Compose project
///
/// Writes compose.yaml, the files that were deployed with the stack, and the secrets and configs that are not external.
/// Only you can read them. The data of volumes is not exported.
///
/// Then plans a deploy of the folder. Exits with 1 and names the differences if that would change a service.
#[derive(Debug, Args)]
#[command(after_help = "Example:\n  dunlin export shop --to shop")]
pub(crate) struct Export {
    /// The stack's name
    pub(crate) stack: String,
    /// Write the project to this folder, which must be empty or new
    #[arg(long, value_name = "FOLDER")]
    pub(crate) to: PathBuf,
}
