//! The tables of a report: figures, seeds, faults and events.

use std::collections::BTreeMap;

use dunlin_gossip::model::ReplicaKey;

use dunlin_core::text::bytes;

use super::ReportInput;
use super::json::Outcome;
use super::marks::ellipsize;
use super::markup::Markup;
use super::scale::{count, grouped, rounded, time};
use crate::trace::measure::seconds;
use crate::trace::stays::Stay;

/// The maximum number of seeds listed. `report.json` has all of them.
const MAX_SEEDS: usize = 300;
/// The maximum number of events listed.
const MAX_EVENTS: usize = 250;
/// An event's list of hosts is truncated to this many characters.
const MAX_ARGUMENT: usize = 200;

/// Opens a table that scrolls horizontally on a narrow page.
pub(super) fn begin(page: &mut Markup, heads: &[&str]) {
    begin_as(page, "", heads);
}

/// Opens a scrolling table with a CSS class. Use `words` if the last column holds sentences.
pub(super) fn begin_as(page: &mut Markup, class: &str, heads: &[&str]) {
    page.open("div", &[("class", &"scroll")]);
    page.open("table", &[("class", &class)]);
    page.open("tr", &[]);
    for head in heads {
        page.leaf("th", &[("scope", &"col")], head);
    }
    page.close();
}

pub(super) fn end(page: &mut Markup) {
    page.close();
    page.close();
}

pub(super) fn row(page: &mut Markup, class: &str, head: &str, cells: &[String]) {
    page.open("tr", &[("class", &class)]);
    page.leaf("th", &[("scope", &"row")], head);
    for cell in cells {
        page.leaf("td", &[], cell);
    }
    page.close();
}

/// Writes the quantiles of each duration figure over all seeds.
pub(super) fn times(page: &mut Markup, input: &ReportInput<'_>) {
    begin(page, &["figure", "samples", "p50", "p90", "p99", "max"]);
    for of in &input.distributions {
        let mut cells = vec![grouped(of.sorted.len() as u64)];
        cells.extend([50, 90, 99, 100].map(|percent| of.quantile(percent).map_or_else(|| "-".to_owned(), time)));
        row(page, "", of.title, &cells);
    }
    end(page);
}

/// A scalar figure of a run.
struct Number {
    name: &'static str,
    of: fn(&Outcome) -> f64,
    to_text: fn(f64) -> String,
}

#[allow(clippy::cast_precision_loss, reason = "for display")]
fn numbers() -> Vec<Number> {
    let whole: fn(f64) -> String = |n| grouped(rounded(n));
    let size: fn(f64) -> String = |n| bytes(rounded(n));
    let number = |name, of, to_text| Number { name, of, to_text };
    vec![
        number("nodes", |o| f64::from(o.nodes), whole),
        number("replicas", |o| f64::from(o.replicas), whole),
        number("moves", |o| o.moves as f64, whole),
        number("moves that faults made necessary", |o| o.moves_minimum as f64, whole),
        number("live nodes marked down (false positives)", |o| o.false_positives as f64, whole),
        number("bytes sent per second, median node", |o| o.bytes_per_node_s.p50 as f64, size),
        number("bytes sent per second, busiest node", |o| o.bytes_per_node_s.max as f64, size),
        number("bytes received per second, median node", |o| o.bytes_received_per_node_s.p50 as f64, size),
        number("bytes received per second, busiest node", |o| o.bytes_received_per_node_s.max as f64, size),
        number("messages sent per node and second", |o| o.messages_per_node_s, |n| format!("{n:.1}")),
        number("membership packets", |o| o.counts.packets as f64, whole),
        number("frames over links", |o| o.counts.frames as f64, whole),
        number("syncs", |o| o.counts.syncs as f64, whole),
        number("driver commands", |o| o.counts.driver_commands as f64, whole),
        number("events of the simulator", |o| o.events as f64, whole),
        number("simulated time", |o| o.simulated_s, time),
        number("real time", |o| o.wall_s, time),
        number("peak memory", |o| o.peak_rss_bytes as f64, size),
    ]
}

/// Writes the scalar figures: the value for one seed, or the minimum, median and maximum for several.
pub(super) fn counts(page: &mut Markup, input: &ReportInput<'_>) {
    let is_one = input.outcomes.len() == 1;
    begin(page, if is_one { &["figure", "value"] } else { &["figure", "minimum", "median", "maximum"] });
    for number in numbers() {
        let mut values: Vec<f64> = input.outcomes.iter().map(number.of).collect();
        values.sort_by(f64::total_cmp);
        let at = |index: usize| values.get(index).map_or_else(String::new, |value| (number.to_text)(*value));
        let last = values.len().saturating_sub(1);
        let cells = if is_one { vec![at(0)] } else { vec![at(0), at(last / 2), at(last)] };
        row(page, "", number.name, &cells);
    }
    end(page);
}

/// Writes how often each fault or write had an effect, over all seeds.
pub(super) fn faults(page: &mut Markup, input: &ReportInput<'_>) {
    let mut all: BTreeMap<&str, (u64, u64)> = BTreeMap::new();
    for (word, times) in input.outcomes.iter().flat_map(|outcome| &outcome.faults) {
        let entry = all.entry(word).or_default();
        *entry = (entry.0 + times, entry.1 + 1);
    }
    begin(page, &["fault or write", "times", "seeds"]);
    for (word, (times, seeds)) in all {
        row(page, "", word, &[grouped(times), grouped(seeds)]);
    }
    end(page);
}

/// Writes one row per seed, starting with those that broke a promise.
pub(super) fn seeds(page: &mut Markup, input: &ReportInput<'_>) {
    let mut outcomes: Vec<&Outcome> = input.outcomes.iter().collect();
    outcomes.sort_by_key(|outcome| outcome.violations.is_empty());
    begin(
        page,
        &[
            "seed",
            "verdict",
            "detection p99",
            "failover max",
            "stale names p99",
            "deploy max",
            "moves / needed",
            "false positives",
            "bytes/s p50",
            "trace",
        ],
    );
    let known = |value: Option<f64>| value.map_or_else(|| "-".to_owned(), time);
    for outcome in outcomes.iter().take(MAX_SEEDS) {
        let verdict = outcome.violations.first().map_or_else(
            || String::from(if outcome.is_interrupted { "interrupted" } else { "kept" }),
            |first| match outcome.violations.len() - 1 {
                0 => first.invariant.clone(),
                more => format!("{} and {more} more", first.invariant),
            },
        );
        let cells = [
            verdict,
            known(outcome.detect_s.p99),
            known(outcome.failover_s.max),
            known(outcome.dns_stale_s.p99),
            known(outcome.deploy_s.max),
            format!("{} / {}", outcome.moves, outcome.moves_minimum),
            outcome.false_positives.to_string(),
            bytes(outcome.bytes_per_node_s.p50),
            outcome.trace_hash.clone(),
        ];
        let class = if outcome.violations.is_empty() { "" } else { "bad" };
        row(page, class, &outcome.seed.to_string(), &cells);
    }
    end(page);
    if outcomes.len() > MAX_SEEDS {
        page.leaf("p", &[("class", &"quiet")], format!("{} more are in report.json.", outcomes.len() - MAX_SEEDS));
    }
}

/// Writes the timeline of the shown seed.
pub(super) fn events(page: &mut Markup, input: &ReportInput<'_>) {
    begin(page, &["at", "until", "what", "to whom"]);
    for mark in input.marks.iter().take(MAX_EVENTS) {
        let until = mark.until_s.map(|until| format!("{until:.3} s")).unwrap_or_default();
        let cells = [until, mark.action.clone(), ellipsize(&mark.label, MAX_ARGUMENT)];
        row(page, "left", &format!("{:.3} s", mark.at_s), &cells);
    }
    end(page);
    if input.marks.len() > MAX_EVENTS {
        let more = input.marks.len() - MAX_EVENTS;
        page.leaf("p", &[("class", &"quiet")], format!("{more} more are in report.json."));
    }
}

/// The maximum number of moves or false positives listed.
const MAX_LISTED: usize = 200;

/// Writes which replicas moved to another node, and when.
pub(super) fn moves(page: &mut Markup, input: &ReportInput<'_>) {
    let of = |(replica, stays): (&ReplicaKey, &Vec<Stay>)| {
        let moved = stays.windows(2).filter(|pair| pair[0].host != pair[1].host).map(|pair| (pair[0], pair[1]));
        moved.map(|(before, after)| (after.from, replica.to_string(), before, after)).collect::<Vec<_>>()
    };
    let mut all: Vec<_> = input.recording.stays.of.iter().flat_map(of).collect();
    if all.is_empty() {
        return;
    }
    all.sort_by(|a, b| (a.0, &a.1).cmp(&(b.0, &b.1)));
    page.open("details", &[]);
    let left_out = all.len().saturating_sub(MAX_LISTED);
    let more = if left_out > 0 { format!(", the first {MAX_LISTED} of them") } else { String::new() };
    page.leaf("summary", &[], format!("All {}{more}", count(all.len() as u64, "move", "moves")));
    begin(page, &["replica", "from", "to", "started", "ready after", "previous one exited"]);
    for (_, replica, before, after) in all.iter().take(MAX_LISTED) {
        let ready = after.ready.map_or_else(|| "never".to_owned(), |at| time(seconds(at - after.from)));
        let ended = before.to.map_or_else(|| "never".to_owned(), |at| format!("{:.2} s", seconds(at)));
        let started = format!("{:.2} s", seconds(after.from));
        let [from, to] = [before.host, after.host].map(|host| input.recording.names.of(host).into_owned());
        row(page, "", replica, &[from, to, started, ready, ended]);
    }
    end(page);
    page.close();
}

/// Writes which nodes marked a healthy node down.
pub(super) fn accusations(page: &mut Markup, input: &ReportInput<'_>) {
    let all = &input.recording.run_log.accusations;
    if all.is_empty() {
        return;
    }
    page.open("details", &[]);
    let text =
        count(all.len() as u64, "healthy node that was marked down", "times that a healthy node was marked down");
    page.leaf("summary", &[], text);
    begin(page, &["when", "by", "about"]);
    for of in all.iter().take(MAX_LISTED) {
        let label = [of.by, of.about].map(|host| input.recording.names.of(host).into_owned());
        row(page, "", &format!("{:.3} s", seconds(of.at)), &label);
    }
    end(page);
    page.close();
}
