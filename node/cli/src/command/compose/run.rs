//! `dunlin compose run`: runs a service's container once, as a job, and connects this process to it.
//!
//! The options become one more Compose file of the project. So they mean what the keys mean, and have their errors.

use std::fmt::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use dunlin_api::session::{ExecBody, Operation, Size};
use dunlin_api::{
    Ack, AllocationRow, DropBody, ExecCommand, PullPolicy, RemoveService, RunService, RunServiceBody, ServiceRow, Topic,
};
use dunlin_core::contract::{ATTACHED_LABEL, WaitCode};
use dunlin_gossip::model::{HostIps, ServiceName, ServiceSpec};
use nix::sys::signal::Signal;
use serde_json::{Value, json};

use super::containers::{self, exit_code};
use super::stack::{Selection, Stack, WRITE_TIMEOUT, WRITE_TIMEOUT_MS, confirm, no_such_service, short_name};
use super::startup::{self, Goal};
use super::{down, foreground, operation, up};
use crate::args::compose::Run;
use crate::args::{BuildFlags, StackSource};
use crate::client::Client;
use crate::command::CommandResult;
use crate::command::exec::{self, Session};
use crate::command::input::Input;
use crate::command::output::newest;
use crate::command::project::ComposeFile;
use crate::command::run::{unused_name, verbatim};
use crate::command::watch::{TICK, Watch};
use crate::failure::{Failure, Kind};
use crate::render;
use crate::signals::exit_by;

/// The command among the arguments `SERVICE [--] CMD...`.
pub(super) fn command_of(words: &[String]) -> &[String] {
    match words {
        [_, dashes, command @ ..] if dashes == "--" => command,
        [_, command @ ..] => command,
        [] => &[],
    }
}

pub(super) fn run(stack: &Stack<'_>, args: &Run) -> CommandResult {
    let terminal = if args.detach { None } else { exec::choose_terminal(args.session.tty, args.session.no_tty)? };
    stack.files()?.input.print_notice();
    let body = prepare(stack, args, terminal.is_some())?;
    if args.remove_orphans {
        down::remove(stack, &stack.fetch_orphans()?)?;
    }
    if !args.no_deps {
        start_dependencies(stack, &body.service)?;
    }
    let job = stack.key(&body.name);
    let written = confirm(stack.client.send(RunService, &body, WRITE_TIMEOUT)?)?;
    if args.detach {
        startup::wait(stack, std::slice::from_ref(&job), &written, Goal::STARTED)?;
        return render::print_line(&job).map(|()| ExitCode::SUCCESS);
    }
    let client = stack.client.clone();
    let key = job.clone();
    foreground::on_interrupt(move |signal| {
        // The command decides about the first signal, and this process goes on to print its output and its exit code.
        if !foreground::note_interrupt() || forward(&client, &key, signal).is_err() {
            remove(&client, &key);
            exit_by(signal);
        }
    })?;
    let mut watch = Watch::new(stack.client, &[Topic::Allocations], Some(written.hlc))
        .with_names(std::slice::from_ref(&stack.name));
    let session = connect(stack, &mut watch, &job, terminal).inspect_err(|_| remove(stack.client, &job))?;
    let input = args.session.interactive.then(|| Input::open(true));
    let code = match exec::relay(session, terminal.is_some(), input) {
        Ok(0) => wait_for_exit(&mut watch, &job),
        other => other,
    };
    if args.rm {
        remove(stack.client, &job);
    }
    code.map(ExitCode::from)
}

/// Builds the request, and the image if it is missing.
fn prepare(stack: &Stack<'_>, args: &Run, has_terminal: bool) -> Result<RunServiceBody, Failure> {
    let Selection { project, chosen } = stack.select(false)?;
    let service = chosen.first().cloned().ok_or_else(|| no_such_service(""))?;
    if project.services.get(&service).is_some_and(|service| service.spec.workload.image().is_none()) {
        return Err(Failure::usage(format!("{service} has no image"), "`dunlin run -- CMD` runs a program of a host"));
    }
    let name = args.name.clone().unwrap_or_else(|| format!("{:.40}-{}", service.as_str(), unused_name()));
    let name = ServiceName::new(&name).map_err(|error| Failure::failed(format!("--name {name}: {error}")))?;

    let mut input = stack.files()?.input.clone();
    let mut text = write_override(&service, args, has_terminal, input.folder())?;
    if project.services.get(&service).is_some_and(|service| service.spec.autoscale.is_some()) {
        // It would forbid `--volume`.
        text.push_str("    x-dunlin: {autoscale: !reset null}\n");
    }
    let text = text + &declare_volumes(&args.volume, &stack.files()?.outline.document);
    input.files.push(ComposeFile { name: "(command line)".to_owned(), text });
    let mut selection = stack.select_in(&input, false)?;
    // A deploy prints them. They would bury the command's output.
    selection.project.warnings.retain(|warning| selection.project.externals.contains_key(&warning.key));
    selection.project.unquoted.clear();
    selection.project.policies.clear();
    // A newer image under the same tag could convert the service's data to a format that the service cannot read.
    selection.project.pulls.insert(service.clone(), PullPolicy::Missing);
    if let Some(service) = selection.project.services.get_mut(&service) {
        service.mode = service.mode.with_count(1).unwrap_or(service.mode);
        adapt(&mut service.spec, args);
    }
    let mut project =
        stack.prepare(selection, BuildFlags { build: args.build, no_build: false }, &StackSource::default())?;
    project.options.keep_replicas.remove(&service);
    Ok(RunServiceBody { service, name, project })
}

/// Writes the options as a Compose file.
fn write_override(
    service: &ServiceName,
    args: &Run,
    has_terminal: bool,
    folder: Option<&Path>,
) -> Result<String, Failure> {
    let list = |words: &[String]| words.iter().map(|word| verbatim(word)).collect::<Value>();
    let environment = exec::parse_environment(&args.session.env)?;
    let volumes: Vec<String> = args.volume.iter().map(|mount| rebase(mount, folder)).collect::<Result<_, _>>()?;
    let command = command_of(&args.words);
    let added = [
        ("environment", environment.iter().map(|(key, value)| (key.clone(), verbatim(value))).collect()),
        ("volumes", list(&volumes)),
        ("labels", list(&args.label)),
        ("cap_add", list(&args.cap_add)),
        ("cap_drop", list(&args.cap_drop)),
    ];
    let replaced = [
        ("tty", Some(json!(has_terminal))),
        ("user", args.session.user.as_deref().map(verbatim)),
        ("working_dir", args.session.workdir.as_deref().map(verbatim)),
        ("entrypoint", args.entrypoint.as_deref().map(verbatim)),
        ("command", (!command.is_empty() || args.entrypoint.is_some()).then(|| list(command))),
        ("ports", (!args.publish.is_empty()).then(|| list(&args.publish))),
    ];
    let mut text = format!("services:\n  {}:\n", json!(service.as_str()));
    for (key, value) in added.iter().filter(|(_, value)| *value != json!([]) && *value != json!({})) {
        let _infallible = writeln!(text, "    {key}: {}", to_flow(value));
    }
    for (key, value) in replaced.iter().filter_map(|(key, value)| Some((key, value.as_ref()?))) {
        let tag = if *key == "ports" { "!override " } else { "" };
        let _infallible = writeln!(text, "    {key}: {tag}{}", to_flow(value));
    }
    Ok(text)
}

/// Declares the named volumes of `--volume` that the project lacks. As under Docker Compose, they get no prefix.
fn declare_volumes(mounts: &[String], document: &Value) -> String {
    let sources = mounts.iter().filter_map(|mount| Some(mount.split_once(':')?.0));
    let new = sources.filter(|name| !name.starts_with(['.', '/', '~']) && document["volumes"].get(name).is_none());
    let declared: Value = new.map(|name| (name, json!({"name": verbatim(name)}))).collect();
    if declared == json!({}) { String::new() } else { format!("volumes: {}\n", to_flow(&declared)) }
}

/// Formats a value as JSON that YAML reads alike: YAML refuses or folds some characters that JSON leaves unescaped.
fn to_flow(value: &Value) -> String {
    let mut text = String::new();
    for c in value.to_string().chars() {
        let _infallible =
            if c.is_ascii() && !c.is_control() { text.write_char(c) } else { write!(text, "\\U{:08x}", u32::from(c)) };
    }
    text
}

/// Makes the source of a mount relative to the project's folder, if it is relative to the current one.
fn rebase(mount: &str, folder: Option<&Path>) -> Result<String, Failure> {
    let Some(folder) = folder.filter(|_| mount.starts_with('.')) else { return Ok(mount.to_owned()) };
    let here = Path::new(".").canonicalize().ok().zip(folder.join(".").canonicalize().ok());
    let below = here.as_ref().and_then(|(here, folder)| here.strip_prefix(folder).ok());
    let refusal = || Failure::usage(format!("--volume {mount} is relative"), "run this in the project's folder");
    Ok(Path::new(".").join(below.ok_or_else(refusal)?).join(mount).display().to_string())
}

/// Applies the options that no Compose key stands for.
fn adapt(spec: &mut ServiceSpec, args: &Run) {
    if !args.detach {
        spec.labels.insert(ATTACHED_LABEL.to_owned(), "true".to_owned());
    }
    if args.no_deps {
        spec.depends_on.clear();
    }
    if !args.service_ports && args.publish.is_empty() {
        spec.ports.clear();
        spec.port_ranges.clear();
        spec.local_ports.clear();
        spec.cluster_ports.clear();
        spec.host_ips = HostIps::default();
    }
}

fn start_dependencies(stack: &Stack<'_>, service: &ServiceName) -> Result<(), Failure> {
    let mut selection = stack.select(true)?;
    selection.chosen.remove(service);
    selection.project.waves = None;
    let keys: Vec<String> = selection.chosen.iter().map(|name| stack.key(name)).collect();
    let mut deployed = stack.fetch_services()?;
    deployed.retain(|row| selection.chosen.iter().any(|name| name.as_str() == short_name(row)));
    let written = up::start_or_deploy(stack, selection, &deployed, BuildFlags::default(), &StackSource::default())?;
    startup::wait(stack, &keys, &written, Goal::STARTED)
}

/// Connects to the job's container, and returns once that has started. A node may fail to start it, and another try.
fn connect(stack: &Stack<'_>, watch: &mut Watch, job: &str, terminal: Option<Size>) -> Result<Session, Failure> {
    let mut services = stack.fetch_services()?;
    let service = services.extract_if(.., |row| row.service == job).next().unwrap_or_default();
    let mut session: Option<(String, Session)> = None;
    let started = Instant::now();
    let mut unblocked_at = started;
    let mut reported = String::new();
    loop {
        let mut rows: Vec<AllocationRow> = watch.rows(Topic::Allocations)?;
        rows.retain(|row| row.service.starts_with(&stack.key("")));
        let row = find_row(&rows, job)?;
        session = session.filter(|(id, _)| *id == row.id);
        let mut obstacle = startup::find_obstacle(row, &service, &rows);
        if startup::has_started(row) {
            let what = format!("{job} has started on {} without this terminal: {}", row.node, row.detail);
            let remedy = "`dunlin nodes` shows whether that node needs an upgrade";
            return session.map(|(_, session)| session).ok_or_else(|| Failure::new(Kind::Failed, what, remedy));
        }
        if session.is_none() && row.is_starting() {
            let operation = Some(Operation::Attach);
            let body = ExecBody { allocation: row.id.clone(), terminal, operation, ..ExecBody::default() };
            match stack.client.open_session(ExecCommand, &body) {
                Ok(opened) => session = Some((row.id.clone(), opened)),
                Err(failure) => obstacle = Some(failure.message().to_owned()),
            }
        }
        if started.elapsed() > startup::DEFAULT_TIMEOUT {
            return Err(Failure::failed(format!("the container has not started in time: {}", row.detail)));
        }
        match obstacle {
            Some(why) if unblocked_at.elapsed() > startup::PATIENCE => {
                return Err(Failure::failed(format!("the container does not start: {why}")));
            }
            Some(_) => {}
            None => unblocked_at = Instant::now(),
        }
        if row.reason.is_some() && row.reason() != Some(WaitCode::Claimable) && row.detail != reported {
            stack.report(&format!("waiting: {}", row.detail));
            reported.clone_from(&row.detail);
        }
        watch.wait(TICK)?;
    }
}

fn find_row<'a>(rows: &'a [AllocationRow], job: &str) -> Result<&'a AllocationRow, Failure> {
    newest(rows, &format!("{job}.1")).ok_or_else(|| Failure::failed(format!("{job} was removed before it finished")))
}

/// Waits for the result of a job whose output has ended.
fn wait_for_exit(watch: &mut Watch, job: &str) -> Result<u8, Failure> {
    loop {
        let rows: Vec<AllocationRow> = watch.rows(Topic::Allocations)?;
        let row = find_row(&rows, job)?;
        match exit_code(row).filter(|_| row.ended_ms.is_some()) {
            Some(code) if code == 0 || row.exit_code.is_some() => return Ok(u8::try_from(code).unwrap_or(1)),
            None if !row.is_lost() && !row.is_waiting() => watch.wait(TICK)?,
            Some(_) | None => return Err(Failure::failed(format!("{job} has no exit code: {}", row.detail))),
        };
    }
}

/// Sends a signal to a job's container.
fn forward(client: &Client, job: &str, signal: Signal) -> Result<(), Failure> {
    let all = containers::of_services(client, &[ServiceRow { service: job.to_owned(), ..ServiceRow::default() }])?;
    let container = all.iter().find(|it| it.is_running()).ok_or_else(|| Failure::failed("it does not run"))?;
    operation::call(client, container, Operation::Signal(signal.as_str().to_owned())).map(drop)
}

/// Removes a job. A failure is only a warning, because the command's own result matters more.
fn remove(client: &Client, job: &str) {
    let body = DropBody { service: job.to_owned(), ack: Ack::Default, timeout_ms: WRITE_TIMEOUT_MS };
    if let Err(failure) = client.send(RemoveService, &body, WRITE_TIMEOUT) {
        eprintln!("warning: cannot remove {job}: {}", failure.message());
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser as _;

    use super::*;
    use crate::args::compose::Verb;
    use crate::args::{Cli, Command};
    use crate::command::project;

    #[test]
    fn arguments_reach_the_container_unchanged() {
        let words = ["$HOME", "-e", "a: b # c", "\"'\\", "ü\u{85}\u{7f}\u{2028}😀\n\t", "", "true"];
        let line = ["dunlin", "compose", "run", "-e", "A=$B", "db"].into_iter().chain(words);
        let Command::Compose(compose) = Cli::try_parse_from(line).expect("arguments").command else { panic!() };
        let Verb::Run(args) = compose.verb else { panic!() };
        let name = ServiceName::new("db").expect("a name");
        let text = write_override(&name, &args, false, None).expect("a file") + "    image: i\n";
        let spec = project::parse("x", &text, &|_| None).expect("a project").services.remove(&name).expect("db").spec;
        assert_eq!(spec.workload.image().and_then(|image| image.command.clone()).expect("a command"), words);
        assert_eq!(spec.environment["A"], "$B");
    }
}
