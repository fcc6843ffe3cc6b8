//! Finds out whether a container listens on a port, which makes it a server.
//!
//! The kernel sends no event for that, so this module reads the socket tables of the container's network namespace. The
//! pause between two looks grows with the age of the watch. A container that never listens thus costs about 100 looks
//! in its first day, and hardly any later.

use std::io;
use std::net::Ipv4Addr;
use std::time::Duration;

use dunlin_data::ControlGroup;
use dunlin_gossip::model::{AllocId, ContainerOption, Image, Protocol};
use dunlin_host::sockets::{self, Socket};
use tokio::task::spawn_blocking;
use tokio::time::{Instant, sleep};

use super::{MainProcess, WatchEntry};
use crate::container::engine::Engine;

/// The pause between the first looks.
const MIN_PAUSE: Duration = Duration::from_millis(200);
/// A later pause is the age of the watch divided by this.
const AGE_PER_PAUSE: u32 = 8;
/// The address at which Docker's resolver listens in the namespace of each container.
const ENGINE_RESOLVER: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 11);
/// The lowest port that Linux gives to clients by default.
const FIRST_EPHEMERAL_PORT: u16 = 32_768;

impl Engine {
    /// Waits until the running container of an allocation listens on a port. False if its run ends first. If the agent
    /// cannot see the container's sockets, the ports that its image exposes decide.
    pub(crate) async fn wait_until_listening(&self, alloc: AllocId, image: &Image) -> bool {
        let Some(entry) = self.watches.lock().get(&alloc).cloned() else { return false };
        let mut process = entry.process.clone();
        let ended = async move { while process.changed().await.is_ok() {} };
        tokio::select! {
            is_listening = self.poll_sockets(&entry, image) => is_listening,
            () = ended => false,
        }
    }

    async fn poll_sockets(&self, entry: &WatchEntry, image: &Image) -> bool {
        let began = Instant::now();
        let is_shared =
            image.options.iter().any(|it| matches!(it, ContainerOption::HostNetwork | ContainerOption::NetworkOf(_)));
        loop {
            sleep(MIN_PAUSE.max(began.elapsed() / AGE_PER_PAUSE)).await;
            let known = entry.process.borrow().clone();
            let process = match known {
                Some(process) => process,
                None => match self.find_main_process(&entry.container).await {
                    Some(Some(process)) => process,
                    Some(None) => break,
                    None => continue,
                },
            };
            match spawn_blocking(move || is_listening(&process, is_shared)).await {
                Ok(Ok(true)) => return true,
                Ok(Ok(false)) => {}
                Ok(Err(_)) | Err(_) => break,
            }
        }
        self.runs_server_of_image(&entry.container, image).await
    }
}

/// True if a process of a container listens. `is_shared` is true if it has joined another's network namespace. Blocks.
///
/// # Errors
/// The agent cannot tell whose sockets those in a shared namespace are.
fn is_listening(process: &MainProcess, is_shared: bool) -> io::Result<bool> {
    let pid = process.identity.pid;
    let listeners = list_listeners(pid);
    // The id may have passed to another process.
    if listeners.is_empty() || !process.identity.is_alive() {
        return Ok(false);
    }
    match has_any_socket(process, &listeners) {
        // In its own namespace they are most likely its own.
        Err(_) if !is_shared => Ok(true),
        found => found,
    }
}

/// True if a process of a container has one of these sockets open.
fn has_any_socket(process: &MainProcess, listeners: &[Socket]) -> io::Result<bool> {
    for member in ControlGroup::find(process.identity.pid, &process.container)?.processes() {
        match sockets::is_any_open_in(listeners, member) {
            Ok(true) => return Ok(true),
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => return Err(error),
            // A process may exit at any time.
            Ok(false) | Err(_) => {}
        }
    }
    Ok(false)
}

/// The sockets that wait for clients in the network namespace of a process.
fn list_listeners(pid: u32) -> Vec<Socket> {
    let mut listeners = sockets::list_in_namespace_of(pid, Protocol::Tcp);
    // A DNS client may send from a socket that is not connected.
    let udp = sockets::list_in_namespace_of(pid, Protocol::Udp).into_iter();
    listeners.extend(udp.filter(|socket| !socket.is_connected && socket.port < FIRST_EPHEMERAL_PORT));
    listeners.retain(|socket| socket.ip != ENGINE_RESOLVER);
    listeners
}

#[cfg(test)]
mod tests {
    use std::net::{SocketAddr, TcpListener, UdpSocket};

    use super::*;

    fn is_listed(address: SocketAddr) -> bool {
        let listeners = list_listeners(std::process::id());
        listeners.iter().any(|socket| (socket.ip, socket.port) == (address.ip(), address.port()))
    }

    #[test]
    fn tcp_listener_counts_unless_it_is_the_resolver_of_the_engine() {
        let server = TcpListener::bind("127.3.4.1:0").unwrap();
        let resolver = TcpListener::bind((ENGINE_RESOLVER, 0)).unwrap();
        assert!(is_listed(server.local_addr().unwrap()));
        assert!(!is_listed(resolver.local_addr().unwrap()));
    }

    #[test]
    fn udp_socket_counts_only_below_the_ports_of_clients() {
        let bind = |mut ports: std::ops::Range<u16>| ports.find_map(|port| UdpSocket::bind(("127.3.4.2", port)).ok());
        let server = bind(20_000..21_000).unwrap();
        let client = bind(40_000..41_000).unwrap();
        assert!(is_listed(server.local_addr().unwrap()));
        assert!(!is_listed(client.local_addr().unwrap()));
    }
}
