//! Desired state: a service's specification, and the manifest that makes the deploy of a stack atomic.

use alloc::collections::BTreeMap;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use serde::{Deserialize, Serialize};

use super::{
    ClusterPort, ContainerOption, Cron, Dependency, DnsPolicy, DockerView, DriverKind, HostIps, Job, PlacementRules,
    PortRange, Resources, ServiceName, ServiceNetworks, StartCondition,
};
use crate::hlc::Hlc;
use crate::time::Duration;

/// A revision: the hash of a specification's canonical bytes. Scaling does not change it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct RevisionId(pub u64);

impl RevisionId {
    /// Parses 16 hexadecimal digits.
    #[must_use]
    pub fn parse(text: &str) -> Option<Self> {
        let is_whole = text.len() == 16 && text.bytes().all(|b| b.is_ascii_hexdigit());
        is_whole.then(|| u64::from_str_radix(text, 16).ok().map(Self)).flatten()
    }
}

impl fmt::Display for RevisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl fmt::Debug for RevisionId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "r{:08x}", self.0 >> 32)
    }
}

/// The value of a service's register.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Service {
    /// The number and kind of its slots.
    pub mode: Mode,
    /// The specification of each replica. Its hash is the revision.
    pub spec: ServiceSpec,
}

/// How many replicas a service has.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Mode {
    /// This many replicas, numbered from 1.
    Replicated(u32),
    /// One replica on each node that the constraints allow.
    Global,
    /// A job with numbered slots. Each slot runs until it has finished.
    Job(Job),
    /// A job that runs once on each node that the constraints allow.
    GlobalJob(Job),
    /// A job that runs on a schedule. A build that does not know this variant cannot read the specification and does
    /// not run the service.
    Cron(Cron),
}

/// The specification of one replica. Every field is part of the revision.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ServiceSpec {
    /// The process or container to run.
    pub workload: Workload,
    /// Environment set by the author, before dunlin's own variables.
    pub environment: BTreeMap<String, String>,
    /// Ports it listens on.
    pub ports: Vec<PortSpec>,
    /// The health check. Without one, a running replica is ready.
    pub health: Option<HealthCheck>,
    /// Its restart policy.
    pub restart: RestartPolicy,
    /// How to stop it.
    pub stop: StopPolicy,
    /// The CPU and memory that it reserves on its node.
    pub reservation: Resources,
    /// Limits that the driver enforces. Zero in a field means unlimited.
    pub limits: Resources,
    /// Where it may run.
    pub constraints: Vec<Constraint>,
    /// Replicas of higher priority are placed first.
    pub priority: i32,
    /// Which of two competing claims survives after a partition.
    pub prefer: Prefer,
    /// Placement rules beyond `constraints`.
    pub placing: PlacementRules,
    /// The most processes and threads of a replica; zero means no limit.
    pub pids_limit: u64,
    /// True if the author explicitly reserved the default CPU. Nodes then do not adjust it to measured usage.
    pub firm_cpu: bool,
    /// True if the author explicitly reserved the default memory. Nodes then do not adjust it to measured usage.
    pub firm_memory: bool,
    /// Ports whose number the node chooses from a given range.
    pub port_ranges: Vec<PortRange>,
    /// Ports that are open to their own host only, as indexes into `ports`.
    pub local_ports: Vec<u32>,
    /// The host addresses that its ports ask for.
    pub host_ips: HostIps,
    /// Labels of its containers. DNS queries can select instances by them.
    pub labels: BTreeMap<String, String>,
    /// Settings of its DNS records.
    pub naming: DnsPolicy,
    /// Services of the same stack that start first, in order of name.
    pub depends_on: Vec<Dependency>,
    /// When an operator last restarted all replicas, in milliseconds since 1970; 0 if nobody did.
    pub restarted_ms: u64,
    /// The networks that it joins.
    pub networks: ServiceNetworks,
    /// Paths in the container. Unnamed volumes and shipped files at or below them may be lost.
    pub caches: Vec<String>,
    /// The ports that other nodes open too, in the order of `ports`.
    pub cluster_ports: Vec<ClusterPort>,
    /// The ports on its hosts to which floating addresses lead.
    pub forwarded_ports: Vec<super::ForwardedPort>,
    /// The containers that it sees through the engine's socket.
    pub docker_view: DockerView,
    /// `container_name` as written, if `networks` lacks that spelling: it has upper-case letters, or is the service's
    /// own name.
    pub cased_container_name: Option<String>,
    /// The items of `x-dunlin.http`, each as JSON. A node refuses a route with a key that it does not know.
    pub http: Vec<String>,
    /// True if a Traefik router without a port takes the lowest one. Revisions up to 0.3.0 prefer the usual HTTP ports.
    pub routes_to_lowest_port: bool,
    /// The host names that an admin has let its stack share, each with the other stack. A deploy's node sets them.
    pub shared_names: Vec<(String, super::StackName)>,
    /// Set if the number of replicas follows the load.
    pub autoscale: Option<super::Autoscale>,
    /// The findings of deploys about its host paths, where there are any.
    pub host_paths: BTreeMap<String, super::HostPathFacts>,
    /// The findings of deploys about its mounts that explain its constraints.
    pub mount_findings: super::MountFindings,
    /// How long the writers of its data may be paused now and then, if short pauses yield no copy.
    pub copy_pause: Option<Duration>,
    /// A `healthcheck` without `test`, which disables the image's own check or changes its timing.
    pub check_overrides: Option<CheckOverrides>,
    /// True if its `expose` is a deploy's guess at the port of its routes.
    pub has_guessed_port: bool,
    /// Its containers get `PORT` and `PORT_<name>` unless this is false.
    pub port_variable: Option<bool>,
    /// Set for a job that is a step of `pre_start`. It is the hash of the step's service, so that the step runs again
    /// when the file changes that service.
    pub pre_start_for: Option<RevisionId>,
    /// True if a replica that fails its health check is restarted only while the service has another.
    pub spares_only_replica: bool,
    /// True if the replicas of earlier revisions stop before a job starts for which this revision waits.
    pub stops_for_jobs: bool,
    /// True if its condition, which is then `OnFailure`, restarts only a server after a crash. Any other replica
    /// restarts only if its host or its node has ended the run.
    pub restarts_only_server: bool,
}

impl ServiceSpec {
    /// The longest `copy_pause`. It is below the 30 s for which a health check waits for the start of its command.
    pub const MAX_COPY_PAUSE: Duration = Duration::from_secs(20);

    /// The jobs of its stack for whose completion it waits.
    pub fn awaited_jobs(&self) -> impl Iterator<Item = &ServiceName> {
        self.depends_on.iter().filter(|it| it.until == StartCondition::Finished).map(|it| &it.service)
    }

    /// A specification with only a workload: no constraints, unlimited restarts and the default reservation. Tests,
    /// benchmarks and simulated services use it as a base. The Compose parser has its own defaults.
    #[must_use]
    pub fn bare(workload: Workload) -> Self {
        Self {
            workload,
            environment: BTreeMap::new(),
            ports: Vec::new(),
            health: None,
            restart: RestartPolicy {
                condition: RestartCondition::Any,
                delay: Duration::from_secs(5),
                max_attempts: None,
                window: Duration::from_secs(30),
            },
            stop: StopPolicy { signal: "SIGTERM".to_string(), grace: Duration::from_secs(10) },
            reservation: Resources::DEFAULT_REQUEST,
            limits: Resources::default(),
            constraints: Vec::new(),
            priority: 0,
            prefer: Prefer::Ready,
            placing: PlacementRules::default(),
            pids_limit: 0,
            firm_cpu: false,
            firm_memory: false,
            port_ranges: Vec::new(),
            local_ports: Vec::new(),
            host_ips: HostIps::default(),
            labels: BTreeMap::new(),
            naming: DnsPolicy::default(),
            depends_on: Vec::new(),
            restarted_ms: 0,
            networks: ServiceNetworks::default(),
            caches: Vec::new(),
            host_paths: BTreeMap::new(),
            mount_findings: super::MountFindings::default(),
            cluster_ports: Vec::new(),
            forwarded_ports: Vec::new(),
            docker_view: DockerView::default(),
            cased_container_name: None,
            routes_to_lowest_port: false,
            shared_names: Vec::new(),
            http: Vec::new(),
            autoscale: None,
            copy_pause: None,
            check_overrides: None,
            has_guessed_port: false,
            port_variable: None,
            pre_start_for: None,
            spares_only_replica: false,
            stops_for_jobs: false,
            restarts_only_server: false,
        }
    }
}

/// The kind of workload that a replica runs.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Workload {
    /// A process of the host.
    Exec(Exec),
    /// A container.
    Docker(Image),
}

impl Workload {
    /// A process that runs this program without arguments, in its allocation's own directory.
    #[must_use]
    pub fn program(name: &str) -> Self {
        Self::Exec(Exec { argv: Vec::from([name.to_string()]), working_dir: None, user: None })
    }

    /// The image of a container. A process has none.
    #[must_use]
    pub const fn image(&self) -> Option<&Image> {
        match self {
            Self::Docker(image) => Some(image),
            Self::Exec(_) => None,
        }
    }

    /// The driver that runs this workload.
    #[must_use]
    pub const fn driver(&self) -> DriverKind {
        match self {
            Self::Exec(_) => DriverKind::Exec,
            Self::Docker(_) => DriverKind::Docker,
        }
    }
}

/// A host process. It is executed directly, without an implicit shell.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Exec {
    /// Program and arguments, at least one element.
    pub argv: Vec<String>,
    /// Working directory; none means the allocation's own directory.
    pub working_dir: Option<String>,
    /// The user to run as, `USER[:GROUP]`. Names are resolved on the node. `None` means the agent's user.
    pub user: Option<String>,
}

/// A container image and how to start it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Image {
    /// The image reference, as written.
    pub image: String,
    /// Replaces the image's entry point.
    pub entrypoint: Option<Vec<String>>,
    /// Replaces the image's command.
    pub command: Option<Vec<String>>,
    /// Replaces the image's working directory.
    pub working_dir: Option<String>,
    /// All other options of the container.
    pub options: Vec<ContainerOption>,
}

/// Transport protocol of a port.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug, Serialize, Deserialize)]
pub enum Protocol {
    /// TCP.
    Tcp,
    /// UDP.
    Udp,
}

impl Protocol {
    /// `tcp` or `udp`.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Tcp => "tcp",
            Self::Udp => "udp",
        }
    }
}

/// A port that a replica listens on.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct PortSpec {
    /// The name in SRV records and in `PORT_<name>`. The default is the target's number, or `http` without a target.
    pub name: String,
    /// The number inside the workload. `None` for an exec service that listens on `$PORT`.
    pub target: Option<u16>,
    /// The number on the host. With `None` the node chooses. A fixed number constrains placement.
    pub published: Option<u16>,
    /// Protocol.
    pub protocol: Protocol,
}

impl PortSpec {
    /// The environment variable that passes a port to the workload: `PORT_` and the port's name. Characters that a
    /// shell would reject become `_`.
    #[must_use]
    pub fn variable(name: &str) -> String {
        "PORT_".chars().chain(name.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '_' })).collect()
    }
}

/// The health check of a replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HealthCheck {
    /// The probe to run. The first one runs immediately after the start.
    pub probe: Probe,
    /// Time between two probes.
    pub interval: Duration,
    /// The timeout of one probe.
    pub timeout: Duration,
    /// The number of consecutive failures that make the replica unhealthy.
    pub retries: u32,
    /// Failures in this time after the start do not count.
    pub start_period: Duration,
}

/// The settings that replace those of an image's `HEALTHCHECK`. Zero keeps the image's value, as in Docker's API.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct CheckOverrides {
    /// True if the check does not run.
    pub disable: bool,
    /// The time between two probes, in milliseconds.
    pub interval_ms: u64,
    /// The timeout of a probe, in milliseconds.
    pub timeout_ms: u64,
    /// The number of failures in a row that make the container unhealthy.
    pub retries: u32,
    /// The time after the start in which failures do not count, in milliseconds.
    pub start_period_ms: u64,
}

/// One kind of health probe.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Probe {
    /// Runs a program. Exit code 0 passes.
    Command(Vec<String>),
    /// Sends an HTTP GET to a named port. Status 200 to 399 passes.
    Http {
        /// Name of a port of this service, or else the number of a port inside the replica.
        port: String,
        /// Path and query, beginning with `/`.
        path: String,
    },
    /// Connects to a named port.
    Tcp {
        /// Name of a port of this service, or else the number of a port inside the replica.
        port: String,
    },
}

/// When a replica is restarted after it exits.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum RestartCondition {
    /// Never.
    None,
    /// Only after a failure.
    OnFailure,
    /// Always.
    Any,
}

/// The policy for a replica that exits.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct RestartPolicy {
    /// Which exits cause a restart.
    pub condition: RestartCondition,
    /// The delay before the second and later attempts. The first restart after a successful run is immediate.
    pub delay: Duration,
    /// Most attempts on one node within `window`. The node then withdraws its claim and refuses the replica. `None`
    /// means unlimited.
    pub max_attempts: Option<u32>,
    /// A run of this length counts as a success and resets the number of attempts.
    pub window: Duration,
}

/// How to stop a replica.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct StopPolicy {
    /// The name of the stop signal. The default is `SIGTERM`.
    pub signal: String,
    /// Time until SIGKILL.
    pub grace: Duration,
}

/// Decides which of two competing claims of a replica survives. Claims are ordered by epoch, then by node id.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum Prefer {
    /// The default. A claim that has been ready beats one that has not; otherwise the higher claim wins.
    Ready,
    /// The higher claim always wins. This makes the epoch a fencing token.
    New,
    /// A claim that has been ready beats one that has not; otherwise the lower claim wins.
    Old,
    /// The higher claim always wins, and a replica runs only with grants from a majority of the voters
    /// ([`VoterList`](super::VoterList)). A build that does not know this variant cannot read the specification and
    /// does not run the service.
    Majority,
}

/// One line of `deploy.placement.constraints`.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Constraint {
    /// `node.labels.X`, `node.hostname`, `node.id`, `node.platform.os` or `node.platform.arch`.
    pub attribute: String,
    /// The comparison operator.
    pub op: ConstraintOp,
    /// The value to compare the attribute with.
    pub value: String,
}

/// The comparison operator of a constraint.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ConstraintOp {
    /// `==`
    Equal,
    /// `!=`
    NotEqual,
    /// `=~`: the regular expression matches a part of the attribute.
    Matches,
    /// `!~`
    MatchesNot,
    /// `in`: the attribute is one of the comma-separated words.
    In,
    /// `not in`
    NotIn,
    /// `version <`: the attribute is a version, and lower than the value.
    Below,
    /// `version <=`
    AtMost,
    /// `version >`
    Above,
    /// `version >=`
    AtLeast,
}

impl ConstraintOp {
    /// The operator as written between attribute and value.
    #[must_use]
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Equal => "==",
            Self::NotEqual => "!=",
            Self::Matches => " =~ ",
            Self::MatchesNot => " !~ ",
            Self::In => " in ",
            Self::NotIn => " not in ",
            Self::Below => " version < ",
            Self::AtMost => " version <= ",
            Self::Above => " version > ",
            Self::AtLeast => " version >= ",
        }
    }
}

impl fmt::Display for Constraint {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}{}{}", self.attribute, self.op.as_str(), self.value)
    }
}

/// The value of a stack's register: the list of records that make up a deploy.
///
/// A node acts on a manifest once it has each listed service's record with the listed stamp or a later one. Among
/// concurrent manifests, the one with the newest `deployed` is in force. A change to a single service also writes the
/// manifest, so that the stack survives a concurrent removal. Such a write does not decide which other services belong
/// to the stack.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct StackManifest {
    /// The stamp of the deploy that defined the stack's set of services.
    pub deployed: Hlc,
    /// Each service and the stamp of the batch that wrote its record.
    pub services: BTreeMap<ServiceName, Hlc>,
    /// The stamps of the rollout registers of services that have one. A node waits for these as it does for `services`.
    pub rollouts: BTreeMap<ServiceName, Hlc>,
}
