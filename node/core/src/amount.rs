//! Parses durations, sizes and numbers of CPUs in Compose files, options and scenarios.
//!
//! A text has one meaning everywhere: `1m` is a minute as a duration and 1 MiB as a size. Callers check their own
//! ranges and word their own errors. All arithmetic is in integers. [`text`](crate::text) formats amounts.

use core::time::Duration;

const SECOND_NANOS: u128 = 1_000_000_000;

/// Which spellings are accepted. [`Dialect::Dunlin`] accepts every duration and size of [`Dialect::Compose`].
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Dialect {
    /// Compose files. A fraction of a thousandth of a CPU is rounded up.
    Compose,
    /// Options, the agent's configuration and scenarios. CPUs have at most three decimals. For compatibility, a number
    /// may have a plus sign, and a size may repeat its `b` or `ib`.
    Dunlin,
}

impl Dialect {
    fn strip_sign(self, text: &str) -> &str {
        text.strip_prefix('+').filter(|_| self == Self::Dunlin).unwrap_or(text)
    }
}

/// Parses a duration as Go writes it, with days and weeks as well: `500ms`, `1.5h`, `1m30s`, `90d`, `0`.
#[must_use]
pub fn parse_duration(text: &str, dialect: Dialect) -> Option<Duration> {
    let mut rest = dialect.strip_sign(text);
    if rest == "0" {
        return Some(Duration::ZERO);
    }
    let mut nanos: u128 = 0;
    loop {
        let (number, after) = split_number(rest);
        let (unit, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let unit_nanos = match unit {
            "ns" => 1,
            "us" | "µs" | "μs" => 1_000,
            "ms" => 1_000_000,
            "s" => SECOND_NANOS,
            "m" => 60 * SECOND_NANOS,
            "h" => 3_600 * SECOND_NANOS,
            "d" => 24 * 3_600 * SECOND_NANOS,
            "w" => 7 * 24 * 3_600 * SECOND_NANOS,
            _ => return None,
        };
        nanos = nanos.checked_add(scale_decimal(number, unit_nanos)?)?;
        rest = after;
        if rest.is_empty() {
            let seconds = nanos / SECOND_NANOS;
            let nanos = nanos % SECOND_NANOS;
            return Some(Duration::new(seconds.try_into().ok()?, nanos.try_into().ok()?));
        }
    }
}

/// Parses a size into bytes: `1024`, `512m`, `1.5 GB`, `64MiB`. Case is ignored, and every unit is a power of 1024.
#[must_use]
pub fn parse_size(text: &str, dialect: Dialect) -> Option<u64> {
    let (number, unit) = split_number(dialect.strip_sign(text));
    let unit = unit.trim_prefix(' ').to_ascii_lowercase();
    let unit = match dialect {
        Dialect::Compose => &unit,
        Dialect::Dunlin => unit.trim_end_matches("ib").trim_end_matches('b'),
    };
    let shift = match unit {
        "" | "b" => 0,
        "k" | "kb" | "kib" => 10,
        "m" | "mb" | "mib" => 20,
        "g" | "gb" | "gib" => 30,
        "t" | "tb" | "tib" => 40,
        "p" | "pb" | "pib" => 50,
        _ => return None,
    };
    scale_decimal(number, 1 << shift)?.try_into().ok()
}

/// Parses a number of CPUs into thousandths: `2`, `0.5`.
#[must_use]
pub fn parse_cpus(text: &str, dialect: Dialect) -> Option<u64> {
    let text = dialect.strip_sign(text);
    if dialect == Dialect::Dunlin && text.split_once('.').is_some_and(|(_, decimals)| decimals.len() > 3) {
        return None;
    }
    let billionths = scale_decimal(text.trim_suffix('.'), 1_000_000_000)?;
    billionths.div_ceil(1_000_000).try_into().ok()
}

const fn is_numeric(c: char) -> bool {
    c.is_ascii_digit() || c == '.'
}

/// Splits a text after its leading digits and points.
fn split_number(text: &str) -> (&str, &str) {
    text.split_at(text.find(|c| !is_numeric(c)).unwrap_or(text.len()))
}

/// Multiplies a decimal number by `scale` and rounds down. None if the text is not a decimal number, or on overflow.
fn scale_decimal(text: &str, scale: u128) -> Option<u128> {
    let (whole, fraction) = text.split_once('.').unwrap_or((text, "0"));
    let is_digits = |part: &str| part.bytes().all(|b| b.is_ascii_digit());
    if text.is_empty() || fraction.is_empty() || !is_digits(whole) || !is_digits(fraction) {
        return None;
    }
    let whole: u128 = if whole.is_empty() { 0 } else { whole.parse().ok()? };
    let mut parts = 0_u128;
    let mut divisor = 1_u128;
    for digit in fraction.bytes().take(18) {
        divisor *= 10;
        parts = parts * 10 + u128::from(digit - b'0');
    }
    whole.checked_mul(scale)?.checked_add(scale.checked_mul(parts)? / divisor)
}

#[cfg(test)]
mod tests {
    use alloc::format;

    use proptest::prelude::*;
    use proptest::sample::select;

    use super::Dialect::{Compose, Dunlin};
    use super::*;
    use crate::text;

    const TIME_UNITS: &[(&str, u128)] = &[
        ("us", 1_000),
        ("ms", 1_000_000),
        ("s", SECOND_NANOS),
        ("m", 60 * SECOND_NANOS),
        ("h", 3_600 * SECOND_NANOS),
        ("d", 86_400 * SECOND_NANOS),
    ];
    const SIZE_UNITS: &[(&str, u32)] = &[("", 0), ("k", 10), ("K", 10), ("m", 20), ("M", 20), ("G", 30), ("t", 40)];

    /// Numbers of every magnitude.
    fn number() -> impl Strategy<Value = u64> {
        (any::<u64>(), 0..64_u32).prop_map(|(bits, shift)| bits >> shift)
    }

    #[test]
    fn durations_have_fractions_and_several_units() {
        let cases = [("0", 0), ("0s", 0), ("1m30s", 90_000), ("1.5s", 1_500), (".5s", 500), ("1w", 604_800_000)];
        for (text, millis) in cases {
            assert_eq!(parse_duration(text, Compose), Some(Duration::from_millis(millis)), "{text}");
        }
    }

    #[test]
    fn sizes_have_fractions_and_a_space_before_the_unit() {
        for (text, bytes) in [("0", 0), ("10b", 10), ("1 k", 1_024), ("1m", 1 << 20), ("1.5gb", 3 << 29)] {
            assert_eq!(parse_size(text, Compose), Some(bytes), "{text}");
        }
    }

    #[test]
    fn malformed_amounts_are_refused_in_both_dialects() {
        for dialect in [Compose, Dunlin] {
            for text in ["", "+", "5", "s", "1x", "1s2", "-1s", "1 s", "1..5s", "1.s", "10µ", "99999999999999999999s"]
            {
                assert_eq!(parse_duration(text, dialect), None, "{text}");
            }
            for text in ["", "m", "1x", "-1m", "1.5.2m", "1mm", "99999999999p"] {
                assert_eq!(parse_size(text, dialect), None, "{text}");
            }
            for text in ["", ".", "1e3", "-1", "1,5"] {
                assert_eq!(parse_cpus(text, dialect), None, "{text}");
            }
        }
    }

    #[test]
    fn dialects_differ_in_sign_suffix_and_precision_of_cpus() {
        assert_eq!([Compose, Dunlin].map(|dialect| parse_size("+1k", dialect)), [None, Some(1_024)]);
        assert_eq!([Compose, Dunlin].map(|dialect| parse_size("1kbb", dialect)), [None, Some(1_024)]);
        assert_eq!([Compose, Dunlin].map(|dialect| parse_cpus("0.0001", dialect)), [Some(1), None]);
    }

    proptest! {
        #[test]
        fn whole_duration_is_number_times_unit(sign in "\\+?0{0,2}", n in number(), unit in select(TIME_UNITS)) {
            let nanos = Some(u128::from(n) * unit.1).filter(|nanos| *nanos <= Duration::MAX.as_nanos());
            let parsed = parse_duration(&format!("{sign}{n}{}", unit.0), Dunlin);
            prop_assert_eq!(parsed.map(|duration| duration.as_nanos()), nanos);
        }

        #[test]
        fn parts_of_a_duration_add_up(a in "[0-9]{1,6}(\\.[0-9]{1,4})?[mhd]", b in "[0-9]{1,6}(ns|ms|s)") {
            let [first, second, both] = [&a, &b, &format!("{a}{b}")].map(|text| parse_duration(text, Compose));
            prop_assert!(both.is_some());
            prop_assert_eq!(first.zip(second).map(|(first, second)| first + second), both);
        }

        #[test]
        fn whole_size_is_number_times_unit(
            sign in "\\+?0{0,2}", n in number(), unit in select(SIZE_UNITS), suffix in "[bB]{0,2}(i[bB]){0,2}",
        ) {
            prop_assert_eq!(parse_size(&format!("{sign}{n}{}{suffix}", unit.0), Dunlin), n.checked_mul(1 << unit.1));
        }

        #[test]
        fn written_cpus_parse_back(milli in number()) {
            prop_assert_eq!([Compose, Dunlin].map(|dialect| parse_cpus(&text::cpus(milli), dialect)), [Some(milli); 2]);
        }

        #[test]
        fn written_size_parses_back_within_a_tenth(bytes in number()) {
            let parsed = parse_size(&text::bytes(bytes), Compose);
            prop_assert!(parsed.is_some_and(|parsed| parsed <= bytes && bytes - parsed <= bytes / 10), "{:?}", parsed);
        }

        #[test]
        fn compose_text_means_the_same_in_options(text in "([0-9.+]{1,4} ?[msdhkgibµ]{0,2}){1,2}|\\PC{0,8}") {
            let duration = parse_duration(&text, Compose);
            prop_assert!(duration.is_none() || duration == parse_duration(&text, Dunlin));
            let size = parse_size(&text, Compose);
            prop_assert!(size.is_none() || size == parse_size(&text, Dunlin));
            let cpus = parse_cpus(&text, Compose).zip(parse_cpus(&text, Dunlin));
            prop_assert!(cpus.is_none_or(|(compose, dunlin)| compose == dunlin));
        }
    }
}
