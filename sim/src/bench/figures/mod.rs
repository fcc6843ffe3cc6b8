//! Measures the benchmark figures at any cluster size, such as propagation time, false positives and idle traffic. It
//! compares them with their goals and with the results of an earlier build.
//!
//! No figure is a real time: each depends only on the code, the cluster size and the seed.

mod rows;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::rows::{ROWS, Reading, Row};
use crate::cli::{check_nodes, fits, run_generated};
use crate::scenario::{Scenario, parse};
use crate::trace::progress::ProgressCounters;

/// The seed of all rows.
const SEED: u64 = 1;

/// The results of an earlier build, by row and figure.
pub type Baseline = BTreeMap<String, BTreeMap<String, f64>>;

/// A measurement as it is saved to a file.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct SavedFigures {
    /// The number of hosts in each run.
    pub nodes: u32,
    /// The values.
    pub figures: Baseline,
}

/// One measured figure.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Figure {
    /// The name of the row, which identifies the scenario.
    pub row: &'static str,
    /// The row's description.
    pub about: &'static str,
    /// The figure's name, with its unit.
    pub figure: &'static str,
    /// The measured value. `None` if the run had no samples.
    pub value: Option<f64>,
    /// The goal at 1,000 nodes, as an upper bound.
    pub goal: Option<f64>,
    /// The value from the earlier build.
    pub baseline: Option<f64>,
    /// The number of promises that the row's run broke.
    pub broken: usize,
}

/// Returns the name and description of each row.
#[must_use]
pub fn list() -> Vec<(&'static str, &'static str)> {
    ROWS.iter().map(|row| (row.name, row.about)).collect()
}

/// Runs the named rows one after the other, each with `nodes` hosts. An empty `names` selects all rows.
///
/// # Errors
/// Fails before anything runs if a row is unknown, the baseline has another size, or `nodes` is out of range.
pub fn measure(
    names: &[String],
    nodes: u32,
    baseline: Option<&SavedFigures>,
    watch: &ProgressCounters,
) -> Result<Vec<Figure>, String> {
    if let Some(unknown) = names.iter().find(|name| !ROWS.iter().any(|row| row.name == **name)) {
        let known: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
        return Err(format!("there is no row {unknown}; there are {}", known.join(", ")));
    }
    if let Some(other) = baseline.filter(|stored| stored.nodes != nodes) {
        return Err(format!("the baseline is for {} nodes, but this run has {nodes}", other.nodes));
    }
    check_nodes(nodes)?;
    let chosen = ROWS.iter().filter(|row| names.is_empty() || names.iter().any(|name| name == row.name));
    let worlds: Vec<(&Row, Scenario)> =
        chosen.map(|row| Ok((row, world(row, nodes)?))).collect::<Result<_, String>>()?;
    let mut figures = Vec::new();
    for (row, scenario) in worlds {
        let outcome = run_generated(scenario, SEED, watch)?;
        let was = |figure: &str| baseline?.figures.get(row.name)?.get(figure).copied();
        let figure = |Reading { name, value, most }: Reading| Figure {
            row: row.name,
            about: row.about,
            figure: name,
            value,
            goal: most,
            baseline: was(name),
            broken: outcome.violations.len(),
        };
        figures.extend((row.read)(&outcome).into_iter().map(figure));
    }
    Ok(figures)
}

/// Builds and validates the scenario of a row.
fn world(row: &Row, nodes: u32) -> Result<Scenario, String> {
    let scenario = parse(row.name, &(row.scenario)(nodes))?;
    fits(&scenario).map(|()| scenario)
}

/// Converts measured figures to their saved form.
#[must_use]
pub fn stored(nodes: u32, measured: &[Figure]) -> SavedFigures {
    let mut figures = Baseline::new();
    for figure in measured {
        if let Some(value) = figure.value {
            figures.entry(figure.row.to_owned()).or_default().insert(figure.figure.to_owned(), value);
        }
    }
    SavedFigures { nodes, figures }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::MAX_HOSTS;

    #[test]
    fn detection_by_all_nodes_ends_with_the_last_observer() -> Result<(), String> {
        let figures = measure(&["deaths".to_owned()], 8, None, &ProgressCounters::default())?;
        let of = |name| figures.iter().find(|figure| figure.figure == name).and_then(|figure| figure.value);
        assert!(of("all max s").is_some() && of("all max s") == of("max s"), "{figures:#?}");
        assert!(of("all p50 s") > of("p50 s"), "{figures:#?}");
        Ok(())
    }

    #[test]
    fn dns_is_briefly_stale_after_a_crash_and_after_a_failed_health_check() -> Result<(), String> {
        let figures = measure(&["names", "names-hung"].map(str::to_owned), 8, None, &ProgressCounters::default())?;
        assert_eq!(figures.len(), 6);
        assert!(figures.iter().all(|figure| figure.value > Some(0.0)), "{figures:#?}");
        Ok(())
    }

    #[test]
    fn every_row_keeps_its_replicas_per_host_at_any_size() -> Result<(), String> {
        for row in ROWS {
            let replicas = |nodes| {
                let scenario = world(row, nodes)?;
                Ok::<u32, String>(scenario.services.iter().map(|line| line.replicas.among(nodes)).sum())
            };
            let of_ten = replicas(10)?;
            for nodes in [2_001, 20_000, MAX_HOSTS] {
                assert_eq!(u64::from(replicas(nodes)?) * 10, u64::from(of_ten) * u64::from(nodes), "{}", row.name);
            }
        }
        assert!(measure(&[], MAX_HOSTS + 1, None, &ProgressCounters::default()).is_err());
        Ok(())
    }
}
