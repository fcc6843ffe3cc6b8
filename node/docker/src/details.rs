//! The facts about a container that only its engine knows.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use jiff::Timestamp;
use serde::{Deserialize, Serialize};
use serde_json::Value;

/// The prefixes and names of the variables that nginx-proxy and its companion read from other containers.
const PUBLIC_PREFIXES: [&str; 2] = ["VIRTUAL_", "LETSENCRYPT_"];
const PUBLIC_NAMES: [&str; 13] = [
    "ACME_HOST",
    "ACME_HTTP_CHALLENGE_LOCATION",
    "CERT_NAME",
    "ENABLE_HTTP_ON_MISSING_CERT",
    "EXTERNAL_HTTPS_PORT",
    "EXTERNAL_HTTP_PORT",
    "HSTS",
    "HTTPS_METHOD",
    "HTTPS_PORT",
    "HTTP_PORT",
    "NETWORK_ACCESS",
    "SERVER_TOKENS",
    "SSL_POLICY",
];
/// A variable with a public prefix stays hidden if its name has one of these, as `VIRTUAL_HOST_PASSWORD` does.
const SECRET_WORDS: [&str; 4] = ["KEY", "PASS", "SECRET", "TOKEN"];

/// True if clients may see a variable of this name.
pub(crate) fn is_public(name: &str) -> bool {
    let has_prefix = PUBLIC_PREFIXES.iter().any(|prefix| name.starts_with(prefix));
    PUBLIC_NAMES.contains(&name) || (has_prefix && !SECRET_WORDS.iter().any(|word| name.contains(word)))
}

/// The part of an inspection that leaves a container's host. Nodes exchange and save it as JSON.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub struct Details {
    pub(crate) id: String,
    pub(crate) image_id: String,
    pub(crate) image_labels: BTreeMap<String, String>,
    /// As in `80/tcp`.
    pub(crate) exposed: BTreeSet<String>,
    /// The public variables, as `NAME=value`.
    pub(crate) environment: Vec<String>,
    /// The first word of its command line.
    pub(crate) program: String,
    pub(crate) hostname: String,
    /// Clients need this to read its logs.
    pub(crate) has_tty: bool,
    pub(crate) started_ms: u64,
    /// Its address on its own host.
    pub(crate) address: Option<IpAddr>,
}

impl Details {
    /// Reads an engine's inspections of a container and of its image.
    #[must_use]
    pub fn from_engine(container: &Value, image: &Value) -> Option<Self> {
        let text = |value: &Value| value.as_str().unwrap_or_default().to_string();
        let config = &container["Config"];
        let variables = config["Env"].as_array().into_iter().flatten().filter_map(Value::as_str);
        let public = variables.filter(|pair| pair.split_once('=').is_some_and(|(name, _)| is_public(name)));
        let started = text(&container["State"]["StartedAt"]).parse().map_or(0, Timestamp::as_millisecond);
        let mut networks = entries(&container["NetworkSettings"]["Networks"]);
        Some(Self {
            id: container["Id"].as_str()?.to_string(),
            image_id: text(&container["Image"]),
            image_labels: entries(&image["Config"]["Labels"]).map(|(key, value)| (key.clone(), text(value))).collect(),
            exposed: entries(&config["ExposedPorts"]).map(|(port, _)| port.clone()).collect(),
            environment: public.map(ToString::to_string).collect(),
            program: text(&container["Path"]),
            hostname: text(&config["Hostname"]),
            has_tty: config["Tty"] == true,
            started_ms: u64::try_from(started).unwrap_or(0),
            address: networks.find_map(|(_, network)| network["IPAddress"].as_str()?.parse().ok()),
        })
    }
}

fn entries(object: &Value) -> impl Iterator<Item = (&String, &Value)> {
    object.as_object().into_iter().flatten()
}
