//! Asserts the invariants of `docs/src/design/failover.md`, just before each step that could break one.
//!
//! The steps are decided from the state of a [`Duty`] or a `Watch`. These checks read the records and the leases
//! instead. No check stands before a stop or a pause, because those are always safe.

use alloc::collections::BTreeMap;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::invariant::Invariant::{BoundedLoss, HealthyHomeStays, OldHomeBarred, OneWriter};
use dunlin_gossip::invariant::Violation;
use dunlin_gossip::model::{Arming, GroupId, Succession, VolumeName};
use dunlin_gossip::time::{Duration, Instant};

use super::conditions::{binds, overlaps};
use super::home::Duty;
use super::{MAX_LOSS, Situation};
use crate::lease::tenure::Tenure;
use crate::lease::terms::LEASE;

/// Asserts that the node `me` may replace a group's record by `next`. These are all transitions of the record.
pub(super) fn check_write(
    me: NodeId,
    before: Option<&Succession>,
    next: &Succession,
    tenure: Option<&Tenure>,
    now: Instant,
) -> Result<(), Violation> {
    let has_lease = tenure.is_some_and(|tenure| tenure.holds_epoch(next.term.epoch, now));
    let is_standby = before.and_then(Succession::standby) == Some(me);
    let follows_chosen = |state: Arming| {
        before.zip(tenure).is_some_and(|(before, tenure)| before.state == state && tenure.is_chosen(before.term, now))
    };
    OneWriter.check(before.is_none_or(|before| before.term < next.term), "a new value outranks the last")?;

    match next.state {
        Arming::Armed(_) | Arming::Disarming => {
            OneWriter.check(next.home == me && has_lease, "only the home arms or disarms, under the lease")
        }
        Arming::Taken(node) => {
            OneWriter.check(node == me && is_standby && has_lease, "only the standby takes over, under the lease")?;
            let idle = tenure.and_then(|tenure| tenure.idle_for(now));
            HealthyHomeStays.check(idle >= Some(LEASE), "the home has not renewed for a whole lease")
        }
        Arming::Off if before.is_some_and(|before| before.home != next.home) => {
            let is_taken = next.home == me && follows_chosen(Arming::Taken(me));
            OneWriter.check(is_taken, "a promotion follows a chosen `Taken`")?;
            let names_old_data = before.is_some_and(|before| before.members == next.replaced);
            OldHomeBarred.check(names_old_data, "a takeover names the data that it replaces")
        }
        // The standby is the only node that could take over, so it needs no lease to give that right up.
        Arming::Off => OneWriter.check(is_standby || follows_chosen(Arming::Disarming), "`Disarming` is chosen first"),
    }
}

/// Asserts that a copy of this age may become the data.
pub(super) fn check_loss(copy_age: Option<Duration>, tenure: Option<&Tenure>, now: Instant) -> Result<(), Violation> {
    let oldest = tenure.and_then(|tenure| tenure.idle_for(now)).map(|idle| idle.saturating_add(MAX_LOSS));
    BoundedLoss.check(copy_age.is_some() && copy_age <= oldest, "the copy was recent at the home's last renewal")
}

/// Asserts that a container may start or resume with this data.
pub(super) fn check_start(situation: Situation<'_>, names: &[VolumeName]) -> Result<(), Violation> {
    for (id, record) in list_binding(situation, names) {
        let is_own = situation.tenures.get(id).is_some_and(|it| it.holds_epoch(record.term.epoch, situation.now));
        let is_taken = matches!(record.state, Arming::Taken(_));
        OldHomeBarred.check(is_own && !is_taken, "the home has written the record under its present lease")?;
    }
    Ok(())
}

/// Asserts that a guard may let a container use this data until a deadline.
pub(super) fn check_deadline(
    situation: Situation<'_>,
    duties: &BTreeMap<GroupId, Duty>,
    names: &[VolumeName],
    until: Instant,
) -> Result<(), Violation> {
    // A group without a duty has been taken over. Its containers are killed, whatever their deadlines.
    for (id, _) in list_binding(situation, names).filter(|(id, _)| duties.contains_key(id)) {
        let is_covered = situation.tenures.get(id).is_some_and(|tenure| until <= tenure.until());
        OneWriter.check(is_covered, "no guard's deadline lies beyond the lease")?;
    }
    Ok(())
}

/// The records that let this node use some of this data only under a lease.
fn list_binding<'a>(
    situation: Situation<'a>,
    names: &'a [VolumeName],
) -> impl Iterator<Item = (&'a GroupId, &'a Succession)> {
    let view = situation.cluster.view;
    let own = view.successions().of_node(view.me());
    own.filter(move |(_, record)| overlaps(&record.members, names) && binds(view, situation.voters, record))
}

#[cfg(all(test, debug_assertions))]
mod tests {
    use dunlin_gossip::hlc::Hlc;
    use dunlin_gossip::id::Generation;
    use dunlin_gossip::model::{Ballot, Epoch, Term, VoterList};

    use super::*;
    use crate::lease::tenure::{Answer, Wish};
    use crate::lease::terms::HELD;

    const NOW: Instant = Instant::from_millis(60_000);
    const EPOCH: Epoch = Epoch(50);
    const HOME: NodeId = NodeId([1; 16]);
    const STANDBY: NodeId = NodeId([2; 16]);
    const VOTER: NodeId = NodeId([3; 16]);

    fn armed() -> Succession {
        Succession {
            term: Term { epoch: Epoch(40), revision: 0 },
            home: HOME,
            state: Arming::Armed(STANDBY),
            members: [(VolumeName("db".into()), Hlc(1))].into(),
            replaced: [].into(),
            takeovers: Vec::new(),
        }
    }

    fn taken() -> Succession {
        armed().followed_by(EPOCH, Arming::Taken(STANDBY))
    }

    fn promoted() -> Succession {
        Succession { home: STANDBY, replaced: armed().members, ..taken().followed_by(EPOCH, Arming::Off) }
    }

    /// A tenure whose only voter has `stored` on its disk, and has granted no other node the lease for `idle`.
    fn hold_lease(stored: &Succession, idle: Duration) -> Tenure {
        let list = VoterList { version: 1, voters: vec![VOTER], previous: Vec::new() };
        let ballot = Ballot { number: 1, node: STANDBY, generation: Generation(1) };
        let mut tenure = Tenure::new(GroupId(1), &list, 1, NOW);
        tenure.set_wish(Wish::Decide, NOW);
        tenure.next_request(&list, ballot, NOW);
        tenure.lease.on_promise(&list, VOTER, ballot, 0, EPOCH.0, NOW);
        tenure.lease.on_accept(&list, VOTER, ballot, NOW);
        tenure.set_epoch(EPOCH, NOW);
        tenure.on_answer(VOTER, Answer { ballot: 1, received: NOW, term: stored.term, idle });
        tenure
    }

    #[test]
    fn takeover_in_the_right_order_passes() {
        assert_eq!(check_write(STANDBY, Some(&armed()), &taken(), Some(&hold_lease(&armed(), LEASE)), NOW), Ok(()));
        assert_eq!(check_write(STANDBY, Some(&taken()), &promoted(), Some(&hold_lease(&taken(), LEASE)), NOW), Ok(()));
    }

    #[test]
    #[should_panic(expected = "only the standby takes over, under the lease")]
    fn takeover_after_the_end_of_the_own_lease_panics() {
        let _ = check_write(STANDBY, Some(&armed()), &taken(), Some(&hold_lease(&armed(), LEASE)), NOW + HELD);
    }

    #[test]
    #[should_panic(expected = "HealthyHomeStays")]
    fn takeover_soon_after_a_renewal_panics() {
        let _ = check_write(STANDBY, Some(&armed()), &taken(), Some(&hold_lease(&armed(), HELD)), NOW);
    }

    #[test]
    #[should_panic(expected = "a promotion follows a chosen `Taken`")]
    fn promotion_before_a_majority_has_stored_taken_panics() {
        let _ = check_write(STANDBY, Some(&taken()), &promoted(), Some(&hold_lease(&armed(), LEASE)), NOW);
    }

    #[test]
    #[should_panic(expected = "`Disarming` is chosen first")]
    fn home_that_goes_from_armed_to_off_panics() {
        let off = armed().followed_by(EPOCH, Arming::Off);
        let _ = check_write(HOME, Some(&armed()), &off, Some(&hold_lease(&armed(), LEASE)), NOW);
    }

    #[test]
    #[should_panic(expected = "BoundedLoss")]
    fn promotion_of_a_stale_copy_panics() {
        let _ = check_loss(Some(MAX_LOSS + 2 * LEASE), Some(&hold_lease(&taken(), LEASE)), NOW);
    }
}
