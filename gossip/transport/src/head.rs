//! The first bytes of a stream between members.
//!
//! A stream's first byte gives its kind. A link stream continues with a greeting (version and generation), and the
//! server replies with its own. In TLS 1.3 the client's handshake ends before the server verifies its certificate, so
//! only this reply confirms acceptance.

use std::sync::atomic::Ordering;
use std::time::Duration;

use dunlin_gossip::id::Generation;
use quinn::{RecvStream, SendStream};

use crate::conn::Conn;
use crate::message::{StreamError, open_stream, prefer_close_reason, read_array, read_length};

/// First byte of a stream: it carries a link.
const LINK: u8 = 1;
/// First byte of a stream: it carries a request.
const REQUEST: u8 = 2;
/// First byte of a stream: the sender has seen a newer generation of itself and reports its uptime.
const OVERTAKEN: u8 = 3;
/// Version of the link stream format.
const VERSION: u8 = 1;
/// Maximum size of a request header in bytes.
pub(crate) const MAX_HEADER: usize = 64 * 1024;

/// The kind of a stream, with the fields that follow its first byte.
pub(crate) enum Head {
    Link(Generation),
    Request(Vec<u8>),
    /// A duplicate node check from a running agent, with its generation and uptime.
    Overtaken(Generation, Duration),
}

/// Why a stream's head was not read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum HeadError {
    #[error(transparent)]
    Stream(#[from] StreamError),
    #[error("a stream of the unknown kind {0}; the peer may be newer")]
    UnknownKind(u8),
    #[error("a request's header of {0} bytes; {MAX_HEADER} are allowed")]
    HeaderTooLarge(usize),
    #[error("links of version {0}; {VERSION} is understood here")]
    Version(u8),
    #[error("the peer answered with something else than a welcome")]
    NoGreeting,
}

/// The head of a link.
pub(crate) fn greeting(generation: Generation) -> Vec<u8> {
    [&[LINK, VERSION][..], &generation.0.to_be_bytes()].concat()
}

/// The head of a request.
pub(crate) fn request(header: &[u8]) -> Vec<u8> {
    let length = u32::try_from(header.len()).unwrap_or(u32::MAX);
    [&[REQUEST][..], &length.to_be_bytes(), header].concat()
}

/// The head of a running agent's check for a duplicate node.
pub(crate) fn overtaken(generation: Generation, uptime: Duration) -> Vec<u8> {
    let millis = u64::try_from(uptime.as_millis()).unwrap_or(u64::MAX);
    [&[OVERTAKEN][..], &generation.0.to_be_bytes(), &millis.to_be_bytes()].concat()
}

pub(crate) async fn read(recv: &mut RecvStream) -> Result<Head, HeadError> {
    match read_array(recv).await? {
        [LINK] => read_greeting(recv).await.map(Head::Link),
        [REQUEST] => {
            let length = read_length(recv).await?;
            if length > MAX_HEADER {
                return Err(HeadError::HeaderTooLarge(length));
            }
            let mut header = vec![0; length];
            recv.read_exact(&mut header).await.map_err(StreamError::from)?;
            Ok(Head::Request(header))
        }
        [OVERTAKEN] => {
            let generation = Generation(u64::from_be_bytes(read_array(recv).await?));
            let uptime = Duration::from_millis(u64::from_be_bytes(read_array(recv).await?));
            Ok(Head::Overtaken(generation, uptime))
        }
        [other] => Err(HeadError::UnknownKind(other)),
    }
}

async fn read_greeting(recv: &mut RecvStream) -> Result<Generation, HeadError> {
    let [version, generation @ ..] = read_array::<9>(recv).await?;
    if version != VERSION {
        return Err(HeadError::Version(version));
    }
    Ok(Generation(u64::from_be_bytes(generation)))
}

/// The dialler's side of opening a link: sends the greeting and waits for the reply.
pub(crate) async fn greet(conn: &Conn, mine: Generation) -> Result<(SendStream, RecvStream), HeadError> {
    conn.linked.store(true, Ordering::Relaxed);
    conn.change.notify_one();
    let begin = async {
        let (mut send, mut recv) = open_stream(&conn.quinn).await?;
        send.write_all(&greeting(mine)).await.map_err(StreamError::from)?;
        if read_array(&mut recv).await? != [LINK] {
            return Err(HeadError::NoGreeting);
        }
        read_greeting(&mut recv).await?;
        Ok((send, recv))
    };
    let begun = begin.await.map_err(|why| prefer_close_reason(&conn.quinn, why));
    begun.inspect_err(|why| conn.unlink(&why.to_string()))
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::hex;

    use super::*;

    #[test]
    fn head_wire_format_is_stable() {
        assert_eq!(hex(&greeting(Generation(7))), "01010000000000000007");
        assert_eq!(hex(&request(b"ab")), "02000000026162");
        assert_eq!(hex(&overtaken(Generation(7), Duration::from_millis(9))), "0300000000000000070000000000000009");
    }
}
