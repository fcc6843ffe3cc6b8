//! Prepares a stopped container for another run, so that it keeps the files that it has written.
//!
//! The start makes the same checks and writes the same files as one that creates a container. It then compares the
//! request that it would send with the container. Of the settings that can differ, only the address can be changed.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;
use std::time::SystemTime;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, ContainerInspectResponse, HostConfig, MountPoint, MountType};
use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_core::view::mounts::normalize;
use dunlin_gossip::model::Workload;
use dunlin_host::clock::wall_nanos;
use jiff::Timestamp;

use super::create::identify_engine_run;
use super::{ContainerInfo, CreateError, Engine, State};
use crate::blocking::blocking;
use crate::container::calls::{call, describe_error, status};
use crate::container::network::is_service_network;
use crate::container::resolv::bind_file;
use crate::files::runs::Run;
use crate::keeper::{mounts, record};
use crate::resolv_conf::RESOLV_CONF;

/// The most restarts that a container's output marks.
const MARKED_RESTARTS: usize = 32;
/// The length of a container's id.
const ID_LENGTH: usize = 64;

/// Why a stopped container cannot serve a start.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Misfit {
    #[error("it is gone, or its image is")]
    Gone,
    #[error("a move or a restore has replaced its data")]
    Data,
    #[error("its command has changed")]
    Command,
    #[error("its variable {0} has changed")]
    Variable(String),
    #[error("its ports have to be published elsewhere")]
    Ports,
    #[error("a container whose namespace or volumes it uses was replaced")]
    Peer,
    #[error("it has to leave the service network")]
    Network,
    #[error("its mount at {0} has changed")]
    Mount(String),
    #[error("the engine cannot start it: {0}")]
    Broken(String),
}

/// Why a stopped container is not ready to start.
#[derive(Debug)]
pub(crate) enum ReuseError {
    /// A new container may start.
    Misfit(Misfit),
    /// A new container would fail too.
    Failed(StartFailure),
}

impl From<StartFailure> for ReuseError {
    fn from(failure: StartFailure) -> Self {
        Self::Failed(failure)
    }
}

impl From<Misfit> for ReuseError {
    fn from(misfit: Misfit) -> Self {
        Self::Misfit(misfit)
    }
}

impl From<CreateError> for ReuseError {
    fn from(error: CreateError) -> Self {
        match error {
            CreateError::NoImage => Misfit::Gone.into(),
            CreateError::Failed(failure) => failure.into(),
        }
    }
}

impl From<Error> for ReuseError {
    fn from(error: Error) -> Self {
        match status(&error) {
            Some(404) => Misfit::Gone.into(),
            Some(_) => Misfit::Broken(describe_error(&error)).into(),
            None => StartFailure::Other(describe_error(&error)).into(),
        }
    }
}

impl Engine {
    /// Gives a stopped container to a start, and prepares it. After an error, the caller restores its earlier record.
    /// Returns true if it may be in several networks, and so need routes after its start.
    pub(crate) async fn prepare_reuse(&self, stopped: &ContainerInfo, spec: &StartSpec) -> Result<bool, ReuseError> {
        let _creating = self.implicit.pause_cleanup().await;
        let docker = self.client()?;
        let id = &stopped.id;
        let found = call(self.inspect(&docker, id)).await?;
        self.check_data_age(&found, spec).await?;
        let bindings = self.port_map(spec).await?;
        let engine_run = identify_engine_run(&docker, spec).await?;
        self.assign(stopped, &found, spec, &engine_run).await?;

        self.resolvers.wait_for_first_probe().await;
        let spec = &self.prepare_mounts(&docker, spec).await?;
        let Workload::Docker(image) = &spec.workload else { return Err(StartFailure::NoDriver.into()) };
        let mut body = self.create_request(spec, image, engine_run, bindings);
        body.image.clone_from(&found.image);
        let unnamed = self.complete_request(&docker, spec, &mut body).await?;
        let body = self.renew_files(stopped, &found, spec, body).await?;
        compare_settings(&found, &body)?;
        self.compare_variables(&docker, &found, &body, spec).await?;
        let mounts = found.mounts.clone().unwrap_or_default();
        self.compare_mounts(mounts.clone(), body.host_config.clone().unwrap_or_default()).await?;
        let recorded = self.record_files(&spec.replica, id, &mounts).await;
        recorded.map_err(|error| StartFailure::Other(format!("cannot record its mounted files: {error}")))?;

        let networks = found.network_settings.and_then(|settings| settings.networks).unwrap_or_default();
        self.renew_address(&docker, id, &networks, &body).await?;
        self.watch_volumes(&docker, spec, id, unnamed).await?;
        self.name_container(&docker, spec, id, found.name.unwrap_or_default().trim_start_matches('/')).await;
        let has_other = networks.iter().any(|(name, endpoint)| !is_service_network(name, endpoint));
        Ok(spec.network_address.is_some() && has_other)
    }

    /// True if a container has ever been started. After a reboot, Podman 4 calls one that ran "configured".
    async fn has_started(&self, found: &ContainerInfo) -> bool {
        let (State::Created, Ok(docker)) = (found.state, self.client()) else { return true };
        let Ok(details) = call(self.inspect(&docker, &found.id)).await else { return true };
        details.state.and_then(|state| state.started_at).is_some_and(|at| !at.starts_with("0001-"))
    }

    /// Takes the newest container that has been started out of a list.
    pub(crate) async fn take_newest_started(&self, containers: &mut Vec<ContainerInfo>) -> Option<ContainerInfo> {
        for index in (0..containers.len()).rev() {
            if self.has_started(containers.get(index)?).await {
                return Some(containers.remove(index));
            }
        }
        None
    }

    /// Refuses a container that is older than its data. Its own files may not fit that data.
    async fn check_data_age(&self, found: &ContainerInspectResponse, spec: &StartSpec) -> Result<(), Misfit> {
        let created = found.created.as_ref().and_then(|time| time.parse::<Timestamp>().ok());
        let created = created.map(|time| SystemTime::UNIX_EPOCH + time.as_duration().unsigned_abs());
        for name in &spec.data {
            if self.find_last_installation(name).await > created {
                return Err(Misfit::Data);
            }
        }
        Ok(())
    }

    /// Records that a container belongs to this start from now on.
    async fn assign(
        &self,
        stopped: &ContainerInfo,
        found: &ContainerInspectResponse,
        spec: &StartSpec,
        engine_run: &str,
    ) -> Result<(), StartFailure> {
        let is_own = stopped.alloc == spec.alloc;
        let mut run = Run {
            alloc: spec.alloc,
            attempt: spec.attempt,
            boot: record::boot_id().unwrap_or_default(),
            engine: engine_run.to_owned(),
            previous_start: found.state.as_ref().and_then(|state| state.started_at.clone()).unwrap_or_default(),
            is_starting: true,
            ..self.describe_run(stopped)
        };
        if is_own {
            run.restarts_ns.drain(..run.restarts_ns.len().saturating_sub(MARKED_RESTARTS - 1));
            run.restarts_ns.push(wall_nanos());
        } else {
            run.since_ns = wall_nanos();
            run.restarts_ns.clear();
        }
        // The next agent can adopt an allocation's own container without the record, so a full disk bars no restart.
        if self.set_run(&stopped.id, Some(run)).await || is_own {
            return Ok(());
        }
        Err(StartFailure::Other("cannot record that it starts its earlier container".to_owned()))
    }

    /// The record of a container's latest run, also if that is its first.
    pub(super) fn describe_run(&self, found: &ContainerInfo) -> Run {
        self.dirs.find_run(&found.id).unwrap_or_else(|| Run {
            container: found.id.clone(),
            origin: found.origin,
            alloc: found.alloc,
            attempt: found.attempt,
            boot: found.boot.clone(),
            engine: String::new(),
            previous_start: String::new(),
            since_ns: 0,
            restarts_ns: Vec::new(),
            expires: None,
            is_reported: false,
            is_starting: false,
        })
    }

    /// Renews the container's `resolv.conf`, and the links of an engine that cannot see the agent's files.
    async fn renew_files(
        &self,
        stopped: &ContainerInfo,
        found: &ContainerInspectResponse,
        spec: &StartSpec,
        mut body: ContainerCreateBody,
    ) -> Result<ContainerCreateBody, StartFailure> {
        let is_resolv_conf = |target: &Option<String>| target.as_deref() == Some(RESOLV_CONF);
        let is_mounted = found.mounts.iter().flatten().any(|mount| is_resolv_conf(&mount.destination));
        if is_mounted && spec.workload.mounts().iter().all(|mount| normalize(&mount.target) != RESOLV_CONF) {
            self.renew_resolv_conf(spec).await;
            let file = self.dirs.container_attempt(spec.alloc, spec.attempt).join(mounts::RESOLV_FILE);
            let wanted = body.host_config.get_or_insert_default().mounts.get_or_insert_default();
            if !wanted.iter().any(|mount| is_resolv_conf(&mount.target)) {
                wanted.push(bind_file(&file, RESOLV_CONF));
            }
        }
        let name = format!("dunlin-{}-{}", stopped.origin.alloc, stopped.origin.attempt);
        let linked = self.renew_links(&name, body).await;
        linked.map_err(|error| StartFailure::Other(format!("cannot link its files for the engine: {error}")))
    }

    /// Refuses a container with an outdated variable, unless its files are worth more than that variable.
    async fn compare_variables(
        &self,
        docker: &Docker,
        found: &ContainerInspectResponse,
        body: &ContainerCreateBody,
        spec: &StartSpec,
    ) -> Result<(), Misfit> {
        let present: BTreeSet<&String> = found.config.iter().flat_map(|config| config.env.iter().flatten()).collect();
        let changed = body.env.iter().flatten().filter(|line| !present.contains(line));
        for (name, _) in changed.filter_map(|line| line.split_once('=')) {
            let may_stay = match name {
                "DUNLIN_ALLOC" => true,
                "DUNLIN_EPOCH" => !spec.reuse.needs_epoch,
                // A program in the host's network may listen at this address.
                "DUNLIN_ADDRESS" if spec.workload.is_on_host_network() => false,
                "DUNLIN_ADDRESS" | "DUNLIN_NODE" => self.has_own_files(docker, found).await,
                _ => false,
            };
            if !may_stay {
                return Err(Misfit::Variable(name.to_owned()));
            }
        }
        Ok(())
    }

    async fn compare_mounts(&self, found: Vec<MountPoint>, wanted: HostConfig) -> Result<(), Misfit> {
        let compared = blocking(move || Ok(find_changed_mount(&found, &wanted))).await;
        compared.unwrap_or_default().map_or(Ok(()), |target| Err(Misfit::Mount(target)))
    }
}

/// Compares the settings that a host or another container decides.
fn compare_settings(found: &ContainerInspectResponse, body: &ContainerCreateBody) -> Result<(), Misfit> {
    let command = found.config.as_ref().and_then(|config| config.cmd.as_ref());
    if body.cmd.as_ref().is_some_and(|wanted| !wanted.is_empty() && Some(wanted) != command) {
        return Err(Misfit::Command);
    }

    let empty = HostConfig::default();
    let has = found.host_config.as_ref().unwrap_or(&empty);
    let wanted = body.host_config.as_ref().unwrap_or(&empty);
    if list_bindings(has) != list_bindings(wanted) {
        return Err(Misfit::Ports);
    }

    let modes = |host: &HostConfig| [host.network_mode.clone(), host.pid_mode.clone(), host.ipc_mode.clone()];
    // The engine replaces the name of a container that is not dunlin's by its id.
    let names_peer = |mode: &str| mode.strip_prefix("container:").is_some_and(|peer| peer.len() == ID_LENGTH);
    let mut pairs = modes(wanted).into_iter().zip(modes(has));
    let has_other_volumes =
        has.volumes_from.iter().flatten().zip(wanted.volumes_from.iter().flatten()).any(|(a, b)| a != b);
    if has_other_volumes || pairs.any(|(wanted, has)| wanted.as_deref().is_some_and(names_peer) && wanted != has) {
        return Err(Misfit::Peer);
    }

    let mut networks = found.network_settings.iter().flat_map(|settings| settings.networks.iter().flatten());
    let is_inside = networks.any(|(name, endpoint)| is_service_network(name, endpoint));
    if is_inside && wanted.network_mode.is_none() { Err(Misfit::Network) } else { Ok(()) }
}

/// Each published port: its number inside, and its address and number on the host.
fn list_bindings(host: &HostConfig) -> BTreeSet<(&str, &str, &str)> {
    let mut all = BTreeSet::new();
    for (inner, bindings) in host.port_bindings.iter().flatten() {
        for binding in bindings.iter().flatten() {
            // Podman leaves the address out where it means 0.0.0.0.
            let address = binding.host_ip.as_deref().filter(|address| !address.is_empty()).unwrap_or("0.0.0.0");
            all.insert((inner.as_str(), address, binding.host_port.as_deref().unwrap_or_default()));
        }
    }
    all
}

/// The target of a wanted mount at which a container has another volume or path. Blocks.
fn find_changed_mount(found: &[MountPoint], wanted: &HostConfig) -> Option<String> {
    let mounts = wanted.mounts.iter().flatten().filter(|mount| mount.typ != Some(MountType::TMPFS));
    let mounts = mounts.filter_map(|mount| mount.source.as_deref().zip(mount.target.as_deref()));
    let binds = wanted.binds.iter().flatten().filter_map(|bind| bind.rsplit_once(':')?.0.split_once(':'));
    let is_mounted = |source: &str, target: &str| {
        let at_target =
            found.iter().find(|mount| mount.destination.as_deref().map(normalize) == Some(normalize(target)));
        at_target.is_some_and(|mount| {
            mount.name.as_deref() == Some(source)
                || mount.source.as_ref().is_some_and(|path| is_same_file(path, source))
        })
    };
    mounts.chain(binds).find(|(source, target)| !is_mounted(source, target)).map(|(_, target)| target.to_owned())
}

/// True if two paths are equal, or lead to one file. An engine may resolve links. Blocks.
fn is_same_file(one: &str, other: &str) -> bool {
    let identify = |path: &str| fs::metadata(path).ok().map(|file| (file.dev(), file.ino()));
    Path::new(&normalize(one)) == Path::new(&normalize(other))
        || identify(one).is_some_and(|id| Some(id) == identify(other))
}
