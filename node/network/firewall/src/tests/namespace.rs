//! Unnamed network namespaces, and sockets in them. A namespace disappears with its test, even if the test fails.
//!
//! Bind each port only once per namespace. A closed socket keeps its port while a child process of another test holds
//! a copy of it, between fork and exec.

use std::fs::File;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::process::Command;
use std::time::Duration;

use nix::sched::{CloneFlags, setns, unshare};

/// How long a test waits for a packet that must come.
pub(crate) const PATIENCE: Duration = Duration::from_secs(20);
/// How long a test waits for a packet that must not come. A slow machine cannot make such a test fail.
pub(crate) const SILENCE: Duration = Duration::from_millis(300);

pub(crate) struct Namespace(File);

impl Namespace {
    pub(crate) fn new() -> io::Result<Self> {
        let create = || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net")
        };
        let namespace = Self(std::thread::spawn(create).join().expect("no panic")?);
        namespace.run("ip link set lo up");
        Ok(namespace)
    }

    /// The path under which `ip` finds the namespace.
    pub(crate) fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    pub(crate) fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let inside = || {
            setns(&self.0, CloneFlags::CLONE_NEWNET).expect("setns");
            work()
        };
        std::thread::scope(|scope| scope.spawn(inside).join()).unwrap_or_else(|panic| std::panic::resume_unwind(panic))
    }

    /// Runs a shell script that must succeed, and returns its output.
    pub(crate) fn run(&self, script: &str) -> String {
        let output = self.enter(|| Command::new("sh").args(["-ec", script]).output()).expect("sh");
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).expect("text")
    }

    pub(crate) fn pings(&self, address: &str) -> bool {
        self.run(&format!("busybox ping -c 1 -w 2 {address} || true")).contains("1 packets received")
    }

    pub(crate) fn listen(&self, port: u16) -> TcpListener {
        self.enter(|| TcpListener::bind(("0.0.0.0", port))).expect("a free port")
    }

    pub(crate) fn connect(&self, target: &str, wait: Duration) -> io::Result<TcpStream> {
        self.enter(|| TcpStream::connect_timeout(&target.parse().expect("an address and a port"), wait))
    }

    /// Connects to `target`, which must lead to `server`.
    #[track_caller]
    pub(crate) fn open(&self, target: &str, server: &TcpListener) -> Connection {
        self.open_any(target, std::slice::from_ref(server))
    }

    /// Connects to `target`, which must lead to one of `servers`.
    #[track_caller]
    pub(crate) fn open_any(&self, target: &str, servers: &[TcpListener]) -> Connection {
        let client = self.connect(target, PATIENCE).expect(target);
        for server in servers {
            server.set_nonblocking(true).expect("a listener");
        }
        let accept = || servers.iter().find_map(|server| server.accept().ok()).ok_or_else(|| "no client".to_owned());
        let (server, peer) = dunlin_test_host::wait::until(target, PATIENCE, accept);
        for stream in [&client, &server] {
            stream.set_read_timeout(Some(PATIENCE)).expect("a stream");
        }
        let connection = Connection { client, server, seen_as: peer.ip() };
        connection.exchange().expect("an answer");
        connection
    }

    /// True if a connection to `target` gets a reset.
    pub(crate) fn is_refused(&self, target: &str) -> bool {
        self.connect(target, PATIENCE).is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
    }

    /// True if a connection to `target` gets no answer at all.
    pub(crate) fn is_dropped(&self, target: &str) -> bool {
        self.connect(target, SILENCE).is_err_and(|error| error.kind() == ErrorKind::TimedOut)
    }

    pub(crate) fn bind_udp(&self, address: &str) -> UdpSocket {
        self.enter(|| UdpSocket::bind(address)).expect(address)
    }

    pub(crate) fn connect_udp(&self, target: &str) -> UdpSocket {
        let socket = self.bind_udp("0.0.0.0:0");
        socket.connect(target).expect(target);
        socket
    }
}

/// Both ends of a TCP connection.
pub(crate) struct Connection {
    pub(crate) client: TcpStream,
    pub(crate) server: TcpStream,
    /// The client's address as the server sees it.
    pub(crate) seen_as: IpAddr,
}

impl Connection {
    /// Sends a byte in each direction.
    pub(crate) fn exchange(&self) -> io::Result<()> {
        for (mut from, mut to) in [(&self.client, &self.server), (&self.server, &self.client)] {
            from.write_all(b"x")?;
            to.read_exact(&mut [0])?;
        }
        Ok(())
    }
}

/// True if the next write on this stream is answered with a reset.
pub(crate) fn is_reset(mut stream: &TcpStream) -> bool {
    let answer = stream.write_all(b"x").and_then(|()| stream.read(&mut [0]));
    answer.is_err_and(|error| error.kind() == ErrorKind::ConnectionReset)
}

/// Receives the next datagram and returns its sender.
pub(crate) fn receive(socket: &UdpSocket, wait: Duration) -> io::Result<SocketAddr> {
    socket.set_read_timeout(Some(wait))?;
    socket.recv_from(&mut [0; 16]).map(|(_, sender)| sender)
}

/// Sends a datagram to `server` and one back. Returns the client's address as the server sees it.
#[track_caller]
pub(crate) fn exchange_udp(client: &UdpSocket, server: &UdpSocket) -> IpAddr {
    client.send(b"x").expect("a query");
    let sender = receive(server, PATIENCE).expect("the query");
    server.send_to(b"x", sender).expect("an answer");
    receive(client, PATIENCE).expect("the answer");
    sender.ip()
}

/// True if a datagram is answered with "port unreachable".
pub(crate) fn is_unreachable(client: &UdpSocket) -> bool {
    let answer = client.send(b"x").and_then(|_| receive(client, PATIENCE));
    answer.is_err_and(|error| error.kind() == ErrorKind::ConnectionRefused)
}
