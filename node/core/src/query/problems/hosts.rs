//! Turns the faults that nodes report about their engines and disks into problems.

use alloc::format;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::HostFault;

use super::{ProblemRow, count_of, suggest_doctor};
use crate::contract::ProblemReason;
use crate::engine::Node;
use crate::query::SubjectKind;
use crate::text::node_name;

/// The problems of all hosts' engines and disks.
#[must_use]
pub fn host_problems(node: &Node) -> Vec<ProblemRow> {
    node.view().faulted().iter().flat_map(|id| of_host(node, *id)).collect()
}

/// The problems of one host's engine and disks.
pub(in crate::query) fn of_host(node: &Node, id: NodeId) -> Vec<ProblemRow> {
    let view = node.view();
    let name = node_name(view, id);
    let mut rows = Vec::new();
    for (fault, since) in view.faults_of(id) {
        let allocations = view.nodes().get(&id).into_iter().flat_map(|known| known.allocations.values());
        let affected = allocations.filter(|alloc| {
            let current = view.services().get(&alloc.replica.service);
            alloc.phase.is_live() && current.is_some_and(|current| fault.affects(&current.service.spec.workload))
        });
        let what = match fault {
            HostFault::EngineDown => "starts no container, because its container engine does not answer",
            HostFault::DiskFull => "starts nothing, because its disk is full",
            HostFault::DiskHung => "starts nothing, because its disk does not answer",
            HostFault::EngineDiskFull => "starts no container, because the disk of its container engine is full",
        };
        let text = format!("{what}; it has {}", count_of(affected.count(), "replica"));
        let reason = ProblemReason::from(fault);
        rows.push(ProblemRow {
            // Two nodes can have one name.
            key: format!("{}:{name}:{id}", reason.code()),
            node: Some(name.clone()),
            remedy: suggest_doctor(&name),
            since_ms: Some(since.0),
            ..ProblemRow::new(&reason, SubjectKind::Node, name.clone(), text)
        });
    }
    rows
}

impl From<HostFault> for ProblemReason {
    fn from(fault: HostFault) -> Self {
        match fault {
            HostFault::EngineDown => Self::EngineDown,
            HostFault::DiskFull => Self::DiskFull,
            HostFault::DiskHung => Self::DiskHung,
            HostFault::EngineDiskFull => Self::EngineDiskFull,
        }
    }
}
