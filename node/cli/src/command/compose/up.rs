//! `dunlin compose up`: deploys some or all services of a project, and leaves the others alone.

use std::collections::BTreeSet;
use std::process::ExitCode;

use dunlin_api::{Ack, DeployServices, DeployServicesBody, ScaleBody, ScaleService, ServiceRow, WrittenBody};
use dunlin_compose::Outline;
use dunlin_core::query::ServiceState;
use dunlin_gossip::model::{RestartCondition, ServiceName};

use super::stack::{
    Selection, Stack, WRITE_TIMEOUT, WRITE_TIMEOUT_MS, confirm, list_owners, no_such_service, short_name,
};
use super::startup::{self, Goal};
use super::{down, foreground, power};
use crate::args::compose::{Progress, Up};
use crate::args::{BuildFlags, StackSource};
use crate::command::pulls::{self, Marks};
use crate::command::{CommandResult, locations};
use crate::failure::Failure;

pub(super) fn run(stack: &Stack<'_>, args: &Up) -> CommandResult {
    let files = stack.files()?;
    files.input.print_notice();
    let mut selection = stack.select(!args.no_deps)?;
    let is_named = |service: &str| list_owners(service).any(|owner| stack.named.iter().any(|name| name == owner));
    // The steps of `pre_start` belong to their service, so `--no-deps` does not skip them.
    selection.chosen.extend(selection.project.services.keys().filter(|name| is_named(name.as_str())).cloned());
    apply_options(&mut selection, &files.outline, args)?;
    let keys: Vec<String> = selection.chosen.iter().map(|name| stack.key(name)).collect();
    let mut before = stack.fetch_services()?;
    before.retain(|row| keys.contains(&row.service));
    let source = StackSource {
        pull: args.pull,
        replace: args.replace,
        switch_data: args.switch_data.clone(),
        ..StackSource::default()
    };
    let written = if args.no_recreate {
        let written = start_or_deploy(stack, selection, &before, args.builds, &source)?;
        scale(stack, &args.scale)?.unwrap_or(written)
    } else {
        let ended = power::list_ended(stack, &before)?;
        // A deploy keeps the size of a service that autoscales.
        let pins: Vec<String> = args.scale.iter().filter(|pair| is_autoscaled(&selection, pair)).cloned().collect();
        let must_recreate = |row: &ServiceRow| {
            let is_named = stack.named.is_empty() || is_named(short_name(row));
            !row.is_cron() && if is_named { args.force_recreate } else { args.always_recreate_deps }
        };
        // The deploy starts stopped services and retries failed jobs. A later order would interrupt those runs.
        let is_started_by_deploy = |row: &ServiceRow| row.stopped_replicas.is_some() || is_failed_job(row);
        let stopped = before.iter().filter(|row| must_recreate(row) && row.stopped_replicas.is_some());
        power::send_recreate(stack, power::keys_of(stopped))?;
        // An order before the deploy would run the job as the old file has it, so the deploy replaces its container.
        let failed = before.iter().filter(|row| must_recreate(row) && is_failed_job(row));
        let failed = failed.filter_map(|row| ServiceName::new(short_name(row)).ok()).collect();
        let written = deploy(stack, selection, args.builds, &source, failed)?;
        scale(stack, &pins)?;
        // The result of an earlier run must not pass for a new one.
        let is_asked_for = |row: &ServiceRow| {
            let mut named = stack.named.iter().chain(&args.attached.exit_code_from);
            row.state() == Some(ServiceState::Complete) && named.any(|name| name == short_name(row))
        };
        before.retain(|row| written.revisions.get(&row.service) == Some(&row.revision));
        let (forced, mut others): (Vec<_>, Vec<_>) =
            before.iter().partition(|row| must_recreate(row) && !is_started_by_deploy(row));
        others.retain(|row| is_asked_for(row) || ended.contains(&row.service));
        let recreated = power::send_recreate(stack, power::keys_of(forced))?;
        let restarted = power::send_restart(stack, power::keys_of(others))?;
        let revisions = recreated.revisions.clone().into_iter().chain(restarted.revisions.clone()).collect();
        let restarted = WrittenBody { revisions, ..recreated.and(restarted) };
        let revisions = written.revisions.clone().into_iter().chain(restarted.revisions.clone()).collect();
        WrittenBody { revisions, ..written.and(restarted) }
    };
    let orphans = stack.fetch_orphans()?;
    if args.remove_orphans {
        down::remove(stack, &orphans)?;
    } else if !orphans.is_empty() {
        eprintln!("warning: not in the file: {}; --remove-orphans removes them", power::keys_of(&orphans).join(", "));
    }
    let goal = Goal { readiness: &args.readiness, is_update: !args.no_recreate, shows_pulls: !args.quiet_pull };
    let wait = || startup::wait(stack, &keys, &written, goal);
    if !args.detach && !args.readiness.wait {
        return foreground::run(stack, &keys, &args.attached, wait);
    }
    wait()?;
    if stack.choice.progress != Progress::Quiet {
        stack.report(&format!("started {}", keys.join(", ")));
        locations::print_urls(stack.client, &keys.iter().map(String::as_str).collect());
    }
    Ok(ExitCode::SUCCESS)
}

fn is_failed_job(row: &ServiceRow) -> bool {
    row.is_job() && row.state() == Some(ServiceState::Failed)
}

/// Parses a value of `--scale`.
fn parse_scale(pair: &str) -> Result<(&str, u32), Failure> {
    let parsed = pair.split_once('=').and_then(|(name, count)| Some((name, count.parse().ok()?)));
    parsed.ok_or_else(|| Failure::usage(format!("--scale {pair}"), "write SERVICE=N"))
}

/// True if a value of `--scale` names a service that follows its load.
fn is_autoscaled(selection: &Selection, pair: &str) -> bool {
    let Ok((name, _)) = parse_scale(pair) else { return false };
    selection.project.services.iter().any(|(it, service)| it.as_str() == name && service.spec.autoscale.is_some())
}

/// Applies `--scale` to deployed services, and returns the last write.
fn scale(stack: &Stack<'_>, pairs: &[String]) -> Result<Option<WrittenBody>, Failure> {
    let mut last = None;
    for pair in pairs {
        let (name, replicas) = parse_scale(pair)?;
        let body = ScaleBody { service: stack.key(name), replicas, ack: Ack::Default, timeout_ms: WRITE_TIMEOUT_MS };
        last = Some(confirm(stack.client.send(ScaleService, &body, WRITE_TIMEOUT)?)?);
    }
    Ok(last)
}

fn apply_options(selection: &mut Selection, outline: &Outline, args: &Up) -> Result<(), Failure> {
    let Selection { project, chosen } = selection;
    let attached = &args.attached;
    let mut named = attached.attach.iter().chain(&attached.no_attach).chain(&attached.exit_code_from);
    if let Some(name) = named.find(|name| chosen.iter().all(|chosen| chosen.as_str() != *name)) {
        return Err(no_such_service(name));
    }
    // Unlike a deploy, `up` returns a scaled service to the file's number.
    project.without_count.clear();
    for pair in &args.scale {
        let (name, count) = parse_scale(pair)?;
        let found = project.services.iter_mut().find(|(it, _)| it.as_str() == name && chosen.contains(*it));
        let (_, service) = found.ok_or_else(|| no_such_service(name))?;
        let scaled = service.mode.with_count(count);
        service.mode = scaled.ok_or_else(|| Failure::failed(format!("{name} is global, and cannot be scaled")))?;
    }
    for (name, service) in &mut project.services {
        // By default dunlin restarts a process, or a server that crashes, which would run a test a second time.
        let stated = &outline.document["services"][name.as_str()];
        if foreground::aborts(attached) && stated["restart"].is_null() && stated["deploy"]["restart_policy"].is_null() {
            service.spec.restart.condition = RestartCondition::None;
            service.spec.restarts_only_server = false;
        }
    }
    pulls::apply_flag(project, args.pull);
    Ok(())
}

/// Deploys the chosen services that the cluster lacks, and starts the `deployed` ones as they are.
pub(super) fn start_or_deploy(
    stack: &Stack<'_>,
    mut selection: Selection,
    deployed: &[ServiceRow],
    flags: BuildFlags,
    source: &StackSource,
) -> Result<WrittenBody, Failure> {
    selection.chosen.retain(|name| deployed.iter().all(|row| short_name(row) != name.as_str()));
    let resumed = power::resume(stack, deployed)?;
    if selection.chosen.is_empty() { Ok(resumed) } else { deploy(stack, selection, flags, source, BTreeSet::new()) }
}

fn deploy(
    stack: &Stack<'_>,
    mut selection: Selection,
    flags: BuildFlags,
    source: &StackSource,
    recreate_failed: BTreeSet<ServiceName>,
) -> Result<WrittenBody, Failure> {
    let marks = Marks::find(stack.client, &stack.name)?;
    let pulled = marks.apply(&mut selection.project);
    let only = selection.chosen.clone();
    let mut body = DeployServicesBody { only, project: stack.prepare(selection, flags, source)? };
    body.project.options.recreate_failed = recreate_failed;
    body.project.required_pulls.extend(pulled.iter().cloned());
    let written = stack.client.send(DeployServices, &body, WRITE_TIMEOUT)?;
    marks.clear(pulled.intersection(&body.only));
    confirm(written)
}
