//! Decides how to treat each mounted host path. `docs/src/design/storage.md` shows the rules as a table.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::ops::Bound;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::limits::MAX_FOLDER;
use dunlin_gossip::model::{FileTree, VolumeName};

use super::facts::{Cluster, Finding, Kind, LocalPath, Survey, binds, is_within, lineage};
use super::holders::{holders, is_missing_somewhere, is_same, sole_holder};
use super::last_deploy::LastDeploy;
use super::{Deploy, Obstacle, notes};

/// The first bytes of an SQLite database.
const SQLITE: &[u8] = b"SQLite format 3\0";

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
}

/// The input of the path rules.
#[derive(Debug)]
pub(super) struct Rules<'a> {
    pub(super) deploy: &'a Deploy,
    pub(super) cluster: &'a Cluster,
    pub(super) survey: &'a Survey,
    pub(super) before: LastDeploy<'a>,
    pub(super) usage: BTreeMap<String, Usage>,
    /// Folders that have a home, or get one.
    folders: BTreeSet<String>,
}

impl<'a> Rules<'a> {
    pub(super) fn new(deploy: &'a Deploy, cluster: &'a Cluster, survey: &'a Survey) -> Self {
        let mut usage: BTreeMap<String, Usage> = BTreeMap::new();
        for service in deploy.services.values() {
            for (path, _, mount) in binds(service) {
                let usage = usage.entry(path).or_default();
                usage.is_written |= !mount.read_only;
                usage.is_state |= !mount.read_only && !service.mode.is_global();
                usage.has_replicas |= service.mode.count().is_some_and(|count| count > 1);
                usage.is_constrained |= service.spec.constraints.iter().any(|constraint| constraint.data().is_none());
            }
        }
        let before = LastDeploy::of(cluster);
        let recorded = cluster.homes.keys().filter(|volume| volume.is_folder()).map(|volume| volume.0.clone());
        let folders = recorded.chain(before.data.iter().cloned()).collect();
        Self { deploy, cluster, survey, before, usage, folders }
    }

    /// Returns the paths whose treatment depends on what the nodes have, so the nodes must be queried.
    pub(super) fn open_paths(&self) -> Vec<String> {
        let is_open = |path: &str, usage: &Usage| {
            let Some(local) = self.deploy.paths.get(path).filter(|local| !local.usage.is_shared) else { return false };
            if self.folders.contains(path) && kind(local) == Some(Kind::File) {
                return true;
            }
            if self.before.copies.contains_key(path) {
                return usage.is_written || local.tree.is_none();
            }
            self.settled(path, *usage, local).is_none()
        };
        self.usage.iter().filter(|(path, usage)| is_open(path, usage)).map(|(path, _)| path.clone()).collect()
    }

    /// Decides the treatment of every path. A folder is decided before the paths inside it, because those paths share
    /// the folder's home if it gets one.
    pub(super) fn treat_all(mut self) -> Result<BTreeMap<String, Treatment>, Vec<Obstacle>> {
        let (mut treatments, mut obstacles) = (BTreeMap::new(), Vec::new());
        for (path, usage) in self.usage.clone() {
            match self.treat(&path, usage, &treatments) {
                Ok(treatment) => {
                    if matches!(treatment, Treatment::NewData { .. }) {
                        self.folders.insert(path.clone());
                    }
                    treatments.insert(path, treatment);
                }
                Err(obstacle) => obstacles.push(obstacle),
            }
        }
        if obstacles.is_empty() { Ok(treatments) } else { Err(obstacles) }
    }

    fn treat(&self, path: &str, usage: Usage, above: &BTreeMap<String, Treatment>) -> Result<Treatment, Obstacle> {
        let unknown = LocalPath::default();
        let local = self.deploy.paths.get(path);
        if let Some(mut settled) = self.settled(path, usage, local.unwrap_or(&unknown)) {
            if let Treatment::Data { seed: seed @ None, .. } = &mut settled {
                *seed = lineage(path).find_map(|folder| match above.get(folder) {
                    Some(Treatment::NewData { seed: Some(tree), .. }) => Some((folder.to_string(), tree.clone())),
                    _ => None,
                });
            }
            return Ok(settled);
        }
        match local {
            None => Ok(Treatment::Own),
            Some(local) if local.usage.is_beside => self.beside(path, self.with_folders_inside(path, usage), local),
            Some(local) => self.absolute(path, usage, local),
        }
    }

    /// Returns the treatment if the Compose file, the records and the last deploy determine it without a query to the
    /// nodes.
    fn settled(&self, path: &str, usage: Usage, local: &LocalPath) -> Option<Treatment> {
        if local.usage.is_shared {
            return Some(Treatment::Own);
        }
        let mut folders: BTreeSet<String> =
            lineage(path).filter(|folder| self.folders.contains(*folder)).map(ToString::to_string).collect();
        if self.is_mistaken_folder(path, local) {
            folders.remove(path);
        }
        if !folders.is_empty() {
            folders.extend(self.folders_inside(path));
            let seed = |folder: &str| Some((folder.to_string(), (*self.before.seeds.get(folder)?).clone()));
            return Some(Treatment::Data { folders, seed: lineage(path).find_map(seed) });
        }
        if self.before.own.contains(path) {
            return Some(Treatment::Own);
        }
        let travels_now = kind(local) == Some(Kind::File) || (kind(local) == Some(Kind::Folder) && !usage.is_written);
        let seed = self.before.seeds.get(path).map(|tree| (*tree).clone());
        (self.before.created.contains(path) && !travels_now).then_some(Treatment::Created { seed })
    }

    /// True if this file was missing at an earlier deploy, so a folder was created in its place, and that folder is
    /// still empty.
    fn is_mistaken_folder(&self, path: &str, local: &LocalPath) -> bool {
        let name = VolumeName(path.to_string());
        let is_empty_at = |home: &NodeId| {
            let found = self.survey.get(home).and_then(|report| report.findings.get(&name)?.as_ref());
            let was_replaced = !self.survey.contains_key(home) && self.before.copies.contains_key(path);
            was_replaced || found.is_some_and(|found| found.kind == Kind::EmptyFolder)
        };
        kind(local) == Some(Kind::File) && self.cluster.homes.get(&name).is_none_or(is_empty_at)
    }

    fn folders_inside(&self, path: &str) -> BTreeSet<String> {
        let after = self.folders.range::<str, _>((Bound::Excluded(path), Bound::Unbounded));
        after.take_while(|other| other.starts_with(path)).filter(|other| is_within(other, path)).cloned().collect()
    }

    /// Marks a folder as holding state if a folder inside it holds state. A shipped copy of the outer folder would
    /// never show writes to the inner one.
    fn with_folders_inside(&self, path: &str, usage: Usage) -> Usage {
        let after = self.usage.range::<str, _>((Bound::Excluded(path), Bound::Unbounded));
        let mut inside = after.take_while(|(other, _)| other.starts_with(path));
        let is_folder = |other: &str| self.deploy.paths.get(other).and_then(kind) != Some(Kind::File);
        let has_state = inside.any(|(other, usage)| is_within(other, path) && usage.is_state && is_folder(other));
        Usage { is_written: usage.is_written || has_state, is_state: usage.is_state || has_state, ..usage }
    }

    /// Treats a path such as `/srv/media` or `/var/run/docker.sock`. It is never shipped.
    fn absolute(&self, path: &str, usage: Usage, local: &LocalPath) -> Result<Treatment, Obstacle> {
        if !is_missing_somewhere(&VolumeName(path.to_string()), self.survey) {
            return Ok(Treatment::Own);
        }
        match self.holders(path).as_slice() {
            [] => self.missing(path, usage, local),
            [(node, found)] if usage.is_state && matches!(found.kind, Kind::Folder | Kind::EmptyFolder) => {
                self.new_data(path, Some(*node), None)
            }
            _ => Ok(Treatment::Own),
        }
    }

    /// Treats a path such as `./data` or `./nginx.conf`.
    fn beside(&self, path: &str, usage: Usage, local: &LocalPath) -> Result<Treatment, Obstacle> {
        let holders = self.holders(path);
        let has_content = holders.iter().any(|(_, found)| found.kind != Kind::EmptyFolder);
        let has_no_folder = holders.iter().any(|(_, found)| matches!(found.kind, Kind::File | Kind::Special));
        match (kind(local), self.before.copies.get(path)) {
            (Some(Kind::Special), _) => Ok(Treatment::Own),
            // The Compose file was copied without the files beside it.
            (None, Some(tree)) => Ok(Treatment::Copied((*tree).clone())),
            (None, None) if holders.is_empty() => self.missing(path, usage, local),
            (None, None) if has_no_folder || !usage.is_written => Ok(Treatment::Own),
            (Some(Kind::File), _) => self.file(path, usage, local),
            (Some(Kind::EmptyFolder), None) if !usage.is_written && has_content => Ok(Treatment::Own),
            (Some(Kind::EmptyFolder | Kind::Folder), _) if !usage.is_written => self.copy(path, local),
            (None | Some(Kind::EmptyFolder | Kind::Folder), _) => self.written_folder(path, usage, local),
        }
    }

    /// Treats a path that no node has.
    fn missing(&self, path: &str, usage: Usage, local: &LocalPath) -> Result<Treatment, Obstacle> {
        match (local.usage.may_create, usage.is_state) {
            (false, _) => Ok(Treatment::Own),
            (true, false) => Ok(Treatment::Created { seed: None }),
            (true, true) => self.new_data(path, None, None),
        }
    }

    /// Ships a single file as a copy. If the file holds a program's state and is on this node, this node becomes its
    /// home instead.
    fn file(&self, path: &str, usage: Usage, local: &LocalPath) -> Result<Treatment, Obstacle> {
        let bytes = local.tree.as_ref().and_then(FileTree::as_file);
        let is_state = usage.is_state && bytes.is_none_or(|bytes| bytes.is_empty() || bytes.starts_with(SQLITE));
        if is_state && !self.before.copies.contains_key(path) && self.is_on_this_node(path, local) {
            return self.new_data(path, Some(self.cluster.me), None);
        }
        self.copy(path, local)
    }

    /// Ships content as a copy, unless every node already has the path and their contents differ from the local one.
    fn copy(&self, path: &str, local: &LocalPath) -> Result<Treatment, Obstacle> {
        let holders = self.holders(path);
        let differs = holders.iter().any(|(_, other)| local.found.as_ref().is_none_or(|own| !is_same(own, other)));
        match &local.tree {
            Some(_) if differs && self.is_everywhere(path) && !self.before.copies.contains_key(path) => {
                Ok(Treatment::Own)
            }
            Some(tree) => Ok(Treatment::Copied(tree.clone())),
            None => self.copied_by_hand(path, local),
        }
    }

    /// Treats content that cannot be shipped. The deploy is accepted once another node has the content, or if there is
    /// no other node.
    fn copied_by_hand(&self, path: &str, local: &LocalPath) -> Result<Treatment, Obstacle> {
        let is_here = self.is_on_this_node(path, local);
        let mut filled = self.holders(path).into_iter().filter(|(_, found)| found.kind != Kind::EmptyFolder);
        if filled.any(|(node, _)| !is_here || node != self.cluster.me || self.cluster.nodes.len() == 1) {
            return Ok(Treatment::Own);
        }
        Err(notes::cannot_ship(path, is_here, self.cluster, self.survey))
    }

    /// Treats a folder beside the Compose file that a service writes to, and that exists here or on a node.
    fn written_folder(&self, path: &str, usage: Usage, local: &LocalPath) -> Result<Treatment, Obstacle> {
        let is_filled = kind(local) == Some(Kind::Folder);
        if self.is_everywhere(path) && (usage.has_replicas || !usage.is_state) {
            return Ok(Treatment::Own);
        }
        if !usage.is_state {
            return match &local.tree {
                None if is_filled => self.copied_by_hand(path, local),
                tree => Ok(Treatment::Created { seed: tree.clone().filter(|_| is_filled) }),
            };
        }
        let holder = sole_holder(&VolumeName(path.to_string()), self.cluster, self.survey)?;
        if self.holders(path).iter().any(|(_, found)| found.kind != Kind::EmptyFolder) {
            return self.new_data(path, holder, None);
        }
        match &local.tree {
            Some(tree) if is_filled => self.new_data(path, None, Some(tree.clone())),
            None if is_filled => Err(notes::cannot_ship(path, false, self.cluster, self.survey)),
            // Prefer the node that has the empty folder, because the user may have set the folder's owner. The user's
            // constraints override this preference.
            Some(_) | None => self.new_data(path, holder.filter(|_| !usage.is_constrained), None),
        }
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
