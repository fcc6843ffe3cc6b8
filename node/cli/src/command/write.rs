//! `dunlin scale` and `dunlin rm`, and helpers that all writing commands share.

use std::process::ExitCode;
use std::time::Duration;

use dunlin_api::{DropBody, RemoveBody, RemoveService, RemoveStack, ScaleBody, ScaleService, WrittenBody};
use dunlin_core::contract::Ack;

use super::{CommandResult, volume, wait};
use crate::args::{Durability, Rm, Scale};
use crate::client::Client;
use crate::failure::Failure;
use crate::render;

/// The default of `--timeout`, in seconds.
const DEFAULT_TIMEOUT: u32 = 60;

/// Parses `--ack`.
pub(super) fn ack(durability: &Durability) -> Result<Ack, Failure> {
    match durability.ack.as_deref() {
        None => Ok(Ack::Default),
        Some("all") => Ok(Ack::All),
        Some(text) => text
            .parse()
            .ok()
            .filter(|k| *k > 0)
            .map(Ack::Nodes)
            .ok_or_else(|| Failure::usage(format!("--ack {text}: not a number of nodes"), "--ack 2, or --ack all")),
    }
}

/// Returns `--timeout` as a duration.
pub(super) fn timeout(durability: &Durability) -> Duration {
    Duration::from_secs(durability.timeout.unwrap_or(DEFAULT_TIMEOUT).into())
}

/// Returns `--timeout` in milliseconds, for a request body.
pub(super) fn timeout_ms(durability: &Durability) -> u64 {
    u64::from(durability.timeout.unwrap_or(DEFAULT_TIMEOUT)) * 1_000
}

/// Prints the result of a write. Returns exit code 3 if fewer nodes have stored it than requested.
pub(super) fn report(written: &WrittenBody, what: &str, json: bool) -> CommandResult {
    print_result(written, what, json)?;
    Ok(code(written))
}

/// Prints the result of a write, for a command that goes on and returns [`code`] at its end.
pub(super) fn print_result(written: &WrittenBody, what: &str, json: bool) -> Result<(), Failure> {
    if json {
        render::json(written)?;
    } else {
        print_remarks(written);
        render::print_line(&format!("{what}; {}", describe_durability(written)))?;
    }
    Ok(())
}

/// Prints the warnings, notes and changes of a write on standard error.
pub(super) fn print_remarks(written: &WrittenBody) {
    for warning in &written.warnings {
        eprintln!("warning: {warning}");
    }
    for note in &written.notes {
        eprintln!("note: {note}");
    }
    for change in &written.changed {
        eprintln!("changed {}", super::inspect::describe_change(change));
    }
}

/// Says how many nodes have stored a write. It names them only if they are too few: names read as where a stack runs.
pub(super) fn describe_durability(written: &WrittenBody) -> String {
    let have = written.durable_on.len();
    match written.missing() {
        0 => format!("change saved on {have} node{}", if have == 1 { "" } else { "s" }),
        missing => {
            format!("change saved on only {have} of {} nodes: {}", have + missing, written.durable_on.join(", "))
        }
    }
}

/// The exit code for a write: 3 if fewer nodes have stored it than requested, else 0.
pub(super) fn code(written: &WrittenBody) -> ExitCode {
    if written.missing() == 0 { ExitCode::SUCCESS } else { ExitCode::from(3) }
}

pub(super) fn scale(client: &Client, args: &Scale) -> CommandResult {
    let parsed = args.what.split_once('=').and_then(|(service, n)| Some((service, n.parse().ok()?)));
    let (service, replicas) = parsed
        .ok_or_else(|| Failure::usage(format!("{}: expected SERVICE=N", args.what), "dunlin scale shop/web=5"))?;
    let body = ScaleBody {
        service: service.to_owned(),
        replicas,
        ack: ack(&args.durability)?,
        timeout_ms: timeout_ms(&args.durability),
    };
    let written = client.send(ScaleService, &body, timeout(&args.durability))?;
    report(&written, &format!("{service} scaled to {replicas}"), args.json)
}

pub(super) fn rm(client: &Client, args: &Rm) -> CommandResult {
    if !args.volumes {
        let prefix = format!("{}/", args.stack);
        wait::warn_of_unfinished_first_starts(client, &args.stack, |service| {
            service == args.stack || service.starts_with(&prefix)
        });
    }
    if args.stack.contains('/') {
        if args.volumes {
            let what = "--volumes works only for a whole stack, because its other services may mount them";
            return Err(Failure::usage(what, "dunlin volume rm NAME, once nothing mounts it"));
        }
        let service = args.stack.clone();
        let ack = ack(&args.durability)?;
        let body = DropBody { service, ack, timeout_ms: timeout_ms(&args.durability) };
        let written = client.send(RemoveService, &body, timeout(&args.durability))?;
        return report(&written, &format!("{} removed", args.stack), args.json);
    }
    let body =
        RemoveBody { stack: args.stack.clone(), ack: ack(&args.durability)?, timeout_ms: timeout_ms(&args.durability) };
    let written = client.send(RemoveStack, &body, timeout(&args.durability))?;
    let code = report(&written, &format!("stack {} removed", args.stack), args.json)?;
    if args.volumes {
        let rows = volume::fetch_stack_volumes(client, &args.stack, timeout(&args.durability))?;
        volume::remove_all(client, &rows, timeout(&args.durability))?;
    }
    Ok(code)
}
