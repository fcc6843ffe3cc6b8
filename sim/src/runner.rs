//! Runs one seed, on as many threads as pay off.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};
use std::sync::Arc;
use std::time::Instant;

use dunlin_gossip::rng::Seed;
use rayon_core::ThreadPoolBuilder;

use crate::report::json::Outcome;
use crate::scenario::Scenario;
use crate::trace::progress::ProgressCounters;
use crate::trace::recording::Recording;
use crate::world::World;
use crate::world::core_slot::Conflict;

/// The fewest hosts for which threads pay off. In `zone-outage`, they gain nothing with 200, and a third with 400.
const MIN_HOSTS: u32 = 300;
/// The least work in a virtual millisecond for which threads gain more than they cost.
const MIN_BUSY_WORK: u64 = 100;

/// The outcome of a run, and its recording if one was requested.
pub(crate) type Run = (Outcome, Option<Recording>);

/// How one world uses threads.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Threads {
    pub(crate) count: usize,
    /// The cores' work in a virtual millisecond from which calls run side by side.
    pub(crate) busy_work: u64,
}

impl Threads {
    /// The threads of one world while `jobs` worlds share the machine.
    pub(crate) fn choose(scenario: &Scenario, jobs: usize) -> Self {
        // Some checkers of data read other hosts' cores after a call.
        let pays_off = scenario.hosts >= MIN_HOSTS && !scenario.has_data();
        let processors = if pays_off { std::thread::available_parallelism().map_or(1, usize::from) } else { 1 };
        // This is four times the work of idle hosts, whose calls are shorter than a handover to another thread.
        let busy_work = u64::from(scenario.hosts / 10).max(MIN_BUSY_WORK);
        Self { count: (processors / jobs).max(1), busy_work }
    }
}

/// Runs one seed. The real clock is read only for the report's `wall_s`; the simulated world cannot see it.
#[allow(clippy::disallowed_methods, reason = "measures the simulator, not the simulated")]
pub(crate) fn run_one(
    scenario: &Arc<Scenario>,
    seed: u64,
    threads: Threads,
    is_recorded: bool,
    watch: &ProgressCounters,
) -> Run {
    let begin = Instant::now();
    let create_world = || {
        watch.start_seed(scenario.end);
        let mut world = World::new(Arc::clone(scenario), Seed(seed));
        if is_recorded {
            world.start_recording();
        }
        world
    };

    let (mut world, is_finished) = run_world(create_world, threads, watch);
    let recording = world.take_recording();
    if !is_finished {
        return (Outcome::of_interrupted(world, begin.elapsed().as_secs_f64()), recording);
    }
    let outcome = Outcome::of(world, begin.elapsed().as_secs_f64());
    watch.finish_seed(!outcome.violations.is_empty());
    (outcome, recording)
}

/// Runs a world, and tells whether it has reached its end. After a [`Conflict`], it creates the world again.
pub(crate) fn run_world(create_world: impl Fn() -> World, threads: Threads, watch: &ProgressCounters) -> (World, bool) {
    if threads.count > 1
        && let Some(run) = run_on_pool(create_world(), threads, watch)
    {
        return run;
    }
    let mut world = create_world();
    let is_finished = world.advance_watched(world.scenario.end, watch);
    (world, is_finished)
}

/// Runs a world on a pool, and tells whether it has reached its end. `None` after a [`Conflict`], or without threads.
pub(crate) fn run_on_pool(mut world: World, threads: Threads, watch: &ProgressCounters) -> Option<(World, bool)> {
    let pool = ThreadPoolBuilder::new().num_threads(threads.count).build().ok()?;
    let run = || {
        world.use_pool(threads.busy_work);
        let is_finished = world.advance_watched(world.scenario.end, watch);
        // The outcome reads all cores, so a wrong call that nothing has noticed must raise its conflict here.
        for host in &world.hosts {
            host.node.get();
        }
        is_finished
    };
    match catch_unwind(AssertUnwindSafe(|| pool.install(run))) {
        Ok(is_finished) => Some((world, is_finished)),
        Err(why) if why.is::<Conflict>() => {
            watch.restart_seed(world.now);
            None
        }
        Err(why) => resume_unwind(why),
    }
}
