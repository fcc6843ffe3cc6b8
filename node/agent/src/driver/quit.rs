//! The end of all that agents have started from one data directory, once that has turned out to be a copy: nobody looks
//! after it any more, and the agent on the other copy runs the same. A host that shuts down ends its processes
//! in the same way ([`stop_processes`]).
//!
//! Never: anything of that other agent, which may be on this very host. Node and allocations are called the same there,
//! so that this proves nothing. A keeper is ours if it holds the lock in our directory. A container is if its label names
//! that, unless the other agent is on this host: it has taken over what the engine runs.

use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::id::{ClusterId, NodeId};
use futures_util::future::join_all;
use tokio::time::{Instant, sleep, timeout};

use super::PublishOn;
use super::container::engine::{self, Engine, State};
use super::files::{Found, Place};
use super::process::link::{Link, try_lock};
use crate::dns::resolvers::Resolvers;
use crate::host;
use crate::keeper::proto::{Ask, Say};
use crate::keeper::record::KeepSpec;

/// A keeper that lives can be reached within this: it may be just about to listen.
const PATIENCE: Duration = Duration::from_secs(5);
/// Between two attempts to reach it.
const RETRY: Duration = Duration::from_millis(20);
/// What a keeper has killed after the grace has ended within this.
const MARGIN: Duration = Duration::from_secs(5);
/// For a container to end in order, and then to be killed. A guess: only the core knew what its service asks for.
const GRACE: Duration = Duration::from_secs(30);

/// Comes back once nothing of it runs, or does not end though it was killed. The other agent is at `twin`.
pub(crate) async fn end_all(data: &Path, cluster: ClusterId, node: NodeId, resolvers: Arc<Resolvers>, twin: IpAddr) {
    let place = match place_in(data, cluster, node) {
        Ok(place) => place,
        Err(error) => {
            tracing::error!(%error, "what was started from this data directory runs on");
            return;
        }
    };
    let host = engine::host_from_environment();
    let engine = Engine::new(cluster, node, host, Vec::new(), resolvers, place.clone(), PublishOn::default());
    tokio::join!(stop_all(&place, "its node runs elsewhere, too"), end_containers(&engine, twin));
}

/// Stops all processes that agents started from this data directory. Returns the replicas that did not stop.
pub(crate) async fn stop_processes(data: &Path, cluster: ClusterId, node: NodeId) -> io::Result<Vec<String>> {
    Ok(stop_all(&Place::new(data, cluster, node)?, "the host shuts down").await)
}

/// Stops all processes at once, each with its own signal and grace period. Returns the replicas that did not stop.
async fn stop_all(place: &Place, why: &str) -> Vec<String> {
    let stop = async |Found { alloc, attempt, spec }| {
        let has_stopped = end_process(place.attempt(alloc, attempt), &spec, why).await;
        (!has_stopped).then_some(spec.replica)
    };
    join_all(place.scan().into_iter().map(stop)).await.into_iter().flatten().collect()
}

fn place_in(data: &Path, cluster: ClusterId, node: NodeId) -> io::Result<Place> {
    if data.join("allocs").is_symlink() {
        return Err(io::Error::other("`allocs` is a symbolic link, and a copy's leads to what the original runs"));
    }
    Place::new(data, cluster, node)
}

/// True if the process has ended.
async fn end_process(dir: PathBuf, spec: &KeepSpec, why: &str) -> bool {
    let Some(mut keeper) = keeper_in(&dir).await else { return !matches!(try_lock(&dir), Ok(None)) };
    tracing::warn!(replica = spec.replica, "it is stopped, since {why}");
    let ended = async {
        // Who cannot be told any more is at its end.
        if keeper.ask(Ask::Stop { signal: spec.stop_signal, grace_ms: spec.stop_grace_ms }).await.is_ok() {
            while !matches!(keeper.next().await, None | Some(Say::Exited(_) | Say::Failed(_))) {}
        }
    };
    let patience = Duration::from_millis(spec.stop_grace_ms).saturating_add(MARGIN);
    let has_ended = timeout(patience, ended).await.is_ok();
    if !has_ended {
        tracing::error!(replica = spec.replica, dir = %dir.display(), "it has not ended though it was killed");
    }
    has_ended
}

/// The keeper that lives in this directory. A copy has none: neither its lock nor its socket leads to the original's.
async fn keeper_in(dir: &Path) -> Option<Link> {
    let until = Instant::now() + PATIENCE;
    while let Ok(None) = try_lock(dir) {
        match Link::connect(dir).await {
            Ok(keeper) => return Some(keeper),
            Err(error) if Instant::now() >= until => {
                tracing::error!(dir = %dir.display(), %error, "a keeper does not answer: what it keeps runs on");
                return None;
            }
            Err(_) => sleep(RETRY).await,
        }
    }
    None
}

async fn end_containers(engine: &Engine, twin: IpAddr) {
    if host::has_address(twin) || !engine.look(engine::PING).await {
        return;
    }
    match engine.list(None).await {
        Ok(found) => {
            let running = found.iter().filter(|found| found.state == State::Running);
            join_all(running.map(|found| end_container(engine, found))).await;
        }
        Err(failure) => tracing::error!(?failure, "containers of this node are not told, and run on"),
    }
}

async fn end_container(engine: &Engine, engine::Found { id, data, .. }: &engine::Found) {
    if data != engine.place.data() {
        tracing::warn!(container = id, "it runs on: an earlier build made it, or an agent on another data directory");
        return;
    }
    tracing::warn!(container = id, "it is stopped, since its node runs elsewhere, too");
    for signal in ["SIGTERM", "SIGKILL"] {
        if engine.signal(id, signal).await && timeout(GRACE, engine.end(id)).await.is_ok() {
            return;
        }
    }
    tracing::error!(container = id, "it has not ended though it was killed");
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::os::unix::fs::symlink;

    use tokio::net::UnixListener;

    use super::*;
    use crate::keeper::record::CONTROL;

    #[tokio::test]
    async fn a_copied_directory_leads_to_no_keeper() {
        let [original, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let _lock = try_lock(original.path()).unwrap().expect("nobody has it");
        let _keeper = UnixListener::bind(original.path().join(CONTROL)).unwrap();
        // What `cp -a` leaves of both.
        drop(try_lock(copy.path()).unwrap());
        drop(UnixListener::bind(copy.path().join(CONTROL)).unwrap());
        assert!(keeper_in(original.path()).await.is_some());
        assert!(keeper_in(copy.path()).await.is_none());
    }

    #[test]
    fn a_copied_link_leads_to_no_keeper() {
        let [original, copy] = [(); 2].map(|()| tempfile::tempdir().unwrap());
        let place = |data: &Path| place_in(data, ClusterId([1; 16]), NodeId([2; 16]));
        assert!(place(original.path()).is_ok());
        symlink(original.path().join("allocs"), copy.path().join("allocs")).unwrap();
        assert!(place(copy.path()).is_err());
    }

    #[tokio::test]
    async fn an_agent_on_the_same_host_keeps_the_containers() {
        let dir = tempfile::tempdir().unwrap();
        let (cluster, node, socket) = (ClusterId([1; 16]), NodeId([2; 16]), dir.path().join("docker.sock"));
        let docker = UnixListener::bind(&socket).unwrap();
        let resolvers = Arc::new(Resolvers::new("dunlin.internal"));
        let place = Place::new(dir.path(), cluster, node).unwrap();
        let engine = Engine::new(
            cluster,
            node,
            format!("unix://{}", socket.display()),
            Vec::new(),
            resolvers,
            place,
            Default::default(),
        );
        end_containers(&engine, Ipv4Addr::LOCALHOST.into()).await;
        assert!(timeout(RETRY, docker.accept()).await.is_err(), "the engine is not even asked");
    }
}
