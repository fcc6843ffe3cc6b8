//! Reads the output of an allocation's container from the engine, and saves its tail before the allocation loses it.

use std::collections::VecDeque;
use std::io;
use std::path::PathBuf;
use std::time::Duration;

use dunlin_atomic_file::ignore_missing;
use dunlin_core::contract::StartFailure;
use dunlin_core::log_frames::{Frame, FrameKind};
use dunlin_gossip::model::AllocId;
use dunlin_host::clock::wall_nanos;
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
/// The number of lines that are saved when an allocation loses its container.
const SAVED_LINES: usize = 1_000;
/// The maximum number of bytes that are saved per allocation.
const SAVED_BYTES: usize = 1 << 20;
/// How long saving the output may delay the removal.
const SAVE_TIMEOUT: Duration = Duration::from_secs(5);

/// Selects an allocation's part of a container's log, and marks its restarts.
#[derive(Debug, Default)]
struct RunMarks {
    /// Older output belongs to an earlier allocation, or has been passed on.
    since_ns: u64,
    /// The restarts that no output has followed yet, oldest first.
    restarts_ns: VecDeque<u64>,
    /// The latest restart that output has followed.
    marked_ns: u64,
    has_output: bool,
    /// All output up to this time has been passed on, or was not asked for.
    latest_ns: Option<u64>,
}

impl RunMarks {
    /// Continues with the output that a container has written since the last call.
    fn resume(&mut self, engine: &Engine, container: &str) {
        let run = engine.dirs.find_run(container);
        let passed = self.latest_ns.map_or(0, |latest| latest + 1);
        self.since_ns = passed.max(run.as_ref().map_or(0, |run| run.since_ns));
        self.restarts_ns = run.into_iter().flat_map(|run| run.restarts_ns).filter(|at| *at > self.marked_ns).collect();
    }

    /// Passes a line of output on, after the mark of the last restart before it.
    fn push(&mut self, frame: Frame<'_>, mut visit: impl FnMut(Frame<'_>)) {
        if let Some(time) = frame.time_ns {
            if time < self.since_ns {
                return;
            }
            self.mark_restarts(time, &mut visit);
        }
        self.has_output = true;
        self.latest_ns = self.latest_ns.max(frame.time_ns);
        visit(frame);
    }

    fn mark_restarts(&mut self, until_ns: u64, mut visit: impl FnMut(Frame<'_>)) {
        let count = self.restarts_ns.iter().take_while(|at| **at <= until_ns).count();
        let Some(last) = self.restarts_ns.drain(..count).next_back() else { return };
        self.marked_ns = last;
        if self.has_output {
            visit(Frame::restart(Some(last)));
        }
    }

    /// Narrows a query to the output that is not passed on yet. The engine may return some older lines all the same.
    fn narrow(&self, query: LogQuery) -> LogQuery {
        LogQuery { since_ns: query.since_ns.max((self.since_ns > 0).then_some(self.since_ns)), ..query }
    }
}

/// The container of an allocation. One that has never started has no output, and its stream would end at once.
async fn find_started(engine: &Engine, alloc: AllocId) -> Result<(bool, Option<ContainerInfo>), StartFailure> {
    let found = engine.list(Some(alloc)).await?;
    Ok((!found.is_empty(), found.into_iter().rfind(|found| found.state != State::Created)))
}

/// Sends the output of all runs of an allocation. A follower gets new output while `may_run` is true.
pub(crate) async fn send(
    engine: &Engine,
    alloc: AllocId,
    may_run: impl Fn() -> bool + Send,
    mut sink: Sink,
) -> Result<(), Done> {
    let mut sent: Option<(String, u32, bool)> = None;
    let mut marks = RunMarks::default();
    let mut tail = sink.query.tail;
    loop {
        // Check before listing, so that output written before the allocation ends is not missed.
        let follow = sink.is_following() && may_run();
        let (has_container, started) = find_started(engine, alloc).await.map_err(|failure| {
            tracing::warn!(%alloc, ?failure, "its output cannot be read");
            Done
        })?;
        if let Some(found) = started {
            let is_starting = engine.dirs.find_run(&found.id).is_some_and(|run| run.is_starting);
            let run = (found.id.clone(), found.attempt, is_starting);
            if sent.as_ref().is_none_or(|sent| *sent != run && !is_starting) {
                if sent.replace(run).is_some_and(|(id, ..)| id != found.id) {
                    marks = RunMarks::default();
                    sink.push(Frame::restart(engine.created_ns(&found.id).await));
                }
                marks.resume(engine, &found.id);
                let query = marks.narrow(LogQuery { follow, tail: tail.take(), ..sink.query });
                let opened_ns = wall_nanos();
                send_run(engine, &found.id, query, &mut marks, &mut sink).await?;
                marks.latest_ns = marks.latest_ns.max(Some(opened_ns));
                // A follower learns of each later restart, also if it has got no line yet.
                marks.has_output |= follow;
            }
        }
        finish_existing(&mut marks, &mut sink);
        sink.flush().await?;
        // An allocation has no container while its start replaces one.
        if !follow || (!has_container && sent.is_none()) {
            return Ok(());
        }
        sink.pause(POLL_INTERVAL).await?;
    }
}

/// Ends the output that exists by now. The last run may not have printed anything yet.
fn finish_existing(marks: &mut RunMarks, sink: &mut Sink) {
    marks.mark_restarts(u64::MAX, |frame| sink.push(frame));
    sink.catch_up();
}

fn last_lines(count: usize) -> LogQuery {
    LogQuery { tail: Some(count), ..LogQuery::default() }
}

/// Sends the output of a container, and for a follower that of its current run.
async fn send_run(
    engine: &Engine,
    id: &str,
    query: LogQuery,
    marks: &mut RunMarks,
    sink: &mut Sink,
) -> Result<(), Done> {
    // The engine does not mark the end of the existing output, so look up the time of its last line.
    let mut existing_until = None;
    if query.follow && (sink.is_catching_up() || !marks.restarts_ns.is_empty()) {
        if query.tail != Some(0) {
            engine.open_log(id, last_lines(1)).await.read_to_end(|frame| existing_until = frame.time_ns).await;
        }
        if existing_until.is_none() || existing_until < query.since_ns {
            finish_existing(marks, sink);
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
            marks.push(frame, |frame| sink.push(frame));
        });
        if existing_until.is_some() && latest >= existing_until {
            finish_existing(marks, sink);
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

/// Copies the last output of an allocation's container to the file in which a process has its log.
pub(super) async fn save(engine: &Engine, alloc: AllocId) {
    let mut saved = SavedFrames::default();
    let read = async {
        let Ok((_, Some(found))) = find_started(engine, alloc).await else { return };
        let mut marks = RunMarks::default();
        marks.resume(engine, &found.id);
        let log = engine.open_log(&found.id, last_lines(SAVED_LINES)).await;
        log.read_to_end(|frame| marks.push(frame, |frame| saved.push(frame))).await;
        marks.mark_restarts(u64::MAX, |frame| saved.push(frame));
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
