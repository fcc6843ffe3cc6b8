//! Moves between views, runs the commands after `:`, and starts actions on a row.

use dunlin_api::History;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::limits::MAX_REPLICAS;

use super::{App, Effect, Link, Mode, View};
use crate::command::top::cluster::{Subject, Target};
use crate::command::top::list::{ListView, TABS, Tab, natural_key};
use crate::command::top::log_view::{LogView, Run};
use crate::command::top::orders::{Action, describe_point};
use crate::command::top::page::{Content, PageView};
use crate::command::top::requests::Request;
use crate::command::top::text::Tone;
use crate::failure::Failure;

/// The commands other than the names of lists.
const COMMANDS: [&str; 4] = ["logs", "whatif", "help", "quit"];
const SELECT_SERVICE: &str = "select a service; 3 lists them";
const SELECT_VOLUME: &str = "select a volume; 8 lists them";

impl App {
    /// Opens a view on top of the current one. The depth is bounded, since each view opens only narrower ones.
    pub(super) fn open(&mut self, view: View) {
        self.history.push(std::mem::replace(&mut self.view, view));
    }

    pub(super) fn go_back(&mut self) {
        if let Some(previous) = self.history.pop()
            && let View::Logs(_) = std::mem::replace(&mut self.view, previous)
        {
            self.effects.push(Effect::CloseLogs);
        }
    }

    fn go_to_first_view(&mut self) {
        while !self.history.is_empty() {
            self.go_back();
        }
    }

    /// Replaces all views by a list. From a narrowed list, Esc leads to the whole one.
    pub(super) fn jump_to(&mut self, topic: Tab, scope: Subject) {
        self.go_to_first_view();
        self.view = View::List(ListView::new(topic, Subject::Cluster));
        if scope != Subject::Cluster {
            self.open(View::List(ListView::new(topic, scope)));
        }
    }

    pub(super) fn drill_down(&mut self, from: Tab, target: Target) {
        match from {
            Tab::Problems | Tab::Allocations if target.allocation.is_some() => self.open_logs(target, Run::Current),
            Tab::Problems | Tab::Allocations | Tab::Rollouts | Tab::Events | Tab::Volumes => self.open_details(target),
            Tab::Stacks => self.open(View::List(ListView::new(Tab::Services, target.subject))),
            Tab::Services | Tab::Nodes => self.open(View::List(ListView::new(Tab::Allocations, target.subject))),
        }
    }

    pub(super) fn open_details(&mut self, target: Target) {
        if let Subject::Replica { name, .. } = &target.subject {
            self.send(Request::Explain(name.clone()));
        }
        self.open(View::Page(PageView::new(Content::Details { target, placement: None })));
    }

    pub(super) fn open_logs(&mut self, target: Target, run: Run) {
        if run == Run::Previous {
            self.send(Request::PastAllocations);
        }
        self.open(View::Logs(LogView::new(target, run)));
    }

    /// Opens a shell in the allocation that the row names. For a service, picks the first ready replica.
    pub(super) fn open_shell(&mut self, target: &Target) {
        if target.subject.service().is_none() {
            return self.warn("select a service or a replica to open a shell");
        }
        let rows = self.cluster.allocations_of(&target.subject).into_iter().map(|(_, row)| row);
        let running = rows.filter(|row| row.is_running());
        let named = target.allocation.as_ref();
        match running.min_by_key(|&row| (Some(&row.id) != named, !row.ready, natural_key(&row.replica))) {
            Some(row) => self.effects.push(Effect::Shell { allocation: row.id.clone(), replica: row.replica.clone() }),
            None => self.warn(format!("{} is not running; d shows why", target.subject.title())),
        }
    }

    /// Shows the forecast for the loss of the row's node, or of that node's whole zone.
    pub(super) fn suppose_loss(&mut self, target: &Target, is_whole_zone: bool) {
        let selector = match (&target.subject, self.cluster.node_named(&target.node)) {
            (Subject::Zone { name, .. }, _) => format!("zone={name}"),
            (_, None) => return self.warn("select a node or a zone; 5 lists them"),
            (_, Some(node)) if !is_whole_zone => format!("node={}", node.name),
            (_, Some(node)) if node.zone.is_empty() => return self.warn(format!("{} has no zone", target.node)),
            (_, Some(node)) => format!("zone={}", node.zone),
        };
        self.open_whatif(selector);
    }

    fn open_whatif(&mut self, selector: String) {
        self.send(Request::WhatIf(selector.clone()));
        let lines = vec![vec![Tone::Faint.cell("Waiting for the forecast.")]];
        self.open(View::Page(PageView::new(Content::WhatIf { selector, lines })));
    }

    pub(super) fn confirm(&mut self, target: &Target, action: Action) {
        let Some(service) = target.subject.service() else { return self.warn(SELECT_SERVICE) };
        self.offer(service.to_owned(), vec![action], 0);
    }

    pub(super) fn confirm_scale(&mut self, target: &Target) {
        let found = target.subject.service().and_then(|name| self.cluster.services.get(name));
        let Some(row) = found else { return self.warn(SELECT_SERVICE) };
        let ends_autoscaling = row.autoscale.is_some_and(|range| !range.pinned);
        let shares_data = row.writes_to.is_some();
        let actions = (0..=MAX_REPLICAS).map(|replicas| Action::Scale { replicas, ends_autoscaling, shares_data });
        self.offer(row.service.clone(), actions.collect(), row.replicas_wanted);
    }

    pub(super) fn confirm_drain(&mut self, target: &Target) {
        let Some(node) = self.cluster.node_named(&target.node) else { return self.warn("select a node; 5 lists them") };
        self.offer(node.name.clone(), vec![if node.drained { Action::Undrain } else { Action::Drain }], 0);
    }

    pub(super) fn confirm_move(&mut self, target: Target) {
        let Some(volume) = target.volume else { return self.warn(SELECT_VOLUME) };
        let others =
            self.cluster.nodes.values().filter(|it| it.state() == Some(MemberState::Alive) && it.name != target.node);
        let mut names: Vec<String> = others.map(|node| node.name.clone()).collect();
        if names.is_empty() {
            return self.warn("no other node is alive");
        }
        names.sort();
        let standby = self.cluster.volumes.as_ref().and_then(|rows| rows.get(&*volume)?.standby.as_ref());
        let chosen = names.iter().position(|name| Some(name) == standby).unwrap_or(0);
        let actions = names.into_iter().map(|node| Action::Move { has_copy: Some(&node) == standby, node });
        self.offer(volume, actions.collect(), chosen);
    }

    pub(super) fn begin_restore(&mut self, target: Target) {
        let Some(volume) = target.volume else { return self.warn(SELECT_VOLUME) };
        self.notice = Some(Tone::Faint.cell("asking the nodes for its history"));
        self.send(Request::History(volume));
    }

    pub(super) fn confirm_restore(&mut self, volume: String, history: Result<History, Failure>) {
        match history {
            // Any key clears the notice. A `y` that is meant for something else must not start a restore.
            _ if self.notice.is_none() => {}
            Err(failure) => self.warn(failure.message()),
            Ok(history) if history.points.is_empty() => self.warn(format!("{volume} has no history yet")),
            Ok(history) => {
                let points = history.points.into_iter();
                let actions = points.map(|it| Action::Restore {
                    label: describe_point(&it, self.now_ms()),
                    volumes: it.list_restored().len(),
                    point: it.id,
                });
                self.offer(volume, actions.collect(), usize::MAX);
            }
        }
    }

    fn offer(&mut self, name: String, actions: Vec<Action>, chosen: usize) {
        if self.link != Link::Live {
            return self.warn("the agent is unreachable; wait until it is back");
        }
        self.mode = Mode::Confirm { name, chosen: chosen.min(actions.len() - 1), actions };
    }

    fn warn(&mut self, text: impl Into<String>) {
        self.notice = Some(Tone::Warning.cell(text));
    }

    /// Runs the text after `:`. A name in the cluster wins over the abbreviation of a list, but not over its full name.
    pub(super) fn run_command(&mut self, text: &str) {
        let text = text.trim();
        let (word, name) = text.split_once(' ').map_or((text, ""), |(word, name)| (word, name.trim()));
        if word == "whatif" && name.contains('=') {
            self.go_to_first_view();
            return self.open_whatif(name.to_owned());
        }
        let Some(scope) = (if name.is_empty() { Some(Subject::Cluster) } else { self.cluster.find(name) }) else {
            return self.warn(format!("nothing is named {name}"));
        };
        let exact = TABS.iter().find(|(_, full, short)| *full == word || short.contains(&word));
        let abbreviated = TABS.iter().find(|(_, full, _)| full.starts_with(word));
        match (word, exact, self.cluster.find(word), abbreviated) {
            ("", ..) => {}
            ("q" | "q!" | "quit", ..) => self.effects.push(Effect::Quit),
            ("help", ..) => {
                self.go_to_first_view();
                self.open(View::Page(PageView::new(Content::Help)));
            }
            ("logs", ..) => {
                self.go_to_first_view();
                self.open_logs(scope.into(), Run::Current);
            }
            ("whatif", ..) => {
                self.go_to_first_view();
                self.suppose_loss(&scope.into(), false);
            }
            (_, Some((topic, ..)), ..) | (_, None, None, Some((topic, ..))) => self.jump_to(*topic, scope),
            (_, None, Some(stack @ Subject::Stack(_)), _) => self.jump_to(Tab::Services, stack),
            (_, None, Some(subject), _) => self.jump_to(Tab::Allocations, subject),
            (_, None, None, None) => {
                self.warn(format!("no list, stack, service or node is named {word}; ? shows help"))
            }
        }
    }

    /// Completes the last word of a command with the first command or name that starts with it.
    pub(in crate::command::top) fn complete(&self, text: &str) -> Option<String> {
        let word = text.rsplit(' ').next().filter(|word| !word.is_empty())?;
        let commands = TABS.iter().map(|(_, name, _)| *name).chain(COMMANDS).filter(|_| word == text);
        let names = self.cluster.stacks.keys().chain(self.cluster.services.keys()).map(|key| &**key);
        let nodes = self.cluster.nodes.values().map(|node| node.name.as_str());
        let rest = commands.chain(names).chain(nodes).find_map(|name| name.strip_prefix(word))?;
        Some(format!("{text}{rest}"))
    }
}
