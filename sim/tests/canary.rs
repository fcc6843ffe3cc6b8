//! The canary suite: plants one bug after the other in the core and runs the gate's sweep on it, which must find each of
//! them. What survives is a hole in the simulator, not a harmless bug: see docs/decisions/0013-planted-bugs.md.
//!
//! `canary.txt` says which run found each bug last. That run is tried first, the sweep only if it finds nothing any more.
//!
//! `cargo test --release -p dunlin-sim --features canary --test canary -- --nocapture` prints a line a bug. In the environment
//! `DUNLIN_CANARY=both-yield,room-off-by-one` tries only these, and `DUNLIN_CANARY_SWEEP=1` sweeps for each and writes the
//! list anew.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use dunlin_gossip::canary::{Bug, plant};
use dunlin_sim::cli::{RunOptions, Violation, list, load, run};

/// The gate's sweep: every built-in scenario, so many hosts, these seeds.
const HOSTS: u32 = 20;
const SEEDS: u64 = 10;
const THREADS: usize = 2;

/// Lines of bug, scenario and seed.
const LIST: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/canary.txt");

/// One run of the sweep: a scenario and its seed.
type Run = (String, u64);

/// The first violation of a run. A panic inside counts as one.
fn first_violation((scenario, seed): &Run) -> Option<Violation> {
    let options =
        RunOptions { scenario: scenario.clone(), nodes: Some(HOSTS), seeds: *seed..=*seed, jobs: 1, json: true };
    match run(&options) {
        Ok(outcomes) => outcomes.into_iter().flat_map(|outcome| outcome.violations).next(),
        Err(text) => Some(Violation { invariant: "panic".to_owned(), at_s: 0.0, detail: text, ..Violation::default() }),
    }
}

/// These runs, several at a time: the first that breaks a promise. Their order decides which, not the threads.
fn first_broken(runs: &[Run]) -> Option<(Run, Violation)> {
    let next = AtomicUsize::new(0);
    let found: Mutex<Option<(usize, Violation)>> = Mutex::new(None);
    let work = || {
        loop {
            let index = next.fetch_add(1, Ordering::Relaxed);
            let Some(run) = runs.get(index) else { return };
            let Some(violation) = first_violation(run) else { continue };
            // What comes later in the order need not begin any more.
            next.fetch_max(runs.len(), Ordering::Relaxed);
            let mut found = found.lock().expect("no thread panics with it");
            if found.as_ref().is_none_or(|(earlier, _)| index < *earlier) {
                *found = Some((index, violation));
            }
        }
    };
    std::thread::scope(|scope| (0..THREADS.min(runs.len())).for_each(|_| drop(scope.spawn(work))));
    let (index, violation) = found.into_inner().expect("no thread panics with it")?;
    Some((runs.get(index)?.clone(), violation))
}

/// Sweeps until something is found, seed by seed through all scenarios.
fn sweep(scenarios: &[String]) -> Option<(Run, Violation)> {
    (1..=SEEDS).find_map(|seed| {
        let runs: Vec<Run> = scenarios.iter().map(|scenario| (scenario.clone(), seed)).collect();
        first_broken(&runs)
    })
}

/// Which run found each bug last.
fn listed() -> BTreeMap<String, Run> {
    let text = std::fs::read_to_string(LIST).expect("canary.txt beside this file");
    let read = |line: &str| {
        let mut words = line.split_whitespace().map(str::to_owned);
        Some((words.next()?, (words.next()?, words.next()?.parse().ok()?)))
    };
    text.lines()
        .map(|line| read(line).unwrap_or_else(|| panic!("{LIST}: {line:?} is no bug, scenario and seed")))
        .collect()
}

/// Writes what was found over what was listed of the same bugs.
fn write_list(found: BTreeMap<String, Run>) {
    let mut all = listed();
    all.retain(|bug, _| Bug::named(bug).is_some());
    all.extend(found);
    let lines = all.into_iter().map(|(bug, (scenario, seed))| format!("{bug} {scenario} {seed}\n"));
    std::fs::write(LIST, lines.collect::<String>()).expect("canary.txt can be written");
}

/// Left to the stories about them. With the one claims are made and given up without end, and one run of a drain takes minutes; the other
/// needs all agents to end while something old does. The third needs a suspended host, and the sweep has none. The fourth
/// shows where a push is missed that nothing else makes good: the story has two hosts and a seed for that.
const TOLD: [Bug; 4] = [Bug::DrainedStays, Bug::ReplacedForgotten, Bug::LossUnheeded, Bug::SyncSkipped];

/// The bugs to try: all, or those that the environment names.
fn chosen() -> Vec<Bug> {
    let Ok(names) = std::env::var("DUNLIN_CANARY") else {
        return Bug::ALL.iter().copied().filter(|bug| !TOLD.contains(bug)).collect();
    };
    let named = |name: &str| Bug::named(name).unwrap_or_else(|| panic!("DUNLIN_CANARY: no bug is called {name:?}"));
    names.split(',').map(named).collect()
}

#[test]
#[allow(clippy::disallowed_methods, reason = "tells how long a search took; nothing is judged by it")]
fn the_sweep_finds_every_planted_bug() {
    let mut scenarios: Vec<String> = list().into_iter().map(|(name, _)| name).collect();
    // What takes little time comes first. What is drawn is no file, and short.
    scenarios.sort_by_cached_key(|name| load(name).map_or(0, |scenario| scenario.end));
    let sweeps_all = std::env::var_os("DUNLIN_CANARY_SWEEP").is_some();
    let listed = if sweeps_all { BTreeMap::new() } else { listed() };
    let (mut found, mut moved, mut survivors) = (BTreeMap::new(), Vec::new(), Vec::new());
    println!("{:24} {:24} {:>4}  {:28} {:>6}", "bug", "scenario", "seed", "found by", "wall s");
    for bug in chosen() {
        plant(Some(bug));
        let (name, begin) = (bug.name(), std::time::Instant::now());
        let last = listed.get(name).and_then(|run| first_broken(std::slice::from_ref(run)));
        let is_where_listed = last.is_some();
        let Some((run, violation)) = last.or_else(|| sweep(&scenarios)) else {
            println!("{name:24} NOT FOUND by {SEEDS} seeds of each scenario");
            survivors.push(name);
            continue;
        };
        let (scenario, seed, wall) = (&run.0, run.1, begin.elapsed().as_secs_f64());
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
    // Only a run that is clean without the bug has found it.
    let runs: Vec<Run> = found.values().cloned().collect::<BTreeSet<_>>().into_iter().collect();
    let innocent = first_broken(&runs);
    assert!(innocent.is_none(), "no bug planted: {innocent:?}");
    assert!(survivors.is_empty(), "the sweep's {SEEDS} seeds do not find {survivors:?}");
    if sweeps_all {
        write_list(found);
    } else if !moved.is_empty() {
        println!(
            "not found where canary.txt says; `DUNLIN_CANARY={} DUNLIN_CANARY_SWEEP=1` writes it anew",
            moved.join(",")
        );
    }
}
