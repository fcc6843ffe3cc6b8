//! Draws the convergence heat map: one row per node, coloured by whether the node held the most common state.

use super::marks::ellipsize;
use super::markup::{Markup, px};
use super::time_axis::{Axis, LEFT, TOP, legend};
use crate::trace::recording::{HeatMap, Recording};

/// The maximum height of all rows together, and of one row.
const HEIGHT: f64 = 400.0;
const MOST: f64 = 12.0;
/// Node names are truncated to this length.
const NAME: usize = 14;

/// Draws the heat map on the shared time axis.
pub(super) fn draw(page: &mut Markup, axis: &Axis, recording: &Recording) {
    let at = &recording.series.at_s;
    let heat = &recording.heat;
    if heat.hosts.is_empty() {
        return;
    }
    #[allow(clippy::cast_precision_loss, reason = "at most some dozens")]
    let rows = heat.hosts.len() as f64;
    let size = (HEIGHT / rows).min(MOST);
    let all = recording.names.count();
    let shown = heat.hosts.len();
    let which = if all > shown { format!(": of {all}, the {shown} that differed longest") } else { String::new() };
    let about = "One row per node: it holds the most common state, holds another state, or is down.";
    axis.begin(page, &format!("Convergence by node{which}"), about, size * rows);
    legend(page, &[("agrees", "most common state"), ("differs", "another"), ("absent", "does not run")]);
    let merge_factor = merge_factor(heat);
    for (index, (host, letters)) in heat.hosts.iter().zip(&heat.letters).enumerate() {
        #[allow(clippy::cast_precision_loss, reason = "at most some dozens")]
        let y = TOP + index as f64 * size;
        let name = recording.names.of(*host);
        let place: [(&'static str, &dyn std::fmt::Display); 4] =
            [("x", &px(LEFT - 6.0)), ("y", &px(y + size / 2.0 + 4.0)), ("text-anchor", &"end"), ("class", &"tick")];
        page.tooltip_text(&place, ellipsize(&name, NAME), &name);
        draw_row(page, axis, at, merge_factor, Row { host: &name, letters, y, high: size });
    }
    page.close();
}

/// The maximum number of segments in all rows. Beyond it, adjacent samples are merged.
const MAX_PIECES: usize = 1_500;

/// Returns how many adjacent samples must be merged to stay within the segment limit.
fn merge_factor(heat: &HeatMap) -> usize {
    let pieces = |size: usize| heat.letters.iter().map(|letters| pieces(letters, size).len()).sum::<usize>();
    (0..16).map(|n| 1 << n).find(|size| pieces(*size) <= MAX_PIECES).unwrap_or(usize::MAX)
}

/// Returns the spans in which a node diverged or was down, as (start, end, character). Each group of `size` samples
/// counts as its worst sample.
fn pieces(letters: &str, size: usize) -> Vec<(usize, usize, char)> {
    let letters: Vec<char> = letters.chars().collect();
    let worst = |part: &[char]| ['x', ' ', '.'].into_iter().find(|letter| part.contains(letter)).unwrap_or('.');
    let mut all: Vec<(usize, usize, char)> = Vec::new();
    for (index, part) in letters.chunks(size).enumerate() {
        let from = index * size;
        let to = index * size + part.len();
        let letter = worst(part);
        match all.last_mut().filter(|(_, end, last)| *last == letter && *end == from) {
            Some((_, end, _)) => *end = to,
            None if letter != '.' => all.push((from, to, letter)),
            None => {}
        }
    }
    all
}

/// The samples of one host, and their place in the drawing.
struct Row<'a> {
    host: &'a str,
    letters: &'a str,
    y: f64,
    high: f64,
}

/// Draws one row: a converged background, overlaid with the spans in which the node diverged or was down.
fn draw_row(page: &mut Markup, axis: &Axis, at: &[f64], size: usize, row: Row<'_>) {
    let Row { host, letters, y, high } = row;
    let moment = |index: usize| index.checked_sub(1).and_then(|before| at.get(before)).copied().unwrap_or(0.0);
    let end = at.last().copied().unwrap_or(0.0);
    let mut piece = |from: f64, to: f64, class: &'static str, what: &str| {
        let left = axis.x.at(from);
        let right = axis.x.at(to);
        let place: [(&'static str, &dyn std::fmt::Display); 5] = [
            ("x", &px(left)),
            ("y", &px(y + 0.5)),
            ("width", &px((right - left).max(0.5))),
            ("height", &px(high - 1.0)),
            ("class", &class),
        ];
        page.tooltip("rect", &place, format!("{host} {what}, {from:.2} to {to:.2} s"));
    };
    piece(0.0, end, "agrees", "holds the most common state");
    for (from, to, letter) in pieces(letters, size) {
        let (class, what) = if letter == 'x' { ("differs", "holds another state") } else { ("absent", "does not run") };
        piece(moment(from), moment(to), class, what);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn divergence_segments_are_merged_to_stay_within_the_limit() {
        assert_eq!(pieces("..xx. x", 1), [(2, 4, 'x'), (5, 6, ' '), (6, 7, 'x')]);
        assert_eq!(pieces("..xx. x", 4), [(0, 7, 'x')], "merged samples count as their worst");
        let heat = HeatMap { hosts: (0..60).collect(), letters: vec![".x".repeat(300); 60], left_out: 0 };
        let size = merge_factor(&heat);
        assert!(
            size > 1 && heat.letters.iter().map(|letters| pieces(letters, size).len()).sum::<usize>() <= MAX_PIECES
        );
    }
}
