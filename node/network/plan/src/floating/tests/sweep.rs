//! Random faults from many seeds, with checks against the simulated truth.

use dunlin_gossip::hash::mix;

use super::routed::routed_world;
use super::world::{PlantedBug, World};

const SEEDS: u64 = 150;
const FAULTS: u64 = 25;

/// Applies random faults and repairs, and leaves the last ones in place.
fn disturb(world: &mut World, seed: u64) {
    for step in 0..FAULTS {
        let draw = |what: u64, limit: u64| mix(mix(seed, step), what) % limit;
        // Half of the faults hit an owner.
        let any = draw(0, world.hosts.len() as u64) as usize;
        let n = world.holders().first().copied().filter(|_| draw(1, 2) == 0).unwrap_or(any);
        let host = &mut world.hosts[n];
        match draw(2, 10) {
            0 => host.is_off ^= true,
            1 => host.lacks_agent ^= true,
            2 => host.is_stalled ^= true,
            3 => host.is_drained ^= true,
            4 => host.is_excluded ^= true,
            5 => host.has_broken_tunnel ^= true,
            6 => world.plug(n, draw(3, 2) as usize),
            _ => repair(world, any),
        }
        world.run_ms([50, 400, 2_000, 8_000][draw(4, 4) as usize]);
    }
}

fn repair(world: &mut World, n: usize) {
    let host = &mut world.hosts[n];
    host.is_off = false;
    host.lacks_agent = false;
    host.is_stalled = false;
    host.has_broken_tunnel = false;
    world.plug(n, 0);
}

/// Lets the world settle, and checks the owners of each segment.
fn check_settled(world: &mut World, millis: u64) {
    world.run_ms(millis);
    let changes = world.changes.len();
    world.run_ms(10_000);
    let mut found = Vec::new();
    if world.changes.len() > changes {
        found.push(format!("the address still moves: {:?}", &world.changes[changes..]));
    }
    for segment in [0, 1] {
        let is_here = |n: &usize| world.hosts[*n].segment == segment;
        let holders: Vec<usize> = world.holders().into_iter().filter(is_here).collect();
        let is_candidate = |n: &usize| is_here(n) && world.runs(*n) && !world.hosts[*n].is_excluded;
        let candidates: Vec<usize> = (0..world.hosts.len()).filter(is_candidate).collect();
        // A single host on the segment without a router cannot tell that it is on a wire.
        let needs_owner = candidates.len() > segment;
        if holders.len() > 1 || (needs_owner && holders.is_empty()) || !holders.iter().all(is_candidate) {
            found.push(format!("segment {segment} has the owners {holders:?} and the candidates {candidates:?}"));
        }
        let is_fit = |n: &usize| !world.hosts[*n].is_drained && !world.hosts[*n].has_broken_tunnel;
        let has_drained_owner =
            holders.iter().any(|n| world.hosts[*n].is_drained && !world.hosts[*n].has_broken_tunnel);
        if has_drained_owner && candidates.iter().any(is_fit) {
            found.push(format!("the drained {holders:?} keeps the address"));
        }
    }
    world.violations.extend(found);
}

/// Returns the violations of one seed.
fn run(mut world: World, seed: u64) -> Vec<String> {
    let settle_ms = if world.options.is_routed { 150_000 } else { 45_000 };
    disturb(&mut world, seed);
    check_settled(&mut world, settle_ms);
    for n in 0..world.hosts.len() {
        repair(&mut world, n);
    }
    check_settled(&mut world, settle_ms);
    if let [owner] = world.holders()[..]
        && world.options.is_routed
        && world.hook_runs.last() != Some(&owner)
    {
        world.violations.push(format!("{owner} is the owner, but the hooks ran on {:?}", world.hook_runs));
    }
    world.violations
}

fn count_hosts(seed: u64) -> usize {
    [2, 3, 4, 7][(seed % 4) as usize]
}

#[test]
fn each_wire_ends_with_one_fit_owner_and_no_live_owner_is_robbed() {
    for seed in 0..SEEDS {
        assert_eq!(run(World::new(count_hosts(seed), seed), seed), [""; 0], "seed {seed}");
    }
}

#[test]
fn routed_address_ends_with_one_owner_whose_hook_ran_last() {
    for seed in 0..SEEDS {
        assert_eq!(run(routed_world(count_hosts(seed), seed), seed), [""; 0], "seed {seed}");
    }
}

#[test]
fn checks_find_planted_bugs() {
    for (bug, finding) in [
        (PlantedBug::LosesAnswers, "from the live owner"),
        (PlantedBug::LosesOffers, "keeps the address"),
        (PlantedBug::KeepsReleased, "has the owners"),
    ] {
        let finds = |seed| {
            let mut world = World::new(count_hosts(seed), seed);
            world.bug = Some(bug);
            run(world, seed).iter().any(|violation| violation.contains(finding))
        };
        assert!((0..SEEDS).any(finds), "{bug:?}");
    }
}
