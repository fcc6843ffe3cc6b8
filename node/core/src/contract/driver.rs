//! The contract between the core and whatever runs allocations.
//!
//! Commands may be late, repeated, or answered late; `attempt` tells the runs of one allocation apart, so that an answer
//! about an earlier run is recognised and ignored.

use alloc::boxed::Box;
use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::String;
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, DriverKind, HostAddresses, HostIps, PortHolder, Probe, PublishedPort, ReplicaKey, Resources, ServiceName,
    StopPolicy, VolumeName, Workload,
};
use dunlin_gossip::time::{Duration, Instant};

/// What a driver shall do.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DriverCommand {
    /// Run it. Answered by `Started` or `StartFailed`, later by `Exited`. Repeating a start that already runs is answered
    /// by `Started` again.
    Start(Box<StartSpec>),
    /// Stop what runs under this allocation, whichever attempt: the signal, then SIGKILL after the grace. Answered by
    /// `Exited` (at once when nothing runs).
    Stop {
        /// Which.
        alloc: AllocId,
        /// How.
        stop: StopPolicy,
    },
    /// Bring an image for what is to follow this allocation, which runs on until it is here. Answered by `Fetched` within
    /// [`FETCH_PATIENCE`]. Repeating it is harmless: an image is fetched once at a time, and a later start finds it.
    Fetch {
        /// What runs on.
        alloc: AllocId,
        /// Which image.
        image: String,
        /// False if the node may only look whether it has the image.
        may_pull: bool,
    },
    /// Give a running container this address in the service network, and disconnect it from every other network.
    /// Answered by `Attached`. Repeating it is harmless.
    Attach {
        /// Which.
        alloc: AllocId,
        /// Which run of it.
        attempt: u32,
        /// The new address.
        address: Ipv4Addr,
    },
    /// Its keeper shall kill it then, and no earlier. Not answered; who runs nothing under it ignores this.
    Extend {
        /// Which.
        alloc: AllocId,
        /// The moment, on the host's clock.
        until: Instant,
    },
    /// Try its health once, or whether it accepts at one of its ports. Answered by `Probed` within the time-out; a
    /// command in a container may take [`EXEC_START_PATIENCE`] longer.
    Probe {
        /// Which.
        alloc: AllocId,
        /// Given back in the answer.
        token: u64,
        /// What to try.
        trial: Box<Trial>,
    },
    /// It has ended for good, which the node's disk says by now. People may still ask for its output: all else may go.
    /// Who follows that has its end.
    Clear {
        /// Which.
        alloc: AllocId,
    },
    /// Its claim is over: nothing of it is needed any more.
    Forget {
        /// Which.
        alloc: AllocId,
    },
}

/// Something to try with an allocation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Trial {
    /// What.
    pub probe: Probe,
    /// Its ports, to find the one that the probe names.
    pub ports: Vec<PublishedPort>,
    /// Where its ports are.
    pub address: IpAddr,
    /// How long it may take.
    pub timeout: Duration,
}

/// Everything that a driver needs to run an allocation.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct StartSpec {
    /// Which allocation.
    pub alloc: AllocId,
    /// Its how-manieth run, from 1.
    pub attempt: u32,
    /// The replica, for labels and logs.
    pub replica: ReplicaKey,
    /// The node, for labels and cgroups.
    pub node: NodeId,
    /// What to run.
    pub workload: Workload,
    /// Its author's labels, for drivers that have such.
    pub labels: BTreeMap<String, String>,
    /// The whole environment that dunlin gives it.
    pub environment: BTreeMap<String, String>,
    /// The variables in `environment` that yield to an image's own.
    pub default_variables: BTreeSet<String>,
    /// Ports, with the numbers on the node.
    pub ports: Vec<PublishedPort>,
    /// The addresses that the file names for its ports.
    pub host_ips: HostIps,
    /// The address at which other nodes reach its ports.
    pub address: IpAddr,
    /// And the one of the other family, if its node has one.
    pub second_address: Option<IpAddr>,
    /// The container's own address in the service network; none if it runs outside or in another network namespace.
    pub network_address: Option<Ipv4Addr>,
    /// Bounds to enforce; zero means none.
    pub limits: Resources,
    /// Processes and threads at most; zero means no bound.
    pub pids_limit: u64,
    /// Devices that it got: of which kind, and which of that kind on this node, from 0.
    pub devices: Vec<(String, u32)>,
    /// Volumes that have been in use on this node: it must not start with one that was made anew.
    pub data: BTreeSet<VolumeName>,
    /// The allocations on this node whose namespaces or volumes it uses, by their service.
    pub peers: BTreeMap<ServiceName, AllocId>,
    /// How it will be stopped, should its keeper have to.
    pub stop: StopPolicy,
    /// Exit code 0 ends it for good: one that ended so as its engine went down must not count. Otherwise that code
    /// decides nothing.
    pub may_be_done: bool,
    /// At this moment of the host's clock its keeper kills it, unless it hears of a later one before; none: it may run for ever.
    pub lease: Option<Instant>,
}

/// How a run ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug, serde::Serialize, serde::Deserialize)]
pub enum Exit {
    /// By itself, with this code.
    Code(i32),
    /// By this signal.
    Signal(i32),
    /// Nobody knows: the host or its keeper went down with it.
    Lost,
    /// The kernel killed it for lack of memory. Keepers write this as SIGKILL and a flag, which older agents can read.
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
}

/// Why a start failed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum StartFailure {
    /// Somebody has this port, and who if that is known; choose another if it was a dynamic one.
    PortTaken(u16, Option<PortHolder>),
    /// This driver does not work here now.
    NoDriver,
    /// The driver's own words (no such program, no such image, permission).
    Other(String),
}

/// What one probe showed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum ProbeOutcome {
    /// Well.
    Passed,
    /// Not well, in one line.
    Failed(String),
}

/// A container engine gets this long to start the command of a health check, on top of the check's own time-out.
/// Docker allows its own checks the same.
pub const EXEC_START_PATIENCE: Duration = Duration::from_secs(30);

/// A driver answers within this whether an image is here, however long that takes to come.
pub const FETCH_PATIENCE: Duration = Duration::from_secs(20);

/// How far an image is.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum FetchOutcome {
    /// On this node.
    Here,
    /// On its way: ask again.
    Coming,
    /// It does not come.
    Failed(StartFailure),
}

/// What a driver says.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum DriverEvent {
    /// It runs.
    Started {
        /// Which.
        alloc: AllocId,
        /// Which run of it.
        attempt: u32,
        /// Its own address, if it has one that the flock reaches.
        instance: Option<IpAddr>,
    },
    /// It could not be started.
    StartFailed {
        /// Which.
        alloc: AllocId,
        /// Which run of it.
        attempt: u32,
        /// Why.
        failure: StartFailure,
    },
    /// How far an image is that was asked for.
    Fetched {
        /// As in the command.
        alloc: AllocId,
        /// As in the command.
        image: String,
        /// How far.
        outcome: FetchOutcome,
    },
    /// The answer to `Attach`.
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
    /// It ended; nothing of it is left running.
    Exited {
        /// Which.
        alloc: AllocId,
        /// Which run of it.
        attempt: u32,
        /// How.
        exit: Exit,
    },
    /// A probe's result.
    Probed {
        /// Which.
        alloc: AllocId,
        /// As in the command.
        token: u64,
        /// What it showed.
        outcome: ProbeOutcome,
    },
    /// What it has used of late: cpu as a mean since the last look, memory as it is. Nobody need ever say this.
    Used {
        /// Which.
        alloc: AllocId,
        /// How much.
        used: Resources,
    },
    /// At boot, once: everything that earlier agents of this node started and that is still known. Until this comes the
    /// core starts nothing; what is found and not claimed is stopped, what is claimed and not found is started again.
    Adopted(Vec<Adopted>),
    /// Which drivers answer now (an engine appeared or went away).
    Drivers(Vec<DriverKind>),
    /// The host's addresses: soon after `Adopted`, at each change, and now and then.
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

/// One thing found at boot.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Adopted {
    /// Which allocation.
    pub alloc: AllocId,
    /// Its last run.
    pub attempt: u32,
    /// Its own address, if it has one.
    pub instance: Option<IpAddr>,
    /// Its address in the service network; none if it has none, or has two since a move was cut short.
    pub network_address: Option<Ipv4Addr>,
    /// How it ended, if it did while no agent watched.
    pub exit: Option<Exit>,
}
