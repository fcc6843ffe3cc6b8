//! Merges the logs of a changing set of allocations into one channel of plain lines, for `dunlin ui` and `dunlin top`.
//!
//! The viewer knows the allocations from the stream of changes and names them, so nothing here polls. Lines come as
//! they arrive, and the viewer sorts them.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::time::Duration;

use dunlin_api::log_frames::FrameKind;
use dunlin_api::{Closer, ReadTimedLogs};
use dunlin_host::clock::wall_nanos;
use parking_lot::{Condvar, Mutex};
use serde::{Deserialize, Serialize};

use super::format::describe_restart;
use super::lines::{Lines, LogTime};
use super::plain::to_plain_text;
use super::reader::LogReader;
use crate::client::Client;
use crate::failure::{Failure, Kind};

/// The maximum number of logs that one follower reads. Each takes a thread here and one of the agent's log readers.
pub(crate) const MAX_SOURCES: usize = 128;
/// Longer lines are split.
const MAX_LINE: usize = 4 * 1024;
/// The number of lines buffered for a slow viewer before the readers block.
const BACKLOG: usize = 512;
/// The shortest and the longest pause before a followed log is opened again. Both are guesses.
const RETRY_PAUSE: (Duration, Duration) = (Duration::from_millis(250), Duration::from_secs(4));

/// A log to read.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub(crate) struct LogSource {
    /// The id of a current or past allocation.
    pub(crate) allocation: String,
    /// True to wait for new output, and to retry after errors.
    pub(crate) follow: bool,
    /// If set, only this many of the existing lines are read.
    pub(crate) tail: Option<usize>,
}

/// One line of a log, without terminal codes.
#[derive(Clone, PartialEq, Eq, Debug, Serialize)]
pub(crate) struct LogLine {
    pub(crate) allocation: Arc<str>,
    pub(crate) text: String,
    pub(crate) kind: LineKind,
    /// When it was written, in milliseconds since 1970, if that is known.
    pub(crate) at_ms: Option<u64>,
    /// Its place among the lines of all logs, in microseconds, which a browser's numbers hold exactly. Lines with the
    /// same place keep the order of their arrival.
    pub(crate) order: u64,
}

/// The writer of a line.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum LineKind {
    Output,
    /// The mark of a restart.
    Restart,
    /// The reason why the log cannot be read.
    Error,
}

/// Reads each log on its own thread. Dropping the follower closes all logs.
pub(crate) struct LogFollower {
    client: Client,
    lines: SyncSender<LogLine>,
    readers: BTreeMap<String, Arc<StopSignal>>,
}

impl LogFollower {
    /// Creates a follower without sources, and the channel that receives its lines.
    pub(crate) fn new(client: &Client) -> (Self, Receiver<LogLine>) {
        let (lines, receiver) = mpsc::sync_channel(BACKLOG);
        (Self { client: client.clone(), lines, readers: BTreeMap::new() }, receiver)
    }

    /// Opens the logs that are new among the first [`MAX_SOURCES`], and closes those that are no longer named. A log
    /// that stays keeps its original options, so no line arrives twice.
    pub(crate) fn set_sources(&mut self, sources: Vec<LogSource>) {
        let mut old = std::mem::take(&mut self.readers);
        for source in sources.into_iter().take(MAX_SOURCES) {
            let client = &self.client;
            let lines = &self.lines;
            self.readers.entry(source.allocation.clone()).or_insert_with(|| {
                old.remove(&source.allocation).unwrap_or_else(|| Reader::spawn(client, source, lines))
            });
        }
        for signal in old.values() {
            signal.stop();
        }
    }
}

impl Drop for LogFollower {
    fn drop(&mut self) {
        self.set_sources(Vec::new());
    }
}

/// Stops a reader, whether it waits for output or pauses before a retry.
#[derive(Default)]
struct StopSignal {
    state: Mutex<StopState>,
    changed: Condvar,
}

#[derive(Default)]
struct StopState {
    is_stopped: bool,
    open: Option<Closer>,
}

impl StopSignal {
    fn stop(&self) {
        let mut state = self.state.lock();
        state.is_stopped = true;
        if let Some(open) = state.open.take() {
            open.close();
        }
        self.changed.notify_all();
    }

    /// Sets the response that a stop must close. Returns false if the stop has come already.
    fn watch(&self, open: Option<Closer>) -> bool {
        let mut state = self.state.lock();
        state.open = open.filter(|_| !state.is_stopped);
        !state.is_stopped
    }

    /// Waits for `pause`. Returns false at once if the reader is stopped.
    fn sleep(&self, pause: Duration) -> bool {
        let mut state = self.state.lock();
        self.changed.wait_while_for(&mut state, |state| !state.is_stopped, pause);
        !state.is_stopped
    }
}

/// The thread that reads one log.
struct Reader {
    client: Client,
    log: LogReader,
    follow: bool,
    signal: Arc<StopSignal>,
    viewer: Viewer,
}

/// The receiver of one log's lines.
struct Viewer {
    allocation: Arc<str>,
    lines: SyncSender<LogLine>,
    /// True if the last line sent was an error. An outage is reported once.
    is_reported: bool,
}

impl Reader {
    fn spawn(client: &Client, source: LogSource, lines: &SyncSender<LogLine>) -> Arc<StopSignal> {
        let LogSource { allocation, follow, tail } = source;
        let signal = Arc::new(StopSignal::default());
        let viewer = Viewer { allocation: allocation.as_str().into(), lines: lines.clone(), is_reported: false };
        let tail = tail.map(|lines| lines as u64);
        let log = LogReader::new(ReadTimedLogs { allocation: Some(allocation), follow, tail, ..Default::default() });
        let reader = Self { client: client.clone(), log, follow, signal: Arc::clone(&signal), viewer };
        std::thread::spawn(move || reader.run());
        signal
    }

    /// Reads the log, and reopens a followed one whenever it ends: the workload may not have started yet, or an agent
    /// may have restarted.
    fn run(mut self) {
        let mut pause = RETRY_PAUSE.0;
        loop {
            let outcome = self.read();
            if !self.signal.watch(None) {
                return;
            }
            if let Err(failure) = outcome {
                if !self.viewer.is_reported {
                    let now = wall_nanos();
                    let time = LogTime { written_ns: Some(now), order: now };
                    self.viewer.send(LineKind::Error, time, failure.message().as_bytes());
                }
                // The agent does not know the allocation, so a retry cannot help.
                if failure.kind == Kind::Usage {
                    return;
                }
            }
            if !self.follow || !self.signal.sleep(pause) {
                return;
            }
            pause = RETRY_PAUSE.1.min(pause * 2);
        }
    }

    fn read(&mut self) -> Result<(), Failure> {
        let mut stream = self.log.open(&self.client)?;
        if !self.signal.watch(Some(stream.closer()?)) {
            return Ok(());
        }
        let mut lines = Lines::new(MAX_LINE);
        let viewer = &mut self.viewer;
        loop {
            let has_more = self.log.read(&mut stream, |time, frame| {
                if frame.kind == FrameKind::Restart {
                    lines.finish(|time, line| viewer.send(LineKind::Output, time, line));
                    viewer.send(LineKind::Restart, time, describe_restart(time.written_ns).as_bytes());
                }
                lines.push(time, frame.payload, |time, line| viewer.send(LineKind::Output, time, line));
            });
            if !matches!(has_more, Ok(true)) {
                lines.finish(|time, line| viewer.send(LineKind::Output, time, line));
                return has_more.map(drop);
            }
        }
    }
}

impl Viewer {
    fn send(&mut self, kind: LineKind, time: LogTime, text: &[u8]) {
        self.is_reported = kind == LineKind::Error;
        let allocation = Arc::clone(&self.allocation);
        let at_ms = time.written_ns.map(|nanos| nanos / 1_000_000);
        let line = LogLine { allocation, text: to_plain_text(text), kind, at_ms, order: time.order / 1_000 };
        // A viewer that drops the channel also drops the follower, which stops this reader.
        let _is_closed = self.lines.send(line);
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};
    use std::os::unix::net::UnixListener;

    use super::*;
    use crate::command::logs::reader::tests::frames;
    use crate::command::tests::agent;

    fn source(allocation: &str) -> LogSource {
        LogSource { allocation: allocation.to_owned(), follow: true, tail: Some(5) }
    }

    #[test]
    fn outage_is_reported_once_and_retry_repeats_no_line() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut answers = [Some((1, "one\n")), None, None, Some((2, "two\n"))].into_iter();
        let requests = agent(dir.path(), move |_| answers.next().flatten().map(|piece| frames(&[piece])));
        let (mut follower, lines) = LogFollower::new(&crate::client::local(dir.path()));
        follower.set_sources(vec![source("a1"), source("a1")]);
        let errors: Vec<bool> = lines.iter().take(3).map(|line| line.kind == LineKind::Error).collect();
        assert_eq!(errors, [false, true, false]);
        let resumed: Vec<bool> = requests.iter().take(4).map(|request| request.contains("since_ns=2")).collect();
        assert_eq!(resumed, [false, true, true, true]);
    }

    #[test]
    fn silent_log_is_closed_when_its_source_is_removed() {
        let dir = tempfile::tempdir().expect("a folder");
        let agent = UnixListener::bind(dir.path().join("dunlin.sock")).expect("a socket");
        let (mut follower, lines) = LogFollower::new(&crate::client::local(dir.path()));
        follower.set_sources(vec![source("a1")]);
        let (mut connection, _) = agent.accept().expect("a connection");
        write!(connection, "HTTP/1.1 200 OK\r\n\r\n{}", frames(&[(1, "\x1b[31mred\n")])).expect("room");
        assert_eq!(lines.recv().expect("a line").text, "red");
        follower.set_sources(Vec::new());
        connection.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        connection.read_to_end(&mut Vec::new()).expect("the follower closes the connection");
    }
}
