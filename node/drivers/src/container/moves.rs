//! Finds the files of data that moves to another node, and puts the data that arrives in its place.
//!
//! Each volume or folder that arrives has a record in `DATA/moves`. A copy is installed only if its record is sealed
//! for that very data. No container starts with the data between the seal and the installation.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::io;
use std::path::{Path, PathBuf};

use bollard::Docker;
use bollard::models::{ContainerSummary, SystemInfo, VolumeCreateRequest};
use bollard::query_parameters::ListContainersOptions;
use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use dunlin_core::contract::{FetchOutcome, MoveFailure, StartFailure, Transfer};
use dunlin_core::storage::is_within;
use dunlin_data::{CopyError, CopyId, Staging};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{MoveId, MovedData, VolumeName};
use futures_util::future::join_all;
use serde::{Deserialize, Serialize};

use super::calls::{call, describe_error, status};
use super::engine::Engine;
use super::report::{OURS, container_name, is_local, label, writes};
use super::volumes::sees_host;
use crate::Drivers;
use crate::files::{AllocDirs, make_private};
use crate::keeper::record;

/// The folder for copies of volumes, in the engine's root. The engine takes each folder in `volumes` for a volume.
const ENGINE_STAGING: &str = "dunlin-moves";

/// The data that a node offers to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Offer {
    id: MoveId,
    may_replace: bool,
    /// Describes how the engine maps the users of containers to those of the host. Empty if it does not.
    user_mapping: String,
    roots: Vec<OfferedRoot>,
}

impl Offer {
    /// The names of its volumes and folders.
    pub fn names(&self) -> impl Iterator<Item = &VolumeName> {
        self.roots.iter().map(|root| &root.name)
    }
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct OfferedRoot {
    name: VolumeName,
    since: Hlc,
    /// The labels and options of a volume.
    labels: BTreeMap<String, String>,
    options: BTreeMap<String, String>,
}

/// The record of a volume or folder that arrives.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Arrival {
    id: MoveId,
    root: OfferedRoot,
    staging: PathBuf,
    /// Its place, without links. The engine has the last word for a volume.
    destination: PathBuf,
    /// Where other data that is in the way goes, if the operator allows that.
    aside: Option<PathBuf>,
    state: State,
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
enum State {
    Receiving,
    /// The copy is complete.
    Sealed(CopyId),
    Installed,
}

fn file_name(volume: &VolumeName) -> String {
    format!("{:016x}.json", hash64(volume.0.as_bytes()))
}

impl Arrival {
    fn new(offer: &Offer, root: OfferedRoot, engine_root: &Path) -> Self {
        let name = &root.name.0;
        let (destination, staging) = if root.name.is_folder() {
            let place = resolve(name);
            (place.clone(), place.with_file_name(format!(".dunlin-move-{:016x}", hash64(name.as_bytes()))))
        } else {
            (engine_root.join("volumes").join(name).join("_data"), engine_root.join(ENGINE_STAGING).join(name))
        };
        let beside = if root.name.is_folder() { &destination } else { &staging };
        let aside = offer.may_replace.then(|| format!("{}.replaced-{}", beside.display(), offer.id).into());
        Self { id: offer.id, root, staging, destination, aside, state: State::Receiving }
    }

    /// The copies of a move that are not installed.
    fn list(dirs: &AllocDirs, id: MoveId) -> Vec<Self> {
        let files = std::fs::read_dir(dirs.moves()).into_iter().flatten().flatten();
        let all = files.filter_map(|file| record::read::<Self>(&dirs.moves(), file.file_name().to_str()?).ok()?);
        all.filter(|arrival| arrival.id == id && arrival.state != State::Installed).collect()
    }

    fn discard(&self, dirs: &AllocDirs) -> Result<(), MoveFailure> {
        dunlin_data::discard(&self.staging).map_err(judge_copy_error)?;
        ignore_missing(std::fs::remove_file(dirs.moves().join(file_name(&self.root.name)))).map_err(lasting)
    }

    fn read(dirs: &AllocDirs, volume: &VolumeName) -> io::Result<Option<Self>> {
        record::read(&dirs.moves(), &file_name(volume))
    }

    fn save(&self, dirs: &AllocDirs) -> Result<(), CopyError> {
        let path = dirs.moves().join(file_name(&self.root.name));
        let write = || {
            make_private(&dirs.moves())?;
            AtomicFile::new(&path).private().write(&serde_json::to_vec(self)?, Durability::New)
        };
        write().map_err(|source| CopyError::File { path: path.clone(), source })
    }
}

/// The staging folders of a transfer that this node has accepted.
#[derive(Debug)]
pub struct Reception {
    /// One for each root of the offer.
    pub stagings: Vec<Staging>,
    arrivals: Vec<Arrival>,
    dirs: AllocDirs,
}

impl Reception {
    /// Records that all copies are complete. Blocks.
    ///
    /// # Errors
    /// A record cannot be written.
    pub fn seal(&self) -> Result<(), CopyError> {
        for (arrival, staging) in self.arrivals.iter().zip(&self.stagings) {
            Arrival { state: State::Sealed(staging.copy_id()?), ..arrival.clone() }.save(&self.dirs)?;
        }
        Ok(())
    }
}

fn lasting(why: impl Display) -> MoveFailure {
    MoveFailure::Lasting(why.to_string())
}

fn engine_failure(error: bollard::errors::Error) -> MoveFailure {
    MoveFailure::Passing(describe_error(&error))
}

/// Sorts an error of a copy by whether it may pass.
#[must_use]
pub fn judge_copy_error(error: CopyError) -> MoveFailure {
    match error {
        CopyError::Stream(_) | CopyError::Busy(_) | CopyError::Cancelled => MoveFailure::Passing(error.to_string()),
        other => lasting(other),
    }
}

async fn on_disk<T: Send + 'static>(
    work: impl FnOnce() -> Result<T, MoveFailure> + Send + 'static,
) -> Result<T, MoveFailure> {
    tokio::task::spawn_blocking(work).await.map_err(lasting)?
}

/// With `userns-remap`, the engine's root is named after the first mapped user and group.
fn describe_user_mapping(info: &SystemInfo) -> String {
    let has = |name: &str| info.security_options.iter().flatten().any(|option| option == name);
    let root = info.docker_root_dir.as_deref().unwrap_or_default();
    match (has("name=userns"), has("name=rootless")) {
        (true, _) => format!("userns-remap {}", root.rsplit('/').next().unwrap_or_default()),
        (false, true) => format!("rootless {}", nix::unistd::geteuid()),
        (false, false) => String::new(),
    }
}

/// The place of a folder or file. If its path is a link, as to a data disk, the link stays.
fn resolve(path: &str) -> PathBuf {
    std::fs::canonicalize(path).unwrap_or_else(|_| path.into())
}

/// Checks that the folders and files in a root are really there, and no links to other places. Blocks.
fn check_nested(roots: &MovedData, nested: &[VolumeName]) -> Result<(), MoveFailure> {
    for name in nested {
        let place = resolve(&name.0);
        if !roots.keys().any(|root| is_within(&name.0, &root.0) && place.starts_with(resolve(&root.0))) {
            return Err(lasting(format!("{name} is a link to {}, outside the folder that moves", place.display())));
        }
    }
    Ok(())
}

/// Checks that a copy could take its place, and opens its staging folder. Blocks.
fn prepare(arrival: &Arrival, dirs: &AllocDirs) -> Result<Staging, MoveFailure> {
    if arrival.aside.is_none() && dunlin_data::is_occupied(&arrival.destination).map_err(lasting)? {
        let name = arrival.root.name.describe();
        return Err(lasting(format!("{name} exists there already; remove it, or use `dunlin volume move --replace`")));
    }
    let staging = Staging::open(&arrival.staging).map_err(judge_copy_error)?;
    arrival.save(dirs).and_then(|()| staging.check_destination(&arrival.destination)).map_err(lasting)?;
    Ok(staging)
}

impl Drivers {
    /// Describes data for its target, and returns the paths of its files.
    ///
    /// # Errors
    /// The data is missing or cannot move, or a container that dunlin did not start writes to it.
    pub async fn offer_data(&self, id: MoveId, transfer: &Transfer) -> Result<(Offer, Vec<PathBuf>), MoveFailure> {
        let Transfer { roots: data, nested, may_replace, .. } = transfer;
        let engine = &self.shared.engine;
        let (docker, info) = engine.connect_for_move().await?;
        check_writers(&docker, &data.keys().cloned().collect(), Writers::Foreign).await?;
        // Data with which no container may start here must not start one elsewhere.
        for name in data.keys().chain(nested) {
            engine.check_installed(name).await.map_err(lasting)?;
            engine.await_arrival(&docker, name).await.map_err(lasting)?;
        }
        let checked = transfer.clone();
        on_disk(move || check_nested(&checked.roots, &checked.nested)).await?;
        let user_mapping = describe_user_mapping(&info);
        let mut offer = Offer { id, may_replace: *may_replace, user_mapping, roots: Vec::new() };
        let mut paths = Vec::new();
        for (name, since) in data {
            let mut root = OfferedRoot { name: name.clone(), since: *since, labels: [].into(), options: [].into() };
            let mut path = PathBuf::from(&name.0);
            if !name.is_folder() {
                let volume = match call(docker.inspect_volume(&name.0)).await {
                    Err(error) if status(&error) == Some(404) => return Err(lasting(format!("volume {name} is gone"))),
                    found => found.map_err(engine_failure)?,
                };
                if !is_local(&volume) {
                    return Err(lasting(format!("volume {name} keeps its data in a plugin or on a device")));
                }
                root.labels.extend(volume.labels);
                root.options.extend(volume.options);
                path = volume.mountpoint.into();
            }
            offer.roots.push(root);
            paths.push(path);
        }
        Ok((offer, paths))
    }

    /// Checks that no container at all writes to the data of an offer.
    ///
    /// # Errors
    /// One does, or the engine does not answer.
    pub async fn check_unused(&self, offer: &Offer) -> Result<(), MoveFailure> {
        let (docker, _) = self.shared.engine.connect_for_move().await?;
        check_writers(&docker, &offer.names().cloned().collect(), Writers::All).await
    }

    /// Fetches images, each with whether it may be pulled. Returns false if some are still on their way.
    ///
    /// # Errors
    /// An image cannot be had.
    pub async fn fetch_images(&self, images: &BTreeMap<String, bool>) -> Result<bool, MoveFailure> {
        let fetches = images.iter().map(|(image, may_pull)| self.shared.engine.fetch(image, *may_pull));
        let mut has_all = true;
        for (image, outcome) in images.keys().zip(join_all(fetches).await) {
            match outcome {
                FetchOutcome::Here => {}
                FetchOutcome::Coming | FetchOutcome::Failed(StartFailure::NoDriver) => has_all = false,
                FetchOutcome::Failed(StartFailure::Other(why)) => return Err(lasting(format!("image {image}: {why}"))),
                FetchOutcome::Failed(StartFailure::PortTaken(..)) => return Err(lasting(format!("no image {image}"))),
            }
        }
        Ok(has_all)
    }

    /// Accepts an offer. An earlier seal of the same data ends here.
    ///
    /// # Errors
    /// The data could not take its place on this host.
    pub async fn accept_data(&self, offer: Offer) -> Result<Reception, MoveFailure> {
        let engine = &self.shared.engine;
        let (docker, info) = engine.connect_for_move().await?;
        if describe_user_mapping(&info) != offer.user_mapping {
            return Err(lasting("the two engines map the users of containers differently"));
        }
        check_writers(&docker, &offer.names().cloned().collect(), Writers::All).await?;
        let engine_root = PathBuf::from(info.docker_root_dir.unwrap_or_default());
        let dirs = engine.dirs.clone();
        let _alone = engine.installing.lock().await;
        on_disk(move || {
            let earlier = Arrival::list(&dirs, offer.id);
            for other in earlier.iter().filter(|other| offer.names().all(|name| *name != other.root.name)) {
                other.discard(&dirs)?;
            }
            let arrivals: Vec<_> =
                offer.roots.iter().map(|root| Arrival::new(&offer, root.clone(), &engine_root)).collect();
            let stagings = arrivals.iter().map(|arrival| prepare(arrival, &dirs)).collect::<Result<_, _>>()?;
            Ok(Reception { stagings, arrivals, dirs })
        })
        .await
    }

    /// Puts sealed copies in their places, and returns the new paths of other data that was there. Repeating it is
    /// harmless.
    ///
    /// # Errors
    /// This node has no sealed copy of that data, or it cannot be renamed.
    pub async fn install_data(&self, data: &MovedData) -> Result<Vec<String>, MoveFailure> {
        let engine = &self.shared.engine;
        let _alone = engine.installing.lock().await;
        let mut set_aside = Vec::new();
        for (name, since) in data {
            let arrival = engine.read_arrival(name).await.map_err(lasting)?.filter(|it| it.root.since == *since);
            match arrival {
                Some(Arrival { state: State::Installed, .. }) => {}
                Some(arrival @ Arrival { state: State::Sealed(copy), id, .. }) => {
                    let dirs = engine.dirs.clone();
                    let others = on_disk(move || Ok(Arrival::list(&dirs, id))).await?;
                    // The records of one handover may arrive apart.
                    if let Some(other) = others.iter().find(|other| !data.contains_key(&other.root.name)) {
                        return Err(MoveFailure::Passing(format!(
                            "this node is not the home of {} yet",
                            other.root.name
                        )));
                    }
                    set_aside.extend(engine.install_arrival(arrival, copy).await?);
                }
                _ => return Err(lasting(format!("the copy of {} is gone", name.describe()))),
            }
        }
        Ok(set_aside)
    }

    /// Deletes the copies of a move that will not be completed.
    ///
    /// # Errors
    /// A transfer still writes to one, or it cannot be deleted.
    pub async fn discard_data(&self, id: MoveId) -> Result<(), MoveFailure> {
        let engine = &self.shared.engine;
        let _alone = engine.installing.lock().await;
        let dirs = engine.dirs.clone();
        on_disk(move || Arrival::list(&dirs, id).iter().try_for_each(|arrival| arrival.discard(&dirs))).await
    }
}

/// The containers that must not write to data.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writers {
    /// Those that dunlin did not start.
    Foreign,
    All,
}

/// True if a container mounts a folder above this one for writing. Monitors mount the host's root, and do not count.
fn writes_above(container: &ContainerSummary, name: &VolumeName) -> bool {
    let writable = container.mounts.iter().flatten().filter(|mount| mount.rw == Some(true));
    writable.filter_map(|mount| mount.source.as_ref()).any(|source| source.len() > 1 && is_within(&name.0, source))
}

async fn check_writers(docker: &Docker, names: &BTreeSet<VolumeName>, which: Writers) -> Result<(), MoveFailure> {
    let running = call(docker.list_containers(None::<ListContainersOptions>)).await.map_err(engine_failure)?;
    for container in running.iter().filter(|it| which == Writers::All || label(it, OURS).is_none()) {
        if let Some(name) = names.iter().find(|name| writes(container, name) || writes_above(container, name)) {
            return Err(lasting(format!("container {} writes to {}", container_name(container), name.describe())));
        }
    }
    Ok(())
}

impl Engine {
    async fn connect_for_move(&self) -> Result<(Docker, SystemInfo), MoveFailure> {
        let docker = self.client().map_err(|_| MoveFailure::Passing("the container engine does not answer".into()))?;
        let info = call(docker.info()).await.map_err(engine_failure)?;
        if !sees_host(&info).await {
            return Err(lasting("the agent does not see the files of its container engine"));
        }
        Ok((docker, info))
    }

    async fn read_arrival(&self, name: &VolumeName) -> io::Result<Option<Arrival>> {
        let dirs = self.dirs.clone();
        let name = name.clone();
        crate::blocking::blocking(move || Arrival::read(&dirs, &name)).await
    }

    async fn install_arrival(&self, arrival: Arrival, copy: CopyId) -> Result<Option<String>, MoveFailure> {
        let OfferedRoot { name, labels, options, .. } = arrival.root.clone();
        let (docker, _) = self.connect_for_move().await?;
        let mut volume_folder = None;
        if !name.is_folder() {
            // The engine does not notice a volume whose folder is renamed in.
            let request = VolumeCreateRequest {
                name: Some(name.0.clone()),
                labels: Some(labels.into_iter().collect()),
                driver_opts: Some(options.into_iter().collect()),
                ..VolumeCreateRequest::default()
            };
            let volume = call(docker.create_volume(request)).await.map_err(engine_failure)?;
            if !is_local(&volume) {
                return Err(lasting(format!("volume {name} exists here, with a plugin or a device")));
            }
            volume_folder = Some(PathBuf::from(volume.mountpoint));
        }
        self.set_arriving(&name, None).await;
        let dirs = self.dirs.clone();
        let set_aside = on_disk(move || {
            let destination = volume_folder.as_ref().unwrap_or(&arrival.destination);
            let installed = dunlin_data::install(&arrival.staging, copy, destination, arrival.aside.as_deref());
            let has_replaced = installed.map_err(lasting)?;
            let set_aside = arrival.aside.as_ref().filter(|_| has_replaced).map(|path| path.display().to_string());
            Arrival { state: State::Installed, ..arrival }.save(&dirs).map_err(lasting)?;
            Ok(set_aside)
        });
        let set_aside = set_aside.await?;
        // The volume needs its holder.
        self.implicit.request_cleanup();
        Ok(set_aside)
    }

    /// Refuses a start with data whose copy is sealed and not installed. Whatever is at its place is not that data.
    pub(super) async fn check_installed(&self, name: &VolumeName) -> Result<(), String> {
        for root in Path::new(&name.0).ancestors().map(|root| VolumeName(root.display().to_string())) {
            let arrival =
                self.read_arrival(&root).await.map_err(|error| format!("cannot read the record of a move: {error}"))?;
            if arrival.is_some_and(|arrival| matches!(arrival.state, State::Sealed(_))) {
                return Err(format!(
                    "a move has not put {} in its place; if none is listed, run `dunlin volume home {root} NODE --now`",
                    root.describe()
                ));
            }
        }
        Ok(())
    }

    /// Ends the seal of a copy, because an operator says that the data at its place is the right one.
    pub(super) async fn unseal(&self, name: &VolumeName) {
        let Ok(Some(arrival @ Arrival { state: State::Sealed(_), .. })) = self.read_arrival(name).await else { return };
        let dirs = self.dirs.clone();
        if let Err(error) =
            on_disk(move || Arrival { state: State::Receiving, ..arrival }.save(&dirs).map_err(lasting)).await
        {
            tracing::warn!(%name, ?error, "cannot end the seal of a moved copy");
        }
    }
}
