//! How a workload uses the service network.

use dunlin_gossip::model::{ContainerOption, Peer, ServiceName, Workload};

/// The network namespace of a workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Namespace<'a> {
    /// A container with its own namespace, and so with its own address.
    Own,
    /// A container in the namespace of a replica of this service.
    OfPeer(&'a ServiceName),
    /// A process, or a container on the host's network.
    Host,
    /// A container without a network, or in the namespace of a container that dunlin does not manage.
    Unreachable,
}

impl<'a> Namespace<'a> {
    pub(crate) fn of(workload: &'a Workload) -> Self {
        if workload.is_on_host_network() {
            return Self::Host;
        }
        let chosen = workload.options().iter().find_map(|option| match option {
            ContainerOption::NetworkOf(Peer::Service(peer)) => Some(Self::OfPeer(peer)),
            ContainerOption::NetworkOf(Peer::Container(_)) | ContainerOption::NoNetwork => Some(Self::Unreachable),
            _ => None,
        });
        chosen.unwrap_or(Self::Own)
    }

    /// True if the workload has an address in the container pool. Its service then has a virtual address.
    pub(crate) const fn has_address(self) -> bool {
        matches!(self, Self::Own | Self::OfPeer(_))
    }
}
