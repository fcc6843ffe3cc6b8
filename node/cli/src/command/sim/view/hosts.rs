//! The sections of the view about single hosts: diverging state, false failure detections, and the messages that led to
//! broken promises.

use serde_json::Value;

use super::parts::{MAX_LINES, MAX_VIOLATIONS, host, host_name, list, more, number, shown_run, text, wrap};
use super::{PLOT, Page, Style, WIDTH};

/// The number of events shown before a broken promise.
const MAX_PAST: usize = 24;
/// The width of the timestamp column, including its padding.
const TIME_WIDTH: usize = 15;

/// Prints the nodes whose state differed from the majority's for the longest time, longest first.
pub(super) fn divergence(page: &mut Page, document: &Value) {
    let Some(states) = document.get("states") else { return };
    let letters = list(states, "letters").iter().map(|row| row.as_str().unwrap_or_default());
    let rows: Vec<_> = list(states, "hosts").iter().zip(letters).filter(|(_, row)| row.contains(['x', ' '])).collect();
    if rows.is_empty() {
        return;
    }
    page.head("Convergence by node", "█ differs from the majority, · agrees, blank: down");
    for (no, letters) in rows.iter().take(MAX_LINES) {
        let name: String = host_name(page, no).chars().take(16).collect();
        page.line(format!("  {name:<17}{}", strip(letters)).trim_end());
    }
    let left_out = states.get("left_out").and_then(Value::as_u64).and_then(|count| usize::try_from(count).ok());
    more(page, rows.len().saturating_add(left_out.unwrap_or(0)), "nodes");
}

/// Downsamples a node's state letters to the plot's width, keeping the worst of each bucket.
fn strip(letters: &str) -> String {
    let letters: Vec<char> = letters.chars().collect();
    let parts = letters.chunks(letters.len().div_ceil(PLOT).max(1));
    let worst = |part: &[char]| ['x', ' '].into_iter().find(|letter| part.contains(letter));
    parts.map(|part| worst(part).map_or('·', |letter| if letter == 'x' { '█' } else { ' ' })).collect()
}

/// Prints the healthy nodes that others declared down.
pub(super) fn accusations(page: &mut Page, document: &Value) {
    let all = list(document, "accusations");
    if all.is_empty() {
        return;
    }
    page.head("Wrongly declared down", "healthy nodes, and who declared them down");
    for of in all.iter().take(MAX_LINES) {
        let [about, by] = ["about", "by"].map(|key| host(page, of, key));
        moment(page, of, "at_s", &format!("{about} by {by}"));
    }
    more(page, all.len(), "times");
}

/// Prints the events and messages that led to each broken promise of the shown run.
pub(super) fn causes(page: &mut Page, document: &Value) {
    let broken = shown_run(document).map(|run| list(run, "violations")).unwrap_or_default();
    for past in list(document, "pasts").iter().take(MAX_VIOLATIONS) {
        let number_of = past.get("violation").and_then(Value::as_u64).and_then(|number| usize::try_from(number).ok());
        let violation = number_of.and_then(|number| broken.get(number));
        let invariant: String =
            violation.map(|of| text(of, "invariant")).unwrap_or_default().chars().take(30).collect();
        page.head("What led to it", &invariant);
        let notes = list(past, "notes").iter().map(|note| ("at_s", note));
        let mut all: Vec<_> = notes.chain(list(past, "messages").iter().map(|message| ("sent_s", message))).collect();
        all.sort_by(|(a, one), (b, other)| number(one, a).unwrap_or(0.0).total_cmp(&number(other, b).unwrap_or(0.0)));
        let earlier = all.len().saturating_sub(MAX_PAST);
        if earlier > 0 {
            let line = page.styled(Style::Faint, &format!("  ... {earlier} earlier events"));
            page.line(&line);
        }
        for (key, of) in all.into_iter().skip(earlier) {
            let what = if key == "at_s" { format_note(page, of) } else { format_message(page, of) };
            moment(page, of, key, &what);
        }
    }
}

fn format_note(page: &Page, note: &Value) -> String {
    format!("{}: {}", host(page, note, "host"), text(note, "text"))
}

fn format_message(page: &Page, message: &Value) -> String {
    let [from, to] = ["from", "to"].map(|key| host(page, message, key));
    let time = number(message, "arrives_s").zip(number(message, "sent_s")).map(|(came, left)| (came - left) * 1e3);
    let came = time.map_or_else(|| "lost".to_owned(), |ms| format!("arrived after {:.1} ms", ms.clamp(0.0, 1e9)));
    format!("{from} -> {to}: {}, {came}", text(message, "kind"))
}

/// Prints a line that starts with its timestamp, wrapping long text.
fn moment(page: &mut Page, of: &Value, key: &str, what: &str) {
    let at = number(of, key).unwrap_or(0.0).clamp(0.0, 999_999_999.0);
    let at = if at < 1e5 { format!("{at:.3}") } else { format!("{at:.0}") };
    let lines = wrap(what, WIDTH - TIME_WIDTH).join(&format!("\n{:TIME_WIDTH$}", ""));
    page.line(&format!("  {at:>9} s  {lines}"));
}
