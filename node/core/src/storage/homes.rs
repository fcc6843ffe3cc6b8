//! The homes of volumes: written down with the first claim that needs one, before anything starts; given up where
//! nothing ever did.
//!
//! A home is one register that any node may write, so nodes that do not hear each other can each take it. One of them
//! is in force once they do, by the same rule for all: where there is data, and was first. The other stops what it has.
//! What it wrote stays in its engine, where people find it.
//!
//! A home is written once more when the first thing starts that mounts the volume. Until then nobody waits for its node
//! if that goes down: others take the home away. If it was only cut off, what it writes by then stands beside theirs.
//!
//! From then on nothing starts without that data: not elsewhere, though its node was removed, and not there, if its
//! engine lacks it by then. People say where it is now, or that it is given up.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, Home, Mount, MountSource, Phase, ReplicaKey, ServiceKey, ServiceSpec, StackName, VolumeName,
};
use dunlin_gossip::time::{Instant, Wall};
use dunlin_gossip::wire::{Record, RecordId, codec};

use crate::allocation::Own;
use crate::contract::{Adopted, DesiredEvent, Problem, Reply, VolumeProblem};
use crate::engine::Node;
use crate::placement;
use crate::requests::{Batch, listed};

impl Node {
    /// Makes this node the home of what a replica mounts and that has none. False if its data is elsewhere, or that cannot be
    /// written down now.
    pub(crate) fn house(&mut self, replica: &ReplicaKey, spec: &ServiceSpec, now: Instant, wall: Wall) -> bool {
        let new = placement::data(replica, spec).filter(|volume| !self.view.volumes().contains_key(volume));
        let new: BTreeSet<VolumeName> = new.collect();
        if new.is_empty() {
            return self.view.data_elsewhere(replica, spec, self.me).is_none();
        }
        // What was forgotten while it was in use has its data here all the same. What has ended by now proves nothing:
        // that data was given up, and may be gone.
        let has_run = |own: &&Own| own.record.holds_room() && own.record.endpoint.is_some();
        let is_vacant = |volume: &VolumeName| !self.owned.map.values().filter(has_run).any(|own| own.uses(volume));
        let vacant: BTreeSet<VolumeName> = new.iter().filter(|volume| is_vacant(volume)).cloned().collect();
        let (since, name) = (self.home_since(wall), Some(self.config.header.name.clone()));
        let home = |volume: &VolumeName| {
            let home = spec.home(&replica.service.stack, volume, since, self.me);
            Home { vacant: vacant.contains(volume), name: name.clone(), ..home }
        };
        let homes = new.iter().map(|volume| (volume.clone(), Some(home(volume)))).collect();
        if self.view.homes().elsewhere((replica, spec), self.me).is_some() || !self.settle(homes, now, wall) {
            return false;
        }
        self.owned.vacant.extend(vacant);
        true
    }

    /// An allocation runs: there is data.
    pub(crate) fn moved_in(&mut self, id: AllocId) {
        let Some(own) = self.owned.map.get(&id) else { return };
        let Some(spec) = own.spec() else { return };
        for volume in placement::data(&own.record.replica, spec) {
            self.owned.vacant.remove(&volume);
            if self.vacant_home(&volume).is_some() {
                self.owned.occupied.insert(volume);
            }
        }
    }

    /// The volumes of a replica that have been in use here: their data is to be here when it starts.
    pub(crate) fn data_here(&self, replica: &ReplicaKey, spec: &ServiceSpec) -> BTreeSet<VolumeName> {
        let homes = self.view.volumes();
        let is_here = |volume: &VolumeName| homes.get(volume).is_some_and(|home| home.node == self.me && !home.vacant);
        placement::data(replica, spec).filter(is_here).collect()
    }

    /// The home of a volume, if it is here and written down as that of nothing that has started.
    fn vacant_home(&self, volume: &VolumeName) -> Option<&Home> {
        self.view.volumes().get(volume).filter(|home| home.node == self.me && home.vacant)
    }

    /// Since when a home is one that is written now. By a clock that is ahead it would seem to be younger than it is.
    fn home_since(&self, wall: Wall) -> Hlc {
        self.stamp(wall.min(self.gossip.median_wall(wall)))
    }

    /// Writes down that there is data here by now, and since when: of two homes the one that had it first is in force.
    pub(crate) fn tell_moved_in(&mut self, now: Instant, wall: Wall) {
        if self.owned.occupied.is_empty() || self.failed {
            return;
        }
        let since = self.home_since(wall);
        let occupied = |home: &Home| Home { since, vacant: false, ..home.clone() };
        let here = self.owned.occupied.iter().filter_map(|volume| Some((volume, self.vacant_home(volume)?)));
        let homes: Vec<_> = here.map(|(volume, home)| (volume.clone(), Some(occupied(home)))).collect();
        if homes.is_empty() || self.settle(homes, now, wall) {
            self.owned.occupied.clear();
        }
    }

    /// Where the boot before took a home for what had not started yet is no data, unless that did start, and there was
    /// no time to write it down.
    pub(crate) fn recall_vacant(&mut self, claims: &BTreeMap<AllocId, Allocation>, found: &BTreeMap<AllocId, Adopted>) {
        let uses = |alloc: &Allocation, volume: &VolumeName| {
            let service = self.view.at_revision(&alloc.replica.service, alloc.revision);
            service.is_some_and(|service| placement::data(&alloc.replica, &service.spec).any(|other| other == *volume))
        };
        let is_occupied = |volume: &VolumeName| {
            // What had ended by then was before this home, or has said so.
            let mut ran = claims.iter().filter(|(_, alloc)| alloc.holds_room());
            ran.any(|(id, alloc)| (alloc.endpoint.is_some() || found.contains_key(id)) && uses(alloc, volume))
        };
        let homes = self.view.volumes().keys().filter(|volume| self.vacant_home(volume).is_some());
        let (occupied, vacant) = homes.cloned().partition(is_occupied);
        (self.owned.occupied, self.owned.vacant) = (occupied, vacant);
    }

    /// What was to be here for allocations of which none ever ran, and of which none is left, can be anywhere. Nor has
    /// anybody to choose between such a home and the one that has the data.
    pub(crate) fn move_out(&mut self, now: Instant, wall: Wall) {
        if self.owned.vacant.is_empty() || self.failed {
            return;
        }
        let is_wanted =
            |volume: &VolumeName| self.owned.map.values().any(|own| own.record.phase.is_live() && own.uses(volume));
        let (mut over, mut homes) = (BTreeSet::new(), Vec::new());
        for volume in self.owned.vacant.iter().filter(|volume| !is_wanted(volume)) {
            let (own, others): (Vec<Home>, Vec<Home>) =
                self.homes_of(volume).into_iter().partition(|home| home.node == self.me);
            let rest = others.iter().min();
            let is_in_force = own.iter().any(|own| rest.is_none_or(|rest| own < rest));
            // One write takes the place of all: of several others that have data none is to be lost.
            let is_outdone = others.len() == 1 && rest.is_some_and(|home| !home.vacant);
            if own.is_empty() || is_in_force || is_outdone {
                over.insert(volume.clone());
                homes.extend((!own.is_empty()).then(|| (volume.clone(), rest.cloned())));
            }
        }
        if homes.is_empty() || self.settle(homes, now, wall) {
            self.owned.vacant.retain(|volume| !over.contains(volume));
        }
    }

    /// All homes of a volume once what is written is on disk: two sides of a cut can each have made one, with data.
    fn homes_of(&self, volume: &VolumeName) -> Vec<Home> {
        let held = self.gossip.state().upcoming(&RecordId::volume(volume));
        held.iter().filter_map(Record::read_as).collect()
    }

    /// What becomes of volumes whose home means nothing any more: its node went before anything had started. That data
    /// does not come back is for people to say, also where the other side of a cut made some as well: that may be old.
    pub(crate) fn old_homes(&self) -> Batch {
        let is_gone = |node: NodeId| !self.view.stands(node) || self.gossip.roster().is_removed(node);
        let is_void = |volume: &VolumeName, home: &Home| is_gone(home.node) && self.is_unused_home(volume, home);
        let over = self.view.volumes().iter().filter(|(volume, home)| is_void(volume, home));
        let rest = |volume: &VolumeName| self.homes_of(volume).into_iter().filter(|home| !is_void(volume, home)).min();
        over.map(|(volume, _)| (RecordId::volume(volume), rest(volume).map(|home| codec::encode(&home)))).collect()
    }

    /// True if nothing has started at a home. Its node may have gone before it could say so there: its claims may tell.
    fn is_unused_home(&self, volume: &VolumeName, home: &Home) -> bool {
        let mut claims = self.view.mounting(volume).flat_map(|service| self.view.of_service(service));
        home.vacant && !claims.any(|(node, _, alloc)| node == home.node && alloc.endpoint.is_some())
    }

    /// A node may have gone: homes that it took for what had not started yet go with it. So do those of others that
    /// went before, where it was this node that would have taken them away.
    pub(crate) fn look_at_homes(&mut self, node: NodeId, now: Instant) {
        let is_void = |home: &Home| home.vacant && !self.view.stands(home.node);
        if !self.view.stands(node) && self.view.volumes().values().any(is_void) {
            self.look_at_orders(now);
        }
    }

    /// What has to be gone before a new claim starts: what it gets the room of, and what an older one on the same
    /// replica was waiting for. Where that has data, also what else of it still ends here: no two processes may write
    /// the same.
    pub(crate) fn waits_for(&self, replica: &ReplicaKey, spec: &ServiceSpec, after: &[AllocId]) -> BTreeSet<AllocId> {
        let replaced = after.iter().filter_map(|id| self.owned.map.get(id));
        let before = replaced.filter(|own| own.record.replica == *replica).flat_map(|own| own.after.iter().copied());
        let own = if keeps_data(replica, spec) { self.own_of(replica) } else { Vec::new() };
        let is_ending = |id: &AllocId| self.owned.map.get(id).is_some_and(|own| own.record.phase == Phase::Stopping);
        let all = after.iter().copied().chain(before).chain(own.into_iter().filter(is_ending));
        all.filter(|id| self.owned.map.contains_key(id)).collect()
    }

    /// Writes where volumes have their home from now on, if anywhere. False if that cannot be done now.
    fn settle(&mut self, homes: Vec<(VolumeName, Option<Home>)>, now: Instant, wall: Wall) -> bool {
        let value = |home: &Option<Home>| home.as_ref().map(codec::encode);
        let batch = homes.iter().map(|(volume, home)| (RecordId::volume(volume), value(home))).collect();
        if self.gossip.tell(now, wall, batch, &mut self.gouts).is_err() {
            return false;
        }
        for (volume, home) in homes {
            if self.view.set_home(&volume, home) {
                self.tell_home(&volume);
            }
        }
        true
    }

    /// Somebody else wrote where a volume has its home; `had_data` if it had one with data before.
    pub(crate) fn on_volume(&mut self, volume: &VolumeName, had_data: bool, now: Instant, wall: Wall) {
        self.tell_home(volume);
        if let Some(home) = self.view.volumes().get(volume).map(|home| home.node) {
            self.look_at_homes(home, now);
        }
        let mounting: BTreeSet<ServiceKey> = self.view.mounting(volume).cloned().collect();
        let peers: BTreeSet<ServiceKey> = mounting.iter().flat_map(|user| self.view.single_peers(user)).collect();
        self.mark_own(|replica| mounting.contains(&replica.service) || peers.contains(&replica.service));
        if had_data {
            // What did not start here for want of that data may do so by now.
            self.lift_failed_starts(now, |replica, _| mounting.contains(&replica.service));
        }
        self.schedule.sweep_claimed(now);
        // Forgotten while a replica came here that mounts it: its data is here all the same.
        let mut users = self.owned.map.values().filter(|own| own.record.phase.is_live() && own.uses(volume));
        let user = users.next().map(|own| (own.record.replica.clone(), own.service.clone()));
        if let Some((replica, Some(service))) = user.filter(|_| !self.view.volumes().contains_key(volume)) {
            self.house(&replica, &service.spec, now, wall);
        }
    }

    fn tell_home(&mut self, volume: &VolumeName) {
        let (node, event) = self.view.volumes().get(volume).map_or_else(
            || (self.me, DesiredEvent::VolumeUnbound { volume: volume.clone() }),
            |home| (home.node, DesiredEvent::VolumeBound { volume: volume.clone() }),
        );
        self.log.node(node, event);
    }

    /// The node that has the data of a volume that no service mounts.
    ///
    /// # Errors
    /// One does, or there is no such volume.
    pub fn unused(&self, volume: &VolumeName) -> Result<NodeId, Problem> {
        match self.view.mounting(volume).next() {
            Some(service) => {
                Err(VolumeProblem::RemovesUsed { volume: volume.clone(), service: service.clone() }.into())
            }
            None => self.home_known(volume).map(|home| home.node),
        }
    }

    fn home_known(&self, volume: &VolumeName) -> Result<&Home, Problem> {
        self.view.volumes().get(volume).ok_or_else(|| VolumeProblem::NoSuchVolume { volume: volume.clone() }.into())
    }

    /// The batch that says which node has a volume's data by now, or that nobody has. Refused while something runs with
    /// it; what waits for it is why people say so. A volume without a home gets its first, for `stack`.
    pub(crate) fn housing(
        &self,
        volume: &VolumeName,
        to: Option<NodeId>,
        stack: Option<StackName>,
        wall: Wall,
    ) -> Result<Batch, Reply> {
        let before = match self.home_known(volume) {
            Err(unknown) if to.is_none() => return Err(Reply::Problem(unknown)),
            before => before.ok(),
        };
        if !volume.is_valid() {
            return Err(VolumeProblem::InvalidName { volume: volume.clone() }.into());
        }
        if let Some(before) = before.filter(|before| self.view.stands(before.node)) {
            let has_it = |service: &&ServiceKey| {
                let mut there = self.view.of_service(service).filter(|(node, ..)| *node == before.node);
                there.any(|(_, _, alloc)| alloc.holds_room() && alloc.endpoint.is_some())
            };
            if let Some(service) = self.view.mounting(volume).find(has_it) {
                return Err(VolumeProblem::MovesUsed { volume: volume.clone(), service: service.clone() }.into());
            }
        }
        let stack = before.map_or(stack, |before| before.stack.clone());
        let home = |node: NodeId| -> Result<Vec<u8>, Reply> {
            let admitted = self.belonging(node)?;
            let header = self.view.nodes().get(&node).and_then(|known| known.header.as_ref());
            let name = Some(header.map_or(admitted.name, |header| header.name.clone()));
            let (since, stack) = (self.home_since(wall), stack.clone());
            Ok(codec::encode(&Home { since, node, stack, vacant: false, name }))
        };
        Ok(Vec::from([(RecordId::volume(volume), to.map(home).transpose()?)]))
    }

    /// What people should know whose volumes are on a node that goes for good.
    pub(crate) fn lost_with(&self, node: NodeId) -> Option<String> {
        let there = self.view.volumes().iter().filter(|(_, home)| home.node == node && !home.vacant);
        let names: Vec<String> = there.map(|(volume, _)| volume.to_string()).collect();
        (!names.is_empty()).then(|| {
            format!(
                "the data of these volumes is there, and what mounts them waits: {}; say where it is now by \
                 `dunlin volume home VOLUME NODE`, or give it up by `dunlin volume rm VOLUME --forget`",
                listed(names)
            )
        })
    }
}

/// True if a replica can write what its next process finds again.
pub(crate) fn keeps_data(replica: &ReplicaKey, spec: &ServiceSpec) -> bool {
    let is_kept = |mount: &Mount| match &mount.source {
        MountSource::Host(_) => !mount.read_only,
        MountSource::Volume(volume) => !mount.read_only && volume.name.is_some(),
        MountSource::Memory { .. } => false,
    };
    spec.data(&replica.service.stack).next().is_some() || spec.workload.mounts().iter().any(is_kept)
}

impl Own {
    /// True if the data of a volume has to be where it runs.
    fn uses(&self, volume: &VolumeName) -> bool {
        self.spec().is_some_and(|spec| placement::data(&self.record.replica, spec).any(|other| other == *volume))
    }
}
