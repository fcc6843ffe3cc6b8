//! P13: data with failover has one writer, a takeover loses little and happens only if the home has failed, and the
//! lease stops no service whose host has not failed.
//!
//! One writer means that no two hosts acknowledge writes to clients outside the group. A fenced process writes on, but
//! acknowledges nothing, so its writes count neither as a second writer nor as a loss. P12 checks that they are kept.
//! A process acknowledges a write as soon as its pause ends, so one that continues after a takeover is a second writer.
//!
//! An operator's override, a disk that goes back in time, or a suspended host ends the promises about writers and
//! takeovers. A restore ends only those about takeovers.

use dunlin_core::Node;
use dunlin_core::data::failover::MAX_LOSS;
use dunlin_core::lease::terms::LEASE;
use dunlin_core::query::ask::{Change, Supposed, suppose};
use dunlin_gossip::model::{Arming, ProtectionLevel, VolumeName, VoterList};
use dunlin_gossip::wire::{Kind, Record};

use super::{Broken, p16_visitors};
use crate::check::subjects::Subjects;
use crate::world::World;
use crate::world::data::ADDED_VOLUME;
use crate::world::net::HostNo;
use crate::world::queue::{Nanos, SECOND};
use crate::world::workload::Process;

const PROMISE: &str = "p13-failover";
/// A voter grants leases once its agent has run for this long.
const VOTER_WARM_UP: Nanos = (LEASE.as_secs() + 2) * SECOND;
/// The longest time from the end of a fault to the stop or the takeover that it has caused.
const AFTERMATH: Nanos = 30 * SECOND;
/// Each host notices an outage of the whole network that lasts this long.
const LONG_OUTAGE: Nanos = 8 * SECOND;
/// A host that returns from such an outage within this time of the others has no fault of its own.
const LATE_RETURN: Nanos = 20 * SECOND;
/// The longest time from a home's decision to arm a group until its record shows that, plus the age of a fresh cut.
const ARMING_TIME: Nanos = 20 * SECOND;
/// The time in which services survive the loss of a host. A standby that has just booted waits for 30 s.
pub(super) const SURVIVAL_TIME: Nanos = 50 * SECOND;

fn report(world: &mut World, no: HostNo, topic: &str, what: &str) {
    world.violation(PROMISE, Subjects::of_hosts([no]).with_topic(topic), format!("host {no} {what}"));
}

fn is_promised(world: &World) -> bool {
    is_one_writer_promised(world) && !world.data.failover.has_restored
}

fn is_one_writer_promised(world: &World) -> bool {
    let failover = &world.data.failover;
    failover.is_asked
        && !failover.is_overridden
        && world.data.losses.is_empty()
        && world.hosts.iter().all(|host| host.suspended.is_none())
}

/// Checks an acknowledged write before it is made.
pub(crate) fn check_write(world: &mut World, no: HostNo, name: &VolumeName) {
    let is_fresh = world.data.failover.installed.remove(&(no, name.clone()));
    if !is_one_writer_promised(world) {
        return;
    }

    let is_writer = |other: &HostNo| {
        let mut running =
            world.hosts[*other as usize].processes.all.values().filter(|process| process.can_acknowledge());
        *other != no && running.any(|process| world.data.volumes_in(process).contains(name))
    };
    if let Some(other) = world.data.failover.writers[name].iter().copied().find(is_writer) {
        return report(world, no, "writers", &format!("acknowledges a write to {name} while host {other} does"));
    }

    let Some(latest) = world.data.failover.latest.get(name).copied().filter(|_| is_promised(world)) else { return };
    let own = world.store(no).places.get(name).map_or(0, |files| files.version);
    if world.data.includes(own, latest) {
        return;
    }
    let lost =
        world.data.first_acknowledged_after(own, latest).map_or(0, |first| world.data.written_at(latest) - first);
    // A volume that the old home has created in its last seconds is in no copy, so the new home creates it again.
    let is_new =
        own == 0 && name.0.ends_with(ADDED_VOLUME) && world.data.copied.iter().all(|(.., copied)| copied != name);
    if !is_fresh && !is_new {
        report(world, no, "old-data", &format!("acknowledges a write to {name} without those of the last home"));
    } else if lost > (MAX_LOSS + LEASE).as_secs() * SECOND {
        report(world, no, "loss", &format!("has taken {name} over without {} s of acknowledged writes", lost / SECOND));
    }
}

/// Checks that a home which loses its data to a takeover has had a fault that its standby had not.
pub(crate) fn check_takeover(world: &mut World, no: HostNo, home: HostNo) {
    if is_promised(world) && !world.data.failover.failed_at.contains_key(&home) {
        report(world, no, "needless", &format!("takes over from host {home}, which has not failed"));
    }
}

/// Checks that a home arms no standby that has booted and still has an old cut. Runs once a second.
pub(crate) fn check_arming(world: &mut World, no: HostNo) {
    let Some(view) = world.hosts[no as usize].node.get().map(Node::view) else { return };
    let own = view.successions().of_node(view.me()).filter(|(_, record)| record.home == view.me());
    let armed: Vec<_> = own.filter_map(|(id, record)| Some((*id, *world.by_id.get(&record.standby()?)?))).collect();
    let before = world.data.failover.armed.insert(no, armed.iter().map(|(id, _)| *id).collect()).unwrap_or_default();
    if world.data.stalls.get(&no).is_some_and(|at| at + ARMING_TIME > world.now) {
        return;
    }

    for (id, standby) in armed.into_iter().filter(|(id, _)| !before.contains(id)) {
        let boot = world.hosts[standby as usize].boot;
        if world.store(standby).copies.get(&id).is_some_and(|it| it.boot != boot && it.at + ARMING_TIME < world.now) {
            report(world, no, "armed", &format!("arms host {standby}, which has had no cut since its boot"));
        }
    }
}

/// The answer of `whatif` on another host about the loss of these hosts.
pub(super) fn forecast_loss(world: &World, hosts: &[HostNo]) -> Option<Supposed> {
    let mut others = (0..world.host_count()).filter(|other| !hosts.contains(other));
    let node = others.find_map(|other| world.ready_node(other))?;
    let lose = |no: &HostNo| Change::Lose(format!("node={}", world.hosts[*no as usize].id));
    let loss: Vec<Change> = hosts.iter().map(lose).collect();
    suppose(node.view(), &node.voters().voters, &loss).ok()
}

/// True if `whatif` on another host says that all applications survive the loss of this one.
pub(crate) fn is_called_safe(world: &World, no: HostNo) -> bool {
    forecast_loss(world, &[no]).is_some_and(|it| it.applications.iter().all(|it| it.survives))
}

/// Checks that all volumes are in use again after a loss that `whatif` has called safe. Runs once a second.
pub(crate) fn check_survival(world: &mut World) {
    let now = world.now;
    let Some((no, _)) = world.data.failover.safe_loss.take_if(|(_, at)| *at + SURVIVAL_TIME <= now) else { return };
    let ready = world.hosts.iter().flat_map(|host| host.processes.all.values()).filter(|it| it.is_ready(now));
    let used: Vec<VolumeName> = ready.flat_map(|process| world.data.volumes_in(process)).collect();
    if let Some(name) = world.data.mounts.values().flatten().find(|name| !used.contains(name)) {
        let what = format!("was lost, which `whatif` had called safe, and nothing runs with {name}");
        report(world, no, "whatif", &what);
    }
}

/// True if a host may have had to stop a process for want of a lease. Without a fault of its own, it only pauses it.
pub(crate) fn may_stop_for_lease(world: &World, no: HostNo, process: &Process) -> bool {
    may_have_lost_lease(world, no)
        && (process.behaviour.is_exclusive || world.data.failover.failed_at.contains_key(&no))
}

/// Checks that no process is paused while its host reaches a majority. Runs once a second.
pub(crate) fn check_pauses(world: &mut World, no: HostNo) {
    let host = &world.hosts[no as usize];
    let has_paused = host.processes.all.values().any(|it| it.runs() && it.is_paused);
    // No agent can end a pause while its driver loses the commands, and it repeats them only after a while.
    let has_lost_commands = host.drops_commands_until > 0 && host.drops_commands_until + AFTERMATH > world.now;
    if has_paused && !has_lost_commands && !may_have_lost_lease(world, no) && world.is_managed(no) {
        report(world, no, "paused", "has a paused process, although it reaches a majority");
    }
}

fn may_have_lost_lease(world: &World, no: HostNo) -> bool {
    world.data.failover.outvoted_at.get(&no).is_some_and(|at| at + AFTERMATH > world.now)
}

/// True if a host reaches no other. A promotion there overrides failover only if it is forced.
pub(crate) fn is_cut_off(world: &World, no: HostNo) -> bool {
    world.survey(no).all(|(_, other)| other == no)
}

/// Records which hosts have a fault, and which lack a majority. Runs once a second.
pub(crate) fn record_faults(world: &mut World, no: HostNo) {
    if !world.data.failover.is_asked {
        return;
    }
    let now = world.now;
    let host = &world.hosts[no as usize];
    let is_well = host.answers(now) && !host.disk.full && host.disk.slower == 0;
    let steady = world.data.failover.steady.entry(no).or_insert((host.boot, 0));
    let has_booted = steady.0 != host.boot;
    if !is_well || has_booted {
        *steady = (host.boot, now);
    }
    let is_linked = |a: HostNo, b: HostNo| !world.net.is_partitioned(a, b) && !world.net.is_partitioned(b, a);
    let others = || (0..world.host_count()).filter(|other| *other != no);
    let is_left_out = others().any(|a| !is_linked(no, a) && others().any(|b| a != b && is_linked(a, b)));
    let voters = host.node.get().map(Node::voters).map_or(&[][..], |list| &list.voters);
    let grants = |voter: &HostNo| {
        let is_warm =
            world.data.failover.steady.get(voter).is_none_or(|(_, since)| *since == 0 || since + VOTER_WARM_UP < now);
        is_warm && (*voter == no || is_linked(no, *voter))
    };
    let granting = voters.iter().filter_map(|voter| world.by_id.get(voter).copied()).filter(grants).count();
    let is_outvoted = granting < VoterList::majority(voters.len());
    let is_linked_at_all = (0..world.host_count()).any(|a| (0..a).any(|b| is_linked(a, b)));
    let failover = &mut world.data.failover;
    if is_linked_at_all {
        failover.linked_at = now;
    } else if failover.linked_at + LONG_OUTAGE <= now {
        failover.outage_at = Some(now);
    }
    let is_late = is_left_out && failover.outage_at.is_none_or(|at| at + LATE_RETURN < now);
    if !is_well || has_booted || is_late {
        world.data.failover.failed_at.insert(no, now);
    }
    if !is_well || is_outvoted {
        world.data.failover.outvoted_at.insert(no, now);
    }
    if is_outvoted || !host.answers(now) {
        world.data.failover.outvoted_since.entry(no).or_insert(now);
    } else {
        world.data.failover.outvoted_since.remove(&no);
    }
}

/// Checks that no takeover is left undone, and that each group which can fail over is armed.
pub(super) fn check_settled(world: &World) -> Result<(), Broken> {
    let node = world.checked_hosts().find_map(|host| host.node.get());
    let Some(node) = node.filter(|_| world.data.failover.is_asked) else { return Ok(()) };
    let broken = |detail| Err(Broken { invariant: PROMISE, about: Subjects::default(), detail });
    let view = node.view();
    let is_up = |node| world.by_id.get(&node).is_some_and(|no| world.is_managed(*no));
    let protections = node.gossip().state().of_kind(Kind::PROTECTION).map(|(_, record)| record);
    let mut levels = protections.filter_map(Record::read_as::<dunlin_gossip::model::Protection>);
    let is_wanted = levels.any(|protection| protection.level == ProtectionLevel::Failover);
    for (id, group) in view.volumes().keys().filter_map(|name| view.group_of(name)) {
        let record = view.successions().get(&id);
        let state = record.filter(|record| record.home == group.home).map_or(Arming::Off, |record| record.state);
        let others = node.voters().voters.iter().filter(|voter| **voter != group.home && is_up(**voter)).count();
        let can_arm = others >= VoterList::majority(node.voters().voters.len())
            && record.is_none_or(|record| record.takeovers.len() < 3)
            && !p16_visitors::is_on_only_entry(world, node, id);
        let standby = group.standby.filter(|_| is_wanted && can_arm && is_up(group.home));
        if state != standby.map_or(Arming::Off, Arming::Armed) {
            return broken(format!("the failover of {group:?} is {record:?}"));
        }
    }
    Ok(())
}
