//! Peers: other containers on the same node whose namespaces or volumes a container uses.

use alloc::string::String;

use serde::{Deserialize, Serialize};

use super::{ContainerOption, ServiceName, Workload};

/// A container on the same node.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Peer {
    /// A replica of this service of the same stack.
    Service(ServiceName),
    /// A container that dunlin does not manage, by its name or id in the engine.
    Container(String),
}

/// One entry of `volumes_from`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct VolumesFrom {
    /// The container that has the mounts.
    pub peer: Peer,
    /// All mounts are read-only, also those that the peer may write to.
    pub read_only: bool,
}

/// The part of a peer that a container uses.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SharedPart {
    /// A namespace, which disappears when the peer's container stops.
    Namespace,
    /// Volumes, which last as long as the peer's allocation.
    Volumes,
}

impl Workload {
    /// The services whose containers this workload uses. A service appears once for each use.
    pub fn peers(&self) -> impl Iterator<Item = (&ServiceName, SharedPart)> {
        let peers = self.options().iter().flat_map(|option| {
            let (namespace, volumes) = match option {
                ContainerOption::NetworkOf(peer) | ContainerOption::PidOf(peer) | ContainerOption::IpcOf(peer) => {
                    (Some((peer, SharedPart::Namespace)), &[][..])
                }
                ContainerOption::VolumesFrom(sources) => (None, sources.as_slice()),
                _ => (None, &[][..]),
            };
            namespace.into_iter().chain(volumes.iter().map(|source| (&source.peer, SharedPart::Volumes)))
        });
        peers.filter_map(|(peer, shared)| match peer {
            Peer::Service(service) => Some((service, shared)),
            Peer::Container(_) => None,
        })
    }
}
