//! Health probes: one try each, always answered within its time.

use std::ffi::CString;
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::process::ExitStatusExt;
use std::path::Path;
use std::process::Stdio;
use std::time::Duration;

use dunlin_core::contract::ProbeOutcome;
use dunlin_gossip::model::{Probe, PublishedPort, Reach};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::Signal;
use nix::unistd::chdir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

use super::files::Found;
use crate::host::open_files;
use crate::keeper::reap::signal_group;

/// A status line is shorter than this.
const MAX_STATUS_LINE: usize = 1024;
/// An HTTP answer is read up to this size. A guess: larger than any page.
const MAX_ANSWER: usize = 16 << 20;
/// An HTTP answer counts as complete after this silence: its server may ignore `Connection: close`. A guess.
const ANSWER_PAUSE: Duration = Duration::from_secs(1);
/// What is kept of a command's output, to say what went wrong.
const MAX_OUTPUT: usize = 4096;
/// A reason is one line of at most so many characters.
const MAX_DETAIL: usize = 200;
/// What a command still has to say after its end.
const LAST_WORDS: Duration = Duration::from_millis(20);

/// What is probed.
#[derive(Debug)]
pub(super) struct Target {
    pub(super) ports: Vec<PublishedPort>,
    pub(super) address: IpAddr,
    /// The environment and directory of an exec allocation; none when there is no such thing.
    pub(super) found: Option<Found>,
    /// Its mounts, if it has its own.
    pub(super) mounts: Option<File>,
}

/// Tries once.
pub(super) async fn run(probe: &Probe, target: &Target, patience: Duration) -> ProbeOutcome {
    let tried = match probe {
        Probe::Http { port, path } => timeout(patience, http(target, port, path, patience)).await,
        Probe::Tcp { port } => timeout(patience, tcp(target, port)).await,
        Probe::Command(argv) => command(argv, target, patience).await,
    };
    match tried {
        Ok(Ok(())) => ProbeOutcome::Passed,
        Ok(Err(text)) => ProbeOutcome::Failed(one_line(&text)),
        Err(_) => ProbeOutcome::Failed(format!("no answer within {patience:?}")),
    }
}

async fn connect(target: &Target, port: &str) -> Result<(TcpStream, SocketAddr), String> {
    let published = target.ports.iter().find(|published| published.name == port);
    let published = published.ok_or_else(|| format!("the service has no port named {port:?}: name one in `ports`"))?;
    let ip = if published.reach == Reach::Node { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { target.address };
    let address = SocketAddr::new(ip, published.outer);
    let stream = TcpStream::connect(address).await.map_err(|error| format!("{address}: {error}"))?;
    Ok((stream, address))
}

async fn tcp(target: &Target, port: &str) -> Result<(), String> {
    connect(target, port).await.map(drop)
}

async fn http(target: &Target, port: &str, path: &str, patience: Duration) -> Result<(), String> {
    let (mut stream, address) = connect(target, port).await?;
    let broken = |error: std::io::Error| format!("{address}{path}: {error}");
    let request = format!(
        "GET {path} HTTP/1.1\r\nHost: {address}\r\nUser-Agent: dunlin-health\r\nAccept: */*\r\nConnection: close\r\n\r\n"
    );
    stream.write_all(request.as_bytes()).await.map_err(broken)?;
    let mut line = Vec::new();
    while line.len() < MAX_STATUS_LINE && !line.contains(&b'\n') {
        let mut piece = [0; 256];
        let count = stream.read(&mut piece).await.map_err(broken)?;
        if count == 0 {
            break;
        }
        line.extend_from_slice(piece.get(..count).unwrap_or_default());
    }
    // The verdict does not wait for the body.
    tokio::spawn(timeout(patience, read_rest_and_close(stream)));
    match status_code(&line) {
        Some(200..400) => Ok(()),
        Some(code) => Err(format!("{address}{path} answered {code}")),
        None => Err(format!("{address}{path} did not answer in HTTP")),
    }
}

/// Reads an answer to its end, so that the server sees no broken pipe, and leaves no TIME_WAIT at the server's port.
///
/// The side that closes first keeps TIME_WAIT for a minute, and a server without `SO_REUSEADDR` cannot restart meanwhile.
/// A reset after the server's close prevents that. A server that has not closed gets an ordinary close.
async fn read_rest_and_close(mut stream: TcpStream) {
    let (mut piece, mut left) = (vec![0; 16 * 1024], MAX_ANSWER);
    while left > 0 {
        match timeout(ANSWER_PAUSE, stream.read(&mut piece)).await {
            Ok(Ok(0)) => {
                let _best_effort = stream.set_zero_linger();
                return;
            }
            Ok(Ok(count)) => left = left.saturating_sub(count),
            Ok(Err(_)) | Err(_) => return,
        }
    }
}

fn status_code(answer: &[u8]) -> Option<u16> {
    let rest = answer.strip_prefix(b"HTTP/1.")?.get(1..)?.strip_prefix(b" ")?;
    std::str::from_utf8(rest.get(..3)?).ok()?.parse().ok()
}

/// Runs a program with the allocation's environment, in its directory; ends it, children included, at the time-out.
async fn command(
    argv: &[String],
    target: &Target,
    patience: Duration,
) -> Result<Result<(), String>, tokio::time::error::Elapsed> {
    let Some(found) = &target.found else {
        return Ok(Err("a command cannot be run inside this allocation: use an http or tcp probe".into()));
    };
    let mut command = match beside(argv, found, target.mounts.as_ref()) {
        Ok(command) => command,
        Err(why) => return Ok(Err(why)),
    };
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    if let Some(user) = &found.spec.user {
        // SAFETY: between fork and exec it makes system calls only.
        unsafe { command.pre_exec(user.taking()) };
    }
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => return Ok(Err(format!("{}: {error}", argv.first().map_or("", String::as_str)))),
    };
    // Killed with all of its group when this ends, however it ends: before the child is reaped its number is its own.
    let group = Group(child.id());
    let (mut output, mut errors) = (child.stdout.take(), child.stderr.take());
    let mut said = Vec::new();
    let mut complained = Vec::new();
    let ended = timeout(patience, async {
        let read = async {
            tokio::join!(collect(output.as_mut(), &mut said), collect(errors.as_mut(), &mut complained));
        };
        tokio::pin!(read);
        let status = tokio::select! {
            status = child.wait() => {
                // A grandchild may hold the pipes open.
                let _open = timeout(LAST_WORDS, &mut read).await;
                status
            }
            () = &mut read => child.wait().await,
        };
        status.map_err(|error| error.to_string())
    })
    .await;
    drop(group);
    let status = match ended? {
        Ok(status) if status.success() => return Ok(Ok(())),
        Ok(status) => status,
        Err(error) => return Ok(Err(error)),
    };
    let how = match (status.code(), status.signal()) {
        (Some(code), _) => format!("exited with code {code}"),
        (None, Some(signal)) => format!("was killed by signal {signal}"),
        (None, None) => "ended in an unknown way".to_owned(),
    };
    Ok(Err(failed(&how, if complained.is_empty() { &said } else { &complained })))
}

/// A program that finds all as the process of an allocation does: its environment, its directory, its mounts. Whoever
/// starts it makes it the user that the process is.
pub(super) fn beside(argv: &[String], found: &Found, mounts: Option<&File>) -> Result<Command, String> {
    let (program, arguments) = argv.split_first().ok_or("the command is empty")?;
    let mut command = Command::new(program);
    command.args(arguments).env_clear().envs(&found.spec.environment).current_dir(&found.spec.working_dir);
    if let Some(mounts) = mounts {
        enter(&mut command, mounts, &found.spec.working_dir).map_err(|error| format!("{program}: {error}"))?;
    }
    let open_files = open_files::original();
    // SAFETY: between fork and exec it makes system calls only.
    unsafe { command.pre_exec(move || open_files::restore(open_files)) };
    command.kill_on_drop(true);
    Ok(command)
}

/// How a command ended that found something wrong, with its last words. Unnamed it would read as the workload's end.
pub(super) fn failed(how: &str, said: &[u8]) -> String {
    with_last_line(&format!("the command {how}"), said)
}

/// A message about a command, followed by the last line of that command's output.
pub(super) fn with_last_line(message: &str, said: &[u8]) -> String {
    let text = String::from_utf8_lossy(said);
    match text.lines().rev().find(|line| !line.trim().is_empty()) {
        Some(line) => format!("{message}: {}", line.trim()),
        None => message.to_owned(),
    }
}

/// Has a command see what the allocation sees, names included, from the same directory; or what the host sees, if an earlier agent
/// could do more than this one.
fn enter(command: &mut Command, mounts: &File, dir: &Path) -> std::io::Result<()> {
    let (mounts, dir) = (mounts.try_clone()?, CString::new(dir.as_os_str().as_bytes())?);
    // SAFETY: between fork and exec two system calls are made, with what was prepared here: no allocation, no lock.
    unsafe {
        command.pre_exec(move || match setns(&mounts, CloneFlags::CLONE_NEWNS) {
            Ok(()) => Ok(chdir(dir.as_c_str())?),
            Err(_) => Ok(()),
        });
    }
    Ok(())
}

/// Kills a process group when dropped.
pub(super) struct Group(pub(super) Option<u32>);

impl Drop for Group {
    fn drop(&mut self) {
        if let Some(leader) = self.0 {
            signal_group(leader, Some(Signal::SIGKILL));
        }
    }
}

/// Reads to the end, keeps the last bytes.
async fn collect(from: Option<&mut (impl AsyncRead + Unpin)>, kept: &mut Vec<u8>) {
    let Some(from) = from else { return };
    let mut piece = [0; 1024];
    while let Ok(count @ 1..) = from.read(&mut piece).await {
        kept.extend_from_slice(piece.get(..count).unwrap_or_default());
        let surplus = kept.len().saturating_sub(MAX_OUTPUT);
        kept.drain(..surplus);
    }
}

pub(super) fn one_line(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_DETAIL).collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_gossip::model::Protocol;
    use dunlin_test_host::wait::until_true;
    use tokio::net::{TcpListener, TcpSocket};

    const SOON: Duration = Duration::from_secs(10);

    fn target(port: u16) -> Target {
        let port = PublishedPort {
            name: "http".into(),
            protocol: Protocol::Tcp,
            inner: port,
            outer: port,
            reach: Reach::Flock,
        };
        Target { ports: vec![port], address: IpAddr::V4(Ipv4Addr::LOCALHOST), found: None, mounts: None }
    }

    async fn answering(answer: &'static [u8]) -> u16 {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let port = listener.local_addr().unwrap().port();
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = listener.accept().await {
                let mut request = [0; 512];
                let _count = stream.read(&mut request).await;
                let _sent = stream.write_all(answer).await;
            }
        });
        port
    }

    async fn get(answer: &'static [u8]) -> ProbeOutcome {
        let port = answering(answer).await;
        run(&Probe::Http { port: "http".into(), path: "/".into() }, &target(port), SOON).await
    }

    fn failed_with(outcome: &ProbeOutcome, text: &str) -> bool {
        matches!(outcome, ProbeOutcome::Failed(detail) if detail.contains(text))
    }

    #[tokio::test]
    async fn a_command_that_may_not_enter_runs_all_the_same() {
        let mut command = Command::new("/bin/true");
        enter(&mut command, &File::open("/dev/null").unwrap(), Path::new("/")).unwrap();
        assert!(command.status().await.unwrap().success());
    }

    #[tokio::test]
    async fn http_is_judged_by_its_status_line_alone() {
        assert_eq!(get(b"HTTP/1.1 204 No Content\r\n").await, ProbeOutcome::Passed);
        assert_eq!(get(b"HTTP/1.0 302 Found\r\n").await, ProbeOutcome::Passed);
        assert!(failed_with(&get(b"HTTP/1.1 503 Down\r\n").await, "503"));
        assert!(failed_with(&get(b"SSH-2.0-x\r\n").await, "did not answer in HTTP"));
        assert!(failed_with(&get(b"").await, "did not answer in HTTP"));
    }

    #[tokio::test]
    async fn http_check_reads_a_long_answer_and_leaves_the_port_free() {
        let bind = |port| {
            let socket = TcpSocket::new_v4()?;
            // An address of its own, which no other test's connection starts from.
            socket.bind(SocketAddr::from(([127, 0, 26, 1], port)))?;
            socket.listen(1)
        };
        let listener = bind(0).unwrap();
        let address = listener.local_addr().unwrap();
        let target = Target { address: address.ip(), ..target(address.port()) };
        let probe = Probe::Http { port: "http".into(), path: "/".into() };
        let accept = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            let _count = stream.read(&mut [0; 512]).await.unwrap();
            stream.write_all(b"HTTP/1.1 200 OK\r\n\r\n").await.unwrap();
            stream
        };
        let (outcome, mut stream) = tokio::join!(run(&probe, &target, SOON), accept);
        assert_eq!(outcome, ProbeOutcome::Passed);
        stream.write_all(&vec![b'x'; 8 << 20]).await.expect("no broken pipe");
        drop((stream, listener));
        until_true("the port to be free without SO_REUSEADDR", SOON, async || bind(address.port()).is_ok()).await;
    }

    #[tokio::test]
    async fn silence_fails_at_the_time_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = target(listener.local_addr().unwrap().port());
        let tcp = run(&Probe::Tcp { port: "http".into() }, &target, SOON).await;
        assert_eq!(tcp, ProbeOutcome::Passed);
        let probe = Probe::Http { port: "http".into(), path: "/".into() };
        assert!(failed_with(&run(&probe, &target, Duration::from_millis(50)).await, "no answer within"));
    }

    #[test]
    fn a_failed_command_is_told_from_a_workload_that_ended() {
        assert_eq!(failed("exited with code 3", b"fine\n not well \n\n"), "the command exited with code 3: not well");
        assert_eq!(failed("exited with code 3", b"\n"), "the command exited with code 3");
    }

    #[tokio::test]
    async fn a_port_that_is_not_there_is_said() {
        assert!(failed_with(&run(&Probe::Tcp { port: "x".into() }, &target(1), SOON).await, "no port named"));
    }
}
