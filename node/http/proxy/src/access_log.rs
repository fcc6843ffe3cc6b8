//! The access log of one node: one line for each request, with tabs between its fields.
//!
//! Two files take turns, because a process without rights can truncate a file but not create one. A thread writes them,
//! and a slow or full disk loses lines and delays no request. Queries are left out, since they often hold tokens.

use std::cell::{Cell, RefCell};
use std::fmt::NumBuffer;
use std::fs::{self, File};
use std::io::{self, Write as _};
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::Path;
use std::sync::mpsc::{Receiver, SyncSender, sync_channel};
use std::time::{Duration, SystemTime};

use serde::{Deserialize, Serialize};

use crate::headers::Visitor;

const FILES: [&str; 2] = ["access-0.log", "access-1.log"];
/// The size at which the other file takes over. That is about 70,000 requests.
const MAX_FILE: u64 = 8 << 20;
/// The bytes that go to the writer at once, and the most such batches that wait for it.
const BATCH: usize = 64 << 10;
const MAX_BATCHES: usize = 32;
/// The most bytes of a field that a client chooses.
const MAX_FIELD: usize = 512;

/// One request in the log.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Line {
    /// When it ended, in microseconds since 1970.
    pub at_us: u64,
    /// The status of its response.
    pub status: u16,
    /// Its duration, in microseconds.
    pub duration_us: u64,
    /// The bytes of its response's body.
    pub bytes: u64,
    /// The address of its client.
    pub client: String,
    /// Its method.
    pub method: String,
    /// `http` or `https`.
    pub scheme: String,
    /// Its host name.
    pub host: String,
    /// Its path.
    pub path: String,
    /// The service of its route; empty if it had none.
    pub service: String,
    /// The address of the replica that answered; empty if the proxy did.
    pub replica: String,
    /// Why the proxy has answered with 502: `no-connection`, `no-answer` or `no-login-server`. It is `no-password` for
    /// a 401 that asks for a password which the client has not tried, and otherwise empty.
    pub fault: String,
}

impl Line {
    fn parse(text: &str) -> Option<Self> {
        let mut fields = text.strip_suffix('\n')?.split('\t');
        let line = Self {
            at_us: fields.next()?.parse().ok()?,
            status: fields.next()?.parse().ok()?,
            duration_us: fields.next()?.parse().ok()?,
            bytes: fields.next()?.parse().ok()?,
            client: fields.next()?.to_owned(),
            method: fields.next()?.to_owned(),
            scheme: fields.next()?.to_owned(),
            host: fields.next()?.to_owned(),
            path: fields.next()?.to_owned(),
            service: fields.next()?.to_owned(),
            replica: fields.next()?.to_owned(),
            fault: fields.next()?.to_owned(),
        };
        fields.next().is_none().then_some(line)
    }
}

/// The last `count` wanted lines that are later than `after_us`, oldest first.
pub fn read(folder: &Path, after_us: u64, count: usize, is_wanted: impl Fn(&Line) -> bool) -> Vec<Line> {
    let mut found = Vec::new();
    for name in FILES {
        let bytes = fs::read(folder.join(name)).unwrap_or_default();
        let lines = bytes.split_inclusive(|byte| *byte == b'\n').rev();
        let lines = lines.filter_map(|line| Line::parse(&String::from_utf8_lossy(line)));
        found.extend(lines.take_while(|line| line.at_us > after_us).filter(&is_wanted).take(count));
    }
    found.sort_by_key(|line| line.at_us);
    found.split_off(found.len().saturating_sub(count))
}

/// Opens both files. The one that was written last comes first.
pub(crate) fn open(folder: &Path) -> io::Result<[File; 2]> {
    let [one, other] = FILES.map(|name| File::options().create(true).append(true).mode(0o600).open(folder.join(name)));
    let mut files = [one?, other?];
    files.sort_by_key(|file| std::cmp::Reverse(file.metadata().and_then(|it| it.modified()).ok()));
    Ok(files)
}

/// The fields of a line that describe the request.
pub(crate) fn summarize(visitor: &Visitor, method: &str, host: &str, path: &str) -> Vec<u8> {
    let mut summary = Vec::with_capacity(128);
    summary.extend_from_slice(visitor.address_text.as_bytes());
    for field in [method, visitor.scheme(), host, path] {
        summary.push(b'\t');
        summary.extend(field.as_bytes()[..field.len().min(MAX_FIELD)].iter().map(|byte| *byte.max(&b' ')));
    }
    summary
}

/// The fields of a line that describe the response.
pub(crate) struct Outcome<'a> {
    pub(crate) status: u16,
    pub(crate) duration: Duration,
    pub(crate) bytes: u64,
    pub(crate) service: &'a str,
    pub(crate) replica: &'a str,
    pub(crate) fault: &'a str,
}

pub(crate) struct AccessLog {
    batch: RefCell<Vec<u8>>,
    writer: SyncSender<Vec<u8>>,
    last_us: Cell<u64>,
}

impl AccessLog {
    pub(crate) fn start(files: [File; 2]) -> io::Result<Self> {
        let (writer, batches) = sync_channel(MAX_BATCHES);
        std::thread::Builder::new().name("access-log".to_owned()).spawn(move || write(files, &batches))?;
        Ok(Self { batch: RefCell::default(), writer, last_us: Cell::default() })
    }

    pub(crate) fn record(&self, summary: &[u8], outcome: &Outcome<'_>) {
        let micros = |time: Duration| u64::try_from(time.as_micros()).unwrap_or(u64::MAX);
        let now = micros(SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default());
        // A follower continues after a time, so two lines must not share one.
        self.last_us.update(|last| if now == last { now + 1 } else { now });
        let mut batch = self.batch.borrow_mut();
        for number in [self.last_us.get(), outcome.status.into(), micros(outcome.duration), outcome.bytes] {
            batch.extend_from_slice(number.format_into(&mut NumBuffer::new()).as_bytes());
            batch.push(b'\t');
        }
        batch.extend_from_slice(summary);
        for field in [outcome.service, outcome.replica, outcome.fault] {
            batch.push(b'\t');
            batch.extend_from_slice(field.as_bytes());
        }
        batch.push(b'\n');
        if batch.len() >= BATCH {
            drop(batch);
            self.flush();
        }
    }

    /// Passes the waiting lines to the writer. Returns true if there were none.
    pub(crate) fn flush(&self) -> bool {
        let batch = self.batch.take();
        let is_empty = batch.is_empty();
        if !is_empty {
            let _disk_is_slow = self.writer.try_send(batch);
        }
        is_empty
    }
}

fn write(mut files: [File; 2], batches: &Receiver<Vec<u8>>) {
    let is_full = |file: &File| file.metadata().is_ok_and(|it| it.len() >= MAX_FILE);
    for batch in batches {
        if is_full(&files[0]) {
            files.reverse();
            // A retired process shares the files, and the other process may have begun this one already.
            if is_full(&files[0]) {
                let _next_batch_tries_again = files[0].set_len(0);
            }
        }
        let _disk_is_full = files[0].write_all(&batch);
    }
}
