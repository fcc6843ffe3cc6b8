//! The verbs that stop and start deployed services: `stop`, `start`, `restart`, `kill` and `down`.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dunlin_api::session::Operation;
use dunlin_api::{
    Ack, AllocationRow, DropBody, ListVolumes, RemoveBody, RemoveService, RemoveStack, RestartBody, RestartServices,
    ServiceRow, StartBody, StartServices, StopBody, StopServices, Topic, VolumeRow, WrittenBody,
};
use dunlin_gossip::model::VolumeName;

use super::stack::{Stack, WRITE_TIMEOUT, WRITE_TIMEOUT_MS, confirm, origin, short_name};
use super::{containers, operation, startup};
use crate::args::compose::{Down, Readiness, Restart};
use crate::command::output::has_ended;
use crate::command::restart::edits;
use crate::command::volume;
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
    let is_deployed = |name: &&String| services.iter().any(|row| short_name(row) == *name);
    if let Some(name) =
        stack.named.iter().find(|name| !is_deployed(name)).or(services.is_empty().then_some(&stack.name))
    {
        return Err(Failure::new(Kind::Failed, format!("{name} has no container to start"), "dunlin up -d"));
    }
    let all = stack.fetch_services()?;
    while let Some(first) =
        all.iter().find(|row| !keys_of(&services).contains(&row.service) && is_needed_by(row, &services))
    {
        services.push(first.clone());
    }
    let written = resume(stack, &services)?;
    startup::wait(stack, &keys_of(&services), &written, readiness, true)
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
    let written = send_start(stack, keys_of(stopped))?.and(send_restart(stack, keys_of(running))?);
    startup::wait(stack, &keys_of(&services), &written, &Readiness::default(), true)
}

pub(super) fn down(stack: &Stack<'_>, args: &Down) -> Result<(), Failure> {
    let mut services = stack.fetch_active()?;
    let orphans = stack.fetch_orphans()?;
    if args.remove_orphans {
        services.retain(|row| !keys_of(&orphans).contains(&row.service));
        services.extend(orphans);
    }
    stop_in_order(stack, services.clone(), args.stop.timeout)?;
    // Some programs write to an unnamed volume only as they stop, so the list is complete only now.
    let mut volumes = if args.volumes { stack.client.get(ListVolumes)? } else { Vec::new() };
    let mut left = stack.fetch_services()?;
    left.retain(|row| !services.iter().any(|removed| removed.service == row.service));
    if left.is_empty() && !services.is_empty() {
        let body = RemoveBody { stack: stack.name.clone(), ack: Ack::Default, timeout_ms: WRITE_TIMEOUT_MS };
        confirm(stack.client.send(RemoveStack, &body, WRITE_TIMEOUT)?)?;
        stack.report(&format!("removed stack {}", stack.name));
    } else {
        remove(stack, &services)?;
        if stack.named.is_empty() && !left.is_empty() {
            let remedy = "--profile and --remove-orphans include them";
            eprintln!("warning: still deployed: {}; {remedy}", keys_of(&left).join(", "));
        }
    }
    volumes.retain(|volume| is_removed_with(stack, volume, &services));
    let names: Vec<_> = volumes.iter().map(|row| (VolumeName(row.volume.clone()), row.node.clone())).collect();
    volume::remove_all(&names, WRITE_TIMEOUT, |name| volume::remove(stack.client, name, false))?;
    volumes.iter().for_each(volume::note_history);
    Ok(())
}

/// True if `down --volumes` deletes a volume. Folders stay, and so do volumes that the file no longer declares.
fn is_removed_with(stack: &Stack<'_>, volume: &VolumeRow, removed: &[ServiceRow]) -> bool {
    let outline = stack.files().ok().map(|files| &files.outline);
    let is_declared = outline.is_none_or(|outline| {
        let mut declared = outline.document["volumes"].as_object().into_iter().flatten();
        declared.any(|(key, it)| {
            let name = it["name"].as_str().map_or_else(|| format!("{}_{key}", stack.name), str::to_owned);
            name == volume.volume && matches!(it["external"], serde_json::Value::Null | serde_json::Value::Bool(false))
        })
    });
    let is_removed = |key: &String| removed.iter().any(|row| row.service == *key);
    // An unnamed volume without a service is one that a `down` has left, and Docker Compose no longer knows those.
    let is_mounted = !volume.mounted_by.is_empty();
    volume.stack.as_ref() == Some(&stack.name)
        && !VolumeName(volume.volume.clone()).is_folder()
        && volume.mounted_by.iter().all(is_removed)
        && if volume.created_for.is_some() { is_mounted } else { is_declared && (is_mounted || stack.named.is_empty()) }
}

/// Removes services one by one.
pub(super) fn remove(stack: &Stack<'_>, services: &[ServiceRow]) -> Result<(), Failure> {
    for row in services {
        let body = DropBody { service: row.service.clone(), ack: Ack::Default, timeout_ms: WRITE_TIMEOUT_MS };
        confirm(stack.client.send(RemoveService, &body, WRITE_TIMEOUT)?)?;
        stack.report(&format!("removed {}", row.service));
    }
    Ok(())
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
        own.peek().is_some() && own.all(|container| container.allocation.as_ref().is_some_and(has_ended))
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
    if services.is_empty() {
        return Ok(WrittenBody::default());
    }
    let body = RestartBody { services, ack: Ack::Default, timeout_ms: WRITE_TIMEOUT_MS };
    let restarted = stack.client.send(RestartServices, &body, WRITE_TIMEOUT)?;
    stack.report(&format!("restarting {}", restarted.services.join(", ")));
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
    let grace_ms = timeout.map(|seconds| seconds.saturating_mul(1_000));
    let body = StopBody { services, grace_ms, ack: Ack::Default, timeout_ms: WRITE_TIMEOUT_MS };
    let written = confirm(stack.client.send(StopServices, &body, WRITE_TIMEOUT)?)?;
    let until = Instant::now() + startup::DEFAULT_TIMEOUT + Duration::from_secs(timeout.unwrap_or(0).into());
    let mut watch = Watch::new(stack.client, &[Topic::Allocations], Some(written.hlc));
    loop {
        let mut rows: Vec<AllocationRow> = watch.rows(Topic::Allocations)?;
        rows.retain(|row| body.services.contains(&row.service) && !has_ended(row));
        let Some(left) = rows.iter().find(|row| row.phase != "lost") else {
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
    matches!(row.kind.as_str(), "job" | "global-job" | "cron")
}

/// True for a job that has finished.
fn is_over(row: &ServiceRow) -> bool {
    matches!(row.state.as_str(), "complete" | "failed")
}

pub(super) fn keys_of<'a>(services: impl IntoIterator<Item = &'a ServiceRow>) -> Vec<String> {
    services.into_iter().map(|row| row.service.clone()).collect()
}
