//! Builds the state of a cluster that existed before time 0. With `start: joined`, every node has all headers and has
//! settled the past hours. With `start: running`, the stack is also deployed and all replicas are ready.
//!
//! The real core makes this state. The first host's agent accepts the deploy, the shared plan assigns the claims, and
//! each agent starts and probes its replicas in isolation until it reports them ready. Only gossip is skipped. All
//! hosts share one copy of the result.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;

use dunlin_core::claims::rules;
use dunlin_core::contract::{
    Ack, DriverCommand, DriverEvent, Input, NodeConfig, Output, Outputs, ProbeOutcome, Request, RequestId,
};
use dunlin_core::host_ports::choose;
use dunlin_core::view::InForce;
use dunlin_core::view::next_epoch;
use dunlin_core::{Base, Node};
use dunlin_gossip::contract::{Boot, GossipInput, GossipOutput, PersistOp};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, ClusterId, NodeId};
use dunlin_gossip::model::{
    DeviceHold, Mode, Prefer, ReplicaKey, Requester, RolloutPolicy, Service, ServiceName, Slot, StackName,
};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Kind, Record, RecordId, codec};
use dunlin_placement::ports::{HeldPorts, host_ports, routed_ports};
use dunlin_placement::{self as placement, PlanInput, PlanLedger, WaitingReplica};

use super::initial_orders;
use crate::check::truth::Run;
use crate::check::{p4_overcommit, subjects::Subjects};
use crate::operators::state::{AckedWrite, WriteScope};
use crate::operators::{file, find_first_host, list_numbered_stacks, policies, stack};
use crate::scenario::Start;
use crate::world::World;
use crate::world::host::Host;
use crate::world::net::HostNo;
use crate::world::past::Past;
use crate::world::past_records::{
    DEPLOYED, anonymous_actor, before, by_slot, close_hours, generation, header, home, roster, voters,
};
use crate::world::workload::{Effect, ProcessStep};

/// An agent that is isolated for longer than this starts to suspect the others.
const MAX_ISOLATION: Duration = Duration::from_secs(1);

/// Builds the initial state that the scenario requests.
pub(super) fn build_past(world: &mut World) -> Past {
    let hosts = &world.hosts;
    let mut held = State::new(anonymous_actor());
    let headers = hosts.iter().map(|host| header(host, world.cluster));
    roster(hosts).into_iter().chain(headers).chain(voters(hosts)).for_each(|record| held.restore(record));
    let mut deployed = None;
    let orders = initial_orders::records(hosts, &world.scenario);
    if world.scenario.start == Start::Running {
        let mut prelude = PastBuilder { world, held };
        deployed = prelude.deploy();
        prelude.deploy_numbered_stacks();
        prelude.place_volumes();
        prelude.claim(&orders);
        prelude.start();
        held = prelude.held;
    }
    for record in orders {
        held.restore(record);
    }
    close_hours(&world.hosts, &mut held);
    let records = by_slot(held.snapshot().records().cloned().collect());
    let base = base(&world.hosts, held);
    Past::new(records, base, deployed)
}

impl World {
    /// Registers the initial deploy as an acknowledged write, so that its durability is checked too.
    pub(crate) fn register_initial_deploy(&mut self, past: &Past) {
        let Some(first) = self.hosts.first().map(|host| host.id) else { return };
        if let Some(write) = &past.deployed {
            self.check_acked_write(write.clone(), &[first]);
            self.count_holders();
        }
    }
}

/// Builds the records of a cluster that is already running at time 0.
struct PastBuilder<'a> {
    world: &'a mut World,
    held: State,
}

impl PastBuilder<'_> {
    /// Has the first host's agent write the deploy of the stack.
    fn deploy(&mut self) -> Option<AckedWrite> {
        let version = self.world.operator.next_version();
        let scenario = Arc::clone(&self.world.scenario);
        let (services, counts) = file(&scenario, version, 0, scenario.hosts);
        let policies = policies(&scenario.services, scenario.hosts);
        let base = base(&self.world.hosts, self.held.clone());
        let mut agent = Agent::boot(&base, 0, self.world);
        let host = self.world.hosts.first_mut()?;
        agent.deploy(host, stack(), services, policies);
        let written = agent.written;
        let hlc = written.iter().filter(|record| record.id().kind == Kind::SERVICE).map(Record::hlc).max()?;
        for record in written {
            self.held.restore(record);
        }
        let author = Actor { node: host.id, generation: generation(host) };
        let about = WriteScope::services(counts.into_keys().collect());
        Some(AckedWrite::new(0, author, hlc.0, about))
    }

    fn deploy_numbered_stacks(&mut self) {
        let scenario = Arc::clone(&self.world.scenario);
        let mut stacks = list_numbered_stacks(&scenario, self.world.operator.versions);
        if stacks.is_empty() {
            return;
        }

        let base = base(&self.world.hosts, self.held.clone());
        for no in 0..scenario.hosts {
            let mut agent = Agent::boot(&base, no, self.world);
            for (stack, services) in
                stacks.extract_if(.., |stack, _| find_first_host(stack, scenario.hosts) == Some(no))
            {
                agent.deploy(&mut self.world.hosts[no as usize], stack, services, BTreeMap::new());
            }
            for record in agent.written {
                self.held.restore(record);
            }
        }
    }

    /// Puts each volume's home on the first host that the scenario lists for its service, even if no replica fits
    /// there.
    fn place_volumes(&mut self) {
        let scenario = Arc::clone(&self.world.scenario);
        let stack = stack();
        let mut homes = BTreeMap::new();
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

    /// Claims every replica for the host that the scenario names, or else for the node that the plan picks. Replicas
    /// with a named host are placed first and ignore node orders, as if they had been there before the orders.
    fn claim(&mut self, orders: &[Record]) {
        let mut sites = BTreeMap::new();
        if !orders.is_empty() {
            self.claim_some(&[], true, &mut sites);
        }
        self.claim_some(orders, false, &mut sites);
    }

    /// Claims the unclaimed replicas under these node orders; with `only_named`, only those with a named host.
    fn claim_some(&mut self, orders: &[Record], only_named: bool, sites: &mut BTreeMap<NodeId, ClaimWriter>) {
        let mut held = self.held.clone();
        orders.iter().for_each(|record| held.restore(record.clone()));
        let base = base(&self.world.hosts, held);
        let view = base.view();
        let mut replicas = Vec::new();
        for (service, current) in view.services() {
            // A replica with `partition: majority` cannot run before it has a lease.
            if current.service.spec.prefer == Prefer::Majority {
                continue;
            }
            let replica = |slot| (ReplicaKey { service: service.clone(), slot }, current);
            match current.service.mode {
                Mode::Replicated(count) => replicas.extend((1..=count).map(|n| replica(Slot::Number(n)))),
                Mode::Global => replicas.extend(self.world.hosts.iter().map(|host| replica(Slot::Node(host.id)))),
                // Jobs start at time 0.
                _ => {}
            }
        }
        replicas.retain(|(replica, _)| {
            view.of_replica(replica).next().is_none() && (!only_named || self.named(replica).is_some())
        });
        let mut waiting: Vec<WaitingReplica<'_>> = replicas
            .iter()
            .map(|(replica, current)| WaitingReplica { replica, spec: &current.service.spec, refused_by: &[] })
            .collect();
        waiting.sort_by_cached_key(placement::order_key);
        let candidates = view.candidates();
        let mix = view.mix();
        let named = |waiting: &WaitingReplica<'_>| self.named(waiting.replica);
        let index_of = |node: NodeId| candidates.iter().position(|candidate| candidate.node == node);
        // Replicas with a named host go first, so that no other replica takes their room.
        waiting.sort_by_key(|waiting| named(waiting).is_none());
        let mut ledger = PlanLedger::new(PlanInput { nodes: &candidates, mix: &mix });
        let mut claims = Vec::new();
        for waiting in &waiting {
            let there = named(waiting).and_then(index_of).filter(|index| ledger.fits_on(*index, waiting));
            let Some(index) = there.or_else(|| ledger.best_node(waiting)) else { continue };
            claims.push((candidates[index].node, waiting.replica, ledger.assign(index, waiting)));
        }
        for (node, replica, devices) in claims {
            let Some(host) = self.world.by_id.get(&node).and_then(|no| self.world.hosts.get(*no as usize)) else {
                continue;
            };
            let Some(current) = view.services().get(&replica.service) else { continue };
            let site = sites.entry(node).or_insert_with(|| ClaimWriter::new(host, self.world.cluster, &self.held));
            let stack = &replica.service.stack;
            let spec = &current.service.spec;
            let homes = placement::required_volumes(replica, spec).map(|volume| home(host, stack, spec, &volume));
            homes.chain(site.claim(replica, current, devices)).for_each(|record| self.held.restore(record));
        }
    }

    /// The node on which the scenario wants a replica to run.
    fn named(&self, replica: &ReplicaKey) -> Option<NodeId> {
        let line = self.world.scenario.services.iter().find(|line| line.name == replica.service.service.as_str())?;
        let first_host = find_first_host(&replica.service.stack, self.world.scenario.hosts);
        let no = match replica.slot {
            Slot::Number(_) if line.stacks.is_some() => first_host.as_ref()?,
            Slot::Number(number) => line.on.get(usize::try_from(number).ok()?.checked_sub(1)?)?,
            Slot::Node(node) => self.world.by_id.get(&node).filter(|no| line.on.contains(no))?,
            Slot::Run(..) => return None,
        };
        self.world.hosts.get(*no as usize).map(|host| host.id)
    }

    /// Has every agent start its claims and record them as ready.
    fn start(&mut self) {
        let mut held = self.held.clone();
        // These replicas started before their node got its orders, so only a cordon applies here.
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
            if !agent.is_all_ready() {
                let detail = format!("host {no} could not start its replicas for `start: running`");
                self.world.violation("start", Subjects::of_hosts([no]), detail);
            }
            let Agent { written, later, .. } = agent;
            for record in written {
                self.held.restore(record);
            }
            self.world.record_initial_runs(no);
            self.world.effects(no, 0, later);
        }
    }
}

/// Writes the initial claims of one node.
struct ClaimWriter {
    node: NodeId,
    state: State,
    wall: Wall,
    config: NodeConfig,
    ports: HeldPorts,
}

impl ClaimWriter {
    fn new(host: &Host, cluster: ClusterId, held: &State) -> Self {
        let state = held.held_by(Actor { node: host.id, generation: generation(host) });
        let config = host.config(cluster);
        let wall = before(host, DEPLOYED);
        Self { node: host.id, state, wall, config, ports: HeldPorts::default() }
    }

    /// Makes the record of a claim. Returns `None` if the node has no free port for it.
    fn claim(&mut self, replica: &ReplicaKey, current: &InForce, devices: Vec<DeviceHold>) -> Option<Record> {
        let none = BTreeSet::new();
        let range = &self.config.port_range;
        let header = &self.config.header;
        let ports = choose(&current.service.spec, replica, self.node, header, range, &self.ports, &none).ok()?;
        let epoch = next_epoch(self.state.clock().max(Hlc::from_wall(self.wall)), None);
        let (id, mut claim) = rules::new_claim(self.node, replica, current, ports, devices, epoch, self.wall);
        claim.routed = routed_ports(&current.service.spec, header);
        self.ports.add(&replica.service, host_ports(&claim));
        // The replica has been running since before time 0, so it need not prove that it stays up.
        claim.ready_once = current.service.spec.health.is_none();
        let id = RecordId::allocation(self.node, id);
        Some(self.state.stage_actual(self.wall, id, Some(&codec::encode(&claim))))
    }
}

/// An agent that runs in isolation. Its messages are dropped, and its disk and drivers reply at once.
struct Agent {
    node: Node,
    now: Instant,
    since: Wall,
    inbox: VecDeque<Input>,
    out: Outputs,
    /// The records that it has persisted.
    written: Vec<Record>,
    /// Future events of its processes.
    later: Vec<Effect>,
}

impl Agent {
    fn boot(base: &Base, no: HostNo, world: &World) -> Self {
        let host = &world.hosts[no as usize];
        let now = Instant::ZERO;
        let since = before(host, DEPLOYED);
        let mut out = Outputs::default();
        let boot =
            Boot { base: None, records: Vec::new(), first: false, generation: generation(host), alive: Vec::new() };
        let seed = world.seed.split("past").nth(u64::from(no));
        let node = Node::from_base(base, host.config(world.cluster), boot, seed, now, since, &mut out);
        out.list.clear();
        let inbox = VecDeque::from([Input::Driver(DriverEvent::Adopted(Vec::new()))]);
        Self { node, now, since, inbox, out, written: Vec::new(), later: Vec::new() }
    }

    /// Runs the agent until all its allocations are ready, or until the time limit.
    fn live(&mut self, host: &mut Host) {
        while self.now < Instant::ZERO + MAX_ISOLATION && !(self.inbox.is_empty() && self.is_all_ready()) {
            let input = self.inbox.pop_front().unwrap_or_else(|| {
                self.now = self.node.next_deadline().unwrap_or(Instant::MAX).max(self.now);
                Input::Deadline
            });
            self.take(host, input);
        }
    }

    fn deploy(
        &mut self,
        host: &mut Host,
        stack: StackName,
        services: BTreeMap<ServiceName, Service>,
        policies: BTreeMap<ServiceName, RolloutPolicy>,
    ) {
        let options = Default::default();
        let deploy = Request::Deploy {
            stack,
            services,
            policies,
            waves: None,
            options,
            ack: Ack::Default,
            timeout: MAX_ISOLATION,
        };
        let id = RequestId(self.written.len() as u64);
        self.take(host, Input::Request(id, Requester::default(), Box::new(deploy)));
    }

    fn is_all_ready(&self) -> bool {
        let known = self.node.view().nodes().get(&self.node.view().me());
        known.is_some_and(|known| !known.allocations.is_empty() && known.allocations.values().all(|alloc| alloc.ready))
    }

    fn take(&mut self, host: &mut Host, input: Input) {
        let wall = self.since.plus(self.now.since(Instant::ZERO));
        self.node.handle(self.now, wall, input, &mut self.out);
        for output in std::mem::take(&mut self.out.list) {
            match output {
                Output::Gossip(GossipOutput::Persist { seq, ops }) => {
                    let put = |op| if let PersistOp::Put(record) = op { Some(record) } else { None };
                    self.written.extend(ops.into_iter().filter_map(put));
                    self.inbox.push_back(Input::Gossip(GossipInput::Persisted(seq)));
                }
                Output::Driver(command) => self.drive(host, command),
                Output::Gossip(_)
                | Output::Reply(..)
                | Output::Names(_)
                | Output::Move(_)
                | Output::Copy(_)
                | Output::Notify(_)
                | Output::NetworkChanged
                | Output::Event(_) => {}
            }
        }
    }

    /// Runs a driver command. Every start succeeds and every probe passes, because the replica runs at time 0.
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
    /// Records the processes that a host runs at time 0 in the ground truth.
    fn record_initial_runs(&mut self, no: HostNo) {
        let all = self.hosts[no as usize].processes.all.iter();
        let all: Vec<_> = all.map(|(alloc, process)| (*alloc, process.replica.clone(), process.behaviour)).collect();
        for (alloc, replica, behaviour) in all {
            let version = behaviour.version;
            let reserve = behaviour.reserve;
            let run = Run { host: no, alloc, version, reserve, boot: 1, ready: false, is_exclusive: false };
            self.truth.started(0, &replica, run, false);
            p4_overcommit::check(self, no, &replica);
            self.truth.ready(0, &replica, alloc);
        }
    }
}

/// The state that all agents share.
fn base(hosts: &[Host], held: State) -> Base {
    let alive: Vec<_> = hosts.iter().map(|host| (host.id, generation(host))).collect();
    let wall = hosts.first().map_or(Wall(0), |host| host.clock.wall(0));
    Base::new(held, &alive, wall)
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::check::node_view;
    use crate::scenario::parse;

    const STILL: &str = "name: still\nabout: nothing happens\nhosts: 30\nstart: running\nskew: 300ms\ndrift-ppm: 100\n\
                         services:\n  - {name: web, replicas: 2/host, cpu-milli: 200, memory: 64MiB, ready: 100ms}\n  \
                         - {name: db, replicas: 3, cpu-milli: 1000, memory: 1GiB, start: 2s}\n\
                         settle: 1s\nend: 700s\n";

    #[test]
    fn running_start_needs_no_further_writes() -> Result<(), String> {
        let mut world = World::new(Arc::new(parse("still", STILL)?), Seed(5));
        let root = world.past.as_ref().map(|past| past.base.state().root());
        assert_eq!(world.truth.runs.len(), 63);
        world.run();
        assert_eq!(world.checks.violations, []);
        assert!(world.settled().is_ok());
        for host in &world.hosts {
            let node = host.node.get().ok_or("an agent is gone")?;
            assert_eq!(Some(node_view::state_hash(node)), root, "host {} wrote something", host.no);
            assert_eq!(
                (host.processes.all.len(), host.boot),
                (node.view().nodes().get(&host.id).map_or(0, |known| known.allocations.len()), 1)
            );
        }
        Ok(())
    }

    #[test]
    fn replica_without_room_on_its_volume_home_starts_nowhere() -> Result<(), String> {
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
