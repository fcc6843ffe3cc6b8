//! The requests that a node accepts, and its replies. Reads use [`query`](crate::query) on the node's view instead.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    FileTree, FloatingAddress, GroupId, Mode, MovedData, NotifyTarget, Original, PointId, ProtectionLevel,
    RegistryLogin, RevisionId, RolloutPolicy, RosterEntry, Service, ServiceKey, ServiceName, StackName, StoredSecret,
    Taint, TaintEffect, Token, TokenId, UpdateId, VolumeName, Waves,
};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::RecordId;
use ipnet::Ipv4Net;
use serde::{Deserialize, Serialize};

use super::{MoveIn, Rejection};
use crate::contract::edits::{AccessEdit, BackupEdit, HttpEdit};
use crate::contract::paths::DeclaredFile;
use crate::contract::secrets::SecretKey;

/// The prefix of the names that `dunlin run` generates, followed by eight hexadecimal digits. A stack keeps the last
/// 100 ended jobs with such names.
pub const UNNAMED_RUN: &str = "run-";

/// Identifies a request. The shell chooses it, and it gets one reply.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
pub struct RequestId(pub u64);

/// How many nodes must have a write on disk before it is acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Ack {
    /// The accepting node and one other, if another is alive.
    #[default]
    Default,
    /// This many nodes, including the accepting one.
    Nodes(u32),
    /// Every node that is not down.
    All,
}

/// An operator's command for a rollout.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum RolloutOrder {
    /// Updates no further slots, in this rollout and in later ones.
    Pause,
    /// Continues the rollout. After a failure, this starts a new attempt.
    Resume,
    /// Accepts the canaries, so the other slots follow.
    Promote,
    /// Rolls back to a kept revision, by default the previous one.
    Undo {
        /// The revision to return to.
        to: Option<RevisionId>,
    },
}

/// How a deploy treats the stack that it replaces.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, schemars::JsonSchema)]
#[serde(default)]
pub struct DeployOptions {
    /// The absolute path of the project directory. Without it, the check for a different project is skipped.
    pub folder: Option<String>,
    /// Replace the stack even if it looks like another project.
    pub replace: bool,
    /// The replicated services whose file states no number of replicas. Each keeps the number that it has.
    #[schemars(with = "BTreeSet<String>")]
    pub keep_replicas: BTreeSet<ServiceName>,
    /// The jobs that get new containers if they have failed, and the deploy therefore runs them again.
    #[schemars(with = "BTreeSet<String>")]
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub recreate_failed: BTreeSet<ServiceName>,
    /// Volumes, folders and files whose services may get other data instead, by their names in `GET /v1/volumes`.
    #[schemars(with = "BTreeSet<String>")]
    pub switch_data: BTreeSet<VolumeName>,
    /// The levels of protection that the file states, `off` or `standby`, by the names in `GET /v1/volumes`.
    #[schemars(with = "BTreeMap<String, String>")]
    #[serde(skip_serializing_if = "BTreeMap::is_empty")]
    pub protect: BTreeMap<VolumeName, ProtectionLevel>,
    /// The files from which the configs and secrets were read. If a node's host has one, containers get its edits.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub declared_files: Vec<DeclaredFile>,
    /// The files on nodes that the stack's shipped content follows. The agent sets it. Without it, they stay.
    #[serde(skip)]
    pub originals: Option<Vec<Original>>,
    /// The external values that the services mount. The agent sets it. Without it, a deploy begins no history.
    #[serde(skip)]
    pub externals: Option<Vec<crate::contract::secrets::ExternalUse>>,
    /// Leave the stack's other services alone, instead of removing them. The agent sets it.
    #[serde(skip)]
    pub keep_others: bool,
    /// Set for a stack that is restored or moves in, and must not exist: the services that are deployed as stopped.
    #[serde(skip)]
    pub restored_stops: Option<BTreeSet<ServiceName>>,
}

/// An operator's order to stop or start services.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Power {
    /// Stop all replicas, and remember their number.
    Off {
        /// The time until SIGKILL, instead of each service's own.
        grace: Option<Duration>,
    },
    /// Give stopped services their replicas back.
    On,
}

/// An operator's wish to return a stack to before an update.
#[derive(Clone, Debug)]
pub struct StackRollback {
    /// The stack.
    pub stack: StackName,
    /// The update.
    pub update: UpdateId,
    /// The point of each root that goes back. Empty if the data stays.
    pub sources: BTreeMap<VolumeName, PointId>,
}

/// An operator's wish to make a copy the data.
#[derive(Clone, Debug)]
pub struct Promotion {
    /// A volume or folder of the group.
    pub volume: VolumeName,
    /// The node that has the copy.
    pub to: NodeId,
    /// The group in whose name it holds the copy.
    pub group: GroupId,
    /// The roots of its last cut.
    pub held: MovedData,
    /// The data without which the services may start.
    pub without: BTreeSet<VolumeName>,
}

impl DeployOptions {
    /// Gives each service of `keep_replicas`, and each that autoscales, the number of replicas in its `current` mode.
    pub fn keep_counts(
        &self,
        services: &mut BTreeMap<ServiceName, Service>,
        current: impl Fn(&ServiceName) -> Option<Mode>,
    ) {
        for (name, service) in services {
            let policy = service.spec.autoscale;
            if (policy.is_some() || self.keep_replicas.contains(name))
                && let (Mode::Replicated(_), Some(Mode::Replicated(kept))) = (service.mode, current(name))
            {
                service.mode = Mode::Replicated(policy.map_or(kept, |policy| policy.bound(kept)));
            }
        }
    }
}

/// A request to a node.
#[derive(Clone, Debug)]
pub enum Request {
    /// Deploys a stack. It removes the services that it does not name, unless the options keep them.
    Deploy {
        /// The stack's name.
        stack: StackName,
        /// All of its services.
        services: BTreeMap<ServiceName, Service>,
        /// The first wave; none updates all nodes at once.
        waves: Option<Waves>,
        /// The rollout policies of the services that have one.
        policies: BTreeMap<ServiceName, RolloutPolicy>,
        /// How the deploy treats the stack that it replaces.
        options: DeployOptions,
        /// How many nodes must store the write before the reply.
        ack: Ack,
        /// How long to wait for them before replying with the copies so far.
        timeout: Duration,
    },
    /// Adds one service to a stack.
    Add {
        /// The service's name.
        service: ServiceKey,
        /// Its mode and specification.
        specification: Box<Service>,
        /// How many nodes must store the write before the reply.
        ack: Ack,
        /// How long to wait for them before replying with the copies so far.
        timeout: Duration,
    },
    /// Removes one service, and its stack if that becomes empty.
    Drop {
        /// The service.
        service: ServiceKey,
        /// How many nodes must store the write before the reply.
        ack: Ack,
        /// How long to wait for them before replying with the copies so far.
        timeout: Duration,
    },
    /// Changes the number of replicas.
    Scale {
        /// The service.
        service: ServiceKey,
        /// The new number.
        replicas: u32,
        /// How many nodes must store the write before the reply.
        ack: Ack,
        /// How long to wait for them before replying with the copies so far.
        timeout: Duration,
    },
    /// Restarts all replicas of these services, each by its rollout policy. A job runs again.
    Restart {
        /// The services. Either all restart or none does.
        services: BTreeSet<ServiceKey>,
        /// True if they get new containers.
        recreates: bool,
        /// How many nodes must store the write before the reply.
        ack: Ack,
        /// How long to wait for them before replying with the copies so far.
        timeout: Duration,
    },
    /// Stops or starts services. Those that are in that state already stay as they are.
    Switch {
        /// The services.
        services: BTreeSet<ServiceKey>,
        /// The state to put them in.
        power: Power,
        /// How many nodes must store the write before the reply.
        ack: Ack,
        /// How long to wait for them before replying with the copies so far.
        timeout: Duration,
    },
    /// Pauses, resumes, promotes or undoes a rollout.
    Rollout {
        /// The service.
        service: ServiceKey,
        /// The command.
        order: RolloutOrder,
        /// How many nodes must store the write before the reply.
        ack: Ack,
        /// How long to wait for them before replying with the copies so far.
        timeout: Duration,
    },
    /// Stops and removes a stack.
    Remove {
        /// The stack.
        stack: StackName,
        /// How many nodes must store the write before the reply.
        ack: Ack,
        /// How long to wait for them before replying with the copies so far.
        timeout: Duration,
    },
    /// Resolves a conflict by keeping one version.
    Resolve {
        /// The register in conflict.
        register: RecordId,
        /// The hash of the record to keep.
        keep: u64,
        /// How many nodes must store the write before the reply.
        ack: Ack,
        /// How long to wait for them before replying with the copies so far.
        timeout: Duration,
    },
    /// Stores a join token that the shell created.
    CreateToken(Token),
    /// Revokes join tokens. It fails only if none of them exists.
    RemoveTokens(Vec<TokenId>),
    /// Checks whether a token may admit a node now. The reply is [`Reply::TokenGood`] or a rejection.
    CheckToken {
        /// The token's id.
        id: TokenId,
        /// The SHA-256 of the presented secret.
        secret_hash: [u8; 32],
        /// The joining node. If the token has already admitted it, a retry does not count as another use.
        node: NodeId,
    },
    /// Admits a node whose token was checked and whose certificate the shell has issued.
    Admit(RosterEntry),
    /// Replies once this node has the write with this stamp, for read-your-writes on any node.
    AtLeast {
        /// The stamp from the write's reply.
        hlc: Hlc,
        /// How long to wait.
        timeout: Duration,
    },
    /// Removes a node permanently. It cannot connect or rejoin, and its replicas are placed elsewhere.
    RemoveNode {
        /// The node.
        node: NodeId,
        /// How many nodes must store the write before the reply.
        ack: Ack,
        /// How long to wait for them before replying with the copies so far.
        timeout: Duration,
    },
    /// Starts a new voter list with this node. It fails while a majority of the old voters are still members.
    NewVoters {
        /// Confirms that all removed voters and all down nodes are off. If they run, they could have their own voters.
        lost_are_off: bool,
    },
    /// Changes a node's orders.
    Order {
        /// The node.
        node: NodeId,
        /// The change.
        edit: OrderEdit,
        /// How many nodes must store the write before the reply.
        ack: Ack,
        /// How long to wait for them before replying with the copies so far.
        timeout: Duration,
    },
    /// Sets or removes the home of a volume.
    SetVolumeHome {
        /// The volume.
        volume: VolumeName,
        /// The node that has the data. None abandons the data, and the volume starts empty.
        node: Option<NodeId>,
        /// The stack that owns the volume, if known. It is used only if the volume has no home yet.
        stack: Option<StackName>,
        /// How many nodes must store the write before the reply.
        ack: Ack,
        /// How long to wait for them before replying with the copies so far.
        timeout: Duration,
    },
    /// Orders a volume, and the data that is tied to it, to move to another node.
    MoveData {
        /// The volume or folder.
        volume: VolumeName,
        /// The target. None chooses a node that can run the volume's services.
        to: Option<NodeId>,
        /// True if the target may rename other data that is in the way.
        may_replace: bool,
    },
    /// Sets the level of protection.
    Protect {
        /// The volume or folder. None means the cluster.
        volume: Option<VolumeName>,
        /// The level.
        level: ProtectionLevel,
        /// The standby. None lets each home choose one.
        standby: Option<NodeId>,
    },
    /// Sets the level of protection, and names several nodes of which each home chooses one as its standby.
    ProtectOnAny {
        /// The volume or folder. None means the cluster.
        volume: Option<VolumeName>,
        /// The level.
        level: ProtectionLevel,
        /// The nodes.
        standbys: Vec<NodeId>,
    },
    /// Makes a node that has a copy the home.
    Promote(Promotion),
    /// Replaces a volume, and the other data of its stack in a point of its history, by that point.
    RestoreData {
        /// The volume or folder.
        volume: VolumeName,
        /// The point.
        point: PointId,
        /// The volumes and folders in the point.
        roots: Vec<VolumeName>,
    },
    /// Returns a stack to before an update.
    RollBack {
        /// The stack, the update and the points.
        rollback: StackRollback,
        /// Which nodes must store the write.
        ack: Ack,
        /// How long to wait for them.
        timeout: Duration,
    },
    /// Cancels the move of a volume.
    CancelMove {
        /// The volume or folder.
        volume: VolumeName,
    },
    /// Detaches an unnamed volume or a changed file from the services that mount it. It keeps its home and its content.
    DetachData {
        /// The volume, or the file's path on its node.
        volume: VolumeName,
    },
    /// Publishes the newest content of an original, or deletes it.
    SetOriginalContent {
        /// The node whose host has the original.
        node: NodeId,
        /// The original's path.
        path: String,
        /// The content. None deletes it.
        tree: Option<FileTree>,
        /// Which nodes must store the write.
        ack: Ack,
    },
    /// Records that a project moves in from Docker Compose on this node's host. Its deploy follows.
    MoveIn(MoveIn),
    /// Moves the service network to another range. Containers and services get new addresses.
    SetNetworkPool {
        /// The range for both pools.
        range: Ipv4Net,
    },
    /// Adds a floating address, or replaces its options.
    AddFloatingAddress {
        /// The address.
        address: core::net::IpAddr,
        /// Its options.
        options: FloatingAddress,
    },
    /// Removes a floating address.
    RemoveFloatingAddress {
        /// The address.
        address: core::net::IpAddr,
        /// True to remove it although the ports of a service name it.
        force: bool,
    },
    /// Adds a public name that follows the healthy entries, or replaces its hook.
    AddPublicZone {
        /// The name, in any letter case and with or without its last dot.
        zone: String,
        /// The program that updates the name at a DNS provider. Without one, the entries answer for the zone.
        hook: Option<String>,
    },
    /// Removes a public name.
    RemovePublicZone {
        /// The name.
        zone: String,
    },
    /// Changes a record that holds a sealed value.
    Sealed(SealedEdit),
    /// Leaves the cluster. This is an orderly shutdown of the node, not only of its agent.
    Leave,
}

/// A change of records whose values the shell has sealed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SealedEdit {
    /// Logs all nodes in to an image registry, or out.
    SetRegistryLogin {
        /// The registry's host.
        registry: String,
        /// The sealed login; none logs out.
        login: Option<RegistryLogin>,
    },
    /// Adds a receiver of notifications.
    AddNotifyTarget {
        /// Its name.
        name: String,
        /// Its settings, and its sealed URL.
        target: NotifyTarget,
    },
    /// Removes the receiver of notifications with this name.
    RemoveNotifyTarget(String),
    /// Replaces receivers of notifications, by name, with the same ones under a new key.
    ResealNotifyTargets(Vec<(String, NotifyTarget)>),
    /// Stores the values of external secrets and configs. It is refused if one of the names has a value.
    AddSecrets(Vec<(SecretKey, StoredSecret)>),
    /// Stores or replaces the values of external secrets and configs.
    StoreSecrets(Vec<(SecretKey, StoredSecret)>),
    /// Removes the value of an external secret or config.
    RemoveSecret(SecretKey),
    /// Changes the records about HTTP routes and certificates.
    Http(Box<HttpEdit>),
    /// Changes the records about backups, or restores records from one.
    Backup(Box<BackupEdit>),
    /// Changes the API over TLS, its users or the audit log.
    Access(Box<AccessEdit>),
}

/// A change of a node's orders.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub enum OrderEdit {
    /// Stops placing new replicas on the node.
    Cordon,
    /// Allows new replicas again.
    Uncordon,
    /// Moves the node's replicas elsewhere.
    Drain {
        /// After this time the remaining replicas stop even without a replacement.
        deadline: Option<Duration>,
    },
    /// Ends the drain: the node keeps its replicas and may take new ones.
    Undrain,
    /// Edits the labels that override the agent's own.
    Label {
        /// The labels to add or change.
        set: BTreeMap<String, String>,
        /// The labels to remove.
        remove: Vec<String>,
    },
    /// Edits the taints, which keep replicas off the node.
    Taint {
        /// The taints to add or change.
        set: Vec<Taint>,
        /// The taints to remove: a key, with one effect or with any.
        remove: Vec<(String, Option<TaintEffect>)>,
    },
}

/// The reply to a request.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Reply {
    /// A write was accepted, and is durable on the listed nodes.
    Written(Written),
    /// The token is valid.
    TokenGood,
    /// The node was admitted, and gets the roster's records.
    Admitted(Admission),
    /// This node has the write.
    Held,
    /// The request was refused, and nothing has changed.
    Rejected(Rejection),
}

/// The result of a write.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Written {
    /// Its stamp, as an integer; `--at-least` takes it at any node.
    pub hlc: u64,
    /// The nodes that have it on disk, the accepting one first.
    pub durable_on: Vec<NodeId>,
    /// The requested number of copies, including the accepting node's. If `durable_on` has fewer, the wait timed out.
    pub wanted: u32,
    /// Warnings for the author, such as a constraint that no node meets or a reservation larger than any node.
    pub warnings: Vec<String>,
    /// The revision of each service that it wrote.
    pub revisions: BTreeMap<ServiceKey, RevisionId>,
}

/// The initial state of a newly admitted node.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Admission {
    /// Bytes of every roster and removal record, its own included.
    pub records: Vec<Vec<u8>>,
}
