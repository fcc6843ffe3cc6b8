//! Operators' requests about volumes: move a home, give it up, or check that the volume is unused.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Home, ServiceKey, StackName, VolumeName};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{RecordId, codec};

use crate::contract::{Problem, Reply, VolumeProblem};
use crate::snapshot::{Batch, Snapshot};
use crate::storage::homes::home_stamp;
use crate::text::listed;
use crate::view::View;

/// The node that has the data of a volume that no service mounts.
pub(crate) fn home_of_unused(view: &View, volume: &VolumeName) -> Result<NodeId, Problem> {
    match view.services_mounting(volume).next() {
        Some(service) => Err(VolumeProblem::RemovesUsed { volume: volume.clone(), service: service.clone() }.into()),
        None => home_of(view, volume).map(|home| home.node),
    }
}

fn home_of<'a>(view: &'a View, volume: &VolumeName) -> Result<&'a Home, Problem> {
    view.volumes().get(volume).ok_or_else(|| VolumeProblem::NoSuchVolume { volume: volume.clone() }.into())
}

/// The batch that moves a volume's home to a node, or deletes the home. Refused while a replica runs with the volume;
/// waiting replicas do not count. A volume without a home gets one, and then belongs to `stack`.
pub(crate) fn set_home(
    cluster: Snapshot<'_>,
    volume: &VolumeName,
    to: Option<NodeId>,
    stack: Option<StackName>,
    wall: Wall,
) -> Result<Batch, Reply> {
    let view = cluster.view;
    let before = match home_of(view, volume) {
        Err(unknown) if to.is_none() => return Err(Reply::Problem(unknown)),
        before => before.ok(),
    };
    if !volume.is_valid() {
        return Err(VolumeProblem::InvalidName { volume: volume.clone() }.into());
    }
    if let Some(before) = before.filter(|before| view.is_up(before.node)) {
        let has_it = |service: &&ServiceKey| {
            let mut there = view.of_service(service).filter(|(node, ..)| *node == before.node);
            there.any(|(_, _, alloc)| alloc.holds_resources() && alloc.endpoint.is_some())
        };
        if let Some(service) = view.services_mounting(volume).find(has_it) {
            return Err(VolumeProblem::MovesUsed { volume: volume.clone(), service: service.clone() }.into());
        }
    }
    let stack = before.map_or(stack, |before| before.stack.clone());
    let home = |node: NodeId| -> Result<Vec<u8>, Reply> {
        let admitted = cluster.require_member(node)?;
        let header = view.nodes().get(&node).and_then(|known| known.header.as_ref());
        let name = Some(header.map_or(admitted.name, |header| header.name.clone()));
        let (since, stack) = (home_stamp(cluster, wall), stack.clone());
        Ok(codec::encode(&Home { since, node, stack, vacant: false, name }))
    };
    Ok(Vec::from([(RecordId::volume(volume), to.map(home).transpose()?)]))
}

/// The warning about the volumes whose data is on a node that is being removed.
pub(crate) fn warn_of_loss(view: &View, node: NodeId) -> Option<String> {
    let there = view.volumes().iter().filter(|(_, home)| home.node == node && !home.vacant);
    let names: Vec<String> = there.map(|(volume, _)| volume.to_string()).collect();
    (!names.is_empty()).then(|| {
        format!(
            "the node has the data of these volumes, so their services wait: {}; set the new node with \
             `dunlin volume home VOLUME NODE`, or abandon the data with `dunlin volume rm VOLUME --forget`",
            listed(names)
        )
    })
}
