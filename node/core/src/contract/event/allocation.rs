//! Events of kind `allocation`: the life of a replica on its node.

use alloc::string::String;
use core::fmt;
use core::net::IpAddr;

use dunlin_gossip::contract::NoticeLevel;
use dunlin_gossip::model::{Phase, Requester};
use dunlin_gossip::time::Duration;

use crate::contract::codes::coded_enum;

coded_enum! {
    /// Something that happened to an allocation.
    pub enum AllocationEvent {
        /// The allocation entered the phase that the field `phase` names.
        "phase-changed" => PhaseChanged { phase: Phase },
        /// The allocation of another node no longer exists.
        "gone" => Gone,
        /// A run ended with exit code 0.
        "exited" => Exited { detail: String },
        /// A run ended with another exit code or by a signal, or was lost.
        "crashed" => Crashed { detail: String },
        /// A slot of a job succeeded.
        "finished" => Finished { detail: String },
        /// A slot of a job failed and has no retries left.
        "failed-for-good" => FailedForGood { detail: String },
        /// The replica restarts to listen at the node's new address.
        "address-changed" => AddressChanged { address: IpAddr },
        /// The replica restarts because it may no longer listen on all addresses.
        "wildcard-closed" => WildcardClosed,
        /// The replica restarts because neither the firewall nor the engine serves one of its ports.
        "port-unserved" => PortUnserved,
        /// The replica stops until its node holds the lease of its data again.
        "data-lease-lost" => Fenced,
        /// The replica is paused until its node holds the lease of its data again.
        "data-lease-awaited" => Paused,
        /// The paused replica continues.
        "data-lease-regained" => Resumed,
        /// The replica is not ready because its host lacks the node's address.
        "address-lost" => AddressLost { address: IpAddr },
        /// The replica waits for the container engine to come back.
        "engine-lost" => EngineLost { patience: Duration },
        /// A user runs a command in the replica.
        "exec" => Exec { by: Requester, via: String, program: String },
    }
}

impl AllocationEvent {
    pub(super) const fn level(&self) -> NoticeLevel {
        match self {
            Self::PhaseChanged { .. }
            | Self::Gone
            | Self::Resumed
            | Self::Exited { .. }
            | Self::Finished { .. }
            | Self::Exec { .. } => NoticeLevel::Info,
            Self::Crashed { .. }
            | Self::FailedForGood { .. }
            | Self::AddressChanged { .. }
            | Self::WildcardClosed
            | Self::PortUnserved
            | Self::Fenced
            | Self::Paused
            | Self::AddressLost { .. }
            | Self::EngineLost { .. } => NoticeLevel::Warn,
        }
    }
}

impl fmt::Display for AllocationEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::PhaseChanged { phase } => f.write_str(phase.as_str()),
            Self::Gone => f.write_str("gone"),
            Self::Exited { detail } | Self::Crashed { detail } => f.write_str(detail),
            Self::Finished { detail } => write!(f, "finished: {detail}"),
            Self::FailedForGood { detail } => write!(f, "failed permanently: {detail}"),
            Self::AddressChanged { address } => write!(f, "restarts to listen at {address}"),
            Self::WildcardClosed => f.write_str("restarts to stop listening on all addresses"),
            Self::PortUnserved => f.write_str("restarts to publish its ports again"),
            Self::Fenced => f.write_str("stopped: its host lacks the lease of its data, so the standby may take over"),
            Self::Paused => f.write_str("paused: its host lacks the lease of its data, so the standby may take over"),
            Self::Resumed => f.write_str("continues: its host may use its data again"),
            Self::AddressLost { address } => write!(f, "its host has lost the address {address}"),
            Self::EngineLost { patience } => {
                write!(f, "waits up to {} s for the container engine to come back", patience.as_secs())
            }
            Self::Exec { by, via, program } => write!(f, "{} at {via} runs {program:?} in it", by.as_str()),
        }
    }
}
