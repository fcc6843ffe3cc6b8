//! Tells the core the facts about a container.

use std::sync::Arc;

use dunlin_core::contract::{ContainerFacts, DriverEvent, StartFailure, StartSpec};
use dunlin_gossip::model::AllocId;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::ContainerTask;

async fn send(events: &mpsc::Sender<DriverEvent>, alloc: AllocId, attempt: u32, facts: ContainerFacts) {
    if facts != ContainerFacts::default() {
        // Sending fails only while the agent is shutting down.
        let _ending = events.send(DriverEvent::Inspected { alloc, attempt, facts: Box::new(facts) }).await;
    }
}

impl ContainerTask {
    /// Reports on a container that is about to start.
    pub(super) async fn report_new(&self, id: &str, spec: &StartSpec) -> Result<(), StartFailure> {
        let facts = Box::pin(self.engine.inspect_new(id, spec)).await?;
        send(&self.events, self.alloc, spec.attempt, facts).await;
        Ok(())
    }

    /// Reports on a container that runs already, as soon as the engine answers. Dropping the result cancels that.
    pub(super) fn report_adopted(&self, attempt: u32, id: &str) -> JoinSet<()> {
        let engine = Arc::clone(&self.engine);
        let events = self.events.clone();
        let alloc = self.alloc;
        let id = id.to_owned();
        let mut task = JoinSet::new();
        task.spawn(async move { send(&events, alloc, attempt, engine.inspect_running(&id).await).await });
        task
    }
}
