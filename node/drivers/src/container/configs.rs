//! Configs and secrets: files that a container gets from its spec.
//!
//! They are written to the allocation's private directory and bind-mounted one by one. Uploading an archive through the
//! engine would not work: it fails for a read-only container, is hidden by a tmpfs mounted above it, and persists in a
//! volume mounted above it.

use std::fs::{self, File, Permissions};
use std::io::{self, Write as _};
use std::os::unix::fs::{OpenOptionsExt as _, PermissionsExt as _, chown};
use std::path::Path;

use bollard::models::{ContainerCreateBody, Mount};
use dunlin_atomic_file::ignore_missing;
use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_gossip::model::ContainerFile;

use super::engine::Engine;
use super::resolv::{bind_file, set_selinux_label};
use crate::blocking::blocking;

/// The permission bit that lets all users read a file.
const READ_BY_ALL: u32 = 0o004;

impl Engine {
    /// Writes a container's configs and secrets, and adds their mounts to the create request.
    pub(crate) async fn mount_configs(
        &self,
        spec: &StartSpec,
        body: &mut ContainerCreateBody,
    ) -> Result<(), StartFailure> {
        let files: Vec<ContainerFile> = spec.workload.files().cloned().collect();
        if files.is_empty() {
            return Ok(());
        }
        let dirs = self.dirs.clone();
        let alloc = spec.alloc;
        let attempt = spec.attempt;
        let write = move || {
            dirs.make(alloc, attempt)?;
            let folder = dirs.container_files(alloc);
            let mount = |(number, file): (usize, &ContainerFile)| write(&folder.join(number.to_string()), file);
            files.iter().enumerate().map(mount).collect::<io::Result<Vec<Mount>>>()
        };
        let mounts = blocking(write).await;
        let mounts = mounts
            .map_err(|error| StartFailure::Other(format!("its configs and secrets could not be written: {error}")))?;
        let host = body.host_config.get_or_insert_default();
        host.mounts.get_or_insert_default().extend(mounts);
        Ok(())
    }
}

/// Writes one file, replacing the previous attempt's, and returns its mount.
fn write(path: &Path, file: &ContainerFile) -> io::Result<Mount> {
    ignore_missing(fs::remove_file(path))?;
    let mut new = File::options().write(true).create_new(true).mode(0o600).open(path)?;
    new.write_all(&file.content.0)?;
    set_selinux_label(path)?;
    match chown(path, Some(file.uid), Some(file.gid)) {
        // Only root can change a file's owner. The owner hardly matters if all users may read the file.
        Err(_) if file.mode & READ_BY_ALL != 0 => {}
        Err(error) => {
            let text = format!("only an agent that is root can give a file to user {}: {error}", file.uid);
            return Err(io::Error::new(error.kind(), text));
        }
        Ok(()) => {}
    }
    new.set_permissions(Permissions::from_mode(file.mode))?;
    Ok(bind_file(path, &file.target))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::MetadataExt as _;

    use dunlin_gossip::model::FileContent;

    use super::*;

    #[test]
    fn file_is_rewritten_for_each_attempt_with_its_mode() {
        let dir = tempfile::tempdir().unwrap();
        let own = fs::metadata(dir.path()).unwrap();
        let path = dir.path().join("0");
        for (text, mode) in [("first and long", 0o400), ("second", 0o440)] {
            let target = "/run/secrets/a".to_owned();
            let content = FileContent(text.into());
            let file = ContainerFile { target, content, uid: own.uid(), gid: own.gid(), mode };
            let mount = write(&path, &file).unwrap();
            assert_eq!((mount.target.as_deref(), mount.read_only), (Some("/run/secrets/a"), Some(true)));
            assert_eq!(fs::read_to_string(&path).unwrap(), text);
            assert_eq!(fs::metadata(&path).unwrap().mode() & 0o7777, mode);
        }
    }
}
