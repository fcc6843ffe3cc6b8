//! Who runs a command in which replica (`dunlin exec`): an event of the node that was asked, and of that which runs it.

use dunlin_core::contract::{AllocationEvent, Event, Problem, ServiceProblem};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Asker};

use crate::api::read;
use crate::api::session::ExecBody;
use crate::host::clock;
use crate::run::Agent;

/// Of a program's name so much is told.
const MAX_PROGRAM: usize = 63;

/// A command that somebody wants to run.
#[derive(Clone, Debug)]
pub(crate) struct Wanted {
    alloc: AllocId,
    /// Never its arguments: they may hold secrets.
    program: String,
    by: Asker,
    /// The node that was asked.
    at: NodeId,
}

impl Wanted {
    /// None if it names no program, or no allocation.
    pub(crate) fn new(asked: &ExecBody, by: Asker, at: NodeId) -> Option<Self> {
        let program = asked.command.first()?.chars().take(MAX_PROGRAM).collect();
        Some(Self { alloc: AllocId::parse(&asked.allocation)?, program, by, at })
    }
}

impl Agent {
    /// Tells of a command; the node that has to run it.
    pub(crate) fn tell_command(&mut self, wanted: &Wanted) -> Result<NodeId, Problem> {
        let Wanted { alloc, program, by, at } = wanted;
        let found = self.node.view().nodes().iter().find_map(|(node, known)| {
            let alloc = known.allocations.get(alloc)?;
            Some((*node, alloc.replica.clone()))
        });
        let (node, replica) = found.ok_or(ServiceProblem::AllocationGone { id: *alloc })?;
        let exec = AllocationEvent::Exec { by: by.clone(), via: read::name(&self.node, *at), program: program.clone() };
        self.log(&Event { at: clock::wall(), ..Event::about_replica(node, &replica, exec) });
        Ok(node)
    }
}
