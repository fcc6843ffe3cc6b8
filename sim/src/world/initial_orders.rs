//! What operators had ordered of nodes before the beginning. Every agent finds it on its disk, as it would in a flock that has been
//! running for long.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::Actor;
use dunlin_gossip::model::{Asker, Drain, NodeOrders, TaintEffect};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Context, Record, RecordId, codec};

use crate::scenario::{Ordered, Scenario};
use crate::world::World;
use crate::world::host::Host;
use crate::world::past_records::{before, generation};

/// It was said so many milliseconds before: in the hour that is not over.
const SAID: u64 = 60_000;

/// The orders as the first host's agent wrote them.
pub(crate) fn records(hosts: &[Host], scenario: &Scenario) -> Vec<Record> {
    written(hosts, scenario, |Ordered { cordoned, drained, taints }, since| {
        let mut taints = taints.clone();
        taints.sort();
        let drain = drained.then_some(Drain { since, deadline: None });
        NodeOrders { cordoned: *cordoned, drain, labels: BTreeMap::new(), taints }
    })
}

/// The same hosts, of which it is ordered only that nothing new comes: so what ran there before the orders can come up, and no more.
pub(crate) fn cordons(hosts: &[Host], scenario: &Scenario) -> Vec<Record> {
    let none = NodeOrders { cordoned: true, drain: None, labels: BTreeMap::new(), taints: Vec::new() };
    written(hosts, scenario, |_, _| none.clone())
}

fn written(hosts: &[Host], scenario: &Scenario, orders: impl Fn(&Ordered, Wall) -> NodeOrders) -> Vec<Record> {
    let Some(first) = hosts.first() else { return Vec::new() };
    let (author, since) = (Actor { node: first.id, generation: generation(first) }, before(first, SAID));
    let hlc = Hlc::from_wall(since);
    let record = |host: &Host| {
        let orders = orders(of(scenario, host.no)?, since);
        let stamp = Context { author, asker: Asker::default(), seen: vec![(author, hlc.0)], below: 0 }.into();
        Some(Record::write(RecordId::node_orders(host.id), stamp, hlc, Some(&codec::encode(&orders))))
    };
    hosts.iter().filter_map(record).collect()
}

/// What is ordered of a host, if anything is.
pub(crate) fn of(scenario: &Scenario, no: u32) -> Option<&Ordered> {
    scenario.node(no).map(|(line, _)| &line.ordered).filter(|ordered| **ordered != Ordered::default())
}

impl World {
    /// Orders from before the beginning can be taken back like others, and what runs where they let nothing run has to move.
    pub(crate) fn were_ordered(&mut self) {
        let scenario = Arc::clone(&self.scenario);
        for no in 0..self.host_count() {
            let Some(ordered) = of(&scenario, no) else { continue };
            self.operator.ordered.insert(no);
            if ordered.drained || ordered.taints.iter().any(|taint| taint.effect == TaintEffect::NoExecute) {
                let runs = self.movable_on(no);
                self.have_to_move(runs);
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

    /// How many replicas run on each host at the beginning, and after a minute.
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
    fn nothing_new_comes_where_orders_forbid_it_and_what_was_there_stays_or_moves() -> Result<(), String> {
        let services = "{name: web, replicas: 10, on: [2, 3, 4]}, {name: log, on: [2], spec: {\"mode\": \"Global\"}}";
        let [before, after] = runs("running", services, "")?;
        assert_eq!(before[2..], [2, 1, 1], "where they ran when it was ordered");
        assert_eq!(after[2..], [2, 0, 1], "only a drain sends away what runs: {after:?}");
        for start in ["joined", "warm"] {
            let [_, after] = runs(start, "{name: web, replicas: 10}", "{at: 12s, deploy: }")?;
            assert_eq!((after[0] + after[1], &after[2..]), (10, [0, 0, 0].as_slice()), "{start}: {after:?}");
        }
        Ok(())
    }

    #[test]
    fn orders_of_before_can_be_taken_back() -> Result<(), String> {
        let back = "{at: 5s, untaint: [4]}, {at: 5s, uncordon: [2]}, {at: 20s, deploy: }";
        let [_, after] = runs("joined", "{name: web, replicas: 3/host}", back)?;
        assert!(after[2] > 0 && after[4] > 0 && after[3] == 0, "{after:?}");
        Ok(())
    }

    #[test]
    fn what_orders_send_away_had_to_move() -> Result<(), String> {
        for (ordered, timeline, moves) in [
            ("drained: true", "", 1),
            ("taints: [\"old:no-execute\"]", "", 1),
            ("taints: [\"old:no-schedule\"]", "", 0),
            // What was ordered before hides nothing.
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
    fn a_flock_that_does_not_stand_yet_has_no_orders() {
        let refusal = runs("{cold: {within: 5s}}", "", "").expect_err("nobody could have said it");
        assert!(refusal.contains("x:3: start.cold: has no flock yet"), "{refusal}");
    }
}
