//! Reads the durations and times of all options.

#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::ops::RangeInclusive;
use std::time::Duration;

use clap::builder::TypedValueParser;
use clap::error::ErrorKind;
use clap::{Arg, Command};
use dunlin_core::amount::{Dialect, parse_duration};
use dunlin_host::clock;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::failure::Failure;

const EXPECTED_DURATION: &str = "expected a number of seconds, or a duration such as 5m";
const EXPECTED_TIME: &str = "expected a time such as 2h, 14:30, '2026-03-01 14:30' or 2026-03-01T14:30:00Z";

fn is_number(text: &str) -> bool {
    text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.')
}

/// Reads a duration. A bare number has this `unit`.
pub(crate) fn read_duration(text: &str, unit: &str) -> Option<Duration> {
    let text = text.trim();
    let unit = if is_number(text.trim_start_matches('+')) { unit } else { "" };
    parse_duration(&format!("{text}{unit}"), Dialect::Dunlin)
}

/// Parses a duration or a number of seconds. Its error omits the value, which is a secret after `--heartbeat URL`.
#[derive(Clone)]
pub(crate) struct DurationParser;

impl TypedValueParser for DurationParser {
    type Value = Duration;

    fn parse_ref(&self, command: &Command, arg: Option<&Arg>, value: &OsStr) -> Result<Duration, clap::Error> {
        read_duration(&value.to_string_lossy(), "s").ok_or_else(|| {
            let name = arg.and_then(Arg::get_long).unwrap_or_default();
            let message = format!("invalid value for '--{name}': {EXPECTED_DURATION}\n");
            clap::Error::raw(ErrorKind::ValueValidation, message).with_cmd(command)
        })
    }
}

/// Makes the parser of a timeout, which rounds up to whole seconds.
pub(crate) fn parse_seconds(range: RangeInclusive<u32>) -> impl Fn(&str) -> Result<u32, String> + Clone {
    move |text| {
        let Some(duration) = read_duration(text, "s") else { return Err(EXPECTED_DURATION.to_owned()) };
        match u32::try_from(duration.as_millis().div_ceil(1_000)) {
            Ok(seconds) if range.contains(&seconds) => Ok(seconds),
            Ok(_) | Err(_) => Err(format!("expected {} to {} seconds", range.start(), range.end())),
        }
    }
}

pub(crate) fn parse_hours(text: &str) -> Result<u32, &'static str> {
    count_units(text, "h").ok_or("expected one or more whole hours, such as 12, 12h or 7d")
}

pub(crate) fn parse_days(text: &str) -> Result<u32, &'static str> {
    count_units(text, "d").ok_or("expected one or more whole days, such as 30, 30d or 4w")
}

/// Reads the lifetime of a credential as a number of units. Rounding would change when it expires.
fn count_units(text: &str, unit: &str) -> Option<u32> {
    let lifetime = read_duration(text, unit)?.as_nanos();
    let one = read_duration("1", unit)?.as_nanos();
    if lifetime == 0 || !lifetime.is_multiple_of(one) {
        return None;
    }
    u32::try_from(lifetime / one).ok()
}

/// The offset of the local time zone at a moment.
pub(crate) fn find_local_offset(at: Timestamp) -> Offset {
    Offset::from_seconds(clock::utc_offset_seconds(at.as_second())).unwrap_or(Offset::UTC)
}

fn read_clock() -> Timestamp {
    Timestamp::from_nanosecond(i128::from(clock::wall_nanos())).unwrap_or_default()
}

/// Parses `--since` or `--until` into nanoseconds since 1970.
pub(crate) fn parse_time(text: &str) -> Result<u64, &'static str> {
    let text = text.trim();
    let now = read_clock();
    let nanos = read_log_time(text, now, find_local_offset(now)).ok_or(EXPECTED_TIME)?;
    // No output is as old as 1970, and 0 would lift --until.
    Ok(if text == "0" { 0 } else { u64::try_from(nanos.max(1)).unwrap_or(u64::MAX) })
}

/// Reads a time, or one of two more forms of `docker logs`: seconds since 1970, and `-5m` for the future.
///
/// A restore takes neither. It would answer `--at -2h` or `--at 202603011430` with the newest data.
fn read_log_time(text: &str, now: Timestamp, zone: Offset) -> Option<i128> {
    if is_number(text) {
        return i128::try_from(read_duration(text, "s")?.as_nanos()).ok();
    }
    match text.strip_prefix('-') {
        Some(ahead) => Some(now.as_nanosecond() + read_nanos(ahead)?),
        None => read_time(text, now, zone),
    }
}

/// The value of `--at`.
#[derive(Clone, Debug)]
pub(crate) struct RestoreTime {
    text: String,
    /// When the command began. An age counts from then.
    now: Timestamp,
}

pub(crate) fn parse_restore_time(text: &str) -> Result<RestoreTime, &'static str> {
    let time = RestoreTime { text: text.trim().to_owned(), now: read_clock() };
    time.read_in(Offset::UTC).ok_or(EXPECTED_TIME)?;
    Ok(time)
}

impl RestoreTime {
    /// The time in milliseconds since 1970.
    ///
    /// # Errors
    /// It has no offset and the local zone is not UTC, or it is in the future. A guess could return the very data that
    /// the user wants to be rid of.
    pub(crate) fn resolve(&self) -> Result<u64, Failure> {
        self.resolve_with(find_local_offset)
    }

    fn resolve_with(&self, find_offset: impl Fn(Timestamp) -> Offset) -> Result<u64, Failure> {
        let read = |zone| self.read_in(zone).ok_or_else(|| Failure::usage(EXPECTED_TIME, ""));
        let ms = read(Offset::UTC)?;
        let at = to_timestamp(ms);
        // Near a change of summer time, only a second look finds the offset of the local moment.
        let zone = find_offset(to_timestamp(read(find_offset(at))?));
        let local = to_timestamp(read(zone)?);
        if local != at {
            let what = format!("--at '{}' has no offset, and this machine's time zone is not UTC", self.text);
            let remedy = format!("--at {:.0} for local time, or --at {at:.0}", local.display_with_offset(zone));
            return Err(Failure::usage(what, remedy));
        }
        if at.as_second() > self.now.as_second() {
            let what = format!("--at '{}' is in the future; it is {:.0} now", self.text, self.now);
            return Err(Failure::usage(what, "correct the time, or write --at 0s for the newest state"));
        }
        Ok(ms)
    }

    fn read_in(&self, zone: Offset) -> Option<u64> {
        read_restore_time(&self.text, self.now, zone)
    }
}

/// Reads a time as milliseconds. A date or time of day stands for the end of its second, since listings omit fractions.
fn read_restore_time(text: &str, now: Timestamp, zone: Offset) -> Option<u64> {
    let ms = u64::try_from(read_time(text, now, zone)?.max(0) / 1_000_000).ok()?;
    Some(if read_age(text).is_some() { ms } else { ms / 1_000 * 1_000 + 999 })
}

pub(crate) fn to_timestamp(ms: u64) -> Timestamp {
    i64::try_from(ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok()).unwrap_or_default()
}

/// Reads an age, a date or a time of day as nanoseconds since 1970. `zone` counts if the text has no offset.
fn read_time(text: &str, now: Timestamp, zone: Offset) -> Option<i128> {
    if let Some(age) = read_age(text) {
        return Some(now.as_nanosecond() - age);
    }
    if let Some(at) = read_date(text, zone).or_else(|| read_time_of_day(text.trim_start_matches(['T', 't']), now, zone))
    {
        return Some(at.as_nanosecond());
    }

    // Docker also takes a date with an offset and no time.
    let (date, offset) = text.split_at_checked("2026-01-31".len())?;
    Some(read_date(&format!("{date}T00:00{offset}"), zone)?.as_nanosecond())
}

fn read_nanos(text: &str) -> Option<i128> {
    i128::try_from(parse_duration(text, Dialect::Dunlin)?.as_nanos()).ok()
}

fn read_age(text: &str) -> Option<i128> {
    read_nanos(text.trim_end_matches("ago").trim_end())
}

fn read_date(text: &str, zone: Offset) -> Option<Timestamp> {
    text.parse::<Timestamp>().ok().or_else(|| zone.to_timestamp(text.parse::<DateTime>().ok()?).ok())
}

/// Reads a time such as `14:30` or `14:30+01:00` as its last occurrence. `zone` counts if the text has no offset.
fn read_time_of_day(text: &str, now: Timestamp, zone: Offset) -> Option<Timestamp> {
    if !text.contains(':') {
        return None;
    }
    let today = Offset::UTC.to_datetime(now).date();
    let yesterday = today.yesterday().ok()?;
    // The date in the text's zone may be a day ahead of UTC, or a day behind.
    for day in [today.tomorrow().ok()?, today, yesterday, yesterday.yesterday().ok()?] {
        let at = read_date(&format!("{day}T{text}"), zone)?;
        if at <= now {
            return Some(at);
        }
    }
    None
}
