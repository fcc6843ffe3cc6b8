//! The hosts, replicas and services that a violation is about. Each checker reports them with its message.

use dunlin_gossip::model::{ReplicaKey, ServiceKey};

use crate::world::net::HostNo;

/// The subjects of a violation, the most important first. The search for its causes starts from these.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub(crate) struct Subjects {
    pub(crate) hosts: Vec<HostNo>,
    pub(crate) replica: Option<ReplicaKey>,
    /// The affected service. It is used only if `replica` is `None`.
    pub(crate) service: Option<ServiceKey>,
    /// For an invariant with several parts, the part that broke, such as the name of a limit.
    pub(crate) topic: Option<String>,
}

impl Subjects {
    pub(crate) fn of_hosts(hosts: impl IntoIterator<Item = HostNo>) -> Self {
        Self { hosts: hosts.into_iter().collect(), ..Self::default() }
    }

    pub(crate) fn of_replica(replica: &ReplicaKey, hosts: impl IntoIterator<Item = HostNo>) -> Self {
        Self { replica: Some(replica.clone()), ..Self::of_hosts(hosts) }
    }

    pub(crate) fn of_service(service: &ServiceKey, hosts: impl IntoIterator<Item = HostNo>) -> Self {
        Self { service: Some(service.clone()), ..Self::of_hosts(hosts) }
    }

    pub(crate) fn with_topic(self, topic: impl Into<String>) -> Self {
        Self { topic: Some(topic.into()), ..self }
    }
}
