//! `dunlin compose up`: deploys some or all services of a project, and leaves the others alone.

use std::process::ExitCode;

use dunlin_api::{DeployServices, DeployServicesBody, PullPolicy, ServiceRow, WrittenBody};
use dunlin_gossip::model::{ContainerOption, RestartCondition, Workload};

use super::stack::{Selection, Stack, WRITE_TIMEOUT, confirm, no_such_service, short_name};
use super::{foreground, power, startup};
use crate::args::BuildFlags;
use crate::args::compose::{Progress, PullWhen, Up};
use crate::command::{CommandResult, locations};
use crate::failure::Failure;

pub(super) fn run(stack: &Stack<'_>, args: &Up) -> CommandResult {
    let mut selection = stack.select(!args.no_deps)?;
    apply_options(&mut selection, args)?;
    let keys: Vec<String> = selection.chosen.iter().map(|name| stack.key(name)).collect();
    let mut before = stack.fetch_services()?;
    before.retain(|row| keys.contains(&row.service));
    let written = if args.no_recreate {
        start_or_deploy(stack, selection, &before, args.builds)?
    } else {
        let ended = power::list_ended(stack, &before)?;
        let written = deploy(stack, selection, args.builds)?;
        let is_forced = |row: &ServiceRow| {
            let is_named = stack.named.is_empty() || stack.named.iter().any(|name| name == short_name(row));
            args.force_recreate && is_named && row.kind != "cron" && row.stopped_replicas.is_none()
        };
        before.retain(|row| written.revisions.get(&row.service) == Some(&row.revision));
        before.retain(|row| is_forced(row) || ended.contains(&row.service));
        let restarted = power::send_restart(stack, power::keys_of(&before))?;
        let revisions = written.revisions.clone().into_iter().chain(restarted.revisions.clone()).collect();
        WrittenBody { revisions, ..written.and(restarted) }
    };
    let orphans = stack.fetch_orphans()?;
    if args.remove_orphans {
        power::remove(stack, &orphans)?;
    } else if !orphans.is_empty() {
        eprintln!("warning: not in the file: {}; --remove-orphans removes them", power::keys_of(&orphans).join(", "));
    }
    let wait = || startup::wait(stack, &keys, &written, &args.readiness, !args.quiet_pull);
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

fn apply_options(Selection { project, chosen }: &mut Selection, args: &Up) -> Result<(), Failure> {
    let attached = &args.attached;
    let mut named = attached.attach.iter().chain(&attached.no_attach).chain(&attached.exit_code_from);
    if let Some(name) = named.find(|name| chosen.iter().all(|chosen| chosen.as_str() != *name)) {
        return Err(no_such_service(name));
    }
    // Unlike a deploy, `up` returns a scaled service to the file's number.
    project.without_count.clear();
    for pair in &args.scale {
        let parsed = pair.split_once('=').and_then(|(name, count)| Some((name, count.parse().ok()?)));
        let (name, count) = parsed.ok_or_else(|| Failure::usage(format!("--scale {pair}"), "write SERVICE=N"))?;
        let found = project.services.iter_mut().find(|(it, _)| it.as_str() == name && chosen.contains(*it));
        let (_, service) = found.ok_or_else(|| no_such_service(name))?;
        let scaled = service.mode.with_count(count);
        service.mode = scaled.ok_or_else(|| Failure::failed(format!("{name} is global, and cannot be scaled")))?;
    }
    for (name, service) in &mut project.services {
        if foreground::aborts(attached) {
            service.spec.restart.condition = RestartCondition::None;
        }
        let (Some(when), Workload::Docker(image)) = (args.pull, &mut service.spec.workload) else { continue };
        if image.may_pull() == (when == PullWhen::Never) {
            image.options.retain(|option| *option != ContainerOption::NeverPull);
            image.options.extend((when == PullWhen::Never).then_some(ContainerOption::NeverPull));
        }
        let policy = if when == PullWhen::Always { PullPolicy::Always } else { PullPolicy::Missing };
        project.pulls.insert(name.clone(), policy);
    }
    Ok(())
}

/// Deploys the chosen services that the cluster lacks, and starts the `deployed` ones as they are.
pub(super) fn start_or_deploy(
    stack: &Stack<'_>,
    mut selection: Selection,
    deployed: &[ServiceRow],
    flags: BuildFlags,
) -> Result<WrittenBody, Failure> {
    selection.chosen.retain(|name| deployed.iter().all(|row| short_name(row) != name.as_str()));
    let resumed = power::resume(stack, deployed)?;
    if selection.chosen.is_empty() { Ok(resumed) } else { deploy(stack, selection, flags) }
}

fn deploy(stack: &Stack<'_>, selection: Selection, flags: BuildFlags) -> Result<WrittenBody, Failure> {
    let only = selection.chosen.clone();
    let body = DeployServicesBody { only, project: stack.prepare(selection, flags)? };
    confirm(stack.client.send(DeployServices, &body, WRITE_TIMEOUT)?)
}
