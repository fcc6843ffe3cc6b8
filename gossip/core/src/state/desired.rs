//! Merges desired state. Each key is a multi-value register, and each record carries its own causal context.
//!
//! A record supersedes the records that its author had seen. So a register keeps exactly the received records that no
//! other record supersedes, in any order of arrival. These are dotted version vectors (Preguiça, Baquero et al., 2010):
//! a record is one dot (actor, counter), and its context lists the dots that it covers. Each merge rebuilds the
//! register from its records, because their unmodified bytes are the only state.
//!
//! Nodes agree even if a faulty writer sends contexts that contradict each other. A record yields only to one that is
//! greater by (HLC, author, bytes), so records cannot supersede each other in a cycle.

use alloc::vec::Vec;

use crdts::{CmRDT as _, Dot, VClock};

use super::canonical;
use crate::canary::{Bug, planted};
use crate::hlc::Hlc;
use crate::id::Actor;
use crate::limits::MAX_SIBLINGS;
use crate::model::Requester;
use crate::wire::{Context, Record, Stamp};

/// Returns a record's causal context: the dots that its author had seen (its own included, sorted by actor), and the
/// hour below which the author had seen everything.
fn seen(record: &Record) -> (&[(Actor, u64)], u64) {
    record.context().map_or((&[], 0), |context| (&context.seen, context.below))
}

/// True if `newer` supersedes `older`: its author had seen `older`, or both have the same stamp and `newer` has the
/// greater bytes. Only a faulty writer uses a stamp twice.
fn supersedes(newer: &Record, older: &Record) -> bool {
    if newer.author() == older.author() && newer.hlc() == older.hlc() {
        return newer.bytes() > older.bytes();
    }
    let (seen, below) = seen(newer);
    let names = |actor: Actor| {
        let at = seen.binary_search_by_key(&actor, |(actor, _)| *actor).ok();
        at.and_then(|at| seen.get(at)).is_some_and(|(_, newest)| *newest >= older.hlc().0)
    };
    newer.hlc() > older.hlc() && (older.hlc().hour() < below || older.author().is_some_and(names))
}

/// Merges a record into a register. Returns the register's new records, or `None` if they are unchanged.
///
/// Beyond [`MAX_SIBLINGS`], the records of lowest [`rank`] (has a value, HLC, author, bytes) are dropped. Every node
/// drops the same ones.
pub(super) fn merge(held: &[Record], record: &Record) -> Option<Vec<Record>> {
    if planted(Bug::ArrivalDecides) {
        return (held != core::slice::from_ref(record)).then(|| Vec::from([record.clone()]));
    }
    if planted(Bug::RemovalForgotten) && record.payload().is_none() {
        return (!held.is_empty()).then(Vec::new);
    }
    if held.iter().any(|sibling| sibling == record || supersedes(sibling, record)) {
        return None;
    }
    let mut records: Vec<Record> = held.iter().filter(|sibling| !supersedes(record, sibling)).cloned().collect();
    records.push(record.clone());
    records.sort_unstable_by(|a, b| rank(b).cmp(&rank(a)));
    records.truncate(MAX_SIBLINGS);
    records.sort_unstable_by(canonical);
    (records != held).then_some(records)
}

/// The register's value: the greatest sibling by (HLC, author, bytes) that is not a tombstone.
pub(super) fn winner(siblings: &[Record]) -> Option<&Record> {
    siblings
        .iter()
        .filter(|r| r.payload().is_some())
        .max_by(|a, b| if planted(Bug::OldestWins) { rank(b).cmp(&rank(a)) } else { rank(a).cmp(&rank(b)) })
}

fn rank(record: &Record) -> (bool, Hlc, Option<Actor>, &[u8]) {
    (record.payload().is_some(), record.hlc(), record.author(), record.bytes())
}

/// Builds the stamp of a new record that supersedes all the given records. Dots in hours below `settled` are not
/// listed. Otherwise a register's context would grow with every boot of every node that ever wrote to it.
pub(super) fn stamp<'a>(
    author: Actor,
    asker: Requester,
    hlc: Hlc,
    superseded: impl Iterator<Item = &'a Record>,
    settled: u64,
) -> Stamp {
    let mut clock: VClock<Actor> = VClock::new();
    let mut below = settled;
    for record in superseded.filter(|_| !planted(Bug::ContextForgotten)) {
        let (dots, theirs) = seen(record);
        for (actor, counter) in dots {
            clock.apply(Dot::new(*actor, *counter));
        }
        below = below.max(theirs);
    }
    clock.apply(Dot::new(author, hlc.0));
    let counts = |(actor, counter): &(Actor, u64)| *actor == author || Hlc(*counter).hour() >= below;
    let seen = clock.dots.into_iter().filter(counts).collect();
    Context { author, asker, seen, below }.into()
}
