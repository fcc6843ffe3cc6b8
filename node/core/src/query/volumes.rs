//! The rows of named volumes: the home of each, and the services that mount it.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Allocation, Concern, CopyState, DataOwner, Fate, GroupId, Home, Overrun, Phase, ProtectionLevel, ServiceKey,
    VolumeName,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::CopyStatus;
use crate::data::failover::conditions::{
    Unarmed, awaits_takeover, find_standby, find_successor, is_armed, is_being_restored, is_outvoted,
};
use crate::engine::Node;
use crate::forecast::CopyFigures;
use crate::text::home_name;
use crate::text::replica_text;
use crate::view::View;
use crate::view::processors::warn_of_other_processor;

/// The note on data with failover at a node without a majority.
pub(super) const OUTVOTED: &str =
    "this node reaches no majority; if the other hosts are up, one of them may be using the data";
/// The further note on such data at its home.
const PAUSED: &str = "without a majority its containers answer no client";

/// A volume that has a home.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct VolumeRow {
    /// The volume's name in the container engine.
    pub volume: String,
    /// The stack that created it; none for an external volume.
    pub stack: Option<String>,
    /// The name of the node that has its data.
    pub node: String,
    /// That node's id.
    pub node_id: String,
    /// That node's state; none if it is unknown or was removed.
    pub state: Option<String>,
    /// When the node became its home (milliseconds since 1970).
    pub since_ms: u64,
    /// The services that mount it.
    pub mounted_by: Vec<String>,
    /// For an unnamed volume: its replica and its path there, as `shop/db.1:/data`. For a shipped file that a container
    /// has changed: the path from which it was shipped.
    pub created_for: Option<String>,
    /// Its level of protection: `off`, `standby` or `failover`.
    #[serde(default)]
    pub protect: String,
    /// The id of the group with which it is copied.
    #[serde(default)]
    pub group: Option<String>,
    /// The name of the node that gets its second copy.
    #[serde(default)]
    pub standby: Option<String>,
    /// The state of that copy: `none`, `copying`, `current`, `behind` or `diverged`.
    #[serde(default)]
    pub copy_state: String,
    /// True if that node would take over by itself.
    #[serde(default)]
    pub armed: bool,
    /// Why it has no current copy, what else is wrong with that, and where old copies lie, as sentences for people.
    #[serde(default)]
    pub notes: Vec<String>,
    /// The standby's own figures. None unless they were asked for, and the standby has a whole copy and answers.
    #[serde(default)]
    pub copy: Option<CopyFigures>,
    /// True if the home is alive, and has recently told the standby that nothing has changed. False without `copy`.
    #[serde(default)]
    pub idle: bool,
    /// The id of the node that lost it in a takeover or a promotion, unless it has moved since.
    #[serde(default)]
    pub taken_from: Option<String>,
}

/// Why a node does not start an allocation with its data, if the reason is its standby.
pub(super) fn describe_hold(view: &View, node: NodeId, alloc: &Allocation) -> Option<String> {
    let service = &alloc.replica.service;
    let spec = &view.services().get(service).filter(|_| alloc.phase == Phase::Pending)?.service.spec;
    if let Some(successor) = find_successor(view, node, &view.reach_of(service, spec)) {
        return Some(format!("{} is taking its data over", home_name(view, successor)));
    }
    let group = view.holding_group(node, service, spec)?;
    let standby = home_name(view, group.standby?);
    Some(
        group
            .concerns
            .get(&Concern::Waiting)
            .cloned()
            .unwrap_or_else(|| format!("{standby} has later data; see `dunlin volume ls`")),
    )
}

/// The state of a volume's copy, and the notes about it.
fn describe_copy(view: &View, voters: &[NodeId], volume: &VolumeName, home: &Home) -> (CopyStatus, Vec<String>) {
    let olds =
        view.copies.old_data.values().filter(|old| !old.is_released && view.old_members(old).contains_key(volume));
    let mut notes: Vec<String> = olds
        .map(|old| {
            let node = home_name(view, old.node);
            match old.fate {
                Fate::Left if old.is_overruled => format!("{node} has its earlier data, with writes that it may lack"),
                Fate::Left if volume.is_folder() => format!("{node} has an old copy; see its DUNLIN-MOVED.txt there"),
                Fate::Left => format!("{node} has an old copy in its place; you may delete it there"),
                Fate::Point | Fate::SetAside => {
                    format!("{node} has its old data, which will become a point of history")
                }
            }
        })
        .collect();
    for old in view.copies.old_data.values().filter(|old| old.members.contains_key(volume)) {
        let node = home_name(view, old.node);
        notes.extend(old.error.iter().map(|error| format!("{node} cannot put its old data away: {error}")));
        if old.is_damage {
            notes.push(format!("{node} keeps the earlier bytes of files that may be damaged; see `dunlin problems`"));
        } else if old.is_released && old.overrun == Overrun::Absent {
            notes.push(format!("{node} keeps its data from before a takeover, with no sign of a lost write; see `dunlin volume history {volume}`"));
        } else if old.is_released {
            notes.push(format!("{node} keeps writes that the data may lack; see `dunlin volume history {volume}`"));
        }
    }
    let Some((id, group)) = view.group_of(volume) else {
        let mut groups = view.data_groups().values().filter(|group| group.home == home.node);
        let why = match groups.find_map(|group| group.excluded.get(volume)) {
            _ if view.is_memory_home(volume, home) => Some("it lies in memory, and starts empty on any host"),
            _ if view.protection_of(volume).is_none() => None,
            Some(why) => Some(why.as_str()),
            None if home.implicit.is_some() && view.implicit_users(volume).next().is_some() => {
                let is_tie =
                    |key| view.services().get(key).is_some_and(|it| view.ties(key, &it.service.spec).contains(volume));
                (!view.implicit_users(volume).any(is_tie)).then_some("its replica heals without it")
            }
            None => None,
        };
        notes.extend(why.map(|why| format!("not copied: {why}")));
        return (CopyStatus::Missing, notes);
    };
    let standby = group.standby.map(|node| home_name(view, node)).unwrap_or_default();
    let (state, note) = match &group.state {
        CopyState::Missing(why) => (CopyStatus::Missing, Some(format!("no standby: {why}"))),
        CopyState::Copying => (CopyStatus::Copying, None),
        CopyState::Current => (CopyStatus::Current, None),
        CopyState::Behind { why, .. } => (CopyStatus::Behind, Some(format!("behind: {why}"))),
        CopyState::Diverged(name) => {
            let home = home_name(view, group.home);
            let remedy =
                format!("take the copy with `dunlin volume promote {name}`, or run `dunlin volume home {name} {home}`");
            let cause = format!("it is missing on {home}, or older than its copy on {standby}");
            (CopyStatus::Diverged, Some(format!("nothing starts, because {cause}; undo a rename, or {remedy}")))
        }
    };
    notes.extend(note);
    notes.extend(warn_of_other_processor(view, group));
    if is_outvoted(view, voters, id, group) {
        notes.push(OUTVOTED.to_string());
        if group.home == view.me() {
            notes.push(PAUSED.to_string());
        }
    } else if awaits_takeover(view, id, group) {
        notes.push(format!("its home is down; {standby} takes over, or `dunlin events` there says why not"));
    } else if !view.is_up(group.home)
        && group.standby != Some(group.home)
        && !matches!(group.state, CopyState::Missing(_))
        && (group.state != CopyState::Copying || group.members.keys().any(|it| view.is_just_rolled_back(it)))
    {
        let first = group.members.keys().next().unwrap_or(volume);
        let state = if view.may_be_cut_off_from(group.home) {
            "no other site answers, so its home may still run"
        } else {
            "its home is down"
        };
        notes.push(format!("{state}; `dunlin volume promote {first}` continues on {standby}"));
    }
    notes.extend(group.concerns.iter().filter_map(|(concern, text)| match concern {
        Concern::Waiting => Some(format!("{} {text}", home_name(view, group.home))),
        Concern::CannotRun | Concern::NoImage => {
            let has_failover_note = view.wants_failover(group) && view.is_up(group.home);
            (!has_failover_note).then(|| format!("{standby} could not take over: {text}"))
        }
        Concern::NoRoom => Some(format!("cannot be copied: {text}")),
        Concern::NoHistory => Some(format!("no new history: {text}")),
        Concern::Damaged | Concern::MissedWrite => Some(format!("a check has failed: {text}")),
        // The note on failover has it.
        Concern::Unguarded => None,
    }));
    (state, notes)
}

/// Why each group that asks for failover is not armed, while its home is up.
fn describe_unarmed(node: &Node) -> BTreeMap<GroupId, String> {
    let view = node.view();
    let wall = node.gossip().state().clock().wall();
    let groups = view.data_groups().iter().filter(|(_, group)| view.wants_failover(group) && view.is_up(group.home));
    let voters = &node.voters().voters;
    let unarmed = groups.filter(|(id, group)| !is_armed(view, **id, group) && !is_outvoted(view, voters, **id, group));
    let notes = unarmed.map(|(id, group)| {
        let note = match find_standby(view, voters, *id, group, Some(wall)) {
            Ok(_) if is_being_restored(view, group) => format!("no failover: {}", Unarmed::Moving),
            Ok(_) => "no failover yet: its home is arming it".to_string(),
            Err(why) => format!("no failover: {why}"),
        };
        (*id, note)
    });
    notes.collect()
}

/// All volumes that have a home, in the order of their names.
#[must_use]
pub fn volumes(node: &Node) -> Vec<VolumeRow> {
    let view = node.view();
    let mut users: BTreeMap<VolumeName, Vec<&ServiceKey>> = BTreeMap::new();
    for (key, _, volumes) in view.mounts() {
        for volume in volumes {
            users.entry(volume).or_default().push(key);
        }
    }
    let unarmed = describe_unarmed(node);
    let row = |(volume, home): (&VolumeName, &Home)| {
        let group = view.group_of(volume);
        let (copy_state, mut notes) = describe_copy(view, &node.voters().voters, volume, home);
        notes.extend(group.and_then(|(id, _)| unarmed.get(&id)).cloned());
        let protection = view.protection_of(volume).filter(|_| !view.is_memory_home(volume, home));
        let level = protection.map_or(ProtectionLevel::Off, |protection| protection.level);
        let fails_over = group.is_some_and(|(_, group)| view.wants_failover(group));
        let level = if fails_over { ProtectionLevel::Failover } else { level };
        VolumeRow {
            armed: group.is_some_and(|(id, group)| is_armed(view, id, group)),
            protect: level.as_str().to_string(),
            group: group.map(|(id, _)| id.to_string()),
            standby: group.and_then(|(_, group)| group.standby).map(|node| home_name(view, node)),
            copy_state: copy_state.to_string(),
            notes,
            copy: None,
            idle: false,
            taken_from: home.taken_from.map(|node| node.to_string()),
            volume: volume.to_string(),
            stack: home.stack.as_ref().map(ToString::to_string),
            node: home_name(view, home.node),
            node_id: home.node.to_string(),
            state: view.nodes().get(&home.node).and_then(|known| known.state).map(|state| state.to_string()),
            since_ms: home.since.wall().0,
            mounted_by: (users.get(volume).into_iter().flatten().copied().chain(view.implicit_users(volume)))
                .map(ToString::to_string)
                .collect(),
            created_for: home.implicit.as_ref().map(|implicit| match &implicit.owner {
                DataOwner::Volume { replica, target } => format!("{}:{target}", replica_text(view, replica)),
                DataOwner::File { source, .. } => source.replace("/-journal", "-journal"),
            }),
        }
    };
    view.volumes().iter().map(row).collect()
}
