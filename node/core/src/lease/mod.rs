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
//! | `owner`, `voters` | Connect leases and the list of voters to the node. |
//! | `tenure`, `groups` | Hold the leases of groups of data, and read their records from the voters. |
//! | `admit`, `reset` | Check a deploy; name new voters at an operator's request. |
//!
//! A voter never grants a replica to two nodes at a time, or under a list that it knows to be replaced. An owner always
//! counts its lease from the moment it sent the request.

pub(crate) mod admit;
mod epochs;
mod groups;
mod horizon;
mod list;
mod message;
mod owner;
mod protocol;
mod reset;
pub(crate) mod tenure;
pub mod terms;
mod voter;
mod voters;

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Ballot, Epoch, GroupId, Promised, ReplicaKey, Term, VoterList};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Record, RecordId};
use epochs::EpochLimit;
use horizon::Horizon;
use list::{Acceptor, Proposer, Step};
use message::{Key, Message, RefuseReason};
use protocol::{Lease, VoteRequest};
use tenure::{Answer, Tenure, Tenures};
use voter::Voter;

use crate::allocation::earliest;
use crate::contract::{CopyCommand, GrantHorizon, Output, Outputs, WaitReason};
use crate::engine::Node;

/// The most rounds of messages that this node sends to itself in one call. It can be both voter and owner.
const MAX_ROUNDS: usize = 8;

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
pub(crate) struct LeaseState {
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
    leases: BTreeMap<ReplicaKey, Lease>,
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

    fn send(&mut self, to: NodeId, message: Message) {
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

impl Node {
    /// The voters, as this node knows them.
    #[must_use]
    pub fn voters(&self) -> &VoterList {
        self.majority.list()
    }

    /// The node that holds the lease of a local replica, as reported by a voter whose grant this node still counted.
    #[must_use]
    pub fn lost_lease_to(&self, replica: &ReplicaKey) -> Option<NodeId> {
        self.majority.leases.get(replica)?.lost_to
    }

    /// True if enough voters are up to grant a lease, as far as this node knows.
    pub(crate) fn has_majority(&self) -> bool {
        let voters = &self.voters().voters;
        self.count_up(voters) >= VoterList::majority(voters.len())
    }

    /// True if enough deciders are up to change the list of voters.
    fn can_change_voters(&self) -> bool {
        let deciders = self.voters().deciders();
        self.count_up(deciders) >= VoterList::majority(deciders.len())
    }

    fn count_up(&self, nodes: &[NodeId]) -> usize {
        nodes.iter().filter(|node| **node == self.me || self.view.is_up(**node)).count()
    }

    /// The reason why no node can get a lease, if too few voters are up.
    pub(crate) fn majority_wait_reason(&self) -> Option<WaitReason> {
        let voters = &self.voters().voters;
        let present = self.count_up(voters);
        let of = voters.len();
        match of {
            0 => Some(WaitReason::NoVoters),
            _ if self.has_majority() => None,
            _ if self.are_voters_lost() => Some(WaitReason::VotersRemoved { present, of }),
            _ => Some(WaitReason::NoMajority { present, of }),
        }
    }

    fn next_ballot(&mut self) -> Ballot {
        self.majority.ballots += 1;
        Ballot { number: self.majority.ballots, node: self.me, generation: self.gossip.generation() }
    }

    /// Makes the next ballot higher than `number`.
    fn raise_ballot(&mut self, number: u64) {
        // Cap the number, so that another node cannot exhaust the counter.
        self.majority.ballots = self.majority.ballots.max(number.min(u64::MAX / 2));
    }

    /// Handles a packet of lease messages from a member.
    pub(crate) fn on_lease_packet(&mut self, from: NodeId, packet: &[u8], now: Instant, wall: Wall, out: &mut Outputs) {
        for message in message::decode_packet(packet) {
            out.cost += 1;
            self.handle_message(from, message, now, wall, out);
        }
    }

    fn handle_message(&mut self, from: NodeId, message: Message, now: Instant, wall: Wall, out: &mut Outputs) {
        // Drop a request whose ballot is not the sender's, and a reply whose ballot is not from this boot.
        match &message {
            Message::Prepare { ballot, .. }
            | Message::Propose { ballot, .. }
            | Message::Release { ballot, .. }
            | Message::ListPrepare { ballot, .. }
            | Message::ListPropose { ballot, .. }
            | Message::Inquire { ballot, .. }
            | Message::Renew { ballot, .. }
                if ballot.node != from =>
            {
                return;
            }
            Message::Promise { ballot, .. }
            | Message::Accept { ballot, .. }
            | Message::Refuse { ballot, .. }
            | Message::ListPromise { ballot, .. }
            | Message::ListAccept { ballot, .. }
            | Message::ListRefuse { ballot, .. }
            | Message::Standing { ballot, .. }
            | Message::Renewed { ballot }
                if ballot.node != self.me || ballot.generation != self.gossip.generation() =>
            {
                return;
            }
            _ => {}
        }
        if let Message::Promise { key, .. } | Message::Accept { key, .. } | Message::Refuse { key, .. } = message
            && let Some(group) = self.majority.find_tenure(key)
        {
            return self.on_tenure_reply(group, from, &message, now, wall);
        }
        if let Message::Propose { list, .. } | Message::Renew { list, .. } = message
            && self.check_may_vote(list, now).is_ok()
        {
            self.majority.horizon.on_grant(list, wall);
        }
        match message {
            Message::Prepare { list, key, ballot } => {
                let may_vote = self.check_may_vote(list, now).and_then(|()| self.check_may_promise(key, from, now));
                let vote = may_vote.and_then(|()| self.majority.voter.prepare(key, ballot, now));
                let answer = match vote {
                    Ok(bound) => Message::Promise { key, ballot, bound },
                    Err(why) => Message::Refuse { key, ballot, why },
                };
                self.majority.send(from, answer);
            }
            Message::Propose { list, key, ballot, bound } => {
                let may_vote = self.check_may_vote(list, now).and_then(|()| self.check_may_grant(Epoch(bound)));
                let vote = may_vote.and_then(|()| self.majority.voter.propose(key, ballot, bound, now));
                match vote {
                    Ok(()) => self.confirm_grant(key, ballot, Epoch(bound)),
                    Err(why) => self.majority.send(from, Message::Refuse { key, ballot, why }),
                }
            }
            Message::Release { key, ballot } => self.majority.voter.release(key, ballot),
            Message::Promise { key, ballot, bound } => self.on_promise(from, key, ballot, bound, now, wall),
            Message::Accept { key, ballot } => self.on_accept(from, key, ballot, now, wall, out),
            Message::Refuse { key, ballot, why } => self.on_refuse(from, key, ballot, why, now, out),
            Message::Yield { key } => self.on_yield(from, key, now, out),
            Message::ListPrepare { version, ballot } => self.on_list_prepare(from, version, ballot, now),
            Message::ListPropose { ballot, list } => self.on_list_propose(from, ballot, &list, now),
            Message::ListPromise { ballot, known, accepted } => {
                self.on_list_promise(from, ballot, known, accepted, now, wall);
            }
            Message::ListAccept { ballot, version } => self.on_list_accept(from, ballot, version, now, wall),
            Message::ListRefuse { ballot, known: _, why } => match why {
                RefuseReason::Ballot(number) => self.raise_ballot(number),
                // A voter that has just booted has no unexpired promise to another node, so count it as promising.
                RefuseReason::Booted => self.on_list_promise(from, ballot, 0, None, now, wall),
                RefuseReason::Held(_) | RefuseReason::List(_) | RefuseReason::Full => {}
            },
            Message::Renew { list, ballot, keys } => self.on_renewal(list, ballot, &keys, now),
            Message::Renewed { ballot } => self.on_renewed(from, ballot, now, wall),
            Message::Inquire { list, group, ballot } => self.on_inquiry(list, group, ballot, now, wall),
            Message::Standing { group, ballot, term, idle_ms } => {
                let idle = Duration::from_millis(idle_ms);
                self.on_standing(from, group, Answer { ballot: ballot.number, received: now, term, idle });
            }
        }
    }

    /// Checks that this node may vote under a version of the list.
    fn check_may_vote(&self, version: u64, now: Instant) -> Result<(), RefuseReason> {
        let majority = &self.majority;
        let is_newest = version == majority.list.version && version == majority.on_disk;
        let votes = is_newest && majority.list.voters.contains(&self.me) && !self.failed;
        if !votes {
            return Err(RefuseReason::List(majority.list.version));
        }
        if now < majority.quiet_until { Err(RefuseReason::Booted) } else { Ok(()) }
    }

    /// Handles expired timers and sends the queued messages.
    pub(crate) fn update_leases(&mut self, now: Instant, wall: Wall, out: &mut Outputs) {
        if !self.startup.is_adopted() || self.left {
            return;
        }
        self.maintain_voters(now, wall);
        self.update_epochs(now, wall);
        self.maintain_leases(now, wall, out);
        self.maintain_tenures(now, wall);
        for _ in 0..MAX_ROUNDS {
            let Some(messages) = self.majority.outbox.remove(&self.me) else { break };
            for message in messages {
                self.handle_message(self.me, message, now, wall, out);
            }
        }
        if let Some(horizon) = self.majority.horizon.take_unsaved() {
            out.push(Output::Copy(Box::new(CopyCommand::SaveHorizon(horizon))));
        }
        for (to, messages) in core::mem::take(&mut self.majority.outbox) {
            for packet in message::encode_packets(&messages) {
                self.gossip.send_direct(wall, to, &packet, &mut self.gossip_out);
            }
        }
    }

    /// Carries out a step of a change to the list.
    fn run_list_step(&mut self, step: Step, now: Instant, wall: Wall) {
        match step {
            Step::Prepare(ballot) => {
                let next = self.next_list(now).into_iter().chain(self.majority.begun.clone());
                let all: BTreeSet<NodeId> = next.flat_map(|list| list::participants(&list)).collect();
                let version = self.majority.list.version;
                for node in all {
                    self.majority.send(node, Message::ListPrepare { version, ballot });
                }
            }
            Step::Propose(ballot, list) => {
                for node in list::participants(&list) {
                    self.majority.send(node, Message::ListPropose { ballot, list: list.clone() });
                }
                self.majority.begun = Some(list);
            }
            Step::Chosen(list) => self.write_list(&list, now, wall),
        }
    }

    /// Queues a lease request for every voter.
    fn ask_voters(&mut self, key: Key, ask: VoteRequest) {
        let list = self.majority.list.version;
        for node in self.majority.list.voters.clone() {
            let message = match ask {
                VoteRequest::Prepare(ballot) => Message::Prepare { list, key, ballot },
                VoteRequest::Propose(ballot, bound) => Message::Propose { list, key, ballot, bound },
            };
            self.majority.send(node, message);
        }
    }
}
