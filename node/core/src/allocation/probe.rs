//! Derives a run's health from probe results.
//!
//! The first probe is immediate. Until the first pass, probes follow quickly, so that a service with a long interval
//! becomes ready soon. Only failures that are a full interval apart count. A [first start](super::first_start) has
//! Docker's timing instead.

use dunlin_gossip::model::HealthCheck;
use dunlin_gossip::time::{Duration, Instant};

/// The first pause between probes before a run has passed one. It doubles up to the interval.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// A result may arrive this long after its timeout before the probe counts as failed.
const SLACK: Duration = Duration::from_millis(500);
/// The consecutive passes that make an unhealthy replica healthy again. More than one, to damp flapping.
const PASSES: u32 = 2;
/// The shortest interval. A zero in another node's record must not cause a busy loop.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// Docker's default pause between probes during the start period.
const DOCKER_START_INTERVAL: Duration = Duration::from_secs(5);

/// The longest time for which a check that has never failed is doubted.
const MAX_DOUBT: Duration = Duration::from_mins(1);

/// A run with data is not restarted for its health within this time, unless it has passed a probe. A database that
/// replays its log would begin again.
const RECOVERY_TIME: Duration = Duration::from_hours(1);
/// The longest pause between its probes is this, or else a part of the time that it has run.
const RECOVERY_PAUSE: Duration = Duration::from_secs(1);
const RECOVERY_PAUSE_PART: u32 = 30;

/// The effect of a probe result.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum HealthChange {
    /// The health is unchanged.
    Unchanged,
    /// The run has become healthy.
    Healthy,
    /// The run has become unhealthy.
    Unhealthy,
}

/// The health of one run.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) struct Health {
    started: Instant,
    next: Instant,
    pending: Option<(u64, Instant)>,
    /// True if the pending probe has got extra time.
    is_extended: bool,
    pause: Duration,
    well: Option<bool>,
    failures: u32,
    passes: u32,
    counted: Instant,
    /// True for a run with data, until its first pass.
    may_be_recovering: bool,
    /// True for a first start, until its first pass.
    has_docker_timing: bool,
    /// True until a probe of this run fails, unless the run was adopted as healthy.
    has_never_failed: bool,
}

impl Health {
    /// Starts tracking a run. `well` is true for an adopted run that was healthy.
    pub(crate) const fn begin(now: Instant, well: bool, has_data: bool) -> Self {
        let known = if well { Some(true) } else { None };
        Self {
            started: now,
            next: now,
            pending: None,
            is_extended: false,
            pause: FIRST_PAUSE,
            well: known,
            failures: 0,
            passes: 0,
            counted: now,
            may_be_recovering: has_data && !well,
            has_docker_timing: false,
            has_never_failed: !well,
        }
    }

    /// Starts tracking a run whose probes come no sooner than Docker's would.
    pub(crate) fn begin_as_docker(now: Instant, check: &HealthCheck, start_interval: Option<Duration>) -> Self {
        let health = Self { has_docker_timing: true, ..Self::begin(now, false, true) };
        Self { next: now + health.docker_pause(check, start_interval, now), ..health }
    }

    fn docker_pause(&self, check: &HealthCheck, start_interval: Option<Duration>, now: Instant) -> Duration {
        let is_starting = self.is_starting(check, now);
        let pause = if is_starting { start_interval.unwrap_or(DOCKER_START_INTERVAL) } else { check.interval };
        pause.max(MIN_INTERVAL)
    }

    /// The earliest time at which failed probes may restart the run.
    pub(crate) fn spared_until(&self) -> Instant {
        if self.may_be_recovering { self.started + RECOVERY_TIME } else { self.started }
    }

    /// True during the start period if no probe has failed. Such a check may pass on files of an earlier run.
    pub(crate) fn is_in_doubt(&self, check: &HealthCheck, now: Instant) -> bool {
        self.has_never_failed && now < self.started + check.start_period.min(MAX_DOUBT)
    }

    /// When the next probe, or the timeout of the pending one, is due.
    pub(crate) fn due(&self) -> Instant {
        self.pending.map_or(self.next, |(_, deadline)| deadline)
    }

    /// Returns true if a probe is due, and records it as pending under `token`. Its result must arrive within
    /// `patience`.
    pub(crate) fn begin_probe(&mut self, token: u64, patience: Duration, now: Instant) -> bool {
        if self.pending.is_some() || now < self.next {
            return false;
        }
        self.pending = Some((token, now + patience + SLACK));
        self.is_extended = false;
        true
    }

    /// The token of the pending probe, if it has timed out.
    pub(crate) fn overdue(&self, now: Instant) -> Option<u64> {
        self.pending.filter(|(_, deadline)| now >= *deadline).map(|(token, _)| token)
    }

    /// Gives the pending probe extra time once, if it has timed out.
    pub(crate) fn extend_overdue(&mut self, by: Duration, now: Instant) {
        if let Some(token) = self.overdue(now)
            && !core::mem::replace(&mut self.is_extended, true)
        {
            self.pending = Some((token, now + by));
        }
    }

    /// Records a probe result. During the start period, `start_interval` is the longest pause before the next probe.
    pub(crate) fn record_result(
        &mut self,
        token: u64,
        passed: bool,
        check: &HealthCheck,
        start_interval: Option<Duration>,
        now: Instant,
    ) -> HealthChange {
        if self.pending.is_none_or(|(pending, _)| pending != token) {
            return HealthChange::Unchanged;
        }
        self.pending = None;
        let interval = check.interval.max(MIN_INTERVAL);
        let quick = self.well != Some(true);
        let longest = start_interval.filter(|_| self.is_starting(check, now)).unwrap_or(interval).max(MIN_INTERVAL);
        self.next = now + if quick { self.pause.min(longest) } else { interval };
        if self.may_be_recovering {
            self.next = self.next.min(now + RECOVERY_PAUSE.max(now.since(self.started) / RECOVERY_PAUSE_PART));
        }
        self.pause = self.pause.saturating_mul(2).min(interval);
        if passed {
            return self.pass(now + interval);
        }
        self.has_never_failed = false;
        let change = self.fail(check, interval, now);
        if self.has_docker_timing {
            self.next = now + self.docker_pause(check, start_interval, now);
        }
        change
    }

    /// Drops a probe that could not be made. It counts neither as passed nor as failed.
    pub(crate) fn skip(&mut self, token: u64, check: &HealthCheck, now: Instant) {
        if self.pending.take_if(|(pending, _)| *pending == token).is_some() {
            self.next = now + check.interval.max(MIN_INTERVAL);
        }
    }

    /// True while the run is in its start period and has been judged neither healthy nor unhealthy.
    fn is_starting(&self, check: &HealthCheck, now: Instant) -> bool {
        self.well.is_none() && now.since(self.started) < check.start_period
    }

    fn pass(&mut self, next: Instant) -> HealthChange {
        self.failures = 0;
        self.passes = self.passes.saturating_add(1);
        self.has_docker_timing = false;
        let has_recovered = core::mem::take(&mut self.may_be_recovering);
        match self.well {
            Some(true) => HealthChange::Unchanged,
            Some(false) if self.passes < PASSES && !has_recovered => HealthChange::Unchanged,
            Some(false) | None => {
                self.well = Some(true);
                self.next = next;
                HealthChange::Healthy
            }
        }
    }

    fn fail(&mut self, check: &HealthCheck, interval: Duration, now: Instant) -> HealthChange {
        self.passes = 0;
        let starting = self.is_starting(check, now);
        let counts = self.well == Some(true) || now.since(self.counted) >= interval;
        if starting || !counts {
            return HealthChange::Unchanged;
        }
        self.failures = self.failures.saturating_add(1);
        self.counted = now;
        if self.failures < check.retries.max(1) || self.well == Some(false) {
            return HealthChange::Unchanged;
        }
        self.well = Some(false);
        self.pause = interval.min(Duration::from_secs(1));
        self.next = now + self.pause;
        HealthChange::Unhealthy
    }
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use dunlin_gossip::model::Probe;

    use super::*;

    #[test]
    fn overdue_probe_gets_extra_time_only_once() {
        let at = Instant::from_millis;
        let lag = Duration::from_secs(2);
        let mut health = Health::begin(at(0), true, false);
        assert!(health.begin_probe(7, Duration::from_millis(500), at(0)));
        health.extend_overdue(lag, at(1_000));
        assert_eq!((health.overdue(at(1_000)), health.due()), (None, at(3_000)));
        health.extend_overdue(lag, at(3_000));
        assert_eq!(health.overdue(at(3_000)), Some(7));
    }

    fn check() -> HealthCheck {
        HealthCheck {
            probe: Probe::Command(Vec::new()),
            interval: Duration::from_secs(10),
            timeout: Duration::from_secs(1),
            retries: 2,
            start_period: Duration::ZERO,
        }
    }

    fn probe(health: &mut Health, passed: bool) -> (HealthChange, Instant) {
        let at = health.due();
        assert!(health.begin_probe(at.as_nanos(), check().timeout, at));
        (health.record_result(at.as_nanos(), passed, &check(), None, at), at)
    }

    #[test]
    fn first_probe_is_immediate_and_retried_quickly() {
        let mut health = Health::begin(Instant::ZERO, false, false);
        assert_eq!(probe(&mut health, false), (HealthChange::Unchanged, Instant::ZERO));
        assert_eq!(probe(&mut health, true), (HealthChange::Healthy, Instant::from_millis(50)));
        assert_eq!(health.due(), Instant::from_millis(10_050));
    }

    #[test]
    fn start_interval_bounds_the_pauses_during_the_start_period_only() {
        let check = HealthCheck { start_period: Duration::from_secs(60), ..check() };
        let mut health = Health::begin(Instant::ZERO, false, false);
        let mut pause_after_failure = |at: Instant| {
            assert!(health.begin_probe(1, check.timeout, at));
            health.record_result(1, false, &check, Some(Duration::from_secs(1)), at);
            health.due().since(at)
        };
        let longest = (0..60).map(|second| pause_after_failure(Instant::from_millis(second * 1_000))).max();
        assert_eq!(longest, Some(Duration::from_secs(1)));
        assert_eq!(pause_after_failure(Instant::from_millis(60_000)), check.interval);
    }

    #[test]
    fn first_start_is_probed_when_docker_would() {
        let mut health = Health::begin_as_docker(Instant::ZERO, &check(), None);
        assert_eq!(probe(&mut health, false), (HealthChange::Unchanged, Instant::from_millis(10_000)));
        assert_eq!(probe(&mut health, false), (HealthChange::Unhealthy, Instant::from_millis(20_000)));
        assert_eq!(probe(&mut health, true), (HealthChange::Healthy, Instant::from_millis(30_000)));

        let check = HealthCheck { start_period: Duration::from_secs(60), ..check() };
        assert_eq!(Health::begin_as_docker(Instant::ZERO, &check, None).due(), Instant::from_millis(5_000));
    }

    #[test]
    fn quick_failures_do_not_use_up_the_retries() {
        let mut health = Health::begin(Instant::ZERO, false, false);
        let at = loop {
            if let (HealthChange::Unhealthy, at) = probe(&mut health, false) {
                break at;
            }
        };
        assert!(at >= Instant::from_millis(20_000), "{at:?}");
    }

    #[test]
    fn run_is_unhealthy_after_its_retries_and_healthy_after_two_passes() {
        let mut health = Health::begin(Instant::ZERO, true, false);
        assert_eq!(probe(&mut health, false).0, HealthChange::Unchanged);
        assert_eq!(probe(&mut health, false).0, HealthChange::Unhealthy);
        assert_eq!(probe(&mut health, true).0, HealthChange::Unchanged);
        assert_eq!(probe(&mut health, true).0, HealthChange::Healthy);
    }

    #[test]
    fn recovery_is_spared_and_its_end_is_noticed_within_seconds() {
        let mut health = Health::begin(Instant::ZERO, false, true);
        while health.due() < Instant::from_millis(60_000) {
            probe(&mut health, false);
        }
        assert_eq!(health.spared_until(), Instant::ZERO + RECOVERY_TIME);

        let (change, at) = probe(&mut health, true);
        assert_eq!(change, HealthChange::Healthy);
        assert!(at <= Instant::from_millis(62_000), "{at:?}");
        assert_eq!(health.spared_until(), Instant::ZERO, "a run that hangs later is restarted");
    }

    #[test]
    fn result_with_another_token_is_ignored() {
        let mut health = Health::begin(Instant::ZERO, false, false);
        assert!(health.begin_probe(1, check().timeout, Instant::ZERO));
        assert_eq!(health.record_result(2, true, &check(), None, Instant::ZERO), HealthChange::Unchanged);
        assert_eq!(health.overdue(Instant::from_millis(1_500)), Some(1));
    }
}
