//! The links that lead from the target of a database's mount to the file in its journal's volume.
//!
//! The place of that volume repeats the target, so the mounts of a container tell which links it needs. That includes
//! the mounts which it borrows through `volumes_from`.

use std::fs::{self, File};
use std::io;
use std::path::PathBuf;

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{HostConfig, Mount, MountPoint, MountType};
use bollard::query_parameters::UploadToContainerOptions;
use dunlin_core::contract::StartSpec;
use nix::sched::{CloneFlags, setns, unshare};
use rustix::fs::CWD;
use rustix::mount::{MoveMountFlags, OpenTreeFlags, move_mount, open_tree};

use super::JournalFolder;
use crate::blocking::blocking;
use crate::container::calls::call;
use crate::container::engine::Engine;

const FOLDERS: &str = "/.dunlin/databases";

/// The place in a container of the volume for the database that its service mounts at `target`.
pub(crate) fn name_folder(target: &str) -> String {
    format!("{FOLDERS}{target}")
}

/// The place of the link to a mount, if that is a database in its journal's volume.
pub(crate) fn find_link(mount: &MountPoint) -> Option<&str> {
    let (folder, _) = mount.destination.as_deref()?.strip_prefix(FOLDERS)?.rsplit_once('/')?;
    (mount.typ.as_deref() == Some("bind") && folder.starts_with('/')).then_some(folder)
}

fn pack_links(mounts: &[MountPoint]) -> io::Result<Option<Vec<u8>>> {
    let mut archive = tar::Builder::new(Vec::new());
    let mut has_links = false;
    for mount in mounts {
        let (Some(link), Some(file)) = (find_link(mount), &mount.destination) else { continue };
        // A service's own mount takes the place of a borrowed one.
        if mounts.iter().any(|other| other.destination.as_deref() == Some(link)) {
            continue;
        }

        let mut header = tar::Header::new_gnu();
        header.set_entry_type(tar::EntryType::Symlink);
        header.set_mode(0o777);
        header.set_size(0);
        header.set_uid(0);
        header.set_gid(0);
        archive.append_link(&mut header, link.trim_start_matches('/'), file)?;
        has_links = true;
    }
    has_links.then(|| archive.into_inner()).transpose()
}

/// Mounts each link on itself, in the mount namespace of a container's process. Blocks.
fn mount_links(id: &str, pid: i64, links: &[PathBuf]) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/mnt"))?;
    // The id belongs to another process if the container has just exited or the agent has its own PID namespace.
    if !fs::read_to_string(format!("/proc/{pid}/cgroup"))?.contains(id) {
        return Err(io::Error::other("the agent does not see the container's process"));
    }

    let mount_all = || {
        unshare(CloneFlags::CLONE_FS)?;
        setns(&namespace, CloneFlags::CLONE_NEWNS)?;
        let flags = OpenTreeFlags::OPEN_TREE_CLONE | OpenTreeFlags::OPEN_TREE_CLOEXEC;
        for link in links.iter().filter(|link| link.is_symlink()) {
            let mount = open_tree(CWD, link, flags | OpenTreeFlags::AT_SYMLINK_NOFOLLOW)?;
            move_mount(&mount, "", CWD, link, MoveMountFlags::MOVE_MOUNT_F_EMPTY_PATH)?;
        }
        Ok(())
    };
    // A thread cannot leave that namespace again, so a short-lived one enters it.
    std::thread::scope(|scope| {
        let thread = std::thread::Builder::new().spawn_scoped(scope, mount_all)?;
        thread.join().map_err(|_| io::Error::other("a thread has panicked"))?
    })
}

impl Engine {
    /// Creates the links to the databases of a container that has not started yet.
    pub(crate) async fn link_databases(&self, docker: &Docker, id: &str, mounts: &[MountPoint]) -> Result<(), Error> {
        let Some(archive) = pack_links(mounts)? else { return Ok(()) };
        let options = UploadToContainerOptions { path: "/".to_owned(), ..Default::default() };
        call(docker.upload_to_container(id, Some(options), bollard::body_full(archive.into()))).await
    }

    /// Records that a container has started with its databases. It also keeps that from deleting or replacing their
    /// links, as Docker does for a mounted file, because a new file in that place would get no copy.
    pub(crate) async fn secure_databases(&self, id: &str, spec: &StartSpec) {
        let (false, Ok(docker)) = (spec.implicit.written_paths.is_empty(), self.client()) else { return };
        let secured = async {
            let found = call(self.inspect(&docker, id)).await?;
            let mounts = found.mounts.unwrap_or_default();
            let links: Vec<PathBuf> = mounts.iter().filter_map(find_link).map(PathBuf::from).collect();
            if links.is_empty() {
                return Ok(());
            }

            let id = id.to_owned();
            let pid = found.state.and_then(|state| state.pid).filter(|pid| *pid > 0);
            let pinned = blocking(move || pid.map_or(Ok(()), |pid| mount_links(&id, pid, &links))).await;

            let records = self.dirs.journals();
            let _alone = self.saving_journals.lock().await;
            let record = move || {
                let is_mounted =
                    |it: &&JournalFolder| mounts.iter().any(|mount| mount.name.as_ref() == Some(&it.volume));
                JournalFolder::list(&records)?.iter().filter(is_mounted).try_for_each(JournalFolder::record_start)
            };
            Ok::<(), Error>(blocking(record).await.and(pinned)?)
        };
        if let Err(error) = secured.await {
            tracing::info!(container = id, %error, "cannot protect the link to a database, or record its start");
        }
    }

    /// Mounts each database that a request borrows through `volumes_from` at the place of its link. A read-only
    /// container takes no link.
    pub(super) async fn mount_borrowed(&self, docker: &Docker, host: &mut HostConfig) -> Result<(), Error> {
        for peer in host.volumes_from.clone().unwrap_or_default() {
            let mounts = call(self.inspect(docker, peer.trim_end_matches(":ro"))).await?.mounts.unwrap_or_default();
            for mount in &mounts {
                let Some(link) = find_link(mount) else { continue };
                let own = host.mounts.iter().flatten().filter_map(|own| own.target.as_deref());
                let bound = host.binds.iter().flatten().filter_map(|bind| bind.split(':').nth(1));
                if own.chain(bound).any(|target| target == link) {
                    continue;
                }
                host.mounts.get_or_insert_default().push(Mount {
                    typ: Some(MountType::BIND),
                    source: mount.source.clone(),
                    target: Some(link.to_owned()),
                    read_only: Some(peer.ends_with(":ro")),
                    ..Mount::default()
                });
            }
        }
        Ok(())
    }
}
