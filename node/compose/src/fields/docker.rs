//! `x-dunlin.docker`: which containers a service sees through the engine's socket.
//!
//! The default depends on the other services of the file, so [`set_docker_views`] runs after all are read.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_core::docker::{EXPOSE_LABEL, Program, cluster_socket_constraint, has_routes};
use dunlin_core::view::mounts::is_engine_socket;
use dunlin_gossip::model::{ContainerOption, DockerView, MountSource, NetworkRef, ServiceName, ServiceSpec};

use crate::diagnostic::Log;
use crate::parse::Services;
use crate::tree::{Kind, Node};
use crate::value::{Value, quoted};

const VIEWS: &str = "write cluster, networks or host";
const CHOOSE: &str = "set x-dunlin.docker to cluster for a read-only view of all hosts, or to host to keep this";
/// Parts of the names of images that read logs or statistics, which the view `networks` does not have.
const MONITORS: [&str; 8] = ["agent", "alloy", "beat", "collector", "dozzle", "logspout", "promtail", "vector"];
/// Parts of the names of images that write to the socket, which `:ro` does not prevent.
const WRITERS: [&str; 12] = [
    "autoheal",
    "backup",
    "companion",
    "cron",
    "deunhealth",
    "dockge",
    "letsencrypt",
    "ofelia",
    "portainer",
    "runner",
    "sablier",
    "wud",
];

/// Sets the view of each service that mounts the engine's socket, and warns of those that see only their host.
pub(crate) fn set_docker_views(written: &Value<'_>, services: &mut Services, log: &mut Log<'_>) {
    let entries = written.node.entries().iter();
    let named: Vec<_> = entries.filter_map(|entry| Some((ServiceName::new(&entry.key).ok()?, entry))).collect();
    for (name, entry) in &named {
        let Some((service, _)) = services.get(name) else { continue };
        let spec = &service.spec;
        let mut warn = |what: &str, remedy: &str| log.warn(entry.mark, &format!("services.{name}"), what, remedy);
        if uses_swarm_mode(spec) {
            warn(
                "Traefik finds no sites in swarm mode, because dunlin is no swarm",
                "use --providers.docker without swarmMode; containers have the labels of deploy.labels",
            );
        }
        let stated = entry.value.get("x-dunlin").and_then(|dunlin| dunlin.get("docker"));
        let view = match stated {
            Some(node) => read_view(&Value::new(format!("services.{name}.x-dunlin.docker"), node), spec, log),
            None if seems_reverse_proxy(name, spec, services) => {
                warn(
                    "the service seems to be the file's reverse proxy, so it gets a read-only socket of all hosts",
                    "set x-dunlin.docker to networks to keep this, or to host for its host's own Docker socket",
                );
                DockerView::Networks
            }
            None if has_socket(spec) => choose_view(name, spec, services).unwrap_or_else(|(what, remedy)| {
                warn(what, remedy);
                DockerView::Host
            }),
            None => continue,
        };
        if let Some((service, _)) = services.get_mut(name) {
            service.spec.docker_view = view;
            // A file that states a read-only view relies on it. By default a proxy had its host's socket before.
            if stated.is_some() && view != DockerView::Host {
                service.spec.constraints.push(cluster_socket_constraint());
            }
        }
    }
    let has_client = services.values().any(|(service, _)| service.spec.docker_view != DockerView::Host);
    for (name, entry) in &named {
        if let Some(((service, _), expose)) = services.get_mut(name).zip(entry.value.get("expose"))
            && (has_client || has_routes(&service.spec) || !service.spec.http.is_empty())
        {
            service.spec.labels.extend(list_exposed(expose).map(|ports| (EXPOSE_LABEL.to_string(), ports)));
        }
    }
}

pub(crate) fn has_socket(spec: &ServiceSpec) -> bool {
    spec.workload.mounts().iter().any(is_engine_socket)
        || spec.workload.options().contains(&ContainerOption::EngineSocket)
}

fn read_view(value: &Value<'_>, spec: &ServiceSpec, log: &mut Log<'_>) -> DockerView {
    let view = match value.text(log, VIEWS) {
        Some("cluster") => DockerView::Cluster,
        Some("networks") => DockerView::Networks,
        Some("host") => DockerView::Host,
        Some(other) => {
            value.error(log, format!("{} is not a view of the Docker socket", quoted(other)), VIEWS);
            return DockerView::Host;
        }
        None => return DockerView::Host,
    };
    if !has_socket(spec) {
        let remedy = "add '- /var/run/docker.sock:/var/run/docker.sock' to 'volumes', or remove the key";
        value.error(log, "the service does not mount the Docker socket", remedy);
    }
    view
}

/// The default view of a service that mounts the socket, or the warning and its remedy if that is its host's.
fn choose_view(
    name: &ServiceName,
    spec: &ServiceSpec,
    services: &Services,
) -> Result<DockerView, (&'static str, &'static str)> {
    match Program::of(&spec.workload) {
        Some(Program::ReverseProxy) if signals_containers(spec) => Err((
            "docker-gen signals another container, so it gets its host's Docker socket and sees only that host",
            "use the image nginxproxy/nginx-proxy, which includes docker-gen and sees all hosts",
        )),
        // It reaches the containers of all stacks on its host, but is in the networks of none but its own.
        Some(Program::ReverseProxy) if spec.workload.is_on_host_network() => Err((
            "a reverse proxy on the host's network gets its host's Docker socket, and sees only that host",
            "use 'ports' in place of 'network_mode' to see all hosts, or set x-dunlin.docker to host to keep this",
        )),
        Some(Program::ReverseProxy) => Ok(DockerView::Networks),
        Some(Program::SocketProxy) if serves_only_reverse_proxies(name, spec, services) => Ok(DockerView::Networks),
        Some(Program::SocketProxy) => Err((
            "the socket proxy gets its host's Docker socket, so its clients see only that host",
            "set x-dunlin.docker to networks if it serves a reverse proxy, or to cluster, or to host to keep this",
        )),
        Some(Program::Watchtower) => Err((
            "Watchtower replaces containers, and the agent puts its own back",
            "remove the service; a deploy looks up each tag again and updates the services that changed",
        )),
        None => Err(("the service gets its host's Docker socket, and sees only that host's containers", CHOOSE)),
    }
}

/// True if a service of an unknown image must be the proxy that the labels of the file's other services are for.
///
/// No other service can be that proxy: none mounts the socket, and no other stack shares a network with the sites.
fn seems_reverse_proxy(name: &ServiceName, spec: &ServiceSpec, services: &Services) -> bool {
    let others = || services.iter().filter(|(other, _)| *other != name).map(|(_, (service, _))| &service.spec);
    let is_shared =
        |site: &ServiceSpec| site.networks.attachments.iter().any(|it| matches!(it.network, NetworkRef::Named(_)));
    only_reads_socket(spec)
        && !has_routes(spec)
        && others().any(has_routes)
        && !others().any(|other| has_socket(other) || Program::of(&other.workload).is_some())
        && !others().any(|other| has_routes(other) && is_shared(other))
}

/// True if a service of an unknown image mounts the socket read-only, and nothing suggests that it needs its host's.
fn only_reads_socket(spec: &ServiceSpec) -> bool {
    let Some(image) = spec.workload.image() else { return false };
    let mounts = spec.workload.mounts();
    // A monitor such as cAdvisor matches the engine's containers with what it finds in these folders.
    let watches_host = mounts.iter().any(|mount| match &mount.source {
        MountSource::Host(host) => ["", "/proc", "/sys", "/var/lib/docker"].contains(&host.path.trim_end_matches('/')),
        MountSource::Volume(_) | MountSource::Memory { .. } => false,
    });
    mounts.iter().any(|mount| is_engine_socket(mount) && mount.read_only)
        && Program::of(&spec.workload).is_none()
        && !WRITERS.iter().chain(&MONITORS).any(|part| image.image.contains(part))
        && !spec.workload.is_on_host_network()
        && !watches_host
}

/// The words of a container's entry point and command.
fn arguments(spec: &ServiceSpec) -> impl Iterator<Item = &String> {
    spec.workload.image().into_iter().flat_map(|image| [&image.entrypoint, &image.command]).flatten().flatten()
}

/// True for a docker-gen that reloads nginx through the socket, which takes a write.
fn signals_containers(spec: &ServiceSpec) -> bool {
    let flags = ["-notify-sighup", "-notify-container", "-notify-filter"];
    arguments(spec).any(|word| flags.iter().any(|flag| word.contains(flag)))
}

/// True for a Traefik whose flags or variables turn on the swarm provider of version 3, or the mode of earlier ones.
fn uses_swarm_mode(spec: &ServiceSpec) -> bool {
    let variables = spec.environment.iter().map(|(name, value)| format!("{}={value}", name.replace('_', ".")));
    let mut settings = arguments(spec).cloned().chain(variables).map(|setting| setting.to_ascii_lowercase());
    let is_swarm = |setting: String| {
        (setting.contains("providers.swarm") || setting.contains("docker.swarmmode")) && !setting.ends_with("=false")
    };
    Program::of(&spec.workload) == Some(Program::ReverseProxy) && settings.any(is_swarm)
}

/// True if a socket proxy allows no writes, the file has a reverse proxy that needs it, and no other service names it.
fn serves_only_reverse_proxies(name: &ServiceName, spec: &ServiceSpec, services: &Services) -> bool {
    let is_write = |(name, value): (&String, &String)| {
        (name == "POST" || name.starts_with("ALLOW_") || name == "SP_ALLOW_POST") && !matches!(&**value, "" | "0")
    };
    let allows_writes = spec.environment.iter().any(is_write) || arguments(spec).any(|word| word.contains("allowPOST"));
    let hosts = [Some(name.as_str()), spec.networks.container_name.as_deref()];
    let names_it = |text: &String| hosts.iter().flatten().any(|host| text.contains(&format!("{host}:2375")));
    let mut has_reverse_proxy = false;
    for other in services.values().map(|(service, _)| &service.spec) {
        if Program::of(&other.workload) == Some(Program::ReverseProxy) && !signals_containers(other) {
            has_reverse_proxy |= !has_socket(other);
        } else if arguments(other).chain(other.environment.values()).any(names_it) {
            return false;
        }
    }
    has_reverse_proxy && !allows_writes
}

/// The ports of `expose`, as in `80/tcp,53/udp`. A range counts with its first port, which is the one that proxies use.
fn list_exposed(expose: &Node) -> Option<String> {
    let Kind::List(items) = &expose.kind else { return None };
    let port = |item: &Node| {
        let (numbers, protocol) = item.text().split_once('/').unwrap_or_else(|| (item.text(), "tcp"));
        let number: u16 = numbers.split('-').next()?.parse().ok()?;
        matches!(protocol, "tcp" | "udp").then(|| format!("{number}/{protocol}"))
    };
    Some(items.iter().filter_map(port).collect::<Vec<_>>().join(",")).filter(|ports| !ports.is_empty())
}
