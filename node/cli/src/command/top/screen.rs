//! Takes over the terminal, and restores it on return, on a panic in any thread, and on a signal.

use std::io::{self, BufWriter, Stdout, stdout};
use std::process::exit;
use std::sync::atomic::{AtomicBool, Ordering};

use nix::sys::signal::Signal;
use ratatui::backend::CrosstermBackend;
use ratatui::crossterm::cursor::Show;
use ratatui::crossterm::execute;
use ratatui::crossterm::style::{Attribute, SetAttribute};
use ratatui::crossterm::terminal::{EnterAlternateScreen, LeaveAlternateScreen, disable_raw_mode, enable_raw_mode};
use ratatui::layout::Rect;
use ratatui::{Frame, Terminal};

use crate::signals::{exit_by, on_signals};

/// The exit code of a Rust program that panics.
const PANIC_EXIT_CODE: i32 = 101;

/// True while the alternate screen is shown. Leaving it twice would move the cursor over the text printed in between.
static IS_ALTERNATE: AtomicBool = AtomicBool::new(false);

/// The terminal in raw mode, showing the alternate screen.
pub(super) struct Screen(Terminal<CrosstermBackend<BufWriter<Stdout>>>);

impl Screen {
    pub(super) fn enter() -> io::Result<Self> {
        exit_on_signals()?;
        let report = std::panic::take_hook();
        std::panic::set_hook(Box::new(move |panic| {
            let _no_more_frames = stdout().lock();
            restore();
            report(panic);
            exit(PANIC_EXIT_CODE);
        }));
        let screen = Self(Terminal::new(CrosstermBackend::new(BufWriter::new(stdout())))?);
        enable_raw_mode()?;
        show_alternate()?;
        Ok(screen)
    }

    pub(super) fn area(&self) -> io::Result<Rect> {
        self.0.size().map(Rect::from)
    }

    pub(super) fn draw(&mut self, draw: impl FnOnce(&mut Frame<'_>)) -> io::Result<()> {
        // Another thread must not restore the terminal in the middle of a frame.
        let _whole_frame = stdout().lock();
        self.0.draw(draw).map(drop)
    }

    /// Shows the normal screen while `run` runs. The terminal stays in raw mode.
    pub(super) fn suspend<T>(&mut self, run: impl FnOnce() -> T) -> io::Result<T> {
        show_normal()?;
        let result = run();
        show_alternate()?;
        // A resize clears the screen and makes the next frame draw every cell.
        self.0.resize(self.area()?)?;
        Ok(result)
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        restore();
    }
}

fn show_alternate() -> io::Result<()> {
    IS_ALTERNATE.store(true, Ordering::SeqCst);
    execute!(stdout(), EnterAlternateScreen)
}

fn show_normal() -> io::Result<()> {
    if !IS_ALTERNATE.swap(false, Ordering::SeqCst) {
        return Ok(());
    }
    execute!(stdout(), SetAttribute(Attribute::Reset), LeaveAlternateScreen, Show)
}

fn restore() {
    // Both fail if the terminal has hung up, and then there is nothing to restore.
    let _ignored = (disable_raw_mode(), show_normal());
}

/// Handles the signals that end a program on a thread of their own, since the main thread may be blocked.
fn exit_on_signals() -> io::Result<()> {
    on_signals(&[Signal::SIGHUP, Signal::SIGINT, Signal::SIGQUIT, Signal::SIGTERM], |signal| {
        let _no_more_frames = stdout().lock();
        restore();
        exit_by(signal);
    })
}
