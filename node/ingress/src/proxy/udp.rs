//! Passes the datagrams of a UDP route to its backends, and their replies back.
//!
//! Each client has a *session*: a socket of its own that is connected to one backend.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::io::{self, IoSlice, IoSliceMut};
use std::net::{IpAddr, SocketAddr, SocketAddrV4};
use std::os::fd::AsRawFd as _;
use std::rc::Rc;
use std::time::{Duration, Instant};

use nix::sys::socket::{
    ControlMessage, ControlMessageOwned, MsgFlags, SockaddrStorage, recv, recvmsg, sendmsg, setsockopt, sockopt,
};
use socket2::{SockRef, Socket, Type};
use tokio::io::Interest;
use tokio::net::UdpSocket;

use super::budget::Budget;
use super::process::{Backends, Task};

/// The most sessions of all routes together. Each takes one of the host's 28,232 ephemeral ports.
pub(super) const MAX_SESSIONS: usize = 8_192;
/// A session ends after this time without a datagram. The kernel tracks a UDP stream for the same time.
const IDLE_TIMEOUT: Duration = Duration::from_secs(120);

thread_local! {
    /// The one buffer for all datagrams. No task holds it while it waits.
    static DATAGRAM: RefCell<Vec<u8>> = RefCell::new(vec![0; 65_536]);
}

/// The two ends of a client's datagrams.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
struct Flow {
    client: SocketAddr,
    /// The address and port at which they arrive. Replies must come from there, or the firewall does not translate
    /// them back.
    local: IpAddr,
    port: u16,
}

/// A session's socket, which its reply task shares.
#[derive(Debug)]
struct Link {
    socket: UdpSocket,
    last_used: Cell<Instant>,
    /// True once the backend has refused a datagram.
    has_failed: Cell<bool>,
}

#[derive(Debug)]
struct Session {
    backend: SocketAddrV4,
    link: Rc<Link>,
    _replies: Task,
}

/// The sessions of all routes.
#[derive(Debug, Default)]
pub(super) struct Sessions(RefCell<BTreeMap<Flow, Session>>);

impl Sessions {
    /// Ends the idle sessions.
    pub(super) fn expire(&self, now: Instant) {
        self.0.borrow_mut().retain(|_, session| now < session.link.last_used.get() + IDLE_TIMEOUT);
    }

    /// Ends the sessions whose backend is not in `routes`, which are keyed by port.
    pub(super) fn keep_current(&self, routes: &BTreeMap<u16, &Backends>) {
        let mut sessions = self.0.borrow_mut();
        sessions.retain(|flow, session| routes.get(&flow.port).is_some_and(|route| route.contains(session.backend)));
    }

    /// Ends the eighth of the sessions that have been idle longest. Ending one would cost a search for each new client.
    fn evict(&self) {
        let mut sessions = self.0.borrow_mut();
        let mut times: Vec<Instant> = sessions.values().map(|session| session.link.last_used.get()).collect();
        times.sort_unstable();
        if let Some(limit) = times.get(times.len() / 8) {
            sessions.retain(|_, session| session.link.last_used.get() > *limit);
        }
    }
}

/// The listening side of one route.
struct Listener {
    socket: Rc<UdpSocket>,
    port: u16,
    backends: Rc<Backends>,
    budget: Rc<Budget>,
    sessions: Rc<Sessions>,
}

/// Receives datagrams on a bound socket.
pub(super) fn listen(
    socket: Socket,
    backends: Rc<Backends>,
    budget: Rc<Budget>,
    sessions: Rc<Sessions>,
) -> io::Result<Task> {
    let socket = Rc::new(UdpSocket::from_std(socket.into())?);
    let bound = socket.local_addr()?;
    match bound {
        SocketAddr::V4(_) => setsockopt(&socket, sockopt::Ipv4PacketInfo, &true)?,
        SocketAddr::V6(_) => setsockopt(&socket, sockopt::Ipv6RecvPacketInfo, &true)?,
    }
    let listener = Listener { socket, port: bound.port(), backends, budget, sessions };
    Ok(Task::spawn(async move {
        loop {
            let forward = || DATAGRAM.with_borrow_mut(|buffer| listener.forward_one(buffer));
            // An error concerns one datagram only.
            let _ = listener.socket.async_io(Interest::READABLE, forward).await;
        }
    }))
}

impl Listener {
    /// Passes on one datagram, or drops it. Fails if none can be read.
    fn forward_one(&self, buffer: &mut [u8]) -> io::Result<()> {
        let (length, flow) = self.receive(buffer)?;
        let known = self.sessions.0.borrow().get(&flow).map(|session| Rc::clone(&session.link));
        let Some(link) = known.filter(|link| !link.has_failed.get()).or_else(|| self.open_session(flow)) else {
            return Ok(());
        };
        link.last_used.set(Instant::now());
        // The runtime would refuse to send on a new socket until it has polled it.
        let sent = SockRef::from(&link.socket).send(&buffer[..length]);
        link.has_failed.set(sent.is_err_and(|error| error.kind() == io::ErrorKind::ConnectionRefused));
        Ok(())
    }

    fn receive(&self, buffer: &mut [u8]) -> io::Result<(usize, Flow)> {
        let mut parts = [IoSliceMut::new(buffer)];
        let mut control = nix::cmsg_space!(libc::in6_pktinfo);
        let message =
            recvmsg::<SockaddrStorage>(self.socket.as_raw_fd(), &mut parts, Some(&mut control), MsgFlags::empty())?;
        let local = message.cmsgs()?.find_map(|control| match control {
            ControlMessageOwned::Ipv4PacketInfo(info) => Some(IpAddr::from(info.ipi_spec_dst.s_addr.to_ne_bytes())),
            ControlMessageOwned::Ipv6PacketInfo(info) => Some(IpAddr::from(info.ipi6_addr.s6_addr)),
            _ => None,
        });
        let client = message.address.and_then(|address| match address.as_sockaddr_in6() {
            Some(address) => Some(SocketAddr::V6((*address).into())),
            None => Some(SocketAddr::V4((*address.as_sockaddr_in()?).into())),
        });
        let (client, local) = client.zip(local).ok_or(io::ErrorKind::InvalidData)?;
        Ok((message.bytes, Flow { client, local, port: self.port }))
    }

    fn open_session(&self, flow: Flow) -> Option<Rc<Link>> {
        let failed = self.sessions.0.borrow_mut().remove(&flow).map(|session| session.backend);
        let backend = self.backends.take_turn().into_iter().min_by_key(|backend| Some(*backend) == failed)?;
        let socket = self.backends.open_socket(Type::DGRAM, &self.budget);
        if socket.is_err() || self.sessions.0.borrow().len() >= MAX_SESSIONS {
            self.sessions.evict();
        }
        let socket = socket.ok()?;
        socket.connect(&backend.into()).ok()?;
        let socket = UdpSocket::from_std(socket.into()).ok()?;
        let link = Rc::new(Link { socket, last_used: Cell::new(Instant::now()), has_failed: Cell::new(false) });
        let replies = Task::spawn(return_replies(Rc::clone(&link), Rc::clone(&self.socket), flow));
        self.sessions.0.borrow_mut().insert(flow, Session { backend, link: Rc::clone(&link), _replies: replies });
        Some(link)
    }
}

async fn return_replies(link: Rc<Link>, listener: Rc<UdpSocket>, flow: Flow) {
    let return_one = |buffer: &mut Vec<u8>| {
        let length = recv(link.socket.as_raw_fd(), buffer, MsgFlags::empty())?;
        link.last_used.set(Instant::now());
        // A full send buffer drops the reply.
        let _ = send_reply(&listener, flow, &buffer[..length]);
        Ok(())
    };
    loop {
        let interest = Interest::READABLE | Interest::ERROR;
        let result = link.socket.async_io(interest, || DATAGRAM.with_borrow_mut(return_one)).await;
        // The kernel reports a smaller path MTU as an error too, and fragments from then on.
        if result.is_err_and(|error| error.raw_os_error() != Some(libc::EMSGSIZE)) {
            return link.has_failed.set(true);
        }
    }
}

fn send_reply(listener: &UdpSocket, flow: Flow, reply: &[u8]) -> nix::Result<usize> {
    let client = SockaddrStorage::from(flow.client);
    let send =
        |source| sendmsg(listener.as_raw_fd(), &[IoSlice::new(reply)], &[source], MsgFlags::empty(), Some(&client));
    match flow.local {
        IpAddr::V4(local) => send(ControlMessage::Ipv4PacketInfo(&libc::in_pktinfo {
            ipi_ifindex: 0,
            ipi_spec_dst: libc::in_addr { s_addr: u32::from_ne_bytes(local.octets()) },
            ipi_addr: libc::in_addr { s_addr: 0 },
        })),
        IpAddr::V6(local) => send(ControlMessage::Ipv6PacketInfo(&libc::in6_pktinfo {
            ipi6_addr: libc::in6_addr { s6_addr: local.octets() },
            ipi6_ifindex: 0,
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Runs `test` with a client of a route on an IPv4 socket, as on a host without IPv6, and with its backend.
    fn with_ipv4_route(test: impl AsyncFnOnce(UdpSocket, UdpSocket, &Sessions)) {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().unwrap();
        tokio::task::LocalSet::new().block_on(&runtime, async {
            let backend = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            let backends = Rc::<Backends>::default();
            backends.set(vec![SocketAddrV4::new([127, 0, 0, 1].into(), backend.local_addr().unwrap().port())], 0);
            let socket = UdpSocket::bind("0.0.0.0:0").await.unwrap().into_std().unwrap();
            let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
            client.connect(("127.0.0.7", socket.local_addr().unwrap().port())).await.unwrap();
            let sessions = Rc::<Sessions>::default();
            let _task = listen(socket.into(), backends, Budget::new().unwrap(), Rc::clone(&sessions)).unwrap();
            tokio::time::timeout(Duration::from_secs(60), test(client, backend, &sessions)).await.unwrap();
        });
    }

    #[test]
    fn ipv4_socket_replies_from_the_address_that_was_asked() {
        with_ipv4_route(async |client, backend, _| {
            client.send(b"?").await.unwrap();
            let (_, session) = backend.recv_from(&mut [0; 8]).await.unwrap();
            backend.send_to(b"yes", session).await.unwrap();
            assert_eq!(client.recv(&mut [0; 8]).await.unwrap(), 3);
        });
    }

    #[test]
    fn session_ends_only_after_the_idle_timeout() {
        with_ipv4_route(async |client, backend, sessions| {
            let before = Instant::now();
            client.send(b"?").await.unwrap();
            backend.recv(&mut [0; 8]).await.unwrap();
            sessions.expire(before + IDLE_TIMEOUT / 2);
            assert_eq!(sessions.0.borrow().len(), 1);
            sessions.expire(Instant::now() + IDLE_TIMEOUT);
            assert_eq!(sessions.0.borrow().len(), 0);
        });
    }
}
