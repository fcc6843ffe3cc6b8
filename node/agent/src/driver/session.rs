//! Commands that people run inside allocations (`dunlin exec`), each with a client for as long as both want.
//!
//! Beside a process one runs as if the process had started it: with its environment, directory, mounts and user, and in
//! its control groups, whose limits hold for it and which end it with the replica, or with the replica's lease. In a
//! container it is the engine's to run ([`exec`](super::container::exec)).
//!
//! Never here: a wait of the agent's loop, or anything that outlives the agent. A command ends with it.

use std::fs::File;
use std::io;
use std::os::unix::process::ExitStatusExt as _;
use std::pin::{Pin, pin};
use std::process::ExitStatus;
use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::model::{AllocId, DriverKind};
use futures_util::StreamExt as _;
use futures_util::stream::{self, Stream};
use nix::errno::Errno;
use nix::sys::prctl::set_pdeathsig;
use nix::sys::signal::Signal;
use nix::sys::wait::{Id, WaitPidFlag, WaitStatus, waitid};
use nix::unistd::{Pid, setsid};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::unix::pipe;
use tokio::process::{Child, Command};
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::{OwnedSemaphorePermit, mpsc, watch};
use tokio::time::{interval, sleep, timeout};

use super::Drivers;
use super::cgroup::Entrance;
use super::files::{Found, Place};
use super::probe::{self, Group};
use super::process::runner::blocking;
use super::process::terminal::{self, Ends};
use crate::api::session::{ExecBody, Frame, Size};
use crate::keeper::reap::signal_group;
use crate::keeper::record::{self, Identity, STARTED, Started};
use crate::keeper::{RunAs, mounts};

/// Commands of clients that run on a node at a time; the next one is refused.
pub(super) const MAX_SESSIONS: usize = 64;
/// Words of a command on their way to a client that is slow.
const QUEUE: usize = 4;
/// Read of a command's output at a time.
const PIECE: usize = 16 * 1024;
/// How often it is looked whether client and replica are still there, where nothing else says so.
const LOOK: Duration = Duration::from_secs(5);
/// Once a command has ended, output that is still on its way comes with pauses shorter than this. What it has left
/// running may hold it open for ever.
const LAST_WORDS: Duration = Duration::from_millis(100);
/// For a command to end by itself once its client has gone.
const HANG_UP: Duration = Duration::from_secs(2);
/// Exit codes of shells for what is there and cannot be run, and for what is not there.
const CANNOT_RUN: u8 = 126;
const NOT_FOUND: u8 = 127;
/// What a command gets as TERM with its terminal, as in Docker.
const TERM: &str = "xterm";
/// Why there is nothing beside which a command could run.
pub(super) const GONE: &str = "its replica does not run there now; dunlin ps";
/// Why nothing runs beside what has a lease and no control groups: its keeper ends what is its own or in these.
const OUTLIVES: &str =
    "a command could outlive its replica's lease, as that node has no control groups; run its agent as root";

/// What a command reads.
pub(super) type Input = Pin<Box<dyn AsyncWrite + Send>>;

/// What the task of a command has of its client.
pub(super) struct Client {
    /// For what the command says; closed once the client has gone.
    pub(super) says: mpsc::Sender<Frame>,
    /// The client's terminal.
    pub(super) size: watch::Receiver<Size>,
    _place: OwnedSemaphorePermit,
}

/// A command that runs. Whoever drops it ends it.
pub(crate) struct Running {
    input: Input,
    size: watch::Sender<Size>,
    says: mpsc::Receiver<Frame>,
}

impl Drivers {
    /// Runs a command inside an allocation.
    pub(crate) async fn exec(&self, asked: ExecBody) -> Result<Running, String> {
        let shared = &self.shared;
        let full = |_| format!("{MAX_SESSIONS} commands of `dunlin exec` run there already; end some");
        let place = Arc::clone(&shared.sessions).try_acquire_owned().map_err(full)?;
        let mut is_open = shared.is_open.subscribe();
        // Until then nobody knows what runs it.
        if is_open.wait_for(|is_open| *is_open).await.is_err() {
            return Err(GONE.to_owned());
        }
        let alloc = AllocId::parse(&asked.allocation).ok_or(GONE)?;
        let kind = shared.books().kind(alloc);
        let (says, hears) = mpsc::channel(QUEUE);
        let (resize, size) = watch::channel(asked.terminal.unwrap_or_default());
        let client = Client { says, size, _place: place };
        let input = match kind {
            Some(DriverKind::Docker) => shared.engine.exec(alloc, asked, client).await?,
            Some(DriverKind::Exec) => beside(shared.exec.place.clone(), alloc, asked, client).await?,
            None => return Err(GONE.to_owned()),
        };
        Ok(Running { input, size: resize, says: hears })
    }

    /// Waits a moment for the end of commands in containers. The clients of an agent that ends have gone, and nobody
    /// after it ends these.
    pub(crate) async fn hang_up(&self) {
        let all = u32::try_from(MAX_SESSIONS).unwrap_or(u32::MAX);
        let _in_time = timeout(HANG_UP, self.shared.sessions.acquire_many(all)).await;
    }
}

impl Running {
    /// Lets a client speak with it until one of the two ends.
    pub(crate) async fn serve(self, client: impl AsyncRead + Unpin, mut to: impl AsyncWrite + Unpin) -> io::Result<()> {
        let Self { input, size, mut says } = self;
        let tell = async {
            loop {
                let frame = match timeout(LOOK, says.recv()).await {
                    Ok(Some(frame)) => frame,
                    Ok(None) => return io::Result::Ok(()),
                    Err(_) => Frame::Alive,
                };
                to.write_all(&frame.into_bytes()).await?;
            }
        };
        tokio::select! {
            told = tell => told,
            () = hear(client, input, size) => Ok(()),
        }
    }
}

/// Passes on what a client says, until it goes.
async fn hear(mut client: impl AsyncRead + Unpin, input: Input, size: watch::Sender<Size>) {
    let mut input = Some(input);
    while let Ok(frame) = Frame::receive(&mut client).await {
        match frame {
            Frame::Input(bytes) => {
                let Some(mut open) = input.take() else { continue };
                if bytes.is_empty() {
                    // One that has ended needs no end of its input.
                    let _gone = open.shutdown().await;
                } else if open.write_all(&bytes).await.is_ok() {
                    input = Some(open);
                }
            }
            Frame::Size(new) => {
                size.send_replace(new);
            }
            // What only a command says.
            Frame::Alive | Frame::Output(_) | Frame::Errors(_) | Frame::Ended { .. } => {}
        }
    }
}

/// Beside what a command is to run.
struct Company {
    found: Found,
    mounts: Option<File>,
    main: Identity,
    entrance: Entrance,
}

impl Company {
    /// Waits for the disk, and for whoever knows the host's users.
    fn find(place: &Place, alloc: AllocId, asked: &ExecBody) -> Result<Self, String> {
        let mut found = place.find(alloc).ok_or(GONE)?;
        let dir = place.attempt(alloc, found.attempt);
        let started: Option<Started> = record::read(&dir, STARTED).map_err(|error| error.to_string())?;
        let main = started.map(|started| started.workload).filter(Identity::is_alive).ok_or(GONE)?;
        let spec = &mut found.spec;
        if let Some(user) = &asked.user {
            let (user, home) = RunAs::find(user)?;
            spec.user = user;
            spec.environment.insert("HOME".to_owned(), home.display().to_string());
        }
        if asked.terminal.is_some() {
            spec.environment.entry("TERM".to_owned()).or_insert_with(|| TERM.to_owned());
        }
        spec.environment.extend(asked.environment.clone());
        if let Some(dir) = &asked.working_dir {
            spec.working_dir = spec.working_dir.join(dir);
            if !spec.working_dir.is_dir() {
                return Err(format!("there is no directory {} on its node", spec.working_dir.display()));
            }
        }
        let is_leased = spec.lease.is_some();
        if is_leased && spec.cgroups.is_empty() {
            return Err(OUTLIVES.to_owned());
        }
        let entrance = Entrance::open(&spec.cgroups, spec.cgroups_required || is_leased)?;
        Ok(Self { found, mounts: mounts::of(&dir), main, entrance })
    }
}

/// Runs a command beside the process of an allocation.
async fn beside(place: Place, alloc: AllocId, asked: ExecBody, client: Client) -> Result<Input, String> {
    let find = move || Ok(Company::find(&place, alloc, &asked).map(|company| (company, asked)));
    let (company, asked) = blocking(find).await.map_err(|error| error.to_string()).flatten()?;
    let Company { found, mounts, main, entrance } = company;
    let user = found.spec.user.as_ref();
    let ends = terminal::open(asked.terminal, user);
    let (ends, [stdin, stdout, stderr]) = ends.map_err(|error| format!("it gets no terminal or pipes: {error}"))?;
    let mut command = probe::beside(&asked.command, &found, mounts.as_ref())?;
    command.stdin(stdin).stdout(stdout).stderr(stderr);
    settle(&mut command, entrance, user, asked.terminal.is_some());
    let begun = command.spawn();
    // With the ends that are not ours: what it says would have no end.
    drop(command);
    let Ends { input, output, errors, terminal } = ends;
    match begun {
        Ok(child) => drop(tokio::spawn(attend(child, (output, errors), terminal, main, client))),
        Err(error) => {
            let code = if error.kind() == io::ErrorKind::NotFound { NOT_FOUND } else { CANNOT_RUN };
            let why = format!("{}: {error}", asked.command.first().map_or("", String::as_str));
            // There is room: it is the first word.
            let _said = client.says.try_send(Frame::Ended { code, why });
        }
    }
    Ok(Box::pin(input))
}

/// What becomes of a process before it is the command.
fn settle(command: &mut Command, entrance: Entrance, user: Option<&RunAs>, has_terminal: bool) {
    let take_user = user.map(RunAs::taking);
    // SAFETY: between fork and exec it makes system calls only, with what was prepared here: no allocation, no lock.
    unsafe {
        command.pre_exec(move || {
            setsid()?;
            if has_terminal {
                // Of its session, so that Ctrl-C and hanging up reach it.
                Errno::result(libc::ioctl(libc::STDIN_FILENO, libc::TIOCSCTTY, 0))?;
            }
            entrance.enter()?;
            // What the agent was started with is not for others. Old kernels cannot.
            let _closed = libc::close_range(3, libc::c_uint::MAX, libc::CLOSE_RANGE_CLOEXEC as libc::c_int);
            take_user.as_ref().map_or(Ok(()), |take| take())?;
            // Last, since it is lost with the user. The agent's one thread is as old as the agent.
            Ok(set_pdeathsig(Signal::SIGKILL)?)
        });
    }
}

/// Passes on what a command says, until it has ended or its client has gone.
async fn attend(
    mut child: Child,
    (output, errors): (pipe::Receiver, Option<pipe::Receiver>),
    terminal: Option<File>,
    main: Identity,
    client: Client,
) {
    let Client { says, mut size, _place: place } = client;
    let leader = child.id();
    // Killed with all of its group when this ends, however it ends, and not reaped before: its number is its own.
    let group = Group(leader);
    let signal = |signal| leader.into_iter().for_each(|leader| signal_group(leader, Some(signal)));
    let said = stream::select(pieces(Some(output), Frame::Output), pieces(errors, Frame::Errors));
    let mut said = pin!(said);
    let mut end = pin!(end_of(leader));
    let (mut looks, mut is_silent, mut has_ended) = (interval(LOOK), false, false);
    while !(is_silent && has_ended) {
        let patience = if has_ended { LAST_WORDS } else { Duration::MAX };
        tokio::select! {
            goes_on = pass_on(&mut said, &says, patience), if !is_silent => is_silent = !goes_on,
            () = &mut end, if !has_ended => has_ended = true,
            Ok(()) = size.changed() => {
                let size = *size.borrow_and_update();
                // One that has just ended needs none.
                let _gone = terminal.as_ref().map(|terminal| terminal::resize(terminal, size));
            }
            () = says.closed() => break,
            // Without control groups nobody else ends it with its replica.
            _ = looks.tick() => if !main.is_alive() { signal(Signal::SIGKILL) },
        }
    }
    if has_ended {
        drop(group);
        // A client that has gone does not ask.
        let _gone = says.send(last_word(child.wait().await, &main)).await;
    } else {
        signal(Signal::SIGHUP);
        // An agent that ends does not wait for it, but kills it: others take its work over after a second.
        drop(place);
        let _in_time = timeout(HANG_UP, end).await;
    }
}

/// Until a child has ended. It is not reaped by that.
async fn end_of(child: Option<u32>) {
    let Some(child) = child.and_then(|child| i32::try_from(child).ok()) else { return };
    let flags = WaitPidFlag::WEXITED | WaitPidFlag::WNOHANG | WaitPidFlag::WNOWAIT;
    let mut ends = signal(SignalKind::child());
    // An end by a signal without a name is told as an error.
    while waitid(Id::Pid(Pid::from_raw(child)), flags) == Ok(WaitStatus::StillAlive) {
        match &mut ends {
            Ok(ends) => {
                let _told = ends.recv().await;
            }
            Err(_) => sleep(LAST_WORDS).await,
        }
    }
}

/// Passes on the next piece; false if there is none within this time, or nobody to hear it. Not read before there is room
/// for it: a client that is slow misses nothing, and holds up nothing but this.
async fn pass_on(mut said: impl Stream<Item = Frame> + Unpin, says: &mpsc::Sender<Frame>, patience: Duration) -> bool {
    let Ok(room) = says.reserve().await else { return false };
    match timeout(patience, said.next()).await {
        Ok(Some(piece)) => {
            room.send(piece);
            true
        }
        Ok(None) | Err(_) => false,
    }
}

/// What comes out of a pipe or a terminal, whose end is an error.
fn pieces(from: Option<pipe::Receiver>, frame: fn(Vec<u8>) -> Frame) -> impl Stream<Item = Frame> + Send {
    stream::unfold(from, move |from| async move {
        let mut from = from?;
        let mut piece = vec![0; PIECE];
        let count = from.read(&mut piece).await.ok().filter(|count| *count > 0)?;
        piece.truncate(count);
        Some((frame(piece), Some(from)))
    })
}

fn last_word(status: io::Result<ExitStatus>, main: &Identity) -> Frame {
    let status = match status {
        Ok(status) => status,
        Err(error) => return Frame::Ended { code: 1, why: error.to_string() },
    };
    let code = status.code().or_else(|| status.signal().map(|signal| 128 + signal));
    let is_its_end = status.signal() == Some(libc::SIGKILL) && !main.is_alive();
    ended(code.map(i64::from), is_its_end)
}

/// The last word about a command, which may have ended since its replica did.
pub(super) fn ended(code: Option<i64>, with_replica: bool) -> Frame {
    let why = if with_replica { "its replica has ended, and the command with it" } else { "" };
    Frame::Ended { code: code.and_then(|code| u8::try_from(code).ok()).unwrap_or(1), why: why.to_owned() }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::os::fd::AsRawFd as _;

    use dunlin_gossip::id::{ClusterId, NodeId};
    use nix::fcntl::{FcntlArg, FdFlag, fcntl};
    use tokio::sync::Semaphore;

    use super::*;
    use crate::keeper::record::{KeepSpec, ProcStat, SPEC};

    #[tokio::test]
    async fn who_has_ended_keeps_its_number_until_it_is_reaped() {
        let mut child = Command::new("true").spawn().unwrap();
        let number = child.id().unwrap();
        end_of(Some(number)).await;
        assert!(ProcStat::read(number).unwrap().is_dead(), "nobody else can have it");
        assert!(child.wait().await.unwrap().success());
    }

    /// A command of a shell that has a place among these: its number, and what a client has of it.
    fn begun(script: &str, places: &Arc<Semaphore>) -> (u32, watch::Sender<Size>, mpsc::Receiver<Frame>) {
        let (Ends { output, errors, terminal, .. }, [stdin, stdout, stderr]) = terminal::open(None, None).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", script]).stdin(stdin).stdout(stdout).stderr(stderr);
        settle(&mut command, Entrance::open(&[], false).unwrap(), None, false);
        let child = command.spawn().unwrap();
        drop(command);
        let (leader, main) = (child.id().unwrap(), Identity::of(std::process::id()).unwrap());
        let ((says, hears), (resize, size)) = (mpsc::channel(1), watch::channel(Size::default()));
        let client = Client { says, size, _place: Arc::clone(places).try_acquire_owned().unwrap() };
        tokio::spawn(attend(child, (output, errors), terminal, main, client));
        (leader, resize, hears)
    }

    #[tokio::test]
    async fn who_is_slow_to_listen_misses_nothing() {
        // A pipe has room for so much.
        let script = "head -c 60000 /dev/zero; exit 3";
        let (leader, _terminal, mut hears) = begun(script, &Arc::new(Semaphore::new(1)));
        end_of(Some(leader)).await;
        // Longer than a command would be listened to that says nothing more.
        sleep(LAST_WORDS * 3).await;
        let mut heard = 0;
        let code = loop {
            match hears.recv().await.unwrap() {
                Frame::Output(piece) => heard += piece.len(),
                Frame::Ended { code, .. } => break code,
                other => panic!("{other:?}"),
            }
        };
        assert_eq!((heard, code), (60_000, 3));
    }

    #[tokio::test]
    async fn who_does_not_hang_up_holds_up_no_agent_that_ends() {
        let places = Arc::new(Semaphore::new(1));
        let (leader, _terminal, mut hears) = begun("trap '' HUP; echo; exec sleep 1000", &places);
        hears.recv().await.unwrap();
        drop(hears);
        let _place = places.acquire().await.unwrap();
        assert!(timeout(LAST_WORDS, end_of(Some(leader))).await.is_err(), "it has its time all the same");
    }

    #[tokio::test]
    async fn what_the_agent_was_started_with_is_not_passed_on() {
        let file = File::open("/").unwrap();
        fcntl(&file, FcntlArg::F_SETFD(FdFlag::empty())).unwrap();
        let mut command = Command::new("test");
        command.args(["!", "-e", &format!("/proc/self/fd/{}", file.as_raw_fd())]);
        settle(&mut command, Entrance::open(&[], false).unwrap(), None, false);
        assert!(command.status().await.unwrap().success());
    }

    #[test]
    fn beside_what_has_a_lease_nothing_runs_without_control_groups() {
        let dir = tempfile::tempdir().unwrap();
        let place = Place::new(dir.path(), ClusterId([1; 16]), NodeId([2; 16])).unwrap();
        let (alloc, (cluster, node)) = (AllocId(7), place.owner());
        let attempt = place.make(alloc, 1).unwrap();
        let me = Identity::of(std::process::id()).unwrap();
        record::write(&attempt, STARTED, &Started { version: 1, keeper: me.clone(), workload: me }).unwrap();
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
            log: place.log(alloc),
            log_max_bytes: 0,
            cgroups: Vec::new(),
            cgroups_required: false,
            stop_signal: libc::SIGTERM,
            stop_grace_ms: 0,
            lease: None,
            user: None,
            open_files: None,
        };
        let asked: ExecBody = serde_json::from_str(r#"{"allocation": "7", "command": ["true"]}"#).unwrap();
        for (lease, refused) in [(None, None), (Some(7), Some(OUTLIVES))] {
            spec.lease = lease;
            record::write(&attempt, SPEC, &spec).unwrap();
            assert_eq!(Company::find(&place, alloc, &asked).err().as_deref(), refused);
        }
    }
}
