//! The options of every command that reads a Compose project.

use std::path::PathBuf;

use clap::Args;

/// Where a project's variables and relative paths come from.
#[derive(Debug, Default, Args)]
pub(crate) struct ProjectOptions {
    /// A file of variables in place of .env; repeat for more [default: those that COMPOSE_ENV_FILES names]
    #[arg(long, value_name = "FILE")]
    pub(crate) env_file: Vec<PathBuf>,
    /// The folder to which paths in the Compose files are relative [default: the first file's folder]
    #[arg(long, value_name = "DIR")]
    pub(crate) project_directory: Option<PathBuf>,
}
