//! `dunlin sim figures`: runs the simulator's benchmarks and compares them with their goals and a saved baseline.

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use dunlin_sim::bench::figures::{Figure, SavedFigures, measure, stored};
use dunlin_sim::cli::ProgressCounters;

use super::compare::{format_change, format_figure};
use crate::command::{CommandResult, sim};
use crate::failure::{Failure, Kind};
use crate::render;
use crate::render::progress;
use crate::render::table::Table;
use crate::saved_text;

/// The cluster size that the goals apply to.
const NODES: u32 = 1_000;

pub(in crate::command) fn run(
    rows: &[String],
    nodes: Option<u32>,
    baseline: Option<&Path>,
    save: Option<&Path>,
    json: bool,
) -> CommandResult {
    let baseline = baseline.map(read).transpose()?;
    let nodes = nodes.unwrap_or_else(|| baseline.as_ref().map_or(NODES, |stored| stored.nodes));
    let watch = sim::create_counters();
    let begin = Instant::now();
    let all = if rows.is_empty() { dunlin_sim::bench::figures::list().len() } else { rows.len() };
    let progress_text = || progress_line(&watch, all, begin.elapsed().as_secs_f64());
    let figures = progress::with_progress(progress_text, || measure(rows, nodes, baseline.as_ref(), &watch))
        .map_err(|e| Failure::usage(e, "dunlin sim figures --help"))?;
    if let Some(file) = save {
        write(file, &stored(nodes, &figures))?;
    }
    if json {
        render::json(&figures)?;
    } else {
        table(&figures, baseline.is_some()).print("no figures")?;
    }
    Ok(ExitCode::SUCCESS)
}

/// Formats the progress line: position and speed.
#[allow(clippy::cast_precision_loss, reason = "a few rows")]
fn progress_line(watch: &ProgressCounters, all: usize, passed: f64) -> String {
    let (at, end) = watch.time_ms();
    let share = (watch.done() as f64 + at as f64 / end.max(1) as f64) / all.max(1) as f64;
    let pace = sim::pace(watch.past_ms(), passed);
    let percent = sim::format_progress(share, None);
    format!("{} of {all} rows done, the next at {} of {} s, {pace}, {percent}", watch.done(), at / 1_000, end / 1_000)
}

fn read(file: &Path) -> Result<SavedFigures, Failure> {
    let remedy = "give a file that `dunlin sim figures --save FILE` has written";
    let bad = |e: &dyn std::fmt::Display| Failure::usage(format!("--baseline {}: {e}", file.display()), remedy);
    let text = saved_text::read_file(file).map_err(|e| bad(&e))?;
    serde_json::from_str(&text).map_err(|e| bad(&e))
}

fn write(file: &Path, stored: &SavedFigures) -> Result<(), Failure> {
    let failed = |e: &dyn std::fmt::Display| {
        let what = format!("--save: cannot write {}: {e}", file.display());
        Failure::new(Kind::Failed, what, "choose a writable file".to_owned())
    };
    let text = serde_json::to_string_pretty(stored).map_err(|e| failed(&e))?;
    std::fs::write(file, text + "\n").map_err(|e| failed(&e))
}

fn table(figures: &[Figure], is_compared: bool) -> Table {
    let mut head = vec!["ROW", "FIGURE", "VALUE", "GOAL"];
    if is_compared {
        head.extend(["WAS", "CHANGE"]);
    }
    head.push("WHAT");
    let mut table = Table::new(&head);
    for figure in figures {
        let mut cells = vec![
            figure.row.to_owned(),
            figure.figure.to_owned(),
            format_figure(figure.value, 2),
            format_figure(figure.goal, 2),
        ];
        if is_compared {
            cells.extend([format_figure(figure.baseline, 2), format_change(figure.baseline, figure.value)]);
        }
        let broken = if figure.broken == 0 { String::new() } else { format!(" ({} broken promises)", figure.broken) };
        cells.push(format!("{}{broken}", figure.about));
        table.row(cells);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn second_run_matches_saved_baseline() {
        let dir = std::env::temp_dir().join(format!("dunlin-figures-{}", std::process::id()));
        std::fs::create_dir_all(&dir).expect("a folder");
        let file = dir.join("saved.json");
        let rows = ["spread".to_owned(), "cold-start".to_owned()];
        assert_eq!(run(&rows, Some(5), None, Some(&file), true).expect("it runs"), ExitCode::SUCCESS);
        let saved = read(&file).expect("it was written");
        // Without `--nodes`, the run uses the baseline's size.
        let second = dir.join("second.json");
        assert_eq!(run(&rows, None, Some(&file), Some(&second), true).expect("it runs"), ExitCode::SUCCESS);
        assert_eq!(read(&second).expect("it was written"), saved);
        let watch = ProgressCounters::default();
        let again = measure(&rows, 5, Some(&saved), &watch).expect("it runs");
        let line = progress_line(&watch, 16, 10.0);
        assert!(line.starts_with("2 of 16 rows done") && line.contains(&sim::pace(watch.past_ms(), 10.0)), "{line}");
        std::fs::remove_dir_all(&dir).expect("cleanup");
        assert_eq!(again.len(), 2, "{again:?}");
        for figure in &again {
            assert_eq!(
                (format_change(figure.baseline, figure.value).as_str(), figure.broken),
                ("same", 0),
                "{figure:?}"
            );
        }
    }

    #[test]
    fn unknown_row_and_baseline_of_other_size_are_rejected() {
        let unknown = run(&["speed".to_owned()], Some(5), None, None, true).expect_err("no such row");
        assert!(format!("{unknown:?}").contains("flip-flop-links"), "{unknown:?}");
        let other = SavedFigures { nodes: 6, figures: Default::default() };
        assert!(measure(&[], 5, Some(&other), &ProgressCounters::default()).is_err());
    }
}
