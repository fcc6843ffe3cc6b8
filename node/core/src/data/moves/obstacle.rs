//! Predicts whether the services of some data could run on the node to which the data is to move.

use alloc::format;
use alloc::string::{String, ToString};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Home, Mode, ReplicaKey, ServiceKey, Slot};
use dunlin_placement as placement;
use dunlin_placement::{Candidate, Room, WaitingReplica};

use crate::data::deploy::host_paths::list_written;
use crate::projection::misses::describe_misfit;
use crate::projection::moves::predict_moves_of;
use crate::view::View;
use crate::view::mounts::is_within;
use crate::view::moves::{DataSet, are_nested};

/// A service on a node that writes to a path without a home, within a folder of a set.
fn find_other_writer<'a>(view: &'a View, set: &DataSet, node: NodeId) -> Option<(&'a ServiceKey, String)> {
    set.members.keys().find(|name| name.is_folder())?;
    let others = view.services().iter().filter(|(key, it)| !set.services.contains(key) && !it.service.mode.is_global());
    let mut there = others.filter(|(key, _)| view.of_service(key).any(|(at, _, it)| at == node && it.phase.is_live()));
    there.find_map(|(key, current)| {
        let mut paths = list_written(&key.stack, &current.service).into_iter();
        Some((key, paths.find(|path| set.members.keys().any(|name| is_within(path, &name.0)))?))
    })
}

/// True if a service runs, and other replicas can keep it off a node that has room. A forecast costs as much as a plan
/// for the whole cluster, and says nothing about replicas that wait already.
fn needs_forecast(view: &View, key: &ServiceKey) -> bool {
    let Some(spec) = view.services().get(key).map(|current| &current.service.spec) else { return false };
    let has_ports = !spec.port_ranges.is_empty() || spec.ports.iter().any(|port| port.published.is_some());
    let has_rules = placement::has_hard_rules(&spec.placing) || view.affects_placement(key);
    view.of_service(key).any(|(node, ..)| view.is_up(node))
        && (has_ports || has_rules || !spec.placing.devices.is_empty())
}

/// Why the services of a set could not run on a node. None if they all could.
pub(crate) fn find_obstacle(view: &View, set: &DataSet, to: NodeId) -> Option<String> {
    let Some(candidate) = view.find_candidate(to).map(Candidate::without_learnt) else {
        return Some("the node is down".to_string());
    };
    let mut there = view.volumes_on(to).filter(|(name, home)| !view.is_memory_home(name, home)).map(|(name, _)| name);
    if let Some(other) = there.find(|other| set.members.keys().any(|name| are_nested(name, other))) {
        return Some(format!("{other} is in use there, and overlaps the data that would move"));
    }
    if let Some((service, path)) = find_other_writer(view, set, to) {
        return Some(format!("{service} has its own {path} there, which the data would replace"));
    }
    let mut needed = Room::default();
    // The last replica needs its whole reservation, and the others shrink for it.
    let mut soft = Room::default();
    // This also covers the services that do not run now, such as scheduled jobs.
    for key in &set.services {
        let Some(service) = view.services().get(key).map(|current| &current.service) else { continue };
        let spec = &service.spec;
        if let Mode::Replicated(count) = service.mode {
            let firm = Room { base: placement::firm_reservation(spec), ..Room::needed(spec) };
            needed = (0..count).fold(needed, |sum, _| sum.plus(&firm));
            soft = soft.max_each(&Room::needed(spec).minus(&firm));
        }
        let replica = ReplicaKey { service: key.clone(), slot: Slot::Number(1) };
        if let Some(misfit) =
            placement::misfit(&WaitingReplica { replica: &replica, spec, refused_by: &[] }, &candidate)
        {
            return Some(format!("{key} cannot run there: {}", describe_misfit(&misfit, spec, &candidate.room)));
        }
    }
    if !candidate.room.holds(&needed.plus(&soft)) {
        return Some("there is no room for all its services".to_string());
    }
    if !set.services.iter().any(|key| needs_forecast(view, key)) {
        return None;
    }

    let mut after = view.clone();
    for (volume, home) in set.members.keys().filter_map(|volume| view.volumes().get_key_value(volume)) {
        after.set_home(volume, Some(Home { node: to, ..home.clone() }));
    }
    for (node, id, _) in set.services.iter().flat_map(|key| view.of_service(key)) {
        after.set_allocation(node, id, None);
    }
    let changes = predict_moves_of(view, &after, &set.services);
    let waiting = changes.into_iter().find(|change| change.lacks_place())?;
    Some(format!("{} would have no node: {}", waiting.replica, waiting.why.join("; ")))
}
