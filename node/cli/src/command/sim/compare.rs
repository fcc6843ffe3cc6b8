//! `dunlin sim compare`: compares two simulation results figure by figure and marks regressions.
//!
//! Lower is better for every judged figure. Figures that depend on the machine are shown but not judged. A regression
//! in one seed of a hundred counts: only typical values use the median across seeds.

use std::process::ExitCode;

use serde::Serialize;
use serde_json::Value;

use super::view;
use crate::command::CommandResult;
use crate::failure::Failure;
use crate::render;
use crate::render::table::Table;

/// The figure that counts runs with at least one broken promise.
const BROKEN: &str = "seeds that broke a promise";
/// The compared figures: field, quantile, and whether an increase is a regression. It is not for machine-dependent
/// ones.
const FIGURES: &[(&str, &str, bool)] = &[
    (BROKEN, "", true),
    ("violations", "", true),
    ("detect_s", "p50", true),
    ("detect_s", "max", true),
    ("failover_s", "p50", true),
    ("failover_s", "p99", true),
    ("failover_s", "max", true),
    ("dark_s", "max", true),
    ("deploy_s", "p50", true),
    ("deploy_s", "max", true),
    ("dns_stale_s", "p50", true),
    ("dns_stale_s", "max", true),
    ("membership_converge_s", "max", true),
    ("state_converge_s", "max", true),
    ("duplicate_s", "max", true),
    ("false_positives", "", true),
    ("renewals", "", true),
    ("moves", "", true),
    ("unready", "", true),
    ("bytes_per_node_s", "p50", true),
    ("bytes_per_node_s", "max", true),
    ("bytes_received_per_node_s", "max", true),
    ("messages_per_node_s", "", true),
    ("syncs", "", true),
    ("driver_commands", "", true),
    ("wall_s", "", false),
    ("peak_rss_bytes", "", false),
];
/// The figures that are summed over all runs.
const COUNTS: &[&str] =
    &[BROKEN, "violations", "false_positives", "renewals", "moves", "unready", "syncs", "driver_commands"];
/// The default threshold in percent. Any change in the order of events causes smaller differences.
const DEFAULT_THRESHOLD_PCT: f64 = 1.0;

#[derive(Serialize)]
struct Row {
    figure: String,
    a: Option<f64>,
    b: Option<f64>,
    /// `None` if the old value is zero or either value is missing.
    change_pct: Option<f64>,
    worse: bool,
}

#[derive(Serialize)]
struct Comparison<'a> {
    a: &'a str,
    b: &'a str,
    differs: Vec<String>,
    rows: Vec<Row>,
    worse: Vec<String>,
}

pub(in crate::command) fn run(a: &str, b: &str, fail_on_worse: Option<f64>, json: bool) -> CommandResult {
    if fail_on_worse.is_some_and(|limit| !limit.is_finite() || limit < 0.0) {
        return Err(Failure::usage("--fail-on-worse: expected a percentage", "--fail-on-worse 10"));
    }
    let runs_a = runs(a)?;
    let runs_b = runs(b)?;
    let limit = fail_on_worse.unwrap_or(DEFAULT_THRESHOLD_PCT);
    let rows = compare_runs(&runs_a, &runs_b, limit);
    let worse: Vec<String> = rows.iter().filter(|row| row.worse).map(|row| row.figure.clone()).collect();
    let differs = differences(&runs_a, &runs_b);
    if json {
        render::json(&Comparison { a, b, differs, rows, worse: worse.clone() })?;
    } else {
        differs.iter().for_each(|what| eprintln!("the runs differ in: {what}"));
        table(&rows).print("neither result has any figures")?;
    }
    match fail_on_worse {
        Some(limit) if !worse.is_empty() => {
            Err(Failure::failed(format!("worse by more than {limit} %: {}", worse.join(", "))))
        }
        _ => Ok(ExitCode::SUCCESS),
    }
}

fn runs(what: &str) -> Result<Vec<Value>, Failure> {
    let remedy = "give the folder of a report, a report.json, or what `dunlin sim run --json` printed";
    let document =
        view::load_report(what)?.ok_or_else(|| Failure::usage(format!("{what} is not a simulation result"), remedy))?;
    let runs = document.get("runs").and_then(Value::as_array).cloned().unwrap_or_default();
    // A partial run has fewer moves and broken promises, so it would pass for an improvement.
    if runs.iter().any(|run| run["interrupted"] == true) {
        return Err(Failure::usage(format!("{what} contains an interrupted run"), "run the scenario to its end"));
    }
    if runs.is_empty() { Err(Failure::usage(format!("{what} contains no runs"), remedy)) } else { Ok(runs) }
}

/// Lists how the two sets of runs differ in scenario, size or seeds.
fn differences(a: &[Value], b: &[Value]) -> Vec<String> {
    let of = |runs: &[Value], key: &str| -> Vec<String> {
        let mut all: Vec<String> =
            runs.iter().map(|run| run.get(key).map(Value::to_string).unwrap_or_default()).collect();
        all.sort();
        all.dedup();
        all
    };
    let short = |all: Vec<String>| if all.len() > 3 { format!("{} of them", all.len()) } else { all.join(", ") };
    let keys = ["scenario", "nodes", "seed"].into_iter();
    let differing = keys.filter(|key| of(a, key) != of(b, key));
    differing.map(|key| format!("{key}: {} and {}", short(of(a, key)), short(of(b, key)))).collect()
}

fn compare_runs(a: &[Value], b: &[Value], limit: f64) -> Vec<Row> {
    let is_as_many = a.len() == b.len();
    let row = |(field, part, is_judged): &(&str, &str, bool)| {
        let figure = format!("{field} {part}").trim_end().to_owned();
        let was = value(a, field, part, is_as_many);
        let now = value(b, field, part, is_as_many);
        let change_pct = was.zip(now).filter(|(was, _)| *was != 0.0).map(|(was, now)| (now - was) / was * 100.0);
        let from_nothing = was.is_none_or(|was| was == 0.0) && now.is_some_and(|now| now > 0.0);
        // A figure that the baseline lacks is not a regression.
        let worse = *is_judged && (change_pct.is_some_and(|pct| pct > limit) || (from_nothing && was.is_some()));
        (was.is_some() || now.is_some()).then_some(Row { figure, a: was, b: now, change_pct, worse })
    };
    FIGURES.iter().filter_map(row).collect()
}

/// Aggregates a figure over all runs: the worst value for a maximum, the sum for a count, else the median. A count is
/// averaged per run if the two results have different numbers of runs.
#[allow(clippy::cast_precision_loss, reason = "a few broken promises and runs")]
fn value(runs: &[Value], field: &str, part: &str, is_as_many: bool) -> Option<f64> {
    let one = |run: &Value| {
        if field == BROKEN {
            return Some(f64::from(u8::from(!run.get("violations")?.as_array()?.is_empty())));
        }
        match run.get(field)? {
            Value::Array(all) => Some(all.len() as f64),
            Value::Object(parts) => parts.get(part)?.as_f64(),
            other => other.as_f64(),
        }
    };
    let mut all: Vec<f64> = runs.iter().filter_map(one).collect();
    all.sort_by(f64::total_cmp);
    if COUNTS.contains(&field) && !all.is_empty() {
        let sum: f64 = all.iter().sum();
        return Some(if is_as_many { sum } else { sum / all.len() as f64 });
    }
    if part == "max" { all.last().copied() } else { all.get(all.len() / 2).copied() }
}

fn table(rows: &[Row]) -> Table {
    let mut table = Table::new(&["FIGURE", "A", "B", "CHANGE", ""]);
    for row in rows {
        let change = format_change(row.a, row.b);
        let mark = if row.worse { "WORSE" } else { "" };
        table.row(vec![row.figure.clone(), format_figure(row.a, 3), format_figure(row.b, 3), change, mark.to_owned()]);
    }
    table
}

/// Formats a figure. A whole number gets no decimals.
pub(super) fn format_figure(value: Option<f64>, decimals: usize) -> String {
    match value {
        None => "-".to_owned(),
        Some(whole) if whole.fract() == 0.0 => format!("{whole:.0}"),
        Some(value) => format!("{value:.decimals$}"),
    }
}

/// Formats the change of a figure between two results.
pub(super) fn format_change(was: Option<f64>, now: Option<f64>) -> String {
    match (was, now) {
        (Some(was), Some(now)) if now.total_cmp(&was).is_eq() => "same".to_owned(),
        (Some(was), Some(now)) if was != 0.0 => format!("{:+.1} %", (now - was) / was * 100.0),
        (Some(_), Some(_)) => "from 0".to_owned(),
        (None, Some(_)) => "new".to_owned(),
        (Some(_), None) => "gone".to_owned(),
        (None, None) => "-".to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn run_of(seed: u64, failover: f64, moves: u64) -> Value {
        json!({"scenario": "x", "nodes": 3, "seed": seed, "trace_hash": "00", "violations": [], "moves": moves,
            "failover_s": {"p50": failover, "p99": failover, "max": failover}, "wall_s": 1.0, "false_positives": 0})
    }

    fn file(name: &str, document: &Value) -> String {
        let file = std::env::temp_dir().join(format!("dunlin-compare-{}-{name}.json", std::process::id()));
        std::fs::write(&file, document.to_string()).expect("a file");
        file.display().to_string()
    }

    #[test]
    fn regression_fails_only_above_given_threshold() {
        let before = file("a", &json!([run_of(1, 2.0, 5), run_of(2, 4.0, 5)]));
        let after = file("b", &json!({"runs": [run_of(1, 2.1, 5), run_of(2, 4.8, 4)]}));
        assert!(run(&before, &after, None, true).is_ok(), "marks do not fail by themselves");
        assert!(run(&before, &after, Some(25.0), false).is_ok());
        let worse = run(&before, &after, Some(10.0), false).expect_err("20 % slower");
        assert!(
            format!("{worse:?}").contains("failover_s max") && !format!("{worse:?}").contains("moves"),
            "{worse:?}"
        );
        assert!(run(&after, &before, Some(30.0), true).is_ok(), "better is not worse");
        for name in [before, after] {
            std::fs::remove_file(name).expect("cleanup");
        }
    }

    #[test]
    fn regression_in_one_seed_of_many_is_detected() {
        let runs = |of_last: &Value| {
            let others = (1..20).map(|seed| run_of(seed, 2.0, 5));
            others.chain([of_last.clone()]).collect::<Vec<_>>()
        };
        let good = run_of(20, 2.0, 5);
        let mut bad = run_of(20, 2.0, 25);
        bad["violations"] = json!([{"invariant": "P3"}]);
        bad["false_positives"] = json!(1);
        let worse = |before: &[Value], after: &[Value]| {
            let rows = compare_runs(before, after, 1.0).into_iter().filter(|row| row.worse);
            rows.map(|row| (row.figure, row.a, row.b)).collect::<Vec<_>>()
        };
        let figure = |name: &str, a, b| (name.to_owned(), Some(a), Some(b));
        assert_eq!(
            worse(&runs(&good), &runs(&bad)),
            [
                figure(BROKEN, 0.0, 1.0),
                figure("violations", 0.0, 1.0),
                figure("false_positives", 0.0, 1.0),
                figure("moves", 100.0, 120.0)
            ]
        );
        assert!(worse(&runs(&good)[..10], &runs(&good)).is_empty(), "twice as many runs are not worse");
        assert_eq!(worse(&runs(&good)[..10], &runs(&bad)).last(), Some(&figure("moves", 5.0, 6.0)));
    }

    #[test]
    fn increase_from_zero_is_regression_at_any_threshold() {
        let mut broken = run_of(1, 2.0, 5);
        broken["violations"] = json!([{"invariant": "P3"}]);
        let rows = compare_runs(&[run_of(1, 2.0, 5)], &[broken], 1e6);
        let worse: Vec<&str> = rows.iter().filter(|row| row.worse).map(|row| row.figure.as_str()).collect();
        assert_eq!(worse, [BROKEN, "violations"]);
        assert_eq!(differences(&[run_of(1, 1.0, 1)], &[run_of(2, 1.0, 1)]), ["seed: 1 and 2"]);
        assert!(run("kill-one", "kill-one", None, true).is_err(), "a name is no document");
    }
}
