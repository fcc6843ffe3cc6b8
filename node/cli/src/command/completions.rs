//! `dunlin completions`: prints a shell completion script.

use std::process::ExitCode;

use clap_complete::Shell;

use super::CommandResult;
use crate::{manual, render};

pub(super) fn run(shell: Shell) -> CommandResult {
    render::print(&manual::completions(shell)).map(|()| ExitCode::SUCCESS)
}
