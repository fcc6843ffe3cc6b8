//! A mock of the next wire version. It appends a field to every value, writes records of unknown kinds, sends a new
//! frame, and adds a field to packets.
//!
//! No agent uses it. The simulator upgrades clusters to it and back under faults. So there is always a next version to
//! stay compatible with, and the upgrade path is tested before the first real one.

use alloc::string::String;
use alloc::vec::Vec;

use super::version::{WireVersion, unknown_suffix};
use super::{Class, Kind, Record, RecordId, codec, specification};
use crate::id::NodeId;
use crate::model::StackName;
use crate::state::State;

/// The field that the next version appends to values.
pub(crate) const FIELD: &[u8] = &[1, 42];

/// A kind of desired state that only the next version knows. It is written with each stack.
const DESIRED: Kind = Kind(0x7f00);
/// A kind of actual state that only the next version knows. It is written with each header.
const ACTUAL: Kind = Kind(0x7f01);

/// The register that the next version writes with a stack.
#[must_use]
pub fn of_stack(stack: &StackName) -> RecordId {
    register_for_stack(&RecordId::stack(stack))
}

fn register_for_stack(stack: &RecordId) -> RecordId {
    RecordId::new(Class::ManyWriters, DESIRED, &stack.key)
}

/// The register that the next version writes with its header.
#[must_use]
pub fn of_node(node: NodeId) -> RecordId {
    RecordId::new(Class::OneWriter, ACTUAL, &node.0)
}

/// Encodes the payload of a rehearsal register, which holds one number.
#[must_use]
pub fn value(number: u64) -> Vec<u8> {
    codec::encode(&("rehearsal", number))
}

/// Decodes the number in a rehearsal payload. Returns `None` for other bytes.
#[must_use]
pub fn read(payload: &[u8]) -> Option<u64> {
    codec::decode::<(String, u64)>(payload).ok().filter(|(word, _)| word == "rehearsal").map(|(_, n)| n)
}

/// True if a write only scales a service, or merges a scaling with a concurrent deploy. Every version then copies a
/// stored specification byte for byte.
fn is_scale_only(kind: Kind, payload: &[u8], held: &[Record]) -> bool {
    let mut stored = held.iter().filter_map(Record::payload).filter_map(specification);
    kind == Kind::SERVICE && stored.any(|stored| Some(stored) == specification(payload))
}

/// Converts a payload to the form that `version` would write over the records `held`.
#[must_use]
pub fn as_written(version: WireVersion, kind: Kind, payload: &[u8], held: &[Record]) -> Vec<u8> {
    let mut payload = payload.to_vec();
    if version >= WireVersion::NEXT && needs_field(kind, &payload) && !is_scale_only(kind, &payload, held) {
        payload.extend_from_slice(FIELD);
    }
    payload
}

/// Converts a batch to the form that `version` would write into this state.
pub(crate) fn rewrite_batch(
    version: WireVersion,
    state: &State,
    mut batch: Vec<(RecordId, Option<Vec<u8>>)>,
) -> Vec<(RecordId, Option<Vec<u8>>)> {
    if version < WireVersion::NEXT {
        return batch;
    }
    for (id, payload) in &mut batch {
        if let Some(payload) = payload {
            *payload = as_written(version, id.kind, payload, &state.upcoming(id));
        }
    }
    let stacks = batch.iter().filter(|(id, _)| id.class == Class::ManyWriters && id.kind == Kind::STACK);
    let besides: Vec<_> =
        stacks.map(|(id, payload)| (register_for_stack(id), payload.as_ref().map(|p| value(p.len() as u64)))).collect();
    batch.extend(besides);
    batch
}

/// True if the next version appends its field to this kind, and the payload does not have it yet.
fn needs_field(kind: Kind, payload: &[u8]) -> bool {
    match kind {
        Kind::SERVICE | Kind::STAGED | Kind::STACK | Kind::TOKEN | Kind::NODE_ORDERS => {
            unknown_suffix(kind, payload) == Some(&[])
        }
        Kind::HEADER | Kind::ALLOCATION | Kind::REFUSAL | Kind::ROSTER | Kind::REMOVAL => true,
        _ => false,
    }
}
