//! Questions about placement. This module explains why a replica is where it is: each node's rank and score, or the rule
//! that excludes it. The answers about deploys and changes of nodes come from `forecast`.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Prefer, PublishedPort, ReplicaKey, Resources, ServiceKey, ServiceSpec, StackName, VolumeName,
};
use schemars::JsonSchema;
use serde::Serialize;

use crate::allocation::learn::{first, learns};
use crate::contract::{Problem, ServiceProblem};
use crate::engine::Node;
use crate::forecast::misses::{miss, whereabouts};
pub use crate::forecast::{Change, Headroom, Move, Planned, Supposed, plan, suppose};
use crate::forecast::{due, index_of, refused_lately, scene, untaken};
use crate::placement::preempt::price;
use crate::placement::rank::{rank, replica_hash};
use crate::placement::{Candidate, Ground, Misfit, Score, Terms, Waiting, attribute, request_text};
use crate::rollout::dependency;
use crate::text::{bytes, cpus, node_name, replica_text};
use crate::view::{InForce, View};

/// Why a replica is where it is.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct Explained {
    /// `stack/service.slot`.
    pub replica: String,
    /// The revision at which it would be started now.
    pub revision: String,
    /// Its priority.
    pub priority: i32,
    /// What it asks for.
    pub asks: Vec<String>,
    /// Why nobody begins its revision in force who could, as `waits for db to be ready`.
    pub waits: Option<String>,
    /// The nodes that hold a live claim on it, newest first; empty while it waits.
    pub on: Vec<String>,
    /// It is where it is since a node that came took it for its share.
    pub taken: Option<Taken>,
    /// How many nodes compete by score.
    pub k: usize,
    /// Every node: first its ladder as it would be were it placed now, then those on which it cannot run.
    pub nodes: Vec<CandidateRow>,
}

/// A move that nothing forced: a node that came, or was let take work again, took its share of what runs.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct Taken {
    /// Who took it.
    pub by: String,
    /// From whom.
    pub from: String,
    /// How full the one was then, in percent.
    pub full_pct: u8,
    /// How full those that suit it were in the mean, in percent.
    pub mean_pct: u8,
}

/// A node, to a replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct CandidateRow {
    /// Its name.
    pub node: String,
    /// Its id.
    pub node_id: String,
    /// Its place on the ladder, from 0; none if the replica cannot run there.
    pub place: Option<usize>,
    /// Its place in the replica's rendezvous order: smaller is earlier; none while it is down.
    pub rank: Option<u64>,
    /// What it has to show against the other candidates; none beyond the first of the order on which it fits.
    pub score: Option<Score>,
    /// The rule that keeps it off.
    pub refused: Option<String>,
    /// What is left there: thousandths of a cpu.
    pub cpu_left_milli: u64,
    /// What is left there: bytes of memory.
    pub memory_left_bytes: u64,
    /// What is left of each device, in thousandths.
    pub devices_left: Vec<u32>,
    /// True if it is there.
    pub here: bool,
}

/// Why a replica is where it is: as if it were not there, and were placed now. `stack/web.3`, or `web.3` where that is
/// unambiguous; of a global service, `web.NODE`.
///
/// # Errors
/// What is wrong with the name.
pub fn explain(view: &View, text: &str) -> Result<Explained, Problem> {
    let (replica, force) = named(view, text)?;
    let standing = |(node, _, alloc): &(NodeId, AllocId, &dunlin_gossip::model::Allocation)| {
        alloc.phase.is_live() && view.stands(*node)
    };
    let mut claims: Vec<_> = view.of_replica(&replica).filter(standing).map(|(n, id, a)| (a.epoch, n, id)).collect();
    claims.sort_unstable();
    claims.reverse();
    let mut without = view.clone();
    for (_, node, id) in &claims {
        without.set_allocation(*node, *id, None);
    }
    let mut refusals = view.refused_lately(&replica, force.revision);
    // Who has it by now has tried it again.
    refusals.retain(|node, _| !has_begun(view, &replica, *node, &force));
    let refused_by: Vec<NodeId> = refusals.keys().copied().collect();
    let spec = &force.service.spec;
    let waiting = Waiting { replica: &replica, spec, refused_by: &refused_by };
    let (candidates, mix) = (without.candidates(), without.mix());
    let mut ground = scene(&candidates, &mix);
    let ladder = ground.ladder(&waiting);
    let places: BTreeMap<NodeId, usize> = ladder.iter().enumerate().map(|(at, (node, ..))| (*node, at)).collect();
    // What keeps it off now says more than that it refused before.
    let misfits = ground.misfits(&Waiting { refused_by: &[], ..waiting });
    let mut rows: Vec<CandidateRow> = Vec::new();
    for (id, known) in view.nodes() {
        let index = index_of(&candidates, *id);
        let place = places.get(id).copied();
        let candidate = index.and_then(|index| candidates.get(index));
        let last_known = || without.nodes().get(id).map(|node| node.room()).unwrap_or_default();
        let left = index.and_then(|index| ground.left(index)).map_or_else(last_known, |(room, _)| room);
        let refused = match (index.zip(candidate), known.state) {
            (Some((index, candidate)), _) => match misfits.get(index).and_then(Option::as_ref) {
                Some(why) => Some(kept_off((view, &without), &waiting, (index, candidate, &mut ground), why)),
                None => refusals.get(id).map(|words| refused_lately(words)),
            },
            (None, Some(MemberState::Left)) => continue,
            (None, Some(MemberState::Down)) => Some("it is down".to_string()),
            (None, Some(MemberState::Suspect)) => Some("it does not answer right now".to_string()),
            (None, Some(MemberState::Alive) | None) => Some("it was not heard of yet".to_string()),
        };
        rows.push(CandidateRow {
            node: node_name(view, *id),
            node_id: id.to_string(),
            place,
            rank: candidate.map(|c| rank(replica_hash(&replica), c.hash, c.weight).0),
            score: place.and_then(|place| ladder.get(place)).and_then(|(.., score)| *score),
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
        revision: force.revision.to_string(),
        priority: spec.priority,
        asks: asks(&force, &replica.service.stack, learnt(view, &replica, spec)),
        waits: dependency::waits(view, &replica.service).map(|why| why.to_string()),
        on: claims.iter().map(|(_, node, _)| node_name(view, *node)).collect(),
        taken: claims.first().and_then(|(_, node, id)| taken(view, *node, *id)),
        k: crate::placement::K,
        nodes: rows,
    })
}

/// The same as a node can say that knows who of the voters is there.
///
/// # Errors
/// What is wrong with the name.
pub fn explain_at(node: &Node, text: &str) -> Result<Explained, Problem> {
    let mut found = explain(node.view(), text)?;
    let (_, force) = named(node.view(), text)?;
    if found.on.is_empty() && found.waits.is_none() && force.service.spec.prefer == Prefer::Majority {
        found.waits = node.lacks_majority().map(|why| alloc::format!("waits: {why}"));
    }
    Ok(found)
}

/// True if a node has a replica at this revision. One that has an old one may have refused to begin the new one.
fn has_begun(view: &View, replica: &ReplicaKey, node: NodeId, force: &InForce) -> bool {
    let mut claims = view.of_replica(replica).filter(|(on, _, alloc)| *on == node && alloc.phase.is_live());
    claims.any(|(_, _, alloc)| alloc.revision == force.revision)
}

/// From whom a node took this for its share, if it did.
fn taken(view: &View, node: NodeId, id: AllocId) -> Option<Taken> {
    let relieved = view.allocation(node, id)?.relieves.as_deref()?;
    let (by, from) = (node_name(view, node), node_name(view, relieved.node));
    Some(Taken { by, from, full_pct: relieved.full, mean_pct: relieved.mean })
}

/// The rule that keeps a replica off a node, with the figures, and what would make way there.
fn kept_off<'a>(
    (view, without): (&View, &View),
    waiting: &Waiting<'a>,
    (index, candidate, ground): (usize, &Candidate<'_>, &mut Ground<'a>),
    why: &Misfit,
) -> String {
    let (node, spec) = (candidate.node, waiting.spec);
    let more = match why {
        // What it says of itself is the figure to a rule about that.
        Misfit::Constraint(_) => Some(has(candidate, spec)),
        Misfit::PortTaken(port) => holder(without, node, spec, *port).map(|by| alloc::format!("{by} has it")),
        _ => None,
    };
    let may_end = view.has_lesser(spec.priority) && why.may_make_way();
    let ends = || price(waiting, (index, ground), &without.tenants(node));
    let ends = may_end.then(ends).flatten().map(|price| price.victims).unwrap_or_default();
    let names: Vec<String> = ends.iter().map(|(_, other)| replica_text(view, other)).collect();
    let victims = (!names.is_empty()).then(|| alloc::format!("{} would make way", names.join(", ")));
    let why = whereabouts(view, why).unwrap_or_else(|| miss(why, spec, &candidate.room));
    let parts = [Some(why), more, victims];
    parts.into_iter().flatten().collect::<Vec<_>>().join("; ")
}

/// Whose a port is that a specification wants on a node.
fn holder(view: &View, node: NodeId, spec: &ServiceSpec, port: u16) -> Option<String> {
    let is_wanted = |held: &PublishedPort| {
        held.outer == port && spec.ports.iter().any(|p| p.published == Some(port) && p.protocol == held.protocol)
    };
    let known = view.nodes().get(&node)?;
    let mut all = known.allocations.values().filter(|alloc| alloc.holds_room());
    all.find(|alloc| alloc.ports.iter().any(is_wanted)).map(|alloc| replica_text(view, &alloc.replica))
}

/// What a node has instead of what the first constraint that it does not meet asks for.
fn has(candidate: &Candidate<'_>, spec: &ServiceSpec) -> String {
    let Candidate { node, header, .. } = *candidate;
    let violated = Terms::of(spec).violated(node, header);
    let value =
        violated.and_then(|c| attribute(&c.attribute, Some(&node.to_string()), header).map(ToString::to_string));
    value.map_or_else(|| String::from("it has none"), |value| alloc::format!("it has {value}"))
}

/// What the claims of a service have come to reserve, whose author states nothing.
fn learnt(view: &View, replica: &ReplicaKey, spec: &ServiceSpec) -> Option<Resources> {
    let left = Resources { cpu_milli: u64::MAX, memory_bytes: u64::MAX };
    learns(spec).then(|| first(view, &replica.service, spec, left))
}

/// What a replica asks for, in words.
fn asks(force: &InForce, stack: &StackName, learnt: Option<Resources>) -> Vec<String> {
    let spec = &force.service.spec;
    let kept = |default: u64, kept: Option<u64>, text: fn(u64) -> String| match kept {
        Some(kept) if kept != default => alloc::format!(" by default ({} learnt)", text(kept)),
        Some(_) | None => String::new(),
    };
    let (cpu, memory) = (spec.reservation.cpu_milli, spec.reservation.memory_bytes);
    let mut words = Vec::from([
        alloc::format!("{} cpu{}", cpus(cpu), kept(cpu, learnt.map(|l| l.cpu_milli), cpus)),
        alloc::format!("{} of memory{}", bytes(memory), kept(memory, learnt.map(|l| l.memory_bytes), bytes)),
    ]);
    if let Some(cron) = force.service.mode.cron() {
        let (calendar, zone) = (cron.calendar, cron.zone);
        let (overlap, missed) = (cron.overlap.as_str(), cron.missed.as_str());
        words.push(alloc::format!("to be run at '{calendar}' {zone} (overlap {overlap}, missed {missed})"));
    }
    if spec.prefer == Prefer::Majority {
        words.push("a lease from more than half of the voters (`dunlin status` on its node)".to_string());
    }
    let further = &spec.placing.further;
    words.extend((further.pids > 0).then(|| alloc::format!("{} processes", further.pids)));
    words.extend((further.disk_bytes > 0).then(|| alloc::format!("{} of disk", bytes(further.disk_bytes))));
    words.extend(spec.placing.devices.iter().map(request_text));
    words.extend(spec.constraints.iter().map(|c| match c.data() {
        Some(volume) => alloc::format!("the data of volume {}", VolumeName::meant(volume, stack)),
        None => alloc::format!("constraint {c}"),
    }));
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

/// There is nothing of that name to explain, which a cron service may well have none of.
fn no_replica(view: &View, text: &str) -> ServiceProblem {
    let is_meant = |key: &ServiceKey| key.service.as_str() == text || key.to_string() == text;
    let meant = view.services().iter().find(|(key, force)| is_meant(key) && force.service.mode.cron().is_some());
    match meant.and_then(|(key, force)| Some((key, force.service.mode.cron()?))) {
        Some((key, cron)) => ServiceProblem::NoRunWaits {
            key: key.clone(),
            calendar: cron.calendar.to_string(),
            zone: cron.zone.to_string(),
        },
        None if view.services().keys().any(is_meant) => ServiceProblem::IsAService { text: text.into() },
        None => ServiceProblem::NoSuchReplica { text: text.into() },
    }
}

/// The replica that is meant, whether it runs or waits.
fn named(view: &View, text: &str) -> Result<(ReplicaKey, InForce), ServiceProblem> {
    let means = |replica: &ReplicaKey| {
        let full = replica_text(view, replica);
        full == text || full.split_once('/').is_some_and(|(_, rest)| rest == text)
    };
    let running = view.services().iter().flat_map(|(key, force)| {
        let wanted = |(_, _, alloc): &(NodeId, AllocId, &dunlin_gossip::model::Allocation)| {
            view.wanted(&alloc.replica).is_some()
        };
        view.of_service(key).filter(wanted).map(move |(_, _, alloc)| (alloc.replica.clone(), force.clone()))
    });
    let mut found: Vec<(ReplicaKey, InForce)> =
        running.chain(untaken(view)).filter(|(replica, _)| means(replica)).collect();
    found.sort_by(|a, b| a.0.cmp(&b.0));
    found.dedup_by(|a, b| a.0 == b.0);
    match found.as_slice() {
        [(replica, force)] => Ok((replica.clone(), due(view, replica, force))),
        [] => Err(no_replica(view, text)),
        many => {
            let names: Vec<String> = many.iter().map(|(replica, _)| replica.to_string()).collect();
            Err(ServiceProblem::AmbiguousReplica { text: text.into(), matches: names })
        }
    }
}
