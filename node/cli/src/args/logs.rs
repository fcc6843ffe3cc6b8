//! The options of `dunlin logs`.

use clap::Args;

use crate::times::parse_time;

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
/// Nodes keep the last 10 to 20 MB of the output of a process or a container.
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
    /// Show the output of each replica's previous instance
    ///
    /// Use this for a replica that was replaced, rolled back, moved or removed. For restarts in place, use plain
    /// `dunlin logs`.
    ///
    /// An agent remembers the last 512 instances that it saw end since it started. Each node keeps the output of its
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
