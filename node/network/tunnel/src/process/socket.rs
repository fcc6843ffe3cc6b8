//! The UDP socket. It sends and receives many datagrams of one peer in a single system call (GSO and GRO).

use std::io::{self, IoSliceMut};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd};

use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use socket2::{Domain, Socket, Type};

use super::MAX_PACKET;
use crate::peer::to_canonical;

/// The largest UDP payload, which also bounds a batch.
const MAX_BATCH: usize = 65_507;
/// The maximum number of batches that one system call receives.
const INBOX_SLOTS: usize = 8;
/// The size of the socket's send and receive buffers. It holds a few milliseconds of traffic at several Gbit/s.
const BUFFER_BYTES: libc::c_int = 4 << 20;

/// The remote and local addresses of a datagram.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Endpoint {
    pub(super) remote: SocketAddr,
    /// The local address to which the peer sent. Replies from another address would not pass the peer's NAT.
    pub(super) local: Option<IpAddr>,
}

/// The UDP socket, and the batch of datagrams that waits to be sent.
#[derive(Debug)]
pub(super) struct Outbox {
    socket: Socket,
    state: UdpSocketState,
    is_ipv6: bool,
    max_segments: usize,
    /// The batch is `buffer[..length]`: `count` datagrams of `segment_size` bytes, of which the last may be shorter.
    buffer: Vec<u8>,
    length: usize,
    count: usize,
    segment_size: usize,
    destination: Option<Endpoint>,
    pub(super) sent_packets: u64,
}

impl Outbox {
    /// Binds `port` on all addresses, for IPv6 too if the host has it.
    pub(super) fn bind(port: u16) -> io::Result<Self> {
        let (socket, any) = match Socket::new(Domain::IPV6, Type::DGRAM, None) {
            Ok(socket) => socket.set_only_v6(false).map(|()| (socket, IpAddr::from(Ipv6Addr::UNSPECIFIED)))?,
            Err(_) => (Socket::new(Domain::IPV4, Type::DGRAM, None)?, Ipv4Addr::UNSPECIFIED.into()),
        };
        socket.bind(&SocketAddr::new(any, port).into())?;
        let state = UdpSocketState::new((&socket).into())?;
        for (level, name, value) in [
            // A user namespace allows only the first two options, and caps their values at the host's limit.
            (libc::SOL_SOCKET, libc::SO_RCVBUF, BUFFER_BYTES),
            (libc::SOL_SOCKET, libc::SO_SNDBUF, BUFFER_BYTES),
            (libc::SOL_SOCKET, libc::SO_RCVBUFFORCE, BUFFER_BYTES),
            (libc::SOL_SOCKET, libc::SO_SNDBUFFORCE, BUFFER_BYTES),
            // quinn-udp disables fragmentation. Enable it as the kernel's WireGuard does, so that paths with a small
            // MTU work.
            (libc::IPPROTO_IP, libc::IP_MTU_DISCOVER, libc::IP_PMTUDISC_DONT),
            (libc::IPPROTO_IPV6, libc::IPV6_MTU_DISCOVER, libc::IPV6_PMTUDISC_WANT),
            (libc::IPPROTO_IPV6, libc::IPV6_DONTFRAG, 0),
        ] {
            // SAFETY: the pointer and the size are those of `value`. The socket works without any of these options.
            unsafe {
                libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const value).cast(), size_of_val(&value) as _)
            };
        }
        Ok(Self {
            socket,
            max_segments: state.max_gso_segments(),
            state,
            is_ipv6: any.is_ipv6(),
            buffer: vec![0; MAX_BATCH + MAX_PACKET],
            length: 0,
            count: 0,
            segment_size: 0,
            destination: None,
            sent_packets: 0,
        })
    }

    /// Returns buffer space for the next datagram, of any size. [`commit`](Self::commit) adds the written bytes to the
    /// batch.
    pub(super) fn space(&mut self) -> &mut [u8] {
        &mut self.buffer[self.length..]
    }

    pub(super) fn commit(&mut self, size: usize, to: Endpoint) {
        self.sent_packets = self.sent_packets.wrapping_add(1);
        if size == 0 || size > MAX_BATCH {
            return;
        }
        let start = self.length;
        if start > 0 && (self.destination != Some(to) || size > self.segment_size || start + size > MAX_BATCH) {
            self.flush();
            self.buffer.copy_within(start..start + size, 0);
        }
        if self.length == 0 {
            self.destination = Some(to);
            self.segment_size = size;
        }
        self.length += size;
        self.count += 1;
        if size < self.segment_size || self.count >= self.max_segments {
            self.flush();
        }
    }

    pub(super) fn push(&mut self, datagram: &[u8], to: Endpoint) {
        if let Some(space) = self.space().get_mut(..datagram.len()) {
            space.copy_from_slice(datagram);
            self.commit(datagram.len(), to);
        }
    }

    /// Sends the batch. Datagrams that cannot be sent are lost, as on any network.
    pub(super) fn flush(&mut self) {
        let Some(to) = self.destination.take() else { return };
        let batch = &self.buffer[..self.length];
        let sent = self.send(batch, (self.count > 1).then_some(self.segment_size), to);
        if sent.is_err_and(|error| error.kind() != io::ErrorKind::WouldBlock) {
            // Retry one datagram at a time. The route may not support offload, its MTU may be too small for offload, or
            // the local address may be gone.
            let _ = batch.chunks(self.segment_size).try_for_each(|datagram| {
                self.send(datagram, None, to).or_else(|_| self.send(datagram, None, Endpoint { local: None, ..to }))
            });
        }
        self.length = 0;
        self.count = 0;
    }

    fn send(&self, contents: &[u8], segment_size: Option<usize>, to: Endpoint) -> io::Result<()> {
        let destination = match to.remote {
            SocketAddr::V4(v4) if self.is_ipv6 => SocketAddr::from((v4.ip().to_ipv6_mapped(), v4.port())),
            other => other,
        };
        self.state.try_send(
            (&self.socket).into(),
            &Transmit { destination, ecn: None, contents, segment_size, src_ip: to.local },
        )
    }
}

impl AsFd for Outbox {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

/// Buffers for received datagrams.
#[derive(Debug)]
pub(super) struct Inbox {
    buffer: Vec<u8>,
    batches: [RecvMeta; INBOX_SLOTS],
}

impl Inbox {
    pub(super) fn new() -> Self {
        Self { buffer: vec![0; INBOX_SLOTS * MAX_PACKET], batches: Default::default() }
    }

    /// Receives some of the datagrams that wait at the socket of `outbox`.
    pub(super) fn receive<'a>(&'a mut self, outbox: &Outbox) -> impl Iterator<Item = (Endpoint, &'a [u8])> + use<'a> {
        let mut slots = self.buffer.chunks_mut(MAX_PACKET);
        let mut slots: [_; INBOX_SLOTS] = std::array::from_fn(|_| IoSliceMut::new(slots.next().unwrap_or_default()));
        let count = outbox.state.recv((&outbox.socket).into(), &mut slots, &mut self.batches).unwrap_or(0);
        self.batches.iter().zip(self.buffer.chunks(MAX_PACKET)).take(count).flat_map(|(batch, slot)| {
            let from = Endpoint { remote: to_canonical(batch.addr), local: batch.dst_ip };
            slot.get(..batch.len).unwrap_or_default().chunks(batch.stride.max(1)).map(move |datagram| (from, datagram))
        })
    }
}
