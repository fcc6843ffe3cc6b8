//! The limits on clients. `docs/src/reference/routes.md` states them.

use std::time::Duration;

/// The most bytes of a request line with its headers. Kerberos tickets need up to 48 KiB.
pub(crate) const MAX_HEAD: u32 = 64 << 10;
/// The most bytes that one body buffers in one direction.
pub(crate) const MAX_BUFFER: usize = 128 << 10;
/// The most open connections, and also the most open requests.
pub(crate) const MAX_OPEN: usize = 16_384;
/// The most open connections plus open requests of one address on the internet, or of one /48.
pub(crate) const MAX_OPEN_PER_CLIENT: usize = 1_024;
/// A full proxy disconnects the network that has the most open, if it has more than this.
pub(crate) const USUAL_OPEN_PER_CLIENT: usize = 64;
/// The most open streams of an HTTP/2 connection, as in nginx.
pub(crate) const MAX_STREAMS: u32 = 128;
/// The most unread bytes of an HTTP/2 connection. One stream gets a part, so a stalled upload blocks no other.
pub(crate) const UPLOAD_WINDOW: u32 = 1 << 20;
/// An HTTP/2 connection ends when its client has cancelled this many streams beyond those that time forgives.
pub(crate) const MAX_RESETS: u32 = 500;
pub(crate) const RESETS_FORGIVEN_PER_TICK: u32 = 5;

/// The resolution of all timeouts of clients. One sweep replaces a timer for each request.
pub(crate) const TICK: Duration = Duration::from_millis(250);
/// The time from a connection's start to the end of its first request's head.
pub(crate) const FIRST_REQUEST: Duration = Duration::from_secs(15);
/// The time from one response to the end of the next request's head.
pub(crate) const IDLE: Duration = Duration::from_secs(120);
/// The longest time without a byte in either direction, during a request or on a WebSocket.
pub(crate) const SILENCE: Duration = Duration::from_secs(3_600);
/// How long the rest of a refused upload is discarded. Ending it at once would reset the connection or the stream, and
/// the client might never read the response.
pub(crate) const LINGER: Duration = Duration::from_secs(2);
