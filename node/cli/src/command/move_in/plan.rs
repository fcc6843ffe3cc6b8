//! Matches a project's containers with its file, shows the result, and prepares all that can precede their stop.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_api::{MoveInBody, PlanMoveIn, Planned};
use dunlin_compose::Project;
use dunlin_core::images::PullPolicy;
use dunlin_core::query::ask::ReplicaAction;
use dunlin_core::text::listed;
use dunlin_gossip::model::{Mode, RestartCondition, Service, ServiceName, StackName};

use super::containers::{self, Container, KEPT_FILES};
use super::images::{self, KeptImage, Wanted};
use super::mounts::Volumes;
use super::source::Source;
use super::{settings, supervisor};
use crate::args::MoveIn;
use crate::client::Client;
use crate::command::{deploy, placement, secret};
use crate::failure::{Failure, Kind};
use crate::render;
use crate::render::table::{Table, cell};

/// A project that is ready to move in.
pub(super) struct Plan {
    pub(super) stack: String,
    pub(super) source: Source,
    /// The services, with their images as the file has them.
    pub(super) project: Project,
    /// The containers of each service, in the order of its replicas. A service may have none.
    replicas: BTreeMap<ServiceName, Vec<Container>>,
    /// The project's other containers. They are stopped, and stay as they are.
    others: Vec<Container>,
    volumes: Volumes,
    images: Vec<KeptImage>,
    /// The index of each service's image in `images`.
    image_of: BTreeMap<ServiceName, usize>,
}

impl Plan {
    /// The services that pass their health check under Compose, each as `stack/service`.
    pub(super) fn list_healthy(&self) -> impl Iterator<Item = String> {
        let healthy = self.replicas.iter().filter(|(_, containers)| containers.iter().any(|it| it.is_healthy));
        healthy.map(|(name, _)| format!("{}/{name}", self.stack))
    }

    /// The paths of the configs and secrets, by service.
    pub(super) fn list_provided_files(&self) -> BTreeMap<String, Vec<String>> {
        self.project.services.iter().map(|(name, service)| (name.to_string(), list_file_targets(service))).collect()
    }

    /// Reads the project, and refuses if its containers are not those that the file describes. Changes nothing.
    pub(super) fn new(client: &Client, stack: &str, all: Vec<Container>, args: &MoveIn) -> Result<Self, Failure> {
        let (source, mut project) = Source::read(stack, &all, args)?;
        secret::require_values(client, &mut project)?;
        settings::keep_rewritten_variables(&mut project, &all);
        deploy::print_warnings(&mut project);
        supervisor::check_unit(stack, &all)?;
        // A first wave would leave the project stopped on its own host.
        project.waves = None;

        let mut others = all;
        let mut replicas = BTreeMap::new();
        for (name, service) in &mut project.services {
            let own: Vec<Container> = others.extract_if(.., |it| it.service() == Some(name.as_str())).collect();
            // The project may have been started with `--scale`.
            if project.without_count.contains(name) && own.len() > 1 {
                service.mode = Mode::Replicated(u32::try_from(own.len()).unwrap_or(u32::MAX));
            }
            replicas.insert(name.clone(), own);
        }
        if let Some(Container { name, .. }) = others.iter().find(|container| container.may_run()) {
            let what = format!("{name} is no service of the file, and could write to the project's data");
            let remedy = format!("name its file with -f, or wait for its end, or `docker rm --force {name}`");
            return Err(Failure::new(Kind::Failed, what, remedy));
        }

        let mut plan = Self {
            stack: stack.to_owned(),
            source,
            project,
            replicas,
            others,
            volumes: Volumes::default(),
            images: Vec::new(),
            image_of: BTreeMap::new(),
        };
        plan.compare()?;
        plan.choose_images(client)?;
        Ok(plan)
    }

    /// Each service with its containers.
    fn services(&self) -> impl Iterator<Item = (&ServiceName, &Service, &[Container])> {
        self.project.services.iter().zip(self.replicas.values()).map(|((name, service), own)| (name, service, &own[..]))
    }

    /// All containers of the project.
    pub(super) fn containers(&self) -> impl Iterator<Item = &Container> {
        self.replicas.values().flatten().chain(&self.others)
    }

    /// Finds the volumes, and refuses if the file would give a container other data, settings or another image.
    fn compare(&mut self) -> Result<(), Failure> {
        let stack = StackName::new(&self.stack).map_err(|error| Failure::failed(error.to_string()))?;
        let mut volumes = Volumes::default();
        for (name, service, containers) in self.services() {
            let written = service.spec.workload.image().filter(|_| !self.project.builds.contains_key(name));
            let mut under_compose = service.clone();
            for label in self.project.added_labels.get(name).into_iter().flatten() {
                under_compose.spec.labels.remove(label);
            }
            for (slot, container) in (1..).zip(containers) {
                volumes.add(&stack, service, slot, container);
                volumes.differences.extend(settings::compare(&stack, &under_compose, container)?);
                if let Some(written) = written.filter(|it| !images::is_same_name(&container.image, &it.image)) {
                    let Container { name, image, .. } = container;
                    volumes.differences.push(format!("{name} runs {image}, and the file has {}", written.image));
                }
            }
        }
        volumes.finish();
        if !volumes.differences.is_empty() {
            let remedy = "use the files and variables of the last `docker compose up` (`sudo -E` keeps yours), \
                          or apply these with it first";
            return Err(Failure::new(Kind::Failed, volumes.differences.join("\n"), remedy));
        }
        self.volumes = volumes;
        Ok(())
    }

    fn choose_images(&mut self, client: &Client) -> Result<(), Failure> {
        let mut images = Vec::new();
        let mut image_of = BTreeMap::new();
        let mut chosen = BTreeMap::new();
        for (name, service, containers) in self.services() {
            let Some(image) = service.spec.workload.image() else { continue };
            // A service without a container gets the image that others run under the same name.
            let alike = self
                .services()
                .filter(|(_, other, _)| other.spec.workload.image().is_some_and(|other| other.image == image.image));
            let newest = containers.iter().max_by_key(|container| &container.created_at);
            let container = newest.or_else(|| alike.flat_map(|(.., containers)| containers).next());
            let wanted = Wanted {
                written: &image.image,
                local: container.map_or(&image.image, |container| &container.image_id),
                has_build: self.project.builds.contains_key(name),
                may_pull: image.may_pull(),
            };
            let index = *chosen.entry((wanted.written, wanted.local, wanted.may_pull)).or_insert(images.len());
            if index == images.len() {
                images.push(KeptImage::choose(client, wanted)?);
            }
            image_of.insert(name.clone(), index);
        }
        self.images = images;
        self.image_of = image_of;
        Ok(())
    }

    /// Reads the mounted files, and builds the request. Large read-only files are pushed to `push_to`.
    pub(super) fn build_body(&self, client: &Client, push_to: Option<&Client>) -> Result<MoveInBody, Failure> {
        let mut project = self.project.clone();
        for (name, service) in &mut project.services {
            if let Some(&index) = self.image_of.get(name) {
                self.images[index].apply(&mut service.spec);
            }
        }
        let project = deploy::build_body(self.stack.clone(), project, &self.source.0, client, push_to)?;
        let finished = self.replicas.keys().filter(|name| self.has_finished(name)).map(ToString::to_string).collect();
        Ok(MoveInBody {
            project,
            named: self.volumes.named.clone(),
            anonymous: self.volumes.anonymous.clone(),
            finished,
        })
    }

    /// True for a one-off task that has done its work, and that no service needs. It must not run a second time.
    ///
    /// A server exits with code 0 too if the user stops it, so nothing has finished in a project that is stopped.
    fn has_finished(&self, name: &ServiceName) -> bool {
        let Some((service, containers)) = self.project.services.get(name).zip(self.replicas.get(name)) else {
            return false;
        };
        let is_needed = self.services().any(|(_, other, _)| list_needed(other).any(|needed| needed == name));
        matches!(service.mode, Mode::Replicated(_))
            && service.spec.restart.condition != RestartCondition::Any
            && service.spec.ports.is_empty()
            && !is_needed
            && !containers.is_empty()
            && containers.iter().all(Container::has_succeeded)
            && self.containers().any(|container| container.state.is_running)
    }

    /// Asks the agent what the deploy would do, and refuses unless each replica would start.
    pub(super) fn check(&self, client: &Client, push_to: Option<&Client>) -> Result<Planned, Failure> {
        let planned = client.send(PlanMoveIn, &self.build_body(client, push_to)?, placement::TIMEOUT)?;
        let prefix = format!("{}/", self.stack);
        let waiting = planned
            .changes
            .iter()
            .filter(|row| row.action() == Some(ReplicaAction::Wait) && row.replica.starts_with(&prefix));
        let lines: Vec<String> =
            waiting.map(|row| format!("no host can run {}: {}", row.replica, row.why.join("; "))).collect();
        if lines.is_empty() {
            return Ok(planned);
        }
        Err(Failure::new(
            Kind::Failed,
            lines.join("\n"),
            "change the file or the cluster; Compose's containers still run",
        ))
    }

    /// Uploads the images and the large files. Then checks again, since the question and the uploads may have been long.
    pub(super) fn prepare(&mut self, client: &Client) -> Result<(), Failure> {
        for image in &mut self.images {
            image.provide(client)?;
        }
        self.check(client, Some(client))?;

        let mut now: BTreeMap<String, Container> =
            containers::list(&self.stack)?.into_iter().map(|container| (container.id.clone(), container)).collect();
        let changed = || Failure::new(Kind::Failed, "the project's containers have changed", "run this command again");
        for container in self.replicas.values_mut().flatten() {
            *container = now.remove(&container.id).ok_or_else(changed)?;
        }
        let is_known = |it: &Container| !it.may_run() && self.others.iter().any(|other| other.id == it.id);
        if now.values().all(is_known) { Ok(()) } else { Err(changed()) }
    }

    /// The containers in groups that stop together. A service stops before its dependencies and its peers.
    pub(super) fn order_stops(&self) -> Vec<Vec<&Container>> {
        let mut groups = Vec::new();
        let mut left: Vec<_> = self.services().collect();
        while !left.is_empty() {
            let needed: BTreeSet<&ServiceName> =
                left.iter().flat_map(|&(_, service, _)| list_needed(service)).collect();
            let mut next: Vec<_> = left.extract_if(.., |(name, ..)| !needed.contains(name)).collect();
            // A service may depend on one that uses its namespaces.
            if next.is_empty() {
                next.append(&mut left);
            }
            groups.push(next.into_iter().flat_map(|(.., containers)| containers).collect());
        }
        groups
    }

    /// Prints each service with its image and its data, all that the user should know, and the steps.
    pub(super) fn print(&self, planned: &Planned) -> Result<(), Failure> {
        let stack = &self.stack;
        let files: Vec<String> = self.source.0.file.iter().map(|file| file.display().to_string()).collect();
        render::print_line(&cell(&format!("Compose project {stack}, from {}", files.join(", "))))?;
        let mut table = Table::new(&["SERVICE", "CONTAINERS", "TO", "IMAGE", "KEEPS"]);
        for (name, _, containers) in self.services() {
            let replica = format!("{stack}/{name}");
            let starts =
                planned.changes.iter().filter(|row| row.replica.rsplit_once('.').unzip().0 == Some(replica.as_str()));
            let hosts: BTreeSet<String> = starts.map(|row| row.to.clone()).collect();
            table.row(vec![
                cell(name.as_str()),
                cell(&listed(containers.iter().map(|container| container.name.clone()).collect())),
                cell(&listed(hosts.into_iter().collect())),
                cell(&self.image_of.get(name).map(|index| self.images[*index].describe()).unwrap_or_default()),
                cell(&containers.iter().flat_map(|it| self.describe_data(it)).collect::<Vec<_>>().join(", ")),
            ]);
        }
        table.print("")?;

        for warning in self.list_warnings()?.iter().chain(&planned.warnings) {
            eprintln!("warning: {}", cell(warning));
        }
        for note in self.list_notes().iter().chain(&planned.notes) {
            eprintln!("note: {}", cell(note));
        }
        render::print_line(
            "Compose's containers stop, and the stack starts on their data. If it fails, they start again.",
        )?;
        render::print_line("Once it is ready, they are removed with their logs. All volumes and folders stay.")
    }

    /// The volumes and writable paths that a container passes on.
    fn describe_data(&self, container: &Container) -> Vec<String> {
        let mut texts = Vec::new();
        for (target, mount) in container.mounts.iter().filter(|(target, _)| !container.borrowed.contains(*target)) {
            if self.volumes.anonymous.contains_key(&mount.source) {
                texts.push(format!("the anonymous volume at {target}"));
            } else if self.volumes.named.contains(&mount.source) || (mount.is_writable && !mount.is_volume()) {
                texts.push(mount.source.clone());
            }
        }
        texts
    }

    /// The ways in which the stack would differ from the running project.
    fn list_warnings(&self) -> Result<Vec<String>, Failure> {
        let mut warnings = self.volumes.unused.clone();
        for (name, service, containers) in self.services() {
            let is_job = service.mode.job().is_some();
            if containers.is_empty() && !is_job && service.mode.count() != Some(0) {
                warnings.push(format!("{name} has no container under Compose, and will start"));
            }
            for container in containers {
                if !container.state.is_running && !self.has_finished(name) && service.mode.cron().is_none() {
                    warnings.push(format!("{} has exited, and its service will run again", container.name));
                }
                warnings.extend(warn_of_own_files(container, service)?);
            }
        }
        for image in self.images.iter().filter(|image| image.is_withheld()) {
            let name = &image.written;
            warnings.push(format!("other hosts cannot pull this {name}; if it is private: `dunlin registry login`"));
        }

        // Compose's network stays, but the stack does not join it.
        let mut networks: BTreeSet<&String> = self.replicas.values().flatten().flat_map(|it| &it.networks).collect();
        networks.retain(|name| !matches!(name.as_str(), "bridge" | "host" | "none"));
        for other in containers::list_all()?.iter().filter(|other| other.project != self.stack && !other.has_exited) {
            if let Some(network) = other.networks.iter().find(|network| networks.contains(network)) {
                let name = &other.name;
                warnings.push(format!("{name} will no longer meet the project in the network {network}; use ports"));
            }
        }
        Ok(warnings)
    }

    fn list_notes(&self) -> Vec<String> {
        let mut outdated = BTreeSet::new();
        for (name, index) in &self.image_of {
            let image = &self.images[*index];
            if image.has_update() && self.project.pulls.get(name).is_some_and(|it| *it != PullPolicy::Missing) {
                outdated.insert(&image.written);
            }
        }
        let update = |image| format!("the next deploy updates {image} from its registry, because of its `pull_policy`");
        let stays = |it: &Container| format!("{} is no active service of the file, and stays as it is", it.name);
        let mut notes: Vec<String> = outdated.into_iter().map(update).chain(self.others.iter().map(stays)).collect();
        for name in self.replicas.keys().filter(|name| self.has_finished(name)) {
            notes.push(format!("{name} has finished, and stays stopped until `dunlin start` or the next deploy"));
        }
        notes
    }
}

/// The services that have to start before a service: its dependencies and its peers.
fn list_needed(service: &Service) -> impl Iterator<Item = &ServiceName> {
    let dependencies = service.spec.depends_on.iter().map(|first| &first.service);
    dependencies.chain(service.spec.workload.peers().map(|(peer, _)| peer))
}

/// The paths of a service's configs and secrets.
fn list_file_targets(service: &Service) -> Vec<String> {
    service.spec.workload.files().map(|file| file.target.clone()).collect()
}

fn warn_of_own_files(container: &Container, service: &Service) -> Result<Option<String>, Failure> {
    let name = &container.name;
    let files = container.list_own_files(&list_file_targets(service))?;
    Ok((!files.is_empty()).then(|| {
        let files = listed(files);
        format!("{name} has files outside its volumes, which only an image {KEPT_FILES}:{name}-ID will keep: {files}")
    }))
}
