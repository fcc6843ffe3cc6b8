//! The time axis that all time charts share, so that a reader can follow an event straight down through them.

use super::marks::Mark;
use super::markup::{Markup, px};
use super::scale::{Scale, round_step};
use crate::trace::measure::seconds;
use crate::trace::recording::Recording;

/// The width of a time chart, in SVG units.
pub(super) const WIDTH: f64 = 960.0;
/// The left and right edges of the plot area.
pub(super) const LEFT: f64 = 92.0;
pub(super) const RIGHT: f64 = 944.0;
/// The space above a plot, for its title and legend.
pub(super) const TOP: f64 = 26.0;
/// The space below a plot, for the axis.
pub(super) const BOTTOM: f64 = 22.0;
/// The approximate width of one character in a label.
const LETTER: f64 = 6.2;
/// Estimates the width of a label.
#[allow(clippy::cast_precision_loss, reason = "a few words")]
pub(super) fn width(text: &str) -> f64 {
    text.chars().count() as f64 * LETTER
}

/// Draws a legend above a plot, aligned to its right edge. Each entry is a CSS class and its meaning.
pub(super) fn legend(page: &mut Markup, entries: &[(&str, &str)]) {
    let mut x = RIGHT - entries.iter().map(|(_, text)| width(text) + 34.0).sum::<f64>();
    for (class, text) in entries {
        page.shape("rect", &[("x", &px(x)), ("y", &5), ("width", &14), ("height", &9), ("class", &class)]);
        page.leaf("text", &[("x", &px(x + 18.0)), ("y", &14)], text);
        x += width(text) + 34.0;
    }
}

/// The maximum number of vertical event lines. More would hide the data.
const MAX_LINES: usize = 80;

/// The time axis.
#[derive(Debug)]
pub(super) struct Axis {
    pub(super) x: Scale,
    settle: (f64, f64),
    lines: Vec<(f64, &'static str)>,
}

impl Axis {
    pub(super) fn new(recording: &Recording, marks: &[Mark]) -> Self {
        Self {
            x: Scale { from: 0.0, to: seconds(recording.end).max(1e-3), start: LEFT, end: RIGHT },
            settle: (seconds(recording.quiet_from), seconds(recording.settle_by)),
            lines: marks.iter().take(MAX_LINES).map(|mark| (mark.at_s, mark.kind.class())).collect(),
        }
    }

    /// Opens a chart with a plot of the given height and draws its background. The caller must close it.
    pub(super) fn begin(&self, page: &mut Markup, title: &str, about: &str, height: f64) {
        let bottom = TOP + height;
        page.open(
            "svg",
            &[
                ("viewBox", &format!("0 0 {} {}", px(WIDTH), px(bottom + BOTTOM))),
                ("role", &"img"),
                ("aria-label", &format!("{title}. {about}")),
            ],
        );
        page.leaf("text", &[("x", &0), ("y", &14), ("class", &"title")], title);
        let from = self.x.at(self.settle.0);
        let to = self.x.at(self.settle.1);
        if to > from {
            let x = px(from);
            let y = px(TOP);
            let width = px(to - from);
            let height = px(height);
            let place: [(&'static str, &dyn std::fmt::Display); 5] =
                [("x", &x), ("y", &y), ("width", &width), ("height", &height), ("class", &"settle")];
            page.tooltip("rect", &place, "no more faults: the cluster must settle in this span");
        }
        for (at, class) in &self.lines {
            let x = px(self.x.at(*at));
            page.shape("line", &[("x1", &x), ("x2", &x), ("y1", &px(TOP)), ("y2", &px(bottom)), ("class", class)]);
        }
        let step = round_step(self.x.to / 10.0);
        for (tick, text) in self.x.ticks(step) {
            let x = px(self.x.at(tick));
            page.shape(
                "line",
                &[("x1", &x), ("x2", &x), ("y1", &px(bottom)), ("y2", &px(bottom + 4.0)), ("class", &"axis")],
            );
            let place: [(&'static str, &dyn std::fmt::Display); 4] =
                [("x", &x), ("y", &px(bottom + 16.0)), ("text-anchor", &"middle"), ("class", &"tick")];
            page.leaf("text", &place, format!("{text} s"));
        }
        let left = px(LEFT);
        let right = px(RIGHT);
        let y = px(bottom);
        page.shape("line", &[("x1", &left), ("x2", &right), ("y1", &y), ("y2", &y), ("class", &"axis")]);
    }
}
