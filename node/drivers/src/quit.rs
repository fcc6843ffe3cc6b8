//! Stops all workloads that were started from one data directory, once it has turned out to belong to a duplicate node.
//! No agent supervises them any more, and the other agent runs the same ones. A host shutdown stops its processes in
//! the same way ([`stop_processes`]).
//!
//! This module never touches the other agent's workloads, which may be on the same host with the same node and
//! allocation ids. A keeper is ours if it holds the lock in our directory. A container is ours if its label names our
//! data directory, unless the other agent is on this host: then that agent has adopted the containers.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::id::{ClusterId, NodeId};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use crate::PublishOn;
use crate::container::engine::{self, Engine, State};
use crate::files::{AllocDirs, ProcessAttempt};
use crate::keeper::proto::{Reply, Request};
use crate::keeper::record::KeepSpec;
use crate::process::link::{Link, try_lock};
use crate::resolvers::Resolvers;

/// How long to retry connecting to a live keeper, which may not be listening yet.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause between connection attempts.
const RETRY: Duration = Duration::from_millis(20);
/// How long after its grace period a killed workload has to exit.
const MARGIN: Duration = Duration::from_secs(5);
/// The wait for a container after SIGTERM, and again after SIGKILL. A guess: only the core knew its grace period.
const GRACE: Duration = Duration::from_secs(30);

/// Stops all workloads, and returns once each has exited or has survived SIGKILL. `other` is the other agent's address,
/// if that is known.
pub async fn stop_workloads(
    data: &Path,
    cluster: ClusterId,
    node: NodeId,
    resolvers: Arc<Resolvers>,
    other: Option<IpAddr>,
) {
    let dirs = match open_dirs(data, cluster, node) {
        Ok(dirs) => dirs,
        Err(error) => {
            tracing::error!(%error, "cannot stop the workloads of this data directory");
            return;
        }
    };
    let host = engine::host_from_environment();
    let engine = Engine::new(cluster, node, host, Vec::new(), resolvers, dirs.clone(), PublishOn::default());
    tokio::join!(stop_all(&dirs, "this is a duplicate node"), stop_containers(&engine, other));
}

/// Stops all processes that agents started from this data directory. Returns the replicas that did not stop.
pub async fn stop_processes(data: &Path, cluster: ClusterId, node: NodeId) -> io::Result<Vec<String>> {
    Ok(stop_all(&AllocDirs::new(data, cluster, node)?, "the host is shutting down").await)
}

/// Stops all processes at once, each with its own signal and grace period. Returns the replicas that did not stop.
pub(crate) async fn stop_all(dirs: &AllocDirs, why: &str) -> Vec<String> {
    let stop = async |ProcessAttempt { alloc, attempt, spec }| {
        let has_stopped = stop_process(dirs.attempt(alloc, attempt), &spec, why).await;
        (!has_stopped).then_some(spec.replica)
    };
    join_all(dirs.scan().into_iter().map(stop)).await.into_iter().flatten().collect()
}

fn open_dirs(data: &Path, cluster: ClusterId, node: NodeId) -> io::Result<AllocDirs> {
    if data.join("allocs").is_symlink() {
        return Err(io::Error::other("`allocs` is a symbolic link and may lead to the other agent's workloads"));
    }
    AllocDirs::new(data, cluster, node)
}

/// Stops one process. Returns true if it has exited.
async fn stop_process(dir: PathBuf, spec: &KeepSpec, why: &str) -> bool {
    let Some(mut keeper) = connect_keeper(&dir).await else { return !matches!(try_lock(&dir), Ok(None)) };
    tracing::warn!(replica = spec.replica, "stopping the replica, because {why}");
    let ended = async {
        // If the request cannot be sent, the keeper is already exiting.
        if keeper.send(Request::Stop { signal: spec.stop_signal, grace_ms: spec.stop_grace_ms }).await.is_ok() {
            while !matches!(keeper.next().await, None | Some(Reply::Exited(_) | Reply::Failed(_))) {}
        }
    };
    let time_limit = Duration::from_millis(spec.stop_grace_ms).saturating_add(MARGIN);
    let has_ended = timeout(time_limit, ended).await.is_ok();
    if !has_ended {
        tracing::error!(replica = spec.replica, dir = %dir.display(), "the replica has not exited after SIGKILL");
    }
    has_ended
}

/// Connects to this directory's keeper. A copied directory has none: its lock and socket are not the original's.
async fn connect_keeper(dir: &Path) -> Option<Link> {
    let until = Instant::now() + CONNECT_TIMEOUT;
    while let Ok(None) = try_lock(dir) {
        match Link::connect(dir).await {
            Ok(keeper) => return Some(keeper),
            Err(error) if Instant::now() >= until => {
                tracing::error!(dir = %dir.display(), %error, "unresponsive keeper; its workload keeps running");
                return None;
            }
            Err(_) => sleep(RETRY).await,
        }
    }
    None
}

async fn stop_containers(engine: &Engine, other: Option<IpAddr>) {
    if other.is_some_and(dunlin_host::has_address) || !engine.ping(engine::PING_TIMEOUT).await {
        return;
    }
    match engine.list(None).await {
        Ok(found) => {
            let running = found.iter().filter(|found| found.state == State::Running);
            join_all(running.map(|found| stop_container(engine, found))).await;
        }
        Err(failure) => tracing::error!(?failure, "cannot list this node's containers, so they keep running"),
    }
}

async fn stop_container(engine: &Engine, engine::ContainerInfo { id, data, .. }: &engine::ContainerInfo) {
    if data != engine.dirs.data() {
        tracing::warn!(container = id, "left running: created by an older release or from another data directory");
        return;
    }
    tracing::warn!(container = id, "stopping the container, because this is a duplicate node");
    for signal in ["SIGTERM", "SIGKILL"] {
        if engine.signal(id, signal).await && timeout(GRACE, engine.wait_for_exit(id)).await.is_ok() {
            return;
        }
    }
    tracing::error!(container = id, "the container has not exited after SIGKILL");
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::os::unix::fs::symlink;

    use tokio::net::UnixListener;

    use super::*;
    use crate::keeper::record::CONTROL;

    #[tokio::test]
    async fn copied_directory_has_no_keeper() {
        let [original, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let _lock = try_lock(original.path()).unwrap().expect("the lock is free");
        let _keeper = UnixListener::bind(original.path().join(CONTROL)).unwrap();
        // `cp -a` leaves an unlocked file and a socket without a listener.
        drop(try_lock(copy.path()).unwrap());
        drop(UnixListener::bind(copy.path().join(CONTROL)).unwrap());
        assert!(connect_keeper(original.path()).await.is_some());
        assert!(connect_keeper(copy.path()).await.is_none());
    }

    #[test]
    fn symlinked_allocs_directory_is_rejected() {
        let [original, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let dirs = |data: &Path| open_dirs(data, ClusterId([1; 16]), NodeId([2; 16]));
        assert!(dirs(original.path()).is_ok());
        symlink(original.path().join("allocs"), copy.path().join("allocs")).unwrap();
        assert!(dirs(copy.path()).is_err());
    }

    #[tokio::test]
    async fn containers_stay_if_duplicate_node_is_on_same_host() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = ClusterId([1; 16]);
        let node = NodeId([2; 16]);
        let socket = dir.path().join("docker.sock");
        let docker = UnixListener::bind(&socket).unwrap();
        let resolvers = Arc::new(Resolvers::new("dunlin.internal"));
        let dirs = AllocDirs::new(dir.path(), cluster, node).unwrap();
        let engine = Engine::new(
            cluster,
            node,
            format!("unix://{}", socket.display()),
            Vec::new(),
            resolvers,
            dirs,
            Default::default(),
        );
        stop_containers(&engine, Some(Ipv4Addr::LOCALHOST.into())).await;
        assert!(timeout(RETRY, docker.accept()).await.is_err(), "the engine is not contacted");
    }
}
