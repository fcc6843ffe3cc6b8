//! Upper bounds on the figures of a run, checked at its end.
//!
//! Some promises hold only if little else goes wrong, for example that no healthy node is marked down or that an agent
//! restart moves nothing. A scenario that tests such a promise sets a limit for it.

use super::notation::{Count, count, time};
use super::yaml::{Map, Value};
use crate::world::queue::Nanos;

/// The `limits` key of a scenario. `None` means no limit.
#[derive(Clone, Copy, PartialEq, Eq, Default, Debug)]
pub struct Limits {
    /// Times that a node marked a healthy member down.
    pub false_positives: Option<Count>,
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

const KEYS: &str = "false-positives, renewals, surplus-moves, abandoned, outages, drain-losses, shares, hurried, \
                    unshared, gaps, reruns, crowded, overlaps, lost-runs, remains, left-out, early-signals, failover, \
                    dark, duplicate, deploy, dns-stale";

impl Limits {
    pub(super) fn read(value: Value<'_>) -> Result<Self, String> {
        let mut map = value.map()?.check_keys(KEYS)?;
        Ok(Self {
            false_positives: number(&mut map, "false-positives")?,
            renewals: number(&mut map, "renewals")?,
            surplus_moves: number(&mut map, "surplus-moves")?,
            abandoned: number(&mut map, "abandoned")?,
            outages: number(&mut map, "outages")?,
            drain_losses: number(&mut map, "drain-losses")?,
            shares: number(&mut map, "shares")?,
            rate_limit_violations: number(&mut map, "hurried")?,
            unbalanced: number(&mut map, "unshared")?,
            gaps: number(&mut map, "gaps")?,
            reruns: number(&mut map, "reruns")?,
            parallelism_violations: number(&mut map, "crowded")?,
            overlaps: number(&mut map, "overlaps")?,
            lost_runs: number(&mut map, "lost-runs")?,
            remains: number(&mut map, "remains")?,
            left_out: number(&mut map, "left-out")?,
            early_signals: number(&mut map, "early-signals")?,
            failover: map.optional("failover", None, |v| v.time().map(Some))?,
            outage: map.optional("dark", None, |v| v.time().map(Some))?,
            duplicate: map.optional("duplicate", None, |v| v.time().map(Some))?,
            deploy: map.optional("deploy", None, |v| v.time().map(Some))?,
            dns_stale: map.optional("dns-stale", None, |v| v.time().map(Some))?,
        })
    }

    /// Formats the limits as the entries of a YAML mapping, without the braces.
    pub(crate) fn text(&self) -> String {
        let counts = [
            ("false-positives", self.false_positives),
            ("renewals", self.renewals),
            ("surplus-moves", self.surplus_moves),
            ("abandoned", self.abandoned),
            ("outages", self.outages),
            ("drain-losses", self.drain_losses),
            ("shares", self.shares),
            ("hurried", self.rate_limit_violations),
            ("unshared", self.unbalanced),
            ("gaps", self.gaps),
            ("reruns", self.reruns),
            ("crowded", self.parallelism_violations),
            ("overlaps", self.overlaps),
            ("lost-runs", self.lost_runs),
            ("remains", self.remains),
            ("left-out", self.left_out),
            ("early-signals", self.early_signals),
        ];
        let times = [
            ("failover", self.failover),
            ("dark", self.outage),
            ("duplicate", self.duplicate),
            ("deploy", self.deploy),
            ("dns-stale", self.dns_stale),
        ];
        let counts = counts.into_iter().filter_map(|(name, limit)| Some(format!("{name}: {}", count(limit?))));
        let times = times.into_iter().filter_map(|(name, limit)| Some(format!("{name}: {}", time(limit?))));
        counts.chain(times).collect::<Vec<_>>().join(", ")
    }
}

fn number(map: &mut Map<'_>, name: &str) -> Result<Option<Count>, String> {
    map.optional(name, None, |v| v.count().map(Some))
}
