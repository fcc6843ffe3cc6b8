//! The options of `dunlin agent`.

use std::net::{IpAddr, SocketAddr};
use std::num::NonZeroU16;
use std::path::PathBuf;

use clap::Args;

/// `dunlin agent`. A TOML file (`--config`) can set these options too; the command line takes precedence.
#[derive(Debug, Default, Args)]
pub(crate) struct Agent {
    /// Join the cluster through any of these nodes (repeatable)
    ///
    /// Host names are resolved again on each attempt.
    #[arg(long, value_name = "HOST:PORT,...", value_delimiter = ',')]
    pub(crate) join: Vec<String>,
    /// Join with this token [default: $DUNLIN_TOKEN]
    ///
    /// Other users of the host can see the command line, so prefer --token-file or `DUNLIN_TOKEN`. Both options take
    /// precedence over the variable.
    #[arg(long, value_name = "TOKEN")]
    pub(crate) token: Option<String>,
    /// Read the join token from a file
    ///
    /// A `token-file` named in the configuration file may be deleted after the node has joined.
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub(crate) token_file: Option<PathBuf>,
    /// Set this node's name [default: its current name, or the host name for a new node]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Listen for other nodes on this UDP address [default: port 7400 of all IPv4 and IPv6 addresses]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) bind: Option<SocketAddr>,
    /// Advertise this address to other nodes [default: the bind address, or the local address that routes to the first
    /// seed]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) advertise: Option<SocketAddr>,
    /// Add this host's address in the other IP family, for dual stack
    ///
    /// DNS returns this address too, and containers publish their ports on it. For a process, DNS returns the addresses
    /// that it listens on.
    #[arg(long, value_name = "ADDR")]
    pub(crate) second_address: Option<IpAddr>,
    /// Choose where containers publish ports without a `host_ip`: auto, private, all, advertised [default: auto]
    ///
    /// `private` publishes on no public address except this node's own.
    #[arg(long, value_name = "WHERE")]
    pub(crate) publish_on: Option<String>,
    /// Set the service network mode: auto, on, user-space, off [default: $DUNLIN_NETWORK, else auto]
    ///
    /// `auto` enables the network if this host supports it. `on` fails if it does not. `user-space` is like `on`, but
    /// does not use the kernel's WireGuard.
    ///
    /// This option takes precedence over the variable, and the variable over the configuration file.
    #[arg(long, value_name = "MODE")]
    pub(crate) network: Option<String>,
    /// Set the UDP port of the service network's tunnel [default: 7401]
    #[arg(long, value_name = "PORT")]
    pub(crate) tunnel_port: Option<NonZeroU16>,
    /// Serve DNS on this address, over UDP and TCP (repeatable) [default: 127.0.0.1:7453]
    ///
    /// With `--workload-dns auto`, the default also includes port 53 on the addresses where other nodes reach this one,
    /// if that port is free.
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) dns: Vec<SocketAddr>,
    /// Allow DNS queries from this network (repeatable)
    ///
    /// This host, its containers and the cluster's nodes are always allowed. So are private networks, unless the node
    /// serves the public zone. Other clients get REFUSED.
    #[arg(long, value_name = "CIDR")]
    pub(crate) dns_allow: Vec<String>,
    /// Limit the UDP queries per second from one DNS client, 0 for no limit [default: 5000]
    ///
    /// The limit applies per server thread, and not to this host. A client over the limit must use TCP.
    #[arg(long, value_name = "N")]
    pub(crate) dns_rate: Option<u32>,
    /// Forward DNS queries for all other zones, or for ZONE, to this resolver (repeatable)
    ///
    /// Queries that no resolver covers get REFUSED.
    #[arg(long, value_name = "[ZONE=]ADDR[:PORT]")]
    pub(crate) dns_forward: Vec<String>,
    /// Set the address on which containers reach this node's DNS, on port 53 [default: auto]
    ///
    /// `auto` uses the container engine's own network, if port 53 is free there. Containers send all queries to this
    /// address. The agent forwards names outside the cluster to --dns-forward, or else to this host's resolvers.
    ///
    /// If the agent runs as root and this is not `off`, processes use this node's DNS too, on a loopback address.
    #[arg(long, value_name = "ADDR|auto|off")]
    pub(crate) workload_dns: Option<String>,
    /// Set the cluster's DNS zone, which must not be empty [default: dunlin.internal]
    #[arg(long, value_name = "ZONE")]
    pub(crate) domain: Option<String>,
    /// Set a label on this node (repeatable)
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) label: Vec<String>,
    /// Set this node's failure zone, which is the label `zone`
    #[arg(long, value_name = "ZONE")]
    pub(crate) zone: Option<String>,
    /// Offer this many CPUs to workloads [default: all that the agent may use]
    ///
    /// The default respects the agent's CPU set and the quota of its cgroup.
    #[arg(long, value_name = "N")]
    pub(crate) cpus: Option<String>,
    /// Offer this much memory to workloads, such as 512M or 4G [default: all that the agent may use]
    ///
    /// The default respects the memory limit of the agent's cgroup.
    #[arg(long, value_name = "SIZE")]
    pub(crate) memory: Option<String>,
    /// Keep this many CPUs for the host and offer the rest, such as 0.5; conflicts with --cpus [default: none]
    #[arg(long, value_name = "N", conflicts_with = "cpus")]
    pub(crate) reserve_cpus: Option<String>,
    /// Keep this much memory for the host and offer the rest, such as 512M; conflicts with --memory [default: none]
    #[arg(long, value_name = "SIZE", conflicts_with = "memory")]
    pub(crate) reserve_memory: Option<String>,
    /// Offer this many process ids to workloads [default: the kernel's limit]
    #[arg(long, value_name = "N")]
    pub(crate) pids: Option<u64>,
    /// Offer this much disk space to workloads, such as 100G [default: the size of the data directory's file system]
    #[arg(long, value_name = "SIZE")]
    pub(crate) disk: Option<String>,
    /// Offer devices to workloads, such as gpu=4:T4 (repeatable) [default: the detected GPUs]
    ///
    /// Services must request exactly the same KIND, except that `GPU` equals `gpu`. A declaration replaces the detected
    /// devices of its kind, so `gpu=0` offers no GPU.
    ///
    /// NVIDIA GPUs are detected through /proc/driver/nvidia and AMD GPUs through /sys/class/kfd, if their device files
    /// exist in /dev. Declared GPUs map to the detected ones in order: NVIDIA by PCI address, then AMD. If fewer are
    /// detected than declared, containers receive the device numbers but no GPU.
    #[arg(long, value_name = "KIND=COUNT[:MODEL]")]
    pub(crate) device: Vec<String>,
    /// Set the lifetime of this node's certificates, such as 90d, 12h or 30m [default: 90d]
    ///
    /// The lifetime must be between 10s and 3650d. Certificates are renewed in its last third.
    #[arg(long, value_name = "DURATION")]
    pub(crate) certificate_lifetime: Option<String>,
    /// Assign dynamic ports to workloads from this range [default: 20000-32000]
    #[arg(long, value_name = "A-B")]
    pub(crate) ports: Option<String>,
    /// Take over at most this many replicas per minute from fuller nodes, 0 to disable [default: 6]
    ///
    /// A node rebalances after it joins, after it returns without its replicas, and after it is undrained, until it
    /// runs its fair share. The maximum is 6000.
    #[arg(long, value_name = "N")]
    pub(crate) rebalance: Option<u32>,
    /// Share images from registries with the other nodes: on, off [default: on]
    ///
    /// One node pulls an image that several replicas need, and the others get it from that node. With `off`, this node
    /// pulls every image by itself, pulls for no other node, and deletes its cached copies.
    #[arg(long, value_name = "on|off")]
    pub(crate) image_cache: Option<String>,
    /// Use this much disk for the images of replicas that this node may take over; 0 for none [default: 5G]
    ///
    /// A replica of a lost node then starts without a pull. The last image may exceed the size.
    #[arg(long, value_name = "SIZE")]
    pub(crate) spare_images: Option<String>,
    /// Choose who may replace this binary with `dunlin upgrade`: cluster, local, off [default: cluster]
    ///
    /// `cluster` accepts the command from any node, and `local` only through this agent's own socket.
    #[arg(long, value_name = "WHO")]
    pub(crate) upgrades: Option<String>,
    /// Read options from a TOML file
    ///
    /// Keys have the names of the options, except that `token` and `data-dir` are not allowed; use `token-file` for the
    /// token. The command line takes precedence over the file.
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
    /// Internal: exit with 0, which tells an agent of 0.5.0 that this binary takes over open DNS sockets
    #[arg(long, hide = true)]
    pub(crate) can_inherit_sockets: bool,
}
