//! The stream of one request: its status byte, and JSON on it.

use std::io;
use std::net::IpAddr;
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use dunlin_transport::{RecvHalf, SendHalf};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader};
use tokio::time::timeout;

use crate::error::PeerError;

const ACCEPTED: u8 = 0;
const REFUSED: u8 = 1;
/// Maximum length of a refusal's reason.
const MAX_REASON: u64 = 4 * 1024;

/// The stream of an accepted request. Dropping it ends it, and written data still arrives.
#[derive(Debug)]
pub struct Stream {
    /// The bytes to the peer.
    pub send: SendHalf,
    /// The bytes from the peer.
    pub recv: BufReader<RecvHalf>,
}

impl Stream {
    /// Waits for `node` to accept the request that was sent on these halves.
    pub(crate) async fn await_acceptance(
        node: NodeId,
        send: SendHalf,
        mut recv: RecvHalf,
        within: Duration,
    ) -> Result<Self, PeerError> {
        let status = timeout(within, recv.read_u8()).await.unwrap_or_else(|elapsed| Err(elapsed.into()));
        if status.map_err(|source| PeerError::Silent { node, source })? == ACCEPTED {
            return Ok(Self { send, recv: BufReader::new(recv) });
        }
        let mut reason = String::new();
        let read = recv.take(MAX_REASON).read_to_string(&mut reason).await;
        Err(PeerError::Refused(read.map_or_else(|error| error.to_string(), |_| reason)))
    }

    /// Sends JSON that the end of the stream terminates.
    pub async fn write_json(&mut self, message: &(impl Serialize + Sync)) -> io::Result<()> {
        self.send.write_all(&serde_json::to_vec(message)?).await
    }

    /// Sends one line of JSON.
    pub async fn write_line(&mut self, message: &(impl Serialize + Sync)) -> io::Result<()> {
        let mut line = serde_json::to_vec(message)?;
        line.push(b'\n');
        self.send.write_all(&line).await
    }

    /// Reads JSON of at most `limit` bytes, up to the end of the stream.
    pub async fn read_json<T: DeserializeOwned>(&mut self, limit: u64) -> io::Result<T> {
        Ok(serde_json::from_slice(&self.read_to_end(limit).await?)?)
    }

    /// Reads one line of JSON of at most `limit` bytes.
    pub async fn read_line<T: DeserializeOwned>(&mut self, limit: u64) -> io::Result<T> {
        let mut line = Vec::new();
        (&mut self.recv).take(limit).read_until(b'\n', &mut line).await?;
        Ok(serde_json::from_slice(&line)?)
    }

    pub(crate) async fn read_to_end(&mut self, limit: u64) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        (&mut self.recv).take(limit).read_to_end(&mut bytes).await?;
        Ok(bytes)
    }
}

/// The stream of a request that its handler has yet to accept or refuse.
#[derive(Debug)]
pub struct Incoming {
    /// The node that asks.
    pub peer: NodeId,
    send: SendHalf,
    recv: RecvHalf,
}

impl Incoming {
    /// Wraps the stream of a [`NetEvent::Request`](dunlin_transport::NetEvent::Request).
    pub fn new(peer: NodeId, send: SendHalf, recv: RecvHalf) -> Self {
        Self { peer, send, recv }
    }

    /// The address from which the request came.
    #[must_use]
    pub fn source(&self) -> IpAddr {
        self.recv.source()
    }

    /// Accepts the request.
    pub async fn accept(mut self) -> io::Result<Stream> {
        self.send.write_u8(ACCEPTED).await?;
        Ok(Stream { send: self.send, recv: BufReader::new(self.recv) })
    }

    /// Refuses the request. The peer shows `reason` to its user.
    pub async fn refuse(mut self, reason: &str) -> io::Result<()> {
        self.send.write_u8(REFUSED).await?;
        self.send.write_all(reason.as_bytes()).await
    }
}
