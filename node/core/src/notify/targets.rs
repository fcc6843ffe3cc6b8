//! Reads and edits the records of notification targets.
//!
//! All reads include this node's writes that are not on disk yet. A node whose disk is full thus remembers what it has
//! sent.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::limits::MAX_NAME;
use dunlin_gossip::model::{Incident, NotifyFormat, NotifyStatus, NotifyTarget};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Kind, Record, RecordId, codec};

use super::INTERVALS;
use crate::contract::NotifyRejection;
use crate::contract::limits::MAX_NOTIFY_TARGETS;
use crate::snapshot::Batch;

/// All targets, by name.
#[must_use]
pub fn all(state: &State) -> BTreeMap<String, NotifyTarget> {
    let names = state.upcoming_ids(Kind::NOTIFY_TARGET).into_iter().filter_map(|id| core::str::from_utf8(&id.key).ok());
    names.filter_map(|name| Some((name.to_string(), read(state, name)?))).collect()
}

/// The target with a name.
///
/// # Errors
/// There is none, or the name is invalid.
pub fn find(state: &State, name: &str) -> Result<NotifyTarget, NotifyRejection> {
    // An invalid name may be a URL, which no message may repeat.
    check_name(name)?;
    read(state, name).ok_or_else(|| NotifyRejection::NoSuchTarget { name: name.to_string() })
}

/// Among concurrent writes the later target wins, so resealing an old one never replaces a newer one.
pub(super) fn read(state: &State, name: &str) -> Option<NotifyTarget> {
    let records = state.upcoming(&RecordId::notify_target(name));
    records.iter().filter_map(Record::read_as::<NotifyTarget>).max_by_key(|target| (target.since, target.url.authority))
}

/// The status of a target's deliveries. None before the first.
pub(crate) fn status(state: &State, name: &str) -> Option<NotifyStatus> {
    state.upcoming_value(&RecordId::notify_status(name))?.read_as()
}

/// The incidents of a target, by the key of their problem. If either side of a partition has announced one, it counts
/// as announced.
pub(crate) fn incidents(state: &State, name: &str) -> BTreeMap<u64, Incident> {
    let read = |id: &RecordId| {
        let key = core::str::from_utf8(&id.key).ok()?.strip_prefix(name)?.strip_prefix('/')?;
        let records = state.upcoming(id);
        let written = records.iter().filter_map(|record| Some((record.read_as::<Incident>()?, record.hlc())));
        let (incident, _) = written.max_by_key(|(incident, hlc)| (incident.is_announced, *hlc))?;
        Some((u64::from_str_radix(key, 16).ok()?, incident))
    };
    state.upcoming_ids(Kind::INCIDENT).into_iter().filter_map(read).collect()
}

fn check_name(name: &str) -> Result<(), NotifyRejection> {
    let is_plain = name.bytes().all(|byte| matches!(byte, b'a'..=b'z' | b'0'..=b'9' | b'-'));
    if is_plain && (1..=MAX_NAME).contains(&name.len()) { Ok(()) } else { Err(NotifyRejection::InvalidName) }
}

/// The write that adds a target. Adding the same URL with the same settings again changes nothing.
pub(crate) fn add(state: &State, name: &str, target: NotifyTarget) -> Result<Batch, NotifyRejection> {
    check_name(name)?;
    if !INTERVALS.contains(&target.interval) {
        return Err(NotifyRejection::InvalidInterval);
    }
    if target.format == NotifyFormat::Heartbeat && target.is_errors_only {
        return Err(NotifyRejection::FilteredHeartbeat);
    }
    if let Some(existing) = read(state, name) {
        if existing != (NotifyTarget { since: existing.since, ..target }) {
            return Err(NotifyRejection::NameTaken { name: name.to_string() });
        }
        return Ok(replace(&[(name.to_string(), existing)]));
    }
    if all(state).len() >= MAX_NOTIFY_TARGETS {
        return Err(NotifyRejection::TooMany);
    }
    // A sender may have written records while an earlier target of this name was removed.
    let mut batch = delete_progress(state, name);
    batch.extend(replace(&[(name.to_string(), target)]));
    Ok(batch)
}

/// The write that sets the records of targets.
pub(crate) fn replace(targets: &[(String, NotifyTarget)]) -> Batch {
    targets.iter().map(|(name, target)| (RecordId::notify_target(name), Some(codec::encode(target)))).collect()
}

/// The write that removes a target, with its status and its incidents.
pub(crate) fn remove(state: &State, name: &str) -> Result<Batch, NotifyRejection> {
    find(state, name)?;
    let mut batch = delete_progress(state, name);
    batch.push((RecordId::notify_target(name), None));
    Ok(batch)
}

fn delete_progress(state: &State, name: &str) -> Batch {
    let mut ids: Vec<RecordId> = incidents(state, name).into_keys().map(|key| RecordId::incident(name, key)).collect();
    ids.extend(status(state, name).map(|_| RecordId::notify_status(name)));
    ids.into_iter().map(|id| (id, None)).collect()
}
