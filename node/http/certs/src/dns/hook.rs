//! Runs an operator's program as `PROGRAM present|cleanup NAME. VALUE`, like the `exec` provider of lego and Traefik.

use std::process::Command;
use std::time::Duration;

use dunlin_host::hook::HookRun;

use super::{Action, fail};
use crate::Failure;

/// The time of one run. A program may wait for its provider's servers.
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL_PAUSE: Duration = Duration::from_millis(100);

pub(super) fn run(program: &str, action: Action, name: &str, value: &str) -> Result<(), Failure> {
    let mut command = Command::new(program);
    command.args([if action == Action::Add { "present" } else { "cleanup" }, &format!("{name}."), value]);
    let mut run = HookRun::start(command, TIMEOUT).map_err(|error| fail(format!("cannot run {program}: {error}")))?;
    loop {
        match run.poll() {
            Some(outcome) => return outcome.map_err(|why| fail(format!("{program}: {why}"))),
            None => std::thread::sleep(POLL_PAUSE),
        }
    }
}
