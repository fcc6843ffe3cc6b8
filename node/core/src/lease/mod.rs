//! Leases for replicas that must run at most once (P6), and the voters that grant them.
//!
//! A node claims and starts such a replica only while it holds unexpired grants from a majority of the voters. The
//! keeper kills the workload when the lease expires, even if the agent is dead.
//!
//! | module | job |
//! |---|---|
//! | `voter` | Grants leases. |
//! | `protocol` | Requests a lease and counts the grants. |
//! | `epochs` | Keeps the epochs of a replica's runs in order. |
//! | `horizon` | Remembers across a boot since when a voter has granted nothing. |
//! | `list` | Agrees on the list of voters. |
//! | [`terms`] | Defines the durations. |
//! | `message` | Encodes the messages. |
//! | `owner` | Reads the lease of an own allocation. |
//! | `tenure`, `groups` | Hold the leases of groups of data. |
//! | `admit` | Checks a deploy. |
//!
//! `engine::lease` connects them to the node.
//!
//! A voter never grants a replica to two nodes at a time, or under a list that it knows to be replaced. An owner always
//! counts its lease from the moment it sent the request.

pub(crate) mod admit;
pub(crate) mod epochs;
mod groups;
mod horizon;
pub(crate) mod list;
pub(crate) mod message;
mod owner;
pub(crate) mod protocol;
pub(crate) mod tenure;
pub mod terms;
mod voter;
pub(crate) mod zones;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Ballot, GroupId, Promised, ReplicaKey, Term, VoterList};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Instant};
use dunlin_gossip::wire::{Record, RecordId};
use epochs::EpochLimit;
use horizon::Horizon;
use list::{Acceptor, Proposer};
use message::Message;
use protocol::Lease;
use tenure::{Tenure, Tenures};
use voter::Voter;

use crate::allocation::earliest;
use crate::contract::GrantHorizon;

/// An accepted list that is being written to disk.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingAccept {
    pub(crate) ballot: Ballot,
    pub(crate) version: u64,
    pub(crate) seq: Option<PersistSeq>,
}

/// A promise about the list that is being written to disk. The author of the ballot gets the reply afterwards.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PendingPromise {
    pub(crate) ballot: Ballot,
    pub(crate) version: u64,
    pub(crate) promised: Promised,
    pub(crate) seq: Option<PersistSeq>,
}

/// The state of a node as a voter and as an owner of leases.
#[derive(Clone, Debug)]
pub(crate) struct LeaseState {
    pub(crate) voter: Voter,
    pub(crate) horizon: Horizon,
    pub(crate) epoch_limit: EpochLimit,
    /// The newest list; version 0 while there is none.
    pub(crate) list: VoterList,
    /// The version of the list on disk. This node grants leases only under this version.
    pub(crate) on_disk: u64,
    /// The version of the newest list, and the persist request after which it is on disk.
    pub(crate) barrier: Option<(u64, PersistSeq)>,
    /// After a reset of the voters, this node grants nothing before this time.
    pub(crate) quiet_until: Instant,
    pub(crate) acceptor: Acceptor,
    pub(crate) promising: Option<PendingPromise>,
    pub(crate) accepting: Option<PendingAccept>,
    /// True until this boot has republished the promise and the accepted list of the last boot.
    pub(crate) must_republish: bool,
    pub(crate) proposer: Proposer,
    /// A list that this or another node has proposed, and that is not known to be chosen.
    pub(crate) begun: Option<VoterList>,
    /// Since when the list has needed a change. After a backoff, when the backoff ends.
    pub(crate) change_due: Option<Instant>,
    /// How often this node has backed off from changing the current list.
    pub(crate) backoffs: usize,
    pub(crate) check_at: Option<Instant>,
    pub(crate) down_since: BTreeMap<NodeId, Instant>,
    pub(crate) leases: BTreeMap<ReplicaKey, Lease>,
    pub(crate) tenures: Tenures,
    /// For each group that a node has asked about, a term and the persist request after which its value is on disk.
    pub(crate) saved_terms: BTreeMap<GroupId, (Term, PersistSeq)>,
    pub(crate) ballots: u64,
    pub(crate) outbox: BTreeMap<NodeId, Vec<Message>>,
}

/// The newest list that a state holds.
pub(crate) fn newest(state: &State) -> VoterList {
    let lists = state.siblings(&RecordId::voters()).iter().filter_map(Record::read_as::<VoterList>);
    lists.filter(VoterList::is_valid).max().unwrap_or_default()
}

impl LeaseState {
    pub(crate) fn new(state: &State, me: NodeId, horizon: Option<GrantHorizon>, now: Instant) -> Self {
        let list = newest(state);
        // A boot must not shorten the quiet period. The last stamp on disk shows how much of it has certainly passed.
        let since = Duration::from_millis(state.clock().wall().0.saturating_sub(list.version));
        let quiet_until = if list.is_reset() { now + terms::RESET_QUIET.saturating_sub(since) } else { Instant::ZERO };
        let accepted = state.value(&RecordId::accepted(me)).and_then(Record::read_as);
        let promised = state.value(&RecordId::promised(me)).and_then(Record::read_as);
        let mut acceptor = Acceptor::new(promised.unwrap_or_default(), accepted);
        acceptor.learn(list.version);
        let mut voter = Voter::new(now);
        voter.raise_floor(epochs::highest_limit(state));
        Self {
            voter,
            horizon: Horizon::new(horizon),
            epoch_limit: EpochLimit::load(state, me),
            on_disk: list.version,
            barrier: None,
            quiet_until,
            must_republish: true,
            acceptor,
            promising: None,
            accepting: None,
            proposer: Proposer::new(),
            begun: None,
            change_due: None,
            backoffs: 0,
            check_at: Some(now),
            down_since: BTreeMap::new(),
            leases: BTreeMap::new(),
            tenures: Tenures::new(),
            saved_terms: BTreeMap::new(),
            ballots: 0,
            outbox: BTreeMap::new(),
            list,
        }
    }

    /// The voters, as this node knows them.
    pub(crate) const fn list(&self) -> &VoterList {
        &self.list
    }

    /// When the next timer expires.
    pub(crate) fn next_deadline(&self) -> Option<Instant> {
        let leases = self.leases.values().map(Lease::next).min();
        let tenures = self.tenures.values().filter_map(Tenure::next_deadline).min();
        earliest(earliest(leases, tenures), self.check_at)
    }

    /// Schedules a check of the list of voters, because membership has changed.
    pub(crate) fn schedule_check(&mut self, at: Instant) {
        self.check_at = earliest(self.check_at, Some(at));
    }

    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        self.outbox.entry(to).or_default().push(message);
    }

    /// Records the persist request that writes the pending promise, accepted list and limit on epochs.
    pub(crate) fn record_publish(&mut self, seq: PersistSeq) {
        self.epoch_limit.record_publish(seq);
        if let Some(promising) = self.promising.as_mut().filter(|promising| promising.seq.is_none()) {
            promising.seq = Some(seq);
        }
        if let Some(accepting) = self.accepting.as_mut().filter(|accepting| accepting.seq.is_none()) {
            accepting.seq = Some(seq);
        }
    }
}
