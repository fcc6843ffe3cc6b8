//! The client for the container engine: Docker's API, or Podman's, over a unix socket. Each call has a timeout.
//!
//! `DOCKER_HOST=unix://...` overrides `/var/run/docker.sock`. An engine may start, stop or hang at any time, so it is
//! pinged every few seconds and each call handles its own failure. A container without this cluster's and node's labels
//! is never touched, whatever its name.

mod architectures;
mod assigned_gpus;
mod bindings;
mod cached;
mod cluster_socket;
mod connect;
mod containerd;
mod create;
mod description;
mod digests;
mod facts;
mod head;
mod image_env;
mod image_volumes;
pub(crate) mod journals;
mod labels;
mod logins;
mod long_calls;
mod lookup;
mod names;
mod origin;
pub(super) mod output;
mod progress;
mod pulled;
mod pulls;
mod queue;
mod raw;
mod release;
mod restarts;
mod reuse;
mod routes;
mod runtime;
mod set_aside;
mod space;
mod stored;
mod survey;
mod warnings;

use std::net::IpAddr;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{ContainerSummary, ContainerSummaryStateEnum, SystemInfo};
use bollard::query_parameters::{
    KillContainerOptionsBuilder, RemoveContainerOptionsBuilder, StartContainerOptions, WaitContainerOptions,
};
pub use cluster_socket::SocketOffers;
pub(crate) use connect::host_from_environment;
pub(crate) use digests::with_default_tag;
use dunlin_core::contract::{Exit, StartFailure, StartSpec};
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{AllocId, FaultKind, StackName};
use dunlin_gossip::time::Wall;
use dunlin_host::gpus::Gpu;
pub(super) use facts::{override_check, read_check};
use futures_util::StreamExt;
pub use logins::Login;
pub(crate) use logins::verify_logins;
pub use lookup::LOOKUP_TIMEOUT;
pub use origin::read_origin;
use parking_lot::Mutex;
pub(crate) use progress::list_pulled;
use pulls::Pulls;
pub(crate) use reuse::{Misfit, ReuseError};
pub(crate) use set_aside::keep_set_aside_stopped;
use tokio::sync::{Semaphore, watch};
use tokio::time::{Instant, sleep, timeout, timeout_at};

use super::attach::WaitingClients;
use super::bridge;
use super::calls::{call, describe_error, status, text};
use super::freezes::Freezes;
use super::implicit::ImplicitData;
use super::main_process::Watches;
use super::network::{Interfaces, Networks};
use super::volumes;
use crate::blocking::blocking;
use crate::files::AllocDirs;
use crate::files::runs::{Origin, Run};
use crate::resolvers::Resolvers;
use crate::{Faults, PublishOn};

/// Timeout of a ping. After two timeouts in a row, the engine counts as unavailable.
pub(crate) const PING_TIMEOUT: Duration = Duration::from_secs(5);
/// The pause before a failed call is retried.
pub(crate) const RETRY_PAUSE: Duration = Duration::from_millis(500);
/// How long the address of the engine's bridge is reused. If systemd holds the engine's socket, no ping fails during a
/// restart with other settings.
const BRIDGE_FRESH_FOR: Duration = Duration::from_secs(60);
const LABEL: &str = "dunlin.";
/// A spec's default stop signal. It stands for the image's own stop signal, if there is one. A file's own
/// `stop_signal: SIGTERM` is stored as `TERM`.
pub(super) const DEFAULT_SIGNAL: &str = "SIGTERM";

/// One node's client for the engine.
#[derive(Debug)]
pub(crate) struct Engine {
    cluster: ClusterId,
    node: NodeId,
    host: String,
    last_ping: Mutex<PingState>,
    description: description::LastDescription,
    pub(super) read_log_options: OnceLock<super::logging::ReadLogOptions>,
    is_podman: AtomicBool,
    is_runtime_hung: AtomicBool,
    warnings: warnings::Warnings,
    /// Held while the journals of databases are moved, or their records change.
    pub(super) saving_journals: tokio::sync::Mutex<()>,
    pulls: Pulls,
    pulled: Arc<pulled::PulledImages>,
    logins: logins::Logins,
    sockets: watch::Sender<SocketOffers>,
    publish_on: PublishOn,
    /// The GPUs of this host, by number.
    gpus: Vec<Gpu>,
    pub(crate) resolvers: Arc<Resolvers>,
    pub(crate) dirs: AllocDirs,
    pub(crate) new_volumes: Mutex<volumes::NewVolumes>,
    /// Shared while moved data is installed, exclusive while seals are ended.
    pub(super) installing: tokio::sync::RwLock<()>,
    /// Held while a folder becomes an old copy.
    pub(super) retiring: tokio::sync::Mutex<()>,
    /// The engine's last answer to `GET /info` for a copy of data, and its time.
    pub(super) info_for_copies: tokio::sync::Mutex<Option<(Instant, SystemInfo)>>,
    pub(crate) faults: Faults,
    pub(crate) freezes: Freezes,
    pub(crate) implicit: ImplicitData,
    /// Limits the number of concurrent health checks inside containers.
    pub(crate) checks: Semaphore,
    pub(crate) networks: Networks,
    pub(super) clients: WaitingClients,
    pub(crate) watches: Watches,
    pub(crate) pauses: super::pauses::Pauses,
    /// Signals that a container has been set aside.
    set_aside: tokio::sync::Notify,
}

/// The result of the last ping.
#[derive(Debug, Default)]
struct PingState {
    client: Option<Docker>,
    /// True if the last ping timed out. After a second timeout the engine counts as unavailable.
    silent: bool,
    /// The address at which containers on the default network reach this host, and when the engine was asked for it.
    bridge: Option<(IpAddr, Instant)>,
}

/// A container of this node, and its latest run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct ContainerInfo {
    pub(crate) alloc: AllocId,
    pub(crate) attempt: u32,
    pub(crate) origin: Origin,
    pub(crate) id: String,
    /// The stack whose services the container resolves by their bare names.
    pub(crate) stack: Option<StackName>,
    pub(crate) state: State,
    /// True if the container may run only under a lease.
    pub(crate) is_leased: bool,
    /// True if its exit may be final, unless the engine has restarted since the container started.
    pub(crate) may_be_done: bool,
    /// The data directory of the agent that created it ([`AllocDirs::data`]). Empty if an older release did.
    pub(crate) data: String,
    /// The host's boot id at its start. Empty if an older release created it.
    pub(crate) boot: String,
    pub(crate) interfaces: Interfaces,
    /// Set if it is set aside, and so belongs to no allocation: when it is removed.
    pub(crate) expires: Option<Wall>,
}

/// The state of a container.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum State {
    /// Created, but not started yet.
    Created,
    /// Started, and not known to have exited.
    Running,
    /// Exited, or being removed.
    Exited,
}

/// Why a container was not started.
#[derive(Debug)]
pub(crate) enum CreateError {
    /// Its image is not on this node: pull it and try again.
    NoImage,
    /// Trying again would not help.
    Failed(StartFailure),
}

impl Engine {
    pub(crate) fn new(
        cluster: ClusterId,
        node: NodeId,
        host: String,
        gpus: Vec<Gpu>,
        resolvers: Arc<Resolvers>,
        dirs: AllocDirs,
        publish_on: PublishOn,
    ) -> Self {
        if !host.starts_with("unix://") {
            tracing::warn!(host, "DOCKER_HOST names no unix socket: containers do not run on this node");
        }
        let last_ping = Mutex::default();
        let pulls = Pulls::new();
        let new_volumes = Mutex::default();
        let checks = Semaphore::new(crate::MAX_PROBES);
        Self {
            cluster,
            node,
            host,
            last_ping,
            description: description::LastDescription::default(),
            read_log_options: OnceLock::new(),
            is_podman: AtomicBool::new(false),
            is_runtime_hung: AtomicBool::new(false),
            warnings: warnings::Warnings::new(),
            saving_journals: tokio::sync::Mutex::default(),
            pulls,
            pulled: Arc::new(pulled::PulledImages::load(&dirs)),
            logins: logins::Logins::default(),
            sockets: watch::Sender::default(),
            publish_on,
            gpus,
            resolvers,
            implicit: ImplicitData::new(&dirs),
            dirs,
            new_volumes,
            installing: tokio::sync::RwLock::default(),
            retiring: tokio::sync::Mutex::default(),
            info_for_copies: tokio::sync::Mutex::default(),
            faults: Faults::default(),
            freezes: Freezes::default(),
            checks,
            networks: Networks::default(),
            clients: WaitingClients::default(),
            watches: Watches::default(),
            pauses: super::pauses::Pauses::default(),
            set_aside: tokio::sync::Notify::new(),
        }
    }

    pub(crate) fn client(&self) -> Result<Docker, StartFailure> {
        self.last_ping.lock().client.clone().ok_or(StartFailure::NoDriver)
    }

    /// Pings the engine and returns true if it is available. A known engine stays available after one timeout.
    pub(crate) async fn ping(&self, time_limit: Duration) -> bool {
        let known = self.client().ok();
        let until = Instant::now() + time_limit;
        let pinged = timeout_at(until, async {
            if !self.has_unix_socket() {
                return Err(Error::UnsupportedURISchemeError { uri: self.host.clone() });
            }
            self.connect(known.as_ref()).await
        });
        let pinged = pinged.await;
        let mut bridge = self.last_ping.lock().bridge;
        if let Ok(Ok(client)) = &pinged {
            let is_new = known.as_ref().is_none_or(|known| known.client_version() != client.client_version());
            if is_new {
                self.forget_description();
            }
            if is_new || bridge.is_none_or(|(_, found_at)| found_at.elapsed() >= BRIDGE_FRESH_FOR) {
                let found = timeout_at(until, bridge::find(client)).await.ok().flatten();
                bridge = found.or_else(|| bridge.map(|(address, _)| address)).map(|address| (address, Instant::now()));
            }
        }
        let mut last_ping = self.last_ping.lock();
        let (client, silent) = match pinged {
            Ok(answer) => (answer.ok(), false),
            Err(_) if !last_ping.silent => (known, true),
            Err(_) => (None, true),
        };
        let client = client.filter(|_| !self.is_runtime_hung.load(Ordering::Relaxed));
        *last_ping = PingState { client, silent, bridge };
        last_ping.client.is_some()
    }

    /// True if no engine listens right now. A slow engine is not gone.
    pub(crate) async fn is_gone(&self) -> bool {
        let Ok(docker) = self.client() else { return true };
        matches!(timeout(PING_TIMEOUT, docker.ping()).await, Ok(Err(error)) if status(&error).is_none())
    }

    /// True if the last ping timed out.
    pub(crate) fn is_silent(&self) -> bool {
        self.last_ping.lock().silent
    }

    pub(crate) fn has_unix_socket(&self) -> bool {
        self.host.starts_with("unix://")
    }

    pub(crate) fn bridge(&self) -> Option<IpAddr> {
        self.last_ping.lock().bridge.map(|(address, _)| address)
    }

    /// Starts a created container.
    pub(crate) async fn start_container(&self, id: &str, spec: &StartSpec) -> Result<(), StartFailure> {
        let _starting =
            (!spec.workload.mounts().is_empty() || !spec.data.is_empty()).then(|| self.freezes.count_start(spec));
        let start = async |docker: Docker| docker.start_container(id, None::<StartContainerOptions>).await;
        let started = self.long_call(&self.client()?, start).await;
        started.map(drop).map_err(|error| start_failure(&error, spec))
    }

    /// Waits until a container has exited, without a timeout and across engine restarts.
    pub(crate) async fn wait_for_exit(&self, id: &str) -> Exit {
        loop {
            if let Ok(docker) = self.client() {
                let mut waiting = std::pin::pin!(docker.wait_container(id, None::<WaitContainerOptions>));
                match waiting.next().await {
                    Some(Ok(ended)) => return exit(ended.status_code),
                    Some(Err(Error::DockerContainerWaitError { code, .. })) => return exit(code),
                    Some(Err(error)) if status(&error) == Some(404) => return Exit::Lost,
                    Some(Err(_)) | None => {}
                }
            }
            sleep(RETRY_PAUSE).await;
        }
    }

    /// Sends a signal, where SIGTERM means the container's own stop signal. Returns false if the engine did not accept
    /// it, and true if the container has already exited or is gone.
    pub(crate) async fn signal(&self, id: &str, signal: &str) -> bool {
        let Ok(docker) = self.client() else { return false };
        let sent = async {
            let mut own = None;
            if signal == DEFAULT_SIGNAL {
                let container = self.inspect(&docker, id).await?;
                own = container.config.and_then(|config| config.stop_signal).filter(|own| !own.is_empty());
            }
            let options = KillContainerOptionsBuilder::default().signal(own.as_deref().unwrap_or(signal)).build();
            docker.kill_container(id, Some(options)).await
        };
        match call(sent).await {
            Err(error) if !matches!(status(&error), Some(404 | 409)) => {
                tracing::warn!(id, signal, %error, "the engine did not send a signal");
                false
            }
            _ => true,
        }
    }

    /// Kills and removes a container. Returns false if it may still exist; the next sweep for unclaimed containers then
    /// finds it.
    pub(crate) async fn remove(&self, id: &str) -> bool {
        let Ok(docker) = self.client() else { return false };
        if let Err(error) = self.import_earlier_volumes(&docker).await {
            tracing::warn!(id, %error, "a container stays, because it may have unnamed volumes");
            self.faults.raise(FaultKind::CONTAINER_STAYS, id, format!("cannot list its volumes: {error}"));
            return false;
        }
        if !self.rescue_journals(id).await {
            return false;
        }
        let options = RemoveContainerOptionsBuilder::default().force(true).build();
        let removed = call(docker.remove_container(id, Some(options))).await;
        self.implicit.request_cleanup();
        match removed {
            Err(error) if !matches!(status(&error), Some(404 | 409)) => {
                tracing::warn!(id, %error, "the engine did not remove a container");
                self.faults.raise(FaultKind::CONTAINER_STAYS, id, describe_error(&error));
                false
            }
            _ => {
                self.faults.clear(FaultKind::CONTAINER_STAYS, id);
                self.set_run(id, None).await;
                true
            }
        }
    }

    /// Sets or deletes the record of a container's latest run. False if the next agent will not find that change.
    pub(crate) async fn set_run(&self, id: &str, run: Option<Run>) -> bool {
        let dirs = self.dirs.clone();
        let container = id.to_owned();
        let saved = blocking(move || run.map_or_else(|| dirs.remove_run(&container), |run| dirs.save_run(&run))).await;
        saved.inspect_err(|error| tracing::warn!(id, %error, "cannot record the run of a container")).is_ok()
    }

    /// Lists the containers of this node's allocations, or of one, running or not. Sorted by allocation and attempt.
    pub(crate) async fn list(&self, alloc: Option<AllocId>) -> Result<Vec<ContainerInfo>, StartFailure> {
        let mut found = self.list_created_by(alloc.map(|alloc| self.dirs.find_origin(alloc))).await?;
        found.retain(|found| found.expires.is_none() && alloc.is_none_or(|alloc| alloc == found.alloc));
        Ok(found)
    }

    /// Lists the containers that this node has created, or one allocation. It includes those that are set aside.
    pub(crate) async fn list_created_by(&self, alloc: Option<AllocId>) -> Result<Vec<ContainerInfo>, StartFailure> {
        let docker = self.client()?;
        let mut labels = self.own_filter();
        labels.extend(alloc.map(|alloc| format!("{LABEL}alloc={alloc}")));
        let listed = call(self.list_labelled(&docker, labels)).await;
        let listed = listed.map_err(|error| StartFailure::Other(describe_error(&error)))?;
        let mut found: Vec<ContainerInfo> = listed.iter().filter_map(|container| self.read(container)).collect();
        found.sort_by_key(|found| (found.alloc, found.attempt));
        Ok(found)
    }

    /// Describes a container by its labels, and by the record of its latest run if it has one.
    fn read(&self, container: &ContainerSummary) -> Option<ContainerInfo> {
        let found = read_labels(container)?;
        let Some(Run { alloc, attempt, boot, engine, expires, .. }) = self.dirs.find_run(&found.id) else {
            return Some(found);
        };
        Some(ContainerInfo { alloc, attempt, boot, may_be_done: !engine.is_empty(), expires, ..found })
    }

    /// True if the engine is known to have no container of an allocation, not even from an earlier node on this host.
    pub(crate) async fn lacks_containers(&self, alloc: AllocId) -> bool {
        let Ok(docker) = self.client() else { return false };
        let labels = vec![format!("{LABEL}alloc={alloc}")];
        self.dirs.find_run_of(alloc).is_none()
            && call(self.list_labelled(&docker, labels)).await.is_ok_and(|found| found.is_empty())
    }

    /// Returns a container's exit status, or none while it runs. Fails if the engine does not answer. An exit that may
    /// be final is reported as lost if the engine has restarted, because its shutdown may have been the cause.
    pub(crate) async fn exit_status(&self, id: &str) -> Result<Option<Exit>, StartFailure> {
        let docker = self.client()?;
        match call(self.inspect(&docker, id)).await {
            Ok(container) => {
                let state = container.state.unwrap_or_default();
                let latest = self.dirs.find_run(id);
                let is_earlier = |at: &str| latest.as_ref().is_some_and(|run| run.previous_start == at);
                let never_ran = state.started_at.as_deref().is_none_or(|at| at.starts_with("0001-") || is_earlier(at));
                let exit = match state.running {
                    Some(true) => return Ok(None),
                    _ if never_ran => Exit::Lost,
                    _ => state.exit_code.map_or(Exit::Lost, exit),
                };
                // The engine also sets `oom_killed` if only a child was killed and the main process ran on.
                let exit = if state.oom_killed == Some(true) && exit.is_kill() { Exit::OutOfMemory } else { exit };
                let labels = container.config.and_then(|config| config.labels).unwrap_or_default();
                let run = latest.as_ref().map(|run| &run.engine).or_else(|| labels.get(&format!("{LABEL}engine")));
                let Some(run) = run.filter(|run| exit != Exit::Lost && !run.is_empty()) else { return Ok(Some(exit)) };
                let now = bridge::engine_run_id(&docker).await;
                let is_another = *run != now.map_err(|error| StartFailure::Other(describe_error(&error)))?;
                Ok(Some(if is_another { Exit::Lost } else { exit }))
            }
            Err(error) if status(&error) == Some(404) => Ok(Some(Exit::Lost)),
            Err(error) => {
                tracing::warn!(id, %error, "cannot get a container's state from the engine");
                Err(StartFailure::Other(describe_error(&error)))
            }
        }
    }
}

fn exit(code: i64) -> Exit {
    i32::try_from(code).map_or(Exit::Lost, Exit::Code)
}

fn start_failure(error: &Error, spec: &StartSpec) -> StartFailure {
    match bindings::taken_port(&text(error), spec) {
        Some(port) => StartFailure::PortTaken(port, None),
        None => StartFailure::Other(volumes::redact_options(describe_error(error), spec.workload.mounts())),
    }
}

fn read_labels(container: &ContainerSummary) -> Option<ContainerInfo> {
    let labels = container.labels.as_ref()?;
    let label = |name: &str| labels.get(&format!("{LABEL}{name}"));
    let origin = Origin { alloc: AllocId::parse(label("alloc")?)?, attempt: label("attempt")?.parse().ok()? };
    Some(ContainerInfo {
        alloc: origin.alloc,
        attempt: origin.attempt,
        origin,
        expires: None,
        id: container.id.clone()?,
        stack: label("replica").and_then(|replica| StackName::new(replica.split_once('/')?.0).ok()),
        is_leased: label("lease").is_some_and(|lease| !lease.is_empty()),
        may_be_done: label("engine").is_some_and(|run| !run.is_empty()),
        data: label("data").cloned().unwrap_or_default(),
        boot: label("boot").cloned().unwrap_or_default(),
        interfaces: Interfaces::read(container.network_settings.iter().flat_map(|all| all.networks.iter().flatten())),
        state: match container.state {
            Some(ContainerSummaryStateEnum::CREATED) => State::Created,
            Some(
                ContainerSummaryStateEnum::EXITED
                | ContainerSummaryStateEnum::STOPPED
                | ContainerSummaryStateEnum::DEAD
                | ContainerSummaryStateEnum::REMOVING,
            ) => State::Exited,
            _ => State::Running,
        },
    })
}

#[cfg(test)]
mod mock_tests;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn container_is_leased_only_if_label_has_value() {
        let is_leased = |lease: &str| {
            let labels = [("alloc", AllocId(7).to_string()), ("attempt", "1".to_owned()), ("lease", lease.to_owned())];
            let labels = labels.map(|(key, value)| (format!("{LABEL}{key}"), value)).into();
            let container =
                ContainerSummary { id: Some("0f".to_owned()), labels: Some(labels), ..ContainerSummary::default() };
            read_labels(&container).unwrap().is_leased
        };
        assert!(is_leased("majority") && !is_leased(""));
    }

    #[tokio::test]
    async fn engine_is_unavailable_without_unix_socket() {
        let dir = tempfile::tempdir().unwrap();
        let cluster = ClusterId([1; 16]);
        let node = NodeId([2; 16]);
        for host in ["tcp://127.0.0.1:2375", "unix:///nonexistent/docker.sock"] {
            let resolvers = Arc::new(Resolvers::new("dunlin.internal"));
            let dirs = AllocDirs::new(dir.path(), cluster, node).unwrap();
            let engine = Engine::new(cluster, node, host.to_owned(), Vec::new(), resolvers, dirs, PublishOn::Auto);
            assert!(!engine.ping(PING_TIMEOUT).await);
            assert_eq!(engine.list(None).await, Err(StartFailure::NoDriver));
            assert!(!engine.signal("x", "SIGTERM").await);
        }
    }
}
