//! One checker a promise, each reading the world's truth; a node's own opinion counts only where the promise is about it.
//!
//! P4 and P8 hold at every moment. P1, P3, P5 and the wholeness of names are *eventually* promises: once faults and writes
//! have ended, they must hold within the scenario's `settle` and hold at its end. P2 is judged at the end.
#![expect(clippy::result_large_err, reason = "a checker returns once per look, and its error names its subjects")]

pub(crate) mod answers;
pub(crate) mod draining_answers;
mod limits;
pub(crate) mod node_view;
mod p11_removed;
pub(crate) mod p1_convergence;
pub(crate) mod p2_disk_first;
pub(crate) mod p2_durability;
mod p2_last_word;
pub(crate) mod p2_unknown_kinds;
pub(crate) mod p2_versions;
pub(crate) mod p3_crons;
mod p3_dependencies;
pub(crate) mod p3_drain;
mod p3_orders;
pub(crate) mod p3_progress;
pub(crate) mod p4_overcommit;
pub(crate) mod p5_abandoned;
pub(crate) mod p5_jobs;
pub(crate) mod p5_one_claim;
pub(crate) mod p5_rollouts;
pub(crate) mod p6_at_most_one;
pub(crate) mod p7_share;
pub(crate) mod p8_answers;
pub(crate) mod p8_honest_names;
mod service_network;
pub(crate) mod state;
pub(crate) mod subjects;
pub(crate) mod truth;

use crate::trace::concern::{Concern, When};
use crate::trace::measure::seconds;
use crate::world::World;
use crate::world::event::Event;
use crate::world::host::Host;
use crate::world::host_names::HostNames;
use crate::world::net::HostNo;
use crate::world::queue::{MS, Nanos, SECOND};
use state::Violation;
use subjects::Subjects;

/// While something is on its way to all, it is looked at so often; and first so long after it began.
const BUSY_PAUSE: Nanos = 50 * MS;
/// A run stops collecting after so many.
const MAX_VIOLATIONS: usize = 20;
/// At the end the world must have been seen settled within this time (digests and the like may be under way).
const FRESH: Nanos = 5 * SECOND;
/// A world that was settled is asked again after this: to go through all that runs in it costs what all its events do.
const SETTLED_PAUSE: Nanos = 4 * SECOND;

/// An eventual promise that does not hold now.
pub(crate) struct Broken {
    pub(crate) invariant: &'static str,
    pub(crate) about: Subjects,
    pub(crate) detail: String,
}

impl World {
    /// The hosts at which promises are judged: the core, once there is one, and nobody who was removed.
    pub(crate) fn judged(&self) -> impl Iterator<Item = &Host> {
        self.hosts.iter().filter(|host| self.is_judged(host))
    }

    /// True for one of them.
    fn is_judged(&self, host: &Host) -> bool {
        self.faults.is_judged(host.no) && !host.is_removed
    }

    /// True if what runs on a host is the flock's to judge: an agent is there that could stop it, in the core if there is one.
    pub(crate) fn answers_for(&self, no: HostNo) -> bool {
        self.faults.is_judged(no) && self.hosts.get(no as usize).is_some_and(Host::is_up)
    }

    /// A promise was broken.
    pub(crate) fn violation(&mut self, invariant: &str, about: Subjects, detail: String) {
        self.violation_when(invariant, about, detail, When { since: None, at: self.now });
    }

    /// The same, where what it is about was at another time.
    fn violation_when(&mut self, invariant: &str, about: Subjects, detail: String, when: When) {
        if self.checks.violations.len() >= MAX_VIOLATIONS {
            return;
        }
        let (seed, at_s) = (self.seed.0, seconds(self.now));
        let concern = Concern::of(self, self.checks.violations.len(), &about, when);
        self.checks.concerns.extend(concern);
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

    /// Who is there has changed: from now on it is measured how long everyone takes to know.
    pub(crate) fn membership_changed(&mut self) {
        self.checks.membership_since = Some(self.now);
        self.look_soon();
    }

    /// A write, or the end of a partition: from now on it is measured how long all states take to be equal.
    pub(crate) fn state_changed(&mut self) {
        self.checks.state_since = Some(self.now);
        self.look_soon();
    }

    /// At rest the next look is far off.
    fn look_soon(&mut self) {
        let soon = self.now + BUSY_PAUSE;
        if soon < self.checks.look_at {
            self.look_next(soon);
        }
    }

    fn look_next(&mut self, at: Nanos) {
        self.checks.look_at = at;
        self.queue.push(at, Event::Look);
    }

    /// True if this is the moment of the next look.
    pub(crate) const fn is_time_to_look(&self) -> bool {
        self.checks.look_at == self.now
    }

    /// Looks at what must come true, and measures how long it took.
    pub(crate) fn look(&mut self) {
        let now = self.now;
        self.checks.looked = now;
        if let Some(since) = self.checks.membership_since {
            match p1_convergence::members_disagree(self, self.checks.doubted) {
                Some(host) => self.checks.doubted = host,
                None => {
                    self.truth.figures.membership_converge.add(now, now - since);
                    self.checks.membership_since = None;
                }
            }
        }
        if let Some(since) = self.checks.state_since
            // Before, what was written may not have reached its own node's state: all would be equal.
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
                // What came true before its time was over, and went again, still has the rest of it.
                Err(_) if now <= self.checks.settle_by => self.checks.is_settled = false,
                Err(broken) => {
                    // Processes that crash by themselves are missing at any look.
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
        let busy = self.checks.membership_since.is_some() || self.checks.state_since.is_some();
        let pause = if busy { BUSY_PAUSE } else { 500 * MS };
        // Where everything is off, nothing changes before the next event.
        let next = self.queue.next_at().filter(|_| !self.hosts.iter().any(Host::is_up)).unwrap_or(now);
        // Some events never come: what lies beyond the end is as far as it.
        self.look_next(next.min(self.scenario.end).max(now) + pause);
    }

    /// Whether everything that must come true has.
    pub(crate) fn settled(&self) -> Result<(), Broken> {
        p1_convergence::check(self)?;
        p3_progress::check(self)?;
        p3_crons::check(self)?;
        p3_drain::check(self)?;
        p3_orders::check(self)?;
        p4_overcommit::check_learnt(self)?;
        p5_one_claim::check(self)?;
        p5_jobs::check(self)?;
        p5_rollouts::check(self)?;
        p8_honest_names::are_whole(self)?;
        service_network::is_whole(self)?;
        p11_removed::check(self)
    }

    /// The last judgement.
    pub(crate) fn finish(&mut self) {
        let wanted = p3_progress::wanted_still(self);
        self.truth.close(self.now, &wanted);
        let fresh = self.checks.last_settled.is_some_and(|at| at + FRESH >= self.now);
        if !fresh
            && !self.checks.is_late
            && let Err(broken) = self.settled()
        {
            self.violation(
                broken.invariant,
                broken.about,
                format!("had come true and does not hold at the end: {}", broken.detail),
            );
        }
        if let Err(broken) = p2_last_word::check(self) {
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
        for (topic, text) in self.toothless() {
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
    fn what_all_hold_soon_is_not_measured_late_because_nobody_looked() -> Result<(), String> {
        let mut text =
            "name: x\nabout: y\nhosts: 5\nstart: joined\nservices: [{name: web, replicas: 0}]\ntimeline:\n".to_owned();
        // At all moments between two looks.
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
    fn what_crashes_now_and_then_is_not_late_for_it() -> Result<(), String> {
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
    fn what_came_true_and_went_again_before_its_time_was_over_is_late() -> Result<(), String> {
        let text = "name: x\nabout: y\nhosts: 3\nstart: running\nservices: [{name: web, replicas: 3}]\ntimeline: []\n\
                    settle: 10s\nend: 60s\n";
        let mut world = World::new(Arc::new(parse("x", text)?), Seed(1));
        world.advance(2 * SECOND);
        assert!(world.checks.is_settled);
        // It is gone, and its node never hears of it.
        let (replica, alloc) =
            world.truth.runs.iter().find_map(|(r, runs)| Some((r.clone(), runs.first()?.alloc))).ok_or("it runs")?;
        world.truth.ended(world.now, &replica, alloc, "a test");
        world.advance(18 * SECOND);
        let late = world.checks.violations.iter().filter(|v| v.detail.contains("not settled in time"));
        assert_eq!(late.count(), 1, "{:?}", world.checks.violations);
        Ok(())
    }
}
