//! Node orders take effect: eventually no replica runs on a node with a taint that evicts it, or without a label that
//! it requires. `p3_progress` checks that it runs elsewhere if there is room.

use super::Broken;
use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::host::Host;

/// Checks that no replica runs where labels or taints forbid it.
pub(super) fn check(world: &World) -> Result<(), Broken> {
    let Some(node) = world.checked_hosts().find_map(|host| host.node.get()) else { return Ok(()) };
    let is_marked = |host: &&Host| world.is_managed(host.no) && node_view::is_marked(node, host.id);
    for host in world.checked_hosts().filter(is_marked) {
        let on_it = world.truth.runs.iter().filter(|(_, runs)| runs.iter().any(|run| run.host == host.no));
        let mut banned =
            on_it.filter_map(|(replica, _)| Some((replica, node_view::is_banned(node, replica, host.id)?)));
        if let Some((replica, why)) = banned.next() {
            let no = host.no;
            let events = world.truth.last_events(replica);
            let detail = format!("{replica} runs on host {no}, where it must not be: {why}; {events}");
            return Err(Broken { invariant: "p3-orders", about: Subjects::of_replica(replica, [no]), detail });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    /// The result of the check while the drivers hang, and at the end.
    fn after(order: &str) -> Result<[Result<(), String>; 2], String> {
        let text = format!(
            "name: x\nabout: y\nstart: running\nnodes: [{{count: 3, labels: {{disk: ssd}}}}]\nservices:\n  \
             - {{name: web, replicas: 6, spec: {{\"constraints\": [{{\"attribute\": \"node.labels.disk\", \
             \"op\": \"Equal\", \"value\": \"ssd\"}}]}}}}\ntimeline:\n  \
             - {{at: 10s, hang-drivers: {{hosts: [0], time: 5s}}}}\n  - {{at: 11s, {order}}}\nsettle: 30s\nend: 60s\n\
             faults-may-miss: true\n"
        );
        let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
        world.advance(14 * SECOND);
        let meanwhile = check(&world).map_err(|broken| broken.detail);
        world.run();
        assert_eq!(world.checks.violations, [], "{order}");
        Ok([meanwhile, check(&world).map_err(|broken| broken.detail)])
    }

    #[test]
    fn no_execute_taint_and_lost_label_evict_but_no_schedule_does_not() -> Result<(), String> {
        for (order, why) in [
            ("no-execute: [0]", Some("simulated:no-execute")),
            ("label: {hosts: [0], set: disk=none}", Some("node.labels.disk")),
            ("no-schedule: [0]", None),
        ] {
            let [meanwhile, end] = after(order)?;
            let is_seen = match (&meanwhile, why) {
                (Err(detail), Some(why)) => detail.contains(why),
                (found, why) => found.is_ok() && why.is_none(),
            };
            assert!(is_seen && end.is_ok(), "{order}: {meanwhile:?}, {end:?}");
        }
        Ok(())
    }
}
