//! This node's part in maintaining the list of voters.
//!
//! The first node of a cluster writes the first list, with itself as the only voter. After that, the live voters take
//! turns to propose a needed change, and one that makes no progress backs off. All nodes learn a new list from the
//! replicated state, and grant under it once it is on their disk.

use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::{MemberState, PersistSeq};
use dunlin_gossip::hash::mix;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Accepted, Ballot, Prefer, Promised, Requester, VoterList};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};

use crate::contract::NodeEvent;
use crate::engine::Node;
use crate::lease::epochs::highest_limit;
use crate::lease::list::{Fitness, ListPromise, next_change};
use crate::lease::message::{Message, RefuseReason};
use crate::lease::terms::{BACKOFF, RENEW, REPLACE_AFTER, RESET_QUIET, TURN, ms};
use crate::lease::zones::{choose_surplus, find_crowded, rank_by_zone};
use crate::lease::{PendingAccept, PendingPromise, newest};
use crate::view::headers::{header_of, zone_of};

/// With more members down than this, a change of membership does not cause a check of the voters at once.
const MANY_DOWN: usize = 32;

impl Node {
    /// Records a member's new state.
    pub(crate) fn on_member_for_leases(&mut self, node: NodeId, state: MemberState, now: Instant) {
        match state {
            MemberState::Down => {
                self.majority.down_since.entry(node).or_insert(now);
            }
            MemberState::Alive => {
                self.majority.down_since.remove(&node);
            }
            MemberState::Suspect | MemberState::Left => {}
        }
        // A check examines all members, so the deaths and returns of a large failure share one.
        let is_one_of_many = self.majority.down_since.len() > MANY_DOWN;
        self.majority.schedule_check(if is_one_of_many { now + RENEW } else { now });
    }

    /// Handles a change to the register of the voters.
    pub(crate) fn on_voter_list(&mut self, now: Instant, wall: Wall) {
        let list = newest(self.gossip.state());
        if list <= self.majority.list {
            return;
        }
        if self.majority.acceptor.learn(list.version) {
            self.majority.accepting = None;
            self.owned.staged.insert(RecordId::accepted(self.me), None);
        }
        self.log.node(self.me, NodeEvent::VotersChanged { count: list.voters.len(), version: list.version });
        // An empty batch acts as a barrier: once it is on disk, so is everything merged before it.
        let seq = self.gossip.publish(now, wall, Vec::new(), &mut self.gossip_out);
        self.majority.barrier = Some((list.version, seq));
        if list.is_reset() {
            self.majority.quiet_until = now + RESET_QUIET;
        }
        // A majority of this list need not include any voter that granted a replica's last epoch.
        self.majority.voter.raise_floor(highest_limit(self.gossip.state()));
        self.majority.list = list;
        self.majority.follow_list(now);
        self.failover.mark_changed(&self.view, now);
        self.majority.change_due = None;
        self.majority.backoffs = 0;
        self.majority.begun = None;
        self.majority.proposer.stop();
        self.majority.schedule_check(now);
        self.majority.leases.values_mut().for_each(|lease| lease.make_due(now));
    }

    /// Continues the work that waited for the persist requests up to `upto`.
    pub(crate) fn on_durable_for_leases(&mut self, upto: PersistSeq, now: Instant) {
        self.on_durable_for_epochs(upto);
        if let Some((version, _)) = self.majority.barrier.take_if(|(_, seq)| *seq <= upto) {
            self.majority.on_disk = version;
            // If this node was the only voter and has no grant outstanding, the next change need not wait.
            let majority = &mut self.majority;
            if majority.list.previous == [self.me] && majority.quiet_until <= now && majority.voter.is_idle(now) {
                majority.proposer.settle(version, now);
            }
        }
        let is_durable = |accepting: &mut PendingAccept| accepting.seq.is_some_and(|seq| seq <= upto);
        if let Some(PendingAccept { ballot, version, .. }) = self.majority.accepting.take_if(is_durable) {
            self.majority.send(ballot.node, Message::ListAccept { ballot, version });
        }
        let is_durable = |promising: &mut PendingPromise| promising.seq.is_some_and(|seq| seq <= upto);
        if let Some(PendingPromise { ballot, version, promised, .. }) = self.majority.promising.take_if(is_durable) {
            self.majority.acceptor.record_persisted(promised);
            // Handle the request again: this node may have learnt or accepted another list meanwhile.
            self.on_list_prepare(ballot.node, version, ballot, now);
        }
    }

    pub(super) fn on_list_prepare(&mut self, from: NodeId, version: u64, ballot: Ballot, now: Instant) {
        let known = self.majority.on_disk;
        let vote = match known {
            // This node does not have the list of `version` on disk, so it promises nothing yet.
            _ if known != version => Ok(None),
            _ if now < self.majority.voter.free_from() => Err(RefuseReason::Booted),
            _ => self.majority.acceptor.prepare(version, ballot, now).map(|accepted| accepted.cloned()),
        };
        if known == version && vote.is_ok() && self.persist_promise(version, ballot) {
            return;
        }
        let message = match vote {
            Ok(accepted) => Message::ListPromise { ballot, known, accepted },
            Err(why) => Message::ListRefuse { ballot, known, why },
        };
        self.majority.send(from, message);
    }

    /// Starts to persist a promise if necessary. True if the reply has to wait for the disk.
    fn persist_promise(&mut self, version: u64, ballot: Ballot) -> bool {
        let Some(promised) = self.majority.acceptor.promise_to_persist(ballot) else { return false };
        // A write in progress may cover this ballot already.
        let has_room = |promising: &&mut PendingPromise| ballot.number <= promising.promised.up_to;
        if let Some(promising) = self.majority.promising.as_mut().filter(has_room) {
            promising.ballot = ballot;
            promising.version = version;
            return true;
        }
        self.owned.staged.insert(RecordId::promised(self.me), Some(codec::encode(&promised)));
        self.majority.promising = Some(PendingPromise { ballot, version, promised, seq: None });
        true
    }

    /// Republishes the promise, accepted list and limit on epochs of the last boot, whose records become void.
    fn republish_votes(&mut self) {
        let acceptor = &self.majority.acceptor;
        let accepted = acceptor.accepted().map(|accepted| (RecordId::accepted(self.me), codec::encode(accepted)));
        let promised = Some(acceptor.persisted()).filter(|promised| *promised != Promised::default());
        let promised = promised.map(|promised| (RecordId::promised(self.me), codec::encode(&promised)));
        let limit = self.majority.epoch_limit.to_republish();
        let limit = limit.map(|limit| (RecordId::epoch_limit(self.me), codec::encode(&limit)));
        for (id, payload) in accepted.into_iter().chain(promised).chain(limit) {
            // A record that is staged already is newer.
            self.owned.staged.entry(id).or_insert(Some(payload));
        }
    }

    pub(super) fn on_list_propose(&mut self, from: NodeId, ballot: Ballot, list: &VoterList, now: Instant) {
        let known = self.majority.on_disk;
        let follows = list.version == known + 1 && list.previous == self.majority.list.voters && list.is_valid();
        let is_known = known == self.majority.list.version;
        if follows && is_known && self.majority.acceptor.propose(ballot, list, now) {
            let accepted = codec::encode(&Accepted { ballot, list: list.clone() });
            self.owned.staged.insert(RecordId::accepted(self.me), Some(accepted));
            self.majority.accepting = Some(PendingAccept { ballot, version: list.version, seq: None });
        } else {
            self.majority.send(from, Message::ListRefuse { ballot, known, why: RefuseReason::List(known) });
        }
    }

    pub(super) fn on_list_promise(
        &mut self,
        from: NodeId,
        ballot: Ballot,
        known: u64,
        accepted: Option<Accepted>,
        now: Instant,
        wall: Wall,
    ) {
        let next = self.next_list(now);
        let list = self.majority.list.clone();
        if let Some(accepted) = accepted.as_ref().filter(|accepted| accepted.list.version == list.version + 1) {
            self.majority.begun = Some(accepted.list.clone());
        }
        let step =
            self.majority.proposer.on_promise(&list, ListPromise { from, ballot, known, accepted }, || next, now);
        if let Some(step) = step {
            self.run_list_step(step, now, wall);
        }
    }

    pub(super) fn on_list_accept(&mut self, from: NodeId, ballot: Ballot, version: u64, now: Instant, wall: Wall) {
        let step = self.majority.proposer.on_accept(from, ballot, version, now);
        if let Some(step) = step {
            self.run_list_step(step, now, wall);
        }
    }

    /// Publishes a chosen list. If the write is lost, the next proposer finds the list among the accepted ones.
    pub(super) fn write_list(&mut self, list: &VoterList, now: Instant, wall: Wall) {
        let batch = Vec::from([(RecordId::voters(), Some(codec::encode(list)))]);
        if let Err(error) = self.gossip.write(now, wall, &Requester::default(), batch, &mut self.gossip_out) {
            self.log.node(self.me, NodeEvent::VotersUnchanged { error });
        }
    }

    /// The fitness of a member to vote, as this node sees it.
    fn fitness(&self, node: NodeId, state: MemberState, now: Instant) -> Fitness {
        let is_long = |since: &Instant| *since + REPLACE_AFTER <= now || planted(Bug::VotersUnasked);
        match state {
            MemberState::Left => Fitness::Gone,
            _ if self.view.is_drained(node) => Fitness::Unfit,
            MemberState::Down if self.majority.down_since.get(&node).is_some_and(is_long) => Fitness::Unfit,
            MemberState::Down | MemberState::Suspect => Fitness::Silent,
            MemberState::Alive => Fitness::Fit,
        }
    }

    /// The list that should follow the current one. None if no change is needed.
    pub(super) fn next_list(&self, now: Instant) -> Option<VoterList> {
        let list = &self.majority.list;
        if list.version == 0 {
            return None;
        }
        let fitness = |node: NodeId| {
            let state = self.gossip.member_state(node);
            state.map_or(Fitness::Gone, |state| self.fitness(node, state, now))
        };
        if planted(Bug::VotersUnasked) {
            let away = |node: &&NodeId| !matches!(fitness(**node), Fitness::Fit | Fitness::Silent);
            if let Some(unasked) = list.voters.iter().find(away).filter(|_| list.voters.len() > 1) {
                return Some(list.toggled(*unasked));
            }
        }
        let fit = self.gossip.members().filter(|(node, state)| self.fitness(*node, *state, now) == Fitness::Fit);
        let mut fit: Vec<NodeId> = fit.map(|(node, _)| node).collect();
        let sites = self.view.sites();
        if !sites.is_empty() {
            fit.sort_by_key(|node| !sites.is_entry(*node));
        }
        let zone_of = |node| (zone_of(&self.view, node), self.view.default_zone(node));
        let fit = rank_by_zone(&list.voters, fit, zone_of);
        let is_all_fit = list.voters.iter().all(|voter| fitness(*voter) == Fitness::Fit);
        let change = if let [lone] = list.deciders() {
            // A sole decider must not stay stuck on a node that does not answer, so try another after each backoff.
            let mut others: Vec<NodeId> = fit.into_iter().filter(|node| node != lone).collect();
            let first = self.majority.backoffs % others.len().max(1);
            others.rotate_left(first);
            next_change(list, fitness, others.into_iter())
        } else {
            // A voter of an earlier version would choose the same node again.
            let version_of = |node| header_of(&self.view, node).map(|header| &header.version);
            let may_spread = list.voters.iter().all(|voter| version_of(*voter) == version_of(self.me))
                && self.may_unseat_for_sites(&fit);
            match next_change(list, fitness, fit.iter().copied()) {
                None if may_spread && !planted(Bug::VotersShareZone) => find_crowded(&list.voters, &fit, zone_of),
                needed => needed,
            }
        };
        let node = change?;

        // An even list of fit voters may drop any of them.
        let is_surplus = list.voters.contains(&node) && list.voters.len().is_multiple_of(2) && is_all_fit;
        if is_surplus && !sites.is_empty() {
            return choose_surplus(&list.voters, zone_of, |voter| sites.is_entry(voter)).map(|it| list.toggled(it));
        }
        Some(list.toggled(node))
    }

    /// False if the zones of these nodes are sites for which no working voter gives its seat up.
    ///
    /// No operator has asked for that change. It would make the armed data of a site with a majority depend on its
    /// uplink, and it might have to be undone while some sites are unknown.
    fn may_unseat_for_sites(&self, fit: &[NodeId]) -> bool {
        let known = fit.iter().filter(|node| self.view.default_zone(**node).is_some()).count();
        if known == 0 {
            return true;
        }
        let has_leases = self.view.services().values().any(|current| current.service.spec.prefer == Prefer::Majority);
        known == fit.len() && !has_leases && !self.view.has_failover()
    }

    /// True if this node has to write the first list.
    fn is_first(&self) -> bool {
        self.majority.list.version == 0 && self.gossip.roster().founder() == Some(self.me)
    }

    /// Counts the live deciders with a lower id than this node. None if this node is not a decider.
    fn voters_before(&self) -> Option<u32> {
        let voters = self.majority.list.deciders();
        let at = voters.binary_search(&self.me).ok()?;
        let is_alive = |node: &&NodeId| self.gossip.member_state(**node) == Some(MemberState::Alive);
        let before = voters.iter().take(at).filter(is_alive).count();
        u32::try_from(before).ok()
    }

    /// Proposes a change to the list of voters when one is needed and it is this node's turn.
    pub(super) fn maintain_voters(&mut self, now: Instant, wall: Wall) {
        if core::mem::take(&mut self.majority.must_republish) {
            self.republish_votes();
        }
        if self.majority.check_at.is_none_or(|at| at > now) {
            return;
        }
        self.majority.check_at = None;
        // The end of the full copy triggers another check.
        if self.failed || self.leaving.is_some() || !self.startup.may_claim(now) {
            return;
        }
        if self.is_first() {
            // A node that dropped its state may have written a list long ago, so wait until its copy is complete.
            if !self.gossip.needs_copy() {
                self.write_list(&VoterList::first(self.me), now, wall);
            }
            return self.majority.schedule_check(now + TURN);
        }
        let long = self.majority.down_since.values().map(|since| *since + REPLACE_AFTER).filter(|at| *at > now).min();
        // Only a decider computes the next list, because that examines all members. Without a majority, promises are
        // useless and would block other proposers once the partition heals.
        let before = self.voters_before().filter(|_| self.can_change_voters() || planted(Bug::VotersUnasked));
        let next = before.and_then(|_| self.next_list(now));
        let (Some(next), Some(before)) = (next, before) else {
            // A backoff in progress stays in force.
            self.majority.change_due = self.majority.change_due.filter(|since| *since > now);
            self.majority.begun = None;
            self.majority.proposer.stop();
            if let Some(at) = long {
                self.majority.schedule_check(at);
            }
            return;
        };
        let since = *self.majority.change_due.get_or_insert(now);
        let turn = since + TURN.saturating_mul(before);
        if turn > now {
            return self.majority.schedule_check(turn);
        }
        if self.majority.proposer.is_stuck(now) {
            return self.back_off(now);
        }
        self.majority.schedule_check(now + RENEW);
        if planted(Bug::VotersUnasked) {
            return self.write_list(&next, now, wall);
        }
        // A lower ballot would be refused, even by this node, and waste a round.
        self.raise_ballot(self.majority.acceptor.highest());
        let ballot = self.next_ballot();
        let step = self.majority.proposer.prepare(ballot, now);
        self.run_list_step(step, now, wall);
    }

    /// Backs off, because another proposer may need the promises that this node holds. This node retries in its turn
    /// once they have expired. Jitter separates proposers that would retry in lockstep.
    fn back_off(&mut self, now: Instant) {
        let jitter = mix(self.me.short(), self.majority.ballots) % ms(RENEW);
        let again = now + BACKOFF + Duration::from_millis(jitter);
        self.majority.proposer.back_off();
        self.majority.backoffs += 1;
        self.majority.change_due = Some(again);
        self.majority.schedule_check(again);
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::contract::{GossipInput, GossipOutput, PersistOp};
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::{Actor, Generation};
    use dunlin_gossip::wire::{Context, Record, Stamp};

    use super::*;
    use crate::contract::{DriverEvent, Input, Output, Outputs};
    use crate::test_node::{WALL, single_node};

    const ME: NodeId = NodeId([1; 16]);
    const AUTHOR: NodeId = NodeId([2; 16]);

    /// The record of a list of voters.
    fn list_record(list: &VoterList) -> Record {
        let author = Actor { node: AUTHOR, generation: Generation(1) };
        let hlc = Hlc::from_wall(WALL);
        let stamp = Context { author, asker: Requester::default(), seen: Vec::from([(author, hlc.0)]), below: 0 };
        Record::write(RecordId::voters(), stamp.into(), hlc, Some(&codec::encode(list)))
    }

    /// Boots a voter with the list and this promise on its disk, and lets it publish for the first time.
    fn booted(before: Option<Promised>) -> (Node, Outputs) {
        let mut records = Vec::from([list_record(&VoterList::first(ME).toggled(AUTHOR))]);
        let stamp = Stamp::Sequence { generation: Generation(1), sequence: 1 };
        let hlc = Hlc::from_wall(WALL);
        let payload = before.map(|promised| codec::encode(&promised));
        records.extend(payload.map(|payload| Record::write(RecordId::promised(ME), stamp, hlc, Some(&payload))));
        let mut node = single_node(records);
        let mut out = Outputs::default();
        let adopted = Input::Driver(DriverEvent::Adopted(Vec::new()));
        node.handle(Instant::from_millis(1_001), WALL, adopted, &mut out);
        (node, out)
    }

    /// The promise that the outputs write to disk, and its persist request.
    fn persisted_promise(out: &Outputs) -> Option<(PersistSeq, Promised)> {
        out.list.iter().find_map(|output| {
            let Output::Gossip(GossipOutput::Persist { seq, ops }) = output else { return None };
            let read = |op: &PersistOp| match op {
                PersistOp::Put(record) => Some(record.clone()),
                PersistOp::Delete { .. } => None,
            };
            let record = ops.iter().filter_map(read).find(|record| *record.id() == RecordId::promised(ME))?;
            Some((*seq, record.read_as()?))
        })
    }

    #[test]
    fn boot_after_voter_reset_does_not_shorten_the_quiet_period() {
        let grants = |version, ms| {
            let node = single_node(Vec::from([list_record(&VoterList::reset(ME, version))]));
            node.check_may_vote(version, Instant::from_millis(ms)).is_ok()
        };
        // The node boots at 1 s.
        assert_eq!([20_999, 21_000].map(|ms| grants(WALL.0, ms)), [false, true]);
        assert_eq!([8_999, 9_000].map(|ms| grants(WALL.0 - 12_000, ms)), [false, true]);
        assert!(grants(WALL.0 - 60_000, 1_000), "the quiet period is long over");
    }

    #[test]
    fn promise_is_sent_once_on_disk_and_survives_a_boot() {
        let ballot = |number| Ballot { number, node: AUTHOR, generation: Generation(1) };
        let promise = |number| {
            let message = Message::ListPromise { ballot: ballot(number), known: 2, accepted: None };
            Some(Vec::from([message]))
        };
        let now = Instant::from_millis(20_000);
        let (mut node, mut out) = booted(None);
        assert_eq!(persisted_promise(&out), None);
        node.on_list_prepare(AUTHOR, 2, ballot(8), now);
        node.on_list_prepare(AUTHOR, 2, ballot(9), now);
        assert_eq!(node.majority.outbox.remove(&AUTHOR), None, "a power cut now would undo it");
        node.handle(now, WALL, Input::Deadline, &mut out);
        let (seq, promised) = persisted_promise(&out).expect("it goes to the disk");
        node.gossip.handle(now, WALL, GossipInput::Persisted(seq), &mut node.gossip_out);
        node.process_gossip(now, WALL, &mut out);
        assert_eq!(node.majority.outbox.remove(&AUTHOR), promise(9), "only the last request is answered");
        node.on_list_prepare(AUTHOR, 2, ballot(10), now);
        assert_eq!(node.majority.outbox.remove(&AUTHOR), promise(10), "the promise on disk covers higher ballots");
        // The records of the last boot become void, so the new boot must republish the promise.
        let (mut node, out) = booted(Some(promised));
        assert_eq!(persisted_promise(&out).map(|(_, promised)| promised), Some(promised));
        node.on_list_prepare(AUTHOR, 2, ballot(9), now);
        let refusal = Message::ListRefuse { ballot: ballot(9), known: 2, why: RefuseReason::Ballot(promised.up_to) };
        assert_eq!(node.majority.outbox.remove(&AUTHOR), Some(Vec::from([refusal])));
    }
}
