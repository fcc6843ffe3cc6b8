//! Tests the spellings of durations and times, and that every option takes them.

use std::collections::BTreeSet;

use clap::CommandFactory as _;

use super::*;
use crate::args::Cli;

const SECOND: i128 = 1_000_000_000;
const DAY: i128 = 86_400 * SECOND;
const HOUR: i128 = 3_600 * SECOND;

fn read(text: &str) -> Option<i128> {
    read_log_time(text, Timestamp::from_nanosecond(10 * DAY).unwrap(), Offset::constant(2))
}

#[test]
fn every_form_of_docker_is_read() {
    for (text, expected) in [
        ("1h30m", 10 * DAY - HOUR - 1_800 * SECOND),
        ("-5s", 10 * DAY + 5 * SECOND),
        ("1700000000", 1_700_000_000 * SECOND),
        ("12.000000034", 12 * SECOND + 34),
        ("1970-01-02T03:00:05.000000006Z", DAY + 3 * HOUR + 5 * SECOND + 6),
        ("1970-01-02T03:00:05-01:00", DAY + 4 * HOUR + 5 * SECOND),
        ("1970-01-02T03:00:05", DAY + HOUR + 5 * SECOND),
        ("1970-01-02T03:01", DAY + HOUR + 60 * SECOND),
        ("1970-01-02T03", DAY + HOUR),
        ("1970-01-02T03Z", DAY + 3 * HOUR),
        ("1970-01-02", DAY - 2 * HOUR),
        ("1970-01-02Z", DAY),
        ("1970-01-02+01:00", DAY - HOUR),
    ] {
        assert_eq!(read(text), Some(expected), "{text}");
    }
}

#[test]
fn time_of_day_is_its_last_local_occurrence() {
    assert_eq!(read("01:00"), Some(10 * DAY - HOUR));
    assert_eq!(read("03:00"), Some(9 * DAY + HOUR));
    assert_eq!(read("03:00Z"), Some(9 * DAY + 3 * HOUR));
}

#[test]
fn other_text_is_refused() {
    for text in ["", ".", "1.2.3", "-", "yesterday", "10 m", "1970-13-01", "1970-01-02x", "1970-01-0é", "25:23"] {
        assert_eq!(read(text), None, "{text}");
    }
}

#[test]
fn restore_time_is_read_as_an_age_a_time_of_day_or_a_date() {
    let now = "2026-03-02T09:00:00Z".parse::<Timestamp>().unwrap();
    let read = |text| read_restore_time(text, now, Offset::UTC).map(|ms| to_timestamp(ms).to_string());
    assert_eq!(read("2h").unwrap(), "2026-03-02T07:00:00Z");
    assert_eq!(read("1d ago").unwrap(), "2026-03-01T09:00:00Z");
    assert_eq!(read("08:30").unwrap(), "2026-03-02T08:30:00.999Z");
    assert_eq!(read("23:00").unwrap(), "2026-03-01T23:00:00.999Z", "a later time of day is yesterday's");
    assert_eq!(read("2026-02-27 14:30:05").unwrap(), "2026-02-27T14:30:05.999Z");
    assert_eq!(read("2026-02-27T14:30:05+01:00").unwrap(), "2026-02-27T13:30:05.999Z");
    assert_eq!(read("09:30+01:00").unwrap(), "2026-03-02T08:30:00.999Z");
    assert_eq!(read("0").unwrap(), "2026-03-02T09:00:00Z");
    assert_eq!(read("20260227").unwrap(), "2026-02-27T00:00:00.999Z");
    for text in ["noon", "90", "-2h", "202603011430"] {
        assert_eq!(read(text), None, "{text}");
    }
}

/// Resolves `--at` at 09:00 UTC on 2 March 2026, in a zone that is so many hours ahead. An error is its message.
fn resolve(text: &str, hours: i8) -> Result<String, String> {
    let time = RestoreTime { text: text.to_owned(), now: "2026-03-02T09:00:00Z".parse().unwrap() };
    let resolved = time.resolve_with(|_| Offset::constant(hours));
    resolved.map(|ms| format!("{:.0}", to_timestamp(ms))).map_err(|failure| failure.message().to_owned())
}

#[test]
fn restore_time_without_an_offset_is_refused_outside_utc() {
    for text in ["08:30", "2026-03-01", "2026-03-01 14:30", "2026-03-02 09:30"] {
        for hours in [1, -5] {
            assert!(resolve(text, hours).unwrap_err().contains("has no offset"), "{text} at {hours}");
        }
    }
    assert_eq!(resolve("08:30", 0).unwrap(), "2026-03-02T08:30:00Z");
}

#[test]
fn restore_time_with_an_offset_or_as_an_age_is_taken_in_any_zone() {
    for text in ["30m", "08:30Z", "09:30+01:00", "2026-03-02 03:30-05:00"] {
        assert_eq!(resolve(text, 1).unwrap(), "2026-03-02T08:30:00Z", "{text}");
    }
}

#[test]
fn restore_time_is_refused_from_the_next_second_on() {
    assert!(resolve("2026-03-02T09:00:00Z", 1).is_ok());
    assert!(resolve("2026-03-02T09:00:01Z", 1).unwrap_err().contains("in the future"));
    assert!(resolve("2026-03-03", 0).unwrap_err().contains("in the future"));
}

#[test]
fn timeout_is_a_number_or_a_duration_within_its_range() {
    let parse = parse_seconds(1..=3_600);
    assert_eq!(["20", "20s", "1h", "500ms"].map(|text| parse(text).unwrap()), [20, 20, 3_600, 1]);
    for text in ["0", "0s", "2h", "-1", "soon", ""] {
        assert!(parse(text).is_err(), "{text}");
    }
}

#[test]
fn bare_number_has_the_unit_of_its_option() {
    assert_eq!(read_duration("1.5", "s"), Some(Duration::from_millis(1_500)));
    assert_eq!(["48", "+48", "2d"].map(parse_hours), [Ok(48); 3]);
    assert_eq!(["14", "336h", "2w"].map(parse_days), [Ok(14); 3]);
}

#[test]
fn lifetime_is_never_rounded() {
    assert!(parse_hours("90m").is_err());
    assert!(parse_days("1h").is_err());
}

#[test]
fn url_in_place_of_a_duration_is_not_printed() {
    let words = "dunlin notify add --heartbeat https://a.example/hunter2 1m".split(' ');
    let message = Cli::command().try_get_matches_from(words).unwrap_err().to_string();
    assert!(message.contains("--heartbeat") && !message.contains("hunter2"), "{message}");
}

/// The options with a value, of a command and of all below it, each with the words that lead to it.
fn list_options(command: &Command, parent: &str) -> Vec<(String, Arg)> {
    let path = format!("{parent} {}", command.get_name());
    let mut options: Vec<_> = command.get_subcommands().flat_map(|child| list_options(child, &path)).collect();
    for arg in command.get_arguments().filter(|arg| arg.get_action().takes_values()) {
        options.extend(arg.get_long().map(|name| (format!("{path} --{name}"), arg.clone())));
    }
    options
}

fn accepts(option: &Arg, text: &str) -> bool {
    let alone = Arg::new("value").value_parser(option.get_value_parser().clone());
    Command::new("test").arg(alone).try_get_matches_from(["test", text]).is_ok()
}

#[test]
fn every_option_takes_all_spellings_of_its_kind() {
    const WORDS: [&str; 10] =
        ["timeout", "time", "deadline", "interval", "delay", "seconds", "hours", "days", "since", "until"];
    let mut kinds = BTreeSet::new();
    for (path, option) in list_options(&Cli::command(), "") {
        let kind = option.get_value_names().map(|names| names[0].to_string()).unwrap_or_default();
        let spellings: &[&str] = match kind.as_str() {
            // The agent reads this one together with its file, and demands a unit.
            _ if path.ends_with("--certificate-lifetime") => continue,
            "SECONDS" | "DURATION" => &["90", "20s", "1m30s", "0.5h", "1500ms", "90\r"],
            "HOURS" | "DAYS" => &["2", "48h", "2d", "1w", "2\r"],
            "TIME" => &["2h", "2h ago", "14:30", "14:30+01:00", "2026-03-01", "2026-03-01Z", "2026-03-01 14:30\r"],
            _ => {
                assert!(!WORDS.iter().any(|word| path.ends_with(&format!("-{word}"))), "{path} takes {kind}");
                continue;
            }
        };
        for text in spellings {
            assert!(accepts(&option, text), "{path} refuses {text:?}");
        }
        for text in ["", "soon", "1m30", "5x"] {
            assert!(!accepts(&option, text), "{path} takes {text:?}");
        }
        kinds.insert(kind);
    }
    assert_eq!(kinds.len(), 5, "{kinds:?}");
}
