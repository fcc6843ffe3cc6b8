//! Events of kind `node`: the state of a node and its agent.

use alloc::string::String;
use core::fmt;

use dunlin_gossip::contract::{Notice, NoticeLevel};
use dunlin_gossip::engine::{OldNode, WriteError};
use dunlin_gossip::model::{AllocId, HostFault};
use dunlin_gossip::time::Duration;
use dunlin_gossip::wire::RecordId;

use crate::contract::codes::coded_enum;

coded_enum! {
    /// Something that happened to a node.
    pub enum NodeEvent {
        /// The gossip layer reports something about clocks, peers or replication.
        "gossip-notice" => GossipNotice { notice: Notice },
        /// A write to disk failed, and the agent exits.
        "disk-failed" => DiskFailed { error: String },
        /// The host's engine does not answer, or one of its disks is full or does not answer.
        "host-failed" => HostFailed { fault: HostFault },
        /// A fault of the host's engine or disks has ended.
        "host-recovered" => HostRecovered { fault: HostFault },
        /// The data directory is stale, so the agent discards its state and restarts.
        "state-outdated" => StateOutdated,
        /// The gossip layer cannot continue, and the agent exits.
        "fatal" => Fatal { error: String },
        /// The watchdog restarted the agent because its loop was stuck.
        "was-stuck" => WasStuck { report: String },
        /// The agent skipped an unreadable entry of its state file.
        "entry-skipped" => EntrySkipped { entry: String },
        /// The agent stops a workload for which it has no claim.
        "stray-stopped" => StrayStopped { allocation: AllocId },
        /// The node was lost and came back, so it gets no new work for a while.
        "flapping" => Flapping { count: u32, hold: Duration },
        /// The node lost most of its peers at once, so it takes nothing over for a while.
        "isolated" => Isolated { hold: Duration },
        /// The node stops taking replicas from fuller nodes.
        "rebalance-done" => RebalanceDone,
        /// The list of voters changed.
        "voters-changed" => VotersChanged { count: usize, version: u64 },
        /// The node could not write a new list of voters.
        "voters-unchanged" => VotersUnchanged { error: WriteError },
        /// The node runs a version before 0.5.0. It is refused, and counts as down.
        "version-too-old" => TooOld { old: OldNode },
        /// This version cannot read a record. It passes the record on.
        "record-unreadable" => RecordUnreadable { record: RecordId, version: String },
        /// A record made the agent panic. The node ignores it and passes it on.
        "record-poisoned" => RecordPoisoned { record: String, version: String },
        /// A service has fields that this version ignores.
        "unknown-fields" => UnknownFields { service: String, version: String },
        /// The agent restored a part of the service network that had been removed or changed.
        "network-repaired" => NetworkRepaired { repair: String },
        /// The tunnel or the firewall does not follow the cluster's state. The agent keeps trying.
        "network-failed" => NetworkFailed { part: &'static str, error: String },
        /// The tunnel or the firewall follows the cluster's state again.
        "network-recovered" => NetworkRecovered { part: &'static str },
        /// `--network off` took the service network off the host.
        "network-removed" => NetworkRemoved,
        /// `--network off` left a part of the service network on the host.
        "network-not-removed" => NetworkNotRemoved { error: String },
        /// A peer sent a part of an image whose content does not match its digest. The node did not store it.
        "wrong-digest" => WrongDigest { peer: String, digest: String },
        /// The container engine created a container with a warning, for example that it discarded a limit.
        "engine-warning" => EngineWarning { service: String, text: String },
        /// A database that is mounted as a single file goes on without its journal, which stays in an archive.
        "journal-set-aside" => JournalSetAside { file: String, archive: String },
        /// A replica goes on without its container, which stays for a week because it has files of its own.
        "container-set-aside" => ContainerSetAside { replica: String, container: String },
        /// Too many events occurred at once, and some are missing.
        "events-dropped" => EventsDropped { count: u64 },
    }
}

impl NodeEvent {
    pub(super) const fn level(&self) -> NoticeLevel {
        match self {
            Self::GossipNotice { notice } => notice.level,
            Self::RebalanceDone
            | Self::Flapping { count: 1, .. }
            | Self::HostRecovered { .. }
            | Self::VotersChanged { .. }
            | Self::NetworkRecovered { .. }
            | Self::NetworkRemoved => NoticeLevel::Info,
            Self::EntrySkipped { .. }
            | Self::StrayStopped { .. }
            | Self::Flapping { .. }
            | Self::Isolated { .. }
            | Self::VotersUnchanged { .. }
            | Self::RecordUnreadable { .. }
            | Self::UnknownFields { .. }
            | Self::NetworkRepaired { .. }
            | Self::WrongDigest { .. }
            | Self::EngineWarning { .. }
            | Self::JournalSetAside { .. }
            | Self::ContainerSetAside { .. }
            | Self::EventsDropped { .. } => NoticeLevel::Warn,
            Self::DiskFailed { .. }
            | Self::HostFailed { .. }
            | Self::StateOutdated
            | Self::Fatal { .. }
            | Self::WasStuck { .. }
            | Self::NetworkFailed { .. }
            | Self::NetworkNotRemoved { .. }
            | Self::TooOld { .. }
            | Self::RecordPoisoned { .. } => NoticeLevel::Error,
        }
    }
}

impl fmt::Display for NodeEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::GossipNotice { notice } => f.write_str(&notice.text),
            Self::DiskFailed { error } => write!(f, "this node's disk failed: {error}"),
            Self::HostFailed { fault } => fault.fmt(f),
            Self::HostRecovered { fault } => write!(f, "has recovered from this fault: {fault}"),
            Self::StateOutdated => f.write_str("this node's state is stale; the agent discards it and restarts"),
            Self::Fatal { error } | Self::WasStuck { report: error } => f.write_str(error),
            Self::EntrySkipped { entry } => write!(f, "skipped an unreadable entry of the state file: {entry}"),
            Self::StrayStopped { allocation } => {
                write!(f, "stops instance {allocation}, which runs here but is not assigned here")
            }
            Self::Flapping { count, hold } => {
                if *count > 1 {
                    write!(f, "is flapping (recent outages: {count})")?;
                } else {
                    f.write_str("is back after an outage")?;
                }
                write!(
                    f,
                    "; it gets no new work for {} s if other nodes have room, unless most nodes were lost too",
                    hold.as_secs()
                )
            }
            Self::Isolated { hold } => {
                write!(f, "lost most nodes at once; takeovers are paused for {} s", hold.as_secs())
            }
            Self::RebalanceDone => f.write_str("finished rebalancing: it takes no more replicas from fuller nodes"),
            Self::VotersChanged { count, version } => {
                write!(f, "the number of voting nodes is {count} (list version {version})")
            }
            Self::VotersUnchanged { error } => write!(f, "could not change the voting nodes: {error}"),
            Self::TooOld { old } => old.fmt(f),
            Self::RecordUnreadable { record, version } => write!(
                f,
                "record {record:?} cannot be read by this version ({version}); \
                 this node skips it, but stores and forwards it"
            ),
            Self::RecordPoisoned { record, version } => write!(
                f,
                "{record} made this agent ({version}) panic; \
                 this node skips the record, but stores and forwards it"
            ),
            Self::UnknownFields { service, version } => write!(
                f,
                "service {service} has fields that this version ({version}) does not know; \
                 this node ignores them, but stores and forwards them"
            ),
            Self::NetworkRepaired { repair } => write!(f, "service network repaired: {repair}"),
            Self::NetworkFailed { part, error } => write!(f, "the service network's {part} fails: {error}"),
            Self::NetworkRecovered { part } => write!(f, "the service network's {part} works again"),
            Self::NetworkRemoved => f.write_str("service network removed; containers are on the default network"),
            Self::NetworkNotRemoved { error } => write!(f, "{error}; the agent's next start tries again"),
            Self::WrongDigest { peer, digest } => {
                write!(f, "{peer} sent a damaged image blob ({digest:.19}), which is not stored; check its disk")
            }
            Self::EngineWarning { service, text } => write!(f, "the container engine warns about {service}: {text}"),
            Self::JournalSetAside { file, archive } => {
                write!(f, "{file} goes on without its journal, and may lack the writes in {archive}")
            }
            Self::ContainerSetAside { replica, container } => {
                write!(f, "{replica} has a new container; the old one, {container}, keeps its files for a week")
            }
            Self::EventsDropped { count } => write!(f, "dropped {count} events: too many occurred at once"),
        }
    }
}
