//! The sections of the terminal view that plot the run over time.
#![expect(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    clippy::cast_precision_loss,
    reason = "samples are scaled to a few columns"
)]

use dunlin_core::text::bytes;

use super::{MAX_LINES, Page, WIDTH, bar, cut, seconds};
use crate::report::document::StayJson;

/// The width of a plot, which follows a label.
const PLOT: usize = 56;

/// The plot column for a point in time.
fn column(at: f64, end: f64) -> usize {
    ((at / end).clamp(0.0, 1.0) * (PLOT - 1) as f64).round() as usize
}

/// Downsamples a series to the plot's width, keeping the worst value of each bucket.
fn downsample(values: &[f64], worst: fn(f64, f64) -> f64) -> Vec<f64> {
    let size = values.len().div_ceil(PLOT).max(1);
    values.chunks(size).filter_map(|part| part.iter().copied().reduce(worst)).collect()
}

/// Draws a sparkline with one block per value from 0 to 1.
fn blocks(values: impl Iterator<Item = f64>) -> String {
    const BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    values.map(|v| BLOCKS[((v.clamp(0.0, 1.0) * 7.0).round() as usize).min(7)]).collect()
}

pub(super) fn timeline(page: &mut Page<'_>) {
    let marks = &page.report.timeline;
    if marks.is_empty() {
        return;
    }
    page.head("Timeline", &format!("what happened in {} of virtual time", seconds(page.end)));
    let mut strip = ['─'; PLOT];
    for mark in marks {
        let at = column(mark.at_s, page.end);
        let until = mark.until_s.map_or(at, |until| column(until, page.end));
        strip[at..until.max(at)].fill('━');
        strip[at] = '┿';
    }
    page.line(&format!("  {}", String::from_iter(strip)));
    for mark in marks.iter().take(MAX_LINES) {
        let until = mark.until_s.map_or_else(String::new, |s| format!(", until {:.1} s", s.min(1e9)));
        // Reports of older builds have no host names.
        let target = if mark.label.is_empty() { &mark.argument } else { &mark.label };
        let line = format!("  {:>7.1} s  {} {target}", mark.at_s.min(1e9), mark.action);
        page.line(&format!("{}{until}", cut(line.trim_end(), WIDTH.saturating_sub(until.chars().count()))));
    }
    page.more(marks.len(), "events");
}

pub(super) fn convergence(page: &mut Page<'_>) {
    let series = &page.report.series;
    let Some(most) = series.nodes_up.iter().max() else { return };
    page.head("Convergence", "full height is 100 %; each column shows its worst moment");
    for (name, part, all) in [
        ("nodes up", &series.nodes_up, &vec![*most.max(&1); series.nodes_up.len()]),
        ("same state", &series.agree, &series.nodes_up),
        ("replicas ready", &series.ready, &series.wanted),
    ] {
        let shares = part.iter().zip(all).map(|(part, all)| if *all > 0 { *part as f64 / *all as f64 } else { 1.0 });
        let shares = downsample(&shares.collect::<Vec<_>>(), f64::min);
        let worst = shares.iter().copied().fold(1.0, f64::min);
        page.line(&format!("  {name:<15}{} {:>3.0}%", blocks(shares.into_iter()), worst * 100.0));
    }
}

/// Prints the nodes whose state differed from the majority's for the longest time, longest first.
pub(super) fn divergence(page: &mut Page<'_>) {
    let states = &page.report.states;
    let rows: Vec<_> = states.hosts.iter().zip(&states.letters).filter(|(_, row)| row.contains(['x', ' '])).collect();
    if rows.is_empty() {
        return;
    }
    page.head("Convergence by node", "█ differs from the majority, · agrees, blank: down");
    for (no, letters) in rows.iter().take(MAX_LINES) {
        let name: String = page.host(**no).chars().take(16).collect();
        page.line(format!("  {name:<17}{}", state_strip(letters)).trim_end());
    }
    page.more(rows.len().saturating_add(states.left_out), "nodes");
}

/// Downsamples a node's state letters to the plot's width, keeping the worst of each bucket.
fn state_strip(letters: &str) -> String {
    let letters: Vec<char> = letters.chars().collect();
    let parts = letters.chunks(letters.len().div_ceil(PLOT).max(1));
    let worst = |part: &[char]| ['x', ' '].into_iter().find(|letter| part.contains(letter));
    parts.map(|part| worst(part).map_or('·', |letter| if letter == 'x' { '█' } else { ' ' })).collect()
}

pub(super) fn traffic(page: &mut Page<'_>) {
    let series = &page.report.series;
    let nodes = f64::from(page.shown.map_or(1, |run| run.nodes.max(1)));
    let kinds = [
        ("probes", &series.probe_bytes_per_s),
        ("control", &series.control_bytes_per_s),
        ("push", &series.push_bytes_per_s),
        ("sync", &series.sync_bytes_per_s),
        ("links", &series.link_bytes_per_s),
    ];
    let kinds = kinds.map(|(name, rates)| (name, rates.iter().map(|rate| *rate as f64).collect::<Vec<_>>()));
    let mean = |rates: &[f64]| rates.iter().sum::<f64>() / rates.len().max(1) as f64 / nodes;
    let all: f64 = kinds.iter().map(|(_, rates)| mean(rates)).sum();
    if all <= 0.0 {
        return;
    }
    page.head("Traffic", "bytes sent per node and second, by kind and over time");
    for (name, rates) in kinds {
        let share = mean(&rates) / all;
        let peak = rates.iter().copied().fold(1.0, f64::max);
        let course = downsample(&rates, f64::max);
        let course = blocks(course.chunks(2).map(|pair| pair.iter().copied().fold(0.0, f64::max) / peak));
        let rate = bytes(mean(&rates).round().clamp(0.0, 1e15) as u64);
        page.line(&format!("  {name:<9}{rate:>10}/s {:>4.0}%  {:<15} {course}", share * 100.0, bar(share, 14)));
    }
}

pub(super) fn placements(page: &mut Page<'_>) {
    let rows = &page.report.placements;
    if rows.is_empty() {
        return;
    }
    page.head("Placements", "where replicas ran: name of the node, ─ ready, ┄ starting, ═ twice");
    let (moved, unmoved): (Vec<_>, Vec<_>) = rows.iter().partition(|row| row.stays.len() > 1);
    for row in moved.iter().chain(&unmoved).take(MAX_LINES) {
        page.line(format!("  {:<17}{}", cut(&row.replica, 16), stays(page, &row.stays)).trim_end());
    }
    page.more(rows.len().saturating_add(page.report.placements_left_out), "replicas");
}

/// Draws where a replica ran over time. A process that exits before an earlier one is not a move: it gets no host name,
/// and only marks the time in which two ran.
fn stays(page: &Page<'_>, all: &[StayJson]) -> String {
    let mut strip = [' '; PLOT];
    let mut latest = f64::MIN;
    for stay in all {
        let until = stay.to_s.unwrap_or(f64::MAX);
        let is_second = until < latest;
        latest = latest.max(until);
        let from = column(stay.from_s, page.end);
        let ready = stay.ready_s.map_or(PLOT, |at| column(at, page.end));
        let to = stay.to_s.map_or(PLOT, |at| column(at, page.end));
        // Give even the shortest stay one column.
        let seen = to.max(from + 1);
        if is_second {
            strip[from..seen].iter_mut().filter(|c| !c.is_alphanumeric()).for_each(|c| *c = '═');
            continue;
        }
        for (at, c) in strip.iter_mut().enumerate().take(to).skip(from) {
            *c = match *c {
                ' ' if at >= ready => '─',
                ' ' => '┄',
                _ => '═',
            };
        }
        for (c, letter) in strip[from..seen].iter_mut().zip(page.host(stay.host).chars()) {
            *c = letter;
        }
    }
    String::from_iter(strip)
}
