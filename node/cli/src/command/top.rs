//! `dunlin top`: the cluster in a terminal, live.
//!
//! [`app`] holds the state and handles keys, and [`draw`] turns that state into a frame. Neither does I/O. This file
//! is the loop that connects them to the terminal, the stream of changes, the logs and the other requests.

mod app;
mod cluster;
mod columns;
mod details;
mod draw;
mod list;
mod log_view;
mod orders;
mod page;
mod requests;
mod screen;
mod shell;
#[cfg(test)]
mod tests;
mod text;
mod whatif;

use std::io::{self, IsTerminal as _, stdin, stdout};
use std::process::ExitCode;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::thread;
use std::time::Duration;

use app::{App, Effect, Input};
use draw::Painter;
use dunlin_api::{Endpoint as _, GetStatus, Topic};
use ratatui::crossterm::event::{self, Event, KeyEventKind};
use ratatui::layout::Size;
use screen::Screen;
use serde::de::IgnoredAny;

use super::CommandResult;
use super::logs::follower::{LogFollower, LogLine};
use crate::args::Top;
use crate::changes::Changes;
use crate::client::Client;
use crate::failure::Failure;
use crate::render::now_ms;

/// How long to wait for a key before checking the other inputs: while they are quiet, and while more may be queued.
const KEY_WAIT: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(5));
/// The most messages and replies that wait for the loop. One message of the stream takes about 1 MB as JSON values.
const BACKLOG: usize = 2;
/// The most log lines per turn of the loop, so that a flood does not delay keys.
const LINES_PER_TURN: usize = 1_024;

pub(super) fn run(client: &Client, args: &Top) -> CommandResult {
    if !stdin().is_terminal() || !stdout().is_terminal() {
        let remedy = "in a script, use dunlin ps, dunlin nodes or dunlin events; over SSH, add ssh -t";
        return Err(Failure::usage("dunlin top needs a terminal on standard input and output", remedy));
    }
    // A missing agent is an ordinary error, and SSH can still ask for a password.
    client.get(GetStatus.read_as::<IgnoredAny>())?;
    let first_command = (!args.view.is_empty()).then(|| args.view.join(" "));
    let ended = Session::start(client, first_command).and_then(Session::run);
    ended.map_err(|error| Failure::failed(format!("cannot use the terminal: {error}")))
}

/// The state with its connections to the terminal and the agent.
struct Session {
    app: App,
    painter: Painter,
    screen: Screen,
    client: Client,
    sender: SyncSender<Input>,
    inputs: Receiver<Input>,
    logs: (LogFollower, Receiver<LogLine>),
}

impl Session {
    fn start(client: &Client, first_command: Option<String>) -> io::Result<Self> {
        let screen = Screen::enter()?;
        let (sender, inputs) = mpsc::sync_channel(BACKLOG);
        let mut changes = Changes::new(client, &Topic::ALL);
        let to_loop = sender.clone();
        thread::spawn(move || while to_loop.send(Input::Change(changes.next_message())).is_ok() {});
        let app = App::new(screen.area()?.as_size(), first_command);
        let painter = Painter::default();
        let logs = LogFollower::new(client);
        Ok(Self { app, painter, screen, client: client.clone(), sender, inputs, logs })
    }

    /// Runs until the user quits, or the terminal fails.
    fn run(mut self) -> io::Result<ExitCode> {
        loop {
            let is_busy = self.receive();
            for effect in self.app.take_effects(now_ms()) {
                if let Some(ended) = self.perform(effect)? {
                    return Ok(ended);
                }
            }
            if self.app.needs_frame() {
                let clock = self.app.start_frame();
                self.screen.draw(|frame| self.painter.draw(frame, &self.app, &clock))?;
                self.app.finish_frame(&clock);
                #[cfg(debug_assertions)]
                assert!(std::env::var_os("DUNLIN_TEST_TOP_PANIC").is_none(), "a test requested this panic");
            }
            if event::poll(if is_busy { KEY_WAIT.1 } else { KEY_WAIT.0 })? {
                match event::read()? {
                    Event::Key(key) if key.kind != KeyEventKind::Release => self.app.handle(now_ms(), Input::Key(key)),
                    Event::Resize(columns, rows) => self.app.handle(now_ms(), Input::Resize(Size::new(columns, rows))),
                    _ => {}
                }
            }
        }
    }

    /// Handles the queued messages, replies and log lines. Returns true if there were any.
    fn receive(&mut self) -> bool {
        let lines = self.logs.1.try_iter().take(LINES_PER_TURN).map(Input::Log);
        let wall_ms = now_ms();
        let mut is_busy = false;
        for input in self.inputs.try_iter().take(BACKLOG + 1).chain(lines) {
            self.app.handle(wall_ms, input);
            is_busy = true;
        }
        is_busy
    }

    /// Returns the command's exit code if the effect ends it.
    fn perform(&mut self, effect: Effect) -> io::Result<Option<ExitCode>> {
        match effect {
            Effect::Quit => return Ok(Some(ExitCode::SUCCESS)),
            Effect::Send(request) => {
                let client = self.client.clone();
                let to_loop = self.sender.clone();
                // The send fails only if the loop has ended.
                thread::spawn(move || to_loop.send(Input::Reply(requests::send(&client, request))).is_ok());
            }
            Effect::CloseLogs => self.logs = LogFollower::new(&self.client),
            Effect::ReadLogs(sources) => self.logs.0.set_sources(sources),
            Effect::Shell { allocation, replica } => {
                let ended = self.screen.suspend(|| shell::run(&self.client, &allocation, &replica))?;
                self.app.handle(now_ms(), Input::ShellEnded(ended));
            }
        }
        Ok(None)
    }
}
