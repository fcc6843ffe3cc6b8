//! Finds the containers and files that earlier agents have left.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_core::contract::{DriverEvent, StartFailure};
use dunlin_gossip::model::AllocId;
use futures_util::{StreamExt as _, stream};

use super::engine::{self, Engine};
use super::guard::Guards;
use crate::blocking::blocking;
use crate::{MAX_ADOPTING, Shared};

/// How often to try listing containers while the engine is available.
const ADOPT_TRIES: u32 = 3;

/// Returns the last container of each allocation. If the engine is present but lists nothing by `until`, those that ran
/// when the last agent exited count as running. If it is down, only those whose process is seen do. Without a list,
/// all leased containers are killed.
pub(crate) async fn find_containers(
    engine: &Engine,
    guards: &Guards,
    until: tokio::time::Instant,
) -> Vec<engine::ContainerInfo> {
    let listed = async {
        while engine.is_silent() {
            engine.ping(engine::PING_TIMEOUT).await;
        }
        for _ in 0..ADOPT_TRIES {
            match engine.list(None).await {
                Ok(found) => return Ok(found),
                Err(StartFailure::NoDriver) => break,
                Err(failure) => tracing::warn!(?failure, "cannot list the containers of an earlier agent"),
            }
        }
        Err(engine.client().is_ok())
    };
    let is_there = match tokio::time::timeout_at(until, listed).await {
        Ok(Ok(found)) => {
            // The list is sorted by allocation and attempt, so the last attempt wins.
            let last: BTreeMap<AllocId, engine::ContainerInfo> =
                found.into_iter().map(|found| (found.alloc, found)).collect();
            return last.into_values().collect();
        }
        Ok(Err(is_there)) => is_there,
        Err(_) => true,
    };
    // Containers that are not adopted now are stopped once the engine answers. They may be running even without an
    // engine, but the core considers them gone and another node may start them at once. So kill the leased ones.
    guards.kill_all().await;
    if is_there {
        tracing::warn!("the container engine does not list its containers: those that ran before count as running");
        return engine.load_running().await;
    }
    let mut survivors = Vec::new();
    for found in engine.load_running().await {
        if engine.load_main_process(found.alloc).await.is_some_and(|process| process.is_running_in(&found.id)) {
            survivors.push(found);
        }
    }
    survivors
}

impl Shared {
    /// Stops the containers that no task watches, and reports those of unknown allocations: adoption has missed them, or
    /// their removal has failed. A task is registered before its container is created, so no new one is among them.
    pub(crate) async fn sweep_containers(&self) {
        let engine = &self.engine;
        let runs = engine.dirs.list_runs();
        let mut found = match engine.list_created_by(None).await {
            Ok(found) => found,
            Err(failure) => return tracing::warn!(?failure, "cannot list containers to find unclaimed ones"),
        };
        for run in runs.iter().filter(|run| found.iter().all(|found| found.id != run.container)) {
            engine.set_run(&run.container, None).await;
        }
        engine.review_faults(&found).await;
        engine.review_set_aside().await;
        found.retain(|found| found.expires.is_none());
        engine.remove_revived(&found).await;

        found.retain(|found| !self.table.lock().is_active_container(found.alloc));
        stream::iter(found).for_each_concurrent(MAX_ADOPTING, |found| self.settle_unwatched(found)).await;
    }

    async fn settle_unwatched(&self, found: engine::ContainerInfo) {
        // A later claim may have started the container since the list was made.
        let holder = self.engine.dirs.find_run(&found.id).map_or(found.alloc, |run| run.alloc);
        if holder != found.alloc || !self.engine.stop(&found).await {
            return;
        }
        if found.state == engine::State::Running {
            tracing::warn!(alloc = %found.alloc, "stopped an unclaimed container");
        }
        if self.table.lock().kind(found.alloc).is_none() {
            self.emit(DriverEvent::FoundUnknown(found.alloc)).await;
        }
    }

    /// Deletes the configs and secrets of allocations that have neither a task nor a container. The core cannot ask for
    /// that if a claim ended just before a crash, and no agent adopted its container.
    pub(crate) async fn forget_abandoned(self: &Arc<Self>) {
        let shared = Arc::clone(self);
        let find = move || {
            let dirs = &shared.engine.dirs;
            let unknown = dirs.allocs().filter(|alloc| shared.table.lock().kind(*alloc).is_none());
            Ok(unknown.filter(|alloc| dirs.has_container_files(*alloc)).collect::<Vec<_>>())
        };
        for alloc in blocking(find).await.unwrap_or_default() {
            if !self.engine.lacks_containers(alloc).await {
                continue;
            }
            let new = self.table.lock().forget_unknown_container(alloc);
            if let Some(task) = new {
                tracing::info!(%alloc, "deletes the configs and secrets of a container that is gone");
                self.spawn_task(task);
            }
        }
    }
}
