//! The facts about an autoscaled service that every node reads from its view.

use alloc::collections::BTreeSet;
use alloc::string::{String, ToString};

use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hash::{hash64, mix};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, Allocation, Autoscale, Metric, Phase, ServiceKey, SizeDecision, Slot};
use dunlin_gossip::time::Wall;
use dunlin_placement::rank::node_hash;

use crate::http::routes::is_enabled;
use crate::text::node_name;
use crate::view::{InForce, View};

/// A service in force that has `autoscale`.
#[derive(Clone, Copy, Debug)]
pub struct Scaled<'a> {
    pub(super) view: &'a View,
    pub(super) key: &'a ServiceKey,
    current: &'a InForce,
    /// Its setting.
    pub policy: Autoscale,
}

/// Why the load does not change a service's size.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Hold {
    Stopped,
    Pinned,
    /// The nodes disagree on the service's definition until a first wave has passed.
    Wave,
    /// A container has written to an unnamed volume or to a shipped file.
    Data,
    RoutesOff,
}

/// The node that decides a service's size: the live one with the highest hash, of those that can write.
#[must_use]
pub fn find_decider(view: &View, key: &ServiceKey) -> Option<NodeId> {
    let service = hash64(key.to_string().as_bytes());
    let able = view.each_candidate().map(|it| it.node).filter(|node| view.can_store(*node));
    able.max_by_key(|node| mix(service, node_hash(*node)))
}

impl<'a> Scaled<'a> {
    /// None for a service without `autoscale`.
    #[must_use]
    pub fn find(view: &'a View, key: &'a ServiceKey) -> Option<Self> {
        let current = view.services().get(key)?;
        Some(Self { view, key, current, policy: current.service.spec.autoscale? })
    }

    /// All services with `autoscale`.
    pub fn list(view: &'a View) -> impl Iterator<Item = Self> {
        let services = view.services().iter();
        services.filter_map(move |(key, current)| {
            Some(Self { view, key, current, policy: current.service.spec.autoscale? })
        })
    }

    /// The number of replicas that it should have.
    #[must_use]
    pub fn size(self) -> u32 {
        self.current.service.mode.count().unwrap_or(0)
    }

    /// The load of one replica, in thousandths.
    #[must_use]
    pub fn target_milli(self) -> u64 {
        self.policy.target_milli(self.current.service.spec.reservation.cpu_milli)
    }

    /// The allocations that this node has to measure.
    pub fn list_own(self) -> impl Iterator<Item = AllocId> + 'a {
        self.list_working().filter(move |(node, ..)| *node == self.view.me()).map(|(_, id, _)| id)
    }

    /// The processor time of a start is no load. That of an unhealthy replica is: the load may be the cause.
    fn list_working(self) -> impl Iterator<Item = (NodeId, AllocId, &'a Allocation)> {
        self.list_live().filter(|(.., it)| it.ready || (it.ready_once && it.phase == Phase::Unhealthy))
    }

    fn list_live(self) -> impl Iterator<Item = (NodeId, AllocId, &'a Allocation)> {
        self.view.of_service(self.key).filter(|(.., alloc)| alloc.phase.is_live())
    }

    /// The nodes that may see a part of the load, including those that are down.
    pub(super) fn list_reporters(self) -> BTreeSet<NodeId> {
        let working: BTreeSet<NodeId> = self.list_working().map(|(node, ..)| node).collect_set();
        let members =
            self.view.nodes().iter().filter(|(_, it)| it.state != Some(MemberState::Left) && it.header.is_some());
        let members = members.map(|(node, _)| *node);
        members.filter(|node| self.policy.metric == Metric::Requests || working.contains(node)).collect_set()
    }

    /// True if a recent decision has added this slot after that time.
    pub(crate) fn has_added(self, slot: Slot, after: Wall) -> bool {
        let mut decisions = self.view.sizings().get(self.key).into_iter().flat_map(|sizing| &sizing.decisions);
        decisions.any(|it| it.at > after && matches!(slot, Slot::Number(number) if it.from < number && number <= it.to))
    }

    /// The name of a node whose part of the load has been missing for a minute.
    pub(crate) fn find_unmeasured(self) -> Option<String> {
        Some(node_name(self.view, self.view.sizings().get(self.key)?.unmeasured_on?))
    }

    /// True if replicas run, and all of them are ready at the current revision.
    pub(super) fn is_steady(self) -> bool {
        let mut running = self.list_live().filter(|(node, ..)| self.view.is_up(*node)).peekable();
        running.peek().is_some() && running.all(|(.., it)| it.ready && it.revision == self.current.revision)
    }

    pub(crate) fn find_hold(self) -> Option<Hold> {
        let Self { view, key, .. } = self;
        let mut routes = view.http().declared.get(key).into_iter().flat_map(|declared| &declared.routes);
        if self.size() == 0 {
            Some(Hold::Stopped)
        } else if view.is_pinned(key) {
            Some(Hold::Pinned)
        } else if view.wave(&key.stack).is_some() {
            Some(Hold::Wave)
        } else if view.has_implicit_data(key, &self.current.service.spec) {
            Some(Hold::Data)
        } else if self.policy.metric == Metric::Requests && !routes.any(|route| is_enabled(view, route.source)) {
            Some(Hold::RoutesOff)
        } else {
            None
        }
    }

    /// The decision that has found the present maximum too low.
    pub(crate) fn find_shortfall(self) -> Option<&'a SizeDecision> {
        let last = self.view.sizings().get(self.key).filter(|sizing| sizing.is_at_maximum)?.decisions.last();
        last.filter(|it| it.to == self.policy.max && it.target_milli == self.target_milli())
    }
}
