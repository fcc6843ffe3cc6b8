//! This node's part in maintaining the list of voters.
//!
//! The first node of a cluster writes the first list, with itself as the only voter. After that, the live voters take
//! turns to propose a needed change, and one that makes no progress backs off. All nodes learn a new list from the
//! replicated state, and grant under it once it is on their disk.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::{MemberState, PersistSeq};
use dunlin_gossip::engine::Gossip;
use dunlin_gossip::hash::mix;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Accepted, Ballot, Prefer, Promised, VoterList};
use dunlin_gossip::time::{Duration, Instant};
use dunlin_gossip::wire::{RecordId, codec};

use super::epochs::highest_limit;
use super::list::{Fitness, ListPromise, Step, next_change, participants};
use super::message::{Message, RefuseReason};
use super::terms::{BACKOFF, RENEW, REPLACE_AFTER, RESET_QUIET, TURN, ms};
use super::zones::{choose_surplus, find_crowded, rank_by_zone};
use super::{Barrier, Call, Effect, Leases, PendingAccept, PendingPromise, newest};
use crate::snapshot::Snapshot;
use crate::view::View;
use crate::view::headers::zone_of;

/// With more members down than this, a change of membership does not cause a check of the voters at once.
const MANY_DOWN: usize = 32;

impl Leases {
    /// The members that are down, and since when this node knows that.
    pub(crate) const fn down_since(&self) -> &BTreeMap<NodeId, Instant> {
        &self.down_since
    }

    /// Records a member's new state.
    pub(crate) fn on_member(&mut self, node: NodeId, state: MemberState, now: Instant) {
        match state {
            MemberState::Down => {
                self.down_since.entry(node).or_insert(now);
            }
            MemberState::Alive => {
                self.down_since.remove(&node);
            }
            MemberState::Suspect | MemberState::Left => {}
        }
        // A check examines all members, so the deaths and returns of a large failure share one.
        let is_one_of_many = self.down_since.len() > MANY_DOWN;
        self.schedule_check(if is_one_of_many { now + RENEW } else { now });
    }

    /// Handles a change to the register of the voters.
    pub(crate) fn on_voter_list(&mut self, call: &mut Call<'_>) {
        let now = call.now;
        let state = call.cluster.gossip.state();
        let list = newest(state);
        if list <= self.list {
            return;
        }
        if self.acceptor.learn(list.version) {
            self.accepting = None;
            call.effects.push(Effect::Stage(RecordId::accepted(self.me), None));
        }
        call.effects.push(Effect::VotersChanged);
        call.effects.push(Effect::Persist(Barrier::List(list.version)));

        if list.is_reset() {
            self.quiet_until = now + RESET_QUIET;
        }
        // A majority of this list need not include any voter that granted a replica's last epoch.
        self.voter.raise_floor(highest_limit(state));
        self.voter.forget_renewals(now);
        self.list = list;

        self.change_due = None;
        self.backoffs = 0;
        self.begun = None;
        self.proposer.stop();
        self.schedule_check(now);

        self.restart_tenures(now);
        self.replicas.values_mut().for_each(|lease| lease.make_due(now));
    }

    /// Continues the work that waited for the persist requests up to `upto`.
    pub(crate) fn on_durable(&mut self, call: &mut Call<'_>, upto: PersistSeq) {
        let now = call.now;
        self.confirm_durable_grants(call, upto);
        if let Some((version, _)) = self.barrier.take_if(|(_, seq)| *seq <= upto) {
            self.on_disk = version;
            // If this node was the only voter and has no grant outstanding, the next change need not wait.
            if self.list.previous == [self.me] && self.quiet_until <= now && self.voter.is_idle(now) {
                self.proposer.settle(version, now);
            }
        }
        let is_durable = |accepting: &mut PendingAccept| accepting.seq.is_some_and(|seq| seq <= upto);
        if let Some(PendingAccept { ballot, version, .. }) = self.accepting.take_if(is_durable) {
            self.send(ballot.node, Message::ListAccept { ballot, version });
        }
        let is_durable = |promising: &mut PendingPromise| promising.seq.is_some_and(|seq| seq <= upto);
        if let Some(PendingPromise { ballot, version, promised, .. }) = self.promising.take_if(is_durable) {
            self.acceptor.record_persisted(promised);
            // Handle the request again: this node may have learnt or accepted another list meanwhile.
            self.on_list_prepare(call, version, ballot);
        }
    }

    pub(super) fn on_list_prepare(&mut self, call: &mut Call<'_>, version: u64, ballot: Ballot) {
        let now = call.now;
        let known = self.on_disk;
        let vote = match known {
            // This node does not have the list of `version` on disk, so it promises nothing yet.
            _ if known != version => Ok(None),
            _ if now < self.voter.free_from() => Err(RefuseReason::Booted),
            _ => self.acceptor.prepare(version, ballot, now).map(|accepted| accepted.cloned()),
        };
        if known == version && vote.is_ok() && self.persist_promise(call, version, ballot) {
            return;
        }
        let message = match vote {
            Ok(accepted) => Message::ListPromise { ballot, known, accepted },
            Err(why) => Message::ListRefuse { ballot, known, why },
        };
        self.send(ballot.node, message);
    }

    /// Starts to persist a promise if necessary. True if the reply has to wait for the disk.
    fn persist_promise(&mut self, call: &mut Call<'_>, version: u64, ballot: Ballot) -> bool {
        let Some(promised) = self.acceptor.promise_to_persist(ballot) else { return false };
        // A write in progress may cover this ballot already.
        let has_room = |promising: &&mut PendingPromise| ballot.number <= promising.promised.up_to;
        if let Some(promising) = self.promising.as_mut().filter(has_room) {
            promising.ballot = ballot;
            promising.version = version;
            return true;
        }
        call.effects.push(Effect::Stage(RecordId::promised(self.me), Some(codec::encode(&promised))));
        self.promising = Some(PendingPromise { ballot, version, promised, seq: None });
        true
    }

    /// Republishes the promise, accepted list and limit on epochs of the last boot, whose records become void.
    fn republish_votes(&self, call: &mut Call<'_>) {
        let acceptor = &self.acceptor;
        let accepted = acceptor.accepted().map(|accepted| (RecordId::accepted(self.me), codec::encode(accepted)));
        let promised = Some(acceptor.persisted()).filter(|promised| *promised != Promised::default());
        let promised = promised.map(|promised| (RecordId::promised(self.me), codec::encode(&promised)));
        let limit = self.epoch_limit.to_republish();
        let limit = limit.map(|limit| (RecordId::epoch_limit(self.me), codec::encode(&limit)));
        for (id, payload) in accepted.into_iter().chain(promised).chain(limit) {
            // A record that is staged already is newer.
            if !call.cluster.owned.is_staged(&id) {
                call.effects.push(Effect::Stage(id, Some(payload)));
            }
        }
    }

    pub(super) fn on_list_propose(&mut self, call: &mut Call<'_>, ballot: Ballot, list: &VoterList) {
        let known = self.on_disk;
        let follows = list.version == known + 1 && list.previous == self.list.voters && list.is_valid();
        let is_known = known == self.list.version;
        if follows && is_known && self.acceptor.propose(ballot, list, call.now) {
            let accepted = codec::encode(&Accepted { ballot, list: list.clone() });
            call.effects.push(Effect::Stage(RecordId::accepted(self.me), Some(accepted)));
            self.accepting = Some(PendingAccept { ballot, version: list.version, seq: None });
        } else {
            self.send(ballot.node, Message::ListRefuse { ballot, known, why: RefuseReason::List(known) });
        }
    }

    pub(super) fn on_list_promise(
        &mut self,
        call: &mut Call<'_>,
        from: NodeId,
        ballot: Ballot,
        known: u64,
        accepted: Option<Accepted>,
    ) {
        let next = self.next_list(call.cluster, call.now);
        if let Some(accepted) = accepted.as_ref().filter(|accepted| accepted.list.version == self.list.version + 1) {
            self.begun = Some(accepted.list.clone());
        }
        let promise = ListPromise { from, ballot, known, accepted };
        if let Some(step) = self.proposer.on_promise(&self.list, promise, || next, call.now) {
            self.run_list_step(call, step);
        }
    }

    pub(super) fn on_list_accept(&mut self, call: &mut Call<'_>, from: NodeId, ballot: Ballot, version: u64) {
        if let Some(step) = self.proposer.on_accept(from, ballot, version, call.now) {
            self.run_list_step(call, step);
        }
    }

    /// Takes a step of a change to the list.
    fn run_list_step(&mut self, call: &mut Call<'_>, step: Step) {
        match step {
            Step::Prepare(ballot) => {
                let next = self.next_list(call.cluster, call.now).into_iter().chain(self.begun.clone());
                let all: BTreeSet<NodeId> = next.flat_map(|list| participants(&list)).collect();
                for node in all {
                    self.send(node, Message::ListPrepare { version: self.list.version, ballot });
                }
            }
            Step::Propose(ballot, list) => {
                for node in participants(&list) {
                    self.send(node, Message::ListPropose { ballot, list: list.clone() });
                }
                self.begun = Some(list);
            }
            Step::Chosen(list) => call.effects.push(Effect::WriteList(list)),
        }
    }

    /// The fitness of a member to vote, as this node sees it.
    fn fitness(&self, view: &View, node: NodeId, state: MemberState, now: Instant) -> Fitness {
        let is_long = |since: &Instant| *since + REPLACE_AFTER <= now || planted(Bug::VotersUnasked);
        match state {
            MemberState::Left => Fitness::Gone,
            _ if view.is_drained(node) => Fitness::Unfit,
            MemberState::Down if self.down_since.get(&node).is_some_and(is_long) => Fitness::Unfit,
            MemberState::Down | MemberState::Suspect => Fitness::Silent,
            MemberState::Alive => Fitness::Fit,
        }
    }

    /// The list that should follow the current one. None if no change is needed.
    fn next_list(&self, cluster: Snapshot<'_>, now: Instant) -> Option<VoterList> {
        let Snapshot { view, gossip, .. } = cluster;
        let list = &self.list;
        if list.version == 0 {
            return None;
        }
        let fitness = |node: NodeId| {
            let state = gossip.member_state(node);
            state.map_or(Fitness::Gone, |state| self.fitness(view, node, state, now))
        };
        if planted(Bug::VotersUnasked) {
            let away = |node: &&NodeId| !matches!(fitness(**node), Fitness::Fit | Fitness::Silent);
            if let Some(unasked) = list.voters.iter().find(away).filter(|_| list.voters.len() > 1) {
                return Some(list.toggled(*unasked));
            }
        }
        let fit = gossip.members().filter(|(node, state)| self.fitness(view, *node, *state, now) == Fitness::Fit);
        let mut fit: Vec<NodeId> = fit.map(|(node, _)| node).collect();
        let sites = view.sites();
        if !sites.is_empty() {
            fit.sort_by_key(|node| !sites.is_entry(*node));
        }
        let zone_of = |node| (zone_of(view, node), view.default_zone(node));
        let fit = rank_by_zone(&list.voters, fit, zone_of);
        let is_all_fit = list.voters.iter().all(|voter| fitness(*voter) == Fitness::Fit);
        let change = if let [lone] = list.deciders() {
            // A sole decider must not stay stuck on a node that does not answer, so try another after each backoff.
            let mut others: Vec<NodeId> = fit.into_iter().filter(|node| node != lone).collect();
            let first = self.backoffs % others.len().max(1);
            others.rotate_left(first);
            next_change(list, fitness, others.into_iter())
        } else {
            let may_spread = may_unseat_for_sites(view, &fit);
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

    /// Counts the live deciders with a lower id than this node. None if this node is not a decider.
    fn voters_before(&self, gossip: &Gossip) -> Option<u32> {
        let voters = self.list.deciders();
        let at = voters.binary_search(&self.me).ok()?;
        let is_alive = |node: &&NodeId| gossip.member_state(**node) == Some(MemberState::Alive);
        let before = voters.iter().take(at).filter(is_alive).count();
        u32::try_from(before).ok()
    }

    /// Proposes a change to the list of voters when one is needed and it is this node's turn.
    pub(crate) fn maintain_voters(&mut self, call: &mut Call<'_>, may_propose: bool) {
        let now = call.now;
        let gossip = call.cluster.gossip;
        if core::mem::take(&mut self.must_republish) {
            self.republish_votes(call);
        }
        if self.check_at.is_none_or(|at| at > now) {
            return;
        }
        self.check_at = None;
        if !may_propose {
            return;
        }

        // The founder writes the first list.
        if self.list.version == 0 && gossip.roster().founder() == Some(self.me) {
            // A node that dropped its state may have written a list long ago, so wait until its copy is complete.
            if !gossip.needs_copy() {
                call.effects.push(Effect::WriteList(VoterList::first(self.me)));
            }
            return self.schedule_check(now + TURN);
        }

        let long = self.down_since.values().map(|since| *since + REPLACE_AFTER).filter(|at| *at > now).min();
        // Only a decider computes the next list, because that examines all members. Without a majority, promises are
        // useless and would block other proposers once the partition heals.
        let before =
            self.voters_before(gossip).filter(|_| self.can_change_voters(call.cluster) || planted(Bug::VotersUnasked));
        let next = before.and_then(|_| self.next_list(call.cluster, now));
        let (Some(next), Some(before)) = (next, before) else {
            // A backoff in progress stays in force.
            self.change_due = self.change_due.filter(|since| *since > now);
            self.begun = None;
            self.proposer.stop();
            if let Some(at) = long {
                self.schedule_check(at);
            }
            return;
        };

        let since = *self.change_due.get_or_insert(now);
        let turn = since + TURN.saturating_mul(before);
        if turn > now {
            return self.schedule_check(turn);
        }
        if self.proposer.is_stuck(now) {
            return self.back_off(now);
        }
        self.schedule_check(now + RENEW);
        if planted(Bug::VotersUnasked) {
            return call.effects.push(Effect::WriteList(next));
        }
        // A lower ballot would be refused, even by this node, and waste a round.
        self.raise_ballot(self.acceptor.highest());
        let ballot = self.next_ballot();
        let step = self.proposer.prepare(ballot, now);
        self.run_list_step(call, step);
    }

    /// Backs off, because another proposer may need the promises that this node holds. This node retries in its turn
    /// once they have expired. Jitter separates proposers that would retry in lockstep.
    fn back_off(&mut self, now: Instant) {
        let jitter = mix(self.me.short(), self.ballots) % ms(RENEW);
        let again = now + BACKOFF + Duration::from_millis(jitter);
        self.proposer.back_off();
        self.backoffs += 1;
        self.change_due = Some(again);
        self.schedule_check(again);
    }
}

/// False if the zones of these nodes are sites for which no working voter gives its seat up.
///
/// No operator has asked for that change. It would make the armed data of a site with a majority depend on its
/// uplink, and it might have to be undone while some sites are unknown.
fn may_unseat_for_sites(view: &View, fit: &[NodeId]) -> bool {
    let known = fit.iter().filter(|node| view.default_zone(**node).is_some()).count();
    if known == 0 {
        return true;
    }
    let has_leases = view.services().values().any(|current| current.service.spec.prefer == Prefer::Majority);
    known == fit.len() && !has_leases && !view.has_failover()
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::contract::{GossipInput, GossipOutput, PersistOp};
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::{Actor, Generation};
    use dunlin_gossip::model::Requester;
    use dunlin_gossip::wire::{Context, Record, Stamp};

    use super::*;
    use crate::contract::{DriverEvent, Input, Output, Outputs};
    use crate::engine::Node;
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

    fn prepare(node: &mut Node, ballot: Ballot, now: Instant) {
        node.call_leases(now, WALL, &mut Outputs::default(), |leases, call| leases.on_list_prepare(call, 2, ballot));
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
            let now = Instant::from_millis(ms);
            let call = Call {
                cluster: node.snapshot(),
                now,
                wall: WALL,
                durable: None,
                has_failed: false,
                effects: Vec::new(),
            };
            node.leases.check_may_vote(&call, version).is_ok()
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
        prepare(&mut node, ballot(8), now);
        prepare(&mut node, ballot(9), now);
        assert_eq!(node.leases.outbox.remove(&AUTHOR), None, "a power cut now would undo it");
        node.handle(now, WALL, Input::Deadline, &mut out);
        let (seq, promised) = persisted_promise(&out).expect("it goes to the disk");
        node.gossip.handle(now, WALL, GossipInput::Persisted(seq), &mut node.gossip_out);
        node.process_gossip(now, WALL, &mut out);
        assert_eq!(node.leases.outbox.remove(&AUTHOR), promise(9), "only the last request is answered");
        prepare(&mut node, ballot(10), now);
        assert_eq!(node.leases.outbox.remove(&AUTHOR), promise(10), "the promise on disk covers higher ballots");
        // The records of the last boot become void, so the new boot must republish the promise.
        let (mut node, out) = booted(Some(promised));
        assert_eq!(persisted_promise(&out).map(|(_, promised)| promised), Some(promised));
        prepare(&mut node, ballot(9), now);
        let refusal = Message::ListRefuse { ballot: ballot(9), known: 2, why: RefuseReason::Ballot(promised.up_to) };
        assert_eq!(node.leases.outbox.remove(&AUTHOR), Some(Vec::from([refusal])));
    }
}
