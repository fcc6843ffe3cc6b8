//! Keeps the DNS sockets open from one agent to the next, so that queries wait and are not refused.
//!
//! Every agent inherits them as open files: from systemd's file descriptor store after a restart or a crash, and from
//! the previous agent in an upgrade or after the watchdog has fired.

use std::io::Read as _;
use std::os::fd::{FromRawFd as _, RawFd};
use std::os::unix::net::UnixStream;
use std::os::unix::process::CommandExt as _;
use std::process::Command;
use std::sync::{Arc, OnceLock};

use dunlin_dns::SocketStore;
use nix::sys::socket::{SockaddrStorage, getpeername, getsockname};
use socket2::Socket;

use crate::systemd::notify;

/// The sockets belong to the process: they outlast its boots, and the watchdog's thread passes them on.
static STORE: OnceLock<Arc<SocketStore>> = OnceLock::new();

/// Takes the sockets that this process has inherited. Call it before the agent starts a thread or a process.
pub(crate) fn inherit() {
    let store = STORE.get_or_init(Arc::default);
    let files = std::fs::read_dir("/proc/self/fd").into_iter().flatten().flatten();
    let numbers = files.filter_map(|file| file.file_name().to_str()?.parse::<RawFd>().ok());
    for number in numbers.filter(|number| is_inherited_listener(*number)) {
        // SAFETY: the descriptor is open and has no owner, because this program opens all files with `FD_CLOEXEC`.
        let socket = unsafe { Socket::from_raw_fd(number) };
        if let Err(error) = socket.set_cloexec(true).and_then(|()| store.insert(socket)) {
            tracing::warn!(%error, "cannot use a DNS socket of the previous agent");
        }
    }
}

fn is_inherited_listener(number: RawFd) -> bool {
    // SAFETY: the call takes only integers, and changes nothing.
    let is_inherited = number > libc::STDERR_FILENO && unsafe { libc::fcntl(number, libc::F_GETFD) } == 0;
    let is_ip = |own: SockaddrStorage| own.as_sockaddr_in().is_some() || own.as_sockaddr_in6().is_some();
    is_inherited && getsockname(number).is_ok_and(is_ip) && getpeername::<SockaddrStorage>(number).is_err()
}

pub(super) fn store() -> Option<Arc<SocketStore>> {
    STORE.get().cloned()
}

fn duplicate_sockets() -> Vec<Socket> {
    let Some(store) = STORE.get() else { return Vec::new() };
    store.duplicate().inspect_err(|error| tracing::warn!(%error, "cannot pass the DNS sockets on")).unwrap_or_default()
}

/// Lets the agent that `command` runs inherit the sockets.
pub(crate) fn pass_to(command: &mut Command) {
    let sockets = duplicate_sockets();
    // SAFETY: the closure makes only system calls, without allocating or locking.
    unsafe {
        command.pre_exec(move || sockets.iter().try_for_each(|socket| socket.set_cloexec(false)));
    }
}

/// Closes the sockets that no server reads, and leaves systemd with copies of exactly the others.
pub(crate) fn keep_only_served() {
    let Some(store) = STORE.get() else { return };
    store.close_unserved();
    let sockets = duplicate_sockets();
    let stored = notify("FDSTOREREMOVE=1\nFDNAME=dns", &[]).and_then(|()| notify("FDSTORE=1\nFDNAME=dns", &sockets));
    if let Err(error) = stored {
        tracing::warn!(%error, "systemd did not take the DNS sockets; lookups may fail during the next restart");
    }
}

/// Closes the sockets of a server that has stopped, and waits until systemd has closed its copies.
pub fn close_all() {
    if let Some(store) = STORE.get() {
        store.close_unserved();
    }
    // systemd handles messages in order, and closes the file that comes with this one.
    let _in_time = UnixStream::pair().and_then(|(mut ours, theirs)| {
        notify("FDSTOREREMOVE=1\nFDNAME=dns", &[])?;
        notify("BARRIER=1", &[theirs.into()])?;
        ours.set_read_timeout(Some(super::HOLD))?;
        ours.read_to_end(&mut Vec::new())
    });
}
