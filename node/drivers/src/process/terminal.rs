//! Standard I/O for a `dunlin exec` command of a process allocation: a pseudo-terminal or three pipes.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::fs::{OpenOptionsExt as _, fchown};
use std::process::Stdio;

use nix::fcntl::OFlag;
use nix::pty::{grantpt, posix_openpt, ptsname_r, unlockpt};
use tokio::net::unix::pipe;

use crate::keeper::RunAs;

/// The size of a terminal, in characters.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct TerminalSize {
    /// The width.
    pub columns: u16,
    /// The height.
    pub rows: u16,
}

/// The agent's ends of the pipes or the terminal.
#[derive(Debug)]
pub(crate) struct Ends {
    pub(crate) input: pipe::Sender,
    pub(crate) output: pipe::Receiver,
    /// None for a terminal, which merges standard error into the output.
    pub(crate) errors: Option<pipe::Receiver>,
    pub(crate) terminal: Option<File>,
}

/// Returns the agent's ends and the command's standard input, output and error. The command's user owns them, because
/// otherwise it could not open them by name, for example as /dev/stdout.
pub(crate) fn open(size: Option<TerminalSize>, user: Option<&RunAs>) -> io::Result<(Ends, [Stdio; 3])> {
    match size {
        Some(size) => terminal(size, user),
        None => pipes(user),
    }
}

fn pipes(user: Option<&RunAs>) -> io::Result<(Ends, [Stdio; 3])> {
    let (its_input, input) = io::pipe()?;
    let (output, its_output) = io::pipe()?;
    let (errors, its_errors) = io::pipe()?;
    if let Some(user) = user {
        for end in [input.as_fd(), output.as_fd(), errors.as_fd()] {
            fchown(end, Some(user.uid), Some(user.gid))?;
        }
    }
    let ends = Ends {
        input: pipe::Sender::from_owned_fd(input.into())?,
        output: pipe::Receiver::from_owned_fd(output.into())?,
        errors: Some(pipe::Receiver::from_owned_fd(errors.into())?),
        terminal: None,
    };
    Ok((ends, [its_input.into(), its_output.into(), its_errors.into()]))
}

fn terminal(size: TerminalSize, user: Option<&RunAs>) -> io::Result<(Ends, [Stdio; 3])> {
    // Close on exec, so that no child inherits this end: a terminal hangs up only when all copies of it are closed.
    let own = posix_openpt(OFlag::O_RDWR | OFlag::O_NOCTTY | OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
    grantpt(&own)?;
    unlockpt(&own)?;
    let its = File::options().read(true).write(true).custom_flags(libc::O_NOCTTY).open(ptsname_r(&own)?)?;
    if let Some(user) = user {
        fchown(&its, Some(user.uid), None)?;
    }
    let own = File::from(OwnedFd::from(own));
    resize(&own, size)?;
    let ends = Ends {
        input: pipe::Sender::from_file_unchecked(own.try_clone()?)?,
        output: pipe::Receiver::from_file_unchecked(own.try_clone()?)?,
        errors: None,
        terminal: Some(own),
    };
    Ok((ends, [its.try_clone()?.into(), its.try_clone()?.into(), its.into()]))
}

/// Resizes a terminal. The kernel notifies its processes with SIGWINCH.
pub(crate) fn resize(terminal: &File, TerminalSize { columns, rows }: TerminalSize) -> io::Result<()> {
    let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the file is open, and `size` is valid during the call, which only reads it.
    let done = unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
    if done < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn terminal_has_size_echoes_and_closes_when_command_exits() {
        let (ends, [input, output, errors]) = open(Some(TerminalSize { columns: 99, rows: 33 }), None).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "stty size; read -r line; echo got $line"]).stdin(input).stdout(output).stderr(errors);
        let mut child = command.spawn().unwrap();
        drop(command);
        let Ends { mut input, mut output, errors, terminal } = ends;
        assert!(errors.is_none() && terminal.is_some());
        input.write_all(b"it\n").await.unwrap();
        let mut text = Vec::new();
        // A closed terminal returns an error instead of end of file.
        while let Ok(1..) = output.read_buf(&mut text).await {}
        let text = String::from_utf8(text).unwrap();
        assert!(text.contains("33 99\r\n") && text.contains("it\r\n") && text.ends_with("got it\r\n"), "{text:?}");
        assert!(child.wait().unwrap().success());
    }
}
