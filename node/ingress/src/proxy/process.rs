//! The proxy's process: its control socket, and its tables of routes and unix sockets. One thread does everything.

use std::cell::{Cell, RefCell};
use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, SocketAddrV4};
use std::path::{Path, PathBuf};
use std::rc::Rc;
use std::time::{Duration, Instant};

use dunlin_daemon::{MAX_MESSAGE, encode_line};
use dunlin_gossip::model::Protocol;
use socket2::{Domain, Socket, Type};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{UnixListener, UnixStream};
use tokio::task::{AbortHandle, LocalSet, spawn_local};

use super::budget::{ACCEPT_PAUSE, Budget};
use super::control::{Reply, Request, Route, SocketRoute};
use super::{tcp, udp, unix};

/// How often the process expires UDP sessions, and checks whether it is still needed.
const TICK: Duration = Duration::from_secs(1);
/// How long a new process waits for the agent that started it.
const START_GRACE: Duration = Duration::from_secs(5);

/// Starts the proxy's process in the background and returns once its control socket listens.
///
/// The process exits when it has nothing to do, or when `directory` is deleted. Call this function before the program
/// starts any thread.
///
/// # Errors
/// If another process serves `directory`, or the directory cannot be used.
pub fn run(directory: &Path) -> io::Result<()> {
    dunlin_daemon::detach(directory, |control| {
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
        LocalSet::new().block_on(&runtime, serve(control))
    })
}

async fn serve(control: std::os::unix::net::UnixListener) -> io::Result<!> {
    control.set_nonblocking(true)?;
    let control = UnixListener::from_std(control)?;
    let process = Rc::new(RefCell::new(Process {
        budget: Budget::new()?,
        routes: BTreeMap::new(),
        sockets: BTreeMap::new(),
        sessions: Rc::default(),
    }));
    let started = Instant::now();
    let mut ticks = tokio::time::interval(TICK);
    loop {
        tokio::select! {
            accepted = control.accept() => match accepted {
                Ok((stream, _)) => {
                    spawn_local(serve_agent(stream, Rc::clone(&process)));
                }
                Err(_) => tokio::time::sleep(ACCEPT_PAUSE).await,
            },
            _ = ticks.tick() => {
                dunlin_daemon::check_directory()?;
                process.borrow().sessions.expire(Instant::now());
                let has_agent = Rc::strong_count(&process) > 1;
                if !has_agent && process.borrow().is_idle() && started.elapsed() > START_GRACE {
                    std::process::exit(0);
                }
            }
        }
    }
}

async fn serve_agent(stream: UnixStream, process: Rc<RefCell<Process>>) -> io::Result<()> {
    let mut stream = BufReader::new(stream);
    loop {
        let mut line = String::new();
        if (&mut stream).take(MAX_MESSAGE).read_line(&mut line).await? == 0 {
            return Ok(());
        }
        let reply = match serde_json::from_str(&line) {
            Ok(Request::Ping) => Reply::Pong,
            Ok(Request::SetRoutes { routes, mark, avoided }) => process.borrow_mut().set_routes(routes, mark, &avoided),
            Ok(Request::SetSockets { sockets }) => process.borrow_mut().set_sockets(sockets),
            Err(_) => Reply::Unsupported,
        };
        stream.write_all(&encode_line(&reply)?).await?;
    }
}

/// A task that ends when this value is dropped.
#[derive(Debug)]
pub(super) struct Task(AbortHandle);

impl Task {
    pub(super) fn spawn(future: impl Future<Output: 'static> + 'static) -> Self {
        Self(spawn_local(future).abort_handle())
    }
}

impl Drop for Task {
    fn drop(&mut self) {
        self.0.abort();
    }
}

/// The current backends of one route.
#[derive(Debug, Default)]
pub(super) struct Backends {
    addresses: RefCell<Vec<SocketAddrV4>>,
    mark: Cell<u32>,
    turn: Cell<usize>,
}

impl Backends {
    pub(super) fn set(&self, addresses: Vec<SocketAddrV4>, mark: u32) {
        self.addresses.replace(addresses);
        self.mark.set(mark);
    }

    pub(super) fn contains(&self, backend: SocketAddrV4) -> bool {
        self.addresses.borrow().contains(&backend)
    }

    /// Returns all backends in the order in which a new client tries them. Each call starts with the next one.
    pub(super) fn take_turn(&self) -> Vec<SocketAddrV4> {
        let mut addresses = self.addresses.borrow().clone();
        let first = self.turn.get().checked_rem(addresses.len()).unwrap_or(0);
        self.turn.set(first + 1);
        addresses.rotate_left(first);
        addresses
    }

    /// Opens a socket for talking to a backend.
    pub(super) fn open_socket(&self, kind: Type, budget: &Budget) -> io::Result<Socket> {
        let socket = Socket::new(Domain::IPV4, kind.nonblocking(), None)?;
        budget.check(&socket)?;
        if self.mark.get() != 0 {
            socket.set_mark(self.mark.get())?;
        }
        Ok(socket)
    }
}

struct OpenRoute {
    protocol: Protocol,
    port: u16,
    backends: Rc<Backends>,
    _listener: Task,
}

struct Process {
    budget: Rc<Budget>,
    routes: BTreeMap<String, OpenRoute>,
    sockets: BTreeMap<PathBuf, unix::OpenSocket>,
    sessions: Rc<udp::Sessions>,
}

impl Process {
    fn is_idle(&self) -> bool {
        self.routes.is_empty() && self.sockets.is_empty() && !self.budget.has_connections()
    }

    fn set_routes(&mut self, routes: Vec<Route>, mark: u32, avoided: &BTreeSet<u16>) -> Reply {
        let mut previous = std::mem::take(&mut self.routes);
        let mut failure = None;
        for Route { name, protocol, backends } in routes {
            let kept =
                previous.remove(&name).filter(|route| route.protocol == protocol && !avoided.contains(&route.port));
            match kept.map_or_else(|| self.open_route(protocol, avoided), Ok) {
                Ok(route) => {
                    route.backends.set(backends, mark);
                    self.routes.insert(name, route);
                }
                Err(error) => failure = Some(Reply::failed(name, &error)),
            }
        }
        let udp_routes = self.routes.values().filter(|route| route.protocol == Protocol::Udp);
        self.sessions.keep_current(&udp_routes.map(|route| (route.port, &*route.backends)).collect());
        let ports = self.routes.iter().map(|(name, route)| (name.clone(), route.port));
        failure.unwrap_or_else(|| Reply::Ports(ports.collect()))
    }

    fn open_route(&self, protocol: Protocol, avoided: &BTreeSet<u16>) -> io::Result<OpenRoute> {
        let backends = Rc::<Backends>::default();
        let budget = Rc::clone(&self.budget);
        let kind = match protocol {
            Protocol::Tcp => Type::STREAM,
            Protocol::Udp => Type::DGRAM,
        };
        let (socket, port) = bind_outside(kind, avoided)?;
        let listener = match protocol {
            Protocol::Tcp => tcp::listen(socket, Rc::clone(&backends), budget)?,
            Protocol::Udp => udp::listen(socket, Rc::clone(&backends), budget, Rc::clone(&self.sessions))?,
        };
        Ok(OpenRoute { protocol, port, backends, _listener: listener })
    }

    fn set_sockets(&mut self, sockets: Vec<SocketRoute>) -> Reply {
        let mut previous = std::mem::take(&mut self.sockets);
        let mut failure = None;
        for route in sockets {
            let kept = previous.remove(&route.listen).filter(unix::OpenSocket::has_its_file);
            let socket = kept.map_or_else(|| unix::OpenSocket::open(&route.listen, Rc::clone(&self.budget)), Ok);
            let result = socket.and_then(|socket| {
                self.sockets.entry(route.listen.clone()).or_insert(socket).configure(route.target, route.mode)
            });
            if let Err(error) = result {
                failure = Some(Reply::failed(route.listen.display().to_string(), &error));
            }
        }
        failure.unwrap_or(Reply::Done)
    }
}

/// Binds sockets until one gets a port that is not to be avoided. The others stay open meanwhile, so no port repeats.
pub fn bind_outside(kind: Type, avoided: &BTreeSet<u16>) -> io::Result<(Socket, u16)> {
    let mut rejected = Vec::new();
    loop {
        match bind_wildcard(kind)? {
            (socket, port) if avoided.contains(&port) => rejected.push(socket),
            bound => return Ok(bound),
        }
    }
}

/// Binds a socket to all addresses of both IP versions, or of IPv4 if the host has no IPv6. The kernel picks the port.
fn bind_wildcard(kind: Type) -> io::Result<(Socket, u16)> {
    let (socket, address) = match Socket::new(Domain::IPV6, kind.nonblocking(), None) {
        Err(error) if error.raw_os_error() == Some(libc::EAFNOSUPPORT) => {
            (Socket::new(Domain::IPV4, kind.nonblocking(), None)?, SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)))
        }
        socket => {
            let socket = socket?;
            socket.set_only_v6(false)?;
            (socket, SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)))
        }
    };
    socket.bind(&address.into())?;
    let bound = socket.local_addr()?.as_socket().ok_or(io::ErrorKind::InvalidData)?;
    Ok((socket, bound.port()))
}
