//! Reads from the records whether a group can fail over, and what its record demands of its home.

use alloc::format;
use alloc::string::{String, ToString};
use core::fmt;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Arming, Concern, CopyState, DataGroup, GroupId, MoveKind, MoveOrder, MoveState, MovedData, Succession, VolumeName,
    VoterList,
};
use dunlin_gossip::time::{Duration, Wall};

use super::visitors::{is_on_only_entry, lacks_live_entry};
use crate::data::moves::check_members;
use crate::data::standby::advice::advise_against_failover;
use crate::text::node_name;
use crate::view::View;
use crate::view::mounts::is_within;
use crate::view::moves::{Stage, is_restore};

/// With fewer voters, the loss of one can be the loss of the majority.
pub(crate) const MIN_VOTERS: usize = 3;
/// After this many takeovers within `FLAP_WINDOW`, the next one needs an operator.
pub(super) const MAX_TAKEOVERS: usize = 3;
const FLAP_WINDOW: Duration = Duration::from_secs(3_600);

/// Why the standby of a group could not take over by itself.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Unarmed {
    TooFewVoters,
    /// The cluster has enough live nodes, but has not made them voters yet.
    NewNodes,
    NoCurrentCopy,
    /// The services also need this data, which is not protected.
    NotCopied(VolumeName),
    /// The services also need this data, which the home cannot copy, for this reason.
    Excluded(VolumeName, String),
    /// The standby could not run the services, for this reason.
    StandbyUnfit(String),
    CheckFailed,
    /// The home cannot keep the containers under the lease, as this message says.
    Unguarded(String),
    /// The homes of the data may not change, for this reason.
    Immovable(String),
    Moving,
    Flapping,
    /// The standby, which has this name, is drained or cordoned.
    StandbyClosed(String),
    /// The standby, which has this name, is down.
    StandbyDown(String),
    /// Without the home, the voters that are up are no majority.
    VotersDown,
    /// The application is public, and the internet reaches only its home, which has this name.
    OnlyEntry(String),
    /// The application is public, and all entries but its home are down.
    EntriesDown,
}

impl Unarmed {
    /// True if a home that is cut off would see the same. It must not disarm just before it loses its lease.
    pub(super) const fn may_be_isolation(&self) -> bool {
        matches!(self, Self::StandbyDown(_) | Self::VotersDown | Self::EntriesDown)
    }

    /// The command that removes the cause for a volume, or else shows it.
    pub(crate) fn remedy(&self, view: &View, volume: &str) -> String {
        match self {
            Self::TooFewVoters => "dunlin token create".to_string(),
            Self::NoCurrentCopy | Self::Immovable(_) | Self::Moving => "dunlin volume ls".to_string(),
            Self::NotCopied(name) if name.is_folder() => format!(
                "dunlin volume protect failover {name} # or start without it: x-dunlin.cache with `protect: off`"
            ),
            Self::NotCopied(name) => format!("dunlin volume protect failover {name}"),
            Self::Excluded(name, _) => {
                let cache = if name.is_folder() { "; or use x-dunlin.cache with `protect: off`" } else { "" };
                format!("dunlin volume ls # remove that cause, then: dunlin volume protect failover {name}{cache}")
            }
            Self::StandbyUnfit(_) => {
                format!("dunlin volume protect failover {volume} --on NODE # or remove that cause")
            }
            Self::CheckFailed => format!("dunlin volume check {volume}"),
            Self::Unguarded(_) => "journalctl -u dunlin # on its home, which tries again each minute".to_string(),
            Self::StandbyClosed(_) => format!("dunlin volume protect failover {volume} --on NODE"),
            Self::Flapping => "dunlin events".to_string(),
            Self::NewNodes | Self::StandbyDown(_) | Self::VotersDown | Self::EntriesDown => "dunlin nodes".to_string(),
            Self::OnlyEntry(_) => format!("{} # or add a second public node", advise_against_failover(view, volume)),
        }
    }
}

impl fmt::Display for Unarmed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::TooFewVoters => f.write_str("that needs three nodes; any small third one will do"),
            Self::NewNodes => f.write_str("nodes have just joined, and need half a minute to count for a majority"),
            Self::NoCurrentCopy => f.write_str("it has no current copy on another node"),
            Self::NotCopied(name) => write!(f, "its services also need {name}, which has no copy"),
            Self::Excluded(name, why) => write!(f, "its services also need {name}, which is not copied: {why}"),
            Self::StandbyUnfit(why) => write!(f, "its standby could not run it: {why}"),
            Self::CheckFailed => f.write_str("a check of its copy has failed"),
            Self::Unguarded(text) | Self::Immovable(text) => f.write_str(text),
            Self::Moving => f.write_str("it is being moved or restored"),
            Self::Flapping => write!(f, "{MAX_TAKEOVERS} takeovers pause failover until an hour after the first"),
            Self::StandbyClosed(node) => write!(f, "its standby {node} is drained or cordoned"),
            Self::StandbyDown(node) => write!(f, "its standby {node} is down"),
            Self::VotersDown => f.write_str("with one more node down, the rest would be no majority"),
            Self::OnlyEntry(node) => write!(f, "visitors reach only {node}, so a takeover would not help them"),
            Self::EntriesDown => f.write_str("all other nodes that visitors reach are down"),
        }
    }
}

/// True if one of these names is a member, or lies in one.
pub(crate) fn overlaps(members: &MovedData, names: &[VolumeName]) -> bool {
    names.iter().any(|name| members.keys().any(|member| is_within(&name.0, &member.0)))
}

/// True if a majority of the voters would be up without the nodes that `is_gone` selects.
pub(crate) fn has_majority_without(view: &View, voters: &[NodeId], is_gone: impl Fn(NodeId) -> bool) -> bool {
    let is_left = |node: &&NodeId| (**node == view.me() || view.is_up(**node)) && !is_gone(**node);
    voters.iter().filter(is_left).count() >= VoterList::majority(voters.len())
}

/// True if a group may be armed and this node reaches no majority. Others may then be using the group's data, whatever
/// this node's records say. Only the home knows that it has not armed the group.
pub(crate) fn is_outvoted(view: &View, voters: &[NodeId], id: GroupId, group: &DataGroup) -> bool {
    let may_be_armed = view.successions().get(&id).is_some_and(|record| view.allows_takeover(record))
        || (view.wants_failover(group) && group.home != view.me());
    may_be_armed && voters.len() >= MIN_VOTERS && !has_majority_without(view, voters, |_| false)
}

/// True if the home of an armed group is down, and its standby is up.
pub(crate) fn awaits_takeover(view: &View, id: GroupId, group: &DataGroup) -> bool {
    !view.is_up(group.home) && is_armed(view, id, group) && group.standby.is_some_and(|node| view.is_up(node))
}

/// The standby of a group, if the records let it become the home of all that the group's services need. Arming, each
/// report about it and the takeover itself depend on this.
pub(crate) fn check_takeover(view: &View, group: &DataGroup) -> Result<NodeId, Unarmed> {
    let standby = group.standby.filter(|node| *node != group.home).ok_or(Unarmed::NoCurrentCopy)?;
    let is_same_data = group.members.iter().all(|(name, since)| view.is_home_of(group.home, name, *since));
    if !is_same_data {
        return Err(Unarmed::NoCurrentCopy);
    }
    if is_on_only_entry(view, group) {
        return Err(Unarmed::OnlyEntry(node_name(view, group.home)));
    }
    if let Some(name) = view.find_uncopied(group).iter().find(|name| !view.is_expendable(name)) {
        return Err(match view.find_exclusion(name) {
            Some(why) => Unarmed::Excluded(name.clone(), why.clone()),
            None => Unarmed::NotCopied(name.clone()),
        });
    }
    check_members(view, &group.members).map_err(Unarmed::Immovable)?;
    Ok(standby)
}

/// The node with which a home should arm a group. Without the time, earlier takeovers do not count.
pub(crate) fn find_standby(
    view: &View,
    voters: &[NodeId],
    id: GroupId,
    group: &DataGroup,
    wall: Option<Wall>,
) -> Result<NodeId, Unarmed> {
    if voters.len() < MIN_VOTERS {
        let has_enough = view.count_candidates() >= MIN_VOTERS;
        return Err(if has_enough { Unarmed::NewNodes } else { Unarmed::TooFewVoters });
    }
    // The standby goes on getting cuts while the data moves there, a restore fetches its point, or a job goes first.
    let feeds_standby = |order: &MoveOrder| {
        let moves_there = order.kind == MoveKind::Move && group.standby == Some(order.to);
        (moves_there || is_restore(order) || view.is_move_deferred(order)) && view.stage_of(order) == Stage::AtSource
    };
    let orders = group.members.keys().flat_map(|name| view.moves_of(name).into_values());
    let mut orders = orders.filter(|order| !feeds_standby(order));
    if orders.any(|order| order.state == MoveState::Wanted && view.stage_of(order) != Stage::Void) {
        return Err(Unarmed::Moving);
    }
    if group.state != CopyState::Current {
        return Err(Unarmed::NoCurrentCopy);
    }
    let standby = check_takeover(view, group)?;
    let takeovers = view.successions().get(&id).map_or(&[][..], |record| &record.takeovers);
    if takeovers.iter().filter(|at| wall.is_some_and(|now| now < at.plus(FLAP_WINDOW))).count() >= MAX_TAKEOVERS {
        return Err(Unarmed::Flapping);
    }
    if view.is_drained(standby) || view.orders_of(standby).cordoned {
        return Err(Unarmed::StandbyClosed(node_name(view, standby)));
    }
    // A home that is cut off also finds that its standby cannot run the services.
    if !view.is_up(standby) {
        return Err(Unarmed::StandbyDown(node_name(view, standby)));
    }
    if !has_majority_without(view, voters, |node| node == group.home) {
        return Err(Unarmed::VotersDown);
    }
    if lacks_live_entry(view, group, |_| false) {
        return Err(Unarmed::EntriesDown);
    }
    let mut concerns = group.concerns.iter().filter_map(|(concern, text)| match concern {
        Concern::CannotRun | Concern::NoImage => Some(Unarmed::StandbyUnfit(text.clone())),
        Concern::Damaged | Concern::MissedWrite => Some(Unarmed::CheckFailed),
        Concern::Unguarded => Some(Unarmed::Unguarded(text.clone())),
        Concern::Waiting | Concern::NoRoom | Concern::NoHistory => None,
    });
    concerns.next().map_or(Ok(standby), Err)
}

/// True if a group's record lets its present standby take over all its data.
pub(crate) fn is_armed(view: &View, id: GroupId, group: &DataGroup) -> bool {
    view.successions().get(&id).is_some_and(|record| {
        (record.home, &record.members) == (group.home, &group.members)
            && check_takeover(view, group).is_ok_and(|standby| record.state == Arming::Armed(standby))
    })
}

/// True if a group's home works on a restore. It may then disarm the group at any moment, before other nodes know.
pub(crate) fn is_being_restored(view: &View, group: &DataGroup) -> bool {
    let mut orders = group.members.keys().flat_map(|name| view.moves_of(name).into_values());
    view.is_up(group.home)
        && orders.any(|it| is_restore(it) && it.state == MoveState::Wanted && view.stage_of(it) != Stage::Void)
}

/// True if an operator has declared some of a record's data right since, with `dunlin volume home`.
fn is_overruled(view: &View, record: &Succession) -> bool {
    let is_renewed =
        |(name, since)| view.volumes().get(name).is_some_and(|it| it.node == record.home && it.since > since);
    record.members.iter().map(|(name, since)| (name, *since)).any(is_renewed)
}

/// True if this node may use a record's data only under the lease. Without a majority, an operator can overrule that.
pub(super) fn binds(view: &View, voters: &[NodeId], record: &Succession) -> bool {
    record.home == view.me()
        && view.allows_takeover(record)
        && (!is_overruled(view, record) || has_majority_without(view, voters, |_| false))
}

/// True if some of this data has another home than this node.
pub(super) fn has_left(view: &View, names: &[VolumeName]) -> bool {
    names.iter().any(|name| view.volumes().get(name).is_some_and(|home| home.node != view.me()))
}

/// True if one of these homes was removed, or replaced by a takeover, even if the data has come back since.
pub(super) fn was_replaced(view: &View, homes: &MovedData) -> bool {
    homes.iter().any(|(name, since)| {
        let mut records = view.successions().of_data([name]).into_values();
        !view.volumes().contains_key(name) || records.any(|record| record.replaced.get(name) >= Some(since))
    })
}

/// The node that has taken some of this data over from `home`, or is about to.
pub(crate) fn find_successor(view: &View, home: NodeId, names: &[VolumeName]) -> Option<NodeId> {
    view.successions().of_data(names).into_values().find_map(|record| {
        if let Arming::Taken(standby) = record.state
            && record.home == home
            && overlaps(&record.members, names)
            && view.allows_takeover(record)
            && !is_overruled(view, record)
        {
            return Some(standby);
        }
        let mut replaced = record.replaced.iter().filter(|(old, _)| names.iter().any(|it| is_within(&it.0, &old.0)));
        let is_still_here = replaced
            .any(|(old, since)| view.volumes().get(old).is_some_and(|it| it.node == home && it.since <= *since));
        is_still_here.then_some(record.home)
    })
}
