//! Tracks the protection of data, the groups that have a standby, and the data that former homes still have.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Arming, BackupTarget, Concern, CopyState, DataGroup, Fate, GroupId, MovedData, OldData, OldDataId, Protection,
    ProtectionLevel, ServiceKey, ServiceSpec, Succession, VolumeName,
};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Record, RecordId};
use serde::de::DeserializeOwned;

use super::apply::Change;
use super::moves::are_nested;
use super::network::values;
use super::updates::Updates;
use super::{Table, View};
use crate::view::mounts::is_cache_folder;

/// The records about second copies.
#[derive(Clone, Debug, Default)]
pub(crate) struct Copies {
    /// The protection of each volume that has its own, and that of the cluster under `None`.
    pub(crate) protections: BTreeMap<Option<VolumeName>, Protection>,
    pub(crate) groups: Table<GroupId, DataGroup>,
    pub(crate) old_data: Table<OldDataId, OldData>,
    pub(crate) successions: Table<GroupId, Succession>,
    pub(crate) updates: Updates,
    pub(crate) backup_targets: BTreeMap<String, BackupTarget>,
}

impl Copies {
    pub(crate) fn is_empty(&self) -> bool {
        self.protections.is_empty() && self.groups.is_empty() && self.old_data.is_empty()
    }
}

/// Sets or removes an entry, and returns the one before.
fn replace<K: Ord, V>(map: &mut BTreeMap<K, V>, key: K, value: Option<V>) -> Option<V> {
    match value {
        Some(value) => map.insert(key, value),
        None => map.remove(&key),
    }
}

impl View {
    /// The groups of data that has a standby, or should have one.
    #[must_use]
    pub const fn data_groups(&self) -> &Table<GroupId, DataGroup> {
        &self.copies.groups
    }

    /// The groups whose home is a node.
    pub fn groups_on(&self, node: NodeId) -> impl Iterator<Item = (&GroupId, &DataGroup)> {
        self.copies.groups.of_node(node).filter(move |(_, group)| group.home == node)
    }

    /// The records of a node's old data.
    pub(crate) fn old_data_on(&self, node: NodeId) -> impl Iterator<Item = &OldData> {
        self.copies.old_data.of_node(node).map(|(_, old)| old)
    }

    /// The records of the groups that are armed, or have been.
    #[must_use]
    pub const fn successions(&self) -> &Table<GroupId, Succession> {
        &self.copies.successions
    }

    /// True if a record lets a node take over, or may still do so, and its home has some of the data.
    pub(crate) fn allows_takeover(&self, record: &Succession) -> bool {
        let is_at_home = |name| self.volumes().get(name).is_some_and(|home| home.node == record.home);
        record.state != Arming::Off && record.members.keys().any(is_at_home)
    }

    /// The targets of backups, by name.
    #[must_use]
    pub const fn backup_targets(&self) -> &BTreeMap<String, BackupTarget> {
        &self.copies.backup_targets
    }

    /// True if a group exists, or an order or old data names it.
    #[must_use]
    pub fn knows_group(&self, id: GroupId) -> bool {
        self.copies.groups.contains_key(&id)
            || self.moves().values().any(|order| order.group == id)
            || self.copies.old_data.values().any(|old| old.group == id)
    }

    /// True if any data asks for failover, or has had it.
    pub(crate) fn has_failover(&self) -> bool {
        !self.copies.successions.is_empty()
            || self.copies.protections.values().any(|protection| protection.level == ProtectionLevel::Failover)
    }

    /// True if a member of a group asks for failover. The group fails over as one.
    #[must_use]
    pub fn wants_failover(&self, group: &DataGroup) -> bool {
        let mut protections = group.members.keys().filter_map(|name| self.protection_of(name));
        protections.any(|protection| protection.level == ProtectionLevel::Failover)
    }

    /// The data that the services of a group also need, and that is not copied.
    pub(crate) fn find_uncopied(&self, group: &DataGroup) -> Vec<VolumeName> {
        let tied = self.data_set(group.home, group.members.keys()).members.into_keys();
        let has_data = |name: &VolumeName| self.volumes.get(name).is_some_and(|home| !home.vacant);
        tied.filter(|name| !group.members.contains_key(name) && has_data(name)).collect()
    }

    /// True for an unprotected folder that all its services list as a cache. A promotion starts them without it.
    pub(crate) fn is_expendable(&self, name: &VolumeName) -> bool {
        let mut users = self.services_mounting(name).filter_map(|key| self.services.get(key)).peekable();
        self.protection_of(name).is_none()
            && users.peek().is_some()
            && users.all(|current| is_cache_folder(&current.service.spec, &name.0))
    }

    /// The cache folders among some data that a takeover has left on `to`. A move back uses them again, because a copy
    /// would displace the files that the services had before.
    pub(crate) fn find_waiting_caches(&self, members: &MovedData, to: NodeId) -> MovedData {
        if !members.keys().filter_map(|name| self.volumes.get(name)).any(|home| home.taken_from == Some(to)) {
            return MovedData::new();
        }
        let mut caches = members.clone();
        caches.retain(|name, _| {
            self.is_expendable(name)
                && self.old_data_at(to, name).is_some_and(|old| old.is_overruled && old.members.contains_key(name))
                && !members.keys().any(|other| other != name && are_nested(name, other))
        });
        caches
    }

    /// The data that the containers of a service can write to: its own, and that of its peers.
    pub(crate) fn reach_of(&self, service: &ServiceKey, spec: &ServiceSpec) -> Vec<VolumeName> {
        let mut names = self.ties(service, spec);
        for peer in self.single_peers(service) {
            names.extend(
                self.services.get(&peer).into_iter().flat_map(|current| self.ties(&peer, &current.service.spec)),
            );
        }
        names
    }

    /// The group that copies a volume at its current home.
    #[must_use]
    pub fn group_of(&self, volume: &VolumeName) -> Option<(GroupId, &DataGroup)> {
        let home = self.volumes.get(volume)?;
        let mut groups = self.groups_on(home.node).map(|(id, group)| (*id, group));
        groups.find(|(_, group)| group.members.get(volume) == Some(&home.since))
    }

    /// Why the home of a protected volume has left it out of its group, if it has.
    pub(crate) fn find_exclusion(&self, volume: &VolumeName) -> Option<&String> {
        self.groups_on(self.volumes.get(volume)?.node).find_map(|(_, group)| group.excluded.get(volume))
    }

    /// The protection of a volume, unless it is off. A journal has that of its database.
    pub(crate) fn protection_of(&self, volume: &VolumeName) -> Option<&Protection> {
        let owner = self.volumes.get(volume).and_then(|home| Some(&home.implicit.as_ref()?.owner));
        let volume = owner.and_then(|owner| self.locate_database(owner)).map_or(volume, |(database, _)| database);
        let protections = &self.copies.protections;
        let protection = protections.get(&Some(volume.clone())).or_else(|| protections.get(&None));
        protection.filter(|protection| protection.level != ProtectionLevel::Off)
    }

    /// True if a group's home still has some of its data. The record of a group that has moved says nothing.
    pub(crate) fn is_at_home(&self, group: &DataGroup) -> bool {
        let mut names = group.members.keys().chain(group.excluded.keys());
        names.any(|name| self.volumes.get(name).is_some_and(|home| home.node == group.home))
    }

    /// The group on a node whose home starts no replica of a service for now, as its record says.
    pub(crate) fn holding_group(&self, node: NodeId, service: &ServiceKey, spec: &ServiceSpec) -> Option<&DataGroup> {
        self.groups_on(node).map(|(_, group)| group).find(|group| {
            (matches!(group.state, CopyState::Diverged(_)) || group.concerns.contains_key(&Concern::Waiting))
                && self.ties(service, spec).iter().any(|name| group.members.contains_key(name))
        })
    }

    /// True if a record lists a set-aside point of this node, or has no point yet and may be about to get this one.
    pub(crate) fn lists_point(&self, group: GroupId, point: &str) -> bool {
        let mut own = self.old_data_on(self.me).filter(|old| old.group == group && old.fate == Fate::SetAside);
        own.any(|old| old.point.as_ref().map_or(!old.is_released, |known| known == point))
    }

    /// The members of old data that its node has not become the home of again.
    pub(crate) fn old_members(&self, old: &OldData) -> MovedData {
        let is_old = |name: &VolumeName| self.volumes.get(name).is_none_or(|home| home.node != old.node);
        old.members.iter().filter(|(name, _)| is_old(name)).map(|(name, since)| (name.clone(), *since)).collect_map()
    }

    /// A folder in or around old data whose home its node still is. `volume home` changes one home at a time.
    pub(crate) fn find_live_overlap(&self, old: &OldData) -> Option<&VolumeName> {
        let members = self.old_members(old);
        let mut there = self.volumes_on(old.node).map(|(live, _)| live);
        there.find(|live| members.keys().any(|name| are_nested(name, live)))
    }

    /// The old data that lies at a volume's place on a node.
    pub(crate) fn old_data_at(&self, node: NodeId, volume: &VolumeName) -> Option<&OldData> {
        // Data that only waits for an operator's look may lie in or around data that is in use.
        let is_home = self.volumes.get(volume).is_some_and(|home| home.node == node);
        let is_harmless = |old: &OldData| is_home && (old.is_overruled || old.group == RENAMED);
        let mut in_place = self.old_data_on(node).filter(|old| !old.is_released && !is_harmless(old));
        in_place.find(|old| self.old_members(old).keys().any(|name| are_nested(name, volume)))
    }

    /// True if a node has yet to put its old data of one of these volumes away. It takes no copy of them before.
    pub(crate) fn awaits_release<'a>(&self, node: NodeId, mut volumes: impl Iterator<Item = &'a VolumeName>) -> bool {
        volumes.any(|volume| self.old_data_at(node, volume).is_some_and(|old| old.fate != Fate::Left))
    }

    pub(super) fn apply_protection(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let Ok(name) = core::str::from_utf8(&id.key) else { return Change::Unreadable };
        let value = record.map(Record::read_as);
        if matches!(value, Some(None)) {
            return Change::Unreadable;
        }
        let volume = (!name.is_empty()).then(|| VolumeName(name.to_string()));
        replace(&mut self.copies.protections, volume, value.flatten());
        Change::Protection
    }

    /// The later target wins, so resealing an old one never replaces a newer one.
    pub(super) fn apply_backup_target(&mut self, state: &State, id: &RecordId) -> Change {
        let Ok(name) = core::str::from_utf8(&id.key) else { return Change::Unreadable };
        let Some(all) = values::<BackupTarget>(state.siblings(id)) else { return Change::Unreadable };
        let target = all.into_iter().max_by_key(|target| (target.since, target.secrets.authority));
        replace(&mut self.copies.backup_targets, name.to_string(), target);
        Change::Protection
    }

    pub(super) fn apply_group(&mut self, state: &State, id: &RecordId) -> Change {
        let Some((id, value)) = read_of_group(state, id) else { return Change::Unreadable };
        Change::Group { id, before: self.copies.groups.set(id, value) }
    }

    pub(super) fn apply_succession(&mut self, state: &State, id: &RecordId) -> Change {
        let Some((id, value)) = read_of_group(state, id) else { return Change::Unreadable };
        Change::Succession { id, before: self.copies.successions.set(id, value) }
    }

    pub(super) fn apply_old_data(&mut self, id: &RecordId, record: Option<&Record>) -> Change {
        let value = record.map(Record::read_shared);
        let (Ok(key), None | Some(Some(_))) = (<[u8; 8]>::try_from(&*id.key), &value) else {
            return Change::Unreadable;
        };
        let id = OldDataId(u64::from_be_bytes(key));
        Change::OldData { id, before: self.copies.old_data.set(id, value.flatten()) }
    }
}

/// The group that a register is about, and the greatest of its concurrent values. None if any is unreadable.
fn read_of_group<T: DeserializeOwned + Ord + Send + Sync + 'static>(
    state: &State,
    id: &RecordId,
) -> Option<(GroupId, Option<Arc<T>>)> {
    let key = <[u8; 8]>::try_from(&*id.key).ok()?;
    let live = state.siblings(id).iter().filter(|record| record.payload().is_some());
    let values: Vec<Arc<T>> = live.map(Record::read_shared).collect::<Option<_>>()?;
    Some((GroupId(u64::from_be_bytes(key)), values.into_iter().max()))
}

/// The group in the record of a folder that was in the way of data. It belongs to no history.
pub(crate) const RENAMED: GroupId = GroupId(0);
