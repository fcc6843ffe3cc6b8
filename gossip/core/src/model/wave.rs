//! Waves: a deploy that a few nodes apply before all others do.
//!
//! During the first wave the deploy is stored in separate registers, and the registers in force stay unchanged. So a
//! node that boots meanwhile computes the same result, and a node that does not know these registers is unaffected.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{RolloutPolicy, ServiceName};
use crate::hlc::Hlc;
use crate::id::NodeId;
use crate::time::Duration;

/// The wave settings of a deploy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Waves {
    /// The size of the first wave.
    pub first: WaveSize,
    /// How long the first wave must stay healthy before the other nodes follow.
    pub wait: Duration,
}

/// The size of a wave.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum WaveSize {
    /// This many nodes.
    Nodes(u32),
    /// This percentage of the live nodes, and at least one.
    Percent(u32),
}

impl WaveSize {
    /// The number of nodes in the wave, for a cluster of `all` nodes.
    #[must_use]
    pub fn of(self, all: usize) -> usize {
        let all = u64::try_from(all).unwrap_or(u64::MAX);
        let some = match self {
            Self::Nodes(nodes) => u64::from(nodes),
            Self::Percent(percent) => all.saturating_mul(u64::from(percent)).div_ceil(100),
        };
        usize::try_from(some.max(1)).unwrap_or(usize::MAX)
    }
}

/// The value of a stack's wave register: a deploy that only some nodes apply so far.
///
/// It is in effect while it is newer than the stack's manifest.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Wave {
    /// The stamp of the deploy.
    pub deployed: Hlc,
    /// Each service and the stamp of the batch that wrote its staged record.
    pub services: BTreeMap<ServiceName, Hlc>,
    /// The nodes of the first wave, in the order in which they apply the deploy.
    pub nodes: Vec<NodeId>,
    /// How long these nodes must stay healthy.
    pub wait: Duration,
    /// The rollout policy of each service, used once all nodes apply the deploy.
    pub policies: BTreeMap<ServiceName, RolloutPolicy>,
}

/// The report of a first-wave node about a deploy.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Verdict {
    /// The stamp of the deploy.
    pub deployed: Hlc,
    /// The outcome on that node.
    pub outcome: Outcome,
}

/// The outcome of a first wave on one of its nodes.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Outcome {
    /// The agent applied the deploy for the requested time, and the deploy's replicas on the node were ready.
    Well,
    /// The agent restarted during the wave.
    Restarted,
    /// The deploy made a handler panic, so the node ignores its records.
    LeftOut,
    /// A replica failed to run on the node.
    Refused,
}
