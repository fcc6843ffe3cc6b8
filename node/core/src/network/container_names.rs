//! Decides whether a container gets its `container_name`.
//!
//! All stacks on a node share one network of the engine, whose resolver at 127.0.0.11 answers for the names of all its
//! containers. So a container must not have a name by which another stack means a service of its own.

use alloc::string::{String, ToString};

use dunlin_gossip::model::{Service, ServiceKey};

use crate::allocation::OwnAllocation;
use crate::contract::ContainerNames;
use crate::snapshot::Snapshot;
use crate::view::InForce;

/// The names for the start of an allocation.
pub(crate) fn names_for_start(cluster: Snapshot<'_>, own: &OwnAllocation) -> ContainerNames {
    let stack = &own.record.replica.service.stack;
    let mut names = ContainerNames {
        custom: custom_name(own).map(String::from),
        host: own.record.host_name,
        ..ContainerNames::default()
    };
    if own.start_address().is_some() {
        let others = || cluster.view.services().iter().filter(|(key, _)| key.stack != *stack);
        names.custom.take_if(|name| others().any(|service| uses_name(service, name)));
    }
    // This stack may have been deployed after those containers got their names.
    let neighbours = cluster.owned.values().filter(|other| other.record.replica.service.stack != *stack);
    for name in neighbours.filter(|other| other.start_address().is_some()).filter_map(custom_name) {
        if cluster.view.services_of(stack).any(|service| uses_name(service, name)) {
            names.revoked.insert(name.to_string());
        }
    }
    names
}

/// The `container_name` of an allocation, unless its service can have several containers on a node.
fn custom_name(own: &OwnAllocation) -> Option<&str> {
    let Service { mode, spec } = own.service.as_deref()?;
    let name = spec.cased_container_name.as_deref().or(spec.networks.container_name.as_deref())?;
    mode.count().is_none_or(|count| count <= 1).then_some(name)
}

/// True if a name means a service in its networks, or is the name of one of its links.
fn uses_name((key, current): (&ServiceKey, &InForce), name: &str) -> bool {
    let networks = &current.service.spec.networks;
    let aliases = networks.attachments.iter().flat_map(|attachment| &attachment.aliases);
    let mut names = aliases.chain(&networks.container_name).chain(networks.links.keys());
    key.service.as_str().eq_ignore_ascii_case(name) || names.any(|other| other.eq_ignore_ascii_case(name))
}
