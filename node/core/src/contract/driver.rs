//! The interface between the core and the drivers that run allocations.
//!
//! Commands may be late or repeated, and replies may be late. `attempt` identifies a run of an allocation, so the core
//! can ignore a reply about an earlier run.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, CheckOverrides, DriverKind, Epoch, FolderOwner, GroupId, HealthCheck, HostAddresses, HostIps, Image,
    ImagePull, Port, PortHolder, Probe, PublishedPort, ReplicaKey, Resources, ServiceName, StopPolicy, VolumeName,
    Workload,
};
use dunlin_gossip::time::{Duration, Instant};

use super::implicit::{ImplicitMounts, WrittenData};

/// A command for a driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DriverCommand {
    /// Starts an allocation. The driver replies `Started` or `StartFailed`, and later `Exited`. If the allocation
    /// already runs, it replies `Started` again, and if this attempt has ended, `Exited`.
    Start(Box<StartSpec>),
    /// Stops any attempt of an allocation: the stop signal, then SIGKILL after the grace period. The driver replies
    /// `Exited`, at once if nothing runs.
    Stop {
        /// The allocation.
        alloc: AllocId,
        /// The signal and the grace period.
        stop: StopPolicy,
    },
    /// Fetches the image for an allocation's successor, while the allocation keeps running. The driver replies
    /// `Fetched` within [`FETCH_PATIENCE`]. Repeating it is harmless: each image has one fetch at a time, and a later
    /// start finds it.
    Fetch {
        /// The allocation that keeps running.
        alloc: AllocId,
        /// The image to fetch.
        image: String,
        /// False if the node may only check whether it has the image.
        may_pull: bool,
    },
    /// Gives a running container this address in the service network, and disconnects it from every other network. The
    /// driver replies `Attached`. Repeating it is harmless.
    Attach {
        /// The allocation.
        alloc: AllocId,
        /// The run of the allocation.
        attempt: u32,
        /// The new address.
        address: Ipv4Addr,
    },
    /// Extends the lease after which the keeper kills an allocation. There is no reply, and an allocation that does not
    /// run is ignored.
    Extend {
        /// The allocation.
        alloc: AllocId,
        /// The new expiry, on the host's clock.
        until: Instant,
        /// The group inside which a container may run on, with its network fenced, once the lease of its data has
        /// expired. None if the container has to be frozen then.
        group: Option<GroupId>,
    },
    /// Gives a running container a lease, or takes that away. The driver replies `Guarded`, unless the run has ended.
    /// Repeating it is harmless.
    Guard {
        /// The allocation.
        alloc: AllocId,
        /// The run of the allocation.
        attempt: u32,
        /// When the lease expires, on the host's clock. None lets the container run on without one.
        until: Option<Instant>,
    },
    /// Lets a paused container continue. The driver reports `Paused` once it does. A container that runs ignores it.
    Resume {
        /// The allocation.
        alloc: AllocId,
        /// The run of the allocation.
        attempt: u32,
        /// When its new lease expires, on the host's clock.
        until: Instant,
    },
    /// Runs one health check or port check. The driver replies `Probed` within the timeout. A command in a container
    /// may take [`EXEC_START_PATIENCE`] longer.
    Probe {
        /// The allocation.
        alloc: AllocId,
        /// Returned in the reply.
        token: u64,
        /// The check to run.
        trial: Box<ProbeRequest>,
    },
    /// Watches the running container of an allocation until it listens on a port, and then replies `Listening`.
    WatchPorts {
        /// The allocation.
        alloc: AllocId,
        /// The container as its service describes it.
        image: Box<Image>,
    },
    /// Says that a running container is a server, so that a quick report of its exit matters more than the exit code.
    /// There is no reply.
    MarkServer {
        /// The allocation.
        alloc: AllocId,
    },
    /// Cleans up an allocation whose final exit is recorded on the node's disk. Only its logs stay, and streams that
    /// follow them end.
    Clear {
        /// The allocation.
        alloc: AllocId,
        /// True for a job. Of its containers only the latest stay, whereas that of a service may start again.
        is_job: bool,
    },
    /// Removes everything of an allocation whose claim has ended.
    Forget {
        /// The allocation.
        alloc: AllocId,
    },
    /// Keeps the container of an allocation whose claim has ended, so that a later claim can start it again. The driver
    /// stores this description for `FoundStopped`, until it gets `Forget` or `SetAside`.
    Keep(Box<StoppedContainer>),
    /// Forgets an allocation, but leaves its container for a week if that has files of its own.
    SetAside {
        /// The allocation.
        alloc: AllocId,
    },
    /// Confirms that a volume or file that was reported as `Written` has a home on disk. From now on, the driver mounts
    /// it only if a start names it.
    Recorded(VolumeName),
    /// Lists all volumes that `docker volume prune` must not delete on this node. It is sent after `Adopted`, and at
    /// each change.
    Protect(BTreeSet<VolumeName>),
}

/// A health check or port check of an allocation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ProbeRequest {
    /// The kind of check.
    pub probe: Probe,
    /// The allocation's ports, to find the one that the probe names.
    pub ports: Vec<PublishedPort>,
    /// The address of these ports.
    pub address: IpAddr,
    /// True if `address` is a container's own address, and not one of its host.
    pub is_at_container: bool,
    /// How long the check may take.
    pub timeout: Duration,
}

/// A port of a container that the firewall serves.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct RoutedPort {
    /// The port on the node.
    pub port: Port,
    /// True if the start must fail while another program has the port at the node's address. False for a port of
    /// floating addresses, and while an earlier revision of the service has it bound.
    pub must_be_free: bool,
}

/// Everything that a driver needs to run an allocation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StartSpec {
    /// The allocation.
    pub alloc: AllocId,
    /// The number of this run, from 1.
    pub attempt: u32,
    /// The replica, for labels and logs.
    pub replica: ReplicaKey,
    /// The node, for labels and cgroups.
    pub node: NodeId,
    /// The program or container to run.
    pub workload: Workload,
    /// The containers that the driver may start again instead of creating one.
    pub reuse: ContainerReuse,
    /// The names that its container takes, and that other containers lose.
    pub names: ContainerNames,
    /// The service's labels, for drivers that support labels.
    pub labels: BTreeMap<String, String>,
    /// The file's settings for the health check of its image.
    pub check_overrides: Option<CheckOverrides>,
    /// The whole environment that dunlin gives it.
    pub environment: BTreeMap<String, String>,
    /// The variables in `environment` that yield to an image's own.
    pub default_variables: BTreeSet<String>,
    /// Ports, with the numbers on the node.
    pub ports: Vec<PublishedPort>,
    /// Those of `ports` that the firewall serves. The engine must not bind them.
    pub routed: Vec<RoutedPort>,
    /// The addresses that the file names for its ports.
    pub host_ips: HostIps,
    /// The address at which other nodes reach its ports.
    pub address: IpAddr,
    /// The node's address in the other IP family, if it has one.
    pub second_address: Option<IpAddr>,
    /// The container's own address in the service network; none if it runs outside or in another network namespace.
    pub network_address: Option<Ipv4Addr>,
    /// The resource limits to enforce; zero means none.
    pub limits: Resources,
    /// The maximum number of processes and threads; zero means no limit.
    pub pids_limit: u64,
    /// The assigned devices: the kind, and the index within that kind on this node, from 0.
    pub devices: Vec<(String, u32)>,
    /// Volumes that were already used on this node. The start must fail if one of them would be created empty.
    pub data: BTreeSet<VolumeName>,
    /// Host paths, each with the mount point of its share or disk. The start must fail if that is bare.
    pub mount_points: BTreeMap<String, String>,
    /// Its volumes and folders in memory. A missing folder is created with the given owner, or else by the engine.
    pub memory: BTreeMap<VolumeName, Option<FolderOwner>>,
    /// How to provide its unnamed volumes and its shipped files.
    pub implicit: ImplicitMounts,
    /// The allocations on this node whose namespaces or volumes it uses, by their service.
    pub peers: BTreeMap<ServiceName, AllocId>,
    /// True if it gets the cluster's Docker socket wherever it mounts the engine's.
    pub has_cluster_socket: bool,
    /// How the keeper stops it, if the keeper has to.
    pub stop: StopPolicy,
    /// True if exit code 0 is final. The driver must then not report that code for an exit caused by the engine going
    /// down.
    pub may_be_done: bool,
    /// When the keeper kills it unless the lease is extended, on the host's clock. None if it needs no lease.
    pub lease: Option<Instant>,
    /// True if it must never run without that lease. Otherwise [`DriverCommand::Guard`] may take the lease away, and
    /// its expiry pauses the container.
    pub keeps_lease: bool,
    /// True if the container must not run: its replica has ended, and other containers need only its volumes. The
    /// driver answers with [`DriverEvent::Created`] instead of `Started`.
    pub creates_only: bool,
}

/// The containers that a start may use. The allocation's own comes first, if it has one.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ContainerReuse {
    /// The ended allocations of the replica whose containers have its specification, the newest first.
    pub allocs: Vec<AllocId>,
    /// True if `DUNLIN_EPOCH` is a fencing token, so that a container with another value must not run.
    pub needs_epoch: bool,
}

/// The container of an ended allocation, which waits for its replica's next start on this host.
#[derive(Clone, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub struct StoppedContainer {
    /// The allocation.
    pub alloc: AllocId,
    /// Its replica.
    pub replica: ReplicaKey,
    /// Its epoch.
    pub epoch: Epoch,
    /// The hash of its specification, apart from restarts.
    pub spec_hash: u64,
    /// The container's default host name.
    pub host_name: AllocId,
    /// True if an operator has stopped its service.
    pub is_stopped_by_user: bool,
}

/// The names that a start concerns.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ContainerNames {
    /// The name that the container gets instead of the standard one, if it is available.
    pub custom: Option<String>,
    /// The default host name, if the replica keeps one for the sake of its data.
    pub host: Option<AllocId>,
    /// Names that this node's containers must give up, because the starting stack means its own services by them.
    pub revoked: BTreeSet<String>,
}

/// How a run ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Exit {
    /// It exited with this code.
    Code(i32),
    /// This signal killed it.
    Signal(i32),
    /// The exit status is unknown, because the host or the keeper went down with it.
    Lost,
    /// The kernel killed it for lack of memory. Keepers write this as SIGKILL and a flag.
    OutOfMemory,
}

impl Exit {
    /// True for exit code 0.
    #[must_use]
    pub const fn is_success(self) -> bool {
        matches!(self, Self::Code(0))
    }

    /// True for an end by SIGKILL, also as a shell or a container engine reports it.
    #[must_use]
    pub const fn is_kill(self) -> bool {
        matches!(self, Self::Signal(9) | Self::Code(137))
    }

    /// True for an end by SIGTERM or SIGKILL, or together with the host.
    #[must_use]
    pub const fn is_from_outside(self) -> bool {
        self.is_kill() || matches!(self, Self::Signal(15) | Self::Code(143) | Self::Lost)
    }
}

/// Why a start failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StartFailure {
    /// This port is in use, by this holder if known. A dynamic port can be chosen again.
    PortTaken(u16, Option<PortHolder>),
    /// The driver is currently unavailable on this node.
    NoDriver,
    /// Any other error, as the driver's text (no such program, no such image, permission).
    Other(String),
}

/// The result of one probe.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeOutcome {
    /// The check passed.
    Passed,
    /// The check failed, with a one-line reason.
    Failed(String),
    /// The check could not be made, because the container engine is down or found no room on a disk, because
    /// containers were in a long pause for a copy, or because the host was too busy to start the check in time.
    Unknown,
}

/// The drivers' findings about their host. They report the default only after another value.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct HostReport {
    /// True if the file system of the data directory has next to no room.
    pub is_disk_full: bool,
    /// True if the file system of the engine's data has next to no room.
    pub is_engine_disk_full: bool,
    /// True if the agent is configured to use no container engine.
    pub is_engine_disabled: bool,
}

/// A container engine gets this long to start the command of a health check, on top of the check's own time-out.
/// Docker allows its own checks the same.
pub const EXEC_START_PATIENCE: Duration = Duration::from_secs(30);

/// A driver replies to `Fetch` within this time, even if the download takes longer.
pub const FETCH_PATIENCE: Duration = Duration::from_secs(20);

/// The state of an image fetch.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FetchOutcome {
    /// The image is on this node.
    Here,
    /// The download is in progress. Send `Fetch` again.
    Coming,
    /// The fetch failed.
    Failed(StartFailure),
}

/// An image's own `HEALTHCHECK`, with the timing that the file gives it.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ImageCheck {
    /// The command and its timing.
    pub check: HealthCheck,
    /// The pause between checks during the start period, if it is not the default.
    pub start_interval: Option<Duration>,
}

impl ImageCheck {
    /// The file's check with this one's times in place of those that are not `stated`, as Docker merges them.
    #[must_use]
    pub fn merge_into(&self, own: &HealthCheck, stated: CheckOverrides) -> HealthCheck {
        let choose = |stated_ms: u64, own: Duration, of_image: Duration| if stated_ms == 0 { of_image } else { own };
        HealthCheck {
            probe: own.probe.clone(),
            interval: choose(stated.interval_ms, own.interval, self.check.interval),
            timeout: choose(stated.timeout_ms, own.timeout, self.check.timeout),
            retries: if stated.retries == 0 { self.check.retries } else { own.retries },
            start_period: choose(stated.start_period_ms, own.start_period, self.check.start_period),
        }
    }
}

/// The facts about a container that only its host knows.
#[derive(Clone, PartialEq, Eq, Debug, Default)]
pub struct ContainerFacts {
    /// Its image's own check.
    pub image_check: Option<ImageCheck>,
    /// The number of its writable volumes and folders that had no file before it started.
    pub empty_mounts: u32,
    /// The number of the others, if there are empty ones.
    pub filled_mounts: u32,
    /// Its TCP ports, if it has empty mounts and runs the server for which its image exposes a port.
    pub server_ports: Vec<u16>,
}

/// A report from a driver.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DriverEvent {
    /// A start or a `Fetch` waits for a pull. The driver repeats this each second.
    Pulling {
        /// As in the command.
        alloc: AllocId,
        /// The progress.
        pull: ImagePull,
    },
    /// The container of a start with [`StartSpec::creates_only`] exists.
    Created {
        /// As in the command.
        alloc: AllocId,
        /// As in the command.
        attempt: u32,
    },
    /// The facts about a container, unless they are the default. The driver sends them before `Started`, and again soon
    /// after `Adopted`. An adopted container has no empty mounts.
    Inspected {
        /// The allocation.
        alloc: AllocId,
        /// The run of the allocation.
        attempt: u32,
        /// The facts.
        facts: Box<ContainerFacts>,
    },
    /// An allocation has started.
    Started {
        /// The allocation.
        alloc: AllocId,
        /// The run of the allocation.
        attempt: u32,
        /// Its own address, if it has one that other nodes can reach.
        instance: Option<IpAddr>,
    },
    /// The reply to `WatchPorts`: the container listens on a port.
    Listening {
        /// The allocation.
        alloc: AllocId,
    },
    /// An allocation could not be started.
    StartFailed {
        /// The allocation.
        alloc: AllocId,
        /// The run of the allocation.
        attempt: u32,
        /// The cause.
        failure: StartFailure,
    },
    /// The reply to `Fetch`.
    Fetched {
        /// As in the command.
        alloc: AllocId,
        /// As in the command.
        image: String,
        /// The state of the fetch.
        outcome: FetchOutcome,
    },
    /// The reply to `Attach`.
    Attached {
        /// As in the command.
        alloc: AllocId,
        /// As in the command.
        attempt: u32,
        /// As in the command.
        address: Ipv4Addr,
        /// Whether the container has the address now. The error is one line for people.
        outcome: Result<(), String>,
    },
    /// The reply to `Guard`.
    Guarded {
        /// As in the command.
        alloc: AllocId,
        /// As in the command.
        attempt: u32,
        /// Whether the container has a lease now. The error is one line for people.
        outcome: Result<bool, String>,
    },
    /// A container is paused because its lease has expired, or runs again. A pause is reported each second. Only
    /// `Resume` ends it: a stop or the loss of its lease kills the container.
    Paused {
        /// The allocation.
        alloc: AllocId,
        /// The run of the allocation.
        attempt: u32,
        /// False once the container runs again.
        is_paused: bool,
    },
    /// An allocation has exited, and none of its processes is left.
    Exited {
        /// The allocation.
        alloc: AllocId,
        /// The run of the allocation.
        attempt: u32,
        /// The exit status.
        exit: Exit,
    },
    /// A probe's result.
    Probed {
        /// The allocation.
        alloc: AllocId,
        /// As in the command.
        token: u64,
        /// The result.
        outcome: ProbeOutcome,
    },
    /// An allocation's resource usage: mean CPU since the last sample, and current memory. Drivers need not report it.
    Used {
        /// The allocation.
        alloc: AllocId,
        /// The usage.
        used: Resources,
    },
    /// A container has written to an unnamed volume or a shipped file. The driver sends this before the container's
    /// `Exited`, and repeats it until it gets `Recorded`.
    Written(Box<WrittenData>),
    /// Sent at boot before `Adopted`, if there are any: the containers that the driver was told to `Keep`.
    FoundStopped(Vec<StoppedContainer>),
    /// The engine has a container of this allocation, for which this agent has got no command. It does not run.
    FoundUnknown(AllocId),
    /// Sent once at boot: all workloads that earlier agents of this node left behind. The core starts nothing before
    /// this. It then stops workloads without a claim and restarts claims without a workload.
    Adopted(Vec<Adopted>),
    /// The drivers that are available now, sent when an engine appears or goes away.
    Drivers(Vec<DriverKind>),
    /// The state of the host has changed.
    Host(HostReport),
    /// The host's addresses, sent soon after `Adopted`, at each change, and periodically.
    Addresses(Box<AddressReport>),
}

/// The addresses of the host, and those at which its containers are published.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AddressReport {
    /// The addresses for the node's header.
    pub addresses: HostAddresses,
    /// True if the host should have the node's address and does not.
    pub is_missing: bool,
    /// Where a port has to listen to be reached at the node's address. The two differ behind an address translation.
    pub listens_at: IpAddr,
    /// True if a port without `host_ip` may listen on 0.0.0.0.
    pub allows_wildcard: bool,
    /// Where each running container is published, by allocation and attempt; empty if the engine does not answer.
    pub bindings: BTreeMap<(AllocId, u32), Vec<SocketAddr>>,
}

/// A workload that a driver found at boot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Adopted {
    /// The allocation.
    pub alloc: AllocId,
    /// Its last run.
    pub attempt: u32,
    /// Its own address, if it has one.
    pub instance: Option<IpAddr>,
    /// Its address in the service network; none if it has none, or has two since a move was cut short.
    pub network_address: Option<Ipv4Addr>,
    /// Its exit status, if it exited while no agent was running.
    pub exit: Option<Exit>,
}
