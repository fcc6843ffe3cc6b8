//! Sends many logs over one connection, because a browser opens at most six connections to a server.
//!
//! `GET /logs` streams lines of JSON: first `{"view": ID}`, then one [`LogLine`] each. `POST /logs` sets the
//! allocations that a view reads.

use std::collections::BTreeMap;
use std::io::{self, Read as _, Write};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::mpsc::Receiver;
use std::time::Duration;

use dunlin_api::ReadLogs;
use parking_lot::Mutex;
use serde::Deserialize;

use super::http;
use crate::client::Client;
use crate::command::logs::follower::{LogFollower, LogLine, LogSource};
use crate::command::logs::plain::to_plain_text;
use crate::failure::Failure;

/// How often a silent view sends an empty line. Only a write notices that the browser has left.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// The maximum number of lines per write.
const BATCH: usize = 256;
/// The lines of the excerpt beside a problem.
const EXCERPT_LINES: u64 = 3;
/// The maximum size of that excerpt.
const EXCERPT_BYTES: u64 = 4 * 1024;

/// The body of `POST /logs`.
#[derive(Deserialize)]
pub(super) struct Selection {
    view: u64,
    sources: Vec<LogSource>,
}

/// The open log views. Each has a connection, so the limit on connections bounds their number.
#[derive(Default)]
pub(super) struct LogViews {
    next_id: AtomicU64,
    followers: Mutex<BTreeMap<u64, LogFollower>>,
}

impl LogViews {
    /// Opens a view and streams its lines until the browser disconnects.
    pub(super) fn stream(&self, client: &Client, to: &mut impl Write) -> io::Result<()> {
        let id = self.next_id.fetch_add(1, Ordering::Relaxed);
        let (follower, lines) = LogFollower::new(client);
        self.followers.lock().insert(id, follower);
        let outcome = send_lines(id, &lines, to);
        self.followers.lock().remove(&id);
        outcome
    }

    /// Sets the sources of a view. Returns false if the view is closed.
    pub(super) fn select(&self, Selection { view, sources }: Selection) -> bool {
        self.followers.lock().get_mut(&view).map(|follower| follower.set_sources(sources)).is_some()
    }
}

fn send_lines(id: u64, lines: &Receiver<LogLine>, to: &mut impl Write) -> io::Result<()> {
    http::start_stream(to, "application/x-ndjson")?;
    writeln!(to, r#"{{"view":{id}}}"#)?;
    loop {
        let mut batch = Vec::new();
        for line in lines.recv_timeout(HEARTBEAT).into_iter().chain(lines.try_iter().take(BATCH)) {
            serde_json::to_writer(&mut batch, &line)?;
            batch.push(b'\n');
        }
        to.write_all(if batch.is_empty() { b"\n" } else { &batch })?;
    }
}

/// Reads the end of an allocation's log as plain lines.
pub(super) fn read_last_lines(client: &Client, allocation: &str) -> Result<Vec<String>, Failure> {
    let response = client.stream(ReadLogs {
        allocation: Some(allocation.to_owned()),
        tail: Some(EXCERPT_LINES),
        ..ReadLogs::default()
    })?;
    let mut output = Vec::new();
    response.take(EXCERPT_BYTES).read_to_end(&mut output).map_err(|error| Failure::failed(error.to_string()))?;
    Ok(output.split_inclusive(|byte| *byte == b'\n').map(to_plain_text).collect())
}
