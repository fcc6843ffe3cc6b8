//! Why the firewall could not be set up.

use std::io;

/// Why the firewall could not be set up.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// The process lacks `CAP_NET_ADMIN`.
    #[error("no right to change the firewall: run the agent as root")]
    NoRights,
    /// The `nft` program is missing.
    #[error("the nft program is missing: install the package nftables")]
    NoNft,
    /// The kernel cannot filter packets between neighbours on a bridge.
    #[error("the kernel module br_netfilter is not loaded: run `modprobe br_netfilter`")]
    NoBridgeNetfilter,
    /// A name in the [`Config`](crate::Config) is not safe to use in a rule.
    #[error("{0:?} cannot name a firewall table or a device of the network")]
    BadName(String),
    /// An external program failed.
    #[error("{program} failed: {message}")]
    Program {
        /// The program's name.
        program: &'static str,
        /// The start of the program's error output.
        message: String,
    },
    /// A system call failed.
    #[error("cannot {action}: {source}")]
    Io {
        /// The action that failed.
        action: &'static str,
        /// The kernel's error.
        source: io::Error,
    },
}

impl Error {
    /// Wraps the error of a system call, for `map_err`.
    pub(crate) fn io(action: &'static str) -> impl Fn(io::Error) -> Self {
        move |source| match source.kind() {
            io::ErrorKind::PermissionDenied => Self::NoRights,
            _ => Self::Io { action, source },
        }
    }
}
