//! The rules that all nodes share: when to claim, how claims are ordered, and which of two claims stays. The model test
//! in `tests/claim_model.rs` explores every interleaving of them.
//!
//! The node at position p of a ladder claims once the replica has had no live claim for p steps, even if it considers
//! another node better. If only the best node claimed, differing views could leave a replica unclaimed forever.
//! [`should_yield`] resolves the resulting duplicate claims the same way on every node.

use alloc::vec::Vec;

use dunlin_gossip::canary::{Bug, planted};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, Allocation, DeviceHold, Epoch, ExtraReservation, Phase, Prefer, PublishedPort, ReplicaKey,
};
use dunlin_gossip::time::{Duration, Wall};
use dunlin_placement::K;

use crate::view::InForce;

/// The shortest step. Below it, ordinary scheduling noise would make two nodes race.
pub const MIN_STEP: Duration = Duration::from_millis(300);
/// The longest step, whatever the estimated spread time. It keeps every wait bounded.
pub const MAX_STEP: Duration = Duration::from_secs(10);

/// The fields that decide between two live claims of one replica and revision.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct ClaimView {
    /// Its epoch.
    pub epoch: Epoch,
    /// Its owner.
    pub node: NodeId,
    /// True if it has ever been ready. Current health must not decide: both claims could stop, or take turns.
    pub ready_once: bool,
}

/// One step of the ladder: twice the time in which a claim reaches all nodes.
#[must_use]
pub fn step(spread: Duration) -> Duration {
    spread.saturating_mul(2).clamp(MIN_STEP, MAX_STEP)
}

/// How long the node at this position waits. Each position adds one step, and the step doubles every [`K`] positions.
#[must_use]
pub fn wait(position: usize, step: Duration) -> Duration {
    let mut total = Duration::ZERO;
    let mut current_step = step;
    let mut left = position;
    // Twelve doublings exceed any useful wait, and the limit bounds the loop for any position.
    for _ in 0..12 {
        let here = left.min(K);
        total = total.saturating_add(current_step.saturating_mul(u32::try_from(here).unwrap_or(u32::MAX)));
        left -= here;
        if left == 0 {
            break;
        }
        current_step = current_step.saturating_mul(2);
    }
    total
}

/// True if the owner of `mine` must withdraw it, given a live claim `other` on the same replica and revision.
#[must_use]
pub fn should_yield(mine: &ClaimView, other: &ClaimView, prefer: Prefer) -> bool {
    if planted(Bug::BothYield) || planted(Bug::NeitherYields) {
        return planted(Bug::BothYield);
    }
    let lower = (mine.epoch, mine.node) < (other.epoch, other.node);
    match prefer {
        Prefer::New | Prefer::Majority => lower,
        Prefer::Ready if mine.ready_once == other.ready_once => lower,
        Prefer::Old if mine.ready_once == other.ready_once => !lower,
        Prefer::Ready | Prefer::Old => other.ready_once,
    }
}

/// Like [`should_yield`], but both claims may belong to one node. That happens when its disk is slightly behind what
/// its peers know. The running claim then stays, unless the epoch serves as a fencing token.
#[must_use]
pub fn yields(mine: &ClaimView, phase: Phase, other: &ClaimView, other_phase: Phase, prefer: Prefer) -> bool {
    let runs = |phase| matches!(phase, Phase::Starting | Phase::Running | Phase::Healthy | Phase::Unhealthy);
    let running_decides = mine.node == other.node && matches!(prefer, Prefer::Ready | Prefer::Old);
    if running_decides && runs(phase) != runs(other_phase) {
        runs(other_phase)
    } else {
        should_yield(mine, other, prefer)
    }
}

/// Builds a new, pending claim of a replica.
#[must_use]
pub fn new_claim(
    node: NodeId,
    replica: &ReplicaKey,
    current: &InForce,
    ports: Vec<PublishedPort>,
    devices: Vec<DeviceHold>,
    epoch: Epoch,
    wall: Wall,
) -> (AllocId, Allocation) {
    let record = Allocation {
        reservation: current.service.spec.reservation,
        ports,
        since: wall,
        held: ExtraReservation { further: current.service.spec.placing.further, devices }.boxed(),
        ..Allocation::pending(replica.clone(), current.revision, epoch)
    };
    (AllocId::of(replica, epoch, node), record)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::refusal::{REFUSAL_FIRST, REFUSAL_LAST, refusal_backoff};

    #[test]
    fn wait_grows_one_step_per_position_then_doubles() {
        let s = Duration::from_millis(300);
        assert_eq!(wait(0, s), Duration::ZERO);
        assert_eq!(wait(1, s), s);
        assert_eq!(wait(8, s), s * 8);
        assert_eq!(wait(9, s), s * 8 + s * 2);
        assert_eq!(wait(17, s), s * 8 + s * 16 + s * 4);
        assert!(wait(usize::MAX, MAX_STEP) < Duration::from_secs(1_000_000));
    }

    #[test]
    fn exactly_one_of_two_claims_yields() {
        let nodes = [NodeId([1; 16]), NodeId([2; 16])];
        for prefer in [Prefer::Ready, Prefer::New, Prefer::Old, Prefer::Majority] {
            for bits in 0..8_u32 {
                let a = ClaimView { epoch: Epoch(5), node: nodes[0], ready_once: bits & 1 != 0 };
                let b = ClaimView { epoch: Epoch(5 + u64::from(bits >> 2)), node: nodes[1], ready_once: bits & 2 != 0 };
                assert_ne!(should_yield(&a, &b, prefer), should_yield(&b, &a, prefer), "{prefer:?} {a:?} {b:?}");
            }
        }
    }

    #[test]
    fn running_claim_beats_pending_claim_of_the_same_node() {
        let claim = |epoch| ClaimView { epoch: Epoch(epoch), node: NodeId([1; 16]), ready_once: true };
        let running_yields = |prefer| yields(&claim(5), Phase::Running, &claim(6), Phase::Pending, prefer);
        let waiting_yields = |prefer| yields(&claim(6), Phase::Pending, &claim(5), Phase::Running, prefer);
        for prefer in [Prefer::Ready, Prefer::Old] {
            assert!(!running_yields(prefer));
            assert!(waiting_yields(prefer));
        }
        assert!(running_yields(Prefer::New), "the epoch is a fencing token");
    }

    #[test]
    fn refusals_double_up_to_ten_minutes() {
        assert_eq!(refusal_backoff(1), REFUSAL_FIRST);
        assert_eq!(refusal_backoff(2), REFUSAL_FIRST * 2);
        assert_eq!(refusal_backoff(99), REFUSAL_LAST);
    }
}
