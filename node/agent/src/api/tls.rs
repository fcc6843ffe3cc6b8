//! Serves the API and the page over TLS while access is on. Every request to the API needs a token.
//!
//! A connection closes soon after a token that it has shown stops being valid. That ends its streams too.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use dunlin_certs::pinning::configure_server;
use dunlin_core::Node;
use dunlin_core::access::users::is_cut_off;
use dunlin_core::contract::{AccessRejection, Rejection};
use dunlin_gossip::model::TokenId;
use hyper::body::{Body as _, Incoming};
use hyper::header::{AUTHORIZATION, CONNECTION, HeaderValue};
use hyper::server::conn::http2;
use hyper::service::service_fn;
use hyper::{Method, Request, Version};
use hyper_util::rt::{TokioExecutor, TokioIo};
use parking_lot::Mutex;
use socket2::{SockRef, TcpKeepalive};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{Notify, Semaphore};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use tokio_rustls::TlsAcceptor;

use super::answer::{self, Answer};
use super::caller::Caller;
use super::connection::serve_http1;
use super::context::{Context, MAX_READERS};
use super::router::Router;
use super::{ACCEPT_PAUSE, HEADER_TIMEOUT};
use crate::access::{HashedToken, ListenerPlan};
use crate::page;

/// The pause between two checks of a connection's token.
const CHECK_PERIOD: Duration = Duration::from_secs(2);
/// The time for the answer to the very request that has ended its token.
const LAST_ANSWER: Duration = Duration::from_secs(1);
/// The shortest and the longest pause between two looks at the settings, while access is on.
const SHORTEST_PAUSE: Duration = Duration::from_millis(500);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// The most connections without a token, and how long each may last.
const MAX_ANONYMOUS: usize = 256;
const ANONYMOUS_LIFETIME: Duration = Duration::from_secs(30);
/// The most connections and unanswered requests of one user. `dunlin logs` has a connection for each replica.
const MAX_PER_USER: usize = 512;
/// The most requests of one user that the agent works on at a time. Streams count only until they begin.
const MAX_WORKING: usize = 32;
/// The most requests on one connection of HTTP/2.
const MAX_STREAMS: u32 = 160;
/// The delay of the answer to a wrong token. One connection gets one such answer at a time.
const REFUSAL_DELAY: Duration = Duration::from_millis(250);
/// The agent logs at most one wrong token in this time.
const LOG_PAUSE: Duration = Duration::from_secs(10);
/// A silent client is probed after this time, and at this interval.
const KEEPALIVE: Duration = Duration::from_secs(10);

/// The state that all connections share.
struct Server {
    context: Arc<Context>,
    router: Arc<Router>,
    /// Every connection and every unanswered request of a user holds a reference.
    users: Mutex<BTreeMap<TokenId, Weak<Permits>>>,
    logged_at: Mutex<Option<Instant>>,
}

/// The permits of one user, who so cannot take those of another user or of an operator on the host.
struct Permits {
    working: Semaphore,
    /// It has the user's own permits for streams.
    context: Arc<Context>,
}

struct Connection {
    server: Arc<Server>,
    address: IpAddr,
    /// The valid tokens that it has shown. A browser keeps its connection when another user logs in.
    tokens: Mutex<Vec<(HashedToken, Arc<Permits>)>>,
    /// Held while a token is checked, so that a client without a valid one cannot keep the agent's loop busy.
    checking: tokio::sync::Mutex<()>,
    /// True once it has carried a change or a shell. It then closes when this node could miss the removal of a user.
    has_changed: AtomicBool,
    closing: Notify,
}

struct Listening {
    listener: TcpListener,
    port: u16,
    acceptor: TlsAcceptor,
}

/// Follows the cluster's settings, and accepts clients, until the agent stops.
pub(super) async fn serve(context: Arc<Context>, router: Arc<Router>) -> Result<(), Rejection> {
    let mut version = context.agent.run(|agent| agent.replicas_version.subscribe()).await?;
    let server = Arc::new(Server { context, router, users: Mutex::default(), logged_at: Mutex::default() });
    let agent = &server.context.agent;
    let mut listening = None;
    let mut anonymous = Vec::new();
    let mut clients = JoinSet::new();
    loop {
        let plan = agent.run(|agent| agent.plan_listener()).await?;
        if let Some(plan) = &plan {
            let state = (plan.since, apply(plan, server.context.settings.api_bind, &mut listening).await.err());
            let fault = state.1.clone();
            let (_, before) = agent.run(|agent| std::mem::replace(&mut agent.listener, state)).await?;
            if let Some(fault) = fault.filter(|fault| before.as_ref() != Some(fault)) {
                tracing::warn!("this node does not serve the API over TLS: {fault}");
            }
        } else {
            listening = None;
        }
        let accept = async {
            let Some(Listening { listener, acceptor, .. }) = &listening else { return std::future::pending().await };
            loop {
                let Ok((stream, from)) = listener.accept().await else {
                    sleep(ACCEPT_PAUSE).await;
                    continue;
                };
                while clients.try_join_next().is_some() {}
                make_room(&mut anonymous);
                let connection = Arc::new(Connection::new(&server, from.ip().to_canonical()));
                anonymous.push(Arc::downgrade(&connection));
                clients.spawn(connection.run(acceptor.clone(), stream));
            }
        };
        let change = async {
            sleep(SHORTEST_PAUSE).await;
            version.changed().await
        };
        tokio::select! {
            () = accept => {}
            _ = change => {}
            () = sleep(LONGEST_PAUSE), if plan.is_some() => {}
        }
    }
}

/// Opens the port, or gives an open one the current certificates. The error is for operators.
async fn apply(plan: &ListenerPlan, address: IpAddr, listening: &mut Option<Listening>) -> Result<(), String> {
    let port = plan.port;
    let Some(config) = plan.pinned.as_ref().and_then(|pinned| configure_server(pinned, plan.named.as_ref())) else {
        // During `ca rotate`, the newly sealed key can arrive before the CA. An open port stays open.
        return Err("it cannot decrypt the key; if that lasts: dunlin access on --new-key".to_owned());
    };
    let listener = match listening.take().filter(|open| open.port == port) {
        Some(open) => open.listener,
        None => {
            TcpListener::bind(SocketAddr::new(address, port)).await.map_err(|error| format!("port {port}: {error}"))?
        }
    };
    *listening = Some(Listening { listener, port, acceptor: config.into() });
    if plan.has_floating_address && !address.is_unspecified() {
        return Err(format!("at floating addresses, because its agent has --bind {address}"));
    }
    Ok(())
}

/// At the limit of connections without a token, closes the oldest one of the address that has the most.
fn make_room(anonymous: &mut Vec<Weak<Connection>>) {
    anonymous.retain(|it| it.upgrade().is_some_and(|it| it.tokens.lock().is_empty()));
    if anonymous.len() < MAX_ANONYMOUS {
        return;
    }
    let mut by_address: BTreeMap<_, Vec<usize>> = BTreeMap::new();
    for (index, connection) in anonymous.iter().enumerate() {
        by_address.entry(connection.upgrade().map(|it| it.address)).or_default().push(index);
    }
    let most = by_address.into_values().min_by_key(|indexes| (std::cmp::Reverse(indexes.len()), indexes[0]));
    if let Some(oldest) = most.and_then(|indexes| anonymous.remove(indexes[0]).upgrade()) {
        oldest.closing.notify_one();
    }
}

impl Connection {
    fn new(server: &Arc<Server>, address: IpAddr) -> Self {
        let server = Arc::clone(server);
        Self {
            server,
            address,
            tokens: Mutex::default(),
            checking: Default::default(),
            has_changed: false.into(),
            closing: Notify::new(),
        }
    }

    async fn run(self: Arc<Self>, acceptor: TlsAcceptor, stream: TcpStream) {
        tokio::select! {
            result = self.speak_http(acceptor, stream) => tracing::debug!(?result, "a client over TLS has left"),
            () = self.watch_token() => {}
            () = self.closing.notified() => {}
        }
    }

    async fn speak_http(self: &Arc<Self>, acceptor: TlsAcceptor, stream: TcpStream) -> io::Result<()> {
        stream.set_nodelay(true)?;
        SockRef::from(&stream).set_tcp_keepalive(&TcpKeepalive::new().with_time(KEEPALIVE).with_interval(KEEPALIVE))?;
        let stream = timeout(HEADER_TIMEOUT, acceptor.accept(stream)).await??;
        let connection = Arc::clone(self);
        let service = service_fn(move |request| Arc::clone(&connection).answer(request));
        let served = if stream.get_ref().1.alpn_protocol() == Some(b"h2") {
            let mut server = http2::Builder::new(TokioExecutor::new());
            server.max_concurrent_streams(MAX_STREAMS).serve_connection(TokioIo::new(stream), service).await
        } else {
            serve_http1(stream, service).await
        };
        served.map_err(io::Error::other)
    }

    /// Returns once the connection has no right to stay open.
    async fn watch_token(&self) {
        let since = Instant::now();
        loop {
            sleep(CHECK_PERIOD).await;
            let tokens: Vec<HashedToken> = self.tokens.lock().iter().map(|(token, _)| *token).collect();
            let may_stay = if tokens.is_empty() {
                Ok(since.elapsed() < ANONYMOUS_LIFETIME)
            } else {
                let has_changed = self.has_changed.load(Ordering::Relaxed);
                let is_valid = move |node: &Node| {
                    tokens.iter().all(|it| it.authenticate(node).is_ok()) && !(has_changed && is_cut_off(node.gossip()))
                };
                self.server.context.handle.read(is_valid).await
            };
            if may_stay != Ok(true) {
                return sleep(LAST_ANSWER).await;
            }
        }
    }

    async fn answer(self: Arc<Self>, request: Request<Incoming>) -> Result<Answer, !> {
        let version = request.version();
        let has_body = !request.body().is_end_stream();
        let mut answer = match page::find(request.uri().path()).filter(|_| request.method() == Method::GET) {
            Some((kind, text)) => answer::full_answer(kind, text.into()),
            None => self.call_api(request).await.unwrap_or_else(|rejection| answer::refuse(&rejection)),
        };
        answer::close_if_refused(&mut answer, has_body);
        for (name, value) in page::HEADERS {
            answer.headers_mut().insert(name, HeaderValue::from_static(value));
        }
        if version == Version::HTTP_2 {
            answer.headers_mut().remove(CONNECTION);
        }
        Ok(answer)
    }

    async fn call_api(&self, request: Request<Incoming>) -> Result<Answer, Rejection> {
        let header = request.headers().get(AUTHORIZATION).and_then(|value| value.to_str().ok()?.split_once(' '));
        let bearer = header.filter(|(scheme, _)| scheme.eq_ignore_ascii_case("bearer"));
        let token =
            bearer.and_then(|(_, text)| HashedToken::parse(text.trim())).ok_or(AccessRejection::UnknownToken)?;
        let caller = self.authenticate(token).await?;
        let permits = self.admit(token)?;
        let route = self.server.router.find(request.method().as_str(), request.uri().path());
        self.has_changed.fetch_or(route.is_some_and(|(route, ..)| caller.needs_token_check(route)), Ordering::Relaxed);
        let _working = permits.working.acquire().await;
        Ok(self.server.router.answer(Arc::clone(&permits.context), caller, request).await)
    }

    async fn authenticate(&self, token: HashedToken) -> Result<Caller, Rejection> {
        let _checking = self.checking.lock().await;
        match self.server.context.handle.read(move |node| token.authenticate(node)).await? {
            Ok(user) => Ok(Caller::of_token(user, token, self.address)),
            Err(rejection) => {
                let rejection = Rejection::from(rejection);
                self.server.log_refusal(self.address, &rejection);
                sleep(REFUSAL_DELAY).await;
                Err(rejection)
            }
        }
    }

    /// Counts the connection for the token's user, and returns that user's permits.
    fn admit(&self, token: HashedToken) -> Result<Arc<Permits>, AccessRejection> {
        let mut tokens = self.tokens.lock();
        let mut users = self.server.users.lock();
        users.retain(|_, permits| permits.strong_count() > 0);
        let permits = users.get(&token.id).and_then(Weak::upgrade).unwrap_or_else(|| {
            let context = Context { readers: Semaphore::new(MAX_READERS).into(), ..(*self.server.context).clone() };
            Arc::new(Permits { working: Semaphore::new(MAX_WORKING), context: context.into() })
        });
        users.insert(token.id, Arc::downgrade(&permits));
        if Arc::strong_count(&permits) > MAX_PER_USER {
            return Err(AccessRejection::TooManyConnections { limit: MAX_PER_USER });
        }
        if tokens.iter().all(|(known, _)| *known != token) {
            tokens.push((token, Arc::clone(&permits)));
        }
        Ok(permits)
    }
}

impl Server {
    /// A wrong token stays out of the audit log, where strangers could push out the entries that matter.
    fn log_refusal(&self, address: IpAddr, rejection: &Rejection) {
        let mut logged_at = self.logged_at.lock();
        if logged_at.is_none_or(|at| at.elapsed() > LOG_PAUSE) {
            *logged_at = Some(Instant::now());
            tracing::warn!(%address, "refused a client of the API: {}", rejection.message().error);
        }
    }
}
