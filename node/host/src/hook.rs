//! Runs an operator's hook without blocking the thread.

use std::io::{self, PipeReader, Read as _};
use std::os::unix::process::CommandExt as _;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;

/// The bytes that are kept of the end of its error output. Their last line goes into a record.
const KEPT_OUTPUT: usize = 200;
/// The most bytes of output that are read at once, which is what a pipe holds.
const PIPE_SIZE: u64 = 65_536;

/// A hook that runs. Dropping it kills the hook with its children, so that it cannot undo another node's work.
#[derive(Debug)]
pub struct HookRun {
    child: Option<Child>,
    errors: PipeReader,
    output: Vec<u8>,
    began: Instant,
    timeout: Duration,
}

impl HookRun {
    /// Starts a hook. It is killed, and counts as failed, after `timeout`.
    pub fn start(mut command: Command, timeout: Duration) -> io::Result<Self> {
        let (errors, writer) = io::pipe()?;
        fcntl(&errors, FcntlArg::F_SETFL(OFlag::O_NONBLOCK))?;
        // SAFETY: between fork and exec it makes system calls only.
        unsafe {
            command.pre_exec(|| {
                crate::pressure::drop_oom_protection();
                Ok(())
            });
        }
        let child = command
            .current_dir("/")
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(writer)
            .process_group(0)
            .spawn()?;
        Ok(Self { child: Some(child), errors, output: Vec::new(), began: Instant::now(), timeout })
    }

    /// Returns the result once the hook has ended, or has run out of time.
    pub fn poll(&mut self) -> Option<Result<(), String>> {
        let exit = self.child.as_mut()?.try_wait();
        let _would_block = (&self.errors).take(PIPE_SIZE).read_to_end(&mut self.output);
        self.output.drain(..self.output.len().saturating_sub(KEPT_OUTPUT));
        let status = match exit {
            Ok(Some(status)) => status,
            Ok(None) if self.began.elapsed() < self.timeout => return None,
            Ok(None) => return Some(Err(format!("it did not end within {} s", self.timeout.as_secs()))),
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
            // A process that waits for a disk dies late, and the caller must go on meanwhile.
            let _stays_a_zombie = std::thread::Builder::new().spawn(move || child.wait());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn run(script: &str, timeout: Duration) -> Result<(), String> {
        let mut command = Command::new("sh");
        command.args(["-c", script]);
        let mut run = HookRun::start(command, timeout).unwrap();
        loop {
            if let Some(result) = run.poll() {
                return result;
            }
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn error_of_a_hook_is_its_last_line_however_much_it_writes() {
        let script = "seq 100000 >&2; echo bad token >&2; exit 3";
        assert_eq!(run(script, Duration::from_secs(30)), Err("bad token (exit status: 3)".into()));
    }

    #[test]
    fn hook_fails_at_its_deadline() {
        assert_eq!(run("sleep 600", Duration::ZERO), Err("it did not end within 0 s".into()));
    }
}
