//! `dunlin sim view`: loads a report or runs a scenario, and shows the result in the terminal.

use std::io::IsTerminal as _;
use std::path::Path;
use std::process::ExitCode;

use dunlin_sim::cli::RunOptions;
use dunlin_sim::cli::view;
use serde_json::{Value, json};

use crate::command::{CommandResult, sim};
use crate::failure::Failure;
use crate::render;
use crate::saved_text;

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
    let (_, report) = sim::run_with_progress(&options, &sim::create_counters(), dunlin_sim::cli::run_reported)?;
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
    let text = saved_text::read_file(&path).map_err(|e| bad(&e))?;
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
}
