//! Handles signals on a thread of their own.
//!
//! It uses handlers and not a signal mask, which would miss the threads that run already and be inherited by `ssh`.

use std::io;

use nix::sys::signal::Signal;
use tokio::signal::unix::{SignalKind, signal};

/// Calls `handle` for each of these signals, from now until the process exits. They lose their default action.
pub(crate) fn on_signals(signals: &[Signal], handle: impl Fn(Signal) + Clone + Send + 'static) -> io::Result<()> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_io().build()?;
    for &kind in signals {
        let _in_runtime = runtime.enter();
        let mut arrivals = signal(SignalKind::from_raw(kind as i32))?;
        let handle = handle.clone();
        runtime.spawn(async move {
            while arrivals.recv().await.is_some() {
                handle(kind);
            }
        });
    }
    std::thread::spawn(move || runtime.block_on(std::future::pending::<()>()));
    Ok(())
}

/// Exits with the code that a shell reports for a signal.
pub(crate) fn exit_by(signal: Signal) -> ! {
    std::process::exit(128 + signal as i32)
}
