//! The calls that the API and background tasks make to the agent's loop.
//!
//! Most calls are closures that read the core. This module does not name the [`Agent`](super::Agent), so that the
//! agent's own parts can hold a handle.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::Bytes;
use dunlin_api::Endpoint;
use dunlin_core::contract::{AgentRejection, NodeEvent, Rejection, Reply, Request};
use dunlin_core::images::eviction::Needs;
use dunlin_core::{Node, images};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::Requester;
use dunlin_names::Zone;
use serde::Serialize;
use tokio::sync::{mpsc, oneshot};

use super::changes::{Newcomer, Subscription};
use super::read;
use crate::identity::seeds::SeedSearch;

/// Capacity of the queue of calls to the loop.
pub(super) const QUEUE: usize = 256;

/// A closure that holds a snapshot of a listing's rows and serializes it.
pub(super) type Rows = Box<dyn FnOnce() -> Vec<u8> + Send>;

/// A document that all clients who wait for it can share.
pub(crate) enum Listing {
    Status,
    Metrics,
    /// The rows of the core that the route with this path serves.
    Query(&'static str, Box<dyn FnOnce(&Node) -> Rows + Send>),
}

impl Listing {
    /// The listing of a route, whose rows `query` builds.
    pub(crate) fn of<E: Endpoint<Response: Serialize + Send + 'static>>(query: fn(&Node) -> E::Response) -> Self {
        Self::Query(E::ROUTE.path, Box::new(move |node| to_rows(query(node))))
    }

    /// Listings with the same key have the same content.
    pub(super) const fn key(&self) -> &'static str {
        match self {
            Self::Status => "status",
            Self::Metrics => "metrics",
            Self::Query(path, _) => path,
        }
    }
}

pub(super) fn to_rows(rows: impl Serialize + Send + 'static) -> Rows {
    // Rows are plain data with string keys, so serialization cannot fail.
    Box::new(move || serde_json::to_vec(&rows).unwrap_or_else(|_| b"null".to_vec()))
}

/// A call to the loop. Each carries the channel for its reply.
pub(crate) enum Call {
    /// Reads the core.
    Read(Box<dyn FnOnce(&Node) + Send>),
    /// Passes a request to the core.
    Request(Requester, Box<Request>, oneshot::Sender<Reply>),
    /// Renders one listing for all of these clients.
    List(Listing, Vec<oneshot::Sender<Bytes>>),
    /// Returns the DNS zone.
    Zone(oneshot::Sender<Arc<Zone>>),
    /// Counts live members and returns the given addresses that no live member uses. None if no member is lost.
    SeedSearch(Vec<SocketAddr>, oneshot::Sender<Option<SeedSearch>>),
    /// Logs an event about this node.
    LogEvent(Box<NodeEvent>),
    /// Subscribes to the stream of changes.
    Changes(Newcomer),
}

/// Sends a message to the loop, and waits for the reply.
pub(super) async fn ask<M, T>(
    to: &mpsc::Sender<M>,
    message: impl FnOnce(oneshot::Sender<T>) -> M,
) -> Result<T, Rejection> {
    let (back, answer) = oneshot::channel();
    to.send(message(back)).await.map_err(|_| AgentRejection::Stopping)?;
    Ok(answer.await.map_err(|_| AgentRejection::Stopping)?)
}

/// Sends a reply. A caller that has gone needs none.
pub(super) fn reply<T>(back: oneshot::Sender<T>, answer: T) {
    let _gone = back.send(answer);
}

/// A handle through which other tasks call the loop. A call fails if the agent stops.
#[derive(Clone, Debug)]
pub(crate) struct LoopHandle {
    calls: mpsc::Sender<Call>,
}

impl LoopHandle {
    /// Creates a handle, and the channel on which its calls arrive.
    pub(crate) fn new() -> (Self, mpsc::Receiver<Call>) {
        let (calls, receiver) = mpsc::channel(QUEUE);
        (Self { calls }, receiver)
    }

    /// Runs `read` in a turn of the loop, and returns its result.
    pub(crate) async fn read<T: Send + 'static>(
        &self,
        read: impl FnOnce(&Node) -> T + Send + 'static,
    ) -> Result<T, Rejection> {
        ask(&self.calls, |back| Call::Read(Box::new(|node| reply(back, read(node))))).await
    }

    pub(crate) async fn request(&self, asker: Requester, request: Request) -> Result<Reply, Rejection> {
        match ask(&self.calls, |back| Call::Request(asker, Box::new(request), back)).await? {
            Reply::Rejected(rejection) => Err(rejection),
            reply => Ok(reply),
        }
    }

    pub(crate) async fn list(&self, listing: Listing) -> Result<Bytes, Rejection> {
        ask(&self.calls, |back| Call::List(listing, vec![back])).await
    }

    pub(crate) async fn zone(&self) -> Result<Arc<Zone>, Rejection> {
        ask(&self.calls, Call::Zone).await
    }

    /// Returns the live member count and the addresses in `at` that are worth dialling. None if no member is missing.
    pub(crate) async fn seed_search(&self, at: Vec<SocketAddr>) -> Result<Option<SeedSearch>, Rejection> {
        ask(&self.calls, |back| Call::SeedSearch(at, back)).await
    }

    pub(crate) async fn log_event(&self, event: NodeEvent) {
        let _agent_stops = self.calls.send(Call::LogEvent(Box::new(event))).await;
    }

    pub(crate) async fn changes(&self, since: Option<String>) -> Result<Subscription, Rejection> {
        ask(&self.calls, |back| Call::Changes((since, back))).await
    }

    /// Looks up the names of nodes.
    pub(crate) async fn names(&self, nodes: Vec<NodeId>) -> Result<Vec<String>, Rejection> {
        self.read(|node| nodes.into_iter().map(|id| read::name(node, id)).collect()).await
    }

    /// Lists the images that revisions name, and why each is needed.
    pub(crate) async fn image_needs(&self) -> Result<Needs, Rejection> {
        self.read(|node| images::in_use(node.view())).await
    }
}
