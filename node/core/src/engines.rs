//! Warns of the parts of a deploy that a node's container engine would silently not honour.
//!
//! The shell sends an [`Inquiry`] to the nodes, and passes their [`Report`]s to [`find_gaps`].

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{NetworkRef, Service, ServiceName, Workload};
use serde::{Deserialize, Serialize};

use crate::text::listed;

/// A limit that an engine enforces only if the kernel has its controller.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Limit {
    /// `mem_limit`.
    Memory,
    /// `cpus`.
    Cpu,
}

impl Limit {
    const ALL: [Self; 2] = [Self::Memory, Self::Cpu];

    fn is_set_by(self, service: &Service) -> bool {
        let amount = match self {
            Self::Memory => service.spec.limits.memory_bytes,
            Self::Cpu => service.spec.limits.cpu_milli,
        };
        amount > 0 && matches!(service.spec.workload, Workload::Docker(_))
    }
}

impl fmt::Display for Limit {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Memory => "memory",
            Self::Cpu => "CPU",
        })
    }
}

/// A deploy's question to each engine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Inquiry {
    /// The networks that the file calls `external`, or gives a `name`.
    pub networks: BTreeSet<String>,
}

impl Inquiry {
    /// The inquiry for a deploy. None if no answer could matter.
    #[must_use]
    pub fn new(services: &BTreeMap<ServiceName, Service>) -> Option<Self> {
        let attachments = services.values().flat_map(|service| &service.spec.networks.attachments);
        let named = attachments.filter_map(|attachment| match &attachment.network {
            NetworkRef::Named(name) => Some(name.to_string()),
            NetworkRef::Own(_) => None,
        });
        let networks: BTreeSet<String> = named.collect_set();
        let has_limits = services.values().any(|service| Limit::ALL.iter().any(|limit| limit.is_set_by(service)));
        (has_limits || !networks.is_empty()).then_some(Self { networks })
    }
}

/// A network of an engine.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct EngineNetwork {
    /// Its name.
    pub name: String,
    /// Its driver, such as `bridge` or `macvlan`.
    pub driver: String,
    /// A few of the containers in it, running or not.
    pub containers: Vec<String>,
}

/// An engine's answer to an [`Inquiry`].
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Report {
    /// The limits that it discards.
    pub unenforced: Vec<Limit>,
    /// The inquiry's networks that it has.
    pub networks: Vec<EngineNetwork>,
}

/// A part of a deploy that will not work as it does under Docker Compose.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Gap {
    /// Nodes discard a limit that services set.
    Unenforced {
        /// The kind of limit.
        limit: Limit,
        /// The services that set it.
        services: Vec<String>,
        /// The nodes that discard it.
        nodes: Vec<String>,
    },
    /// A node's engine uses a network of the same name as one of the cluster. The two are not connected.
    NotJoined {
        /// The engine's network.
        network: EngineNetwork,
        /// The node.
        node: String,
    },
}

impl fmt::Display for Gap {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Unenforced { limit, services, nodes } => write!(
                f,
                "the {limit} limit of {} is not enforced on {}; `dunlin doctor` there says why",
                listed(services.clone()),
                listed(nodes.clone())
            ),
            Self::NotJoined { network: EngineNetwork { name, driver, containers }, node } => {
                write!(f, "Docker's network {name} on {node} is not joined, because it exists on that host only: ")?;
                if containers.is_empty() {
                    return write!(f, "no service gets a {driver} address; publish ports, or use network_mode: host");
                }
                write!(
                    f,
                    "{} and this stack cannot reach each other; deploy both with dunlin, or use published ports",
                    listed(containers.clone())
                )
            }
        }
    }
}

/// Finds the gaps of a deploy in the reports, which come with their nodes' names.
#[must_use]
pub fn find_gaps(services: &BTreeMap<ServiceName, Service>, reports: &[(String, Report)]) -> Vec<Gap> {
    let mut gaps = Vec::new();
    for limit in Limit::ALL {
        let limited = services.iter().filter(|(_, service)| limit.is_set_by(service));
        let services: Vec<String> = limited.map(|(name, _)| name.to_string()).collect();
        let lacking = reports.iter().filter(|(_, report)| report.unenforced.contains(&limit));
        let nodes: Vec<String> = lacking.map(|(node, _)| node.clone()).collect();
        if !services.is_empty() && !nodes.is_empty() {
            gaps.push(Gap::Unenforced { limit, services, nodes });
        }
    }
    for (node, report) in reports {
        for network in &report.networks {
            // An empty bridge is what a finished migration leaves behind.
            if !network.containers.is_empty() || matches!(network.driver.as_str(), "macvlan" | "ipvlan") {
                gaps.push(Gap::NotJoined { network: network.clone(), node: node.clone() });
            }
        }
    }
    gaps
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::{Image, Mode, ServiceSpec};

    use super::*;

    fn stack(memory_bytes: u64) -> BTreeMap<ServiceName, Service> {
        let image =
            Image { image: "web".into(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
        let mut spec = ServiceSpec::bare(Workload::Docker(image));
        spec.limits.memory_bytes = memory_bytes;
        BTreeMap::from([(ServiceName::new("web").expect("a name"), Service { mode: Mode::Replicated(1), spec })])
    }

    fn warnings(memory_bytes: u64, report: Report) -> Vec<String> {
        let reports = [("oslo".to_string(), Report::default()), ("pi".to_string(), report)];
        find_gaps(&stack(memory_bytes), &reports).iter().map(ToString::to_string).collect()
    }

    #[test]
    fn deploy_without_limits_or_named_networks_asks_nothing() {
        assert_eq!(Inquiry::new(&stack(0)), None);
        assert!(Inquiry::new(&stack(1)).is_some());
    }

    #[test]
    fn limit_that_a_node_discards_gets_a_warning_only_if_a_service_sets_it() {
        let report = Report { unenforced: Limit::ALL.into(), ..Report::default() };
        let expected = "the memory limit of web is not enforced on pi; `dunlin doctor` there says why";
        assert_eq!(warnings(1, report.clone()), [expected]);
        assert!(warnings(0, report).is_empty());
    }

    #[test]
    fn network_of_an_engine_gets_a_warning_unless_it_is_an_empty_bridge() {
        let count = |driver: &str, containers: &[&str]| {
            let containers = containers.iter().map(ToString::to_string).collect();
            let networks = Vec::from([EngineNetwork { name: "proxy".into(), driver: driver.into(), containers }]);
            warnings(0, Report { networks, ..Report::default() }).len()
        };
        assert_eq!([count("bridge", &["traefik"]), count("macvlan", &[]), count("bridge", &[])], [1, 1, 0]);
    }
}
