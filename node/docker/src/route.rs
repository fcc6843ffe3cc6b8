//! The requests that the socket answers, and the reasons for which it refuses others.

use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};

/// The version of Docker's API that the socket states. Docker 29's client accepts none before it. Requests may name
/// any version.
pub const API_VERSION: &str = "1.44";

/// The answer to `GET /version`.
#[must_use]
pub fn version() -> Value {
    json!({
        "Platform": {"Name": "dunlin cluster"},
        "Version": env!("CARGO_PKG_VERSION"),
        "ApiVersion": API_VERSION,
        "MinAPIVersion": "1.24",
        "Os": "linux",
    })
}

/// An output of a container, which its own engine provides.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Output {
    /// `docker logs`.
    Logs,
    /// `docker stats`.
    Stats,
    /// `docker top`.
    Top,
}

impl Output {
    /// The last part of the engine's path, with the allowed parameters of the client's `query`.
    #[must_use]
    pub fn to_target(self, query: &str) -> String {
        let (path, names): (&str, &[&str]) = match self {
            Self::Logs => ("logs", &["follow", "since", "stderr", "stdout", "tail", "timestamps", "until"]),
            Self::Stats => ("stats", &["one-shot", "stream"]),
            // The engine passes these to `ps` on its host. A client's own could show arguments and variables.
            Self::Top => return "top?ps_args=-eo+pid,user,time,comm".into(),
        };
        let pairs = query.split('&').filter(|pair| pair.split_once('=').is_some_and(|(name, _)| names.contains(&name)));
        alloc::format!("{path}?{}", pairs.collect::<Vec<_>>().join("&"))
    }
}

/// A request that the socket answers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Route<'a> {
    /// `/_ping`.
    Ping,
    /// `/version`.
    Version,
    /// `/info`.
    Info,
    /// `/containers/json`.
    Containers,
    /// `/containers/ID/json`.
    Container(&'a str),
    /// `/containers/ID/logs`, `stats` or `top`.
    Output(&'a str, Output),
    /// `/events`.
    Events,
    /// `/networks`.
    Networks,
    /// `/networks/ID`.
    Network(&'a str),
}

impl<'a> Route<'a> {
    /// Reads the method and the path of a request. The path may begin with a version.
    ///
    /// # Errors
    /// The request writes, or the socket does not serve its path.
    pub fn parse(method: &str, path: &'a str) -> Result<Self, Refusal> {
        if !matches!(method, "GET" | "HEAD") {
            return Err(Refusal::ReadOnly);
        }
        let is_version =
            |part: &&str| part.strip_prefix('v').is_some_and(|it| it.starts_with(|c: char| c.is_ascii_digit()));
        let parts: Vec<&str> = path.split('/').filter(|part| !part.is_empty()).skip_while(is_version).collect();
        match parts[..] {
            ["_ping"] => Ok(Self::Ping),
            ["version"] => Ok(Self::Version),
            ["info"] => Ok(Self::Info),
            ["events"] => Ok(Self::Events),
            ["containers", "json"] => Ok(Self::Containers),
            ["containers", id, "json"] => Ok(Self::Container(id)),
            ["containers", id, "logs"] => Ok(Self::Output(id, Output::Logs)),
            ["containers", id, "stats"] => Ok(Self::Output(id, Output::Stats)),
            ["containers", id, "top"] => Ok(Self::Output(id, Output::Top)),
            ["networks"] => Ok(Self::Networks),
            ["networks", id] => Ok(Self::Network(id)),
            ["services" | "tasks" | "nodes" | "swarm", ..] => Err(Refusal::NoSwarm),
            _ => Err(Refusal::NoSuchPath(path.into())),
        }
    }
}

/// Why a request gets an error.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Refusal {
    /// The request would change something.
    ReadOnly,
    /// The client sees only its networks, and asks for an [`Output`].
    NeedsClusterView,
    /// The request is for a swarm's manager.
    NoSwarm,
    /// The socket does not serve this path.
    NoSuchPath(String),
    /// The client sees no container of this name or id.
    NoSuchContainer(String),
    /// The client sees no network of this name or id.
    NoSuchNetwork(String),
    /// The parameter `filters` is not the JSON of filters.
    BadFilters,
    /// The socket does not know this filter.
    UnknownFilter(String),
    /// The parameter `until` is no time.
    BadTime,
    /// The agent has just started.
    NotReady,
    /// The host of a container does not provide its output.
    HostFailed {
        /// The host's name.
        host: String,
        /// The error of the request to it.
        error: String,
    },
}

impl Refusal {
    /// The HTTP status.
    #[must_use]
    pub const fn status(&self) -> u16 {
        match self {
            Self::BadFilters | Self::UnknownFilter(_) | Self::BadTime => 400,
            Self::ReadOnly | Self::NeedsClusterView => 403,
            Self::NoSuchPath(_) | Self::NoSuchContainer(_) | Self::NoSuchNetwork(_) => 404,
            Self::HostFailed { .. } => 502,
            Self::NoSwarm | Self::NotReady => 503,
        }
    }
}

impl fmt::Display for Refusal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        const OWN: &str = "set x-dunlin.docker: host for the socket of the host";
        match self {
            Self::ReadOnly => write!(f, "this socket shows the dunlin cluster and is read-only; {OWN}"),
            Self::NeedsClusterView => f.write_str("logs, stats and top need x-dunlin.docker: cluster on this service"),
            Self::NoSwarm => f.write_str("a dunlin cluster is no swarm; turn swarm mode off, and list containers"),
            Self::NoSuchPath(path) => write!(f, "the socket of the dunlin cluster does not serve {path}; {OWN}"),
            Self::NoSuchContainer(name) => write!(f, "No such container: {name}"),
            Self::NoSuchNetwork(name) => write!(f, "network {name} not found"),
            Self::BadFilters => f.write_str("'filters' is not a JSON object of lists"),
            Self::UnknownFilter(name) => write!(f, "the socket of the dunlin cluster has no filter '{name}'"),
            Self::BadTime => f.write_str("'until' is not a number of seconds since 1970"),
            Self::NotReady => f.write_str("the dunlin agent has just started and does not know the cluster; try again"),
            Self::HostFailed { host, error } => write!(f, "cannot read the container's output from {host}: {error}"),
        }
    }
}

impl core::error::Error for Refusal {}
