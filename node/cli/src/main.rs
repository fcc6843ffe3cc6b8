//! The `dunlin` binary: parses the arguments, runs the command and returns its exit code.
//!
//! [`args`] defines the command line, [`command`] has one module per command, and [`render`] prints the results. Exit
//! codes: 0 success, 1 failure, 2 invalid usage or input, 3 timeout.
#![deny(unsafe_code)]

mod args;
mod changes;
mod client;
mod command;
mod demo;
mod failure;
mod manual;
mod remote;
mod render;

use std::process::ExitCode;

use clap::Parser as _;

fn main() -> ExitCode {
    let cli = args::Cli::try_parse().unwrap_or_else(|error| args::add_hint(error).exit());
    match command::run(cli) {
        Ok(code) => code,
        Err(failure) => {
            failure.print();
            failure.code()
        }
    }
}
