//! The API's request bodies, results and errors. The rows of listings are in `dunlin_core::query`.
//!
//! The CLI uses the same types, so the two cannot drift apart. `GET /v1/openapi.json` lists the routes.

mod events;
mod images;
mod registries;
pub mod session;
mod upgrade;
mod usage;

use std::collections::{BTreeMap, BTreeSet};

use dunlin_core::contract::{Ack, DeployOptions, ProblemKind};
use dunlin_core::images::PullPolicy;
use dunlin_core::query::ModelObject;
use dunlin_core::query::ask::Change;
use dunlin_core::storage::LocalPath;
use dunlin_gossip::model::{RolloutPolicy, Service, ServiceName, Waves};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use events::*;
pub use images::*;
pub use registries::*;
pub use upgrade::*;
pub use usage::*;

/// `POST /v1/deploy` and `POST /v1/plan`. A plan writes nothing, so `waves`, `ack` and `timeout_ms` do not affect it.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeployBody {
    /// The stack's name.
    pub stack: String,
    /// All services of the stack.
    #[schemars(with = "BTreeMap<String, ModelObject>")]
    pub services: BTreeMap<ServiceName, Service>,
    /// The state of each mounted path on the deploying host. A path without an entry is mounted unchanged.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, ModelObject>")]
    pub paths: BTreeMap<String, LocalPath>,
    /// The waves in which nodes act on the deploy. Without it, all nodes act at once.
    #[serde(default)]
    #[schemars(with = "Option<ModelObject>")]
    pub waves: Option<Waves>,
    /// The rollout policy of each service that has one.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, ModelObject>")]
    pub policies: BTreeMap<ServiceName, RolloutPolicy>,
    /// The pull policy of each service that has one. By default, every deploy queries the registry.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, PullPolicy>")]
    pub pulls: BTreeMap<ServiceName, PullPolicy>,
    /// The services whose stored image was not built for this deploy. They keep the build that they run, if any.
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub reused_builds: BTreeSet<ServiceName>,
    /// How the deploy treats the existing stack.
    #[serde(default)]
    pub options: DeployOptions,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/whatif`: predicts the effect of changes to the cluster.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct WhatIfBody {
    /// The changes, applied together.
    pub changes: Vec<Change>,
}

/// `POST /v1/services`: adds one service to a stack.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct AddBody {
    /// The stack's name.
    pub stack: String,
    /// The service's name.
    pub name: String,
    /// The service's specification.
    #[schemars(with = "ModelObject")]
    pub specification: Service,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/services/remove`: removes one service from a stack.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DropBody {
    /// `stack/service`, or `service` where that is unambiguous.
    pub service: String,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/scale`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ScaleBody {
    /// `stack/service`, or `service` where that is unambiguous.
    pub service: String,
    /// The new number of replicas.
    pub replicas: u32,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/restart`: restarts all replicas of services.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RestartBody {
    /// Each entry is a `stack/service`, a `service` where that is unambiguous, or a `stack`.
    pub services: Vec<String>,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// The answer to `POST /v1/restart`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Restarted {
    /// The services that restart, as `stack/service`.
    pub services: Vec<String>,
    /// The result of the write.
    #[serde(flatten)]
    pub written: WrittenBody,
}

/// `POST /v1/rollouts`: pauses, resumes, promotes or undoes a rollout.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RolloutBody {
    /// `stack/service`, or `service` where that is unambiguous.
    pub service: String,
    /// `"pause"`, `"resume"`, `"promote"` or `{"undo": {"to": REVISION or null}}`.
    pub order: RolloutWord,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// An operator's order for a rollout.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum RolloutWord {
    /// Update no further slots.
    Pause,
    /// Continue the rollout. After a failure, this starts a new attempt.
    Resume,
    /// Accept the canaries.
    Promote,
    /// Roll back to a stored revision.
    Undo {
        /// The revision id or a prefix of it. Defaults to the previous revision.
        to: Option<String>,
    },
}

/// `POST /v1/remove`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemoveBody {
    /// The stack's name.
    pub stack: String,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/conflicts`: resolves a conflict.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct ResolveBody {
    /// The conflict's name from `GET /v1/conflicts`. The stack may be omitted where that is unambiguous.
    pub what: String,
    /// The version to keep, from `GET /v1/conflicts`.
    pub keep: String,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/nodes/remove`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemoveNodeBody {
    /// The node's name, id or id prefix.
    pub node: String,
    /// The node's keys may be stolen: list the nodes that it admitted, revoke its tokens, and rotate the CA.
    #[serde(default)]
    pub compromised: bool,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// An operator's order for a node.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum OrderWord {
    /// Place no new replicas on the node.
    Cordon,
    /// Allow new replicas again.
    Uncordon,
    /// Move the node's replicas elsewhere.
    Drain,
    /// Stop the drain: replicas may stay, and new ones may be placed.
    Undrain,
    /// Set or remove labels. They override the agent's own labels.
    Label,
    /// Set or remove taints, which keep replicas off the node.
    Taint,
}

/// `POST /v1/nodes/order`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OrderNodeBody {
    /// The node's name, id or id prefix.
    pub node: String,
    /// The order.
    pub order: OrderWord,
    /// For a drain: the time in milliseconds after which the remaining replicas are stopped anyway.
    #[serde(default)]
    pub deadline_ms: Option<u64>,
    /// Labels (`LABEL=VALUE`) or taints (`KEY[=VALUE][:EFFECT]`) to set.
    #[serde(default)]
    pub set: Vec<String>,
    /// Labels or taints (`KEY[:EFFECT]`) to remove.
    #[serde(default)]
    pub remove: Vec<String>,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// The answer to `POST /v1/nodes/order`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct OrderedNode {
    /// The node's id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The result of the write.
    #[serde(flatten)]
    pub written: WrittenBody,
}

/// The answer to `POST /v1/nodes/remove`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RemovedNode {
    /// The id of the removed node.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The result of the write. For a compromised node, it also covers the writes that revoke tokens.
    #[serde(flatten)]
    pub written: WrittenBody,
    /// The follow-up to a compromise; null unless the request set `compromised`.
    pub compromised: Option<Aftermath>,
}

/// The actions taken after a compromise, and the nodes that the operator should check.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Aftermath {
    /// The nodes admitted by the compromised node or with one of its tokens. Each may belong to an attacker.
    pub admitted: Vec<Admitted>,
    /// The ids of the revoked tokens: the node's own, and all that name the old CA.
    pub tokens_revoked: Vec<String>,
    /// The CA rotation.
    pub authority: Rotation,
}

/// The answer to `POST /v1/ca/rotate`: a CA rotation that has started.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Rotation {
    /// SHA-256 of the old CA certificate.
    pub from: String,
    /// SHA-256 of the new CA certificate.
    pub to: String,
    /// The ids of the tokens that were revoked because they name the old CA.
    pub tokens_revoked: Vec<String>,
    /// The result of the write that revoked the tokens; absent if there were none.
    #[serde(flatten)]
    pub written: Option<WrittenBody>,
}

/// A node that a compromised node admitted.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct Admitted {
    /// Its id.
    pub id: String,
    /// Its name.
    pub name: String,
    /// The id of the token that it joined with.
    pub token: String,
    /// The time of admission, in milliseconds since 1970.
    pub at_ms: u64,
    /// Its membership state; null if it was removed.
    pub state: Option<String>,
}

/// `POST /v1/tokens`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct TokenBody {
    /// A free-text note on the token's purpose.
    #[serde(default)]
    pub label: String,
    /// The token's lifetime in seconds.
    pub ttl_s: u64,
    /// How many nodes it may admit; null for no limit.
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
    /// The result of the write.
    #[serde(flatten)]
    pub written: WrittenBody,
}

impl std::fmt::Debug for NewToken {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("NewToken").field("id", &self.id).field("token", &"***").finish_non_exhaustive()
    }
}

/// The answer to a write.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct WrittenBody {
    /// The write's timestamp. Pass it as `at_least` to any node to read this write.
    pub hlc: u64,
    /// The names of the nodes that have the write on disk, the accepting node first.
    pub durable_on: Vec<String>,
    /// How many nodes were required to store it, including the accepting node.
    pub wanted: u32,
    /// Warnings for the caller.
    pub warnings: Vec<String>,
    /// The revision of each service that it wrote, by `stack/service`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub revisions: BTreeMap<String, String>,
    /// What a deploy does with the data of its services.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The services of a deploy whose image no node had yet. `GET /v1/unnamed-volumes` has their notes once they run.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub unknown_images: Vec<String>,
}

/// A row of `GET /v1/unnamed-volumes`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct UnnamedVolumesRow {
    /// The service, as `stack/service`.
    pub service: String,
    /// False if no node that was asked has its image. The notes then lack the image's `VOLUME` paths.
    pub is_image_known: bool,
    /// What becomes of its unnamed volumes, as sentences for people.
    pub notes: Vec<String>,
}

impl WrittenBody {
    /// How many of the required nodes have not confirmed that they stored the write.
    #[must_use]
    pub fn missing(&self) -> usize {
        usize::try_from(self.wanted).unwrap_or(usize::MAX).saturating_sub(self.durable_on.len())
    }

    /// Combines the results of two writes: the newer timestamp, and the confirmations of the less durable write.
    #[must_use]
    pub fn and(self, other: Self) -> Self {
        let hlc = self.hlc.max(other.hlc);
        let (mut worse, better) = if other.missing() > self.missing() { (other, self) } else { (self, other) };
        worse.warnings.extend(better.warnings);
        Self { hlc, ..worse }
    }
}

/// The outcome of a check of `GET /v1/doctor`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// Nothing is wrong.
    Ok,
    /// An operator should take a look.
    Warn,
    /// Something does not work.
    Fail,
}

/// One row of `GET /v1/doctor`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct CheckRow {
    /// The name of the check.
    pub check: String,
    /// The outcome.
    pub verdict: Verdict,
    /// What the check found.
    pub seen: String,
    /// What to do; empty if all is well.
    pub remedy: String,
}

/// The body of every error response.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "Error")]
pub struct ErrorBody {
    /// What was wrong.
    pub error: String,
    /// One of `bad-request`, `not-found`, `method-not-allowed`, `denied`, `too-many`, `unavailable`, `timed-out`.
    pub kind: String,
    /// The stable code of the problem, such as `no-such-service`. Older agents send none.
    pub reason: Option<String>,
    /// What to do about it; empty if there is nothing to add.
    #[serde(default)]
    pub remedy: String,
}

/// The HTTP status for a kind of problem.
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

/// The default for `timeout_ms`.
#[must_use]
pub const fn default_timeout_ms() -> u64 {
    10_000
}

/// A row of `GET /v1/round-trips`: the round-trip times that one agent has measured.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RoundTripsRow {
    /// The agent's node.
    pub node: String,
    /// The round-trip time to each linked node, in microseconds.
    pub rtt_us: BTreeMap<String, u64>,
    /// Why the agent did not report; null if it did.
    pub error: Option<String>,
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(hlc: u64, durable_on: &[&str]) -> WrittenBody {
        let durable_on = durable_on.iter().map(|name| (*name).to_owned()).collect();
        WrittenBody { hlc, durable_on, wanted: 2, warnings: vec![hlc.to_string()], ..WrittenBody::default() }
    }

    #[test]
    fn combined_writes_report_the_least_durable_one() {
        let all = [written(1, &["n1", "n2"]), written(2, &["n1"]), written(3, &["n1", "n3"])];
        let known = all.into_iter().reduce(WrittenBody::and).expect("three");
        assert_eq!((known.hlc, known.missing(), known.warnings.len()), (3, 1, 3));
        assert_eq!(known.durable_on, ["n1"]);
    }

    #[test]
    fn rotation_without_tokens_has_no_write_fields() {
        let rotation = |written| Rotation { from: "a".into(), to: "b".into(), tokens_revoked: Vec::new(), written };
        for (written, fields) in [(None, 3), (Some(written(1, &["n1"])), 7)] {
            let document = serde_json::to_value(rotation(written.clone())).expect("a document");
            assert_eq!(document.as_object().map(serde_json::Map::len), Some(fields), "{document}");
            let read: Rotation = serde_json::from_value(document).expect("the same");
            assert_eq!(read.written.map(|read| read.missing()), written.map(|written| written.missing()));
        }
    }
}
