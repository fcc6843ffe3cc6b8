//! Waits until containers have started, which is when `up -d`, `start` and `restart` return under Docker Compose.

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use dunlin_api::{AllocationRow, RolloutRow, ServiceRow, Topic, WrittenBody};
use dunlin_core::contract::WaitCode;
use dunlin_core::query::RolloutState;
use dunlin_gossip::model::{Phase, ServiceKind};

use super::foreground;
use super::stack::Stack;
use crate::args::compose::Readiness;
use crate::command::wait::{Deadline, StackWait, describe_pulls, is_failing};
use crate::command::watch::{TICK, Watch};
use crate::command::{last_lines, rollout};
use crate::failure::{Failure, Kind};
use crate::render::replica::{is_restarting, with_image_health};

/// How long a wait lasts without progress, unless `--wait-timeout` is given. A guess.
pub(super) const DEFAULT_TIMEOUT: Duration = Duration::from_secs(600);
/// How long an obstacle must last to end the wait. A guess: the cluster tries the other nodes meanwhile.
pub(super) const PATIENCE: Duration = Duration::from_secs(8);
/// The interval between two reports of what is missing.
const REPORT_INTERVAL: Duration = Duration::from_secs(3);

/// The state of one service.
#[derive(PartialEq, Eq, Debug)]
enum Startup {
    Done,
    /// It is on its way, for the reason in the text.
    Pending(String),
    /// It does not start unless something changes.
    Blocked(String),
}

/// The state that a command waits for.
#[derive(Clone, Copy)]
pub(super) struct Goal<'a> {
    pub(super) readiness: &'a Readiness,
    /// True if the services must reach their latest revisions. Otherwise an earlier rollback is no fault.
    pub(super) is_update: bool,
    pub(super) shows_pulls: bool,
}

impl Goal<'_> {
    /// All containers have started, at whichever revision is in force.
    pub(super) const STARTED: Self =
        Self { readiness: &Readiness { wait: false, wait_timeout: None }, is_update: false, shows_pulls: true };
}

/// Waits for the services of a write, until they have started or, with `--wait`, are ready.
pub(super) fn wait(
    stack: &Stack<'_>,
    services: &[String],
    written: &WrittenBody,
    goal: Goal<'_>,
) -> Result<(), Failure> {
    let readiness = goal.readiness;
    let within =
        readiness.wait_timeout.filter(|seconds| *seconds > 0).map(|seconds| Duration::from_secs(seconds.into()));
    let mut deadline = Deadline::new(within, DEFAULT_TIMEOUT);
    wait_until_started(stack, services, written.hlc, &mut deadline, goal)
        .inspect_err(|_| last_lines::show_services(stack.client, services.iter().cloned().collect()))?;
    if readiness.wait {
        for stack_wait in StackWait::for_restart(stack.client, written.hlc, services)? {
            stack_wait.giving_up_early().wait(stack.client, written, &mut deadline)?;
        }
    }
    Ok(())
}

fn wait_until_started(
    stack: &Stack<'_>,
    keys: &[String],
    hlc: u64,
    deadline: &mut Deadline,
    goal: Goal<'_>,
) -> Result<(), Failure> {
    let prefix = stack.key("");
    let mut watch = Watch::new(stack.client, &[Topic::Services, Topic::Rollouts, Topic::Allocations], Some(hlc))
        .with_names(std::slice::from_ref(&stack.name))
        .with_filter(move |row| row["service"].as_str().is_none_or(|service| service.starts_with(&prefix)));
    let started = Instant::now();
    let mut unblocked_at = started;
    let mut reported = (started, String::new());
    while !foreground::is_interrupted() {
        let services: Vec<ServiceRow> = watch.rows(Topic::Services)?;
        let rollouts: Vec<RolloutRow> = watch.rows(Topic::Rollouts)?;
        let mut rows: Vec<AllocationRow> = watch.rows(Topic::Allocations)?;
        rows.retain(|row| row.service.starts_with(&stack.key("")));
        deadline.observe(&rows, Instant::now());
        let pulls = if goal.shows_pulls { describe_pulls(&rows) } else { Vec::new() };
        let rows: Vec<AllocationRow> = rows.into_iter().map(with_image_health).collect();
        let mut pending = Vec::new();
        let mut blocked = Vec::new();
        for key in keys {
            let service = services.iter().find(|row| row.service == *key);
            let state = match service.zip(rollouts.iter().find(|row| row.service == *key)) {
                Some((service, rollout)) => judge(service, rollout, &rows, goal.is_update),
                None => Startup::Pending("this node does not have it yet".to_owned()),
            };
            match state {
                Startup::Done => {}
                Startup::Pending(why) => pending.push(format!("{key}: {why}")),
                Startup::Blocked(why) => blocked.push(format!("{key} does not start: {why}")),
            }
        }
        if blocked.is_empty() {
            if pending.is_empty() {
                let held = rollouts.iter().filter(|row| keys.contains(&row.service) && is_held(row));
                held.for_each(|row| eprintln!("warning: {}; see `dunlin rollout status`", rollout::line(row)));
                return Ok(());
            }
            unblocked_at = Instant::now();
        }
        let remedy = format!("`dunlin ps {}` shows more; the cluster keeps trying", stack.name);
        if unblocked_at.elapsed() > PATIENCE {
            return Err(Failure::new(Kind::Failed, blocked.join("\n"), remedy));
        }
        if deadline.has_passed(Duration::ZERO, Instant::now()) {
            return Err(Failure::new(
                Kind::TimedOut,
                format!("not started in time: {}", [blocked, pending].concat().join("; ")),
                remedy,
            ));
        }
        if reported.0.elapsed() > REPORT_INTERVAL && !pending.is_empty() {
            pending.extend(pulls);
            let line = pending.join("; ");
            if line != reported.1 {
                stack.report(&format!("waiting for {line}"));
            }
            reported = (Instant::now(), line);
        }
        watch.wait(TICK)?;
    }
    Ok(())
}

/// True if a rollout waits for an operator.
fn is_held(rollout: &RolloutRow) -> bool {
    matches!(rollout.state(), Some(RolloutState::Canary | RolloutState::Paused)) && rollout.updated < rollout.replicas
}

/// Judges a service by the rows of its stack.
fn judge(service: &ServiceRow, rollout: &RolloutRow, rows: &[AllocationRow], is_update: bool) -> Startup {
    if is_update && rollout::has_failed(rollout) {
        return Startup::Blocked(format!("its update is {}: {}", rollout.state, rollout.detail));
    }
    let revision = if is_update { &rollout.asked } else { &rollout.revision };
    let own: Vec<&AllocationRow> = rows.iter().filter(|row| row.service == service.service).collect();
    let current = own.iter().filter(|row| row.revision == *revision && has_started(row));
    let count = current.map(|row| &row.replica).collect::<BTreeSet<_>>().len();
    let wanted = if service.is_job() { service.replicas_wanted.min(1) } else { service.replicas_wanted };
    let has_surplus = own.iter().any(|row| row.phase() == Some(Phase::Stopping))
        || (service.kind() == Some(ServiceKind::Service) && count > wanted);
    if service.is_cron() || is_held(rollout) || (count >= wanted && !has_surplus) {
        return Startup::Done;
    }
    if let Some(why) = own.iter().find_map(|row| find_obstacle(row, service, rows)) {
        return Startup::Blocked(why);
    }
    // The update waits for a new container that does not become ready.
    if let Some(row) = own.iter().find(|row| row.revision == *revision && is_failing(row)) {
        return Startup::Blocked(format!("{}: {}", row.replica, row.detail));
    }
    let detail =
        own.iter().filter(|row| row.phase() != Some(Phase::Starting)).map(|row| &row.detail).find(|it| !it.is_empty());
    Startup::Pending(detail.cloned().unwrap_or_else(|| format!("{count} of {wanted} started")))
}

pub(super) fn has_started(row: &AllocationRow) -> bool {
    row.is_running() || row.has_ended() || is_restarting(row)
}

/// Why a replica will not get a node, or its new version, as things are. `rows` are those of its stack.
pub(super) fn find_obstacle(row: &AllocationRow, service: &ServiceRow, rows: &[AllocationRow]) -> Option<String> {
    let is_dependency =
        |other: &&AllocationRow| service.depends_on.iter().any(|name| other.service.rsplit('/').next() == Some(name));
    match row.reason() {
        // A container that stops may have the room or the port.
        Some(WaitCode::NoNodeFits) if rows.iter().all(|row| row.phase() != Some(Phase::Stopping)) => {
            Some(row.detail.clone())
        }
        Some(WaitCode::Dependency) => {
            let failing = rows.iter().filter(is_dependency).find(|row| is_failing(row))?;
            Some(format!(
                "its dependency {} is {}: {}",
                failing.replica,
                crate::render::replica::state(failing),
                failing.detail
            ))
        }
        _ => row.update_refused.then(|| row.detail.clone()),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use dunlin_api::read_lenient;
    use serde_json::{Value, json};

    use super::*;

    fn judge_web(rows: Value) -> Startup {
        let service = json!({"service": "s/web", "kind": "service", "replicas_wanted": 1, "depends_on": ["db"]});
        let rollout = json!({"state": "updating", "asked": "new"});
        judge(&read_lenient(&service), &read_lenient(&rollout), &read_lenient::<Vec<AllocationRow>>(&rows), true)
    }

    fn web(phase: &str, revision: &str) -> Value {
        json!({"service": "s/web", "replica": "s/web.1", "phase": phase, "revision": revision})
    }

    #[test]
    fn service_has_started_once_only_the_new_revision_runs() {
        assert_matches!(judge_web(json!([web("healthy", "old")])), Startup::Pending(_));
        assert_matches!(judge_web(json!([web("stopping", "old"), web("running", "new")])), Startup::Pending(_));
        assert_eq!(judge_web(json!([web("running", "new")])), Startup::Done);
    }

    #[test]
    fn earlier_rollback_fails_only_an_update() {
        let service = read_lenient(&json!({"service": "s/web", "kind": "service", "replicas_wanted": 1}));
        let rollout = read_lenient(&json!({"state": "rolled-back", "asked": "new", "revision": "old"}));
        let rows = [read_lenient(&web("running", "old"))];
        assert_eq!(judge(&service, &rollout, &rows, false), Startup::Done);
        assert_matches!(judge(&service, &rollout, &rows, true), Startup::Blocked(_));
    }

    #[test]
    fn dependent_is_blocked_only_by_a_dependency_that_fails() {
        let waiting = json!({"service": "s/web", "phase": "waiting", "reason": "dependency"});
        let with_db = |phase: &str| judge_web(json!([waiting, {"service": "s/db", "phase": phase}]));
        assert_matches!(with_db("running"), Startup::Pending(_));
        assert_matches!(with_db("unhealthy"), Startup::Blocked(_));
    }
}
