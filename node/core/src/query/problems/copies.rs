//! The problems of second copies, and of the data that former homes still have.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::slice;

use dunlin_gossip::model::{Concern, CopyState, DataGroup, Fate, GroupId, OldData, Overrun};
use dunlin_gossip::time::Wall;

use super::ProblemRow;
use super::loss::find_cause;
use crate::contract::ProblemReason;
use crate::data::deploy::protection::has_other_host;
use crate::data::failover::conditions::{Unarmed, awaits_takeover, find_standby, find_successor, is_outvoted};
use crate::data::standby::advice::advise_on_exclusion;
use crate::data::standby::scope::{Scope, ask_for_consent, list_named};
use crate::engine::Node;
use crate::query::SubjectKind;
use crate::query::volumes::OUTVOTED;
use crate::text::home_name;
use crate::text::quoted;
use crate::text::{listed, node_name, span};
use crate::view::View;
use crate::view::copies::RENAMED;
use crate::view::processors::warn_of_other_processor;

/// The problems of all groups and all old data.
pub(super) fn problems(node: &Node, wall: Wall) -> Vec<ProblemRow> {
    let view = node.view();
    let voters = &node.voters().voters;
    let mut rows = Vec::new();
    for (id, group) in view.data_groups().iter().filter(|(_, group)| view.is_at_home(group)) {
        let mut own = of_group(node, *id, group);
        if let Some(first) = group.members.keys().next().filter(|_| is_outvoted(view, voters, *id, group)) {
            own.retain(|row| !row.has_reason(ProblemReason::HomeDown));
            let row = ProblemRow::new(
                &ProblemReason::NoMajority,
                SubjectKind::Volume,
                first.to_string(),
                OUTVOTED.to_string(),
            );
            own.push(ProblemRow { remedy: "dunlin nodes # bring more than half of them back".to_string(), ..row });
        } else {
            own.extend(of_failover(node, *id, group, wall));
        }
        own.extend(of_processor(view, group));
        rows.extend(own);
    }
    for (id, old) in view.copies.old_data.iter() {
        let Some(row) = of_old_data(view, old) else { continue };
        let caused_by =
            if awaits_comparison(old) || is_left_cache(view, old) { find_cause(node, [old.node]) } else { None };
        rows.push(ProblemRow { key: format!("{}:{:x}", row.key, id.0), caused_by, ..row });
    }
    rows
}

/// True if a former home has yet to compare its data with the copy, so that nothing shows a lost write so far.
fn awaits_comparison(old: &OldData) -> bool {
    old.fate == Fate::SetAside && old.point.is_none() && old.error.is_none() && old.changes.count == 0
}

/// True if old data consists of cache folders that its services have started without.
fn is_left_cache(view: &View, old: &OldData) -> bool {
    old.is_overruled && old.error.is_none() && old.members.keys().all(|name| view.is_expendable(name))
}

/// The lost node's problem that explains the state of a group's copy.
fn find_cause_of_state(node: &Node, group: &DataGroup) -> Option<String> {
    let view = node.view();
    if matches!(group.state, CopyState::Diverged(_)) {
        return None;
    }
    if let Some(standby) = group.standby.filter(|standby| *standby != group.home) {
        return find_cause(node, [if view.is_up(group.home) { standby } else { group.home }]);
    }
    // Any other live node has a reason of its own for not being the standby.
    if view.count_candidates() > 1 {
        return None;
    }
    let former_homes = group.members.keys().filter_map(|name| view.volumes().get(name)?.taken_from);
    find_cause(node, former_homes.chain(group.former_standbys.keys().copied()))
}

/// Why a home keeps the copy of a group itself, and the remedy unless that text names it.
fn explain_own_copy(view: &View, group: &DataGroup) -> (String, &'static str) {
    let protections = &view.copies.protections;
    let scope = Scope::of(protections, group.members.keys(), |node| *node != group.home);
    if scope.lacks_consent(view, group.home) {
        (ask_for_consent(protections, group.members.keys()), "")
    } else {
        ("no other node can take it".to_string(), "dunlin nodes # start or undrain another node, or free space on it")
    }
}

/// The data that a user has asked to protect, and that its group cannot copy.
fn list_exclusions(view: &View, group: &DataGroup) -> Vec<ProblemRow> {
    let asked =
        group.excluded.iter().filter(|(name, _)| view.protection_of(name).is_some_and(|it| it.size_limit.is_none()));
    let rows = asked.map(|(name, why)| ProblemRow {
        node: Some(home_name(view, group.home)),
        remedy: advise_on_exclusion(view, name),
        ..ProblemRow::new(
            &ProblemReason::NoStandby,
            SubjectKind::Volume,
            name.to_string(),
            format!("is not copied: {why}"),
        )
    });
    rows.collect()
}

fn of_group(node: &Node, id: GroupId, group: &DataGroup) -> Vec<ProblemRow> {
    let view = node.view();
    let home = home_name(view, group.home);
    let row = |reason: ProblemReason, volume: String, text: String, remedy: String| ProblemRow {
        node: Some(home.clone()),
        remedy,
        ..ProblemRow::new(&reason, SubjectKind::Volume, volume, text)
    };
    let mut rows = list_exclusions(view, group);
    let Some(first) = group.members.keys().next().map(ToString::to_string) else { return rows };
    let others: Vec<String> = group.members.keys().skip(1).map(ToString::to_string).collect();
    let with = if others.is_empty() { String::new() } else { format!("(with {}) ", listed(others)) };
    let of_all =
        |reason, text: String, remedy: &str| row(reason, first.clone(), format!("{with}{text}"), remedy.to_string());
    let standby = group.standby.map(|node| node_name(view, node)).unwrap_or_default();
    let list = "dunlin volume ls";
    let of_state = match &group.state {
        _ if awaits_takeover(view, id, group) => {
            let text = format!("is on {home}, which is down; {standby} takes over, unless an event says why not");
            let remedy = format!("dunlin events # on {standby}; if it refuses: dunlin volume promote {first}");
            Some(of_all(ProblemReason::HomeDown, text, &remedy))
        }
        _ if !view.is_up(group.home) && group.standby == Some(group.home) => None,
        _ if !view.is_up(group.home) && node.gossip().refuses(group.home) => {
            let text = format!("is on {home}, whose dunlin is too old; its services may run there without a copy");
            let remedy = format!("dunlin events # replace the binary on {home}, and promote only if that host is lost");
            Some(of_all(ProblemReason::HomeDown, text, &remedy))
        }
        CopyState::Copying if !view.is_up(group.home) => {
            let text = if group.members.keys().any(|it| view.is_just_rolled_back(it)) {
                format!("is on {home}, which went down during a rollback; {standby} is its standby")
            } else {
                format!("is on {home}, which went down before its copy on {standby} was complete")
            };
            Some(of_all(ProblemReason::HomeDown, text, &format!("dunlin volume promote {first}")))
        }
        CopyState::Current | CopyState::Behind { .. } if view.may_be_cut_off_from(group.home) => {
            let text = format!("is on {home}, which may still run: no other site answers; {standby} is its standby");
            let remedy =
                format!("dunlin nodes # check this site's uplink; if {home} is lost: dunlin volume promote {first}");
            Some(of_all(ProblemReason::HomeDown, text, &remedy))
        }
        CopyState::Current | CopyState::Behind { .. } | CopyState::Diverged(_) if !view.is_up(group.home) => {
            let also = if group.standby.is_some_and(|node| view.is_up(node)) { "" } else { ", and is down too" };
            let text = format!("is on {home}, which is down; {standby} is its standby{also}");
            Some(of_all(ProblemReason::HomeDown, text, &format!("dunlin volume promote {first}")))
        }
        CopyState::Copying | CopyState::Current if group.standby == Some(group.home) && has_other_host(view) => {
            let (why, remedy) = explain_own_copy(view, group);
            Some(of_all(ProblemReason::NoStandby, format!("has its copy only on {home}: {why}"), remedy))
        }
        CopyState::Copying | CopyState::Current => None,
        CopyState::Missing(why) => Some(of_all(ProblemReason::NoStandby, format!("has no standby: {why}"), list)),
        CopyState::Behind { since, why } => {
            let text = format!("has no current copy on {standby}: {why}");
            // Only the home knows the cause, so its text names the remedy.
            Some(ProblemRow { since_ms: Some(since.0), ..of_all(ProblemReason::StandbyBehind, text, list) })
        }
        CopyState::Diverged(name) => {
            let text = format!(
                "is missing on {home}, or older than its copy on {standby}, so it is not copied and no further \
                 container starts; if it was renamed, rename it back; else return its whole group to that copy with \
                 `dunlin volume promote {name}`, or stop its services and keep this with \
                 `dunlin volume home {name} {home}`"
            );
            Some(row(ProblemReason::DataDiverged, name.to_string(), text, String::new()))
        }
    };
    rows.extend(of_state.map(|row| ProblemRow { caused_by: find_cause_of_state(node, group), ..row }));

    let check = format!("dunlin volume check {first}");
    for (concern, text) in group.concerns.iter().filter(|_| view.is_up(group.home)) {
        let problem = match concern {
            Concern::CannotRun | Concern::NoImage | Concern::Unguarded => continue,
            Concern::Waiting => {
                let remedy = format!("dunlin nodes # start {standby} or mend the network; or wait");
                of_all(ProblemReason::StandbyAwaited, format!("is not in use: {home} {text}"), &remedy)
            }
            Concern::NoRoom => {
                let remedy = format!("df -h # on {standby}: free some space there");
                of_all(ProblemReason::StandbyFull, format!("cannot be copied: {text}"), &remedy)
            }
            Concern::NoHistory => {
                let remedy = format!("journalctl -u dunlin # on {standby}: remove that cause; it tries again itself");
                of_all(ProblemReason::HistoryFailed, format!("gets no history on {standby}: {text}"), &remedy)
            }
            Concern::Damaged | Concern::MissedWrite => {
                of_all(ProblemReason::CheckFailed, format!("has failed a check, and is copied again: {text}"), &check)
            }
        };
        if rows.iter().all(|row| row.key != problem.key) {
            rows.push(problem);
        }
    }
    rows
}

/// A copy that is not current and a home that is down are problems of their own.
fn of_failover(node: &Node, id: GroupId, group: &DataGroup, wall: Wall) -> Option<ProblemRow> {
    let view = node.view();
    let voters = &node.voters().voters;
    let home = home_name(view, group.home);
    let first = group.members.keys().next().filter(|_| view.is_up(group.home))?;
    let mut names = group.members.keys();
    let barred = names.find_map(|name| Some((name, find_successor(view, group.home, slice::from_ref(name))?)));
    let (reason, text, remedy, caused_by) = if let Some((name, successor)) = barred {
        let text =
            format!("is not in use: {} has begun to take it over, and has not finished", home_name(view, successor));
        (ProblemReason::StandbyAwaited, text, format!("dunlin volume home {name} {home}"), None)
    } else {
        let why = view.wants_failover(group).then(|| find_standby(view, voters, id, group, Some(wall)).err())??;
        if matches!(why, Unarmed::NoCurrentCopy | Unarmed::Moving) {
            return None;
        }
        let caused_by = match why {
            Unarmed::StandbyDown(_) => find_cause(node, group.standby),
            Unarmed::VotersDown => find_cause(node, voters.iter().copied()),
            Unarmed::EntriesDown => find_cause(node, view.sites().candidates().keys().copied()),
            _ => None,
        };
        (ProblemReason::NoFailover, format!("would not fail over: {why}"), why.remedy(view, &first.0), caused_by)
    };
    Some(ProblemRow {
        node: Some(home),
        remedy,
        caused_by,
        ..ProblemRow::new(&reason, SubjectKind::Volume, first.to_string(), text)
    })
}

/// An operator who has named the standby has accepted its processor.
fn of_processor(view: &View, group: &DataGroup) -> Option<ProblemRow> {
    let text = warn_of_other_processor(view, group)?;
    if list_named(&view.copies.protections, group.members.keys()).contains(&group.standby?) {
        return None;
    }
    let first = group.members.keys().next()?.to_string();
    let level = if view.wants_failover(group) { "failover" } else { "standby" };
    let standby = node_name(view, group.standby?);
    let remedy =
        format!("dunlin volume protect {level} {} --on {standby} # to accept that; or add a host", quoted(&first));
    let row = ProblemRow::new(&ProblemReason::StandbyOtherProcessor, SubjectKind::Volume, first, text);
    Some(ProblemRow { node: Some(home_name(view, group.home)), remedy, ..row })
}

fn of_old_data(view: &View, old: &OldData) -> Option<ProblemRow> {
    let node = home_name(view, old.node);
    let damaged = old
        .changes
        .first
        .first()
        .filter(|_| old.is_damage)
        .and_then(|file| old.members.keys().find(|name| format!("{file}/").starts_with(&format!("{}/", name.0))));
    let first = damaged.or_else(|| old.members.keys().next())?.to_string();
    let files = if old.changes.count == 0 { String::new() } else { format!(" to {}", old.changes) };
    let overrun = match old.overrun {
        Overrun::Absent if old.error.is_none() => return None,
        Overrun::Absent | Overrun::Unknown => String::new(),
        Overrun::Seconds(0) => "; it wrote on for under a second after its last copy".to_string(),
        Overrun::Seconds(seconds) => format!("; it wrote on for {} after its last copy", span(seconds)),
    };
    let (reason, text, remedy) = match (&old.error, &old.point) {
        (Some(error), _) => {
            let text = format!("has old data on {node}, which cannot be put away: {error}");
            (ProblemReason::HistoryFailed, text, "dunlin volume ls".to_string())
        }
        (None, Some(point)) if old.is_damage => {
            let text = format!(
                "may be damaged: {} changed without a new size or time; {node} keeps the earlier bytes in the point \
                 {point:.8}",
                old.changes
            );
            let look = format!("dunlin volume restore {first} --point {point:.8} --to FOLDER");
            (ProblemReason::DataDamaged, text, format!("{look} # compare both versions, then delete the point"))
        }
        (None, Some(point)) if old.fate == Fate::SetAside => {
            let point = point.get(..8).unwrap_or(point);
            let text = format!("may have lost writes{files}; {node} keeps them in the point {point}{overrun}");
            let look = format!("dunlin volume restore {first} --point {point} --to FOLDER");
            let delete = format!("dunlin volume history {first} --delete {point}");
            (ProblemReason::WritesSetAside, text, format!("{look} # check all its volumes, then: {delete}"))
        }
        (None, None) if old.fate == Fate::SetAside && !old.is_released => {
            let text = format!("may have lost writes{files}; {node} will save its data as a point{overrun}");
            (ProblemReason::WritesSetAside, text, "dunlin volume ls".to_string())
        }
        (None, _) if old.is_overruled => {
            let text = if is_left_cache(view, old) {
                format!("is a cache whose earlier files have stayed on {node}")
            } else {
                format!("may lack writes that its earlier home {node} still has")
            };
            let look = if first.starts_with('/') { "ls -lt" } else { "docker volume inspect" };
            let remedy = match view.find_live_overlap(old) {
                Some(live) => format!("dunlin volume home {} NODE # {node} still uses that", quoted(&live.0)),
                None if is_left_cache(view, old) => {
                    format!("{look} {} # on {node}: this is the only copy of those files", quoted(&first))
                }
                None => format!("{look} {} # on {node}: take what you need, then delete it", quoted(&first)),
            };
            (ProblemReason::WritesSetAside, text, remedy)
        }
        (None, _) if old.group == RENAMED => {
            let text = format!("was in the way on {node}, and may have files or edits that the data in use lacks");
            (
                ProblemReason::WritesSetAside,
                text,
                format!("ls -lt {} # take what you need, then delete it", quoted(&first)),
            )
        }
        (None, _) => return None,
    };
    Some(ProblemRow { node: Some(node), remedy, ..ProblemRow::new(&reason, SubjectKind::Volume, first, text) })
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::NodeId;
    use dunlin_gossip::model::MovedData;

    use super::*;

    #[test]
    fn evidence_of_lost_writes_is_no_effect_of_a_lost_node() {
        let node = NodeId([1; 16]);
        let mut old = OldData::new(node, GroupId(1), MovedData::new(), Fate::SetAside);
        assert!(awaits_comparison(&old));
        assert!(!awaits_comparison(&OldData { point: Some("e69fa246".into()), ..old.clone() }));
        old.changes.add("data/rows");
        assert!(!awaits_comparison(&old));
    }
}
