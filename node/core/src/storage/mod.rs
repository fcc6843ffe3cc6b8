//! Locates the data and files of a deploy: which folders get a home, which files are shipped, which volumes exist.
//!
//! The agent that handles a deploy queries the nodes for their paths and volumes ([`Deploy::inquiry`]).
//! [`Deploy::decide`] turns the replies into specifications and homes, which the agent writes. Only this step looks at
//! disks. Placement uses records alone.
//!
//! A folder with a home is a volume whose name is its path, so [`crate::placement`] treats both alike.
//!
//! Reading order: `facts` (the input), `last_deploy` (the previous decisions), `paths` (the rule for one path),
//! `holders` (which node has the data), `apply` (the changed specifications), `notes` (the messages). `homes` maintains
//! the homes once replicas are claimed.

pub(crate) mod apply;
mod facts;
mod holders;
pub(crate) mod homes;
mod last_deploy;
mod notes;
mod paths;
#[cfg(test)]
mod tests;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::limits::MAX_SPEC;
use dunlin_gossip::model::{Service, ServiceName, StackName, VolumeName, Workload};
use dunlin_gossip::wire::codec;

pub use facts::{
    ChangedCopy, Cluster, Container, Finding, FoundHome, Inquiry, Kind, LocalPath, Occasion, PathUse, Report, Survey,
    copy_name, is_within, normalize,
};
pub use notes::{Note, Obstacle, check_home};
use paths::{Rules, Treatment};

/// A deploy as the command line sends it.
#[derive(Clone, Debug)]
pub struct Deploy {
    /// The stack's name.
    pub stack: StackName,
    /// Its services, as the Compose file has them.
    pub services: BTreeMap<ServiceName, Service>,
    /// The deploying host's content at each mounted path, by [`normalize`]d path. A path that is not listed is mounted
    /// unchanged, unless it has a home.
    pub paths: BTreeMap<String, LocalPath>,
}

/// A deploy that is ready to be written.
#[derive(Clone, Debug)]
pub struct Decided {
    /// The services, with their files and with a constraint for each folder that has a home.
    pub services: BTreeMap<ServiceName, Service>,
    /// The homes of data that already exists. They must be recorded before the services.
    pub homes: Vec<FoundHome>,
    /// Notes for the user who deploys.
    pub notes: Vec<Note>,
}

impl Deploy {
    /// The query to send to the nodes before [`Self::decide`]. None if the records are enough, as for most updates.
    #[must_use]
    pub fn inquiry(&self, cluster: &Cluster) -> Option<Inquiry> {
        let survey = Survey::new();
        let paths = Rules::new(self, cluster, &survey).open_paths().into_iter().map(VolumeName);
        let names: BTreeSet<VolumeName> = paths.chain(self.homeless_volumes(cluster)).collect();
        let has_containers = self.services.values().any(|service| matches!(service.spec.workload, Workload::Docker(_)));
        let is_new = cluster.in_force.is_empty() && has_containers;
        (is_new || !names.is_empty()).then(|| Inquiry { occasion: Occasion::Deploy(self.stack.clone()), names })
    }

    /// Decides how to treat each mounted path and named volume.
    ///
    /// # Errors
    /// All obstacles that the user has to resolve first.
    pub fn decide(mut self, cluster: &Cluster, survey: &Survey) -> Result<Decided, Vec<Obstacle>> {
        let mut notes = last_deploy::keep_folders(&mut self, cluster, survey);
        let (treatments, services) = self.treat_paths(cluster, survey)?;
        let mut obstacles = Vec::new();
        let mut found: BTreeMap<VolumeName, Option<NodeId>> = BTreeMap::new();
        for (path, treatment) in &treatments {
            if let Treatment::NewData { home, .. } = treatment {
                found.insert(VolumeName(path.clone()), *home);
            }
        }
        for volume in self.homeless_volumes(cluster) {
            match holders::sole_holder(&volume, cluster, survey) {
                Ok(holder) => drop(found.insert(volume, holder)),
                Err(obstacle) => obstacles.push(obstacle),
            }
        }
        notes.extend(notes::about_paths(&Rules::new(&self, cluster, survey), &treatments, &services));
        notes.extend(notes::about_found(&found, cluster, survey));
        notes.extend(notes::about_copies(&self.stack, &services, cluster, survey));
        let homes = self.found_homes(&services, found);
        let (running, in_the_way) = notes::about_compose(&self.stack, &homes, cluster, survey);
        notes.extend(running);
        obstacles.extend(in_the_way);
        if obstacles.is_empty() { Ok(Decided { services, homes, notes }) } else { Err(obstacles) }
    }

    /// Applies the path rules. While a specification is too large for a record, marks its largest shipment as too large
    /// to ship and applies the rules again.
    fn treat_paths(&mut self, cluster: &Cluster, survey: &Survey) -> Result<Treated, Vec<Obstacle>> {
        loop {
            let treatments = Rules::new(self, cluster, survey).treat_all()?;
            let services = apply::apply(&self.services, &treatments);
            let oversized = services.values().filter(|service| codec::encode(&service.spec).len() > MAX_SPEC);
            let largest = oversized.filter_map(|service| {
                service.spec.workload.shipments().iter().max_by_key(|shipment| codec::encode(shipment).len())
            });
            let largest: BTreeSet<&str> = largest.map(|shipment| shipment.source.as_str()).collect();
            if largest.is_empty() {
                return Ok((treatments, services));
            }
            for path in largest {
                if self.paths.get_mut(path).and_then(|local| local.tree.take()).is_none() {
                    return Err(Vec::from([notes::cannot_ship(path, false, cluster, survey)]));
                }
            }
        }
    }

    /// The named volumes that tie a service to a node and have no home yet.
    fn homeless_volumes(&self, cluster: &Cluster) -> BTreeSet<VolumeName> {
        let tied = self.services.values().filter(|service| !service.mode.is_global());
        let volumes = tied.flat_map(|service| service.spec.data(&self.stack));
        volumes.filter(|volume| !volume.is_folder() && !cluster.homes.contains_key(volume)).collect()
    }

    fn found_homes(
        &self,
        services: &BTreeMap<ServiceName, Service>,
        found: BTreeMap<VolumeName, Option<NodeId>>,
    ) -> Vec<FoundHome> {
        let specs = services.values().map(|service| &service.spec);
        let external: BTreeSet<VolumeName> = specs.flat_map(|spec| spec.external_volumes(&self.stack)).collect();
        let home = |(volume, node): (VolumeName, Option<NodeId>)| {
            let stack = (!external.contains(&volume)).then(|| self.stack.clone());
            Some(FoundHome { volume, node: node?, stack })
        };
        found.into_iter().filter_map(home).collect()
    }
}

/// The treatment of each path, and the services with those treatments applied.
type Treated = (BTreeMap<String, Treatment>, BTreeMap<ServiceName, Service>);

impl Cluster {
    /// A node's name, or its id if it has no engine.
    fn name(&self, node: NodeId) -> String {
        self.nodes.get(&node).cloned().unwrap_or_else(|| node.to_string())
    }
}
