//! P12: data that is copied, moved, promoted or restored is a state that its group had, and no write is destroyed.
//! The shell calls most checks at the step that they are about.

use dunlin_core::contract::Promotion;
use dunlin_core::data::standby::MAX_LAG;
use dunlin_core::{Node, query};
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{
    AllocId, CopyState, Fate, GroupId, MoveId, MovedData, OldData, PointKind, ReplicaKey, ServiceKey, VolumeName,
};
use dunlin_gossip::wire::{Kind, RecordId};

use super::Broken;
use crate::check::subjects::Subjects;
use crate::check::{node_view, p13_failover};
use crate::world::World;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};
use crate::world::store::{Content, Files, Origin, Sealed, Version};
use crate::world::workload::Behaviour;

const PROMISE: &str = "p12-data";
/// The time beyond [`MAX_LAG`] that a home has to notice the lag and to write its record.
const LAG_SLACK: Nanos = 10 * SECOND;
/// A stop signal may come this long after the decision, because clients have cached the replica's address.
const STOP_DELAY: Nanos = 30 * SECOND;

fn report(world: &mut World, no: HostNo, topic: &str, what: &str) {
    world.violation(PROMISE, Subjects::of_hosts([no]).with_topic(topic), format!("host {no} {what}"));
}

/// Records the state that the data in a host's places is in.
pub(crate) fn record_state(world: &mut World, no: HostNo) {
    let store = world.store(no);
    let content = store.content(store.places.keys());
    world.data.states.insert(content);
}

/// Checks that some disk still has each write of the versions that a host had before a change.
pub(crate) fn check_change(world: &mut World, no: HostNo, before: Vec<Version>) {
    record_state(world, no);
    let all = || world.store(no).versions().chain(world.hosts.iter().flat_map(|host| host.disk.data.versions()));
    let is_kept = |version: Version| {
        world.store(no).versions().any(|it| it == version) || all().any(|it| world.data.includes(it, version))
    };
    if let Some(version) = before.into_iter().find(|version| *version > 0 && !is_kept(*version)) {
        report(world, no, "destroyed", &format!("destroys the last copy of write {version}"));
    }
}

/// True if a host has a copy for a move or a restore, and cannot know that a fault has taken the original since: the
/// node that has sent it still counts as up, or the order that names that node is gone.
pub(crate) fn is_original_lost_unseen(world: &World, no: HostNo, group: GroupId) -> bool {
    let Some(cut) = world.store(no).copies.get(&group).filter(|cut| cut.protected.is_empty()) else { return false };
    let (Some(source), Some(node)) = (cut.source, world.hosts[no as usize].node.get()) else { return false };

    // A host that loses its disk gets a new id.
    let is_lost = world.by_id.get(&source).is_none_or(|host| world.data.losses.get(host) >= Some(&cut.at));
    let orders = node.gossip().state().siblings(&RecordId::data_move(MoveId(group.0)));
    let is_ordered = orders.iter().any(|record| record.payload().is_some());
    is_lost && (node.view().is_up(source) || !is_ordered)
}

/// Checks that no process writes to data that is sent for the last time, saved or replaced.
pub(crate) fn check_unused<'a>(world: &mut World, no: HostNo, mut names: impl Iterator<Item = &'a VolumeName>) {
    let running = world.hosts[no as usize].processes.all.values().filter(|process| process.runs());
    let used: Vec<VolumeName> = running.flat_map(|process| world.data.volumes_in(process)).collect();
    if let Some(name) = names.find(|name| used.contains(name)) {
        report(world, no, "in-use", &format!("gives up or replaces {name} while a process writes to it"));
    }
}

/// Checks that copies are one state of their group, and that those of a move have all writes of their source.
pub(crate) fn check_installation(world: &mut World, no: HostNo, seals: &[(VolumeName, Sealed)]) {
    check_unused(world, no, seals.iter().map(|(name, _)| name));
    let is_same = |state: &Content| seals.iter().all(|(name, seal)| state.get(name) == Some(&seal.files.version));
    if !world.data.states.iter().any(is_same) {
        report(world, no, "torn", "installs a state that its group never had");
    }
    for (name, seal) in seals {
        let Origin::Move(source, at) = seal.origin else { continue };
        let is_intact = world.data.losses.get(&source).is_none_or(|lost| *lost < at);
        // An operator may have made the source the home again since.
        let view = world.hosts[source as usize].node.get().map(Node::view);
        let is_back = view.is_some_and(|view| view.volumes().get(name).is_some_and(|home| home.since != seal.since));
        let left = world.store(source).places.get(name).filter(|_| is_intact && !is_back);
        if left.is_some_and(|files| !world.data.includes(seal.files.version, files.version)) {
            report(world, no, "move", &format!("installs {name} without the last writes of host {source}"));
        }
    }
}

/// Checks that a node that takes a stream knows of no other home of its data.
pub(crate) fn check_offer(world: &mut World, from: HostNo, to: HostNo, roots: &MovedData) {
    let Some(node) = world.ready_node(to) else { return };
    let sender = world.hosts[from as usize].id;
    let homes = node.view().volumes();
    if roots.iter().any(|(name, since)| homes.get(name).is_some_and(|it| (it.node, it.since) != (sender, *since))) {
        report(world, to, "former-home", &format!("takes the cuts of the former home, host {from}"));
    }
}

/// Checks that no host which answers has a later state of the same data than the copy that is promoted.
pub(crate) fn check_promotion(world: &mut World, at: HostNo, promotion: &Promotion) {
    let Promotion { volume, to, group, .. } = promotion;
    let Some(holder) = world.by_id.get(to) else { return };
    let (since, chosen) = world.store(*holder).copies[group].members[volume].clone();
    let is_later = |(other_since, other): &(Hlc, Files)| {
        *other_since == since && other.version != chosen.version && world.data.includes(other.version, chosen.version)
    };
    let cuts = world.survey(at).flat_map(|(_, no)| world.store(no).copies.values());
    if cuts.filter_map(|cut| cut.members.get(volume)).any(is_later) {
        report(world, at, "promotion", &format!("promotes a copy of {volume}, although it can reach a later one"));
    }
}

/// Checks that a former standby gives its copy up only after the next one has got a cut, and that it sets aside the
/// writes that the home could not ask it for.
pub(crate) fn check_retirement(world: &mut World, no: HostNo, id: GroupId, kind: PointKind) {
    let Some(view) = world.ready_node(no).map(Node::view) else { return };
    let Some(cut) = world.store(no).copies.get(&id) else { return };
    for (name, since) in cut.roots() {
        if let Some((next, group)) = view.group_of(&name).filter(|(_, group)| group.members[&name] == since)
            && group.standby.is_none_or(|node| !world.data.copied.contains(&(next, node, name.clone())))
        {
            return report(world, no, "retired", &format!("gives {name} up before the next standby has it"));
        }
    }

    let Some(group) = view.data_groups().get(&id) else { return };
    let is_unheard = |(name, (since, files)): (&VolumeName, &(Hlc, Files))| {
        let own = world.by_id.get(&group.home).and_then(|home| world.store(*home).places.get(name));
        // The record of a home that has returned to a snapshot may end before this cut. The next lineage then shows the
        // point to be a fork, and `find_hidden_fork` checks that it is set aside.
        let published = group.lineages.get(name).zip(files.mark.as_ref());
        let is_beyond_record = published.is_some_and(|(live, cut)| !live.contains(cut) && !live.has_left(cut));
        group.members.get(name) == Some(since)
            && !is_beyond_record
            && world.data.unheard.contains(&files.version)
            && own.is_some_and(|own| !world.data.includes(own.version, files.version))
    };
    let is_forked = kind == PointKind::SetAside;
    if !group.members.is_empty() && group.standby.is_none_or(|next| !world.data.cuts.contains_key(&(id, next))) {
        report(world, no, "retired", "gives its copy up before the next standby has one");
    } else if cut.members.iter().any(is_unheard) && !is_forked {
        let what = format!("lets writes expire that the home has returned without: {cut:?} of {group:?}");
        report(world, no, "fork", &what);
    } else if is_forked && !may_fork(world, no, id) {
        report(world, no, "false-fork", "sets writes aside, although no disk and no operator has dropped any");
    }
}

fn may_fork(world: &World, no: HostNo, group: GroupId) -> bool {
    // A home that is cut off may feed a standby with writes that a takeover has dropped.
    let succession = world.ready_node(no).and_then(|node| node.view().successions().get(&group));
    !world.data.losses.is_empty()
        || world.data.failover.may_have_dropped_writes()
        || succession.is_some_and(|record| !record.takeovers.is_empty())
}

/// Checks that a point is set aside only if its data can have forked.
pub(crate) fn check_fork(world: &mut World, no: HostNo, point: &str) {
    let saved = &world.store(no).points[point];
    let is_ancestor = |(name, version): (&VolumeName, &Version)| {
        world.data.failover.latest.get(name).is_some_and(|latest| world.data.includes(*latest, *version))
    };
    let has_gone_back = !world.data.losses.is_empty() || world.data.failover.may_have_dropped_writes();
    if !has_gone_back && saved.content.iter().all(is_ancestor) {
        report(world, no, "false-fork", "sets a point aside, although the data in use has all its writes");
    }
}

/// Checks that an old home whose processes were idle sets its data aside only if the new home lacks some of it.
pub(crate) fn check_set_aside(world: &mut World, no: HostNo, names: &[VolumeName]) {
    let is_ancestor = |(name, version): (VolumeName, Version)| {
        world.data.failover.latest.get(&name).is_some_and(|latest| world.data.includes(*latest, version))
    };
    if world.data.idle.contains(&no) && world.store(no).content(names.iter()).into_iter().all(is_ancestor) {
        report(world, no, "false-fork", "sets data aside, although its new home has all of it");
    }
}

/// Checks that a home starts or moves nothing with older data than its standby has, if the standby could say so. A home
/// does not wait for a standby that it has just chosen.
pub(crate) fn check_not_stale(world: &mut World, no: HostNo, names: Vec<VolumeName>) {
    for name in names {
        let host = &world.hosts[no as usize];
        let Some(view) = host.node.get().map(Node::view) else { return };
        let Some((id, group)) =
            view.group_of(&name).filter(|(_, it)| it.home == host.id && it.state != CopyState::Copying)
        else {
            continue;
        };
        let Some(standby) = group.standby.and_then(|node| world.reach(no, node)) else { continue };
        let copy = world.store(standby).copies.get(&id).and_then(|cut| cut.members.get(&name));
        let Some((_, copy)) = copy.filter(|(since, _)| group.members.get(&name) == Some(since)) else { continue };
        let own = world.store(no).places.get(&name).map_or(0, |files| files.version);
        if !world.data.includes(own, copy.version) && !world.data.unheard.contains(&copy.version) {
            report(world, no, "stale", &format!("uses an older state of {name} than host {standby} has"));
        }
    }
}

/// Records that a host knows of data whose home is elsewhere. Runs at each commit.
pub(crate) fn record_homes(world: &mut World, no: HostNo) {
    let node = world.hosts[no as usize].node.get().filter(|_| !world.data.mounts.is_empty());
    if node.map(Node::view).is_some_and(|view| view.volumes().values().any(|home| home.node != view.me())) {
        world.data.homes_elsewhere.insert(no, world.now);
    }
}

/// Checks that a healthy process with data stops only for an operator's order or a shutdown, because its data has
/// another home, because its host's disk has returned to a snapshot from before its claim, or for a higher priority.
pub(crate) fn check_stop(world: &mut World, no: HostNo, alloc: AllocId) {
    let host = &world.hosts[no as usize];
    let Some(process) =
        host.processes.all.get(&alloc).filter(|it| (it.is_ready(world.now) || it.is_paused) && !it.is_stopping())
    else {
        return;
    };
    let replica = process.replica.clone();
    let names = world.data.volumes_in(process);
    let is_undisturbed = |node: &Node| {
        let service = node.view().services().get(&replica.service).map(|current| &current.service);
        let is_wanted = service
            .is_some_and(|it| it.mode.has(replica.slot) && Behaviour::of(&it.spec.workload) == process.behaviour);
        let is_home = |name| node.view().volumes().get(name).is_some_and(|home| home.node == host.id);
        is_wanted && names.iter().all(is_home) && query::moves(node).is_empty()
    };
    let was_elsewhere = world.data.homes_elsewhere.get(&no).is_some_and(|at| at + STOP_DELAY > world.now);
    let is_shutting_down = world.data.failover.departing.get(&no) == Some(&(host.boot, true));
    let is_unknown = host.node.get().is_some_and(|node| node.view().allocation(host.id, alloc).is_none());
    let mut runs = world.truth.runs.get(&replica).into_iter().flatten();
    let predates_old_disk = runs.any(|run| run.alloc == alloc && Some(run.boot) <= host.boot_before_old_disk);
    let is_exempt = names.is_empty()
        || host.node.get().is_some_and(|node| may_be_preempted(node, &replica))
        || (predates_old_disk && is_unknown)
        || was_elsewhere
        || is_shutting_down
        || p13_failover::may_stop_for_lease(world, no, process)
        || host.is_removed
        || world.operator.ordered.contains(&no);
    if !is_exempt && world.hosts.iter().filter_map(|it| it.node.get()).all(is_undisturbed) {
        let view = host.node.get().map(|node| node_view::describe_replica(node, &replica)).unwrap_or_default();
        report(world, no, "stop", &format!("stops {replica}, although its data stays there; it sees: {view}"));
    }
}

/// True if a node has a claim that is not ready, and that has a higher priority than a replica.
fn may_be_preempted(node: &Node, replica: &ReplicaKey) -> bool {
    let view = node.view();
    let priority = |key: &ServiceKey| view.services().get(key).map(|current| current.service.spec.priority);
    let mut claims = view.nodes().get(&view.me()).into_iter().flat_map(|known| known.allocations.values());
    claims.any(|it| it.phase.is_live() && !it.ready && priority(&it.replica.service) > priority(&replica.service))
}

/// Records the copies that a home lacks and cannot ask for. It may start without them. Runs once a second.
pub(crate) fn record_unheard(world: &mut World, no: HostNo) {
    let Some(view) = world.hosts[no as usize].node.get().map(Node::view) else { return };
    let mut unheard = Vec::new();
    for (id, group) in view.groups_on(view.me()) {
        let standby = group.standby.filter(|node| world.reach(no, *node).is_none());
        let Some(cut) = standby.and_then(|node| world.store(*world.by_id.get(&node)?).copies.get(id)) else {
            continue;
        };
        let own = world.store(no).content(cut.members.keys());
        let is_lacking = |(name, version): &(VolumeName, Version)| {
            own.get(name).is_none_or(|own| !world.data.includes(*own, *version))
        };
        unheard.extend(cut.content().into_iter().filter(is_lacking).map(|(_, version)| version));
    }
    world.data.unheard.extend(unheard);
}

/// Checks that a home calls a copy current only if it is. Runs once a second.
pub(crate) fn check_lag(world: &mut World, no: HostNo) {
    let now = world.now;
    let host = &world.hosts[no as usize];
    let node = world.ready_node(no).filter(|_| host.answers(now) && !host.disk.full && host.disk.slower == 0);
    let Some(view) = node.map(Node::view) else {
        world.data.stalls.insert(no, now);
        return;
    };
    let own = view.volumes_on(host.id);
    let groups = own.filter_map(|(name, _)| view.group_of(name));
    let current = groups.filter(|(_, group)| group.home == host.id && group.state == CopyState::Current);
    let cuts = current.map(|(id, group)| group.standby.and_then(|node| world.data.cuts.get(&(id, node))));
    let Some(oldest) = cuts.min() else { return };
    let lag = now - oldest.copied().unwrap_or(0);
    // An agent that has started needs the standby's answer.
    let has_had_time = now - world.data.stalls.get(&no).copied().unwrap_or(0) > 2 * LAG_SLACK;
    if lag > MAX_LAG.as_secs() * SECOND + LAG_SLACK && has_had_time {
        world.data.stalls.insert(no, now);
        report(world, no, "lag", &format!("calls a copy current that is {} s behind", lag / SECOND));
    }
}

/// Finds a host with writes that the data in use lacks, and that no listed point keeps for good.
fn find_hidden_fork(world: &World, node: &Node, name: &VolumeName) -> Option<HostNo> {
    let home = *world.by_id.get(&node.view().volumes().get(name)?.node)?;
    let mut kept = world.data.rolled_back.clone();
    kept.insert(world.store(home).places.get(name)?.version);
    for old in node.gossip().state().of_kind(Kind::OLD_DATA).filter_map(|(_, record)| record.read_as::<OldData>()) {
        let Some(store) = world.by_id.get(&old.node).map(|no| world.store(*no)) else { continue };
        if !old.is_released && old.fate != Fate::Point && old.members.contains_key(name) {
            kept.extend(store.places.get(name).map(|files| files.version));
        }
        let point = old.point.and_then(|id| store.points.get(&id)).filter(|it| it.point.kind == PointKind::SetAside);
        kept.extend(point.and_then(|point| point.content.get(name)));
    }

    (0..world.host_count()).filter(|no| world.is_managed(*no)).find(|no| {
        let store = world.store(*no);
        let saved = store.points.values().filter_map(|point| point.content.get(name).copied());
        let mut versions = saved.chain(store.places.get(name).map(|files| files.version));
        versions.any(|version| !kept.iter().any(|other| world.data.includes(*other, version)))
    })
}

/// Checks that each volume has one home and a current standby, and that no order, unsaved old data or hidden fork is
/// left.
pub(super) fn check_settled(world: &World) -> Result<(), Broken> {
    let node = world.checked_hosts().find_map(|host| host.node.get());
    let Some(node) = node.filter(|_| !world.data.mounts.is_empty()) else { return Ok(()) };
    let broken = |detail| Err(Broken { invariant: PROMISE, about: Subjects::default(), detail });
    let state = node.gossip().state();
    let records = |kind| state.of_kind(kind).map(|(_, record)| record).filter(|record| record.payload().is_some());
    let is_up = |node| world.by_id.get(&node).is_some_and(|no| world.is_managed(*no));
    if records(Kind::DATA_MOVE).next().is_some() {
        return broken(format!("an order is left: {:?}", query::moves(node)));
    }
    let mut old_data = records(Kind::OLD_DATA).filter_map(|record| record.read_as::<OldData>());
    if let Some(old) = old_data.find(|old| old.fate != Fate::Left && !old.is_released && is_up(old.node)) {
        return broken(format!("old data is left: {old:?}"));
    }
    let needs_standby = records(Kind::PROTECTION).next().is_some();
    for (name, _) in node.view().volumes().iter().filter(|(_, home)| is_up(home.node)) {
        if state.siblings(&RecordId::volume(name)).iter().filter(|record| record.payload().is_some()).count() > 1 {
            return broken(format!("{name} has several homes"));
        }
        let group = node.view().group_of(name);
        let last_cut = group.and_then(|(id, group)| world.data.cuts.get(&(id, group.standby?)));
        let is_current = group.is_some_and(|(_, group)| group.state == CopyState::Current)
            && last_cut.is_some_and(|at| at + LAG_SLACK > world.now);
        if needs_standby && !is_current {
            return broken(format!("{name} has no current standby: {group:?}"));
        }
        if needs_standby && let Some(no) = find_hidden_fork(world, node, name) {
            return broken(format!(
                "host {no} has writes to {name} that its home lacks, and no problem names them: {:?}",
                (world.store(no), group)
            ));
        }
    }
    Ok(())
}
