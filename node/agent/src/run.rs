//! The one loop: wait for the next wake, give it to the core, do what the core puts out, sleep until its deadline.
//!
//! Everything that decides lives in the core and runs on this task alone, one turn after the other; no other task ever
//! touches it. A turn never waits for a disk, a peer or a process. Each turn is timed, and slow ones are logged with what
//! caused them, since a node that thinks too long looks dead to its peers.

mod sources;

use std::any::Any;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::{
    AtHand, DriverEvent, Event, EventReason, Input, Output, Outputs, Reply, Request, RequestId, TrustEvent,
};
use dunlin_core::images::{self, Pinning};
use dunlin_core::{Node, query};
use dunlin_gossip::contract::{GossipEvent, GossipInput, GossipOutput, PersistSeq};
use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::model::Asker;
use dunlin_net::{Net, NetEvent};
use tokio::sync::oneshot;

use sources::Wake;
pub(crate) use sources::{Asked, Sources};

use crate::api::call::Call;
use crate::api::queue::answer_listing;
use crate::api::read;
use crate::api::relay;
use crate::disk::{Disk, Progress};
use crate::dns::Names;
use crate::driver::Drivers;
use crate::host::clock;
use crate::identity::certificates::Custody;
use crate::identity::join::{Certifier, Newcomer};
use crate::identity::seeds;
use crate::network::{Network, Report};
use crate::registries::Keyring;
use crate::status::counters::Watch;
use crate::status::events::EventLog;
use crate::watchdog::Pulse;

/// A turn that takes longer is logged.
const SLOW_TURN: Duration = Duration::from_millis(100);

/// Why the loop ended.
#[derive(Debug)]
pub(crate) enum End {
    /// Somebody asked the agent to stop.
    Stopped,
    /// The agent must not go on.
    Fatal(String),
    /// The disk is older than what peers know: start anew above this generation.
    DiskIsOld(Generation),
    /// Another agent with this node's keys was there before: this one runs on a copy.
    Outlasted(SocketAddr),
    /// A handler panicked over the record with this hash: start anew without its meaning.
    Poisoned {
        /// Which.
        record: u64,
        /// What the panic said.
        why: String,
    },
}

/// Who waits for a reply.
enum Pending {
    Api(oneshot::Sender<Reply>),
    Newcomer(Box<Newcomer>),
}

/// The loop's own: the core, and everything that carries out what it says.
pub(crate) struct Agent {
    pub(crate) me: NodeId,
    pub(crate) custody: Custody,
    pub(crate) keyring: Keyring,
    pub(crate) node: Node,
    pub(crate) net: Net,
    pub(crate) disk: Disk,
    pub(crate) drivers: Arc<Drivers>,
    pub(crate) names: Names,
    pub(crate) network: Network,
    pub(crate) events: EventLog,
    pub(crate) watch: Watch,
    pulse: Arc<Pulse>,
    at_hand: AtHand,
    pending: BTreeMap<RequestId, Pending>,
    next_request: u64,
    persisted: PersistSeq,
    out: Outputs,
    end: Option<End>,
}

/// What an agent is made of.
pub(crate) struct Parts {
    pub(crate) me: NodeId,
    pub(crate) custody: Custody,
    pub(crate) net: Net,
    pub(crate) disk: Disk,
    pub(crate) drivers: Drivers,
    pub(crate) names: Names,
    pub(crate) network: Network,
    pub(crate) pulse: Arc<Pulse>,
    pub(crate) at_hand: AtHand,
}

impl Agent {
    pub(crate) fn new(parts: Parts, node: Node, first: Outputs) -> Self {
        let Parts { me, custody, net, disk, drivers, names, network, pulse, at_hand } = parts;
        if network.header().is_some() {
            names.expect_network();
        }
        let mut agent = Self {
            me,
            custody,
            keyring: Keyring::new(&net.credentials().authority),
            node,
            net,
            disk,
            drivers: Arc::new(drivers),
            names,
            network,
            events: EventLog::new(),
            watch: Watch::new(clock::wall()),
            pulse,
            at_hand,
            pending: BTreeMap::new(),
            next_request: 0,
            persisted: PersistSeq(0),
            out: first,
            end: None,
        };
        agent.refresh_logins();
        agent.drain();
        agent.names.publish(agent.node.has_come_up());
        agent
    }

    /// Logs an event about this node that arose in the agent and not in the core.
    pub(crate) fn tell(&mut self, reason: impl Into<EventReason>) {
        self.log(&Event { at: clock::wall(), ..Event::about_node(self.me, reason) });
    }

    pub(crate) fn log(&mut self, event: &Event) {
        self.watch.told(event);
        let name = event.node.map(|id| self.events.name(id, read::known_name(&self.node, id)));
        self.events.push(event, name);
    }

    /// Runs until somebody asks it to stop, or it must.
    pub(crate) async fn run(&mut self, sources: &mut Sources, asked: &mut Asked) -> End {
        loop {
            if let Some(end) = self.end.take() {
                return end;
            }
            let deadlines = [self.node.next_deadline(), self.names.next(), self.network.next_deadline(&self.node)];
            let deadline = deadlines.into_iter().flatten().min();
            let wake = sources.next(asked, deadline, self.custody.pause()).await;
            let (what, began) = (wake.what(), clock::now());
            let is_call = matches!(wake, Wake::Api(_));
            if is_call {
                self.watch.waiting = [sources.net.len(), sources.calls.len()];
            }
            let pulse = Arc::clone(&self.pulse);
            let _turn = pulse.begins(what, [sources.net.len(), sources.calls.len()]);
            self.turn(wake);
            if self.is_poisoned() {
                continue;
            }
            // Before the names: a server that knows the zone and no map would give containers the hosts' addresses.
            if let Some(map) = self.network.publish(&self.node) {
                self.names.set_network(map);
            }
            self.names.publish(self.node.has_come_up());
            self.names.measure(began, || self.net.ways().rtt);
            self.watch.renewals(began, self.node.gossip().renewals());
            let took = clock::now().since(began);
            self.watch.turned(took);
            if is_call {
                sources.calls.note_spent(took);
            }
            if took > SLOW_TURN {
                tracing::warn!(ms = took.as_millis(), "a turn caused by {what} took long");
            }
        }
    }

    fn turn(&mut self, wake: Wake) {
        match wake {
            Wake::Net(event) => self.on_net(event),
            Wake::Driver(event) => {
                // Before anything is started: a container keeps what it was told at its start.
                if let DriverEvent::Adopted(_) | DriverEvent::Drivers(_) = &event {
                    self.names.serve_containers(self.drivers.bridge());
                }
                self.handle(Input::Driver(event));
            }
            Wake::Network(report) => self.on_network(report),
            Wake::Api(call) => self.on_call(call),
            Wake::Disk(progress) => self.on_disk(progress),
            Wake::Deadline => self.handle(Input::Deadline),
            Wake::Custody => {
                self.look_after_certificates();
                self.reseal_overdue_logins();
            }
            Wake::Handed(handed) => self.on_handed(&handed),
            Wake::Signal(name) => {
                tracing::info!("{name}: the agent stops; what it started runs on");
                self.end = Some(End::Stopped);
            }
        }
    }

    fn on_net(&mut self, event: NetEvent) {
        self.watch.arrived(clock::now(), &event);
        let input = match event {
            NetEvent::Packet { from, bytes } => GossipInput::Packet { from, bytes },
            NetEvent::Refused { node } => GossipInput::Refused { node },
            NetEvent::Frame { link, bytes } => GossipInput::Frame { link, frame: bytes.into() },
            NetEvent::Credit { link, bytes } => GossipInput::Credit { link, bytes },
            NetEvent::LinkUp { link, peer, inbound } => GossipInput::LinkUp { link, peer, inbound },
            NetEvent::LinkDown { link, peer, reason } => GossipInput::LinkDown { link, peer, reason },
            NetEvent::Expelled { by } => GossipInput::Expelled { by },
            NetEvent::Met { peer } => GossipInput::Met { node: peer },
            NetEvent::Vouched(admissions) => GossipInput::Facts(admissions),
            NetEvent::Outlasted { by } => {
                self.end = Some(End::Outlasted(by));
                return;
            }
            NetEvent::Stale { peer } => return self.on_stale(peer),
            NetEvent::Handover(asked) => return self.hand_over(asked),
            NetEvent::Request { peer, header, send, recv } => {
                let command = relay::serve(peer, &header, (send, recv), Arc::clone(&self.drivers), &self.net);
                let _gone = command.map(|wanted| self.tell_command(&wanted));
                return;
            }
            NetEvent::Join(attempt) => {
                let (newcomer, request) = Newcomer::knock(attempt);
                self.request(Pending::Newcomer(Box::new(newcomer)), Asker::default(), request);
                return;
            }
            NetEvent::Rejected { from, why } => {
                self.tell(TrustEvent::PeerRejected { from, error: why });
                return;
            }
        };
        self.handle(Input::Gossip(input));
    }

    pub(crate) fn on_network(&mut self, report: Report) {
        match report {
            Report::Routes(routes) => self.handle(Input::Routes(Box::new(routes))),
            Report::Applied { map, has_rules } => {
                self.names.set_network(Arc::clone(&map));
                if has_rules {
                    self.network.set_applied(map);
                }
            }
            Report::AgentAbsent(node) => self.network.note_absent_agent(node),
            Report::Event(event) => self.tell(event),
            Report::Crashed => {
                let why = "the service network's worker has panicked; start the agent again, and report this";
                self.end = Some(End::Fatal(why.to_owned()));
            }
        }
    }

    fn on_disk(&mut self, progress: Progress) {
        if progress.persisted > self.persisted {
            self.persisted = progress.persisted;
            self.handle(Input::Gossip(GossipInput::Persisted(progress.persisted)));
        }
        if let Some(why) = progress.failed {
            self.handle(Input::Gossip(GossipInput::PersistFailed(why.clone())));
            self.end = Some(End::Fatal(why));
        }
    }

    fn on_call(&mut self, call: Call) {
        // Whoever asked and has gone needs no answer.
        match call {
            Call::Request(asker, request, back) => self.request(Pending::Api(back), asker, request),
            Call::List(listing, clients) => answer_listing(self.list(listing), clients),
            Call::Allocations(key, back) => drop(back.send(read::json(&query::allocations_of(&self.node, &key)))),
            Call::UnneededDirectories(idle, back) => {
                drop(back.send(crate::storage::work_dirs::unneeded(&self.node, idle)))
            }
            Call::Ask(question, back) => drop(back.send(read::question(&self.node, *question))),
            Call::Names(ids, back) => {
                drop(back.send(ids.into_iter().map(|id| read::name(&self.node, id)).collect()));
            }
            Call::Service(text, back) => drop(back.send(read::service(&self.node, &text))),
            Call::Restarted(names, back) => drop(back.send(read::restarted(&self.node, &names))),
            Call::Revision(service, text, back) => drop(back.send(read::revision(&self.node, &service, &text))),
            Call::Conflict(text, back) => drop(back.send(read::conflict(&self.node, &text))),
            Call::Volume(volume, back) => drop(back.send(self.node.unused(&volume))),
            Call::Storage(stack, back) => drop(back.send(read::storage(&self.node, stack.as_ref()))),
            Call::Locate(of, back) => drop(back.send(read::locate(&self.node, of))),
            Call::Command(wanted, back) => drop(back.send(self.tell_command(&wanted))),
            Call::Node(text, namesakes, back) => drop(back.send(read::meant_node(&self.node, &text, namesakes))),
            Call::Resolve(name, back) => drop(back.send(self.names.explain(&self.node, &name))),
            Call::Zone(back) => drop(back.send(self.names.zone())),
            Call::Searchers(at, back) => drop(back.send(seeds::searchers(self.node.gossip(), at))),
            Call::Pinning(stack, back) => drop(back.send(Pinning::new(self.node.view(), &stack, clock::wall()))),
            Call::ImagesInUse(back) => drop(back.send(images::in_use(self.node.view()))),
            Call::StoreFacts(back) => drop(back.send(images::stored::StoreFacts::new(self.node.view()))),
            Call::Engines(back) => drop(back.send(images::engines(self.node.view()))),
            Call::Registries(back) => drop(back.send(self.keyring.rows())),
            Call::Doctor(back) => drop(back.send(self.examine())),
            Call::Rotate(back) => drop(back.send(self.rotate_for_operator())),
            Call::Events(back) => drop(back.send(self.events.follow())),
        }
    }

    fn request(&mut self, who: Pending, asker: Asker, request: Request) {
        let id = RequestId(self.next_request);
        self.next_request += 1;
        self.pending.insert(id, who);
        self.handle(Input::Request(id, asker, Box::new(request)));
    }

    /// Makes a request whose reply nobody reads.
    pub(crate) fn request_unattended(&mut self, request: Request) {
        self.request(Pending::Api(oneshot::channel().0), Asker::default(), request);
    }

    fn on_reply(&mut self, id: RequestId, reply: Reply) {
        match self.pending.remove(&id) {
            Some(Pending::Api(back)) => drop(back.send(reply)),
            Some(Pending::Newcomer(newcomer)) => {
                let by = Certifier {
                    authority: &self.net.credentials().authority,
                    lifetime: self.custody.lifetime,
                    me: self.me,
                };
                if let Some((newcomer, request)) = newcomer.step(reply, &by, clock::wall()) {
                    self.request(Pending::Newcomer(Box::new(newcomer)), Asker::default(), request);
                }
            }
            None => tracing::error!(?id, "a reply to a request that nobody made"),
        }
    }

    pub(crate) fn handle(&mut self, input: Input) {
        if self.is_poisoned() {
            return;
        }
        let mut out = std::mem::take(&mut self.out);
        let node = &mut self.node;
        // After a panic nobody looks into the node again, so that it does not matter what state it is in; what it had put out in
        // this call is lost with it, as in a crash.
        let done = catch_unwind(AssertUnwindSafe(|| node.handle(clock::now(), clock::wall(), input, &mut out)));
        if let Err(panic) = done {
            let (record, why) = poison(&self.at_hand, panic);
            self.end = Some(End::Poisoned { record, why });
            return;
        }
        // Before the outputs: one of them may start a pull.
        self.refresh_logins();
        // A reply may lead to the next input, whose outputs then come after all of these.
        let mut later = Vec::new();
        for output in out.list.drain(..) {
            match output {
                Output::Reply(id, reply) => later.push((id, reply)),
                other => self.carry_out(other),
            }
        }
        self.out = out;
        for (id, reply) in later {
            self.on_reply(id, reply);
        }
    }

    /// True once the core has panicked: it must not be used any more.
    fn is_poisoned(&self) -> bool {
        matches!(self.end, Some(End::Poisoned { .. }))
    }

    fn drain(&mut self) {
        let mut out = std::mem::take(&mut self.out);
        for output in out.list.drain(..) {
            self.carry_out(output);
        }
        self.out = out;
    }

    fn carry_out(&mut self, output: Output) {
        match output {
            Output::Gossip(output) => self.carry_out_gossip(output),
            Output::Reply(id, reply) => self.on_reply(id, reply),
            Output::Driver(command) => self.drivers.command(command),
            Output::Names(change) => self.names.change(*change),
            Output::NetworkChanged => self.network.mark_stale(),
            Output::Event(event) => self.log(&event),
        }
    }

    fn carry_out_gossip(&mut self, output: GossipOutput) {
        match output {
            GossipOutput::Packet { to, bytes } => self.net.send_packet(to, bytes),
            GossipOutput::Frame { link, frame, class } => {
                self.watch.sent(class, frame.bytes().len());
                self.net.send_frame(link, frame.bytes().clone(), class);
            }
            GossipOutput::Dial { peer } => self.net.dial(peer),
            GossipOutput::Hangup { link, reason } => self.net.hangup(link, reason),
            GossipOutput::Persist { seq, ops } => self.disk.persist(seq, ops),
            GossipOutput::Event(GossipEvent::Peer(change)) => {
                self.net.peer(&change);
                let gossip = self.node.gossip();
                self.watch.keep(|node| gossip.member_state(node).is_some());
            }
            GossipOutput::Event(GossipEvent::Fatal(text)) => self.end = Some(End::Fatal(text)),
            GossipOutput::Event(GossipEvent::DiskIsOld { newest }) => self.end = Some(End::DiskIsOld(newest)),
            // All other events are the core's own business and stay inside it.
            GossipOutput::Event(
                GossipEvent::Changed(_)
                | GossipEvent::Member { .. }
                | GossipEvent::Durable { .. }
                | GossipEvent::Stored { .. }
                | GossipEvent::Word { .. }
                | GossipEvent::Synced { .. }
                | GossipEvent::Notice(_),
            ) => {}
        }
    }
}

/// The record that was at hand when the core panicked, and what the panic said. Without one the panic goes on: nobody knows what
/// to leave out.
pub(crate) fn poison(at_hand: &AtHand, panic: Box<dyn Any + Send>) -> (u64, String) {
    let said = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    let why = said.unwrap_or("it did not say why").to_owned();
    match at_hand.last() {
        Some(record) => (record, why),
        None => resume_unwind(panic),
    }
}
