//! When a joining node tries again, and when it gives up.
//!
//! A seed queues only a few joins from one address, and for a few seconds. The other hosts wait for their turn by
//! trying again. Their pauses grow and differ, so that their handshakes leave the seed time to admit them.

use std::time::Duration;

use dunlin_gossip::id::NodeId;
use dunlin_transport::JoinError;

/// How long to retry seeds that do not answer. Services may start in any order.
const SILENCE_TIMEOUT: Duration = Duration::from_secs(30);
/// How long to retry a busy seed. A guess that leaves room for a whole fleet behind one address.
const BUSY_TIMEOUT: Duration = Duration::from_secs(600);
/// The mean pause between two attempts. It doubles with each reply of a busy seed.
const FIRST_PAUSE: Duration = Duration::from_millis(500);
/// The longest mean pause. A guess: 1,000 waiting hosts then cost a seed 250 handshakes a second.
const LONGEST_PAUSE: Duration = Duration::from_secs(4);
/// The shortest time between two reports that the join is still being tried.
const REPORT_EVERY: Duration = Duration::from_secs(30);

/// The failed attempts of one join.
#[derive(Debug)]
pub(super) struct JoinRetry {
    /// Random bytes that spread the pauses.
    jitter: [u8; 16],
    pause: Duration,
    /// The last seed that was busy, and when.
    last_busy: Option<(String, Duration)>,
    next_report: Duration,
}

impl JoinRetry {
    pub(super) const fn new(me: NodeId) -> Self {
        Self { jitter: me.0, pause: FIRST_PAUSE, last_busy: None, next_report: Duration::ZERO }
    }

    /// True if the user should be told now that the join is still being tried.
    pub(super) fn should_report(&mut self, elapsed: Duration) -> bool {
        let is_due = elapsed >= self.next_report;
        if is_due {
            self.next_report = elapsed + REPORT_EVERY;
        }
        is_due
    }

    /// Returns the pause before the next attempt, or the error with which the join ends. `elapsed` is the time since
    /// the first attempt began.
    pub(super) fn on_failure(&mut self, error: JoinError, elapsed: Duration) -> Result<Duration, JoinError> {
        match (error, &self.last_busy) {
            (JoinError::Busy { seed, .. }, _) if elapsed < BUSY_TIMEOUT => {
                self.last_busy = Some((seed, elapsed));
                self.pause = (self.pause * 2).min(LONGEST_PAUSE);
            }
            (JoinError::Unreachable(_), None) if elapsed < SILENCE_TIMEOUT => {}
            (JoinError::Unreachable(_), Some((_, at))) if elapsed < *at + SILENCE_TIMEOUT => {}
            // The seed has answered before, so neither its address nor a firewall is the cause.
            (JoinError::Unreachable(_), Some((seed, _))) => {
                let why = format!("it answered at first, but not in the last {} s", SILENCE_TIMEOUT.as_secs());
                return Err(JoinError::Busy { seed: seed.clone(), why });
            }
            (error, _) => return Err(error),
        }

        self.jitter.rotate_left(1);
        let [random, ..] = self.jitter;
        Ok(self.pause / 2 + self.pause * u32::from(random) / 256)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn new_retry() -> JoinRetry {
        JoinRetry::new(NodeId([128; 16]))
    }

    fn busy() -> JoinError {
        JoinError::Busy { seed: "seed".into(), why: "too many attempts".into() }
    }

    fn unreachable() -> JoinError {
        JoinError::Unreachable(Vec::new())
    }

    #[test]
    fn busy_seed_is_retried_with_growing_pauses_until_its_timeout() {
        let mut retry = new_retry();
        let pauses = [0, 40, 80, 599].map(|at| retry.on_failure(busy(), Duration::from_secs(at)).unwrap().as_secs());
        assert_eq!(pauses, [1, 2, 4, 4]);
        assert_matches!(retry.on_failure(busy(), BUSY_TIMEOUT), Err(JoinError::Busy { .. }));
    }

    #[test]
    fn seed_that_never_answers_is_unreachable() {
        let mut retry = new_retry();
        assert_eq!(retry.on_failure(unreachable(), SILENCE_TIMEOUT / 2).unwrap(), FIRST_PAUSE);
        assert_matches!(retry.on_failure(unreachable(), SILENCE_TIMEOUT), Err(JoinError::Unreachable(_)));
    }

    #[test]
    fn busy_seed_that_falls_silent_is_not_blamed_on_the_network() {
        let mut retry = new_retry();
        let answered = Duration::from_secs(100);
        retry.on_failure(busy(), answered).unwrap();
        retry.on_failure(unreachable(), answered + SILENCE_TIMEOUT / 2).unwrap();
        let error = retry.on_failure(unreachable(), answered + SILENCE_TIMEOUT).unwrap_err();
        assert!(error.to_string().starts_with("seed is busy (it answered at first"), "{error}");
    }

    #[test]
    fn wait_is_reported_at_once_and_then_at_intervals() {
        let mut retry = new_retry();
        let reports = [1, 30, 31, 32].map(|at| retry.should_report(Duration::from_secs(at)));
        assert_eq!(reports, [true, false, true, false]);
    }

    #[test]
    fn refused_token_is_not_retried() {
        assert!(new_retry().on_failure(JoinError::WrongToken { seed: "seed".into() }, Duration::ZERO).is_err());
    }

    #[test]
    fn hosts_that_fail_together_pause_for_different_times() {
        let pause = |byte| JoinRetry::new(NodeId([byte; 16])).on_failure(busy(), Duration::ZERO).unwrap();
        assert_ne!(pause(1), pause(2));
    }
}
