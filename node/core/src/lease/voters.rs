//! Who votes: this node's part in keeping the list.
//!
//! The first node of a cluster writes the first list, with itself. After that a voter who sees that the list ought to change asks
//! the others, the first of those that are alive before the rest; who gets nowhere makes way for a while. Everybody
//! learns a new list from the replicated state; a node grants under it once it has it on disk.

use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::{MemberState, PersistSeq};
use dunlin_gossip::hash::mix;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Accepted, Asker, Ballot, Promised, VoterList};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};

use super::list::{Fitness, next_change};
use super::terms::{ANEW, DOWN_LONG, LET_GO, RENEW, TURN, ms};
use super::word::{Why, Word};
use super::{Accepting, Promising, newest};
use crate::contract::NodeEvent;
use crate::engine::Node;

impl Node {
    /// A member's state changed.
    pub(crate) fn majority_member(&mut self, node: NodeId, state: MemberState, now: Instant) {
        match state {
            MemberState::Down => drop(self.majority.down_since.entry(node).or_insert(now)),
            MemberState::Alive => drop(self.majority.down_since.remove(&node)),
            MemberState::Suspect | MemberState::Left => {}
        }
        self.majority.look(now);
    }

    /// The register of the voters changed.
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
        // Everything merged so far is on disk once a request after it is.
        let seq = self.gossip.publish(now, wall, Vec::new(), &mut self.gouts);
        self.majority.barrier = Some((list.version, seq));
        if list.is_anew() {
            self.majority.quiet = now + ANEW;
        }
        self.majority.list = list;
        self.majority.wanting = None;
        self.majority.let_gos = 0;
        self.majority.begun = None;
        self.majority.proposer.stop();
        self.majority.look(now);
        self.majority.leases.values_mut().for_each(|lease| lease.hurry(now));
    }

    /// The disk has this much.
    pub(crate) fn majority_durable(&mut self, upto: PersistSeq, now: Instant) {
        if let Some((version, _)) = self.majority.barrier.take_if(|(_, seq)| *seq <= upto) {
            self.majority.on_disk = version;
            // Under the list before only this node could grant anything: what it has not granted need not end.
            let majority = &mut self.majority;
            if majority.list.previous == [self.me] && majority.quiet <= now && majority.voter.is_idle(now) {
                majority.proposer.settle(version, now);
            }
        }
        let is_there = |accepting: &mut Accepting| accepting.seq.is_some_and(|seq| seq <= upto);
        if let Some(Accepting { ballot, version, .. }) = self.majority.accepting.take_if(is_there) {
            self.majority.say(ballot.node, Word::ListAccept { ballot, version });
        }
        let is_there = |promising: &mut Promising| promising.seq.is_some_and(|seq| seq <= upto);
        if let Some(Promising { ballot, version, promised, .. }) = self.majority.promising.take_if(is_there) {
            self.majority.acceptor.keep(promised);
            // As if it were asked now: it may know another list since, or have accepted something.
            self.on_list_prepare(ballot.node, version, ballot, now);
        }
    }

    pub(super) fn on_list_prepare(&mut self, from: NodeId, version: u64, ballot: Ballot, now: Instant) {
        let known = self.majority.on_disk;
        let vote = match known {
            // Who is asked under a list that it does not know has nothing to promise yet.
            _ if known != version => Ok(None),
            _ if now < self.majority.voter.free_from() => Err(Why::Booted),
            _ => self.majority.acceptor.prepare(version, ballot, now).map(|accepted| accepted.cloned()),
        };
        if known == version && vote.is_ok() && self.has_to_keep(version, ballot) {
            return;
        }
        let word = match vote {
            Ok(accepted) => Word::ListPromise { ballot, known, accepted },
            Err(why) => Word::ListRefuse { ballot, known, why },
        };
        self.majority.say(from, word);
    }

    /// True if a promise is not on disk yet. It goes there, and its author is answered then.
    fn has_to_keep(&mut self, version: u64, ballot: Ballot) -> bool {
        let Some(promised) = self.majority.acceptor.to_keep(ballot) else { return false };
        // What is on its way may have room for this one.
        let has_room = |promising: &&mut Promising| ballot.number <= promising.promised.up_to;
        if let Some(promising) = self.majority.promising.as_mut().filter(has_room) {
            (promising.ballot, promising.version) = (ballot, version);
            return true;
        }
        self.owned.staged.insert(RecordId::promised(self.me), Some(codec::encode(&promised)));
        self.majority.promising = Some(Promising { ballot, version, promised, seq: None });
        true
    }

    /// What the boot before had promised and accepted is void with that boot, unless this one says it as well.
    fn say_votes_again(&mut self) {
        let acceptor = &self.majority.acceptor;
        let accepted = acceptor.accepted().map(|accepted| (RecordId::accepted(self.me), codec::encode(accepted)));
        let promised = Some(acceptor.kept()).filter(|promised| *promised != Promised::default());
        let promised = promised.map(|promised| (RecordId::promised(self.me), codec::encode(&promised)));
        for (id, payload) in accepted.into_iter().chain(promised) {
            // What waits to be published by now is newer.
            self.owned.staged.entry(id).or_insert(Some(payload));
        }
    }

    pub(super) fn on_list_propose(&mut self, from: NodeId, ballot: Ballot, list: &VoterList, now: Instant) {
        let known = self.majority.on_disk;
        let follows = list.version == known + 1 && list.previous == self.majority.list.voters && list.is_sound();
        let is_known = known == self.majority.list.version;
        if follows && is_known && self.majority.acceptor.propose(ballot, list, now) {
            let accepted = codec::encode(&Accepted { ballot, list: list.clone() });
            self.owned.staged.insert(RecordId::accepted(self.me), Some(accepted));
            self.majority.accepting = Some(Accepting { ballot, version: list.version, seq: None });
        } else {
            self.majority.say(from, Word::ListRefuse { ballot, known, why: Why::List(known) });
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
        let step = self.majority.proposer.promised(&list, (from, ballot), known, accepted, || next, now);
        step.into_iter().for_each(|step| self.list_step(step, now, wall));
    }

    pub(super) fn on_list_accept(&mut self, from: NodeId, ballot: Ballot, version: u64, now: Instant, wall: Wall) {
        let step = self.majority.proposer.accepted(from, ballot, version, now);
        step.into_iter().for_each(|step| self.list_step(step, now, wall));
    }

    /// Tells everybody what was chosen. If this does not reach the disk, the next one who asks finds it accepted.
    pub(super) fn write_list(&mut self, list: &VoterList, now: Instant, wall: Wall) {
        let batch = Vec::from([(RecordId::voters(), Some(codec::encode(list)))]);
        if let Err(error) = self.gossip.write(now, wall, &Asker::default(), batch, &mut self.gouts) {
            self.log.node(self.me, NodeEvent::VotersUnchanged { error });
        }
    }

    /// How a member in this state is doing, as this node sees it.
    fn fitness(&self, node: NodeId, state: MemberState, now: Instant) -> Fitness {
        let is_long = |since: &Instant| *since + DOWN_LONG <= now || planted(Bug::VotersUnasked);
        match state {
            MemberState::Left => Fitness::Gone,
            _ if self.view.is_drained(node) => Fitness::Unfit,
            MemberState::Down if self.majority.down_since.get(&node).is_some_and(is_long) => Fitness::Unfit,
            MemberState::Down | MemberState::Suspect => Fitness::Silent,
            MemberState::Alive => Fitness::Fit,
        }
    }

    /// The list that ought to follow the present one.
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
        let fit = fit.map(|(node, _)| node);
        let change = if let [lone] = list.deciders() {
            // There is no other author, who might reach a node that does not answer this one: the next one is asked.
            let mut others: Vec<NodeId> = fit.filter(|node| node != lone).collect();
            let first = self.majority.let_gos % others.len().max(1);
            others.rotate_left(first);
            next_change(list, fitness, others.into_iter())
        } else {
            next_change(list, fitness, fit)
        };
        change.map(|node| list.toggled(node))
    }

    /// Whether it is this node that writes the first list.
    fn is_first(&self) -> bool {
        self.majority.list.version == 0 && self.gossip.roster().founder() == Some(self.me)
    }

    /// Voters that are alive and come before this one, if it has a say in the next list as well.
    fn voters_before(&self) -> Option<u32> {
        let voters = self.majority.list.deciders();
        let at = voters.binary_search(&self.me).ok()?;
        let is_alive = |node: &&NodeId| self.gossip.member_state(**node) == Some(MemberState::Alive);
        let before = voters.iter().take(at).filter(is_alive).count();
        u32::try_from(before).ok()
    }

    /// Keeps the list as it ought to be.
    pub(super) fn tend_voters(&mut self, now: Instant, wall: Wall) {
        if core::mem::take(&mut self.majority.say_again) {
            self.say_votes_again();
        }
        if self.majority.look_at.is_none_or(|at| at > now) {
            return;
        }
        self.majority.look_at = None;
        // There is another look once all there is was copied.
        if self.failed || self.leaving.is_some() || !self.start.may_claim(now) {
            return;
        }
        if self.is_first() {
            // Who had to drop what it held may have named voters long ago: the copy that it owes itself tells.
            if !self.gossip.owes_copy() {
                self.write_list(&VoterList::first(self.me), now, wall);
            }
            return self.majority.look(now + TURN);
        }
        let long = self.majority.down_since.values().map(|since| *since + DOWN_LONG).filter(|at| *at > now).min();
        // Who does not vote has no word in it, and need not look at everybody. Where too few voters are there, promises come
        // to nothing, and would be in the way of others once a flock that fell apart is whole again.
        let before = self.voters_before().filter(|_| self.can_change_voters() || planted(Bug::VotersUnasked));
        let next = before.and_then(|_| self.next_list(now));
        let (Some(next), Some(before)) = (next, before) else {
            // Who has let go does not come back the sooner for it.
            self.majority.wanting = self.majority.wanting.filter(|since| *since > now);
            self.majority.begun = None;
            self.majority.proposer.stop();
            long.into_iter().for_each(|at| self.majority.look(at));
            return;
        };
        let since = *self.majority.wanting.get_or_insert(now);
        let turn = since + TURN.saturating_mul(before);
        if turn > now {
            return self.majority.look(turn);
        }
        if self.majority.proposer.is_stuck(now) {
            return self.let_go(now);
        }
        self.majority.look(now + RENEW);
        if planted(Bug::VotersUnasked) {
            return self.write_list(&next, now, wall);
        }
        // A lower one would be refused, by this node too, and cost a round.
        self.outbid(self.majority.acceptor.highest());
        let ballot = self.next_ballot();
        let step = self.majority.proposer.prepare(ballot, now);
        self.list_step(step, now, wall);
    }

    /// Makes way: others may lack just the promises that this node has. It asks again once they are over, in its turn;
    /// chance parts those who would do so in step.
    fn let_go(&mut self, now: Instant) {
        let chance = mix(self.me.short(), self.majority.ballots) % ms(RENEW);
        let again = now + LET_GO + Duration::from_millis(chance);
        self.majority.proposer.let_go();
        self.majority.let_gos += 1;
        self.majority.wanting = Some(again);
        self.majority.look(again);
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
    use crate::test_node::{WALL, alone};

    const ME: NodeId = NodeId([1; 16]);
    const AUTHOR: NodeId = NodeId([2; 16]);

    /// The list of voters, as it lies on a disk.
    fn named(list: &VoterList) -> Record {
        let (author, hlc) = (Actor { node: AUTHOR, generation: Generation(1) }, Hlc::from_wall(WALL));
        let stamp = Context { author, asker: Asker::default(), seen: Vec::from([(author, hlc.0)]), below: 0 };
        Record::write(RecordId::voters(), stamp.into(), hlc, Some(&codec::encode(list)))
    }

    /// A voter boots, with this on its disk besides the list of voters, and speaks to the others for the first time.
    fn booted(before: Option<Promised>) -> (Node, Outputs) {
        let mut records = Vec::from([named(&VoterList::first(ME).toggled(AUTHOR))]);
        let (stamp, hlc) = (Stamp::Sequence { generation: Generation(1), sequence: 1 }, Hlc::from_wall(WALL));
        let said = before.map(|promised| codec::encode(&promised));
        records.extend(said.map(|said| Record::write(RecordId::promised(ME), stamp, hlc, Some(&said))));
        let (mut node, mut out) = (alone(records), Outputs::default());
        let adopted = Input::Driver(DriverEvent::Adopted(Vec::new()));
        node.handle(Instant::from_millis(1_001), WALL, adopted, &mut out);
        (node, out)
    }

    /// What goes to a disk of promises, and by which request.
    fn kept(out: &Outputs) -> Option<(PersistSeq, Promised)> {
        out.list.iter().find_map(|output| {
            let Output::Gossip(GossipOutput::Persist { seq, ops }) = output else { return None };
            let read = |op: &PersistOp| match op {
                PersistOp::Put { bytes, .. } => Record::read(bytes).ok(),
                PersistOp::Delete { .. } => None,
            };
            let record = ops.iter().filter_map(read).find(|record| *record.id() == RecordId::promised(ME))?;
            Some((*seq, record.read_as()?))
        })
    }

    #[test]
    fn who_boots_just_after_it_began_anew_grants_no_sooner_for_that() {
        let grants = |version, ms| {
            let node = alone(Vec::from([named(&VoterList::anew(ME, version))]));
            node.serves(version, Instant::from_millis(ms)).is_ok()
        };
        // It boots at 1 s.
        assert_eq!([20_999, 21_000].map(|ms| grants(WALL.0, ms)), [false, true]);
        assert_eq!([8_999, 9_000].map(|ms| grants(WALL.0 - 12_000, ms)), [false, true]);
        assert!(grants(WALL.0 - 60_000, 1_000), "that is long over");
    }

    #[test]
    fn a_promise_is_given_once_it_is_on_disk_and_outlasts_boots() {
        let ballot = |number| Ballot { number, node: AUTHOR, generation: Generation(1) };
        let promise = |number| {
            let word = Word::ListPromise { ballot: ballot(number), known: 2, accepted: None };
            Some(Vec::from([word]))
        };
        let now = Instant::from_millis(20_000);
        let (mut node, mut out) = booted(None);
        assert_eq!(kept(&out), None);
        node.on_list_prepare(AUTHOR, 2, ballot(8), now);
        node.on_list_prepare(AUTHOR, 2, ballot(9), now);
        assert_eq!(node.majority.outbox.remove(&AUTHOR), None, "a power cut now would undo it");
        node.handle(now, WALL, Input::Deadline, &mut out);
        let (seq, promised) = kept(&out).expect("it goes to the disk");
        node.gossip.handle(now, WALL, GossipInput::Persisted(seq), &mut node.gouts);
        node.drain(now, WALL, &mut out);
        assert_eq!(node.majority.outbox.remove(&AUTHOR), promise(9), "the last that was asked for");
        node.on_list_prepare(AUTHOR, 2, ballot(10), now);
        assert_eq!(node.majority.outbox.remove(&AUTHOR), promise(10), "there is room for more");
        // What the boot before said is void once this one has spoken.
        let (mut node, out) = booted(Some(promised));
        assert_eq!(kept(&out).map(|(_, promised)| promised), Some(promised));
        node.on_list_prepare(AUTHOR, 2, ballot(9), now);
        let refusal = Word::ListRefuse { ballot: ballot(9), known: 2, why: Why::Ballot(promised.up_to) };
        assert_eq!(node.majority.outbox.remove(&AUTHOR), Some(Vec::from([refusal])));
    }
}
