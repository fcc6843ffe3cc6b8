//! The format in which a log travels with its times: between agents, and in `GET /v1/timed-logs`.
//!
//! A frame has one byte for its kind, eight for its time, four for the length of its payload, and the payload. Numbers
//! are big endian. The time is in nanoseconds since 1970, and 0 if it is unknown. Readers skip unknown kinds.

use alloc::vec::Vec;
use core::fmt;

/// The size of a frame without its payload.
const HEADER: usize = 13;
/// The largest payload. Longer output takes several frames.
const MAX_PAYLOAD: usize = 1 << 20;

/// The meaning of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum FrameKind {
    /// The payload is output, which need not be a whole line.
    Output = 0,
    /// The workload was started again.
    Restart = 1,
    /// All output that existed at the time of the request has been sent. Only a followed log has this frame.
    CaughtUp = 2,
}

/// One part of a log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    /// The meaning of the frame.
    pub kind: FrameKind,
    /// Nanoseconds since 1970, by the clock of the workload's node. Releases up to 0.2.0 recorded no time.
    pub time_ns: Option<u64>,
    /// The output; empty for the other kinds.
    pub payload: &'a [u8],
}

impl<'a> Frame<'a> {
    /// The end of the existing output.
    pub const CAUGHT_UP: Self = Self { kind: FrameKind::CaughtUp, time_ns: None, payload: &[] };

    /// A piece of output.
    #[must_use]
    pub const fn output(time_ns: Option<u64>, payload: &'a [u8]) -> Self {
        Self { kind: FrameKind::Output, time_ns, payload }
    }

    /// The mark of a restart.
    #[must_use]
    pub const fn restart(time_ns: Option<u64>) -> Self {
        Self { kind: FrameKind::Restart, time_ns, payload: &[] }
    }

    /// Appends the frame's bytes.
    pub fn write(&self, to: &mut Vec<u8>) {
        let mut rest = self.payload;
        loop {
            let (payload, after) = rest.split_at(rest.len().min(MAX_PAYLOAD));
            to.push(self.kind as u8);
            to.extend_from_slice(&self.time_ns.unwrap_or(0).to_be_bytes());
            to.extend_from_slice(&u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes());
            to.extend_from_slice(payload);
            rest = after;
            if rest.is_empty() {
                return;
            }
        }
    }
}

/// A frame announces a payload beyond the limit, so the bytes are no log.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct FrameTooLong;

impl fmt::Display for FrameTooLong {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a frame is longer than {MAX_PAYLOAD} bytes")
    }
}

/// Reads frames from bytes that arrive in pieces of any size.
#[derive(Debug, Default)]
pub struct FrameDecoder {
    buffer: Vec<u8>,
    /// The number of bytes at the start of `buffer` that are decoded.
    consumed: usize,
}

impl FrameDecoder {
    /// Adds the next piece.
    pub fn push(&mut self, piece: &[u8]) {
        self.buffer.drain(..core::mem::take(&mut self.consumed));
        self.buffer.extend_from_slice(piece);
    }

    /// Returns the next frame, if all of it has arrived.
    ///
    /// # Errors
    /// The bytes are not in this format.
    pub fn next_frame(&mut self) -> Result<Option<Frame<'_>>, FrameTooLong> {
        loop {
            let rest = self.buffer.get(self.consumed..).unwrap_or_default();
            let Some((&[kind, time @ .., a, b, c, d], rest)) = rest.split_first_chunk::<HEADER>() else {
                return Ok(None);
            };
            let length = usize::try_from(u32::from_be_bytes([a, b, c, d])).unwrap_or(usize::MAX);
            if length > MAX_PAYLOAD {
                return Err(FrameTooLong);
            }
            let Some(payload) = rest.get(..length) else { return Ok(None) };
            self.consumed += HEADER + length;
            let kind = match kind {
                0 => FrameKind::Output,
                1 => FrameKind::Restart,
                2 => FrameKind::CaughtUp,
                _ => continue,
            };
            let time_ns = Some(u64::from_be_bytes(time)).filter(|time| *time != 0);
            return Ok(Some(Frame { kind, time_ns, payload }));
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    fn encode(frames: &[Frame<'_>]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for frame in frames {
            frame.write(&mut bytes);
        }
        bytes
    }

    #[test]
    fn frames_keep_their_bytes() {
        let bytes = encode(&[Frame::output(Some(0x0102), b"a\n"), Frame::restart(Some(3)), Frame::CAUGHT_UP]);
        let expected = ["00000000000000010200000002610a", "01000000000000000300000000", "02000000000000000000000000"];
        assert_eq!(dunlin_gossip::id::hex(&bytes), expected.concat());
    }

    #[test]
    fn unknown_kind_is_skipped() {
        let mut bytes = encode(&[Frame::output(None, b"new"), Frame::CAUGHT_UP]);
        bytes[0] = 9;
        let mut decoder = FrameDecoder::default();
        decoder.push(&bytes);
        assert_eq!(decoder.next_frame(), Ok(Some(Frame::CAUGHT_UP)));
    }

    #[test]
    fn long_output_is_split_and_plain_text_is_refused() {
        let mut decoder = FrameDecoder::default();
        decoder.push(&encode(&[Frame::output(Some(1), &[b'x'; 2].repeat(MAX_PAYLOAD))]));
        decoder.push(b"this is no frame");
        let mut next_length = || decoder.next_frame().map(|frame| frame.map(|frame| frame.payload.len()));
        assert_eq!(next_length(), Ok(Some(MAX_PAYLOAD)));
        assert_eq!(next_length(), Ok(Some(MAX_PAYLOAD)));
        assert_eq!(next_length(), Err(FrameTooLong));
    }

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn frames_survive_any_split(
            outputs in vec((proptest::option::of(1_u64..), vec(any::<u8>(), 0..40)), 0..8),
            size in 1_usize..60,
        ) {
            let frames: Vec<Frame<'_>> = outputs.iter().map(|(time, text)| Frame::output(*time, text)).collect();
            let mut decoder = FrameDecoder::default();
            let mut found = Vec::new();
            for piece in encode(&frames).chunks(size) {
                decoder.push(piece);
                while let Some(frame) = decoder.next_frame().unwrap() {
                    found.push((frame.time_ns, frame.payload.to_vec()));
                }
            }
            prop_assert_eq!(found, outputs);
        }
    }
}
