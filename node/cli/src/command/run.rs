//! `dunlin run`: a job of one slot beside what its stack has; its output here, its exit code as one's own.
//!
//! What is typed becomes the text of a Compose file and is read as one, so that a thing means here what it means there and is
//! refused in the same words.

use std::io::Read as _;
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dunlin_agent::api::types::{AddBody, DropBody, WrittenBody};
use dunlin_core::contract::{UNNAMED_RUN, WaitReason};
use dunlin_gossip::model::Service;
use serde_json::{Map, Value, json};

use super::output::{follow_from, has_ended, newest, path, patiently};
use super::{Done, project, write};
use crate::args::Run;
use crate::client::{Client, percent};
use crate::failure::Failure;
use crate::render;
use crate::render::table::cell;
use crate::rows::AllocationRow;

/// Pause between two looks. It doubles while nothing changes, up to the longest; the end of the output cuts it short.
const LOOK: Duration = Duration::from_millis(100);
const LONGEST_LOOK: Duration = Duration::from_secs(1);
/// Once it has ended, output that is still on its way comes with pauses shorter than this.
const REST: Duration = Duration::from_millis(300);
/// Pieces of output that wait for a slow terminal before the reader waits too.
const BACKLOG: usize = 64;
const PIECE: usize = 16 * 1024;

pub(super) fn run(client: &Client, args: &Run) -> Done {
    if let Some((option, remedy)) = args.foreign.first() {
        return Err(Failure::usage(format!("{option} is not there"), remedy));
    }
    let name = args.name.clone().unwrap_or_else(unused_name);
    let specification = specification(args, &name, &|key| std::env::var(key).ok())?;
    let body = AddBody {
        stack: args.stack.clone(),
        name: name.clone(),
        specification,
        ack: write::ack(&args.durability)?,
        timeout_ms: write::timeout_ms(&args.durability),
    };
    let written: WrittenBody = client.post("services", &body, write::timeout(&args.durability))?;
    written.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    let service = format!("{}/{name}", args.stack);
    if args.detach {
        render::print_line(&service)?;
        return Ok(write::code(&written));
    }
    let limit = body.specification.mode.job().and_then(|job| job.timeout);
    let late = limit.and_then(|limit| Instant::now().checked_add(limit));
    let mut following = Following::new(client, &service);
    let ended = following.until_its_end(written.hlc, late)?;
    if args.rm || ended.is_none() {
        let ack = write::ack(&args.durability)?;
        let body = DropBody { service: service.clone(), ack, timeout_ms: write::timeout_ms(&args.durability) };
        let within = write::timeout(&args.durability);
        if let Err(failure) = client.post::<_, WrittenBody>("services/remove", &body, within) {
            // How the program has ended is what the caller asked for.
            if ended.is_none() {
                return Err(failure);
            }
            eprintln!("warning: {service} is not forgotten: {}", failure.what());
        }
    }
    ended.ok_or_else(|| {
        let limit = args.max_time.as_deref().unwrap_or_default();
        Failure::failed(format!("no node could start it within {limit}, and it was removed; {}", following.said))
    })
}

/// A name that nobody else is likely to have; where somebody has, the flock refuses it.
fn unused_name() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mixed = now.as_nanos() ^ (u128::from(std::process::id()) << 20);
    format!("{UNNAMED_RUN}{:08x}", mixed & 0xffff_ffff)
}

/// What was typed, as a service.
fn specification(args: &Run, name: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<Service, Failure> {
    if args.image.is_none() && args.command.is_empty() {
        return Err(Failure::usage(
            "there is nothing to run",
            "dunlin run -- echo hello, or dunlin run --image alpine -- echo hello",
        ));
    }
    let mut service = Map::new();
    let mut set = |key: &str, value: Option<Value>| value.map(|value| service.insert(key.to_owned(), value));
    set("image", args.image.as_deref().map(verbatim));
    let words: Vec<Value> = args.command.iter().map(|word| verbatim(word)).collect();
    set("command", (!words.is_empty()).then_some(Value::Array(words)));
    set("working_dir", args.workdir.as_deref().map(verbatim));
    let mut environment = Map::new();
    for pair in &args.env {
        let (key, value) = typed_variable(pair, variable)?;
        environment.insert(key, verbatim(&value));
    }
    set("environment", (!environment.is_empty()).then_some(Value::Object(environment)));
    let node = args.node.iter().map(|node| format!("node.hostname == {node}"));
    let constraints: Vec<Value> = node.chain(args.constraint.iter().cloned()).map(|c| verbatim(&c)).collect();
    let mut limits = Map::new();
    for (key, amount) in [("cpus", &args.cpus), ("memory", &args.memory)] {
        limits.extend(amount.as_deref().map(|amount| (key.to_owned(), verbatim(amount))));
    }
    set(
        "deploy",
        Some(json!({
            "mode": "replicated-job",
            "resources": {"limits": limits},
            "placement": {"constraints": constraints},
        })),
    );
    let mut job = json!({"backoff_limit": args.retries});
    if let (Some(time), Value::Object(job)) = (&args.max_time, &mut job) {
        job.insert("timeout".to_owned(), verbatim(time));
    }
    set("x-dunlin", Some(json!({"job": job, "priority": args.priority.unwrap_or(0)})));
    let file = json!({"services": {name: service}}).to_string();
    let project = project::parse("(typed)", &file, &|_| None)?;
    let read = project.services.into_values().next().ok_or_else(|| Failure::failed("nothing was read"))?;
    Ok(read)
}

/// `K=V`, or `K` with the value that it has here.
pub(super) fn typed_variable(
    pair: &str,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<(String, String), Failure> {
    if let Some((key, value)) = pair.split_once('=') {
        return Ok((key.to_owned(), value.to_owned()));
    }
    let value = variable(pair).ok_or_else(|| {
        Failure::usage(format!("--env {pair}: there is no such variable here"), format!("--env {pair}=VALUE"))
    })?;
    Ok((pair.to_owned(), value))
}

/// A text in which nothing is replaced.
fn verbatim(text: &str) -> Value {
    Value::String(text.replace('$', "$$"))
}

/// A piece of an allocation's output; an empty one where it came to an end, none where it broke off.
type Piece = (String, Option<Vec<u8>>);

/// An allocation's output.
#[derive(PartialEq, Eq, Debug)]
struct Reading {
    id: String,
    /// Bytes that have been printed.
    printed: usize,
    /// True if nothing more comes, unless it is asked for again.
    is_over: bool,
    /// True if it broke off on the way: for a while nobody read it.
    broke_off: bool,
}

/// A job whose output is printed as it comes.
struct Following<'a> {
    client: &'a Client,
    /// The path that lists the allocations of this job alone.
    listing: String,
    replica: String,
    reading: Option<Reading>,
    pieces: (mpsc::SyncSender<Piece>, mpsc::Receiver<Piece>),
    said: String,
}

impl<'a> Following<'a> {
    fn new(client: &'a Client, service: &str) -> Self {
        let pieces = mpsc::sync_channel(BACKLOG);
        let listing = format!("allocations?service={}", percent(service));
        Self { client, listing, replica: format!("{service}.1"), reading: None, pieces, said: String::new() }
    }

    /// Prints until it has ended; its exit code, or none if it is late, nothing of it has ever run, and no node takes it: the
    /// flock counts its time from its start.
    fn until_its_end(&mut self, hlc: u64, late: Option<Instant>) -> Result<Option<ExitCode>, Failure> {
        let mut path = format!("{}&at_least={hlc}", self.listing);
        let (mut pause, mut last) = (LOOK, AllocationRow::default());
        loop {
            let rows: Vec<AllocationRow> = patiently(self.client, &path)?;
            path.clone_from(&self.listing);
            let Some(row) = newest(&rows, &self.replica) else {
                return Err(Failure::failed(format!("{} was removed before it had ended", self.replica)));
            };
            self.look(row);
            if row.ended_ms.is_some() {
                return self.finish(row).map(Some);
            }
            pause = if *row == last { (pause * 2).min(LONGEST_LOOK) } else { LOOK };
            last.clone_from(row);
            self.print_for(pause)?;
            let is_late = late.is_some_and(|late| late <= Instant::now());
            if is_late && self.reading.is_none() && is_refused(row) {
                return Ok(None);
            }
        }
    }

    /// Begins to read where it runs now, and says why it does not.
    fn look(&mut self, row: &AllocationRow) {
        let (id, phase) = (row.id.clone(), row.phase.as_str());
        // What stops without having been read has lost its replica to another claim, whose output is asked for by the same name.
        if matches!(phase, "waiting" | "pending" | "starting" | "stopping" | "lost") || id.is_empty() {
            let why = format!("{} is {phase}: {}", self.replica, row.detail);
            if phase == "waiting" && !row.detail.is_empty() && self.said != why {
                eprintln!("{why}");
                self.said = why;
            }
            return;
        }
        let (printed, broke_off) = match self.reading.as_ref().filter(|reading| reading.id == id) {
            // What is left of it once it has ended is printed at the end.
            Some(reading) if !reading.is_over || has_ended(row) => return,
            Some(reading) => (reading.printed, reading.printed > 0),
            None => (0, false),
        };
        self.reading = Some(Reading { id: id.clone(), printed, is_over: false, broke_off });
        let (client, replica, to) = (self.client.clone(), self.replica.clone(), self.pieces.0.clone());
        // It ends with this program: a followed log has no end of its own.
        let _reader = std::thread::spawn(move || {
            let mut stream = follow_from(&client, &replica, printed as u64).ok();
            loop {
                let mut piece = vec![0; PIECE];
                let read = stream.as_mut().and_then(|stream| stream.read(&mut piece).ok());
                piece.truncate(read.unwrap_or(0));
                let is_unread = to.send((id.clone(), read.map(|_| piece))).is_err();
                // Or nobody prints any more: the command is over.
                if is_unread || !matches!(read, Some(1..)) {
                    return;
                }
            }
        });
    }

    /// Prints what comes, until nothing has come for so long. Waits at most [`LOOK`] once the output has ended.
    fn print_for(&mut self, mut pause: Duration) -> Result<(), Failure> {
        loop {
            match self.pieces.1.recv_timeout(pause) {
                Ok((id, piece)) => {
                    if let Some(reading) = self.reading.as_mut().filter(|reading| reading.id == id) {
                        reading.broke_off |= piece.is_none();
                        let piece = piece.unwrap_or_default();
                        reading.is_over = piece.is_empty();
                        if reading.is_over {
                            pause = pause.min(LOOK);
                        }
                        reading.printed += piece.len();
                        render::print(&piece)?;
                    }
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    /// It has ended: what of its output has not come yet, and its exit code.
    fn finish(&mut self, row: &AllocationRow) -> Done {
        self.print_for(REST)?;
        let (rest, trouble) = self.rest(&row.id);
        render::print(&rest)?;
        if let Some(trouble) = trouble {
            eprintln!("warning: {trouble}");
        }
        let code = row.exit_code.and_then(|code| u8::try_from(code & 0xff).ok());
        // An older agent may list the end with the phase that the allocation had before.
        if row.phase == "exited" || row.exit_code == Some(0) {
            return Ok(ExitCode::SUCCESS);
        }
        match code {
            Some(code) if code != 0 => Ok(ExitCode::from(code)),
            Some(_) | None => Err(Failure::failed(format!("{} has failed: {}", self.replica, cell(&row.detail)))),
        }
    }

    /// What there is of its output behind what was printed, and why that may not be all.
    fn rest(&self, id: &str) -> (Vec<u8>, Option<String>) {
        let reading = self.reading.as_ref().filter(|reading| reading.id == id);
        let (printed, broke_off) = reading.map_or((0, false), |reading| (reading.printed, reading.broke_off));
        let mut whole = Vec::new();
        let stream = self.client.stream(&path(&self.replica, false, None));
        let trouble = match stream.map(|mut stream| stream.read_to_end(&mut whole)) {
            // Of a long one the beginning is not kept: nobody knows how much came while it was not read.
            Ok(Ok(_)) if broke_off && printed > whole.len() => {
                Some(format!("the output of {} broke off, and a part of it may be missing", self.replica))
            }
            Ok(Ok(_)) => None,
            Ok(Err(_)) | Err(_) => Some(format!("the end of the output of {} cannot be read", self.replica)),
        };
        (whole.split_off(printed.min(whole.len())), trouble)
    }
}

/// True if the agent reports that no node takes the replica. An older agent sends no code, and then the job stays.
fn is_refused(row: &AllocationRow) -> bool {
    row.reason.as_deref().is_some_and(WaitReason::is_blocking)
}

#[cfg(test)]
mod tests {
    use clap::{CommandFactory as _, Parser as _};
    use dunlin_gossip::model::{Job, Mode, Workload};

    use super::*;
    use crate::args::{Command, Typed};
    use crate::command::tests::agent;
    use crate::rows::FromJson as _;

    fn typed(words: &str) -> Run {
        let words = ["dunlin", "run"].into_iter().chain(words.split_whitespace());
        let Command::Run(run) = Typed::try_parse_from(words).expect("it parses").command else { panic!("not run") };
        *run
    }

    fn service(words: &str) -> Result<Service, String> {
        specification(&typed(words), "x", &|key| (key == "HERE").then(|| "there".to_owned()))
            .map_err(|e| format!("{e:?}"))
    }

    #[test]
    fn what_is_typed_is_a_job_of_one_slot() {
        let found =
            service("-e A=$B=c -e HERE --cpus 0.5 -m 64M --node n1 --retries 2 --max-time 10m -- echo $HOME -x")
                .expect("fine");
        let Workload::Exec(exec) = &found.spec.workload else { panic!("{found:?}") };
        assert_eq!(exec.argv, ["echo", "$HOME", "-x"]);
        assert_eq!((found.spec.environment["A"].as_str(), found.spec.environment["HERE"].as_str()), ("$B=c", "there"));
        assert_eq!((found.spec.limits.cpu_milli, found.spec.reservation.memory_bytes), (500, 64 << 20));
        assert_eq!(found.spec.constraints[0].to_string(), "node.hostname==n1");
        let timeout = Some(Duration::from_secs(600));
        assert_eq!(found.mode, Mode::Job(Job { backoff_limit: 2, timeout, ..Job::default() }));
        let image = service("--image alpine:3").expect("an image has its own command");
        assert!(matches!(image.spec.workload, Workload::Docker(image) if image.command.is_none()));
        // What follows the program is its own.
        assert!(
            matches!(service("cat --rm -it").expect("fine").spec.workload, Workload::Exec(exec) if exec.argv.len() == 3)
        );
    }

    #[test]
    fn the_output_of_a_claim_that_lost_is_not_followed() {
        let client = Client::new(std::path::Path::new("nowhere"));
        let mut following = Following::new(&client, "default/x");
        following.look(&AllocationRow::from_json(
            &json!({"id": "1", "phase": "stopping", "detail": "n2 holds the claim that wins"}),
        ));
        assert_eq!(following.reading, None);
        following.look(&AllocationRow::from_json(&json!({"id": "2", "phase": "running", "detail": ""})));
        let (id, printed, is_over, broke_off) = ("2".to_owned(), 0, false, false);
        assert_eq!(following.reading, Some(Reading { id, printed, is_over, broke_off }));
    }

    #[test]
    fn an_output_that_breaks_off_is_taken_up_where_it_was_left() {
        let dir = std::env::temp_dir().join(format!("dunlin-cut-{}", std::process::id()));
        let mut said = String::new();
        let _asked = agent(&dir, move |asked| {
            // One more line each time that it is followed.
            said.push_str(if asked.contains("follow=true") { "a line\n" } else { "" });
            Some(said.clone())
        });
        let client = Client::new(&dir);
        let mut following = Following::new(&client, "shop/x");
        for (printed, broke_off) in [(7, false), (14, true)] {
            following.look(&AllocationRow::from_json(&json!({"id": "1", "phase": "running"})));
            for _ in 0..100 {
                following.print_for(LOOK).expect("an output");
                if following.reading.as_ref().is_some_and(|reading| reading.is_over) {
                    break;
                }
            }
            assert_eq!(following.reading, Some(Reading { id: "1".to_owned(), printed, is_over: true, broke_off }));
        }
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn it_is_said_if_a_part_of_an_output_may_be_lost() {
        let dir = std::env::temp_dir().join(format!("dunlin-rest-{}", std::process::id()));
        let _asked = agent(&dir, |_| Some("what is kept".to_owned()));
        let client = Client::new(&dir);
        let mut following = Following::new(&client, "shop/x");
        for (printed, broke_off, rest, is_cut) in
            [(5, true, "is kept", false), (12, true, "", false), (13, false, "", false), (13, true, "", true)]
        {
            following.reading = Some(Reading { id: "1".to_owned(), printed, is_over: true, broke_off });
            let (found, trouble) = following.rest("1");
            assert_eq!((found.as_slice(), trouble.is_some()), (rest.as_bytes(), is_cut), "{trouble:?}");
        }
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn exit_code_zero_is_success_while_the_phase_lags_behind() {
        const ENDED: &str =
            r#"[{"id": "1", "replica": "shop/x.1", "phase": "running", "ended_ms": 5, "exit_code": 0, "epoch": 1}]"#;
        let dir = std::env::temp_dir().join(format!("dunlin-lags-{}", std::process::id()));
        let asked = agent(&dir, |asked| Some(if asked.contains("allocations") { ENDED } else { "" }.to_owned()));
        let code = Following::new(&Client::new(&dir), "shop/x").until_its_end(7, None).expect("it ended well");
        assert_eq!(code, Some(ExitCode::SUCCESS));
        let first = asked.recv().expect("a request");
        assert!(first.contains("allocations?service=shop/x&"), "only its own rows are read: {first}");
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn an_agent_that_starts_anew_ends_no_wait() {
        const ENDED: &str = r#"[{"id": "1", "replica": "shop/x.1", "phase": "exited", "ended_ms": 5, "epoch": 1}]"#;
        let dir = std::env::temp_dir().join(format!("dunlin-anew-{}", std::process::id()));
        let mut is_up = false;
        let _asked = agent(&dir, move |asked| {
            let was_up = std::mem::replace(&mut is_up, true);
            was_up.then(|| if asked.contains("allocations") { ENDED.to_owned() } else { String::new() })
        });
        let ended = Following::new(&Client::new(&dir), "shop/x").until_its_end(7, None);
        assert!(matches!(ended, Ok(Some(_))), "{ended:?}");
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn a_program_that_ended_well_has_done_so_also_if_it_is_not_forgotten() {
        const WRITTEN: &str = r#"{"hlc": 7, "durable_on": ["n1"], "wanted": 1, "warnings": []}"#;
        const ENDED: &str = r#"[{"id": "1", "replica": "default/x.1", "phase": "exited", "ended_ms": 5, "epoch": 1}]"#;
        let dir = std::env::temp_dir().join(format!("dunlin-forget-{}", std::process::id()));
        let asked = agent(&dir, |asked| {
            let read = if asked.contains("allocations") { ENDED } else { "" };
            let answer = if asked.starts_with("POST") { WRITTEN } else { read };
            (!asked.contains("services/remove")).then(|| answer.to_owned())
        });
        let code = run(&Client::new(&dir), &typed("--rm --stack default --name x -- true")).expect("it has ended");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::SUCCESS));
        assert!(asked.try_iter().any(|line| line.contains("services/remove")));
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn job_is_given_up_only_for_a_known_blocking_reason() {
        let row =
            |reason: &str| AllocationRow::from_json(&json!({"phase": "waiting", "reason": reason, "detail": "any"}));
        assert!(is_refused(&row("no-node-fits")));
        assert!(!is_refused(&row("claimable")));
        assert!(!is_refused(&row("from-a-newer-agent")));
    }

    #[test]
    fn job_is_kept_if_the_agent_sends_no_reason() {
        let row = json!({"phase": "waiting", "detail": "2 nodes: did not start: no such program"});
        assert!(!is_refused(&AllocationRow::from_json(&row)));
    }

    #[test]
    fn help_tells_the_time_to_write_from_the_time_to_run() {
        let command = Typed::command();
        let run = command.find_subcommand("run").expect("it is there");
        let timeout = run.get_arguments().find(|argument| argument.get_id() == "timeout").expect("an option");
        assert!(timeout.get_help().expect("a text").to_string().contains("--max-time"));
    }

    #[test]
    fn what_is_wrong_or_not_there_is_said() {
        assert!(service("").expect_err("nothing").contains("nothing to run"));
        assert!(service("-e NOWHERE -- true").expect_err("unset").contains("--env NOWHERE"));
        assert!(service("--cpus many -- true").expect_err("no number").contains("limits.cpus"));
        for (words, option) in
            [("-it -- sh", "--interactive"), ("-v /a:/b -- sh", "--volume"), ("-p 80:80 -- sh", "--publish")]
        {
            assert_eq!(typed(words).foreign.first().map(|(option, _)| option), Some(option));
        }
        assert!(typed("--rm -- true").foreign.first().is_none());
    }
}
