//! The HTTP client for services outside the cluster.

use std::sync::Arc;
use std::time::Duration;

use rustls::pki_types::CertificateDer;
use ureq::tls::{Certificate, RootCerts, TlsConfig};
use ureq::{Agent, Error, Proxy};

/// A client that trusts the host's certificate authorities and these `roots`. `timeout` covers a whole request.
#[must_use]
pub fn client(timeout: Duration, proxy: Option<Proxy>, roots: &[CertificateDer<'_>]) -> Agent {
    let of_host = rustls_native_certs::load_native_certs().certs;
    let roots = roots.iter().chain(&of_host).map(|der| Certificate::from_der(der).to_owned()).collect();
    let tls = TlsConfig::builder()
        .unversioned_rustls_crypto_provider(Arc::new(rustls::crypto::ring::default_provider()))
        .root_certs(RootCerts::Specific(Arc::new(roots)));
    let config = Agent::config_builder()
        .tls_config(tls.build())
        .proxy(proxy)
        // A redirect turns a `POST` into a `GET`, whose success would hide that the message was lost.
        .max_redirects(0)
        .http_status_as_error(false)
        .user_agent(concat!("dunlin/", env!("CARGO_PKG_VERSION")))
        .timeout_global(Some(timeout));
    config.build().new_agent()
}

/// Describes an error without the texts that may quote the URL, which may hold a token.
#[must_use]
pub fn describe(error: &Error, timeout: Duration) -> String {
    match error {
        Error::Timeout(_) => format!("it does not answer within {} s", timeout.as_secs()),
        Error::HostNotFound => "its host name does not resolve".to_owned(),
        Error::Io(cause) => format!("the connection failed: {cause}"),
        Error::Rustls(cause) => format!("the connection failed: {cause}"),
        Error::ConnectProxyFailed(_) => "the proxy refuses the connection".to_owned(),
        Error::ConnectionFailed => "the connection failed".to_owned(),
        _ => "it does not answer with valid HTTP".to_owned(),
    }
}
