//! The server side: inbound handshakes, joins, and the streams that peers open.
//!
//! A forgotten node may open a link to learn its status, but no request stream.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dunlin_gossip::id::NodeId;
use quinn::crypto::rustls::HandshakeData;
use quinn::{Connection, ConnectionError, Incoming, RecvStream, SendStream};
use rustls_pki_types::CertificateDer;
use tokio::sync::oneshot;

use crate::conn::{CloseReason, Conn, explain, is_stale_error, is_unknown_error, proves_removal};
use crate::duplicate::{self, Boot};
use crate::endpoint::{CLOSE_TIMEOUT, Inner};
use crate::event::NetEvent;
use crate::halves::{Guard, halves};
use crate::handover;
use crate::head::{self, Head};
use crate::join::{self, ExchangeError};
use crate::keys::certificate_key;
use crate::limits::{Host, Permit, Reservation};
use crate::message::{accept_stream, finish};
use crate::tls;
use crate::vouch::{self, VouchError};

/// Timeout for an inbound handshake, for a join request and for a stream's header.
const HEAD_TIMEOUT: Duration = Duration::from_secs(3);
/// Maximum time in the join queue. The new node gives up 10 s after its handshake if there is no decision.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(6);

/// Accepts connections until the endpoint closes.
pub(crate) async fn accept(inner: Arc<Inner>) {
    while let Some(incoming) = inner.endpoint.accept().await {
        let is_validated = incoming.remote_address_validated();
        // Source addresses can be spoofed, so all unvalidated addresses share the permits of one host.
        let from = if is_validated { incoming.remote_address().ip() } else { Ipv4Addr::UNSPECIFIED.into() };
        match inner.handshakes.take(Host::new(from, incoming.local_ip())) {
            Some(permit) => {
                tokio::spawn(receive(Arc::clone(&inner), incoming, permit));
            }
            None if is_validated => incoming.refuse(),
            // A real peer validates its address in one round trip (RFC 9000 section 8.1.2), then has its own permits.
            None => {
                let _already_validated = incoming.retry();
            }
        }
    }
}

async fn receive(inner: Arc<Inner>, incoming: Incoming, permit: Permit) {
    let from = incoming.remote_address();
    let from = SocketAddr::new(from.ip().to_canonical(), from.port());
    let Ok(connecting) = incoming.accept() else { return };
    let connection = match tokio::time::timeout(HEAD_TIMEOUT, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error @ ConnectionError::TransportError(_))) => {
            let reporter = &inner.packets.reporter;
            let why = explain(&error);
            if why.starts_with(tls::UNKNOWN) {
                reporter.report_unknown(from, &why);
            } else {
                reporter.report_rejected(from, &why);
            }
            return;
        }
        // The client disconnected or does not trust this node. Neither needs a report.
        Ok(Err(_)) | Err(_) => return,
    };
    drop(permit);
    let protocol =
        connection.handshake_data().and_then(|d| d.downcast::<HandshakeData>().ok()).and_then(|d| d.protocol);
    if protocol.as_deref() == Some(tls::JOIN) {
        return receive_newcomer(&inner, &connection, from).await;
    }
    if protocol.as_deref() == Some(tls::HANDOVER) {
        return receive_handover(&inner, &connection, from).await;
    }
    if protocol.as_deref() == Some(tls::VOUCHERS) {
        return receive_vouchers(&inner, &connection, from).await;
    }
    if protocol.as_deref() == Some(tls::DUPLICATE) {
        return duplicate::answer(&inner, &connection, from).await;
    }
    match peer_of(&inner, &connection) {
        Some((peer, Err(why))) => {
            let text = format!("the certificate is out of date, or this node is ({why})");
            CloseReason::Stale.close(&connection, &text);
            inner.packets.reporter.report_rejected(from, &format!("node {peer}: {text}"));
            inner.emit(NetEvent::Stale { peer }).await;
        }
        // The connection table keeps the connection alive.
        Some((peer, Ok(()))) => {
            inner.register(connection, peer);
        }
        None => {
            CloseReason::Refused.close(&connection, "members show a certificate that the roster admits");
            inner.packets.reporter.report_rejected(from, "a connection without a certificate that the roster admits");
        }
    }
}

/// The connection's peer, and whether its certificate is unexpired and from a trusted CA.
pub(crate) fn peer_of(inner: &Inner, connection: &Connection) -> Option<(NodeId, Result<(), rustls::Error>)> {
    let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    let certificate = chain.first()?;
    let peer = inner.book.allowed_peer(&certificate_key(certificate).ok()?)?;
    Some((peer, inner.book.anchor().verify(certificate)))
}

async fn receive_handover(inner: &Inner, connection: &Connection, from: SocketAddr) {
    let slot = inner.handovers.try_acquire().ok();
    let slot = slot.filter(|_| inner.handover_rate.pass(Host::of(connection), Instant::now()));
    let (Some((peer, _)), Some(_slot)) = (peer_of(inner, connection), slot) else {
        CloseReason::Refused.close(connection, "members alone, and not so often");
        return inner.packets.reporter.report_rejected(from, "CA request from a non-member, or too many");
    };
    let decide = async |asked| inner.emit(NetEvent::Handover(asked)).await;
    // Checked after the agent has replied, so that a node removed in the meantime gets nothing.
    let credentials = || peer_of(inner, connection).map(|_| inner.credentials());
    if let Err(why) = handover::serve(connection, peer, credentials, decide).await {
        inner.packets.reporter.report_rejected(from, &why.to_string());
    }
    CloseReason::Idle.close(connection, "done");
}

/// Receives vouchers, and passes the valid admission records to the agent.
async fn receive_vouchers(inner: &Inner, connection: &Connection, from: SocketAddr) {
    let receiving = async {
        let _reservation = inner.reserve_join(Host::of(connection)).ok_or(VouchError::TooManyAttempts)?;
        let cluster = inner.credentials().cluster;
        inner.emit(NetEvent::Vouched(vouch::receive(connection, cluster, &inner.book).await?)).await;
        Ok(())
    };
    match tokio::time::timeout(vouch::TIMEOUT, receiving).await.unwrap_or(Err(VouchError::TimedOut)) {
        Ok(()) => CloseReason::Idle.close(connection, "done"),
        Err(why) => {
            let why = why.to_string();
            CloseReason::Refused.close(connection, &why);
            inner.packets.reporter.report_unknown(from, &why);
        }
    }
}

async fn receive_newcomer(inner: &Inner, connection: &Connection, from: SocketAddr) {
    if let Err(why) = serve_newcomer(inner, connection, from).await {
        inner.packets.reporter.report_rejected(from, &why.to_string());
    }
    CloseReason::Idle.close(connection, "done");
}

impl Inner {
    /// Reserves a spot in the join queue, unless the host has exceeded its queue share or its rate limit. A rejection
    /// by the queue does not count against the rate limit.
    pub(crate) fn reserve_join(&self, from: Host) -> Option<Reservation<'_>> {
        self.joins.reserve(from).filter(|_| self.join_rate.pass(from, Instant::now()))
    }
}

/// Reads a join request, queues it, gets the agent's decision and replies.
async fn serve_newcomer(inner: &Inner, connection: &Connection, from: SocketAddr) -> Result<(), ExchangeError> {
    let refuse = || {
        CloseReason::Refused.close(connection, "too many attempts to join at once; try again in a moment");
        ExchangeError::TooManyAttempts
    };
    let host = Host::of(connection);
    let reservation = inner.reserve_join(host).ok_or_else(refuse)?;
    let (reply, decision) = oneshot::channel();
    let asking = async {
        let (send, mut recv) = accept_stream(connection).await?;
        let attempt = join::read_request(connection, from, &mut recv, reply).await?;
        Ok((send, recv, attempt))
    };
    // Read the request before taking a permit, so that a silent client blocks no other join.
    let asked = tokio::time::timeout(HEAD_TIMEOUT, asking).await;
    let (mut send, _recv, attempt) = asked.unwrap_or(Err(ExchangeError::NoRequest))?;
    let Some([host_permit, _permit]) = reservation.acquire(QUEUE_TIMEOUT).await else {
        // This node was too slow, and has not checked the token.
        inner.join_rate.refund(host);
        return Err(refuse());
    };
    if let Some(end) = connection.close_reason() {
        return Err(ExchangeError::LeftQueue(end));
    }
    let node = attempt.node;
    let name = attempt.name.clone();
    let credentials = inner.credentials();
    let exchange = async {
        inner.emit(NetEvent::Join(attempt)).await;
        let Ok(decision) = decision.await else {
            // A new node gives up after a refusal in the reply, but tries again after this close code.
            CloseReason::Refused.close(connection, "its agent has not decided");
            return Err(ExchangeError::Undecided);
        };
        if decision.is_ok() {
            // The limits of an address are for strangers. Many hosts with a valid token may be behind one NAT.
            inner.join_rate.refund(host);
            drop(host_permit);
        }
        let answering = async {
            join::write_reply(&mut send, &inner.keys, &credentials, node, &decision).await?;
            finish(&mut send, connection).await?;
            Ok(())
        };
        let Err(why) = &decision else { return answering.await };
        // Use a short timeout: a refused client may never read the reply, and others are waiting.
        let _unread = tokio::time::timeout(CLOSE_TIMEOUT, answering).await;
        Err(ExchangeError::NotAdmitted { node, name, why: why.clone() })
    };
    tokio::time::timeout(join::TIMEOUT, exchange).await.unwrap_or(Err(ExchangeError::TimedOut))
}

/// Accepts the streams that a peer opens, until the connection closes or becomes unused.
pub(crate) async fn serve_streams(inner: Arc<Inner>, conn: Arc<Conn>) {
    let end = loop {
        tokio::select! {
            stream = conn.quinn.accept_bi() => match stream {
                Ok((send, recv)) => {
                    tokio::spawn(serve_stream(Arc::clone(&inner), Arc::clone(&conn), send, recv));
                }
                Err(end) => break end,
            },
            () = conn.wait_unused() => CloseReason::Idle.close(&conn.quinn, "nothing left to carry"),
        }
    };
    inner.unregister(&conn);
    if is_unknown_error(&end) {
        inner.send_vouchers(conn.peer, conn.quinn.remote_address());
    }
    if is_stale_error(&end) {
        inner.emit(NetEvent::Stale { peer: conn.peer }).await;
    }
    if proves_removal(&conn.quinn, &end) {
        inner.emit(NetEvent::Expelled { by: conn.peer }).await;
    }
}

async fn serve_stream(inner: Arc<Inner>, conn: Arc<Conn>, mut send: SendStream, mut recv: RecvStream) {
    let head = match tokio::time::timeout(HEAD_TIMEOUT, head::read(&mut recv)).await {
        Ok(Ok(head)) => head,
        Ok(Err(why)) => return CloseReason::Protocol.close(&conn.quinn, &why.to_string()),
        Err(_) => return CloseReason::Protocol.close(&conn.quinn, "a stream without a head"),
    };
    match head {
        Head::Request(_) if !inner.book.contains(conn.peer) => {
            CloseReason::Refused.close(&conn.quinn, "this node was forgotten and must be admitted again first");
        }
        Head::Request(header) => {
            inner.yield_if_apart(&conn);
            let (send, recv) = halves(send, recv, Guard::new(&conn));
            inner.emit(NetEvent::Request { peer: conn.peer, header, send, recv }).await;
        }
        Head::Overtaken(..) if conn.peer != inner.me => {
            CloseReason::Protocol.close(&conn.quinn, "that is for agents with the keys of this node");
        }
        Head::Overtaken(generation, uptime) => serve_duplicate(&inner, &conn, Boot { generation, uptime }).await,
        Head::Link(generation) if conn.peer == inner.me => {
            serve_duplicate(&inner, &conn, Boot { generation, uptime: Duration::ZERO }).await;
        }
        Head::Link(_) => {
            if conn.linked.swap(true, Ordering::Relaxed) {
                return CloseReason::Protocol.close(&conn.quinn, "a second link on one connection");
            }
            conn.change.notify_one();
            match send.write_all(&head::greeting(inner.generation)).await {
                Ok(()) => inner.run_link(conn, send, recv, true).await,
                Err(_) => conn.unlink("the dialler waits for the link no more"),
            }
        }
    }
}

async fn serve_duplicate(inner: &Inner, conn: &Conn, other: Boot) {
    if let Some(event) = duplicate::compare_uptime(conn, inner.boot(), other) {
        inner.emit(event).await;
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::task::Poll;

    use dunlin_gossip::contract::PeerChange;
    use dunlin_gossip::id::Generation;
    use dunlin_gossip::model::{NodeName, RosterEntry};
    use dunlin_gossip::time::Wall;
    use tokio::sync::mpsc;

    use super::*;
    use crate::{CERTIFICATE_LIFETIME, Credentials, JoinError, JoinRefusal, JoinToken, Net, NetConfig, NodeKeys};

    async fn start(keys: &NodeKeys, credentials: &Credentials) -> (Net, mpsc::Receiver<NetEvent>) {
        let keys = keys.clone();
        let credentials = credentials.clone();
        let bind = SocketAddr::from(([127, 0, 0, 1], 0));
        let (sender, events) = mpsc::channel(64);
        let net =
            Net::start(NetConfig { bind, keys, credentials, generation: Generation(1), since: Arc::default() }, sender)
                .await
                .unwrap();
        (net, events)
    }

    #[tokio::test]
    async fn abandoned_link_dial_closes_its_connection() {
        let [host, dialler] = [(); 2].map(|()| NodeKeys::generate().unwrap());
        let own = Credentials::create_cluster(&host).unwrap();
        let certificate = own.authority.certify(dialler.public_key(), CERTIFICATE_LIFETIME).unwrap().into();
        let theirs = Credentials { certificate, ..own.clone() };
        let (a, _events) = start(&host, &own).await;
        let (b, _others) = start(&dialler, &theirs).await;
        for (keys, credentials, net) in [(&host, &own, &a), (&dialler, &theirs, &b)] {
            let entry = RosterEntry {
                node: keys.id(),
                name: NodeName::new("n").unwrap(),
                certificate: credentials.certificate.to_vec(),
                seal_key: keys.seal_key(),
                addresses: vec![net.local_addr()],
                admitted_by: None,
                token: None,
                at: Wall(0),
            };
            let admitted = PeerChange::Admitted { entry, addresses: Vec::new() };
            a.update_peer(&admitted);
            b.update_peer(&admitted);
        }
        let conn = b.inner.connect(host.id(), &b.inner.request_client).await.unwrap();
        // The dial times out after writing the greeting but before sending it, so greeting and abort arrive together.
        let mut greeting = Box::pin(head::greet(&conn, Generation(1)));
        assert!(std::future::poll_fn(|cx| Poll::Ready(greeting.as_mut().poll(cx).is_pending())).await);
        drop(greeting);
        tokio::time::timeout(Duration::from_secs(20), conn.quinn.closed()).await.expect("the connection closes");
    }

    #[tokio::test]
    async fn rejection_by_the_join_queue_does_not_count_against_the_rate_limit() {
        let keys = NodeKeys::generate().unwrap();
        let (net, _events) = start(&keys, &Credentials::create_cluster(&keys).unwrap()).await;
        let knock = || net.inner.reserve_join(Host::new(Ipv4Addr::LOCALHOST.into(), None));
        let waiting: Vec<_> = std::iter::from_fn(knock).collect();
        assert!(!waiting.is_empty() && (0..100).all(|_| knock().is_none()));
        drop(waiting);
        assert!(knock().is_some());
    }

    #[tokio::test]
    async fn silent_join_clients_take_no_permit_and_little_memory() {
        let keys = NodeKeys::generate().unwrap();
        let newcomer = NodeKeys::generate().unwrap();
        let credentials = Credentials::create_cluster(&keys).unwrap();
        let authority = credentials.authority.fingerprint();
        let token = JoinToken::generate(credentials.cluster, authority, keys.id(), Wall(1_000)).unwrap();
        let (net, mut events) = start(&keys, &credentials).await;
        let at = net.local_addr();
        let (config, _) = tls::join_client(authority).unwrap();
        let endpoint = quinn::Endpoint::client(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let dial = async || endpoint.connect_with(config.clone(), at, tls::JOIN_NAME).unwrap().await.unwrap();
        // Connect one silent client for each permit of this address.
        let _silent = (dial().await, dial().await);
        let (mut send, _recv) = dial().await.open_bi().await.unwrap();
        let sent = send.write(&vec![0; 1 << 20]).await.unwrap();
        assert_eq!(sent, usize::try_from(tls::UNAUTHENTICATED_WINDOW).unwrap());
        let deciding = async {
            while let Some(event) = events.recv().await {
                if let NetEvent::Join(attempt) = event {
                    attempt.refuse(JoinRefusal::Expired);
                }
            }
        };
        let seeds = [at.to_string()];
        let joined = tokio::select! {
            joined = join::join(&seeds, &token, &newcomer, "wader", &[]) => joined,
            () = deciding => unreachable!("the network is running"),
        };
        assert_matches!(joined, Err(JoinError::Expired { .. }));
    }
}
