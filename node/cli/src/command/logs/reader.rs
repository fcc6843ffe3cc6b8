//! Reads one log with its times, and resumes it after an interruption without repeating output.

use std::io::{self, Read as _};

use dunlin_api::log_frames::{Frame, FrameDecoder, FrameKind};
use dunlin_api::{Closer, ReadLogs, ReadTimedLogs, ResponseBody};
use dunlin_host::clock::wall_nanos;

use super::lines::LogTime;
use crate::client::Client;
use crate::failure::Failure;

/// The number of bytes per read.
const CHUNK_SIZE: usize = 64 * 1024;

/// The end of what was read.
#[derive(Clone, Copy, Debug)]
struct Position {
    /// The time of the last frame.
    time_ns: Option<u64>,
    /// How many bytes of output with that time were read. None if there may be earlier ones, before the tail.
    bytes: Option<u64>,
}

/// One log, across any number of requests.
pub(super) struct LogReader {
    request: ReadTimedLogs,
    position: Option<Position>,
    order: u64,
    is_caught_up: bool,
}

/// The response to one request.
pub(super) struct LogStream {
    body: ResponseBody,
    decoder: FrameDecoder,
    buffer: Vec<u8>,
    /// The output at the start of the response that was read before.
    repeated: Option<Position>,
}

impl LogStream {
    /// Returns a handle with which another thread can end the stream.
    pub(super) fn closer(&self) -> Result<Closer, Failure> {
        self.body.closer().map_err(interrupted)
    }
}

impl LogReader {
    pub(super) const fn new(request: ReadTimedLogs) -> Self {
        Self { request, position: None, order: 0, is_caught_up: false }
    }

    /// Reads from the start again, because the replica has another allocation.
    pub(super) const fn rewind(&mut self) {
        self.request.tail = None;
        self.position = None;
    }

    /// The place of the last frame among those of all logs.
    pub(super) const fn order(&self) -> u64 {
        self.order
    }

    /// True once a follower has read all output that existed at its start.
    pub(super) const fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    pub(super) const fn has_read(&self) -> bool {
        self.position.is_some()
    }

    /// True if the request selects by time.
    pub(super) const fn has_range(&self) -> bool {
        self.request.since_ns.is_some() || self.request.until_ns.is_some()
    }

    /// True if the end of the requested range has passed.
    pub(super) fn is_past_range(&self) -> bool {
        self.request.until_ns.is_some_and(|until| until < wall_nanos())
    }

    /// Requests the part of the log that is not read yet.
    pub(super) fn open(&mut self, client: &Client) -> Result<LogStream, Failure> {
        let mut request = self.request.clone();
        let mut repeated = self.position;
        if let Some(Position { time_ns, bytes }) = &mut repeated {
            request.tail = None;
            match (*time_ns, bytes) {
                (Some(time), Some(_)) => request.since_ns = Some(time),
                (Some(time), None) => request.since_ns = Some(time.saturating_add(1)),
                // The start of a long output is discarded. If less is kept than was read, skip all that is kept.
                (None, Some(bytes)) => *bytes = measure(client, &request)?.min(*bytes),
                // The offset is unknown, so output written during the interruption is skipped.
                (None, None) => request.tail = Some(0),
            }
        }
        let body = client.stream(request)?;
        Ok(LogStream { body, decoder: FrameDecoder::default(), buffer: vec![0; CHUNK_SIZE], repeated })
    }

    /// Waits for the next part of a response, and passes its frames to `visit`. Returns false at the end.
    pub(super) fn read(
        &mut self,
        stream: &mut LogStream,
        mut visit: impl FnMut(LogTime, Frame<'_>),
    ) -> Result<bool, Failure> {
        let received = match stream.body.read(&mut stream.buffer) {
            Ok(0) => return Ok(false),
            Ok(count) => &stream.buffer[..count],
            Err(error) if error.kind() == io::ErrorKind::Interrupted => return Ok(true),
            Err(error) => return Err(interrupted(error)),
        };
        stream.decoder.push(received);
        while let Some(frame) = stream.decoder.next_frame().map_err(interrupted)? {
            self.accept(frame, &mut stream.repeated, &mut visit);
        }
        Ok(true)
    }

    fn accept(
        &mut self,
        mut frame: Frame<'_>,
        repeated: &mut Option<Position>,
        visit: &mut impl FnMut(LogTime, Frame<'_>),
    ) {
        match frame.kind {
            FrameKind::CaughtUp => {
                self.is_caught_up = true;
                return;
            }
            FrameKind::Restart if frame.time_ns.is_none() => {}
            FrameKind::Restart => self.position = Some(Position { time_ns: frame.time_ns, bytes: None }),
            FrameKind::Output => {
                if let Some(Position { time_ns, bytes: Some(left) }) = repeated
                    && *time_ns == frame.time_ns
                {
                    let count = frame.payload.len().min(usize::try_from(*left).unwrap_or(usize::MAX));
                    *left -= count as u64;
                    frame.payload = &frame.payload[count..];
                }
                if frame.payload.is_empty() {
                    return;
                }
                self.advance(frame.time_ns, frame.payload.len() as u64);
            }
        }
        // Old output without a time comes first, and new output without a time is as old as its arrival.
        let time = frame.time_ns.unwrap_or_else(|| if self.is_caught_up { wall_nanos() } else { 0 });
        self.order = self.order.max(time);
        visit(LogTime { written_ns: frame.time_ns, order: self.order }, frame);
    }

    fn advance(&mut self, time_ns: Option<u64>, count: u64) {
        let before = match self.position {
            Some(position) if position.time_ns == time_ns => position.bytes,
            // Output without a time can only be counted from the start of the log.
            Some(_) => time_ns.and(Some(0)),
            None => self.request.tail.is_none().then_some(0),
        };
        self.position = Some(Position { time_ns, bytes: before.map(|before| before + count) });
    }
}

/// The number of bytes that a log has now.
fn measure(client: &Client, request: &ReadTimedLogs) -> Result<u64, Failure> {
    let ReadTimedLogs { replica, allocation, tail, .. } = request.clone();
    let mut output = client.stream(ReadLogs { replica, allocation, follow: false, tail })?;
    io::copy(&mut output, &mut io::sink()).map_err(interrupted)
}

fn interrupted(error: impl std::fmt::Display) -> Failure {
    Failure::failed(format!("logs ended early: {error}"))
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::command::tests::agent;

    /// The response with these pieces of output. Times below 128 keep it text, and 0 is no time.
    pub(in crate::command::logs) fn frames(pieces: &[(u64, &str)]) -> String {
        let mut bytes = Vec::new();
        for (time, text) in pieces {
            Frame::output(Some(*time), text.as_bytes()).write(&mut bytes);
        }
        String::from_utf8(bytes).expect("small numbers")
    }

    fn read_once(reader: &mut LogReader, client: &Client) -> String {
        let mut stream = reader.open(client).expect("a response");
        let mut text = Vec::new();
        while reader.read(&mut stream, |_, frame| text.extend_from_slice(frame.payload)).expect("frames") {}
        String::from_utf8(text).expect("text")
    }

    /// Reads a log twice. Returns the new output of the second response, and the last request.
    fn resume(tail: Option<u64>, first: &[(u64, &str)], second: &[(u64, &str)]) -> (String, String) {
        let dir = tempfile::tempdir().expect("a folder");
        let kept: String = second.iter().map(|(_, text)| *text).collect();
        let mut responses = vec![frames(second), frames(first)];
        let answer = move |request: &str| if request.contains("timed") { responses.pop() } else { Some(kept.clone()) };
        let requests = agent(dir.path(), answer);
        let client = crate::client::local(dir.path());
        let mut reader = LogReader::new(ReadTimedLogs { tail, ..ReadTimedLogs::default() });
        read_once(&mut reader, &client);
        (read_once(&mut reader, &client), requests.try_iter().last().expect("a request"))
    }

    #[test]
    fn log_resumes_within_output_of_one_time() {
        let (output, request) = resume(Some(9), &[(4, "a\n"), (5, "b\n")], &[(5, "b\nc\n"), (6, "d\n")]);
        assert_eq!(output, "c\nd\n");
        assert!(request.contains("timed-logs?since_ns=5 "), "{request}");
    }

    #[test]
    fn log_resumes_after_a_time_whose_start_the_tail_has_cut() {
        let (output, request) = resume(Some(1), &[(5, "b\n")], &[(6, "c\n")]);
        assert_eq!(output, "c\n");
        assert!(request.contains("timed-logs?since_ns=6 "), "{request}");
    }

    #[test]
    fn log_without_times_resumes_at_its_offset_or_its_end() {
        assert_eq!(resume(None, &[(0, "a\n")], &[(0, "a\nb\n")]).0, "b\n");
        assert!(resume(Some(1), &[(0, "a\n")], &[]).1.contains("tail=0"));
    }
}
