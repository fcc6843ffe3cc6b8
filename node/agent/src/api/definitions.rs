//! Shows deployed services as Compose files, and names what a deploy or an earlier revision changes.

use std::collections::BTreeMap;

use dunlin_api::{
    ChangedService, ExportStack, ExportedStack, HistoryRow, InspectService, ListRevisionHistory, OutlineService,
    ReadStoredFiles, ServiceDefinition,
};
use dunlin_compose::export::{Definition, Export, RESTARTED, changed_fields, export, to_yaml};
use dunlin_core::Node;
use dunlin_core::contract::{
    AccessRejection, ImageRejection, RUN_OF_LABEL, Rejection, ServiceRejection, StackRejection,
};
use dunlin_core::history::{self, Revision};
use dunlin_core::images::stored::{StoredImage, files_of};
use dunlin_core::images::uploads::PushTimes;
use dunlin_core::requests::access::check_stack;
use dunlin_core::requests::revisions;
use dunlin_core::requests::rollback::Reversal;
use dunlin_core::view::View;
use dunlin_gossip::model::{
    Content, EntryKind, FileBytes, FileTree, Grant, RolloutPolicy, Service, ServiceKey, ServiceName, StackName,
    TreeEntry,
};
use dunlin_images::files;

use super::answer::{Answer, stream_answer};
use super::context::Context;
use super::filter::hide_secrets;
use super::lookup;
use super::router::{ApiCall, Router};
use crate::images::{parse_digest, read_pieces};
use crate::run::Agent;

/// The name of a difference that no Compose key stands for, such as a field of a newer version.
const OTHER: &str = "other settings";
/// The name of a difference in the time of the last restart, if a rollback has caused it.
const ROLLED_BACK: &str = "rolled back";

pub(super) fn add_routes(router: &mut Router) {
    router.add(inspect);
    router.add(outline);
    router.add(list_history);
    router.add(export_stack);
    router.add_raw(read_stored_files);
}

async fn inspect(call: ApiCall<InspectService>) -> Result<ServiceDefinition, Rejection> {
    let key = call.context.find_service(&call.by, call.params.service.unwrap_or_default()).await?;
    let stack = key.stack.clone();
    call.context.check(&call.by, move |view, grant| check_stack(view, grant, &stack)).await?;
    define(&call.context, key, call.params.revision).await
}

async fn outline(call: ApiCall<OutlineService>) -> Result<ServiceDefinition, Rejection> {
    let key = call.context.find_service(&call.by, call.params.service.unwrap_or_default()).await?;
    let mut definition = define(&call.context, key, call.params.revision).await?;
    hide_secrets(&mut definition.compose);
    Ok(definition)
}

async fn define(context: &Context, key: ServiceKey, revision: Option<String>) -> Result<ServiceDefinition, Rejection> {
    let find = move |node: &Node| {
        let found = match revision {
            Some(text) => {
                let id = lookup::revision(node, &key, &text)?;
                revisions::revisions(node, &key).into_iter().find(|revision| revision.id == id)
            }
            None => revisions::current(node, &key),
        };
        let found = found.ok_or_else(|| ServiceRejection::NoSuchService { name: key.to_string() })?;
        Ok::<_, Rejection>((key, found))
    };
    let (key, revision) = context.handle.read(find).await??;
    let services = BTreeMap::from([(key.service.clone(), revision.clone())]);
    let mut compose = write_project(context, &key.stack, services).await?.document;
    // The stack's levels include the volumes of other services.
    let mounts = compose["services"][key.service.as_str()]["volumes"].as_array().cloned().unwrap_or_default();
    if let Some(volumes) = compose.get_mut("volumes").and_then(|volumes| volumes.as_object_mut()) {
        volumes.retain(|name, _| mounts.iter().any(|mount| mount["source"] == **name));
    }
    let Revision { id, deployed, .. } = revision;
    Ok(ServiceDefinition { service: key.to_string(), revision: id.to_string(), deployed, compose })
}

async fn list_history(call: ApiCall<ListRevisionHistory>) -> Result<Vec<HistoryRow>, Rejection> {
    let key = call.context.find_service(&call.by, call.params.service.unwrap_or_default()).await?;
    let (key, all) = call.context.handle.read(move |node| (key.clone(), revisions::revisions(node, &key))).await?;
    let row = |(index, revision): (usize, &Revision)| {
        // Without a record of the predecessor, or if that is no longer kept, the next older revision stands for it.
        let previous = revision.provenance.as_ref().and_then(|provenance| provenance.previous);
        let previous = all.iter().find(|other| Some(other.id) == previous).or_else(|| all.get(index + 1));
        let compare = |previous: &Revision| {
            // A rollback keeps the number of replicas, so the mode is no part of a revision.
            let service = Service { mode: previous.service.mode, spec: revision.service.spec.clone() };
            let mut names = name_changes(&key, previous, &service, previous.policy);
            if let Some(name) = names.iter_mut().find(|name| *name == RESTARTED)
                && is_rollback(previous, revision)
            {
                ROLLED_BACK.clone_into(name);
            }
            names
        };
        HistoryRow {
            revision: revision.id.to_string(),
            deployed: revision.deployed.clone(),
            changed: previous.map(compare).unwrap_or_default(),
        }
    };
    Ok(all.iter().enumerate().map(row).collect())
}

/// True if a revision differs from its predecessor in the time of the last restart because of a rollback. A restart
/// would have set a time that is later than both the predecessor's restart and its deploy.
fn is_rollback(previous: &Revision, revision: &Revision) -> bool {
    let restarted_ms = revision.service.spec.restarted_ms;
    let deployed_ms = |revision: &Revision| revision.deployed.as_ref().map_or(0, |deployed| deployed.at_ms);
    // A predecessor that has returned since has the time of that return.
    restarted_ms < previous.service.spec.restarted_ms
        || (restarted_ms < deployed_ms(previous) && deployed_ms(previous) < deployed_ms(revision))
}

async fn export_stack(call: ApiCall<ExportStack>) -> Result<ExportedStack, Rejection> {
    let stack = lookup::stack_name(&call.params.stack.unwrap_or_default())?;
    let name = stack.clone();
    call.context.check(&call.by, move |view, grant| check_stack(view, grant, &name)).await?;
    let mut services = read_stack(&call.context, &stack).await?;
    services.retain(|_, revision| !revision.service.spec.labels.contains_key(RUN_OF_LABEL));
    if services.is_empty() {
        return Err(StackRejection::NoSuchStack { stack }.into());
    }
    let Export { document, contents, mut trees } = write_project(&call.context, &stack, services).await?;

    let mut texts = BTreeMap::new();
    for (path, content) in contents {
        if let Ok(text) = str::from_utf8(&content) {
            texts.insert(path, Content(text.to_owned()));
        } else {
            // For chown(2), the highest id means no change, so the file belongs to the user who exports.
            let kind = EntryKind::File(FileBytes(content));
            let file = TreeEntry { path: String::new(), kind, uid: u32::MAX, gid: u32::MAX, mode: 0o600 };
            trees.insert(path, FileTree(vec![file]));
        }
    }
    Ok(ExportedStack { compose: to_yaml(&document), texts, trees })
}

async fn read_stored_files(call: ApiCall<ReadStoredFiles>) -> Result<Answer, Rejection> {
    let text = call.params.reference.unwrap_or_default();
    let stored = StoredImage::parse(&text).ok_or(ImageRejection::InvalidName { text })?;
    let wanted = stored.clone();
    let check = move |view: &View, grant: &Grant| {
        let mut users =
            view.services().iter().filter(|(_, it)| files_of(&it.service.spec.workload).any(|it| it == wanted));
        let is_own = users.any(|(key, _)| check_stack(view, grant, &key.stack).is_ok());
        if is_own { Ok(()) } else { Err(AccessRejection::OtherStack { what: wanted.name.clone() }.into()) }
    };
    call.context.check(&call.by, check).await?;
    let digest = parse_digest(&stored.digest)?;
    let permit = call.context.stream_permit()?;
    let images = &call.context.images;
    images.fetch(&stored.name, &digest, PushTimes::default()).await?;
    let layer = images.on_disk(move |store| files::open_layer(store, &digest)).await?;
    Ok(stream_answer("application/octet-stream", permit, read_pieces(layer)))
}

/// The existing services whose definitions a deploy would change.
pub(super) async fn find_changed(
    context: &Context,
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    policies: &BTreeMap<ServiceName, RolloutPolicy>,
) -> Result<Vec<ChangedService>, Rejection> {
    let mut changed = Vec::new();
    for (name, current) in read_stack(context, stack).await? {
        let Some(mut service) = services.get(&name).cloned() else { continue };
        // A deploy keeps the time of the last restart.
        service.spec.restarted_ms = current.service.spec.restarted_ms;
        let policy = policies.get(&name).copied().unwrap_or_default();
        let key = ServiceKey { stack: stack.clone(), service: name };
        let fields = name_changes(&key, &current, &service, policy);
        if !fields.is_empty() {
            let from = current.id.to_string();
            changed.push(ChangedService { service: key.to_string(), fields, from, deployed: current.deployed });
        }
    }
    Ok(changed)
}

/// The change that a rollback makes to the definition of a service, if any.
pub(super) fn describe_reversal(node: &Node, reversal: &Reversal) -> Option<ChangedService> {
    let current = revisions::current(node, &reversal.key)?;
    // A rollback keeps the number of replicas, and the time of an earlier restart is no change.
    let mut service = Service { mode: current.service.mode, spec: reversal.spec.clone() };
    service.spec.restarted_ms = current.service.spec.restarted_ms;
    let fields = name_changes(&reversal.key, &current, &service, current.policy);
    if fields.is_empty() {
        return None;
    }
    let from = current.id.to_string();
    Some(ChangedService { service: reversal.key.to_string(), fields, from, deployed: current.deployed })
}

/// Names the differences of a service from a revision. The list is never empty if the service has another revision.
fn name_changes(key: &ServiceKey, old: &Revision, service: &Service, policy: RolloutPolicy) -> Vec<String> {
    let is_same_revision = old.is_revision_of(service);
    if is_same_revision && old.service.mode == service.mode && old.policy == policy {
        return Vec::new();
    }
    let before =
        Definition { name: &key.service, service: &old.service, policy: old.policy, externals: &BTreeMap::new() };
    let mut fields = changed_fields(&key.stack, before, Definition { service, policy, ..before });
    if fields.is_empty() && !is_same_revision {
        fields.push(OTHER.to_owned());
    }
    fields
}

/// The revision that each service of a stack runs.
async fn read_stack(context: &Context, stack: &StackName) -> Result<BTreeMap<ServiceName, Revision>, Rejection> {
    let stack = stack.clone();
    let read = move |node: &Node| {
        let keys = node.view().services_of(&stack).map(|(key, _)| key);
        keys.filter_map(|key| Some((key.service.clone(), revisions::current(node, key)?))).collect()
    };
    context.handle.read(read).await
}

async fn write_project(
    context: &Context,
    stack: &StackName,
    services: BTreeMap<ServiceName, Revision>,
) -> Result<Export, Rejection> {
    let name = stack.clone();
    let levels = context.handle.read(move |node| history::stated_levels(node.view(), &name)).await?;
    let add_externals = move |agent: &mut Agent| {
        let externals = |revision: &Revision| match &revision.provenance {
            Some(provenance) => provenance.externals.clone(),
            None => agent.recognize_secrets(&revision.service),
        };
        services.into_iter().map(|(name, revision)| (name, externals(&revision), revision)).collect::<Vec<_>>()
    };
    let services = context.agent.run(add_externals).await?;
    let mut definitions = Vec::new();
    for (name, externals, revision) in &services {
        definitions.push(Definition { name, service: &revision.service, policy: revision.policy, externals });
    }
    Ok(export(stack, &definitions, &levels))
}
