//! Renders the results of runs as JSON, as one self-contained HTML page, and for the terminal.
//! This module writes no files.

mod chart;
mod charts;
mod distribution;
mod document;
mod failovers;
mod heat;
mod html;
pub(crate) mod json;
mod lamport;
mod marks;
mod markup;
mod placements;
mod scale;
pub(crate) mod sweep;
mod tables;
pub(crate) mod terminal;
mod time_axis;
mod timeline;

use distribution::Distribution;
use json::{DurationSamples, Outcome};

use crate::cli::RunOptions;
use crate::scenario::Scenario;
use crate::trace::recording::Recording;

/// A report of one run or many.
#[derive(Clone, Debug)]
pub struct Report {
    /// The self-contained HTML page.
    pub html: String,
    /// The content of `report.json`.
    pub json: String,
}

/// The outcome of a run and its recording.
pub(crate) type Shown<'a> = (&'a Outcome, &'a Recording);

/// The input for rendering a report.
struct ReportInput<'a> {
    options: &'a RunOptions,
    outcomes: &'a [Outcome],
    /// The run that the time charts show.
    shown: &'a Outcome,
    /// The recording of that run.
    recording: &'a Recording,
    /// The run with the slowest failover, unless that is `shown`.
    slowest: Option<Shown<'a>>,
    marks: Vec<marks::Mark>,
    rows: Vec<placements::Row<'a>>,
    distributions: Vec<Distribution>,
}

impl Report {
    pub(crate) fn new(
        options: &RunOptions,
        outcomes: &[Outcome],
        shown: &Outcome,
        recording: &Recording,
        slowest: Option<Shown<'_>>,
    ) -> Result<Self, String> {
        let suspects: Vec<_> = shown.violations.iter().filter_map(|violation| violation.replica.as_ref()).collect();
        let input = ReportInput {
            options,
            outcomes,
            shown,
            recording,
            slowest,
            marks: marks::marks(&recording.script, &recording.network, &recording.names),
            rows: placements::rows(recording, &suspects),
            distributions: distributions(outcomes),
        };
        let json = document::text(&input).map_err(|e| format!("the report cannot be written as JSON: {e}"))?;
        Ok(Self { html: html::text(&input), json })
    }
}

impl ReportInput<'_> {
    fn is_interrupted(&self) -> bool {
        self.outcomes.iter().any(|outcome| outcome.is_interrupted)
    }

    /// Returns the command that reproduces a seed.
    fn command(&self, seed: u64) -> String {
        let nodes = self.options.nodes.map(|nodes| format!(" --nodes {nodes}")).unwrap_or_default();
        format!("dunlin sim run {}{nodes} --seed {seed}", dunlin_core::text::quoted(&self.options.scenario))
    }
}

/// Returns a recording without samples, for a seed that an interrupt kept from being recorded.
pub(crate) fn empty_recording(scenario: &Scenario) -> Recording {
    Recording {
        about: scenario.about.clone(),
        end: 0,
        network: scenario.network.clone(),
        quiet_from: scenario.quiet_from(),
        settle_by: scenario.quiet_from() + scenario.settle,
        series: Default::default(),
        heat: Default::default(),
        stays: Default::default(),
        run_log: Default::default(),
        script: Vec::new(),
        names: Default::default(),
    }
}

/// Returns the run to show in detail: the first that broke a promise, or else the slowest.
pub(crate) fn worst(outcomes: &[Outcome]) -> Option<&Outcome> {
    outcomes.iter().find(|outcome| !outcome.violations.is_empty()).or_else(|| slowest(outcomes))
}

/// Returns the run with the slowest failover, if that failover is slower than any in `shown`.
pub(crate) fn slower<'a>(outcomes: &'a [Outcome], shown: &Outcome) -> Option<&'a Outcome> {
    let longest = |outcome: &Outcome| outcome.failover_s.max.unwrap_or(0.0);
    slowest(outcomes).filter(|outcome| longest(outcome) > longest(shown))
}

/// Returns the run with the longest failover. Ties go to the longest stale DNS answer, then to the longest deploy.
fn slowest(outcomes: &[Outcome]) -> Option<&Outcome> {
    let slow = |outcome: &Outcome| {
        [outcome.failover_s, outcome.dns_stale_s, outcome.deploy_s].map(|figure| figure.max.unwrap_or(0.0))
    };
    outcomes.iter().reduce(|worst, next| {
        let a = slow(worst);
        let b = slow(next);
        let later = a.iter().zip(&b).map(|(a, b)| a.total_cmp(b)).find(|order| order.is_ne());
        if later.is_some_and(std::cmp::Ordering::is_lt) { next } else { worst }
    })
}

/// Merges the samples of each duration figure over all runs.
fn distributions(outcomes: &[Outcome]) -> Vec<Distribution> {
    let of = |field, title, about, samples: fn(&DurationSamples) -> &Vec<crate::trace::measure::Sample>| {
        let mut sorted: Vec<f64> =
            outcomes.iter().flat_map(|outcome| samples(&outcome.samples)).map(|sample| sample.value_s).collect();
        sorted.sort_by(f64::total_cmp);
        Distribution { field, title, about, sorted }
    };
    vec![
        of("detect_s", "Detection", "From a host's crash until an observer marks it down", |t| &t.detect),
        of("failover_s", "Failover", "From the loss of a host until a replica is ready again", |t| &t.failover),
        of("dns_stale_s", "Stale names", "From an instance's exit until a node drops it from DNS", |t| &t.dns_stale),
        of("deploy_s", "Deploys", "From a deploy until all its replicas are ready", |t| &t.deploy),
        of("state_converge_s", "States", "From a write or a heal until all states are equal", |t| &t.state_converge),
        of("membership_converge_s", "Membership", "From a membership change until every node knows it", |t| {
            &t.membership_converge
        }),
        of("dark_s", "Dark", "How long a fault left a service without a ready replica", |t| &t.outage),
        of("duplicate_s", "Duplicates", "How long a replica ran twice at one version", |t| &t.duplicate),
    ]
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use dunlin_gossip::model::{AllocId, ReplicaKey, ServiceKey, ServiceName, Slot};
    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::check::state::Violation;
    use crate::operators::stack;
    use crate::scenario::{self, Action, Crash, Step, Target};
    use crate::trace::failover::Loss;
    use crate::trace::measure::{Quantiles, Sample};
    use crate::trace::recording::{HeatMap, Series};
    use crate::trace::run_log::{Causes, Kind, Message, Note, RunLog};
    use crate::trace::stays::Stays;
    use crate::world::World;
    use crate::world::host_names::HostNames;
    use crate::world::net::Conditions;
    use crate::world::queue::SECOND;

    const HOSTS: u32 = 1_000;

    fn outcome(seed: u64) -> Outcome {
        let text = scenario::text("kill-one").expect("it is built in");
        let small = Scenario { hosts: 3, ..scenario::parse("kill-one", text).expect("it can be read") };
        let mut outcome = Outcome::of(World::new(Arc::new(small), Seed(seed)), 1.0);
        outcome.nodes = HOSTS;
        let detail = "host 1 says <this> & that; ".repeat(100);
        let violation = Violation {
            invariant: "p3-progress".to_owned(),
            at_s: 3.0,
            what: detail.clone(),
            detail,
            ..Violation::default()
        };
        outcome.violations = vec![violation; 20];
        let samples = (0..20_000_u32).map(|n| Sample { at_s: 1.0, value_s: f64::from(n * n % 9_973) / 1e3 });
        outcome.samples.detect = samples.collect();
        outcome
    }

    /// Returns the largest causal history that the report draws.
    fn largest_causes(violation: usize) -> Causes {
        let at = |n: u32| u64::from(n) * SECOND / 7;
        let message = |n| Message {
            from: n % 8,
            to: (n + 3) % 8,
            sent: at(n),
            arrives: Some(at(n) + SECOND / 1_000),
            kind: Kind::Push,
        };
        let text = "sim/web.1234 on n567: running, at some revision";
        let notes = (0..40).map(|n| Note { at: at(n) + 5, host: n % 8, text: text.to_owned() }).collect();
        Causes { violation, at: at(41), hosts: (0..8).collect(), messages: (0..30).map(message).collect(), notes }
    }

    /// Returns a recording that exceeds every limit of the page.
    fn recording() -> Recording {
        let end = 90 * SECOND;
        let column = |by: u64| (0..600_u64).map(|n| n * by * 7_919 % 100_000).collect::<Vec<u64>>();
        let series = Series {
            at_s: (0..600_u32).map(|n| f64::from(n) * 0.15).collect(),
            nodes_up: column(2),
            wanted: column(3),
            running: column(5),
            ready: column(7),
            surplus: column(11),
            states: column(13),
            agree: column(17),
            alive_min: column(19),
            alive_median: column(23),
            alive_max: column(29),
            bytes_per_s: column(31),
            probe_bytes_per_s: column(43),
            control_bytes_per_s: column(47),
            push_bytes_per_s: column(53),
            sync_bytes_per_s: column(59),
            link_bytes_per_s: column(61),
            stale: column(37),
            missing: column(41),
        };
        let mut stays = Stays::default();
        for n in 1..=2_000 {
            let service = ServiceKey { stack: stack(), service: ServiceName::new("web").expect("a name") };
            let replica = ReplicaKey { service, slot: Slot::Number(n) };
            for turn in 0..90 {
                stays.started(turn * SECOND, &replica, n % HOSTS, AllocId(turn));
                stays.ready(turn * SECOND + SECOND / 3, &replica, AllocId(turn));
                stays.ended(turn * SECOND + SECOND, &replica, AllocId(turn));
            }
        }
        let crash = |n| Action::Crash { what: Crash::Hosts, hosts: Target::Hosts((n..HOSTS).collect()) };
        let script = (0..900).map(|n| Step { at: u64::from(n) * SECOND / 10, action: crash(n) }).collect();
        let network = Conditions::default();
        let about = String::new();
        let quiet_from = 60 * SECOND;
        let settle_by = 80 * SECOND;
        let heat = HeatMap { hosts: (0..60).collect(), letters: vec![".x".repeat(300); 60], left_out: 0 };
        let run_log = RunLog { causes: (0..20).map(largest_causes).collect(), ..RunLog::default() };
        let names = HostNames::default();
        Recording { about, end, network, quiet_from, settle_by, series, heat, stays, run_log, script, names }
    }

    #[test]
    fn page_size_is_bounded_for_any_recording() {
        let first = outcome(0);
        let again = Outcome { samples: DurationSamples::default(), ..first.clone() };
        let rest = (1..400).map(|seed| Outcome { seed, ..again.clone() });
        let outcomes: Vec<Outcome> = [first].into_iter().chain(rest).collect();
        let options =
            RunOptions { scenario: "kill-one".to_owned(), nodes: Some(HOSTS), seeds: 0..=399, jobs: 1, json: false };
        let report = Report::new(&options, &outcomes, &outcomes[0], &recording(), None).expect("it can be written");
        assert!(report.html.len() < 1_500_000, "{} bytes", report.html.len());
        assert_eq!(report.html.matches("What led to it").count(), 20, "each broken promise of the run that is shown");
        assert!(report.html.contains("7960 more are in report.json"));
    }

    #[test]
    fn slowest_seed_is_explained_beside_the_seed_that_broke_a_promise() {
        let service = ServiceKey { stack: stack(), service: ServiceName::new("web").expect("a name") };
        let replica = ReplicaKey { service, slot: Slot::Number(1) };
        let mut slow = recording();
        slow.run_log.failovers.record_loss(SECOND, &replica, 3, Loss::Crash);
        slow.run_log.failovers.ready(26 * SECOND, &replica, 4, []);
        let outcomes = [outcome(3), Outcome { violations: Vec::new(), ..outcome(17) }];
        let options = RunOptions { scenario: "kill-one".to_owned(), nodes: None, seeds: 3..=17, jobs: 1, json: false };
        let report = Report::new(&options, &outcomes, &outcomes[0], &recording(), Some((&outcomes[1], &slow)))
            .expect("it can be written");
        for part in ["Seed 17 had the slowest failover", "kill-one --seed 17", "n3 died; ready on n4 after 25"] {
            assert!(report.html.contains(part), "no {part}");
        }
        assert!(report.json.contains("\"slowest\":{\"seed\":17,"));
    }

    #[test]
    fn the_worst_run_is_the_first_that_broke_a_promise_or_else_the_slowest() {
        let with = |seed, failover, violations| {
            let failover_s = Quantiles { max: failover, ..Quantiles::default() };
            Outcome { seed, failover_s, violations, ..outcome(1) }
        };
        let broken = outcome(1).violations;
        let slow =
            [with(1, Some(2.0), vec![]), with(2, Some(3.0), vec![]), with(3, Some(3.0), vec![]), with(4, None, vec![])];
        assert_eq!(worst(&slow).map(|outcome| outcome.seed), Some(2));
        let bad = [with(1, Some(2.0), vec![]), with(2, None, broken.clone()), with(3, Some(9.0), broken)];
        assert_eq!(worst(&bad).map(|outcome| outcome.seed), Some(2));
        // The broken seed does not explain why another seed's failover took 9 s.
        assert_eq!(slower(&bad, &bad[1]).map(|outcome| outcome.seed), Some(3));
        assert!(slower(&bad, &bad[2]).is_none() && slower(&slow, &slow[1]).is_none());
        assert!(worst(&[]).is_none());
    }
}
