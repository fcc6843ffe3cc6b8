//! Tests that a seed gives the same trace in another process and with another number of threads.

use std::process::Command;
use std::sync::Arc;

use dunlin_gossip::rng::Seed;

use crate::cli::{Outcome, ProgressCounters, RunOptions, load, run};
use crate::runner::{Threads, run_on_pool, run_world};
use crate::scenario::Scenario;
use crate::search::swarm;
use crate::world::World;
use crate::world::event::{Event, Seal};
use crate::world::queue::{MS, SECOND};

const CHILD: &str = "DUNLIN_SIM_CHILD";
/// Two threads that start calls early at any load.
const EAGER_PAIR: Threads = Threads { count: 2, busy_work: 0 };

fn hashes(jobs: usize) -> Result<Vec<String>, String> {
    let mut hashes = Vec::new();
    for scenario in ["kill-one", "conflicting-writes"] {
        let scenario = scenario.to_owned();
        let outcomes = run(&RunOptions { scenario, nodes: Some(5), seeds: 1..=2, jobs, json: true })?;
        hashes.extend(outcomes.into_iter().map(|outcome| outcome.trace_hash));
    }
    Ok(hashes)
}

#[test]
fn a_seed_gives_the_same_trace_in_two_processes_and_with_two_threads() -> Result<(), Box<dyn std::error::Error>> {
    if std::env::var_os(CHILD).is_some() {
        println!("hashes={}", hashes(1)?.join(","));
        return Ok(());
    }
    let child = Command::new(std::env::current_exe()?)
        .args(["a_seed_gives_the_same_trace_in_two_processes_and_with_two_threads", "--nocapture"])
        .env(CHILD, "1")
        .output()?;
    let output = String::from_utf8(child.stdout)?;
    let theirs = output.lines().find_map(|line| line.split_once("hashes=").map(|(_, rest)| rest.to_owned()));
    let ours = hashes(2)?;
    assert_eq!(theirs, Some(ours.join(",")), "the child printed: {output}");
    let mut distinct = ours.clone();
    distinct.sort();
    distinct.dedup();
    assert_eq!(distinct.len(), ours.len(), "different seeds and scenarios must differ");
    Ok(())
}

/// Runs a seed on one thread.
fn run_alone(scenario: &Arc<Scenario>, seed: u64) -> Outcome {
    let mut world = World::new(Arc::clone(scenario), Seed(seed));
    world.run();
    Outcome::of(world, 1.0)
}

/// Runs a seed with as many early calls as possible. Returns their number too, or `None` after a conflict.
fn run_eagerly(scenario: &Arc<Scenario>, seed: u64, threads: usize) -> Option<(Outcome, u64)> {
    let mut world = World::new(Arc::clone(scenario), Seed(seed));
    world.start_recording();
    let (mut world, _) = run_on_pool(world, Threads { count: threads, busy_work: 0 }, &ProgressCounters::default())?;
    world.take_recording();
    let early_calls = world.lookahead.as_ref()?.early_calls;
    Some((Outcome::of(world, 1.0), early_calls))
}

#[test]
fn large_failures_have_one_outcome_and_no_conflict_on_one_two_and_five_threads() -> Result<(), String> {
    for name in ["zone-outage", "mass-deploy", "kill-10pct"] {
        let scenario = Arc::new(Scenario { hosts: 40, ..load(name)? });
        let expected = run_alone(&scenario, 1);
        for threads in [2, 5] {
            let (outcome, early_calls) =
                run_eagerly(&scenario, 1, threads).ok_or_else(|| format!("{name} has a conflict"))?;
            assert_eq!(outcome, expected, "{name} on {threads} threads");
            assert!(early_calls > 100, "{name} has {early_calls} early calls");
        }
    }
    Ok(())
}

#[test]
fn random_faults_have_one_outcome_on_one_thread_and_on_two() {
    let mut conflicts = 0;
    for seed in 1..=30 {
        let scenario = Arc::new(swarm::draw(seed, 20));
        match run_eagerly(&scenario, seed, 2) {
            Some((outcome, _)) => assert_eq!(outcome, run_alone(&scenario, seed), "seed {seed}"),
            None => conflicts += 1,
        }
    }
    assert!(conflicts <= 3, "{conflicts} runs have a conflict");
}

/// A world in which a busy host 0 finishes a dial to host 1 just before a packet reaches host 1.
fn create_world_with_deferred_dial() -> World {
    let text = "name: x\nabout: y\nhosts: 3\nservices: []\ntimeline: []\nsettle: 1s\nend: 8s\n";
    let scenario = Arc::new(crate::scenario::parse("x", text).expect("the scenario parses"));
    let mut world = World::new(scenario, Seed(1));
    world.advance(5 * SECOND);

    let free_at = world.now + 10 * MS;
    world.hosts[0].busy_until = free_at;
    world.queue.push(world.now + 1, Event::DialEnds { from: 0, boot: world.hosts[0].boot, to: 1, in_time: true });
    let seal = Seal { by: world.hosts[2].id, keys: world.faults.keys };
    world.queue.push(free_at + 1, Event::Packet { from: 2, to: 1, seal, bytes: Vec::new() });
    world
}

#[test]
fn dial_that_waits_in_a_backlog_makes_no_conflict_at_its_peer() {
    assert!(run_on_pool(create_world_with_deferred_dial(), EAGER_PAIR, &ProgressCounters::default()).is_some());
}

#[test]
fn run_with_a_conflict_starts_again_and_has_the_same_trace() {
    // Without its count, the deferred dial makes the prediction for host 1 wrong.
    let create_world = || {
        let mut world = create_world_with_deferred_dial();
        world.advance(MS);
        world.hosts[1].deferred_dials = 0;
        world
    };
    let watch = ProgressCounters::default();
    assert!(run_on_pool(create_world(), EAGER_PAIR, &watch).is_none());

    let (restarted, _) = run_world(create_world, EAGER_PAIR, &watch);
    let (alone, _) = run_world(create_world, Threads { count: 1, ..EAGER_PAIR }, &watch);
    assert_eq!(restarted.trace, alone.trace);
}
