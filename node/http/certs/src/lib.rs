//! Gets certificates for HTTP routes: from an ACME server, from the private CA, or from an operator's files.
//!
//! The core decides when. All calls here block.

pub mod acme;
pub mod bundle;
pub mod chain;
pub mod dns;
pub mod pinning;
pub mod reachability;
#[cfg(test)]
mod tests;
pub mod web;
pub mod x509;

use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::model::OrderFault;
use rustls::crypto::CryptoProvider;

/// Why an attempt to get a certificate has failed.
#[derive(Debug, thiserror::Error)]
#[error("{detail}")]
pub struct Failure {
    /// The cause.
    pub cause: OrderFault,
    /// The details, for people. They contain no secret.
    pub detail: String,
    /// The pause that the CA asks for.
    pub retry_after: Duration,
}

impl Failure {
    /// A failure without a pause of the CA's choice.
    pub fn new(cause: OrderFault, detail: impl ToString) -> Self {
        Self { cause, detail: detail.to_string(), retry_after: Duration::ZERO }
    }
}

impl From<x509::Error> for Failure {
    fn from(error: x509::Error) -> Self {
        match error {
            x509::Error::Expired | x509::Error::NotYetValid => {
                Self::new(OrderFault::OfNode, format!("by this host's clock, {error}"))
            }
            _ => Self::new(OrderFault::Refused, error),
        }
    }
}

/// The cryptography of each TLS connection outside the cluster's own transport.
#[must_use]
pub fn crypto_provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc would add a large C library")]
    Arc::new(rustls::crypto::ring::default_provider())
}
