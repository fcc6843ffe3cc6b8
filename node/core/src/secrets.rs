//! The cluster's store of external secrets and configs, and the places where a deploy mounts them.
//!
//! Values are sealed before they get here. The agent holds the keys.

use alloc::collections::BTreeMap;
use alloc::vec::Vec;

use dunlin_gossip::model::{ContainerOption, FileContent, Service, ServiceName, StoredSecret, Workload};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Kind, Record, codec};

use crate::contract::SecretRejection;
use crate::contract::limits::{MAX_SECRET_NAME, MAX_SECRETS};
use crate::contract::secrets::{ExternalKind, ExternalUse, SecretKey};
use crate::snapshot::Batch;

/// True for a valid name of an external value. A valid name is a file name that cannot escape its folder.
#[must_use]
pub fn is_external_name(name: &str) -> bool {
    (1..=MAX_SECRET_NAME).contains(&name.len())
        && !name.starts_with(['.', '-'])
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-'))
}

impl ExternalUse {
    /// The contents of the files that have this value.
    pub fn contents<'a>(&self, services: &'a mut BTreeMap<ServiceName, Service>) -> Vec<&'a mut FileContent> {
        let mut found = Vec::new();
        for (name, service) in services {
            let Workload::Docker(image) = &mut service.spec.workload else { continue };
            for option in &mut image.options {
                let ((ContainerOption::Secrets(files), ExternalKind::Secret)
                | (ContainerOption::Configs(files), ExternalKind::Config)) = (option, self.key.kind)
                else {
                    continue;
                };
                let is_mounted = |target: &str| self.mounts.iter().any(|mount| mount.0 == *name && mount.1 == target);
                found.extend(files.iter_mut().filter(|file| is_mounted(&file.target)).map(|file| &mut file.content));
            }
        }
        found
    }
}

/// The value in force. Among concurrent writes, an operator's wins over a deploy's. Then the later value wins, so
/// resealing an old one never replaces a newer.
#[must_use]
pub fn find(state: &State, key: &SecretKey) -> Option<StoredSecret> {
    let written = state.siblings(&key.register()).iter().filter_map(Record::read_as::<StoredSecret>);
    written.max_by_key(|secret| (!secret.is_from_deploy, secret.since, secret.value.authority))
}

/// All values in force.
pub fn stored(state: &State) -> impl Iterator<Item = (SecretKey, StoredSecret)> {
    let keys = state.upcoming_ids(Kind::SECRET).into_iter().filter_map(SecretKey::of_register);
    keys.filter_map(|key| find(state, &key).map(|secret| (key, secret)))
}

/// The write that stores values.
pub(crate) fn store(state: &State, values: &[(SecretKey, StoredSecret)]) -> Result<Batch, SecretRejection> {
    if !values.iter().all(|(key, _)| is_external_name(&key.name)) {
        return Err(SecretRejection::InvalidName);
    }
    let batch: Batch = values.iter().map(|(key, secret)| (key.register(), Some(codec::encode(secret)))).collect();
    let existing = state.upcoming_ids(Kind::SECRET);
    let added = batch.iter().filter(|(id, _)| !existing.contains(id)).count();
    if added > 0 && existing.len() + added > MAX_SECRETS {
        return Err(SecretRejection::TooMany);
    }
    Ok(batch)
}

/// The write that stores values under names that have none.
pub(crate) fn add(state: &State, values: &[(SecretKey, StoredSecret)]) -> Result<Batch, SecretRejection> {
    let batch = store(state, values)?;
    match values.iter().find(|(key, _)| state.upcoming_value(&key.register()).is_some()) {
        Some((key, _)) => Err(SecretRejection::Exists { key: key.clone() }),
        None => Ok(batch),
    }
}

/// The write that removes a value.
pub(crate) fn remove(state: &State, key: SecretKey) -> Result<Batch, SecretRejection> {
    if !is_external_name(&key.name) {
        return Err(SecretRejection::InvalidName);
    }
    let id = key.register();
    if state.upcoming_value(&id).is_none() {
        return Err(SecretRejection::NoSuchSecret { key });
    }
    Ok(Vec::from([(id, None)]))
}
