//! The `dunlin` binary: parses the arguments, runs the command and returns its exit code.
//!
//! [`args`] defines the command line, [`command`] has one module per command, and [`render`] prints the results. Exit
//! codes: 0 success, 1 failure, 2 invalid usage or input, 3 timeout.
#![deny(unsafe_code)]

mod allocator;
mod args;
mod changes;
mod client;
mod command;
mod demo;
mod failure;
mod manual;
mod remote;
mod render;
mod saved_text;
mod signals;
mod times;

use std::process::ExitCode;

use clap::FromArgMatches as _;

fn main() -> ExitCode {
    let parsed = args::grouped_command().try_get_matches().and_then(|matches| args::Cli::from_arg_matches(&matches));
    let cli = parsed.unwrap_or_else(|error| args::exit_with(error));
    match command::run(cli) {
        Ok(code) => code,
        Err(failure) => {
            failure.print();
            failure.code()
        }
    }
}
