//! Ties a single replica to the host whose own folder it mounts, because another host has other files under that name.
//!
//! The tie is an ordinary constraint on the node's name, so placement, drains and moves need no further rule. The
//! specification also names the folder. That tells the tie from a constraint of the file, and explains it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Constraint, DataOwner, Service, ServiceKey, ServiceName, VolumeName};
use dunlin_placement::{ConstraintSet, talks_through_host};

use super::Note;
use super::holders::is_same;
use super::host_paths::{PathOwner, find_pin, is_alike_on_all_hosts, is_pinned, is_single};
use super::paths::{Rules, Treatment};
use crate::contract::paths::Kind;
use crate::revisions::renew_dependents;
use crate::view::mounts::{binds, is_cache, is_within};

type Services = BTreeMap<ServiceName, Service>;

/// The input for the choice of a service's host.
pub(super) struct Ties<'a> {
    pub(super) rules: &'a Rules<'a>,
    pub(super) treatments: &'a BTreeMap<String, Treatment>,
    /// The data that gets its home in this deploy, each with the node that has it.
    pub(super) found: &'a BTreeMap<VolumeName, Option<NodeId>>,
}

impl Ties<'_> {
    /// Adds the ties to the services, and returns a note on each tie that is new.
    pub(super) fn apply(&self, services: &mut Services) -> Vec<Note> {
        let mut notes = Vec::new();
        let names: Vec<ServiceName> = services.keys().cloned().collect();
        for name in &names {
            let Some(service) = services.get(name).filter(|it| is_single(it) && !is_pinned(it)) else { continue };
            let paths = self.list_own_paths(name, service);
            let Some(path) = paths.first() else { continue };
            let Some(host) = self.choose_host(name, &paths, services) else { continue };

            if self.find_earlier_tie(name).is_none_or(|(earlier, _)| earlier != host) {
                let stack = &self.rules.deploy.stack;
                let has_data = self.rules.cluster.nodes.len() > 1
                    && list_linked(name, services).iter().any(|(other, it)| self.has_data(other, it));
                let is_elsewhere = host != self.rules.cluster.name(self.rules.cluster.me);
                notes.push(Note::Tied {
                    service: ServiceKey { stack: stack.clone(), service: name.clone() },
                    path: path.clone(),
                    node: host.clone(),
                    has_data,
                    is_elsewhere,
                });
            }
            tie(name, &host, path, services);
        }
        renew_dependents(services);
        notes
    }

    /// The host and the path of a service's tie before this deploy.
    fn find_earlier_tie(&self, name: &ServiceName) -> Option<(&str, &str)> {
        let (constraint, path) = self.rules.cluster.in_force.get(name)?.spec.host_tie()?;
        Some((&constraint.value, path))
    }

    /// The mounted paths that would show a service other files on another host.
    fn list_own_paths(&self, name: &ServiceName, service: &Service) -> Vec<String> {
        let earlier = self.find_earlier_tie(name).map(|(_, path)| path);
        let mut paths = Vec::new();
        for (path, _, mount) in binds(&service.spec) {
            let is_of_host = self.treatments.get(&path) == Some(&Treatment::Own)
                && self.rules.deploy.paths.get(&path).is_some_and(|local| !local.usage.is_shared)
                && !self.rules.is_on_network(&path)
                && !is_cache(&service.spec.caches, &mount.target);
            // The findings of a later deploy lack the hosts that are down, so they undo no tie.
            if is_of_host && (earlier == Some(&path) || self.differs_between_hosts(&path, !mount.read_only)) {
                paths.push(path);
            }
        }
        paths.sort_by_key(|path| earlier != Some(path));
        paths
    }

    /// True if another host has, or will have, other files at a path that each node provides.
    fn differs_between_hosts(&self, path: &str, is_written: bool) -> bool {
        let mut holders = self.rules.holders(path);
        let has_kind = |kind: Kind| holders.iter().any(|(_, found)| found.kind == kind);
        // A file that is only read is a setting, which the operator puts on each host.
        let is_setting = has_kind(Kind::File) && !is_written && !is_within(path, "/var/log");
        if is_alike_on_all_hosts(path) || has_kind(Kind::Special) || is_setting {
            return false;
        }

        // A host that is silent, or joins later, may have its own. That ends no placement that has worked so far.
        let nodes = self.rules.cluster.nodes.len();
        let is_in_doubt = has_kind(Kind::Folder)
            && (nodes == 1 || self.rules.survey.len() < nodes)
            && !self.rules.before.own.contains(path);

        let owner = PathOwner::of(path);
        // A host without the disk refuses the replica anyway.
        if owner == PathOwner::Service && holders.iter().any(|(_, found)| found.mount_point.is_some()) {
            holders.retain(|(_, found)| found.mount_point.is_some());
        }
        let are_equal = holders.array_windows().all(|[(_, one), (_, other)]| is_same(one, other));
        match owner {
            // A folder such as `/home` may be alike on two new hosts, and will not stay so.
            PathOwner::System | PathOwner::Several => true,
            PathOwner::Unknown => is_written || holders.len() < 2 || !are_equal,
            PathOwner::Service => {
                (!are_equal || is_in_doubt)
                    && self.rules.deploy.paths.get(path).is_some_and(|local| !local.usage.is_beside)
            }
        }
    }

    /// The name of the host for a service with these paths. None if no host suits it.
    fn choose_host(&self, name: &ServiceName, paths: &[String], services: &Services) -> Option<String> {
        let Rules { deploy, cluster, .. } = *self.rules;
        let linked = list_linked(name, services);
        let is_allowed = |node: &NodeId| linked.iter().all(|(_, service)| self.meets_constraints(service, *node));
        let is_switched = paths.iter().any(|path| deploy.is_switched(path));

        // The tie outlasts its host. Only other constraints in the file end it.
        if let Some((host, _)) = self.find_earlier_tie(name).filter(|_| !is_switched) {
            let is_unedited = linked.iter().all(|(other, service)| self.has_same_constraints(other, service));
            if is_unedited || self.find_node(host).is_none_or(|node| is_allowed(&node)) {
                return Some(host.to_string());
            }
        }
        let home = linked.iter().find_map(|(other, service)| self.find_home(other, service));
        if let Some(node) = home.or_else(|| linked.iter().find_map(|(_, it)| self.find_node(find_pin(it)?))) {
            return Some(cluster.name(node));
        }

        // The host of a job's last run was a matter of chance.
        let running = linked.iter().filter(|(_, service)| service.mode.job().is_none());
        let running = running.filter_map(|(other, _)| cluster.runs_on.get(*other).copied());
        let tied = cluster.in_force.keys().filter_map(|other| self.find_node(self.find_earlier_tie(other)?.0));
        let present = running.chain(tied).filter(|_| !is_switched);
        let typed_on = (!deploy.is_remote).then_some(cluster.me);
        let with_data = services.iter().filter_map(|(other, service)| self.find_home(other, service));
        let has_files = |node: &NodeId| {
            paths.iter().all(|path| self.rules.holders(path).iter().any(|(at, it)| at == node && it.has_content()))
        };
        let all = || [cluster.me].into_iter().chain(cluster.nodes.keys().copied());
        let mut choices = present.chain(typed_on).chain(with_data).chain(all().filter(has_files)).chain(all());
        let node = choices.find(|node| is_allowed(node) && paths.iter().all(|path| self.may_provide(*node, path)))?;
        Some(cluster.name(node))
    }

    /// False if a node lacks a path, or has only the bare mount point of a disk that another node has.
    fn may_provide(&self, node: NodeId, path: &str) -> bool {
        let is_disk = self.rules.holders(path).iter().any(|(_, found)| found.mount_point.is_some());
        let answer = self.rules.survey.get(&node).and_then(|report| report.findings.get(&VolumeName(path.to_string())));
        self.rules.cluster.nodes.contains_key(&node)
            && answer.is_none_or(|found| found.as_ref().is_some_and(|found| found.has_content() || !is_disk))
    }

    fn meets_constraints(&self, service: &Service, node: NodeId) -> bool {
        let header = self.rules.cluster.headers.get(&node);
        header.is_none_or(|header| ConstraintSet::of(&service.spec).violated(node, header).is_none())
    }

    /// True if the file gives a service the constraints that it had before.
    fn has_same_constraints(&self, name: &ServiceName, service: &Service) -> bool {
        self.rules.cluster.in_force.get(name).is_none_or(|before| list_stated(before).eq(list_stated(service)))
    }

    /// The node with this name or id.
    fn find_node(&self, text: &str) -> Option<NodeId> {
        let mut nodes = self.rules.cluster.nodes.iter();
        nodes.find(|(node, name)| *name == text || node.to_string() == text).map(|(node, _)| *node)
    }

    /// The volumes, folders and files with data that a service mounts. Some may have no home yet.
    fn list_data(&self, name: &ServiceName, service: &Service) -> Vec<VolumeName> {
        let stack = &self.rules.deploy.stack;
        let spec = &service.spec;
        let implicit = self.rules.cluster.implicit.iter().filter(|(owner, _)| match owner {
            DataOwner::Volume { replica, .. } => replica.service.service == *name && is_single(service),
            DataOwner::File { source, .. } => binds(spec).any(|(path, ..)| path == *source),
        });
        let named = spec.data(stack).filter(|volume| !spec.is_in_memory(stack, volume));
        named.chain(implicit.map(|(_, volume)| volume.clone())).collect()
    }

    fn has_data(&self, name: &ServiceName, service: &Service) -> bool {
        !self.list_data(name, service).is_empty()
    }

    /// The node that has a service's data.
    fn find_home(&self, name: &ServiceName, service: &Service) -> Option<NodeId> {
        self.list_data(name, service).iter().find_map(|volume| {
            let recorded = self.rules.cluster.homes.get(volume).map(|home| home.node);
            recorded.or_else(|| *self.found.get(volume)?)
        })
    }
}

/// A service's constraints on nodes, apart from its tie.
fn list_stated(service: &Service) -> impl Iterator<Item = &Constraint> {
    let tie = service.spec.host_tie().map(|(constraint, _)| constraint);
    service.spec.constraints.iter().filter(move |constraint| constraint.data().is_none() && Some(*constraint) != tie)
}

/// The services of its stack on whose node a service must run. Its peers are among them.
fn list_followed(service: &Service) -> impl Iterator<Item = &ServiceName> {
    let required = service.spec.placing.affinities.iter().filter(|it| it.weight.is_none() && !it.anti);
    required.filter(|it| it.stack.is_none() && it.label.is_none()).map(|it| &it.service)
}

/// A service, and then the others that must share its node.
fn list_linked<'a>(name: &ServiceName, services: &'a Services) -> Vec<(&'a ServiceName, &'a Service)> {
    let list_volumes = |it: &'a Service| it.spec.constraints.iter().filter_map(Constraint::data);
    let is_in_group = |it: &Service| talks_through_host(&it.spec) && is_single(it);

    let mut linked: Vec<(&ServiceName, &Service)> = services.get_key_value(name).into_iter().collect();
    let mut open: Vec<_> = services.iter().filter(|(other, it)| *other != name && !it.mode.is_global()).collect();
    let mut next = 0;
    while let Some(&(name, service)) = linked.get(next) {
        linked.extend(open.extract_if(.., |&mut (other_name, other)| {
            list_volumes(service).any(|volume| list_volumes(other).any(|it| it == volume))
                || (is_in_group(service) && is_in_group(other))
                || (is_single(other) && list_followed(service).any(|it| it == other_name))
                || list_followed(other).any(|it| it == name)
        }));
        next += 1;
    }
    linked
}

/// Ties a service to a host. The services that it follows are tied too, or they could leave it without a node.
fn tie(name: &ServiceName, host: &str, path: &str, services: &mut Services) {
    let mut open = BTreeSet::from([name.clone()]);
    while let Some(name) = open.pop_first() {
        let Some(service) = services.get_mut(&name).filter(|it| is_single(it) && !is_pinned(it)) else { continue };
        service.spec.tie_to_host(host, path);
        open.extend(list_followed(service).cloned());
    }
}
