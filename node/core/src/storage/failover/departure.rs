//! Prepares a home for the end of its agent. If the host shuts down, it moves each armed group to its heir.

use alloc::vec::Vec;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Arming, MoveState, VolumeName};
use dunlin_gossip::time::{Duration, Instant, Wall};

use super::Situation;
use super::conditions::is_in_force;
use crate::requests::moves;
use crate::snapshot::{Batch, Snapshot};
use crate::view::View;
use crate::view::moves::Stage;

/// How long an agent waits for the voters before it stops. Peers take its other replicas over only after its exit.
const DISARM_TIMEOUT: Duration = Duration::from_secs(5);
/// A move is cancelled after this time. systemd kills an agent after 90 s.
const MOVE_TIMEOUT: Duration = Duration::from_secs(60);
/// The pause between two looks at the orders.
const POLL: Duration = Duration::from_millis(200);

#[derive(Clone, Debug)]
pub(super) struct Departure {
    /// A volume of each group that is to move, with its heir.
    moves: Vec<(VolumeName, NodeId)>,
    is_ordered: bool,
    cancel_at: Instant,
    is_over: bool,
}

impl Departure {
    pub(super) fn new(view: &View, hands_over: bool, now: Instant) -> Self {
        let own = view
            .successions()
            .values()
            .filter(|record| hands_over && record.home == view.me() && is_in_force(view, record));
        let armed = own.filter_map(|record| match record.state {
            Arming::Armed(heir) => Some((record.members.keys().next()?.clone(), heir)),
            _ => None,
        });
        let moves: Vec<_> = armed.collect();
        let cancel_at = if moves.is_empty() { now } else { now + MOVE_TIMEOUT };
        Self { moves, is_ordered: false, cancel_at, is_over: false }
    }

    pub(super) const fn is_over(&self) -> bool {
        self.is_over
    }

    /// Orders or cancels the moves. Returns when to look again.
    pub(super) fn update(
        &mut self,
        situation: Situation<'_>,
        is_disarmed: bool,
        must_wait: bool,
        wall: Wall,
        batch: &mut Batch,
    ) -> Option<Instant> {
        let Situation { cluster, now, .. } = situation;
        if !must_wait {
            if core::mem::replace(&mut self.is_ordered, true) {
                self.follow_moves(cluster, now, batch);
            } else {
                self.order_moves(cluster, wall, batch);
            }
        }
        if self.moves.is_empty() {
            self.cancel_at = self.cancel_at.min(now);
        }
        self.is_over = (is_disarmed && self.moves.is_empty() && !must_wait) || self.cancel_at + DISARM_TIMEOUT <= now;
        (!self.is_over).then(|| now + POLL)
    }

    /// Data that cannot move stays.
    fn order_moves(&self, cluster: Snapshot<'_>, wall: Wall, batch: &mut Batch) {
        for (volume, heir) in &self.moves {
            batch.extend(moves::order(cluster, volume, Some(*heir), true, wall).unwrap_or_default());
        }
    }

    /// Forgets the moves that have ended, and cancels those that will not end in time.
    fn follow_moves(&mut self, cluster: Snapshot<'_>, now: Instant, batch: &mut Batch) {
        let view = cluster.view;
        self.moves.retain(|(volume, heir)| {
            let Some((_, order)) = moves::find_order(view, volume) else { return false };
            let is_hopeless = self.cancel_at <= now || !view.is_up(*heir) || order.state != MoveState::Wanted;
            if is_hopeless && view.stage_of(order) == Stage::AtSource && order.state != MoveState::Cancelled {
                batch.extend(moves::cancel(cluster, volume).unwrap_or_default());
            }
            !is_hopeless
        });
    }
}
