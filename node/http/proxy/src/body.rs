//! The bodies that stream through the proxy, and the record of a request that ends with its response's body.

use std::fmt;
use std::future::poll_fn;
use std::pin::Pin;
use std::rc::Rc;
use std::task::{Context, Poll, ready};
use std::time::Instant;

use bytes::Bytes;
use dunlin_gossip::model::RouteFault;
use hyper::body::{Body, Frame, Incoming, SizeHint};
use hyper::upgrade::OnUpgrade;
use hyper::{Method, StatusCode};

use crate::DURATION_BUCKETS;
use crate::access_log::Outcome;
use crate::clients::Client;
use crate::limits::LINGER;
use crate::pool::Lease;
use crate::process::Proxy;
use crate::router::Site;

/// nginx's status for a request that its client gave up before the response.
const CANCELLED: u16 = 499;

/// Why a client's body ends early.
#[derive(Debug, thiserror::Error)]
pub(crate) enum BodyError {
    #[error("the body is too large")]
    TooLarge,
    #[error("the body is incomplete")]
    Broken(#[from] hyper::Error),
}

/// The body that a replica gets.
pub(crate) struct RequestBody {
    source: Option<Incoming>,
    is_http2: bool,
    /// The number of bytes that may still follow.
    pub(crate) allowance: u64,
}

impl RequestBody {
    pub(crate) const EMPTY: Self = Self { source: None, is_http2: false, allowance: 0 };

    pub(crate) const fn new(source: Incoming, is_http2: bool) -> Self {
        Self { source: Some(source), is_http2, allowance: u64::MAX }
    }
}

impl Drop for RequestBody {
    fn drop(&mut self) {
        if let Some(mut rest) = self.source.take_if(|source| self.is_http2 && !source.is_end_stream()) {
            let discard = async move {
                while let Some(Ok(_)) = poll_fn(|context| Pin::new(&mut rest).poll_frame(context)).await {}
            };
            // The timer is made inside the task, because the runtime is gone when the process ends.
            tokio::task::spawn_local(async { tokio::time::timeout(LINGER, discard).await });
        }
    }
}

impl Body for RequestBody {
    type Data = Bytes;
    type Error = BodyError;

    fn poll_frame(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<Frame<Bytes>, BodyError>>> {
        let Some(source) = &mut self.source else { return Poll::Ready(None) };
        // Trailers are dropped, because some servers merge them into the headers that the proxy has checked.
        let Some(Ok(data)) = ready!(Pin::new(source).poll_frame(context)?).map(Frame::into_data) else {
            return Poll::Ready(None);
        };
        self.allowance = self.allowance.checked_sub(data.len() as u64).ok_or(BodyError::TooLarge)?;
        Poll::Ready(Some(Ok(Frame::data(data))))
    }

    fn is_end_stream(&self) -> bool {
        self.source.as_ref().is_none_or(Body::is_end_stream)
    }

    fn size_hint(&self) -> SizeHint {
        self.source.as_ref().map_or_else(|| SizeHint::with_exact(0), Body::size_hint)
    }
}

/// The bytes of a response.
pub(crate) enum Content {
    Own(Bytes),
    OfReplica(Incoming),
}

/// Counts as an open request of a route until it is dropped.
pub(crate) struct InFlight(Rc<Site>);

impl InFlight {
    fn begin(site: &Rc<Site>) -> Self {
        site.counters.borrow_mut().open += 1;
        Self(Rc::clone(site))
    }
}

impl fmt::Debug for InFlight {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("InFlight").field(&self.0.entry.service).finish()
    }
}

impl Drop for InFlight {
    fn drop(&mut self) {
        self.0.counters.borrow_mut().open -= 1;
    }
}

/// One open request. Dropping it logs and counts the request.
pub(crate) struct Exchange {
    pub(crate) proxy: &'static Proxy,
    pub(crate) client: Rc<Client>,
    pub(crate) began: Instant,
    /// The request's fields in the access log.
    pub(crate) summary: Vec<u8>,
    pub(crate) lease: Option<Lease>,
    pub(crate) status: Option<StatusCode>,
    pub(crate) fault: Option<RouteFault>,
    /// True if the response asks for a password that the request has not tried. Git and WebDAV begin each visit so.
    pub(crate) is_challenge: bool,
    /// False for another node's visit, which would fill the access log.
    pub(crate) is_logged: bool,
    in_flight: Option<InFlight>,
    is_head: bool,
    bytes: u64,
}

impl Exchange {
    /// Returns `None` if the client or the proxy has too many open requests.
    pub(crate) fn begin(proxy: &'static Proxy, client: Rc<Client>, method: &Method) -> Option<Self> {
        proxy.clients.begin_request(&client).then(|| Self {
            proxy,
            client,
            began: Instant::now(),
            summary: Vec::new(),
            lease: None,
            status: None,
            fault: None,
            is_challenge: false,
            is_logged: true,
            in_flight: None,
            is_head: method == Method::HEAD,
            bytes: 0,
        })
    }

    pub(crate) fn set_site(&mut self, site: &Rc<Site>) {
        self.in_flight = Some(InFlight::begin(site));
    }

    /// Lets the client's connection go on as a WebSocket, which counts as an open request of the route.
    pub(crate) fn switch_protocol(&self, replica: OnUpgrade) {
        let in_flight = self.in_flight.as_ref().map(|InFlight(site)| InFlight::begin(site));
        self.client.upgrade.replace(Some((replica, in_flight)));
    }

    pub(crate) const fn is_head(&self) -> bool {
        self.is_head
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        let now = Instant::now();
        let duration = now - self.began;
        let status = self.status.map_or(CANCELLED, u16::from);
        self.proxy.clients.end_request(&self.client);
        if self.status.is_none() {
            self.client.note_reset();
        }
        if let Some(InFlight(site)) = &self.in_flight {
            if let Some(fault) = self.fault {
                site.health.update(|health| health.add_failure(fault, self.began, now));
            }
            let counters = &mut *site.counters.borrow_mut();
            counters.by_class[usize::from(status / 100).clamp(1, 5) - 1] += 1;
            counters.duration += duration;
            counters.bytes += self.bytes;
            for (count, bound) in counters.within.iter_mut().zip(DURATION_BUCKETS) {
                *count += u64::from(duration.as_millis() < bound.into());
            }
        }
        let service = self.in_flight.as_ref().map_or("", |InFlight(site)| &site.entry.service);
        let replica = self.lease.as_ref().map_or("", |lease| &lease.backend.name);
        let fault = self.fault.map_or(if self.is_challenge { "no-password" } else { "" }, RouteFault::as_str);
        if self.is_logged {
            self.proxy
                .log
                .record(&self.summary, &Outcome { status, duration, bytes: self.bytes, service, replica, fault });
        }
        if let Some(Lease { backend, sender }) = self.lease.take() {
            backend.release(sender, now);
        }
    }
}

/// The body that a client gets.
pub(crate) struct ResponseBody {
    pub(crate) content: Content,
    /// `None` for a request that a limit has refused.
    pub(crate) exchange: Option<Exchange>,
}

impl Body for ResponseBody {
    type Data = Bytes;
    type Error = hyper::Error;

    fn poll_frame(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<hyper::Result<Frame<Bytes>>>> {
        let frame = match &mut self.content {
            Content::Own(text) => (!text.is_empty()).then(|| Frame::data(std::mem::take(text))),
            Content::OfReplica(source) => ready!(Pin::new(source).poll_frame(context)?),
        };
        if let Some((exchange, data)) = self.exchange.as_mut().zip(frame.as_ref().and_then(Frame::data_ref)) {
            exchange.bytes += data.len() as u64;
        }
        Poll::Ready(frame.map(Ok))
    }

    fn is_end_stream(&self) -> bool {
        match &self.content {
            Content::Own(text) => text.is_empty(),
            Content::OfReplica(source) => source.is_end_stream(),
        }
    }

    fn size_hint(&self) -> SizeHint {
        match &self.content {
            Content::Own(text) => SizeHint::with_exact(text.len() as u64),
            Content::OfReplica(source) => source.size_hint(),
        }
    }
}
