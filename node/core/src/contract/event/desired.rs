//! Events of kind `desired`: services, node orders, first waves and volumes.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::contract::NoticeLevel;
use dunlin_gossip::engine::WriteError;
use dunlin_gossip::model::{NodeOrders, Outcome, RevisionId, SizeDecision, StackName, VolumeName};

use crate::contract::codes::coded_enum;
use crate::load::describe_decision;
use crate::text::listed;

coded_enum! {
    /// A change of the desired state.
    pub enum DesiredEvent {
        /// A new service is in force.
        "service-added" => ServiceAdded { revision: RevisionId },
        /// The service was removed.
        "service-removed" => ServiceRemoved,
        /// Another revision of the service is in force.
        "service-updated" => ServiceUpdated { from: RevisionId, to: RevisionId },
        /// The service changed without a new revision, usually in its number of replicas.
        "service-scaled" => ServiceScaled { from: u32, to: u32 },
        /// The load of the service has changed its size, or would have but for its maximum.
        "autoscaled" => Autoscaled { decision: SizeDecision },
        /// The node merged a deploy with a concurrent scale or restart.
        "service-merged" => ServiceMerged,
        /// All slots of the job succeeded.
        "job-complete" => JobComplete { slots: usize },
        /// A slot of the job failed permanently, so no further slot starts.
        "job-failed" => JobFailed,
        /// A write lost against a concurrent one.
        "conflict" => Conflict { record: String },
        /// An operator drained, cordoned, labelled or tainted the node, or undid that.
        "orders-changed" => OrdersChanged { orders: NodeOrders },
        /// Some nodes try a deploy before the others.
        "wave-started" => WaveStarted { stack: StackName, nodes: usize },
        /// This node reported how the first wave went on it.
        "wave-reported" => WaveReported { stack: StackName, outcome: Outcome },
        /// The first wave failed on a node, so the others keep the previous deploy.
        "wave-failed" => WaveFailed { stack: StackName, outcome: Outcome },
        /// The first wave succeeded, and the other nodes follow.
        "wave-passed" => WavePassed { stack: StackName },
        /// The first wave succeeded, but this node could not write that yet.
        "wave-delayed" => WaveDelayed { stack: StackName, error: WriteError },
        /// A deploy that is newer than the first wave stays in force.
        "wave-superseded" => WaveSuperseded { stack: StackName },
        /// The node holds the data of a volume.
        "volume-bound" => VolumeBound { volume: VolumeName },
        /// A volume is no longer bound to a node.
        "volume-unbound" => VolumeUnbound { volume: VolumeName },
        /// A move of data has failed, and needs an operator.
        "move-error" => MoveFailed { volumes: Vec<VolumeName>, error: String },
        /// Moved data has taken the place of other data, which now has this path.
        "data-replaced" => DataReplaced { path: String },
        /// A node has saved writes that the live data may lack.
        "writes-set-aside" => WritesSetAside { volumes: Vec<VolumeName>, point: String },
        /// A home begins to copy its data to a standby.
        "copy-started" => StandbyChosen { volumes: Vec<VolumeName>, standby: String },
        /// A standby has a current copy.
        "copy-current" => StandbyCurrent { volumes: Vec<VolumeName>, standby: String },
        /// The copy on a standby has fallen more than a minute behind.
        "copy-behind" => StandbyBehind { volumes: Vec<VolumeName>, standby: String, why: String },
        /// No node can be the standby of data.
        "copy-missing" => StandbyMissing { volumes: Vec<VolumeName>, why: String },
        /// The disk of a standby has no room for its copy.
        "copy-no-room" => StandbyFull { volumes: Vec<VolumeName>, error: String },
        /// A check has found the copy wrong.
        "copy-wrong" => CheckFailed { volumes: Vec<VolumeName>, error: String },
        /// A home has an older state of its data than the standby, or other data.
        "copy-diverged" => DataDiverged { volume: VolumeName, standby: String },
        /// A standby cannot save a point of history.
        "history-error" => HistoryFailed { volumes: Vec<VolumeName>, error: String },
        /// A new version starts without a point of its data.
        "update-without-point" => UpdateWithoutPoint { stack: StackName },
        /// A standby will take over by itself if the home fails.
        "failover-armed" => FailoverArmed { volumes: Vec<VolumeName>, standby: String },
        /// A standby will no longer take over by itself.
        "failover-disarmed" => FailoverDisarmed { volumes: Vec<VolumeName> },
        /// A standby has taken over by itself.
        "taken-over" => TakenOver { volumes: Vec<VolumeName>, from: String },
        /// A standby does not take over, although the home has failed.
        "takeover-refused" => TakeoverRefused { volumes: Vec<VolumeName>, home: String, why: String },
    }
}

impl DesiredEvent {
    pub(super) const fn level(&self) -> NoticeLevel {
        match self {
            Self::WaveReported { outcome, .. } => {
                if matches!(outcome, Outcome::Well) {
                    NoticeLevel::Info
                } else {
                    NoticeLevel::Warn
                }
            }
            Self::ServiceAdded { .. }
            | Self::ServiceRemoved
            | Self::ServiceUpdated { .. }
            | Self::ServiceScaled { .. }
            | Self::Autoscaled { .. }
            | Self::ServiceMerged
            | Self::JobComplete { .. }
            | Self::JobFailed
            | Self::OrdersChanged { .. }
            | Self::WaveStarted { .. }
            | Self::WavePassed { .. }
            | Self::WaveDelayed { .. }
            | Self::WaveSuperseded { .. }
            | Self::VolumeBound { .. }
            | Self::VolumeUnbound { .. }
            | Self::StandbyChosen { .. }
            | Self::FailoverArmed { .. }
            | Self::FailoverDisarmed { .. }
            | Self::StandbyCurrent { .. } => NoticeLevel::Info,
            Self::Conflict { .. }
            | Self::WaveFailed { .. }
            | Self::MoveFailed { .. }
            | Self::DataReplaced { .. }
            | Self::WritesSetAside { .. }
            | Self::StandbyBehind { .. }
            | Self::StandbyMissing { .. }
            | Self::StandbyFull { .. }
            | Self::CheckFailed { .. }
            | Self::DataDiverged { .. }
            | Self::TakenOver { .. }
            | Self::TakeoverRefused { .. }
            | Self::UpdateWithoutPoint { .. }
            | Self::HistoryFailed { .. } => NoticeLevel::Warn,
        }
    }
}

impl fmt::Display for DesiredEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::ServiceAdded { revision } => write!(f, "added at revision {revision}"),
            Self::ServiceRemoved => f.write_str("removed"),
            Self::ServiceUpdated { from, to } => write!(f, "updated from revision {from} to {to}"),
            Self::ServiceScaled { from, to } => write!(f, "scaled from {from} to {to} replicas"),
            Self::Autoscaled { decision } => f.write_str(&describe_decision(decision)),
            Self::ServiceMerged => f.write_str("merged a new version with a concurrent scaling or restart"),
            Self::JobComplete { slots } => write!(f, "complete: {slots} of {slots} finished"),
            Self::JobFailed => f.write_str("failed: no further slot starts"),
            Self::Conflict { record } => write!(f, "concurrent writes of {record}; see `dunlin conflicts`"),
            Self::OrdersChanged { orders } => f.write_str(&orders_text(orders)),
            Self::WaveStarted { stack, nodes } => {
                write!(f, "stack {stack}: first wave started on {nodes} nodes; the others follow if it succeeds")
            }
            Self::WaveReported { stack, outcome } => {
                write!(f, "first wave of stack {stack}: {} here", outcome_text(*outcome))
            }
            Self::WaveFailed { stack, outcome } => write!(
                f,
                "first wave of stack {stack}: {} there; the others keep the previous deploy",
                outcome_text(*outcome)
            ),
            Self::WavePassed { stack } => write!(f, "stack {stack}: the first wave succeeded; the others follow"),
            Self::WaveDelayed { stack, error } => write!(f, "stack {stack}: the others cannot follow yet: {error}"),
            Self::WaveSuperseded { stack } => {
                write!(f, "stack {stack}: a newer deploy superseded the first wave")
            }
            Self::VolumeBound { volume } => write!(f, "the data of volume {volume} is here"),
            Self::VolumeUnbound { volume } => write!(f, "volume {volume} has no home any more"),
            Self::MoveFailed { volumes, error } => write!(f, "the move of {} failed: {error}", list(volumes)),
            Self::DataReplaced { path } => write!(f, "data that was in the way of a move is now at {path}"),
            Self::WritesSetAside { volumes, point } => {
                write!(f, "the point {point:.8} keeps writes that {} may lack", list(volumes))
            }
            Self::StandbyChosen { volumes, standby } => write!(f, "copies {} to {standby}", list(volumes)),
            Self::StandbyCurrent { volumes, standby } => write!(f, "{standby} has a current copy of {}", list(volumes)),
            Self::StandbyBehind { volumes, standby, why } => {
                write!(f, "{standby} has no current copy of {}: {why}", list(volumes))
            }
            Self::StandbyMissing { volumes, why } => write!(f, "no standby for {}: {why}", list(volumes)),
            Self::StandbyFull { volumes, error } => write!(f, "cannot copy {}: {error}", list(volumes)),
            Self::CheckFailed { volumes, error } => write!(f, "the check of {} failed: {error}", list(volumes)),
            Self::DataDiverged { volume, standby } => {
                write!(f, "{} is older here than on {standby}, or is other data", volume.describe())
            }
            Self::HistoryFailed { volumes, error } => write!(f, "no new history of {}: {error}", list(volumes)),
            Self::UpdateWithoutPoint { stack } => {
                write!(f, "the update of {stack} goes on without a point of its data")
            }
            Self::FailoverArmed { volumes, standby } => write!(f, "{} will fail over to {standby}", list(volumes)),
            Self::FailoverDisarmed { volumes } => write!(f, "{} will not fail over for now", list(volumes)),
            Self::TakenOver { volumes, from } => write!(f, "takes {} over from {from}", list(volumes)),
            Self::TakeoverRefused { volumes, home, why } => {
                write!(f, "does not take {} over from {home}: {why}", list(volumes))
            }
        }
    }
}

fn list(volumes: &[VolumeName]) -> String {
    listed(volumes.iter().map(ToString::to_string).collect())
}

fn orders_text(orders: &NodeOrders) -> String {
    let mut words = Vec::new();
    words.extend(orders.drain.map(|drain| match drain.deadline {
        Some(deadline) => format!("drained with a deadline of {} s", deadline.as_secs()),
        None => "drained".to_string(),
    }));
    words.extend(orders.cordoned.then(|| "cordoned".to_string()));
    words.extend(orders.labels.iter().map(|(label, value)| format!("labelled {label}={value}")));
    words.extend(orders.taints.iter().map(|taint| format!("tainted {taint}")));
    if words.is_empty() { "no drain, cordon, operator label or taint any more".to_string() } else { words.join(", ") }
}

/// Describes how a first wave went on one node.
pub(crate) const fn outcome_text(outcome: Outcome) -> &'static str {
    match outcome {
        Outcome::Well => "healthy",
        Outcome::Restarted => "the agent restarted",
        Outcome::LeftOut => "the agent panicked on the deploy",
        Outcome::Refused => "a replica failed to run",
    }
}
