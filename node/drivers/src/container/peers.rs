//! Finds the containers whose namespaces or volumes a new container uses. The core has selected their allocations.

use bollard::models::ContainerCreateBody;
use dunlin_core::contract::{StartFailure, StartSpec};
use dunlin_gossip::model::{AllocId, ContainerOption, Peer, VolumesFrom};

use super::engine::{Engine, State};

impl Engine {
    /// Adds the ids of a container's peers to the request that creates it.
    pub(crate) async fn join_peers(
        &self,
        spec: &StartSpec,
        body: &mut ContainerCreateBody,
    ) -> Result<(), StartFailure> {
        let host = body.host_config.get_or_insert_default();
        for option in spec.workload.options() {
            match option {
                ContainerOption::NetworkOf(peer) => host.network_mode = Some(self.namespace_of(spec, peer).await?),
                ContainerOption::PidOf(peer) => host.pid_mode = Some(self.namespace_of(spec, peer).await?),
                ContainerOption::IpcOf(peer) => host.ipc_mode = Some(self.namespace_of(spec, peer).await?),
                ContainerOption::VolumesFrom(sources) => {
                    for VolumesFrom { peer, read_only } in sources {
                        let id = self.container_of(spec, peer).await?;
                        host.volumes_from.get_or_insert_default().push(if *read_only { id + ":ro" } else { id });
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    async fn namespace_of(&self, spec: &StartSpec, peer: &Peer) -> Result<String, StartFailure> {
        Ok(format!("container:{}", self.container_of(spec, peer).await?))
    }

    async fn container_of(&self, spec: &StartSpec, peer: &Peer) -> Result<String, StartFailure> {
        let service = match peer {
            Peer::Container(name) => return Ok(name.clone()),
            Peer::Service(service) => service,
        };
        let found = match spec.peers.get(service) {
            Some(alloc) => self.find_container(*alloc).await?,
            None => None,
        };
        found.ok_or_else(|| StartFailure::Other(format!("service {service} has no container on this node")))
    }

    /// The id of the allocation's newest container that has been started, or else of one that only lends its volumes.
    async fn find_container(&self, alloc: AllocId) -> Result<Option<String>, StartFailure> {
        let found = self.list(Some(alloc)).await?;
        let started = found.iter().rfind(|found| found.state != State::Created);
        Ok(started.or_else(|| found.last()).map(|found| found.id.clone()))
    }
}
