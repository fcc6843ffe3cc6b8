//! A page of text that scrolls: the help, the details of a subject, or the result of a what-if.

use dunlin_api::Explained;
use dunlin_core::text::wrap;

use super::cluster::{Cluster, Target};
use super::details;
use super::text::{Cell, Clock, Filter, Tone, width};

/// A line of a page. Its last cell wraps.
pub(super) type PageLine = Vec<Cell>;

/// The width of the names in a list of fields.
const NAME_WIDTH: usize = 15;

/// The help: sections of keys with their meanings.
const HELP: [(&str, &[(&str, &str)]); 5] = [
    (
        "Go to",
        &[
            ("1-8, Tab", "problems, stacks, services, replicas, nodes, rollouts, events, volumes"),
            (":", "a list (:nodes, :svc, :events shop), a name (:shop, :web, :n2), :logs NAME, :whatif zone=a, :q"),
            ("Enter", "what the row contains; from a problem, the log that says why"),
            ("Esc, q", "back; q quits from the first view, and Ctrl-C from any"),
            ("j k g G", "down, up, first, last; also the arrows, PgUp, PgDn, Ctrl-B and Ctrl-F"),
            ("/", "filter by words; !word excludes"),
        ],
    ),
    (
        "For the selected row",
        &[
            ("l", "live logs, merged over all nodes"),
            ("p", "logs of the previous instances"),
            ("s", "shell in the replica"),
            ("d", "details, with problems and events"),
            ("w, z", "what if its node, or its zone, were lost"),
        ],
    ),
    (
        "Change the selected row; each asks first",
        &[
            ("r x S = n", "restart, stop, start, scale a service; run a scheduled one now"),
            ("P R U O", "pause, resume, undo its rollout; promote the canaries"),
            ("D m B", "drain a node or end that; move a volume; set it back to a point"),
        ],
    ),
    ("Sort", &[("N C M", "replicas and nodes by name, CPU, memory"), ("T A", "replicas by restarts, age")]),
    (
        "In logs",
        &[
            ("/", "search"),
            ("s", "stop or resume scrolling"),
            ("w", "wrap long lines or cut them"),
            ("t", "times, in UTC"),
        ],
    ),
];

pub(super) enum Content {
    Help,
    /// The details follow the cluster. The placement of a replica is fetched once.
    Details {
        target: Target,
        placement: Option<Box<Explained>>,
    },
    /// The lines are fixed, since they describe the cluster at the time of the request.
    WhatIf {
        selector: String,
        lines: Vec<PageLine>,
    },
}

pub(super) struct PageView {
    pub(super) content: Content,
    pub(super) filter: Filter,
    /// The wrapped lines.
    pub(super) rows: Vec<PageLine>,
    /// The index of the first visible row.
    pub(super) offset: usize,
}

impl PageView {
    pub(super) fn new(content: Content) -> Self {
        Self { content, filter: Filter::default(), rows: Vec::new(), offset: 0 }
    }

    pub(super) fn title(&self) -> String {
        match &self.content {
            Content::Help => "Keys".to_owned(),
            Content::Details { target, .. } => format!("Details of {}", target.subject.title()),
            Content::WhatIf { selector, .. } => format!("What if {} were lost", selector.replacen('=', " ", 1)),
        }
    }

    /// Lays the content out for a window of this size.
    pub(super) fn refresh(&mut self, cluster: &Cluster, clock: &Clock, columns: usize, height: usize) {
        let lines = match &self.content {
            Content::Help => help(),
            Content::Details { target, placement } => details::describe(target, placement.as_deref(), cluster, clock),
            Content::WhatIf { lines, .. } => lines.clone(),
        };
        let matching = lines.into_iter().filter(|line| self.filter.matches(line.iter().map(|cell| &*cell.text)));
        self.rows = matching.flat_map(|line| fold(line, columns)).collect();
        self.offset = self.offset.min(self.rows.len().saturating_sub(height));
    }
}

/// Wraps the last cell of a line, and indents its further rows to where it starts.
fn fold(mut line: PageLine, columns: usize) -> Vec<PageLine> {
    let Some(last) = line.pop() else { return vec![line] };
    let indent: usize = line.iter().map(|cell| width(&cell.text)).sum();
    let parts = wrap(&last.text, columns.saturating_sub(indent).max(columns / 4));
    let row = |part| {
        let mut row = std::mem::replace(&mut line, vec![Tone::Plain.cell(" ".repeat(indent))]);
        row.push(last.tone.cell(part));
        row
    };
    parts.into_iter().map(row).collect()
}

/// Adds a heading with its lines, unless there are none.
pub(super) fn add_section(page: &mut Vec<PageLine>, heading: &str, lines: Vec<PageLine>) {
    if lines.is_empty() {
        return;
    }
    if !page.is_empty() {
        page.push(Vec::new());
    }
    page.push(vec![Tone::Heading.cell(heading)]);
    page.extend(lines);
}

/// A line with a name and its value.
pub(super) fn field(name: &str, value: Cell) -> PageLine {
    vec![Tone::Faint.cell(format!("  {name:<NAME_WIDTH$} ")), value]
}

/// Indents lines and pads their cells into columns.
pub(super) fn align(mut lines: Vec<PageLine>) -> Vec<PageLine> {
    let mut widths = vec![0; lines.iter().map(Vec::len).max().unwrap_or(0)];
    for line in &lines {
        line.iter().zip(&mut widths).for_each(|(cell, max)| *max = width(&cell.text).max(*max));
    }
    for line in &mut lines {
        let padded = line.len().saturating_sub(1);
        for (cell, max) in line.iter_mut().zip(&widths).take(padded) {
            let padding = " ".repeat(max + 2 - width(&cell.text));
            cell.text.push_str(&padding);
        }
        line.insert(0, Tone::Plain.cell("  "));
    }
    lines
}

fn help() -> Vec<PageLine> {
    let mut page = Vec::new();
    for (heading, keys) in HELP {
        let line = |(key, what): &(&str, &str)| vec![Tone::Good.cell(format!("  {key:<10}")), Tone::Plain.cell(*what)];
        add_section(&mut page, heading, keys.iter().map(line).collect());
    }
    page
}
