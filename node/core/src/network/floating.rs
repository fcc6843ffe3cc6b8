//! The records of floating addresses: which nodes may own one, the checks before one is added or removed, and this
//! node's status in its header. The agent runs the elections, on a thread of their own.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{FloatingAddress, FloatingStatus, NodeHeader, ServiceKey, is_public};
use dunlin_gossip::wire::{RecordId, codec};
use dunlin_network::floating::{Candidate, MAX_ADDRESSES, Ownership, candidates, interface_for};
use dunlin_network::{NetworkMap, is_behind_nat};
use dunlin_placement::{ConstraintSet, value_error};
use ipnet::IpNet;

use super::nat::is_nat_entry;
use crate::contract::AddressRejection;
use crate::snapshot::Batch;
use crate::text::{listed, node_name};
use crate::view::View;

/// The longest path of a hook, which is Linux's limit.
const MAX_HOOK: usize = 4_096;
/// The most constraints of one address.
const MAX_CONSTRAINTS: usize = 16;

/// The headers of all nodes, with the labels that operators have set.
fn headers(view: &View) -> impl Iterator<Item = (NodeId, &NodeHeader)> {
    view.nodes().iter().filter_map(|(node, known)| Some((*node, known.header.as_deref()?)))
}

/// The nodes that may own an address, whether or not they are up or drained.
pub(crate) fn may_own<'a>(
    view: &'a View,
    address: IpAddr,
    options: &'a FloatingAddress,
) -> impl Iterator<Item = NodeId> + 'a {
    let constraints = ConstraintSet::new(if planted(Bug::OwnerUnconstrained) { &[] } else { &options.constraints });
    headers(view).filter_map(move |(node, header)| {
        let ingress = header.ingress.as_ref()?;
        let is_on_subnet = options.is_routed || interface_for(address, ingress).is_some();
        (is_on_subnet && constraints.violated(node, header).is_none()).then_some(node)
    })
}

/// A node behind a cloud's NAT that may own a routed address. The cloud may map a public address to that one too.
pub(super) fn candidate_behind_nat(view: &View, address: IpAddr, options: &FloatingAddress) -> Option<NodeId> {
    if !options.is_routed {
        return None;
    }
    may_own(view, address, options).find(|node| {
        let header = view.nodes().get(node).and_then(|known| known.header.as_deref());
        header.is_some_and(|it| it.ingress.as_ref().is_some_and(|host| is_behind_nat(it.service_address, host)))
    })
}

/// The statuses that the live nodes report for an address.
pub(crate) fn statuses(view: &View, address: IpAddr) -> impl Iterator<Item = (NodeId, &FloatingStatus)> {
    let all = headers(view).filter_map(move |(node, header)| Some((node, header.floating.get(&address)?)));
    all.filter(|(node, _)| view.is_up(*node))
}

/// The live nodes that hold an address.
pub(crate) fn owners(view: &View, address: IpAddr) -> Vec<NodeId> {
    let holding = statuses(view, address).filter(|(_, status)| is_holding(status));
    let mut owners: Vec<NodeId> = holding.map(|(node, _)| node).collect();
    // The header of an owner that has just died still names the address.
    let is_alive = |node: &NodeId| view.nodes().get(node).is_some_and(|known| known.state == Some(MemberState::Alive));
    if owners.iter().any(is_alive) {
        owners.retain(is_alive);
    }
    owners
}

/// A node that held an address when it went down.
pub(crate) fn lost_owner(view: &View, address: IpAddr) -> Option<NodeId> {
    headers(view).find(|(node, header)| holds(header, address) && !view.is_up(*node)).map(|(node, _)| node)
}

/// The addresses that a node says it holds.
pub(crate) fn held_by(view: &View, node: NodeId) -> Vec<IpAddr> {
    let Some(header) = view.nodes().get(&node).and_then(|known| known.header.as_deref()) else { return Vec::new() };
    header.floating.keys().copied().filter(|address| holds(header, *address)).collect()
}

fn holds(header: &NodeHeader, address: IpAddr) -> bool {
    header.floating.get(&address).is_some_and(is_holding)
}

/// The live nodes that may own an address, in the order in which they take it.
pub(crate) fn live_candidates(map: Option<&NetworkMap>, address: IpAddr) -> Vec<Candidate> {
    map.into_iter().flat_map(|map| candidates(map, address)).filter(|candidate| !candidate.is_down).collect()
}

/// True if a node with this status holds the address.
const fn is_holding(status: &FloatingStatus) -> bool {
    matches!(status, FloatingStatus::Owner | FloatingStatus::HookRunning | FloatingStatus::HookFailed(_))
}

/// The part of the map from which agents choose the owners.
pub(super) fn ownership(view: &View) -> Ownership {
    let addresses = &view.addressing().floating;
    if addresses.is_empty() {
        return Ownership::default();
    }
    let mut ownership =
        Ownership { addresses: addresses.clone(), drained: view.drained().clone(), ..Ownership::default() };
    for (address, _) in addresses.iter().filter(|(_, options)| options.is_routed) {
        for (node, header) in headers(view) {
            let Some(status) = header.floating.get(address).filter(|status| is_holding(status)) else { continue };
            ownership.routed_owners.insert((*address, node));
            if *status != FloatingStatus::Owner {
                ownership.unconfirmed.insert((*address, node));
            }
        }
    }
    ownership
}

/// The write that adds an address or changes its options, and the warnings for the operator.
pub(crate) fn add(
    view: &View,
    address: IpAddr,
    options: &FloatingAddress,
) -> Result<(Batch, Vec<String>), AddressRejection> {
    check_options(options)?;
    check_address(view, address)?;
    let known = &view.addressing().floating;
    if known.len() >= MAX_ADDRESSES && !known.contains_key(&address) {
        return Err(AddressRejection::TooMany);
    }
    if !options.is_routed {
        check_subnet(view, address)?;
    }
    let mut warnings = Vec::new();
    match may_own(view, address, options).count() {
        0 => return Err(AddressRejection::NoNodeMeets { address }),
        1 => warnings.push(format!("only one node may hold {address}, so the address is lost with that node")),
        _ => {}
    }
    let rule = "only ports that name it, or have `x-dunlin.publish: public`, are open there";
    if is_public(address) {
        warnings.push(format!("{address} is public, so {rule}"));
    } else if let Some(node) = candidate_behind_nat(view, address, options) {
        warnings.push(format!("{address} counts as public, because {} is behind NAT: {rule}", node_name(view, node)));
    } else if options.is_routed && may_own(view, address, options).any(|node| is_nat_entry(view, node)) {
        let rule = "only ports that name it, or have `x-dunlin.publish: public`, admit public clients";
        warnings.push(format!("a cloud's NAT may lead to {address}, so {rule}"));
    }
    Ok((Vec::from([(RecordId::floating_address(address), Some(codec::encode(options)))]), warnings))
}

/// True for an absolute path that Linux accepts, without control characters.
pub(crate) fn is_valid_hook(hook: &str) -> bool {
    hook.starts_with('/') && hook.len() <= MAX_HOOK && !hook.contains(char::is_control)
}

fn check_options(options: &FloatingAddress) -> Result<(), AddressRejection> {
    match &options.hook {
        None if options.is_routed => return Err(AddressRejection::MissingHook),
        Some(hook) if !is_valid_hook(hook) => return Err(AddressRejection::InvalidHook),
        None | Some(_) => {}
    }
    if options.constraints.len() > MAX_CONSTRAINTS {
        return Err(AddressRejection::TooManyConstraints { limit: MAX_CONSTRAINTS });
    }
    for constraint in &options.constraints {
        if let Some(error) = value_error(constraint) {
            let error = format!("the constraint {constraint} is invalid: {error}");
            return Err(AddressRejection::InvalidConstraint { error, remedy: String::new() });
        }
    }
    Ok(())
}

/// Refuses an address that no host can have, or that the cluster uses already.
fn check_address(view: &View, address: IpAddr) -> Result<(), AddressRejection> {
    let is_special = match address {
        IpAddr::V4(address) => address.is_link_local() || matches!(address.octets(), [0 | 240.., ..]),
        IpAddr::V6(address) => address.is_unicast_link_local() || address.to_ipv4().is_some(),
    };
    if is_special || address.is_loopback() || address.is_multicast() {
        return Err(AddressRejection::NotUnicast { address });
    }
    let pools = view.addressing().pools.into_iter().flat_map(|pools| [pools.containers, pools.services]);
    if let Some(pool) = pools.map(IpNet::from).find(|pool| pool.contains(&address)) {
        return Err(AddressRejection::InPool { address, pool });
    }
    // A hook may have put a floating address on an interface, and its options must stay changeable.
    let is_new = !view.addressing().floating.contains_key(&address);
    for (_, header) in headers(view).filter(|_| is_new) {
        let mut interfaces = header.ingress.iter().flat_map(|ingress| &ingress.addresses);
        if header.has_address(address) || interfaces.any(|interface| interface.address == address) {
            return Err(AddressRejection::OfNode { address, node: header.name.to_string() });
        }
    }
    if headers(view).all(|(_, header)| header.ingress.is_none()) {
        return Err(AddressRejection::NoServiceNetwork);
    }
    Ok(())
}

/// Refuses an address that ARP cannot move: one outside the nodes' subnets, or at the edge of one.
fn check_subnet(view: &View, address: IpAddr) -> Result<(), AddressRejection> {
    let interfaces = headers(view).filter_map(|(_, header)| header.ingress.as_ref()).flat_map(|it| &it.addresses);
    let on_wire = interfaces.filter(|interface| interface.hardware.is_some());
    let mut subnets: Vec<IpNet> =
        on_wire.filter_map(|it| IpNet::new(it.address, it.prefix_len).ok()).map(|subnet| subnet.trunc()).collect();
    subnets.sort_unstable();
    subnets.dedup();
    let Some(&subnet) = subnets.iter().find(|subnet| subnet.contains(&address)) else {
        let subnets =
            if subnets.is_empty() { "none".into() } else { listed(subnets.iter().map(IpNet::to_string).collect()) };
        return Err(AddressRejection::OutsideSubnets { address, subnets });
    };
    if address == subnet.network() || (address.is_ipv4() && address == subnet.broadcast()) {
        return Err(AddressRejection::EdgeOfSubnet { address, subnet });
    }
    Ok(())
}

/// The write that removes an address. Only with `force` may a service still name it.
pub(crate) fn remove(view: &View, address: IpAddr, force: bool) -> Result<Batch, AddressRejection> {
    if !view.addressing().floating.contains_key(&address) {
        return Err(AddressRejection::NoSuchAddress { address });
    }
    let names_it = |key: &&ServiceKey| {
        view.network_spec(key).is_some_and(|service| {
            service.spec.each_cluster_port().any(|(.., port)| service.spec.host_ips.of(&port.name).contains(&address))
        })
    };
    let services: Vec<String> = view.services().keys().filter(names_it).map(ToString::to_string).collect();
    if !force && !services.is_empty() {
        return Err(AddressRejection::StillNamed { address, services: listed(services) });
    }
    Ok(Vec::from([(RecordId::floating_address(address), None)]))
}
