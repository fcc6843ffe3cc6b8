//! Finds the node that has the data, for a volume or folder that has no home yet.

use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::VolumeName;

use super::Obstacle;
use super::facts::{Cluster, Survey};
use crate::contract::paths::{Finding, Kind};

/// The nodes that have a volume or path of this name. The deploying node comes first.
pub(super) fn holders<'a>(name: &VolumeName, cluster: &Cluster, survey: &'a Survey) -> Vec<(NodeId, &'a Finding)> {
    let found = survey.iter().filter_map(|(node, report)| Some((*node, report.findings.get(name)?.as_ref()?)));
    let mut found: Vec<(NodeId, &Finding)> = found.collect();
    found.sort_by_key(|(node, _)| *node != cluster.me);
    found
}

/// True if at least one node has reported that it does not have this volume or path.
pub(super) fn is_missing_somewhere(name: &VolumeName, survey: &Survey) -> bool {
    survey.values().any(|report| report.findings.get(name) == Some(&None))
}

/// True if two findings are the same file, or have the same content.
pub(super) fn is_same(a: &Finding, b: &Finding) -> bool {
    a.identity == b.identity || (a.digest.is_some() && a.digest == b.digest)
}

/// Refuses a path whose data has moved away from a host.
pub(super) fn refuse_old_copy(path: &str, found: &Finding, host: &str) -> Result<(), Obstacle> {
    match found.moved_note.clone() {
        Some(note) => Err(Obstacle::OldCopy { path: path.into(), note, host: host.into() }),
        None => Ok(()),
    }
}

/// Returns the node on which the volume or path has content. If it is empty everywhere, returns the only node that has
/// it, or else `None`.
///
/// # Errors
/// Several nodes have different content, or the only content is an old copy.
pub(super) fn sole_holder(name: &VolumeName, cluster: &Cluster, survey: &Survey) -> Result<Option<NodeId>, Obstacle> {
    let all = holders(name, cluster, survey);
    let filled: Vec<_> = all.iter().filter(|(_, it)| it.kind != Kind::EmptyFolder && it.moved_note.is_none()).collect();
    let Some((node, first)) = filled.first() else {
        for (node, found) in &all {
            refuse_old_copy(&name.0, found, &cluster.name(*node))?;
        }
        let first = all.first().filter(|(_, first)| all.iter().all(|(_, other)| other.identity == first.identity));
        return Ok(first.map(|(node, _)| *node));
    };
    if filled.iter().all(|(_, other)| is_same(first, other)) {
        return Ok(Some(*node));
    }
    let mut nodes: Vec<_> = filled.iter().map(|(node, _)| cluster.name(*node)).collect();
    nodes.sort();
    Err(Obstacle::SeveralHolders { volume: name.clone(), nodes })
}
