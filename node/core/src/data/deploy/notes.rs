//! The notes that a deploy shows about its data and files.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{FileTree, Service, ServiceKey, ServiceName, StackName, VolumeName};

use super::facts::{Cluster, Report, Survey};
use super::host_paths::{is_pinned, list_left_behind};
use super::paths::{Rules, Treatment, kind};
use super::{FoundHome, Obstacle, SharedData};
use crate::contract::Message;
use crate::contract::paths::{Kind, LocalPath, SlowFile};
use crate::text::{listed, quoted};
use crate::view::mounts::{binds, is_cache, is_cache_folder, mount_at, shipped_files};

/// File extensions that make a missing path look like a file.
const FILE_ENDINGS: [&str; 16] =
    ["cfg", "cnf", "conf", "crt", "env", "ini", "json", "key", "pem", "sh", "sql", "toml", "txt", "xml", "yaml", "yml"];

/// A note about a deploy that is accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the line of each variant explains its fields")]
pub enum Note {
    /// A volume or folder exists on this node, which becomes its home.
    Found { volume: VolumeName, node: String },
    /// Data that was found has a file that may be too large for the pause of a copy.
    SlowToCopy(SlowFile),
    /// These nodes did not report whether they have a volume or folder that now starts empty.
    NotAsked { volume: VolumeName, nodes: Vec<String> },
    /// An operator declared a node as the home of a volume or folder, but the node does not have it.
    NotThere { volume: VolumeName, node: String },
    /// An operator moved the home of a volume or folder to a node where it is empty.
    IsEmpty { volume: VolumeName, node: String },
    /// An operator declared a node as the home of a volume or folder, but the node did not report whether it has the
    /// data.
    NotChecked { volume: VolumeName, node: String },
    /// These containers write to a volume or folder. An empty list means that its files keep changing.
    BeingWritten { volume: VolumeName, node: String, containers: Vec<String> },
    /// A path that looks like a file exists nowhere, and becomes a folder.
    FolderForFile { path: String },
    /// A path exists nowhere, and the Compose file does not allow creating it.
    Missing { path: String },
    /// A service that may move writes to a path that is separate on each node.
    EachNodesOwn { service: ServiceKey, path: String },
    /// A service stays on this node from now on, because it mounts that host's own path. `is_elsewhere` is true if the
    /// deploy was made on another machine.
    Tied { service: ServiceKey, path: String, node: String, has_data: bool, is_elsewhere: bool },
    /// A volume or folder that has counted as data lies in memory.
    NoLongerData { volume: VolumeName },
    /// A relative path is missing on the deploying host, so the content from the last deploy is kept.
    CopyKept { path: String },
    /// The content of an absolute path on this node is shipped.
    Fetched { path: String, node: String },
    /// The content of an absolute path could not be fetched, so that of the last deploy is kept.
    NotFetched { path: String },
    /// An absolute path is not shipped, although some nodes lack it or the last deploy has shipped it.
    Withheld { path: String },
    /// A service may write to shipped files, which then become data.
    MayChange { service: ServiceKey, targets: Vec<String> },
    /// A relative file or read-only folder is not shipped, because containers have changed the data at `kept`.
    ChangesKept { path: String, kept: VolumeName, node: Option<String> },
    /// `x-dunlin.cache` names a folder of the host, whose data is kept anyway.
    NoCache { service: ServiceKey, target: String },
    /// The local content of a relative path is not shipped, because the folder already holds data on another host.
    NotCopied { path: String, node: Option<String> },
    /// The local content of a relative path is not shipped, because the path lies in a folder that holds data.
    InsideData { path: String, node: Option<String> },
    /// The user switches from a changed file to the content that was shipped before, so nothing restarts by itself.
    SwitchesAtRestart { path: String, stack: StackName },
    /// The Compose file is deployed from another folder, and its services keep their existing data.
    FolderKept { written: String, kept: String, node: Option<String> },
    /// `--switch-data` names data that the services keep using.
    NotSwitched { volume: VolumeName },
    /// A service no longer has this data at its target, but the data is mounted at another one, or by another service.
    StillMounted { volume: VolumeName, service: ServiceKey, target: String },
    /// No service uses this data after the deploy.
    DataUnused { volume: VolumeName, node: Option<String> },
    /// The first deploy on found data runs the image that this node has, although the registry has another.
    ImageKept { image: String, node: String },
    /// The node with found data did not say which image it has, so the first deploy runs the registry's.
    ImageNotKept { image: String, node: String },
    /// Docker Compose still runs containers of a project with the stack's name.
    ComposeRuns(ComposeProject),
    /// Other stacks use the same data.
    Shared(SharedData),
}

impl Note {
    /// False if the note only reports what dunlin does, and the user need not act.
    pub(super) const fn is_warning(&self) -> bool {
        !matches!(
            self,
            Self::Found { .. }
                | Self::Tied { has_data: false, is_elsewhere: false, .. }
                | Self::NoLongerData { .. }
                | Self::ImageKept { .. }
                | Self::SlowToCopy(_)
                | Self::MayChange { .. }
                | Self::StillMounted { .. }
                | Self::DataUnused { .. }
                | Self::Shared(SharedData { has_several_writers: false, .. })
        )
    }
}

/// The containers that Docker Compose runs for a stack on one node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ComposeProject {
    stack: StackName,
    node: String,
    containers: Vec<String>,
}

/// Notes on how paths are treated.
pub(super) fn about_paths(
    rules: &Rules<'_>,
    treatments: &BTreeMap<String, Treatment>,
    services: &BTreeMap<ServiceName, Service>,
) -> Vec<Note> {
    let of_path = |(path, treatment): (&String, &Treatment)| {
        about_path(rules, path.clone(), treatment, rules.deploy.paths.get(path).filter(|local| !local.usage.is_shared)?)
    };
    let mut notes: Vec<Note> = treatments.iter().filter_map(of_path).collect();
    for (name, service) in services {
        let left_behind = list_left_behind(&rules.deploy.stack, service);
        let is_own_folder = |path: &String| {
            let folders = rules.holders(path).into_iter().filter(|(_, found)| found.kind != Kind::Special);
            let is_new = treatments.get(path) == Some(&Treatment::Own) && !rules.before.own.contains(path);
            let is_shared = rules.deploy.paths.get(path).is_some_and(|local| local.usage.is_shared)
                || service.spec.host_paths.get(path).is_some_and(|facts| facts.is_on_network);
            match folders.count() {
                0 => false,
                count => left_behind.contains(path) || (count > 1 && is_new && !is_shared && may_move(service)),
            }
        };
        let written = binds(&service.spec).filter(|(.., mount)| !mount.read_only).map(|(path, ..)| path);
        let service = ServiceKey { stack: rules.deploy.stack.clone(), service: name.clone() };
        notes.extend(written.filter(is_own_folder).map(|path| Note::EachNodesOwn { service: service.clone(), path }));
    }
    for (name, service) in services {
        notes.extend(about_writes(rules, name, service));
    }
    notes
}

/// Notes on the files that a service may change for the first time, and on caches that are none.
fn about_writes(rules: &Rules<'_>, name: &ServiceName, service: &Service) -> Vec<Note> {
    let key = ServiceKey { stack: rules.deploy.stack.clone(), service: name.clone() };
    let spec = &service.spec;
    let running = rules.cluster.in_force.get(name);
    let is_new = |target: &str| running.is_none_or(|running| mount_at(&running.spec, target).is_none());
    let writable = shipped_files(spec).filter(|(path, mount)| !mount.read_only && rules.changed_file(path).is_none());
    let targets: Vec<String> =
        writable.map(|(_, mount)| mount.target.clone()).filter(|target| is_new(target)).collect();
    let mut notes = Vec::new();
    if !targets.is_empty() && may_move(service) {
        notes.push(Note::MayChange { service: key.clone(), targets });
    }
    for (path, _, mount) in binds(spec).filter(|(.., mount)| !mount.read_only) {
        let is_listed = spec.caches.iter().any(|cache| is_cache(core::slice::from_ref(&mount.target), cache));
        // The key has an effect if the service can fail over with other data.
        let has_effect = is_cache_folder(spec, &path) && spec.data(&key.stack).any(|volume| volume.0 != path);
        if is_listed && !has_effect && spec.data(&key.stack).any(|volume| volume.0 == path) {
            notes.push(Note::NoCache { service: key.clone(), target: mount.target.clone() });
        }
    }
    notes
}

fn about_path(rules: &Rules<'_>, path: String, treatment: &Treatment, local: &LocalPath) -> Option<Note> {
    let name = VolumeName(path.clone());
    let was_asked = rules.survey.values().any(|report| report.findings.contains_key(&name));
    let is_nowhere = was_asked && local.found.is_none() && rules.holders(&path).is_empty();
    let looks_like_file = path.rsplit_once('.').is_some_and(|(_, ending)| FILE_ENDINGS.contains(&ending));
    let is_filled = matches!(kind(local), Some(Kind::File | Kind::Folder));
    let has_answer = rules.deploy.fetched.contains_key(&path);
    let was_fetched = !local.usage.is_beside && rules.before.copies.contains_key(path.as_str());
    let home = match treatment {
        Treatment::Own if has_answer || was_fetched => return Some(Note::Withheld { path }),
        Treatment::Copied(_) if has_answer => {
            let node = rules.cluster.name(rules.find_source(&path)?);
            return Some(Note::Fetched { path, node });
        }
        Treatment::Copied(_) if was_fetched => return Some(Note::NotFetched { path }),
        Treatment::Own => return is_nowhere.then_some(Note::Missing { path }),
        Treatment::Copied(_) if local.found.is_none() => return Some(Note::CopyKept { path }),
        Treatment::Copied(shipped) => return about_copy(rules, path, shipped, local),
        Treatment::Created { .. } | Treatment::NewData { .. } if is_nowhere => {
            return looks_like_file.then_some(Note::FolderForFile { path });
        }
        Treatment::NewData { home: None, .. } => return None,
        Treatment::Created { .. } if !rules.before.created.contains(&path) => return None,
        Treatment::Created { .. } => None,
        Treatment::NewData { home, .. } => *home,
        Treatment::Data { folders, .. } => {
            folders.iter().find_map(|folder| rules.cluster.homes.get(&VolumeName(folder.clone()))).map(|home| home.node)
        }
    };
    let is_used = match rules.seed_of(&path) {
        Some(seed) => local.tree.as_ref().map(FileTree::digest) == Some(seed),
        None => home.is_none_or(|home| home == rules.cluster.me),
    };
    if !is_filled || is_used {
        return None;
    }
    let node = home.map(|home| rules.cluster.name(home));
    if rules.is_content(&path, rules.usage_of(&path), local) && rules.can_become_content(&path) {
        Some(Note::ChangesKept { path, kept: name, node })
    } else if rules.can_become_content(&path) {
        Some(Note::NotCopied { path, node })
    } else {
        Some(Note::InsideData { path, node })
    }
}

/// The note on a shipped file whose local content does not reach the services, because they have changed their copy.
fn about_copy(rules: &Rules<'_>, path: String, shipped: &FileTree, local: &LocalPath) -> Option<Note> {
    let copy = rules.changed_file(&path)?;
    if copy.0 == path && rules.cluster.home_of(&path).is_some_and(|home| home.node == rules.cluster.me) {
        return None;
    }
    let was_shipped = rules.before.copies.get(path.as_str()).map(|tree| tree.digest()) == Some(shipped.digest());
    let is_unedited = was_shipped && local.tree.as_ref().map(FileTree::digest) == Some(shipped.digest());
    if rules.deploy.is_switched(&copy.0) {
        return is_unedited.then_some(Note::SwitchesAtRestart { path, stack: rules.deploy.stack.clone() });
    }
    let node = rules.cluster.home_of(&copy.0).map(|home| rules.cluster.name(home.node));
    (!is_unedited).then(|| Note::ChangesKept { path, kept: copy.clone(), node })
}

/// True if a service's replicas are not tied to a node, so they can move.
fn may_move(service: &Service) -> bool {
    let has_data = service.spec.constraints.iter().any(|constraint| constraint.data().is_some());
    !service.mode.is_global() && !has_data && !is_pinned(service)
}

/// Returns the notes on volumes and folders that had no home. `found` maps each to the node that has it, if any.
pub(super) fn about_found(
    found: &BTreeMap<VolumeName, Option<NodeId>>,
    cluster: &Cluster,
    survey: &Survey,
) -> Vec<Note> {
    let mut notes = Vec::new();
    for (volume, node) in found {
        if let Some(node) = *node {
            notes.push(Note::Found { volume: volume.clone(), node: cluster.name(node) });
            let finding = survey.get(&node).and_then(|report| report.findings.get(volume)?.as_ref());
            notes.extend(finding.and_then(|found| found.slow_file.clone()).map(Note::SlowToCopy));
            let containers = survey.get(&node).map(|report| writers(report, volume, false)).unwrap_or_default();
            if !containers.is_empty() {
                notes.push(Note::BeingWritten { volume: volume.clone(), node: cluster.name(node), containers });
            }
            continue;
        }
        let has_looked = |node: &NodeId| survey.get(node).is_some_and(|report| report.findings.contains_key(volume));
        let silent = cluster.nodes.iter().filter(|(node, _)| !has_looked(node));
        let nodes: Vec<String> = silent.map(|(_, name)| name.clone()).collect();
        notes.extend((!nodes.is_empty()).then(|| Note::NotAsked { volume: volume.clone(), nodes }));
    }
    notes
}

/// Returns the names of the containers that write to a volume. `of_project` selects the containers inside or outside
/// the stack's Compose project.
fn writers(report: &Report, volume: &VolumeName, of_project: bool) -> Vec<String> {
    let writing = report.containers.iter().filter(|container| container.writes.contains(volume));
    writing.filter(|container| container.is_of_project == of_project).map(|container| container.name.clone()).collect()
}

/// Reports the containers that Docker Compose still runs. A container that writes to the deploy's data is an obstacle,
/// because two databases would corrupt the shared files.
pub(super) fn about_compose(
    stack: &StackName,
    found: &[FoundHome],
    cluster: &Cluster,
    survey: &Survey,
) -> (Vec<Note>, Vec<Obstacle>) {
    let mut notes = Vec::new();
    let mut obstacles = Vec::new();
    let mut reported: Vec<Vec<String>> = Vec::new();
    let mut reports: Vec<(&NodeId, &Report)> = survey.iter().collect();
    // Nodes that share an engine report the same containers. Prefer the report of the node with the data.
    reports.sort_by_key(|(node, _)| (!found.iter().any(|home| home.node == **node), **node != cluster.me));
    for (node, report) in reports {
        let running = report.containers.iter().filter(|container| container.is_of_project);
        let containers: Vec<String> = running.map(|container| container.name.clone()).collect();
        if containers.is_empty() {
            continue;
        }
        let project =
            ComposeProject { stack: stack.clone(), node: cluster.name(*node), containers: containers.clone() };
        let recorded = cluster.homes.iter().map(|(volume, home)| (volume, &home.node));
        let homes = found.iter().map(|home| (&home.volume, &home.node)).chain(recorded);
        let mut here = homes.filter(|(_, home)| *home == node).map(|(volume, _)| volume);
        match here.find(|volume| !writers(report, volume, true).is_empty()) {
            Some(volume) => obstacles.push(Obstacle::ComposeWrites { volume: volume.clone(), project }),
            None if reported.contains(&containers) => {}
            None => notes.push(Note::ComposeRuns(project)),
        }
        reported.push(containers);
    }
    (notes, obstacles)
}

/// Checks a node's report when an operator declares it the home of a volume or folder. Returns a warning, if any.
/// With `needs_data`, an empty one gets a warning too.
#[must_use]
pub fn check_home(volume: &VolumeName, node: String, needs_data: bool, report: Option<&Report>) -> Option<Note> {
    let volume = volume.clone();
    let Some((report, found)) = report.and_then(|report| Some((report, report.findings.get(&volume)?))) else {
        return Some(Note::NotChecked { volume, node });
    };
    let Some(found) = found else { return Some(Note::NotThere { volume, node }) };
    let containers = writers(report, &volume, false);
    if found.is_changing || !containers.is_empty() {
        return Some(Note::BeingWritten { volume, node, containers });
    }
    (needs_data && found.kind == Kind::EmptyFolder).then_some(Note::IsEmpty { volume, node })
}

/// Names the node that has some data, or says that each node has its own.
pub(super) fn place(node: &Option<String>) -> &str {
    node.as_deref().unwrap_or("the nodes")
}

impl ComposeProject {
    pub(super) fn message(&self) -> Message {
        let Self { stack, node, containers } = self;
        Message {
            error: format!("Docker Compose still runs {} on {node}", listed(containers.clone())),
            remedy: format!(
                "`dunlin move-in` there keeps all its volumes; `docker compose -p {stack} down` drops anonymous ones"
            ),
        }
    }
}

impl fmt::Display for ComposeProject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message().fmt(f)
    }
}

fn write_not_asked(f: &mut fmt::Formatter<'_>, volume: &VolumeName, nodes: &[String]) -> fmt::Result {
    write!(
        f,
        "{} starts empty, and {} did not answer; if its data is there: `dunlin volume home {} NODE`",
        volume.describe(),
        listed(nodes.to_vec()),
        quoted(&volume.0)
    )
}

fn write_being_written(f: &mut fmt::Formatter<'_>, volume: &VolumeName, node: &str, writers: &[String]) -> fmt::Result {
    let by = if writers.is_empty() { String::new() } else { format!(" by {}", listed(writers.to_vec())) };
    write!(f, "{} is being written to on {node}{by}; stop the writes before its services start", volume.describe())
}

fn write_tied(f: &mut fmt::Formatter<'_>, service: &ServiceKey, path: &str, node: &str, has_data: bool) -> fmt::Result {
    let effect = if has_data { ", so its data cannot move or fail over" } else { "" };
    write!(
        f,
        "{service} mounts the {path} of {node} and stays there{effect}; a constraint on node.hostname chooses another \
         host, and `x-dunlin: {{shared: true}}` on the mount allows any"
    )
}

fn write_not_copied(f: &mut fmt::Formatter<'_>, path: &str, node: &str) -> fmt::Result {
    write!(
        f,
        "{path} is data on {node} and is not copied from here; `dunlin volume move` brings it here. If it holds no \
         data, mount it :ro to have deploys replace it, with `--switch-data {}` if it has changed there",
        quoted(path)
    )
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Found { volume, node } => write!(f, "{} is on {node}, so its services run there", volume.describe()),
            Self::NotAsked { volume, nodes } => write_not_asked(f, volume, nodes),
            Self::NotThere { volume, node } => {
                write!(f, "{node} has no {}; its services wait until it is there", volume.describe())
            }
            Self::NotChecked { volume, node } => {
                write!(f, "{node} did not report whether it has {}", volume.describe())
            }
            Self::BeingWritten { volume, node, containers } => write_being_written(f, volume, node, containers),
            Self::SlowToCopy(SlowFile { path, file_system }) => write!(
                f,
                "{path:?} on {file_system} may be too large to copy while it changes; backups then need \
                 x-dunlin.copy_pause"
            ),
            Self::FolderForFile { path } => {
                write!(f, "{path} does not exist and becomes a folder; if a file is meant, create it and deploy again")
            }
            Self::Missing { path } => {
                write!(f, "no node has {path}, so nothing starts with it; create it, or set bind.create_host_path")
            }
            Self::EachNodesOwn { service, path } => write!(
                f,
                "{service} writes to {path}, which is separate on each node; to keep it on one, run \
                 `dunlin volume home {} NODE` and deploy again",
                quoted(path)
            ),
            Self::CopyKept { path } => write!(f, "{path} does not exist here, so the content of the last deploy stays"),
            Self::Fetched { path, node } => write!(
                f,
                "{path} is copied from {node}, with each change; to mount each host's own, give the mount \
                 `x-dunlin: {{shared: true}}`"
            ),
            Self::NotFetched { path } => write!(f, "no host has sent {path}, so the content of the last deploy stays"),
            Self::Withheld { path } => {
                write!(f, "{path} is not copied, so only hosts with it can run its services; a relative path is copied")
            }
            Self::MayChange { service, targets } => write!(
                f,
                "if {service} changes {}, it keeps the change and then runs only on that host; `:ro` prevents that",
                listed(targets.clone())
            ),
            Self::ChangesKept { path, kept, node } => write!(
                f,
                "{path} has other content on {}, which is kept; to use yours: `--switch-data {}`",
                place(node),
                quoted(&kept.0)
            ),
            Self::NoCache { service, target } => {
                write!(f, "{service} keeps its data in {target} although it is a cache; mount it as '- {target}'")
            }
            Self::NotCopied { path, node } => write_not_copied(f, path, place(node)),
            Self::Tied { service, path, node, has_data, .. } => write_tied(f, service, path, node, *has_data),
            Self::NoLongerData { volume } => {
                write!(f, "{} lies in memory, so it gets no more copies and may start empty", volume.describe())
            }
            Self::InsideData { path, node } => {
                write!(f, "{path} lies in a folder with data on {}, and is not copied from here", place(node))
            }
            Self::SwitchesAtRestart { path, stack } => {
                write!(f, "running containers keep the changed {path} until `dunlin restart {stack}`")
            }
            Self::FolderKept { written, kept, node } => write!(
                f,
                "the stack keeps its data in {kept} on {}, not in {written}; to change that: `--switch-data {}`",
                place(node),
                quoted(kept)
            ),
            Self::NotSwitched { volume } => {
                write!(f, "--switch-data has no effect: the file still mounts {}", volume.describe())
            }
            Self::IsEmpty { volume, node } => {
                write!(f, "{} is empty on {node}; its services wait until it is restored", volume.describe())
            }
            Self::StillMounted { volume, service, target } => {
                write!(f, "{service} has {} in {target}, with its data", volume.describe())
            }
            Self::DataUnused { volume, node } => {
                write!(f, "{} is no longer used, and stays on {}", volume.describe(), place(node))
            }
            Self::ImageKept { image, node } => write!(
                f,
                "the data on {node} keeps that host's {image}, not the registry's; `--pull always` updates it"
            ),
            Self::ImageNotKept { image, node } => {
                write!(f, "{node} did not say which image {image} it has, so the registry's may migrate the data there")
            }
            Self::ComposeRuns(project) => project.fmt(f),
            Self::Shared(data) => data.fmt(f),
        }
    }
}
