//! The handle through which the drivers and the agent's subsystems raise and clear lasting faults.
//!
//! [`FaultList`] has the rules. The agent publishes the result, and `dunlin problems` shows it on every node.

use std::fmt::Display;
use std::sync::Arc;

use dunlin_core::faults::FaultList;
use dunlin_gossip::model::{AgentFault, FaultKind};
use dunlin_host::clock;
use parking_lot::Mutex;
use tokio::sync::Notify;

use crate::container::engine::{ContainerInfo, Engine, State};

/// The faults of one agent. Clones share them, and no call waits, so any thread may use it.
#[derive(Clone, Debug, Default)]
pub struct Faults {
    list: Arc<Mutex<FaultList>>,
    changed: Arc<Notify>,
}

impl Faults {
    fn change(&self, change: impl FnOnce(&mut FaultList) -> bool) {
        if change(&mut self.list.lock()) {
            self.changed.notify_one();
        }
    }

    /// Continues with the faults of the previous agent. Each ends after ten minutes, unless it is raised again.
    pub fn resume(&self, published: Vec<AgentFault>) {
        self.list.lock().resume(published, clock::now());
    }

    /// Reports that a fault is present. It stays until it is cleared; only a duplicate node expires by itself.
    pub fn raise(&self, kind: FaultKind, subject: &str, detail: impl Display) {
        self.change(|list| list.raise(kind, subject, &detail.to_string(), clock::now(), clock::wall()));
    }

    /// Reports that a fault is absent.
    pub fn clear(&self, kind: FaultKind, subject: &str) {
        self.change(|list| list.clear(kind, subject));
    }

    /// Raises a fault if there is an error, and clears it otherwise.
    pub fn record(&self, kind: FaultKind, subject: &str, error: Option<impl Display>) {
        match error {
            Some(error) => self.raise(kind, subject, error),
            None => self.clear(kind, subject),
        }
    }

    /// Clears the faults of a kind whose subjects `is_kept` refuses.
    pub fn retain(&self, kind: FaultKind, is_kept: impl Fn(&str) -> bool) {
        self.change(|list| list.retain(kind, is_kept));
    }

    /// Makes these subjects, each with its detail, the only faults of a kind.
    pub fn replace(&self, kind: FaultKind, found: &[(impl AsRef<str>, impl Display)]) {
        self.retain(kind, |subject| found.iter().any(|(other, _)| other.as_ref() == subject));
        for (subject, detail) in found {
            self.raise(kind, subject.as_ref(), detail);
        }
    }

    /// The subjects of all faults of a kind, even of those that have just begun.
    pub(crate) fn list_subjects(&self, kind: FaultKind) -> Vec<String> {
        self.list.lock().list_subjects(kind)
    }

    /// The faults that have lasted long enough to be published.
    #[must_use]
    pub fn list_lasting(&self) -> Vec<AgentFault> {
        self.list.lock().list_lasting(clock::now())
    }

    /// Waits until a fault is raised or cleared. Only one task may wait.
    pub async fn wait_for_change(&self) {
        self.changed.notified().await;
    }
}

impl Engine {
    /// Clears the faults of containers that are gone, and retries the failed steps that nothing else would repeat.
    pub(crate) async fn review_faults(&self, containers: &[ContainerInfo]) {
        let find = |id: &str| containers.iter().find(|container| container.id == id);
        self.faults.retain(FaultKind::CONTAINER_STAYS, |id| find(id).is_some());
        self.faults.retain(FaultKind::CONTAINER_CUT_OFF, |id| find(id).is_some_and(|it| it.state == State::Running));

        for id in self.faults.list_subjects(FaultKind::CONTAINER_CUT_OFF) {
            self.restore_routes(&id).await;
        }
        self.retry_faulty_networks().await;
        if !self.faults.list_subjects(FaultKind::VOLUME_UNPROTECTED).is_empty() {
            self.implicit.request_cleanup();
        }
    }
}
