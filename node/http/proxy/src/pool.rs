//! The replicas of one route: chooses one for a request, and tries another where that is safe.
//!
//! A request that has not been sent can always go elsewhere. One that has been sent is repeated only if it is a `GET`,
//! `HEAD` or `OPTIONS` without a body.

use std::cell::{Cell, RefCell};
use std::error::Error as _;
use std::io::ErrorKind;
use std::rc::Rc;
use std::time::{Duration, Instant};

use dunlin_gossip::model::RouteFault;
use dunlin_routes::Protocol;
use hyper::body::{Body as _, Incoming};
use hyper::header::{CONTENT_TYPE, HOST, UPGRADE};
use hyper::{Request, Response, StatusCode, Uri, Version};

use crate::Counters;
use crate::backend::{Backend, Sender, Target};
use crate::body::{BodyError, RequestBody};

/// Requests wait for a replica during this first part of an outage. That covers a restart and a stateless failover.
const PATIENCE: Duration = Duration::from_secs(10);
/// The pause between two attempts while no replica works.
const RETRY_PAUSE: Duration = Duration::from_millis(50);
/// How long other replicas come first after one has refused a connection.
const AVOIDANCE: Duration = Duration::from_secs(3);
/// How often a request that was sent is repeated. It may be the one that makes replicas crash.
const MAX_REPEATS: u32 = 2;
/// A replica is avoided once it has dropped this many requests in a row. A single request may itself be the cause.
const MAX_UNANSWERED: u32 = 4;

#[derive(Default)]
pub(crate) struct Pool {
    serving: RefCell<Vec<Rc<Backend>>>,
    turn: Cell<usize>,
    /// Since when no replica has worked.
    failing_since: Cell<Option<Instant>>,
}

/// The use of a connection for one response.
pub(crate) struct Lease {
    pub(crate) backend: Rc<Backend>,
    pub(crate) sender: Sender,
}

/// Why a request has got no response.
#[derive(Clone, Copy)]
pub(crate) enum SendError {
    OfReplica(RouteFault),
    /// There is no replica, or the client is at fault.
    Other(StatusCode),
}

/// Why one attempt has failed.
enum Failure {
    /// The replica has got nothing of this request.
    Unsent(Box<Request<RequestBody>>),
    /// The replica has ended a new connection before it got the request. It may lack the protocol.
    Rejected(Box<Request<RequestBody>>),
    /// The replica may have acted on the request.
    Unanswered,
    /// The client's body is at fault.
    OfClient(StatusCode),
}

impl Pool {
    pub(crate) fn set(&self, serving: Vec<Rc<Backend>>) {
        let before = self.serving.borrow().len();
        if serving.is_empty() {
            self.failing_since.update(|since| since.or_else(|| Some(Instant::now())));
        } else if before == 0 {
            self.failing_since.set(None);
        }
        self.serving.replace(serving);
    }

    pub(crate) fn list_serving(&self) -> Vec<Rc<Backend>> {
        self.serving.borrow().clone()
    }

    /// The next backend in turn, or the one that a cookie names. It is an avoided one, or the one that has just
    /// `failed`, only if there is no other.
    fn choose(&self, cookie: Option<&str>, failed: Option<&Rc<Backend>>, now: Instant) -> Option<Rc<Backend>> {
        let serving = self.serving.borrow();
        self.turn.update(|turn| turn.wrapping_add(1));
        let (earlier, later) = serving.split_at(self.turn.get().checked_rem(serving.len())?);
        let named = cookie.and_then(|cookie| serving.iter().find(|backend| backend.cookie == cookie));
        let present = || named.into_iter().chain(later).chain(earlier).filter(|backend| !backend.is_abandoned());
        let healthy = || present().filter(|backend| !is_avoided(backend, now));
        let untried = healthy().find(|backend| failed.is_none_or(|failed| !Rc::ptr_eq(backend, failed)));
        untried.or_else(|| healthy().next()).or_else(|| present().next()).cloned()
    }

    /// Sends a request that arrived at `began`, and returns the head of its response.
    pub(crate) async fn send(
        &self,
        mut request: Request<RequestBody>,
        cookie: Option<&str>,
        began: Instant,
        counters: &RefCell<Counters>,
    ) -> Result<(Response<Incoming>, Lease), SendError> {
        let is_repeatable = request.method().is_safe() && request.body().is_end_stream();
        let mut repeats = 0;
        let mut failed = None;
        let mut now = began;
        loop {
            let mut error = SendError::Other(StatusCode::SERVICE_UNAVAILABLE);
            if let Some(backend) = self.choose(cookie, failed.as_ref(), now) {
                let copy = (is_repeatable && repeats < MAX_REPEATS).then(|| copy_head(&request));
                let failure = match attempt(&backend, request, copy.is_some(), now).await {
                    Ok((response, sender)) => {
                        self.failing_since.set(None);
                        backend.unanswered.set(0);
                        return Ok((response, Lease { backend, sender }));
                    }
                    Err(failure) => failure,
                };
                let (again, fault) = match failure {
                    Failure::OfClient(status) => return Err(SendError::Other(status)),
                    Failure::Unsent(request) => (Some(*request), RouteFault::NoConnection),
                    Failure::Rejected(request) => {
                        repeats += 1;
                        ((repeats <= MAX_REPEATS).then_some(*request), RouteFault::NoAnswer)
                    }
                    Failure::Unanswered => (copy.inspect(|_| repeats += 1), RouteFault::NoAnswer),
                };
                error = SendError::OfReplica(fault);
                counters.borrow_mut().failed_attempts += 1;
                failed = Some(backend);
                request = again.ok_or(error)?;
            }
            if !Box::pin(self.await_backend(began)).await {
                return Err(error);
            }
            now = Instant::now();
        }
    }

    /// Pauses if no backend looks healthy. Returns false once the outage or the request has lasted too long.
    async fn await_backend(&self, began: Instant) -> bool {
        let now = Instant::now();
        if self.serving.borrow().iter().all(|backend| is_avoided(backend, now) || backend.is_abandoned()) {
            let since = self.failing_since.get().unwrap_or(now);
            self.failing_since.set(Some(since));
            if now > since + PATIENCE {
                return false;
            }
            tokio::time::sleep(RETRY_PAUSE).await;
        }
        now < began + 2 * PATIENCE
    }
}

fn is_avoided(backend: &Backend, now: Instant) -> bool {
    backend.avoided_until.get().is_some_and(|until| now < until)
}

pub(crate) fn copy_head(request: &Request<RequestBody>) -> Request<RequestBody> {
    let mut copy = Request::new(RequestBody::EMPTY);
    *copy.method_mut() = request.method().clone();
    *copy.uri_mut() = request.uri().clone();
    *copy.version_mut() = request.version();
    *copy.headers_mut() = request.headers().clone();
    copy
}

async fn attempt(
    backend: &Backend,
    mut request: Request<RequestBody>,
    is_repeatable: bool,
    now: Instant,
) -> Result<(Response<Incoming>, Sender), Failure> {
    let is_http2 = set_version(&mut request, &backend.target).ok_or(Failure::OfClient(StatusCode::BAD_REQUEST))?;
    let sni = backend.choose_sni(&request);
    let reused = backend.reuse(&sni, is_http2, is_repeatable, now);
    let is_new = reused.is_none();
    // Any client can ask for gRPC, so a replica that lacks HTTP/2 is not at fault.
    let may_lack_protocol = is_http2 && !matches!(backend.target, Target::Replica { protocol: Protocol::H2c, .. });
    let avoid = |request| {
        backend.avoided_until.set(Some(Instant::now() + AVOIDANCE));
        Err(Failure::Unsent(Box::new(request)))
    };
    let mut sender = match reused {
        Some(sender) => sender,
        None => match Box::pin(backend.connect(sni, is_http2)).await {
            Ok(sender) if !backend.is_abandoned() => sender,
            Err(error) if may_lack_protocol && error.kind() == ErrorKind::InvalidData => {
                return Err(Failure::Unanswered);
            }
            Ok(_) | Err(_) => {
                backend.reach.borrow_mut().doubt();
                return avoid(request);
            }
        },
    };
    let outcome = match &mut sender {
        Sender::Http1(sender, _) => unless_abandoned(backend, sender.try_send_request(request)).await,
        Sender::Http2(sender) => unless_abandoned(backend, (**sender).clone().try_send_request(request)).await,
    };
    let mut error = match outcome {
        Some(Ok(response)) => return Ok((response, sender)),
        Some(Err(error)) => error,
        None => return Err(Failure::Unanswered),
    };
    let unsent = error.take_message();
    match error.into_error().source().and_then(|cause| cause.downcast_ref::<BodyError>()) {
        Some(BodyError::TooLarge) => return Err(Failure::OfClient(StatusCode::PAYLOAD_TOO_LARGE)),
        Some(BodyError::Broken(_)) => return Err(Failure::OfClient(StatusCode::BAD_REQUEST)),
        None => backend.forget_connections(is_http2),
    }
    match unsent {
        // An old connection may just have timed out.
        Some(request) if !is_new => Err(Failure::Unsent(Box::new(request))),
        Some(request) if !may_lack_protocol => avoid(request),
        Some(request) => Err(Failure::Rejected(Box::new(request))),
        None => {
            if is_new && !may_lack_protocol {
                backend.unanswered.update(|count| count.saturating_add(1));
                if backend.unanswered.get() >= MAX_UNANSWERED {
                    backend.avoided_until.set(Some(Instant::now() + AVOIDANCE));
                }
            }
            Err(Failure::Unanswered)
        }
    }
}

async fn unless_abandoned<T>(backend: &Backend, response: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        response = response => Some(response),
        () = backend.on_abandon.notified() => None,
    }
}

/// Gives a request the form of the protocol that it needs. Returns true for HTTP/2, and `None` for an invalid host.
fn set_version(request: &mut Request<RequestBody>, target: &Target) -> Option<bool> {
    let protocol = match target {
        Target::Replica { protocol, .. } => *protocol,
        Target::Outside(_) => Protocol::Http,
    };
    let is_grpc = request.version() == Version::HTTP_2
        && request.headers().get(CONTENT_TYPE).is_some_and(|kind| {
            kind.as_bytes().starts_with(b"application/grpc") && !kind.as_bytes().starts_with(b"application/grpc-web")
        });
    let is_http2 = is_grpc || protocol == Protocol::H2c && !request.headers().contains_key(UPGRADE);
    *request.version_mut() = if is_http2 { Version::HTTP_2 } else { Version::HTTP_11 };
    if is_http2 && let Some(host) = request.headers_mut().remove(HOST) {
        let uri = Uri::builder().scheme(if protocol == Protocol::Https { "https" } else { "http" });
        let uri = uri.authority(host.as_bytes()).path_and_query(request.uri().path_and_query()?.clone());
        *request.uri_mut() = uri.build().ok()?;
    }
    Some(is_http2)
}
