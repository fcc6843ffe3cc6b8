//! Selects the output that a reader wants, and sends it in large pieces.
//!
//! Each piece costs a wakeup and a system call on every hop to the reader, so a piece must hold many lines.

use std::time::Duration;

use bytes::Bytes;
use dunlin_core::log_frames::Frame;
use dunlin_host::clock::wall_nanos;
use tokio::sync::mpsc;

/// The size at which a piece is sent without waiting for more output.
const PIECE: usize = 64 * 1024;
/// How long output may take from a workload into its log. A guess.
const WRITE_DELAY: Duration = Duration::from_millis(500);

/// The part of a log that a reader wants, and its form.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LogQuery {
    /// True to wait for new output.
    pub follow: bool,
    /// If set, only this many of the existing lines count. The times then select among those.
    pub tail: Option<usize>,
    /// Older output is left out (nanoseconds since 1970).
    pub since_ns: Option<u64>,
    /// The log ends at this time (nanoseconds since 1970).
    pub until_ns: Option<u64>,
    /// True for [frames](dunlin_core::log_frames), false for the bare output.
    pub is_framed: bool,
}

/// The reader has gone, or has all output that it wants.
#[derive(Debug)]
pub(crate) struct Done;

/// Collects the frames of a log for one reader.
#[derive(Debug)]
pub(crate) struct Sink {
    pub(crate) query: LogQuery,
    to: mpsc::Sender<Bytes>,
    piece: Vec<u8>,
    is_caught_up: bool,
    /// True once output after `until_ns` was seen.
    is_over: bool,
}

impl Sink {
    pub(crate) const fn new(query: LogQuery, to: mpsc::Sender<Bytes>) -> Self {
        Self { query, to, piece: Vec::new(), is_caught_up: false, is_over: false }
    }

    /// Adds a frame, unless its time is outside the range.
    pub(crate) fn push(&mut self, frame: Frame<'_>) {
        if let Some(time) = frame.time_ns {
            self.is_over |= time > self.query.until_ns.unwrap_or(u64::MAX);
            if time < self.query.since_ns.unwrap_or(0) {
                return;
            }
        }
        if self.is_over {
            return;
        }
        if self.query.is_framed {
            frame.write(&mut self.piece);
        } else {
            self.piece.extend_from_slice(frame.payload);
        }
    }

    /// True while the reader waits to be told that it has all existing output.
    pub(crate) const fn is_catching_up(&self) -> bool {
        self.query.follow && self.query.is_framed && !self.is_caught_up
    }

    /// Records that all existing output is pushed.
    pub(crate) fn catch_up(&mut self) {
        if self.is_catching_up() {
            self.is_caught_up = true;
            self.push(Frame::CAUGHT_UP);
        }
    }

    pub(crate) const fn is_empty(&self) -> bool {
        self.piece.is_empty()
    }

    /// True if waiting for more output would gain nothing.
    pub(crate) const fn should_flush(&self) -> bool {
        self.piece.len() >= PIECE || self.is_over
    }

    /// Sends the frames that were pushed.
    pub(crate) async fn flush(&mut self) -> Result<(), Done> {
        if !self.piece.is_empty() {
            self.to.send(std::mem::take(&mut self.piece).into()).await.map_err(|_| Done)?;
        }
        if self.is_over || self.to.is_closed() { Err(Done) } else { Ok(()) }
    }

    /// How long output in the range may still arrive. None if the range has no end.
    fn time_left(&self) -> Option<Duration> {
        let until = Duration::from_nanos(self.query.until_ns?) + WRITE_DELAY;
        Some(until.saturating_sub(Duration::from_nanos(wall_nanos())))
    }

    /// True if the reader wants output that is written from now on.
    pub(crate) fn is_following(&self) -> bool {
        self.query.follow && self.time_left() != Some(Duration::ZERO)
    }

    /// Waits until the reader has gone, or until a follower's range has ended.
    pub(crate) async fn wait_until_done(&self) -> Done {
        match self.time_left().filter(|_| self.is_caught_up) {
            Some(left) => tokio::time::timeout(left, self.to.closed()).await.unwrap_or_default(),
            None => self.to.closed().await,
        }
        Done
    }

    /// Waits between two polls for new output.
    pub(crate) async fn pause(&self, length: Duration) -> Result<(), Done> {
        match tokio::time::timeout(length, self.to.closed()).await {
            Ok(()) => Err(Done),
            Err(_elapsed) => Ok(()),
        }
    }
}
