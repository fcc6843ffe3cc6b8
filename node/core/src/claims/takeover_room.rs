//! Keeps the room of a standby free for the services whose data it takes over.
//!
//! The other replicas of a lost home are placed seconds before its lease expires. The standby declines those that would
//! leave the takeover without room, and the next node of their ladders claims them. Other nodes need not know that.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::model::{Mode, ReplicaKey, ServiceKey, ServiceSpec, Slot};
use dunlin_gossip::time::{Duration, Instant};
use dunlin_placement::{self as placement, Room};

use super::round::Attempt;
use super::scheduler::Scheduler;
use crate::data::failover::conditions::is_in_force;
use crate::view::{View, held};

/// How long a standby declines a replica if no takeover comes. That covers the lease and the half minute that a home
/// may get to return.
const KEEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The lost replicas that this node is to run because of one takeover.
struct Takeover<'a> {
    /// Their services, once for each replica.
    replicas: Vec<(&'a ServiceKey, &'a ServiceSpec)>,
}

impl Takeover<'_> {
    fn firm_room(&self) -> Room {
        self.replicas.iter().fold(Room::default(), |sum, (_, spec)| sum.plus(&firm_room(spec)))
    }

    /// The last replica needs its whole reservation, and the others shrink for it.
    fn needed_room(&self) -> Room {
        let soft = self.replicas.iter().map(|(_, spec)| Room::needed(spec).minus(&firm_room(spec)));
        self.firm_room().plus(&soft.fold(Room::default(), |most, room| most.max_each(&room)))
    }
}

impl Scheduler {
    /// True if this node must not make a claim yet, because a takeover needs its room or its ports.
    pub(crate) fn keeps_room_from(&self, view: &View, attempt: &Attempt, now: Instant) -> bool {
        let takeovers = list_takeovers(view);
        let service = &attempt.replica.service;
        let is_taken_over = takeovers.iter().flat_map(|it| &it.replicas).any(|(key, _)| *key == service);
        let is_overdue = self.schedule.since(&attempt.replica).is_some_and(|since| since + KEEP_TIMEOUT <= now);
        if takeovers.is_empty() || is_taken_over || is_overdue {
            return false;
        }
        let Some(candidate) = view.own_candidate() else { return false };

        let spec = &attempt.current.service.spec;
        let replaced = attempt.replaces.iter().filter_map(|id| view.allocation(view.me(), *id));
        let freed = replaced.fold(Room::default(), |sum, alloc| {
            sum.plus(&Room { base: alloc.reservation.minus(&alloc.learnt), ..held(alloc) })
        });
        let mut free = candidate.without_learnt().room;
        for takeover in takeovers {
            let needed = takeover.needed_room();
            // The standby refuses a takeover that does not fit even now.
            if !free.holds(&needed) {
                continue;
            }
            let mut others = takeover.replicas.iter();
            if others.any(|(key, other)| have_same_port(spec, other) || view.must_be_apart(service, key))
                || !free.plus(&freed).holds(&needed.plus(&firm_room(spec)))
            {
                return true;
            }
            free = free.minus(&takeover.firm_room());
        }
        false
    }
}

/// The services that this node is to run because of a takeover, and that still have a lost replica.
pub(super) fn list_awaited_services(view: &View) -> BTreeSet<&ServiceKey> {
    list_takeovers(view).into_iter().flat_map(|it| it.replicas).map(|(key, _)| key).collect()
}

/// The takeovers of this node, from the loss of a home until the replicas are claimed here.
fn list_takeovers(view: &View) -> Vec<Takeover<'_>> {
    let mut takeovers = Vec::new();
    for (_, record) in view.successions().iter() {
        let is_standby = record.standby() == Some(view.me());
        let data = if is_standby && !view.is_up(record.home) && is_in_force(view, record) {
            &record.members
        } else if record.home == view.me() {
            &record.replaced
        } else {
            continue;
        };
        let Some(home) = data.keys().find_map(|name| view.volumes().get(name)) else { continue };

        let mut replicas = Vec::new();
        for key in &view.data_set(home.node, data.keys()).services {
            let Some((key, current)) = view.services().get_key_value(key) else { continue };
            let Mode::Replicated(count) = current.service.mode else { continue };
            let slots = (1..=count).map(|slot| ReplicaKey { service: key.clone(), slot: Slot::Number(slot) });
            replicas.extend(slots.filter(|it| is_only_on_lost_nodes(view, it)).map(|_| (key, &current.service.spec)));
        }
        if !replicas.is_empty() {
            takeovers.push(Takeover { replicas });
        }
    }
    takeovers
}

fn is_only_on_lost_nodes(view: &View, replica: &ReplicaKey) -> bool {
    view.of_replica(replica).map(|(node, ..)| view.is_up(node)).max() == Some(false)
}

/// The room that a replica keeps on a full node.
fn firm_room(spec: &ServiceSpec) -> Room {
    Room { base: placement::firm_reservation(spec), ..Room::needed(spec) }
}

/// True if two services publish the same fixed port.
fn have_same_port(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let mut fixed = one.ports.iter().filter(|port| port.published.is_some());
    fixed.any(|port| other.ports.iter().any(|it| (it.protocol, it.published) == (port.protocol, port.published)))
}
