//! `dunlin install` and `dunlin uninstall`: set this host up as a node under systemd, and undo that.
//!
//! Every step can be repeated, so running a command again finishes an interrupted one.

mod config;
mod files;
mod kept_data;
mod layout;
mod leave;
mod membership;
mod separate;
mod system;
mod uninstall;
mod unprivileged;

use std::path::Path;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use dunlin_agent::identity::lock::{DataLock, LockError};
use dunlin_agent::identity::turned_away::is_turned_away;
use dunlin_api::{Endpoint as _, GetStatus};
pub(super) use files::write_package_files;
use layout::Layout;
use membership::Membership;
pub(super) use separate::{resume, separate};
pub(super) use uninstall::run as uninstall;

use super::CommandResult;
use crate::args::Install;
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;

/// How long a new agent may take to answer. It normally takes less than a second.
const START_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two questions to the agent or to systemd.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

pub(super) fn run(args: &Install, data_dir: &Path) -> CommandResult {
    let layout = Layout::new(args.root.as_deref(), data_dir)?;
    if layout.is_this_host() {
        system::require_systemd()?;
    }
    if is_turned_away(&layout.data_dir()) {
        let remedy = "run `dunlin node separate` to make it a node of its own, or see `dunlin node resume --help`";
        return Err(Failure::new(Kind::Failed, "this host was turned away as a copy of a node", remedy));
    }
    files::reject_overriding_units(&layout)?;
    if args.unprivileged {
        unprivileged::reject_root_node(&layout)?;
    }
    let config = config::merge(&layout.config(), args)?;
    // Join before anything is written, so that a wrong address or token does not end up in the configuration.
    let membership = membership::create_or_join(&layout, args)?;
    render::print_line(&membership.to_string())?;

    let started = set_up_service(&layout, args, &config, &membership);
    // The token exists only in this process, so print it even if the agent has not started.
    if let Membership::Created { join_command, advice, .. } = &membership {
        let hours = membership::TOKEN_HOURS;
        render::print_line(&format!("on each new host (valid for {hours} h, keep it secret):\n  {join_command}"))?;
        if let Some(advice) = advice {
            render::print_line(advice)?;
        }
    }
    started.map(|()| ExitCode::SUCCESS)
}

/// Runs `work` as the user `dunlin` if this is the data directory of an unprivileged installation.
pub(super) fn as_owner_of<T>(data_dir: &Path, work: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    match Layout::new(None, data_dir) {
        Ok(layout) if layout.data_dir() == data_dir => unprivileged::as_agent_user(&layout, work),
        Ok(_) | Err(_) => work(),
    }
}

fn set_up_service(layout: &Layout, args: &Install, config: &str, membership: &Membership) -> Result<(), Failure> {
    let mut has_changed = files::write_if_changed(&layout.config(), config.as_bytes(), 0o644)?;
    has_changed |= if layout.is_packaged() { switch_to_package(layout)? } else { install_program(layout, membership)? };
    if layout.is_this_host() {
        has_changed |= system::grant_group(&layout.data_dir())?;
    }
    if args.unprivileged || layout.is_unprivileged() {
        has_changed |= unprivileged::set_up(layout)?;
    }
    if !layout.is_this_host() {
        return Ok(());
    }
    system::start_agent(has_changed)?;
    wait_for_agent(&crate::client::local(&layout.data_dir()))?;
    let user = if layout.is_unprivileged() { system::USER } else { "root" };
    render::print_line(&format!("the agent is running as {user}, configured by {}", layout.config().display()))?;
    render::print_line(&format!("to use dunlin without sudo: usermod -aG {} USER, and log in again", system::GROUP))
}

/// Installs the program below `/usr/local`. Returns true if the agent needs a restart.
///
/// A member keeps the build that it has, with that build's units. Replacing it could undo a `dunlin upgrade`.
fn install_program(layout: &Layout, membership: &Membership) -> Result<bool, Failure> {
    let binary = layout.binary();
    let is_repeated = matches!(membership, Membership::Existing(_)) && files::has_manifest(layout);
    if is_repeated && files::is_other_binary(&binary)? {
        eprintln!("warning: kept {}, which is another build than this one", binary.display());
        eprintln!("  to replace it, run: dunlin upgrade FILE");
        return Ok(false);
    }
    let needs_restart = files::install(layout)?;
    render::print_line(&format!("installed {} with units, manual pages and completions", binary.display()))?;
    Ok(needs_restart)
}

/// Removes an installation below `/usr/local`, which hides the package. Returns true if the agent needs a restart.
///
/// Only the package's own build does this, so that repeating the command with another build changes no version.
fn switch_to_package(layout: &Layout) -> Result<bool, Failure> {
    if !files::has_manifest(layout) {
        return Ok(false);
    }
    if files::is_other_binary(&layout.path("/usr/bin/dunlin"))? {
        eprintln!("warning: {} hides the package", layout.binary().display());
        eprintln!("  to switch to the package, run: /usr/bin/dunlin install");
        return Ok(false);
    }
    files::remove(layout)?;
    render::print_line(&format!("removed {} and its files, which hid the package", layout.binary().display()))?;
    Ok(true)
}

/// True if a process holds the lock of the data directory. An agent holds it even while it does not answer.
fn is_agent_running(data_dir: &Path) -> Result<bool, Failure> {
    match DataLock::take(data_dir) {
        Ok(_) => Ok(false),
        Err(LockError::Held { .. }) => Ok(true),
        Err(error @ LockError::Io { .. }) => Err(Failure::failed(error.to_string())),
    }
}

fn wait_for_agent(client: &Client) -> Result<(), Failure> {
    let deadline = Instant::now() + START_TIMEOUT;
    while client.get(GetStatus.untyped()).is_err() {
        let failure = |kind, what: &str| {
            let message = format!("the agent {what}. Its log ends with:\n{}", system::last_log_lines());
            Failure::new(kind, message, "fix the cause, then run `dunlin install` again")
        };
        if system::has_agent_crashed() {
            return Err(failure(Kind::Failed, "has exited"));
        }
        if Instant::now() > deadline {
            return Err(failure(Kind::TimedOut, &format!("did not answer within {} s", START_TIMEOUT.as_secs())));
        }
        std::thread::sleep(POLL_INTERVAL);
    }
    Ok(())
}
