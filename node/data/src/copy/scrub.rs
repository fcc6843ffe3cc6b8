//! Decides when the packs of a copy's history are read back.

use std::time::{Duration, Instant};

use dunlin_gossip::time::Wall;

use super::GroupCopy;
use super::points::list_protected;
use crate::error::CopyError;
use crate::history::{Findings, History, HistoryError, Point, PointKind};

/// The packs that a point has trusted are read again this long after it, so that its update has the disk. A guess.
const DELAY_MILLIS: u64 = 120_000;
/// The time for which one step reads. The upkeep makes a step each minute.
const STEP: Duration = Duration::from_secs(10);

/// The work that a scrub has to do. Only a new or deleted point adds or moves packs.
#[derive(PartialEq, Eq, Debug)]
pub(super) struct Scope {
    points: Vec<String>,
    /// A pack that was last read before this time is read again.
    since: Wall,
}

impl Scope {
    /// The scope that confirms the points whose saves began until `latest`.
    fn new(points: Vec<Point>, latest: Wall) -> Self {
        let saves = points.iter().filter(|point| point.kind != PointKind::Hourly).map(|point| point.saved_at);
        let since = saves.filter(|at| *at <= latest).max().unwrap_or(Wall(0));
        Self { points: points.into_iter().map(|point| point.id).collect(), since }
    }
}

impl GroupCopy {
    /// Reads some of the packs that are new, or that a point has trusted. Repairs their damage from the copy.
    ///
    /// # Errors
    /// A point has damage that the copy cannot repair, or the history cannot be read or written.
    pub fn scrub_history(&self) -> Result<(), CopyError> {
        let latest = Wall(crate::now().0.saturating_sub(DELAY_MILLIS));
        // A restore can hold the history for hours, and the upkeep of all groups would wait.
        if !self.history.is_locked() {
            self.scrub(latest, Some(Instant::now() + STEP))?;
        }
        let incomplete = History::list_incomplete(&self.history_folder())?;
        if incomplete.is_empty() { Ok(()) } else { Err(HistoryError::Incomplete(incomplete).into()) }
    }

    /// Confirms the points whose saves began until `latest`, or goes on with that until the deadline.
    pub(crate) fn scrub(&self, latest: Wall, deadline: Option<Instant>) -> Result<(), CopyError> {
        let scope = Scope::new(self.points()?, latest);
        let folder = self.history_folder();
        let is_empty = scope.points.is_empty() && History::list_incomplete(&folder)?.is_empty();
        if is_empty || self.scrubbed.lock().as_ref() == Some(&scope) {
            return Ok(());
        }

        let findings = Findings::gather(&folder, scope.since, deadline)?;
        let is_complete = findings.is_complete;
        let roots = self.cut().map(|cut| list_protected(&cut)).unwrap_or_default();
        self.change_history(|history| history.repair(findings, &roots))?;
        *self.scrubbed.lock() = is_complete.then_some(scope);
        Ok(())
    }
}
