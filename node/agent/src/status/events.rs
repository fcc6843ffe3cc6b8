//! The last events of this node, for `dunlin events`, and a channel for those who follow.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dunlin_core::contract::Event;
use dunlin_gossip::contract::NoticeLevel;
use dunlin_gossip::id::NodeId;
use tokio::sync::broadcast;

use crate::api::types::EventRow;

/// Events kept in memory.
const KEPT: usize = 1_000;
/// Events that a slow follower may lag behind before it misses some (and is told).
const LAG: usize = 256;

/// Events as the lines of JSON that they are served as.
#[derive(Debug)]
pub(crate) struct EventLog {
    kept: VecDeque<Arc<str>>,
    followers: broadcast::Sender<Arc<str>>,
    /// How nodes were called in the last event about each.
    names: BTreeMap<NodeId, String>,
}

impl EventLog {
    pub(crate) fn new() -> Self {
        Self { kept: VecDeque::new(), followers: broadcast::channel(LAG).0, names: BTreeMap::new() }
    }

    /// What to call a node in an event. That it was removed is told when nothing is held of it any more, nor its name; that is its
    /// last event, and the name goes with it: else this would grow with all who ever came.
    pub(crate) fn name(&mut self, node: NodeId, known: Option<String>) -> String {
        match known {
            Some(name) => {
                self.names.insert(node, name.clone());
                name
            }
            None => self.names.remove(&node).unwrap_or_else(|| node.to_string()),
        }
    }

    /// Logs an event, keeps it, and tells it to followers.
    pub(crate) fn push(&mut self, event: &Event, node: Option<String>) {
        let row = EventRow::new(event, node);
        let about = row.replica.as_deref().or(row.service.as_deref()).unwrap_or_default();
        let (kind, node, text) = (row.kind.as_str(), row.node.as_deref().unwrap_or_default(), row.text.as_str());
        match event.reason.level() {
            NoticeLevel::Info => tracing::info!(target: "dunlin::event", kind, node, about, "{text}"),
            NoticeLevel::Warn => tracing::warn!(target: "dunlin::event", kind, node, about, "{text}"),
            NoticeLevel::Error => tracing::error!(target: "dunlin::event", kind, node, about, "{text}"),
        }
        let Ok(line) = serde_json::to_string(&row) else { return };
        let line: Arc<str> = line.into();
        if self.kept.len() == KEPT {
            self.kept.pop_front();
        }
        self.kept.push_back(Arc::clone(&line));
        let _nobody_follows = self.followers.send(line);
    }

    /// What is kept, and what comes.
    pub(crate) fn follow(&self) -> (Vec<Arc<str>>, broadcast::Receiver<Arc<str>>) {
        (self.kept.iter().cloned().collect(), self.followers.subscribe())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_core::contract::NodeEvent;

    #[test]
    fn who_was_removed_keeps_its_name() {
        let (mut log, node) = (EventLog::new(), NodeId([7; 16]));
        assert_eq!(log.name(node, None), node.to_string());
        assert_eq!(log.name(node, Some("n5".to_owned())), "n5");
        assert_eq!(log.name(node, None), "n5");
    }

    #[test]
    fn only_the_last_are_kept() {
        let mut log = EventLog::new();
        let (_, mut follower) = log.follow();
        for n in 0..KEPT + 5 {
            let event = Event::about_node(NodeId([7; 16]), NodeEvent::EntrySkipped { entry: format!("number {n}") });
            log.push(&event, None);
        }
        let (kept, _) = log.follow();
        assert_eq!(kept.len(), KEPT);
        assert!(kept[0].contains("number 5") && kept[KEPT - 1].contains("number 1004"));
        assert!(follower.try_recv().is_err(), "a follower that lags is told so");
    }
}
