//! Stacks and services: deploys, scaling, rollouts and conflicts.

use std::collections::{BTreeMap, BTreeSet};

pub use dunlin_core::contract::{Ack, DeployOptions};
use dunlin_core::data::deploy::LocalPath;
pub use dunlin_core::images::PullPolicy;
use dunlin_core::query::ModelObject;
pub use dunlin_core::query::ask::{AddressMove, Headroom, Move, Planned, UrlChange};
pub use dunlin_core::query::{
    ConflictRow, DataRow, FailureRow, FieldRow, LocationRow, OpenRow, PortRow, RevisionRow, RolloutRow, RunRow,
    ServiceRow, StackRow, VersionRow, WaveNodeRow, WaveRow, WriteRow,
};
use dunlin_gossip::model::{RolloutPolicy, Service, ServiceName, Waves};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use crate::route::routes;
use crate::{ExternalUse, WrittenBody, default_timeout_ms};

routes! {
    /// Stacks
    GET "/v1/stacks" ListStacks -> Vec<StackRow>, Read, ReadersByRow;

    /// Deploy a stack, and remove its services that the body does not name
    POST "/v1/deploy" DeployStack(DeployBody) -> WrittenBody, Write("dunlin services"), Deployers;

    /// Deploy some services of a stack, and leave its other services alone
    POST "/v1/deploy/services" DeployServices(DeployServicesBody) -> WrittenBody, Write("dunlin services"), Deployers;

    /// Add a job that runs a service's container once
    POST "/v1/deploy/run" RunService(RunServiceBody) -> WrittenBody, Write("dunlin services"), Deployers;

    /// Run a scheduled service once now, as a job of its own
    POST "/v1/run-now" RunNow {
        /// `stack/service`, or `service` where that is unambiguous.
        service: String,
    } -> WrittenBody, Write("dunlin services"), Deployers, open_to_ui();

    /// What a deploy would do; nothing changes
    POST "/v1/plan" PlanDeploy(DeployBody) -> Planned, Read, Deployers;

    /// Stop and remove a stack
    POST "/v1/remove" RemoveStack(RemoveBody) -> WrittenBody, Write("dunlin services"), Deployers;

    /// Services and their current revisions
    GET "/v1/services" ListServices -> Vec<ServiceRow>, Read, ReadersByRow;

    /// Where each service is: its nodes, its data, and the addresses of its ports
    GET "/v1/locations" ListLocations {
        /// Only the services of this stack.
        stack: Option<String>,
    } -> Vec<LocationRow>, Read, ReadersByRow, open_to_ui();

    /// Add one service to a stack
    POST "/v1/services" AddService(AddBody) -> WrittenBody, Write("dunlin services"), Deployers;

    /// Stop and remove one service of a stack
    POST "/v1/services/remove" RemoveService(DropBody) -> WrittenBody, Write("dunlin services"), Deployers;

    /// Change how many replicas a service has
    POST "/v1/scale" ScaleService(ScaleBody) -> WrittenBody, Write("dunlin services"), Deployers, open_to_ui();

    /// Stop services, and remember their numbers of replicas
    POST "/v1/stop" StopServices(StopBody) -> WrittenBody, Write("dunlin services"), Deployers, open_to_ui();

    /// Start stopped services
    POST "/v1/start" StartServices(StartBody) -> WrittenBody, Write("dunlin services"), Deployers, open_to_ui();

    /// Restart all replicas of services, following their rollout policies
    POST "/v1/restart" RestartServices(RestartBody) -> Restarted,
        Write("dunlin rollout status"), Deployers, open_to_ui();

    /// The files, folders, configs and secrets that were deployed with the services that a restart would cover
    GET "/v1/shipped-files" ListShippedFiles {
        /// Names as in `POST /v1/restart`, separated by commas.
        of: Option<String>,
    } -> Vec<ShippedFileRow>, Read, Deployers;

    /// The rollout progress and the stored revisions of each service
    GET "/v1/rollouts" ListRollouts -> Vec<RolloutRow>, Read, ReadersByRow;

    /// Pause, resume, promote or undo a rollout
    POST "/v1/rollouts" OrderRollout(RolloutBody) -> WrittenBody,
        Write("dunlin rollout status"), Deployers, open_to_ui();

    /// Concurrent writes that differ
    GET "/v1/conflicts" ListConflicts -> Vec<ConflictRow>, Read, Admins;

    /// Resolve a conflict by keeping one version
    POST "/v1/conflicts" ResolveConflict(ResolveBody) -> WrittenBody, Write("dunlin conflicts"), Admins;
}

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
    /// The pull policy of each service that has one. By default, a service keeps the image that it runs.
    #[serde(default)]
    #[schemars(with = "BTreeMap<String, PullPolicy>")]
    pub pulls: BTreeMap<ServiceName, PullPolicy>,
    /// The services for which the user has asked for a pull. The deploy fails if their registry does not answer.
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub required_pulls: BTreeSet<ServiceName>,
    /// The services whose stored image was not built for this deploy. They keep the build that they run, if any.
    #[serde(default)]
    #[schemars(with = "Vec<String>")]
    pub reused_builds: BTreeSet<ServiceName>,
    /// The external secrets and configs that the services mount.
    #[serde(default)]
    pub externals: Vec<ExternalUse>,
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

/// `POST /v1/deploy/services`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct DeployServicesBody {
    /// The services to deploy.
    #[schemars(with = "Vec<String>")]
    pub only: BTreeSet<ServiceName>,
    /// The whole project. Its other services only help to decide which mounted paths are data.
    pub project: DeployBody,
}

/// `POST /v1/deploy/run`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct RunServiceBody {
    /// The service to run, as `project` defines it. The deployed service does not change.
    #[schemars(with = "String")]
    pub service: ServiceName,
    /// The name of the job.
    #[schemars(with = "String")]
    pub name: ServiceName,
    /// The whole project.
    pub project: DeployBody,
}

/// `POST /v1/stop`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StopBody {
    /// Each entry is a `stack/service`, or a `service` where that is unambiguous.
    pub services: Vec<String>,
    /// The time in milliseconds until SIGKILL. Defaults to each service's `stop_grace_period`.
    #[serde(default)]
    pub grace_ms: Option<u32>,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// `POST /v1/start`.
#[derive(Clone, Debug, Serialize, Deserialize, JsonSchema)]
pub struct StartBody {
    /// Each entry is a `stack/service`, or a `service` where that is unambiguous.
    pub services: Vec<String>,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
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
    /// True to replace their containers, with the files in them.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub recreate: bool,
    /// Which nodes must store the write before the agent replies.
    #[serde(default)]
    pub ack: Ack,
    /// The time in milliseconds after which the agent replies with the confirmations that it has.
    #[serde(default = "default_timeout_ms")]
    pub timeout_ms: u64,
}

/// One row of `GET /v1/shipped-files`.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ShippedFileRow {
    /// `stack/service`.
    pub service: String,
    /// When the stack was last deployed (milliseconds since 1970).
    pub deployed_ms: u64,
    /// True for a config or a secret, false for an entry of `volumes`.
    pub is_declared: bool,
    /// True if it comes from the host of the answering node, whose edits reach the containers without a deploy.
    #[serde(default)]
    pub is_followed: bool,
    /// The path on the host that deployed it. For a config or a secret, the path in the container.
    pub path: String,
    /// A hash of the deployed content.
    pub digest: u64,
    /// True if the content is in the image stores, and the hash is that of its reference there.
    pub is_stored: bool,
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
