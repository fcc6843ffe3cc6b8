//! The UDP threads. Each has its own socket on the same address, its own counters and rate limits, and takes no lock. A
//! thread that blocks in the kernel costs less per query than a task that a reactor wakes.

use std::io::{self, PipeReader, PipeWriter, Write as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::os::fd::AsFd as _;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{Builder, JoinHandle};
use std::time::{Duration, Instant};

use dunlin_gossip::rng::{Rng, Seed};
use dunlin_names::Zone;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{setsockopt, sockopt};
use socket2::{Domain, Protocol, Socket, Type};

use crate::forward::ReplyChannel;
use crate::limits::{Buckets, StrangerBuckets, Verdict};
use crate::mmsg::{Batch, enable_pktinfo};
use crate::reply::{Client, Reply, Shared, has_valid_cookie, redirect_to_tcp, reply};
use crate::tally::{Tally, add};

/// The requested receive and send buffer size, which the kernel may cap. The kernel queues up to 208 KiB for one absent
/// host on the local network, which would fill a default send buffer.
const SOCKET_BUFFER: usize = 1 << 20;
/// The pause after a socket error.
const AFTER_ERROR: Duration = Duration::from_millis(50);
/// How soon a thread notices that the zone is ready, or that the server stops. A thread that has had no query for this
/// long sleeps without a timeout.
pub(crate) const POLL: Duration = Duration::from_millis(10);

/// The UDP threads of one address.
pub(crate) struct Udp {
    sockets: Vec<Arc<UdpSocket>>,
    threads: Vec<JoinHandle<()>>,
    stop: Arc<StopSignal>,
}

/// Ends the threads. A pipe wakes the idle ones, because `shutdown` would spoil a socket for the next server.
struct StopSignal {
    is_set: AtomicBool,
    reader: PipeReader,
    writer: PipeWriter,
}

impl StopSignal {
    fn is_set(&self) -> bool {
        self.is_set.load(Ordering::Acquire)
    }

    /// Sleeps until the signal is set or the socket has a query.
    fn wait_beside(&self, socket: &UdpSocket) {
        let mut files = [self.reader.as_fd(), socket.as_fd()].map(|file| PollFd::new(file, PollFlags::POLLIN));
        let _or_interrupted = poll(&mut files, PollTimeout::NONE);
    }
}

/// Opens a socket. `is_shared` lets several sockets bind the address. `is_early` binds it before the host has it.
pub(crate) fn open(address: SocketAddr, is_shared: bool, is_early: bool) -> io::Result<UdpSocket> {
    let socket = Socket::new(Domain::for_address(address), Type::DGRAM, Some(Protocol::UDP))?;
    if is_shared {
        setsockopt(&socket, sockopt::ReusePort, &true)?;
    }
    if is_early {
        setsockopt(&socket, sockopt::IpFreebind, &true)?;
    }
    if address.is_ipv6() {
        // Make `::` receive IPv4 too, whatever the host's default.
        socket.set_only_v6(false)?;
    }
    let _as_much_as_allowed = (socket.set_recv_buffer_size(SOCKET_BUFFER), socket.set_send_buffer_size(SOCKET_BUFFER));
    socket.bind(&address.into())?;
    let socket = UdpSocket::from(socket);
    if address.ip().is_unspecified() {
        enable_pktinfo(&socket, address)?;
    }
    Ok(socket)
}

/// The state of one UDP thread.
pub(crate) struct Worker {
    pub(crate) listener: SocketAddr,
    pub(crate) shared: Arc<Shared>,
    pub(crate) tally: Arc<Tally>,
    pub(crate) buckets: Buckets,
    pub(crate) strangers: StrangerBuckets,
    pub(crate) rng: Rng,
}

impl Udp {
    /// Starts a thread for each socket.
    pub(crate) fn start(sockets: Vec<UdpSocket>, mut work: impl FnMut(Seed) -> Worker, seed: Seed) -> io::Result<Self> {
        let (reader, writer) = io::pipe()?;
        let stop = Arc::new(StopSignal { is_set: AtomicBool::new(false), reader, writer });
        let mut udp = Self { sockets: Vec::new(), threads: Vec::new(), stop };
        for (at, socket) in sockets.into_iter().enumerate() {
            socket.set_nonblocking(false)?;
            socket.set_read_timeout(Some(POLL))?;
            let socket = Arc::new(socket);
            let mut work = work(seed.nth(at as u64));
            let own = Arc::clone(&socket);
            let stop = Arc::clone(&udp.stop);
            udp.sockets.push(socket);
            let thread = Builder::new().name("dunlin-dns".to_owned());
            udp.threads.push(thread.spawn(move || work.run(&own, &stop))?);
        }
        Ok(udp)
    }

    /// Tells the threads to exit.
    pub(crate) fn signal_stop(&self) {
        self.stop.is_set.store(true, Ordering::Release);
        let _pipe_has_room = (&self.stop.writer).write_all(&[0]);
    }

    /// True while a thread runs, or a forwarded query waits for its answer. Each of them shares a socket.
    pub(crate) fn is_busy(&self) -> bool {
        self.sockets.iter().any(|socket| Arc::strong_count(socket) > 1)
    }
}

impl Drop for Udp {
    fn drop(&mut self) {
        self.signal_stop();
        for thread in self.threads.drain(..) {
            if thread.join().is_err() {
                tracing::error!("a DNS thread had panicked; please report this");
            }
        }
    }
}

impl Worker {
    fn run(&mut self, socket: &Arc<UdpSocket>, stop: &StopSignal) {
        let has_pktinfo = socket.local_addr().is_ok_and(|bound| bound.ip().is_unspecified());
        let mut batch = Batch::new();
        while self.shared.is_holding() && !stop.is_set() {
            std::thread::sleep(POLL);
        }
        // A server that stops while it holds queries still answers one batch, so that those clients try another.
        let mut is_first = true;
        while std::mem::take(&mut is_first) || !stop.is_set() {
            let count = match batch.receive(socket, has_pktinfo) {
                Ok(count) => count,
                Err(error) if matches!(error.kind(), io::ErrorKind::WouldBlock | io::ErrorKind::Interrupted) => {
                    stop.wait_beside(socket);
                    continue;
                }
                Err(error) => {
                    tracing::warn!(%error, "cannot receive DNS queries");
                    std::thread::sleep(AFTER_ERROR);
                    continue;
                }
            };
            let now = Instant::now();
            // The whole batch uses one snapshot.
            let zone = self.shared.may_answer(true, now).then(|| self.shared.zone.load_full());
            let mut answered = 0;
            for at in 0..count {
                let filled = self.answer(zone.as_deref(), &mut batch, at, socket, now);
                batch.fill(at, filled);
                answered += u64::from(filled > 0);
            }
            for _ in 0..batch.send(socket, count) {
                add(&self.tally.ignored);
            }
            // Read the clock once for the whole batch.
            if answered > 0 {
                self.tally.udp_times.add(now.elapsed(), answered);
            }
        }
    }

    /// Answers one query and returns the answer's length, or 0 for none. `zone` is `None` until the zone is ready, and
    /// the full path then handles every query.
    fn answer(
        &mut self,
        zone: Option<&Zone>,
        batch: &mut Batch,
        at: usize,
        socket: &Arc<UdpSocket>,
        now: Instant,
    ) -> usize {
        let (question, peer, buffer) = batch.pair(at);
        let address = peer.ip();
        let copy = |bytes: &[u8], buffer: &mut [u8]| match buffer.get_mut(..bytes.len()) {
            Some(buffer) => {
                buffer.copy_from_slice(bytes);
                bytes.len()
            }
            None => 0,
        };
        let verdict = self.buckets.take(address, now);
        if verdict != Verdict::Answer && !has_valid_cookie(&self.shared, question, address) {
            add(&self.tally.limited);
            let slip = (verdict == Verdict::RedirectToTcp).then(|| redirect_to_tcp(question)).flatten();
            return slip.map_or(0, |bytes| copy(&bytes, buffer));
        }
        let listener = peer.local_ip().unwrap_or_else(|| self.listener.ip());
        let client = Client { address, listener, port: self.listener.port(), is_tcp: false };
        if let Some(zone) = zone.filter(|_| self.shared.allows_quick(client))
            && let Some(quick) = zone.quick(question, false, self.shared.offers_recursion(), &mut self.rng, buffer)
            && !self.shared.is_miss(client, quick, buffer)
        {
            self.tally.count_quick(quick);
            return quick.len;
        }
        if self.limits_stranger(question, address, now) {
            add(&self.tally.limited);
            return redirect_to_tcp(question).map_or(0, |bytes| copy(&bytes, buffer));
        }
        match reply(&self.shared, question, client, &mut self.rng, &self.tally) {
            Reply::Send(bytes) => copy(&bytes, buffer),
            Reply::Forward(incoming) => {
                self.shared.forward(*incoming, ReplyChannel::Udp(Arc::clone(socket), Box::new(*peer)));
                0
            }
            Reply::Nothing => 0,
        }
    }

    /// Counts a stranger's query while a public zone is served. True if the stranger must use TCP, because it is over
    /// its rate and no cookie proves its address.
    pub(crate) fn limits_stranger(&mut self, question: &[u8], client: IpAddr, now: Instant) -> bool {
        self.shared.public.load().is_some()
            && !self.shared.allows(client)
            && !self.strangers.take(client, now)
            && !has_valid_cookie(&self.shared, question, client)
    }
}
