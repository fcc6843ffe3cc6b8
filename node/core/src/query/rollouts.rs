//! The rows of rollouts: their progress, what blocks them, and the revisions available for a rollback.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{
    Allocation, Canary, Failure, FailureAction, Phase, Promotion, ReplicaKey, RevisionId, ServiceKey, Slot, UpdateOrder,
};
use dunlin_gossip::time::{Duration, Instant, millis};
use dunlin_gossip::wire::RecordId;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::behind::blocking_replica;
use super::miss::reasons;
use super::{RevisionState, RolloutState, ServiceState, done, wanted, workload_text};
use crate::engine::Node;
use crate::rollout;
use crate::rollout::dependency;
use crate::text::{node_name, replica_text};
use crate::view::InForce;

/// A service's rollout.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RolloutRow {
    /// `stack/service`.
    pub service: String,
    /// `done`, `updating`, `canary` (the first ones wait to be promoted), `paused`, `failed`, `rolling-back` or
    /// `rolled-back`.
    pub state: String,
    /// The revision in force.
    pub revision: String,
    /// The last deployed revision. It differs from `revision` after an automatic rollback.
    pub asked: String,
    /// The write of that revision; null while a deploy waits to be merged with a concurrent scaling or restart.
    pub written: Option<WriteRow>,
    /// The previous revision, if known.
    pub from: Option<String>,
    /// Slots that are ready or have exited successfully at the revision in force. For a job, the succeeded slots.
    pub updated: usize,
    /// The desired number of slots.
    pub replicas: usize,
    /// How many slots update at a time; 0 means all.
    pub parallelism: u32,
    /// `stop-first` or `start-first`.
    pub order: String,
    /// `retry`, `pause`, `continue` or `rollback`.
    pub on_failure: String,
    /// How long after the last slot became ready a failure still counts (milliseconds); 0 if failures never count.
    pub monitor_ms: u64,
    /// The time by which all slots were ready (milliseconds since 1970, by their nodes' clocks). Null unless `state` is
    /// `done` and failures count.
    pub ready_since_ms: Option<u64>,
    /// The number of canaries.
    pub canaries: u32,
    /// What blocks the rollout and what to do about it; empty if nothing does.
    pub detail: String,
    /// The failures in this attempt.
    pub failures: Vec<FailureRow>,
    /// The known revisions, newest first.
    pub revisions: Vec<RevisionRow>,
}

/// The last write of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct WriteRow {
    /// Its stamp.
    pub hlc: u64,
    /// The user who requested it; empty if the node wrote it by itself.
    pub author: String,
    /// The name of the node that accepted it.
    pub node: String,
}

/// A replica that failed its new revision.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct FailureRow {
    /// `stack/service.slot`.
    pub replica: String,
    /// The revision that it failed.
    pub revision: String,
    /// The name of the node on which it failed.
    pub node: String,
    /// Why it failed.
    pub reason: String,
    /// When (milliseconds since 1970).
    pub at_ms: u64,
}

/// A revision of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct RevisionRow {
    /// Its id, which `dunlin rollback --to` takes.
    pub revision: String,
    /// `in-force`, `failed` or `kept`.
    pub state: String,
    /// When it was deployed or replaced (milliseconds since 1970).
    pub at_ms: u64,
    /// The command or the image.
    pub workload: String,
    /// The digest of its image, if it has one.
    pub digest: Option<String>,
}

/// The rollouts of all services in force.
#[must_use]
pub fn rollouts(node: &Node) -> Vec<RolloutRow> {
    node.view().services().iter().map(|(key, current)| row(node, key, current)).collect()
}

/// True if this node expects no owner for a replica, so that updates and drains need not wait for it.
#[must_use]
pub fn is_unplaceable(node: &Node, replica: &ReplicaKey, now: Instant) -> bool {
    node.scheduler.is_unplaceable(replica, now)
}

pub(super) fn row(node: &Node, key: &ServiceKey, current: &InForce) -> RolloutRow {
    let view = node.view();
    let policy = view.update_policy(key);
    let asked = view.last_written(key).map_or(current.revision, |(asked, _)| asked);
    let register = view.rollout(key).map(|(_, rollout)| rollout);
    let order = register.filter(|rollout| rollout.of == asked);
    let is_job = current.service.mode.job().is_some() && current.service.mode.cron().is_none();
    let new: BTreeSet<Slot> = if is_job {
        // A job's slots are not ready once they finish, so count finish records.
        view.finished(key).filter(|end| end.succeeded).map(|end| end.replica.slot).collect()
    } else {
        let new = view.of_service(key).filter(|(.., alloc)| alloc.revision == current.revision);
        // An allocation that exited successfully does not restart, and counts as updated.
        let is_well = |at, alloc: &Allocation| (alloc.is_updated() && view.is_up(at)) || alloc.phase == Phase::Exited;
        let exited = view.list_ends(key).filter(|end| end.succeeded).map(|end| end.replica.slot);
        new.filter(|(at, _, alloc)| is_well(*at, alloc)).map(|(.., alloc)| alloc.replica.slot).chain(exited).collect()
    };
    let wanted = wanted(node, key, current);
    let updated = wanted.iter().filter(|replica| new.contains(&replica.slot)).count();
    let end = done(node, key, current, wanted.len()).filter(|_| is_job);
    let is_done = if is_job { end == Some(ServiceState::Complete) } else { updated == wanted.len() };
    let is_back = asked != current.revision;
    let halted = rollout::halt_reason(node.view(), key);
    let is_paused = register.is_some_and(|rollout| rollout.paused);
    let canary = order.filter(|order| order.from.is_some() && !order.promoted && !order.undo && !is_back);
    let canary = canary.and_then(|order| order.policy.canary).filter(|canary| canaries_wait(canary, updated, &wanted));
    let state = if is_back && is_done {
        RolloutState::RolledBack
    } else if is_paused {
        RolloutState::Paused
    } else if halted.is_some() || end == Some(ServiceState::Failed) {
        RolloutState::Failed
    } else if is_back {
        RolloutState::RollingBack
    } else if is_done {
        RolloutState::Done
    } else if canary.is_some() {
        RolloutState::Canary
    } else {
        RolloutState::Updating
    };
    let failures: Vec<FailureRow> = view.failures(key, asked).map(|failed| failure(node, failed)).collect();
    let is_updating = state == RolloutState::Updating;
    let first = is_updating.then(|| first_unplaced(node, key, current)).flatten();
    let waits = first.and_then(|first| describe_unplaced(node, &first, current, &reasons(node, &first, current)));
    let waits = waits.or_else(|| is_updating.then(|| failed_replica(node, key, current)).flatten());
    let waits = waits.or_else(|| is_updating.then(|| blocking_replica(node, key, current)).flatten());
    let others = is_updating.then(|| dependency::waits(view, key)).flatten().map(|why| why.to_string());
    let detail = others.or(waits).unwrap_or_else(|| detail(key, state, &failures, halted, canary));
    // A failure after the monitor period is an ordinary crash.
    let is_way = !is_job && order.is_some_and(|order| order.from.is_some());
    let monitor = if is_way && policy.on_failure != FailureAction::Retry { policy.monitor } else { Duration::ZERO };
    RolloutRow {
        service: key.to_string(),
        state: state.to_string(),
        revision: current.revision.to_string(),
        asked: asked.to_string(),
        written: last_write(node, key),
        from: order.and_then(|order| order.from).map(|from| from.to_string()),
        updated,
        replicas: wanted.len(),
        parallelism: policy.parallelism,
        order: policy.order.as_str().into(),
        on_failure: policy.on_failure.as_str().into(),
        monitor_ms: millis(monitor),
        ready_since_ms: (state == RolloutState::Done && !monitor.is_zero())
            .then(|| ready_since(node, key, current))
            .flatten(),
        canaries: register.and_then(|rollout| rollout.policy.canary).map_or(0, |canary| canary.count),
        detail,
        failures,
        revisions: revisions(node, key, current, asked),
    }
}

fn last_write(node: &Node, key: &ServiceKey) -> Option<WriteRow> {
    let record = node.gossip().state().value(&RecordId::service(key)).filter(|_| !node.awaits_merge(key))?;
    let author = record.requester().to_string();
    Some(WriteRow { hlc: record.hlc().0, author, node: node_name(node.view(), record.author()?.node) })
}

/// Names a replica of the revision in force that has crashed, turned unhealthy or failed permanently, with the reason.
fn failed_replica(node: &Node, key: &ServiceKey, current: &InForce) -> Option<String> {
    let view = node.view();
    if current.service.mode.job().is_some() {
        return None;
    }
    let mut claims =
        view.of_service(key).filter(|(at, _, alloc)| alloc.revision == current.revision && view.is_up(*at));
    let (_, _, down) = claims.find(|(_, _, alloc)| {
        let has_fallen = alloc.ready_once || alloc.restarts > 0;
        let has_regressed = alloc.awaits_image_check && alloc.image_check_failure().is_some();
        alloc.phase == Phase::Failed || (alloc.phase.is_live() && (has_regressed || (has_fallen && !alloc.ready)))
    })?;
    let replica = replica_text(node.view(), &down.replica);
    if let Some(why) = down.image_check_failure().filter(|_| down.ready) {
        return Some(alloc::format!("{replica} is unhealthy, unlike its previous version: {why}"));
    }
    let why = &down.detail;
    Some(if down.phase == Phase::Failed {
        let remedy = alloc::format!("deploy a fix, or restart the service: dunlin restart {key}");
        alloc::format!("{replica} failed and will not restart: {why}; {remedy}")
    } else if down.ready_once {
        alloc::format!("{replica} is no longer ready: {why}")
    } else {
        alloc::format!("{replica} exited before it was ready: {why}")
    })
}

/// The time by which all ready allocations were ready. The newest record's stamp gives it, because a node writes the
/// record whenever readiness changes.
fn ready_since(node: &Node, key: &ServiceKey, current: &InForce) -> Option<u64> {
    let ready = node.view().of_service(key).filter(|(_, _, alloc)| alloc.ready && alloc.revision == current.revision);
    let said = ready.filter_map(|(at, id, _)| node.gossip().state().value(&RecordId::allocation(at, id)));
    said.map(|record| record.hlc().wall().0).max()
}

/// These services, plus those that restart with them because of `restart: true` in `depends_on`.
#[must_use]
pub fn with_followers(node: &Node, services: BTreeSet<ServiceKey>) -> BTreeSet<ServiceKey> {
    let mut open: Vec<ServiceKey> = services.iter().cloned().collect();
    let mut all = services;
    while let Some(key) = open.pop() {
        let follows = |(_, current): &(&ServiceKey, &InForce)| {
            let mut after = current.service.spec.depends_on.iter();
            after.any(|first| first.service == key.service && first.revision.is_some())
        };
        for (follower, _) in node.view().services_of(&key.stack).filter(follows) {
            if all.insert(follower.clone()) {
                open.push(follower.clone());
            }
        }
    }
    all
}

/// The number of replicas that a service should have. For a global service this includes all live replicas, because a
/// suspect node is not a candidate but its replica is still ready.
pub(super) fn count_wanted(node: &Node, key: &ServiceKey, current: &InForce, live: &[&Allocation]) -> usize {
    let mode = current.service.mode;
    match mode.count() {
        Some(_) if mode.cron().is_some() => node.view().open_runs(key).count(),
        Some(count) => usize::try_from(count).unwrap_or(usize::MAX),
        None => {
            let wanted = wanted(node, key, current).into_iter().map(|replica| replica.slot);
            wanted.chain(live.iter().map(|alloc| alloc.replica.slot)).collect::<BTreeSet<Slot>>().len()
        }
    }
}

/// Describes what blocks a rollout, and what to do about it.
fn detail(
    key: &ServiceKey,
    state: RolloutState,
    failures: &[FailureRow],
    halted: Option<String>,
    canary: Option<Canary>,
) -> String {
    let told = failures.first().map(|f| alloc::format!("{} failed on {}: {}", f.replica, f.node, f.reason));
    match state {
        RolloutState::RolledBack | RolloutState::RollingBack => {
            let why = told.unwrap_or_default();
            alloc::format!("{why}; deploy a fix, or retry with: dunlin rollout resume {key}")
        }
        RolloutState::Paused => alloc::format!("paused by hand; continue with: dunlin rollout resume {key}"),
        RolloutState::Failed => match halted {
            Some(why) => {
                alloc::format!("{why}; dunlin rollout resume {key} tries again, dunlin rollback {key} goes back")
            }
            // A failed job has no halted rollout.
            None => alloc::format!("dunlin ps and dunlin logs {key} show why; deploy again to retry it"),
        },
        RolloutState::Canary => match canary.map(|canary| canary.promotion) {
            Some(Promotion::ByHealth(wait)) => {
                alloc::format!("the others follow once the canaries have been ready for {} s", wait.as_secs())
            }
            Some(Promotion::ByHand) | None => {
                alloc::format!("if they are good: dunlin rollout promote {key}; else: dunlin rollback {key}")
            }
        },
        RolloutState::Done | RolloutState::Updating => String::new(),
    }
}

/// The first replica that needs a node for the new revision. The later slots wait for it.
pub(super) fn first_unplaced(node: &Node, key: &ServiceKey, current: &InForce) -> Option<ReplicaKey> {
    let view = node.view();
    if current.service.mode.job().is_some() {
        return None;
    }
    let starts_first = view.update_policy(key).order == UpdateOrder::StartFirst;
    let seeks = |replica: &ReplicaKey| {
        !view.is_taken(replica, current.revision) || (starts_first && view.is_superseded(replica, current.revision))
    };
    wanted(node, key, current).into_iter().find(seeks)
}

/// Describes why the replica `first` finds no node, or no room beside its old run. None if `reasons` is empty.
pub(super) fn describe_unplaced(
    node: &Node,
    first: &ReplicaKey,
    current: &InForce,
    reasons: &[String],
) -> Option<String> {
    let text = replica_text(node.view(), first);
    let reasons = reasons.join("; ");
    let why = if node.view().is_taken(first, current.revision) {
        alloc::format!("{text} has no room beside the old one: {reasons}; make room, or let the old one stop first")
    } else {
        alloc::format!("{text} waits: {reasons}")
    };
    (!reasons.is_empty()).then_some(why)
}

fn canaries_wait(canary: &Canary, updated: usize, wanted: &[ReplicaKey]) -> bool {
    let count = usize::try_from(canary.count).unwrap_or(usize::MAX);
    updated >= count && count < wanted.len()
}

fn failure(node: &Node, failure: &Failure) -> FailureRow {
    FailureRow {
        replica: replica_text(node.view(), &failure.replica),
        revision: failure.revision.to_string(),
        node: node_name(node.view(), failure.node),
        reason: failure.reason.clone(),
        at_ms: failure.at.0,
    }
}

fn revisions(node: &Node, key: &ServiceKey, current: &InForce, asked: RevisionId) -> Vec<RevisionRow> {
    let view = node.view();
    let row = |revision: RevisionId, at_ms, spec| RevisionRow {
        revision: revision.to_string(),
        state: if revision == current.revision {
            RevisionState::InForce
        } else if view.failures(key, revision).next().is_some() {
            RevisionState::Failed
        } else {
            RevisionState::Kept
        }
        .to_string(),
        at_ms,
        workload: workload_text(spec),
        digest: crate::images::digest(spec).map(ToString::to_string),
    };
    let others = view.kept(key).filter(|(revision, _)| *revision != asked);
    let mut rows: Vec<RevisionRow> =
        others.map(|(revision, kept)| row(revision, kept.hlc.wall().0, &kept.service.spec)).collect();
    rows.sort_by_key(|row| core::cmp::Reverse(row.at_ms));
    if let Some((_, service)) = view.last_written(key) {
        rows.insert(0, row(asked, current.hlc.wall().0, &service.spec));
    }
    rows
}
