//! Decides which originals a stack has after a deploy.
//!
//! The last deploy counts. Content that it has read on a node follows that file. Other content ends the following only
//! if it differs from the deployed one, so a deploy of an unchanged export or checkout changes nothing.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::limits::{MAX_FOLDER, MAX_SPEC};
use dunlin_gossip::model::{
    DataOwner, Original, OriginalUse, Purpose, Service, ServiceKey, ServiceName, ServiceSpec, StackName, VolumeName,
};
use dunlin_gossip::wire::codec;

use crate::revisions::without_restarts;
use crate::text::{listed, node_name};
use crate::view::View;
use crate::view::originals::{is_followed_by, is_written_by};

/// How many deployed contents of a config or secret still follow their file after a rollback. A guess.
const MAX_DEPLOYED: usize = 8;

/// The effect of a deploy on a stack's originals.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct OriginalsPlan {
    /// The stack's originals after the deploy.
    pub originals: Vec<Original>,
    /// The services that keep their revision, although a running container has to mount another file.
    pub restarts: BTreeSet<ServiceKey>,
    /// Notes for the user who deploys.
    pub notes: Vec<String>,
}

/// A deploy whose services have their shipments.
#[derive(Clone, Copy, Debug)]
pub struct Planner<'a> {
    /// The cluster before the deploy.
    pub view: &'a View,
    /// The stack's name.
    pub stack: &'a StackName,
    /// All its services after the deploy.
    pub services: &'a BTreeMap<ServiceName, Service>,
    /// The paths whose services may get other content.
    pub switch_data: &'a BTreeSet<VolumeName>,
}

impl<'a> Planner<'a> {
    /// Plans the originals. `found` are the files on nodes that the deploy has read, with no hashes yet.
    #[must_use]
    pub fn plan(self, found: Vec<Original>) -> OriginalsPlan {
        let before = self.list_present();
        let mut originals: Vec<Original> = found.into_iter().filter_map(|it| self.accept(it, &before)).collect();
        for old in &before {
            if find_same_use(&originals, old).is_none() && self.keeps(old) {
                originals.push(old.clone());
            }
        }
        originals.sort_by(|a, b| name_use(a).cmp(&name_use(b)));

        // The list is part of one record.
        let mut room = MAX_SPEC;
        let lacks_room = |original: &mut Original| {
            let left = room.checked_sub(codec::encode(original).len()).filter(|_| original.path.len() <= MAX_FOLDER);
            room = left.unwrap_or(room);
            left.is_none()
        };
        let left_out: Vec<Original> = originals.extract_if(.., lacks_room).collect();

        let restarts = self.list_restarts(&before, &originals);
        let mut notes = self.describe(&before, &originals);
        notes.extend(left_out.first().map(|it| format!("edits of {} arrive only with a deploy: no room", it.path)));
        notes.extend(restarts.iter().map(|key| format!("{key} restarts, because its mounted file has another source")));
        OriginalsPlan { originals, restarts, notes }
    }

    /// The originals that some deployed service follows.
    fn list_present(self) -> Vec<Original> {
        let recorded = self.view.originals_of_stack(self.stack).iter();
        recorded.filter(|it| self.list_deployed().any(|(key, spec)| is_followed_by(it, key, spec))).cloned().collect()
    }

    fn list_deployed(self) -> impl Iterator<Item = (&'a ServiceKey, &'a ServiceSpec)> {
        self.view.services_of(self.stack).map(|(key, current)| (key, &current.service.spec))
    }

    fn key(self, service: &ServiceName) -> ServiceKey {
        ServiceKey { stack: self.stack.clone(), service: service.clone() }
    }

    fn is_followed(self, original: &Original) -> bool {
        self.services.iter().any(|(name, service)| is_followed_by(original, &self.key(name), &service.spec))
    }

    /// The path of a shipped file that a container has changed, unless the user gives that change up.
    fn find_changed(self, source: &str) -> Option<&'a VolumeName> {
        let owner = DataOwner::File { stack: self.stack.clone(), source: source.into() };
        self.view.current_data(&owner).map(|(file, _)| file).filter(|file| !self.switch_data.contains(file))
    }

    /// Completes a file that the deploy has read. None if the services get their content elsewhere.
    fn accept(self, mut found: Original, before: &[Original]) -> Option<Original> {
        let earlier = find_same_use(before, &found).filter(|old| old.node == found.node && old.path == found.path);
        match &mut found.usage {
            OriginalUse::Mount { source, .. } => {
                let is_here = |file: &VolumeName| {
                    file.0 == found.path && self.view.volumes().get(file).is_some_and(|home| home.node == found.node)
                };
                if self.find_changed(source).is_some_and(|file| !is_here(file)) {
                    return None;
                }
            }
            OriginalUse::Declared { service, target, deployed } => {
                let file = self.services.get(service)?.spec.workload.files().find(|file| file.target == *target)?;
                let hash = hash64(&file.content.0);
                if let Some(OriginalUse::Declared { deployed: hashes, .. }) = earlier.map(|old| &old.usage) {
                    deployed.extend(hashes.iter().filter(|other| **other != hash));
                }
                deployed.push(hash);
                if deployed.len() > MAX_DEPLOYED {
                    deployed.remove(0);
                }
            }
        }
        self.is_followed(&found).then_some(found)
    }

    /// True if an original stays, although the deploy has not read it.
    fn keeps(self, old: &Original) -> bool {
        if !self.is_followed(old) || self.switch_data.contains(&VolumeName(old.path.clone())) {
            return false;
        }
        let before: BTreeSet<u64> = self.list_deployed().filter_map(|(key, spec)| digest(old, key, spec)).collect();
        let mut after = self.services.iter().filter_map(|(name, service)| digest(old, &self.key(name), &service.spec));
        after.all(|digest| before.contains(&digest))
    }

    /// Finds the unchanged services with a container that mounts a former original, or writes to a copy of a new one.
    fn list_restarts(self, before: &[Original], after: &[Original]) -> BTreeSet<ServiceKey> {
        let mut restarts = BTreeSet::new();
        for (key, spec) in self.list_deployed() {
            let Some(next) = self.services.get(&key.service).filter(|next| next.mode.job().is_none()) else { continue };
            let runs_on = |node| self.view.of_service(key).any(|(other, _, it)| other == node && it.phase.is_live());
            let needs_restart = |original: &Original, others: &[Original], is_new: bool| {
                let OriginalUse::Mount { source, .. } = &original.usage else { return false };
                is_followed_by(original, key, spec)
                    && !has_same_file(others, original)
                    && runs_on(original.node)
                    && self.find_changed(source).is_none()
                    && (!is_new || is_written_by(original, spec))
            };
            let is_affected = before.iter().any(|old| needs_restart(old, after, false))
                || after.iter().any(|new| needs_restart(new, before, true));
            if is_affected && without_restarts(spec) == without_restarts(&next.spec) {
                restarts.insert(key.clone());
            }
        }
        restarts
    }

    /// Names the files that a running stack begins or ceases to follow.
    fn describe(self, before: &[Original], after: &[Original]) -> Vec<String> {
        let name = |original: &Original| format!("{} on {}", original.path, node_name(self.view, original.node));
        let was_shipped = |new: &Original| self.list_deployed().any(|(key, spec)| digest(new, key, spec).is_some());
        let is_shipped = |old: &Original| {
            self.services.iter().any(|(name, service)| digest(old, &self.key(name), &service.spec).is_some())
        };
        let begun = after.iter().filter(|new| !has_same_file(before, new) && was_shipped(new));
        let ended = before.iter().filter(|old| find_same_use(after, old).is_none() && is_shipped(old));

        let mut notes = Vec::new();
        for (files, verb) in [(begun.map(name).collect(), "now reach"), (ended.map(name).collect(), "no longer reach")]
        {
            let files: BTreeSet<String> = files;
            if !files.is_empty() {
                notes.push(format!("edits of {} {verb} the running containers", listed(files.into_iter().collect())));
            }
        }
        notes
    }
}

/// Identifies the content of a stack that follows an original.
fn name_use(original: &Original) -> (Option<&ServiceName>, &str) {
    match &original.usage {
        OriginalUse::Mount { source, .. } => (None, source),
        OriginalUse::Declared { service, target, .. } => (Some(service), target),
    }
}

fn find_same_use<'a>(originals: &'a [Original], wanted: &Original) -> Option<&'a Original> {
    originals.iter().find(|other| name_use(other) == name_use(wanted))
}

/// True if one of the originals supplies the same content as `wanted`, from the same file.
fn has_same_file(originals: &[Original], wanted: &Original) -> bool {
    find_same_use(originals, wanted).is_some_and(|other| other.node == wanted.node && other.path == wanted.path)
}

/// The digest of the content that a specification has where an original is used.
fn digest(original: &Original, key: &ServiceKey, spec: &ServiceSpec) -> Option<u64> {
    match &original.usage {
        OriginalUse::Mount { source, .. } => {
            let mut copies = spec.workload.shipments().iter().filter(|shipment| shipment.purpose == Purpose::Copy);
            Some(copies.find(|shipment| shipment.source == *source)?.tree.digest())
        }
        OriginalUse::Declared { service, target, .. } => {
            let file = spec.workload.files().find(|file| file.target == *target && key.service == *service)?;
            Some(hash64(&file.content.0))
        }
    }
}
