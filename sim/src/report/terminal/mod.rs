//! Draws a report for an 80-column terminal. It reads only the [`Document`], so a saved report looks the same as a
//! fresh run. Each section prints nothing if the report lacks its data.

mod events;
mod plots;

use dunlin_core::lenient::try_read;
use serde_json::Value;

use super::document::Document;
use super::json::Outcome;
use crate::world::net::HostNo;

/// The width of the view in columns.
const WIDTH: usize = 80;
/// The maximum number of lines per list.
const MAX_LINES: usize = 12;
/// The maximum number of broken promises shown.
const MAX_VIOLATIONS: usize = 3;

/// Draws the content of a `report.json` as text.
#[must_use]
pub fn view(report: &Value, has_colour: bool) -> String {
    let report: Document<'_> = try_read(report).unwrap_or_else(|e| unreachable!("every value is accepted: {e}"));
    let shown = report.runs.iter().find(|run| run.seed == report.shown_seed).or_else(|| report.runs.first());
    let end = shown.map_or(1.0, |run| run.simulated_s.max(1e-3));
    let mut page = Page { report: &report, shown, end, text: String::new(), has_colour };
    summary(&mut page);
    plots::timeline(&mut page);
    events::causes(&mut page);
    plots::convergence(&mut page);
    plots::divergence(&mut page);
    events::accusations(&mut page);
    events::failovers(&mut page);
    plots::traffic(&mut page);
    plots::placements(&mut page);
    page.text
}

/// A report, and the text of its view while it is built.
struct Page<'a> {
    report: &'a Document<'a>,
    /// The run that the view shows in detail.
    shown: Option<&'a Outcome>,
    /// The duration of that run, in seconds.
    end: f64,
    text: String,
    has_colour: bool,
}

/// A text style with its ANSI code: red for bad, green for good, faint for secondary text, bold for headings.
#[derive(Clone, Copy)]
enum Style {
    Bold = 1,
    Faint = 2,
    Red = 31,
    Green = 32,
}

impl Page<'_> {
    fn styled(&self, style: Style, text: &str) -> String {
        if self.has_colour { format!("\x1b[{}m{text}\x1b[0m", style as u8) } else { text.to_owned() }
    }

    fn line(&mut self, text: &str) {
        self.text.push_str(text);
        self.text.push('\n');
    }

    fn styled_line(&mut self, style: Style, text: &str) {
        self.line(&self.styled(style, text));
    }

    fn head(&mut self, title: &str, about: &str) {
        self.line(&format!(
            "\n{}{}",
            self.styled(Style::Bold, title),
            self.styled(Style::Faint, &format!("  {about}"))
        ));
    }

    /// Ends a list of `all` items by saying how many it omits.
    fn more(&mut self, all: usize, what: &str) {
        if all > MAX_LINES {
            self.styled_line(Style::Faint, &format!("  ... and {} more {what}", all - MAX_LINES));
        }
    }

    fn host(&self, no: HostNo) -> String {
        cut(&self.report.hosts.of(no), 30)
    }
}

fn summary(page: &mut Page<'_>) {
    let report = page.report;
    let Some(run) = page.shown else { return page.line("no run") };
    let runs = report.runs.len();
    let seeds = if runs == 1 { format!("seed {}", run.seed) } else { format!("{runs} seeds") };
    let size = format!("{} nodes, {} replicas", run.nodes, run.replicas);
    let head = format!("{}: {size}, {seeds}, {:.0} s", cut(&run.scenario, 30), run.simulated_s.min(1e9));
    page.styled_line(Style::Bold, &cut(&head, WIDTH));
    for run in report.runs.iter() {
        if let Some(text) = run.describe_interrupt() {
            page.styled_line(Style::Red, &cut(&format!("seed {} was {text}", run.seed), WIDTH));
        }
    }
    match report.runs.iter().filter(|run| !run.violations.is_empty()).count() {
        0 if report.runs.iter().any(|run| run.is_interrupted) => {}
        0 => page.styled_line(Style::Green, "every promise was kept"),
        broken => page.styled_line(Style::Red, &format!("{broken} of {runs} runs broke a promise")),
    }
    violations(page);
    for (name, field, of_run) in [
        ("detected", "detect_s", run.detect_s),
        ("members agree", "membership_converge_s", run.membership_converge_s),
        ("failover", "failover_s", run.failover_s),
        ("dark", "dark_s", run.outage_s),
        ("deploy", "deploy_s", run.deploy_s),
        ("names stale", "dns_stale_s", run.dns_stale_s),
        ("states agree", "state_converge_s", run.state_converge_s),
        ("ran twice", "duplicate_s", run.duplicate_s),
    ] {
        // The output of `sim run --json` has no quantiles over all runs.
        let of_all = report.distributions.get(field).map(|all| [all.p50, all.p90, all.p99, all.max]);
        let times = of_all.unwrap_or([of_run.p50, of_run.p90, of_run.p99, of_run.max]);
        let named = ["p50", "p90", "p99", "max"].into_iter().zip(times);
        let cells: Vec<String> = named.filter_map(|(name, s)| Some(format!("{name} {:<9}", seconds(s?)))).collect();
        if !cells.is_empty() {
            page.line(format!("  {name:<14}{}", cells.join(" ")).trim_end());
        }
    }
    let moves = format!("{} of {} needed", run.moves, run.moves_minimum);
    page.line(&cut(&format!("  {:<14}{moves}; {} nodes wrongly declared down", "moves", run.false_positives), WIDTH));
    for load in &run.load {
        page.line(&cut(&format!("  {load}"), WIDTH));
    }
    if run.unready > 0 {
        page.styled_line(Style::Red, &format!("  {} replicas were not ready at the end", run.unready));
    }
}

/// Prints the first broken promises in full.
fn violations(page: &mut Page<'_>) {
    let all = page.report.runs.iter().flat_map(|run| run.violations.iter().map(|violation| (run.seed, violation)));
    for (seed, violation) in all.clone().take(MAX_VIOLATIONS) {
        let at = violation.at_s.min(1e9);
        page.styled_line(Style::Red, &format!("  {} at {at:.2} s, seed {seed}", cut(&violation.invariant, 30)));
        // A report of the first version has only `detail`, which includes seed, time and command.
        let what = if violation.what.is_empty() { &violation.detail } else { &violation.what };
        let again = violation.again.as_deref().unwrap_or_default();
        for line in wrap(what, WIDTH - 4).iter().chain(&wrap(again, WIDTH - 4)).filter(|line| !line.is_empty()) {
            page.line(&format!("    {line}"));
        }
    }
    let left_out = all.count().saturating_sub(MAX_VIOLATIONS);
    if left_out > 0 {
        page.styled_line(Style::Faint, &format!("  ... and {left_out} more, listed in the report"));
    }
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

/// Wraps a report's text at `most` columns. Control characters become spaces, since a saved report may have any.
fn wrap(text: &str, most: usize) -> Vec<String> {
    dunlin_core::text::wrap(&text.replace(char::is_control, " "), most).into_iter().map(String::from).collect()
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn unfinished_failover_is_slowest_and_shows_full_reason() {
        let why =
            "waits: 3 nodes: not enough memory: asks 6 GiB, 1 GiB left; 2 nodes: a port is taken there by another one";
        let text = view(
            &json!({"runs": [{"simulated_s": 60.0}], "failovers": [
                {"replica": "sim/web.1", "from": 3, "to": 4, "died_s": 10.0, "known_s": 2.0, "ready_s": 4.0},
                {"replica": "sim/big.1", "from": 3, "died_s": 10.0, "notes": [{"at_s": 12.0, "host": 1, "text": why}]},
            ]}),
            false,
        );
        assert!(
            text.contains("1 were not ready anywhere") && text.contains("sim/big.1, from n3 not back after 50.00 s"),
            "{text}"
        );
        let words: Vec<&str> = text.split_whitespace().collect();
        assert!(words.join(" ").contains(why) && text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
    }

    #[test]
    fn view_uses_host_names_and_shows_slower_seed() {
        let text = view(
            &json!({
                "runs": [{"simulated_s": 60.0}],
                "hosts": ["oslo", "bergen"],
                "timeline": [{"at_s": 1.0, "action": "crash-hosts", "argument": "[0]", "told": "[oslo]"}],
                "failovers": [{"replica": "sim/web.1", "from": 0, "to": 1, "died_s": 1.0, "ready_s": 3.0}],
                "slowest": {"seed": 17, "failovers": [
                    {"replica": "sim/api.2", "from": 1, "to": 0, "died_s": 1.0, "known_s": 20.0, "ready_s": 25.0},
                ]},
            }),
            false,
        );
        for part in [
            "crash-hosts [oslo]",
            "sim/web.1, from oslo to bergen",
            "seed 17 had a slower one",
            "sim/api.2, from bergen to oslo",
        ] {
            assert!(text.contains(part), "no {part}:\n{text}");
        }
    }

    #[test]
    fn broken_promise_is_shown_in_full_with_its_messages() {
        let why =
            "not settled in time: sim/web.3 does not run at version 1 though host oslo has room, which says: nothing;";
        let what = format!("{why} {}", "q".repeat(100));
        let again = "dunlin sim run a.yaml --seed 7";
        let text = view(
            &json!({
                "runs": [{"seed": 7, "violations": [{"invariant": "p3-progress", "at_s": 12.5, "what": what, "again": again}]}],
                "shown_seed": 7,
                "hosts": ["oslo", "bergen", "turku"],
                "states": {"hosts": [2, 0], "letters": ["..xxx..  ", "........."]},
                "accusations": [{"at_s": 6.5, "by": 0, "about": 2}],
                "pasts": [{
                    "violation": 0,
                    "notes": [{"at_s": 5.0, "host": 1, "text": "crash-hosts"}],
                    "messages": [
                        {"from": 2, "to": 0, "kind": "probes", "sent_s": 6.0, "arrives_s": 6.001},
                        {"from": 0, "to": 1, "kind": "push", "sent_s": 5.5, "arrives_s": null},
                    ],
                }],
            }),
            false,
        );
        let words = text.split_whitespace().collect::<Vec<_>>().join(" ");
        for part in [
            "p3-progress at 12.50 s, seed 7 not settled",
            why,
            "dunlin sim run a.yaml --seed 7",
            "5.000 s bergen: crash-hosts 5.500 s oslo -> bergen: push, lost 6.000 s turku -> oslo: probes, arrived after 1.0 ms",
            "turku ··███··",
            "6.500 s turku by oslo",
        ] {
            assert!(words.contains(part), "no {part}:\n{text}");
        }
        assert_eq!(text.matches('q').count(), 100, "a long word is broken and not cut:\n{text}");
        assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
    }

    #[test]
    fn brief_second_process_is_not_drawn_as_move() {
        let stay = |on: u32, at: f64, to: Option<f64>| json!({"host": on, "from_s": at, "ready_s": at, "to_s": to});
        let drawn = |stays: &[Value]| {
            let placements = json!([{"replica": "sim/web.1", "stays": stays}]);
            let text = view(&json!({"runs": [{"simulated_s": 55.0}], "placements": placements}), false);
            text.lines().find_map(|line| line.trim().strip_prefix("sim/web.1")).unwrap_or_default().trim().to_owned()
        };
        // The lost node returns and runs its stale replica for half a second.
        let back = drawn(&[stay(2, 0.0, Some(10.0)), stay(7, 12.0, None), stay(2, 40.0, Some(40.5))]);
        assert_eq!(back, format!("n2{}  n7{}═{}", "─".repeat(8), "─".repeat(26), "─".repeat(15)));
        // It is still a move if the old process stops after the new one has started.
        let moved = drawn(&[stay(1, 0.0, Some(30.0)), stay(2, 26.0, Some(50.0))]);
        assert_eq!(moved, format!("n1{}n2══{}", "─".repeat(24), "─".repeat(20)));
    }

    #[test]
    fn nodes_omitted_from_report_are_counted() {
        let states = json!({"hosts": (0..40).collect::<Vec<u32>>(), "letters": vec![".x"; 40], "left_out": 60});
        let text = view(&json!({"runs": [{"simulated_s": 60.0}], "states": states}), false);
        assert!(text.contains("... and 88 more nodes"), "{text}");
    }

    #[test]
    fn missing_or_malformed_fields_are_skipped() {
        for odd in [
            json!({"runs": [{"trace_hash": "x", "violations": [{}, 3]}], "timeline": 7, "series": {"at_s": [], "agree": [1]}}),
            json!({"runs": [{"trace_hash": "x"}], "timeline": [{"at_s": 1e300}], "placements": [{"replica": "a", "stays": [{"host": -1}]}]}),
            json!({"runs": [], "failovers": [{"ready_s": 1e12}], "series": {"at_s": [1], "nodes_up": [0], "agree": [5]}}),
        ] {
            let text = view(&odd, false);
            assert!(text.lines().all(|line| line.chars().count() <= WIDTH), "{text}");
        }
    }
}
