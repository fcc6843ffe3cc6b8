//! Sends messages to the systemd that runs this agent (sd_notify(3)).

use std::io::{self, IoSlice};
use std::os::fd::{AsRawFd as _, RawFd};
use std::os::unix::net::UnixDatagram;

use nix::sys::socket::{ControlMessage, MsgFlags, UnixAddr, sendmsg};
use socket2::Socket;

/// The variable in which systemd names its socket.
pub(crate) const NOTIFY_VARIABLE: &str = "NOTIFY_SOCKET";

/// Sends a message to systemd, if that runs this agent.
pub(crate) fn notify(message: &str, sockets: &[Socket]) -> io::Result<()> {
    let Ok(path) = std::env::var(NOTIFY_VARIABLE) else { return Ok(()) };
    let address = match path.strip_prefix('@') {
        Some(name) => UnixAddr::new_abstract(name.as_bytes())?,
        None => UnixAddr::new(path.as_str())?,
    };
    let numbers: Vec<RawFd> = sockets.iter().map(Socket::as_raw_fd).collect();
    let rights = [ControlMessage::ScmRights(&numbers)];
    let sender = UnixDatagram::unbound()?;
    sendmsg(sender.as_raw_fd(), &[IoSlice::new(message.as_bytes())], &rights, MsgFlags::MSG_DONTWAIT, Some(&address))?;
    Ok(())
}
