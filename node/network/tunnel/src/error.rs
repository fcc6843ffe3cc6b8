//! Why the tunnel cannot be opened or changed.

use std::io;

/// Why the tunnel cannot be opened or changed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The kernel refused for lack of `CAP_NET_ADMIN`.
    #[error("no right to configure the network: run as root or with CAP_NET_ADMIN")]
    NoRights,
    /// The host has neither kernel WireGuard nor TUN devices.
    #[error("no WireGuard in the kernel and no usable /dev/net/tun: load the module wireguard or tun")]
    NoTun,
    /// Another socket is bound to the UDP port.
    #[error("UDP port {0} is in use: stop what uses it, or choose another port")]
    PortTaken(u16),
    /// The kernel would refuse or alter this name.
    #[error("{0:?} is no device name: use 1 to 15 letters, digits, '-' or '_'")]
    BadDeviceName(String),
    /// A device of another kind has the name.
    #[error("network device {0} exists and is no tunnel: remove or rename it")]
    DeviceNameTaken(String),
    /// The tunnel's process does not start or does not answer.
    #[error("the tunnel's process failed: {0}")]
    Process(String),
    /// Any other failure of a system call.
    #[error("cannot {action}: {source}")]
    Io {
        /// The action that failed, as a verb phrase.
        action: &'static str,
        /// The system's error.
        source: io::Error,
    },
}

impl Error {
    /// Converts the failure of a call that configures the network, for `map_err`.
    pub(crate) fn during(action: &'static str) -> impl Fn(io::Error) -> Self {
        move |source| match source.raw_os_error() {
            Some(libc::EPERM) => Self::NoRights,
            _ => Self::Io { action, source },
        }
    }

    /// Converts the failure of a call that binds `port`, for `map_err`.
    pub(crate) fn binding(port: u16) -> impl Fn(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::AddrInUse => Self::PortTaken(port),
            _ => Self::during("start the tunnel's device")(source),
        }
    }
}
