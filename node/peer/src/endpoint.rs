//! The declaration of a request, its header, and the side that asks.

use std::io;
use std::marker::PhantomData;
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use dunlin_transport::Net;
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::time::timeout;

use crate::error::PeerError;
use crate::stream::Stream;

/// How long a peer has to accept or refuse a request, unless the endpoint says otherwise.
const ACCEPT_TIMEOUT: Duration = Duration::from_secs(5);
/// The JSON of the request `()`.
const NO_REQUEST: &str = "null";

/// A request of type `Q` that opens a [`Stream`].
#[derive(Debug)]
pub struct Endpoint<Q> {
    pub(crate) name: &'static str,
    accept_timeout: Duration,
    is_transfer: fn(&Q) -> bool,
}

impl<Q: Serialize + DeserializeOwned> Endpoint<Q> {
    /// Declares an endpoint. Its name is in kebab case, and never changes once it is released.
    pub const fn new(name: &'static str) -> Self {
        Self { name, accept_timeout: ACCEPT_TIMEOUT, is_transfer: |_| false }
    }

    /// Sets how long the peer has to accept or refuse, for a handler that works before it decides.
    #[must_use]
    pub const fn accept_within(self, accept_timeout: Duration) -> Self {
        Self { accept_timeout, ..self }
    }

    /// Selects the requests that have a long answer, and so get the large window of [`Net::transfer`].
    #[must_use]
    pub const fn transfer_if(self, is_transfer: fn(&Q) -> bool) -> Self {
        Self { is_transfer, ..self }
    }

    /// Sends a request, and returns its stream once `node` has accepted it.
    pub async fn open(&self, net: &Net, node: NodeId, request: &Q) -> Result<Stream, PeerError> {
        let header = self.header(request)?.into_bytes();
        open(net, node, header, (self.is_transfer)(request), self.accept_timeout).await
    }

    /// The header that carries a request.
    pub fn header(&self, request: &Q) -> serde_json::Result<String> {
        let name = self.name;
        let request = serde_json::to_string(request)?;
        Ok(if request == NO_REQUEST { format!("\"{name}\"") } else { format!("{{\"{name}\":{request}}}") })
    }

    /// The request in a header. None if the header is for another endpoint, or is malformed.
    pub fn parse(&self, header: &[u8]) -> Option<Q> {
        let (_, request) = split_header(header).filter(|(name, _)| *name == self.name)?;
        serde_json::from_str(request).ok()
    }
}

/// The part of [`Endpoint::open`] that is compiled once for all types of request.
async fn open(
    net: &Net,
    node: NodeId,
    header: Vec<u8>,
    is_transfer: bool,
    accept_timeout: Duration,
) -> Result<Stream, PeerError> {
    let (send, recv) = if is_transfer { net.transfer(node, header).await? } else { net.request(node, header).await? };
    Stream::await_acceptance(node, send, recv, accept_timeout).await
}

/// Splits a header into the endpoint's name and the request's JSON. Every release writes compact JSON with one key, and
/// no other form is accepted.
pub(crate) fn split_header(header: &[u8]) -> Option<(&str, &str)> {
    let header = str::from_utf8(header).ok()?;
    match header.strip_prefix("{\"") {
        Some(rest) => rest.strip_suffix('}')?.split_once("\":"),
        None => Some((header.strip_prefix('"')?.strip_suffix('"')?, NO_REQUEST)),
    }
}

/// A request of type `Q` that the peer accepts at once, and answers with the JSON of an `A`.
#[derive(Debug)]
pub struct Query<Q, A> {
    /// The endpoint that carries the request.
    pub endpoint: Endpoint<Q>,
    max_answer: u64,
    answer_timeout: Duration,
    answer: PhantomData<fn() -> A>,
}

impl<Q: Serialize + DeserializeOwned, A: DeserializeOwned> Query<Q, A> {
    /// Declares a query. Its answer has at most `max_answer` bytes, and ends within `answer_timeout` of the acceptance.
    pub const fn new(name: &'static str, max_answer: u64, answer_timeout: Duration) -> Self {
        Self { endpoint: Endpoint::new(name), max_answer, answer_timeout, answer: PhantomData }
    }

    /// Asks `node`, and returns its answer.
    pub async fn ask(&self, net: &Net, node: NodeId, request: &Q) -> Result<A, PeerError> {
        let mut stream = self.endpoint.open(net, node, request).await?;
        let answer = timeout(self.answer_timeout, stream.read_to_end(self.max_answer)).await;
        Ok(serde_json::from_slice(&answer.map_err(io::Error::from)??)?)
    }
}
