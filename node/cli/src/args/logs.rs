//! The options of `dunlin logs`.

use clap::Args;
use dunlin_core::amount::{Dialect, parse_duration};
use dunlin_host::clock;
use jiff::Timestamp;
use jiff::civil::DateTime;
use jiff::tz::Offset;

use crate::times::{find_local_offset, parse_time_of_day};

/// Show the output of replicas on any node
///
/// The output of a single replica is printed byte for byte. The lines of several replicas are merged in order of time,
/// and each starts with the replica's name. With names or times, lines longer than 64 KiB are split, and a missing
/// final newline is added.
///
/// A line marks each restart. It goes to standard error if lines have no names.
///
/// Without --follow, exits with 1 if none of the replicas is on a node. If a replica's output cannot be read, the
/// reason goes to standard error, the other replicas continue, and the exit code is not 0.
///
/// Nodes keep the last 10 to 20 MB of a process's output, and as much for each of a container's last two runs.
#[derive(Clone, Debug, Default, Args)]
#[command(after_help = "Examples:\n  dunlin logs shop/web\n  dunlin logs -f web.2 db --tail 100\n  \
                        dunlin logs -t --since 10m shop")]
pub(crate) struct Logs {
    /// The services, replicas or stacks to show, such as shop/web, web, web.2 or shop [default: all]
    pub(crate) what: Vec<String>,
    /// Keep printing new output until Ctrl-C, or until all replicas have finished
    ///
    /// Follows up to 256 replicas across updates and moves, and waits for those that have no node yet. Output that
    /// cannot be read is retried, and affects the exit code only if it never becomes readable.
    ///
    /// If the local agent restarts, waits up to 60 s for it. The output resumes where it stopped, unless that part
    /// is no longer kept.
    #[arg(short, long)]
    pub(crate) follow: bool,
    /// Show the output of each replica's previous allocation
    ///
    /// Use this for a replica that was replaced, rolled back, moved or removed. For restarts in place, use plain
    /// `dunlin logs`.
    ///
    /// An agent remembers the last 512 allocations that it saw end since it started. Each node keeps the output of its
    /// last 64.
    #[arg(short, long, conflicts_with = "follow")]
    pub(crate) previous: bool,
    /// Show only the last N lines of each replica, or `all`
    #[arg(short = 'n', long, value_name = "N", value_parser = parse_tail)]
    pub(crate) tail: Option<usize>,
    /// Put the time before each line, in UTC by the clock of the replica's node
    #[arg(short, long)]
    pub(crate) timestamps: bool,
    /// Leave out lines older than this: 42m, 13:23, 2026-01-31, 2026-01-31T13:23:37Z, or seconds since 1970
    ///
    /// A duration counts back from now. A time without `Z` or an offset is local.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    pub(crate) since: Option<u64>,
    /// Leave out lines newer than this, and stop following then; written as for --since
    #[arg(long, value_name = "TIME", value_parser = parse_time, allow_hyphen_values = true)]
    pub(crate) until: Option<u64>,
    /// Do not put the replica's name before each line
    #[arg(long)]
    pub(crate) no_log_prefix: bool,
    /// Do not colour the names on a terminal; `NO_COLOR` does the same
    #[arg(long)]
    pub(crate) no_color: bool,
    /// Wait until this node has the write that returned this timestamp (`hlc` in its JSON output)
    #[arg(long, value_name = "HLC")]
    pub(crate) at_least: Option<u64>,
}

impl Logs {
    /// The value of `--tail all`.
    const ALL_LINES: usize = usize::MAX;

    /// The number of lines that `--tail` allows, if it sets a limit.
    pub(crate) fn line_limit(&self) -> Option<u64> {
        self.tail.filter(|lines| *lines != Self::ALL_LINES).map(|lines| lines as u64)
    }

    /// The end of the range in nanoseconds since 1970. As for Docker, `--until 0` sets none.
    pub(crate) fn until_ns(&self) -> Option<u64> {
        self.until.filter(|until| *until != 0)
    }
}

pub(super) fn parse_tail(text: &str) -> Result<usize, &'static str> {
    if text == "all" { Ok(Logs::ALL_LINES) } else { text.parse().map_err(|_| "expected a number of lines, or `all`") }
}

/// Parses a time into nanoseconds since 1970.
pub(super) fn parse_time(text: &str) -> Result<u64, &'static str> {
    let now_ns = clock::wall_nanos().into();
    let local = find_local_offset(Timestamp::from_nanosecond(now_ns).unwrap_or_default());
    let nanos = read_time(text, now_ns, local);
    let nanos =
        nanos.ok_or("expected a duration such as 42m, a time such as 2026-01-31T13:23:37Z, or seconds since 1970")?;
    // No output is as old as 1970, and 0 would lift --until.
    Ok(if text == "0" { 0 } else { u64::try_from(nanos.max(1)).unwrap_or(u64::MAX) })
}

/// Reads the forms of time that `docker logs` takes, and a time of day.
fn read_time(text: &str, now_ns: i128, local: Offset) -> Option<i128> {
    let nanos = |text: &str| i128::try_from(parse_duration(text, Dialect::Dunlin)?.as_nanos()).ok();
    if text.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return nanos(&format!("{text}s"));
    }
    if let Some(ahead) = text.strip_prefix('-') {
        return Some(now_ns + nanos(ahead)?);
    }
    if let Some(ago) = nanos(text) {
        return Some(now_ns - ago);
    }
    if let Some(at) = parse_time_of_day(text, Timestamp::from_nanosecond(now_ns).ok()?, local) {
        return Some(at.as_nanosecond());
    }
    let (date, rest) = text.split_at_checked("2026-01-31".len())?;
    let full = if rest.starts_with(['T', 't', ' ']) { text.to_owned() } else { format!("{date}T00:00{rest}") };
    let time = full.parse::<Timestamp>().ok().or_else(|| local.to_timestamp(full.parse::<DateTime>().ok()?).ok())?;
    Some(time.as_nanosecond())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: i128 = 1_000_000_000;
    const DAY: i128 = 86_400 * SECOND;
    const HOUR: i128 = 3_600 * SECOND;

    fn read(text: &str) -> Option<i128> {
        read_time(text, 10 * DAY, Offset::constant(2))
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
}
