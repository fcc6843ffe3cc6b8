//! Applies the restart policy: whether an ended run restarts, and after what delay.

use dunlin_gossip::model::{RestartCondition, RestartPolicy};
use dunlin_gossip::time::Duration;

use crate::contract::Exit;

/// The cap of the exponential backoff between two runs.
const MAX_DELAY: Duration = Duration::from_secs(60);
/// The shortest delay before a second consecutive restart, so that a crash loop does not occupy a CPU.
const MIN_DELAY: Duration = Duration::from_millis(100);

/// The decision after a run has ended.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// Restart after this delay, which may be zero.
    Restart(Duration),
    /// Do not restart. True if the run succeeded.
    Final(bool),
    /// The policy allows no more restarts: withdraw the claim and refuse the replica.
    Exhausted,
}

/// Counts consecutive restarts.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct Restarts {
    row: u32,
}

impl Restarts {
    /// Decides what follows a run that ended after `ran`. `well` is true if that run was ready.
    pub(crate) fn on_exit(&mut self, policy: &RestartPolicy, exit: Exit, ran: Duration, well: bool) -> Verdict {
        match policy.condition {
            RestartCondition::None => return Verdict::Final(exit.is_success()),
            RestartCondition::OnFailure if exit.is_success() => return Verdict::Final(true),
            RestartCondition::OnFailure | RestartCondition::Any => {}
        }
        if ran >= policy.window && well {
            self.row = 0;
        }
        if policy.max_attempts.is_some_and(|max| self.row >= max) {
            return Verdict::Exhausted;
        }
        let delay = if self.row == 0 && well {
            Duration::ZERO
        } else {
            let doublings = self.row.saturating_sub(1).min(16);
            policy.delay.max(MIN_DELAY).saturating_mul(1 << doublings).min(MAX_DELAY.max(policy.delay))
        };
        self.row = self.row.saturating_add(1);
        Verdict::Restart(delay)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(condition: RestartCondition, max_attempts: Option<u32>) -> RestartPolicy {
        RestartPolicy { condition, delay: Duration::from_secs(1), max_attempts, window: Duration::from_secs(30) }
    }

    #[test]
    fn first_restart_is_immediate_and_later_delays_double() {
        let mut restarts = Restarts::default();
        let policy = policy(RestartCondition::Any, None);
        let mut crash = || restarts.on_exit(&policy, Exit::Code(1), Duration::from_secs(2), true);
        assert_eq!(crash(), Verdict::Restart(Duration::ZERO));
        assert_eq!(crash(), Verdict::Restart(Duration::from_secs(1)));
        assert_eq!(crash(), Verdict::Restart(Duration::from_secs(2)));
        assert_eq!(crash(), Verdict::Restart(Duration::from_secs(4)));
        assert_eq!(
            restarts.on_exit(&policy, Exit::Lost, Duration::from_secs(30), true),
            Verdict::Restart(Duration::ZERO)
        );
    }

    #[test]
    fn restarts_are_exhausted_after_max_attempts() {
        let mut restarts = Restarts::default();
        let policy = policy(RestartCondition::Any, Some(2));
        let mut crash = || restarts.on_exit(&policy, Exit::Code(1), Duration::ZERO, false);
        assert_eq!(crash(), Verdict::Restart(Duration::from_secs(1)));
        assert_eq!(crash(), Verdict::Restart(Duration::from_secs(1)));
        assert_eq!(crash(), Verdict::Exhausted);
    }

    #[test]
    fn restart_condition_decides_whether_an_exit_is_final() {
        let none = policy(RestartCondition::None, None);
        let on_failure = policy(RestartCondition::OnFailure, None);
        let end = |policy, code| Restarts::default().on_exit(policy, Exit::Code(code), Duration::ZERO, true);
        assert_eq!(end(&none, 0), Verdict::Final(true));
        assert_eq!(end(&none, 3), Verdict::Final(false));
        assert_eq!(end(&on_failure, 0), Verdict::Final(true));
        assert_eq!(end(&on_failure, 3), Verdict::Restart(Duration::ZERO));
    }
}
