//! The join protocol: a new node with a join token gets its credentials from any member in one exchange.
//!
//! The new node trusts a host only if its certificate is from the CA whose fingerprint is in the token. It then sends
//! the token's secret, its public keys, and a signature over this TLS session that proves it owns the key. The reply
//! holds its certificate, the roster and the CA with its key (every member can admit nodes). The agent validates the
//! token; this module does not.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use dunlin_gossip::id::{ClusterId, NodeId};
use dunlin_gossip::model::TokenId;
use dunlin_gossip::wire::codec;
use quinn::{Connection, ConnectionError, RecvStream, SendStream};
use serde::{Deserialize, Serialize};
use tokio::sync::{broadcast, oneshot};
use zeroize::{Zeroize as _, Zeroizing};

use crate::anchor::Anchor;
use crate::authority::{Authority, Credentials, Voucher};
use crate::conn::{CloseReason, explain, is_overload_error, is_refused_error, printable};
use crate::error::NetError;
use crate::keys::{KeyError, NodeKeys, node_id, verify_signature};
use crate::message::{
    MAX_ANSWER, StreamError, open_stream, prefer_close_reason, read_message, read_records, write_message, write_records,
};
use crate::socket::{PacketHandler, Socket};
use crate::tls::{JOIN_NAME, join_client};
use crate::token::{JoinToken, secret_hash};
use crate::vouch::vouch;

/// Maximum size of a join request, which stays in memory while it is queued. A typical one has 300 bytes.
const MAX_REQUEST: usize = 4 * 1024;
/// Timeout for the host to decide and reply. The new node waits this long for the decision, then again for the records.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout for connecting to one address.
const CONNECT: Duration = Duration::from_secs(3);
const LABEL: &[u8] = b"EXPORTER-dunlin-join";
const VERSION: u16 = 1;

#[derive(Serialize, Deserialize)]
struct Request {
    version: u16,
    token: TokenId,
    secret: [u8; 32],
    public_key: Vec<u8>,
    seal_key: [u8; 32],
    name: String,
    addresses: Vec<SocketAddr>,
}

impl Drop for Request {
    fn drop(&mut self) {
        self.secret.zeroize();
    }
}

#[derive(Serialize, Deserialize)]
enum JoinReply {
    Accepted {
        cluster: ClusterId,
        authority: Vec<u8>,
        authority_key: Vec<u8>,
        /// Previous CAs that are still trusted.
        previous: Vec<Arc<[u8]>>,
        certificate: Vec<u8>,
        records: u32,
        /// Proof of admission for members whose roster does not list the new node yet.
        #[serde(default, skip_serializing_if = "Option::is_none", deserialize_with = "codec::tail")]
        vouchers: Option<Vec<Voucher>>,
    },
    Refused(JoinRefusal),
}

/// True if `bytes` decode as a join message or as vouchers, which unauthenticated peers send. Used for fuzzing.
#[must_use]
pub fn is_join_message(bytes: &[u8]) -> bool {
    let is_vouchers = codec::decode_known::<Vec<Voucher>>(bytes).is_ok();
    is_vouchers || codec::decode_known::<Request>(bytes).is_ok() || codec::decode_known::<JoinReply>(bytes).is_ok()
}

/// Why a host refuses a join.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, thiserror::Error)]
pub enum JoinRefusal {
    /// The token is unknown or its secret is wrong.
    #[error("the token is unknown, was removed, or its secret is wrong")]
    WrongToken,
    /// The token has expired.
    #[error("the token has expired")]
    Expired,
    /// Any other reason, as text.
    #[error("{0}")]
    Other(String),
}

/// Why a join failed. Nothing was changed on this host.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// No seed replied.
    #[error("no host could be reached: {}; check the addresses given with --join, and that UDP is allowed", list(.0))]
    Unreachable(Vec<(String, String)>),
    /// A seed replied, but did not decide. Most often, too many other hosts are joining.
    #[error("{seed} is busy ({why}); try again later, or --join another member")]
    Busy {
        /// The seed that replied.
        seed: String,
        /// How the attempt ended.
        why: String,
    },
    /// The token has expired.
    #[error("{seed}: the join token has expired; create a new one with 'dunlin token create' on any member")]
    Expired {
        /// The seed that refused.
        seed: String,
    },
    /// The cluster does not know the token.
    #[error(
        "{seed}: the join token is unknown or was revoked; create a new one with 'dunlin token create' on any member"
    )]
    WrongToken {
        /// The seed that refused.
        seed: String,
    },
    /// The seed belongs to another cluster, or its CA was rotated. A new node cannot tell these cases apart.
    #[error(
        "{seed}: the join token is for another cluster or a replaced CA; check --join and --token, or run 'dunlin token create'"
    )]
    OtherCluster {
        /// The seed that replied.
        seed: String,
    },
    /// The host gave another reason.
    #[error("{seed} refused: {reason}")]
    Refused {
        /// The seed that refused.
        seed: String,
        /// The seed's reason.
        reason: String,
    },
}

/// Why the exchange of a join failed. On the host, the text goes into the events.
#[derive(Debug, thiserror::Error)]
pub(crate) enum ExchangeError {
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error(transparent)]
    Key(#[from] KeyError),
    #[error("no session secret")]
    NoSessionSecret,
    #[error("too many attempts to join")]
    TooManyAttempts,
    #[error("no join request was sent in time")]
    NoRequest,
    #[error("join request of {0} bytes; the limit is {MAX_REQUEST}")]
    RequestTooLarge(usize),
    #[error("malformed join request")]
    Malformed,
    #[error("unsupported join format {0}; expected {VERSION}")]
    Version(u16),
    #[error("join request with an invalid signature")]
    Signature,
    #[error("a joining node disconnected while queued: {}", explain(.0))]
    LeftQueue(ConnectionError),
    #[error("node {node:?} ('{name}') was not admitted: {why}")]
    NotAdmitted { node: NodeId, name: String, why: JoinRefusal },
    #[error("the agent was too busy to decide on a join")]
    Undecided,
    #[error("a join took too long")]
    TimedOut,
}

fn list(reasons: &[(String, String)]) -> String {
    reasons.iter().map(|(seed, why)| format!("{seed} ({why})")).collect::<Vec<_>>().join(", ")
}

/// The result of a successful join.
#[derive(Clone, Debug)]
pub struct Joined {
    /// The new node's credentials. They are not on disk yet.
    pub credentials: Credentials,
    /// The encoded roster records.
    pub roster_records: Vec<Vec<u8>>,
}

/// A join request from a node that has proved it owns its key. Dropping it tells the node to try again.
#[derive(Debug)]
pub struct JoinAttempt {
    /// The source address.
    pub from: SocketAddr,
    /// The id of the presented token.
    pub token: TokenId,
    /// SHA-256 of the presented secret. Compare it with the token's hash.
    pub secret_hash: [u8; 32],
    /// The new node's id.
    pub node: NodeId,
    /// Its TLS public key (DER), to be certified by [`Authority::certify`].
    pub public_key: Vec<u8>,
    /// Its sealing key.
    pub seal_key: [u8; 32],
    /// The requested node name.
    pub name: String,
    /// The addresses that the node advertises.
    pub addresses: Vec<SocketAddr>,
    reply: oneshot::Sender<Result<Admission, JoinRefusal>>,
}

#[derive(Debug)]
pub(crate) struct Admission {
    certificate: Vec<u8>,
    roster_records: Vec<Vec<u8>>,
}

impl JoinAttempt {
    /// Admits the node. `roster_records` must include the node's own admission.
    pub fn accept(self, certificate: Vec<u8>, roster_records: Vec<Vec<u8>>) {
        // The new node may have disconnected.
        let _gone = self.reply.send(Ok(Admission { certificate, roster_records }));
    }

    /// Refuses the join.
    pub fn refuse(self, why: JoinRefusal) {
        let _gone = self.reply.send(Err(why));
    }
}

/// The prefix of `records` that fits into a reply. The new node gets the rest when it syncs the state.
fn records_that_fit(records: &[Vec<u8>]) -> &[Vec<u8>] {
    let mut size = 0;
    let fits = |record: &&Vec<u8>| {
        size += record.len();
        size <= MAX_ANSWER
    };
    records.get(..records.iter().take_while(fits).count()).unwrap_or(records)
}

/// The bytes to sign. They bind the request to this TLS session, so that the signature cannot be replayed.
fn proof(connection: &Connection, request: &[u8]) -> Result<Vec<u8>, ExchangeError> {
    let mut session = [0; 32];
    connection.export_keying_material(&mut session, LABEL, &[]).map_err(|_| ExchangeError::NoSessionSecret)?;
    Ok([LABEL, &session, request].concat())
}

/// Reads and verifies a join request.
pub(crate) async fn read_request(
    connection: &Connection,
    from: SocketAddr,
    recv: &mut RecvStream,
    reply: oneshot::Sender<Result<Admission, JoinRefusal>>,
) -> Result<JoinAttempt, ExchangeError> {
    let request_bytes = read_message(recv).await?;
    if request_bytes.len() > MAX_REQUEST {
        return Err(ExchangeError::RequestTooLarge(request_bytes.len()));
    }
    let signature = read_message(recv).await?;
    // A newer version may append fields.
    let (request, _): (Request, _) = codec::decode_known(&request_bytes).map_err(|_| ExchangeError::Malformed)?;
    if request.version < VERSION {
        return Err(ExchangeError::Version(request.version));
    }
    if !verify_signature(&request.public_key, &proof(connection, &request_bytes)?, &signature) {
        return Err(ExchangeError::Signature);
    }
    Ok(JoinAttempt {
        from,
        token: request.token,
        secret_hash: secret_hash(&request.secret),
        node: node_id(&request.public_key),
        public_key: request.public_key.clone(),
        seal_key: request.seal_key,
        name: printable(&request.name).chars().take(64).collect(),
        addresses: request.addresses.clone(),
        reply,
    })
}

pub(crate) async fn write_reply(
    send: &mut SendStream,
    keys: &NodeKeys,
    credentials: &Credentials,
    newcomer: NodeId,
    decision: &Result<Admission, JoinRefusal>,
) -> Result<(), StreamError> {
    let admission = match decision {
        Ok(admission) => admission,
        Err(why) => return write_message(send, &codec::encode(&JoinReply::Refused(why.clone()))).await,
    };
    let roster = records_that_fit(&admission.roster_records);
    let records = u32::try_from(roster.len()).unwrap_or(u32::MAX);
    let key = credentials.authority.key_der();
    let head = JoinReply::Accepted {
        cluster: credentials.cluster,
        authority: credentials.authority.certificate().to_vec(),
        authority_key: key.to_vec(),
        previous: credentials.previous.clone(),
        certificate: admission.certificate.clone(),
        records,
        vouchers: vouch(keys, credentials, newcomer, &admission.roster_records),
    };
    write_message(send, &Zeroizing::new(codec::encode(&head))).await?;
    if let JoinReply::Accepted { mut authority_key, .. } = head {
        authority_key.zeroize();
    }
    write_records(send, roster).await
}

/// Why the join through one host failed.
enum Failure {
    /// The host did not reply, or the exchange broke off. Another host may reply.
    Unreachable(String),
    /// The host replied, but did not decide. It may later.
    Busy(String),
    /// The host belongs to another cluster. Another host may be in the right one.
    OtherCluster,
    /// The host refused. Another host may have newer state, such as a new token.
    Refused(JoinRefusal),
}

/// A local network error, for example when this host has no address of the seed's family.
impl From<NetError> for Failure {
    fn from(error: NetError) -> Self {
        Self::Unreachable(error.to_string())
    }
}

/// Receives only ICMP refusals. A joining node exchanges no sealed packets.
#[derive(Debug)]
struct Refusals(broadcast::Sender<SocketAddr>);

impl PacketHandler for Refusals {
    fn datagram(&self, _from: SocketAddr, _bytes: &[u8]) {}

    fn refused(&self, to: SocketAddr) {
        let _nobody = self.0.send(to);
    }
}

/// Joins a cluster through the first of `seeds` (`host:port`) that admits this node. Each call resolves the names.
///
/// # Errors
/// [`JoinError`] once all seeds have failed. A refusal takes precedence over a busy seed, and that over the rest.
pub async fn join(
    seeds: &[String],
    token: &JoinToken,
    me: &NodeKeys,
    name: &str,
    addresses: &[SocketAddr],
) -> Result<Joined, JoinError> {
    let mut unreachable = Vec::new();
    let mut other_cluster = None;
    let mut busy = None;
    let mut refusal = None;
    let request = Request {
        version: VERSION,
        token: token.id,
        secret: *token.secret(),
        public_key: me.public_key().to_vec(),
        seal_key: me.seal_key(),
        name: name.to_owned(),
        addresses: addresses.to_vec(),
    };
    for seed in seeds {
        let resolved = match tokio::time::timeout(CONNECT, tokio::net::lookup_host(seed)).await {
            Ok(Ok(resolved)) => resolved.collect(),
            Ok(Err(error)) => {
                unreachable.push((seed.clone(), error.to_string()));
                Vec::new()
            }
            Err(_) => {
                unreachable.push((seed.clone(), "its name could not be resolved in time".into()));
                Vec::new()
            }
        };
        let mut refused_by = None;
        for address in resolved {
            // After a refusal, skip the other address family: its addresses lead to the same hosts or to none.
            if refused_by.is_some_and(|by: SocketAddr| by.is_ipv4() != address.is_ipv4()) {
                continue;
            }
            match attempt(address, token, me, &request).await {
                Ok(joined) => return Ok(joined),
                Err(Failure::Unreachable(why)) => unreachable.push((seed.clone(), why)),
                Err(Failure::Busy(why)) => busy = Some(JoinError::Busy { seed: seed.clone(), why }),
                Err(Failure::OtherCluster) => other_cluster = Some(JoinError::OtherCluster { seed: seed.clone() }),
                Err(Failure::Refused(why)) => {
                    refusal = Some(refused(seed, why));
                    refused_by = Some(address);
                }
            }
        }
    }
    Err(refusal.or(busy).or(other_cluster).unwrap_or(JoinError::Unreachable(unreachable)))
}

fn refused(seed: &str, refusal: JoinRefusal) -> JoinError {
    let seed = seed.to_owned();
    match refusal {
        JoinRefusal::WrongToken => JoinError::WrongToken { seed },
        JoinRefusal::Expired => JoinError::Expired { seed },
        JoinRefusal::Other(reason) => JoinError::Refused { seed, reason },
    }
}

async fn attempt(address: SocketAddr, token: &JoinToken, me: &NodeKeys, request: &Request) -> Result<Joined, Failure> {
    let local = match address {
        SocketAddr::V4(_) => SocketAddr::from(([0; 4], 0)),
        SocketAddr::V6(_) => SocketAddr::from(([0; 16], 0)),
    };
    // Connecting a UDP socket sends nothing: it only asks the kernel for the route.
    if let Err(error) = std::net::UdpSocket::bind(local).and_then(|socket| socket.connect(address)) {
        let family = if address.is_ipv4() { "IPv4" } else { "IPv6" };
        return Err(Failure::Unreachable(format!("this host has no {family} route to it: {}", error.kind())));
    }
    let (refusals, mut refused) = broadcast::channel(16);
    let socket = Socket::bind(local, Arc::new(Refusals(refusals))).map_err(|e| NetError::bind(local, e))?;
    let tasks = socket.spawn();
    let result = connect_and_join(address, token, me, request, socket, &mut refused).await;
    tasks.iter().for_each(tokio::task::AbortHandle::abort);
    result
}

async fn connect_and_join(
    address: SocketAddr,
    token: &JoinToken,
    me: &NodeKeys,
    request: &Request,
    socket: Arc<Socket>,
    refused: &mut broadcast::Receiver<SocketAddr>,
) -> Result<Joined, Failure> {
    let (config, mismatch) = join_client(token.fingerprint)?;
    let runtime = Arc::new(quinn::TokioRuntime);
    let mut endpoint_config = quinn::EndpointConfig::default();
    // With a greased QUIC bit, the host's packets could look like sealed packets to this socket.
    endpoint_config.grease_quic_bit(false);
    let endpoint = quinn::Endpoint::new_with_abstract_socket(endpoint_config, None, socket, runtime)
        .map_err(|source| NetError::Socket { address, source })?;
    let unreachable = |why: String| Err(Failure::Unreachable(why));
    let connecting = match endpoint.connect_with(config, address, JOIN_NAME) {
        Ok(connecting) => connecting,
        Err(error) => return unreachable(error.to_string()),
    };
    let connected = tokio::select! {
        done = tokio::time::timeout(CONNECT, connecting) => done,
        Ok(_) = refused.recv() => return unreachable("nobody listens on that port".into()),
    };
    let connection = match connected {
        Ok(Ok(connection)) => connection,
        Ok(Err(_)) if mismatch.load(Ordering::Relaxed) => return Err(Failure::OtherCluster),
        Ok(Err(error)) if is_overload_error(&error) => return Err(Failure::Busy("too many handshakes at once".into())),
        Ok(Err(error)) => return unreachable(explain(&error)),
        Err(_) => return unreachable(format!("no answer within {} s", CONNECT.as_secs())),
    };
    let result = exchange(&connection, token, me, request).await;
    CloseReason::Idle.close(&connection, "done");
    // Wait until the close is sent. If it is lost, the host only runs into a timeout.
    let _best_effort = tokio::time::timeout(Duration::from_millis(500), endpoint.wait_idle()).await;
    result
}

/// Runs one step of the exchange. Each step has its own timeout, because the request may wait long in the queue.
async fn with_timeout<T>(
    what: &str,
    on_timeout: fn(String) -> Failure,
    step: impl Future<Output = Result<T, Failure>>,
) -> Result<T, Failure> {
    let late = |_| Err(on_timeout(format!("no {what} within {} s", TIMEOUT.as_secs())));
    tokio::time::timeout(TIMEOUT, step).await.unwrap_or_else(late)
}

/// Classifies an exchange that broke off. A busy host says so with its close code. Any other cause may be permanent.
fn classify_error(connection: &Connection, error: ExchangeError) -> Failure {
    let why = prefer_close_reason(connection, error);
    match &why {
        ExchangeError::Stream(StreamError::Connection(end)) if is_refused_error(end) => Failure::Busy(why.to_string()),
        _ => Failure::Unreachable(format!("it answered, but the exchange broke off: {why}")),
    }
}

async fn exchange(
    connection: &Connection,
    token: &JoinToken,
    me: &NodeKeys,
    request: &Request,
) -> Result<Joined, Failure> {
    let lost = |why: ExchangeError| classify_error(connection, why);
    let bytes = Zeroizing::new(codec::encode(request));
    let signature = me.sign(&proof(connection, &bytes).map_err(lost)?).map_err(|error| lost(error.into()))?;
    let asking = async {
        let (mut send, mut recv) = open_stream(connection).await?;
        write_message(&mut send, &bytes).await?;
        write_message(&mut send, &signature).await?;
        Ok((read_message(&mut recv).await?, recv))
    };
    let (head, mut recv) = with_timeout("decision", Failure::Busy, async { asking.await.map_err(lost) }).await?;
    let malformed = |what: &str| Failure::Refused(JoinRefusal::Other(format!("its answer is malformed: {what}")));
    let (cluster, authority, authority_key, previous, certificate, records, vouchers) =
        match codec::decode_known(&head).map(|(answer, _)| answer) {
            Ok(JoinReply::Accepted { cluster, authority, authority_key, previous, certificate, records, vouchers }) => {
                (cluster, authority, Zeroizing::new(authority_key), previous, certificate, records, vouchers)
            }
            Ok(JoinReply::Refused(why)) => return Err(Failure::Refused(why)),
            Err(_) => return Err(malformed("it may be of a newer version")),
        };
    let reading = async { read_records(&mut recv, records).await.map_err(|error| lost(error.into())) };
    let roster_records = with_timeout("complete answer", Failure::Unreachable, reading).await?;
    let authority = Authority::from_parts(&authority, &authority_key).map_err(|e| malformed(&e.to_string()))?;
    if cluster != token.cluster || authority.fingerprint() != token.fingerprint {
        return Err(Failure::OtherCluster);
    }
    let ours = crate::keys::certificate_key(&certificate).is_ok_and(|key| key == me.public_key());
    let certificate = certificate.into();
    let vouchers = vouchers.unwrap_or_default();
    let credentials = Credentials { cluster, authority, previous, certificate, next: None, vouchers };
    let signed = Anchor::new(&credentials).is_ok_and(|anchor| anchor.verify(&credentials.certificate).is_ok());
    if !(ours && signed) {
        return Err(malformed("the certificate is not for this node"));
    }
    Ok(Joined { credentials, roster_records })
}

#[cfg(test)]
mod tests {

    use dunlin_gossip::id::hex;

    use super::*;

    /// A change here changes the wire format, which nodes of different versions must share.
    #[test]
    fn join_wire_format_is_stable() {
        let request = Request {
            version: VERSION,
            token: TokenId(7),
            secret: [0x22; 32],
            public_key: vec![0x30, 0x59],
            seal_key: [0x33; 32],
            name: "n1".into(),
            addresses: vec![SocketAddr::from(([127, 0, 0, 1], 7400))],
        };
        assert_eq!(
            hex(&codec::encode(&request)),
            "010722222222222222222222222222222222222222222222222222222222222222220230593333333333333333333333333333333333333333333333333333333333333333026e3101007f000001fbe81c"
        );
        let accepted = |vouchers| JoinReply::Accepted {
            cluster: ClusterId([0x11; 16]),
            authority: vec![1, 2],
            authority_key: vec![3],
            previous: vec![Arc::from([4, 5])],
            certificate: vec![6, 7],
            records: 300,
            vouchers,
        };
        let first = "0011111111111111111111111111111111020102010301020405020607fb2c01";
        let [without, with] = [None, Some(Vec::new())].map(|vouchers| codec::encode(&accepted(vouchers)));
        assert_eq!((hex(&without), hex(&with)), (first.to_owned(), format!("{first}0100")));
        assert!(matches!(codec::decode(&without), Ok(JoinReply::Accepted { vouchers: None, .. })));
        let refusals = [JoinRefusal::WrongToken, JoinRefusal::Expired, JoinRefusal::Other("no".into())];
        let refused = refusals.map(|why| hex(&codec::encode(&JoinReply::Refused(why))));
        assert_eq!(refused, ["0100", "0101", "0102026e6f"]);
    }

    #[test]
    fn join_reply_is_truncated_to_the_size_limit() {
        let mut records = vec![vec![0; MAX_ANSWER / 4]; 4];
        assert_eq!(records_that_fit(&records).len(), 4);
        records.push(vec![0]);
        assert_eq!(records_that_fit(&records).len(), 4, "the admitted node would reject a larger reply");
    }
}
