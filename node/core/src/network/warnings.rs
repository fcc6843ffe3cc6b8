//! Builds a deploy's warning about nodes that are not in the service network.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{Service, ServiceName, ServiceNetworks, StackName};
use dunlin_placement::Candidate;

use super::Namespace;
use crate::text::listed;

/// True if all of these nodes take part, so that every name resolves to its replicas even without published ports.
pub(crate) fn is_everywhere(nodes: &[Candidate<'_>]) -> bool {
    !nodes.is_empty() && nodes.iter().all(|node| node.header.network.is_some())
}

/// Returns a warning if a stack's containers need the service network and some nodes are not in it.
pub(crate) fn missing_on(
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    nodes: &[Candidate<'_>],
) -> Option<String> {
    let mut containers = services.values().filter(|service| Namespace::of(&service.spec.workload) == Namespace::Own);
    let relies_on_it =
        containers.any(|service| services.len() > 1 || service.spec.networks != ServiceNetworks::default());
    let without = nodes.iter().filter(|node| relies_on_it && node.header.network.is_none());
    let mut names: Vec<String> = without.map(|node| node.header.name.to_string()).collect();
    names.sort_unstable();
    (!names.is_empty()).then(|| {
        format!(
            "stack {stack}: no service network on {}, so containers there reach published ports only and are not \
             isolated; `dunlin doctor` there says why",
            listed(names)
        )
    })
}
