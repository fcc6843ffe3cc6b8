//! Reads the engine's description of itself from `GET /info`.
//!
//! The answer is read field by field, because the client library rejects all of it for one value that it does not know.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use bollard::errors::Error;
use dunlin_core::engines::Limit;
use hyper::Method;
use serde_json::Value;
use tokio::sync::Mutex;
use tokio::time::Instant;

use super::routes::RegistrySettings;
use super::{Engine, containerd};
use crate::container::calls::call;

/// How long a description is reused. Podman needs seconds for one, and Docker reloads some settings without a restart.
const FRESH_FOR: Duration = Duration::from_secs(30);

/// The facts about an engine that dunlin acts on.
#[derive(Debug)]
pub(crate) struct Description {
    /// The folder of the engine's data, if it names one.
    pub(crate) root_dir: Option<String>,
    /// The folder of its images, and of the files that containers write outside of their mounts.
    pub(super) image_dir: Option<PathBuf>,
    /// The limits that it discards, because the kernel lacks their controller.
    pub(super) unenforced: Vec<Limit>,
    /// The log driver of containers that name none.
    pub(crate) log_driver: Option<String>,
    pub(super) registries: Arc<RegistrySettings>,
}

impl Description {
    /// The folders in which the engine needs room.
    pub(crate) fn list_folders(&self) -> Vec<PathBuf> {
        let mut folders: Vec<PathBuf> = self.root_dir.iter().map(PathBuf::from).chain(self.image_dir.clone()).collect();
        folders.dedup();
        folders
    }

    pub(super) async fn read(info: &Value) -> Self {
        let root_dir = info["DockerRootDir"].as_str();
        let image_dir = containerd::find_root(info).await.or_else(|| root_dir.map(PathBuf::from));
        let limits = [(Limit::Memory, "MemoryLimit"), (Limit::Cpu, "CpuCfsQuota")];
        Self {
            root_dir: root_dir.map(str::to_owned),
            image_dir,
            unenforced: limits.into_iter().filter(|(_, key)| info[key] == false).map(|(limit, _)| limit).collect(),
            log_driver: info["LoggingDriver"].as_str().filter(|name| !name.is_empty()).map(str::to_owned),
            registries: Arc::new(RegistrySettings::read(info)),
        }
    }
}

/// The last description and its time. The lock is held during a request, so that concurrent callers share one.
pub(super) type LastDescription = Mutex<Option<(Instant, Arc<Description>)>>;

impl Engine {
    /// Makes the next [`Self::describe`] ask the engine. A request that is under way gets a new answer anyway.
    pub(super) fn forget_description(&self) {
        if let Ok(mut last) = self.description.try_lock() {
            *last = None;
        }
    }

    /// Describes the engine.
    pub(crate) async fn describe(&self) -> Result<Arc<Description>, Error> {
        self.describe_newer_than(FRESH_FOR).await
    }

    /// Describes the engine as it was at most `max_age` ago.
    pub(crate) async fn describe_newer_than(&self, max_age: Duration) -> Result<Arc<Description>, Error> {
        let docker = self.client().map_err(|_| Error::SocketNotFoundError(self.host.clone()))?;
        let mut last = self.description.lock().await;
        if let Some((_, description)) = last.as_ref().filter(|(at, _)| at.elapsed() < max_age) {
            return Ok(Arc::clone(description));
        }
        let info = call(self.request(&docker, Method::GET, "info", String::new())).await?;
        let description = Arc::new(Description::read(&info).await);
        *last = Some((Instant::now(), Arc::clone(&description)));
        Ok(description)
    }
}
