//! Inspects the local paths that a Compose file mounts. The result goes to the agent with a deploy or a plan.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use dunlin_compose::Project;
use dunlin_core::contract::paths::DeclaredFile;
use dunlin_core::data::deploy::{Kind, LocalPath};
use dunlin_core::view::mounts::{is_within, normalize};
use dunlin_drivers::paths;
use dunlin_gossip::limits::MAX_SPEC;
use dunlin_gossip::model::{MountSource, ServiceName};
use dunlin_gossip::wire::codec;

use super::image;
use crate::client::Client;
use crate::failure::Failure;

/// The limit of inline content per deploy. Hex-encoded, it takes half of the 8 MiB that an agent accepts in a request.
const MAX_CONTENT: usize = 2 << 20;
/// The limit of inline read-only content. Larger content goes through the image store, so that the specification has
/// room for its other fields.
const MAX_INLINE: usize = MAX_SPEC / 2;

/// Inspects each mounted path next to the Compose file, with this user's permissions. Large read-only content is pushed
/// to `push_to`.
///
/// # Errors
/// A path cannot be inspected.
pub(super) fn read(project: &Project, push_to: Option<&Client>) -> Result<BTreeMap<String, LocalPath>, Failure> {
    let mut mounted = BTreeSet::new();
    let mut written = BTreeSet::new();
    for mount in project.services.values().flat_map(|service| service.spec.workload.mounts()) {
        if let MountSource::Host(host) = &mount.source {
            mounted.insert(normalize(&host.path));
            written.extend((!mount.read_only).then(|| normalize(&host.path)));
        }
    }
    let mut paths = BTreeMap::new();
    let mut room = MAX_CONTENT;
    for (path, usage) in project.paths.iter().filter(|(path, _)| mounted.contains(*path)) {
        let may_travel = usage.is_beside && !usage.is_shared;
        let local = project.stand_ins.get(path).unwrap_or(path);
        let seen = match if may_travel { paths::inspect(Path::new(local)) } else { Ok(None) } {
            Ok(seen) => seen,
            // This user cannot enter the parent folder, for example a database's. The agents inspect the path instead.
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => None,
            Err(error) => return Err(Failure::usage(format!("{local}: {error}"), "repair the path, or mount another")),
        };
        let (found, tree) = seen.unzip();
        let mut tree = tree.flatten();
        let has_content = found.as_ref().is_some_and(|found| matches!(found.kind, Kind::File | Kind::Folder));
        let is_read_only = !written.iter().any(|other| is_within(other, path) || is_within(path, other));
        if has_content && is_read_only && tree.as_ref().is_none_or(|tree| codec::encode(tree).len() > MAX_INLINE) {
            tree = image::store_path(push_to, local, path).or(tree);
        }
        let tree = tree.filter(|tree| room.checked_sub(codec::encode(tree).len()).map(|left| room = left).is_some());
        paths.insert(path.clone(), LocalPath { usage: *usage, found, tree });
    }
    Ok(paths)
}

/// The files from which the project's configs and secrets were read.
pub(super) fn list_declared(project: &Project) -> Vec<DeclaredFile> {
    let describe = |((service, target), path): (&(ServiceName, String), &String)| {
        let path = normalize(std::path::absolute(path).ok()?.to_str()?);
        // A pipe or a terminal gives its content only once, and another process has other files in `/dev/fd`.
        let is_file = Path::new(&path).is_file() && !is_within(&path, "/dev/fd") && path != "/dev/stdin";
        let identity = paths::identify(Path::new(&path)).filter(|_| is_file)?;
        Some(DeclaredFile { service: service.clone(), target: target.clone(), path, identity })
    };
    project.declared_files.iter().filter_map(describe).collect()
}

/// Warns of mounted paths that the user probably means on this machine, although they name paths of the nodes. These
/// are absolute paths in the project or in the home directory, such as `${PWD}/conf` and `~/conf`.
pub(super) fn warn_of_unsent(project: &Project) {
    let folder = project.folder.as_ref().map(|folder| Path::new(folder).join("."));
    let home = std::env::var_os("HOME").map(PathBuf::from);
    let own: Vec<PathBuf> = folder.into_iter().chain(home).filter_map(|folder| folder.canonicalize().ok()).collect();
    let is_own = |path: PathBuf| own.iter().any(|folder| folder.parent().is_some() && path.starts_with(folder));
    for (path, usage) in &project.paths {
        if !usage.is_beside && !usage.is_shared && Path::new(path).canonicalize().is_ok_and(is_own) {
            eprintln!("warning: {path} means that path on the nodes; to send this machine's, write a relative path");
        }
    }
}
