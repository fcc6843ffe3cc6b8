//! Predicts where ports open and close: after a deploy, and after nodes are lost or drained.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::net::SocketAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Allocation, PublishScope, Service, ServiceKey, ServiceName, ServiceSpec, StackName, is_public,
};
use dunlin_placement::ports::is_floating_only;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::Move;
use super::successors::add_successors;
use super::visitors::{Clients, PublicUrls, Visitors};
use crate::http::routes;
use crate::network::open_ports::{OpenPorts, ServicePort};
use crate::text::{listed, node_name};
use crate::view::View;
use crate::view::headers::live_headers;

/// A URL that would stop answering.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct UrlChange {
    /// `stack/service`.
    pub service: String,
    /// The URL, or `address:port`.
    pub url: String,
    /// True if it would answer again once a replacement is ready.
    pub returns: bool,
    /// Where the port would be open instead, if the URL does not return.
    pub instead: Option<String>,
}

/// A floating address that would lose its owner.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct AddressMove {
    /// The address.
    pub address: String,
    /// The name of its owner.
    pub from: String,
    /// The names of the nodes that could take it; empty if none is left.
    pub candidates: Vec<String>,
}

/// Names each port of a running service that a deploy opens at more addresses than before.
pub(super) fn widened_ports(view: &View, stack: &StackName, services: &BTreeMap<ServiceName, Service>) -> Vec<String> {
    let mut widened = Vec::new();
    for (name, service) in services {
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        let Some(before) = view.services().get(&key).map(|current| &current.service.spec) else { continue };
        let scopes = |spec: &ServiceSpec| -> BTreeMap<_, PublishScope> {
            spec.each_cluster_port().map(|(port, cluster, _)| (port, cluster.scope)).collect()
        };
        let old = scopes(before);
        if scopes(&service.spec).iter().any(|(port, scope)| old.get(port) < Some(scope))
            || service.spec.forwarded_ports.iter().any(|it| before.find_forwarded(it.port).is_none())
        {
            widened.push((key, before, service));
        }
    }
    if widened.is_empty() {
        return Vec::new();
    }
    let mut after = view.clone();
    for (key, _, service) in &widened {
        after.suppose(key, Some((*service).clone()));
        finish_rollout(view, &mut after, key);
    }
    let open_before = OpenPorts::new(view);
    let open_after = OpenPorts::new(&after);
    let mut warnings = Vec::new();
    for (key, before, service) in &widened {
        for new in open_after.of(key, &service.spec) {
            let number = if new.is_forwarded { new.spec.fixed() } else { new.cluster_port() };
            let Some(port) = number else { continue };
            let is_same =
                |old: &ServicePort<'_>| (old.spec.protocol, old.spec.published) == (port.protocol, Some(port.number));
            let Some(old) = open_before.of(key, before).find(is_same) else { continue };
            let places = new_places(view, &old, &new);
            if !places.is_empty() {
                let way_out = "x-dunlin.publish: host keeps it on the hosts of its replicas";
                warnings.push(format!("{key}: port {port} now also opens on {}; {way_out}", listed(places)));
            }
        }
    }
    warnings
}

/// Gives a service's allocations the revision that is in force in `after`.
fn finish_rollout(view: &View, after: &mut View, key: &ServiceKey) {
    let Some(revision) = after.services().get(key).map(|current| current.revision) else { return };
    for (node, id, alloc) in view.of_service(key) {
        after.set_allocation(node, id, Some(Arc::new(Allocation { revision, ..alloc.clone() })));
    }
}

/// Names each port of a floating address that a deploy of `stack` takes from another stack.
pub(super) fn displaced_ports(view: &View, after: &View, stack: &StackName) -> Vec<String> {
    let names_address = |spec: &ServiceSpec| (0..spec.ports.len()).any(|index| is_floating_only(spec, index));
    let has_forwarded = view.services().values().any(|current| !current.service.spec.forwarded_ports.is_empty());
    if !has_forwarded && !after.services_of(stack).any(|(_, current)| names_address(&current.service.spec)) {
        return Vec::new();
    }
    let open_before = OpenPorts::new(view);
    let open_after = OpenPorts::new(after);
    let mut warnings = Vec::new();
    for (key, current) in view.services().iter().filter(|(key, _)| key.stack != *stack) {
        let spec = &current.service.spec;
        for (old, new) in open_before.of(key, spec).zip(open_after.of(key, spec)) {
            let Some(port) = old.spec.fixed() else { continue };
            for address in old.assigned_floating().into_iter().filter(|it| !new.assigned_floating().contains(it)) {
                warnings.push(format!(
                    "{key} loses port {port} at {address} to this stack; to keep it, add another address"
                ));
            }
        }
    }
    warnings
}

/// Names the addresses and nodes that have the `new` port open and not the `old` one, public addresses first.
fn new_places(view: &View, old: &ServicePort<'_>, new: &ServicePort<'_>) -> Vec<String> {
    let floating = new.assigned_floating().into_iter().filter(|address| !old.assigned_floating().contains(address));
    let mut places: Vec<(u8, String)> = floating.map(|address| (0, address.to_string())).collect();
    for (node, _) in live_headers(view) {
        let before = old.on_host(node);
        let mut added = new.on_host(node);
        added.retain(|at| !before.contains(at));
        let name = node_name(view, node);
        // A binding in the engine covers more addresses of its host than the one that `before` lists.
        let was_bound = old.hosts.get(&node).is_some_and(|bindings| !bindings.is_empty());
        match (added.iter().find(|at| is_public(at.ip())), added.first()) {
            (Some(public), _) => places.push((0, format!("{name} (public address {})", public.ip()))),
            (None, Some(_)) if was_bound => {}
            (None, Some(first)) if first.ip().is_loopback() => places.push((2, format!("{name} (localhost)"))),
            (None, Some(_)) => places.push((1, name)),
            (None, None) => {}
        }
    }
    places.sort();
    places.into_iter().map(|(_, place)| place).collect()
}

/// Predicts the effect of lost and drained nodes on fixed ports. `after` lacks the allocations that `moves` replace.
///
/// A port with a floating address is judged at that address. Any other is judged at each node that goes away, and at
/// the hosts of its replicas. In a cluster with entries, [`Visitors`] judges the public names and addresses.
pub(super) fn predict(
    view: &View,
    mut after: View,
    gone: &BTreeSet<NodeId>,
    interrupted: &BTreeSet<ServiceKey>,
    moves: &[Move],
    clients: Clients,
) -> (Vec<UrlChange>, Vec<AddressMove>, PublicUrls) {
    add_successors(view, &mut after, moves);
    let open_before = OpenPorts::new(view);
    let mut open_after = OpenPorts::new(&after);
    let mut addresses = Vec::new();
    for (address, owner) in &open_before.owners {
        let candidates = open_after.successors(*address);
        // That includes a drained owner while no undrained node could take the address.
        if candidates.contains(owner) {
            continue;
        }
        // The owner of a private address keeps it while its site is offline.
        if clients == Clients::Outside && open_before.is_private(*address) {
            continue;
        }
        match candidates.first() {
            Some(next) => open_after.owners.insert(*address, *next),
            None => open_after.owners.remove(address),
        };
        let mut candidates: Vec<String> = candidates.into_iter().map(|node| node_name(&after, node)).collect();
        candidates.sort_unstable();
        addresses.push(AddressMove { address: address.to_string(), from: node_name(view, *owner), candidates });
    }
    let mut visitors = Visitors::new(&open_before, &open_after);
    let mut urls = Vec::new();
    for (key, current) in view.services() {
        let spec = &current.service.spec;
        let ports = open_before.of(key, spec).zip(open_after.of(key, spec));
        for (old, new) in ports.filter(|(old, _)| old.spec.published.is_some() && !old.hosts.is_empty()) {
            let instead = new.hosts.keys().next().and_then(|host| new.best(*host));
            let mut judged = match clients {
                Clients::All => judge_addresses(&old, &new, gone),
                Clients::Outside => BTreeMap::new(),
            };
            if let Some(visitors) = &mut visitors {
                visitors.judge_port(key, spec, &old, &new, &mut judged);
            }
            for (at, is_still_open) in judged {
                let returns = is_still_open && !new.hosts.is_empty();
                if !returns || interrupted.contains(key) {
                    let instead = instead.filter(|_| !returns).map(|at| new.url(at));
                    urls.push(UrlChange { service: key.to_string(), url: old.url(at), returns, instead });
                }
            }
        }
    }
    urls.extend(predict_routes(view, &open_after, gone, interrupted, moves, clients, visitors.as_mut()));
    let public = visitors.map(|it| it.found).unwrap_or_default();
    (urls, addresses, public)
}

/// dunlin does not know where a name points. It assumes a floating address if there is one, and else the lost node.
fn predict_routes(
    view: &View,
    open_after: &OpenPorts<'_>,
    gone: &BTreeSet<NodeId>,
    interrupted: &BTreeSet<ServiceKey>,
    moves: &[Move],
    clients: Clients,
    mut visitors: Option<&mut Visitors<'_>>,
) -> Vec<UrlChange> {
    let has_local_proxy = !open_after.owners.is_empty() || gone.iter().all(|node| open_after.view.is_up(*node));
    let placed = moves.iter().filter(|change| !change.lacks_place());
    let placed: BTreeSet<&str> = placed.filter_map(|change| Some(change.replica.rsplit_once('.')?.0)).collect();
    let mut urls = Vec::new();
    for joined in routes::resolve(view).into_iter().filter(|joined| joined.refusal.is_none()) {
        let has_proxy = match &mut visitors {
            Some(visitors) if joined.route.host.is_public() => visitors.judge_name(joined.service, &joined.route.url()),
            _ if clients == Clients::Outside => continue,
            _ => has_local_proxy,
        };
        let needed = joined.auth_servers.iter().map(|(_, server)| *server).chain([joined.service]);
        let lost: Vec<&ServiceKey> = needed.filter(|key| interrupted.contains(*key)).collect();
        if !has_proxy || !lost.is_empty() {
            // A service that only waits for a dependency keeps its replicas, and so needs no new ones.
            let will_run = |key| has_ready(open_after.view, key) || placed.contains(key.to_string().as_str());
            let returns = has_proxy && lost.into_iter().all(will_run);
            urls.push(UrlChange {
                service: joined.service.to_string(),
                url: joined.route.url(),
                returns,
                instead: None,
            });
        }
    }
    urls
}

/// The addresses of the `old` port that people use, each with whether the `new` port is open there.
fn judge_addresses(
    old: &ServicePort<'_>,
    new: &ServicePort<'_>,
    gone: &BTreeSet<NodeId>,
) -> BTreeMap<SocketAddr, bool> {
    let floating = old.floating();
    if !floating.is_empty() {
        return floating.into_iter().map(|at| (at, new.floating().contains(&at))).collect();
    }
    let on_hosts = gone.iter().chain(old.hosts.keys()).filter_map(|node| {
        let at = old.on_host(*node).first().copied().filter(|at| !at.ip().is_loopback())?;
        Some((at, new.on_host(*node).contains(&at)))
    });
    on_hosts.collect()
}

/// The services that have a ready replica in `view` and none in `after`.
pub(super) fn interrupted(view: &View, after: &View) -> BTreeSet<ServiceKey> {
    view.services().keys().filter(|key| has_ready(view, key) && !has_ready(after, key)).cloned().collect()
}

/// True if a service has a ready replica on a node that is up.
pub(super) fn has_ready(view: &View, key: &ServiceKey) -> bool {
    view.of_service(key).any(|(node, _, alloc)| alloc.ready && view.is_up(node))
}
