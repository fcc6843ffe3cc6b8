//! Node orders (cordons, drains and taints) and floating addresses that are in force at time 0. Every agent finds them
//! on its disk, as in a cluster that has been running for a long time.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::Actor;
use dunlin_gossip::model::{Constraint, ConstraintOp, Drain, FloatingAddress, NodeOrders, Requester, TaintEffect};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Context, Record, RecordId, codec};

use crate::scenario::{InitialOrders, Scenario};
use crate::world::World;
use crate::world::host::Host;
use crate::world::past_records::{before, generation};

/// The age of the orders at time 0, in milliseconds. They fall into the current hour.
const ORDERS_AGE: u64 = 60_000;

/// The records of the orders and floating addresses, as written by the first host's agent.
pub(crate) fn records(hosts: &[Host], scenario: &Scenario) -> Vec<Record> {
    let mut records = written(hosts, scenario, |InitialOrders { cordoned, drained, taints }, since| {
        let mut taints = taints.clone();
        taints.sort();
        let drain = drained.then_some(Drain { since, deadline: None });
        NodeOrders { cordoned: *cordoned, drain, labels: BTreeMap::new(), taints }
    });
    records.extend(floating_addresses(hosts, scenario));
    records
}

fn floating_addresses(hosts: &[Host], scenario: &Scenario) -> Vec<Record> {
    let (Some(first), Some(network)) = (hosts.first(), &scenario.service_network) else { return Vec::new() };
    let mut records = Vec::new();
    for (address, line) in network.floating_addresses() {
        let excluded = hosts.iter().filter(|host| line.not_on.contains(&host.no));
        let constraints = excluded.map(|host| Constraint {
            attribute: "node.hostname".into(),
            op: ConstraintOp::NotEqual,
            value: host.name.to_string(),
        });
        let hook = line.is_routed.then(|| "/simulated".to_owned());
        let options = FloatingAddress { is_routed: line.is_routed, hook, constraints: constraints.collect() };
        records.push(write(first, RecordId::floating_address(address), &codec::encode(&options)));
    }
    records
}

/// A plain cordon for each host that has orders. A cordoned host starts its existing claims and takes no new ones.
pub(crate) fn cordons(hosts: &[Host], scenario: &Scenario) -> Vec<Record> {
    let none = NodeOrders { cordoned: true, drain: None, labels: BTreeMap::new(), taints: Vec::new() };
    written(hosts, scenario, |_, _| none.clone())
}

fn written(hosts: &[Host], scenario: &Scenario, orders: impl Fn(&InitialOrders, Wall) -> NodeOrders) -> Vec<Record> {
    let Some(first) = hosts.first() else { return Vec::new() };
    let record = |host: &Host| {
        let orders = orders(of(scenario, host.no)?, before(first, ORDERS_AGE));
        Some(write(first, RecordId::node_orders(host.id), &codec::encode(&orders)))
    };
    hosts.iter().filter_map(record).collect()
}

fn write(by: &Host, id: RecordId, payload: &[u8]) -> Record {
    let author = Actor { node: by.id, generation: generation(by) };
    let hlc = Hlc::from_wall(before(by, ORDERS_AGE));
    let stamp = Context { author, asker: Requester::default(), seen: vec![(author, hlc.0)], below: 0 }.into();
    Record::write(id, stamp, hlc, Some(payload))
}

/// The initial orders of a host, if it has any.
pub(crate) fn of(scenario: &Scenario, no: u32) -> Option<&InitialOrders> {
    scenario.node(no).map(|(line, _)| &line.ordered).filter(|ordered| **ordered != InitialOrders::default())
}

impl World {
    /// Registers the initial orders, so that they can be undone and the replicas they evict count as required moves.
    pub(crate) fn register_initial_orders(&mut self) {
        let scenario = Arc::clone(&self.scenario);
        for no in 0..self.host_count() {
            let Some(ordered) = of(&scenario, no) else { continue };
            self.operator.ordered.insert(no);
            if ordered.drained || ordered.taints.iter().any(|taint| taint.effect == TaintEffect::NoExecute) {
                let runs = self.movable_on(no);
                self.require_moves(runs);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    /// How many replicas run on each host at time 0 and after 70 seconds.
    fn runs(start: &str, services: &str, timeline: &str) -> Result<[Vec<usize>; 2], String> {
        let text = format!(
            "name: x\nabout: y\nstart: {start}\nnodes:\n  - {{count: 2}}\n  - {{name: cordoned, cordoned: true}}\n  \
             - {{name: drained, drained: true}}\n  - {{name: tainted, taints: [\"gpu=yes:no-schedule\"]}}\n\
             services: [{services}]\ntimeline: [{timeline}]\nsettle: 60s\nend: 100s\n"
        );
        let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
        let on = |world: &World, no| world.truth.runs.values().flatten().filter(|run| run.host == no).count();
        let count = |world: &World| (0..5).map(|no| on(world, no)).collect::<Vec<_>>();
        let before = count(&world);
        world.advance(70 * SECOND);
        let after = count(&world);
        world.run();
        assert_eq!(world.checks.violations, [], "{start}");
        Ok([before, after])
    }

    #[test]
    fn initial_orders_block_new_replicas_and_only_drain_moves_existing_ones() -> Result<(), String> {
        let services = "{name: web, replicas: 10, on: [2, 3, 4]}, {name: log, on: [2], spec: {\"mode\": \"Global\"}}";
        let [before, after] = runs("running", services, "")?;
        assert_eq!(before[2..], [2, 1, 1], "replicas start on their listed hosts");
        assert_eq!(after[2..], [2, 0, 1], "only a drain evicts replicas: {after:?}");
        for start in ["joined", "warm"] {
            let [_, after] = runs(start, "{name: web, replicas: 10}", "{at: 12s, deploy: }")?;
            assert_eq!((after[0] + after[1], &after[2..]), (10, [0, 0, 0].as_slice()), "{start}: {after:?}");
        }
        Ok(())
    }

    #[test]
    fn initial_orders_can_be_undone() -> Result<(), String> {
        let back = "{at: 5s, untaint: [4]}, {at: 5s, uncordon: [2]}, {at: 20s, deploy: }";
        let [_, after] = runs("joined", "{name: web, replicas: 3/host}", back)?;
        assert!(after[2] > 0 && after[4] > 0 && after[3] == 0, "{after:?}");
        Ok(())
    }

    #[test]
    fn replicas_evicted_by_initial_orders_count_as_required_moves() -> Result<(), String> {
        for (ordered, timeline, moves) in [
            ("drained: true", "", 1),
            ("taints: [\"old:no-execute\"]", "", 1),
            ("taints: [\"old:no-schedule\"]", "", 0),
            // An initial cordon must not hide the move that a later drain causes.
            ("cordoned: true", "{at: 10s, drain: [2]}", 1),
        ] {
            let text = format!(
                "name: x\nabout: y\nstart: running\nnodes: [{{count: 2}}, {{{ordered}}}]\n\
                 services: [{{name: web, replicas: 1, on: [2]}}]\ntimeline: [{timeline}]\nsettle: 30s\nend: 60s\n"
            );
            let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
            world.run();
            assert_eq!(world.truth.figures.moves_minimum, moves, "{ordered}");
        }
        Ok(())
    }

    #[test]
    fn cold_start_with_initial_orders_is_rejected() {
        let refusal = runs("{cold: {within: 5s}}", "", "").expect_err("a cold start cannot have orders");
        assert!(refusal.contains("x:3: start.cold: cannot start with cordoned"), "{refusal}");
    }
}
