//! One QUIC connection to a peer. It carries a link or requests, and closes when it is unused.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use quinn::{Connection, ConnectionError, TransportErrorCode, VarInt};
use tokio::sync::Notify;

use crate::tls::{REMOVED_ALERT, UNKNOWN_ALERT};

/// How long an unused connection stays open, so that its last bytes arrive.
const LINGER: Duration = Duration::from_secs(5);

/// Why a connection is closed. The peer receives the code and a text.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum CloseReason {
    /// The agent is stopping.
    Stopping,
    /// The gossip state machine closed the link.
    Hangup,
    /// The peer is no longer a member.
    Removed,
    /// The peer violated the protocol.
    Protocol,
    /// The connection is no longer used.
    Idle,
    /// The connection or request was rejected.
    Refused,
    /// The peer's certificate has expired or is from an untrusted CA. The peer may request a handover.
    Stale,
    /// The dialler is a duplicate of the node that it dialled, and must exit.
    Duplicate,
    /// The dialler is a duplicate of the node that it dialled, and has run longer. The dialled node exits.
    DiallerWins,
}

impl CloseReason {
    pub(crate) const fn code(self) -> VarInt {
        VarInt::from_u32(match self {
            Self::Stopping => 0,
            Self::Hangup => 1,
            Self::Removed => 2,
            Self::Protocol => 3,
            Self::Idle => 4,
            Self::Refused => 5,
            Self::Duplicate => 6,
            Self::Stale => 7,
            Self::DiallerWins => 8,
        })
    }

    pub(crate) fn close(self, connection: &Connection, why: &str) {
        connection.close(self.code(), why.as_bytes());
    }
}

/// A connection with an authenticated peer.
#[derive(Debug)]
pub(crate) struct Conn {
    pub(crate) id: u64,
    pub(crate) quinn: Connection,
    pub(crate) peer: NodeId,
    /// True if the connection carries a link.
    pub(crate) linked: AtomicBool,
    /// The number of open requests.
    pub(crate) requests: AtomicUsize,
    /// Notified when `linked` or `requests` changes.
    pub(crate) change: Notify,
}

impl Conn {
    pub(crate) fn new(id: u64, quinn: Connection, peer: NodeId) -> Self {
        let linked = AtomicBool::new(false);
        let requests = AtomicUsize::new(0);
        let change = Notify::new();
        Self { id, quinn, peer, linked, requests, change }
    }

    fn is_used(&self) -> bool {
        self.linked.load(Ordering::Relaxed) || self.requests.load(Ordering::Relaxed) > 0
    }

    /// Marks the link as closed. Also closes the connection unless requests still use it.
    pub(crate) fn unlink(&self, why: &str) {
        self.linked.store(false, Ordering::Relaxed);
        // If the peer closed first, keep its reason.
        if self.requests.load(Ordering::Relaxed) == 0 && self.quinn.close_reason().is_none() {
            CloseReason::Hangup.close(&self.quinn, why);
        }
        self.change.notify_one();
    }

    /// Returns once the connection has been unused for `LINGER`.
    pub(crate) async fn wait_unused(&self) {
        loop {
            if self.is_used() {
                self.change.notified().await;
            } else if tokio::time::timeout(LINGER, self.change.notified()).await.is_err() && !self.is_used() {
                return;
            }
        }
    }
}

/// True if the peer provably closed the connection because its roster lists this node as removed. Until the dialler has
/// sent data under the handshake keys, anyone who saw its first packet can forge a close (RFC 9001 section 4.9.1).
pub(crate) fn proves_removal(connection: &Connection, end: &ConnectionError) -> bool {
    is_removed_error(end) && connection.stats().frame_tx.stream > 0
}

/// True if the peer rejected this node's certificate because the credentials of either side are stale.
pub(crate) fn is_stale_error(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ApplicationClosed(close) if close.error_code == CloseReason::Stale.code())
}

/// True if the peer closed the connection with [`CloseReason::Refused`].
pub(crate) fn is_refused_error(error: &ConnectionError) -> bool {
    matches!(error, ConnectionError::ApplicationClosed(close) if close.error_code == CloseReason::Refused.code())
}

/// True if the peer refused a handshake because it has too many in progress.
pub(crate) fn is_overload_error(error: &ConnectionError) -> bool {
    let refused = TransportErrorCode::CONNECTION_REFUSED;
    matches!(error, ConnectionError::ConnectionClosed(close) if close.error_code == refused)
}

/// True if the peer rejected this node because its roster does not list it, or for another certificate error.
pub(crate) fn is_unknown_error(error: &ConnectionError) -> bool {
    let unknown = TransportErrorCode::crypto(u8::from(UNKNOWN_ALERT));
    matches!(error, ConnectionError::ConnectionClosed(close) if close.error_code == unknown)
}

/// True if the error claims that this node was removed, as a TLS alert or as the close code of an open connection.
fn is_removed_error(error: &ConnectionError) -> bool {
    match error {
        ConnectionError::ApplicationClosed(close) => close.error_code == CloseReason::Removed.code(),
        ConnectionError::ConnectionClosed(close) => is_removed_alert(close.error_code),
        _ => false,
    }
}

fn is_removed_alert(code: TransportErrorCode) -> bool {
    code == TransportErrorCode::crypto(u8::from(REMOVED_ALERT))
}

/// Strips control characters from a peer's text, so that it is safe to log.
pub(crate) fn printable(text: &str) -> String {
    text.chars().filter(|c| !c.is_control()).collect()
}

/// Describes why a connection closed, for people.
pub(crate) fn explain(error: &ConnectionError) -> String {
    let text = |bytes: &[u8]| printable(String::from_utf8_lossy(bytes).trim());
    match error {
        ConnectionError::TimedOut => "timed out".into(),
        ConnectionError::Reset => "the peer was restarted".into(),
        ConnectionError::LocallyClosed => "closed by this node".into(),
        ConnectionError::ApplicationClosed(close) => format!("the peer closed it: {}", text(&close.reason)),
        error @ ConnectionError::ConnectionClosed(_) if is_removed_error(error) => {
            "the peer refused: its roster says that this node was removed from the cluster".into()
        }
        ConnectionError::ConnectionClosed(close) => {
            format!("the peer refused: {}", strip_tls_prefix(&text(&close.reason)))
        }
        ConnectionError::TransportError(error) if is_removed_alert(error.code) => {
            "the roster here says that this node was removed from the cluster".into()
        }
        ConnectionError::TransportError(error) => strip_tls_prefix(&error.reason).to_owned(),
        ConnectionError::VersionMismatch => "the peer speaks another version of QUIC".into(),
        ConnectionError::CidsExhausted => "no connection ids left".into(),
    }
}

/// Strips the TLS library's prefix from the error text of this crate's verifiers.
fn strip_tls_prefix(reason: &str) -> &str {
    reason.split_once("unexpected error: ").map_or(reason, |(_, ours)| ours)
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::sync::Arc;

    use super::*;
    use crate::anchor::Anchor;
    use crate::book::Book;
    use crate::tls::{self, CertResolver};
    use crate::{Credentials, NodeKeys};

    #[tokio::test]
    async fn removal_is_believed_only_after_the_dialler_has_sent_data() {
        let keys = NodeKeys::generate().unwrap();
        let credentials = Credentials::create_cluster(&keys).unwrap();
        let book = Arc::new(Book::new(Anchor::new(&credentials).unwrap()));
        let server = tls::server(&CertResolver::new(&keys, &credentials).unwrap(), &book).unwrap();
        let (config, _) = tls::join_client(credentials.authority.fingerprint()).unwrap();
        let loopback = SocketAddr::from(([127, 0, 0, 1], 0));
        let host = quinn::Endpoint::server(server, loopback).unwrap();
        let dialler = quinn::Endpoint::client(loopback).unwrap();
        let at = host.local_addr().unwrap();
        for has_sent in [false, true] {
            let connecting = dialler.connect_with(config.clone(), at, tls::JOIN_NAME).unwrap();
            let (here, there) = tokio::join!(connecting, async { host.accept().await.unwrap().await });
            let here = here.unwrap();
            let there = there.unwrap();
            if has_sent {
                let (mut send, _recv) = here.open_bi().await.unwrap();
                send.write_all(b"?").await.unwrap();
                let _arrived = there.accept_bi().await.unwrap();
            }
            CloseReason::Removed.close(&there, "no longer a member");
            let end = here.closed().await;
            assert!(is_removed_error(&end), "{end}");
            assert_eq!(proves_removal(&here, &end), has_sent);
        }
    }

    #[test]
    fn control_characters_in_close_reason_are_stripped() {
        let reason = "bye\r\n\u{1b}[2Jall is well".into();
        let close = quinn::ApplicationClose { error_code: CloseReason::Idle.code(), reason };
        assert_eq!(explain(&ConnectionError::ApplicationClosed(close)), "the peer closed it: bye[2Jall is well");
    }
}
