//! `dunlin node separate` and `dunlin node resume`: the operator's decisions about a copy that was turned away.

use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use dunlin_agent::identity::separate::{self, DecisionError};
use dunlin_agent::identity::turned_away;

use super::layout::Layout;
use super::{as_owner_of, config, files};
use crate::args::{Agent, NodeSeparate};
use crate::command::CommandResult;
use crate::command::agent::{settings, setup_failure};
use crate::failure::Failure;
use crate::render;

pub(crate) fn separate(args: &NodeSeparate, data_dir: &Path) -> CommandResult {
    let parse_name = |text: &str| {
        dunlin_host::parse_name(text).map_err(|why| Failure::usage(format!("name {text}: {why}"), "--name oslo"))
    };
    let name = args.name.as_deref().map(parse_name).transpose()?;
    let agent = Agent {
        config: find_config(args.config.as_deref(), data_dir),
        join: args.join.iter().map(|seed| config::with_port(seed)).collect(),
        token: args.token.clone(),
        token_file: args.token_file.clone(),
        ..Agent::default()
    };
    let mut settings = settings(&agent, data_dir)?;
    // The token with which the original joined has probably expired.
    if args.token.is_none() && args.token_file.is_none() {
        settings.token = None;
    }

    let inherited = as_owner_of(data_dir, || separate::join(&settings, name).map_err(failure))?;
    if let Some(path) = agent.config.filter(|_| !inherited.is_empty()) {
        let text = config::comment_out(&files::read_if_present(&path)?.unwrap_or_default(), &inherited);
        let mode = path.metadata().map_err(files::io_failure("read", &path))?.permissions().mode();
        files::write_if_changed(&path, text.as_bytes(), mode & 0o777)?;
        render::print_line(&format!("commented out the original's {} in {}", inherited.join(", "), path.display()))?;
    }
    let kept = as_owner_of(data_dir, || separate::replace_node(data_dir).map_err(failure))?;

    render::print_line("removed this copy of the original's keys, state, containers, logs and stored images")?;
    render::print_line("kept all mounted folders, and all volumes: see `docker volume ls`")?;
    render::print_line("a global service, or one whose volume gets its home here, starts on that old data")?;
    for path in kept {
        render::print_line(&format!("kept {}", path.display()))?;
    }
    render::print_line("this host is a new node now, and a waiting agent starts by itself: see `dunlin nodes`")?;
    Ok(ExitCode::SUCCESS)
}

pub(crate) fn resume(config: Option<&Path>, data_dir: &Path) -> CommandResult {
    let settings = settings(&Agent { config: find_config(config, data_dir), ..Agent::default() }, data_dir)?;
    as_owner_of(data_dir, || turned_away::resume(&settings).map_err(failure))?;
    render::print_line("this host is the node again, with the data that it has; a waiting agent starts by itself")?;
    render::print_line("if a standby has newer data, its service waits until you choose: see `dunlin problems`")?;
    Ok(ExitCode::SUCCESS)
}

/// The given configuration file, or else that of an installed agent with this data directory.
fn find_config(given: Option<&Path>, data_dir: &Path) -> Option<PathBuf> {
    if given.is_some() {
        return given.map(Path::to_owned);
    }
    let layout = Layout::new(None, data_dir).ok().filter(|layout| layout.data_dir() == data_dir)?;
    Some(layout.config()).filter(|path| path.exists())
}

fn failure(error: DecisionError) -> Failure {
    match error {
        DecisionError::Setup(error) => setup_failure(&error),
        DecisionError::Removal(error) => super::uninstall::failure(&error),
        other => Failure::failed(other.to_string()),
    }
}
