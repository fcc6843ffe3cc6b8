//! Runs one scenario at several cluster sizes and reports how its figures grow, as table rows and as curves.
//!
//! Every point is measured. Nothing is fitted or extrapolated.

use std::fmt;
use std::ops::RangeInclusive;

use serde::Serialize;

use crate::cli::{RunOptions, check, run_watched};
use crate::report::json::{DurationSamples, Outcome};
use crate::report::sweep::{page, svg};
use crate::scenario::MAX_HOSTS;
use crate::trace::measure::{Quantiles, Sample, nearest_rank};
use crate::trace::progress::ProgressCounters;

/// The maximum number of sizes. More would not improve the curves.
const MAX_SIZES: usize = 24;
/// Without explicit seeds, the runs of each size have about this many nodes in total, so that all sizes cost about the
/// same. A larger size runs once.
const NODES_PER_SIZE: u32 = 10_000;
/// The maximum runs per size without explicit seeds. With this many, noise in the medians is well below [`FLAT`].
const MAX_RUNS: u32 = 10;
/// A figure counts as independent of the cluster size if its largest median is at most this many times its smallest.
const FLAT: f64 = 1.5;

/// The options of `dunlin sim sweep`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SweepOptions {
    /// The name of a built-in scenario, or a file.
    pub scenario: String,
    /// The cluster sizes, which run one after the other.
    pub sizes: Vec<u32>,
    /// The seeds to run at each size. `None` means many seeds for small clusters and few for large ones.
    pub seeds: Option<RangeInclusive<u64>>,
    /// The number of parallel runs.
    pub jobs: usize,
}

/// The results for one cluster size.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct SizeRow {
    /// The number of nodes.
    pub nodes: u32,
    /// The number of replicas that the last writes requested.
    pub replicas: u32,
    /// The number of runs.
    pub seeds: usize,
    /// Runs that broke a promise.
    pub broken: usize,
    /// Host crashes in all runs. `detect_s` has one sample per crash and observer; one crash gives similar samples.
    pub deaths: u64,
    /// Replicas lost in all runs, which is the number of samples of `failover_s`.
    pub failovers: usize,
    /// The time from a host's crash until an observer marks it down, over all runs.
    pub detect_s: Quantiles,
    /// The time from a host's crash until each of its replicas is ready elsewhere.
    pub failover_s: Quantiles,
    /// The time from an instance's exit until a node drops it from DNS.
    pub dns_stale_s: Quantiles,
    /// Bytes per second sent by the median node, as the median over all runs.
    pub bytes_per_node_s_p50: u64,
    /// Bytes per second sent by the busiest node, as the median over all runs.
    pub bytes_per_node_s_max: u64,
    /// Packets and frames sent per node and second, as the median over all runs.
    pub messages_per_node_s: f64,
    /// Virtual seconds per real second. This measures the machine that ran the simulation, not the cluster.
    pub speed: f64,
}

/// The results for all cluster sizes.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Sweep {
    /// The scenario's name or path.
    pub scenario: String,
    /// The command that reproduces the sweep.
    pub command: String,
    /// One row per size, ascending.
    pub rows: Vec<SizeRow>,
    /// Whether detection and failover times are independent of the size. `None` for one size, or if nothing was lost.
    pub flat: Option<Flat>,
}

/// How much the medians differ between cluster sizes.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Flat {
    /// The largest allowed ratio of the largest median to the smallest.
    pub within: f64,
    /// True if every measured figure is within that ratio.
    pub holds: bool,
    /// The ratio for `detect_s`. `None` if a size has no median.
    pub detect: Option<f64>,
    /// The ratio for `failover_s`. `None` if a size has no median.
    pub failover: Option<f64>,
}

impl Flat {
    fn of(rows: &[SizeRow]) -> Option<Self> {
        let medians = |of: fn(&SizeRow) -> Option<f64>| rows.iter().filter_map(of).collect::<Vec<f64>>();
        let figures = [medians(|row| row.detect_s.p50), medians(|row| row.failover_s.p50)];
        if rows.len() < 2 || figures.iter().all(Vec::is_empty) {
            return None;
        }
        // A size without a median fails the check, because an undetected crash is worse than any delay.
        let apart = |medians: &Vec<f64>| {
            let (least, most) = medians.iter().fold((f64::MAX, 0.0), |(a, b), m| (f64::min(a, *m), f64::max(b, *m)));
            (medians.len() == rows.len()).then(|| most / least.max(1e-9))
        };
        let is_flat = |medians| apart(medians).is_some_and(|times| times <= FLAT);
        let holds = figures.iter().all(|medians| medians.is_empty() || is_flat(medians));
        let [detect, failover] = figures.each_ref().map(apart);
        Some(Self { within: FLAT, holds, detect, failover })
    }
}

impl fmt::Display for Flat {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let [detect, failover] =
            [self.detect, self.failover].map(|times| times.map_or_else(|| "-".to_owned(), |t| format!("{t:.2}")));
        let within = self.within;
        let holds = if self.holds { "yes" } else { "no" };
        write!(
            f,
            "flat within {within} times: {holds} (largest median of all sizes to the smallest: detection {detect}, failover {failover})"
        )
    }
}

impl Sweep {
    /// Renders the curves as a standalone SVG.
    #[must_use]
    pub fn svg(&self) -> String {
        svg(self)
    }

    /// Renders the curves and the rows as an HTML page.
    #[must_use]
    pub fn html(&self) -> String {
        page(self)
    }
}

impl SweepOptions {
    /// Parses a list such as `100,300,1000` into sorted, distinct sizes.
    ///
    /// # Errors
    /// Fails if a size is invalid or there are too many sizes.
    pub fn sizes(text: &str) -> Result<Vec<u32>, String> {
        let size = |word: &str| word.trim().parse::<u32>().ok().filter(|n| (1..=MAX_HOSTS).contains(n));
        let mut sizes: Vec<u32> = text
            .split(',')
            .map(|word| {
                size(word).ok_or_else(|| {
                    format!("--sizes {text}: {word:?} is not a node count from 1 to {MAX_HOSTS}; write 100,300,1000")
                })
            })
            .collect::<Result<_, _>>()?;
        sizes.sort_unstable();
        sizes.dedup();
        if sizes.len() > MAX_SIZES {
            return Err(format!("--sizes: {} sizes given; the maximum is {MAX_SIZES}", sizes.len()));
        }
        Ok(sizes)
    }

    /// Returns the seeds to run at a cluster size.
    #[must_use]
    pub fn seeds_of(&self, nodes: u32) -> RangeInclusive<u64> {
        let runs = (NODES_PER_SIZE / nodes.max(1)).clamp(1, MAX_RUNS);
        self.seeds.clone().unwrap_or_else(|| 1..=u64::from(runs))
    }
}

/// Runs all sizes, smallest first. Before each size it calls `begins` with that size and the results so far. The caller
/// can save those results in case the size is too large for the machine.
///
/// # Errors
/// Fails like [`crate::cli::run`], before anything runs.
pub fn sweep(options: &SweepOptions, watch: &ProgressCounters, begins: &dyn Fn(u32, &Sweep)) -> Result<Sweep, String> {
    let sizes: Vec<String> = options.sizes.iter().map(ToString::to_string).collect();
    let mut command = format!("dunlin sim sweep {} --sizes {}", options.scenario, sizes.join(","));
    if let Some(seeds) = &options.seeds {
        command.push_str(&format!(" --seeds {}..{}", seeds.start(), seeds.end()));
    }
    let of_size = |nodes: &u32| {
        let SweepOptions { scenario, jobs, .. } = options.clone();
        RunOptions { scenario, nodes: Some(*nodes), seeds: options.seeds_of(*nodes), jobs, json: false }
    };
    options.sizes.iter().try_for_each(|nodes| check(&of_size(nodes)))?;
    let mut swept = Sweep { scenario: options.scenario.clone(), command, rows: Vec::new(), flat: None };
    for nodes in &options.sizes {
        begins(*nodes, &swept);
        swept.rows.push(row(*nodes, &run_watched(&of_size(nodes), watch)?));
        swept.flat = Flat::of(&swept.rows);
    }
    Ok(swept)
}

fn row(nodes: u32, outcomes: &[Outcome]) -> SizeRow {
    let times = |of: fn(&DurationSamples) -> &Vec<Sample>| {
        let mut all: Vec<f64> = outcomes.iter().flat_map(|o| of(&o.samples)).map(|sample| sample.value_s).collect();
        all.sort_by(f64::total_cmp);
        let at = |percent| nearest_rank(&all, percent, 100);
        Quantiles { p50: at(50), p90: at(90), p99: at(99), max: at(100) }
    };
    let middle = |of: fn(&Outcome) -> u64| {
        let mut all: Vec<u64> = outcomes.iter().map(of).collect();
        all.sort_unstable();
        all.get(all.len() / 2).copied().unwrap_or(0)
    };
    let mut messages: Vec<f64> = outcomes.iter().map(|o| o.messages_per_node_s).collect();
    messages.sort_by(f64::total_cmp);
    let (simulated, real) =
        outcomes.iter().fold((0.0, 0.0), |(virtual_s, real_s), o| (virtual_s + o.simulated_s, real_s + o.wall_s));
    SizeRow {
        nodes,
        replicas: outcomes.first().map_or(0, |o| o.replicas),
        seeds: outcomes.len(),
        broken: outcomes.iter().filter(|o| !o.violations.is_empty()).count(),
        deaths: outcomes.iter().filter_map(|o| o.faults.get("crash-hosts")).sum(),
        failovers: outcomes.iter().map(|o| o.samples.failover.len()).sum(),
        detect_s: times(|t| &t.detect),
        failover_s: times(|t| &t.failover),
        dns_stale_s: times(|t| &t.dns_stale),
        bytes_per_node_s_p50: middle(|o| o.bytes_per_node_s.p50),
        bytes_per_node_s_max: middle(|o| o.bytes_per_node_s.max),
        messages_per_node_s: messages.get(messages.len() / 2).copied().unwrap_or(0.0),
        speed: simulated / f64::max(real, 1e-9),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sizes_are_sorted_and_deduplicated() {
        assert_eq!(SweepOptions::sizes("300, 100,300"), Ok(vec![100, 300]));
        for bad in ["", "10,", "0", "many", "10,100001"] {
            assert!(SweepOptions::sizes(bad).is_err_and(|e| e.contains("100,300,1000")), "{bad}");
        }
    }

    #[test]
    fn each_size_has_a_row_and_a_point_on_every_curve() -> Result<(), String> {
        let options = SweepOptions { scenario: "kill-one".to_owned(), sizes: vec![4, 8], seeds: Some(1..=2), jobs: 1 };
        let begun = std::cell::RefCell::new(Vec::new());
        let swept = sweep(&options, &ProgressCounters::default(), &|nodes, so_far| {
            begun.borrow_mut().push((nodes, so_far.rows.len()));
        })?;
        assert_eq!(begun.into_inner(), [(4, 0), (8, 1)]);
        assert_eq!(
            swept.rows.iter().map(|r| (r.nodes, r.replicas, r.seeds, r.broken)).collect::<Vec<_>>(),
            [(4, 11, 2, 0), (8, 19, 2, 0)]
        );
        assert!(swept.rows.iter().all(|r| r.detect_s.p50.is_some() && r.failover_s.max.is_some()));
        // Each run crashes one host.
        assert!(swept.rows.iter().all(|r| r.deaths == 2 && r.failovers > 0), "{:?}", swept.rows);
        assert!(swept.flat.is_some_and(|flat| flat.detect >= Some(1.0) && flat.failover >= Some(1.0)));
        let svg = swept.svg();
        // One point per size on 12 curves: three each for detection, failover and DNS, two for bytes, one for messages.
        assert_eq!(svg.matches("<circle").count(), 2 * (3 + 3 + 3 + 2 + 1), "{svg}");
        assert!(svg.starts_with("<svg xmlns=") && swept.html().contains(&options.scenario));
        Ok(())
    }

    #[test]
    fn small_clusters_get_more_seeds_unless_seeds_are_given() {
        let mut options = SweepOptions { scenario: String::new(), sizes: Vec::new(), seeds: None, jobs: 1 };
        let sizes = [10, 1_000, 3_000, 10_000, MAX_HOSTS];
        assert_eq!(sizes.map(|nodes| options.seeds_of(nodes)), [1..=10, 1..=10, 1..=3, 1..=1, 1..=1]);
        options.seeds = Some(4..=9);
        assert!(sizes.iter().all(|nodes| options.seeds_of(*nodes) == (4..=9)));
    }

    #[test]
    fn flat_is_judged_by_the_medians_of_all_sizes() {
        let flat = |medians: &[(Option<f64>, Option<f64>)]| {
            let size = |(detect, failover): &(Option<f64>, Option<f64>)| {
                let mut size = row(1, &[]);
                size.detect_s.p50 = *detect;
                size.failover_s.p50 = *failover;
                size
            };
            Flat::of(&medians.iter().map(size).collect::<Vec<_>>())
        };
        let holds = |medians: &[_]| flat(medians).map(|flat| flat.holds);
        assert_eq!(holds(&[(Some(2.0), Some(3.0)), (Some(1.5), Some(4.5)), (Some(2.0), Some(4.0))]), Some(true));
        // The smallest cluster need not be the fastest.
        assert_eq!(holds(&[(Some(3.2), Some(3.0)), (Some(2.0), Some(3.0))]), Some(false));
        assert_eq!(holds(&[(Some(2.0), Some(3.0)), (Some(2.0), Some(4.6))]), Some(false));
        // If one size has no median, a crash went undetected. If no size has one, there was nothing to detect.
        let unnoticed = flat(&[(Some(2.0), Some(3.0)), (None, Some(3.0))]);
        assert!(unnoticed.is_some_and(|flat| !flat.holds && flat.to_string().contains(": no ")), "{unnoticed:?}");
        assert_eq!(holds(&[(None, Some(0.1)), (None, Some(0.1))]), Some(true));
        assert_eq!([flat(&[(None, None), (None, None)]), flat(&[(Some(2.0), Some(3.0))])], [None, None]);
    }

    #[test]
    fn invalid_size_is_rejected_before_any_size_runs() {
        let sizes = vec![4, 100_000];
        let options = SweepOptions { scenario: "kill-one".to_owned(), sizes, seeds: Some(1..=1), jobs: 1 };
        let begins = |nodes, _: &Sweep| panic!("{nodes} nodes began");
        assert!(sweep(&options, &ProgressCounters::default(), &begins).is_err_and(|e| e.contains("on 100000 nodes")));
    }

    #[test]
    fn overlapping_size_labels_are_omitted() {
        let rows = [10, 9_000, 9_900, 10_000].map(|nodes| row(nodes, &[]));
        let svg = Sweep { scenario: String::new(), command: String::new(), rows: rows.to_vec(), flat: None }.svg();
        // Each of the five charts has the same labels.
        let named = |size: &str| svg.matches(&format!(">{size}</text>")).count();
        assert_eq!(["10", "9,000", "9,900", "10,000"].map(named), [5, 0, 0, 5], "{svg}");
    }
}
