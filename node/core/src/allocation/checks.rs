//! Chooses the check of a run, and starts it.
//!
//! A run has at most one check. The file's check decides on readiness and restarts. A container without one can have a
//! [`SideCheck`], which decides on neither.

use alloc::boxed::Box;
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::{HealthCheck, ImageHealth, Probe, Workload};
use dunlin_gossip::time::{Duration, Instant};

use super::{AddressState, Health, OwnAllocation};
use crate::contract::{ContainerFacts, ImageCheck};
use crate::view::View;

/// The pause between two connections to the ports of a first start.
const PORT_INTERVAL: Duration = Duration::from_millis(500);
/// After this many, or 90 s, the first start counts as finished: the container may never listen. A guess.
const PORT_RETRIES: u32 = 180;

/// The check of a container whose service has none.
#[derive(Clone, Debug)]
pub(crate) enum SideCheck {
    /// The image's own `HEALTHCHECK`.
    Image(ImageCheck),
    /// Connects to each port in turn until one accepts, which ends a first start. The official images of databases
    /// accept no connection from outside while they make their data.
    Ports { check: HealthCheck, ports: Vec<u16> },
}

impl SideCheck {
    fn of_ports(ports: Vec<u16>) -> Option<Self> {
        let check = HealthCheck {
            probe: Probe::Tcp { port: ports.first()?.to_string() },
            interval: PORT_INTERVAL,
            timeout: PORT_INTERVAL,
            retries: PORT_RETRIES,
            start_period: Duration::ZERO,
        };
        Some(Self::Ports { check, ports })
    }

    /// Lets the next probe go to the next port.
    pub(crate) fn advance(&mut self) {
        if let Self::Ports { check, ports } = self {
            ports.rotate_left(1);
            check.probe = Probe::Tcp { port: ports.first().map(ToString::to_string).unwrap_or_default() };
        }
    }
}

impl OwnAllocation {
    /// True if the file gives its service a health check.
    pub(crate) fn has_own_check(&self) -> bool {
        self.spec().is_some_and(|spec| spec.health.is_some())
    }

    /// The check of the current run, and its pause during the start period if that is not the default.
    pub(crate) fn check(&self) -> Option<(&HealthCheck, Option<Duration>)> {
        let spec = self.spec()?;
        let start_interval = spec.workload.start_interval();
        if let Some(merged) = &self.merged_check {
            return Some((&merged.check, start_interval.or(merged.start_interval)));
        }
        match (&spec.health, self.side_check.as_deref()) {
            (Some(check), _) => Some((check, start_interval)),
            (None, Some(SideCheck::Image(image))) => Some((&image.check, start_interval.or(image.start_interval))),
            (None, Some(SideCheck::Ports { check, .. })) => Some((check, None)),
            (None, None) => None,
        }
    }

    /// True if its check is a command inside a container.
    pub(crate) fn is_checked_by_engine(&self) -> bool {
        let is_command = self.check().is_some_and(|(check, _)| matches!(check.probe, Probe::Command(_)));
        is_command && self.spec().is_some_and(|spec| matches!(spec.workload, Workload::Docker(_)))
    }

    /// True if a failing check does not restart it. It may only be busy, and no other replica could do its work.
    pub(super) fn is_spared(&self, view: &View) -> bool {
        let replica = &self.record.replica;
        if view.has_one_try(&replica.service) {
            return true;
        }
        let mut others = view.of_service(&replica.service).filter(|(.., other)| other.replica.slot != replica.slot);
        self.spec().is_some_and(|spec| spec.spares_only_replica)
            && !others.any(|(node, _, other)| other.phase.is_live() && view.is_up(node))
    }

    /// Gives the file's check the times of the image's check that the file omits.
    pub(super) fn inherit_times(&mut self, image: Option<&ImageCheck>) {
        let written = self.spec().and_then(|spec| spec.health.as_ref().zip(spec.check_overrides));
        self.merged_check = written.zip(image).map(|((own, stated), image)| {
            Box::new(ImageCheck { check: image.merge_into(own, stated), start_interval: image.start_interval })
        });
    }

    /// Keeps the driver's facts about the current run.
    pub(crate) fn set_facts(&mut self, facts: ContainerFacts) {
        self.inherit_times(facts.image_check.as_ref());
        let is_on_host = self.spec().is_some_and(|spec| spec.workload.is_on_host_network());
        let side_check = match facts.image_check {
            _ if self.has_own_check() || self.job().is_some() => None,
            Some(check) => Some(SideCheck::Image(check)),
            None if self.record.address.is_some() || is_on_host => SideCheck::of_ports(facts.server_ports),
            None => None,
        };
        self.side_check = side_check.map(Box::new);
        self.empty_mounts = facts.empty_mounts;
        self.has_files = facts.filled_mounts > 0;
    }

    /// Starts the probes of a run, if it has a check. `is_well` is true for an adopted run that passed it.
    pub(crate) fn begin_probes(&mut self, now: Instant, is_well: bool, may_be_recovering: bool) {
        self.health = self.check().map(|(check, start_interval)| {
            // An early command could pass on the private server that makes a database's first data.
            if self.record.is_in_first_start() && self.is_checked_by_engine() {
                Health::begin_as_docker(now, check, start_interval)
            } else {
                Health::begin(now, is_well, may_be_recovering)
            }
        });
    }

    /// Starts the side check of a run whose service has no check, if it has one.
    pub(crate) fn begin_side_check(&mut self, now: Instant) {
        if matches!(self.side_check.as_deref(), Some(SideCheck::Image(_))) {
            self.record.image_health.get_or_insert_with(|| Box::new(ImageHealth::Starting));
        }
        let is_well = self.record.image_health.as_deref() == Some(&ImageHealth::Healthy);
        self.begin_probes(now, is_well, self.has_had_data());
    }

    /// Starts the checks of a run that the driver has just started.
    pub(crate) fn begin_new_checks(&mut self, now: Instant) {
        self.record.image_health = None;
        if self.has_own_check() {
            self.begin_probes(now, false, self.has_had_data());
        } else {
            self.begin_unchecked(now);
            self.begin_side_check(now);
        }
        // The new revision may have no such check any more.
        self.record.awaits_image_check &= self.record.image_health.is_some();
    }

    /// Resumes the checks of an adopted run. Does nothing if its service is not known here.
    pub(crate) fn begin_checks(&mut self, now: Instant) {
        if self.service.is_none() {
            return;
        }
        // The last agent may have ended before it learnt whether the image has a check.
        self.record.awaits_image_check &= self.record.image_health.is_some();
        if self.has_own_check() {
            // The driver's facts may have arrived before the service was known.
            if let Some(SideCheck::Image(image)) = self.side_check.take().map(|check| *check) {
                self.inherit_times(Some(&image));
            }
            return self.begin_probes(now, self.record.ready, self.has_had_data());
        }

        if self.record.ready {
            self.ready_at.get_or_insert(now);
            self.record.ready = self.address == AddressState::Usable;
            self.record.ready_once = true;
        } else {
            self.begin_unchecked(now);
        }
        self.begin_side_check(now);
        // Only the agent that started the run knew its ports, so nothing would end this first start.
        if self.side_check.is_none() && self.record.image_health.is_none() {
            self.finish_first_start();
        }
    }
}
