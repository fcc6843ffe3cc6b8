//! Gives a command that waits the current rows of some listings, and wakes it when they change.
//!
//! The first read is a plain listing, so a command that has nothing to wait for opens no stream. The first wait opens
//! the stream of changes. If the agent has too many streams open, the listings are polled.

use std::collections::BTreeMap;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use dunlin_api::{
    Endpoint as _, ListAllocations, ListEvents, ListNodes, ListProblems, ListRollouts, ListServices, ListStacks, Topic,
    read_lenient,
};
use parking_lot::{Condvar, Mutex};
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::output::{RESTART_TIMEOUT, get_with_retry};
use crate::changes::{Changes, Message};
use crate::client::Client;
use crate::failure::{Cause, Failure, Kind};

/// The shortest and the longest pause between two polls.
const SHORTEST_PAUSE: Duration = Duration::from_millis(100);
const LONGEST_PAUSE: Duration = Duration::from_secs(5);
/// How long a command sleeps at most before it checks its own timeouts.
pub(super) const TICK: Duration = Duration::from_millis(250);

/// Selects the rows that a command needs.
type Filter = Arc<dyn Fn(&Value) -> bool + Send + Sync>;

/// The state of the connection.
enum Link {
    Opening,
    Open,
    Lost(Failure),
    /// The agent has too many streams open.
    Polling,
}

/// The rows as of the last `synced` event.
struct Mirror {
    tables: BTreeMap<Topic, BTreeMap<String, Value>>,
    link: Link,
    /// True if the rows changed since the last wait.
    has_changed: bool,
    synced_at: Instant,
}

/// The mirror, and the signal that it has changed.
type Shared = (Mutex<Mirror>, Condvar);

/// Follows some listings of one agent.
pub(super) struct Watch {
    client: Client,
    topics: &'static [Topic],
    at_least: Option<u64>,
    /// The only service whose allocations are listed.
    service: Option<String>,
    /// The stacks, services or replicas whose allocations are listed. Empty for all.
    names: Vec<String>,
    filter: Filter,
    shared: Option<Arc<Shared>>,
    /// The time that the listings took since the last wait.
    spent: Duration,
}

impl Watch {
    /// Prepares to follow these topics. All rows will include the write with the stamp `at_least`.
    pub(super) fn new(client: &Client, topics: &'static [Topic], at_least: Option<u64>) -> Self {
        let filter = Arc::new(|_: &Value| true);
        Self {
            client: client.clone(),
            topics,
            at_least,
            service: None,
            names: Vec::new(),
            filter,
            shared: None,
            spent: Duration::ZERO,
        }
    }

    /// Prepares to follow the allocations of one service.
    pub(super) fn for_service(client: &Client, service: &str) -> Self {
        let name = service.to_owned();
        let watch = Self::new(client, &[Topic::Allocations], None).with_filter(move |row| row["service"] == *name);
        Self { service: Some(service.to_owned()), ..watch }
    }

    /// Lets a listing leave out the allocations of other stacks and services. The stream still has them.
    pub(super) fn with_names(self, names: &[String]) -> Self {
        Self { names: names.to_vec(), ..self }
    }

    /// Lets the stream drop the other rows, to save memory. A listing still has them.
    pub(super) fn with_filter(self, filter: impl Fn(&Value) -> bool + Send + Sync + 'static) -> Self {
        Self { filter: Arc::new(filter), ..self }
    }

    /// True if each read is a request to the agent.
    pub(super) fn is_polling(&self) -> bool {
        self.shared.as_deref().is_none_or(|shared| matches!(shared.0.lock().link, Link::Polling))
    }

    /// The current rows of a topic.
    ///
    /// # Errors
    /// A listing is needed, and the agent stays unreachable.
    pub(super) fn rows<T: DeserializeOwned + Default>(&mut self, topic: Topic) -> Result<Vec<T>, Failure> {
        if let Some(shared) = self.shared.as_deref().filter(|_| !self.is_polling()) {
            return Ok(shared
                .0
                .lock()
                .tables
                .get(&topic)
                .into_iter()
                .flat_map(BTreeMap::values)
                .map(read_lenient)
                .collect());
        }
        let began = Instant::now();
        let list = self.fetch(topic);
        self.spent += began.elapsed();
        Ok(read_lenient(&list?))
    }

    fn fetch(&self, topic: Topic) -> Result<Value, Failure> {
        let client = &self.client.at_least(self.at_least);
        match topic {
            Topic::Nodes => get_with_retry(client, ListNodes.untyped()),
            Topic::Stacks => get_with_retry(client, ListStacks.untyped()),
            Topic::Services => get_with_retry(client, ListServices.untyped()),
            Topic::Allocations => {
                let listing =
                    ListAllocations { service: self.service.clone(), ..ListAllocations::matching(&self.names) };
                get_with_retry(client, listing.untyped())
            }
            Topic::Rollouts => get_with_retry(client, ListRollouts.untyped()),
            Topic::Problems => get_with_retry(client, ListProblems.untyped()),
            Topic::Events => get_with_retry(client, ListEvents { follow: false }.untyped()),
        }
    }

    /// Waits until the rows may have changed, or for `longest`. Returns false if they have not changed.
    ///
    /// It waits longer while the agent restarts, so that the caller never decides on outdated rows.
    ///
    /// # Errors
    /// The agent stays unreachable or silent.
    pub(super) fn wait(&mut self, longest: Duration) -> Result<bool, Failure> {
        let shared = match &self.shared {
            Some(shared) => Arc::clone(shared),
            None => Arc::clone(self.shared.insert(self.open())),
        };
        let began = Instant::now();
        let mut mirror = shared.0.lock();
        loop {
            let left = longest.saturating_sub(began.elapsed());
            let is_overdue = mirror.synced_at.elapsed() > RESTART_TIMEOUT;
            let timeout = match &mirror.link {
                Link::Polling => break,
                Link::Lost(failure) if is_overdue || failure.cause == Cause::NotLoggedIn => return Err(failure.clone()),
                // A command that was suspended gives its stream some time to catch up.
                Link::Opening | Link::Open if is_overdue && began.elapsed() > LONGEST_PAUSE => {
                    let what = format!("the agent has sent nothing for {} s", RESTART_TIMEOUT.as_secs());
                    return Err(Failure::new(Kind::TimedOut, what, "check its process and its log"));
                }
                Link::Open if is_overdue => TICK,
                Link::Open if mirror.has_changed || left.is_zero() => {
                    return Ok(std::mem::take(&mut mirror.has_changed));
                }
                Link::Open => left,
                Link::Opening | Link::Lost(_) => TICK,
            };
            shared.1.wait_for(&mut mirror, timeout);
        }
        // Poll less often if the agent is slow, as it is with many services.
        let pause = (std::mem::take(&mut self.spent) * 4).min(LONGEST_PAUSE);
        std::thread::sleep(pause.max(SHORTEST_PAUSE.min(longest)));
        Ok(true)
    }

    fn open(&self) -> Arc<Shared> {
        let mirror =
            Mirror { tables: BTreeMap::new(), link: Link::Opening, has_changed: true, synced_at: Instant::now() };
        let shared = Arc::new((Mutex::new(mirror), Condvar::new()));
        let changes = Changes::new(&self.client.at_least(self.at_least), self.topics);
        let weak = Arc::downgrade(&shared);
        let filter = Arc::clone(&self.filter);
        std::thread::spawn(move || follow(changes, &weak, &filter));
        shared
    }
}

/// Applies the stream to the mirror, until the watch is dropped or the agent refuses the stream.
fn follow(mut changes: Changes, shared: &Weak<Shared>, filter: &Filter) {
    let mut is_reset = false;
    let mut edits = Vec::new();
    loop {
        let link = match changes.next_message() {
            Message::Reset => {
                is_reset = true;
                edits = Vec::new();
                continue;
            }
            Message::Rows { topic, put, delete } => {
                edits.extend(put.into_iter().map(|(key, row)| (topic, key, Some(row).filter(|row| filter(row)))));
                edits.extend(delete.into_iter().map(|key| (topic, key, None)));
                continue;
            }
            Message::Synced { .. } => Link::Open,
            Message::Lost(failure) if !failure.is_at_stream_limit => Link::Lost(failure),
            Message::Lost(_) => Link::Polling,
        };
        let Some(shared) = shared.upgrade() else { return };
        let mut mirror = shared.0.lock();
        if matches!(link, Link::Open) {
            mirror.apply(std::mem::take(&mut is_reset), std::mem::take(&mut edits));
        }
        mirror.link = link;
        shared.1.notify_all();
        if matches!(mirror.link, Link::Polling) {
            return;
        }
    }
}

impl Mirror {
    /// Sets rows and deletes those without a value, after it has deleted all if `is_reset`.
    fn apply(&mut self, is_reset: bool, edits: Vec<(Topic, String, Option<Value>)>) {
        if is_reset {
            self.tables.clear();
        }
        self.has_changed |= is_reset;
        self.synced_at = Instant::now();
        for (topic, key, row) in edits {
            let table = self.tables.entry(topic).or_default();
            self.has_changed |= table.remove(&key).is_some() || row.is_some();
            table.extend(row.map(|row| (key, row)));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead as _, BufReader, Write as _};
    use std::os::unix::net::{UnixListener, UnixStream};

    use dunlin_api::NodeRow;

    use super::*;
    use crate::command::tests::agent;

    fn names(watch: &mut Watch) -> Vec<String> {
        watch.rows::<NodeRow>(Topic::Nodes).expect("rows").into_iter().map(|row| row.name).collect()
    }

    #[test]
    fn older_agent_is_polled() {
        let dir = tempfile::tempdir().expect("a folder");
        let requests = agent(dir.path(), |_| Some(r#"[{"name": "oslo"}]"#.to_owned()));
        let mut watch = Watch::new(&crate::client::local(dir.path()), &[Topic::Nodes], Some(7));
        assert!(watch.wait(Duration::ZERO).expect("an answer") && watch.is_polling());
        assert_eq!(names(&mut watch), ["oslo"]);
        assert!(requests.recv().expect("a request").contains("/v1/nodes?at_least=7 "));
    }

    #[test]
    fn agent_with_too_many_streams_is_polled() {
        let dir = tempfile::tempdir().expect("a folder");
        let socket = UnixListener::bind(dir.path().join("dunlin.sock")).expect("a socket");
        let agent = std::thread::spawn(move || {
            let (mut stream, _) = socket.accept().expect("a connection");
            BufReader::new(&stream).lines().map_while(Result::ok).take_while(|line| !line.is_empty()).for_each(drop);
            let body = r#"{"error": "busy", "kind": "too-many", "reason": "too-many-streams"}"#;
            write!(stream, "HTTP/1.1 429 Too Many Requests\r\n\r\n{body}").expect("room");
        });
        let mut watch = Watch::new(&crate::client::local(dir.path()), &[Topic::Nodes], None);
        assert!(watch.wait(Duration::ZERO).expect("an answer") && watch.is_polling());
        agent.join().expect("a request");
    }

    /// Answers one request with these events. Returns the request line and the open connection.
    fn serve(socket: &UnixListener, events: &str) -> (String, UnixStream) {
        let (mut stream, _) = socket.accept().expect("a connection");
        let lines = BufReader::new(&stream).lines().map_while(Result::ok);
        let head: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        write!(stream, "HTTP/1.1 200 OK\r\n\r\n{events}").expect("room");
        (head.into_iter().next().unwrap_or_default(), stream)
    }

    #[test]
    fn lost_stream_resumes_and_unfinished_batch_is_never_shown() {
        let dir = tempfile::tempdir().expect("a folder");
        let socket = UnixListener::bind(dir.path().join("dunlin.sock")).expect("a socket");
        let put = |name: &str| {
            format!("event: rows\ndata: {{\"topic\":\"nodes\",\"put\":{{\"{name}\":{{\"name\":\"{name}\"}}}}}}\n\n")
        };
        let agent = std::thread::spawn(move || {
            let reset = "event: reset\ndata: {}\n\n";
            let synced = "event: synced\nid: a-1\ndata: {}\n\n";
            drop(serve(&socket, &[reset, &put("oslo"), synced].concat()));
            let (second, _) = serve(&socket, &put("half"));
            (second, serve(&socket, &[reset, &put("rome"), synced].concat()))
        });
        let mut watch = Watch::new(&crate::client::local(dir.path()), &[Topic::Nodes], None);
        loop {
            watch.wait(TICK).expect("an agent");
            match names(&mut watch).join(" ").as_str() {
                "rome" => break,
                other => assert_eq!(other, "oslo"),
            }
        }
        let (second, (third, _open)) = agent.join().expect("three requests");
        assert!(second.contains("since=a-1"), "{second}");
        assert!(!third.contains("since="), "{third}");
    }
}
