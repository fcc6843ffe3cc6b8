//! `dunlin exec`: a command inside a running replica, wherever that is. What it says here, its exit code as one's own.

use std::collections::BTreeSet;
use std::io::{ErrorKind, IsTerminal as _, Read, Write as _, stdin, stdout};
use std::process::ExitCode;
use std::sync::{Arc, Mutex, PoisonError};
use std::thread;

use dunlin_agent::api::session::{ExecBody, Frame};

use super::Done;
use super::listing::matches;
use super::logs::{note, without_replicas};
use super::run::typed_variable;
use crate::args::Exec;
use crate::client::{Client, Speaking};
use crate::failure::{Failure, Kind};
use crate::render;
use crate::render::terminal::{self, Raw};
use crate::rows::AllocationRow;

/// Read of standard input at a time.
const PIECE: usize = 16 * 1024;

pub(super) fn run(client: &Client, args: &Exec) -> Done {
    let is_terminal = stdin().is_terminal() && stdout().is_terminal();
    if args.tty && !is_terminal {
        let remedy = "leave out --tty; --interactive alone passes on standard input";
        return Err(Failure::usage("there is no terminal here that the command could have", remedy));
    }
    let environment = args.env.iter().map(|pair| typed_variable(pair, &|key| std::env::var(key).ok()));
    let body = ExecBody {
        allocation: chosen(client, &args.what)?,
        command: args.command.clone(),
        environment: environment.collect::<Result<_, _>>()?,
        user: args.user.clone(),
        working_dir: args.workdir.clone(),
        terminal: (is_terminal && !args.no_tty).then(|| terminal::size().unwrap_or_default()),
    };
    let (mut answer, speaking) = client.converse("exec", &body)?;
    let speaking = Arc::new(Mutex::new(speaking));
    let raw = match body.terminal {
        Some(_) => {
            let speaking = Arc::clone(&speaking);
            let raw = Raw::begin(move |size| say(&speaking, Frame::Size(size)).unwrap_or_default());
            Some(raw.map_err(|error| Failure::failed(format!("the terminal cannot be used: {error}")))?)
        }
        None => None,
    };
    // `docker compose exec -T` passes it on, and restores of databases are typed so.
    if args.interactive || is_terminal || (args.no_tty && !stdin().is_terminal()) {
        thread::spawn(move || pass_on(&speaking));
    } else {
        // It may end before it has heard that there is nothing to read.
        let _over = say(&speaking, Frame::Input(Vec::new()));
    }
    let ended = listen(&mut answer);
    drop(raw);
    let (code, why) = ended?;
    if !why.is_empty() {
        Failure::failed(why).print();
    }
    Ok(ExitCode::from(code))
}

/// The id of the allocation that is meant. Of a service with several replicas one is taken, and it is said which.
fn chosen(client: &Client, what: &str) -> Result<String, Failure> {
    let rows: Vec<AllocationRow> = client.get("allocations")?;
    let meant: Vec<&AllocationRow> = rows.iter().filter(|row| matches(&row.replica, what)).collect();
    let services: BTreeSet<&str> = meant.iter().map(|row| row.service.as_str()).collect();
    let replicas: BTreeSet<&str> = meant.iter().map(|row| row.replica.as_str()).collect();
    if services.len() > 1 {
        let names = Vec::from_iter(services).join(" or ");
        return Err(Failure::usage(format!("{what} could be {names}"), "write the service with its stack"));
    }
    let runs = |row: &&&AllocationRow| matches!(row.phase.as_str(), "running" | "healthy" | "unhealthy");
    // The first that is ready, else the first.
    match meant.iter().filter(runs).min_by_key(|row| !row.ready) {
        Some(row) => {
            if replicas.len() > 1 {
                note(&format!("{what} has {} replicas; this is {}", replicas.len(), row.replica));
            }
            Ok(row.id.clone())
        }
        None if meant.is_empty() => Err(without_replicas(client, what, None)?),
        None => {
            let why = format!("dunlin ps {what} says why");
            Err(Failure::new(Kind::Failed, format!("{what} does not run now"), why))
        }
    }
}

fn say(speaking: &Mutex<Speaking>, frame: Frame) -> std::io::Result<()> {
    speaking.lock().unwrap_or_else(PoisonError::into_inner).say(&frame.into_bytes())
}

/// Passes on standard input, up to its end. On a thread that ends with the process.
fn pass_on(speaking: &Mutex<Speaking>) {
    let mut piece = vec![0; PIECE];
    loop {
        let count = match stdin().read(&mut piece) {
            Ok(count) => count,
            Err(error) if error.kind() == ErrorKind::Interrupted => continue,
            // One that cannot be read has ended.
            Err(_) => 0,
        };
        let read = piece.get(..count).unwrap_or_default().to_vec();
        if say(speaking, Frame::Input(read)).is_err() || count == 0 {
            return;
        }
    }
}

/// Prints what a command says up to its end: its exit code, and what that does not say.
fn listen(answer: &mut impl Read) -> Result<(u8, String), Failure> {
    loop {
        match Frame::read(answer) {
            Ok(Frame::Output(bytes)) => render::print(&bytes)?,
            Ok(Frame::Errors(bytes)) => {
                let _unheard = std::io::stderr().write_all(&bytes);
            }
            Ok(Frame::Ended { code, why }) => return Ok((code, why)),
            Ok(Frame::Alive | Frame::Input(_) | Frame::Size(_)) => {}
            Err(error) => {
                let what = format!("the way to the command broke off, and it ends with that: {error}");
                return Err(Failure::new(Kind::Failed, what, "dunlin events says what happened to agents and nodes"));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::path::PathBuf;

    use clap::Parser as _;

    use super::*;
    use crate::args::{Command, Typed};
    use crate::command::tests::agent;

    /// An agent that has these allocations, and runs a command in each that says and ends so.
    fn flock(name: &str, rows: &'static str, said: Vec<Frame>) -> (PathBuf, Client) {
        let dir = std::env::temp_dir().join(format!("dunlin-exec-{name}-{}", std::process::id()));
        let said = said.into_iter().flat_map(Frame::into_bytes).collect();
        let said = String::from_utf8(said).expect("a text");
        let answer = move |asked: &str| if asked.contains("exec") { said.clone() } else { rows.to_owned() };
        let _asked = agent(&dir, move |asked| Some(answer(asked)));
        let client = Client::new(&dir);
        (dir, client)
    }

    fn typed(words: &str) -> Exec {
        let typed = Typed::try_parse_from(["dunlin", "exec", "-T"].into_iter().chain(words.split(' '))).expect(words);
        match typed.command {
            Command::Exec(args) => args,
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn its_exit_code_is_the_command_s() {
        let rows = r#"[{"id": "1", "replica": "s/a.1", "service": "s/a", "phase": "running", "ready": true}]"#;
        let ended = Frame::Ended { code: 3, why: String::new() };
        let (dir, client) = flock("code", rows, vec![Frame::Output(b"out\n".to_vec()), Frame::Alive, ended]);
        let code = run(&client, &typed("a -- ls -l")).expect("it is run");
        assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::from(3)));
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn an_answer_without_an_end_is_a_failure() {
        let said = Frame::Output(b"half".to_vec()).into_bytes();
        let failure = listen(&mut &*said).expect_err("it broke off");
        assert!(failure.what().contains("broke off"), "{}", failure.what());
    }

    #[test]
    fn of_a_service_the_first_that_is_ready_is_meant() {
        let rows = r#"[
            {"id": "1", "replica": "s/a.1", "service": "s/a", "phase": "running", "ready": false},
            {"id": "2", "replica": "s/a.2", "service": "s/a", "phase": "healthy", "ready": true},
            {"id": "3", "replica": "s/a.3", "service": "s/a", "phase": "healthy", "ready": true},
            {"id": "4", "replica": "t/a.1", "service": "t/a", "phase": "running", "ready": true},
            {"id": "5", "replica": "t/b.1", "service": "t/b", "phase": "exited", "ready": false},
            {"service": "t/none"}
        ]"#;
        let (dir, client) = flock("chosen", rows, Vec::new());
        assert_eq!(chosen(&client, "s/a").expect("one"), "2");
        assert_eq!(chosen(&client, "s/a.1").expect("one"), "1", "ready or not");
        for (what, said, kind) in [
            ("a", "s/a or t/a", Kind::Usage),
            ("t", "t/a or t/b", Kind::Usage),
            ("c", "nothing runs", Kind::Usage),
            ("b", "does not run now", Kind::Failed),
            ("none", "has no replicas now", Kind::Failed),
        ] {
            let failure = chosen(&client, what).expect_err(what);
            assert!(failure.what().contains(said) && failure.kind == kind, "{what}: {}", failure.what());
        }
        std::fs::remove_dir_all(&dir).expect("it was made");
    }
}
