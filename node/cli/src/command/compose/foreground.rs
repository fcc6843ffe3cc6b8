//! `up` without `--detach`: follows the output of services, and stops them at Ctrl-C or at the exit of a container.

use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use dunlin_api::{AllocationRow, Topic};
use dunlin_gossip::model::Phase;
use nix::sys::signal::Signal;

use super::containers::exit_code;
use super::power;
use super::stack::Stack;
use crate::args::Logs;
use crate::args::compose::{Ansi, Attached};
use crate::command::watch::{TICK, Watch};
use crate::command::{CommandResult, logs};
use crate::failure::Failure;
use crate::render;
use crate::signals::{exit_by, on_signals};

/// The exit code after Ctrl-C.
const INTERRUPTED: u8 = 130;
/// How long the last output of a container that has exited may still be on its way. A guess.
const LAST_OUTPUT: Duration = Duration::from_secs(1);

static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Calls `handle` for each SIGINT and SIGTERM.
pub(super) fn on_interrupt(handle: impl Fn(Signal) + Clone + Send + 'static) -> Result<(), Failure> {
    let handled = on_signals(&[Signal::SIGINT, Signal::SIGTERM], handle);
    handled.map_err(|error| Failure::failed(format!("cannot handle Ctrl-C: {error}")))
}

/// Notes that the user wants to end the command. Returns true if that is the first time.
pub(super) fn note_interrupt() -> bool {
    !IS_INTERRUPTED.swap(true, Ordering::Relaxed)
}

/// True once the user has ended a foreground `up`.
pub(super) fn is_interrupted() -> bool {
    IS_INTERRUPTED.load(Ordering::Relaxed)
}

/// True if the exit of a container can end the command.
pub(super) const fn aborts(args: &Attached) -> bool {
    args.abort_on_container_exit || args.abort_on_container_failure || args.exit_code_from.is_some()
}

/// Follows services from their start, which `wait_for_start` awaits, to their end.
pub(super) fn run(
    stack: &Stack<'_>,
    keys: &[String],
    args: &Attached,
    wait_for_start: impl FnOnce() -> Result<(), Failure>,
) -> CommandResult {
    let started_ms = render::now_ms();
    on_interrupt(|signal| {
        if !note_interrupt() {
            exit_by(signal);
        }
    })?;
    follow_logs(stack, keys, args);
    wait_for_start()?;
    let mut watch = Watch::new(stack.client, &[Topic::Allocations], None).with_names(std::slice::from_ref(&stack.name));
    let code = loop {
        if is_interrupted() {
            stack.report("stopping; a second Ctrl-C leaves the rest running");
            break INTERRUPTED;
        }
        let mut rows: Vec<AllocationRow> = watch.rows(Topic::Allocations)?;
        rows.retain(|row| keys.contains(&row.service));
        if let Some(code) = find_abort(stack, &rows, args, started_ms) {
            thread::sleep(LAST_OUTPUT);
            break code;
        }
        if rows.iter().all(|row| exit_code(row).is_some()) {
            thread::sleep(LAST_OUTPUT);
            return match &args.exit_code_from {
                Some(name) if rows.iter().all(|row| row.service != stack.key(name)) => {
                    Err(Failure::failed(format!("{name} was stopped or removed before it exited")))
                }
                Some(_) | None => Ok(ExitCode::SUCCESS),
            };
        }
        watch.wait(TICK)?;
    };
    let mut services = stack.fetch_services()?;
    services.retain(|row| keys.contains(&row.service));
    power::stop_in_order(stack, services, None)?;
    Ok(ExitCode::from(code))
}

fn follow_logs(stack: &Stack<'_>, keys: &[String], args: &Attached) {
    let has = |names: &[String], key: &String| names.iter().any(|name| stack.key(name) == *key);
    let is_shown = |key: &&String| (args.attach.is_empty() || has(&args.attach, key)) && !has(&args.no_attach, key);
    let logs = Logs {
        what: keys.iter().filter(is_shown).cloned().collect(),
        follow: true,
        timestamps: args.timestamps,
        no_log_prefix: args.no_log_prefix,
        no_color: args.no_color || stack.choice.ansi == Ansi::Never,
        ..Logs::default()
    };
    let client = stack.client.clone();
    if !logs.what.is_empty() {
        thread::spawn(move || logs::run(&client, &logs).inspect_err(Failure::print));
    }
}

/// The exit code of the command, if an exit of a container ends it.
fn find_abort(stack: &Stack<'_>, rows: &[AllocationRow], args: &Attached, since_ms: u64) -> Option<u8> {
    // A container with a restart policy runs again at once.
    let exit_code = |row: &AllocationRow| {
        exit_code(row).or_else(|| Some(row.last_exit.as_ref().filter(|exit| exit.at_ms >= since_ms)?.code.unwrap_or(1)))
    };
    let counts = |code: &i32| *code != 0 || !args.abort_on_container_failure;
    // A job that others wait for is meant to exit.
    let is_step = |row: &AllocationRow| row.ended_ms.is_some() && row.phase() == Some(Phase::Exited);
    let chosen = args.exit_code_from.as_ref().map(|name| stack.key(name));
    let is_chosen = |row: &&AllocationRow| chosen.as_ref() == Some(&row.service);
    let mut candidates = rows.iter().filter(is_chosen).chain(rows.iter().filter(|row| !is_step(row)));
    let (row, code) =
        candidates.find_map(|row| Some((row, exit_code(row).filter(counts)?))).filter(|_| aborts(args))?;
    stack.report(&format!("{} exited with code {code}", row.replica));
    // The chosen service has not exited by itself, so it has not succeeded.
    let is_cut_short = chosen.is_some() && !is_chosen(&row);
    Some(u8::try_from(code).ok().filter(|_| !is_cut_short).unwrap_or(1))
}
