//! Reduces a failing run to a small one that breaks the same invariant: fewer faults, hosts and replicas, a simpler
//! network and earlier times. It applies delta debugging (Zeller and Hildebrandt, 2002) to the steps of the script,
//! then tries one simplification after another until none succeeds.
//!
//! A candidate is kept if it breaks the same invariant with the current seed or one of a few others. Other seeds are
//! needed because each removal shifts all later events, which can hide a rare race. Shrinking never makes the
//! invariants harder to keep than in the original run. It keeps the settle time and the steps that end a fault,
//! preferably a calm phase, which ends all faults. A fault without effect does not count as a failure.

use std::sync::Arc;

use dunlin_gossip::model::ServiceKey;
use dunlin_gossip::rng::Seed;

use crate::check::state::Violation;
use crate::cli::parse_file;
use crate::scenario::{Action, Count, Cut, HostFault, Recorded, Scenario, Start, Step, Target, Zones};
use crate::world::World;
use crate::world::net::{Conditions, HostNo};
use crate::world::queue::{MS, Nanos, SECOND};

/// How many seeds are tried besides the last one that failed.
const OTHER_SEEDS: u64 = 4;
/// The gaps between steps that shrinking tries, shortest first.
const GAPS: &[Nanos] = &[100 * MS, SECOND, 5 * SECOND];
/// A run continues this long after it must have settled, to catch invariants that break again.
const AFTER: Nanos = 10 * SECOND;
/// With fewer hosts than this, one host is half of the cluster, and its loss always causes a slow failover.
const MIN_FAILOVER_HOSTS: u32 = 3;

/// The result of shrinking.
#[derive(Clone, PartialEq, Debug)]
pub struct Shrunk {
    /// The reduced scenario, with its recorded result.
    pub scenario: Scenario,
    /// The violation that it causes.
    pub violation: Violation,
    /// How many runs it took.
    pub runs: u64,
}

/// The progress of shrinking.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Progress {
    /// Runs so far.
    pub runs: u64,
    /// The number of steps in the smallest script so far.
    pub lines: usize,
    /// The number of hosts in that script.
    pub hosts: u32,
}

/// Shrinks a failing run. Stops after `budget` runs.
///
/// # Errors
/// The run breaks no invariant.
pub fn shrink(
    scenario: &Scenario,
    seed: u64,
    budget: u64,
    progress: &mut dyn FnMut(Progress),
) -> Result<Shrunk, String> {
    let mut world = World::new(Arc::new(scenario.clone()), Seed(seed));
    world.run();
    let Some((violation, failure)) = world.checks.violations.first().cloned().zip(Failure::of(&world, 0)) else {
        return Err(format!("seed {seed} of {} keeps every promise: there is nothing to shrink", scenario.name));
    };
    let mut first = with_script(scenario, &world);
    first.may_miss = violation.invariant != "fault";
    let mut search = Search { failure, budget, runs: 1, seed, best: None, progress };
    let as_it_was = Scenario { may_miss: first.may_miss, ..scenario.clone() };
    if !search.keep(with_calm(first.clone())) && !search.keep(first) && !search.keep(as_it_was) {
        // No candidate reproduces the failure, so the original run is the smallest known.
        let recorded = Some(recorded(&world, seed));
        return Ok(Shrunk { scenario: Scenario { recorded, ..scenario.clone() }, violation, runs: search.runs });
    }
    search.run_to_fixpoint();
    let Some(best) = search.best.take() else { return Err("nothing was tried".to_owned()) };
    Ok(Shrunk { scenario: best.scenario, violation: best.violation, runs: search.runs })
}

/// The seed and result of a run, to be stored with its scenario.
pub(crate) fn recorded(world: &World, seed: u64) -> Recorded {
    let mut breaks: Vec<String> = world.checks.violations.iter().map(|v| v.invariant.clone()).collect();
    breaks.sort();
    breaks.dedup();
    Recorded { seed, trace_hash: format!("{:016x}", world.trace), breaks }
}

/// The scenario with all random choices fixed as in the given run.
fn with_script(scenario: &Scenario, world: &World) -> Scenario {
    let hosts = scenario.hosts;
    let mut scripted = Scenario { timeline: world.faults.script.clone(), churn: None, ..scenario.clone() };
    for service in &mut scripted.services {
        service.replicas = Count::Fixed(service.replicas.among(hosts));
        service.rollout = service.rollout_among(hosts);
        service.pace = None;
    }
    for step in &mut scripted.timeline {
        if let Action::Scale { replicas, .. } = &mut step.action {
            *replicas = Count::Fixed(replicas.among(hosts));
        }
    }
    scripted
}

/// Appends a calm phase for all hosts, unless the scenario has one.
fn with_calm(mut scenario: Scenario) -> Scenario {
    let has_calm = scenario.timeline.iter().any(|step| matches!(step.action, Action::Calm { .. }));
    let all = (0..scenario.hosts).collect();
    let at = scenario.quiet_from();
    if !has_calm {
        scenario.timeline.push(Step { at, action: Action::Calm { core: Target::Hosts(all) } });
    }
    scenario
}

/// True if a step ends other steps' faults. Without that step, the invariants might be impossible to keep.
const fn is_needed(action: &Action, has_calm: bool) -> bool {
    match action {
        Action::Calm { .. } => true,
        Action::Heal(_)
        | Action::Restart { .. }
        | Action::HostFault { how: HostFault::FreeDisk | HostFault::StartEngine, .. } => !has_calm,
        _ => false,
    }
}

/// The failure that a candidate has to reproduce.
#[derive(PartialEq, Eq, Debug)]
struct Failure {
    invariant: String,
    /// The topic of the violation. All limits share the invariant `limits` and all faults share `fault`, so the topic
    /// says which limit or fault it was.
    which: Option<String>,
    /// For a limit, the service whose replica exceeded it, if known.
    service: Option<ServiceKey>,
}

impl Failure {
    /// The failure of a run's violation with this index.
    fn of(world: &World, index: usize) -> Option<Self> {
        let Violation { invariant, topic, .. } = world.checks.violations.get(index)?;
        let is_limit = invariant == "limits";

        let scope = world.checks.scopes.iter().find(|scope| scope.violation == index).filter(|_| is_limit);
        let service = scope.and_then(|scope| scope.replicas.first()).map(|replica| replica.service.clone());
        Some(Self { invariant: invariant.clone(), which: topic.clone(), service })
    }

    /// The minimum number of hosts. With fewer, the same limit would be exceeded for another reason.
    fn least_hosts(&self) -> u32 {
        let is_outage = matches!(self.which.as_deref(), Some("failover" | "dark"));
        if is_outage { MIN_FAILOVER_HOSTS } else { 1 }
    }
}

struct BestRun {
    scenario: Scenario,
    violation: Violation,
}

struct Search<'a> {
    failure: Failure,
    budget: u64,
    runs: u64,
    /// The last seed that failed.
    seed: u64,
    best: Option<BestRun>,
    progress: &'a mut dyn FnMut(Progress),
}

impl Search<'_> {
    fn scenario(&self) -> Option<Scenario> {
        self.best.as_ref().map(|best| best.scenario.clone())
    }

    /// Runs a candidate. If it reproduces the failure, keeps it as the best and returns true.
    fn keep(&mut self, mut candidate: Scenario) -> bool {
        candidate.end = candidate.quiet_from() + candidate.settle + AFTER;
        candidate.recorded = None;
        // The result is saved as a file, which cannot hold every scenario: it rounds times to microseconds, for one.
        let Ok(candidate) = parse_file("", &candidate.text()) else { return false };
        if self.scenario().is_some_and(|best| Scenario { recorded: None, ..best } == candidate) {
            return false;
        }

        let candidate = Arc::new(candidate);
        for seed in [self.seed].into_iter().chain(1..=OTHER_SEEDS) {
            if self.runs >= self.budget {
                return false;
            }
            self.runs += 1;
            let mut world = World::new(Arc::clone(&candidate), Seed(seed));
            world.run();
            let is_match = |index: &usize| Failure::of(&world, *index).as_ref() == Some(&self.failure);
            let broken = (0..world.checks.violations.len()).find(is_match);
            if let Some(violation) = broken.and_then(|index| world.checks.violations.get(index)).cloned() {
                let recorded = Some(recorded(&world, seed));
                let scenario = Scenario { recorded, ..candidate.as_ref().clone() };
                (self.progress)(Progress { runs: self.runs, lines: scenario.timeline.len(), hosts: scenario.hosts });
                self.best = Some(BestRun { scenario, violation });
                self.seed = seed;
                return true;
            }
        }
        false
    }

    /// Tries a change to the best scenario. `change` returns `None` if it does not apply.
    fn change(&mut self, change: impl FnOnce(&mut Scenario) -> Option<()>) -> bool {
        let Some(mut candidate) = self.scenario() else { return false };
        let before = candidate.clone();
        change(&mut candidate).is_some() && candidate != before && self.keep(candidate)
    }

    fn run_to_fixpoint(&mut self) {
        loop {
            let mut has_shrunk = self.fewer_lines();
            has_shrunk |= self.fewer_hosts();
            has_shrunk |= self.smaller_lines();
            has_shrunk |= self.smaller_services();
            has_shrunk |= self.simplify_world();
            has_shrunk |= self.shorten_gaps();
            if !has_shrunk || self.runs >= self.budget {
                return;
            }
        }
    }

    /// Removes blocks of steps, from long blocks down to single steps.
    fn fewer_lines(&mut self) -> bool {
        let mut has_shrunk = false;
        let mut length = self.lines().div_ceil(2);
        while length > 0 {
            let mut from = 0;
            while from < self.lines() {
                let left_out = self.change(|scenario| {
                    let has_calm = scenario.timeline.iter().any(|step| matches!(step.action, Action::Calm { .. }));
                    let mut line = 0;
                    scenario.timeline.retain(|step| {
                        line += 1;
                        !(from + 1..=from + length).contains(&line) || is_needed(&step.action, has_calm)
                    });
                    Some(())
                });
                has_shrunk |= left_out;
                // If the block has to stay, move past it.
                from += if left_out { 0 } else { length };
            }
            length /= 2;
        }
        has_shrunk
    }

    fn lines(&self) -> usize {
        self.best.as_ref().map_or(0, |best| best.scenario.timeline.len())
    }

    /// Removes half of the hosts at a time, then single hosts.
    fn fewer_hosts(&mut self) -> bool {
        let mut has_shrunk = false;
        let least = self.failure.least_hosts();
        while self.change(|scenario| {
            let keep = scenario.hosts.div_ceil(2).max(least);
            (keep..scenario.hosts).rev().try_for_each(|host| without_host(scenario, host))
        }) {
            has_shrunk = true;
        }
        let mut host = self.best.as_ref().map_or(0, |best| best.scenario.hosts);
        while host > 0 {
            host -= 1;
            has_shrunk |= self.change(|scenario| without_host(scenario, host).filter(|()| scenario.hosts >= least));
        }
        has_shrunk
    }

    /// Removes single hosts from the target of each step.
    fn smaller_lines(&mut self) -> bool {
        let mut has_shrunk = false;
        for line in 0..self.lines() {
            let mut index = 0;
            loop {
                let mut is_there = false;
                let smaller = self.change(|scenario| {
                    let Some(Target::Hosts(hosts)) = scenario.timeline.get_mut(line)?.action.target() else {
                        return None;
                    };
                    is_there = index < hosts.len();
                    if !is_there || hosts.len() < 2 {
                        return None;
                    }
                    hosts.remove(index);
                    Some(())
                });
                has_shrunk |= smaller;
                if !is_there {
                    break;
                }
                if !smaller {
                    index += 1;
                }
            }
        }
        has_shrunk
    }

    fn smaller_services(&mut self) -> bool {
        let mut has_shrunk = false;
        let mut service = self.best.as_ref().map_or(0, |best| best.scenario.services.len());
        while service > 0 {
            service -= 1;
            let left_out = self.change(|scenario| {
                let name = scenario.services.get(service)?.name.clone();
                let is_scaled = |action: &Action| {
                    matches!(action, Action::Scale { service, .. } | Action::Rollout { service, .. } if *service == name)
                };
                scenario.timeline.retain(|step| !is_scaled(&step.action));
                scenario.services.remove(service);
                scenario.load.retain(|load| load.service != name);
                Some(())
            });
            has_shrunk |= left_out;
            if left_out {
                continue;
            }
            has_shrunk |= self.change(|scenario| {
                let line = scenario.services.get_mut(service)?;
                line.behaviour = line.default_behaviour();
                Some(())
            });
            for divide in [|_: u32| 1, |n: u32| n / 2, |n: u32| n.saturating_sub(1)] {
                while self.change(|scenario| {
                    let Count::Fixed(n) = &mut scenario.services.get_mut(service)?.replicas else { return None };
                    *n = divide(*n).max(1);
                    Some(())
                }) {
                    has_shrunk = true;
                }
            }
        }
        has_shrunk
    }

    /// Resets the network, zone and clock settings to their defaults, one at a time.
    fn simplify_world(&mut self) -> bool {
        type Change = fn(&mut Scenario);
        let changes: &[Change] = &[
            |s| s.network = Conditions::default(),
            |s| s.network.loss = Conditions::default().loss,
            |s| s.network.duplicate = Conditions::default().duplicate,
            |s| s.network.reorder = Conditions::default().reorder,
            |s| s.network.jitter = 0,
            |s| s.network.bandwidth = 0,
            |s| (s.network.latency, s.network.pairs) = (Conditions::default().latency, None),
            |s| s.zones = Zones::default(),
            |s| (s.skew_ms, s.drift_ppm) = (0, 0),
        ];
        let mut has_shrunk = false;
        for change in changes {
            has_shrunk |= self.change(|scenario| {
                change(scenario);
                Some(())
            });
        }
        // A cold start is the most complex. The other two are equally simple.
        for start in [Start::Warm, Start::Joined] {
            has_shrunk |= self.change(|scenario| {
                let is_cold = matches!(scenario.start, Start::Cold { .. });
                scenario.start = start;
                is_cold.then_some(())
            });
        }
        has_shrunk
    }

    /// Rounds the times of the steps down to seconds, and shortens the gaps between them.
    fn shorten_gaps(&mut self) -> bool {
        let mut has_shrunk = self.change(|scenario| {
            scenario.timeline.iter_mut().for_each(|step| step.at -= step.at % SECOND);
            Some(())
        });
        for line in 0..self.lines() {
            for gap in GAPS {
                let closed = self.change(|scenario| {
                    let before = line.checked_sub(1).map_or(0, |before| scenario.timeline[before].at);
                    let surplus = scenario.timeline.get(line)?.at.checked_sub(before + gap).filter(|by| *by > 0)?;
                    scenario.timeline.iter_mut().skip(line).for_each(|step| step.at -= surplus);
                    Some(())
                });
                has_shrunk |= closed;
                if closed {
                    break;
                }
            }
        }
        has_shrunk
    }
}

/// Removes a host and renumbers the later ones. `None` if the world or a calm phase would have no host left.
fn without_host(scenario: &mut Scenario, gone: HostNo) -> Option<()> {
    if scenario.hosts <= 1 {
        return None;
    }
    scenario.hosts -= 1;
    if let Some(sites) = &mut scenario.sites {
        sites.remove_host(gone);
    }
    for step in &mut scenario.timeline {
        let is_pairs = matches!(step.action, Action::Cut { how: Cut::Pairs | Cut::HalfPairs, .. });
        let Some(Target::Hosts(hosts)) = step.action.target() else { continue };
        if is_pairs {
            let rest =
                hosts.as_chunks::<2>().0.iter().filter(|pair| !pair.contains(&gone)).flatten().copied().collect();
            *hosts = rest;
        } else {
            hosts.retain(|host| *host != gone);
        }
        hosts.iter_mut().filter(|host| **host > gone).for_each(|host| *host -= 1);
    }
    let calm_of_nobody =
        |step: &mut Step| matches!(&step.action, Action::Calm { core: Target::Hosts(hosts) } if hosts.is_empty());
    if scenario.timeline.iter_mut().any(calm_of_nobody) {
        return None;
    }
    let is_empty = |action: &mut Action| matches!(action.target(), Some(Target::Hosts(hosts)) if hosts.is_empty());
    scenario.timeline.retain_mut(|step| !is_empty(&mut step.action));
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::parse;

    /// A swizzle cuts and heals its hosts at random nanoseconds. The budget ends before any time is rounded.
    #[test]
    fn file_of_a_shrunk_run_replays_with_the_recorded_trace() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: running\nservices: [{name: db, replicas: 1, ready: 4s}]\n\
                    timeline: [{at: 1s, swizzle: {hosts: 2, within: 1s}}, {at: 3s, kill-processes: 100%}]\n\
                    limits: {dark: 1s}\nsettle: 10s\nend: 15s\n";
        let shrunk = shrink(&parse("x", text)?, 1, 2, &mut |_| {})?;
        let saved = parse("x", &shrunk.scenario.text())?;
        assert!(saved.timeline.iter().any(|step| matches!(step.action, Action::Cut { how: Cut::Clog, .. })));

        let expected = saved.recorded.clone().ok_or("it has no result")?;
        let mut world = World::new(Arc::new(saved), Seed(expected.seed));
        world.run();
        assert_eq!(recorded(&world, expected.seed), expected);
        Ok(())
    }

    #[test]
    fn shrinking_limit_violation_keeps_service_that_caused_it() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 2\nstart: running\nservices:\n  - {name: api, replicas: 1, ready: 2s}\n  \
                    - {name: db, replicas: 1, ready: 4s}\ntimeline: [{at: 2s, kill-processes: 100%}]\n\
                    limits: {dark: 1s}\nsettle: 10s\nend: 13s\n";
        let scenario = parse("x", text)?;
        let mut world = World::new(Arc::new(scenario.clone()), Seed(1));
        world.run();
        let failure = Failure::of(&world, 0).ok_or("it keeps all promises")?;
        let service = failure.service.as_ref().map(ToString::to_string);
        assert_eq!((failure.which.as_deref(), service.as_deref()), (Some("dark"), Some("sim/db")));
        let mut unseen = |_: Progress| {};
        let mut search = Search { failure, budget: 10, runs: 0, seed: 1, best: None, progress: &mut unseen };
        let only = |name: &str| {
            let mut less = scenario.clone();
            less.services.retain(|line| line.name == name);
            less
        };
        assert!(!search.keep(only("api")), "api exceeds the same limit, but that is another failure");
        assert!(search.keep(only("db")));
        Ok(())
    }
}
