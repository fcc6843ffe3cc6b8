//! Starts runs. `engine/starts.rs` calls these steps in order, and asks the other subsystems in between.

use alloc::string::ToString;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::model::{AllocId, Epoch, NodeHeader, Phase};
use dunlin_gossip::time::{Duration, Instant, Wall};

use super::ending::ENGINE_WAS_AWAY;
use super::run::RESEND;
use super::state::Trigger;
use super::{Call, Durability, Effect, LAZY_DELAY, OwnAllocation, OwnAllocations, Urgency};
use crate::view::{held, offered};

impl OwnAllocation {
    /// True if its claim is on disk, its delay is over, and the allocations that it replaces are gone.
    pub(crate) fn is_due_to_start(&self, now: Instant) -> bool {
        let is_waiting = self.record.phase == Phase::Pending && self.durability == Durability::Durable;
        is_waiting && self.start_at <= now && self.after.is_empty()
    }
}

impl OwnAllocations {
    /// Chooses the routed ports of an allocation that is due to start. False if it had to be given up instead, because
    /// its revision is unknown or another replica has its port.
    pub(crate) fn prepare_start(&mut self, call: &mut Call<'_>, id: AllocId) -> bool {
        if self.map.get(&id).is_some_and(|own| own.service.is_none()) {
            self.give_up(call, id, "its revision is not known here any more");
            return false;
        }
        self.route_ports(call, id)
    }

    /// True if an allocation fits beside all that may be running, including those that are still stopping.
    pub(crate) fn has_room_for(&self, id: AllocId, own: &OwnAllocation, header: &NodeHeader) -> bool {
        let sum = self.running().plus(&held(&own.record));
        self.strays.is_empty() && self.has_free_ports_and_devices(id) && offered(header).holds(&sum)
    }

    /// Chooses the runs of its peers that an allocation joins. If it may not start or a peer is not ready, it tries
    /// again later, and the result is false.
    pub(crate) fn join_peers(&mut self, call: &mut Call<'_>, id: AllocId, may_start: bool) -> bool {
        let Some(own) = self.map.get(&id) else { return false };
        let peers = if may_start { self.select_peers(own) } else { None };
        if peers.is_none() && self.lost_peer(own).is_some() {
            call.effects.push(Effect::Examine(own.record.replica.clone()));
        }

        let peers = peers.filter(|runs| self.may_join(call.view, own, runs, call.now));
        let Some((own, peers)) = self.map.get_mut(&id).zip(peers) else {
            self.postpone_start(id, call.now + LAZY_DELAY);
            return false;
        };
        own.joined = peers;
        true
    }

    /// Sets the address of an allocation in the service network.
    pub(crate) fn set_address(&mut self, call: &mut Call<'_>, id: AllocId, address: Option<Ipv4Addr>) {
        let Some(own) = self.map.get_mut(&id) else { return };
        if core::mem::replace(&mut own.record.address, address) != address {
            self.publish(call, id, Urgency::Now);
        }
    }

    /// Starts the next run of an allocation that nothing bars.
    pub(crate) fn begin_run(&mut self, call: &mut Call<'_>, id: AllocId, host_name: Option<AllocId>) {
        if !self.bind_ports_if_outside(call, id) {
            return self.postpone_start(id, call.now + LAZY_DELAY);
        }
        let inherited = if host_name.is_none() { self.find_inherited_name(call.view, id) } else { None };
        let Some(own) = self.map.get_mut(&id) else { return };
        own.record.host_name = host_name.or(inherited);
        own.is_name_inherited |= inherited.is_some();
        own.step(Trigger::Start);
        own.attempt = own.attempt.saturating_add(1);
        own.resends = 0;
        call.effects.push(Effect::RunBegins(id));
        self.publish(call, id, Urgency::Soon);
        self.send_start(call, id);
    }

    /// Sends the start command, and repeats it until the driver answers.
    pub(super) fn send_start(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get_mut(&id) else { return };
        own.resend = Some(call.now + RESEND);
        call.effects.push(Effect::SendStart(id));
    }

    /// Handles the driver's report that a run has started.
    pub(crate) fn on_started(
        &mut self,
        call: &mut Call<'_>,
        id: AllocId,
        attempt: u32,
        instance: Option<IpAddr>,
        wall: Wall,
    ) {
        let now = call.now;
        let Some(own) = self.map.get_mut(&id) else { return self.stop_stray(call, id) };
        if attempt != own.attempt || own.record.phase != Phase::Starting || !own.step(Trigger::Started) {
            return;
        }

        own.started = now;
        own.start_job_timer(now, Duration::ZERO);
        let has_waited_for_engine = own.engine_lost_at.take().is_some();
        own.set_endpoint(instance, &call.config.header, now);
        own.end_pull();
        own.begin_first_start(call.view, id, wall);
        // A fence came too late to prevent the start. The run must not become ready, and its stop is still repeated.
        if own.stop.is_interrupted() {
            return self.publish(call, id, Urgency::Now);
        }

        own.resend = None;
        own.resends = 0;
        if has_waited_for_engine {
            own.record.detail = ENGINE_WAS_AWAY.to_string();
        }
        own.begin_new_checks(now);

        let is_urgent = !own.has_own_check() || own.record.first_start.is_some();
        self.publish(call, id, Urgency::now_if(is_urgent));
        self.lift_refusals_after_start(call, id);
        self.watch_server(call, id);
        self.send_health_check(call, id);
    }

    pub(crate) fn postpone_start(&mut self, id: AllocId, until: Instant) {
        if let Some(own) = self.map.get_mut(&id) {
            own.start_at = until;
        }
    }

    /// Tries a waiting allocation now, instead of within a second. A longer restart delay stays.
    pub(crate) fn hasten_start(&mut self, call: &mut Call<'_>, id: AllocId) {
        let Some(own) = self.map.get_mut(&id) else { return };
        if own.record.phase == Phase::Pending && own.start_at <= call.now + LAZY_DELAY {
            own.start_at = call.now;
            call.effects.push(Effect::TryStart(id));
        }
    }

    /// Gives a waiting allocation a higher epoch. It starts only once that is on disk.
    pub(crate) fn raise_epoch(&mut self, call: &mut Call<'_>, id: AllocId, epoch: Epoch) {
        let Some(own) = self.map.get_mut(&id) else { return };
        own.record.epoch = epoch;
        own.durability = Durability::Staged;
        self.publish(call, id, Urgency::Now);
    }

    /// Tries an allocation that may have waited for its lease, or for the grant of an epoch above `old_bound`.
    pub(crate) fn on_lease_granted(&mut self, call: &mut Call<'_>, id: AllocId, old_bound: Epoch, was_held: bool) {
        let Some(own) = self.map.get_mut(&id) else { return };
        let was_ungranted = own.record.epoch > old_bound;
        // A first run has waited only for its epoch. A later run may be waiting for its restart delay.
        if was_ungranted && own.attempt == 0 {
            own.start_at = call.now;
        }
        if was_ungranted || !was_held {
            call.effects.push(Effect::TryStart(id));
        }
    }
}
