//! The proxy's process: its shared state, its listeners and its control socket.

use std::cell::{Cell, OnceCell, RefCell};
use std::collections::BTreeSet;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::rc::Rc;
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{fs, io};

use dunlin_daemon::{MAX_MESSAGE, encode_line};
use dunlin_ingress::proxy::{ACCEPT_PAUSE, BACKLOG, KEEPALIVE, bind_outside, find_original_address};
use nix::unistd::{Gid, Uid};
use rustix::thread::{CapabilitySet, CapabilitySets};
use socket2::{SockFilter, SockRef, Type};
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::net::{TcpListener, UnixListener, UnixStream};
use tokio::task::{LocalSet, spawn_local};
use tokio::time::{MissedTickBehavior, sleep};
use tokio_rustls::TlsAcceptor;

use crate::access_log::{self, AccessLog};
use crate::clients::Clients;
use crate::connection;
use crate::control::{Ports, Request, Statistics};
use crate::limits::TICK;
use crate::passwords::Verifier;
use crate::router::Router;
use crate::tls::{self, Certificates};

/// The user and group of the process. Debian and systemd give this number to nobody.
const USER: u32 = 65_533;
/// How long a retired process waits for clients that the firewall had sent to it already.
const LAST_CLIENTS: Duration = Duration::from_secs(5);
/// The longest wait for the requests to an address that moves.
const QUIESCE_TIMEOUT: Duration = Duration::from_secs(3);
/// The time that another host gets to take an address that is offered. It needs a few tenths of a second.
const HANDOVER: Duration = Duration::from_secs(1);

/// The state that all connections share.
pub(crate) struct Proxy {
    pub(crate) router: RefCell<Rc<Router>>,
    pub(crate) certificates: Arc<Certificates>,
    pub(crate) acceptor: TlsAcceptor,
    pub(crate) thumbprint: RefCell<Option<String>>,
    pub(crate) token: RefCell<Option<String>>,
    pub(crate) cluster: RefCell<String>,
    pub(crate) clients: Clients,
    pub(crate) passwords: Verifier,
    pub(crate) log: AccessLog,
    /// The listeners for plain HTTP and for TLS.
    listeners: OnceCell<[TcpListener; 2]>,
    mark: Cell<Option<u32>>,
    retired_at: Cell<Option<Instant>>,
}

/// Starts the process in the background, and returns once its control socket listens. Call this function before the
/// program starts any thread.
///
/// # Errors
/// If another process serves `directory`, or the directory cannot be used.
pub fn run(directory: &Path) -> io::Result<()> {
    dunlin_daemon::detach(directory, |control| {
        dunlin_host::open_files::raise();
        let log_files = access_log::open(Path::new(".."))?;
        if let Err(error) = drop_privileges() {
            eprintln!("cannot give up the rights of root: {error}");
        }
        let certificates = Arc::<Certificates>::default();
        let proxy = Box::leak(Box::new(Proxy {
            router: RefCell::default(),
            acceptor: tls::build_acceptor(Arc::clone(&certificates)).map_err(io::Error::other)?,
            certificates,
            thumbprint: RefCell::default(),
            token: RefCell::default(),
            cluster: RefCell::default(),
            clients: Clients::new()?,
            passwords: Verifier::default(),
            log: AccessLog::start(log_files)?,
            listeners: OnceCell::new(),
            mark: Cell::new(None),
            retired_at: Cell::new(None),
        }));
        let runtime = tokio::runtime::Builder::new_current_thread().enable_io().enable_time().build()?;
        LocalSet::new().block_on(&runtime, proxy.serve(control))
    })
}

/// Keeps only the right to mark sockets, so that a flaw in a parser does not expose the node's keys or the engine.
fn drop_privileges() -> io::Result<()> {
    if !Uid::effective().is_root() {
        return Ok(());
    }
    // The process must still be able to notice that its control socket is gone.
    fs::set_permissions(".", fs::Permissions::from_mode(0o711))?;
    let kept = rustix::thread::capabilities(None)?.permitted & CapabilitySet::NET_ADMIN;
    rustix::thread::set_no_new_privs(true)?;
    rustix::thread::set_keep_capabilities(true)?;
    nix::unistd::setgroups(&[])?;
    nix::unistd::setgid(Gid::from_raw(USER))?;
    nix::unistd::setuid(Uid::from_raw(USER))?;
    let sets = CapabilitySets { effective: kept, permitted: kept, inheritable: CapabilitySet::empty() };
    Ok(rustix::thread::set_capabilities(None, sets)?)
}

impl Proxy {
    async fn serve(&'static self, control: std::os::unix::net::UnixListener) -> io::Result<!> {
        control.set_nonblocking(true)?;
        spawn_local(self.accept_agents(UnixListener::from_std(control)?));
        // The runtime polls this future whenever any task wakes, so it waits for only one thing.
        spawn_local(self.run_timers()).await?
    }

    async fn run_timers(&self) -> io::Result<!> {
        let mut ticks = tokio::time::interval(TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);
        loop {
            ticks.tick().await;
            dunlin_daemon::check_directory()?;
            self.clients.sweep();
            self.router.borrow().close_idle_connections();
            let is_logged = self.log.flush();
            if let Some(since) = self.retired_at.get() {
                self.clients.dismiss(|_| true);
                if since.elapsed() > LAST_CLIENTS && self.clients.count() == 0 && is_logged {
                    std::process::exit(0);
                }
            }
        }
    }

    async fn accept_agents(&'static self, control: UnixListener) {
        loop {
            let Ok((stream, _)) = control.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            spawn_local(async {
                if let Err(error) = self.answer_agent(stream).await {
                    eprintln!("a request of the agent failed: {error}");
                }
            });
        }
    }

    async fn answer_agent(&'static self, mut stream: UnixStream) -> io::Result<()> {
        let mut line = String::new();
        if BufReader::new(&mut stream).take(MAX_MESSAGE).read_line(&mut line).await? == 0 {
            return Ok(());
        }
        let mut reply = encode_line(&())?;
        match serde_json::from_str(&line)? {
            Request::Listen { mark, avoided } => reply = encode_line(&self.listen(mark, &avoided)?)?,
            Request::SetTable(table) => {
                let router = Router::new(Arc::unwrap_or_clone(table), &self.router.borrow(), self.mark.get());
                self.router.replace(Rc::new(router));
            }
            Request::SetKeys(keys) => {
                self.certificates.replace(&keys.identities);
                self.thumbprint.replace(keys.thumbprint.clone());
                self.token.replace(keys.token.clone());
                self.cluster.replace(keys.cluster.clone());
                tls::set_private_ca(keys.private_ca.as_deref());
            }
            Request::Count => {
                let routes = self.router.borrow().count();
                reply = encode_line(&Statistics {
                    routes,
                    connections: self.clients.count(),
                    refused: self.clients.refused(),
                })?;
            }
            Request::ListFailing => reply = encode_line(&self.router.borrow().list_failing(Instant::now()))?,
            Request::CheckReplicas => reply = encode_line(&self.router.borrow().check_replicas())?,
            Request::Quiesce(addresses) => self.quiesce(&addresses).await,
            Request::Ports => {
                let has_table = !self.router.borrow().is_empty();
                reply = encode_line(&has_table.then(|| self.listen(self.mark.get(), &BTreeSet::new()).ok()).flatten())?;
            }
            Request::Retire => self.retired_at.set(Some(Instant::now())),
        }
        stream.write_all(&reply).await
    }

    fn listen(&'static self, mark: Option<u32>, avoided: &BTreeSet<u16>) -> io::Result<Ports> {
        let [plain, secure] = match self.listeners.get() {
            Some(listeners) => listeners,
            None => {
                self.mark.set(mark);
                let opened = [open_listener(avoided)?, open_listener(avoided)?];
                let listeners = self.listeners.get_or_init(|| opened);
                spawn_local(self.accept_clients(&listeners[0], false));
                spawn_local(self.accept_clients(&listeners[1], true));
                listeners
            }
        };
        let ports = Ports { http: plain.local_addr()?.port(), https: secure.local_addr()?.port() };
        if self.retired_at.get().is_some() || avoided.contains(&ports.http) || avoided.contains(&ports.https) {
            return Err(io::Error::other("this process has retired, or a service publishes its port"));
        }
        Ok(ports)
    }

    async fn accept_clients(&'static self, listener: &TcpListener, is_tls: bool) {
        loop {
            let Ok((stream, peer)) = listener.accept().await else {
                sleep(ACCEPT_PAUSE).await;
                continue;
            };
            let destination = match self.mark.get() {
                Some(_) => find_original_address(&stream),
                None => stream.local_addr().ok().map(|local| local.ip().to_canonical()),
            };
            let peer = peer.ip().to_canonical();
            let is_trusted = self.router.borrow().is_trusted(peer);
            if let Some(client) = destination.and_then(|to| self.clients.admit(peer, to, is_tls, is_trusted)) {
                spawn_local(connection::serve(self, client, stream));
            }
        }
    }

    /// A connection ends at this host, so it would break when its address moves. New clients get no answer meanwhile,
    /// repeat their SYN after a second, and reach the next owner.
    async fn quiesce(&'static self, addresses: &[IpAddr]) {
        let listeners = || self.listeners.get().into_iter().flatten().map(SockRef::from);
        for listener in listeners() {
            let _clients_get_a_reset_later = listener.attach_filter(&drop_syn());
        }
        let deadline = Instant::now() + QUIESCE_TIMEOUT;
        loop {
            // Handshakes that had begun complete during this pause.
            sleep(TICK / 2).await;
            if self.clients.dismiss(|client| addresses.contains(&client.destination)) == 0 || Instant::now() > deadline
            {
                break;
            }
        }
        spawn_local(async move {
            sleep(HANDOVER).await;
            for listener in listeners() {
                let _was_not_attached = listener.detach_filter();
            }
        });
    }
}

fn open_listener(avoided: &BTreeSet<u16>) -> io::Result<TcpListener> {
    let (socket, _) = bind_outside(Type::STREAM, avoided)?;
    // Accepted sockets inherit both options.
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&KEEPALIVE)?;
    socket.listen(BACKLOG)?;
    TcpListener::from_std(socket.into())
}

/// A socket filter that drops the TCP segments with the SYN flag.
const fn drop_syn() -> [SockFilter; 4] {
    const FLAGS_OFFSET: u32 = 13;
    const SYN: u32 = 2;
    [
        SockFilter::new((libc::BPF_LD | libc::BPF_B | libc::BPF_ABS) as u16, 0, 0, FLAGS_OFFSET),
        SockFilter::new((libc::BPF_JMP | libc::BPF_JSET) as u16, 0, 1, SYN),
        SockFilter::new(libc::BPF_RET as u16, 0, 0, 0),
        SockFilter::new(libc::BPF_RET as u16, 0, 0, u32::MAX),
    ]
}
