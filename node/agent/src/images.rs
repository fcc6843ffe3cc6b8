//! Maintains the images of a node, and cancels the pulls that no service needs.
//!
//! The modules below are the node's image store and its cache of registries (`docs/src/design/images.md`).

mod cache;
mod copies;
mod eviction;
mod fetch;
pub(crate) mod peers;
mod registry;
mod source;
mod spares;
mod store;

use std::sync::Arc;
use std::time::Duration;

use dunlin_core::images::eviction::Need;
use dunlin_drivers::Drivers;
pub(crate) use peers::{Request, SURVEY_TIMEOUT};
pub(crate) use store::{ImageStore, current, parse_digest, read_pieces};
use tokio::time::sleep;

use crate::run::call::LoopHandle;

/// How often a node that is pulling images checks whether a service still needs them.
const CANCEL_EVERY: Duration = Duration::from_secs(2);

/// Maintains the images of the engine and of the store and logs the engine's warnings, until the agent stops.
pub(crate) async fn maintain(handle: LoopHandle, store: Arc<ImageStore>, drivers: Arc<Drivers>) {
    tokio::join!(
        cache::maintain(Arc::clone(&store)),
        copies::maintain(Arc::clone(&store), drivers.faults().clone()),
        spares::maintain(Arc::clone(&store), Arc::clone(&drivers)),
        eviction::maintain(store, Arc::clone(&drivers)),
        crate::engines::log_warnings(handle.clone(), Arc::clone(&drivers)),
        cancel_unneeded_pulls(handle, drivers),
    );
}

/// Cancels the pulls of images that no service runs or is to run, such as those of a removed stack.
async fn cancel_unneeded_pulls(handle: LoopHandle, drivers: Arc<Drivers>) {
    loop {
        sleep(CANCEL_EVERY).await;
        let needed = async {
            let needs = handle.image_needs().await.ok()?;
            Some(needs.into_iter().filter(|(_, need)| *need == Need::Current).map(|(image, _)| image).collect())
        };
        drivers.cancel_pulls(needed).await;
    }
}
