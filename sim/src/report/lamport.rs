//! Draws the causes of a broken promise as a Lamport diagram: one line per host, one arrow per message, time downwards.
//! Events are evenly spaced in their order, so that events within a microsecond stay readable. The real times are
//! printed beside them.

use std::collections::{BTreeMap, BTreeSet};

use super::markup::{Markup, px};
use crate::trace::measure::seconds;
use crate::trace::run_log::{Causes, Message};
use crate::world::host_names::HostNames;
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

const LEFT: f64 = 84.0;
const RIGHT: f64 = 900.0;
const TOP: f64 = 34.0;
/// The vertical distance between two events.
const STEP: f64 = 15.0;
/// Notes are truncated to this length.
const NOTE: usize = 34;
/// Host names are truncated to this length.
const NAME: usize = 15;

/// Maps hosts to x coordinates and times to y coordinates.
struct Places<'a> {
    hosts: &'a [HostNo],
    names: &'a HostNames,
    moments: Vec<Nanos>,
}

impl Places<'_> {
    #[allow(clippy::cast_precision_loss, reason = "a few lanes and moments")]
    fn x(&self, host: HostNo) -> Option<f64> {
        let index = self.hosts.iter().position(|known| *known == host)?;
        let gaps = self.hosts.len().max(2) as f64;
        Some(LEFT + (index as f64 + 0.3) * (RIGHT - LEFT) / gaps)
    }

    #[allow(clippy::cast_precision_loss, reason = "a few lanes and moments")]
    fn y(&self, at: Nanos) -> f64 {
        TOP + 8.0 + self.moments.partition_point(|moment| *moment < at) as f64 * STEP
    }
}

/// Draws the diagram, unless it would be empty.
pub(super) fn draw(page: &mut Markup, causes: &Causes, names: &HostNames) {
    if causes.hosts.is_empty() || (causes.messages.is_empty() && causes.notes.is_empty()) {
        return;
    }
    let arrivals = causes.messages.iter().filter_map(|message| message.arrives).filter(|at| *at <= causes.at);
    let moments: BTreeSet<Nanos> = causes
        .messages
        .iter()
        .map(|m| m.sent)
        .chain(arrivals)
        .chain(causes.notes.iter().map(|n| n.at))
        .chain([causes.at])
        .collect();
    let places = Places { hosts: &causes.hosts, names, moments: moments.into_iter().collect() };
    let height = places.y(causes.at) + 26.0;
    page.open("details", &[("open", &"")]);
    page.leaf("summary", &[], "What led to it");
    let about = "Each line is a host, and time runs downwards. An arrow is a message that spread the news or got no reply. \
                 A dotted arrow was not received: it was lost, its receiver was down, or it was still in flight.";
    page.leaf("p", &[("class", &"quiet")], about);
    page.open("div", &[("class", &"scroll time")]);
    page.open(
        "svg",
        &[
            ("viewBox", &format!("0 0 960 {}", px(height))),
            ("role", &"img"),
            ("aria-label", &"The messages that led to the broken promise."),
        ],
    );
    lanes(page, &places, causes, height);
    causes.messages.iter().for_each(|message| arrow(page, &places, message, causes.at));
    // Notes of one host at the same time share one point.
    let mut notes: BTreeMap<(HostNo, Nanos), Vec<&str>> = BTreeMap::new();
    causes.notes.iter().for_each(|note| notes.entry((note.host, note.at)).or_default().push(&note.text));
    for ((host, at), texts) in notes {
        let Some(x) = places.x(host) else { continue };
        let y = places.y(at);
        page.shape("circle", &[("cx", &px(x)), ("cy", &px(y)), ("r", &3.2), ("class", &"point")]);
        // The last host has no room for text on its right.
        let (left, anchor) = if causes.hosts.last() == Some(&host) { (x - 7.0, "end") } else { (x + 7.0, "start") };
        let place: [(&'static str, &dyn std::fmt::Display); 4] =
            [("x", &px(left)), ("y", &px(y + 4.0)), ("text-anchor", &anchor), ("class", &"said")];
        let more = if texts.len() > 1 { format!(" (+{})", texts.len() - 1) } else { String::new() };
        let first = super::marks::ellipsize(texts.first().copied().unwrap_or_default(), NOTE - more.len());
        let full = format!("{:.6} s: {}\n{}", seconds(at), names.of(host), texts.join("\n"));
        page.tooltip_text(&place, format!("{first}{more}"), full);
    }
    let y = px(places.y(causes.at));
    let right = px(RIGHT + 40.0);
    page.shape("line", &[("x1", &px(LEFT - 10.0)), ("x2", &right), ("y1", &y), ("y2", &y), ("class", &"end")]);
    page.close();
    page.close();
    page.close();
}

fn lanes(page: &mut Markup, places: &Places<'_>, causes: &Causes, height: f64) {
    for host in &causes.hosts {
        let Some(x) = places.x(*host) else { continue };
        page.shape(
            "line",
            &[("x1", &px(x)), ("x2", &px(x)), ("y1", &px(TOP)), ("y2", &px(height - 10.0)), ("class", &"axis")],
        );
        let place: [(&'static str, &dyn std::fmt::Display); 3] =
            [("x", &px(x)), ("y", &px(TOP - 10.0)), ("text-anchor", &"middle")];
        let name = places.names.of(*host);
        page.tooltip_text(&place, super::marks::ellipsize(&name, NAME), &name);
    }
    // Label only some of the times, so that the labels stay readable.
    let mut free = 0.0;
    for moment in places.moments.iter().chain([&causes.at]) {
        let y = places.y(*moment);
        if y < free {
            continue;
        }
        let place: [(&'static str, &dyn std::fmt::Display); 4] =
            [("x", &px(LEFT - 14.0)), ("y", &px(y + 4.0)), ("text-anchor", &"end"), ("class", &"tick")];
        page.leaf("text", &place, format!("{:.4} s", seconds(*moment)));
        free = y + STEP * 2.0;
    }
}

fn arrow(page: &mut Markup, places: &Places<'_>, message: &Message, end: Nanos) {
    let (Some(from), Some(to)) = (places.x(message.from), places.x(message.to)) else { return };
    let arrives = message.arrives.filter(|at| *at <= end);
    let y = places.y(message.sent);
    let until = places.y(arrives.unwrap_or(end));
    // The arrow of a lost message ends halfway.
    let (to, until) = if arrives.is_some() { (to, until) } else { (f64::midpoint(from, to), f64::midpoint(y, until)) };
    let class = format!("arrow {}{}", message.kind.word(), if arrives.is_some() { "" } else { " lost" });
    page.open("g", &[("class", &class)]);
    let arrival =
        message.arrives.map_or_else(|| "not received".to_owned(), |at| format!("received at {:.6} s", seconds(at)));
    page.leaf(
        "title",
        &[],
        format!(
            "{} from {} to {}: sent at {:.6} s, {arrival}",
            message.kind.word(),
            places.names.of(message.from),
            places.names.of(message.to),
            seconds(message.sent)
        ),
    );
    page.shape("line", &[("x1", &px(from)), ("x2", &px(to)), ("y1", &px(y)), ("y2", &px(until))]);
    if arrives.is_some() {
        let dx = to - from;
        let dy = until - y;
        let length = (dx * dx + dy * dy).sqrt().max(1.0);
        let ux = dx / length;
        let uy = dy / length;
        let corner = |side: f64| format!("{},{}", px(to - 7.0 * ux - side * uy), px(until - 7.0 * uy + side * ux));
        let points = format!("{},{} {} {}", px(to), px(until), corner(3.0), corner(-3.0));
        page.shape("polygon", &[("points", &points)]);
    }
    page.close();
}
