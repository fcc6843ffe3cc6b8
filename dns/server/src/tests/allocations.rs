//! Counts the heap allocations per answer. The quick path makes none, and looking up one replica takes no more among a
//! thousand than among ten.

use std::alloc::{GlobalAlloc, Layout, System};
use std::assert_matches;
use std::cell::Cell;
use std::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Protocol, PublishedPort, Reach, RevisionId, ServiceKey, ServiceName, Slot, StackName};
use dunlin_gossip::rng::Seed;
use dunlin_names::{Answer, Fqdn, Instance, MAX_PAYLOAD, NameChange, QueryType, ServiceInfo, Zone};

/// Wraps the system allocator and counts per thread, because tests run in parallel.
struct Counting;

thread_local! {
    static COUNT: Cell<usize> = const { Cell::new(0) };
}

// SAFETY: the system allocator does all the work. The thread-local cell has no destructor, so it never allocates.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        COUNT.with(|count| count.set(count.get() + 1));
        // SAFETY: the caller upholds the contract of `GlobalAlloc::alloc`.
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        // SAFETY: the caller passes a block from `alloc`, which came from the system allocator.
        unsafe { System.dealloc(pointer, layout) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Runs `work` and returns its result and the number of allocations it made.
fn counted<T>(work: impl FnOnce() -> T) -> (T, usize) {
    let before = COUNT.with(Cell::get);
    let result = work();
    (result, COUNT.with(Cell::get) - before)
}

fn zone(instances: u32) -> Zone {
    let port =
        PublishedPort { name: "http".into(), protocol: Protocol::Tcp, inner: 80, outer: 80, reach: Reach::Cluster };
    let instance = |n: u32| Instance {
        slot: Slot::Number(n),
        node: NodeId([1; 16]),
        is_suspect: false,
        revision: RevisionId(1),
        address: IpAddr::V4((0x0a00_0000 + n).into()),
        second: None,
        ports: vec![port.clone()],
    };
    let service = ServiceKey { stack: StackName::new("shop").unwrap(), service: ServiceName::new("web").unwrap() };
    let mut zone = Zone::new("dunlin.internal", "c", 1);
    let instances = (1..=instances).map(instance).collect();
    zone.apply(&NameChange::Service { about: ServiceInfo::default(), service, instances });
    zone
}

/// A query for `web.shop`, with or without an OPT record.
fn question(kind: u8, has_edns: bool) -> Vec<u8> {
    let mut bytes = vec![1, 2, 1, 0, 0, 1, 0, 0, 0, 0, 0, u8::from(has_edns)];
    bytes.extend_from_slice(b"\x03Web\x04shop\x06dunlin\x08internal\0\0");
    bytes.extend_from_slice(&[kind, 0, 1]);
    if has_edns {
        bytes.extend_from_slice(&[0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 0]);
    }
    bytes
}

#[test]
fn quick_path_makes_no_allocations() {
    let mut rng = Seed(1).rng();
    let mut buffer = [0; MAX_PAYLOAD as usize];
    // The addresses of 1,000 instances do not fit into a datagram.
    for (instances, zone) in [20, 1_000].map(|instances| (instances, zone(instances))) {
        // A queries find records, and AAAA queries find none.
        for (kind, has_edns) in [(1, false), (1, true), (28, false), (28, true)] {
            let question = question(kind, has_edns);
            let (quick, allocations) = counted(|| zone.quick(&question, false, true, &mut rng, &mut buffer));
            assert_eq!((quick.is_some(), allocations), (true, 0), "{instances}, type {kind}, EDNS {has_edns}");
        }
    }
    assert_eq!(counted(|| std::hint::black_box(vec![1_u8])).1, 1, "the counter works");
}

#[test]
fn replica_lookup_allocations_do_not_grow_with_the_service() {
    let cost = |instances| {
        let zone = zone(instances);
        let name = Fqdn::parse("7.web.shop.dunlin.internal");
        let mut rng = Seed(1).rng();
        let (answer, allocations) = counted(|| zone.answer(&name, QueryType::A, &mut rng));
        assert_matches!(answer, Answer::Found { answers, .. } if answers.len() == 1);
        allocations
    };
    assert_eq!(cost(1_000), cost(10));
}
