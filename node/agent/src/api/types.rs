//! The documents of the API that are not rows of `dunlin_core::query`: bodies of writes, results, errors.
//!
//! The CLI uses these same types, so the two cannot drift apart. The routes are in the table from which
//! `GET /v1/openapi.json` is made.

mod event;
pub mod image;
pub mod registry;

use std::collections::BTreeMap;

use dunlin_core::contract::{Ack, DeployOptions, ProblemKind};
use dunlin_core::images::PullPolicy;
use dunlin_core::query::ModelObject;
use dunlin_core::query::ask::Change;
use dunlin_core::storage::LocalPath;
use dunlin_gossip::model::{RolloutPolicy, Service, ServiceName, Waves};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use event::EventRow;

pub use crate::status::snapshot::PeerSight;

/// `POST /v1/deploy` and `POST /v1/plan`. A plan writes nothing, so `waves`, `ack` and `timeout_ms` do not affect it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeployBody {
    /// The stack's name.
    pub stack: String,
    /// Everything in it.
    #[schemars(with = "BTreeMap<String, ModelObject>")]
    pub services: BTreeMap<ServiceName, Service>,
    /// The state of each mounted path on the deploying host. Without an entry a path is mounted as it stands.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, ModelObject>")]
    pub paths: BTreeMap<String, LocalPath>,
    /// Whether some nodes act on it before the others; none: all at once.
    #[serde(default)]
    #[schemars(with = "Option<ModelObject>")]
    pub waves: Option<Waves>,
    /// How each goes over to a new revision, where that was said.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, ModelObject>")]
    pub policies: BTreeMap<ServiceName, RolloutPolicy>,
    /// When the registry is asked for each one's image, where that was said; otherwise at every deploy.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, PullPolicy>")]
    pub pulls: BTreeMap<ServiceName, PullPolicy>,
    /// How it treats the stack that it replaces.
    #[serde(default)]
    pub options: DeployOptions,
    /// When to answer.
    #[serde(default)]
    pub ack: Ack,
    /// After how many milliseconds to answer with what is known.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/whatif`: what changes of the flock would do.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WhatIfBody {
    /// Changes, taken together.
    pub changes: Vec<Change>,
}

/// `POST /v1/services`: one service beside what its stack has already.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AddBody {
    /// The stack's name.
    pub stack: String,
    /// The service's name.
    pub name: String,
    /// What it is.
    #[schemars(with = "ModelObject")]
    pub specification: Service,
    /// When to answer.
    #[serde(default)]
    pub ack: Ack,
    /// After how many milliseconds to answer with what is known.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/services/remove`: one service of a stack.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DropBody {
    /// `stack/service`, or `service` where that is unambiguous.
    pub service: String,
    /// When to answer.
    #[serde(default)]
    pub ack: Ack,
    /// After how many milliseconds to answer with what is known.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/scale`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ScaleBody {
    /// `stack/service`, or `service` where that is unambiguous.
    pub service: String,
    /// How many.
    pub replicas: u32,
    /// When to answer.
    #[serde(default)]
    pub ack: Ack,
    /// After how many milliseconds to answer with what is known.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/restart`: starts all replicas anew.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RestartBody {
    /// Each a `stack/service`, a `service` where that is unambiguous, or a `stack`.
    pub services: Vec<String>,
    /// When to answer.
    #[serde(default)]
    pub ack: Ack,
    /// After how many milliseconds to answer with what is known.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// The answer to `POST /v1/restart`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Restarted {
    /// Which start anew, as `stack/service`.
    pub services: Vec<String>,
    /// What is known of the write.
    #[serde(flatten)]
    pub written: WrittenBody,
}

/// `POST /v1/rollouts`: says something about one.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RolloutBody {
    /// `stack/service`, or `service` where that is unambiguous.
    pub service: String,
    /// `"pause"`, `"resume"`, `"promote"` or `{"undo": {"to": REVISION or null}}`.
    pub order: RolloutWord,
    /// When to answer.
    #[serde(default)]
    pub ack: Ack,
    /// After how many milliseconds to answer with what is known.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// What can be said about a rollout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RolloutWord {
    /// No further slot has its turn.
    Pause,
    /// It goes on; after a failure, with a new attempt.
    Resume,
    /// The canaries are good.
    Promote,
    /// Back to a kept revision.
    Undo {
        /// The revision, or its beginning; none: the one before.
        to: Option<String>,
    },
}

/// `POST /v1/remove`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemoveBody {
    /// The stack's name.
    pub stack: String,
    /// When to answer.
    #[serde(default)]
    pub ack: Ack,
    /// After how many milliseconds to answer with what is known.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/conflicts`: settles one.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ResolveBody {
    /// As `GET /v1/conflicts` names it, or without the stack where that is unambiguous.
    pub what: String,
    /// The version that stays, as `GET /v1/conflicts` names it.
    pub keep: String,
    /// When to answer.
    #[serde(default)]
    pub ack: Ack,
    /// After how many milliseconds to answer with what is known.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/nodes/remove`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemoveNodeBody {
    /// Its name, its id or the beginning of one.
    pub node: String,
    /// Somebody else may hold its keys: tell whom it let in, make its tokens worthless, and change the authority.
    #[serde(default)]
    pub compromised: bool,
    /// When to answer.
    #[serde(default)]
    pub ack: Ack,
    /// After how many milliseconds to answer with what is known.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// What can be ordered of a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum OrderWord {
    /// Nothing new comes.
    Cordon,
    /// New work may come again.
    Uncordon,
    /// What runs there goes elsewhere.
    Drain,
    /// It may stay, and more may come.
    Undrain,
    /// Labels, over those of the agent.
    Label,
    /// What keeps work off.
    Taint,
}

/// `POST /v1/nodes/order`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OrderNodeBody {
    /// Its name, its id or the beginning of one.
    pub node: String,
    /// What is ordered.
    pub order: OrderWord,
    /// Of a drain: after how many milliseconds what is left stops all the same.
    #[serde(default)]
    pub deadline_ms: Option<u64>,
    /// Labels (`LABEL=VALUE`) or taints (`KEY[=VALUE][:EFFECT]`) to give.
    #[serde(default)]
    pub set: Vec<String>,
    /// Labels, or taints (`KEY[:EFFECT]`), to take back.
    #[serde(default)]
    pub remove: Vec<String>,
    /// When to answer.
    #[serde(default)]
    pub ack: Ack,
    /// After how many milliseconds to answer with what is known.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// The answer to `POST /v1/nodes/order`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OrderedNode {
    /// The node.
    pub id: String,
    /// Its name.
    pub name: String,
    /// What is known of the write.
    #[serde(flatten)]
    pub written: WrittenBody,
}

/// The answer to `POST /v1/nodes/remove`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemovedNode {
    /// The removed node.
    pub id: String,
    /// Its name.
    pub name: String,
    /// What is known of the write; of a compromised node, of those that revoke tokens as well.
    #[serde(flatten)]
    pub written: WrittenBody,
    /// What a compromise means; only if it was said to be one.
    pub compromised: Option<Aftermath>,
}

/// What was done about a compromised node, and what is left to look at.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Aftermath {
    /// Whom it let in, or a token that it issued: each may be somebody else's.
    pub admitted: Vec<Admitted>,
    /// Tokens that are worthless now, by their ids: its own, and all that name the old authority.
    pub tokens_revoked: Vec<String>,
    /// The new authority.
    pub authority: Rotation,
}

/// The answer to `POST /v1/ca/rotate`: a change of authority that has begun.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Rotation {
    /// SHA-256 of the old authority's certificate.
    pub from: String,
    /// SHA-256 of the new one's.
    pub to: String,
    /// Tokens that are worthless now, by their ids: they name the old authority.
    pub tokens_revoked: Vec<String>,
    /// What is known of the write that revoked them; none where there was no token.
    #[serde(flatten)]
    pub written: Option<WrittenBody>,
}

/// A node that a compromised one let in.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Admitted {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The id of the token that it showed.
    pub token: String,
    /// When, milliseconds since 1970.
    pub at_ms: u64,
    /// As membership sees it; none if it was removed.
    pub state: Option<String>,
}

/// `POST /v1/tokens`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TokenBody {
    /// What it is for, in its maker's words.
    #[serde(default)]
    pub label: String,
    /// After how many seconds it expires.
    pub ttl_s: u64,
    /// How many nodes it may admit; none means as many as there are.
    #[serde(default)]
    pub uses: Option<u32>,
}

/// The answer to `POST /v1/tokens`: the only time that the token is shown.
#[derive(Clone, Serialize, Deserialize, JsonSchema)]
pub struct NewToken {
    /// Its public id, hexadecimal.
    pub id: String,
    /// The token itself; a secret.
    pub token: String,
    /// When it expires, milliseconds since the Unix epoch.
    pub expires_ms: u64,
    /// The command that joins a node with it.
    pub join: String,
    /// What is known of the write.
    #[serde(flatten)]
    pub written: WrittenBody,
}

impl std::fmt::Debug for NewToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NewToken").field("id", &self.id).field("token", &"***").finish_non_exhaustive()
    }
}

/// The answer to a write.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WrittenBody {
    /// Its stamp; `at_least` takes it at any node.
    pub hlc: u64,
    /// Names of the nodes that have it on disk, the accepting one first.
    pub durable_on: Vec<String>,
    /// How many were asked for, the accepting one included.
    pub wanted: u32,
    /// What the author should know.
    pub warnings: Vec<String>,
    /// The revision of each service that it wrote, by `stack/service`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revisions: BTreeMap<String, String>,
}

impl WrittenBody {
    /// How many of the nodes that were asked for are not known to have it on disk.
    #[must_use]
    pub fn missing(&self) -> usize {
        usize::try_from(self.wanted).unwrap_or(usize::MAX).saturating_sub(self.durable_on.len())
    }

    /// What is known of two writes together: the newer stamp, and the disks of the one that misses more.
    pub(super) fn and(self, other: Self) -> Self {
        let hlc = self.hlc.max(other.hlc);
        let (mut worse, better) = if other.missing() > self.missing() { (other, self) } else { (self, other) };
        worse.warnings.extend(better.warnings);
        Self { hlc, ..worse }
    }
}

/// What a check of `GET /v1/doctor` came to.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Well.
    Ok,
    /// Somebody should look.
    Warn,
    /// Something does not work.
    Fail,
}

/// One row of `GET /v1/doctor`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CheckRow {
    /// What was looked at.
    pub check: String,
    /// How it is.
    pub verdict: Verdict,
    /// What was seen.
    pub seen: String,
    /// What to do; empty if all is well.
    pub remedy: String,
}

/// Any error's document.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Error")]
pub struct ErrorBody {
    /// What was wrong.
    pub error: String,
    /// One of `bad-request`, `not-found`, `method-not-allowed`, `denied`, `too-many`, `unavailable`, `timed-out`.
    pub kind: String,
    /// The stable code of the problem, such as `no-such-service`. Older agents send none.
    pub reason: Option<String>,
    /// What to do about it; empty if the error says it all.
    #[serde(default)]
    pub remedy: String,
}

/// The HTTP status of a refusal.
#[must_use]
pub const fn status_of(kind: ProblemKind) -> u16 {
    match kind {
        ProblemKind::BadRequest => 400,
        ProblemKind::NotFound => 404,
        ProblemKind::MethodNotAllowed => 405,
        ProblemKind::Denied => 403,
        ProblemKind::TooMany => 429,
        ProblemKind::Unavailable => 503,
        ProblemKind::TimedOut => 504,
    }
}

/// The `timeout_ms` of a request that names none.
#[must_use]
pub const fn default_timeout_ms() -> u64 {
    10_000
}

/// A row of `GET /v1/round-trips`: what one agent has measured.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RoundTripsRow {
    /// The agent's node.
    pub node: String,
    /// To each node with which it has a link, in microseconds.
    pub rtt_us: BTreeMap<String, u64>,
    /// Why it did not say; null if it did.
    pub error: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(hlc: u64, durable_on: &[&str]) -> WrittenBody {
        let durable_on = durable_on.iter().map(|name| (*name).to_owned()).collect();
        WrittenBody { hlc, durable_on, wanted: 2, warnings: vec![hlc.to_string()], revisions: BTreeMap::new() }
    }

    #[test]
    fn of_several_writes_the_one_that_misses_most_is_told() {
        let all = [written(1, &["n1", "n2"]), written(2, &["n1"]), written(3, &["n1", "n3"])];
        let known = all.into_iter().reduce(WrittenBody::and).expect("three");
        assert_eq!((known.hlc, known.missing(), known.warnings.len()), (3, 1, 3));
        assert_eq!(known.durable_on, ["n1"]);
    }

    #[test]
    fn a_rotation_without_tokens_says_nothing_of_disks() {
        let rotation = |written| Rotation { from: "a".into(), to: "b".into(), tokens_revoked: Vec::new(), written };
        for (written, fields) in [(None, 3), (Some(written(1, &["n1"])), 7)] {
            let document = serde_json::to_value(rotation(written.clone())).expect("a document");
            assert_eq!(document.as_object().map(serde_json::Map::len), Some(fields), "{document}");
            let read: Rotation = serde_json::from_value(document).expect("the same");
            assert_eq!(read.written.map(|read| read.missing()), written.map(|written| written.missing()));
        }
    }
}
