//! Merges a new version of a service with a concurrent scaling or restart that would undo it.
//!
//! `scale` and `restart` write the whole service. If such an edit has not seen a deploy and has the later stamp, it
//! wins the register and brings back the old specification. The nodes that accepted the two writes then write the
//! service once more, with the deploy's specification and the scaling's count.
//!
//! The merge is an ordinary write, not a rule that readers apply. It
//! never chooses between two deploys, or against a rollback or a removal: such conflicts stay in `dunlin conflicts`.

use alloc::collections::BTreeSet;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{RevisionId, Rollout, Service, ServiceKey, ServiceName, ServiceSpec};
use dunlin_gossip::state::State;
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire;
use dunlin_gossip::wire::{Class, Kind, Record, RecordId};

use crate::contract::{DesiredEvent, Request};
use crate::engine::Node;
use crate::snapshot::Batch;
use crate::view::{View, manifests, service_key};

/// The services that this node may have to merge.
#[derive(Clone, Debug, Default)]
pub(crate) struct Merges {
    /// Services whose register holds different specifications, one of them written by this node.
    contested: BTreeSet<ServiceKey>,
    /// True if a record that affects these services has changed since the last merge attempt.
    is_due: bool,
}

impl Merges {
    /// Finds the contested services on the disk, at boot.
    pub(crate) fn load(state: &State, me: NodeId) -> Self {
        let mut merges = Self::default();
        state.conflicts().for_each(|(winner, _)| merges.on_changed(state, winner.id(), me));
        merges
    }

    /// Handles a changed register.
    pub(crate) fn on_changed(&mut self, state: &State, id: &RecordId, me: NodeId) {
        if id.class != Class::ManyWriters || !matches!(id.kind, Kind::SERVICE | Kind::STACK | Kind::REVISION) {
            return;
        }
        if id.kind == Kind::SERVICE
            && let Some(key) = service_key(&id.key)
        {
            let siblings = state.siblings(id);
            let differ = |pair: &[Record]| specification(&pair[0]) != specification(&pair[1]);
            let is_own = |record: &Record| record.author().is_some_and(|author| author.node == me);
            if siblings.windows(2).any(differ) && siblings.iter().any(is_own) {
                self.contested.insert(key);
            } else {
                self.contested.remove(&key);
            }
        }
        self.is_due = !self.contested.is_empty();
    }
}

/// Two concurrent writes of a service, of which the winner repeats a specification that the loser replaced.
struct Race<'a> {
    /// The scaling or restart. It has the later stamp.
    edit: &'a Record,
    /// The write with the new specification.
    update: &'a Record,
    /// The number of replicas that the edit sets. None if the update's number applies.
    count: Option<u32>,
}

impl<'a> Race<'a> {
    /// Finds a race among the records of a service's register. None if they are in conflict in any other way.
    fn find(state: &State, view: &View, key: &ServiceKey, siblings: &'a [Record]) -> Option<Self> {
        let rank = |record: &&Record| (record.hlc(), record.author());
        let edit = siblings.iter().max_by_key(rank)?;
        let others = || siblings.iter().filter(|record| specification(record) != specification(edit));
        let update = others().max_by_key(rank)?;
        let edited: Service = edit.read_as()?;
        let updated: Service = update.read_as()?;
        let is_later_restart =
            is_same_but_restarted(&edited.spec, &updated.spec) && edited.spec.restarted_ms >= updated.spec.restarted_ms;
        let has_third_version = others().any(|record| specification(record) != specification(update));
        if is_later_restart || has_third_version || !is_edit(state, key, edit, update) {
            return None;
        }
        // Find the value that the update replaced (a kept revision) and that the edit repeats, unaware of the update.
        let revisions = view.kept(key).map(|(revision, _)| revision).chain([revision_of(edit)?]);
        let kept = revisions.flat_map(|revision| state.upcoming(&RecordId::revision(key, revision)));
        let replaced = kept.filter(|kept| has_seen(update, kept) && !has_seen(edit, kept));
        let mut replaced = replaced.filter_map(|kept| kept.read_as::<Service>());
        let base = replaced.find(|base| is_same_but_restarted(&base.spec, &edited.spec))?;
        // A user's scaling to the current count is a scaling too.
        let is_scaling = edited.mode.count() != base.mode.count() || (edited == base && !edit.requester().is_empty());
        Some(Self { edit, update, count: edited.mode.count().filter(|_| is_scaling) })
    }
}

/// True if `edit` is only a scaling or restart. False for a deploy, a rollback or the activation of a wave.
fn is_edit(state: &State, key: &ServiceKey, edit: &Record, update: &Record) -> bool {
    let records = state.upcoming(&RecordId::stack(&key.stack));
    let Some(manifests) = manifests(&records) else { return false };
    // Each request writes the manifest, which shows if it is a deploy. A merge has no requester and no manifest.
    let own = || manifests.iter().filter(|(record, _)| has_seen(record, edit));
    let has_manifest = edit.requester().is_empty() || own().next().is_some();
    let is_deploy = own().any(|(_, manifest)| manifest.deployed >= edit.hlc());
    let has_later_deploy = manifests.iter().any(|(_, manifest)| manifest.deployed > update.hlc());
    let is_of_edit = |record: &Record| has_seen(edit, record) && !has_seen(update, record);
    let is_rollback = |record: &Record| is_of_edit(record) && record.read_as::<Rollout>().is_some_and(|way| way.undo);
    has_manifest
        && !is_deploy
        && !has_later_deploy
        && !state.upcoming(&RecordId::rollout(key)).iter().any(is_rollback)
        && !state.upcoming(&RecordId::wave(&key.stack)).iter().any(is_of_edit)
}

/// True if the author of `record` had seen the batch that wrote `other`, or wrote both in one batch. That batch must
/// have written the register of `record` too.
fn has_seen(record: &Record, other: &Record) -> bool {
    record.context().is_some_and(|context| {
        let mut seen = context.seen.iter();
        other.hlc().hour() < context.below || seen.any(|(by, at)| Some(*by) == other.author() && *at >= other.hlc().0)
    })
}

fn is_same_but_restarted(one: &ServiceSpec, other: &ServiceSpec) -> bool {
    let mut one = one.clone();
    one.restarted_ms = other.restarted_ms;
    one == *other
}

fn revision_of(record: &Record) -> Option<RevisionId> {
    specification(record).map(|bytes| RevisionId(hash64(bytes)))
}

impl Node {
    /// True if contested services wait for [`Node::merge_contested`]. A node that has not synced may lack later writes.
    pub(crate) fn is_merge_due(&self) -> bool {
        self.merges.is_due && self.may_merge() && self.gossip.is_synced()
    }

    const fn may_merge(&self) -> bool {
        !self.failed && !self.left && self.leaving.is_none()
    }

    /// Merges the races in which this node took part.
    pub(crate) fn merge_contested(&mut self, now: Instant, wall: Wall) {
        if self.is_merge_due() {
            self.merges.is_due = false;
            for key in self.merges.contested.clone() {
                self.merge(&key, now, wall);
            }
        }
    }

    /// Merges the services that a request reads, so that the request cannot make an old specification permanent.
    pub(crate) fn merge_before(&mut self, request: &Request, now: Instant, wall: Wall) {
        let keys: Vec<ServiceKey> = match request {
            Request::Scale { service, .. } | Request::Rollout { service, .. } => Vec::from([service.clone()]),
            Request::Restart { services, .. } | Request::Switch { services, .. } => services.iter().cloned().collect(),
            Request::Deploy { stack, services, .. } => {
                let key = |service: &ServiceName| ServiceKey { stack: stack.clone(), service: service.clone() };
                services.keys().map(key).collect()
            }
            _ => return,
        };
        if self.may_merge() {
            for key in &keys {
                self.merge(key, now, wall);
            }
        }
    }

    /// True if the value of a service on disk is about to be replaced by a merge.
    pub(crate) fn awaits_merge(&self, key: &ServiceKey) -> bool {
        let siblings = self.gossip.state().siblings(&RecordId::service(key));
        self.plan_merge(key, siblings, Hlc::default()).is_some()
    }

    fn merge(&mut self, key: &ServiceKey, now: Instant, wall: Wall) {
        let siblings = self.gossip.state().upcoming(&RecordId::service(key));
        let Some(batch) = self.plan_merge(key, &siblings, self.snapshot().stamp(wall)) else { return };
        // If the write is refused, the conflict stays listed.
        if self.gossip.write_internal(now, wall, batch, &mut self.gossip_out).is_ok() {
            self.log.service(key, DesiredEvent::ServiceMerged);
        }
    }

    /// The batch that merges a race. None if there is no race, or the new version cannot have that many replicas.
    fn plan_merge(&self, key: &ServiceKey, siblings: &[Record], stamp: Hlc) -> Option<Batch> {
        let state = self.gossip.state();
        let Race { edit, update, count } = Race::find(state, &self.view, key, siblings)?;
        let payload = match count {
            Some(count) => self.scale_value(key, update, count, stamp).ok()?,
            None => update.payload()?.to_vec(),
        };
        let mut batch = Batch::from([(RecordId::service(key), Some(payload))]);
        // Replicas may run the revision of a restart already.
        let kept = RecordId::revision(key, revision_of(edit)?);
        if state.upcoming_value(&kept).is_none() {
            batch.push((kept, edit.payload().map(Vec::from)));
        }
        self.snapshot().may_edit(&batch).is_ok().then_some(batch)
    }
}

/// The bytes of the specification in a service's record; none for a removal.
pub(crate) fn specification(record: &Record) -> Option<&[u8]> {
    record.payload().and_then(wire::specification)
}
