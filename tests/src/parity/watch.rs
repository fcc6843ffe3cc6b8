//! Observes a running cluster from outside: every agent's events, stale DNS answers, and the times when all nodes
//! agree.
//!
//! Observing costs the agents little. They push their events. Polling runs only while a measurement is pending, and
//! stops at the first agent that has not converged.

use std::collections::{BTreeMap, BTreeSet};
use std::io::{BufRead as _, BufReader, Write as _};
use std::net::Ipv4Addr;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;
use serde_json::Value;

use super::harness::Harness;
use crate::query;

/// How many times a follower tries to connect to an agent that is starting.
const TRIES: u32 = 400;
/// The pause between two connection attempts.
const PAUSE: Duration = Duration::from_millis(25);

/// Milliseconds since 1970. All agents and the harness share this clock.
#[must_use]
pub fn now_ms() -> u64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    u64::try_from(since.as_millis()).unwrap_or(u64::MAX)
}

/// An event that the agent of host `by` reported.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Event {
    /// The host that reported the event.
    pub by: usize,
    /// The time on the shared clock.
    pub at_ms: u64,
    /// `member`, `allocation`, ...
    pub kind: String,
    /// The name of the node that it is about.
    pub node: String,
    /// The replica that it is about.
    pub replica: String,
    /// The new state of the member or the new phase of the allocation; empty for other events.
    pub state: String,
}

impl Event {
    fn read(by: usize, row: &Value) -> Self {
        let text = |key: &str| row[key].as_str().unwrap_or_default().to_owned();
        let state = text(if row["kind"] == "member" { "state" } else { "phase" });
        let at_ms = row["at"].as_u64().unwrap_or(0);
        Self { by, at_ms, kind: text("kind"), node: text("node"), replica: text("replica"), state }
    }
}

/// Collects the events of all agents.
#[derive(Clone, Debug, Default)]
pub struct Events {
    all: Arc<Mutex<Vec<Event>>>,
    /// The processes that are followed, by host.
    followed: BTreeMap<usize, u32>,
}

impl Events {
    /// Follows each running agent's events until it exits. Skips agents that are already followed.
    pub fn follow(&mut self, harness: &Harness) {
        for n in harness.up() {
            let node = &harness.cluster.nodes[n];
            let Some(pid) = node.pid().filter(|pid| self.followed.get(&n) != Some(pid)) else { continue };
            self.followed.insert(n, pid);
            let all = self.clone();
            let socket = node.dir.join("dunlin.sock");
            std::thread::spawn(move || all.listen(n, &socket));
        }
    }

    fn listen(&self, n: usize, socket: &Path) {
        let tries = std::iter::repeat_with(|| UnixStream::connect(socket)).take(usize::try_from(TRIES).unwrap_or(1));
        let mut reached = tries.filter_map(|tried| tried.map_err(|_| std::thread::park_timeout(PAUSE)).ok());
        let Some(mut stream) = reached.next() else { return };
        let request = "GET /v1/events?follow=true HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n";
        if stream.write_all(request.as_bytes()).is_err() {
            return;
        }
        for line in BufReader::new(stream).lines().map_while(Result::ok) {
            if let Some(row) = line.strip_prefix("data:").and_then(|data| serde_json::from_str(data).ok()) {
                self.all.lock().push(Event::read(n, &row));
            } else if line.starts_with(':') && line.ends_with("events missed") {
                self.all.lock().push(Event::read(n, &serde_json::json!({"kind": "missed"})));
            }
        }
    }

    /// All events, in time order.
    ///
    /// # Panics
    /// If an agent dropped events because we read too slowly. The figures would then be wrong.
    #[must_use]
    pub fn all(&self) -> Vec<Event> {
        let mut all: Vec<Event> = self.all.lock().clone();
        let missed: Vec<&Event> = all.iter().filter(|event| event.kind == "missed").collect();
        assert!(missed.is_empty(), "events were missed: {missed:?}");
        all.sort_by_key(|event| event.at_ms);
        all
    }
}

/// Measures how long DNS answers still contain a dead host's address.
#[derive(Debug, Default)]
pub struct StaleAnswers {
    since_ms: u64,
    /// The answers that are still stale, as (server's host, service, address).
    answering: BTreeSet<(usize, String, Ipv4Addr)>,
    /// How long each answer stayed stale, in milliseconds.
    pub gone: Vec<u64>,
}

impl StaleAnswers {
    /// Starts watching every answer that contains the address of one of these dead hosts.
    pub fn watch_dead_hosts(&mut self, harness: &Harness, hosts: &[usize], services: &[String], at_ms: u64) {
        self.since_ms = at_ms;
        let dead: Vec<Ipv4Addr> = hosts.iter().map(|n| harness.cluster.nodes[*n].address).collect();
        for by in harness.up() {
            for service in services {
                let found = query::addresses(query::server(&harness.cluster, by), service).unwrap_or_default();
                let stale = found.into_iter().filter(|address| dead.contains(address));
                self.answering.extend(stale.map(|address| (by, service.clone(), address)));
            }
        }
    }

    /// True while a server still gives a stale answer.
    #[must_use]
    pub fn is_pending(&self) -> bool {
        !self.answering.is_empty()
    }

    /// Repeats the queries whose answers were stale.
    pub fn poll(&mut self, harness: &Harness) {
        let asked: BTreeSet<(usize, String)> =
            self.answering.iter().map(|(by, service, _)| (*by, service.clone())).collect();
        for (by, service) in asked {
            // A missing answer proves nothing, so the next poll retries.
            let Ok(found) = query::addresses(query::server(&harness.cluster, by), &service) else { continue };
            let after = now_ms() - self.since_ms;
            let before = self.answering.len();
            self.answering.retain(|(who, what, address)| (*who, what) != (by, &service) || found.contains(address));
            self.gone.extend(std::iter::repeat_n(after, before - self.answering.len()));
        }
    }

    /// Stops watching the remaining answers.
    pub fn close(&mut self) {
        self.answering.clear();
    }
}

/// Measures how long it takes until all nodes agree on membership and on state.
#[derive(Debug, Default)]
pub struct Agreement {
    members_since_ms: Option<u64>,
    state_since_ms: Option<u64>,
    /// The (start, end) times from a membership change until all nodes know of it.
    pub members: Vec<(u64, u64)>,
    /// The (start, end) times from a write or a heal until all states are equal.
    pub state: Vec<(u64, u64)>,
}

impl Agreement {
    /// Starts a measurement at a membership change.
    pub const fn members_changed(&mut self, at_ms: u64) {
        self.members_since_ms = Some(at_ms);
    }

    /// Starts a measurement at a write or at the end of a partition.
    pub const fn state_changed(&mut self, at_ms: u64) {
        self.state_since_ms = Some(at_ms);
    }

    /// True while a measurement is pending.
    #[must_use]
    pub const fn is_pending(&self) -> bool {
        self.members_since_ms.is_some() || self.state_since_ms.is_some()
    }

    /// Completes each pending measurement on which all nodes agree.
    pub fn poll(&mut self, harness: &Harness) {
        if let Some(since) = self.members_since_ms
            && harness.up().into_iter().all(|n| has_correct_membership(harness, n))
        {
            self.members.push((since, now_ms()));
            self.members_since_ms = None;
        }
        if let Some(since) = self.state_since_ms
            && states_are_equal(harness)
        {
            self.state.push((since, now_ms()));
            self.state_since_ms = None;
        }
    }
}

/// True if node `n` counts as many members alive as it can reach, and suspects none.
fn has_correct_membership(harness: &Harness, n: usize) -> bool {
    let there = harness.up().into_iter().filter(|other| *other == n || harness.can_reach(n, *other)).count();
    let Ok(status) = query::agent(&harness.cluster, n, "status") else { return false };
    let count = |state: &str| status["members"][state].as_u64().and_then(|n| usize::try_from(n).ok());
    count("alive") == Some(there) && count("suspect") == Some(0)
}

fn states_are_equal(harness: &Harness) -> bool {
    let mut first = None;
    harness.up().into_iter().filter(|n| !harness.is_paused(*n)).all(|n| {
        let Ok(status) = query::agent(&harness.cluster, n, "status") else { return false };
        let hash = status["state_hash"].as_str().unwrap_or_default().to_owned();
        *first.get_or_insert_with(|| hash.clone()) == hash
    })
}
