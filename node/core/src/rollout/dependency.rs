//! Explains which dependency a service waits for. The [view](crate::view) decides whether it waits.

use dunlin_gossip::model::{ReplicaKey, ServiceKey};

use crate::contract::WaitReason;
use crate::view::View;

/// The dependency that keeps all nodes from starting the revision in force.
pub(crate) fn waits(view: &View, service: &ServiceKey) -> Option<WaitReason> {
    let first = view.unmet_dependency(service)?;

    let key = ServiceKey { stack: service.stack.clone(), service: first.service.clone() };
    let has_failed = view.tally(&key).failed > 0;
    Some(WaitReason::Dependency { service: key.service, until: first.until, has_failed })
}

/// The dependency for which an unclaimed replica waits. None if it runs its previous revision meanwhile.
pub(crate) fn waits_for(view: &View, replica: &ReplicaKey) -> Option<WaitReason> {
    waits(view, &replica.service).filter(|_| view.interim_version(replica).is_none())
}
