//! Reads a pipe without emptying it.
//!
//! The pipe on standard input may be meant for the command (`gunzip <dump.gz | dunlin exec ...`) or for the shell
//! (`ls | while read ...`, `ssh host <<EOF`). Nothing tells these apart, so both get its bytes. That ends when the pipe
//! is full: its writer continues only if the bytes are consumed.

use std::fs::File;
use std::io::{self, Read};
use std::os::fd::{AsFd, AsRawFd as _};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, fcntl};
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

/// The pause between two looks at a pipe. `poll` cannot wait for more bytes in a pipe that has some.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// A reader that copies the bytes of a pipe until it is full, and consumes them from then on.
pub(in crate::command) struct PipeCopy {
    pipe: File,
    /// The bytes that this reader has returned and left in the pipe. `None` once it consumes.
    returned: Option<Vec<u8>>,
}

impl PipeCopy {
    pub(super) const fn new(pipe: File) -> Self {
        Self { pipe, returned: Some(Vec::new()) }
    }
}

impl Read for PipeCopy {
    /// Fails with `WouldBlock` if the pipe is empty and has a writer.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        while let Some(returned) = &mut self.returned {
            // Checked first, so that the copy has the writer's last bytes.
            let is_closed = has_event(&self.pipe, PollFlags::POLLHUP)?;
            let content = match peek(&self.pipe) {
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
                // If the kernel refuses a copy, the command still has to get its input.
                Ok(None) | Err(_) => {
                    self.pipe.read_exact(returned)?;
                    self.returned = None;
                    break;
                }
                Ok(Some(content)) => content,
            };
            // If another reader has taken bytes, the pipe is not meant for the command.
            let Some(mut new) = content.strip_prefix(returned.as_slice()) else { return Ok(0) };
            let count = new.read(buffer)?;
            returned.extend(buffer.iter().take(count));
            if count > 0 || is_closed || content.is_empty() {
                return Ok(count);
            }
            std::thread::sleep(POLL_INTERVAL);
        }
        self.pipe.read(buffer)
    }
}

/// Copies the content of a pipe. `None` if the pipe is full.
fn peek(pipe: &File) -> io::Result<Option<Vec<u8>>> {
    let (mut reader, writer) = io::pipe()?;
    // The kernel copies page by page, so a second pipe of the same size is full exactly if the first one is.
    let size = fcntl(pipe, FcntlArg::F_GETPIPE_SZ)?;
    fcntl(&writer, FcntlArg::F_SETPIPE_SZ(size))?;
    tee(pipe, &writer, size.unsigned_abs() as usize)?;
    if !has_event(&writer, PollFlags::POLLOUT)? {
        return Ok(None);
    }
    drop(writer);
    let mut content = Vec::new();
    reader.read_to_end(&mut content)?;
    Ok(Some(content))
}

#[allow(unsafe_code, reason = "the standard library has no `tee`")]
fn tee(from: &File, to: &io::PipeWriter, limit: usize) -> nix::Result<()> {
    // SAFETY: both descriptors are open, and the call gets no pointer.
    Errno::result(unsafe { libc::tee(from.as_raw_fd(), to.as_raw_fd(), limit, libc::SPLICE_F_NONBLOCK) }).map(drop)
}

fn has_event(pipe: &impl AsFd, event: PollFlags) -> io::Result<bool> {
    let mut fds = [PollFd::new(pipe.as_fd(), event)];
    poll(&mut fds, PollTimeout::ZERO)?;
    Ok(fds[0].revents().is_some_and(|events| events.contains(event)))
}
