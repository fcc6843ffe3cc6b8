//! The terminal on standard input: its size, and raw mode for `dunlin exec`.

use std::io::stdin;
use std::process::{Command, Stdio, exit};
use std::thread;

use dunlin_api::session::Size;
use nix::sys::signal::{SigSet, Signal};
use nix::sys::termios::{SetArg, Termios, cfmakeraw, tcgetattr, tcsetattr};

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
    ///
    /// Call this before spawning other threads, or they would receive the signals that it waits for.
    pub(crate) fn enter(resized: impl Fn(Size) + Send + 'static) -> nix::Result<Self> {
        let before = tcgetattr(stdin())?;
        let mut signals = SigSet::empty();
        for signal in [Signal::SIGWINCH, Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM] {
            signals.add(signal);
        }
        signals.thread_block()?;
        let mut raw = before.clone();
        cfmakeraw(&mut raw);
        tcsetattr(stdin(), SetArg::TCSANOW, &raw)?;
        let own = Self { before: before.clone() };
        thread::spawn(move || {
            while let Ok(signal) = signals.wait() {
                if signal != Signal::SIGWINCH {
                    restore(&before);
                    exit(128 + signal as i32);
                }
                if let Some(size) = size() {
                    resized(size);
                }
            }
        });
        Ok(own)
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
