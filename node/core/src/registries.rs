//! Logins at image registries: which registry an image belongs to, and which login is in force.
//!
//! Passwords are sealed before they get here. The agent holds the keys.

use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::RegistryLogin;
use dunlin_gossip::state::State;
use dunlin_gossip::wire::{Kind, RecordId, codec};

use crate::contract::RegistryRejection;
use crate::contract::limits::MAX_LOGIN_NAME;
use crate::images::Reference;
use crate::snapshot::Batch;

/// The registry of images whose name has no host.
pub const DOCKER_HUB: &str = "docker.io";
/// The user's name that marks a password as an identity token, as in Docker's credential helpers.
pub const TOKEN_USER: &str = "<token>";

/// Extracts a registry's host, which is the key of its login, from a host or a URL.
///
/// # Errors
/// The text names no host that an image's name could begin with.
pub fn parse_host(text: &str) -> Result<String, RegistryRejection> {
    let rest = text.split_once("://").map_or(text, |(_, rest)| rest);
    let host = rest.split('/').next().unwrap_or_default().to_ascii_lowercase();
    let is_plain = host.bytes().all(|b| b.is_ascii_alphanumeric() || b".-_:[]".contains(&b));
    match host.as_str() {
        _ if !is_plain || host.len() > MAX_LOGIN_NAME => Err(RegistryRejection::InvalidHost),
        "index.docker.io" | "registry-1.docker.io" => Ok(DOCKER_HUB.to_string()),
        _ if host.contains(['.', ':']) || host == "localhost" => Ok(host),
        _ => Err(RegistryRejection::InvalidHost),
    }
}

/// The registry from which an image is pulled; none if its host is malformed.
#[must_use]
pub fn host_of(image: &str) -> Option<String> {
    if Reference::parse(image).names_registry() { parse_host(image).ok() } else { Some(DOCKER_HUB.to_string()) }
}

/// The name by which engines and credential helpers know a registry.
#[must_use]
pub fn server_address(host: &str) -> &str {
    if host == DOCKER_HUB { "https://index.docker.io/v1/" } else { host }
}

/// The login in force at each registry, by host. Among concurrent writes the later login wins, so re-encrypting an old
/// login never replaces a newer one.
pub fn logins(state: &State) -> impl Iterator<Item = (String, RegistryLogin)> {
    state.of_kind(Kind::REGISTRY_LOGIN).filter_map(|(id, _)| {
        let written = state.siblings(id).iter().filter_map(|record| record.read_as::<RegistryLogin>());
        let login = written.max_by_key(|login| (login.since, login.authority))?;
        Some((String::from_utf8_lossy(&id.key).into_owned(), login))
    })
}

/// The write that sets a login, or removes it.
pub(crate) fn set_login(state: &State, host: &str, login: Option<&RegistryLogin>) -> Result<Batch, RegistryRejection> {
    let registry = parse_host(host)?;
    let id = RecordId::registry_login(&registry);
    if login.is_none() && state.value(&id).is_none() {
        return Err(RegistryRejection::NoSuchLogin { registry });
    }
    Ok(Vec::from([(id, login.map(codec::encode))]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_is_taken_from_a_name_or_a_url() {
        assert_eq!(parse_host("https://GHCR.io/alice").as_deref(), Ok("ghcr.io"));
        assert_eq!(parse_host("https://index.docker.io/v1/").as_deref(), Ok(DOCKER_HUB));
        assert_eq!(parse_host("localhost:5000").as_deref(), Ok("localhost:5000"));
        for text in ["", "alice", "alice:password@ghcr.io", "a .io"] {
            assert_eq!(parse_host(text), Err(RegistryRejection::InvalidHost), "{text}");
        }
    }

    #[test]
    fn image_belongs_to_the_host_in_its_name_or_to_docker_hub() {
        for (image, host) in [("nginx:1.29", DOCKER_HUB), ("alice/web", DOCKER_HUB), ("a.io:5000/web:1", "a.io:5000")] {
            assert_eq!(host_of(image).as_deref(), Some(host));
        }
    }
}
