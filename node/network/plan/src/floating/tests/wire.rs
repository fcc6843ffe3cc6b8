//! The rules of an address that ARP moves, one story each.

use dunlin_gossip::model::FloatingStatus;
use dunlin_gossip::time::Duration;

use super::world::{ADDRESS, FOREIGN, PRINTER, ROUTER, World};
use crate::floating::{Change, Frame, FrameKind, Input, ReleaseReason, TakeReason};

/// A settled world, its owner, and the other hosts in their order.
fn settled(mut world: World) -> (World, usize, Vec<usize>) {
    let mut order = world.settle();
    let [owner] = world.holders()[..] else { panic!("{:?}", world.holders()) };
    order.retain(|n| *n != owner);
    (world, owner, order)
}

#[test]
fn next_candidate_takes_over_within_600_ms_of_a_power_cut() {
    for (hosts, seed) in [2, 3, 9].into_iter().flat_map(|hosts| (0..10).map(move |seed| (hosts, seed))) {
        let (mut world, owner, next) = settled(World::new(hosts, seed));
        world.run_ms(seed * 10);
        world.hosts[owner].is_off = true;
        world.run_ms(60_000);
        assert_eq!(world.changes, [(next[0], Change::Taken(TakeReason::OwnerIsSilent))]);
        assert!(world.outage <= Duration::from_millis(600), "{:?}", world.outage);
        assert_eq!(world.flows_forgotten.last(), Some(&(next[0], [10, 176, owner as u8, 1].into())));
    }
}

#[test]
fn returning_host_does_not_take_the_address_back() {
    for hosts in [2, 3] {
        let (mut world, owner, next) = settled(World::new(hosts, 1));
        world.hosts[owner].is_off = true;
        world.run_ms(20_000);
        world.hosts[owner].is_off = false;
        world.run_ms(20_000);
        assert_eq!(world.changes, [(next[0], Change::Taken(TakeReason::OwnerIsSilent))]);
    }
}

#[test]
fn later_candidate_takes_over_without_membership_if_all_watchers_die_with_the_owner() {
    let (mut world, owner, next) = settled(World::new(200, 1));
    world.has_frozen_views = true;
    for n in [owner, next[0], next[1], next[2]] {
        world.hosts[n].is_off = true;
    }
    world.run_ms(6_000);
    assert_eq!(world.changes, [(next[3], Change::Taken(TakeReason::OwnerIsSilent))]);
}

#[test]
fn frames_do_not_grow_with_the_cluster() {
    let (mut world, ..) = settled(World::new(200, 1));
    world.run_ms(10_000);
    assert!(world.frames <= 320, "{}", world.frames);
}

#[test]
fn address_stays_while_its_agent_restarts_or_stalls() {
    let (mut world, owner, _) = settled(World::new(5, 1));
    for is_stall in [false, true] {
        world.hosts[owner].is_stalled = is_stall;
        world.hosts[owner].lacks_agent = !is_stall;
        world.run_ms(20_000);
        world.hosts[owner].is_stalled = false;
        world.hosts[owner].lacks_agent = false;
        world.run_ms(40_000);
    }
    assert_eq!(world.changes, []);
    assert_eq!(world.outage, Duration::ZERO);
}

#[test]
fn owner_that_stalls_beyond_the_lifetime_leaves_the_address_to_its_successor() {
    let (mut world, owner, next) = settled(World::new(3, 1));
    world.hosts[owner].is_stalled = true;
    world.run_ms(40_000);
    world.hosts[owner].is_stalled = false;
    world.run_ms(10_000);
    assert_eq!(world.holders(), [next[0]]);
    assert_eq!(world.changes[1..], [(owner, Change::Released(ReleaseReason::Expired))]);
}

#[test]
fn stalling_watcher_accuses_nobody() {
    let (mut world, _, next) = settled(World::new(2, 1));
    for _ in 0..20 {
        world.hosts[next[0]].is_stalled = true;
        world.run_ms(900);
        world.hosts[next[0]].is_stalled = false;
        world.run_ms(10);
    }
    assert_eq!(world.changes, []);
}

#[test]
fn unplugged_watcher_takes_nothing() {
    let (mut world, _, next) = settled(World::new(2, 1));
    world.plug(next[0], 1);
    world.run_ms(20_000);
    world.plug(next[0], 0);
    world.run_ms(10_000);
    assert_eq!(world.changes, []);
}

#[test]
fn unplugged_owner_releases_and_does_not_come_back() {
    let (mut world, owner, next) = settled(World::new(2, 1));
    world.plug(owner, 1);
    world.run_ms(10_000);
    world.plug(owner, 0);
    world.run_ms(10_000);
    assert_eq!(world.holders(), [next[0]]);
    assert_eq!(world.changes[1..], [(owner, Change::Released(ReleaseReason::Alone))]);
}

#[test]
fn survivor_of_two_takes_over_on_a_subnet_without_a_router() {
    let mut world = World::new(2, 1);
    world.has_router = false;
    let (mut world, owner, next) = settled(world);
    world.hosts[owner].is_off = true;
    world.run_ms(60_000);
    assert_eq!(world.changes, [(next[0], Change::Taken(TakeReason::OwnerIsSilent))]);
}

#[test]
fn last_live_candidate_keeps_the_address_while_the_router_is_off() {
    let (mut world, _, next) = settled(World::new(2, 1));
    world.hosts[next[0]].is_off = true;
    world.run_ms(10_000);
    world.has_router = false;
    world.run_ms(60_000);
    world.hosts[next[0]].is_off = false;
    world.run_ms(10_000);
    assert_eq!(world.changes, []);
}

#[test]
fn another_machine_is_the_witness_if_the_router_dies_with_the_owner() {
    let (mut world, owner, next) = settled(World::new(2, 1));
    for (from, address) in [([8; 6], PRINTER), ([6; 6], ROUTER)] {
        world.handle(next[0], Input::Heard(Frame { from, address: Some(address), kind: FrameKind::Plain }));
    }
    world.has_router = false;
    world.hosts[owner].is_off = true;
    world.run_ms(10_000);
    assert_eq!(world.changes, [(next[0], Change::Taken(TakeReason::OwnerIsSilent))]);
}

#[test]
fn later_of_two_owners_releases_after_a_partition() {
    let mut world = World::new(4, 1);
    let order = world.settle();
    for n in &order[2..] {
        world.plug(*n, 1);
    }
    world.run_ms(10_000);
    assert_eq!(world.holders().len(), 2);
    let first = *order.iter().find(|n| world.holders().contains(n)).unwrap();
    for n in &order[2..] {
        world.plug(*n, 0);
    }
    world.run_ms(2_500);
    assert_eq!(world.holders(), [first]);
}

#[test]
fn remaining_owner_runs_its_hook_again_whichever_announces_first_after_a_partition() {
    for tenths in 0..10 {
        let mut world = World::new(4, 1);
        world.options.hook = Some("/hook".into());
        let order = world.settle();
        world.has_frozen_views = true;
        for n in &order[2..] {
            world.plug(*n, 1);
        }
        world.run_ms(10_000 + tenths * 100);
        world.changes.clear();
        world.hook_runs.clear();
        for n in &order[2..] {
            world.plug(*n, 0);
        }
        world.run_ms(2_500);
        assert_eq!(world.changes, [(order[2], Change::Released(ReleaseReason::OtherOwner))]);
        assert_eq!(world.hook_runs.last(), Some(&order[0]));
    }
}

#[test]
fn owner_runs_its_hook_again_when_a_candidate_returns() {
    let mut world = World::new(2, 1);
    world.options.hook = Some("/hook".into());
    let (mut world, owner, next) = settled(world);
    world.hosts[next[0]].is_off = true;
    world.run_ms(10_000);
    world.hosts[next[0]].is_off = false;
    world.run_ms(10_000);
    assert_eq!(world.hook_runs, [owner]);
}

#[test]
fn drained_owner_hands_over_without_a_gap() {
    let (mut world, owner, next) = settled(World::new(3, 1));
    world.hosts[owner].is_drained = true;
    world.run_ms(500);
    let handover =
        [(next[0], Change::Taken(TakeReason::HandedOver)), (owner, Change::Released(ReleaseReason::HandedOver))];
    assert_eq!(world.changes, handover);
    assert_eq!(world.outage, Duration::ZERO);
}

#[test]
fn drained_last_candidate_keeps_the_address() {
    let (mut world, owner, next) = settled(World::new(2, 1));
    world.hosts[next[0]].is_off = true;
    world.hosts[owner].is_drained = true;
    world.run_ms(60_000);
    assert_eq!(world.changes, []);
}

#[test]
fn owner_without_a_tunnel_hands_over_unless_the_other_has_none_either() {
    for (hosts, changes) in [(3, 2), (2, 0)] {
        let (mut world, owner, _) = settled(World::new(hosts, 1));
        world.hosts[owner].has_broken_tunnel = true;
        world.run_ms(30_000);
        assert_eq!(world.changes.len(), changes);
        assert_eq!(world.outage, Duration::ZERO);
    }
}

#[test]
fn owner_that_loses_its_label_offers_the_address_as_it_releases() {
    let (mut world, owner, next) = settled(World::new(3, 1));
    world.hosts[owner].is_excluded = true;
    world.run_ms(1_000);
    assert_eq!(world.holders(), [next[0]]);
    assert!(world.outage <= Duration::from_millis(20), "{:?}", world.outage);
}

#[test]
fn wired_host_comes_before_wireless_ones() {
    for seed in 0..5 {
        let mut world = World::new(4, seed);
        for host in &mut world.hosts[..3] {
            host.is_wireless = true;
        }
        assert_eq!(world.settle()[0], 3);
    }
}

#[test]
fn address_of_a_foreign_machine_is_named_and_taken_only_when_that_is_gone() {
    let mut world = World::new(3, 1);
    world.has_foreign = true;
    let order = world.settle();
    assert!(world.holders().is_empty());
    assert_eq!(world.status(order[0]), Some(FloatingStatus::InUse(FOREIGN)));
    world.has_foreign = false;
    world.run_ms(10_000);
    assert_eq!(world.holders().len(), 1);
    assert!((0..3).all(|n| !matches!(world.status(n), Some(FloatingStatus::InUse(_)))));
}

#[test]
fn owner_releases_to_a_foreign_machine() {
    let (mut world, owner, _) = settled(World::new(3, 1));
    world.has_foreign = true;
    world.handle(owner, Input::Heard(Frame { from: FOREIGN, address: Some(ADDRESS), kind: FrameKind::Plain }));
    world.run_ms(10_000);
    assert_eq!(world.changes, [(owner, Change::Released(ReleaseReason::InUse))]);
}

#[test]
fn host_without_rules_or_with_a_refusing_kernel_leaves_the_address_to_the_next() {
    let (mut world, owner, next) = settled(World::new(4, 1));
    world.hosts[next[0]].lacks_rules = true;
    world.hosts[next[1]].refuses_address = true;
    world.run_ms(500);
    world.hosts[owner].is_off = true;
    world.run_ms(1_500);
    assert_eq!(world.holders(), [next[2]]);
    assert_eq!(world.status(next[1]), Some(FloatingStatus::Failed("refused".into())));
}

#[test]
fn failing_hook_is_retried_ever_more_slowly_until_it_succeeds() {
    let mut world = World::new(1, 1);
    world.options.hook = Some("/hook".into());
    world.hosts[0].has_failing_hook = true;
    world.run_ms(600_000);
    assert_eq!(world.status(0), Some(FloatingStatus::HookFailed("no".into())));
    assert_eq!(world.hook_runs.len(), 9);
    world.hosts[0].has_failing_hook = false;
    world.run_ms(900_000);
    assert_eq!(world.status(0), Some(FloatingStatus::Owner));
    assert_eq!(world.hook_runs.len(), 10);
}

#[test]
fn hook_of_a_flapping_address_is_rate_limited() {
    let mut world = World::new(2, 1);
    world.options.hook = Some("/hook".into());
    world.hosts[1].is_off = true;
    world.has_frozen_views = true;
    for _ in 0..20 {
        world.run_ms(3_000);
        world.plug(0, 1);
        world.run_ms(3_000);
        world.plug(0, 0);
    }
    assert!(world.changes.len() >= 38, "{:?}", world.changes);
    assert!(world.hook_runs.len() <= 10, "{}", world.hook_runs.len());
}
