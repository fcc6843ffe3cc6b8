//! The tunnel's process. One thread moves all packets, and the other threads only serve the control socket.
//!
//! The process makes no decisions. The agent sends it the device, the peers and their endpoints.

mod coalesce;
mod packet;
mod peers;
mod relay;
mod segment;
mod socket;
pub(crate) mod tun;

use std::io::{self, BufReader, PipeReader, PipeWriter, Read as _, Write as _};
use std::os::fd::{AsFd as _, AsRawFd as _};
use std::os::unix::net::{UnixListener, UnixStream};
use std::path::Path;
use std::sync::mpsc::{self, Receiver, Sender};
use std::time::{Duration, Instant};

use self::coalesce::Coalescer;
use self::peers::{Peers, Received};
use self::relay::Relay;
use self::socket::{Inbox, Outbox};
use self::tun::Tun;
use crate::control::{self, GREETING, Request, Summary};
use crate::{PrivateKey, VXLAN_PORT};

/// How often WireGuard's timers run.
const TIMER_PERIOD: Duration = Duration::from_millis(500);
/// The largest IP packet or UDP datagram, with room for the headers that the device and WireGuard add.
const MAX_PACKET: usize = 65_536 + 128;
/// The maximum number of bytes to read from the device before the process handles incoming datagrams again.
const BYTES_PER_TURN: usize = 256 * 1024;
/// The maximum number of reads from the device before the process handles incoming datagrams again.
const READS_PER_TURN: usize = 64;

/// A request and the channel for its reply.
type Job = (Request, Sender<io::Result<String>>);

/// Starts the tunnel's process in the background and returns once its control socket listens.
///
/// The process runs in its own Unix session. It exits when it is killed, or when its device or `directory` is deleted.
/// Call this function before the program starts any thread.
///
/// # Errors
/// If another process serves `directory`, or the directory cannot be used.
pub fn run(directory: &Path) -> io::Result<()> {
    dunlin_daemon::detach(directory, serve)
}

fn serve(listener: UnixListener) -> io::Result<!> {
    let (jobs, queue) = mpsc::channel();
    let (wakeups, waker) = io::pipe()?;
    std::thread::Builder::new().spawn(move || {
        for stream in listener.incoming().flatten() {
            let jobs = jobs.clone();
            let waker = waker.try_clone();
            // If the thread cannot start, the connection closes and the client gets an error.
            let _ = std::thread::Builder::new().spawn(move || serve_connection(&stream, &jobs, waker?));
        }
    })?;
    let mut process = Process { device: None, relay: None, inbox: Inbox::new(), queue, wakeups };
    let mut next_timers = Instant::now();
    loop {
        process.turn(next_timers.saturating_duration_since(Instant::now()))?;
        let now = Instant::now();
        if now >= next_timers {
            next_timers = now + TIMER_PERIOD;
            process.run_timers(now)?;
        }
    }
}

fn serve_connection(mut stream: &UnixStream, jobs: &Sender<Job>, mut waker: PipeWriter) -> io::Result<()> {
    stream.write_all(GREETING.as_bytes())?;
    let mut reader = BufReader::new(stream);
    loop {
        let reply = Request::parse(&control::read_message(&mut reader)?).and_then(|request| {
            let (sender, reply) = mpsc::channel();
            jobs.send((request, sender)).map_err(|_| io::ErrorKind::BrokenPipe)?;
            waker.write_all(&[0])?;
            reply.recv().map_err(|_| io::ErrorKind::BrokenPipe)?
        });
        stream.write_all(control::encode_reply(reply).as_bytes())?;
    }
}

struct Process {
    device: Option<UserDevice>,
    relay: Option<Relay>,
    inbox: Inbox,
    queue: Receiver<Job>,
    /// A pipe that receives one byte for each job in `queue`, to wake the packet thread.
    wakeups: PipeReader,
}

impl Process {
    /// Waits for input and handles a bounded amount of each kind.
    fn turn(&mut self, timeout: Duration) -> io::Result<()> {
        let sources = [
            self.device.as_ref().map(|device| device.tun.as_fd()),
            self.device.as_ref().map(|device| device.outbox.as_fd()),
            self.relay.as_ref().map(Relay::as_fd),
            Some(self.wakeups.as_fd()),
        ];
        // `poll` skips a negative descriptor.
        let mut entries =
            sources.map(|fd| libc::pollfd { fd: fd.map_or(-1, |fd| fd.as_raw_fd()), events: libc::POLLIN, revents: 0 });
        // SAFETY: the pointer and the length are those of `entries`. After a failure no entry is marked as ready.
        unsafe { libc::poll(entries.as_mut_ptr(), entries.len() as _, timeout.as_millis() as i32 + 1) };
        let [has_packets, has_datagrams, has_relayed, has_job] = entries.map(|entry| entry.revents != 0);
        let now = Instant::now();
        if let Some(device) = &mut self.device {
            if has_datagrams {
                device.receive(now, &mut self.inbox);
            }
            // Writing to the device often makes the kernel answer at once.
            if has_packets || has_datagrams {
                device.send(now)?;
            }
        }
        if let Some(relay) = self.relay.as_mut().filter(|_| has_relayed) {
            relay.forward(now, &mut self.inbox);
        }
        if has_job {
            self.wakeups.read_exact(&mut [0])?;
            if let Ok((request, reply)) = self.queue.try_recv() {
                let _ = reply.send(self.handle(now, request));
            }
        }
        Ok(())
    }

    fn run_timers(&mut self, now: Instant) -> io::Result<()> {
        if let Some(device) = &mut self.device {
            device.peers.run_timers(now, &mut device.outbox);
        }
        if let Some(relay) = &mut self.relay {
            relay.run_timers(now);
        }
        dunlin_daemon::check_directory()
    }

    fn handle(&mut self, now: Instant, request: Request) -> io::Result<String> {
        let no_device = || io::Error::from_raw_os_error(libc::ENODEV);
        match request {
            Request::Describe => return Ok(self.device.as_ref().map(UserDevice::describe).unwrap_or_default()),
            Request::ReadPeers => {
                return Ok(control::encode_peers(self.device.as_ref().ok_or_else(no_device)?.peers.list()));
            }
            Request::Start { device, key, port } => self.device = Some(UserDevice::start(device, key, port)?),
            Request::UpdatePeers(updates) => {
                let device = self.device.as_mut().ok_or_else(no_device)?;
                updates.into_iter().try_for_each(|update| device.peers.update(now, update, &mut device.outbox))?;
                device.outbox.flush();
            }
            Request::Relay { host, port, members } => {
                let running = self.relay.take().filter(|relay| relay.serves(host, port));
                let relay = running.map_or_else(|| Relay::start(host, port), Ok)?;
                self.relay.insert(relay).set_members(now, &members)?;
            }
            Request::StopRelay => self.relay = None,
        }
        Ok(String::new())
    }
}

/// WireGuard between a TUN device and a UDP socket.
struct UserDevice {
    name: String,
    port: u16,
    tun: Tun,
    outbox: Outbox,
    peers: Peers,
    coalescer: Coalescer,
    buffer: Vec<u8>,
}

impl UserDevice {
    fn start(name: String, key: PrivateKey, port: u16) -> io::Result<Self> {
        let outbox = Outbox::bind(port)?;
        let tun = Tun::attach(&name)?;
        let coalescer = Coalescer::new(tun.has_wrapped_offload.then_some(VXLAN_PORT));
        Ok(Self { name, port, tun, outbox, peers: Peers::new(key), coalescer, buffer: vec![0; MAX_PACKET] })
    }

    fn describe(&self) -> String {
        let packets = self.peers.received_packets.wrapping_add(self.outbox.sent_packets);
        Summary { device: self.name.clone(), key: self.peers.public_key(), port: self.port, packets }.encode()
    }

    /// Encrypts packets from the device. Fails if the device was deleted.
    fn send(&mut self, now: Instant) -> io::Result<()> {
        let mut total = 0;
        for _ in 0..READS_PER_TURN {
            let Some((offload, packet)) = self.tun.read(&mut self.buffer)? else { break };
            total += packet.len();
            if let Some(peer) = self.peers.route(packet) {
                segment::split(offload, packet, |segment| peer.send(now, segment, &mut self.outbox));
            }
            if total >= BYTES_PER_TURN {
                break;
            }
        }
        self.outbox.flush();
        Ok(())
    }

    /// Decrypts datagrams from the socket.
    fn receive(&mut self, now: Instant, inbox: &mut Inbox) {
        let mut write = |offload, packet: &[u8]| self.tun.write(offload, packet);
        for (from, datagram) in inbox.receive(&self.outbox) {
            if let Received::Packet(packet) =
                self.peers.receive(now, from, datagram, &mut self.buffer, &mut self.outbox)
            {
                self.coalescer.push(packet, &mut write);
            }
        }
        self.coalescer.flush(&mut write);
        self.outbox.flush();
    }
}
