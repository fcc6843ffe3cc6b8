//! What a broken promise is about: the replicas and hosts that its text names, and when it was. It is read from the text, so that what
//! people are told and [what is looked for](crate::trace::causes) cannot differ.

use dunlin_gossip::model::{ReplicaKey, ServiceKey, ServiceName, Slot};

use crate::operators::stack;
use crate::trace::concern::{Concern, When};
use crate::world::World;
use crate::world::net::HostNo;

/// More of either are not looked for: who is named first counts most.
const MAX_HOSTS: usize = 3;
const MAX_REPLICAS: usize = 2;

impl Concern {
    /// None where a promise is about nobody, as that faults have an effect.
    pub(crate) fn of(world: &World, violation: usize, text: &str, when: When) -> Option<Self> {
        let (hosts, replicas) = (named_hosts(text), named_replicas(world, text));
        if hosts.is_empty() && replicas.is_empty() {
            return None;
        }
        let amiss = || replicas.iter().filter_map(|replica| world.truth.amiss_since(replica)).min();
        Some(Self { violation, since: when.since.or_else(amiss).unwrap_or(0), at: when.at, hosts, replicas })
    }
}

/// The hosts that a text names, in its order.
fn named_hosts(text: &str) -> Vec<HostNo> {
    let mut hosts = Vec::new();
    for rest in text.split("host ").skip(1) {
        let digits: String = rest.chars().take_while(char::is_ascii_digit).collect();
        if let Ok(host) = digits.parse()
            && !hosts.contains(&host)
        {
            hosts.push(host);
        }
    }
    hosts.truncate(MAX_HOSTS);
    hosts
}

/// The replicas that a text names; if it names whole services and no replica, those of theirs that are worst off.
fn named_replicas(world: &World, text: &str) -> Vec<ReplicaKey> {
    let (mut replicas, mut services) = (Vec::new(), Vec::new());
    let stack = format!("{}/", stack());
    for rest in text.split(stack.as_str()).skip(1) {
        let is_other = |c: char| !c.is_ascii_alphanumeric() && !"-_.".contains(c);
        let name = rest.split(is_other).next().unwrap_or_default().trim_end_matches('.');
        match named(world, name) {
            Some((service, Some(slot))) => replicas.push(ReplicaKey { service, slot }),
            Some((service, None)) => services.push(service),
            None => {}
        }
    }
    if replicas.is_empty() {
        replicas = services.iter().flat_map(|service| world.truth.known(service)).cloned().collect();
    }
    let mut first: Vec<ReplicaKey> = Vec::new();
    for replica in replicas {
        if first.len() < MAX_REPLICAS && !first.contains(&replica) {
            first.push(replica);
        }
    }
    first
}

/// `web` or `web.3`.
fn named(world: &World, name: &str) -> Option<(ServiceKey, Option<Slot>)> {
    let services = world.scenario.services.iter().map(|line| line.name.as_str());
    let fits = services.filter_map(|service| {
        let rest = name.strip_prefix(service)?;
        (rest.is_empty() || rest.starts_with('.')).then_some((service, rest))
    });
    // Names may have dots themselves.
    let (service, rest) = fits.max_by_key(|(service, _)| service.len())?;
    let key = ServiceKey { stack: stack(), service: ServiceName::new(service).ok()? };
    match rest.strip_prefix('.') {
        Some(rest) => Some((key, Some(slot(world, rest)?))),
        None => Some((key, None)),
    }
}

/// A slot as it is written: a number, a run and its number, or a node.
fn slot(world: &World, text: &str) -> Option<Slot> {
    if let Some((due, number)) = text.split_once('-') {
        return Some(Slot::Run(due.parse().ok()?, number.parse().ok()?));
    }
    // Nodes are told by eight digits, which may look like a number.
    let node = world.hosts.iter().map(|host| Slot::Node(host.id)).find(|slot| slot.to_string() == text);
    node.or_else(|| text.parse().ok().map(Slot::Number))
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::check::answers::Told;
    use crate::check::p8_honest_names;
    use crate::operators::service_key;
    use crate::scenario::parse;
    use crate::world::queue::SECOND;

    #[test]
    fn a_promise_is_about_what_its_text_names() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: running\n\
                    services: [{name: web, replicas: 2}, {name: web.api, replicas: 1}]\ntimeline: []\nsettle: 1s\nend: 20s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(2 * SECOND);
        let when = When { since: None, at: 2 * SECOND };
        let told = |text: &str| {
            let concern = Concern::of(&world, 0, text, when);
            concern.map(|of| (of.hosts, of.replicas.iter().map(ToString::to_string).collect::<Vec<_>>()))
        };
        let on_a_node = format!("sim/web.{}", Slot::Node(world.hosts[1].id));
        for (text, hosts, replicas) in [
            (
                "host 2 answers with sim/web.2 on host 0, whose node it suspects, beside others; 1.000s host 2 starts a1",
                vec![2, 0],
                vec!["sim/web.2"],
            ),
            ("sim/web.api.1 and sim/web.1.", vec![], vec!["sim/web.api.1", "sim/web.1"]),
            ("dark: 3 s; sim/web from 10 s, until sim/web.2 was ready", vec![], vec!["sim/web.2"]),
            ("dark: 3 s; sim/web.api from 10 s", vec![], vec!["sim/web.api.1"]),
            ("sim/web.1700000000-3 is lost", vec![], vec!["sim/web.1700000000-3"]),
            (on_a_node.as_str(), vec![], vec![on_a_node.as_str()]),
        ] {
            assert_eq!(told(text), Some((hosts, replicas.into_iter().map(str::to_owned).collect())), "{text}");
        }
        assert_eq!(told("`crash-hosts` has had no effect"), None);
        Ok(())
    }

    #[test]
    fn an_answer_with_what_is_not_there_is_about_both_hosts() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: running\nservices: [{name: web, replicas: 2}]\ntimeline: []\n\
                    settle: 1s\nend: 20s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(2 * SECOND);
        let (web, place) = (service_key("web").ok_or("a name")?, (Slot::Number(9), world.hosts[2].id));
        world.answers.change(1, &web, &[], &Told { sure: vec![place], ..Told::default() });
        p8_honest_names::check(&mut world, 1, &web);
        assert_eq!(world.checks.concerns.first().map(|of| of.hosts.as_slice()), Some([1, 2].as_slice()));
        Ok(())
    }
}
