//! The terminal on standard input: its size, and raw mode for `dunlin exec`.

use std::io::{self, stdin};
use std::process::{Command, Stdio};

use dunlin_api::session::Size;
use nix::sys::signal::Signal;
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};

use crate::signals::{exit_by, on_signals};

/// The terminal's size, or `None` if `stty` cannot report it.
pub(crate) fn size() -> Option<Size> {
    let stty = Command::new("stty").arg("size").stdin(Stdio::inherit()).output().ok()?;
    let text = String::from_utf8(stty.stdout).ok()?;
    let mut numbers = text.split_whitespace().map_while(|word| word.parse().ok());
    let rows = numbers.next()?;
    let columns = numbers.next()?;
    Some(Size { columns, rows })
}

/// Keeps the terminal in raw mode, so that every key, including Ctrl-C, is passed on. The previous mode is restored on
/// drop and on SIGHUP, SIGINT, SIGQUIT and SIGTERM.
pub(crate) struct RawMode {
    before: Termios,
}

impl RawMode {
    /// Enters raw mode and calls `resized` whenever the terminal's size changes.
    pub(crate) fn enter(resized: impl Fn(Size) + Clone + Send + 'static) -> io::Result<Self> {
        let before = tcgetattr(stdin())?;
        let saved = before.clone();
        let signals = [Signal::SIGWINCH, Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM];
        on_signals(&signals, move |signal| {
            if signal != Signal::SIGWINCH {
                restore(&saved);
                exit_by(signal);
            }
            if let Some(size) = size() {
                resized(size);
            }
        })?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(stdin(), SetArg::TCSANOW, &raw)?;
        Ok(Self { before })
    }
}

impl Drop for RawMode {
    fn drop(&mut self) {
        restore(&self.before);
    }
}

fn restore(before: &Termios) {
    // This fails if the terminal has hung up, and then there is nothing to restore.
    let _ignored = tcsetattr(stdin(), SetArg::TCSANOW, before);
}
