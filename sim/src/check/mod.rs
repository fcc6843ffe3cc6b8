//! One checker for each invariant (reports call them promises). Checkers read the world's ground truth. They use a
//! node's own view only where the invariant is about that view.
//!
//! P4 and P8 must hold at every moment. P1, P3, P5 and complete DNS answers are eventual: after the last fault or write
//! they must hold within the scenario's `settle` time, and still hold at its end. P2 is checked at the end.
#![expect(clippy::result_large_err, reason = "a checker returns once per round, and its error names its subjects")]

pub(crate) mod answers;
mod cluster_ports;
pub(crate) mod draining_answers;
pub(crate) mod expected;
mod floating;
pub(crate) mod forecasts;
mod limits;
pub(crate) mod node_view;
mod p11_removed;
pub(crate) mod p12_data;
pub(crate) mod p13_failover;
pub(crate) mod p14_restore;
pub(crate) mod p15_rollback;
pub(crate) mod p16_visitors;
pub(crate) mod p17_ready_replicas;
pub(crate) mod p1_convergence;
pub(crate) mod p2_disk_first;
pub(crate) mod p2_durability;
mod p2_last_write;
pub(crate) mod p2_unknown_kinds;
pub(crate) mod p2_versions;
pub(crate) mod p3_crons;
mod p3_dependencies;
pub(crate) mod p3_drain;
pub(crate) mod p3_host_faults;
mod p3_orders;
pub(crate) mod p3_progress;
pub(crate) mod p4_overcommit;
pub(crate) mod p5_abandoned;
pub(crate) mod p5_jobs;
pub(crate) mod p5_one_claim;
pub(crate) mod p5_rollouts;
pub(crate) mod p6_at_most_one;
pub(crate) mod p6_epochs;
pub(crate) mod p7_share;
pub(crate) mod p8_answers;
pub(crate) mod p8_honest_names;
mod service_network;
pub(crate) mod state;
pub(crate) mod subjects;
pub(crate) mod truth;

use state::Violation;
use subjects::Subjects;

use crate::trace::measure::seconds;
use crate::trace::scope::{TimeSpan, ViolationScope};
use crate::world::World;
use crate::world::event::Event;
use crate::world::host::Host;
use crate::world::host_names::HostNames;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos, SECOND};

/// The interval between checks while a change spreads, and the delay before the first of them.
const BUSY_PAUSE: Nanos = 50 * MS;
/// A run records at most this many violations.
const MAX_VIOLATIONS: usize = 20;
/// At the end of a run, a check must have passed within this time. Digests and the like may still be in flight.
const FRESH: Nanos = 5 * SECOND;
/// The interval between checks of a settled world. One check of all processes costs as much as all events in between.
const SETTLED_PAUSE: Nanos = 4 * SECOND;

/// An invariant that does not hold at the moment.
pub(crate) struct Broken {
    pub(crate) invariant: &'static str,
    pub(crate) about: Subjects,
    pub(crate) detail: String,
}

impl World {
    /// The hosts whose invariants are checked. Excludes removed hosts and, in the calm phase, hosts outside the core.
    pub(crate) fn checked_hosts(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| self.is_judged(host))
    }

    /// True if the invariants are checked on this host.
    fn is_judged(&self, host: &Host) -> bool {
        self.faults.is_judged(host.no) && !host.is_removed
    }

    /// True if the cluster is responsible for a host's processes: the host's agent runs and, in the calm phase, the
    /// host belongs to the core.
    pub(crate) fn is_managed(&self, no: HostNo) -> bool {
        self.faults.is_judged(no) && self.hosts.get(no as usize).is_some_and(Host::is_up)
    }

    /// Records a violation that happens now.
    pub(crate) fn violation(&mut self, invariant: &str, about: Subjects, detail: String) {
        self.violation_when(invariant, about, detail, TimeSpan { since: None, at: self.now });
    }

    /// Records a violation whose cause lies at another time.
    fn violation_when(&mut self, invariant: &str, about: Subjects, detail: String, when: TimeSpan) {
        if self.checks.violations.len() >= MAX_VIOLATIONS {
            return;
        }
        let seed = self.seed.0;
        let at_s = seconds(self.now);
        let scope = ViolationScope::of(self, self.checks.violations.len(), &about, when);
        self.checks.scopes.extend(scope);
        let what = HostNames::new(&self.hosts).named(&detail);
        let detail = format!("seed {seed}, {at_s:.3}s: {what}");
        let Subjects { topic, replica, .. } = about;
        self.checks.violations.push(Violation {
            invariant: invariant.to_owned(),
            at_s,
            detail,
            what,
            again: None,
            topic,
            replica,
        });
    }

    /// Starts to measure how long it takes all nodes to learn of a membership change.
    pub(crate) fn membership_changed(&mut self) {
        self.checks.membership_since = Some(self.now);
        self.check_soon();
    }

    /// Starts to measure how long it takes all states to converge after a write or a heal.
    pub(crate) fn state_changed(&mut self) {
        self.checks.state_since = Some(self.now);
        self.check_soon();
    }

    /// Moves the next check forward, because checks are rare in an idle world.
    fn check_soon(&mut self) {
        let soon = self.now + BUSY_PAUSE;
        if soon < self.checks.next_check {
            self.schedule_check(soon);
        }
    }

    fn schedule_check(&mut self, at: Nanos) {
        self.checks.next_check = at;
        self.queue.push(at, Event::Check);
    }

    /// True if the next check is due now.
    pub(crate) const fn is_check_due(&self) -> bool {
        self.checks.next_check == self.now
    }

    /// Runs the periodic checks, and records convergence times.
    pub(crate) fn run_checks(&mut self) {
        let now = self.now;
        self.checks.last_check = now;
        if let Some(since) = self.checks.membership_since {
            match p1_convergence::members_disagree(self, self.checks.last_disagreeing) {
                Some(host) => self.checks.last_disagreeing = host,
                None => {
                    self.truth.figures.membership_converge.add(now, now - since);
                    self.checks.membership_since = None;
                }
            }
        }
        if let Some(since) = self.checks.state_since
            // Before that, the write may not be in any node's state yet, and all states would still be equal.
            && now >= since + BUSY_PAUSE
            && p1_convergence::check(self).is_ok()
        {
            self.truth.figures.state_converge.add(now, now - since);
            self.checks.state_since = None;
        }
        let is_fresh = self.checks.last_settled.is_some_and(|at| at + SETTLED_PAUSE > now);
        if now >= self.checks.quiet_from && !is_fresh {
            match self.settled() {
                Ok(()) => {
                    self.checks.is_settled = true;
                    self.checks.last_settled = Some(now);
                }
                // A world that settled early and then broke again has until `settle_by` to recover.
                Err(_) if now <= self.checks.settle_by => self.checks.is_settled = false,
                Err(broken) => {
                    // Processes that crash by themselves can be missing at any check.
                    let was_fresh = self.checks.last_settled.is_some_and(|at| at + FRESH >= now);
                    let is_late = !self.checks.is_settled && !was_fresh;
                    if is_late && !std::mem::replace(&mut self.checks.is_late, true) {
                        self.violation(
                            broken.invariant,
                            broken.about,
                            format!("not settled in time: {}", broken.detail),
                        );
                    }
                }
            }
        }
        self.checks.turn = (self.checks.turn + 1) % self.hosts.len().max(1);
        p8_honest_names::check_all(self, u32::try_from(self.checks.turn).unwrap_or(0));
        service_network::check(self);
        cluster_ports::check(self);
        floating::check(self);
        forecasts::check(self);
        p16_visitors::check(self);
        let busy = self.checks.membership_since.is_some() || self.checks.state_since.is_some();
        let pause = if busy { BUSY_PAUSE } else { 500 * MS };
        // While no agent runs, nothing changes before the next event.
        let next = self.queue.next_at().filter(|_| !self.hosts.iter().any(Host::is_up)).unwrap_or(now);
        // Some events lie beyond the end of the run, so the time is capped there.
        self.schedule_check(next.min(self.scenario.end).max(now) + pause);
    }

    /// Checks all eventual invariants.
    pub(crate) fn settled(&self) -> Result<(), Broken> {
        p1_convergence::check(self)?;
        p3_host_faults::check(self)?;
        p3_progress::check(self)?;
        p3_crons::check(self)?;
        p3_drain::check(self)?;
        p3_orders::check(self)?;
        p4_overcommit::check_learnt(self)?;
        p5_one_claim::check(self)?;
        p5_jobs::check(self)?;
        p5_rollouts::check(self)?;
        p8_honest_names::check_complete(self)?;
        service_network::is_whole(self)?;
        cluster_ports::check_settled(self)?;
        floating::check_settled(self)?;
        p12_data::check_settled(self)?;
        p13_failover::check_settled(self)?;
        p14_restore::check_settled(self)?;
        p15_rollback::check_settled(self)?;
        p11_removed::check(self)
    }

    /// Runs the checks at the end of a run.
    pub(crate) fn finish(&mut self) {
        let wanted = p3_progress::still_wanted(self);
        self.truth.close(self.now, &wanted);
        let fresh = self.checks.last_settled.is_some_and(|at| at + FRESH >= self.now);
        if !fresh
            && !self.checks.is_late
            && let Err(broken) = self.settled()
        {
            self.violation(
                broken.invariant,
                broken.about,
                format!("held earlier but not at the end: {}", broken.detail),
            );
        }
        if let Err(broken) = p2_last_write::check(self) {
            self.violation(broken.invariant, broken.about, broken.detail);
        }
        if let Err(broken) = p2_durability::check(self) {
            self.violation(broken.invariant, broken.about, broken.detail);
        }
        if let Err(broken) = p2_versions::check(self) {
            self.violation(broken.invariant, broken.about, broken.detail);
        }
        if let Err(broken) = p2_unknown_kinds::check(self) {
            self.violation(broken.invariant, broken.about, broken.detail);
        }
        for (about, text, when) in limits::check(self) {
            self.violation_when("limits", about, text, when);
        }
        for no in 0..self.hosts.len() {
            p8_honest_names::check_all(self, u32::try_from(no).unwrap_or(u32::MAX));
        }
        for (topic, text) in self.ineffective_faults() {
            self.violation("fault", Subjects::default().with_topic(topic), text);
        }
    }
}

#[cfg(test)]
mod tests {
    use std::fmt::Write as _;
    use std::sync::Arc;

    use dunlin_gossip::rng::Seed;

    use super::*;
    use crate::scenario::parse;

    #[test]
    fn convergence_time_is_not_inflated_by_check_interval() -> Result<(), String> {
        let mut text =
            "name: x\nabout: y\nhosts: 5\nstart: joined\nservices: [{name: web, replicas: 0}]\ntimeline:\n".to_owned();
        // Deploys fall on all phases of the check interval.
        for n in 0..20 {
            let _infallible = writeln!(text, "  - {{at: {}ms, deploy: }}", 10_000 + n * 2_030);
        }
        text.push_str("settle: 5s\nend: 60s\n");
        let mut world = World::new(Arc::new(parse("x", &text)?), Seed(1));
        world.run();
        let times: Vec<f64> = world.truth.figures.state_converge.timed().iter().map(|sample| sample.value_s).collect();
        assert!(times.len() >= 20 && times.iter().rev().take(20).all(|time| *time <= 0.2), "{times:?}");
        Ok(())
    }

    #[test]
    fn occasional_crashes_do_not_count_as_settling_late() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 4\nstart: running\nservices: [{name: web, replicas: 20, crash-after: 30s}]\n\
                    timeline: []\nsettle: 10s\nend: 60s\n";
        for seed in 1..=20 {
            let mut world = World::new(Arc::new(parse("x", text)?), Seed(seed));
            world.run();
            let late = world.checks.violations.iter().filter(|v| v.detail.contains("not settled in time"));
            assert_eq!(late.count(), 0, "{seed}: {:?}", world.checks.violations);
        }
        Ok(())
    }

    #[test]
    fn invariant_that_holds_early_then_breaks_counts_as_late() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: running\nservices: [{name: web, replicas: 3}]\ntimeline: []\n\
                    settle: 10s\nend: 60s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(2 * SECOND);
        assert!(world.checks.is_settled);
        // The process disappears without its node noticing.
        let (replica, alloc) =
            world.truth.runs.iter().find_map(|(r, runs)| Some((r.clone(), runs.first()?.alloc))).ok_or("it runs")?;
        world.truth.ended(world.now, &replica, alloc, "a test");
        world.advance(18 * SECOND);
        let late = world.checks.violations.iter().filter(|v| v.detail.contains("not settled in time"));
        assert_eq!(late.count(), 1, "{:?}", world.checks.violations);
        Ok(())
    }
}
