//! A packet socket on one interface, for ARP or for neighbour discovery. No firewall rule of the host applies to it.

use std::io;
use std::net::IpAddr;
use std::os::fd::{AsFd as _, AsRawFd as _, BorrowedFd, OwnedFd};

use dunlin_network::floating::Frame;
use nix::errno::Errno;
use nix::sys::socket::{self, AddressFamily, LinkAddr, MsgFlags, SockFlag, SockType};

use super::frames::{self, ADVERTISEMENT, ARP, ICMPV6, IPV6, MESSAGE_AT, NEXT_HEADER_AT, SOLICITATION};

/// The bytes of a frame that are read. The rest is cut off.
const SNAP_LENGTH: u8 = 128;
/// The most frames that are read at once. That is more than the socket's buffer holds.
const MAX_FRAMES: usize = 1_024;

/// The socket.
#[derive(Debug)]
pub(super) struct Link {
    socket: OwnedFd,
    interface: u32,
}

impl Link {
    /// Opens a socket for the IP family of `address`.
    pub(super) fn open(interface: u32, address: IpAddr) -> io::Result<Self> {
        let flags = SockFlag::SOCK_CLOEXEC | SockFlag::SOCK_NONBLOCK;
        let socket = socket::socket(AddressFamily::Packet, SockType::Raw, flags, None)?;
        if address.is_ipv6() {
            accept_only_neighbour_discovery(&socket)?;
        }
        let link = libc::sockaddr_ll {
            sll_family: libc::AF_PACKET as u16,
            sll_protocol: if address.is_ipv4() { ARP } else { IPV6 }.to_be(),
            sll_ifindex: interface.cast_signed(),
            sll_hatype: 0,
            sll_pkttype: 0,
            sll_halen: 0,
            sll_addr: [0; 8],
        };
        // SAFETY: the pointer and the length describe `link`, which outlives the call.
        Errno::result(unsafe { libc::bind(socket.as_raw_fd(), (&raw const link).cast(), size_of_val(&link) as u32) })?;
        Ok(Self { socket, interface })
    }

    pub(super) fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }

    /// Sends a frame. To an election, a link that is down is the same as one on which nobody answers.
    pub(super) fn send(&self, frame: &[u8]) {
        let _counts_as_lost = socket::send(self.socket.as_raw_fd(), frame, MsgFlags::empty());
    }

    /// Returns the frames that have arrived.
    pub(super) fn receive(&self) -> Vec<Frame> {
        let mut heard = Vec::new();
        let mut buffer = [0; SNAP_LENGTH as usize];
        for _ in 0..MAX_FRAMES {
            let (length, from) = match socket::recvfrom::<LinkAddr>(self.socket.as_raw_fd(), &mut buffer) {
                Ok(received) => received,
                Err(Errno::EAGAIN) => break,
                // The socket reports once that its link has gone down.
                Err(_) => continue,
            };
            // The socket also gets the frames of the interface's VLANs, which are other wires.
            let is_own_wire =
                |from: LinkAddr| from.ifindex() == self.interface as usize && from.pkttype() < libc::PACKET_OTHERHOST;
            if from.is_some_and(is_own_wire) {
                heard.extend(buffer.get(..length).and_then(frames::parse));
            }
        }
        heard
    }
}

/// Attaches a filter, without which the socket would get a copy of all IPv6 traffic.
fn accept_only_neighbour_discovery(socket: &OwnedFd) -> io::Result<()> {
    let step = |code: u32, k: u8, jt, jf| libc::sock_filter { code: code as u16, jt, jf, k: k.into() };
    let load_byte = libc::BPF_LD | libc::BPF_B | libc::BPF_ABS;
    let jump_if_equal = libc::BPF_JMP | libc::BPF_JEQ;
    let mut steps = [
        step(load_byte, NEXT_HEADER_AT, 0, 0),
        step(jump_if_equal, ICMPV6, 0, 4),
        step(load_byte, MESSAGE_AT, 0, 0),
        step(jump_if_equal, SOLICITATION, 1, 0),
        step(jump_if_equal, ADVERTISEMENT, 0, 1),
        step(libc::BPF_RET, SNAP_LENGTH, 0, 0),
        step(libc::BPF_RET, 0, 0, 0),
    ];
    let program = libc::sock_fprog { len: steps.len() as u16, filter: steps.as_mut_ptr() };
    let length = size_of_val(&program) as u32;
    // SAFETY: `program` and the steps that it points to outlive the call, and the kernel copies them.
    Errno::result(unsafe {
        libc::setsockopt(
            socket.as_raw_fd(),
            libc::SOL_SOCKET,
            libc::SO_ATTACH_FILTER,
            (&raw const program).cast(),
            length,
        )
    })?;
    Ok(())
}
