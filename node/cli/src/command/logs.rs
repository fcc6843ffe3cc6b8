//! `dunlin logs`: the output of services' replicas, each line marked when there are several.

mod marker;
mod previous;

use std::collections::BTreeSet;
use std::io::{Read as _, Write as _};
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError, mpsc};
use std::time::{Duration, Instant};

use super::Done;
use super::listing::{after, matches};
use super::output::{follow_from, has_ended, newest, path, patiently};
use crate::args::Logs;
use crate::client::{Client, Streaming};
use crate::failure::{Failure, Kind};
use crate::render;
use crate::rows::{AllocationRow, ServiceRow};
use marker::Marker;

/// Pieces of output that wait for a slow terminal before the reader waits too.
const BACKLOG: usize = 64;
/// Bytes that are read at a time.
const PIECE: usize = 16 * 1024;
/// Outputs that are read at a time, unless they are followed: then none has an end for which others could wait.
const AT_ONCE: usize = 64;
/// Outputs that are followed at a time: each takes one of the readers that an agent has for everybody.
const MOST_FOLLOWED: usize = 256;
/// Pause between two looks at what there is to read next.
const LOOK: Duration = Duration::from_millis(300);
/// In place of an allocation's id where no node has claimed the replica.
const WAITS: &str = "-";

/// What readers say. Why an output cannot be read comes with the mark of its replica.
#[derive(Debug)]
enum Said {
    Output(Vec<u8>),
    /// It is tried again.
    Retried(String, Failure),
    Failed(String, Failure),
}

pub(super) fn run(client: &Client, args: &Logs) -> Done {
    if args.previous {
        return previous::run(client, args);
    }
    let rows = meant(client, args)?;
    // Who follows hears also of what waits for a node.
    let is_read = |row: &&AllocationRow| args.follow || !row.node.is_empty();
    let replicas: BTreeSet<String> = rows.iter().filter(is_read).map(|row| row.replica.clone()).collect();
    if replicas.is_empty() {
        let what = if args.what.is_empty() { "anything".to_owned() } else { args.what.join(" or ") };
        return Err(Failure::new(Kind::Failed, format!("no node runs {what} now"), "dunlin ps says why"));
    }
    if args.follow && replicas.len() > MOST_FOLLOWED {
        let many = format!("these are {} replicas, and at most {MOST_FOLLOWED} can be followed", replicas.len());
        return Err(Failure::usage(many, "name one of them (`dunlin ps` lists them), or leave out -f"));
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
    let waiting = outputs.iter().filter(|output| output.id == WAITS).count();
    if waiting > 0 {
        note(&format!("{waiting} of {} replicas wait for a node; `dunlin ps` says why", outputs.len()));
    }
    print_all(client, outputs, args.follow)
}

/// The id of a row's allocation, or [`WAITS`].
fn allocation_id(row: &AllocationRow) -> String {
    if row.id.is_empty() { WAITS.to_owned() } else { row.id.clone() }
}

fn print_all(client: &Client, outputs: Vec<Output>, follow: bool) -> Done {
    let mut code = ExitCode::SUCCESS;
    for said in read_all(client, outputs, follow) {
        match said {
            Said::Output(bytes) => render::print(&bytes)?,
            Said::Retried(mark, failure) => tell(&mark, &failure),
            Said::Failed(mark, failure) => {
                tell(&mark, &failure);
                code = failure.code();
            }
        }
    }
    Ok(code)
}

/// The allocations that are meant, and the replicas that wait for a node. Who follows waits for the first of either.
fn meant(client: &Client, args: &Logs) -> Result<Vec<AllocationRow>, Failure> {
    let (is_all, mut is_told) = (args.what.is_empty(), false);
    let is_meant = |row: &AllocationRow, what: &str| matches(&row.replica, what);
    let mut rows: Vec<AllocationRow> = client.get(&after("allocations", args.at_least))?;
    loop {
        rows.retain(|row| is_all || args.what.iter().any(|what| is_meant(row, what)));
        for what in args.what.iter().filter(|what| !rows.iter().any(|row| is_meant(row, what))) {
            let none = without_replicas(client, what, args.at_least)?;
            if rows.is_empty() && !args.follow {
                return Err(none);
            }
            if !is_told {
                note(none.what());
            }
        }
        if is_all || !rows.is_empty() {
            return Ok(rows);
        }
        if !is_told {
            note("waiting for the first replica");
        }
        is_told = true;
        std::thread::sleep(LOOK);
        rows = patiently(client, "allocations")?;
    }
}

/// What to say of a service of which there is no replica.
///
/// # Errors
/// There is no such service either.
pub(super) fn without_replicas(client: &Client, what: &str, at_least: Option<u64>) -> Result<Failure, Failure> {
    let services: Vec<ServiceRow> = client.get(&after("services", at_least))?;
    // A replica's name without its number.
    if !services.iter().any(|row| matches(&format!("{}.", row.service), what)) {
        return Err(Failure::usage(format!("nothing runs that is called {what}"), "dunlin ps lists what runs"));
    }
    let remedy = "dunlin services says how many it should have";
    Ok(Failure::new(Kind::Failed, format!("{what} has no replicas now"), remedy))
}

/// Says on standard error what is no output, as why there is none yet.
pub(super) fn note(text: &str) {
    let _unheard = writeln!(std::io::stderr(), "{text}");
}

/// Why an output cannot be read; at once, since the others may go on for as long as somebody looks.
fn tell(mark: &str, failure: &Failure) {
    let _unheard = write!(std::io::stderr(), "{mark}");
    failure.print();
}

/// Reads outputs, on threads that end with the process.
fn read_all(client: &Client, outputs: Vec<Output>, follow: bool) -> mpsc::Receiver<Said> {
    let (lines, print) = mpsc::sync_channel(BACKLOG);
    let at_once = if follow { outputs.len() } else { outputs.len().min(AT_ONCE) };
    let (left, seen) = (Arc::new(Mutex::new(outputs.into_iter())), Arc::new(Seen::default()));
    for _ in 0..at_once {
        let (client, left, seen, lines) = (client.clone(), Arc::clone(&left), Arc::clone(&seen), lines.clone());
        std::thread::spawn(move || {
            let next = || left.lock().unwrap_or_else(PoisonError::into_inner).next();
            while let Some(mut output) = next() {
                let read = if follow { output.follow(&client, &seen, &lines) } else { output.read(&client, &lines) };
                if let Err(failure) = read {
                    // Nobody prints any more: the command is over.
                    let _over = lines.send(Said::Failed(output.mark, failure));
                }
            }
        });
    }
    print
}

/// The allocations that there are, or why nobody says.
type Rows = Result<Arc<Vec<AllocationRow>>, Failure>;

/// What the agent said last of all allocations, and when it was asked. However many replicas are waited for, it is
/// asked no more often than for one.
#[derive(Default)]
struct Seen(Mutex<Option<(Instant, Rows)>>);

impl Seen {
    /// The allocations as they were asked for after this time.
    fn after(&self, since: Instant, client: &Client) -> Rows {
        // Held while one asks: the others take the same answer.
        let mut last = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some((_, rows)) = last.as_ref().filter(|(asked, _)| *asked > since) {
            return rows.clone();
        }
        let asked = Instant::now();
        let rows: Rows = patiently(client, "allocations").map(Arc::new);
        *last = Some((asked, rows.clone()));
        rows
    }
}

/// The output of a replica.
struct Output {
    replica: String,
    /// What its lines begin with.
    mark: String,
    /// Only so many lines are wanted of what there is.
    tail: Option<usize>,
    /// The allocation that is read; empty if the agent chooses it.
    id: String,
    /// True if that had ended before it was read.
    had_ended: bool,
    /// Bytes that were read of it.
    read: u64,
}

impl Output {
    /// All that there is by now.
    fn read(&mut self, client: &Client, lines: &mpsc::SyncSender<Said>) -> Result<(), Failure> {
        let only = if self.id.is_empty() { String::new() } else { format!("&allocation={}", self.id) };
        let stream = client.stream(&(path(&self.replica, false, self.tail) + &only))?;
        self.pass_on(stream, lines).map(drop)
    }

    /// On and on, from one allocation to the next, until the replica has ended for good. What cannot be read is told
    /// once, and tried again: its node may be back soon, or another one take over.
    fn follow(&mut self, client: &Client, seen: &Seen, lines: &mpsc::SyncSender<Said>) -> Result<(), Failure> {
        // Before it has a node there is nothing to read.
        if self.id == WAITS && !self.goes_on(client, seen, false)? {
            return Ok(());
        }
        let mut is_told = false;
        loop {
            let is_whole = match self.open(client) {
                Ok(stream) => {
                    is_told = false;
                    match self.pass_on(stream, lines) {
                        Ok(true) => self.had_ended || self.read > 0,
                        Ok(false) => return Ok(()),
                        Err(_broken_off) => false,
                    }
                }
                Err(failure) if self.had_ended => return Err(failure),
                Err(failure) => {
                    if !is_told && lines.send(Said::Retried(self.mark.clone(), failure)).is_err() {
                        return Ok(());
                    }
                    is_told = true;
                    false
                }
            };
            if !self.goes_on(client, seen, is_whole)? {
                return Ok(());
            }
        }
    }

    fn open(&self, client: &Client) -> Result<Streaming, Failure> {
        match self.tail {
            None => follow_from(client, &self.replica, self.read),
            // Nobody knows how far from its beginning that is: what it said in the meantime is left out.
            Some(_) if self.read > 0 => client.stream(&path(&self.replica, true, Some(0))),
            Some(_) => client.stream(&path(&self.replica, true, self.tail)),
        }
    }

    /// Passes on the output as it comes; false once nobody prints it any more.
    fn pass_on(&mut self, mut stream: Streaming, lines: &mpsc::SyncSender<Said>) -> Result<bool, Failure> {
        let (mut marker, mut piece) = (Marker::new(&self.mark), vec![0; PIECE]);
        let send = |bytes: Vec<u8>| bytes.is_empty() || lines.send(Said::Output(bytes)).is_ok();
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

    /// Waits until there is more to read; false if it has ended for good, and all of it `is_whole`.
    fn goes_on(&mut self, client: &Client, seen: &Seen, is_whole: bool) -> Result<bool, Failure> {
        loop {
            let since = Instant::now();
            std::thread::sleep(LOOK);
            let rows = seen.after(since, client)?;
            let Some(row) = newest(&rows, &self.replica) else { return Ok(false) };
            let id = allocation_id(row);
            match row.phase.as_str() {
                "waiting" | "stopping" | "lost" => {}
                _ if has_ended(row) && is_whole && id == self.id => return Ok(false),
                _ => {
                    if id != self.id {
                        (self.id, self.tail, self.read) = (id, None, 0);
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
        let (replica, mark, id) = (replica.to_owned(), mark.to_owned(), "1".to_owned());
        Output { replica, mark, tail: None, id, had_ended: false, read: 0 }
    }

    #[test]
    fn a_replica_that_cannot_be_followed_is_told_while_others_go_on() {
        let dir = std::env::temp_dir().join(format!("dunlin-logs-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let agent = UnixListener::bind(dir.join("dunlin.sock")).expect("a socket");
        let answers = [
            ("503 No\r\ncontent-length: 48", r#"{"error":"it is gone","kind":"","remedy":"wait"}"#),
            ("200 OK", "listening\n"),
        ];
        let said = read_all(&Client::new(&dir), vec![output("s/a.0", "0 | "), output("s/a.1", "1 | ")], true);
        let mut open = Vec::new();
        for _ in 0..2 {
            let (mut stream, _) = agent.accept().expect("somebody asks");
            let mut asked = String::new();
            let _bytes = BufReader::new(&stream).read_line(&mut asked).expect("a request");
            let (head, body) = answers[usize::from(asked.contains("s/a.1"))];
            write!(stream, "HTTP/1.1 {head}\r\n\r\n{body}").expect("an answer");
            open.push(stream);
        }
        let mut told = [said.recv(), said.recv()].map(|said| match said.expect("both are told") {
            Said::Output(bytes) => String::from_utf8(bytes).expect("text"),
            other => format!("{other:?}"),
        });
        told.sort();
        assert!(told[0].contains("1 | listening"), "{told:?}");
        assert!(told[1].contains("0 | ") && told[1].contains("it is gone"), "{told:?}");
        drop(open);
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn a_replica_is_followed_from_its_first_word_through_every_allocation_to_its_end() {
        let dir = std::env::temp_dir().join(format!("dunlin-follow-{}", std::process::id()));
        // What is found at each look, and what it has said by then. The second is still fetching its image.
        let looks = [("1", "running", "one\n"), ("2", "starting", ""), ("2", "running", "two\n"), ("2", "exited", "")];
        let (mut looks, mut said) = (looks.into_iter(), "");
        let _asked = agent(&dir, move |asked| {
            if asked.contains("logs?") {
                return Some(said.to_owned());
            }
            let (id, phase, output) = looks.next()?;
            said = output;
            Some(format!(r#"[{{"id": "{id}", "replica": "s/a.1", "phase": "{phase}", "epoch": {id}}}]"#))
        });
        let lines: Vec<String> = read_all(&Client::new(&dir), vec![output("s/a.1", "")], true)
            .iter()
            .map(|said| match said {
                Said::Output(bytes) => String::from_utf8(bytes).expect("text"),
                other => panic!("{other:?}"),
            })
            .collect();
        assert_eq!(lines, ["one\n", "two\n"]);
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn many_who_wait_ask_no_more_often_than_one() {
        let dir = std::env::temp_dir().join(format!("dunlin-many-{}", std::process::id()));
        let row = |n: u32| format!(r#"{{"id": "", "replica": "s/a.{n}", "phase": "waiting", "epoch": 0}}"#);
        let waiting = format!("[{}]", (0..50).map(row).collect::<Vec<_>>().join(","));
        // Then the service is removed.
        let mut looks = vec!["[]".to_owned(), waiting.clone(), waiting];
        let asked = agent(&dir, move |_| Some(looks.pop().unwrap_or_else(|| "[]".to_owned())));
        let of = |n: u32| Output { id: WAITS.to_owned(), ..output(&format!("s/a.{n}"), "") };
        let began = Instant::now();
        let said = read_all(&Client::new(&dir), (0..50).map(of).collect(), true);
        assert_eq!(said.iter().count(), 0);
        let most = 1 + began.elapsed().as_millis() / LOOK.as_millis();
        let looks = asked.try_iter().count();
        assert!(looks as u128 <= most, "{looks} looks where one would take {most}");
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn so_many_replicas_are_not_followed_that_nobody_else_could_read() {
        let dir = std::env::temp_dir().join(format!("dunlin-most-{}", std::process::id()));
        let row = |n: usize| format!(r#"{{"id": "{n}", "replica": "s/a.{n}", "phase": "running", "epoch": 0}}"#);
        let rows = format!("[{}]", (0..=MOST_FOLLOWED).map(row).collect::<Vec<_>>().join(","));
        let _asked = agent(&dir, move |_| Some(rows.clone()));
        let args = Logs { what: vec!["s/a".to_owned()], follow: true, previous: false, tail: None, at_least: None };
        let failure = run(&Client::new(&dir), &args).expect_err("they are too many");
        assert!(failure.what().contains("257 replicas, and at most 256"), "{}", failure.what());
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn what_runs_nowhere_is_told_from_what_is_not_there() {
        let dir = std::env::temp_dir().join(format!("dunlin-nowhere-{}", std::process::id()));
        let _asked = agent(&dir, |asked| {
            let services = r#"[{"service": "s/a"}, {"service": "s/none"}]"#;
            let waiting = r#"[{"id": "", "replica": "s/a.1", "node": "", "phase": "waiting", "epoch": 0}]"#;
            Some(if asked.contains("services") { services } else { waiting }.to_owned())
        });
        for (what, said) in [
            ("", "no node runs anything"),
            ("s/a", "no node runs s/a"),
            ("s/none", "no replicas"),
            ("s/none s/a", "no node runs s/none or s/a"),
            ("s/b", "nothing runs"),
            ("s/a s/b", "nothing runs that is called s/b"),
        ] {
            let what: Vec<String> = what.split_whitespace().map(str::to_owned).collect();
            let args = Logs { what, follow: false, previous: false, tail: None, at_least: None };
            let failure = run(&Client::new(&dir), &args).expect_err(said);
            assert!(failure.what().contains(said), "{}", failure.what());
            assert_eq!(failure.kind == Kind::Usage, said.contains("nothing"), "{said}");
        }
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn several_services_are_read_whether_or_not_another_has_replicas() {
        let dir = std::env::temp_dir().join(format!("dunlin-several-{}", std::process::id()));
        let row = |name: &str| format!(r#"{{"id": "1", "replica": "s/{name}.1", "node": "n1", "phase": "running"}}"#);
        let rows = format!("[{}]", ["a", "b", "c"].map(row).join(","));
        let asked = agent(&dir, move |asked| {
            Some(match () {
                () if asked.contains("logs?") => "done\n".to_owned(),
                () if asked.contains("services") => r#"[{"service": "s/none"}]"#.to_owned(),
                () => rows.clone(),
            })
        });
        for (what, outputs) in [("s/a b none", 2), ("", 3)] {
            let what = what.split_whitespace().map(str::to_owned).collect();
            let args = Logs { what, follow: false, previous: false, tail: None, at_least: None };
            let code = run(&Client::new(&dir), &args).expect("it is printed");
            assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::SUCCESS));
            assert_eq!(asked.try_iter().filter(|line| line.contains("logs?")).count(), outputs);
        }
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn who_follows_waits_for_the_first_replica_and_its_start() {
        let dir = std::env::temp_dir().join(format!("dunlin-awaited-{}", std::process::id()));
        let row = |id, phase| format!(r#"[{{"id": "{id}", "replica": "s/a.1", "phase": "{phase}", "epoch": 0}}]"#);
        let looks = ["[]".to_owned(), row("", "waiting"), row("", "waiting"), row("1", "running"), row("1", "exited")];
        let mut looks = looks.into_iter();
        let asked = agent(&dir, move |asked| {
            if asked.contains("allocations") {
                return looks.next();
            }
            Some(if asked.contains("services") { r#"[{"service": "s/a"}]"# } else { "done\n" }.to_owned())
        });
        let args = Logs { what: vec!["s/a".to_owned()], follow: true, previous: false, tail: None, at_least: None };
        let code = run(&Client::new(&dir), &args).expect("it is printed");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::SUCCESS));
        let asked: Vec<String> = asked.try_iter().collect();
        // After two looks at all, one at the services, and two at the replica.
        assert_eq!(asked.iter().position(|line| line.contains("logs?")), Some(5), "{asked:?}");
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn what_was_read_after_all_is_no_failure() {
        let dir = std::env::temp_dir().join(format!("dunlin-retried-{}", std::process::id()));
        let mut tries = 0;
        let _asked = agent(&dir, move |asked| {
            if asked.contains("logs?") {
                tries += 1;
                return (tries > 1).then(|| "done\n".to_owned());
            }
            // Its node goes when it is asked, and another one finishes it.
            let (n, phase) = if tries == 0 { (1, "running") } else { (2, "exited") };
            Some(format!(r#"[{{"id": "{n}", "replica": "s/a.1", "node": "n{n}", "phase": "{phase}", "epoch": {n}}}]"#))
        });
        let args = Logs { what: vec!["s/a".to_owned()], follow: true, previous: false, tail: None, at_least: None };
        let code = run(&Client::new(&dir), &args).expect("it is printed");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::SUCCESS));
        std::fs::remove_dir_all(&dir).expect("it was made");
    }
}
