//! Records a run over time for the report: a bounded series of samples, and where each replica ran.
//!
//! The recorder only reads the world between two events. It queues no events and uses no randomness, so a run is
//! identical with and without it. Its memory use is bounded for any scenario.

mod sample;

use std::cmp::Reverse;
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::scenario::Step;
use crate::trace::run_log::{Kind, RunLog};
use crate::trace::stays::Stays;
use crate::world::host_names::HostNames;
use crate::world::net::{Conditions, HostNo};
use crate::world::queue::{MS, Nanos};

/// The maximum number of samples per run. They are evenly spaced.
const MAX_SAMPLES: u64 = 600;
/// The minimum interval between two samples.
const MIN_STEP: Nanos = 10 * MS;
/// The number of nodes that get a row in the heat map.
const MAX_HEAT: usize = 40;

/// Evenly spaced samples, with one column per figure. A column that ends in `_per_s` is a rate since the previous
/// sample. All others are instantaneous values.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Series {
    /// The time of the sample, in virtual seconds.
    pub(crate) at_s: Vec<f64>,
    /// Nodes whose agent is running.
    pub(crate) nodes_up: Vec<u64>,
    /// Replicas that should run, according to the agreed state. Job slots count while they should be in progress.
    pub(crate) wanted: Vec<u64>,
    /// Wanted replicas that run somewhere.
    pub(crate) running: Vec<u64>,
    /// Wanted replicas that are ready somewhere.
    pub(crate) ready: Vec<u64>,
    /// Processes beyond one for each wanted replica.
    pub(crate) surplus: Vec<u64>,
    /// The number of distinct states that the nodes hold.
    pub(crate) states: Vec<u64>,
    /// The number of nodes that hold the most common state.
    pub(crate) agree: Vec<u64>,
    /// The number of members that a node considers alive, itself included: the minimum over the sampled nodes.
    pub(crate) alive_min: Vec<u64>,
    /// The median number of members that a node considers alive.
    pub(crate) alive_median: Vec<u64>,
    /// The maximum number of members that a node considers alive.
    pub(crate) alive_max: Vec<u64>,
    /// The bytes that all nodes send, headers included. The next five columns split them by kind.
    pub(crate) bytes_per_s: Vec<u64>,
    /// Membership probes and their piggybacked data.
    pub(crate) probe_bytes_per_s: Vec<u64>,
    /// Greetings and acknowledgements on links.
    pub(crate) control_bytes_per_s: Vec<u64>,
    /// Pushes of new records.
    pub(crate) push_bytes_per_s: Vec<u64>,
    /// Anti-entropy and full state transfers.
    pub(crate) sync_bytes_per_s: Vec<u64>,
    /// Link handshakes and keep-alives.
    pub(crate) link_bytes_per_s: Vec<u64>,
    /// DNS answers with an instance that is not ready, summed over all nodes.
    pub(crate) stale: Vec<u64>,
    /// Ready instances that are missing from a node's DNS answers, summed over all nodes.
    pub(crate) missing: Vec<u64>,
}

/// A heat map of state convergence, with one character per host and sample: `.` for the most common state, `x` for
/// another state, and a space if the agent is down.
#[derive(Clone, PartialEq, Debug, Default, Serialize, Deserialize)]
pub(crate) struct HeatMap {
    /// All hosts during the run. At the end, only the `MAX_HEAT` hosts that diverged longest.
    pub(crate) hosts: Vec<HostNo>,
    /// The characters of each host in `hosts`.
    pub(crate) letters: Vec<String>,
    /// The number of omitted hosts that diverged or were down at any time.
    pub(crate) left_out: usize,
}

impl HeatMap {
    /// Creates an empty map for `hosts` hosts.
    fn new(hosts: u32) -> Self {
        let hosts: Vec<HostNo> = (0..hosts).collect();
        Self { letters: vec![String::new(); hosts.len()], hosts, left_out: 0 }
    }

    /// Keeps the hosts that diverged longest, in that order. Ties go to the host that was down longest.
    fn worst(self) -> Self {
        let count = |letters: &str, of: char| letters.chars().filter(|letter| *letter == of).count();
        let mut rows: Vec<(HostNo, String)> = self.hosts.into_iter().zip(self.letters).collect();
        rows.sort_by_cached_key(|(_, letters)| Reverse((count(letters, 'x'), count(letters, ' '))));
        let left_out = rows.iter().skip(MAX_HEAT).filter(|(_, letters)| letters.contains(['x', ' '])).count();
        rows.truncate(MAX_HEAT);
        let (hosts, letters) = rows.into_iter().unzip();
        Self { hosts, letters, left_out }
    }
}

/// Takes the samples.
#[derive(Debug)]
pub(crate) struct Recorder {
    step: Nanos,
    next: Nanos,
    /// The bytes sent up to the last sample, in total and by kind.
    bytes_before: (u64, BTreeMap<Kind, u64>),
    series: Series,
    heat: HeatMap,
}

/// The recorded data of one run.
#[derive(Clone, Debug)]
pub(crate) struct Recording {
    /// The scenario's one-line description.
    pub(crate) about: String,
    pub(crate) end: Nanos,
    /// The initial network conditions.
    pub(crate) network: Conditions,
    /// The time at which the last fault or write is over.
    pub(crate) quiet_from: Nanos,
    /// The time by which the cluster must have settled.
    pub(crate) settle_by: Nanos,
    pub(crate) series: Series,
    pub(crate) heat: HeatMap,
    pub(crate) stays: Stays,
    /// The traffic, false positives, failovers and causes of violations.
    pub(crate) run_log: RunLog,
    /// The timeline as it ran, with all random choices resolved.
    pub(crate) script: Vec<Step>,
    /// The names of the hosts.
    pub(crate) names: HostNames,
}

impl Recorder {
    /// Creates a recorder for a run that lasts until `end`.
    pub(crate) fn new(end: Nanos, hosts: u32) -> Self {
        let step = end.div_ceil(MAX_SAMPLES).next_multiple_of(MIN_STEP).max(MIN_STEP);
        let series = Series::default();
        let heat = HeatMap::new(hosts);
        Self { step, next: step, bytes_before: (0, BTreeMap::new()), series, heat }
    }

    /// The time of the next sample, which reads all cores.
    pub(crate) const fn next_at(&self) -> Nanos {
        self.next
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn heat_map_keeps_one_diverging_host_of_a_thousand() {
        let mut heat = HeatMap::new(1_000);
        heat.letters.iter_mut().for_each(|letters| letters.push_str("......"));
        for (host, letters) in [(333, ".x...."), (777, "..xxx."), (998, ".   ..")] {
            heat.letters[host] = letters.to_owned();
        }
        let HeatMap { hosts, letters, left_out } = heat.worst();
        assert_eq!((hosts.len(), letters.len()), (MAX_HEAT, MAX_HEAT));
        assert_eq!(hosts[..4], [777, 333, 998, 0]);
        assert_eq!(letters[..2], ["..xxx.", ".x...."]);
        let all = HeatMap { letters: vec!["x".to_owned(); 1_000], ..HeatMap::new(1_000) };
        assert_eq!((left_out, all.worst().left_out), (0, 1_000 - MAX_HEAT));
    }
}
