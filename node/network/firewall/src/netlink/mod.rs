//! A small blocking netlink client: requests, dumps and attributes.

pub(crate) mod conntrack;
pub(crate) mod nftables;
pub(crate) mod route;

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::{AsRawFd as _, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{self, AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType};

const HEADER_LENGTH: usize = 16;
/// The kernel puts at most 32 KiB of a dump into one datagram.
const DATAGRAM_LENGTH: usize = 32 * 1024;
/// The flag in an attribute's type that marks nested attributes.
const NESTED: u16 = libc::NLA_F_NESTED as u16;

/// A netlink socket. It stays in the network namespace in which it was opened.
#[derive(Debug)]
pub(crate) struct Socket {
    descriptor: OwnedFd,
    sequence: u32,
}

impl Socket {
    /// Opens a socket that also receives the notifications of these multicast groups.
    fn open(protocol: SockProtocol, groups: u32) -> io::Result<Self> {
        let descriptor = socket::socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        socket::bind(descriptor.as_raw_fd(), &NetlinkAddr::new(0, groups))?;
        Ok(Self { descriptor, sequence: 0 })
    }

    /// Opens a socket for nftables and connection tracking.
    pub(crate) fn netfilter() -> io::Result<Self> {
        Self::open(SockProtocol::NetlinkNetFilter, 0)
    }

    /// Sends a request, and returns the body of its answer. The body is empty if the kernel only acknowledges.
    fn request(&mut self, kind: u16, body: &[u8]) -> io::Result<Vec<u8>> {
        let mut answer = Vec::new();
        self.exchange(kind, libc::NLM_F_ACK, body, |body| answer = body.to_vec())?;
        Ok(answer)
    }

    /// Calls `visit` with the body of each message of a dump. Returns false if the objects changed meanwhile.
    fn dump(&mut self, kind: u16, body: &[u8], visit: impl FnMut(&[u8])) -> io::Result<bool> {
        self.exchange(kind, libc::NLM_F_DUMP, body, visit)
    }

    fn exchange(&mut self, kind: u16, flags: i32, body: &[u8], mut visit: impl FnMut(&[u8])) -> io::Result<bool> {
        self.sequence = self.sequence.wrapping_add(1);
        let length = ((HEADER_LENGTH + body.len()) as u32).to_ne_bytes();
        let flags = ((flags | libc::NLM_F_REQUEST) as u16).to_ne_bytes();
        let request = [&length[..], &kind.to_ne_bytes(), &flags, &self.sequence.to_ne_bytes(), &[0; 4], body].concat();
        socket::send(self.descriptor.as_raw_fd(), &request, MsgFlags::empty())?;
        let mut datagram = [0; DATAGRAM_LENGTH];
        let mut is_consistent = true;
        loop {
            let length = match socket::recv(self.descriptor.as_raw_fd(), &mut datagram, MsgFlags::empty()) {
                Err(Errno::EINTR) => continue,
                other => other?,
            };
            for message in messages(&datagram[..length]).filter(|message| message.sequence == self.sequence) {
                is_consistent &= i32::from(message.flags) & libc::NLM_F_DUMP_INTR == 0;
                if !matches!(i32::from(message.kind), libc::NLMSG_ERROR | libc::NLMSG_DONE) {
                    visit(message.body);
                    continue;
                }
                return match bytes_at(message.body, 0).map_or(0, i32::from_ne_bytes) {
                    0.. => Ok(is_consistent),
                    negated => Err(io::Error::from_raw_os_error(negated.saturating_neg())),
                };
            }
        }
    }

    /// Discards all waiting notifications. Returns true if there were any, or if some were lost.
    pub(crate) fn discard_notifications(&mut self) -> bool {
        let mut has_any = false;
        while let Ok(_) | Err(Errno::ENOBUFS) =
            socket::recv(self.descriptor.as_raw_fd(), &mut [0; HEADER_LENGTH], MsgFlags::MSG_DONTWAIT)
        {
            has_any = true;
        }
        has_any
    }
}

struct Message<'a> {
    kind: u16,
    flags: u16,
    sequence: u32,
    body: &'a [u8],
}

fn messages(mut rest: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(bytes_at(rest, 0)?) as usize;
        let message = Message {
            kind: u16::from_ne_bytes(bytes_at(rest, 4)?),
            flags: u16::from_ne_bytes(bytes_at(rest, 6)?),
            sequence: u32::from_ne_bytes(bytes_at(rest, 8)?),
            body: rest.get(HEADER_LENGTH..length)?,
        };
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}

fn bytes_at<const N: usize>(bytes: &[u8], offset: usize) -> Option<[u8; N]> {
    bytes.get(offset..)?.first_chunk().copied()
}

/// Encodes one attribute with its padding.
fn attribute(kind: u16, value: &[u8]) -> Vec<u8> {
    let mut bytes = [&((4 + value.len()) as u16).to_ne_bytes()[..], &kind.to_ne_bytes(), value].concat();
    bytes.resize(bytes.len().next_multiple_of(4), 0);
    bytes
}

/// A list of attributes, or the value of one attribute.
#[derive(Clone, Copy)]
struct Attributes<'a>(&'a [u8]);

impl<'a> Attributes<'a> {
    /// The attributes that follow a fixed header of this length.
    fn after(header_length: usize, body: &'a [u8]) -> Self {
        Self(body.get(header_length..).unwrap_or_default())
    }

    fn get(self, wanted: u16) -> Option<Self> {
        let mut rest = self.0;
        loop {
            let length = usize::from(u16::from_ne_bytes(bytes_at(rest, 0)?));
            let value = rest.get(4..length)?;
            if u16::from_ne_bytes(bytes_at(rest, 2)?) & libc::NLA_TYPE_MASK as u16 == wanted {
                return Some(Self(value));
            }
            rest = rest.get(length.next_multiple_of(4)..)?;
        }
    }

    fn bytes<const N: usize>(self, kind: u16) -> Option<[u8; N]> {
        bytes_at(self.get(kind)?.0, 0)
    }

    fn address(self, kind: u16) -> Option<Ipv4Addr> {
        self.bytes::<4>(kind).map(Ipv4Addr::from)
    }

    fn text(self, kind: u16) -> Option<&'a str> {
        Some(std::str::from_utf8(self.get(kind)?.0).ok()?.trim_end_matches('\0'))
    }
}
