//! Opens sockets inside a container's network namespace.

use std::fs::{self, File};
use std::io;
use std::net::IpAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dunlin_dns::{SocketSource, Transport};
use nix::sched::{CloneFlags, setns};
use nix::sys::socket::{AddressFamily, SockFlag, SockType, socket};

use super::AppliedMap;
use crate::container::engine::Engine;

/// The network namespace of a running container.
#[derive(Debug)]
pub(super) struct Namespace(File);

impl Namespace {
    /// Finds the namespace of the container with this id and main process.
    pub(super) fn find(id: &str, pid: i64) -> io::Result<Self> {
        let file = File::open(format!("/proc/{pid}/ns/net"))?;
        // The id belongs to another process if the container has just exited or the agent has its own PID namespace.
        if !fs::read_to_string(format!("/proc/{pid}/cgroup"))?.contains(id) {
            return Err(io::Error::other("the agent does not see the container's process"));
        }
        Ok(Self(file))
    }

    /// Opens an IPv4 socket that does not block.
    pub(super) fn open_socket(&self, kind: SockType) -> io::Result<OwnedFd> {
        // A socket stays in the namespace in which it was created, so a short-lived thread enters it.
        std::thread::scope(|scope| {
            let opened = std::thread::Builder::new().spawn_scoped(scope, || {
                setns(&self.0, CloneFlags::CLONE_NEWNET)?;
                Ok(socket(AddressFamily::Inet, kind, SockFlag::SOCK_NONBLOCK | SockFlag::SOCK_CLOEXEC, None)?)
            });
            opened?.join().map_err(|_| io::Error::other("a thread has panicked"))?
        })
    }
}

/// Sends a container's forwarded queries from that container, if they go to a service. Only the members of a network
/// reach its services, and a fixed address means another service in each network.
#[derive(Debug)]
struct ContainerSockets {
    namespace: Namespace,
    applied: AppliedMap,
}

impl SocketSource for ContainerSockets {
    fn is_needed_for(&self, resolver: IpAddr) -> bool {
        let (IpAddr::V4(resolver), Some(map)) = (resolver, self.applied.borrow().clone()) else { return false };
        let mut memberships = map.services.values().flat_map(|service| service.networks.values());
        map.pools.services.contains(&resolver) || memberships.any(|member| member.fixed_address == Some(resolver))
    }

    fn open(&self, transport: Transport) -> io::Result<OwnedFd> {
        self.namespace.open_socket(match transport {
            Transport::Udp => SockType::Datagram,
            Transport::Tcp => SockType::Stream,
        })
    }
}

impl Engine {
    /// The sockets for the queries of a container with `dns`. None on a node without the service network.
    pub(crate) fn find_dns_sockets(&self, id: &str, pid: i64) -> Option<Arc<dyn SocketSource>> {
        let applied = self.link().ok()?.applied.clone();
        match Namespace::find(id, pid) {
            Ok(namespace) => Some(Arc::new(ContainerSockets { namespace, applied })),
            Err(error) => {
                tracing::warn!(container = id, %error, "its `dns` servers cannot be services of the cluster");
                None
            }
        }
    }
}
