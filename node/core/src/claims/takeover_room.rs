//! Keeps the room of a standby free for the services whose data it takes over.
//!
//! The other replicas of a lost home are placed seconds before its lease expires. The standby declines those that would
//! leave the takeover without room, and the next node of their ladders claims them. Other nodes need not know that.

use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Mode, ReplicaKey, Service, ServiceKey, ServiceSpec, Slot};
use dunlin_gossip::time::Duration;
use dunlin_placement::ports::fixed_ports;
use dunlin_placement::{self as placement, Room};

use crate::view::{View, held};

/// How long after the loss of a home its standby keeps the room. That covers the lease and the half minute that a home
/// may get to return.
pub(super) const KEEP_TIMEOUT: Duration = Duration::from_secs(60);

/// The takeovers of this node, from the loss of a home until its replicas are claimed here. Each has its lost replicas.
#[derive(Default)]
pub(crate) struct Takeovers(Vec<Vec<(ReplicaKey, Arc<Service>)>>);

impl Takeovers {
    /// Finds the takeovers from homes that were lost at most [`KEEP_TIMEOUT`] ago.
    pub(crate) fn find(view: &View, is_recently_lost: impl Fn(NodeId) -> bool) -> Self {
        let has_lost_claims =
            || view.nodes().iter().any(|(node, it)| !it.allocations.is_empty() && is_recently_lost(*node));
        let mut takeovers = Vec::new();
        for (_, record) in view.successions().of_node(view.me()) {
            let data = if is_recently_lost(record.home) && view.allows_takeover(record) {
                &record.members
            } else if record.home == view.me() && !record.replaced.is_empty() && has_lost_claims() {
                // The promotion is decided, but the services may not be claimed yet.
                &record.replaced
            } else {
                continue;
            };
            let Some(home) = data.keys().find_map(|name| view.volumes().get(name)) else { continue };

            let mut replicas = Vec::new();
            for key in &view.data_set(home.node, data.keys()).services {
                let Some(current) = view.services().get(key) else { continue };
                let Mode::Replicated(count) = current.service.mode else { continue };
                let slots = (1..=count).map(|slot| ReplicaKey { service: key.clone(), slot: Slot::Number(slot) });
                let lost = slots.filter(|replica| is_only_on_lost_nodes(view, replica));
                replicas.extend(lost.map(|replica| (replica, Arc::clone(&current.service))));
            }
            if !replicas.is_empty() {
                takeovers.push(replicas);
            }
        }
        Self(takeovers)
    }

    /// True if a takeover is to bring a replica of this service here.
    pub(super) fn includes(&self, service: &ServiceKey) -> bool {
        self.0.iter().flatten().any(|(replica, _)| replica.service == *service)
    }

    /// True if a claim would take the room or a port that a takeover needs, or would have to avoid its services.
    /// The claim frees the room of the own allocations that it `replaces`.
    pub(crate) fn conflicts_with(
        &self,
        view: &View,
        service: &ServiceKey,
        spec: &ServiceSpec,
        replaces: &[AllocId],
    ) -> bool {
        if self.0.is_empty() || self.includes(service) {
            return false;
        }
        let Some(candidate) = view.own_candidate() else { return false };

        let replaced = replaces.iter().filter_map(|id| view.allocation(view.me(), *id));
        let freed = replaced.fold(Room::default(), |sum, alloc| {
            sum.plus(&Room { base: alloc.reservation.minus(&alloc.learnt), ..held(alloc) })
        });
        let mut free = candidate.without_learnt().room;
        for replicas in &self.0 {
            let mut firm = Room::default();
            // The last replica needs its whole reservation, and the others shrink for it.
            let mut soft = Room::default();
            let mut is_excluded = false;
            // The current round may have claimed some of them.
            for (replica, other) in replicas.iter().filter(|(replica, _)| is_only_on_lost_nodes(view, replica)) {
                firm = firm.plus(&firm_room(&other.spec));
                soft = soft.max_each(&Room::needed(&other.spec).minus(&firm_room(&other.spec)));
                is_excluded |= have_same_port(spec, &other.spec) || view.must_be_apart(service, &replica.service);
            }

            // The standby refuses a takeover that does not fit even now.
            let needed = firm.plus(&soft);
            if !free.holds(&needed) {
                continue;
            }
            if is_excluded || !free.plus(&freed).holds(&needed.plus(&firm_room(spec))) {
                return true;
            }
            free = free.minus(&firm);
        }
        false
    }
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
    fixed_ports(one).any(|(_, port)| fixed_ports(other).any(|(_, it)| it == port))
}
