//! The canary suite plants one bug at a time in the core and checks that a short sweep finds it. A bug that survives
//! shows a gap in the simulator; it is not harmless. See docs/decisions/0013-planted-bugs.md.
//!
//! `canary.txt` lists the run that last found each bug. That run is tried first, and the sweep runs only if it passes.
//!
//! `cargo test --profile sim -p dunlin-sim planted_bugs -- --nocapture` prints one line per bug.
//! `DUNLIN_CANARY=both-yield,room-off-by-one` tries only the named bugs. `DUNLIN_CANARY_SWEEP=1` sweeps for each bug
//! and rewrites the list.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::{AtomicUsize, Ordering};

use dunlin_gossip::canary::{Bug, plant};
use parking_lot::Mutex;

use crate::cli::{RunOptions, Violation, list, load, run};

/// The sweep runs every built-in scenario with this many hosts and seeds.
const HOSTS: u32 = 20;
const SEEDS: u64 = 10;
const THREADS: usize = 2;

/// Each line holds a bug, a scenario and a seed.
const LIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/src/tests/canary.txt");

/// One run of the sweep: a scenario and its seed.
type Run = (String, u64);

/// Returns the first violation of a run. A panic counts as a violation.
fn first_violation(scenario: &str, seed: u64) -> Option<Violation> {
    let options =
        RunOptions { scenario: scenario.to_owned(), nodes: Some(HOSTS), seeds: seed..=seed, jobs: 1, json: true };
    match run(&options) {
        Ok(outcomes) => outcomes.into_iter().flat_map(|outcome| outcome.violations).next(),
        Err(text) => Some(Violation { invariant: "panic".to_owned(), at_s: 0.0, detail: text, ..Violation::default() }),
    }
}

/// Executes runs in parallel and returns the first in list order that breaks a promise, regardless of thread timing.
fn first_broken(runs: &[Run]) -> Option<(Run, Violation)> {
    let next = AtomicUsize::new(0);
    let found: Mutex<Option<(usize, Violation)>> = Mutex::new(None);
    let work = || {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some((scenario, seed)) = runs.get(index) else { return };
            let Some(violation) = first_violation(scenario, *seed) else { continue };
            // Later runs need not start.
            next.fetch_max(runs.len(), Ordering::Relaxed);
            let mut found = found.lock();
            if found.as_ref().is_none_or(|(earlier, _)| index < *earlier) {
                *found = Some((index, violation));
            }
        }
    };
    std::thread::scope(|scope| {
        for _ in 0..THREADS.min(runs.len()) {
            scope.spawn(work);
        }
    });
    let (index, violation) = found.into_inner()?;
    Some((runs.get(index)?.clone(), violation))
}

/// Runs all scenarios, seed by seed, until one breaks a promise.
fn sweep(scenarios: &[String]) -> Option<(Run, Violation)> {
    (1..=SEEDS).find_map(|seed| {
        let runs: Vec<Run> = scenarios.iter().map(|scenario| (scenario.clone(), seed)).collect();
        first_broken(&runs)
    })
}

/// Reads from `canary.txt` which run last found each bug.
fn listed() -> BTreeMap<String, Run> {
    let text = std::fs::read_to_string(LIST).expect("canary.txt beside this file");
    let read = |line: &str| {
        let mut words = line.split_whitespace().map(str::to_owned);
        Some((words.next()?, (words.next()?, words.next()?.parse().ok()?)))
    };
    text.lines()
        .map(|line| read(line).unwrap_or_else(|| panic!("{LIST}: {line:?} is not a bug, a scenario and a seed")))
        .collect()
}

/// Updates the entries of `canary.txt` for the bugs that were found.
fn write_list(found: BTreeMap<String, Run>) {
    let mut all = listed();
    all.retain(|bug, _| Bug::named(bug).is_some());
    all.extend(found);
    let lines = all.into_iter().map(|(bug, (scenario, seed))| format!("{bug} {scenario} {seed}\n"));
    std::fs::write(LIST, lines.collect::<String>()).expect("canary.txt can be written");
}

/// The bugs that only their stories test:
///
/// - `DrainedStays` makes nodes claim and release replicas endlessly, so one run with a drain takes minutes.
/// - `ReplacedForgotten` needs all agents to exit while a replaced process is stopping.
/// - `LossUnheeded` needs a suspended host, and the sweep has none.
/// - `SyncSkipped` needs a missed push that nothing else repairs. Its story has two hosts and a seed for that.
/// - `GrantedEpochsForgotten` needs all clocks to be set back by more than ten minutes.
/// - `SuspicionsIgnoreLag` needs an overload under which the limits on surplus moves do not hold.
/// - `OldPeerAccepted` and `OldPeerCutOff` need a host of an old release.
const STORY_ONLY: [Bug; 8] = [
    Bug::OldPeerAccepted,
    Bug::OldPeerCutOff,
    Bug::DrainedStays,
    Bug::ReplacedForgotten,
    Bug::LossUnheeded,
    Bug::SyncSkipped,
    Bug::GrantedEpochsForgotten,
    Bug::SuspicionsIgnoreLag,
];

/// Returns the bugs that `DUNLIN_CANARY` names, or else all that the sweep covers.
fn chosen() -> Vec<Bug> {
    let Ok(names) = std::env::var("DUNLIN_CANARY") else {
        return Bug::ALL.iter().copied().filter(|bug| !STORY_ONLY.contains(bug)).collect();
    };
    let named = |name: &str| Bug::named(name).unwrap_or_else(|| panic!("DUNLIN_CANARY: no bug is called {name:?}"));
    names.split(',').map(named).collect()
}

#[test]
fn the_sweep_finds_every_planted_bug() {
    super::in_own_process("the_sweep_finds_every_planted_bug", search_for_each_bug);
}

#[allow(clippy::disallowed_methods, reason = "tells how long a search took; nothing is judged by it")]
fn search_for_each_bug() {
    let mut scenarios: Vec<String> = list().into_iter().map(|(name, _)| name).collect();
    // Run short scenarios first. The generated scenario has no file and is short.
    scenarios.sort_by_cached_key(|name| load(name).map_or(0, |scenario| scenario.end));
    let sweeps_all = std::env::var_os("DUNLIN_CANARY_SWEEP").is_some();
    let listed = if sweeps_all { BTreeMap::new() } else { listed() };
    let mut found = BTreeMap::new();
    let mut moved = Vec::new();
    let mut survivors = Vec::new();
    println!("{:24} {:24} {:>4}  {:28} {:>6}", "bug", "scenario", "seed", "found by", "wall s");
    for bug in chosen() {
        plant(Some(bug));
        let name = bug.name();
        let begin = std::time::Instant::now();
        let last = listed.get(name).and_then(|run| first_broken(std::slice::from_ref(run)));
        let is_where_listed = last.is_some();
        let Some((run, violation)) = last.or_else(|| sweep(&scenarios)) else {
            println!("{name:24} NOT FOUND by {SEEDS} seeds of each scenario");
            survivors.push(name);
            continue;
        };
        let scenario = &run.0;
        let seed = run.1;
        let wall = begin.elapsed().as_secs_f64();
        println!("{name:24} {scenario:24} {seed:>4}  {:28} {wall:>6.1}", violation.invariant);
        if std::env::var_os("DUNLIN_CANARY_DETAIL").is_some() {
            println!("    {}", violation.detail);
        }
        if !is_where_listed {
            moved.push(name);
        }
        found.insert(name.to_owned(), run);
    }
    plant(None);
    // A run counts as finding a bug only if the same run passes without the bug.
    let runs: Vec<Run> = found.values().cloned().collect::<BTreeSet<_>>().into_iter().collect();
    let innocent = first_broken(&runs);
    assert!(innocent.is_none(), "no bug planted: {innocent:?}");
    assert!(survivors.is_empty(), "the sweep's {SEEDS} seeds do not find {survivors:?}");
    if sweeps_all {
        write_list(found);
    } else if !moved.is_empty() {
        println!(
            "not found where canary.txt says; `DUNLIN_CANARY={} DUNLIN_CANARY_SWEEP=1` rewrites it",
            moved.join(",")
        );
    }
}
