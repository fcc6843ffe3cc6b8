//! The socket, and the framing of its messages.

use std::io;
use std::os::fd::{AsFd, AsRawFd as _, BorrowedFd, OwnedFd};

use nix::errno::Errno;
use nix::sys::socket::{self, AddressFamily, MsgFlags, NetlinkAddr, SockFlag, SockProtocol, SockType, sockopt};
use nix::sys::time::TimeVal;

use crate::attributes::{Body, bytes_at};

/// Size of `nlmsghdr`.
const HEADER: usize = 16;
/// The kernel puts at most 32 KiB of a dump into one datagram. A single message can be larger.
const MAX_DATAGRAM: usize = 64 * 1024;
const MAX_BATCH: usize = 1024;
const ANSWER_TIMEOUT: TimeVal = TimeVal::new(10, 0);

/// Flag of a request: create the object if it does not exist.
pub const CREATE: u16 = libc::NLM_F_CREATE as u16;
/// Flag of a request: fail if the object exists.
pub const EXCLUSIVE: u16 = libc::NLM_F_EXCL as u16;
/// Flag of a request: add the object after those with the same key.
pub const APPEND: u16 = libc::NLM_F_APPEND as u16;

/// A netlink socket. It stays in the network namespace in which it was opened.
#[derive(Debug)]
pub struct Socket {
    descriptor: OwnedFd,
    sequence: u32,
    buffer: Vec<u8>,
}

impl Socket {
    /// Opens a socket for requests.
    pub fn open(protocol: SockProtocol) -> io::Result<Self> {
        let descriptor = socket::socket(AddressFamily::Netlink, SockType::Raw, SockFlag::SOCK_CLOEXEC, protocol)?;
        socket::setsockopt(&descriptor, sockopt::ReceiveTimeout, &ANSWER_TIMEOUT)?;
        Ok(Self { descriptor, sequence: 0, buffer: vec![0; MAX_DATAGRAM] })
    }

    /// Opens a socket that receives the notifications of these rtnetlink groups (`RTMGRP_*`).
    pub fn subscribe(groups: i32) -> io::Result<Self> {
        Self::subscribe_to(SockProtocol::NetlinkRoute, groups)
    }

    /// Opens a socket that receives the notifications of a protocol. Group `n` is bit `n - 1` of `groups`.
    pub fn subscribe_to(protocol: SockProtocol, groups: i32) -> io::Result<Self> {
        let this = Self::open(protocol)?;
        socket::bind(this.descriptor.as_raw_fd(), &NetlinkAddr::new(0, groups as u32))?;
        Ok(this)
    }

    /// Makes the kernel check the requests of dumps, and apply the filters in them.
    pub fn enable_strict_checks(&self) -> io::Result<()> {
        let on = 1_i32;
        let option = libc::NETLINK_GET_STRICT_CHK;
        // SAFETY: the pointer and the length describe `on`, which outlives the call.
        let result = unsafe {
            libc::setsockopt(self.descriptor.as_raw_fd(), libc::SOL_NETLINK, option, (&raw const on).cast(), 4)
        };
        Errno::result(result)?;
        Ok(())
    }

    /// Sends a request, and returns the body of its answer. The body is empty if the kernel only acknowledges.
    pub fn request(&mut self, kind: u16, flags: u16, body: &Body) -> io::Result<Vec<u8>> {
        let mut answer = Vec::new();
        self.exchange(&[(kind, flags | libc::NLM_F_ACK as u16, body)], &mut |body| answer = body.to_vec())?;
        Ok(answer)
    }

    /// Calls `visit` with the body of each message of a dump. Returns false if the objects changed meanwhile.
    pub fn dump(&mut self, kind: u16, body: &Body, mut visit: impl FnMut(&[u8])) -> io::Result<bool> {
        self.exchange(&[(kind, libc::NLM_F_DUMP as u16, body)], &mut visit)
    }

    /// Returns the messages of a dump that `parse` understands, even if the objects changed meanwhile.
    pub fn list<T>(&mut self, kind: u16, body: &Body, parse: impl Fn(&[u8]) -> Option<T>) -> io::Result<Vec<T>> {
        let mut found = Vec::new();
        self.dump(kind, body, |body| found.extend(parse(body)))?;
        Ok(found)
    }

    /// Sends requests in one datagram, each as kind, flags and body. Waits for the first error or acknowledgement, so
    /// one of them must ask for that.
    pub fn request_batch(&mut self, requests: &[(u16, u16, &Body)]) -> io::Result<()> {
        self.exchange(requests, &mut |_| {}).map(drop)
    }

    fn exchange(&mut self, requests: &[(u16, u16, &Body)], visit: &mut dyn FnMut(&[u8])) -> io::Result<bool> {
        self.sequence = self.sequence.wrapping_add(1);
        let mut request = Vec::new();
        for (kind, flags, body) in requests {
            let body = body.as_bytes();
            let length = ((HEADER + body.len()) as u32).to_ne_bytes();
            let flags = (flags | libc::NLM_F_REQUEST as u16).to_ne_bytes();
            let header = [&length[..], &kind.to_ne_bytes(), &flags, &self.sequence.to_ne_bytes(), &[0; 4]];
            request.extend(header.concat());
            request.extend(body);
        }
        socket::send(self.descriptor.as_raw_fd(), &request, MsgFlags::empty())?;
        let mut is_consistent = true;
        loop {
            let length = match socket::recv(self.descriptor.as_raw_fd(), &mut self.buffer, MsgFlags::empty()) {
                Err(Errno::EINTR) => continue,
                other => other?,
            };
            for message in messages(&self.buffer[..length]).filter(|message| message.sequence == self.sequence) {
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

    /// Calls `visit` with the body of each waiting notification. A flood ends the call after 1,024 datagrams.
    /// Returns false if some notifications were lost, or still wait.
    pub fn receive_notifications(&mut self, mut visit: impl FnMut(&[u8])) -> bool {
        let mut is_complete = true;
        for _ in 0..MAX_BATCH {
            match socket::recv(self.descriptor.as_raw_fd(), &mut self.buffer, MsgFlags::MSG_DONTWAIT) {
                Ok(length) => messages(&self.buffer[..length]).for_each(|message| visit(message.body)),
                Err(Errno::ENOBUFS) => is_complete = false,
                Err(error) => return is_complete && error == Errno::EAGAIN,
            }
        }
        false
    }

    /// Discards all waiting notifications. Returns true if there were any, or if some were lost.
    pub fn discard_notifications(&mut self) -> bool {
        let mut has_any = false;
        while let Ok(_) | Err(Errno::ENOBUFS) =
            socket::recv(self.descriptor.as_raw_fd(), &mut [0; HEADER], MsgFlags::MSG_DONTWAIT)
        {
            has_any = true;
        }
        has_any
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

struct Message<'a> {
    kind: u16,
    flags: u16,
    sequence: u32,
    body: &'a [u8],
}

/// The messages of one datagram.
fn messages(mut rest: &[u8]) -> impl Iterator<Item = Message<'_>> {
    std::iter::from_fn(move || {
        let length = u32::from_ne_bytes(bytes_at(rest, 0)?) as usize;
        let message = Message {
            kind: u16::from_ne_bytes(bytes_at(rest, 4)?),
            flags: u16::from_ne_bytes(bytes_at(rest, 6)?),
            sequence: u32::from_ne_bytes(bytes_at(rest, 8)?),
            body: rest.get(HEADER..length)?,
        };
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
        Some(message)
    })
}
