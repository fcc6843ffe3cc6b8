//! Polls a condition until a deadline. On timeout, the panic message gives the last reason why it did not hold.

use std::time::{Duration, Instant};

/// The shortest polling interval. No test relies on something happening within it.
const PAUSE: Duration = Duration::from_millis(20);
/// The longest polling interval. The number is a guess.
const LONGEST_PAUSE: Duration = Duration::from_millis(400);

/// Calls `probe` until it returns `Ok`. A long wait calls a slow probe less often, so that a probe which starts a
/// process does not keep a processor busy.
///
/// # Panics
/// On timeout, with the last error of `probe`.
pub fn until<T>(what: &str, within: Duration, probe: impl FnMut() -> Result<T, String>) -> T {
    poll(what, within, LONGEST_PAUSE, probe)
}

/// Calls `probe` until it returns `Ok`, with pauses that stay short enough for a measurement.
///
/// # Panics
/// On timeout, with the last error of `probe`.
pub fn watch_until<T>(what: &str, within: Duration, probe: impl FnMut() -> Result<T, String>) -> T {
    poll(what, within, PAUSE, probe)
}

fn poll<T>(what: &str, within: Duration, longest_pause: Duration, mut probe: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        let probe_start = Instant::now();
        match probe() {
            Ok(value) => return value,
            Err(missing) if start.elapsed() > within => panic_timed_out(what, within, &missing),
            Err(_) => {
                let pause = (10 * probe_start.elapsed()).min(start.elapsed() / 8);
                std::thread::park_timeout(pause.clamp(PAUSE, longest_pause));
            }
        }
    }
}

/// Calls an async `probe` until it returns `Ok`. Needs a tokio runtime.
///
/// # Panics
/// On timeout, with the last error of `probe`.
pub async fn until_async<T>(what: &str, within: Duration, mut probe: impl AsyncFnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        match probe().await {
            Ok(value) => return value,
            Err(missing) if start.elapsed() > within => panic_timed_out(what, within, &missing),
            Err(_) => tokio::time::sleep(PAUSE).await,
        }
    }
}

/// Calls an async `condition` until it returns `true`. Needs a tokio runtime.
///
/// # Panics
/// On timeout.
pub async fn until_true(what: &str, within: Duration, condition: impl AsyncFn() -> bool) {
    let probe = async || if condition().await { Ok(()) } else { Err("the condition is false".to_owned()) };
    until_async(what, within, probe).await;
}

fn panic_timed_out(what: &str, within: Duration, missing: &str) -> ! {
    panic!("timed out after {within:?} waiting for {what}; last error: {missing}")
}
