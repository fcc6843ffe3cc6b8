//! The options of `dunlin move-in`.

use std::path::PathBuf;

use clap::Args;

use super::{Durability, ProjectOptions};

/// Take over a project that Docker Compose runs on this host
///
/// Shows a plan and asks. The stack keeps the project's name, the images that its containers run, and all its volumes
/// and folders, also anonymous volumes. A container that differs from the file is refused.
///
/// Compose's containers stop last, and the command then waits as `dunlin deploy --wait` does. If that fails or is
/// interrupted, it removes the stack and starts them again. If it succeeds, it removes them. If the command is killed
/// or the host fails, they stay stopped; run it again to finish the move or to undo it.
///
/// The Compose files, the files of variables and the profiles are those that the containers were created with, unless
/// you name others.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  dunlin move-in --dry-run\n  dunlin move-in\n  dunlin move-in shop --yes")]
pub(crate) struct MoveIn {
    /// The project, as `docker compose ls` shows it [default: the project of the current directory]
    #[arg(value_name = "PROJECT")]
    pub(crate) name: Option<String>,
    /// Read this Compose file; repeat to merge several
    #[arg(short, long, value_name = "FILE")]
    pub(crate) file: Vec<PathBuf>,
    #[command(flatten)]
    pub(crate) project: ProjectOptions,
    /// Also enable the services with this profile (repeatable)
    #[arg(long, value_name = "PROFILE")]
    pub(crate) profile: Vec<String>,
    /// Only show the plan
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Do not ask for confirmation
    #[arg(short, long, conflicts_with = "dry_run")]
    pub(crate) yes: bool,
    #[command(flatten)]
    pub(crate) durability: Durability,
}
