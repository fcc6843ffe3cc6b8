//! Output formatting: tables for people and JSON for programs.

pub(crate) mod progress;
pub(crate) mod replica;
pub(crate) mod table;
pub(crate) mod terminal;

use std::io::Write as _;

pub(crate) use dunlin_core::text::span;
use jiff::Timestamp;
use serde::Serialize;

use crate::failure::Failure;

/// Prints one JSON document.
///
/// # Errors
/// Standard output is closed, or the value cannot be serialized.
pub(crate) fn json<T: Serialize>(value: &T) -> Result<(), Failure> {
    let text = serde_json::to_string_pretty(value).map_err(|e| Failure::failed(e.to_string()))?;
    print_line(&text)
}

/// Prints a line. A closed pipe (`dunlin ps | head -1`) gives a silent failure instead of a panic.
///
/// # Errors
/// If standard output is closed.
pub(crate) fn print_line(text: &str) -> Result<(), Failure> {
    writeln!(std::io::stdout(), "{text}").map_err(|e| Failure::output(&e))
}

/// Prints raw bytes and flushes them.
///
/// # Errors
/// If standard output is closed.
pub(crate) fn print(bytes: &[u8]) -> Result<(), Failure> {
    let mut out = std::io::stdout().lock();
    out.write_all(bytes).and_then(|()| out.flush()).map_err(|e| Failure::output(&e))
}

/// Formats the time since a Unix timestamp in milliseconds: `3s`, `5m`, `2h`, `4d`.
pub(crate) fn age(since_ms: u64) -> String {
    span(now_ms().saturating_sub(since_ms) / 1_000)
}

/// Formats the time until a Unix timestamp in milliseconds as `in 5m`. Returns `past` if less than a second is left.
pub(crate) fn until(at_ms: u64, past: &str) -> String {
    let left = at_ms.saturating_sub(now_ms()) / 1_000;
    if left == 0 { past.to_owned() } else { format!("in {}", span(left)) }
}

/// Milliseconds since the Unix epoch.
pub(crate) fn now_ms() -> u64 {
    dunlin_host::clock::wall().0
}

/// Formats a Unix timestamp in milliseconds as `2026-01-31T12:00:00.000Z`.
pub(crate) fn clock(ms: u64) -> String {
    let at = i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    format!("{:.3}", at.unwrap_or(Timestamp::MAX))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timestamps_are_formatted_as_utc_dates() {
        assert_eq!(clock(0), "1970-01-01T00:00:00.000Z");
        assert_eq!(clock(951_782_400_123), "2000-02-29T00:00:00.123Z");
        assert_eq!(clock(1_795_219_199_000), "2026-11-20T23:59:59.000Z");
    }
}
