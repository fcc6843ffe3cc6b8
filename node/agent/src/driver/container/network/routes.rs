//! Adds routes inside a container's network namespace. The image needs no program for that.

use std::fs::{self, File};
use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::os::fd::AsRawFd as _;

use ipnet::Ipv4Net;
use nix::errno::Errno;
use nix::sched::{CloneFlags, setns};

nix::ioctl_write_ptr_bad!(
    /// Adds a route to the namespace of a socket.
    add_route,
    libc::SIOCADDRT,
    libc::rtentry
);

/// Routes the destinations through a gateway, in the container with this id and main process. Existing routes stay.
pub(super) fn add(id: &str, pid: i64, destinations: &[Ipv4Net], gateway: Ipv4Addr) -> io::Result<()> {
    let namespace = File::open(format!("/proc/{pid}/ns/net"))?;
    // The id belongs to another process if the container has just exited or the agent has its own PID namespace.
    if !fs::read_to_string(format!("/proc/{pid}/cgroup"))?.contains(id) {
        return Err(io::Error::other("the agent does not see the container's process"));
    }
    // A socket stays in the namespace in which it was created, so a short-lived thread enters it.
    let open = std::thread::Builder::new().spawn(move || {
        setns(namespace, CloneFlags::CLONE_NEWNET)?;
        UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0))
    });
    let socket = open?.join().map_err(|_| io::Error::other("a thread has panicked"))??;
    for destination in destinations {
        // SAFETY: the struct has only numbers and a pointer that may be null.
        let mut route: libc::rtentry = unsafe { std::mem::zeroed() };
        route.rt_dst = socket_address(destination.network());
        route.rt_genmask = socket_address(destination.netmask());
        route.rt_gateway = socket_address(gateway);
        route.rt_flags = libc::RTF_UP | libc::RTF_GATEWAY;
        // SAFETY: the socket is open, and the kernel only reads the struct.
        match unsafe { add_route(socket.as_raw_fd(), &raw const route) } {
            Ok(_) | Err(Errno::EEXIST) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// An address in the layout of `sockaddr_in`: two bytes for the port, then the address.
fn socket_address(address: Ipv4Addr) -> libc::sockaddr {
    let [a, b, c, d] = address.octets().map(|byte| libc::c_char::from_ne_bytes([byte]));
    libc::sockaddr {
        sa_family: libc::AF_INET as libc::sa_family_t,
        sa_data: [0, 0, a, b, c, d, 0, 0, 0, 0, 0, 0, 0, 0],
    }
}
