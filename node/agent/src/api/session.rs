//! What `dunlin exec` and a command inside a replica say to each other, on an agent's socket and between agents alike.
//!
//! A client's part begins with a line of JSON, [`ExecBody`]. All else, both ways, is frames: a byte for the kind, four
//! for the length of the rest, the highest first, and the rest. The last one is [`Frame::Ended`]. A client that closes
//! before it ends the command.

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// What follows a frame's kind and length; nobody puts so much into one.
const MAX_FRAME: usize = 256 * 1024;
/// Kind and length.
const HEAD: usize = 5;

/// `POST /v1/exec`, the first line: a command inside a replica.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct ExecBody {
    /// The id of an allocation that runs, as `GET /v1/allocations` tells it.
    pub allocation: String,
    /// Program and arguments.
    pub command: Vec<String>,
    /// Variables beside those that the replica has.
    #[serde(default)]
    pub environment: BTreeMap<String, String>,
    /// As whom it runs, as `USER[:GROUP]`; none: as the replica does.
    #[serde(default)]
    pub user: Option<String>,
    /// Where it runs; none: where the replica does.
    #[serde(default)]
    pub working_dir: Option<String>,
    /// How large the terminal is that it gets; none: it gets none.
    #[serde(default)]
    pub terminal: Option<Size>,
}

// Arguments and environments hold secrets.
impl fmt::Debug for ExecBody {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (allocation, program) = (&self.allocation, self.command.first());
        f.debug_struct("ExecBody").field("allocation", allocation).field("program", &program).finish_non_exhaustive()
    }
}

/// The size of a terminal, in characters.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Size {
    /// How wide.
    pub columns: u16,
    /// How high.
    pub rows: u16,
}

/// One word of either side.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Frame {
    /// Nothing. Whoever has gone is found out by that.
    Alive,
    /// From the client: what the command reads. An empty one: there is no more.
    Input(Vec<u8>),
    /// From the client: its terminal has this size now.
    Size(Size),
    /// What the command says.
    Output(Vec<u8>),
    /// What it says on standard error, if it has no terminal.
    Errors(Vec<u8>),
    /// The end.
    Ended {
        /// The exit code; 128 and the signal's number where a signal ended it.
        code: u8,
        /// What its exit code does not say, in words; empty if that is nothing.
        why: String,
    },
}

impl Frame {
    /// As it is sent.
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
            // What a later version adds means nothing to this one.
            _ => Self::Alive,
        }
    }

    /// Reads the next one.
    ///
    /// # Errors
    /// The other side is gone, or says something else.
    pub fn read(from: &mut impl Read) -> io::Result<Self> {
        let mut head = [0; HEAD];
        from.read_exact(&mut head)?;
        let (kind, mut rest) = room(head)?;
        from.read_exact(&mut rest)?;
        Ok(Self::of(kind, rest))
    }

    /// The same where others go on meanwhile. Not to be dropped half-way.
    pub(crate) async fn receive(from: &mut (impl AsyncRead + Unpin)) -> io::Result<Self> {
        let mut head = [0; HEAD];
        from.read_exact(&mut head).await?;
        let (kind, mut rest) = room(head)?;
        from.read_exact(&mut rest).await?;
        Ok(Self::of(kind, rest))
    }
}

/// A frame's kind, and room for its rest.
fn room([kind, length @ ..]: [u8; HEAD]) -> io::Result<(u8, Vec<u8>)> {
    match usize::try_from(u32::from_be_bytes(length)) {
        Ok(length @ 0..=MAX_FRAME) => Ok((kind, vec![0; length])),
        Ok(_) | Err(_) => Err(io::Error::new(io::ErrorKind::InvalidData, "a frame that is too long")),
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
    async fn what_is_unknown_means_nothing_and_what_is_endless_is_refused() {
        for unknown in [&b"\x09\0\0\0\x01x"[..], b"\x02\0\0\0\x01x", b"\x05\0\0\0\0"] {
            assert_eq!(Frame::receive(&mut &*unknown).await.unwrap(), Frame::Alive, "{unknown:?}");
        }
        for bad in [&b"\x03\xff\xff\xff\xff"[..], b"\x03\0\0\0\x02a", b"\x03"] {
            assert!(Frame::receive(&mut &*bad).await.is_err(), "{bad:?}");
        }
    }

    #[test]
    fn arguments_and_variables_are_not_shown() {
        let text = r#"{"allocation":"0f","command":["psql","--password=one"],"environment":{"KEY":"two"}}"#;
        let body: ExecBody = serde_json::from_str(text).unwrap();
        let shown = format!("{body:?}");
        assert!(shown.contains("psql") && !shown.contains("one") && !shown.contains("two"), "{shown}");
    }
}
