//! Tests of a fence that arrives while the driver is still starting the run.

use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::model::{
    AllocId, Epoch, Mode, ReplicaKey, Service, ServiceKey, ServiceName, ServiceSpec, Slot, StackName, Workload,
};
use dunlin_gossip::time::{Duration, Instant};

use super::{Call, Durability, Effect, OwnAllocation, OwnAllocations};
use crate::claims::rules::new_claim;
use crate::contract::{DriverCommand, StartFailure};
use crate::engine::Node;
use crate::test_node::{WALL, single_node};

/// One allocation, which has run before and is starting again.
struct Restarting {
    node: Node,
    owned: OwnAllocations,
    id: AllocId,
    now: Instant,
}

impl Restarting {
    fn new() -> Self {
        let mut node = single_node(Vec::new());
        let stack = StackName::new("shop").expect("a name");
        let service = ServiceKey { stack, service: ServiceName::new("db").expect("a name") };
        let spec = ServiceSpec::bare(Workload::program("db"));
        node.view.suppose(&service, Some(Service { mode: Mode::Replicated(1), spec }));
        let current = node.view.services()[&service].clone();
        let replica = ReplicaKey { service, slot: Slot::Number(1) };
        let (id, record) = new_claim(node.me, &replica, &current, Vec::new(), Vec::new(), Epoch(1), WALL);

        let now = Instant::from_millis(1_000);
        let mut own = OwnAllocation::new(record, Some(Arc::clone(&current.service)), Durability::Durable, now);
        own.was_ready = true;
        own.set_endpoint(None, &node.config.header, now);
        let mut owned = OwnAllocations::default();
        owned.insert(id, own);

        let mut restarting = Self { node, owned, id, now };
        restarting.call(|owned, call| owned.begin_run(call, id, None));
        restarting
    }

    fn call(&mut self, step: impl FnOnce(&mut OwnAllocations, &mut Call<'_>)) -> Vec<Effect> {
        let Node { config, view, gossip, .. } = &self.node;
        let mut call = Call { config, view, gossip, is_drain_overdue: false, now: self.now, effects: Vec::new() };
        step(&mut self.owned, &mut call);
        call.effects
    }

    fn fence(&mut self) -> Vec<Effect> {
        let id = self.id;
        self.call(|owned, call| owned.fence(call, id, false))
    }

    fn report_start(&mut self) {
        let id = self.id;
        self.call(|owned, call| owned.on_started(call, id, 1, None, WALL));
    }

    /// Runs the timers after the driver has been silent for longer than any command may take.
    fn wait_in_vain(&mut self) -> Vec<Effect> {
        let id = self.id;
        self.now += Duration::from_secs(60);
        self.call(|owned, call| owned.supervise(call, id, WALL))
    }
}

fn sends_stop(effects: &[Effect]) -> bool {
    effects.iter().any(|effect| matches!(effect, Effect::Driver(DriverCommand::Stop { .. })))
}

#[test]
fn fenced_start_repeats_its_stop_and_not_its_start() {
    let mut run = Restarting::new();
    assert!(sends_stop(&run.fence()));

    let effects = run.wait_in_vain();
    assert!(!effects.iter().any(|effect| matches!(effect, Effect::SendStart(_))));
    assert!(sends_stop(&effects));
}

#[test]
fn fenced_run_that_starts_anyway_is_not_ready() {
    let mut run = Restarting::new();
    run.fence();
    run.report_start();
    assert!(!run.owned.map[&run.id].record.ready);
}

#[test]
fn fenced_run_that_starts_anyway_is_stopped_again() {
    let mut run = Restarting::new();
    run.fence();
    run.report_start();
    assert!(sends_stop(&run.wait_in_vain()));
}

#[test]
fn retry_of_a_fenced_start_can_be_fenced_again() {
    let mut run = Restarting::new();
    let id = run.id;
    run.fence();
    run.call(|owned, call| owned.on_start_failed(call, id, 1, StartFailure::NoDriver, WALL));
    run.call(|owned, call| owned.begin_run(call, id, None));
    assert!(sends_stop(&run.fence()));
}
