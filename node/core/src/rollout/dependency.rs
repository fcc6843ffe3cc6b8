//! Services that go after others: who looks again once they may begin, and what people are told until then.
//!
//! Whether they may is a matter of the [view](crate::view) alone. What changes it is something of those that go first, or
//! of nodes; it is told here, since nobody else looks at what waits for others.

use alloc::vec::Vec;

use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot};

use crate::contract::WaitReason;
use crate::engine::Node;
use crate::view::View;

impl Node {
    /// Something of a service changed, or of a node: what goes after it, or after any, may have waited for that.
    pub(crate) fn release_followers(&mut self, first: Option<&ServiceKey>) {
        self.view.release(first).iter().for_each(|service| self.look_at_slots(service));
    }

    /// A service that nobody had begun may begin here by now, all of it.
    pub(crate) fn look_at_slots(&mut self, service: &ServiceKey) {
        let slots = self.view.services().get(service).and_then(|force| force.service.mode.count());
        self.schedule.mark_all(service, slots.unwrap_or(0), self.me);
        let runs: Vec<Slot> = self.view.open_runs(service).collect();
        runs.into_iter().for_each(|slot| self.schedule.mark(ReplicaKey { service: service.clone(), slot }));
    }
}

/// The dependency that keeps all nodes from starting the revision in force.
pub(crate) fn waits(view: &View, service: &ServiceKey) -> Option<WaitReason> {
    let first = view.awaited(service)?;

    let key = ServiceKey { stack: service.stack.clone(), service: first.service.clone() };
    let has_failed = view.tally(&key).failed > 0;
    Some(WaitReason::Dependency { service: key.service, until: first.until, has_failed })
}

/// The dependency for which an unclaimed replica waits. None if it runs its previous revision meanwhile.
pub(crate) fn waits_for(view: &View, replica: &ReplicaKey) -> Option<WaitReason> {
    waits(view, &replica.service).filter(|_| view.meanwhile(replica).is_none())
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::{Actor, Generation, NodeId};
    use dunlin_gossip::model::{
        Asker, Dependency, Mode, Service, ServiceName, ServiceSpec, StackManifest, StackName, Until, Workload,
    };
    use dunlin_gossip::time::Instant;
    use dunlin_gossip::wire::{Context, Record, RecordId, codec};

    use super::*;
    use crate::test_node::{WALL, alone};

    #[test]
    fn what_waits_is_looked_at_again_once_more_is_known_of_its_rollout() {
        let (author, hlc) = (Actor { node: NodeId([2; 16]), generation: Generation(1) }, Hlc::from_wall(WALL));
        let write = |id: RecordId, payload: Vec<u8>| {
            let stamp = Context { author, asker: Asker::default(), seen: Vec::from([(author, hlc.0)]), below: 0 };
            Record::write(id, stamp.into(), hlc, Some(&payload))
        };
        let stack = StackName::new("shop").expect("a name");
        let [db, web] = ["db", "web"].map(|name| ServiceName::new(name).expect("a name"));
        let key = |service: &ServiceName| ServiceKey { stack: stack.clone(), service: service.clone() };
        let of = |service: &ServiceName, after: Vec<Dependency>| {
            let spec = ServiceSpec { depends_on: after, ..ServiceSpec::bare(Workload::program("server")) };
            write(RecordId::service(&key(service)), codec::encode(&Service { mode: Mode::Replicated(1), spec }))
        };
        let first = Dependency { service: db.clone(), until: Until::Started, revision: None };
        let services = [(db.clone(), hlc), (web.clone(), hlc)].into();
        let manifest = StackManifest { deployed: hlc, services, ..StackManifest::default() };
        let manifest = write(RecordId::stack(&stack), codec::encode(&manifest));
        let mut node = alone([of(&db, Vec::new()), of(&web, [first].into()), manifest].into());
        assert!(node.view.awaited(&key(&web)).is_some());
        node.schedule.take_dirty(usize::MAX);
        node.on_rollout(&key(&web), &[], Instant::from_millis(1_000));
        assert!(node.schedule.has_dirty());
    }
}
