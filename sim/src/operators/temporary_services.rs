//! Services that run only for some time, such as the tasks of a recorded task list. An operator scales them up and down
//! when they are due, and retries if the write is lost. A deploy in between uses their replica count at that time.

use std::sync::Arc;

use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::operators::{RETRY_DELAY, service_key};
use crate::scenario::Count;
use crate::world::World;
use crate::world::event::Event;
use crate::world::host::Host;
use crate::world::queue::SECOND;

/// Maximum attempts to scale a service, each at another node. If none has an effect, the scenario fails.
const TRIES: u32 = 3;

impl World {
    /// Queues the start and the end of every temporary service.
    pub(crate) fn schedule_temporaries(&mut self) {
        for (line, service) in self.scenario.services.iter().enumerate() {
            service.when.moments().for_each(|at| self.queue.push(at, Event::ScaleTemporary { line, tries: 0 }));
        }
    }

    /// Scales a temporary service to its current replica count.
    pub(crate) fn scale_temporary(&mut self, line: usize, tries: u32) {
        // Before the first deploy there is nothing to scale, and in the calm phase there are no writes.
        if !self.operator.has_deployed() || self.faults.is_calm() {
            return;
        }
        let scenario = Arc::clone(&self.scenario);
        let Some(service) = scenario.services.get(line) else { return };
        let Some(key) = service_key(&service.name) else { return };
        let wanted = service.replicas_at(self.now, self.host_count());
        // Every first attempt goes to the same node, because each write also edits the service list, and concurrent
        // edits of that list can be lost. That node may refuse writes, so each retry goes to the next node, if any.
        let Self { hosts, net, now, .. } = self;
        let is_open = |host: &&Host| host.answers(*now) && !host.is_removed && net.is_connected(host.no);
        let open = hosts.iter().filter(is_open).take(tries as usize + 1);
        let asked = open.last().and_then(|host| Some((host.no, host.node.get()?)));
        let known = asked.and_then(|(no, node)| Some((no, node_view::service(node, &key)?.1.mode.count()?)));
        match known {
            // Once the service has replicas, other steps may change their number.
            Some((_, replicas)) if replicas == wanted || (tries > 0 && replicas.min(wanted) > 0) => {}
            Some((no, _)) if tries < TRIES => {
                self.scale(&service.name, Count::Fixed(wanted), &[no]);
                self.queue.push(self.now + RETRY_DELAY, Event::ScaleTemporary { line, tries: tries + 1 });
            }
            Some((no, replicas)) => {
                let found = format!("{key} has {replicas} replicas according to host {no}");
                self.violation(
                    "fault",
                    Subjects::of_service(&key, [no]).with_topic(key.to_string()),
                    format!("{found}, though {wanted} were requested {TRIES} times"),
                );
            }
            // No node is responsive, or the deploy has not arrived yet.
            None => self.queue.push(self.now + SECOND, Event::ScaleTemporary { line, tries }),
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;

    /// A cluster with a temporary service.
    fn world(start: &str, timeline: &str) -> Result<World, String> {
        let text = format!(
            "name: x\nabout: y\nhosts: 4\nstart: {start}\nservices:\n  - {{name: web, replicas: 2}}\n  \
             - {{name: task, replicas: 3, from: 20s, to: 50s}}\ntimeline: [{timeline}]\nsettle: 20s\nend: 90s\n"
        );
        Ok(World::new(Arc::new(parse("x", &text)?), Seed(1)))
    }

    /// How many processes of the temporary service run at these times.
    fn runs(start: &str, timeline: &str, seconds: &[u64]) -> Result<Vec<usize>, String> {
        let mut world = world(start, timeline)?;
        let mut found = Vec::new();
        for second in seconds {
            world.advance(second * SECOND - world.now);
            let of_task = world.truth.runs.iter().filter(|(replica, _)| replica.service.service.as_str() == "task");
            found.push(of_task.map(|(_, runs)| runs.len()).sum());
        }
        world.run();
        assert_eq!(world.checks.violations, [], "{start} {timeline}");
        Ok(found)
    }

    #[test]
    fn temporary_service_runs_in_its_window_despite_deploys() -> Result<(), String> {
        assert_eq!(runs("running", "", &[19, 40, 70])?, [0, 3, 0]);
        assert_eq!(runs("joined", "{at: 5s, deploy: }", &[19, 40, 70])?, [0, 3, 0]);
        assert_eq!(runs("joined", "{at: 25s, deploy: }", &[24, 45, 70])?, [0, 3, 0]);
        assert_eq!(runs("running", "{at: 24s, deploy: }, {at: 60s, deploy: }", &[49, 80])?, [3, 0]);
        Ok(())
    }

    #[test]
    fn scaling_is_retried_at_next_node_if_first_refuses_writes() -> Result<(), String> {
        let clock = "{at: 5s, jump-clocks: {hosts: [0], by: 10m}}, {at: 55s, jump-clocks: {hosts: [0], by: -10m}}";
        assert_eq!(runs("running", clock, &[30, 45, 80])?, [0, 3, 0]);
        Ok(())
    }

    #[test]
    fn scaling_that_never_takes_effect_is_violation() -> Result<(), String> {
        let mut world = world("running", "")?;
        world.advance(40 * SECOND);
        world.scale_temporary(1, TRIES);
        assert_eq!(world.checks.violations, []);
        world.scale("task", Count::Fixed(0), &[0]);
        world.advance(2 * SECOND);
        world.scale_temporary(1, TRIES);
        let message = world.checks.violations.first().map(|broken| broken.detail.as_str()).unwrap_or_default();
        assert!(message.contains("sim/task has 0 replicas"), "{message}");
        Ok(())
    }
}
