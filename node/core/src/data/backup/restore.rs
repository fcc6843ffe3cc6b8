//! Plans the restore of what a backup has and the cluster lacks. It replaces nothing, so a second restore completes an
//! interrupted one.

mod nodes;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Home, Protection, ReplicaKey, Service, ServiceKey, ServiceName, Slot, StackName, VolumeName,
};
use dunlin_gossip::state::State;
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::{RecordId, codec};

use self::nodes::NodeMap;
use super::state::{ClusterState, SavedService};
use super::summary::{Part, Scope, Summary};
use crate::access::{check_address, users};
use crate::contract::secrets::{ExternalUse, SecretKey};
use crate::contract::settings::{Encoded, Setting};
use crate::contract::{Ack, BackupRejection, DeployOptions, Rejection, Request};
use crate::history::stated_levels;
use crate::images::stored::needed_by;
use crate::network::floating;
use crate::text::node_name;
use crate::view::View;
use crate::view::moves::are_nested;

/// Data that one node gets from one snapshot.
#[derive(Clone, Debug)]
pub struct DataPlan {
    /// The snapshot, with only the roots that are restored.
    pub part: Part,
    /// The new home.
    pub node: NodeId,
    /// The old homes of the roots, and of the folders in them.
    pub homes: BTreeMap<VolumeName, Home>,
}

/// A stack to deploy.
#[derive(Clone, Debug)]
pub struct StackPlan {
    /// Its name.
    pub name: StackName,
    /// Its services, with their new constraints.
    pub services: BTreeMap<ServiceName, SavedService>,
}

impl StackPlan {
    /// True if the stack has to wait for this data.
    #[must_use]
    pub fn needs(&self, data: &DataPlan) -> bool {
        data.homes.iter().any(|(volume, home)| belongs_to(volume, home, &self.name, &self.services))
    }

    /// The references of its stored images.
    pub fn list_images(&self) -> impl Iterator<Item = String> {
        self.services.values().flat_map(|saved| needed_by(&saved.service.0)).map(|image| image.to_string())
    }

    /// The deploy. `view` must have the restored settings.
    #[must_use]
    pub fn to_request(&self, view: &View, timeout: Duration) -> Request {
        let mut externals = Vec::new();
        for (service, saved) in &self.services {
            externals.extend(saved.externals.iter().map(|(path, name)| ExternalUse {
                key: SecretKey { name: name.clone(), ..SecretKey::default() },
                is_local: false,
                mounts: [(service.clone(), path.clone())].into(),
            }));
        }
        let stopped = self.services.iter().filter(|(_, saved)| saved.is_stopped);
        Request::Deploy {
            stack: self.name.clone(),
            services: self.services.iter().map(|(name, saved)| (name.clone(), saved.service.0.clone())).collect(),
            waves: None,
            policies: self.services.iter().map(|(name, saved)| (name.clone(), saved.policy)).collect(),
            options: DeployOptions {
                protect: stated_levels(view, &self.name),
                externals: Some(externals),
                restored_stops: Some(stopped.map(|(name, _)| name.clone()).collect()),
                ..DeployOptions::default()
            },
            ack: Ack::Default,
            timeout,
        }
    }
}

/// The steps of a restore.
#[derive(Clone, Debug, Default)]
pub struct RestorePlan {
    /// The node that stands for each old one, by the old name.
    pub nodes: BTreeMap<String, NodeId>,
    /// The labels that nodes get, because services ask for them.
    pub labels: BTreeMap<NodeId, BTreeMap<String, String>>,
    /// The records to write.
    pub settings: Vec<Setting>,
    /// The data to fetch.
    pub data: Vec<DataPlan>,
    /// The stacks, in the order of their deploys.
    pub stacks: Vec<StackPlan>,
    /// The users and the settings of access. They come last, so that no pipeline deploys a stack before its data.
    pub access: Vec<Setting>,
    /// The differences from the backup, as sentences for people.
    pub notes: Vec<String>,
}

/// The input of a plan.
#[derive(Clone, Copy, Debug)]
pub struct Restore<'a> {
    /// The present cluster.
    pub view: &'a View,
    /// Its records.
    pub records: &'a State,
    /// The backup.
    pub summary: &'a Summary,
    /// The backup's records.
    pub saved: &'a ClusterState,
    /// The part to restore.
    pub scope: &'a Scope,
    /// True if the present cluster has made the backup.
    pub is_own: bool,
}

fn belongs_to(
    volume: &VolumeName,
    home: &Home,
    stack: &StackName,
    services: &BTreeMap<ServiceName, SavedService>,
) -> bool {
    home.stack.as_ref() == Some(stack) || services.values().flat_map(|it| &it.data).any(|it| are_nested(it, volume))
}

impl Restore<'_> {
    /// Makes the plan. `chosen` has the names of the nodes that an operator wants for old ones.
    ///
    /// # Errors
    /// A name is unknown, or no node can take the data.
    pub fn plan(self, chosen: &BTreeMap<String, String>) -> Result<RestorePlan, BackupRejection> {
        let mut plan = RestorePlan::default();
        for (name, services) in &self.saved.stacks {
            if *self.scope != Scope::All && *self.scope != Scope::Stack(name.clone()) {
                continue;
            }
            match self.view.stacks().contains_key(name) {
                true => plan.notes.push(format!("stack {name} exists, and stays as it is")),
                false => plan.stacks.push(StackPlan { name: name.clone(), services: services.clone() }),
            }
        }
        // Of two stacks with one port, the earlier deploy gets it on all nodes.
        plan.stacks.sort_by_key(|stack| {
            stack.services.values().flat_map(|it| &it.service.0.spec.cluster_ports).map(|port| port.rank).max()
        });
        let mut map = NodeMap::new(self, chosen)?;
        plan.labels = map.copy_labels(plan.stacks.iter().flat_map(|stack| stack.services.values()));
        self.plan_data(&map, &mut plan)?;
        self.plan_settings(&map, &mut plan);
        if *self.scope == Scope::All {
            self.plan_public_names(&mut plan);
            self.plan_access(&mut plan);
        }
        for stack in &mut plan.stacks {
            self.adapt_stack(stack, &map, &plan.data, &mut plan.notes);
        }
        plan.nodes = map.by_name;
        Ok(plan)
    }

    fn is_in_scope(self, volume: &VolumeName) -> bool {
        let Some(Encoded(home)) = self.saved.homes.get(volume) else { return false };
        match self.scope {
            Scope::All => true,
            Scope::Stack(stack) => self.saved.stacks.get(stack).is_some_and(|it| belongs_to(volume, home, stack, it)),
            Scope::Volume(wanted) => are_nested(wanted, volume) || self.view.are_paired(volume, wanted),
        }
    }

    /// The node that has a volume, or a folder that overlaps it.
    fn find_present(self, volume: &VolumeName) -> Option<NodeId> {
        self.view.volumes().iter().find(|(other, _)| are_nested(other, volume)).map(|(_, home)| home.node)
    }

    fn plan_data(self, map: &NodeMap<'_>, plan: &mut RestorePlan) -> Result<(), BackupRejection> {
        for whole in &self.summary.parts {
            let mut part = whole.clone();
            part.roots.retain(|root, _| self.is_in_scope(root));
            for (root, _) in part.roots.extract_if(.., |root, _| self.find_present(root).is_some()) {
                plan.notes
                    .push(format!("{} exists, and stays as it is; `--volume {root}` replaces it", root.describe()));
            }
            let Some(Encoded(old)) = part.roots.keys().find_map(|root| self.saved.homes.get(root)) else { continue };
            let homes = self.saved.homes.iter().filter(|(name, home)| part.covers(name) && home.0.node == old.node);
            let homes = homes.map(|(name, home)| (name.clone(), home.0.clone())).collect();
            // Services may mount this data together with the rest of its group.
            let beside = whole.roots.keys().find_map(|root| self.find_present(root));
            let node = beside.or_else(|| map.find_by_id(&old.node.to_string())).ok_or(BackupRejection::NoEngine)?;
            if !map.has_engine(node) {
                return Err(BackupRejection::UnfitNode { name: node_name(self.view, node) });
            }
            for other in plan.data.iter().filter(|data| data.node == node).flat_map(|data| data.part.roots.keys()) {
                if let Some(root) = part.roots.keys().find(|root| are_nested(root, other)) {
                    return Err(BackupRejection::Overlap { inner: root.to_string(), outer: other.to_string() });
                }
            }
            plan.data.push(DataPlan { part, node, homes });
        }
        Ok(())
    }

    fn plan_settings(self, map: &NodeMap<'_>, plan: &mut RestorePlan) {
        for mut setting in self.saved.settings.iter().cloned() {
            let (id, value) = setting.to_record();
            let present = self.records.value(&id).and_then(|record| record.payload());
            let is_wanted = match &setting {
                Setting::Protection(Some(volume), _) if self.is_in_scope(volume) => present.is_none(),
                _ if *self.scope != Scope::All => false,
                Setting::Protection(None, _) => {
                    present.is_none_or(|it| it != value && it == codec::encode(&Protection::OF_NEW_CLUSTER))
                }
                _ => present.is_none(),
            };
            match &mut setting {
                _ if !is_wanted => continue,
                Setting::Protection(_, Encoded(protection)) => {
                    protection.standby = protection.standby.and_then(|node| map.find_by_id(&node.to_string()));
                }
                Setting::Address(address, Encoded(options)) => {
                    let changes = map.adapt(&mut options.constraints, None);
                    plan.notes.extend(changes.iter().map(|change| format!("floating address {address}: {change}")));
                    if let Err(why) = floating::add(self.view, *address, options) {
                        plan.notes.push(format!("floating address {address} is left out: {}", Rejection::from(why)));
                        continue;
                    }
                }
                _ => {}
            }
            plan.settings.push(setting);
        }

        for stack in &plan.stacks {
            for (name, saved) in &stack.services {
                let service = ServiceKey { stack: stack.name.clone(), service: name.clone() };
                for (slot, host_name) in &saved.host_names {
                    let replica = ReplicaKey { service: service.clone(), slot: Slot::Number(*slot) };
                    plan.settings.push(Setting::HostName(replica, *host_name));
                }
            }
        }
    }

    fn plan_public_names(self, plan: &mut RestorePlan) {
        for Encoded(saved) in &self.saved.public_names {
            let name = &saved.name;
            let present = self.view.public_zones().find(|zone| zone.hook.is_some() == saved.hook.is_some());
            let note = match (present, &saved.hook) {
                (Some(present), _) if present.name == *name => continue,
                (Some(present), _) => {
                    format!("public name {name} is left out, because the cluster has {}", present.name)
                }
                (None, Some(hook)) => format!("public name {name} follows these hosts once they have its hook {hook}"),
                (None, None) => format!("public name {name} needs the DNS records that `dunlin address ls` shows"),
            };
            plan.notes.push(note);
            if present.is_none() {
                plan.settings.push(Setting::PublicName(saved.clone()));
            }
        }
    }

    /// A cluster takes users only once, and never from its own backup, because it forgets whom an admin has removed.
    /// The key of access is restored after the users, so it marks a cluster that has taken them.
    fn plan_access(self, plan: &mut RestorePlan) {
        let both = self.view.http().access.as_deref().zip(self.saved.access.as_ref());
        let has_same_key = both.is_some_and(|(present, saved)| present.certificate == saved.0.certificate);
        let mut names: BTreeSet<String> = users::list(self.records).into_iter().map(|user| user.name).collect();
        for Encoded(user) in &self.saved.users {
            if !names.insert(user.name.clone()) {
                continue;
            }
            if self.is_own || has_same_key || !self.records.upcoming(&RecordId::user(user.id)).is_empty() {
                plan.notes.push(format!("user {} is not restored, because that could undo a removal", user.name));
            } else {
                plan.access.push(Setting::User(user.clone()));
            }
        }
        let has_users = !plan.access.is_empty();
        if has_users {
            plan.notes.push("the users' tokens work again, also those removed after the backup".to_string());
        }

        let Some(Encoded(saved)) = &self.saved.access else { return };
        match self.view.http().access.as_deref() {
            Some(_) if has_users => {
                let note =
                    "old logins pin another key than this cluster's; renew each with `dunlin user add --replace`";
                plan.notes.push(note.to_string());
            }
            Some(_) => {}
            None => {
                let mut settings = saved.clone();
                if let Err(why) = check_address(self.view, saved.port, saved.name.as_deref()) {
                    settings.is_on = false;
                    plan.notes.push(format!("access stays off: {}", Rejection::from(why)));
                }
                plan.access.push(Setting::Access(settings));
            }
        }
    }

    /// Fits the constraints to the new nodes, and stops the services that should not start by themselves.
    fn adapt_stack(self, stack: &mut StackPlan, map: &NodeMap<'_>, data: &[DataPlan], notes: &mut Vec<String>) {
        let dependencies = stack.services.values().flat_map(|saved| &saved.service.0.spec.depends_on);
        let awaited: BTreeSet<ServiceName> = dependencies.map(|dependency| dependency.service.clone()).collect();
        let find_home = |volume: &VolumeName| {
            let restored = data.iter().find(|data| data.homes.contains_key(volume)).map(|data| data.node);
            restored.or_else(|| self.view.volumes().get(volume).map(|home| home.node))
        };
        for (name, saved) in &mut stack.services {
            let key = format!("{}/{name}", stack.name);
            let Service { mode, spec } = &mut saved.service.0;
            let home = saved.data.iter().find_map(find_home).filter(|_| !mode.is_global());
            notes.extend(map.adapt(&mut spec.constraints, home).iter().map(|change| format!("{key}: {change}")));
            let lost = saved.data.iter().find(|it| self.saved.homes.contains_key(*it) && find_home(it).is_none());
            if let Some(lost) = lost {
                saved.is_stopped = true;
                notes.push(format!(
                    "{key} stays stopped, because {} is not restored; `dunlin start {key}` starts it without that data",
                    lost.describe()
                ));
            } else if saved.has_run && !saved.is_stopped {
                saved.is_stopped = !awaited.contains(name);
                notes.push(match saved.is_stopped {
                    true => format!("{key} has run, and stays stopped; `dunlin start {key}` runs it again"),
                    false => format!("{key} runs again, because other services wait for it"),
                });
            }
        }
    }
}
