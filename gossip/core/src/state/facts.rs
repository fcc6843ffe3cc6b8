//! Merges facts. Of two facts with the same key, the greater by (HLC, bytes) wins.
//!
//! The exception is a permanent removal, which beats any other removal. Otherwise a node could be revoked on one side
//! of a partition and accepted again afterwards. A tombstone retracts an admission (the node is forgotten), and a later
//! admission restores it. A removal is never retracted.

use crate::hlc::Hlc;
use crate::model::{Removal, RemovalKind};
use crate::wire::{Class, Kind, Record};

/// True if `record` replaces the stored fact.
pub(crate) fn supersedes(held: Option<&Record>, record: &Record) -> bool {
    held.is_none_or(|held| order(held) < order(record))
}

fn order(record: &Record) -> (bool, Hlc, &[u8]) {
    (revokes(record), record.hlc(), record.bytes())
}

/// True if the record removes a node permanently.
fn revokes(record: &Record) -> bool {
    let removal = || record.read_as::<Removal>();
    record.id().class == Class::GrowOnly
        && record.id().kind == Kind::REMOVAL
        && removal().is_some_and(|removal| removal.kind == RemovalKind::Revoked)
}
