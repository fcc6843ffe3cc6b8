//! Finds the node of a stack's *group*: its services that talk through their host, and have one replica each.
//!
//! The group's node is not recorded. It is where the members' data is, or else where a member runs. If the members can
//! never share a node, they form no group and are placed like other services.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Affinity, Phase, RefusalReason, ReplicaKey, ServiceKey, ServiceSpec, Slot, StackName, VolumeName,
};
use dunlin_placement::{self as placement, Candidate, ConstraintSet, Group, Room, WaitingReplica, device};

use super::{View, offered};

/// A service of a group.
type Member<'a> = (&'a ServiceKey, &'a ServiceSpec);

/// Why services that talk through their host cannot share a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Apart {
    /// Two of them publish this port.
    SamePort(u16),
    /// One must avoid another, or must be near a service outside the group.
    Affinity,
    /// They have data on several nodes.
    Data,
    /// No node could run all of them, and has their data.
    Constraints,
    /// Some could not start on a node, and no other node can take all of them now.
    Refused,
}

impl View {
    /// The groups of all stacks.
    pub(super) fn groups(&self) -> BTreeMap<StackName, Group> {
        let stacks: BTreeSet<&StackName> = self.together.iter().map(|key| &key.stack).collect_set();
        stacks.into_iter().filter_map(|stack| Some((stack.clone(), self.find_group(stack)?.ok()?))).collect_map()
    }

    /// The services of a stack that talk through their host, whatever their number of replicas.
    pub(crate) fn together_in<'a>(&'a self, stack: &'a StackName) -> impl Iterator<Item = &'a ServiceKey> {
        self.together.range(ServiceKey::before_all(stack)..).take_while(move |key| key.stack == *stack)
    }

    /// True if a service talks through its host.
    pub(crate) fn is_together(&self, service: &ServiceKey) -> bool {
        self.together.contains(service)
    }

    /// The group of a stack, or the reason why its members stay apart. None if it has fewer than two members.
    pub(crate) fn find_group(&self, stack: &StackName) -> Option<Result<Group, Apart>> {
        let services = self.together_in(stack).filter_map(|key| Some((key, &self.services.get(key)?.service)));
        let single =
            services.filter(|(_, service)| service.mode.count() == Some(1) && service.spec.autoscale.is_none());
        let members: Vec<Member<'_>> = single.map(|(key, service)| (key, &service.spec)).collect();
        (members.len() > 1).then(|| self.locate_group(&members))
    }

    fn locate_group(&self, members: &[Member<'_>]) -> Result<Group, Apart> {
        check_compatible(members)?;
        let mut of_users = self.volumes_of_users();
        let mut volumes: Vec<VolumeName> = Vec::new();
        for (key, spec) in members {
            volumes.extend(self.ties(key, spec));
            volumes.extend(of_users.remove(*key).into_iter().flatten());
        }
        let homes: BTreeSet<NodeId> = volumes.iter().filter_map(|volume| self.locate_volume(volume)).collect_set();
        if homes.len() > 1 {
            return Err(Apart::Data);
        }
        let mut nodes = self.suitable_nodes(members);
        nodes.retain(|node| homes.iter().all(|home| home == node));
        if nodes.is_empty() {
            return Err(Apart::Constraints);
        }
        // A group with data cannot evade a node that refuses a member.
        let suitable = nodes.len();
        for (key, _) in members.iter().filter(|_| homes.is_empty()) {
            for node in self.refusing_member(key) {
                nodes.remove(&node);
            }
        }
        let mut claimed =
            members.iter().map(|(key, _)| self.staying_on(key).filter(|node| nodes.contains(node)).collect_set());
        let chosen = claimed.find(|claimed: &BTreeSet<NodeId>| !claimed.is_empty());
        let chosen = chosen.unwrap_or_else(|| self.with_room(members, &nodes));
        if !chosen.is_empty() {
            nodes = chosen;
        } else if nodes.len() < suitable {
            return Err(Apart::Refused);
        }
        Ok(Group { members: members.iter().map(|(key, _)| (*key).clone()).collect(), volumes, nodes })
    }

    /// The nodes that could run all these services if they ran nothing else. A node that is down, drained, cordoned or
    /// faulty counts too. Otherwise the members would part while it is away.
    fn suitable_nodes(&self, members: &[Member<'_>]) -> BTreeSet<NodeId> {
        let constraints: Vec<ConstraintSet<'_>> = members.iter().map(|(_, spec)| ConstraintSet::of(spec)).collect();
        let needed = least_needed_by(members);
        let suits = |node: &NodeId| {
            let Some(header) = self.nodes.get(node).and_then(|known| known.header.as_deref()) else { return false };
            let units = device::whole(&header.supply);
            let can_run = |(key, spec): &Member<'_>| {
                let taint = self.orders_of(*node).find_untolerated_taint(&spec.placing.tolerations, None);
                (header.drivers.contains(&spec.workload.driver()) || header.fault_for(&spec.workload).is_some())
                    && device::fits(&spec.placing.devices, &header.supply, &units)
                    && (taint.is_none() || self.staying_on(key).any(|at| at == *node))
            };
            offered(header).holds(&needed)
                && constraints.iter().all(|set| set.violated(*node, header).is_none())
                && members.iter().all(can_run)
        };
        self.nodes.iter().map(|(node, _)| *node).filter(suits).collect_set()
    }

    /// The nodes on which a member could not start, and has not started since. Expired refusals count, so that the
    /// group does not return after each backoff. A member that crashes is no reason to move the others.
    fn refusing_member<'a>(&'a self, service: &'a ServiceKey) -> impl Iterator<Item = NodeId> + 'a {
        let revision = self.services.get(service).map(|current| current.revision);
        let all = self.refusals_of(service).flat_map(|(_, by)| by);
        all.filter_map(move |(node, refusal)| {
            let is_at_start = matches!(
                refusal.reason,
                RefusalReason::PortTaken(_) | RefusalReason::StartFailed(_) | RefusalReason::NoDriver
            );
            (is_at_start && Some(refusal.revision) == revision && !self.has_started(service, *node)).then_some(*node)
        })
    }

    /// True if a service has a valid claim on a node, and its workload has started there.
    fn has_started(&self, service: &ServiceKey, node: NodeId) -> bool {
        let mut claims = self.of_service(service).filter(|(at, _, alloc)| *at == node && alloc.phase.is_live());
        claims.any(|(.., alloc)| alloc.ready_once || !matches!(alloc.phase, Phase::Pending | Phase::Starting))
    }

    /// True if a service talks through its host, and such services of its stack run on several nodes.
    pub(crate) fn is_group_split(&self, service: &ServiceKey) -> bool {
        let mut nodes = self.together_in(&service.stack).flat_map(|member| self.staying_on(member));
        self.is_together(service) && nodes.next().is_some_and(|first| nodes.any(|other| other != first))
    }

    /// The nodes with a valid claim of a service that is not about to leave.
    fn staying_on<'a>(&'a self, service: &'a ServiceKey) -> impl Iterator<Item = NodeId> + 'a {
        let claims = self.of_service(service).filter(|(node, _, alloc)| alloc.phase.is_live() && self.is_up(*node));
        claims.filter(|(node, _, alloc)| !self.is_leaving(*node, alloc)).map(|(node, ..)| node)
    }

    /// Those of `nodes` that can take all members now. Reservations shrink only if no node has the room otherwise.
    fn with_room(&self, members: &[Member<'_>], nodes: &BTreeSet<NodeId>) -> BTreeSet<NodeId> {
        let takes_all = |candidate: &Candidate<'_>, needed: &Room| {
            nodes.contains(&candidate.node)
                && candidate.room.holds(needed)
                && members.iter().all(|member| fits(*member, candidate))
        };
        let needed = needed_by(members);
        let free: BTreeSet<NodeId> =
            self.each_candidate().filter(|it| takes_all(it, &needed)).map(|it| it.node).collect_set();
        if !free.is_empty() {
            return free;
        }

        let least = least_needed_by(members);
        let shrunk = self.each_candidate().map(Candidate::without_learnt);
        shrunk.filter(|it| takes_all(it, &least)).map(|it| it.node).collect_set()
    }

    /// The node to which a member must move from `node`, because its group is there. None if it would not fit there, or
    /// while the group may yet have to move on.
    pub(crate) fn group_elsewhere(&self, service: &ServiceKey, spec: &ServiceSpec, node: NodeId) -> Option<NodeId> {
        if !self.is_together(service) {
            return None;
        }
        let group = self.find_group(&service.stack)?.ok()?;
        if !group.members.contains(service) || group.nodes.contains(&node) {
            return None;
        }
        // A working member does not follow one that fails on node after node.
        let is_failing = |member: &ServiceKey| {
            self.refusing_member(member).next().is_some()
                && !self.staying_on(member).any(|at| self.has_started(member, at))
        };
        if group.members.iter().any(|member| member != service && is_failing(member)) {
            return None;
        }
        let mut occupied = group.members.iter().flat_map(|member| self.staying_on(member));
        occupied.find(|other| {
            let candidate = self.nodes.get(other).and_then(|known| self.candidate(*other, known));
            group.nodes.contains(other)
                && candidate.is_some_and(|candidate| fits((service, spec), &candidate.without_learnt()))
        })
    }
}

fn needed_by(members: &[Member<'_>]) -> Room {
    members.iter().fold(Room::default(), |sum, (_, spec)| sum.plus(&Room::needed(spec)))
}

/// The room that the members need on a full node. The last one needs its whole reservation, and the others shrink.
fn least_needed_by(members: &[Member<'_>]) -> Room {
    let mut needed = Room::default();
    let mut soft = Room::default();
    for (_, spec) in members {
        let firm = Room { base: placement::firm_reservation(spec), ..Room::needed(spec) };
        needed = needed.plus(&firm);
        soft = soft.max_each(&Room::needed(spec).minus(&firm));
    }
    needed.plus(&soft)
}

fn fits((service, spec): Member<'_>, candidate: &Candidate<'_>) -> bool {
    let replica = ReplicaKey { service: service.clone(), slot: Slot::Number(1) };
    placement::misfit(&WaitingReplica { replica: &replica, spec, refused_by: &[] }, candidate).is_none()
}

/// Checks that the members' ports and affinities let them share a node.
fn check_compatible(members: &[Member<'_>]) -> Result<(), Apart> {
    let mut publishers = BTreeMap::new();
    for (key, spec) in members {
        for (protocol, number) in spec.ports.iter().filter_map(|port| Some((port.protocol, port.published?))) {
            if publishers.insert((protocol, number), key).is_some_and(|other| other != key) {
                return Err(Apart::SamePort(number));
            }
        }
        let is_in_the_way = |affinity: &Affinity| {
            let target = affinity.target(&key.stack);
            let is_member = members.iter().any(|(other, _)| **other == target);
            affinity.weight.is_none() && target != **key && affinity.anti == is_member
        };
        if spec.placing.affinities.iter().any(is_in_the_way) {
            return Err(Apart::Affinity);
        }
    }
    Ok(())
}
