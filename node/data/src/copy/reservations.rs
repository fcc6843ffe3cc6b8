//! Reserves cuts for the points from before updates, so that an update waits for neither the disk nor another point.
//!
//! Later cuts stay in the journal until the point is saved. A reservation is in memory alone.

use dunlin_gossip::model::UpdateId;

use super::ledger::Ledger;
use super::points::list_protected;
use super::{Cut, DuePoint, GroupCopy};
use crate::error::CopyError;
use crate::history::{History, Point, PointKind, Reuse};

/// A cut that has yet to become a point.
#[derive(Clone, Debug)]
pub(super) struct Reservation {
    update: UpdateId,
    cut: Cut,
    /// The journal's epoch, and the end of the cut in it.
    epoch: u64,
    offset: u64,
}

impl Reservation {
    /// A ledger without its cuts after the reserved one. None if it has no such cuts.
    pub(super) fn shorten(&self, ledger: &Ledger) -> Option<Ledger> {
        // The journal can be emptied only while the reserved cut is its last.
        let end = if ledger.epoch == self.epoch { self.offset } else { 0 };
        let unapplied = ledger.unapplied.start..end;
        (end < ledger.unapplied.end).then(|| Ledger { cut: Some(self.cut.clone()), unapplied, ..ledger.clone() })
    }
}

impl GroupCopy {
    /// Reserves the last cut for the point from before an update. The caller must then call [`Self::save_reserved`].
    ///
    /// # Errors
    /// There is no whole cut.
    pub fn reserve_cut(&self, update: UpdateId) -> Result<(), CopyError> {
        let mut reservations = self.reservations.lock();
        let Ledger { cut, epoch, unapplied, .. } = self.ledger.lock().clone();
        let cut = cut.ok_or(CopyError::Incomplete)?;
        reservations.push_back(Reservation { update, cut, epoch, offset: unapplied.end });
        Ok(())
    }

    pub(super) fn has_reservations(&self) -> bool {
        !self.reservations.lock().is_empty()
    }

    /// Returns once all reserved cuts are points.
    ///
    /// # Errors
    /// The history cannot be written. The reservations then end, so that the copy goes on.
    pub fn save_reserved(&self) -> Result<(), CopyError> {
        if !self.has_reservations() {
            return Ok(());
        }
        let result = self.change_history(|history| {
            let mut files = self.files.lock();
            while self.has_reservations() {
                let due = self.catch_up(&mut files)?;
                self.save_due(history, due.unwrap_or(DuePoint::Reserved))?;
            }
            Ok(())
        });

        if let Err(error) = &result {
            tracing::warn!(folder = ?self.folder, %error, "cannot save the point from before an update");
            self.set_history_error(Some(error.to_string()));
            // Another thread may be saving the first reservation.
            let _files = self.files.lock();
            self.reservations.lock().clear();
        }
        result
    }

    /// Saves the files as the point of the first reservation, unless its update has one.
    pub(super) fn save_first_reserved(&self, history: &mut History) -> Result<(), CopyError> {
        let Some(Reservation { update, cut, .. }) = self.reservations.lock().front().cloned() else { return Ok(()) };
        let precedes_update = Some(update);
        if history.list_points()?.iter().all(|point| point.precedes_update != precedes_update) {
            cut.check_present()?;
            let new = Point { marks: cut.list_marks(), precedes_update, ..Point::new(cut.at, PointKind::Last) };
            let roots = list_protected(&cut);
            history.save_reusing(Reuse::Verified, new, &self.host, &roots, self.list_parents(), &|| false)?;
        }
        self.reservations.lock().pop_front();
        Ok(())
    }
}
