//! The sections of the terminal view that list events: causes of broken promises, false positives and failovers.

use super::{MAX_LINES, MAX_VIOLATIONS, Page, Style, WIDTH, bar, cut, seconds, wrap};
use crate::report::document::FailoverJson;
use crate::report::failovers::{STEPS, spans};

/// The number of events shown before a broken promise.
const MAX_CAUSES: usize = 24;
/// The width of the timestamp column, including its padding.
const TIME_WIDTH: usize = 15;

/// Prints the events and messages that led to each broken promise of the shown run.
pub(super) fn causes(page: &mut Page<'_>) {
    for causes in page.report.causes.iter().take(MAX_VIOLATIONS) {
        let violation = page.shown.and_then(|run| run.violations.get(causes.violation));
        let invariant: String = violation.iter().flat_map(|violation| violation.invariant.chars()).take(30).collect();
        page.head("What led to it", &invariant);
        let mut events = Vec::new();
        for note in &causes.notes {
            events.push((note.at_s, format!("{}: {}", page.host(note.host), note.text)));
        }
        for message in &causes.messages {
            let arrival = match message.arrives_s {
                Some(at) => format!("arrived after {:.1} ms", ((at - message.sent_s) * 1e3).clamp(0.0, 1e9)),
                None => "lost".to_owned(),
            };
            let path = format!("{} -> {}", page.host(message.from), page.host(message.to));
            events.push((message.sent_s, format!("{path}: {}, {arrival}", message.kind)));
        }
        events.sort_by(|(a, _), (b, _)| a.total_cmp(b));
        let earlier = events.len().saturating_sub(MAX_CAUSES);
        if earlier > 0 {
            page.styled_line(Style::Faint, &format!("  ... {earlier} earlier events"));
        }
        for (at, text) in events.iter().skip(earlier) {
            event(page, *at, text);
        }
    }
}

/// Prints the healthy nodes that others declared down.
pub(super) fn accusations(page: &mut Page<'_>) {
    let all = &page.report.accusations;
    if all.is_empty() {
        return;
    }
    page.head("Wrongly declared down", "healthy nodes, and who declared them down");
    for accusation in all.iter().take(MAX_LINES) {
        let text = format!("{} by {}", page.host(accusation.about), page.host(accusation.by));
        event(page, accusation.at_s, &text);
    }
    page.more(all.len(), "times");
}

/// Prints a line that starts with its timestamp, wrapping long text.
fn event(page: &mut Page<'_>, at: f64, text: &str) {
    let at = at.clamp(0.0, 999_999_999.0);
    let at = if at < 1e5 { format!("{at:.3}") } else { format!("{at:.0}") };
    let lines = wrap(text, WIDTH - TIME_WIDTH).join(&format!("\n{:TIME_WIDTH$}", ""));
    page.line(&format!("  {at:>9} s  {lines}"));
}

/// Prints a histogram of the failovers, and the slowest one.
pub(super) fn failovers(page: &mut Page<'_>) {
    let report = page.report;
    if report.failovers.is_empty() && report.slowest.is_none() {
        return;
    }
    page.head("Failover", "from a host's death to a replica ready elsewhere");
    let times: Vec<f64> = report.failovers.iter().filter_map(|failover| failover.ready_s).collect();
    let most = times.iter().copied().fold(1e-3, f64::max);
    let mut bins = [0_u32; 6];
    for time in &times {
        let bin = (1..=5).filter(|n| *time > most * f64::from(*n) / 6.0).count();
        bins[bin] += 1;
    }
    let high = f64::from(bins.iter().copied().fold(1, u32::max));
    for (n, bin) in (1_u32..).zip(bins).filter(|_| !times.is_empty()) {
        let name = format!("up to {}", seconds(most * f64::from(n) / 6.0));
        page.line(&format!("  {name:<16}{:<50} {bin:>6}", bar(f64::from(bin) / high, 50)));
    }
    let lost = report.failovers.len() - times.len();
    if lost > 0 {
        page.styled_line(Style::Red, &format!("  {lost} were not ready anywhere at the end"));
    }
    slowest(page, &report.failovers);
    // With several seeds, the view shows one that broke a promise. Another seed may have had a slower failover.
    if let Some(other) = &report.slowest {
        page.line(&format!("  seed {} had a slower one:", other.seed));
        slowest(page, &other.failovers);
    }
}

/// Prints the slowest failover step by step, with its notes. A replica that never became ready counts as the slowest.
fn slowest(page: &mut Page<'_>, all: &[FailoverJson]) {
    let duration = |failover: &FailoverJson| failover.ready_s.unwrap_or(f64::MAX);
    let slowest = all.iter().max_by(|a, b| duration(a).total_cmp(&duration(b)).then(b.died_s.total_cmp(&a.died_s)));
    let Some(failover) = slowest else { return };
    let outcome = match failover.ready_s {
        Some(_) => format!("to {}", failover.to.map_or_else(|| "?".to_owned(), |to| page.host(to))),
        None => format!("not back after {}", seconds((page.end - failover.died_s).max(0.0))),
    };
    let head = format!("the slowest: {}, from {} {outcome}", cut(&failover.replica, 30), page.host(failover.from));
    page.line(&format!("  {}", wrap(&head, WIDTH - 4).join("\n    ")));
    let ends = failover.step_ends();
    let most = ends.into_iter().flatten().fold(1e-3, f64::max);
    for (index, start, end) in spans(0.0, ends) {
        let step = end - start;
        page.line(format!("    {:<20}+{:<9}{}", STEPS[index].name, seconds(step), bar(step / most, 40)).trim_end());
    }
    for note in &failover.notes {
        let after = (note.at_s - failover.died_s).clamp(-1e9, 1e9);
        let lines = wrap(&format!("{after:+.1} s, {}: {}", page.host(note.host), note.text), WIDTH - 6);
        page.line(&format!("    {}", lines.join("\n      ")));
    }
}
