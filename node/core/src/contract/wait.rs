//! Why a replica has no node: the `reason` and `detail` of a waiting row in `dunlin ps`.

use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::model::{ServiceName, StartCondition};

use super::codes::coded_enum;

coded_enum! {
    /// Why a replica has no node.
    pub enum WaitReason with WaitCode {
        /// Some node can take the replica and will claim it shortly.
        "claimable" => Claimable,
        /// No node can take the replica. The field `detail` counts the nodes by what they lack.
        "no-node-fits" => NoNodeFits { misfits: Vec<String> },
        /// A service in `depends_on` has not met its condition yet.
        "dependency" => Dependency { service: ServiceName, until: StartCondition, has_failed: bool },
        /// The replica is new, and the stack's first wave has not ended.
        "first-wave" => FirstWave,
        /// The service has `partition: majority`, and no voters are named yet.
        "no-voters" => NoVoters,
        /// The service has `partition: majority`, and too few voters answer.
        "no-majority" => NoMajority { present: usize, of: usize },
        /// The service has `partition: majority`, and most voters were removed.
        "voters-removed" => VotersRemoved { present: usize, of: usize },
        /// The voters have refused the lease so far.
        "lease-refused" => LeaseRefused { detail: String },
    }
}

impl WaitReason {
    /// True if this code says that no node takes the replica now. False for a code that this version does not know.
    #[must_use]
    pub fn is_blocking(code: &str) -> bool {
        WaitCode::parse(code).is_some_and(|code| code != WaitCode::Claimable)
    }

    /// The text, one line for each cause.
    pub(crate) fn into_lines(self) -> Vec<String> {
        match self {
            Self::NoNodeFits { misfits } => misfits,
            other => Vec::from([other.to_string()]),
        }
    }
}

impl fmt::Display for WaitReason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Claimable => f.write_str("about to get a node"),
            Self::NoNodeFits { misfits } => f.write_str(&misfits.join("; ")),
            Self::Dependency { service, until, has_failed } => {
                let until = match until {
                    StartCondition::Started => "to have started",
                    StartCondition::Healthy => "to be ready",
                    StartCondition::Finished => "to finish",
                };
                let end = if *has_failed { ", which has failed: deploy again to retry it" } else { "" };
                write!(f, "waits for {service} {until}{end}")
            }
            Self::FirstWave => f.write_str("waits for the end of the stack's first wave"),
            Self::NoVoters => f.write_str("no voting nodes are chosen yet"),
            Self::NoMajority { present, of } => write!(f, "no majority of the voting nodes is up: {present} of {of}"),
            Self::VotersRemoved { present, of } => {
                write!(f, "most voting nodes were removed ({present} of {of} are up): run `dunlin node new-voters`")
            }
            Self::LeaseRefused { detail } => write!(f, "waits for a majority of the voting nodes{detail}"),
        }
    }
}
