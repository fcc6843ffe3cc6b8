//! Figures: how soon a flock knows, whom it gives up wrongly and what it says at rest, in worlds of any size, beside the goals
//! and beside what an earlier build came to.
//!
//! Never: a time of the machine's; a row's figures are a function of the code, the size and the seed.

mod rows;

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use self::rows::{ROWS, Reading, Row};
use crate::cli::{check_nodes, fits, run_made};
use crate::scenario::{Scenario, parse};
use crate::trace::progress::Watch;

/// All rows run with it.
const SEED: u64 = 1;

/// What earlier builds came to: row, figure, value.
pub type Baseline = BTreeMap<String, BTreeMap<String, f64>>;

/// What is stored of a measurement.
#[derive(Clone, PartialEq, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Stored {
    /// So many hosts in each world.
    pub nodes: u32,
    /// The values.
    pub figures: Baseline,
}

/// One measured figure.
#[derive(Clone, PartialEq, Debug, Serialize)]
pub struct Figure {
    /// Which world.
    pub row: &'static str,
    /// What is measured in it.
    pub about: &'static str,
    /// Which figure, with its unit.
    pub figure: &'static str,
    /// None if nothing was there to be measured.
    pub value: Option<f64>,
    /// At most so much is the goal at 1,000 nodes.
    pub goal: Option<f64>,
    /// What it was.
    pub baseline: Option<f64>,
    /// Promises that were broken in that world.
    pub broken: usize,
}

/// The rows: name and what they measure.
#[must_use]
pub fn list() -> Vec<(&'static str, &'static str)> {
    ROWS.iter().map(|row| (row.name, row.about)).collect()
}

/// Runs these rows, or all, with so many hosts each, one after the other.
///
/// # Errors
/// There is no such row, the baseline is of another size, or a world cannot have so many nodes; nothing has run then.
pub fn measure(names: &[String], nodes: u32, baseline: Option<&Stored>, watch: &Watch) -> Result<Vec<Figure>, String> {
    if let Some(unknown) = names.iter().find(|name| !ROWS.iter().any(|row| row.name == **name)) {
        let known: Vec<&str> = ROWS.iter().map(|row| row.name).collect();
        return Err(format!("there is no row {unknown}; there are {}", known.join(", ")));
    }
    if let Some(other) = baseline.filter(|stored| stored.nodes != nodes) {
        return Err(format!("the baseline is of {} nodes, this is of {nodes}", other.nodes));
    }
    check_nodes(nodes)?;
    let chosen = ROWS.iter().filter(|row| names.is_empty() || names.iter().any(|name| name == row.name));
    let worlds: Vec<(&Row, Scenario)> =
        chosen.map(|row| Ok((row, world(row, nodes)?))).collect::<Result<_, String>>()?;
    let mut figures = Vec::new();
    for (row, scenario) in worlds {
        let outcome = run_made(scenario, SEED, watch)?;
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

/// What a row runs, if it can be run.
fn world(row: &Row, nodes: u32) -> Result<Scenario, String> {
    let scenario = parse(row.name, &(row.scenario)(nodes))?;
    fits(&scenario).map(|()| scenario)
}

/// What is worth keeping of a measurement.
#[must_use]
pub fn stored(nodes: u32, measured: &[Figure]) -> Stored {
    let mut figures = Baseline::new();
    for figure in measured {
        if let Some(value) = figure.value {
            figures.entry(figure.row.to_owned()).or_default().insert(figure.figure.to_owned(), value);
        }
    }
    Stored { nodes, figures }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::scenario::MAX_HOSTS;

    #[test]
    fn a_death_is_known_at_all_once_the_last_of_them_knows() -> Result<(), String> {
        let figures = measure(&["deaths".to_owned()], 8, None, &Watch::default())?;
        let of = |name| figures.iter().find(|figure| figure.figure == name).and_then(|figure| figure.value);
        assert!(of("all max s").is_some() && of("all max s") == of("max s"), "{figures:#?}");
        assert!(of("all p50 s") > of("p50 s"), "{figures:#?}");
        Ok(())
    }

    #[test]
    fn names_are_stale_for_a_while_after_a_death_and_after_a_failed_check() -> Result<(), String> {
        let figures = measure(&["names", "names-hung"].map(str::to_owned), 8, None, &Watch::default())?;
        assert_eq!(figures.len(), 6);
        assert!(figures.iter().all(|figure| figure.value > Some(0.0)), "{figures:#?}");
        Ok(())
    }

    #[test]
    fn every_row_has_a_world_of_any_size_with_as_many_replicas_a_host() -> Result<(), String> {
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
        assert!(measure(&[], MAX_HOSTS + 1, None, &Watch::default()).is_err());
        Ok(())
    }
}
