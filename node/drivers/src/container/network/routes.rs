//! Adds routes inside a container's network namespace. The image needs no program for that.

use std::io;
use std::net::Ipv4Addr;
use std::os::fd::AsRawFd as _;

use ipnet::Ipv4Net;
use nix::errno::Errno;
use nix::sys::socket::SockType;

use super::namespace::Namespace;

nix::ioctl_write_ptr_bad!(
    /// Adds a route to the namespace of a socket.
    add_route,
    libc::SIOCADDRT,
    libc::rtentry
);

/// Routes the destinations through a gateway, in the container with this id and main process. Existing routes stay.
pub(super) fn add(id: &str, pid: i64, destinations: &[Ipv4Net], gateway: Ipv4Addr) -> io::Result<()> {
    let socket = Namespace::find(id, pid)?.open_socket(SockType::Datagram)?;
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
