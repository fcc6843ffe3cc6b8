//! Draws the state into a frame. Only the visible rows are formatted, and all text passes through [`Pen::write`].
//!
//! The colours are the terminal's own 16, so they suit dark and light themes.

use dunlin_core::text::wrap;
use ratatui::Frame;
use ratatui::buffer::Buffer;
use ratatui::layout::Rect;
use ratatui::style::{Color, Modifier, Style};

use super::app::{App, Link, Mode, PREVIEW_ROWS, View};
use super::cluster::Subject;
use super::columns::{self, OPTIONAL};
use super::list::{ListView, Order, TABS, Tab, tab_of};
use super::log_view::{LABEL_RULE, LogView, Run};
use super::page::Content;
use super::text::{Cell, Clock, Tone, count, fraction, width};
use crate::command::logs::follower::LineKind;
use crate::command::logs::plain::to_plain_text;

/// The row at which the body of a view starts.
const BODY_TOP: usize = 3;
/// The space between two columns.
const GAP: usize = 2;
/// The widest column other than the last.
const MAX_COLUMN: usize = 44;
/// Optional columns are dropped until the last column has this width, if it needs that much.
const MIN_LAST_COLUMN: usize = 48;
/// The colours that tell replicas apart in merged logs. Red is left for errors.
const LABEL_COLOURS: [Color; 5] = [Color::Cyan, Color::Green, Color::Magenta, Color::Yellow, Color::Blue];

const fn style(tone: Tone) -> Style {
    match tone {
        Tone::Plain => Style::new(),
        Tone::Faint => Style::new().add_modifier(Modifier::DIM),
        Tone::Heading => Style::new().add_modifier(Modifier::BOLD),
        Tone::Good => Style::new().fg(Color::Green),
        Tone::Warning => Style::new().fg(Color::Yellow),
        Tone::Bad => Style::new().fg(Color::Red).add_modifier(Modifier::BOLD),
    }
}

const REVERSED: Style = Style::new().add_modifier(Modifier::REVERSED);

/// Writes text into one row, from left to right. Text outside the screen is dropped.
struct Pen<'a> {
    buffer: &'a mut Buffer,
    x: usize,
    y: usize,
}

impl<'a> Pen<'a> {
    const fn new(buffer: &'a mut Buffer, y: usize) -> Self {
        Self { buffer, x: 1, y }
    }

    fn room(&self) -> usize {
        usize::from(self.buffer.area.width).saturating_sub(self.x)
    }

    /// Writes text without its terminal codes. Text that is wider than `max` columns ends in an ellipsis.
    fn write(&mut self, text: &str, style: Style, max: usize) {
        let (Ok(x), Ok(y), max) = (u16::try_from(self.x), u16::try_from(self.y), max.min(self.room())) else { return };
        if max == 0 || y >= self.buffer.area.height {
            return;
        }
        let text = to_plain_text(text.as_bytes());
        let is_cut = width(&text) > max;
        let (mut end, _) = self.buffer.set_stringn(x, y, &text, max - usize::from(is_cut), style);
        if is_cut {
            (end, _) = self.buffer.set_stringn(end, y, "…", 1, style);
        }
        self.x = end.into();
    }

    fn text(&mut self, tone: Tone, text: &str) {
        self.write(text, style(tone), usize::MAX);
    }

    fn cell(&mut self, cell: &Cell) {
        self.text(cell.tone, &cell.text);
    }

    /// Adds a style to the whole row.
    fn fill(&mut self, style: Style) {
        let row = Rect { y: u16::try_from(self.y).unwrap_or(u16::MAX), height: 1, ..self.buffer.area };
        self.buffer.set_style(row, style);
    }
}

/// Draws frames. It remembers the widths of columns, which only grow, so that scrolling does not shift them.
#[derive(Default)]
pub(super) struct Painter {
    widths: [Vec<usize>; TABS.len()],
}

impl Painter {
    pub(super) fn draw(&mut self, frame: &mut Frame<'_>, app: &App, clock: &Clock) {
        let buffer = frame.buffer_mut();
        let last_row = usize::from(buffer.area.height.saturating_sub(1));
        draw_summary(&mut Pen::new(buffer, 0), app, clock);
        draw_tabs(&mut Pen::new(buffer, 1), app);
        draw_title(&mut Pen::new(buffer, 2), app);
        match &app.view {
            View::List(list) => self.draw_list(buffer, list, app, clock),
            View::Logs(logs) => draw_logs(buffer, logs, app),
            View::Page(page) => {
                for (y, row) in (BODY_TOP..).zip(page.rows.iter().skip(page.offset).take(app.body_height())) {
                    let mut pen = Pen::new(buffer, y);
                    row.iter().for_each(|cell| pen.cell(cell));
                }
            }
        }
        if matches!(app.link, Link::Lost { .. }) {
            (1..last_row).for_each(|y| Pen::new(buffer, y).fill(style(Tone::Faint)));
        }
        draw_footer(&mut Pen::new(buffer, last_row), app);
    }

    fn draw_list(&mut self, buffer: &mut Buffer, list: &ListView, app: &App, clock: &Clock) {
        let height = app.body_height();
        let rows: Vec<Vec<Cell>> =
            list.visible(height).map(|item| columns::cells(list.topic, item, &app.cluster, clock)).collect();
        if rows.is_empty() {
            return Pen::new(buffer, BODY_TOP + 1).cell(&explain_emptiness(list, app));
        }
        let headings: Vec<Cell> = columns::headings(list.topic).iter().map(|name| Tone::Faint.cell(*name)).collect();
        let natural = &mut self.widths[tab_of(list.topic)];
        natural.resize(headings.len(), 0);
        for row in rows.iter().chain([&headings]) {
            row.iter().zip(natural.iter_mut()).for_each(|(cell, max)| *max = width(&cell.text).max(*max));
        }
        let widths = fit_columns(&headings, natural, app.columns());
        for (y, row) in (BODY_TOP..).zip([&headings].into_iter().chain(&rows)) {
            let mut pen = Pen::new(buffer, y);
            let is_selected = y == BODY_TOP + 1 + list.cursor - list.offset;
            for (cell, max) in row.iter().zip(&widths).filter(|(_, max)| **max > 0) {
                let next = pen.x + max + GAP;
                pen.write(&cell.text, if is_selected { Style::new() } else { style(cell.tone) }, *max);
                pen.x = next;
            }
            if is_selected {
                // The bar takes the colour of the row's worst cell.
                let worst = [Tone::Bad, Tone::Warning].into_iter().find(|tone| row.iter().any(|c| c.tone == *tone));
                pen.fill(style(worst.unwrap_or(Tone::Plain)).patch(REVERSED));
            }
        }
        // The last cell explains the row, except for nodes.
        let last = rows.get(list.cursor - list.offset).and_then(|row| row.last()).filter(|_| list.topic != Tab::Nodes);
        if let Some(cut) = last.filter(|cell| widths.last().is_some_and(|max| width(&cell.text) > *max)) {
            for (y, part) in (height.min(rows.len() + 1)..height + PREVIEW_ROWS).zip(wrap(&cut.text, app.columns())) {
                Pen::new(buffer, BODY_TOP + 1 + y).text(cut.tone, &part);
            }
        }
    }
}

/// The width of each column on a screen of `columns`; 0 for one that is dropped.
fn fit_columns(headings: &[Cell], natural: &[usize], columns: usize) -> Vec<usize> {
    let Some((last, others)) = natural.split_last() else { return Vec::new() };
    let mut widths: Vec<usize> = others.iter().map(|width| MAX_COLUMN.min(*width)).collect();
    let rest = |widths: &[usize]| columns.saturating_sub(widths.iter().filter(|w| **w > 0).map(|w| w + GAP).sum());
    for optional in OPTIONAL {
        if rest(&widths) < MIN_LAST_COLUMN.min(*last)
            && let Some((width, _)) = widths.iter_mut().zip(headings).find(|(_, heading)| heading.text == optional)
        {
            *width = 0;
        }
    }
    // An optional last column is shown whole or not at all.
    let is_optional = headings.last().is_some_and(|heading| OPTIONAL.contains(&heading.text.as_str()));
    let rest = rest(&widths);
    widths.push(if is_optional && rest < *last { 0 } else { rest });
    widths
}

fn explain_emptiness(list: &ListView, app: &App) -> Cell {
    match list.topic {
        _ if app.node.is_empty() => Tone::Faint.cell("Waiting for the agent."),
        Tab::Volumes if app.cluster.volumes.is_none() => Tone::Faint.cell("Waiting for the agent."),
        _ if !list.filter.is_empty() => Tone::Faint.cell("No row matches. Esc clears the filter."),
        Tab::Problems if app.link != Link::Live => Tone::Faint.cell("Nothing was wrong when the agent last answered."),
        Tab::Problems => Tone::Good.cell("Nothing is wrong."),
        Tab::Stacks | Tab::Services | Tab::Allocations | Tab::Rollouts if app.cluster.stacks.is_empty() => {
            Tone::Faint.cell("Nothing is deployed. Try: dunlin deploy -f compose.yaml")
        }
        _ => Tone::Faint.cell("None."),
    }
}

fn draw_summary(pen: &mut Pen<'_>, app: &App, clock: &Clock) {
    match &app.link {
        Link::Connecting => pen.text(Tone::Heading, "dunlin"),
        Link::Lost { why, since_ms } => {
            pen.text(Tone::Plain, &format!("Lost the agent {} ago, reconnecting: {why}", clock.age(*since_ms)));
            pen.fill(style(Tone::Bad).patch(REVERSED));
        }
        Link::Live => {
            pen.text(Tone::Heading, &format!("dunlin on {}   ", app.node));
            let problems = app.cluster.problems_of(&Subject::Cluster);
            match problems.first() {
                Some((_, worst)) => pen.text(Tone::of_problem(worst), &count(problems.len(), "problem")),
                None => pen.text(Tone::Good, "no problems"),
            }
            let totals =
                [(app.cluster.count_nodes(), " nodes alive"), (app.cluster.count_replicas(), " replicas ready")];
            for ((have, all), what) in totals {
                pen.text(Tone::Plain, "   ");
                pen.cell(&fraction(have, all));
                pen.text(Tone::Faint, what);
            }
        }
    }
}

/// On a narrow screen, only the current tab has its name.
fn draw_tabs(pen: &mut Pen<'_>, app: &App) {
    pen.x = 0;
    let needed: usize = TABS.iter().map(|(_, name, _)| name.len() + 3).sum();
    let is_wide = pen.room() >= needed;
    let margin = if is_wide && pen.room() < needed + TABS.len() { "" } else { " " };
    for (tab, (_, name, _)) in TABS.iter().enumerate() {
        let is_current = tab == app.tab();
        let label =
            if is_wide || is_current { format!("{margin}{} {name} ", tab + 1) } else { format!(" {} ", tab + 1) };
        pen.write(&label, if is_current { REVERSED.fg(Color::Cyan) } else { Style::new() }, usize::MAX);
    }
}

fn draw_title(pen: &mut Pen<'_>, app: &App) {
    let (title, note) = match &app.view {
        View::List(list) => {
            let (initial, rest) = TABS[tab_of(list.topic)].1.split_at(1);
            let scope =
                if list.scope == Subject::Cluster { String::new() } else { format!(" of {}", list.scope.title()) };
            let order = match list.order {
                Order::Name => "",
                Order::Cpu => ", by CPU",
                Order::Memory => ", by memory",
                Order::Restarts => ", by restarts",
                Order::Age => ", by age",
            };
            let place = format!("{}/{}{order}", list.items.len().min(list.cursor + 1), list.items.len());
            (format!("{}{rest}{scope}", initial.to_uppercase()), place)
        }
        View::Logs(logs) => {
            let what = if logs.run == Run::Previous { "Previous logs" } else { "Logs" };
            let paused = if logs.is_following() { "" } else { ", paused: G resumes" };
            (format!("{what} of {}", logs.target.subject.title()), logs.summary() + paused)
        }
        View::Page(page) => {
            let below = page.rows.len().saturating_sub(page.offset + app.body_height());
            (page.title(), if below == 0 { String::new() } else { format!("{below} more below") })
        }
    };
    pen.x = 0;
    pen.text(Tone::Faint, "─ ");
    pen.text(Tone::Heading, &format!("{title} "));
    if !app.view.filter().is_empty() {
        pen.text(Tone::Warning, &format!("/{} ", app.view.filter().text));
    }
    if !note.is_empty() {
        pen.text(Tone::Faint, &format!("({note}) "));
    }
    pen.text(Tone::Faint, &"─".repeat(pen.room()));
}

fn draw_logs(buffer: &mut Buffer, logs: &LogView, app: &App) {
    let rows = logs.visible(app.columns(), app.body_height());
    if rows.is_empty() {
        Pen::new(buffer, BODY_TOP + 1).text(Tone::Faint, logs.explain_emptiness());
    }
    for (y, (line, index, part)) in (BODY_TOP..).zip(rows) {
        let mut pen = Pen::new(buffer, y);
        if index == 0 {
            if let Some(time) = line.at_ms.filter(|_| logs.shows_times).map(crate::render::clock) {
                pen.text(Tone::Faint, time.split(['T', 'Z']).nth(1).unwrap_or_default());
            }
            pen.x = 1 + logs.time_width();
            let colour = LABEL_COLOURS[line.label.bytes().map(usize::from).sum::<usize>() % LABEL_COLOURS.len()];
            pen.write(&line.label, Style::new().fg(colour), logs.label_width);
        }
        pen.x = 1 + logs.time_width() + logs.label_width.saturating_sub(width(LABEL_RULE));
        pen.text(Tone::Faint, LABEL_RULE);
        let tone = match line.kind {
            LineKind::Output => Tone::Plain,
            LineKind::Restart => Tone::Warning,
            LineKind::Error => Tone::Bad,
        };
        let mut written = 0;
        let mut found = logs.filter.find_in(&part);
        found.sort_by_key(|range| range.start);
        for range in found {
            let start = range.start.max(written);
            let end = range.end.max(written);
            pen.text(tone, &part[written..start]);
            pen.write(&part[start..end], REVERSED.fg(Color::Yellow), usize::MAX);
            written = end;
        }
        pen.text(tone, &part[written..]);
    }
}

fn draw_footer(pen: &mut Pen<'_>, app: &App) {
    let mut prompt = |sign: &str, text: &str, completed: Option<String>| {
        pen.text(Tone::Heading, &format!("{sign}{text}"));
        let mut rest = completed.as_deref().and_then(|all| all.strip_prefix(text)).unwrap_or_default().chars();
        pen.write(&rest.next().unwrap_or(' ').to_string(), REVERSED, usize::MAX);
        pen.text(Tone::Faint, rest.as_str());
    };
    match (&app.mode, &app.notice) {
        (Mode::Command(text), _) => prompt(":", text, app.complete(text)),
        (Mode::Filter, _) => prompt("/", &app.view.filter().text, None),
        (Mode::Confirm { name, actions, chosen }, _) => {
            let question = actions.get(*chosen).map(|action| action.ask(name)).unwrap_or_default();
            let arrows = if actions.len() > 1 { "↑↓ " } else { "" };
            pen.text(Tone::Heading, &format!("{arrows}{question} [y/N]"));
            pen.fill(style(Tone::Warning).patch(REVERSED));
        }
        (Mode::Browse, Some(notice)) => pen.cell(notice),
        (Mode::Browse, None) => {
            let back = if app.history.is_empty() { "q quit" } else { "Esc back" };
            for hint in ["? help", back].iter().chain(hints(&app.view)) {
                let (key, what) = hint.split_once(' ').unwrap_or_default();
                if pen.room() >= hint.len() {
                    pen.write(key, style(Tone::Heading).fg(Color::Cyan), usize::MAX);
                    pen.text(Tone::Faint, &format!(" {what}"));
                    pen.x += GAP;
                }
            }
        }
    }
}

/// The most useful keys of a view, each with a word for its function.
const fn hints(view: &View) -> &'static [&'static str] {
    match view {
        View::List(list) => match list.topic {
            Tab::Problems => &["Enter why", "d details", "l logs", "p previous", "/ filter", ": jump"],
            Tab::Stacks => &["Enter services", "l logs", "d details", "/ filter", ": jump"],
            Tab::Services => &["Enter replicas", "l logs", "s shell", "d details", "/ filter", ": jump"],
            Tab::Allocations => &["l logs", "p previous", "s shell", "d details", "/ filter", ": jump", "C/M/T sort"],
            Tab::Nodes => &["Enter replicas", "w what if lost", "z zone lost", "d details", "/ filter", ": jump"],
            Tab::Rollouts => &["P pause", "R resume", "U undo", "O promote", "d details", "l logs", "/ filter"],
            Tab::Volumes => &["Enter node", "w what if lost", "/ filter", ": jump"],
            Tab::Events => &["Enter details", "l logs", "/ filter", ": jump"],
        },
        View::Logs(_) => &["/ search", "p previous", "l live", "s autoscroll", "w wrap", "t times"],
        View::Page(page) => match page.content {
            Content::Details { .. } => &["l logs", "p previous", "s shell", "/ filter"],
            Content::Help | Content::WhatIf { .. } => &["j/k scroll", "/ filter"],
        },
    }
}
