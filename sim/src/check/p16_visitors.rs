//! P16: an application that `whatif` calls safe before a loss answers visitors during that loss. A public application
//! on the only entry does not stop when another site loses its uplink. Only scenarios with sites are checked.
//!
//! `whatif` speaks of one loss, so both promises end with the next step of the timeline.

use std::collections::BTreeSet;

use dunlin_core::Node;
use dunlin_gossip::model::{GroupId, Mode, Prefer, ServiceKey, StackName};

use super::p13_failover::{SURVIVAL_TIME, forecast_loss};
use super::subjects::Subjects;
use super::{expected, node_view, p1_convergence};
use crate::scenario::{Action, Cut, DataOrder, Order, Target};
use crate::world::World;
use crate::world::host::Host;
use crate::world::internet::Internet;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;
use crate::world::workload::Behaviour;

const PROMISE: &str = "p16-visitors";

/// A loss that lasts, and the promises about it.
#[derive(Debug)]
pub(crate) struct PromisedLoss {
    at: Nanos,
    hosts: Vec<HostNo>,
    /// The services of the applications that `whatif` has called safe.
    safe: Vec<ServiceKey>,
    /// The services that must not stop at all, each with the only entry.
    steady: Vec<(ServiceKey, HostNo)>,
}

/// Ends the promises about the last loss. If the step that is about to run is a loss, asks `whatif` about it.
pub(crate) fn record_step(world: &mut World, action: &Action) {
    world.checks.loss = None;
    if world.net.internet.is_none() {
        return;
    }
    let (hosts, is_uplink) = match action {
        Action::Order { how: Order::Data(DataOrder::PullPlug), hosts: Target::Hosts(hosts) } => (hosts.clone(), false),
        Action::Cut { how: Cut::Uplink, hosts: Target::Hosts(hosts) } => (world.list_site_hosts(hosts), true),
        _ => return,
    };
    if hosts.is_empty() {
        return;
    }

    let services = list_services(world);
    let safe: Vec<ServiceKey> = match ask_whatif(world, &hosts) {
        Some(at_risk) => services.iter().filter(|key| !at_risk.contains(key.stack.as_str())).cloned().collect(),
        None => Vec::new(),
    };
    if safe.len() < services.len() {
        let about = Subjects::of_hosts(hosts.iter().copied());
        let what = format!("`whatif` did not call `{}` of host {} safe", action.word(), hosts[0]);
        world.truth.figures.unsafe_losses += 1;
        world.truth.figures.record_case("unsafe-losses", world.now, about, what);
    }

    let steady = if is_uplink { list_steady(world, &hosts) } else { Vec::new() };
    world.checks.loss = Some(PromisedLoss { at: world.now, hosts, safe, steady });
}

/// The services that should always have a ready replica. A one-shot ends, and a global service may suit no host.
fn list_services(world: &World) -> Vec<ServiceKey> {
    let lasting = expected::wanted(world).into_iter().filter(|(key, service)| match service.mode {
        _ if !Behaviour::of(&service.spec.workload).is_long_running() => false,
        Mode::Global => world.hosts.iter().any(|host| is_served_on(world, host, key)),
        mode => matches!(mode, Mode::Replicated(1..)),
    });
    lasting.map(|(key, _)| key).collect()
}

/// The stacks that `whatif` says would not survive. `None` if it cannot know, because an earlier fault is undetected.
fn ask_whatif(world: &World, hosts: &[HostNo]) -> Option<BTreeSet<String>> {
    if p1_convergence::members_disagree(world, 0).is_some() {
        return None;
    }
    let applications = forecast_loss(world, hosts)?.applications;
    Some(applications.into_iter().filter(|it| !it.survives).map(|it| it.stack).collect())
}

/// The public services on the only entry, if the lost hosts are elsewhere. A service that asks for a lease is exempt.
fn list_steady(world: &World, lost: &[HostNo]) -> Vec<(ServiceKey, HostNo)> {
    let Some(entry) = find_only_entry(world).filter(|entry| !lost.contains(entry)) else { return Vec::new() };
    let mut steady = Vec::new();
    for (key, service) in expected::wanted(world) {
        let needs_no_lease = matches!(service.mode, Mode::Replicated(_)) && service.spec.prefer != Prefer::Majority;
        if needs_no_lease && is_public(world, &key) && is_served_on(world, &world.hosts[entry as usize], &key) {
            steady.push((key, entry));
        }
    }
    steady
}

fn find_only_entry(world: &World) -> Option<HostNo> {
    let mut entries = world.net.internet.as_ref()?.entries();
    let first = entries.next()?;
    entries.next().is_none().then_some(first)
}

fn is_public(world: &World, service: &ServiceKey) -> bool {
    let node = world.checked_hosts().find_map(|host| host.node.get());
    node.is_some_and(|node| node.view().is_public_service(service))
}

/// True if a group holds data of a public application on the only entry. A takeover could not help its visitors.
pub(super) fn is_on_only_entry(world: &World, node: &Node, id: GroupId) -> bool {
    let Some(entry) = find_only_entry(world) else { return false };
    let Some(group) = node.view().data_groups().get(&id) else { return false };
    let users = world.data.mounts.iter().filter(|(_, names)| names.iter().any(|it| group.members.contains_key(it)));
    let stacks: BTreeSet<&StackName> = users.map(|(key, _)| &key.stack).collect();
    group.home == world.hosts[entry as usize].id
        && node.view().services().keys().any(|key| stacks.contains(&key.stack) && is_public(world, key))
}

/// True if a host has a process of the service that runs, is ready and is not paused.
fn is_served_on(world: &World, host: &Host, service: &ServiceKey) -> bool {
    host.processes.all.values().any(|process| process.replica.service == *service && process.is_ready(world.now))
}

/// Checks the promises about the present loss. Reports one violation for each loss at most.
pub(super) fn check(world: &mut World) {
    let Some((about, detail)) = find_violation(world) else { return };
    world.checks.loss = None;
    world.violation(PROMISE, about, detail);
}

fn find_violation(world: &World) -> Option<(Subjects, String)> {
    let loss = world.checks.loss.as_ref()?;
    let internet = world.net.internet.as_ref()?;
    for (service, entry) in &loss.steady {
        if !is_served_on(world, &world.hosts[*entry as usize], service) {
            let detail = format!("{service} stops on the only entry, host {entry}, because another site is offline");
            return Some((Subjects::of_service(service, [*entry]).with_topic("only-entry"), detail));
        }
    }
    if world.now < loss.at + SURVIVAL_TIME {
        return None;
    }

    let first = loss.hosts[0];
    loss.safe.iter().find_map(|service| {
        let why = if internet.entries().next().is_some() && is_public(world, service) {
            explain_failed_visit(world, internet, service)?
        } else {
            let mut remaining = world.hosts.iter().filter(|host| !loss.hosts.contains(&host.no));
            if remaining.any(|host| is_served_on(world, host, service)) {
                return None;
            }
            "no remaining host runs it".to_owned()
        };
        let detail = format!("`whatif` called the loss of host {first} safe, but {service} does not answer: {why}");
        Some((Subjects::of_service(service, [first]).with_topic("whatif"), detail))
    })
}

/// True if each visit from the internet would reach a ready replica of a service.
pub(super) fn is_visited(world: &World, service: &ServiceKey) -> bool {
    world.net.internet.as_ref().is_some_and(|internet| explain_failed_visit(world, internet, service).is_none())
}

/// Says why a visit can fail. A resolver may ask any entry that answers, and a visitor may use any entry that it names.
fn explain_failed_visit(world: &World, internet: &Internet, service: &ServiceKey) -> Option<String> {
    let is_reachable = |no: &HostNo| internet.is_online(*no) && world.hosts[*no as usize].answers(world.now);
    let reachable: BTreeSet<HostNo> = internet.entries().filter(is_reachable).collect();
    if reachable.is_empty() {
        return Some("visitors reach no entry".to_owned());
    }

    let mut named = BTreeSet::new();
    for asked in &reachable {
        let answer = node_view::healthy_entries(world.hosts[*asked as usize].node.get()?);
        if answer.is_empty() {
            return Some(format!("host {asked} names no entry"));
        }
        for node in answer {
            let Some(no) = world.by_id.get(&node).copied() else {
                return Some(format!("host {asked} names a node that no longer exists"));
            };
            if !reachable.contains(&no) {
                return Some(format!("host {asked} names host {no}, which visitors do not reach"));
            }
            named.insert(no);
        }
    }
    let dead_end = named.into_iter().find(|entry| !leads_to_replica(world, *entry, service))?;
    Some(format!("host {dead_end} leads to no running replica"))
}

/// True if an entry knows of a ready replica that it reaches, and that really runs.
fn leads_to_replica(world: &World, entry: HostNo, service: &ServiceKey) -> bool {
    let Some(node) = world.hosts[entry as usize].node.get() else { return false };
    node_view::ready_nodes(node, service).iter().filter_map(|id| world.by_id.get(id)).any(|no| {
        (*no == entry || !world.net.is_partitioned(entry, *no))
            && is_served_on(world, &world.hosts[*no as usize], service)
    })
}
