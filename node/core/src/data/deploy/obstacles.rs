//! The reasons for refusing a deploy because of its data or files.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::limits::{MAX_FOLDER, MAX_SPEC};
use dunlin_gossip::model::{ServiceKey, VolumeName};

use super::facts::{Cluster, RenamedMount, Survey};
use super::notes::{ComposeProject, place};
use super::paths::Treatment;
use crate::contract::{Message, Rejection, VolumeRejection};
use crate::images::stored::MAX_STORED_FILES;
use crate::text::listed;
use crate::text::quoted;

/// Why a deploy is refused.
#[derive(Clone, PartialEq, Eq, Debug)]
#[expect(missing_docs, reason = "the line of each variant explains its fields")]
pub enum Obstacle {
    /// Several nodes have different data of this name.
    SeveralHolders { volume: VolumeName, nodes: Vec<String> },
    /// A path is too large to ship, or unreadable. The message suggests copying it to the node `target`, or making the
    /// node `here` its home.
    CannotTravel { path: String, target: String, here: Option<String> },
    /// The data of a path has moved away from this host, as the file `note` there says.
    OldCopy { path: String, note: String, host: String },
    /// A folder's path is too long for the key of its record.
    PathTooLong { path: String },
    /// Containers of Docker Compose still write to data that the deploy would mount.
    ComposeWrites { volume: VolumeName, project: ComposeProject },
    /// A container on this node still writes to a path of the deploy, which had another name when it started.
    Renamed { mount: RenamedMount, node: String },
    /// A service would no longer find its volume, folder or changed file at this path of the container.
    Replaces { service: ServiceKey, target: String, old: VolumeName, node: Option<String> },
    /// A service would find its volume or folder at another path of the container.
    OtherTarget { service: ServiceKey, volume: VolumeName, from: String, to: String },
    /// A new mount or mode would take an unnamed volume with data from a service.
    Hides { service: ServiceKey, target: String, old: VolumeName, node: Option<String> },
    /// The revision to roll back to mounts other data at this path of the container.
    RollsBackData { service: ServiceKey, target: String, old: VolumeName },
    /// The deploy changes the driver or the options of an existing volume, which engines cannot do.
    OtherDriver { service: ServiceKey, volume: VolumeName },
    /// The stack has left data under the path `kept`, and the deploy mounts a new path of the same name.
    OtherCheckout { path: String, kept: String, old: VolumeName, node: Option<String> },
}

impl Obstacle {
    /// The obstacle for a path that cannot be shipped. `is_here` is true if the deploying node has it.
    pub(super) fn cannot_ship(path: &str, is_here: bool, cluster: &Cluster, survey: &Survey) -> Self {
        let target = survey.keys().find(|node| !is_here || **node != cluster.me);
        let target = target.map_or_else(|| "NODE".to_string(), |node| cluster.name(*node));
        Self::CannotTravel { path: path.to_string(), target, here: is_here.then(|| cluster.name(cluster.me)) }
    }

    /// The obstacle for the first path that would get a second writer after a rename. A shipped copy has none.
    pub(super) fn find_renamed(
        treatments: &BTreeMap<String, Treatment>,
        cluster: &Cluster,
        survey: &Survey,
    ) -> Option<Self> {
        survey.iter().find_map(|(node, report)| {
            let mut mounts = report.renamed.iter();
            let mount = mounts.find(|mount| !matches!(treatments.get(&mount.path), Some(Treatment::Copied(_))))?;
            Some(Self::Renamed { mount: mount.clone(), node: cluster.name(*node) })
        })
    }

    fn message(&self) -> Message {
        let (error, remedy) = match self {
            Self::SeveralHolders { volume, nodes } => (
                format!("{} has different data on {}", volume.describe(), listed(nodes.clone())),
                format!("choose one with `dunlin volume home {} NODE` and deploy again", quoted(&volume.0)),
            ),
            Self::CannotTravel { path, target, here } => {
                let most = MAX_SPEC / 1_024;
                let stored = MAX_STORED_FILES >> 20;
                let word = quoted(path);
                let stay = here.as_ref().map(|here| format!(", or stay here with `dunlin volume home {word} {here}`"));
                let copy = format!("copy it with `rsync -aR {word} {target}:/` to each node that may run it");
                (
                    format!(
                        "{path} is too large to ship ({most} KiB per service, {stored} MiB if read-only) or cannot be read"
                    ),
                    copy + stay.as_deref().unwrap_or_default(),
                )
            }
            Self::OldCopy { path, note, host } => (
                format!("{path} is an old copy: its data has moved away from {host}"),
                format!("{note} says how to get the data back, or to use the old copy"),
            ),
            Self::PathTooLong { path } => (
                format!("{path} is too long for a folder with a home"),
                format!("use a path of at most {MAX_FOLDER} bytes"),
            ),
            Self::ComposeWrites { volume, project } => {
                let Message { error, remedy } = project.message();
                (format!("{} is in use: {error}", volume.describe()), remedy)
            }
            Self::Renamed { mount: RenamedMount { path, source, container, stack }, node } => (
                format!("{path} is in use: {container} on {node} still writes there, under the old name {source}"),
                match stack {
                    Some(stack) => format!("rename it back, or run `dunlin rm {stack}` and deploy once it has stopped"),
                    None => format!("stop it on that node: `docker stop {container}`"),
                },
            ),
            Self::Replaces { service, target, old, node } => (
                format!("{service} would no longer find its data in {target}: {} on {}", old.describe(), place(node)),
                format!("mount it as before, or continue without it: `--switch-data {}`", quoted(&old.0)),
            ),
            Self::OtherTarget { service, volume, from, to } => (
                format!("{service} would find {} in {to}, and no longer in {from}", volume.describe()),
                format!(
                    "if its image looks there, confirm that; the data stays: `--switch-data {}`",
                    quoted(&volume.0)
                ),
            ),
            Self::Hides { service, target, old, node } => (
                format!("{service} has data in {target} on {}, which it would no longer find", place(node)),
                format!("mount a volume with `name: {old}` to keep it, or continue without it: `--switch-data {old}`"),
            ),
            Self::RollsBackData { service, target, old } => (
                format!("that revision would give {service} other data in {target} than {}", old.describe()),
                format!("deploy its file instead, with `--switch-data {}` if that is intended", quoted(&old.0)),
            ),
            Self::OtherDriver { service, volume } => (
                format!("volume {volume} exists with another driver or driver_opts, which cannot be changed"),
                format!("keep those, or delete its data with `dunlin rm {service}` and `dunlin volume rm {volume}`"),
            ),
            Self::OtherCheckout { path, kept, old, node } => (
                format!("the stack has data from {kept} on {}, but this deploy mounts {path}", place(node)),
                format!("deploy from the earlier folder, or continue without it: `--switch-data {}`", quoted(&old.0)),
            ),
        };
        Message { error, remedy }
    }
}

impl fmt::Display for Obstacle {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.message().fmt(f)
    }
}

impl From<&Obstacle> for Rejection {
    fn from(obstacle: &Obstacle) -> Self {
        VolumeRejection::Obstacle { message: obstacle.message() }.into()
    }
}
