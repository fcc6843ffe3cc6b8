//! Finds the files of data that is copied to another node, and the places for the copies that this node receives.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::hash::{BuildHasher as _, RandomState};
use std::path::{Path, PathBuf};
use std::sync::LazyLock;

use bollard::Docker;
use bollard::models::{SystemInfo, Volume};
use dunlin_core::contract::{FetchOutcome, MoveFailure, StartFailure, Transfer};
use dunlin_core::data::backup::summary::Part;
use dunlin_core::data::copies::verdict::OfferedData;
use dunlin_core::view::mounts::is_within;
use dunlin_data::{
    CopiedRoot, CopyError, Examined, Original, STAGING_PREFIX, choose_staging_parent, mount_point, old_copy,
};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, BranchId, GroupId, Lineage, MoveId, MovedData, VolumeName};
use futures_util::future::join_all;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::bound_volumes::explain_exclusion;
use super::calls::{call, describe_error, status};
use super::engine::Engine;
use super::report::is_local;
use super::running_writers::{Writers, check_writers};
use super::volumes::sees_host;
use crate::Drivers;
use crate::files::AllocDirs;

/// The folder for copies of volumes, in the engine's root. The engine takes each folder in `volumes` for a volume.
pub(crate) const ENGINE_STAGING: &str = "dunlin-copies";

/// Tells this run of the agent from all others. Nothing on the disk could, because that may return to a snapshot.
static RUN: LazyLock<u64> = LazyLock::new(|| RandomState::new().hash_one(()));

/// The data that a node offers to another.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Offer {
    /// The group in whose name the other node holds the copy.
    pub group: GroupId,
    /// Set if the stream ends with the last cut of this move.
    pub moving: Option<MoveId>,
    /// True if the other node may rename data that is in the way.
    pub may_replace: bool,
    /// True if the home keeps the copy itself. That serves history and backups even if it could not be renamed in.
    #[serde(skip)]
    pub is_to_itself: bool,
    /// True if the home can leave out a new root that the other node cannot take.
    pub may_exclude: bool,
    /// The id of the boot in which the offering host runs.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub boot: Option<String>,
    /// Describes how the engine maps the users of containers to those of the host. Empty if it does not.
    user_mapping: String,
    roots: Vec<OfferedRoot>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct OfferedRoot {
    data: OfferedData,
    is_protected: bool,
    is_marked: bool,
    /// The labels and options of a volume.
    labels: BTreeMap<String, String>,
    options: BTreeMap<String, String>,
    /// Its place on the node that offers it. None if it is gone.
    #[serde(skip)]
    path: Option<PathBuf>,
}

impl Offer {
    /// Its volumes and folders.
    #[must_use]
    pub fn data(&self) -> Vec<OfferedData> {
        self.roots.iter().map(|root| root.data.clone()).collect()
    }

    pub(super) fn marked_folders(&self) -> impl Iterator<Item = &VolumeName> {
        self.roots.iter().filter(|root| root.is_marked && !root.data.is_file).map(|root| &root.data.name)
    }

    fn names(&self) -> BTreeSet<VolumeName> {
        self.roots.iter().map(|root| root.data.name.clone()).collect()
    }
}

/// Why data cannot be offered or accepted.
#[derive(Debug)]
pub enum OfferError {
    /// This root cannot be copied, for this reason.
    Unfit(VolumeName, String),
    /// Something else has failed.
    Failed(MoveFailure),
}

impl From<MoveFailure> for OfferError {
    fn from(failure: MoveFailure) -> Self {
        Self::Failed(failure)
    }
}

impl From<OfferError> for MoveFailure {
    fn from(error: OfferError) -> Self {
        match error {
            OfferError::Unfit(name, why) => permanent(format!("{}: {why}", name.describe())),
            OfferError::Failed(failure) => failure,
        }
    }
}

pub(super) fn permanent(why: impl Display) -> MoveFailure {
    MoveFailure::Permanent(why.to_string())
}

pub(super) fn engine_failure(error: bollard::errors::Error) -> MoveFailure {
    MoveFailure::Transient(describe_error(&error))
}

/// Sorts an error of a copy by whether it may pass.
#[must_use]
pub fn judge_copy_error(error: CopyError) -> MoveFailure {
    match error {
        CopyError::Stream(_) | CopyError::Busy | CopyError::Cancelled | CopyError::Writers(_) => {
            MoveFailure::Transient(error.to_string())
        }
        other => permanent(other),
    }
}

/// Runs long work with files on a thread of its own, for which the agent does not wait when it stops.
///
/// # Errors
/// The thread cannot start, or panics.
pub async fn on_thread<T: Send + 'static>(work: impl FnOnce() -> T + Send + 'static) -> Result<T, MoveFailure> {
    let (done, result) = tokio::sync::oneshot::channel();
    let thread = std::thread::Builder::new().name("copy".into()).spawn(move || done.send(work()).is_ok());
    thread.map_err(|error| MoveFailure::Transient(format!("cannot start a thread: {error}")))?;
    result.await.map_err(|_| permanent("the thread that copies has panicked"))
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
pub(super) fn resolve(path: &str) -> PathBuf {
    old_copy::resolve(Path::new(path))
}

/// The final place of a volume or folder, and the staging folder of its copy on the same file system. Blocks.
pub(super) fn find_places(
    name: &VolumeName,
    group: GroupId,
    info: &SystemInfo,
    dirs: &AllocDirs,
) -> (PathBuf, PathBuf) {
    if name.is_folder() {
        let place = resolve(&name.0);
        let folder = format!("{STAGING_PREFIX}{:016x}", hash64(name.0.as_bytes()) ^ group.0);
        let staging = choose_staging_parent(&place, &dirs.folder_copies()).join(folder);
        return (place, staging);
    }
    let root = Path::new(info.docker_root_dir.as_deref().unwrap_or_default());
    (root.join("volumes").join(&name.0).join("_data"), root.join(ENGINE_STAGING).join(format!("{name}.{group}")))
}

/// Checks that the folders and files in a root are really there, and no links to other places. Blocks.
fn check_nested(roots: &MovedData, nested: &[VolumeName]) -> Result<(), MoveFailure> {
    for name in nested {
        let place = resolve(&name.0);
        if !roots.keys().any(|root| is_within(&name.0, &root.0) && place.starts_with(resolve(&root.0))) {
            return Err(permanent(format!(
                "{name} is a link to {}, outside the folder that is copied",
                place.display()
            )));
        }
    }
    Ok(())
}

/// Lets a file that an editor has replaced go on with the lineage of its last offer. Within one branch, its disk cannot
/// have returned to a snapshot.
fn recall_lineage(file: &mut OfferedData, branch: BranchId) {
    static OFFERED: Mutex<BTreeMap<VolumeName, Lineage>> = Mutex::new(BTreeMap::new());
    let mut offered = OFFERED.lock();
    let last = offered.entry(file.name.clone()).or_default();
    if file.mark.is_none() && last.ends_on(branch) {
        file.lineage.clone_from(last);
    } else {
        last.clone_from(&file.lineage);
    }
}

/// Reads the marks of the protected roots, and decides which of them get one. Blocks.
fn examine(
    roots: &mut [OfferedRoot],
    size_limits: &BTreeMap<VolumeName, Option<u64>>,
    to: NodeId,
    is_move: bool,
) -> Result<(), OfferError> {
    for root in roots.iter_mut() {
        let Some(path) = &root.path else { continue };
        let branch = BranchId::new(*RUN, to, root.data.since);
        let Some(limit) = size_limits.get(&root.data.name) else {
            // Data that has had a standby takes its mark along. Its points would otherwise look like forks.
            if let Some(mark) = dunlin_data::find_mark(path)
                && is_move
            {
                root.data.set_mark(Some(mark), !path.is_dir(), branch);
                root.is_marked = true;
            }
            continue;
        };
        match dunlin_data::examine(path, *limit) {
            Ok(Examined { mark, is_file }) => root.data.set_mark(mark, is_file, branch),
            Err(error @ CopyError::File { .. }) => return Err(permanent(error).into()),
            Err(error @ CopyError::TooLarge(_)) => {
                let name = &root.data.name;
                let why = format!("{error}; `dunlin volume protect standby {name}` copies it anyway");
                return Err(OfferError::Unfit(name.clone(), why));
            }
            Err(error) => return Err(OfferError::Unfit(root.data.name.clone(), error.to_string())),
        }
        if root.data.is_file {
            recall_lineage(&mut root.data, branch);
        }
    }
    // A mark changes a file's stamp, so the next cut reads it again. Files get one only in a group without a folder.
    let has_folder = roots.iter().any(|root| root.is_protected && !root.data.is_file);
    for root in roots {
        root.is_marked |= root.is_protected && !(root.data.is_file && has_folder);
        if !root.is_marked && root.data.mark.is_none() {
            root.data.lineage = Lineage::default();
        }
    }
    Ok(())
}

/// True if a group's copy may replace a folder unasked, because that has nothing of its own. Blocks.
pub(super) fn is_dispensable(name: &VolumeName, group: GroupId, place: &Path, staging: &Path) -> bool {
    name.is_folder() && (old_copy::is_replaceable(place, group) || old_copy::is_part_of_copy(place, staging))
}

/// True if a group's copy may take over a mount point. Other data could not be renamed out of it. Blocks.
pub(super) fn is_mount_free(place: &Path, group: GroupId) -> bool {
    mount_point::is_unused(place) || old_copy::is_replaceable(place, group)
}

/// Checks that a copy could take its place. Blocks.
fn prepare(offer: &Offer, root: &OfferedRoot, info: &SystemInfo, dirs: &AllocDirs) -> Result<CopiedRoot, OfferError> {
    let OfferedRoot {
        data: OfferedData { name, since, lineage, .. }, is_protected, is_marked, labels, options, ..
    } = root.clone();
    let (destination, mut staging) = find_places(&name, offer.group, info, dirs);
    // A restore saves the data at its place as a point, and then replaces it.
    let is_restore = root.path.is_some() && !offer.is_to_itself;
    if is_restore {
        dunlin_data::check_replaceable(&destination).map_err(permanent)?;
    }
    let may_lie_inside = name.is_folder() && !root.data.is_file && (root.path.is_none() || is_restore);
    if may_lie_inside && mount_point::is_mount_point(&destination) {
        let inside = destination.join(staging.file_name().unwrap_or_default());
        // A file that appears later must not cost the group its copy.
        let may_use = is_restore || (offer.may_replace && inside.exists()) || is_mount_free(&destination, offer.group);
        if may_use && dunlin_data::check_destination(&inside, &inside).is_ok() {
            return Ok(CopiedRoot { name, since, is_protected, is_marked, labels, options, lineage, staging: inside });
        }
        // `--replace` would not help.
        if !inside.exists() && !may_use && old_copy::find_note(&destination).is_some() {
            return Err(permanent(format!(
                "the old copy in its mount point {destination:?} has changed; remove the files that \
                 `dunlin problems` names, or delete that copy as its note says"
            ))
            .into());
        }
        if !offer.may_replace && !inside.exists() && !may_use {
            return Err(permanent(CopyError::OtherMount(destination)).into());
        }
    }

    let present = old_copy::find_kept(&destination).unwrap_or_else(|| destination.clone());
    if !offer.may_replace
        && dunlin_data::is_occupied(&present).map_err(permanent)?
        && !is_dispensable(&name, offer.group, &destination, &staging)
    {
        let name = name.describe();
        return Err(permanent(match old_copy::find_note(&destination) {
            Some(_) => format!("its old copy of {name} may have edits; `dunlin volume move --replace` renames that"),
            None => format!("{name} exists there already; `dunlin volume move --replace` renames that"),
        })
        .into());
    }

    if !offer.is_to_itself
        && let Err(error) = dunlin_data::check_destination(&staging, &destination)
    {
        // A project quota or an encrypted folder forbids renames even within one mount.
        let mut checked = Err(error);
        if name.is_folder() && matches!(checked, Err(CopyError::OtherMount(_))) {
            // Only the installation creates missing folders, because it knows their owners and modes.
            let nearest = destination.ancestors().skip(1).find(|folder| folder.is_dir()).unwrap_or(&destination);
            staging = nearest.join(staging.file_name().unwrap_or_default());
            checked = dunlin_data::check_destination(&staging, &destination);
        }
        match checked {
            // A new root must not cost the others their copy.
            Err(error @ (CopyError::OtherMount(_) | CopyError::NotLocal(_)))
                if offer.may_exclude && root.data.mark.is_none() && offer.roots.len() > 1 && name.is_folder() =>
            {
                return Err(OfferError::Unfit(name, format!("on its standby, {error}")));
            }
            checked => checked.map_err(permanent)?,
        }
    }
    Ok(CopiedRoot { name, since, is_protected, is_marked, labels, options, lineage, staging })
}

/// The place of a volume or folder on this node, and the engine's record of a volume. None if it is not there.
pub(super) async fn locate(
    docker: &Docker,
    name: &VolumeName,
) -> Result<Option<(PathBuf, Option<Volume>)>, MoveFailure> {
    let (path, volume) = match name.is_folder() {
        true => (PathBuf::from(&name.0), None),
        false => match call(docker.inspect_volume(&name.0)).await {
            Err(error) if status(&error) == Some(404) => return Ok(None),
            found => found.map(|volume| (PathBuf::from(&volume.mountpoint), Some(volume))).map_err(engine_failure)?,
        },
    };
    let is_elsewhere = volume.as_ref().is_some_and(|volume| !is_local(volume));
    Ok((is_elsewhere || tokio::fs::try_exists(&path).await.map_err(permanent)?).then_some((path, volume)))
}

/// The new path of a folder or file whose old copy has left its place.
async fn find_kept(name: &VolumeName) -> Result<Option<VolumeName>, MoveFailure> {
    let path = PathBuf::from(&name.0);
    let kept = on_thread(move || old_copy::find_kept(&path)).await?;
    Ok(kept.map(|kept| VolumeName(kept.display().to_string())))
}

impl Drivers {
    /// Describes data for the node `to`. Data that is gone is part of the offer, because its standby may have it.
    ///
    /// # Errors
    /// The data cannot be copied, or the engine does not answer.
    pub async fn offer_data(
        &self,
        transfer: &Transfer,
        to: NodeId,
        moving: Option<MoveId>,
    ) -> Result<Offer, OfferError> {
        let (docker, info) = self.shared.engine.connect_for_copy().await?;
        self.shared.engine.reopen_old_copies(transfer.roots.keys()).await.map_err(permanent)?;
        let mut roots = Vec::new();
        for (name, since) in &transfer.roots {
            let (path, volume) = locate(&docker, name).await?.unzip();
            let volume = volume.flatten();
            if let Some(volume) = volume.as_ref().filter(|volume| !is_local(volume)) {
                return Err(OfferError::Unfit(name.clone(), explain_exclusion(volume)));
            }
            self.shared.engine.write_owed_mark(name, path.clone()).await?;
            roots.push(OfferedRoot {
                data: OfferedData::unmarked(name.clone(), *since),
                is_protected: transfer.protected.contains_key(name),
                is_marked: false,
                labels: volume.iter().flat_map(|volume| volume.labels.clone()).collect(),
                options: volume.iter().flat_map(|volume| volume.options.clone()).collect(),
                path,
            });
        }
        let size_limits = transfer.protected.clone();
        let roots =
            on_thread(move || examine(&mut roots, &size_limits, to, moving.is_some()).map(|()| roots)).await??;
        let user_mapping = describe_user_mapping(&info);
        Ok(Offer {
            group: transfer.group,
            moving,
            may_replace: transfer.may_replace,
            may_exclude: false,
            boot: crate::keeper::record::boot_id().ok(),
            is_to_itself: false,
            user_mapping,
            roots,
        })
    }

    /// The files of an offer.
    ///
    /// # Errors
    /// Some are gone, or are no data with which a container may start here.
    pub async fn find_originals(&self, offer: &Offer, transfer: &Transfer) -> Result<Vec<Original>, MoveFailure> {
        let engine = &self.shared.engine;
        let (docker, _) = engine.connect_for_copy().await?;
        if offer.moving.is_some() {
            check_writers(&docker, &offer.names(), Writers::ForeignAnd(&BTreeSet::new())).await?;
        }
        for name in transfer.roots.keys().chain(&transfer.nested) {
            engine.check_installed(name).await.map_err(permanent)?;
            engine.check_mark(&docker, name).await.map_err(permanent)?;
            engine.await_arrival(&docker, name).await.map_err(permanent)?;
        }
        let checked = transfer.clone();
        on_thread(move || check_nested(&checked.roots, &checked.nested)).await??;
        let original = |root: &OfferedRoot| {
            let name = &root.data.name;
            let gone =
                || permanent(format!("{} is gone; `dunlin volume rm {name} --forget` gives it up", name.describe()));
            let path = root.path.clone().ok_or_else(gone)?;
            let owed_mark = (offer.moving.is_none() && !root.data.is_file).then(|| engine.locate_owed_mark(name));
            Ok(Original { path, lineage: root.is_marked.then(|| root.data.lineage.clone()), owed_mark })
        };
        offer.roots.iter().map(original).collect()
    }

    /// The place of a volume or folder that exists here, even if it is empty.
    ///
    /// # Errors
    /// The engine does not answer.
    pub async fn find_place(&self, name: &VolumeName) -> Result<Option<PathBuf>, MoveFailure> {
        let (docker, _) = self.shared.engine.connect_for_copy().await?;
        Ok(locate(&docker, name).await?.map(|(path, _)| path))
    }

    /// The places of those of these volumes and folders that hold data here, or the new paths of their old copies.
    /// With `must_be_unused`, no container may write to them, and the entries of an old mount point return to their
    /// place, because the caller is about to read them.
    ///
    /// # Errors
    /// One does, or the engine does not answer.
    pub async fn find_data(
        &self,
        names: &BTreeSet<VolumeName>,
        must_be_unused: bool,
    ) -> Result<Vec<(VolumeName, PathBuf)>, MoveFailure> {
        let (docker, _) = self.shared.engine.connect_for_copy().await?;
        if must_be_unused {
            check_writers(&docker, names, Writers::All).await?;
        }
        let mut found = Vec::new();
        for name in names {
            let present = match name.is_folder() {
                true => find_kept(name).await?,
                false => None,
            };
            let Some((path, _)) = locate(&docker, present.as_ref().unwrap_or(name)).await? else { continue };
            let place = tokio::fs::canonicalize(&path).await.map_err(permanent)?;
            let checked = place.clone();
            let has_data = move || {
                if must_be_unused {
                    old_copy::reopen_databases(&checked)?;
                }
                match mount_point::is_mount_point(&checked) {
                    true if must_be_unused && old_copy::has_closed_entries(&checked) => {
                        old_copy::reopen_entries(&checked).map(|()| true)
                    }
                    true => Ok(!mount_point::is_unused(&checked)),
                    false => dunlin_data::is_occupied(&checked),
                }
            };
            if on_thread(has_data).await?.map_err(permanent)? {
                found.push((name.clone(), place));
            }
        }
        Ok(found)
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
                FetchOutcome::Failed(StartFailure::Other(why)) => {
                    return Err(permanent(format!("image {image}: {why}")));
                }
                FetchOutcome::Failed(StartFailure::PortTaken(..)) => {
                    return Err(permanent(format!("no image {image}")));
                }
            }
        }
        Ok(has_all)
    }

    /// Describes how the engine maps the users of containers. None if it does not answer.
    pub async fn find_user_mapping(&self) -> Option<String> {
        self.shared.engine.connect_for_copy().await.ok().map(|(_, info)| describe_user_mapping(&info))
    }

    /// Finds the staging folders for the data of a backup, which the order `id` restores.
    ///
    /// # Errors
    /// The data could not take its place on this host.
    pub async fn accept_backup(&self, part: &Part, id: MoveId) -> Result<Vec<CopiedRoot>, MoveFailure> {
        let roots = part.roots.iter().map(|(name, root)| OfferedRoot {
            data: OfferedData::unmarked(name.clone(), root.since),
            is_protected: false,
            is_marked: false,
            labels: root.labels.clone(),
            options: root.options.clone(),
            path: None,
        });
        let roots = roots.collect();
        let user_mapping = part.user_mapping.clone().or(self.find_user_mapping().await).unwrap_or_default();
        self.accept_data(&Offer {
            group: GroupId(id.0),
            moving: Some(id),
            may_replace: true,
            may_exclude: false,
            boot: None,
            is_to_itself: false,
            user_mapping,
            roots,
        })
        .await
        .map_err(MoveFailure::from)
    }

    /// Finds the staging folders for a point that replaces the data of this node, which is `me`.
    ///
    /// # Errors
    /// The point could not take its place. Or a container writes to the data, and is foreign or among `running_on`.
    pub async fn accept_restore(
        &self,
        transfer: &Transfer,
        me: NodeId,
        running_on: &BTreeSet<AllocId>,
    ) -> Result<Vec<CopiedRoot>, MoveFailure> {
        let (docker, _) = self.shared.engine.connect_for_copy().await?;
        let offer = self.offer_data(transfer, me, None).await?;
        let labelled = running_on.iter().map(|alloc| self.shared.engine.dirs.find_origin(*alloc)).collect();
        check_writers(&docker, &offer.names(), Writers::ForeignAnd(&labelled)).await?;
        Ok(self.accept_data(&offer).await?)
    }

    /// Finds the staging folders for an offer.
    ///
    /// # Errors
    /// The data could not take its place on this host.
    pub async fn accept_data(&self, offer: &Offer) -> Result<Vec<CopiedRoot>, OfferError> {
        let (docker, info) = self.shared.engine.connect_for_copy().await?;
        if describe_user_mapping(&info) != offer.user_mapping {
            return Err(permanent(format!(
                "the two engines map the users of containers differently; the data needs {}",
                Some(&*offer.user_mapping).filter(|it| !it.is_empty()).unwrap_or("no mapping")
            ))
            .into());
        }
        if offer.moving.is_some() {
            check_writers(&docker, &offer.names(), Writers::All).await?;
        }
        let offer = offer.clone();
        let dirs = self.shared.engine.dirs.clone();
        on_thread(move || offer.roots.iter().map(|root| prepare(&offer, root, &info, &dirs)).collect()).await?
    }
}

impl Engine {
    pub(super) async fn connect_for_copy(&self) -> Result<(Docker, SystemInfo), MoveFailure> {
        let docker =
            self.client().map_err(|_| MoveFailure::Transient("the container engine does not answer".into()))?;
        // The engine runs several programs for each answer, and a takeover asks for each volume.
        let mut last = call(async { Ok(self.info_for_copies.lock().await) }).await.map_err(engine_failure)?;
        if let Some((_, info)) = last.as_ref().filter(|(at, _)| at.elapsed().as_secs() < 10) {
            return Ok((docker, info.clone()));
        }

        let info = call(docker.info()).await.map_err(engine_failure)?;
        if !sees_host(&info).await {
            return Err(permanent("the agent does not see the files of its container engine"));
        }
        *last = Some((tokio::time::Instant::now(), info.clone()));
        Ok((docker, info))
    }
}
