//! The text that views are made of: cells with a tone, ages, bars and filters.

use dunlin_api::{AllocationRow, EventRow, ProblemRow, RolloutRow, ServiceRow};
use dunlin_core::contract::Severity;
use dunlin_core::query::{RolloutState, ServiceState};
use dunlin_gossip::contract::{MemberState, NoticeLevel};
use dunlin_gossip::model::Phase;
use ratatui::text::Span;

use crate::render;

/// The number of columns in a bar.
const BAR_WIDTH: u64 = 10;

/// The meaning of a piece of text. Drawing picks the colour.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Tone {
    Plain,
    Faint,
    Heading,
    Good,
    Warning,
    Bad,
}

impl Tone {
    pub(super) const fn of_member(state: Option<MemberState>) -> Self {
        match state {
            Some(MemberState::Alive) => Self::Good,
            Some(MemberState::Down) => Self::Bad,
            Some(MemberState::Left) => Self::Faint,
            Some(MemberState::Suspect) | None => Self::Warning,
        }
    }

    pub(super) fn of_service(row: &ServiceRow) -> Self {
        use ServiceState::{Complete, Failed, Ready, Running, Scheduled, Suspended};
        match row.state() {
            Some(Ready | Running | Complete | Scheduled) => Self::Good,
            Some(Failed) => Self::Bad,
            Some(Suspended) => Self::Faint,
            _ => Self::Warning,
        }
    }

    pub(super) fn of_rollout(row: &RolloutRow) -> Self {
        match row.state() {
            Some(RolloutState::Done) => Self::Good,
            Some(RolloutState::Failed | RolloutState::RolledBack) => Self::Bad,
            _ => Self::Warning,
        }
    }

    pub(super) fn of_replica(row: &AllocationRow) -> Self {
        match row.phase() {
            Some(Phase::Running | Phase::Healthy) => Self::Good,
            Some(Phase::Unhealthy | Phase::Failed) => Self::Bad,
            Some(Phase::Exited) => Self::Faint,
            _ if row.is_lost() => Self::Bad,
            _ => Self::Warning,
        }
    }

    pub(super) fn of_problem(row: &ProblemRow) -> Self {
        if row.severity() == Some(Severity::Error) { Self::Bad } else { Self::Warning }
    }

    pub(super) fn of_event(row: &EventRow) -> Self {
        match row.level() {
            Some(NoticeLevel::Info) => Self::Faint,
            Some(NoticeLevel::Error) => Self::Bad,
            Some(NoticeLevel::Warn) | None => Self::Warning,
        }
    }

    pub(super) fn cell(self, text: impl Into<String>) -> Cell {
        Cell { text: text.into(), tone: self }
    }
}

/// A piece of text. It may hold terminal codes from users, which drawing removes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) struct Cell {
    pub(super) text: String,
    pub(super) tone: Tone,
}

/// A plain cell, or a faint `-` for empty text.
pub(super) fn plain(text: impl Into<String>) -> Cell {
    let text = text.into();
    if text.is_empty() { Tone::Faint.cell("-") } else { Tone::Plain.cell(text) }
}

/// A cell that shows a state in this tone, or a faint `-` if there is none.
pub(super) fn state(state: &str, tone: Tone) -> Cell {
    if state.is_empty() { plain("") } else { tone.cell(state) }
}

/// A cell such as `2/3`, whose tone says whether any are missing.
pub(super) fn fraction(have: usize, wanted: usize) -> Cell {
    let tone = match have {
        _ if have >= wanted => Tone::Plain,
        0 => Tone::Bad,
        _ => Tone::Warning,
    };
    tone.cell(format!("{have}/{wanted}"))
}

/// The share of `total` in percent, rounded as on the page; 0 if the total is 0.
pub(super) fn percent(part: u64, total: u64) -> u64 {
    part.saturating_mul(200).checked_div(total).unwrap_or(0).div_ceil(2)
}

/// A percentage. The tone warns from 75 % and from 90 %, which are guesses.
pub(super) fn gauge(percent: u64) -> Cell {
    let tone = match percent {
        0..75 => Tone::Plain,
        75..90 => Tone::Warning,
        _ => Tone::Bad,
    };
    tone.cell(format!("{percent:>3}%"))
}

/// A bar with its percentage.
pub(super) fn bar(percent: u64) -> Cell {
    let filled = (percent.min(100) * BAR_WIDTH).div_ceil(100);
    let bar: String = (0..BAR_WIDTH).map(|column| if column < filled { '█' } else { '·' }).collect();
    let Cell { text, tone } = gauge(percent);
    tone.cell(format!("{bar} {text}"))
}

/// A count with its noun: `1 node`, `2 nodes`.
pub(super) fn count(number: usize, noun: &str) -> String {
    format!("{number} {noun}{}", if number == 1 { "" } else { "s" })
}

/// Formats the ages of one frame, and records when the first of them changes. No frame is needed before then.
pub(super) struct Clock {
    pub(super) now_ms: u64,
    next_change_ms: std::cell::Cell<u64>,
}

impl Clock {
    pub(super) const fn new(now_ms: u64) -> Self {
        Self { now_ms, next_change_ms: std::cell::Cell::new(u64::MAX) }
    }

    /// The time since `since_ms`, such as `5m`; empty if that is 0, which means unknown.
    pub(super) fn age(&self, since_ms: u64) -> String {
        if since_ms == 0 {
            return String::new();
        }
        let age_ms = self.now_ms.saturating_sub(since_ms);
        let step_ms = if age_ms < 60_000 { 1_000 } else { 60_000 };
        // Changes fall on whole seconds, so that rows of different ages share one frame.
        let change_ms = (self.now_ms + step_ms - age_ms % step_ms).next_multiple_of(1_000);
        self.next_change_ms.set(self.next_change_ms.get().min(change_ms));
        render::span(age_ms / 1_000)
    }

    pub(super) fn next_change_ms(&self) -> u64 {
        self.next_change_ms.get()
    }
}

/// The words typed after `/`. A row must contain all of them, except those with a leading `!`, which it must lack.
/// The case of ASCII letters is ignored.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(super) struct Filter {
    pub(super) text: String,
}

impl Filter {
    pub(super) fn is_empty(&self) -> bool {
        self.text.trim().is_empty()
    }

    pub(super) fn matches<'a>(&self, parts: impl IntoIterator<Item = &'a str>) -> bool {
        if self.is_empty() {
            return true;
        }
        let mut row = parts.into_iter().fold(String::new(), |row, part| row + part + " ");
        row.make_ascii_lowercase();
        self.text.to_ascii_lowercase().split_whitespace().all(|word| match word.strip_prefix('!') {
            Some(unwanted) => unwanted.is_empty() || !row.contains(unwanted),
            None => row.contains(word),
        })
    }

    /// The byte ranges of `text` that a word of the filter matches.
    pub(super) fn find_in(&self, text: &str) -> Vec<std::ops::Range<usize>> {
        let text = text.to_ascii_lowercase();
        let words = self.text.to_ascii_lowercase();
        let wanted = words.split_whitespace().filter(|word| !word.starts_with('!'));
        wanted.flat_map(|word| text.match_indices(word).map(|(at, found)| at..at + found.len())).collect()
    }
}

/// The number of terminal columns that text takes.
pub(super) fn width(text: &str) -> usize {
    if text.is_ascii() { text.len() } else { Span::raw(text).width() }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn filter_needs_all_words_and_lacks_negated_ones() {
        let filter = Filter { text: "WEB !healthy !".to_owned() };
        assert!(filter.matches(["shop/Web.1", "failed"]));
        assert!(!filter.matches(["shop/web.1", "healthy"]));
        assert!(!filter.matches(["shop/db.1", "failed"]));
        assert_eq!(filter.find_in("å web Web"), [3..6, 7..10]);
    }

    #[test]
    fn clock_asks_for_a_frame_only_when_an_age_changes() {
        let clock = Clock::new(1_000_000);
        assert_eq!((clock.age(0), clock.next_change_ms()), (String::new(), u64::MAX));
        assert_eq!((clock.age(850_000), clock.next_change_ms()), ("2m".to_owned(), 1_030_000));
        assert_eq!((clock.age(996_500), clock.next_change_ms()), ("3s".to_owned(), 1_001_000));
    }
}
