//! Passes the cluster's registry logins to the engine, with each pull and each digest lookup.

use std::fmt;
use std::sync::{Mutex, MutexGuard, PoisonError};

use bollard::Docker;
use bollard::auth::DockerCredentials;
use dunlin_core::contract::RegistryRejection;
use dunlin_core::registries::{TOKEN_USER, host_of, server_address};
use hyper::Method;
use hyper::header::HeaderValue;

use crate::Drivers;
use crate::container::calls::{call, text};

const HEADER: &str = "x-registry-auth";

/// A login to a registry.
#[derive(Clone)]
pub struct Login {
    /// The registry's host, with its port if it has one; `docker.io` for Docker Hub.
    pub registry: String,
    /// The user's name, or `<token>` if the password is an identity token.
    pub username: String,
    /// The password.
    pub password: String,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login")
            .field("registry", &self.registry)
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// The logins that this node can decrypt.
#[derive(Debug, Default)]
pub(super) struct Logins(Mutex<Vec<Login>>);

impl Logins {
    fn lock(&self) -> MutexGuard<'_, Vec<Login>> {
        // A poisoned lock is safe to use: the list is only ever replaced as a whole.
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The credentials for an image's registry, if there are any, and a client that can send them.
    pub(super) fn authorize(&self, docker: Docker, image: &str) -> (Docker, Option<DockerCredentials>) {
        (with_url_safe_credentials(docker), self.find(image).as_ref().map(credentials))
    }

    /// The login for an image's registry.
    pub(super) fn find(&self, image: &str) -> Option<Login> {
        let host = host_of(image)?;
        self.lock().iter().find(|login| login.registry == host).cloned()
    }

    /// Removes the password of an image's registry from a text that the registry wrote.
    pub(super) fn hide_password(&self, image: &str, text: &str) -> String {
        self.find(image).map_or_else(|| text.to_owned(), |login| text.replace(&login.password, "(hidden)"))
    }
}

fn credentials(login: &Login) -> DockerCredentials {
    let secret = Some(login.password.clone());
    let serveraddress = Some(server_address(&login.registry).to_owned());
    if login.username == TOKEN_USER {
        return DockerCredentials { identitytoken: secret, serveraddress, ..DockerCredentials::default() };
    }
    let username = Some(login.username.clone());
    DockerCredentials { username, password: secret, serveraddress, ..DockerCredentials::default() }
}

/// Re-encodes credentials in URL-safe Base64. Engines drop the library's standard Base64 of a password with `?` or `~`.
fn with_url_safe_credentials(docker: Docker) -> Docker {
    docker.with_request_modifier(|mut request| {
        if let Some(value) = request.headers_mut().get_mut(HEADER)
            && let Ok(text) = value.to_str()
            && let Ok(converted) = HeaderValue::from_str(&text.replace('+', "-").replace('/', "_"))
        {
            *value = converted;
            value.set_sensitive(true);
        }
        request
    })
}

impl Drivers {
    /// Replaces the logins that pulls and lookups use.
    pub fn set_logins(&self, logins: Vec<Login>) {
        *self.shared.engine.logins.lock() = logins;
    }

    /// Asks the engine to verify a login with its registry. The engine does not store it.
    pub async fn check_login(&self, login: &Login) -> Result<(), RegistryRejection> {
        let engine = &self.shared.engine;
        let docker = engine.client().map_err(|_| RegistryRejection::NoEngine)?;
        let ask =
            async { engine.request(&docker, Method::POST, "auth", serde_json::to_string(&credentials(login))?).await };
        call(ask).await.map(drop).map_err(|error| RegistryRejection::LoginFailed {
            registry: login.registry.clone(),
            // The text comes from the registry.
            error: text(&error).replace(&login.password, "(hidden)"),
        })
    }
}
