//! Turns a service into the job of `dunlin compose run`, and keeps it stopped while that job has its data.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{
    Constraint, ContainerOption, DataOwner, Job, Mode, Mount, MountSource, Overlap, Prefer, RestartCondition, Service,
    ServiceKey, ServiceName, ServiceSpec, Slot, StackName, Volume, VolumeName, Workload,
};
use dunlin_gossip::wire::{Kind, codec};

use crate::contract::{RUN_OF_LABEL, ServiceRejection, UNNAMED_RUN};
use crate::snapshot::Batch;
use crate::view::mounts::{mounts_implicitly, normalize};
use crate::view::{View, service_key};

/// The job that runs a service's container once, and the notes for its author.
///
/// The job gets the unnamed volumes of the first replica only while the service is stopped. Under Docker Compose it
/// never gets them, so a habitual `run db` must not start a second server on the files of the first.
#[must_use]
pub fn make_job(view: &View, key: &ServiceKey, service: Service) -> (Service, Vec<String>) {
    let mut spec = service.spec;
    if service.mode.is_global() {
        // Each node has its own volumes, which must not get a home.
        spec.constraints.retain(|constraint| constraint.data().is_none());
    }
    let has_replicas = view.services().get(key).is_some_and(|current| current.service.mode.count() != Some(0));
    let mut notes = Vec::new();
    let is_stopped = !has_replicas && view.of_service(key).all(|(.., alloc)| !alloc.holds_resources());
    for (target, volume) in find_unnamed_volumes(view, key, &spec) {
        if is_stopped {
            notes.push(format!("{target} has the data of {key}: volume {volume}"));
            mount_volume(&mut spec, target, &volume);
        } else {
            notes.push(format!("{target} is a new volume; to get the data of {key} there, stop it first"));
        }
    }
    spec.labels.insert(RUN_OF_LABEL.to_string(), key.service.to_string());
    spec.restart.condition = RestartCondition::None;
    spec.restarts_only_server = false;
    if spec.health.take().is_some() {
        spec.check_overrides = None;
    }
    spec.prefer = Prefer::Ready;
    // The service's names and addresses lead to its replicas only.
    spec.cased_container_name = None;
    spec.http.clear();
    spec.forwarded_ports.clear();
    spec.autoscale = None;
    spec.networks.container_name = None;
    for attachment in &mut spec.networks.attachments {
        attachment.aliases.clear();
        attachment.fixed_address = None;
    }
    (Service { mode: Mode::Job(Job { backoff_limit: 0, ..Job::default() }), spec }, notes)
}

/// Refuses a batch that deploys, scales or starts a service while a job of `run` has its unnamed volumes.
pub(crate) fn refuse_during_repair(view: &View, batch: &Batch) -> Result<(), ServiceRejection> {
    for (id, payload) in batch.iter().filter(|(id, _)| matches!(id.kind, Kind::SERVICE | Kind::STAGED)) {
        if let Some(key) = service_key(&id.key)
            && let Some(run) = find_repair(view, &key)
            && let Some(payload) = payload
            && codec::decode_known::<Service>(payload).is_ok_and(|(service, _)| service.mode.count() != Some(0))
        {
            return Err(ServiceRejection::UnderRepair { key, run });
        }
    }
    Ok(())
}

/// The job of `run` that has an unnamed volume of a service, or will get one when it starts.
fn find_repair(view: &View, key: &ServiceKey) -> Option<ServiceKey> {
    let owners = view.volume_owners(key, Slot::Number(1)).take_while(|(slot, _)| *slot == Slot::Number(1));
    for (volume, _) in owners.filter_map(|(_, owner)| view.current_data(owner)) {
        for (run, current) in view.services_of(&key.stack) {
            let Service { mode, spec } = &*current.service;
            if !spec.labels.contains_key(RUN_OF_LABEL) || !spec.data(&key.stack).any(|name| name == *volume) {
                continue;
            }
            let is_wanted = mode.count() != Some(0) && view.finished(run).next().is_none();
            if is_wanted || view.of_service(run).any(|(.., alloc)| alloc.holds_resources()) {
                return Some(run.clone());
            }
        }
    }
    None
}

/// The unnamed volumes with data that the first replica would mount, each with its path in the container.
fn find_unnamed_volumes<'a>(view: &'a View, key: &'a ServiceKey, spec: &ServiceSpec) -> Vec<(&'a str, VolumeName)> {
    let owners = view.volume_owners(key, Slot::Number(1)).take_while(|(slot, _)| *slot == Slot::Number(1));
    let found = owners.filter_map(|(_, owner)| match owner {
        DataOwner::Volume { target, .. } if mounts_implicitly(spec, owner) => {
            Some((target.as_str(), view.current_data(owner)?.0.clone()))
        }
        DataOwner::Volume { .. } | DataOwner::File { .. } => None,
    });
    found.collect()
}

fn mount_volume(spec: &mut ServiceSpec, target: &str, volume: &VolumeName) {
    let mut mounts: Vec<Mount> = spec.workload.mounts().to_vec();
    let Workload::Docker(image) = &mut spec.workload else { return };
    mounts.retain(|mount| normalize(&mount.target) != target);
    let source = MountSource::Volume(Volume { name: Some(volume.0.clone()), external: true, ..Volume::default() });
    mounts.push(Mount { target: target.to_string(), read_only: false, source });
    image.options.retain(|option| !matches!(option, ContainerOption::Mounts(_)));
    // The subpaths of mounts are applied after the mounts.
    image.options.insert(0, ContainerOption::Mounts(mounts));
    spec.constraints.push(Constraint::on_volume(&volume.0));
}

/// Makes a job that runs a scheduled service once, and names it. `nonce` is random.
///
/// # Errors
/// The service has no schedule, or forbids a second run beside the current one.
pub fn make_extra_run(view: &View, key: &ServiceKey, nonce: u32) -> Result<(ServiceKey, Service), ServiceRejection> {
    let unscheduled = || ServiceRejection::NotScheduled { key: key.clone() };
    let service = view.without_stop(key, &view.services().get(key).ok_or_else(unscheduled)?.service);
    let Mode::Cron(cron) = service.mode else { return Err(unscheduled()) };
    let mut runs = view.services_of(&key.stack).filter(|(_, current)| {
        current.service.spec.labels.get(RUN_OF_LABEL).is_some_and(|of| of == key.service.as_str())
    });
    let is_running = view.open_runs(key).next().is_some()
        || runs.any(|(run, current)| {
            let is_wanted = current.service.mode.count() != Some(0) && view.finished(run).next().is_none();
            is_wanted || view.of_service(run).any(|(node, _, alloc)| view.is_up(node) && alloc.holds_resources())
        });
    if is_running && cron.overlap != Overlap::Allow {
        return Err(ServiceRejection::RunsAlready { key: key.clone() });
    }
    let name = format!("{:.50}-{}{nonce:08x}", key.service.as_str(), UNNAMED_RUN);
    let run = ServiceKey { stack: key.stack.clone(), service: ServiceName::new(&name).map_err(|_| unscheduled())? };
    let mut spec = service.spec.clone();
    spec.labels.insert(RUN_OF_LABEL.to_string(), key.service.to_string());
    spec.cased_container_name = None;
    spec.networks.container_name = None;
    Ok((run, Service { mode: Mode::Job(Job { completions: cron.job.completions.max(1), ..cron.job }), spec }))
}

/// The jobs of [`make_extra_run`] for the scheduled services among `services`, each with true until it has ended.
pub(crate) fn list_extra_runs<'a>(
    view: &'a View,
    stack: &'a StackName,
    services: &BTreeMap<ServiceName, Service>,
) -> BTreeMap<&'a ServiceName, bool> {
    let mut runs = BTreeMap::new();
    for (key, current) in view.services_of(stack).filter(|(key, _)| !services.contains_key(&key.service)) {
        let of = current.service.spec.labels.get(RUN_OF_LABEL).and_then(|name| ServiceName::new(name).ok());
        if of.and_then(|name| services.get(&name)).is_some_and(|service| service.mode.cron().is_some()) {
            let is_live = view.of_service(key).any(|(node, _, alloc)| view.is_up(node) && alloc.phase.is_live());
            runs.insert(&key.service, is_live || view.finished(key).next().is_none());
        }
    }
    runs
}

/// True if dunlin has chosen a job's name. `dunlin compose run` puts the name of the service first.
pub(crate) fn is_unnamed(name: &ServiceName, job: &Service) -> bool {
    let split = name.as_str().rsplit_once(UNNAMED_RUN);
    let digits = split.filter(|(prefix, _)| prefix.is_empty() || job.spec.labels.contains_key(RUN_OF_LABEL));
    digits.is_some_and(|(_, digits)| digits.len() == 8 && digits.bytes().all(|digit| digit.is_ascii_hexdigit()))
}
