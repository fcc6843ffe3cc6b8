//! Reads durations, sizes and CPU counts from a Compose file, and reports the ones that are malformed or out of range.

use alloc::format;

use dunlin_core::amount::{Dialect, parse_cpus, parse_duration, parse_size};
use dunlin_gossip::time::Duration;

use crate::diagnostic::Log;
use crate::value::Value;

/// The longest accepted duration. A longer one probably has the wrong unit.
const MAX_DURATION: Duration = Duration::from_secs(365 * 24 * 3_600);

const DURATION: &str = "write a number and a unit (us, ms, s, m, h), as in 30s, 1m30s or 500ms";
const BYTES: &str = "write a number and a unit (b, k, m, g, t), as in 512m or 1.5gb";
const CPUS: &str = "write a number of CPUs, as in 0.5 or 2";

/// Reads a duration of at most a year.
pub(crate) fn duration(value: &Value<'_>, log: &mut Log<'_>) -> Option<Duration> {
    let text = value.scalar(log, "a duration", DURATION)?;
    let Some(found) = parse_duration(text, Dialect::Compose) else {
        if text.bytes().all(|b| b.is_ascii_digit()) && !text.is_empty() {
            value.type_error(log, "a duration", format!("add the unit: {text}s"));
        } else {
            value.type_error(log, "a duration", DURATION);
        }
        return None;
    };
    if found > MAX_DURATION {
        value.error(log, format!("{text} is longer than a year"), DURATION);
        return None;
    }
    Some(found)
}

/// Reads a duration of at least a millisecond.
pub(crate) fn positive_duration(value: &Value<'_>, log: &mut Log<'_>) -> Option<Duration> {
    let found = duration(value, log)?;
    if found < Duration::from_millis(1) {
        value.error(log, "the duration is shorter than 1ms", "leave it out for the default, or write a longer one");
        return None;
    }
    Some(found)
}

/// Reads an amount of memory. Every unit is a power of 1024, as in Compose.
pub(crate) fn bytes(value: &Value<'_>, log: &mut Log<'_>) -> Option<u64> {
    let text = value.scalar(log, "an amount of memory", BYTES)?;
    let found = parse_size(text, Dialect::Compose);
    if found.is_none() {
        value.type_error(log, "an amount of memory", BYTES);
    }
    found
}

/// Reads a number of CPUs, in thousandths, rounded up.
pub(crate) fn cpu_milli(value: &Value<'_>, log: &mut Log<'_>) -> Option<u64> {
    let text = value.scalar(log, "a number of CPUs", CPUS)?;
    let found = parse_cpus(text, Dialect::Compose).filter(|milli| *milli <= 1_000_000_000);
    if found.is_none() {
        value.type_error(log, "a number of CPUs", CPUS);
    }
    found
}
