//! Batched UDP I/O with `recvmmsg` and `sendmmsg`, on buffers that live as long as their thread.
//!
//! This is the server's only unsafe code. A batch owns all memory that the kernel accesses. The pointers into it are
//! rebuilt before each call, so none can dangle after a move.

use std::io;
use std::mem::{size_of, zeroed};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::fd::AsRawFd as _;

use dunlin_names::MAX_PAYLOAD;

/// Maximum datagrams per call.
pub(crate) const BATCH: usize = 32;
/// Maximum bytes of a query. Longer ones are not answered.
const MAX_QUERY: usize = 1_500;
/// Size of the control buffer in words. It fits one `in6_pktinfo` and its header.
const CONTROL: usize = 8;

/// A datagram's source address, and the local address that received it and that the answer is sent from.
#[derive(Clone, Copy)]
pub(crate) struct Peer {
    address: libc::sockaddr_storage,
    address_len: libc::socklen_t,
    control: [u64; CONTROL],
    control_len: usize,
}

impl std::fmt::Debug for Peer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Peer").field("ip", &self.ip()).finish_non_exhaustive()
    }
}

impl Peer {
    fn empty() -> Self {
        // SAFETY: `sockaddr_storage` is plain data, for which all zeroes is a valid value.
        let address = unsafe { zeroed() };
        Self { address, address_len: 0, control: [0; CONTROL], control_len: 0 }
    }

    /// The client's address. An IPv4-mapped address is converted to IPv4.
    pub(crate) fn ip(&self) -> IpAddr {
        let family = libc::c_int::from(self.address.ss_family);
        // SAFETY: `sockaddr_storage` has the size and alignment for both types, which are plain data. The kernel wrote
        // the type that matches the family.
        unsafe {
            let from = &raw const self.address;
            match family {
                libc::AF_INET => {
                    IpAddr::V4(Ipv4Addr::from(u32::from_be((*from.cast::<libc::sockaddr_in>()).sin_addr.s_addr)))
                }
                libc::AF_INET6 => {
                    IpAddr::V6(Ipv6Addr::from((*from.cast::<libc::sockaddr_in6>()).sin6_addr.s6_addr)).to_canonical()
                }
                _ => IpAddr::V4(Ipv4Addr::UNSPECIFIED),
            }
        }
    }

    /// The local address that received the datagram. Only a wildcard socket reports it.
    pub(crate) fn local_ip(&self) -> Option<IpAddr> {
        if self.control_len < size_of::<libc::cmsghdr>() {
            return None;
        }
        let header = (&raw const self.control).cast::<libc::cmsghdr>();
        // SAFETY: the control buffer has the size and alignment for a header followed by either type, which are plain
        // data. The kernel wrote the type that the header specifies.
        unsafe {
            let info = header.add(1);
            match ((*header).cmsg_level, (*header).cmsg_type) {
                (libc::IPPROTO_IP, libc::IP_PKTINFO) => {
                    Some(Ipv4Addr::from(u32::from_be((*info.cast::<libc::in_pktinfo>()).ipi_addr.s_addr)).into())
                }
                (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                    Some(Ipv6Addr::from((*info.cast::<libc::in6_pktinfo>()).ipi6_addr.s6_addr).to_canonical())
                }
                _ => None,
            }
        }
    }

    /// Clears the incoming interface, so that the routing table picks the interface for the answer. The interface is
    /// kept for a link-local address, which is ambiguous without one.
    fn forget_interface(&mut self) {
        if self.control_len < size_of::<libc::cmsghdr>() {
            return;
        }
        let header = (&raw mut self.control).cast::<libc::cmsghdr>();
        // SAFETY: the control buffer has the size and alignment for a header followed by either type, which are plain
        // data. The kernel wrote the type that the header specifies.
        unsafe {
            let info = header.add(1);
            match ((*header).cmsg_level, (*header).cmsg_type) {
                (libc::IPPROTO_IP, libc::IP_PKTINFO) => (*info.cast::<libc::in_pktinfo>()).ipi_ifindex = 0,
                (libc::IPPROTO_IPV6, libc::IPV6_PKTINFO) => {
                    let info = info.cast::<libc::in6_pktinfo>();
                    if !Ipv6Addr::from((*info).ipi6_addr.s6_addr).is_unicast_link_local() {
                        (*info).ipi6_ifindex = 0;
                    }
                }
                _ => {}
            }
        }
    }

    fn message(&mut self, part: &mut libc::iovec) -> libc::msghdr {
        // SAFETY: `msghdr` holds integers and pointers, for which all zeroes is a valid value.
        let mut message: libc::msghdr = unsafe { zeroed() };
        message.msg_name = (&raw mut self.address).cast();
        message.msg_namelen = self.address_len;
        message.msg_iov = part;
        message.msg_iovlen = 1;
        message.msg_control = if self.control_len == 0 { std::ptr::null_mut() } else { (&raw mut self.control).cast() };
        message.msg_controllen = self.control_len;
        message
    }
}

/// The buffers for one batch of queries and their answers.
pub(crate) struct Batch {
    questions: Vec<[u8; MAX_QUERY]>,
    answers: Vec<[u8; MAX_PAYLOAD as usize]>,
    peers: Vec<Peer>,
    /// The length of each query, or 0 if it was truncated.
    lengths: Vec<usize>,
    /// The length of each answer, or 0 if there is none.
    filled: Vec<usize>,
    headers: Vec<libc::mmsghdr>,
    parts: Vec<libc::iovec>,
}

impl Batch {
    pub(crate) fn new() -> Self {
        Self {
            questions: vec![[0; MAX_QUERY]; BATCH],
            answers: vec![[0; MAX_PAYLOAD as usize]; BATCH],
            peers: vec![Peer::empty(); BATCH],
            lengths: vec![0; BATCH],
            filled: vec![0; BATCH],
            headers: Vec::with_capacity(BATCH),
            parts: Vec::with_capacity(BATCH),
        }
    }

    /// Waits for datagrams and returns their count. `has_pktinfo` is true if the socket reports local addresses.
    pub(crate) fn receive(&mut self, socket: &UdpSocket, has_pktinfo: bool) -> io::Result<usize> {
        self.parts.clear();
        self.headers.clear();
        for question in &mut self.questions {
            self.parts.push(libc::iovec { iov_base: question.as_mut_ptr().cast(), iov_len: MAX_QUERY });
        }
        for (peer, part) in self.peers.iter_mut().zip(&mut self.parts) {
            peer.address_len = size_of::<libc::sockaddr_storage>() as libc::socklen_t;
            peer.control_len = if has_pktinfo { size_of::<[u64; CONTROL]>() } else { 0 };
            self.headers.push(libc::mmsghdr { msg_hdr: peer.message(part), msg_len: 0 });
        }
        // SAFETY: the headers point to buffers in `self` with the stated lengths, and nothing else uses them meanwhile.
        let count = unsafe {
            libc::recvmmsg(
                socket.as_raw_fd(),
                self.headers.as_mut_ptr(),
                BATCH as libc::c_uint,
                libc::MSG_WAITFORONE as _,
                std::ptr::null_mut(),
            )
        };
        let count = usize::try_from(count).map_err(|_| io::Error::last_os_error())?;
        for at in 0..count {
            let header = &self.headers[at];
            let was_cut = header.msg_hdr.msg_flags & libc::MSG_TRUNC != 0;
            self.lengths[at] = if was_cut { 0 } else { (header.msg_len as usize).min(MAX_QUERY) };
            self.peers[at].address_len = header.msg_hdr.msg_namelen;
            self.peers[at].control_len = header.msg_hdr.msg_controllen.min(size_of::<[u64; CONTROL]>());
            self.peers[at].forget_interface();
            self.filled[at] = 0;
        }
        Ok(count)
    }

    /// The query at index `at`, its sender, and the buffer for its answer.
    pub(crate) fn pair(&mut self, at: usize) -> (&[u8], &Peer, &mut [u8]) {
        (&self.questions[at][..self.lengths[at]], &self.peers[at], &mut self.answers[at])
    }

    /// Sets the length of the answer at index `at`.
    pub(crate) fn fill(&mut self, at: usize, length: usize) {
        self.filled[at] = length.min(MAX_PAYLOAD.into());
    }

    /// Sends the answers to the first `count` queries and returns how many failed. It never blocks, because answers to
    /// an absent host on the local network can fill the send buffer during 3 s of address resolution.
    pub(crate) fn send(&mut self, socket: &UdpSocket, count: usize) -> u64 {
        self.parts.clear();
        self.headers.clear();
        for at in (0..count).filter(|at| self.filled[*at] > 0) {
            self.parts.push(libc::iovec { iov_base: self.answers[at].as_mut_ptr().cast(), iov_len: self.filled[at] });
        }
        let answered = (0..count).filter(|at| self.filled[*at] > 0);
        for (at, part) in answered.zip(&mut self.parts) {
            self.headers.push(libc::mmsghdr { msg_hdr: self.peers[at].message(part), msg_len: 0 });
        }
        let mut sent = 0;
        let mut lost = 0;
        while let Some(rest) = self.headers.get_mut(sent..).filter(|rest| !rest.is_empty()) {
            // SAFETY: the headers point to buffers in `self` with the stated lengths, and the count is `rest.len()`.
            let done = unsafe {
                libc::sendmmsg(
                    socket.as_raw_fd(),
                    rest.as_mut_ptr(),
                    rest.len() as libc::c_uint,
                    libc::MSG_DONTWAIT as _,
                )
            };
            match usize::try_from(done) {
                Ok(done) if done > 0 => sent += done,
                _ if io::Error::last_os_error().kind() == io::ErrorKind::Interrupted => {}
                // Skip the datagram that failed (no route, no permission, full buffer). The others may succeed.
                _ => {
                    sent += 1;
                    lost += 1;
                }
            }
        }
        lost
    }
}

/// Sends one delayed answer without blocking. It is dropped if the send buffer is full.
pub(crate) fn send_one(socket: &UdpSocket, bytes: &[u8], peer: &Peer) -> io::Result<()> {
    let mut peer = *peer;
    let mut part = libc::iovec { iov_base: bytes.as_ptr().cast_mut().cast(), iov_len: bytes.len() };
    let message = peer.message(&mut part);
    // SAFETY: the header points to locals and to `bytes`, which sending only reads.
    let sent = unsafe { libc::sendmsg(socket.as_raw_fd(), &raw const message, libc::MSG_DONTWAIT) };
    if sent < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

/// Makes a socket report each datagram's local address, so that the answer can be sent from it.
pub(crate) fn enable_pktinfo(socket: &UdpSocket, bound: SocketAddr) -> io::Result<()> {
    let on: libc::c_int = 1;
    let (level, name) = match bound {
        SocketAddr::V4(_) => (libc::IPPROTO_IP, libc::IP_PKTINFO),
        SocketAddr::V6(_) => (libc::IPPROTO_IPV6, libc::IPV6_RECVPKTINFO),
    };
    let size = size_of::<libc::c_int>() as libc::socklen_t;
    // SAFETY: the pointer and size describe `on`, which outlives the call.
    let done = unsafe { libc::setsockopt(socket.as_raw_fd(), level, name, (&raw const on).cast(), size) };
    if done < 0 { Err(io::Error::last_os_error()) } else { Ok(()) }
}

#[cfg(test)]
mod tests {
    use std::os::fd::OwnedFd;
    use std::os::unix::net::UnixDatagram;
    use std::time::Duration;

    use socket2::SockRef;

    use super::*;

    /// Reads the interface index at word `word` of the control data: after the header and, for IPv6, the address.
    fn interface(peer: &Peer, word: usize) -> u32 {
        let bytes = peer.control[word].to_ne_bytes();
        u32::from_ne_bytes([bytes[0], bytes[1], bytes[2], bytes[3]])
    }

    #[test]
    fn send_does_not_block_on_a_full_buffer() {
        // Unread unix datagrams fill the sender's buffer, like UDP datagrams to an absent host on the local network.
        let (ours, _theirs) = UnixDatagram::pair().unwrap();
        let (sender, receiver) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let socket = UdpSocket::from(OwnedFd::from(ours));
            let mut batch = Batch::new();
            let lost = (0..100).map(|_| {
                (0..BATCH).for_each(|at| batch.fill(at, 1_000));
                batch.send(&socket, BATCH)
            });
            sender.send(lost.sum::<u64>())
        });
        assert!(receiver.recv_timeout(Duration::from_secs(10)).is_ok_and(|lost| lost > 0), "the send blocked");
    }

    #[test]
    fn send_buffer_exceeds_the_queue_of_one_absent_neighbour() {
        let socket = crate::udp::open("127.0.0.1:0".parse().unwrap(), false, false).unwrap();
        assert!(SockRef::from(&socket).send_buffer_size().unwrap() > 208 << 10);
    }

    #[test]
    fn answer_keeps_its_interface_only_for_link_local_addresses() {
        for (listen, word) in [("0.0.0.0:0", 2), ("[::]:0", 4)] {
            let Ok(socket) = crate::udp::open(listen.parse().unwrap(), false, false) else { continue };
            let client = UdpSocket::bind("127.0.0.1:0").unwrap();
            client.send_to(b"?", ("127.0.0.1", socket.local_addr().unwrap().port())).unwrap();
            let mut batch = Batch::new();
            assert_eq!(batch.receive(&socket, true).unwrap(), 1);
            let mut peer = batch.peers[0];
            assert!(peer.control_len > 0 && interface(&peer, word) == 0, "{listen}: {:?}", peer.control);
            if word == 4 {
                for (first, kept) in [([0xfe, 0x80], true), ([0xfd, 0], false)] {
                    peer.control[2] = u64::from_ne_bytes([first[0], first[1], 0, 0, 0, 0, 0, 0]);
                    peer.control[word] = u64::from_ne_bytes([7, 0, 0, 0, 0, 0, 0, 0]);
                    peer.forget_interface();
                    assert_eq!(interface(&peer, word) != 0, kept);
                }
            }
        }
    }
}
