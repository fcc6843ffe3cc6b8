//! Collects the values of dunlin and of its peers, and renders them as Markdown or as JSON.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::{Value, json};

use super::SIZES;
use crate::report::number;

/// The program that a value belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Tool {
    Dunlin,
    Compose,
    Dockerd,
    Rsync,
    Restic,
}

impl Tool {
    fn name(self) -> &'static str {
        match self {
            Self::Dunlin => "dunlin",
            Self::Compose => "Compose",
            Self::Dockerd => "dockerd",
            Self::Rsync => "rsync",
            Self::Restic => "restic",
        }
    }
}

#[derive(Default)]
struct Row {
    what: String,
    unit: &'static str,
    peer: Option<Tool>,
    /// dunlin's values by size.
    own_values: BTreeMap<usize, f64>,
    /// The peer's values by size.
    peer_values: BTreeMap<usize, f64>,
}

/// The quotient, unless a value is missing or the divisor was too small to measure.
fn divide(dividend: Option<&f64>, divisor: Option<&f64>) -> Option<f64> {
    Some(dividend? / divisor.filter(|divisor| **divisor > 0.0)?)
}

impl Row {
    fn ratio(&self, size: usize) -> Option<f64> {
        divide(self.own_values.get(&size), self.peer_values.get(&size))
    }

    fn growth(&self) -> Option<f64> {
        divide(self.own_values.get(&SIZES[1]), self.own_values.get(&SIZES[0]))
    }

    /// The largest factor by which the row exceeds its peer, or by which it grows faster than its input.
    fn excess(&self) -> Option<f64> {
        let beyond_input = self.growth().map(|growth| growth / SIZES[1] as f64);
        SIZES.into_iter().filter_map(|size| self.ratio(size)).chain(beyond_input).max_by(f64::total_cmp)
    }
}

/// The rows, in the order of their first values.
#[derive(Default)]
pub(crate) struct Table {
    seed: u64,
    /// The size to which new values belong.
    size: usize,
    versions: BTreeSet<String>,
    rows: Vec<Row>,
}

impl Table {
    pub(super) fn new(seed: u64) -> Self {
        Self { seed, ..Self::default() }
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.rows.is_empty()
    }

    pub(super) fn begin_size(&mut self, size: usize) {
        self.size = size;
    }

    pub(super) fn add_version(&mut self, program: String) {
        self.versions.insert(program);
    }

    pub(super) fn add_time(&mut self, what: &str, tool: Tool, millis: f64) {
        self.add(what, "ms", tool, millis);
    }

    /// Also prints the value, so that a run which fails later has not lost it.
    pub(super) fn add(&mut self, what: &str, unit: &'static str, tool: Tool, value: f64) {
        eprintln!("{}x, {}, {what}: {} {unit}", self.size, tool.name(), number(Some(value)));
        let index = self.rows.iter().position(|row| row.what == what).unwrap_or(self.rows.len());
        if index == self.rows.len() {
            self.rows.push(Row { what: what.to_owned(), unit, ..Row::default() });
        }

        let row = &mut self.rows[index];
        if tool == Tool::Dunlin {
            row.own_values.insert(self.size, value);
        } else {
            row.peer = Some(tool);
            row.peer_values.insert(self.size, value);
        }
    }

    pub(crate) fn render_markdown(&self) -> String {
        let versions = Vec::from_iter(self.versions.iter().map(String::as_str)).join(", ");
        let mut out = format!("Seed {}; {versions}.\n\n", self.seed);
        out.push_str("| call | unit | peer | dunlin 1x | peer 1x | ratio | dunlin 10x | peer 10x | ratio | growth |\n");
        out.push_str("|---|---|---|---|---|---|---|---|---|---|\n");
        for row in &self.rows {
            let mut cells = vec![row.what.clone(), row.unit.to_owned(), row.peer.map_or("-", Tool::name).to_owned()];
            for size in SIZES {
                let values = [row.own_values.get(&size).copied(), row.peer_values.get(&size).copied(), row.ratio(size)];
                cells.extend(values.map(number));
            }
            cells.push(number(row.growth()));
            out.push_str(&format!("| {} |\n", cells.join(" | ")));
        }

        let mut worst: Vec<_> = self.rows.iter().filter_map(|row| Some((row.excess()?, &row.what))).collect();
        worst.sort_by(|a, b| b.0.total_cmp(&a.0));
        out.push_str("\nThe three worst rows, by the largest of their ratios and a tenth of their growth:\n");
        for (excess, what) in worst.into_iter().take(3) {
            out.push_str(&format!("\n- {what}: {}", number(Some(excess))));
        }
        out
    }

    /// An object for each row. Its values are keyed by size.
    pub(crate) fn render_json(&self) -> Vec<Value> {
        let render = |row: &Row| {
            json!({
                "what": row.what,
                "unit": row.unit,
                "seed": self.seed,
                "values": row.own_values,
                "peer": row.peer.map(Tool::name),
                "peer_values": row.peer_values,
            })
        };
        self.rows.iter().map(render).collect()
    }
}
