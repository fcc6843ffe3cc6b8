//! The state of `dunlin top`. It takes inputs and the time, and returns effects; it neither draws nor does I/O.

mod actions;
mod keys;
mod polls;

use dunlin_api::PastAllocationRow;
use ratatui::crossterm::event::KeyEvent;
use ratatui::layout::Size;

use super::cluster::{Cluster, Subject};
use super::list::{ListView, Order, Tab};
use super::log_view::{LogView, Run};
use super::orders::Action;
use super::page::{Content, PageView};
use super::requests::{Reply, Request};
use super::text::{Cell, Clock, Filter, Tone};
use super::whatif;
use crate::changes::Message;
use crate::command::logs::follower::{LogLine, LogSource};
use crate::failure::Failure;

/// The rows around the body of a view: summary, tabs, title and footer.
const FRAME_ROWS: u16 = 4;
/// The rows below a list that show the whole last cell of the selected row.
pub(super) const PREVIEW_ROWS: usize = 2;
/// The shortest time between two frames that no key has caused, in milliseconds.
const FRAME_INTERVAL_MS: u64 = 200;
/// Above this number of replicas, sorting and filtering take milliseconds, so frames come less often.
const LARGE_CLUSTER: usize = 2_000;
const LARGE_FRAME_INTERVAL_MS: u64 = 500;
/// The silence after which the agent counts as lost, in milliseconds. Its heartbeat comes every 10 s.
const MAX_SILENCE_MS: u64 = 25_000;
/// The most requests that wait for their reply. Each takes a thread.
const MAX_OPEN_REQUESTS: usize = 16;

pub(super) enum Input {
    Key(KeyEvent),
    Resize(Size),
    Change(Message),
    Log(LogLine),
    Reply(Reply),
    ShellEnded(Result<(), Failure>),
}

#[derive(Debug)]
pub(super) enum Effect {
    Quit,
    Send(Request),
    /// Close all logs, and discard their pending lines.
    CloseLogs,
    /// Read exactly these logs from now on.
    ReadLogs(Vec<LogSource>),
    Shell {
        allocation: String,
        replica: String,
    },
}

pub(super) enum View {
    List(ListView),
    Logs(LogView),
    Page(PageView),
}

impl View {
    pub(super) const fn filter(&self) -> &Filter {
        match self {
            Self::List(ListView { filter, .. })
            | Self::Logs(LogView { filter, .. })
            | Self::Page(PageView { filter, .. }) => filter,
        }
    }

    fn set_filter(&mut self, text: String) {
        match self {
            Self::List(list) => (list.filter.text, list.is_stale) = (text, true),
            Self::Page(page) => page.filter.text = text,
            Self::Logs(logs) => {
                logs.filter.text = text;
                logs.apply_filter();
            }
        }
    }
}

/// Where keys go.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Mode {
    Browse,
    /// The text after `:`.
    Command(String),
    /// Keys edit the filter of the view.
    Filter,
    /// Asks before an action on the thing with this name. The arrows choose among several.
    Confirm {
        name: String,
        actions: Vec<Action>,
        chosen: usize,
    },
}

/// The state of the stream of changes.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Link {
    Connecting,
    Live,
    Lost { why: String, since_ms: u64 },
}

pub(super) struct App {
    pub(super) cluster: Cluster,
    /// The tables that arrive after a reset. The old ones stay on screen until these are complete.
    incoming: Option<Cluster>,
    pub(super) link: Link,
    /// The name of the agent's node.
    pub(super) node: String,
    pub(super) view: View,
    /// The views that Esc returns to, the first one first. Only the help opens on top of logs.
    pub(super) history: Vec<View>,
    pub(super) mode: Mode,
    /// A message that stays until the next key.
    pub(super) notice: Option<Cell>,
    /// The command to run once the tables have arrived.
    first_command: Option<String>,
    size: Size,
    /// This machine's time at the last input, in milliseconds since 1970.
    wall_ms: u64,
    /// The agent's clock minus this machine's. Ages use the agent's clock.
    clock_offset_ms: i64,
    /// When the last message of the stream was handled.
    heard_ms: u64,
    last_frame_ms: u64,
    next_frame_ms: u64,
    /// True if rows have arrived since the last `Synced`.
    has_unsynced_rows: bool,
    open_requests: usize,
    polls: polls::Polls,
    effects: Vec<Effect>,
}

impl App {
    pub(super) fn new(size: Size, first_command: Option<String>) -> Self {
        Self {
            cluster: Cluster::default(),
            incoming: None,
            link: Link::Connecting,
            node: String::new(),
            view: View::List(ListView::new(Tab::Problems, Subject::Cluster)),
            history: Vec::new(),
            mode: Mode::Browse,
            notice: None,
            first_command,
            size,
            wall_ms: 0,
            clock_offset_ms: 0,
            heard_ms: 0,
            last_frame_ms: 0,
            next_frame_ms: 0,
            has_unsynced_rows: false,
            open_requests: 0,
            polls: polls::Polls::default(),
            effects: Vec::new(),
        }
    }

    pub(super) fn handle(&mut self, wall_ms: u64, input: Input) {
        self.set_time(wall_ms);
        if matches!(input, Input::Key(_) | Input::Resize(_) | Input::ShellEnded(_)) {
            self.next_frame_ms = 0;
        }
        // The stream is not read while a shell runs.
        if matches!(input, Input::Change(_) | Input::ShellEnded(_)) {
            self.heard_ms = wall_ms;
        }
        match input {
            Input::Key(key) => self.handle_key(key),
            Input::Resize(size) => self.size = size,
            Input::Change(message) => self.handle_change(message),
            Input::Reply(reply) => self.handle_reply(reply),
            Input::ShellEnded(result) => self.notice = result.err().map(|failure| Tone::Bad.cell(failure.message())),
            Input::Log(line) => {
                if let Some(logs) = self.logs_mut() {
                    logs.push(line);
                    self.request_frame();
                }
            }
        }
    }

    /// Starts the polls that are due, and returns the effects since the last call.
    pub(super) fn take_effects(&mut self, wall_ms: u64) -> Vec<Effect> {
        self.set_time(wall_ms);
        if self.link == Link::Live && wall_ms > self.heard_ms + MAX_SILENCE_MS {
            self.lose_link("it has stopped sending", self.now_ms().saturating_sub(wall_ms - self.heard_ms));
        }
        if self.needs_frame() {
            self.update_log_sources();
        }
        self.start_due_polls();
        std::mem::take(&mut self.effects)
    }

    fn set_time(&mut self, wall_ms: u64) {
        if wall_ms < self.wall_ms {
            // The clock was set back, so the deadlines are too far away.
            self.next_frame_ms = 0;
            self.polls = polls::Polls::default();
        }
        self.wall_ms = wall_ms;
    }

    /// True if the screen is out of date. Half of a change is drawn only for a key.
    pub(super) const fn needs_frame(&self) -> bool {
        self.next_frame_ms == 0 || (self.wall_ms >= self.next_frame_ms && !self.has_unsynced_rows)
    }

    /// Brings the view up to date, and returns the clock for drawing it. [`Self::finish_frame`] takes it back.
    pub(super) fn start_frame(&mut self) -> Clock {
        let clock = Clock::new(self.now_ms());
        self.refresh_view(&clock);
        clock
    }

    pub(super) fn finish_frame(&mut self, clock: &Clock) {
        self.last_frame_ms = self.wall_ms;
        self.next_frame_ms = clock.next_change_ms().saturating_add_signed(-self.clock_offset_ms);
    }

    fn request_frame(&mut self) {
        let is_large = self.cluster.allocations.len() > LARGE_CLUSTER;
        let interval_ms = if is_large { LARGE_FRAME_INTERVAL_MS } else { FRAME_INTERVAL_MS };
        self.next_frame_ms = self.next_frame_ms.min(self.last_frame_ms + interval_ms);
    }

    fn refresh_view(&mut self, clock: &Clock) {
        let now_ms = self.now_ms();
        let columns = self.columns();
        let height = self.body_height();
        match &mut self.view {
            View::List(list) => list.refresh(&self.cluster, now_ms, height),
            View::Page(page) => page.refresh(&self.cluster, clock, columns, height),
            View::Logs(_) => {}
        }
    }

    /// The time by the agent's clock.
    const fn now_ms(&self) -> u64 {
        self.wall_ms.saturating_add_signed(self.clock_offset_ms)
    }

    /// The width of a view's body, which has a margin on the left.
    pub(super) fn columns(&self) -> usize {
        self.size.width.saturating_sub(1).into()
    }

    /// The number of rows, lines or items that the view shows.
    pub(super) fn body_height(&self) -> usize {
        let height = usize::from(self.size.height.saturating_sub(FRAME_ROWS));
        match self.view {
            View::List(_) => height.saturating_sub(1 + PREVIEW_ROWS),
            View::Logs(_) | View::Page(_) => height,
        }
    }

    fn views_mut(&mut self) -> impl Iterator<Item = &mut View> {
        self.history.iter_mut().chain([&mut self.view])
    }

    fn logs_mut(&mut self) -> Option<&mut LogView> {
        self.views_mut().find_map(|view| if let View::Logs(logs) = view { Some(logs) } else { None })
    }

    fn update_log_sources(&mut self) {
        for view in self.history.iter_mut().chain([&mut self.view]) {
            if let View::Logs(logs) = view
                && std::mem::take(&mut logs.is_stale)
            {
                self.effects.push(Effect::ReadLogs(logs.select_current(&self.cluster)));
            }
        }
    }

    fn send(&mut self, request: Request) {
        if self.open_requests == MAX_OPEN_REQUESTS {
            self.notice = Some(Tone::Bad.cell("not sent: the agent has not answered earlier requests; try again"));
            return;
        }
        self.open_requests += 1;
        self.effects.push(Effect::Send(request));
    }

    fn handle_change(&mut self, message: Message) {
        match message {
            Message::Reset => self.incoming = Some(Cluster::default()),
            Message::Rows { topic, put, delete } => {
                self.incoming.as_mut().unwrap_or(&mut self.cluster).apply(topic, &put, &delete);
                self.has_unsynced_rows = true;
                self.mark_stale(|shown| shown == topic.into());
            }
            Message::Synced { now_ms, node } => {
                self.clock_offset_ms = now_ms.wrapping_sub(self.wall_ms).cast_signed();
                if let Some(cluster) = self.incoming.take() {
                    self.cluster = cluster;
                    self.polls = polls::Polls::default();
                    self.mark_stale(|_| true);
                }
                self.cluster.find_crash_loops();
                if self.link != Link::Live {
                    self.request_frame();
                }
                self.link = Link::Live;
                self.node = node;
                self.has_unsynced_rows = false;
                if let Some(command) = self.first_command.take() {
                    self.run_command(&command);
                }
            }
            Message::Lost(failure) => self.lose_link(failure.message(), self.now_ms()),
        }
    }

    fn lose_link(&mut self, why: &str, at_ms: u64) {
        let since_ms = if let Link::Lost { since_ms, .. } = self.link { since_ms } else { at_ms };
        self.link = Link::Lost { why: why.to_owned(), since_ms };
        self.has_unsynced_rows = false;
        self.request_frame();
    }

    fn mark_stale(&mut self, has_changed: impl Fn(Tab) -> bool) {
        for view in self.views_mut() {
            match view {
                View::List(list) => list.is_stale |= has_changed(list.topic),
                View::Logs(logs) => logs.is_stale |= logs.run == Run::Current && has_changed(Tab::Allocations),
                View::Page(_) => {}
            }
        }
        self.request_frame();
    }

    fn handle_reply(&mut self, reply: Reply) {
        self.open_requests = self.open_requests.saturating_sub(1);
        self.request_frame();
        match reply {
            Reply::Usage(rows) => {
                self.polls.usage.is_open = false;
                self.cluster.usage = rows.into_iter().map(|row| (row.allocation.clone(), row)).collect();
                if let View::List(list) = &mut self.view {
                    list.is_stale |= matches!(list.order, Order::Cpu | Order::Memory);
                }
            }
            Reply::Hosts(rows) => {
                self.polls.hosts.is_open = false;
                self.cluster.hosts = rows.into_iter().map(|row| (row.node_id.clone(), row)).collect();
                self.mark_stale(|shown| shown == Tab::Nodes);
            }
            Reply::Peers(rows) => {
                self.polls.peers.is_open = false;
                self.cluster.peers = rows.into_iter().map(|row| (row.id.clone(), row)).collect();
            }
            Reply::Locations(rows) => {
                self.polls.locations.is_open = false;
                self.cluster.locations = rows;
            }
            Reply::Volumes(result) => {
                self.polls.volumes.is_open = false;
                // Old rows would show too small a lag.
                self.cluster.volumes = match result {
                    Ok(rows) => Some(rows.into_iter().map(|row| (row.volume.as_str().into(), row)).collect()),
                    Err(failure) => {
                        self.notice = Some(Tone::Bad.cell(failure.message()));
                        None
                    }
                };
                self.mark_stale(|shown| shown == Tab::Volumes);
            }
            Reply::PastAllocations(result) => self.show_previous_logs(result),
            Reply::Explain(explanation) => {
                if let View::Page(PageView { content: Content::Details { target, placement }, .. }) = &mut self.view
                    && target.subject.title() == explanation.replica
                {
                    *placement = Some(Box::new(explanation));
                }
            }
            Reply::WhatIf { selector: asked, result } => {
                for view in self.history.iter_mut().chain([&mut self.view]) {
                    if let View::Page(PageView { content: Content::WhatIf { selector, lines }, .. }) = view
                        && *selector == asked
                    {
                        *lines = match &result {
                            Ok(result) => whatif::describe(result, &self.cluster),
                            Err(failure) => vec![vec![Tone::Bad.cell(failure.message())]],
                        };
                    }
                }
            }
            Reply::History(volume, result) => self.confirm_restore(volume, result),
            Reply::Acted(report) => self.notice = Some(report),
        }
    }

    fn show_previous_logs(&mut self, result: Result<Vec<PastAllocationRow>, Failure>) {
        let Some(logs) = self.logs_mut().filter(|logs| logs.run == Run::Previous) else { return };
        match result.map(|past| logs.select_previous(&past)) {
            Ok(sources) if sources.is_empty() => {
                logs.run = Run::Current;
                logs.is_stale = true;
                let why = "no previous instance is known; this log includes restarts in place";
                self.notice = Some(Tone::Warning.cell(why));
            }
            Ok(sources) => self.effects.push(Effect::ReadLogs(sources)),
            Err(failure) => self.notice = Some(Tone::Bad.cell(failure.message())),
        }
    }
}
