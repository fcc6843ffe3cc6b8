//! `dunlin compose`: the verbs of Docker Compose, on the requests and listings of the other commands.
//!
//! `stack` finds the project, and `containers` presents its replicas as Compose's containers. The other modules are
//! verbs, or helpers that several verbs share: `format`, `operation` and `startup`.

mod config;
mod containers;
mod copy;
mod down;
mod foreground;
mod format;
mod images;
mod listings;
mod operation;
mod power;
mod run;
mod stack;
mod startup;
mod up;

use std::process::ExitCode;

use dunlin_api::ExecCommand;
use dunlin_api::session::ExecBody;
use serde_json::json;

use self::stack::Stack;
use super::input::Input;
use super::{CommandResult, exec, logs};
use crate::args::Logs;
use crate::args::compose::{self, Ansi, ProjectChoice, Verb};
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render;

pub(super) fn run(client: &Client, choice: &ProjectChoice, verb: &Verb) -> CommandResult {
    dispatch(client, choice, verb).map_err(|mut failure| {
        // Docker Compose exits with 1 for every failure.
        if failure.kind != Kind::OutputClosed {
            failure.kind = Kind::Failed;
        }
        failure
    })
}

fn dispatch(client: &Client, choice: &ProjectChoice, verb: &Verb) -> CommandResult {
    let open = |names: &[String]| Stack::open(client, choice, names);
    match verb {
        Verb::Up(args) => return up::run(&open(&args.services.names)?, args),
        Verb::Run(args) => return run::run(&open(args.words.get(..1).unwrap_or_default())?, args),
        Verb::Exec(args) => return run_inside(&open(args.words.get(..1).unwrap_or_default())?, args),
        Verb::Logs(args) => return show_logs(&open(&args.services.names)?, args),
        Verb::Down(args) => down::run(&open(&args.stop.services.names)?, args),
        Verb::Stop(args) => power::stop(&open(&args.services.names)?, args.timeout),
        Verb::Start(args) => power::start(&open(&args.services.names)?, &args.readiness),
        Verb::Restart(args) => power::restart(&open(&args.stop.services.names)?, args),
        Verb::Kill(args) => power::kill(&open(&args.services.names)?, &args.signal),
        Verb::Ps(args) => listings::ps(&open(&args.chosen.names)?, args),
        Verb::Ls(args) => listings::ls(client, args),
        Verb::Top(services) => listings::top(&open(&services.names)?),
        Verb::Stats(args) => listings::stats(&open(&args.services.names)?, args),
        Verb::Port(args) => listings::port(&open(std::slice::from_ref(&args.service))?, args),
        Verb::Images(args) => images::list(&open(&args.services.names)?, &args.form),
        Verb::Pull(args) => images::pull(&open(&args.services.names)?, args),
        Verb::Build(args) => images::build(&open(&args.services.names)?, args),
        Verb::Config(args) => config::run(&open(&args.chosen.names)?, args),
        Verb::Cp(args) => copy::run(client, choice, args),
        Verb::Version(args) => print_version(args),
    }?;
    Ok(ExitCode::SUCCESS)
}

fn run_inside(stack: &Stack<'_>, args: &compose::Exec) -> CommandResult {
    let session = &args.session;
    let terminal = exec::choose_terminal(session.tty, session.no_tty)?;
    let body = ExecBody {
        allocation: containers::find_running(stack, args.index)?.id().to_owned(),
        command: run::command_of(&args.words).to_vec(),
        environment: exec::parse_environment(&session.env)?,
        user: session.user.clone(),
        working_dir: session.workdir.clone(),
        terminal,
        operation: None,
    };
    let input = session.interactive.then(|| Input::open(true));
    exec::relay(stack.client.open_session(ExecCommand, &body)?, terminal.is_some(), input).map(ExitCode::from)
}

/// Shows the last output of stopped containers, and then that of the others.
fn show_logs(stack: &Stack<'_>, args: &compose::Logs) -> CommandResult {
    let mut all = containers::list(stack)?;
    let is_named =
        |container: &containers::Container| stack.named.iter().any(|it| it == stack::short_name(&container.service));
    all.retain(|container| container.has_index(args.index) && (!container.is_one_off() || is_named(container)));
    if !args.follow {
        containers::warn_of_absent(&all);
    }
    let (stopped, others): (Vec<_>, Vec<_>) = all.iter().partition(|container| container.allocation.is_none());
    let mut logs = Logs {
        tail: args.tail,
        timestamps: args.timestamps,
        since: args.since,
        until: args.until,
        no_log_prefix: args.no_log_prefix,
        no_color: args.no_color || stack.choice.ansi == Ansi::Never,
        ..Logs::default()
    };
    let name = |container: &&containers::Container| match args.index {
        Some(_) => container.replica.clone(),
        None => container.service.service.clone(),
    };
    if !stopped.is_empty() {
        let mut previous = Logs { what: stopped.iter().map(name).collect(), previous: true, ..logs.clone() };
        previous.what.dedup();
        if let Err(failure) = logs::run(stack.client, &previous) {
            logs::note(&format!("warning: {}", failure.message()));
        }
    }
    let has_output = |container: &&containers::Container| args.follow || !container.node().is_empty();
    logs.what = others.into_iter().filter(has_output).map(|container| name(&container)).collect();
    logs.what.dedup();
    logs.follow = args.follow;
    if logs.what.is_empty() { Ok(ExitCode::SUCCESS) } else { logs::run(stack.client, &logs) }
}

fn print_version(args: &compose::Version) -> Result<(), Failure> {
    let version = env!("CARGO_PKG_VERSION");
    render::print_line(&if args.short {
        version.to_owned()
    } else if args.format == "json" {
        json!({"version": version}).to_string()
    } else {
        format!("dunlin compose version {version}")
    })
}
