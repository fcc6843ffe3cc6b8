//! The bytes between a command and `dunlin relay`: one line of greeting from the relay, then frames in both directions.
//!
//! A frame is its kind (1 byte), its stream (4), the length of its payload (4) and the payload. Numbers are big-endian.

use std::io;

use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The first word of the greeting. It tells the greeting from the output of the remote user's shell profile.
pub(super) const GREETING_WORD: &str = "dunlin-relay";
/// The second word of the greeting. It changes with the frames or the windows.
pub(super) const VERSION: &str = "1";
/// The longest payload, which is also the longest packet of an OpenSSH channel.
pub(super) const MAX_PAYLOAD: usize = 32 << 10;

/// The number of a stream. The command chooses it.
pub(super) type StreamId = u32;

/// The rest of the greeting, as JSON. Error messages need these facts.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Greeting {
    /// The user who runs the relay.
    pub(super) user: String,
    /// The path of the agent's socket.
    pub(super) socket: String,
}

/// Why the relay cannot connect to the agent.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub(super) struct Refusal {
    pub(super) is_denied: bool,
    pub(super) error: String,
}

/// One message. `Debug` is for tests only, because data includes secrets.
#[cfg_attr(test, derive(PartialEq, Eq, Debug))]
pub(super) enum Frame {
    /// The command asks for a connection to the agent.
    Open(StreamId),
    /// The relay has connected.
    Opened(StreamId),
    /// The relay cannot connect.
    Refused(StreamId, Refusal),
    Data(StreamId, Vec<u8>),
    /// The receiver has passed on this many bytes, so the sender may send as many more.
    Credit(StreamId, u32),
    /// The sender's socket has ended. No data follows, and none is accepted.
    Close(StreamId),
    /// The relay is alive.
    Heartbeat,
}

impl Frame {
    pub(super) fn encode(self) -> io::Result<Vec<u8>> {
        let (kind, stream, payload) = match self {
            Self::Open(stream) => (1, stream, Vec::new()),
            Self::Opened(stream) => (2, stream, Vec::new()),
            Self::Refused(stream, refusal) => (3, stream, serde_json::to_vec(&refusal)?),
            Self::Data(stream, bytes) => (4, stream, bytes),
            Self::Credit(stream, bytes) => (5, stream, bytes.to_be_bytes().to_vec()),
            Self::Close(stream) => (6, stream, Vec::new()),
            Self::Heartbeat => (7, 0, Vec::new()),
        };
        let length = u32::try_from(payload.len()).map_err(io::Error::other)?;
        Ok([&[kind][..], &stream.to_be_bytes(), &length.to_be_bytes(), &payload].concat())
    }

    pub(super) async fn read(input: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let kind = input.read_u8().await?;
        let stream = input.read_u32().await?;
        let length = input.read_u32().await? as usize;
        if length > MAX_PAYLOAD {
            return Err(violation("a frame is too long"));
        }
        let mut payload = vec![0; length];
        input.read_exact(&mut payload).await?;
        Ok(match kind {
            1 => Self::Open(stream),
            2 => Self::Opened(stream),
            3 => Self::Refused(stream, serde_json::from_slice(&payload)?),
            4 => Self::Data(stream, payload),
            5 => Self::Credit(stream, payload.as_slice().read_u32().await?),
            6 => Self::Close(stream),
            7 => Self::Heartbeat,
            _ => return Err(violation("a frame is of an unknown kind")),
        })
    }
}

/// The error for a peer that breaks the protocol. It ends the session.
pub(super) fn violation(what: &'static str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, what)
}
