//! The options of `dunlin install`, `uninstall` and `generate`.

use std::net::SocketAddr;
use std::path::PathBuf;

use clap::{Args, Subcommand};

use crate::times::parse_seconds;

/// Install dunlin as a system service, and create or join a cluster
///
/// Copies this binary to /usr/local/bin, with systemd units, manual pages and shell completions, unless the Debian
/// package provides them. Creates /etc/dunlin.toml, /var/lib/dunlin and the group `dunlin`. Then starts the agent and
/// waits until it answers. Needs root.
///
/// Without --join, a host that belongs to no cluster creates one and prints the command that joins other hosts.
///
/// The agent runs as root, or with --unprivileged as the user `dunlin`. Members of the group `dunlin` can use it
/// without sudo, which makes them root on every node.
///
/// The command is safe to repeat. It keeps the node and its configuration, and restarts the agent only if a file has
/// changed. It adds --join, --name, --advertise, --zone and --label to the configuration if they are not set there.
#[derive(Debug, Args)]
#[command(
    after_help = "Examples:\n  sudo dunlin install\n  sudo dunlin install --join 192.0.2.7 --token dunlin1....\n  \
                        sudo dunlin install --join oslo --token-file token.txt --zone cellar"
)]
pub(crate) struct Install {
    /// Join the cluster through any of these nodes; the default port is 7400 (repeatable)
    #[arg(long, value_name = "HOST[:PORT],...", value_delimiter = ',')]
    pub(crate) join: Vec<String>,
    /// Join with this token [default: $DUNLIN_TOKEN]
    ///
    /// Prefer --token-file, because sudo logs the command line and other users of the host can see it.
    #[arg(long, value_name = "TOKEN")]
    pub(crate) token: Option<String>,
    /// Read the join token from a file
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub(crate) token_file: Option<PathBuf>,
    /// Set this node's name [default: the host name]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Advertise this address to other nodes [default: as for `dunlin agent`]
    #[arg(long, value_name = "ADDR:PORT")]
    pub(crate) advertise: Option<SocketAddr>,
    /// Set this node's failure zone
    #[arg(long, value_name = "ZONE")]
    pub(crate) zone: Option<String>,
    /// Set a label on this node (repeatable)
    #[arg(long, value_name = "KEY=VALUE")]
    pub(crate) label: Vec<String>,
    /// Create the system user `dunlin`, and run the agent and its processes as that user
    ///
    /// The node then has no service network, and refuses `dunlin upgrade`. Its processes have no resource limits, use
    /// the host's resolver, and can read the node's keys.
    ///
    /// The user joins the group `docker` if that exists. Only a first installation can choose this.
    #[arg(long)]
    pub(crate) unprivileged: bool,
    /// Write all files below this directory, and leave this host's users, groups and services alone
    ///
    /// The node is still created or joined, so do not copy the directory to several hosts.
    #[arg(long, value_name = "DIR")]
    pub(crate) root: Option<PathBuf>,
}

/// Remove dunlin from this host, but keep volumes and folders with data
///
/// If the agent runs and reaches other nodes, it first moves its replicas and its data with a standby to them, and
/// leaves the cluster. Otherwise the command prints how to remove the node later.
///
/// Then stops the remaining workloads, and removes their containers and cgroups, the service network with its firewall
/// rules, the node's keys and state, the configuration, and the user, group and files that `dunlin install` created.
/// Files of the Debian package are left to `apt purge dunlin`. Needs root.
///
/// Prints the volumes and folders that it keeps. Uninstalling the last node deletes the cluster.
#[derive(Debug, Args)]
#[command(after_help = "Examples:\n  sudo dunlin uninstall\n  sudo dunlin uninstall --yes --wipe --timeout 300")]
pub(crate) struct Uninstall {
    /// Do not ask for confirmation; required without a terminal
    #[arg(short, long)]
    pub(crate) yes: bool,
    /// Stay a member of the cluster, and keep the node's state, its configuration and the group
    ///
    /// A later `dunlin install` resumes the node. Meanwhile, other nodes see it as down.
    #[arg(long)]
    pub(crate) keep_state: bool,
    /// Delete the node's state even if its data cannot move, or it cannot leave its cluster
    ///
    /// Other nodes then list it as down until you run `dunlin node rm` on one of them.
    #[arg(long, conflicts_with = "keep_state")]
    pub(crate) force: bool,
    /// Also delete the volumes that dunlin has created, and whose data has moved to a live node
    ///
    /// Mounted folders, external volumes, volumes of Docker Compose, copies and history stay, and are listed.
    #[arg(long, conflicts_with = "keep_state")]
    pub(crate) wipe: bool,
    /// Wait at most this many seconds for replicas to move to other nodes
    #[arg(long, default_value_t = 60, value_name = "SECONDS", conflicts_with = "keep_state")]
    #[arg(value_parser = parse_seconds(0..=u32::MAX))]
    pub(crate) timeout: u32,
    /// Remove an installation below this directory, and leave this host's users, groups and services alone
    #[arg(long, value_name = "DIR")]
    pub(crate) root: Option<PathBuf>,
}

/// `dunlin generate`
#[derive(Debug, Subcommand)]
pub(crate) enum Generate {
    /// Print the command reference as Markdown
    Reference,
    /// Write the units, manual pages and completions of a distribution's package
    PackageFiles {
        /// The directory in which to create `usr`
        root: PathBuf,
    },
}
