//! Passes the cluster's registry logins to the engine, with each pull and each digest lookup.
//!
//! A failed pull or lookup does not tell whether the login is at fault, so the engine is then asked to verify it. A
//! rejected login is a fault, and is withheld from pulls and lookups, because registries lock an account after repeated
//! failures. Only the verification tries it again: ever more rarely by itself, and once for each deploy.

use std::fmt;
use std::sync::Weak;
use std::time::Duration;

use bollard::Docker;
use bollard::auth::DockerCredentials;
use bollard::errors::Error;
use dunlin_core::contract::RegistryRejection;
use dunlin_core::registries::{TOKEN_USER, host_of, server_address};
use dunlin_gossip::model::FaultKind;
use dunlin_gossip::time::Wall;
use dunlin_host::clock;
use hyper::Method;
use tokio::sync::watch;
use tokio::time::{Instant, sleep_until, timeout};

use super::Engine;
use crate::Drivers;
use crate::container::calls::{call, status, text};

/// How long a failed lookup waits for the verification. With the lookup's own time, it must fit into a deploy's 10 s.
const VERDICT_TIMEOUT: Duration = Duration::from_secs(4);
/// Lookups within this time of a refusal do not try the login again. They belong to the same deploy.
const SAME_DEPLOY: Duration = Duration::from_secs(3);
/// The limits of the pause before a rejected login is tried again. The fault may be the registry's, and pass.
const SHORTEST_PAUSE: Duration = Duration::from_mins(1);
const LONGEST_PAUSE: Duration = Duration::from_hours(1);

/// A login to a registry.
#[derive(Clone, PartialEq, Eq)]
pub struct Login {
    /// The registry's host, with its port if it has one; `docker.io` for Docker Hub.
    pub registry: String,
    /// The user's name, or `<token>` if the password is an identity token.
    pub username: String,
    /// The password.
    pub password: String,
    /// When the operator logged in.
    pub since: Wall,
}

impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login")
            .field("registry", &self.registry)
            .field("username", &self.username)
            .finish_non_exhaustive()
    }
}

/// A login, and what this node knows about it.
#[derive(Debug)]
struct Entry {
    login: Login,
    /// Since when the registry rejects it.
    rejected_since: Option<Wall>,
    /// When the last verification ended, if the registry refused it then.
    refused_at: Option<Instant>,
    /// When it is verified next. None while nothing speaks against it.
    verify_at: Option<Instant>,
}

/// The logins that this node can decrypt.
#[derive(Debug, Default)]
pub(super) struct Logins(watch::Sender<Vec<Entry>>);

fn is_for(entry: &Entry, image: &str) -> bool {
    host_of(image).is_some_and(|host| host == entry.login.registry)
}

impl Logins {
    /// The credentials for an image's registry, if there are any.
    pub(super) fn find_credentials(&self, image: &str) -> Option<DockerCredentials> {
        self.find(image).as_ref().map(credentials)
    }

    /// The login for an image's registry, unless that rejects it.
    pub(super) fn find(&self, image: &str) -> Option<Login> {
        let entries = self.0.borrow();
        entries.iter().find(|it| is_for(it, image) && it.rejected_since.is_none()).map(|it| it.login.clone())
    }

    /// Removes the password of an image's registry from a text that the registry wrote.
    pub(super) fn hide_password(&self, image: &str, text: &str) -> String {
        let entries = self.0.borrow();
        let entry = entries.iter().find(|it| is_for(it, image));
        entry.map_or_else(|| text.to_owned(), |it| text.replace(&it.login.password, "(hidden)"))
    }

    /// Has the login for an image verified, because a request for that image has failed.
    pub(super) fn doubt(&self, image: &str) {
        self.0.send_modify(|entries| {
            if let Some(entry) = entries.iter_mut().find(|it| is_for(it, image)) {
                entry.verify_at.get_or_insert_with(Instant::now);
            }
        });
    }

    /// Verifies the login for an image once more if it is rejected, because an operator deploys that image.
    pub(super) async fn retry(&self, image: &str) {
        let is_due =
            |it: &Entry| it.rejected_since.is_some() && it.refused_at.is_none_or(|at| at.elapsed() > SAME_DEPLOY);
        let is_retried = self.0.send_if_modified(|entries| {
            let Some(entry) = entries.iter_mut().find(|it| is_for(it, image) && is_due(it)) else { return false };
            entry.verify_at = Some(Instant::now());
            true
        });
        if is_retried {
            self.await_verification(image).await;
        }
    }

    /// Waits briefly for a verification that is due or under way.
    async fn await_verification(&self, image: &str) {
        let is_pending = |it: &Entry| is_for(it, image) && it.verify_at.is_some_and(|at| at <= Instant::now());
        let mut entries = self.0.subscribe();
        let _has_ended = timeout(VERDICT_TIMEOUT, entries.wait_for(|all| !all.iter().any(is_pending))).await.is_ok();
    }

    /// True if the registry refuses the login for an image at the pending verification, or else did at the last one.
    pub(super) async fn is_rejected(&self, image: &str) -> bool {
        self.await_verification(image).await;
        self.0.borrow().iter().any(|it| is_for(it, image) && it.refused_at.is_some())
    }
}

/// Verifies each login when it is due, until the drivers are dropped.
pub(crate) async fn verify_logins(engine: Weak<Engine>) {
    let Some(mut entries) = engine.upgrade().map(|engine| engine.logins.0.subscribe()) else { return };
    loop {
        let schedule = |entry: &Entry| Some((entry.verify_at?, entry.login.clone()));
        let next = entries.borrow_and_update().iter().filter_map(schedule).min_by_key(|(at, _)| *at);
        let due = async {
            let Some((at, login)) = next else { return std::future::pending().await };
            sleep_until(at).await;
            login
        };
        let login = tokio::select! {
            login = due => login,
            changed = entries.changed() => if changed.is_ok() { continue } else { return },
        };
        let Some(engine) = engine.upgrade() else { return };
        engine.verify_login(&login).await;
    }
}

/// The pause before a login that is rejected since this time is tried again: after 1, 4, 16 minutes, then hourly.
fn choose_pause(rejected_since: Wall, now: Wall) -> Duration {
    Duration::from_millis(now.0.saturating_sub(rejected_since.0).saturating_mul(3)).clamp(SHORTEST_PAUSE, LONGEST_PAUSE)
}

/// True if a verification failed because the registry refused the login. Engines give most refusals the status 500, as
/// they do a registry that is down, so only their text tells. Amazon ECR answers a wrong password with 400.
fn is_refusal(error: &Error) -> bool {
    let Some(status) = status(error) else { return false };
    let text = text(error).to_lowercase();
    let signs = ["status: 401", "status: 403", "unauthorized", "denied:", "invalid username/password"];
    matches!(status, 401 | 403)
        || signs.iter().any(|sign| text.contains(sign))
        || (text.contains("status: 400") && text.contains("https://"))
}

impl Engine {
    async fn try_login(&self, docker: &Docker, login: &Login) -> Result<(), Error> {
        let body = serde_json::to_string(&credentials(login))?;
        call(self.request(docker, Method::POST, "auth", body)).await.map(drop)
    }

    /// Tries a login once, and records the outcome. One without an answer of the registry changes no verdict.
    async fn verify_login(&self, login: &Login) {
        let outcome = match self.client() {
            Ok(docker) => Some(self.try_login(&docker, login).await),
            Err(_) => None,
        };
        let now = clock::wall();
        self.logins.0.send_modify(|entries| {
            // The login may have been replaced meanwhile.
            let Some(entry) = entries.iter_mut().find(|entry| entry.login == *login) else { return };
            entry.refused_at = None;
            match &outcome {
                Some(Ok(())) => {
                    entry.rejected_since = None;
                    self.faults.clear(FaultKind::LOGIN_REJECTED, &login.registry);
                }
                Some(Err(error)) if is_refusal(error) => {
                    let why = text(error).replace(&login.password, "(hidden)");
                    tracing::warn!(registry = login.registry, why, "the registry rejects the cluster's login");
                    entry.rejected_since.get_or_insert(now);
                    entry.refused_at = Some(Instant::now());
                    self.faults.raise(FaultKind::LOGIN_REJECTED, &login.registry, why);
                }
                Some(Err(_)) | None => {}
            }
            entry.verify_at = entry.rejected_since.map(|since| Instant::now() + choose_pause(since, now));
        });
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

impl Drivers {
    /// Replaces the logins that pulls and lookups use. A new login is used at once, even if the last one was rejected.
    pub fn set_logins(&self, logins: Vec<Login>) {
        let engine = &self.shared.engine;
        let mut faults = engine.faults.list_lasting();
        faults.retain(|fault| fault.kind == FaultKind::LOGIN_REJECTED);
        engine.logins.0.send_modify(|entries| {
            let earlier = std::mem::take(entries);
            for login in logins {
                let fault = faults.iter().find(|fault| fault.subject == login.registry);
                let (rejected_since, verify_at) =
                    match (earlier.iter().find(|it| it.login.registry == login.registry), fault) {
                        (Some(known), _) if known.login == login => (known.rejected_since, known.verify_at),
                        // The previous agent has found this login rejected.
                        (None, Some(fault)) if login.since <= fault.since => {
                            engine.faults.raise(fault.kind, &fault.subject, &fault.detail);
                            (Some(fault.since), Some(Instant::now() + SHORTEST_PAUSE))
                        }
                        _ => (None, None),
                    };
                entries.push(Entry { login, rejected_since, refused_at: None, verify_at });
            }
            let is_rejected =
                |host: &str| entries.iter().any(|it| it.login.registry == host && it.rejected_since.is_some());
            engine.faults.retain(FaultKind::LOGIN_REJECTED, is_rejected);
        });
    }

    /// Asks the engine to verify a login with its registry. The engine does not store it.
    pub async fn check_login(&self, login: &Login) -> Result<(), RegistryRejection> {
        let engine = &self.shared.engine;
        let docker = engine.client().map_err(|_| RegistryRejection::NoEngine)?;
        engine.try_login(&docker, login).await.map_err(|error| RegistryRejection::LoginFailed {
            registry: login.registry.clone(),
            // The text comes from the registry.
            error: text(&error).replace(&login.password, "(hidden)"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rejected_login_is_tried_four_times_and_then_hourly() {
        let next = |at: &Wall| Some(at.plus(choose_pause(Wall(0), *at)));
        let attempts = std::iter::successors(Some(Wall(0)), next).map(|at| at.0 / 60_000);
        assert_eq!(attempts.take(7).collect::<Vec<_>>(), [0, 1, 4, 16, 64, 124, 184]);
    }

    #[test]
    fn registry_that_is_down_or_busy_has_not_refused_the_login() {
        let judge =
            |text: &str| is_refusal(&Error::DockerResponseServerError { status_code: 500, message: text.into() });
        assert!(judge("login attempt to http://a.io/v2/ failed with status: 401 Unauthorized"));
        assert!(judge("login attempt to https://a.io/v2/ failed with status: 400 Bad Request"));
        assert!(judge(r#"Get "https://ghcr.io/v2/": denied: denied"#));
        assert!(!judge("login attempt to https://a.io/v2/ failed with status: 503 Service Unavailable"));
        assert!(!judge("login attempt to https://a.io/v2/ failed with status: 429 Too Many Requests"));
        assert!(!judge(r#"Get "https://a.io:401/v2/": dial tcp 10.0.0.1:401: connect: permission denied"#));
    }
}
