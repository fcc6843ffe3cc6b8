//! What was before the beginning of a world. A flock that joined long ago holds everybody's header and has settled the hours
//! that are over; one that has been running for long has also deployed its stack, and all replicas are well.
//!
//! All of it is the core's own work: the first host's agent takes the deploy, the plan that all agents share says who claims
//! what, and every agent starts and probes what it claims, alone, until it says so itself. Only the spreading is left out.
//! What comes of it is held once for all hosts.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::{Arc, OnceLock};

use dunlin_core::claims::{ports, rules};
use dunlin_core::contract::{
    Ack, DriverCommand, DriverEvent, Input, NodeConfig, Output, Outputs, ProbeOutcome, Request, RequestId,
};
use dunlin_core::placement::{self, Ground, Scene, Waiting};
use dunlin_core::view::InForce;
use dunlin_core::{Base, Node};
use dunlin_gossip::contract::{Boot, GossipInput, GossipOutput, PersistOp};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, ClusterId, NodeId};
use dunlin_gossip::model::{Asker, DeviceHold, Mode, Prefer, Protocol, ReplicaKey, ServiceKey, Slot};
use dunlin_gossip::rng::Seed;
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Kind, Record, RecordId, codec};
use dunlin_names::NameChange;

use crate::check::answers::{Answers, Told};
use crate::check::truth::Run;
use crate::check::{p4_overcommit, subjects::Subjects};
use crate::operators::promise::{About, Promise};
use crate::operators::{file, policies, stack};
use crate::scenario::Start;
use crate::world::World;
use crate::world::host::Host;
use crate::world::initial_orders;
use crate::world::net::HostNo;
use crate::world::past_records::{DEPLOYED, before, close_hours, generation, header, home, nobody, roster, voters};
use crate::world::workload::{Effect, ProcessStep};

/// An agent that is alone for longer begins to doubt the others.
const ALONE: Duration = Duration::from_secs(1);

/// What lies on a disk, by slot.
pub(crate) type Slots = BTreeMap<Vec<u8>, Record>;

/// The past of a flock whose agents have been running for long.
#[derive(Debug)]
pub(crate) struct Past {
    records: Arc<Slots>,
    base: Base,
    /// What a boot finds on a disk that is as it was.
    common: OnceLock<Base>,
    /// The deploy.
    deployed: Option<Promise>,
    /// The services that all names know, and the instances with which they answer.
    told: BTreeMap<ServiceKey, Told>,
}

impl Past {
    /// The past that the scenario wants.
    pub(crate) fn of(world: &mut World) -> Self {
        let hosts = &world.hosts;
        let mut held = State::new(nobody());
        let headers = hosts.iter().map(|host| header(host, world.cluster));
        roster(hosts).into_iter().chain(headers).chain(voters(hosts)).for_each(|record| held.restore(record));
        let (mut deployed, orders) = (None, initial_orders::records(hosts, &world.scenario));
        if world.scenario.start == Start::Running {
            let mut prelude = Prelude { world, held };
            deployed = prelude.deploy();
            prelude.house();
            prelude.claim(&orders);
            prelude.start();
            held = prelude.held;
        }
        orders.into_iter().for_each(|record| held.restore(record));
        close_hours(&world.hosts, &mut held);
        let records = held.snapshot().records().map(|record| (record.slot(), record.clone())).collect();
        let base = base(&world.hosts, held);
        let told = base.told().iter().filter_map(|change| match change {
            NameChange::Service { service, instances, .. } => Some((service.clone(), Told::of(instances))),
            _ => None,
        });
        let told = told.collect();
        Self { records: Arc::new(records), base, common: OnceLock::new(), deployed, told }
    }

    /// What lies on every disk.
    pub(crate) const fn records(&self) -> &Arc<Slots> {
        &self.records
    }

    /// What lies on a host's disk, if that is as it was; read once for all such hosts.
    pub(crate) fn common(&self, host: &Host) -> Option<&Base> {
        let is_as_it_was = host.skip.is_empty() && host.disk.image.is_still(&self.records);
        is_as_it_was.then(|| {
            self.common.get_or_init(|| {
                let mut held = State::new(nobody());
                self.records.values().for_each(|record| held.restore(record.clone()));
                Base::new(held, &[], host.clock.wall(0))
            })
        })
    }

    /// A host's names answer as all have answered.
    pub(crate) fn answer(&self, host: HostNo, answers: &mut Answers) {
        for (service, told) in &self.told {
            answers.set(host, service, told);
        }
    }

    /// The agent that has been running on a host, as a new process.
    pub(crate) fn take_over(
        &self,
        host: &mut Host,
        config: NodeConfig,
        seed: Seed,
        now: Instant,
        wall: Wall,
        out: &mut Outputs,
    ) -> Node {
        let generation = generation(host);
        host.disk.image.raise_generation(generation);
        let boot = Boot { base: None, records: Vec::new(), first: false, generation, alive: Vec::new() };
        Node::upon(&self.base, config, boot, seed, now, wall, out)
    }
}

impl World {
    /// What was written before the beginning is promised as well.
    pub(crate) fn keep_promises(&mut self, past: &Past) {
        let Some(first) = self.hosts.first().map(|host| host.id) else { return };
        if let Some(promise) = &past.deployed {
            self.promised(promise.clone(), &[first]);
            self.count_holders();
        }
    }
}

/// A flock on its way to where the world begins.
struct Prelude<'a> {
    world: &'a mut World,
    held: State,
}

impl Prelude<'_> {
    /// The deploy of the stack, as the first host's agent writes it.
    fn deploy(&mut self) -> Option<Promise> {
        let version = self.world.operator.next_version();
        let scenario = Arc::clone(&self.world.scenario);
        let (services, counts) = file(&scenario, (version, 0), scenario.hosts);
        let policies = policies(&scenario.services, scenario.hosts);
        let base = base(&self.world.hosts, self.held.clone());
        let mut agent = Agent::boot(&base, 0, self.world);
        let host = self.world.hosts.first_mut()?;
        let deploy = Request::Deploy {
            stack: stack(),
            services,
            policies,
            waves: None,
            options: Default::default(),
            ack: Ack::Default,
            timeout: ALONE,
        };
        agent.take(host, Input::Request(RequestId(0), Asker::default(), Box::new(deploy)));
        let written = agent.written;
        let hlc = written.iter().filter(|record| record.id().kind == Kind::SERVICE).map(Record::hlc).max()?;
        written.into_iter().for_each(|record| self.held.restore(record));
        let author = Actor { node: host.id, generation: generation(host) };
        let about = About::services(counts.into_keys().collect());
        Some(Promise::new(0, author, hlc.0, about))
    }

    /// Data is on the first host that the scenario names for what mounts it, whether or not that runs there.
    fn house(&mut self) {
        let (scenario, stack, mut homes) = (Arc::clone(&self.world.scenario), stack(), BTreeMap::new());
        for line in &scenario.services {
            let host = line.on.first().and_then(|no| self.world.hosts.get(*no as usize));
            let Some((host, model)) = host.zip(line.model.as_ref()) else { continue };
            for volume in model.spec.data(&stack).filter(|_| !model.mode.is_global()) {
                let record = home(host, &stack, &model.spec, &volume);
                homes.entry(volume).or_insert(record);
            }
        }
        homes.into_values().for_each(|record| self.held.restore(record));
    }

    /// Every replica is claimed by the node that the scenario names, or else by the one to which the plan gives it. What was there
    /// before something was ordered of its node is there still.
    fn claim(&mut self, orders: &[Record]) {
        let mut sites = BTreeMap::new();
        if !orders.is_empty() {
            self.claim_some(&[], true, &mut sites);
        }
        self.claim_some(orders, false, &mut sites);
    }

    /// Those that nobody claims yet, or of these only what is named, under such orders.
    fn claim_some(&mut self, orders: &[Record], only_named: bool, sites: &mut BTreeMap<NodeId, Site>) {
        let mut held = self.held.clone();
        orders.iter().for_each(|record| held.restore(record.clone()));
        let base = base(&self.world.hosts, held);
        let view = base.view();
        let mut replicas = Vec::new();
        for (service, force) in view.services() {
            // Of what one at most may run, none runs before there are leases.
            if force.service.spec.prefer == Prefer::Majority {
                continue;
            }
            let replica = |slot| (ReplicaKey { service: service.clone(), slot }, force);
            match force.service.mode {
                Mode::Replicated(count) => replicas.extend((1..=count).map(|n| replica(Slot::Number(n)))),
                Mode::Global => replicas.extend(self.world.hosts.iter().map(|host| replica(Slot::Node(host.id)))),
                // Work to be done is begun when the world does.
                _ => {}
            }
        }
        replicas.retain(|(replica, _)| {
            view.of_replica(replica).next().is_none() && (!only_named || self.named(replica).is_some())
        });
        let mut waiting: Vec<Waiting<'_>> = replicas
            .iter()
            .map(|(replica, force)| Waiting { replica, spec: &force.service.spec, refused_by: &[] })
            .collect();
        waiting.sort_by_cached_key(placement::order_key);
        let (candidates, mix) = (view.candidates(), view.mix());
        let named = |waiting: &Waiting<'_>| self.named(waiting.replica);
        let index_of = |node: NodeId| candidates.iter().position(|candidate| candidate.node == node);
        // Where something was said of, nobody else finds room.
        waiting.sort_by_key(|waiting| named(waiting).is_none());
        let (mut ground, mut claims) = (Ground::new(Scene { nodes: &candidates, mix: &mix }), Vec::new());
        for waiting in &waiting {
            let there = named(waiting).and_then(index_of).filter(|index| ground.fits_on(*index, waiting));
            let Some(index) = there.or_else(|| ground.head(waiting)) else { continue };
            claims.push((candidates[index].node, waiting.replica, ground.take(index, waiting)));
        }
        for (node, replica, devices) in claims {
            let Some(host) = self.world.by_id.get(&node).and_then(|no| self.world.hosts.get(*no as usize)) else {
                continue;
            };
            let Some(force) = view.services().get(&replica.service) else { continue };
            let site = sites.entry(node).or_insert_with(|| Site::new(host, self.world.cluster, &self.held));
            let (stack, spec) = (&replica.service.stack, &force.service.spec);
            let homes = placement::data(replica, spec).map(|volume| home(host, stack, spec, &volume));
            homes.chain(site.claim(replica, force, devices)).for_each(|record| self.held.restore(record));
        }
    }

    /// The host on which the scenario wants a replica to be running.
    fn named(&self, replica: &ReplicaKey) -> Option<NodeId> {
        let line = self.world.scenario.services.iter().find(|line| line.name == replica.service.service.as_str())?;
        let no = match replica.slot {
            Slot::Number(number) => line.on.get(usize::try_from(number).ok()?.checked_sub(1)?)?,
            Slot::Node(node) => self.world.by_id.get(&node).filter(|no| line.on.contains(no))?,
            Slot::Run(..) => return None,
        };
        self.world.hosts.get(*no as usize).map(|host| host.id)
    }

    /// Every agent starts what it claims, and says so once it is well.
    fn start(&mut self) {
        let mut held = self.held.clone();
        // What ran already when something was ordered of its node has come up without that.
        initial_orders::cordons(&self.world.hosts, &self.world.scenario)
            .into_iter()
            .for_each(|record| held.restore(record));
        let base = base(&self.world.hosts, held);
        for no in 0..self.world.host_count() {
            let id = self.world.hosts[no as usize].id;
            if self.held.of_writer(id, Kind::ALLOCATION).next().is_none() {
                continue;
            }
            let mut agent = Agent::boot(&base, no, self.world);
            agent.live(&mut self.world.hosts[no as usize]);
            if !agent.is_content() {
                let detail = format!("host {no} did not get what it claims to run before the beginning");
                self.world.violation("start", Subjects::of_hosts([no]), detail);
            }
            let Agent { written, later, .. } = agent;
            written.into_iter().for_each(|record| self.held.restore(record));
            self.world.were_running(no);
            self.world.effects(no, 0, later);
        }
    }
}

/// What makes a node's claims.
struct Site {
    node: NodeId,
    state: State,
    wall: Wall,
    config: NodeConfig,
    ports: BTreeSet<(Protocol, u16)>,
}

impl Site {
    fn new(host: &Host, cluster: ClusterId, held: &State) -> Self {
        let state = held.held_by(Actor { node: host.id, generation: generation(host) });
        let (config, wall) = (host.config(cluster), before(host, DEPLOYED));
        Self { node: host.id, state, wall, config, ports: BTreeSet::new() }
    }

    /// The record of a claim; none if the node has no port for it.
    fn claim(&mut self, replica: &ReplicaKey, force: &InForce, devices: Vec<DeviceHold>) -> Option<Record> {
        let none = BTreeSet::new();
        let range = &self.config.port_range;
        let ports = ports::choose(&force.service.spec, replica, self.node, range, &self.ports, &none).ok()?;
        self.ports.extend(ports.iter().map(|port| (port.protocol, port.outer)));
        let epoch = rules::next_epoch(self.state.clock().max(Hlc::from_wall(self.wall)), None);
        let (id, mut claim) = rules::first(self.node, replica, force, ports, devices, epoch, self.wall);
        // It has run since before the beginning, so it need not prove that it stays up.
        claim.ready_once = force.service.spec.health.is_none();
        let id = RecordId::allocation(self.node, id);
        Some(self.state.stage_actual(self.wall, id, Some(&codec::encode(&claim))))
    }
}

/// One agent, alone with its host: nobody hears it, and its disk and its drivers answer at once.
struct Agent {
    node: Node,
    now: Instant,
    since: Wall,
    inbox: VecDeque<Input>,
    out: Outputs,
    /// What it has put on disk.
    written: Vec<Record>,
    /// What will become of its processes.
    later: Vec<Effect>,
}

impl Agent {
    fn boot(base: &Base, no: HostNo, world: &World) -> Self {
        let host = &world.hosts[no as usize];
        let (now, since, mut out) = (Instant::ZERO, before(host, DEPLOYED), Outputs::default());
        let boot =
            Boot { base: None, records: Vec::new(), first: false, generation: generation(host), alive: Vec::new() };
        let seed = world.seed.split("past").nth(u64::from(no));
        let node = Node::upon(base, host.config(world.cluster), boot, seed, now, since, &mut out);
        out.list.clear();
        let inbox = VecDeque::from([Input::Driver(DriverEvent::Adopted(Vec::new()))]);
        Self { node, now, since, inbox, out, written: Vec::new(), later: Vec::new() }
    }

    /// Until all is well here.
    fn live(&mut self, host: &mut Host) {
        while self.now < Instant::ZERO + ALONE && !(self.inbox.is_empty() && self.is_content()) {
            let input = self.inbox.pop_front().unwrap_or_else(|| {
                self.now = self.node.next_deadline().unwrap_or(Instant::MAX).max(self.now);
                Input::Deadline
            });
            self.take(host, input);
        }
    }

    fn is_content(&self) -> bool {
        let known = self.node.view().nodes().get(&self.node.view().me());
        known.is_some_and(|known| !known.allocations.is_empty() && known.allocations.values().all(|alloc| alloc.ready))
    }

    fn take(&mut self, host: &mut Host, input: Input) {
        let wall = self.since.plus(self.now.since(Instant::ZERO));
        self.node.handle(self.now, wall, input, &mut self.out);
        for output in std::mem::take(&mut self.out.list) {
            match output {
                Output::Gossip(GossipOutput::Persist { seq, ops }) => {
                    let put = |op| if let PersistOp::Put { bytes, .. } = op { Record::read(&bytes).ok() } else { None };
                    self.written.extend(ops.into_iter().filter_map(put));
                    self.inbox.push_back(Input::Gossip(GossipInput::Persisted(seq)));
                }
                Output::Driver(command) => self.drive(host, command),
                Output::Gossip(_)
                | Output::Reply(..)
                | Output::Names(_)
                | Output::NetworkChanged
                | Output::Event(_) => {}
            }
        }
    }

    /// Every start succeeds and every probe passes: what runs when the world begins did.
    fn drive(&mut self, host: &mut Host, command: DriverCommand) {
        if let DriverCommand::Probe { alloc, token, .. } = command {
            let event = DriverEvent::Probed { alloc, token, outcome: ProbeOutcome::Passed };
            return self.inbox.push_back(Input::Driver(event));
        }
        for effect in host.processes.command(command, 0, host.clock, &mut host.rng) {
            let Effect::Step { alloc, attempt, .. } = effect else { continue };
            let Some((event, later)) =
                host.processes.step(alloc, attempt, ProcessStep::Up, 0, host.clock, &mut host.rng)
            else {
                continue;
            };
            host.processes.settle(alloc);
            let is_ready = |effect: &Effect| matches!(effect, Effect::Step { step: ProcessStep::Ready, .. });
            self.later.extend(later.into_iter().filter(|effect| !is_ready(effect)));
            self.inbox.extend(event.map(Input::Driver));
        }
    }
}

impl World {
    /// What a host runs at the beginning.
    fn were_running(&mut self, no: HostNo) {
        let all = self.hosts[no as usize].processes.all.iter();
        let all: Vec<_> = all.map(|(alloc, process)| (*alloc, process.replica.clone(), process.behaviour)).collect();
        for (alloc, replica, behaviour) in all {
            let (version, reserve) = (behaviour.version, behaviour.reserve);
            let run = Run { host: no, alloc, version, reserve, boot: 1, ready: false, is_lone: false };
            self.truth.started(0, &replica, run, false);
            p4_overcommit::check(self, no, &replica);
            self.truth.ready(0, &replica, alloc);
        }
    }
}

/// What all agents hold alike.
fn base(hosts: &[Host], held: State) -> Base {
    let alive: Vec<_> = hosts.iter().map(|host| (host.id, generation(host))).collect();
    let wall = hosts.first().map_or(Wall(0), |host| host.clock.wall(0));
    Base::new(held, &alive, wall)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::node_view;
    use crate::scenario::parse;

    const STILL: &str = "name: still\nabout: nothing happens\nhosts: 30\nstart: running\nskew: 300ms\ndrift-ppm: 100\n\
                         services:\n  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB, ready: 100ms}\n  \
                         - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB, start: 2s}\n\
                         settle: 1s\nend: 700s\n";

    #[test]
    fn a_flock_that_has_been_running_has_nothing_to_put_right() -> Result<(), String> {
        let mut world = World::new(Arc::new(parse("still", STILL)?), Seed(5));
        let root = world.past.as_ref().map(|past| past.base.state().root());
        assert_eq!(world.truth.runs.len(), 63);
        world.run();
        assert_eq!(world.checks.violations, []);
        assert!(world.settled().is_ok());
        for host in &world.hosts {
            let node = host.node.as_ref().ok_or("an agent is gone")?;
            assert_eq!(Some(node_view::state_hash(node)), root, "host {} wrote something", host.no);
            assert_eq!(
                (host.processes.all.len(), host.boot),
                (node.view().nodes().get(&host.id).map_or(0, |known| known.allocations.len()), 1)
            );
        }
        Ok(())
    }

    #[test]
    fn what_has_no_room_where_its_data_is_begins_nowhere_else() -> Result<(), String> {
        let data = r#"[{"attribute": "volume._data", "op": "Equal", "value": "here"}]"#;
        let size = r#"{"cpu_milli": 500, "memory_bytes": 1048576}"#;
        let text = format!(
            "name: x\nabout: y\nstart: running\nnodes: [{{count: 2}}, {{cpu-milli: 100, memory: 1GiB}}]\nservices:\n  \
             - {{name: db, on: [2], spec: {{\"reservation\": {size}, \"constraints\": {data}}}}}\n\
             timeline: []\nsettle: 10s\nend: 60s\n"
        );
        let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
        world.run();
        assert_eq!(world.checks.violations, []);
        assert!(world.truth.last_run.is_empty(), "{:?}", world.truth.last_run);
        Ok(())
    }
}
