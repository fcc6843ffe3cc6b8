//! The input and the effects of one call into [`Leases`](super::Leases).

use alloc::vec::Vec;

use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Epoch, GroupId, ReplicaKey, Term, VoterList};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::RecordId;

use crate::snapshot::Snapshot;

/// The input of a call, and its effects so far.
pub(crate) struct Call<'a> {
    pub(crate) cluster: Snapshot<'a>,
    pub(crate) now: Instant,
    pub(crate) wall: Wall,
    /// The newest persist request that is on disk.
    pub(crate) durable: Option<PersistSeq>,
    /// True once the disk has failed or is stale.
    pub(crate) has_failed: bool,
    pub(crate) effects: Vec<Effect>,
}

/// Something that this node has merged, and may vote on only once it is on disk.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Barrier {
    /// The list of voters with this version.
    List(u64),
    /// The record of a group with this term.
    Term(GroupId, Term),
}

/// The work that a call leaves to the engine, which does it in order.
#[derive(Debug)]
pub(crate) enum Effect {
    /// Put an own record into the next batch, or delete it there.
    Stage(RecordId, Option<Vec<u8>>),
    /// Persist all that was merged so far, and pass the request to [`Leases::record_barrier`].
    ///
    /// [`Leases::record_barrier`]: super::Leases::record_barrier
    Persist(Barrier),
    /// Publish a chosen list. If the write is lost, the next proposer finds the list among the accepted ones.
    WriteList(VoterList),
    /// This node has learnt a new list.
    VotersChanged,
    /// This node has gained or lost the lease of a group, or a voter has answered about its record.
    TenureChanged,
    /// The host of a voter or a standby shuts down.
    Notice { from: NodeId },
    /// A home has answered the notice that this host shuts down.
    NoticeAnswered { from: NodeId, is_needed: bool },
    /// This node has gained the lease of a replica, and may claim it.
    Acquired(ReplicaKey),
    /// A waiting allocation needs this epoch, because another node may have run its replica meanwhile.
    RaiseEpoch(AllocId, Epoch),
    /// Give the driver the new deadline of a running allocation.
    Extend(AllocId),
    /// The voters have granted the lease of an allocation. Before that, they had granted epochs up to `old_bound`.
    Granted { alloc: AllocId, old_bound: Epoch, was_held: bool },
    /// The lease of an allocation is about to expire, or was never granted.
    Expiring(AllocId),
    /// Another node holds the lease of an allocation, and may be running its replica already.
    Lost { alloc: AllocId, owner: NodeId },
    /// Stop an allocation that has to leave this node, because another node asks for its lease.
    Yield { alloc: AllocId, replica: ReplicaKey, to: NodeId },
}
