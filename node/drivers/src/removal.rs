//! Removes all workloads of a node whose agent has stopped for good, and lists or removes the volumes that stay.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fs, io};

use bollard::query_parameters::ListVolumesOptions;
use dunlin_core::lease::terms::{HELD, KILL};
use dunlin_gossip::id::{ClusterId, NodeId};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep};

use crate::container::calls::call;
use crate::container::engine::{self, Engine};
use crate::container::offers::ENGINE_STAGING;
use crate::files::AllocDirs;
pub use crate::files::directories::REPLICAS;
use crate::process::link::try_lock;
use crate::resolvers::Resolvers;
use crate::{PublishOn, cgroup, quit};

/// The pause between two checks whether a keeper has exited.
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// How long the removal of containers is retried. On a busy host, a call can time out and take effect later.
const RETRY_TIMEOUT: Duration = Duration::from_secs(60);

/// The result of [`remove_workloads`].
#[derive(Debug, Default)]
pub struct Remains {
    /// The processes and containers that are still there.
    pub workloads: Vec<String>,
    /// True if the node has had containers, and their engine does not answer.
    pub is_engine_missing: bool,
}

/// Stops processes and containers with their grace periods. Then removes the containers, the control groups, the
/// retention tags of images, and the unnamed volumes and shipped files that no container has written to.
pub async fn remove_workloads(data: &Path, cluster: ClusterId, node: NodeId) -> io::Result<Remains> {
    let dirs = AllocDirs::new(data, cluster, node)?;
    let processes = dirs.scan();
    let has_containers = dirs.allocs().any(|alloc| dirs.is_known(alloc) && dirs.find(alloc).is_none());
    let engine = open_engine(&dirs, cluster, node);

    let (mut workloads, containers) =
        tokio::join!(quit::stop_all(&dirs, "dunlin is being uninstalled"), remove_containers(&engine));
    let is_engine_missing = has_containers && containers.is_none();
    workloads.extend(containers.into_iter().flatten());
    if workloads.is_empty() && !is_engine_missing {
        let keepers = processes.iter().map(|process| dirs.attempt(process.alloc, process.attempt));
        let guards = fs::read_dir(data.join("guards")).into_iter().flatten().flatten().map(|entry| entry.path());
        join_all(keepers.chain(guards).map(wait_for_keeper)).await;
        // A keeper removes its groups, unless it was killed.
        for process in &processes {
            cgroup::remove(&process.spec.cgroups);
        }
        dirs.allocs().collect::<Vec<_>>().into_iter().try_for_each(|alloc| dirs.forget(alloc))?;
        engine.sweep_mirror().await;
    }
    Ok(Remains { workloads, is_engine_missing })
}

fn open_engine(dirs: &AllocDirs, cluster: ClusterId, node: NodeId) -> Engine {
    // No container starts here, so the resolvers and their zone are never used.
    let resolvers = Arc::new(Resolvers::new("invalid"));
    let host = engine::host_from_environment();
    Engine::new(cluster, node, host, Vec::new(), resolvers, dirs.clone(), PublishOn::default())
}

/// Stops the processes that a removed node has left, and deletes the containers and files that hold their secrets.
/// Returns the processes that did not stop. Logs, working directories, the holders of volumes and the containers with
/// files of their own stay.
pub async fn delete_workload_files(data: &Path, cluster: ClusterId, node: NodeId) -> io::Result<Vec<String>> {
    let dirs = AllocDirs::new(data, cluster, node)?;
    let running = quit::stop_all(&dirs, "its node was removed").await;
    if running.is_empty() {
        let engine = open_engine(&dirs, cluster, node);
        if engine.ping(engine::PING_TIMEOUT).await {
            engine.remove_without_own_files().await;
            engine.clean_up_volumes().await;
        }
        dirs.allocs().collect::<Vec<_>>().into_iter().try_for_each(|alloc| dirs.delete_files(alloc))?;
        engine.sweep_mirror().await;
    }
    Ok(running)
}

/// The data in a host's engine.
#[derive(Debug, Default)]
pub struct EngineData {
    /// Its volumes, with their folders.
    pub volumes: BTreeMap<String, PathBuf>,
    /// The volumes that Docker Compose has created.
    pub from_compose: BTreeSet<String>,
    /// The folder with the copies of other nodes' volumes, if it has any.
    pub copies: Option<PathBuf>,
}

/// Lists the data in the engine. Returns `None` if that does not answer.
pub async fn list_engine_data(data: &Path, cluster: ClusterId, node: NodeId) -> io::Result<Option<EngineData>> {
    let engine = open_engine(&AllocDirs::new(data, cluster, node)?, cluster, node);
    if !engine.ping(engine::PING_TIMEOUT).await {
        return Ok(None);
    }
    let Ok(docker) = engine.client() else { return Ok(None) };
    let listing = call(docker.list_volumes(None::<ListVolumesOptions>));
    let (Ok(listed), Ok(info)) = tokio::join!(listing, call(docker.info())) else { return Ok(None) };

    let volumes = listed.volumes.unwrap_or_default();
    let from_compose = volumes.iter().filter(|volume| volume.labels.contains_key("com.docker.compose.project"));
    let copies = info.docker_root_dir.map(|root| Path::new(&root).join(ENGINE_STAGING));
    Ok(Some(EngineData {
        volumes: volumes.iter().map(|volume| (volume.name.clone(), PathBuf::from(&volume.mountpoint))).collect(),
        from_compose: from_compose.map(|volume| volume.name.clone()).collect(),
        copies: copies.filter(|folder| fs::read_dir(folder).is_ok_and(|mut entries| entries.next().is_some())),
    }))
}

/// Removes a volume with its data.
///
/// # Errors
/// The engine refuses, for example because a container mounts the volume.
pub async fn remove_volume(data: &Path, cluster: ClusterId, node: NodeId, name: &str) -> io::Result<()> {
    let engine = open_engine(&AllocDirs::new(data, cluster, node)?, cluster, node);
    // The removal reports an engine that does not answer.
    engine.ping(engine::PING_TIMEOUT).await;
    engine.remove_volume(name).await.map_err(io::Error::other)
}

/// Returns the containers that the engine has not removed, or none if the engine does not answer.
async fn remove_containers(engine: &Engine) -> Option<Vec<String>> {
    if !engine.ping(engine::PING_TIMEOUT).await {
        return None;
    }
    let mut containers = engine.list_created_by(None).await.ok()?;
    // The retries start to count after the first round, which includes the grace periods.
    let mut deadline = None;
    while !containers.is_empty() && deadline.is_none_or(|deadline| Instant::now() < deadline) {
        join_all(containers.iter().map(|container| engine.stop_and_remove(container))).await;
        deadline.get_or_insert_with(|| Instant::now() + RETRY_TIMEOUT);
        sleep(engine::RETRY_PAUSE).await;
        containers = engine.list_created_by(None).await.ok()?;
    }
    engine.implicit.protect(BTreeSet::new());
    engine.clean_up_volumes().await;
    engine.remove_holder_image().await;
    engine.remove_retention_tags().await;
    Some(containers.iter().map(|container| format!("container {:.12}", container.id)).collect())
}

/// Waits until no keeper or guard holds this directory. A guard exits when its lease expires.
async fn wait_for_keeper(dir: PathBuf) {
    let deadline = Instant::now() + HELD + KILL;
    while matches!(try_lock(&dir), Ok(None)) && Instant::now() < deadline {
        sleep(POLL_INTERVAL).await;
    }
}
