//! Puts away the data whose home this node has ceased to be. A user's folder stays on the host, as an old copy.

use std::io;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use dunlin_core::access::folders;
use dunlin_core::contract::{MoveFailure, StartSpec};
use dunlin_core::text::quoted;
use dunlin_core::view::mounts::{is_listed_cache, normalize};
use dunlin_data::mount_point;
use dunlin_data::old_copy::{self, DATABASES_ANNOUNCEMENT, Link, NOTE, Retirement};
use dunlin_data::{CopyError, GroupCopy};
use dunlin_gossip::model::{GroupId, MountSource, Slot, VolumeName};

use super::engine::Engine;
use super::offers::{find_places, on_thread, permanent, resolve};
use crate::Drivers;
use crate::blocking::blocking;
use crate::files::AllocDirs;

/// True for a host path, unless dunlin has made it in a place of its own.
fn belongs_to_user(name: &VolumeName, dirs: &AllocDirs) -> bool {
    let path = Path::new(&name.0);
    name.is_folder() && !path.starts_with(folders::ROOT) && !path.starts_with(dirs.copies())
}

/// `kept` is the new path of an old copy that has left its place.
fn format_note(name: &VolumeName, host: &str, to: &str, kept: Option<&Path>) -> String {
    let word = quoted(&name.0);
    let opening = format!(
        "dunlin has moved {name} from {host} to {to}.\n\
         No service uses the old copy on {host}, and it lacks all later changes.\n\
         \n\
         See where the data is now:  dunlin volume ls\n\
         Bring it back to that path: dunlin volume move {word} {host}\n\
         \n"
    );
    let place = resolve(&name.0);
    if mount_point::is_mount_point(&place) {
        return opening + &describe_mount_point(&place) + &describe_databases(&place);
    }
    if let Some(kept) = kept {
        return opening + &describe_link(&place, kept);
    }
    let databases = if place.is_dir() { describe_databases(&place) } else { String::new() };
    format!(
        "{opening}Files that you put here reach no service; `dunlin problems` names them.\n\
         Take what you need before you delete the old copy. To use it anyway, delete this note.\n{databases}"
    )
}

fn describe_databases(place: &Path) -> String {
    let place = quoted(&place.to_string_lossy());
    format!(
        "\n{DATABASES_ANNOUNCEMENT} that lead nowhere, so that no backup job reads their old rows.\n\
         That waits until the services are ready on their new host. A hidden file here lists them for dunlin.\n\
         A note beside each says how to use or delete it. Follow those before you delete this one.\n\
         List those notes:           find {place} -name '*.{NOTE}'\n"
    )
}

fn format_database_note(place: &Path, kept: &Path) -> String {
    "dunlin has moved this database to another host, with the folder around it.\n\
     Files in this folder with its name and -wal, -shm or -journal belong to it. Delete them with it.\n\
     See where the data is now:  dunlin volume ls\n\
     \n"
    .to_owned()
        + &describe_link(place, kept)
}

/// Explains the link at `place`. `kept` is the new path of the old copy.
fn describe_link(place: &Path, kept: &Path) -> String {
    let place = quoted(&place.to_string_lossy());
    let private = quoted(&kept.parent().unwrap_or(kept).to_string_lossy());
    let kept = quoted(&kept.to_string_lossy());
    format!(
        "The path is now a link that leads nowhere, so that programs which still use it fail.\n\
         \n\
         Delete the old copy:        sudo rm -r {private}\n\
         Then free the path:         rm {place}  # and delete this note\n\
         Use it without dunlin:      rm {place} && sudo mv {kept} {place}  # and delete this note\n"
    )
}

fn describe_mount_point(place: &Path) -> String {
    let entries = quoted(&old_copy::locate_entries(place).to_string_lossy());
    let place = quoted(&place.to_string_lossy());
    format!(
        "Files that you put here reach no service; `dunlin problems` names them.\n\
         The old files become links that lead nowhere, so that programs which still use them fail.\n\
         They stay if the folder has a Compose file, a Dockerfile or a Git checkout; skip these commands then.\n\
         \n\
         First remove the links:     sudo find {place} -maxdepth 1 -lname '/proc/moved-by-dunlin/*.old/*' -delete\n\
         Then delete the old copy:   sudo rm -r {entries}  # and delete this note\n\
         Or use it without dunlin:   sudo find {entries} -mindepth 1 -maxdepth 1 -exec mv -n -t {place} {{}} +  \
         # and delete this note\n"
    )
}

/// Refuses a start that would use an old copy. If an operator has made that copy the data again, its note goes.
/// A cache folder may start from an old copy, and then loses its note too. Blocks.
pub(super) fn check_old_copies(spec: &StartSpec) -> io::Result<()> {
    let homes = || spec.data.iter().filter(|name| name.is_folder());
    for name in homes() {
        old_copy::remove_note(&resolve(&name.0)).map_err(io::Error::other)?;
    }

    let shipments = spec.workload.shipments();
    for mount in spec.workload.mounts() {
        let MountSource::Host(host) = &mount.source else { continue };
        let path = normalize(&host.path);
        let place = Path::new(&path);
        let is_shipped =
            shipments.iter().any(|it| it.source == path && (mount.read_only || it.tree.as_file().is_some()));
        if is_shipped || homes().any(|name| place.starts_with(&name.0)) {
            continue;
        }

        // A global service writes to whatever each host has.
        let is_global = matches!(spec.replica.slot, Slot::Node(_));
        let is_cache = spec.memory.keys().any(|name| place.starts_with(&name.0))
            || is_listed_cache(&spec.implicit.caches, &mount.target);
        if !mount.read_only && (is_global || is_cache) {
            old_copy::reopen(place).map_err(io::Error::other)?;
        }
        // The note of an enclosing folder stays, and would invite its reader to delete the cache.
        if !mount.read_only && is_cache && !is_global {
            old_copy::remove_note(&resolve(&path)).map_err(io::Error::other)?;
        }

        let may_use =
            (mount.read_only || is_global) && Link::find(place).is_none() && !old_copy::has_closed_entries(place);
        if !may_use && let Some(note) = old_copy::find_note(place) {
            return Err(io::Error::other(format!("{path} is an old copy on its host; see {}", note.display())));
        }
    }
    Ok(())
}

impl Engine {
    /// Puts the old copies among these names back in their places, because this node is their home again.
    pub(super) async fn reopen_old_copies<'a>(&self, names: impl Iterator<Item = &'a VolumeName>) -> io::Result<()> {
        let folders: Vec<VolumeName> = names.filter(|name| name.is_folder()).cloned().collect();
        if folders.is_empty() {
            return Ok(());
        }
        drop(self.retiring.lock().await);
        let reopen = move || folders.iter().try_for_each(|name| old_copy::reopen(Path::new(&name.0)));
        blocking(move || reopen().map_err(io::Error::other)).await
    }
}

/// A user's folder or file whose data has moved to another node.
#[derive(Debug)]
pub struct MovedFolder {
    /// Its path.
    pub name: VolumeName,
    /// See [`Retirement::last_cut_at`].
    pub last_cut_at: Option<SystemTime>,
    /// How far it is from being a point of history.
    pub stage: OldCopyStage,
}

/// The progress of an old copy towards its point of history, which decides what may leave its place.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum OldCopyStage {
    /// See [`Retirement::awaits_point`].
    AwaitsPoint,
    /// It is about to be released, which may read it once more.
    IsSaved,
    /// Its data has had no standby.
    GetsNoPoint,
}

impl Drivers {
    /// Makes a user's folder an old copy, whose note says that its data has moved from `host` to `to`. Does nothing
    /// unless `is_old` confirms that this node has not become its home again. A later start waits for the rename.
    ///
    /// # Errors
    /// The note cannot be written.
    pub async fn retire_folder(
        &self,
        moved: MovedFolder,
        host: &str,
        to: &str,
        is_old: impl Future<Output = Result<bool, MoveFailure>>,
    ) -> Result<(), MoveFailure> {
        let engine = &self.shared.engine;
        let MovedFolder { name, last_cut_at, stage } = moved;
        let _retiring = engine.retiring.lock().await;
        if !belongs_to_user(&name, &engine.dirs) || !is_old.await? {
            return Ok(());
        }

        let folder = engine.dirs.old_copies();
        let host = host.to_owned();
        let to = to.to_owned();
        let retire = move || {
            let awaits_point = stage == OldCopyStage::AwaitsPoint;
            let retirement = Retirement { folder: &folder, last_cut_at, awaits_point };
            let place = resolve(&name.0);
            old_copy::retire(&place, retirement, |kept| format_note(&name, &host, &to, kept))?;
            if stage == OldCopyStage::GetsNoPoint {
                old_copy::close_entries(&place, &folder, format_database_note);
            }
            Ok::<_, CopyError>(())
        };
        on_thread(retire).await?.map_err(permanent)
    }

    /// Gives up old data that a point has. A volume leaves its place, and becomes the base of the next copy that the
    /// copy receives. A user's folder stays on the host, and must have its note.
    ///
    /// # Errors
    /// A container writes to the data, or it cannot be renamed.
    pub async fn release_data(
        &self,
        group: GroupId,
        name: VolumeName,
        copy: &Arc<GroupCopy>,
    ) -> Result<(), MoveFailure> {
        let (_, info) = self.shared.engine.connect_for_copy().await?;
        if let Some((name, path)) = self.find_data(&[name.clone()].into(), true).await?.pop() {
            let copy = Arc::clone(copy);
            let dirs = self.shared.engine.dirs.clone();
            let release = move || {
                if belongs_to_user(&name, &dirs) {
                    let place = resolve(&name.0);
                    old_copy::close_entries(&place, &dirs.old_copies(), format_database_note);
                    return old_copy::record_saved(&place, group).map_err(io::Error::other);
                }
                copy.absorb(&path, &find_places(&name, group, &info, &dirs).1).map_err(io::Error::other)?;
                // The engine expects a volume to have its folder.
                if name.is_folder() { Ok(()) } else { std::fs::create_dir(&path) }
            };
            on_thread(release).await?.map_err(permanent)?;
        }

        self.shared.engine.forget_data(&name).await;
        if !name.is_folder()
            && let Err(why) = self.shared.engine.remove_volume(&name.0).await
        {
            tracing::warn!(%name, why, "cannot remove a volume whose old data is saved; it stays, empty");
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{AllocId, ContainerOption, HostPath, Mount, Workload};

    use super::*;
    use crate::tests::adoption::container_spec;

    #[test]
    fn only_a_listed_cache_starts_from_an_old_copy() {
        let folder = tempfile::tempdir().unwrap();
        old_copy::write_note(folder.path(), "moved").unwrap();
        let source = MountSource::Host(HostPath { path: folder.path().display().to_string(), ..HostPath::default() });
        let mut spec = container_spec(AllocId(1));
        let Workload::Docker(image) = &mut spec.workload else { panic!("it is a container") };
        image.options =
            vec![ContainerOption::Mounts(vec![Mount { target: "/media".into(), read_only: false, source }])];

        spec.implicit.caches = vec!["/".into()];
        assert!(check_old_copies(&spec).is_err());

        spec.implicit.caches = vec!["/media".into()];
        check_old_copies(&spec).unwrap();
        assert_eq!(old_copy::find_note(folder.path()), None);
    }

    #[test]
    fn renamed_old_copy_is_refused_to_a_reader_and_returns_for_a_cache() {
        let root = tempfile::tempdir().unwrap();
        let place = resolve(&root.path().to_string_lossy()).join("media");
        std::fs::create_dir_all(place.join("films")).unwrap();
        let retirement = Retirement { folder: &root.path().join("old"), last_cut_at: None, awaits_point: false };
        old_copy::retire(&place, retirement, |_| "moved".to_owned()).unwrap();
        let check = |read_only| {
            let source = MountSource::Host(HostPath { path: place.display().to_string(), ..HostPath::default() });
            let mut spec = container_spec(AllocId(1));
            let Workload::Docker(image) = &mut spec.workload else { panic!("it is a container") };
            image.options = vec![ContainerOption::Mounts(vec![Mount { target: "/media".into(), read_only, source }])];
            spec.implicit.caches = vec!["/media".into()];
            check_old_copies(&spec)
        };

        assert!(check(true).is_err());
        check(false).unwrap();
        assert!(place.is_dir());
    }
}
