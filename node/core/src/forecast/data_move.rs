//! Predicts whether the services of some data could run on the node to which the data is to move.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Home, Mode, ReplicaKey, Slot};
use dunlin_placement::{self as placement, Room, WaitingReplica};

use super::misses::describe_misfit;
use super::whatif::predict_moves;
use crate::view::View;
use crate::view::moves::{DataSet, are_nested};

/// Why the services of a set could not run on a node. None if they all could.
pub(crate) fn find_obstacle(view: &View, set: &DataSet, to: NodeId) -> Option<String> {
    let Some(candidate) = view.each_candidate().find(|candidate| candidate.node == to) else {
        return Some("the node is down".to_string());
    };
    let mut there = view.volumes().iter().filter(|(_, home)| home.node == to).map(|(name, _)| name);
    if let Some(other) = there.find(|other| set.members.keys().any(|name| are_nested(name, other))) {
        return Some(format!("{other} is in use there, and overlaps the data that would move"));
    }
    let mut needed = Room::default();
    // This also covers the services that do not run now, such as scheduled jobs.
    for key in &set.services {
        let Some(service) = view.services().get(key).map(|force| &force.service) else { continue };
        let spec = &service.spec;
        if let Mode::Replicated(count) = service.mode {
            needed = (0..count).fold(needed, |sum, _| sum.plus(&Room::needed(spec)));
        }
        let replica = ReplicaKey { service: key.clone(), slot: Slot::Number(1) };
        if let Some(misfit) =
            placement::misfit(&WaitingReplica { replica: &replica, spec, refused_by: &[] }, &candidate)
        {
            return Some(format!("{key} cannot run there: {}", describe_misfit(&misfit, spec, &candidate.room)));
        }
    }
    if !candidate.room.holds(&needed) {
        return Some("there is no room for all its services".to_string());
    }
    let mut after = view.clone();
    for (volume, home) in set.members.keys().filter_map(|volume| view.volumes().get_key_value(volume)) {
        after.set_home(volume, Some(Home { node: to, ..home.clone() }));
    }
    for (node, id, _) in set.services.iter().flat_map(|key| view.of_service(key)) {
        after.set_allocation(node, id, None);
    }
    let (changes, _) = predict_moves(view, &after, &[], &[], Vec::new());
    let waiting = changes.into_iter().find(|change| change.lacks_place())?;
    Some(format!("{} would have no node: {}", waiting.replica, waiting.why.join("; ")))
}
