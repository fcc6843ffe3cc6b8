//! TLS for the API. All nodes share a self-signed certificate, and a client knows the hash of its key.

use std::sync::Arc;

use dunlin_gossip::time::Wall;
use rcgen::{DnType, ExtendedKeyUsagePurpose, KeyPair};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ParsedCertificate, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::version::TLS13;
use rustls::{CertificateError, ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme};

use crate::x509::{self, Pair};

/// Clients check the key and not the dates.
const DAYS: u32 = 30 * 365;

/// The SHA-256 of a certificate's public key, as in `curl --pinnedpubkey`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Pin(pub [u8; 32]);

/// Makes the certificate of the API.
///
/// # Errors
/// The system has no randomness.
pub fn create_certificate(now: Wall) -> Result<Pair, x509::Error> {
    let mut params = x509::describe(vec!["dunlin".to_owned()], now, DAYS)?;
    params.distinguished_name.push(DnType::CommonName, "dunlin API");
    params.extended_key_usages = vec![ExtendedKeyUsagePurpose::ServerAuth];
    let key = KeyPair::generate()?;
    Ok(Pair { chain: params.self_signed(&key)?.pem(), key: key.serialize_pem() })
}

/// Configures a server. A client that asks for the name in `named` gets that certificate, and any other the `pinned` one.
#[must_use]
pub fn configure_server(pinned: &Pair, named: Option<&(String, Pair)>) -> Option<Arc<ServerConfig>> {
    let provider = crate::crypto_provider();
    let parse = |pair: &Pair| {
        let key = PrivateKeyDer::from_pem_slice(pair.key.as_bytes()).ok()?;
        CertifiedKey::from_der(x509::parse_chain(&pair.chain).ok()?, key, &provider).ok().map(Arc::new)
    };
    let choice =
        Choice { pinned: parse(pinned)?, named: named.and_then(|(name, pair)| Some((name.clone(), parse(pair)?))) };
    let builder = ServerConfig::builder_with_provider(provider).with_protocol_versions(&[&TLS13]).ok()?;
    let mut config = builder.with_no_client_auth().with_cert_resolver(Arc::new(choice));
    config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
    Some(Arc::new(config))
}

#[derive(Debug)]
struct Choice {
    pinned: Arc<CertifiedKey>,
    named: Option<(String, Arc<CertifiedKey>)>,
}

impl ResolvesServerCert for Choice {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let named = self.named.as_ref().filter(|(name, _)| hello.server_name() == Some(name));
        Some(Arc::clone(named.map_or(&self.pinned, |(_, key)| key)))
    }
}

impl Pin {
    /// The pin of a certificate in PEM.
    #[must_use]
    pub fn of_pem(chain: &str) -> Option<Self> {
        Self::of_der(x509::parse_chain(chain).ok()?.first()?)
    }

    fn of_der(certificate: &CertificateDer<'_>) -> Option<Self> {
        let key = ParsedCertificate::try_from(certificate).ok()?.subject_public_key_info();
        ring::digest::digest(&ring::digest::SHA256, &key).as_ref().try_into().ok().map(Self)
    }

    /// Configures a client that accepts only the holder of this key.
    ///
    /// # Errors
    /// The library lacks TLS 1.3.
    pub fn configure_client(self) -> Result<Arc<ClientConfig>, Error> {
        let builder =
            ClientConfig::builder_with_provider(crate::crypto_provider()).with_protocol_versions(&[&TLS13])?;
        Ok(Arc::new(builder.dangerous().with_custom_certificate_verifier(Arc::new(self)).with_no_client_auth()))
    }
}

impl ServerCertVerifier for Pin {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let is_pinned = Self::of_der(certificate) == Some(*self);
        is_pinned.then(ServerCertVerified::assertion).ok_or(Error::InvalidCertificate(CertificateError::UnknownIssuer))
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Err(rustls::PeerIncompatible::Tls12NotOffered.into())
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        let algorithms = crate::crypto_provider().signature_verification_algorithms;
        rustls::crypto::verify_tls13_signature(message, certificate, signature, &algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        crate::crypto_provider().signature_verification_algorithms.supported_schemes()
    }
}
