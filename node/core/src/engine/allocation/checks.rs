//! Sends the health checks of own allocations to the driver, and acts on their results.

use alloc::boxed::Box;

use dunlin_gossip::model::{AllocId, DriverKind, Phase};
use dunlin_gossip::time::{Duration, Instant, Wall};

use crate::allocation::drive::shorten;
use crate::allocation::ending::describe_failed_checks;
use crate::allocation::probe::HealthChange;
use crate::allocation::state::Trigger;
use crate::contract::{DriverCommand, EXEC_START_PATIENCE, Output, Outputs, ProbeOutcome};
use crate::engine::Node;

impl Node {
    /// Handles the result of a health check. A result is ignored if the run is already being stopped.
    pub(super) fn on_health_result(
        &mut self,
        id: AllocId,
        token: u64,
        outcome: &ProbeOutcome,
        now: Instant,
        wall: Wall,
    ) {
        let Some(own) = self.owned.map.get_mut(&id).filter(|own| !own.killing) else { return };
        let Some(check) = own.service.as_ref().and_then(|s| s.spec.health.as_ref()) else { return };
        let start_interval = own.spec().and_then(|spec| spec.workload.start_interval());
        let lacks_engine = own.is_checked_by_engine() && !self.config.header.drivers.contains(&DriverKind::Docker);
        let Some(health) = own.health.as_mut() else { return };
        if *outcome == ProbeOutcome::Unknown || (lacks_engine && *outcome != ProbeOutcome::Passed) {
            return health.skip(token, check, now);
        }
        let change = health.record_result(token, *outcome == ProbeOutcome::Passed, check, start_interval, now);
        let retries = check.retries;
        match change {
            HealthChange::Unchanged => {}
            HealthChange::Healthy => {
                if own.step(Trigger::Pass) {
                    own.mark_ready(now);
                    own.unhealthy_since = None;
                    self.on_own_changed(id, now, true);
                }
            }
            HealthChange::Unhealthy => {
                if own.step(Trigger::Fail) {
                    own.record.ready = false;
                    if let ProbeOutcome::Failed(why) = outcome {
                        own.record.detail = shorten(&describe_failed_checks(retries, why));
                    }
                    own.unhealthy_since = Some(now);
                    let text = own.record.detail.clone();
                    self.on_own_changed(id, now, true);
                    if !self.has_paused_neighbour(id) {
                        self.count_rollout_failure(id, &text, now, wall);
                    }
                }
            }
        }
    }

    /// Sends a health check if one is due.
    pub(super) fn send_health_check(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        if own.killing || !matches!(own.record.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy) {
            return;
        }
        let Some(check) = own.service.as_ref().and_then(|s| s.spec.health.as_ref()) else { return };
        let patience =
            check.timeout.saturating_add(if own.is_checked_by_engine() { EXEC_START_PATIENCE } else { Duration::ZERO });
        let Some(health) = own.health.as_mut() else { return };
        let token = self.owned.tokens;
        if !health.begin_probe(token, patience, now) {
            return;
        }
        self.owned.tokens += 1;
        let trial = Box::new(own.probe_request(check, &self.config.header));
        out.push(Output::Driver(DriverCommand::Probe { alloc: id, token, trial }));
    }

    /// Makes an allocation ready if it has waited for `MIN_UPTIME`.
    pub(super) fn check_uptime(&mut self, id: AllocId, now: Instant) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        if own.uptime.take_due(now) && own.record.phase == Phase::Running && !own.killing && !own.is_paused {
            own.mark_ready(now);
            self.on_own_changed(id, now, true);
        }
    }
}
