//! The lease of a group of data, and the voters' answers about the group's record.
//!
//! A *tenure* lasts while this node holds the lease without a break. Each has an epoch above all earlier ones. Its
//! holder first asks a majority for the record, so it knows every value that was chosen before. Its own values have its
//! epoch, so they win over each value that an earlier holder has left unfinished.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{Ballot, Epoch, GroupId, Term, VoterList};
use dunlin_gossip::time::{Duration, Instant};

use super::message::Key;
use super::protocol::{Lease, VoteRequest};
use super::terms::{HELD, LEASE, MIN_TO_START, RENEW, REQUEST_TIMEOUT, STOP_AHEAD};
use crate::allocation::earliest;

/// The pause before an unanswered renewal is repeated. A lapse stops a whole application, so it is short.
const RETRY: Duration = Duration::from_millis(500);
/// The pause between two inquiries. It doubles from the first to the longest.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
const LONGEST_PAUSE: Duration = Duration::from_millis(500);
/// How long all voters get for their first answer in a tenure.
const ANSWER_TIME: Duration = Duration::from_secs(2);

/// The tenures of this node's groups.
pub(crate) type Tenures = BTreeMap<GroupId, Tenure>;

/// The requests that a node sends about a group.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Wish {
    /// It asks the voters for the record, and does not compete for the lease.
    Watch,
    /// It requests the lease, and asks for the record.
    Decide,
    /// It renews the lease.
    Hold,
    /// It lets the lease expire.
    Lapse,
}

/// A voter's answer to an inquiry.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Answer {
    /// The number of the inquiry's ballot.
    pub(crate) ballot: u64,
    pub(crate) received: Instant,
    /// The term of the record on the voter's disk.
    pub(crate) term: Term,
    /// The voter has granted the lease to no other node for this long.
    pub(crate) idle: Duration,
}

#[derive(Clone, Debug)]
pub(crate) struct Tenure {
    wish: Wish,
    pub(crate) lease: Lease,
    /// None before the lease is first held.
    epoch: Option<Epoch>,
    /// The number of voters that form a majority.
    majority: usize,
    /// Answers to lower ballots are of an earlier tenure or an earlier list of voters.
    first_ballot: u64,
    answers: BTreeMap<NodeId, Answer>,
    /// When this node began to collect the answers.
    answers_since: Instant,
    inquire_at: Instant,
    pause: Duration,
}

/// The key of a group's lease. No replica has such a name.
pub(crate) fn key_of(group: GroupId) -> Key {
    Key(hash64(format!("group {group}").as_bytes()))
}

impl Tenure {
    pub(crate) fn new(group: GroupId, list: &VoterList, next_ballot: u64, now: Instant) -> Self {
        Self {
            wish: Wish::Watch,
            lease: Lease::new(key_of(group), now),
            epoch: None,
            majority: VoterList::majority(list.voters.len()),
            first_ballot: next_ballot,
            answers: BTreeMap::new(),
            answers_since: now,
            inquire_at: now,
            pause: FIRST_PAUSE,
        }
    }

    pub(crate) fn is_held(&self, now: Instant) -> bool {
        self.lease.is_held(now)
    }

    /// True if this node holds the lease, and this is the epoch of its tenure.
    pub(crate) fn holds_epoch(&self, epoch: Epoch, now: Instant) -> bool {
        self.is_held(now) && self.epoch == Some(epoch)
    }

    /// When the lease expires or has expired.
    pub(crate) fn until(&self) -> Instant {
        self.lease.until().unwrap_or(Instant::ZERO)
    }

    /// True if a voter has reported another holder while this node still counted the lease.
    pub(crate) const fn is_lost(&self) -> bool {
        self.lease.lost_to.is_some()
    }

    /// When the containers under this lease have to stop.
    pub(crate) fn stop_at(&self) -> Instant {
        match self.lease.until() {
            Some(until) => until - STOP_AHEAD,
            None if self.is_lost() => Instant::ZERO,
            None => self.lease.since + LEASE,
        }
    }

    /// The greatest value that a majority of the voters has reached.
    fn of_majority<T: Ord + Copy>(&self, value: impl Fn(&Answer) -> T) -> Option<T> {
        let mut values: Vec<T> = self.answers.values().map(value).collect();
        values.sort_unstable();
        values.get(values.len().checked_sub(self.majority)?).copied()
    }

    /// When this node last heard from a majority.
    pub(crate) fn heard_at(&self) -> Option<Instant> {
        self.of_majority(|answer| answer.received)
    }

    /// The least time since another node has renewed the lease. That is certain only while this node holds it.
    pub(crate) fn idle_for(&self, now: Instant) -> Option<Duration> {
        self.of_majority(|answer| answer.idle.saturating_add(now.since(answer.received)))
    }

    /// True if this node has just got the lease, so that further voters may yet answer for the first time.
    pub(crate) fn expects_answers(&self, now: Instant) -> bool {
        self.is_held(now) && now < self.answers_since + ANSWER_TIME
    }

    /// The epoch under which this node may write the record, if it knows the value with the term `known`.
    pub(crate) fn epoch_to_write(&self, known: Term, now: Instant) -> Option<Epoch> {
        // A chosen value is on a majority's disks. If a majority has none above `known`, no later one was chosen.
        let has_read = self.answers.values().filter(|answer| answer.term <= known).count() >= self.majority;
        let has_time = self.until() >= now + MIN_TO_START;
        // A majority has granted this epoch, so each later holder gets a higher one, and its values win.
        let epoch = self.epoch.filter(|epoch| known.epoch <= *epoch && epoch.0 <= self.lease.bound())?;
        (has_time && has_read).then_some(epoch)
    }

    /// True if this tenure has written the value with this term, and a majority has it on disk.
    pub(crate) fn is_chosen(&self, term: Term, now: Instant) -> bool {
        let stored = self.answers.values().filter(|answer| answer.term == term).count();
        self.holds_epoch(term.epoch, now) && stored >= self.majority
    }

    /// Returns true if this node has given the lease up, which the voters should hear.
    pub(crate) fn set_wish(&mut self, wish: Wish, now: Instant) -> bool {
        let before = core::mem::replace(&mut self.wish, wish);
        if before == wish {
            return false;
        }
        let was_held = self.is_held(now);
        if before == Wish::Watch || wish == Wish::Watch {
            self.lease = Lease::new(self.lease.key, now);
            self.epoch = None;
        }
        self.hurry(now);
        wish == Wish::Watch && was_held
    }

    /// Makes the next inquiry due at once.
    pub(super) const fn hurry(&mut self, now: Instant) {
        self.inquire_at = now;
        self.pause = FIRST_PAUSE;
    }

    /// Forgets the answers so far.
    pub(crate) fn restart_inquiry(&mut self, list: &VoterList, next_ballot: u64, now: Instant) {
        self.majority = VoterList::majority(list.voters.len());
        self.first_ballot = next_ballot;
        self.answers.clear();
        self.answers_since = now;
        self.hurry(now);
    }

    /// The highest epoch that an earlier tenure may have had, as far as the lease shows.
    pub(crate) fn earlier_epoch(&self) -> Epoch {
        Epoch(self.lease.known().max(self.lease.requested())).max(self.epoch.unwrap_or_default())
    }

    pub(crate) const fn set_epoch(&mut self, epoch: Epoch, now: Instant) {
        self.epoch = Some(epoch);
        self.lease.postpone(now);
    }

    pub(crate) fn is_older_than(&self, epoch: Epoch) -> bool {
        self.epoch.is_some_and(|own| own < epoch)
    }

    pub(crate) fn on_answer(&mut self, from: NodeId, answer: Answer) {
        let least = self.answers.get(&from).map_or(self.first_ballot, |before| before.ballot);
        if answer.ballot >= least {
            self.answers.insert(from, answer);
        }
    }

    /// Schedules the next renewal, after the voters have extended the lease or granted the epoch.
    pub(crate) fn on_granted(&mut self) {
        if self.epoch.is_some_and(|epoch| epoch.0 <= self.lease.bound()) {
            self.lease.postpone(self.until() - HELD + RENEW);
        }
    }

    pub(crate) fn request_at(&self) -> Option<Instant> {
        matches!(self.wish, Wish::Decide | Wish::Hold).then(|| self.lease.next())
    }

    pub(crate) fn inquiry_at(&self) -> Option<Instant> {
        matches!(self.wish, Wish::Watch | Wish::Decide).then_some(self.inquire_at)
    }

    pub(super) fn next_deadline(&self) -> Option<Instant> {
        earliest(self.request_at(), self.inquiry_at())
    }

    pub(crate) fn record_inquiry(&mut self, now: Instant) {
        self.inquire_at = now + self.pause;
        self.pause = self.pause.saturating_mul(2).min(LONGEST_PAUSE);
    }

    /// True if this node holds the lease, and the present voters have granted its epoch.
    pub(crate) fn needs_only_renewal(&self, list: &VoterList, now: Instant) -> bool {
        self.wish == Wish::Hold && self.is_held(now) && self.epoch.is_some_and(|it| self.lease.is_granted(list, it.0))
    }

    /// Records a renewal that is sent together with others, and returns its key.
    pub(crate) fn renew(&mut self, ballot: Ballot, now: Instant) -> Key {
        self.lease.record_renewal(ballot, now);
        self.lease.postpone(now + RETRY);
        self.lease.key
    }

    /// The next request for the lease. A new epoch needs the voters' disks, so a renewal that is due goes without it.
    pub(crate) fn next_request(&mut self, list: &VoterList, ballot: Ballot, now: Instant) -> VoteRequest {
        let is_fresh = now + HELD < self.until() + RENEW;
        let epoch = self.epoch.filter(|_| is_fresh).unwrap_or_default();
        let request = self.lease.next_request(list, ballot, epoch.0, now);
        let latest = now + if self.is_held(now) { RETRY } else { 2 * REQUEST_TIMEOUT };
        self.lease.make_due(latest);
        request
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::id::Generation;

    use super::*;

    const NOW: Instant = Instant::from_millis(60_000);
    const EPOCH: Epoch = Epoch(50);
    const EARLIER: Term = Term { epoch: Epoch(40), revision: 2 };

    fn node(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    fn ballot(number: u64) -> Ballot {
        Ballot { number, node: node(1), generation: Generation(1) }
    }

    /// A tenure that two of three voters have granted, with its epoch. Its inquiries begin at ballot 10.
    fn granted() -> Tenure {
        let list = VoterList { version: 1, voters: [1, 2, 3].map(node).into(), previous: Vec::new() };
        let mut tenure = Tenure::new(GroupId(1), &list, 10, NOW);
        tenure.set_wish(Wish::Decide, NOW);
        tenure.next_request(&list, ballot(1), NOW);
        for voter in [1, 2] {
            tenure.lease.on_promise(&list, node(voter), ballot(1), 0, EPOCH.0, NOW);
        }
        for voter in [1, 2] {
            tenure.lease.on_accept(&list, node(voter), ballot(1), NOW);
        }
        tenure.set_epoch(EPOCH, NOW);
        tenure
    }

    fn answer(tenure: &mut Tenure, voter: u8, ballot: u64, term: Term, idle_s: u64) {
        tenure.on_answer(node(voter), Answer { ballot, received: NOW, term, idle: Duration::from_secs(idle_s) });
    }

    #[test]
    fn lease_is_renewed_with_others_only_under_the_voters_that_have_granted_its_epoch() {
        let list = VoterList { version: 1, voters: [1, 2, 3].map(node).into(), previous: Vec::new() };
        let mut tenure = granted();
        tenure.set_wish(Wish::Hold, NOW);
        assert!(tenure.needs_only_renewal(&list, NOW));
        assert!(!tenure.needs_only_renewal(&list.toggled(node(4)), NOW));
        tenure.set_wish(Wish::Lapse, NOW);
        assert!(!tenure.needs_only_renewal(&list, NOW));
    }

    #[test]
    fn holder_writes_only_after_a_majority_has_answered_in_this_tenure() {
        let mut tenure = granted();
        answer(&mut tenure, 1, 10, EARLIER, 0);
        answer(&mut tenure, 2, 9, EARLIER, 0);
        assert_eq!(tenure.epoch_to_write(EARLIER, NOW), None);
        answer(&mut tenure, 2, 10, EARLIER, 0);
        assert_eq!(tenure.epoch_to_write(EARLIER, NOW), Some(EPOCH));
    }

    #[test]
    fn holder_writes_only_if_a_majority_has_no_later_value_than_it_knows() {
        let mut tenure = granted();
        answer(&mut tenure, 1, 10, Term::default(), 0);
        answer(&mut tenure, 2, 10, EARLIER, 0);
        assert_eq!(tenure.epoch_to_write(Term::default(), NOW), None);
        answer(&mut tenure, 3, 10, Term::default(), 0);
        assert_eq!(tenure.epoch_to_write(Term::default(), NOW), Some(EPOCH), "that value was not chosen");
    }

    #[test]
    fn value_is_chosen_only_with_a_majority_and_under_the_lease() {
        let mut tenure = granted();
        let term = Term { epoch: EPOCH, revision: 0 };
        answer(&mut tenure, 1, 10, term, 0);
        assert!(!tenure.is_chosen(term, NOW));
        answer(&mut tenure, 2, 10, term, 0);
        assert!(tenure.is_chosen(term, NOW));
        assert!(!tenure.is_chosen(term, NOW + HELD));
    }

    #[test]
    fn last_renewal_is_the_latest_that_a_majority_could_have_granted() {
        let mut tenure = granted();
        answer(&mut tenure, 1, 10, EARLIER, 90);
        assert_eq!(tenure.idle_for(NOW), None);
        answer(&mut tenure, 2, 10, EARLIER, 3);
        assert_eq!(tenure.idle_for(NOW), Some(Duration::from_secs(3)));
    }
}
