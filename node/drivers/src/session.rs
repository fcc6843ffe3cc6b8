//! Runs `dunlin exec` commands inside allocations, and connects each to its client until one of the two ends.
//!
//! In a process allocation, a command runs as if the process had started it: with its environment, directory, mounts,
//! user and control groups. The groups apply the replica's limits, and kill the command when the replica exits or its
//! lease expires. In a container, the engine runs the command ([`exec`](super::container::exec)).
//!
//! This module never blocks the agent's loop, and no command outlives the agent.

use std::collections::BTreeMap;
use std::fs::File;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::{Pin, pin};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io};

use dunlin_core::contract::Operation;
use dunlin_gossip::model::{AllocId, DriverKind};
use futures_util::StreamExt as _;
use futures_util::stream::{self, Stream};
use nix::errno::Errno;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::{Pid, setsid};
use tokio::io::{AsyncReadExt as _, AsyncWrite};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{interval, sleep, timeout};

use crate::Drivers;
use crate::blocking::blocking;
use crate::cgroup::CgroupJoiner;
use crate::files::{AllocDirs, ProcessAttempt};
use crate::keeper::reap::signal_group;
use crate::keeper::record::{self, Identity, STARTED, StartRecord};
use crate::keeper::{RunAs, mounts};
use crate::probe::{self, KillGroupOnDrop};
use crate::process::terminal::{self, Ends, TerminalSize};

/// The maximum number of concurrent commands on a node. Further ones are refused.
pub(crate) const MAX_SESSIONS: usize = 64;
/// The number of output frames that are buffered for a slow client.
const QUEUE: usize = 4;
/// Bytes of a command's output per read.
const CHUNK: usize = 16 * 1024;
/// How often to check that the replica is still alive.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// After a command has exited, a pause this long ends its output. Its background children may keep the pipe open.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(100);
/// How long a command has to exit by itself after its client has disconnected.
const HANGUP_GRACE: Duration = Duration::from_secs(2);
/// The exit codes that shells use for a program that is not executable, and for a missing one.
const CANNOT_RUN: u8 = 126;
const NOT_FOUND: u8 = 127;
/// The default TERM of a command with a terminal, as in Docker.
const TERM: &str = "xterm";
/// The error for an allocation that is not running.
pub(crate) const NOT_RUNNING: &str = "its replica does not run there now; dunlin ps";
/// The error for a command in a paused container.
const PAUSED: &str = "its container is paused, because its host reaches no majority; see `dunlin volume ls`";
/// The error for an operation on a process.
const NO_CONTAINER: &str = "it is a process of its host, and has no container";
/// The error for a leased process without control groups: its keeper could not kill the command.
const NEEDS_CGROUPS: &str =
    "a command could outlive its replica's lease, as that node has no control groups; run its agent as root";

/// A command to run inside an allocation.
#[derive(Default)]
#[expect(missing_debug_implementations, reason = "arguments and environments hold secrets")]
pub struct ExecCommand {
    /// The id of a running allocation.
    pub allocation: String,
    /// Program and arguments.
    pub command: Vec<String>,
    /// Environment variables to add to those of the replica.
    pub environment: BTreeMap<String, String>,
    /// The user to run as, `USER[:GROUP]`. Defaults to the replica's user.
    pub user: Option<String>,
    /// The working directory. Defaults to the replica's working directory.
    pub working_dir: Option<String>,
    /// The size of the command's terminal. Without it, the command gets no terminal.
    pub terminal: Option<TerminalSize>,
    /// An operation on the allocation's container, instead of `command`.
    pub operation: Option<Operation>,
}

/// A piece of a command's output, or its end.
#[derive(Debug)]
pub enum ExecOutput {
    /// Standard output.
    Stdout(Vec<u8>),
    /// Standard error, if the command has no terminal.
    Stderr(Vec<u8>),
    /// The command has exited.
    Ended {
        /// The exit code, or 128 plus the signal number if a signal killed the command.
        code: u8,
        /// An explanation beyond the exit code; may be empty.
        why: String,
    },
}

/// A command's standard input.
pub(crate) type Input = Pin<Box<dyn AsyncWrite + Send>>;

/// The channels between a command's task and its client.
pub(crate) struct Client {
    /// Carries the command's output. Closed once the client has disconnected.
    pub(crate) frames: mpsc::Sender<ExecOutput>,
    /// The size of the client's terminal.
    pub(crate) size: watch::Receiver<TerminalSize>,
    _permit: OwnedSemaphorePermit,
}

/// A running command. Dropping it kills the command.
pub struct RunningCommand {
    /// The command's standard input.
    pub input: Input,
    /// Resizes the command's terminal.
    pub size: watch::Sender<TerminalSize>,
    /// The command's output, up to [`ExecOutput::Ended`].
    pub output: mpsc::Receiver<ExecOutput>,
}

impl fmt::Debug for RunningCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RunningCommand").finish_non_exhaustive()
    }
}

impl Drivers {
    /// Runs a command inside an allocation.
    pub async fn exec(&self, mut request: ExecCommand) -> Result<RunningCommand, String> {
        let shared = &self.shared;
        let full = |_| format!("{MAX_SESSIONS} commands of `dunlin exec` run there already; end some");
        let permit = Arc::clone(&shared.sessions).try_acquire_owned().map_err(full)?;
        let mut is_open = shared.is_open.subscribe();
        // The allocation's driver is unknown until adoption is complete.
        if is_open.wait_for(|is_open| *is_open).await.is_err() {
            return Err(NOT_RUNNING.to_owned());
        }
        let alloc = AllocId::parse(&request.allocation).ok_or(NOT_RUNNING)?;
        let kind = shared.table.lock().kind(alloc);
        let (frames, mut receiver) = mpsc::channel(QUEUE);
        if kind != Some(DriverKind::Exec)
            && matches!(request.operation, None | Some(Operation::Attach | Operation::Upload { .. }))
        {
            if shared.engine.pauses.is_paused(alloc) {
                return Err(PAUSED.to_owned());
            }
            receiver = shared.engine.pauses.relay(alloc, receiver);
        }
        let (resize, size) = watch::channel(request.terminal.unwrap_or_default());
        let client = Client { frames, size, _permit: permit };
        let input = match (kind, request.operation.take()) {
            (Some(DriverKind::Exec), Some(_)) => return Err(NO_CONTAINER.to_owned()),
            // A client may attach before the driver has been told to start the allocation.
            (_, Some(operation)) => shared.engine.operate(alloc, operation, client),
            (Some(DriverKind::Docker), None) => shared.engine.exec(alloc, request, client).await?,
            (Some(DriverKind::Exec), None) => exec_in_process(shared.exec.dirs.clone(), alloc, request, client).await?,
            (None, None) => return Err(NOT_RUNNING.to_owned()),
        };
        Ok(RunningCommand { input, size: resize, output: receiver })
    }

    /// At shutdown, waits briefly for commands in containers to be killed. Their clients are gone, and no later agent
    /// would kill them.
    pub async fn wait_for_sessions(&self) {
        let all = u32::try_from(MAX_SESSIONS).unwrap_or(u32::MAX);
        let _in_time = timeout(HANGUP_GRACE, self.shared.sessions.acquire_many(all)).await;
    }
}

/// The running process whose context a command joins.
struct ExecTarget {
    found: ProcessAttempt,
    mounts: Option<File>,
    main: Identity,
    joiner: CgroupJoiner,
}

impl ExecTarget {
    /// Blocks on disk I/O and on the host's user database.
    fn find(dirs: &AllocDirs, alloc: AllocId, request: &ExecCommand) -> Result<Self, String> {
        let mut found = dirs.find(alloc).ok_or(NOT_RUNNING)?;
        let dir = dirs.attempt(alloc, found.attempt);
        let started: Option<StartRecord> = record::read(&dir, STARTED).map_err(|error| error.to_string())?;
        let main = started.map(|started| started.workload).filter(Identity::is_alive).ok_or(NOT_RUNNING)?;
        let spec = &mut found.spec;
        if let Some(user) = &request.user {
            let (user, home) = RunAs::find(user)?;
            spec.user = user;
            spec.environment.insert("HOME".to_owned(), home.display().to_string());
        }
        if request.terminal.is_some() {
            spec.environment.entry("TERM".to_owned()).or_insert_with(|| TERM.to_owned());
        }
        spec.environment.extend(request.environment.clone());
        if let Some(dir) = &request.working_dir {
            spec.working_dir = spec.working_dir.join(dir);
            if !spec.working_dir.is_dir() {
                return Err(format!("there is no directory {} on its node", spec.working_dir.display()));
            }
        }
        let is_leased = spec.lease.is_some();
        if is_leased && spec.cgroups.is_empty() {
            return Err(NEEDS_CGROUPS.to_owned());
        }
        let joiner = CgroupJoiner::open(&spec.cgroups, spec.cgroups_required || is_leased)?;
        Ok(Self { found, mounts: mounts::open_namespace(&dir), main, joiner })
    }
}

/// Runs a command in the context of an allocation's process.
async fn exec_in_process(
    dirs: AllocDirs,
    alloc: AllocId,
    request: ExecCommand,
    client: Client,
) -> Result<Input, String> {
    let find = move || Ok(ExecTarget::find(&dirs, alloc, &request).map(|target| (target, request)));
    let (target, request) = blocking(find).await.map_err(|error| error.to_string()).flatten()?;
    let ExecTarget { found, mounts, main, joiner } = target;
    let user = found.spec.user.as_ref();
    let ends = terminal::open(request.terminal, user);
    let (ends, [stdin, stdout, stderr]) = ends.map_err(|error| format!("it gets no terminal or pipes: {error}"))?;
    let mut command = probe::command_in_context(&request.command, &found, mounts.as_ref())?;
    command.stdin(stdin).stdout(stdout).stderr(stderr);
    set_up_child(&mut command, joiner, user, request.terminal.is_some());
    let spawned = command.spawn();
    // Close our copies of the command's ends, or its output would never reach end of file.
    drop(command);
    let Ends { input, output, errors, terminal } = ends;
    match spawned {
        Ok(child) => {
            tokio::spawn(forward_output(child, output, errors, terminal, main, client));
        }
        Err(error) => {
            let code = if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN };
            let why = format!("{}: {error}", request.command.first().map_or("", String::as_str));
            // The channel has room, since this is the first frame.
            let _sent = client.frames.try_send(ExecOutput::Ended { code, why });
        }
    }
    Ok(Box::pin(input))
}

/// Sets up the command's session, terminal, control groups and user between fork and exec.
fn set_up_child(command: &mut Command, joiner: CgroupJoiner, user: Option<&RunAs>, has_terminal: bool) {
    let switch_user = user.map(RunAs::switch_hook);
    // SAFETY: the closure makes only system calls on prepared data, without allocating or locking.
    unsafe {
        command.pre_exec(move || {
            setsid()?;
            if has_terminal {
                // Make it the controlling terminal, so that Ctrl-C and hangup reach the command.
                Errno::result(libc::ioctl(libc::STDIN_FILENO, libc::TIOCSCTTY, 0))?;
            }
            joiner.enter()?;
            // Do not pass on inherited descriptors. Old kernels lack this call, and glibc 2.31 its wrapper.
            let _closed = libc::syscall(libc::SYS_close_range, 3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC);
            switch_user.as_ref().map_or(Ok(()), |switch| switch())?;
            // Set this last: switching users clears it. It tracks the parent thread, which lasts until the agent exits.
            Ok(set_pdeathsig(Signal::SIGKILL)?)
        });
    }
}

/// Forwards a command's output until it has exited or its client has disconnected.
async fn forward_output(
    mut child: Child,
    output: pipe::Receiver,
    errors: Option<pipe::Receiver>,
    terminal: Option<File>,
    main: Identity,
    client: Client,
) {
    let Client { frames, mut size, _permit: permit } = client;
    let leader = child.id();
    // Kills the process group on every return path. The child is reaped only afterwards, so its id is not reused.
    let group = KillGroupOnDrop(leader);
    let signal = |signal| {
        if let Some(leader) = leader {
            signal_group(leader, Some(signal));
        }
    };
    let chunks = stream::select(read_chunks(Some(output), ExecOutput::Stdout), read_chunks(errors, ExecOutput::Stderr));
    let mut chunks = pin!(chunks);
    let mut end = pin!(wait_for_exit(leader));
    let mut polls = interval(POLL_INTERVAL);
    let mut is_silent = false;
    let mut has_ended = false;
    while !(is_silent && has_ended) {
        let time_limit = if has_ended { DRAIN_TIMEOUT } else { Duration::MAX };
        tokio::select! {
            has_more = forward_chunk(&mut chunks, &frames, time_limit), if !is_silent => is_silent = !has_more,
            () = &mut end, if !has_ended => has_ended = true,
            Ok(()) = size.changed() => {
                let size = *size.borrow_and_update();
                // Fails only if the command has just exited.
                let _gone = terminal.as_ref().map(|terminal| terminal::resize(terminal, size));
            }
            () = frames.closed() => break,
            // Without control groups, nothing else kills the command when its replica exits.
            _ = polls.tick() => if !main.is_alive() { signal(Signal::SIGKILL) },
        }
    }
    if has_ended {
        drop(group);
        // Fails only if the client has disconnected.
        let _gone = frames.send(final_frame(child.wait().await, &main)).await;
    } else {
        signal(Signal::SIGHUP);
        // Release the permit, so that a stopping agent does not wait: other nodes take over its work after a second.
        drop(permit);
        let _in_time = timeout(HANGUP_GRACE, end).await;
    }
}

/// Waits until a child has exited, without reaping it.
async fn wait_for_exit(child: Option<u32>) {
    let Some(child) = child.and_then(|child| i32::try_from(child).ok()) else { return };
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    let mut ends = signal(SignalKind::child());
    // Death by a signal that `nix` cannot name is returned as an error, which also ends the loop.
    while waitid(Id::Pid(Pid::from_raw(child)), flags) == Ok(WaitStatus::StillAlive) {
        match &mut ends {
            Ok(ends) => {
                let _signalled = ends.recv().await;
            }
            Err(_) => sleep(DRAIN_TIMEOUT).await,
        }
    }
}

/// Forwards the next chunk of output. Returns false if none arrives in time or the client is gone. It reads only once
/// the channel has room, so a slow client loses nothing and blocks only its own command.
async fn forward_chunk(
    mut chunks: impl Stream<Item = ExecOutput> + Unpin,
    frames: &mpsc::Sender<ExecOutput>,
    time_limit: Duration,
) -> bool {
    let Ok(room) = frames.reserve().await else { return false };
    match timeout(time_limit, chunks.next()).await {
        Ok(Some(piece)) => {
            room.send(piece);
            true
        }
        Ok(None) | Err(_) => false,
    }
}

/// Streams the output of a pipe or a terminal. An error ends the stream, since a terminal has no end of file.
fn read_chunks(
    from: Option<pipe::Receiver>,
    frame: fn(Vec<u8>) -> ExecOutput,
) -> impl Stream<Item = ExecOutput> + Send {
    stream::unfold(from, move |from| async move {
        let mut from = from?;
        let mut piece = vec![0; CHUNK];
        let count = from.read(&mut piece).await.ok().filter(|count| *count > 0)?;
        piece.truncate(count);
        Some((frame(piece), Some(from)))
    })
}

fn final_frame(status: io::Result<ExitStatus>, main: &Identity) -> ExecOutput {
    let status = match status {
        Ok(status) => status,
        Err(error) => return ExecOutput::Ended { code: 1, why: error.to_string() },
    };
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    let is_its_end = status.signal() == Some(libc::SIGKILL) && !main.is_alive();
    exit_frame(code.map(i64::from), is_its_end)
}

/// Builds the exit frame of a command. `with_replica` means that it was killed because its replica exited.
pub(crate) fn exit_frame(code: Option<i64>, with_replica: bool) -> ExecOutput {
    let why = if with_replica { "its replica has ended, and the command with it" } else { "" };
    ExecOutput::Ended { code: code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1), why: why.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsRawFd as _;

    use dunlin_gossip::id::{ClusterId, NodeId};
    use nix::fcntl::{FcntlArg, FdFlag, fcntl};
    use tokio::sync::Semaphore;

    use super::*;
    use crate::keeper::record::{KeepSpec, ProcStat, SPEC};

    #[tokio::test]
    async fn exited_child_keeps_its_pid_until_reaped() {
        let mut child = Command::new("true").spawn().unwrap();
        let number = child.id().unwrap();
        wait_for_exit(Some(number)).await;
        assert!(ProcStat::read(number).unwrap().is_dead(), "it is a zombie");
        assert!(child.wait().await.unwrap().success());
    }

    /// Starts a shell script with one of these permits. Returns its process id and the client's ends of the channels.
    fn start_script(
        script: &str,
        permits: &Arc<Semaphore>,
    ) -> (u32, watch::Sender<TerminalSize>, mpsc::Receiver<ExecOutput>) {
        let (Ends { output, errors, terminal, .. }, [stdin, stdout, stderr]) = terminal::open(None, None).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdin(stdin).stdout(stdout).stderr(stderr);
        set_up_child(&mut command, CgroupJoiner::open(&[], false).unwrap(), None, false);
        let child = command.spawn().unwrap();
        drop(command);
        let leader = child.id().unwrap();
        let main = Identity::of(std::process::id()).unwrap();
        let (frames, receiver) = mpsc::channel(1);
        let (resize, size) = watch::channel(TerminalSize::default());
        let client = Client { frames, size, _permit: Arc::clone(permits).try_acquire_owned().unwrap() };
        tokio::spawn(forward_output(child, output, errors, terminal, main, client));
        (leader, resize, receiver)
    }

    #[tokio::test]
    async fn slow_client_loses_no_output() {
        // This much fits into a pipe.
        let script = "head -c 60000 /dev/zero; exit 3";
        let (leader, _terminal, mut receiver) = start_script(script, &Arc::new(Semaphore::new(1)));
        wait_for_exit(Some(leader)).await;
        // Wait longer than the drain timeout.
        sleep(DRAIN_TIMEOUT * 3).await;
        let mut heard = 0;
        let code = loop {
            match receiver.recv().await.unwrap() {
                ExecOutput::Stdout(piece) => heard += piece.len(),
                ExecOutput::Ended { code, .. } => break code,
                ExecOutput::Stderr(piece) => panic!("on standard error: {piece:?}"),
            }
        };
        assert_eq!((heard, code), (60_000, 3));
    }

    #[tokio::test]
    async fn command_that_ignores_hangup_does_not_block_shutdown() {
        let permits = Arc::new(Semaphore::new(1));
        let (leader, _terminal, mut receiver) = start_script("trap '' HUP; echo; exec sleep 1000", &permits);
        receiver.recv().await.unwrap();
        drop(receiver);
        let _permit = permits.acquire().await.unwrap();
        assert!(timeout(DRAIN_TIMEOUT, wait_for_exit(Some(leader))).await.is_err(), "it still gets its grace period");
    }

    #[tokio::test]
    async fn command_does_not_inherit_agent_descriptors() {
        let file = File::open("/").unwrap();
        fcntl(&file, FcntlArg::F_SETFD(FdFlag::empty())).unwrap();
        let mut command = Command::new("test");
        command.args(["!", "-e", &format!("/proc/self/fd/{}", file.as_raw_fd())]);
        set_up_child(&mut command, CgroupJoiner::open(&[], false).unwrap(), None, false);
        assert!(command.status().await.unwrap().success());
    }

    #[test]
    fn exec_in_leased_process_is_refused_without_cgroups() {
        let dir = tempfile::tempdir().unwrap();
        let dirs = AllocDirs::new(dir.path(), ClusterId([1; 16]), NodeId([2; 16])).unwrap();
        let alloc = AllocId(7);
        let (cluster, node) = dirs.owner();
        let attempt = dirs.make(alloc, 1).unwrap();
        let me = Identity::of(std::process::id()).unwrap();
        record::write(&attempt, STARTED, &StartRecord { version: 1, keeper: me.clone(), workload: me }).unwrap();
        let mut spec = KeepSpec {
            version: 1,
            cluster,
            node,
            alloc: alloc.to_string(),
            attempt: 1,
            replica: "s/a.1".to_owned(),
            argv: vec!["a".to_owned()],
            working_dir: "/".into(),
            environment: BTreeMap::new(),
            log: dirs.log(alloc),
            log_max_bytes: 0,
            cgroups: Vec::new(),
            cgroups_required: false,
            stop_signal: libc::SIGTERM,
            stop_grace_ms: 0,
            lease: None,
            user: None,
            open_files: None,
        };
        let request = ExecCommand::default();
        for (lease, refused) in [(None, None), (Some(7), Some(NEEDS_CGROUPS))] {
            spec.lease = lease;
            record::write(&attempt, SPEC, &spec).unwrap();
            assert_eq!(ExecTarget::find(&dirs, alloc, &request).err().as_deref(), refused);
        }
    }
}
