//! Measures the cost of replicated state and prints two tables:
//! `cargo run --release -p dunlin-gossip --example exchange`.
//!
//! The first table shows memory: the growth of the heap per record, minus the record's own bytes. It includes the
//! allocator's overhead. A separate column shows the decoded payloads that agents cache because they read them often.
//!
//! The second table shows a sync over an established link. Each side has 100,000 allocation records, of which 10
//! differ. The bytes are those of the frames. The time is the CPU time of both sides, including encoding, decoding and
//! merging.
//!
//! All figures except the time are deterministic. `--as-saved` prints only those, and CI compares them with
//! `exchange.txt` beside this file. After an intended change, regenerate it:
//! `cargo run --release -p dunlin-gossip --example exchange -- --as-saved > gossip/core/examples/exchange.txt`.

#![allow(clippy::print_stdout, clippy::disallowed_methods, reason = "a benchmark prints and reads the clock")]

use std::alloc::{GlobalAlloc, Layout, System};
use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, Generation, NodeId};
use dunlin_gossip::model::{
    AllocId, Allocation, DriverKind, Endpoint, Epoch, NodeHeader, NodeName, Phase, Platform, Protocol, PublishedPort,
    Reach, ReplicaKey, Resources, RevisionId, RosterEntry, ServiceKey, ServiceName, Slot, StackName,
};
use dunlin_gossip::state::State;
use dunlin_gossip::state::walk::{self, Walk};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Kind, Record, RecordId, Stamp, codec};

const RECORDS: u32 = 100_000;
const NODES: u32 = 1_000;
const DIFFERENT: u32 = 10;
const RUNS: u32 = 20;
const MEMBERS: u32 = 10_000;
/// A frame's version and the length of its head.
const PREFIX: usize = 5;
const EPOCH: u64 = 1_800_000_000_000;

fn node(n: u32) -> NodeId {
    let seed = hash64(&n.to_be_bytes());
    NodeId(((u128::from(seed) << 64) | u128::from(mix(seed, 1))).to_be_bytes())
}

/// Builds an allocation record as its owner would write it, with this sequence number.
fn allocation(n: u32, sequence: u64) -> Record {
    let owner = node(n % NODES);
    let service = ServiceKey {
        stack: StackName::new("shop").expect("a name"),
        service: ServiceName::new(&format!("s{}", n % 100)).expect("a name"),
    };
    let replica = ReplicaKey { service, slot: Slot::Number(n / 100 + 1) };
    let port = PublishedPort {
        name: "http".to_owned(),
        protocol: Protocol::Tcp,
        inner: 8_080,
        outer: u16::try_from(20_000 + n % 10_000).unwrap_or(1),
        reach: Reach::Cluster,
    };
    let epoch = Epoch(Hlc::from_wall(Wall(EPOCH)).0 + u64::from(n));
    let id = RecordId::allocation(owner, AllocId::of(&replica, epoch, owner));
    let value = Allocation {
        reservation: Resources { cpu_milli: 100, memory_bytes: 64 << 20 },
        ports: vec![port.clone()],
        ready_once: true,
        phase: Phase::Healthy,
        ready: true,
        endpoint: Some(Endpoint { instance: None, node: IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1)), ports: vec![port] }),
        restarts: 0,
        since: Wall(EPOCH),
        ..Allocation::pending(replica, RevisionId(mix(1, 2)), epoch)
    };
    let stamp = Stamp::Sequence { generation: Generation(EPOCH), sequence };
    Record::write(id, stamp, Hlc::from_wall(Wall(EPOCH + sequence)), Some(&codec::encode(&value)))
}

fn state(me: u32, records: &[Record]) -> State {
    let mut state = State::new(Actor { node: node(me), generation: Generation(EPOCH) });
    // Parse each record from its own copy of the bytes, as a node does.
    for record in records {
        let read = Record::read(record.bytes()).expect("its own bytes");
        state.merge(read, Wall(EPOCH));
    }
    state
}

/// Syncs two states. Returns the bytes on the wire, the number of frames, and the time that both sides spent.
fn sync(mine: &mut State, theirs: &mut State) -> (usize, usize, Duration) {
    let mut bytes = 0;
    let mut frames = 1;
    let begun = Instant::now();
    let mut messages = vec![walk::start(mine)];
    bytes += PREFIX + 1 + codec::encode(&messages).len();
    let mut at_theirs = true;
    while !messages.is_empty() {
        let holder = if at_theirs { &*theirs } else { &*mine };
        let mut answers = Vec::new();
        let mut push = Vec::new();
        for message in messages {
            let reply = walk::step(holder, &message, usize::MAX, &|_| false);
            answers.extend(reply.messages);
            push.extend(reply.push);
        }
        let wire = codec::encode(&answers);
        bytes += PREFIX + 1 + wire.len();
        frames += 1;
        messages = codec::decode::<Vec<Walk>>(&wire).expect("its own bytes");
        if !push.is_empty() {
            bytes += PREFIX + 2 + push.iter().map(|record| record.bytes().len() + 4).sum::<usize>();
            frames += 1;
        }
        let other = if at_theirs { &mut *mine } else { &mut *theirs };
        for record in push {
            other.merge(Record::read(record.bytes()).expect("its own bytes"), Wall(EPOCH));
        }
        at_theirs = !at_theirs;
    }
    (bytes, frames, begun.elapsed())
}

/// Wraps the system allocator and counts the heap bytes in use. This is more exact than the process's page count.
struct CountingAllocator;

static HEAP_BYTES: AtomicUsize = AtomicUsize::new(0);

/// The heap bytes that glibc uses for an allocation: its size plus 8, rounded up to a multiple of 16, and at least 32.
fn heap_size(layout: Layout) -> usize {
    (layout.size() + 8).next_multiple_of(16).max(32)
}

// SAFETY: every call is forwarded to the system allocator, and counting does not allocate.
unsafe impl GlobalAlloc for CountingAllocator {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        HEAP_BYTES.fetch_add(heap_size(layout), Ordering::Relaxed);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, place: *mut u8, layout: Layout) {
        HEAP_BYTES.fetch_sub(heap_size(layout), Ordering::Relaxed);
        // SAFETY: the caller upholds the contract of `GlobalAlloc::dealloc`, and `alloc` got the pointer from `System`.
        unsafe { System.dealloc(place, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: CountingAllocator = CountingAllocator;

fn member(n: u32) -> [Record; 2] {
    let name = NodeName::new(&format!("host-{n:05}")).expect("a name");
    let address = SocketAddr::new(IpAddr::V4(Ipv4Addr::from(0x0a00_0000 + n)), 7_400);
    let header = NodeHeader {
        addresses: vec![address],
        service_address: address.ip(),
        labels: BTreeMap::from([("zone".to_owned(), "a".to_owned())]).into(),
        allocatable: Resources { cpu_milli: 16_000, memory_bytes: 64 << 30 },
        drivers: vec![DriverKind::Exec, DriverKind::Docker],
        platform: Platform { os: "linux".to_owned(), arch: "amd64".to_owned() },
        version: "0.1.0".to_owned(),
        certificate: Default::default(),
        ..NodeHeader::named(name.clone())
    };
    let entry = RosterEntry {
        node: node(n),
        name,
        certificate: vec![7; 450],
        seal_key: [7; 32],
        addresses: vec![address],
        admitted_by: Some(node(0)),
        token: None,
        at: Wall(EPOCH),
    };
    let hlc = Hlc::from_wall(Wall(EPOCH));
    let generation = Generation(EPOCH);
    let author = Actor { node: node(0), generation };
    [
        Record::write(
            RecordId::header(node(n)),
            Stamp::Sequence { generation, sequence: 1 },
            hlc,
            Some(&codec::encode(&header)),
        ),
        Record::write(RecordId::roster(node(n)), Stamp::Fact { author }, hlc, Some(&codec::encode(&entry))),
    ]
}

/// Merges the records of `items` items and measures the bytes per item: the records themselves, the overhead in memory,
/// and the payloads that agents decode and cache.
fn measure_memory(items: u32, make: impl Fn(u32) -> Vec<Record>) -> [usize; 3] {
    let before = HEAP_BYTES.load(Ordering::Relaxed);
    let mut state = State::new(Actor { node: node(u32::MAX), generation: Generation(EPOCH) });
    let mut payload = 0;
    for n in 0..items {
        for record in make(n) {
            payload += record.bytes().len();
            state.merge(Record::read(record.bytes()).expect("its own bytes"), Wall(EPOCH));
        }
    }
    let all = HEAP_BYTES.load(Ordering::Relaxed).saturating_sub(before);
    for record in state.snapshot().records() {
        match record.id().kind {
            Kind::HEADER => assert!(record.header().is_some(), "a header"),
            Kind::ALLOCATION => assert!(record.allocation().is_some(), "an allocation"),
            _ => {}
        }
    }
    let decoded = HEAP_BYTES.load(Ordering::Relaxed).saturating_sub(before + all);
    [payload, all.saturating_sub(payload), decoded].map(|bytes| bytes / usize::try_from(items).unwrap_or(1))
}

fn main() {
    let prints_time = std::env::args().all(|word| word != "--as-saved");
    println!("| in memory | bytes of its records | beyond them | goal | decoded besides |\n|---|---|---|---|---|");
    let [payload, beyond, decoded] = measure_memory(RECORDS, |n| vec![allocation(n, 1)]);
    println!("| a replica's record, of {RECORDS} | {payload} | {beyond} | 200 | {decoded} |");
    let [payload, beyond, decoded] = measure_memory(MEMBERS, |n| member(n).into());
    println!("| a member's header and roster entry, of {MEMBERS} | {payload} | {beyond} | 500 | {decoded} |");

    let records: Vec<Record> = (0..RECORDS).map(|n| allocation(n, 1)).collect();
    let mut mine = state(NODES + 1, &records);
    let base = state(NODES + 2, &records);
    let mut bytes = 0;
    let mut frames = 0;
    let mut times = Vec::new();
    for run in 0..RUNS {
        let mut theirs = base.clone();
        // Half of the differing records are newer on one side, half on the other.
        for n in 0..DIFFERENT {
            let changed = allocation(n * 9_973 + run * 31, u64::from(run) + 2);
            let newer = if n % 2 == 0 { &mut theirs } else { &mut mine };
            newer.merge(changed, Wall(EPOCH));
        }
        let differ = mine.sync_root() != theirs.sync_root();
        let (one_bytes, one_frames, time) = sync(&mut mine, &mut theirs);
        assert!(
            differ && mine.sync_root() == theirs.sync_root(),
            "the states must differ before the sync and match after it"
        );
        // Reset this side for the next run.
        mine = clone_state(&base, NODES + 1);
        bytes = bytes.max(one_bytes);
        frames = frames.max(one_frames);
        times.push(time);
    }
    times.sort_unstable();
    let median = times[times.len() / 2];
    println!("\n| {RECORDS} records, {DIFFERENT} differ | | goal |\n|---|---|---|");
    println!("| on the wire, the most of {RUNS} runs | {bytes} bytes in {frames} frames | 8,192 |");
    if prints_time {
        println!("| computed by both sides, the median | {:.3} ms | 0.5 |", median.as_secs_f64() * 1_000.0);
    }
}

fn clone_state(base: &State, me: u32) -> State {
    base.held_by(Actor { node: node(me), generation: Generation(EPOCH) })
}
