//! Reaches the API over TLS with a token. Each request has a connection, which a thread joins to a unix socket.
//!
//! A command stays with one node as long as that answers, because an upload and its deploy must reach the same store.

use std::io;
use std::net::SocketAddr;
use std::os::unix::net::UnixStream;
use std::sync::{Arc, OnceLock, mpsc};
use std::time::Duration;

use dunlin_api::{Client, GetIdentity, Password, Transport};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::runtime::Handle;
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;
use tokio_rustls::rustls;

use super::login::{ApiAddress, LoginLine};
use super::spawn_without_signals;
use crate::failure::{Cause, Failure, Kind};

/// How long a node has for the connection and the handshake.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a node has before the next one is tried beside it.
const HEAD_START: Duration = Duration::from_millis(300);
/// A silent node is probed after this time, and at this interval. The kernel gives up after nine probes.
const KEEPALIVE: Duration = Duration::from_secs(2);

/// The nodes of a login.
#[derive(Debug)]
pub(crate) struct Nodes {
    all: Vec<Node>,
    current: Mutex<Node>,
}

/// The way to one node.
#[derive(Clone, Debug)]
struct Node {
    address: ApiAddress,
    /// Where the first connection has arrived. Later ones go there too, because a name may lead to several nodes.
    peer: Arc<OnceLock<SocketAddr>>,
    token: Password,
    config: Arc<rustls::ClientConfig>,
    runtime: Handle,
}

impl Nodes {
    /// Chooses a node that accepts the login.
    ///
    /// # Errors
    /// No node does.
    pub(crate) fn connect(login: &LoginLine) -> Result<Self, Failure> {
        let cannot_start = |error: io::Error| Failure::failed(format!("cannot set up TLS: {error}"));
        let config = login.pin.configure_client().map_err(io::Error::other).map_err(cannot_start)?;
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().map_err(cannot_start)?;
        let to_node = |address: &ApiAddress| Node {
            address: address.clone(),
            peer: Arc::default(),
            token: login.token.clone(),
            config: config.clone(),
            runtime: runtime.handle().clone(),
        };
        let all: Vec<Node> = login.addresses.iter().map(to_node).collect();
        spawn_without_signals(move || runtime.block_on(std::future::pending())).map_err(cannot_start)?;
        Ok(Self { current: Mutex::new(choose(&all)?), all })
    }

    /// Forgets all addresses but the one in use.
    pub(crate) fn pin_address(&mut self) {
        self.all = vec![self.current.lock().clone()];
    }

    pub(crate) fn address(&self) -> String {
        self.current.lock().address()
    }

    pub(crate) fn token(&self) -> Option<&str> {
        self.all.first()?.token()
    }

    /// Opens a connection to the current node, or else to another.
    ///
    /// # Errors
    /// No node is reachable. Nothing has been sent.
    pub(crate) fn open(&self) -> Result<UnixStream, Failure> {
        let node = self.current.lock().clone();
        node.connect().or_else(|_| {
            let other = choose(&self.all)?;
            *self.current.lock() = other.clone();
            other.connect()
        })
    }
}

/// Returns the first node that accepts the login. One that is cut off from the others counts only if no other answers.
fn choose(all: &[Node]) -> Result<Node, Failure> {
    let (sender, answers) = mpsc::channel();
    let started = all.iter().cloned().map(move |mut node| {
        // The list stays as it is, so that the next choice looks its names up again.
        node.peer = Arc::new(OnceLock::clone(&node.peer));
        let sender = sender.clone();
        spawn_without_signals(move || {
            let _is_late = sender.send(Client::new(node.clone()).get(GetIdentity).map(|me| (node, me.cut_off)));
        })
    });
    // The chain drops the last sender once all nodes have been asked.
    let early = started.filter_map(|_| answers.recv_timeout(HEAD_START).ok());
    let mut cut_off = None;
    let mut failures = Vec::new();
    for answer in early.chain(answers.iter()) {
        match answer {
            Ok((node, false)) => return Ok(node),
            Ok((node, true)) => cut_off = cut_off.or(Some(node)),
            Err(failure) => failures.push(failure),
        }
    }
    if let Some(refusal) = failures.iter().find(|failure| failure.cause == Cause::NotLoggedIn) {
        return Err(refusal.clone());
    }
    let lines: Vec<&str> = failures.iter().map(Failure::message).collect();
    let remedy = "run `dunlin access status` on a node, and check the firewalls on the way";
    cut_off.ok_or_else(|| Failure::new(Kind::Failed, lines.join("\n       "), remedy))
}

impl Transport for Node {
    type Error = Failure;

    fn connect(&self) -> Result<UnixStream, Failure> {
        let node = self.clone();
        let (reply, answer) = mpsc::channel();
        self.runtime.spawn(async move {
            let opened = tokio::time::timeout(CONNECT_TIMEOUT, node.dial()).await;
            reply.send(opened.unwrap_or_else(|_| Err(io::ErrorKind::TimedOut.into())))
        });
        answer.recv().map_err(io::Error::other).flatten().map_err(|error| {
            let why = match error.get_ref().and_then(|inner| inner.downcast_ref()) {
                Some(rustls::Error::InvalidCertificate(_)) => "it has another key than the login names".to_owned(),
                _ => error.to_string(),
            };
            Failure::failed(format!("cannot connect to {}: {why}", self.address))
        })
    }

    fn address(&self) -> String {
        format!("https://{}", self.address)
    }

    fn token(&self) -> Option<&str> {
        Some(&self.token.0)
    }
}

impl Node {
    async fn dial(&self) -> io::Result<UnixStream> {
        let stream = match self.peer.get() {
            Some(peer) => TcpStream::connect(peer).await?,
            None => TcpStream::connect((self.address.host.as_str(), self.address.port)).await?,
        };
        let peer = stream.peer_addr()?;
        self.peer.get_or_init(|| peer);
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))?;
        // A client that sends no name gets the pinned certificate.
        let unnamed = peer.ip().into();
        let remote = TlsConnector::from(self.config.clone()).connect(unnamed, stream).await?;
        let (own, local) = UnixStream::pair()?;
        local.set_nonblocking(true)?;
        tokio::spawn(join(tokio::net::UnixStream::from_std(local)?, remote));
        Ok(own)
    }
}

/// Copies both ways until the response ends. An agent that refuses an upload stops reading, and its response says why.
async fn join(mut local: tokio::net::UnixStream, remote: TlsStream<TcpStream>) {
    let (mut request, mut to_caller) = local.split();
    let (mut response, mut to_node) = tokio::io::split(remote);
    let send = async {
        let _is_refused = tokio::io::copy(&mut request, &mut to_node).await;
        let _is_closed = to_node.shutdown().await;
        tokio::time::sleep(CONNECT_TIMEOUT).await;
    };
    tokio::select! {
        () = send => {}
        _ = tokio::io::copy(&mut response, &mut to_caller) => {}
    }
}
