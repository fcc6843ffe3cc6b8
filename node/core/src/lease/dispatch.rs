//! Passes each message to the part of the leases that handles it.

use dunlin_gossip::id::NodeId;
use dunlin_gossip::time::Duration;

use super::message::{Message, RefuseReason};
use super::tenure::Answer;
use super::{Call, Effect, Leases};

impl Leases {
    /// Handles a message of a member, or of this node itself.
    pub(crate) fn handle(&mut self, call: &mut Call<'_>, from: NodeId, message: Message) {
        if !self.has_valid_ballot(from, &message) {
            return;
        }
        if let Message::Promise { key, .. } | Message::Accept { key, .. } | Message::Refuse { key, .. } = message
            && let Some(group) = self.find_tenure(key)
        {
            return self.on_tenure_reply(call, group, from, &message);
        }

        match message {
            Message::Prepare { list, key, ballot } => self.on_prepare(call, list, key, ballot),
            Message::Propose { list, key, ballot, bound } => self.on_propose(call, list, key, ballot, bound),
            Message::Renew { list, ballot, keys } => self.on_renewal(call, list, ballot, &keys),
            Message::Release { key, ballot } => self.voter.release(key, ballot),
            Message::Inquire { list, group, ballot } => self.on_inquiry(call, list, group, ballot),

            Message::Promise { key, ballot, bound } => self.on_promise(call, from, key, ballot, bound),
            Message::Accept { key, ballot } => self.on_accept(call, from, key, ballot),
            Message::Refuse { key, ballot, why } => self.on_refuse(call, from, key, ballot, why),
            Message::Yield { key } => self.on_yield(call, from, key),

            Message::Renewed { ballot } => self.on_renewed(call, from, ballot),
            Message::Standing { group, ballot, term, idle_ms } => {
                let idle = Duration::from_millis(idle_ms);
                self.on_standing(call, from, group, Answer { ballot: ballot.number, received: call.now, term, idle });
            }
            Message::Leaving => call.effects.push(Effect::Notice { from }),
            Message::LeavingSeen { is_needed } => call.effects.push(Effect::NoticeAnswered { from, is_needed }),

            Message::ListPrepare { version, ballot } => self.on_list_prepare(call, version, ballot),
            Message::ListPropose { ballot, list } => self.on_list_propose(call, ballot, &list),
            Message::ListPromise { ballot, known, accepted } => {
                self.on_list_promise(call, from, ballot, known, accepted);
            }
            Message::ListAccept { ballot, version } => self.on_list_accept(call, from, ballot, version),
            Message::ListRefuse { ballot, known: _, why } => match why {
                RefuseReason::Ballot(number) => self.raise_ballot(number),
                // A voter that has just booted has no unexpired promise to another node, so count it as promising.
                RefuseReason::Booted => self.on_list_promise(call, from, ballot, 0, None),
                RefuseReason::Held(_) | RefuseReason::List(_) | RefuseReason::Full => {}
            },
        }
    }

    /// False for a request whose ballot is not the sender's, and for a reply whose ballot is not from this boot. Each
    /// boot counts its ballots from zero, so a late grant to an earlier boot could pass for a fresh one.
    fn has_valid_ballot(&self, from: NodeId, message: &Message) -> bool {
        match message {
            Message::Prepare { ballot, .. }
            | Message::Propose { ballot, .. }
            | Message::Release { ballot, .. }
            | Message::ListPrepare { ballot, .. }
            | Message::ListPropose { ballot, .. }
            | Message::Inquire { ballot, .. }
            | Message::Renew { ballot, .. } => ballot.node == from,
            Message::Promise { ballot, .. }
            | Message::Accept { ballot, .. }
            | Message::Refuse { ballot, .. }
            | Message::ListPromise { ballot, .. }
            | Message::ListAccept { ballot, .. }
            | Message::ListRefuse { ballot, .. }
            | Message::Standing { ballot, .. }
            | Message::Renewed { ballot } => ballot.node == self.me && ballot.generation == self.generation,
            Message::Yield { .. } | Message::Leaving | Message::LeavingSeen { .. } => true,
        }
    }
}
