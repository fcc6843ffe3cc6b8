//! Merges the logs of a changing set of allocations into one channel of plain lines, for `dunlin ui` and `dunlin top`.
//!
//! The viewer knows the allocations from the stream of changes and names them, so nothing here polls.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Read as _};
use std::sync::mpsc::{self, Receiver, SyncSender};
use std::sync::{Arc, Condvar, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use dunlin_api::{Closer, ReadLogs};
use serde::{Deserialize, Serialize};

use super::plain::to_plain_text;
use crate::client::Client;
use crate::failure::{Failure, Kind};

/// The maximum number of logs that one follower reads. Each takes a thread here and one of the agent's log readers.
pub(crate) const MAX_SOURCES: usize = 128;
/// Longer lines are split.
const MAX_LINE: u64 = 4 * 1024;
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
    /// True if `text` says why the log cannot be read.
    pub(crate) is_error: bool,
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
    fn lock(&self) -> MutexGuard<'_, StopState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn stop(&self) {
        let mut state = self.lock();
        state.is_stopped = true;
        if let Some(open) = state.open.take() {
            open.close();
        }
        self.changed.notify_all();
    }

    /// Sets the response that a stop must close. Returns false if the stop has come already.
    fn watch(&self, open: Option<Closer>) -> bool {
        let mut state = self.lock();
        state.open = open.filter(|_| !state.is_stopped);
        !state.is_stopped
    }

    /// Waits for `pause`. Returns false at once if the reader is stopped.
    fn sleep(&self, pause: Duration) -> bool {
        let waited = self.changed.wait_timeout_while(self.lock(), pause, |state| !state.is_stopped);
        !waited.unwrap_or_else(PoisonError::into_inner).0.is_stopped
    }
}

/// The thread that reads one log.
struct Reader {
    client: Client,
    allocation: Arc<str>,
    follow: bool,
    tail: Option<usize>,
    lines: SyncSender<LogLine>,
    signal: Arc<StopSignal>,
    /// True if the last line sent was an error. An outage is reported once.
    is_reported: bool,
}

impl Reader {
    fn spawn(client: &Client, source: LogSource, lines: &SyncSender<LogLine>) -> Arc<StopSignal> {
        let signal = Arc::new(StopSignal::default());
        let reader = Self {
            client: client.clone(),
            allocation: source.allocation.into(),
            follow: source.follow,
            tail: source.tail,
            lines: lines.clone(),
            signal: Arc::clone(&signal),
            is_reported: false,
        };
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
                if !self.is_reported {
                    self.send(failure.message().as_bytes(), true);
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
        let interrupted = |error| Failure::failed(format!("the log was interrupted: {error}"));
        let allocation = Some(self.allocation.to_string());
        let tail = self.tail.map(|lines| lines as u64);
        let response = self.client.stream(ReadLogs { replica: None, allocation, follow: self.follow, tail })?;
        if !self.signal.watch(Some(response.closer().map_err(interrupted)?)) {
            return Ok(());
        }
        let mut response = BufReader::new(response);
        let mut line = Vec::new();
        loop {
            line.clear();
            let count = response.by_ref().take(MAX_LINE).read_until(b'\n', &mut line).map_err(interrupted)?;
            if count == 0 || !self.send(&line, false) {
                return Ok(());
            }
            // The offset in the log is unknown, so a retry skips the output written during the interruption.
            self.tail = Some(0);
        }
    }

    /// Returns false if the viewer has dropped the channel.
    fn send(&mut self, text: &[u8], is_error: bool) -> bool {
        self.is_reported = is_error;
        let line = LogLine { allocation: Arc::clone(&self.allocation), text: to_plain_text(text), is_error };
        self.lines.send(line).is_ok()
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;
    use std::os::unix::net::UnixListener;

    use super::*;
    use crate::command::tests::agent;

    fn source(allocation: &str) -> LogSource {
        LogSource { allocation: allocation.to_owned(), follow: true, tail: Some(5) }
    }

    #[test]
    fn outage_is_reported_once_and_retry_repeats_no_line() {
        let dir = tempfile::tempdir().expect("a folder");
        let mut answers = [Some("one\n"), None, None, Some("two\n")].into_iter();
        let requests = agent(dir.path(), move |_| answers.next().flatten().map(str::to_owned));
        let (mut follower, lines) = LogFollower::new(&crate::client::local(dir.path()));
        follower.set_sources(vec![source("a1"), source("a1")]);
        let errors: Vec<bool> = lines.iter().take(3).map(|line| line.is_error).collect();
        assert_eq!(errors, [false, true, false]);
        let resumed: Vec<bool> = requests.iter().take(4).map(|request| request.contains("tail=0")).collect();
        assert_eq!(resumed, [false, true, true, true]);
    }

    #[test]
    fn silent_log_is_closed_when_its_source_is_removed() {
        let dir = tempfile::tempdir().expect("a folder");
        let agent = UnixListener::bind(dir.path().join("dunlin.sock")).expect("a socket");
        let (mut follower, lines) = LogFollower::new(&crate::client::local(dir.path()));
        follower.set_sources(vec![source("a1")]);
        let (mut connection, _) = agent.accept().expect("a connection");
        connection.write_all(b"HTTP/1.1 200 OK\r\n\r\n\x1b[31mred\n").expect("room");
        assert_eq!(lines.recv().expect("a line").text, "red");
        follower.set_sources(Vec::new());
        connection.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        connection.read_to_end(&mut Vec::new()).expect("the follower closes the connection");
    }
}
