//! The single values of scenario files: numbers, times, sizes, names and zone letters.

use std::time::Duration;

use dunlin_core::amount::{Dialect, parse_duration, parse_size};
use dunlin_gossip::rng::Ratio;
use serde::Serialize;

use super::syntax::{Custom, Scalar, Syntax as _};
use crate::world::queue::{MS, Nanos, SECOND};

/// Each zone is named by one letter.
pub(super) const MAX_ZONES: u32 = 26;
/// The error for an unknown service lists at most this many known ones.
const MAX_LISTED: usize = 20;

/// A number that may depend on the number of hosts.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Count {
    /// An absolute number.
    Fixed(u32),
    /// This many per host.
    PerHost(u32),
    /// This percentage of the number of hosts, and at least one.
    Percent(u32),
}

impl Count {
    /// Resolves the count for a cluster of `hosts` hosts.
    #[must_use]
    pub fn among(self, hosts: u32) -> u32 {
        match self {
            Self::Fixed(n) => n,
            Self::PerHost(n) => n.saturating_mul(hosts),
            Self::Percent(n) => (u64::from(hosts) * u64::from(n) / 100).max(1).try_into().unwrap_or(u32::MAX),
        }
    }
}

/// `3`, `2/host` or `10%`.
pub(super) const COUNT: Scalar<Count> = Scalar {
    parse: |text| {
        if let Some(n) = text.strip_suffix("/host") {
            n.parse().ok().map(Count::PerHost)
        } else if let Some(n) = text.strip_suffix('%') {
            n.parse().ok().map(Count::Percent)
        } else {
            text.parse().ok().map(Count::Fixed)
        }
    },
    format: |count| match count {
        Count::Fixed(n) => n.to_string(),
        Count::PerHost(n) => format!("{n}/host"),
        Count::Percent(n) => format!("{n}%"),
    },
    error: "must be a number such as 3, 2/host or 10% (of the hosts)",
};

pub(super) const U64: Scalar<u64> =
    Scalar { parse: |text| text.parse().ok(), format: u64::to_string, error: "must be a whole number" };

pub(super) const U32: Custom<u32> = Custom {
    read: |value| u32::try_from(U64.read(value)?).map_err(|_| value.error("is too large")),
    write: u32::to_string,
};

pub(super) const BOOLEAN: Custom<bool> = Custom { read: |value| value.boolean(), write: bool::to_string };

/// A word that needs no quotes.
pub(super) const TEXT: Custom<String> = Custom { read: |value| value.text(), write: String::clone };

/// Any text. It is written in quotes.
pub(super) const QUOTED: Custom<String> = Custom { write: quoted, ..TEXT };

/// The name of one of the scenario's services.
pub(super) const SERVICE: Custom<String> = Custom {
    read: |value| {
        let name = value.text()?;
        let services = &value.names.services;
        if services.contains(&name) {
            return Ok(name);
        }
        let mut listed: Vec<&str> = services.iter().map(String::as_str).take(MAX_LISTED + 1).collect();
        if let Some(more) = listed.get_mut(MAX_LISTED) {
            *more = "...";
        }
        let listed = if listed.is_empty() { "none".to_owned() } else { listed.join(", ") };
        Err(value.error(&format!("is not a service of this scenario; it has {listed}")))
    },
    ..TEXT
};

/// `200us`, `5ms`, `3s` or `2m`.
pub(super) const TIME: Scalar<Nanos> =
    Scalar { parse: parse_time, format: |nanos| time(*nanos), error: "must be a time such as 200us, 5ms, 3s or 2m" };

/// A time, rounded down to milliseconds.
pub(super) const MILLIS: Scalar<u64> =
    Scalar { parse: |text| Some(parse_time(text)? / MS), format: |ms| time(ms * MS), error: TIME.error };

/// `2s` or `-2s`, in milliseconds.
pub(super) const SIGNED_MILLIS: Scalar<i64> = Scalar {
    parse: |text| {
        let (sign, amount) = text.strip_prefix('-').map_or((1, text), |amount| (-1, amount));
        Some(sign * i64::try_from(parse_time(amount)? / MS).ok()?)
    },
    format: |ms| format!("{}{}", if *ms < 0 { "-" } else { "" }, MILLIS.write(&ms.unsigned_abs())),
    error: "must be a time such as 5ms or 3s, or -3s for backwards",
};

pub(super) const DURATION: Scalar<Duration> = Scalar {
    parse: |text| parse_time(text).map(Duration::from_nanos),
    format: |duration| time(Nanos::try_from(duration.as_nanos()).unwrap_or(Nanos::MAX)),
    error: TIME.error,
};

/// `64MiB` or `2GiB`.
pub(super) const BYTES: Scalar<u64> = Scalar {
    parse: |text| parse_multiple_of(text, 1 << 20),
    format: |bytes| format!("{}MiB", bytes >> 20),
    error: "must be an amount such as 64MiB or 2GiB, in whole MiB",
};

/// `100KiB/s` or `1MiB/s`, in bytes per second.
pub(super) const RATE: Scalar<u64> = Scalar {
    parse: |text| parse_multiple_of(text.strip_suffix("/s")?, 1 << 10),
    format: |rate| format!("{}KiB/s", rate >> 10),
    error: "must be a rate such as 100KiB/s or 1MiB/s; 0KiB/s for no limit",
};

/// `5%` or `0.5%`.
pub(super) const PERCENT: Scalar<Ratio> = Scalar {
    parse: parse_percent,
    format: |ratio| percent(*ratio),
    error: "must be a percentage such as 5% or 0.5%, at most 100%",
};

/// Formats a value as JSON, which is also valid YAML. A string gets quotes.
#[must_use]
pub fn quoted(text: &(impl Serialize + ?Sized)) -> String {
    serde_json::to_string(text).unwrap_or_default()
}

/// Parses a duration such as `5s`.
pub(crate) fn read_time(text: &str) -> Result<Nanos, String> {
    TIME.read_text("time", text)
}

/// Parses a time in whole microseconds. Scenarios are saved in that unit, so a finer time would not replay.
fn parse_time(text: &str) -> Option<Nanos> {
    let nanos = Nanos::try_from(parse_duration(text, Dialect::Dunlin)?.as_nanos()).ok()?;
    nanos.is_multiple_of(1_000).then_some(nanos)
}

/// Parses a size that is a multiple of `unit`. Scenarios are saved in that unit, so a finer size would not replay.
fn parse_multiple_of(text: &str, unit: u64) -> Option<u64> {
    parse_size(text, Dialect::Dunlin).filter(|bytes| bytes.is_multiple_of(unit))
}

fn parse_percent(text: &str) -> Option<Ratio> {
    let digits = text.strip_suffix('%')?;
    let (whole, part) = digits.split_once('.').unwrap_or((digits, ""));
    let scale = 10_u32.checked_pow(u32::try_from(part.len()).ok()?)?;
    let part: u32 = if part.is_empty() { 0 } else { part.parse().ok()? };
    let num = whole.parse::<u32>().ok()?.checked_mul(scale)?.checked_add(part)?;
    let den = scale.checked_mul(100).filter(|den| num <= *den)?;
    Some(if num == 0 { Ratio::ZERO } else { Ratio::new(num, den) })
}

/// Formats a ratio as a percentage. Ratios are parsed from decimals, so the denominator is a power of ten.
fn percent(ratio: Ratio) -> String {
    let mut digits = 0;
    let mut den = ratio.den / 100;
    while den > 1 {
        den /= 10;
        digits += 1;
    }
    if digits == 0 {
        return format!("{}%", u64::from(ratio.num) * 100 / u64::from(ratio.den.max(1)));
    }
    let whole = ratio.den / 100;
    format!("{}.{:0digits$}%", ratio.num / whole, ratio.num % whole)
}

/// Formats a time in the largest unit that represents it exactly.
pub(crate) fn time(nanos: Nanos) -> String {
    match nanos {
        n if n % SECOND == 0 => format!("{}s", n / SECOND),
        n if n % MS == 0 => format!("{}ms", n / MS),
        n => format!("{}us", n / 1_000),
    }
}

/// Returns the letter of the zone with this number.
pub(super) fn zone_letter(zone: u32) -> char {
    u8::try_from(zone).ok().filter(|zone| *zone < 26).map_or('z', |zone| char::from(b'a' + zone))
}

/// Returns the number of the zone with this letter.
pub(super) fn zone_number(letter: &str) -> Option<u32> {
    let letter = letter.bytes().next().filter(|byte| letter.len() == 1 && byte.is_ascii_lowercase())?;
    Some(u32::from(letter - b'a'))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentages_are_written_exactly() {
        for (ratio, written) in
            [(Ratio::percent(7), "7%"), (Ratio::new(5, 1_000), "0.5%"), (Ratio::new(1_234, 10_000), "12.34%")]
        {
            assert_eq!(percent(ratio), written);
        }
        assert_eq!(percent(Ratio::ZERO), "0%");
    }
}
