//! Records requests in the audit log.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use dunlin_api::{Params, Route};
use dunlin_core::contract::edits::AccessEdit;
use dunlin_core::contract::{Rejection, RejectionKind};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AuditEntry, Requester, Role};
use dunlin_host::clock;
use parking_lot::Mutex;
use serde_json::Value;
use tokio::sync::{mpsc, oneshot};

use super::caller::Caller;
use crate::access::to_request;
use crate::run::call::LoopHandle;

/// The fields of bodies that the log shows. None of them holds a secret in any route.
const FIELDS: &[&str] = &[
    "stack",
    "project/stack",
    "service",
    "services",
    "only",
    "name",
    "image/name",
    "role",
    "stacks",
    "paths",
    "replicas",
    "node",
    "order",
    "order/undo/to",
    "set",
    "remove",
    "volume",
    "point",
    "to",
    "level",
    "address",
    "registry",
    "zone",
    "what",
    "step",
    "label",
    "labels",
    "on",
    "port",
    "new_key",
    "dry_run",
    "backup",
    "compromised",
];
/// The most characters of an entry's subject, and of one value in it.
const MAX_SUBJECT: usize = 300;
const MAX_VALUE: usize = 120;
/// The most entries that wait for the core. Further ones are only in the agent's own log.
const MAX_WAITING: usize = 1_024;
/// The pause after the core has refused entries, as it does at its limit of writes or with a full disk.
const RETRY_PAUSE: Duration = Duration::from_secs(1);
/// How long a response waits for its entry to be on disk.
const MAX_DELAY: Duration = Duration::from_millis(500);
/// A reader's failed requests get this many entries at once, and then one in each interval.
const FAILURE_BURST: u32 = 100;
const FAILURE_INTERVAL: Duration = Duration::from_secs(1);

/// An entry, and a sender that is dropped after the first attempt to store it.
type Waiting = (AuditEntry, oneshot::Sender<()>);

/// The queue of entries.
#[derive(Clone, Debug)]
pub(super) struct AuditLog {
    queue: mpsc::Sender<Waiting>,
    /// For each user with the role `read`, the time up to which failed requests have used the allowance.
    failures: Arc<Mutex<BTreeMap<String, Instant>>>,
}

impl AuditLog {
    /// Starts the task that writes the entries. It ends when the last copy of the result is dropped.
    pub(super) fn start(handle: LoopHandle, me: NodeId) -> Self {
        let (sender, queue) = mpsc::channel(MAX_WAITING);
        tokio::spawn(write_entries(queue, handle, me));
        Self { queue: sender, failures: Arc::default() }
    }

    /// False if a reader's requests fail too often. Their entries would use up this node's limit of writes.
    fn admit_failure(&self, user: &str, now: Instant) -> bool {
        let mut failures = self.failures.lock();
        failures.retain(|_, used_until| *used_until > now);
        let used_until = failures.entry(user.to_owned()).or_insert(now);
        let is_admitted = *used_until < now + FAILURE_INTERVAL * FAILURE_BURST;
        if is_admitted {
            *used_until += FAILURE_INTERVAL;
        }
        is_admitted
    }

    /// Begins the entry of a request.
    pub(super) async fn begin(&self, by: &Caller, route: &Route, params: &Params) -> OpenEntry {
        let (user, channel) = by.trace().await;
        let subject = Subject::default();
        for param in route.params {
            if let Ok(Some(value)) = params.get::<Option<String>>(param.name) {
                subject.add(param.name, &value);
            }
        }
        let entry = AuditEntry {
            at: clock::wall(),
            user,
            channel,
            node: String::new(),
            action: to_kebab_case(route.name),
            subject: String::new(),
            error: Some("interrupted".to_owned()),
        };
        OpenEntry { log: self.clone(), entry: Some(entry), subject, is_of_reader: by.grant.role < Role::Deploy }
    }
}

async fn write_entries(mut queue: mpsc::Receiver<Waiting>, handle: LoopHandle, me: NodeId) -> Result<(), Rejection> {
    let mut entries = Vec::new();
    loop {
        let mut arrived = Vec::new();
        let room = MAX_WAITING - entries.len();
        if room == 0 {
            tokio::time::sleep(RETRY_PAUSE).await;
        } else if !entries.is_empty() {
            let _has_none = tokio::time::timeout(RETRY_PAUSE, queue.recv_many(&mut arrived, room)).await;
        } else if queue.recv_many(&mut arrived, room).await == 0 {
            return Ok(());
        }
        let node = handle.names(vec![me]).await?.concat();
        entries.extend(arrived.iter().map(|(entry, _)| AuditEntry { node: node.clone(), ..entry.clone() }));
        match handle.request(Requester::default(), to_request(AccessEdit::Audit(entries.clone()))).await {
            // A write that has timed out is still on its way to the disk.
            Err(rejection) if rejection.kind() != RejectionKind::TimedOut && !queue.is_closed() => {}
            Ok(_) | Err(_) => entries.clear(),
        }
    }
}

fn to_kebab_case(name: &str) -> String {
    let letters =
        name.char_indices().flat_map(|(at, c)| (at > 0 && c.is_uppercase()).then_some('-').into_iter().chain([c]));
    letters.collect::<String>().to_lowercase()
}

/// The subject of an entry. A handler finds it in the extensions of its request.
#[derive(Clone, Debug, Default)]
pub(super) struct Subject {
    fields: Arc<Mutex<Vec<String>>>,
    is_exempt: Arc<AtomicBool>,
}

impl Subject {
    /// Gives the request no entry. Call this only once the request is known to be allowed, and to change nothing.
    pub(super) fn exempt(&self) {
        self.is_exempt.store(true, Ordering::Relaxed);
    }

    pub(super) fn add(&self, name: &str, value: &str) {
        let shown =
            value.chars().take(MAX_VALUE).map(|c| if c.is_ascii_graphic() || c.is_alphanumeric() { c } else { '?' });
        self.fields.lock().push(format!("{name}={}", shown.collect::<String>()));
    }

    /// Adds the [`FIELDS`] of a body. Only the names in an object are shown.
    pub(super) fn add_body(&self, body: &Value) {
        for field in FIELDS {
            let value = match body.pointer(&format!("/{field}")) {
                None | Some(Value::Null) => continue,
                Some(Value::Bool(false)) if !["on", "labels"].contains(field) => continue,
                Some(Value::String(text)) => text.clone(),
                Some(Value::Array(items)) => items.iter().filter_map(Value::as_str).collect::<Vec<_>>().join(","),
                Some(Value::Object(items)) => items.keys().map(String::as_str).collect::<Vec<_>>().join(","),
                Some(other) => other.to_string(),
            };
            if !value.is_empty() {
                self.add(field.rsplit('/').next().unwrap_or(field), &value);
            }
        }
    }

    fn to_text(&self) -> String {
        self.fields.lock().join(" ").chars().take(MAX_SUBJECT).collect()
    }
}

/// The entry of a request that has not ended. Dropping it records the request too, because a client that disconnects
/// does not undo its write.
pub(super) struct OpenEntry {
    log: AuditLog,
    entry: Option<AuditEntry>,
    pub(super) subject: Subject,
    is_of_reader: bool,
}

impl OpenEntry {
    /// Records the result. A request that was merely invalid gets no entry.
    pub(super) async fn finish(mut self, error: Option<&Rejection>) {
        use RejectionKind::{BadRequest, NotFound};

        let is_void = error.is_some_and(|error| matches!(error.kind(), BadRequest | NotFound));
        if let Some(entry) = self.take_entry().filter(|_| !is_void) {
            let stored = self.enqueue(AuditEntry { error: error.map(|error| error.code().to_owned()), ..entry });
            let _is_late = tokio::time::timeout(MAX_DELAY, stored).await;
        }
    }

    fn take_entry(&mut self) -> Option<AuditEntry> {
        let entry = self.entry.take()?;
        (!self.subject.is_exempt.load(Ordering::Relaxed)).then_some(entry)
    }

    fn enqueue(&self, mut entry: AuditEntry) -> oneshot::Receiver<()> {
        entry.subject = self.subject.to_text();
        let AuditEntry { user, channel, action, subject, error, .. } = &entry;
        tracing::info!(target: "dunlin::audit", user, ?channel, subject, refusal = error, "{action}");
        let (sender, stored) = oneshot::channel();
        if self.is_of_reader && error.is_some() && !self.log.admit_failure(user, Instant::now()) {
            return stored;
        }
        if self.log.queue.try_send((entry, sender)).is_err() {
            tracing::warn!("the cluster's audit log lacks that request, because this node cannot write");
        }
        stored
    }
}

impl Drop for OpenEntry {
    fn drop(&mut self) {
        if let Some(entry) = self.take_entry() {
            self.enqueue(entry);
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn subject_has_names_and_neither_values_nor_terminal_codes() {
        let subject = Subject::default();
        let services = json!({"db": {"environment": {"A": "hush"}}, "web": {}});
        subject.add_body(&json!({"stack": "a\u{1b}[2J b=c", "services": services, "value": "hush", "url": "hush"}));
        assert_eq!(subject.to_text(), "stack=a?[2J?b=c services=db,web");
    }

    #[test]
    fn flood_of_failures_gets_few_entries_and_takes_none_from_another_user() {
        let log = AuditLog { queue: mpsc::channel(1).0, failures: Arc::default() };
        let now = Instant::now();
        let count = |user, at| (0..1_000).filter(|_| log.admit_failure(user, at)).count();
        assert_eq!(count("screen", now), 100);
        assert_eq!(count("ann", now), 100);
        assert_eq!(count("screen", now + 3 * FAILURE_INTERVAL), 3);
    }

    #[test]
    fn dropped_entry_is_recorded() {
        let (sender, mut queue) = mpsc::channel(1);
        let entry = json!({"at": 1, "user": "ann", "channel": "Socket", "node": "", "action": "", "subject": ""});
        drop(OpenEntry {
            log: AuditLog { queue: sender, failures: Arc::default() },
            entry: serde_json::from_value(entry).ok(),
            subject: Subject::default(),
            is_of_reader: false,
        });
        assert_eq!(queue.try_recv().unwrap().0.user, "ann");
    }
}
