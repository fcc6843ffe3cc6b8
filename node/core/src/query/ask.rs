//! Explains the placement of a replica: each node's rank and score, or the rule that excludes the node.
//!
//! The forecasts for deploys and node changes are re-exported from `forecast`.

use alloc::boxed::Box;
use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Constraint, Prefer, ReplicaKey, Resources, ServiceKey, ServiceSpec, StackName, VolumeName,
};
use dunlin_placement::ports::{HostPort, fixed_ports, host_ports};
use dunlin_placement::preempt::find_victims;
use dunlin_placement::rank::{rank, replica_hash};
use dunlin_placement::{Candidate, ConstraintSet, Misfit, PlanLedger, Score, WaitingReplica, attribute, request_text};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::ModelObject;
use crate::allocation::learn::{initial_reservation, is_learnable};
use crate::autoscale::Scaled;
use crate::autoscale::text::ExplainedSize;
use crate::contract::{Rejection, ServiceRejection};
use crate::engine::Node;
pub use crate::forecast::{
    AddressMove, Change, CopyFigures, DataAction, DataChange, Headroom, Move, Planned, ReplicaAction, Risk, Supposed,
    Survival, UrlChange, list_critical_nodes, list_critical_uplinks, may_have_notes, needs_own_forecast, plan, suppose,
};
use crate::projection::misses::{describe_data_home, describe_host_tie, describe_misfit};
use crate::projection::{due, empty_ledger, index_of, refusal_text, untaken};
use crate::rollout::dependency;
use crate::text::{bytes, cpus, node_name, replica_text};
use crate::view::{InForce, View};

/// The explanation of a replica's placement.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Explained {
    /// `stack/service.slot`.
    pub replica: String,
    /// The revision at which it would be started now.
    pub revision: String,
    /// Its priority.
    pub priority: i32,
    /// Its resource requests and placement rules.
    pub asks: Vec<String>,
    /// What keeps its revision in force from starting on any node, such as `waits for db to be ready`.
    pub waits: Option<String>,
    /// The nodes that hold a live claim on it, newest first; empty while it waits.
    pub on: Vec<String>,
    /// Set if rebalancing moved the replica to its node.
    pub taken: Option<Taken>,
    /// Set if the service follows its load.
    pub autoscale: Option<Box<ExplainedSize>>,
    /// How many nodes compete by score.
    pub k: usize,
    /// Every node: first the ladder that the replica would have if placed now, then the nodes that cannot run it.
    pub nodes: Vec<CandidateRow>,
}

/// A move by rebalancing: a node that joined or became available again took the replica from a fuller node.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Taken {
    /// The node that took the replica.
    pub by: String,
    /// The node that had it before.
    pub from: String,
    /// How full the previous node was then, in percent.
    pub full_pct: u8,
    /// The mean fullness of the nodes that suit the replica, in percent.
    pub mean_pct: u8,
}

/// A node as a candidate for a replica.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct CandidateRow {
    /// Its name.
    pub node: String,
    /// Its id.
    pub node_id: String,
    /// Its position on the ladder, from 0; none if the replica cannot run there.
    pub place: Option<usize>,
    /// Its sort key in the replica's rendezvous order, where smaller is earlier; none while it is down.
    pub rank: Option<u64>,
    /// Its score; none unless it is among the first `k` fitting nodes of that order.
    #[schemars(with = "Option<Score>")]
    pub score: Option<ModelObject>,
    /// The rule that excludes the node.
    pub refused: Option<String>,
    /// Free CPU, in thousandths.
    pub cpu_left_milli: u64,
    /// Free memory, in bytes.
    pub memory_left_bytes: u64,
    /// The free capacity of each device, in thousandths.
    pub devices_left: Vec<u32>,
    /// True if the replica runs on this node.
    pub here: bool,
}

/// Explains a replica's placement by placing it again, without its current claims. `text` is `stack/web.3`, `web.3` if
/// that is unambiguous, or `web.NODE` for a global service.
///
/// # Errors
/// The name matches no replica, or several.
pub fn explain(view: &View, text: &str) -> Result<Explained, Rejection> {
    let (replica, current) = named(view, text)?;
    let standing = |(node, _, alloc): &(NodeId, AllocId, &dunlin_gossip::model::Allocation)| {
        alloc.phase.is_live() && view.is_up(*node)
    };
    let mut claims: Vec<_> = view.of_replica(&replica).filter(standing).map(|(n, id, a)| (a.epoch, n, id)).collect();
    claims.sort_unstable();
    claims.reverse();
    let mut without = view.clone();
    for (_, node, id) in &claims {
        without.set_allocation(*node, *id, None);
    }
    let mut refusals = view.recent_refusals(&replica, current.revision);
    // The current owner has retried since it refused.
    refusals.retain(|node, _| !has_begun(view, &replica, *node, &current));
    let refused_by: Vec<NodeId> = refusals.keys().copied().collect();
    let spec = &current.service.spec;
    let waiting = WaitingReplica { replica: &replica, spec, refused_by: &refused_by };
    let candidates = without.candidates();
    let mix = without.mix();
    let mut ledger = empty_ledger(&candidates, &mix);
    let ladder = ledger.ladder(&waiting);
    let places: BTreeMap<NodeId, usize> = ladder.iter().enumerate().map(|(at, (node, ..))| (*node, at)).collect_map();
    // A current obstacle is more useful to show than an earlier refusal.
    let misfits = ledger.misfits(&WaitingReplica { refused_by: &[], ..waiting });
    let mut rows: Vec<CandidateRow> = Vec::new();
    for (id, known) in view.nodes() {
        let index = index_of(&candidates, *id);
        let place = places.get(id).copied();
        let candidate = index.and_then(|index| candidates.get(index));
        let last_known = || without.nodes().get(id).map(|node| node.room()).unwrap_or_default();
        let left = index.and_then(|index| ledger.left(index)).map_or_else(last_known, |(room, _)| room);
        let refused = match (index.zip(candidate), known.state) {
            (Some((index, candidate)), _) => match misfits.get(index).and_then(Option::as_ref) {
                Some(why) => Some(describe_exclusion(view, &without, &waiting, index, candidate, &mut ledger, why)),
                None => refusals.get(id).map(|words| refusal_text(words)),
            },
            (None, Some(MemberState::Left)) => continue,
            (None, Some(MemberState::Down)) => Some("it is down".to_string()),
            (None, Some(MemberState::Suspect)) => Some("it does not answer right now".to_string()),
            (None, Some(MemberState::Alive) | None) => Some("its state is not known yet".to_string()),
        };
        rows.push(CandidateRow {
            node: node_name(view, *id),
            node_id: id.to_string(),
            place,
            rank: candidate.map(|c| rank(replica_hash(&replica), c.hash, c.weight).0),
            score: place.and_then(|place| ladder.get(place)).and_then(|(.., score)| score_parts((*score)?)),
            refused,
            cpu_left_milli: left.base.cpu_milli,
            memory_left_bytes: left.base.memory_bytes,
            devices_left: without.nodes().get(id).map(|node| node.units().to_vec()).unwrap_or_default(),
            here: claims.iter().any(|(_, on, _)| on == id),
        });
    }
    rows.sort_by(|a, b| {
        (a.place.is_none(), a.place, &a.node, &a.node_id).cmp(&(b.place.is_none(), b.place, &b.node, &b.node_id))
    });
    Ok(Explained {
        replica: replica_text(view, &replica),
        revision: current.revision.to_string(),
        priority: spec.priority,
        asks: asks(&current, &replica.service.stack, learnt(view, &replica, spec)),
        waits: dependency::waits(view, &replica.service).map(|why| why.to_string()).or_else(|| {
            let node = view.stopping_on(&replica, spec).filter(|_| claims.is_empty())?;
            Some(alloc::format!("waits until its previous container on {} has stopped", node_name(view, node)))
        }),
        on: claims.iter().map(|(_, node, _)| node_name(view, *node)).collect(),
        taken: claims.first().and_then(|(_, node, id)| taken(view, *node, *id)),
        autoscale: Scaled::find(view, &replica.service).map(ExplainedSize::of).map(Box::new),
        k: dunlin_placement::K,
        nodes: rows,
    })
}

/// Runs [`explain`], and also reports if the voters lack a majority, which the view alone does not show.
///
/// # Errors
/// The name matches no replica, or several.
pub fn explain_at(node: &Node, text: &str) -> Result<Explained, Rejection> {
    let mut found = explain(node.view(), text)?;
    let (_, current) = named(node.view(), text)?;
    if found.on.is_empty() && found.waits.is_none() && current.service.spec.prefer == Prefer::Majority {
        found.waits = node.leases.majority_wait_reason(node.snapshot()).map(|why| alloc::format!("waits: {why}"));
    }
    Ok(found)
}

/// True if a node runs a replica at this revision. A node with an old revision may have refused the new one.
fn has_begun(view: &View, replica: &ReplicaKey, node: NodeId, current: &InForce) -> bool {
    let mut claims = view.of_replica(replica).filter(|(on, _, alloc)| *on == node && alloc.phase.is_live());
    claims.any(|(_, _, alloc)| alloc.revision == current.revision)
}

/// The rebalancing move that created this allocation, if any.
fn taken(view: &View, node: NodeId, id: AllocId) -> Option<Taken> {
    let relieved = view.allocation(node, id)?.relieves.as_deref()?;
    let by = node_name(view, node);
    let from = node_name(view, relieved.node);
    Some(Taken { by, from, full_pct: relieved.full, mean_pct: relieved.mean })
}

/// Describes the rule that excludes a node, with figures, and the replicas that would be preempted there.
fn describe_exclusion<'a>(
    view: &View,
    without: &View,
    waiting: &WaitingReplica<'a>,
    index: usize,
    candidate: &Candidate<'_>,
    ledger: &mut PlanLedger<'a>,
    why: &Misfit,
) -> String {
    let node = candidate.node;
    let spec = waiting.spec;
    let more = match why {
        // For a constraint, show the node's actual value.
        Misfit::Constraint(_) if describe_host_tie(why, spec).is_none() => Some(actual_value(candidate, spec)),
        Misfit::PortTaken(port) => holder(without, node, spec, *port).map(|by| alloc::format!("{by} has it")),
        _ => None,
    };
    let may_end = view.has_preemptible(spec.priority) && why.is_preemptible();
    let ends = || find_victims(waiting, index, ledger, &without.tenants(node));
    let ends = may_end.then(ends).flatten().map(|price| price.victims).unwrap_or_default();
    let names: Vec<String> = ends.iter().map(|(_, other)| replica_text(view, other)).collect();
    let victims = (!names.is_empty()).then(|| alloc::format!("{} would be preempted", names.join(", ")));
    let why = describe_data_home(view, why).unwrap_or_else(|| describe_misfit(why, spec, &candidate.room));
    let parts = [Some(why), more, victims];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

/// The replica that holds a port that the specification needs on a node.
fn holder(view: &View, node: NodeId, spec: &ServiceSpec, port: u16) -> Option<String> {
    let is_wanted = |held: HostPort| held.1 == port && fixed_ports(spec).any(|(_, wanted)| wanted == held);
    let known = view.nodes().get(&node)?;
    let mut all = known.allocations.values().filter(|alloc| alloc.holds_resources());
    all.find(|alloc| host_ports(alloc).any(is_wanted)).map(|alloc| replica_text(view, &alloc.replica))
}

/// Describes a node's actual value for the first constraint that it violates.
fn actual_value(candidate: &Candidate<'_>, spec: &ServiceSpec) -> String {
    let Candidate { node, header, .. } = *candidate;
    let violated = ConstraintSet::of(spec).violated(node, header);
    let value =
        violated.and_then(|c| attribute(&c.attribute, Some(&node.to_string()), header).map(ToString::to_string));
    value.map_or_else(|| String::from("it has none"), |value| alloc::format!("it has {value}"))
}

/// The learnt reservation of a service that specifies none.
fn learnt(view: &View, replica: &ReplicaKey, spec: &ServiceSpec) -> Option<Resources> {
    let left = Resources { cpu_milli: u64::MAX, memory_bytes: u64::MAX };
    is_learnable(spec).then(|| initial_reservation(view, &replica.service, spec, left))
}

/// Describes a constraint as something that a replica asks for.
fn describe_constraint(constraint: &Constraint, spec: &ServiceSpec, stack: &StackName) -> String {
    if let Some((_, path)) = spec.host_tie().filter(|(tie, _)| *tie == constraint) {
        return alloc::format!("the {path} of {} (a constraint on node.hostname chooses another)", constraint.value);
    }
    match constraint.data().map(|volume| VolumeName::resolve(volume, stack)) {
        Some(volume) if spec.is_in_memory(stack, &volume) => alloc::format!("the memory of {}", volume.describe()),
        Some(volume) => alloc::format!("the data of volume {volume}"),
        None => alloc::format!("constraint {constraint}"),
    }
}

/// Describes a replica's resource requests and placement rules.
fn asks(current: &InForce, stack: &StackName, learnt: Option<Resources>) -> Vec<String> {
    let spec = &current.service.spec;
    let kept = |default: u64, kept: Option<u64>, text: fn(u64) -> String| match kept {
        Some(kept) if kept != default => alloc::format!(" by default ({} learnt)", text(kept)),
        Some(_) | None => String::new(),
    };
    let cpu = spec.reservation.cpu_milli;
    let memory = spec.reservation.memory_bytes;
    let mut words = Vec::from([
        alloc::format!("{} cpu{}", cpus(cpu), kept(cpu, learnt.map(|l| l.cpu_milli), cpus)),
        alloc::format!("{} of memory{}", bytes(memory), kept(memory, learnt.map(|l| l.memory_bytes), bytes)),
    ]);
    if let Some(cron) = current.service.mode.cron() {
        let calendar = cron.calendar;
        let zone = cron.zone;
        let overlap = cron.overlap.as_str();
        let missed = cron.missed.as_str();
        words.push(alloc::format!("runs at '{calendar}' {zone} (overlap {overlap}, missed {missed})"));
    }
    if spec.prefer == Prefer::Majority {
        words.push("a lease from more than half of the voters (`dunlin status` on its node)".to_string());
    }
    let further = &spec.placing.further;
    words.extend((further.pids > 0).then(|| alloc::format!("{} processes", further.pids)));
    words.extend((further.disk_bytes > 0).then(|| alloc::format!("{} of disk", bytes(further.disk_bytes))));
    words.extend(spec.placing.devices.iter().map(request_text));
    words.extend(spec.constraints.iter().map(|constraint| describe_constraint(constraint, spec, stack)));
    words.extend(spec.placing.max_per_node.map(|n| alloc::format!("at most {n} on a node")));
    words.extend(spec.placing.spread.iter().map(|label| alloc::format!("spread over {label}")));
    words.extend(spec.placing.skews.iter().map(|skew| alloc::format!("max_skew {}={}", skew.label, skew.most)));
    for affinity in &spec.placing.affinities {
        let which = if affinity.anti { "away from" } else { "near" };
        let weight = affinity.weight.map_or_else(String::new, |weight| alloc::format!(" (weight {weight})"));
        words.push(alloc::format!("{which} {}{weight}", affinity.service));
    }
    words
}

/// The rejection of a name that matches no replica. A cron service has no replicas between its runs.
fn no_replica(view: &View, text: &str) -> ServiceRejection {
    let is_meant = |key: &ServiceKey| key.service.as_str() == text || key.to_string() == text;
    let meant = view.services().iter().find(|(key, current)| is_meant(key) && current.service.mode.cron().is_some());
    match meant.and_then(|(key, current)| Some((key, current.service.mode.cron()?))) {
        Some((key, cron)) => ServiceRejection::NoRunWaits {
            key: key.clone(),
            calendar: cron.calendar.to_string(),
            zone: cron.zone.to_string(),
        },
        None if view.services().keys().any(is_meant) => ServiceRejection::IsAService { text: text.into() },
        None => ServiceRejection::NoSuchReplica { text: text.into() },
    }
}

/// Finds a running or waiting replica by its name.
fn named(view: &View, text: &str) -> Result<(ReplicaKey, InForce), ServiceRejection> {
    let means = |replica: &ReplicaKey| {
        let full = replica_text(view, replica);
        full == text || full.split_once('/').is_some_and(|(_, rest)| rest == text)
    };
    let running = view.services().iter().flat_map(|(key, current)| {
        let wanted = |(_, _, alloc): &(NodeId, AllocId, &dunlin_gossip::model::Allocation)| {
            view.wanted(&alloc.replica).is_some()
        };
        view.of_service(key).filter(wanted).map(move |(_, _, alloc)| (alloc.replica.clone(), current.clone()))
    });
    let mut found: Vec<(ReplicaKey, InForce)> =
        running.chain(untaken(view)).filter(|(replica, _)| means(replica)).collect();
    found.sort_by(|a, b| a.0.cmp(&b.0));
    found.dedup_by(|a, b| a.0 == b.0);
    match found.as_slice() {
        [(replica, current)] => Ok((replica.clone(), due(view, replica, current))),
        [] => Err(no_replica(view, text)),
        many => {
            let names: Vec<String> = many.iter().map(|(replica, _)| replica.to_string()).collect();
            Err(ServiceRejection::AmbiguousReplica { text: text.into(), matches: names })
        }
    }
}

/// The parts of a score by name. A row has them in this form, so that a client can show the parts of a newer agent.
fn score_parts(score: Score) -> Option<ModelObject> {
    serde_json::to_value(score).ok()?.as_object().cloned()
}
