//! What a specification says of its container beyond image and command: what engines take as it stands.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{BlockIo, CpuScheduling, EngineDevices, Hook, Image, Mount, Peer, Shipment, VolumesFrom, Workload};
use crate::time::Duration;

/// One thing that a specification says of its container. What it leaves unsaid is the image's and the engine's matter.
///
/// Of each there is one at most, in the order of a file's reader, so that equal files make equal revisions. New ones come last: a
/// version that does not know one cannot read the specification.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ContainerOption {
    /// As whom it runs, `USER[:GROUP]`: names are the image's.
    User(String),
    /// What the container calls itself.
    Hostname(String),
    /// Capabilities that it has besides the engine's own choice, without `CAP_`.
    CapAdd(Vec<String>),
    /// Capabilities that it does not have.
    CapDrop(Vec<String>),
    /// It may do on its host what root may.
    Privileged,
    /// Its root file system cannot be written to.
    ReadOnly,
    /// Whether its first process is the engine's own, which passes signals on and reaps orphans.
    Init(bool),
    /// File systems in memory: where, and with which options of a mount.
    Tmpfs(BTreeMap<String, String>),
    /// Bytes of `/dev/shm`.
    ShmSize(u64),
    /// Limits of its processes, by name.
    Ulimits(BTreeMap<String, Ulimit>),
    /// Settings of its own part of the kernel.
    Sysctls(BTreeMap<String, String>),
    /// Further groups, by name or number.
    GroupAdd(Vec<String>),
    /// `no-new-privileges`, and `NAME=VALUE` of the host's security modules.
    SecurityOpt(Vec<String>),
    /// Lines of its `/etc/hosts`, `NAME:ADDRESS`.
    ExtraHosts(Vec<String>),
    /// Device files of the host, which every node that runs it must have.
    Devices(Vec<HostDevice>),
    /// The processors on which it may run, as in `0-3,5`.
    Cpuset(String),
    /// How readily the kernel ends it where memory is short, from -1000 (never) to 1000.
    OomScoreAdj(i16),
    /// Its output is a terminal's.
    Tty,
    /// Its input stays open, though nobody writes to it.
    StdinOpen,
    /// It sees the processes of its host.
    HostPid,
    /// It shares memory and semaphores with its host.
    HostIpc,
    /// What it has at paths of its own: of its host, of volumes, of memory.
    Mounts(Vec<Mount>),
    /// Its configs: files that come with the specification.
    Configs(Vec<ContainerFile>),
    /// Its secrets: the same, which nobody else is to see.
    Secrets(Vec<ContainerFile>),
    /// What is said to the engine's runtime, by name.
    Annotations(BTreeMap<String, String>),
    /// What becomes of its output.
    Logging(Logging),
    /// It has its host's network, and no address or port of its own.
    HostNetwork,
    /// The name servers that answer for names outside the cluster's zone.
    DnsServers(Vec<IpAddr>),
    /// Search domains, tried after the stack's own.
    DnsSearch(Vec<String>),
    /// Resolver options, as in resolv.conf(5).
    DnsOptions(Vec<String>),
    /// The longest pause between two health checks during the start period.
    StartInterval(Duration),
    /// The name of one of the engine's runtimes.
    Runtime(String),
    /// Commands that run in the container after it has started.
    PostStart(Vec<Hook>),
    /// Commands that run in the container before it gets its stop signal.
    PreStop(Vec<Hook>),
    /// The limit of memory and swap together, in bytes; -1 allows any amount of swap.
    MemorySwap(i64),
    /// How readily the kernel swaps the container's pages, from 1 to 100.
    MemorySwappiness(u8),
    /// At the memory limit the kernel pauses the container instead of killing a process.
    OomKillDisable,
    /// Settings of the kernel's processor scheduler.
    CpuScheduling(CpuScheduling),
    /// Weights and limits of block I/O.
    BlockIo(BlockIo),
    /// The container's NIS domain name.
    DomainName(String),
    /// The container shares its host's UTS namespace, and so has the host's name.
    HostUts,
    /// The user namespace, in the engine's words: `host`, or Podman's `keep-id`.
    UserNamespace(String),
    /// The address of the container's network interface.
    MacAddress(String),
    /// The control group namespace: the host's if true, else a private one.
    HostCgroupNamespace(bool),
    /// The control group below which the engine creates the container's.
    CgroupParent(String),
    /// Rules of the device control group, as in `c 189:* rmw`.
    DeviceCgroupRules(Vec<String>),
    /// Options of the engine's storage driver.
    StorageOptions(BTreeMap<String, String>),
    /// A seccomp profile, as JSON.
    SeccompProfile(Content),
    /// Devices that the engine selects. They replace the NVIDIA GPUs that the node would select.
    EngineDevices(Vec<EngineDevices>),
    /// The engine's socket is mounted at `/var/run/docker.sock`.
    EngineSocket,
    /// The container has a loopback interface and no other.
    NoNetwork,
    /// The container joins the network namespace of a peer.
    NetworkOf(Peer),
    /// The container joins the PID namespace of a peer.
    PidOf(Peer),
    /// The container joins the IPC namespace of a peer.
    IpcOf(Peer),
    /// The kind of the container's own IPC namespace: `shareable`, `private` or `none`.
    IpcMode(String),
    /// The container mounts everything that these peers mount.
    VolumesFrom(Vec<VolumesFrom>),
    /// Other containers mount this one's volumes, so a restart keeps the anonymous ones.
    SharesVolumes,
    /// The files and folders that travel with it from the deploying host.
    Shipments(Vec<Shipment>),
    /// For mounts of volumes, by target: the path inside the volume that is mounted instead of all of it.
    Subpaths(BTreeMap<String, String>),
    /// No node pulls its image: `pull_policy: never`.
    NeverPull,
    /// Variables that the container does not have, although its image may set them.
    UnsetVariables(Vec<String>),
}

impl Image {
    /// True if a node that lacks the image may pull it.
    #[must_use]
    pub fn may_pull(&self) -> bool {
        !self.options.contains(&ContainerOption::NeverPull)
    }
}

impl Workload {
    /// The options of a container. A process has none.
    #[must_use]
    pub fn options(&self) -> &[ContainerOption] {
        match self {
            Self::Exec(_) => &[],
            Self::Docker(image) => &image.options,
        }
    }

    /// The longest pause between two health checks during the start period, if the specification has one.
    #[must_use]
    pub fn start_interval(&self) -> Option<Duration> {
        self.options().iter().find_map(|option| match option {
            ContainerOption::StartInterval(interval) => Some(*interval),
            _ => None,
        })
    }

    /// True if the engine, and not the node, selects the container's GPUs.
    #[must_use]
    pub fn has_engine_gpus(&self) -> bool {
        self.options().iter().any(|option| {
            matches!(option, ContainerOption::EngineDevices(requests) if requests.iter().any(EngineDevices::is_for_gpus))
        })
    }

    /// True for what listens on its host itself: a process, and a container with its host's network.
    #[must_use]
    pub fn is_on_host_network(&self) -> bool {
        match self {
            Self::Exec(_) => true,
            Self::Docker(image) => image.options.contains(&ContainerOption::HostNetwork),
        }
    }

    /// The files that a container gets with its specification.
    pub fn files(&self) -> impl Iterator<Item = &ContainerFile> {
        let files = self.options().iter().filter_map(|option| match option {
            ContainerOption::Configs(files) | ContainerOption::Secrets(files) => Some(files),
            _ => None,
        });
        files.flatten()
    }
}

/// A file that a container gets with its specification.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ContainerFile {
    /// Where it is in the container.
    pub target: String,
    /// What it says.
    pub content: Content,
    /// Whose it is, by number.
    pub uid: u32,
    /// Of which group, by number.
    pub gid: u32,
    /// Who may do what with it, as chmod(2) has it.
    pub mode: u32,
}

/// What a file says. It may be a secret: nothing shows more of it than its length.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content(pub String);

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// Who keeps the output of a container, and how.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Logging {
    /// One of the engine's drivers; none for the one that is usual here.
    pub driver: Option<String>,
    /// What is said to it, by name.
    pub options: BTreeMap<String, String>,
}

/// A limit of processes, as setrlimit(2) has it; -1 is none.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ulimit {
    /// What holds.
    pub soft: i64,
    /// How far a process may raise that.
    pub hard: i64,
}

/// A device file of the host in a container.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HostDevice {
    /// On the host.
    pub source: String,
    /// In the container.
    pub target: String,
    /// What the container may do with it: some of `rwm` (read, write, make).
    pub permissions: String,
}
