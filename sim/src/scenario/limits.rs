//! Upper bounds on the figures of a run, checked at its end.
//!
//! Some promises hold only if little else goes wrong, for example that no healthy node is marked down or that an agent
//! restart moves nothing. A scenario that tests such a promise sets a limit for it.

use super::notation::{COUNT, Count, TIME};
use super::syntax::{Mapping, Syntax as _};
use crate::world::queue::Nanos;

/// The `limits` key of a scenario. `None` means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Limits {
    /// Times that a node marked a healthy member down.
    pub false_positives: Option<Count>,
    /// Times that a node suspected a healthy member. Each node that learns of a suspicion counts.
    pub false_suspicions: Option<Count>,
    /// Times that a node renewed its identity because others had marked it down.
    pub renewals: Option<Count>,
    /// Moves of replicas beyond those that faults made necessary.
    pub surplus_moves: Option<Count>,
    /// Stops that left a replica without an owner, although the stopping node still wants the replica.
    pub abandoned: Option<Count>,
    /// Stops that left a service without a ready process, although the stopping node still wants the service.
    pub outages: Option<Count>,
    /// Times that a drain stopped a ready replica that was ready nowhere else.
    pub drain_losses: Option<Count>,
    /// Replicas that hosts took over to rebalance.
    pub shares: Option<Count>,
    /// Rebalancing moves that came sooner than the rate limit allows.
    pub rate_limit_violations: Option<Count>,
    /// New hosts that do not have their share of replicas at the end.
    pub unbalanced: Option<Count>,
    /// Stops of a wanted, ready replica that was ready nowhere else.
    pub gaps: Option<Count>,
    /// Job slots that were started again although their result had had time to reach all nodes.
    pub reruns: Option<Count>,
    /// Job slots that were started while the job was already at its parallelism.
    pub parallelism_violations: Option<Count>,
    /// Cron runs that were started during another run, although the service forbids overlaps.
    pub overlaps: Option<Count>,
    /// Cron runs that were started and never finished, and that no other run replaced.
    pub lost_runs: Option<Count>,
    /// Leftover records: those that an agent still holds about things that no longer exist.
    pub remains: Option<Count>,
    /// Agents that ignored the content of a record after it made them panic.
    pub left_out: Option<Count>,
    /// Instances that were signalled to stop while a client could still have their address from a DNS answer.
    pub early_signals: Option<Count>,
    /// Pulled plugs and cut uplinks that `whatif` did not call safe, in a scenario with sites.
    pub unsafe_losses: Option<Count>,
    /// Changes of an autoscaled service's size within one hour.
    pub resizes: Option<Count>,
    /// The time for which a service had too few ready replicas for its load.
    pub overload: Option<Nanos>,
    /// The time from a host's crash until its last replica is ready elsewhere.
    pub failover: Option<Nanos>,
    /// The time for which a service had no ready replica after a fault.
    pub outage: Option<Nanos>,
    /// The time for which a replica ran twice.
    pub duplicate: Option<Nanos>,
    /// The time from a deploy until its last replica is ready.
    pub deploy: Option<Nanos>,
    /// The time for which DNS answered with a dead instance.
    pub dns_stale: Option<Nanos>,
}

pub(super) fn syntax() -> Mapping<Limits> {
    Mapping {
        defaults: Limits::default(),
        keys: |limits, _, keys| {
            keys.maybe("false-positives", &mut limits.false_positives, &COUNT);
            keys.maybe("false-suspicions", &mut limits.false_suspicions, &COUNT);
            keys.maybe("renewals", &mut limits.renewals, &COUNT);
            keys.maybe("surplus-moves", &mut limits.surplus_moves, &COUNT);
            keys.maybe("abandoned", &mut limits.abandoned, &COUNT);
            keys.maybe("outages", &mut limits.outages, &COUNT);
            keys.maybe("drain-losses", &mut limits.drain_losses, &COUNT);
            keys.maybe("shares", &mut limits.shares, &COUNT);
            keys.maybe("hurried", &mut limits.rate_limit_violations, &COUNT);
            keys.maybe("unshared", &mut limits.unbalanced, &COUNT);
            keys.maybe("gaps", &mut limits.gaps, &COUNT);
            keys.maybe("reruns", &mut limits.reruns, &COUNT);
            keys.maybe("crowded", &mut limits.parallelism_violations, &COUNT);
            keys.maybe("overlaps", &mut limits.overlaps, &COUNT);
            keys.maybe("lost-runs", &mut limits.lost_runs, &COUNT);
            keys.maybe("remains", &mut limits.remains, &COUNT);
            keys.maybe("left-out", &mut limits.left_out, &COUNT);
            keys.maybe("early-signals", &mut limits.early_signals, &COUNT);
            keys.maybe("unsafe-losses", &mut limits.unsafe_losses, &COUNT);
            keys.maybe("resizes", &mut limits.resizes, &COUNT);
            keys.maybe("overload", &mut limits.overload, &TIME);
            keys.maybe("failover", &mut limits.failover, &TIME);
            keys.maybe("dark", &mut limits.outage, &TIME);
            keys.maybe("duplicate", &mut limits.duplicate, &TIME);
            keys.maybe("deploy", &mut limits.deploy, &TIME);
            keys.maybe("dns-stale", &mut limits.dns_stale, &TIME);
        },
    }
}

impl Limits {
    /// Formats the limits as a YAML mapping.
    pub(crate) fn text(&self) -> String {
        syntax().write(self)
    }
}

/// Parses the value of `limits`.
pub(crate) fn read_limits(text: &str) -> Result<Limits, String> {
    syntax().read_text("limits", text)
}
