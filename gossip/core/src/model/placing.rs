//! The placement rules of a service, other than constraints on a single node.

use alloc::string::String;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{DeviceRequest, ExtraResources, ServiceKey, ServiceName, StackName, Toleration};

/// How placement ranks the candidate nodes.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Strategy {
    /// Keeps the replicas of a service apart, then packs nodes to minimize fragmentation.
    #[default]
    Apart,
    /// Keeps the replicas of a service apart, then prefers the node with the most free resources.
    Spread,
    /// Packs nodes, regardless of where the service's other replicas are.
    Binpack,
}

impl Strategy {
    /// The name of the strategy in files and tables.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Apart => "apart",
            Self::Spread => "spread",
            Self::Binpack => "binpack",
        }
    }
}

/// An affinity or anti-affinity to the replicas of a service.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Affinity {
    /// The stack of the target service. `None` means the same stack.
    pub stack: Option<StackName>,
    /// The target service. A service's own name refers to its other replicas.
    pub service: ServiceName,
    /// The topology label: nodes with the same value count as one place. With `None`, each node is its own place.
    pub label: Option<String>,
    /// True for an anti-affinity.
    pub anti: bool,
    /// The weight of a preference when candidates are ranked. `None` makes the rule mandatory.
    pub weight: Option<u32>,
}

impl Affinity {
    /// The target service, for an affinity of a service in the stack `own`.
    #[must_use]
    pub fn target(&self, own: &StackName) -> ServiceKey {
        ServiceKey { stack: self.stack.clone().unwrap_or_else(|| own.clone()), service: self.service.clone() }
    }
}

/// Limits how unevenly a service's replicas may be spread over the values of a label.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Skew {
    /// The node label.
    pub label: String,
    /// The maximum difference in replica count between any two values of the label.
    pub most: u32,
}

/// Which replicas may preempt this one when no node has room for them.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub enum Preemptible {
    /// Any replica of higher priority.
    #[default]
    ByHigher,
    /// A replica of higher priority whose priority is at least this value.
    From(i32),
    /// No replica.
    Never,
}

impl Preemptible {
    /// True if a replica of this priority may preempt. The caller has checked that the priority is the higher one.
    #[must_use]
    pub const fn by(self, priority: i32) -> bool {
        match self {
            Self::ByHigher => true,
            Self::From(least) => priority >= least,
            Self::Never => false,
        }
    }
}

/// The placement rules of a specification.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct PlacementRules {
    /// The pids and disk space that a replica reserves.
    pub further: ExtraResources,
    /// The devices that a replica requests.
    pub devices: Vec<DeviceRequest>,
    /// How candidate nodes are ranked.
    pub strategy: Strategy,
    /// Labels over whose values the replicas are spread, most important first.
    pub spread: Vec<String>,
    /// Most replicas on one node.
    pub max_per_node: Option<u32>,
    /// Affinities and anti-affinities.
    pub affinities: Vec<Affinity>,
    /// Limits on uneven spread.
    pub skews: Vec<Skew>,
    /// Taints that do not keep a replica off a node.
    pub tolerations: Vec<Toleration>,
    /// The replicas that may preempt this one.
    pub preemptible: Preemptible,
    /// Rebalancing never moves a replica.
    pub stays: bool,
}
