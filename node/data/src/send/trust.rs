//! Decides how far a stream trusts the [log](super::resume) after a boot or in a move, and checks the rest behind the
//! cuts.

use std::path::Path;
use std::time::{Duration, Instant};

use serde::{Deserialize, Serialize};

use super::Sender;
use super::check::Pass;
use super::index::inode_of;
use super::resume::{Known, KnownRoot, Waits};
use super::source::Source;
use super::syncs::Batch;
use crate::blocks::Block;
use crate::error::CopyError;
use crate::tree::{stamp_of, stamp_on_device};
use crate::wire::boots::{Greeting, has_booted};

/// The check after a boot waits this long, because the services need the disk as they start. A guess.
const BOOT_PAUSE: Duration = Duration::from_secs(30);
/// After each slice, that check rests this many times as long as the slice has taken.
const REST_FACTOR: u32 = 3;
/// The pause while the check cannot go on.
const RETRY: Duration = Duration::from_secs(1);

/// The boot after which no check has compared both sides yet.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug, Serialize, Deserialize)]
pub(super) enum PendingCheck {
    None,
    AfterStandbyBoot,
    /// The standby may have booted too.
    AfterHomeBoot,
}

impl Source {
    /// Carries the stamps of logged files over to the number that their device has now. A boot can change that.
    pub(super) fn renumber_device(&self, known: &mut KnownRoot) -> Result<(), CopyError> {
        let root = self.open()?;
        let Some(old) = known.device.filter(|old| *old != root.identity().0) else { return Ok(()) };
        for (path, copied) in &mut known.files {
            if let Some(file) = root.find(path, &self.path)?
                && stamp_on_device(&file, old) == copied.stamp
            {
                copied.stamp = stamp_of(&file);
                copied.inode = inode_of(file.identity());
            }
        }
        Ok(())
    }

    /// True if the stream has not read a file since the home's boot.
    fn is_unread_since_boot(&self, path: &Path) -> bool {
        self.index.get(path).is_some_and(|copied| copied.waits == Waits::LOGGED && copied.batch == Batch::BEFORE_BOOT)
    }
}

impl Sender {
    /// Has the next round read the files that were last read only where write events pointed. It then trusts only
    /// files that were read whole.
    pub fn reread_unverified(&mut self) {
        for source in &mut self.sources {
            source.index.distrust_events();
        }
    }

    /// Takes over the check that the last stream owes, and tells the receiver of it.
    pub(super) fn greet(&mut self, known: &Known) {
        self.pending_check = known.pending_check;
        let greeting = Greeting { is_home_unchecked: known.pending_check == PendingCheck::AfterHomeBoot };
        self.channel.queue(&greeting.encode(), &[]);
    }

    /// `flags` are the last blocks of the receiver's list.
    pub(super) fn record_standby_boot(&mut self, flags: &[Block]) {
        self.has_standby_booted |= has_booted(flags);
    }

    /// Begins the pass over all entries anew, if a host has booted since the stream that this one resumes.
    pub(super) fn plan_check_after_boot(&mut self, resumed: &Known) {
        if self.has_standby_booted || resumed.has_booted {
            self.pending_check = self.pending_check.max(PendingCheck::AfterStandbyBoot);
            self.passes[1] = Pass::after(true, BOOT_PAUSE);
        }
        if self.pending_check != PendingCheck::None {
            self.reread_unverified();
        }
    }

    /// Compares the next slice of the check after a boot, if that is due. Returns the time until the next call is of
    /// use, or `None` if there is no such check.
    ///
    /// # Errors
    /// The copy is damaged, a file cannot be read, or the receiver fails.
    pub fn check_after_boot(&mut self) -> Result<Option<Duration>, CopyError> {
        if self.pending_check == PendingCheck::None {
            return Ok(None);
        }
        let began = Instant::now();
        if began >= self.rests_until {
            let pause = if self.check_some()? { began.elapsed() * REST_FACTOR } else { RETRY };
            self.rests_until = Instant::now() + pause;
        }
        Ok(Some(self.rests_until.saturating_duration_since(Instant::now())))
    }

    /// Tells a change that came with the home's boot from a write that the stream has missed. The next stream then
    /// reads everything, and the standby judges its first cut as one that follows a boot.
    pub(super) fn attribute_to_boot(&mut self, error: CopyError) -> CopyError {
        let CopyError::MissedWrite(path) = error else { return error };
        let is_from_boot = self.pending_check == PendingCheck::AfterHomeBoot
            && self.sources.iter().all(|source| source.suspects.keys().all(|path| source.is_unread_since_boot(path)));
        let Some(log) = self.resume_log.as_mut().filter(|_| is_from_boot) else { return CopyError::MissedWrite(path) };

        match (0..self.sources.len()).try_for_each(|root| log.revoke(root, Path::new(""))) {
            Ok(()) => CopyError::ChangedAtBoot(path),
            Err(_) => CopyError::MissedWrite(path),
        }
    }

    #[cfg(test)]
    pub(crate) fn skip_pause_after_boot(&mut self) {
        if self.pending_check != PendingCheck::None {
            self.passes[1] = Pass::now(true);
        }
    }
}
