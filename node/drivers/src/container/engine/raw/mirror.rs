//! Mounts the agent's files for an engine that cannot see the data directory, such as Docker's snap.
//!
//! Every engine sees its own root folder. So the files get hard links in `ROOT/dunlin-NODE/CONTAINER`, and the
//! container mounts those. A write through a link reaches the agent's file, and deleting a link loses nothing.

use std::fs;
use std::io::{self, ErrorKind};
use std::os::unix::fs::{MetadataExt as _, lchown, symlink};
use std::path::{Path, PathBuf};

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::{ContainerCreateBody, ContainerCreateResponse, Mount};
use dunlin_gossip::model::AllocId;

use crate::Drivers;
use crate::blocking::blocking;
use crate::container::calls::text;
use crate::container::engine::Engine;
use crate::files::{AllocDirs, make_private};

/// How Docker begins to name a source that it does not find.
const UNSEEN: &str = "bind source path does not exist: ";

impl Engine {
    /// Creates a container with this name. If the engine does not find the agent's files, it gets links to them.
    pub(crate) async fn create_named(
        &self,
        docker: &Docker,
        name: &str,
        mut body: ContainerCreateBody,
    ) -> Result<ContainerCreateResponse, Error> {
        let data_dir = self.dirs.data_dir();
        let is_unseen = |error: &Error| {
            text(error).split_once(UNSEEN).is_some_and(|(_, source)| Path::new(source).starts_with(data_dir))
        };
        let refusal = match self.create_as_is(docker, name, body.clone()).await {
            Err(error) if is_unseen(&error) => error,
            created => return created,
        };
        let dirs = self.dirs.clone();
        let mirror = self.find_mirror().await.map(|mirror| mirror.join(name));
        let linked = blocking(move || {
            let folder = mirror.ok_or_else(|| io::Error::other("the agent does not see the engine's folder"))?;
            let mounts = body.host_config.iter_mut().flat_map(|host| host.mounts.iter_mut().flatten());
            link_mounts(&dirs, &folder, mounts).map(|()| body)
        });
        match linked.await {
            Ok(body) => self.create_as_is(docker, name, body).await,
            Err(error) => Err(Error::DockerResponseServerError {
                status_code: 400,
                message: format!("{}; it cannot see {}, and {error}", text(&refusal), data_dir.display()),
            }),
        }
    }

    /// Renews the links of a container that was created with some, and points the request's mounts at them.
    pub(crate) async fn renew_links(
        &self,
        name: &str,
        mut body: ContainerCreateBody,
    ) -> io::Result<ContainerCreateBody> {
        let Some(folder) = self.find_mirror().await.map(|mirror| mirror.join(name)) else { return Ok(body) };
        let dirs = self.dirs.clone();
        blocking(move || {
            if folder.try_exists()? {
                let mounts = body.host_config.iter_mut().flat_map(|host| host.mounts.iter_mut().flatten());
                link_mounts(&dirs, &folder, mounts)?;
            }
            Ok(body)
        })
        .await
    }

    /// This node's folder of links, which may not exist yet. None if the agent does not see the engine's root folder.
    async fn find_mirror(&self) -> Option<PathBuf> {
        let root = PathBuf::from(self.describe().await.ok()?.root_dir.as_ref()?);
        tokio::fs::try_exists(&root).await.ok()?.then(|| root.join(format!("dunlin-{}", self.node)))
    }

    /// Deletes the links of runs whose files are gone, and the folder once it is empty.
    pub(crate) async fn sweep_mirror(&self) {
        let Some(mirror) = self.find_mirror().await else { return };
        let dirs = self.dirs.clone();
        if let Err(error) = blocking(move || sweep(&dirs, &mirror)).await {
            tracing::warn!(%error, "links to the files of removed containers stay in the engine's folder");
        }
    }
}

impl Drivers {
    /// Deletes the links that removed containers had to the agent's files.
    pub async fn sweep_mirror(&self) {
        self.shared.engine.sweep_mirror().await;
    }
}

/// Links the source of each mount from the data directory into `folder`, and points the mount at the link.
fn link_mounts<'a>(dirs: &AllocDirs, folder: &Path, mounts: impl Iterator<Item = &'a mut Mount>) -> io::Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    make_private(folder)?;
    for (number, mount) in mounts.enumerate() {
        let Some(source) = mount.source.as_ref().map(PathBuf::from) else { continue };
        if !source.starts_with(dirs.data_dir()) {
            continue;
        }
        let link = folder.join(number.to_string());
        if dirs.is_of_one_run(&source) {
            link_or_copy(&source, &link)?;
        } else {
            // Writes to a copy would be lost.
            fs::hard_link(&source, &link).map_err(|error| match error.kind() {
                ErrorKind::CrossesDevices => io::Error::other("the two need the same file system for a writable file"),
                _ => error,
            })?;
        }
        mount.source = Some(link.display().to_string());
    }
    Ok(())
}

/// Repeats a file or a tree at a new path. It copies the files if that path is on another file system.
fn link_or_copy(source: &Path, target: &Path) -> io::Result<()> {
    let metadata = fs::symlink_metadata(source)?;
    if metadata.is_symlink() {
        return symlink(fs::read_link(source)?, target);
    }
    if metadata.is_dir() {
        fs::create_dir(target)?;
        for entry in fs::read_dir(source)? {
            let name = entry?.file_name();
            link_or_copy(&source.join(&name), &target.join(&name))?;
        }
    } else {
        match fs::hard_link(source, target) {
            Err(error) if error.kind() == ErrorKind::CrossesDevices => fs::copy(source, target)?,
            linked => return linked,
        };
    }
    lchown(target, Some(metadata.uid()), Some(metadata.gid()))?;
    fs::set_permissions(target, metadata.permissions())
}

fn sweep(dirs: &AllocDirs, mirror: &Path) -> io::Result<()> {
    let run_of = |name: &str| {
        let (alloc, attempt) = name.strip_prefix("dunlin-")?.split_once('-')?;
        Some(dirs.attempt(AllocId::parse(alloc)?, attempt.parse().ok()?))
    };
    for entry in fs::read_dir(mirror).into_iter().flatten().flatten() {
        if entry.file_name().to_str().and_then(run_of).is_some_and(|run| matches!(run.try_exists(), Ok(false))) {
            fs::remove_dir_all(entry.path())?;
        }
    }
    let _still_in_use = fs::remove_dir(mirror);
    Ok(())
}
