//! The protocol between `dunlin exec` and a command in a replica. The API socket and the relay between agents both use
//! it.
//!
//! The client starts with one line of JSON, [`ExecBody`]. After that, both sides send frames: one byte for the kind,
//! four bytes for the payload length (big endian), then the payload. The last frame is [`Frame::Ended`]. If the client
//! disconnects before that, the command is stopped.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};

pub use dunlin_core::contract::{ContainerImage, Operation, PathKind, PathStatus, ProcessList};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// Maximum size of a frame's payload. No sender comes close to it.
const MAX_FRAME: usize = 256 * 1024;
/// Size of a frame's header: kind and length.
const HEAD: usize = 5;

/// The first line of `POST /v1/exec`: a command to run inside a replica.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize, JsonSchema)]
pub struct ExecBody {
    /// The id of a running allocation, as listed by `GET /v1/allocations`.
    pub allocation: String,
    /// Program and arguments.
    pub command: Vec<String>,
    /// Environment variables to add to those of the replica.
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    /// The user to run as, `USER[:GROUP]`. Defaults to the replica's user.
    #[serde(default)]
    pub user: Option<String>,
    /// The working directory. Defaults to the replica's working directory.
    #[serde(default)]
    pub working_dir: Option<String>,
    /// The size of the command's terminal. Without it, the command gets no terminal.
    #[serde(default)]
    pub terminal: Option<Size>,
    /// An operation on the allocation's container. `command` is empty then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub operation: Option<Operation>,
}

// Arguments and environments hold secrets.
impl fmt::Debug for ExecBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let allocation = &self.allocation;
        let program = self.command.first();
        f.debug_struct("ExecBody").field("allocation", allocation).field("program", &program).finish_non_exhaustive()
    }
}

/// The size of a terminal, in characters.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Size {
    /// The width.
    pub columns: u16,
    /// The height.
    pub rows: u16,
}

/// One message from either side.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Frame {
    /// A heartbeat. Sending it detects a peer that has disconnected.
    Alive,
    /// From the client: the command's standard input. An empty frame means end of input.
    Input(Vec<u8>),
    /// From the client: the new size of its terminal.
    Size(Size),
    /// The command's standard output.
    Output(Vec<u8>),
    /// The command's standard error, if it has no terminal.
    Errors(Vec<u8>),
    /// The command has exited.
    Ended {
        /// The exit code, or 128 plus the signal number if a signal killed the command.
        code: u8,
        /// An explanation beyond the exit code; may be empty.
        why: String,
    },
}

impl Frame {
    /// Encodes the frame for sending.
    #[must_use]
    pub fn into_bytes(self) -> Vec<u8> {
        let (kind, rest) = match self {
            Self::Alive => (0, Vec::new()),
            Self::Input(bytes) => (1, bytes),
            Self::Size(Size { columns, rows }) => (2, [columns.to_be_bytes(), rows.to_be_bytes()].concat()),
            Self::Output(bytes) => (3, bytes),
            Self::Errors(bytes) => (4, bytes),
            Self::Ended { code, why } => (5, [&[code][..], why.as_bytes()].concat()),
        };
        let length = u32::try_from(rest.len()).unwrap_or(u32::MAX);
        [&[kind][..], &length.to_be_bytes()[..], rest.as_slice()].concat()
    }

    fn of(kind: u8, rest: Vec<u8>) -> Self {
        match (kind, rest.as_slice()) {
            (1, _) => Self::Input(rest),
            (2, &[a, b, c, d]) => {
                Self::Size(Size { columns: u16::from_be_bytes([a, b]), rows: u16::from_be_bytes([c, d]) })
            }
            (3, _) => Self::Output(rest),
            (4, _) => Self::Errors(rest),
            (5, &[code, ref why @ ..]) => Self::Ended { code, why: String::from_utf8_lossy(why).into_owned() },
            // Ignore frames that a later version adds.
            _ => Self::Alive,
        }
    }

    /// Reads the next frame.
    ///
    /// # Errors
    /// The other side has disconnected, or sent an invalid frame.
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut head = [0; HEAD];
        from.read_exact(&mut head)?;
        let (kind, mut rest) = parse_header(head)?;
        from.read_exact(&mut rest)?;
        Ok(Self::of(kind, rest))
    }

    /// Reads the next frame asynchronously. Not cancellation safe.
    ///
    /// # Errors
    /// The other side has disconnected, or sent an invalid frame.
    pub async fn receive(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut head = [0; HEAD];
        from.read_exact(&mut head).await?;
        let (kind, mut rest) = parse_header(head)?;
        from.read_exact(&mut rest).await?;
        Ok(Self::of(kind, rest))
    }
}

/// Returns a frame's kind and a buffer for its payload.
fn parse_header([kind, length @ ..]: [u8; HEAD]) -> io::Result<(u8, Vec<u8>)> {
    match usize::try_from(u32::from_be_bytes(length)) {
        Ok(length @ 0..=MAX_FRAME) => Ok((kind, vec![0; length])),
        Ok(_) | Err(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "the frame is too long")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn golden_bytes_of_frames() {
        let size = Size { columns: 80, rows: 24 };
        let frames = [
            (Frame::Alive, &b"\0\0\0\0\0"[..]),
            (Frame::Input(b"ls".to_vec()), b"\x01\0\0\0\x02ls"),
            (Frame::Size(size), b"\x02\0\0\0\x04\0\x50\0\x18"),
            (Frame::Output(b"a".to_vec()), b"\x03\0\0\0\x01a"),
            (Frame::Errors(Vec::new()), b"\x04\0\0\0\0"),
            (Frame::Ended { code: 137, why: "it".to_owned() }, b"\x05\0\0\0\x03\x89it"),
        ];
        for (frame, golden) in frames {
            assert_eq!(frame.clone().into_bytes(), golden, "{frame:?}");
            assert_eq!(Frame::read(&mut &*golden).unwrap(), frame);
        }
    }

    #[tokio::test]
    async fn unknown_frames_are_ignored_and_oversized_or_truncated_ones_refused() {
        for unknown in [&b"\x09\0\0\0\x01x"[..], b"\x02\0\0\0\x01x", b"\x05\0\0\0\0"] {
            assert_eq!(Frame::receive(&mut &*unknown).await.unwrap(), Frame::Alive, "{unknown:?}");
        }
        for bad in [&b"\x03\xff\xff\xff\xff"[..], b"\x03\0\0\0\x02a", b"\x03"] {
            assert!(Frame::receive(&mut &*bad).await.is_err(), "{bad:?}");
        }
    }

    #[test]
    fn debug_output_hides_arguments_and_environment() {
        let text = r#"{"allocation":"0f","command":["psql","--password=one"],"environment":{"KEY":"two"}}"#;
        let body: ExecBody = serde_json::from_str(text).unwrap();
        let shown = format!("{body:?}");
        assert!(shown.contains("psql") && !shown.contains("one") && !shown.contains("two"), "{shown}");
    }
}
