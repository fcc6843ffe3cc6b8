//! Tracks records that are damaged on this node's disk. The rest of their stack stays in force and keeps running.
//!
//! A peer sends such a record again within seconds. On a cluster of one, only a new deploy replaces it.

use alloc::borrow::Cow;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{ServiceKey, ServiceName, StackManifest, StackName};
use dunlin_gossip::wire::{Kind, Record, RecordId};

use super::View;
use super::apply::service_key;

impl View {
    /// The damaged records that a stack still needs.
    pub fn damaged(&self) -> impl Iterator<Item = &RecordId> {
        self.damaged.keys().filter(|id| self.needs(id).is_some())
    }

    /// True if a stack needs a damaged record.
    pub(super) fn is_damaged(&self, stack: &StackName) -> bool {
        self.damaged.keys().any(|id| self.needs(id).as_ref() == Some(stack))
    }

    /// The stack that needs a damaged record: its manifest names the record, or the record is its manifest.
    fn needs(&self, id: &RecordId) -> Option<StackName> {
        if id.kind == Kind::STACK {
            let stack = StackName::new(core::str::from_utf8(&id.key).ok()?).ok()?;
            let has_services = self.held(&stack).next().is_some();
            return has_services.then_some(stack);
        }
        let ServiceKey { stack, service } = service_key(&id.key)?;
        let (_, manifest) = self.stacks.get(&stack)?;
        let named = match id.kind {
            Kind::SERVICE => &manifest.services,
            Kind::ROLLOUT => &manifest.rollouts,
            _ => return None,
        };
        named.contains_key(&service).then_some(stack)
    }

    /// Forgets the damage of a register once it holds the same record again, or one that replaces it.
    pub(super) fn note_repair(&mut self, id: &RecordId, held: &[Record]) {
        if self.damaged.get(id).is_some_and(|stamp| held.iter().any(|record| repairs(record, *stamp))) {
            self.damaged.remove(id);
        }
    }

    /// A manifest that does not name the damaged records.
    pub(super) fn without_damaged<'a>(&self, stack: &StackName, manifest: &'a StackManifest) -> Cow<'a, StackManifest> {
        if self.damaged.is_empty() {
            return Cow::Borrowed(manifest);
        }
        let is_sound = |service: &ServiceName, id: fn(&ServiceKey) -> RecordId| {
            !self.damaged.contains_key(&id(&ServiceKey { stack: stack.clone(), service: service.clone() }))
        };
        let mut sound = manifest.clone();
        sound.services.retain(|service, _| is_sound(service, RecordId::service));
        sound.rollouts.retain(|service, _| is_sound(service, RecordId::rollout));
        Cow::Owned(sound)
    }
}

/// True if a record makes up for the damaged one with this stamp. A value wins over a concurrent deletion, so a later
/// tombstone counts only if its author had seen the damaged record.
fn repairs(record: &Record, damaged: Hlc) -> bool {
    if record.payload().is_some() {
        return record.hlc() >= damaged;
    }
    record.context().is_some_and(|context| {
        damaged.hour() < context.below || context.seen.iter().any(|(_, stamp)| *stamp == damaged.0)
    })
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::{Actor, Generation, NodeId};
    use dunlin_gossip::model::Requester;
    use dunlin_gossip::wire::Context;

    use super::*;
    use crate::test_node::WALL;

    #[test]
    fn tombstone_repairs_only_a_record_that_its_author_has_seen() {
        let [writer, author] = [1, 2].map(|n| Actor { node: NodeId([n; 16]), generation: Generation(1) });
        let damaged = Hlc::from_wall(WALL);
        let later = Hlc(damaged.0 + 1);
        let tombstone = |seen_of_writer: u64| {
            let seen = [(writer, seen_of_writer), (author, later.0)].into();
            let context = Context { author, asker: Requester::default(), seen, below: 0 };
            Record::write(RecordId::stack(&StackName::new("shop").expect("a name")), context.into(), later, None)
        };
        assert!(repairs(&tombstone(damaged.0), damaged));
        assert!(!repairs(&tombstone(damaged.0 - 1), damaged));
    }
}
