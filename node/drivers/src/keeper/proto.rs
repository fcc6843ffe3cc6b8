//! The protocol between an agent and a keeper, version 1. Golden tests pin its bytes.
//!
//! A frame is `version (1 byte), length of the rest (4 bytes, big endian), kind (1 byte), body`. Integers are big
//! endian.
//!
//! A running keeper is never replaced, so agents and keepers of different releases talk to each other. A reader
//! therefore skips unknown kinds and extra bytes after a known body. Only a different version byte ends the connection.
//!
//! The interface is synchronous and owns no socket, because the agent has a runtime and the keeper has none. Both feed
//! a [`Decoder`].

use std::marker::PhantomData;

use dunlin_core::contract::Exit;
use dunlin_gossip::model::GroupId;

/// The version that this release speaks.
pub(crate) const VERSION: u8 = 1;
/// The maximum length of a frame. A longer one is a protocol error.
pub(crate) const MAX_FRAME: usize = 64 * 1024;

const HEAD: usize = 5;

/// A message from an agent to a keeper.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Request {
    /// Report the status.
    Status,
    /// Send this signal to the workload, and SIGKILL after the grace period.
    Stop {
        /// The signal's number.
        signal: i32,
        /// Milliseconds until SIGKILL.
        grace_ms: u64,
    },
    /// Send SIGKILL immediately.
    Kill,
    /// Extend the lease to this time.
    Extend {
        /// Nanoseconds of `CLOCK_BOOTTIME`.
        until: u64,
        /// To a guard: the group inside which it may fence the container. None if it has to freeze the container.
        group: Option<GroupId>,
    },
    /// To a guard: exit, and let the container run on.
    Dismiss,
    /// To a guard: let the paused container continue, with a lease until this time.
    Resume {
        /// Nanoseconds of `CLOCK_BOOTTIME`.
        until: u64,
    },
}

/// A message from a keeper to an agent. Once the workload runs, each new connection first gets a `Status`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Reply {
    /// The workload is running.
    Status(Status),
    /// All of the workload's processes have exited and the exit record is on disk. The keeper's last message.
    Exited(Exit),
    /// The workload could not be started. The keeper's last message.
    Failed(String),
}

/// The state of a running workload.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Status {
    /// True once a stop was requested or the main process has exited.
    pub(crate) stopping: bool,
    /// The id of the main process.
    pub(crate) pid: u32,
    /// The start time of the main process, in kernel ticks since boot.
    pub(crate) start: u64,
    /// When the lease expires, in nanoseconds of `CLOCK_BOOTTIME`. None if the workload has no lease, or the keeper's
    /// release does not support leases.
    pub(crate) lease: Option<u64>,
    /// True if a guard has fenced or frozen its container, because the lease has expired.
    pub(crate) is_paused: bool,
}

/// The peer sent invalid data. Close the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub(crate) enum ProtoError {
    /// The peer speaks another protocol version.
    #[error("the other side speaks version {0} of the keeper protocol, this is version {VERSION}")]
    Version(u8),
    /// A frame is longer than [`MAX_FRAME`].
    #[error("a frame of {0} bytes is longer than the {MAX_FRAME} allowed")]
    TooLong(usize),
    /// A body is shorter than its kind requires.
    #[error("the frame of kind {0} is cut short")]
    Short(u8),
}

/// A message that can be encoded as a frame and decoded from one.
pub(crate) trait Message: Sized {
    /// Appends this message's frame to `out`.
    fn encode(&self, out: &mut Vec<u8>);
    /// Decodes the body of a frame. Returns none for an unknown kind.
    fn decode(kind: u8, body: &[u8]) -> Result<Option<Self>, ProtoError>;

    /// Encodes this message as a frame.
    fn to_frame(&self) -> Vec<u8> {
        let mut out = Vec::new();
        self.encode(&mut out);
        out
    }
}

fn frame(out: &mut Vec<u8>, kind: u8, body: &[u8]) {
    let length = u32::try_from(body.len() + 1).unwrap_or(u32::MAX);
    out.push(VERSION);
    out.extend_from_slice(&length.to_be_bytes());
    out.push(kind);
    out.extend_from_slice(body);
}

/// Reads integers from the front of a body.
struct Reader<'a> {
    kind: u8,
    rest: &'a [u8],
}

impl Reader<'_> {
    fn take<const N: usize>(&mut self) -> Result<[u8; N], ProtoError> {
        let (head, rest) = self.rest.split_first_chunk::<N>().ok_or(ProtoError::Short(self.kind))?;
        self.rest = rest;
        Ok(*head)
    }
}

impl Message for Request {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Status => frame(out, 1, &[]),
            Self::Stop { signal, grace_ms } => {
                let mut body = signal.to_be_bytes().to_vec();
                body.extend_from_slice(&grace_ms.to_be_bytes());
                frame(out, 2, &body);
            }
            Self::Kill => frame(out, 3, &[]),
            Self::Extend { until, group } => {
                let mut body = until.to_be_bytes().to_vec();
                body.extend(group.iter().flat_map(|group| group.0.to_be_bytes()));
                frame(out, 4, &body);
            }
            Self::Dismiss => frame(out, 5, &[]),
            Self::Resume { until } => frame(out, 6, &until.to_be_bytes()),
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Option<Self>, ProtoError> {
        let mut reader = Reader { kind, rest: body };
        Ok(Some(match kind {
            1 => Self::Status,
            2 => {
                Self::Stop { signal: i32::from_be_bytes(reader.take()?), grace_ms: u64::from_be_bytes(reader.take()?) }
            }
            3 => Self::Kill,
            4 => Self::Extend {
                until: u64::from_be_bytes(reader.take()?),
                group: reader.take().ok().map(u64::from_be_bytes).map(GroupId),
            },
            5 => Self::Dismiss,
            6 => Self::Resume { until: u64::from_be_bytes(reader.take()?) },
            _ => return Ok(None),
        }))
    }
}

impl Message for Reply {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Self::Status(status) => {
                let mut body = vec![u8::from(status.stopping)];
                body.extend_from_slice(&status.pid.to_be_bytes());
                body.extend_from_slice(&status.start.to_be_bytes());
                // The lease and the pause come last, so that older readers skip them.
                body.extend(status.lease.into_iter().flat_map(u64::to_be_bytes));
                body.extend(status.is_paused.then_some(1));
                frame(out, 1, &body);
            }
            Self::Exited(exit) => {
                let (how, value) = match exit {
                    Exit::Code(code) => (0, *code),
                    Exit::Signal(signal) => (1, *signal),
                    Exit::OutOfMemory => (1, libc::SIGKILL),
                    Exit::Lost => (2, 0),
                };
                let mut body = vec![how];
                body.extend_from_slice(&value.to_be_bytes());
                frame(out, 2, &body);
            }
            Self::Failed(text) => {
                let end = text.floor_char_boundary(MAX_FRAME / 2);
                frame(out, 3, text.get(..end).unwrap_or_default().as_bytes());
            }
        }
    }

    fn decode(kind: u8, body: &[u8]) -> Result<Option<Self>, ProtoError> {
        let mut reader = Reader { kind, rest: body };
        Ok(Some(match kind {
            1 => Self::Status(Status {
                stopping: reader.take::<1>()? != [0],
                pid: u32::from_be_bytes(reader.take()?),
                start: u64::from_be_bytes(reader.take()?),
                lease: reader.take().ok().map(u64::from_be_bytes),
                is_paused: reader.take() == Ok([1]),
            }),
            2 => {
                let how = reader.take::<1>()?;
                let value = i32::from_be_bytes(reader.take()?);
                Self::Exited(match how {
                    [0] => Exit::Code(value),
                    [1] => Exit::Signal(value),
                    [_] => Exit::Lost,
                })
            }
            3 => Self::Failed(String::from_utf8_lossy(body).into_owned()),
            _ => return Ok(None),
        }))
    }
}

/// Splits a byte stream into messages.
#[derive(Debug)]
pub(crate) struct Decoder<T> {
    buffer: Vec<u8>,
    message: PhantomData<T>,
}

impl<T> Default for Decoder<T> {
    fn default() -> Self {
        Self { buffer: Vec::new(), message: PhantomData }
    }
}

impl<T: Message> Decoder<T> {
    /// Appends received bytes.
    pub(crate) fn push(&mut self, bytes: &[u8]) {
        self.buffer.extend_from_slice(bytes);
    }

    /// Returns the next complete message, or none if more bytes are needed.
    pub(crate) fn next(&mut self) -> Result<Option<T>, ProtoError> {
        loop {
            let Some((head, rest)) = self.buffer.split_first_chunk::<HEAD>() else { return Ok(None) };
            let [version, length @ ..] = *head;
            if version != VERSION {
                return Err(ProtoError::Version(version));
            }
            let length = usize::try_from(u32::from_be_bytes(length)).unwrap_or(usize::MAX);
            if length > MAX_FRAME {
                return Err(ProtoError::TooLong(length));
            }
            let Some(content) = rest.get(..length) else { return Ok(None) };
            let message = match content.split_first() {
                Some((kind, body)) => T::decode(*kind, body)?,
                None => None,
            };
            self.buffer.drain(..HEAD + length);
            if let Some(message) = message {
                return Ok(Some(message));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn decode_one<T: Message>(bytes: &[u8]) -> Result<Option<T>, ProtoError> {
        let mut decoder = Decoder::default();
        decoder.push(bytes);
        decoder.next()
    }

    #[test]
    fn requests_match_golden_bytes() {
        let golden: [(Request, &[u8]); 7] = [
            (Request::Status, &[1, 0, 0, 0, 1, 1]),
            (
                Request::Stop { signal: 15, grace_ms: 10_000 },
                &[1, 0, 0, 0, 13, 2, 0, 0, 0, 15, 0, 0, 0, 0, 0, 0, 0x27, 0x10],
            ),
            (Request::Kill, &[1, 0, 0, 0, 1, 3]),
            (
                Request::Extend { until: 0x0102_0304_0506_0708, group: None },
                &[1, 0, 0, 0, 9, 4, 1, 2, 3, 4, 5, 6, 7, 8],
            ),
            (
                Request::Extend { until: 9, group: Some(GroupId(7)) },
                &[1, 0, 0, 0, 17, 4, 0, 0, 0, 0, 0, 0, 0, 9, 0, 0, 0, 0, 0, 0, 0, 7],
            ),
            (Request::Dismiss, &[1, 0, 0, 0, 1, 5]),
            (Request::Resume { until: 9 }, &[1, 0, 0, 0, 9, 6, 0, 0, 0, 0, 0, 0, 0, 9]),
        ];
        for (message, bytes) in golden {
            assert_eq!(message.to_frame(), bytes);
            assert_eq!(decode_one::<Request>(bytes), Ok(Some(message)));
        }
    }

    #[test]
    fn replies_match_golden_bytes() {
        let golden: [(Reply, &[u8]); 6] = [
            (
                Reply::Status(Status { stopping: false, pid: 258, start: 7, lease: None, is_paused: false }),
                &[1, 0, 0, 0, 14, 1, 0, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 0, 7],
            ),
            (
                Reply::Status(Status { stopping: true, pid: 258, start: 7, lease: Some(9), is_paused: false }),
                &[1, 0, 0, 0, 22, 1, 1, 0, 0, 1, 2, 0, 0, 0, 0, 0, 0, 0, 7, 0, 0, 0, 0, 0, 0, 0, 9],
            ),
            (Reply::Exited(Exit::Code(3)), &[1, 0, 0, 0, 6, 2, 0, 0, 0, 0, 3]),
            (Reply::Exited(Exit::Signal(9)), &[1, 0, 0, 0, 6, 2, 1, 0, 0, 0, 9]),
            (Reply::Exited(Exit::Lost), &[1, 0, 0, 0, 6, 2, 2, 0, 0, 0, 0]),
            (Reply::Failed("no".into()), &[1, 0, 0, 0, 3, 3, b'n', b'o']),
        ];
        for (message, bytes) in golden {
            assert_eq!(message.to_frame(), bytes);
            assert_eq!(decode_one::<Reply>(bytes), Ok(Some(message)));
        }
    }

    #[test]
    fn decoder_skips_unknown_kinds_and_extra_bytes() {
        let mut bytes = vec![1, 0, 0, 0, 2, 99, 0];
        bytes.extend_from_slice(&[1, 0, 0, 0, 8, 2, 0, 0, 0, 0, 3, 0xff, 0xff]);
        assert_eq!(decode_one::<Reply>(&bytes), Ok(Some(Reply::Exited(Exit::Code(3)))));
    }

    #[test]
    fn message_split_across_reads_is_decoded() {
        let bytes = Request::Stop { signal: 2, grace_ms: 1 }.to_frame();
        let mut decoder = Decoder::default();
        for byte in &bytes[..bytes.len() - 1] {
            decoder.push(&[*byte]);
            assert_eq!(decoder.next(), Ok(None));
        }
        decoder.push(&bytes[bytes.len() - 1..]);
        assert_eq!(decoder.next(), Ok(Some(Request::Stop { signal: 2, grace_ms: 1 })));
    }

    #[test]
    fn invalid_frames_are_rejected_without_panic() {
        assert_eq!(decode_one::<Request>(&[2, 0, 0, 0, 1, 1]), Err(ProtoError::Version(2)));
        assert_eq!(decode_one::<Request>(&[1, 0xff, 0, 0, 0, 1]), Err(ProtoError::TooLong(0xff00_0000)));
        assert_eq!(decode_one::<Request>(&[1, 0, 0, 0, 2, 2, 0]), Err(ProtoError::Short(2)));
        assert_eq!(decode_one::<Request>(&[1, 0, 0, 0, 0]), Ok(None));
    }
}
