//! Writes the homes that [`VolumeHomes`] plans, and reacts to homes that other nodes write.

use alloc::collections::BTreeSet;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, ServiceKey, VolumeName};
use dunlin_gossip::time::{Instant, Wall};

use super::Node;
use crate::contract::{DesiredEvent, DriverCommand, Output, Outputs, Rejection, WrittenData};
use crate::data::homes::{self, HomeUpdate, VolumeHomes, host_names, implicit};
use crate::requests::volumes;
use crate::snapshot::snapshot;

impl Node {
    /// The node that has the data of a volume that no service mounts.
    ///
    /// # Errors
    /// A service mounts the volume, or there is no such volume.
    pub fn home_of_unused(&self, volume: &VolumeName) -> Result<NodeId, Rejection> {
        volumes::home_of_unused(&self.view, volume)
    }

    /// Claims the forgotten homes that are in use here. Records the first use of this node's homes that had no data yet,
    /// and releases the unneeded ones among them.
    pub(super) fn update_homes(&mut self, now: Instant, wall: Wall) {
        if self.failed {
            return;
        }
        for volume in self.homes.take_forgotten() {
            if let Some(update) = VolumeHomes::plan_reclaim(self.snapshot(), &volume, wall) {
                self.write_homes(update, now, wall);
            }
        }
        if let Some(update) = self.homes.plan_first_use(self.snapshot(), wall) {
            self.write_homes(update, now, wall);
        }
        if let Some(update) = self.homes.plan_release(self.snapshot()) {
            self.write_homes(update, now, wall);
        }
    }

    /// Records the host names of the containers with data.
    pub(super) fn record_host_names(&mut self, now: Instant, wall: Wall) {
        if !self.homes.are_names_stale || self.failed || !self.gossip.is_synced() {
            return;
        }
        let batch = host_names::plan_records(self.snapshot());
        if batch.is_empty() || self.gossip.write_internal(now, wall, batch, &mut self.gossip_out).is_ok() {
            self.homes.are_names_stale = false;
        }
    }

    /// Tells the driver which volumes to protect from `docker volume prune`, if they have changed.
    pub(super) fn protect_volumes(&mut self, out: &mut Outputs) {
        if self.startup.is_adopted()
            && let Some(volumes) = self.homes.update_protection(snapshot!(self))
        {
            out.push(Output::Driver(DriverCommand::Protect(volumes)));
        }
    }

    /// Gives a home to an unnamed volume or a shipped file that a container has written to.
    pub(crate) fn on_written(&mut self, written: &WrittenData, now: Instant, wall: Wall, out: &mut Outputs) {
        if implicit::is_recorded(self.snapshot(), &written.volume) {
            out.push(Output::Driver(DriverCommand::Recorded(written.volume.clone())));
        } else if let Some(update) = implicit::plan_first_write(self.snapshot(), written, wall) {
            self.write_implicit_homes(update, now, wall);
        }
    }

    /// Supersedes the unnamed volumes that an allocation's replica has left on other nodes.
    pub(super) fn take_over_volumes(&mut self, id: AllocId, now: Instant, wall: Wall) {
        if let Some(update) = implicit::plan_takeover(self.snapshot(), id) {
            self.write_implicit_homes(update, now, wall);
        }
    }

    fn write_implicit_homes(&mut self, update: HomeUpdate, now: Instant, wall: Wall) {
        if !self.failed && self.write_homes(update, now, wall) {
            self.follow_homes(now);
        }
    }

    /// Has the scheduler check whether a changed home moves own allocations, or lets waiting replicas start.
    fn follow_homes(&mut self, now: Instant) {
        self.scheduler.mark_all_own(&self.owned);
        self.scheduler.sweep_after_claims(now);
    }

    /// Writes an update and applies it to the view. False if this node may not write now.
    pub(super) fn write_homes(&mut self, update: HomeUpdate, now: Instant, wall: Wall) -> bool {
        if !update.homes.is_empty()
            && self.gossip.write_internal(now, wall, update.batch(), &mut self.gossip_out).is_err()
        {
            return false;
        }
        for (volume, home) in &update.homes {
            if self.view.set_home(volume, home.clone()) {
                self.log_home(volume);
            }
            self.touch_owners(volume);
        }
        self.homes.commit(update);
        true
    }

    /// Handles a changed home. `had_data` is true if the previous home had data.
    pub(super) fn on_volume(&mut self, volume: &VolumeName, had_data: bool, now: Instant, out: &mut Outputs) {
        self.log_home(volume);
        if self.view.volumes().get(volume).is_some_and(|home| homes::may_have_orphaned(&self.view, home.node)) {
            self.schedule_order_cleanup(now);
        }
        self.touch_owners(volume);
        if had_data {
            // Replicas that failed to start without that data may start now. Removed implicit data has no known users.
            let users: BTreeSet<ServiceKey> = self.view.services_mounting(volume).cloned().collect();
            self.call_owned(now, out, |owned, call| {
                owned.lift_failed_starts(call, |replica, _| users.is_empty() || users.contains(&replica.service));
            });
        }
        self.follow_homes(now);
        if !self.view.volumes().contains_key(volume) {
            self.homes.mark_forgotten(volume);
        }
    }

    /// Marks the rows and the protection that depend on a volume's home as stale.
    fn touch_owners(&mut self, volume: &VolumeName) {
        self.homes.mark_home(snapshot!(self), volume);
        self.protector.mark_changed();
        if let Some(implicit) = self.view.volumes().get(volume).and_then(|home| home.implicit.as_ref()) {
            for service in self.view.services_owning(&implicit.owner) {
                self.journal.touch_service(service);
            }
        }
    }

    fn log_home(&mut self, volume: &VolumeName) {
        match self.view.volumes().get(volume) {
            Some(home) => self.log.node(home.node, DesiredEvent::VolumeBound { volume: volume.clone() }),
            None => self.log.node(self.me, DesiredEvent::VolumeUnbound { volume: volume.clone() }),
        }
    }
}
