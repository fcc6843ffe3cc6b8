//! `network_mode`, `pid`, `ipc` and `volumes_from`: what a container shares with its host or with another container,
//! its *peer*.
//!
//! Each service is read by itself first. [`link_peers`] then looks at the whole file and links services to their peers.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::{
    Affinity, ContainerOption, Mode, Mount, MountSource, Peer, RestartCondition, Service, ServiceName, SharedPart,
    VolumesFrom, Workload,
};

use crate::diagnostic::Log;
use crate::parse::Services;
use crate::schema::{Fields, nearest_name};
use crate::tree::Kind;
use crate::value::{Value, quoted};

const PEER: &str = "service:NAME or container:NAME";
const SOURCE: &str = "write SERVICE[:ro] or container:NAME[:ro]";
/// Keys that the engine refuses for a container in a peer's network namespace.
const OF_NETWORK_OWNER: [&str; 5] = ["ports", "hostname", "dns", "extra_hosts", "mac_address"];

/// `network_mode`. None for the default network.
pub(super) fn network_mode(value: &Value<'_>, log: &mut Log<'_>) -> Option<ContainerOption> {
    match value.text(log, &format!("write host, none, {PEER}"))? {
        "bridge" | "default" => None,
        "host" => Some(ContainerOption::HostNetwork),
        "none" | "disabled" => Some(ContainerOption::NoNetwork),
        text if is_peer(text) => peer(text, value, log).map(ContainerOption::NetworkOf),
        // Any other value names a network, which `networks` reads.
        _ => None,
    }
}

/// `pid`. None for a namespace of the container's own.
pub(super) fn pid(value: &Value<'_>, log: &mut Log<'_>) -> Option<ContainerOption> {
    let remedy = format!("write host, {PEER}");
    match value.text(log, &remedy)? {
        "host" => Some(ContainerOption::HostPid),
        "private" => None,
        text if is_peer(text) => peer(text, value, log).map(ContainerOption::PidOf),
        text => {
            value.error(log, format!("{} is not a PID mode", quoted(text)), remedy);
            None
        }
    }
}

/// `ipc`.
pub(super) fn ipc(value: &Value<'_>, log: &mut Log<'_>) -> Option<ContainerOption> {
    let remedy = format!("write host, shareable, private, none, {PEER}");
    match value.text(log, &remedy)? {
        "host" => Some(ContainerOption::HostIpc),
        mode @ ("shareable" | "private" | "none") => Some(ContainerOption::IpcMode(mode.to_string())),
        text if is_peer(text) => peer(text, value, log).map(ContainerOption::IpcOf),
        text => {
            value.error(log, format!("{} is not an IPC mode", quoted(text)), remedy);
            None
        }
    }
}

/// `volumes_from`. None for an empty list.
pub(super) fn volumes_from(value: &Value<'_>, log: &mut Log<'_>) -> Option<Vec<VolumesFrom>> {
    let items = value.list(log, SOURCE)?;
    let source = |item: &Value<'_>| {
        let text = item.text(log, SOURCE)?;
        let (kind, rest) = text.split_once(':').filter(|_| is_peer(text)).unwrap_or(("service", text));
        let (name, mode) = rest.split_once(':').unwrap_or((rest, "rw"));
        if !mode.split(',').all(|word| matches!(word, "ro" | "rw" | "z" | "Z")) {
            item.error(log, format!("{} is not an access mode", quoted(mode)), SOURCE);
        }
        let peer = peer(&format!("{kind}:{name}"), item, log)?;
        Some(VolumesFrom { peer, read_only: mode.split(',').any(|word| word == "ro") })
    };
    let found: Vec<VolumesFrom> = items.iter().filter_map(source).collect();
    (!found.is_empty()).then_some(found)
}

fn is_peer(text: &str) -> bool {
    text.starts_with("service:") || text.starts_with("container:")
}

fn peer(text: &str, at: &Value<'_>, log: &mut Log<'_>) -> Option<Peer> {
    let found = match text.split_once(':') {
        Some(("service", name)) => ServiceName::new(name).ok().map(Peer::Service),
        Some((_, name)) if !name.is_empty() => Some(Peer::Container(name.to_string())),
        Some(_) | None => None,
    };
    if found.is_none() {
        at.error(log, format!("{} names no service or container", quoted(text)), format!("write {PEER}"));
    }
    found
}

/// Checks a service's network keys against its `network_mode`.
pub(super) fn check_network_keys(fields: &Fields<'_>, options: &[ContainerOption], log: &mut Log<'_>) {
    let stated = |key: &str| fields.get(key).filter(|value| !is_empty(value));
    if options.iter().any(|option| matches!(option, ContainerOption::NetworkOf(_))) {
        let remedy = "move it to the service that owns the network";
        for (key, at) in OF_NETWORK_OWNER.into_iter().filter_map(|key| Some((key, stated(key)?))) {
            at.error(log, format!("'{key}' cannot be set in the network of another container"), remedy);
        }
        for (key, at) in ["dns_search", "dns_opt"].into_iter().filter_map(|key| Some((key, stated(key)?))) {
            at.warn_once(log, format!("'{key}' has no effect in the network of another container"), remedy);
        }
    }
    if let Some(at) = stated("ports").filter(|_| options.contains(&ContainerOption::NoNetwork)) {
        at.warn_once(log, "with 'network_mode: none' no port is published", "remove 'ports'");
    }
}

fn is_empty(value: &Value<'_>) -> bool {
    match &value.node.kind {
        Kind::Scalar(scalar) => scalar.text.is_empty(),
        Kind::List(items) => items.is_empty(),
        Kind::Map(entries) => entries.is_empty(),
    }
}

/// Ties every service to its peers, once all services are read.
pub(crate) fn link_peers(written: &Value<'_>, services: &mut Services, log: &mut Log<'_>) {
    let mut by_container_name = BTreeMap::new();
    for entry in written.node.entries() {
        let name = entry.value.get("container_name").zip(ServiceName::new(&entry.key).ok());
        by_container_name.extend(name.map(|(container, service)| (container.text(), service)));
    }
    for entry in written.node.entries() {
        let Some((service, _)) = ServiceName::new(&entry.key).ok().and_then(|name| services.get_mut(&name)) else {
            continue;
        };
        for (key, peer) in peers_mut(service) {
            let Some(node) = entry.value.get(key) else { continue };
            let at = Value::new(format!("services.{}.{key}", entry.key), node);
            resolve(peer, &by_container_name, &at, log);
            if let Peer::Service(name) = peer {
                check_peer(name, &entry.key, written, &at, log);
            }
        }
    }
    if !log.is_clean() {
        return;
    }
    let users = services.iter().filter(|(_, (service, _))| service.spec.workload.peers().next().is_some());
    let users: Vec<ServiceName> = users.map(|(name, _)| name.clone()).collect();
    for user in &users {
        copy_mounts_of_jobs(user, services, written, log);
    }
    for user in &users {
        place_together(user, services);
    }
}

/// The peers of a service, each with the key that names it.
fn peers_mut(service: &mut Service) -> Vec<(&'static str, &mut Peer)> {
    let mut found = Vec::new();
    for option in options_mut(service).into_iter().flatten() {
        match option {
            ContainerOption::NetworkOf(peer) => found.push(("network_mode", peer)),
            ContainerOption::PidOf(peer) => found.push(("pid", peer)),
            ContainerOption::IpcOf(peer) => found.push(("ipc", peer)),
            ContainerOption::VolumesFrom(sources) => {
                found.extend(sources.iter_mut().map(|source| ("volumes_from", &mut source.peer)));
            }
            _ => {}
        }
    }
    found
}

const fn options_mut(service: &mut Service) -> Option<&mut Vec<ContainerOption>> {
    match &mut service.spec.workload {
        Workload::Docker(image) => Some(&mut image.options),
        Workload::Exec(_) => None,
    }
}

/// Replaces `container:NAME` by the service with that `container_name`, wherever it runs.
fn resolve(peer: &mut Peer, services: &BTreeMap<&str, ServiceName>, at: &Value<'_>, log: &mut Log<'_>) {
    let Peer::Container(name) = peer else { return };
    match services.get(name.as_str()) {
        Some(service) => *peer = Peer::Service(service.clone()),
        None => {
            let what = format!("the container {} is not in this file, and must exist on the node", quoted(name));
            at.warn_once(log, what, "name that node in a constraint");
        }
    }
}

fn check_peer(peer: &ServiceName, user: &str, written: &Value<'_>, at: &Value<'_>, log: &mut Log<'_>) {
    let services = written.node.entries();
    match services.iter().find(|entry| entry.key == peer.as_str()) {
        Some(entry) if entry.key == user => at.error(log, "the service refers to itself", "name another service"),
        Some(entry) if entry.value.get("image").or_else(|| entry.value.get("build")).is_none() => {
            at.error(log, format!("'{peer}' is a host process, not a container"), "give it an 'image'");
        }
        Some(_) => {}
        None => {
            let meant = nearest_name(peer.as_str(), services.iter().map(|entry| entry.key.as_str()));
            let remedy = meant.map_or_else(
                || "name a service of this file, and activate its profile if it has one".to_string(),
                |name| format!("did you mean '{name}'?"),
            );
            at.error(log, format!("there is no service {}", quoted(peer.as_str())), remedy);
        }
    }
}

/// Copies the mounts of each `volumes_from` source that is a job, because a job leaves no container to share.
fn copy_mounts_of_jobs(user: &ServiceName, services: &mut Services, written: &Value<'_>, log: &mut Log<'_>) {
    let Some(mut service) = services.get(user).map(|(service, _)| service.clone()) else { return };
    let ends = |other: &&Service| other.mode.job().is_some() || other.spec.restart.condition == RestartCondition::None;
    let job_of = |source: &VolumesFrom| match &source.peer {
        Peer::Service(name) => services.get(name).map(|(service, _)| service).filter(ends),
        Peer::Container(_) => None,
    };
    let mut mounts = service.spec.workload.mounts().to_vec();
    let mut data = Vec::new();
    let Some(options) = options_mut(&mut service) else { return };
    let mut has_copied = false;
    for option in options.iter_mut() {
        let ContainerOption::VolumesFrom(sources) = option else { continue };
        // As in the engine, a later source wins over an earlier one, and the service's own mounts win over all.
        for (source, job) in sources.iter().rev().filter_map(|source| Some((source, job_of(source)?))) {
            for mount in job.spec.workload.mounts() {
                let is_anonymous = matches!(&mount.source, MountSource::Volume(volume) if volume.name.is_none());
                if !is_anonymous && mounts.iter().all(|own| own.target != mount.target) {
                    mounts.push(Mount { read_only: mount.read_only || source.read_only, ..mount.clone() });
                }
            }
            data.extend(job.spec.constraints.iter().filter(|constraint| constraint.data().is_some()).cloned());
            has_copied = true;
        }
        sources.retain(|source| job_of(source).is_none());
    }
    let Some(node) = written.node.get(user.as_str()).and_then(|node| node.get("volumes_from")).filter(|_| has_copied)
    else {
        return;
    };
    let what = "a service that is not restarted shares only its named volumes and host paths";
    log.warn_once(node.mark, &format!("services.{user}.volumes_from"), what, "give each shared volume a name");
    options.retain(|option| {
        !matches!(option, ContainerOption::Mounts(_)) && *option != ContainerOption::VolumesFrom(Vec::new())
    });
    options.extend((!mounts.is_empty()).then_some(ContainerOption::Mounts(mounts)));
    for constraint in data {
        push_new(&mut service.spec.constraints, constraint);
    }
    services.entry(user.clone()).and_modify(|(own, _)| *own = service);
}

/// Gives a service a required affinity to each peer. A single-replica peer also gets the service's constraints.
fn place_together(user: &ServiceName, services: &mut Services) {
    let Some((service, _)) = services.get_mut(user) else { return };
    let peers: Vec<(ServiceName, SharedPart)> =
        service.spec.workload.peers().map(|(name, shared)| (name.clone(), shared)).collect();
    for (peer, _) in &peers {
        let affinity = Affinity { stack: None, service: peer.clone(), label: None, anti: false, weight: None };
        push_new(&mut service.spec.placing.affinities, affinity);
    }
    // Data constraints are not copied: placement already keeps a peer with the data of the services that use it.
    let constraints: Vec<_> = service.spec.constraints.iter().filter(|rule| rule.data().is_none()).cloned().collect();
    for (name, shared) in peers {
        let Some((peer, _)) = services.get_mut(&name) else { continue };
        if peer.mode == Mode::Replicated(1) {
            for constraint in &constraints {
                push_new(&mut peer.spec.constraints, constraint.clone());
            }
        }
        if let Some(options) = options_mut(peer).filter(|_| shared == SharedPart::Volumes) {
            push_new(options, ContainerOption::SharesVolumes);
        }
    }
}

fn push_new<T: PartialEq>(list: &mut Vec<T>, item: T) {
    if !list.contains(&item) {
        list.push(item);
    }
}
