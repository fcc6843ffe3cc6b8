//! The lines of a deploy about what stays together: services that talk through their host, and new folders.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{ReplicaKey, Service, ServiceKey, ServiceName, Slot, StackName, VolumeName};
use dunlin_placement as placement;
use dunlin_placement::WaitingReplica;

use super::Move;
use crate::autoscale::Scaled;
use crate::projection::misses::{describe_data_home, describe_misfit};
use crate::text::{listed, node_name, replica_text};
use crate::view::View;
use crate::view::groups::Apart;

/// True if the plan of a deploy of these services can have notes.
#[must_use]
pub fn may_have_notes(stack: &StackName, services: &BTreeMap<ServiceName, Service>) -> bool {
    let mut specs = services.values().map(|service| &service.spec);
    specs.any(|spec| placement::talks_through_host(spec) || spec.data(stack).any(|volume| volume.is_folder()))
}

/// The notes on a stack's group and on its new folders. `view` has the services as deployed.
pub(super) fn notes(view: &View, stack: &StackName, changes: &[Move]) -> Vec<String> {
    let mut notes = Vec::new();
    if let Some(Ok(group)) = view.find_group(stack) {
        notes.push(format!("{} talk through their host, so they run on one host", names(group.members.iter())));
    }
    notes.extend(folders_elsewhere(view, stack, changes).into_values());
    notes
}

/// The warnings about services that talk through their host and may run on different hosts.
pub(super) fn warnings(view: &View, stack: &StackName) -> Vec<String> {
    let count =
        |key: &ServiceKey| view.services().get(key).and_then(|current| current.service.mode.count()).unwrap_or(0);
    let mut warnings = Vec::new();
    for key in view.together_in(stack).filter(|key| count(key) > 1 || Scaled::find(view, key).is_some()) {
        warnings.push(format!("{key} has several replicas; through its host, each reaches only what runs there too"));
    }
    let why = match view.find_group(stack) {
        None | Some(Ok(_)) => return warnings,
        Some(Err(Apart::SamePort(port))) => format!("two of them publish port {port}"),
        Some(Err(Apart::Affinity)) => "an affinity prevents one host".to_string(),
        Some(Err(Apart::Data)) => "their data is on several hosts".to_string(),
        Some(Err(Apart::Constraints)) => "no host suits their constraints, resources and data".to_string(),
        Some(Err(Apart::Refused)) => "no host has been able to start all of them".to_string(),
    };
    let members = names(view.together_in(stack).filter(|key| count(key) == 1));
    warnings.push(format!("{members} may not reach each other through their host: {why}"));
    warnings
}

fn names<'a>(services: impl Iterator<Item = &'a ServiceKey>) -> String {
    listed(services.map(|key| key.service.to_string()).collect())
}

/// A line for each new folder that is not made on the host with the Compose file.
fn folders_elsewhere(view: &View, stack: &StackName, changes: &[Move]) -> BTreeMap<VolumeName, String> {
    let mut lines = BTreeMap::new();
    let Some(origin) = view.origin_of(stack) else { return lines };
    let here = node_name(view, origin);
    let candidate = view.each_candidate().find(|candidate| candidate.node == origin);
    for (key, current) in view.services_of(stack) {
        let spec = &current.service.spec;
        let replica = ReplicaKey { service: key.clone(), slot: Slot::Number(1) };
        let name = replica_text(view, &replica);
        let is_away = |change: &&Move| change.replica == name && !change.to.is_empty() && change.to != here;
        for folder in spec.data(stack).filter(|volume| volume.is_folder() && !view.volumes().contains_key(volume)) {
            let Some(Move { to, .. }) = changes.iter().find(is_away) else { break };
            let waiting = WaitingReplica { replica: &replica, spec, refused_by: &[] };
            let of_node = candidate.as_ref().and_then(|candidate| {
                Some(describe_misfit(&placement::misfit(&waiting, candidate)?, spec, &candidate.room))
            });
            let why = of_node
                .or_else(|| describe_data_home(view, &view.homes().elsewhere(&replica, spec, origin)?))
                .unwrap_or_else(|| "it does not fit there with the other services".to_string());
            let line = format!("{} is made on {to}, because {} cannot run on {here}: {why}", folder.0, key.service);
            lines.entry(folder).or_insert(line);
        }
    }
    lines
}
