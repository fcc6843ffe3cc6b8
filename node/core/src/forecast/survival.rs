//! Judges whether whole applications would survive the loss of nodes, and how to make them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{DataGroup, GroupId, Mode, Prefer, ServiceKey, StackName, VolumeName};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::data_loss::DataChange;
use super::paths::{Partition, list_relays};
use super::urls::has_ready;
use super::visitors::list_serving_entries;
use super::{DataAction, Move, UrlChange, reach};
use crate::data::deploy::host_paths::{HOME_REMEDY, list_left_behind};
use crate::data::failover::conditions::{Unarmed, find_standby, is_armed, is_being_restored};
use crate::http::routes;
use crate::lease::terms::LEASE;
use crate::public_zone::records::list_working_servers;
use crate::public_zone::{find_keeper, list_usable};
use crate::view::View;

/// The time until other nodes start the replicas of a silent host that need no lease, in seconds.
const DETECTION: u64 = 4;
/// How many entries are supposed lost in turn. They all fail alike, so the rest would only lengthen a list of names.
const MAX_CRITICAL_ENTRIES: usize = 3;
/// How many hosts are supposed lost in turn because their replicas could preempt others. A guess.
const MAX_PREEMPTING_HOSTS: usize = 32;

/// The predicted effect on one stack.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Survival {
    /// The stack.
    pub stack: String,
    /// True if it would answer at the same URLs and with its data, without an operator.
    pub survives: bool,
    /// If it survives, about how many seconds pass until its last lost service starts again. 0 if none is interrupted.
    pub restarts_after_s: u64,
    /// The volumes and folders that would lack their last writes.
    pub taken_over: Vec<String>,
    /// Why it would not survive.
    pub risks: Vec<Risk>,
}

/// One reason why a stack would not survive.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct Risk {
    /// The effect of the loss, as a sentence for people.
    pub why: String,
    /// A command or a step that prevents it.
    pub remedy: String,
}

/// The effects of a loss on replicas, URLs and data.
pub(super) struct Effects<'a> {
    /// The services that would have no ready replica until others start.
    pub(super) interrupted: &'a BTreeSet<ServiceKey>,
    pub(super) moves: &'a [Move],
    pub(super) urls: &'a [UrlChange],
    pub(super) data: &'a [DataChange],
    pub(super) partition: Option<Partition>,
    /// The risks from lost entries, relays and uplinks.
    pub(super) site_risks: &'a [(StackName, Risk)],
}

/// The stacks whose services use some of this data.
fn find_users<'a>(view: &'a View, volumes: &[String]) -> BTreeSet<&'a StackName> {
    let uses = |key: &ServiceKey, spec| view.ties(key, spec).iter().any(|name: &VolumeName| volumes.contains(&name.0));
    let services = view.services().iter().filter(|(_, current)| !current.service.mode.is_global());
    services.filter(|(key, current)| uses(key, &current.service.spec)).map(|(key, _)| &key.stack).collect()
}

/// A forecast has no clock. So the pause after several takeovers counts only if the home has not armed the group again.
fn find_obstacle(view: &View, voters: &[NodeId], id: GroupId, group: &DataGroup) -> Option<Unarmed> {
    find_standby(view, voters, id, group, None).err().or_else(|| {
        let last_takeover = view.successions().get(&id)?.takeovers.iter().max().copied();
        find_standby(view, voters, id, group, last_takeover).err().filter(|_| !is_armed(view, id, group))
    })
}

/// Why data that asks for failover would not be taken over, and the remedy.
fn explain_unarmed(view: &View, voters: &[NodeId], volume: &str) -> (String, String) {
    let group = view.group_of(&VolumeName(volume.to_string()));
    match group.and_then(|(id, group)| find_obstacle(view, voters, id, group)) {
        Some(why) => (format!("{volume} would not fail over: {why}"), why.remedy(view, volume)),
        None if group.is_some_and(|(_, group)| is_being_restored(view, group)) => (
            format!("{volume} is being restored, and does not fail over at the end of that"),
            Unarmed::Moving.remedy(view, volume),
        ),
        None => (
            format!("{volume} is still getting ready for failover, or too few nodes would be left"),
            "dunlin volume ls".to_string(),
        ),
    }
}

/// True if a service should have a ready replica and has none. A global service should once a host has claimed a slot.
fn is_down(view: &View, key: &ServiceKey, mode: Mode) -> bool {
    let is_claimed = || view.of_service(key).any(|(node, ..)| view.is_up(node));
    (matches!(mode, Mode::Replicated(1..)) || (mode == Mode::Global && is_claimed()))
        && !has_ready(view, key)
        && !view.list_ended_slots(key).into_values().any(|has_succeeded| has_succeeded)
}

/// The risk for data that a partition would stop, keep from its takeover, or hide from visitors.
fn judge_partitioned_data(view: &View, voters: &[NodeId], change: &DataChange, partition: Partition) -> Option<Risk> {
    let DataChange { home, other, why, .. } = change;
    let first = change.volumes.first()?;
    let group = view.group_of(&VolumeName(first.clone()));
    let is_armed = group.is_some_and(|(id, group)| is_armed(view, id, group));
    let is_standby_apart =
        group.is_some_and(|(_, it)| it.standby.is_some_and(|to| view.sites().are_apart(it.home, to)));
    let cause = partition.cause();
    let stays = format!("{first} would stay on {home}, which visitors would not reach");
    let (why, remedy) = match change.action()? {
        DataAction::Stop => {
            (format!("{home} would lose the lease of {first} {cause}"), partition.data_remedy(view, first))
        }
        DataAction::Promote if is_armed && why.is_empty() && partition == Partition::Relay => {
            (format!("{other} could not take {first} over {cause}"), "add a second public node".to_string())
        }
        DataAction::CutOff if !is_standby_apart => {
            (stays, format!("dunlin volume protect failover {first} --on NODE # a node at another site"))
        }
        DataAction::CutOff if is_armed => (stays, "add a node at a third site".to_string()),
        DataAction::CutOff if change.wants_failover => explain_unarmed(view, voters, first),
        DataAction::CutOff => (stays, format!("dunlin volume protect failover {first}")),
        _ => return None,
    };
    Some(Risk { why, remedy })
}

fn judge_data(view: &View, voters: &[NodeId], change: &DataChange) -> Option<Risk> {
    let DataChange { home, other, why, .. } = change;
    let first = change.volumes.first()?;
    let protect = format!("dunlin volume protect failover {first}");
    let (why, remedy) = match change.action()? {
        DataAction::Lose if why.is_empty() => {
            let name = VolumeName(first.clone());
            match view.find_exclusion(&name) {
                Some(cause) => {
                    let remedy = Unarmed::Excluded(name, cause.clone()).remedy(view, first);
                    (format!("{first} has no other copy: {cause}"), remedy)
                }
                None => (format!("{first} has no other copy"), protect),
            }
        }
        DataAction::Lose => (format!("{first} would be lost: {why}"), "dunlin volume ls".to_string()),
        DataAction::Promote if !why.is_empty() => (
            format!("{other} could not take {first} over: {why}"),
            Unarmed::StandbyUnfit(why.clone()).remedy(view, first),
        ),
        DataAction::Promote if change.wants_failover => explain_unarmed(view, voters, first),
        DataAction::Promote => (format!("an operator would have to promote the copy of {first}"), protect),
        DataAction::Stop => (format!("{home} would lose the lease of {first}"), "add nodes".to_string()),
        _ => return None,
    };
    Some(Risk { why, remedy })
}

/// Judges each stack that a loss affects, or that is down without it.
pub(super) fn judge(view: &View, voters: &[NodeId], effects: &Effects<'_>) -> Vec<Survival> {
    let mut stacks: BTreeMap<&StackName, Survival> = BTreeMap::new();
    for (stack, risk) in effects.site_risks {
        stacks.entry(stack).or_default().risks.push(risk.clone());
    }
    for change in effects.data {
        let risk = effects.partition.and_then(|partition| judge_partitioned_data(view, voters, change, partition));
        let risk = risk.or_else(|| judge_data(view, voters, change));
        let is_takeover = change.action() == Some(DataAction::TakeOver);
        for stack in find_users(view, &change.volumes).into_iter().filter(|_| is_takeover || risk.is_some()) {
            let row = stacks.entry(stack).or_default();
            row.risks.extend(risk.clone());
            if is_takeover {
                row.taken_over.extend(change.volumes.iter().cloned());
                row.restarts_after_s = LEASE.as_secs();
            }
        }
    }
    let refusals = routes::list_refusals(view, &routes::resolve(view));
    let has_risk: BTreeSet<&StackName> =
        stacks.iter().filter(|(_, row)| !row.risks.is_empty()).map(|(stack, _)| *stack).collect();
    for (key, current) in view.services().iter().filter(|(key, _)| !has_risk.contains(&key.stack)) {
        let name = key.to_string();
        let mut moves = effects.moves.iter().filter(|it| it.replica.rsplit_once('.').is_some_and(|it| it.0 == name));
        let is_interrupted = effects.interrupted.contains(key) && current.service.mode.job().is_none();
        let risk = if is_interrupted && moves.clone().all(Move::lacks_place) {
            let reasons = moves.next().map_or_else(|| "no other node suits it".to_string(), |it| it.why.join("; "));
            Some(Risk {
                why: format!("{name} would have no node: {reasons}"),
                remedy: match current.service.spec.host_tie() {
                    Some((_, path)) => {
                        format!("if any host's {path} will do, give its mount `x-dunlin: {{shared: true}}`")
                    }
                    None => format!("dunlin explain {name}.1"),
                },
            })
        } else if is_interrupted && let Some(path) = list_left_behind(&key.stack, &current.service).first() {
            Some(Risk {
                why: format!("{name} would start without its data in {path}"),
                remedy: HOME_REMEDY.to_string(),
            })
        } else if is_down(view, key, current.service.mode) {
            Some(Risk {
                why: format!("{name} has no ready replica even now"),
                remedy: format!("dunlin explain {name}.1"),
            })
        } else if is_interrupted && view.of_service(key).any(|(.., alloc)| alloc.is_in_first_start()) {
            Some(Risk {
                why: format!("{name} is in its first start, so its data would stay half made"),
                remedy: "dunlin whatif --lose-any --wait".to_string(),
            })
        } else if let Some((_, why)) = refusals.iter().find(|((service, _), _)| *service == key) {
            Some(Risk { why: why.clone(), remedy: "dunlin route ls".to_string() })
        } else {
            reach::find_risk(view, key, &current.service, effects)
        };
        if is_interrupted || risk.is_some() {
            let row = stacks.entry(&key.stack).or_default();
            let delay = if current.service.spec.prefer == Prefer::Majority { LEASE.as_secs() } else { DETECTION };
            row.restarts_after_s = row.restarts_after_s.max(delay);
            row.risks.extend(risk);
        }
    }
    let rows = stacks.into_iter().map(|(stack, row)| {
        let survives = row.risks.is_empty();
        let restarts_after_s = if survives { row.restarts_after_s } else { 0 };
        Survival { stack: stack.to_string(), survives, restarts_after_s, ..row }
    });
    rows.collect()
}

/// The hosts of replicas that could preempt others after a loss, starting with the host that has most of those.
fn list_preempting_hosts(view: &View) -> Vec<NodeId> {
    let mut has_victims = BTreeMap::new();
    let mut counts: BTreeMap<NodeId, usize> = BTreeMap::new();
    for (key, current) in view.services().iter().filter(|(_, current)| !current.service.mode.is_global()) {
        let priority = current.service.spec.priority;
        if !*has_victims.entry(priority).or_insert_with(|| view.has_preemptible(priority)) {
            continue;
        }
        for (node, ..) in view.of_service(key).filter(|(node, _, alloc)| alloc.phase.is_live() && view.is_up(*node)) {
            *counts.entry(node).or_default() += 1;
        }
    }

    let mut hosts: Vec<(NodeId, usize)> = counts.into_iter().collect();
    hosts.sort_by_key(|(_, count)| Reverse(*count));
    hosts.into_iter().map(|(node, _)| node).collect()
}

/// The nodes whose loss is enough to find each stack that would not survive the loss of some node: the homes of data
/// and the standbys of those that are down, the voters, the owners of floating addresses, a host of each service, and
/// the hosts of replicas that could preempt. With sites or entries, also a relay, a few entries, one of each IP family,
/// a keeper of each public name, and an entry among the hosts of each service.
#[must_use]
pub fn list_critical_nodes(view: &View, voters: &[NodeId]) -> BTreeSet<NodeId> {
    let standbys = view.data_groups().values().filter(|group| !view.is_up(group.home)).filter_map(|it| it.standby);
    let homes = view.volumes().values().map(|home| home.node).chain(standbys);
    let hosts = view.services().keys().filter_map(|key| {
        view.of_service(key).find(|(node, _, alloc)| alloc.ready && view.is_up(*node)).map(|(node, ..)| node)
    });
    let owners = crate::network::open_ports::OpenPorts::new(view).owners.into_values();
    let mut nodes: BTreeSet<NodeId> = homes.chain(hosts).chain(owners).chain(voters.iter().copied()).collect();
    nodes.extend(list_preempting_hosts(view).into_iter().take(MAX_PREEMPTING_HOSTS));

    if !view.sites().is_empty() || !view.sites().entries().is_empty() {
        nodes.extend(list_relays(view).next());
        nodes.extend(list_serving_entries(view).into_iter().take(MAX_CRITICAL_ENTRIES));
        for is_ipv4 in [true, false] {
            nodes.extend(list_usable(view).find(|(_, address)| address.is_ipv4() == is_ipv4).map(|(node, _)| node));
        }
        nodes.extend(list_working_servers(view).into_iter().find(|node| view.is_up(*node)));
        nodes.extend(view.public_zones().filter_map(|zone| find_keeper(view, zone)));
        for key in view.services().keys() {
            let mut ready = view.of_service(key).filter(|(.., alloc)| alloc.ready).map(|(node, ..)| node);
            nodes.extend(ready.find(|node| view.is_up(*node) && view.sites().is_entry(*node)));
        }
    }
    nodes.retain(|node| view.is_up(*node));
    nodes
}
