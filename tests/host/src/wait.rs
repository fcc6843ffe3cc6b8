//! Polls a condition until a deadline. On timeout, the panic message gives the last reason why it did not hold.

use std::time::{Duration, Instant};

/// The polling interval. No test relies on something happening within it.
const PAUSE: Duration = Duration::from_millis(20);

/// Calls `probe` until it returns `Ok`.
///
/// # Panics
/// On timeout, with the last error of `probe`.
pub fn until<T>(what: &str, within: Duration, mut probe: impl FnMut() -> Result<T, String>) -> T {
    let start = Instant::now();
    loop {
        match probe() {
            Ok(value) => return value,
            Err(missing) if start.elapsed() > within => panic_timed_out(what, within, &missing),
            Err(_) => std::thread::park_timeout(PAUSE),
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
