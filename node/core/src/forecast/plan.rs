//! Predicts where a stack's replicas would run if it were deployed now.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Mode, ReplicaKey, RevisionId, RolloutPolicy, Service, ServiceKey, ServiceName, Slot, StackName,
    UpdateOrder, UpdatePolicy,
};
use dunlin_gossip::wire::codec;
use dunlin_placement::orders_misfit;
use dunlin_placement::preempt::Preemption;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::{Headroom, Move, ReplicaAction, ports, together};
use crate::contract::Rejection;
use crate::history::ChangedService;
use crate::network::{self, cluster_ports};
use crate::nodes::drain::max_parallel_moves;
use crate::projection::turns::{StopFirstQueue, queue_kept, replace_in_place};
use crate::projection::{
    Placements, QueuedReplica, budget, empty_ledger, headroom, place_all, refusals, take_leaseless, untaken, waiting,
};
use crate::rollout::pause_warning;
use crate::text::{node_name, replica_text};
use crate::validate;
use crate::view::{InForce, View};

/// The predicted effect of a deploy.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Planned {
    /// The number of unchanged replicas.
    pub keep: usize,
    /// The changes to all other replicas, including those of other stacks that would start or be preempted.
    pub changes: Vec<Move>,
    /// The number of `changes` that are `wait` or `stay`, because no node can run the replica.
    pub waiting: usize,
    /// The resources that would be free.
    pub headroom: Headroom,
    /// The warnings that `dunlin deploy` would print.
    pub warnings: Vec<String>,
    /// The notes about data that `dunlin deploy` would print.
    pub notes: Vec<String>,
    /// The existing services whose definitions would change.
    pub changed: Vec<ChangedService>,
}

/// Predicts the effect of a deploy.
///
/// A new revision replaces the old one on the same node if it fits there, slot by slot as in a rollout. With
/// `start-first`, the new revision needs room while the old one still runs. Waiting replicas of other stacks compete
/// for room by priority.
///
/// # Errors
/// The deploy would be refused. The rejection lists every error, one per line.
pub fn plan(
    view: &View,
    voters: &[NodeId],
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    policies: &BTreeMap<ServiceName, RolloutPolicy>,
) -> Result<Planned, Rejection> {
    let deploy = check_deploy(view, stack, services, policies)?;
    let open = untaken(&deploy.after);
    Ok(place_deploy(view, voters, stack, policies, deploy, open))
}

/// Checks a deploy in the agent's loop, and returns the warnings of its [`plan`]. A deploy that is too large for the
/// [`budget`] gets only those that need no placement.
pub(crate) fn deploy_warnings(
    view: &View,
    voters: &[NodeId],
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    policies: &BTreeMap<ServiceName, RolloutPolicy>,
) -> Result<Vec<String>, Rejection> {
    let deploy = check_deploy(view, stack, services, policies)?;
    let Some(open) = deploy.select_open(stack) else {
        let CheckedDeploy { services, after, mut warnings, .. } = deploy;
        warnings.extend(warn_of_ports(view, &after, stack, &services));
        warnings.extend(warn_of_rollouts(view, &after, stack, &services));
        return Ok(warnings);
    };
    Ok(place_deploy(view, voters, stack, policies, deploy, open).warnings)
}

/// A deploy that would not be refused, before any of its replicas is placed.
struct CheckedDeploy {
    /// The services, with their cluster ports resolved.
    services: BTreeMap<ServiceName, Service>,
    /// The view with these services, and without the claims that stop immediately.
    after: View,
    claims: ExistingClaims,
    warnings: Vec<String>,
}

impl CheckedDeploy {
    /// The replicas without an owner that the loop places. None if the deploy is too large for the loop.
    fn select_open(&self, stack: &StackName) -> Option<BTreeMap<ReplicaKey, InForce>> {
        budget::select_open(&self.after, stack, self.claims.beside.keys().chain(self.claims.old.keys()))
    }
}

fn update_policy(policies: &BTreeMap<ServiceName, RolloutPolicy>, key: &ServiceKey) -> UpdatePolicy {
    policies.get(&key.service).map(|policy| policy.update).unwrap_or_default()
}

fn check_deploy(
    view: &View,
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    policies: &BTreeMap<ServiceName, RolloutPolicy>,
) -> Result<CheckedDeploy, Rejection> {
    validate::cluster_size::check_stack(view, stack, services)?;
    let mut resolved = services.clone();
    cluster_ports::resolve(view, stack, &mut resolved);
    let services = &resolved;
    validate::check(stack, services)?;
    let nodes = view.candidates();
    let mut warnings = Vec::new();
    for (name, service) in services {
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        warnings.extend(validate::warnings(&key, service, &nodes));
    }
    warnings.extend(network::warnings::missing_on(stack, services, &nodes));
    warnings.extend(validate::rollouts(stack, services, policies, &nodes)?);
    let mut after = view.clone();
    let runs = crate::jobs::one_off::list_extra_runs(view, stack, services);
    let old = view.services_of(stack).filter(|(key, _)| !runs.contains_key(&key.service));
    let old: Vec<ServiceKey> = old.map(|(key, _)| key.clone()).collect();
    let new = services.iter().map(|(name, service)| {
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        (key, Some(service.clone()))
    });
    let new: BTreeMap<ServiceKey, Option<Service>> = old.into_iter().map(|key| (key, None)).chain(new).collect_map();
    for (key, service) in &new {
        after.suppose(key, service.clone().map(|service| as_deployed(view, key, service)));
    }
    warnings.extend(crate::http::routes::check_deploy(view, &after, stack)?);
    let claims = classify_claims(view, &mut after, new.keys(), |key| update_policy(policies, key));
    Ok(CheckedDeploy { services: resolved, after, claims, warnings })
}

/// Places the replicas that a deploy updates, and those in `open`, which have no owner.
fn place_deploy(
    view: &View,
    voters: &[NodeId],
    stack: &StackName,
    policies: &BTreeMap<ServiceName, RolloutPolicy>,
    deploy: CheckedDeploy,
    mut open: BTreeMap<ReplicaKey, InForce>,
) -> Planned {
    let CheckedDeploy { services, after, claims, mut warnings } = deploy;
    let services = &services;
    let ExistingClaims { keep, mut changes, before, beside, mut old } = claims;
    let from = |replica: &ReplicaKey| before.get(replica).copied();
    let is_others = |replica: &ReplicaKey| replica.service.stack != *stack;
    // This deploy does nothing for a replica of another stack that waits for its dependencies.
    open.retain(|replica, _| !is_others(replica) || after.unmet_dependency(&replica.service).is_none());
    for open in [&mut open, &mut old] {
        changes.extend(take_leaseless(&after, voters, open, is_others, from));
    }
    let [refused, refused_beside, refused_old] = [&open, &beside, &old].map(|open| refusals(&after, open));
    let candidates = after.candidates();
    let mix = after.mix();
    let mut ledger = empty_ledger(&candidates, &mix);
    let mut preemption = Preemption::new(|node| after.tenants(node));
    let together = |key: &ServiceKey| max_parallel_moves(&update_policy(policies, key));
    let mut queued = queue_kept(&waiting(&beside, &refused_beside), together, from);
    let rolling = StopFirstQueue::new(&waiting(&old, &refused_old), &open, together, from);
    let mut moves = BTreeMap::new();
    for entry in waiting(&open, &refused) {
        let place = from(entry.replica);
        match replace_in_place(&mut ledger, &after, &candidates, &mut preemption, &entry, place) {
            Some(replaced) => {
                moves.insert(entry.replica, replaced);
            }
            None => {
                queued.push(QueuedReplica { has_waited: is_others(entry.replica), ..QueuedReplica::open(entry, place) })
            }
        }
    }
    let mut placements = Placements { moves, ..Placements::default() };
    place_all(&mut ledger, &mut preemption, &after, &candidates, queued, rolling, &mut placements);
    let moves = placements.moves;
    let keep = keep.iter().filter(|replica| !moves.contains_key(*replica)).count();
    changes.extend(moves.into_values());
    changes.sort();
    let waiting = changes.iter().filter(|change| change.lacks_place()).count();
    warnings.extend(unplaced_warnings(&changes, stack, services));
    warnings.extend(ports::warnings(view, stack, services, &changes));
    warnings.extend(warn_of_ports(view, &after, stack, services));
    warnings.extend(ports::closed_warning(view, stack, services, &changes));
    warnings.extend(warn_of_rollouts(view, &after, stack, services));
    let notes = together::notes(&after, stack, &changes);
    Planned { keep, waiting, headroom: headroom(&candidates, &ledger), changes, warnings, notes, changed: Vec::new() }
}

/// The warnings about ports that need no placement.
fn warn_of_ports(
    view: &View,
    after: &View,
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
) -> Vec<String> {
    let mut warnings = Vec::new();
    warnings.extend(crate::http::upstreams::warn_of_port_changes(view, after, stack));
    warnings.extend(super::urls::widened_ports(view, stack, services));
    warnings.extend(super::urls::displaced_ports(view, after, stack));
    warnings
}

/// The warnings about paused rollouts, and about services that must run together.
fn warn_of_rollouts(
    view: &View,
    after: &View,
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
) -> Vec<String> {
    let keys = services.keys().map(|name| ServiceKey { stack: stack.clone(), service: name.clone() });
    let mut warnings: Vec<String> = keys.filter_map(|key| pause_warning(view, &key)).collect();
    warnings.extend(together::warnings(after, stack));
    warnings
}

/// Checks a stack to which the service `key` was added, and returns only the warnings about that service.
pub(crate) fn warnings_of(
    view: &View,
    voters: &[NodeId],
    key: &ServiceKey,
    services: &BTreeMap<ServiceName, Service>,
) -> Result<Vec<String>, Rejection> {
    let policies = BTreeMap::new();
    let deploy = check_deploy(view, &key.stack, services, &policies)?;
    let Some(service) = services.get(&key.service) else { return Ok(Vec::new()) };
    let mut warnings = validate::warnings(key, service, &view.candidates());
    let Some(open) = deploy.select_open(&key.stack) else { return Ok(warnings) };

    let mut changes = place_deploy(view, voters, &key.stack, &policies, deploy, open).changes;
    let name = key.to_string();
    let only = [(key.service.clone(), service.clone())].collect_map();
    changes.retain(|change| service_of(change) == name);
    warnings.extend(unplaced_warnings(&changes, &key.stack, &only));
    warnings.extend(ports::warnings(view, &key.stack, &only, &changes));
    Ok(warnings)
}

/// The `stack/service` of a move's replica.
fn service_of(change: &Move) -> &str {
    change.replica.rsplit_once('.').map_or(change.replica.as_str(), |(service, _)| service)
}

/// The existing claims of a stack, grouped by what a deploy does to them.
#[derive(Default)]
struct ExistingClaims {
    keep: BTreeSet<ReplicaKey>,
    /// The replicas that stop.
    changes: Vec<Move>,
    /// The current node of each replica that is updated. With `stop-first`, the new revision tries that node first.
    before: BTreeMap<ReplicaKey, NodeId>,
    /// The replicas whose new revision starts while the old one runs.
    beside: BTreeMap<ReplicaKey, InForce>,
    /// The replicas whose old revision runs until the lower slots are updated.
    old: BTreeMap<ReplicaKey, InForce>,
}

/// Groups the existing claims. Claims that stop immediately are removed from `after`.
fn classify_claims<'a>(
    view: &View,
    after: &mut View,
    services: impl Iterator<Item = &'a ServiceKey>,
    update: impl Fn(&ServiceKey) -> UpdatePolicy,
) -> ExistingClaims {
    let mut held = ExistingClaims::default();
    for key in services {
        let claims: Vec<(NodeId, AllocId, ReplicaKey, _, bool)> = view
            .of_service(key)
            .filter(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(*node))
            .map(|(node, id, alloc)| (node, id, alloc.replica.clone(), alloc.revision, after.is_current_run(alloc)))
            .collect();
        // A replica on a drained node stays until its successor is ready, whatever its revision.
        let leaves = |node, service: &Service| view.is_drained(node) && service.mode.job().is_none();
        let UpdatePolicy { order, parallelism, .. } = update(key);
        let is_lone = after.services().get(key).is_some_and(|current| after.is_lone(key, &current.service.spec));
        let starts_first = |node, slot: Slot, service: &Service| {
            // A replica of a global service cannot move, so it is updated in place if its node accepts no new replicas.
            let is_bound =
                matches!(slot, Slot::Node(_)) && orders_misfit(&service.spec, view.orders_of(node)).is_some();
            let may = !is_bound && !is_lone && service.mode.job().is_none();
            order == UpdateOrder::StartFirst && may
        };
        // Replicas of a global service do not wait for each other.
        let waits = |service: &Service| parallelism > 0 && matches!(service.mode, Mode::Replicated(_));
        for (node, id, replica, revision, is_of_this_run) in claims {
            match after.wanted(&replica) {
                Some(current) if current.revision == revision && is_of_this_run => {
                    held.keep.insert(replica);
                }
                Some(current)
                    if starts_first(node, replica.slot, &current.service) || leaves(node, &current.service) =>
                {
                    held.beside.insert(replica.clone(), current.clone());
                    held.before.insert(replica, node);
                }
                Some(current) if waits(&current.service) => {
                    held.old.insert(replica.clone(), current.clone());
                    held.before.insert(replica, node);
                }
                Some(_) => {
                    after.set_allocation(node, id, None);
                    held.before.insert(replica, node);
                }
                None => {
                    after.set_allocation(node, id, None);
                    let replica = replica_text(view, &replica);
                    let from = node_name(view, node);
                    held.changes.push(Move {
                        replica,
                        action: ReplicaAction::Stop.to_string(),
                        from,
                        to: String::new(),
                        why: Vec::new(),
                    });
                }
            }
        }
    }
    // During an update or a drain, the wanted revision may already run beside the old one.
    for begun in [&mut held.beside, &mut held.old] {
        begun.retain(|replica, _| !held.keep.contains(replica));
    }
    held
}

/// Returns a service as a deploy would write it. A changed job starts over, and a failed job is retried. The time of
/// the last restart is kept, so the deploy does not cause another restart.
fn as_deployed(view: &View, key: &ServiceKey, mut service: Service) -> Service {
    service.spec.restarted_ms = view.restarted_ms(key);
    let revision = RevisionId(hash64(&codec::encode(&service.spec)));
    let held =
        view.last_written(key).filter(|(asked, _)| *asked == revision).and_then(|(_, held)| held.mode.job().copied());
    let has_failed = view.tally(key).failed > 0;
    if let Some(job) = service.mode.job_mut() {
        job.since = held.map_or(NEVER, |held| held.since);
        job.again = held.filter(|_| !has_failed).map_or(NEVER, |held| held.again);
    }
    service
}

/// The latest possible timestamp. A job with this timestamp ignores all existing records of finished runs.
const NEVER: Hlc = Hlc(u64::MAX);

/// Returns one warning for each service with unplaced replicas. The warning has their number, and the first reason why
/// the first replica fits nowhere.
fn unplaced_warnings(changes: &[Move], stack: &StackName, services: &BTreeMap<ServiceName, Service>) -> Vec<String> {
    let mut counts: BTreeMap<(&str, &str), (usize, &Move)> = BTreeMap::new();
    for change in changes.iter().filter(|change| change.lacks_place()) {
        counts.entry((service_of(change), change.action.as_str())).or_insert((0, change)).0 += 1;
    }
    let line = |((service, _), (count, first)): ((&str, &str), (usize, &Move))| {
        let own = service.split_once('/').filter(|(of, _)| *of == stack.as_str());
        let name = own.and_then(|(_, name)| ServiceName::new(name).ok());
        let mode = name.and_then(|name| services.get(&name)).map(|service| service.mode);
        let of = if let Some(Mode::Replicated(all)) = mode { alloc::format!(" of {all}") } else { String::new() };
        let end = if first.action() == Some(ReplicaAction::Stay) {
            "stay as they are, since there is no room yet for the new ones"
        } else {
            "have no node now and wait"
        };
        let why = first.why.first().map_or("no node is available", String::as_str);
        alloc::format!("{service}: {count}{of} replicas {end}; nearest miss: {why}")
    };
    counts.into_iter().map(line).collect()
}
