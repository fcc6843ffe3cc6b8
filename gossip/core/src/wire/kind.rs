//! The table of all kinds of records, by number.
//!
//! A new kind takes the next free number of its class. Leave the gaps unused: earlier builds may have written them.

use serde::{Deserialize, Serialize};

/// The kind of a record. It is a number, so that a node can store and forward kinds that it does not know.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub struct Kind(pub u16);

impl Kind {
    // 1 to 31: many writers (desired state). Free: 25 to 27, 29 to 31.

    /// A stack's manifest ([`StackManifest`](crate::model::StackManifest)), key `RecordId::stack`.
    pub const STACK: Self = Self(1);
    /// A service ([`Service`](crate::model::Service)), key `RecordId::service`.
    pub const SERVICE: Self = Self(2);
    /// A join token ([`Token`](crate::model::Token)).
    pub const TOKEN: Self = Self(3);
    /// A deploy in its first wave ([`Wave`](crate::model::Wave)), key `RecordId::wave`.
    pub const WAVE: Self = Self(4);
    /// A service of a deploy in its first wave, with the payload of [`Kind::SERVICE`], key `RecordId::staged`.
    pub const STAGED: Self = Self(5);
    /// A node's operator settings ([`NodeOrders`](crate::model::NodeOrders)), key `RecordId::node_orders`.
    pub const NODE_ORDERS: Self = Self(6);
    /// A service's rollout ([`Rollout`](crate::model::Rollout)), key `RecordId::rollout`.
    pub const ROLLOUT: Self = Self(8);
    /// A revision kept for rollback: a service's value as its author wrote it, key `RecordId::revision`.
    pub const REVISION: Self = Self(9);
    /// A replica failed at a new revision ([`Failure`](crate::model::Failure)), key `RecordId::failure`.
    pub const FAILURE: Self = Self(10);
    /// The voters ([`VoterList`](crate::model::VoterList)), one register per cluster. Among several values the highest
    /// version is in force.
    pub const VOTERS: Self = Self(14);
    /// The result of a job's slot ([`SlotResult`](crate::model::SlotResult)), key `RecordId::finish`.
    pub const FINISH: Self = Self(16);
    /// A volume's home ([`Home`](crate::model::Home)), key `RecordId::volume`.
    pub const VOLUME: Self = Self(17);
    /// Where a stack was deployed from ([`Origin`](crate::model::Origin)), key `RecordId::origin`.
    pub const ORIGIN: Self = Self(21);
    /// The range of the service network ([`PoolChoice`](crate::model::PoolChoice)), key `RecordId::network_pools`.
    pub const NETWORK_POOLS: Self = Self(22);
    /// A service's virtual address ([`AddressClaim`](crate::model::AddressClaim)), key `RecordId::virtual_address`.
    pub const VIRTUAL_ADDRESS: Self = Self(23);
    /// When the node that had a subnet was removed ([`Wall`](crate::time::Wall)), key `RecordId::resting_subnet`.
    pub const RESTING_SUBNET: Self = Self(24);
    /// A login at an image registry ([`RegistryLogin`](crate::model::RegistryLogin)), key `RecordId::registry_login`.
    pub const REGISTRY_LOGIN: Self = Self(28);

    // 32 to 63: one writer (a node's records about itself). Free: 44 to 63.

    /// A node's header ([`NodeHeader`](crate::model::NodeHeader)).
    pub const HEADER: Self = Self(32);
    /// An allocation ([`Allocation`](crate::model::Allocation)).
    pub const ALLOCATION: Self = Self(33);
    /// A refusal ([`Refusal`](crate::model::Refusal)).
    pub const REFUSAL: Self = Self(34);
    /// A node's digests of its unsettled hours.
    pub const HOURS: Self = Self(35);
    /// The nodes that a node has seen down for too long ([`AwayReport`](crate::state::AwayReport)).
    pub const AWAY: Self = Self(36);
    /// The wire version that a node supports, if it is not the first ([`DeclaredVersion`](super::DeclaredVersion)).
    pub const DECLARED: Self = Self(37);
    /// A first-wave node's verdict on a deploy ([`Verdict`](crate::model::Verdict)), key `RecordId::verdict`.
    pub const VERDICT: Self = Self(38);
    /// A local-only marker that a node still needs a full copy ([`copy_marker`](crate::engine::copy_marker)).
    ///
    /// It shares its number with [`Self::VERDICT`]. The registers differ: this key is a node's id, and a verdict's key
    /// is longer. A node removes this record at boot, so it never reaches the state or a peer.
    pub const OWED_COPY: Self = Self(38);
    /// A local-only record of the downtime of each other node ([`AwayReport`](crate::state::AwayReport)).
    pub const MISSED: Self = Self(39);
    /// The next list of voters that a node has accepted ([`Accepted`](crate::model::Accepted)), until it is known to be
    /// chosen.
    pub const ACCEPTED: Self = Self(41);
    /// The ballots about the list of voters that a node may have replied to ([`Promised`](crate::model::Promised)).
    pub const PROMISED: Self = Self(42);
    /// The highest [`Epoch`](crate::model::Epoch) that a voter may have granted, key `RecordId::epoch_limit`.
    pub const EPOCH_LIMIT: Self = Self(43);

    // 64 and above: grow-only facts. Free: 67 to 0x7eff; `rehearsal` uses 0x7f00 and 0x7f01.

    /// An admission ([`RosterEntry`](crate::model::RosterEntry)). Its tombstone means that the node was forgotten.
    pub const ROSTER: Self = Self(64);
    /// A removal ([`Removal`](crate::model::Removal)).
    pub const REMOVAL: Self = Self(65);
    /// The newest settled hour.
    pub const SETTLED: Self = Self(66);
}
