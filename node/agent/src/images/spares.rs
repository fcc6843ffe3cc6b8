//! Fetches the images of replicas that this node may have to take over. [`dunlin_core::images::spares`] chooses them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dunlin_core::images::eviction::Pressure;
use dunlin_core::images::spares::Spares;
use dunlin_drivers::Drivers;
use tokio::time::{Instant, sleep};

use super::store::ImageStore;
use crate::run::call::LoopHandle;

/// The pause between two looks at the cluster. An image is fetched at the second look that wants it, so that it does
/// not compete with its rollout.
const LOOK_EVERY: Duration = Duration::from_secs(20);
/// The pause between two questions whether a pull has ended.
const POLL: Duration = Duration::from_secs(1);
/// The pause before a missing image is tried again. A registry may limit pulls, and an operator may have pruned it.
const RETRY_AFTER: Duration = Duration::from_secs(3_600);
/// The pause for an image that has filled the disk so far that it is evicted again.
const RETRY_TOO_LARGE: Duration = Duration::from_secs(7 * 24 * 3_600);
/// Eviction begins below 20% of free space. Fetching ends this much earlier.
const HEADROOM: u64 = 1 << 30;

/// Fetches spare images while they are within their budget, until the agent stops.
pub(super) async fn maintain(store: Arc<ImageStore>, drivers: Arc<Drivers>) {
    let handle = &store.handle;
    let budget = store.spare_budget;
    if budget == 0 {
        return;
    }
    // The earliest time of the next fetch, for each wanted image.
    let mut due: BTreeMap<String, Instant> = BTreeMap::new();
    loop {
        sleep(LOOK_EVERY).await;
        let Ok(Spares { unused, wanted }) = handle.read(|node| Spares::new(node.view())).await else { return };
        store.fetched_spares.lock().retain(|image| unused.contains(image));
        due.retain(|image, _| wanted.contains(image));
        // An image that stays for a rollback is no spare.
        let mut spares = store.fetched_spares.lock().clone();
        spares.extend(wanted.iter().cloned());
        let mut sizes = None;
        for image in wanted {
            let now = Instant::now();
            if *due.entry(image.clone()).or_insert(now + LOOK_EVERY) > now {
                continue;
            }
            if sizes.is_none() {
                sizes = drivers.measure_images(&spares).await;
            }
            let Some(present) = &sizes else { break };
            due.insert(image.clone(), now + RETRY_AFTER);
            if present.contains_key(&image) {
                continue;
            }
            let has_room = drivers.measure_engine_pressure(HEADROOM).await == Pressure::None;
            if has_room && present.values().sum::<u64>() < budget {
                fetch(handle, &drivers, &image).await;
                store.fetched_spares.lock().insert(image.clone());
                sizes = None;
                if drivers.measure_engine_pressure(0).await > Pressure::None {
                    due.insert(image, now + RETRY_TOO_LARGE);
                }
            } else {
                tracing::info!(image, "no room for a spare image: see --spare-images, and the free space of the disk");
            }
        }
    }
}

/// Returns once the image is here, has failed, or is no longer wanted.
async fn fetch(handle: &LoopHandle, drivers: &Drivers, image: &str) {
    let images = BTreeMap::from([(image.to_owned(), true)]);
    let is_wanted = |spares: Spares| spares.wanted.iter().any(|wanted| wanted == image);
    while handle.read(|node| Spares::new(node.view())).await.is_ok_and(is_wanted) {
        match drivers.fetch_images(&images).await {
            Ok(true) => return tracing::info!(image, "fetched an image, to be ready for a replica of another node"),
            Ok(false) => sleep(POLL).await,
            Err(why) => return tracing::warn!(%why, "a replica of another node would have to wait for its image here"),
        }
    }
}
