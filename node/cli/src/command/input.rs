//! Standard input that is meant for a remote command.

mod pipe;

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, stdin};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use pipe::PipeCopy;

use crate::failure::Failure;

/// A reader of standard input.
pub(super) enum Input {
    /// Consumes the input.
    Stream,
    /// Reads a regular file from this position on, and leaves the position that it shares with the shell alone. So
    /// `while read ...; do dunlin exec ...; done <list` sees every line.
    Copy(File, u64),
    /// Leaves the bytes of a pipe in it for as long as it has room for them.
    Pipe(PipeCopy),
}

impl Input {
    /// Opens standard input. Without `may_consume`, a file or a short pipe keeps its content for the next reader.
    pub(super) fn open(may_consume: bool) -> Self {
        let Some(mut file) = duplicate().filter(|_| !may_consume) else { return Self::Stream };
        match file.metadata() {
            Ok(about) if about.is_file() => file.stream_position().map_or(Self::Stream, |at| Self::Copy(file, at)),
            Ok(about) if about.file_type().is_fifo() => Self::Pipe(PipeCopy::new(file)),
            Ok(_) | Err(_) => Self::Stream,
        }
    }

    /// Reads the next bytes, and waits for them if necessary. Returns 0 only at the end.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let result = match self {
                Self::Stream => stdin().read(buffer),
                Self::Copy(file, at) => file.read_at(buffer, *at).inspect(|count| *at += *count as u64),
                Self::Pipe(pipe) => pipe.read(buffer),
            };
            match result {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // A pipe is empty, and is being copied or was made non-blocking by another program.
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    is_readable(PollTimeout::NONE);
                }
                done => return done,
            }
        }
    }
}

/// True if a file or a pipe on standard input has unread bytes now.
pub(super) fn is_pending() -> bool {
    let Some(mut file) = duplicate() else { return false };
    match file.metadata() {
        Ok(about) if about.is_file() => file.stream_position().is_ok_and(|at| at < about.len()),
        Ok(about) if about.file_type().is_fifo() => is_readable(PollTimeout::ZERO),
        Ok(_) | Err(_) => false,
    }
}

fn duplicate() -> Option<File> {
    stdin().as_fd().try_clone_to_owned().ok().map(File::from)
}

fn is_readable(timeout: PollTimeout) -> bool {
    let input = stdin();
    let mut fds = [PollFd::new(input.as_fd(), PollFlags::POLLIN)];
    poll(&mut fds, timeout).is_ok() && fds[0].revents().is_some_and(|events| events.contains(PollFlags::POLLIN))
}

/// Asks a question on the terminal, and fails unless the answer is yes.
pub(super) fn confirm(question: &str) -> Result<(), Failure> {
    eprint!("{question} [y/N] ");
    let mut answer = String::new();
    stdin().read_line(&mut answer).map_err(|error| Failure::failed(format!("cannot read the answer: {error}")))?;
    match answer.trim().to_lowercase().as_str() {
        "y" | "yes" => Ok(()),
        _ => Err(Failure::failed("cancelled; nothing has changed")),
    }
}
