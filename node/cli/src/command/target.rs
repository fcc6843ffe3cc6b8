//! Chooses the agent that a command talks to: the one on this machine, or one that it reaches over SSH or TLS.

use std::path::{Path, PathBuf};

use dunlin_api::SOCKET_NAME;

use super::{ROOT_DATA_DIR, default_data_dir};
use crate::args::{Cli, Command, Dns, Node, Sim};
use crate::client::{self, Client};
use crate::failure::Failure;
use crate::remote::contexts::{self, Contexts, DEFAULT, Target};
use crate::remote::tls::Nodes;
use crate::remote::{Address, Remote};

/// The variables that override the current context. The first one that is set decides.
pub(super) const VARIABLES: [&str; 4] = ["DUNLIN_LOGIN", "DUNLIN_HOST", "DUNLIN_CONTEXT", "DUNLIN_DATA_DIR"];

/// Reads an environment variable. An empty one counts as unset, except for the login: a pipeline that lacks its secret
/// must not go on as the admin of the local socket.
pub(super) fn variable(name: &str) -> Option<String> {
    let value = std::env::var_os(name).filter(|value| !value.is_empty() || name == "DUNLIN_LOGIN");
    value.map(|value| value.to_string_lossy().into_owned())
}

/// Returns the client for a command. For another host it logs in now, while `ssh` can still prompt on the terminal.
///
/// # Errors
/// The choice is invalid, or no remote agent is reachable.
pub(super) fn connect(cli: &Cli, data_dir: &Path) -> Result<Client, Failure> {
    // An upgrade restarts its coordinator, and only that node has the run's lease and the uploaded file.
    let needs_one_node = matches!(cli.command, Command::Upgrade(_));
    match choose(cli, variable, || Contexts::load(&contexts::path()))? {
        Target::Hosts(addresses) if addresses.is_empty() => Ok(client::local(agent_dir(data_dir))),
        Target::Hosts(addresses) => {
            let mut remote = Remote::connect(addresses)?;
            if needs_one_node {
                remote.pin_address();
            }
            Ok(client::remote(remote))
        }
        Target::Login(mut login) => {
            if needs_one_node {
                // A name or a floating address, which may move meanwhile, comes first in a login.
                login.addresses.reverse();
            }
            let mut nodes = Nodes::connect(&login)?;
            if needs_one_node {
                nodes.pin_address();
            }
            Ok(client::with_token(nodes))
        }
    }
}

/// Returns the agents to try. Options come first, then variables, then the current context.
fn choose(
    cli: &Cli,
    variable: impl Fn(&str) -> Option<String>,
    load_contexts: impl Fn() -> Result<Contexts, Failure>,
) -> Result<Target, Failure> {
    const LOCAL: Target = Target::Hosts(Vec::new());
    let of_context = |name: &str| if name == DEFAULT { Ok(LOCAL) } else { load_contexts()?.target(name) };
    let hosts = cli.remote.agent_addresses.as_slice();
    let context = cli.remote.agent_context.as_deref();
    if is_local(&cli.command) {
        if hosts.is_empty() && context.is_none_or(|name| name == DEFAULT) {
            return Ok(LOCAL);
        }
        let remedy = match cli.command {
            Command::Secret(_) => "omit the option, or --local",
            _ => "omit the option, or run the command on that host: ssh HOST dunlin ...",
        };
        return Err(Failure::usage("this command acts on this machine, and takes no --host or --context", remedy));
    }
    let mut target = match (hosts, context) {
        ([_, ..], Some(_)) => return Err(Failure::usage("--host and --context exclude each other", "omit one")),
        ([_, ..], None) => Target::Hosts(hosts.to_vec()),
        ([], Some(name)) => of_context(name)?,
        ([], None) if cli.data_dir.is_some() => LOCAL,
        ([], None) => match VARIABLES.map(variable) {
            [Some(line), ..] => Target::Login(super::access::read_line(&line, "DUNLIN_LOGIN")?),
            [None, Some(list), ..] => Target::Hosts(parse_host_variable(&list)?),
            [None, None, Some(name), _] => of_context(&name)?,
            [None, None, None, Some(_)] => LOCAL,
            [None, None, None, None] => {
                let contexts = load_contexts()?;
                contexts.target(contexts.current.as_deref().unwrap_or(DEFAULT))?
            }
        },
    };
    if let (Some(dir), Target::Hosts(addresses)) = (&cli.data_dir, &mut target) {
        addresses.iter_mut().for_each(|address| address.set_data_dir(&dir.to_string_lossy()));
    }
    Ok(target)
}

fn parse_host_variable(list: &str) -> Result<Vec<Address>, Failure> {
    let invalid = |why| Failure::usage(format!("DUNLIN_HOST: {why}"), "correct or unset the variable");
    list.split(',').map(|text| text.trim().parse().map_err(invalid)).collect()
}

/// True if a command acts on this machine, or needs no agent. Such a command ignores contexts and `DUNLIN_HOST`.
fn is_local(command: &Command) -> bool {
    match command {
        Command::Node(node) => {
            matches!(node, Node::RemoveNetwork | Node::StopProcesses | Node::Separate(_) | Node::Resume { .. })
        }
        Command::Dns(dns) => matches!(dns, Dns::BenchServer(_)),
        Command::Sim(sim) => !matches!(sim, Sim::FromCluster(_)),
        Command::Secret(secret) => secret.place().local,
        Command::Demo(_)
        | Command::DemoGuard { .. }
        | Command::MoveIn(_)
        | Command::Install(_)
        | Command::Uninstall(_)
        | Command::Generate(_)
        | Command::Init(_)
        | Command::Agent(_)
        | Command::Context(_)
        | Command::Login(_)
        | Command::Logout
        | Command::Completions { .. }
        | Command::Hello
        | Command::Tunnel { .. }
        | Command::Proxy { .. }
        | Command::HttpProxy { .. }
        | Command::Keep { .. }
        | Command::Relay => true,
        _ => false,
    }
}

/// The socket that `dunlin relay` connects to.
pub(super) fn relay_socket(data_dir: &Path) -> PathBuf {
    agent_dir(data_dir).join(SOCKET_NAME)
}

/// The data directory of the local agent. A user without a node of their own means root's, whose socket is open to the
/// group `dunlin`.
fn agent_dir(data_dir: &Path) -> &Path {
    choose_agent_dir(data_dir, &default_data_dir(), Path::new(ROOT_DATA_DIR))
}

fn choose_agent_dir<'a>(chosen: &'a Path, default: &Path, roots: &'a Path) -> &'a Path {
    // A user's own node counts even while its agent is down, or a command would reach the wrong cluster.
    let has_own_node = ["keys", SOCKET_NAME].iter().any(|name| chosen.join(name).exists());
    if chosen == default && !has_own_node && roots.exists() { roots } else { chosen }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;

    const CONTEXTS: &str = "current = 'a'\ncontexts.a.hosts = ['ssh://a1', 'ssh://a2']\ncontexts.b.hosts = ['ssh://b']";

    /// The chosen addresses for a line such as `VARIABLE=value dunlin ps`, or the error.
    fn chosen(line: &str) -> String {
        let (variables, words): (Vec<&str>, Vec<&str>) = line.split(' ').partition(|word| word.starts_with("DUNLIN_"));
        let variable = |name: &str| variables.iter().find_map(|pair| Some(pair.strip_prefix(name)?[1..].to_owned()));
        let cli = Cli::try_parse_from(words).expect(line);
        match choose(&cli, variable, || Ok(toml::from_str(CONTEXTS).expect("contexts"))) {
            Ok(Target::Login(login)) => login.reveal(),
            Ok(Target::Hosts(addresses)) => addresses.iter().map(ToString::to_string).collect::<Vec<_>>().join(" "),
            Err(failure) => failure.message().to_owned(),
        }
    }

    #[test]
    fn options_override_variables_and_variables_the_current_context() {
        for (line, expected) in [
            ("dunlin ps", "ssh://a1 ssh://a2"),
            ("dunlin sim from-cluster", "ssh://a1 ssh://a2"),
            ("DUNLIN_DATA_DIR=/d dunlin ps", ""),
            ("DUNLIN_DATA_DIR=/d DUNLIN_CONTEXT=b dunlin ps", "ssh://b"),
            ("DUNLIN_CONTEXT=b DUNLIN_HOST=ssh://x,ssh://y dunlin ps", "ssh://x ssh://y"),
            ("DUNLIN_HOST=ssh://x dunlin --data-dir /d ps", ""),
            ("DUNLIN_HOST=ssh://x dunlin ps --context default", ""),
            ("DUNLIN_HOST=ssh://x dunlin --context b ps", "ssh://b"),
            ("DUNLIN_HOST=ssh://x dunlin -H ssh://y -H ssh://z --data-dir /d ps", "ssh://y ssh://z"),
            ("dunlin -H ssh://y conflicts resolve shop/web --keep 1", "ssh://y"),
            ("dunlin --context c ps", "there is no context c"),
            ("dunlin --context b ps -H ssh://y", "--host and --context exclude each other"),
            ("DUNLIN_HOST=oslo dunlin ps", "DUNLIN_HOST: expected ssh://[USER@]HOST[:PORT]"),
        ] {
            assert_eq!(chosen(line), expected, "{line}");
        }
    }

    #[test]
    fn agent_of_root_is_used_only_by_a_user_without_a_node() {
        let home = tempfile::tempdir().expect("a folder");
        let own = home.path();
        let roots = Path::new("/");
        let named = Path::new("/srv/named");
        assert_eq!(choose_agent_dir(own, own, Path::new("/none")), own, "root has no node");
        assert_eq!(choose_agent_dir(own, own, roots), roots);
        assert_eq!(choose_agent_dir(named, own, roots), named);
        std::fs::create_dir(own.join("keys")).expect("a folder");
        assert_eq!(choose_agent_dir(own, own, roots), own);
    }

    #[test]
    fn local_command_refuses_host_and_ignores_context() {
        for words in [
            "install",
            "uninstall",
            "init",
            "agent",
            "demo",
            "secret ls --local",
            "node stop-processes",
            "node remove-network",
            "node separate",
            "node resume",
            "sim list",
        ] {
            assert_eq!(chosen(&format!("DUNLIN_HOST=ssh://x dunlin {words}")), "", "{words}");
            assert!(chosen(&format!("dunlin -H ssh://x {words}")).contains("acts on this machine"), "{words}");
        }
    }
}
