//! Names the checks, and decides from a series of observations whether the cluster passes them.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use crate::report;

/// After this time, a series of observations reports what it waits for.
const SLOW: Duration = Duration::from_secs(30);
/// The time for which dunlin may say something untrue, beyond the time in its documentation. It allows for a loaded
/// machine, and for the rollouts of the last writes.
const PATIENCE_WITH_LIES: Duration = Duration::from_secs(45);
/// The time for which the cluster may lag. A restart alone can back off for 60 s.
const PATIENCE_WITH_LAG: Duration = Duration::from_secs(180);
/// So many observations in a row must find nothing, so that a fault that comes and goes does not pass.
const CLEAN_OBSERVATIONS: usize = 3;

/// A promise that is checked.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Check {
    /// No client gets an answer from another service than the one it asked, or from another stack.
    Isolation,
    /// Each service has all its acknowledged rows, and none of another service.
    Data,
    /// The `majority` service never runs twice.
    OneLeader,
    /// `DUNLIN_EPOCH` never falls, and rises when the leader moves.
    Epoch,
    /// No agent exits by itself.
    AgentExit,
    /// Each ready row of `ps` has a container, and each container a row.
    Ps,
    /// The problems name every fault that lasts.
    Problems,
    /// Names lead to the replicas that run, and to no others.
    Dns,
    /// Clients and the laptop get answers from the replicas that the network lets them reach.
    Reach,
    /// Each replica that can run does so once, on a working host, at the revision in force.
    Runs,
    /// No acknowledged deploy is lost.
    Version,
    /// The problems name no fault that does not exist.
    FalseAlarm,
    /// No container acknowledges a write to a client outside its group once its successor has.
    OneWriter,
    /// Each acknowledged row that a takeover or a restore has taken out of the data is in a listed point.
    Points,
    /// All data is armed again without help, and `whatif` sees no risk.
    Armed,
    /// A stack that `whatif` has called safe survives the loss of a host.
    Survival,
    /// An operator's command succeeds, unless a fault hits it.
    Command,
}

impl Check {
    pub(crate) fn fail(self, text: String) -> Finding {
        Finding { check: self, text }
    }

    /// How long this check may fail without a break.
    const fn patience(self) -> Duration {
        match self {
            Self::Isolation | Self::Data | Self::OneLeader | Self::Epoch | Self::AgentExit => Duration::ZERO,
            Self::OneWriter | Self::Survival | Self::Command => Duration::ZERO,
            Self::Ps | Self::Problems | Self::Dns | Self::Reach => PATIENCE_WITH_LIES,
            Self::Runs | Self::Version | Self::FalseAlarm | Self::Points | Self::Armed => PATIENCE_WITH_LAG,
        }
    }
}

/// One failure of a check.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct Finding {
    pub(crate) check: Check,
    pub(crate) text: String,
}

/// Observes once a second, until all checks hold or one has failed for too long.
pub(crate) fn observe_until_decided(
    moment: &str,
    mut observe: impl FnMut() -> Vec<Finding>,
) -> Result<(), Vec<Finding>> {
    let start = Instant::now();
    let mut verdict = Verdict::default();
    let mut next_report = SLOW;
    loop {
        let findings = observe();
        if start.elapsed() > next_report
            && let Some(finding) = findings.first()
        {
            report(&format!("    still waiting: {:?}: {}", finding.check, finding.text));
            next_report += SLOW;
        }
        if let Some(result) = verdict.add(start.elapsed(), findings) {
            let outcome = if result.is_ok() { "hold" } else { "FAIL" };
            report(&format!("  the checks {outcome} {moment}, after {} s", start.elapsed().as_secs()));
            return result;
        }
        std::thread::sleep(Duration::from_secs(1));
    }
}

/// The state of a series of observations.
#[derive(Default)]
struct Verdict {
    /// The findings of the checks that must never fail. The series goes on, because other checks may fail too.
    violations: BTreeSet<Finding>,
    failing_since: BTreeMap<Check, Duration>,
    clean_observations: usize,
}

impl Verdict {
    /// Adds an observation, with the time since the series began. Returns the result once there is one.
    fn add(&mut self, now: Duration, mut findings: Vec<Finding>) -> Option<Result<(), Vec<Finding>>> {
        self.violations.extend(findings.extract_if(.., |finding| finding.check.patience().is_zero()));
        self.failing_since.retain(|check, _| findings.iter().any(|finding| finding.check == *check));
        for finding in &findings {
            self.failing_since.entry(finding.check).or_insert(now);
        }
        let is_over = if findings.is_empty() {
            self.clean_observations += 1;
            self.clean_observations == CLEAN_OBSERVATIONS
        } else {
            self.clean_observations = 0;
            now >= PATIENCE_WITH_LAG || self.failing_since.iter().any(|(check, since)| now - *since >= check.patience())
        };
        findings.extend(self.violations.iter().cloned());
        findings.sort();
        findings.dedup();
        is_over.then_some(if findings.is_empty() { Ok(()) } else { Err(findings) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Observes once a second, and returns the time and the outcome of the result.
    fn judge(failing_at: impl Fn(u64) -> Option<Check>) -> (u64, bool) {
        let mut verdict = Verdict::default();
        let result = (0..1000).find_map(|second| {
            let findings = failing_at(second).map(|check| check.fail(String::new())).into_iter().collect();
            Some((second, verdict.add(Duration::from_secs(second), findings)?.is_ok()))
        });
        result.expect("a result")
    }

    #[test]
    fn data_that_is_missing_only_once_fails() {
        assert_eq!(judge(|second| (second == 1).then_some(Check::Data)), (2, false));
    }

    #[test]
    fn lie_fails_sooner_than_lag() {
        assert_eq!(judge(|second| (second < 100).then_some(Check::Ps)), (45, false));
        assert_eq!(judge(|second| (second < 100).then_some(Check::Runs)), (102, true));
    }

    #[test]
    fn fault_that_comes_and_goes_fails() {
        assert_eq!(judge(|second| (second % 3 == 0).then_some(Check::Reach)), (180, false));
    }
}
