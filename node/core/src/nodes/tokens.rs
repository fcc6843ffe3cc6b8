//! Join tokens: checks them, counts their uses, and deletes expired ones.
//!
//! **Uses are counted from the roster.** Each admission names its token, and a removal keeps the token of the admission
//! that it voids. Every node counts for itself, so there is no shared counter. The count misses admissions that have
//! not arrived yet, so partitioned nodes may each admit up to the limit. docs/src/design/trust.md gives the bound.
//!
//! An expired token is kept for a day, so that a joining node gets "expired" instead of "unknown". Its issuer then
//! deletes it, or the live member with the lowest id if the issuer is down. Concurrent deletions are harmless.

use alloc::vec::Vec;

use dunlin_gossip::contract::PersistSeq;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{RosterEntry, Token, TokenId};
use dunlin_gossip::time::{Duration, Instant};
use dunlin_gossip::wire::{RecordId, codec};

use crate::contract::{Reply, TokenRejection};
use crate::snapshot::Batch;

/// The longest lifetime of a token with limited uses. After this time, a node that the token admitted may have been
/// forgotten, and its use of the token would no longer be counted.
const MAX_LIMITED: Duration = Duration::from_secs(30 * 24 * 3_600);

/// A node's local state about tokens.
#[derive(Clone, Debug)]
pub(crate) struct Tokens {
    /// When to check for expired tokens.
    pub(crate) check_at: Option<Instant>,
    /// The admissions by join token that are not on disk yet, and therefore not in the state.
    pub(crate) admitting: Vec<(PersistSeq, TokenId, NodeId)>,
}

impl Tokens {
    pub(crate) const fn new(now: Instant) -> Self {
        Self { check_at: Some(now), admitting: Vec::new() }
    }

    pub(crate) fn record_admission(&mut self, seq: PersistSeq, entry: &RosterEntry) {
        self.admitting.extend(entry.token.map(|token| (seq, token, entry.node)));
    }

    /// Forgets the pending admissions up to this persist request, since the state holds them.
    pub(crate) fn durable(&mut self, upto: PersistSeq) {
        self.admitting.retain(|(seq, ..)| *seq > upto);
    }
}

/// The batch that creates a token, if this version can enforce its limit on uses.
pub(crate) fn create(token: &Token) -> Result<Batch, Reply> {
    match token.uses {
        Some(0) => Err(TokenRejection::NoUses.into()),
        Some(_) if token.created.plus(MAX_LIMITED) < token.expires => Err(TokenRejection::LimitedForTooLong.into()),
        Some(_) | None => Ok([(RecordId::token(token.id), Some(codec::encode(token)))].into()),
    }
}
