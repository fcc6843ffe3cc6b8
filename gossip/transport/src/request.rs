//! Request streams: one bidirectional QUIC stream per request, for logs, exec and similar operations.
//!
//! Requests never share a connection with a link. Unread data fills a connection's window, and a response can stay
//! unread indefinitely, for example in a pager.

use std::io;
use std::pin::Pin;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};
use std::task::{Context, Poll};

use dunlin_gossip::id::NodeId;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use crate::conn::{Conn, explain};
use crate::endpoint::{DIAL_TIMEOUT, Inner, MAX_HEADER, Net};
use crate::error::NetError;
use crate::serve::REQUEST;
use crate::tls::{MAX_STREAMS, MAX_TRANSFERS};

/// The flow-control window: how much of a response may be in flight or unread. Each size has its own connections.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
pub(crate) enum Window {
    Small,
    Large,
}

/// The connections to one peer that have one window size.
pub(crate) type Pool = Arc<tokio::sync::Mutex<Vec<Weak<Conn>>>>;

/// Keeps the connection open while either half of a request exists.
#[derive(Debug)]
pub(crate) struct Guard(Arc<Conn>);

impl Guard {
    pub(crate) fn new(conn: &Arc<Conn>) -> Arc<Self> {
        conn.requests.fetch_add(1, Ordering::Relaxed);
        conn.change.notify_one();
        Arc::new(Self(Arc::clone(conn)))
    }
}

impl Drop for Guard {
    fn drop(&mut self) {
        self.0.requests.fetch_sub(1, Ordering::Relaxed);
        self.0.change.notify_one();
    }
}

/// The sending half. Dropping or shutting it down finishes the stream, and written data still arrives.
#[derive(Debug)]
pub struct SendHalf {
    stream: quinn::SendStream,
    _guard: Arc<Guard>,
}

/// The receiving half. Dropping it signals the peer to stop sending.
#[derive(Debug)]
pub struct RecvHalf {
    stream: quinn::RecvStream,
    _guard: Arc<Guard>,
}

pub(crate) fn halves(send: quinn::SendStream, recv: quinn::RecvStream, guard: Arc<Guard>) -> (SendHalf, RecvHalf) {
    (SendHalf { stream: send, _guard: Arc::clone(&guard) }, RecvHalf { stream: recv, _guard: guard })
}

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
            open(self.inner.reserve_stream(peer, window).await?, &header).await.map_err(unreachable)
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
        let connections = Arc::clone(self.tables().request_connections.entry((peer, window)).or_default());
        // Concurrent requests wait for a connection that is being opened, instead of opening one each.
        let mut connections = connections.lock().await;
        connections.retain(|conn| conn.strong_count() > 0);
        let has_room = |conn: &Arc<Conn>| {
            conn.quinn.close_reason().is_none() && conn.requests.load(Ordering::Relaxed) < max_streams as usize
        };
        if let Some(conn) = connections.iter().filter_map(Weak::upgrade).find(has_room) {
            return Ok(Guard::new(&conn));
        }
        let conn = self.connect(peer, config).await?;
        connections.push(Arc::downgrade(&conn));
        Ok(Guard::new(&conn))
    }
}

async fn open(guard: Arc<Guard>, header: &[u8]) -> Result<(SendHalf, RecvHalf), String> {
    let (mut send, recv) = guard.0.quinn.open_bi().await.map_err(|e| explain(&e))?;
    let length = u32::try_from(header.len()).unwrap_or(u32::MAX);
    let head = [&[REQUEST][..], &length.to_be_bytes(), header].concat();
    send.write_all(&head).await.map_err(|e| e.to_string())?;
    Ok(halves(send, recv, guard))
}

impl AsyncWrite for SendHalf {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &[u8]) -> Poll<io::Result<usize>> {
        AsyncWrite::poll_write(Pin::new(&mut self.stream), cx, buf)
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_flush(Pin::new(&mut self.stream), cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        AsyncWrite::poll_shutdown(Pin::new(&mut self.stream), cx)
    }
}

impl AsyncRead for RecvHalf {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buf: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        AsyncRead::poll_read(Pin::new(&mut self.stream), cx, buf)
    }
}
