//! Locates the data and files of a deploy: which folders get a home, which files are shipped, which volumes exist.
//!
//! The agent that handles a deploy queries the nodes for their paths and volumes ([`Deploy::inquiry`]).
//! [`Deploy::decide`] turns the replies into specifications and homes, which the agent writes. Only this step looks at
//! disks. Placement uses records alone.
//!
//! A folder with a home is a volume whose name is its path, so [`dunlin_placement`] treats both alike.
//!
//! Reading order: `facts` and `layout` (the input), `last_deploy` (the previous decisions), `continuity`
//! (services keep their data), `paths` (the rule for one path), `holders` (which node has the data), `apply` (the
//! changed specifications), `ties` (services that stay on their host), `notes`, `protection`, `unnamed`,
//! `other_stacks` and `obstacles` (the messages).

mod apply;
mod continuity;
pub(crate) mod facts;
mod found_images;
mod holders;
pub(crate) mod host_paths;
mod last_deploy;
mod layout;
mod notes;
mod obstacles;
mod originals;
mod other_stacks;
mod paths;
pub(crate) mod protection;
#[cfg(test)]
mod tests;
mod ties;
mod unnamed;

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;

pub(crate) use continuity::check_rollback;
use continuity::{Continuity, Verdict};
use dunlin_gossip::collect::CollectOrdered;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::limits::MAX_SPEC;
use dunlin_gossip::model::{Constraint, FileTree, Home, Service, ServiceName, StackName, VolumeName, Workload};
use dunlin_gossip::wire::codec;
pub use facts::{Cluster, Container, FoundHome, Inquiry, Occasion, RenamedMount, Report, Survey, copy_name};
pub use found_images::keep_images;
pub use notes::{Note, check_home};
pub use obstacles::Obstacle;
pub use other_stacks::SharedData;
pub use paths::SQLITE;
use paths::memory::is_memory_volume;
pub use paths::portable::may_ship_unasked;
use paths::{Rules, Treatment};
use ties::Ties;
pub use unnamed::{UnnamedVolumes, describe_unnamed};

use crate::contract::DeployOptions;
pub use crate::contract::paths::{Finding, Kind, LocalPath, PathUse, SlowFile};
use crate::view::View;
use crate::view::mounts::{binds, normalize};

/// A deploy whose storage is not decided yet.
#[derive(Clone, Debug)]
pub struct Deploy {
    /// The stack's name.
    stack: StackName,
    /// Its services, as the Compose file has them.
    services: BTreeMap<ServiceName, Service>,
    /// The deploying host's content at each mounted path, by [`normalize`]d path. A path that is not listed is mounted
    /// unchanged, unless it has a home.
    paths: BTreeMap<String, LocalPath>,
    /// The nodes' answers about the portable paths. `None` for content that must not or cannot be shipped.
    fetched: BTreeMap<String, Option<FileTree>>,
    /// The project's folder, if the command line named it.
    folder: Option<String>,
    /// True if the command runs on a machine that is no node.
    is_remote: bool,
    /// The volumes and paths whose services may get other data.
    switch_data: BTreeSet<VolumeName>,
    /// Notes on the paths that were redirected to existing data.
    notes: Vec<Note>,
}

/// A deploy that is ready to be written.
#[derive(Clone, Debug)]
pub struct Decided {
    /// The services, with their files and with a constraint for each folder that has a home.
    pub services: BTreeMap<ServiceName, Service>,
    /// The homes of data that already exists. They must be recorded before the services.
    pub homes: Vec<FoundHome>,
    /// The implicit data that the services stop using. They must be detached before the services are written.
    pub detached: Vec<VolumeName>,
    /// Notes for the user who deploys.
    pub notes: Vec<Note>,
}

impl Decided {
    /// The texts of the notes on which the user may have to act.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.notes.iter().filter(|note| note.is_warning()).map(ToString::to_string)
    }

    /// The texts of the notes that only report what dunlin does.
    pub fn remarks(&self) -> impl Iterator<Item = String> {
        self.notes.iter().filter(|note| !note.is_warning()).map(ToString::to_string)
    }
}

impl View {
    /// This view as it would be once a deploy has recorded its homes and detached its files.
    #[must_use]
    pub fn with_homes(&self, decided: &Decided) -> Self {
        let mut view = self.clone();
        for FoundHome { volume, node, stack, .. } in decided.homes.iter().cloned() {
            view.set_home(&volume, Some(Home::new(Hlc::default(), node, stack)));
        }
        for file in &decided.detached {
            view.set_home(file, None);
        }
        view
    }
}

impl Deploy {
    /// Takes a deploy as the command line sends it, and redirects the paths of another checkout to the existing data.
    #[must_use]
    pub fn new(
        stack: StackName,
        services: BTreeMap<ServiceName, Service>,
        paths: BTreeMap<String, LocalPath>,
        options: &DeployOptions,
        cluster: &Cluster,
    ) -> Self {
        // Over SSH, the folder is written as `HOST:/PATH`.
        let folder = options.folder.as_ref().and_then(|folder| folder.get(folder.find('/')?..)).map(normalize);
        let is_remote = options.folder.as_ref().is_some_and(|folder| !folder.starts_with('/'));
        let switch_data = options.switch_data.clone();
        let mut deploy = Self {
            stack,
            services,
            paths,
            fetched: BTreeMap::new(),
            folder,
            is_remote,
            switch_data,
            notes: Vec::new(),
        };
        deploy.keep_paths(cluster);
        deploy
    }

    /// The query to send to the nodes before [`Self::decide`]. None if the records are enough, as for most updates.
    #[must_use]
    pub fn inquiry(&self, cluster: &Cluster) -> Option<Inquiry> {
        let survey = Survey::new();
        let rules = Rules::new(self, cluster, &survey);
        let paths = rules.open_paths().into_iter().map(VolumeName);
        let continuity = Continuity { deploy: self, cluster, survey: &survey };
        let names: BTreeSet<VolumeName> =
            paths.chain(continuity.open_paths()).chain(self.homeless_volumes(&self.services, cluster)).collect_set();
        let has_containers = self.services.values().any(|service| matches!(service.spec.workload, Workload::Docker(_)));
        let is_new = cluster.in_force.is_empty() && has_containers;
        let written_before = list_written(cluster.in_force.values().map(|service| &**service));
        let written = &list_written(self.services.values()) - &written_before;
        let folders = rules.list_memory_questions(&names);
        (is_new || !names.is_empty() || !written.is_empty() || !folders.is_empty()).then(|| Inquiry {
            occasion: Occasion::Deploy(self.stack.clone()),
            names,
            images: BTreeSet::new(),
            written,
            folders,
        })
    }

    /// The absolute paths whose content should go along with their services, each with the node to fetch it from.
    #[must_use]
    pub fn list_sources(&self, cluster: &Cluster, survey: &Survey) -> BTreeMap<String, NodeId> {
        Rules::new(self, cluster, survey).list_sources()
    }

    /// Records a node's answer about a path of [`Self::list_sources`]. `None` if the node withholds the content.
    pub fn record_content(&mut self, path: String, tree: Option<FileTree>) {
        self.fetched.insert(path, tree);
    }

    /// Decides how to treat each mounted path and named volume.
    ///
    /// # Errors
    /// All obstacles that the user has to resolve first.
    pub fn decide(mut self, cluster: &Cluster, survey: &Survey) -> Result<Decided, Vec<Obstacle>> {
        let (treatments, mut services) = self.treat_paths(cluster, survey)?;
        let Verdict { mut notes, mut obstacles, detached } =
            Continuity { deploy: &self, cluster, survey }.check(&services);
        notes.append(&mut self.notes);
        let rules = Rules::new(&self, cluster, survey);
        notes.extend(rules.mark_memory(&mut services));
        let mut found: BTreeMap<VolumeName, Option<NodeId>> = BTreeMap::new();
        for (path, treatment) in &treatments {
            if let Treatment::NewData { home, .. } = treatment
                && (home.is_some() || !rules.is_in_memory(path))
            {
                found.insert(VolumeName(path.clone()), *home);
            }
        }
        for volume in self.homeless_volumes(&services, cluster) {
            match holders::sole_holder(&volume, cluster, survey) {
                Ok(holder) => {
                    found.insert(volume, holder);
                }
                Err(obstacle) => obstacles.push(obstacle),
            }
        }
        notes.extend(Ties { rules: &rules, treatments: &treatments, found: &found }.apply(&mut services));
        notes.extend(notes::about_paths(&rules, &treatments, &services));
        notes.extend(other_stacks::name_sharers(&self.stack, &services, cluster));
        notes.extend(notes::about_found(&found, cluster, survey));
        let homes = self.found_homes(&services, found, survey);
        let (running, in_the_way) = notes::about_compose(&self.stack, &homes, cluster, survey);
        notes.extend(running);
        obstacles.extend(in_the_way);
        obstacles.extend(Obstacle::find_renamed(&treatments, cluster, survey));
        if obstacles.is_empty() { Ok(Decided { services, homes, detached, notes }) } else { Err(obstacles) }
    }

    /// Applies the path rules. While a specification is too large for a record, marks its largest shipment as too large
    /// to ship and applies the rules again.
    fn treat_paths(&mut self, cluster: &Cluster, survey: &Survey) -> Result<Treated, Vec<Obstacle>> {
        loop {
            let treatments = Rules::new(self, cluster, survey).treat_all()?;
            let facts = Rules::new(self, cluster, survey).list_facts(&treatments);
            let cache_files = Rules::new(self, cluster, survey).list_cache_files();
            let bound_data = Rules::new(self, cluster, survey).list_bound_data(&treatments);
            let services = apply::apply(&self.services, &treatments, &facts, &cache_files, &bound_data);
            let oversized = services.values().filter(|service| codec::encode(&service.spec).len() > MAX_SPEC);
            let largest = oversized.filter_map(|service| {
                // Portable paths give way first, because the deploy can do without them.
                let shipments = service.spec.workload.shipments().iter();
                shipments.max_by_key(|it| (self.fetched.contains_key(&it.source), codec::encode(it).len()))
            });
            let largest: BTreeSet<&str> = largest.map(|shipment| shipment.source.as_str()).collect_set();
            if largest.is_empty() {
                return Ok((treatments, services));
            }
            for path in largest {
                let fetched = self.fetched.get_mut(path).and_then(Option::take);
                if fetched.is_none() && self.paths.get_mut(path).and_then(|local| local.tree.take()).is_none() {
                    return Err(Vec::from([Obstacle::cannot_ship(path, false, cluster, survey)]));
                }
            }
        }
    }

    /// The named volumes that tie a service to a node, may have data, and have no home yet.
    fn homeless_volumes(&self, services: &BTreeMap<ServiceName, Service>, cluster: &Cluster) -> BTreeSet<VolumeName> {
        let tied = services.values().filter(|service| !service.mode.is_global());
        let names = tied.flat_map(|Service { spec, .. }| {
            spec.constraints.iter().filter_map(Constraint::data).filter(|name| !is_memory_volume(spec, name))
        });
        let volumes = names.map(|name| VolumeName::resolve(name, &self.stack));
        volumes.filter(|volume| !volume.is_folder() && !cluster.homes.contains_key(volume)).collect_set()
    }

    fn found_homes(
        &self,
        services: &BTreeMap<ServiceName, Service>,
        found: BTreeMap<VolumeName, Option<NodeId>>,
        survey: &Survey,
    ) -> Vec<FoundHome> {
        let specs = services.values().map(|service| &service.spec);
        let external: BTreeSet<VolumeName> = specs.flat_map(|spec| spec.external_volumes(&self.stack)).collect_set();
        let home = |(volume, node): (VolumeName, Option<NodeId>)| {
            let node = node?;
            let finding = survey.get(&node).and_then(|report| report.findings.get(&volume)?.as_ref());
            let is_own = !external.contains(&volume) && finding.is_none_or(|finding| !finding.is_foreign);
            // A volume with a device looks empty, whatever it holds.
            let may_have_data = !volume.is_folder() || finding.is_none_or(Finding::has_content);
            Some(FoundHome { volume, node, stack: is_own.then(|| self.stack.clone()), may_have_data })
        };
        found.into_iter().filter_map(home).collect()
    }
}

/// The host paths that services mount for writing.
fn list_written<'a>(services: impl Iterator<Item = &'a Service>) -> BTreeSet<String> {
    let mounts = services.flat_map(|service| binds(&service.spec));
    mounts.filter(|(.., mount)| !mount.read_only).map(|(path, ..)| path).collect_set()
}

/// The treatment of each path, and the services with those treatments applied.
type Treated = (BTreeMap<String, Treatment>, BTreeMap<ServiceName, Service>);
