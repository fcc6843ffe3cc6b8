//! Enforces the rule that a deploy never shows a service other data than it has now, unless `--switch-data` says so.
//!
//! A relative path from another checkout is redirected to the data that the service has. Every other change of a
//! mount's source is refused.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::model::{
    DataOwner, Home, Mount, MountSource, ReplicaKey, Service, ServiceKey, ServiceName, ServiceSpec, Slot, VolumeName,
};

use super::facts::{Cluster, Survey};
use super::holders::holders;
use super::last_deploy::LastDeploy;
use super::layout::Stack;
use super::paths::bound::list_bound;
use super::{Deploy, Note, Obstacle};
use crate::access::folders::find_written_path;
use crate::contract::paths::{Finding, Kind};
use crate::contract::{DeployOptions, Rejection};
use crate::view::View;
use crate::view::mounts::{
    binds, is_cache, is_within, list_enclosing, mount_at, mounts_implicitly, normalize, shipped_files,
};

impl Deploy {
    /// True if the user lets services switch from this volume or path to other data.
    pub(super) fn is_switched(&self, name: &str) -> bool {
        list_enclosing(name).any(|name| self.switch_data.contains(&VolumeName(name.to_string())))
    }

    /// Redirects each relative path that replaces the same relative path of another checkout.
    pub(super) fn keep_paths(&mut self, cluster: &Cluster) {
        let before = LastDeploy::of(cluster);
        let mounted_now: BTreeSet<String> =
            cluster.in_force.values().flat_map(|service| binds(&service.spec)).map(|(path, ..)| path).collect_set();
        let is_beside = |path: &str| self.paths.get(path).is_some_and(|local| local.usage.is_beside);
        let mut redirects = BTreeMap::new();
        for (name, service) in &self.services {
            let Some(running) = cluster.in_force.get(name) else { continue };
            for (old, _, mount) in binds(&running.spec) {
                let Some(MountSource::Host(host)) = mount_at(&service.spec, &mount.target).map(|new| &new.source)
                else {
                    continue;
                };
                let new = normalize(&host.path);
                let is_other_checkout = is_beside(&new)
                    && !is_beside(&old)
                    && !mounted_now.contains(&new)
                    && self.is_same_relative_path(&new, &old);
                let may_hold_data = !mount.read_only || before.has_home(&old) || self.has_changed_file(cluster, &old);
                if is_other_checkout && may_hold_data && !self.is_replaced_on_purpose(cluster, &old, &new) {
                    redirects.insert(new, old);
                }
            }
        }
        // Inner paths go first, because redirecting a folder also redirects the paths inside it.
        for (new, old) in redirects.into_iter().rev() {
            self.redirect(&new, &old);
            if !before.copies.contains_key(old.as_str()) {
                let node = cluster.home_of(&old).map(|home| cluster.name(home.node));
                self.notes.push(Note::FolderKept { written: new, kept: old, node });
            }
        }
    }

    /// True if `old` is outside the project's folder, and ends as `new` does below that folder. Without a known folder,
    /// the last components are compared.
    fn is_same_relative_path(&self, new: &str, old: &str) -> bool {
        // The folders of the role `deploy` are the same for every checkout.
        if let Some(written) = find_written_path(new) {
            return find_written_path(old).is_none()
                && old.ends_with(written.rsplit("..").next().unwrap_or_default().trim_start_matches('.'));
        }
        match self.folder.as_deref().filter(|folder| is_within(new, folder) && new != *folder && *folder != "/") {
            Some(folder) => !is_within(old, folder) && new.strip_prefix(folder).is_some_and(|rest| old.ends_with(rest)),
            None => has_same_name(new, old),
        }
    }

    fn has_changed_file(&self, cluster: &Cluster, source: &str) -> bool {
        cluster.implicit.contains_key(&DataOwner::File { stack: self.stack.clone(), source: source.to_string() })
    }

    /// True if the user switches from `old`, or has given `new` a home with `dunlin volume home` since `old` got one.
    fn is_replaced_on_purpose(&self, cluster: &Cluster, old: &str, new: &str) -> bool {
        let is_newer = |home: &Home| cluster.home_of(old).is_none_or(|old| old.since < home.since);
        // An external volume belongs to no stack either, so only a folder shows what an operator has done.
        let is_chosen = |home: &Home| new.starts_with('/') && home.stack.is_none() && is_newer(home);
        self.is_switched(old) || cluster.home_of(new).is_some_and(is_chosen)
    }

    /// Replaces the prefix `from` with `to` in every host path of the deploy.
    fn redirect(&mut self, from: &str, to: &str) {
        let redirected =
            |path: &str| Some(format!("{to}{}", path.strip_prefix(from).filter(|_| is_within(path, from))?));
        for mount in self.services.values_mut().flat_map(|service| service.spec.workload.mounts_mut()) {
            if let MountSource::Host(host) = &mut mount.source
                && let Some(path) = redirected(&normalize(&host.path))
            {
                host.path = path;
            }
        }
        let paths = core::mem::take(&mut self.paths).into_iter();
        self.paths = paths.map(|(path, local)| (redirected(&path).unwrap_or(path), local)).collect_map();
    }
}

/// The driver and the options of the volume that dunlin creates for a target.
fn driver_at<'a>(spec: &'a ServiceSpec, target: &str) -> Option<(&'a str, &'a BTreeMap<String, String>)> {
    match &mount_at(spec, target)?.source {
        MountSource::Volume(volume) if !volume.external => {
            Some((volume.driver.as_deref().unwrap_or("local"), &volume.options))
        }
        MountSource::Volume(_) | MountSource::Host(_) | MountSource::Memory { .. } => None,
    }
}

fn has_same_name(a: &str, b: &str) -> bool {
    a.rsplit('/').next() == b.rsplit('/').next()
}

/// A writable path of a running service, at which a deploy puts something else.
struct Replaced<'a> {
    service: &'a ServiceName,
    /// The path in the container.
    target: String,
    /// The volume or path that the service has now.
    old: VolumeName,
    /// The volume or path that it would get. `None` if nothing, or nothing with a name, is mounted there.
    new: Option<String>,
}

/// The comparison of the data that services have with the data that a deploy gives them.
pub(super) struct Continuity<'a> {
    pub(super) deploy: &'a Deploy,
    pub(super) cluster: &'a Cluster,
    pub(super) survey: &'a Survey,
}

/// The result of [`Continuity::check`].
#[derive(Default)]
pub(super) struct Verdict {
    pub(super) notes: Vec<Note>,
    pub(super) obstacles: Vec<Obstacle>,
    /// The implicit data that its services stop using.
    pub(super) detached: Vec<VolumeName>,
}

impl<'a> Continuity<'a> {
    /// The paths that the deploy would leave behind. The nodes must report whether they hold anything.
    pub(super) fn open_paths(&self) -> impl Iterator<Item = VolumeName> {
        let replaced = self.replaced_mounts().into_iter().map(|replaced| replaced.old);
        replaced.chain(self.other_checkouts().into_iter().map(|(_, old)| old)).filter(|name| name.0.contains('/'))
    }

    /// Finds the data that the deploy would take from its services. `services` have their shipments.
    pub(super) fn check(&self, services: &BTreeMap<ServiceName, Service>) -> Verdict {
        let mut verdict = Verdict::default();
        for Replaced { service, target, old, new } in self.replaced_mounts() {
            if !self.has_data(&old, new.is_some()) {
                continue;
            }
            if self.deploy.is_replaced_on_purpose(self.cluster, &old.0, new.as_deref().unwrap_or_default()) {
                verdict.notes.push(self.note_of_left(service, &old));
            } else if let Some(to) = self.next_stack().layout_of(service).find_target(&old.0) {
                verdict.obstacles.push(Obstacle::OtherTarget {
                    service: self.key(service),
                    volume: old,
                    from: target,
                    to,
                });
            } else {
                let service = self.key(service);
                let node = self.node_of(&old);
                verdict.obstacles.push(Obstacle::Replaces { service, target, old, node });
            }
        }
        for (path, old) in self.other_checkouts() {
            if self.has_data(&old, false) && !self.deploy.is_switched(&old.0) {
                let kept = self.source_of(&old).unwrap_or(&old.0).to_string();
                verdict.obstacles.push(Obstacle::OtherCheckout { path, kept, node: self.node_of(&old), old });
            }
        }
        for (owner, volume) in &self.cluster.implicit {
            match owner {
                DataOwner::Volume { replica, target } => {
                    self.check_volume(owner, replica, target, volume, &mut verdict)
                }
                DataOwner::File { source, .. } => self.check_file(source, volume, services, &mut verdict),
            }
        }
        for (name, service) in services {
            self.check_kept(name, service, &mut verdict);
        }
        verdict.notes.dedup();
        let is_left = |name: &VolumeName| {
            verdict.notes.iter().any(|note| match note {
                Note::DataUnused { volume, .. } | Note::StillMounted { volume, .. } => is_within(&volume.0, &name.0),
                _ => false,
            })
        };
        let is_mounted = |name: &VolumeName| {
            services.values().any(|service| service.spec.data(&self.deploy.stack).any(|other| other == *name))
        };
        let idle: Vec<VolumeName> =
            self.deploy.switch_data.iter().filter(|name| is_mounted(name) && !is_left(name)).cloned().collect();
        verdict.notes.extend(idle.into_iter().map(|volume| Note::NotSwitched { volume }));
        verdict
    }

    /// Checks that an unnamed volume with data stays mounted.
    fn check_volume(
        &self,
        owner: &DataOwner,
        replica: &ReplicaKey,
        target: &str,
        volume: &VolumeName,
        verdict: &mut Verdict,
    ) {
        let running = self.cluster.in_force.get(&replica.service.service);
        let Some(service) = self.deploy.services.get(&replica.service.service) else {
            verdict.notes.extend(running.map(|_| self.note_of_left(&replica.service.service, volume)));
            return;
        };
        let new = self
            .next_stack()
            .layout_of(&replica.service.service)
            .find(target)
            .filter(|_| !mounts_implicitly(&service.spec, owner));
        // If the service was removed, a home of the new source shows that it had switched before.
        let was_mounted = match running {
            Some(running) => mounts_implicitly(&running.spec, owner),
            None => new.as_ref().is_none_or(|new| self.cluster.home_of(new).is_none()),
        };
        let changes_mode = service.mode.is_global() != matches!(replica.slot, Slot::Node(_));
        let is_scaled_away = !changes_mode && !service.mode.has(replica.slot) && service.mode.count() != Some(0);
        let is_kept = !changes_mode && mounts_implicitly(&service.spec, owner);
        if !was_mounted || is_scaled_away || is_kept || new.as_ref() == Some(&volume.0) {
            return;
        }
        // The volumes of all replicas at one path are refused, and switched, together.
        let all: Vec<&VolumeName> = self.volumes_at(&replica.service, target).collect();
        if all.iter().any(|volume| self.deploy.is_switched(&volume.0)) || is_cache(&service.spec.caches, target) {
            verdict.notes.extend(running.map(|_| self.note_of_left(&replica.service.service, volume)));
            verdict.detached.extend(changes_mode.then(|| volume.clone()));
            return;
        }
        let service = replica.service.clone();
        let target = target.to_string();
        let is_reported = verdict.obstacles.iter().any(|obstacle| match obstacle {
            Obstacle::Replaces { old, .. } => all.contains(&old),
            _ => false,
        });
        let node = self.node_of(volume).filter(|_| all.len() == 1);
        if all.len() == 1 {
            verdict.obstacles.push(Obstacle::Hides { service, target, old: volume.clone(), node });
        } else if !is_reported {
            verdict.obstacles.push(Obstacle::Replaces { service, target, old: volume.clone(), node });
        }
    }

    /// The unnamed volumes that the replicas of a service have at one path.
    fn volumes_at(&self, service: &ServiceKey, path: &str) -> impl Iterator<Item = &'a VolumeName> {
        self.cluster.implicit.iter().filter_map(move |(owner, volume)| match owner {
            DataOwner::Volume { replica, target } if replica.service == *service && target == path => Some(volume),
            DataOwner::Volume { .. } | DataOwner::File { .. } => None,
        })
    }

    /// Checks that the services which mount a changed file keep it.
    fn check_file(
        &self,
        source: &str,
        copy: &VolumeName,
        services: &BTreeMap<ServiceName, Service>,
        verdict: &mut Verdict,
    ) {
        if self.deploy.is_switched(&copy.0) {
            verdict.notes.push(self.note_of_unused(copy));
            verdict.detached.push(copy.clone());
            return;
        }
        for (name, service) in services {
            let mounts: Vec<&Mount> = match self.cluster.in_force.get(name) {
                Some(running) => {
                    shipped_files(&running.spec).filter(|(path, _)| path == source).map(|(_, m)| m).collect()
                }
                None => binds(&service.spec).filter(|(path, ..)| path == source).map(|(.., mount)| mount).collect(),
            };
            let keeps =
                |target: &str| shipped_files(&service.spec).any(|(path, new)| path == source && new.target == target);
            let is_lost =
                |old: &&Mount| !old.read_only && !keeps(&old.target) && !is_cache(&service.spec.caches, &old.target);
            if let Some(lost) = mounts.into_iter().find(is_lost) {
                let target = lost.target.clone();
                let node = self.node_of(copy);
                verdict.obstacles.push(Obstacle::Replaces { service: self.key(name), target, old: copy.clone(), node });
            }
        }
    }

    /// The paths at which a service can write to a volume or host path now, and would find something else afterwards.
    fn replaced_mounts(&self) -> Vec<Replaced<'a>> {
        let running = self.cluster.in_force.iter().map(|(name, service)| (name, &service.spec));
        let before = Stack { name: &self.deploy.stack, specs: running.collect_map(), cluster: self.cluster };
        let after = self.next_stack();
        let mut found = Vec::new();
        for service in self.cluster.in_force.keys().filter(|name| self.deploy.services.contains_key(*name)) {
            let now = before.layout_of(service);
            let next = after.layout_of(service);
            let targets: BTreeSet<&String> = now.0.keys().chain(next.0.keys()).collect_set();
            for target in targets {
                let Some((mounted_at, source)) = now.mount_of(target) else { continue };
                let Some(old) = now.find(target).filter(|_| source.is_writable) else { continue };
                // `check_volume` and `check_file` cover implicit data as a whole.
                let is_implicit = source.is_implicit && mounted_at == target;
                let new = next.find(target);
                if !is_implicit && new.as_ref() != Some(&old) {
                    found.push(Replaced { service, target: target.clone(), old: VolumeName(old), new });
                }
            }
        }
        found
    }

    fn next_stack(&self) -> Stack<'a> {
        let specs = self.deploy.services.iter().map(|(name, service)| (name, &service.spec)).collect_map();
        Stack { name: &self.deploy.stack, specs, cluster: self.cluster }
    }

    /// Checks the named volumes and folders that a service keeps mounting. It must stay on their node, and the engine
    /// must still accept them.
    fn check_kept(&self, name: &ServiceName, service: &Service, verdict: &mut Verdict) {
        let Some(running) = self.cluster.in_force.get(name) else { return };
        let stack = &self.deploy.stack;
        let layout = self.next_stack().layout_of(name);
        for volume in running.spec.data(stack) {
            let is_shipped = service.spec.workload.shipments().iter().any(|shipment| shipment.source == volume.0);
            // The layout knows a bound volume by its folder, whose home may replace that of the volume.
            let bound = list_bound(running).find(|bound| VolumeName::resolve(bound.name, stack) == volume);
            let folder = bound.map(|bound| bound.folder);
            let known_as = folder.as_ref().unwrap_or(&volume.0);
            let mount = layout.0.iter().find(|(_, source)| source.name.as_ref() == Some(known_as));
            let has_home = self.cluster.homes.get(&volume).is_some_and(|home| !home.vacant);
            let Some((target, _)) = mount.filter(|_| has_home && !is_shipped) else { continue };
            let is_direct = mount_at(&service.spec, target).is_some();
            let holds_it =
                |other: VolumeName| other == volume || folder.as_ref().is_some_and(|it| is_within(it, &other.0));
            let is_tied = service.mode.is_global() || service.spec.data(stack).any(holds_it);
            let node = self.node_of(&volume);
            if is_direct && !is_tied && !self.deploy.is_switched(&volume.0) {
                verdict.obstacles.push(Obstacle::Replaces {
                    service: self.key(name),
                    target: target.clone(),
                    old: volume,
                    node,
                });
            } else if driver_at(&running.spec, target)
                .zip(driver_at(&service.spec, target))
                .is_some_and(|(a, b)| a != b)
            {
                verdict.obstacles.push(Obstacle::OtherDriver { service: self.key(name), volume });
            }
        }
    }

    /// Pairs each relative path of an added service with data of the stack that has the same last component, and that
    /// no service mounts. That data is left over if the service was removed, and is now deployed from another checkout.
    fn other_checkouts(&self) -> Vec<(String, VolumeName)> {
        let running = self.cluster.in_force.values().map(|service| &service.spec);
        let mounted_now: BTreeSet<String> = running.flat_map(binds).map(|(path, ..)| path).collect_set();
        let mounts = || self.deploy.services.values().flat_map(|service| binds(&service.spec));
        let mut pairs = Vec::new();
        for (old, home) in self.cluster.homes.iter().filter(|(old, _)| old.is_folder()) {
            let kept = self.source_of(old).unwrap_or(&old.0);
            if home.stack.as_ref() != Some(&self.deploy.stack)
                || mounted_now.contains(kept)
                || mounts().any(|(path, ..)| is_within(kept, &path) || is_within(&path, kept))
            {
                continue;
            }
            let is_new = |path: &String| {
                self.deploy.paths.get(path).is_some_and(|local| local.usage.is_beside)
                    && !mounted_now.contains(path)
                    && self.cluster.home_of(path).is_none()
                    && !self.deploy.has_changed_file(self.cluster, path)
            };
            let added = self.deploy.services.iter().filter(|(name, _)| !self.cluster.in_force.contains_key(*name));
            let added = added.flat_map(|(_, service)| binds(&service.spec));
            let mut written = added.filter(|(.., mount)| !mount.read_only).map(|(path, ..)| path);
            pairs
                .extend(written.find(|path| has_same_name(path, kept) && is_new(path)).map(|path| (path, old.clone())));
        }
        pairs
    }

    /// The path from which a changed file in use was shipped.
    fn source_of(&self, copy: &VolumeName) -> Option<&'a str> {
        self.cluster.implicit.iter().find_map(|(owner, volume)| match owner {
            DataOwner::File { source, .. } if volume == copy => Some(source.as_str()),
            DataOwner::File { .. } | DataOwner::Volume { .. } => None,
        })
    }

    /// True if a volume or path may hold data. One without a home counts only if other data replaces it, because it may
    /// be a part of the host, such as `/var/log`.
    fn has_data(&self, name: &VolumeName, is_replaced: bool) -> bool {
        let Some(home) = self.cluster.home_of(&name.0) else {
            let mut found = holders(name, self.cluster, self.survey).into_iter();
            // A volume that should have a home and has none was never used.
            let mut tied = self.cluster.in_force.values().filter(|service| !service.mode.is_global());
            let is_unused = tied.any(|service| service.spec.data(&self.deploy.stack).any(|volume| volume == *name));
            let may_be_used = !name.0.contains('/') && !is_unused;
            return is_replaced && (may_be_used || found.any(|(_, found)| found.kind == Kind::Folder));
        };
        let reported = self.survey.get(&home.node).and_then(|report| report.findings.get(name));
        !home.vacant && reported.is_none_or(|found| found.as_ref().is_some_and(Finding::has_content))
    }

    /// The note on data that `service` no longer has at its target. It may have it elsewhere, or another service may.
    fn note_of_left(&self, service: &ServiceName, volume: &VolumeName) -> Note {
        let stack = self.next_stack();
        let mut users = [service].into_iter().chain(self.deploy.services.keys());
        match users.find_map(|user| Some((user, stack.layout_of(user).find_target(&volume.0)?))) {
            Some((user, target)) => Note::StillMounted { volume: volume.clone(), service: self.key(user), target },
            None => self.note_of_unused(volume),
        }
    }

    fn note_of_unused(&self, volume: &VolumeName) -> Note {
        Note::DataUnused { volume: volume.clone(), node: self.node_of(volume) }
    }

    fn node_of(&self, volume: &VolumeName) -> Option<String> {
        self.cluster.home_of(&volume.0).map(|home| self.cluster.name(home.node))
    }

    fn key(&self, service: &ServiceName) -> ServiceKey {
        ServiceKey { stack: self.deploy.stack.clone(), service: service.clone() }
    }
}

/// Refuses to roll a service back to a specification that mounts other data in place of the data that it has now.
pub(crate) fn check_rollback(view: &View, key: &ServiceKey, earlier: Service) -> Result<(), Rejection> {
    let cluster = Cluster::of(view, Some(&key.stack));
    let mut services: BTreeMap<ServiceName, Service> =
        cluster.in_force.iter().map(|(name, service)| (name.clone(), Service::clone(service))).collect_map();
    services.insert(key.service.clone(), earlier);
    let deploy = Deploy::new(key.stack.clone(), services, BTreeMap::new(), &DeployOptions::default(), &cluster);
    let continuity = Continuity { deploy: &deploy, cluster: &cluster, survey: &Survey::new() };
    // A rollback may drop a mount that the failed version added.
    let is_swap = |replaced: &Replaced<'_>| {
        let has_old_data = cluster.homes.get(&replaced.old).is_some_and(|home| !home.vacant);
        has_old_data && replaced.new.as_ref().is_some_and(|new| *new != replaced.old.0)
    };
    match continuity.replaced_mounts().into_iter().find(is_swap) {
        Some(Replaced { service, target, old, .. }) => {
            Err(Rejection::from(&Obstacle::RollsBackData { service: continuity.key(service), target, old }))
        }
        None => Ok(()),
    }
}
