//! The `dunlin` binary: arguments to command to exit code.
//!
//! What was typed is parsed in [`args`]; each command lives in its own file under [`command`], ends in data, and is printed
//! by [`render`]. Exit codes: 0 done, 1 failed, 2 bad usage or bad input, 3 timed out waiting.
#![deny(unsafe_code)]

mod args;
mod client;
mod command;
mod demo;
mod failure;
mod render;
mod rows;

use std::process::ExitCode;

use clap::Parser as _;

const _: () = assert!(
    !dunlin_gossip::canary::COMPILED_IN || cfg!(feature = "test-faults"),
    "the feature `canary` plants bugs; it is for tests only"
);

fn main() -> ExitCode {
    let typed = args::Typed::try_parse().unwrap_or_else(|error| args::hinted(error).exit());
    match command::run(typed) {
        Ok(code) => code,
        Err(failure) => {
            failure.print();
            failure.code()
        }
    }
}
