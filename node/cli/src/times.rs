//! Reads the times and timeouts that several commands take.

use std::ops::RangeInclusive;

use dunlin_core::amount::{Dialect, parse_duration};
use dunlin_host::clock;
use jiff::Timestamp;
use jiff::tz::Offset;

/// The offset of the local time zone at a moment.
pub(crate) fn find_local_offset(at: Timestamp) -> Offset {
    Offset::from_seconds(clock::utc_offset_seconds(at.as_second())).unwrap_or(Offset::UTC)
}

/// Reads a time such as `14:30` or `14:30+01:00` as its last occurrence. `zone` counts if the text has no offset.
pub(crate) fn parse_time_of_day(text: &str, now: Timestamp, zone: Offset) -> Option<Timestamp> {
    if !text.contains(':') {
        return None;
    }
    let today = Offset::UTC.to_datetime(now).date();
    let yesterday = today.yesterday().ok()?;
    // The date in the text's zone may be a day ahead of UTC, or a day behind.
    for day in [today.tomorrow().ok()?, today, yesterday, yesterday.yesterday().ok()?] {
        let full = format!("{day}T{text}");
        let at = full.parse::<Timestamp>().ok().or_else(|| zone.to_timestamp(full.parse().ok()?).ok())?;
        if at <= now {
            return Some(at);
        }
    }
    None
}

/// Makes the parser of a timeout, which is a number of seconds or a duration. It rounds up to whole seconds.
pub(crate) fn parse_seconds(range: RangeInclusive<u32>) -> impl Fn(&str) -> Result<u32, String> + Clone {
    move |text| {
        let of_duration = || parse_duration(text, Dialect::Dunlin)?.as_millis().div_ceil(1_000).try_into().ok();
        match text.parse().ok().or_else(of_duration) {
            Some(seconds) if range.contains(&seconds) => Ok(seconds),
            Some(_) => Err(format!("expected {} to {} seconds", range.start(), range.end())),
            None => Err("expected a number of seconds, or a duration such as 5m".to_owned()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn timeout_is_a_number_or_a_duration_within_its_range() {
        let parse = parse_seconds(1..=3_600);
        assert_eq!(["20", "20s", "1h", "500ms"].map(|text| parse(text).unwrap()), [20, 20, 3_600, 1]);
        for text in ["0", "0s", "2h", "-1", "soon", ""] {
            assert!(parse(text).is_err(), "{text}");
        }
    }
}
