//! Decides whether a user may submit a write. The agent asks in the turn in which it submits the write.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::{
    Allocation, Grant, Original, Role, Service, ServiceKey, ServiceName, StackName, VolumeName,
};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Kind, codec};

use crate::access::confinement::{list_violations, may_mount};
use crate::access::folders;
use crate::access::ownership::{Owners, find_owner};
use crate::contract::secrets::SecretKey;
use crate::contract::{AccessRejection, DeployOptions, Rejection, Request, SealedEdit, StackRollback};
use crate::data::deploy::FoundHome;
use crate::data::originals::list_mounted;
use crate::engine::Node;
use crate::images::stored::StoredImage;
use crate::secrets;
use crate::view::View;
use crate::view::mounts::binds;
use crate::view::originals::is_written_by;

const NEEDS_ADMIN: AccessRejection = AccessRejection::NeedsRole { needed: Role::Admin };

/// Checks a write. One that is not named here is for admins.
///
/// # Errors
/// The user may not submit it.
pub fn authorize(node: &Node, grant: &Grant, request: &Request, wall: Wall) -> Result<(), Rejection> {
    let view = node.view();
    match request {
        _ if grant.is_admin() => Ok(()),
        _ if grant.role < Role::Deploy => Err(AccessRejection::NeedsRole { needed: Role::Deploy }.into()),
        Request::Deploy { stack, services, options, .. } => check_deploy(view, grant, stack, services, options),
        Request::Add { service, specification, .. } => check_service(view, grant, service, specification),
        Request::Drop { service, .. } | Request::Scale { service, .. } => check_stack(view, grant, &service.stack),
        Request::Remove { stack, .. } => check_stack(view, grant, stack),
        Request::Restart { services, .. } | Request::Switch { services, .. } => {
            let stacks: BTreeSet<&StackName> = services.iter().map(|key| &key.stack).collect();
            stacks.into_iter().try_for_each(|stack| check_stack(view, grant, stack))
        }
        Request::Rollout { service, order, .. } => {
            check_stack(view, grant, &service.stack)?;
            // A rollback could revive what an admin has deployed earlier. The core reports an invalid order.
            let batch = node.rollout_editor().order_rollout(service, order, wall).unwrap_or_default();
            for (_, payload) in batch.into_iter().filter(|(id, _)| id.kind == Kind::SERVICE) {
                let revived = payload.and_then(|bytes| codec::decode(&bytes).ok()).ok_or(NEEDS_ADMIN)?;
                check_service(view, grant, service, &revived)?;
            }
            Ok(())
        }
        Request::RollBack { rollback, .. } => check_rollback(view, grant, rollback),
        Request::SetVolumeHome { volume, node: None, .. } | Request::DetachData { volume } => {
            check_data(view, grant, [volume])
        }
        Request::RestoreData { volume, roots, .. } => {
            let group = view.group_of(volume).into_iter().flat_map(|(_, group)| group.members.keys());
            check_data(view, grant, roots.iter().chain(group).chain([volume]))
        }
        Request::Sealed(SealedEdit::AddSecrets(values) | SealedEdit::StoreSecrets(values)) => {
            for (key, secret) in values {
                if secret.stacks.is_empty() {
                    return Err(AccessRejection::SecretNeedsStacks.into());
                }
                secret.stacks.iter().try_for_each(|stack| check_stack(view, grant, stack))?;
                check_secret(node, grant, key)?;
            }
            Ok(())
        }
        Request::Sealed(SealedEdit::RemoveSecret(key)) => check_secret(node, grant, key),
        _ => Err(NEEDS_ADMIN.into()),
    }
}

/// Checks that a user may return a stack to its earlier services, and restore its data.
///
/// # Errors
/// The stack or some data is not the user's, or an earlier service needs an admin.
pub fn check_rollback(view: &View, grant: &Grant, rollback: &StackRollback) -> Result<(), Rejection> {
    check_stack(view, grant, &rollback.stack)?;
    let groups = rollback.sources.keys().filter_map(|root| view.group_of(root));
    check_data(view, grant, rollback.sources.keys().chain(groups.flat_map(|(_, group)| group.members.keys())))?;
    let targets = super::rollback::list_targets(view, rollback)?;
    targets.iter().try_for_each(|target| check_service(view, grant, &target.key, &target.service))
}

/// Checks that a user may see a stack.
///
/// # Errors
/// The user was given other stacks.
pub fn check_visible(grant: &Grant, stack: &StackName) -> Result<(), Rejection> {
    let other = || AccessRejection::OtherStack { what: format!("stack {stack}") }.into();
    grant.covers(stack.as_str()).ok_or_else(other)
}

/// Checks that a user may change a stack, enter its containers and read its secrets.
///
/// The services of a stack share volumes, namespaces and files. So one that needs an admin makes all of them the admins'.
///
/// # Errors
/// The stack is not the user's, or has such a service.
pub fn check_stack(view: &View, grant: &Grant, stack: &StackName) -> Result<(), Rejection> {
    if grant.is_admin() {
        return Ok(());
    }
    check_visible(grant, stack)?;
    let refuse = |why| Err(AccessRejection::AdminsStack { stack: stack.clone(), why }.into());
    for (key, service) in view.deployed_specs().filter(|(key, _)| key.stack == *stack) {
        let live = view.of_service(key).filter(|(node, _, alloc)| view.is_up(*node) && alloc.holds_resources());
        // A user who makes a replica fail can start a rollback without a request.
        let fallback = view.rollout(key).and_then(|(_, rollout)| rollout.from);
        let revisions: BTreeSet<_> = live.map(|(.., alloc)| alloc.revision).chain(fallback).collect();
        let running = revisions.into_iter().filter_map(|revision| view.at_revision(key, revision));
        for service in running.chain([service.clone()]) {
            if let Some(violation) = list_violations(key, &service.spec, grant).pop() {
                return refuse(Rejection::from(violation).to_string());
            }
            // Its container writes to the host's own file, which the host may run.
            if let Some(Original { path, .. }) =
                view.originals_of(key, &service.spec).find(|it| is_written_by(it, &service.spec))
            {
                let violation = AccessRejection::HostPath { key: key.clone(), path: path.clone() };
                return refuse(Rejection::from(violation).to_string());
            }
        }
    }
    Ok(())
}

/// Checks that a user may run a command in an allocation.
///
/// # Errors
/// The user may not change its stack, or its specification is no longer known.
pub fn check_entry(view: &View, grant: &Grant, alloc: &Allocation) -> Result<(), Rejection> {
    if grant.is_admin() {
        return Ok(());
    }
    let key = &alloc.replica.service;
    check_stack(view, grant, &key.stack)?;
    let service = view.at_revision(key, alloc.revision).ok_or(NEEDS_ADMIN)?;
    Rejection::check(list_violations(key, &service.spec, grant))
}

fn check_service(view: &View, grant: &Grant, key: &ServiceKey, service: &Service) -> Result<(), Rejection> {
    check_deploy(view, grant, &key.stack, &[(key.service.clone(), service.clone())].into(), &DeployOptions::default())
}

/// Checks the services that a user wants a stack to have.
///
/// # Errors
/// All settings that need an admin, and the resources that the stack may not use.
pub fn check_deploy(
    view: &View,
    grant: &Grant,
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    options: &DeployOptions,
) -> Result<(), Rejection> {
    if grant.is_admin() {
        return Ok(());
    }
    check_stack(view, grant, stack)?;
    let owners = Owners::new(view, stack);
    let mut errors = Vec::new();
    for (name, service) in services {
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        errors.extend(list_violations(&key, &service.spec, grant));
        // The engine would relabel the host's own file.
        let relabelled = binds(&service.spec).filter(|(_, host, _)| !host.relabel.is_empty()).map(|(path, ..)| path);
        let is_followed = |path: &str| list_mounted(view, &key, &service.spec).contains_key(path);
        let relabelled = relabelled.filter(|path| is_followed(path));
        errors.extend(relabelled.map(|path| AccessRejection::HostPath { key: key.clone(), path }));
        errors.extend(owners.check(&key, service).err());
        errors.extend(folders::check_against_homes(view, stack, &service.spec).err());
    }
    let stated = crate::history::stated_levels(view, stack);
    for (name, _) in options.protect.iter().filter(|(name, level)| stated.get(name) != Some(level)) {
        let is_own = name.0.starts_with(&format!("{stack}_")) || may_mount(&name.0, stack, grant);
        if !is_own || owners.is_foreign_data(name) {
            errors.push(AccessRejection::Taken { what: name.describe() });
        }
    }
    Rejection::check(errors)
}

/// Checks the services for which an admin's deploy keeps the upload of a user. The admin has not chosen that image, so
/// it must gain no access to a host.
///
/// # Errors
/// One of them gets a setting or a path that needs an admin.
pub fn check_kept_uploads(
    view: &View,
    stack: &StackName,
    services: &BTreeMap<ServiceName, Service>,
    kept: &BTreeMap<ServiceName, StoredImage>,
    originals: &[Original],
) -> Result<(), Rejection> {
    let mut errors = Vec::new();
    for (name, image) in kept {
        let Some(service) = services.get(name) else { continue };
        let key = ServiceKey { stack: stack.clone(), service: name.clone() };
        // The paths that the image mounts now were given to its user.
        let mut grant = Grant { role: Role::Deploy, stacks: BTreeSet::new(), paths: BTreeSet::new() };
        for (other, deployed) in view.deployed_specs().filter(|(other, _)| other.stack == *stack) {
            let running = deployed.spec.workload.image().and_then(|container| StoredImage::parse(&container.image));
            if running.as_ref() != Some(image) {
                continue;
            }
            for violation in list_violations(other, &deployed.spec, &grant) {
                if let AccessRejection::HostPath { path, .. } = violation {
                    grant.paths.insert(path.trim_end_matches('/').to_string());
                }
            }
        }
        let writes_to_host = originals.iter().any(|original| is_written_by(original, &service.spec));
        if writes_to_host || !list_violations(&key, &service.spec, &grant).is_empty() {
            errors.push(AccessRejection::UploadOfUser { key, image: image.name.clone() });
        }
    }
    Rejection::check(errors)
}

/// Checks the data without a home that a deploy has found on the nodes. No record says whose a volume is.
///
/// # Errors
/// Only an admin may give it to the stack.
pub fn check_found(grant: &Grant, stack: &StackName, found: &[FoundHome]) -> Result<(), Rejection> {
    let foreign = found.iter().filter(|it| !grant.is_admin() && !may_mount(&it.volume.0, stack, grant));
    Rejection::check(
        foreign.map(|it| AccessRejection::Taken { what: format!("the existing {}", it.volume.describe()) }),
    )
}

/// Checks that a user may delete or restore volumes and folders.
///
/// # Errors
/// One of them is shared, or belongs to no stack that the user may change.
pub fn check_data<'a>(
    view: &View,
    grant: &Grant,
    names: impl IntoIterator<Item = &'a VolumeName>,
) -> Result<(), Rejection> {
    for name in names.into_iter().filter(|_| !grant.is_admin()) {
        let foreign = || AccessRejection::OtherStack { what: name.describe() };
        let stack = find_owner(view, name).ok_or_else(foreign)?;
        check_stack(view, grant, &stack)?;
        if !Owners::new(view, &stack).may_replace(name, grant) {
            return Err(foreign().into());
        }
    }
    Ok(())
}

/// Checks that a user may replace or remove the cluster's value under a name.
fn check_secret(node: &Node, grant: &Grant, key: &SecretKey) -> Result<(), Rejection> {
    match secrets::find(node.gossip().state(), key) {
        Some(old) if old.stacks.is_empty() => Err(AccessRejection::Taken { what: format!("the {key}") }.into()),
        Some(old) => old.stacks.iter().try_for_each(|stack| check_stack(node.view(), grant, stack)),
        None => Ok(()),
    }
}
