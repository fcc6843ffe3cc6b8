//! Request streams: one bidirectional QUIC stream per request, for logs, exec and similar operations.
//!
//! Requests never share a connection with a link. Unread data fills a connection's window, and a response can stay
//! unread indefinitely, for example in a pager.

use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use dunlin_gossip::id::NodeId;

use crate::conn::Conn;
use crate::endpoint::{DIAL_TIMEOUT, Inner, Net};
use crate::error::NetError;
use crate::halves::{Guard, RecvHalf, SendHalf, halves};
use crate::head::{self, MAX_HEADER};
use crate::message::{StreamError, open_stream};
use crate::tls::{MAX_STREAMS, MAX_TRANSFERS};

/// The flow-control window: how much of a response may be in flight or unread. Each size has its own connections.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Window {
    Small,
    Large,
}

/// The connections to one peer that have one window size.
pub(crate) type Pool = Arc<tokio::sync::Mutex<Vec<Weak<Conn>>>>;

impl Net {
    /// Opens a stream for a request.
    ///
    /// # Errors
    /// [`NetError`] if the peer is unknown or cannot be reached within 3 s.
    pub async fn request(&self, peer: NodeId, header: Vec<u8>) -> Result<(SendHalf, RecvHalf), NetError> {
        self.open_request(peer, header, Window::Small).await
    }

    /// Opens a stream for a request with a long response. Up to 1 MiB of it is in flight or unread, instead of 64 KiB,
    /// so the caller must limit how many it opens.
    ///
    /// # Errors
    /// [`NetError`] if the peer is unknown or cannot be reached within 3 s.
    pub async fn transfer(&self, peer: NodeId, header: Vec<u8>) -> Result<(SendHalf, RecvHalf), NetError> {
        self.open_request(peer, header, Window::Large).await
    }

    async fn open_request(
        &self,
        peer: NodeId,
        header: Vec<u8>,
        window: Window,
    ) -> Result<(SendHalf, RecvHalf), NetError> {
        if header.len() > MAX_HEADER {
            return Err(NetError::HeaderTooLarge { max: MAX_HEADER, found: header.len() });
        }
        let unreachable = |why: String| NetError::Unreachable { node: peer, why };
        let attempt = async {
            // The chosen connection may close at this moment, so retry once.
            if let Ok(halves) = open(self.inner.reserve_stream(peer, window).await?, &header).await {
                return Ok(halves);
            }
            open(self.inner.reserve_stream(peer, window).await?, &header)
                .await
                .map_err(|why| unreachable(why.to_string()))
        };
        tokio::time::timeout(DIAL_TIMEOUT, attempt)
            .await
            .unwrap_or_else(|_| Err(unreachable("no answer in time".into())))
    }
}

impl Inner {
    /// Reserves a stream for a request, on a connection with spare capacity or on a new one.
    async fn reserve_stream(self: &Arc<Self>, peer: NodeId, window: Window) -> Result<Arc<Guard>, NetError> {
        let (config, max_streams) = match window {
            Window::Small => (&self.request_client, MAX_STREAMS),
            Window::Large => (&self.client, MAX_TRANSFERS),
        };
        let connections = Arc::clone(self.tables.lock().request_connections.entry((peer, window)).or_default());
        // Concurrent requests wait for a connection that is being opened, instead of opening one each.
        let mut connections = connections.lock().await;
        connections.retain(|conn| conn.strong_count() > 0);
        let has_room = |conn: &Arc<Conn>| {
            conn.quinn.close_reason().is_none() && conn.requests.load(Ordering::Relaxed) < max_streams as usize
        };
        if let Some(conn) = connections.iter().filter_map(Weak::upgrade).find(has_room) {
            self.yield_if_apart(&conn);
            return Ok(Guard::new(&conn));
        }
        let conn = self.connect(peer, config).await?;
        self.yield_if_apart(&conn);
        connections.push(Arc::downgrade(&conn));
        Ok(Guard::new(&conn))
    }
}

async fn open(guard: Arc<Guard>, header: &[u8]) -> Result<(SendHalf, RecvHalf), StreamError> {
    let (mut send, recv) = open_stream(&guard.0.quinn).await?;
    send.write_all(&head::request(header)).await?;
    Ok(halves(send, recv, guard))
}
