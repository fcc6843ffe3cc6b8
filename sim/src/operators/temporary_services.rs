//! Services that are wanted for some time only, such as the tasks of a recorded list: somebody says so when they come, and when they
//! go, and asks again where that was lost. Whatever is deployed meanwhile has as many replicas of them as are wanted at that moment.

use std::sync::Arc;

use crate::check::node_view;
use crate::check::subjects::Subjects;
use crate::operators::{ASKED_AGAIN, service_key};
use crate::scenario::Count;
use crate::world::World;
use crate::world::event::Event;
use crate::world::host::Host;
use crate::world::queue::SECOND;

/// A write that does not come true is made so often, each time at another node; after that the scenario is not what it says.
const TRIES: u32 = 3;

impl World {
    /// Puts all comings and goings into the queue.
    pub(crate) fn expect_visits(&mut self) {
        for (line, service) in self.scenario.services.iter().enumerate() {
            service.when.moments().for_each(|at| self.queue.push(at, Event::Visit { line, tries: 0 }));
        }
    }

    /// A service comes or goes: a node is told how many replicas it has now.
    pub(crate) fn visit(&mut self, line: usize, tries: u32) {
        // What was never deployed comes with its deploy, and in the calm nobody writes.
        if !self.operator.has_deployed() || self.faults.is_calm() {
            return;
        }
        let scenario = Arc::clone(&self.scenario);
        let Some(service) = scenario.services.get(line) else { return };
        let Some(key) = service_key(&service.name) else { return };
        let wanted = service.replicas_at(self.now, self.host_count());
        // At first the same node for all, as long as it can: each write is about the list of services as well, and of concurrent
        // ones only some are kept. It may be one that takes no writes: at each further try it is the next one, if there is any.
        let Self { hosts, net, now, .. } = self;
        let is_open = |host: &&Host| host.answers(*now) && !host.is_removed && net.is_connected(host.no);
        let open = hosts.iter().filter(is_open).take(tries as usize + 1);
        let asked = open.last().and_then(|host| Some((host.no, host.node.as_ref()?)));
        let known = asked.and_then(|(no, node)| Some((no, node_view::service(node, &key)?.1.mode.count()?)));
        match known {
            // Once it is there it is for others to say how many there are.
            Some((_, replicas)) if replicas == wanted || (tries > 0 && replicas.min(wanted) > 0) => {}
            Some((no, _)) if tries < TRIES => {
                self.scale(&service.name, Count::Fixed(wanted), &[no]);
                self.queue.push(self.now + ASKED_AGAIN, Event::Visit { line, tries: tries + 1 });
            }
            Some((no, replicas)) => {
                let said = format!("{key} has {replicas} replicas by the word of host {no}");
                self.violation(
                    "fault",
                    Subjects::of_service(&key, [no]).with_topic(key.to_string()),
                    format!("{said}, though {wanted} were asked for {TRIES} times"),
                );
            }
            // Nobody answers, or the deploy is still on its way.
            None => self.queue.push(self.now + SECOND, Event::Visit { line, tries }),
        }
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;

    /// A flock with a service that comes and goes.
    fn world(start: &str, timeline: &str) -> Result<World, String> {
        let text = format!(
            "name: x\nabout: y\nhosts: 4\nstart: {start}\nservices:\n  - {{name: web, replicas: 2}}\n  \
             - {{name: task, replicas: 3, from: 20s, to: 50s}}\ntimeline: [{timeline}]\nsettle: 20s\nend: 90s\n"
        );
        Ok(World::new(Arc::new(parse("x", &text)?), Seed(1)))
    }

    /// How many processes of that service run at these seconds.
    fn runs(start: &str, timeline: &str, seconds: &[u64]) -> Result<Vec<usize>, String> {
        let (mut world, mut found) = (world(start, timeline)?, Vec::new());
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
    fn a_service_runs_while_it_is_wanted_whatever_is_deployed_meanwhile() -> Result<(), String> {
        assert_eq!(runs("running", "", &[19, 40, 70])?, [0, 3, 0]);
        assert_eq!(runs("joined", "{at: 5s, deploy: }", &[19, 40, 70])?, [0, 3, 0]);
        assert_eq!(runs("joined", "{at: 25s, deploy: }", &[24, 45, 70])?, [0, 3, 0]);
        assert_eq!(runs("running", "{at: 24s, deploy: }, {at: 60s, deploy: }", &[49, 80])?, [3, 0]);
        Ok(())
    }

    #[test]
    fn who_takes_no_writes_keeps_nobody_from_coming_and_going() -> Result<(), String> {
        let clock = "{at: 5s, jump-clocks: {hosts: [0], by: 10m}}, {at: 55s, jump-clocks: {hosts: [0], by: -10m}}";
        assert_eq!(runs("running", clock, &[30, 45, 80])?, [0, 3, 0]);
        Ok(())
    }

    #[test]
    fn who_never_comes_is_told() -> Result<(), String> {
        let mut world = world("running", "")?;
        world.advance(40 * SECOND);
        world.visit(1, TRIES);
        assert_eq!(world.checks.violations, []);
        world.scale("task", Count::Fixed(0), &[0]);
        world.advance(2 * SECOND);
        world.visit(1, TRIES);
        let told = world.checks.violations.first().map(|broken| broken.detail.as_str()).unwrap_or_default();
        assert!(told.contains("sim/task has 0 replicas"), "{told}");
        Ok(())
    }
}
