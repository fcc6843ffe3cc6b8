//! Tracks the updates of stacks.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::sync::Arc;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{RollbackState, StackName, StackUpdate, UpdateId, VolumeName};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Record, RecordId};

use super::{Change, View};

pub(crate) type Updates = BTreeMap<(StackName, UpdateId), Arc<StackUpdate>>;

/// The merged value of an update's register.
pub(crate) fn merge_update(siblings: &[Record]) -> Option<StackUpdate> {
    siblings.iter().filter_map(Record::read_as).reduce(StackUpdate::merge)
}

fn parse_key(register: &RecordId) -> Option<(StackName, UpdateId)> {
    let (stack, id) = core::str::from_utf8(&register.key).ok()?.split_once('/')?;
    Some((StackName::new(stack).ok()?, UpdateId(id.parse().ok()?)))
}

impl View {
    /// The updates of all stacks.
    pub fn updates(&self) -> impl Iterator<Item = (&StackName, UpdateId, &StackUpdate)> {
        self.copies.updates.iter().map(|((stack, id), update)| (stack, *id, &**update))
    }

    /// The updates of a stack, oldest first.
    pub fn updates_of(&self, stack: &StackName) -> impl DoubleEndedIterator<Item = (UpdateId, &StackUpdate)> + use<'_> {
        let all = (stack.clone(), UpdateId(0))..=(stack.clone(), UpdateId(u64::MAX));
        self.copies.updates.range(all).map(|((_, id), update)| (*id, &**update))
    }

    /// The running rollback that restores one of these roots.
    pub(crate) fn find_rollback(&self, roots: &[VolumeName]) -> Option<UpdateId> {
        self.updates().find_map(|(_, id, update)| {
            let rollback = update.rollback.as_ref().filter(|it| it.state == RollbackState::Running)?;
            roots.iter().any(|root| rollback.sources.contains_key(root)).then_some(id)
        })
    }

    /// True if a running rollback has ordered the restore that gives a root this stamp.
    fn is_stamp_of_rollback(&self, root: &VolumeName, since: Hlc) -> bool {
        let mut rollbacks = self.updates().filter_map(|(.., update)| update.rollback.as_ref());
        rollbacks.any(|it| it.state == RollbackState::Running && it.restored.get(root) == Some(&since))
    }

    /// True if a rollback has replaced a root, and has not started its services yet.
    pub(crate) fn is_just_rolled_back(&self, root: &VolumeName) -> bool {
        self.volumes.get(root).is_some_and(|home| self.is_stamp_of_rollback(root, home.since))
    }

    /// True if a rollback would restore a root at a new home: its point is in reach, and its stack is still stopped.
    pub(crate) fn can_repeat_rollback(&self, root: &VolumeName) -> bool {
        self.updates().any(|(stack, _, update)| {
            let Some(rollback) = &update.rollback else { return false };
            rollback.state == RollbackState::Running
                && rollback.sources.get(root).is_some_and(|point| self.is_up(point.node))
                && self.services_of(stack).all(|(key, _)| self.stop_of(key).is_some())
        })
    }

    /// True if a copy with this stamp may become a root's data. One from before a running rollback is restored again.
    pub(crate) fn is_promotable(&self, root: &VolumeName, since: Hlc) -> bool {
        self.volumes.get(root).is_some_and(|home| {
            home.since == since || ((home.first_since()..home.since).contains(&since) && self.is_just_rolled_back(root))
        })
    }

    /// The volumes and folders of a stack's services that have data.
    pub(crate) fn data_of_stack(&self, stack: &StackName) -> BTreeSet<VolumeName> {
        let names = self.services_of(stack).flat_map(|(key, current)| self.ties(key, &current.service.spec));
        names.filter(|name| self.volumes.get(name).is_some_and(|home| !home.vacant)).collect()
    }

    pub(super) fn apply_update(&mut self, state: &State, register: &RecordId) -> Change {
        let Some(key) = parse_key(register) else { return Change::Unreadable };
        match merge_update(state.siblings(register)) {
            Some(update) => self.copies.updates.insert(key, Arc::new(update)),
            None if state.value(register).is_some() => return Change::Unreadable,
            None => self.copies.updates.remove(&key),
        };
        Change::Update
    }
}
