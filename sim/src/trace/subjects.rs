//! Turns the subjects that a checker named into the hosts, replicas and time span in which to look for causes.

use crate::check::subjects::Subjects;
use crate::trace::scope::{TimeSpan, ViolationScope};
use crate::world::World;

/// The search follows only the first few hosts and replicas.
const MAX_HOSTS: usize = 3;
const MAX_REPLICAS: usize = 2;

impl ViolationScope {
    /// The scope of a violation. `None` if it names no host and no replica, as when a fault had no effect.
    pub(crate) fn of(world: &World, violation: usize, about: &Subjects, when: TimeSpan) -> Option<Self> {
        let mut hosts = Vec::new();
        for host in &about.hosts {
            if hosts.len() < MAX_HOSTS && !hosts.contains(host) {
                hosts.push(*host);
            }
        }
        let mut replicas = Vec::from_iter(about.replica.clone());
        if let Some(service) = about.service.as_ref().filter(|_| replicas.is_empty()) {
            for replica in world.truth.known(service) {
                if replicas.len() < MAX_REPLICAS && !replicas.contains(replica) {
                    replicas.push(replica.clone());
                }
            }
        }
        if hosts.is_empty() && replicas.is_empty() {
            return None;
        }
        let unhealthy_since = || replicas.iter().filter_map(|replica| world.truth.unhealthy_since(replica)).min();
        Some(Self { violation, since: when.since.or_else(unhealthy_since).unwrap_or(0), at: when.at, hosts, replicas })
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::model::{ReplicaKey, Slot};
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::check::answers::Reported;
    use crate::check::p8_honest_names;
    use crate::operators::service_key;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    #[test]
    fn scope_has_the_first_hosts_and_the_replicas_of_a_service() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: running\n\
                    services: [{name: web, replicas: 2}, {name: web.api, replicas: 1}]\ntimeline: []\nsettle: 1s\nend: 20s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(2 * SECOND);
        let when = TimeSpan { since: None, at: 2 * SECOND };
        let scope = |about: Subjects| ViolationScope::of(&world, 0, &about, when).map(|of| (of.hosts, of.replicas));
        let api = service_key("web.api").ok_or("a name")?;
        let replica = ReplicaKey { service: api.clone(), slot: Slot::Number(1) };
        assert_eq!(scope(Subjects::of_hosts([2, 2, 0, 1, 7])), Some((vec![2, 0, 1], vec![])));
        assert_eq!(scope(Subjects::of_service(&api, [])), Some((vec![], vec![replica])));
        assert_eq!(scope(Subjects::default().with_topic("crash-hosts")), None);
        Ok(())
    }

    #[test]
    fn answer_with_nonexistent_instance_affects_both_hosts() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: running\nservices: [{name: web, replicas: 2}]\ntimeline: []\n\
                    settle: 1s\nend: 20s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(2 * SECOND);
        let web = service_key("web").ok_or("a name")?;
        let place = (Slot::Number(9), world.hosts[2].id);
        world.answers.change(1, &web, &[], &Reported { confirmed: vec![place], ..Reported::default() });
        p8_honest_names::check(&mut world, 1, &web);
        assert_eq!(world.checks.scopes.first().map(|of| of.hosts.as_slice()), Some([1, 2].as_slice()));
        Ok(())
    }
}
