//! A deterministic harness for a few nodes. It has one input queue, ordered by (time, sequence). Links connect at once,
//! disks confirm after a millisecond, and drivers obey every command unless a test sets a fault on the `Host`.

#![allow(dead_code, reason = "each test uses only part of the harness")]

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::contract::{
    Boot, FrameClass, GossipEvent, GossipInput, GossipOutput, INITIAL_CREDIT, LinkId, PersistOp, REMOVED,
};
use dunlin_gossip::engine::Timing;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, ClusterId, Generation, NodeId};
use dunlin_gossip::model::{
    AllocId, DriverKind, Mode, NodeHeader, NodeName, Platform, PortHolder, PortSpec, Protocol, Requester, Resources,
    RestartCondition, RestartPolicy, RolloutPolicy, RosterEntry, Service, ServiceKey, ServiceName, ServiceSpec,
    StackName, StopPolicy, VolumeName, Workload,
};
use dunlin_gossip::rng::Seed;
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Kind, Record, RecordId, Stamp, WireVersion, codec};
use dunlin_names::{Answer, Data, Fqdn, NameChange, NameStatus, QueryType, Zone};
use dunlin_network::NetworkMap;

use crate::Node;
use crate::contract::{
    Ack, Adopted, ContainerFacts, CopyCommand, CurrentRecord, Delivery, DeliveryError, DriverCommand, DriverEvent,
    Event, Exit, FetchOutcome, Input, NodeConfig, NotifyCommand, NotifyReport, Output, Outputs, ProbeOutcome, Reply,
    Request, RequestId, RouteReport, StartFailure, StartSpec, StoppedContainer,
};
use crate::query::{self, AllocationRow};

const EPOCH_MS: u64 = 1_700_000_000_000;
const LATENCY: Duration = Duration::from_millis(1);

pub(crate) struct Host {
    pub(crate) id: NodeId,
    pub(crate) node: Option<Node>,
    pub(crate) header: NodeHeader,
    /// The wire version of the agent.
    pub(crate) wire: WireVersion,
    boot: u64,
    pub(crate) disk: BTreeMap<Vec<u8>, Vec<u8>>,
    links: BTreeMap<LinkId, (usize, LinkId)>,
    /// The start specification of each running allocation.
    pub(crate) running: BTreeMap<AllocId, StartSpec>,
    pub(crate) exited: BTreeMap<AllocId, (u32, Exit)>,
    /// The allocations for which the driver received `Clear`, in order.
    pub(crate) cleared: Vec<AllocId>,
    /// The containers that the driver keeps.
    pub(crate) stopped: Vec<StoppedContainer>,
    /// The allocations for which the driver received `SetAside`, in order.
    pub(crate) set_aside: Vec<AllocId>,
    /// The volumes for which the driver received `Recorded`, in order.
    pub(crate) recorded: Vec<VolumeName>,
    /// The volumes of the driver's last `Protect`.
    pub(crate) protected: BTreeSet<VolumeName>,
    /// The commands about moves that the test has not answered yet.
    pub(crate) move_commands: std::collections::VecDeque<crate::contract::MoveCommand>,
    pub(crate) unhealthy: bool,
    /// Addresses of this host at which no workload accepts connections.
    pub(crate) closed_addresses: BTreeSet<IpAddr>,
    pub(crate) busy_ports: BTreeSet<u16>,
    pub(crate) fails_starts: bool,
    /// The container engine is down: every start fails.
    pub(crate) engine_down: bool,
    /// The engine has lost its volumes.
    pub(crate) lost_volumes: bool,
    /// An image pull is in progress: starts do not complete, and fetches report `Coming`.
    pub(crate) pulling: bool,
    /// What the driver reports about each container that it starts or adopts.
    pub(crate) facts: Option<ContainerFacts>,
    /// The driver does not reply to `Fetch`.
    pub(crate) ignores_fetches: bool,
    /// Workloads ignore `Stop`.
    pub(crate) ignores_stops: bool,
    /// The driver does not report probe results. It collects them in `withheld_probes`.
    pub(crate) withholds_probes: bool,
    pub(crate) withheld_probes: Vec<DriverEvent>,
    pub(crate) disk_hangs: bool,
    /// How long the disk takes to confirm a write.
    pub(crate) disk_latency: Duration,
    pub(crate) starts: Vec<StartSpec>,
    /// The grace period of each `Stop` that the driver received.
    pub(crate) grace_periods: Vec<Duration>,
    pub(crate) copy_commands: Vec<CopyCommand>,
    pub(crate) names: BTreeMap<ServiceKey, Vec<(NodeId, u16)>>,
    instances: BTreeMap<ServiceKey, Vec<dunlin_names::Instance>>,
    /// The zone from which the host's DNS server would answer.
    zone: Zone,
    pub(crate) events: Vec<Event>,
    /// The fatal error with which the agent exited.
    pub(crate) fatal_error: Option<String>,
    /// How far the host's wall clock is ahead of the cluster's.
    pub(crate) clock_ahead: Duration,
    /// The next boot is configured as following a crash.
    pub(crate) crashed: bool,
    /// The agent's report of the host's routes.
    pub(crate) routes: RouteReport,
    /// The engine refuses to give a running container another address.
    pub(crate) refuses_attach: bool,
    /// The driver cannot start guards.
    pub(crate) refuses_guards: bool,
    /// The network map at the agent's last `NetworkChanged` output.
    pub(crate) map: Option<NetworkMap>,
    /// The number of `NetworkChanged` outputs.
    pub(crate) announcements: usize,
    /// Hashes of the records that the next boot keeps out of its view.
    pub(crate) skip: BTreeSet<u64>,
    /// The registers with an unreadable record on the disk, each with the stamp of that record.
    damaged: BTreeMap<RecordId, Hlc>,
    /// The result of each notification that the host sends.
    pub(crate) delivery_result: Result<(), DeliveryError>,
}

pub(crate) struct Cluster {
    pub(crate) hosts: Vec<Host>,
    pub(crate) now: Instant,
    queue: BTreeMap<(Instant, u64), (usize, u64, Input)>,
    sequence: u64,
    links: u64,
    pub(crate) replies: BTreeMap<RequestId, Reply>,
    requests: u64,
    pub(crate) cut: BTreeSet<(usize, usize)>,
    /// How long a driver takes after a boot to report the workloads that it found.
    pub(crate) adoption_delay: Duration,
    /// The latency of sync frames: full copies and anti-entropy.
    pub(crate) sync_latency: Duration,
    /// How many replicas per minute an agent may take over to rebalance. Applies from the next boot.
    pub(crate) rebalance: u32,
    /// The gossip timing. Applies from the next boot.
    pub(crate) timing: Timing,
    /// The notifications that their targets have accepted.
    pub(crate) delivered: Vec<Delivery>,
    /// The times of the notifications that have failed.
    pub(crate) failed_deliveries: Vec<Instant>,
}

pub(crate) fn header(n: usize) -> NodeHeader {
    NodeHeader {
        addresses: vec![format!("10.0.0.{}:7400", n + 1).parse().expect("an address")],
        service_address: IpAddr::V4(Ipv4Addr::new(10, 0, 0, u8::try_from(n + 1).expect("few nodes"))),
        labels: BTreeMap::from([("zone".to_string(), format!("z{n}"))]).into(),
        allocatable: Resources { cpu_milli: 1_000, memory_bytes: 1 << 30 },
        drivers: vec![DriverKind::Exec],
        platform: Platform { os: "linux".to_string(), arch: "amd64".to_string() },
        version: "test".to_string(),
        certificate: Default::default(),
        ..NodeHeader::of_agent(NodeName::new(&format!("n{n}")).expect("a name"))
    }
}

pub(crate) fn service(replicas: u32) -> Service {
    let spec = ServiceSpec {
        ports: vec![PortSpec { name: "http".to_string(), target: None, published: None, protocol: Protocol::Tcp }],
        restart: RestartPolicy {
            condition: RestartCondition::Any,
            delay: Duration::from_secs(1),
            max_attempts: None,
            window: Duration::from_secs(30),
        },
        stop: StopPolicy { signal: "SIGTERM".to_string(), grace: Duration::from_secs(2) },
        reservation: Resources { cpu_milli: 100, memory_bytes: 64 << 20 },
        ..ServiceSpec::bare(Workload::program("server"))
    };
    Service { mode: Mode::Replicated(replicas), spec }
}

pub(crate) fn key(name: &str) -> ServiceKey {
    ServiceKey { stack: stack(), service: ServiceName::new(name).expect("a name") }
}

pub(crate) fn stack() -> StackName {
    StackName::new("shop").expect("a name")
}

pub(crate) fn id(n: usize) -> NodeId {
    NodeId([u8::try_from(n + 1).expect("few nodes"); 16])
}

pub(crate) fn entry(n: usize) -> RosterEntry {
    RosterEntry {
        node: id(n),
        name: NodeName::new(&format!("n{n}")).expect("a name"),
        certificate: vec![1],
        seal_key: [0; 32],
        addresses: header(n).addresses,
        admitted_by: None,
        token: None,
        at: Wall(EPOCH_MS),
    }
}

fn roster(n: usize) -> Record {
    let entry = entry(n);
    let author = Actor { node: id(0), generation: Generation(1) };
    Record::write(RecordId::roster(id(n)), Stamp::Fact { author }, Hlc(n as u64 + 1), Some(&codec::encode(&entry)))
}

impl Cluster {
    /// Returns a cluster whose nodes have started, joined and synced.
    pub(crate) fn new(nodes: usize) -> Self {
        Self::prepared(nodes, |_, _| {})
    }

    /// Like [`Cluster::new`], but `prepare` changes each host before its first boot.
    pub(crate) fn prepared(nodes: usize, prepare: impl Fn(usize, &mut Host)) -> Self {
        let mut cluster = Self {
            hosts: Vec::new(),
            now: Instant::from_millis(1_000),
            queue: BTreeMap::new(),
            sequence: 0,
            links: 0,
            replies: BTreeMap::new(),
            requests: 0,
            cut: BTreeSet::new(),
            adoption_delay: LATENCY,
            sync_latency: LATENCY,
            rebalance: 0,
            timing: Timing::default(),
            delivered: Vec::new(),
            failed_deliveries: Vec::new(),
        };
        for n in 0..nodes {
            let disk = (0..nodes).map(roster).map(|r| (r.slot(), r.bytes().to_vec())).collect();
            cluster.hosts.push(Host {
                id: id(n),
                node: None,
                header: header(n),
                boot: 0,
                disk,
                wire: WireVersion::CURRENT,
                links: BTreeMap::new(),
                running: BTreeMap::new(),
                exited: BTreeMap::new(),
                cleared: Vec::new(),
                stopped: Vec::new(),
                set_aside: Vec::new(),
                recorded: Vec::new(),
                protected: BTreeSet::new(),
                move_commands: Default::default(),
                unhealthy: false,
                closed_addresses: BTreeSet::new(),
                busy_ports: BTreeSet::new(),
                fails_starts: false,
                engine_down: false,
                lost_volumes: false,
                pulling: false,
                facts: None,
                ignores_fetches: false,
                ignores_stops: false,
                withholds_probes: false,
                withheld_probes: Vec::new(),
                disk_hangs: false,
                disk_latency: LATENCY,
                starts: Vec::new(),
                grace_periods: Vec::new(),
                copy_commands: Vec::new(),
                names: BTreeMap::new(),
                instances: BTreeMap::new(),
                zone: Zone::new("d", "test", 1),
                events: Vec::new(),
                fatal_error: None,
                clock_ahead: Duration::ZERO,
                crashed: false,
                routes: RouteReport::default(),
                refuses_attach: false,
                refuses_guards: false,
                map: None,
                announcements: 0,
                skip: BTreeSet::new(),
                damaged: BTreeMap::new(),
                delivery_result: Ok(()),
            });
            prepare(n, &mut cluster.hosts[n]);
        }
        (0..nodes).for_each(|n| cluster.boot(n));
        cluster.until("all are synced and see each other", 20, |f| {
            f.hosts.iter().all(|h| {
                let status = h.node.as_ref().map(|n| query::status(n, Instant::ZERO, Wall(0)));
                status.is_some_and(|s| s.synced && s.members.alive == nodes)
                    && h.node.as_ref().is_some_and(|n| n.view().candidates().len() == nodes)
            })
        });
        cluster
    }

    pub(crate) fn wall(&self) -> Wall {
        Wall(EPOCH_MS + self.now.as_millis())
    }

    /// Starts an agent from the host's disk. The driver then reports the workloads that it finds.
    pub(crate) fn boot(&mut self, n: usize) {
        let now = self.now;
        let wall = self.wall().plus(self.hosts[n].clock_ahead);
        let host = &mut self.hosts[n];
        host.boot += 1;
        host.disk_hangs = false;
        host.zone = Zone::new("d", "test", 1).seen_from(host.id);
        let records = host.disk.values().map(|bytes| Record::read(bytes).expect("own bytes")).collect();
        let boot =
            Boot { base: None, records, first: host.boot == 1, generation: Generation(wall.0), alive: Vec::new() };
        let config = NodeConfig {
            me: host.id,
            cluster: ClusterId([9; 16]),
            header: host.header.clone(),
            wire: host.wire,
            timing: self.timing,
            port_range: 20_000..=20_099,
            rebalance: self.rebalance,
            crashed: std::mem::take(&mut host.crashed),
            horizon: None,
            skip: host.skip.clone(),
            damaged: host.damaged.clone(),
            at_hand: CurrentRecord::default(),
        };
        let mut out = Outputs::default();
        host.node = Some(Node::new(config, boot, Seed(n as u64), now, wall, &mut out));
        let found = host.running.iter().map(|(alloc, spec)| (*alloc, spec.attempt, spec.network_address, None));
        let ended = host.exited.iter().map(|(alloc, (attempt, exit))| (*alloc, *attempt, None, Some(*exit)));
        let adopted =
            |(alloc, attempt, network_address, exit)| Adopted { alloc, attempt, instance: None, network_address, exit };
        let found = found.chain(ended).map(adopted).collect();
        let routes = host.header.network.is_some().then(|| Input::Routes(Box::new(host.routes.clone())));
        host.map = None;
        self.handle_outputs(n, out);
        if let Some(routes) = routes {
            self.enqueue(n, Duration::ZERO, routes);
        }
        if !self.hosts[n].stopped.is_empty() {
            let stopped = DriverEvent::FoundStopped(self.hosts[n].stopped.clone());
            self.enqueue(n, Duration::ZERO, Input::Driver(stopped));
        }
        self.enqueue(n, self.adoption_delay, Input::Driver(DriverEvent::Adopted(found)));
        let running: Vec<_> = self.hosts[n].running.values().map(|spec| (spec.alloc, spec.attempt)).collect();
        for (alloc, attempt) in running {
            self.report_facts(n, alloc, attempt, self.adoption_delay);
        }
    }

    fn report_facts(&mut self, n: usize, alloc: AllocId, attempt: u32, after: Duration) {
        if let Some(facts) = self.hosts[n].facts.clone().map(Box::new) {
            self.enqueue(n, after, Input::Driver(DriverEvent::Inspected { alloc, attempt, facts }));
        }
    }

    /// Kills the agent. Its workloads keep running.
    pub(crate) fn kill_agent(&mut self, n: usize) {
        self.hosts[n].node = None;
        self.hosts[n].boot += 1;
        for link in self.hosts[n].links.keys().copied().collect::<Vec<_>>() {
            self.hang_up(n, link);
        }
    }

    /// Deletes all allocation records from the host's disk.
    pub(crate) fn forget_claims(&mut self, n: usize) {
        let is_claim = |bytes: &[u8]| Record::read(bytes).expect("own bytes").id().kind == Kind::ALLOCATION;
        self.hosts[n].disk.retain(|_, bytes| !is_claim(bytes));
    }

    /// Adds the records of some registers to another host's disk, as if only they had arrived before its next boot.
    pub(crate) fn copy_records(&mut self, from: usize, to: usize, is_selected: impl Fn(&RecordId) -> bool) {
        let mut copied = self.hosts[from].disk.clone();
        copied.retain(|_, bytes| is_selected(Record::read(bytes).expect("own bytes").id()));
        self.hosts[to].disk.extend(copied);
    }

    /// Makes the value of a register unreadable on the host's disk. A tombstone beside it stays.
    pub(crate) fn damage_value(&mut self, n: usize, id: &RecordId) {
        let host = &mut self.hosts[n];
        let mut records = host.disk.values().map(|bytes| Record::read(bytes).expect("own bytes"));
        let value = records.find(|record| record.id() == id && record.payload().is_some()).expect("a value");
        host.disk.remove(&value.slot());
        host.damaged.insert(id.clone(), value.hlc());
    }

    /// Kills the agent and its workloads.
    pub(crate) fn kill(&mut self, n: usize) {
        self.kill_agent(n);
        self.hosts[n].running.clear();
    }

    /// Makes a workload exit.
    pub(crate) fn exit(&mut self, n: usize, alloc: AllocId, exit: Exit) {
        let spec = self.hosts[n].running.remove(&alloc).expect("it runs");
        let event = DriverEvent::Exited { alloc, attempt: spec.attempt, exit };
        match self.hosts[n].node {
            Some(_) => self.enqueue(n, LATENCY, Input::Driver(event)),
            None => {
                self.hosts[n].exited.insert(alloc, (spec.attempt, exit));
            }
        }
    }

    pub(crate) fn enqueue(&mut self, n: usize, after: Duration, input: Input) {
        self.sequence += 1;
        self.queue.insert((self.now + after, self.sequence), (n, self.hosts[n].boot, input));
    }

    pub(crate) fn request(&mut self, n: usize, request: Request) -> RequestId {
        self.requests += 1;
        let request_id = RequestId(self.requests);
        self.enqueue(n, Duration::ZERO, Input::Request(request_id, Requester::new("ann"), Box::new(request)));
        request_id
    }

    /// Deploys and waits for the reply.
    pub(crate) fn deploy(&mut self, n: usize, services: &[(&str, Service)]) -> Reply {
        self.deploy_with(n, services, RolloutPolicy::default())
    }

    /// Deploys services with the same rollout policy, and waits for the reply.
    pub(crate) fn deploy_with(&mut self, n: usize, services: &[(&str, Service)], policy: RolloutPolicy) -> Reply {
        let named = |name: &str| ServiceName::new(name).expect("a name");
        let policies = services.iter().map(|(name, _)| (named(name), policy)).collect();
        let services = services.iter().map(|(name, s)| (named(name), s.clone())).collect();
        let timeout = Duration::from_secs(5);
        let waves = None;
        let ack = Ack::Default;
        let id = self.request(
            n,
            Request::Deploy { stack: stack(), services, policies, waves, options: Default::default(), ack, timeout },
        );
        self.reply(id)
    }

    pub(crate) fn reply(&mut self, id: RequestId) -> Reply {
        self.until("the reply", 10, |f| f.replies.contains_key(&id));
        self.replies[&id].clone()
    }

    /// Runs until `holds` returns true. Panics after `seconds` of virtual time.
    pub(crate) fn until(&mut self, what: &str, seconds: u64, holds: impl Fn(&Self) -> bool) {
        let end = self.now + Duration::from_secs(seconds);
        let mut steps = 0_u64;
        while !holds(self) {
            steps += 1;
            assert!(steps < 5_000_000, "no progress while waiting: {what}\n{}", self.describe());
            assert!(self.step(end), "not within {seconds} s: {what}\n{}", self.describe());
        }
    }

    /// Advances virtual time by `time`.
    pub(crate) fn run(&mut self, time: Duration) {
        let end = self.now + time;
        while self.step(end) {}
        self.now = end;
    }

    /// Handles the next input or deadline. Returns false if there is none until `end`.
    fn step(&mut self, end: Instant) -> bool {
        let timer =
            self.hosts.iter().enumerate().filter_map(|(n, h)| Some((h.node.as_ref()?.next_deadline()?, n))).min();
        let queued = self.queue.first_key_value().map(|((at, _), _)| *at);
        let timer_first = timer.is_some_and(|(at, _)| queued.is_none_or(|q| at < q));
        let (at, n, input) = if timer_first {
            let (at, n) = timer.expect("it is first");
            (at, n, Input::Deadline)
        } else {
            let Some(at) = queued.filter(|at| *at <= end) else { return false };
            let (n, boot, input) = self.queue.pop_first().expect("it is queued").1;
            if boot != self.hosts[n].boot {
                return true;
            }
            (at, n, input)
        };
        if at > end {
            return false;
        }
        self.now = self.now.max(at);
        let now = self.now;
        let wall = self.wall().plus(self.hosts[n].clock_ahead);
        let mut out = Outputs::default();
        if let Some(node) = &mut self.hosts[n].node {
            node.handle(now, wall, input, &mut out);
        }
        self.handle_outputs(n, out);
        true
    }

    fn handle_outputs(&mut self, n: usize, out: Outputs) {
        for output in out.list {
            match output {
                Output::Gossip(output) => self.handle_gossip(n, output),
                Output::Reply(id, reply) => assert!(self.replies.insert(id, reply).is_none(), "{id:?} answered twice"),
                Output::Driver(command) => self.handle_driver(n, command),
                Output::Move(command) => self.hosts[n].move_commands.push_back(*command),
                Output::Copy(command) => self.hosts[n].copy_commands.push(*command),
                Output::Notify(command) => self.handle_notify(n, *command),
                Output::Names(change) => self.apply_name_change(n, *change),
                Output::NetworkChanged => {
                    self.hosts[n].map = self.hosts[n].node.as_ref().and_then(Node::network_map);
                    self.hosts[n].announcements += 1;
                }
                Output::Event(event) => self.hosts[n].events.push(*event),
            }
        }
        if let Some(node) = &self.hosts[n].node {
            assert_eq!(node.network_map(), self.hosts[n].map, "the map of n{n} changed without an announcement");
        }
    }

    fn handle_notify(&mut self, n: usize, command: NotifyCommand) {
        let host = &self.hosts[n];
        let report = match command {
            NotifyCommand::ListProblems => {
                NotifyReport::Problems(query::sightings(host.node.as_ref().expect("it runs"), self.wall()))
            }
            NotifyCommand::Deliver(delivery) => {
                let report = NotifyReport::Delivered(delivery.name.clone(), host.delivery_result.clone());
                match host.delivery_result {
                    Ok(()) => self.delivered.push(delivery),
                    Err(_) => self.failed_deliveries.push(self.now),
                }
                report
            }
        };
        self.enqueue(n, LATENCY, Input::Notify(Box::new(report)));
    }

    fn apply_name_change(&mut self, n: usize, change: NameChange) {
        let Host { names, instances: lists, zone, .. } = &mut self.hosts[n];
        zone.apply(&change);
        let service = match change {
            NameChange::Service { service, instances, .. } => {
                lists.insert(service.clone(), instances);
                service
            }
            NameChange::Partial { service, places, instances } => {
                dunlin_names::replace_instances(
                    lists.get_mut(&service).expect("the full list came first"),
                    &places,
                    &instances,
                );
                service
            }
            NameChange::ServiceGone(service) => {
                lists.remove(&service);
                return drop(names.remove(&service));
            }
            NameChange::Node { .. } | NameChange::NodeGone(_) => return,
        };
        let ports = |i: &dunlin_names::Instance| i.ports.first().map_or(0, |p| p.outer);
        let now = dunlin_names::answerable(&lists[&service]).map(|i| (i.node, ports(i))).collect();
        names.insert(service, now);
    }

    fn handle_gossip(&mut self, n: usize, output: GossipOutput) {
        let position = |f: &Self, id: NodeId| f.hosts.iter().position(|h| h.id == id);
        match output {
            GossipOutput::Packet { to, bytes } => {
                let Some(to) = position(self, to) else { return };
                if self.hosts[to].node.is_none() {
                    let node = self.hosts[to].id;
                    self.enqueue(n, LATENCY, Input::Gossip(GossipInput::Refused { node }));
                } else if !self.is_cut(n, to) {
                    let from = self.hosts[n].id;
                    self.enqueue(to, LATENCY, Input::Gossip(GossipInput::Packet { from, bytes }));
                }
            }
            GossipOutput::Frame { link, frame, class } => {
                if let Some((to, theirs)) = self.hosts[n].links.get(&link).copied()
                    && !self.is_cut(n, to)
                {
                    let size = frame.bytes().len() as u64;
                    self.enqueue(n, LATENCY, Input::Gossip(GossipInput::Credit { link, bytes: size }));
                    let takes = if class == FrameClass::Sync { self.sync_latency } else { LATENCY };
                    let frame = GossipInput::Frame { link: theirs, frame: frame.bytes().to_vec().into() };
                    self.enqueue(to, takes, Input::Gossip(frame));
                }
            }
            GossipOutput::Dial { peer } => {
                if let Some(to) = position(self, peer) {
                    self.dial(n, to);
                }
            }
            GossipOutput::Hangup { link, reason } => {
                if reason == REMOVED
                    && let Some((to, _)) = self.hosts[n].links.get(&link).copied()
                {
                    let by = self.hosts[n].id;
                    self.enqueue(to, LATENCY, Input::Gossip(GossipInput::Expelled { by }));
                }
                self.hang_up(n, link);
            }
            GossipOutput::Persist { seq, ops } => {
                if self.hosts[n].disk_hangs {
                    return;
                }
                for op in ops {
                    match op {
                        PersistOp::Put(put) => {
                            self.hosts[n].disk.insert(put.slot(), put.bytes().to_vec());
                        }
                        PersistOp::Delete { slot } => {
                            self.hosts[n].disk.remove(&slot);
                        }
                    }
                }
                self.enqueue(n, self.hosts[n].disk_latency, Input::Gossip(GossipInput::Persisted(seq)));
            }
            GossipOutput::Event(GossipEvent::Fatal(text)) => self.hosts[n].fatal_error = Some(text),
            GossipOutput::Event(_) => {}
        }
    }

    fn is_cut(&self, a: usize, b: usize) -> bool {
        self.cut.contains(&(a, b)) || self.cut.contains(&(b, a))
    }

    fn dial(&mut self, n: usize, to: usize) {
        let peer = self.hosts[to].id;
        if self.hosts[to].node.is_none() || self.is_cut(n, to) {
            let down = GossipInput::LinkDown { link: None, peer, reason: "nobody listens".to_string() };
            self.enqueue(n, LATENCY, Input::Gossip(down));
            return;
        }
        assert_eq!(INITIAL_CREDIT, 1 << 20);
        self.links += 2;
        let mine = LinkId(self.links);
        let theirs = LinkId(self.links + 1);
        self.hosts[n].links.insert(mine, (to, theirs));
        self.hosts[to].links.insert(theirs, (n, mine));
        self.enqueue(n, LATENCY, Input::Gossip(GossipInput::LinkUp { link: mine, peer, inbound: false }));
        let peer = self.hosts[n].id;
        self.enqueue(to, LATENCY, Input::Gossip(GossipInput::LinkUp { link: theirs, peer, inbound: true }));
    }

    fn hang_up(&mut self, n: usize, link: LinkId) {
        let Some((to, theirs)) = self.hosts[n].links.remove(&link) else { return };
        self.hosts[to].links.remove(&theirs);
        let peer = self.hosts[n].id;
        let down = GossipInput::LinkDown { link: Some(theirs), peer, reason: "closed".to_string() };
        self.enqueue(to, LATENCY, Input::Gossip(down));
    }

    fn handle_driver(&mut self, n: usize, command: DriverCommand) {
        let host = &mut self.hosts[n];
        let event = match command {
            DriverCommand::Start(spec) => {
                host.starts.push((*spec).clone());
                if host.pulling {
                    return;
                }
                let alloc = spec.alloc;
                let attempt = spec.attempt;
                let busy = spec.ports.iter().map(|p| p.outer).find(|p| host.busy_ports.contains(p));
                if let Some(port) = busy {
                    let holder = PortHolder::Process { name: "stranger".to_string(), pid: 7 };
                    DriverEvent::StartFailed { alloc, attempt, failure: StartFailure::PortTaken(port, Some(holder)) }
                } else if host.engine_down {
                    DriverEvent::StartFailed { alloc, attempt, failure: StartFailure::NoDriver }
                } else if host.fails_starts {
                    let failure = StartFailure::Other("no such program".to_string());
                    DriverEvent::StartFailed { alloc, attempt, failure }
                } else if host.lost_volumes && !spec.data.is_empty() {
                    let failure = StartFailure::Other("its volume is gone".to_string());
                    DriverEvent::StartFailed { alloc, attempt, failure }
                } else if spec.creates_only {
                    DriverEvent::Created { alloc, attempt }
                } else {
                    host.running.insert(alloc, *spec);
                    self.report_facts(n, alloc, attempt, LATENCY);
                    let started = DriverEvent::Started { alloc, attempt, instance: None };
                    return self.enqueue(n, LATENCY, Input::Driver(started));
                }
            }
            DriverCommand::Fetch { .. } if host.ignores_fetches => return,
            DriverCommand::Fetch { alloc, image, .. } => {
                let failure = StartFailure::Other("no such image".to_string());
                let outcome = match (host.pulling, host.fails_starts) {
                    (true, _) => FetchOutcome::Coming,
                    (false, true) => FetchOutcome::Failed(failure),
                    (false, false) => FetchOutcome::Here,
                };
                DriverEvent::Fetched { alloc, image, outcome }
            }
            DriverCommand::Stop { .. } if host.ignores_stops => return,
            DriverCommand::Stop { alloc, stop } => {
                host.grace_periods.push(stop.grace);
                let attempt = host.running.remove(&alloc).map_or(0, |spec| spec.attempt);
                DriverEvent::Exited { alloc, attempt, exit: Exit::Signal(15) }
            }
            DriverCommand::Probe { alloc, token, trial } => {
                let passes = !host.unhealthy && !host.closed_addresses.contains(&trial.address);
                let outcome = if passes { ProbeOutcome::Passed } else { ProbeOutcome::Failed("503".to_string()) };
                DriverEvent::Probed { alloc, token, outcome }
            }
            DriverCommand::Attach { alloc, attempt, address } => {
                let container = host.running.get_mut(&alloc).filter(|_| !host.refuses_attach);
                let outcome =
                    container.map(|spec| spec.network_address = Some(address)).ok_or_else(|| "refused".to_string());
                DriverEvent::Attached { alloc, attempt, address, outcome }
            }
            DriverCommand::Guard { alloc, attempt, until } => {
                let outcome = match until {
                    Some(_) if host.refuses_guards => Err("no control group".to_string()),
                    until => Ok(until.is_some()),
                };
                DriverEvent::Guarded { alloc, attempt, outcome }
            }
            DriverCommand::Extend { alloc, until, .. } => {
                // A guard never shortens its deadline.
                if let Some(spec) = host.running.get_mut(&alloc) {
                    spec.lease = spec.lease.max(Some(until));
                }
                return;
            }
            DriverCommand::Resume { .. } => return,
            DriverCommand::WatchPorts { alloc, .. }
                if host.facts.as_ref().is_some_and(|it| !it.server_ports.is_empty()) =>
            {
                DriverEvent::Listening { alloc }
            }
            DriverCommand::WatchPorts { .. } | DriverCommand::MarkServer { .. } => return,
            DriverCommand::Recorded(volume) => return host.recorded.push(volume),
            DriverCommand::Protect(volumes) => {
                host.protected = volumes;
                return;
            }
            DriverCommand::Clear { alloc, .. } => return host.cleared.push(alloc),
            DriverCommand::Keep(container) => return host.stopped.push(*container),
            DriverCommand::Forget { alloc } | DriverCommand::SetAside { alloc } => {
                host.exited.remove(&alloc);
                host.stopped.retain(|container| container.alloc != alloc);
                host.set_aside.extend(matches!(command, DriverCommand::SetAside { .. }).then_some(alloc));
                return;
            }
        };
        if host.withholds_probes && matches!(event, DriverEvent::Probed { .. }) {
            host.withheld_probes.push(event);
            return;
        }
        self.enqueue(n, LATENCY, Input::Driver(event));
    }

    /// Returns the allocations as node `n` lists them.
    pub(crate) fn ps(&self, n: usize) -> Vec<AllocationRow> {
        self.hosts[n].node.as_ref().map(query::allocations).unwrap_or_default()
    }

    /// Returns the slot and host of each running replica of a service, sorted.
    pub(crate) fn placed(&self, service: &str) -> Vec<(String, usize)> {
        let mut out = Vec::new();
        for (n, host) in self.hosts.iter().enumerate() {
            let running = host.running.values().filter(|s| s.replica.service == key(service));
            out.extend(running.map(|s| (s.replica.slot.to_string(), n)));
        }
        out.sort();
        out
    }

    /// Returns the addresses for a name in the zone, or `None` if the agents disagree.
    pub(crate) fn resolves(&self, name: &str, wanted: QueryType) -> Option<Vec<IpAddr>> {
        let lookup =
            |host: &Host| match host.zone.answer(&Fqdn::parse(&format!("{name}.d")), wanted, &mut Seed(1).rng()) {
                Answer::Found { answers, .. } => {
                    let address = |data| if let Data::Address(address) = data { Some(address) } else { None };
                    let mut found: Vec<IpAddr> =
                        answers.into_iter().filter_map(|record| address(record.data)).collect();
                    found.sort();
                    found
                }
                Answer::NoData(_) | Answer::NoName(_) | Answer::NotOurs => Vec::new(),
            };
        let mut all = self.hosts.iter().filter(|host| host.node.is_some()).map(lookup);
        let first = all.next()?;
        all.all(|other| other == first).then_some(first)
    }

    /// True if a name in the zone exists on every agent, with or without addresses.
    pub(crate) fn has_name(&self, name: &str) -> bool {
        let name = Fqdn::parse(&format!("{name}.d"));
        let mut agents = self.hosts.iter().filter(|host| host.node.is_some());
        agents.all(|host| host.zone.describe(&name).0 == NameStatus::Exists)
    }

    /// Returns the TTL, in seconds, of each agent's A record for a name in the zone.
    pub(crate) fn ttls(&self, name: &str) -> Vec<u32> {
        let name = Fqdn::parse(&format!("{name}.d"));
        let answer = |host: &Host| match host.zone.answer(&name, QueryType::A, &mut Seed(1).rng()) {
            Answer::Found { answers, .. } => answers.first().map(|record| record.ttl),
            Answer::NoData(_) | Answer::NoName(_) | Answer::NotOurs => None,
        };
        self.hosts.iter().filter(|host| host.node.is_some()).filter_map(answer).collect()
    }

    /// True if exactly `replicas` replicas run, and every agent lists them as ready and has them all in DNS.
    pub(crate) fn is_up(&self, service: &str, replicas: usize) -> bool {
        let agents = || self.hosts.iter().enumerate().filter(|(_, h)| h.node.is_some());
        let mut slots: Vec<String> = self.placed(service).into_iter().map(|(slot, _)| slot).collect();
        slots.dedup();
        self.placed(service).len() == replicas
            && slots.len() == replicas
            && agents().all(|(n, host)| {
                let rows = self.ps(n);
                let ready = rows.iter().filter(|r| r.service == key(service).to_string() && r.ready);
                ready.count() == replicas && host.names.get(&key(service)).map_or(0, Vec::len) == replicas
            })
    }

    pub(crate) fn describe(&self) -> String {
        let mut out = String::new();
        for (n, host) in self.hosts.iter().enumerate() {
            out += &format!("n{n} at {:?}: runs {:?}\n", self.now, host.running.keys());
            for row in self.ps(n) {
                out += &format!("  {} on {} {} ready={} {}\n", row.replica, row.node, row.phase, row.ready, row.detail);
            }
            for event in host.events.iter().rev().take(8).rev() {
                out += &format!("  {} {:?} {:?} {}\n", event.at.0 - EPOCH_MS, event.node, event.replica, event.reason);
            }
        }
        out
    }
}
