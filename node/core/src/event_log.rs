//! Collects the events that this node shows to operators. A call emits a bounded number, and reports how many it
//! dropped.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::contract::{MemberReason, MemberState};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::RecordId;

use crate::contract::{DesiredEvent, Event, EventReason, MemberEvent, NodeEvent, Output, Outputs};

/// The most events that one call emits.
const MAX_EVENTS: usize = 512;

/// The events that wait to be emitted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    #[allow(clippy::vec_box, reason = "outputs are boxed anyway, and the list keeps its capacity")]
    events: Vec<Box<Event>>,
    dropped: u64,
    /// Registers with different values that have not been checked for a losing write yet.
    contested: BTreeSet<RecordId>,
    /// Registers whose conflict was logged. They stay here until they hold one value again.
    conflicts: BTreeSet<RecordId>,
}

impl Log {
    /// Adds an event, or counts it as dropped if this call has too many.
    pub(crate) fn push(&mut self, event: Event) {
        if self.events.len() < MAX_EVENTS {
            self.events.push(Box::new(event));
        } else {
            self.dropped += 1;
        }
    }

    /// Adds an event about a node.
    pub(crate) fn node(&mut self, node: NodeId, reason: impl Into<EventReason>) {
        self.push(Event::about_node(node, reason));
    }

    /// Adds an event about a member whose state changed.
    pub(crate) fn member(&mut self, node: NodeId, state: MemberState, reason: MemberReason) {
        self.node(node, MemberEvent { state, reason });
    }

    /// Adds an event about a service.
    pub(crate) fn service(&mut self, service: &ServiceKey, reason: impl Into<EventReason>) {
        self.push(Event::about_service(service, reason));
    }

    /// Adds an event about a replica on a node.
    pub(crate) fn replica(&mut self, node: NodeId, replica: &ReplicaKey, reason: impl Into<EventReason>) {
        self.push(Event::about_replica(node, replica, reason));
    }

    /// Records whether a register holds different values.
    pub(crate) fn contested(&mut self, id: &RecordId, differs: bool) {
        if !differs {
            self.conflicts.remove(id);
        } else if !self.conflicts.contains(id) {
            self.contested.insert(id.clone());
        }
    }

    /// True if a register has to be checked for a losing write. That is rare, and this runs after every call.
    pub(crate) fn has_contested(&self) -> bool {
        !self.contested.is_empty()
    }

    /// Takes the registers that have to be checked for a losing write.
    pub(crate) fn take_contested(&mut self) -> BTreeSet<RecordId> {
        core::mem::take(&mut self.contested)
    }

    /// Logs that a write to a register has lost. Further writes log nothing until the conflict is resolved.
    pub(crate) fn conflict(&mut self, id: RecordId, what: &str) {
        self.conflicts.insert(id);
        let reason = DesiredEvent::Conflict { record: what.into() }.into();
        self.push(Event { at: Wall(0), node: None, service: None, replica: None, reason });
    }

    /// Emits all events with the time of this call.
    pub(crate) fn flush(&mut self, me: NodeId, wall: Wall, out: &mut Outputs) {
        if self.events.is_empty() {
            return;
        }
        let dropped = core::mem::take(&mut self.dropped);
        if dropped > 0 {
            self.events.push(Box::new(Event::about_node(me, NodeEvent::EventsDropped { count: dropped })));
        }
        for mut event in self.events.drain(..) {
            event.at = wall;
            out.push(Output::Event(event));
        }
    }
}
