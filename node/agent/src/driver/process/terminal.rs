//! How a client speaks with a command beside a process: by a terminal that is the command's own, or by three pipes.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd as _, AsRawFd as _, OwnedFd};
use std::os::unix::fs::{OpenOptionsExt as _, fchown};
use std::process::Stdio;

use nix::fcntl::OFlag;
use nix::pty::{grantpt, posix_openpt, ptsname_r, unlockpt};
use tokio::net::unix::pipe;

use crate::api::session::Size;
use crate::keeper::RunAs;

/// The agent's ends.
#[derive(Debug)]
pub(in crate::driver) struct Ends {
    pub(in crate::driver) input: pipe::Sender,
    pub(in crate::driver) output: pipe::Receiver,
    /// None of a terminal, where all comes out together.
    pub(in crate::driver) errors: Option<pipe::Receiver>,
    pub(in crate::driver) terminal: Option<File>,
}

/// Both ends: the agent's, and what the command gets as its input, its output and its errors. They belong to the user
/// as whom it runs, who could not open them by name otherwise, as /dev/stdout.
pub(in crate::driver) fn open(size: Option<Size>, user: Option<&RunAs>) -> io::Result<(Ends, [Stdio; 3])> {
    match size {
        Some(size) => terminal(size, user),
        None => pipes(user),
    }
}

fn pipes(user: Option<&RunAs>) -> io::Result<(Ends, [Stdio; 3])> {
    let ((its_input, input), (output, its_output), (errors, its_errors)) = (io::pipe()?, io::pipe()?, io::pipe()?);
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

fn terminal(size: Size, user: Option<&RunAs>) -> io::Result<(Ends, [Stdio; 3])> {
    // Closed in whatever else is started: a terminal hangs up once nobody has this end any more.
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

/// Gives a terminal another size; what runs there is told by a signal.
pub(in crate::driver) fn resize(terminal: &File, Size { columns, rows }: Size) -> io::Result<()> {
    let size = libc::winsize { ws_row: rows, ws_col: columns, ws_xpixel: 0, ws_ypixel: 0 };
    // SAFETY: the file is open, and `size` is a valid one that lives for the call, which only reads it.
    let done = unsafe { libc::ioctl(terminal.as_raw_fd(), libc::TIOCSWINSZ, &raw const size) };
    if done < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

    use super::*;

    #[tokio::test]
    async fn a_terminal_has_a_size_echoes_and_ends_with_who_has_it() {
        let (ends, [input, output, errors]) = open(Some(Size { columns: 99, rows: 33 }), None).unwrap();
        let mut command = Command::new("sh");
        command.args(["-c", "stty size; read -r line; echo got $line"]).stdin(input).stdout(output).stderr(errors);
        let mut child = command.spawn().unwrap();
        drop(command);
        let Ends { mut input, mut output, errors, terminal } = ends;
        assert!(errors.is_none() && terminal.is_some());
        input.write_all(b"it\n").await.unwrap();
        let mut said = Vec::new();
        // An error is how a terminal ends.
        while let Ok(1..) = output.read_buf(&mut said).await {}
        let said = String::from_utf8(said).unwrap();
        assert!(said.contains("33 99\r\n") && said.contains("it\r\n") && said.ends_with("got it\r\n"), "{said:?}");
        assert!(child.wait().unwrap().success());
    }
}
