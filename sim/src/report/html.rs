//! Renders the report as one HTML file without scripts or external resources. It has a light and a dark theme and is
//! readable on a phone.

use super::marks::ellipsize;
use super::markup::Markup;
use super::scale::count;
use super::time_axis::Axis;
use super::{ReportInput, chart, charts, distribution, failovers, heat, lamport, placements, tables, timeline};
use crate::check::state::Violation;

const STYLE: &str = include_str!("style.css");
/// The number of broken promises shown without expanding the list.
const AT_ONCE: usize = 4;
/// The maximum number of broken promises on the page. `report.json` has all of them.
const MAX_VIOLATIONS: usize = 40;
/// The description of a broken promise is truncated to this length.
const MAX_DETAIL: usize = 2_000;

pub(super) fn text(input: &ReportInput<'_>) -> String {
    let mut page = Markup::default();
    let shown = input.shown;
    page.write_raw("<!doctype html>\n");
    page.open("html", &[("lang", &"en")]);
    page.open("head", &[]);
    page.void("meta", &[("charset", &"utf-8")]);
    page.void("meta", &[("name", &"viewport"), ("content", &"width=device-width, initial-scale=1")]);
    // The content security policy blocks all requests and scripts, whatever the page contains.
    let policy = "default-src 'none'; style-src 'unsafe-inline'";
    page.void("meta", &[("http-equiv", &"Content-Security-Policy"), ("content", &policy)]);
    page.leaf("title", &[], format!("{}: dunlin sim", shown.scenario));
    page.open("style", &[]);
    page.write_raw(STYLE);
    page.close();
    page.close();
    page.open("body", &[]);
    page.open("main", &[]);
    head(&mut page, input);
    interrupt(&mut page, input);
    verdict(&mut page, input);
    figures(&mut page, input);
    over_time(&mut page, input);
    failovers::draw(&mut page, input);
    distributions(&mut page, input);
    lists(&mut page, input);
    page.leaf("footer", &[("class", &"quiet")], concat!("dunlin ", env!("CARGO_PKG_VERSION")));
    page.end()
}

fn head(page: &mut Markup, input: &ReportInput<'_>) {
    let shown = input.shown;
    page.leaf("h1", &[], &shown.scenario);
    page.leaf("p", &[], &input.recording.about);
    let seeds = match input.outcomes {
        [one] => format!("seed {}", one.seed),
        many => count(many.len() as u64, "seed", "seeds"),
    };
    let nodes = u64::from(shown.nodes);
    let replicas = u64::from(shown.replicas);
    let duration = if input.is_interrupted() {
        "interrupted".to_owned()
    } else {
        format!("{:.0} s of virtual time each", shown.simulated_s)
    };
    let text =
        format!("{}, {}, {seeds}, {duration}", count(nodes, "node", "nodes"), count(replicas, "replica", "replicas"));
    page.leaf("p", &[("class", &"quiet")], text);
}

/// Says which seeds were interrupted, and when.
fn interrupt(page: &mut Markup, input: &ReportInput<'_>) {
    if !input.is_interrupted() {
        return;
    }
    page.open("section", &[("class", &"verdict partial")]);
    page.leaf("h2", &[], "Interrupted");
    for outcome in input.outcomes {
        if let Some(text) = outcome.describe_interrupt() {
            page.leaf("p", &[], format!("Seed {} was {text}.", outcome.seed));
        }
    }
    let finished = input.outcomes.iter().filter(|outcome| !outcome.is_interrupted).count();
    let all = count(input.options.count_seeds(), "seed", "seeds");
    page.leaf("p", &[], format!("{finished} of {all} ran to the end. The figures cover only what ran."));
    page.close();
}

fn verdict(page: &mut Markup, input: &ReportInput<'_>) {
    let broken: Vec<_> = input.outcomes.iter().filter(|outcome| !outcome.violations.is_empty()).collect();
    if broken.is_empty() && input.is_interrupted() {
        return;
    }
    let all = input.outcomes.len() as u64;
    let class = if broken.is_empty() { "verdict good" } else { "verdict bad" };
    page.open("section", &[("class", &class)]);
    if broken.is_empty() {
        page.leaf("h2", &[], "Every promise was kept");
        page.leaf(
            "p",
            &[],
            format!("P1 to P8, as far as they apply to this scenario, on {}.", count(all, "seed", "seeds")),
        );
        page.close();
        return;
    }
    let verb = if broken.len() == 1 { "seed broke" } else { "seeds broke" };
    page.leaf("h2", &[], format!("{} of {} {verb} a promise", broken.len(), all));
    let each = broken.iter().flat_map(|outcome| {
        let numbered = outcome.violations.iter().enumerate();
        numbered.map(|(number, violation)| (outcome.seed, (number, violation)))
    });
    let total = each.clone().count();
    each.clone()
        .take(AT_ONCE)
        .for_each(|(seed, (number, violation))| broken_promise(page, input, seed, number, violation));
    if total > AT_ONCE {
        page.open("details", &[]);
        page.leaf("summary", &[], format!("{} more", total.min(MAX_VIOLATIONS) - AT_ONCE));
        let more = each.take(MAX_VIOLATIONS).skip(AT_ONCE);
        more.for_each(|(seed, (number, violation))| broken_promise(page, input, seed, number, violation));
        page.close();
    }
    if total > MAX_VIOLATIONS {
        page.leaf("p", &[], format!("{} more are in report.json.", total - MAX_VIOLATIONS));
    }
    page.close();
}

fn broken_promise(page: &mut Markup, input: &ReportInput<'_>, seed: u64, number: usize, violation: &Violation) {
    page.open("article", &[]);
    page.leaf("h3", &[], format!("{} at {:.3} s, seed {seed}", violation.invariant, violation.at_s));
    page.leaf("p", &[], ellipsize(&violation.what, MAX_DETAIL));
    page.leaf("pre", &[], input.command(seed));
    let causes = input.recording.run_log.causes.iter();
    let causes = causes.filter(|causes| seed == input.shown.seed && causes.violation == number);
    causes.for_each(|causes| lamport::draw(page, causes, &input.recording.names));
    page.close();
}

fn figures(page: &mut Markup, input: &ReportInput<'_>) {
    page.open("section", &[]);
    page.leaf("h2", &[], "Figures");
    page.open("div", &[("class", &"cards")]);
    for table in [tables::times, tables::counts] {
        page.open("div", &[("class", &"card")]);
        table(page, input);
        page.close();
    }
    page.close();
    page.close();
}

fn over_time(page: &mut Markup, input: &ReportInput<'_>) {
    let recording = input.recording;
    page.open("section", &[]);
    page.leaf("h2", &[], format!("Seed {} over time", input.shown.seed));
    if recording.series.at_s.is_empty() {
        page.leaf(
            "p",
            &[("class", &"quiet")],
            "The command stopped before it recorded this seed. For its charts, run:",
        );
        page.leaf("pre", &[], format!("{} --report out", input.command(input.shown.seed)));
        page.close();
        return;
    }
    if input.outcomes.len() > 1 {
        let why = if input.shown.violations.is_empty() {
            "The slowest seed."
        } else {
            "The first seed that broke a promise."
        };
        let slowest = input.slowest.map_or_else(String::new, |(outcome, _)| {
            format!(" Seed {} had the slowest failover; it is explained below.", outcome.seed)
        });
        page.leaf("p", &[("class", &"quiet")], format!("{why}{slowest}"));
    }
    let help = "All charts share one axis of virtual time. The cluster must settle within the shaded span. \
                Point at anything to read its values.";
    page.leaf("p", &[("class", &"quiet")], help);
    page.leaf("pre", &[], input.command(input.shown.seed));
    let axis = Axis::new(recording, &input.marks);
    page.open("div", &[("class", &"scroll time")]);
    timeline::draw(page, &axis, &input.marks, &input.shown.violations);
    for chart in charts::of(&recording.series) {
        chart::draw(page, &axis, &recording.series.at_s, &chart);
    }
    heat::draw(page, &axis, recording);
    placements::draw(page, &axis, recording, &input.rows);
    page.close();
    let left_out = recording.stays.of.len() - input.rows.len();
    if left_out > 0 {
        let text =
            format!("{} are not shown; those that moved come first.", count(left_out as u64, "replica", "replicas"));
        page.leaf("p", &[("class", &"quiet")], text);
    }
    page.open("details", &[]);
    page.leaf("summary", &[], format!("All {}", count(input.marks.len() as u64, "event", "events")));
    tables::events(page, input);
    page.close();
    tables::moves(page, input);
    tables::accusations(page, input);
    page.close();
}

fn distributions(page: &mut Markup, input: &ReportInput<'_>) {
    page.open("section", &[]);
    page.leaf("h2", &[], "Distributions");
    page.open("div", &[("class", &"cards")]);
    input.distributions.iter().for_each(|of| distribution::draw(page, of));
    page.close();
    page.close();
}

fn lists(page: &mut Markup, input: &ReportInput<'_>) {
    if input.outcomes.len() > 1 {
        page.open("section", &[]);
        page.leaf("h2", &[], "Seeds");
        tables::seeds(page, input);
        page.close();
    }
    page.open("section", &[]);
    page.leaf("h2", &[], "Faults and writes that had an effect");
    tables::faults(page, input);
    page.close();
}
