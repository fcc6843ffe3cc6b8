//! Sends one request to a notification target. The call blocks.

use std::sync::Arc;
use std::time::Duration;

use dunlin_core::contract::DeliveryError;
use dunlin_core::notify::message::HttpRequest;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Error, Proxy};

use super::url::SecretUrl;

/// The time for one request, from the lookup of the name to the status of the answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Succeeds if the target answers with a status of 2xx. The body of an answer is ignored, since it may quote the URL.
pub(super) fn send(url: &SecretUrl, request: HttpRequest) -> Result<(), DeliveryError> {
    let address = request.query.map_or_else(|| url.expose().to_owned(), |(key, value)| url.expose_with(key, value));
    let client = client_for(url);
    let answer = match request.body {
        None => client.get(address).call(),
        Some(body) => {
            let post = client.post(address);
            request.headers.into_iter().fold(post, |post, (name, value)| post.header(name, value)).send(body)
        }
    };
    let answer = answer.map_err(|error| DeliveryError { text: describe(&error), retry_after: None })?;
    let status = answer.status();
    if status.is_success() {
        return Ok(());
    }
    let seconds = answer.headers().get("retry-after").and_then(|value| value.to_str().ok()?.parse().ok());
    let hint = if status.is_redirection() { "; add the URL that it redirects to" } else { "" };
    Err(DeliveryError {
        text: format!("it answers {status}{hint}"),
        retry_after: seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok()),
    })
}

/// A client with the host's certificate authorities and the proxy of the agent's environment.
fn client_for(url: &SecretUrl) -> Agent {
    let roots = rustls_native_certs::load_native_certs().certs;
    let roots = roots.iter().map(|der| Certificate::from_der(der).to_owned()).collect();
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .root_certs(RootCerts::Specific(Arc::new(roots)));
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .proxy(Proxy::try_from_env().filter(|_| !url.is_loopback()))
        // A redirect turns a `POST` into a `GET`, whose success would hide that the message was lost.
        .max_redirects(0)
        .http_status_as_error(false)
        .user_agent(concat!("dunlin/", env!("CARGO_PKG_VERSION")))
        .timeout_global(Some(TIMEOUT));
    config.build().new_agent()
}

/// Describes an error without the texts that may quote the URL.
fn describe(error: &Error) -> String {
    match error {
        Error::Timeout(_) => format!("it does not answer within {} s", TIMEOUT.as_secs()),
        Error::HostNotFound => "its host name does not resolve".to_owned(),
        Error::Io(cause) => format!("the connection failed: {cause}"),
        Error::Rustls(cause) => format!("the connection failed: {cause}"),
        Error::ConnectProxyFailed(_) => "the proxy refuses the connection".to_owned(),
        Error::ConnectionFailed => "the connection failed".to_owned(),
        _ => "it does not answer with valid HTTP".to_owned(),
    }
}
