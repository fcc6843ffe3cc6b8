//! Finds the problems of a service's replicas, and merges equal ones into one row.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, ExitKind, Phase, RefusalReason, ReplicaKey, RevisionId, ServiceKey, SlotResult,
};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::RecordId;

use super::loss::find_cause_of_wait;
use super::{ProblemRow, count_of};
use crate::allocation::ending::{describe_past_wait, exit_code_in, is_lease_stop};
use crate::contract::{ProblemReason, WaitReason};
use crate::engine::Node;
use crate::journal::Crashes;
use crate::query::SubjectKind;
use crate::query::allocations::Waiting;
use crate::text::{self, RESTART_SHOWN, RUN_ONCE_HINT, node_name, replica_text};
use crate::view::{InForce, View};

/// A crash is listed for this long, so that the row does not flicker if the replica runs a few seconds between crashes.
const CRASH_SHOWN: Duration = Duration::from_secs(60);
/// A replica that has never been ready counts as slow after this long (a guess).
const SLOW_START: Duration = Duration::from_secs(300);

/// The allocation whose log explains a problem.
#[derive(Clone, Copy)]
pub(super) struct Log {
    pub(super) id: AllocId,
    pub(super) is_gone: bool,
}

/// The problem of one replica.
struct Case<'a> {
    reason: ProblemReason,
    replica: &'a ReplicaKey,
    since: Option<Wall>,
    caused_by: Option<String>,
    source: Source<'a>,
}

/// The record that shows a problem.
enum Source<'a> {
    /// An allocation, and the text that describes its problem.
    Allocation(NodeId, AllocId, &'a Allocation, &'a str),
    End(&'a SlotResult),
    Waiting(&'a Waiting),
}

/// One row for each kind of problem that replicas of the service have. `wanted` is the desired number of replicas.
pub(super) fn problems(
    node: &Node,
    key: &ServiceKey,
    current: &InForce,
    waiting: &[Waiting],
    wanted: usize,
    wall: Wall,
) -> Vec<ProblemRow> {
    let view = node.view();
    let placed = view.of_service(key).filter_map(|(at, id, alloc)| of_allocation(node, current, at, id, alloc, wall));
    let half_made = view.of_service(key).filter_map(|(at, id, alloc)| of_first_start(node, at, id, alloc, wall));
    let ended = failed_slots(node, key, current).into_iter().map(|end| Case {
        reason: ProblemReason::JobFailed,
        replica: &end.replica,
        since: Some(end.at),
        caused_by: None,
        source: Source::End(end),
    });
    let is_unlisted = |end: &&SlotResult| !view.of_replica(&end.replica).any(|(at, ..)| view.is_up(at));
    let failed = view.list_ends(key).filter(|end| !end.succeeded).filter(is_unlisted).map(|end| Case {
        reason: ProblemReason::ReplicaFailed,
        replica: &end.replica,
        since: Some(end.at),
        caused_by: None,
        source: Source::End(end),
    });
    let has_failed = waiting.first().is_some_and(|first| has_start_failures(node, key, first.current.revision));
    let unplaced = waiting.iter().filter_map(|waiting| of_waiting(node, waiting, has_failed));
    // The first replica stays the example, so that the row changes rarely.
    let mut groups: BTreeMap<usize, (Case<'_>, usize)> = BTreeMap::new();
    for case in placed.chain(half_made).chain(ended).chain(failed).chain(unplaced) {
        let since = case.since;
        let has_own_cause = case.caused_by.is_none();
        let (example, count) = groups.entry(case.reason.rank()).or_insert((case, 0));
        example.since = example.since.into_iter().chain(since).min();
        if has_own_cause {
            example.caused_by = None;
        }
        *count += 1;
    }
    groups.into_values().map(|(example, count)| row(node, &example, count, wanted)).collect()
}

fn of_allocation<'a>(
    node: &'a Node,
    current: &InForce,
    at: NodeId,
    id: AllocId,
    alloc: &'a Allocation,
    wall: Wall,
) -> Option<Case<'a>> {
    let view = node.view();
    let image_failure = alloc.image_check_failure();
    let is_well = alloc.ready && alloc.restarts == 0 && image_failure.is_none();
    if is_well || !view.is_up(at) || view.finish(&alloc.replica).is_some() {
        return None;
    }
    let written = || node.gossip().state().value(&RecordId::allocation(at, id)).map(|record| record.hlc().wall());
    let is_down = !alloc.ready && alloc.restarts > 0 && !alloc.detail.is_empty() && !is_lease_stop(&alloc.detail);
    let crashes = node.journal.crashes(id).filter(|crashes| is_down || wall < crashes.last.plus(shown_for(crashes)));
    // Without a journal entry, the crashes happened before this agent started.
    let count = crashes.map_or(if is_down { alloc.restarts } else { 0 }, |crashes| crashes.count);
    let (reason, since, why) = match alloc.phase {
        Phase::Failed if is_superseded(view, alloc) => return None,
        Phase::Failed if alloc.revision == current.revision && current.service.mode.job().is_none() => {
            (ProblemReason::ReplicaFailed, written(), alloc.detail.as_str())
        }
        Phase::Failed | Phase::Exited | Phase::Stopping => return None,
        Phase::Unhealthy if count < 2 => (ProblemReason::Unhealthy, written(), alloc.detail.as_str()),
        _ if count < 2
            && let Some(why) = image_failure =>
        {
            (ProblemReason::Unhealthy, written(), why)
        }
        // A reboot restarts every replica, and is no fault of theirs.
        _ if count == 1 && alloc.ready && crashes.is_some_and(|crashes| is_from_reboot(alloc, crashes)) => return None,
        _ if count > 0 => {
            let is_loop = count > 1 || (!alloc.ready_once && alloc.restarts > 1);
            let since = if alloc.ready_once { crashes.map(|c| c.first).or_else(written) } else { Some(alloc.since) };
            let known = [crashes.map(|c| &c.detail), Some(&alloc.detail), alloc.last_exit.as_ref().map(|e| &e.detail)];
            let why = known.into_iter().flatten().find(|why| !why.is_empty()).unwrap_or(&alloc.detail);
            (if is_loop { ProblemReason::CrashLoop } else { ProblemReason::Crashed }, since, why.as_str())
        }
        // The record is written at the end of a pull too, so the time of the pull does not count.
        _ if !alloc.ready_once && !alloc.is_pulling() && written().unwrap_or(alloc.since).plus(SLOW_START) <= wall => {
            (ProblemReason::SlowStart, Some(alloc.since), alloc.detail.as_str())
        }
        _ => {
            let exit = alloc.last_exit.as_ref().filter(|exit| exit.kind != ExitKind::Unobserved)?;
            let is_recent = wall < exit.at.plus(RESTART_SHOWN) && current.service.mode.job().is_none();
            (ProblemReason::Restarted, Some(is_recent.then_some(exit.at)?), exit.detail.as_str())
        }
    };
    Some(Case {
        reason,
        replica: &alloc.replica,
        since,
        caused_by: None,
        source: Source::Allocation(at, id, alloc, why),
    })
}

/// True if a later claim has taken over the replica, as it does when the allocation's host is lost.
fn is_superseded(view: &View, alloc: &Allocation) -> bool {
    view.of_replica(&alloc.replica).any(|(at, _, other)| other.epoch > alloc.epoch && view.is_up(at))
}

/// The problem of a first start that has failed. Only the next start shows whether it has written anything.
fn of_first_start<'a>(node: &Node, at: NodeId, id: AllocId, alloc: &'a Allocation, wall: Wall) -> Option<Case<'a>> {
    let failure = alloc.first_start.as_ref()?.failure.as_ref()?;
    let is_known = matches!(alloc.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy | Phase::Failed);
    (is_known && node.view().is_up(at) && wall < failure.at.plus(RESTART_SHOWN)).then(|| Case {
        reason: ProblemReason::FirstStartFailed,
        replica: &alloc.replica,
        since: Some(failure.at),
        caused_by: None,
        source: Source::Allocation(at, id, alloc, &failure.detail),
    })
}

/// How long a series of crashes stays listed after its last one. A slow loop must not end between two crashes.
fn shown_for(crashes: &Crashes) -> Duration {
    let length = Duration::from_millis(crashes.last.0.saturating_sub(crashes.first.0));
    let mean_gap = length.checked_div(crashes.count.saturating_sub(1)).unwrap_or_default();
    CRASH_SHOWN + 2 * mean_gap
}

/// True if a replica's last run ended while its agent was away, and not because its engine failed.
fn is_from_reboot(alloc: &Allocation, crashes: &Crashes) -> bool {
    alloc.last_exit.as_ref().is_some_and(|exit| exit.kind == ExitKind::Unobserved && exit.detail == crashes.detail)
}

/// The failed slots of a job. For a cron service only the last run with results counts, so a success clears them.
fn failed_slots<'a>(node: &'a Node, key: &ServiceKey, current: &InForce) -> Vec<&'a SlotResult> {
    let view = node.view();
    if view.tally(key).failed == 0 {
        return Vec::new();
    }
    let mut ends: Vec<&SlotResult> = match current.service.mode.cron() {
        Some(_) => view.last_runs(key).into_iter().next().map(|(_, ends)| ends).unwrap_or_default(),
        None => view.finished(key).collect(),
    };
    ends.retain(|end| !end.succeeded);
    ends
}

/// True if a revision of the service has failed on some node recently.
fn has_start_failures(node: &Node, key: &ServiceKey, revision: RevisionId) -> bool {
    let mut refusals = node.view().refusals_of(key).flat_map(|(_, by)| by.values());
    refusals.any(|refusal| {
        refusal.revision == revision
            && matches!(
                refusal.reason,
                RefusalReason::StartFailed(_) | RefusalReason::RestartsExhausted | RefusalReason::NeverReady
            )
    })
}

fn of_waiting<'a>(node: &Node, waiting: &'a Waiting, has_failed: bool) -> Option<Case<'a>> {
    let reason = match waiting.reason {
        WaitReason::Claimable | WaitReason::FirstWave | WaitReason::Dependency { has_failed: false, .. } => {
            return None;
        }
        WaitReason::NoNodeFits { .. } if has_failed => ProblemReason::StartFailed,
        WaitReason::NoNodeFits { .. }
        | WaitReason::Dependency { .. }
        | WaitReason::NoVoters
        | WaitReason::NoMajority { .. }
        | WaitReason::VotersRemoved { .. }
        | WaitReason::LeaseRefused { .. } => ProblemReason::Unplaced,
    };
    // A replica has waited since its deploy, unless it lost its node or was refused later.
    let view = node.view();
    let replica = &waiting.replica;
    let lost = view.of_replica(replica).filter_map(|(at, ..)| node.journal.absent_since(at)).max();
    let refusals =
        view.refusals(replica).filter_map(|(by, _)| node.gossip().state().value(&RecordId::refusal(by, replica)));
    let refused = refusals.map(|record| record.hlc().wall()).min();
    let since = [Some(waiting.current.hlc.wall()), lost, refused].into_iter().flatten().max();
    let caused_by = if has_failed { None } else { find_cause_of_wait(node, waiting) };
    Some(Case { reason, replica, since, caused_by, source: Source::Waiting(waiting) })
}

/// The newest allocation of a replica that ran this revision.
pub(super) fn find_log(node: &Node, replica: &ReplicaKey, revision: RevisionId) -> Option<Log> {
    let current = node.view().of_replica(replica).filter(|(.., alloc)| alloc.revision == revision);
    let current = current.map(|(_, id, alloc)| (alloc.epoch, Log { id, is_gone: false }));
    let past = node.past.iter().filter(|past| past.revision == revision && past.replica == *replica);
    let past = past.map(|past| (past.epoch, Log { id: past.id(), is_gone: true }));
    past.chain(current).max_by_key(|(epoch, _)| *epoch).map(|(_, log)| log)
}

fn row(node: &Node, example: &Case<'_>, count: usize, wanted: usize) -> ProblemRow {
    let view = node.view();
    let replica = replica_text(node.view(), example.replica);
    let (at, log, why, exit_code, restarts) = match example.source {
        Source::Allocation(at, id, alloc, why) => {
            let why = if why == alloc.detail { why } else { describe_past_wait(why) };
            let text = if why.is_empty() { format!("its phase is {}", alloc.phase.as_str()) } else { why.to_string() };
            (Some(at), Some(Log { id, is_gone: false }), text, exit_code_in(why), alloc.restarts)
        }
        Source::End(end) => {
            (Some(end.node), find_log(node, &end.replica, end.revision), end.detail.clone(), end.code, 0)
        }
        Source::Waiting(waiting) => {
            let log = find_log(node, &waiting.replica, waiting.current.revision);
            (None, log.filter(|_| example.reason == ProblemReason::StartFailed), waiting.reason.to_string(), None, 0)
        }
    };
    let remedy = match log {
        Some(Log { is_gone: false, .. }) => format!("dunlin logs {replica}"),
        Some(Log { is_gone: true, .. }) => format!("dunlin logs --previous {replica}"),
        None if at.is_some() => format!("dunlin ps {}", example.replica.service),
        None => format!("dunlin explain {replica}"),
    };
    let host_fault = at.and_then(|at| view.fault_for(at, &example.replica.service));
    let cause = host_fault.map(|fault| format!("; {fault}")).unwrap_or_default();
    let exit = match example.source {
        Source::Allocation(_, _, alloc, _) => alloc.last_exit.as_ref(),
        Source::End(_) | Source::Waiting(_) => None,
    };
    let keeps_succeeding = exit.is_some_and(|exit| exit.kind == ExitKind::RepeatedSuccess);
    let hint = if keeps_succeeding { format!("; {RUN_ONCE_HINT}") } else { String::new() };
    let text = match exit.filter(|_| example.reason == ProblemReason::Restarted) {
        Some(exit) => {
            let others = if count > 1 { format!("; {} more restarted too", count - 1) } else { String::new() };
            format!("{replica} {}{others}{hint}", text::restarts(restarts, exit.at, &why))
        }
        None => format!("{}: {why}{cause}{hint}", describe(&example.reason, count, wanted)),
    };
    ProblemRow {
        count,
        replica: Some(replica),
        caused_by: example.caused_by.clone(),
        node: at.map(|at| node_name(view, at)),
        remedy,
        since_ms: example.since.map(|since| since.0),
        exit_code,
        restarts,
        allocation: log.map(|log| log.id.to_string()),
        previous: log.is_some_and(|log| log.is_gone),
        ..ProblemRow::new(&example.reason, SubjectKind::Service, example.replica.service.to_string(), text)
    }
}

/// Says how many replicas have a problem: `2 of 3 replicas keep restarting`.
fn describe(reason: &ProblemReason, count: usize, wanted: usize) -> String {
    let (one, many) = match reason {
        ProblemReason::CrashLoop => ("keeps restarting", "keep restarting"),
        ProblemReason::Crashed => ("has crashed", "have crashed"),
        ProblemReason::Unhealthy => ("is unhealthy", "are unhealthy"),
        ProblemReason::StartFailed => ("cannot start", "cannot start"),
        ProblemReason::Unplaced => ("has no node", "have no node"),
        ProblemReason::FirstStartFailed => {
            ("may have half-made data after a failed first start", "may have half-made data after a failed first start")
        }
        ProblemReason::SlowStart => ("is still not ready", "are still not ready"),
        _ => ("has failed", "have failed"),
    };
    let verb = if count == 1 { one } else { many };
    if wanted > count {
        format!("{count} of {wanted} replicas {verb}")
    } else {
        format!("{} {verb}", count_of(count, "replica"))
    }
}
