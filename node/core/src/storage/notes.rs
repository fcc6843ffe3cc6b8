//! The notes that a deploy shows about its data and files, and the reasons for refusing a deploy.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::limits::{MAX_FOLDER, MAX_SPEC};
use dunlin_gossip::model::{ConstraintOp, FileTree, Service, ServiceKey, ServiceName, StackName, VolumeName};

use super::FoundHome;
use super::facts::{Cluster, Kind, LocalPath, Report, Survey, binds, copy_name};
use super::paths::{Rules, Treatment, kind};
use crate::contract::{Message, Problem, VolumeProblem};
use crate::images::stored::MAX_STORED_FILES;
use crate::text::listed;

/// File extensions that make a missing path look like a file.
const FILE_ENDINGS: [&str; 16] =
    ["cfg", "cnf", "conf", "crt", "env", "ini", "json", "key", "pem", "sh", "sql", "toml", "txt", "xml", "yaml", "yml"];

/// A note about a deploy that is accepted.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the line of each variant explains its fields")]
pub enum Note {
    /// A volume or folder exists on this node, which becomes its home.
    Found { volume: VolumeName, node: String },
    /// These nodes did not report whether they have a volume or folder that now starts empty.
    NotAsked { volume: VolumeName, nodes: Vec<String> },
    /// An operator declared a node as the home of a volume or folder, but the node does not have it.
    NotThere { volume: VolumeName, node: String },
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
    /// A relative path is missing on the deploying host, so the content from the last deploy is kept.
    CopyKept { path: String },
    /// A container has changed its copy of a file, which the deploy does not replace.
    CopyChanged { service: ServiceKey, path: String, node: String, copy: String },
    /// The local content of a relative path is not shipped, because the folder already holds data on another host.
    NotCopied { path: String, node: Option<String> },
    /// The Compose file is deployed from another folder, and its services keep their existing data.
    FolderKept { written: String, kept: String, node: String },
    /// A service mounts another path in place of the one that holds its data.
    FolderLeft { written: String, left: String, node: String },
    /// Docker Compose still runs containers of a project with the stack's name.
    ComposeRuns(ComposeProject),
}

/// Why a deploy is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the line of each variant explains its fields")]
pub enum Obstacle {
    /// Several nodes have different data of this name.
    SeveralHolders { volume: VolumeName, nodes: Vec<String> },
    /// A path is too large to ship, or unreadable. The message suggests copying it to the node `target`, or making the
    /// node `here` its home.
    CannotTravel { path: String, target: String, here: Option<String> },
    /// A folder's path is too long for the key of its record.
    PathTooLong { path: String },
    /// Containers of Docker Compose still write to data that the deploy would mount.
    ComposeWrites { volume: VolumeName, project: ComposeProject },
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
    for (name, service) in services.iter().filter(|(_, service)| may_move(service)) {
        let is_own_folder = |path: &String| {
            let folders = rules.holders(path).into_iter().filter(|(_, found)| found.kind != Kind::Special);
            treatments.get(path) == Some(&Treatment::Own) && folders.count() > 1
        };
        let written = binds(service).filter(|(.., mount)| !mount.read_only).map(|(path, ..)| path);
        let service = ServiceKey { stack: rules.deploy.stack.clone(), service: name.clone() };
        notes.extend(written.filter(is_own_folder).map(|path| Note::EachNodesOwn { service: service.clone(), path }));
    }
    notes
}

fn about_path(rules: &Rules<'_>, path: String, treatment: &Treatment, local: &LocalPath) -> Option<Note> {
    let name = VolumeName(path.clone());
    let was_asked = rules.survey.values().any(|report| report.findings.contains_key(&name));
    let is_nowhere = was_asked && local.found.is_none() && rules.holders(&path).is_empty();
    let looks_like_file = path.rsplit_once('.').is_some_and(|(_, ending)| FILE_ENDINGS.contains(&ending));
    let is_filled = matches!(kind(local), Some(Kind::File | Kind::Folder));
    let home = match treatment {
        Treatment::Own => return is_nowhere.then_some(Note::Missing { path }),
        Treatment::Copied(_) => return local.found.is_none().then_some(Note::CopyKept { path }),
        Treatment::Created { .. } | Treatment::NewData { .. } if is_nowhere => {
            return looks_like_file.then_some(Note::FolderForFile { path });
        }
        Treatment::Created { seed: None } | Treatment::NewData { home: None, .. } => return None,
        Treatment::Created { seed: Some(_) } => None,
        Treatment::NewData { home, .. } => *home,
        Treatment::Data { folders, .. } => {
            folders.iter().find_map(|folder| rules.cluster.homes.get(&VolumeName(folder.clone())).copied())
        }
    };
    let is_used = match rules.before.seeds.get(path.as_str()) {
        Some(seed) => local.tree.as_ref().map(FileTree::digest) == Some(seed.digest()),
        None => home.is_none_or(|home| home == rules.cluster.me),
    };
    (is_filled && !is_used).then(|| Note::NotCopied { path, node: home.map(|home| rules.cluster.name(home)) })
}

/// True if a service's replicas are not tied to a node, so they can move.
fn may_move(service: &Service) -> bool {
    let mut constraints = service.spec.constraints.iter();
    let is_tied = constraints.any(|constraint| {
        let names_node = matches!(constraint.attribute.as_str(), "node.id" | "node.hostname");
        (names_node && constraint.op == ConstraintOp::Equal) || constraint.data().is_some()
    });
    !service.mode.is_global() && !is_tied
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

/// Notes on copies that containers have changed and that the services still mount.
pub(super) fn about_copies(
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    cluster: &Cluster,
    survey: &Survey,
) -> Vec<Note> {
    let mut notes = Vec::new();
    for (node, copy) in survey.iter().flat_map(|(node, report)| report.changed.iter().map(move |copy| (node, copy))) {
        let mut mounts = services.get(&copy.service).into_iter().flat_map(binds);
        let mount = mounts.find(|(.., mount)| !mount.read_only && copy.path.ends_with(&copy_name(&mount.target)));
        let Some((path, ..)) = mount else { continue };
        let service = ServiceKey { stack: stack.clone(), service: copy.service.clone() };
        notes.push(Note::CopyChanged { service, path, node: cluster.name(*node), copy: copy.path.clone() });
    }
    notes
}

/// Reports the containers that Docker Compose still runs. A container that writes to the deploy's data is an obstacle,
/// because two databases would corrupt the shared files.
pub(super) fn about_compose(
    stack: &StackName,
    found: &[FoundHome],
    cluster: &Cluster,
    survey: &Survey,
) -> (Vec<Note>, Vec<Obstacle>) {
    let (mut notes, mut obstacles) = (Vec::new(), Vec::new());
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
        let homes = found.iter().map(|home| (&home.volume, &home.node)).chain(&cluster.homes);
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

/// The obstacle for a path that cannot be shipped. `is_here` is true if the deploying node has it.
pub(super) fn cannot_ship(path: &str, is_here: bool, cluster: &Cluster, survey: &Survey) -> Obstacle {
    let target = survey.keys().find(|node| !is_here || **node != cluster.me);
    let target = target.map_or_else(|| "NODE".to_string(), |node| cluster.name(*node));
    Obstacle::CannotTravel { path: path.to_string(), target, here: is_here.then(|| cluster.name(cluster.me)) }
}

/// Checks a node's report when an operator declares it the home of a volume or folder. Returns a warning, if any.
#[must_use]
pub fn check_home(volume: &VolumeName, node: String, report: Option<&Report>) -> Option<Note> {
    let volume = volume.clone();
    let Some((report, found)) = report.and_then(|report| Some((report, report.findings.get(&volume)?))) else {
        return Some(Note::NotChecked { volume, node });
    };
    let Some(found) = found else { return Some(Note::NotThere { volume, node }) };
    let containers = writers(report, &volume, false);
    (found.is_changing || !containers.is_empty()).then_some(Note::BeingWritten { volume, node, containers })
}

/// Quotes a word for a shell, if necessary.
fn quoted(word: &str) -> String {
    let is_plain = word.bytes().all(|b| b.is_ascii_alphanumeric() || b"/._-".contains(&b));
    if is_plain { word.to_string() } else { format!("'{}'", word.replace('\'', r"'\''")) }
}

impl ComposeProject {
    fn message(&self) -> Message {
        let Self { stack, node, containers } = self;
        Message {
            error: format!("Docker Compose still runs {} on {node}", listed(containers.clone())),
            remedy: format!("stop it on that node: `docker compose -p {stack} down`"),
        }
    }
}

impl fmt::Display for ComposeProject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message().fmt(f)
    }
}

impl fmt::Display for Note {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Found { volume, node } => write!(f, "{} is on {node}, so its services run there", volume.describe()),
            Self::NotAsked { volume, nodes } => write!(
                f,
                "{} starts empty, and {} did not answer; if its data is there: `dunlin volume home {} NODE`",
                volume.describe(),
                listed(nodes.clone()),
                quoted(&volume.0)
            ),
            Self::NotThere { volume, node } => {
                write!(f, "{node} has no {}; its services wait until it is there", volume.describe())
            }
            Self::NotChecked { volume, node } => {
                write!(f, "{node} did not report whether it has {}", volume.describe())
            }
            Self::BeingWritten { volume, node, containers } => {
                let by =
                    if containers.is_empty() { String::new() } else { format!(" by {}", listed(containers.clone())) };
                write!(
                    f,
                    "{} is being written to on {node}{by}; stop the writes before its services start",
                    volume.describe()
                )
            }
            Self::FolderForFile { path } => {
                write!(f, "{path} does not exist and becomes a folder; if a file is meant, create it and deploy again")
            }
            Self::Missing { path } => {
                write!(f, "no node has {path}, so nothing starts with it; create it, or set bind.create_host_path")
            }
            Self::EachNodesOwn { service, path } => write!(
                f,
                "{service} writes to {path}, which is separate on each node; to keep it on one: `dunlin volume home {} NODE`",
                quoted(path)
            ),
            Self::CopyKept { path } => write!(f, "{path} does not exist here, so the content of the last deploy stays"),
            Self::CopyChanged { service, path, node, copy } => write!(
                f,
                "{service} has changed {path} on {node}, and that version is kept; to take yours, remove {} there and \
                 run `dunlin restart {service}`",
                quoted(copy)
            ),
            Self::NotCopied { path, node } => {
                let node = node.as_deref().unwrap_or("the nodes");
                write!(
                    f,
                    "{path} is data on {node} and is not copied from here; mount it :ro to have deploys replace it"
                )
            }
            Self::FolderKept { written, kept, node } => write!(
                f,
                "the stack keeps its data in {kept} on {node}, not in {written}; to change that: `dunlin volume home {} NODE`",
                quoted(written)
            ),
            Self::FolderLeft { written, left, node } => {
                write!(f, "{written} replaces {left}, whose data stays on {node}")
            }
            Self::ComposeRuns(project) => project.fmt(f),
        }
    }
}

impl Obstacle {
    fn message(&self) -> Message {
        let (error, remedy) = match self {
            Self::SeveralHolders { volume, nodes } => (
                format!("{} has different data on {}", volume.describe(), listed(nodes.clone())),
                format!("choose one with `dunlin volume home {} NODE` and deploy again", quoted(&volume.0)),
            ),
            Self::CannotTravel { path, target, here } => {
                let (most, stored, word) = (MAX_SPEC / 1_024, MAX_STORED_FILES >> 20, quoted(path));
                let stay = here.as_ref().map(|here| format!(", or stay here with `dunlin volume home {word} {here}`"));
                let copy = format!("copy it with `rsync -aR {word} {target}:/` to each node that may run it");
                (
                    format!(
                        "{path} is too large to ship ({most} KiB per service, {stored} MiB if read-only) or cannot be read"
                    ),
                    copy + stay.as_deref().unwrap_or_default(),
                )
            }
            Self::PathTooLong { path } => (
                format!("{path} is too long for a folder with a home"),
                format!("use a path of at most {MAX_FOLDER} bytes"),
            ),
            Self::ComposeWrites { volume, project } => {
                let Message { error, remedy } = project.message();
                (format!("{} is in use: {error}", volume.describe()), remedy)
            }
        };
        Message { error, remedy }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message().fmt(f)
    }
}

impl From<&Obstacle> for Problem {
    fn from(obstacle: &Obstacle) -> Self {
        VolumeProblem::Obstacle { message: obstacle.message() }.into()
    }
}
