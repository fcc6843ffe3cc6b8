//! The parts of a view that are about single hosts: who held another state than most, who was held down wrongly, and what led to broken
//! promises, message by message.

use serde_json::Value;

use super::parts::{MAX_LINES, MAX_TOLD, called, host, list, more, number, shown, text, wrapped};
use super::{Ink, PLOT, Page, WIDTH};

/// So much of what led to a broken promise is told: the last.
const MAX_PAST: usize = 24;
/// Columns of a moment and what stands around it.
const MOMENT: usize = 15;

/// The nodes that held another state longest, longest first.
pub(super) fn heat(page: &mut Page, document: &Value) {
    let Some(states) = document.get("states") else { return };
    let letters = list(states, "letters").iter().map(|row| row.as_str().unwrap_or_default());
    let rows: Vec<_> = list(states, "hosts").iter().zip(letters).filter(|(_, row)| row.contains(['x', ' '])).collect();
    if rows.is_empty() {
        return;
    }
    page.head("Convergence by node", "█ another state than most, · the same, or not running");
    for (no, letters) in rows.iter().take(MAX_LINES) {
        let name: String = called(page, no).chars().take(16).collect();
        page.line(format!("  {name:<17}{}", strip(letters)).trim_end());
    }
    let left_out = states.get("left_out").and_then(Value::as_u64).and_then(|count| usize::try_from(count).ok());
    more(page, rows.len().saturating_add(left_out.unwrap_or(0)), "nodes");
}

/// Letters of samples, squeezed to the plot's width: of each part the worst counts.
fn strip(letters: &str) -> String {
    let letters: Vec<char> = letters.chars().collect();
    let parts = letters.chunks(letters.len().div_ceil(PLOT).max(1));
    let worst = |part: &[char]| ['x', ' '].into_iter().find(|letter| part.contains(letter));
    parts.map(|part| worst(part).map_or('·', |letter| if letter == 'x' { '█' } else { ' ' })).collect()
}

/// Healthy nodes that others held down.
pub(super) fn accusations(page: &mut Page, document: &Value) {
    let all = list(document, "accusations");
    if all.is_empty() {
        return;
    }
    page.head("Held down wrongly", "healthy nodes, and who gave them up");
    for of in all.iter().take(MAX_LINES) {
        let [about, by] = ["about", "by"].map(|key| host(page, of, key));
        moment(page, of, "at_s", &format!("{about} by {by}"));
    }
    more(page, all.len(), "times");
}

/// What led to the broken promises of the run that is shown: what hosts did and came to know, and the messages between them.
pub(super) fn pasts(page: &mut Page, document: &Value) {
    let broken = shown(document).map(|run| list(run, "violations")).unwrap_or_default();
    for past in list(document, "pasts").iter().take(MAX_TOLD) {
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
            let line = page.ink(Ink::Faint, &format!("  ... {earlier} before"));
            page.line(&line);
        }
        for (key, of) in all.into_iter().skip(earlier) {
            let what = if key == "at_s" { said(page, of) } else { sent(page, of) };
            moment(page, of, key, &what);
        }
    }
}

fn said(page: &Page, note: &Value) -> String {
    format!("{}: {}", host(page, note, "host"), text(note, "text"))
}

fn sent(page: &Page, message: &Value) -> String {
    let [from, to] = ["from", "to"].map(|key| host(page, message, key));
    let time = number(message, "arrives_s").zip(number(message, "sent_s")).map(|(came, left)| (came - left) * 1e3);
    let came = time.map_or_else(|| "lost".to_owned(), |ms| format!("there after {:.1} ms", ms.clamp(0.0, 1e9)));
    format!("{from} -> {to}: {}, {came}", text(message, "kind"))
}

/// A line that begins with its time, and goes on below if it is long.
fn moment(page: &mut Page, of: &Value, key: &str, what: &str) {
    let at = number(of, key).unwrap_or(0.0).clamp(0.0, 999_999_999.0);
    let at = if at < 1e5 { format!("{at:.3}") } else { format!("{at:.0}") };
    let lines = wrapped(what, WIDTH - MOMENT).join(&format!("\n{:MOMENT$}", ""));
    page.line(&format!("  {at:>9} s  {lines}"));
}
