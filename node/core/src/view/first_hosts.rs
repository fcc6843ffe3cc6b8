//! Says on which hosts a service's plain ports admit clients with a public address (`docs/src/design/ingress.md`).

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{ConstraintOp, FirstHosts, Service, ServiceKey};
use dunlin_gossip::state::State;
use dunlin_gossip::wire::RecordId;

use super::{Change, View, service_key};

/// True if a service's file decides its hosts: it runs on all, or names one.
fn has_stated_hosts(service: &Service) -> bool {
    let mut constraints = service.spec.constraints.iter();
    service.mode.is_global() || constraints.any(|it| it.attribute == "node.hostname" && it.op == ConstraintOp::Equal)
}

impl View {
    /// True if the ports of a replica on this node admit the internet. A replica that has moved there is no more
    /// public than it was on its first hosts.
    pub(crate) fn admits_internet(&self, key: &ServiceKey, node: NodeId) -> bool {
        // The record of a removed service goes before its replicas have stopped.
        let Some(first) = self.addressing.first_hosts.get(key) else { return self.is_deployed(key) };
        first.is_public
            || first.hosts.contains(&node)
            || self.services.get(key).is_some_and(|current| has_stated_hosts(&current.service))
    }

    pub(super) fn apply_first_hosts(&mut self, state: &State, id: &RecordId) -> Change {
        let Some(key) = service_key(&id.key) else { return Change::Unreadable };
        let values = state.siblings(id).iter().filter_map(|record| record.read_as::<FirstHosts>());
        let joined = values.reduce(|mut all, one| {
            all.hosts.extend(one.hosts);
            all.is_public |= one.is_public;
            all.unplaced.retain(|number| one.unplaced.contains(number));
            all.deployed = all.deployed.max(one.deployed);
            all.is_inherited &= one.is_inherited;
            all
        });
        match joined {
            Some(first) => self.addressing.first_hosts.insert(key, first),
            None => self.addressing.first_hosts.remove(&key),
        };
        self.addressing.map_version += 1;
        Change::Nothing
    }
}
