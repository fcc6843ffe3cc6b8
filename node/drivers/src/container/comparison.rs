//! Compares a container of Docker Compose with the one that the driver would create for its service.
//!
//! The caller has the engine create a *sample* from the driver's request, and never starts that. So the engine itself
//! adds the image's settings and its own defaults, and each field of the two descriptions can be compared, also one
//! that this code does not know. The parts that a node provides at a start are compared with the service instead.

mod ports;
mod settings;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fmt;

use bollard::models::ContainerCreateBody;
use dunlin_core::template;
use dunlin_gossip::model::{ContainerOption, Image, Logging, Peer, Probe, RestartCondition, Service, StackName};
use serde_json::{Value, json};

use self::settings::{Settings, items, read_mounts, read_settings, text};
use super::dns::DnsSettings;
use super::engine::read_check;
use super::request::Definition;

/// A setting that a container has with another value than its service. Values can be secret, so only ports have them.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Difference {
    /// A setting, such as `command` or `variable PASSWORD`.
    Setting(String),
    /// The published ports that only one of the two has.
    Ports {
        /// Those of the container.
        running: Vec<String>,
        /// Those of the service.
        wanted: Vec<String>,
    },
}

impl fmt::Display for Difference {
    /// Continues a sentence that begins with the container's name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let join = |ports: &[String]| if ports.is_empty() { "no such port".to_owned() } else { ports.join(", ") };
        match self {
            Self::Setting(name) => write!(f, "differs from the file in {name}"),
            Self::Ports { running, wanted } => {
                write!(f, "publishes {}, and the file has {}", join(running), join(wanted))
            }
        }
    }
}

/// The container that the driver would create for a service.
#[derive(Debug)]
pub struct Wanted<'a> {
    service: &'a Service,
    request: ContainerCreateBody,
}

impl<'a> Wanted<'a> {
    /// Translates a service. `image` is that of its workload.
    #[must_use]
    pub fn new(stack: &StackName, service: &'a Service, image: &Image) -> Self {
        let spec = &service.spec;
        let definition = Definition {
            stack,
            image,
            environment: &spec.environment,
            check_overrides: spec.check_overrides.filter(|_| spec.health.is_none()),
            stop: &spec.stop,
            limits: spec.limits,
            pids_limit: spec.pids_limit,
        };
        let labels = Some(spec.labels.clone().into_iter().collect());
        let mut request = definition.complete(ContainerCreateBody { labels, ..ContainerCreateBody::default() }, "");
        DnsSettings::of(&image.options).pass_to_engine(request.host_config.get_or_insert_default());
        Self { service, request }
    }

    /// The request that creates the sample from an image. It has no mounts, so it touches no data.
    #[must_use]
    pub fn request_sample(&self, image_id: &str) -> Value {
        let mut request = self.request.clone();
        request.image = Some(image_id.to_owned());
        request.networking_config = None;
        // An image can have this label, and the sample must not count as a container of the project.
        request.labels.get_or_insert_default().insert("com.docker.compose.project".to_owned(), String::new());
        let host = request.host_config.get_or_insert_default();
        host.binds = None;
        host.mounts = None;
        json!(request)
    }

    /// Compares the engine's descriptions of the sample and of Compose's container. The sources of mounts are left to
    /// the caller. `is_peer` tells whether a container's id or name means a peer.
    #[must_use]
    pub fn compare(&self, sample: &Value, running: &Value, is_peer: &dyn Fn(&str, &Peer) -> bool) -> Vec<Difference> {
        let mut wanted = read_settings(sample);
        let mut found = read_settings(running);
        for key in self.list_exempt(&found, running) {
            wanted.remove(key);
            found.remove(key);
        }
        let mut names = list_unequal(&wanted, &found);
        names.extend(self.compare_mounts(running));
        names.extend(self.compare_sharing(sample, running, is_peer));

        let others = [
            ("healthcheck", self.has_same_check(sample, running)),
            ("logging", self.has_same_logging(sample, running)),
            ("mac_address", self.has_same_mac_address(running)),
            ("restart", self.has_same_restart_policy(running)),
            ("stop_grace_period", self.has_same_grace_period(running)),
            ("templates such as {{.Task.Slot}}, which only dunlin expands", !template::is_on(&self.service.spec)),
        ];
        names.extend(others.into_iter().filter(|(_, is_same)| !is_same).map(|(key, _)| key.to_owned()));
        names.into_iter().map(Difference::Setting).chain(ports::compare(&self.service.spec, running)).collect()
    }

    fn options(&self) -> &[ContainerOption] {
        self.service.spec.workload.options()
    }

    /// The settings in which an unchanged container can differ from the sample.
    fn list_exempt(&self, found: &Settings, running: &Value) -> Vec<&'static str> {
        let spec = &self.service.spec;
        let host = self.request.host_config.clone().unwrap_or_default();
        let network = text(&running["HostConfig"]["NetworkMode"]);
        let has_hosts_name = network == "host" || host.uts_mode.is_some();
        let mut exempt = Vec::new();

        // The engine copies these from the host or from the owner of the network.
        if network.starts_with("container:") || (has_hosts_name && self.request.hostname.is_none()) {
            exempt.push("hostname");
        }
        if network.starts_with("container:") {
            exempt.push("domainname");
        }
        // The engine's defaults for these may have changed since it created the container.
        if host.cgroupns_mode.is_none() {
            exempt.push("cgroup");
        }
        if host.runtime.is_none() && found.get("runtime").is_some_and(|name| name == "runc") {
            exempt.push("runtime");
        }
        // The node selects reserved GPUs at the start.
        if spec.placing.devices.iter().any(|request| request.milli > 0) {
            exempt.push("gpus");
        }
        // Compose passes the user's registry logins with the socket. The parser warns that dunlin does not.
        if self.options().contains(&ContainerOption::EngineSocket) {
            exempt.push("variable DOCKER_CONFIG");
        }
        exempt
    }

    /// Compares the options of the mounts that both have, and the mounts of memory.
    fn compare_mounts(&self, running: &Value) -> Vec<String> {
        let mut wanted = read_mounts(&json!(self.request.host_config));
        let mut found = read_mounts(&running["HostConfig"]);
        wanted.retain(|key, mount| mount["is_memory"] == true || found.contains_key(key));
        found.retain(|key, mount| mount["is_memory"] == true || wanted.contains_key(key));
        list_unequal(&wanted, &found)
    }

    /// Compares the namespaces and volumes that a container shares with its host or with peers.
    fn compare_sharing(&self, sample: &Value, running: &Value, is_peer: &dyn Fn(&str, &Peer) -> bool) -> Vec<String> {
        let mut namespaces =
            [("network_mode", "NetworkMode", None), ("pid", "PidMode", None), ("ipc", "IpcMode", None)];
        let mut lenders = &[][..];
        for option in self.options() {
            match option {
                ContainerOption::NetworkOf(peer) => namespaces[0].2 = Some(peer),
                ContainerOption::PidOf(peer) => namespaces[1].2 = Some(peer),
                ContainerOption::IpcOf(peer) => namespaces[2].2 = Some(peer),
                ContainerOption::VolumesFrom(sources) => lenders = sources,
                _ => {}
            }
        }

        let mut names = Vec::new();
        for (key, field, peer) in namespaces {
            let found = text(&running["HostConfig"][field]);
            let wanted = text(&sample["HostConfig"][field]);
            // Each other value gives the container a namespace of its own.
            let is_special = |mode: &str| matches!(mode, "host" | "none") || mode.starts_with("container:");
            let is_same = match peer {
                Some(peer) => found.strip_prefix("container:").is_some_and(|owner| is_peer(owner, peer)),
                None => found == wanted || !(is_special(found) || is_special(wanted)),
            };
            if !is_same {
                names.push(key.to_owned());
            }
        }

        let found = || items(&running["HostConfig"]["VolumesFrom"]).filter_map(|entry| text(entry).split(':').next());
        if !lenders.iter().all(|source| found().any(|lender| is_peer(lender, &source.peer))) {
            names.push("volumes_from".to_owned());
        }
        names
    }

    /// The node runs a check that has a `test`, so the sample has only the image's.
    fn has_same_check(&self, sample: &Value, running: &Value) -> bool {
        let read = |container: &Value| {
            read_check(serde_json::from_value(json!({"Healthcheck": container["Config"]["Healthcheck"]})).ok()?)
        };
        let found = read(running).map(|found| found.check);
        let of_image = read(sample);
        let spec = &self.service.spec;
        let Some(own) = spec.health.as_ref().filter(|check| matches!(check.probe, Probe::Command(_))) else {
            return found == of_image.map(|image| image.check);
        };

        let Some(found) = found else { return false };
        let Some(image) = of_image else { return found == *own };
        match spec.check_overrides {
            Some(stated) => found == image.merge_into(own, stated),
            // A job takes no times from its image, and does not record which ones its file omits.
            None if self.service.mode.job().is_some() => found.probe == own.probe,
            None => found == *own,
        }
    }

    /// The engine adds its `log-opts` of that time to a container, so only the options of the file count.
    fn has_same_logging(&self, sample: &Value, running: &Value) -> bool {
        let written = self.options().iter().find_map(|option| match option {
            ContainerOption::Logging(logging) => Some(logging.clone()),
            _ => None,
        });
        let Logging { driver, options } = written.unwrap_or_default();
        let found = &running["HostConfig"]["LogConfig"];
        let has_same_driver = match driver {
            Some(driver) => found["Type"] == driver,
            None => found["Type"] == "json-file" || found["Type"] == sample["HostConfig"]["LogConfig"]["Type"],
        };
        has_same_driver && options.iter().all(|(key, value)| found["Config"][key] == *value)
    }

    /// A container that is stopped may show no address.
    fn has_same_mac_address(&self, running: &Value) -> bool {
        let networks = running["NetworkSettings"]["Networks"].as_object().into_iter().flatten();
        let mut found: Vec<&str> = networks.map(|(_, network)| text(&network["MacAddress"])).collect();
        found.retain(|address| !address.is_empty());
        self.options().iter().all(|option| match option {
            ContainerOption::MacAddress(wanted) => {
                found.is_empty() || found.iter().any(|address| address.eq_ignore_ascii_case(wanted))
            }
            _ => true,
        })
    }

    /// A job has rules of its own.
    fn has_same_restart_policy(&self, running: &Value) -> bool {
        let spec = &self.service.spec;
        let wanted = if spec.restarts_only_server { RestartCondition::None } else { spec.restart.condition };
        let found = &running["HostConfig"]["RestartPolicy"];
        let has_same_limit =
            found["MaximumRetryCount"].as_u64().unwrap_or(0) == spec.restart.max_attempts.map_or(0, u64::from);
        match text(&found["Name"]) {
            _ if self.service.mode.job().is_some() => true,
            "always" | "unless-stopped" => wanted == RestartCondition::Any,
            "on-failure" => wanted == RestartCondition::OnFailure && has_same_limit,
            _ => wanted == RestartCondition::None,
        }
    }

    /// Compose rounds the period down to seconds, and the driver rounds it up.
    fn has_same_grace_period(&self, running: &Value) -> bool {
        const DEFAULT_SECONDS: u64 = 10;
        running["Config"]["StopTimeout"].as_u64().unwrap_or(DEFAULT_SECONDS) == self.service.spec.stop.grace.as_secs()
    }
}

/// The names of the settings that only one side has, or that have different values.
fn list_unequal(wanted: &Settings, found: &Settings) -> Vec<String> {
    let names: BTreeSet<&String> = wanted.keys().chain(found.keys()).collect();
    names.into_iter().filter(|name| wanted.get(*name) != found.get(*name)).cloned().collect()
}
