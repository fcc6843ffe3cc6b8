//! Restarts or holds back replicas whose published ports do not match the host's addresses.
//!
//! A replica with a port for other nodes is not ready while its host lacks the node's address. It restarts if it
//! listens at a former address of the node, or on all addresses of a host that has gained a public one. Such a restart
//! is not a failure: it counts neither for the restart policy nor for a rollout.
//!
//! A routed port has no binding, so it follows the host's addresses without a restart. Its replica restarts only if the
//! node stops routing the port, and the engine has to bind it.

use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::{AllocId, Phase};
use dunlin_gossip::time::Instant;

use crate::allocation::address::Stale;
use crate::allocation::state::Trigger;
use crate::allocation::{AddressState, OwnAllocation};
use crate::contract::{AddressReport, AllocationEvent, Outputs};
use crate::engine::Node;

impl Node {
    /// Updates the host's addresses and checks every running replica against them.
    pub(super) fn on_addresses(&mut self, report: &AddressReport, now: Instant, out: &mut Outputs) {
        let mut header = self.config.header.clone();
        header.host_addresses = report.addresses.clone();
        self.on_host(header, now);
        let is_running =
            |own: &OwnAllocation| matches!(own.record.phase, Phase::Running | Phase::Healthy | Phase::Unhealthy);
        let affected = |own: &OwnAllocation| is_running(own) && !own.killing && own.has_ports_to_check();
        let ids: Vec<AllocId> = self.owned.map.iter().filter(|(_, own)| affected(own)).map(|(id, _)| *id).collect();
        for id in ids {
            self.check_address(id, report, now, out);
        }
    }

    fn check_address(&mut self, id: AllocId, report: &AddressReport, now: Instant, out: &mut Outputs) {
        let address = self.config.header.service_address;
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let Some(spec) = own.spec() else { return };
        let is_well = own.record.phase == Phase::Healthy || (spec.health.is_none() && own.uptime.due().is_none());
        let (state, event) = match own.find_stale(id, spec, &self.config.header, report) {
            Some(Stale::Moved) => (AddressState::Restarting, Some(AllocationEvent::AddressChanged { address })),
            Some(Stale::Unserved) => (AddressState::Restarting, Some(AllocationEvent::PortUnserved)),
            Some(Stale::TooOpen) => (AddressState::Restarting, Some(AllocationEvent::WildcardClosed)),
            None if report.is_missing => (AddressState::Missing, Some(AllocationEvent::AddressLost { address })),
            None => (AddressState::Usable, None),
        };
        if core::mem::replace(&mut own.address, state) == state || (own.is_paused && state != AddressState::Restarting)
        {
            return;
        }
        own.record.ready = state == AddressState::Usable && is_well;
        own.record.detail = event.as_ref().map(ToString::to_string).unwrap_or_default();
        if state == AddressState::Restarting {
            own.killing = true;
            own.resends = 0;
        }
        if let Some(event) = event {
            self.log.replica(self.me, &own.record.replica, event);
        }
        self.on_own_changed(id, now, true);
        if state == AddressState::Restarting {
            self.send_stop(id, now, out);
        }
    }

    /// Starts the next run of a replica that was stopped because of its addresses, or of the lease of its data.
    pub(super) fn start_rebound(&mut self, id: AllocId, now: Instant, out: &mut Outputs) {
        let Some(own) = self.owned.map.get_mut(&id) else { return };
        let detail = core::mem::take(&mut own.record.detail);
        own.reset_run(detail);
        own.step(Trigger::Restart);
        own.start_at = now;
        own.record.restarts = own.record.restarts.saturating_add(1);
        let service = own.record.replica.service.clone();
        self.on_own_changed(id, now, true);
        self.owned.users_of(&service).for_each(|user| self.scheduler.mark(user.clone()));
        self.try_start(id, now, out);
    }
}
