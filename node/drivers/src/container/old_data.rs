//! Puts away the data whose home this node has ceased to be. A user's folder stays in its place, as an old copy.

use std::io;
use std::path::Path;
use std::sync::Arc;

use dunlin_core::access::folders;
use dunlin_core::contract::{MoveFailure, StartSpec};
use dunlin_core::text::quoted;
use dunlin_core::view::mounts::{is_listed_cache, normalize};
use dunlin_data::{GroupCopy, old_copy};
use dunlin_gossip::model::{GroupId, MountSource, Slot, VolumeName};

use super::offers::{find_places, on_thread, permanent, resolve};
use crate::Drivers;
use crate::files::AllocDirs;

/// True for a host path, unless dunlin has made it in a place of its own.
fn belongs_to_user(name: &VolumeName, dirs: &AllocDirs) -> bool {
    let path = Path::new(&name.0);
    name.is_folder() && !path.starts_with(folders::ROOT) && !path.starts_with(dirs.copies())
}

fn format_note(name: &VolumeName, host: &str, to: &str) -> String {
    let word = quoted(&name.0);
    format!(
        "This is an old copy. dunlin has moved {name} from {host} to {to}.\n\
         No service uses this copy, and it lacks all later changes. You may delete it.\n\
         \n\
         See where the data is now:  dunlin volume ls\n\
         Bring it back to that path: dunlin volume move {word} {host}\n"
    )
}

/// Refuses a start that would write to an old copy. If an operator has made that copy the data again, its note goes.
/// A cache folder may start from an old copy, and then loses its note too. Blocks.
pub(super) fn check_old_copies(spec: &StartSpec) -> io::Result<()> {
    let homes = || spec.data.iter().filter(|name| name.is_folder());
    for name in homes() {
        old_copy::remove_note(&resolve(&name.0)).map_err(io::Error::other)?;
    }

    let shipments = spec.workload.shipments();
    for mount in spec.workload.mounts().iter().filter(|mount| !mount.read_only) {
        let MountSource::Host(host) = &mount.source else { continue };
        let path = normalize(&host.path);
        let is_shipped = shipments.iter().any(|it| it.source == path && it.tree.as_file().is_some());
        let is_new = !is_shipped && !homes().any(|name| Path::new(&path).starts_with(&name.0));
        // A global service uses whatever each host has.
        if is_new
            && !matches!(spec.replica.slot, Slot::Node(_))
            && let Some(note) = old_copy::find_note(Path::new(&path))
        {
            let is_memory = spec.memory.keys().any(|name| Path::new(&path).starts_with(&name.0));
            if is_memory || is_listed_cache(&spec.implicit.caches, &mount.target) {
                old_copy::remove_note(&resolve(&path)).map_err(io::Error::other)?;
                // The note of an enclosing folder stays, and would invite its reader to delete the cache.
                if old_copy::find_note(Path::new(&path)).is_none() {
                    continue;
                }
            }
            return Err(io::Error::other(format!("{path} is an old copy on its host; see {}", note.display())));
        }
    }
    Ok(())
}

impl Drivers {
    /// Leaves a note in each of a user's folders among these, which says that its data has moved from `host` to `to`.
    ///
    /// # Errors
    /// A note cannot be written.
    pub async fn write_notes(&self, names: &[VolumeName], host: &str, to: &str) -> Result<(), MoveFailure> {
        for name in names.iter().filter(|name| belongs_to_user(name, &self.shared.engine.dirs)).cloned() {
            let text = format_note(&name, host, to);
            on_thread(move || old_copy::write_note(&resolve(&name.0), &text)).await?.map_err(permanent)?;
        }
        Ok(())
    }

    /// Gives up old data that a point has. A volume leaves its place, and becomes the base of the next copy that the
    /// copy receives. A user's folder stays, and must have its note.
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
                    return old_copy::record_saved(&path, group).map_err(io::Error::other);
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
}
