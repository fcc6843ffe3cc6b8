//! Connects the tenures of groups to the node: it sends their requests, and answers inquiries as a voter.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Ballot, Epoch, GroupId, Term};
use dunlin_gossip::time::{Duration, Instant, Wall, millis};

use crate::claims::rules;
use crate::engine::Node;
use crate::lease::LeaseState;
use crate::lease::message::{Key, MAX_RENEWED, Message, RefuseReason};
use crate::lease::tenure::{Answer, Tenure, Wish, key_of};
use crate::lease::terms::BATCH_WINDOW;

/// The pause before a request whose ballot was too low is repeated.
const BALLOT_RETRY: Duration = Duration::from_millis(50);

impl Node {
    /// Sets the requests about each group, and releases the leases of all other groups.
    pub(crate) fn set_wishes(&mut self, wishes: &BTreeMap<GroupId, Wish>, now: Instant) {
        let LeaseState { tenures, list, ballots, .. } = &mut self.majority;
        let dropped = tenures.extract_if(.., |group, _| !wishes.contains_key(group));
        let mut released: Vec<GroupId> = dropped.filter(|(_, it)| it.is_held(now)).map(|(group, _)| group).collect();
        for (group, wish) in wishes {
            let tenure = tenures.entry(*group).or_insert_with(|| Tenure::new(*group, list, *ballots + 1, now));
            if tenure.set_wish(*wish, now) {
                released.push(*group);
            }
        }
        for group in released {
            self.release(key_of(group));
        }
    }

    fn term_of(&self, group: GroupId) -> Term {
        self.view.successions().get(&group).map(|record| record.term).unwrap_or_default()
    }

    /// Sends the requests and inquiries that are due.
    pub(super) fn maintain_tenures(&mut self, now: Instant, wall: Wall) {
        self.renew_together(now);
        let tenures = &self.majority.tenures;
        let is_any_due = tenures.values().any(|tenure| tenure.request_at().is_some_and(|at| at <= now));
        let horizon = if is_any_due { now + BATCH_WINDOW } else { now };
        let list = self.majority.list.clone();
        for group in tenures.keys().copied().collect::<Vec<_>>() {
            let Some(tenure) = self.majority.tenures.get(&group) else { continue };
            let must_request = tenure.request_at().is_some_and(|at| at <= horizon);
            let must_inquire = tenure.inquiry_at().is_some_and(|at| at <= now);
            if !must_request && !must_inquire {
                continue;
            }
            // New voters may not know the epoch of the record.
            if tenure.is_older_than(self.term_of(group).epoch) {
                self.choose_epoch(group, now, wall);
            }
            let ballot = self.next_ballot();
            let Some(tenure) = self.majority.tenures.get_mut(&group) else { continue };
            let request = must_request.then(|| tenure.next_request(&list, ballot, now));
            if must_inquire {
                tenure.record_inquiry(now);
                for voter in &list.voters {
                    self.majority.send(*voter, Message::Inquire { list: list.version, group, ballot });
                }
            }
            if let Some(request) = request {
                self.ask_voters(key_of(group), request);
            }
        }
    }

    /// Renews all leases that need nothing else, once one of them is due. So they stay in step, and share a message.
    fn renew_together(&mut self, now: Instant) {
        let list = &self.majority.list;
        let is_due = |tenure: &Tenure| tenure.lease.next() <= now && tenure.needs_only_renewal(list, now);
        if !self.majority.tenures.values().any(is_due) {
            return;
        }
        let list = list.clone();
        let steady = self.majority.tenures.iter().filter(|(_, tenure)| tenure.needs_only_renewal(&list, now));
        let steady: Vec<GroupId> = steady.map(|(group, _)| *group).collect();
        for groups in steady.chunks(MAX_RENEWED) {
            let ballot = self.next_ballot();
            let mut keys = Vec::new();
            for group in groups {
                keys.extend(self.majority.tenures.get_mut(group).map(|tenure| tenure.renew(ballot, now)));
            }
            for voter in &list.voters {
                self.majority.send(*voter, Message::Renew { list: list.version, ballot, keys: keys.clone() });
            }
        }
    }

    /// Handles a request to renew several leases.
    pub(super) fn on_renewal(&mut self, list: u64, ballot: Ballot, keys: &[Key], now: Instant) {
        let may_vote = self.check_may_vote(list, now);
        let mut replies = Vec::new();
        for key in keys.iter().copied() {
            replies.push(match may_vote.and_then(|()| self.majority.voter.propose(key, ballot, 0, now)) {
                Ok(()) => Message::Accept { key, ballot },
                Err(why) => Message::Refuse { key, ballot, why },
            });
        }
        if replies.iter().all(|reply| matches!(reply, Message::Accept { .. })) {
            replies = Vec::from([Message::Renewed { ballot }]);
        }
        for reply in replies {
            self.majority.send(ballot.node, reply);
        }
    }

    /// Handles a voter's grant of all leases that were requested under a ballot. The other leases ignore that ballot.
    pub(super) fn on_renewed(&mut self, from: NodeId, ballot: Ballot, now: Instant, wall: Wall) {
        let all: Vec<(GroupId, Key)> = self.majority.tenures.iter().map(|(group, it)| (*group, it.lease.key)).collect();
        for (group, key) in all {
            self.on_tenure_reply(group, from, &Message::Accept { key, ballot }, now, wall);
        }
    }

    fn choose_epoch(&mut self, group: GroupId, now: Instant, wall: Wall) {
        let recorded: Epoch = self.term_of(group).epoch;
        let stamp = self.snapshot().stamp(wall);
        if let Some(tenure) = self.majority.tenures.get_mut(&group) {
            tenure.set_epoch(rules::next_epoch(stamp, Some(tenure.earlier_epoch().max(recorded))), now);
        }
    }

    /// Handles a voter's reply about the lease of a group.
    pub(super) fn on_tenure_reply(&mut self, group: GroupId, from: NodeId, reply: &Message, now: Instant, wall: Wall) {
        let LeaseState { tenures, list, ballots, .. } = &mut self.majority;
        let Some(tenure) = tenures.get_mut(&group) else { return };
        match *reply {
            Message::Promise { key, ballot, bound } => {
                if let Some(request) = tenure.lease.on_promise(list, from, ballot, bound, 0, now) {
                    self.ask_voters(key, request);
                }
            }
            Message::Accept { ballot, .. } => {
                let was_held = tenure.is_held(now);
                if !tenure.lease.on_accept(list, from, ballot, now) {
                    return;
                }
                if was_held {
                    tenure.on_granted();
                } else {
                    tenure.restart_inquiry(list, *ballots + 1, now);
                    self.choose_epoch(group, now, wall);
                }
                self.failover.wake(now);
            }
            // The refusal of another group's request may have raised the ballot already.
            Message::Refuse { ballot, why: RefuseReason::Ballot(number), .. }
                if number > *ballots || tenure.lease.awaits_promises(ballot) =>
            {
                tenure.lease.make_due(now + BALLOT_RETRY);
                self.raise_ballot(number);
            }
            Message::Refuse { ballot, why: RefuseReason::Held(holder), .. }
                if tenure.lease.on_held_by(from, ballot, holder, now) =>
            {
                tenure.lease.give_up();
                self.failover.wake(now);
            }
            _ => {}
        }
    }

    /// Tells a node which value of a group's record this voter has on its disk. The node asks again until it is there.
    pub(super) fn on_inquiry(&mut self, list: u64, group: GroupId, ballot: Ballot, now: Instant, wall: Wall) {
        if matches!(self.check_may_vote(list, now), Err(RefuseReason::List(_))) {
            return;
        }
        let term = self.term_of(group);
        let saved = &mut self.majority.saved_terms;
        if term != Term::default() && saved.get(&group).is_none_or(|(before, _)| *before != term) {
            // An empty batch acts as a barrier: once it is on disk, so is everything merged before it.
            saved.insert(group, (term, self.gossip.publish(now, wall, Vec::new(), &mut self.gossip_out)));
        }
        if saved.get(&group).is_none_or(|(_, seq)| Some(*seq) <= self.durable) {
            let since_earlier_boots = self.majority.horizon.idle_for(list, wall);
            let idle_ms = millis(self.majority.voter.idle_for(key_of(group), ballot.node, since_earlier_boots, now));
            self.majority.send(ballot.node, Message::Standing { group, ballot, term, idle_ms });
        }
    }

    pub(super) fn on_standing(&mut self, from: NodeId, group: GroupId, answer: Answer) {
        let LeaseState { tenures, list, .. } = &mut self.majority;
        if let Some(tenure) = tenures.get_mut(&group).filter(|_| list.voters.contains(&from)) {
            tenure.on_answer(from, answer);
            self.failover.wake(answer.received);
        }
    }
}
