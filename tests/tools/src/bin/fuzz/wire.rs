//! Fuzzes wire input. It records the packets, frames, records and joins of real gossip engines, mutates them, and feeds
//! them back.
//!
//! The checked properties:
//!
//! - Nothing panics, and each call does a bounded amount of work.
//! - After the noise, the surviving nodes converge to one state.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dunlin_gossip::contract::{
    Boot, FrameClass, GossipEvent, GossipInput, GossipOutput, GossipOutputs, LinkId, MemberState, PersistOp,
};
use dunlin_gossip::engine::{Gossip, GossipConfig, Timing};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, ClusterId, Generation, NodeId};
use dunlin_gossip::model::{
    Allocation, NodeHeader, NodeName, Refusal, Removal, Requester, RosterEntry, Service, ServiceKey, ServiceName,
    StackManifest, StackName, Token,
};
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_gossip::state::AwayReport;
use dunlin_gossip::state::hours::{Hours, Settled};
use dunlin_gossip::state::walk::Walk;
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{DeclaredVersion, Record, RecordId, Stamp, WireVersion, codec, frame_class};
use dunlin_transport::{JoinToken, is_join_message};

use crate::mutate::mutate;

const NODES: usize = 3;
const EPOCH: u64 = 1_800_000_000_000;
const LATENCY: Duration = Duration::from_millis(1);
/// A call with more outputs than this counts as amplification.
const MAX_OUTPUTS: usize = 20_000;
/// The number of mutated inputs per case.
const NOISE: u64 = 150;
/// The number of sent messages that are kept for mutation.
const CORPUS: usize = 400;

fn node(n: usize) -> NodeId {
    NodeId([u8::try_from(n + 1).unwrap_or(255); 16])
}

fn entry(n: usize) -> Option<Record> {
    let entry = RosterEntry {
        node: node(n),
        name: NodeName::new(&format!("n{n}")).ok()?,
        certificate: vec![1],
        seal_key: [0; 32],
        addresses: Vec::new(),
        admitted_by: None,
        token: None,
        at: Wall(EPOCH),
    };
    let author = Actor { node: node(0), generation: Generation(1) };
    let hlc = Hlc(1 + n as u64);
    Some(Record::write(RecordId::roster(node(n)), Stamp::Fact { author }, hlc, Some(&codec::encode(&entry))))
}

/// A few gossip engines whose packets, frames and commits always arrive after `LATENCY`.
struct Cluster {
    engines: Vec<Option<Gossip>>,
    disks: Vec<BTreeMap<Vec<u8>, Arc<[u8]>>>,
    queue: VecDeque<(Instant, usize, GossipInput)>,
    links: BTreeMap<(usize, LinkId), (usize, LinkId)>,
    numbers: u64,
    now: Instant,
    /// The recorded messages, as (sender, receiver, bytes, is_frame).
    sent: Vec<(usize, usize, Vec<u8>, bool)>,
    failure: Option<String>,
}

impl Cluster {
    fn new(seed: Seed, wires: [WireVersion; NODES]) -> Self {
        let mut cluster = Self {
            engines: (0..NODES).map(|_| None).collect(),
            disks: (0..NODES).map(|_| BTreeMap::new()).collect(),
            queue: VecDeque::new(),
            links: BTreeMap::new(),
            numbers: 0,
            now: Instant::from_millis(1_000),
            sent: Vec::new(),
            failure: None,
        };
        for (n, wire) in wires.into_iter().enumerate() {
            let records = (0..NODES).filter_map(entry).collect();
            let config = GossipConfig {
                me: node(n),
                cluster: ClusterId([9; 16]),
                wire,
                refuses_old_peers: true,
                timing: Timing::default(),
                seeds: Vec::new(),
            };
            let generation = Generation(EPOCH + n as u64);
            let boot = Boot { base: None, records, first: false, generation, alive: Vec::new() };
            let mut out = GossipOutputs::default();
            let gossip = Gossip::new(config, boot, seed.nth(n as u64), cluster.now, cluster.wall(), &mut out);
            cluster.engines[n] = Some(gossip);
            cluster.carry_out(n, out);
        }
        cluster
    }

    fn wall(&self) -> Wall {
        Wall(EPOCH + self.now.as_millis())
    }

    fn act(&mut self, n: usize, act: impl FnOnce(&mut Gossip, Instant, Wall, &mut GossipOutputs)) {
        let now = self.now;
        let wall = self.wall();
        let mut out = GossipOutputs::default();
        let Some(engine) = self.engines.get_mut(n).and_then(Option::as_mut) else { return };
        act(engine, now, wall, &mut out);
        self.carry_out(n, out);
    }

    fn put(&mut self, to: usize, input: GossipInput) {
        self.queue.push_back((self.now + LATENCY, to, input));
    }

    fn note(&mut self, from: usize, to: usize, bytes: &[u8], is_frame: bool) {
        if self.sent.len() < CORPUS {
            self.sent.push((from, to, bytes.to_vec(), is_frame));
        }
    }

    fn carry_out(&mut self, n: usize, out: GossipOutputs) {
        if out.list.len() > MAX_OUTPUTS {
            self.failure = Some(format!("one call of node {n} produced {} outputs", out.list.len()));
        }
        for output in out.list {
            match output {
                GossipOutput::Packet { to, bytes } => {
                    if let Some(to) = (0..NODES).find(|m| node(*m) == to) {
                        self.note(n, to, &bytes, false);
                        self.put(to, GossipInput::Packet { from: node(n), bytes });
                    }
                }
                GossipOutput::Frame { link, frame, .. } => {
                    let size = frame.bytes().len() as u64;
                    if let Some((to, theirs)) = self.links.get(&(n, link)).copied() {
                        self.note(n, to, frame.bytes(), true);
                        self.put(n, GossipInput::Credit { link, bytes: size });
                        self.put(to, GossipInput::Frame { link: theirs, frame: frame.bytes().to_vec().into() });
                    }
                }
                GossipOutput::Dial { peer } => self.dial(n, peer),
                GossipOutput::Hangup { link, .. } => self.hang_up(n, link),
                GossipOutput::Persist { seq, ops } => {
                    for op in ops {
                        match op {
                            PersistOp::Put(put) => {
                                self.disks[n].insert(put.slot(), put.bytes().clone());
                            }
                            PersistOp::Delete { slot } => {
                                self.disks[n].remove(&slot);
                            }
                        }
                    }
                    self.put(n, GossipInput::Persisted(seq));
                }
                // Stop the engine, as the agent would. A real node would then restart.
                GossipOutput::Event(GossipEvent::DiskIsStale { .. } | GossipEvent::Fatal(_)) => self.engines[n] = None,
                GossipOutput::Event(_) => {}
            }
        }
    }

    fn dial(&mut self, n: usize, peer: NodeId) {
        let Some(to) = (0..NODES).find(|m| node(*m) == peer && self.engines[*m].is_some()) else {
            return self.put(n, GossipInput::LinkDown { link: None, peer, reason: "nobody listens".to_owned() });
        };
        self.numbers += 2;
        let mine = LinkId(self.numbers);
        let theirs = LinkId(self.numbers + 1);
        self.links.insert((n, mine), (to, theirs));
        self.links.insert((to, theirs), (n, mine));
        self.put(n, GossipInput::LinkUp { link: mine, peer, inbound: false });
        self.put(to, GossipInput::LinkUp { link: theirs, peer: node(n), inbound: true });
    }

    fn hang_up(&mut self, n: usize, link: LinkId) {
        let Some((to, theirs)) = self.links.remove(&(n, link)) else { return };
        self.links.remove(&(to, theirs));
        let peer = node(n);
        let reason = "closed".to_owned();
        self.put(to, GossipInput::LinkDown { link: Some(theirs), peer, reason });
    }

    /// Advances virtual time by `time` and delivers everything that is due.
    fn run(&mut self, time: Duration) {
        let end = self.now + time;
        let mut steps = 0_u64;
        while self.failure.is_none() {
            let deadlines = self.engines.iter().enumerate();
            let timer = deadlines.filter_map(|(n, e)| Some((e.as_ref()?.next_deadline()?, n))).min();
            let queued = self.queue.front().map(|(at, ..)| *at);
            let (at, n, input) = match (queued, timer) {
                (Some(at), Some((due, n))) if due < at => (due, n, GossipInput::Deadline),
                (Some(_), _) => {
                    let Some(next) = self.queue.pop_front() else { return };
                    next
                }
                (None, Some((due, n))) => (due, n, GossipInput::Deadline),
                (None, None) => return,
            };
            if at > end {
                self.now = end;
                return;
            }
            self.now = self.now.max(at);
            self.act(n, |engine, now, wall, out| engine.handle(now, wall, input, out));
            steps += 1;
            if steps > 300_000 {
                self.failure = Some("the nodes never become idle".to_owned());
            }
        }
    }

    fn roots(&self) -> Vec<u64> {
        let mut roots: Vec<u64> = self.engines.iter().flatten().map(|engine| engine.state().sync_root()).collect();
        roots.dedup();
        roots
    }

    /// True if all running engines see each other alive.
    fn all_see_each_other(&self) -> bool {
        let all = || self.engines.iter().enumerate().filter_map(|(n, engine)| Some((n, engine.as_ref()?)));
        all().all(|(n, engine)| all().all(|(m, _)| n == m || engine.member_state(node(m)) == Some(MemberState::Alive)))
    }
}

/// Writes the records that every case starts with.
fn populate(cluster: &mut Cluster, rng: &mut Rng) {
    cluster.run(Duration::from_secs(3));
    for n in 0..NODES {
        let name = StackName::new("shop").and_then(|stack| {
            Ok(ServiceKey {
                stack,
                service: ServiceName::new(["web", "db", "queue"].get(n).copied().unwrap_or("web"))?,
            })
        });
        let Ok(key) = name else { continue };
        let manifest = StackManifest {
            deployed: Hlc(7),
            services: [(key.service.clone(), Hlc(7))].into(),
            rollouts: BTreeMap::new(),
        };
        let batch = vec![
            (RecordId::stack(&key.stack), Some(codec::encode(&manifest))),
            (RecordId::service(&key), Some(vec![3; usize::try_from(rng.below(300)).unwrap_or(0)])),
        ];
        cluster.act(n, |engine, now, wall, out| drop(engine.write(now, wall, &Requester::new("ann"), batch, out)));
        cluster.act(n, |engine, now, wall, out| {
            let mut records: Vec<_> = engine.declaration().into_iter().map(|(id, p)| (id, Some(p))).collect();
            records.push((RecordId::header(node(n)), Some(vec![1, 2, 3])));
            engine.publish(now, wall, records, out);
        });
        cluster.run(Duration::from_millis(300));
    }
    cluster.run(Duration::from_secs(6));
}

/// Parses the bytes with every decoder.
fn read_as_anything(bytes: &[u8]) -> Result<(), String> {
    let _class: Option<FrameClass> = frame_class(bytes);
    let _joins = is_join_message(bytes);
    let _token = std::str::from_utf8(bytes).map(JoinToken::parse);
    let _walk = codec::decode::<Walk>(bytes);
    let Ok(record) = Record::read(bytes) else { return Ok(()) };
    if record.bytes()[..] != *bytes || record.position() != record.id().hash() || record.slot().is_empty() {
        return Err(format!("{record:?} is not what was read"));
    }
    let _meanings = (record.header(), record.allocation(), record.author(), record.requester().len());
    let _more = (record.read_as::<Service>(), record.read_as::<StackManifest>(), record.read_as::<Token>());
    let _yet = (record.read_as::<RosterEntry>(), record.read_as::<Removal>(), record.read_as::<Refusal>());
    let _other = (record.read_as::<Hours>(), record.read_as::<Settled>(), record.read_as::<AwayReport>());
    let _rest = (record.read_as::<NodeHeader>(), record.read_as::<Allocation>(), record.read_as::<DeclaredVersion>());
    let _coverage = (WireVersion::CURRENT.coverage(&record), WireVersion::NEXT.coverage(&record));
    Ok(())
}

/// A join request and its reply.
fn join_messages() -> [Vec<u8>; 2] {
    let addresses: Vec<std::net::SocketAddr> = vec![([127, 0, 0, 1], 7400).into()];
    let ask = (1_u16, 7_u64, [1_u8; 32], vec![2_u8; 91], [3_u8; 32], "n1".to_owned(), addresses);
    let answer = (0_u32, [4_u8; 16], vec![5_u8; 300], vec![6_u8; 120], vec![vec![7_u8; 90]], vec![8_u8; 400], 3_u32);
    [codec::encode(&ask), codec::encode(&answer)]
}

fn inject_noise(cluster: &mut Cluster, rng: &mut Rng) -> Result<(), String> {
    let sent = std::mem::take(&mut cluster.sent);
    let joins = join_messages();
    for _ in 0..NOISE {
        let Some((from, to, bytes, is_frame)) = rng.pick(&sent).cloned() else { return Ok(()) };
        let other = rng.pick(&sent).map(|(_, _, bytes, _)| bytes.clone()).unwrap_or_default();
        let mut changed = bytes;
        mutate(rng, &mut changed, &other);
        read_as_anything(&changed)?;
        let mut join = rng.pick(&joins).cloned().unwrap_or_default();
        mutate(rng, &mut join, &changed);
        read_as_anything(&join)?;
        if let Some(held) = cluster.disks[to].values().nth(usize::try_from(rng.below(8)).unwrap_or(0)) {
            let mut record = held.to_vec();
            mutate(rng, &mut record, &other);
            read_as_anything(&record)?;
        }
        let over = cluster.links.iter().find(|((n, _), (m, _))| *n == to && *m == from).map(|((_, link), _)| *link);
        match (is_frame, over) {
            (true, Some(link)) => cluster.put(to, GossipInput::Frame { link, frame: changed.into() }),
            (true, None) => {}
            (false, _) => cluster.put(to, GossipInput::Packet { from: node(from), bytes: changed }),
        }
        if rng.below(8) == 0 {
            cluster.run(Duration::from_millis(rng.below(400)));
        }
    }
    Ok(())
}

/// Forms a cluster, feeds it mutations of its own messages, and checks that it converges.
pub(crate) fn case(seed: Seed) -> Result<(), String> {
    let mut rng = seed.split("wire").rng();
    let versions = [WireVersion::CURRENT, WireVersion::NEXT];
    let wires = [(); NODES].map(|()| *rng.pick(&versions).unwrap_or(&WireVersion::CURRENT));
    let mut cluster = Cluster::new(seed, wires);
    populate(&mut cluster, &mut rng);
    if cluster.roots().len() != 1 || !cluster.all_see_each_other() {
        return Err(format!("the cluster did not form: roots {:x?}", cluster.roots()));
    }
    inject_noise(&mut cluster, &mut rng)?;
    cluster.run(Duration::from_secs(120));
    match cluster.failure.take() {
        Some(failure) => Err(failure),
        None if cluster.all_see_each_other() && cluster.roots().len() > 1 => {
            Err(format!("states do not converge after the noise: roots {:x?}", cluster.roots()))
        }
        None => Ok(()),
    }
}
