//! Checks a deploy with `partition: majority`: refuses modes that cannot guarantee a single run, and warns of what it
//! costs in this cluster.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Mode, Prefer, Service, ServiceKey, ServiceName, StackName, VoterList};

use super::Leases;
use super::majority::count_left;
use crate::contract::{Rejection, StackRejection};
use crate::snapshot::Snapshot;

/// Checks the services that have `partition: majority`.
pub(crate) fn check(stack: &StackName, services: &BTreeMap<ServiceName, Service>) -> Result<(), Rejection> {
    let mut errors = Vec::new();
    for (name, service) in services.iter().filter(|(_, service)| service.spec.prefer == Prefer::Majority) {
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        if service.mode.job().is_some() {
            errors.push(StackRejection::JobWithMajority { key: key.clone() });
        }
        if service.mode == Mode::Global {
            errors.push(StackRejection::GlobalWithMajority { key });
        }
    }
    Rejection::check(errors)
}

impl Leases {
    /// A warning that tells the author of a deploy how many voters its services depend on.
    pub(crate) fn warn_of_voters(
        &self,
        cluster: Snapshot<'_>,
        services: &BTreeMap<ServiceName, Service>,
    ) -> Option<String> {
        let first = services.iter().find(|(_, service)| service.spec.prefer == Prefer::Majority);
        let (name, _) = first?;
        let list = &self.list;
        let of = list.voters.len();
        if of == 0 {
            return Some(format!("{name} waits until the first node of the cluster has chosen the voting nodes"));
        }
        let lost = of - VoterList::majority(of) + 1;
        let name_of =
            |node| cluster.admission_of(node).map_or_else(|| format!("{node:?}"), |entry| format!("{}", entry.name));
        let names: Vec<String> = list.voters.iter().map(|node| name_of(*node)).collect();
        let back = if lost == 1 {
            "is lost it stops everywhere, until that one is back with its disk"
        } else {
            "are lost it stops everywhere, until enough of them are back with their disks"
        };
        Some(format!(
            "{name} runs only while more than half of these nodes answer ({}): when {lost} of {of} {back}",
            names.join(", ")
        ))
    }

    /// A warning if removing this node leaves too few voters to ever form a majority again.
    pub(crate) fn warn_of_majority_loss(&self, cluster: Snapshot<'_>, node: NodeId) -> Option<String> {
        let deciders = self.list.deciders();
        let left = count_left(cluster, deciders, Some(node));
        let of = deciders.len();
        (deciders.contains(&node) && left < VoterList::majority(of)).then(|| {
            format!(
                "no majority of the voting nodes is left ({left} of {of}): services with partition: majority \
                 cannot run until `dunlin node new-voters` names new ones"
            )
        })
    }
}
