//! A progress line on standard error. It appears only on a terminal, and only for work that takes more than a second.

use std::io::{IsTerminal as _, Write as _};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

/// The delay before the line first appears.
const INITIAL_DELAY: Duration = Duration::from_secs(1);
/// The interval between redraws.
const PAUSE: Duration = Duration::from_millis(200);

/// Runs `work` and shows `text` as the progress line meanwhile.
pub(crate) fn with_progress<T>(text: impl Fn() -> String + Sync, work: impl FnOnce() -> T) -> T {
    if !std::io::stderr().is_terminal() {
        return work();
    }
    // The sender is dropped when `work` returns or panics, which stops the drawing thread.
    let (at_work, over) = mpsc::channel::<()>();
    std::thread::scope(|scope| {
        scope.spawn(|| show(&text, over));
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

/// Redraws the line, ignoring write errors.
fn line(text: &str) {
    let mut out = std::io::stderr();
    let _ignored = write!(out, "\r\x1b[K{text}").and_then(|()| out.flush());
}

/// Colours text red for the progress line.
pub(crate) fn red(text: &str) -> String {
    format!("\x1b[31m{text}\x1b[0m")
}
