//! How many replicas a load needs, and the text of a decision to autoscale.

use alloc::format;
use alloc::string::{String, ToString};
use core::cmp::Ordering;

use dunlin_gossip::model::{Metric, SizeDecision};

use crate::text::cpus;

pub(crate) fn describe_load(metric: Metric, milli: u64) -> String {
    match metric {
        Metric::Cpu => format!("{} CPUs", cpus(milli)),
        Metric::Requests => format!("{} requests in flight", milli.div_ceil(1_000)),
    }
}

pub(crate) fn describe_decision(decision: &SizeDecision) -> String {
    let SizeDecision { from, to, metric, load_milli, target_milli, .. } = *decision;
    let load = describe_load(metric, load_milli);
    let target = match metric {
        Metric::Cpu => cpus(target_milli),
        Metric::Requests => (target_milli / 1_000).to_string(),
    };
    let need = format!("{load} need {} at {target} each", count_needed(load_milli, target_milli));
    match to.cmp(&from) {
        Ordering::Greater => format!("grows from {from} to {to} replicas: {need}"),
        Ordering::Equal => format!("is at its maximum of {to} replicas: {need}"),
        Ordering::Less => format!("shrinks from {from} to {to} replicas: the peak was {load}, and each takes {target}"),
    }
}

/// The fewest replicas that carry a load at their target.
#[must_use]
pub fn count_needed(load: u64, target: u64) -> u32 {
    u32::try_from(load.div_ceil(target.max(1))).unwrap_or(u32::MAX)
}
