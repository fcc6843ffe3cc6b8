//! One UDP socket for two protocols, demultiplexed by the first byte as in RFC 9443. The two highest bits of that byte
//! are clear in sealed packets and not in QUIC packets, so the endpoint must not grease the QUIC bit.
//!
//! quinn reads through this socket, which diverts non-QUIC datagrams to the [`PacketHandler`]. The kernel may coalesce
//! a sender's datagrams (GRO), so each buffer is split by its stride. Errors never reach quinn, which would stop the
//! endpoint because of one dead peer. They are drained from the error queue, and refusals go to the handler.

use std::collections::VecDeque;
use std::fmt;
use std::future::Future;
use std::io::{self, IoSliceMut};
use std::net::SocketAddr;
use std::os::fd::AsRawFd as _;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::task::{Context, Poll, ready};

use parking_lot::Mutex;
use quinn::udp::{RecvMeta, Transmit, UdpSocketState};
use quinn::{AsyncUdpSocket, UdpPoller};
use tokio::io::Interest;
use tokio::net::UdpSocket;
use tokio::sync::Notify;
use tokio::task::AbortHandle;

use crate::errqueue::{self, Queued};
use crate::meter::{Meter, Traffic};

/// Maximum sealed packets that wait for space in the kernel's buffer. Further ones are dropped.
const MAX_OUTBOX: usize = 512;
/// Maximum batches without QUIC data that one poll reads before it yields to other tasks.
const ROUNDS: usize = 16;
/// Maximum entries read from the error queue at once.
const MAX_ERRORS: usize = 64;
/// Attempts per send, because a failure may only report the refusal of an earlier datagram.
const SEND_ATTEMPTS: usize = 4;
/// Requested kernel buffer size per direction, so that bulk traffic does not displace packets. The kernel may cap it.
const KERNEL_BUFFER: usize = 4 * 1024 * 1024;

/// Receives everything that is not QUIC. It runs inside quinn's driver, so it must not block or call quinn.
pub(crate) trait PacketHandler: Send + Sync + fmt::Debug + 'static {
    /// Handles a datagram that is not QUIC.
    fn datagram(&self, from: SocketAddr, bytes: &[u8]);
    /// Handles an ICMP "port unreachable" for the address `to`.
    fn refused(&self, to: SocketAddr);
}

/// The UDP socket that QUIC and sealed packets share.
pub(crate) struct Socket {
    io: UdpSocket,
    state: UdpSocketState,
    handler: Arc<dyn PacketHandler>,
    ipv6: bool,
    outbox: Mutex<VecDeque<(SocketAddr, Vec<u8>)>>,
    filled: Notify,
    lost: AtomicU64,
    sealed: Meter,
    quic: Meter,
}

impl fmt::Debug for Socket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Socket").field("io", &self.io).finish_non_exhaustive()
    }
}

impl Socket {
    /// Binds the socket. A wildcard IPv6 address also receives IPv4.
    pub(crate) fn bind(address: SocketAddr, handler: Arc<dyn PacketHandler>) -> io::Result<Arc<Self>> {
        let socket = socket2::Socket::new(
            socket2::Domain::for_address(address),
            socket2::Type::DGRAM,
            Some(socket2::Protocol::UDP),
        )?;
        if address.is_ipv6() {
            socket.set_only_v6(false)?;
        }
        socket.set_nonblocking(true)?;
        // Best effort: a small buffer costs speed, not correctness.
        let _less = socket.set_recv_buffer_size(KERNEL_BUFFER);
        let _less = socket.set_send_buffer_size(KERNEL_BUFFER);
        socket.bind(&address.into())?;
        errqueue::enable(socket.as_raw_fd(), address.is_ipv6())?;
        let io: std::net::UdpSocket = socket.into();
        let state = UdpSocketState::new((&io).into())?;
        Ok(Arc::new(Self {
            io: UdpSocket::from_std(io)?,
            state,
            handler,
            ipv6: address.is_ipv6(),
            outbox: Mutex::new(VecDeque::new()),
            filled: Notify::new(),
            lost: AtomicU64::new(0),
            sealed: Meter::default(),
            quic: Meter::default(),
        }))
    }

    /// Starts the background tasks that drain the error queue and send queued packets.
    pub(crate) fn spawn(self: &Arc<Self>) -> [AbortHandle; 2] {
        let errors = Arc::clone(self);
        let outbox = Arc::clone(self);
        [tokio::spawn(errors.watch_errors()).abort_handle(), tokio::spawn(outbox.flush_outbox()).abort_handle()]
    }

    /// Sends a sealed packet without blocking. If the kernel's buffer is full, the packet waits in a short queue.
    ///
    /// This bypasses quinn's `try_send`, which relies on tokio's readiness and would drop the first packets, because a
    /// new socket is not yet known to be writable.
    pub(crate) fn send_packet(&self, to: SocketAddr, bytes: Vec<u8>) {
        match self.transmit(&transmit(self.map_address(to), &bytes), &self.sealed) {
            Ok(()) => {}
            Err(_would_block) => {
                let mut outbox = self.outbox.lock();
                if outbox.len() < MAX_OUTBOX {
                    outbox.push_back((to, bytes));
                    self.filled.notify_one();
                } else {
                    self.lost.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
    }

    /// The number of sealed packets dropped because the queue was full.
    pub(crate) fn lost(&self) -> u64 {
        self.lost.load(Ordering::Relaxed)
    }

    /// The traffic totals: sealed packets (everything that is not QUIC), and QUIC.
    pub(crate) fn traffic(&self) -> (Traffic, Traffic) {
        (self.sealed.read(), self.quic.read())
    }

    fn map_address(&self, to: SocketAddr) -> SocketAddr {
        match to {
            SocketAddr::V4(v4) if self.ipv6 => SocketAddr::new(v4.ip().to_ipv6_mapped().into(), v4.port()),
            other => other,
        }
    }

    /// Sends a datagram. The only error that it returns is `WouldBlock`. After any other error, which may belong to an
    /// earlier datagram, it drains the error queue and retries. Higher layers handle any loss.
    fn transmit(&self, transmit: &Transmit<'_>, meter: &Meter) -> io::Result<()> {
        for _ in 0..SEND_ATTEMPTS {
            match self.state.try_send((&self.io).into(), transmit) {
                Ok(()) => {
                    meter.sent(transmit.contents.len(), transmit.segment_size);
                    return Ok(());
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
                Err(error) => {
                    tracing::trace!(%error, to = %transmit.destination, "send failed");
                    self.drain_errors();
                }
            }
        }
        Ok(())
    }

    fn drain_errors(&self) {
        for _ in 0..MAX_ERRORS {
            match errqueue::take(self.io.as_raw_fd()) {
                Queued::Refused(to) => self.handler.refused(to),
                Queued::Other => {}
                Queued::Empty => return,
            }
        }
    }

    async fn watch_errors(self: Arc<Self>) {
        while let Ok(_ready) = self.io.ready(Interest::ERROR).await {
            let cleared: io::Result<()> = self.io.try_io(Interest::ERROR, || {
                self.drain_errors();
                Err(io::ErrorKind::WouldBlock.into())
            });
            debug_assert!(cleared.is_err(), "the readiness was cleared on purpose");
            // Yield, so that a persistent error (an unusual socket state) cannot monopolize the CPU.
            tokio::task::yield_now().await;
        }
    }

    async fn flush_outbox(self: Arc<Self>) {
        loop {
            self.filled.notified().await;
            loop {
                let first = self.outbox.lock().pop_front();
                let Some((to, bytes)) = first else { break };
                let datagram = transmit(self.map_address(to), &bytes);
                loop {
                    if self.io.writable().await.is_err() {
                        return;
                    }
                    if self.io.try_io(Interest::WRITABLE, || self.transmit(&datagram, &self.sealed)).is_ok() {
                        break;
                    }
                }
            }
        }
    }

    /// Removes the non-QUIC datagrams from a received batch. True if anything is left for quinn.
    fn demultiplex(&self, bufs: &mut [IoSliceMut<'_>], metas: &mut [RecvMeta]) -> bool {
        let mut left = false;
        for (buf, meta) in bufs.iter_mut().zip(metas) {
            let from = SocketAddr::new(meta.addr.ip().to_canonical(), meta.addr.port());
            let data = buf.get_mut(..meta.len).unwrap_or_default();
            meta.len = extract_sealed(data, meta.stride, |datagram| {
                self.sealed.received(datagram.len(), datagram.len());
                self.handler.datagram(from, datagram);
            });
            self.quic.received(meta.len, meta.stride.min(meta.len));
            left |= meta.len > 0;
        }
        left
    }
}

fn transmit(destination: SocketAddr, contents: &[u8]) -> Transmit<'_> {
    Transmit { destination, ecn: None, contents, segment_size: None, src_ip: None }
}

/// Passes each non-QUIC datagram in `data` to `other` and compacts the rest. Returns the remaining length.
fn extract_sealed(data: &mut [u8], stride: usize, mut other: impl FnMut(&[u8])) -> usize {
    let stride = if stride == 0 { data.len() } else { stride };
    let mut read = 0;
    let mut kept = 0;
    while read < data.len() {
        let end = (read + stride).min(data.len());
        if data[read] & 0xc0 == 0 {
            other(&data[read..end]);
        } else {
            data.copy_within(read..end, kept);
            kept += end - read;
        }
        read = end;
    }
    kept
}

impl AsyncUdpSocket for Socket {
    fn create_io_poller(self: Arc<Self>) -> Pin<Box<dyn UdpPoller>> {
        Box::pin(Poller { socket: self, waiting: None })
    }

    fn try_send(&self, transmit: &Transmit<'_>) -> io::Result<()> {
        self.io.try_io(Interest::WRITABLE, || self.transmit(transmit, &self.quic))
    }

    fn poll_recv(
        &self,
        cx: &mut Context<'_>,
        bufs: &mut [IoSliceMut<'_>],
        meta: &mut [RecvMeta],
    ) -> Poll<io::Result<usize>> {
        for _ in 0..ROUNDS {
            ready!(self.io.poll_recv_ready(cx))?;
            match self.io.try_io(Interest::READABLE, || self.state.recv((&self.io).into(), bufs, meta)) {
                Ok(count) => {
                    let taken = meta.get_mut(..count).unwrap_or_default();
                    if self.demultiplex(bufs, taken) {
                        return Poll::Ready(Ok(count));
                    }
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {}
                Err(_pending) => self.drain_errors(),
            }
        }
        cx.waker().wake_by_ref();
        Poll::Pending
    }

    fn local_addr(&self) -> io::Result<SocketAddr> {
        self.io.local_addr()
    }

    fn max_transmit_segments(&self) -> usize {
        self.state.max_gso_segments()
    }

    fn max_receive_segments(&self) -> usize {
        self.state.gro_segments()
    }

    fn may_fragment(&self) -> bool {
        self.state.may_fragment()
    }
}

type Waiting = Pin<Box<dyn Future<Output = io::Result<()>> + Send + Sync>>;

struct Poller {
    socket: Arc<Socket>,
    waiting: Option<Waiting>,
}

impl fmt::Debug for Poller {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Poller").finish_non_exhaustive()
    }
}

impl UdpPoller for Poller {
    fn poll_writable(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        let socket = Arc::clone(&self.socket);
        let waiting = self.waiting.get_or_insert_with(|| Box::pin(async move { socket.io.writable().await }));
        let result = ready!(waiting.as_mut().poll(cx));
        self.waiting = None;
        Poll::Ready(result)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn coalesced_datagrams_are_split_by_protocol() {
        // Four coalesced datagrams of stride 4, the last one shorter: QUIC, sealed, QUIC, sealed.
        let mut data = *b"\x40aaa\x11bbb\xc0ccc\x11d";
        let mut out = Vec::new();
        let kept = extract_sealed(&mut data, 4, |d| out.push(d.to_vec()));
        assert_eq!(&data[..kept], b"\x40aaa\xc0ccc");
        assert_eq!(out, vec![b"\x11bbb".to_vec(), b"\x11d".to_vec()]);
    }

    #[test]
    fn short_last_quic_datagram_is_kept() {
        let mut data = *b"\x11aaa\x11bbb\x40c";
        let mut count = 0;
        assert_eq!(extract_sealed(&mut data, 4, |_| count += 1), 2);
        assert_eq!((count, &data[..2]), (2, &b"\x40c"[..]));
        assert_eq!(extract_sealed(&mut [], 0, |_| count += 1), 0);
    }
}
