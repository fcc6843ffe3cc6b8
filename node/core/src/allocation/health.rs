//! Sends the health checks of own allocations to the driver, and acts on their results.

use alloc::boxed::Box;
use alloc::format;
use alloc::string::String;

use dunlin_gossip::model::{AllocId, DriverKind, ImageHealth, Phase};
use dunlin_gossip::time::{Duration, Wall};

use super::checks::SideCheck;
use super::ending::describe_failed_checks;
use super::probe::HealthChange;
use super::run::shorten;
use super::state::Trigger;
use super::{Call, OwnAllocations, Urgency};
use crate::contract::{ContainerFacts, DriverCommand, EXEC_START_PATIENCE, ProbeOutcome};

/// The text of a failed check. `is_migrating` is true if the failure causes no rollback for that reason.
fn describe_failure(failure: &str, is_migrating: bool) -> String {
    if is_migrating { shorten(&format!("may be migrating its data; {failure}")) } else { shorten(failure) }
}

impl OwnAllocations {
    /// Handles the driver's facts about a container that is about to start, or that was adopted.
    pub(crate) fn on_inspected(&mut self, call: &mut Call<'_>, id: AllocId, attempt: u32, facts: ContainerFacts) {
        let Some(own) = self.map.get_mut(&id).filter(|own| own.attempt == attempt) else { return };
        match own.record.phase {
            Phase::Starting => own.set_facts(facts),
            Phase::Running | Phase::Healthy | Phase::Unhealthy if own.has_own_check() => {
                own.inherit_times(facts.image_check.as_ref());
            }
            Phase::Running if own.side_check.is_none() => {
                own.set_facts(facts);
                if own.service.is_some() && !own.is_paused {
                    own.begin_side_check(call.now);
                    self.publish(call, id, Urgency::Soon);
                }
            }
            _ => {}
        }
    }

    /// Handles the result of a probe: a health check, or a port probe of a scan.
    pub(crate) fn on_probe_result(
        &mut self,
        call: &mut Call<'_>,
        id: AllocId,
        token: u64,
        outcome: &ProbeOutcome,
        wall: Wall,
    ) {
        self.on_port_result(call, id, token, *outcome == ProbeOutcome::Passed);
        self.on_health_result(call, id, token, outcome, wall);
    }

    /// Handles the result of a health check. A result is ignored if the run is already being stopped.
    pub(super) fn on_health_result(
        &mut self,
        call: &mut Call<'_>,
        id: AllocId,
        token: u64,
        outcome: &ProbeOutcome,
        wall: Wall,
    ) {
        let Some(own) = self.map.get_mut(&id).filter(|own| !own.stop.is_interrupted()) else { return };
        let Some((check, start_interval)) = own.check() else { return };
        let Some(mut health) = own.health.clone() else { return };
        let lacks_engine = own.is_checked_by_engine() && !call.config.header.drivers.contains(&DriverKind::Docker);
        let change = if *outcome == ProbeOutcome::Unknown || (lacks_engine && *outcome != ProbeOutcome::Passed) {
            health.skip(token, check, call.now);
            HealthChange::Unchanged
        } else {
            health.record_result(token, *outcome == ProbeOutcome::Passed, check, start_interval, call.now)
        };
        let retries = check.retries;
        own.health = Some(health);

        let failure = match (change, outcome) {
            (HealthChange::Unchanged, _) => return,
            (HealthChange::Unhealthy, ProbeOutcome::Failed(why)) => Some(describe_failed_checks(retries, why)),
            (HealthChange::Healthy | HealthChange::Unhealthy, _) => None,
        };
        if own.has_own_check() {
            self.set_health(call, id, failure.as_deref(), wall);
        } else {
            self.set_side_result(call, id, failure, wall);
        }
    }

    /// Makes a run healthy, or unhealthy for this failure of its service's check.
    fn set_health(&mut self, call: &mut Call<'_>, id: AllocId, failure: Option<&str>, wall: Wall) {
        let Some(own) = self.map.get_mut(&id) else { return };
        if !own.step(if failure.is_some() { Trigger::Fail } else { Trigger::Pass }) {
            return;
        }
        let Some(failure) = failure else {
            own.mark_ready(call.now);
            own.unhealthy_since = None;
            own.finish_first_start();
            return self.publish(call, id, Urgency::Now);
        };

        let is_migrating = !own.was_ready && call.view.may_be_migrating(&own.record);
        let text = describe_failure(failure, is_migrating);
        own.record.ready = false;
        own.record.detail.clone_from(&text);
        own.unhealthy_since = Some(call.now);
        // A rollback would interrupt it.
        let is_first_start = own.record.is_in_first_start();
        self.publish(call, id, Urgency::Now);
        if !is_first_start && !is_migrating && !self.has_paused_neighbour(id) {
            self.count_failure(call, id, &text, wall);
        }
    }

    /// Records the verdict of a side check. Either verdict ends a first start, because such a check may never pass.
    fn set_side_result(&mut self, call: &mut Call<'_>, id: AllocId, failure: Option<String>, wall: Wall) {
        let Some(own) = self.map.get_mut(&id) else { return };
        own.finish_first_start();
        if own.side_check.take_if(|check| matches!(**check, SideCheck::Ports { .. })).is_some() {
            own.health = None;
            return self.publish(call, id, Urgency::Now);
        }
        let Some(failure) = failure else {
            own.record.image_health = Some(Box::new(ImageHealth::Healthy));
            if core::mem::take(&mut own.record.awaits_image_check) {
                // The rollout's `monitor` period begins now.
                own.ready_at = Some(call.now);
            }
            return self.publish(call, id, Urgency::Now);
        };

        // Some images have a check that never passes with a user's settings. That must not fail each of their updates.
        let is_regression = own.record.awaits_image_check || own.record.is_healthy();
        let is_migrating = own.record.awaits_image_check && call.view.may_be_migrating(&own.record);
        let text = describe_failure(&format!("its image's {failure}"), is_migrating);
        own.record.image_health = Some(Box::new(ImageHealth::Unhealthy(text.clone())));
        self.publish(call, id, Urgency::Now);
        if is_regression && !is_migrating {
            self.count_failure(call, id, &text, wall);
        }
    }

    /// Sends a health check if one is due.
    pub(super) fn send_health_check(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get_mut(&id) else { return };
        if own.stop.is_interrupted() || !own.is_running() {
            return;
        }
        let Some(timeout) = own.check().map(|(check, _)| check.timeout) else { return };
        let patience =
            timeout.saturating_add(if own.is_checked_by_engine() { EXEC_START_PATIENCE } else { Duration::ZERO });
        let token = self.tokens;
        if !own.health.as_mut().is_some_and(|health| health.begin_probe(token, patience, call.now)) {
            return;
        }
        self.tokens += 1;
        let Some((check, _)) = own.check() else { return };
        let trial = Box::new(own.probe_request(check, &call.config.header));
        call.command(DriverCommand::Probe { alloc: id, token, trial });
        if let Some(side_check) = &mut own.side_check {
            side_check.advance();
        }
    }

    /// Makes an allocation ready if it has waited for `MIN_UPTIME`.
    pub(super) fn check_uptime(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get_mut(&id) else { return };
        if own.uptime.take_due(call.now)
            && own.record.phase == Phase::Running
            && !own.stop.is_interrupted()
            && !own.is_paused
        {
            own.mark_ready(call.now);
            self.publish(call, id, Urgency::Now);
        }
    }
}
