//! The options of every command that reads a Compose project.

use std::path::PathBuf;

use clap::Args;

/// Where a project's variables and relative paths come from.
#[derive(Debug, Default, Args)]
pub(crate) struct ProjectOptions {
    /// Read variables from this file instead of .env (repeatable) [default: $COMPOSE_ENV_FILES]
    #[arg(long, value_name = "FILE")]
    pub(crate) env_file: Vec<PathBuf>,
    /// Resolve relative paths in the Compose files against this directory [default: the first file's directory]
    #[arg(long, value_name = "DIR")]
    pub(crate) project_directory: Option<PathBuf>,
}
