//! Container options beyond image and command. The driver passes them to the engine.

use alloc::collections::BTreeMap;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;
use core::net::IpAddr;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::{
    BlockIo, CpuScheduling, EngineDevices, FileBytes, Hook, Image, Mount, Peer, Shipment, VolumesFrom, Workload,
};
use crate::time::Duration;

/// One option of a container. The image and the engine decide everything that has no option.
///
/// Each variant occurs at most once, in the order in which the Compose parser emits them, so equal files give equal
/// revisions. Add new variants at the end. A build that does not know a variant cannot read the specification.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub enum ContainerOption {
    /// The user to run as, `USER[:GROUP]`. Names are resolved in the image.
    User(String),
    /// The container's host name.
    Hostname(String),
    /// Capabilities to add to the engine's default set, without `CAP_`.
    CapAdd(Vec<String>),
    /// Capabilities to drop.
    CapDrop(Vec<String>),
    /// The container has root's privileges on its host.
    Privileged,
    /// The root file system is read-only.
    ReadOnly,
    /// Whether the first process is the engine's init, which forwards signals and reaps orphans.
    Init(bool),
    /// In-memory file systems: mount options by path.
    Tmpfs(BTreeMap<String, String>),
    /// The size of `/dev/shm` in bytes.
    ShmSize(u64),
    /// Resource limits of the container's processes, by name.
    Ulimits(BTreeMap<String, Ulimit>),
    /// Kernel parameters in the container's namespaces.
    Sysctls(BTreeMap<String, String>),
    /// Supplementary groups, by name or number.
    GroupAdd(Vec<String>),
    /// `no-new-privileges`, and `NAME=VALUE` options for the host's security modules.
    SecurityOpt(Vec<String>),
    /// Entries for `/etc/hosts`, as `NAME:ADDRESS`.
    ExtraHosts(Vec<String>),
    /// Device files of the host. Every node that runs the container must have them.
    Devices(Vec<HostDevice>),
    /// The CPUs on which the container may run, as in `0-3,5`.
    Cpuset(String),
    /// How readily the kernel kills the container when memory runs out, from -1000 (never) to 1000.
    OomScoreAdj(i16),
    /// The container's output is a terminal.
    Tty,
    /// Standard input stays open, although nothing writes to it.
    StdinOpen,
    /// The container shares its host's PID namespace.
    HostPid,
    /// The container shares its host's IPC namespace (shared memory and semaphores).
    HostIpc,
    /// Mounts of host paths, volumes and memory.
    Mounts(Vec<Mount>),
    /// Configs: files whose content is part of the specification.
    Configs(Vec<ContainerFile>),
    /// Secrets: confidential files whose content is part of the specification.
    Secrets(Vec<ContainerFile>),
    /// Annotations for the engine's runtime, by name.
    Annotations(BTreeMap<String, String>),
    /// The logging driver and its options.
    Logging(Logging),
    /// The container uses its host's network and has no address or ports of its own.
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
    /// Settings of the kernel's CPU scheduler.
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
    /// Other containers mount this container's volumes. No driver acts on this, but it is part of stored revisions.
    SharesVolumes,
    /// The files and folders that are shipped with the container from the deploying host.
    Shipments(Vec<Shipment>),
    /// Subpaths of volume mounts, by mount target. Only that path inside the volume is mounted.
    Subpaths(BTreeMap<String, String>),
    /// No node pulls its image: `pull_policy: never`.
    NeverPull,
    /// Environment variables to unset, even if the image sets them.
    UnsetVariables(Vec<String>),
    /// The node expands Swarm's templates in the host name, the environment and the mounts. Without this option they
    /// are plain text.
    Templates,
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

    /// True if the workload listens directly on its host: a process, or a container on the host network.
    #[must_use]
    pub fn is_on_host_network(&self) -> bool {
        match self {
            Self::Exec(_) => true,
            Self::Docker(image) => image.options.contains(&ContainerOption::HostNetwork),
        }
    }

    /// The configs and secrets of a container.
    pub fn files(&self) -> impl Iterator<Item = &ContainerFile> {
        let files = self.options().iter().filter_map(|option| match option {
            ContainerOption::Configs(files) | ContainerOption::Secrets(files) => Some(files),
            _ => None,
        });
        files.flatten()
    }
}

/// A config or secret: a file whose content is part of the specification.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct ContainerFile {
    /// The path in the container.
    pub target: String,
    /// The file's content.
    pub content: FileContent,
    /// The numeric id of the owner.
    pub uid: u32,
    /// The numeric id of the group.
    pub gid: u32,
    /// The permissions, as in chmod(2).
    pub mode: u32,
}

/// The bytes of a config or secret. `Debug` shows only their number.
///
/// Records encode them like a string, because 0.3.0 and earlier stored a string.
#[derive(Clone, PartialEq, Eq)]
pub struct FileContent(pub Vec<u8>);

/// A [`FileContent`] in JSON.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum JsonContent {
    Text(String),
    Binary { hex: FileBytes },
}

impl Serialize for FileContent {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        if !serializer.is_human_readable() {
            return serializer.serialize_bytes(&self.0);
        }
        let content = match String::from_utf8(self.0.clone()) {
            Ok(text) => JsonContent::Text(text),
            Err(error) => JsonContent::Binary { hex: FileBytes(error.into_bytes()) },
        };
        content.serialize(serializer)
    }
}

impl<'de> Deserialize<'de> for FileContent {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        if !deserializer.is_human_readable() {
            return Vec::deserialize(deserializer).map(Self);
        }
        Ok(match JsonContent::deserialize(deserializer)? {
            JsonContent::Text(text) => Self(text.into_bytes()),
            JsonContent::Binary { hex } => Self(hex.0),
        })
    }
}

impl fmt::Debug for FileContent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// A text that may be a secret, so `Debug` shows only its length.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Content(pub String);

impl fmt::Debug for Content {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes", self.0.len())
    }
}

/// The logging configuration of a container.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize)]
pub struct Logging {
    /// One of the engine's logging drivers; `None` for the default.
    pub driver: Option<String>,
    /// Options of the driver, by name.
    pub options: BTreeMap<String, String>,
}

/// A resource limit, as in setrlimit(2). -1 means unlimited.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct Ulimit {
    /// The limit that applies.
    pub soft: i64,
    /// The ceiling up to which a process may raise the soft limit.
    pub hard: i64,
}

/// A device file of the host that is mapped into a container.
#[derive(Clone, PartialEq, Eq, Debug, Serialize, Deserialize)]
pub struct HostDevice {
    /// The path on the host.
    pub source: String,
    /// The path in the container.
    pub target: String,
    /// The container's access: a subset of `rwm` (read, write, mknod).
    pub permissions: String,
}
