//! Turns the edits of registry logins, notification targets and secrets into writes.

use dunlin_gossip::state::State;

use crate::contract::{Rejection, SealedEdit};
use crate::notify::targets;
use crate::snapshot::Batch;
use crate::{registries, secrets};

pub(super) fn plan(state: &State, edit: SealedEdit) -> Result<Batch, Rejection> {
    Ok(match edit {
        SealedEdit::SetRegistryLogin { registry, login } => registries::set_login(state, &registry, login.as_ref())?,
        SealedEdit::AddNotifyTarget { name, target } => targets::add(state, &name, target)?,
        SealedEdit::RemoveNotifyTarget(name) => targets::remove(state, &name)?,
        SealedEdit::ResealNotifyTargets(resealed) => targets::replace(&resealed),
        SealedEdit::AddSecrets(values) => secrets::add(state, &values)?,
        SealedEdit::StoreSecrets(values) => secrets::store(state, &values)?,
        SealedEdit::RemoveSecret(key) => secrets::remove(state, key)?,
    })
}
