//! Pings an engine, and agrees on the version of its API. An upgrade may change that between any two pings.
//!
//! The headers of `/_ping` name the API's version and tell Podman from Docker. `/version` does too, but Podman asks the
//! package manager for that answer, which takes seconds on a busy host.

use std::fs;
use std::sync::atomic::Ordering;

use bollard::errors::Error;
use bollard::{API_DEFAULT_VERSION, ClientVersion, Docker};
use hyper::Method;
use tokio::net::UnixStream;

use super::Engine;
use crate::container::calls::CALL_TIMEOUT;

/// The engine's address from `DOCKER_HOST`, or the default.
pub(crate) fn host_from_environment() -> String {
    let host = std::env::var("DOCKER_HOST").ok().filter(|host| !host.is_empty());
    host.unwrap_or_else(|| "unix:///var/run/docker.sock".to_owned())
}

impl Engine {
    /// Returns a client for the newest version of the API that both sides know. That is `known` if it still fits.
    pub(super) async fn connect(&self, known: Option<&Docker>) -> Result<Docker, Error> {
        let (head, _) = self.exchange(Method::GET, "/_ping", String::new()).await?;
        let offered = head.headers.get("api-version").and_then(|value| parse_version(value.to_str().ok()?));
        let common = offered.map(|offered| if offered < *API_DEFAULT_VERSION { offered } else { *API_DEFAULT_VERSION });
        if let Some(known) = known {
            if !head.status.is_success() {
                let message = "it does not accept a ping".to_owned();
                return Err(Error::DockerResponseServerError { status_code: head.status.as_u16(), message });
            }
            let Some(common) = common.filter(|common| *common != known.client_version()) else {
                return Ok(known.clone());
            };
            tracing::info!(api = %common, "the container engine has another version now");
        }

        self.is_podman.store(head.headers.contains_key("libpod-api-version"), Ordering::Relaxed);
        if self.is_podman() && self.shares_network_namespace().await {
            self.resolvers.expect_bridge();
        }
        let client = |version| Docker::connect_with_unix(&self.host, CALL_TIMEOUT.as_secs(), &version);
        match common.filter(|_| head.status.is_success()) {
            Some(common) => client(common),
            // A proxy in front of the engine may drop the header.
            None => client(*API_DEFAULT_VERSION)?.negotiate_version().await,
        }
    }

    /// True if the process behind the socket is root's and has the agent's network. A rootless engine does not count.
    async fn shares_network_namespace(&self) -> bool {
        let Ok(stream) = UnixStream::connect(self.host.trim_start_matches("unix://")).await else { return false };
        let Some(pid) = stream.peer_cred().ok().filter(|peer| peer.uid() == 0).and_then(|peer| peer.pid()) else {
            return false;
        };
        let namespace = |process: &str| fs::read_link(format!("/proc/{process}/ns/net")).ok();
        namespace(&pid.to_string()).is_some_and(|theirs| Some(theirs) == namespace("self"))
    }

    /// True if the engine that answered last is Podman.
    pub(crate) fn is_podman(&self) -> bool {
        self.is_podman.load(Ordering::Relaxed)
    }
}

fn parse_version(text: &str) -> Option<ClientVersion> {
    let (major, minor) = text.split_once('.')?;
    Some(ClientVersion { major_version: major.parse().ok()?, minor_version: minor.parse().ok()? })
}
