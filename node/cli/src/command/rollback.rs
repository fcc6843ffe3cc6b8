//! `dunlin rollback`: returns a service or a stack to an earlier version, and a stack's data with it.

use std::io::{IsTerminal as _, stdin};
use std::process::ExitCode;
use std::time::{Duration, Instant};

use dunlin_api::{
    ListServices, ListUpdates, OrderRollout, PreviewRollback, RollbackBody, RollbackPreview, RollbackStatus,
    RolloutBody, RolloutWord, StartRollback, UpdatePoints, UpdateRow, WrittenBody,
};
use dunlin_core::query::ServiceState;
use dunlin_gossip::hlc::Hlc;

use super::volume_copy::READ_TIMEOUT;
use super::volume_history::format_both_times;
use super::wait::{Deadline, StackWait};
use super::{CommandResult, input, write};
use crate::args::Rollback;
use crate::client::Client;
use crate::failure::{Failure, Kind};
use crate::render::table::{Table, cell};
use crate::render::{self, progress};

/// The pause between two looks at a rollback with data.
const POLL: Duration = Duration::from_millis(250);

pub(super) fn run(client: &Client, args: &Rollback) -> CommandResult {
    let Some(stack) = find_stack(client, args)? else { return roll_back_service(client, args) };
    let updates = client.get(ListUpdates { stack: stack.to_owned() })?;
    if args.list {
        if args.json { render::json(&updates) } else { print_updates(&updates) }?;
        return Ok(ExitCode::SUCCESS);
    }

    let is_running = updates.last().is_some_and(|last| last.rollback() == Some(RollbackStatus::Running));
    let mut written = WrittenBody::default();
    if is_running && args.with_data && args.to.is_none() {
        eprintln!("{stack} is being rolled back already");
        if args.json {
            render::json(&written)?;
        }
    } else {
        written = order(client, stack, args)?;
    }
    if args.with_data {
        let done = await_data(&client.at_least(Some(written.hlc)), stack, write::timeout(&args.durability))?;
        eprintln!("the data is back; undo this with: dunlin rollback {stack} --with-data --to {}", cell(&done.id));
        // The write has only stopped the services, at their later revisions.
        written.revisions.clear();
    }
    if args.wait {
        let services = client
            .get(ListServices)?
            .into_iter()
            .filter(|row| row.state() != Some(ServiceState::Stopped))
            .map(|row| row.service);
        let services: Vec<String> = services.filter(|name| name.starts_with(&format!("{stack}/"))).collect();
        await_services(client, &written, &services, args)?;
    }
    Ok(write::code(&written))
}

/// The stack that the arguments name. A service with the same name wins, unless a flag needs a stack.
fn find_stack<'a>(client: &Client, args: &'a Rollback) -> Result<Option<&'a str>, Failure> {
    let name = args.service.as_str();
    let needs_stack = args.with_data || args.list;
    match name.split_once('/') {
        Some((stack, "")) => Ok(Some(stack)),
        Some((stack, _)) if needs_stack => {
            Err(Failure::usage("--with-data and --list need a whole stack", format!("write {stack} instead of {name}")))
        }
        Some(_) => Ok(None),
        None if needs_stack => Ok(Some(name)),
        None => {
            let rows = client.get(ListServices)?;
            let (stacks, services): (Vec<_>, Vec<_>) =
                rows.iter().filter_map(|row| row.service.split_once('/')).unzip();
            Ok((stacks.contains(&name) && !services.contains(&name)).then_some(name))
        }
    }
}

fn roll_back_service(client: &Client, args: &Rollback) -> CommandResult {
    let Rollback { service, durability, .. } = args;
    let body = RolloutBody {
        service: service.clone(),
        order: RolloutWord::Undo { to: args.to.clone() },
        ack: write::ack(durability)?,
        timeout_ms: write::timeout_ms(durability),
    };
    let written = client.send(OrderRollout, &body, write::timeout(durability))?;
    let code = write::report(&written, &format!("{service}: rolling back"), args.json)?;
    if args.wait {
        await_services(client, &written, &Vec::from_iter(written.revisions.keys().cloned()), args)?;
    } else if !args.json {
        eprintln!("watch it with: dunlin rollout status {service}");
    }
    Ok(code)
}

/// Shows the effects of a stack's rollback, asks if data goes back, and sends the order.
fn order(client: &Client, stack: &str, args: &Rollback) -> Result<WrittenBody, Failure> {
    let Rollback { with_data, ref durability, .. } = *args;
    let ack = write::ack(durability)?;
    let request = PreviewRollback { stack: stack.to_owned(), update: args.to.clone(), with_data };
    let preview = client.call(request, READ_TIMEOUT)?;
    for line in describe(stack, &preview) {
        eprintln!("{}", cell(&line));
    }
    if with_data && !args.yes {
        if !stdin().is_terminal() {
            return Err(Failure::usage("this takes writes out of the data", "add --yes to roll back"));
        }
        input::confirm("Roll back?")?;
    }

    let timeout_ms = write::timeout_ms(durability);
    let body = RollbackBody { stack: stack.to_owned(), update: preview.update.id, with_data, ack, timeout_ms };
    let written = client.send(StartRollback, &body, READ_TIMEOUT)?;
    write::print_result(&written, &format!("{stack}: rolling back"), args.json)?;
    Ok(written)
}

fn describe(stack: &str, preview: &RollbackPreview) -> Vec<String> {
    let UpdateRow { id, at_ms, summary, .. } = &preview.update;
    let mut lines = vec![format!("{stack} returns to before update {id} ({summary}, {} ago)", render::age(*at_ms))];
    lines.extend(preview.images.iter().map(|(service, image)| format!("  {service} runs {image} again")));
    lines.extend(preview.changed.iter().map(|it| format!("  {} changes {}", it.service, it.fields.join(", "))));
    lines.extend(preview.notes.iter().map(|note| format!("  {note}")));
    lines.extend(preview.stopped.iter().map(|service| format!("  {service} is stopped")));
    for (volume, at) in &preview.data {
        lines.push(format!("  {volume} drops {} of writes, since {}", render::age(*at), format_both_times(*at)));
    }
    lines.extend(
        preview.other_stacks.iter().map(|other| format!("  stack {other} shares some data, so it restarts too")),
    );
    lines.extend(preview.warnings.iter().map(|warning| format!("warning: {warning}")));
    if !preview.data.is_empty() {
        lines.push("the stack stops meanwhile, and its present data becomes a point of history".to_owned());
    } else if has_points(&preview.update) {
        lines.push("note: the data stays as it is; --with-data returns it too".to_owned());
    }
    lines
}

/// Waits for the end of a stack's last rollback. The cluster goes on without this command.
fn await_data(client: &Client, stack: &str, timeout: Duration) -> Result<UpdateRow, Failure> {
    let began = Instant::now();
    let watch = || {
        loop {
            std::thread::sleep(POLL);
            let updates = match client.get(ListUpdates { stack: stack.to_owned() }) {
                Err(_) if began.elapsed() < timeout => continue,
                result => result?,
            };
            let last = updates.into_iter().rfind(|update| update.rollback.is_some());
            let last = last.ok_or_else(|| Failure::failed(format!("stack {stack} was removed")))?;
            if let Some(why) = &last.error {
                let remedy = "repeat this command; the stack stays stopped, and some of its data may be back";
                return Err(Failure::new(Kind::Failed, cell(&format!("the rollback has failed: {why}")), remedy));
            }
            if last.rollback() == Some(RollbackStatus::Done) {
                return Ok(last);
            }
            if began.elapsed() >= timeout {
                let remedy = "see `dunlin problems`; if the data's host stays down, run `dunlin volume promote NAME`";
                return Err(Failure::new(Kind::TimedOut, format!("{stack} is still being rolled back"), remedy));
            }
        }
    };
    progress::with_progress(|| format!("restoring {stack}; if it stalls, see `dunlin problems`"), watch)
}

fn await_services(client: &Client, written: &WrittenBody, services: &[String], args: &Rollback) -> Result<(), Failure> {
    for wait in StackWait::for_restart(client, written.hlc, services)? {
        wait.wait(client, written, &mut Deadline::of_flag(&args.durability))?;
    }
    Ok(())
}

fn has_points(update: &UpdateRow) -> bool {
    matches!(update.points(), Some(UpdatePoints::Saving | UpdatePoints::Kept))
}

fn print_updates(updates: &[UpdateRow]) -> Result<(), Failure> {
    let mut table = Table::new(&["UPDATE", "AGE", "POINT", "CHANGE"]);
    for row in updates {
        let change: Vec<&str> =
            [&row.summary].into_iter().chain(&row.rollback).chain(&row.error).map(String::as_str).collect();
        let point = row.point_error.as_ref().map_or_else(|| row.points.clone(), |why| format!("missed: {why}"));
        table.row(vec![cell(&row.id), render::age(row.at_ms), cell(&point), cell(&change.join(": "))]);
    }
    table.print("no deploy has changed this stack")
}

/// Says after the wait for a deploy whether its update lacks a point, and how to undo one that has failed.
pub(super) fn print_advice(client: &Client, stack: &str, written: &WrittenBody, has_failed: bool) {
    let mut updates = match client.get(ListUpdates { stack: stack.to_owned() }) {
        Ok(updates) => updates,
        Err(failure) => {
            return eprintln!("warning: cannot tell whether this update has a point: {}", failure.message());
        }
    };
    let Some(last) = updates.pop() else { return };
    let is_of_write = !written.changed.is_empty() || last.at_ms >= Hlc(written.hlc).wall().0;
    if last.rollback.is_some() || !is_of_write {
        return;
    }
    if let Some(why) = &last.point_error {
        eprintln!("note: this update has no point, so a rollback cannot return its data: {}", cell(why));
    }
    if !has_failed {
        return;
    }

    let scope = |update: &UpdateRow| if has_points(update) { " --with-data" } else { "/" };
    if let Some(first) = updates.iter().find(|update| last.failing_since.as_ref() == Some(&update.id)) {
        let id = cell(&first.id);
        eprintln!("{stack} was not working after update {id} either ({} ago)", render::age(first.at_ms));
        eprintln!("return to before that with: dunlin rollback {stack}{} --to {id}", scope(first));
    } else {
        eprintln!("undo this update with: dunlin rollback {stack}{}", scope(&last));
    }
}
