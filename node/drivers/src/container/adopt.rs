//! Finds the containers and files that earlier agents have left.

use std::collections::BTreeMap;
use std::sync::Arc;

use dunlin_core::contract::StartFailure;
use dunlin_gossip::model::AllocId;

use super::engine::{self, Engine};
use super::guard::Guards;
use crate::Shared;
use crate::blocking::blocking;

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
    // Containers that are not adopted now are removed once the engine answers. They may be running even without an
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
