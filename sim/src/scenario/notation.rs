//! Counts, times and zone letters as scenario files write them.

use crate::world::queue::{MS, Nanos, SECOND};

/// Each zone is named by one letter.
pub(super) const MAX_ZONES: u32 = 26;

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

pub(super) fn quoted(text: &str) -> String {
    format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\""))
}

/// Formats a time in the largest unit that represents it exactly.
pub(crate) fn time(nanos: Nanos) -> String {
    match nanos {
        n if n % SECOND == 0 => format!("{}s", n / SECOND),
        n if n % MS == 0 => format!("{}ms", n / MS),
        n => format!("{}us", n / 1_000),
    }
}

pub(super) fn count(count: Count) -> String {
    match count {
        Count::Fixed(n) => n.to_string(),
        Count::PerHost(n) => format!("{n}/host"),
        Count::Percent(n) => format!("{n}%"),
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
