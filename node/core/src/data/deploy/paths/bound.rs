//! The rules for a *bound volume*: a local one with `o: bind`, whose data lies in a folder of the host.
//!
//! Its services get tied to that folder in place of the volume, so the folder is copied and moved like any other. The
//! mount stays a volume, which each host creates for itself, so the engine still fills it with the image's files.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::limits::MAX_FOLDER;
use dunlin_gossip::model::{Constraint, Mount, MountSource, Service, Volume, VolumeName};

use super::{Rules, Treatment};
use crate::contract::paths::Kind;
use crate::data::deploy::Obstacle;
use crate::data::deploy::host_paths::PathOwner;
use crate::view::mounts::{find_bound_data, find_bound_path, list_enclosing, normalize};

/// The mount of a bound volume.
pub(in crate::data::deploy) struct BoundMount<'a> {
    /// The volume's name, as the specification has it.
    pub(in crate::data::deploy) name: &'a str,
    /// Its normalized host path.
    pub(in crate::data::deploy) folder: String,
    pub(in crate::data::deploy) mount: &'a Mount,
    /// True if the mount or the volume's own flags forbid writes.
    pub(super) is_read_only: bool,
}

/// The bound volumes to whose homes a service is tied. A shared volume has no home.
pub(in crate::data::deploy) fn list_bound(service: &Service) -> impl Iterator<Item = BoundMount<'_>> {
    let mounts = service.spec.workload.mounts().iter().filter(|_| !service.mode.is_global());
    mounts.filter_map(|mount| {
        let MountSource::Volume(Volume { name: Some(name), options, .. }) = &mount.source else { return None };
        let folder = normalize(find_bound_path(mount)?);
        let is_read_only = mount.read_only || options.get("o")?.split(',').any(|flag| flag == "ro");
        let is_tied = service.spec.constraints.iter().filter_map(Constraint::data).any(|tie| tie == name);
        is_tied.then_some(BoundMount { name, folder, mount, is_read_only })
    })
}

impl Rules<'_> {
    fn list_bound_at<'a>(&'a self, folder: &'a str) -> impl Iterator<Item = BoundMount<'a>> {
        self.deploy.services.values().flat_map(list_bound).filter(move |bound| bound.folder == folder)
    }

    /// True if a volume of this deploy binds a folder, and no earlier deploy has tied its services to that folder.
    pub(super) fn is_newly_bound(&self, folder: &str) -> bool {
        let mut specs = self.cluster.in_force.values().map(|service| &service.spec);
        let was_tied = specs.any(|spec| {
            let mut paths = spec.workload.mounts().iter().filter_map(|mount| find_bound_data(spec, mount));
            paths.any(|path| normalize(path) == folder)
        });
        self.list_bound_at(folder).next().is_some() && !was_tied
    }

    /// The nodes on which the volumes that bind a folder have their data. Once the folder has a home, the home of a
    /// volume counts only while a service is tied to it, because the folder may have moved since.
    fn list_volume_homes(&self, folder: &str) -> BTreeSet<NodeId> {
        let stack = &self.deploy.stack;
        let is_used = |volume: &VolumeName| {
            self.cluster.in_force.values().any(|service| service.spec.data(stack).any(|tie| tie == *volume))
        };
        let volumes = self.list_bound_at(folder).map(|bound| VolumeName::resolve(bound.name, stack));
        let current = volumes.filter(|volume| self.cluster.home_of(folder).is_none() || is_used(volume));
        let homes = current.filter_map(|volume| self.cluster.homes.get(&volume));
        homes.filter(|home| !home.vacant).map(|home| home.node).collect_set()
    }

    /// True if no node would miss the writers of a bound folder. A node that has not answered may have version 0.5.0.
    fn can_copy_bound_folder(&self, folder: &str) -> bool {
        // A silent node must not send services back to the volume, because the folder may have moved away from it.
        let has_only_home = self.cluster.home_of(folder).is_some() && self.list_volume_homes(folder).is_empty();
        let have_all_answered = self.cluster.nodes.keys().all(|node| self.survey.contains_key(node));
        (has_only_home || have_all_answered) && self.survey.values().all(|report| report.knows_bound_volumes)
    }

    /// Gives a home to the folder behind a bound volume, if a service writes to it and it is a local one of its own.
    pub(super) fn treat_bound(&self, folder: &str) -> Result<Option<Treatment>, Obstacle> {
        let holders = self.holders(folder);
        let belongs_to_service = match PathOwner::of(folder) {
            PathOwner::Service => true,
            PathOwner::Unknown => holders.iter().all(|(_, found)| found.kind == Kind::EmptyFolder),
            PathOwner::System | PathOwner::Several => false,
        };
        let is_local_folder =
            !holders.is_empty() && holders.iter().all(|(_, found)| found.is_folder()) && !self.is_on_network(folder);
        let is_written = self.list_bound_at(folder).any(|bound| !bound.is_read_only);
        if !is_written
            || !belongs_to_service
            || !is_local_folder
            || folder.len() > MAX_FOLDER
            || !self.can_copy_bound_folder(folder)
        {
            return Ok(None);
        }

        let homes = self.list_volume_homes(folder);
        let home = match homes.first() {
            None => self.choose_home(folder)?,
            Some(home) if homes.len() == 1 && holders.iter().any(|(node, _)| node == home) => Some(*home),
            Some(_) => return Ok(None),
        };
        self.new_data(folder, home, None).map(Some)
    }

    /// The folders whose homes replace those of the volumes that bind them. A volume keeps its own home if the folder
    /// has none, or has it on another node.
    pub(in crate::data::deploy) fn list_bound_data(
        &self,
        treatments: &BTreeMap<String, Treatment>,
    ) -> BTreeSet<String> {
        let mut folders = BTreeSet::new();
        for BoundMount { folder, .. } in self.deploy.services.values().flat_map(list_bound) {
            if !matches!(treatments.get(&folder), Some(Treatment::Data { .. } | Treatment::NewData { .. })) {
                continue;
            }
            let new_home = list_enclosing(&folder).find_map(|path| match treatments.get(path) {
                Some(Treatment::NewData { home, .. }) => *home,
                _ => None,
            });
            let home = self.cluster.home_of(&folder).map(|home| home.node).or(new_home);
            let is_same_data = self.list_volume_homes(&folder).into_iter().all(|node| Some(node) == home);
            if !self.is_newly_bound(&folder) || (is_same_data && self.can_copy_bound_folder(&folder)) {
                folders.insert(folder);
            }
        }
        folders
    }
}

/// Ties a service to those of `folders` that its volumes bind, and no longer to those volumes.
pub(in crate::data::deploy) fn tie_to_folders(
    service: &mut Service,
    folders: &BTreeSet<String>,
    treatments: &BTreeMap<String, Treatment>,
) {
    let mut volumes = BTreeSet::new();
    let mut ties = BTreeSet::new();
    for BoundMount { name, folder, .. } in list_bound(service).filter(|bound| folders.contains(&bound.folder)) {
        match treatments.get(&folder) {
            Some(Treatment::Data { folders, .. }) => ties.extend(folders.iter().cloned()),
            Some(Treatment::NewData { inside, .. }) => ties.extend(inside.iter().cloned().chain([folder])),
            _ => continue,
        }
        volumes.insert(name.to_string());
    }

    let constraints = &mut service.spec.constraints;
    constraints.retain(|it| it.data().is_none_or(|name| !volumes.contains(name) && !ties.contains(name)));
    constraints.extend(ties.iter().map(|folder| Constraint::on_volume(folder)));
}
