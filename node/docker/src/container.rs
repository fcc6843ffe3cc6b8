//! One container as a client sees it, and its two documents.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64_with;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, NetworkName, PublishedPort, Reach, Slot};
use dunlin_gossip::time::Wall;
use jiff::Timestamp;
use serde_json::{Map, Value, json};

use crate::details::Details;
use crate::listing::{Address, Health, Run};

/// A running container.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Container {
    pub(crate) run: Arc<Run>,
    pub(crate) details: Arc<Details>,
    /// Those of its networks that the client sees.
    pub(crate) networks: Vec<NetworkName>,
}

/// The id of a network, which is the same on every node.
pub(crate) fn network_id(name: &NetworkName) -> String {
    (0..4).map(|seed| format!("{:016x}", hash64_with(name.as_str().as_bytes(), seed))).collect()
}

impl Container {
    pub(crate) fn new(run: &Arc<Run>, details: Arc<Details>, scope: Option<&BTreeSet<NetworkName>>) -> Self {
        let own = run.service.networks.keys();
        let networks = match scope {
            // Proxies read an address only from a network that they are in.
            Some(scope) if run.service.is_host_site => scope.iter().cloned().collect(),
            Some(scope) => own.filter(|name| scope.contains(*name)).cloned().collect(),
            None => own.cloned().collect(),
        };
        Self { run: Arc::clone(run), details, networks }
    }

    /// Its name, without Docker's leading slash.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.run.name
    }

    /// The node that runs it, and its allocation there.
    #[must_use]
    pub fn location(&self) -> (NodeId, AllocId) {
        (self.run.node, self.run.alloc)
    }

    /// The name of its host.
    #[must_use]
    pub fn host(&self) -> &str {
        &self.run.host
    }

    /// The labels of its image, of its service, and of Docker Compose. Traefik names routers after the last.
    pub(crate) fn labels(&self) -> BTreeMap<String, String> {
        let Run { service, slot, .. } = &*self.run;
        let number = match slot {
            Slot::Number(number) | Slot::Run(_, number) => *number,
            Slot::Node(_) => 1,
        };
        let added = [
            ("com.docker.compose.project", service.key.stack.to_string()),
            ("com.docker.compose.service", service.key.service.to_string()),
            ("com.docker.compose.container-number", number.to_string()),
            ("com.docker.compose.oneoff", "False".to_string()),
            ("dunlin.host", self.run.host.clone()),
            ("dunlin.replica", format!("{}.{slot}", service.key)),
        ];
        let mut labels = self.details.image_labels.clone();
        labels.extend(service.labels.clone());
        labels.extend(added.map(|(key, value)| (key.to_string(), value)));
        labels
    }

    /// Its address as text, which is empty if the client cannot reach it.
    pub(crate) fn address(&self) -> String {
        let address = match self.run.address {
            Address::At(address) => Some(address),
            Address::Local => self.details.address,
            Address::Unreachable => None,
        };
        address.map(|address| address.to_string()).unwrap_or_default()
    }

    /// The row of `GET /containers/json`.
    pub(crate) fn summarize(&self, now: Wall) -> Value {
        let mut ports = Vec::new();
        for (port, published) in self.ports() {
            let Some((Ok(inner), kind)) = port.split_once('/').map(|(number, kind)| (number.parse::<u16>(), kind))
            else {
                continue;
            };
            if published.is_empty() {
                ports.push(json!({"PrivatePort": inner, "Type": kind}));
            }
            for port in published {
                ports.push(json!({"IP": host_ip(port), "PrivatePort": inner, "PublicPort": port.outer, "Type": kind}));
            }
        }
        let health = match self.run.health {
            Health::Starting => "health: starting",
            Health::Healthy | Health::Unhealthy => self.run.health.as_str(),
        };
        let age = describe_age(now.0.saturating_sub(self.details.started_ms) / 1_000);
        json!({
            "Id": self.details.id,
            "Names": [format!("/{}", self.run.name)],
            "Image": self.run.service.image,
            "ImageID": self.details.image_id,
            "Command": self.details.program,
            "Created": self.details.started_ms / 1_000,
            "Ports": ports,
            "Labels": self.labels(),
            "State": "running",
            "Status": format!("Up {age} on {} ({health})", self.run.host),
            "HostConfig": {"NetworkMode": self.network_mode()},
            "NetworkSettings": {"Networks": self.endpoints()},
            "Mounts": [],
        })
    }

    /// The answer to `GET /containers/ID/json`.
    #[must_use]
    pub fn inspect(&self) -> Value {
        let mut exposed = Map::new();
        let mut bindings = Map::new();
        for (port, published) in self.ports() {
            let binding = |port: &&PublishedPort| json!({"HostIp": host_ip(port), "HostPort": port.outer.to_string()});
            let bound = (!published.is_empty()).then(|| published.iter().map(binding).collect::<Vec<_>>());
            exposed.insert(port.clone(), json!({}));
            bindings.insert(port, json!(bound));
        }
        let started = i64::try_from(self.details.started_ms).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
        let started = started.unwrap_or_default().to_string();
        json!({
            "Id": self.details.id,
            "Name": format!("/{}", self.run.name),
            "Created": started,
            "Path": self.details.program,
            "Args": [],
            "Image": self.details.image_id,
            "RestartCount": self.run.restarts,
            "Platform": "linux",
            "State": {
                "Status": "running",
                "Running": true,
                "Paused": false,
                "Restarting": false,
                "ExitCode": 0,
                "StartedAt": started,
                "FinishedAt": "0001-01-01T00:00:00Z",
                "Health": {"Status": self.run.health.as_str(), "FailingStreak": 0, "Log": []},
            },
            "Config": {
                "Hostname": self.details.hostname,
                "Image": self.run.service.image,
                "Env": self.details.environment,
                "Labels": self.labels(),
                "ExposedPorts": exposed,
                "Tty": self.details.has_tty,
            },
            "HostConfig": {"NetworkMode": self.network_mode()},
            "NetworkSettings": {"Ports": bindings, "Networks": self.endpoints()},
            "Mounts": [],
        })
    }

    /// Its ports, as in `80/tcp`, each with the ports of the host that lead to it.
    fn ports(&self) -> BTreeMap<String, Vec<&PublishedPort>> {
        let exposed = self.details.exposed.union(&self.run.service.exposed);
        let mut ports: BTreeMap<_, _> = exposed.map(|port| (port.clone(), Vec::new())).collect();
        for port in &self.run.ports {
            ports.entry(format!("{}/{}", port.inner, port.protocol.as_str())).or_default().push(port);
        }
        ports
    }

    /// Never `host` or `container:ID`: a proxy would look for such a container on its own host.
    fn network_mode(&self) -> &str {
        self.networks.first().map_or("none", NetworkName::as_str)
    }

    fn endpoints(&self) -> Map<String, Value> {
        let endpoint = |name: &NetworkName| {
            let mut aliases = Vec::from([self.run.name.clone(), self.run.service.key.service.to_string()]);
            aliases.extend(self.run.service.networks.get(name).into_iter().flat_map(|it| it.aliases.clone()));
            json!({"NetworkID": network_id(name), "IPAddress": self.address(), "Aliases": aliases})
        };
        self.networks.iter().map(|name| (name.to_string(), endpoint(name))).collect()
    }
}

const fn host_ip(port: &PublishedPort) -> &'static str {
    match port.reach {
        Reach::Node => "127.0.0.1",
        Reach::Cluster => "0.0.0.0",
    }
}

/// An age in the words of `docker ps`.
fn describe_age(seconds: u64) -> String {
    let units = [(86_400, "days"), (3_600, "hours"), (60, "minutes")];
    let (length, unit) = units.into_iter().find(|(length, _)| seconds >= 2 * length).unwrap_or((1, "seconds"));
    format!("{} {unit}", seconds / length)
}
