//! Passes the connections of a TCP route to its backends.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;

use socket2::{SockRef, Socket, TcpKeepalive, Type};
use tokio::io::copy_bidirectional_with_sizes;
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::time::timeout;

use super::budget::{ACCEPT_PAUSE, BUFFER, Budget, Permit};
use super::process::{Backends, Task};

/// The length of the queue of connections that wait for `accept`. It is the kernel's default limit.
pub const BACKLOG: i32 = 4_096;
/// After this time, a client tries the next backend.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);
/// The timeout of the last backend. It leaves time to repeat a lost SYN three times.
const LAST_CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// Ends an idle connection two minutes after its client or backend has vanished.
pub const KEEPALIVE: TcpKeepalive =
    TcpKeepalive::new().with_time(Duration::from_secs(60)).with_interval(Duration::from_secs(10)).with_retries(6);

/// Accepts connections on a bound socket. They go on after the returned task has ended.
pub(super) fn listen(socket: Socket, backends: Rc<Backends>, budget: Rc<Budget>) -> io::Result<Task> {
    socket.listen(BACKLOG)?;
    let listener = TcpListener::from_std(socket.into())?;
    Ok(Task::spawn(async move {
        loop {
            let Ok((client, _)) = listener.accept().await else {
                tokio::time::sleep(ACCEPT_PAUSE).await;
                continue;
            };
            match budget.admit(&client).filter(|_| find_original_address(&client).is_some()) {
                Some(permit) => {
                    tokio::task::spawn_local(serve(client, Rc::clone(&backends), permit));
                }
                None => reset(client),
            }
        }
    }))
}

/// The address that a client has dialled, if the firewall has redirected it. A client that dials the proxy's own port
/// could otherwise reach a service at an address where its port is closed, in a moment when the firewall has no rules.
pub fn find_original_address(client: &TcpStream) -> Option<std::net::IpAddr> {
    let local = client.local_addr().ok()?;
    let address = local.ip().to_canonical();
    let socket = SockRef::from(client);
    let original = if address.is_ipv4() { socket.original_dst_v4() } else { socket.original_dst_v6() };
    let original = original.ok()?.as_socket()?;
    (original.ip() != address || original.port() != local.port()).then_some(original.ip())
}

async fn serve(mut client: TcpStream, backends: Rc<Backends>, permit: Permit) {
    let Some(mut backend) = connect(&backends, permit.budget()).await else { return reset(client) };
    if copy(&mut client, &mut backend).await.is_err() {
        // An orderly close would make a truncated stream look complete.
        reset(client);
        reset(backend);
    }
}

async fn connect(backends: &Backends, budget: &Budget) -> Option<TcpStream> {
    let mut addresses = backends.take_turn().into_iter().peekable();
    while let Some(address) = addresses.next() {
        let socket = TcpSocket::from_std_stream(backends.open_socket(Type::STREAM, budget).ok()?.into());
        let limit = if addresses.peek().is_some() { CONNECT_TIMEOUT } else { LAST_CONNECT_TIMEOUT };
        if let Ok(Ok(stream)) = timeout(limit, socket.connect(SocketAddr::V4(address))).await {
            return Some(stream);
        }
    }
    None
}

/// Copies until both directions have ended. The end of one direction is passed on as a half-close.
async fn copy(client: &mut TcpStream, backend: &mut TcpStream) -> io::Result<()> {
    for stream in [&*client, &*backend] {
        stream.set_nodelay(true)?;
        SockRef::from(stream).set_tcp_keepalive(&KEEPALIVE)?;
    }
    copy_bidirectional_with_sizes(client, backend, BUFFER, BUFFER).await.map(drop)
}

/// Closes a connection with RST.
fn reset(stream: TcpStream) {
    let _ = SockRef::from(&stream).set_linger(Some(Duration::ZERO));
}
