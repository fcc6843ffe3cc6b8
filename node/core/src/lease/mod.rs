//! Leases for replicas that must run at most once (P6), and the voters that grant them.
//!
//! A node claims and starts such a replica only while it holds unexpired grants from a majority of the voters. The
//! keeper kills the workload when the lease expires, even if the agent is dead.
//!
//! `Leases` changes only its own state. Its methods read a `Call` and add their effects to it.
//! `engine/leases.rs` carries those out.
//!
//! | module | job |
//! |---|---|
//! | `dispatch`, `message` | Route and encode the messages. |
//! | `voter`, `granting` | Grant leases. |
//! | `protocol` | Requests a lease and counts the grants. |
//! | `owner` | Holds the leases of replicas. |
//! | `tenure`, `groups` | Hold the leases of groups of data. |
//! | `epochs` | Keeps the epochs of a replica's runs in order. |
//! | `horizon` | Remembers across a boot since when a voter has granted nothing. |
//! | `list`, `voters`, `zones` | Agree on the list of voters, and choose its changes. |
//! | `majority`, `reset` | Tell whether a majority is left, and start over if none is. |
//! | [`terms`] | Defines the durations. |
//! | `admit` | Checks a deploy. |
//!
//! A voter never grants a replica to two nodes at a time, or under a list that it knows to be replaced. An owner always
//! counts its lease from the moment it sent the request.

pub(crate) mod admit;
mod call;
mod dispatch;
mod epochs;
mod granting;
mod groups;
mod horizon;
mod list;
mod majority;
pub(crate) mod message;
mod owner;
mod protocol;
mod reset;
pub(crate) mod tenure;
pub mod terms;
mod voter;
mod voters;
mod zones;

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

pub(crate) use call::{Barrier, Call, Effect};
use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::model::{Ballot, GroupId, Promised, ReplicaKey, Term, VoterList};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Instant};
use dunlin_gossip::wire::{Record, RecordId};
use epochs::EpochLimit;
use horizon::Horizon;
use list::{Acceptor, Proposer};
use message::{Key, Message};
use protocol::{Lease, VoteRequest};
use tenure::{Tenure, Tenures};
use voter::Voter;

use crate::allocation::earliest;
use crate::contract::GrantHorizon;

/// An accepted list that is being written to disk.
#[derive(Clone, Copy, Debug)]
struct PendingAccept {
    ballot: Ballot,
    version: u64,
    seq: Option<PersistSeq>,
}

/// A promise about the list that is being written to disk. The author of the ballot gets the reply afterwards.
#[derive(Clone, Copy, Debug)]
struct PendingPromise {
    ballot: Ballot,
    version: u64,
    promised: Promised,
    seq: Option<PersistSeq>,
}

/// The state of a node as a voter and as an owner of leases.
#[derive(Clone, Debug)]
pub(crate) struct Leases {
    me: NodeId,
    generation: Generation,
    voter: Voter,
    horizon: Horizon,
    epoch_limit: EpochLimit,
    /// The newest list; version 0 while there is none.
    list: VoterList,
    /// The version of the list on disk. This node grants leases only under this version.
    on_disk: u64,
    /// The version of the newest list, and the persist request after which it is on disk.
    barrier: Option<(u64, PersistSeq)>,
    /// After a reset of the voters, this node grants nothing before this time.
    quiet_until: Instant,
    acceptor: Acceptor,
    promising: Option<PendingPromise>,
    accepting: Option<PendingAccept>,
    /// True until this boot has republished the promise and the accepted list of the last boot.
    must_republish: bool,
    proposer: Proposer,
    /// A list that this or another node has proposed, and that is not known to be chosen.
    begun: Option<VoterList>,
    /// Since when the list has needed a change. After a backoff, when the backoff ends.
    change_due: Option<Instant>,
    /// How often this node has backed off from changing the current list.
    backoffs: usize,
    check_at: Option<Instant>,
    down_since: BTreeMap<NodeId, Instant>,
    replicas: BTreeMap<ReplicaKey, Lease>,
    tenures: Tenures,
    /// For each group that a node has asked about, a term and the persist request after which its value is on disk.
    saved_terms: BTreeMap<GroupId, (Term, PersistSeq)>,
    ballots: u64,
    outbox: BTreeMap<NodeId, Vec<Message>>,
}

/// The newest list that a state holds.
fn newest(state: &State) -> VoterList {
    let lists = state.siblings(&RecordId::voters()).iter().filter_map(Record::read_as::<VoterList>);
    lists.filter(VoterList::is_valid).max().unwrap_or_default()
}

impl Leases {
    pub(crate) fn new(gossip: &Gossip, me: NodeId, horizon: Option<GrantHorizon>, now: Instant) -> Self {
        let state = gossip.state();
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
            me,
            generation: gossip.generation(),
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
            replicas: BTreeMap::new(),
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
        let replicas = self.replicas.values().map(Lease::next).min();
        let tenures = self.tenures.values().filter_map(Tenure::next_deadline).min();
        earliest(earliest(replicas, tenures), self.check_at)
    }

    /// Schedules a check of the list of voters, because membership has changed.
    pub(crate) fn schedule_check(&mut self, at: Instant) {
        self.check_at = earliest(self.check_at, Some(at));
    }

    pub(crate) fn send(&mut self, to: NodeId, message: Message) {
        self.outbox.entry(to).or_default().push(message);
    }

    fn send_to_voters(&mut self, message: &Message) {
        for voter in &self.list.voters {
            self.outbox.entry(*voter).or_default().push(message.clone());
        }
    }

    /// Queues a request for a lease.
    fn ask_voters(&mut self, key: Key, request: VoteRequest) {
        let list = self.list.version;
        self.send_to_voters(&match request {
            VoteRequest::Prepare(ballot) => Message::Prepare { list, key, ballot },
            VoteRequest::Propose(ballot, bound) => Message::Propose { list, key, ballot, bound },
        });
    }

    /// Tells the voters that this node no longer counts on a lease.
    fn release(&mut self, key: Key) {
        let ballot = self.next_ballot();
        self.send_to_voters(&Message::Release { key, ballot });
    }

    /// Takes the queued messages for one node.
    pub(crate) fn take_messages_to(&mut self, node: NodeId) -> Option<Vec<Message>> {
        self.outbox.remove(&node)
    }

    /// Takes all queued messages, by recipient.
    pub(crate) fn take_messages(&mut self) -> BTreeMap<NodeId, Vec<Message>> {
        core::mem::take(&mut self.outbox)
    }

    /// Takes the horizon that the shell has to save.
    pub(crate) fn take_unsaved_horizon(&mut self) -> Option<GrantHorizon> {
        self.horizon.take_unsaved()
    }

    const fn next_ballot(&mut self) -> Ballot {
        self.ballots += 1;
        Ballot { number: self.ballots, node: self.me, generation: self.generation }
    }

    /// Makes the next ballot higher than `number`.
    fn raise_ballot(&mut self, number: u64) {
        // Cap the number, so that another node cannot exhaust the counter.
        self.ballots = self.ballots.max(number.min(u64::MAX / 2));
    }

    /// Records the persist request of an [`Effect::Persist`].
    pub(crate) fn record_barrier(&mut self, barrier: Barrier, seq: PersistSeq) {
        match barrier {
            Barrier::List(version) => self.barrier = Some((version, seq)),
            Barrier::Term(group, term) => {
                self.saved_terms.insert(group, (term, seq));
            }
        }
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
