//! Tracks the orders to move data, and finds the data and services that have to move together.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Concern, ContainerOption, DataGroup, GroupId, MountSource, MoveId, MoveKind, MoveOrder, MoveState, MovedData,
    ServiceKey, ServiceSpec, VolumeName, Workload,
};
use dunlin_gossip::state::State;
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::{Record, RecordId};

use super::apply::Change;
use super::{Table, View};
use crate::contract::Transfer;
use crate::view::mounts::{find_bound_data, find_bound_path, is_engine_socket, is_within, normalize};

/// Where the data of an order is, according to its homes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Stage {
    /// All of it is at the source.
    AtSource,
    /// The source has given it away, and some of the new homes have not arrived here yet.
    InTransit,
    /// The target is its home.
    AtTarget,
    /// The order has no effect: it is withdrawn, or an operator or another move has changed a home.
    Void,
}

/// Data on one node that no service uses together with other data, and the services that must run beside it.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct DataSet {
    pub(crate) members: MovedData,
    pub(crate) services: BTreeSet<ServiceKey>,
}

/// True if two names are equal, or one lies in the other.
pub(crate) fn are_nested(a: &VolumeName, b: &VolumeName) -> bool {
    is_within(&a.0, &b.0) || is_within(&b.0, &a.0)
}

/// The members that lie in no other member.
pub(crate) fn roots_of(members: &MovedData) -> MovedData {
    let is_inner = |name: &VolumeName| members.keys().any(|other| other != name && is_within(&name.0, &other.0));
    members.iter().filter(|(name, _)| !is_inner(name)).map(|(name, since)| (name.clone(), *since)).collect_map()
}

pub(crate) const fn is_restore(order: &MoveOrder) -> bool {
    matches!(order.kind, MoveKind::Restore { .. })
}

impl View {
    /// The orders to move data.
    pub(crate) const fn moves(&self) -> &Table<MoveId, MoveOrder> {
        &self.moves
    }

    /// True if a restore that has not failed reads this node's point with the given id.
    pub(crate) fn is_restoring_from(&self, id: &str) -> bool {
        self.moves.values().any(|order| match &order.kind {
            MoveKind::Restore { point, .. } => {
                order.state == MoveState::Wanted && point.node == self.me && point.id == id
            }
            MoveKind::Move | MoveKind::Promotion { .. } => false,
        })
    }

    #[cfg(test)]
    pub(crate) fn set_move(&mut self, id: MoveId, order: MoveOrder) {
        self.moves.set(id, Some(Arc::new(order)));
    }

    /// The orders of which a volume is a member.
    pub(crate) fn moves_of(&self, name: &VolumeName) -> BTreeMap<&MoveId, &MoveOrder> {
        let mut orders = self.moves.of_data([name]);
        orders.retain(|_, order| order.members.contains_key(name));
        orders
    }

    /// True if this very data has its home on a node.
    pub(crate) fn is_home_of(&self, node: NodeId, volume: &VolumeName, since: Hlc) -> bool {
        self.volumes.get(volume).is_some_and(|home| home.node == node && home.since == since)
    }

    /// The members of an order that have their new home, each with its stamp.
    pub(crate) fn arrived(&self, order: &MoveOrder) -> MovedData {
        let renewed = order.members.iter().map(|(name, since)| (name.clone(), order.renewed().unwrap_or(*since)));
        renewed.filter(|(name, since)| self.is_home_of(order.to, name, *since)).collect_map()
    }

    /// The images of a set's services, each with whether it may be pulled.
    pub(crate) fn images_of(&self, set: &DataSet) -> BTreeMap<String, bool> {
        let services = set.services.iter().filter_map(|key| self.services.get(key));
        let images = services.filter_map(|current| match &current.service.spec.workload {
            Workload::Docker(image) => Some((image.image.clone(), image.may_pull())),
            Workload::Exec(_) => None,
        });
        images.collect_map()
    }

    /// A set without its services that have no replicas, which a takeover would not start.
    pub(crate) fn without_stopped(&self, set: &DataSet) -> DataSet {
        let mut started = set.clone();
        started.services.retain(|key| self.services.get(key).is_some_and(|it| it.service.mode.count() != Some(0)));
        started
    }

    /// The files, folders and devices that a host must have by itself to run a set's services.
    pub(crate) fn host_paths_of(&self, set: &DataSet) -> BTreeSet<String> {
        let mut paths = BTreeSet::new();
        for current in set.services.iter().filter_map(|key| self.services.get(key)) {
            let workload = &current.service.spec.workload;
            // A container may get the cluster's socket in place of the engine's.
            for mount in workload.mounts().iter().filter(|mount| !is_engine_socket(mount)) {
                // The engine does not create the folder behind a volume with `o: bind`.
                let (path, is_created) = match (&mount.source, find_bound_path(mount)) {
                    (MountSource::Host(host), _) => (normalize(&host.path), host.create),
                    (_, Some(folder)) => (normalize(folder), false),
                    (_, None) => continue,
                };
                let is_shipped = workload.shipments().iter().any(|shipment| is_within(&path, &shipment.source));
                if !is_created && !is_shipped && !set.members.keys().any(|name| is_within(&path, &name.0)) {
                    paths.insert(path);
                }
            }
            for option in workload.options() {
                let ContainerOption::Devices(devices) = option else { continue };
                paths.extend(devices.iter().map(|device| device.source.clone()));
            }
        }
        paths
    }

    /// The longest pause for a copy that one of a set's services allows.
    pub(crate) fn copy_pause_of(&self, set: &DataSet) -> Option<Duration> {
        let pauses = set.services.iter().filter_map(|key| self.services.get(key)?.service.spec.copy_pause);
        pauses.max().map(|pause| pause.min(ServiceSpec::MAX_COPY_PAUSE))
    }

    /// True if the home of a group makes a cut in a long pause when quick cuts fail.
    pub(crate) fn allows_long_pauses(&self, group: &DataGroup) -> bool {
        self.copy_pause_of(&self.data_set(group.home, group.members.keys())).is_some()
    }

    /// Describes the copy of some members of a set for the shell.
    pub(crate) fn transfer_of(&self, group: GroupId, members: &MovedData, set: &DataSet) -> Transfer {
        let roots = roots_of(members);
        // A mount inside another mount of its service has no home of its own.
        let mounted = self.host_mounts(set).map(|(path, _)| VolumeName(path.clone()));
        let is_nested = |name: &VolumeName| roots.keys().any(|root| root != name && is_within(&name.0, &root.0));
        let nested = members.keys().cloned().chain(mounted).filter(is_nested).collect();
        let record = self.data_groups().get(&group);
        let protected = roots.keys().filter(|name| record.is_some_and(|record| record.members.contains_key(*name)));
        let limit = |name: &VolumeName| self.protection_of(name).and_then(|protection| protection.size_limit);
        Transfer {
            group,
            copy_pause: self.copy_pause_of(set),
            protected: protected.map(|name| (name.clone(), limit(name))).collect_map(),
            roots,
            nested,
            trusts_write_events: record.is_none_or(|record| !record.concerns.contains_key(&Concern::MissedWrite)),
            may_replace: true,
            images: self.images_of(&self.without_stopped(set)),
            host_paths: self.host_paths_of(set),
        }
    }

    pub(crate) fn stage_of(&self, order: &MoveOrder) -> Stage {
        let at_source = order.members.iter().filter(|(name, since)| self.is_home_of(order.from, name, **since)).count();
        match (at_source, self.arrived(order).len()) {
            _ if order.state == MoveState::Withdrawn => Stage::Void,
            (at_source, 0) if at_source == order.members.len() => Stage::AtSource,
            (_, 0) => Stage::Void,
            (0, _) => Stage::AtTarget,
            _ => Stage::InTransit,
        }
    }

    /// A job that runs with the data of a move at its source. The move stops no service before that job has ended.
    pub(crate) fn find_awaited_job(&self, order: &MoveOrder) -> Option<ServiceKey> {
        if order.state != MoveState::Wanted || self.stage_of(order) != Stage::AtSource {
            return None;
        }
        self.data_set(order.from, order.members.keys()).services.into_iter().find(|key| {
            self.services.get(key).is_some_and(|current| current.service.mode.job().is_some())
                && self.of_service(key).any(|(node, _, alloc)| node == order.from && alloc.holds_resources())
        })
    }

    /// True if a move does not begin to copy yet. That would end the cuts for the standby, for as long as a job runs.
    /// The move of a drain begins all the same, because the services may have to stop at its deadline.
    pub(crate) fn is_move_deferred(&self, order: &MoveOrder) -> bool {
        order.kind == MoveKind::Move
            && !self.is_drained(order.from)
            && order.members.keys().any(|name| self.group_of(name).is_some())
            && self.find_awaited_job(order).is_some()
    }

    /// The data on a node that has to move with these volumes.
    pub(crate) fn data_set<'a>(&self, node: NodeId, seeds: impl Iterator<Item = &'a VolumeName>) -> DataSet {
        let here: Vec<_> = self.volumes_on(node).filter(|(name, home)| !self.is_memory_home(name, home)).collect();
        let together = self.groups().into_values().map(|group| (group.members.into_iter().collect(), Vec::new()));
        let mut links: Vec<_> = self.with_peers.iter().filter_map(|key| self.find_link(key)).chain(together).collect();
        links.extend(self.groups_on(node).map(|(_, group)| (Vec::new(), group.members.keys().cloned().collect())));
        let mut volumes: BTreeSet<VolumeName> = seeds.cloned().collect();
        let mut services = BTreeSet::new();
        loop {
            let before = volumes.len() + services.len();
            let mounting = volumes.iter().flat_map(|name| self.services_mounting(name));
            let implicit = volumes.iter().filter_map(|name| self.volumes.get(name)?.implicit.as_ref());
            let owning = implicit.flat_map(|implicit| self.services_owning(&implicit.owner));
            let near: BTreeSet<&ServiceKey> = mounting.chain(owning).chain(&services).collect_set();
            links.extend(near.into_iter().filter_map(|key| self.find_link(key)));

            let is_linked = |(users, data): &mut (Vec<ServiceKey>, Vec<VolumeName>)| {
                users.iter().any(|user| services.contains(user)) || data.iter().any(|name| volumes.contains(name))
            };
            for (users, data) in links.extract_if(.., is_linked).collect::<Vec<_>>() {
                services.extend(users);
                volumes.extend(data);
            }
            for (name, _) in here.iter().copied() {
                if volumes.iter().any(|other| are_nested(name, other)) {
                    volumes.insert(name.clone());
                }
            }
            if volumes.len() + services.len() == before {
                let members = here.into_iter().filter(|(name, _)| volumes.contains(*name));
                return DataSet { members: members.map(|(name, home)| (name.clone(), home.since)).collect(), services };
            }
        }
    }

    /// The host paths that the services of a set mount, each with whether the mount is writable.
    pub(crate) fn host_mounts<'a>(&'a self, set: &'a DataSet) -> impl Iterator<Item = (&'a String, bool)> {
        let services = set.services.iter().filter_map(|key| self.services.get(key));
        services.map(|current| &current.service.spec).flat_map(|spec| {
            spec.workload.mounts().iter().filter_map(move |mount| match &mount.source {
                MountSource::Host(host) => Some((&host.path, !mount.read_only)),
                MountSource::Volume(_) => Some((find_bound_data(spec, mount)?, !mount.read_only)),
                MountSource::Memory { .. } => None,
            })
        })
    }

    /// A service with the peers and the volumes with which it must share a node. None for a global service.
    fn find_link(&self, key: &ServiceKey) -> Option<(Vec<ServiceKey>, Vec<VolumeName>)> {
        let current = self.services.get(key).filter(|current| !current.service.mode.is_global())?;
        let users = [key.clone()].into_iter().chain(self.single_peers(key)).collect();
        Some((users, self.ties(key, &current.service.spec)))
    }

    pub(super) fn apply_move(&mut self, state: &State, id: &RecordId) -> Change {
        let Ok(key) = <[u8; 8]>::try_from(&*id.key) else { return Change::Unreadable };
        let live = state.siblings(id).iter().filter(|record| record.payload().is_some());
        let Some(orders) = live.map(Record::read_as).collect::<Option<Vec<MoveOrder>>>() else {
            return Change::Unreadable;
        };
        // A cancellation may be concurrent with the handover, which can add members.
        let merged = orders.into_iter().reduce(|mut merged, other| {
            merged.members.extend(other.members);
            MoveOrder { state: merged.state.max(other.state), ..merged }
        });
        self.moves.set(MoveId(u64::from_be_bytes(key)), merged.map(Arc::new));
        Change::Move
    }
}
