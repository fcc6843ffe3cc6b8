//! `dunlin sim`: runs the real node code on virtual nodes. This module has `run`, `list`, `show` and the progress line.

pub(super) mod compare;
mod estimate;
pub(super) mod figures;
pub(super) mod from_cluster;
pub(super) mod init;
pub(super) mod place;
pub(super) mod sweep;
pub(super) mod trace;
pub(super) mod view;

use std::path::Path;
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Instant;

use dunlin_sim::cli::{Notice, Outcome, ProgressCounters, RunOptions};
use dunlin_sim::scenario::is_compose;
use nix::sys::signal::Signal;
use parking_lot::Mutex;
use serde::Serialize;

use self::estimate::{Estimate, extrapolate_seeds, format_progress, warn_of_memory};
use super::CommandResult;
use crate::args::Sim;
use crate::client::Client;
use crate::failure::Failure;
use crate::render;
use crate::render::progress;
use crate::render::table::Table;
use crate::saved_text;
use crate::signals::{exit_by, on_signals};

/// The exit code after Ctrl-C or SIGTERM.
const INTERRUPTED: u8 = 130;

#[derive(Serialize)]
struct ScenarioRow {
    name: String,
    about: String,
}

pub(super) fn run(client: &Client, args: &Sim) -> CommandResult {
    crate::allocator::switch_to_mimalloc();
    match args {
        Sim::List { json } => list(*json),
        Sim::Figures { rows, nodes, baseline, save, json } => {
            figures::run(rows, *nodes, baseline.as_deref(), save.as_deref(), *json)
        }
        Sim::Init(args) => init::run(args),
        Sim::FromCluster(args) => from_cluster::run(client, args),
        Sim::View { what, nodes, seed, json } => view::run(what, *nodes, *seed, *json),
        Sim::Compare { a, b, fail_on_worse, json } => compare::run(a, b, *fail_on_worse, *json),
        Sim::Sweep(args) => sweep::run(args),
        Sim::Place(args) => place::run(args),
        Sim::Replay { trace, json } => trace::replay(trace, *json),
        Sim::Shrink { trace, runs, json } => trace::shrink(trace, *runs, *json),
        Sim::Show { scenario, seed, nodes } => {
            let text = dunlin_sim::cli::show(scenario, *seed, *nodes).ok_or_else(|| {
                Failure::usage(format!("there is no scenario {scenario}"), "dunlin sim list lists them")
            })?;
            render::print_line(text.trim_end())?;
            Ok(ExitCode::SUCCESS)
        }
        Sim::Run { scenario, nodes, seed, seeds, traces, jobs, report: folder, json } => {
            let seeds = match seeds {
                None => *seed..=*seed,
                Some(text) => range(text)?,
            };
            let options =
                RunOptions { scenario: scenario.clone(), nodes: *nodes, seeds, jobs: (*jobs).max(1), json: *json };
            run_all(&options, folder.as_deref(), traces)
        }
    }
}

/// Runs a scenario file that another command has just written.
pub(super) fn run_file(file: &str, seeds: Option<&str>, folder: Option<&Path>, json: bool) -> CommandResult {
    let seeds = seeds.map_or(Ok(1..=1), range)?;
    let options = RunOptions { scenario: file.to_owned(), nodes: None, seeds, jobs: 1, json };
    run_all(&options, folder, Path::new("."))
}

fn run_all(options: &RunOptions, folder: Option<&Path>, traces: &Path) -> CommandResult {
    let watch = Arc::new(create_counters());
    interrupt_on_signals(Arc::clone(&watch))?;
    let outcomes = match folder {
        None => run_with_progress(options, &watch, dunlin_sim::cli::run_watched)?,
        Some(folder) => run_with_report(options, &watch, folder)?,
    };
    let printed = print_outcomes(&outcomes, options);
    let done = trace::write_traces(options, &outcomes, traces).and(printed);
    if !watch.is_interrupted() {
        return done;
    }

    if let Err(failure) = done {
        failure.print();
    }
    let finished = outcomes.iter().filter(|outcome| !outcome.is_interrupted).count();
    progress::print_note(&format!("interrupted: {finished} of {} seeds ran to the end", options.count_seeds()));
    Ok(ExitCode::from(INTERRUPTED))
}

/// Creates progress counters that print their notices.
fn create_counters() -> ProgressCounters {
    ProgressCounters::with_notices(|notice| match notice {
        Notice::ExpectedMemory(expected) => {
            if let Some(warning) = warn_of_memory(expected, dunlin_host::capacity().memory_bytes) {
                progress::print_note(&warning);
            }
        }
        Notice::Restart { at_ms } => progress::print_note(&format!(
            "note: threads got in each other's way at {} s, so this seed starts again on one thread",
            at_ms / 1_000
        )),
    })
}

/// Makes Ctrl-C and SIGTERM stop the runs. A second Ctrl-C ends the process. A second SIGTERM does not, because
/// `timeout` sends one to its child and another to the process group.
fn interrupt_on_signals(watch: Arc<ProgressCounters>) -> Result<(), Failure> {
    let handled = on_signals(&[Signal::SIGINT, Signal::SIGTERM], move |signal| {
        if !watch.is_interrupted() {
            progress::print_note("stopping; a second Ctrl-C exits without a report");
            watch.interrupt();
        } else if signal == Signal::SIGINT {
            exit_by(signal);
        }
    });
    handled.map_err(|error| Failure::failed(format!("cannot handle Ctrl-C: {error}")))
}

/// Runs the seeds of `options` with a progress line.
pub(super) fn run_with_progress<T>(
    options: &RunOptions,
    watch: &ProgressCounters,
    work: impl FnOnce(&RunOptions, &ProgressCounters) -> Result<T, String>,
) -> Result<T, Failure> {
    while_seeds_run(options.count_seeds(), options.jobs, watch, || work(options, watch))
        .map_err(|e| Failure::usage(e, remedy(&options.scenario)))
}

/// Suggests a command for a scenario that cannot be loaded. Returns nothing if it can be loaded: the error is then
/// about an option and names it.
pub(super) fn remedy(scenario: &str) -> String {
    let is_built_in = dunlin_sim::cli::show(scenario, 1, None).is_some();
    if is_built_in || dunlin_sim::cli::load(scenario).is_ok() {
        return String::new();
    }
    match saved_text::read_file(scenario) {
        Err(_) => "dunlin sim list".to_owned(),
        Ok(text) if is_compose(&text) => format!("dunlin sim init --from {scenario}"),
        Ok(_) => "dunlin sim show kill-one".to_owned(),
    }
}

/// Runs `work` with a progress line for this number of seeds.
pub(super) fn while_seeds_run<T>(seeds: u64, jobs: usize, watch: &ProgressCounters, work: impl FnOnce() -> T) -> T {
    let begin = Instant::now();
    let estimate = Mutex::new(Estimate::default());
    let text = || {
        let mut estimate = estimate.lock();
        progress_line(watch, &mut estimate, seeds, jobs, begin.elapsed().as_secs_f64())
    };
    progress::with_logged_progress(text, work)
}

/// Formats the progress line: position, speed and remaining time.
#[allow(clippy::cast_precision_loss, reason = "for display")]
fn progress_line(watch: &ProgressCounters, estimate: &mut Estimate, seeds: u64, jobs: usize, passed: f64) -> String {
    let (at, end) = watch.time_ms();
    let time = format!("{:.1} of {} s", at as f64 / 1e3, end / 1_000);
    let done = watch.done();
    let broken = watch.broken();
    if done >= seeds {
        // A seed that is rerun is counted twice, so the number of broken promises is no longer shown.
        let what = match (seeds, broken) {
            (1, 0) => "writing the report".to_owned(),
            (1, _) => "tracing the cause".to_owned(),
            _ => format!("recording one of {seeds} seeds"),
        };
        return format!("{what}: {time}");
    }
    let pace = pace(watch.past_ms(), passed);
    let fraction = watch.past_ms() as f64 / end.max(1) as f64 / seeds as f64;
    if seeds == 1 {
        let left = estimate.update(fraction.min(1.0), passed, watch.is_settled());
        return format!("{time}, {pace}, {}", format_progress(fraction, left));
    }
    let bad =
        if broken == 0 { String::new() } else { format!(", {}", progress::red(&format!("{broken} broke a promise"))) };
    let left = extrapolate_seeds(done, seeds, jobs as u64, passed);
    // Seeds may differ in length, so the virtual time counts only until one has finished.
    let fraction = if done == 0 { fraction } else { done as f64 / seeds as f64 };
    format!("{done}/{seeds} seeds{bad}, {time}, {pace}, {}", format_progress(fraction, left))
}

/// Formats the speed of simulating `past_ms` virtual milliseconds in `passed` real seconds.
#[allow(clippy::cast_precision_loss, reason = "for display")]
pub(super) fn pace(past_ms: u64, passed: f64) -> String {
    format!("{} real time", speed(past_ms as f64 / 1e3 / passed.max(1e-3)))
}

/// Formats a multiple of real time. Small values keep a decimal, since large clusters run slower than real time.
pub(super) fn speed(times: f64) -> String {
    if (0.005..0.05).contains(&times) {
        return format!("{times:.2} x");
    }
    if (0.05..9.95).contains(&times) { format!("{times:.1} x") } else { format!("{times:.0} x") }
}

/// Runs the seeds and writes a report. It checks that the folder is writable before running anything.
fn run_with_report(options: &RunOptions, watch: &ProgressCounters, folder: &Path) -> Result<Vec<Outcome>, Failure> {
    let cannot = |what: &Path, e: std::io::Error| {
        let remedy = "give --report a folder that is writable or can be created";
        Failure::usage(format!("--report: cannot write {}: {e}", what.display()), remedy)
    };
    std::fs::create_dir_all(folder).map_err(|e| cannot(folder, e))?;
    let page = folder.join("report.html");
    let document = folder.join("report.json");
    // Truncate an earlier report, so that it is not mistaken for this one if the process is killed.
    for file in [&page, &document] {
        std::fs::write(file, "").map_err(|e| cannot(file, e))?;
    }
    let (outcomes, report) = run_with_progress(options, watch, dunlin_sim::cli::run_reported)?;
    std::fs::write(&page, report.html).map_err(|e| cannot(&page, e))?;
    std::fs::write(&document, report.json).map_err(|e| cannot(&document, e))?;
    progress::print_note(&format!("report: {}", page.display()));
    Ok(outcomes)
}

/// Parses `A..B` as an inclusive range of seeds.
pub(super) fn range(text: &str) -> Result<std::ops::RangeInclusive<u64>, Failure> {
    let bad = || Failure::usage(format!("--seeds {text}: expected A..B"), "--seeds 1..100");
    let (from, to) = text.split_once("..").ok_or_else(bad)?;
    let from = from.parse().map_err(|_| bad())?;
    let to = to.trim_start_matches('=').parse().map_err(|_| bad())?;
    if from > to { Err(bad()) } else { Ok(from..=to) }
}

fn list(json: bool) -> CommandResult {
    let rows: Vec<ScenarioRow> =
        dunlin_sim::cli::list().into_iter().map(|(name, about)| ScenarioRow { name, about }).collect();
    if json {
        render::json(&rows)?;
        return Ok(ExitCode::SUCCESS);
    }
    let mut table = Table::new(&["SCENARIO", "ABOUT"]);
    for row in rows {
        table.row(vec![row.name, row.about]);
    }
    table.print("no scenarios")?;
    Ok(ExitCode::SUCCESS)
}

fn print_outcomes(outcomes: &[Outcome], options: &RunOptions) -> CommandResult {
    if options.json {
        match outcomes {
            [one] if options.count_seeds() == 1 => render::json(one)?,
            many => render::json(&many)?,
        }
    } else {
        for outcome in outcomes {
            render::print_line(&summary(outcome))?;
        }
    }
    let broken = outcomes.iter().filter(|o| !o.violations.is_empty()).count();
    if broken == 0 {
        return Ok(ExitCode::SUCCESS);
    }
    Err(Failure::failed(format!("{broken} of {} seeds broke a promise", outcomes.len())))
}

/// Formats one run: its metrics, then each broken promise with the command that reproduces it.
pub(super) fn summary(outcome: &Outcome) -> String {
    let known = |s: Option<f64>| s.map_or_else(|| "-".to_owned(), |s| format!("{s:.2} s"));
    // Show the maximum too: the median hides a service that waits for the node with its data.
    let half = known(outcome.failover_s.p50);
    let last = known(outcome.failover_s.max);
    let last = if last == half { String::new() } else { format!(" (max {last})") };
    let mut text = format!(
        "{} nodes {} replicas {} seed {}: {:.0} s simulated in {:.2} s ({} real time), trace {}; detected p50 {}, \
         failover p50 {half}{last}, names stale p99 {}, moves {} of {} needed",
        outcome.scenario,
        outcome.nodes,
        outcome.replicas,
        outcome.seed,
        outcome.simulated_s,
        outcome.wall_s,
        speed(outcome.simulated_s / outcome.wall_s.max(1e-9)),
        outcome.trace_hash,
        known(outcome.detect_s.p50),
        known(outcome.dns_stale_s.p99),
        outcome.moves,
        outcome.moves_minimum,
    );
    if outcome.unready > 0 {
        text.push_str(&format!("; {} replicas not ready at the end", outcome.unready));
    }
    if let Some(interrupt) = outcome.describe_interrupt() {
        text.push_str(&format!("\n  INCOMPLETE: {interrupt}"));
    }
    for load in &outcome.load {
        text.push_str(&format!("\n  {load}"));
    }
    for broken in &outcome.violations {
        text.push_str(&format!("\n  BROKEN {}: {}", broken.invariant, broken.detail));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    fn options(seeds: std::ops::RangeInclusive<u64>) -> RunOptions {
        RunOptions { scenario: "steady".to_owned(), nodes: Some(3), seeds, jobs: 1, json: false }
    }

    fn first_line(watch: &ProgressCounters, seeds: u64, jobs: usize, passed: f64) -> String {
        progress_line(watch, &mut Estimate::default(), seeds, jobs, passed)
    }

    fn folder(name: &str) -> std::path::PathBuf {
        std::env::temp_dir().join(format!("dunlin-report-{}-{name}", std::process::id()))
    }

    #[test]
    fn report_writes_html_and_json_into_new_folder() {
        let folder = folder("made");
        let outcomes =
            run_with_report(&options(1..=2), &ProgressCounters::default(), &folder.join("deep")).expect("it runs");
        let page = std::fs::read_to_string(folder.join("deep/report.html")).expect("a page");
        let document = std::fs::read_to_string(folder.join("deep/report.json")).expect("a document");
        std::fs::remove_dir_all(&folder).expect("cleanup");
        assert!(page.starts_with("<!doctype html>") && page.ends_with("</html>"), "{:.80}", page);
        let document: serde_json::Value = serde_json::from_str(&document).expect("JSON");
        let runs = document.get("runs").and_then(serde_json::Value::as_array).map(Vec::len);
        assert_eq!(runs, Some(outcomes.len()));
    }

    #[test]
    fn unwritable_report_folder_is_rejected_before_running() {
        let file = folder("file");
        std::fs::write(&file, "in the way").expect("a file");
        let failure = run_with_report(&options(1..=u64::MAX), &ProgressCounters::default(), &file.join("below"))
            .expect_err("a file is no folder");
        std::fs::remove_file(&file).expect("cleanup");
        assert_eq!(failure.kind, crate::failure::Kind::Usage);
        assert!(format!("{failure:?}").contains("below") && format!("{failure:?}").contains("--report"), "{failure:?}");
    }

    #[test]
    fn invalid_scenario_gets_hint_for_its_kind_of_file() {
        assert_eq!((remedy("no-such"), remedy("kill-one")), ("dunlin sim list".to_owned(), String::new()));
        let file = folder("named.yaml");
        let name = file.display().to_string();
        for (text, expected) in [
            ("name: x\nabout: y\nhosts: 3\nsetle: 30s\nend: 90s\n", "dunlin sim show kill-one".to_owned()),
            ("services:\n  web: {image: web}\nvolumes: {}\n", format!("dunlin sim init --from {name}")),
            ("name: x\nabout: y\nhosts: 3\nsettle: 30s\nend: 90s\n", String::new()),
        ] {
            std::fs::write(&file, text).expect("a file");
            assert_eq!(remedy(&name), expected, "{text}");
        }
        std::fs::remove_file(&file).expect("cleanup");
    }

    #[test]
    fn summary_shows_maximum_failover_if_it_differs_from_median() {
        let mut outcomes =
            dunlin_sim::cli::run_watched(&options(1..=1), &ProgressCounters::default()).expect("it runs");
        let outcome = outcomes.first_mut().expect("one seed");
        outcome.failover_s.p50 = Some(4.871);
        for (max, expected) in [(4.874, "p50 4.87 s, names"), (52.54, "p50 4.87 s (max 52.54 s), names")] {
            outcome.failover_s.max = Some(max);
            let line = summary(outcome);
            assert!(line.contains(&format!("failover {expected}")), "{line}");
        }
    }

    #[test]
    fn progress_line_shows_seeds_or_virtual_time() {
        let watch = ProgressCounters::default();
        assert_eq!(first_line(&watch, 1, 1, 2.0), "0.0 of 0 s, 0 x real time, 0 %");
        assert_eq!(first_line(&watch, 100, 2, 2.0), "0/100 seeds, 0.0 of 0 s, 0 x real time, 0 %");
        dunlin_sim::cli::run_watched(&options(1..=2), &watch).expect("it runs");
        assert!(watch.past_ms() > 0 && pace(90_000, 6.0) == "15 x real time", "{}", watch.past_ms());
        let text = first_line(&watch, 100, 1, 6.0);
        assert!(
            text.starts_with("2/100 seeds, 1500.0 of 1500 s, ") && text.ends_with("2 %, roughly 5 min left"),
            "{text}"
        );
        assert!(
            first_line(&watch, 2, 1, 2.0).starts_with("recording one of 2 seeds: "),
            "{}",
            first_line(&watch, 2, 1, 2.0)
        );
        assert!(first_line(&watch, 1, 1, 2.0).starts_with("writing the report: "), "{}", first_line(&watch, 1, 1, 2.0));
    }

    #[test]
    fn progress_line_omits_broken_count_during_reruns() {
        let file = folder("broken.yaml");
        let text = "name: x\nabout: y\nhosts: 4\nstart: running\nservices: [{name: web, replicas: 1, ready: 2s}]\n\
                    timeline: [{at: 10s, kill-processes: 1}]\nlimits: {dark: 1s}\nsettle: 30s\nend: 60s\n";
        std::fs::write(&file, text).expect("a file");
        let watch = ProgressCounters::default();
        let scenario = file.display().to_string();
        let options = RunOptions { scenario, nodes: None, ..options(1..=2) };
        let reported = dunlin_sim::cli::run_reported(&options, &watch);
        std::fs::remove_file(&file).expect("cleanup");
        assert!(reported.is_ok() && watch.broken() > 2, "{}", watch.broken());
        for (seeds, what) in [(1, "tracing the cause: "), (2, "recording one of 2 seeds: ")] {
            let text = first_line(&watch, seeds, 1, 2.0);
            assert!(text.starts_with(what), "{text}");
        }
    }

    #[test]
    fn interrupted_seed_is_marked_and_gets_no_trace_file() {
        let options = options(1..=1);
        let watch = ProgressCounters::default();
        watch.interrupt();
        let mut outcomes = dunlin_sim::cli::run_watched(&options, &watch).expect("it runs");
        assert!(summary(&outcomes[0]).contains("INCOMPLETE: interrupted at 0.000 s"));

        outcomes[0].violations.push(dunlin_sim::cli::Violation::default());
        let traces = folder("traces");
        trace::write_traces(&options, &outcomes, &traces).expect("nothing to write");
        assert!(!traces.exists());
    }
}
