//! An interactive shell in a replica, for the key `s`.
//!
//! `dunlin exec` leaves a thread reading standard input until the process exits. Here that thread would swallow the
//! first key after the shell, so the caller's thread polls instead.

use std::io::stdin;
use std::os::fd::AsFd as _;

use dunlin_api::session::{ExecBody, Frame, Size};
use dunlin_api::{ExecCommand, RequestBody};
use nix::errno::Errno;
use nix::poll::{PollFd, PollFlags, poll};

use crate::client::Client;
use crate::command::exec::relay_output;
use crate::command::logs::plain::to_plain_text;
use crate::failure::Failure;
use crate::render;

/// Starts bash if the replica has it, else sh.
const SHELL: [&str; 3] = ["sh", "-c", "command -v bash >/dev/null && exec bash || exec sh"];
/// How often to check whether the shell has exited or the terminal's size has changed, in milliseconds.
const POLL_INTERVAL_MS: u8 = 50;

/// Runs the shell until it exits. The terminal must be in raw mode.
///
/// # Errors
/// The shell cannot be started, or the connection to it breaks.
pub(super) fn run(client: &Client, allocation: &str, replica: &str) -> Result<(), Failure> {
    let mut size = terminal_size();
    let body = ExecBody {
        allocation: allocation.to_owned(),
        command: SHELL.map(str::to_owned).to_vec(),
        terminal: Some(size),
        ..ExecBody::default()
    };
    let (mut output, mut input) = client.open_session(ExecCommand, &body)?;
    let greeting = format!("Shell in {}. Type exit to return to dunlin top.\r\n", to_plain_text(replica.as_bytes()));
    render::print(greeting.as_bytes())?;
    let relay = std::thread::spawn(move || relay_output(&mut output));
    while !relay.is_finished() && forward_input(&mut input, &mut size).is_ok() {}
    let (code, why) = relay.join().map_err(|_| Failure::failed("the shell's output was lost"))??;
    match code {
        _ if !why.is_empty() => Err(Failure::failed(why)),
        126 | 127 => Err(Failure::failed(format!("the shell exited with code {code}; does {replica} have sh?"))),
        _ => Ok(()),
    }
}

/// Waits briefly for keys and sends them. Also sends the terminal's size if it differs from `size`.
fn forward_input(input: &mut RequestBody, size: &mut Size) -> std::io::Result<()> {
    let current = terminal_size();
    if (current.columns, current.rows) != (size.columns, size.rows) {
        *size = current;
        input.send_chunk(&Frame::Size(current).into_bytes())?;
    }
    let terminal = stdin();
    match poll(&mut [PollFd::new(terminal.as_fd(), PollFlags::POLLIN)], POLL_INTERVAL_MS) {
        Ok(0) | Err(Errno::EINTR) => return Ok(()),
        ready => ready?,
    };
    // `Stdin` buffers, which would hide keys from the next `poll`.
    let mut keys = vec![0; 4_096];
    let count = nix::unistd::read(terminal.as_fd(), &mut keys)?;
    keys.truncate(count);
    input.send_chunk(&Frame::Input(keys).into_bytes())?;
    if count == 0 { Err(std::io::ErrorKind::UnexpectedEof.into()) } else { Ok(()) }
}

fn terminal_size() -> Size {
    ratatui::crossterm::terminal::size().map(|(columns, rows)| Size { columns, rows }).unwrap_or_default()
}
