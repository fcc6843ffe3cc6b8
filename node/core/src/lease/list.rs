//! The list of voters: which change it needs, and how the voters agree on one.
//!
//! Each version is one decree of Paxos among the voters of the version before. Who wants a change asks them for promises (which
//! are the lease on the list: a voter promises to one node at a time), takes over what any of them has accepted already, and
//! proposes; the change is chosen once a majority of the old list's [deciders](VoterList::deciders) and one of the new list have
//! it on disk, and only then written into the replicated state, where everybody learns it. A promise is on disk before it is
//! given, so that a voter that boots keeps lower ballots out as before. How long it lasts is in memory alone: who has booted
//! accepts nothing before it promises anew, so that whoever accepts has promised to that ballot and to no higher one since.
//!
//! **Nobody waits for ever.** Promises that are too few for one author may be those that another lacks. So whoever gets
//! nowhere asks no more for longer than they last, and the next one who asks finds them free.
//!
//! **Never two lists apart.** A version adds or removes one node, so majorities of two that follow each other share a voter, who
//! grants a replica once. A version after them may share nobody with the first: so before it is proposed, a majority of
//! the deciders of the second must know the second. One of these is in every majority of the first, and refuses the
//! first from then on; and every grant made before must be over.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::vec::Vec;

use dunlin_gossip::id::{Generation, NodeId};
use dunlin_gossip::model::{Accepted, Ballot, MAX_VOTERS, Promised, VoterList};
use dunlin_gossip::time::Instant;

use super::terms::{LEASE, LIST_PAUSE, STUCK};
use super::word::Why;

/// How a node is doing, as far as voting is concerned.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) enum Fitness {
    /// It may vote.
    Fit,
    /// It is not heard, for now.
    Silent,
    /// It has been down for long, or shall be emptied: another one should vote, if there is one.
    Unfit,
    /// It left, was removed or forgotten.
    Gone,
}

/// The node to add to a list, or to take out of it; none if it is as it should be.
///
/// Gone voters go. Unfit ones are replaced by nodes that are fit; a lone voter only after the next has come. The list grows up to
/// [`MAX_VOTERS`], but not to an even number and no further: of four voters three must be there, as of five.
///
/// `fit` are all who are fit, in the order in which they are asked. Two who do not vote yet are enough, so that a large
/// flock is not looked through.
pub(crate) fn next_change(
    list: &VoterList,
    fitness: impl Fn(NodeId) -> Fitness,
    fit: impl Iterator<Item = NodeId>,
) -> Option<NodeId> {
    let of = |wanted: Fitness| list.voters.iter().copied().find(|node| fitness(*node) == wanted);
    let size = list.voters.len();
    let mut spares = fit.filter(|node| !list.voters.contains(node));
    let (spare, second) = (spares.next(), spares.next());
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

/// With a promise the disk gets room for so many higher ballots: an author asks anew every 2 s, and answers that waited for
/// a slow disk each time would all come too late. A guess: where it has many leases, these use up hundreds a second.
const AHEAD: u64 = 1 << 16;

/// What a node has promised and accepted.
#[derive(Clone, Debug, Default)]
pub(crate) struct Acceptor {
    /// The highest ballot that it has answered, and until when nobody else gets a promise.
    promised: Option<(Ballot, Instant)>,
    /// What its disk has of that.
    kept: Promised,
    accepted: Option<Accepted>,
    /// The newest version that it knows as chosen.
    learnt: u64,
}

impl Acceptor {
    /// One that boots, with what its disk has.
    pub(crate) fn new(kept: Promised, accepted: Option<Accepted>) -> Self {
        let last = Ballot { number: kept.up_to, node: NodeId([u8::MAX; 16]), generation: Generation(u64::MAX) };
        // Earlier builds put no promises on disk.
        let highest = accepted.as_ref().map_or(last, |accepted| accepted.ballot.max(last));
        Self { promised: Some((highest, Instant::ZERO)), kept, accepted, learnt: 0 }
    }

    /// The number of the highest ballot that it has answered.
    pub(crate) fn highest(&self) -> u64 {
        self.promised.map_or(0, |(ballot, _)| ballot.number)
    }

    pub(crate) const fn accepted(&self) -> Option<&Accepted> {
        self.accepted.as_ref()
    }

    pub(crate) const fn kept(&self) -> Promised {
        self.kept
    }

    /// What has to be on disk before a promise to this ballot is given; none if it is.
    pub(crate) fn to_keep(&self, ballot: Ballot) -> Option<Promised> {
        (ballot.number > self.kept.up_to).then(|| Promised { up_to: ballot.number.saturating_add(AHEAD) })
    }

    /// It is on disk.
    pub(crate) const fn keep(&mut self, promised: Promised) {
        self.kept = promised;
    }

    /// A list of this version is known as chosen: what was accepted of it or of an earlier one is history. True if that was so.
    pub(crate) fn learn(&mut self, version: u64) -> bool {
        self.learnt = self.learnt.max(version);
        let is_over = self.accepted.as_ref().is_some_and(|accepted| accepted.list.version <= version);
        if is_over {
            self.accepted = None;
        }
        is_over
    }

    /// Somebody would change the list of a version. The answer waits for the disk, if there is anything
    /// [`to_keep`](Self::to_keep).
    pub(crate) fn prepare(&mut self, version: u64, ballot: Ballot, now: Instant) -> Result<Option<&Accepted>, Why> {
        // The list after it is chosen, and what was accepted of that is forgotten: an author who does not know it yet
        // must not hear that there was nothing.
        if version < self.learnt {
            return Err(Why::List(self.learnt));
        }
        if let Some((other, until)) = self.promised {
            if until > now && other.node != ballot.node {
                return Err(Why::Held(other.node));
            }
            // Also once that promise is over: a few may have accepted a list under it, and whoever asks later takes
            // over what was accepted under the highest ballot. That has to be what is chosen now.
            if ballot < other {
                return Err(Why::Ballot(other.number));
            }
        }
        self.promised = Some((ballot, now + LEASE));
        Ok(self.accepted.as_ref())
    }

    /// Somebody proposes a list. True if it is to be put on disk; the answer follows then.
    pub(crate) fn propose(&mut self, ballot: Ballot, list: &VoterList, now: Instant) -> bool {
        let is_promised = self.promised.is_some_and(|(promised, until)| promised == ballot && until > now);
        if is_promised {
            self.accepted = Some(Accepted { ballot, list: list.clone() });
        }
        is_promised
    }
}

/// What the author of a change does next.
#[derive(Clone, PartialEq, Eq, Debug)]
pub(crate) enum Step {
    /// Ask for promises under this ballot.
    Prepare(Ballot),
    /// Propose this.
    Propose(Ballot, VoterList),
    /// It is chosen: write it down for everybody.
    Chosen(VoterList),
}

#[derive(Clone, Debug)]
enum Stage {
    Idle,
    Preparing { ballot: Ballot, promises: BTreeMap<NodeId, (u64, Option<Accepted>)> },
    Proposing { ballot: Ballot, list: VoterList, deciders: Vec<NodeId>, accepts: BTreeSet<NodeId>, until: Instant },
}

/// A change that this node wants.
#[derive(Clone, Debug)]
pub(crate) struct Proposer {
    stage: Stage,
    /// The version of the list that is to change, and when all that was granted under the one before the last is over.
    settled: Option<(u64, Instant)>,
    /// Since when it asks and gets nowhere.
    stuck: Option<Instant>,
}

impl Proposer {
    pub(crate) const fn new() -> Self {
        Self { stage: Stage::Idle, settled: None, stuck: None }
    }

    /// Begins anew, under a new ballot.
    pub(crate) fn prepare(&mut self, ballot: Ballot, now: Instant) -> Step {
        self.stage = Stage::Preparing { ballot, promises: BTreeMap::new() };
        self.stuck.get_or_insert(now);
        Step::Prepare(ballot)
    }

    /// Nothing is left by now of what was granted before this version.
    pub(crate) const fn settle(&mut self, version: u64, now: Instant) {
        self.settled = Some((version, now));
    }

    /// It is not wanted any more, or not now.
    pub(crate) fn stop(&mut self) {
        (self.stage, self.stuck) = (Stage::Idle, None);
    }

    /// It asks no more for a while. What it has proposed stands: disks may take longer than it has patience.
    pub(crate) fn let_go(&mut self) {
        self.stuck = None;
        if matches!(self.stage, Stage::Preparing { .. }) {
            self.stage = Stage::Idle;
        }
    }

    /// True if it has asked for long, and too many have promised to others, are not reached or do not accept.
    pub(crate) fn is_stuck(&self, now: Instant) -> bool {
        self.stuck.is_some_and(|since| since + STUCK <= now)
    }

    /// Somebody promises, knows the list of a version, and has accepted another. What follows, if that was enough; `next` is what
    /// this node would propose.
    pub(crate) fn promised(
        &mut self,
        list: &VoterList,
        (from, ballot): (NodeId, Ballot),
        known: u64,
        accepted: Option<Accepted>,
        next: impl FnOnce() -> Option<VoterList>,
        now: Instant,
    ) -> Option<Step> {
        let Stage::Preparing { ballot: mine, promises } = &mut self.stage else { return None };
        if *mine != ballot {
            return None;
        }
        promises.insert(from, (known, accepted));
        let of_deciders = list.deciders().iter().filter_map(|node| promises.get(node));
        let versions: Vec<u64> = of_deciders.map(|(known, _)| *known).collect();
        let most = VoterList::majority(list.deciders().len());
        let before = self.settled.filter(|(version, _)| *version == list.version);
        // Of whom most have promised to nobody else, that one gets on; once it may propose they have to accept, too.
        let may_propose = before.is_some_and(|(_, free)| now >= free);
        if !may_propose && versions.len() >= most {
            self.stuck = None;
        }
        // Who knows a later list has promised nothing about this one.
        //
        // The next list may share nobody with `previous`, so by then nobody may get a lease under that one. For this it
        // is enough that those of `previous` who do not know this list are fewer than a majority of it: whoever knows
        // this list refuses the older one for good. They are fewer as soon as a majority of the deciders knows it,
        // which shares a voter with every majority of `previous`. So nobody else of `previous` has to answer.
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
        // Who has promised nothing accepts nothing, and what others accept meanwhile has to be proposed ever after.
        let can_be_chosen = |next: &VoterList| {
            let has_promised = |node: &&NodeId| promises.get(*node).is_some_and(|(known, _)| *known == list.version);
            next.voters.iter().filter(has_promised).count() >= VoterList::majority(next.voters.len())
        };
        // A lone voter alone writes the list after its own: while it has not, nobody can know that one as chosen.
        let begun = begun.filter(|begun| list.voters.len() > 1 || can_be_chosen(begun));
        let next = begun.or_else(next).filter(can_be_chosen)?;
        let (deciders, accepts) = (list.deciders().to_vec(), BTreeSet::new());
        self.stage = Stage::Proposing { ballot, list: next.clone(), deciders, accepts, until: now + LEASE };
        Some(Step::Propose(ballot, next))
    }

    /// Somebody has it on disk. What follows, if that was enough.
    pub(crate) fn accepted(&mut self, from: NodeId, ballot: Ballot, version: u64, now: Instant) -> Option<Step> {
        let Stage::Proposing { ballot: mine, list, deciders, accepts, until } = &mut self.stage else { return None };
        // Voters of earlier builds who have booted since may have agreed on something else, under a lower ballot: words
        // that were on their way for that long must not decide against it.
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

/// Everybody who has a say in whether a list is chosen.
pub(crate) fn concerned(list: &VoterList) -> BTreeSet<NodeId> {
    list.voters.iter().chain(&list.previous).copied().collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use dunlin_gossip::rng::{Rng, Seed};
    use dunlin_gossip::time::Duration;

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
        assert_eq!(change(&[1], &[1, 2], &[]), None, "two voters bear no more than one");
        assert_eq!(change(&[1], &[1, 2, 3], &[]), Some(2));
        assert_eq!(change(&[1, 2], &[1, 2, 3], &[]), Some(3));
        assert_eq!(change(&[1, 2], &[1, 2], &[]), Some(2), "and back, if there is nobody else after all");
        assert_eq!(change(&[1, 2, 3], &[1, 2, 3, 4], &[]), None);
        assert_eq!(change(&[1, 2, 3, 4, 5, 6, 7], &[1, 2, 3, 4, 5, 6, 7, 8, 9], &[]), None);
        assert_eq!(change(&[1, 2, 3, 4], &[1, 3, 4], &[(2, Fitness::Silent)]), Some(2));
    }

    #[test]
    fn who_is_gone_goes_and_who_is_unfit_is_replaced() {
        assert_eq!(change(&[1, 2, 3], &[1, 3], &[]), Some(2), "not rostered any more");
        assert_eq!(change(&[1, 2, 3], &[1, 3], &[(2, Fitness::Gone)]), Some(2));
        assert_eq!(change(&[1, 2, 3], &[1, 3], &[(2, Fitness::Unfit)]), None, "nobody could take its place");
        assert_eq!(change(&[1, 2, 3], &[1, 3], &[(2, Fitness::Silent)]), None);
        assert_eq!(change(&[1, 2, 3], &[1, 3, 4], &[(2, Fitness::Unfit)]), Some(2));
        assert_eq!(change(&[1], &[2], &[(1, Fitness::Unfit)]), Some(2), "a lone voter waits for the next");
        assert_eq!(change(&[1, 2], &[2], &[(1, Fitness::Unfit)]), Some(1));
        assert_eq!(change(&[1], &[], &[]), None);
    }

    /// A voter's answer, once its disk has the promise.
    fn answer(voter: &mut Acceptor, ballot: Ballot, now: Instant) -> Result<Option<Accepted>, Why> {
        let accepted = voter.prepare(1, ballot, now)?.cloned();
        voter.to_keep(ballot).into_iter().for_each(|promised| voter.keep(promised));
        Ok(accepted)
    }

    /// It boots, and has what its disk has.
    fn boot(voter: &mut Acceptor) {
        *voter = Acceptor::new(voter.kept(), voter.accepted().cloned());
    }

    /// A network of words that are lost, doubled and overtaken, of nodes that boot, and of authors who each want another
    /// list and count ballots for themselves: whatever happens, no two lists of one version are chosen.
    struct World {
        rng: Rng,
        now: Instant,
        base: VoterList,
        acceptors: Vec<Acceptor>,
        proposers: Vec<(u8, Proposer, VoterList)>,
        inbox: Vec<Letter>,
        ballots: [u64; 3],
        chosen: Vec<VoterList>,
    }

    #[derive(Clone)]
    enum Letter {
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
                Step::Prepare(ballot) => self.inbox.extend((0..6).map(|n| Letter::Prepare(n, ballot))),
                Step::Propose(ballot, list) => {
                    self.inbox.extend((0..6).map(|n| Letter::Propose(n, ballot, list.clone())));
                }
                Step::Chosen(list) => {
                    self.chosen.push(list);
                    self.proposers[which].1.stop();
                }
            }
        }

        fn deliver(&mut self, letter: Letter) {
            let of = |ballot: &Ballot| usize::from(ballot.node.0[0]);
            match letter {
                Letter::Prepare(n, ballot) => match answer(&mut self.acceptors[usize::from(n)], ballot, self.now) {
                    Ok(accepted) => self.inbox.push(Letter::Promise(n, ballot, accepted)),
                    Err(Why::Ballot(number)) => {
                        let last = &mut self.ballots[of(&ballot)];
                        *last = number.max(*last);
                    }
                    Err(_) => {}
                },
                Letter::Propose(n, ballot, list) => {
                    if self.acceptors[usize::from(n)].propose(ballot, &list, self.now) {
                        self.inbox.push(Letter::Accept(n, ballot));
                    }
                }
                Letter::Promise(n, ballot, accepted) => {
                    let (mut base, now, which) = (self.base.clone(), self.now, of(&ballot));
                    if which == 2 {
                        // This author is of an earlier build, which needs a majority of all voters.
                        base.previous.clear();
                    }
                    let (_, proposer, next) = &mut self.proposers[which];
                    let next = next.clone();
                    let step = proposer.promised(&base, (node(n), ballot), 1, accepted, || Some(next), now);
                    step.into_iter().for_each(|step| self.step(which, step));
                }
                Letter::Accept(n, ballot) => {
                    let which = of(&ballot);
                    let step = self.proposers[which].1.accepted(node(n), ballot, 2, self.now);
                    step.into_iter().for_each(|step| self.step(which, step));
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
                        let (number, author) = (self.ballots[which], node(self.proposers[which].0));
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

    /// How often each of three authors changes this list first. No other change is chosen beside it.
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
                wins[which.expect("somebody wanted it")] += 1;
            }
        }
        wins
    }

    #[test]
    fn of_changes_at_once_one_wins() {
        let five = VoterList { version: 1, previous: Vec::new(), ..list(&[0, 1, 2, 3, 4]) };
        let wins = wins(&five, 4_000);
        assert!(wins.iter().all(|count| *count > 50), "{wins:?}");
    }

    #[test]
    fn one_wins_also_where_the_newest_voter_has_no_say() {
        for before in [&[0][..], &[0, 1, 2]] {
            let newest = u8::try_from(before.len()).unwrap_or(0);
            let grown = VoterList { version: 1, ..list(before).toggled(node(newest)) };
            let wins = wins(&grown, 1_000);
            assert!(wins.iter().all(|count| *count > 50), "{before:?}: {wins:?}");
        }
    }

    /// The list that the first four nodes are to change.
    fn four() -> VoterList {
        VoterList { version: 1, previous: Vec::new(), ..list(&[0, 1, 2, 3]) }
    }

    /// An author asks all of these four but the one whom it would have out of the list; only some accept what it
    /// proposes. What that is, and whether it is chosen.
    fn attempt(
        voters: &mut [Acceptor],
        (author, number): (u8, u64),
        out: u8,
        accepting: &[u8],
        ms: u64,
    ) -> Result<(VoterList, bool), Why> {
        let ballot = Ballot { number, node: node(author), generation: Generation(1) };
        let (base, mut proposer, now) = (four(), Proposer::new(), Instant::from_millis(ms));
        let mut step = proposer.prepare(ballot, now);
        for n in (0..4).filter(|n| *n != out) {
            let accepted = answer(&mut voters[usize::from(n)], ballot, now)?;
            let next = || Some(base.toggled(node(out)));
            step = proposer.promised(&base, (node(n), ballot), 1, accepted, next, now).unwrap_or(step);
        }
        let Step::Propose(_, list) = step else { panic!("all have promised: {step:?}") };
        let mut is_chosen = false;
        for n in accepting {
            assert!(voters[usize::from(*n)].propose(ballot, &list, now));
            is_chosen |= proposer.accepted(node(*n), ballot, 2, now).is_some();
        }
        Ok((list, is_chosen))
    }

    #[test]
    fn a_promise_that_is_over_still_keeps_lower_ballots_out() {
        let mut voters = alloc::vec![Acceptor::default(); 4];
        let mut propose = |author, number, out, accepting: &[u8], ms| {
            attempt(&mut voters, (author, number), out, accepting, ms).map(|(list, _)| list)
        };
        let (first, second) = (four().toggled(node(1)), four().toggled(node(0)));
        assert_eq!(propose(0, 1_000, 1, &[0], 1_000), Ok(first));
        assert_eq!(propose(1, 5, 0, &[1, 2, 3], 12_000), Err(Why::Ballot(1_000)));
        assert_eq!(propose(1, 1_001, 0, &[1, 2, 3], 14_000), Ok(second.clone()));
        assert_eq!(propose(0, 1_002, 1, &[0, 2, 3], 25_000), Ok(second), "whatever the first author had begun");
    }

    #[test]
    fn one_list_is_chosen_though_all_voters_boot_between_two_authors() {
        let (mut voters, mut chosen) = (alloc::vec![Acceptor::default(); 4], Vec::new());
        let mut decide = |author, mut number, out, accepting: &[u8], ms| {
            // Who hears of a higher ballot asks again above it.
            let (list, is_chosen) = loop {
                match attempt(&mut voters, (author, number), out, accepting, ms) {
                    Ok(done) => break done,
                    Err(Why::Ballot(higher)) => number = higher + 1,
                    Err(why) => panic!("nobody else asks: {why:?}"),
                }
            };
            chosen.extend(is_chosen.then_some(list));
            // The power fails everywhere.
            voters.iter_mut().for_each(boot);
        };
        decide(0, 1_000, 1, &[0], 1_000);
        decide(1, 5, 0, &[1, 2, 3], 12_000);
        // It would take over what was accepted under the highest ballot.
        decide(0, 1_001, 1, &[0, 2, 3], 25_000);
        let second = four().toggled(node(0));
        assert_eq!(chosen, [second.clone(), second]);
    }

    #[test]
    fn what_is_accepted_keeps_lower_ballots_out_after_a_boot() {
        let ballot = |number| Ballot { number, node: node(1), generation: Generation(1) };
        let accepted = Accepted { ballot: ballot(9), list: list(&[1, 2, 3]).toggled(node(9)) };
        // As an earlier build left it, which put no promises on disk.
        let mut acceptor = Acceptor::new(Promised::default(), Some(accepted.clone()));
        let now = Instant::from_millis(1_000);
        assert_eq!(acceptor.prepare(4, ballot(8), now), Err(Why::Ballot(9)));
        assert_eq!(acceptor.prepare(4, ballot(10), now), Ok(Some(&accepted)));
    }

    #[test]
    fn who_lacks_promises_or_is_not_accepted_is_stuck_after_two_rounds() {
        let (base, mut proposer) = (list(&[1, 2, 3]), Proposer::new());
        let mut was_stuck = |number, ms, promise: &[u8]| {
            let ballot = Ballot { number, node: node(1), generation: Generation(1) };
            let now = Instant::from_millis(ms);
            let is_stuck = proposer.is_stuck(now);
            let _prepare = proposer.prepare(ballot, now);
            for n in promise {
                let next = || Some(base.toggled(node(3)));
                let _step = proposer.promised(&base, (node(*n), ballot), 4, None, next, now);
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
    fn who_accepts_after_the_author_let_go_counts_as_long_as_promises_last() {
        let base = VoterList { version: 1, previous: Vec::new(), ..list(&[1, 2, 3]) };
        let ballot = Ballot { number: 1, node: node(1), generation: Generation(1) };
        let (next, now) = (base.toggled(node(9)), Instant::from_millis(1_000));
        for (ms, is_chosen) in [(10_999, true), (11_000, false)] {
            let mut proposer = Proposer::new();
            let _prepare = proposer.prepare(ballot, now);
            for n in [1, 2, 3] {
                let _step = proposer.promised(&base, (node(n), ballot), 1, None, || Some(next.clone()), now);
            }
            proposer.let_go();
            let steps = [1, 2, 3].map(|n| proposer.accepted(node(n), ballot, 2, Instant::from_millis(ms)));
            assert_eq!(steps, [None, None, is_chosen.then(|| Step::Chosen(next.clone()))]);
        }
    }

    /// What the first node proposes once these promised: it began to add or remove one node, and wants another now.
    fn proposed(base: &VoterList, (begun, wanted): (u8, u8), promises: &[u8]) -> Option<VoterList> {
        let ballot = |number| Ballot { number, node: node(1), generation: Generation(1) };
        let (mut proposer, now) = (Proposer::new(), Instant::from_millis(1_000));
        let _prepare = proposer.prepare(ballot(2), now);
        promises.iter().find_map(|n| {
            let accepted = Accepted { ballot: ballot(1), list: base.toggled(node(begun)) };
            let accepted = Some(accepted).filter(|_| *n == 1 && begun != wanted);
            let next = || Some(base.toggled(node(wanted)));
            match proposer.promised(base, (node(*n), ballot(2)), base.version, accepted, next, now)? {
                Step::Propose(_, list) => Some(list),
                Step::Prepare(_) | Step::Chosen(_) => None,
            }
        })
    }

    #[test]
    fn a_list_is_proposed_once_a_majority_of_it_has_promised() {
        let lone = VoterList::first(node(1));
        assert_eq!(proposed(&lone, (2, 2), &[1]), None, "the second may have booted only just, and be lost for good");
        assert_eq!(proposed(&lone, (2, 2), &[1, 2]), Some(lone.toggled(node(2))));
    }

    #[test]
    fn a_second_voter_that_is_lost_keeps_the_first_from_nothing() {
        let two = VoterList { version: 1, ..list(&[1]).toggled(node(2)) };
        assert_eq!(proposed(&two, (3, 3), &[1, 3]), Some(two.toggled(node(3))), "the third takes its place");
        assert_eq!(proposed(&two, (2, 2), &[1]), Some(two.toggled(node(2))), "there is no third");
        assert_eq!(proposed(&two, (3, 3), &[2, 3]), None, "the first may have granted what they would grant");
    }

    #[test]
    fn only_a_lone_voter_gives_up_what_it_has_begun() {
        let lone = VoterList::first(node(1));
        assert_eq!(proposed(&lone, (2, 3), &[1, 2]), Some(lone.toggled(node(2))));
        assert_eq!(proposed(&lone, (2, 3), &[1, 3]), Some(lone.toggled(node(3))), "the second is lost");
        let three = VoterList { version: 1, previous: Vec::new(), ..list(&[1, 2, 3]) };
        assert_eq!(proposed(&three, (3, 2), &[1, 3]), None, "the second may know it as chosen");
    }

    #[test]
    fn who_knows_the_next_list_promises_nothing_about_what_follows_the_last() {
        let ballot = |number| Ballot { number, node: node(1), generation: Generation(1) };
        let (mut acceptor, now) = (Acceptor::default(), Instant::from_millis(1_000));
        assert_eq!(acceptor.prepare(4, ballot(1), now), Ok(None));
        assert!(acceptor.propose(ballot(1), &list(&[1, 2, 3]).toggled(node(9)), now));
        assert!(acceptor.learn(5), "what it has accepted is history");
        assert_eq!(acceptor.prepare(4, ballot(2), now), Err(Why::List(5)), "but it has accepted something");
        assert_eq!(acceptor.prepare(5, ballot(3), now), Ok(None));
    }

    /// One who votes at times.
    #[derive(Clone)]
    struct Peer {
        /// It hears of no list any more and answers no author, but grants on under the list that it knows.
        is_silent: bool,
        /// The lists that it has known, and since when.
        known: Vec<(u64, Instant)>,
    }

    /// How many voters of the list before this one may have granted a replica under it, or still grant it.
    fn grantors(list: &VoterList, peers: &[Peer], now: Instant) -> usize {
        let refuses = |(known, since): &(u64, Instant)| *known >= list.version && *since + LEASE <= now;
        let may_grant = |NodeId([n, ..]): &&NodeId| !peers[usize::from(*n)].known.iter().any(refuses);
        list.previous.iter().filter(may_grant).count()
    }

    #[test]
    fn no_list_comes_while_the_one_before_the_last_could_grant_whoever_is_lost() {
        let mut halves = 0;
        for seed in 0..500 {
            let (mut rng, mut now) = (Seed(seed).split("lists").rng(), Instant::from_millis(100_000));
            let mut peers = alloc::vec![Peer { is_silent: false, known: Vec::from([(1, now)]) }; 7];
            let mut last = VoterList { version: 1, previous: Vec::new(), ..list(&[0, 1, 2, 3]) };
            let mut proposer = Proposer::new();
            for number in 1..300_u64 {
                now += Duration::from_millis(rng.below(1_000));
                let (n, kind) = (u8::try_from(rng.below(7)).unwrap_or(0), rng.below(8));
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
                    proposer.promised(&last, (node(n), ballot), known, None, || next.clone(), now)
                };
                let step = (0_u8..).zip(&peers).filter(|(_, peer)| !peer.is_silent).find_map(promise);
                let Some(Step::Propose(_, list)) = step else { continue };
                let (may_grant, of) = (grantors(&last, &peers, now), last.previous.len());
                assert!(may_grant < VoterList::majority(of), "seed {seed}: {may_grant} may grant under {last:?}");
                halves += usize::from(of > 0 && 2 * may_grant == of);
                let both = VoterList::majority(list.voters.len()) + VoterList::majority(list.previous.len());
                assert!(both > concerned(&list).len(), "seed {seed}: majorities of {list:?} share nobody");
                last = list;
            }
        }
        assert!(halves > 50, "half of an even list may be lost: {halves}");
    }

    #[test]
    fn a_list_waits_until_grants_under_the_one_before_the_last_are_over() {
        let base = list(&[1, 2, 3]);
        let mut proposer = Proposer::new();
        let next = || Some(list(&[1, 2, 3]).toggled(node(9)));
        let mut ask = |number, ms, known: [u64; 3]| {
            let ballot = Ballot { number, node: node(1), generation: Generation(1) };
            let _prepare = proposer.prepare(ballot, Instant::from_millis(ms));
            let promise = |(n, known): (u8, u64)| {
                proposer.promised(&base, (node(n), ballot), known, None, next, Instant::from_millis(ms))
            };
            (1..).zip(known).filter_map(promise).next()
        };
        assert_eq!(ask(1, 1_000, [4, 3, 3]), None, "most do not know it yet");
        assert_eq!(ask(2, 2_000, [4, 4, 3]), None, "from now on it counts");
        assert_eq!(ask(3, 12_000, [4, 4, 3]), None);
        assert!(matches!(ask(4, 13_000, [4, 4, 4]), Some(Step::Propose(..))));
        assert_eq!(ask(5, 14_000, [4, 5, 5]), None, "who knows a later list promises nothing about this one");
    }
}
