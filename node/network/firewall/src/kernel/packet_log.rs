//! Receives the packets that a rule passes to `log group`.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use dunlin_netlink::{Attributes, Body, SockProtocol, Socket};
use nix::sys::socket::{setsockopt, sockopt};

const BUFFER_BYTES: usize = 2 << 20;

// From linux/netfilter/nfnetlink_log.h.
const CONFIGURE: u16 = (libc::NFNL_SUBSYS_ULOG as u16) << 8 | 1;
const HEADER_LENGTH: usize = 4;
// Attributes of a configuration.
const COMMAND: u16 = 1;
const TIMEOUT: u16 = 4;
const BIND: u8 = 1;
// Attributes of a packet.
const MARK: u16 = 2;
const PAYLOAD: u16 = 9;

/// The only reader of one log group.
#[derive(Debug)]
pub(crate) struct PacketLog(Socket);

impl PacketLog {
    pub(crate) fn open(group: u16) -> io::Result<Self> {
        let mut socket = Socket::open(SockProtocol::NetlinkNetFilter)?;
        // Many connections can repeat a packet at the same moment. In a user namespace the default size has to do.
        let _not_permitted = setsockopt(&socket, sockopt::RcvBufForce, &BUFFER_BYTES);
        // The kernel collects packets for a hundredth of a second, instead of a whole one.
        let request = Body::new([[0, 0], group.to_be_bytes()].as_flattened())
            .with(COMMAND, &[BIND])
            .with(TIMEOUT, &1_u32.to_be_bytes());
        socket.request(CONFIGURE, 0, &request)?;
        Ok(Self(socket))
    }

    /// Calls `visit` with the mark and the bytes of each waiting packet, from its IP header on.
    pub(crate) fn receive(&mut self, mut visit: impl FnMut(u32, &[u8])) {
        self.0.receive_notifications(|body| {
            let attributes = Attributes::after(HEADER_LENGTH, body);
            if let Some(payload) = attributes.get(PAYLOAD) {
                visit(attributes.bytes(MARK).map_or(0, u32::from_be_bytes), payload.0);
            }
        });
    }
}

impl AsFd for PacketLog {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}
