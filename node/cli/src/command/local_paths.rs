//! What this host has at the paths that a Compose file mounts. It goes to the agent with a deploy or a plan.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use dunlin_agent::storage::disk;
use dunlin_compose::Project;
use dunlin_core::storage::{LocalPath, normalize};
use dunlin_gossip::model::MountSource;
use dunlin_gossip::wire::codec;

use crate::failure::Failure;

/// Bytes of content in one deploy. In hexadecimal they take half of the 8 MiB that an agent reads of a request.
const MAX_CONTENT: usize = 2 << 20;

/// Looks at each mounted path that lies beside the file, with the rights of whoever deploys.
///
/// # Errors
/// Such a path cannot be looked at.
pub(super) fn read(project: &Project) -> Result<BTreeMap<String, LocalPath>, Failure> {
    let mounts = project.services.values().flat_map(|service| service.spec.workload.mounts());
    let mounted: BTreeSet<String> = mounts
        .filter_map(
            |mount| if let MountSource::Host(host) = &mount.source { Some(normalize(&host.path)) } else { None },
        )
        .collect();
    let (mut paths, mut room) = (BTreeMap::new(), MAX_CONTENT);
    for (path, usage) in project.paths.iter().filter(|(path, _)| mounted.contains(*path)) {
        let may_travel = usage.is_beside && !usage.is_shared;
        let seen = match if may_travel { disk::look(Path::new(path)) } else { Ok(None) } {
            Ok(seen) => seen,
            // It lies in a folder that is closed to this user, such as a database's. The agents look at it.
            Err(error) if error.kind() == std::io::ErrorKind::PermissionDenied => None,
            Err(error) => return Err(Failure::usage(format!("{path}: {error}"), "repair the path, or mount another")),
        };
        let (found, tree) = seen.unzip();
        let tree =
            tree.flatten().filter(|tree| room.checked_sub(codec::encode(tree).len()).map(|left| room = left).is_some());
        paths.insert(path.clone(), LocalPath { usage: *usage, found, tree });
    }
    Ok(paths)
}
