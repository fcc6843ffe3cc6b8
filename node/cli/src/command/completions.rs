//! `dunlin completions`: prints a shell completion script.

use std::process::ExitCode;

use clap::{Command, CommandFactory as _};
use clap_complete::Shell;

use super::CommandResult;
use crate::args::Cli;
use crate::render;

pub(super) fn run(shell: Shell) -> CommandResult {
    // Generate into a buffer, because `generate` panics on a write error.
    let mut script = Vec::new();
    clap_complete::generate(shell, &mut public_commands(), "dunlin", &mut script);
    render::print(&script).map(|()| ExitCode::SUCCESS)
}

/// The command line without its internal subcommands, which completion scripts would otherwise offer.
fn public_commands() -> Command {
    let all = Cli::command();
    let shown = all.get_subcommands().filter(|command| !command.is_hide_set()).cloned();
    let options = all.get_arguments().cloned();
    Command::new("dunlin").version(env!("CARGO_PKG_VERSION")).args(options).subcommands(shown)
}
