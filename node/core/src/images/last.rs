//! Remembers the images of a removed stack that has left data behind, until its services are deployed again.
//!
//! Docker Compose's `down` and `up` start the same images. The registry's newer ones could migrate the data, and no
//! rollback would lead back, because a removal ends the stack's history.

use alloc::collections::BTreeMap;
use alloc::string::String;

use dunlin_gossip::model::{Service, ServiceKey, ServiceName, StackName};
use dunlin_gossip::state::State;
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{RecordId, codec};

use super::{Pinning, Reference, WRITTEN_LABEL, digest, stored};
use crate::contract::RUN_OF_LABEL;
use crate::snapshot::Batch;
use crate::view::View;

/// The writes with which the removal of a stack records its images. Only those from a registry count.
pub(crate) fn remember(view: &View, stack: &StackName) -> Batch {
    let has_data = view.services_of(stack).any(|(key, current)| {
        let spec = &current.service.spec;
        view.has_implicit_data(key, spec)
            || spec.data(stack).any(|name| view.volumes().get(&name).is_some_and(|home| !home.vacant))
    });
    let mut batch = Batch::new();
    for (key, current) in view.services_of(stack).filter(|_| has_data) {
        let spec = &current.service.spec;
        let is_pinned = spec.labels.contains_key(WRITTEN_LABEL) && digest(spec).is_some();
        if let Some(container) = spec.workload.image()
            && is_pinned
            && stored::split(&container.image).is_none()
            && !spec.labels.contains_key(RUN_OF_LABEL)
        {
            batch.push((RecordId::last_image(key), Some(codec::encode(&container.image))));
        }
    }
    batch
}

/// The recorded images of some services of a stack.
fn read<'a>(
    state: &State,
    stack: &StackName,
    names: impl Iterator<Item = &'a ServiceName>,
) -> BTreeMap<ServiceKey, String> {
    let mut images = BTreeMap::new();
    for name in names {
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        if let Some(image) = state.value(&RecordId::last_image(&key)).and_then(|record| record.read_as()) {
            images.insert(key, image);
        }
    }
    images
}

/// The deletions that a deploy of these services adds. Their later images must not give way to the recorded ones.
pub(crate) fn forget(state: &State, stack: &StackName, services: &BTreeMap<ServiceName, Service>) -> Batch {
    read(state, stack, services.keys()).keys().map(|key| (RecordId::last_image(key), None)).collect()
}

/// Reads what a stack runs now. Each of `names` that is not deployed counts as running its recorded image.
#[must_use]
pub fn read_pinning(view: &View, state: &State, stack: &StackName, names: &[ServiceName], now: Wall) -> Pinning {
    let mut pinning = Pinning::new(view, stack, now);
    for (key, image) in read(state, stack, names.iter()) {
        // A sibling may have pulled a newer image for that tag since, and services with one tag run one version.
        let is_tag_in_use = view.services_of(stack).any(|(_, current)| {
            current.service.spec.workload.image().is_some_and(|it| has_same_tag(&it.image, &image))
        });
        if !is_tag_in_use {
            pinning.running.entry(key.service).or_insert(image);
        }
    }
    pinning
}

fn has_same_tag(one: &str, other: &str) -> bool {
    Reference::parse(one).tagged() == Reference::parse(other).tagged()
}
