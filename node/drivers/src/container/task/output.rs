//! Reads the output of an allocation's containers from the engine, and saves its tail before they are removed.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_atomic_file::ignore_missing;
use dunlin_core::log_frames::{Frame, FrameKind};
use dunlin_gossip::model::AllocId;
use tokio::time::{Instant, sleep_until, timeout};

use crate::blocking::blocking;
use crate::container::engine::{ContainerInfo, Engine, State};
use crate::keeper::log::LogWriter;
use crate::logs::{Done, LogQuery, Sink};

/// How often a follower polls for the next attempt.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// How long a line waits for others to share its piece. A guess: no reader notices it.
const BATCH_DELAY: Duration = Duration::from_millis(10);
/// The pause before the next read. The engine writes each line by itself, and waking a reader for each costs both sides.
const READ_PAUSE: Duration = Duration::from_millis(1);
/// A read with this many lines may have found the socket full, which blocks the engine. Linux holds about 280 writes.
const FULL_READ: usize = 200;
/// A piece of this size may have more behind it. The HTTP client hands over no larger ones.
const FULL_PIECE: usize = 8_192;
/// How long reads make no pause after a full read or piece.
const RUSH: Duration = Duration::from_millis(10);
/// The number of lines of each run that are saved when its container is removed.
const SAVED_LINES: usize = 1_000;
/// The maximum number of bytes that are saved per allocation.
const SAVED_BYTES: usize = 1 << 20;
/// How long saving the output may delay the removal.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Sends the output of an allocation's containers in attempt order. A follower gets new output while `may_run` is true.
pub(crate) async fn send(
    engine: &Engine,
    alloc: AllocId,
    may_run: impl Fn() -> bool + Send,
    mut sink: Sink,
) -> Result<(), Done> {
    let mut sent = None;
    let mut tail = sink.query.tail;
    loop {
        // Check before listing, so that output written before the allocation ends is not missed.
        let follow = sink.is_following() && may_run();
        let mut runs = engine.list(Some(alloc)).await.map_err(|failure| {
            tracing::warn!(%alloc, ?failure, "its output cannot be read");
            Done
        })?;
        let is_known = !runs.is_empty();
        // A container that has not started has no output, and its stream would end at once.
        runs.retain(|run| run.state != State::Created && Some(run.attempt) > sent);
        let newest = runs.last().map(|run| run.attempt);
        for (run, tail) in divide_tail(engine, runs, tail.take()).await {
            if sent.is_some() && sink.query.is_framed {
                sink.push(Frame::restart(engine.created_ns(&run.id).await));
            }
            sent = Some(run.attempt);
            let query = LogQuery { follow: follow && sent == newest, tail, ..sink.query };
            send_run(engine, &run.id, query, &mut sink).await?;
        }
        sink.catch_up();
        sink.flush().await?;
        if !follow || !is_known {
            return Ok(());
        }
        sink.pause(POLL_INTERVAL).await?;
    }
}

/// Returns the runs that have the last `tail` lines, each with the number of lines to read from it.
async fn divide_tail(
    engine: &Engine,
    mut runs: Vec<ContainerInfo>,
    mut tail: Option<usize>,
) -> Vec<(ContainerInfo, Option<usize>)> {
    let mut parts = Vec::new();
    while let Some(run) = runs.pop() {
        let own = tail;
        if let Some(missing) = tail.as_mut().filter(|_| !runs.is_empty()) {
            let log = engine.open_log(&run.id, last_lines(*missing)).await;
            log.read_to_end(|_| *missing = missing.saturating_sub(1)).await;
        }
        parts.insert(0, (run, own));
        if tail == Some(0) {
            break;
        }
    }
    parts
}

fn last_lines(count: usize) -> LogQuery {
    LogQuery { tail: Some(count), ..LogQuery::default() }
}

/// Sends the output of one container.
async fn send_run(engine: &Engine, id: &str, query: LogQuery, sink: &mut Sink) -> Result<(), Done> {
    // The engine does not mark the end of the existing output, so look up the time of its last line.
    let mut existing_until = None;
    if query.follow && sink.is_catching_up() {
        if query.tail != Some(0) {
            engine.open_log(id, last_lines(1)).await.read_to_end(|frame| existing_until = frame.time_ns).await;
        }
        if existing_until.is_none() || existing_until < query.since_ns {
            sink.catch_up();
        }
    }
    sink.flush().await?;
    let mut log = tokio::select! {
        log = engine.open_log(id, query) => log,
        done = sink.wait_until_done() => return Err(done),
    };
    let mut flush_at = Instant::now();
    let mut rush_until = Instant::now();
    loop {
        let received = tokio::select! {
            biased;
            received = log.receive() => received,
            () = sleep_until(flush_at), if !sink.is_empty() => {
                sink.flush().await?;
                continue;
            }
            done = sink.wait_until_done(), if sink.is_empty() => return Err(done),
        };
        if sink.is_empty() {
            flush_at = Instant::now() + BATCH_DELAY;
        }
        let mut latest = None;
        let mut count = 0;
        let has_more = log.decode(received.as_deref(), |frame| {
            latest = frame.time_ns;
            count += 1;
            sink.push(frame);
        });
        if existing_until.is_some() && latest >= existing_until {
            sink.catch_up();
        }
        if !has_more {
            return Ok(());
        }
        let now = Instant::now();
        if sink.should_flush() || now >= flush_at {
            sink.flush().await?;
        }
        if count >= FULL_READ || received.is_some_and(|piece| piece.len() >= FULL_PIECE) {
            rush_until = now + RUSH;
        } else if now >= rush_until {
            sleep_until(now + READ_PAUSE).await;
        }
    }
}

/// The last frames of a log, up to [`SAVED_BYTES`].
#[derive(Default)]
struct SavedFrames {
    frames: VecDeque<(FrameKind, Option<u64>, Vec<u8>)>,
    bytes: usize,
}

impl SavedFrames {
    fn push(&mut self, frame: Frame<'_>) {
        self.bytes += frame.payload.len();
        self.frames.push_back((frame.kind, frame.time_ns, frame.payload.to_vec()));
        while self.bytes > SAVED_BYTES {
            self.bytes -= self.frames.pop_front().map_or(self.bytes, |(.., output)| output.len());
        }
    }

    fn write(self, path: PathBuf) -> io::Result<()> {
        ignore_missing(std::fs::remove_file(&path))?;
        let mut log = LogWriter::new(path, u64::MAX);
        for (kind, time_ns, output) in self.frames {
            match kind {
                FrameKind::Output => log.write_at(time_ns, &output),
                FrameKind::Restart => log.mark_restart(time_ns),
                FrameKind::CaughtUp => {}
            }
        }
        match log.dropped() {
            0 => Ok(()),
            bytes => Err(io::Error::other(format!("{bytes} bytes could not be written"))),
        }
    }
}

/// Copies the last output of an allocation's containers to the file in which a process has its log.
pub(super) async fn save(engine: &Engine, alloc: AllocId) {
    let mut saved = SavedFrames::default();
    let read = async {
        for (index, run) in engine.list(Some(alloc)).await.unwrap_or_default().iter().enumerate() {
            if index > 0 {
                saved.push(Frame::restart(engine.created_ns(&run.id).await));
            }
            engine.open_log(&run.id, last_lines(SAVED_LINES)).await.read_to_end(|frame| saved.push(frame)).await;
        }
    };
    let _partial = timeout(SAVE_TIMEOUT, read).await;
    if saved.bytes == 0 {
        return;
    }
    let path = engine.dirs.log(alloc);
    if let Err(error) = blocking(move || saved.write(path)).await {
        tracing::warn!(%alloc, %error, "the output of a removed container could not be saved");
    }
}
