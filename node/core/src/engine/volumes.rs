//! Writes the homes that [`VolumeHomes`] plans, and reacts to homes that other nodes write.

use alloc::collections::BTreeSet;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ServiceKey, VolumeName};
use dunlin_gossip::time::{Instant, Wall};

use super::Node;
use crate::contract::{DesiredEvent, Problem};
use crate::requests::volumes;
use crate::storage::homes::{self, HomeUpdate, VolumeHomes};

impl Node {
    /// The node that has the data of a volume that no service mounts.
    ///
    /// # Errors
    /// A service mounts the volume, or there is no such volume.
    pub fn home_of_unused(&self, volume: &VolumeName) -> Result<NodeId, Problem> {
        volumes::home_of_unused(&self.view, volume)
    }

    /// Records the first use of this node's homes that had no data yet, and releases the unneeded ones among them.
    pub(super) fn update_homes(&mut self, now: Instant, wall: Wall) {
        if self.failed {
            return;
        }
        if let Some(update) = self.homes.plan_first_use(self.snapshot(), wall) {
            self.write_homes(update, now, wall);
        }
        if let Some(update) = self.homes.plan_release(self.snapshot()) {
            self.write_homes(update, now, wall);
        }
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
        }
        self.homes.commit(update);
        true
    }

    /// Handles a changed home. `had_data` is true if the previous home had data.
    pub(super) fn on_volume(&mut self, volume: &VolumeName, had_data: bool, now: Instant, wall: Wall) {
        self.log_home(volume);
        if self.view.volumes().get(volume).is_some_and(|home| homes::may_have_orphaned(&self.view, home.node)) {
            self.schedule_order_cleanup(now);
        }
        let users: BTreeSet<ServiceKey> = self.view.services_mounting(volume).cloned().collect();
        let peers: BTreeSet<ServiceKey> = users.iter().flat_map(|user| self.view.single_peers(user)).collect();
        self.scheduler
            .mark_own(&self.owned, |replica| users.contains(&replica.service) || peers.contains(&replica.service));
        if had_data {
            // Replicas that failed to start without that data may start now.
            self.lift_failed_starts(now, |replica, _| users.contains(&replica.service));
        }
        self.scheduler.sweep_after_claims(now);
        if let Some(update) = VolumeHomes::plan_reclaim(self.snapshot(), volume, wall) {
            self.write_homes(update, now, wall);
        }
    }

    fn log_home(&mut self, volume: &VolumeName) {
        match self.view.volumes().get(volume) {
            Some(home) => self.log.node(home.node, DesiredEvent::VolumeBound { volume: volume.clone() }),
            None => self.log.node(self.me, DesiredEvent::VolumeUnbound { volume: volume.clone() }),
        }
    }
}
