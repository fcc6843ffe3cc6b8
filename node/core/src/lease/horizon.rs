//! Lets a voter know after a boot how long it has granted nothing.
//!
//! A standby needs that to tell a power cut of all hosts from a home that has gone on writing without it. No lease
//! depends on it: a voter that has booted waits out its earlier grants all the same.

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::time::{Duration, Wall};

use super::terms::HORIZON_AHEAD;
use crate::contract::GrantHorizon;

/// The next horizon is written this long before the last one is reached. Grants do not wait for the disk.
const MARGIN: Duration = Duration::from_secs(10);

#[derive(Clone, Debug)]
pub(crate) struct Horizon {
    at_boot: Option<GrantHorizon>,
    current: Option<GrantHorizon>,
    is_unsaved: bool,
}

impl Horizon {
    /// Each boot saves the horizon again, because a shell trusts only that of the boot before.
    pub(super) const fn new(at_boot: Option<GrantHorizon>) -> Self {
        Self { at_boot, current: at_boot, is_unsaved: true }
    }

    /// Records that a lease may be granted now, under this version of the list of voters.
    pub(crate) fn on_grant(&mut self, list: u64, wall: Wall) {
        let is_covered = self.current.is_some_and(|horizon| {
            horizon.list == list && (wall.plus(MARGIN) <= horizon.until || planted(Bug::GrantsUnrecorded))
        });
        if !is_covered {
            self.current = Some(GrantHorizon { list, until: wall.plus(HORIZON_AHEAD) });
            self.is_unsaved = true;
        }
    }

    pub(crate) fn take_unsaved(&mut self) -> Option<GrantHorizon> {
        if core::mem::take(&mut self.is_unsaved) { self.current } else { None }
    }

    /// The least time since an earlier boot has granted a lease. Other voters may have done so under another list.
    pub(crate) fn idle_for(&self, list: u64, wall: Wall) -> Duration {
        match self.at_boot {
            Some(horizon) if horizon.list == list && !planted(Bug::BlackoutCountsAsLoss) => {
                Duration::from_millis(wall.0.saturating_sub(horizon.until.0))
            }
            _ => Duration::ZERO,
        }
    }
}
