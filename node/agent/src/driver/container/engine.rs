//! The container engine: Docker's API, also Podman's, over its unix socket. Each call has its time-out.
//!
//! `DOCKER_HOST=unix://...` names another socket than `/var/run/docker.sock`. An engine may come, go and hang: it is
//! looked for every few seconds, and each call finds out for itself. What carries other labels than this cluster's and
//! node's is never touched, whatever its name.

mod bindings;
mod bounds;
mod digests;
mod image_env;
mod logins;
mod patience;
mod pulls;
mod raw;
mod restarts;
mod stored;

use std::future::Future;
use std::net::IpAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, ContainerSummary, ContainerSummaryStateEnum, HostConfig, PortMap};
use bollard::query_parameters::{
    KillContainerOptionsBuilder, LogsOptionsBuilder, RemoveContainerOptionsBuilder, StartContainerOptions,
    WaitContainerOptions,
};
use bollard::{API_DEFAULT_VERSION, Docker};
use bytes::Bytes;
use dunlin_core::contract::{Exit, StartFailure, StartSpec};
use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::{AllocId, Image, Logging, StackName, Workload};
use futures_util::{Stream, StreamExt};
use tokio::sync::Semaphore;
use tokio::time::{Instant, sleep, timeout, timeout_at};

pub(crate) use digests::LOOKUP;
use pulls::Pulls;

use super::bridge;
use super::logging;
use super::network::{Interfaces, Networks};
use super::options;
use super::volumes;
use crate::dns::resolvers::Resolvers;
use crate::driver::PublishOn;
use crate::driver::files::Place;
use crate::host::gpus::Gpu;
use crate::keeper::record;

/// An engine that works answers a call within this, even on a busy host.
pub(in crate::driver) const CALL: Duration = Duration::from_secs(30);
/// An engine that does not answer a ping within this, twice in a row, is not there.
pub(in crate::driver) const PING: Duration = Duration::from_secs(5);
/// Before an engine that failed is asked again.
pub(in crate::driver) const AGAIN: Duration = Duration::from_millis(500);
const LABEL: &str = "dunlin.";
/// What a specification says that names no other signal: then the image's own counts.
const ANY_SIGNAL: &str = "SIGTERM";

/// The engine as one node uses it.
#[derive(Debug)]
pub(in crate::driver) struct Engine {
    cluster: ClusterId,
    node: NodeId,
    host: String,
    seen: Mutex<Seen>,
    pulls: Pulls,
    logins: logins::Logins,
    publish_on: PublishOn,
    /// The GPUs of this host, by number.
    gpus: Vec<Gpu>,
    pub(in crate::driver) resolvers: Arc<Resolvers>,
    pub(in crate::driver) place: Place,
    pub(in crate::driver) fresh: Mutex<volumes::Fresh>,
    /// Bounds the health checks that run inside containers at a time.
    pub(in crate::driver) checks: Semaphore,
    pub(in crate::driver) networks: Networks,
}

/// What the last look at it showed.
#[derive(Debug, Default)]
struct Seen {
    client: Option<Docker>,
    /// It was silent once; a second time it is gone.
    silent: bool,
    /// How containers of its default network reach this host.
    bridge: Option<IpAddr>,
}

/// A container of this node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(in crate::driver) struct Found {
    pub(in crate::driver) alloc: AllocId,
    pub(in crate::driver) attempt: u32,
    pub(in crate::driver) id: String,
    /// Whose services it finds by their bare names.
    pub(in crate::driver) stack: Option<StackName>,
    pub(in crate::driver) state: State,
    /// It may run only under a lease.
    pub(in crate::driver) is_leased: bool,
    /// Exit code 0 ends it for good, if its engine has not begun anew since it was made.
    pub(in crate::driver) may_be_done: bool,
    /// The data directory from which it was made ([`Place::data`]); empty if an earlier build made it.
    pub(in crate::driver) data: String,
    /// In which boot of the host it was made; empty if an earlier build made it.
    pub(in crate::driver) boot: String,
    pub(in crate::driver) interfaces: Interfaces,
}

/// Where a container stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(in crate::driver) enum State {
    /// Made, and not started yet.
    Made,
    /// Started, and not known to have ended.
    Running,
    /// Ended, or on its way out.
    Ended,
}

/// Why a container was not started.
#[derive(Debug)]
pub(in crate::driver) enum NotStarted {
    /// Its image is not on this node: pull it and try again.
    NoImage,
    /// Trying again would not help.
    Failed(StartFailure),
}

/// The engine's address as the environment has it.
pub(in crate::driver) fn host_from_environment() -> String {
    let host = std::env::var("DOCKER_HOST").ok().filter(|host| !host.is_empty());
    host.unwrap_or_else(|| "unix:///var/run/docker.sock".to_owned())
}

impl Engine {
    pub(in crate::driver) fn new(
        cluster: ClusterId,
        node: NodeId,
        host: String,
        gpus: Vec<Gpu>,
        resolvers: Arc<Resolvers>,
        place: Place,
        publish_on: PublishOn,
    ) -> Self {
        if !host.starts_with("unix://") {
            tracing::warn!(host, "DOCKER_HOST names no unix socket: containers do not run on this node");
        }
        let (seen, pulls, fresh) = (Mutex::default(), Pulls::new(), Mutex::default());
        let checks = Semaphore::new(crate::driver::MAX_PROBES);
        Self {
            cluster,
            node,
            host,
            seen,
            pulls,
            logins: logins::Logins::default(),
            publish_on,
            gpus,
            resolvers,
            place,
            fresh,
            checks,
            networks: Networks::default(),
        }
    }

    fn seen(&self) -> MutexGuard<'_, Seen> {
        // Two fields, each right by itself.
        self.seen.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(in crate::driver) fn client(&self) -> Result<Docker, StartFailure> {
        self.seen().client.clone().ok_or(StartFailure::NoDriver)
    }

    /// True if it answers within this time. One that was there and is merely slow gets a second chance at the next look.
    pub(in crate::driver) async fn look(&self, patience: Duration) -> bool {
        let (known, until) = (self.client().ok(), Instant::now() + patience);
        let looked = timeout_at(until, async {
            match &known {
                Some(known) => known.ping().await.map(|_| known.clone()),
                None if !self.has_unix_socket() => Err(Error::UnsupportedURISchemeError { uri: self.host.clone() }),
                None => {
                    let new = Docker::connect_with_unix(&self.host, CALL.as_secs(), API_DEFAULT_VERSION)?;
                    new.negotiate_version().await
                }
            }
        });
        let looked = looked.await;
        // It does not move while the engine runs.
        let bridge = match (self.bridge(), &looked) {
            (Some(bridge), _) => Some(bridge),
            (None, Ok(Ok(client))) => timeout_at(until, bridge::find(client)).await.ok().flatten(),
            (None, Ok(Err(_)) | Err(_)) => None,
        };
        let mut seen = self.seen();
        let (client, silent) = match looked {
            Ok(answer) => (answer.ok(), false),
            Err(_) if !seen.silent => (known, true),
            Err(_) => (None, true),
        };
        *seen = Seen { client, silent, bridge };
        seen.client.is_some()
    }

    /// True if no engine listens right now. A slow engine is not gone.
    pub(in crate::driver) async fn is_gone(&self) -> bool {
        let Ok(docker) = self.client() else { return true };
        matches!(timeout(PING, docker.ping()).await, Ok(Err(error)) if status(&error).is_none())
    }

    /// True if somebody listens there who said nothing at the last look.
    pub(in crate::driver) fn is_silent(&self) -> bool {
        self.seen().silent
    }

    pub(in crate::driver) fn has_unix_socket(&self) -> bool {
        self.host.starts_with("unix://")
    }

    pub(in crate::driver) fn bridge(&self) -> Option<IpAddr> {
        self.seen().bridge
    }

    /// Makes the container of an attempt; its id. No other container of the allocation may run.
    pub(in crate::driver) async fn make(&self, spec: &StartSpec) -> Result<String, NotStarted> {
        let docker = self.client().map_err(NotStarted::Failed)?;
        let bindings = self.port_map(spec).map_err(NotStarted::Failed)?;
        let name = format!("dunlin-{}-{}", spec.alloc, spec.attempt);
        self.resolvers.first_look().await;
        let spec = &self.prepare_mounts(&docker, spec).await.map_err(NotStarted::Failed)?;
        let Workload::Docker(image) = &spec.workload else { return Err(NotStarted::Failed(StartFailure::NoDriver)) };
        let run = match spec.may_be_done {
            // Without that a container that ends with its engine would count as done.
            true => bridge::run_of_engine(&docker).await.map_err(|error| {
                tracing::warn!(%error, "no start for now: the engine does not say which run of it this is");
                NotStarted::Failed(StartFailure::NoDriver)
            })?,
            false => String::new(),
        };
        let mut body = self.body(spec, image, run, bindings);
        image_env::drop_defaults(&docker, spec, &mut body).await?;
        self.give(spec, &mut body).await.map_err(NotStarted::Failed)?;
        self.join_peers(spec, &mut body).await.map_err(NotStarted::Failed)?;
        self.set_address(&docker, spec, &mut body).await.map_err(NotStarted::Failed)?;
        self.save_options(spec).await.map_err(NotStarted::Failed)?;
        match self.create(&docker, &name, spec, body).await {
            Ok(made) => {
                self.keep_image(&image.image).await;
                Ok(made.id)
            }
            // A volume's driver may be missing as well.
            Err(error) if status(&error) == Some(404) && !text(&error).contains("volume plugin") => {
                // What is there when its image has come, somebody else has made.
                let _unmade = self.let_go(spec.alloc);
                Err(NotStarted::NoImage)
            }
            Err(error) => Err(NotStarted::Failed(refused(&error, spec))),
        }
    }

    /// Starts what was made.
    pub(in crate::driver) async fn begin(&self, id: &str, spec: &StartSpec) -> Result<(), StartFailure> {
        let start = async |docker: Docker| docker.start_container(id, None::<StartContainerOptions>).await;
        let begun = self.long_call(&self.client()?, start).await;
        begun.map_err(|error| refused(&error, spec))
    }

    fn body(&self, spec: &StartSpec, image: &Image, run: String, bindings: PortMap) -> ContainerCreateBody {
        let labels = [
            ("cluster", self.cluster.to_string()),
            ("node", self.node.to_string()),
            // A copy of it has the same node.
            ("data", self.place.data().to_owned()),
            ("boot", record::boot_id().unwrap_or_default()),
            ("engine", run),
            ("alloc", spec.alloc.to_string()),
            ("epoch", spec.environment.get("DUNLIN_EPOCH").cloned().unwrap_or_default()),
            ("replica", spec.replica.to_string()),
            ("attempt", spec.attempt.to_string()),
            // Never left out: the image may have one, such as of a container that it was made from.
            ("lease", spec.lease.map_or_else(String::new, |_| "majority".to_owned())),
        ];
        let labels = labels.into_iter().map(|(key, value)| (format!("{LABEL}{key}"), value));
        let mut body = ContainerCreateBody {
            image: Some(self.local_name(&image.image)),
            cmd: image.command.clone(),
            entrypoint: image.entrypoint.clone(),
            working_dir: image.working_dir.clone(),
            env: Some(spec.environment.iter().map(|(key, value)| format!("{key}={value}")).collect()),
            labels: Some(spec.labels.clone().into_iter().chain(labels).collect()),
            exposed_ports: Some(bindings.keys().cloned().collect()),
            stop_signal: (spec.stop.signal != ANY_SIGNAL).then(|| spec.stop.signal.clone()),
            // The engine stops containers by itself when it shuts down.
            stop_timeout: i64::try_from(spec.stop.grace.as_millis().div_ceil(1_000)).ok(),
            host_config: Some(HostConfig {
                port_bindings: Some(bindings),
                log_config: Some(logging::config(Logging::default())),
                ..self.bounds(spec)
            }),
            ..ContainerCreateBody::default()
        };
        options::set(&image.options, &spec.replica.service.stack, &self.host, &mut body);
        body
    }

    /// Comes back when a container has ended, however long that takes and whether or not the engine restarts meanwhile.
    pub(in crate::driver) async fn end(&self, id: &str) -> Exit {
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
            sleep(AGAIN).await;
        }
    }

    /// Sends a signal, for SIGTERM the one that the container is to be stopped by; false if the engine did not take it. A
    /// container that has ended or is gone needs none.
    pub(in crate::driver) async fn signal(&self, id: &str, signal: &str) -> bool {
        let Ok(docker) = self.client() else { return false };
        let sent = async {
            let mut own = None;
            if signal == ANY_SIGNAL {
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

    /// Ends and removes a container, its anonymous volumes included; false if it may still be there. That one is found
    /// by the next look for containers that nobody claims.
    pub(in crate::driver) async fn remove(&self, id: &str) -> bool {
        let Ok(docker) = self.client() else { return false };
        let options = RemoveContainerOptionsBuilder::default().force(true).v(true).build();
        match call(docker.remove_container(id, Some(options))).await {
            Err(error) if !matches!(status(&error), Some(404 | 409)) => {
                tracing::warn!(id, %error, "the engine did not remove a container");
                false
            }
            _ => true,
        }
    }

    /// Containers of this node, running or not: all, or an allocation's; by allocation and attempt.
    pub(in crate::driver) async fn list(&self, alloc: Option<AllocId>) -> Result<Vec<Found>, StartFailure> {
        let docker = self.client()?;
        let mut labels = vec![format!("{LABEL}cluster={}", self.cluster), format!("{LABEL}node={}", self.node)];
        labels.extend(alloc.map(|alloc| format!("{LABEL}alloc={alloc}")));
        let listed = call(self.list_labelled(&docker, labels));
        let mut found: Vec<Found> =
            listed.await.map_err(|error| StartFailure::Other(unanswered(&error)))?.iter().filter_map(read).collect();
        found.sort_by_key(|found| (found.alloc, found.attempt));
        Ok(found)
    }

    /// How a container ended; none while it runs. An error if the engine does not say. What it tells to end as it goes
    /// down may end with code 0, and was not done.
    pub(in crate::driver) async fn ended(&self, id: &str) -> Result<Option<Exit>, StartFailure> {
        let docker = self.client()?;
        match call(self.inspect(&docker, id)).await {
            Ok(container) => {
                let state = container.state.unwrap_or_default();
                let never_ran = state.started_at.as_deref().is_none_or(|at| at.starts_with("0001-"));
                let exit = match state.running {
                    Some(true) => return Ok(None),
                    _ if never_ran => Exit::Lost,
                    _ => state.exit_code.map_or(Exit::Lost, exit),
                };
                // The flag is also set if the main process outlived the kill of a child.
                let exit = if state.oom_killed == Some(true) && exit.is_kill() { Exit::OutOfMemory } else { exit };
                let labels = container.config.and_then(|config| config.labels).unwrap_or_default();
                let run = labels.get(&format!("{LABEL}engine")).filter(|run| exit.is_success() && !run.is_empty());
                let Some(run) = run else { return Ok(Some(exit)) };
                let now = bridge::run_of_engine(&docker).await;
                let is_another = *run != now.map_err(|error| StartFailure::Other(unanswered(&error)))?;
                Ok(Some(if is_another { Exit::Lost } else { exit }))
            }
            Err(error) if status(&error) == Some(404) => Ok(Some(Exit::Lost)),
            Err(error) => {
                tracing::warn!(id, %error, "the engine does not say whether a container runs");
                Err(StartFailure::Other(unanswered(&error)))
            }
        }
    }

    /// A container's output.
    pub(in crate::driver) fn output(
        &self,
        id: &str,
        follow: bool,
        tail: Option<usize>,
    ) -> Option<impl Stream<Item = Bytes> + Send + use<>> {
        let docker = self.client().ok()?;
        let tail = tail.map_or_else(|| "all".to_owned(), |lines| lines.to_string());
        let options = LogsOptionsBuilder::default().stdout(true).stderr(true).follow(follow).tail(&tail).build();
        let pieces = docker.logs(id, Some(options)).map(logging::shown);
        Some(pieces.take_while(|piece| std::future::ready(piece.is_some())).filter_map(std::future::ready))
    }
}

/// Without a tag the API would pull every one there is.
pub(in crate::driver) fn reference(image: &str) -> String {
    let tagged = image.rsplit('/').next().is_some_and(|last| last.contains([':', '@']));
    if tagged { image.to_owned() } else { format!("{image}:latest") }
}

pub(in crate::driver) async fn call<T>(call: impl Future<Output = Result<T, Error>>) -> Result<T, Error> {
    timeout(CALL, call).await.unwrap_or(Err(Error::RequestTimeoutError))
}

fn exit(code: i64) -> Exit {
    i32::try_from(code).map_or(Exit::Lost, Exit::Code)
}

pub(in crate::driver) fn status(error: &Error) -> Option<u16> {
    match error {
        Error::DockerResponseServerError { status_code, .. } => Some(*status_code),
        _ => None,
    }
}

fn text(error: &Error) -> String {
    match error {
        Error::DockerResponseServerError { message, .. } => message.clone(),
        other => other.to_string(),
    }
}

pub(in crate::driver) fn unanswered(error: &Error) -> String {
    match error {
        Error::RequestTimeoutError => format!("the container engine did not answer within {CALL:?}"),
        other => format!("the container engine refused: {}", text(other)),
    }
}

fn refused(error: &Error, spec: &StartSpec) -> StartFailure {
    match bindings::taken_port(&text(error), spec) {
        Some(port) => StartFailure::PortTaken(port, None),
        None => StartFailure::Other(volumes::without_options(unanswered(error), spec.workload.mounts())),
    }
}

fn read(container: &ContainerSummary) -> Option<Found> {
    let labels = container.labels.as_ref()?;
    let label = |name: &str| labels.get(&format!("{LABEL}{name}"));
    Some(Found {
        alloc: AllocId::parse(label("alloc")?)?,
        attempt: label("attempt")?.parse().ok()?,
        id: container.id.clone()?,
        stack: label("replica").and_then(|replica| StackName::new(replica.split_once('/')?.0).ok()),
        is_leased: label("lease").is_some_and(|lease| !lease.is_empty()),
        may_be_done: label("engine").is_some_and(|run| !run.is_empty()),
        data: label("data").cloned().unwrap_or_default(),
        boot: label("boot").cloned().unwrap_or_default(),
        interfaces: Interfaces::read(container.network_settings.iter().flat_map(|all| all.networks.iter().flatten())),
        state: match container.state {
            Some(ContainerSummaryStateEnum::CREATED) => State::Made,
            Some(
                ContainerSummaryStateEnum::EXITED
                | ContainerSummaryStateEnum::DEAD
                | ContainerSummaryStateEnum::REMOVING,
            ) => State::Ended,
            _ => State::Running,
        },
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reference_without_a_tag_means_the_latest() {
        assert_eq!(reference("nginx"), "nginx:latest");
        assert_eq!(reference("registry.example:5000/a/web"), "registry.example:5000/a/web:latest");
        for whole in ["nginx:1.29", "registry.example:5000/web:2", "web@sha256:00"] {
            assert_eq!(reference(whole), whole);
        }
    }

    #[test]
    fn a_lease_is_a_label_with_a_value() {
        let is_leased = |lease: &str| {
            let labels = [("alloc", AllocId(7).to_string()), ("attempt", "1".to_owned()), ("lease", lease.to_owned())];
            let labels = labels.map(|(key, value)| (format!("{LABEL}{key}"), value)).into();
            let container =
                ContainerSummary { id: Some("0f".to_owned()), labels: Some(labels), ..ContainerSummary::default() };
            read(&container).unwrap().is_leased
        };
        assert!(is_leased("majority") && !is_leased(""));
    }

    #[tokio::test]
    async fn without_a_unix_socket_there_is_no_engine() {
        let dir = tempfile::tempdir().unwrap();
        let (cluster, node) = (ClusterId([1; 16]), NodeId([2; 16]));
        for host in ["tcp://127.0.0.1:2375", "unix:///nonexistent/docker.sock"] {
            let resolvers = Arc::new(Resolvers::new("dunlin.internal"));
            let place = Place::new(dir.path(), cluster, node).unwrap();
            let engine = Engine::new(cluster, node, host.to_owned(), Vec::new(), resolvers, place, PublishOn::Auto);
            assert!(!engine.look(PING).await);
            assert_eq!(engine.list(None).await, Err(StartFailure::NoDriver));
            assert!(!engine.signal("x", "SIGTERM").await);
        }
    }
}
