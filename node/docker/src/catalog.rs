//! Everything that one client sees, and the answers about it.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cmp::Reverse;
use core::num::NonZeroUsize;

use dunlin_core::docker::Client;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{NetworkName, Resources};
use dunlin_gossip::time::Wall;
use serde_json::{Map, Value, json};

use crate::container::{Container, network_id};
use crate::filters::{Filters, matches_name};
use crate::listing::Health;
use crate::route::Refusal;

/// The containers that one client sees.
#[derive(PartialEq, Eq, Debug)]
pub struct Catalog {
    client: Client,
    capacity: Resources,
    /// By id.
    pub(crate) containers: BTreeMap<String, Container>,
}

impl Catalog {
    pub(crate) fn new(client: Client, capacity: Resources, containers: impl Iterator<Item = Container>) -> Self {
        Self {
            client,
            capacity,
            containers: containers.map(|container| (container.details.id.clone(), container)).collect(),
        }
    }

    /// True if it has a container of the client on this node. nginx-proxy and Caddy look themselves up at their start.
    #[must_use]
    pub fn has_client(&self, node: NodeId) -> bool {
        self.containers.values().any(|it| it.run.node == node && it.run.service.key == self.client.service)
    }

    /// The answer to `GET /info`.
    #[must_use]
    pub fn describe(&self) -> Value {
        json!({
            "ID": "dunlin",
            "Name": "dunlin",
            "ServerVersion": env!("CARGO_PKG_VERSION"),
            "OperatingSystem": "dunlin cluster",
            "OSType": "linux",
            "NCPU": self.capacity.cpu_milli.div_ceil(1_000),
            "MemTotal": self.capacity.memory_bytes,
            "Containers": self.containers.len(),
            "ContainersRunning": self.containers.len(),
            "Swarm": {"LocalNodeState": "inactive"},
        })
    }

    /// The answer to `GET /containers/json`, in the order of names. With a `limit`, only that many of the newest.
    ///
    /// # Errors
    /// The filters are malformed or unknown.
    pub fn list_containers(&self, filters: &str, limit: Option<NonZeroUsize>, now: Wall) -> Result<Value, Refusal> {
        let filters = Filters::parse(filters, &["ancestor", "health", "id", "label", "name", "network", "status"])?;
        let is_wanted = |container: &&Container| {
            let image = &container.run.service.image;
            filters.allows("id", |id| container.details.id.starts_with(id))
                && filters.allows("name", |pattern| matches_name(pattern, container.name()))
                && filters.allows("status", |status| status == "running")
                && filters.allows("health", |health| health == container.run.health.as_str())
                && filters.allows("ancestor", |name| is_image(name, image))
                && filters.allows("network", |wanted| container.networks.iter().any(|name| is_network(wanted, name)))
                && filters.allows_labels(&container.labels())
        };
        let mut wanted: Vec<&Container> = self.containers.values().filter(is_wanted).collect();
        wanted.sort_by_key(|container| container.name());
        if let Some(limit) = limit {
            wanted.sort_by_key(|container| Reverse(container.details.started_ms));
            wanted.truncate(limit.get());
        }
        Ok(wanted.into_iter().map(|container| container.summarize(now)).collect())
    }

    /// Finds a container by its id, its name, or the start of its id.
    ///
    /// # Errors
    /// The client sees no such container, or several ids start so.
    pub fn find(&self, wanted: &str) -> Result<&Container, Refusal> {
        if let Some(container) = self.containers.get(wanted) {
            return Ok(container);
        }
        // Two containers have one name while a replica is being replaced.
        let named = self.containers.values().filter(|container| container.name() == wanted);
        if let Some(container) = named.max_by_key(|it| (it.run.health == Health::Healthy, it.run.since)) {
            return Ok(container);
        }
        let mut by_id = self.containers.iter().filter(|(id, _)| id.starts_with(wanted));
        match (by_id.next(), by_id.next()) {
            (Some((_, container)), None) => Ok(container),
            _ => Err(Refusal::NoSuchContainer(wanted.to_string())),
        }
    }

    /// Finds a container whose logs, statistics or processes the client wants.
    ///
    /// # Errors
    /// The client may not read these, or sees no such container.
    pub fn find_for_output(&self, wanted: &str) -> Result<&Container, Refusal> {
        if self.client.sees_all { self.find(wanted) } else { Err(Refusal::NeedsClusterView) }
    }

    /// The answer to `GET /networks`.
    ///
    /// # Errors
    /// The filters are malformed or unknown.
    pub fn list_networks(&self, filters: &str) -> Result<Value, Refusal> {
        let filters = Filters::parse(filters, &["driver", "id", "label", "name", "scope"])?;
        let networks = self.networks().into_iter().filter(|(name, _)| {
            filters.allows("id", |id| network_id(name).starts_with(id))
                && filters.allows("name", |pattern| matches_name(pattern, name.as_str()))
                && filters.allows("driver", |driver| driver == "bridge")
                && filters.allows("scope", |scope| scope == "local")
                && filters.allows_labels(&BTreeMap::new())
        });
        Ok(networks.map(|(name, members)| describe_network(name, &members)).collect())
    }

    /// The answer to `GET /networks/ID`.
    ///
    /// # Errors
    /// The client sees no such network.
    pub fn inspect_network(&self, wanted: &str) -> Result<Value, Refusal> {
        let found = self.networks().into_iter().find(|(name, _)| is_network(wanted, name));
        let (name, members) = found.ok_or_else(|| Refusal::NoSuchNetwork(wanted.to_string()))?;
        Ok(describe_network(name, &members))
    }

    fn networks(&self) -> BTreeMap<&NetworkName, Vec<&Container>> {
        let mut networks: BTreeMap<_, Vec<_>> = BTreeMap::new();
        for container in self.containers.values() {
            for name in &container.networks {
                networks.entry(name).or_default().push(container);
            }
        }
        networks
    }
}

/// True if `wanted` is an image's reference, with or without its tag.
pub(crate) fn is_image(wanted: &str, image: &str) -> bool {
    image.strip_prefix(wanted).is_some_and(|rest| rest.is_empty() || rest.starts_with([':', '@']))
}

/// True if `wanted` is a network's name, or its id in the long or the short form.
fn is_network(wanted: &str, name: &NetworkName) -> bool {
    name.as_str() == wanted || (wanted.len() >= 12 && network_id(name).starts_with(wanted))
}

fn describe_network(name: &NetworkName, members: &[&Container]) -> Value {
    let is_internal = members.iter().filter_map(|it| it.run.service.networks.get(name)).any(|it| it.is_internal);
    let mut containers = Map::new();
    for member in members {
        let address = member.address();
        let address = if address.contains('.') { format!("{address}/32") } else { String::new() };
        containers.insert(member.details.id.clone(), json!({"Name": member.name(), "IPv4Address": address}));
    }
    json!({
        "Name": name.as_str(),
        "Id": network_id(name),
        "Driver": "bridge",
        "Scope": "local",
        "Internal": is_internal,
        "Ingress": false,
        "Containers": containers,
        "Labels": {},
    })
}
