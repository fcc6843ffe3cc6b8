//! Gives the relative paths of the role `deploy` a place on the hosts that belongs to their stack.
//!
//! `./db/data` of stack `shop` becomes `/var/lib/dunlin-stacks/shop/2/db/data`. The number counts the parts that follow
//! it, so no such path lies inside another. Otherwise a container could put a link to `/` into `./db`, and a later
//! deploy could mount that link.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::mem::take;

use dunlin_gossip::model::{Grant, MountSource, Service, ServiceName, ServiceSpec, StackName, VolumeName};

use crate::contract::paths::LocalPath;
use crate::contract::{AccessRejection, DeployOptions};
use crate::view::View;
use crate::view::mounts::{is_within, list_enclosing, normalize};

/// The folder that has a folder for each stack. Only root may enter it.
pub const ROOT: &str = "/var/lib/dunlin-stacks";
/// The part that stands for `..`.
const PARENT: &str = "_up";

/// True if [`relocate`] can give this path to the stack.
#[must_use]
pub fn is_of_stack(path: &str, stack: &StackName) -> bool {
    let Some(rest) = path.strip_prefix(&format!("{ROOT}/{stack}/")) else { return false };
    let mut parts = rest.split('/');
    let depth = parts.next();
    // The agent works in hidden folders beside the data. A colon ends the path in the engine's syntax.
    let is_reserved = |part: &str| (part.starts_with('.') && part.contains("dunlin")) || part.contains([':', '\0']);
    path == normalize(path) && depth == Some(&parts.clone().count().to_string()) && !parts.any(is_reserved)
}

fn place(path: &str, project: &str, stack: &StackName) -> String {
    // An exported stack names the places of its files.
    if is_of_stack(path, stack) {
        return path.to_string();
    }
    let [path, project] = [path, project].map(|it| it.split('/').filter(|part| !part.is_empty()));
    let common = path.clone().zip(project.clone()).take_while(|(a, b)| a == b).count();
    let parts: Vec<&str> = project.skip(common).map(|_| PARENT).chain(path.skip(common)).collect();
    normalize(&format!("{ROOT}/{stack}/{}/{}", parts.len(), parts.join("/")))
}

/// Moves the paths beside a Compose file into the stack's folder, and drops the client's facts about paths of the hosts.
///
/// # Errors
/// Two paths would no longer show the same files.
pub fn relocate(
    stack: &StackName,
    grant: &Grant,
    services: &mut BTreeMap<ServiceName, Service>,
    paths: &mut BTreeMap<String, LocalPath>,
    options: &mut DeployOptions,
) -> Result<(), AccessRejection> {
    let project = options.folder.as_ref().and_then(|folder| folder.get(folder.find('/')?..)).unwrap_or("/");
    let beside = paths.iter().filter(|(_, local)| local.usage.is_beside).map(|(path, _)| path);
    let places: BTreeMap<String, String> = beside.map(|path| (path.clone(), place(path, project, stack))).collect();
    let mut is_written: BTreeMap<&str, bool> = BTreeMap::new();
    for mount in services.values_mut().flat_map(|service| service.spec.workload.mounts_mut()) {
        if let MountSource::Host(host) = &mut mount.source
            && let Some((path, place)) = places.get_key_value(&normalize(&host.path))
        {
            host.path.clone_from(place);
            *is_written.entry(path).or_default() |= !mount.read_only;
        }
    }
    for (inner, is_inner_written) in &is_written {
        let mut outers = list_enclosing(inner).filter(|outer| outer != inner);
        if let Some(outer) = outers.find(|outer| is_written.get(outer).is_some_and(|it| *it || *is_inner_written)) {
            return Err(AccessRejection::NestedPaths { outer: outer.to_string(), inner: inner.to_string() });
        }
    }
    for (path, local) in take(paths) {
        if let Some(place) = places.get(&path) {
            paths.insert(place.clone(), local);
        } else if grant.paths.contains(&path) || is_of_stack(&path, stack) {
            paths.insert(path, LocalPath { usage: local.usage, found: None, tree: None });
        }
    }
    let rename = |name: VolumeName| places.get(&name.0).cloned().map_or(name, VolumeName);
    let switched = options.switch_data.iter().filter(|name| name.is_folder());
    let switched: Vec<_> = switched.map(|name| VolumeName(place(&name.0, project, stack))).collect();
    options.switch_data.extend(switched);
    options.protect = take(&mut options.protect).into_iter().map(|(name, level)| (rename(name), level)).collect();
    Ok(())
}

/// The relative path for which a path in [`ROOT`] stands.
#[must_use]
pub fn find_written_path(path: &str) -> Option<String> {
    let parts = path.strip_prefix(ROOT)?.strip_prefix('/')?.split('/').skip(2);
    Some(
        ["."]
            .into_iter()
            .chain(parts.map(|part| if part == PARENT { ".." } else { part }))
            .collect::<Vec<_>>()
            .join("/"),
    )
}

/// Refuses a new folder that would, on the user's machine, lie inside or around data that the stack has.
pub(crate) fn check_against_homes(view: &View, stack: &StackName, spec: &ServiceSpec) -> Result<(), AccessRejection> {
    let homes = view.volumes().iter().filter(|(name, home)| !home.vacant && is_of_stack(&name.0, stack));
    let known: Vec<_> = homes.filter_map(|(name, _)| Some((name, find_written_path(&name.0)?))).collect();
    let added = spec.data(stack).filter(|name| !view.volumes().contains_key(name));
    for new in added.filter_map(|name| find_written_path(&name.0)) {
        if let Some((old, _)) = known.iter().find(|(_, old)| is_within(old, &new) || is_within(&new, old)) {
            return Err(AccessRejection::NestedData { new, old: old.to_string() });
        }
    }
    Ok(())
}
