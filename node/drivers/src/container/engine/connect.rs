//! Makes the first contact with an engine.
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
    /// Returns a client for the newest version of the API that both sides know.
    pub(super) async fn connect(&self) -> Result<Docker, Error> {
        let (head, _) = self.exchange(Method::GET, "/_ping", String::new()).await?;
        self.is_podman.store(head.headers.contains_key("libpod-api-version"), Ordering::Relaxed);
        if self.is_podman() && self.shares_network_namespace().await {
            self.resolvers.expect_bridge();
        }
        let client = |version| Docker::connect_with_unix(&self.host, CALL_TIMEOUT.as_secs(), version);
        let offered = head.headers.get("api-version").and_then(|value| parse_version(value.to_str().ok()?));
        match offered.filter(|_| head.status.is_success()) {
            Some(offered) if offered < *API_DEFAULT_VERSION => client(&offered),
            Some(_) => client(API_DEFAULT_VERSION),
            // A proxy in front of the engine may drop the header.
            None => client(API_DEFAULT_VERSION)?.negotiate_version().await,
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
