//! The agent's loop: wait for an input or the core's deadline, pass it to the core, and carry out the core's outputs.
//!
//! The core makes all decisions. It runs only on this task, one turn at a time. A turn never waits for a disk, a peer
//! or a process. Slow turns are logged with their cause, because a node with long turns looks dead to its peers.

pub(crate) mod call;
pub(crate) mod changes;
mod departure;
pub(crate) mod exec_events;
mod peers;
mod queue;
pub(crate) mod read;
pub(crate) mod samples;
mod sources;

use std::any::Any;
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Duration;

use call::{Call, Listing, Rows};
use changes::Hub;
use dunlin_core::contract::{
    CurrentRecord, DriverEvent, Event, EventReason, Input, Output, Outputs, Reply, Request, RequestId, TrustEvent,
};
use dunlin_core::{Node, query};
use dunlin_drivers::Drivers;
use dunlin_gossip::contract::{GossipEvent, GossipInput, GossipOutput, PersistSeq};
use dunlin_gossip::engine::TOO_OLD_REMEDY;
use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::model::Requester;
use dunlin_host::clock;
use dunlin_peer::Incoming;
use dunlin_transport::{Net, NetEvent};
pub(crate) use queue::{AgentHandle, CallQueue};
use queue::{Work, answer_listing};
use samples::Samples;
use sources::Wake;
pub(crate) use sources::{Sources, StopSignals};
use tokio::sync::{oneshot, watch};

use crate::data::copies::Transfers;
use crate::disk::{Disk, Progress};
use crate::dns::NameServer;
use crate::identity::certificates::CertManager;
use crate::identity::join::{Certifier, Newcomer};
use crate::identity::{lan, seeds};
use crate::images::ImageStore;
use crate::keyring::Keyring;
use crate::network::{Network, Report};
use crate::public_zone::ZoneKeeper;
use crate::registries::Logins;
use crate::status::counters::Counters;
use crate::status::events::EventLog;
use crate::status::metrics::{self, Measured};
use crate::upgrade::Upgrader;
use crate::upgrade::trial::is_on_trial;
use crate::watchdog::Pulse;

/// A turn that takes longer is logged.
const SLOW_TURN: Duration = Duration::from_millis(100);

/// Why the loop ended.
#[derive(Debug)]
pub(crate) enum End {
    /// A signal stopped the agent.
    Stopped,
    /// A fatal error stopped the agent.
    Fatal(String),
    /// The disk is stale: peers know this newer generation. The agent must restart above it.
    DiskIsOld(Generation),
    /// Duplicate node: the agent at this address has the same keys and started earlier.
    Outlasted(SocketAddr),
    /// A handler panicked over a record. The agent must restart and skip that record.
    Poisoned {
        /// The record's hash.
        record: u64,
        /// The panic message.
        why: String,
    },
}

/// The recipient of a reply from the core.
enum Pending {
    Api(oneshot::Sender<Reply>),
    Newcomer(Box<Newcomer>),
}

/// The state of the loop: the core, and the components that carry out its outputs.
pub(crate) struct Agent {
    pub(crate) me: NodeId,
    pub(crate) certs: CertManager,
    pub(crate) keyring: Keyring,
    pub(crate) logins: Logins,
    pub(crate) node: Node,
    pub(crate) net: Net,
    pub(crate) disk: Disk,
    pub(crate) drivers: Arc<Drivers>,
    pub(crate) images: Arc<ImageStore>,
    pub(crate) names: NameServer,
    pub(crate) network: Network,
    pub(crate) zone_keeper: ZoneKeeper,
    pub(crate) events: EventLog,
    pub(crate) counters: Counters,
    pub(crate) upgrader: Arc<Upgrader>,
    changes: Hub,
    /// Wakes the task of the Docker sockets.
    pub(crate) replicas_version: watch::Sender<u64>,
    pub(crate) samples: Samples,
    pub(crate) usage: crate::usage::UsageHistory,
    pub(crate) listener: crate::access::ListenerState,
    pub(crate) backup_turns: Arc<crate::data::backup::Turns>,
    pub(crate) backup_traffic: Arc<crate::data::backup::Traffic>,
    pub(crate) transfers: Transfers,
    pub(crate) originals: crate::data::originals::publish::Originals,
    /// For tasks that report back to the loop.
    pub(crate) own_handle: AgentHandle,
    pulse: Arc<Pulse>,
    at_hand: CurrentRecord,
    pending: BTreeMap<RequestId, Pending>,
    next_request: u64,
    persisted: PersistSeq,
    out: Outputs,
    end: Option<End>,
    /// True once the core knows that the agent is about to stop.
    is_departing: bool,
    pub(crate) is_signalled: bool,
}

/// The components from which an [`Agent`] is built.
pub(crate) struct Parts {
    pub(crate) me: NodeId,
    pub(crate) certs: CertManager,
    pub(crate) net: Net,
    pub(crate) disk: Disk,
    pub(crate) drivers: Drivers,
    pub(crate) images: Arc<ImageStore>,
    pub(crate) names: NameServer,
    pub(crate) network: Network,
    pub(crate) pulse: Arc<Pulse>,
    pub(crate) at_hand: CurrentRecord,
    pub(crate) own_handle: AgentHandle,
    pub(crate) transfers: Transfers,
}

impl Agent {
    pub(crate) fn new(parts: Parts, upgrader: Arc<Upgrader>, node: Node, first: Outputs) -> Self {
        let Parts { me, certs, net, disk, drivers, images, names, network, pulse, at_hand, own_handle, transfers } =
            parts;
        let mut agent = Self {
            me,
            certs,
            keyring: Keyring::new(&net.credentials().authority),
            logins: Logins::default(),
            backup_turns: Arc::default(),
            backup_traffic: Arc::default(),
            originals: Default::default(),
            node,
            net,
            disk,
            drivers: Arc::new(drivers),
            images,
            names,
            network,
            zone_keeper: ZoneKeeper::new(),
            events: EventLog::new(me),
            counters: Counters::new(clock::wall()),
            upgrader,
            changes: Hub::new(),
            replicas_version: watch::Sender::new(0),
            samples: Samples::default(),
            usage: Default::default(),
            listener: Default::default(),
            transfers,
            own_handle,
            pulse,
            at_hand,
            pending: BTreeMap::new(),
            next_request: 0,
            persisted: PersistSeq(0),
            out: first,
            end: None,
            is_departing: false,
            is_signalled: false,
        };
        agent.node.keep_journal();
        agent.refresh_logins();
        agent.flush_outputs();
        agent.update_public_zone(clock::now());
        agent.names.publish(agent.node.has_come_up());
        agent
    }

    /// Logs an event about this node that arose in the agent and not in the core.
    pub(crate) fn log_event(&mut self, reason: impl Into<EventReason>) {
        self.log(&Event { at: clock::wall(), ..Event::about_node(self.me, reason) });
    }

    pub(crate) fn log(&mut self, event: &Event) {
        self.counters.record_event(event);
        let name = event.node.map(|id| self.events.name(id, read::known_name(&self.node, id)));
        self.events.push(event, name);
    }

    /// Runs the loop until a stop signal or an error ends it.
    pub(crate) async fn run(&mut self, sources: &mut Sources, signals: &mut StopSignals) -> End {
        loop {
            if let Some(end) = self.end.take() {
                return end;
            }
            if self.is_departing && self.node.is_ready_to_stop() {
                return End::Stopped;
            }
            let deadlines = [
                self.node.next_deadline(),
                self.names.next(),
                self.network.next_deadline(&self.node),
                self.zone_keeper.next_deadline(),
            ];
            let deadline =
                deadlines.into_iter().flatten().chain(self.changes.next_deadline(&self.node, &self.events)).min();
            let wake = sources.next(signals, deadline, self.certs.pause()).await;
            let what = wake.what();
            let began = clock::now();
            let is_call = matches!(wake, Wake::Api(_));
            if is_call {
                self.counters.waiting = [sources.net.len(), sources.calls.len()];
            }
            let pulse = Arc::clone(&self.pulse);
            let _turn = pulse.start_turn(what, [sources.net.len(), sources.calls.len()]);
            self.node.note_backlog(began, !sources.net.is_empty());
            self.turn(wake);
            if let Some(report) = self.network.take_report(began) {
                self.handle(Input::Paths(Box::new(report)));
            }
            if self.is_poisoned() {
                continue;
            }
            self.update_public_zone(began);
            // Set the map before publishing names. With a zone and no map, DNS would give containers host addresses.
            if let Some(map) = self.network.publish(&self.node, &self.keyring) {
                self.names.set_network(map);
            }
            self.network.update_locations(self.node.view(), &self.net, began);
            self.names.publish(self.node.has_come_up());
            self.names.measure(began, || self.net.quic_stats().rtt);
            self.changes.run(&mut self.node, &self.events);
            let version = self.node.replicas_version();
            self.replicas_version.send_if_modified(|last| std::mem::replace(last, version) != version);
            self.counters.record_renewals(began, self.node.gossip().renewals());
            let took = clock::now().since(began);
            self.counters.record_turn(took);
            if is_call {
                sources.calls.note_spent(took);
            }
            if took > SLOW_TURN {
                tracing::warn!(ms = took.as_millis(), "slow turn of the agent's loop, caused by {what}");
            }
        }
    }

    fn turn(&mut self, wake: Wake) {
        match wake {
            Wake::Net(event) => self.on_net(event),
            Wake::Driver(event) => {
                // This must precede any start: a container keeps the DNS settings that it started with.
                if let DriverEvent::Adopted(_) | DriverEvent::Drivers(_) = &event {
                    self.names.serve_containers(self.drivers.bridge());
                }
                if let DriverEvent::Used { alloc, used } = event {
                    self.samples.record(alloc, used, clock::wall());
                    self.usage.record_replica(self.node.view(), alloc, used, clock::wall());
                }
                self.handle(Input::Driver(event));
            }
            Wake::Network(report) => self.on_network(report),
            Wake::Api(Work::Call(call)) => self.on_call(call),
            Wake::Api(Work::Action(action)) => action(self),
            Wake::Disk(progress) => self.on_disk(progress),
            Wake::Deadline => self.handle(Input::Deadline),
            Wake::CertificateCheck => {
                self.maintain_certificates();
                self.reseal_overdue_values();
            }
            Wake::HandoverReply(handed) => self.on_handed(&handed),
            Wake::Signal(name) => {
                tracing::info!("{name}: the agent stops; its workloads keep running");
                self.is_signalled = true;
                self.end = Some(End::Stopped);
            }
        }
    }

    fn on_net(&mut self, event: NetEvent) {
        self.counters.record_received(clock::now(), &event);
        let input = match event {
            NetEvent::Packet { from, bytes } => GossipInput::Packet { from, bytes },
            NetEvent::Refused { node } => GossipInput::Refused { node },
            NetEvent::Frame { link, bytes } => GossipInput::Frame { link, frame: bytes.into() },
            NetEvent::Credit { link, bytes } => GossipInput::Credit { link, bytes },
            NetEvent::LinkUp { link, peer, inbound } => GossipInput::LinkUp { link, peer, inbound },
            NetEvent::LinkDown { link, peer, reason } => GossipInput::LinkDown { link, peer, reason },
            NetEvent::Expelled { by } => GossipInput::Expelled { by },
            NetEvent::Located { peer } => GossipInput::Located { node: peer },
            NetEvent::Beacon { at } => return lan::follow_beacon(at, self.node.gossip(), &self.net),
            NetEvent::Vouched(admissions) => GossipInput::Facts(admissions),
            NetEvent::DuplicateNode { by } => {
                self.end = Some(End::Outlasted(by));
                return;
            }
            NetEvent::TurnedAway { node, at } => return self.on_turned_away(node, at),
            NetEvent::Stale { peer } => return self.on_stale(peer),
            NetEvent::Handover(request) => return self.hand_over(request),
            NetEvent::Request { peer, header, send, recv } => {
                let incoming = Incoming::new(peer, send, recv);
                if self.node.gossip().refuses(peer) {
                    tokio::spawn(incoming.refuse(TOO_OLD_REMEDY));
                    return;
                }
                return peers::ROUTER.dispatch(self, &header, incoming);
            }
            NetEvent::Join(attempt) => {
                let (newcomer, request) = Newcomer::start(attempt);
                self.request(Pending::Newcomer(Box::new(newcomer)), Requester::default(), request);
                return;
            }
            NetEvent::Rejected { from, why } => {
                self.log_event(TrustEvent::PeerRejected { from, error: why });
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
                self.network.update_elections(&map, has_rules);
                if has_rules {
                    self.network.set_applied(map);
                }
            }
            Report::Probed { node, is_answered } => self.network.record_probe(node, is_answered),
            Report::Floating(report) => self.handle(Input::Floating(Box::new(report))),
            Report::Event(event) => self.log_event(event),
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
        if progress.is_full {
            self.handle(Input::Gossip(GossipInput::DiskFull));
        }
        if let Some(why) = progress.failed {
            self.handle(Input::Gossip(GossipInput::PersistFailed(why.clone())));
            self.end = Some(End::Fatal(why));
        }
    }

    fn on_call(&mut self, call: Call) {
        match call {
            Call::Read(read) => read(&self.node),
            Call::Request(asker, request, back) => self.request(Pending::Api(back), asker, *request),
            Call::List(listing, clients) => answer_listing(self.list(listing), clients),
            Call::Zone(back) => call::reply(back, self.names.zone()),
            Call::SeedSearch(at, back) => call::reply(back, seeds::seed_search(self.node.gossip(), at)),
            Call::LogEvent(event) => self.log_event(*event),
            Call::Changes(newcomer) => self.changes.subscribe(newcomer),
        }
    }

    /// Takes a snapshot of a listing's rows.
    fn list(&self, listing: Listing) -> Rows {
        match listing {
            Listing::Query(_, query) => query(&self.node),
            Listing::Status => call::to_rows(self.snapshot()),
            Listing::Metrics => {
                let measured = Measured {
                    status: self.snapshot(),
                    dns: self.names.answers(),
                    tunnel: self.network.tunnel_status(),
                    addresses: query::addresses(&self.node),
                    problems: query::problems(&self.node, clock::wall()),
                    ports: query::own_ports(&self.node),
                    groups: self.measure_groups(),
                };
                Box::new(move || metrics::text(&measured).into_bytes())
            }
        }
    }

    fn request(&mut self, who: Pending, asker: Requester, request: Request) {
        let id = RequestId(self.next_request);
        self.next_request += 1;
        self.pending.insert(id, who);
        self.handle(Input::Request(id, asker, Box::new(request)));
    }

    /// Submits a request and discards its reply.
    pub(crate) fn request_unattended(&mut self, request: Request) {
        drop(self.submit(Requester::default(), request));
    }

    /// Submits a request, and returns the channel of its reply.
    pub(crate) fn submit(&mut self, by: Requester, request: Request) -> oneshot::Receiver<Reply> {
        let (back, reply) = oneshot::channel();
        self.request(Pending::Api(back), by, request);
        reply
    }

    fn on_reply(&mut self, id: RequestId, reply: Reply) {
        match self.pending.remove(&id) {
            Some(Pending::Api(back)) => call::reply(back, reply),
            Some(Pending::Newcomer(newcomer)) => {
                let by = Certifier {
                    authority: &self.net.credentials().authority,
                    lifetime: self.certs.lifetime,
                    me: self.me,
                };
                if let Some((newcomer, request)) = newcomer.step(reply, &by, clock::wall()) {
                    self.request(Pending::Newcomer(Box::new(newcomer)), Requester::default(), request);
                }
            }
            None => tracing::error!(?id, "the core replied to an unknown request"),
        }
    }

    pub(crate) fn handle(&mut self, input: Input) {
        if self.is_poisoned() {
            return;
        }
        let mut out = std::mem::take(&mut self.out);
        let node = &mut self.node;
        // The node is never used after a panic, so its state does not matter. The outputs of this call are lost, as in
        // a crash.
        let done = catch_unwind(AssertUnwindSafe(|| node.handle(clock::now(), clock::wall(), input, &mut out)));
        if let Err(panic) = done {
            let (record, why) = offending_record(&self.at_hand, panic);
            self.end = Some(End::Poisoned { record, why });
            return;
        }
        // Refresh the logins first, because one of the outputs may start a pull.
        self.refresh_logins();
        // Handle replies last: a reply may trigger another input, whose outputs must follow all of these.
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

    fn flush_outputs(&mut self) {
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
            Output::Move(command) => self.carry_out_move(*command),
            Output::Copy(command) => self.carry_out_copy(*command),
            Output::Notify(command) => self.carry_out_notify(*command),
            Output::Names(change) => self.names.change(*change),
            Output::NetworkChanged => self.network.mark_stale(),
            Output::Event(event) => self.log(&event),
        }
    }

    fn carry_out_gossip(&mut self, output: GossipOutput) {
        match output {
            GossipOutput::Packet { to, bytes } => self.net.send_packet(to, bytes),
            GossipOutput::Frame { link, frame, class } => {
                self.counters.record_sent(class, frame.bytes().len());
                self.net.send_frame(link, frame.bytes().clone(), class);
            }
            GossipOutput::Dial { peer } => self.net.dial(peer),
            GossipOutput::Hangup { link, reason } => self.net.hangup(link, reason),
            GossipOutput::Persist { seq, ops } => self.disk.persist(seq, ops),
            GossipOutput::Event(GossipEvent::Peer(mut change)) => {
                self.keep_own_family(&mut change);
                self.net.update_peer(&change);
                let gossip = self.node.gossip();
                self.counters.retain_members(|node| gossip.member_state(node).is_some());
            }
            GossipOutput::Event(GossipEvent::Fatal(text)) => self.end = Some(End::Fatal(text)),
            GossipOutput::Event(GossipEvent::DiskIsStale { newest }) => self.end = Some(End::DiskIsOld(newest)),
            // The previous binary returns, before this one counts its peers as down and takes their replicas over.
            GossipOutput::Event(GossipEvent::TooOld { old, .. }) if is_on_trial() => {
                self.end = Some(End::Fatal(old.to_string()));
            }
            // The core handles all other events itself.
            GossipOutput::Event(
                GossipEvent::Changed(_)
                | GossipEvent::Member { .. }
                | GossipEvent::Durable { .. }
                | GossipEvent::Stored { .. }
                | GossipEvent::DiskStall(_)
                | GossipEvent::Direct { .. }
                | GossipEvent::Synced { .. }
                | GossipEvent::TooOld { .. }
                | GossipEvent::Notice(_),
            ) => {}
        }
    }
}

/// Returns the hash of the record that the core was handling when it panicked, and the panic message. If it was
/// handling no record, there is nothing to skip, and the panic continues.
pub(crate) fn offending_record(at_hand: &CurrentRecord, panic: Box<dyn Any + Send>) -> (u64, String) {
    let message = panic.downcast_ref::<String>().map(String::as_str).or_else(|| panic.downcast_ref::<&str>().copied());
    let why = message.unwrap_or("no panic message").to_owned();
    match at_hand.last() {
        Some(record) => (record, why),
        None => resume_unwind(panic),
    }
}
