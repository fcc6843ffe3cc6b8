//! The operations behind `dunlin sim`, without terminal I/O: list, show, run, replay and shrink.

use std::ops::RangeInclusive;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use dunlin_core::Node;
use dunlin_gossip::limits::{MAX_REPLICAS, MAX_SERVICES};
use dunlin_gossip::rng::Seed;
use dunlin_gossip::time::Wall;

pub use crate::check::state::Violation;
use crate::report;
pub use crate::report::Report;
pub use crate::report::json::{DurationSamples, Outcome};
pub use crate::report::terminal::view;
use crate::runner::{Run, Threads, run_one};
use crate::scenario::{MAX_HOSTS, Recorded, Scenario, ServiceLine, names, parse, parse_with, text};
pub use crate::search::shrink::{Progress, Shrunk};
pub use crate::search::story::tell;
use crate::search::{stacks, swarm};
use crate::trace::causes::rerun::find_causes;
pub use crate::trace::progress::{Notice, ProgressCounters};
use crate::trace::recording::Recording;
use crate::world::World;

/// The scenarios that are generated from each seed.
static GENERATORS: [Generator; 2] = [
    Generator { name: stacks::NAME, about: stacks::ABOUT, draw: stacks::draw },
    Generator { name: "swarm", about: swarm::ABOUT, draw: swarm::draw },
];
/// The default upper limit on the hosts of a generated scenario.
const GENERATED_HOSTS: u32 = 20;

/// A built-in scenario without a file.
struct Generator {
    name: &'static str,
    about: &'static str,
    /// Takes a seed, and the most hosts.
    draw: fn(u64, u32) -> Scenario,
}

fn find_generator(name: &str) -> Option<&'static Generator> {
    GENERATORS.iter().find(|generator| generator.name == name)
}

/// Where a run's scenario comes from.
enum Source {
    Fixed(Arc<Scenario>),
    Drawn(&'static Generator),
}

impl Source {
    fn of(name: &str) -> Result<Self, String> {
        match find_generator(name) {
            Some(generator) => Ok(Self::Drawn(generator)),
            None => load(name).map(|scenario| Self::Fixed(Arc::new(scenario))),
        }
    }

    fn scenario(&self, seed: u64, nodes: Option<u32>) -> Arc<Scenario> {
        match self {
            Self::Drawn(generator) => Arc::new((generator.draw)(seed, nodes.unwrap_or(GENERATED_HOSTS))),
            Self::Fixed(scenario) => match nodes {
                Some(hosts) if hosts != scenario.hosts => Arc::new(Scenario { hosts, ..scenario.as_ref().clone() }),
                _ => Arc::clone(scenario),
            },
        }
    }
}

/// The options of `dunlin sim run`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RunOptions {
    /// The name of a built-in scenario, or a file.
    pub scenario: String,
    /// Overrides the scenario's number of hosts.
    pub nodes: Option<u32>,
    /// The seeds, with one run for each.
    pub seeds: RangeInclusive<u64>,
    /// How many runs execute in parallel.
    pub jobs: usize,
    /// Whether the caller will print JSON (runs are the same either way).
    pub json: bool,
}

impl RunOptions {
    /// The number of seeds to run.
    #[must_use]
    pub fn count_seeds(&self) -> u64 {
        self.seeds.end().saturating_sub(*self.seeds.start()).saturating_add(1)
    }

    /// The command that runs one of the seeds again.
    #[must_use]
    pub fn again(&self, seed: u64) -> String {
        let nodes = self.nodes.map_or_else(String::new, |nodes| format!(" --nodes {nodes}"));
        format!("dunlin sim run {}{nodes} --seed {seed}", self.scenario)
    }
}

/// The name and description of each built-in scenario.
#[must_use]
pub fn list() -> Vec<(String, String)> {
    let about = |name: &str| parse(name, text(name).unwrap_or_default()).map_or_else(|e| e, |s| s.about);
    let fixed = names().map(|name| (name.to_owned(), about(name)));
    fixed.chain(GENERATORS.iter().map(|it| (it.name.to_owned(), it.about.to_owned()))).collect()
}

/// The text of a built-in scenario. For `swarm` and `random-stacks`, it is the scenario that `seed` generates.
#[must_use]
pub fn show(name: &str, seed: u64, nodes: Option<u32>) -> Option<String> {
    if let Some(generator) = find_generator(name) {
        return Some((generator.draw)(seed, nodes.unwrap_or(GENERATED_HOSTS)).text());
    }
    text(name).map(str::to_owned)
}

/// Reads a scenario by name or from a file.
///
/// # Errors
/// The scenario cannot be read or is invalid.
pub fn load(name: &str) -> Result<Scenario, String> {
    if let Some(text) = text(name) {
        return parse(name, text);
    }
    let text = read_text(name).map_err(|e| {
        let known = names().chain(GENERATORS.iter().map(|it| it.name)).collect::<Vec<_>>().join(", ");
        format!("{name} is neither a built-in scenario ({known}) nor a file that can be read ({e})")
    })?;
    parse_file(name, &text)
}

fn read_text(path: impl AsRef<Path>) -> std::io::Result<String> {
    dunlin_compose::decode_text(&std::fs::read(path)?)
        .map_err(|e| std::io::Error::other(format!("{e}; {}", e.remedy())))
}

/// Parses a scenario file. Files that it refers to are resolved relative to its folder.
///
/// # Errors
/// The scenario is invalid, or a file that it refers to cannot be read.
pub fn parse_file(name: &str, text: &str) -> Result<Scenario, String> {
    let folder = Path::new(name).parent().unwrap_or_else(|| Path::new(""));
    parse_with(name, text, &|file| {
        let path = std::path::absolute(folder.join(file)).map_err(|e| format!("{file}: {e}"))?;
        let text = read_text(&path).map_err(|e| format!("{}: {e}", path.display()))?;
        Ok((path.display().to_string(), text))
    })
}

/// Runs a scenario once for each seed, in parallel. Outcomes are in seed order and do not depend on `jobs`.
///
/// # Errors
/// The scenario cannot be read, or the options are invalid. Nothing has run in that case.
pub fn run(options: &RunOptions) -> Result<Vec<Outcome>, String> {
    run_watched(options, &ProgressCounters::default())
}

/// Like [`run`], but reports its progress to `watch`. After an interrupt it returns the seeds that have begun.
///
/// # Errors
/// As [`run`].
pub fn run_watched(options: &RunOptions, watch: &ProgressCounters) -> Result<Vec<Outcome>, String> {
    let runs = run_source(&Source::of(&options.scenario)?, options, false, watch)?;
    Ok(runs.into_iter().map(|(outcome, _)| outcome).collect())
}

/// Like [`run_watched`], but also builds a report. A single seed is recorded as it runs. With several seeds, the worst
/// one is run again to record it, and so is the one with the slowest failover. If the worst one has violations, it runs
/// once more to trace their causes. Nothing runs again after an interrupt.
///
/// # Errors
/// As [`run`], or two runs of one seed differed.
pub fn run_reported(options: &RunOptions, watch: &ProgressCounters) -> Result<(Vec<Outcome>, Report), String> {
    let source = Source::of(&options.scenario)?;
    let is_one = options.seeds.start() == options.seeds.end();
    let runs = run_source(&source, options, is_one, watch)?;
    build_report(&source, options, runs, watch)
}

fn build_report(
    source: &Source,
    options: &RunOptions,
    runs: Vec<Run>,
    watch: &ProgressCounters,
) -> Result<(Vec<Outcome>, Report), String> {
    let (outcomes, mut recordings): (Vec<_>, Vec<_>) = runs.into_iter().unzip();
    let shown = report::worst(&outcomes).ok_or("nothing has run")?;
    let slower = report::slower(&outcomes, shown);
    let scenario = source.scenario(shown.seed, options.nodes);
    let mut recording = match recordings.pop().flatten() {
        Some(recording) => recording,
        None => run_again(source, options, shown, watch)?.unwrap_or_else(|| report::empty_recording(&scenario)),
    };
    let scopes = std::mem::take(&mut recording.run_log.scopes);
    if !watch.is_interrupted() {
        recording.run_log.causes = find_causes(scenario, Seed(shown.seed), scopes, watch);
    }
    let slower_recording = slower.map_or(Ok(None), |outcome| run_again(source, options, outcome, watch))?;
    let slowest = slower.zip(slower_recording.as_ref());
    let report = Report::new(options, &outcomes, shown, &recording, slowest)?;
    Ok((outcomes, report))
}

/// Records a finished run by running its seed again. Returns `None` after an interrupt.
fn run_again(
    source: &Source,
    options: &RunOptions,
    of: &Outcome,
    watch: &ProgressCounters,
) -> Result<Option<Recording>, String> {
    if watch.is_interrupted() {
        return Ok(None);
    }
    let again = RunOptions { seeds: of.seed..=of.seed, ..options.clone() };
    let (outcome, recording) = run_source(source, &again, true, watch)?.pop().ok_or("nothing has run")?;
    if outcome.is_interrupted {
        return Ok(None);
    }
    if outcome.trace_hash != of.trace_hash {
        return Err(format!(
            "seed {} ran differently twice (traces {} and {}): this is a bug in the simulator; please report it",
            of.seed, of.trace_hash, outcome.trace_hash
        ));
    }
    Ok(recording)
}

/// Like [`run`], but with a scenario that the caller provides. `options.scenario` is not loaded.
///
/// # Errors
/// The options are invalid. Nothing has run in that case.
pub fn run_scenario(scenario: Scenario, options: &RunOptions) -> Result<Vec<Outcome>, String> {
    let runs = run_source(&Source::Fixed(Arc::new(scenario)), options, false, &ProgressCounters::default())?;
    Ok(runs.into_iter().map(|(outcome, _)| outcome).collect())
}

/// Runs a scenario until just before its end, and passes the first running node and its wall clock to `read`. None if
/// no agent runs then.
pub fn read_node<T>(scenario: Scenario, seed: u64, read: impl FnOnce(&Node, Wall) -> T) -> Option<T> {
    let time = scenario.end.saturating_sub(1);
    let mut world = World::new(Arc::new(scenario), Seed(seed));
    world.advance(time);
    let (host, node) = world.hosts.iter().find_map(|host| Some((host, host.node.get()?)))?;
    Some(read(node, host.clock.wall(world.now)))
}

/// Runs a generated scenario once, with its own number of hosts.
///
/// # Errors
/// The scenario has more hosts than the simulator allows.
pub(crate) fn run_generated(scenario: Scenario, seed: u64, watch: &ProgressCounters) -> Result<Outcome, String> {
    let nodes = Some(scenario.hosts);
    let options = RunOptions { scenario: scenario.name.clone(), nodes, seeds: seed..=seed, jobs: 1, json: false };
    let mut runs = run_source(&Source::Fixed(Arc::new(scenario)), &options, false, watch)?;
    runs.pop().map(|(outcome, _)| outcome).ok_or_else(|| "nothing has run".to_owned())
}

/// Validates options without running anything, so that a series of runs does not fail only at its last entry.
///
/// # Errors
/// As [`run`].
pub(crate) fn check(options: &RunOptions) -> Result<(), String> {
    check_source(&Source::of(&options.scenario)?, options)
}

fn check_source(source: &Source, options: &RunOptions) -> Result<(), String> {
    options.nodes.map_or(Ok(()), check_nodes)?;
    let first = *options.seeds.start();
    let last = *options.seeds.end();
    if first > last {
        return Err(format!("--seeds {first}..{last}: the first seed must not be larger than the last"));
    }
    fits(&source.scenario(first, options.nodes))
}

/// Rejects a number of nodes that the simulator does not support.
pub(crate) fn check_nodes(nodes: u32) -> Result<(), String> {
    let is_some = (1..=MAX_HOSTS).contains(&nodes);
    is_some.ok_or_else(|| format!("--nodes {nodes}: a world has 1 to {MAX_HOSTS} nodes"))
}

/// Rejects a scenario whose deploy the nodes would refuse. The cluster would otherwise stay empty without an error.
pub(crate) fn fits(scenario: &Scenario) -> Result<(), String> {
    let services = scenario.services.len();
    if services > MAX_SERVICES {
        return Err(format!(
            "{services} services, but a stack allows at most {MAX_SERVICES}: `take` fewer tasks from the list"
        ));
    }
    if let Some(line) =
        scenario.services.iter().find(|it| it.stacks.is_some_and(|n| n.among(scenario.hosts) > MAX_REPLICAS))
    {
        return Err(format!("{} has more than {MAX_REPLICAS} `stacks`: use fewer", line.name));
    }
    let count = |line: &ServiceLine| line.replicas.among(scenario.hosts);
    let Some(line) = scenario.services.iter().find(|line| count(line) > MAX_REPLICAS) else { return Ok(()) };
    Err(format!(
        "{} replicas of {} on {} nodes, but a service allows at most {MAX_REPLICAS}: use fewer nodes or more services",
        count(line),
        line.name,
        scenario.hosts
    ))
}

fn run_source(
    source: &Source,
    options: &RunOptions,
    is_recorded: bool,
    watch: &ProgressCounters,
) -> Result<Vec<Run>, String> {
    check_source(source, options)?;
    let first = *options.seeds.start();
    let last = *options.seeds.end();
    let next = AtomicU64::new(first);
    let jobs = options.jobs.max(1).min(usize::try_from(last - first + 1).unwrap_or(usize::MAX));
    watch.expect_memory(source.scenario(first, options.nodes).estimate_memory().saturating_mul(jobs as u64));
    let work = || {
        let mut done = Vec::new();
        loop {
            let seed = next.fetch_add(1, Ordering::Relaxed);
            if seed > last {
                return done;
            }
            let scenario = source.scenario(seed, options.nodes);
            let threads = Threads::choose(&scenario, jobs);
            let (mut outcome, recording) = run_one(&scenario, seed, threads, is_recorded, watch);
            let again = options.again(seed);
            for broken in &mut outcome.violations {
                broken.detail.push_str(&format!(" [again: {again}]"));
                broken.again = Some(again.clone());
            }
            // Only an interrupted run ends the loop early, so a result that lacks seeds always has a marked outcome.
            let is_interrupted = outcome.is_interrupted;
            done.push((outcome, recording));
            if is_interrupted {
                return done;
            }
        }
    };
    let mut runs: Vec<Run> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..jobs).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(|thread| thread.join()).collect::<Result<Vec<_>, _>>()
    })
    .map_err(|_| "a run has panicked; its message is above".to_owned())?
    .into_iter()
    .flatten()
    .collect();
    runs.sort_by_key(|(outcome, _)| outcome.seed);
    Ok(runs)
}

/// The trace file that replays a failed run: the scenario with its seed and its result.
///
/// # Errors
/// As for [`run`].
pub fn trace(options: &RunOptions, outcome: &Outcome) -> Result<String, String> {
    let scenario =
        Source::of(&options.scenario)?.scenario(outcome.seed, options.nodes).expand_churn(Seed(outcome.seed));
    let mut breaks: Vec<String> = outcome.violations.iter().map(|v| v.invariant.clone()).collect();
    breaks.sort();
    breaks.dedup();
    let recorded = Some(Recorded { seed: outcome.seed, trace_hash: outcome.trace_hash.clone(), breaks });
    Ok(Scenario { recorded, ..scenario }.text())
}

/// The result of replaying a trace file.
#[derive(Clone, PartialEq, Debug)]
pub struct Replayed {
    /// The outcome of the replay.
    pub outcome: Outcome,
    /// Whether the replay had exactly the same events as the recorded run.
    pub is_same: bool,
    /// The invariants that the recorded run broke.
    pub recorded: Vec<String>,
}

/// Replays a trace file, and reports its progress to `watch`.
///
/// # Errors
/// The file cannot be read or is not a trace file.
pub fn replay(file: &str, watch: &ProgressCounters) -> Result<Replayed, String> {
    let (scenario, recorded) = load_trace(file)?;
    watch.expect_memory(scenario.estimate_memory());
    let threads = Threads::choose(&scenario, 1);
    let (outcome, _) = run_one(&Arc::new(scenario), recorded.seed, threads, false, watch);
    Ok(Replayed { is_same: outcome.trace_hash == recorded.trace_hash, outcome, recorded: recorded.breaks })
}

/// Shrinks the failing run in a trace file.
///
/// # Errors
/// The file cannot be read, is not a trace file, or no longer breaks an invariant.
pub fn shrink(file: &str, budget: u64, progress: &mut dyn FnMut(Progress)) -> Result<Shrunk, String> {
    let (scenario, recorded) = load_trace(file)?;
    crate::search::shrink::shrink(&scenario, recorded.seed, budget, progress)
}

fn load_trace(file: &str) -> Result<(Scenario, Recorded), String> {
    let text = read_text(file)
        .map_err(|e| format!("{file}: {e}; `dunlin sim run` writes such a file when a promise breaks"))?;
    let scenario = parse_file(file, &text)?;
    let recorded = scenario.recorded.clone();
    let recorded =
        recorded.ok_or_else(|| format!("{file}: has no `recorded`; `dunlin sim run {file}` runs a scenario"))?;
    Ok((scenario, recorded))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::world::queue::SECOND;

    #[test]
    fn invalid_options_are_rejected_with_remedy() {
        let options = RunOptions { scenario: "nonsense".to_owned(), nodes: None, seeds: 1..=1, jobs: 1, json: false };
        let error = run(&options).expect_err("no such scenario");
        assert!(error.contains("kill-one"), "{error}");
        let none = RunOptions { scenario: "steady".to_owned(), nodes: Some(0), ..options };
        assert!(run(&none).is_err());
    }

    #[test]
    fn scalable_scenarios_accept_up_to_twice_max_replicas_nodes() {
        for scenario in ["steady", "kill-one", "kill-often"] {
            let of = |nodes| RunOptions {
                scenario: scenario.to_owned(),
                nodes: Some(nodes),
                seeds: 1..=1,
                jobs: 1,
                json: false,
            };
            assert_eq!(check(&of(2 * MAX_REPLICAS)), Ok(()));
            assert!(check(&of(2 * MAX_REPLICAS + 2)).is_err_and(|e| e.contains("fewer nodes")));
        }
    }

    #[test]
    fn replay_is_identical_and_reports_progress() -> Result<(), String> {
        let options = RunOptions { scenario: "steady".to_owned(), nodes: Some(3), seeds: 4..=4, jobs: 1, json: false };
        let outcome = run(&options)?.pop().ok_or("it has run")?;
        let file = std::env::temp_dir().join(format!("dunlin-replay-{}.yaml", std::process::id()));
        std::fs::write(&file, trace(&options, &outcome)?).map_err(|e| e.to_string())?;
        let watch = ProgressCounters::default();
        let replayed = replay(&file.display().to_string(), &watch);
        std::fs::remove_file(&file).map_err(|e| e.to_string())?;
        assert!(replayed?.is_same);
        assert_eq!((watch.done(), watch.past_ms() > 0), (1, true));
        Ok(())
    }

    #[test]
    fn every_scenario_is_listed_with_description() {
        assert_eq!(list().len(), names().count() + GENERATORS.len());
        assert!(list().iter().all(|(name, about)| show(name, 1, None).is_some() && about.len() > 20));
    }

    fn kill_one(seeds: RangeInclusive<u64>) -> RunOptions {
        RunOptions { scenario: "kill-one".to_owned(), nodes: Some(5), seeds, jobs: 1, json: false }
    }

    fn kill_one_world() -> World {
        World::new(Source::of("kill-one").expect("it is built in").scenario(1, Some(5)), Seed(1))
    }

    fn interrupted() -> ProgressCounters {
        let watch = ProgressCounters::default();
        watch.interrupt();
        watch
    }

    #[test]
    fn watching_does_not_change_the_trace() -> Result<(), String> {
        let mut world = kill_one_world();
        while world.advance(SECOND) {}
        assert_eq!(run(&kill_one(1..=1))?[0].trace_hash, Outcome::of(world, 1.0).trace_hash);
        Ok(())
    }

    #[test]
    fn run_interrupted_during_failover_reports_what_ran() -> Result<(), String> {
        let mut world = kill_one_world();
        world.start_recording();
        world.advance(25 * SECOND + SECOND / 4);
        assert!(!world.advance_watched(world.scenario.end, &interrupted()));
        let recording = world.take_recording();
        let runs = vec![(Outcome::of_interrupted(world, 1.0), recording)];
        let (outcomes, report) = build_report(&Source::of("kill-one")?, &kill_one(1..=1), runs, &interrupted())?;
        assert!(outcomes[0].violations.is_empty(), "the final checks would fail here");
        assert!(report.html.contains("Placements"));

        let document: serde_json::Value = serde_json::from_str(&report.json).map_err(|e| e.to_string())?;
        for text in [report.html, view(&document, false)] {
            assert!(text.contains("was interrupted at 25.250 s"), "{text}");
            assert!(!text.contains("promise was kept"), "{text}");
        }
        Ok(())
    }

    #[test]
    fn interrupt_before_first_event_leaves_one_marked_outcome() -> Result<(), String> {
        for seeds in [1..=1, 1..=9] {
            let (outcomes, report) = run_reported(&kill_one(seeds), &interrupted())?;
            assert_eq!(outcomes.len(), 1);
            assert_eq!(outcomes[0].events, 0);
            assert!(report.html.contains("Seed 1 was interrupted at 0.000 s"));
        }
        Ok(())
    }

    #[test]
    fn interrupt_after_last_seed_keeps_verdict_and_reruns_nothing() -> Result<(), String> {
        let source = Source::of("kill-one")?;
        let options = kill_one(1..=2);
        let runs = run_source(&source, &options, false, &ProgressCounters::default())?;
        let watch = interrupted();
        let (_, report) = build_report(&source, &options, runs, &watch)?;
        assert_eq!(watch.time_ms(), (0, 0));
        assert!(report.html.contains("Every promise was kept"));
        assert!(report.html.contains("stopped before it recorded this seed"));
        Ok(())
    }
}
