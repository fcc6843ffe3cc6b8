//! `dunlin logs`: prints the output of replicas, with the replica's name before each line if there are several.

mod cache;
pub(crate) mod follower;
mod marker;
pub(crate) mod plain;
mod previous;

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use cache::AllocationCache;
use dunlin_api::{AllocationRow, ListAllocations, ListServices, ReadLogs, ResponseBody, Topic};
use marker::Marker;

use super::CommandResult;
use super::listing::matches;
use super::output::{follow_from, has_ended, logs_of, newest};
use super::watch::{TICK, Watch};
use crate::args::Logs;
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;

/// The number of output chunks buffered for a slow terminal before the readers block.
const BACKLOG: usize = 64;
/// The number of bytes per read.
const CHUNK_SIZE: usize = 16 * 1024;
/// The number of logs read in parallel. It does not apply to `--follow`: a followed log never ends, so queued logs
/// would never be read.
const MAX_PARALLEL: usize = 64;
/// The maximum number of followed logs. Each one uses one of the agent's log readers, which all clients share.
const MAX_FOLLOWED: usize = 256;
/// How often a reader checks whether its replica has more output.
const POLL_INTERVAL: Duration = Duration::from_millis(300);
/// The placeholder for an allocation id while no node has claimed the replica.
const UNCLAIMED: &str = "-";

/// A message from a reader thread. An error comes with the line prefix of its replica.
#[derive(Debug)]
enum ReaderEvent {
    Output(Vec<u8>),
    /// Reading failed and will be retried.
    Retried(String, Failure),
    Failed(String, Failure),
}

pub(super) fn run(client: &Client, args: &Logs) -> CommandResult {
    if args.previous {
        return previous::run(client, args);
    }
    let rows = fetch_selected(client, args)?;
    // `--follow` also includes replicas that are waiting for a node.
    let is_read = |row: &&AllocationRow| args.follow || !row.node.is_empty();
    let replicas: BTreeSet<String> = rows.iter().filter(is_read).map(|row| row.replica.clone()).collect();
    if replicas.is_empty() {
        let what = if args.what.is_empty() { "anything".to_owned() } else { args.what.join(" or ") };
        return Err(Failure::new(Kind::Failed, format!("no node is running {what}"), "dunlin ps shows why"));
    }
    if args.follow && replicas.len() > MAX_FOLLOWED {
        let many = format!("cannot follow {} replicas; the limit is {MAX_FOLLOWED}", replicas.len());
        return Err(Failure::usage(many, "select fewer (`dunlin ps` lists them), or omit -f"));
    }
    let mark = |replica: &str| if replicas.len() > 1 { format!("{replica} | ") } else { String::new() };
    let output = |replica: &String| {
        let row = if args.follow { newest(&rows, replica) } else { None };
        Output {
            replica: replica.clone(),
            mark: mark(replica),
            tail: args.tail,
            id: row.map(allocation_id).unwrap_or_default(),
            had_ended: row.is_some_and(has_ended),
            read: 0,
        }
    };
    let outputs: Vec<Output> = replicas.iter().map(output).collect();
    let waiting = outputs.iter().filter(|output| output.id == UNCLAIMED).count();
    if waiting > 0 {
        note(&format!("{waiting} of {} replicas are waiting for a node; `dunlin ps` shows why", outputs.len()));
    }
    print_all(client, outputs, args.follow)
}

/// The id of a row's allocation, or [`UNCLAIMED`].
fn allocation_id(row: &AllocationRow) -> String {
    if row.id.is_empty() { UNCLAIMED.to_owned() } else { row.id.clone() }
}

fn print_all(client: &Client, outputs: Vec<Output>, follow: bool) -> CommandResult {
    let mut code = ExitCode::SUCCESS;
    for event in read_all(client, outputs, follow) {
        match event {
            ReaderEvent::Output(bytes) => render::print(&bytes)?,
            ReaderEvent::Retried(mark, failure) => print_failure(&mark, &failure),
            ReaderEvent::Failed(mark, failure) => {
                print_failure(&mark, &failure);
                code = failure.code();
            }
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
    let mut rows: Vec<AllocationRow> = client.at_least(args.at_least).get(ListAllocations::default())?;
    let mut watch = Watch::new(client, &[Topic::Allocations], None);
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
    let services = client.at_least(at_least).get(ListServices)?;
    // `matches` expects a replica name, so append an empty slot number.
    if !services.iter().any(|row| matches(&format!("{}.", row.service), what)) {
        return Err(Failure::usage(format!("no stack, service or replica is named {what}"), "dunlin ps lists them"));
    }
    let remedy = "dunlin services shows the desired number";
    Ok(Failure::new(Kind::Failed, format!("{what} has no replicas"), remedy))
}

/// Prints a status message on standard error, ignoring write errors.
pub(super) fn note(text: &str) {
    let _ignored = writeln!(std::io::stderr(), "{text}");
}

/// Prints why a log cannot be read. It does so immediately, because the other logs may be followed indefinitely.
fn print_failure(mark: &str, failure: &Failure) {
    let _ignored = write!(std::io::stderr(), "{mark}");
    failure.print();
}

/// Reads the logs on detached threads.
fn read_all(client: &Client, outputs: Vec<Output>, follow: bool) -> mpsc::Receiver<ReaderEvent> {
    let (lines, print) = mpsc::sync_channel(BACKLOG);
    let at_once = if follow { outputs.len() } else { outputs.len().min(MAX_PARALLEL) };
    let cache = Arc::new(AllocationCache::new(client, outputs.iter().map(|output| output.replica.clone()).collect()));
    let left = Arc::new(Mutex::new(outputs.into_iter()));
    for _ in 0..at_once {
        let client = client.clone();
        let left = Arc::clone(&left);
        let cache = Arc::clone(&cache);
        let lines = lines.clone();
        std::thread::spawn(move || {
            let next = || left.lock().unwrap_or_else(PoisonError::into_inner).next();
            while let Some(mut output) = next() {
                let read = if follow { output.follow(&client, &cache, &lines) } else { output.read(&client, &lines) };
                if let Err(failure) = read {
                    // The send fails only if the command has finished.
                    let _ignored = lines.send(ReaderEvent::Failed(output.mark, failure));
                }
            }
        });
    }
    print
}

/// The log of one replica, with the progress of reading it.
struct Output {
    replica: String,
    /// The prefix of each line.
    mark: String,
    /// If set, only this many of the existing lines are read.
    tail: Option<usize>,
    /// The allocation that is read; empty if the agent chooses it.
    id: String,
    /// True if the allocation had ended before reading began.
    had_ended: bool,
    /// The number of bytes read from the allocation.
    read: u64,
}

impl Output {
    /// Reads the output that exists now.
    fn read(&mut self, client: &Client, lines: &mpsc::SyncSender<ReaderEvent>) -> Result<(), Failure> {
        let allocation = Some(self.id.clone()).filter(|id| !id.is_empty());
        let stream = client.stream(ReadLogs { allocation, ..logs_of(&self.replica, false, self.tail) })?;
        self.forward(stream, lines).map(drop)
    }

    /// Follows the replica from one allocation to the next until it has finished. A read error is reported once and
    /// then retried, since the node may return or another may take over.
    fn follow(
        &mut self,
        client: &Client,
        cache: &AllocationCache,
        lines: &mpsc::SyncSender<ReaderEvent>,
    ) -> Result<(), Failure> {
        // There is nothing to read until the replica has a node.
        if self.id == UNCLAIMED && !self.wait_for_more(cache, false)? {
            return Ok(());
        }
        let mut is_reported = false;
        loop {
            let is_whole = match self.open(client) {
                Ok(stream) => {
                    is_reported = false;
                    match self.forward(stream, lines) {
                        Ok(true) => self.had_ended || self.read > 0,
                        Ok(false) => return Ok(()),
                        Err(_broken_off) => false,
                    }
                }
                Err(failure) if self.had_ended => return Err(failure),
                Err(failure) => {
                    if !is_reported && lines.send(ReaderEvent::Retried(self.mark.clone(), failure)).is_err() {
                        return Ok(());
                    }
                    is_reported = true;
                    false
                }
            };
            if !self.wait_for_more(cache, is_whole)? {
                return Ok(());
            }
        }
    }

    fn open(&self, client: &Client) -> Result<ResponseBody, Failure> {
        match self.tail {
            None => follow_from(client, &self.replica, self.read),
            // With `--tail` the offset is unknown, so output written during the interruption is skipped.
            Some(_) if self.read > 0 => client.stream(logs_of(&self.replica, true, Some(0))),
            Some(_) => client.stream(logs_of(&self.replica, true, self.tail)),
        }
    }

    /// Forwards the stream to the printer. Returns false if the printer has stopped.
    fn forward(&mut self, mut stream: ResponseBody, lines: &mpsc::SyncSender<ReaderEvent>) -> Result<bool, Failure> {
        let mut marker = Marker::new(&self.mark);
        let mut piece = vec![0; CHUNK_SIZE];
        let send = |bytes: Vec<u8>| bytes.is_empty() || lines.send(ReaderEvent::Output(bytes)).is_ok();
        loop {
            match stream.read(&mut piece) {
                Ok(0) => return Ok(send(marker.finish())),
                Ok(count) => {
                    self.read += count as u64;
                    if !send(marker.push(&piece[..count])) {
                        return Ok(false);
                    }
                }
                Err(error) if error.kind() == std::io::ErrorKind::Interrupted => {}
                Err(error) => {
                    send(marker.finish());
                    return Err(Failure::failed(format!("logs ended early: {error}")));
                }
            }
        }
    }

    /// Waits until there is more to read. Returns false if the replica is gone, or has finished and `is_whole` says
    /// that all of its output was read.
    fn wait_for_more(&mut self, cache: &AllocationCache, is_whole: bool) -> Result<bool, Failure> {
        loop {
            let since = Instant::now();
            std::thread::sleep(POLL_INTERVAL);
            let rows = cache.fetch_since(since)?;
            let Some(row) = newest(&rows, &self.replica) else { return Ok(false) };
            let id = allocation_id(row);
            match row.phase.as_str() {
                "waiting" | "stopping" | "lost" => {}
                _ if has_ended(row) && is_whole && id == self.id => return Ok(false),
                _ => {
                    if id != self.id {
                        self.id = id;
                        self.tail = None;
                        self.read = 0;
                    }
                    self.had_ended = has_ended(row);
                    return Ok(true);
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader};
    use std::os::unix::net::UnixListener;

    use super::*;
    use crate::command::tests::agent;

    fn output(replica: &str, mark: &str) -> Output {
        let replica = replica.to_owned();
        let mark = mark.to_owned();
        let id = "1".to_owned();
        Output { replica, mark, tail: None, id, had_ended: false, read: 0 }
    }

    #[test]
    fn unreadable_log_is_reported_while_others_continue() {
        let dir = std::env::temp_dir().join(format!("dunlin-logs-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let agent = UnixListener::bind(dir.join("dunlin.sock")).expect("a socket");
        let answers = [
            ("503 No\r\ncontent-length: 48", r#"{"error":"it is gone","kind":"","remedy":"wait"}"#),
            ("200 OK", "listening\n"),
        ];
        let events =
            read_all(&crate::client::local(&dir), vec![output("s/a.0", "0 | "), output("s/a.1", "1 | ")], true);
        let mut open = Vec::new();
        for _ in 0..2 {
            let (mut stream, _) = agent.accept().expect("a connection");
            let mut request = String::new();
            let _bytes = BufReader::new(&stream).read_line(&mut request).expect("a request");
            let (head, body) = answers[usize::from(request.contains("s/a.1"))];
            write!(stream, "HTTP/1.1 {head}\r\n\r\n{body}").expect("an answer");
            open.push(stream);
        }
        let mut lines = [events.recv(), events.recv()].map(|event| match event.expect("an event from each reader") {
            ReaderEvent::Output(bytes) => String::from_utf8(bytes).expect("text"),
            other => format!("{other:?}"),
        });
        lines.sort();
        assert!(lines[0].contains("1 | listening"), "{lines:?}");
        assert!(lines[1].contains("0 | ") && lines[1].contains("it is gone"), "{lines:?}");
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
                return Some(current.to_owned());
            }
            let (id, phase, output) = polls.next()?;
            current = output;
            Some(format!(r#"[{{"id": "{id}", "replica": "s/a.1", "phase": "{phase}", "epoch": {id}}}]"#))
        });
        let lines: Vec<String> = read_all(&crate::client::local(&dir), vec![output("s/a.1", "")], true)
            .iter()
            .map(|event| match event {
                ReaderEvent::Output(bytes) => String::from_utf8(bytes).expect("text"),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(lines, ["one\n", "two\n"]);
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
        let of = |n: u32| Output { id: UNCLAIMED.to_owned(), ..output(&format!("s/a.{n}"), "") };
        let began = Instant::now();
        let events = read_all(&crate::client::local(&dir), (0..50).map(of).collect(), true);
        assert_eq!(events.iter().count(), 0);
        let most = 1 + began.elapsed().as_millis() / POLL_INTERVAL.as_millis();
        let polls = requests.try_iter().count();
        assert!(polls as u128 <= most, "{polls} polls where one would take {most}");
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn following_more_replicas_than_limit_is_rejected() {
        let dir = std::env::temp_dir().join(format!("dunlin-most-{}", std::process::id()));
        let row = |n: usize| format!(r#"{{"id": "{n}", "replica": "s/a.{n}", "phase": "running", "epoch": 0}}"#);
        let rows = format!("[{}]", (0..=MAX_FOLLOWED).map(row).collect::<Vec<_>>().join(","));
        let _requests = agent(&dir, move |_| Some(rows.clone()));
        let args = Logs { what: vec!["s/a".to_owned()], follow: true, previous: false, tail: None, at_least: None };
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
            let args = Logs { what, follow: false, previous: false, tail: None, at_least: None };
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
                "done\n".to_owned()
            } else if request.contains("services") {
                r#"[{"service": "s/none"}]"#.to_owned()
            } else {
                rows.clone()
            })
        });
        for (what, outputs) in [("s/a b none", 2), ("", 3)] {
            let what = what.split_whitespace().map(str::to_owned).collect();
            let args = Logs { what, follow: false, previous: false, tail: None, at_least: None };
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
            Some(if request.contains("services") { r#"[{"service": "s/a"}]"# } else { "done\n" }.to_owned())
        });
        let args = Logs { what: vec!["s/a".to_owned()], follow: true, previous: false, tail: None, at_least: None };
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
                return (tries > 1).then(|| "done\n".to_owned());
            }
            // The first node fails during the log request, and a second node finishes the replica.
            let (n, phase) = if tries == 0 { (1, "running") } else { (2, "exited") };
            Some(format!(r#"[{{"id": "{n}", "replica": "s/a.1", "node": "n{n}", "phase": "{phase}", "epoch": {n}}}]"#))
        });
        let args = Logs { what: vec!["s/a".to_owned()], follow: true, previous: false, tail: None, at_least: None };
        let code = run(&crate::client::local(&dir), &args).expect("it is printed");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::SUCCESS));
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }
}
