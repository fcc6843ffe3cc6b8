//! Where a file's replicas would go, were it deployed now.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Mode, ReplicaKey, RevisionId, RolloutPolicy, Service, ServiceKey, ServiceName, Slot, StackName,
    UpdateOrder, UpdatePolicy,
};
use dunlin_gossip::wire::codec;
use schemars::JsonSchema;
use serde::Serialize;

use super::turns::{Rolling, one_by_one, replaced};
use super::{Headroom, Move, Seeking, headroom, outvoted, placed, ports, refusals, scene, untaken, waiting};
use crate::contract::Problem;
use crate::network;
use crate::nodes::drain::at_a_time;
use crate::placement::ordered_off;
use crate::placement::preempt::Preemption;
use crate::requests::validate;
use crate::rollout::paused;
use crate::text::{node_name, replica_text};
use crate::view::{InForce, View, is_lone};

/// What a deploy would do.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, JsonSchema)]
pub struct Planned {
    /// Replicas that stay as they are.
    pub keep: usize,
    /// What would happen to the others, and what of other stacks would start or make way.
    pub changes: Vec<Move>,
    /// How many of these would wait, or stay as they are, because no node can run them.
    pub waiting: usize,
    /// What would be left.
    pub headroom: Headroom,
    /// What `dunlin deploy` would warn about.
    pub warnings: Vec<String>,
}

/// What a deploy would do. A new revision replaces the old one on its node where it fits there, slot by slot as a rollout does;
/// where it is to start first it needs room beside it. What other stacks wait for takes part: the more important ones get what
/// room there is.
///
/// # Errors
/// Why the deploy would be refused: every fault, one a line.
pub fn plan(
    view: &View,
    voters: &[NodeId],
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    policies: &BTreeMap<ServiceName, RolloutPolicy>,
) -> Result<Planned, Problem> {
    validate::check(stack, services)?;
    let (nodes, mut warnings) = (view.candidates(), Vec::new());
    for (name, service) in services {
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        warnings.extend(validate::warnings(&key, service, &nodes));
    }
    warnings.extend(network::warnings::missing_on(stack, services, &nodes));
    warnings.extend(validate::rollouts(stack, services, policies)?);
    let mut after = view.clone();
    let old: Vec<ServiceKey> = view.services_of(stack).map(|(key, _)| key.clone()).collect();
    let new = services.iter().map(|(name, service)| {
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        (key, Some(service.clone()))
    });
    let new: BTreeMap<ServiceKey, Option<Service>> = old.into_iter().map(|key| (key, None)).chain(new).collect();
    for (key, service) in &new {
        after.suppose(key, service.clone().map(|service| as_begun(view, key, service)));
    }
    let update = |key: &ServiceKey| policies.get(&key.service).map(|policy| policy.update).unwrap_or_default();
    let Held { keep, mut changes, before, beside, mut old } = sort_out(view, &mut after, new.keys(), update);
    let from = |replica: &ReplicaKey| before.get(replica).copied();
    let is_others = |replica: &ReplicaKey| replica.service.stack != *stack;
    let mut open = untaken(&after);
    for open in [&mut open, &mut old] {
        changes.extend(outvoted(&after, voters, open, is_others, from));
    }
    let [refused, refused_beside, refused_old] = [&open, &beside, &old].map(|open| refusals(&after, open));
    let (candidates, mix) = (after.candidates(), after.mix());
    let (mut ground, mut preemption) = (scene(&candidates, &mix), Preemption::new(|node| after.tenants(node)));
    let together = |key: &ServiceKey| at_a_time(&update(key));
    let mut seeking = one_by_one(&waiting(&beside, &refused_beside), together, from);
    let rolling = Rolling::new(&waiting(&old, &refused_old), &open, together, from);
    let mut moves = BTreeMap::new();
    for entry in waiting(&open, &refused) {
        let place = from(entry.replica);
        match replaced((&mut ground, &after, &candidates), &mut preemption, &entry, place) {
            Some(replaced) => drop(moves.insert(entry.replica, replaced)),
            None => seeking.push(Seeking { has_waited: is_others(entry.replica), ..Seeking::open(entry, place) }),
        }
    }
    let moves = placed(&mut ground, &mut preemption, &after, &candidates, seeking, rolling, moves);
    let keep = keep.iter().filter(|replica| !moves.contains_key(*replica)).count();
    changes.extend(moves.into_values());
    changes.sort();
    let waiting = changes.iter().filter(|change| change.lacks_place()).count();
    warnings.extend(homeless(&changes, stack, services));
    warnings.extend(ports::warnings(view, stack, services, &changes));
    warnings.extend(ports::closed_warning(view, stack, services, &changes));
    let keys = services.keys().map(|name| ServiceKey { stack: stack.clone(), service: name.clone() });
    warnings.extend(keys.filter_map(|key| paused(view, &key)));
    Ok(Planned { keep, waiting, headroom: headroom(&candidates, &ground), changes, warnings })
}

/// Checks a stack to which the service `key` was added, and returns only the warnings about that service.
pub(crate) fn warnings_of(
    view: &View,
    voters: &[NodeId],
    key: &ServiceKey,
    services: &BTreeMap<ServiceName, Service>,
) -> Result<Vec<String>, Problem> {
    let mut changes = plan(view, voters, &key.stack, services, &BTreeMap::new())?.changes;
    let Some(service) = services.get(&key.service) else { return Ok(Vec::new()) };
    let (name, only) = (key.to_string(), BTreeMap::from([(key.service.clone(), service.clone())]));
    changes.retain(|change| service_of(change) == name);
    let mut warnings = validate::warnings(key, service, &view.candidates());
    warnings.extend(homeless(&changes, &key.stack, &only));
    warnings.extend(ports::warnings(view, &key.stack, &only, &changes));
    Ok(warnings)
}

/// The `stack/service` of a move's replica.
fn service_of(change: &Move) -> &str {
    change.replica.rsplit_once('.').map_or(change.replica.as_str(), |(service, _)| service)
}

/// What becomes of the claims that there are.
#[derive(Default)]
struct Held {
    keep: BTreeSet<ReplicaKey>,
    /// What ends.
    changes: Vec<Move>,
    /// Where all else is. What has to end for its new revision tries that place first.
    before: BTreeMap<ReplicaKey, NodeId>,
    /// Of which the new revision starts while the old one runs.
    beside: BTreeMap<ReplicaKey, InForce>,
    /// Of which the old revision runs until the slots below have gone over.
    old: BTreeMap<ReplicaKey, InForce>,
}

/// Whatever is not wanted as it is ends; what is wanted otherwise is placed anew, or beside what runs.
fn sort_out<'a>(
    view: &View,
    after: &mut View,
    services: impl Iterator<Item = &'a ServiceKey>,
    update: impl Fn(&ServiceKey) -> UpdatePolicy,
) -> Held {
    let mut held = Held::default();
    for key in services {
        let claims: Vec<(NodeId, AllocId, ReplicaKey, _, bool)> = view
            .of_service(key)
            .filter(|(node, _, alloc)| alloc.phase.is_live() && view.stands(*node))
            .map(|(node, id, alloc)| (node, id, alloc.replica.clone(), alloc.revision, after.is_of_this_run(alloc)))
            .collect();
        // What a drained node runs stays there until it is ready elsewhere, whatever its revision.
        let leaves = |node, service: &Service| view.is_drained(node) && service.mode.job().is_none();
        let UpdatePolicy { order, parallelism, .. } = update(key);
        let starts_first = |node, slot: Slot, service: &Service| {
            // It can begin nowhere else, and is updated in place where nothing new may come.
            let is_bound = matches!(slot, Slot::Node(_)) && ordered_off(&service.spec, view.orders_of(node)).is_some();
            let may = !is_bound && !is_lone(&key.stack, &service.spec) && service.mode.job().is_none();
            order == UpdateOrder::StartFirst && may
        };
        // Slots that are nodes do not wait for one that has no room.
        let waits = |service: &Service| parallelism > 0 && matches!(service.mode, Mode::Replicated(_));
        for (node, id, replica, revision, is_of_this_run) in claims {
            match after.wanted(&replica) {
                Some(force) if force.revision == revision && is_of_this_run => {
                    held.keep.insert(replica);
                }
                Some(force) if starts_first(node, replica.slot, &force.service) || leaves(node, &force.service) => {
                    held.beside.insert(replica.clone(), force.clone());
                    held.before.insert(replica, node);
                }
                Some(force) if waits(&force.service) => {
                    held.old.insert(replica.clone(), force.clone());
                    held.before.insert(replica, node);
                }
                Some(_) => {
                    after.set_allocation(node, id, None);
                    held.before.insert(replica, node);
                }
                None => {
                    after.set_allocation(node, id, None);
                    let (replica, from) = (replica_text(view, &replica), node_name(view, node));
                    held.changes.push(Move { replica, action: "stop", from, to: String::new(), why: Vec::new() });
                }
            }
        }
    }
    // In the middle of an update, or of a drain, what is wanted runs beside it already.
    for begun in [&mut held.beside, &mut held.old] {
        begun.retain(|replica, _| !held.keep.contains(replica));
    }
    held
}

/// A service as its deploy would write it: a job that is changed begins anew, and one that failed is tried again. What was
/// started anew is not so once more.
fn as_begun(view: &View, key: &ServiceKey, mut service: Service) -> Service {
    service.spec.restarted_ms = view.anew(key);
    let revision = RevisionId(hash64(&codec::encode(&service.spec)));
    let held = view.asked(key).filter(|(asked, _)| *asked == revision).and_then(|(_, held)| held.mode.job().copied());
    let has_failed = view.tally(key).failed > 0;
    if let Some(job) = service.mode.job_mut() {
        job.since = held.map_or(NEVER, |held| held.since);
        job.again = held.filter(|_| !has_failed).map_or(NEVER, |held| held.again);
    }
    service
}

/// Nothing that has ended yet counts from there on.
const NEVER: Hlc = Hlc(u64::MAX);

/// Of each service of which replicas would wait, or stay as they are: how many, and the nearest miss of the first of them.
fn homeless(changes: &[Move], stack: &StackName, services: &BTreeMap<ServiceName, Service>) -> Vec<String> {
    let mut counts: BTreeMap<(&str, &str), (usize, &Move)> = BTreeMap::new();
    for change in changes.iter().filter(|change| change.lacks_place()) {
        counts.entry((service_of(change), change.action)).or_insert((0, change)).0 += 1;
    }
    let line = |((service, action), (count, first)): ((&str, &str), (usize, &Move))| {
        let own = service.split_once('/').filter(|(of, _)| *of == stack.as_str());
        let name = own.and_then(|(_, name)| ServiceName::new(name).ok());
        let mode = name.and_then(|name| services.get(&name)).map(|service| service.mode);
        let of = if let Some(Mode::Replicated(all)) = mode { alloc::format!(" of {all}") } else { String::new() };
        let end = if action == "stay" {
            "stay as they are, since there is no room yet for the new ones"
        } else {
            "have no node now and wait"
        };
        let why = first.why.first().map_or("there is no node that could take work", String::as_str);
        alloc::format!("{service}: {count}{of} replicas {end}; nearest miss: {why}")
    };
    counts.into_iter().map(line).collect()
}
