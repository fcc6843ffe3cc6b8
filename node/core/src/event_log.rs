//! Events for people: what happened, as this node saw it. Bounded per call; what is left out is counted and said.

use alloc::boxed::Box;
use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::contract::{MemberReason, MemberState};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ReplicaKey, ServiceKey};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::RecordId;

use crate::contract::{DesiredEvent, Event, EventReason, MemberEvent, NodeEvent, Output, Outputs};

/// Events of one call.
const MAX_EVENTS: usize = 512;

/// Events on their way out.
#[derive(Clone, Debug, Default)]
pub(crate) struct Log {
    events: Vec<Event>,
    dropped: u64,
    /// Registers that hold what differs, of which nobody has looked yet whether a write lost by it.
    contested: BTreeSet<RecordId>,
    /// Those of which it was told that one did, until they hold one value again.
    conflicts: BTreeSet<RecordId>,
}

impl Log {
    /// Adds an event, or counts it as dropped if this call has too many.
    pub(crate) fn push(&mut self, event: Event) {
        if self.events.len() < MAX_EVENTS {
            self.events.push(event);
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

    /// A register holds values that differ, or no longer does.
    pub(crate) fn contested(&mut self, id: &RecordId, differs: bool) {
        if !differs {
            self.conflicts.remove(id);
        } else if !self.conflicts.contains(id) {
            self.contested.insert(id.clone());
        }
    }

    /// True if anything is to be looked at for writes that lost, which is rare and asked after every call.
    pub(crate) fn has_contested(&self) -> bool {
        !self.contested.is_empty()
    }

    /// What is to be looked at for writes that lost.
    pub(crate) fn take_contested(&mut self) -> BTreeSet<RecordId> {
        core::mem::take(&mut self.contested)
    }

    /// About a register in which a write lost. However many more come, it is one conflict until that is settled.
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
            self.events.push(Event::about_node(me, NodeEvent::EventsDropped { count: dropped }));
        }
        for mut event in self.events.drain(..) {
            event.at = wall;
            out.push(Output::Event(Box::new(event)));
        }
    }
}
