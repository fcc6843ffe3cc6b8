//! The warnings with which the engine creates a container, such as that it has discarded a limit.

use std::collections::BTreeSet;

use dunlin_core::contract::NodeEvent;
use dunlin_gossip::model::ServiceKey;
use tokio::sync::{Mutex, mpsc};

use crate::Drivers;

/// The most warnings that wait to be logged, and the most that are remembered.
const MAX_WARNINGS: usize = 1_024;
/// The most characters of an engine's or a registry's text that a warning repeats.
const MAX_FOREIGN_TEXT: usize = 240;

/// Passes each warning on once for each service, however often its containers are created.
#[derive(Debug)]
pub(super) struct Warnings {
    seen: parking_lot::Mutex<BTreeSet<(ServiceKey, String)>>,
    sender: mpsc::Sender<NodeEvent>,
    receiver: Mutex<mpsc::Receiver<NodeEvent>>,
}

impl Warnings {
    pub(super) fn new() -> Self {
        let (sender, receiver) = mpsc::channel(MAX_WARNINGS);
        Self { seen: parking_lot::Mutex::default(), sender, receiver: Mutex::new(receiver) }
    }

    pub(super) fn record(&self, service: &ServiceKey, warnings: &[String]) {
        let mut seen = self.seen.lock();
        if seen.len() >= MAX_WARNINGS {
            seen.clear();
        }
        for text in warnings.iter().map(|text| one_line(text)).filter(|text| !text.is_empty()) {
            if seen.insert((service.clone(), text.clone())) {
                self.send(NodeEvent::EngineWarning { service: service.to_string(), text });
            }
        }
    }

    pub(super) fn send(&self, event: NodeEvent) {
        let _full = self.sender.try_send(event);
    }

    async fn next(&self) -> NodeEvent {
        match self.receiver.lock().await.recv().await {
            Some(event) => event,
            // The channel never closes, since the sender lives as long as the receiver.
            None => std::future::pending().await,
        }
    }
}

/// Makes the text of an engine or a registry fit for a message: one short line, without control characters.
pub(super) fn one_line(text: &str) -> String {
    let words: Vec<&str> =
        text.split(|c: char| c.is_whitespace() || c.is_control()).filter(|w| !w.is_empty()).collect();
    words.join(" ").chars().take(MAX_FOREIGN_TEXT).collect()
}

impl Drivers {
    /// Waits for the next warning of the engine.
    pub async fn next_engine_warning(&self) -> NodeEvent {
        self.shared.engine.warnings.next().await
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{ServiceName, StackName};
    use futures_util::FutureExt as _;

    use super::*;

    #[tokio::test]
    async fn warning_is_passed_on_once_for_a_service() {
        let warnings = Warnings::new();
        let service = ServiceKey { stack: StackName::new("s").unwrap(), service: ServiceName::new("web").unwrap() };
        for _ in 0..2 {
            warnings.record(&service, &["Limitation discarded.".to_owned()]);
        }
        assert_eq!(warnings.next().await.to_string(), "the container engine warns about s/web: Limitation discarded.");
        assert!(warnings.next().now_or_never().is_none());
    }
}
