//! Gives the earlier revision of a rollback the present values of its external secrets.
//!
//! A specification has a copy of each secret, so the earlier bytes would put a value back in use that was replaced
//! because it had leaked. The present value is the one in force: a value that is only stored waits for a deploy.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::limits::MAX_SPEC;
use dunlin_gossip::model::{
    ContainerFile, ContainerOption, Mode, Provenance, RevisionId, Service, ServiceKey, ServiceName, ServiceSpec,
    Workload,
};
use dunlin_gossip::wire::{RecordId, codec};

use super::editor::RolloutEditor;
use crate::contract::{Rejection, ServiceRejection};
use crate::revisions::{renew_dependents, without_restarts};
use crate::snapshot::{Batch, Snapshot};

/// The return of one service to an earlier revision.
#[derive(Clone, Debug)]
pub struct Reversal {
    /// The service.
    pub key: ServiceKey,
    /// The specification that it gets.
    pub spec: ServiceSpec,
    /// The earlier revision, or the one in force if the two differ only in the values of external secrets.
    pub(crate) revision: RevisionId,
    /// True if the specification is no longer that of `revision`.
    pub(crate) is_edited: bool,
    /// The earlier revision's external values, by path.
    externals: BTreeMap<String, String>,
    /// The external secrets that had another value in the earlier revision.
    kept: BTreeSet<String>,
    /// The external secrets that only the earlier revision mounts.
    returning: BTreeSet<String>,
}

fn read_externals(cluster: Snapshot<'_>, key: &ServiceKey, revision: RevisionId) -> BTreeMap<String, String> {
    let record = cluster.gossip.state().upcoming_value(&RecordId::provenance(key, revision));
    record.and_then(|record| record.read_as::<Provenance>()).map(|it| it.externals).unwrap_or_default()
}

fn list_secrets(spec: &mut ServiceSpec) -> Vec<&mut ContainerFile> {
    let Workload::Docker(container) = &mut spec.workload else { return Vec::new() };
    let mut secrets = Vec::new();
    for option in &mut container.options {
        if let ContainerOption::Secrets(files) = option {
            secrets.extend(files.iter_mut());
        }
    }
    secrets
}

impl Reversal {
    /// Plans the return to `revision`, whose specification is `earlier`.
    pub(crate) fn new(cluster: Snapshot<'_>, key: &ServiceKey, revision: RevisionId, earlier: &ServiceSpec) -> Self {
        let mut reversal = Self {
            key: key.clone(),
            spec: earlier.clone(),
            revision,
            is_edited: false,
            externals: read_externals(cluster, key, revision),
            kept: BTreeSet::new(),
            returning: BTreeSet::new(),
        };
        let Some(current) = cluster.view.services().get(key) else { return reversal };

        let names = read_externals(cluster, key, current.revision);
        let mut present = current.service.spec.clone();
        let present = list_secrets(&mut present);
        for file in list_secrets(&mut reversal.spec) {
            let Some(name) = reversal.externals.get(&file.target) else { continue };
            match present.iter().find(|other| names.get(&other.target) == Some(name)) {
                Some(other) if other.content == file.content => {}
                Some(other) => {
                    file.content.clone_from(&other.content);
                    reversal.kept.insert(name.clone());
                }
                None => {
                    reversal.returning.insert(name.clone());
                }
            }
        }

        reversal.is_edited = !reversal.kept.is_empty();
        if reversal.is_edited && without_restarts(&reversal.spec) == without_restarts(&current.service.spec) {
            reversal.spec.clone_from(&current.service.spec);
            reversal.revision = current.revision;
            reversal.is_edited = false;
        }
        reversal
    }

    /// Corrects the services of one stack that go back together. A dependency with `restart: true` names the earlier
    /// revision of a service. If that service keeps a secret, the next deploy would name another, and restart them.
    pub(crate) fn follow_dependencies(cluster: Snapshot<'_>, all: &mut [Self]) {
        let mut affected: BTreeMap<ServiceName, Service> = BTreeMap::new();
        while let Some(next) =
            all.iter().find(|it| !affected.contains_key(&it.key.service) && it.is_affected(&affected))
        {
            // A deploy computes the revisions of dependencies without the times of restarts.
            let spec = ServiceSpec { restarted_ms: 0, ..next.spec.clone() };
            affected.insert(next.key.service.clone(), Service { mode: Mode::Replicated(1), spec });
        }
        renew_dependents(&mut affected);

        for reversal in all {
            let current = cluster.view.services().get(&reversal.key);
            let stays = current.is_some_and(|current| reversal.leads_to(current.revision));
            if let Some(Service { spec, .. }) = affected.remove(&reversal.key.service)
                && !stays
                && spec.depends_on != reversal.spec.depends_on
            {
                reversal.spec.depends_on = spec.depends_on;
                reversal.is_edited = true;
            }
        }
    }

    /// True if the service keeps a secret, or restarts with one of these services.
    fn is_affected(&self, by: &BTreeMap<ServiceName, Service>) -> bool {
        let mut dependencies = self.spec.depends_on.iter();
        !self.kept.is_empty() || dependencies.any(|it| it.revision.is_some() && by.contains_key(&it.service))
    }

    /// True if the service gets exactly this revision.
    pub(crate) fn leads_to(&self, revision: RevisionId) -> bool {
        self.revision == revision && !self.is_edited
    }

    /// The service's new value, and the provenance of a revision that is new. `stored` has the bytes of the
    /// specification of `self.revision`.
    pub(crate) fn encode(
        &self,
        cluster: Snapshot<'_>,
        mode: Mode,
        stored: &[u8],
    ) -> Result<(Vec<u8>, Batch), Rejection> {
        if !self.is_edited {
            let mut payload = codec::encode(&mode);
            payload.extend_from_slice(stored);
            return Ok((payload, Batch::new()));
        }

        let key = &self.key;
        if codec::encode(&self.spec).len() > MAX_SPEC {
            return Err(ServiceRejection::TooLargeWithSecrets { key: key.clone() }.into());
        }
        let payload = codec::encode(&Service { mode, spec: self.spec.clone() });
        // A newer version of dunlin may have written the earlier revision.
        cluster.may_edit(&Batch::from([(RecordId::revision(key, self.revision), Some(payload.clone()))]))?;

        let editor = RolloutEditor::new(cluster);
        let register = RecordId::provenance(key, editor.revision_of_bytes(key, &payload));
        // The service may have had this very revision before.
        if cluster.gossip.state().upcoming(&register).iter().any(|record| record.payload().is_some()) {
            return Ok((payload, Batch::new()));
        }
        let previous = editor.latest_service(key).map(|(latest, _)| latest);
        let provenance = Provenance { previous, externals: self.externals.clone() };
        Ok((payload, Batch::from([(register, Some(codec::encode(&provenance)))])))
    }

    /// A note for each secret that does not go back.
    pub fn notes(&self) -> impl Iterator<Item = String> {
        self.kept.iter().map(|name| format!("{} keeps the present value of the secret {name}", self.key))
    }

    /// A warning for each secret whose present value the service does not have.
    pub fn warnings(&self) -> impl Iterator<Item = String> {
        self.returning.iter().map(|name| {
            format!("{} mounts the secret {name} again, with its value from then; a deploy updates it", self.key)
        })
    }
}
