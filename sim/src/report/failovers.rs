//! Why a failover took as long as it did: the steps from a host's death to the replica in everybody's answers, as a table over all
//! failovers, and as bars those that did not come to their end, then the slowest, each with what was said on the way.

use std::borrow::Cow;

use super::marks::shortened;
use super::markup::{Markup, px};
use super::paper::width;
use super::scale::{Scale, count, grouped, label, round_step, time};
use super::tables::{begin_as, end, row};
use super::{Material, Shown};
use crate::trace::chronicle::Note;
use crate::trace::failover::{Failover, Failovers};
use crate::trace::measure::seconds;
use crate::world::host_names::HostNames;
use crate::world::queue::Nanos;

/// So many are drawn.
const MAX_BARS: usize = 16;
/// Under each so many lines at most, the last that were said, of so many characters.
const MAX_LINES: usize = 3;
const MAX_WORDS: usize = 118;
/// Height of a bar and of a line, and where the plot lies.
const ROW: f64 = 20.0;
const LINE: f64 = 13.0;
const LEFT: f64 = 210.0;
const RIGHT: f64 = 900.0;
const WIDTH: f64 = 960.0;
const TOP: f64 = 30.0;

/// A step: its name, its colour, what takes so long in it, and what to do about it.
struct Step {
    name: &'static str,
    class: &'static str,
    about: &'static str,
    end: fn(&Failover) -> Option<Nanos>,
}

const STEPS: [Step; 9] = [
    Step {
        name: "suspected",
        class: "s1",
        about: "until a probe of the node that took over, or of one that told it, was not answered; long where that node heard little itself, or \
                had just started: it gives members that it never heard 10 s",
        end: |f| f.way().suspected,
    },
    Step {
        name: "known down",
        class: "s2",
        about: "the time in which a node that lives can refute the suspicion",
        end: |f| f.way().known,
    },
    Step {
        name: "failed claims",
        class: "s8",
        about: "others had claimed it before, or the same node: until the last of them gave up or refused it, or its death was known",
        end: |f| f.way().failed,
    },
    Step {
        name: "claimed",
        class: "s3",
        about: "until it was that node's turn on the replica's ladder; long where those before it did not claim, nothing had room, or a \
                node held back after losing most of the flock: the lines under the bars say which",
        end: |f| f.way().claimed,
    },
    Step {
        name: "host back",
        class: "s9",
        about: "it waited for a host that had claimed it before, until the agent there ran again: nobody else had room \
                for it, it is bound to that host, as by a volume, or the host was back in time; the lines under the bars \
                say which",
        end: |f| f.way().back,
    },
    Step {
        name: "started",
        class: "s4",
        about: "the claim goes to disk, then the driver starts the process ('start' in the scenario)",
        end: |f| f.way().started,
    },
    Step { name: "ready", class: "s5", about: "the process becomes well ('ready' in the scenario)", end: |f| f.ready },
    Step {
        name: "in a node's DNS",
        class: "s6",
        about: "its health check finds out, at pauses that double up to the check's interval: the later the longer the \
                process took to become well; then the first node answers with it, mostly its own",
        end: |f| f.named,
    },
    Step {
        name: "in every node's DNS",
        class: "s7",
        about: "the record that says so has reached everybody; who is behind a cut or stands still hears of it afterwards",
        end: |f| f.named_by_all,
    },
];

/// From the last step to the end of the run, of what never came to be ready.
const WAITING: (&str, &str) = ("not back", "s0");

/// Of each step that it went through: which, from when, until when.
fn course(of: &Failover) -> Vec<(usize, Nanos, Nanos)> {
    let mut before = of.lost;
    let mut course = Vec::new();
    for (index, step) in STEPS.iter().enumerate() {
        // A step that was over before the one above it took no time of its own.
        let Some(end) = (step.end)(of).filter(|end| *end >= before) else { continue };
        course.push((index, before, end));
        before = end;
    }
    course
}

/// How long it took, or has taken up to the end of the run.
fn took(of: &Failover, end: Nanos) -> Nanos {
    let last = course(of).last().map_or(of.lost, |(.., to)| *to);
    (if of.ready.is_some() { last } else { end }).saturating_sub(of.lost)
}

/// A section for the run that is shown, and one for the run that had the slowest failover; nothing where nobody was lost with replicas.
pub(super) fn draw(page: &mut Markup, material: &Material<'_>) {
    section(page, (material.shown, material.recording), "Why failovers took as long as they did", None);
    if let Some(slowest) = material.slowest {
        let title = format!("Seed {} had the slowest failover", slowest.0.seed);
        section(page, slowest, &title, Some(material.command(slowest.0.seed)));
    }
}

fn section(page: &mut Markup, (shown, recording): Shown<'_>, title: &str, command: Option<String>) {
    let failovers = &recording.chronicle.failovers;
    let all = &failovers.all;
    if all.is_empty() {
        return;
    }
    page.open("section", &[]);
    page.leaf("h2", &[], title);
    let ready = all.iter().filter(|of| of.ready.is_some()).count() as u64;
    let text = format!(
        "{} died with their hosts on seed {}, or were taken over from hosts that others could not reach; {} came to be ready again. Each step \
         counts from the end of the one before; what is not there was skipped: a host that came back with its replica in time suspects nobody \
         and claims nothing. Under a bar stands what took longest, then what held it up, as nodes said it.",
        count(all.len() as u64, "replica", "replicas"),
        shown.seed,
        ready
    );
    page.leaf("p", &[("class", &"quiet")], text);
    command.into_iter().for_each(|command| page.leaf("pre", &[], command));
    left_out(page, failovers);
    table(page, all);
    bars(page, all, &recording.names, recording.end);
    page.close();
}

/// What is missing is said: a step without its cause must not pass for one that had none.
fn left_out(page: &mut Markup, failovers: &Failovers) {
    if failovers.left_out > 0 {
        let text = format!("{} more were lost later and are not told.", grouped(failovers.left_out));
        page.leaf("p", &[("class", &"quiet")], text);
    }
    if failovers.doubts.left_out > 0 {
        let text = "More nodes doubted each other than are kept: where `suspected` and `known down` are missing, their time is in the \
                    next step.";
        page.leaf("p", &[("class", &"quiet")], text);
    }
}

fn table(page: &mut Markup, all: &[Failover]) {
    begin_as(page, "words", &["step", "failovers", "middle", "longest", "what takes so long"]);
    for (index, step) in STEPS.iter().enumerate() {
        let mut times: Vec<Nanos> =
            all.iter().flat_map(course).filter(|(of, ..)| *of == index).map(|(_, from, to)| to - from).collect();
        times.sort_unstable();
        let told = |at: Option<&Nanos>| at.map_or_else(|| "-".to_owned(), |at| time(seconds(*at)));
        let cells =
            [times.len().to_string(), told(times.get(times.len() / 2)), told(times.last()), step.about.to_owned()];
        row(page, "words", step.name, &cells);
    }
    end(page);
}

fn bars(page: &mut Markup, all: &[Failover], names: &HostNames, end: Nanos) {
    let mut slowest: Vec<&Failover> = all.iter().collect();
    slowest.sort_by_key(|of| (of.ready.is_some(), std::cmp::Reverse(took(of, end)), &of.replica));
    slowest.truncate(MAX_BARS);
    let longest = seconds(slowest.iter().map(|of| took(of, end)).max().unwrap_or(0)).max(1e-3);
    let step = round_step(longest / 8.0);
    let x = Scale { from: 0.0, to: (longest / step).ceil() * step, start: LEFT, end: RIGHT };
    let height = TOP + slowest.iter().map(|of| room(of)).sum::<f64>() + 24.0;
    page.open("div", &[("class", &"scroll time")]);
    page.open(
        "svg",
        &[
            ("viewBox", &format!("0 0 {} {}", px(WIDTH), px(height))),
            ("role", &"img"),
            ("aria-label", &"Failovers that did not come to their end, then the slowest, step by step."),
        ],
    );
    legend(page);
    for (tick, _) in x.ticks(step) {
        let (at, bottom) = (px(x.at(tick)), px(height - 22.0));
        page.shape("line", &[("x1", &at), ("x2", &at), ("y1", &px(TOP)), ("y2", &bottom), ("class", &"grid")]);
        let place: [(&'static str, &dyn std::fmt::Display); 4] =
            [("x", &at), ("y", &px(height - 8.0)), ("text-anchor", &"middle"), ("class", &"tick")];
        page.leaf("text", &place, format!("{} s", label(tick, step)));
    }
    let mut y = TOP;
    for of in slowest {
        bar(page, &x, of, names, y);
        if of.ready.is_none() {
            let since = course(of).last().map_or(of.lost, |(.., to)| *to);
            part(page, &x, (of, y), WAITING, (since, end));
        }
        lines(page, of, names, y + ROW);
        y += room(of);
    }
    page.close();
    page.close();
}

/// The last notes of it.
fn last_notes(of: &Failover) -> &[Note] {
    of.notes.get(of.notes.len().saturating_sub(MAX_LINES)..).unwrap_or_default()
}

/// What a bar takes with its lines.
#[allow(clippy::cast_precision_loss, reason = "at most MAX_LINES")]
fn room(of: &Failover) -> f64 {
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
    page.hint_text(&place, shortened(&name, 32), title);
    for (index, from, to) in course(of) {
        let Some(step) = STEPS.get(index) else { continue };
        part(page, x, (of, y), (step.name, step.class), (from, to));
    }
}

/// One step of a bar.
fn part(
    page: &mut Markup,
    x: &Scale,
    (of, y): (&Failover, f64),
    (name, class): (&'static str, &'static str),
    (from, to): (Nanos, Nanos),
) {
    let (left, right) = (x.at(seconds(from - of.lost)), x.at(seconds(to - of.lost)));
    let place: [(&'static str, &dyn std::fmt::Display); 5] = [
        ("x", &px(left)),
        ("y", &px(y + 2.0)),
        ("width", &px((right - left).max(0.6))),
        ("height", &px(ROW - 5.0)),
        ("class", &class),
    ];
    let title = format!("{name}: {}, until {} after the loss", time(seconds(to - from)), time(seconds(to - of.lost)));
    page.hint("rect", &place, title);
}

/// What happened, and which step took longest.
fn gist(of: &Failover, names: &HostNames) -> String {
    let from = format!("{} {}", names.of(of.from), of.loss.word());
    let Some((ready, to)) = of.ready.zip(of.to) else { return format!("{from}; not back at the end") };
    let until_ready = course(of).into_iter().filter(|(.., to)| *to <= ready);
    let longest = until_ready.max_by_key(|(_, from, to)| to - from);
    let (step, took) = longest.map_or(("", 0), |(step, from, to)| (STEPS[step].name, to - from));
    let after = time(seconds(ready.saturating_sub(of.lost)));
    format!("{from}; ready on {} after {after}; what took longest: {step}, {}", names.of(to), time(seconds(took)))
}

/// What happened, then what was said on the way, a line each.
fn lines(page: &mut Markup, of: &Failover, names: &HostNames, top: f64) {
    let mut y = top + 8.0;
    let after = |at| seconds(at) - seconds(of.lost);
    let said = last_notes(of).iter().map(|n| format!("{:+.1} s, {}: {}", after(n.at), names.of(n.host), n.text));
    for text in std::iter::once(gist(of, names)).chain(said) {
        page.hint_text(
            &[("x", &px(LEFT + 4.0)), ("y", &px(y)), ("class", &"said")],
            shortened(&text, MAX_WORDS),
            &text,
        );
        y += LINE;
    }
}
