//! The receiving end: strangers' handshakes, newcomers, and the streams that peers open.
//!
//! A stream begins with its kind. A link's stream goes on with version and generation, answered by a welcome: in TLS 1.3 a
//! dialler is done before its own certificate was judged, so only the welcome tells it that it was accepted. A node that
//! was forgotten may link, which is how it learns of it, and request nothing.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dunlin_gossip::id::{Generation, NodeId};
use quinn::crypto::rustls::HandshakeData;
use quinn::{Connection, ConnectionError, Incoming, RecvStream, SendStream};
use rustls_pki_types::CertificateDer;
use tokio::sync::oneshot;

use crate::conn::{Closing, Conn, explain, says_stale, says_unknown, tells_removal};
use crate::endpoint::{GOODBYE, Inner, MAX_HEADER};
use crate::event::NetEvent;
use crate::gate::{Host, Place, Room};
use crate::handover;
use crate::join::{self, JoinRefusal};
use crate::keys::certificate_key;
use crate::request::{Guard, halves};
use crate::{tls, twin, vouch};

/// First byte of a stream: it carries a link.
const LINK: u8 = 1;
/// First byte of a stream: it carries a request.
pub(crate) const REQUEST: u8 = 2;
/// Version of the frames' stream.
const VERSION: u8 = 1;
/// For a stranger's handshake, for a newcomer's request, and for the head of a stream.
const PATIENCE: Duration = Duration::from_secs(3);
/// For a newcomer's turn: it gives up if nothing is decided 10 s after its handshake.
const TURN: Duration = Duration::from_secs(6);

/// Accepts connections until the endpoint closes.
pub(crate) async fn accept(inner: Arc<Inner>) {
    while let Some(incoming) = inner.endpoint.accept().await {
        let is_proved = incoming.remote_address_validated();
        // Anybody can send in anybody's name: until an address is proved, all share the places of one.
        let from = if is_proved { incoming.remote_address().ip() } else { Ipv4Addr::UNSPECIFIED.into() };
        match inner.handshakes.take(Host::new(from, incoming.local_ip())) {
            Some(place) => drop(tokio::spawn(receive(Arc::clone(&inner), incoming, place))),
            None if is_proved => incoming.refuse(),
            // Who is there proves it within a round trip (RFC 9000 section 8.1.2), and has places of its own then.
            None => drop(incoming.retry()),
        }
    }
}

async fn receive(inner: Arc<Inner>, incoming: Incoming, place: Place) {
    let from = incoming.remote_address();
    let from = SocketAddr::new(from.ip().to_canonical(), from.port());
    let Ok(connecting) = incoming.accept() else { return };
    let connection = match tokio::time::timeout(PATIENCE, connecting).await {
        Ok(Ok(connection)) => connection,
        Ok(Err(error @ ConnectionError::TransportError(_))) => {
            let (reporter, why) = (&inner.packets.reporter, explain(&error));
            if why.starts_with(tls::UNKNOWN) {
                reporter.unknown(from, &why);
            } else {
                reporter.rejected(from, &why);
            }
            return;
        }
        // The stranger went away, or does not trust us: its own affair.
        Ok(Err(_)) | Err(_) => return,
    };
    drop(place);
    let protocol =
        connection.handshake_data().and_then(|d| d.downcast::<HandshakeData>().ok()).and_then(|d| d.protocol);
    if protocol.as_deref() == Some(tls::JOIN) {
        return receive_newcomer(&inner, &connection, from).await;
    }
    if protocol.as_deref() == Some(tls::HANDOVER) {
        return receive_heir(&inner, &connection, from).await;
    }
    if protocol.as_deref() == Some(tls::VOUCHERS) {
        return vouch::receive(&inner, &connection, from).await;
    }
    match peer_of(&inner, &connection) {
        Some((peer, Err(why))) => {
            let text = format!("the certificate is out of date, or this node is ({why})");
            Closing::Stale.close(&connection, &text);
            inner.packets.reporter.rejected(from, &format!("node {peer}: {text}"));
            inner.emit(NetEvent::Stale { peer }).await;
        }
        // The connection lives on in the table.
        Some((peer, Ok(()))) => drop(inner.enter(connection, peer)),
        None => {
            Closing::Refused.close(&connection, "members show a certificate that the roster admits");
            inner.packets.reporter.rejected(from, "a connection without a certificate that the roster admits");
        }
    }
}

/// The member at the other end, and whether an authority that is trusted made its certificate, and for today.
pub(crate) fn peer_of(inner: &Inner, connection: &Connection) -> Option<(NodeId, Result<(), rustls::Error>)> {
    let chain = connection.peer_identity()?.downcast::<Vec<CertificateDer<'static>>>().ok()?;
    let certificate = chain.first()?;
    let peer = inner.book.lets_in(&certificate_key(certificate).ok()?)?;
    Some((peer, inner.book.anchor().verify(certificate)))
}

async fn receive_heir(inner: &Inner, connection: &Connection, from: SocketAddr) {
    let slot = inner.handovers.try_acquire().ok();
    let slot = slot.filter(|_| inner.handover_rate.pass(Host::of(connection), Instant::now()));
    let (Some((peer, _)), Some(_slot)) = (peer_of(inner, connection), slot) else {
        Closing::Refused.close(connection, "members alone, and not so often");
        return inner.packets.reporter.rejected(from, "a request for the authority: of no member, or too many");
    };
    let decide = async |asked| inner.emit(NetEvent::Handover(asked)).await;
    // Asked for only once the agent has answered: whoever was removed by then gets nothing.
    let credentials = || peer_of(inner, connection).map(|_| inner.credentials());
    if let Err(why) = handover::serve(connection, peer, credentials, decide).await {
        inner.packets.reporter.rejected(from, &why);
    }
    Closing::Idle.close(connection, "done");
}

async fn receive_newcomer(inner: &Inner, connection: &Connection, from: SocketAddr) {
    if let Err(why) = serve_newcomer(inner, connection, from).await {
        inner.packets.reporter.rejected(from, &why);
    }
    Closing::Idle.close(connection, "done");
}

impl Inner {
    /// Room to wait in for somebody whom the roster does not know, unless too many such come from there. Whom the queue
    /// turns away has not used up an attempt.
    pub(crate) fn room_for_stranger(&self, from: Host) -> Option<Room<'_>> {
        self.joins.line_up(from).filter(|_| self.join_rate.pass(from, Instant::now()))
    }
}

/// Reads a newcomer's request, has it decided when it is its turn, and answers. The error is for the host's events.
async fn serve_newcomer(inner: &Inner, connection: &Connection, from: SocketAddr) -> Result<(), String> {
    let crowded = || {
        Closing::Refused.close(connection, "too many attempts to join at once; try again in a moment");
        "too many attempts to join".to_owned()
    };
    let room = inner.room_for_stranger(Host::of(connection)).ok_or_else(crowded)?;
    let (reply, decision) = oneshot::channel();
    let asking = async {
        let (send, mut recv) = connection.accept_bi().await.map_err(|e| explain(&e))?;
        let attempt = join::read_ask(connection, from, &mut recv, reply).await?;
        Ok::<_, String>((send, recv, attempt))
    };
    // Before it has a place: whoever says nothing takes nobody else's.
    let asked = tokio::time::timeout(PATIENCE, asking).await;
    let (mut send, _recv, attempt) = asked.unwrap_or_else(|_| Err("a newcomer that asked for nothing".into()))?;
    let _place = room.turn(TURN).await.ok_or_else(crowded)?;
    if let Some(end) = connection.close_reason() {
        return Err(format!("a newcomer went away before its turn: {}", explain(&end)));
    }
    let (node, name, credentials) = (attempt.node, attempt.name.clone(), inner.credentials());
    let exchange = async {
        inner.emit(NetEvent::Join(attempt)).await;
        let busy = |_| Err(JoinRefusal::Other("the agent is busy; try again".into()));
        let decision = decision.await.unwrap_or_else(busy);
        let answering = async {
            join::answer(&mut send, &inner.keys, &credentials, node, &decision).await?;
            send.finish().map_err(|e| e.to_string())?;
            // The newcomer closes once it has read everything.
            connection.closed().await;
            Ok(())
        };
        let Err(why) = &decision else { return answering.await };
        // It may not care to read that, and others wait.
        let _unread = tokio::time::timeout(GOODBYE, answering).await;
        Err(format!("node {node:?} ('{name}') was not admitted: {why}"))
    };
    tokio::time::timeout(join::TIMEOUT, exchange).await.unwrap_or_else(|_| Err("a join took too long".into()))
}

/// Takes the streams that a peer opens, until the connection ends or carries nothing any more.
pub(crate) async fn attend(inner: Arc<Inner>, conn: Arc<Conn>) {
    let end = loop {
        tokio::select! {
            stream = conn.quinn.accept_bi() => match stream {
                Ok((send, recv)) => drop(tokio::spawn(stream_head(Arc::clone(&inner), Arc::clone(&conn), send, recv))),
                Err(end) => break end,
            },
            () = conn.unused() => Closing::Idle.close(&conn.quinn, "nothing left to carry"),
        }
    };
    inner.leave(&conn);
    if says_unknown(&end) {
        inner.introduce(conn.peer, conn.quinn.remote_address());
    }
    if says_stale(&end) {
        inner.emit(NetEvent::Stale { peer: conn.peer }).await;
    }
    if tells_removal(&conn.quinn, &end) {
        inner.emit(NetEvent::Expelled { by: conn.peer }).await;
    }
}

enum Head {
    Link(Generation),
    Request(Vec<u8>),
    /// By one with our own keys that was overtaken, and has run for so long.
    Overtaken(Generation, Duration),
}

async fn stream_head(inner: Arc<Inner>, conn: Arc<Conn>, mut send: SendStream, mut recv: RecvStream) {
    let head = match tokio::time::timeout(PATIENCE, read_head(&mut recv)).await {
        Ok(Ok(head)) => head,
        Ok(Err(why)) => return Closing::Protocol.close(&conn.quinn, &why),
        Err(_) => return Closing::Protocol.close(&conn.quinn, "a stream without a head"),
    };
    match head {
        Head::Request(_) if !inner.book.contains(conn.peer) => {
            Closing::Refused.close(&conn.quinn, "this node was forgotten and must be admitted again first");
        }
        Head::Request(header) => {
            let (send, recv) = halves(send, recv, Guard::new(&conn));
            inner.emit(NetEvent::Request { peer: conn.peer, header, send, recv }).await;
        }
        Head::Overtaken(generation, age) => twin::compare(&inner, &conn, generation, age).await,
        Head::Link(generation) => {
            if conn.peer == inner.me {
                return twin::turn_away(&inner, &conn, generation);
            }
            if conn.linked.swap(true, Ordering::Relaxed) {
                return Closing::Protocol.close(&conn.quinn, "a second link on one connection");
            }
            conn.change.notify_one();
            match send.write_all(&greeting(inner.generation)).await {
                Ok(()) => inner.run_link(conn, send, recv, true).await,
                Err(_) => conn.unlink("the dialler waits for the link no more"),
            }
        }
    }
}

pub(crate) fn greeting(generation: Generation) -> [u8; 10] {
    let mut out = [0; 10];
    (out[0], out[1]) = (LINK, VERSION);
    out[2..].copy_from_slice(&generation.0.to_be_bytes());
    out
}

async fn read_head(recv: &mut RecvStream) -> Result<Head, String> {
    let mut kind = [0];
    recv.read_exact(&mut kind).await.map_err(|e| e.to_string())?;
    match kind {
        [LINK] => read_greeting(recv).await.map(Head::Link),
        [REQUEST] => {
            let mut length = [0; 4];
            recv.read_exact(&mut length).await.map_err(|e| e.to_string())?;
            let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
            if length > MAX_HEADER {
                return Err(format!("a request's header of {length} bytes; {MAX_HEADER} are allowed"));
            }
            let mut header = vec![0; length];
            recv.read_exact(&mut header).await.map_err(|e| e.to_string())?;
            Ok(Head::Request(header))
        }
        [twin::OVERTAKEN] => {
            let (mut generation, mut millis) = ([0; 8], [0; 8]);
            recv.read_exact(&mut generation).await.map_err(|e| e.to_string())?;
            recv.read_exact(&mut millis).await.map_err(|e| e.to_string())?;
            let age = Duration::from_millis(u64::from_be_bytes(millis));
            Ok(Head::Overtaken(Generation(u64::from_be_bytes(generation)), age))
        }
        [other] => Err(format!("a stream of the unknown kind {other}; the peer may be newer")),
    }
}

async fn read_greeting(recv: &mut RecvStream) -> Result<Generation, String> {
    let mut rest = [0; 9];
    recv.read_exact(&mut rest).await.map_err(|e| e.to_string())?;
    let [version, generation @ ..] = rest;
    if version != VERSION {
        return Err(format!("links of version {version}; {VERSION} is understood here"));
    }
    Ok(Generation(u64::from_be_bytes(generation)))
}

/// The dialler's side of a link's beginning: greets, and waits for the welcome.
pub(crate) async fn greet(conn: &Conn, mine: Generation) -> Result<(SendStream, RecvStream), String> {
    let ended = |why: String| conn.quinn.close_reason().as_ref().map_or(why, explain);
    conn.linked.store(true, Ordering::Relaxed);
    conn.change.notify_one();
    let begin = async {
        let (mut send, mut recv) = conn.quinn.open_bi().await.map_err(|e| explain(&e))?;
        send.write_all(&greeting(mine)).await.map_err(|e| ended(e.to_string()))?;
        let mut kind = [0];
        recv.read_exact(&mut kind).await.map_err(|e| ended(e.to_string()))?;
        if kind != [LINK] {
            return Err("the peer answered with something else than a welcome".into());
        }
        read_greeting(&mut recv).await.map_err(ended)?;
        Ok((send, recv))
    };
    begin.await.inspect_err(|why: &String| conn.unlink(why))
}

#[cfg(test)]
mod tests {
    use std::task::Poll;

    use dunlin_gossip::contract::PeerChange;
    use dunlin_gossip::model::{NodeName, RosterEntry};
    use dunlin_gossip::time::Wall;
    use tokio::sync::mpsc;

    use super::*;
    use crate::{CERTIFICATE_LIFETIME, Credentials, JoinError, JoinToken, Net, NetConfig, NodeKeys};

    async fn start(keys: &NodeKeys, credentials: &Credentials) -> (Net, mpsc::Receiver<NetEvent>) {
        let (keys, credentials, bind) = (keys.clone(), credentials.clone(), SocketAddr::from(([127, 0, 0, 1], 0)));
        let (sender, events) = mpsc::channel(64);
        let net =
            Net::start(NetConfig { bind, keys, credentials, generation: Generation(1), since: Instant::now() }, sender)
                .await
                .unwrap();
        (net, events)
    }

    #[tokio::test]
    async fn a_link_that_its_dialler_waits_for_no_more_leaves_no_connection() {
        let [host, dialler] = [(); 2].map(|()| NodeKeys::generate().unwrap());
        let own = Credentials::create_cluster(&host).unwrap();
        let certificate = own.authority.certify(dialler.public_key(), CERTIFICATE_LIFETIME).unwrap().into();
        let theirs = Credentials { certificate, ..own.clone() };
        let ((a, _events), (b, _others)) = (start(&host, &own).await, start(&dialler, &theirs).await);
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
            [&a, &b].into_iter().for_each(|at| at.peer(&admitted));
        }
        let conn = b.inner.connect(host.id(), &b.inner.asker).await.unwrap();
        // Its time ends once it has greeted, and before that is sent: both arrive together.
        let mut greeting = Box::pin(greet(&conn, Generation(1)));
        assert!(std::future::poll_fn(|cx| Poll::Ready(greeting.as_mut().poll(cx).is_pending())).await);
        drop(greeting);
        tokio::time::timeout(Duration::from_secs(20), conn.quinn.closed()).await.expect("an end of the connection");
    }

    #[tokio::test]
    async fn whom_the_queue_turns_away_has_not_used_up_an_attempt() {
        let keys = NodeKeys::generate().unwrap();
        let (net, _events) = start(&keys, &Credentials::create_cluster(&keys).unwrap()).await;
        let knock = || net.inner.room_for_stranger(Host::new(Ipv4Addr::LOCALHOST.into(), None));
        let waiting: Vec<_> = std::iter::from_fn(knock).collect();
        assert!(!waiting.is_empty() && (0..100).all(|_| knock().is_none()));
        drop(waiting);
        assert!(knock().is_some());
    }

    #[tokio::test]
    async fn strangers_that_ask_for_nothing_take_no_place_and_little_memory() {
        let (keys, newcomer) = (NodeKeys::generate().unwrap(), NodeKeys::generate().unwrap());
        let credentials = Credentials::create_cluster(&keys).unwrap();
        let authority = credentials.authority.fingerprint();
        let token = JoinToken::generate(credentials.cluster, authority, keys.id(), Wall(1_000)).unwrap();
        let (net, mut events) = start(&keys, &credentials).await;
        let at = net.local_addr();
        let (config, _) = tls::newcomer(authority).unwrap();
        let endpoint = quinn::Endpoint::client(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
        let dial = async || endpoint.connect_with(config.clone(), at, tls::JOIN_NAME).unwrap().await.unwrap();
        // As many as there are places for one address.
        let _silent = (dial().await, dial().await);
        let (mut send, _recv) = dial().await.open_bi().await.unwrap();
        let sent = send.write(&vec![0; 1 << 20]).await.unwrap();
        assert_eq!(sent, usize::try_from(tls::STRANGER_WINDOW).unwrap());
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
            () = deciding => unreachable!("the network lives"),
        };
        assert!(matches!(joined, Err(JoinError::Expired { .. })), "{joined:?}");
    }
}
