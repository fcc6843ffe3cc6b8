//! Applies the decision about each mounted path (its [`Treatment`]) to the specifications that mount the path.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{
    Constraint, ContainerOption, FileTree, HostPathFacts, MountSource, Purpose, Service, ServiceName, Shipment,
    Workload,
};

use super::paths::{Treatment, bound};
use crate::revisions::renew_dependents;
use crate::view::mounts::{binds, normalize};

/// Adds home constraints, shipped file contents and the facts about host paths to the services.
pub(super) fn apply(
    services: &BTreeMap<ServiceName, Service>,
    treatments: &BTreeMap<String, Treatment>,
    facts: &BTreeMap<String, HostPathFacts>,
    cache_files: &BTreeSet<String>,
    bound_data: &BTreeSet<String>,
) -> BTreeMap<ServiceName, Service> {
    let mut services = services.clone();
    for service in services.values_mut() {
        apply_to(service, treatments, cache_files);
        bound::tie_to_folders(service, bound_data, treatments);
        let own: Vec<_> = binds(&service.spec).filter_map(|(path, ..)| facts.get_key_value(&path)).collect();
        service.spec.host_paths.extend(own.into_iter().map(|(path, facts)| (path.clone(), facts.clone())));
        service.spec.host_paths.retain(|_, facts| *facts != HostPathFacts::default());
    }
    renew_dependents(&mut services);
    services
}

fn apply_to(service: &mut Service, treatments: &BTreeMap<String, Treatment>, cache_files: &BTreeSet<String>) {
    let mut homed: BTreeSet<&str> = BTreeSet::new();
    let mut trees: BTreeMap<&str, (Purpose, &FileTree)> = BTreeMap::new();
    for mount in service.spec.workload.mounts_mut() {
        let MountSource::Host(host) = &mut mount.source else { continue };
        let Some((path, treatment)) = treatments.get_key_value(&normalize(&host.path)) else { continue };
        let seed = match treatment {
            Treatment::Own => continue,
            Treatment::Copied(tree) => {
                trees.insert(path, (Purpose::Copy, tree));
                continue;
            }
            Treatment::Created { seed } => seed.as_ref().map(|tree| (path, tree)),
            Treatment::Data { folders, seed } => {
                homed.extend(folders.iter().map(String::as_str));
                seed.as_ref().map(|(folder, tree)| (folder, tree))
            }
            Treatment::NewData { inside, seed, .. } => {
                homed.extend(inside.iter().chain([path]).map(String::as_str));
                seed.as_ref().map(|tree| (path, tree))
            }
        };
        host.create = seed.is_some() || !cache_files.contains(path);
        trees.extend(seed.map(|(folder, tree)| (folder.as_str(), (Purpose::Seed, tree))));
    }
    // A global service has a folder of its own on each node.
    if !service.mode.is_global() {
        let present: BTreeSet<&str> = service.spec.constraints.iter().filter_map(Constraint::data).collect_set();
        homed.retain(|folder| !present.contains(folder));
        service.spec.constraints.extend(homed.into_iter().map(Constraint::on_volume));
    }
    let shipment = |(source, (purpose, tree)): (&str, (Purpose, &FileTree))| Shipment {
        source: source.to_string(),
        purpose,
        tree: tree.clone(),
    };
    if !trees.is_empty()
        && service.spec.workload.shipments().is_empty()
        && let Workload::Docker(image) = &mut service.spec.workload
    {
        image.options.push(ContainerOption::Shipments(trees.into_iter().map(shipment).collect()));
    }
}
