//! Asks a registry for the digest of an image, with a `HEAD` request for its manifest. Every call blocks.
//!
//! Docker Hub counts each `GET` of a manifest as a pull, but no `HEAD`. The request takes the engine's [`Route`]s and
//! trusts the engine's certificates, so that it sees the image that a pull would get.

use std::fs;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use dunlin_core::images::Reference;
use dunlin_core::registries::TOKEN_USER;
use dunlin_images::Digest;
use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject as _;
use serde_json::Value;
use ureq::config::Config;
use ureq::http::{Response, StatusCode, Uri};
use ureq::tls::TlsConfig;
use ureq::unversioned::resolver::DefaultResolver;
use ureq::{Agent, Body, Proxy, ResponseExt as _};

use super::logins::Login;
use super::routes::{RegistrySettings, Route};

const ACCEPT: &str = "application/vnd.oci.image.index.v1+json, \
    application/vnd.docker.distribution.manifest.list.v2+json, application/vnd.oci.image.manifest.v1+json, \
    application/vnd.docker.distribution.manifest.v2+json";
/// The folders in which Docker and Podman look for the authorities of a registry, under its host's name.
const CERTIFICATE_FOLDERS: [&str; 2] = ["/etc/docker/certs.d", "/etc/containers/certs.d"];
/// Docker shows this in place of the password of its proxy.
const HIDDEN_PASSWORD: &str = "xxxxx@";
/// The longest answer of a token server.
const MAX_TOKEN_ANSWER: u64 = 1 << 20;

/// A manifest in a registry.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Found {
    pub(super) digest: String,
    /// True if it lists the images of several platforms.
    pub(super) is_index: bool,
}

impl Found {
    pub(super) fn new(digest: Option<&str>, media_type: Option<&str>) -> Result<Self, LookupError> {
        let digest = digest.and_then(Digest::parse).ok_or(LookupError::NoDigest)?.to_string();
        Ok(Self {
            digest,
            is_index: media_type.is_some_and(|kind| kind.contains(".index.") || kind.contains(".list.")),
        })
    }
}

/// Why a lookup gave no digest.
#[derive(PartialEq, Eq, Debug, thiserror::Error)]
pub(super) enum LookupError {
    /// The registry, or the engine on its behalf, answered with an error.
    #[error("{text}")]
    Refused { status: u16, text: String },
    #[error("{0}")]
    Unreachable(String),
    #[error("the registry rejects the cluster's login")]
    LoginRejected,
    #[error("the registry's answer has no valid digest")]
    NoDigest,
    #[error("that is not the name of an image")]
    InvalidName,
}

impl LookupError {
    /// True if the registry has no such image for this cluster. Docker Hub answers 401 for an unknown repository.
    pub(super) const fn is_absent(&self) -> bool {
        matches!(self, Self::Refused { status: 401 | 403 | 404, .. })
    }
}

/// Looks an image up on each route in turn. Returns the first digest, or the error of the registry itself.
pub(super) fn look_up(
    settings: &RegistrySettings,
    image: &str,
    login: Option<&Login>,
    within: Duration,
) -> Result<Found, LookupError> {
    if !image.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._-/:@[]".contains(&byte)) {
        return Err(LookupError::InvalidName);
    }
    let Reference { tag, digest, .. } = Reference::parse(image);
    let until = Instant::now() + within;
    let mut last_error = LookupError::InvalidName;
    let mut answered = None;
    for route in &settings.routes(image) {
        // A host that has answered over TLS is not asked again without it.
        if answered == Some(&route.host) {
            continue;
        }
        let session = Session { settings, route, login: login.filter(|_| !route.is_mirror), until };
        match session.ask(digest.or(tag).unwrap_or("latest")) {
            Ok(found) => return Ok(found),
            Err(error) => last_error = error,
        }
        if !matches!(last_error, LookupError::Unreachable(_)) {
            answered = Some(&route.host);
        }
    }
    Err(last_error)
}

/// The requests of one lookup on one route.
struct Session<'a> {
    settings: &'a RegistrySettings,
    route: &'a Route,
    login: Option<&'a Login>,
    until: Instant,
}

impl Session<'_> {
    fn ask(&self, tag_or_digest: &str) -> Result<Found, LookupError> {
        let url = format!("{}/v2/{}/manifests/{tag_or_digest}", self.route.base, self.route.repository);
        let client = self.client_for(&url)?;
        let request = || client.head(&url).header("accept", ACCEPT);
        let mut answer = request().call().map_err(|error| self.unreachable(&error))?;
        if answer.status() == StatusCode::UNAUTHORIZED {
            // A challenge says where the login goes, so only the registry itself may send one.
            if !url.parse::<Uri>().is_ok_and(|asked| asked.authority() == answer.get_uri().authority()) {
                return Err(self.unreachable(&"it redirects to another host that wants a login"));
            }
            if let Some(authorization) = self.authorize(header(&answer, "www-authenticate").unwrap_or_default())? {
                let authorized = request().header("authorization", authorization);
                answer = authorized.call().map_err(|error| self.unreachable(&error))?;
            }
        }
        self.check_status(&answer)?;
        Found::new(header(&answer, "docker-content-digest"), header(&answer, "content-type"))
    }

    /// Answers a challenge with the value of an `Authorization` header, if there is one to give.
    fn authorize(&self, challenge: &str) -> Result<Option<String>, LookupError> {
        let basic =
            |login: &Login| format!("Basic {}", STANDARD.encode(format!("{}:{}", login.username, login.password)));
        let (scheme, parameters) = challenge.split_once(' ').unwrap_or((challenge, ""));
        if !scheme.eq_ignore_ascii_case("bearer") {
            return Ok(self.login.map(basic));
        }
        let Some(realm) = parameter(parameters, "realm") else { return Ok(None) };
        if self.route.requires_tls() && !realm.starts_with("https:") {
            return Err(self.unreachable(&"its token server does not use TLS"));
        }
        let scope = format!("repository:{}:pull", self.route.repository);
        let service = parameter(parameters, "service").map(|service| ("service", service));
        let query = [("scope", scope.as_str())].into_iter().chain(service);
        let client = self.client_for(realm)?;
        let answer = match self.login {
            Some(login) if login.username == TOKEN_USER => {
                let grant =
                    [("grant_type", "refresh_token"), ("refresh_token", &login.password), ("client_id", "dunlin")];
                client.post(realm).send_form(query.chain(grant))
            }
            Some(login) => client.get(realm).query_pairs(query).header("authorization", basic(login)).call(),
            None => client.get(realm).query_pairs(query).call(),
        };
        let mut answer = answer.map_err(|error| self.unreachable(&error))?;
        self.check_status(&answer)?;
        let body = answer.body_mut().with_config().limit(MAX_TOKEN_ANSWER).read_to_vec();
        let body: Value = serde_json::from_slice(&body.map_err(|error| self.unreachable(&error))?).unwrap_or_default();
        Ok(body["token"].as_str().or_else(|| body["access_token"].as_str()).map(|token| format!("Bearer {token}")))
    }

    /// A client with the engine's proxy for a URL, and its trust in the route's host.
    fn client_for(&self, url: &str) -> Result<Agent, LookupError> {
        let uri: Uri = url.parse().map_err(|error| self.unreachable(&error))?;
        let proxy = self.settings.proxy_for(&uri);
        if proxy.is_some_and(|proxy| proxy.contains(HIDDEN_PASSWORD)) {
            return Err(self.unreachable(&"only the engine knows the password of its proxy"));
        }
        let config = Agent::config_builder()
            .proxy(proxy.map(Proxy::new).transpose().map_err(|error| self.unreachable(&error))?)
            .https_only(self.route.requires_tls())
            .http_status_as_error(false)
            .max_idle_connections(0)
            .user_agent(concat!("dunlin/", env!("CARGO_PKG_VERSION")))
            .timeout_global(Some(self.until.saturating_duration_since(Instant::now())));
        if self.route.is_insecure {
            let tls = TlsConfig::builder()
                .unversioned_rustls_crypto_provider(dunlin_certs::crypto_provider())
                .disable_verification(true);
            return Ok(config.tls_config(tls.build()).build().new_agent());
        }
        Ok(build_client(config.build(), &CERTIFICATE_FOLDERS.map(|folder| Path::new(folder).join(&self.route.host))))
    }

    fn check_status(&self, answer: &Response<Body>) -> Result<(), LookupError> {
        let status = answer.status();
        let meaning = match status.as_u16() {
            200..300 => return Ok(()),
            401 | 403 => ": no such repository, or it needs `dunlin registry login`",
            404 => ": no such image",
            _ => "",
        };
        Err(LookupError::Refused {
            status: status.as_u16(),
            text: format!("{} says {status}{meaning}", self.route.host),
        })
    }

    fn unreachable(&self, why: &dyn std::fmt::Display) -> LookupError {
        LookupError::Unreachable(format!("cannot ask {}: {why}", self.route.host))
    }
}

fn header<'a>(answer: &'a Response<Body>, name: &str) -> Option<&'a str> {
    answer.headers().get(name)?.to_str().ok()
}

/// A parameter of a challenge, such as `realm="https://auth.example/token",service="example"`.
fn parameter<'a>(parameters: &'a str, name: &str) -> Option<&'a str> {
    let mut pairs = parameters.split(',').filter_map(|pair| pair.split_once('='));
    pairs.find(|(key, _)| key.trim().eq_ignore_ascii_case(name)).map(|(_, value)| value.trim().trim_matches('"'))
}

/// A client that trusts the host's certificates, and those in the `*.crt` files of these folders.
pub(super) fn build_client(config: Config, folders: &[PathBuf]) -> Agent {
    let mut roots = Vec::new();
    let paths = folders.iter().flat_map(fs::read_dir).flatten().flatten().map(|entry| entry.path());
    for path in paths.filter(|path| path.extension().is_some_and(|extension| extension == "crt")) {
        roots.extend(CertificateDer::pem_slice_iter(&fs::read(path).unwrap_or_default()).map_while(Result::ok));
    }
    dunlin_certs::web::assemble(config, &roots, DefaultResolver::default())
}
