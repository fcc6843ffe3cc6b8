//! Builds the rollout records for a deploy, and for an operator's pause, resume, promotion or undo.
//!
//! A deploy keeps the exact bytes of the revision that it replaces. That allows a rollback, and lets a node that joined
//! later manage the replicas that still run that revision.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{
    MAX_KEPT_REVISIONS, Mode, RevisionId, Rollout, RolloutPolicy, Service, ServiceKey, ServiceName, StackManifest,
    StackName,
};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{self, Kind, Record, RecordId, codec, rehearsal};

use super::reversal::Reversal;
use super::turns;
use crate::autoscale::sizes;
use crate::contract::{Reply, RolloutOrder, ServiceRejection};
use crate::snapshot::{Batch, Snapshot};
use crate::view::{View, merged_rollout};

/// The rollout records that a deploy writes in addition to its services.
#[derive(Default)]
pub(crate) struct RolloutBatch {
    pub(crate) batch: Batch,
    /// The stamps of the rollout registers in the batch.
    pub(crate) rollouts: BTreeMap<ServiceName, Hlc>,
}

/// The revision and size that a service has once its new value is written.
#[derive(Clone, Copy)]
pub(crate) struct Target {
    revision: RevisionId,
    /// The number of replicas. None for a global service.
    count: Option<u32>,
}

/// Builds the records that begin, steer and end rollouts. It writes nothing itself.
#[derive(Clone, Copy)]
pub(crate) struct RolloutEditor<'a> {
    pub(super) cluster: Snapshot<'a>,
}

impl<'a> RolloutEditor<'a> {
    pub(crate) const fn new(cluster: Snapshot<'a>) -> Self {
        Self { cluster }
    }

    /// The rollouts that a deploy begins.
    pub(crate) fn begin_rollouts(
        self,
        stack: &StackName,
        targets: &BTreeMap<ServiceName, Target>,
        policies: &BTreeMap<ServiceName, RolloutPolicy>,
        stamp: Hlc,
    ) -> RolloutBatch {
        let mut records = RolloutBatch::default();
        for (name, target) in targets {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            let policy = policies.get(name).copied().unwrap_or_default();
            let begun = self.begin_rollout(&key, policy, *target, stamp, false);
            self.keep_revision(
                &key,
                target.revision,
                begun.as_ref().and_then(|rollout| rollout.from),
                &mut records.batch,
            );
            if let Some(rollout) = begun {
                records.batch.push((RecordId::rollout(&key), Some(codec::encode(&rollout))));
                records.rollouts.insert(name.clone(), stamp);
            }
        }
        let is_named = |key: &&ServiceKey| targets.contains_key(&key.service);
        for key in self.cluster.view.rollouts_of(stack).filter(|key| !is_named(key)) {
            self.forget_rollouts(key, &mut records.batch);
        }
        records
    }

    /// The batch that deploys one service's new value and begins its rollout.
    pub(crate) fn deploy_one(
        self,
        key: &ServiceKey,
        payload: Vec<u8>,
        policy: RolloutPolicy,
        stamp: Hlc,
        manifest: &mut StackManifest,
    ) -> Batch {
        let begun = self.begin_rollout(key, policy, self.target(key, &payload), stamp, false);
        self.switch_revision(key, payload, begun, stamp, manifest)
    }

    /// Deletes a service's rollout, kept revisions and failures.
    pub(crate) fn forget_rollouts(self, key: &ServiceKey, batch: &mut Batch) {
        if self.latest_rollout(key).is_some() {
            batch.push((RecordId::rollout(key), None));
        }
        batch.extend(self.cluster.view.kept(key).map(|(revision, _)| (RecordId::revision(key, revision), None)));
        batch.extend(self.cluster.view.failed(key).map(|(register, _)| (register.clone(), None)));
    }

    /// The latest rollout record of a service, on disk or not.
    pub(super) fn latest_rollout(self, key: &ServiceKey) -> Option<Rollout> {
        let state = self.cluster.gossip.state();
        let service = self.latest_service(key).map(|(_, record)| record);
        merged_rollout(&state.upcoming(&RecordId::rollout(key)), service.as_ref()).map(|(_, rollout)| rollout)
    }

    /// The latest record of a service, on disk or not, and its revision.
    pub(crate) fn latest_service(self, key: &ServiceKey) -> Option<(RevisionId, Record)> {
        let record = self.cluster.gossip.state().upcoming_value(&RecordId::service(key))?;
        let specification = record.payload().and_then(wire::specification).unwrap_or_default();
        Some((RevisionId(hash64(specification)), record))
    }

    /// The latest number of replicas; none for a global service.
    fn last_count(self, key: &ServiceKey) -> Option<u32> {
        self.latest_service(key)?.1.read_as::<Service>()?.mode.count()
    }

    /// The record of a rollout that begins now. None if it would hold only defaults.
    pub(super) fn begin_rollout(
        self,
        key: &ServiceKey,
        policy: RolloutPolicy,
        Target { revision: to, count }: Target,
        stamp: Hlc,
        undo: bool,
    ) -> Option<Rollout> {
        let before = self.latest_rollout(key);
        let before = before.as_ref();
        if before.is_none() && policy == RolloutPolicy::default() && !undo && !self.has_stale_claims(key, to) {
            return None;
        }
        // During a first wave, the staged revision is in force on the wave's nodes only. Use the cluster-wide one.
        let asked = || self.cluster.view.last_written(key).map(|(asked, _)| asked);
        let (current, ran) = match self.cluster.view.active_wave(&key.stack) {
            Some(_) => (asked(), asked()),
            None => {
                (self.cluster.view.services().get(key).map(|current| current.revision), self.cluster.view.running(key))
            }
        };
        let in_progress = before.filter(|before| before.of == to && before.undo == undo && current == Some(to));
        let has_failed = |revision| self.cluster.view.has_failed(key, revision, &self.cluster.view.update_policy(key));
        let failed = in_progress.is_some_and(|_| has_failed(to));
        let paused = before.is_some_and(|before| before.paused);
        let begun = match in_progress.filter(|_| !failed) {
            // Deploying the same revision again changes only the policy of a rollout in progress.
            Some(before) => Rollout { policy, ..before.clone() },
            None => {
                let from = match in_progress {
                    Some(before) => before.from,
                    // Never roll back to a revision that failed, that only canaries ran, or that never ran.
                    None => {
                        let is_bad = |before: &Rollout| {
                            has_failed(before.of) || turns::is_untried(self.cluster.view, key, before)
                        };
                        let bad = before.filter(|before| Some(before.of) == current && is_bad(before));
                        bad.and_then(|bad| bad.from).or(ran).filter(|from| *from != to)
                    }
                };
                Rollout { policy, of: to, from, attempt: stamp, paused, promoted: false, undo }
            }
        };
        let from = begun.from.filter(|from| !self.is_being_deleted(key, *from));
        Some(self.resize(key, Rollout { from, ..begun }, count, stamp))
    }

    /// True if a write that is not on disk yet, such as a removal, deletes a revision. The view still shows it.
    fn is_being_deleted(self, key: &ServiceKey, revision: RevisionId) -> bool {
        let Some((latest, _)) = self.latest_service(key) else { return true };
        let is_kept = self.cluster.gossip.state().upcoming_value(&RecordId::revision(key, revision)).is_some();
        revision != latest && !is_kept && self.cluster.view.at_revision(key, revision).is_some()
    }

    /// Adapts a rollout to a new number of replicas. Scaling from or to zero drops the previous revision, so that no
    /// old program starts on data that the new one may have changed. The previous revision stays only while canaries
    /// are pending or the rollout has halted on failures.
    ///
    /// The failure limit depends on the number of replicas, so scaling down ends a rollout that has tolerated failures.
    fn resize(self, key: &ServiceKey, rollout: Rollout, count: Option<u32>, stamp: Hlc) -> Rollout {
        let (Some(had), Some(count)) = (self.last_count(key), count) else { return rollout };
        let is_idle = had == 0 || count == 0;
        let is_over = is_idle || (count < had && self.has_tolerated_failures(key, rollout.of));
        let is_needed = || {
            let is_awaited = || turns::awaits_canaries(self.cluster.view, key, &rollout);
            rollout.from.is_some() && (self.has_halted(key, rollout.of) || is_awaited())
        };
        if !is_over || is_needed() {
            return rollout;
        }
        // A new attempt invalidates the failures and claims from before it.
        Rollout { from: rollout.from.filter(|_| !is_idle), attempt: stamp, ..rollout }
    }

    /// Lowers the tolerated share of failures, so that scaling up does not revive a rollout that has failed.
    fn keep_failed(self, key: &ServiceKey, rollout: &mut Rollout, count: u32) {
        let failed = self.cluster.view.failures(key, rollout.of).count() as u64;
        let policy = if rollout.undo { &mut rollout.policy.rollback } else { &mut rollout.policy.update };
        let tolerated = u64::from(count) * u64::from(policy.max_failure_ppm) / 1_000_000;
        if (1..=tolerated).contains(&failed) && self.has_halted(key, rollout.of) {
            let ppm = ((failed - 1) * 1_000_000).div_ceil(u64::from(count));
            policy.max_failure_ppm = u32::try_from(ppm).unwrap_or(0);
        }
    }

    /// True if too many replicas failed a revision, and the rollout was paused or rolled back for it.
    fn has_halted(self, key: &ServiceKey, revision: RevisionId) -> bool {
        let Some((_, order)) = self.cluster.view.rollout(key) else { return false };
        let policy = if order.undo { &order.policy.rollback } else { &order.policy.update };
        turns::is_halted(self.cluster.view, key, None, revision, policy)
    }

    /// True if all replicas run a revision although some of them failed during its rollout.
    fn has_tolerated_failures(self, key: &ServiceKey, revision: RevisionId) -> bool {
        let mut claims = self.cluster.view.of_service(key);
        self.cluster.view.failures(key, revision).next().is_some()
            && !claims.any(|(node, _, alloc)| turns::is_older(self.cluster.view, node, alloc, revision))
    }

    /// True if a service is scaled to zero and still has claims at another revision, such as those of a dead node.
    /// Without a rollout record, a replica would start at that revision.
    fn has_stale_claims(self, key: &ServiceKey, to: RevisionId) -> bool {
        self.last_count(key) == Some(0) && self.cluster.view.of_service(key).any(|(.., alloc)| alloc.revision != to)
    }

    /// The rollout record that a scaling writes, if any. A record with fields of a newer version stays untouched.
    pub(crate) fn scale_rollout(self, key: &ServiceKey, count: u32, stamp: Hlc) -> Option<Batch> {
        let (asked, _) = self.latest_service(key)?;
        let held = self.latest_rollout(key);
        let first = || self.has_stale_claims(key, asked).then(|| default_rollout(asked, stamp));
        let mut next = self.resize(key, held.clone().or_else(first)?, Some(count), stamp);
        self.keep_failed(key, &mut next, count);
        let batch = Batch::from([(RecordId::rollout(key), Some(codec::encode(&next)))]);
        (Some(next) != held && self.cluster.may_edit(&batch).is_ok()).then_some(batch)
    }

    /// The rollout record that leads to the version that wins a conflict.
    pub(crate) fn resolve_rollout(self, key: &ServiceKey, payload: &[u8], stamp: Hlc) -> Option<Vec<u8>> {
        let held = self.latest_rollout(key)?;
        let target = self.target(key, payload);
        self.begin_rollout(key, held.policy, target, stamp, held.undo).map(|rollout| codec::encode(&rollout))
    }

    /// Keeps the revision that a deploy replaces, and deletes the oldest kept revisions and outdated failures. It
    /// writes the revision `from` again, so that a concurrent removal of the stack cannot delete it.
    fn keep_revision(self, key: &ServiceKey, to: RevisionId, from: Option<RevisionId>, batch: &mut Batch) {
        let Some((asked, replaced)) = self.latest_service(key) else { return };
        let state = self.cluster.gossip.state();
        let again = from.filter(|from| *from != asked || asked == to).map(|from| RecordId::revision(key, from));
        let held = again.and_then(|id| Some((state.upcoming_value(&id)?.payload()?.to_vec(), id)));
        batch.extend(held.map(|(payload, id)| (id, Some(payload))));
        let aside = RecordId::revision(key, asked);
        let is_kept = state.upcoming_value(&aside).is_some();
        // Write it even if it is kept already: a merge learns from this record which value the batch replaced.
        if asked != to {
            batch.extend(replaced.payload().map(|payload| (aside, Some(payload.to_vec()))));
        }
        let current = self.cluster.view.services().get(key).map(|current| current.revision);
        let service = replaced.read_as::<Service>();
        // Drop revisions that differ only by a restart, so that nightly restarts do not push out real versions.
        let is_spare = |revision: RevisionId| {
            ![Some(to), Some(asked), from, current].contains(&Some(revision))
                && service.as_ref().is_some_and(|service| self.differs_only_by_restart(key, revision, &service.spec))
                && !self.cluster.view.of_service(key).any(|(.., alloc)| alloc.revision == revision)
        };
        let all = self.cluster.view.kept(key).map(|(revision, kept)| (kept.hlc, revision));
        let (spare, mut kept): (Vec<_>, Vec<_>) = all.partition(|(_, revision)| is_spare(*revision));
        kept.sort_unstable();
        let surplus = (kept.len() + usize::from(asked != to && !is_kept)).saturating_sub(MAX_KEPT_REVISIONS);
        let too_old =
            kept.into_iter().filter(|(_, revision)| ![current, Some(asked)].contains(&Some(*revision))).take(surplus);
        batch.extend(spare.into_iter().chain(too_old).map(|(_, revision)| (RecordId::revision(key, revision), None)));
        let void = self.cluster.view.failed(key).filter(|(_, failure)| failure.revision != to);
        batch.extend(void.map(|(register, _)| (register.clone(), None)));
    }

    /// The batch for an operator's pause, resume, promotion or undo.
    pub(crate) fn order_rollout(self, key: &ServiceKey, order: &RolloutOrder, wall: Wall) -> Result<Batch, Reply> {
        let Some((asked, _)) =
            self.cluster.view.last_written(key).filter(|_| self.cluster.view.services().contains_key(key))
        else {
            return Err(ServiceRejection::NoSuchService { name: key.to_string() }.into());
        };
        let stamp = self.cluster.stamp(wall);
        // The revision that the order refers to may not be on disk yet.
        let newest = self.latest_service(key).map_or(asked, |(newest, _)| newest);
        // The default record has the oldest attempt, so that a concurrent deploy decides the target revision.
        let held = self.latest_rollout(key).unwrap_or_else(|| default_rollout(newest, Hlc(0)));
        let has_failed = self.has_update_failed(key);
        let next = match order {
            RolloutOrder::Pause if held.paused => return Err(ServiceRejection::AlreadyPaused.into()),
            RolloutOrder::Pause => Rollout { paused: true, ..held },
            RolloutOrder::Resume if !held.paused && !has_failed => {
                return Err(ServiceRejection::NotPaused.into());
            }
            RolloutOrder::Resume => {
                let attempt = if has_failed { stamp } else { held.attempt };
                Rollout { paused: false, attempt, ..held }
            }
            RolloutOrder::Promote if held.policy.canary.is_none() || held.promoted || held.of != newest => {
                return Err(ServiceRejection::NoCanaries.into());
            }
            RolloutOrder::Promote => Rollout { promoted: true, ..held },
            RolloutOrder::Undo { to } => return self.undo(key, *to, wall),
        };
        let void = self.cluster.view.failed(key).filter(|(_, failure)| failure.attempt != next.attempt);
        let mut batch: Batch = void.map(|(register, _)| (register.clone(), None)).collect();
        batch.push((RecordId::rollout(key), Some(codec::encode(&next))));
        Ok(batch)
    }

    /// True if the revision in force has failed, or an automatic rollback has put it in force.
    fn has_update_failed(self, key: &ServiceKey) -> bool {
        let view = self.cluster.view;
        let policy = view.update_policy(key);
        view.is_rolled_back(key)
            || view.services().get(key).is_some_and(|it| view.has_failed(key, it.revision, &policy))
    }

    /// Plans the return to a kept revision, by default the previous one. A restart counts as a revision only if it
    /// failed.
    pub(crate) fn plan_undo(self, key: &ServiceKey, to: Option<RevisionId>) -> Result<Reversal, Reply> {
        let unknown = || ServiceRejection::NoSuchService { name: key.to_string() };
        let (on_disk, service) = self.cluster.view.last_written(key).ok_or_else(unknown)?;
        self.refuse_during_wave(&key.stack, "deploy the old file again")?;
        // The latest revision may not be on disk yet. The undo then returns to the revision that is on disk.
        let (asked, held) = self.latest_service(key).ok_or_else(unknown)?;
        let upcoming = held.read_as().unwrap_or_else(|| (**service).clone());
        let is_other = |revision: &RevisionId| !self.differs_only_by_restart(key, *revision, &upcoming.spec);
        let last = self.latest_rollout(key).filter(|rollout| rollout.of == asked).and_then(|rollout| rollout.from);
        let last = last.filter(|from| self.has_update_failed(key) || is_other(from));
        let replaced = Some(on_disk).filter(|on_disk| *on_disk != asked && is_other(on_disk));
        let newest = || {
            let others = self.cluster.view.kept(key).filter(|(revision, _)| *revision != asked && is_other(revision));
            others.max_by_key(|(_, kept)| kept.hlc).map(|(revision, _)| revision)
        };
        let Some(to) = to.or(last).or(replaced).or_else(newest) else {
            return Err(ServiceRejection::NoEarlierRevision { key: key.clone() }.into());
        };
        if to == asked {
            return Err(ServiceRejection::AlreadyAtRevision { key: key.clone(), revision: to }.into());
        }
        let kept = self.cluster.gossip.state().upcoming_value(&RecordId::revision(key, to));
        let Some(earlier) = kept.and_then(|record| record.read_as::<Service>()) else {
            return Err(ServiceRejection::RevisionNotKept { key: key.clone(), revision: to }.into());
        };
        let reversal = Reversal::new(self.cluster, key, to, &earlier.spec);
        if reversal.leads_to(asked) {
            return Err(ServiceRejection::OnlySecretsDiffer { key: key.clone() }.into());
        }
        Ok(reversal)
    }

    /// The batch that carries out [`Self::plan_undo`].
    fn undo(self, key: &ServiceKey, to: Option<RevisionId>, wall: Wall) -> Result<Batch, Reply> {
        let reversal = self.plan_undo(key, to)?;
        let to = reversal.revision;
        let kept = self.cluster.gossip.state().upcoming_value(&RecordId::revision(key, to));
        let Some(specification) = kept.as_ref().and_then(|record| wire::specification(record.payload()?)) else {
            return Err(ServiceRejection::RevisionNotKept { key: key.clone(), revision: to }.into());
        };
        // Keep the latest number of replicas.
        let latest = self.latest_service(key).and_then(|(_, held)| held.read_as::<Service>()).map(|it| it.mode);
        let latest = latest.or_else(|| Some(self.cluster.view.last_written(key)?.1.mode));
        let latest = latest.ok_or_else(|| ServiceRejection::NoSuchService { name: key.to_string() })?;
        let stamp = self.cluster.stamp(wall);
        let mut mode = sizes::apply(self.cluster, key, latest);
        if let Some(job) = mode.job_mut() {
            job.since = stamp;
            job.again = stamp;
        }
        let (payload, provenance) = reversal.encode(self.cluster, mode, specification)?;
        let target = self.target(key, &payload);
        let policy = self.latest_rollout(key).map(|rollout| rollout.policy).unwrap_or_default();
        let begun = self.begin_rollout(key, policy, target, stamp, true);
        let mut manifest = self.cluster.manifest(&key.stack);
        let mut batch = self.switch_revision(key, payload, begun, stamp, &mut manifest);
        batch.push((RecordId::stack(&key.stack), Some(codec::encode(&manifest))));
        batch.extend(provenance);
        Ok(batch)
    }

    /// The batch that gives a service an earlier value in the rollback of its stack. A stopped service starts as after
    /// a first deploy, so neither a pause, canaries nor a failure can bring the later revision back.
    pub(crate) fn revert(
        self,
        key: &ServiceKey,
        payload: Vec<u8>,
        is_stopped: bool,
        stamp: Hlc,
        manifest: &mut StackManifest,
    ) -> Batch {
        let target = self.target(key, &payload);
        let policy = self.latest_rollout(key).map(|rollout| rollout.policy).unwrap_or_default();
        let begun = if is_stopped {
            Some(Rollout { policy, promoted: true, ..default_rollout(target.revision, stamp) })
        } else {
            self.begin_rollout(key, policy, target, stamp, true)
        };
        self.switch_revision(key, payload, begun, stamp, manifest)
    }

    /// The batch that writes a service's new value together with its rollout.
    pub(super) fn switch_revision(
        self,
        key: &ServiceKey,
        payload: Vec<u8>,
        begun: Option<Rollout>,
        stamp: Hlc,
        manifest: &mut StackManifest,
    ) -> Batch {
        let to = self.revision_of_bytes(key, &payload);
        let mut batch = Batch::from([(RecordId::service(key), Some(payload))]);
        manifest.services.insert(key.service.clone(), stamp);
        self.keep_revision(key, to, begun.as_ref().and_then(|rollout| rollout.from), &mut batch);
        if let Some(rollout) = begun {
            batch.push((RecordId::rollout(key), Some(codec::encode(&rollout))));
            manifest.rollouts.insert(key.service.clone(), stamp);
        }
        batch
    }

    /// The revision and the number of replicas that this value has once this node writes it.
    pub(crate) fn target(self, key: &ServiceKey, payload: &[u8]) -> Target {
        let mode = codec::decode_known::<Mode>(payload).ok();
        Target { revision: self.revision_of_bytes(key, payload), count: mode.and_then(|(mode, _)| mode.count()) }
    }

    /// The revision that a service's value will have once it is written by this node.
    pub(crate) fn revision_of_bytes(self, key: &ServiceKey, payload: &[u8]) -> RevisionId {
        let held = self.cluster.gossip.state().upcoming(&RecordId::service(key));
        let written = rehearsal::as_written(self.cluster.config.wire, Kind::SERVICE, payload, &held);
        RevisionId(hash64(wire::specification(&written).unwrap_or_default()))
    }
}

/// The rollout record with default settings for a revision.
fn default_rollout(of: RevisionId, attempt: Hlc) -> Rollout {
    let policy = RolloutPolicy::default();
    Rollout { policy, of, from: None, attempt, paused: false, promoted: false, undo: false }
}

/// Describes why a rollout is halted. None if it is in progress or finished.
pub(crate) fn halt_reason(view: &View, key: &ServiceKey) -> Option<String> {
    let (_, order) = view.rollout(key)?;
    let current = view.services().get(key)?;
    let policy = view.update_policy(key);
    if !turns::is_halted(view, key, Some(order), current.revision, &policy) {
        return None;
    }
    if order.paused {
        return Some("paused by hand".to_string());
    }
    let first = view.failures(key, current.revision).next();
    first.map(|failure| alloc::format!("{} failed: {}", failure.replica, failure.reason))
}
