//! `dunlin sim sweep`: runs one scenario at several cluster sizes, and outputs a table and charts.

use std::path::Path;
use std::process::ExitCode;
use std::time::Instant;

use dunlin_sim::bench::sweep::{SizeRow, Sweep, SweepOptions, sweep};
use dunlin_sim::cli::ProgressCounters;
use parking_lot::Mutex;

use crate::args::SimSweep;
use crate::command::{CommandResult, sim};
use crate::failure::Failure;
use crate::render;
use crate::render::progress;
use crate::render::table::Table;

pub(in crate::command) fn run(args: &SimSweep) -> CommandResult {
    let sizes = SweepOptions::sizes(&args.sizes).map_err(|e| Failure::usage(e, "dunlin sim sweep --help"))?;
    let options = SweepOptions {
        scenario: args.scenario.clone(),
        sizes,
        seeds: args.seeds.as_deref().map(sim::range).transpose()?,
        jobs: args.jobs.max(1),
    };
    if let Some(folder) = &args.report {
        std::fs::create_dir_all(folder).map_err(|e| write_failure(folder, &e))?;
    }
    let watch = sim::create_counters();
    let size = Mutex::new(Size::default());
    let begin = Instant::now();
    let passed = || begin.elapsed().as_secs_f64();
    let progress_text = || progress_line(&options, *size.lock(), &watch, passed());
    let begins = |nodes, so_far: &Sweep| {
        let now = Size { nodes, passed: passed(), past_ms: watch.past_ms() };
        *size.lock() = now;
        // Save the results so far, in case the next size is too large for this machine. The final write reports errors.
        if let Some(folder) = args.report.as_ref().filter(|_| !so_far.rows.is_empty()) {
            let _ignored = write(folder, so_far);
        }
    };
    let work = || sweep(&options, &watch, &begins);
    let swept =
        progress::with_progress(progress_text, work).map_err(|e| Failure::usage(e, sim::remedy(&options.scenario)))?;
    if let Some(folder) = &args.report {
        write(folder, &swept)?;
        eprintln!("curves: {}", folder.join("sweep.html").display());
    }
    if args.json {
        render::json(&swept)?;
    } else {
        table(&swept.rows).print("no size was run")?;
        swept.flat.map_or(Ok(()), |flat| render::print_line(&flat.to_string()))?;
    }
    match swept.rows.iter().map(|row| row.broken).sum::<usize>() {
        0 => Ok(ExitCode::SUCCESS),
        broken => Err(Failure::failed(format!(
            "{broken} runs broke a promise; run that size with `dunlin sim run` for details"
        ))),
    }
}

/// The size that is running, with the real and virtual time at its start. Speed is measured per size, because large
/// clusters are slower.
#[derive(Clone, Copy, Default)]
struct Size {
    nodes: u32,
    passed: f64,
    past_ms: u64,
}

fn write_failure(what: &Path, e: &std::io::Error) -> Failure {
    let remedy = "give --report a folder that is writable or can be created";
    Failure::usage(format!("--report: cannot write {}: {e}", what.display()), remedy)
}

fn write(folder: &Path, swept: &Sweep) -> Result<(), Failure> {
    let json = serde_json::to_string_pretty(swept).map_err(|e| Failure::failed(e.to_string()))?;
    for (name, text) in [("sweep.html", swept.html()), ("sweep.svg", swept.svg()), ("sweep.json", json + "\n")] {
        let file = folder.join(name);
        std::fs::write(&file, text).map_err(|e| write_failure(&file, &e))?;
    }
    Ok(())
}

/// Formats the progress line. Each run is weighted by its number of nodes, since larger clusters take longer.
#[allow(clippy::cast_precision_loss, reason = "for display")]
fn progress_line(options: &SweepOptions, begun: Size, watch: &ProgressCounters, passed: f64) -> String {
    let size = begun.nodes;
    let runs = |nodes: u32| {
        let seeds = options.seeds_of(nodes);
        seeds.end().saturating_sub(*seeds.start()).saturating_add(1) as f64
    };
    let work = |nodes: u32| runs(nodes) * f64::from(nodes);
    let smaller = || options.sizes.iter().copied().filter(|nodes| *nodes < size);
    let place = options.sizes.iter().filter(|n| **n <= size).count();
    let (at, end) = watch.time_ms();
    let of_run = at as f64 / end.max(1) as f64;
    let done = (watch.done() as f64 - smaller().map(runs).sum::<f64>()).max(0.0);
    let of_size = ((done + of_run) / runs(size)).min(1.0);
    let all: f64 = options.sizes.iter().copied().map(work).sum();
    let share = (smaller().map(work).sum::<f64>() + of_size * work(size)) / all.max(1.0);
    let pace = sim::pace(watch.past_ms() - begun.past_ms, passed - begun.passed);
    format!("{size} nodes ({place} of {} sizes), {pace}, {}", options.sizes.len(), sim::format_progress(share, None))
}

fn table(rows: &[SizeRow]) -> Table {
    let mut table = Table::new(&[
        "NODES",
        "REPLICAS",
        "DEATHS",
        "DETECTED P50",
        "P99",
        "FAILOVERS",
        "P50",
        "P99",
        "STALE P99",
        "BYTES/S",
        "MESSAGES/S",
        "SPEED",
        "BROKEN",
    ]);
    let time = |s: Option<f64>| s.map_or_else(|| "-".to_owned(), |s| format!("{s:.2} s"));
    for row in rows {
        table.row(vec![
            row.nodes.to_string(),
            row.replicas.to_string(),
            row.deaths.to_string(),
            time(row.detect_s.p50),
            time(row.detect_s.p99),
            row.failovers.to_string(),
            time(row.failover_s.p50),
            time(row.failover_s.p99),
            time(row.dns_stale_s.p99),
            row.bytes_per_node_s_p50.to_string(),
            format!("{:.1}", row.messages_per_node_s),
            sim::speed(row.speed),
            format!("{} of {}", row.broken, row.seeds),
        ]);
    }
    table
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sweep_writes_charts_into_new_folder() {
        let folder = std::env::temp_dir().join(format!("dunlin-sweep-{}", std::process::id()));
        let args = SimSweep {
            scenario: "kill-one".to_owned(),
            sizes: "3,5".to_owned(),
            seeds: Some("1..1".to_owned()),
            jobs: 1,
            report: Some(folder.clone()),
            json: true,
        };
        assert_eq!(run(&args).expect("it runs"), ExitCode::SUCCESS);
        let text = |name: &str| std::fs::read_to_string(folder.join(name)).expect("it was written");
        let document: serde_json::Value = serde_json::from_str(&text("sweep.json")).expect("JSON");
        let of = |name: &str| document["rows"][1][name].as_u64();
        assert_eq!([of("nodes"), of("broken"), of("deaths")], [Some(5), Some(0), Some(1)]);
        assert!(document["flat"]["holds"].is_boolean() && document["flat"]["within"] == 1.5, "{document}");
        assert!(text("sweep.svg").starts_with("<svg ") && text("sweep.html").starts_with("<!doctype html>"));
        std::fs::remove_dir_all(&folder).expect("cleanup");
        let bad = run(&SimSweep { sizes: "3;5".to_owned(), ..args }).expect_err("no list");
        assert_eq!(bad.kind, crate::failure::Kind::Usage);
    }

    #[test]
    fn progress_is_weighted_by_cluster_size() {
        let options = SweepOptions { scenario: "x".to_owned(), sizes: vec![100, 300], seeds: Some(1..=1), jobs: 1 };
        let watch = ProgressCounters::default();
        let of =
            |options: &SweepOptions, nodes| progress_line(options, Size { nodes, ..Size::default() }, &watch, 10.0);
        assert_eq!(of(&options, 300), "300 nodes (2 of 2 sizes), 0 x real time, 25 %");
        assert_eq!(of(&options, 100), "100 nodes (1 of 2 sizes), 0 x real time, 0 %");
        // Ten runs of the smaller size have as many nodes as one of the larger.
        let options = SweepOptions { sizes: vec![1_000, 10_000], seeds: None, ..options };
        assert_eq!(of(&options, 10_000), "10000 nodes (2 of 2 sizes), 0 x real time, 50 %");
    }
}
