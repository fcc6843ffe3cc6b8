//! Compares the settings of Compose's containers with those that the stack's would get.
//!
//! The file may have changed since `docker compose up`, or that command had variables which `sudo` has dropped.
//! [`dunlin_drivers::comparison`] has the rules, and this module asks the engine.

use std::time::Duration;

use dunlin_compose::Project;
use dunlin_core::view::mounts::normalize;
use dunlin_drivers::comparison::{Difference, Wanted};
use dunlin_gossip::model::{ContainerFile, Peer, Service, StackName};
use serde_json::Value;

use super::containers::{Container, inspect};
use super::networks;
use crate::command::image::engine;
use crate::failure::{Failure, Kind};

/// The timeout for creating or removing a sample. The engine copies an image's files into each of its `VOLUME`s.
const TIMEOUT: Duration = Duration::from_secs(300);

/// Gives each variable that Compose has rewritten, such as an unquoted `True`, the value that its container has.
pub(super) fn keep_rewritten_variables(project: &mut Project, containers: &[Container]) {
    for variable in &project.unquoted {
        let container = containers.iter().find(|container| container.service() == Some(variable.service.as_str()));
        let value = container.and_then(|container| container.environment.get(&variable.name));
        if let Some((service, value)) = project.services.get_mut(&variable.service).zip(value) {
            service.spec.environment.insert(variable.name.clone(), value.clone());
        }
    }
}

/// A sentence for each setting of a container that its service would change.
pub(super) fn compare(stack: &StackName, service: &Service, container: &Container) -> Result<Vec<String>, Failure> {
    let spec = &service.spec;
    let name = &container.name;
    let Some(image) = spec.workload.image() else {
        return Ok(vec![format!("{name} is a container, and the file has no image for its service")]);
    };
    let wanted = Wanted::new(stack, service, image);
    let sample = describe_sample(&wanted, container)?;
    let mut differences = wanted.compare(&sample, &container.description, &|id, peer| is_peer(stack, id, peer));

    let custom_name = spec.cased_container_name.as_ref().or(spec.networks.container_name.as_ref());
    if custom_name.is_some_and(|custom| !custom.eq_ignore_ascii_case(name)) {
        differences.push(Difference::Setting("container_name".to_owned()));
    }
    for network in networks::compare(stack, &spec.networks, container)? {
        differences.push(Difference::Setting(format!("the network {network}")));
    }
    for file in spec.workload.files().filter(|file| !has_file(container, file)) {
        differences.push(Difference::Setting(format!("the config or secret {}", file.target)));
    }
    Ok(differences.iter().map(|difference| format!("{name} {difference}")).collect())
}

/// Creates a container that never starts, and returns the engine's description of it.
fn describe_sample(wanted: &Wanted<'_>, container: &Container) -> Result<Value, Failure> {
    let name = format!("dunlin-move-in-sample-{:.12}", container.id);
    // A sample has no volumes but those that the engine has created for it.
    let remove = || engine::call("DELETE", &format!("containers/{name}?v=1"), "", TIMEOUT);
    let _left_by_killed_command = remove();

    let request = wanted.request_sample(&container.image_id).to_string();
    engine::call("POST", &format!("containers/create?name={name}"), &request, TIMEOUT).map_err(|error| {
        let what = format!("the engine cannot create the container that would replace {}: {error}", container.name);
        Failure::new(Kind::Failed, what, "repair the file, and apply it with `docker compose up -d`")
    })?;
    let description = inspect(&name);
    remove().and(description).map_err(|error| Failure::failed(format!("cannot read and remove {name}: {error}")))
}

/// True if a container's id or name means a peer. One that is gone counts, because Compose may have replaced it.
fn is_peer(stack: &StackName, id: &str, peer: &Peer) -> bool {
    let Ok(found) = inspect(id) else { return true };
    let labels = &found["Config"]["Labels"];
    match peer {
        Peer::Service(service) => {
            labels["com.docker.compose.project"] == stack.as_str()
                && labels["com.docker.compose.service"] == service.as_str()
        }
        Peer::Container(name) => inspect(name).is_ok_and(|named| named["Id"] == found["Id"]),
    }
}

/// True if a container has a config or secret with the same content. Compose mounts one that comes from a file, and
/// copies any other into the container.
fn has_file(container: &Container, file: &ContainerFile) -> bool {
    let content = match container.mounts.get(&normalize(&file.target)) {
        Some(mount) if !mount.is_volume() => std::fs::read(&mount.source),
        Some(_) | None => engine::read_file(&container.id, &file.target),
    };
    content.is_ok_and(|content| content == file.content.0)
}
