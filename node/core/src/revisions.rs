//! The fields of a specification that exist only to restart its service.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{ContainerOption, RevisionId, Service, ServiceName, ServiceSpec, Workload};
use dunlin_gossip::wire::codec;

/// A restart time counts the restarts that asked for new containers, as its remainder after division by this. So the
/// count survives each deploy, rollback and merge that keeps the time.
const GENERATIONS: u64 = 16;

/// The first restart time from `earliest` on that keeps the containers of the time `before`, or else replaces them.
pub(crate) const fn choose_restart_time(earliest: u64, before: u64, recreates: bool) -> u64 {
    let generation = before % GENERATIONS + recreates as u64;
    earliest.saturating_add((generation + GENERATIONS - earliest % GENERATIONS) % GENERATIONS)
}

/// Identifies the container of a specification. Revisions with the same hash differ only by restarts, and by the content
/// of mounted files, which each start writes anew.
pub(crate) fn hash_container(spec: &ServiceSpec) -> u64 {
    let mut spec = ServiceSpec { restarted_ms: spec.restarted_ms % GENERATIONS, ..without_restarts(spec) };
    if let Workload::Docker(image) = &mut spec.workload {
        image.options.iter_mut().for_each(clear_content);
    }
    hash64(&codec::encode(&spec))
}

fn clear_content(option: &mut ContainerOption) {
    match option {
        ContainerOption::Shipments(shipments) => shipments.iter_mut().for_each(|shipment| shipment.tree.0.clear()),
        ContainerOption::Configs(files) | ContainerOption::Secrets(files) => {
            files.iter_mut().for_each(|file| file.content.0.clear());
        }
        _ => {}
    }
}

/// Updates the revision in each `depends_on` entry with `restart: true`, so that a changed file or image also restarts
/// the dependent services.
pub(crate) fn renew_dependents(services: &mut BTreeMap<ServiceName, Service>) {
    let mut revisions: BTreeMap<ServiceName, RevisionId> = BTreeMap::new();
    let mut entered = BTreeSet::new();
    let mut open: Vec<ServiceName> = services.keys().cloned().collect();
    // Depth first: a service is visited a second time, after all of its dependencies.
    while let Some(name) = open.pop() {
        let Some(service) = services.get_mut(&name).filter(|_| !revisions.contains_key(&name)) else { continue };
        let named = service.spec.depends_on.iter_mut().filter(|first| first.revision.is_some());
        if entered.insert(name.clone()) {
            open.extend([name].into_iter().chain(named.map(|first| first.service.clone())));
            continue;
        }
        for first in named {
            first.revision = revisions.get(&first.service).copied().or(first.revision);
        }
        revisions.insert(name, RevisionId(hash64(&codec::encode(&service.spec))));
    }
}

/// A specification without the fields that only cause restarts.
pub(crate) fn without_restarts(spec: &ServiceSpec) -> ServiceSpec {
    let mut spec = spec.clone();
    spec.restarted_ms = 0;
    for first in &mut spec.depends_on {
        first.revision = None;
    }
    spec
}
