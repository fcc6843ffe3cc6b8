use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, Generation, NodeId};
use dunlin_gossip::model::{
    Epoch, Mode, ReplicaKey, Requester, RevisionId, Service, ServiceKey, ServiceName, ServiceSpec, Slot, StackName,
    Workload,
};
use dunlin_gossip::time::Instant;
use dunlin_gossip::wire::{self, Context, Record, RecordId, codec};

use crate::claims::{Scheduler, rules};
use crate::test_node::{WALL, single_node};
use crate::view::InForce;

/// A plan caches facts about a specification by its memory address, so each copy would repeat that work.
#[test]
fn replicas_waiting_at_an_old_revision_share_one_specification() {
    let stack = StackName::new("shop").expect("a name");
    let name = ServiceName::new("web").expect("a name");
    let service = ServiceKey { stack, service: name };
    let of = |program| Service { mode: Mode::Replicated(4), spec: ServiceSpec::bare(Workload::program(program)) };
    let payload = codec::encode(&of("old"));
    let old = RevisionId(hash64(wire::specification(&payload).expect("a service")));
    let lost = Actor { node: NodeId([2; 16]), generation: Generation(1) };
    let hlc = Hlc::from_wall(WALL);
    let stamp = Context { author: lost, asker: Requester::default(), seen: Vec::from([(lost, hlc.0)]), below: 0 };
    let now = Instant::from_millis(1_000);
    let mut node =
        single_node([Record::write(RecordId::revision(&service, old), stamp.into(), hlc, Some(&payload))].into());
    node.view.grace = false;
    node.view.suppose(&service, Some(of("new")));
    let before = InForce { service: Arc::new(of("old")), revision: old, hlc, record: 0 };
    let replica = |slot| ReplicaKey { service: service.clone(), slot: Slot::Number(slot) };
    let replicas: Vec<ReplicaKey> = (1..=4).map(replica).collect();
    for replica in &replicas {
        let (id, claim) = rules::new_claim(lost.node, replica, &before, Vec::new(), Vec::new(), Epoch(1), WALL);
        node.view.set_allocation(lost.node, id, Some(Arc::new(claim)));
    }
    let open = Scheduler::default().select_unowned(node.snapshot(), replicas, Instant::ZERO, true, now);
    let waiting = open.iter().map(|unowned| &unowned.current).filter(|current| current.revision == old);
    let waiting: Vec<&Arc<Service>> = waiting.map(|current| &current.service).collect();
    assert_eq!((open.len(), waiting.len()), (4, 3), "the first slot is due the new revision");
    assert!(waiting.windows(2).all(|pair| Arc::ptr_eq(pair[0], pair[1])));
}
