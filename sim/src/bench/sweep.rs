//! One scenario in flocks of several sizes: how its figures grow with the flock, as rows, and as curves in a page of their own.
//!
//! Never: a fit or an extrapolation; what is drawn was run.

use std::fmt;
use std::ops::RangeInclusive;

use serde::Serialize;

use crate::cli::{RunOptions, check, run_watched};
use crate::report::json::{Outcome, Timed};
use crate::report::sweep::{page, svg};
use crate::scenario::MAX_HOSTS;
use crate::trace::measure::{Quantiles, Sample};
use crate::trace::progress::Watch;

/// More sizes make no better curve.
const MAX_SIZES: usize = 24;
/// Where no seeds are named, the runs of a size have so many nodes together, so that each size costs about the same; a size larger
/// than that runs once,
const NODES_IN_ALL: u32 = 10_000;
/// and a small one so often. Chance in medians then no longer shows beside what [`FLAT`] allows.
const MOST_RUNS: u32 = 10;
/// A figure whose largest median is at most so many times the smallest does not grow with the flock.
const FLAT: f64 = 1.5;

/// What to run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SweepOptions {
    /// The name of a built-in scenario, or a file.
    pub scenario: String,
    /// So many nodes, one flock after the other.
    pub sizes: Vec<u32>,
    /// Of each size one run for each; if none are named, many of small flocks and few of large ones.
    pub seeds: Option<RangeInclusive<u64>>,
    /// Runs at a time.
    pub jobs: usize,
}

/// What came of one size.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct SizeRow {
    /// So many nodes.
    pub nodes: u32,
    /// How many replicas the last writes asked for.
    pub replicas: u32,
    /// Runs.
    pub seeds: usize,
    /// Runs that broke a promise.
    pub broken: usize,
    /// Hosts that died in all its runs. Of each death `detect_s` has a sample from every observer, and these are much alike.
    pub deaths: u64,
    /// Replicas that were lost in all its runs: the samples of `failover_s`.
    pub failovers: usize,
    /// Over the samples of all its runs: from a host's death to an observer holding it down.
    pub detect_s: Quantiles,
    /// From a host's death to each of its replicas being ready elsewhere.
    pub failover_s: Quantiles,
    /// From an instance's end to its going from a node's answers.
    pub dns_stale_s: Quantiles,
    /// Bytes that a node sent in a second: of the middle run, its middle node,
    pub bytes_per_node_s_p50: u64,
    /// and its busiest.
    pub bytes_per_node_s_max: u64,
    /// Packets and frames that a node sent in a second, in the middle run.
    pub messages_per_node_s: f64,
    /// Virtual seconds in a real one; the machine's, not the flock's.
    pub speed: f64,
}

/// All sizes.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Sweep {
    /// Which scenario.
    pub scenario: String,
    /// The command that runs it again.
    pub command: String,
    /// A row a size, ascending.
    pub rows: Vec<SizeRow>,
    /// Whether detection and failover stay as they are while the flock grows; none for one size, and where nothing was lost.
    pub flat: Option<Flat>,
}

/// How far the medians of all sizes lie apart.
#[derive(Clone, Copy, PartialEq, Debug, Serialize)]
pub struct Flat {
    /// So many times the smallest median the largest may be.
    pub within: f64,
    /// Whether those of both figures are, or of the one that was measured.
    pub holds: bool,
    /// So many times the smallest it is: of `detect_s`; none if a size has no median.
    pub detect: Option<f64>,
    /// The same of `failover_s`.
    pub failover: Option<f64>,
}

impl Flat {
    fn of(rows: &[SizeRow]) -> Option<Self> {
        let medians = |of: fn(&SizeRow) -> Option<f64>| rows.iter().filter_map(of).collect::<Vec<f64>>();
        let figures = [medians(|row| row.detect_s.p50), medians(|row| row.failover_s.p50)];
        if rows.len() < 2 || figures.iter().all(Vec::is_empty) {
            return None;
        }
        // A size at which nobody noticed is worse than any time that it could have taken.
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
        let (within, holds) = (self.within, if self.holds { "yes" } else { "no" });
        write!(
            f,
            "flat within {within} times: {holds} (largest median of all sizes to the smallest: detection {detect}, failover {failover})"
        )
    }
}

impl Sweep {
    /// The curves as one drawing that stands alone.
    #[must_use]
    pub fn svg(&self) -> String {
        svg(self)
    }

    /// The same as a page, with the rows as a table.
    #[must_use]
    pub fn html(&self) -> String {
        page(self)
    }
}

impl SweepOptions {
    /// The sizes of `100,300,1000`, ascending.
    ///
    /// # Errors
    /// What is wrong, and what to write.
    pub fn sizes(text: &str) -> Result<Vec<u32>, String> {
        let size = |word: &str| word.trim().parse::<u32>().ok().filter(|n| (1..=MAX_HOSTS).contains(n));
        let mut sizes: Vec<u32> = text
            .split(',')
            .map(|word| {
                size(word).ok_or_else(|| {
                    format!("--sizes {text}: {word:?} is no number of nodes up to {MAX_HOSTS}; write 100,300,1000")
                })
            })
            .collect::<Result<_, _>>()?;
        sizes.sort_unstable();
        sizes.dedup();
        if sizes.len() > MAX_SIZES {
            return Err(format!("--sizes: {} sizes are more than the {MAX_SIZES} that make a curve", sizes.len()));
        }
        Ok(sizes)
    }

    /// The seeds with which a size runs.
    #[must_use]
    pub fn seeds_of(&self, nodes: u32) -> RangeInclusive<u64> {
        let runs = (NODES_IN_ALL / nodes.max(1)).clamp(1, MOST_RUNS);
        self.seeds.clone().unwrap_or_else(|| 1..=u64::from(runs))
    }
}

/// Runs all sizes, the smallest first. `begins` is told which comes now, and what came of those before: a size that is too large for
/// the machine takes nothing of it along.
///
/// # Errors
/// As [`crate::cli::run`]; nothing has run then.
pub fn sweep(options: &SweepOptions, watch: &Watch, begins: &dyn Fn(u32, &Sweep)) -> Result<Sweep, String> {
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
    let times = |of: fn(&Timed) -> &Vec<Sample>| {
        let mut all: Vec<f64> = outcomes.iter().flat_map(|o| of(&o.samples)).map(|sample| sample.value_s).collect();
        all.sort_by(f64::total_cmp);
        let at = |percent: usize| all.get((all.len() * percent).div_ceil(100).max(1) - 1).copied();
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
    fn sizes_are_read_in_any_order_and_once() {
        assert_eq!(SweepOptions::sizes("300, 100,300"), Ok(vec![100, 300]));
        for bad in ["", "10,", "0", "many", "10,100001"] {
            assert!(SweepOptions::sizes(bad).is_err_and(|e| e.contains("100,300,1000")), "{bad}");
        }
    }

    #[test]
    fn each_size_has_a_row_and_a_point_on_every_curve() -> Result<(), String> {
        let options = SweepOptions { scenario: "kill-one".to_owned(), sizes: vec![4, 8], seeds: Some(1..=2), jobs: 1 };
        let begun = std::cell::RefCell::new(Vec::new());
        let swept = sweep(&options, &Watch::default(), &|nodes, so_far| {
            begun.borrow_mut().push((nodes, so_far.rows.len()));
        })?;
        assert_eq!(begun.into_inner(), [(4, 0), (8, 1)]);
        assert_eq!(
            swept.rows.iter().map(|r| (r.nodes, r.replicas, r.seeds, r.broken)).collect::<Vec<_>>(),
            [(4, 11, 2, 0), (8, 19, 2, 0)]
        );
        assert!(swept.rows.iter().all(|r| r.detect_s.p50.is_some() && r.failover_s.max.is_some()));
        // One host dies in a run.
        assert!(swept.rows.iter().all(|r| r.deaths == 2 && r.failovers > 0), "{:?}", swept.rows);
        assert!(swept.flat.is_some_and(|flat| flat.detect >= Some(1.0) && flat.failover >= Some(1.0)));
        let svg = swept.svg();
        // Detection, failover, stale names: three curves each; bytes: two; messages: one. A point for each size.
        assert_eq!(svg.matches("<circle").count(), 2 * (3 + 3 + 3 + 2 + 1), "{svg}");
        assert!(svg.starts_with("<svg xmlns=") && swept.html().contains(&options.scenario));
        Ok(())
    }

    #[test]
    fn small_flocks_run_often_and_large_ones_once_unless_seeds_are_named() {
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
                (size.detect_s.p50, size.failover_s.p50) = (*detect, *failover);
                size
            };
            Flat::of(&medians.iter().map(size).collect::<Vec<_>>())
        };
        let holds = |medians: &[_]| flat(medians).map(|flat| flat.holds);
        assert_eq!(holds(&[(Some(2.0), Some(3.0)), (Some(1.5), Some(4.5)), (Some(2.0), Some(4.0))]), Some(true));
        // The smallest flock need not be the fastest.
        assert_eq!(holds(&[(Some(3.2), Some(3.0)), (Some(2.0), Some(3.0))]), Some(false));
        assert_eq!(holds(&[(Some(2.0), Some(3.0)), (Some(2.0), Some(4.6))]), Some(false));
        // Where one size has no median, somebody's death went unnoticed; where none has, there was nothing to notice.
        let unnoticed = flat(&[(Some(2.0), Some(3.0)), (None, Some(3.0))]);
        assert!(unnoticed.is_some_and(|flat| !flat.holds && flat.to_string().contains(": no ")), "{unnoticed:?}");
        assert_eq!(holds(&[(None, Some(0.1)), (None, Some(0.1))]), Some(true));
        assert_eq!([flat(&[(None, None), (None, None)]), flat(&[(Some(2.0), Some(3.0))])], [None, None]);
    }

    #[test]
    fn a_size_that_cannot_be_is_refused_before_the_first_one_runs() {
        let sizes = vec![4, 100_000];
        let options = SweepOptions { scenario: "kill-one".to_owned(), sizes, seeds: Some(1..=1), jobs: 1 };
        let begins = |nodes, _: &Sweep| panic!("{nodes} nodes began");
        assert!(sweep(&options, &Watch::default(), &begins).is_err_and(|e| e.contains("on 100000 nodes")));
    }

    #[test]
    fn sizes_without_room_for_their_names_have_a_point_and_no_name() {
        let rows = [10, 9_000, 9_900, 10_000].map(|nodes| row(nodes, &[]));
        let svg = Sweep { scenario: String::new(), command: String::new(), rows: rows.to_vec(), flat: None }.svg();
        // One chart under the other has the same names.
        let named = |size: &str| svg.matches(&format!(">{size}</text>")).count();
        assert_eq!(["10", "9,000", "9,900", "10,000"].map(named), [5, 0, 0, 5], "{svg}");
    }
}
