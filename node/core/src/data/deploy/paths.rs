//! Decides how to treat each mounted host path. `docs/src/design/storage.md` shows the rules as a table.

pub(super) mod bound;
mod existing;
pub(super) mod memory;
pub(super) mod portable;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Bound;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::limits::MAX_FOLDER;
use dunlin_gossip::model::{DataOwner, FileTree, VolumeName};

use super::facts::{Cluster, Survey};
use super::holders::{holders, is_missing_somewhere, is_same, refuse_old_copy, sole_holder};
use super::host_paths::{PathOwner, is_pinned, is_single};
use super::last_deploy::LastDeploy;
use super::{Deploy, Obstacle};
use crate::contract::paths::{Finding, Kind, LocalPath};
use crate::view::mounts::{binds, is_cache, is_within, list_enclosing};

/// The first bytes of an SQLite database.
pub const SQLITE: &[u8] = b"SQLite format 3\0";

/// How a mounted path is provided.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(super) enum Treatment {
    /// Each node mounts its own file or folder at the path. A node without the path refuses the replica.
    Own,
    /// Each node creates the folder if it is missing, and fills it with `seed`, the initial content. The folder has no
    /// home.
    Created { seed: Option<FileTree> },
    /// The content is shipped, and each node mounts its copy.
    Copied(FileTree),
    /// The path is a folder with a home, or lies inside one. The service runs on the node that is the home of all
    /// `folders`.
    Data { folders: BTreeSet<String>, seed: Option<(String, FileTree)> },
    /// The path gets a home: the node `home`, or else the first node that claims a replica. The service is also tied to
    /// the homes of the folders `inside` the path.
    NewData { home: Option<NodeId>, inside: BTreeSet<String>, seed: Option<FileTree> },
}

/// How the services of a deploy mount one path.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Usage {
    /// True if some service may write to the path.
    pub(super) is_written: bool,
    /// True if some service that is not global may write to the path, so the path must stay on one node.
    is_state: bool,
    /// True if some service that mounts the path has several replicas.
    has_replicas: bool,
    /// True if some service that mounts the path has constraints that the user wrote.
    is_constrained: bool,
    /// True if such a constraint names a node.
    is_pinned: bool,
    /// True if a service with one replica may write data to the path.
    has_single_writer: bool,
    /// True if a service with several replicas may write to the path.
    has_replicated_writer: bool,
}

/// The input of the path rules.
#[derive(Debug)]
pub(super) struct Rules<'a> {
    pub(super) deploy: &'a Deploy,
    pub(super) cluster: &'a Cluster,
    pub(super) survey: &'a Survey,
    pub(super) before: LastDeploy<'a>,
    usage: BTreeMap<String, Usage>,
    /// Folders that have a home, or get one.
    folders: BTreeSet<String>,
    /// The initial content of the folders that get a home in this deploy.
    new_seeds: BTreeMap<String, FileTree>,
}

impl<'a> Rules<'a> {
    pub(super) fn new(deploy: &'a Deploy, cluster: &'a Cluster, survey: &'a Survey) -> Self {
        let mut usage: BTreeMap<String, Usage> = BTreeMap::new();
        for service in deploy.services.values() {
            let paths = binds(&service.spec).map(|(path, _, mount)| (path, mount, !mount.read_only));
            let bound = bound::list_bound(service).map(|bound| (bound.folder, bound.mount, !bound.is_read_only));
            for (path, mount, is_writable) in paths.chain(bound) {
                let usage = usage.entry(path).or_default();
                usage.is_written |= is_writable;
                usage.is_state |= is_writable && !service.mode.is_global();
                usage.has_replicas |= service.mode.count().is_some_and(|count| count > 1);
                usage.has_single_writer |=
                    is_writable && is_single(service) && !is_cache(&service.spec.caches, &mount.target);
                usage.has_replicated_writer |= is_writable && !is_single(service) && !service.mode.is_global();
                usage.is_pinned |= is_pinned(service);
                usage.is_constrained |= service.spec.constraints.iter().any(|constraint| constraint.data().is_none());
            }
        }
        let before = LastDeploy::of(cluster);
        let recorded = cluster.homes.keys().filter(|volume| volume.is_folder()).map(|volume| volume.0.clone());
        let folders = recorded.chain(before.data.iter().cloned()).collect_set();
        Self { deploy, cluster, survey, before, usage, folders, new_seeds: BTreeMap::new() }
    }

    /// Returns the paths whose treatment depends on what the nodes have, so the nodes must be queried.
    pub(super) fn open_paths(&self) -> Vec<String> {
        let is_open = |path: &str| {
            let Some(local) = self.deploy.paths.get(path) else { return false };
            let usage = self.usage_of(path);
            // A path of the nodes may have become a share, or may need a home by now.
            let is_of_nodes = self.before.own.contains(path) || (self.before.created.contains(path) && usage.is_state);
            let may_change = PathOwner::of(path) != PathOwner::System || self.may_be_socket_folder(path);
            if local.usage.is_shared || (is_of_nodes && may_change) {
                return true;
            }
            if self.before.copies.contains_key(path) {
                return !self.is_content(path, usage, local) || (local.found.is_some() && local.tree.is_none());
            }
            // Only its home can tell whether a cache is a single file.
            if self.folders.contains(path) && self.is_listed_as_cache(path) {
                return true;
            }
            let is_on_nodes = self.folders.contains(path) || self.before.created.contains(path);
            (is_on_nodes && self.is_content(path, usage, local))
                || (self.in_folder_with_home(path).is_none() && self.as_before(path).is_none())
        };
        self.usage.keys().filter(|path| is_open(path) || self.is_newly_bound(path)).cloned().collect()
    }

    /// Decides the treatment of every path. A folder is decided before the paths inside it, because those paths share
    /// the folder's home if it gets one.
    pub(super) fn treat_all(mut self) -> Result<BTreeMap<String, Treatment>, Vec<Obstacle>> {
        let mut treatments = BTreeMap::new();
        let mut obstacles = Vec::new();
        for path in self.usage.clone().into_keys() {
            if self.becomes_content(&path) {
                self.folders.remove(&path);
                self.before.created.remove(&path);
            }
            match self.treat(&path) {
                Ok(treatment) => {
                    if let Treatment::NewData { seed, .. } = &treatment {
                        self.folders.insert(path.clone());
                        self.new_seeds.extend(seed.clone().map(|seed| (path.clone(), seed)));
                    }
                    treatments.insert(path, treatment);
                }
                Err(obstacle) => obstacles.push(obstacle),
            }
        }
        if obstacles.is_empty() { Ok(treatments) } else { Err(obstacles) }
    }

    /// Applies the first rule that matches.
    fn treat(&self, path: &str) -> Result<Treatment, Obstacle> {
        let local = self.deploy.paths.get(path);
        if local.is_some_and(|local| local.usage.is_shared) || self.has_foreign_home(path) {
            return Ok(Treatment::Own);
        }
        if let Some(unchanged) = self.in_folder_with_home(path) {
            return Ok(unchanged);
        }
        if let Some(bound) = self.treat_bound(path)? {
            return Ok(bound);
        }
        if let Some(memory) = self.treat_memory(path)? {
            return Ok(memory);
        }
        if let Some(portable) = self.treat_portable(path) {
            return Ok(portable);
        }
        if let Some(unchanged) = self.as_before(path) {
            let home = self.find_writing_node(path).filter(|node| self.holders(path).iter().any(|(it, _)| it == node));
            return if home.is_some() && self.needs_home(path) {
                self.new_data(path, home, None)
            } else {
                Ok(unchanged)
            };
        }

        let Some(local) = local else { return Ok(Treatment::Own) };
        let usage = self.usage_of(path);
        if self.is_state_file(path, usage, local) {
            local.found.iter().try_for_each(|found| refuse_old_copy(path, found, "this host"))?;
            self.new_data(path, Some(self.cluster.me), None)
        } else if !local.usage.is_beside && !self.is_shipped(path) && self.needs_home(path) {
            self.new_data(path, self.choose_home(path)?, None)
        } else if self.is_provided_by_nodes(path, usage, local) {
            Ok(Treatment::Own)
        } else if self.is_content(path, usage, local) {
            self.ship(path, local)
        } else {
            self.folder(path, usage, local)
        }
    }

    /// Treats a path that is, or lies in, a folder with a home.
    fn in_folder_with_home(&self, path: &str) -> Option<Treatment> {
        let mut folders: BTreeSet<String> =
            list_enclosing(path).filter(|folder| self.folders.contains(*folder)).map(ToString::to_string).collect_set();
        if folders.is_empty() {
            return None;
        }
        folders.extend(self.folders_inside(path));
        let seed_of = |folder: &str| {
            let tree = self.before.seeds.get(folder).copied().or_else(|| self.new_seeds.get(folder))?;
            Some((folder.to_string(), tree.clone()))
        };
        Some(Treatment::Data { folders, seed: list_enclosing(path).find_map(seed_of) })
    }

    /// Treats a path that the running stack mounts from each node.
    fn as_before(&self, path: &str) -> Option<Treatment> {
        if self.before.own.contains(path) {
            return Some(Treatment::Own);
        }
        let seed = self.before.seeds.get(path).map(|tree| (*tree).clone());
        self.before.created.contains(path).then_some(Treatment::Created { seed })
    }

    /// True for a relative file or read-only folder. Deploys supply its content.
    pub(super) fn is_content(&self, path: &str, usage: Usage, local: &LocalPath) -> bool {
        match kind(local) {
            Some(Kind::File) => true,
            Some(Kind::Folder) => !usage.is_written,
            // A program on the node may fill it later, as with certificates.
            Some(Kind::EmptyFolder) => {
                !usage.is_written && (self.before.copies.contains_key(path) || self.is_on_this_node(path, local))
            }
            // The Compose file was copied without the files beside it.
            None => local.usage.is_beside && self.before.copies.contains_key(path),
            Some(Kind::Special) => false,
        }
    }

    /// True if shipped content replaces a folder on the nodes. That happens when a mount becomes read-only, or when a
    /// file that was missing is provided. The folder must hold only what dunlin put there, unless the user switches.
    fn becomes_content(&self, path: &str) -> bool {
        let is_content = |local: &&LocalPath| self.is_content(path, self.usage_of(path), local);
        let Some(local) = self.deploy.paths.get(path).filter(is_content) else { return false };
        // The host's own file has a home once a container has written to it, and its services keep their revisions.
        if self.changed_file(path).is_some_and(|file| file.0 == path) {
            return true;
        }
        let can_ship = local.tree.is_some() || local.found.is_none();
        let name = VolumeName(path.to_string());
        let home = self.cluster.homes.get(&name);
        // A home that an operator has set, or another stack, wins over shipping.
        let is_of_stack = home.is_none_or(|home| home.stack.as_ref() == Some(&self.deploy.stack));
        if self.deploy.is_switched(path) || (self.before.copies.contains_key(path) && can_ship && is_of_stack) {
            return true;
        }
        let seed = self.seed_of(path);
        let is_untouched =
            |found: &Finding| found.kind == Kind::EmptyFolder || (seed.is_some() && found.digest == seed);
        let Some(home) = home else {
            let is_local = |found: &Finding| local.found.as_ref().is_some_and(|own| is_same(own, found));
            return self.holders(path).iter().all(|(_, found)| is_untouched(found) || is_local(found));
        };
        let found = self.survey.get(&home.node).and_then(|report| report.findings.get(&name)?.as_ref());
        is_of_stack && found.is_some_and(is_untouched) && can_ship
    }

    /// False for a path inside a folder with a home. It stays with that folder, however it is mounted.
    pub(super) fn can_become_content(&self, path: &str) -> bool {
        list_enclosing(path).all(|folder| folder == path || !self.folders.contains(folder))
    }

    /// The digest of the content with which an earlier deploy has filled a folder.
    pub(super) fn seed_of(&self, path: &str) -> Option<u64> {
        let recorded = self.cluster.homes.get(&VolumeName(path.to_string())).and_then(|home| home.seed);
        recorded.or_else(|| self.before.seeds.get(path).map(|tree| tree.digest()))
    }

    fn folders_inside(&self, path: &str) -> BTreeSet<String> {
        let after = self.folders.range::<str, _>((Bound::Excluded(path), Bound::Unbounded));
        after.take_while(|other| other.starts_with(path)).filter(|other| is_within(other, path)).cloned().collect_set()
    }

    /// How the services mount a path. A relative folder holds state if a folder inside it does, because a shipped copy
    /// would never show the writes to the inner one.
    pub(super) fn usage_of(&self, path: &str) -> Usage {
        let usage = self.usage.get(path).copied().unwrap_or_default();
        let after = self.usage.range::<str, _>((Bound::Excluded(path), Bound::Unbounded));
        let mut inside = after.take_while(|(other, _)| other.starts_with(path));
        let is_folder = |other: &str| self.deploy.paths.get(other).and_then(kind) != Some(Kind::File);
        let has_state = self.deploy.paths.get(path).is_some_and(|local| local.usage.is_beside)
            && inside.any(|(other, usage)| is_within(other, path) && usage.is_state && is_folder(other));
        Usage { is_written: usage.is_written || has_state, is_state: usage.is_state || has_state, ..usage }
    }

    /// True for a writable file on this node that is no configuration: it is blank, a database, or too large to ship.
    fn is_state_file(&self, path: &str, usage: Usage, local: &LocalPath) -> bool {
        let bytes = local.tree.as_ref().and_then(FileTree::as_file);
        let is_state = |bytes: &[u8]| matches!(bytes.trim_ascii(), b"" | b"{}" | b"[]") || bytes.starts_with(SQLITE);
        usage.is_state
            && kind(local) == Some(Kind::File)
            && bytes.is_none_or(is_state)
            && !self.is_shipped(path)
            && self.is_on_this_node(path, local)
    }

    /// True if an earlier deploy has shipped the path.
    fn is_shipped(&self, path: &str) -> bool {
        self.before.copies.contains_key(path) || self.changed_file(path).is_some()
    }

    /// True if the user has put the path on the nodes that need it, so that each mounts its own.
    fn is_provided_by_nodes(&self, path: &str, usage: Usage, local: &LocalPath) -> bool {
        let holders = self.holders(path);
        if self.is_shipped(path) {
            return kind(local) == Some(Kind::Special);
        }
        if holders.is_empty() && local.found.is_none() && !local.usage.may_create {
            return true;
        }
        let are_folders = holders.iter().map(|(_, found)| *found).chain(&local.found).all(Finding::is_folder);
        if !local.usage.is_beside {
            let is_missing_somewhere = is_missing_somewhere(&VolumeName(path.to_string()), self.survey);
            let is_data_of_one_node = holders.len() == 1 && are_folders && usage.is_state;
            return self.is_on_network(path) || !(is_missing_somewhere && (holders.is_empty() || is_data_of_one_node));
        }
        let is_written_folder = are_folders && usage.is_written;
        if is_written_folder {
            return self.is_everywhere(path) && (usage.has_replicas || !usage.is_state);
        }
        match &local.found {
            Some(own) if own.has_content() => {
                self.is_everywhere(path) && holders.iter().any(|(_, found)| !is_same(own, found))
            }
            Some(own) if own.kind == Kind::Special => true,
            Some(_) | None => holders.iter().any(|(_, found)| found.kind != Kind::EmptyFolder),
        }
    }

    /// Ships a file or folder. If a container has changed the file, or the path is missing here, the content of the
    /// last deploy is shipped again, so that nothing restarts.
    fn ship(&self, path: &str, local: &LocalPath) -> Result<Treatment, Obstacle> {
        let is_kept = self.changed_file(path).is_some_and(|copy| !self.deploy.is_switched(&copy.0));
        let last = self.before.copies.get(path).copied().filter(|_| is_kept || local.found.is_none());
        match last.or(local.tree.as_ref()) {
            Some(tree) => Ok(Treatment::Copied(tree.clone())),
            None => self.copied_by_hand(path, local),
        }
    }

    /// The copy of a shipped file that a container has changed.
    pub(super) fn changed_file(&self, path: &str) -> Option<&'a VolumeName> {
        self.cluster.implicit.get(&DataOwner::File { stack: self.deploy.stack.clone(), source: path.to_string() })
    }

    /// Treats content that cannot be shipped. The deploy is accepted once another node has the content, or if there is
    /// no other node.
    fn copied_by_hand(&self, path: &str, local: &LocalPath) -> Result<Treatment, Obstacle> {
        let is_here = self.is_on_this_node(path, local);
        let mut filled = self.holders(path).into_iter().filter(|(_, found)| found.kind != Kind::EmptyFolder);
        if filled.any(|(node, _)| !is_here || node != self.cluster.me || self.cluster.nodes.len() == 1) {
            return Ok(Treatment::Own);
        }
        Err(Obstacle::cannot_ship(path, is_here, self.cluster, self.survey))
    }

    /// Treats a folder that services write to, or that is empty or missing. It gets a home if it holds state.
    fn folder(&self, path: &str, usage: Usage, local: &LocalPath) -> Result<Treatment, Obstacle> {
        let is_filled = kind(local) == Some(Kind::Folder);
        let seed = local.tree.clone().filter(|_| is_filled);
        let is_too_large = is_filled && seed.is_none();
        if !usage.is_state {
            return if is_too_large { self.copied_by_hand(path, local) } else { Ok(Treatment::Created { seed }) };
        }
        let holder = sole_holder(&VolumeName(path.to_string()), self.cluster, self.survey)?;
        if self.holders(path).iter().any(|(_, found)| found.kind != Kind::EmptyFolder) {
            return self.new_data(path, holder, None);
        }
        local.found.iter().try_for_each(|found| refuse_old_copy(path, found, "this host"))?;
        if is_too_large {
            return Err(Obstacle::cannot_ship(path, false, self.cluster, self.survey));
        }
        // Prefer the node that has the empty folder, because the user may have set the folder's owner. A relative
        // folder comes with a checkout, so the user's constraints count for more.
        let is_overruled = usage.is_constrained && local.usage.is_beside;
        self.new_data(path, holder.filter(|_| !is_filled && !is_overruled), seed)
    }

    fn new_data(&self, path: &str, home: Option<NodeId>, seed: Option<FileTree>) -> Result<Treatment, Obstacle> {
        if path.len() > MAX_FOLDER {
            return Err(Obstacle::PathTooLong { path: path.to_string() });
        }
        Ok(Treatment::NewData { home, inside: self.folders_inside(path), seed })
    }

    pub(super) fn holders(&self, path: &str) -> Vec<(NodeId, &'a Finding)> {
        holders(&VolumeName(path.to_string()), self.cluster, self.survey)
    }

    /// True if several nodes answered, and each has content at a path.
    fn is_everywhere(&self, path: &str) -> bool {
        let filled = self.holders(path).iter().filter(|(_, found)| found.kind != Kind::EmptyFolder).count();
        filled > 1 && filled == self.survey.len()
    }

    /// True if the command line and the agent that handles the deploy see the same file.
    fn is_on_this_node(&self, path: &str, local: &LocalPath) -> bool {
        let is_own = |found: &Finding| local.found.as_ref().is_some_and(|own| own.identity == found.identity);
        self.holders(path).first().is_some_and(|(node, found)| *node == self.cluster.me && is_own(found))
    }
}

pub(super) fn kind(local: &LocalPath) -> Option<Kind> {
    local.found.as_ref().map(|found| found.kind)
}
