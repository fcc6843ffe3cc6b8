//! Reaches an agent on another host through the system's `ssh`, or over [`tls`].
//!
//! Over SSH, a command logs in once ([`ssh`]) and runs `dunlin relay` there ([`relay`]). Each request is one stream
//! of that [`session`], and [`mux`] carries all streams over the standard input and output of `ssh`. The caller gets a
//! unix socket for each stream, so the HTTP client works as it does with a local agent.

mod address;
pub(crate) mod contexts;
pub(crate) mod login;
mod mux;
pub(crate) mod relay;
mod session;
mod ssh;
#[cfg(test)]
mod tests;
pub(crate) mod tls;
mod wire;

use std::os::unix::net::UnixStream;
use std::sync::Arc;
use std::time::{Duration, Instant};

pub(crate) use address::Address;
use parking_lot::Mutex;
use session::{OpenError, Session};
use ssh::{HostError, Prompts};

use crate::failure::{Failure, Kind};

/// The seconds that each of several hosts gets to answer, round by round. The first is enough for two round trips
/// around the world. A last round waits as long as for a single host.
const QUICK_ROUNDS: [u32; 2] = [1, 5];
/// The pause after a failed reconnect. It doubles up to the maximum, so that a retry loop does not flood `sshd`.
const MIN_PAUSE: Duration = Duration::from_millis(500);
const MAX_PAUSE: Duration = Duration::from_secs(8);

/// A connection to one of several hosts of a cluster. It logs in again when its session is lost.
#[derive(Debug)]
pub(crate) struct Remote {
    addresses: Vec<Address>,
    current: Mutex<Arc<Login>>,
    /// The last reconnect, if it failed. The lock is held during a reconnect, so that all threads share its result.
    backoff: Mutex<Option<Backoff>>,
}

/// A session and its host.
#[derive(Debug)]
struct Login {
    address: Address,
    greeting: wire::Greeting,
    session: Session,
}

#[derive(Debug)]
struct Backoff {
    failure: Failure,
    since: Instant,
    pause: Duration,
}

impl Remote {
    /// Logs in to the first host whose agent answers. `ssh` may prompt on the terminal.
    ///
    /// # Errors
    /// No agent is reachable. The message has the reason for each address.
    pub(crate) fn connect(addresses: Vec<Address>) -> Result<Self, Failure> {
        let (login, skipped) = log_in_to_any(addresses.iter().collect(), Prompts::Allowed)?;
        for error in skipped {
            eprintln!("warning: {}; using {}", error.what, login.address);
        }
        Ok(Self { addresses, current: Mutex::new(Arc::new(login)), backoff: Mutex::new(None) })
    }

    /// Forgets all addresses but the one in use, so that a reconnect never moves to another host.
    pub(crate) fn pin_address(&mut self) {
        self.addresses = vec![self.address()];
    }

    /// The address that is in use.
    pub(crate) fn address(&self) -> Address {
        self.current.lock().address.clone()
    }

    /// Opens a connection to the agent. If the session is lost, or its agent is down and there are other hosts, it
    /// logs in again without prompts.
    ///
    /// # Errors
    /// No agent is reachable. Nothing has been sent.
    pub(crate) fn open(&self) -> Result<UnixStream, Failure> {
        let login = Arc::clone(&self.current.lock());
        let mut candidates: Vec<&Address> = self.addresses.iter().filter(|other| **other != login.address).collect();
        match login.session.open() {
            Ok(socket) => Ok(socket),
            Err(OpenError::Lost) => {
                candidates.push(&login.address);
                Ok(self.reconnect(&login, candidates)?.open()?)
            }
            // The session stays unless another host answers: its agent may only be restarting.
            Err(error @ OpenError::Refused(_)) if !candidates.is_empty() => match self.reconnect(&login, candidates) {
                Ok(other) => Ok(other.open()?),
                Err(_) => Err(login.explain(error).into()),
            },
            Err(error) => Err(login.explain(error).into()),
        }
    }

    /// Replaces the login that has `failed`, unless another thread has done so.
    fn reconnect(&self, failed: &Arc<Login>, candidates: Vec<&Address>) -> Result<Arc<Login>, Failure> {
        let mut backoff = self.backoff.lock();
        let current = Arc::clone(&self.current.lock());
        if !Arc::ptr_eq(&current, failed) {
            return Ok(current);
        }
        if let Some(last) = backoff.as_ref().filter(|last| last.since.elapsed() < last.pause) {
            return Err(last.failure.clone());
        }
        match log_in_to_any(candidates, Prompts::Forbidden) {
            Ok((login, _skipped)) => {
                let login = Arc::new(login);
                *self.current.lock() = Arc::clone(&login);
                *backoff = None;
                Ok(login)
            }
            Err(failure) => {
                let pause = backoff.as_ref().map_or(MIN_PAUSE, |last| MAX_PAUSE.min(last.pause * 2));
                *backoff = Some(Backoff { failure: failure.clone(), since: Instant::now(), pause });
                Err(failure)
            }
        }
    }
}

/// Tries the hosts in order, and returns the first login with the errors of the hosts that it skipped.
///
/// Only one `ssh` runs at a time, because two would prompt on the same terminal. Its timeout ends before the
/// authentication, so it does not hurry a user who types a password.
fn log_in_to_any(mut candidates: Vec<&Address>, prompts: Prompts) -> Result<(Login, Vec<HostError>), Failure> {
    let mut errors = Vec::new();
    for quick in QUICK_ROUNDS.map(Some).into_iter().chain([None]) {
        let timeout = quick.filter(|_| candidates.len() > 1);
        let mut slow = Vec::new();
        for address in candidates {
            match Login::start(address, timeout, prompts) {
                Ok(login) => return Ok((login, errors.into_iter().chain(slow.into_iter().map(|(_, e)| e)).collect())),
                Err(error) if error.is_timeout && timeout.is_some() => slow.push((address, error)),
                Err(error) => errors.push(error),
            }
        }
        candidates = slow.into_iter().map(|(address, _)| address).collect();
    }
    let lines: Vec<&str> = errors.iter().map(|error| error.what.as_str()).collect();
    let remedy = errors.first().map(|error| error.remedy.clone()).unwrap_or_default();
    Err(Failure::new(Kind::Failed, lines.join("\n       "), remedy))
}

impl Login {
    /// Logs in, and checks that the host's agent accepts a connection.
    fn start(address: &Address, timeout: Option<u32>, prompts: Prompts) -> Result<Self, HostError> {
        let (process, link, greeting) = ssh::log_in(address, timeout, prompts)?;
        let session = Session::start(link, process)
            .map_err(|error| HostError::new(format!("cannot start a session with {address}: {error}"), ""))?;
        let login = Self { address: address.clone(), greeting, session };
        login.open()?;
        Ok(login)
    }

    fn open(&self) -> Result<UnixStream, HostError> {
        self.session.open().map_err(|error| self.explain(error))
    }

    fn explain(&self, error: OpenError) -> HostError {
        let address = &self.address;
        let wire::Greeting { user, socket } = &self.greeting;
        match error {
            OpenError::Lost => HostError::new(format!("lost the connection to {address}"), "run the command again"),
            OpenError::Local(error) => HostError::new(format!("cannot open a stream to {address}: {error}"), ""),
            OpenError::Refused(refusal) if refusal.is_denied => HostError::new(
                format!("{address}: the user {user} may not open {socket}"),
                format!("log in as root or as a member of the socket's group, or use '{}'", address.with_sudo()),
            ),
            OpenError::Refused(refusal) => HostError::new(
                format!("{address}: no agent answers at {socket}: {}", refusal.error),
                format!("start the agent there, or name its data directory: {address}/DIR"),
            ),
        }
    }
}

/// Spawns a thread that receives no signals. `exec` and `top` wait for signals on a thread of their own, which works
/// only if all other threads block them.
fn spawn_without_signals(work: impl FnOnce() + Send + 'static) -> std::io::Result<()> {
    use nix::sys::signal::{SigSet, SigmaskHow};

    let before = SigSet::all().thread_swap_mask(SigmaskHow::SIG_BLOCK)?;
    let spawned = std::thread::Builder::new().name("remote".to_owned()).spawn(work);
    before.thread_set_mask()?;
    spawned.map(drop)
}
