//! Invariants under garbage input and random faults.

use super::*;

#[test]
fn garbage_packets_and_frames_change_nothing() {
    let mut world = World::running(3, 14);
    world.put(1, "web", b"v1");
    let mut rng = Seed(99).rng();
    for _ in 0..3_000 {
        let length = usize::try_from(rng.below(80)).unwrap_or(0);
        let mut bytes: Vec<u8> = (0..length).map(|_| rng.next_u64().to_le_bytes()[0]).collect();
        if let [version, flags, ..] = &mut bytes[..] {
            *version = 1;
            *flags &= 7;
        }
        let link = world.gossip(1).links().next().map_or(LinkId(0), |(link, _)| link);
        world.input(Duration::ZERO, 1, GossipInput::Packet { from: node(2), bytes: bytes.clone() });
        world.input(Duration::ZERO, 1, GossipInput::Frame { link, frame: bytes.into() });
    }
    world.run(Duration::from_secs(20));
    assert_eq!(world.roots().len(), 1);
    assert_eq!(world.value(3, "web").as_deref(), Some(&b"v1"[..]));
    assert!(world.gossip(1).unreadable() > 1_000);
    world.assert_settled();
}

#[test]
fn same_seed_gives_same_trace() {
    let run = |seed| {
        let mut world = World::running(5, seed);
        world.put(1, "web", b"v1");
        world.kill(2);
        world.run(Duration::from_secs(10));
        world.trace
    };
    assert_eq!(run(20), run(20));
    assert_ne!(run(20), run(21));
}

#[test]
fn idle_node_sends_at_most_500_bytes_per_second() {
    let mut world = World::running(5, 15);
    let before = world.sent[&1];
    world.run(Duration::from_secs(60));
    let rate = (world.sent[&1] - before) / 60;
    assert!(rate <= 500, "{rate} bytes/s");
}

/// Runs about 90 s of kills, boots, partitions, packet loss and writes, then heals and checks convergence.
fn chaos(seed: u64) {
    let mut world = World::running(6, seed);
    let mut rng = Seed(seed).split("chaos").rng();
    for step in 0..60_u64 {
        let n = u8::try_from(1 + rng.below(6)).unwrap_or(1);
        let runs = world.hosts[&n].gossip.is_some();
        match rng.below(6) {
            0 if runs => world.kill(n),
            0 | 1 if !runs => world.boot(n),
            2 => world.partition(&[n], &[1 + n % 6]),
            3 => world.cut.clear(),
            4 => world.loss = Ratio::percent(u32::try_from(rng.below(30)).unwrap_or(0)),
            _ if runs && world.gossip(n).is_synced() => {
                world.put(n, &alloc::format!("s{}", step % 5), &[n]);
            }
            _ => {}
        }
        world.run(Duration::from_millis(200 + rng.below(3_000)));
    }
    world.cut.clear();
    world.loss = Ratio::ZERO;
    for n in 1..=6 {
        if world.hosts[&n].gossip.is_none() {
            world.boot(n);
        }
    }
    world.run(Duration::from_secs(40));
    world.assert_settled();
    assert_eq!(world.roots().len(), 1, "seed {seed}");
    for host in world.hosts.values() {
        let held = host.gossip.as_ref().expect("it runs").state().snapshot().records().count();
        let is_replicated =
            |bytes: &&Arc<[u8]>| Record::read(bytes).is_ok_and(|record| record.id().kind != Kind::MISSED);
        let kept = host.disk.values().filter(is_replicated).count();
        assert_eq!(kept, held, "seed {seed}: disk and state have the same records");
    }
}

#[test]
fn cluster_converges_after_random_faults() {
    (100..120).for_each(chaos);
}
