//! The recent events of this node, for `dunlin events`, and a channel for clients that follow them.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;

use dunlin_api::EventRow;
use dunlin_core::contract::{AllocationEvent, DesiredEvent, Event, EventReason, NodeEvent};
use dunlin_gossip::contract::{MemberReason, NoticeLevel};
use dunlin_gossip::id::NodeId;
use tokio::sync::broadcast;

/// The number of events kept in memory.
pub(crate) const KEPT: usize = 1_000;
/// How many events a slow follower may lag behind. Beyond that it misses events and is notified.
const LAG: usize = 256;

/// Recent events, stored as the JSON lines that the API serves.
#[derive(Debug)]
pub(crate) struct EventLog {
    me: NodeId,
    kept: VecDeque<Arc<str>>,
    /// The number of events since the start, dropped ones included.
    count: u64,
    followers: broadcast::Sender<Arc<str>>,
    /// The name of each node in the last event about it.
    names: BTreeMap<NodeId, String>,
}

impl EventLog {
    pub(crate) fn new(me: NodeId) -> Self {
        Self { me, kept: VecDeque::new(), count: 0, followers: broadcast::channel(LAG).0, names: BTreeMap::new() }
    }

    /// Returns the name to use for a node in an event. By the time of a removal event the node's records are gone, so
    /// the cached name is used. It is then dropped, or the cache would grow with every node that ever joined.
    pub(crate) fn name(&mut self, node: NodeId, known: Option<String>) -> String {
        match known {
            Some(name) => {
                self.names.insert(node, name.clone());
                name
            }
            None => self.names.remove(&node).unwrap_or_else(|| node.to_string()),
        }
    }

    /// Logs an event, stores it, and sends it to followers.
    pub(crate) fn push(&mut self, event: &Event, node: Option<String>) {
        let row = EventRow::new(event, node);
        let about = row.replica.as_deref().or(row.service.as_deref()).unwrap_or_default();
        let kind = row.kind.as_str();
        let node = row.node.as_deref().unwrap_or_default();
        let text = row.text.as_str();
        match event.reason.level() {
            _ if is_hearsay(event, self.me) => tracing::debug!(target: "dunlin::event", kind, node, about, "{text}"),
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
        self.count += 1;
        let _nobody_follows = self.followers.send(line);
    }

    /// The number of events since the start.
    pub(crate) const fn count(&self) -> u64 {
        self.count
    }

    /// The stored events after the first `seen`, each with its number, oldest first.
    pub(crate) fn since(&self, seen: u64) -> impl Iterator<Item = (u64, &Arc<str>)> {
        (self.count - self.kept.len() as u64..).zip(&self.kept).skip_while(move |(number, _)| *number < seen)
    }

    /// Returns the stored events, and a receiver for new ones.
    pub(crate) fn follow(&self) -> (Vec<Arc<str>>, broadcast::Receiver<Arc<str>>) {
        (self.kept.iter().cloned().collect(), self.followers.subscribe())
    }
}

/// True if the event only repeats what this node has heard about another one. Every node has such events about every
/// other node, so a log with them would grow with the cluster.
fn is_hearsay(event: &Event, me: NodeId) -> bool {
    if let Some(member) = event.member()
        && matches!(member.reason, MemberReason::Silence | MemberReason::Refusal)
    {
        return false;
    }
    // Only the node that took the request and the node that runs the command have this event.
    let is_exec = matches!(event.reason, EventReason::Allocation(AllocationEvent::Exec { .. }));
    // A drain or a cordon is an operator's command, so their number does not grow with the cluster.
    let is_order = matches!(event.reason, EventReason::Desired(DesiredEvent::OrdersChanged { .. }));
    // The refused node cannot say why it is cut off.
    let is_refusal = matches!(event.reason, EventReason::Node(NodeEvent::TooOld { .. }));
    !is_exec && !is_order && !is_refusal && event.node.is_some_and(|node| node != me)
}

#[cfg(test)]
mod tests {
    use dunlin_core::contract::MemberEvent;
    use dunlin_gossip::contract::MemberState;

    use super::*;

    const ME: NodeId = NodeId([1; 16]);
    const OTHER: NodeId = NodeId([2; 16]);

    #[test]
    fn step_of_a_replica_is_hearsay_only_on_other_nodes() {
        assert!(is_hearsay(&Event::about_node(OTHER, AllocationEvent::Gone), ME));
        assert!(!is_hearsay(&Event::about_node(ME, AllocationEvent::Gone), ME));
    }

    #[test]
    fn lost_member_is_hearsay_unless_this_node_found_it() {
        let down = |reason| Event::about_node(OTHER, MemberEvent { state: MemberState::Down, reason });
        assert!(is_hearsay(&down(MemberReason::Gossip), ME));
        assert!(!is_hearsay(&down(MemberReason::Silence), ME));
    }

    #[test]
    fn removed_node_keeps_its_name_in_its_last_event() {
        let mut log = EventLog::new(ME);
        let node = NodeId([7; 16]);
        assert_eq!(log.name(node, None), node.to_string());
        assert_eq!(log.name(node, Some("n5".to_owned())), "n5");
        assert_eq!(log.name(node, None), "n5");
    }

    #[test]
    fn only_the_latest_events_are_kept() {
        let mut log = EventLog::new(ME);
        let (_, mut follower) = log.follow();
        for n in 0..KEPT + 5 {
            let event = Event::about_node(NodeId([7; 16]), NodeEvent::EntrySkipped { entry: format!("number {n}") });
            log.push(&event, None);
        }
        let (kept, _) = log.follow();
        assert_eq!(kept.len(), KEPT);
        assert!(kept[0].contains("number 5") && kept[KEPT - 1].contains("number 1004"));
        assert!(follower.try_recv().is_err(), "a lagging follower gets an error");
    }
}
