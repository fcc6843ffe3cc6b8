//! Trace files of runs that broke a promise: writes, replays and shrinks them.

use std::io::{IsTerminal as _, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use dunlin_sim::cli::{Outcome, Progress, RunOptions, Shrunk};
use serde::Serialize;

use crate::command::CommandResult;
use crate::failure::Failure;
use crate::render;

/// The maximum number of trace files per command. The seed is enough to reproduce the other runs.
const MAX_TRACES: usize = 10;

/// Writes a trace for each run that broke a promise, and prints the commands to replay and shrink it.
pub(in crate::command) fn write_traces(options: &RunOptions, outcomes: &[Outcome], dir: &Path) -> Result<(), Failure> {
    // A replay runs to the scenario's end, so it could never match the hash of an interrupted run.
    let finished = outcomes.iter().filter(|outcome| !outcome.is_interrupted);
    for outcome in finished.filter(|outcome| !outcome.violations.is_empty()).take(MAX_TRACES) {
        let text = dunlin_sim::cli::trace(options, outcome)
            .map_err(|e| Failure::usage(e, super::remedy(&options.scenario)))?;
        let file = dir.join(format!("{}-{}-{}.trace.yaml", outcome.scenario, outcome.nodes, outcome.seed));
        write(&file, &text)?;
        if !options.json {
            let file = file.display();
            render::print_line(&format!("  replay: dunlin sim replay {file}\n  shrink: dunlin sim shrink {file}"))?;
        }
    }
    Ok(())
}

fn write(file: &Path, text: &str) -> Result<(), Failure> {
    let failed = |e| {
        Failure::new(
            crate::failure::Kind::Failed,
            format!("cannot write {}: {e}", file.display()),
            "choose a writable directory with --traces DIR",
        )
    };
    if let Some(dir) = file.parent().filter(|dir| !dir.as_os_str().is_empty()) {
        std::fs::create_dir_all(dir).map_err(failed)?;
    }
    std::fs::write(file, text).map_err(failed)
}

#[derive(Serialize)]
struct ReplayRow<'a> {
    is_same: bool,
    recorded: &'a [String],
    #[serde(flatten)]
    outcome: &'a Outcome,
}

/// `dunlin sim replay`
pub(in crate::command) fn replay(file: &str, json: bool) -> CommandResult {
    let watch = super::create_counters();
    let replayed = super::while_seeds_run(1, 1, &watch, || dunlin_sim::cli::replay(file, &watch))
        .map_err(|e| Failure::usage(e, "dunlin sim replay NAME.trace.yaml"))?;
    if json {
        let recorded = &replayed.recorded;
        render::json(&ReplayRow { is_same: replayed.is_same, recorded, outcome: &replayed.outcome })?;
    } else {
        render::print_line(&super::summary(&replayed.outcome))?;
        let recorded = replayed.recorded.join(", ");
        render::print_line(&if replayed.is_same {
            format!("identical to the recorded run ({recorded})")
        } else {
            format!("differs from the recorded run ({recorded}), so this is another build of dunlin")
        })?;
    }
    match replayed.outcome.violations.len() {
        0 => Ok(ExitCode::SUCCESS),
        1 => Err(Failure::failed("1 promise broken")),
        count => Err(Failure::failed(format!("{count} promises broken"))),
    }
}

#[derive(Serialize)]
struct ShrunkRow {
    file: PathBuf,
    invariant: String,
    detail: String,
    runs: u64,
    hosts: u32,
    lines: usize,
    scenario: String,
    story: String,
}

/// `dunlin sim shrink`
pub(in crate::command) fn shrink(file: &str, budget: u64, json: bool) -> CommandResult {
    let shows = std::io::stderr().is_terminal();
    let mut show_progress = |at: Progress| {
        if shows {
            let mut stderr = std::io::stderr().lock();
            let _ignored = write!(stderr, "\r{} runs: {} hosts, {} lines \x1b[K", at.runs, at.hosts, at.lines);
        }
    };
    let shrunk = dunlin_sim::cli::shrink(file, budget, &mut show_progress);
    if shows {
        let _ignored = write!(std::io::stderr().lock(), "\r\x1b[K");
    }
    let shrunk = shrunk.map_err(|e| Failure::usage(e, "dunlin sim shrink NAME.trace.yaml"))?;
    let small = PathBuf::from(format!("{}.min.yaml", file.trim_end_matches(".yaml").trim_end_matches(".trace")));
    write(&small, &shrunk.scenario.text())?;
    let Shrunk { scenario, violation, runs } = shrunk;
    let row = ShrunkRow {
        file: small,
        invariant: violation.invariant,
        detail: violation.detail,
        runs,
        hosts: scenario.hosts,
        lines: scenario.timeline.len(),
        scenario: scenario.text(),
        story: dunlin_sim::cli::tell(&scenario),
    };
    if json {
        render::json(&row)?;
        return Ok(ExitCode::SUCCESS);
    }
    render::print_line(&format!(
        "{} in {} runs: {} hosts, {} lines\n{}\n\n{}\nreplay: dunlin sim replay {}",
        row.invariant,
        row.runs,
        row.hosts,
        row.lines,
        row.detail,
        row.story,
        row.file.display()
    ))?;
    Ok(ExitCode::SUCCESS)
}
