//! The free space of the engine's disk.

use dunlin_core::images::eviction::Pressure;
use dunlin_images::Space;

use crate::Drivers;
use crate::container::calls::call;

impl Drivers {
    /// The folders of the engine's images and volumes.
    pub async fn find_engine_folders(&self) -> Vec<std::path::PathBuf> {
        self.shared.engine.describe().await.map(|found| found.list_folders()).unwrap_or_default()
    }

    /// The size of the files that an allocation's container has written outside of its mounts. The engine counts them.
    pub async fn measure_written_files(&self, alloc: dunlin_gossip::model::AllocId) -> Option<u64> {
        let engine = &self.shared.engine;
        let docker = engine.client().ok()?;
        let id = engine.list(Some(alloc)).await.ok()?.pop()?.id;
        let options = bollard::query_parameters::InspectContainerOptions { size: true };
        let found = call(docker.inspect_container(&id, Some(options))).await.ok()?;
        u64::try_from(found.size_rw?).ok()
    }

    /// The space on the disk of the engine's images. None if the agent cannot see it.
    pub async fn measure_engine_space(&self) -> Option<Space> {
        let folder = self.shared.engine.describe().await.ok()?.image_dir.clone()?;
        tokio::task::spawn_blocking(move || Space::measure(&folder)).await.ok()?.ok()
    }

    /// The pressure on the disk of the engine's images once `bytes` more are written. None if the agent cannot see it.
    pub async fn measure_engine_pressure(&self, bytes: u64) -> Pressure {
        let space = self.measure_engine_space().await;
        space.map_or(Pressure::None, |space| Pressure::of(space.free.saturating_sub(bytes), space.total))
    }
}
