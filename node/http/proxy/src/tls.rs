//! TLS towards clients, with the certificate that their name asks for, and towards servers.

use std::collections::HashMap;
use std::sync::{Arc, LazyLock, OnceLock};

use dunlin_routes::HostName;
use parking_lot::RwLock;
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::crypto::{CryptoProvider, ring};
use rustls::pki_types::pem::PemObject as _;
use rustls::pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use rustls::server::{ClientHello, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{ClientConfig, DigitallySignedStruct, Error, ServerConfig, SignatureScheme};
use tokio_rustls::{TlsAcceptor, TlsConnector};

use crate::Identity;
use crate::router::find_by_name;

static PROVIDER: LazyLock<Arc<CryptoProvider>> = LazyLock::new(dunlin_certs::crypto_provider);

/// A certificate that is parsed at its first use, so that a change of one among thousands costs little.
#[derive(Debug)]
struct LazyKey {
    identity: Arc<Identity>,
    parsed: OnceLock<Option<Arc<CertifiedKey>>>,
}

/// The certificates, by name.
#[derive(Debug, Default)]
pub(crate) struct Certificates(RwLock<HashMap<HostName, LazyKey>>);

impl Certificates {
    pub(crate) fn replace(&self, identities: &[Arc<Identity>]) {
        let mut by_name = HashMap::new();
        for identity in identities {
            for name in &identity.names {
                by_name.insert(name.clone(), LazyKey { identity: Arc::clone(identity), parsed: OnceLock::new() });
            }
        }
        *self.0.write() = by_name;
    }

    pub(crate) fn find(&self, name: &str) -> Option<Arc<CertifiedKey>> {
        let by_name = self.0.read();
        let LazyKey { identity, parsed } = find_by_name(&by_name, name)?;
        parsed.get_or_init(|| parse(identity)).clone()
    }
}

fn parse(identity: &Identity) -> Option<Arc<CertifiedKey>> {
    let chain = CertificateDer::pem_slice_iter(identity.chain.as_bytes()).collect::<Result<_, _>>().ok()?;
    let key = PrivateKeyDer::from_pem_slice(identity.key.as_bytes()).ok()?;
    CertifiedKey::from_der(chain, key, &PROVIDER).ok().map(Arc::new)
}

impl ResolvesServerCert for Certificates {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        self.find(hello.server_name()?)
    }
}

pub(crate) fn build_acceptor(certificates: Arc<Certificates>) -> Result<TlsAcceptor, Error> {
    let versions = ServerConfig::builder_with_provider(Arc::clone(&PROVIDER)).with_safe_default_protocol_versions()?;
    let mut config = versions.with_no_client_auth().with_cert_resolver(certificates);
    config.alpn_protocols = [&b"h2"[..], b"http/1.1", b"http/1.0"].map(Vec::from).into();
    config.ignore_client_order = true;
    config.ticketer = ring::Ticketer::new()?;
    Ok(Arc::new(config).into())
}

/// The trust in servers that the proxy finds by DNS.
struct OutsideTrust {
    private_ca: Option<CertificateDer<'static>>,
    /// Built at its first use, because that reads the host's certificates.
    config: OnceLock<Result<Arc<ClientConfig>, Error>>,
}

static OUTSIDE: RwLock<OutsideTrust> = RwLock::new(OutsideTrust { private_ca: None, config: OnceLock::new() });

pub(crate) fn set_private_ca(pem: Option<&str>) {
    let private_ca = pem.and_then(|pem| CertificateDer::from_pem_slice(pem.as_bytes()).ok());
    *OUTSIDE.write() = OutsideTrust { private_ca, config: OnceLock::new() };
}

/// The connector for a server whose certificate the host must trust, unless the private CA has signed it.
pub(crate) fn connect_to_outside() -> Result<TlsConnector, Error> {
    let trust = OUTSIDE.read();
    let config = trust.config.get_or_init(|| dunlin_certs::web::configure_tls(trust.private_ca.as_slice()));
    config.clone().map(TlsConnector::from)
}

/// The connector for a replica. Replicas have self-signed certificates, and the tunnel authenticates their hosts.
pub(crate) fn connect_to_replica(is_http2: bool) -> Result<TlsConnector, Error> {
    let versions = ClientConfig::builder_with_provider(Arc::clone(&PROVIDER)).with_safe_default_protocol_versions()?;
    let mut config = versions.dangerous().with_custom_certificate_verifier(Arc::new(AnyServer)).with_no_client_auth();
    config.alpn_protocols.extend(is_http2.then(|| b"h2".to_vec()));
    config.resumption = rustls::client::Resumption::disabled();
    Ok(Arc::new(config).into())
}

#[derive(Debug)]
struct AnyServer;

impl ServerCertVerifier for AnyServer {
    fn verify_server_cert(
        &self,
        _: &CertificateDer<'_>,
        _: &[CertificateDer<'_>],
        _: &ServerName<'_>,
        _: &[u8],
        _: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn verify_tls13_signature(
        &self,
        _: &[u8],
        _: &CertificateDer<'_>,
        _: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        Ok(HandshakeSignatureValid::assertion())
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        PROVIDER.signature_verification_algorithms.supported_schemes()
    }
}
