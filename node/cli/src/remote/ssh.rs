//! Runs the system's `ssh` up to the relay's greeting, and explains a login that fails.
//!
//! `ssh` asks for passwords and confirms host keys on `/dev/tty`, so its standard streams are free for the session.
//! Its messages are passed on during the first login only. Later they would disturb the command's output.

use std::io::{self, BufRead as _, BufReader, ErrorKind, Read as _, Write as _};
use std::os::fd::OwnedFd;
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, ChildStderr, Command, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::time::{Duration, Instant};

use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

use super::wire::{GREETING_WORD, Greeting, VERSION};
use super::{Address, spawn_without_signals};
use crate::failure::{Failure, Kind};

/// Turns off the parts of a user's configuration that are meant for interactive logins, as `scp` does.
const OPTIONS: [&str; 5] = ["-T", "-x", "-oClearAllForwardings=yes", "-oRemoteCommand=none", "-oPermitLocalCommand=no"];
/// The time for a login that may prompt. It is the default of `LoginGraceTime` in `sshd`.
const LOGIN_TIMEOUT: Duration = Duration::from_secs(120);
/// The time for a login without prompts; a guess.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(20);
/// How long to wait for more messages after `ssh` has exited. A proxy or a control master may keep the pipe open.
const MESSAGE_TIMEOUT: Duration = Duration::from_millis(250);
/// The most lines of standard error that are kept to explain a failure.
const MAX_MESSAGES: usize = 256;
/// The longest line of the greeting or of standard error.
const MAX_LINE: usize = 8 << 10;

/// Whether `ssh` may use the terminal. A reconnect must not, because the command may be drawing on it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Prompts {
    Allowed,
    Forbidden,
}

/// Why a host's agent cannot be used.
#[derive(Debug)]
pub(super) struct HostError {
    pub(super) what: String,
    pub(super) remedy: String,
    /// The host did not answer in time, and may do so with more time.
    pub(super) is_timeout: bool,
}

impl HostError {
    pub(super) fn new(what: String, remedy: impl Into<String>) -> Self {
        Self { what, remedy: remedy.into(), is_timeout: false }
    }
}

impl From<HostError> for Failure {
    fn from(error: HostError) -> Self {
        Self::new(Kind::Failed, error.what, error.remedy)
    }
}

/// A running `ssh`. Dropping it kills it. When the command exits instead, `ssh` ends with its input.
pub(super) struct Process {
    child: Child,
    has_own_group: bool,
}

impl Drop for Process {
    fn drop(&mut self) {
        if self.has_own_group && matches!(self.child.try_wait(), Ok(None)) {
            let _gone = killpg(Pid::from_raw(self.child.id().cast_signed()), Signal::SIGKILL);
        }
        let _gone = self.child.kill().and_then(|()| self.child.wait());
    }
}

/// Logs in and starts the relay. `connect_timeout` limits the seconds until the host's `sshd` answers.
pub(super) fn log_in(
    address: &Address,
    connect_timeout: Option<u32>,
    prompts: Prompts,
) -> Result<(Process, UnixStream, Greeting), HostError> {
    let is_shown = Arc::new(AtomicBool::new(prompts == Prompts::Allowed));
    let (mut process, link, messages) = spawn(address, connect_timeout, prompts, Arc::clone(&is_shown))
        .map_err(|error| HostError::new(format!("cannot run ssh: {error}"), "install the OpenSSH client"))?;
    let timeout = if prompts == Prompts::Allowed { LOGIN_TIMEOUT } else { RECONNECT_TIMEOUT };
    match read_greeting(&link, timeout) {
        Ok(line) => {
            is_shown.store(false, Ordering::Relaxed);
            Ok((process, link, parse_greeting(address, &line)?))
        }
        Err(error) if error.kind() == ErrorKind::TimedOut => {
            let what = format!("{address}: the login did not finish within {} s", timeout.as_secs());
            Err(HostError::new(what, try_by_hand(address)))
        }
        Err(_closed) => {
            drop(link);
            let code = process.child.wait().ok().and_then(|status| status.code());
            let lines = std::iter::from_fn(|| messages.recv_timeout(MESSAGE_TIMEOUT).ok()).take(MAX_MESSAGES);
            let lines: Vec<String> = lines.collect();
            let mut error = explain_exit(address, code, &lines.join("\n"));
            if let Some(unseen) = lines.last().filter(|_| prompts == Prompts::Forbidden) {
                error.what = format!("{} ({unseen})", error.what);
            }
            Err(error)
        }
    }
}

/// Starts `ssh`. Returns it with the socket of its standard input and output, and the lines of its standard error.
fn spawn(
    address: &Address,
    connect_timeout: Option<u32>,
    prompts: Prompts,
    is_shown: Arc<AtomicBool>,
) -> io::Result<(Process, UnixStream, mpsc::Receiver<String>)> {
    let (link, its) = UnixStream::pair()?;
    let mut command = Command::new("ssh");
    command.args(OPTIONS).args(connect_timeout.map(|seconds| format!("-oConnectTimeout={seconds}")));
    let has_own_group = prompts == Prompts::Forbidden;
    if has_own_group {
        // The `ssh` of a jump host ignores `BatchMode`. Outside the foreground group, it cannot take the terminal.
        command.arg("-oBatchMode=yes").process_group(0);
    }
    command.args(address.ssh_arguments()).arg(address.relay_command());
    command.stdin(OwnedFd::from(its.try_clone()?)).stdout(OwnedFd::from(its)).stderr(Stdio::piped());
    let mut process = Process { child: command.spawn()?, has_own_group };
    let (sender, messages) = mpsc::sync_channel(MAX_MESSAGES);
    if let Some(errors) = process.child.stderr.take() {
        spawn_without_signals(move || read_messages(errors, &sender, &is_shown))?;
    }
    Ok((process, link, messages))
}

/// Reads standard error to its end, even if nobody listens, so that `ssh` never blocks on it.
fn read_messages(errors: ChildStderr, messages: &mpsc::SyncSender<String>, is_shown: &AtomicBool) {
    let mut errors = BufReader::new(errors);
    let mut line = Vec::new();
    while errors.by_ref().take(MAX_LINE as u64).read_until(b'\n', &mut line).is_ok_and(|count| count > 0) {
        let text = String::from_utf8_lossy(&line).replace(char::is_control, "");
        // `ssh` repeats its prompt right after this message, which would arrive too late to stand before it.
        if !text.is_empty() && text != "Permission denied, please try again." {
            if is_shown.load(Ordering::Relaxed) {
                let _ignored = writeln!(io::stderr(), "{text}");
            }
            let _dropped = messages.try_send(text);
        }
        line.clear();
    }
}

/// Skips lines up to the greeting, and returns it without its first word.
pub(super) fn read_greeting(mut link: &UnixStream, timeout: Duration) -> io::Result<String> {
    link.set_read_timeout(Some(timeout))?;
    let started = Instant::now();
    let mut line = Vec::new();
    while started.elapsed() < timeout {
        // Reading single bytes leaves the first frame in the socket.
        let mut byte = [0];
        match link.read_exact(&mut byte).map(|()| byte) {
            Ok([b'\n']) => {
                if let Some(rest) = String::from_utf8_lossy(&line).strip_prefix(GREETING_WORD) {
                    return Ok(rest.trim().to_owned());
                }
                line.clear();
            }
            Ok([byte]) if line.len() < MAX_LINE => line.push(byte),
            Ok(_) => {}
            Err(error) if error.kind() == ErrorKind::WouldBlock => break,
            Err(error) => return Err(error),
        }
    }
    Err(ErrorKind::TimedOut.into())
}

fn parse_greeting(address: &Address, line: &str) -> Result<Greeting, HostError> {
    let json = line.split_once(' ').filter(|(version, _)| *version == VERSION).map(|(_, json)| json);
    json.and_then(|json| serde_json::from_str(json).ok()).ok_or_else(|| {
        HostError::new(format!("{address}: dunlin there speaks another protocol"), "use the same version on both")
    })
}

/// Explains why `ssh` exited before the greeting. `ssh` itself exits with 255, and otherwise as the remote shell does.
fn explain_exit(address: &Address, code: Option<i32>, output: &str) -> HostError {
    let has = |words: &str| output.contains(words);
    let (what, remedy) = match code {
        Some(255) | None => {
            let what = format!("cannot log in to {address}");
            return HostError { what, remedy: try_by_hand(address), is_timeout: has("timed out") };
        }
        Some(127) if has("sudo:") => ("sudo is not installed there".to_owned(), "log in as root, without ?sudo"),
        Some(code) if code == 127 || has("command not found") => (
            "dunlin is not installed there, or not on the PATH of an SSH command".to_owned(),
            "install it in /usr/local/bin, or add ?program=PATH to the address",
        ),
        Some(1) if has("sudo") => (
            "sudo refuses to run dunlin".to_owned(),
            "allow it without a password in sudoers: USER ALL=(root) NOPASSWD: /usr/local/bin/dunlin",
        ),
        Some(code) => (
            format!("`{}` exited with {code}", address.relay_command()),
            "check that the user has a shell, and that the key has no forced command",
        ),
    };
    HostError::new(format!("{address}: {what}"), remedy)
}

fn try_by_hand(address: &Address) -> String {
    format!("ssh -v {}", address.ssh_arguments().join(" "))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn exit_before_greeting_is_explained_by_code_and_output() {
        let address = "ssh://oslo".parse().expect("an address");
        for (code, output, expected) in [
            (255, "ann@oslo: Permission denied (publickey).", "cannot log in to ssh://oslo"),
            (127, "bash: line 1: dunlin: command not found", "dunlin is not installed"),
            (1, "sudo: dunlin: command not found", "dunlin is not installed"),
            (127, "sh: 1: sudo: not found", "sudo is not installed"),
            (1, "sudo: a password is required", "sudo refuses"),
            (1, "This account is currently not available.", "`dunlin relay` exited with 1"),
        ] {
            let error = explain_exit(&address, Some(code), output);
            assert!(error.what.contains(expected) && !error.is_timeout, "{error:?}");
        }
        assert!(explain_exit(&address, Some(255), "Connection timed out during banner exchange").is_timeout);
    }

    #[test]
    fn greeting_of_another_version_is_rejected() {
        let address = "ssh://oslo".parse().expect("an address");
        let is_accepted =
            |version| parse_greeting(&address, &format!(r#"{version} {{"user":"a","socket":"s"}}"#)).is_ok();
        assert_eq!([VERSION, "2"].map(is_accepted), [true, false]);
    }
}
