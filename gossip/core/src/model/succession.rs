//! The record that says whether a standby may take a group of data over by itself.

use alloc::vec::Vec;

use serde::{Deserialize, Serialize};

use super::{Epoch, MovedData};
use crate::id::NodeId;
use crate::time::Wall;

/// Orders the values of a [`Succession`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize)]
pub struct Term {
    /// The epoch of the group's lease under which the value was written.
    pub epoch: Epoch,
    /// Counts the writes under that epoch.
    pub revision: u32,
}

/// The failover of one group. Only the holder of the group's lease writes it, or a standby that gives up its right.
/// Among concurrent values, the greatest counts. A value is *chosen* once a majority of the voters has it on disk,
/// while its writer still holds the lease.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub struct Succession {
    /// The order of this value.
    pub term: Term,
    /// The node that has the data.
    pub home: NodeId,
    /// Whether another node may take over.
    pub state: Arming,
    /// The data.
    pub members: MovedData,
    /// The data that the last takeover has replaced. Its node must not use it, even before it knows the new homes.
    pub replaced: MovedData,
    /// The times of the last takeovers, oldest first.
    pub takeovers: Vec<Wall>,
}

/// The state of a [`Succession`].
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub enum Arming {
    /// No node takes over, and the home needs no lease.
    Off,
    /// No node takes over. The home needs the lease until this value is chosen.
    Disarming,
    /// The home uses the data only under the lease. This node, the *standby*, may take over once that has expired.
    Armed(NodeId),
    /// The standby takes over once this value is chosen. The home must not use the data.
    Taken(NodeId),
}

impl Succession {
    /// The node that may take over, or is about to.
    #[must_use]
    pub const fn standby(&self) -> Option<NodeId> {
        match self.state {
            Arming::Armed(standby) | Arming::Taken(standby) => Some(standby),
            Arming::Off | Arming::Disarming => None,
        }
    }

    /// The value that follows this one under a lease with this epoch.
    #[must_use]
    pub fn followed_by(&self, epoch: Epoch, state: Arming) -> Self {
        let revision = if epoch == self.term.epoch { self.term.revision.saturating_add(1) } else { 0 };
        Self { term: Term { epoch, revision }, state, ..self.clone() }
    }
}
