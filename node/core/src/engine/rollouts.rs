//! Passes changes of rollouts and waves to their subsystems, and writes the resulting failures, verdicts and deploys.

use alloc::vec::Vec;

use dunlin_gossip::engine::WriteError;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Outcome, ReplicaKey, RevisionId, ServiceKey, StackName, Verdict};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{RecordId, codec};

use super::Node;
use crate::contract::{DesiredEvent, RefusalEvent};
use crate::rollout::failure;
use crate::rollout::wave::{DeployWrite, own_waves};
use crate::snapshot::snapshot;
use crate::view::ServiceChange;

impl Node {
    /// Handles a rollout that was started, paused or resumed.
    pub(super) fn on_rollout(&mut self, service: &ServiceKey, changes: &[ServiceChange], now: Instant) {
        for change in changes {
            self.on_service(change, now);
        }
        self.release_dependents(None);
        self.scheduler.watch_rollout(&self.view, service, now);
        self.scheduler.mark_own(&self.owned, |replica| replica.service == *service);
        // This record may be the first to name the revision to run while the service waits for its dependencies,
        // or be the revision for which slots behind canaries wait.
        if self.view.is_unstarted(service) || self.scheduler.is_revision_awaited(service) {
            self.scheduler.mark_service(snapshot!(self), service);
        }
        self.scheduler.mark_draining(&self.view, service, now);
        // The labels of an old revision may arrive after its replicas.
        if self.view.kept(service).any(|(_, kept)| !kept.service.spec.labels.is_empty()) {
            self.names.mark_service(service);
        }
    }

    /// Unblocks the services that wait for `dependency`. With None, unblocks all waiting services.
    pub(crate) fn release_dependents(&mut self, dependency: Option<&ServiceKey>) {
        for service in self.view.release(dependency) {
            self.scheduler.mark_service(snapshot!(self), &service);
        }
        if let Some(dependency) = dependency {
            self.scheduler.mark_dependents_of_job(snapshot!(self), dependency);
        }
    }

    /// Records that a replica has failed at a revision, if a rollout targets that revision.
    pub(crate) fn fail_rollout(
        &mut self,
        replica: ReplicaKey,
        revision: RevisionId,
        why: &str,
        now: Instant,
        wall: Wall,
    ) {
        let Some(failure) = failure::new_failure(self.snapshot(), replica, revision, why, wall) else { return };
        self.log.replica(self.me, &failure.replica, RefusalEvent::RevisionFailed { revision, detail: why.into() });
        let batch = Vec::from([(RecordId::failure(&failure.replica, revision), Some(codec::encode(&failure)))]);
        // If the write is refused, the node retries when the replica exits again.
        let _refused = self.gossip.write_internal(now, wall, batch, &mut self.gossip_out);
    }

    /// Logs that a wave has begun, or that the node `by` has reported it as failed.
    pub(super) fn on_wave(&mut self, stack: &StackName, by: Option<NodeId>) {
        let Some(wave) = self.view.wave(stack) else { return };
        let Some(node) = by else {
            return self.log.node(self.me, DesiredEvent::WaveStarted { stack: stack.clone(), nodes: wave.nodes.len() });
        };
        if let Some(outcome) = self.view.verdict(stack, wave, node).filter(|outcome| *outcome != Outcome::Well) {
            self.log.node(node, DesiredEvent::WaveFailed { stack: stack.clone(), outcome });
        }
    }

    /// Publishes verdicts and activates deploys for the first waves in which this node takes part.
    pub(super) fn update_waves(&mut self, now: Instant, wall: Wall) {
        self.waves.begin_pass();
        if !self.startup.is_adopted() || self.failed || self.left {
            return;
        }
        for stack in self.waves.forget_ended(snapshot!(self)) {
            self.owned.stage(RecordId::verdict(self.me, &stack), None);
        }
        for (stack, wave) in own_waves(self.snapshot()) {
            if let Some(verdict) = self.waves.judge(snapshot!(self), &stack, &wave, now) {
                self.publish_verdict(&stack, verdict);
            }
            let Some(write) = self.waves.activate(snapshot!(self), &stack, &wave, now, wall) else { continue };
            match self.write_deploy(&stack, write, now, wall) {
                Ok(()) => self.log.node(self.me, DesiredEvent::WavePassed { stack }),
                Err(error) => self.log.node(self.me, DesiredEvent::WaveDelayed { stack, error }),
            }
        }
        for stack in self.waves.contested(self.snapshot()) {
            let Some(write) = self.waves.restore_later(snapshot!(self), &stack, now, wall) else { continue };
            match self.write_deploy(&stack, write, now, wall) {
                Ok(()) => self.log.node(self.me, DesiredEvent::WaveSuperseded { stack }),
                Err(_) => self.waves.postpone_restore(&stack, now),
            }
        }
    }

    pub(super) fn publish_verdict(&mut self, stack: &StackName, verdict: Verdict) {
        self.owned.stage(RecordId::verdict(self.me, stack), Some(codec::encode(&verdict)));
        self.log.node(self.me, DesiredEvent::WaveReported { stack: stack.clone(), outcome: verdict.outcome });
    }

    fn write_deploy(
        &mut self,
        stack: &StackName,
        write: DeployWrite,
        now: Instant,
        wall: Wall,
    ) -> Result<(), WriteError> {
        let (written, _) = self.gossip.write(now, wall, &write.asker, write.batch, &mut self.gossip_out)?;
        self.waves.record_write(stack, write.deployed, written, now);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::{Actor, Generation, NodeId};
    use dunlin_gossip::model::{
        Dependency, Mode, Requester, Service, ServiceName, ServiceSpec, StackManifest, StackName, StartCondition,
        Workload,
    };
    use dunlin_gossip::time::Instant;
    use dunlin_gossip::wire::{Context, Record, RecordId, codec};

    use super::*;
    use crate::test_node::{WALL, single_node};

    #[test]
    fn waiting_service_is_marked_when_its_rollout_record_arrives() {
        let author = Actor { node: NodeId([2; 16]), generation: Generation(1) };
        let hlc = Hlc::from_wall(WALL);
        let write = |id: RecordId, payload: Vec<u8>| {
            let stamp = Context { author, asker: Requester::default(), seen: Vec::from([(author, hlc.0)]), below: 0 };
            Record::write(id, stamp.into(), hlc, Some(&payload))
        };
        let stack = StackName::new("shop").expect("a name");
        let [db, web] = ["db", "web"].map(|name| ServiceName::new(name).expect("a name"));
        let key = |service: &ServiceName| ServiceKey { stack: stack.clone(), service: service.clone() };
        let of = |service: &ServiceName, after: Vec<Dependency>| {
            let spec = ServiceSpec { depends_on: after, ..ServiceSpec::bare(Workload::program("server")) };
            write(RecordId::service(&key(service)), codec::encode(&Service { mode: Mode::Replicated(1), spec }))
        };
        let first = Dependency { service: db.clone(), until: StartCondition::Started, revision: None };
        let services = [(db.clone(), hlc), (web.clone(), hlc)].into();
        let manifest = StackManifest { deployed: hlc, services, ..StackManifest::default() };
        let manifest = write(RecordId::stack(&stack), codec::encode(&manifest));
        let mut node = single_node([of(&db, Vec::new()), of(&web, [first].into()), manifest].into());
        assert!(node.view.unmet_dependency(&key(&web)).is_some());
        node.scheduler.begin_pass();
        node.on_rollout(&key(&web), &[], Instant::from_millis(1_000));
        assert!(node.scheduler.has_marked());
    }
}
