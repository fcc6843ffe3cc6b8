//! Runs the operator's hook without blocking the thread.

use std::io::{self, PipeReader, Read as _};
use std::net::IpAddr;
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// A hook that takes longer is killed, and counts as failed.
const TIMEOUT: Duration = Duration::from_secs(30);
/// The bytes that are kept of the end of its error output. Their last line goes into the node's header.
const KEPT_OUTPUT: usize = 200;
/// The most bytes of output that are read at once, which is what a pipe holds.
const PIPE_SIZE: u64 = 65_536;

/// This node, as a hook's environment describes it.
#[derive(Debug, Default)]
pub(super) struct Owner {
    pub(super) name: String,
    pub(super) address: String,
}

/// A hook that runs. Dropping it kills the hook with its children, so that it cannot undo the next owner's work.
#[derive(Debug)]
pub(super) struct HookRun {
    child: Option<Child>,
    errors: PipeReader,
    output: Vec<u8>,
    deadline: Instant,
}

impl HookRun {
    pub(super) fn start(program: &str, address: IpAddr, owner: &Owner) -> io::Result<Self> {
        let (errors, writer) = io::pipe()?;
        fcntl(&errors, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        let child = Command::new(program)
            .env("DUNLIN_FLOATING_ADDRESS", address.to_string())
            .env("DUNLIN_NODE", &owner.name)
            .env("DUNLIN_NODE_ADDRESS", &owner.address)
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(writer)
            .process_group(0)
            .spawn()?;
        Ok(Self { child: Some(child), errors, output: Vec::new(), deadline: Instant::now() + TIMEOUT })
    }

    /// Returns the result once the hook has ended, or has run out of time.
    pub(super) fn poll(&mut self) -> Option<Result<(), String>> {
        let exit = self.child.as_mut()?.try_wait();
        let _would_block = (&self.errors).take(PIPE_SIZE).read_to_end(&mut self.output);
        self.output.drain(..self.output.len().saturating_sub(KEPT_OUTPUT));
        let status = match exit {
            Ok(Some(status)) => status,
            Ok(None) if Instant::now() < self.deadline => return None,
            Ok(None) => return Some(Err(format!("it did not end within {} s", TIMEOUT.as_secs()))),
            Err(error) => return Some(Err(error.to_string())),
        };
        self.child = None;
        let output = String::from_utf8_lossy(&self.output);
        Some(match output.trim().lines().next_back() {
            _ if status.success() => Ok(()),
            Some(line) => Err(format!("{} ({status})", line.replace(char::is_control, " "))),
            None => Err(status.to_string()),
        })
    }
}

impl Drop for HookRun {
    fn drop(&mut self) {
        if let Some(mut child) = self.child.take() {
            let _has_ended = killpg(Pid::from_raw(child.id().cast_signed()), Signal::SIGKILL);
            // A process that waits for a disk dies late, and the elections must go on meanwhile.
            let _stays_a_zombie = std::thread::Builder::new().spawn(move || child.wait());
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    /// Runs a shell script as a hook, with this much time.
    fn run(script: &str, timeout: Duration) -> Result<(), String> {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("hook");
        std::fs::write(&path, format!("#!/bin/sh\n{script}\n")).unwrap();
        std::fs::set_permissions(&path, PermissionsExt::from_mode(0o755)).unwrap();
        let owner = Owner { name: "oslo".into(), address: "10.0.0.1".into() };
        let mut run = loop {
            // Another test's child may still have the script open for writing.
            match HookRun::start(path.to_str().unwrap(), "10.0.0.50".parse().unwrap(), &owner) {
                Err(error) if error.kind() == io::ErrorKind::ExecutableFileBusy => {}
                started => break started.unwrap(),
            }
        };
        run.deadline = Instant::now() + timeout;
        loop {
            if let Some(result) = run.poll() {
                return result;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn hook_gets_the_address_and_the_node() {
        let script = r#"[ "$DUNLIN_FLOATING_ADDRESS $DUNLIN_NODE $DUNLIN_NODE_ADDRESS" = "10.0.0.50 oslo 10.0.0.1" ]"#;
        assert_eq!(run(script, TIMEOUT), Ok(()));
    }

    #[test]
    fn error_of_a_hook_is_its_last_line_however_much_it_writes() {
        let script = "seq 100000 >&2; echo bad token >&2; exit 3";
        assert_eq!(run(script, TIMEOUT), Err("bad token (exit status: 3)".into()));
    }

    #[test]
    fn hook_fails_at_its_deadline() {
        assert_eq!(run("sleep 600", Duration::ZERO), Err("it did not end within 30 s".into()));
    }
}
