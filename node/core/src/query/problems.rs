//! Lists the cluster's current problems, worst first: the rows of `GET /v1/problems`.
//!
//! A service has one row for each kind of problem, however many replicas have it. The row names one affected replica as
//! an example, and the allocation whose log has the details.

pub(super) mod addresses;
pub(super) mod agents;
mod copies;
mod data;
pub(super) mod hosts;
pub(super) mod loss;
pub(super) mod network;
pub(super) mod ports;
pub(super) mod public_zones;
mod replicas;

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NodeHeader, ServiceKey, StackName};
use dunlin_gossip::time::{Duration, Wall};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use self::loss::NodeLoss;
use super::allocations::{Waiting, waiting_replicas};
use super::waves::wave_row;
use super::{ConflictRow, MoveRow, MoveStatus, RolloutRow, RolloutState, SubjectKind, conflicts, moves, rollouts};
use crate::allocation::ending::exit_code_in;
use crate::autoscale::Scaled;
use crate::contract::ProblemReason;
use crate::engine::Node;
use crate::load::{count_needed, describe_decision};
use crate::text::{listed, node_name, replica_text};
use crate::view::{InForce, View};

/// A blocked rollout counts as stuck after this long without a new replica (a guess: most images arrive sooner).
const STUCK_AFTER: Duration = Duration::from_secs(120);

/// Something that is wrong now.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ProblemRow {
    /// Identifies the problem for as long as it lasts.
    pub key: String,
    /// Orders the problems: the lowest is the worst. Equal ranks are ordered by `key`.
    pub rank: usize,
    /// `error` or `warning`.
    pub severity: String,
    /// A stable code, such as `crash-loop`.
    pub reason: String,
    /// The kind of the subject: `node`, `service`, `stack`, `address`, `volume`, `certificate`, `target`, `backup`,
    /// `registry`, `image` or `conflict`.
    pub kind: String,
    /// The name of the subject, or the address.
    pub subject: String,
    /// How many replicas have the problem; 1 if it is not one of replicas.
    pub count: usize,
    /// One replica that has it, as `stack/service.slot`.
    pub replica: Option<String>,
    /// The name of that replica's node, or of the node that is the subject.
    pub node: Option<String>,
    /// What is wrong and why, as one sentence for people.
    pub text: String,
    /// A command that tells more or solves it; empty if the text names one.
    pub remedy: String,
    /// When it began (milliseconds since 1970), as far as the answering node knows.
    pub since_ms: Option<u64>,
    /// The exit code of that replica's last run, if it had one.
    pub exit_code: Option<i32>,
    /// That replica's restarts on its node.
    pub restarts: u32,
    /// The id of the allocation whose log tells more.
    pub allocation: Option<String>,
    /// True if that allocation is gone, so that `dunlin logs` needs `--previous`.
    pub previous: bool,
    /// The key of the `node-down` problem that causes this one, and that stands for it in tables and notifications.
    #[serde(default)]
    pub caused_by: Option<String>,
    /// For `node-down`: the state of the stacks that the node had.
    #[serde(default)]
    pub loss: Option<NodeLoss>,
}

impl ProblemRow {
    /// The text, followed by the effects of a lost node.
    #[must_use]
    pub fn describe(&self) -> String {
        self.loss.as_ref().map_or_else(|| self.text.clone(), |loss| format!("{}{loss}", self.text))
    }

    pub(super) fn new(reason: &ProblemReason, kind: SubjectKind, subject: String, text: String) -> Self {
        Self {
            key: format!("{}:{subject}", reason.code()),
            rank: reason.rank(),
            severity: reason.severity().to_string(),
            reason: reason.code().into(),
            kind: kind.to_string(),
            subject,
            count: 1,
            replica: None,
            node: None,
            text,
            remedy: String::new(),
            since_ms: None,
            exit_code: None,
            restarts: 0,
            allocation: None,
            previous: false,
            caused_by: None,
            loss: None,
        }
    }
}

/// All problems of the cluster, worst first.
#[must_use]
pub fn problems(node: &Node, wall: Wall) -> Vec<ProblemRow> {
    let view = node.view();
    let mut waiting: BTreeMap<ServiceKey, Vec<Waiting>> = BTreeMap::new();
    for replica in waiting_replicas(node, view.services()) {
        waiting.entry(replica.replica.service.clone()).or_default().push(replica);
    }
    let mut rows: Vec<ProblemRow> = view.nodes().keys().filter_map(|id| of_node(node, *id)).collect();
    rows.extend(hosts::host_problems(node));
    rows.extend(agents::of_agents(node));
    rows.extend(network::network_problems(node));
    rows.extend(ports::port_problems(node));
    rows.extend(addresses::of_addresses(view));
    rows.extend(of_data(node));
    for (key, current) in view.services() {
        let waiting = waiting.remove(key).unwrap_or_default();
        rows.extend(of_service(node, key, current, &waiting, &rollouts::row(node, key, current), wall));
    }
    rows.extend(view.waves().filter_map(|(stack, _)| of_stack(node, stack)));
    rows.extend(super::notify::failing_targets(node));
    rows.extend(super::routes::problems(node, wall));
    rows.extend(super::backups::problems(node, wall));
    rows.extend(of_conflicts(node));
    rows.sort_by(|a, b| (a.rank, &a.key).cmp(&(b.rank, &b.key)));
    rows
}

/// The failed moves, and the problems of second copies.
pub(super) fn of_data(node: &Node) -> impl Iterator<Item = ProblemRow> {
    of_moves(node).chain(copies::problems(node, node.gossip().state().clock().wall()))
}

fn of_moves(node: &Node) -> impl Iterator<Item = ProblemRow> {
    let failed = moves(node).into_iter().filter(|(row, _)| row.progress.state() == Some(MoveStatus::Failed));
    failed.map(|(MoveRow { id, kind, volumes, from, to, progress, .. }, _)| {
        let text = format!("cannot {kind} {} to {to}: {}", listed(volumes), progress.detail);
        let row = ProblemRow::new(&ProblemReason::MoveFailed, SubjectKind::Node, from.clone(), text);
        ProblemRow { key: format!("{}:{id}", row.key), node: Some(from), remedy: "dunlin volume ls".into(), ..row }
    })
}

/// The remedy of a host's problem. `dunlin doctor` checks the host that it runs on, so a shell comment names the host.
fn suggest_doctor(host: &str) -> String {
    format!("dunlin doctor # on {host}")
}

/// The problem of a node that is down or suspect.
pub(super) fn of_node(node: &Node, id: NodeId) -> Option<ProblemRow> {
    let known = node.view().nodes().get(&id)?;
    let live = known.allocations.values().filter(|alloc| alloc.phase.is_live()).count();
    let refused = known.stated().filter(|_| node.gossip().refuses(id));
    let (reason, text) = match known.state? {
        // A refused node stays alive while a node of an earlier release vouches for it.
        MemberState::Down | MemberState::Alive if let Some(NodeHeader { version, .. }) = refused => {
            let way = "stop its agent, replace its binary, and start it again";
            (ProblemReason::NodeDown, format!("last ran dunlin {version}, which is too old; {way}"))
        }
        MemberState::Down if node.lacks_agent(id) => (
            ProblemReason::NodeDown,
            format!("answers, but its agent does not; {} may still run", count_of(live, "replica")),
        ),
        MemberState::Down => (ProblemReason::NodeDown, format!("is down; it had {}", count_of(live, "replica"))),
        MemberState::Suspect => {
            (ProblemReason::NodeSuspect, format!("does not answer; it has {}", count_of(live, "replica")))
        }
        MemberState::Alive | MemberState::Left => return None,
    };
    if node.gossip().roster().is_removed(id) {
        return None;
    }
    let name = node_name(node.view(), id);
    Some(ProblemRow {
        // Two nodes can have one name.
        key: format!("{}:{name}:{id}", reason.code()),
        node: Some(name.clone()),
        remedy: if refused.is_some() { String::new() } else { suggest_doctor(&name) },
        loss: (reason == ProblemReason::NodeDown).then(|| loss::summarize(node, id)),
        since_ms: node.journal.absent_since(id).map(|since| since.0),
        ..ProblemRow::new(&reason, SubjectKind::Node, name, text)
    })
}

/// The problems of a service's replicas and of its rollout.
pub(super) fn of_service(
    node: &Node,
    key: &ServiceKey,
    current: &InForce,
    waiting: &[Waiting],
    rollout: &RolloutRow,
    wall: Wall,
) -> Vec<ProblemRow> {
    let mut rows = replicas::problems(node, key, current, waiting, rollout.replicas, wall);
    // The rollout of a job only repeats the state of its slots.
    if current.service.mode.job().is_none() {
        rows.extend(of_rollout(node, key, current, rollout, wall));
    }
    rows.extend(data::problems(node.view(), key, current));
    rows.extend(ports::of_service(node.view(), key, current));
    rows.extend(ports::of_closures(node.view(), key, current));
    rows.extend(of_size(node.view(), key));
    rows
}

fn of_size(view: &View, key: &ServiceKey) -> Option<ProblemRow> {
    let scaled = Scaled::find(view, key)?;
    let row = |reason, text| ProblemRow::new(reason, SubjectKind::Service, key.to_string(), text);
    if let Some(hold) = scaled.find_hold() {
        let text = format!("does not follow its load: {hold}");
        return Some(ProblemRow { remedy: hold.remedy()?.into(), ..row(&ProblemReason::AutoscaleBlocked, text) });
    }
    if let Some(host) = scaled.find_unmeasured() {
        let text = format!("may not follow its load: {host} does not measure its part");
        return Some(ProblemRow { remedy: suggest_doctor(&host), ..row(&ProblemReason::AutoscaleBlocked, text) });
    }
    let decision = scaled.find_shortfall()?;
    let needed = count_needed(decision.load_milli, decision.target_milli);
    Some(ProblemRow {
        remedy: format!("dunlin scale {key}={needed} # or raise autoscale.max"),
        since_ms: Some(decision.at.0),
        ..row(&ProblemReason::AtMaximum, describe_decision(decision))
    })
}

/// True if a pull of the stack makes progress. Its other services may wait for the one that pulls.
fn is_pulling(view: &View, stack: &StackName) -> bool {
    let mut claims = view.services_of(stack).flat_map(|(key, _)| view.of_service(key));
    claims.any(|(at, _, alloc)| alloc.is_pulling() && view.is_up(at))
}

fn of_rollout(
    node: &Node,
    key: &ServiceKey,
    current: &InForce,
    rollout: &RolloutRow,
    wall: Wall,
) -> Option<ProblemRow> {
    let view = node.view();
    let (asked, _) = view.last_written(key)?;
    let failure = view.failures(key, asked).min_by_key(|failure| failure.at);
    let failed_at = failure.map(|failure| failure.at);
    let (reason, verb, since) = match rollout.state()? {
        RolloutState::Failed => (ProblemReason::RolloutFailed, "has failed", failed_at),
        RolloutState::RollingBack => (ProblemReason::RolledBack, "is rolling back", failed_at),
        RolloutState::RolledBack => (ProblemReason::RolledBack, "was rolled back", failed_at),
        RolloutState::Paused if rollout.updated < rollout.replicas => {
            (ProblemReason::RolloutPaused, "has stopped", view.rollout(key).map(|(hlc, _)| hlc.wall()))
        }
        RolloutState::Updating if is_pulling(view, &key.stack) => return None,
        RolloutState::Updating if rollout.from.is_some() && !rollout.detail.is_empty() => {
            let new = view.of_service(key).filter(|(.., alloc)| alloc.revision == current.revision && alloc.ready_once);
            let progress = new.map(|(.., alloc)| alloc.since).fold(current.hlc.wall(), Wall::max);
            (ProblemReason::RolloutStuck, "is stuck", Some((progress.plus(STUCK_AFTER) <= wall).then_some(progress)?))
        }
        _ => return None,
    };
    let progress = match reason {
        ProblemReason::RolledBack => String::new(),
        _ => format!(" at {} of {}", rollout.updated, rollout.replicas),
    };
    let text = format!("the rollout {verb}{progress}: {}", rollout.detail);
    let log = failure.and_then(|failure| replicas::find_log(node, &failure.replica, failure.revision));
    Some(ProblemRow {
        replica: failure.map(|failure| replica_text(view, &failure.replica)),
        node: failure.map(|failure| node_name(view, failure.node)),
        remedy: format!("dunlin rollout status {key}"),
        since_ms: since.map(|since| since.0),
        exit_code: failure.and_then(|failure| exit_code_in(&failure.reason)),
        allocation: log.map(|log| log.id.to_string()),
        previous: log.is_some_and(|log| log.is_gone),
        ..ProblemRow::new(&reason, SubjectKind::Service, key.to_string(), text)
    })
}

/// The problem of a stack whose deploy has stopped in its first wave.
pub(super) fn of_stack(node: &Node, stack: &StackName) -> Option<ProblemRow> {
    let wave = wave_row(node, stack).filter(|wave| wave.stays)?;
    let since_ms = node.view().wave(stack).map(|wave| wave.deployed.wall().0);
    Some(ProblemRow {
        since_ms,
        ..ProblemRow::new(&ProblemReason::WaveStopped, SubjectKind::Stack, stack.to_string(), wave.text)
    })
}

/// One problem for each conflict.
pub(super) fn of_conflicts(node: &Node) -> Vec<ProblemRow> {
    let row = |conflict: ConflictRow| {
        let nodes: Vec<String> = conflict.versions.iter().map(|version| version.node.clone()).collect();
        let text = format!("has concurrent writes that differ, made on {}", listed(nodes));
        ProblemRow {
            remedy: "dunlin conflicts".to_string(),
            since_ms: conflict.versions.iter().map(|version| version.at_ms).max(),
            ..ProblemRow::new(&ProblemReason::Conflict, SubjectKind::Conflict, conflict.what, text)
        }
    };
    conflicts(node).into_iter().map(row).collect()
}

/// Formats a count with its noun: `1 replica`, `2 replicas`.
fn count_of(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}
