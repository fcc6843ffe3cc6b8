//! Makes the epoch of a leased replica a fencing token: no run starts with a lower epoch than an earlier run had.
//!
//! A run starts only after a majority of the voters has granted its epoch, and a voter grants only epochs up to a limit
//! that is on its disk. The next owner asks a majority too, so it learns of that epoch even after a power cut.

use alloc::collections::BTreeMap;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Ballot, Epoch};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Kind, Record, RecordId};

use super::message::Key;
use super::protocol::Lease;
use crate::allocation::OwnAllocation;

/// The highest epoch that a voter may grant, and the grants that wait for a higher limit to reach its disk.
#[derive(Clone, Debug)]
pub(super) struct EpochLimit {
    pub(super) on_disk: Epoch,
    /// The limit that is being written, and its persist request once it has one.
    pub(super) writing: Option<(Epoch, Option<PersistSeq>)>,
    /// The last request for each lease that exceeded the limit.
    pub(super) waiting: BTreeMap<Key, (Ballot, Epoch)>,
}

impl EpochLimit {
    pub(super) fn load(state: &State, me: NodeId) -> Self {
        let on_disk = state.value(&RecordId::epoch_limit(me)).and_then(Record::read_as).unwrap_or_default();
        Self { on_disk, writing: None, waiting: BTreeMap::new() }
    }

    /// The limit that a new boot has to publish again, if this node has ever granted an epoch.
    pub(super) fn to_republish(&self) -> Option<Epoch> {
        Some(self.on_disk).filter(|limit| *limit != Epoch::default())
    }

    pub(super) fn record_publish(&mut self, seq: PersistSeq) {
        if let Some((_, pending @ None)) = &mut self.writing {
            *pending = Some(seq);
        }
    }
}

/// The highest limit that any voter, past or present, has published.
pub(super) fn highest_limit(state: &State) -> u64 {
    let limits = state.of_kind(Kind::EPOCH_LIMIT).filter_map(|(_, record)| record.read_as::<Epoch>());
    limits.max().filter(|_| !planted(Bug::GrantedEpochsForgotten)).unwrap_or_default().0
}

/// True if another node may have run the replica with a higher epoch since this allocation got its own.
pub(super) fn is_outdated(own: &OwnAllocation, lease: &Lease) -> bool {
    own.record.epoch.0 <= lease.known() && !planted(Bug::OldEpochRestarted)
}

/// True if an allocation may start with its epoch.
pub(super) fn is_granted(own: &OwnAllocation, lease: &Lease) -> bool {
    !is_outdated(own, lease) && own.record.epoch.0 <= lease.bound()
}
