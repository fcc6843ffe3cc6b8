//! The sections of the view. Each one prints nothing if the report lacks its data.

use serde_json::Value;

use super::{PLOT, Page, Style, WIDTH};
use crate::render;

/// The maximum number of lines per list.
pub(super) const MAX_LINES: usize = 12;
/// The maximum number of broken promises shown.
pub(super) const MAX_VIOLATIONS: usize = 3;
/// The figures that are durations, with their labels, in chronological order.
const TIMES: [(&str, &str); 8] = [
    ("detect_s", "detected"),
    ("membership_converge_s", "members agree"),
    ("failover_s", "failover"),
    ("dark_s", "dark"),
    ("deploy_s", "deploy"),
    ("dns_stale_s", "names stale"),
    ("state_converge_s", "states agree"),
    ("duplicate_s", "ran twice"),
];
/// The steps of a failover, in order, with their labels.
const STEPS: [(&str, &str); 9] = [
    ("suspected_s", "suspected"),
    ("known_s", "known down"),
    ("failed_s", "failed claims"),
    ("claimed_s", "claimed"),
    ("back_s", "host back"),
    ("started_s", "started"),
    ("ready_s", "ready"),
    ("named_s", "in a node's DNS"),
    ("named_by_all_s", "in every node's DNS"),
];

pub(super) fn list<'a>(value: &'a Value, key: &str) -> &'a [Value] {
    value.get(key).and_then(Value::as_array).map(Vec::as_slice).unwrap_or_default()
}

pub(super) fn number(value: &Value, key: &str) -> Option<f64> {
    value.get(key).and_then(Value::as_f64).filter(|n| n.is_finite())
}

pub(super) fn text<'a>(value: &'a Value, key: &str) -> &'a str {
    value.get(key).and_then(Value::as_str).unwrap_or_default()
}

/// The run that the view shows in detail.
pub(super) fn shown_run(document: &Value) -> Option<&Value> {
    let runs = list(document, "runs");
    runs.iter().find(|run| run.get("seed") == document.get("shown_seed")).or_else(|| runs.first())
}

/// Truncates text to `most` characters and replaces control characters.
fn cut(text: &str, most: usize) -> String {
    let text: String = text.chars().map(|c| if c.is_control() { ' ' } else { c }).collect();
    if text.chars().count() <= most {
        return text;
    }
    text.chars().take(most.saturating_sub(1)).chain(['…']).collect()
}

fn seconds(s: f64) -> String {
    match s {
        s if s < 1.0 => format!("{:.0} ms", s * 1e3),
        s if s < 100.0 => format!("{s:.2} s"),
        s if s < 1e6 => format!("{s:.0} s"),
        _ => "very long".to_owned(),
    }
}

/// Draws a bar of at most `columns` columns, with a resolution of an eighth of a column.
fn bar(share: f64, columns: usize) -> String {
    #[allow(
        clippy::cast_possible_truncation,
        clippy::cast_sign_loss,
        clippy::cast_precision_loss,
        reason = "between 0 and 8 times the columns"
    )]
    let eighths = (share.clamp(0.0, 1.0) * (columns * 8) as f64).round() as usize;
    let rest = ["", "▏", "▎", "▍", "▌", "▋", "▊", "▉"].get(eighths % 8).copied().unwrap_or_default();
    format!("{}{rest}", "█".repeat(eighths / 8))
}

pub(super) fn summary(page: &mut Page, document: &Value) {
    let runs = list(document, "runs");
    let Some(run) = shown_run(document) else { return page.line("no run") };
    let whole = |key: &str| run.get(key).and_then(Value::as_u64).unwrap_or(0);
    let seeds = if runs.len() == 1 { format!("seed {}", whole("seed")) } else { format!("{} seeds", runs.len()) };
    let head = format!(
        "{}: {} nodes, {} replicas, {seeds}, {:.0} s",
        cut(text(run, "scenario"), 30),
        whole("nodes"),
        whole("replicas"),
        number(run, "simulated_s").unwrap_or(0.0).min(1e9)
    );
    let head = page.styled(Style::Bold, &cut(&head, WIDTH));
    page.line(&head);
    let broken = runs.iter().filter(|run| !list(run, "violations").is_empty()).count();
    let verdict = match broken {
        0 => page.styled(Style::Green, "every promise was kept"),
        n => page.styled(Style::Red, &format!("{n} of {} runs broke a promise", runs.len())),
    };
    page.line(&verdict);
    violations(page, runs);
    for (key, name) in TIMES {
        let Some(times) = times(document, run, key) else { continue };
        page.line(&format!("  {name:<14}{times}"));
    }
    let moves = format!(
        "  {:<14}{} of {} needed; {} nodes wrongly declared down",
        "moves",
        whole("moves"),
        whole("moves_minimum"),
        whole("false_positives")
    );
    page.line(&cut(&moves, WIDTH));
    if whole("unready") > 0 {
        let line = page.styled(Style::Red, &format!("  {} replicas were not ready at the end", whole("unready")));
        page.line(&line);
    }
}

/// Prints the first broken promises in full.
fn violations(page: &mut Page, runs: &[Value]) {
    let all = runs.iter().flat_map(|run| list(run, "violations").iter().map(move |violation| (run, violation)));
    for (run, violation) in all.clone().take(MAX_VIOLATIONS) {
        let at = number(violation, "at_s").unwrap_or(0.0).min(1e9);
        let seed = run.get("seed").and_then(Value::as_u64).unwrap_or(0);
        let line =
            page.styled(Style::Red, &format!("  {} at {at:.2} s, seed {seed}", cut(text(violation, "invariant"), 30)));
        page.line(&line);
        // A report of the first version has only `detail`, which includes seed, time and command.
        let what = violation.get("what").and_then(Value::as_str).unwrap_or_else(|| text(violation, "detail"));
        let again = violation.get("again").and_then(Value::as_str).unwrap_or_default();
        for line in wrap(what, WIDTH - 4).iter().chain(&wrap(again, WIDTH - 4)) {
            page.line(&format!("    {line}"));
        }
    }
    let left_out = all.count().saturating_sub(MAX_VIOLATIONS);
    if left_out > 0 {
        let line = page.styled(Style::Faint, &format!("  ... and {left_out} more, listed in the report"));
        page.line(&line);
    }
}

/// Formats the quantiles of a figure, over all runs if the report has them.
fn times(document: &Value, run: &Value, key: &str) -> Option<String> {
    let all = document.get("distributions").and_then(|all| all.get(key));
    let of = all.or_else(|| run.get(key))?;
    let quantile = |name: &str| number(of, name).map(|s| format!("{name} {:<9}", seconds(s)));
    let quantiles: Vec<String> = ["p50", "p90", "p99", "max"].into_iter().filter_map(quantile).collect();
    (!quantiles.is_empty()).then(|| quantiles.join(" ").trim_end().to_owned())
}

/// The plot column for a point in time.
#[allow(
    clippy::cast_possible_truncation,
    clippy::cast_sign_loss,
    clippy::cast_precision_loss,
    reason = "between 0 and PLOT"
)]
fn column(at: f64, end: f64) -> usize {
    ((at / end.max(1e-9)).clamp(0.0, 1.0) * (PLOT - 1) as f64).round() as usize
}

fn end(document: &Value) -> f64 {
    shown_run(document).and_then(|run| number(run, "simulated_s")).unwrap_or(1.0).max(1e-3)
}

pub(super) fn timeline(page: &mut Page, document: &Value) {
    let marks = list(document, "timeline");
    if marks.is_empty() {
        return;
    }
    let end = end(document);
    page.head("Timeline", &format!("what happened in {} of virtual time", seconds(end)));
    let mut strip = vec!['─'; PLOT];
    for mark in marks {
        let at = column(number(mark, "at_s").unwrap_or(0.0), end);
        let until = number(mark, "until_s").map_or(at, |until| column(until, end));
        strip.iter_mut().take(until).skip(at + 1).for_each(|c| *c = '━');
        strip.iter_mut().skip(at).take(1).for_each(|c| *c = '┿');
    }
    page.line(&format!("  {}", strip.into_iter().collect::<String>()));
    for mark in marks.iter().take(MAX_LINES) {
        let at = number(mark, "at_s").unwrap_or(0.0).min(1e9);
        let until = number(mark, "until_s").map_or_else(String::new, |s| format!(", until {:.1} s", s.min(1e9)));
        let line = format!("  {at:>7.1} s  {} {}", text(mark, "action"), event_target(mark));
        page.line(&format!("{}{until}", cut(line.trim_end(), WIDTH - until.chars().count())));
    }
    more(page, marks.len(), "events");
}

/// The target of a timeline event, with host names if the report has them.
fn event_target(mark: &Value) -> &str {
    let named = text(mark, "told");
    if named.is_empty() { text(mark, "argument") } else { named }
}

pub(super) fn more(page: &mut Page, all: usize, what: &str) {
    if all > MAX_LINES {
        let line = page.styled(Style::Faint, &format!("  ... and {} more {what}", all - MAX_LINES));
        page.line(&line);
    }
}

/// Downsamples a series to the plot's width, keeping the worst value of each bucket.
fn downsample(values: &[f64], worst: fn(f64, f64) -> f64) -> Vec<f64> {
    let size = values.len().div_ceil(PLOT).max(1);
    values.chunks(size).filter_map(|part| part.iter().copied().reduce(worst)).collect()
}

fn series(document: &Value, key: &str) -> Vec<f64> {
    let values = document.get("series").map(|series| list(series, key)).unwrap_or_default();
    values.iter().map(|v| v.as_f64().unwrap_or(0.0)).collect()
}

/// Draws a sparkline with one block per value from 0 to 1.
fn blocks(values: impl Iterator<Item = f64>) -> String {
    const BLOCKS: [char; 8] = ['▁', '▂', '▃', '▄', '▅', '▆', '▇', '█'];
    #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "between 0 and 7")]
    values.map(|v| BLOCKS[((v.clamp(0.0, 1.0) * 7.0).round() as usize).min(7)]).collect()
}

pub(super) fn convergence(page: &mut Page, document: &Value) {
    let up = series(document, "nodes_up");
    let agree = series(document, "agree");
    let wanted = series(document, "wanted");
    let ready = series(document, "ready");
    if up.is_empty() {
        return;
    }
    page.head("Convergence", "full height is 100 %; each column shows its worst moment");
    let share = |part: &[f64], all: &[f64]| -> Vec<f64> {
        let each = part.iter().zip(all).map(|(part, all)| if *all > 0.0 { part / all } else { 1.0 });
        downsample(&each.collect::<Vec<_>>(), f64::min)
    };
    let most = up.iter().copied().fold(1.0, f64::max);
    let up_share: Vec<f64> = up.iter().map(|n| n / most).collect();
    for (name, values) in [
        ("nodes up", downsample(&up_share, f64::min)),
        ("same state", share(&agree, &up)),
        ("replicas ready", share(&ready, &wanted)),
    ] {
        let worst = values.iter().copied().fold(1.0, f64::min);
        page.line(&format!("  {name:<15}{} {:>3.0}%", blocks(values.into_iter()), worst * 100.0));
    }
}

pub(super) fn failovers(page: &mut Page, document: &Value) {
    let all = list(document, "failovers");
    let ready: Vec<&Value> = all.iter().filter(|of| number(of, "ready_s").is_some()).collect();
    let of_another = document.get("slowest").filter(|of| of.is_object());
    if all.is_empty() && of_another.is_none() {
        return;
    }
    page.head("Failover", "from a host's death to a replica ready elsewhere");
    let times: Vec<f64> = ready.iter().filter_map(|of| number(of, "ready_s")).collect();
    let most = times.iter().copied().fold(0.0, f64::max).max(1e-3);
    let mut bins = [0_u32; 6];
    for time in &times {
        let bin = (1..=5).filter(|n| *time > most * f64::from(*n) / 6.0).count();
        bins[bin] += 1;
    }
    let high = f64::from(bins.iter().copied().max().unwrap_or(1).max(1));
    for (n, bin) in (0_u32..).zip(bins).filter(|_| !times.is_empty()) {
        let name = format!("up to {}", seconds(most * f64::from(n + 1) / 6.0));
        page.line(format!("  {name:<16}{:<50} {bin:>6}", bar(f64::from(bin) / high, 50)).trim_end());
    }
    let lost = all.len() - ready.len();
    if lost > 0 {
        let line = page.styled(Style::Red, &format!("  {lost} were not ready anywhere at the end"));
        page.line(&line);
    }
    slowest(page, all, end(document));
    // With several seeds, the view shows one that broke a promise. Another seed may have had a slower failover.
    if let Some(of) = of_another {
        let seed = of.get("seed").and_then(Value::as_u64).unwrap_or(0);
        page.line(&format!("  seed {seed} had a slower one:"));
        slowest(page, list(of, "failovers"), end(document));
    }
}

fn slowest(page: &mut Page, all: &[Value], end: f64) {
    // A replica that never became ready counts as the slowest.
    let until = |of: &Value| number(of, "ready_s").unwrap_or(f64::MAX);
    let earliest = |of: &Value| -number(of, "died_s").unwrap_or(0.0);
    let order = |a: &&Value, b: &&Value| until(a).total_cmp(&until(b)).then(earliest(a).total_cmp(&earliest(b)));
    if let Some(slowest) = all.iter().max_by(order) {
        steps(page, slowest, end);
    }
}

/// Prints one failover step by step, with its notes.
fn steps(page: &mut Page, of: &Value, end: f64) {
    let replica = cut(text(of, "replica"), 30);
    let died = number(of, "died_s").unwrap_or(0.0);
    let how = match number(of, "ready_s") {
        Some(_) => format!("to {}", host(page, of, "to")),
        None => format!("not back after {}", seconds((end - died).max(0.0))),
    };
    let head = format!("the slowest: {replica}, from {} {how}", host(page, of, "from"));
    page.line(&format!("  {}", wrap(&head, WIDTH - 4).join("\n    ")));
    let most = STEPS.iter().filter_map(|(key, _)| number(of, key)).fold(1e-3, f64::max);
    let mut before = 0.0;
    for (key, name) in STEPS {
        // Skip a step that finished before the previous one, since it added no time.
        let Some(at) = number(of, key).filter(|at| *at >= before) else { continue };
        let step = at - before;
        page.line(format!("    {name:<20}+{:<9}{}", seconds(step), bar(step / most, 40)).trim_end());
        before = at;
    }
    for note in list(of, "notes") {
        let after = (number(note, "at_s").unwrap_or(0.0) - died).clamp(-1e9, 1e9);
        let lines = wrap(&format!("{after:+.1} s, {}: {}", host(page, note, "host"), text(note, "text")), WIDTH - 6);
        page.line(&format!("    {}", lines.join("\n      ")));
    }
}

/// Reads the host names. Reports of older builds have none, and hosts are then shown by number.
pub(super) fn names(document: &Value) -> Vec<String> {
    list(document, "hosts").iter().map(|name| cut(name.as_str().unwrap_or("?"), 30)).collect()
}

/// The name of the host whose number is in the field `key`.
pub(super) fn host(page: &Page, of: &Value, key: &str) -> String {
    host_name(page, of.get(key).unwrap_or(&Value::Null))
}

/// The name of the host with this number.
pub(super) fn host_name(page: &Page, no: &Value) -> String {
    let Some(no) = no.as_u64() else { return "?".to_owned() };
    let known = usize::try_from(no).ok().and_then(|no| page.hosts.get(no));
    known.cloned().unwrap_or_else(|| format!("n{no}"))
}

/// Wraps text between words at `most` characters, and splits longer words.
pub(super) fn wrap(text: &str, most: usize) -> Vec<String> {
    let mut lines: Vec<String> = Vec::new();
    let letters = text.split_whitespace().map(|word| word.chars().filter(|c| !c.is_control()).collect::<Vec<_>>());
    let words = letters.flat_map(|word| word.chunks(most.max(1)).map(String::from_iter).collect::<Vec<_>>());
    for word in words {
        match lines.last_mut().filter(|line| line.chars().count() + 1 + word.chars().count() <= most) {
            Some(line) => *line = format!("{line} {word}"),
            None => lines.push(word),
        }
    }
    lines
}

pub(super) fn traffic(page: &mut Page, document: &Value) {
    let nodes = shown_run(document).and_then(|run| number(run, "nodes")).unwrap_or(1.0).max(1.0);
    let kinds = [
        ("probes", "probe_bytes_per_s"),
        ("control", "control_bytes_per_s"),
        ("push", "push_bytes_per_s"),
        ("sync", "sync_bytes_per_s"),
        ("links", "link_bytes_per_s"),
    ];
    #[allow(clippy::cast_precision_loss, reason = "some hundred samples")]
    let mean = |values: &[f64]| values.iter().sum::<f64>() / values.len().max(1) as f64 / nodes;
    let means: Vec<(&str, Vec<f64>)> = kinds.iter().map(|(name, key)| (*name, series(document, key))).collect();
    let all: f64 = means.iter().map(|(_, values)| mean(values)).sum();
    if all <= 0.0 {
        return;
    }
    page.head("Traffic", "bytes sent per node and second, by kind and over time");
    for (name, values) in means {
        let of = mean(&values);
        let peak = values.iter().copied().fold(0.0, f64::max).max(1.0);
        let course = downsample(&values, f64::max);
        let course = blocks(course.chunks(2).map(|pair| pair.iter().copied().fold(0.0, f64::max) / peak));
        #[allow(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "bytes a second")]
        let rate = render::bytes(of.round().clamp(0.0, 1e15) as u64);
        page.line(&format!("  {name:<9}{rate:>10}/s {:>4.0}%  {:<15} {course}", of / all * 100.0, bar(of / all, 14)));
    }
}

pub(super) fn placements(page: &mut Page, document: &Value) {
    let rows = list(document, "placements");
    if rows.is_empty() {
        return;
    }
    let end = end(document);
    page.head("Placements", "where replicas ran: name of the node, ─ ready, ┄ starting, ═ twice");
    let moved = |row: &&Value| list(row, "stays").len() > 1;
    let (moving, still): (Vec<&Value>, Vec<&Value>) = rows.iter().partition(moved);
    for row in moving.iter().chain(&still).take(MAX_LINES) {
        let name = cut(text(row, "replica"), 16);
        let strip = stays(page, list(row, "stays"), end);
        page.line(format!("  {name:<17}{strip}").trim_end());
    }
    let left_out = document.get("placements_left_out").and_then(Value::as_u64).unwrap_or(0);
    more(page, rows.len() + usize::try_from(left_out).unwrap_or(0), "replicas");
}

/// Draws where a replica ran over time. A process that exits before an earlier one is not a move: it gets no host name,
/// and only marks the time in which two ran.
fn stays(page: &Page, all: &[Value], end: f64) -> String {
    let mut strip = vec![' '; PLOT];
    let mut latest = f64::MIN;
    for stay in all {
        let until = number(stay, "to_s").unwrap_or(f64::MAX);
        let is_second = until < latest;
        latest = latest.max(until);
        let from = column(number(stay, "from_s").unwrap_or(0.0), end);
        let ready = number(stay, "ready_s").map_or(PLOT, |at| column(at, end));
        let to = number(stay, "to_s").map_or(PLOT, |at| column(at, end));
        // Give even the shortest stay one column.
        let seen = to.max(from + 1);
        if is_second {
            strip.iter_mut().take(seen).skip(from).filter(|c| !c.is_alphanumeric()).for_each(|c| *c = '═');
            continue;
        }
        for (at, c) in strip.iter_mut().enumerate().take(to).skip(from) {
            *c = match *c {
                ' ' if at >= ready => '─',
                ' ' => '┄',
                _ => '═',
            };
        }
        let name = host(page, stay, "host");
        strip.iter_mut().take(seen).skip(from).zip(name.chars()).for_each(|(c, letter)| *c = letter);
    }
    strip.into_iter().collect()
}
