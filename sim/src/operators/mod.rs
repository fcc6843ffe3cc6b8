//! The operators: people and programs that write at nodes of their choice, and remember what they were promised.

mod file;
pub(crate) mod promise;
pub(crate) mod temporary_services;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::contract::{Ack, Input, OrderEdit, Problem, ProblemKind, Reply, Request, RequestId};
use dunlin_gossip::canary::COMPILED_IN;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Asker, Mode, ReplicaKey, Service, ServiceKey, ServiceName, Share, Slot, StackName, Taint, TaintEffect,
    Waves,
};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::RecordId;

pub(crate) use self::file::{file, policies, service, service_key, stack};
use crate::check::node_view::{rollout_order, taints};
use crate::check::subjects::Subjects;
use crate::check::{p2_unknown_kinds, p2_versions};
use crate::operators::promise::{About, Promise};
use crate::scenario::{Count, Files, Order, RolloutWord, ServiceLine, Swallowed, WaveLine};
use crate::world::World;
use crate::world::event::{Event, Loop};
use crate::world::host::Host;
use crate::world::join_queue::door::Door;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// An operator gives a node so long to answer.
const PATIENCE: Duration = Duration::from_secs(10);
/// Less than that by any of their clocks: a node that lacks acknowledgements has not given up waiting for them yet.
const SURELY_WAITS: Nanos = 9 * SECOND;
/// After this time whoever was asked to remove a node has answered, or never will: another one is asked.
pub(crate) const ASKED_AGAIN: Nanos = 11 * SECOND;
/// The key of the taints that operators give nodes.
const TAINT: &str = "simulated";

#[derive(Debug)]
enum Pending {
    Write {
        host: HostNo,
        word: &'static str,
        about: About,
        asked: Nanos,
    },
    Admit {
        seed: HostNo,
        newcomer: HostNo,
    },
    Removal {
        host: HostNo,
        about: HostNo,
    },
    /// A write whose author minds no answer: a program in a loop, a poison.
    Loop {
        host: HostNo,
    },
}

/// All operators together.
#[derive(Debug, Default)]
pub(crate) struct Operator {
    requests: u64,
    pub(crate) versions: u64,
    pending: BTreeMap<u64, Pending>,
    /// Who wants to belong, by the host that was asked.
    pub(crate) doors: BTreeMap<HostNo, Door>,
    /// The nodes of which anything was ever ordered.
    pub(crate) ordered: BTreeSet<HostNo>,
    /// What goes elsewhere because somebody wanted it so.
    displaced: BTreeSet<AllocId>,
    /// Acknowledged writes, in order of acknowledgement.
    pub(crate) promises: Vec<Promise>,
    /// Writes that were refused or ended in a time-out.
    pub(crate) refused: Vec<Problem>,
}

impl Operator {
    /// A node is gone: what it was asked will not be answered.
    pub(crate) fn forget(&mut self, host: HostNo) {
        self.pending.retain(|_, pending| match pending {
            Pending::Write { host: asked, .. }
            | Pending::Admit { seed: asked, .. }
            | Pending::Removal { host: asked, .. }
            | Pending::Loop { host: asked } => *asked != host,
        });
    }

    /// A version of the stack that was not written before.
    pub(crate) const fn next_version(&mut self) -> u64 {
        self.versions += 1;
        self.versions
    }

    /// True once anybody has deployed the stack.
    pub(crate) const fn has_deployed(&self) -> bool {
        self.versions > 0
    }

    fn ask(&mut self, pending: Pending) -> RequestId {
        self.requests += 1;
        self.pending.insert(self.requests, pending);
        RequestId(self.requests)
    }
}

impl World {
    pub(crate) fn host_count(&self) -> u32 {
        u32::try_from(self.hosts.len()).unwrap_or(u32::MAX)
    }

    /// Operators deploy the whole stack at these nodes at this moment.
    pub(crate) fn deploy(&mut self, at: &[HostNo], files: Files) {
        let hosts = self.host_count();
        let scenario = std::sync::Arc::clone(&self.scenario);
        let word = match files {
            Files::Same => "double-deploy",
            Files::Different if at.len() > 1 => "conflict",
            Files::Different => "deploy",
        };
        for (index, host) in at.iter().enumerate() {
            if index == 0 || files == Files::Different {
                self.operator.next_version();
            }
            let version = self.operator.versions;
            let (services, counts) = file(&scenario, (version, self.now), hosts);
            let mode = |key: &ServiceKey| services.get(&key.service).map(|service| service.mode);
            self.truth.written(mode);
            if at.len() == 1 {
                let slots = |(key, replicas): (&ServiceKey, &u32)| {
                    let service = key.clone();
                    (1..=*replicas).map(move |n| ReplicaKey { service: service.clone(), slot: Slot::Number(n) })
                };
                // What goes after others takes as long as these.
                let is_first = |key: &ServiceKey| services[&key.service].spec.depends_on.is_empty();
                let is_timed = |key: &ServiceKey| matches!(mode(key), Some(Mode::Replicated(_))) && is_first(key);
                let counts = counts.iter().filter(|(key, _)| is_timed(key));
                self.truth.deploying(self.now, version, counts.flat_map(slots).collect());
            }
            let (stack, policies) = (stack(), policies(&scenario.services, hosts));
            let (waves, ack) = (scenario.waves.map(WaveLine::asked), Ack::Default);
            let request = Request::Deploy {
                stack,
                services,
                policies,
                waves,
                options: Default::default(),
                ack,
                timeout: PATIENCE,
            };
            let about = About::services(counts.into_keys().collect());
            let replaces = p2_versions::held(self, *host, &about.services);
            self.write(*host, word, About { replaces, ..about }, request);
        }
    }

    pub(crate) fn scale(&mut self, name: &str, replicas: Count, at: &[HostNo]) {
        let replicas = replicas.among(self.host_count());
        let Some(service) = service_key(name) else { return };
        self.truth.written(|written| (*written == service).then_some(Mode::Replicated(replicas)));
        for host in at {
            let drops = p2_unknown_kinds::would_drop(self, *host, &RecordId::service(&service));
            let about = About { drops, ..About::services(vec![service.clone()]) };
            let request = Request::Scale { service: service.clone(), replicas, ack: Ack::Default, timeout: PATIENCE };
            self.write(*host, "scale", about, request);
        }
    }

    pub(crate) fn say_rollout(&mut self, name: &str, word: RolloutWord, at: &[HostNo]) {
        let Some(service) = service_key(name) else { return };
        // It has as many replicas as before.
        self.truth.written(|written| (*written == service).then_some(Mode::Replicated(u32::MAX)));
        for host in at {
            let node = self.hosts.get(*host as usize).and_then(|host| host.node.as_ref());
            // Nobody asks for a version that is not listed there.
            let Some(order) = node.and_then(|node| rollout_order(node, &service, word)) else { continue };
            let request = Request::Rollout { service: service.clone(), order, ack: Ack::Default, timeout: PATIENCE };
            let about = match word {
                RolloutWord::Undo { .. } => About::services(vec![service.clone()]),
                RolloutWord::Pause | RolloutWord::Resume | RolloutWord::Promote => About::rollout(service.clone()),
            };
            self.write(*host, "rollout", about, request);
        }
    }

    /// The next host after this one whose node answers and shall stay.
    fn next_to_ask(&self, after: HostNo) -> Option<HostNo> {
        let hosts = self.host_count();
        let answers = |no: &HostNo| {
            let host = &self.hosts[*no as usize];
            host.answers(self.now) && !host.is_removed
        };
        (1..=hosts).map(|n| (after + n) % hosts).find(answers)
    }

    /// Something is ordered of a node, at the next one that answers.
    pub(crate) fn order(&mut self, how: &Order, about: HostNo) {
        let Some(at) = self.next_to_ask(about) else { return };
        let node = self.hosts[about as usize].id;
        let edit = match how {
            Order::Drain(deadline) => OrderEdit::Drain { deadline: deadline.map(Duration::from_nanos) },
            Order::Undrain => OrderEdit::Undrain,
            Order::Cordon => OrderEdit::Cordon,
            Order::Uncordon => OrderEdit::Uncordon,
            Order::Remove => return self.remove_node(at, about),
            Order::Taint(effect) => {
                let taint = Taint { key: TAINT.to_owned(), value: String::new(), effect: *effect };
                OrderEdit::Taint { set: vec![taint], remove: Vec::new() }
            }
            Order::Untaint => {
                let mut keys =
                    self.hosts[at as usize].node.as_ref().map_or_else(BTreeSet::new, |asked| taints(asked, node));
                // Where none is known yet, it is the one that operators give here.
                keys.extend(keys.is_empty().then(|| TAINT.to_owned()));
                OrderEdit::Taint { set: Vec::new(), remove: keys.into_iter().map(|key| (key, None)).collect() }
            }
            Order::Label(label) => {
                let (label, value) = label.split_once('=').unwrap_or((label, ""));
                OrderEdit::Label { set: BTreeMap::from([(label.to_owned(), value.to_owned())]), remove: Vec::new() }
            }
        };
        if matches!(how, Order::Drain(_) | Order::Taint(TaintEffect::NoExecute)) {
            let runs = self.movable_on(about);
            self.have_to_move(runs);
        }
        if matches!(how, Order::Undrain | Order::Uncordon | Order::Untaint) {
            self.truth.came.entry(about).or_default();
        }
        self.operator.ordered.insert(about);
        let drops = p2_unknown_kinds::would_drop(self, at, &RecordId::node_orders(node));
        let about = About { orders: Some(node), drops, ..About::services(Vec::new()) };
        let request = Request::Order { node, edit, ack: Ack::Default, timeout: PATIENCE };
        self.write(at, how.word(), about, request);
    }

    /// What runs on a host and could elsewhere. What is on each host has nowhere else to go.
    pub(crate) fn movable_on(&self, no: HostNo) -> BTreeSet<AllocId> {
        let movable = self.truth.runs.iter().filter(|(replica, _)| !matches!(replica.slot, Slot::Node(_)));
        movable.flat_map(|(_, runs)| runs).filter(|run| run.host == no).map(|run| run.alloc).collect()
    }

    /// These go elsewhere because somebody wants it so. What was drained before it is removed moves once.
    pub(crate) fn have_to_move(&mut self, runs: BTreeSet<AllocId>) {
        let before = self.operator.displaced.len();
        self.operator.displaced.extend(runs);
        self.truth.figures.moves_minimum += (self.operator.displaced.len() - before) as u64;
    }

    /// True if a replica goes from where it was started last because somebody wants it so, or has asked for it.
    pub(crate) fn is_sent_away(&self, replica: &ReplicaKey) -> bool {
        let Some((host, alloc)) = self.truth.last_run.get(replica) else { return false };
        let asked = self.hosts[*host as usize].unconfirmed.as_ref();
        self.operator.displaced.contains(alloc) || asked.is_some_and(|runs| runs.contains(alloc))
    }

    /// The flock gets rid of a node, by the word of another.
    fn remove_node(&mut self, at: HostNo, about: HostNo) {
        let runs = self.movable_on(about);
        let host = &mut self.hosts[about as usize];
        host.is_removed = true;
        host.unconfirmed.get_or_insert_default().extend(runs);
        self.queue.push(self.now + ASKED_AGAIN, Event::RemoveAgain { host: about, asked: at });
        let request = Request::RemoveNode { node: host.id, ack: Ack::Default, timeout: PATIENCE };
        self.membership_changed();
        self.state_changed();
        let id = self.operator.ask(Pending::Removal { host: at, about });
        self.feed(at, Input::Request(id, Asker::new("operator"), Box::new(request)));
    }

    /// Whoever was asked to remove a node may have died over it, or his disk is slow. It may be removed all the same: to ask for it
    /// again does no harm.
    pub(crate) fn remove_again(&mut self, about: HostNo, asked: HostNo) {
        if self.hosts[about as usize].unconfirmed.is_none() {
            return;
        }
        match self.next_to_ask(asked) {
            Some(at) => self.remove_node(at, about),
            None => self.queue.push(self.now + ASKED_AGAIN, Event::RemoveAgain { host: about, asked }),
        }
    }

    /// These nodes keep the fact that one was removed. Who is removed as well may have told nobody.
    fn removal_written(&mut self, about: HostNo, keepers: &[NodeId]) {
        let stays = |node: &NodeId| self.by_id.get(node).is_some_and(|no| !self.hosts[*no as usize].is_removed);
        if keepers.iter().any(stays) {
            self.faults.bite("remove-nodes");
            let runs = self.hosts[about as usize].unconfirmed.take();
            self.have_to_move(runs.unwrap_or_default());
        }
    }

    pub(crate) fn remove(&mut self, at: &[HostNo]) {
        self.truth.forget_losses();
        for host in at {
            let request = Request::Remove { stack: stack(), ack: Ack::Default, timeout: PATIENCE };
            let about = About::services(Vec::new());
            self.write(*host, "remove", about, request);
        }
    }

    fn write(&mut self, host: HostNo, word: &'static str, about: About, request: Request) {
        // An operator sees at once that nobody answers there, and writes nothing.
        if !self.hosts.get(host as usize).is_some_and(Host::is_up) {
            return;
        }
        self.state_changed();
        let id = self.operator.ask(Pending::Write { host, word, about, asked: self.now });
        self.feed(host, Input::Request(id, Asker::new("operator"), Box::new(request)));
    }

    /// Somebody deploys a stack of his own, of three replicas, over which handlers panic.
    pub(crate) fn poison(&mut self, host: HostNo, place: Swallowed, first: Option<u32>) {
        // In a build that cannot swallow it, it would be a stack like any.
        if !COMPILED_IN {
            return;
        }
        let line = ServiceLine::plain("poison", 3);
        let mut poison = service(&line, 0, 3);
        poison.spec.environment.insert("POISON_FOR_TESTS".to_owned(), place.word().to_owned());
        let waves = first.map(|first| Waves { first: Share::Nodes(first), wait: Duration::from_secs(5) });
        self.mind_no_answer(host, "poison", poison, waves);
    }

    /// A program writes one service without replicas, in a stack of its own, and will write it again.
    pub(crate) fn write_again(&mut self, host: HostNo, again: Loop) {
        if self.now >= again.until {
            return;
        }
        self.queue.push(self.now + again.every, Event::WriteAgain { host, again });
        let version = self.operator.requests;
        let line = ServiceLine::plain("looping", 0);
        let mut looping = service(&line, version, 0);
        let size = usize::try_from(again.kib).unwrap_or(0) * 1_024;
        looping.spec.environment.insert("BALLAST".to_owned(), "x".repeat(size));
        self.mind_no_answer(host, "loop", looping, None);
    }

    fn mind_no_answer(&mut self, host: HostNo, stack: &str, service: Service, waves: Option<Waves>) {
        let (Ok(stack), Ok(name)) = (StackName::new(stack), ServiceName::new("only")) else { return };
        if !self.hosts.get(host as usize).is_some_and(|host| host.answers(self.now)) {
            return;
        }
        self.state_changed();
        let id = self.operator.ask(Pending::Loop { host });
        let services = BTreeMap::from([(name, service)]);
        let (policies, ack) = (BTreeMap::new(), Ack::Nodes(1));
        let request =
            Request::Deploy { stack, services, policies, waves, options: Default::default(), ack, timeout: PATIENCE };
        self.feed(host, Input::Request(id, Asker::new("nobody"), Box::new(request)));
    }

    /// A host that is not yet admitted asks the first one that answers; it starts once that has.
    pub(crate) fn admit(&mut self, newcomer: HostNo) {
        let answers = |host: &&Host| host.no != newcomer && host.answers(self.now) && host.is_admitted;
        let seed =
            self.hosts.iter().find(|host| answers(host) && !self.net.is_parted(newcomer, host.no)).map(|host| host.no);
        let Some(seed) = seed else {
            self.ask_again(newcomer);
            return;
        };
        if !self.enters(seed, newcomer) {
            return;
        }
        let asked = &self.hosts[seed as usize];
        let (by, wall) = (asked.id, asked.clock.wall(self.now));
        let entry = self.hosts[newcomer as usize].roster_entry(Some(by), wall);
        let id = self.operator.ask(Pending::Admit { seed, newcomer });
        self.feed(seed, Input::Request(id, Asker::default(), Box::new(Request::Admit(entry))));
    }

    /// A node answers.
    pub(crate) fn replied(&mut self, from: HostNo, id: RequestId, reply: Reply) {
        let Some(pending) = self.operator.pending.remove(&id.0) else {
            self.violation(
                "reply",
                Subjects::of_hosts([from]),
                format!("host {from} answers request {} twice: {reply:?}", id.0),
            );
            return;
        };
        match (pending, reply) {
            (Pending::Write { word, about, asked, .. }, Reply::Written(written)) => {
                self.faults.bite(word);
                if about.drops {
                    let detail = format!("host {from} edits a service of which it does not know all fields");
                    self.violation("p2-unknown-kinds", Subjects::of_hosts([from]), detail);
                }
                let kept = written.durable_on.len() as u64;
                if kept < u64::from(written.wanted) && self.now < asked + SURELY_WAITS {
                    let wanted = written.wanted;
                    let detail = format!("host {from} acknowledges at once a write that {kept} of {wanted} nodes keep");
                    self.violation("p2-durability", Subjects::of_hosts([from]), detail);
                }
                self.acknowledged(from, written.hlc, about, &written.durable_on);
            }
            (Pending::Loop { .. }, Reply::Written(_) | Reply::Problem(_)) => self.faults.bite("write-loop"),
            (Pending::Admit { newcomer, .. }, Reply::Admitted(admission)) => {
                self.admitted(from, newcomer, &admission.records);
            }
            (Pending::Removal { about, .. }, Reply::Written(written)) => {
                self.removal_written(about, &written.durable_on);
            }
            (Pending::Removal { about, .. }, Reply::Problem(problem)) => {
                // After any other answer it may still come true.
                if matches!(problem.kind(), ProblemKind::BadRequest | ProblemKind::NotFound | ProblemKind::Denied) {
                    let host = &mut self.hosts[about as usize];
                    (host.is_removed, host.unconfirmed) = (false, None);
                }
                self.operator.refused.push(problem);
            }
            (Pending::Write { .. }, Reply::Problem(problem)) => self.operator.refused.push(problem),
            (Pending::Admit { newcomer, .. }, Reply::Problem(_)) => self.turned_away(from, newcomer),
            (_, reply) => self.violation("reply", Subjects::of_hosts([from]), format!("host {from} answers {reply:?}")),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::check::truth::Run;
    use crate::scenario::parse;

    /// How many replicas run on the first host that could elsewhere, and how many have to move by what happens after ten seconds.
    fn moves(timeline: &str) -> Result<(usize, u64), String> {
        let text = format!(
            "name: x\nabout: y\nhosts: 3\nstart: running\nservices:\n  - {{name: web, replicas: 6, ready: 5s}}\n  \
             - {{name: log, spec: {{\"mode\": \"Global\"}}}}\ntimeline: [{timeline}]\nsettle: 30s\nend: 60s\n"
        );
        let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
        world.advance(9 * SECOND);
        let is_there = |(replica, runs): &(&ReplicaKey, &Vec<Run>)| {
            replica.service.service.as_str() == "web" && runs.iter().any(|run| run.host == 0)
        };
        let runs = world.truth.runs.iter().filter(is_there).count();
        world.run();
        let figures = &world.truth.figures;
        let (is_named, is_surplus) =
            (figures.cases.contains_key("surplus-moves"), figures.moves > figures.moves_minimum);
        assert_eq!(is_named, is_surplus, "{timeline}: {:?}", figures.cases);
        Ok((runs, figures.moves_minimum))
    }

    #[test]
    fn what_a_removal_moves_counts_once_and_only_if_it_comes_to_that() -> Result<(), String> {
        for timeline in ["{at: 10s, remove-nodes: [0]}", "{at: 10s, drain: [0]}, {at: 11s, remove-nodes: [0]}"] {
            let (runs, moves) = moves(timeline)?;
            assert!(runs > 0 && moves == runs as u64, "{timeline}: {moves} of {runs}");
        }
        // No other node is left that could be asked, and none removes itself.
        let (runs, moves) = moves("{at: 10s, crash-agents: [1, 2]}, {at: 10s, remove-nodes: [0]}")?;
        assert!(runs > 0 && moves == 0, "{moves} of {runs}");
        Ok(())
    }

    #[test]
    fn a_program_in_a_loop_waits_for_an_agent_that_stands_still() -> Result<(), String> {
        for stalls in ["pause", "suspend"] {
            let text = format!(
                "name: x\nabout: y\nhosts: 3\nstart: joined\ntimeline:\n  \
                 - {{at: 5s, write-loop: {{at: [0], time: 20s, every: 100ms, kib: 1}}}}\n  \
                 - {{at: 10s, {stalls}: {{hosts: [0], time: 5s}}}}\nsettle: 10s\nend: 60s\n"
            );
            let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
            let asked = [9, 11, 14, 20].map(|second| {
                world.advance(second * SECOND - world.now);
                world.operator.requests
            });
            assert!(0 < asked[0] && asked[0] < asked[1] && asked[1] == asked[2] && asked[2] < asked[3], "{asked:?}");
        }
        Ok(())
    }
}
