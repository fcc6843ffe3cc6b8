//! The options of `dunlin node`.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use super::Durability;
use crate::times::DurationParser;

/// `dunlin node`
#[derive(Debug, Subcommand)]
pub(crate) enum Node {
    /// Move all replicas off a node and place no new ones there
    ///
    /// Each replica is ready on another node before the old one stops. A service moves as many replicas at a time as
    /// `parallelism` in its `update_config` allows, with `delay` between them.
    ///
    /// Replicas that fit nowhere else stay, and `dunlin ps` shows why. Undo the drain with `dunlin node undrain`.
    #[command(after_help = "Examples:\n  dunlin node drain n3\n  dunlin node drain n3 --deadline 10m --wait")]
    Drain(NodeDrain),
    /// Stop draining a node
    ///
    /// The node keeps its remaining replicas, accepts new ones, and gradually takes back its fair share.
    #[command(after_help = "Example:\n  dunlin node undrain n3")]
    Undrain {
        /// The node's name, id, or id prefix (at least 4 characters)
        node: String,
        #[command(flatten)]
        options: NodeEditOptions,
    },
    /// Place no new replicas on a node
    ///
    /// Existing replicas stay and are updated in place.
    #[command(after_help = "Example:\n  dunlin node cordon n3")]
    Cordon {
        /// The node's name, id, or id prefix (at least 4 characters)
        node: String,
        #[command(flatten)]
        options: NodeEditOptions,
    },
    /// Allow new replicas on a cordoned node again
    #[command(after_help = "Example:\n  dunlin node uncordon n3")]
    Uncordon {
        /// The node's name, id, or id prefix (at least 4 characters)
        node: String,
        #[command(flatten)]
        options: NodeEditOptions,
    },
    /// Set or remove labels on a node
    ///
    /// `KEY=VALUE` sets a label and `KEY-` removes it. These labels override the agent's own in constraints, spreads
    /// and DNS names.
    ///
    /// A replica that requires a label which the node no longer has stops immediately and moves to a node that fits.
    /// Preview the effect with `dunlin whatif --label`.
    #[command(after_help = "Examples:\n  dunlin node label n3 disk=ssd rack=7\n  dunlin node label n3 disk-")]
    Label(NodeEntries),
    /// Add or remove taints, which keep replicas off a node
    ///
    /// `KEY[=VALUE][:EFFECT]` adds a taint. It applies to all services that do not tolerate it in
    /// `x-dunlin.tolerations`. EFFECT is `no-schedule` (the default: place no new replicas) or `no-execute` (also stop
    /// running replicas immediately).
    ///
    /// A trailing `-` removes taints: `KEY-` removes all with that key, and `KEY=VALUE-` the one that `KEY=VALUE`
    /// added.
    #[command(after_help = "Examples:\n  dunlin node taint n3 gpu=old\n  dunlin node taint n3 burnt:no-execute\n  \
                      dunlin node taint n3 gpu-")]
    Taint(NodeEntries),
    /// Remove a node from the cluster permanently
    ///
    /// Run this on a node that stays. As soon as the removed node learns of its removal, it stops its workloads,
    /// deletes the cluster's keys and secrets, and exits. The other nodes take over its replicas. If it is a name server
    /// of the public zone, the command prints the DNS records to delete.
    ///
    /// If the node is up and its services have data with a standby, drain it first. Only --compromised skips that.
    ///
    /// Services with data on the node wait until you run `dunlin volume home` or `dunlin volume rm --forget`; a warning
    /// names the volumes. Another warning appears if no majority of the voting nodes is left.
    #[command(after_help = "Examples:\n  dunlin node rm n3\n  dunlin node rm 8c6976e5 --ack all\n  \
                      dunlin node rm n3 --compromised")]
    Rm {
        /// The node's name, id, or id prefix (at least 4 characters)
        node: String,
        /// Assume that the node's keys were stolen
        ///
        /// Lists the nodes that it admitted, revokes all join tokens, and replaces the CA as `dunlin ca rotate` does.
        #[arg(long)]
        compromised: bool,
        #[command(flatten)]
        durability: Durability,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Choose new voters after a majority of the old ones is permanently lost
    ///
    /// Services with `partition: majority` cannot run without a majority of the voters. First remove the lost voters
    /// with `dunlin node rm`. This node then becomes the first new voter, others are added automatically, and leases
    /// are granted again after 20 s.
    #[command(after_help = "Example:\n  dunlin node new-voters --lost-are-off")]
    NewVoters {
        /// Confirm that the removed voters and all nodes that are down are powered off
        ///
        /// If one of them is still running, a replica could run twice. Without this option, the command lists those
        /// nodes, changes nothing, and exits with 2.
        #[arg(long)]
        lost_are_off: bool,
        /// Print the result as JSON
        #[arg(long)]
        json: bool,
    },
    /// Make this copy of a node, such as a cloned virtual machine, a new node of the cluster
    ///
    /// Run this on a host that was turned away as a duplicate node. It joins with new keys, and with a token from its
    /// original. Then it removes its copy of the original's keys, state, containers, logs and stored images.
    ///
    /// Volumes and mounted folders stay, with the data of the time of the copy. A global service starts on that data,
    /// and so does one whose volume gets its home here. To prevent that, stop the agent first, and start it after
    /// `docker volume rm`.
    ///
    /// The original's name and addresses are commented out in the configuration file. If the command is interrupted,
    /// run it again.
    #[command(after_help = "Examples:\n  sudo dunlin node separate\n  sudo dunlin node separate --name bergen")]
    Separate(NodeSeparate),
    /// Let this host be its node again, after it was turned away as a duplicate
    ///
    /// Run this on the host that has the right data, after you have stopped the other agent. The node's services
    /// continue with the data on this host. If a standby has newer data, they wait until you run `dunlin volume home`
    /// or `dunlin volume promote`.
    ///
    /// Delete the other copy; it is turned away if it starts more than a minute later.
    #[command(after_help = "Example:\n  sudo dunlin node resume")]
    Resume {
        /// Read the agent's options from this file [default: that of an installed agent]
        #[arg(long, value_name = "FILE")]
        config: Option<PathBuf>,
    },
    /// Stop the process workloads on this host before a shutdown
    ///
    /// Stop the agent first, or the command exits with 1. Each process is stopped with its `stop_signal` and
    /// `stop_grace_period`, and the command waits until all have exited. The next agent treats them as killed by a
    /// signal. Containers are left to their engine.
    #[command(after_help = "Example:\n  systemctl stop dunlin && dunlin node stop-processes")]
    StopProcesses,
    /// Remove the service network from this host: tunnel, firewall rules and Docker networks
    ///
    /// Stop the agent first. Running containers move to the engine's default network. The next agent sets the network
    /// up again, unless it runs with `--network off`.
    #[command(after_help = "Example:\n  systemctl stop dunlin && dunlin node remove-network")]
    RemoveNetwork,
}

/// `dunlin node separate`
#[derive(Debug, Args)]
pub(crate) struct NodeSeparate {
    /// Set the new node's name [default: the host name, with a suffix if the original has that name]
    #[arg(long, value_name = "NAME")]
    pub(crate) name: Option<String>,
    /// Join through this node, besides those that the copy knows (repeatable)
    #[arg(long, value_name = "HOST[:PORT]")]
    pub(crate) join: Vec<String>,
    /// Join with this token, if the original does not answer
    #[arg(long, value_name = "TOKEN")]
    pub(crate) token: Option<String>,
    /// Read the join token from a file
    #[arg(long, value_name = "FILE", conflicts_with = "token")]
    pub(crate) token_file: Option<PathBuf>,
    /// Read and change the agent's options in this file [default: that of an installed agent]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// `dunlin node label` and `taint`
#[derive(Debug, Args)]
pub(crate) struct NodeEntries {
    /// The node's name, id, or id prefix (at least 4 characters)
    pub(crate) node: String,
    /// The entries to set, or with a trailing `-` to remove
    #[arg(required = true, value_name = "ENTRY")]
    pub(crate) what: Vec<String>,
    #[command(flatten)]
    pub(crate) options: NodeEditOptions,
}

/// Options shared by drain, cordon, label, taint and their reverse commands.
#[derive(Debug, Args)]
pub(crate) struct NodeEditOptions {
    #[command(flatten)]
    pub(crate) durability: Durability,
    /// Print the result as JSON
    #[arg(long)]
    pub(crate) json: bool,
}

/// `dunlin node drain`
#[derive(Debug, clap::Args)]
pub(crate) struct NodeDrain {
    /// The node's name, id, or id prefix (at least 4 characters)
    pub(crate) node: String,
    /// Stop the remaining replicas after this time, such as 90s, 10m or 2h, even if they fit nowhere else
    #[arg(long, value_name = "DURATION", value_parser = DurationParser)]
    pub(crate) deadline: Option<Duration>,
    /// Also move the data without a standby that services use there, as `dunlin volume move` does
    #[arg(long)]
    pub(crate) move_data: bool,
    /// Wait until its services are ready elsewhere, at most for the moves of data, --deadline and --timeout
    ///
    /// Exits with 3 if the node is not empty by then. Without --deadline, it does so as soon as a replica cannot move.
    /// Exits with 1 if the node is down, because its replicas may still be running.
    #[arg(long)]
    pub(crate) wait: bool,
    #[command(flatten)]
    pub(crate) options: NodeEditOptions,
}
