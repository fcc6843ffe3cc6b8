//! Finds the containers that earlier agents have left.

use std::collections::BTreeMap;

use dunlin_core::contract::StartFailure;
use dunlin_gossip::model::AllocId;

use super::engine::{self, Engine};
use super::guard::Guards;

/// How often an engine that answers is asked for what earlier agents left.
const ADOPT_TRIES: u32 = 3;

/// The last container of each allocation. If the engine is there and does not say by then, those that ran when the last
/// agent ended count as running, and nothing runs under a lease any more.
pub(in crate::driver) async fn find_containers(
    engine: &Engine,
    guards: &Guards,
    until: tokio::time::Instant,
) -> Vec<engine::Found> {
    let listed = async {
        while engine.is_silent() {
            engine.look(engine::PING).await;
        }
        for _ in 0..ADOPT_TRIES {
            match engine.list(None).await {
                Ok(found) => return Ok(found),
                Err(StartFailure::NoDriver) => break,
                Err(failure) => tracing::warn!(?failure, "the containers of an earlier agent are not told"),
            }
        }
        Err(engine.client().is_ok())
    };
    let is_there = match tokio::time::timeout_at(until, listed).await {
        Ok(Ok(found)) => {
            // By allocation and attempt: the last one stays.
            let last: BTreeMap<AllocId, engine::Found> = found.into_iter().map(|found| (found.alloc, found)).collect();
            return last.into_values().collect();
        }
        Ok(Err(is_there)) => is_there,
        Err(_) => true,
    };
    // What is not adopted now is nobody's, and removed once the engine answers. Containers outlive engines: the core
    // will hold these for gone, and another node may start them at once.
    guards.end_all().await;
    if !is_there {
        return Vec::new();
    }
    tracing::warn!("the container engine does not list its containers: those that ran before count as running");
    engine.load_running().await
}
