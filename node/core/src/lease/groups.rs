//! Holds the leases of groups of data: sends the requests of their tenures, and counts the replies.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Ballot, GroupId, Term};
use dunlin_gossip::time::{Duration, Instant};

use super::message::{Key, MAX_RENEWED, Message, RefuseReason};
use super::tenure::{Answer, Tenure, Tenures, Wish, key_of};
use super::terms::BATCH_WINDOW;
use super::{Call, Effect, Leases};
use crate::view::{View, next_epoch};

/// The pause before a request whose ballot was too low is repeated.
const BALLOT_RETRY: Duration = Duration::from_millis(50);

/// The term of a group's record, as this node knows it.
pub(super) fn term_of(view: &View, group: GroupId) -> Term {
    view.successions().get(&group).map(|record| record.term).unwrap_or_default()
}

impl Leases {
    pub(crate) const fn tenures(&self) -> &Tenures {
        &self.tenures
    }

    pub(super) fn find_tenure(&self, key: Key) -> Option<GroupId> {
        self.tenures.iter().find(|(_, tenure)| tenure.lease.key == key).map(|(group, _)| *group)
    }

    /// Asks the voters about a group at once, because its record has changed or is deleted.
    pub(crate) fn on_succession(&mut self, view: &View, group: GroupId, now: Instant) {
        if let Some(tenure) = self.tenures.get_mut(&group) {
            tenure.hurry(now);
        }
        if view.successions().get(&group).is_none() {
            self.saved_terms.remove(&group);
        }
    }

    /// Makes each tenure start over with the new voters.
    pub(super) fn restart_tenures(&mut self, now: Instant) {
        for tenure in self.tenures.values_mut() {
            tenure.restart_inquiry(&self.list, self.ballots + 1, now);
            tenure.lease.make_due(now);
        }
    }

    /// Sets the requests about each group, and releases the leases of all other groups.
    pub(crate) fn set_wishes(&mut self, wishes: &BTreeMap<GroupId, Wish>, now: Instant) {
        let Self { tenures, list, ballots, .. } = self;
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

    /// Sends the requests and inquiries that are due.
    pub(crate) fn maintain_tenures(&mut self, call: &Call<'_>) {
        let now = call.now;
        self.renew_together(now);

        let is_any_due = self.tenures.values().any(|tenure| tenure.request_at().is_some_and(|at| at <= now));
        let due_by = if is_any_due { now + BATCH_WINDOW } else { now };
        for group in self.tenures.keys().copied().collect::<Vec<_>>() {
            let Some(tenure) = self.tenures.get(&group) else { continue };
            let must_request = tenure.request_at().is_some_and(|at| at <= due_by);
            let must_inquire = tenure.inquiry_at().is_some_and(|at| at <= now);
            if !must_request && !must_inquire {
                continue;
            }
            // New voters may not know the epoch of the record.
            if tenure.is_older_than(term_of(call.cluster.view, group).epoch) {
                self.choose_epoch(call, group);
            }

            let ballot = self.next_ballot();
            let Some(tenure) = self.tenures.get_mut(&group) else { continue };
            let request = must_request.then(|| tenure.next_request(&self.list, ballot, now));
            if must_inquire {
                tenure.record_inquiry(now);
                self.send_to_voters(&Message::Inquire { list: self.list.version, group, ballot });
            }
            if let Some(request) = request {
                self.ask_voters(key_of(group), request);
            }
        }
    }

    /// Renews all leases that need nothing else, once one of them is due. So they stay in step, and share a message.
    fn renew_together(&mut self, now: Instant) {
        let is_steady = |tenure: &Tenure| tenure.needs_only_renewal(&self.list, now);
        if !self.tenures.values().any(|tenure| tenure.lease.next() <= now && is_steady(tenure)) {
            return;
        }
        let steady: Vec<GroupId> =
            self.tenures.iter().filter(|(_, it)| is_steady(it)).map(|(group, _)| *group).collect();
        for groups in steady.chunks(MAX_RENEWED) {
            let ballot = self.next_ballot();
            let mut keys = Vec::new();
            for group in groups {
                keys.extend(self.tenures.get_mut(group).map(|tenure| tenure.renew(ballot, now)));
            }
            self.send_to_voters(&Message::Renew { list: self.list.version, ballot, keys });
        }
    }

    /// Handles a voter's grant of all leases that were requested under a ballot. The other leases ignore that ballot.
    pub(super) fn on_renewed(&mut self, call: &mut Call<'_>, from: NodeId, ballot: Ballot) {
        let all: Vec<(GroupId, Key)> = self.tenures.iter().map(|(group, it)| (*group, it.lease.key)).collect();
        for (group, key) in all {
            self.on_tenure_reply(call, group, from, &Message::Accept { key, ballot });
        }
    }

    /// Gives a tenure an epoch above that of the record and above all that the voters have reported. Its values then
    /// win over those of every earlier holder.
    fn choose_epoch(&mut self, call: &Call<'_>, group: GroupId) {
        let Some(tenure) = self.tenures.get_mut(&group) else { return };
        let earlier = tenure.earlier_epoch().max(term_of(call.cluster.view, group).epoch);
        tenure.set_epoch(next_epoch(call.cluster.stamp(call.wall), Some(earlier)), call.now);
    }

    /// Handles a voter's reply about the lease of a group.
    pub(super) fn on_tenure_reply(&mut self, call: &mut Call<'_>, group: GroupId, from: NodeId, reply: &Message) {
        let now = call.now;
        let Self { tenures, list, ballots, .. } = self;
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
                    // Another node may have held the lease and written the record, so a new tenure begins.
                    tenure.restart_inquiry(list, *ballots + 1, now);
                    self.choose_epoch(call, group);
                }
                call.effects.push(Effect::TenureChanged);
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
                call.effects.push(Effect::TenureChanged);
            }
            _ => {}
        }
    }

    /// Handles a voter's answer to an inquiry.
    pub(super) fn on_standing(&mut self, call: &mut Call<'_>, from: NodeId, group: GroupId, answer: Answer) {
        if self.list.voters.contains(&from)
            && let Some(tenure) = self.tenures.get_mut(&group)
        {
            tenure.on_answer(from, answer);
            call.effects.push(Effect::TenureChanged);
        }
    }
}
