//! The commands, one module each. They print their results through [`render`](crate::render).

mod access;
mod address;
mod agent;
mod backup;
mod bare_names;
mod build;
mod cert;
mod completions;
mod compose;
mod conflicts;
mod context;
mod deploy;
mod dns;
mod doctor;
mod events;
mod exec;
mod export;
mod generate;
mod hello;
mod image;
pub(crate) mod init;
mod input;
mod inspect;
mod install;
mod last_lines;
mod listing;
mod local_paths;
mod locations;
pub(crate) mod logs;
mod move_in;
mod network;
mod node;
mod node_edit;
mod notify;
mod output;
mod placement;
mod problems;
pub(crate) mod project;
mod public_zone;
mod pulls;
mod registry;
mod restart;
mod rollback;
mod rollout;
mod route;
mod run;
mod secret;
mod sim;
mod target;
mod token;
mod top;
mod ui;
mod upgrade;
mod volume;
mod volume_copy;
mod volume_download;
mod volume_history;
mod volume_move;
mod volume_move_back;
mod wait;
mod watch;
mod write;

use std::ffi::OsString;
use std::path::PathBuf;
use std::process::ExitCode;

use crate::args::compose::Verb;
use crate::args::{Ca, Cli, Command};
use crate::failure::Failure;

/// A command's exit code, or its failure.
pub(crate) type CommandResult = Result<ExitCode, Failure>;

/// Runs the subcommand.
///
/// # Errors
/// The command's [`Failure`], not yet printed.
pub(crate) fn run(mut cli: Cli) -> CommandResult {
    let data_dir = data_dir(cli.data_dir.clone(), std::env::var_os("DUNLIN_DATA_DIR"));
    let has_remote_option = !cli.remote.agent_addresses.is_empty() || cli.remote.agent_context.is_some();
    let client = match (target::connect(&cli, &data_dir), &cli.command) {
        (Err(failure), Command::Secret(args)) if !has_remote_option => return secret::run(Err(&failure), args, false),
        (client, _) => client?,
    };
    bare_names::qualify(&client, &mut cli.command);
    match cli.command {
        Command::Demo(args) => crate::demo::run(&args),
        Command::DemoGuard { dir } => crate::demo::guard::run(&dir),
        Command::Install(args) => install::run(&args, &data_dir),
        Command::Uninstall(args) => install::uninstall(&args, &data_dir),
        Command::Init(args) => init::run(&args, &data_dir),
        Command::Agent(args) => agent::run(&args, &data_dir),
        Command::Deploy(args) => deploy::run(&client, &args),
        Command::MoveIn(args) => move_in::run(&client, &args),
        Command::Compose(args) => compose::run(&client, &args.project, &args.verb),
        Command::Up(it) => compose::run(&client, &it.project, &Verb::Up(it.args)),
        Command::Down(it) => compose::run(&client, &it.project, &Verb::Down(it.args)),
        Command::Stop(it) => compose::run(&client, &it.project, &Verb::Stop(it.args)),
        Command::Start(it) => compose::run(&client, &it.project, &Verb::Start(it.args)),
        Command::Cp(it) => compose::run(&client, &it.project, &Verb::Cp(it.args)),
        Command::Run(args) => run::run(&client, &args),
        Command::Plan(args) => placement::plan(&client, &args),
        Command::Inspect(args) => inspect::run(&client, &args),
        Command::Export(args) => export::run(&client, &args),
        Command::Whatif(args) => placement::whatif(&client, &args),
        Command::Explain(args) => placement::explain(&client, &args),
        Command::Ps(args) => listing::ps(&client, &args),
        Command::Top(args) => top::run(&client, &args),
        Command::Stacks(args) => listing::stacks(&client, &args),
        Command::Services(args) => listing::services(&client, &args),
        Command::Nodes(args) => listing::nodes(&client, &args),
        Command::Status(args) => listing::status(&client, &args),
        Command::Problems(args) => problems::run(&client, &args),
        Command::Backup(args) => backup::run(&client, &args),
        Command::Notify(args) => notify::run(&client, &args),
        Command::Doctor(args) => doctor::run(&client, &args),
        Command::Upgrade(args) => upgrade::run(&client, &args),
        Command::Events(args) => events::run(&client, &args),
        Command::Logs(args) => logs::run(&client, &args),
        Command::Ui(args) => ui::run(&client, &args),
        Command::Exec(args) => exec::run(&client, &args),
        Command::Scale(args) => write::scale(&client, &args),
        Command::Restart(args) => restart::run(&client, &args),
        Command::Rollout(args) => rollout::run(&client, &args),
        Command::Rollback(args) => rollback::run(&client, &args),
        Command::Rm(args) => write::rm(&client, &args),
        Command::Network(args) => network::run(&client, &args),
        Command::Image(args) => image::run(&client, &args),
        Command::Volume(args) => volume::run(&client, &args),
        Command::Address(args) => address::run(&client, &args),
        Command::Registry(args) => registry::run(&client, &args),
        Command::Route(args) => route::run(&client, &args),
        Command::Cert(args) => cert::run(&client, &args),
        Command::Secret(args) => secret::run(Ok(&client), &args, has_remote_option),
        Command::Context(args) => context::run(&args),
        Command::Relay => match crate::remote::relay::run(&target::relay_socket(&data_dir)) {
            Ok(()) => Ok(ExitCode::SUCCESS),
            Err(error) => Err(Failure::failed(format!("the relay failed: {error}"))),
        },
        Command::Conflicts(args) => conflicts::run(&client, &args),
        Command::Node(args) => node::run(&client, &args, &data_dir),
        Command::Ca(Ca::Rotate { json }) => node::rotate(&client, json),
        Command::Token(args) => token::run(&client, &args),
        Command::Access(args) => access::switch(&client, &args),
        Command::User(args) => access::manage_users(&client, &args),
        Command::Login(args) => access::log_in(&args),
        Command::Logout => access::log_out(),
        Command::Whoami(args) => access::show_identity(&client, &args),
        Command::Audit(args) => access::list_audit(&client, &args),
        Command::Dns(args) => dns::run(&client, &args),
        Command::Sim(args) => sim::run(&client, &args),
        Command::Hello => hello::run(),
        Command::Keep { arguments } => Ok(exit(dunlin_drivers::keeper::main(arguments))),
        Command::Tunnel { directory } => to_result(dunlin_agent::network::run_tunnel(&directory)),
        Command::Proxy { directory } => to_result(dunlin_agent::network::run_proxy(&directory)),
        Command::HttpProxy { directory } => to_result(dunlin_agent::network::run_http_proxy(&directory)),
        Command::Generate(what) => generate::run(&what),
        Command::Completions { shell } => completions::run(shell),
    }
}

/// The result of a command that starts a background process.
fn to_result(started: Result<(), impl ToString>) -> CommandResult {
    started.map(|()| ExitCode::SUCCESS).map_err(|error| Failure::failed(error.to_string()))
}

fn exit(code: i32) -> ExitCode {
    ExitCode::from(u8::try_from(code).unwrap_or(1))
}

/// Chooses the data directory: `--data-dir`, else `DUNLIN_DATA_DIR`, else the default.
///
/// clap's own `env` support is not used: it rejects an empty variable and counts a set one as an argument, so `dunlin`
/// alone would not print its help.
fn data_dir(argument: Option<PathBuf>, variable: Option<OsString>) -> PathBuf {
    let named = argument.or_else(|| variable.filter(|dir| !dir.is_empty()).map(PathBuf::from));
    named.unwrap_or_else(default_data_dir)
}

/// The data directory of an agent that runs as root.
pub(crate) const ROOT_DATA_DIR: &str = "/var/lib/dunlin";

pub(crate) fn default_data_dir() -> PathBuf {
    if nix::unistd::geteuid().is_root() {
        return PathBuf::from(ROOT_DATA_DIR);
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

    /// Starts a mock agent. `answer` maps a request line to a response body, or to `None` to close the connection. The
    /// returned channel receives every request line. The agent has no room for a stream of changes.
    pub(super) fn agent(
        dir: &Path,
        mut answer: impl FnMut(&str) -> Option<String> + Send + 'static,
    ) -> mpsc::Receiver<String> {
        std::fs::create_dir_all(dir).expect("a folder");
        let socket = UnixListener::bind(dir.join("dunlin.sock")).expect("a socket");
        let (sender, requests) = mpsc::channel();
        std::thread::spawn(move || {
            for stream in socket.incoming().flatten() {
                let mut request = BufReader::new(&stream);
                let lines = request.by_ref().lines().map_while(Result::ok);
                let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
                let length = head.iter().find_map(|line| line.strip_prefix("content-length: ")?.parse().ok());
                let _body = request.take(length.unwrap_or(0)).read_to_end(&mut Vec::new());
                let first = head.into_iter().next().unwrap_or_default();
                if first.starts_with("GET /v1/changes") {
                    let error = r#"{"error": "too many streams", "kind": "too-many", "reason": "too-many-streams"}"#;
                    let _ignored = write!(&stream, "HTTP/1.1 429 Too Many Requests\r\n\r\n{error}");
                    continue;
                }
                let document = answer(&first);
                let _ignored = sender.send(first);
                let Some(document) = document else { continue };
                let length = document.len();
                let _ignored = write!(&stream, "HTTP/1.1 200 OK\r\ncontent-length: {length}\r\n\r\n{document}");
            }
        });
        requests
    }

    fn parse_args(dir: &Path, words: &str) -> Cli {
        let dir = dir.to_str().expect("a readable path");
        Cli::try_parse_from(["dunlin", "--data-dir", dir].into_iter().chain(words.split(' '))).expect(words)
    }

    #[test]
    fn empty_data_dir_variable_is_ignored() {
        let of = |variable: &str| data_dir(None, Some(variable.into()));
        assert_eq!(of(""), default_data_dir());
        assert_eq!(of("/srv/a"), Path::new("/srv/a"));
        assert_eq!(data_dir(Some("/srv/b".into()), Some("/srv/a".into())), Path::new("/srv/b"));
    }

    #[test]
    fn every_read_command_passes_at_least_to_agent() {
        let dir = std::env::temp_dir().join(format!("dunlin-reads-{}", std::process::id()));
        let requests = agent(&dir, |_| Some("[]".to_owned()));
        let file = dir.join("compose.yaml");
        std::fs::write(&file, "services: {web: {image: web}}").expect("a file");
        let plan = format!("plan --stack shop --file {}", file.display());
        let listings =
            ["conflicts", "doctor", "events", "nodes", "problems", "ps", "services", "stacks", "status", "token ls"];
        let questions = ["dns export", "dns query web", "explain web.1", "logs web", "whatif --lose zone=a", &plan];
        let others = ["rollout history web", "rollout status", "volume ls", "network ls", "network hosts"];
        for read in listings.into_iter().chain(questions).chain(others) {
            // Some commands fail on the empty response. Only the request matters here.
            let _done = run(parse_args(&dir, &format!("{read} --at-least 7")));
            let lines: Vec<String> = requests.try_iter().collect();
            let first = lines.first();
            assert!(first.is_some_and(|line| line.contains("at_least=7")), "{read}: {first:?}");
        }
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }

    #[test]
    fn write_on_too_few_nodes_exits_with_3() {
        const WRITTEN: &str = r#"{"id": "1", "token": "t", "expires_ms": 0, "join": "j", "from": "a", "to": "b",
            "tokens_revoked": ["1"], "hlc": 7, "durable_on": ["n1"], "wanted": 2, "warnings": []}"#;
        let dir = std::env::temp_dir().join(format!("dunlin-writes-{}", std::process::id()));
        let _requests = agent(&dir, |_| Some(WRITTEN.to_owned()));
        let of_nodes = ["ca rotate", "ca rotate --json", "node new-voters"];
        for write in ["token create", "token create --json", "token rm 1"].into_iter().chain(of_nodes) {
            let code = run(parse_args(&dir, write)).expect(write);
            assert_eq!(format!("{code:?}"), format!("{:?}", ExitCode::from(3)), "{write}");
        }
        std::fs::remove_dir_all(&dir).expect("cleanup");
    }
}
