//! Watches a deploy in waves: a few nodes act on it first, and the others follow once it has stayed healthy there.
//!
//! Such a deploy is staged in registers of its own, and nothing that is in force changes. Each node of the first wave
//! runs it and publishes a verdict. The verdict is *well* (healthy) once the node's replicas of the stack have been
//! ready at the new revision for the requested time. An agent restart, a panic caused by the deploy, or a replica that
//! does not start gives a bad verdict, and the wave halts until the next deploy. When all verdicts are well, the wave's
//! first node activates the deploy: it writes it for all nodes.
//!
//! Nodes outside the first wave decide nothing here. They act on what is in force.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Allocation, Outcome, Phase, ReplicaKey, Requester, Slot, StackName, Verdict, Wave};
use dunlin_gossip::time::{Duration, Instant, Wall};
use dunlin_gossip::wire::RecordId;
use dunlin_placement::{self as placement, WaitingReplica};

use super::editor::RolloutEditor;
use super::staging::staged_registers;
use crate::allocation::earliest;
use crate::snapshot::{Batch, Snapshot};
use crate::view::{InForce, View};

/// The delay between the turns of two consecutive nodes of the first wave to activate the deploy.
const STEP: Duration = Duration::from_secs(2);
/// The pause before retrying a write that was refused or had no effect.
const RETRY: Duration = Duration::from_secs(10);
/// The most stacks whose last activation is remembered, in case a later deploy arrives after a partition heals.
const MAX_ACTIVATIONS: usize = 64;

/// This node's part in one first wave.
#[derive(Clone, Debug)]
struct Trial {
    deployed: Hlc,
    /// The verdict that this node has published.
    outcome: Option<Outcome>,
    healthy_since: Option<Instant>,
    /// When it is this node's turn to activate the deploy, while all verdicts are well.
    activate_at: Option<Instant>,
}

impl Trial {
    const fn new(deployed: Hlc) -> Self {
        Self { deployed, outcome: None, healthy_since: None, activate_at: None }
    }

    const fn conclude(&mut self, outcome: Outcome) -> Verdict {
        self.outcome = Some(outcome);
        Verdict { deployed: self.deployed, outcome }
    }
}

/// A deploy that this node has written for all nodes.
#[derive(Clone, Copy, Debug)]
struct Activation {
    deployed: Hlc,
    /// The stamp of its records.
    written: Hlc,
    /// A later deploy is not restored before this time.
    retry_at: Instant,
}

/// Records that put a deploy in force, to be written in the name of its author.
pub(crate) struct DeployWrite {
    pub(crate) asker: Requester,
    pub(crate) batch: Batch,
    /// Identifies the deploy.
    pub(crate) deployed: Hlc,
}

/// The first waves in which this node takes part.
#[derive(Clone, Debug, Default)]
pub(crate) struct Waves {
    trials: BTreeMap<StackName, Trial>,
    activations: BTreeMap<StackName, Activation>,
    next: Option<Instant>,
}

impl Waves {
    /// True if this node is in no first wave.
    pub(crate) fn is_empty(&self) -> bool {
        self.trials.is_empty()
    }

    pub(crate) const fn next_deadline(&self) -> Option<Instant> {
        self.next
    }

    /// Clears the deadline. The calls that follow set it again.
    pub(crate) const fn begin_pass(&mut self) {
        self.next = None;
    }

    /// The outcome that a node has reported for a wave, this node included.
    pub(crate) fn outcome(
        &self,
        cluster: Snapshot<'_>,
        stack: &StackName,
        wave: &Wave,
        node: NodeId,
    ) -> Option<Outcome> {
        if node == cluster.me { self.trials.get(stack)?.outcome } else { cluster.view.verdict(stack, wave, node) }
    }

    /// The verdict to publish for a wave that was in progress when this agent started.
    pub(crate) fn judge_at_boot(&mut self, view: &View, stack: &StackName, wave: &Wave) -> Verdict {
        let outcome = if is_poisoned(view, stack) { Outcome::LeftOut } else { Outcome::Restarted };
        self.trials.entry(stack.clone()).or_insert_with(|| Trial::new(wave.deployed)).conclude(outcome)
    }

    /// Forgets the waves that are over. Returns the stacks whose verdict must be withdrawn.
    pub(crate) fn forget_ended(&mut self, cluster: Snapshot<'_>) -> Vec<StackName> {
        let mut withdrawn = Vec::new();
        self.trials.retain(|stack, trial| {
            let wave = cluster.view.wave(stack);
            let is_on = wave.is_some_and(|wave| wave.deployed == trial.deployed && wave.nodes.contains(&cluster.me));
            withdrawn.extend((!is_on && trial.outcome.is_some()).then(|| stack.clone()));
            is_on
        });
        withdrawn
    }

    /// Returns a verdict to publish, if this node has reached a new one.
    pub(crate) fn judge(
        &mut self,
        cluster: Snapshot<'_>,
        stack: &StackName,
        wave: &Wave,
        now: Instant,
    ) -> Option<Verdict> {
        let trial = self.trials.entry(stack.clone()).or_insert_with(|| Trial::new(wave.deployed));
        if trial.outcome != Some(Outcome::LeftOut) && is_poisoned(cluster.view, stack) {
            return Some(trial.conclude(Outcome::LeftOut));
        }
        if trial.outcome.is_some() {
            return None;
        }
        let is_acting = cluster.view.active_wave(stack).is_some();
        if is_acting && has_refused(cluster, stack) {
            return Some(trial.conclude(Outcome::Refused));
        }
        trial.healthy_since = (is_acting && is_healthy(cluster, stack)).then(|| trial.healthy_since.unwrap_or(now));
        let passes_at = trial.healthy_since? + wave.wait;
        if passes_at <= now {
            return Some(trial.conclude(Outcome::Well));
        }
        self.next = earliest(self.next, Some(passes_at));
        None
    }

    /// Returns the deploy to write for all nodes, once all verdicts are well and no earlier node of the wave has
    /// written it.
    pub(crate) fn activate(
        &mut self,
        cluster: Snapshot<'_>,
        stack: &StackName,
        wave: &Wave,
        now: Instant,
        wall: Wall,
    ) -> Option<DeployWrite> {
        let has_passed = wave.nodes.iter().all(|node| {
            let is_alive = cluster.view.nodes().get(node).is_some_and(|known| known.state == Some(MemberState::Alive));
            let outcome = self.outcome(cluster, stack, wave, *node);
            is_alive && (outcome == Some(Outcome::Well) || (planted(Bug::WaveTroubleIgnored) && outcome.is_some()))
        });
        let trial = self.trials.get_mut(stack)?;
        if !has_passed {
            trial.activate_at = None;
            return None;
        }
        let position = wave.nodes.iter().position(|node| *node == cluster.me).unwrap_or(wave.nodes.len());
        let delay = STEP.saturating_mul(u32::try_from(position).unwrap_or(u32::MAX));
        let is_due = *trial.activate_at.get_or_insert(now + delay) <= now;
        if is_due {
            trial.activate_at = Some(now + RETRY);
        }
        self.next = earliest(self.next, trial.activate_at);
        let (asker, batch) = is_due.then(|| RolloutEditor::new(cluster).activate(stack, wave, wall))??;
        Some(DeployWrite { asker, batch, deployed: wave.deployed })
    }

    /// Records that this node has written a deploy for all, with the stamp `written`.
    pub(crate) fn record_write(&mut self, stack: &StackName, deployed: Hlc, written: Hlc, now: Instant) {
        self.activations.insert(stack.clone(), Activation { deployed, written, retry_at: now });
        if self.activations.len() > MAX_ACTIVATIONS {
            let oldest = self.activations.iter().min_by_key(|(_, last)| last.written).map(|(stack, _)| stack.clone());
            self.activations.retain(|stack, _| Some(stack) != oldest.as_ref());
        }
    }

    /// The stacks that this node has activated, and whose manifest has a concurrent value.
    pub(crate) fn contested(&self, cluster: Snapshot<'_>) -> Vec<StackName> {
        let is_contested = |stack: &&StackName| cluster.gossip.state().siblings(&RecordId::stack(stack)).len() > 1;
        self.activations.keys().filter(is_contested).cloned().collect()
    }

    /// Returns a later deploy from the other side of a partition that must be written again. This node's activation has
    /// newer stamps, so it would otherwise override each service of that deploy.
    pub(crate) fn restore_later(
        &mut self,
        cluster: Snapshot<'_>,
        stack: &StackName,
        now: Instant,
        wall: Wall,
    ) -> Option<DeployWrite> {
        let last = self.activations.get(stack)?;
        if last.retry_at > now {
            self.next = earliest(self.next, Some(last.retry_at));
            return None;
        }
        let (asker, batch) = RolloutEditor::new(cluster).later_deploy(stack, last.deployed, last.written, wall)?;
        // If the deploy has fields that this version does not know, leave the conflict to operators.
        cluster.may_edit(&batch).ok()?;
        Some(DeployWrite { asker, batch, deployed: cluster.manifest(stack).deployed })
    }

    /// Records that the write of [`Self::restore_later`] was refused.
    pub(crate) fn postpone_restore(&mut self, stack: &StackName, now: Instant) {
        if let Some(last) = self.activations.get_mut(stack) {
            last.retry_at = now + RETRY;
            self.next = earliest(self.next, Some(last.retry_at));
        }
    }
}

/// The waves in progress that have this node among their first nodes.
pub(crate) fn own_waves(cluster: Snapshot<'_>) -> Vec<(StackName, Wave)> {
    let own = cluster.view.waves().filter(|(_, wave)| wave.nodes.contains(&cluster.me));
    own.map(|(stack, wave)| (stack.clone(), wave.clone())).collect()
}

/// Adjusts this node's position on a replica's ladder during a first wave. Other nodes go first for replicas that the
/// deploy in force wants too. Among the numbered replicas that only the staged deploy wants, only slot 1 starts.
pub(crate) fn ladder_position(
    cluster: Snapshot<'_>,
    replica: &ReplicaKey,
    current: &InForce,
    position: Option<usize>,
) -> Option<usize> {
    let Snapshot { me, view, .. } = cluster;
    let Some(wave) = view.active_wave(&replica.service.stack).filter(|wave| wave.nodes.contains(&me)) else {
        return position;
    };
    if view.was_wanted(replica) {
        return position.map(|position| position + placement::K);
    }
    match replica.slot {
        Slot::Node(_) => position,
        Slot::Number(1) => {
            let waiting = WaitingReplica { replica, spec: &current.service.spec, refused_by: &[] };
            let nodes = view.candidates();
            let mine = nodes.iter().find(|candidate| candidate.node == me);
            let has_data = view.data_elsewhere(replica, waiting.spec, me).is_none();
            mine.filter(|mine| has_data && placement::misfit(&waiting, &mine.without_learnt()).is_none())?;
            wave.nodes.iter().position(|node| *node == me)
        }
        Slot::Number(_) | Slot::Run(..) => None,
    }
}

/// True if this node skips a record of a stack's wave because the record made it panic.
fn is_poisoned(view: &View, stack: &StackName) -> bool {
    view.left_out().any(|id| {
        *id == RecordId::wave(stack)
            || view.wave(stack).is_some_and(|wave| staged_registers(stack, wave).any(|staged| staged == *id))
    })
}

/// True if this node has refused a replica of a stack at the wanted revision.
fn has_refused(cluster: Snapshot<'_>, stack: &StackName) -> bool {
    let mut refusals = cluster.owned.refusals().filter(|(replica, _)| replica.service.stack == *stack);
    refusals.any(|(replica, refusal)| {
        cluster.view.wanted(replica).is_some_and(|current| current.revision == refusal.revision)
    })
}

/// True if all own allocations of a stack are at the wanted revision, and are ready or have succeeded.
fn is_healthy(cluster: Snapshot<'_>, stack: &StackName) -> bool {
    let is_ready = |record: &Allocation| {
        let current = cluster.view.wanted(&record.replica);
        current.is_some_and(|current| current.revision == record.revision)
            && (record.is_updated() || record.phase == Phase::Exited)
    };
    let own = cluster.owned.values().map(|own| &own.record);
    own.filter(|record| record.replica.service.stack == *stack).all(is_ready)
}
