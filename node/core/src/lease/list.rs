//! Decides which change the list of voters needs, and how the voters agree on it.
//!
//! Each version is one Paxos decree among the voters of the previous version. A proposer collects promises, adopts any
//! list that a voter has accepted already, and proposes. A voter promises to one node at a time, so the promises act as
//! a lease on the list. The change is chosen once a majority of the old list's [deciders](VoterList::deciders) and a
//! majority of the new list have it on disk. Only then is it written to the replicated state.
//!
//! A promise is on disk before it is sent, so a voter still refuses lower ballots after a boot. Its expiry is in memory
//! only, so after a boot a voter accepts nothing until it has promised again. A voter that accepts has therefore
//! promised that ballot, and no higher one since.
//!
//! **No proposer waits forever.** Two proposers may each hold promises that the other needs. One that makes no progress
//! **No proposer waits forever.** Two proposers may each hold promises that the other needs. A proposer that makes no
//! progress therefore backs off until its promises have expired, so the next proposer finds the voters free.
//! **Only two consecutive lists are in use.** A version adds or removes one node, so majorities of consecutive lists
//! share a voter, which grants a replica only once. A third list may share no voter with the first. Before it is
//! proposed, a majority of the second list's deciders must know the second list, and all earlier grants must have
//! expired. Every majority of the first list includes one of these deciders, which refuses the first list from then on.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::model::{Accepted, Ballot, MAX_VOTERS, Promised, VoterList};
use dunlin_gossip::time::Instant;

use super::message::RefuseReason;
use super::terms::{LEASE, LIST_PAUSE, STUCK_AFTER};

/// Whether a node is suitable as a voter.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Fitness {
    /// It may vote.
    Fit,
    /// It does not answer at the moment.
    Silent,
    /// It has been down for long, or is drained. Another node should replace it if possible.
    Unfit,
    /// It left, was removed or forgotten.
    Gone,
}

/// The node to add to a list or remove from it. None if the list needs no change.
///
/// `Gone` voters are removed. Fit nodes replace `Unfit` voters; a sole voter is removed only after its successor joins.
/// The list grows to [`MAX_VOTERS`] but never stays at an even size: four voters need a majority of three, as five do.
///
/// `fit` yields all fit nodes in order of preference.
pub(crate) fn next_change(
    list: &VoterList,
    fitness: impl Fn(NodeId) -> Fitness,
    fit: impl Iterator<Item = NodeId>,
) -> Option<NodeId> {
    let of = |wanted: Fitness| list.voters.iter().copied().find(|node| fitness(*node) == wanted);
    let size = list.voters.len();
    let mut spares = fit.filter(|node| !list.voters.contains(node));
    let spare = spares.next();
    let second = spares.next();
    if let Some(gone) = of(Fitness::Gone).filter(|_| size > 1) {
        return Some(gone);
    }
    if of(Fitness::Gone).or_else(|| of(Fitness::Unfit)).is_some() && spare.is_some() {
        return if size > 1 { of(Fitness::Unfit) } else { spare };
    }
    let grows = size < MAX_VOTERS && if size.is_multiple_of(2) { spare.is_some() } else { second.is_some() };
    if grows {
        return spare;
    }
    let least = of(Fitness::Unfit).or_else(|| of(Fitness::Silent)).or_else(|| list.voters.last().copied());
    least.filter(|_| size.is_multiple_of(2))
}

/// A promise on disk also covers this many higher ballots, so most replies need no write. A proposer retries every 2 s,
/// so replies that each waited for a slow disk would all be too late. The value is a guess: a node with many leases
/// uses hundreds of ballots a second.
const BALLOTS_AHEAD: u64 = 1 << 16;

/// The Paxos acceptor: what a node has promised and accepted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Acceptor {
    /// The highest ballot that the acceptor has answered, and until when it promises to no other node.
    promised: Option<(Ballot, Instant)>,
    /// The promise that is on disk.
    persisted: Promised,
    accepted: Option<Accepted>,
    /// The newest version that it knows to be chosen.
    learnt: u64,
}

impl Acceptor {
    /// Restores an acceptor from disk after a boot.
    pub(crate) fn new(persisted: Promised, accepted: Option<Accepted>) -> Self {
        let last = Ballot { number: persisted.up_to, node: NodeId([u8::MAX; 16]), generation: Generation(u64::MAX) };
        // A disk from an earlier build may have an accepted list but no promise.
        let highest = accepted.as_ref().map_or(last, |accepted| accepted.ballot.max(last));
        Self { promised: Some((highest, Instant::ZERO)), persisted, accepted, learnt: 0 }
    }

    /// The number of the highest ballot that it has answered.
    pub(crate) fn highest(&self) -> u64 {
        self.promised.map_or(0, |(ballot, _)| ballot.number)
    }

    pub(crate) const fn accepted(&self) -> Option<&Accepted> {
        self.accepted.as_ref()
    }

    pub(crate) const fn persisted(&self) -> Promised {
        self.persisted
    }

    /// The record to persist before promising this ballot. None if the disk covers it already.
    pub(crate) fn promise_to_persist(&self, ballot: Ballot) -> Option<Promised> {
        (ballot.number > self.persisted.up_to).then(|| Promised { up_to: ballot.number.saturating_add(BALLOTS_AHEAD) })
    }

    /// Records that a promise is on disk.
    pub(crate) const fn record_persisted(&mut self, promised: Promised) {
        self.persisted = promised;
    }

    /// Records that a version is chosen, and forgets an accepted list up to that version. True if it forgot one.
    pub(crate) fn learn(&mut self, version: u64) -> bool {
        self.learnt = self.learnt.max(version);
        let is_over = self.accepted.as_ref().is_some_and(|accepted| accepted.list.version <= version);
        if is_over {
            self.accepted = None;
        }
        is_over
    }

    /// Handles a request for a promise about the list that follows `version`. The reply must wait for the disk if
    /// [`promise_to_persist`](Self::promise_to_persist) returns a record.
    pub(crate) fn prepare(
        &mut self,
        version: u64,
        ballot: Ballot,
        now: Instant,
    ) -> Result<Option<&Accepted>, RefuseReason> {
        // The next list is chosen, and this acceptor has forgotten what it accepted. A proposer that does not know that
        // list yet must not conclude that nothing was accepted.
        if version < self.learnt {
            return Err(RefuseReason::List(self.learnt));
        }
        if let Some((other, until)) = self.promised {
            if until > now && other.node != ballot.node {
                return Err(RefuseReason::Held(other.node));
            }
            // Refuse lower ballots even after the promise has expired. A minority may have accepted a list under the
            // promised ballot, and later proposers adopt the highest ballot's list, which must be the one chosen now.
            if ballot < other {
                return Err(RefuseReason::Ballot(other.number));
            }
        }
        self.promised = Some((ballot, now + LEASE));
        Ok(self.accepted.as_ref())
    }

    /// Handles a proposal. True if it is accepted; the caller replies once it is on disk.
    pub(crate) fn propose(&mut self, ballot: Ballot, list: &VoterList, now: Instant) -> bool {
        let is_promised = self.promised.is_some_and(|(promised, until)| promised == ballot && until > now);
        if is_promised {
            self.accepted = Some(Accepted { ballot, list: list.clone() });
        }
        is_promised
    }
}

/// The next action of a proposer.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// Request promises under this ballot.
    Prepare(Ballot),
    /// Propose this list.
    Propose(Ballot, VoterList),
    /// The list is chosen: publish it.
    Chosen(VoterList),
}

#[derive(Clone, Debug)]
enum Stage {
    Idle,
    Preparing { ballot: Ballot, promises: BTreeMap<NodeId, (u64, Option<Accepted>)> },
    Proposing { ballot: Ballot, list: VoterList, deciders: Vec<NodeId>, accepts: BTreeSet<NodeId>, until: Instant },
}

/// A node's promise to accept no list under an earlier ballot.
#[derive(Debug)]
pub(crate) struct ListPromise {
    pub(crate) from: NodeId,
    pub(crate) ballot: Ballot,
    /// The version of the list that the node knows.
    pub(crate) known: u64,
    /// The next list, if the node has accepted one.
    pub(crate) accepted: Option<Accepted>,
}

/// The Paxos proposer: this node's attempt to change the list.
#[derive(Clone, Debug)]
pub(crate) struct Proposer {
    stage: Stage,
    /// The version to change, and when all grants under the version before it have expired.
    settled: Option<(u64, Instant)>,
    /// Since when the proposer has made no progress.
    stuck: Option<Instant>,
}

impl Proposer {
    pub(crate) const fn new() -> Self {
        Self { stage: Stage::Idle, settled: None, stuck: None }
    }

    /// Starts a round under a new ballot.
    pub(crate) fn prepare(&mut self, ballot: Ballot, now: Instant) -> Step {
        self.stage = Stage::Preparing { ballot, promises: BTreeMap::new() };
        self.stuck.get_or_insert(now);
        Step::Prepare(ballot)
    }

    /// Records that all grants from before this version have expired.
    pub(crate) const fn settle(&mut self, version: u64, now: Instant) {
        self.settled = Some((version, now));
    }

    /// Abandons the change.
    pub(crate) fn stop(&mut self) {
        self.stage = Stage::Idle;
        self.stuck = None;
    }

    /// Stops collecting promises. A proposal stays open, because slow disks may still accept it.
    pub(crate) fn back_off(&mut self) {
        self.stuck = None;
        if matches!(self.stage, Stage::Preparing { .. }) {
            self.stage = Stage::Idle;
        }
    }

    /// True if the proposer has long made no progress: too many voters have promised to others, are unreachable or do
    /// not accept.
    pub(crate) fn is_stuck(&self, now: Instant) -> bool {
        self.stuck.is_some_and(|since| since + STUCK_AFTER <= now)
    }

    /// Records a promise. Returns the next step once there are enough promises. `next` builds the list that this node
    /// would propose.
    pub(crate) fn on_promise(
        &mut self,
        list: &VoterList,
        promise: ListPromise,
        next: impl FnOnce() -> Option<VoterList>,
        now: Instant,
    ) -> Option<Step> {
        let ListPromise { from, ballot, known, accepted } = promise;
        let Stage::Preparing { ballot: mine, promises } = &mut self.stage else { return None };
        if *mine != ballot {
            return None;
        }
        promises.insert(from, (known, accepted));
        let of_deciders = list.deciders().iter().filter_map(|node| promises.get(node));
        let versions: Vec<u64> = of_deciders.map(|(known, _)| *known).collect();
        let most = VoterList::majority(list.deciders().len());
        let before = self.settled.filter(|(version, _)| *version == list.version);
        // Promises from a majority count as progress while earlier grants expire. After that, only acceptance does.
        let may_propose = before.is_some_and(|(_, free)| now >= free);
        if !may_propose && versions.len() >= most {
            self.stuck = None;
        }
        // Count only the promises of nodes that know this version: the others have promised nothing about it.
        //
        // The next list may share no voter with `previous`, so leases under `previous` must be impossible first. A node
        // that knows this list refuses `previous` forever, and a majority of the deciders shares a voter with every
        // majority of `previous`. So it is enough that this majority knows the list; no other old voter must answer.
        if versions.iter().filter(|known| **known == list.version).count() < most {
            return None;
        }
        let over = if list.version == 1 { now } else { now + LIST_PAUSE };
        let (_, free) = *self.settled.insert(before.unwrap_or((list.version, over)));
        if now < free {
            return None;
        }
        let follows = |accepted: &&Accepted| accepted.list.version == list.version + 1;
        let all = promises.values().filter_map(|(_, accepted)| accepted.as_ref()).filter(follows);
        let begun = all.max_by_key(|accepted| accepted.ballot).map(|accepted| accepted.list.clone());
        // A node accepts only after it has promised. A list that only a minority accepts would be proposed forever.
        let can_be_chosen = |next: &VoterList| {
            let has_promised = |node: &&NodeId| promises.get(*node).is_some_and(|(known, _)| *known == list.version);
            next.voters.iter().filter(has_promised).count() >= VoterList::majority(next.voters.len())
        };
        // A sole voter may drop a list that it accepted: only it can publish the list, so no node knows it as chosen.
        let begun = begun.filter(|begun| list.voters.len() > 1 || can_be_chosen(begun));
        let next = begun.or_else(next).filter(can_be_chosen)?;
        let deciders = list.deciders().to_vec();
        let accepts = BTreeSet::new();
        self.stage = Stage::Proposing { ballot, list: next.clone(), deciders, accepts, until: now + LEASE };
        Some(Step::Propose(ballot, next))
    }

    /// Records that a node has the proposal on disk. Returns the next step once enough nodes have.
    pub(crate) fn on_accept(&mut self, from: NodeId, ballot: Ballot, version: u64, now: Instant) -> Option<Step> {
        let Stage::Proposing { ballot: mine, list, deciders, accepts, until } = &mut self.stage else { return None };
        // Ignore replies that arrive after the promises have expired.
        if *mine != ballot || version != list.version || now >= *until {
            return None;
        }
        accepts.insert(from);
        let has = |voters: &[NodeId]| {
            let count = voters.iter().filter(|node| accepts.contains(node)).count();
            count >= VoterList::majority(voters.len())
        };
        (has(deciders) && has(&list.voters)).then(|| Step::Chosen(list.clone()))
    }
}

/// All nodes that vote on whether a list is chosen: its voters and the previous ones.
pub(crate) fn participants(list: &VoterList) -> BTreeSet<NodeId> {
    list.voters.iter().chain(&list.previous).copied().collect()
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use dunlin_gossip::rng::{Rng, Seed};
    use dunlin_gossip::time::Duration;

    use super::*;

    fn node(n: u8) -> NodeId {
        NodeId([n; 16])
    }

    fn list(voters: &[u8]) -> VoterList {
        let voters: Vec<NodeId> = voters.iter().map(|n| node(*n)).collect();
        VoterList { version: 4, previous: voters.clone(), voters }
    }

    fn change(voters: &[u8], fit: &[u8], others: &[(u8, Fitness)]) -> Option<u8> {
        let mut nodes: BTreeMap<NodeId, Fitness> = fit.iter().map(|n| (node(*n), Fitness::Fit)).collect();
        nodes.extend(others.iter().map(|(n, fitness)| (node(*n), *fitness)));
        let fitness = |node: NodeId| nodes.get(&node).copied().unwrap_or(Fitness::Gone);
        let fit = nodes.keys().copied().filter(|node| fitness(*node) == Fitness::Fit);
        next_change(&list(voters), fitness, fit).map(|NodeId([n, ..])| n)
    }

    #[test]
    fn the_list_grows_to_seven_and_only_to_odd_numbers() {
        assert_eq!(change(&[1], &[1], &[]), None);
        assert_eq!(change(&[1], &[1, 2], &[]), None, "two voters tolerate no more failures than one");
        assert_eq!(change(&[1], &[1, 2, 3], &[]), Some(2));
        assert_eq!(change(&[1, 2], &[1, 2, 3], &[]), Some(3));
        assert_eq!(change(&[1, 2], &[1, 2], &[]), Some(2), "it shrinks again if there is no third node");
        assert_eq!(change(&[1, 2, 3], &[1, 2, 3, 4], &[]), None);
        assert_eq!(change(&[1, 2, 3, 4, 5, 6, 7], &[1, 2, 3, 4, 5, 6, 7, 8, 9], &[]), None);
        assert_eq!(change(&[1, 2, 3, 4], &[1, 3, 4], &[(2, Fitness::Silent)]), Some(2));
    }

    #[test]
    fn gone_voter_is_removed_and_unfit_voter_is_replaced() {
        assert_eq!(change(&[1, 2, 3], &[1, 3], &[]), Some(2), "no longer on the roster");
        assert_eq!(change(&[1, 2, 3], &[1, 3], &[(2, Fitness::Gone)]), Some(2));
        assert_eq!(change(&[1, 2, 3], &[1, 3], &[(2, Fitness::Unfit)]), None, "nobody could take its place");
        assert_eq!(change(&[1, 2, 3], &[1, 3], &[(2, Fitness::Silent)]), None);
        assert_eq!(change(&[1, 2, 3], &[1, 3, 4], &[(2, Fitness::Unfit)]), Some(2));
        assert_eq!(change(&[1], &[2], &[(1, Fitness::Unfit)]), Some(2), "a lone voter waits for the next");
        assert_eq!(change(&[1, 2], &[2], &[(1, Fitness::Unfit)]), Some(1));
        assert_eq!(change(&[1], &[], &[]), None);
    }

    /// A voter's reply to a request for a promise, after the promise is on disk.
    fn answer(voter: &mut Acceptor, ballot: Ballot, now: Instant) -> Result<Option<Accepted>, RefuseReason> {
        let accepted = voter.prepare(1, ballot, now)?.cloned();
        if let Some(promised) = voter.promise_to_persist(ballot) {
            voter.record_persisted(promised);
        }
        Ok(accepted)
    }

    /// Reboots a voter, which keeps only what is on its disk.
    fn boot(voter: &mut Acceptor) {
        *voter = Acceptor::new(voter.persisted(), voter.accepted().cloned());
    }

    /// A model with lost, duplicated and reordered messages, and with nodes that reboot. Each proposer wants a
    /// different list and counts its own ballots. No two lists of one version may be chosen.
    struct World {
        rng: Rng,
        now: Instant,
        base: VoterList,
        acceptors: Vec<Acceptor>,
        proposers: Vec<(u8, Proposer, VoterList)>,
        inbox: Vec<Envelope>,
        ballots: [u64; 3],
        chosen: Vec<VoterList>,
    }

    #[derive(Clone)]
    enum Envelope {
        Prepare(u8, Ballot),
        Promise(u8, Ballot, Option<Accepted>),
        Propose(u8, Ballot, VoterList),
        Accept(u8, Ballot),
    }

    impl World {
        fn new(seed: u64, base: &VoterList) -> Self {
            let proposers = [5, 0, 3].map(|n| base.toggled(node(n)));
            let proposers = proposers.into_iter().zip(0..).map(|(next, n)| (n, Proposer::new(), next)).collect();
            Self {
                rng: Seed(seed).split("voters").rng(),
                now: Instant::from_millis(100_000),
                base: base.clone(),
                acceptors: alloc::vec![Acceptor::default(); 6],
                proposers,
                inbox: Vec::new(),
                ballots: [0, 20, 40],
                chosen: Vec::new(),
            }
        }

        fn step(&mut self, which: usize, step: Step) {
            match step {
                Step::Prepare(ballot) => self.inbox.extend((0..6).map(|n| Envelope::Prepare(n, ballot))),
                Step::Propose(ballot, list) => {
                    self.inbox.extend((0..6).map(|n| Envelope::Propose(n, ballot, list.clone())));
                }
                Step::Chosen(list) => {
                    self.chosen.push(list);
                    self.proposers[which].1.stop();
                }
            }
        }

        fn deliver(&mut self, letter: Envelope) {
            let of = |ballot: &Ballot| usize::from(ballot.node.0[0]);
            match letter {
                Envelope::Prepare(n, ballot) => match answer(&mut self.acceptors[usize::from(n)], ballot, self.now) {
                    Ok(accepted) => self.inbox.push(Envelope::Promise(n, ballot, accepted)),
                    Err(RefuseReason::Ballot(number)) => {
                        let last = &mut self.ballots[of(&ballot)];
                        *last = number.max(*last);
                    }
                    Err(_) => {}
                },
                Envelope::Propose(n, ballot, list) => {
                    if self.acceptors[usize::from(n)].propose(ballot, &list, self.now) {
                        self.inbox.push(Envelope::Accept(n, ballot));
                    }
                }
                Envelope::Promise(n, ballot, accepted) => {
                    let base = self.base.clone();
                    let now = self.now;
                    let which = of(&ballot);
                    let (_, proposer, next) = &mut self.proposers[which];
                    let next = next.clone();
                    let step = proposer.on_promise(
                        &base,
                        ListPromise { from: node(n), ballot, known: 1, accepted },
                        || Some(next),
                        now,
                    );
                    if let Some(step) = step {
                        self.step(which, step);
                    }
                }
                Envelope::Accept(n, ballot) => {
                    let which = of(&ballot);
                    let step = self.proposers[which].1.on_accept(node(n), ballot, 2, self.now);
                    if let Some(step) = step {
                        self.step(which, step);
                    }
                }
            }
        }

        fn run(&mut self) {
            for _ in 0..400 {
                self.now += Duration::from_millis(self.rng.below(400));
                match self.rng.below(12) {
                    0 => {
                        let which = usize::try_from(self.rng.below(3)).unwrap_or(0);
                        self.ballots[which] += 1;
                        let number = self.ballots[which];
                        let author = node(self.proposers[which].0);
                        let ballot = Ballot { number, node: author, generation: Generation(1) };
                        let step = self.proposers[which].1.prepare(ballot, self.now);
                        self.step(which, step);
                    }
                    1 => {
                        let n = usize::try_from(self.rng.below(6)).unwrap_or(0);
                        boot(&mut self.acceptors[n]);
                    }
                    _ if self.inbox.is_empty() => {}
                    kind => {
                        let at = usize::try_from(self.rng.below(self.inbox.len() as u64)).unwrap_or(0);
                        let letter = if kind == 2 { self.inbox[at].clone() } else { self.inbox.swap_remove(at) };
                        if kind != 3 {
                            self.deliver(letter);
                        }
                    }
                }
            }
        }
    }

    /// Counts how often each of three proposers wins, and asserts that each run chooses only one list.
    fn wins(base: &VoterList, seeds: u64) -> [u32; 3] {
        let mut wins = [0; 3];
        for seed in 0..seeds {
            let mut world = World::new(seed, base);
            world.run();
            for chosen in &world.chosen {
                assert_eq!(*chosen, world.chosen[0], "seed {seed}");
            }
            if let Some(first) = world.chosen.first() {
                let which = world.proposers.iter().position(|(.., next)| next == first);
                wins[which.expect("a proposer wanted it")] += 1;
            }
        }
        wins
    }

    #[test]
    fn concurrent_proposers_choose_one_list() {
        let five = VoterList { version: 1, previous: Vec::new(), ..list(&[0, 1, 2, 3, 4]) };
        let wins = wins(&five, 4_000);
        assert!(wins.iter().all(|count| *count > 50), "{wins:?}");
    }

    #[test]
    fn concurrent_proposers_choose_one_list_when_newest_voter_is_no_decider() {
        for before in [&[0][..], &[0, 1, 2]] {
            let newest = u8::try_from(before.len()).unwrap_or(0);
            let grown = VoterList { version: 1, ..list(before).toggled(node(newest)) };
            let wins = wins(&grown, 1_000);
            assert!(wins.iter().all(|count| *count > 50), "{before:?}: {wins:?}");
        }
    }

    /// A list of the first four nodes.
    fn four() -> VoterList {
        VoterList { version: 1, previous: Vec::new(), ..list(&[0, 1, 2, 3]) }
    }

    /// A proposer tries to remove `out` from the four voters. The other three promise, and only those in `accepting`
    /// accept. Returns the proposed list, and whether it was chosen.
    fn attempt(
        voters: &mut [Acceptor],
        author: u8,
        number: u64,
        out: u8,
        accepting: &[u8],
        ms: u64,
    ) -> Result<(VoterList, bool), RefuseReason> {
        let ballot = Ballot { number, node: node(author), generation: Generation(1) };
        let base = four();
        let mut proposer = Proposer::new();
        let now = Instant::from_millis(ms);
        let mut step = proposer.prepare(ballot, now);
        for n in (0..4).filter(|n| *n != out) {
            let accepted = answer(&mut voters[usize::from(n)], ballot, now)?;
            let next = || Some(base.toggled(node(out)));
            step = proposer
                .on_promise(&base, ListPromise { from: node(n), ballot, known: 1, accepted }, next, now)
                .unwrap_or(step);
        }
        let Step::Propose(_, list) = step else { panic!("all have promised: {step:?}") };
        let mut is_chosen = false;
        for n in accepting {
            assert!(voters[usize::from(*n)].propose(ballot, &list, now));
            is_chosen |= proposer.on_accept(node(*n), ballot, 2, now).is_some();
        }
        Ok((list, is_chosen))
    }

    #[test]
    fn expired_promise_still_refuses_lower_ballots() {
        let mut voters = alloc::vec![Acceptor::default(); 4];
        let mut propose = |author, number, out, accepting: &[u8], ms| {
            attempt(&mut voters, author, number, out, accepting, ms).map(|(list, _)| list)
        };
        let first = four().toggled(node(1));
        let second = four().toggled(node(0));
        assert_eq!(propose(0, 1_000, 1, &[0], 1_000), Ok(first));
        assert_eq!(propose(1, 5, 0, &[1, 2, 3], 12_000), Err(RefuseReason::Ballot(1_000)));
        assert_eq!(propose(1, 1_001, 0, &[1, 2, 3], 14_000), Ok(second.clone()));
        assert_eq!(propose(0, 1_002, 1, &[0, 2, 3], 25_000), Ok(second), "the first proposer adopts the chosen list");
    }

    #[test]
    fn one_list_is_chosen_when_all_voters_reboot_between_proposers() {
        let mut voters = alloc::vec![Acceptor::default(); 4];
        let mut chosen = Vec::new();
        let mut decide = |author, mut number, out, accepting: &[u8], ms| {
            // A proposer that learns of a higher ballot retries above it.
            let (list, is_chosen) = loop {
                match attempt(&mut voters, author, number, out, accepting, ms) {
                    Ok(done) => break done,
                    Err(RefuseReason::Ballot(higher)) => number = higher + 1,
                    Err(why) => panic!("there is no other proposer: {why:?}"),
                }
            };
            chosen.extend(is_chosen.then_some(list));
            // The power fails everywhere.
            voters.iter_mut().for_each(boot);
        };
        decide(0, 1_000, 1, &[0], 1_000);
        decide(1, 5, 0, &[1, 2, 3], 12_000);
        // This proposer adopts the list that was accepted under the highest ballot.
        decide(0, 1_001, 1, &[0, 2, 3], 25_000);
        let second = four().toggled(node(0));
        assert_eq!(chosen, [second.clone(), second]);
    }

    #[test]
    fn accepted_list_refuses_lower_ballots_after_a_boot() {
        let ballot = |number| Ballot { number, node: node(1), generation: Generation(1) };
        let accepted = Accepted { ballot: ballot(9), list: list(&[1, 2, 3]).toggled(node(9)) };
        // This is the disk of an earlier build, which did not persist promises.
        let mut acceptor = Acceptor::new(Promised::default(), Some(accepted.clone()));
        let now = Instant::from_millis(1_000);
        assert_eq!(acceptor.prepare(4, ballot(8), now), Err(RefuseReason::Ballot(9)));
        assert_eq!(acceptor.prepare(4, ballot(10), now), Ok(Some(&accepted)));
    }

    #[test]
    fn proposer_without_promises_or_accepts_is_stuck_after_two_rounds() {
        let base = list(&[1, 2, 3]);
        let mut proposer = Proposer::new();
        let mut was_stuck = |number, ms, promise: &[u8]| {
            let ballot = Ballot { number, node: node(1), generation: Generation(1) };
            let now = Instant::from_millis(ms);
            let is_stuck = proposer.is_stuck(now);
            let _prepare = proposer.prepare(ballot, now);
            for n in promise {
                let next = || Some(base.toggled(node(3)));
                let _step = proposer.on_promise(
                    &base,
                    ListPromise { from: node(*n), ballot, known: 4, accepted: None },
                    next,
                    now,
                );
            }
            is_stuck
        };
        assert!(!was_stuck(1, 1_000, &[1]));
        assert!(!was_stuck(2, 3_000, &[1]));
        assert!(was_stuck(3, 5_000, &[1, 2]), "others may lack the one promise");
        assert!(!was_stuck(4, 9_000, &[1, 2]), "it has most of them, and waits for old grants to end");
        assert!(!was_stuck(5, 16_000, &[1, 2]));
        assert!(was_stuck(6, 20_000, &[1, 2]), "it has proposed, and nobody accepted");
    }

    #[test]
    fn accepts_after_backoff_count_until_promises_expire() {
        let base = VoterList { version: 1, previous: Vec::new(), ..list(&[1, 2, 3]) };
        let ballot = Ballot { number: 1, node: node(1), generation: Generation(1) };
        let next = base.toggled(node(9));
        let now = Instant::from_millis(1_000);
        for (ms, is_chosen) in [(10_999, true), (11_000, false)] {
            let mut proposer = Proposer::new();
            let _prepare = proposer.prepare(ballot, now);
            for n in [1, 2, 3] {
                let _step = proposer.on_promise(
                    &base,
                    ListPromise { from: node(n), ballot, known: 1, accepted: None },
                    || Some(next.clone()),
                    now,
                );
            }
            proposer.back_off();
            let steps = [1, 2, 3].map(|n| proposer.on_accept(node(n), ballot, 2, Instant::from_millis(ms)));
            assert_eq!(steps, [None, None, is_chosen.then(|| Step::Chosen(next.clone()))]);
        }
    }

    /// The list that node 1 proposes after these promises. Its earlier change was about `begun`, its new one `wanted`.
    fn proposed(base: &VoterList, begun: u8, wanted: u8, promises: &[u8]) -> Option<VoterList> {
        let ballot = |number| Ballot { number, node: node(1), generation: Generation(1) };
        let mut proposer = Proposer::new();
        let now = Instant::from_millis(1_000);
        let _prepare = proposer.prepare(ballot(2), now);
        promises.iter().find_map(|n| {
            let accepted = Accepted { ballot: ballot(1), list: base.toggled(node(begun)) };
            let accepted = (*n == 1 && begun != wanted).then_some(accepted);
            let next = || Some(base.toggled(node(wanted)));
            match proposer.on_promise(
                base,
                ListPromise { from: node(*n), ballot: ballot(2), known: base.version, accepted },
                next,
                now,
            )? {
                Step::Propose(_, list) => Some(list),
                Step::Prepare(_) | Step::Chosen(_) => None,
            }
        })
    }

    #[test]
    fn a_list_is_proposed_once_a_majority_of_it_has_promised() {
        let lone = VoterList::first(node(1));
        assert_eq!(proposed(&lone, 2, 2, &[1]), None, "the second node has not promised, and may be lost");
        assert_eq!(proposed(&lone, 2, 2, &[1, 2]), Some(lone.toggled(node(2))));
    }

    #[test]
    fn lost_second_voter_does_not_block_the_first() {
        let two = VoterList { version: 1, ..list(&[1]).toggled(node(2)) };
        assert_eq!(proposed(&two, 3, 3, &[1, 3]), Some(two.toggled(node(3))), "the third takes its place");
        assert_eq!(proposed(&two, 2, 2, &[1]), Some(two.toggled(node(2))), "there is no third");
        assert_eq!(proposed(&two, 3, 3, &[2, 3]), None, "the first voter may have grants outstanding");
    }

    #[test]
    fn only_a_sole_voter_drops_an_accepted_list() {
        let lone = VoterList::first(node(1));
        assert_eq!(proposed(&lone, 2, 3, &[1, 2]), Some(lone.toggled(node(2))));
        assert_eq!(proposed(&lone, 2, 3, &[1, 3]), Some(lone.toggled(node(3))), "the second is lost");
        let three = VoterList { version: 1, previous: Vec::new(), ..list(&[1, 2, 3]) };
        assert_eq!(proposed(&three, 3, 2, &[1, 3]), None, "the second may know it as chosen");
    }

    #[test]
    fn acceptor_that_knows_the_next_list_refuses_the_previous_version() {
        let ballot = |number| Ballot { number, node: node(1), generation: Generation(1) };
        let mut acceptor = Acceptor::default();
        let now = Instant::from_millis(1_000);
        assert_eq!(acceptor.prepare(4, ballot(1), now), Ok(None));
        assert!(acceptor.propose(ballot(1), &list(&[1, 2, 3]).toggled(node(9)), now));
        assert!(acceptor.learn(5), "it forgets the accepted list");
        assert_eq!(
            acceptor.prepare(4, ballot(2), now),
            Err(RefuseReason::List(5)),
            "it must not report that it accepted nothing"
        );
        assert_eq!(acceptor.prepare(5, ballot(3), now), Ok(None));
    }

    /// A node that is a voter in some versions of the list.
    #[derive(Clone)]
    struct Peer {
        /// True if it learns no more lists and answers no proposer, but still grants under the list that it knows.
        is_silent: bool,
        /// The lists that it has known, and since when.
        known: Vec<(u64, Instant)>,
    }

    /// Counts the voters of the previous list that may still grant under it, or have a grant outstanding.
    fn grantors(list: &VoterList, peers: &[Peer], now: Instant) -> usize {
        let refuses = |(known, since): &(u64, Instant)| *known >= list.version && *since + LEASE <= now;
        let may_grant = |NodeId([n, ..]): &&NodeId| !peers[usize::from(*n)].known.iter().any(refuses);
        list.previous.iter().filter(may_grant).count()
    }

    #[test]
    fn no_list_is_proposed_while_the_previous_list_could_still_grant() {
        let mut halves = 0;
        for seed in 0..500 {
            let mut rng = Seed(seed).split("lists").rng();
            let mut now = Instant::from_millis(100_000);
            let mut peers = alloc::vec![Peer { is_silent: false, known: Vec::from([(1, now)]) }; 7];
            let mut last = VoterList { version: 1, previous: Vec::new(), ..list(&[0, 1, 2, 3]) };
            let mut proposer = Proposer::new();
            for number in 1..300_u64 {
                now += Duration::from_millis(rng.below(1_000));
                let n = u8::try_from(rng.below(7)).unwrap_or(0);
                let kind = rng.below(8);
                let peer = &mut peers[usize::from(n)];
                peer.is_silent |= number.is_multiple_of(100);
                if kind < 3 && !peer.is_silent {
                    peer.known.push((last.version, now));
                }
                if kind < 6 {
                    continue;
                }
                let ballot = Ballot { number, node: node(0), generation: Generation(1) };
                let next = Some(last.toggled(node(n))).filter(|next| !next.voters.is_empty());
                let _prepare = proposer.prepare(ballot, now);
                let promise = |(n, peer): (u8, &Peer)| {
                    let known = peer.known.last().map_or(0, |(known, _)| *known);
                    proposer.on_promise(
                        &last,
                        ListPromise { from: node(n), ballot, known, accepted: None },
                        || next.clone(),
                        now,
                    )
                };
                let step = (0_u8..).zip(&peers).filter(|(_, peer)| !peer.is_silent).find_map(promise);
                let Some(Step::Propose(_, list)) = step else { continue };
                let may_grant = grantors(&last, &peers, now);
                let of = last.previous.len();
                assert!(may_grant < VoterList::majority(of), "seed {seed}: {may_grant} may grant under {last:?}");
                halves += usize::from(of > 0 && 2 * may_grant == of);
                let both = VoterList::majority(list.voters.len()) + VoterList::majority(list.previous.len());
                assert!(both > participants(&list).len(), "seed {seed}: majorities of {list:?} share nobody");
                last = list;
            }
        }
        assert!(halves > 50, "half of an even list may be lost: {halves}");
    }

    #[test]
    fn proposal_waits_until_grants_under_the_previous_list_expire() {
        let base = list(&[1, 2, 3]);
        let mut proposer = Proposer::new();
        let next = || Some(list(&[1, 2, 3]).toggled(node(9)));
        let mut ask = |number, ms, known: [u64; 3]| {
            let ballot = Ballot { number, node: node(1), generation: Generation(1) };
            let _prepare = proposer.prepare(ballot, Instant::from_millis(ms));
            let promise = |(n, known): (u8, u64)| {
                proposer.on_promise(
                    &base,
                    ListPromise { from: node(n), ballot, known, accepted: None },
                    next,
                    Instant::from_millis(ms),
                )
            };
            (1..).zip(known).filter_map(promise).next()
        };
        assert_eq!(ask(1, 1_000, [4, 3, 3]), None, "most do not know it yet");
        assert_eq!(ask(2, 2_000, [4, 4, 3]), None, "the pause begins now");
        assert_eq!(ask(3, 12_000, [4, 4, 3]), None);
        assert_matches!(ask(4, 13_000, [4, 4, 4]), Some(Step::Propose(..)));
        assert_eq!(ask(5, 14_000, [4, 5, 5]), None, "promises under a later list do not count");
    }
}
