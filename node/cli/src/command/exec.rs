//! `dunlin exec`: runs a command in a replica on any node, relays its input and output, and returns its exit code.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{IsTerminal as _, Read, Write as _, stdin, stdout};
use std::process::ExitCode;
use std::sync::Arc;
use std::thread;

use dunlin_api::session::{ExecBody, Frame, Size};
use dunlin_api::{AllocationRow, ExecCommand, GetIdentity, ListAllocations, RequestBody, ResponseBody};
use parking_lot::Mutex;

use super::CommandResult;
use super::input::Input;
use super::listing::matches;
use super::logs::{no_replicas_failure, note};
use super::run::parse_env_option;
use crate::args::Exec;
use crate::client::Client;
use crate::failure::{Cause, Failure, Kind};
use crate::render;
use crate::render::terminal::{self, RawMode};

/// The number of bytes per read from standard input.
const CHUNK_SIZE: usize = 16 * 1024;

/// An open connection to a command: its output and its input.
pub(super) type Session = (ResponseBody, RequestBody);

pub(super) fn run(client: &Client, args: &Exec) -> CommandResult {
    let terminal = choose_terminal(args.tty, args.no_tty)?;
    let body = ExecBody {
        allocation: choose_allocation(client, &args.what)?,
        command: args.command.clone(),
        environment: parse_environment(&args.env)?,
        user: args.user.clone(),
        working_dir: args.workdir.clone(),
        terminal,
        operation: None,
    };
    // Database restores rely on piped input, as with `docker compose exec`.
    let has_input = args.interactive || stdout().is_terminal() || !stdin().is_terminal();
    let input = has_input.then(|| Input::open(args.interactive || args.no_tty));
    let ended = relay(client.open_session(ExecCommand, &body)?, terminal.is_some(), input);
    ended.map(ExitCode::from).map_err(|failure| find_logout(client).unwrap_or(failure))
}

/// The agent's refusal of a login that has ended. It closes such a user's connections without a word.
fn find_logout(client: &Client) -> Option<Failure> {
    client.transport().remote_address()?;
    client.get(GetIdentity).err().filter(|failure| failure.cause == Cause::NotLoggedIn)
}

/// Parses the values of `--env`.
pub(super) fn parse_environment(pairs: &[String]) -> Result<BTreeMap<String, String>, Failure> {
    pairs.iter().map(|pair| parse_env_option(pair, &|key| std::env::var(key).ok())).collect()
}

/// The size of the terminal that a command gets, by the options `--tty` and `--no-tty`.
pub(super) fn choose_terminal(is_required: bool, is_refused: bool) -> Result<Option<Size>, Failure> {
    let is_terminal = stdin().is_terminal() && stdout().is_terminal();
    if is_required && !is_terminal {
        let remedy = "omit --tty; --interactive is enough to pass standard input";
        return Err(Failure::usage("--tty needs a terminal on standard input and output", remedy));
    }
    Ok((is_terminal && !is_refused).then(|| terminal::size().unwrap_or_default()))
}

/// Connects this process to a command until the command exits, and returns its exit code.
pub(super) fn relay(session: Session, has_terminal: bool, input: Option<Input>) -> Result<u8, Failure> {
    let (mut answer, writer) = session;
    let writer = Arc::new(Mutex::new(writer));
    let raw = has_terminal.then(|| {
        let writer = Arc::clone(&writer);
        RawMode::enter(move |size| send_frame(&writer, Frame::Size(size)).unwrap_or_default())
    });
    let raw = raw.transpose();
    let raw = raw.map_err(|error| Failure::failed(format!("cannot switch the terminal to raw mode: {error}")))?;
    // The size may have changed while the command was starting.
    if let Some(size) = raw.as_ref().and_then(|_| terminal::size()) {
        let _ignored = send_frame(&writer, Frame::Size(size));
    }
    if let Some(input) = input {
        thread::spawn(move || forward_input(input, &writer));
    } else {
        // Signal the end of input. The send fails if the command has already exited.
        let _ignored = send_frame(&writer, Frame::Input(Vec::new()));
    }
    let ended = relay_output(&mut answer);
    drop(raw);
    let (code, why) = ended?;
    if !why.is_empty() {
        Failure::failed(why).print();
    }
    Ok(code)
}

/// Finds the id of the allocation to run in. If the service has several replicas, picks one and prints its name.
fn choose_allocation(client: &Client, what: &str) -> Result<String, Failure> {
    let rows = client.get(ListAllocations::matching([what]))?;
    let matching: Vec<&AllocationRow> = rows.iter().filter(|row| matches(&row.replica, what)).collect();
    let services: BTreeSet<&str> = matching.iter().map(|row| row.service.as_str()).collect();
    let replicas: BTreeSet<&str> = matching.iter().map(|row| row.replica.as_str()).collect();
    if services.len() > 1 {
        let names = Vec::from_iter(services).join(" or ");
        return Err(Failure::usage(format!("{what} is ambiguous: {names}"), "name it as STACK/SERVICE"));
    }
    let runs = |row: &&&AllocationRow| row.is_running();
    // Prefer the first ready replica, else the first running one.
    match matching.iter().filter(runs).min_by_key(|row| !row.ready) {
        Some(row) => {
            if replicas.len() > 1 {
                note(&format!("{what} has {} replicas; using {}", replicas.len(), row.replica));
            }
            Ok(row.id.clone())
        }
        None if matching.is_empty() => Err(no_replicas_failure(client, what, None)?),
        None => {
            let why = format!("dunlin ps {what} shows why");
            Err(Failure::new(Kind::Failed, format!("{what} is not running"), why))
        }
    }
}

fn send_frame(writer: &Mutex<RequestBody>, frame: Frame) -> std::io::Result<()> {
    writer.lock().send_chunk(&frame.into_bytes())
}

/// Forwards standard input until it ends. It runs on a detached thread.
fn forward_input(mut input: Input, writer: &Mutex<RequestBody>) {
    let mut piece = vec![0; CHUNK_SIZE];
    loop {
        let count = match input.read(&mut piece) {
            Ok(count) => count,
            // A terminal fails when it hangs up.
            Err(_) if stdin().is_terminal() => 0,
            // The command must not take a part of its input for all of it. Exiting kills the command.
            Err(error) => {
                Failure::failed(format!("cannot read standard input, so the command is stopped: {error}")).print();
                std::process::exit(1);
            }
        };
        let read = piece.get(..count).unwrap_or_default().to_vec();
        if send_frame(writer, Frame::Input(read)).is_err() || count == 0 {
            return;
        }
    }
}

/// Prints the command's output until it exits. Returns its exit code and the agent's error message, if any.
pub(super) fn relay_output(answer: &mut impl Read) -> Result<(u8, String), Failure> {
    loop {
        match Frame::read(answer) {
            Ok(Frame::Output(bytes)) => render::print(&bytes)?,
            Ok(Frame::Errors(bytes)) => {
                let _ignored = std::io::stderr().write_all(&bytes);
            }
            Ok(Frame::Ended { code, why }) => return Ok((code, why)),
            Ok(Frame::Alive | Frame::Input(_) | Frame::Size(_)) => {}
            Err(error) => {
                let what = format!("lost the connection to the command, which stops it: {error}");
                return Err(Failure::new(Kind::Failed, what, "dunlin events shows what happened to agents and nodes"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use clap::Parser as _;

    use super::*;
    use crate::args::{Cli, Command};
    use crate::command::tests::agent;

    /// Starts a mock agent that lists `rows` as its allocations and replies to `exec` with `frames`.
    fn mock_client(name: &str, rows: &'static str, frames: Vec<Frame>) -> (PathBuf, Client) {
        let dir = std::env::temp_dir().join(format!("dunlin-exec-{name}-{}", std::process::id()));
        let frames = frames.into_iter().flat_map(Frame::into_bytes).collect();
        let frames = String::from_utf8(frames).expect("a text");
        let answer = move |request: &str| if request.contains("exec") { frames.clone() } else { rows.to_owned() };
        let _requests = agent(&dir, move |request| Some(answer(request)));
        let client = crate::client::local(&dir);
        (dir, client)
    }

    fn parse_args(words: &str) -> Exec {
        let cli = Cli::try_parse_from(["dunlin", "exec", "-T"].into_iter().chain(words.split(' '))).expect(words);
        match cli.command {
            Command::Exec(args) => args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn exit_code_of_command_is_passed_through() {
        let rows = r#"[{"id": "1", "replica": "s/a.1", "service": "s/a", "phase": "running", "ready": true}]"#;
        let ended = Frame::Ended { code: 3, why: String::new() };
        let (dir, client) = mock_client("code", rows, vec![Frame::Output(b"out\n".to_vec()), Frame::Alive, ended]);
        let code = run(&client, &parse_args("a -- ls -l")).expect("it is run");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::from(3)));
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn stream_without_exit_frame_is_a_failure() {
        let output = Frame::Output(b"half".to_vec()).into_bytes();
        let failure = relay_output(&mut &*output).expect_err("it broke off");
        assert!(failure.message().contains("lost the connection"), "{}", failure.message());
    }

    #[test]
    fn service_name_selects_first_ready_replica() {
        let rows = r#"[
            {"id": "1", "replica": "s/a.1", "service": "s/a", "phase": "running", "ready": false},
            {"id": "2", "replica": "s/a.2", "service": "s/a", "phase": "healthy", "ready": true},
            {"id": "3", "replica": "s/a.3", "service": "s/a", "phase": "healthy", "ready": true},
            {"id": "4", "replica": "t/a.1", "service": "t/a", "phase": "running", "ready": true},
            {"id": "5", "replica": "t/b.1", "service": "t/b", "phase": "exited", "ready": false},
            {"service": "t/off", "stopped_replicas": 1},
            {"service": "t/none"}
        ]"#;
        let (dir, client) = mock_client("chosen", rows, Vec::new());
        assert_eq!(choose_allocation(&client, "s/a").expect("one"), "2");
        assert_eq!(choose_allocation(&client, "s/a.1").expect("one"), "1", "ready or not");
        for (what, expected, kind) in [
            ("a", "s/a or t/a", Kind::Usage),
            ("t", "t/a or t/b", Kind::Usage),
            ("c", "no stack, service or replica", Kind::Usage),
            ("b", "is not running", Kind::Failed),
            ("off", "is stopped", Kind::Failed),
            ("none", "has no replicas", Kind::Failed),
        ] {
            let failure = choose_allocation(&client, what).expect_err(what);
            assert!(failure.message().contains(expected) && failure.kind == kind, "{what}: {}", failure.message());
        }
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }
}
