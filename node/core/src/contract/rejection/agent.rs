//! Rejections of the agent that got the request. The same request may work later, or on another node.

use alloc::string::String;

use dunlin_gossip::engine::WriteError;

use super::table::rejections;

rejections! {
    /// The agent cannot serve the request now.
    pub enum AgentRejection {
        /// The agent has not caught up with the cluster yet.
        "starting" (Unavailable) {
            Starting => error("this node has not synced with the cluster yet") remedy("retry in a few seconds"),
        }
        /// The agent is stopping.
        "stopping" (Unavailable) {
            Stopping => error("the agent is stopping") remedy("ask another node"),
            Failed { cause: String } => error("{cause}"),
        }
        /// The node is leaving the cluster.
        "leaving" (Unavailable) {
            Leaving => error("this node is leaving the cluster") remedy("ask another node"),
            WriteWhileLeaving { error: WriteError } => error("{}", error.cause()) remedy("{}", error.remedy()),
        }
        /// The node's disk failed.
        "disk-failed" (Unavailable) {
            DiskFailed => error("this node's disk failed") remedy("ask another node"),
            WriteToFailedDisk { error: WriteError } => error("{}", error.cause()) remedy("{}", error.remedy()),
        }
        /// The node's disk is full or does not answer.
        "disk-stalled" (Unavailable) {
            WriteToStalledDisk { error: WriteError } => error("{}", error.cause()) remedy("{}", error.remedy()),
        }
        /// The node's clock differs too much from its peers' clocks.
        "clock-off" (Unavailable) {
            ClockOff { error: WriteError } => error("{}", error.cause()) remedy("{}", error.remedy()),
        }
        /// The write has too many records, or a record that is too large.
        "write-too-large" (Unavailable) {
            WriteTooLarge { error: WriteError } => error("{}", error.cause()) remedy("{}", error.remedy()),
        }
        /// The node has reached its write rate.
        "too-many-writes" (TooMany) {
            TooManyWrites { error: WriteError } => error("{}", error.cause()) remedy("{}", error.remedy()),
        }
        /// Too many clients follow logs or events, or run commands.
        "too-many-streams" (TooMany) {
            TooManyStreams { limit: usize } =>
                error("this node already has {limit} log, event or exec streams")
                remedy("close some, or ask another node"),
        }
        /// Too many requests wait on the node.
        "busy" (Unavailable) {
            Busy => error("too many requests wait on this node") remedy("retry, or ask another node"),
        }
        /// The disk did not confirm the write in time. The write may still take effect.
        "unconfirmed" (TimedOut) {
            WriteUnconfirmed =>
                error("the disk did not confirm the write in time, but may do so yet")
                remedy("check whether it took effect before you retry"),
            WriteStalled { error: WriteError } =>
                error("{}; the write is queued, and may take effect when the disk recovers", error.cause())
                remedy("{}", error.remedy()),
            AdmissionUnconfirmed => error("the disk did not confirm the admission in time"),
        }
        /// The write that `at_least` names did not reach the node in time.
        "not-replicated" (TimedOut) {
            NotReplicated => error("the write has not reached this node in time"),
        }
        /// A newer version of dunlin wrote the record, and this one would damage it.
        "newer-version" (Unavailable) {
            NewerFields { record: String, version: String, newer: Option<(String, String)> } =>
                error("{record} was written by a newer dunlin and has fields that this node's version ({version}) \
                    does not know and would drop")
                remedy("{}, or for a service, deploy the stack's whole file", newer_node_remedy(newer.as_ref())),
            NewerRecord => error("a newer version of dunlin wrote this") remedy("resolve it on an upgraded node"),
        }
        /// The node that has to do the work did not answer, or could not do it.
        "relay-failed" (Unavailable) {
            RelayFailed { error: String } => error("{error}"),
        }
        /// The agent had an internal error.
        "internal" (Unavailable) {
            Internal { error: String } => error("{error}"),
            UnexpectedReply => error("internal error in the agent") remedy("see its log"),
            Interrupted { error: String } => error("the request was interrupted: {error}") remedy("retry it"),
        }
    }
}

impl From<WriteError> for AgentRejection {
    fn from(error: WriteError) -> Self {
        match error {
            WriteError::DiskFailed => Self::WriteToFailedDisk { error },
            WriteError::DiskStalled(_) => Self::WriteToStalledDisk { error },
            WriteError::TooMany { .. } | WriteError::TooLarge { .. } => Self::WriteTooLarge { error },
            WriteError::ClockOff { .. } => Self::ClockOff { error },
            WriteError::TooFast { .. } => Self::TooManyWrites { error },
            WriteError::Leaving => Self::WriteWhileLeaving { error },
        }
    }
}

/// Names the node with the newer version, given its name and version.
fn newer_node_remedy(newer: Option<&(String, String)>) -> String {
    match newer {
        Some((name, version)) => alloc::format!("ask node {name}, which runs dunlin {version}"),
        None => "no live node knows them: upgrade one".into(),
    }
}
