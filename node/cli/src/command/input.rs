//! Standard input that is meant for a remote command.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Seek as _, stdin};
use std::os::fd::AsFd as _;
use std::os::unix::fs::{FileExt as _, FileTypeExt as _};

use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// A reader of standard input.
pub(super) enum Input {
    /// Consumes the input.
    Stream,
    /// Reads a regular file from this position on, and leaves the position that it shares with the shell alone. So
    /// `while read ...; do dunlin exec ...; done <list` sees every line.
    Copy(File, u64),
}

impl Input {
    /// Opens standard input. With `may_consume`, even a regular file is consumed.
    pub(super) fn open(may_consume: bool) -> Self {
        let file = duplicate().filter(|file| !may_consume && file.metadata().is_ok_and(|about| about.is_file()));
        file.and_then(|mut file| file.stream_position().ok().map(|at| Self::Copy(file, at))).unwrap_or(Self::Stream)
    }

    /// Reads the next bytes, and waits for them if necessary. Returns 0 only at the end.
    pub(super) fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        loop {
            let result = match self {
                Self::Stream => stdin().read(buffer),
                Self::Copy(file, at) => file.read_at(buffer, *at).inspect(|count| *at += *count as u64),
            };
            match result {
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                // Another program has made the pipe non-blocking.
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
