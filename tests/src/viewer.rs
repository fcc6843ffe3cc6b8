//! A client of `GET /v1/changes` that keeps the tables, as a page or a terminal would.

use std::collections::BTreeMap;
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Shutdown;
use std::os::unix::net::UnixStream;
use std::sync::Arc;

use parking_lot::Mutex;
use serde_json::Value;

use crate::cluster::{Node, TIMEOUT};
use crate::wait::until;

/// What a viewer has received up to a `synced` event.
#[derive(Clone, Debug, Default)]
pub struct Received {
    /// The rows by topic and key.
    pub tables: BTreeMap<String, BTreeMap<String, Value>>,
    /// The id of that event.
    pub id: String,
    /// The number of `reset` events.
    pub resets: usize,
    /// The topic and the key of each row that was sent, in order.
    pub sent: Vec<(String, String)>,
}

impl Received {
    /// The rows of a topic, in the order of their keys.
    #[must_use]
    pub fn rows(&self, topic: &str) -> Vec<Value> {
        self.tables.get(topic).into_iter().flat_map(BTreeMap::values).cloned().collect()
    }

    /// Applies the lines of a stream, and calls `synced` after each such event.
    ///
    /// # Panics
    /// If the data of an event is not JSON.
    pub fn read(&mut self, lines: impl Iterator<Item = String>, mut synced: impl FnMut(&Self)) {
        let mut event = String::new();
        for line in lines {
            match (line.split_once(": "), event.as_str()) {
                (Some(("event", name)), _) => event = name.to_owned(),
                (Some(("id", id)), _) => self.id = id.to_owned(),
                (Some(("data", _)), "reset") => (self.tables, self.resets) = (BTreeMap::new(), self.resets + 1),
                (Some(("data", data)), "rows") => self.apply(&serde_json::from_str(data).expect("JSON")),
                (Some(("data", _)), "synced") => synced(self),
                _ => {}
            }
        }
    }

    fn apply(&mut self, data: &Value) {
        let topic = data["topic"].as_str().expect("a topic");
        let table = self.tables.entry(topic.to_owned()).or_default();
        for (key, row) in data["put"].as_object().expect("rows") {
            self.sent.push((topic.to_owned(), key.clone()));
            table.insert(key.clone(), row.clone());
        }
        for key in data["delete"].as_array().expect("keys").iter().filter_map(Value::as_str) {
            table.remove(key);
        }
    }
}

/// Requests the stream from a node. HTTP/1.0 spares the reader the chunked encoding.
///
/// # Panics
/// If the agent does not run.
#[must_use]
pub fn request(node: &Node, query: &str, headers: &str) -> UnixStream {
    let mut socket = UnixStream::connect(node.dir.join("dunlin.sock")).expect("the socket");
    write!(socket, "GET /v1/changes{query} HTTP/1.0\r\n{headers}\r\n").expect("a request");
    socket
}

/// An open stream. Dropping it closes the connection.
#[derive(Debug)]
pub struct Viewer {
    socket: UnixStream,
    received: Arc<Mutex<Option<Received>>>,
}

impl Viewer {
    /// Opens the stream of a node, with a query such as `?topics=nodes`.
    #[must_use]
    pub fn open(node: &Node, query: &str) -> Self {
        Self::follow(request(node, query, ""), Received::default())
    }

    /// Reconnects as a browser does, with what an earlier viewer had received.
    #[must_use]
    pub fn resume(node: &Node, before: Received) -> Self {
        let socket = request(node, "", &format!("Last-Event-ID: {}\r\n", before.id));
        Self::follow(socket, Received { resets: 0, sent: Vec::new(), ..before })
    }

    fn follow(socket: UnixStream, mut current: Received) -> Self {
        let received = Arc::new(Mutex::new(None));
        let reader = socket.try_clone().expect("a second handle");
        let shared = Arc::clone(&received);
        std::thread::spawn(move || {
            let lines = BufReader::new(reader).lines().map_while(Result::ok);
            current.read(lines, |synced| *shared.lock() = Some(synced.clone()));
        });
        Self { socket, received }
    }

    /// Waits until `probe` accepts what the viewer has received.
    ///
    /// # Panics
    /// If that does not happen in time.
    pub fn until<T>(&self, what: &str, mut probe: impl FnMut(Received) -> Result<T, String>) -> T {
        until(what, TIMEOUT, || {
            let received = self.received.lock().clone();
            probe(received.ok_or("nothing is synced yet")?)
        })
    }
}

impl Drop for Viewer {
    fn drop(&mut self) {
        let _closed_already = self.socket.shutdown(Shutdown::Both);
    }
}
