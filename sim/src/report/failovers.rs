//! Explains the duration of failovers, in steps from the loss of a host until every node's DNS has the new instance.
//!
//! A table summarizes all failovers. Bars show the unfinished ones and then the slowest, each with its notes.

use std::borrow::Cow;
use std::ops::Range;

use super::ReportInput;
use super::json::Outcome;
use super::marks::ellipsize;
use super::markup::{Markup, px};
use super::scale::{Scale, count, grouped, label, round_step, time};
use super::tables::{begin_as, end, row};
use super::time_axis::width;
use crate::trace::failover::{Failover, Failovers};
use crate::trace::measure::seconds;
use crate::trace::recording::Recording;
use crate::trace::run_log::Note;
use crate::world::host_names::HostNames;
use crate::world::queue::Nanos;

/// The maximum number of failovers drawn as bars.
const MAX_BARS: usize = 16;
/// The number of notes under each bar (the newest are shown), and their maximum length in characters.
const MAX_LINES: usize = 3;
const MAX_WORDS: usize = 118;
/// The height of a bar and of a text line, and the position of the plot.
const ROW: f64 = 20.0;
const LINE: f64 = 13.0;
const LEFT: f64 = 210.0;
const RIGHT: f64 = 900.0;
const WIDTH: f64 = 960.0;
const TOP: f64 = 30.0;

/// A step of a failover: its name, CSS class, description and end time.
pub(super) struct Step {
    pub(super) name: &'static str,
    class: &'static str,
    about: &'static str,
    end: fn(&Failover) -> Option<Nanos>,
}

pub(super) const STEPS: [Step; 9] = [
    Step {
        name: "suspected",
        class: "s1",
        about: "until a probe by the new owner, or by a node that informed it, got no reply; longer if that node heard \
                little itself or had just started, since it gives members that it has never heard 10 s",
        end: |f| f.attempt().suspected,
    },
    Step {
        name: "known down",
        class: "s2",
        about: "the time that a live node has to refute the suspicion",
        end: |f| f.attempt().known,
    },
    Step {
        name: "failed claims",
        class: "s8",
        about: "until the last earlier claimant gave the replica up, refused it or was marked down",
        end: |f| f.attempt().failed,
    },
    Step {
        name: "claimed",
        class: "s3",
        about: "until the new owner's turn on the replica's ladder; longer if higher-ranked nodes did not claim, no node \
                had room, or a node paused takeovers after losing most of the cluster (see the notes under the bars)",
        end: |f| f.attempt().claimed,
    },
    Step {
        name: "host back",
        class: "s9",
        about: "until the agent of an earlier owner restarted: no other node had room, the replica is bound to that \
                host (by a volume, for example), or the host came back in time (see the notes under the bars)",
        end: |f| f.attempt().back,
    },
    Step {
        name: "started",
        class: "s4",
        about: "the claim goes to disk, then the driver starts the process ('start' in the scenario)",
        end: |f| f.attempt().started,
    },
    Step { name: "ready", class: "s5", about: "the process becomes ready ('ready' in the scenario)", end: |f| f.ready },
    Step {
        name: "in a node's DNS",
        class: "s6",
        about: "until a health check passes and the first node, usually the owner, answers with it; the pauses \
                between checks double up to the check's interval, so a slow start is noticed later",
        end: |f| f.named,
    },
    Step {
        name: "in every node's DNS",
        class: "s7",
        about: "until the record has reached every node; partitioned or paused nodes get it when they recover",
        end: |f| f.named_by_all,
    },
];

/// The name and CSS class of the final segment for a replica that never became ready.
const WAITING: (&str, &str) = ("not back", "s0");

/// Returns the steps that a failover went through, as (index in `STEPS`, start, end).
fn steps(of: &Failover) -> Vec<(usize, Nanos, Nanos)> {
    spans(of.lost, STEPS.map(|step| (step.end)(of)))
}

/// Turns the end of each step of `STEPS` into (index, start, end). The first step starts at `start`.
pub(super) fn spans<T: Copy + PartialOrd>(start: T, ends: [Option<T>; 9]) -> Vec<(usize, T, T)> {
    let mut before = start;
    let mut steps = Vec::new();
    for (index, end) in ends.into_iter().enumerate() {
        // Skip a step that ended before the previous one: it added no time.
        let Some(end) = end.filter(|end| *end >= before) else { continue };
        steps.push((index, before, end));
        before = end;
    }
    steps
}

/// Returns the duration of a failover. An unfinished one lasts until `end`.
fn duration(of: &Failover, end: Nanos) -> Nanos {
    let last = steps(of).last().map_or(of.lost, |(.., to)| *to);
    (if of.ready.is_some() { last } else { end }).saturating_sub(of.lost)
}

/// Draws one section for the shown run and one for the run with the slowest failover. A run without failovers gets
/// none.
pub(super) fn draw(page: &mut Markup, input: &ReportInput<'_>) {
    section(page, input.shown, input.recording, "Where failovers spent their time", None);
    if let Some((outcome, recording)) = input.slowest {
        let title = format!("Seed {} had the slowest failover", outcome.seed);
        section(page, outcome, recording, &title, Some(input.command(outcome.seed)));
    }
}

fn section(page: &mut Markup, shown: &Outcome, recording: &Recording, title: &str, command: Option<String>) {
    let failovers = &recording.run_log.failovers;
    let all = &failovers.all;
    if all.is_empty() {
        return;
    }
    page.open("section", &[]);
    page.leaf("h2", &[], title);
    let ready = all.iter().filter(|of| of.ready.is_some()).count() as u64;
    let text = format!(
        "{} lost to crashed or unreachable hosts on seed {}; {} became ready again. Each step counts from the end of \
         the previous one. A missing step was skipped: a host that returns in time with its replica needs no suspicion \
         or claim. The lines under a bar name its longest step and the delays that nodes reported.",
        count(all.len() as u64, "replica", "replicas"),
        shown.seed,
        ready
    );
    page.leaf("p", &[("class", &"quiet")], text);
    if let Some(command) = command {
        page.leaf("pre", &[], command);
    }
    left_out(page, failovers);
    table(page, all);
    bars(page, all, &recording.names, recording.end);
    page.close();
}

/// Notes that data was dropped, so that a step with missing data is not mistaken for a skipped step.
fn left_out(page: &mut Markup, failovers: &Failovers) {
    if failovers.left_out > 0 {
        let text = format!("{} more were lost later and are not shown.", grouped(failovers.left_out));
        page.leaf("p", &[("class", &"quiet")], text);
    }
    if failovers.suspicions.left_out > 0 {
        let text = "Not all suspicions were recorded. Where `suspected` and `known down` are missing, their time is in the \
                    next step.";
        page.leaf("p", &[("class", &"quiet")], text);
    }
}

fn table(page: &mut Markup, all: &[Failover]) {
    begin_as(page, "words", &["step", "failovers", "median", "longest", "what the step covers"]);
    for (index, step) in STEPS.iter().enumerate() {
        let mut times: Vec<Nanos> =
            all.iter().flat_map(steps).filter(|(of, ..)| *of == index).map(|(_, from, to)| to - from).collect();
        times.sort_unstable();
        let format_time = |at: Option<&Nanos>| at.map_or_else(|| "-".to_owned(), |at| time(seconds(*at)));
        let cells = [
            times.len().to_string(),
            format_time(times.get(times.len() / 2)),
            format_time(times.last()),
            step.about.to_owned(),
        ];
        row(page, "words", step.name, &cells);
    }
    end(page);
}

fn bars(page: &mut Markup, all: &[Failover], names: &HostNames, end: Nanos) {
    let mut slowest: Vec<&Failover> = all.iter().collect();
    slowest.sort_by_key(|of| (of.ready.is_some(), std::cmp::Reverse(duration(of, end)), &of.replica));
    slowest.truncate(MAX_BARS);
    let longest = seconds(slowest.iter().map(|of| duration(of, end)).max().unwrap_or(0)).max(1e-3);
    let step = round_step(longest / 8.0);
    let x = Scale { from: 0.0, to: (longest / step).ceil() * step, start: LEFT, end: RIGHT };
    let height = TOP + slowest.iter().map(|of| row_height(of)).sum::<f64>() + 24.0;
    page.open("div", &[("class", &"scroll time")]);
    page.open(
        "svg",
        &[
            ("viewBox", &format!("0 0 {} {}", px(WIDTH), px(height))),
            ("role", &"img"),
            ("aria-label", &"Unfinished failovers, then the slowest, step by step."),
        ],
    );
    legend(page);
    for (tick, _) in x.ticks(step) {
        let at = px(x.at(tick));
        let bottom = px(height - 22.0);
        page.shape("line", &[("x1", &at), ("x2", &at), ("y1", &px(TOP)), ("y2", &bottom), ("class", &"grid")]);
        let place: [(&'static str, &dyn std::fmt::Display); 4] =
            [("x", &at), ("y", &px(height - 8.0)), ("text-anchor", &"middle"), ("class", &"tick")];
        page.leaf("text", &place, format!("{} s", label(tick, step)));
    }
    let mut y = TOP;
    for of in slowest {
        bar(page, &x, of, names, y);
        if of.ready.is_none() {
            let since = steps(of).last().map_or(of.lost, |(.., to)| *to);
            let (name, class) = WAITING;
            part(page, &x, of, y, name, class, since..end);
        }
        lines(page, of, names, y + ROW);
        y += row_height(of);
    }
    page.close();
    page.close();
}

/// Returns the notes that fit under a failover's bar.
fn last_notes(of: &Failover) -> &[Note] {
    of.notes.get(of.notes.len().saturating_sub(MAX_LINES)..).unwrap_or_default()
}

/// Returns the height of a bar with its text lines.
#[allow(clippy::cast_precision_loss, reason = "at most MAX_LINES")]
fn row_height(of: &Failover) -> f64 {
    let lines = last_notes(of).len() as f64 + 1.0;
    ROW + lines * LINE + 5.0
}

fn legend(page: &mut Markup) {
    let entries = || STEPS.iter().map(|step| (step.name, step.class)).chain([WAITING]);
    let mut left = RIGHT - entries().map(|(name, _)| width(name) + 24.0).sum::<f64>();
    for (name, class) in entries() {
        page.shape("rect", &[("x", &px(left)), ("y", &7), ("width", &12), ("height", &10), ("class", &class)]);
        page.leaf("text", &[("x", &px(left + 16.0)), ("y", &16)], name);
        left += width(name) + 24.0;
    }
}

fn bar(page: &mut Markup, x: &Scale, of: &Failover, names: &HostNames, y: f64) {
    let to = of.to.filter(|_| of.ready.is_some()).map_or(Cow::Borrowed("nowhere yet"), |to| names.of(to));
    let name = format!("{}: {} to {to}", of.replica, names.of(of.from));
    let place: [(&'static str, &dyn std::fmt::Display); 4] =
        [("x", &px(LEFT - 8.0)), ("y", &px(y + 13.0)), ("text-anchor", &"end"), ("class", &"tick")];
    let title = format!("{name}; {} {} at {:.3} s", names.of(of.from), of.loss.word(), seconds(of.lost));
    page.tooltip_text(&place, ellipsize(&name, 32), title);
    for (index, from, to) in steps(of) {
        let Some(step) = STEPS.get(index) else { continue };
        part(page, x, of, y, step.name, step.class, from..to);
    }
}

/// Draws one step of a bar.
fn part(page: &mut Markup, x: &Scale, of: &Failover, y: f64, name: &str, class: &str, span: Range<Nanos>) {
    let Range { start: from, end: to } = span;
    let left = x.at(seconds(from - of.lost));
    let right = x.at(seconds(to - of.lost));
    let place: [(&'static str, &dyn std::fmt::Display); 5] = [
        ("x", &px(left)),
        ("y", &px(y + 2.0)),
        ("width", &px((right - left).max(0.6))),
        ("height", &px(ROW - 5.0)),
        ("class", &class),
    ];
    let title = format!("{name}: {}, until {} after the loss", time(seconds(to - from)), time(seconds(to - of.lost)));
    page.tooltip("rect", &place, title);
}

/// Summarizes a failover in one line: its outcome and its longest step.
fn summary(of: &Failover, names: &HostNames) -> String {
    let from = format!("{} {}", names.of(of.from), of.loss.word());
    let Some((ready, to)) = of.ready.zip(of.to) else { return format!("{from}; not back at the end") };
    let until_ready = steps(of).into_iter().filter(|(.., to)| *to <= ready);
    let longest = until_ready.max_by_key(|(_, from, to)| to - from);
    let (step, took) = longest.map_or(("", 0), |(step, from, to)| (STEPS[step].name, to - from));
    let after = time(seconds(ready.saturating_sub(of.lost)));
    format!("{from}; ready on {} after {after}; longest step: {step}, {}", names.of(to), time(seconds(took)))
}

/// Draws the summary and the notes of a failover, one per line.
fn lines(page: &mut Markup, of: &Failover, names: &HostNames, top: f64) {
    let mut y = top + 8.0;
    let after = |at| seconds(at) - seconds(of.lost);
    let notes = last_notes(of).iter().map(|n| format!("{:+.1} s, {}: {}", after(n.at), names.of(n.host), n.text));
    for text in std::iter::once(summary(of, names)).chain(notes) {
        page.tooltip_text(
            &[("x", &px(LEFT + 4.0)), ("y", &px(y)), ("class", &"said")],
            ellipsize(&text, MAX_WORDS),
            &text,
        );
        y += LINE;
    }
}
