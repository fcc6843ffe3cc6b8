//! Connects leases and voters to the node: routes their messages, and runs their timers.

mod admit;
mod epochs;
mod groups;
mod owner;
mod reset;
mod voters;

use alloc::boxed::Box;
use alloc::collections::BTreeSet;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Ballot, Epoch, ReplicaKey, VoterList};
use dunlin_gossip::time::{Duration, Instant, Wall};

use super::Node;
use crate::contract::{CopyCommand, Output, Outputs, WaitReason};
use crate::lease::list::{self, Step};
use crate::lease::message::{self, Key, Message, RefuseReason};
use crate::lease::protocol::VoteRequest;
use crate::lease::tenure::Answer;

/// The most rounds of messages that this node sends to itself in one call. It can be both voter and owner.
const MAX_ROUNDS: usize = 8;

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
            Message::Leaving => self.failover.on_notice(from, now),
            Message::LeavingSeen { is_needed } => self.failover.on_notice_answered(from, is_needed, now),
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
