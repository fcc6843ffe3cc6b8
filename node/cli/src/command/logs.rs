//! `dunlin logs`: prints the output of replicas. Several logs are merged by time, with a name before each line.

mod cache;
pub(crate) mod follower;
mod format;
mod lines;
mod merge;
pub(crate) mod plain;
mod previous;
mod reader;

use std::collections::BTreeSet;
use std::io::Write as _;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::{Duration, Instant};

use cache::AllocationCache;
use dunlin_api::{AllocationRow, ListAllocations, ListServices, ReadTimedLogs, Topic};
use dunlin_gossip::model::Phase;
use dunlin_host::clock::wall_nanos;
use format::{Formatter, Item};
use lines::LogTime;
use merge::{Merger, Progress};
use reader::{LogReader, LogStream};

use super::CommandResult;
use super::listing::matches;
use super::output::newest;
use super::watch::{TICK, Watch};
use crate::args::Logs;
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;

/// The maximum number of logs that are read at once. Each uses one of the agent's log readers, which all clients share.
const MAX_MERGED: usize = 256;
/// How often a reader checks whether its replica has more output.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The placeholder for an allocation id while no node has claimed the replica.
const UNCLAIMED: &str = "-";

pub(super) fn run(client: &Client, args: &Logs) -> CommandResult {
    if args.previous {
        return previous::run(client, args);
    }
    let follow = args.follow && args.until_ns().is_none_or(|until| until > wall_nanos());
    let rows = fetch_selected(client, args)?;
    // `--follow` also includes replicas that are waiting for a node.
    let is_read = |row: &&AllocationRow| follow || !row.node.is_empty();
    let replicas: BTreeSet<String> = rows.iter().filter(is_read).map(|row| row.replica.clone()).collect();
    if replicas.is_empty() {
        let what = if args.what.is_empty() { "anything".to_owned() } else { args.what.join(" or ") };
        return Err(Failure::new(Kind::Failed, format!("no node is running {what}"), "dunlin ps shows why"));
    }
    if follow && replicas.len() > MAX_MERGED {
        let many = format!("cannot follow {} replicas; the limit is {MAX_MERGED}", replicas.len());
        return Err(Failure::usage(many, "select fewer (`dunlin ps` lists them), or omit -f"));
    }
    let source = |replica: String| {
        let row = if follow { newest(&rows, &replica) } else { None };
        Source { id: row.map(allocation_id), had_ended: row.is_some_and(AllocationRow::has_ended), replica }
    };
    let sources: Vec<Source> = replicas.into_iter().map(source).collect();
    let waiting = sources.iter().filter(|source| source.is_unclaimed()).count();
    if waiting > 0 {
        note(&format!("{waiting} of {} replicas are waiting for a node; `dunlin ps` shows why", sources.len()));
    }
    print_all(client, args, &sources, follow)
}

/// The id of a row's allocation, or [`UNCLAIMED`].
fn allocation_id(row: &AllocationRow) -> String {
    if row.id.is_empty() { UNCLAIMED.to_owned() } else { row.id.clone() }
}

fn print_all(client: &Client, args: &Logs, sources: &[Source], follow: bool) -> CommandResult {
    if sources.len() > MAX_MERGED {
        note(&format!("{} logs are too many to sort together; they come in groups of {MAX_MERGED}", sources.len()));
    }
    let mut code = ExitCode::SUCCESS;
    let mut output = Vec::new();
    for group in sources.chunks(MAX_MERGED) {
        let merger = read_all(client, args, group, sources.len(), follow);
        while let Some(items) = merger.take() {
            for (_, item) in items {
                if !matches!(item, Item::Output(_)) {
                    render::print(&std::mem::take(&mut output))?;
                }
                match item {
                    Item::Output(bytes) => output.extend_from_slice(&bytes),
                    Item::Note(text) => note(&text),
                    Item::Retried(retried) => print_failure(&retried.0, &retried.1),
                    Item::Failed(failed) => {
                        print_failure(&failed.0, &failed.1);
                        code = failed.1.code();
                    }
                }
            }
            render::print(&output)?;
            output.clear();
        }
    }
    Ok(code)
}

/// Fetches the selected allocations, including replicas that wait for a node. With `--follow`, waits until there is at
/// least one.
fn fetch_selected(client: &Client, args: &Logs) -> Result<Vec<AllocationRow>, Failure> {
    let is_all = args.what.is_empty();
    let mut is_reported = false;
    let is_selected = |row: &AllocationRow, what: &str| matches(&row.replica, what);
    let mut rows: Vec<AllocationRow> = client.at_least(args.at_least).get(ListAllocations::matching(&args.what))?;
    let mut watch = Watch::new(client, &[Topic::Allocations], None).with_names(&args.what);
    loop {
        rows.retain(|row| is_all || args.what.iter().any(|what| is_selected(row, what)));
        for what in args.what.iter().filter(|what| !rows.iter().any(|row| is_selected(row, what))) {
            let none = no_replicas_failure(client, what, args.at_least)?;
            if rows.is_empty() && !args.follow {
                return Err(none);
            }
            if !is_reported {
                note(none.message());
            }
        }
        if is_all || !rows.is_empty() {
            return Ok(rows);
        }
        if !is_reported {
            note("waiting for the first replica");
        }
        is_reported = true;
        while !watch.wait(TICK)? {}
        rows = watch.rows(Topic::Allocations)?;
    }
}

/// Builds the error for a service that has no replicas.
///
/// # Errors
/// The service does not exist.
pub(super) fn no_replicas_failure(client: &Client, what: &str, at_least: Option<u64>) -> Result<Failure, Failure> {
    let mut services = client.at_least(at_least).get(ListServices)?;
    // `matches` expects a replica name, so append an empty slot number.
    services.retain(|row| matches(&format!("{}.", row.service), what));
    if services.is_empty() {
        return Err(Failure::usage(format!("no stack, service or replica is named {what}"), "dunlin ps lists them"));
    }
    if services.iter().all(|row| row.stopped_replicas.is_some()) {
        let remedy = format!("`dunlin start` starts it; `dunlin logs --previous {what}` shows its last output");
        return Ok(Failure::new(Kind::Failed, format!("{what} is stopped"), remedy));
    }
    let remedy = "dunlin services shows the desired number";
    Ok(Failure::new(Kind::Failed, format!("{what} has no replicas"), remedy))
}

/// Prints a status message on standard error, ignoring write errors.
pub(super) fn note(text: &str) {
    let _ignored = writeln!(std::io::stderr(), "{text}");
}

/// Prints why a log cannot be read.
fn print_failure(prefix: &str, failure: &Failure) {
    let _ignored = write!(std::io::stderr(), "{prefix}");
    failure.print();
}

/// Reads each log on a detached thread. `count` is the number of logs in all groups.
fn read_all(client: &Client, args: &Logs, sources: &[Source], count: usize, follow: bool) -> Arc<Merger<Item>> {
    let merger = Arc::new(Merger::new(sources.len()));
    let cache = Arc::new(AllocationCache::new(client, sources.iter().map(|source| source.replica.clone()).collect()));
    for (index, source) in sources.iter().cloned().enumerate() {
        let reader = LogReader::new(ReadTimedLogs {
            replica: Some(source.replica.clone()),
            allocation: source.id.clone().filter(|_| !follow),
            follow,
            tail: args.line_limit(),
            since_ns: args.since,
            until_ns: args.until_ns(),
        });
        let formatter = Formatter::new(args, &source.replica, index, count);
        let merger = Arc::clone(&merger);
        let mut log =
            ReplicaLog { client: client.clone(), source, reader, formatter, merger, index, has_warned: false };
        let cache = Arc::clone(&cache);
        std::thread::spawn(move || {
            if let Err(failure) = if follow { log.follow(&cache) } else { log.read() } {
                log.formatter.add(Item::Failed(Box::new((log.formatter.prefix().to_owned(), failure))));
            }
            log.send(Progress::Ended);
        });
    }
    merger
}

/// The replica whose log is read.
#[derive(Clone)]
struct Source {
    replica: String,
    /// The allocation that is read; none if the agent chooses it.
    id: Option<String>,
    /// True if the allocation had ended before reading began.
    had_ended: bool,
}

impl Source {
    fn is_unclaimed(&self) -> bool {
        self.id.as_deref() == Some(UNCLAIMED)
    }
}

/// The thread that reads the log of one replica.
struct ReplicaLog {
    client: Client,
    source: Source,
    reader: LogReader,
    formatter: Formatter,
    merger: Arc<Merger<Item>>,
    /// The number of this log in the merger.
    index: usize,
    /// True once the user knows that the range of time does not apply to some output.
    has_warned: bool,
}

impl ReplicaLog {
    fn send(&mut self, progress: Progress) {
        self.merger.push(self.index, self.formatter.take(), progress);
    }

    /// Reads the output that exists now.
    fn read(&mut self) -> Result<(), Failure> {
        let stream = self.reader.open(&self.client)?;
        self.forward(stream)
    }

    /// Follows the replica from one allocation to the next until it has finished. A read error is reported once and
    /// then retried, since the node may return or another may take over.
    fn follow(&mut self, cache: &AllocationCache) -> Result<(), Failure> {
        // There is nothing to read until the replica has a node.
        if self.source.is_unclaimed() && !self.wait_for_more(cache, false)? {
            return Ok(());
        }
        let mut is_reported = false;
        loop {
            let outcome = match self.reader.open(&self.client) {
                Ok(stream) => {
                    is_reported = false;
                    self.forward(stream)
                }
                Err(failure) if self.source.had_ended || self.reader.is_past_range() => return Err(failure),
                Err(failure) => {
                    if !std::mem::replace(&mut is_reported, true) {
                        let prefix = self.formatter.prefix().to_owned();
                        self.formatter.add(Item::Retried(Box::new((prefix, failure.clone()))));
                    }
                    Err(failure)
                }
            };
            if self.reader.is_past_range() {
                return outcome;
            }
            let is_whole = outcome.is_ok() && (self.source.had_ended || self.reader.has_read());
            if !self.wait_for_more(cache, is_whole)? {
                return Ok(());
            }
        }
    }

    /// Passes one response to the merger.
    fn forward(&mut self, mut stream: LogStream) -> Result<(), Failure> {
        loop {
            let mut lacks_time = false;
            let has_more = self.reader.read(&mut stream, |time, frame| {
                lacks_time |= time.written_ns.is_none();
                self.formatter.push(time, frame);
            });
            if lacks_time && self.reader.has_range() && !std::mem::replace(&mut self.has_warned, true) {
                let replica = &self.source.replica;
                let text = format!("warning: output of {replica} has no times, so --since and --until do not limit it");
                self.formatter.add(Item::Note(text));
            }
            if !matches!(has_more, Ok(true)) {
                self.formatter.finish_line();
                return has_more.map(drop);
            }
            self.send(if self.reader.is_caught_up() { Progress::Live } else { Progress::Behind });
        }
    }

    /// Waits until there is more to read. Returns false if the replica is gone, or has finished and `is_whole` says
    /// that all of its output was read.
    fn wait_for_more(&mut self, cache: &AllocationCache, is_whole: bool) -> Result<bool, Failure> {
        self.send(Progress::Live);
        loop {
            let since = Instant::now();
            std::thread::sleep(POLL_INTERVAL);
            let rows = cache.fetch_since(since)?;
            let Some(row) = newest(&rows, &self.source.replica) else { return Ok(false) };
            let id = Some(allocation_id(row));
            if row.is_waiting() || row.is_lost() || row.phase() == Some(Phase::Stopping) {
                if self.reader.is_past_range() {
                    return Ok(false);
                }
            } else if row.has_ended() && is_whole && id == self.source.id {
                return Ok(false);
            } else {
                if id != self.source.id {
                    self.switch_to(row);
                }
                self.source.had_ended = row.has_ended();
                return Ok(true);
            }
        }
    }

    /// Continues with another allocation of the replica.
    fn switch_to(&mut self, row: &AllocationRow) {
        if !self.source.is_unclaimed() {
            let written_ns = Some(row.since_ms.saturating_mul(1_000_000));
            let time = LogTime { written_ns, order: self.reader.order() };
            self.formatter.mark(time, format!("--- replaced, now on {} ---", row.node));
            self.send(Progress::Live);
        }
        self.source.id = Some(allocation_id(row));
        self.reader.rewind();
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::os::unix::net::UnixListener;

    use super::reader::tests::frames;
    use super::*;
    use crate::command::tests::agent;

    fn source(replica: &str, id: &str) -> Source {
        Source { replica: replica.to_owned(), id: Some(id.to_owned()), had_ended: false }
    }

    /// Follows logs, and returns the printed items as text.
    fn follow(dir: &std::path::Path, sources: &[Source]) -> impl Iterator<Item = String> + use<> {
        let args = Logs { no_color: true, ..Logs::default() };
        let merger = read_all(&crate::client::local(dir), &args, sources, sources.len(), true);
        std::iter::from_fn(move || merger.take()).flatten().map(|(_, item)| match item {
            Item::Output(bytes) => String::from_utf8(bytes).expect("text"),
            Item::Note(text) => text,
            other => format!("{other:?}"),
        })
    }

    #[test]
    fn unreadable_log_is_reported_while_others_continue() {
        let dir = std::env::temp_dir().join(format!("dunlin-logs-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let agent = UnixListener::bind(dir.join("dunlin.sock")).expect("a socket");
        let answers = [
            ("503 No\r\ncontent-length: 48", r#"{"error":"it is gone","kind":"","remedy":"wait"}"#),
            ("200 OK", &frames(&[(1, "listening\n")])),
        ];
        let items = follow(&dir, &[source("s/a.0", "1"), source("s/a.1", "1")]);
        let mut open = Vec::new();
        for _ in 0..2 {
            let (mut stream, _) = agent.accept().expect("a connection");
            let mut request = String::new();
            let _bytes = BufReader::new(&stream).read_line(&mut request).expect("a request");
            let (head, body) = answers[usize::from(request.contains("s/a.1"))];
            write!(stream, "HTTP/1.1 {head}\r\n\r\n{body}").expect("an answer");
            open.push(stream);
        }
        let mut lines: Vec<String> = items.take(2).collect();
        lines.sort();
        assert!(lines[1].contains("1 | listening"), "{lines:?}");
        assert!(lines[0].contains("0 | ") && lines[0].contains("it is gone"), "{lines:?}");
        drop(open);
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn follow_covers_every_allocation_until_replica_exits() {
        let dir = std::env::temp_dir().join(format!("dunlin-follow-{}", std::process::id()));
        // The allocation id, phase and output at each poll. The second allocation is still pulling its image at first.
        let polls = [("1", "running", "one\n"), ("2", "starting", ""), ("2", "running", "two\n"), ("2", "exited", "")];
        let mut polls = polls.into_iter();
        let mut current = "";
        let _requests = agent(&dir, move |request| {
            if request.contains("logs?") {
                return Some(frames(&[(1, current)]));
            }
            let (id, phase, output) = polls.next()?;
            current = output;
            Some(format!(r#"[{{"id": "{id}", "replica": "s/a.1", "node": "n", "phase": "{phase}", "epoch": {id}}}]"#))
        });
        let lines: Vec<String> = follow(&dir, &[source("s/a.1", "1")]).collect();
        assert_eq!(lines, ["one\n", "--- replaced, now on n ---", "two\n"]);
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn many_waiting_readers_poll_no_more_often_than_one() {
        let dir = std::env::temp_dir().join(format!("dunlin-many-{}", std::process::id()));
        let row = |n: u32| format!(r#"{{"id": "", "replica": "s/a.{n}", "phase": "waiting", "epoch": 0}}"#);
        let waiting = format!("[{}]", (0..50).map(row).collect::<Vec<_>>().join(","));
        // The last poll finds the service removed.
        let mut polls = vec!["[]".to_owned(), waiting.clone(), waiting];
        let requests = agent(&dir, move |_| Some(polls.pop().unwrap_or_else(|| "[]".to_owned())));
        let sources: Vec<Source> = (0..50).map(|n| source(&format!("s/a.{n}"), UNCLAIMED)).collect();
        let began = Instant::now();
        assert_eq!(follow(&dir, &sources).count(), 0);
        let most = 1 + began.elapsed().as_millis() / POLL_INTERVAL.as_millis();
        let polls = requests.try_iter().count();
        assert!(polls as u128 <= most, "{polls} polls where one would take {most}");
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn following_more_replicas_than_limit_is_rejected() {
        let dir = std::env::temp_dir().join(format!("dunlin-most-{}", std::process::id()));
        let row = |n: usize| format!(r#"{{"id": "{n}", "replica": "s/a.{n}", "phase": "running", "epoch": 0}}"#);
        let rows = format!("[{}]", (0..=MAX_MERGED).map(row).collect::<Vec<_>>().join(","));
        let _requests = agent(&dir, move |_| Some(rows.clone()));
        let args = Logs { what: vec!["s/a".to_owned()], follow: true, ..Logs::default() };
        let failure = run(&crate::client::local(&dir), &args).expect_err("they are too many");
        assert!(failure.message().contains("257 replicas; the limit is 256"), "{}", failure.message());
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn unplaced_service_and_unknown_name_give_different_errors() {
        let dir = std::env::temp_dir().join(format!("dunlin-nowhere-{}", std::process::id()));
        let _requests = agent(&dir, |request| {
            let services = r#"[{"service": "s/a"}, {"service": "s/none"}]"#;
            let waiting = r#"[{"id": "", "replica": "s/a.1", "node": "", "phase": "waiting", "epoch": 0}]"#;
            Some(if request.contains("services") { services } else { waiting }.to_owned())
        });
        for (what, expected) in [
            ("", "no node is running anything"),
            ("s/a", "no node is running s/a"),
            ("s/none", "no replicas"),
            ("s/none s/a", "no node is running s/none or s/a"),
            ("s/b", "no stack, service or replica"),
            ("s/a s/b", "no stack, service or replica is named s/b"),
        ] {
            let what: Vec<String> = what.split_whitespace().map(str::to_owned).collect();
            let args = Logs { what, ..Logs::default() };
            let failure = run(&crate::client::local(&dir), &args).expect_err(expected);
            assert!(failure.message().contains(expected), "{}", failure.message());
            assert_eq!(failure.kind == Kind::Usage, expected.contains("no stack"), "{expected}");
        }
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn service_without_replicas_does_not_block_others() {
        let dir = std::env::temp_dir().join(format!("dunlin-several-{}", std::process::id()));
        let row = |name: &str| format!(r#"{{"id": "1", "replica": "s/{name}.1", "node": "n1", "phase": "running"}}"#);
        let rows = format!("[{}]", ["a", "b", "c"].map(row).join(","));
        let requests = agent(&dir, move |request| {
            Some(if request.contains("logs?") {
                frames(&[(1, "done\n")])
            } else if request.contains("services") {
                r#"[{"service": "s/none"}]"#.to_owned()
            } else {
                rows.clone()
            })
        });
        for (what, outputs) in [("s/a b none", 2), ("", 3)] {
            let what = what.split_whitespace().map(str::to_owned).collect();
            let args = Logs { what, ..Logs::default() };
            let code = run(&crate::client::local(&dir), &args).expect("it is printed");
            assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::SUCCESS));
            assert_eq!(requests.try_iter().filter(|line| line.contains("logs?")).count(), outputs);
        }
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn follow_waits_for_first_replica_to_start() {
        let dir = std::env::temp_dir().join(format!("dunlin-awaited-{}", std::process::id()));
        let row = |id, phase| format!(r#"[{{"id": "{id}", "replica": "s/a.1", "phase": "{phase}", "epoch": 0}}]"#);
        let polls = ["[]".to_owned(), row("", "waiting"), row("", "waiting"), row("1", "running"), row("1", "exited")];
        let mut polls = polls.into_iter();
        let requests = agent(&dir, move |request| {
            if request.contains("allocations") {
                return polls.next();
            }
            Some(if request.contains("services") {
                r#"[{"service": "s/a"}]"#.to_owned()
            } else {
                frames(&[(1, "done\n")])
            })
        });
        let args = Logs { what: vec!["s/a".to_owned()], follow: true, ..Logs::default() };
        let code = run(&crate::client::local(&dir), &args).expect("it is printed");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::SUCCESS));
        let requests: Vec<String> = requests.try_iter().collect();
        // The log request follows two polls of all allocations, one of the services, and two for the replica.
        assert_eq!(requests.iter().position(|line| line.contains("logs?")), Some(5), "{requests:?}");
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn read_error_does_not_fail_if_retry_succeeds() {
        let dir = std::env::temp_dir().join(format!("dunlin-retried-{}", std::process::id()));
        let mut tries = 0;
        let _requests = agent(&dir, move |request| {
            if request.contains("logs?") {
                tries += 1;
                return (tries > 1).then(|| frames(&[(1, "done\n")]));
            }
            // The first node fails during the log request, and a second node finishes the replica.
            let (n, phase) = if tries == 0 { (1, "running") } else { (2, "exited") };
            Some(format!(r#"[{{"id": "{n}", "replica": "s/a.1", "node": "n{n}", "phase": "{phase}", "epoch": {n}}}]"#))
        });
        let args = Logs { what: vec!["s/a".to_owned()], follow: true, ..Logs::default() };
        let code = run(&crate::client::local(&dir), &args).expect("it is printed");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::SUCCESS));
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }
}
