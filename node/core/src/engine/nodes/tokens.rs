//! Checks join tokens, counts their uses, and deletes expired ones.

use alloc::vec::Vec;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Removal, Requester, RosterEntry, Token, TokenId};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Kind, Record, RecordId};

use crate::contract::{Reply, TokenRejection, TrustEvent};
use crate::engine::Node;
use crate::snapshot::Batch;
use crate::text::{listed, token_text};

/// How long an expired token is kept.
const RETENTION: Duration = Duration::from_secs(24 * 3_600);
/// The shortest pause between two checks for expired tokens.
const CHECK_PAUSE: Duration = Duration::from_secs(3_600);

impl Node {
    /// Logs that a token was created or deleted. The event names the issuer, or the node that deleted it.
    pub(crate) fn on_token(&mut self, id: &RecordId, token: TokenId, now: Instant) {
        self.tokens.check_at = Some(now);
        let issuer = self.view.tokens().get(&token).map(|token| token.issuer);
        let event =
            if issuer.is_some() { TrustEvent::TokenCreated { token } } else { TrustEvent::TokenRemoved { token } };
        let last = self.gossip.state().siblings(id).last().and_then(Record::author).map(|author| author.node);
        // A register without an author means that the tombstone was collected. The deletion was logged earlier.
        let Some(node) = issuer.or(last) else { return };
        self.log.node(node, event);
    }

    pub(crate) fn check_token(
        &self,
        id: TokenId,
        secret_hash: &[u8; 32],
        node: NodeId,
        wall: Wall,
    ) -> Result<(), Reply> {
        let Some(token) = self.view.tokens().get(&id) else {
            return Err(TokenRejection::Unknown.into());
        };
        // Compare in constant time.
        let differing = token.secret_hash.iter().zip(secret_hash).fold(0, |sum, (a, b)| sum | (a ^ b));
        if differing != 0 {
            return Err(TokenRejection::WrongSecret.into());
        }
        if token.expires <= wall {
            return Err(TokenRejection::Expired.into());
        }
        self.has_uses_left(token, Some(node))
    }

    /// Builds one batch that deletes all of these tokens that exist. Writes are rate-limited, and the number of tokens
    /// is not bounded.
    pub(crate) fn revoke_tokens(&self, tokens: &[TokenId]) -> Result<Batch, Reply> {
        let held = tokens.iter().copied().filter(|token| self.view.tokens().contains_key(token));
        let batch: Batch = held.map(|token| (RecordId::token(token), None)).collect();
        if batch.is_empty() {
            let names = tokens.iter().copied().map(token_text).collect();
            return Err(TokenRejection::NoSuchToken { names: listed(names) }.into());
        }
        Ok(batch)
    }

    /// Fails if a token has used up its limit, as far as this node knows. An admission of `newcomer` does not count.
    pub(crate) fn has_uses_left(&self, token: &Token, newcomer: Option<NodeId>) -> Result<(), Reply> {
        let Some(limit) = token.uses else { return Ok(()) };
        let used = self.token_users(token.id).into_iter().filter(|node| Some(*node) != newcomer).count();
        if used < usize::try_from(limit).unwrap_or(usize::MAX) {
            return Ok(());
        }

        Err(TokenRejection::UsedUp { limit }.into())
    }

    /// The nodes that a token is known to have admitted, including removed ones, sorted by id.
    pub(crate) fn token_users(&self, token: TokenId) -> Vec<NodeId> {
        let state = self.gossip.state();
        let admitted = state.of_kind(Kind::ROSTER).filter_map(|(_, record)| {
            let entry: RosterEntry = record.read_as()?;
            (entry.token == Some(token)).then_some(entry.node)
        });
        let removed = state.of_kind(Kind::REMOVAL).filter_map(|(_, record)| {
            let removal: Removal = record.read_as()?;
            (removal.token == Some(token)).then_some(removal.node)
        });
        let coming = self.tokens.admitting.iter().filter(|(_, id, _)| *id == token).map(|(.., node)| *node);
        let mut users: Vec<NodeId> = admitted.chain(removed).chain(coming).collect();
        users.sort_unstable();
        users.dedup();
        users
    }

    /// The token that admitted a node. The node's removal record must keep it.
    pub(crate) fn token_of(&self, node: NodeId) -> Option<TokenId> {
        let of_entry = self.admission_of(node).and_then(|entry| entry.token);
        of_entry.or_else(|| self.removal_of(node).and_then(|removal| removal.token))
    }

    /// Deletes the expired tokens for which this node is responsible.
    pub(crate) fn drop_expired_tokens(&mut self, now: Instant, wall: Wall) {
        if self.tokens.check_at.is_none_or(|at| at > now) || self.failed || self.left {
            return;
        }
        let is_over = |token: &Token| token.expires.plus(RETENTION) <= wall;
        let mine = |token: &&Token| self.does_chores_for(token.issuer);
        let over = self.view.tokens().values().filter(|token| is_over(token)).filter(mine);
        let gone: Vec<TokenId> = over.map(|token| token.id).collect();
        if !gone.is_empty() {
            let batch = gone.into_iter().map(|token| (RecordId::token(token), None)).collect();
            // Gossip refuses the write if this node's clock is off, since expiry is then unreliable. A later check
            // retries.
            let _refused = self.gossip.write(now, wall, &Requester::default(), batch, &mut self.gossip_out);
        }
        let next =
            self.view.tokens().values().map(|token| token.expires.plus(RETENTION).0.saturating_sub(wall.0)).min();
        self.tokens.check_at = next.map(|after| now + Duration::from_millis(after).max(CHECK_PAUSE));
    }

    /// True if this node does the cleanup for `node`: either `node` is this node, or `node` is down and this node has
    /// the lowest id of all live members.
    fn does_chores_for(&self, node: NodeId) -> bool {
        let is_there = |state| matches!(state, MemberState::Alive | MemberState::Suspect);
        if node == self.me || self.gossip.member_state(node).is_some_and(is_there) {
            return node == self.me;
        }
        self.is_lowest_live_member()
    }
}
