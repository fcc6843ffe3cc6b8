//! Reads a container's log from the engine, with the time of each line.
//!
//! The client library hands over one line at a time, because the engine sends each line as an HTTP chunk. A request in
//! HTTP/1.0 gets no chunks, so one read returns all lines that have arrived.

use bytes::Bytes;
use dunlin_core::log_frames::Frame;
use http_body_util::{BodyExt as _, Limited};
use hyper::body::Incoming;
use hyper::{Request, StatusCode, Version};
use jiff::Timestamp;
use memchr::{memchr, memmem};
use serde_json::Value;

use super::Engine;
use crate::container::calls::call;
use crate::logs::LogQuery;

const SECOND_NANOS: u64 = 1_000_000_000;
/// The size of the header before each message of a container without a terminal.
const HEADER: usize = 8;
/// The highest number of a stream in that header: the engine's own errors.
const LAST_STREAM: u8 = 3;
/// The longest time in RFC 3339 with nanoseconds and an offset.
const MAX_TIME: usize = 35;
/// Docker splits lines at this length, and puts the same time before each part.
const ENGINE_LINE: usize = 16 * 1024;
/// The most bytes that are buffered for one message.
const MAX_MESSAGE: usize = 1 << 20;
/// The most bytes of an error document that are read.
const MAX_ERROR: usize = 64 * 1024;

/// The log of one container, as it arrives.
#[derive(Debug)]
pub(crate) enum ContainerLog {
    Open(Incoming, Decoder),
    /// The log driver cannot be read. The text explains that in place of the output.
    Unreadable(String),
    /// The container or the engine is gone.
    Gone,
}

impl Engine {
    /// Opens a container's log. It may start up to a second before `since_ns`, and `until_ns` does not end it.
    pub(crate) async fn open_log(&self, id: &str, query: LogQuery) -> ContainerLog {
        let Ok(docker) = self.client() else { return ContainerLog::Gone };
        let version = docker.client_version();
        let follow = query.follow;
        let tail = query.tail.map_or_else(|| "all".to_owned(), |lines| lines.to_string());
        let since = query.since_ns.map_or_else(String::new, |since| format!("&since={}", since / SECOND_NANOS));
        let options = format!("stdout=true&stderr=true&timestamps=true&follow={follow}&tail={tail}{since}");
        let request = Request::get(format!("/v{version}/containers/{id}/logs?{options}")).version(Version::HTTP_10);
        // No timeout: Podman sends the head only with the first line.
        let Ok(response) = self.open_stream(request).await else { return ContainerLog::Gone };
        match response.status() {
            StatusCode::OK => ContainerLog::Open(response.into_body(), Decoder::default()),
            // Docker returns 501, Podman 500.
            StatusCode::NOT_IMPLEMENTED | StatusCode::INTERNAL_SERVER_ERROR => {
                let body = Limited::new(response.into_body(), MAX_ERROR).collect().await.unwrap_or_default();
                let error: Value = serde_json::from_slice(&body.to_bytes()).unwrap_or_default();
                let why = error["message"].as_str().unwrap_or("the container engine refused");
                let hint = "'logging' in its Compose file says who has it";
                ContainerLog::Unreadable(format!("this output cannot be shown: {why}; {hint}\n"))
            }
            _ => ContainerLog::Gone,
        }
    }

    /// When a container was created, in nanoseconds since 1970. All its output is younger.
    pub(crate) async fn created_ns(&self, id: &str) -> Option<u64> {
        let container = call(self.inspect(&self.client().ok()?, id)).await.ok()?;
        parse_time(container.created?.as_bytes())
    }
}

impl ContainerLog {
    /// Waits for the next bytes. None at the end of the log. Cancelling the wait loses nothing.
    pub(crate) async fn receive(&mut self) -> Option<Bytes> {
        let Self::Open(body, _) = self else { return None };
        body.frame().await?.ok()?.into_data().ok()
    }

    /// Passes the messages in a result of [`Self::receive`] to `visit`. Returns false at the end of the log.
    pub(crate) fn decode(&mut self, received: Option<&[u8]>, mut visit: impl FnMut(Frame<'_>)) -> bool {
        match self {
            Self::Open(_, decoder) => decoder.decode(received, visit),
            Self::Unreadable(text) => visit(Frame::output(None, text.as_bytes())),
            Self::Gone => {}
        }
        received.is_some()
    }

    /// Passes all messages to `visit`.
    pub(crate) async fn read_to_end(mut self, mut visit: impl FnMut(Frame<'_>)) {
        loop {
            let received = self.receive().await;
            if !self.decode(received.as_deref(), &mut visit) {
                return;
            }
        }
    }
}

/// Splits the engine's stream into messages, and each message into its time and its output.
#[derive(Debug, Default)]
pub(crate) struct Decoder {
    /// The start of a message whose end has not arrived.
    pending: Vec<u8>,
    /// True if messages have headers. The first byte shows it: with a terminal, that is the first digit of a year.
    has_headers: Option<bool>,
    times: TimeParser,
}

impl Decoder {
    /// Decodes the next bytes, or the rest if there are no more.
    fn decode(&mut self, received: Option<&[u8]>, mut visit: impl FnMut(Frame<'_>)) {
        self.pending.extend_from_slice(received.unwrap_or_default());
        let Some(first) = self.pending.first() else { return };
        let has_headers = *self.has_headers.get_or_insert(*first <= LAST_STREAM);
        let mut rest = self.pending.as_slice();
        while !rest.is_empty() {
            let split = if has_headers { split_at_header(rest) } else { split_at_line_end(rest) };
            let (message, after) = match split {
                Some(split) => split,
                None if received.is_some() && rest.len() <= MAX_MESSAGE => break,
                None if has_headers => (rest.get(HEADER..).unwrap_or_default(), &[][..]),
                None => (rest, &[][..]),
            };
            visit(self.times.split(message));
            rest = after;
        }
        self.pending.drain(..self.pending.len() - rest.len());
    }
}

/// Splits off the first message, if it is complete.
fn split_at_header(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (&[_, _, _, _, length @ ..], rest) = bytes.split_first_chunk::<HEADER>()?;
    rest.split_at_checked(u32::from_be_bytes(length) as usize)
}

/// Splits off the first message of a container with a terminal, if it is complete.
fn split_at_line_end(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let line_end = memchr(b'\n', bytes).map(|at| at + 1);
    let line = &bytes[..line_end.unwrap_or(bytes.len())];
    let next_part = line.get(ENGINE_LINE..).and_then(|later| {
        let time = &line[..=memchr(b' ', &line[..=MAX_TIME])?];
        Some(ENGINE_LINE + memmem::find(later, time)?)
    });
    Some(bytes.split_at(next_part.or(line_end)?))
}

/// Parses the times before messages. Most messages share their second with the previous one, which is remembered.
#[derive(Debug, Default)]
struct TimeParser {
    /// The last second that was parsed, as text and in nanoseconds.
    second: Option<([u8; 19], u64)>,
    last_ns: Option<u64>,
}

impl TimeParser {
    /// Splits a message into its time and its output. A message without a time keeps that of the previous one.
    fn split<'a>(&mut self, message: &'a [u8]) -> Frame<'a> {
        let Some((time, output)) = self.parse(message) else { return Frame::output(self.last_ns, message) };
        self.last_ns = Some(time);
        Frame::output(self.last_ns, output)
    }

    fn parse<'a>(&mut self, message: &'a [u8]) -> Option<(u64, &'a [u8])> {
        if let Some((known, second_ns)) = self.second
            && let Some((&[second @ .., b'.'], rest)) = message.split_first_chunk::<20>()
            && second == known
            && let Some((&[nanos @ .., b'Z', b' '], output)) = rest.split_first_chunk::<11>()
        {
            let nanos: u32 = str::from_utf8(&nanos).ok()?.parse().ok()?;
            return Some((second_ns.saturating_add(nanos.into()), output));
        }
        let end = memchr(b' ', message).filter(|end| *end <= MAX_TIME)?;
        let time = parse_time(&message[..end])?;
        self.second = message.first_chunk().map(|second| (*second, time - time % SECOND_NANOS));
        Some((time, &message[end + 1..]))
    }
}

fn parse_time(text: &[u8]) -> Option<u64> {
    str::from_utf8(text).ok()?.parse::<Timestamp>().ok()?.as_nanosecond().try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Decodes a stream that arrives in pieces of one size.
    fn decode(stream: &[u8], size: usize) -> Vec<(Option<u64>, String)> {
        let mut decoder = Decoder::default();
        let mut found = Vec::new();
        for piece in stream.chunks(size).map(Some).chain([None]) {
            decoder.decode(piece, |frame| found.push((frame.time_ns, String::from_utf8_lossy(frame.payload).into())));
        }
        found
    }

    fn with_header(message: &str) -> Vec<u8> {
        [&[1, 0, 0, 0][..], &u32::try_from(message.len()).unwrap().to_be_bytes(), message.as_bytes()].concat()
    }

    #[test]
    fn messages_of_docker_and_podman_decode_at_any_split() {
        let messages = [
            ("1970-01-01T00:00:01.000000002Z one \n", 1_000_000_002, "one \n"),
            ("1970-01-01T00:00:01.000000003Z \n", 1_000_000_003, "\n"),
            ("error from daemon\n", 1_000_000_003, "error from daemon\n"),
            ("1970-01-01T01:00:02.5+01:00 no end", 2_500_000_000, "no end"),
        ];
        let expected = messages.map(|(_, time, output)| (Some(time), output.to_owned()));
        let with_headers = messages.map(|(message, ..)| with_header(message)).concat();
        let of_terminal = messages.map(|(message, ..)| message).concat().into_bytes();
        for stream in [with_headers, of_terminal] {
            for size in 1..=stream.len() {
                assert_eq!(decode(&stream, size), expected, "pieces of {size}");
            }
        }
    }

    #[test]
    fn long_line_of_terminal_loses_the_times_between_its_parts() {
        let parts = ["x".repeat(ENGINE_LINE), "y".repeat(ENGINE_LINE), "z\r\n".to_owned()];
        let stream = parts.each_ref().map(|part| format!("1970-01-01T00:00:00.000000007Z {part}")).concat();
        assert_eq!(decode(stream.as_bytes(), 1_000), parts.map(|part| (Some(7), part)));
    }

    #[test]
    fn endless_message_is_not_buffered() {
        let mut decoder = Decoder::default();
        let mut length = 0;
        decoder.decode(Some(&vec![b'x'; MAX_MESSAGE + 1]), |frame| length += frame.payload.len());
        assert_eq!(length, MAX_MESSAGE + 1);
    }
}
