//! The merged logs of a subject: which allocations to read, a bounded buffer of their lines, and the scroll position.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::rc::Rc;

use dunlin_api::PastAllocationRow;
use dunlin_core::text::wrap;

use super::cluster::{Cluster, Subject, Target};
use super::text::{Filter, count, width};
use crate::command::logs::follower::{LineKind, LogLine, LogSource, MAX_SOURCES};

/// The most lines that are kept. Older ones are dropped.
pub(super) const MAX_LINES: usize = 10_000;
/// The most text that is kept, in bytes.
pub(super) const MAX_BYTES: usize = 4 << 20;
/// Separates the labels from the lines.
pub(super) const LABEL_RULE: &str = " │ ";
/// The columns that a time of day takes, with the space after it.
const TIME_WIDTH: usize = "12:00:00.000 ".len();
/// The most existing lines to read from one log, and from all logs together.
const TAIL: (usize, usize) = (1_000, 5_000);

/// Which allocations of the subject are shown.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Run {
    Current,
    /// The allocation that each replica had before its current one.
    Previous,
}

pub(super) struct Line {
    /// The replica and node that wrote the line.
    pub(super) label: Rc<str>,
    pub(super) text: Box<str>,
    pub(super) kind: LineKind,
    pub(super) at_ms: Option<u64>,
}

/// The place of a line: by time, and then by arrival.
type Place = (u64, u64);

pub(super) struct LogView {
    pub(super) target: Target,
    pub(super) run: Run,
    pub(super) filter: Filter,
    pub(super) is_wrapped: bool,
    pub(super) shows_times: bool,
    /// True if the sources have to be computed again.
    pub(super) is_stale: bool,
    /// The label of each allocation that is read.
    labels: BTreeMap<String, Rc<str>>,
    /// The number of allocations of the subject, including those beyond the limit.
    available: usize,
    /// The columns that the longest label takes, with [`LABEL_RULE`] after it.
    pub(super) label_width: usize,
    lines: BTreeMap<Place, Line>,
    bytes: usize,
    /// The number of lines that have arrived.
    received: u64,
    /// The lines that pass the filter, in order.
    matching: VecDeque<Place>,
    /// The line at the bottom of the screen; none while the view scrolls with new lines.
    bottom: Option<Place>,
}

impl LogView {
    pub(super) fn new(target: Target, run: Run) -> Self {
        Self {
            target,
            run,
            filter: Filter::default(),
            is_wrapped: true,
            shows_times: false,
            is_stale: run == Run::Current,
            labels: BTreeMap::new(),
            available: 0,
            label_width: 0,
            lines: BTreeMap::new(),
            bytes: 0,
            received: 0,
            matching: VecDeque::new(),
            bottom: None,
        }
    }

    /// Selects the current allocations. If they are too many, those that are not ready come first.
    pub(super) fn select_current(&mut self, cluster: &Cluster) -> Vec<LogSource> {
        let mut rows = cluster.allocations_of(&self.target.subject);
        rows.retain(|(_, row)| !row.id.is_empty() && !row.is_lost());
        rows.sort_by_key(|(_, row)| (row.ready, !self.labels.contains_key(&row.id)));
        let mut found: Vec<_> = rows.iter().map(|(_, row)| (&*row.id, &*row.replica, &*row.node)).collect();
        let Target { subject, allocation, node, .. } = self.target.clone();
        let replica = subject.title();
        if let Some(named) = allocation.as_deref().filter(|named| found.iter().all(|(id, ..)| id != named)) {
            found.insert(0, (named, &replica, &node));
        }
        self.select(&found)
    }

    /// Selects the newest past allocation of each replica. `past` has the newest first.
    pub(super) fn select_previous(&mut self, past: &[PastAllocationRow]) -> Vec<LogSource> {
        let mut seen = BTreeSet::new();
        let is_covered = |row: &&PastAllocationRow| {
            let service = row.replica.rsplit_once('.').map_or("", |(service, _)| service);
            self.target.subject.covers(service, &row.replica, &row.node)
        };
        let newest = past.iter().filter(is_covered).filter(|row| seen.insert(row.replica.clone()));
        let found: Vec<_> = newest.map(|row| (&*row.id, &*row.replica, &*row.node)).collect();
        self.select(&found)
    }

    /// Takes the id, replica and node of each allocation.
    fn select(&mut self, found: &[(&str, &str, &str)]) -> Vec<LogSource> {
        let label = |replica: &str, node: &str| match self.target.subject {
            Subject::Replica { .. } => node.to_owned(),
            Subject::Stack(_) | Subject::Service(_) => {
                format!("{} {node}", replica.split_once('/').map_or(replica, |(_, short)| short))
            }
            Subject::Node(_) => replica.to_owned(),
            Subject::Cluster | Subject::Zone { .. } => format!("{replica} {node}"),
        };
        let read = found.iter().take(MAX_SOURCES);
        self.labels = read.map(|(id, replica, node)| ((*id).to_owned(), label(replica, node).into())).collect();
        self.available = found.len();
        self.label_width =
            self.labels.values().map(|label| width(label) + width(LABEL_RULE)).fold(self.label_width, usize::max);
        let follow = self.run == Run::Current;
        let tail = Some(TAIL.0.min(TAIL.1 / self.labels.len().max(1)));
        self.labels.keys().map(|id| LogSource { allocation: id.clone(), follow, tail }).collect()
    }

    pub(super) fn push(&mut self, line: LogLine) {
        // The last lines of an allocation may arrive after it has gone.
        let label = self.labels.get(&*line.allocation).map_or_else(|| "ended".into(), Rc::clone);
        let place = (line.order, self.received);
        self.received += 1;
        if self.filter.matches([&*label, &*line.text]) {
            self.matching.insert(self.matching.partition_point(|other| *other < place), place);
        }
        self.bytes += line.text.len();
        self.lines.insert(place, Line { label, text: line.text.into(), kind: line.kind, at_ms: line.at_ms });
        while (self.lines.len() > MAX_LINES || self.bytes > MAX_BYTES)
            && let Some((place, oldest)) = self.lines.pop_first()
        {
            self.bytes -= oldest.text.len();
            if self.matching.front() == Some(&place) {
                self.matching.pop_front();
            }
        }
    }

    /// Applies a changed filter to the kept lines.
    pub(super) fn apply_filter(&mut self) {
        let matching = self.lines.iter().filter(|(_, line)| self.filter.matches([&*line.label, &*line.text]));
        self.matching = matching.map(|(place, _)| *place).collect();
    }

    /// The columns before the labels.
    pub(super) const fn time_width(&self) -> usize {
        if self.shows_times { TIME_WIDTH } else { 0 }
    }

    pub(super) const fn is_following(&self) -> bool {
        self.bottom.is_none()
    }

    pub(super) fn toggle_following(&mut self) {
        self.bottom = if self.is_following() { self.matching.back().copied() } else { None };
    }

    /// Moves by a number of lines in a window of this size. Moving past the last line follows new lines again.
    pub(super) fn scroll(&mut self, lines: isize, columns: usize, height: usize) {
        let end = self.end(columns, height).saturating_add_signed(lines).max(self.first_page_end(columns, height));
        let is_at_end = end >= self.matching.len();
        self.bottom = if is_at_end { None } else { self.matching.get(end.saturating_sub(1)).copied() };
    }

    /// The rows of the window from the top. Each has its line, its index among that line's rows, and its text.
    pub(super) fn visible(&self, columns: usize, height: usize) -> Vec<(&Line, usize, Cow<'_, str>)> {
        let upwards = self.matching.range(..self.end(columns, height)).rev().filter_map(|place| self.lines.get(place));
        let rows = upwards.flat_map(|line| {
            self.rows(line, columns).into_iter().enumerate().rev().map(move |(index, part)| (line, index, part))
        });
        let mut rows: Vec<_> = rows.take(height).collect();
        rows.reverse();
        rows
    }

    /// The index in `matching` after the line at the bottom of the window.
    fn end(&self, columns: usize, height: usize) -> usize {
        self.bottom.map_or(self.matching.len(), |bottom| {
            self.matching.partition_point(|place| *place <= bottom).max(self.first_page_end(columns, height))
        })
    }

    /// The number of lines that fit a window whose top is the first line; at least one if there is one.
    fn first_page_end(&self, columns: usize, height: usize) -> usize {
        let mut used = 0;
        let fitting = self.matching.iter().filter_map(|place| self.lines.get(place)).take_while(|line| {
            let is_first = used == 0;
            used += self.rows(line, columns).len();
            is_first || used <= height
        });
        fitting.count()
    }

    fn rows<'a>(&self, line: &'a Line, columns: usize) -> Vec<Cow<'a, str>> {
        let room = columns.saturating_sub(self.time_width() + self.label_width);
        if self.is_wrapped { wrap(&line.text, room) } else { vec![Cow::Borrowed(&line.text)] }
    }

    /// The numbers of logs and lines, for the title.
    pub(super) fn summary(&self) -> String {
        let share = |part: usize, all: usize, noun: &str| {
            if part == all { count(all, noun) } else { format!("{part} of {}", count(all, noun)) }
        };
        let logs = self.labels.len();
        let lines = self.matching.len();
        format!("{}, {}", share(logs, self.available, "log"), share(lines, self.lines.len(), "line"))
    }

    /// The text to show while no line is visible.
    pub(super) fn explain_emptiness(&self) -> &'static str {
        match self.run {
            _ if !self.lines.is_empty() => "No line matches. Esc clears the search.",
            Run::Current if self.labels.is_empty() => "No node runs a replica of it. p shows earlier logs.",
            Run::Current => "No output yet.",
            Run::Previous => "No output.",
        }
    }
}
