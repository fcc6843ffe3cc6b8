//! The broadcast tree across whole engines: duplicate deliveries, and repair after an edge fails.

use super::*;
use crate::limits::{MAX_FRAME, MAX_RIDER};
use crate::wire::message::{Head, Hello, chunks, frame, open, record_at, with_records};

const NODES: u8 = 24;

/// Publishes a record too large to be piggybacked on packets, so that only links carry it.
fn publish(world: &mut World, n: u8, number: u64) -> RecordId {
    let mut key = node(n).0.to_vec();
    key.extend_from_slice(&number.to_be_bytes());
    let id = RecordId::new(Class::OneWriter, Kind(900), &key);
    let written = id.clone();
    world.act(n, |gossip, now, wall, out| {
        gossip.publish(now, wall, vec![(written, Some(vec![7; MAX_RIDER + 1]))], out);
    });
    id
}

fn holders(world: &World, id: &RecordId) -> usize {
    (1..=NODES).filter(|n| world.gossip(*n).state().value(id).is_some()).count()
}

/// Counts the records in push frames that are due for delivery by `at`.
fn count_pushed(world: &World, at: Instant) -> usize {
    let count = |event: &Event| {
        let Event::Input(_, _, GossipInput::Frame { frame, .. }) = event else { return 0 };
        let Ok((Head::Push(_), mut at)) = open(frame.bytes(), WireVersion::CURRENT) else { return 0 };
        core::iter::from_fn(|| record_at(frame.bytes(), at).map(|(_, next)| at = next)).count()
    };
    world.queue.range(..=(at, u64::MAX)).map(|(_, event)| count(event)).sum()
}

/// Runs for `time` and counts the pushed records that are delivered.
fn run_and_count(world: &mut World, time: Duration) -> usize {
    let end = world.now + time;
    let mut records = 0;
    while let Some((&(at, _), _)) = world.queue.first_key_value()
        && at <= end
    {
        records += count_pushed(world, at);
        world.run(at.since(world.now));
    }
    world.run(end.since(world.now));
    records
}

/// Lets each node publish in turn. Returns the deliveries per record and node in percent, and whether every record
/// reached all nodes within 400 ms.
fn round(world: &mut World, rounds: u64, number: u64) -> (usize, bool) {
    let mut deliveries = 0;
    let mut complete = true;
    for turn in 0..rounds {
        for n in 1..=NODES {
            let id = publish(world, n, number + turn);
            deliveries += run_and_count(world, Duration::from_millis(400));
            complete &= holders(world, &id) == usize::from(NODES);
        }
    }
    let wanted = usize::try_from(rounds).expect("few") * usize::from(NODES) * usize::from(NODES - 1);
    (deliveries * 100 / wanted, complete)
}

fn pruned_world(seed: u64) -> World {
    let mut world = World::running(NODES, seed);
    let (_, complete) = round(&mut world, 6, 0);
    assert!(complete);
    world
}

#[test]
fn record_arrives_about_once_per_node() {
    for seed in 0..2 {
        let mut world = World::running(NODES, 900 + seed);
        let (before, complete) = round(&mut world, 1, 0);
        assert!(complete);
        let (_, complete) = round(&mut world, 5, 1);
        assert!(complete);
        let (after, complete) = round(&mut world, 2, 6);
        assert!(complete, "each record came to all within 400 ms");
        assert!((100..200).contains(&after), "{after} %, initially {before} %");
    }
}

#[test]
fn record_is_grafted_when_eager_links_fail() {
    let mut cut_off = 0;
    for seed in 0..3 {
        let mut world = pruned_world(910 + seed);
        // Pick a node with a lazy link and cut it off from all its eager peers. The links still appear to be up.
        let spare = |n: &u8| {
            let gossip = world.gossip(*n);
            let (lazy, eager): (Vec<_>, Vec<_>) = gossip.links().partition(|(link, _)| gossip.tree.is_lazy(*link));
            (!lazy.is_empty()).then(|| (*n, eager.into_iter().map(|(_, peer)| peer.0[0]).collect::<Vec<u8>>()))
        };
        let Some((lonely, eager)) = (1..=NODES).find_map(|n| spare(&n)) else { continue };
        world.partition(&[lonely], &eager);
        let writer = (1..=NODES).find(|n| *n != lonely && !eager.contains(n)).expect("somebody else");
        cut_off += 1;
        // Stay below the two seconds after which differing root hashes start a sync.
        let id = publish(&mut world, writer, 1_000);
        world.run(Duration::from_secs(1));
        assert_eq!(holders(&world, &id), usize::from(NODES), "seed {seed}");
        let id = publish(&mut world, writer, 1_001);
        world.run(Duration::from_millis(300));
        assert_eq!(holders(&world, &id), usize::from(NODES), "seed {seed}: the edge is eager now");
        let id = publish(&mut world, lonely, 1_002);
        world.run(Duration::from_millis(300));
        assert_eq!(holders(&world, &id), usize::from(NODES), "seed {seed}: the edge is eager at both ends");
    }
    assert!(cut_off > 0);
}

#[test]
fn small_cluster_has_no_lazy_links() {
    let mut world = World::running(8, 920);
    for number in 0..100 {
        let n = u8::try_from(number % 8 + 1).expect("small");
        publish(&mut world, n, number);
        world.run(Duration::from_millis(100));
    }
    let lazy = |n| world.gossip(n).links().filter(|(link, _)| world.gossip(n).tree.is_lazy(*link)).count();
    assert_eq!((1..=8).map(lazy).sum::<usize>(), 0);
}

#[test]
fn awaited_write_is_acknowledged_by_every_neighbour() {
    let mut world = pruned_world(930);
    let hlc = world.put(5, "web", b"v1");
    world.run(Duration::from_millis(400));
    assert!((1..=NODES).all(|n| world.value(n, "web").is_some()));
    let gossip = world.gossip(5);
    assert!(gossip.links().any(|(link, _)| gossip.tree.is_lazy(link)));
    for (_, by) in gossip.links() {
        assert!(world.has_event(5, |event| *event == GossipEvent::Stored { hlc, by }), "{by:?}");
    }
}

/// The peers whose links node `n` dialled.
fn dialled_peers(world: &World, n: u8) -> BTreeSet<NodeId> {
    let dialled = world.gossip(n).links.greeted().filter(|(_, link)| !link.inbound);
    dialled.map(|(_, link)| link.peer).collect()
}

#[test]
fn links_rotate_and_the_ring_stays_intact() {
    let mut world = World::new(NODES, 940);
    world.timing.hours_period = Duration::from_secs(60);
    (1..=NODES).for_each(|n| world.boot(n));
    world.run(Duration::from_secs(12));
    let before: Vec<_> = (1..=NODES).map(|n| dialled_peers(&world, n)).collect();
    world.run(Duration::from_secs(150));
    let exchanged = (1..=NODES).zip(&before).filter(|(n, before)| dialled_peers(&world, *n) != **before).count();
    assert!(exchanged > usize::from(NODES) / 2, "{exchanged} have other neighbours");
    for n in 1..=NODES {
        assert!(dialled_peers(&world, n).len() <= upkeep::OUTGOING, "{n} has a link too many");
        let successor = node(n % NODES + 1);
        assert!(world.gossip(n).links().any(|(_, peer)| peer == successor), "{n} has lost its successor");
    }
}

#[test]
fn writer_awaiting_all_nodes_does_not_become_tree_hub() {
    let mut world = pruned_world(930);
    let eager = |world: &World| {
        let gossip = world.gossip(3);
        gossip.links().filter(|(link, _)| !gossip.tree.is_lazy(*link)).count()
    };
    let before = eager(&world);
    world.act(3, |gossip, now, _, _| gossip.await_copies(now, usize::from(NODES) - 1, None));
    world.run(Duration::from_secs(1));
    assert_eq!(world.gossip(3).links().count(), usize::from(NODES) - 1);
    let meanwhile = eager(&world);
    assert!(meanwhile <= before + 1, "{before} links were eager, and {meanwhile} are");
    round(&mut world, 2, 6);
    world.act(3, |gossip, now, _, _| gossip.await_copies(now, 0, None));
    world.run(Duration::from_secs(1));
    assert!(dialled_peers(&world, 3).len() <= upkeep::OUTGOING);
    let id = publish(&mut world, 20, 8);
    world.run(Duration::from_millis(400));
    assert_eq!(holders(&world, &id), usize::from(NODES), "the tree is whole without those links");
}

/// Creates one engine that considers all other members alive, and returns its first outputs.
fn single_engine(members: u8) -> (Gossip, Vec<GossipOutput>) {
    let config = GossipConfig {
        me: node(1),
        cluster: ClusterId([9; 16]),
        wire: WireVersion::CURRENT,
        refuses_old_peers: true,
        timing: Timing::default(),
        seeds: Vec::new(),
    };
    let records = (1..=members).map(fact).collect();
    let alive = (2..=members).map(|n| (node(n), Generation(1))).collect();
    let boot = Boot { base: None, records, first: false, generation: Generation(2), alive };
    let mut out = GossipOutputs::default();
    let gossip = Gossip::new(config, boot, Seed(950), Instant::from_millis(1), Wall(EPOCH), &mut out);
    (gossip, out.list)
}

fn deliver(gossip: &mut Gossip, now: Instant, input: GossipInput) -> Vec<GossipOutput> {
    let mut out = GossipOutputs::default();
    gossip.handle(now, Wall(EPOCH + now.as_millis()), input, &mut out);
    out.list
}

/// Brings up a link and delivers a hello from a peer that has the same state and knows no other member.
fn connect(gossip: &mut Gossip, now: Instant, link: LinkId, peer: NodeId, inbound: bool) -> Vec<GossipOutput> {
    let mut out = deliver(gossip, now, GossipInput::LinkUp { link, peer, inbound });
    let hello = Hello {
        generation: Generation(1),
        known: None,
        root: gossip.state().sync_root(),
        synced: true,
        empty: false,
        members: 1,
        admission: None,
    };
    out.extend(deliver(gossip, now, GossipInput::Frame { link, frame: frame(Head::Hello(hello)) }));
    out
}

#[test]
fn acknowledgement_links_are_dialled_in_batches_and_start_lazy() {
    let dials = |out: &[GossipOutput]| -> Vec<NodeId> {
        let peer = |output: &GossipOutput| if let GossipOutput::Dial { peer } = output { Some(*peer) } else { None };
        out.iter().filter_map(peer).collect()
    };
    let (mut gossip, out) = single_engine(200);
    let mut wanted = dials(&out);
    let now = Instant::from_millis(10);
    gossip.await_copies(now, 150, None);
    wanted.extend(dials(&deliver(&mut gossip, now, GossipInput::Deadline)));
    assert_eq!(wanted.len(), upkeep::OUTGOING + upkeep::ACK_DIAL_BATCH);
    let mut out = Vec::new();
    for (link, peer) in (1..).map(LinkId).zip(wanted.into_iter().take(20)) {
        out.extend(connect(&mut gossip, now, link, peer, false));
    }
    assert!(dials(&out).is_empty(), "a hello starts no batch of dials");
    let is_list = |output: &&GossipOutput| match output {
        GossipOutput::Frame { frame, .. } => {
            frame.decoded().is_some_and(|decoded| matches!(decoded.head, Head::Members(_)))
        }
        _ => false,
    };
    let lists = out.iter().filter(is_list).count();
    let lazy = gossip.links().filter(|(link, _)| gossip.tree.is_lazy(*link)).count();
    assert_eq!((lists, lazy), (upkeep::OUTGOING, 20 - upkeep::OUTGOING));
    let next = now + upkeep::ACK_DIAL_PAUSE;
    assert!(gossip.next_deadline().is_some_and(|at| at <= next));
    assert_eq!(dials(&deliver(&mut gossip, next, GossipInput::Deadline)).len(), upkeep::ACK_DIAL_BATCH);
}

#[test]
fn late_digest_during_a_burst_triggers_no_graft() {
    let (mut gossip, _) = single_engine(9);
    let mut now = Instant::from_millis(10);
    let eager = LinkId(1);
    let late = LinkId(2);
    connect(&mut gossip, now, eager, node(2), true);
    connect(&mut gossip, now, late, node(3), true);
    deliver(&mut gossip, now, GossipInput::Frame { link: late, frame: frame(Head::Prune) });
    assert!(gossip.tree.is_lazy(late));
    let record = |number: u64| {
        let id = RecordId::new(Class::OneWriter, Kind(900), &[&node(2).0[..], &number.to_be_bytes()].concat());
        let stamp = crate::wire::Stamp::Sequence { generation: Generation(1), sequence: number };
        Record::write(id, stamp, Hlc::from_wall(Wall(EPOCH)), Some(&[]))
    };
    let storm: Vec<Record> = (1..=9_000).map(record).collect();
    let first = storm.iter().take(100).map(Record::hash).collect();
    for run in chunks(storm, MAX_FRAME) {
        deliver(&mut gossip, now, GossipInput::Frame { link: eager, frame: with_records(Head::Push(None), run) });
    }
    deliver(&mut gossip, now, GossipInput::Frame { link: late, frame: frame(Head::Digest(first)) });
    let end = now + Duration::from_millis(1_500);
    while let Some(at) = gossip.next_deadline().filter(|at| *at <= end) {
        now = now.max(at);
        deliver(&mut gossip, now, GossipInput::Deadline);
    }
    assert!(gossip.tree.is_lazy(late), "no graft was sent");
}
