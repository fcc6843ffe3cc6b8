//! Pairs an SQLite database that is mounted as a single file with the volume that has its journal.
//!
//! That volume is [implicit data](super::implicit). Its owner is a file with a source that no shipped file can have:
//! a path below the database.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{DataOwner, Home, Mount, ServiceKey, ServiceSpec, VolumeName};

use super::View;
use super::headers::{header_of, live_headers};
use super::mounts::{binds, is_listed_cache, is_within, list_enclosing, normalize, shipped_files};
use crate::contract::{PathRole, WrittenPath};

/// The endings that SQLite adds to the name of a database for its journal. It rebuilds `-shm` from the first.
pub const JOURNAL_ENDINGS: [&str; 2] = ["-wal", "-journal"];
const SOURCE_ENDING: &str = "/-journal";

/// The owner of the journal of a file, or the owner of the file of a journal. None for an unnamed volume.
#[must_use]
pub fn find_partner(owner: &DataOwner) -> Option<DataOwner> {
    let DataOwner::File { stack, source } = owner else { return None };
    let source = find_database(owner).map_or_else(|| format!("{source}{SOURCE_ENDING}"), String::from);
    Some(DataOwner::File { stack: stack.clone(), source })
}

/// The source of the database, if this is the owner of a journal.
#[must_use]
pub fn find_database(owner: &DataOwner) -> Option<&str> {
    let DataOwner::File { source, .. } = owner else { return None };
    source.strip_suffix(SOURCE_ENDING)
}

/// The part of a volume's name that says whose journal it has. A point or a backup has no records that would tell.
#[must_use]
pub fn tag_journal(file: &str) -> String {
    format!("_journal_{:012x}_", hash64(normalize(file).as_bytes()) >> 16)
}

/// True if a volume has the journal of the file with this path on its home.
#[must_use]
pub fn is_journal_of(volume: &VolumeName, file: &VolumeName) -> bool {
    !volume.is_folder() && file.is_folder() && volume.0.contains(&tag_journal(&file.0))
}

/// Each writable host path that is mounted into a folder of the container's own, and is no listed cache.
pub(crate) fn list_lone_mounts(spec: &ServiceSpec) -> impl Iterator<Item = (String, &Mount)> {
    let written = binds(spec).filter(|(.., mount)| !mount.read_only && !is_listed_cache(&spec.caches, &mount.target));
    written.map(|(path, _, mount)| (path, mount)).filter(|(_, mount)| {
        let target = normalize(&mount.target);
        let mut others = spec.workload.mounts().iter().map(|other| normalize(&other.target));
        !others.any(|other| other != target && is_within(&target, &other))
    })
}

impl View {
    /// The data that has the database, if this is the owner of a journal.
    pub(crate) fn locate_database(&self, owner: &DataOwner) -> Option<(&VolumeName, &Home)> {
        let mut names = list_enclosing(find_database(owner)?);
        let shipped = self.current_data(&find_partner(owner)?);
        shipped.or_else(|| names.find_map(|path| self.volumes.get_key_value(&VolumeName(path.into()))))
    }

    /// True if one root has a database and the other its journal, so that neither may go back in time alone.
    #[must_use]
    pub fn are_paired(&self, one: &VolumeName, other: &VolumeName) -> bool {
        let is_in = |journal: &VolumeName, root: &VolumeName| {
            let implicit = self.volumes.get(journal).and_then(|home| home.implicit.as_ref());
            let database = implicit.and_then(|implicit| self.locate_database(&implicit.owner));
            is_journal_of(journal, root) || database.is_some_and(|(database, _)| is_within(&database.0, &root.0))
        };
        is_in(one, other) || is_in(other, one)
    }

    /// The paths in a root that services mount into a folder of the container's own, each with those services. Only the
    /// home knows which of them are databases.
    #[must_use]
    pub fn list_lone_paths(&self, root: &VolumeName) -> BTreeMap<String, BTreeSet<ServiceKey>> {
        let mut paths: BTreeMap<String, BTreeSet<ServiceKey>> = BTreeMap::new();
        if !root.is_folder() {
            return paths;
        }

        for (key, current) in self.services() {
            let spec = &current.service.spec;
            for (source, _) in list_lone_mounts(spec) {
                let shipped = self.current_data(&DataOwner::File { stack: key.stack.clone(), source: source.clone() });
                let path = shipped.map_or(source, |(copy, _)| copy.0.clone());
                if is_within(&path, &root.0) && self.ties(key, spec).iter().any(|name| is_within(&path, &name.0)) {
                    paths.entry(path).or_default().insert(key.clone());
                }
            }
        }
        paths
    }

    /// True if an agent may restart a service to give its journal a volume. The restart must not run a job again,
    /// disturb a rollout, or leave the journal to a node of another version, which may not know such volumes.
    #[must_use]
    pub fn may_restart_for_journal(&self, key: &ServiceKey) -> bool {
        let (Some(current), Some(own)) = (self.services().get(key), header_of(self, self.me())) else { return false };
        let mut replicas = self.of_service(key).filter(|(.., alloc)| alloc.phase.is_live()).peekable();
        let is_settled =
            replicas.peek().is_some() && replicas.all(|(.., alloc)| alloc.ready && alloc.revision == current.revision);
        let is_paused = self.rollout(key).is_some_and(|(_, rollout)| rollout.paused);

        current.service.mode.job().is_none()
            && is_settled
            && !is_paused
            && !self.is_rolled_back(key)
            && live_headers(self).all(|(_, header)| header.version == own.version)
    }

    /// The lone mounts of a service, by their targets. Only the driver knows which of them are databases.
    pub(crate) fn list_written_paths(&self, key: &ServiceKey, spec: &ServiceSpec) -> BTreeMap<String, WrittenPath> {
        let mut paths = BTreeMap::new();
        for (source, mount) in list_lone_mounts(spec) {
            let owner = DataOwner::File { stack: key.stack.clone(), source: source.clone() };
            let has_home = spec.data(&key.stack).any(|name| is_within(&source, &name.0));
            let role = if has_home || self.tie_of(key, spec, &owner).is_some() {
                PathRole::Data
            } else if shipped_files(spec).any(|(path, _)| path == source) {
                PathRole::Shipped
            } else {
                PathRole::OfHost
            };
            paths.insert(normalize(&mount.target), WrittenPath { source, role });
        }
        paths
    }
}
