//! Tells the user who deploys which other stacks use the same data.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::model::{Service, ServiceName, ServiceSpec, StackName, VolumeName};

use super::{Cluster, Note};
use crate::data::sharing::name_stacks;
use crate::view::View;
use crate::view::mounts::name_tied_source;
use crate::view::moves::are_nested;

/// A volume or folder that other stacks use too, in whole or in part.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SharedData {
    volume: VolumeName,
    stacks: BTreeSet<StackName>,
    /// True if both this stack and those can write to it.
    pub(super) has_several_writers: bool,
}

/// The volumes and folders with a home that a service uses, each with whether it can write there.
fn list_data<'a>(stack: &'a StackName, spec: &'a ServiceSpec) -> impl Iterator<Item = (VolumeName, bool)> + 'a {
    spec.data(stack).flat_map(move |data| {
        let mounts = spec.workload.mounts().iter();
        let named = mounts.filter_map(|mount| Some((name_tied_source(spec, mount, stack)?, !mount.read_only)));
        let mut used: Vec<_> = named.filter(|(name, _)| are_nested(name, &data)).collect();
        // No mount names the data of a process.
        if used.is_empty() {
            used.push((data, true));
        }
        used
    })
}

pub(super) fn list_data_of_others(view: &View, stack: &StackName) -> BTreeMap<(VolumeName, StackName), bool> {
    let mut all = BTreeMap::new();
    for (key, current) in view.services().iter().filter(|(key, _)| key.stack != *stack) {
        for (name, is_written) in list_data(&key.stack, &current.service.spec) {
            *all.entry((name, key.stack.clone())).or_default() |= is_written;
        }
    }
    all
}

/// The notes on the data that these services share with other stacks.
pub(super) fn name_sharers(
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    cluster: &Cluster,
) -> Vec<Note> {
    let mut own: BTreeMap<VolumeName, bool> = BTreeMap::new();
    for (name, is_written) in services.values().flat_map(|service| list_data(stack, &service.spec)) {
        *own.entry(name).or_default() |= is_written;
    }

    let mut shared: BTreeMap<(VolumeName, bool), BTreeSet<StackName>> = BTreeMap::new();
    for (name, is_written) in own {
        for ((_, other), writes_too) in cluster.data_of_others.iter().filter(|((it, _), _)| are_nested(it, &name)) {
            shared.entry((name.clone(), is_written && *writes_too)).or_default().insert(other.clone());
        }
    }
    let notes = shared.into_iter().map(|((volume, has_several_writers), stacks)| {
        Note::Shared(SharedData { volume, stacks, has_several_writers })
    });
    notes.collect()
}

impl fmt::Display for SharedData {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} is shared with {}", self.volume.describe(), name_stacks(&self.stacks))?;
        if self.has_several_writers {
            f.write_str(", and each writes to it; if that is not meant, mount another")?;
        }
        Ok(())
    }
}
