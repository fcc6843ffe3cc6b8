//! The cluster's CAs as trust anchors, which verify certificates.

use std::fmt;
use std::sync::Arc;

use rustls::crypto::CryptoProvider;
use rustls::server::ParsedCertificate;
use rustls::{Error, RootCertStore};
use rustls_pki_types::{CertificateDer, UnixTime};

use crate::authority::Credentials;

pub(crate) fn provider() -> Arc<CryptoProvider> {
    #[expect(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc would add a large C library")]
    Arc::new(rustls::crypto::ring::default_provider())
}

/// The cluster's CAs as trust anchors.
#[derive(Clone)]
pub(crate) struct Anchor {
    roots: Arc<RootCertStore>,
    provider: Arc<CryptoProvider>,
}

impl fmt::Debug for Anchor {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Anchor").finish_non_exhaustive()
    }
}

impl Anchor {
    /// Trusts the current CA and the previous ones in `credentials`.
    pub(crate) fn new(credentials: &Credentials) -> Result<Self, Error> {
        let previous = credentials.previous.iter().map(|certificate| &certificate[..]);
        Self::of(std::iter::once(credentials.authority.certificate()).chain(previous))
    }

    pub(crate) fn of<'a>(certificates: impl Iterator<Item = &'a [u8]>) -> Result<Self, Error> {
        let mut roots = RootCertStore::empty();
        for certificate in certificates {
            roots.add(CertificateDer::from(certificate.to_vec()))?;
        }
        Ok(Self { roots: Arc::new(roots), provider: provider() })
    }

    /// Checks that a trusted CA signed the certificate and that it is valid now.
    pub(crate) fn verify(&self, certificate: &[u8]) -> Result<(), Error> {
        self.verify_at(&CertificateDer::from(certificate), UnixTime::now())
    }

    pub(crate) fn verify_at(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Result<(), Error> {
        let parsed = ParsedCertificate::try_from(certificate)?;
        let algorithms = self.provider.signature_verification_algorithms.all;
        rustls::client::verify_server_cert_signed_by_trust_anchor(&parsed, &self.roots, &[], now, algorithms)
    }
}
