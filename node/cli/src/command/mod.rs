//! One file a command. Each ends in data, which [`render`](crate::render) prints.

mod agent;
mod ask;
mod awaited;
mod build;
mod completions;
mod conflicts;
mod deploy;
mod dns;
mod doctor;
mod events;
mod exec;
mod hello;
mod image;
pub(crate) mod init;
mod last_lines;
mod listing;
mod local_paths;
mod logs;
mod network;
mod node;
mod order;
mod output;
pub(crate) mod project;
mod registry;
mod restart;
mod rollout;
mod run;
mod secret;
mod sim;
mod token;
mod volume;
mod write;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use crate::args::{Ca, Command, Typed};
use crate::client::Client;
use crate::failure::Failure;

/// What a command ends with.
pub(crate) type Done = Result<ExitCode, Failure>;

/// Does what was typed.
///
/// # Errors
/// The command's [`Failure`], not yet printed.
pub(crate) fn run(typed: Typed) -> Done {
    let data_dir = data_dir(typed.data_dir, std::env::var_os("DUNLIN_DATA_DIR"));
    let client = Client::new(&data_dir);
    match typed.command {
        Command::Demo(args) => crate::demo::run(&args),
        Command::DemoGuard { dir } => crate::demo::guard::run(&dir),
        Command::Init(args) => init::run(&args, &data_dir),
        Command::Agent(args) => agent::run(&args, &data_dir),
        Command::Deploy(args) => deploy::run(&client, &args),
        Command::Run(args) => run::run(&client, &args),
        Command::Plan(args) => ask::plan(&client, &args),
        Command::Whatif(args) => ask::whatif(&client, &args),
        Command::Explain(args) => ask::explain(&client, &args),
        Command::Ps(args) => listing::ps(&client, &args),
        Command::Stacks(args) => listing::stacks(&client, &args),
        Command::Services(args) => listing::services(&client, &args),
        Command::Nodes(args) => listing::nodes(&client, &args),
        Command::Status(args) => listing::status(&client, &args),
        Command::Doctor(args) => doctor::run(&client, &args),
        Command::Events(args) => events::run(&client, &args),
        Command::Logs(args) => logs::run(&client, &args),
        Command::Exec(args) => exec::run(&client, &args),
        Command::Scale(args) => write::scale(&client, &args),
        Command::Restart(args) => restart::run(&client, &args),
        Command::Rollout(args) => rollout::run(&client, &args),
        Command::Rollback(args) => rollout::rollback(&client, &args),
        Command::Rm(args) => write::rm(&client, &args),
        Command::Network(args) => network::run(&client, &args),
        Command::Image(args) => image::run(&client, &args),
        Command::Volume(args) => volume::run(&client, &args),
        Command::Registry(args) => registry::run(&client, &args),
        Command::Secret(args) => secret::run(&args),
        Command::Conflicts(args) => conflicts::run(&client, &args),
        Command::Node(args) => node::run(&client, &args, &data_dir),
        Command::Ca(Ca::Rotate { json }) => node::rotate(&client, json),
        Command::Token(args) => token::run(&client, &args),
        Command::Dns(args) => dns::run(&client, &args),
        Command::Sim(args) => sim::run(&client, &args),
        Command::Hello => hello::run(),
        Command::Keep { arguments } => Ok(exit(dunlin_agent::keeper::main(arguments))),
        Command::Tunnel { directory } => match dunlin_agent::network::run_tunnel(&directory) {
            Ok(()) => Ok(ExitCode::SUCCESS),
            Err(error) => Err(Failure::failed(error.to_string())),
        },
        Command::Completions { shell } => completions::run(shell),
    }
}

fn exit(code: i32) -> ExitCode {
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}

/// The data directory that was typed, else the variable's. clap would refuse an empty variable, and count a
/// filled one as typed: `dunlin` alone would not print its help.
fn data_dir(typed: Option<PathBuf>, variable: Option<OsString>) -> PathBuf {
    let named = typed.or_else(|| variable.filter(|dir| !dir.is_empty()).map(PathBuf::from));
    named.unwrap_or_else(default_data_dir)
}

/// The data directory of an agent that runs as root.
pub(crate) const OF_ROOT: &str = "/var/lib/dunlin";

pub(crate) fn default_data_dir() -> PathBuf {
    if nix::unistd::geteuid().is_root() {
        return PathBuf::from(OF_ROOT);
    }
    let home = std::env::var_os("HOME").map_or_else(|| PathBuf::from("."), PathBuf::from);
    home.join(".local/share/dunlin")
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Read as _, Write as _};
    use std::os::unix::net::UnixListener;
    use std::path::Path;
    use std::sync::mpsc;

    use clap::Parser as _;

    use super::*;

    /// An agent that answers a request, by its first line, with a document, or hangs up. That line comes out here.
    pub(super) fn agent(
        dir: &Path,
        mut answer: impl FnMut(&str) -> Option<String> + Send + 'static,
    ) -> mpsc::Receiver<String> {
        std::fs::create_dir_all(dir).expect("a folder");
        let socket = UnixListener::bind(dir.join("dunlin.sock")).expect("a socket");
        let (ask, asked) = mpsc::channel();
        std::thread::spawn(move || {
            for stream in socket.incoming().flatten() {
                let mut request = BufReader::new(&stream);
                let lines = request.by_ref().lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                let _body = request.take(length.unwrap_or(0)).read_to_end(&mut Vec::new());
                let first = head.into_iter().next().unwrap_or_default();
                let document = answer(&first);
                let _unheard = ask.send(first);
                let Some(document) = document else { continue };
                let length = document.len();
                let _gone = write!(&stream, "HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{document}");
            }
        });
        asked
    }

    fn typed(dir: &Path, words: &str) -> Typed {
        let dir = dir.to_str().expect("a readable path");
        Typed::try_parse_from(["dunlin", "--data-dir", dir].into_iter().chain(words.split(' '))).expect(words)
    }

    #[test]
    fn an_empty_variable_names_no_data_directory() {
        let of = |variable: &str| data_dir(None, Some(variable.into()));
        assert_eq!(of(""), default_data_dir());
        assert_eq!(of("/srv/a"), Path::new("/srv/a"));
        assert_eq!(data_dir(Some("/srv/b".into()), Some("/srv/a".into())), Path::new("/srv/b"));
    }

    #[test]
    fn every_read_waits_for_the_write_that_is_named() {
        let dir = std::env::temp_dir().join(format!("dunlin-reads-{}", std::process::id()));
        let asked = agent(&dir, |_| Some("[]".to_owned()));
        let file = dir.join("compose.yaml");
        std::fs::write(&file, "services: {web: {image: web}}").expect("a file");
        let plan = format!("plan --stack shop --file {}", file.display());
        let listings = ["conflicts", "doctor", "events", "nodes", "ps", "services", "stacks", "status", "token ls"];
        let questions = ["dns export", "dns query web", "explain web.1", "logs web", "whatif --lose zone=a", &plan];
        let others = ["rollout history web", "rollout status", "volume ls", "network ls", "network hosts"];
        for read in listings.into_iter().chain(questions).chain(others) {
            // Some refuse to make anything of an empty document.
            let _done = run(typed(&dir, &format!("{read} --at-least 7")));
            let lines: Vec<String> = asked.try_iter().collect();
            let first = lines.first();
            assert!(first.is_some_and(|line| line.contains("at_least=7")), "{read}: {first:?}");
        }
        std::fs::remove_dir_all(&dir).expect("it was made");
    }

    #[test]
    fn a_write_on_fewer_disks_than_asked_for_is_told_by_the_exit_code() {
        const WRITTEN: &str = r#"{"id": "1", "token": "t", "expires_ms": 0, "join": "j", "from": "a", "to": "b",
            "tokens_revoked": ["1"], "hlc": 7, "durable_on": ["n1"], "wanted": 2, "warnings": []}"#;
        let dir = std::env::temp_dir().join(format!("dunlin-writes-{}", std::process::id()));
        let _asked = agent(&dir, |_| Some(WRITTEN.to_owned()));
        let of_nodes = ["ca rotate", "ca rotate --json", "node new-voters"];
        for write in ["token create", "token create --json", "token rm 1"].into_iter().chain(of_nodes) {
            let code = run(typed(&dir, write)).expect(write);
            assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::from(3)), "{write}");
        }
        std::fs::remove_dir_all(&dir).expect("it was made");
    }
}
