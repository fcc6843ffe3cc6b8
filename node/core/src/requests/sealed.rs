//! Turns the edits of registry logins, notification targets, secrets, certificates, backups and access into writes.

use dunlin_gossip::time::Wall;

use crate::contract::edits::BackupEdit;
use crate::contract::{Ack, Rejection, SealedEdit};
use crate::data::backup;
use crate::notify::targets;
use crate::snapshot::{Batch, Snapshot};
use crate::{access, http, registries, secrets};

pub(super) fn plan(cluster: Snapshot<'_>, edit: SealedEdit, wall: Wall) -> Result<Batch, Rejection> {
    let state = cluster.gossip.state();
    Ok(match edit {
        SealedEdit::SetRegistryLogin { registry, login } => registries::set_login(state, &registry, login.as_ref())?,
        SealedEdit::AddNotifyTarget { name, target } => targets::add(state, &name, target)?,
        SealedEdit::RemoveNotifyTarget(name) => targets::remove(state, &name)?,
        SealedEdit::ResealNotifyTargets(resealed) => targets::replace(&resealed),
        SealedEdit::AddSecrets(values) => secrets::add(state, &values)?,
        SealedEdit::StoreSecrets(values) => secrets::store(state, &values)?,
        SealedEdit::RemoveSecret(key) => secrets::remove(state, key)?,
        SealedEdit::Http(edit) => http::edits::plan(cluster, *edit, wall)?,
        SealedEdit::Backup(edit) => backup::edits::plan(cluster, *edit, wall)?,
        SealedEdit::Access(edit) => access::plan(cluster, *edit)?,
    })
}

/// All nodes must know the homes of restored data. One that saw the services first would start them without it.
pub(super) fn choose_ack(edit: &SealedEdit) -> Ack {
    match edit {
        SealedEdit::Backup(edit) if matches!(**edit, BackupEdit::RestoreHomes(..)) => Ack::All,
        SealedEdit::Access(edit) => edit.choose_ack(),
        _ => Ack::Default,
    }
}
