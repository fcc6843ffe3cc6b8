//! Health probes. Each is a single attempt that always returns a result within its timeout.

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
use dunlin_host::{open_files, pressure};
use nix::sched::{CloneFlags, setns};
use nix::sys::signal::Signal;
use nix::unistd::chdir;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;
use tokio::process::Command;
use tokio::time::timeout;

use crate::files::ProcessAttempt;
use crate::keeper::reap::signal_group;

/// The maximum length of an HTTP status line.
const MAX_STATUS_LINE: usize = 1024;
/// An HTTP answer is read up to this size. A guess: larger than any page.
const MAX_ANSWER: usize = 16 << 20;
/// An HTTP answer counts as complete after this silence: its server may ignore `Connection: close`. A guess.
const ANSWER_PAUSE: Duration = Duration::from_secs(1);
/// Bytes of a command's output that are kept for the failure message.
const MAX_OUTPUT: usize = 4096;
/// The maximum number of characters in a failure message, which is one line.
const MAX_DETAIL: usize = 200;
/// How long to read a command's remaining output after it has exited.
const DRAIN_TIMEOUT: Duration = Duration::from_millis(20);

/// The target of a probe.
#[derive(Debug)]
pub(crate) struct Target {
    pub(crate) ports: Vec<PublishedPort>,
    pub(crate) address: IpAddr,
    /// The attempt of an exec allocation, for its environment and directory. None if there is no such attempt.
    pub(crate) found: Option<ProcessAttempt>,
    /// The allocation's mount namespace, if it has its own.
    pub(crate) mounts: Option<File>,
}

/// Runs a probe once.
pub(crate) async fn run(probe: &Probe, target: &Target, time_limit: Duration) -> ProbeOutcome {
    let tried = match probe {
        Probe::Http { port, path } => timeout(time_limit, http(target, port, path, time_limit)).await,
        Probe::Tcp { port } => timeout(time_limit, tcp(target, port)).await,
        Probe::Command(argv) => command(argv, target, time_limit).await,
    };
    match tried {
        Ok(Ok(())) => ProbeOutcome::Passed,
        Ok(Err(text)) => ProbeOutcome::Failed(one_line(&text)),
        Err(_) => ProbeOutcome::Failed(format!("no answer within {time_limit:?}")),
    }
}

async fn connect(target: &Target, port: &str) -> Result<(TcpStream, SocketAddr), String> {
    let published = target.ports.iter().find(|published| published.name == port);
    let published = published
        .ok_or_else(|| format!("port {port} is neither published nor in the service network; add it to `ports`"))?;
    let ip = if published.reach == Reach::Node { IpAddr::V4(Ipv4Addr::LOCALHOST) } else { target.address };
    let address = SocketAddr::new(ip, published.outer);
    let stream = TcpStream::connect(address).await.map_err(|error| format!("{address}: {error}"))?;
    Ok((stream, address))
}

async fn tcp(target: &Target, port: &str) -> Result<(), String> {
    connect(target, port).await.map(drop)
}

async fn http(target: &Target, port: &str, path: &str, time_limit: Duration) -> Result<(), String> {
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
    tokio::spawn(timeout(time_limit, read_rest_and_close(stream)));
    match status_code(&line) {
        Some(200..400) => Ok(()),
        Some(code) => Err(format!("{address}{path} answered {code}")),
        None => Err(format!("{address}{path} did not answer in HTTP")),
    }
}

/// Reads an answer to its end, so that the server sees no broken pipe, and leaves no TIME_WAIT at the server's port.
///
/// The side that closes first keeps TIME_WAIT for a minute, and a server without `SO_REUSEADDR` cannot restart
/// meanwhile. A reset after the server's close prevents that. A server that has not closed gets an ordinary close.
async fn read_rest_and_close(mut stream: TcpStream) {
    let mut piece = vec![0; 16 * 1024];
    let mut left = MAX_ANSWER;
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

/// Runs a program in the allocation's environment and directory. Kills it and its children at the timeout.
async fn command(
    argv: &[String],
    target: &Target,
    time_limit: Duration,
) -> Result<Result<(), String>, tokio::time::error::Elapsed> {
    let Some(found) = &target.found else {
        return Ok(Err("a command cannot be run inside this replica: use an http or tcp probe".into()));
    };
    let mut command = match command_in_context(argv, found, target.mounts.as_ref()) {
        Ok(command) => command,
        Err(why) => return Ok(Err(why)),
    };
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).process_group(0);
    if let Some(user) = &found.spec.user {
        // SAFETY: between fork and exec it makes system calls only.
        unsafe { command.pre_exec(user.switch_hook()) };
    }
    let mut child = match command.spawn() {
        Ok(child) => child,
        Err(error) => return Ok(Err(format!("{}: {error}", argv.first().map_or("", String::as_str)))),
    };
    // Kills the process group on every return path. Until the child is reaped, its id cannot be reused.
    let group = KillGroupOnDrop(child.id());
    let mut output = child.stdout.take();
    let mut errors = child.stderr.take();
    let mut stdout = Vec::new();
    let mut stderr = Vec::new();
    let ended = timeout(time_limit, async {
        let read = async {
            tokio::join!(collect(output.as_mut(), &mut stdout), collect(errors.as_mut(), &mut stderr));
        };
        tokio::pin!(read);
        let status = tokio::select! {
            status = child.wait() => {
                // A grandchild may hold the pipes open.
                let _open = timeout(DRAIN_TIMEOUT, &mut read).await;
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
    Ok(Err(failure_message(&how, if stderr.is_empty() { &stdout } else { &stderr })))
}

/// Builds a command with the environment, directory and mounts of an allocation's process. The caller has to switch to
/// the process's user.
pub(crate) fn command_in_context(
    argv: &[String],
    found: &ProcessAttempt,
    mounts: Option<&File>,
) -> Result<Command, String> {
    let (program, arguments) = argv.split_first().ok_or("the command is empty")?;
    let mut command = Command::new(program);
    command.args(arguments).env_clear().envs(&found.spec.environment).current_dir(&found.spec.working_dir);
    if let Some(mounts) = mounts {
        enter(&mut command, mounts, &found.spec.working_dir).map_err(|error| format!("{program}: {error}"))?;
    }
    let open_files = open_files::original();
    // SAFETY: between fork and exec it makes system calls only.
    unsafe {
        command.pre_exec(move || {
            pressure::drop_oom_protection();
            open_files::restore(open_files)
        });
    }
    command.kill_on_drop(true);
    Ok(command)
}

/// The failure message of a probe command. It starts with "the command" to tell it from the workload's exit.
pub(crate) fn failure_message(how: &str, output: &[u8]) -> String {
    with_last_line(&format!("the command {how}"), output)
}

/// A message about a command, followed by the last line of that command's output.
pub(crate) fn with_last_line(message: &str, output: &[u8]) -> String {
    let text = String::from_utf8_lossy(output);
    match text.lines().rev().find(|line| !line.trim().is_empty()) {
        Some(line) => format!("{message}: {}", line.trim()),
        None => message.to_owned(),
    }
}

/// Makes a command enter the allocation's mount namespace and directory. The command keeps the host's mounts if this
/// agent has fewer privileges than the one that started the allocation.
fn enter(command: &mut Command, mounts: &File, dir: &Path) -> std::io::Result<()> {
    let mounts = mounts.try_clone()?;
    let dir = CString::new(dir.as_os_str().as_bytes())?;
    // SAFETY: the closure makes two system calls on prepared data, without allocating or locking.
    unsafe {
        command.pre_exec(move || match setns(&mounts, CloneFlags::CLONE_NEWNS) {
            Ok(()) => Ok(chdir(dir.as_c_str())?),
            Err(_) => Ok(()),
        });
    }
    Ok(())
}

/// Kills a process group when dropped.
pub(crate) struct KillGroupOnDrop(pub(crate) Option<u32>);

impl Drop for KillGroupOnDrop {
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

pub(crate) fn one_line(text: &str) -> String {
    text.chars().map(|c| if c.is_control() { ' ' } else { c }).take(MAX_DETAIL).collect()
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::Protocol;
    use dunlin_test_host::wait::until_true;
    use tokio::net::{TcpListener, TcpSocket};

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(10);

    fn target(port: u16) -> Target {
        let port = PublishedPort {
            name: "http".into(),
            protocol: Protocol::Tcp,
            inner: port,
            outer: port,
            reach: Reach::Cluster,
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
        run(&Probe::Http { port: "http".into(), path: "/".into() }, &target(port), TIMEOUT).await
    }

    fn failed_with(outcome: &ProbeOutcome, text: &str) -> bool {
        matches!(outcome, ProbeOutcome::Failed(detail) if detail.contains(text))
    }

    #[tokio::test]
    async fn command_runs_even_if_it_cannot_enter_namespace() {
        let mut command = Command::new("/bin/true");
        enter(&mut command, &File::open("/dev/null").unwrap(), Path::new("/")).unwrap();
        assert!(command.status().await.unwrap().success());
    }

    #[tokio::test]
    async fn http_result_depends_only_on_status_line() {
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
        let (outcome, mut stream) = tokio::join!(run(&probe, &target, TIMEOUT), accept);
        assert_eq!(outcome, ProbeOutcome::Passed);
        stream.write_all(&vec![b'x'; 8 << 20]).await.expect("no broken pipe");
        drop((stream, listener));
        until_true("the port to be free without SO_REUSEADDR", TIMEOUT, async || bind(address.port()).is_ok()).await;
    }

    #[tokio::test]
    async fn http_probe_of_silent_server_times_out() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let target = target(listener.local_addr().unwrap().port());
        let tcp = run(&Probe::Tcp { port: "http".into() }, &target, TIMEOUT).await;
        assert_eq!(tcp, ProbeOutcome::Passed);
        let probe = Probe::Http { port: "http".into(), path: "/".into() };
        assert!(failed_with(&run(&probe, &target, Duration::from_millis(50)).await, "no answer within"));
    }

    #[test]
    fn failure_message_names_command_and_last_output_line() {
        assert_eq!(
            failure_message("exited with code 3", b"fine\n not well \n\n"),
            "the command exited with code 3: not well"
        );
        assert_eq!(failure_message("exited with code 3", b"\n"), "the command exited with code 3");
    }

    #[tokio::test]
    async fn probe_of_unknown_port_name_fails() {
        assert!(failed_with(&run(&Probe::Tcp { port: "x".into() }, &target(1), TIMEOUT).await, "neither published"));
    }
}
