//! The verbs that stop and start deployed services: `stop`, `start`, `restart` and `kill`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dunlin_api::session::Operation;
use dunlin_api::{
    Ack, AllocationRow, RestartBody, RestartServices, ServiceRow, StartBody, StartServices, StopBody, StopServices,
    Topic, WrittenBody,
};

use super::stack::{Stack, WRITE_TIMEOUT, WRITE_TIMEOUT_MS, confirm, is_over, origin, short_name};
use super::startup::{self, Goal};
use super::{containers, operation};
use crate::args::compose::{Readiness, Restart};
use crate::command::restart::edits;
use crate::command::wait::warn_of_unfinished_first_starts;
use crate::command::watch::{TICK, Watch};
use crate::failure::{Failure, Kind};

pub(super) fn stop(stack: &Stack<'_>, timeout: Option<u32>) -> Result<(), Failure> {
    stop_in_order(stack, without_one_offs(stack, stack.fetch_active()?), timeout)
}

pub(super) fn kill(stack: &Stack<'_>, signal: &str) -> Result<(), Failure> {
    let services = without_one_offs(stack, stack.fetch_active()?);
    if matches!(signal.to_uppercase().as_str(), "SIGKILL" | "KILL" | "9") {
        return stop_together(stack, &services, Some(0));
    }
    let mut running = containers::of_services(stack.client, &services)?;
    running.retain(|container| container.is_running());
    if running.is_empty() {
        eprintln!("warning: no container runs");
    }
    for container in running {
        operation::call(stack.client, &container, Operation::Signal(signal.to_owned()))?;
        stack.report(&format!("sent {signal} to {}", container.name()));
    }
    Ok(())
}

pub(super) fn start(stack: &Stack<'_>, readiness: &Readiness) -> Result<(), Failure> {
    let mut services = without_one_offs(stack, stack.fetch_active()?);
    let absent = stack.named.iter().find(|name| services.iter().all(|row| short_name(row) != *name));
    if absent.is_some() || services.is_empty() {
        let name = absent.unwrap_or(&stack.name);
        return Err(Failure::new(Kind::Failed, format!("{name} has no container to start"), "dunlin up -d"));
    }
    let all = stack.fetch_services()?;
    while let Some(first) =
        all.iter().find(|row| !keys_of(&services).contains(&row.service) && is_needed_by(row, &services))
    {
        services.push(first.clone());
    }
    let written = resume(stack, &services)?;
    startup::wait(stack, &keys_of(&services), &written, Goal { readiness, ..Goal::STARTED })
}

pub(super) fn restart(stack: &Stack<'_>, args: &Restart) -> Result<(), Failure> {
    let mut services = without_one_offs(stack, stack.fetch_active()?);
    // A job runs again only if it is named.
    services.retain(|row| !is_job(row) || !stack.named.is_empty());
    if services.is_empty() {
        eprintln!("warning: no container to restart");
        return Ok(());
    }
    if !args.keep_files {
        edits::refuse_edited(stack.client, &keys_of(&services))?;
    }
    // Only a stop takes a grace period of its own.
    if args.stop.timeout.is_some() {
        stop_in_order(stack, services.clone(), args.stop.timeout)?;
    }
    let is_stopped =
        |row: &&ServiceRow| row.stopped_replicas.is_some() || (args.stop.timeout.is_some() && !is_over(row));
    let (stopped, running): (Vec<_>, Vec<_>) = services.iter().partition(is_stopped);
    let written = send_start(stack, keys_of(stopped))?.and(send_restart(stack, keys_of(running.iter().copied()))?);
    startup::wait(stack, &keys_of(running), &written, Goal { is_update: true, ..Goal::STARTED })?;
    startup::wait(stack, &keys_of(&services), &written, Goal::STARTED)
}

/// Starts those of these services that are stopped or have exited. A finished job runs again only if it is named.
pub(super) fn resume(stack: &Stack<'_>, services: &[ServiceRow]) -> Result<WrittenBody, Failure> {
    let (stopped, others): (Vec<_>, Vec<_>) = services.iter().cloned().partition(|row| row.stopped_replicas.is_some());
    let mut ended = list_ended(stack, &others)?;
    ended.extend(keys_of(
        others.iter().filter(|row| is_over(row) && stack.named.iter().any(|name| name == origin(row))),
    ));
    Ok(send_start(stack, keys_of(&stopped))?.and(send_restart(stack, ended)?))
}

/// The services among these, except jobs, whose containers have all exited and are not restarted.
pub(super) fn list_ended(stack: &Stack<'_>, services: &[ServiceRow]) -> Result<Vec<String>, Failure> {
    let all = containers::of_services(stack.client, services)?;
    let has_ended = |row: &&ServiceRow| {
        let mut own = all.iter().filter(|container| container.service.service == row.service).peekable();
        own.peek().is_some() && own.all(|container| container.allocation.as_ref().is_some_and(AllocationRow::has_ended))
    };
    Ok(keys_of(services.iter().filter(|row| !is_job(row)).filter(has_ended)))
}

fn send_start(stack: &Stack<'_>, services: Vec<String>) -> Result<WrittenBody, Failure> {
    if services.is_empty() {
        return Ok(WrittenBody::default());
    }
    let body = StartBody { services, ack: Ack::Default, timeout_ms: WRITE_TIMEOUT_MS };
    let written = confirm(stack.client.send(StartServices, &body, WRITE_TIMEOUT)?)?;
    stack.report(&format!("starting {}", body.services.join(", ")));
    Ok(written)
}

pub(super) fn send_restart(stack: &Stack<'_>, services: Vec<String>) -> Result<WrittenBody, Failure> {
    order_restart(stack, services, false)
}

/// Gives services new containers. A stopped service gets its own when it starts.
pub(super) fn send_recreate(stack: &Stack<'_>, services: Vec<String>) -> Result<WrittenBody, Failure> {
    order_restart(stack, services, true)
}

fn order_restart(stack: &Stack<'_>, services: Vec<String>, recreate: bool) -> Result<WrittenBody, Failure> {
    if services.is_empty() {
        return Ok(WrittenBody::default());
    }
    let body = RestartBody { services, recreate, ack: Ack::Default, timeout_ms: WRITE_TIMEOUT_MS };
    let restarted = stack.client.send(RestartServices, &body, WRITE_TIMEOUT)?;
    let verb = if recreate { "recreating" } else { "restarting" };
    stack.report(&format!("{verb} {}", restarted.services.join(", ")));
    confirm(restarted.written)
}

/// Stops services, each only after those that depend on it.
pub(super) fn stop_in_order(stack: &Stack<'_>, mut left: Vec<ServiceRow>, timeout: Option<u32>) -> Result<(), Failure> {
    while !left.is_empty() {
        let (later, mut next): (Vec<_>, Vec<_>) = left.iter().cloned().partition(|row| is_needed_by(row, &left));
        left = later;
        // Services that were deployed one by one can depend on each other.
        if next.is_empty() {
            next.append(&mut left);
        }
        stop_together(stack, &next, timeout)?;
    }
    Ok(())
}

/// Stops services, and waits until their containers have exited.
fn stop_together(stack: &Stack<'_>, services: &[ServiceRow], timeout: Option<u32>) -> Result<(), Failure> {
    let services = keys_of(services.iter().filter(|row| !is_over(row)));
    if services.is_empty() {
        return Ok(());
    }
    warn_of_unfinished_first_starts(stack.client, &stack.name, |service| services.iter().any(|key| key == service));
    let grace_ms = timeout.map(|seconds| seconds.saturating_mul(1_000));
    let body = StopBody { services, grace_ms, ack: Ack::Default, timeout_ms: WRITE_TIMEOUT_MS };
    let written = confirm(stack.client.send(StopServices, &body, WRITE_TIMEOUT)?)?;
    let until = Instant::now() + startup::DEFAULT_TIMEOUT + Duration::from_secs(timeout.unwrap_or(0).into());
    let mut watch = Watch::new(stack.client, &[Topic::Allocations], Some(written.hlc)).with_names(&body.services);
    loop {
        let mut rows: Vec<AllocationRow> = watch.rows(Topic::Allocations)?;
        rows.retain(|row| body.services.contains(&row.service) && !row.has_ended());
        let Some(left) = rows.iter().find(|row| !row.is_lost()) else {
            for node in rows.iter().map(|row| &row.node).collect::<BTreeSet<_>>() {
                eprintln!("warning: {node} is down; if it still runs a container, it stops that when it is back");
            }
            stack.report(&format!("stopped {}", body.services.join(", ")));
            return Ok(());
        };
        if Instant::now() > until {
            let what = format!("{} has not stopped on {}", left.replica, left.node);
            return Err(Failure::new(Kind::TimedOut, what, format!("dunlin ps {} shows why", left.service)));
        }
        watch.wait(TICK)?;
    }
}

/// Leaves out the jobs of `run`, unless the user has named one by its own name.
fn without_one_offs(stack: &Stack<'_>, mut services: Vec<ServiceRow>) -> Vec<ServiceRow> {
    services.retain(|row| row.run_of.is_none() || stack.named.iter().any(|name| name == short_name(row)));
    services
}

fn is_needed_by(row: &ServiceRow, others: &[ServiceRow]) -> bool {
    others.iter().any(|other| other.depends_on.iter().any(|name| name == short_name(row)))
}

pub(super) fn is_job(row: &ServiceRow) -> bool {
    row.is_job() || row.is_cron()
}

pub(super) fn keys_of<'a>(services: impl IntoIterator<Item = &'a ServiceRow>) -> Vec<String> {
    services.into_iter().map(|row| row.service.clone()).collect()
}
