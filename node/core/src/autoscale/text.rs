//! The size of a service in events, problems and `dunlin explain`.

use alloc::format;
use alloc::string::String;
use alloc::vec::Vec;
use core::fmt;

use dunlin_gossip::model::{Autoscale, SizeDecision};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

use super::service::Hold;
use super::{Scaled, find_decider};
use crate::load::{describe_decision, describe_load};
use crate::text::node_name;

/// How a service has got its size.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct ExplainedSize {
    /// The size, the setting, and anything that holds the size.
    pub text: String,
    /// The node that decides now.
    pub decider: String,
    /// The latest decisions, oldest first.
    pub decisions: Vec<SizeDecisionRow>,
}

/// A decision about the size of a service.
#[derive(Clone, PartialEq, Eq, Debug, Default, Serialize, Deserialize, JsonSchema)]
pub struct SizeDecisionRow {
    /// When it was made.
    pub at_ms: u64,
    /// The number of replicas before.
    pub from: u32,
    /// The number of replicas after. It is the same if the maximum forbade more.
    pub to: u32,
    /// The load of the whole service, in thousandths of a CPU or of a request.
    pub load_milli: u64,
    /// The load that one replica should have, in the same unit.
    pub target_milli: u64,
    /// The decision in words.
    pub text: String,
}

impl ExplainedSize {
    pub(crate) fn of(scaled: Scaled<'_>) -> Self {
        let Scaled { view, key, policy: Autoscale { min, max, metric, .. }, .. } = scaled;
        let decider = find_decider(view, key).map(|node| node_name(view, node)).unwrap_or_default();
        let state = if let Some(hold) = scaled.find_hold() {
            format!("the size stays, because {hold}")
        } else if let Some(node) = scaled.find_unmeasured() {
            format!("{node} does not measure its part of the load")
        } else if !scaled.is_steady() {
            "it does not shrink until all replicas are updated and ready".into()
        } else if let Some(down) = scaled.list_reporters().into_iter().find(|node| !view.is_up(*node)) {
            format!("it does not shrink in the first hour without {}", node_name(view, down))
        } else {
            format!("{decider} decides")
        };
        let target = describe_load(metric, scaled.target_milli());
        let row = |decision: &SizeDecision| {
            let SizeDecision { at, from, to, load_milli, target_milli, .. } = *decision;
            SizeDecisionRow { at_ms: at.0, from, to, load_milli, target_milli, text: describe_decision(decision) }
        };
        Self {
            text: format!("autoscale: {} of {min} to {max} replicas, for {target} each; {state}", scaled.size()),
            decider,
            decisions: view.sizings().get(key).into_iter().flat_map(|sizing| &sizing.decisions).map(row).collect(),
        }
    }
}

impl Hold {
    /// None if an operator has asked for this state.
    pub(crate) const fn remedy(&self) -> Option<&'static str> {
        match self {
            Self::Stopped | Self::Pinned | Self::Wave => None,
            Self::Data => Some("dunlin volume ls # remove autoscale, or set x-dunlin.cache if the data may be lost"),
            Self::RoutesOff => Some("dunlin route labels on"),
        }
    }
}

impl fmt::Display for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stopped => f.write_str("it is stopped"),
            Self::Pinned => f.write_str("`dunlin scale` has set it until the next deploy"),
            Self::Wave => f.write_str("its stack is in a first wave"),
            Self::Data => f.write_str("it has written data"),
            Self::RoutesOff => f.write_str("dunlin's proxy does not serve its labels, and so counts no requests"),
        }
    }
}
