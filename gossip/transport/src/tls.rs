//! Mutual TLS for QUIC, based on the cluster's CA and the roster.
//!
//! A member is accepted only if the CA signed its certificate *and* the roster admits its key. Names in certificates
//! are ignored; the dialler states which node it expects. TLS sessions are never resumed, because resumption would skip
//! these checks after a removal.
//!
//! Any other peer is limited to a small protocol. A member with an expired certificate or a retired CA may request a
//! handover, or ask about a duplicate. A new node may join, and a node missing from the roster may send vouchers, both
//! without a certificate.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use parking_lot::RwLock;
use quinn::crypto::rustls::{QuicClientConfig, QuicServerConfig};
use quinn::{IdleTimeout, TransportConfig, VarInt};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{ResolvesClientCert, Resumption, WantsClientCert};
use rustls::crypto::CryptoProvider;
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::server::{ClientHello, NoServerSessionStorage, ResolvesServerCert};
use rustls::sign::CertifiedKey;
use rustls::{
    AlertDescription, CertificateError, ConfigBuilder, DigitallySignedStruct, DistinguishedName, Error, SignatureScheme,
};
use rustls_pki_types::{CertificateDer, PrivateKeyDer, ServerName, UnixTime};
use sha2::{Digest as _, Sha256};

use crate::anchor::{Anchor, provider};
use crate::authority::Credentials;
use crate::book::{Book, PeerStatus};
use crate::congestion;
use crate::error::NetError;
use crate::keys::{NodeKeys, certificate_key};

/// The ALPN protocol for links and requests between members.
pub(crate) const MEMBER: &[u8] = b"dunlin/1";
/// The ALPN protocol for fetching the current CA.
pub(crate) const HANDOVER: &[u8] = b"dunlin-handover/1";
/// The ALPN protocol for asking whether another agent runs as the dialler's node.
pub(crate) const DUPLICATE: &[u8] = b"dunlin-duplicate/1";
/// The ALPN protocol for joining.
pub(crate) const JOIN: &[u8] = b"dunlin-join/1";
/// The ALPN protocol with which a node that the roster does not list presents its vouchers.
pub(crate) const VOUCHERS: &[u8] = b"dunlin-vouchers/1";
/// The TLS alert that rejects a removed node.
pub(crate) const REMOVED_ALERT: AlertDescription = AlertDescription::CertificateRevoked;
/// The TLS alert that rejects a node that the roster does not list. rustls sends it for any `Error::General`.
pub(crate) const UNKNOWN_ALERT: AlertDescription = AlertDescription::HandshakeFailure;
/// The start of the error text for a node that has a valid certificate but is not in the roster.
pub(crate) const UNKNOWN: &str = "the roster here does not admit node";
/// The TLS server name that a new node dials, because it does not know the host's id.
pub(crate) const JOIN_NAME: &str = "join.dunlin";
/// The idle timeout of a connection in milliseconds.
const IDLE: VarInt = VarInt::from_u32(10_000);
/// The interval between keep-alive packets on an idle connection.
const KEEP_ALIVE: Duration = Duration::from_secs(2);
/// Maximum streams that a peer may open on one connection.
pub(crate) const MAX_STREAMS: u32 = 64;
/// Bytes in flight per stream and per connection.
const STREAM_WINDOW: u32 = 1024 * 1024;
pub(crate) const CONNECTION_WINDOW: u32 = 4 * 1024 * 1024;
/// Maximum transfers on one connection. Each has the full stream window, even if the others are unread.
pub(crate) const MAX_TRANSFERS: u32 = CONNECTION_WINDOW / STREAM_WINDOW;
/// The window of an unauthenticated connection. It is small because a thousand of them may wait unread.
pub(crate) const UNAUTHENTICATED_WINDOW: u32 = 64 * 1024;
/// The window of one response. It is small enough that unread responses never block others on the connection.
const RESPONSE_WINDOW: u32 = CONNECTION_WINDOW / MAX_STREAMS;

/// How much of a certificate the handshake verifies.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
enum Verify {
    /// The roster must admit the key, and a trusted CA must have signed the certificate.
    All,
    /// The roster must admit the key. Further checks depend on the connection's protocol.
    Key,
}

/// Accepts members that the roster admits.
#[derive(Debug)]
struct MemberVerifier {
    book: Arc<Book>,
    verify: Verify,
    provider: Arc<CryptoProvider>,
}

impl MemberVerifier {
    fn new(book: &Arc<Book>, verify: Verify) -> Arc<Self> {
        Arc::new(Self { book: Arc::clone(book), verify, provider: provider() })
    }

    fn check(&self, certificate: &CertificateDer<'_>, now: UnixTime) -> Result<NodeId, Error> {
        let verify_issuer = || {
            self.book.anchor().verify_at(certificate, now).map_err(|error| {
                Error::General(format!("the certificate was not accepted by this cluster's authority ({error})"))
            })
        };
        let key = certificate_key(certificate).map_err(|e| Error::General(e.to_string()))?;
        match self.book.status(&key) {
            PeerStatus::Admitted(node) | PeerStatus::Forgotten(node) if self.verify == Verify::Key => Ok(node),
            PeerStatus::Admitted(node) | PeerStatus::Forgotten(node) => {
                verify_issuer().inspect_err(|_| self.book.mark_stale(node))?;
                Ok(node)
            }
            // This error becomes the alert that informs the node of its removal.
            PeerStatus::Removed(_) => Err(Error::InvalidCertificate(CertificateError::Revoked)),
            PeerStatus::Unknown(node) => {
                verify_issuer()?;
                Err(Error::General(format!("{UNKNOWN} {node} (yet, or any more)")))
            }
        }
    }

    fn provider(&self) -> &CryptoProvider {
        &self.provider
    }
}

/// Implements the signature checks that all verifiers share. They prove that the peer holds the certificate's key.
macro_rules! signatures {
    ($provider:ident) => {
        fn verify_tls12_signature(
            &self,
            _message: &[u8],
            _cert: &CertificateDer<'_>,
            _dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            Err(Error::General("QUIC has TLS 1.3 only".into()))
        }

        fn verify_tls13_signature(
            &self,
            message: &[u8],
            cert: &CertificateDer<'_>,
            dss: &DigitallySignedStruct,
        ) -> Result<HandshakeSignatureValid, Error> {
            let algorithms = &self.$provider().signature_verification_algorithms;
            rustls::crypto::verify_tls13_signature(message, cert, dss, algorithms)
        }

        fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
            self.$provider().signature_verification_algorithms.supported_schemes()
        }
    };
}

impl ClientCertVerifier for MemberVerifier {
    /// A new node has no certificate. `serve` lets such a client only join or present vouchers.
    fn client_auth_mandatory(&self) -> bool {
        false
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        &[]
    }

    fn verify_client_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        self.check(end_entity, now).map(|_| ClientCertVerified::assertion())
    }

    signatures!(provider);
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        _intermediates: &[CertificateDer<'_>],
        server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let found = self.check(end_entity, now)?;
        let name = server_name.to_str();
        if name == ANY_MEMBER || name == expected_name(found) {
            Ok(ServerCertVerified::assertion())
        } else {
            Err(Error::General(format!("another node answers at this address: {found}")))
        }
    }

    signatures!(provider);
}

/// The TLS server name for dialling a member of which only the address is known.
pub(crate) const ANY_MEMBER: &str = "member.dunlin";

/// The TLS server name for dialling a specific node.
pub(crate) fn expected_name(node: NodeId) -> String {
    format!("n{node}.dunlin")
}

/// Accepts any member of the cluster whose authority has the token's fingerprint.
pub(crate) struct FingerprintVerifier {
    fingerprint: [u8; 32],
    provider: Arc<CryptoProvider>,
    mismatch: Arc<AtomicBool>,
}

impl fmt::Debug for FingerprintVerifier {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("FingerprintVerifier").finish_non_exhaustive()
    }
}

impl FingerprintVerifier {
    fn provider(&self) -> &CryptoProvider {
        &self.provider
    }
}

impl ServerCertVerifier for FingerprintVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let authority = intermediates.iter().find(|c| <[u8; 32]>::from(Sha256::digest(c)) == self.fingerprint);
        let Some(authority) = authority else {
            self.mismatch.store(true, Ordering::Relaxed);
            return Err(Error::General("this host belongs to another cluster than the token".into()));
        };
        Anchor::of(std::iter::once(&authority[..]))?.verify_at(end_entity, now)?;
        Ok(ServerCertVerified::assertion())
    }

    signatures!(provider);
}

fn transport(stream_window: u32, connection_window: u32) -> Arc<TransportConfig> {
    let mut config = TransportConfig::default();
    config
        .max_concurrent_bidi_streams(VarInt::from_u32(MAX_STREAMS))
        .max_concurrent_uni_streams(VarInt::from_u32(0))
        .datagram_receive_buffer_size(None)
        .stream_receive_window(VarInt::from_u32(stream_window))
        .receive_window(VarInt::from_u32(connection_window))
        .send_window(u64::from(CONNECTION_WINDOW))
        .initial_rtt(Duration::from_millis(100))
        .congestion_controller_factory(Arc::new(congestion::Factory))
        .initial_mtu(1_200)
        .mtu_discovery_config(None)
        .keep_alive_interval(Some(KEEP_ALIVE))
        .max_idle_timeout(Some(IdleTimeout::from(IDLE)));
    Arc::new(config)
}

/// The certificates that this node presents. They can change at run time without affecting open connections.
#[derive(Debug)]
pub(crate) struct CertResolver(RwLock<Pair>);

#[derive(Clone, Debug)]
struct Pair {
    to_members: Arc<CertifiedKey>,
    /// The certificate from the current CA, whose fingerprint join tokens carry.
    to_newcomers: Arc<CertifiedKey>,
}

impl CertResolver {
    pub(crate) fn new(keys: &NodeKeys, credentials: &Credentials) -> Result<Arc<Self>, NetError> {
        Ok(Arc::new(Self(RwLock::new(Pair::new(keys, credentials)?))))
    }

    pub(crate) fn change(&self, keys: &NodeKeys, credentials: &Credentials) -> Result<(), NetError> {
        let pair = Pair::new(keys, credentials)?;
        *self.0.write() = pair;
        Ok(())
    }

    fn pair(&self) -> Pair {
        self.0.read().clone()
    }
}

impl Pair {
    fn new(keys: &NodeKeys, credentials: &Credentials) -> Result<Self, NetError> {
        let key =
            provider().key_provider.load_private_key(PrivateKeyDer::from(keys.tls_key())).map_err(config_error)?;
        let certified = |certificate: &[u8]| {
            let chain = [certificate, credentials.authority.certificate()];
            let chain = chain.into_iter().map(|c| CertificateDer::from(c.to_vec())).collect();
            let certified = CertifiedKey::new(chain, Arc::clone(&key));
            certified.keys_match().map_err(config_error)?;
            Ok::<_, NetError>(Arc::new(certified))
        };
        let to_members = certified(&credentials.certificate)?;
        let to_newcomers =
            credentials.next.as_ref().map_or_else(|| Ok(Arc::clone(&to_members)), |next| certified(next))?;
        Ok(Self { to_members, to_newcomers })
    }
}

impl ResolvesServerCert for CertResolver {
    fn resolve(&self, hello: ClientHello<'_>) -> Option<Arc<CertifiedKey>> {
        let joins = hello.alpn().is_some_and(|mut protocols| protocols.any(|protocol| protocol == JOIN));
        let Pair { to_members, to_newcomers } = self.pair();
        Some(if joins { to_newcomers } else { to_members })
    }
}

impl ResolvesClientCert for CertResolver {
    fn resolve(&self, _authorities: &[&[u8]], _schemes: &[SignatureScheme]) -> Option<Arc<CertifiedKey>> {
        Some(self.pair().to_members)
    }

    fn has_certs(&self) -> bool {
        true
    }
}

fn config_error(error: impl fmt::Display) -> NetError {
    NetError::Keys(error.to_string())
}

/// The server configuration for all protocols.
pub(crate) fn server(resolver: &Arc<CertResolver>, book: &Arc<Book>) -> Result<quinn::ServerConfig, NetError> {
    // A stale certificate is enough for a handover or a question about a duplicate. `serve` rejects it otherwise.
    let verifier = MemberVerifier::new(book, Verify::Key);
    let mut tls = rustls::ServerConfig::builder_with_provider(provider())
        .with_protocol_versions(&[&rustls::version::TLS13])
        .map_err(config_error)?
        .with_client_cert_verifier(verifier)
        .with_cert_resolver(Arc::clone(resolver) as Arc<dyn ResolvesServerCert>);
    tls.alpn_protocols = vec![MEMBER.to_vec(), HANDOVER.to_vec(), JOIN.to_vec(), VOUCHERS.to_vec(), DUPLICATE.to_vec()];
    tls.max_early_data_size = 0;
    tls.session_storage = Arc::new(NoServerSessionStorage {});
    tls.send_tls13_tickets = 0;
    let mut config = quinn::ServerConfig::with_crypto(Arc::new(QuicServerConfig::try_from(tls).map_err(config_error)?));
    config.transport_config(transport(STREAM_WINDOW, UNAUTHENTICATED_WINDOW));
    Ok(config)
}

/// The client configuration for links.
pub(crate) fn client(resolver: &Arc<CertResolver>, book: &Arc<Book>) -> Result<quinn::ClientConfig, NetError> {
    member_client(resolver, book, Verify::All, MEMBER)
}

/// The client configuration for requests, with a smaller window per stream.
pub(crate) fn request_client(client: &quinn::ClientConfig) -> quinn::ClientConfig {
    let mut config = client.clone();
    config.transport_config(transport(RESPONSE_WINDOW, CONNECTION_WINDOW));
    config
}

/// The client configuration for fetching the current CA from a member.
pub(crate) fn handover_client(resolver: &Arc<CertResolver>, book: &Arc<Book>) -> Result<quinn::ClientConfig, NetError> {
    member_client(resolver, book, Verify::Key, HANDOVER)
}

/// The client configuration for asking about a duplicate. A copy that stays out renews no certificate.
pub(crate) fn duplicate_client(
    resolver: &Arc<CertResolver>,
    book: &Arc<Book>,
) -> Result<quinn::ClientConfig, NetError> {
    member_client(resolver, book, Verify::Key, DUPLICATE)
}

fn member_client(
    resolver: &Arc<CertResolver>,
    book: &Arc<Book>,
    verify: Verify,
    protocol: &[u8],
) -> Result<quinn::ClientConfig, NetError> {
    let resolver = Arc::clone(resolver) as Arc<dyn ResolvesClientCert>;
    finish_client(client_builder(MemberVerifier::new(book, verify))?.with_client_cert_resolver(resolver), protocol)
}

/// The client configuration for presenting vouchers. It sends no certificate, because the peer would reject it.
pub(crate) fn voucher_client(book: &Arc<Book>) -> Result<quinn::ClientConfig, NetError> {
    finish_client(client_builder(MemberVerifier::new(book, Verify::Key))?.with_no_client_auth(), VOUCHERS)
}

/// The client configuration for joining. The flag is set if a host of another cluster replies.
pub(crate) fn join_client(fingerprint: [u8; 32]) -> Result<(quinn::ClientConfig, Arc<AtomicBool>), NetError> {
    let mismatch = Arc::new(AtomicBool::new(false));
    let verifier = FingerprintVerifier { fingerprint, provider: provider(), mismatch: Arc::clone(&mismatch) };
    Ok((finish_client(client_builder(Arc::new(verifier))?.with_no_client_auth(), JOIN)?, mismatch))
}

/// Starts a client configuration that verifies servers with `verifier`.
fn client_builder(
    verifier: Arc<dyn ServerCertVerifier>,
) -> Result<ConfigBuilder<rustls::ClientConfig, WantsClientCert>, NetError> {
    let builder = rustls::ClientConfig::builder_with_provider(provider());
    let builder = builder.with_protocol_versions(&[&rustls::version::TLS13]).map_err(config_error)?;
    Ok(builder.dangerous().with_custom_certificate_verifier(verifier))
}

fn finish_client(mut tls: rustls::ClientConfig, protocol: &[u8]) -> Result<quinn::ClientConfig, NetError> {
    tls.alpn_protocols = vec![protocol.to_vec()];
    tls.resumption = Resumption::disabled();
    tls.enable_early_data = false;
    tls.enable_sni = true;
    let mut config = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).map_err(config_error)?));
    config.transport_config(transport(STREAM_WINDOW, CONNECTION_WINDOW));
    Ok(config)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Dials once and waits for any session tickets from the server.
    async fn visit(endpoint: &quinn::Endpoint, config: &quinn::ClientConfig, node: NodeId, at: std::net::SocketAddr) {
        let connecting = endpoint.connect_with(config.clone(), at, &expected_name(node)).unwrap();
        let Err(connecting) = connecting.into_0rtt() else { panic!("early data would be sent, which can be replayed") };
        let connection = connecting.await.unwrap();
        tokio::time::sleep(Duration::from_millis(50)).await;
        connection.close(VarInt::from_u32(0), b"seen");
    }

    #[tokio::test]
    async fn server_offers_no_tls_resumption_or_early_data() {
        let keys = NodeKeys::generate().unwrap();
        let credentials = Credentials::create_cluster(&keys).unwrap();
        let book = Arc::new(Book::new(Anchor::new(&credentials).unwrap()));
        let entry = dunlin_gossip::model::RosterEntry {
            node: keys.id(),
            name: dunlin_gossip::model::NodeName::new("n").unwrap(),
            certificate: credentials.certificate.to_vec(),
            seal_key: keys.seal_key(),
            addresses: Vec::new(),
            admitted_by: None,
            token: None,
            at: dunlin_gossip::time::Wall(0),
        };
        book.admit(&entry, &[]).unwrap();
        let resolver = CertResolver::new(&keys, &credentials).unwrap();
        let loopback = std::net::SocketAddr::from(([127, 0, 0, 1], 0));
        let host = quinn::Endpoint::server(server(&resolver, &book).unwrap(), loopback).unwrap();
        let at = host.local_addr().unwrap();
        let serving = tokio::spawn(async move {
            while let Some(incoming) = host.accept().await {
                incoming.await.unwrap().closed().await;
            }
        });
        // A client that tries to resume and to send early data.
        let mut tls = rustls::ClientConfig::builder_with_provider(provider())
            .with_protocol_versions(&[&rustls::version::TLS13])
            .unwrap()
            .dangerous()
            .with_custom_certificate_verifier(MemberVerifier::new(&book, Verify::All))
            .with_client_cert_resolver(Arc::clone(&resolver) as Arc<dyn ResolvesClientCert>);
        tls.alpn_protocols = vec![MEMBER.to_vec()];
        tls.resumption = Resumption::in_memory_sessions(8);
        tls.enable_early_data = true;
        let eager = quinn::ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
        let endpoint = quinn::Endpoint::client(loopback).unwrap();
        for _ in 0..3 {
            visit(&endpoint, &eager, keys.id(), at).await;
        }
        serving.abort();
    }
}
