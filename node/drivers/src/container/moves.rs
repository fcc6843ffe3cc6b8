//! Puts the copy that a move, a promotion or a restore has completed in its place.
//!
//! Each volume or folder that is *sealed* has a record in `DATA/moves`. A copy is installed only if its record is for
//! that very data. No container starts with the data between the seal and the installation.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use bollard::models::VolumeCreateRequest;
use dunlin_atomic_file::{AtomicFile, Durability, ignore_missing};
use dunlin_core::contract::MoveFailure;
use dunlin_core::data::copies::{HeldSeal, InTheWay, Seal};
use dunlin_data::{CopiedRoot, CopyError, GroupCopy, Member, mount_point, old_copy};
use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{GroupId, MoveId, VolumeName};
use serde::{Deserialize, Serialize};

use super::calls::call;
use super::engine::Engine;
use super::engine::journals::records::{Version, read_version};
use super::offers::{engine_failure, is_dispensable, is_mount_free, on_thread, permanent, resolve};
use super::report::is_local;
use crate::Drivers;
use crate::files::{AllocDirs, make_private};
use crate::keeper::record;

/// Data that was in the way of a copy.
#[derive(Debug)]
pub struct RenamedData {
    /// Its new path.
    pub path: String,
    /// False for a volume without a standby, of which each move leaves an old copy.
    pub may_matter: bool,
}

/// The record of a volume or folder that is sealed.
#[derive(Clone, Debug, Serialize, Deserialize)]
struct Arrival {
    seal: Seal,
    member: Member,
    is_installed: bool,
    /// The files in it that may be databases, each as it has arrived. A journal fits no other version.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    files: BTreeMap<String, Version>,
}

fn file_name(volume: &VolumeName) -> String {
    format!("{:016x}.json", hash64(volume.0.as_bytes()))
}

/// Deletes data that a copy has replaced, and that the history has had. Returns false if some of it stays, as an
/// immutable file does. The copy is in its place by then, so the services need not wait for an operator.
fn delete_replaced(path: &Path) -> bool {
    tracing::info!(?path, "deletes the data that a copy has replaced; the history has had it");
    let deleted = std::fs::remove_file(path).or_else(|_| std::fs::remove_dir_all(path));
    deleted.inspect_err(|error| tracing::warn!(?path, %error, "cannot delete all of the replaced data")).is_ok()
}

impl Arrival {
    fn list(dirs: &AllocDirs) -> impl Iterator<Item = Self> {
        let files = std::fs::read_dir(dirs.moves()).into_iter().flatten().flatten();
        // A crash can leave a temporary file beside a record.
        let records = files.filter(|file| file.path().extension().is_some_and(|it| it == "json"));
        records.filter_map(|file| record::read(&dirs.moves(), file.file_name().to_str()?).ok()?)
    }

    const fn name(&self) -> &VolumeName {
        &self.member.root.name
    }

    fn remove(&self, dirs: &AllocDirs) -> io::Result<()> {
        ignore_missing(std::fs::remove_file(dirs.moves().join(file_name(self.name()))))?;
        std::fs::File::open(dirs.moves())?.sync_all()
    }

    fn save(&self, dirs: &AllocDirs) -> Result<(), CopyError> {
        let path = dirs.moves().join(file_name(self.name()));
        let write = || {
            make_private(&dirs.moves())?;
            AtomicFile::new(&path).private().write(&serde_json::to_vec(self)?, Durability::New)
        };
        write().map_err(|source| CopyError::File { path: path.clone(), source })
    }

    /// Records that the copy is in its place. `mounted` has the paths that may be databases. Blocks.
    fn save_as_installed(&self, mounted: &BTreeSet<String>, dirs: &AllocDirs) -> Result<(), MoveFailure> {
        let mut files = BTreeMap::new();
        for path in mounted {
            if let Ok(file) = std::fs::metadata(path)
                && file.is_file()
            {
                files.insert(path.clone(), read_version(&file));
            }
        }
        Self { is_installed: true, files, ..self.clone() }.save(dirs).map_err(permanent)
    }

    /// Renames the copy to the folder of its volume, or else to its path. Returns the new path of other data. Blocks.
    fn install(
        self,
        volume_folder: Option<PathBuf>,
        mounted: &BTreeSet<String>,
        copy: &GroupCopy,
        dirs: &AllocDirs,
    ) -> Result<Option<String>, MoveFailure> {
        let Member { root: CopiedRoot { name, staging, .. }, id } = &self.member;
        let destination = volume_folder.unwrap_or_else(|| resolve(&name.0));
        if let Err(error) = copy.hold_files(|| dunlin_data::inherit_label(staging, &destination)) {
            tracing::warn!(%name, %error, "cannot give a copy the SELinux label of its place");
        }
        if staging.parent() == Some(&destination) {
            return copy.hold_files(|| self.install_at_mount_point(&destination, mounted, dirs));
        }
        if is_dispensable(name, self.seal.group, &destination, staging) {
            old_copy::reopen_databases(&destination).map_err(permanent)?;
            let present = old_copy::find_kept(&destination).unwrap_or_else(|| destination.clone());
            // The services need not wait for its deletion: the holder clears it once the next standby is current.
            copy.absorb(&present, &staging.with_added_extension("old")).map_err(permanent)?;
        }
        old_copy::reopen(&destination).map_err(permanent)?;

        let beside = if name.is_folder() { &destination } else { staging };
        let aside = format!("{}.replaced-{}", beside.display(), self.seal.id);
        // A folder that could be replaced at the start of the move may have changed. It is too late to refuse.
        let may_replace = self.seal.in_the_way != InTheWay::Stays || name.is_folder();
        let free = may_replace.then_some(Path::new(&aside));
        let parents = copy.find_parents(name);
        let installed = copy.hold_files(|| dunlin_data::install(staging, *id, &destination, &parents, free));
        let mut set_aside = installed.map_err(permanent)?.then_some(aside);
        if self.seal.in_the_way == InTheWay::IsDeleted
            && let Some(path) = &set_aside
            && delete_replaced(path.as_ref())
        {
            set_aside = None;
        }
        self.save_as_installed(mounted, dirs)?;
        Ok(set_aside)
    }

    /// Files that have appeared since the offer end in a subfolder, whose path it returns. Blocks.
    fn install_at_mount_point(
        &self,
        place: &Path,
        mounted: &BTreeSet<String>,
        dirs: &AllocDirs,
    ) -> Result<Option<String>, MoveFailure> {
        let staging = &self.member.root.staging;
        let aside = place.join(format!(".replaced-{}", self.seal.id));
        let is_saved = self.seal.in_the_way == InTheWay::IsDeleted || is_mount_free(place, self.seal.group);
        let has_aside = mount_point::install(staging, self.member.id, place, &aside).map_err(permanent)?;
        let is_deleted = has_aside && is_saved && delete_replaced(&aside);

        self.save_as_installed(mounted, dirs)?;
        mount_point::remove_staging(staging);
        Ok((has_aside && !is_deleted).then(|| aside.display().to_string()))
    }
}

impl Drivers {
    /// Records that copies are complete, and wait for their new homes. Blocks.
    ///
    /// # Errors
    /// A record cannot be written.
    pub fn seal_data(&self, seal: Seal, members: &[Member]) -> Result<(), CopyError> {
        let dirs = &self.shared.engine.dirs;
        members.iter().try_for_each(|member| {
            Arrival { seal, member: member.clone(), is_installed: false, files: BTreeMap::new() }.save(dirs)
        })
    }

    /// Ends the seals of a group's copy, or only those of one order.
    ///
    /// # Errors
    /// A record cannot be removed.
    pub async fn unseal_data(&self, group: GroupId, id: Option<MoveId>) -> Result<(), MoveFailure> {
        let is_meant = move |it: &Arrival| it.seal.group == group && id.is_none_or(|id| it.seal.id == id);
        self.shared.engine.remove_arrivals(is_meant).await
    }

    /// The seals of a group's copy. Blocks.
    #[must_use]
    pub fn list_seals(&self, group: GroupId) -> BTreeMap<VolumeName, HeldSeal> {
        let own = Arrival::list(&self.shared.engine.dirs).filter(|arrival| arrival.seal.group == group);
        let seals = own.map(|Arrival { seal, member: Member { root, .. }, is_installed, .. }| {
            (root.name, HeldSeal { id: seal.id, since: seal.renewed.unwrap_or(root.since), is_installed })
        });
        seals.collect()
    }

    /// Puts a sealed copy in its place, and returns the new path of other data that was there. `mounted` has the
    /// paths in it that services mount by themselves.
    ///
    /// # Errors
    /// An operator has ended its seal, or it cannot be renamed.
    pub async fn install_data(
        &self,
        name: &VolumeName,
        mut mounted: BTreeSet<String>,
        copy: &Arc<GroupCopy>,
    ) -> Result<Option<RenamedData>, MoveFailure> {
        let engine = &self.shared.engine;
        let _sealed = engine.installing.read().await;
        let arrival = engine.read_arrival(name).await.map_err(permanent)?;
        let arrival = arrival.ok_or_else(|| permanent(format!("the copy of {} is gone", name.describe())))?;
        let may_matter = name.is_folder() || arrival.member.root.is_protected;
        // A restore can bring a single file before the services that mount it.
        mounted.extend(name.is_folder().then(|| name.0.clone()));
        let path = engine.install_arrival(arrival, mounted, Arc::clone(copy)).await?;
        Ok(path.map(|path| RenamedData { path, may_matter }))
    }
}

impl Engine {
    async fn read_arrival(&self, name: &VolumeName) -> io::Result<Option<Arrival>> {
        let dirs = self.dirs.clone();
        let file = file_name(name);
        crate::blocking::blocking(move || record::read(&dirs.moves(), &file)).await
    }

    async fn remove_arrivals(&self, is_meant: impl Fn(&Arrival) -> bool + Send + 'static) -> Result<(), MoveFailure> {
        let _alone = self.installing.write().await;
        let dirs = self.dirs.clone();
        let remove = move || {
            Arrival::list(&dirs).filter(|it| !it.is_installed && is_meant(it)).try_for_each(|it| it.remove(&dirs))
        };
        crate::blocking::blocking(remove).await.map_err(permanent)
    }

    async fn install_arrival(
        &self,
        arrival: Arrival,
        mounted: BTreeSet<String>,
        copy: Arc<GroupCopy>,
    ) -> Result<Option<String>, MoveFailure> {
        let CopiedRoot { name, labels, options, .. } = arrival.member.root.clone();
        let (docker, _) = self.connect_for_copy().await?;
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
                return Err(permanent(format!("volume {name} exists here, with a plugin or a device")));
            }
            volume_folder = Some(PathBuf::from(volume.mountpoint));
        }
        self.set_arriving(&name, None).await;
        self.forget_mark(&name).await;
        // A rename of the old copy may still be under way.
        drop(self.retiring.lock().await);
        let dirs = self.dirs.clone();
        let set_aside = on_thread(move || arrival.install(volume_folder, &mounted, &copy, &dirs)).await??;
        // The volume needs its holder.
        self.implicit.request_cleanup();
        Ok(set_aside)
    }

    /// Refuses a start with data whose copy is sealed and not installed. Whatever is at its place is not that data.
    pub(super) async fn check_installed(&self, name: &VolumeName) -> Result<(), String> {
        for root in Path::new(&name.0).ancestors().map(|root| VolumeName(root.display().to_string())) {
            let arrival =
                self.read_arrival(&root).await.map_err(|error| format!("cannot read the record of a move: {error}"))?;
            if arrival.is_some_and(|arrival| !arrival.is_installed) {
                return Err(format!(
                    "a move has not put {} in its place; if none is listed, run `dunlin volume home {root} NODE --now`",
                    root.describe()
                ));
            }
        }
        Ok(())
    }

    /// When a move, a promotion or a restore last put a copy in the place of this data, or of a folder around it.
    pub(super) async fn find_last_installation(&self, name: &VolumeName) -> Option<std::time::SystemTime> {
        let mut last = None;
        for root in Path::new(&name.0).ancestors().map(|root| VolumeName(root.display().to_string())) {
            let record = tokio::fs::metadata(self.dirs.moves().join(file_name(&root))).await;
            last = last.max(record.and_then(|record| record.modified()).ok());
        }
        last
    }

    /// The version of a mounted file that its last move, promotion or restore has brought, if that is recorded.
    pub(super) async fn find_arrived_version(&self, file: &str) -> io::Result<Option<Version>> {
        let last = self.find_last_installation(&VolumeName(file.to_owned())).await;
        for root in Path::new(file).ancestors().map(|root| VolumeName(root.display().to_string())) {
            // A folder around the file may have arrived after the file itself, or before it.
            let record = tokio::fs::metadata(self.dirs.moves().join(file_name(&root))).await;
            if record.and_then(|record| record.modified()).is_ok_and(|time| Some(time) == last) {
                return Ok(self.read_arrival(&root).await?.and_then(|arrival| arrival.files.get(file).copied()));
            }
        }
        Ok(None)
    }

    /// Ends the seal of a copy, because an operator says that the data at its place is the right one.
    pub(super) async fn unseal(&self, name: &VolumeName) {
        let unsealed = name.clone();
        if let Err(error) = self.remove_arrivals(move |arrival| *arrival.name() == unsealed).await {
            tracing::warn!(%name, ?error, "cannot end the seal of a moved copy");
        }
    }
}
