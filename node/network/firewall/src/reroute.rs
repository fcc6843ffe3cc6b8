//! Keeps a TCP connection to a local container when its packets begin to enter the cluster at another host.
//!
//! A connection that enters here is tracked with a translation, and one that arrives wrapped is tracked without. After
//! a floating address has moved, the client's next packet needs the other kind of entry, and the old entry is in its
//! way. A rule drops that packet and logs it. This thread replaces the entry, and the client repeats the packet.
//!
//! The entry cannot be deleted in advance: if the container spoke first, its packet would have no way back.

use std::collections::BTreeMap;
use std::io;
use std::net::{Ipv4Addr, SocketAddrV4};
use std::os::fd::AsFd as _;
use std::os::unix::net::UnixStream;
use std::thread::JoinHandle;
use std::time::Duration;

use dunlin_netlink::{SockProtocol, Socket, bytes_at};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};

use crate::kernel::conntrack::{self, Flow, Path};
use crate::kernel::packet_log::PacketLog;
use crate::marks;

/// The log group of the dropped packets.
pub(crate) const LOG_GROUP: u16 = dunlin_network::VXLAN_PORT;
/// Each round reads all tracked connections, so packets gather for this long between two rounds. Clients repeat a
/// packet after 200 ms or more.
const PAUSE: Duration = Duration::from_millis(50);

/// The handle of the thread. Dropping it ends the thread.
#[derive(Debug)]
pub(crate) struct Rerouter {
    /// The thread ends when this end of the pair is closed.
    _lifeline: UnixStream,
    thread: JoinHandle<io::Result<()>>,
}

impl Rerouter {
    pub(crate) fn start() -> io::Result<Self> {
        let log = PacketLog::open(LOG_GROUP)?;
        let socket = Socket::open(SockProtocol::NetlinkNetFilter)?;
        let (lifeline, end) = UnixStream::pair()?;
        let thread = std::thread::Builder::new().name("reroute".to_owned()).spawn(move || run(log, socket, &end))?;
        Ok(Self { _lifeline: lifeline, thread })
    }

    /// Returns the handle if the thread still runs, and otherwise the error that ended it.
    pub(crate) fn check(self) -> io::Result<Self> {
        if !self.thread.is_finished() {
            return Ok(self);
        }
        Err(self.thread.join().ok().and_then(Result::err).unwrap_or_else(|| io::Error::other("the thread has ended")))
    }
}

fn run(mut log: PacketLog, mut socket: Socket, end: &UnixStream) -> io::Result<()> {
    loop {
        let mut sources = [end.as_fd(), log.as_fd()].map(|source| PollFd::new(source, PollFlags::POLLIN));
        let _interrupted = poll(&mut sources, PollTimeout::NONE);
        if sources[0].any() == Some(true) {
            return Ok(());
        }
        let mut paths = BTreeMap::new();
        log.receive(|mark, packet| paths.extend(parse(packet).map(|(client, target)| (client, Path { target, mark }))));
        if !paths.is_empty() {
            conntrack::replace_flows(&mut socket, |flow| find_new_path(&flow.to_ipv4()?, &paths))?;
            std::thread::sleep(PAUSE);
        }
    }
}

/// The source and the destination of a TCP packet over IPv4.
fn parse(packet: &[u8]) -> Option<(SocketAddrV4, SocketAddrV4)> {
    let header_length = usize::from(packet.first()? & 0xf) * 4;
    let end = |address_at: usize, port_at: usize| {
        let port = u16::from_be_bytes(bytes_at(packet, header_length + port_at)?);
        Some(SocketAddrV4::new(Ipv4Addr::from(bytes_at(packet, address_at)?), port))
    };
    Some((end(12, 0)?, end(16, 2)?))
}

/// The path that replaces `flow`, if that is the entry which a logged packet has run into.
fn find_new_path(flow: &Flow<Ipv4Addr>, paths: &BTreeMap<SocketAddrV4, Path>) -> Option<Path> {
    let path = *paths.get(&SocketAddrV4::new(flow.client, flow.client_port?))?;
    let server = SocketAddrV4::new(flow.server, flow.server_port?);
    let is_in_the_way = if marks::is_wrapped(path.mark) {
        flow.mark == marks::FROM_OUTSIDE && server == path.target
    } else {
        marks::is_wrapped(flow.mark) && flow.server == flow.target
    };
    (flow.protocol == libc::IPPROTO_TCP && is_in_the_way).then_some(path)
}
