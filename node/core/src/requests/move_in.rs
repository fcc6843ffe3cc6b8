//! The first deploy on data that dunlin has not made: that of a project that moves in, and a plain one.
//!
//! The command stops and starts Docker Compose's containers. The core checks that the services would get the data that
//! those containers have, and records their anonymous volumes as unnamed volumes, which no Compose file has to name.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Home, ReplicaKey, Service, ServiceKey, ServiceName, Slot, StackName, VolumeName};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_gossip::wire::{RecordId, codec};

use super::ack::AckPolicy;
use super::origin::MAX_FOLDER;
use crate::contract::{Ack, Message, MoveIn, Rejection, StackRejection, VolumeRejection};
use crate::data::deploy::{Decided, Report, Survey};
use crate::data::homes::{batch_of, home_stamp, host_names};
use crate::engine::Node;
use crate::images::found::{Followers, Inquiry};
use crate::snapshot::Batch;
use crate::text::node_name;
use crate::text::quoted;
use crate::view::View;
use crate::view::implicit::is_superseded;

/// A node that saw the services before the homes would start them with empty volumes.
pub(super) const ACK: AckPolicy = AckPolicy { ack: Ack::All, timeout: Duration::from_secs(10) };

/// Why a project cannot move in.
#[derive(Debug)]
enum Obstacle {
    /// A stack of its name exists.
    Deployed { stack: StackName },
    /// The agent's engine lacks a volume of its containers.
    OtherEngine { volume: VolumeName },
    /// Its services would get the data on another node.
    Elsewhere { volume: VolumeName, node: String, here: String },
    /// The records of an earlier deploy would give its services other data.
    Leftover { volume: VolumeName },
}

impl From<Obstacle> for Rejection {
    fn from(obstacle: Obstacle) -> Self {
        let (error, remedy) = match obstacle {
            Obstacle::Deployed { stack } => (
                format!("the cluster has a stack {stack} already"),
                format!("if Compose's project should replace it: `dunlin rm {stack}`"),
            ),
            Obstacle::OtherEngine { volume } => (
                format!("the agent does not find volume {volume} in its container engine"),
                "give the agent the engine that Compose uses, with DOCKER_HOST".into(),
            ),
            Obstacle::Elsewhere { volume, node, here } => (
                format!("the services would get {} from {node}, and not from {here}", volume.describe()),
                format!("to use the data that Compose has: `dunlin volume home {} {here}`", quoted(&volume.0)),
            ),
            Obstacle::Leftover { volume } => (
                format!("{} still belongs to an earlier deploy", volume.describe()),
                format!("`dunlin volume rm {} --forget` releases it, and keeps its data", quoted(&volume.0)),
            ),
        };
        VolumeRejection::Obstacle { message: Message { error, remedy } }.into()
    }
}

/// Checks that the agent's engine is the one on which Compose runs. Another would create the volumes anew.
///
/// # Errors
/// The engine's report lacks one of the volumes.
pub fn check_engine(volumes: &BTreeSet<VolumeName>, report: &Report) -> Result<(), Rejection> {
    match volumes.iter().find(|volume| report.findings.get(*volume).is_none_or(Option::is_none)) {
        Some(volume) => Err(Obstacle::OtherEngine { volume: volume.clone() }.into()),
        None => Ok(()),
    }
}

/// Takes the containers of the project out of this node's report, because they stop before the deploy.
pub fn overlook_compose(survey: &mut Survey, me: NodeId) {
    if let Some(report) = survey.get_mut(&me) {
        report.containers.retain(|container| !container.is_of_project);
    }
}

/// Checks that the services would get the data on this node. `view` has the homes that their deploy has found.
///
/// # Errors
/// The stack exists, or the records lead to other data.
pub fn check_deploy(view: &View, project: &MoveIn, services: &BTreeMap<ServiceName, Service>) -> Result<(), Rejection> {
    check_records(view, project)?;
    let tied = services.values().filter(|service| !service.mode.is_global());
    for volume in tied.flat_map(|service| service.spec.data(&project.stack)) {
        if let Some(home) = view.volumes().get(&volume).filter(|home| home.node != view.me()) {
            let node = node_name(view, home.node);
            return Err(Obstacle::Elsewhere { volume, node, here: node_name(view, view.me()) }.into());
        }
    }
    Ok(())
}

fn check_records(view: &View, project: &MoveIn) -> Result<(), Rejection> {
    let MoveIn { stack, folder, unnamed } = project;
    if view.stacks().contains_key(stack) || view.wave(stack).is_some() {
        return Err(Obstacle::Deployed { stack: stack.clone() }.into());
    }
    if folder.len() > MAX_FOLDER {
        return Err(StackRejection::ProjectPathTooLong { limit: MAX_FOLDER }.into());
    }
    if let Some(volume) = unnamed.keys().find(|volume| !volume.is_valid() || volume.is_folder()) {
        return Err(VolumeRejection::InvalidName { volume: volume.clone() }.into());
    }

    for (volume, home) in view.volumes() {
        let owner = home.implicit.as_ref().filter(|_| !is_superseded(home)).map(|implicit| &implicit.owner);
        let is_in_the_way = match unnamed.get(volume) {
            // An attempt that was cut short may have recorded the volume already.
            Some(wanted) => owner != Some(wanted) || home.node != view.me(),
            None => owner.is_some_and(|owner| owner.stack() == stack),
        };
        if is_in_the_way {
            return Err(Obstacle::Leftover { volume: volume.clone() }.into());
        }
    }
    Ok(())
}

impl Node {
    /// The batch with the stack's origin, and the homes of the project's anonymous volumes.
    pub(super) fn plan_move_in(&self, project: &MoveIn, wall: Wall) -> Result<Batch, Rejection> {
        let cluster = self.snapshot();
        check_records(cluster.view, project)?;
        let name = Some(cluster.config.header.name.clone());
        let homes: Vec<_> = project
            .homes(cluster.me, home_stamp(cluster, wall))
            .filter(|(volume, _)| !cluster.view.volumes().contains_key(volume))
            .map(|(volume, home)| (volume, Some(Home { name: name.clone(), ..home })))
            .collect();

        let mut batch = batch_of(&homes);
        batch.push((RecordId::origin(&project.stack), Some(codec::encode(&project.origin(cluster.me)))));
        Ok(batch)
    }

    /// The questions about images that a deploy has to ask the hosts on which it has found data.
    ///
    /// In a new stack they cover the services without data too, because an application migrates its database.
    #[must_use]
    pub fn list_found_images(&self, stack: &StackName, decided: &Decided, followers: &Followers) -> Vec<Inquiry> {
        let mut homes = BTreeMap::new();
        for (name, service) in &decided.services {
            let key = ServiceKey { stack: stack.clone(), service: name.clone() };
            homes.extend(self.locate_found_data(key, service, decided).map(|node| (name, node)));
        }
        let is_new_stack = !self.view.stacks().contains_key(stack);
        let home_of_stack = homes.values().next().filter(|_| is_new_stack);

        let mut inquiries = Vec::new();
        for (service, image) in followers {
            if let Some(&home) = homes.get(service).or(home_of_stack) {
                let home_name = node_name(&self.view, home);
                inquiries.push(Inquiry { service: service.clone(), image: image.clone(), home, home_name });
            }
        }
        inquiries
    }

    /// The node on which a service gets data that was made outside the cluster.
    fn locate_found_data(&self, key: ServiceKey, service: &Service, decided: &Decided) -> Option<NodeId> {
        let data: Vec<VolumeName> = service.spec.data(&key.stack).collect();
        if let Some(found) = decided.homes.iter().find(|found| found.may_have_data && data.contains(&found.volume)) {
            return Some(found.node);
        }

        // `dunlin volume home` records data without a stack. Once the service has run on that, the host's tag may be
        // older than the data. The record of its host name shows that, also after the stack's removal.
        let first = ReplicaKey { service: key, slot: Slot::Number(1) };
        if host_names::read(self.gossip.state(), &first).is_some() {
            return None;
        }
        let mut homes = data.iter().filter_map(|volume| self.view.volumes().get(volume));
        homes.find(|home| home.stack.is_none() && !home.vacant).map(|home| home.node)
    }
}
