//! Forms the groups of the protected data on this node: the data of one stack, with all that is tied to it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::model::{DataGroup, GroupId, MovedData, StackName, VolumeName};
use dunlin_gossip::time::Wall;

use crate::data::deploy::protection::{has_other_host, is_worth_copying};
use crate::data::moves::MAX_MEMBERS;
use crate::snapshot::Snapshot;
use crate::view::View;
use crate::view::mounts::is_within;
use crate::view::moves::{DataSet, Stage};

/// A group as it should be.
#[derive(Clone, Debug)]
pub(super) struct Plan {
    pub(super) id: GroupId,
    pub(super) members: MovedData,
    pub(super) excluded: BTreeMap<VolumeName, String>,
    /// The members with all data and services that are tied to them.
    pub(super) set: DataSet,
}

/// The data on this node that should have a standby.
fn find_protected(view: &View) -> BTreeSet<VolumeName> {
    // Where nobody has asked for protection, a single machine is not worth a warning that it has no standby.
    let is_useful = has_other_host(view) || !view.backup_targets().is_empty();
    let is_wanted = |name: &VolumeName| {
        let protection = view.protection_of(name);
        let is_begun = view.group_of(name).is_some_and(|(_, group)| group.standby != Some(group.home));
        protection.is_some_and(|it| it.size_limit.is_none() || is_useful || is_begun)
    };
    let here = view.volumes_on(view.me());
    here.filter(|(name, home)| is_wanted(name) && is_worth_copying(view, name, home))
        .map(|(name, _)| name.clone())
        .collect_set()
}

/// The data that is tied to a volume, and the protected data of all stacks that have or use any of it.
fn close_over_stacks(view: &View, first: VolumeName, protected: &BTreeSet<VolumeName>) -> DataSet {
    let stack_of = |name: &VolumeName| view.volumes().get(name).and_then(|home| home.stack.clone());
    let mut seeds = BTreeSet::from([first]);
    loop {
        let set = view.data_set(view.me(), seeds.iter());
        let users = set.services.iter().map(|service| service.stack.clone());
        let stacks: BTreeSet<StackName> = set.members.keys().filter_map(stack_of).chain(users).collect_set();
        let belongs = |name: &&VolumeName| match stack_of(name) {
            Some(stack) => stacks.contains(&stack),
            None => view.services_mounting(name).any(|service| stacks.contains(&service.stack)),
        };
        let before = seeds.len();
        seeds.extend(protected.iter().filter(|name| !set.members.contains_key(*name)).filter(belongs).cloned());
        if seeds.len() == before {
            return set;
        }
    }
}

/// True while the homes of some of this data change, or the data is not in its place yet.
fn is_changing_homes<'a>(view: &View, names: impl IntoIterator<Item = &'a VolumeName>) -> bool {
    let mut orders = names.into_iter().flat_map(|name| view.moves_of(name)).map(|(_, order)| order);
    orders.any(|order| matches!(view.stage_of(order), Stage::InTransit | Stage::AtTarget))
}

fn shares_data(group: &DataGroup, set: &DataSet) -> bool {
    group.members.keys().chain(group.excluded.keys()).any(|name| set.members.contains_key(name))
}

/// The groups that this node should have. Each continues the group that had its data, here or at an earlier home.
pub(super) fn form_groups(cluster: Snapshot<'_>, excluded: &BTreeMap<VolumeName, String>, wall: Wall) -> Vec<Plan> {
    let view = cluster.view;
    let mut protected = find_protected(view);
    // Data that arrives joins its stack's group once it is in its place. That group goes on meanwhile.
    protected.retain(|name| !is_changing_homes(view, [name]));
    let mut plans: Vec<Plan> = Vec::new();
    while let Some(first) = protected.first().cloned() {
        let set = close_over_stacks(view, first, &protected);
        let wanted: Vec<VolumeName> = protected.extract_if(.., |name| set.members.contains_key(name)).collect();
        if is_changing_homes(view, set.members.keys()) {
            continue;
        }
        // A container could put a link in the place of a folder that lies in its mount, so that is never a root.
        let writable = view.host_mounts(&set).filter(|(_, is_writable)| *is_writable).map(|(path, _)| path);
        let outer: Vec<&String> = set.members.keys().map(|name| &name.0).chain(writable).collect();
        let find_outer = |name: &VolumeName| outer.iter().find(|it| ***it != name.0 && is_within(&name.0, it));
        let is_root = |name: &VolumeName| !excluded.contains_key(name) && find_outer(name).is_none();
        // A folder's copy has all that lies in it.
        let is_copied = |name: &VolumeName| wanted.iter().any(|root| is_within(&name.0, &root.0) && is_root(root));
        let members = set.members.iter().filter(|(name, _)| is_copied(name)).take(MAX_MEMBERS);
        let members: MovedData = members.map(|(name, since)| (name.clone(), *since)).collect_map();
        let left_out = wanted.iter().filter(|name| !members.contains_key(*name)).take(MAX_MEMBERS).map(|name| {
            let too_many = || alloc::format!("its stack has more than {MAX_MEMBERS} volumes and folders");
            let inside = || find_outer(name).map(|outer| alloc::format!("it lies in {outer}, which is not copied"));
            (name.clone(), excluded.get(name).cloned().or_else(inside).unwrap_or_else(too_many))
        });
        let left_out = left_out.collect_map();
        let earlier = view.data_groups().of_data(set.members.keys()).into_iter().find(|(id, group)| {
            shares_data(group, &set)
                && (group.home == cluster.me || !view.is_at_home(group))
                && plans.iter().all(|plan| plan.id != **id)
        });
        let new = || GroupId(mix(cluster.stamp(wall).0, hash64(&cluster.me.0) ^ plans.len() as u64));
        let id = earlier.map_or_else(new, |(id, _)| *id);
        plans.push(Plan { id, excluded: left_out, members, set });
    }
    plans
}

/// The groups that this node should remove: its own without a plan, and those of which it is the standby, once their
/// data has left their home. A group stays while a new home may still continue it.
pub(super) fn find_obsolete<'a>(view: &'a View, plans: &'a [Plan]) -> impl Iterator<Item = GroupId> + 'a {
    let obsolete = view.data_groups().of_node(view.me()).filter(move |(id, group)| {
        let is_mine = group.home == view.me() || !view.is_at_home(group);
        let awaits_new_home = |name: &VolumeName| {
            view.volumes().get(name).is_some_and(|home| home.node != group.home)
                && view.protection_of(name).is_some()
                && view.group_of(name).is_none()
        };
        is_mine
            && plans.iter().all(|plan| plan.id != **id)
            && !is_changing_homes(view, group.members.keys())
            && !group.members.keys().any(awaits_new_home)
    });
    obsolete.map(|(id, _)| *id)
}
