//! Rollouts as people see them: how far each is, what holds it up, and which revisions there are to go back to.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{
    Allocation, Canary, Failure, FailureAction, Phase, Promotion, ReplicaKey, RevisionId, ServiceKey, Slot, UpdateOrder,
};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::RecordId;
use schemars::JsonSchema;
use serde::Serialize;

use super::behind::holds_up;
use super::miss::reasons;
use super::{done, wanted, workload_text};
use crate::engine::Node;
use crate::rollout;
use crate::rollout::dependency;
use crate::text::{node_name, replica_text};
use crate::view::InForce;

/// A service's rollout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RolloutRow {
    /// `stack/service`.
    pub service: String,
    /// `done`, `updating`, `canary` (the first ones wait to be promoted), `paused`, `failed`, `rolling-back` or
    /// `rolled-back`.
    pub state: &'static str,
    /// The revision in force.
    pub revision: String,
    /// The one that was asked for; another one where that failed.
    pub asked: String,
    /// The write that asked for it; null while a deploy waits to be merged with a concurrent scaling or restart.
    pub written: Option<WriteRow>,
    /// The one before, as far as it is known.
    pub from: Option<String>,
    /// Slots that are ready at the revision in force, or ended there well for good; of a job, that have finished.
    pub updated: usize,
    /// Slots that there should be.
    pub replicas: usize,
    /// Slots that may be under way at a time; 0 means all.
    pub parallelism: u32,
    /// `stop-first` or `start-first`.
    pub order: &'static str,
    /// `retry`, `pause`, `continue` or `rollback`.
    pub on_failure: &'static str,
    /// For how long after the last slot was ready a failure counts (milliseconds); 0 where none does.
    pub monitor_ms: u64,
    /// Since when at the latest all slots have been ready (milliseconds since 1970, by their nodes' clocks); null
    /// unless `state` is `done` and failures count.
    pub ready_since_ms: Option<u64>,
    /// How many go first, and wait for the others.
    pub canaries: u32,
    /// What holds it up, and what to do about it; empty if nothing does.
    pub detail: String,
    /// What failed in this attempt.
    pub failures: Vec<FailureRow>,
    /// The revisions that there are, the newest first.
    pub revisions: Vec<RevisionRow>,
}

/// The last write of a service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct WriteRow {
    /// Its stamp.
    pub hlc: u64,
    /// The user who asked for it; empty if the node wrote it by itself.
    pub author: String,
    /// The name of the node that accepted it.
    pub node: String,
}

/// A replica that failed its new revision.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct FailureRow {
    /// `stack/service.slot`.
    pub replica: String,
    /// The revision that it failed.
    pub revision: String,
    /// The name of the node on which it failed.
    pub node: String,
    /// How.
    pub reason: String,
    /// When (milliseconds since 1970).
    pub at_ms: u64,
}

/// A revision of a service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct RevisionRow {
    /// Its id, which `dunlin rollback --to` takes.
    pub revision: String,
    /// `in-force`, `failed` or `kept`.
    pub state: &'static str,
    /// When it was asked for, or put aside (milliseconds since 1970).
    pub at_ms: u64,
    /// The command or the image.
    pub workload: String,
    /// The digest of its image, if it has one.
    pub digest: Option<String>,
}

/// The rollouts of all services in force.
#[must_use]
pub fn rollouts(node: &Node) -> Vec<RolloutRow> {
    node.view().services().iter().map(|(key, force)| row(node, key, force)).collect()
}

fn row(node: &Node, key: &ServiceKey, force: &InForce) -> RolloutRow {
    let view = node.view();
    let policy = view.update_policy(key);
    let asked = view.asked(key).map_or(force.revision, |(asked, _)| asked);
    let register = view.rollout(key).map(|(_, rollout)| rollout);
    let order = register.filter(|rollout| rollout.of == asked);
    let is_job = force.service.mode.job().is_some() && force.service.mode.cron().is_none();
    let new: BTreeSet<Slot> = if is_job {
        // What has finished is not ready any more.
        view.finished(key).filter(|end| end.succeeded).map(|end| end.replica.slot).collect()
    } else {
        let new = view.of_service(key).filter(|(.., alloc)| alloc.revision == force.revision);
        // What has ended well for good does not start again.
        let is_well = |at, alloc: &Allocation| (alloc.ready && view.stands(at)) || alloc.phase == Phase::Exited;
        new.filter(|(at, _, alloc)| is_well(*at, alloc)).map(|(.., alloc)| alloc.replica.slot).collect()
    };
    let wanted = wanted(node, key, force);
    let updated = wanted.iter().filter(|replica| new.contains(&replica.slot)).count();
    let end = done(node, key, force, wanted.len()).filter(|_| is_job);
    let is_done = if is_job { end == Some("complete") } else { updated == wanted.len() };
    let is_back = asked != force.revision;
    let halted = rollout::halted_by(node.view(), key);
    let is_paused = register.is_some_and(|rollout| rollout.paused);
    let canary = order.filter(|order| order.from.is_some() && !order.promoted && !order.undo && !is_back);
    let canary = canary.and_then(|order| order.policy.canary).filter(|canary| canaries_wait(canary, updated, &wanted));
    let state = match () {
        () if is_back && is_done => "rolled-back",
        () if is_paused => "paused",
        () if halted.is_some() || end == Some("failed") => "failed",
        () if is_back => "rolling-back",
        () if is_done => "done",
        () if canary.is_some() => "canary",
        () => "updating",
    };
    let failures: Vec<FailureRow> = view.failures(key, asked).map(|failed| failure(node, failed)).collect();
    let first = (state == "updating").then(|| seeking(node, key, force)).flatten();
    let waits = first.and_then(|first| without_room(node, &first, force, &reasons(node, &first, force)));
    let waits = waits.or_else(|| (state == "updating").then(|| fallen(node, key, force)).flatten());
    let waits = waits.or_else(|| (state == "updating").then(|| holds_up(node, key, force)).flatten());
    let others = (state == "updating").then(|| dependency::waits(view, key)).flatten().map(|why| why.to_string());
    let detail = others.or(waits).unwrap_or_else(|| detail(key, state, &failures, halted, canary));
    // What fails later than that is an ordinary end.
    let is_way = !is_job && order.is_some_and(|order| order.from.is_some());
    let monitor = if is_way && policy.on_failure != FailureAction::Retry { policy.monitor } else { Duration::ZERO };
    RolloutRow {
        service: key.to_string(),
        state,
        revision: force.revision.to_string(),
        asked: asked.to_string(),
        written: last_write(node, key),
        from: order.and_then(|order| order.from).map(|from| from.to_string()),
        updated,
        replicas: wanted.len(),
        parallelism: policy.parallelism,
        order: policy.order.as_str(),
        on_failure: policy.on_failure.as_str(),
        monitor_ms: u64::try_from(monitor.as_millis()).unwrap_or(u64::MAX),
        ready_since_ms: (state == "done" && !monitor.is_zero()).then(|| ready_since(node, key, force)).flatten(),
        canaries: register.and_then(|rollout| rollout.policy.canary).map_or(0, |canary| canary.count),
        detail,
        failures,
        revisions: revisions(node, key, force, asked),
    }
}

fn last_write(node: &Node, key: &ServiceKey) -> Option<WriteRow> {
    let record = node.gossip().state().value(&RecordId::service(key)).filter(|_| !node.awaits_merge(key))?;
    let author = record.asker().to_string();
    Some(WriteRow { hlc: record.hlc().0, author, node: node_name(node.view(), record.author()?.node) })
}

/// Names a replica of the revision in force that has crashed, turned unhealthy or failed for good, with the reason.
fn fallen(node: &Node, key: &ServiceKey, force: &InForce) -> Option<String> {
    let view = node.view();
    if force.service.mode.job().is_some() {
        return None;
    }
    let mut claims = view.of_service(key).filter(|(at, _, alloc)| alloc.revision == force.revision && view.stands(*at));
    let (_, _, down) = claims.find(|(_, _, alloc)| {
        let has_fallen = alloc.ready_once || alloc.restarts > 0;
        alloc.phase == Phase::Failed || (has_fallen && !alloc.ready && alloc.phase.is_live())
    })?;
    let (replica, why) = (replica_text(node.view(), &down.replica), &down.detail);
    Some(if down.phase == Phase::Failed {
        let remedy = alloc::format!("deploy a better one, or start all anew: dunlin restart {key}");
        alloc::format!("{replica} failed and is not started again: {why}; {remedy}")
    } else if down.ready_once {
        alloc::format!("{replica} was ready and is not any more: {why}")
    } else {
        alloc::format!("{replica} ended before it was ready: {why}")
    })
}

/// Since when at the latest all that is ready has been so: a node says at once when something of its own is not any
/// more, and when it is again.
fn ready_since(node: &Node, key: &ServiceKey, force: &InForce) -> Option<u64> {
    let ready = node.view().of_service(key).filter(|(_, _, alloc)| alloc.ready && alloc.revision == force.revision);
    let said = ready.filter_map(|(at, id, _)| node.gossip().state().value(&RecordId::allocation(at, id)));
    said.map(|record| record.hlc().wall().0).max()
}

/// These services, and those that begin anew with them, as `depends_on` of a Compose file can ask for.
#[must_use]
pub fn with_followers(node: &Node, services: BTreeSet<ServiceKey>) -> BTreeSet<ServiceKey> {
    let mut open: Vec<ServiceKey> = services.iter().cloned().collect();
    let mut all = services;
    while let Some(key) = open.pop() {
        let follows = |(_, force): &(&ServiceKey, &InForce)| {
            let mut after = force.service.spec.depends_on.iter();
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

/// How many replicas a service should have. Those of a global one count as long as they live: a suspect is no candidate
/// for new ones, and what it runs is ready all the same.
pub(super) fn count_wanted(node: &Node, key: &ServiceKey, force: &InForce, live: &[&Allocation]) -> usize {
    let mode = force.service.mode;
    match mode.count() {
        Some(_) if mode.cron().is_some() => node.view().open_runs(key).count(),
        Some(count) => usize::try_from(count).unwrap_or(usize::MAX),
        None => {
            let wanted = wanted(node, key, force).into_iter().map(|replica| replica.slot);
            wanted.chain(live.iter().map(|alloc| alloc.replica.slot)).collect::<BTreeSet<Slot>>().len()
        }
    }
}

/// What holds a rollout up, and what to do about it.
fn detail(
    key: &ServiceKey,
    state: &str,
    failures: &[FailureRow],
    halted: Option<String>,
    canary: Option<Canary>,
) -> String {
    let told = failures.first().map(|f| alloc::format!("{} failed on {}: {}", f.replica, f.node, f.reason));
    match state {
        "rolled-back" | "rolling-back" => {
            let why = told.unwrap_or_default();
            alloc::format!("{why}; deploy a better one, or try again with: dunlin rollout resume {key}")
        }
        "paused" => alloc::format!("paused by hand; go on with: dunlin rollout resume {key}"),
        "failed" => match halted {
            Some(why) => {
                alloc::format!("{why}; dunlin rollout resume {key} tries again, dunlin rollback {key} goes back")
            }
            // Of a job.
            None => alloc::format!("dunlin ps and dunlin logs {key} say why; the same deploy again tries it again"),
        },
        "canary" => match canary.map(|canary| canary.promotion) {
            Some(Promotion::ByHealth(wait)) => {
                alloc::format!("the others follow once these were ready for {} s", wait.as_secs())
            }
            Some(Promotion::ByHand) | None => {
                alloc::format!("if they are good: dunlin rollout promote {key}; else: dunlin rollback {key}")
            }
        },
        _ => String::new(),
    }
}

/// Which replica looks for a node for the new revision: the first one, for which those behind it wait.
pub(super) fn seeking(node: &Node, key: &ServiceKey, force: &InForce) -> Option<ReplicaKey> {
    let view = node.view();
    if force.service.mode.job().is_some() {
        return None;
    }
    let starts_first = view.update_policy(key).order == UpdateOrder::StartFirst;
    let seeks = |replica: &ReplicaKey| {
        !view.is_taken(replica, force.revision) || (starts_first && view.is_superseded(replica, force.revision))
    };
    wanted(node, key, force).into_iter().find(seeks)
}

/// Why it finds none, if there are reasons. The old one runs on where the new one starts first.
pub(super) fn without_room(node: &Node, first: &ReplicaKey, force: &InForce, reasons: &[String]) -> Option<String> {
    let (text, reasons) = (replica_text(node.view(), first), reasons.join("; "));
    let why = if node.view().is_taken(first, force.revision) {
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

fn revisions(node: &Node, key: &ServiceKey, force: &InForce, asked: RevisionId) -> Vec<RevisionRow> {
    let view = node.view();
    let row = |revision: RevisionId, at_ms, spec| RevisionRow {
        revision: revision.to_string(),
        state: match () {
            () if revision == force.revision => "in-force",
            () if view.failures(key, revision).next().is_some() => "failed",
            () => "kept",
        },
        at_ms,
        workload: workload_text(spec),
        digest: crate::images::digest(spec).map(ToString::to_string),
    };
    let others = view.kept(key).filter(|(revision, _)| *revision != asked);
    let mut rows: Vec<RevisionRow> =
        others.map(|(revision, kept)| row(revision, kept.hlc.wall().0, &kept.service.spec)).collect();
    rows.sort_by_key(|row| core::cmp::Reverse(row.at_ms));
    if let Some((_, service)) = view.asked(key) {
        rows.insert(0, row(asked, force.hlc.wall().0, &service.spec));
    }
    rows
}
