//! Recovers the last deploy's decisions from the deployed services. The next deploy keeps these decisions regardless of
//! what is on the disks. Otherwise it would mistake a folder that dunlin created for one that the user provided.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{Constraint, FileTree, MountSource, Purpose, Service, VolumeName};

use super::facts::{Cluster, Kind, Survey, binds, is_within, lineage, normalize};
use super::{Deploy, Note};

/// The decisions of the last deploy, by path.
#[derive(Debug, Default)]
pub(super) struct LastDeploy<'a> {
    /// Folders that have a home, or get one at their first start.
    pub(super) data: BTreeSet<String>,
    /// Paths whose content was shipped as a copy.
    pub(super) copies: BTreeMap<&'a str, &'a FileTree>,
    /// Folders whose initial content (the seed) was shipped.
    pub(super) seeds: BTreeMap<&'a str, &'a FileTree>,
    /// Paths that each node creates for itself.
    pub(super) created: BTreeSet<String>,
    /// Paths that each node must already have, and that a started replica has mounted.
    pub(super) own: BTreeSet<String>,
}

impl<'a> LastDeploy<'a> {
    pub(super) fn of(cluster: &'a Cluster) -> Self {
        let mut before = Self::default();
        for service in cluster.in_force.values() {
            before.data.extend(data_folders(service).map(ToString::to_string));
            for shipment in service.spec.workload.shipments() {
                let trees = match shipment.purpose {
                    Purpose::Copy => &mut before.copies,
                    Purpose::Seed => &mut before.seeds,
                };
                trees.insert(&shipment.source, &shipment.tree);
            }
        }
        for (name, service) in &cluster.in_force {
            for (path, host, _) in binds(service) {
                if before.copies.contains_key(path.as_str()) || lineage(&path).any(|path| before.data.contains(path)) {
                    continue;
                }
                if host.create {
                    before.created.insert(path);
                } else if cluster.started.contains(name) {
                    before.own.insert(path);
                }
            }
        }
        before
    }
}

fn data_folders(service: &Service) -> impl Iterator<Item = &str> {
    service.spec.constraints.iter().filter_map(Constraint::data).filter(|name| name.starts_with('/'))
}

/// Keeps a service on its existing data when the same Compose file is deployed from another folder, so that `./data`
/// resolves to another path.
///
/// The old path is kept if the new one has the same last component, no home, and no content anywhere. Any other change
/// of the path counts as intended, and only gets a note.
pub(super) fn keep_folders(deploy: &mut Deploy, cluster: &Cluster, survey: &Survey) -> Vec<Note> {
    let home = |path: &str| lineage(path).find_map(|path| cluster.homes.get(&VolumeName(path.to_string())));
    let mut replaced = BTreeMap::new();
    for (name, service) in &deploy.services {
        let Some(old) = cluster.in_force.get(name).filter(|old| data_folders(old).next().is_some()) else { continue };
        for (new, _, mount) in binds(service) {
            let old = binds(old).find(|(.., old)| old.target == mount.target).map(|(path, ..)| path);
            if let Some((node, old)) = old.and_then(|old| Some((*home(&old)?, old))).filter(|_| home(&new).is_none()) {
                replaced.insert(new, (old, node));
            }
        }
    }
    let mut notes = Vec::new();
    for (new, (old, node)) in replaced {
        let local = deploy.paths.get(&new).filter(|local| local.usage.is_beside);
        let remote = survey.values().filter_map(|report| report.findings.get(&VolumeName(new.clone()))?.as_ref());
        let mut found = local.and_then(|local| local.found.as_ref()).into_iter().chain(remote);
        let is_unused = local.is_some() && found.all(|found| found.kind == Kind::EmptyFolder);
        let node = cluster.name(node);
        if is_unused && new.rsplit('/').next() == old.rsplit('/').next() {
            deploy.services.values_mut().for_each(|service| redirect(service, &new, &old));
            notes.push(Note::FolderKept { written: new, kept: old, node });
        } else {
            notes.push(Note::FolderLeft { written: new, left: old, node });
        }
    }
    notes
}

/// Replaces the prefix `from` with `to` in every host path that a service mounts.
fn redirect(service: &mut Service, from: &str, to: &str) {
    for mount in service.spec.workload.mounts_mut() {
        let MountSource::Host(host) = &mut mount.source else { continue };
        let path = normalize(&host.path);
        if let Some(rest) = path.strip_prefix(from).filter(|_| is_within(&path, from)) {
            host.path = format!("{to}{rest}");
        }
    }
}
