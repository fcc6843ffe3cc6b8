//! Makes one cut, with the least restraint on the writers that yields a proof.
//!
//! A freeze interrupts system calls as a signal does, and many programs then lose data. So a freeze is the last resort,
//! and is used only if the owner of the data has allowed it.

use std::path::PathBuf;
use std::time::{Duration, Instant};

use super::check::Check;
use super::gaps::{Budget, Search, Tracker};
use super::rest::{Rest, Witness};
use super::round::Pace;
use super::source::Source;
use super::writers::{Hold, wait_for_calls};
use super::{FREEZE_LIMIT, Sender};
use crate::error::CopyError;
use crate::wire::Command;

/// The time without a cut after which a group needs a freeze. A copy counts as behind after a minute.
pub const PATIENCE: Duration = Duration::from_secs(20);
/// The cuts that have to fail before a freeze. One cut with a large upload can outlast the patience.
const MIN_TRIES: u32 = 3;
/// After a round this short, another round of the bulk would not shorten the cut's last round.
const SHORT_ROUND: Duration = Duration::from_millis(5);
/// The limits of a search for a gap. Each round can send a busy block again.
const GAP_SEARCH: Duration = Duration::from_millis(100);
const GAP_ROUNDS: u32 = 200;
/// The stream fails once the changes that wait for a cut exceed twice the data by this many bytes.
const MAX_BACKLOG: u64 = 2 << 30;
/// A freeze stays reported to the receiver for this long.
const FREEZE_NOTICE: Duration = Duration::from_hours(1);

/// The evidence that a cut is a state which the data had.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Proof {
    /// The kernel reports each write, and has reported none since the last round.
    Gap,
    /// The times of the files show that no write began during the last round.
    Rest,
    /// The scheduler has given no writer any processor time during the last round.
    Halt,
    /// Each writer was frozen during the last round, or none existed.
    Standstill,
}

/// Why the cuts of a group keep failing without a freeze.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Hindrance {
    /// The containers leave no pause that is long enough. A freeze would help.
    Containers,
    /// This process outside the containers has a file of the data open for writing. No hold restrains it.
    ForeignWriter(u32),
    /// This file keeps changing without an event, as by a loop device. No hold restrains its writer.
    SilentWriter(PathBuf),
}

/// The result of an attempt to make a cut.
#[derive(Debug, Default)]
pub struct CutOutcome {
    /// The receiver now has all writes from before this moment on its disk. None if the cut has failed.
    pub moment: Option<Instant>,
    /// True if nothing had changed.
    pub is_empty: bool,
    /// The cut's proof. None if the cut is empty or has failed.
    pub proof: Option<Proof>,
    /// True if the cut has failed although no writer was to run. Otherwise a failed cut has stronger means left.
    pub has_stalled: bool,
    /// Set if cuts have failed for longer than [`Sender::patience`], and this one has tried no freeze.
    pub hindrance: Option<Hindrance>,
    /// The time for which writers were frozen.
    pub frozen_for: Duration,
    /// The time for which the writers were only throttled.
    pub throttled_for: Duration,
    /// The time that it took to read and send the clones of files after the last round.
    pub clones_took: Duration,
    /// The time that it took to compare the stamps of all files after the proof.
    pub pass_took: Duration,
    /// The large file for which the last round was too short, if there is one.
    pub unfinished: Option<PathBuf>,
    /// Why the receiver could not save its last point of history.
    pub history_error: Option<String>,
}

impl CutOutcome {
    const fn is_decided(&self) -> bool {
        self.proof.is_some() || self.has_stalled
    }
}

/// Why only a freeze yields a cut.
#[derive(Debug, thiserror::Error)]
pub(super) enum FreezeCause {
    #[error("its containers, because their writes did not pause")]
    Restless,
    #[error("its containers, as their copy_pause allows")]
    LongPause,
}

/// The result of the rounds during one hold.
enum Finding {
    Proven(Proof),
    /// A rest or a halt, which counts only if the checks after the hold pass.
    Rest(Rest),
    /// A writer was busy.
    Disturbed,
    /// The time was too short, although no writer ran.
    Stalled,
}

impl Sender {
    pub(super) fn try_cut(&mut self) -> Result<CutOutcome, CopyError> {
        let began = Instant::now();
        let have_calls_ended = self.catch_up()?;
        if self.sweep(began)? {
            self.send_bulk()?;
        }
        let mut outcome = CutOutcome { is_empty: self.is_unchanged(), ..CutOutcome::default() };
        if outcome.is_empty {
            // Without write events, only the last scan of the host shows that no process has mapped a file.
            let scanned_at = self.foreign.scanned_at.filter(|_| self.tracker.is_none());
            outcome.moment = Some(scanned_at.map_or(began, |at| at.min(began)));
        } else {
            self.seek_proof(have_calls_ended, &mut outcome)?;
            self.check_silent_writers(&mut outcome)?;
        }
        self.report_freezes()?;

        let unfinished = self.sources.iter_mut().filter_map(|source| source.unfinished.take()).min();
        let Some(moment) = outcome.moment else {
            // The caller waits long after a freeze, so a failed freeze counts as all tries. More would add to the lag.
            let (_, tries) = self.failures.get_or_insert_with(|| (Instant::now(), 0));
            *tries = tries.saturating_add(if outcome.frozen_for.is_zero() { 1 } else { MIN_TRIES });
            self.stalls += u64::from(outcome.has_stalled);
            self.is_committed = false;
            if self.backlog > 2 * self.count_bytes() + MAX_BACKLOG {
                return Err(CopyError::TooBusy);
            }
            return self.channel.flush().map(|()| CutOutcome { unfinished, ..outcome });
        };
        // Writers that have just needed a freeze get the next freeze as soon as the patience is over.
        let was_restless = matches!(self.last_freeze, Some((at, FreezeCause::Restless)) if at >= began);
        self.failures = was_restless.then_some((moment, MIN_TRIES));
        self.stalls = 0;
        if let Some(path) = self.sources.iter().find_map(|it| Some(it.path.join(it.suspects.keys().next()?))) {
            return Err(CopyError::MissedWrite(path));
        }

        outcome.moment = Some(self.sweep.date_cut(moment, self.is_awaited));
        if std::mem::take(&mut self.is_awaited)
            || !outcome.is_empty
            || !matches!(self.check, Check::Routine)
            || self.committed_at.elapsed() >= self.quiet
        {
            self.commit(moment)?;
        }
        self.log_cut();
        self.update_log(if outcome.is_empty { began } else { moment })?;
        Ok(CutOutcome { history_error: self.history_error.clone(), ..outcome })
    }

    fn is_unchanged(&self) -> bool {
        self.is_committed && self.sources.iter().all(|source| source.deferred.is_empty() && !source.has_doubts())
    }

    /// Sends the bulk of the changes while the writers run. Returns false if a writer's system call may still be
    /// changing a file that is in doubt.
    fn catch_up(&mut self) -> Result<bool, CopyError> {
        for followed in self.sources.iter_mut().flat_map(|source| source.followed.values_mut()) {
            followed.begin_cut();
        }
        self.renew_foreign_files()?;
        self.renew_recent_files()?;
        self.scan_open_files()?;
        self.scan_after_lost_events()?;
        let has_doubts =
            self.sources.iter().any(Source::has_doubts) || self.tracker.as_ref().is_some_and(|it| !it.is_sure());
        let have_calls_ended = !(has_doubts || self.recent.is_some()) || wait_for_calls(&self.list_running());
        if have_calls_ended || !has_doubts {
            self.end_doubts();
        }
        if let Some(recent) = &mut self.recent {
            recent.is_complete &= have_calls_ended;
        }
        self.send_bulk().map(|()| have_calls_ended || !has_doubts)
    }

    /// Runs rounds for as long as each takes at most half as long as the round before it.
    fn send_bulk(&mut self) -> Result<(), CopyError> {
        let mut previous = Duration::MAX;
        loop {
            let began = Instant::now();
            // After a stall, the changes must not wait for a clone that may fail too.
            self.run_round(Pace::Free, self.stalls == 0)?;
            self.send_misses()?;
            self.round_took = began.elapsed();
            if self.is_unchanged() || self.round_took < SHORT_ROUND || self.round_took > previous / 2 {
                return Ok(());
            }
            previous = self.round_took;
        }
    }

    /// Records the end of all system calls whose events were collected before the last scan.
    fn end_doubts(&mut self) {
        for followed in self.sources.iter_mut().flat_map(|source| source.followed.values_mut()) {
            followed.end_doubt();
        }
        if let Some(tracker) = &mut self.tracker {
            tracker.end_doubts();
        }
    }

    fn seek_proof(&mut self, have_calls_ended: bool, outcome: &mut CutOutcome) -> Result<(), CopyError> {
        #[cfg(test)]
        if self.always_freezes {
            return self.freeze(FreezeCause::Restless, outcome);
        }
        if self.freeze_limit > FREEZE_LIMIT {
            return self.freeze(FreezeCause::LongPause, outcome);
        }

        if have_calls_ended {
            self.seek_proof_without_freeze(outcome)?;
        }
        if outcome.is_decided() || !self.is_overdue() {
            return Ok(());
        }

        if self.may_freeze && !self.is_freeze_futile() {
            self.send_bulk()?;
            return self.freeze(FreezeCause::Restless, outcome);
        }
        let foreign_writer = self.list_foreign_writers().pop_first();
        outcome.hindrance = Some(match (foreign_writer, self.find_unannounced_file()) {
            (Some(pid), _) => Hindrance::ForeignWriter(pid),
            (None, Some(path)) => Hindrance::SilentWriter(path),
            (None, None) => Hindrance::Containers,
        });
        Ok(())
    }

    /// True if cuts have failed for longer than [`Self::patience`].
    fn is_overdue(&self) -> bool {
        self.failures.is_some_and(|(since, count)| count >= MIN_TRIES && since.elapsed() >= self.patience)
    }

    /// Withdraws the proof of a cut that has one write without an event, and may lack another.
    fn check_silent_writers(&mut self, outcome: &mut CutOutcome) -> Result<(), CopyError> {
        if outcome.proof.is_none() || !self.needs_whole_pass() {
            return Ok(());
        }
        let began = Instant::now();
        let is_confirmed = self.confirm_by_sweep()?;
        outcome.pass_took = began.elapsed();
        if is_confirmed {
            return Ok(());
        }

        outcome.proof = None;
        outcome.moment = None;
        if !outcome.frozen_for.is_zero() {
            self.freeze_spoilt_at = Some(began);
        } else if self.is_overdue() {
            outcome.hindrance = self.find_unannounced_file().map(Hindrance::SilentWriter);
        }
        Ok(())
    }

    fn seek_proof_without_freeze(&mut self, outcome: &mut CutOutcome) -> Result<(), CopyError> {
        let trusts_files = self.has_reliable_stamps();
        #[cfg(test)]
        let trusts_files = trusts_files && !self.always_halts;
        let witness = if trusts_files { Witness::Files } else { Witness::Scheduler };

        self.attempt(Hold::Nobody, witness, outcome)?;
        // Data without a running container has no write events until it needs them.
        if !outcome.is_decided() && self.tracker.is_none() && self.track_writes().is_ok() && self.catch_up()? {
            self.attempt(Hold::Nobody, witness, outcome)?;
        }
        if outcome.is_decided() {
            return Ok(());
        }

        // A mapped file that is new in this cut has no guard yet.
        self.scan_open_files()?;
        // A guard waits for the disk, which may be too slow for a hold. A halt needs no guard, but any timer ends it.
        let is_turn_of_halt = !self.guards.list_own().is_empty() && self.failures.is_some_and(|it| it.1 % 2 == 1);
        self.send_bulk()?;
        self.attempt(Hold::Throttle, if is_turn_of_halt { Witness::Scheduler } else { witness }, outcome)
    }

    fn freeze(&mut self, cause: FreezeCause, outcome: &mut CutOutcome) -> Result<(), CopyError> {
        self.last_freeze = Some((Instant::now(), cause));
        self.attempt(Hold::Freeze, Witness::Scheduler, outcome)
    }

    /// Tells the receiver why writers get frozen, so that `volume ls` can say it.
    fn report_freezes(&mut self) -> Result<(), CopyError> {
        self.last_freeze.take_if(|(at, _)| at.elapsed() > FREEZE_NOTICE);
        let cause = self.last_freeze.as_ref().map(|(_, cause)| cause.to_string());
        if cause != self.reported_freeze {
            self.channel.send_now(&Command::FreezeCause(cause.clone()))?;
            self.reported_freeze = cause;
        }
        Ok(())
    }

    fn attempt(&mut self, hold: Hold, witness: Witness, outcome: &mut CutOutcome) -> Result<(), CopyError> {
        // A throttled writer may hold the lock of a file. The sender then waits for the whole limit.
        let limit = match hold == Hold::Throttle && witness == Witness::Files && self.has_short_rounds()? {
            true => (GAP_SEARCH + 3 * self.round_took).min(self.freeze_limit),
            false => self.freeze_limit,
        };
        let began = self.writers.hold(hold, limit).map_err(CopyError::Writers)?;
        let moment = Instant::now();
        let finding = match (began, hold) {
            (Some(began), _) => {
                self.read_in_hold(hold, witness, began + limit).and_then(|found| self.check_foreign(hold, found))
            }
            (None, Hold::Nobody | Hold::Throttle) => Ok(Finding::Disturbed),
            (None, Hold::Freeze) => Ok(Finding::Stalled),
        };
        let has_held = self.writers.release();
        let unguarded = self.list_unguarded_reads();
        let held_for = began.map(|began| began.elapsed().min(limit));
        match hold {
            Hold::Nobody => {}
            Hold::Throttle => outcome.throttled_for += held_for.unwrap_or_default(),
            Hold::Freeze => outcome.frozen_for += held_for.unwrap_or(limit),
        }

        let finding = match finding? {
            Finding::Proven(Proof::Standstill) if !has_held => Finding::Stalled,
            Finding::Proven(_) | Finding::Rest(_) if !has_held => Finding::Disturbed,
            Finding::Proven(Proof::Standstill) | Finding::Rest(_) if self.has_overlooked_foreign_writer()? => {
                Finding::Disturbed
            }
            Finding::Rest(rest) if self.has_overlooked_writer(&rest)? => Finding::Disturbed,
            Finding::Rest(_) if self.has_foreign_closing(&unguarded)? => Finding::Disturbed,
            finding => finding,
        };
        self.closings = None;
        if matches!(finding, Finding::Disturbed) {
            self.sources.iter_mut().for_each(Source::discard_clones);
        }
        outcome.clones_took += self.send_clones()?;
        // The originals may have changed since the hold, so a missed block of that state cannot be sent any more.
        let finding = if self.collect_misses()? { Finding::Disturbed } else { finding };
        outcome.has_stalled = matches!(finding, Finding::Stalled);
        outcome.proof = match finding {
            Finding::Proven(proof) => Some(proof),
            Finding::Rest(Rest { witness: Witness::Scheduler, .. }) => Some(Proof::Halt),
            Finding::Rest(rest) => self.have_mappings_rested(&rest).then_some(Proof::Rest),
            Finding::Disturbed | Finding::Stalled => None,
        };
        outcome.moment = outcome.proof.map(|_| moment);
        self.channel.flush()
    }

    /// True if write events tell each round what to read, so that a search finds a gap soon or not at all.
    fn has_short_rounds(&mut self) -> Result<bool, CopyError> {
        Ok(self.can_find_gaps()? && self.guards.list_own().is_empty())
    }

    /// Rejects a round during which a guarded file has changed, or a known process outside the containers has written.
    fn check_foreign(&mut self, hold: Hold, finding: Finding) -> Result<Finding, CopyError> {
        let has_rested = match finding {
            Finding::Proven(Proof::Standstill) | Finding::Rest(Rest { witness: Witness::Scheduler, .. }) => {
                self.have_foreign_files_rested()? && self.have_unannounced_files_rested()?
            }
            Finding::Rest(_) => self.check_guards()? && !self.has_unguarded_mapping(),
            Finding::Proven(_) | Finding::Disturbed | Finding::Stalled => true,
        };
        if !has_rested && hold == Hold::Freeze {
            self.freeze_spoilt_at = Some(Instant::now());
        }
        Ok(if has_rested { finding } else { Finding::Disturbed })
    }

    fn read_in_hold(&mut self, hold: Hold, witness: Witness, deadline: Instant) -> Result<Finding, CopyError> {
        // Many clones that are each quick can together take longer than hashing their files.
        let uses_clones = self.stalls.is_multiple_of(2);
        if hold == Hold::Freeze || self.list_running().is_empty() {
            return self.read_at_standstill(deadline, uses_clones);
        }
        if witness == Witness::Scheduler {
            return Ok(self.seek_halt(deadline, uses_clones)?.map_or(Finding::Disturbed, Finding::Rest));
        }

        if self.tracker.as_ref().is_some_and(Tracker::is_sure) {
            let budget = match hold {
                Hold::Nobody => Budget { pace: Pace::Free, rounds: GAP_ROUNDS, time: GAP_SEARCH },
                _ => Budget { pace: Pace::Held(deadline), rounds: u32::MAX, time: GAP_SEARCH + 3 * self.round_took },
            };
            match self.search_gap(&budget)? {
                Search::Found => return Ok(Finding::Proven(Proof::Gap)),
                Search::Busy => return Ok(Finding::Disturbed),
                Search::Blind => {}
            }
        }
        Ok(self.seek_rest(deadline, uses_clones)?.map_or(Finding::Disturbed, Finding::Rest))
    }

    fn read_at_standstill(&mut self, deadline: Instant, uses_clones: bool) -> Result<Finding, CopyError> {
        self.scan_open_files()?;
        for source in &mut self.sources {
            source.visited.clear();
            for followed in source.followed.values_mut() {
                followed.collect();
            }
        }
        self.end_doubts();
        if let Some(tracker) = &mut self.tracker {
            tracker.trust_last_scan();
        }
        let is_complete = self.run_round(Pace::Frozen(deadline), uses_clones)?;
        Ok(if is_complete { Finding::Proven(Proof::Standstill) } else { Finding::Stalled })
    }

    /// Sends the files that the last round has cloned, and returns the time that this has taken.
    fn send_clones(&mut self) -> Result<Duration, CopyError> {
        let began = Instant::now();
        let (mut round, sources) = self.begin_round(Pace::Free);
        sources.iter_mut().try_for_each(|source| source.send_clones(&mut round))?;
        Ok(began.elapsed())
    }
}
