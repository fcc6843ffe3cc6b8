//! Which nodes refuse which replicas, and until when.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{PortHolder, Refusal, RefusalReason, ReplicaKey, RevisionId, ServiceKey, Slot};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::{Record, RecordId};

use super::View;
use super::apply::{Change, service_key};

/// First wait after a refusal.
pub(crate) const REFUSAL_FIRST: Duration = Duration::from_secs(10);
/// Longest wait after refusals.
pub(crate) const REFUSAL_LAST: Duration = Duration::from_secs(600);

/// A refusal, with its expiry on this node's clock.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct RefusalView {
    /// The refused revision.
    pub revision: RevisionId,
    /// Why the node refuses it.
    pub reason: RefusalReason,
    /// The holder of the port, if a taken port is the reason and its holder is known.
    pub holder: Option<PortHolder>,
    /// When the refusal expires.
    pub until: Instant,
}

impl RefusalView {
    pub(crate) fn new(refusal: Refusal, until: Instant) -> Self {
        Self { revision: refusal.revision, reason: refusal.reason, holder: refusal.holder, until }
    }
}

impl fmt::Display for RefusalView {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.reason)?;
        self.holder.iter().try_for_each(|holder| write!(f, " by {holder}"))
    }
}

/// The sorted nodes that currently refuse a replica, and when the first of their refusals expires.
#[derive(Clone, Debug)]
pub(crate) struct ActiveRefusals {
    pub(crate) by: Arc<[NodeId]>,
    pub(crate) ends: Option<Instant>,
}

impl ActiveRefusals {
    fn of<'a>(refusals: impl Iterator<Item = (NodeId, &'a RefusalView)>, now: Instant) -> Self {
        let mut by = Vec::new();
        let mut ends = None;
        for (node, refusal) in refusals.filter(|(_, r)| r.until > now || planted(Bug::RefusalNeverEnds)) {
            by.push(node);
            ends = [ends, Some(refusal.until).filter(|at| *at > now)].into_iter().flatten().min();
        }
        by.sort_unstable();
        by.dedup();
        Self { by: by.into(), ends }
    }

    /// The union of both sets.
    fn and(&self, others: &Self) -> Self {
        let ends = [self.ends, others.ends].into_iter().flatten().min();
        if others.by.iter().all(|node| self.by.binary_search(node).is_ok()) {
            return Self { by: Arc::clone(&self.by), ends };
        }
        let mut by: Vec<NodeId> = self.by.iter().chain(others.by.iter()).copied().collect();
        by.sort_unstable();
        by.dedup();
        Self { by: by.into(), ends }
    }
}

impl View {
    /// Refusals of a replica, by node.
    pub fn refusals(&self, replica: &ReplicaKey) -> impl Iterator<Item = (NodeId, &RefusalView)> {
        self.refusals.get(replica).into_iter().flatten().map(|(node, refusal)| (*node, refusal))
    }

    /// The nodes that refuse a revision because it failed to start there. One replica's failure counts for the whole
    /// service, so that a thousand nodes need not each try a thousand replicas. The cost is linear in the service's
    /// refusals.
    pub(crate) fn start_refusals(&self, service: &ServiceKey, revision: RevisionId, now: Instant) -> ActiveRefusals {
        let all = self.refusals_of(service).flat_map(|(_, by)| by).map(|(node, refusal)| (*node, refusal));
        let is_start = |refusal: &RefusalView| matches!(refusal.reason, RefusalReason::StartFailed(_));
        ActiveRefusals::of(all.filter(|(_, refusal)| refusal.revision == revision && is_start(refusal)), now)
    }

    /// The nodes that refuse a revision of this replica now, together with those in `not_starting`.
    pub(crate) fn active_refusals(
        &self,
        replica: &ReplicaKey,
        revision: RevisionId,
        not_starting: &ActiveRefusals,
        now: Instant,
    ) -> ActiveRefusals {
        let own = self.refusals(replica).filter(|(_, refusal)| refusal.revision == revision);
        not_starting.and(&ActiveRefusals::of(own, now))
    }

    /// All refusals of a revision of a replica, including expired ones and start failures of the whole service.
    fn all_refusals<'a>(
        &'a self,
        replica: &'a ReplicaKey,
        revision: RevisionId,
    ) -> impl Iterator<Item = (NodeId, &'a RefusalView)> {
        let all = self.refusals_of(&replica.service).flat_map(|(other, by)| by.iter().map(move |by| (other, by)));
        let counts = move |other: &ReplicaKey, refusal: &RefusalView| {
            let is_meant = other.slot == replica.slot || matches!(refusal.reason, RefusalReason::StartFailed(_));
            is_meant && refusal.revision == revision
        };
        all.filter(move |(other, (_, refusal))| counts(other, refusal)).map(|(_, (node, refusal))| (*node, refusal))
    }

    /// The nodes that refuse a revision of a replica now, in order.
    #[must_use]
    pub fn refused_by(&self, replica: &ReplicaKey, revision: RevisionId, now: Instant) -> Arc<[NodeId]> {
        let not_starting = self.start_refusals(&replica.service, revision, now);
        self.active_refusals(replica, revision, &not_starting, now).by
    }

    /// The nodes that recently refused a revision of a replica, with their reasons. Expired refusals are included, so
    /// the result is the same on every node regardless of its clock.
    pub(crate) fn recent_refusals(&self, replica: &ReplicaKey, revision: RevisionId) -> BTreeMap<NodeId, String> {
        let all = self.all_refusals(replica, revision);
        all.map(|(node, refusal)| (node, refusal.to_string())).collect_map()
    }

    /// The number of nodes on which a revision of a replica recently failed, including expired refusals. A lack of
    /// resources is not a failure.
    pub(crate) fn failed_on(&self, replica: &ReplicaKey, revision: RevisionId) -> usize {
        let is_fault = |reason: &RefusalReason| match reason {
            RefusalReason::StartFailed(_) | RefusalReason::RestartsExhausted | RefusalReason::NeverReady => true,
            RefusalReason::NoRoom
            | RefusalReason::PortTaken(_)
            | RefusalReason::NoDriver
            | RefusalReason::Preempted(_) => false,
        };
        let failed = self.all_refusals(replica, revision).filter(|(_, refusal)| is_fault(&refusal.reason));
        failed.map(|(node, _)| node).collect::<BTreeSet<NodeId>>().len()
    }

    /// All refusals of a service's replicas, by node.
    pub(crate) fn refusals_of<'a>(
        &'a self,
        service: &'a ServiceKey,
    ) -> impl Iterator<Item = (&'a ReplicaKey, &'a BTreeMap<NodeId, RefusalView>)> {
        let first = ReplicaKey { service: service.clone(), slot: Slot::Number(0) };
        self.refusals.range(first..).take_while(move |(replica, _)| replica.service == *service)
    }

    /// Sets or removes a refusal.
    pub(crate) fn set_refusal(&mut self, node: NodeId, replica: &ReplicaKey, refusal: Option<RefusalView>) {
        match refusal {
            Some(refusal) => {
                self.refusals.entry(replica.clone()).or_default().insert(node, refusal);
            }
            None => {
                if let Some(by) = self.refusals.get_mut(replica) {
                    by.remove(&node);
                    if by.is_empty() {
                        self.refusals.remove(replica);
                    }
                }
            }
        }
    }

    pub(super) fn apply_refusal(&mut self, id: &RecordId, record: Option<&Record>, now: Instant, wall: Wall) -> Change {
        let Some(node) = id.writer() else { return Change::Unreadable };
        let Some(record) = record else {
            let text = id.key.get(16..).and_then(|text| core::str::from_utf8(text).ok()).unwrap_or_default();
            let service = text.rsplit_once('.').and_then(|(service, _)| service_key(service.as_bytes()));
            let is_meant = |replica: &ReplicaKey| alloc::format!("{replica}") == text;
            let gone = service.and_then(|service| {
                let mut all = self.refusals_of(&service);
                all.find(|(replica, by)| by.contains_key(&node) && is_meant(replica))
                    .map(|(replica, _)| replica.clone())
            });
            let Some(replica) = gone else { return Change::Nothing };
            self.set_refusal(node, &replica, None);
            return Change::Refusal(replica);
        };
        let Some(refusal) = record.read_as::<Refusal>() else { return Change::Unreadable };
        let rest = Duration::from_millis(refusal.until.0.saturating_sub(wall.0));
        let until = now + rest.min(refusal_backoff(refusal.count));
        let replica = refusal.replica.clone();
        self.set_refusal(node, &replica, Some(RefusalView::new(refusal, until)));
        Change::Refusal(replica)
    }
}

/// How long a node stays off a replica's ladder after its `count`th consecutive refusal.
#[must_use]
pub(crate) fn refusal_backoff(count: u32) -> Duration {
    let doublings = count.saturating_sub(1).min(10);
    REFUSAL_FIRST.saturating_mul(1 << doublings).min(REFUSAL_LAST)
}
