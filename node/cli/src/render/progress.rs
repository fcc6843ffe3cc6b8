//! A progress line on standard error. On a terminal it appears for work that takes more than a second.

use std::io::{IsTerminal as _, Write as _};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The delay before the line first appears.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// The interval between redraws.
const PAUSE: Duration = Duration::from_millis(200);
/// The delay before the first line in a file or a pipe.
const LOG_DELAY: Duration = Duration::from_secs(5);
/// The interval between lines in a file or a pipe.
const LOG_PAUSE: Duration = Duration::from_secs(30);

/// Runs `work` and shows `text` as the progress line meanwhile, if standard error is a terminal.
pub(crate) fn with_progress<T>(text: impl Fn() -> String + Sync, work: impl FnOnce() -> T) -> T {
    if !std::io::stderr().is_terminal() {
        return work();
    }
    with_logged_progress(text, work)
}

/// Runs `work` and shows `text` meanwhile: as the progress line on a terminal, and as occasional lines elsewhere.
pub(crate) fn with_logged_progress<T>(text: impl Fn() -> String + Sync, work: impl FnOnce() -> T) -> T {
    // The sender is dropped when `work` returns or panics, which stops the drawing thread.
    let (at_work, over) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(|| if std::io::stderr().is_terminal() { show(&text, over) } else { log(&text, over) });
        let _at_work = at_work;
        work()
    })
}

fn show(text: &(impl Fn() -> String + Sync), over: mpsc::Receiver<()>) {
    let mut pause = INITIAL_DELAY;
    while over.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        pause = PAUSE;
        line(&text());
    }
    if pause == PAUSE {
        line("");
    }
}

fn log(text: &(impl Fn() -> String + Sync), over: mpsc::Receiver<()>) {
    let mut pause = LOG_DELAY;
    while over.recv_timeout(pause) == Err(RecvTimeoutError::Timeout) {
        pause = LOG_PAUSE;
        print_note(&text());
    }
}

/// Prints a line that stays, in place of the progress line. It ignores write errors, since Ctrl-C also ends the reader
/// of a pipe.
pub(crate) fn print_note(text: &str) {
    let mut out = std::io::stderr();
    let clear = if out.is_terminal() { "\r\x1b[K" } else { "" };
    let _ignored = writeln!(out, "{clear}{text}");
}

/// Redraws the line, ignoring write errors.
fn line(text: &str) {
    let mut out = std::io::stderr();
    let _ignored = write!(out, "\r\x1b[K{text}").and_then(|()| out.flush());
}

/// Colours text red if standard error is a terminal.
pub(crate) fn red(text: &str) -> String {
    if std::io::stderr().is_terminal() { format!("\x1b[31m{text}\x1b[0m") } else { text.to_owned() }
}
