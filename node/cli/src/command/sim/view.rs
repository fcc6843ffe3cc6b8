//! `dunlin sim view`: loads a report or runs a scenario, and shows the result in the terminal.

use std::io::IsTerminal as _;
use std::path::Path;
use std::process::ExitCode;

use dunlin_sim::cli::RunOptions;
use serde_json::{Value, json};

use crate::command::{CommandResult, sim};
use crate::failure::Failure;
use crate::render;

pub(in crate::command) fn run(what: &str, nodes: Option<u32>, seed: Option<u64>, json: bool) -> CommandResult {
    let document = document(what, nodes, seed)?;
    if json {
        render::json(&document)?;
    } else {
        render::print_line(view(&document, std::io::stdout().is_terminal()).trim_end())?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Loads a saved report, or runs the scenario and returns its report.
fn document(what: &str, nodes: Option<u32>, seed: Option<u64>) -> Result<Value, Failure> {
    if let Some(document) = load_report(what)? {
        if nodes.is_some() || seed.is_some() {
            let remedy = "give a scenario to run with --nodes or --seed";
            return Err(Failure::usage(
                format!("{what} is a saved report, so --nodes and --seed do not apply"),
                remedy,
            ));
        }
        return Ok(document);
    }
    let recorded = dunlin_sim::cli::load(what).ok().and_then(|scenario| scenario.recorded);
    let seed = seed.or_else(|| recorded.map(|recorded| recorded.seed)).unwrap_or(1);
    let options = RunOptions { scenario: what.to_owned(), nodes, seeds: seed..=seed, jobs: 1, json: false };
    let (_, report) = sim::run_with_progress(&options, |watch| dunlin_sim::cli::run_reported(&options, watch))?;
    serde_json::from_str(&report.json).map_err(|e| Failure::failed(format!("cannot parse the report: {e}")))
}

/// Loads a report from a file or a report folder. Returns `None` if `what` is neither a folder nor a JSON file. The
/// output of `sim run --json` becomes a report without time series.
pub(in crate::command) fn load_report(what: &str) -> Result<Option<Value>, Failure> {
    let path = Path::new(what);
    let folder = path.is_dir();
    let path = if folder { path.join("report.json") } else { path.to_path_buf() };
    if !path.is_file() && !folder {
        return Ok(None);
    }
    let bad = |e: &dyn std::fmt::Display| {
        let remedy = "give the folder of a report, a report.json, or what `dunlin sim run --json` printed";
        Failure::usage(format!("{}: {e}", path.display()), remedy)
    };
    let text = std::fs::read_to_string(&path).map_err(|e| bad(&e))?;
    let is_json = text.trim_start().starts_with(['{', '[']);
    if !is_json {
        return Ok(None);
    }
    let document: Value = serde_json::from_str(&text).map_err(|e| bad(&e))?;
    let runs = match &document {
        Value::Array(runs) => runs.clone(),
        Value::Object(fields) if fields.contains_key("runs") => return Ok(Some(document)),
        one => vec![one.clone()],
    };
    if runs.is_empty() || runs.iter().any(|run| run.get("trace_hash").is_none()) {
        return Err(bad(&"this is not a simulation result"));
    }
    let seed = runs.first().and_then(|run| run.get("seed")).cloned();
    Ok(Some(json!({"runs": runs, "shown_seed": seed})))
}

fn view(document: &Value, has_colour: bool) -> String {
    dunlin_sim::cli::view(document, has_colour, render::bytes)
}

#[cfg(test)]
mod tests {
    use super::*;

    const WIDTH: usize = 80;

    fn of(what: &str, nodes: u32) -> Value {
        document(what, Some(nodes), Some(1)).expect("it runs")
    }

    #[test]
    fn view_fits_80_columns_and_has_colours_only_on_terminal() {
        let document = of("kill-one", 9);
        let plain = view(&document, false);
        for part in
            ["every promise was kept", "Timeline", "crash-hosts", "Convergence", "Failover", "Traffic", "Placements"]
        {
            assert!(plain.contains(part), "no {part}:\n{plain}");
        }
        assert!(!plain.contains('\x1b'), "{plain}");
        let wide = plain.lines().find(|line| line.chars().count() > WIDTH);
        assert_eq!(wide, None, "{plain}");
        assert!(view(&document, true).contains("\x1b[32m"), "good is green");
    }

    #[test]
    fn unfinished_failover_is_slowest_and_shows_full_reason() {
        let why =
            "waits: 3 nodes: not enough memory: asks 6 GiB, 1 GiB left; 2 nodes: a port is taken there by another one";
        let text = view(
            &json!({"runs": [{"simulated_s": 60.0}], "failovers": [
                {"replica": "sim/web.1", "from": 3, "to": 4, "died_s": 10.0, "known_s": 2.0, "ready_s": 4.0},
                {"replica": "sim/big.1", "from": 3, "died_s": 10.0, "notes": [{"at_s": 12.0, "host": 1, "text": why}]},
            ]}),
            false,
        );
        assert!(
            text.contains("1 were not ready anywhere") && text.contains("sim/big.1, from n3 not back after 50.00 s"),
            "{text}"
        );
        let words: Vec<&str> = text.split_whitespace().collect();
        assert!(words.join(" ").contains(why) && text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
    }

    #[test]
    fn view_uses_host_names_and_shows_slower_seed() {
        let text = view(
            &json!({
                "runs": [{"simulated_s": 60.0}],
                "hosts": ["oslo", "bergen"],
                "timeline": [{"at_s": 1.0, "action": "crash-hosts", "argument": "[0]", "told": "[oslo]"}],
                "failovers": [{"replica": "sim/web.1", "from": 0, "to": 1, "died_s": 1.0, "ready_s": 3.0}],
                "slowest": {"seed": 17, "failovers": [
                    {"replica": "sim/api.2", "from": 1, "to": 0, "died_s": 1.0, "known_s": 20.0, "ready_s": 25.0},
                ]},
            }),
            false,
        );
        for part in [
            "crash-hosts [oslo]",
            "sim/web.1, from oslo to bergen",
            "seed 17 had a slower one",
            "sim/api.2, from bergen to oslo",
        ] {
            assert!(text.contains(part), "no {part}:\n{text}");
        }
    }

    #[test]
    fn broken_promise_is_shown_in_full_with_its_messages() {
        let why =
            "not settled in time: sim/web.3 does not run at version 1 though host oslo has room, which says: nothing;";
        let what = format!("{why} {}", "q".repeat(100));
        let again = "dunlin sim run a.yaml --seed 7";
        let text = view(
            &json!({
                "runs": [{"seed": 7, "violations": [{"invariant": "p3-progress", "at_s": 12.5, "what": what, "again": again}]}],
                "shown_seed": 7,
                "hosts": ["oslo", "bergen", "turku"],
                "states": {"hosts": [2, 0], "letters": ["..xxx..  ", "........."]},
                "accusations": [{"at_s": 6.5, "by": 0, "about": 2}],
                "pasts": [{
                    "violation": 0,
                    "notes": [{"at_s": 5.0, "host": 1, "text": "crash-hosts"}],
                    "messages": [
                        {"from": 2, "to": 0, "kind": "probes", "sent_s": 6.0, "arrives_s": 6.001},
                        {"from": 0, "to": 1, "kind": "push", "sent_s": 5.5, "arrives_s": null},
                    ],
                }],
            }),
            false,
        );
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for part in [
            "p3-progress at 12.50 s, seed 7 not settled",
            why,
            "dunlin sim run a.yaml --seed 7",
            "5.000 s bergen: crash-hosts 5.500 s oslo -> bergen: push, lost 6.000 s turku -> oslo: probes, arrived after 1.0 ms",
            "turku ··███··",
            "6.500 s turku by oslo",
        ] {
            assert!(words.contains(part), "no {part}:\n{text}");
        }
        assert_eq!(text.matches('q').count(), 100, "a long word is broken and not cut:\n{text}");
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
    }

    #[test]
    fn brief_second_process_is_not_drawn_as_move() {
        let stay = |on: u32, at: f64, to: Option<f64>| json!({"host": on, "from_s": at, "ready_s": at, "to_s": to});
        let drawn = |stays: &[Value]| {
            let placements = json!([{"replica": "sim/web.1", "stays": stays}]);
            let text = view(&json!({"runs": [{"simulated_s": 55.0}], "placements": placements}), false);
            text.lines().find_map(|line| line.trim().strip_prefix("sim/web.1")).unwrap_or_default().trim().to_owned()
        };
        // The lost node returns and runs its stale replica for half a second.
        let back = drawn(&[stay(2, 0.0, Some(10.0)), stay(7, 12.0, None), stay(2, 40.0, Some(40.5))]);
        assert_eq!(back, format!("n2{}  n7{}═{}", "─".repeat(8), "─".repeat(26), "─".repeat(15)));
        // It is still a move if the old process stops after the new one has started.
        let moved = drawn(&[stay(1, 0.0, Some(30.0)), stay(2, 26.0, Some(50.0))]);
        assert_eq!(moved, format!("n1{}n2══{}", "─".repeat(24), "─".repeat(20)));
    }

    #[test]
    fn nodes_omitted_from_report_are_counted() {
        let states = json!({"hosts": (0..40).collect::<Vec<u32>>(), "letters": vec![".x"; 40], "left_out": 60});
        let text = view(&json!({"runs": [{"simulated_s": 60.0}], "states": states}), false);
        assert!(text.contains("... and 88 more nodes"), "{text}");
    }

    #[test]
    fn run_output_is_shown_without_time_series() {
        let document = of("kill-one", 5);
        let file = std::env::temp_dir().join(format!("dunlin-view-{}.json", std::process::id()));
        let name = file.display().to_string();
        std::fs::write(&file, document["runs"].to_string()).expect("a file");
        let runs = load_report(&name).expect("it can be read").expect("a document");
        let text = view(&runs, false);
        assert!(text.contains("failover") && !text.contains("Placements"), "{text}");
        std::fs::write(&file, "{\"nodes\": 3}").expect("a file");
        let other = load_report(&name).expect_err("no run");
        std::fs::remove_file(&file).expect("cleanup");
        assert!(format!("{other:?}").contains("not a simulation result"), "{other:?}");
        assert_eq!(load_report("kill-one").expect("no file"), None);
    }

    #[test]
    fn missing_or_malformed_fields_are_skipped() {
        for odd in [
            json!({"runs": [{"trace_hash": "x", "violations": [{}, 3]}], "timeline": 7, "series": {"at_s": [], "agree": [1]}}),
            json!({"runs": [{"trace_hash": "x"}], "timeline": [{"at_s": 1e300}], "placements": [{"replica": "a", "stays": [{"host": -1}]}]}),
            json!({"runs": [], "failovers": [{"ready_s": 1e12}], "series": {"at_s": [1], "nodes_up": [0], "agree": [5]}}),
        ] {
            let text = view(&odd, false);
            assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
        }
    }
}
