//! Decides whether an agent is healthy ("well") after a restart.
//!
//! The decision compares `GET /v1/status` and `GET /v1/allocations` before and after. It uses only fields that every
//! release has, because the two sides are different builds.

use std::io::{self, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::time::Duration;

use dunlin_gossip::model::Phase;
use serde::Deserialize;
use serde::de::DeserializeOwned;

/// How long a new agent must stay well. It catches a crash on the first records or health checks. A guess.
const SETTLE: Duration = Duration::from_secs(3);
/// How long a new agent may be silent. A start waits up to 5 s for the container engine.
const MAX_SILENCE: Duration = Duration::from_secs(20);
/// The interval between two observations.
pub const POLL: Duration = Duration::from_millis(250);
/// The timeout of one request to the agent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The largest response that is read.
const MAX_RESPONSE: u64 = 64 << 20;

/// The fields of `GET /v1/status` that show an agent's health.
#[derive(Clone, Debug, Deserialize)]
pub struct Status {
    /// The node's id.
    pub node: String,
    /// The node's name.
    pub name: String,
    adopted: bool,
    synced: bool,
    members: Members,
}

#[derive(Clone, Copy, Debug, Deserialize)]
struct Members {
    alive: usize,
}

impl Status {
    /// True once the agent has adopted its workloads and has synced with the cluster.
    #[must_use]
    pub const fn is_up(&self) -> bool {
        self.adopted && self.synced
    }

    /// True if the agent sees another member alive.
    #[must_use]
    pub const fn has_peers(&self) -> bool {
        self.members.alive > 1
    }
}

/// The fields of a row of `GET /v1/allocations` that show whether a replica was disturbed.
#[derive(Clone, PartialEq, Eq, Debug, Deserialize)]
pub struct Allocation {
    id: String,
    replica: String,
    node_id: String,
    revision: String,
    phase: String,
    ready: bool,
    restarts: u32,
}

/// Why an agent is not well.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
pub enum Symptom {
    /// The API does not answer.
    #[error("the agent does not answer")]
    Silent,
    /// The agent is still starting.
    #[error("the agent has not adopted its workloads or synced with the cluster")]
    Starting,
    /// The agent had peers, and has none now.
    #[error("the agent reaches no peer")]
    Alone,
    /// A replica that was ready is not.
    #[error("{0} is not ready")]
    NotReady(String),
    /// A replica that was ready has been started again. Waiting does not cure that.
    #[error("{0} was restarted instead of adopted")]
    Restarted(String),
}

/// Counts the replicas that were ready before an agent restart, by their state after it.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct Adoption {
    /// Replicas that run on undisturbed.
    pub adopted: usize,
    /// Replicas that have finished, or were replaced, moved or removed. Deploys and jobs go on during an upgrade, so
    /// this is no failure.
    pub gone: usize,
}

/// The state of a node before its agent restarts.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Baseline {
    had_peers: bool,
    ready: Vec<Allocation>,
}

impl Baseline {
    /// Records the ready replicas of the node with the id `node`.
    #[must_use]
    pub fn new(node: &str, had_peers: bool, mut allocations: Vec<Allocation>) -> Self {
        allocations.retain(|allocation| allocation.node_id == node && allocation.ready);
        Self { had_peers, ready: allocations }
    }

    /// Compares the node's present state with this one.
    ///
    /// # Errors
    /// The first symptom.
    pub fn compare(&self, is_up: bool, has_peers: bool, now: &[Allocation]) -> Result<Adoption, Symptom> {
        if !is_up {
            return Err(Symptom::Starting);
        }
        if self.had_peers && !has_peers {
            return Err(Symptom::Alone);
        }
        let mut adoption = Adoption::default();
        for old in &self.ready {
            let is_successor = |new: &Allocation| {
                (&new.replica, &new.node_id, &new.revision) == (&old.replica, &old.node_id, &old.revision)
            };
            match now.iter().find(|new| new.id == old.id) {
                Some(new) if new.restarts > old.restarts => return Err(Symptom::Restarted(old.replica.clone())),
                Some(new) if new.ready => adoption.adopted += 1,
                Some(new) if matches!(Phase::parse(&new.phase), Some(Phase::Stopping | Phase::Exited)) => {
                    adoption.gone += 1
                }
                Some(_) => return Err(Symptom::NotReady(old.replica.clone())),
                None if now.iter().any(is_successor) => return Err(Symptom::Restarted(old.replica.clone())),
                None => adoption.gone += 1,
            }
        }
        Ok(adoption)
    }

    /// Asks the agent of this data directory for its state, and compares that with this one. Blocks for a few seconds
    /// at most.
    ///
    /// # Errors
    /// The first symptom.
    pub fn observe(&self, data_dir: &Path) -> Result<Adoption, Symptom> {
        let status: Status = get(data_dir, "status").map_err(|_| Symptom::Silent)?;
        let allocations: Vec<Allocation> = get(data_dir, "allocations").map_err(|_| Symptom::Silent)?;
        self.compare(status.is_up(), status.has_peers(), &allocations)
    }
}

/// Reads a listing from the agent's socket. Listings have a known length, so their responses are not chunked.
fn get<T: DeserializeOwned>(data_dir: &Path, listing: &str) -> io::Result<T> {
    let mut socket = UnixStream::connect(data_dir.join("dunlin.sock"))?;
    socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    socket.write_all(format!("GET /v1/{listing} HTTP/1.1\r\nhost: dunlin\r\nconnection: close\r\n\r\n").as_bytes())?;
    let mut response = String::new();
    socket.take(MAX_RESPONSE).read_to_string(&mut response)?;
    let (_head, body) = response.split_once("\r\n\r\n").ok_or(io::ErrorKind::UnexpectedEof)?;
    Ok(serde_json::from_str(body)?)
}

/// Turns a series of observations of a new agent into a verdict.
#[derive(Debug)]
pub struct Probation {
    timeout: Duration,
    last_answer: Duration,
    well_since: Option<Duration>,
}

impl Probation {
    /// Starts a probation in which the agent has `timeout` to become well.
    #[must_use]
    pub const fn new(timeout: Duration) -> Self {
        Self { timeout, last_answer: Duration::ZERO, well_since: None }
    }

    /// Records an observation, `elapsed` after the agent's start. Returns the verdict once there is one.
    pub fn record(&mut self, elapsed: Duration, seen: Result<Adoption, Symptom>) -> Option<Result<Adoption, Symptom>> {
        if seen != Err(Symptom::Silent) {
            self.last_answer = elapsed;
        }
        let is_decided = match &seen {
            Ok(_) => elapsed >= *self.well_since.get_or_insert(elapsed) + SETTLE,
            Err(Symptom::Restarted(_)) => true,
            Err(Symptom::Silent | Symptom::Starting | Symptom::Alone | Symptom::NotReady(_)) => {
                self.well_since = None;
                elapsed >= self.timeout || elapsed >= self.last_answer + MAX_SILENCE
            }
        };
        is_decided.then_some(seen)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn web(id: &str, node: &str) -> Allocation {
        let id = id.into();
        let replica = "shop/web.1".into();
        let node_id = node.into();
        Allocation { id, replica, node_id, revision: "r1".into(), phase: "healthy".into(), ready: true, restarts: 0 }
    }

    #[test]
    fn only_an_undisturbed_replica_counts_as_adopted() {
        let baseline = Baseline::new("a", true, vec![web("1", "a"), web("9", "other")]);
        let compare = |now: Allocation| baseline.compare(true, true, &[now]);
        let restarted = Err(Symptom::Restarted("shop/web.1".into()));
        let gone = Ok(Adoption { adopted: 0, gone: 1 });
        assert_eq!(compare(web("1", "a")), Ok(Adoption { adopted: 1, gone: 0 }));
        assert_eq!(compare(Allocation { restarts: 1, ..web("1", "a") }), restarted);
        assert_eq!(compare(web("2", "a")), restarted);
        assert_eq!(compare(Allocation { ready: false, ..web("1", "a") }), Err(Symptom::NotReady("shop/web.1".into())));
        assert_eq!(compare(Allocation { revision: "r2".into(), ..web("2", "a") }), gone);
        assert_eq!(compare(web("2", "b")), gone);
    }

    #[test]
    fn agent_needs_peers_only_if_it_had_some() {
        let alone = |had_peers| Baseline::new("a", had_peers, Vec::new()).compare(true, false, &[]);
        assert_eq!(alone(true), Err(Symptom::Alone));
        assert_eq!(alone(false), Ok(Adoption::default()));
    }

    #[test]
    fn relapse_restarts_the_settling_time() {
        let mut probation = Probation::new(Duration::from_secs(60));
        let well = Ok(Adoption::default());
        for (second, seen) in [(1, well.clone()), (3, Err(Symptom::Alone)), (4, well.clone()), (6, well.clone())] {
            assert_eq!(probation.record(Duration::from_secs(second), seen), None, "second {second}");
        }
        assert_eq!(probation.record(Duration::from_secs(7), well.clone()), Some(well));
    }

    #[test]
    fn silent_agent_fails_before_the_timeout_and_a_slow_one_at_it() {
        let is_over = |second, symptom| {
            Probation::new(Duration::from_secs(60)).record(Duration::from_secs(second), Err(symptom)).is_some()
        };
        assert_eq!([19, 20].map(|second| is_over(second, Symptom::Silent)), [false, true]);
        assert_eq!([59, 60].map(|second| is_over(second, Symptom::Starting)), [false, true]);
    }
}
