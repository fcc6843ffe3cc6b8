//! The keeper: a small supervisor process for each exec allocation, so that workloads survive agent restarts.
//!
//! The keeper is the workload's parent and subreaper. It owns the log, the exit record and the control socket. An agent
//! starts it with the attempt's directory as the only argument. Everything else, including secrets, is in the `spec`
//! file in that directory:
//!
//! | file | content |
//! |---|---|
//! | `spec` | what to run ([`record::KeepSpec`]), written by the agent |
//! | `resolv.conf` | if present, replaces the host's file for the workload ([`mounts`]); written by the agent |
//! | `lock` | locked while the keeper runs; the keeper inherits the lock as its standard input |
//! | `ctl` | control socket, [`proto`] |
//! | `started`, `exit` | [`record::StartRecord`], [`record::ExitRecord`] |
//! | `keeper.err` | the keeper's standard error |
//!
//! The keeper's standard output is its first control connection, so the agent does not have to poll for the start.
//!
//! The spec of a leased workload has the lease's expiry time, and `Extend` requests move it. When the lease expires, a
//! thread kills the workload, whether or not an agent runs (`lease`). A keeper of a release without leases reports no
//! lease in its status, and the agent then kills the workload.
//!
//! A container is the engine's child and has no keeper. A leased container has a [`guard`], which only enforces the
//! lease. The guard is the same program with another argument.
//!
//! A keeper must never run an async runtime, use more than a few pages of its own, expose its secrets, lose track of a
//! descendant or wait for an agent. It exits when its workload has exited, and only then.

mod control;
pub(crate) mod fencer;
pub(crate) mod freeze;
pub(crate) mod freezer;
pub(crate) mod guard;
mod launch;
mod leaks;
mod lease;
pub(crate) mod log;
pub(crate) mod memory;
pub(crate) mod mounts;
mod pause;
pub(crate) mod proto;
pub(crate) mod reap;
pub(crate) mod record;
mod run;
mod user;

use std::path::PathBuf;

pub use mounts::is_supported as supports_private_mounts;
pub use reap::children;
pub(crate) use user::RunAs;

/// Runs the hidden command `dunlin keep` and returns its exit code. `--dir DIR` runs a keeper, `--guard DIR` runs a
/// guard, `--freezer` runs the [`freezer`], and `--mounts` only checks whether a keeper can have its own mount
/// namespace. Synchronous on purpose: see the module docs.
///
/// Call it before anything else: it needs a single-threaded process, and closes all file descriptors above 2.
pub fn main(args: impl IntoIterator<Item = String>) -> i32 {
    let mut args = args.into_iter();
    let (is_guard, dir) = match (args.next().as_deref(), args.next(), args.next()) {
        (Some(what @ ("--dir" | "--guard")), Some(dir), None) => (what == "--guard", PathBuf::from(dir)),
        (Some("--freezer"), None, None) => return i32::from(freezer::run().is_err()),
        (Some("--mounts"), None, None) => return i32::from(mounts::check_support().is_err()),
        _ => {
            print_error("usage: dunlin keep --dir DIR, or --guard DIR (internal command, started by the agent)");
            return 2;
        }
    };
    match if is_guard { guard::run(&dir) } else { run::run(&dir) } {
        Ok(()) => 0,
        Err(error) => {
            print_error(&format!("dunlin keep: {}: {error}", dir.display()));
            1
        }
    }
}

fn print_error(text: &str) {
    use std::io::Write;
    // If standard error fails, there is nowhere left to report to.
    let _ignored = writeln!(std::io::stderr(), "{text}");
}
