//! `dunlin run`: adds a job with one slot to a stack, prints its output, and returns its exit code.
//!
//! The options are turned into a Compose file and parsed as one. They therefore have the same meaning and the same
//! errors as the Compose keys.

use std::io::Read as _;
use std::process::ExitCode;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use dunlin_api::{AddBody, AddService, AllocationRow, DropBody, ListAllocations, ListServices, RemoveService, Topic};
use dunlin_core::contract::{UNNAMED_RUN, WaitReason};
use dunlin_gossip::model::{Phase, Service};
use serde_json::{Map, Value, json};

use super::output::{follow_from, get_with_retry, logs_of, newest};
use super::watch::Watch;
use super::{CommandResult, input, project, write};
use crate::args::Run;
use crate::client::Client;
use crate::failure::Failure;
use crate::render;
use crate::render::table::cell;

/// How often the job's row is checked. If that takes a request, the interval doubles up to the
/// maximum while nothing changes. The end of the output cuts it short.
const POLL_INTERVAL: Duration = Duration::from_millis(100);
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// After the job has finished, a pause this long means that no more output is in transit.
const QUIET_PERIOD: Duration = Duration::from_millis(300);
/// The number of output chunks buffered for a slow terminal before the reader blocks.
const BACKLOG: usize = 64;
const CHUNK_SIZE: usize = 16 * 1024;

pub(super) fn run(client: &Client, args: &Run) -> CommandResult {
    if let Some((option, remedy)) = args.unsupported.first_given() {
        return Err(Failure::usage(format!("dunlin run does not support {option}"), remedy));
    }
    reject_service_name(client, args)?;
    let name = args.name.clone().unwrap_or_else(unused_name);
    if input::is_pending() {
        eprintln!("warning: the job does not get standard input; `dunlin exec SERVICE CMD` passes it on");
    }
    let specification = specification(args, &name, &|key| std::env::var(key).ok())?;
    let body = AddBody {
        stack: args.stack.clone(),
        name: name.clone(),
        specification,
        ack: write::ack(&args.durability)?,
        timeout_ms: write::timeout_ms(&args.durability),
    };
    let written = client.send(AddService, &body, write::timeout(&args.durability))?;
    written.warnings.iter().for_each(|warning| eprintln!("warning: {warning}"));
    let service = format!("{}/{name}", args.stack);
    if args.detach {
        render::print_line(&service)?;
        return Ok(write::code(&written));
    }
    let limit = body.specification.mode.job().and_then(|job| job.timeout);
    let deadline = limit.and_then(|limit| Instant::now().checked_add(limit));
    let mut follower = JobFollower::new(client, &service);
    let ended = follower.follow_to_exit(written.hlc, deadline)?;
    if args.rm || ended.is_none() {
        let ack = write::ack(&args.durability)?;
        let body = DropBody { service: service.clone(), ack, timeout_ms: write::timeout_ms(&args.durability) };
        let within = write::timeout(&args.durability);
        if let Err(failure) = client.send(RemoveService, &body, within) {
            // If the program ran, its exit code matters more than the failed removal.
            if ended.is_none() {
                return Err(failure);
            }
            eprintln!("warning: cannot remove {service}: {}", failure.message());
        }
    }
    ended.unwrap_or_else(|| {
        let limit = args.max_time.unwrap_or_default();
        Err(Failure::failed(format!(
            "no node could start the job within {limit:?}, so it was removed; {}",
            follower.last_reason
        )))
    })
}

/// Refuses `dunlin run SERVICE`. Docker Compose runs that service, and dunlin would run the host's program of that
/// name.
fn reject_service_name(client: &Client, args: &Run) -> Result<(), Failure> {
    let Some(first) = args.command.first().filter(|_| args.image.is_none()) else { return Ok(()) };
    let follows_dashes = std::env::args_os().rev().nth(args.command.len()).is_some_and(|word| word == "--");
    if follows_dashes || !(project::has_service(first) || is_deployed(client, first)?) {
        return Ok(());
    }
    Err(Failure::usage(
        format!("{first} names a service, but `dunlin run` would start the host's program {first}"),
        format!("for the service, use `dunlin compose run {first}`; for the host's program, `dunlin run -- {first}`"),
    ))
}

/// True if `name` is a deployed service or its replica, as `dunlin ps` prints it: `shop/db` or `shop/db.1`.
fn is_deployed(client: &Client, name: &str) -> Result<bool, Failure> {
    if name.starts_with(['/', '.']) || !name.contains('/') {
        return Ok(false);
    }
    let service = name.split_once('.').map_or(name, |(service, _)| service);
    Ok(client.get(ListServices)?.iter().any(|row| row.service == service))
}

/// Generates a name that is very likely unused. The cluster rejects a duplicate.
pub(super) fn unused_name() -> String {
    let now = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let mixed = now.as_nanos() ^ (u128::from(std::process::id()) << 20);
    format!("{UNNAMED_RUN}{:08x}", mixed & 0xffff_ffff)
}

/// Builds the job's service from the options.
fn specification(args: &Run, name: &str, variable: &dyn Fn(&str) -> Option<String>) -> Result<Service, Failure> {
    if args.image.is_none() && args.command.is_empty() {
        return Err(Failure::usage(
            "nothing to run: give a command or an image",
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
        let (key, value) = parse_env_option(pair, variable)?;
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
    if let Some(time) = &args.max_time
        && let Value::Object(job) = &mut job
    {
        job.insert("timeout".to_owned(), json!(format!("{}s", time.as_secs_f64())));
    }
    set("x-dunlin", Some(json!({"job": job, "priority": args.priority.unwrap_or(0)})));
    let file = json!({"services": {name: service}}).to_string();
    let project = project::parse("(command line)", &file, &|_| None)?;
    let read =
        project.services.into_values().next().ok_or_else(|| Failure::failed("the options produced no service"))?;
    Ok(read)
}

/// Parses `KEY=VALUE`, or `KEY` with its value taken from this process's environment.
pub(super) fn parse_env_option(
    pair: &str,
    variable: &dyn Fn(&str) -> Option<String>,
) -> Result<(String, String), Failure> {
    if let Some((key, value)) = pair.split_once('=') {
        return Ok((key.to_owned(), value.to_owned()));
    }
    let value = variable(pair).ok_or_else(|| {
        Failure::usage(format!("--env {pair}: the variable is not set"), format!("--env {pair}=VALUE"))
    })?;
    Ok((pair.to_owned(), value))
}

/// Escapes `$` so that the Compose parser does not interpolate the text.
pub(super) fn verbatim(text: &str) -> Value {
    Value::String(text.replace('$', "$$"))
}

/// An allocation id with a chunk of its output. An empty chunk marks the end, and `None` a read error.
type Chunk = (String, Option<Vec<u8>>);

/// The progress of reading one allocation's output.
#[derive(PartialEq, Eq, Debug)]
struct ReadProgress {
    id: String,
    /// Bytes that have been printed.
    printed: usize,
    /// True if the stream has ended and must be reopened to get more.
    is_over: bool,
    /// True if the stream was interrupted, so that some output may have been missed.
    was_interrupted: bool,
}

/// Follows a job and prints its output as it arrives.
struct JobFollower<'a> {
    client: &'a Client,
    /// The path that lists the allocations of this job alone.
    service: String,
    replica: String,
    reading: Option<ReadProgress>,
    pieces: (mpsc::SyncSender<Chunk>, mpsc::Receiver<Chunk>),
    last_reason: String,
}

impl<'a> JobFollower<'a> {
    fn new(client: &'a Client, service: &str) -> Self {
        let pieces = mpsc::sync_channel(BACKLOG);
        Self {
            client,
            service: service.to_owned(),
            replica: format!("{service}.1"),
            reading: None,
            pieces,
            last_reason: String::new(),
        }
    }

    /// Prints the job's output until it finishes, and returns its exit code or why it has none.
    ///
    /// Returns `None` if the deadline has passed, the job has never run, and no node accepts it. The cluster enforces
    /// the time limit only from the job's start.
    fn follow_to_exit(&mut self, hlc: u64, deadline: Option<Instant>) -> Result<Option<CommandResult>, Failure> {
        let first = ListAllocations { service: Some(self.service.clone()), matching: None };
        let mut rows: Vec<AllocationRow> = get_with_retry(&self.client.at_least(Some(hlc)), first)?;
        let mut watch = Watch::for_service(self.client, &self.service);
        let mut pause = POLL_INTERVAL;
        let mut last = AllocationRow::default();
        loop {
            let Some(row) = newest(&rows, &self.replica) else {
                return Err(Failure::failed(format!("{} was removed before it finished", self.replica)));
            };
            self.update(row);
            if row.ended_ms.is_some() {
                return Ok(Some(self.finish(row)));
            }
            pause = if *row == last && watch.is_polling() { (pause * 2).min(MAX_POLL_INTERVAL) } else { POLL_INTERVAL };
            last.clone_from(row);
            self.print_for(pause)?;
            let is_late = deadline.is_some_and(|deadline| deadline <= Instant::now());
            if is_late && self.reading.is_none() && is_refused(row) {
                return Ok(None);
            }
            watch.wait(Duration::ZERO)?;
            rows = watch.rows(Topic::Allocations)?;
        }
    }

    /// Starts reading the allocation's output if it is running, or prints why the job is waiting.
    fn update(&mut self, row: &AllocationRow) {
        let id = row.id.clone();
        let is_stopping = row.phase() == Some(Phase::Stopping);
        // Do not read a stopping allocation: it has lost the replica to another claim, whose output has the same path.
        if row.is_waiting() || row.is_starting() || is_stopping || row.is_lost() || id.is_empty() {
            let why = format!("{} is {}: {}", self.replica, row.phase, row.detail);
            if row.is_waiting() && !row.detail.is_empty() && self.last_reason != why {
                eprintln!("{why}");
                self.last_reason = why;
            }
            return;
        }
        let (printed, was_interrupted) = match self.reading.as_ref().filter(|reading| reading.id == id) {
            // `finish` prints the remaining output of an allocation that has ended.
            Some(reading) if !reading.is_over || row.has_ended() => return,
            Some(reading) => (reading.printed, reading.printed > 0),
            None => (0, false),
        };
        self.reading = Some(ReadProgress { id: id.clone(), printed, is_over: false, was_interrupted });
        let client = self.client.clone();
        let replica = self.replica.clone();
        let to = self.pieces.0.clone();
        // The thread is detached, because a followed log never ends by itself.
        let _reader = std::thread::spawn(move || {
            let mut stream = follow_from(&client, &replica, printed as u64).ok();
            loop {
                let mut piece = vec![0; CHUNK_SIZE];
                let read = stream.as_mut().and_then(|stream| stream.read(&mut piece).ok());
                piece.truncate(read.unwrap_or(0));
                let is_closed = to.send((id.clone(), read.map(|_| piece))).is_err();
                // Stop at the end of the stream, or when the command has dropped the receiver.
                if is_closed || !matches!(read, Some(1..)) {
                    return;
                }
            }
        });
    }

    /// Prints output until none has arrived for `pause`. Waits at most [`POLL_INTERVAL`] once the output has ended.
    fn print_for(&mut self, mut pause: Duration) -> Result<(), Failure> {
        loop {
            match self.pieces.1.recv_timeout(pause) {
                Ok((id, piece)) => {
                    if let Some(reading) = self.reading.as_mut().filter(|reading| reading.id == id) {
                        reading.was_interrupted |= piece.is_none();
                        let piece = piece.unwrap_or_default();
                        reading.is_over = piece.is_empty();
                        if reading.is_over {
                            pause = pause.min(POLL_INTERVAL);
                        }
                        reading.printed += piece.len();
                        render::print(&piece)?;
                    }
                }
                Err(RecvTimeoutError::Timeout | RecvTimeoutError::Disconnected) => return Ok(()),
            }
        }
    }

    /// Prints the remaining output of the finished job and returns its exit code.
    fn finish(&mut self, row: &AllocationRow) -> CommandResult {
        self.print_for(QUIET_PERIOD)?;
        let (rest, warning) = self.rest(&row.id);
        render::print(&rest)?;
        if let Some(warning) = warning {
            eprintln!("warning: {warning}");
        }
        let code = row.exit_code.and_then(|code| u8::try_from(code & 0xff).ok());
        if row.phase() == Some(Phase::Exited) {
            return Ok(ExitCode::SUCCESS);
        }
        match code {
            Some(code) if code != 0 => Ok(ExitCode::from(code)),
            Some(_) | None => Err(Failure::failed(format!("{} has failed: {}", self.replica, cell(&row.detail)))),
        }
    }

    /// Fetches the output that has not been printed yet, with a warning if it may be incomplete.
    fn rest(&self, id: &str) -> (Vec<u8>, Option<String>) {
        let reading = self.reading.as_ref().filter(|reading| reading.id == id);
        let (printed, was_interrupted) =
            reading.map_or((0, false), |reading| (reading.printed, reading.was_interrupted));
        let mut whole = Vec::new();
        let stream = self.client.stream(logs_of(&self.replica, false, None));
        let warning = match stream.map(|mut stream| stream.read_to_end(&mut whole)) {
            // The start of a long output is discarded, so the amount missed during the interruption is unknown.
            Ok(Ok(_)) if was_interrupted && printed > whole.len() => {
                Some(format!("the output of {} was interrupted, and part of it may be missing", self.replica))
            }
            Ok(Ok(_)) => None,
            Ok(Err(_)) | Err(_) => Some(format!("cannot read the end of the output of {}", self.replica)),
        };
        (whole.split_off(printed.min(whole.len())), warning)
    }
}

/// True if the agent reports that no node takes the replica.
fn is_refused(row: &AllocationRow) -> bool {
    row.reason.as_deref().is_some_and(WaitReason::is_blocking)
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use clap::{CommandFactory as _, Parser as _};
    use dunlin_api::read_lenient;
    use dunlin_gossip::model::{Job, Mode, Workload};

    use super::*;
    use crate::args::{Cli, Command};
    use crate::command::tests::agent;

    fn parse_args(words: &str) -> Run {
        let words = ["dunlin", "run"].into_iter().chain(words.split_whitespace());
        let Command::Run(run) = Cli::try_parse_from(words).expect("it parses").command else { panic!("not run") };
        *run
    }

    fn service(words: &str) -> Result<Service, String> {
        specification(&parse_args(words), "x", &|key| (key == "HERE").then(|| "there".to_owned()))
            .map_err(|e| format!("{e:?}"))
    }

    #[test]
    fn options_become_job_with_one_slot() {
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
        assert_matches!(image.spec.workload, Workload::Docker(image) if image.command.is_none());
        // Options after the program belong to the program.
        assert_matches!(service("cat --rm -it").expect("fine").spec.workload, Workload::Exec(exec) if exec.argv.len() == 3);
    }

    #[test]
    fn output_of_losing_claim_is_not_followed() {
        let client = crate::client::local(std::path::Path::new("nowhere"));
        let mut follower = JobFollower::new(&client, "default/x");
        follower.update(&read_lenient::<AllocationRow>(
            &json!({"id": "1", "phase": "stopping", "detail": "n2 runs this replica instead"}),
        ));
        assert_eq!(follower.reading, None);
        follower.update(&read_lenient::<AllocationRow>(&json!({"id": "2", "phase": "running", "detail": ""})));
        let id = "2".to_owned();
        let printed = 0;
        let is_over = false;
        let was_interrupted = false;
        assert_eq!(follower.reading, Some(ReadProgress { id, printed, is_over, was_interrupted }));
    }

    #[test]
    fn interrupted_output_resumes_at_same_offset() {
        let dir = std::env::temp_dir().join(format!("dunlin-cut-{}", std::process::id()));
        let mut output = String::new();
        let _requests = agent(&dir, move |request| {
            // Each follow request adds one line.
            output.push_str(if request.contains("follow=true") { "a line\n" } else { "" });
            Some(output.clone())
        });
        let client = crate::client::local(&dir);
        let mut follower = JobFollower::new(&client, "shop/x");
        for (printed, was_interrupted) in [(7, false), (14, true)] {
            follower.update(&read_lenient::<AllocationRow>(&json!({"id": "1", "phase": "running"})));
            for _ in 0..100 {
                follower.print_for(POLL_INTERVAL).expect("an output");
                if follower.reading.as_ref().is_some_and(|reading| reading.is_over) {
                    break;
                }
            }
            assert_eq!(
                follower.reading,
                Some(ReadProgress { id: "1".to_owned(), printed, is_over: true, was_interrupted })
            );
        }
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn possible_loss_of_output_gives_warning() {
        let dir = std::env::temp_dir().join(format!("dunlin-rest-{}", std::process::id()));
        let _requests = agent(&dir, |_| Some("what is kept".to_owned()));
        let client = crate::client::local(&dir);
        let mut follower = JobFollower::new(&client, "shop/x");
        for (printed, was_interrupted, rest, is_cut) in
            [(5, true, "is kept", false), (12, true, "", false), (13, false, "", false), (13, true, "", true)]
        {
            follower.reading = Some(ReadProgress { id: "1".to_owned(), printed, is_over: true, was_interrupted });
            let (found, trouble) = follower.rest("1");
            assert_eq!((found.as_slice(), trouble.is_some()), (rest.as_bytes(), is_cut), "{trouble:?}");
        }
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn wait_survives_agent_restart() {
        const ENDED: &str = r#"[{"id": "1", "replica": "shop/x.1", "phase": "exited", "ended_ms": 5, "epoch": 1}]"#;
        let dir = std::env::temp_dir().join(format!("dunlin-anew-{}", std::process::id()));
        let mut is_up = false;
        let _requests = agent(&dir, move |request| {
            let was_up = std::mem::replace(&mut is_up, true);
            was_up.then(|| if request.contains("allocations") { ENDED.to_owned() } else { String::new() })
        });
        let ended = JobFollower::new(&crate::client::local(&dir), "shop/x").follow_to_exit(7, None);
        assert_matches!(ended, Ok(Some(Ok(_))));
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn failed_removal_does_not_change_exit_code() {
        const WRITTEN: &str = r#"{"hlc": 7, "durable_on": ["n1"], "wanted": 1, "warnings": []}"#;
        const ENDED: &str = r#"[{"id": "1", "replica": "default/x.1", "phase": "exited", "ended_ms": 5, "epoch": 1}]"#;
        let dir = std::env::temp_dir().join(format!("dunlin-forget-{}", std::process::id()));
        let requests = agent(&dir, |request| {
            let read = if request.contains("allocations") { ENDED } else { "" };
            let answer = if request.starts_with("POST") { WRITTEN } else { read };
            (!request.contains("services/remove")).then(|| answer.to_owned())
        });
        let code = run(&crate::client::local(&dir), &parse_args("--rm --stack default --name x -- true"))
            .expect("it has ended");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::SUCCESS));
        assert!(requests.try_iter().any(|line| line.contains("services/remove")));
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn job_that_fails_without_an_exit_code_is_removed() {
        const WRITTEN: &str = r#"{"hlc": 7, "durable_on": ["n1"], "wanted": 1, "warnings": []}"#;
        const LOST: &str = r#"[{"id": "1", "replica": "default/x.1", "phase": "failed", "ended_ms": 5, "epoch": 1}]"#;
        let dir = std::env::temp_dir().join(format!("dunlin-lost-{}", std::process::id()));
        let requests = agent(&dir, |request| {
            let read = if request.contains("allocations") { LOST } else { "" };
            Some(if request.starts_with("POST") { WRITTEN } else { read }.to_owned())
        });
        let ended = run(&crate::client::local(&dir), &parse_args("--rm --stack default --name x -- true"));
        assert!(ended.is_err_and(|failure| failure.message().contains("has failed")));
        assert!(requests.try_iter().any(|line| line.contains("services/remove")));
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn job_is_given_up_only_for_a_known_blocking_reason() {
        let row = |reason: &str| {
            read_lenient::<AllocationRow>(&json!({"phase": "waiting", "reason": reason, "detail": "any"}))
        };
        assert!(is_refused(&row("no-node-fits")));
        assert!(!is_refused(&row("claimable")));
        assert!(!is_refused(&row("from-a-newer-agent")));
    }

    #[test]
    fn job_is_kept_if_the_agent_sends_no_reason() {
        let row = json!({"phase": "waiting", "detail": "2 nodes: did not start: no such program"});
        assert!(!is_refused(&read_lenient::<AllocationRow>(&row)));
    }

    #[test]
    fn help_for_timeout_points_to_max_time() {
        let command = Cli::command();
        let run = command.find_subcommand("run").expect("it is there");
        let timeout = run.get_arguments().find(|argument| argument.get_id() == "timeout").expect("an option");
        assert!(timeout.get_help().expect("a text").to_string().contains("--max-time"));
    }

    #[test]
    fn invalid_and_unsupported_options_are_reported() {
        assert!(service("").expect_err("nothing").contains("nothing to run"));
        assert!(service("-e NOWHERE -- true").expect_err("unset").contains("--env NOWHERE"));
        assert!(service("--cpus many -- true").expect_err("no number").contains("limits.cpus"));
        for (words, option) in
            [("-it -- sh", "--interactive"), ("-v /a:/b -- sh", "--volume"), ("-p 80:80 -- sh", "--publish")]
        {
            assert_eq!(parse_args(words).unsupported.first_given().map(|(option, _)| option), Some(option));
        }
        assert!(parse_args("--rm -- true").unsupported.first_given().is_none());
    }
}
