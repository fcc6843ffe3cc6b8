//! Simulated operators: people and programs that send writes to nodes and remember which ones were acknowledged.

mod acked_writes;
mod data;
mod file;
pub(crate) mod state;
pub(crate) mod temporary_services;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::contract::{Ack, Input, OrderEdit, RejectionKind, Reply, Request, RequestId};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Mode, ReplicaKey, Requester, Service, ServiceKey, ServiceName, Slot, StackName, Taint, TaintEffect,
    WaveSize, Waves,
};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::RecordId;

pub(crate) use self::file::{
    file, find_first_host, list_keys, list_numbered_stacks, policies, service, service_key, stack,
};
use crate::check::node_view::{rollout_order, taints};
use crate::check::subjects::Subjects;
use crate::check::{p2_unknown_kinds, p2_versions};
use crate::operators::state::{Pending, WriteScope};
use crate::scenario::{Count, DataOrder, Files, Order, PoisonStage, RolloutCommand, ServiceLine, WaveLine};
use crate::world::World;
use crate::world::event::{Event, Loop};
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};

/// The timeout of an operator's request.
const TIMEOUT: Duration = Duration::from_secs(10);
/// A node must wait at least this long for missing acknowledgements. It is below `TIMEOUT` on any node's clock.
const MIN_ACK_WAIT: Nanos = 9 * SECOND;
/// After this time a node has replied to a request or never will, so the operator tries another node.
pub(crate) const RETRY_DELAY: Nanos = 11 * SECOND;
/// The key of the taints that operators give nodes.
const TAINT: &str = "simulated";
/// The zone that the action `add-public-zone` adds.
const PUBLIC_ZONE: &str = "in.example.com";

impl World {
    pub(crate) fn host_count(&self) -> u32 {
        u32::try_from(self.hosts.len()).unwrap_or(u32::MAX)
    }

    /// Deploys the whole stack at each of these hosts at the same time.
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
            let (mut services, counts) = file(&scenario, version, self.now, hosts);
            if self.data.added_in.is_some() {
                services.values_mut().for_each(data::mount_added_volume);
            }
            let mode = |key: &ServiceKey| services.get(&key.service).map(|service| service.mode);
            self.truth.record_write(mode);
            if at.len() == 1 {
                let slots = |(key, replicas): (&ServiceKey, &u32)| {
                    let service = key.clone();
                    (1..=*replicas).map(move |n| ReplicaKey { service: service.clone(), slot: Slot::Number(n) })
                };
                // Services with dependencies are not timed, because they wait for those.
                let is_first = |key: &ServiceKey| services[&key.service].spec.depends_on.is_empty();
                let is_timed = |key: &ServiceKey| matches!(mode(key), Some(Mode::Replicated(_))) && is_first(key);
                let counts = counts.iter().filter(|(key, _)| is_timed(key));
                self.truth.deploying(self.now, version, counts.flat_map(slots).collect());
            }
            let stack = stack();
            let policies = policies(&scenario.services, hosts);
            let waves = scenario.waves.map(WaveLine::to_request);
            let ack = Ack::Default;
            let request = Request::Deploy {
                stack,
                services,
                policies,
                waves,
                options: Default::default(),
                ack,
                timeout: TIMEOUT,
            };
            let about = WriteScope::services(counts.into_keys().collect());
            let replaces = p2_versions::held(self, *host, &about.services);
            self.write(*host, word, WriteScope { replaces, ..about }, request);
        }
    }

    pub(crate) fn scale(&mut self, name: &str, replicas: Count, at: &[HostNo]) {
        let replicas = replicas.among(self.host_count());
        let Some(service) = service_key(name) else { return };
        self.truth.record_write(|written| (*written == service).then_some(Mode::Replicated(replicas)));
        for host in at {
            let drops = p2_unknown_kinds::would_drop(self, *host, &RecordId::service(&service));
            let about = WriteScope { drops, ..WriteScope::services(vec![service.clone()]) };
            let request = Request::Scale { service: service.clone(), replicas, ack: Ack::Default, timeout: TIMEOUT };
            self.write(*host, "scale", about, request);
        }
    }

    pub(crate) fn order_rollout(&mut self, name: &str, word: RolloutCommand, at: &[HostNo]) {
        let Some(service) = service_key(name) else { return };
        // The replica count does not change.
        self.truth.record_write(|written| (*written == service).then_some(Mode::Replicated(u32::MAX)));
        for host in at {
            let node = self.hosts.get(*host as usize).and_then(|host| host.node.get());
            // An undo is skipped if the node's history does not list its version.
            let Some(order) = node.and_then(|node| rollout_order(node, &service, word)) else { continue };
            let request = Request::Rollout { service: service.clone(), order, ack: Ack::Default, timeout: TIMEOUT };
            let about = match word {
                RolloutCommand::Undo { .. } => WriteScope::services(vec![service.clone()]),
                RolloutCommand::Pause | RolloutCommand::Resume | RolloutCommand::Promote => {
                    WriteScope::rollout(service.clone())
                }
            };
            self.write(*host, "rollout", about, request);
        }
    }

    /// The next host after `after` that is responsive and not removed.
    fn next_to_ask(&self, after: HostNo) -> Option<HostNo> {
        let hosts = self.host_count();
        let answers = |no: &HostNo| {
            let host = &self.hosts[*no as usize];
            host.answers(self.now) && !host.is_removed
        };
        (1..=hosts).map(|n| (after + n) % hosts).find(answers)
    }

    /// Sends an order about a node to the next responsive host.
    pub(crate) fn order(&mut self, word: &'static str, how: &Order, about: HostNo) {
        // This order ends a fault, so it needs no host that answers.
        if matches!(how, Order::Data(DataOrder::CalmCopies)) {
            self.data.shaky.remove(&about);
        }
        let Some(at) = self.next_to_ask(about) else { return };
        let node = self.hosts[about as usize].id;
        let edit = match how {
            Order::Drain(deadline) => OrderEdit::Drain { deadline: deadline.map(Duration::from_nanos) },
            Order::Undrain => OrderEdit::Undrain,
            Order::Cordon => OrderEdit::Cordon,
            Order::Uncordon => OrderEdit::Uncordon,
            Order::Data(how) => return self.order_data(word, *how, about),
            Order::AddPublicZone => {
                self.state_changed();
                let request = Request::AddPublicZone { zone: PUBLIC_ZONE.to_owned(), hook: None };
                return self.send_data_request(at, word, request);
            }
            Order::Remove => return self.remove_node(at, about),
            Order::Taint(effect) => {
                let taint = Taint { key: TAINT.to_owned(), value: String::new(), effect: *effect };
                OrderEdit::Taint { set: vec![taint], remove: Vec::new() }
            }
            Order::Untaint => {
                let mut keys =
                    self.hosts[at as usize].node.get().map_or_else(BTreeSet::new, |asked| taints(asked, node));
                // If the host knows of no taint yet, remove the taint that simulated operators use.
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
            self.require_moves(runs);
        }
        if matches!(how, Order::Undrain | Order::Uncordon | Order::Untaint) {
            self.truth.arrivals.entry(about).or_default();
        }
        self.operator.ordered.insert(about);
        let drops = p2_unknown_kinds::would_drop(self, at, &RecordId::node_orders(node));
        let about = WriteScope { orders: Some(node), drops, ..WriteScope::services(Vec::new()) };
        let request = Request::Order { node, edit, ack: Ack::Default, timeout: TIMEOUT };
        self.write(at, word, about, request);
    }

    /// The allocations on a host that could move. Replicas of global services cannot.
    pub(crate) fn movable_on(&self, no: HostNo) -> BTreeSet<AllocId> {
        let movable = self.truth.runs.iter().filter(|(replica, _)| !matches!(replica.slot, Slot::Node(_)));
        movable.flat_map(|(_, runs)| runs).filter(|run| run.host == no).map(|run| run.alloc).collect()
    }

    /// Counts these allocations as required moves, each only once, even if their host is drained and then removed.
    pub(crate) fn require_moves(&mut self, runs: BTreeSet<AllocId>) {
        let before = self.operator.displaced.len();
        self.operator.displaced.extend(runs);
        self.truth.figures.moves_minimum += (self.operator.displaced.len() - before) as u64;
    }

    /// True if an order or a pending removal evicts a replica from the host of its last start.
    pub(crate) fn is_evicted(&self, replica: &ReplicaKey) -> bool {
        let Some((host, alloc)) = self.truth.last_run.get(replica) else { return false };
        let asked = self.hosts[*host as usize].unconfirmed.as_ref();
        self.operator.displaced.contains(alloc) || asked.is_some_and(|runs| runs.contains(alloc))
    }

    /// Requests the removal of host `about` at host `at`.
    fn remove_node(&mut self, at: HostNo, about: HostNo) {
        let runs = self.movable_on(about);
        let host = &mut self.hosts[about as usize];
        host.is_removed = true;
        host.unconfirmed.get_or_insert_default().extend(runs);
        self.queue.push(self.now + RETRY_DELAY, Event::RemoveAgain { host: about, asked: at });
        let request = Request::RemoveNode { node: host.id, ack: Ack::Default, timeout: TIMEOUT };
        self.membership_changed();
        self.state_changed();
        let id = self.operator.ask(Pending::Removal { host: at, about });
        self.feed(at, Input::Request(id, Requester::new("operator"), Box::new(request)));
    }

    /// Retries an unconfirmed removal at the next host. The previous one may have crashed or have a slow disk. The
    /// removal may have succeeded anyway, but repeating it is harmless.
    pub(crate) fn remove_again(&mut self, about: HostNo, asked: HostNo) {
        if self.hosts[about as usize].unconfirmed.is_none() {
            return;
        }
        match self.next_to_ask(asked) {
            Some(at) => self.remove_node(at, about),
            None => self.queue.push(self.now + RETRY_DELAY, Event::RemoveAgain { host: about, asked }),
        }
    }

    /// Confirms a removal if a remaining node has it on disk. A node that is itself removed may never spread it.
    fn removal_written(&mut self, about: HostNo, keepers: &[NodeId]) {
        let stays = |node: &NodeId| self.by_id.get(node).is_some_and(|no| !self.hosts[*no as usize].is_removed);
        if keepers.iter().any(stays) {
            self.faults.count_effect("remove-nodes");
            let runs = self.hosts[about as usize].unconfirmed.take();
            self.require_moves(runs.unwrap_or_default());
        }
    }

    pub(crate) fn remove(&mut self, at: &[HostNo]) {
        self.truth.forget_losses();
        for host in at {
            let request = Request::Remove { stack: stack(), ack: Ack::Default, timeout: TIMEOUT };
            let about = WriteScope::services(Vec::new());
            self.write(*host, "remove", about, request);
        }
    }

    fn write(&mut self, host: HostNo, word: &'static str, about: WriteScope, request: Request) {
        // If no agent runs there, the operator's connection fails at once and nothing is written.
        if !self.hosts.get(host as usize).is_some_and(Host::is_up) {
            return;
        }
        self.state_changed();
        let id = self.operator.ask(Pending::Write { host, word, about, asked: self.now });
        self.feed(host, Input::Request(id, Requester::new("operator"), Box::new(request)));
    }

    /// Deploys a separate stack of three replicas whose record makes handlers panic.
    pub(crate) fn poison(&mut self, host: HostNo, place: PoisonStage, first: Option<u32>) {
        // A build without planted bugs would treat it as an ordinary stack.
        if !cfg!(debug_assertions) {
            return;
        }
        let line = ServiceLine::plain("poison", 3);
        let mut poison = service(&line, 0, 3);
        poison.spec.environment.insert("POISON_FOR_TESTS".to_owned(), place.word().to_owned());
        let waves = first.map(|first| Waves { first: WaveSize::Nodes(first), wait: Duration::from_secs(5) });
        self.deploy_unchecked(host, "poison", poison, waves);
    }

    /// Does one write of a write loop and schedules the next. It writes a separate stack with one service and no
    /// replicas.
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
        self.deploy_unchecked(host, "loop", looping, None);
    }

    fn deploy_unchecked(&mut self, host: HostNo, stack: &str, service: Service, waves: Option<Waves>) {
        let (Ok(stack), Ok(name)) = (StackName::new(stack), ServiceName::new("only")) else { return };
        if !self.hosts.get(host as usize).is_some_and(|host| host.answers(self.now)) {
            return;
        }
        self.state_changed();
        let id = self.operator.ask(Pending::Loop { host });
        let services = BTreeMap::from([(name, service)]);
        let policies = BTreeMap::new();
        let ack = Ack::Nodes(1);
        let request =
            Request::Deploy { stack, services, policies, waves, options: Default::default(), ack, timeout: TIMEOUT };
        self.feed(host, Input::Request(id, Requester::new("nobody"), Box::new(request)));
    }

    /// Requests admission for a host at the first responsive member. The host starts after the reply.
    pub(crate) fn admit(&mut self, newcomer: HostNo) {
        let answers = |host: &&Host| host.no != newcomer && host.answers(self.now) && host.is_admitted;
        let seed = self
            .hosts
            .iter()
            .find(|host| answers(host) && !self.net.is_partitioned(newcomer, host.no))
            .map(|host| host.no);
        let Some(seed) = seed else {
            self.retry_join(newcomer);
            return;
        };
        if !self.try_join(seed, newcomer) {
            return;
        }
        let asked = &self.hosts[seed as usize];
        let by = asked.id;
        let wall = asked.clock.wall(self.now);
        let entry = self.hosts[newcomer as usize].roster_entry(Some(by), wall);
        let id = self.operator.ask(Pending::Admit { seed, newcomer });
        self.feed(seed, Input::Request(id, Requester::default(), Box::new(Request::Admit(entry))));
    }

    /// Handles a node's reply to a request.
    pub(crate) fn handle_reply(&mut self, from: HostNo, id: RequestId, reply: Reply) {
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
                self.faults.count_effect(word);
                if about.drops {
                    let detail = format!("host {from} edits a service that has fields it does not know");
                    self.violation("p2-unknown-kinds", Subjects::of_hosts([from]), detail);
                }
                let kept = written.durable_on.len() as u64;
                if kept < u64::from(written.wanted) && self.now < asked + MIN_ACK_WAIT {
                    let wanted = written.wanted;
                    let detail = format!("host {from} acknowledges a write early, on {kept} of {wanted} nodes");
                    self.violation("p2-durability", Subjects::of_hosts([from]), detail);
                }
                self.record_ack(from, written.hlc, about, &written.durable_on);
            }
            (Pending::Data { word, new_home, .. }, Reply::Written(_)) => {
                self.faults.count_effect(word);
                if let Some((volume, node)) = new_home {
                    self.declare_data(volume, node);
                }
            }
            (Pending::Data { .. }, Reply::Rejected(_)) => {}
            (Pending::Loop { .. }, Reply::Written(_) | Reply::Rejected(_)) => self.faults.count_effect("write-loop"),
            (Pending::Admit { newcomer, .. }, Reply::Admitted(admission)) => {
                self.complete_join(from, newcomer, &admission.records);
            }
            (Pending::Removal { about, .. }, Reply::Written(written)) => {
                self.removal_written(about, &written.durable_on);
            }
            (Pending::Removal { about, .. }, Reply::Rejected(rejection)) => {
                // After any other error the removal may still take effect.
                if matches!(
                    rejection.kind(),
                    RejectionKind::BadRequest | RejectionKind::NotFound | RejectionKind::Denied
                ) {
                    let host = &mut self.hosts[about as usize];
                    host.is_removed = false;
                    host.unconfirmed = None;
                }
                self.operator.refused.push(rejection);
            }
            (Pending::Write { .. }, Reply::Rejected(rejection)) => self.operator.refused.push(rejection),
            (Pending::Admit { newcomer, .. }, Reply::Rejected(_)) => self.reject_join(from, newcomer),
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

    /// The movable replicas on host 0 before the timeline starts, and the required moves at the end.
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
        let is_named = figures.cases.contains_key("surplus-moves");
        let is_surplus = figures.moves > figures.moves_minimum;
        assert_eq!(is_named, is_surplus, "{timeline}: {:?}", figures.cases);
        Ok((runs, figures.moves_minimum))
    }

    #[test]
    fn removal_counts_moves_once_and_only_if_confirmed() -> Result<(), String> {
        for timeline in ["{at: 10s, remove-nodes: [0]}", "{at: 10s, drain: [0]}, {at: 11s, remove-nodes: [0]}"] {
            let (runs, moves) = moves(timeline)?;
            assert!(runs > 0 && moves == runs as u64, "{timeline}: {moves} of {runs}");
        }
        // No other agent is left to take the request, and a node does not remove itself.
        let (runs, moves) = moves("{at: 10s, crash-agents: [1, 2]}, {at: 10s, remove-nodes: [0]}")?;
        assert!(runs > 0 && moves == 0, "{moves} of {runs}");
        Ok(())
    }

    #[test]
    fn write_loop_waits_while_agent_is_paused() -> Result<(), String> {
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
