//! The guards of containers that may run only under a lease, as their agent sees them.
//!
//! A guard is a process of its own ([`crate::keeper::guard`]) that kills the container at the end of the lease, whatever agent and
//! engine do then. It watches before the engine is asked to start the container, so there is no moment at which that runs and
//! nobody would end it. A running container without a guard is ended by whoever finds it so.

use std::path::{Path, PathBuf};
use std::time::Duration;
use std::{fs, io};

use dunlin_core::contract::StartFailure;
use dunlin_core::lease::terms::{HELD, KILL};
use dunlin_gossip::time::Instant;
use futures_util::future::join_all;
use nix::errno::Errno;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use tokio::net::UnixStream;
use tokio::time::{sleep, timeout};

use crate::driver::files::make_private;
use crate::driver::process;
use crate::driver::process::link::{Link, try_lock};
use crate::driver::process::runner::blocking;
use crate::host::clock;
use crate::keeper::guard::{GUARD, GuardSpec};
use crate::keeper::proto::{Ask, Say, Status};
use crate::keeper::{reap, record};

/// A guard answers within this, or there is none.
const PATIENCE: Duration = Duration::from_secs(5);

/// The guards of one node.
#[derive(Debug)]
pub(in crate::driver) struct Guards {
    /// Has a directory for each guard, called as its container's id.
    root: PathBuf,
    /// The program that has the `keep` subcommand.
    keeper: PathBuf,
    /// The engine's address.
    engine: String,
}

/// What a container may run under, and who sees to that.
#[derive(Debug)]
pub(in crate::driver) struct Lease {
    until: Instant,
    /// None before the start, and once it is gone.
    guard: Option<Link>,
}

/// Why a container may not run here under a lease.
pub(in crate::driver) fn out_of_reach() -> StartFailure {
    let text = "partition: majority needs an agent that can kill what its container engine runs: let it run as root, on the \
                engine's own host";
    StartFailure::Other(text.to_owned())
}

impl Guards {
    pub(in crate::driver) fn new(data_dir: &Path, keeper: PathBuf, engine: String) -> io::Result<Self> {
        let root = std::path::absolute(data_dir)?.join("guards");
        make_private(&root)?;
        for dir in fs::read_dir(&root)?.flatten().map(|entry| entry.path()) {
            // What a guard left that was killed, perhaps its container too. The others take theirs along.
            if let Ok(Some(_lock)) = try_lock(&dir) {
                reap::kill_container(&container(&dir));
                let _next_time = fs::remove_dir_all(&dir);
            }
        }
        Ok(Self { root, keeper, engine })
    }

    /// Sets a guard over a container that was not started yet. Once this is back it watches.
    pub(in crate::driver) async fn set(&self, container: &str, lease: &mut Lease) -> Result<(), StartFailure> {
        if !self.is_in_reach().await {
            return Err(out_of_reach());
        }
        let (dir, keeper) = (self.root.join(container), self.keeper.display());
        let (made, spec) = (dir.clone(), GuardSpec::new(container.to_owned(), lease.until.as_nanos()));
        let prepared = blocking(move || {
            make_private(&made)?;
            let lock = try_lock(&made)?.ok_or_else(|| io::Error::other("another guard has it"))?;
            record::write(&made, GUARD, &spec)?;
            Ok(lock)
        });
        let failure = match prepared.await.and_then(|lock| process::spawn(&self.keeper, "--guard", &dir, lock)) {
            Err(error) => format!("its guard {keeper} could not be started: {}: {error}", dir.display()),
            Ok(mut guard) => match timeout(PATIENCE, guard.next()).await {
                Ok(Some(Say::Status(_))) => {
                    lease.guard = Some(guard);
                    return Ok(());
                }
                Ok(Some(Say::Failed(text))) => text,
                Ok(Some(Say::Exited(_)) | None) => format!("its guard {keeper} ended at once: see {}", dir.display()),
                Err(_) => format!("its guard {keeper} did not answer within {PATIENCE:?}"),
            },
        };
        Err(StartFailure::Other(failure))
    }

    /// The lease of a container that runs, if its guard lives and has it in sight.
    pub(in crate::driver) async fn find(&self, container: &str) -> Option<Lease> {
        let mut guard = Link::connect(&self.root.join(container)).await.ok()?;
        match timeout(PATIENCE, guard.next()).await.ok()?? {
            Say::Status(Status { pid: 1.., lease: Some(until), .. }) => {
                Some(Lease { until: Instant::from_nanos(until), guard: Some(guard) })
            }
            Say::Status(_) | Say::Exited(_) | Say::Failed(_) => None,
        }
    }

    /// Ends every container that has a guard, because the engine does not tell which of them run. Comes back once none does, at the
    /// latest when the last lease that an earlier agent can have passed on is over.
    pub(in crate::driver) async fn end_all(&self) {
        let root = self.root.clone();
        let dirs = blocking(move || Ok(fs::read_dir(root)?.flatten().map(|entry| entry.path()).collect::<Vec<_>>()));
        let ended = join_all(dirs.await.unwrap_or_default().into_iter().map(end));
        let _in_time = timeout(HELD + KILL, ended).await;
    }

    /// False if whoever serves the engine's socket cannot be seen or signalled from here: no more can its containers.
    async fn is_in_reach(&self) -> bool {
        let socket = UnixStream::connect(self.engine.trim_start_matches("unix://")).await;
        match socket.and_then(|socket| socket.peer_cred()).ok().and_then(|owner| owner.pid()) {
            // In another pid namespace.
            Some(0) => false,
            Some(pid) => kill(Pid::from_raw(pid), None) != Err(Errno::EPERM),
            // It does not answer: the start will tell.
            None => true,
        }
    }
}

impl Lease {
    pub(in crate::driver) const fn new(until: Instant) -> Self {
        Self { until, guard: None }
    }

    /// It ends then, and no earlier than it would.
    pub(in crate::driver) async fn extend(&mut self, until: Instant) {
        self.until = self.until.max(until);
        if let Some(guard) = &mut self.guard {
            // One that cannot be reached kills at the end that it knows.
            let _reached = guard.ask(Ask::Extend { until: self.until.as_nanos() }).await;
        }
    }

    /// Waits until its guard has killed what there is.
    pub(in crate::driver) async fn run_out(&self) {
        sleep(self.until.since(clock::now()) + KILL).await;
    }

    /// The container has ended for good: so does its guard.
    pub(in crate::driver) async fn over(&mut self) {
        let Some(mut guard) = self.guard.take() else { return };
        let ended = async {
            if guard.ask(Ask::Kill).await.is_ok() {
                while guard.next().await.is_some() {}
            }
        };
        // One that does not hear ends by itself after its lease.
        let _heard = timeout(PATIENCE, ended).await;
    }
}

/// The container whose guard has this directory.
fn container(dir: &Path) -> String {
    dir.file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// Has a guard kill its container, and all that the engine may start of it later. Comes back once nothing of it runs.
async fn end(dir: PathBuf) {
    if let Ok(mut guard) = Link::connect(&dir).await
        && guard.ask(Ask::Stop { signal: Signal::SIGKILL as i32, grace_ms: 0 }).await.is_ok()
    {
        // Its first word is from before it was asked.
        while !matches!(guard.next().await, None | Some(Say::Status(Status { stopping: true, pid: 0, .. }))) {}
    }
    // It may have been killed itself.
    kill_now(&container(&dir)).await;
}

/// Comes back once the guard of a lease is gone. May be dropped at any await.
pub(in crate::driver) async fn gone(lease: &mut Option<Lease>) {
    let Some(Lease { guard: Some(guard), .. }) = lease else { return std::future::pending().await };
    while guard.next().await.is_some() {}
    *lease = None;
}

/// Kills a container as its guard would.
pub(in crate::driver) async fn kill_now(container: &str) {
    let container = container.to_owned();
    // The engine is asked as well.
    let _whether_it_ran = blocking(move || Ok(reap::kill_container(&container))).await;
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;

    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::UnixListener;

    use super::*;
    use crate::keeper::proto::Word;
    use crate::keeper::record::CONTROL;

    /// A guard that says this when it is told to end its container.
    async fn told(listener: &UnixListener, pid: u32) -> UnixStream {
        let status = |stopping| Say::Status(Status { stopping, pid, start: 1, lease: Some(u64::MAX) }).to_frame();
        let mut agent = listener.accept().await.unwrap().0;
        agent.write_all(&status(false)).await.unwrap();
        let expected = Ask::Stop { signal: 9, grace_ms: 0 }.to_frame();
        let mut asked = vec![0; expected.len()];
        agent.read_exact(&mut asked).await.unwrap();
        assert_eq!(asked, expected);
        agent.write_all(&status(true)).await.unwrap();
        agent
    }

    #[tokio::test]
    async fn without_an_engine_all_that_has_a_guard_has_ended_before_it_is_told() {
        let dir = tempfile::tempdir().unwrap();
        let guards = Guards::new(dir.path(), PathBuf::new(), String::new()).unwrap();
        let listen = |name: &str| {
            fs::create_dir(guards.root.join(name)).unwrap();
            UnixListener::bind(guards.root.join(name).join(CONTROL)).unwrap()
        };
        let (running, waiting) = (listen("a"), listen("b"));
        let has_ended = Cell::new(false);
        let agent = async {
            guards.end_all().await;
            assert!(has_ended.get());
        };
        let of_running = async {
            let agent = told(&running, 7).await;
            tokio::task::yield_now().await;
            has_ended.set(true);
            drop(agent);
        };
        // Nothing was started yet: this one stays, and nobody waits for that.
        let ((), (), _stays) = tokio::join!(agent, of_running, told(&waiting, 0));
    }
}
