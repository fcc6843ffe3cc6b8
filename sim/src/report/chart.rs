//! Draws one line chart over time, with its legend, scale and tooltips.

use super::markup::{Markup, px};
use super::scale::{Scale, label, round_step};
use super::time_axis::{Axis, LEFT, RIGHT, TOP, width};

/// Height of a plot.
const HEIGHT: f64 = 110.0;
/// The number of tooltip columns across the plot.
const COLUMNS: usize = 100;
/// Above this value a chart may switch to a log scale, so that a value of 1 stays visible next to 1,000.
const MAX_LINEAR: f64 = 20.0;

/// One data series of a chart.
pub(super) struct Line<'a> {
    pub(super) name: &'a str,
    pub(super) class: &'static str,
    pub(super) values: Vec<f64>,
}

/// The content of a line chart.
pub(super) struct Chart<'a> {
    pub(super) title: &'a str,
    /// The unit of the values.
    pub(super) unit: String,
    /// A one-sentence description.
    pub(super) about: &'a str,
    /// True if large values may switch the chart to a log scale.
    pub(super) allows_log_scale: bool,
    pub(super) lines: Vec<Line<'a>>,
}

/// The vertical axis.
struct YAxis {
    scale: Scale,
    is_log: bool,
    ticks: Vec<(f64, String)>,
}

impl YAxis {
    fn of(chart: &Chart<'_>) -> Self {
        let values = || chart.lines.iter().flat_map(|line| line.values.iter().copied());
        let low = values().fold(0.0, f64::min);
        let high = values().fold(0.0, f64::max);
        let is_log = chart.allows_log_scale && (high > MAX_LINEAR || low < -MAX_LINEAR);
        let from = log_scale(low, is_log);
        let to = log_scale(high, is_log).max(1.0);
        let start = TOP + HEIGHT;
        let end = TOP + 6.0;
        if is_log {
            let from = from.floor();
            let to = to.ceil();
            let powers = (0..=12).map(|n| (f64::from(n + 1), 10_f64.powi(n)));
            let all = powers.flat_map(|(at, value)| [(at, value), (-at, -value)]).chain([(0.0, 0.0)]);
            let inside = all.filter(|(at, _)| *at >= from && *at <= to);
            let ticks = inside.map(|(at, value)| (at, label(value, 1.0))).collect();
            return Self { scale: Scale { from, to, start, end }, is_log, ticks };
        }
        let step = round_step((to - from) / 4.0).max(1.0);
        let to = (to / step).ceil() * step;
        let from = (from / step).floor() * step;
        let scale = Scale { from, to, start, end };
        Self { scale, is_log, ticks: scale.ticks(step) }
    }

    fn at(&self, value: f64) -> f64 {
        self.scale.at(log_scale(value, self.is_log))
    }
}

/// Maps a value to a log scale that is linear within each decade: 1 maps to 1, 10 to 2, 55 to 2.5 and 100 to 3.
fn log_scale(value: f64, is_log: bool) -> f64 {
    let size = value.abs();
    if !is_log || size <= 1.0 {
        return value;
    }
    let mut at = 1.0;
    let mut power = 1.0;
    while power * 10.0 <= size {
        power *= 10.0;
        at += 1.0;
    }
    (at + (size / power - 1.0) / 9.0).copysign(value)
}

/// Draws a chart. `at` holds the time of each sample.
pub(super) fn draw(page: &mut Markup, axis: &Axis, at: &[f64], chart: &Chart<'_>) {
    axis.begin(page, chart.title, chart.about, HEIGHT);
    let height = YAxis::of(chart);
    legend(page, chart, height.is_log);
    for (tick, text) in &height.ticks {
        let y = px(height.scale.at(*tick));
        let left = px(LEFT);
        let right = px(RIGHT);
        page.shape("line", &[("x1", &left), ("x2", &right), ("y1", &y), ("y2", &y), ("class", &"grid")]);
        let place: [(&'static str, &dyn std::fmt::Display); 4] = [
            ("x", &px(LEFT - 6.0)),
            ("y", &px(height.scale.at(*tick) + 4.0)),
            ("text-anchor", &"end"),
            ("class", &"tick"),
        ];
        page.leaf("text", &place, text);
    }
    for line in &chart.lines {
        let class = format!("line {}", line.class);
        page.shape("path", &[("d", &path(axis, &height, at, &line.values)), ("class", &class)]);
    }
    columns(page, axis, at, chart);
    page.close();
}

fn legend(page: &mut Markup, chart: &Chart<'_>, is_log: bool) {
    let mut x = width(chart.title) * 1.4 + 10.0;
    let unit = if is_log { format!("{}, log scale", chart.unit) } else { chart.unit.clone() };
    page.leaf("text", &[("x", &px(x)), ("y", &14), ("class", &"tick")], &unit);
    x = RIGHT - chart.lines.iter().map(|line| width(line.name) + 36.0).sum::<f64>();
    for line in &chart.lines {
        let class = format!("line {}", line.class);
        page.shape("line", &[("x1", &px(x)), ("x2", &px(x + 16.0)), ("y1", &10), ("y2", &10), ("class", &class)]);
        page.leaf("text", &[("x", &px(x + 20.0)), ("y", &14)], line.name);
        x += width(line.name) + 36.0;
    }
}

/// Returns the SVG path of a step line. Repeated values add nothing to the path.
fn path(axis: &Axis, height: &YAxis, at: &[f64], values: &[f64]) -> String {
    let mut path = String::new();
    let mut last_y = String::new();
    let mut last_x = LEFT;
    for (at, value) in at.iter().zip(values) {
        let x = axis.x.at(*at);
        let y = px(height.at(*value));
        if path.is_empty() {
            path = format!("M{} {y}", px(x));
        } else if y != last_y {
            path.push_str(&format!("H{}V{y}", px(x)));
        }
        last_y = y;
        last_x = x;
    }
    path.push_str(&format!("H{}", px(last_x)));
    path
}

/// Draws invisible columns whose tooltips list the values in them.
fn columns(page: &mut Markup, axis: &Axis, at: &[f64], chart: &Chart<'_>) {
    let size = at.len().div_ceil(COLUMNS).max(1);
    page.open("g", &[("class", &"columns")]);
    for (column, moments) in at.chunks(size).enumerate() {
        let (Some(first), Some(last)) = (moments.first(), moments.last()) else { continue };
        let next = at.get((column + 1) * size).unwrap_or(last);
        let mut text = format!("{first:.1} s");
        for line in &chart.lines {
            let values = line.values.chunks(size).nth(column).unwrap_or_default();
            let (low, high) = values.iter().fold((f64::MAX, f64::MIN), |(a, b), v| (a.min(*v), b.max(*v)));
            let values = if high - low < 0.5 { format!("{high:.0}") } else { format!("{low:.0} to {high:.0}") };
            text.push_str(&format!("\n{}: {values}", line.name));
        }
        let x = axis.x.at(*first);
        let width = px((axis.x.at(*next) - x).max(1.0));
        let place: [(&'static str, &dyn std::fmt::Display); 4] =
            [("x", &px(x)), ("y", &px(TOP)), ("width", &width), ("height", &px(HEIGHT))];
        page.tooltip("rect", &place, text);
    }
    page.close();
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn log_scale_spaces_decades_evenly() {
        let at = |value| log_scale(value, true);
        for (value, place) in
            [(0.0, 0.0), (0.5, 0.5), (1.0, 1.0), (10.0, 2.0), (55.0, 2.5), (1_000.0, 4.0), (-10.0, -2.0)]
        {
            assert!((at(value) - place).abs() < 1e-9, "{value} lies at {}", at(value));
        }
    }
}
