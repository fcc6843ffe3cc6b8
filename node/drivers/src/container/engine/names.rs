//! Gives a container the name and the labels by which people and tools know it from Docker Compose.
//!
//! A container is created under a name that is unique, and renamed before it starts. So no start fails for a name.

use bollard::Docker;
use bollard::errors::Error;
use bollard::models::ContainerStateStatusEnum;
use bollard::query_parameters::RenameContainerOptionsBuilder;
use dunlin_core::contract::StartSpec;
use dunlin_gossip::model::{ReplicaKey, ServiceKey, Slot};

use super::{Engine, LABEL};
use crate::container::calls::call;

/// The number of digits that `docker ps` shows of a container's id.
const SHORT_ID: usize = 12;

/// Compose's labels for the project and the service.
///
/// Compose selects containers by the project label, and version 1 stops and removes all that also name a service of
/// the file. No Compose project can have a dot in its name, so no version selects these containers.
pub(super) fn compose_labels(service: &ServiceKey) -> [(String, String); 2] {
    [
        ("com.docker.compose.project".to_owned(), format!("{}.dunlin", service.stack)),
        ("com.docker.compose.service".to_owned(), service.service.to_string()),
    ]
}

/// The name that Compose gives to a replica's container: `shop-web-1`.
pub(super) fn standard_name(ReplicaKey { service, slot }: &ReplicaKey) -> String {
    let slot = if matches!(slot, Slot::Node(_)) { Slot::Number(1) } else { *slot };
    format!("{}-{}-{slot}", service.stack, service.service)
}

/// The name of a container that cannot have `name`, or cannot keep it.
pub(super) fn with_id(name: &str, id: &str) -> String {
    format!("{name}-{}", id.get(..SHORT_ID).unwrap_or(id))
}

/// A container of this node that has a certain name.
struct NameHolder {
    id: String,
    replica: String,
    has_exited: bool,
}

impl Engine {
    /// Gives a container that is about to start the best name that is available. `current` is the name that it has.
    pub(super) async fn name_container(&self, docker: &Docker, spec: &StartSpec, id: &str, current: &str) {
        let named = async {
            for name in &spec.names.revoked {
                if let Some(holder) = self.find_holder(docker, name).await {
                    rename(docker, &holder.id, &with_id(name, &holder.id)).await?;
                }
            }
            Ok(())
        };
        if let Err(error) = call(named).await {
            tracing::warn!(%error, "a container keeps a name that another stack uses");
        }
        let standard = standard_name(&spec.replica);
        let named = async {
            for name in spec.names.custom.iter().chain([&standard]) {
                if name == current {
                    return Ok(());
                }
                match self.take_name(docker, spec, id, name).await {
                    Ok(()) => return Ok(()),
                    Err(error) => tracing::info!(replica = %spec.replica, name, %error, "the name is not available"),
                }
            }
            let unique = with_id(&standard, id);
            if unique == current { Ok(()) } else { rename(docker, id, &unique).await }
        };
        if let Err(error) = call(named).await {
            tracing::warn!(replica = %spec.replica, %error, "cannot rename its container");
        }
    }

    /// Renames a container. An own container gives the name up if it has exited, or belongs to the same replica.
    async fn take_name(&self, docker: &Docker, spec: &StartSpec, id: &str, name: &str) -> Result<(), Error> {
        let Err(refusal) = rename(docker, id, name).await else { return Ok(()) };
        let holder = self.find_holder(docker, name).await;
        let holder = holder.filter(|holder| holder.has_exited || holder.replica == spec.replica.to_string());
        let Some(holder) = holder else { return Err(refusal) };
        rename(docker, &holder.id, &with_id(name, &holder.id)).await?;
        rename(docker, id, name).await
    }

    /// The container with this name, if it is one of this node's.
    async fn find_holder(&self, docker: &Docker, name: &str) -> Option<NameHolder> {
        // The name becomes part of a URL's path.
        if !name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"-_.".contains(&byte)) {
            return None;
        }
        let container = self.inspect(docker, name).await.ok()?;
        // The engine also finds a container by the beginning of its id.
        let has_name = container.name?.trim_start_matches('/') == name;
        let labels = container.config?.labels?;
        let is_own = self.own_labels().iter().all(|(label, value)| labels.get(label) == Some(value));
        let has_exited = matches!(
            container.state?.status,
            Some(ContainerStateStatusEnum::EXITED | ContainerStateStatusEnum::STOPPED)
        );
        let replica = labels.get(&format!("{LABEL}replica"))?.clone();
        (has_name && is_own).then_some(NameHolder { id: container.id?, replica, has_exited })
    }
}

pub(super) async fn rename(docker: &Docker, id: &str, name: &str) -> Result<(), Error> {
    docker.rename_container(id, RenameContainerOptionsBuilder::default().name(name).build()).await
}
