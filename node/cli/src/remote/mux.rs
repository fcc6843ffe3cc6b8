//! Carries the bytes of many sockets over one link. The command and the relay both use it.
//!
//! Each stream has a window: the sender stops once that many bytes are not passed on yet. So the receiver can always
//! buffer a frame and read the next one, and a socket that nobody reads stalls only its own stream.

use std::collections::HashMap;
use std::io;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::io::{AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::UnixStream;
use tokio::net::unix::{ReadHalf, WriteHalf};
use tokio::sync::{Notify, Semaphore, mpsc};

use super::wire::{Frame, MAX_PAYLOAD, StreamId, violation};

/// The window towards the agent. It equals OpenSSH's own, so that an image uploads as fast as with `scp`.
pub(super) const REQUEST_WINDOW: usize = 2 << 20;
/// The window towards the command. It is smaller, because hundreds of logs can stall at once.
pub(super) const RESPONSE_WINDOW: usize = 256 << 10;
/// The interval of the relay's heartbeats.
pub(super) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(5);
/// Credit is returned in amounts of at least this size, to save a frame for each line of a log.
const MIN_CREDIT: usize = 64 << 10;
/// The number of frames that wait for the link before their senders do.
const MAX_QUEUED: usize = 8;

/// One end of the link.
#[derive(Clone)]
pub(super) struct Mux {
    outgoing: mpsc::Sender<Frame>,
    streams: Arc<Mutex<HashMap<StreamId, Arc<Stream>>>>,
    send_window: usize,
    receive_window: usize,
}

struct Stream {
    inbox: Mutex<Inbox>,
    inbox_changed: Notify,
    /// One permit for each byte that may be sent.
    credit: Semaphore,
}

/// The received bytes that are not written to the socket yet.
#[derive(Default)]
struct Inbox {
    bytes: Vec<u8>,
    is_closed: bool,
}

impl Mux {
    /// Creates one end, and the future that writes its frames to `link` until that fails.
    pub(super) fn new(
        mut link: impl AsyncWrite + Unpin,
        send_window: usize,
        receive_window: usize,
    ) -> (Self, impl Future<Output = io::Result<()>>) {
        let (outgoing, mut queue) = mpsc::channel::<Frame>(MAX_QUEUED);
        let writer = async move {
            let mut frames = Vec::new();
            while queue.recv_many(&mut frames, MAX_QUEUED).await > 0 {
                let encoded = frames.drain(..).map(Frame::encode).collect::<io::Result<Vec<_>>>()?;
                link.write_all(&encoded.concat()).await?;
                link.flush().await?;
            }
            Ok(())
        };
        (Self { outgoing, streams: Arc::default(), send_window, receive_window }, writer)
    }

    /// Queues a frame. It is dropped if the link has failed, which the writer reports.
    pub(super) async fn send(&self, frame: Frame) {
        let _link_failed = self.outgoing.send(frame).await;
    }

    pub(super) fn stream_count(&self) -> usize {
        self.streams.lock().len()
    }

    /// Joins a socket to a stream, until either end closes. HTTP needs no half-closed state.
    pub(super) fn attach(&self, id: StreamId, mut socket: UnixStream) {
        let credit = Semaphore::new(self.send_window);
        let stream = Arc::new(Stream { inbox: Mutex::default(), inbox_changed: Notify::new(), credit });
        self.streams.lock().insert(id, Arc::clone(&stream));
        let mux = self.clone();
        tokio::spawn(async move {
            let (reader, writer) = socket.split();
            tokio::select! {
                () = mux.forward(id, &stream, reader) => {}
                () = mux.deliver(id, &stream, writer) => {}
            }
            drop(socket);
            mux.streams.lock().remove(&id);
            mux.send(Frame::Close(id)).await;
        });
    }

    /// Passes a received frame to its stream, and never waits. Frames of a stream that has closed are dropped.
    ///
    /// # Errors
    /// The peer has exceeded a window, or the frame is not about an open stream.
    pub(super) fn dispatch(&self, frame: Frame) -> io::Result<()> {
        let find = |id| self.streams.lock().get(&id).cloned();
        match frame {
            Frame::Data(id, bytes) => {
                let Some(stream) = find(id) else { return Ok(()) };
                let mut inbox = stream.inbox.lock();
                if inbox.bytes.len() + bytes.len() > self.receive_window {
                    return Err(violation("data exceeds the window"));
                }
                inbox.bytes.extend(bytes);
                stream.inbox_changed.notify_one();
            }
            Frame::Credit(id, bytes) => {
                let Some(stream) = find(id) else { return Ok(()) };
                if bytes as usize > self.send_window.saturating_sub(stream.credit.available_permits()) {
                    return Err(violation("credit exceeds the window"));
                }
                stream.credit.add_permits(bytes as usize);
            }
            Frame::Close(id) => {
                let Some(stream) = find(id) else { return Ok(()) };
                stream.inbox.lock().is_closed = true;
                stream.inbox_changed.notify_one();
            }
            Frame::Heartbeat => {}
            Frame::Open(_) | Frame::Opened(_) | Frame::Refused(..) => return Err(violation("a frame is unexpected")),
        }
        Ok(())
    }

    /// Sends the socket's bytes to the peer until the socket ends.
    async fn forward(&self, id: StreamId, stream: &Stream, mut socket: ReadHalf<'_>) {
        loop {
            let mut bytes = Vec::with_capacity(MAX_PAYLOAD);
            let Ok(count @ 1..) = socket.read_buf(&mut bytes).await else { return };
            let Ok(credit) = stream.credit.acquire_many(count as u32).await else { return };
            credit.forget();
            self.send(Frame::Data(id, bytes)).await;
        }
    }

    /// Writes the peer's bytes to the socket until the peer closes the stream.
    async fn deliver(&self, id: StreamId, stream: &Stream, mut socket: WriteHalf<'_>) {
        let mut delivered = 0;
        loop {
            stream.inbox_changed.notified().await;
            let Inbox { bytes, is_closed } = std::mem::take(&mut *stream.inbox.lock());
            // An agent that rejects an upload stops reading. The stream stays open for the response that says why.
            let _unread = socket.write_all(&bytes).await;
            if is_closed {
                return;
            }
            delivered += bytes.len();
            if delivered >= MIN_CREDIT {
                self.send(Frame::Credit(id, std::mem::take(&mut delivered) as u32)).await;
            }
        }
    }
}
