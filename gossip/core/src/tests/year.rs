//! Simulates a year of churn on one state and checks that its size does not grow with history. The cluster has 200
//! nodes. 1,000 nodes join and leave, and 10,000 stacks, each with a job, are deployed and removed.
//!
//! Every node's records go through the real staging (`State::held_by`) and the real merge. There is no network, because
//! all nodes of a converged cluster have the same state. The writes of two days fall into one hour, so a year takes 183
//! rounds.

use std::assert_matches;
use std::collections::BTreeMap;

use crate::hash::mix;
use crate::id::{Actor, Generation, NodeId};
use crate::model::{AllocId, Removal, RemovalKind, Requester};
use crate::state::{AwayReport, Merge, State};
use crate::time::{Duration, Instant, Wall};
use crate::wire::{Class, Kind, Record, RecordId, codec};

const NODES: usize = 200;
const ROUNDS: u64 = 183;
/// Days per round.
const STEP: u64 = 2;
const CYCLES: u64 = 56;
const DAY_MS: u64 = 86_400_000;
const MONTH: Duration = Duration::from_secs(30 * 86_400);
const EPOCH: u64 = 20_000 * DAY_MS;

struct Year {
    state: State,
    day: u64,
    wall: u64,
    members: Vec<Actor>,
    /// The nodes that are down but not yet forgotten, and the day on which each went down.
    gone: BTreeMap<NodeId, u64>,
    removed: usize,
    names: u64,
    random: u64,
    longest_context: usize,
}

impl Year {
    fn new() -> Self {
        let first = actor(0, EPOCH);
        let mut year = Self {
            state: State::new(first),
            day: 0,
            wall: EPOCH,
            members: Vec::new(),
            gone: BTreeMap::new(),
            removed: 0,
            names: 0,
            random: 1,
            longest_context: 0,
        };
        (0..NODES).for_each(|_| year.join());
        year
    }

    fn draw(&mut self, below: usize) -> usize {
        self.random = mix(self.random, 7);
        usize::try_from(self.random >> 8).unwrap_or(0) % below
    }

    fn merge_record(&mut self, record: Record) {
        let merge = self.state.merge(record.clone(), Wall(self.wall));
        assert_matches!(merge, Merge::Changed { .. }, "{record:?}: {merge:?}");
    }

    fn write_actual(&mut self, who: Actor, id: RecordId, payload: Option<&[u8]>) {
        self.wall += 1;
        let record = self.state.held_by(who).stage_actual(Wall(self.wall), id, payload);
        self.merge_record(record);
    }

    fn write_desired(&mut self, who: Actor, writes: &[(RecordId, Option<Vec<u8>>)]) {
        self.wall += 1;
        let (_, records) = self.state.held_by(who).stage_desired(Wall(self.wall), &Requester::default(), writes);
        for record in records {
            let seen = record.context().map_or(0, |context| context.seen.len());
            self.longest_context = self.longest_context.max(seen);
            self.merge_record(record);
        }
    }

    fn join(&mut self) {
        let who = actor(self.names, self.wall);
        self.names += 1;
        let by = self.members.first().copied().unwrap_or(who);
        let entry = self.state.held_by(by).stage_fact(Wall(self.wall), RecordId::roster(who.node), &[1; 600]);
        self.merge_record(entry);
        self.write_actual(who, RecordId::header(who.node), Some(&[2; 200]));
        self.members.push(who);
    }

    /// Takes a node out permanently: it goes down silently, or an operator removes it (`dunlin node rm`). The first
    /// node stays, because it owns this state.
    fn depart(&mut self, is_removed: bool) {
        let at = 1 + self.draw(self.members.len() - 1);
        let who = self.members.swap_remove(at);
        if is_removed {
            let by = self.members[0];
            self.wall += 1;
            let node = who.node;
            let kind = RemovalKind::Revoked;
            let at = Wall(self.wall);
            let removal = codec::encode(&Removal { node, kind, by: by.node, at, token: None });
            let fact = self.state.held_by(by).stage_fact(at, RecordId::removal(node), &removal);
            self.merge_record(fact);
            self.removed += 1;
        } else {
            self.gone.insert(who.node, self.day);
        }
    }

    /// Deploys a stack, runs its two replicas on random nodes, finishes its job, and removes it.
    fn cycle(&mut self, n: u64) {
        let at = self.draw(self.members.len());
        let who = self.members[at];
        let desired = |kind: Kind| RecordId::new(Class::ManyWriters, kind, format!("stack-{n}").as_bytes());
        let both = |value: Option<Vec<u8>>| [(desired(Kind::SERVICE), value.clone()), (desired(Kind::STACK), value)];
        self.write_desired(who, &both(Some(vec![3; 300])));
        for replica in 0..2 {
            let at = self.draw(self.members.len());
            let on = self.members[at];
            let id = RecordId::allocation(on.node, AllocId(n * 2 + replica));
            self.write_actual(on, id.clone(), Some(&[4; 150]));
            self.write_actual(on, id, None);
        }
        let end = RecordId::new(Class::ManyWriters, Kind::FINISH, format!("stack-{n}/job.1").as_bytes());
        self.write_desired(who, &[(end.clone(), Some(vec![5; 100]))]);
        // One service exists all year, and every node changes it occasionally.
        self.write_desired(
            who,
            &[(RecordId::new(Class::ManyWriters, Kind::SERVICE, b"shared"), Some(n.to_be_bytes().to_vec()))],
        );
        self.write_desired(who, &both(None));
        // One node later deletes the job's result for the whole cluster.
        self.write_desired(self.members[0], &[(end, None)]);
    }

    /// Ends a round: all nodes report absences and publish their hours, overdue nodes are forgotten, and garbage is
    /// collected.
    fn end_round(&mut self) {
        self.day += STEP;
        self.wall = EPOCH + self.day * DAY_MS;
        if self.day.is_multiple_of(10) {
            self.count_and_forget();
        }
        for who in self.members.clone() {
            let closed = self.state.held_by(who).publish_hours(Wall(self.wall));
            if let Some(record) = closed {
                self.merge_record(record);
            }
        }
        if let Some(settled) = self.state.settle() {
            self.merge_record(settled);
        }
        let now = Instant::from_millis(self.day * DAY_MS);
        let _noted = self.state.collect(now);
        let _dropped = self.state.collect(now + Duration::from_secs(600));
    }

    fn count_and_forget(&mut self) {
        let away: Vec<(NodeId, u64)> =
            self.gone.iter().map(|(node, since)| (*node, (self.day - since) * 86_400)).collect();
        let away = codec::encode(&AwayReport { nodes: away });
        for who in self.members.clone() {
            self.write_actual(who, RecordId::new(Class::OneWriter, Kind::AWAY, &who.node.0), Some(&away));
        }
        for node in self.state.overdue(MONTH) {
            let tombstone = self.state.held_by(self.members[0]).stage_forgetting(Wall(self.wall), node);
            self.merge_record(tombstone);
            self.gone.remove(&node);
        }
    }

    fn bytes(&self) -> usize {
        self.state.snapshot().records().map(|record| record.bytes().len()).sum()
    }

    fn count(&self, which: impl Fn(&Record) -> bool) -> usize {
        self.state.snapshot().records().filter(|record| which(record)).count()
    }
}

fn actor(n: u64, generation: u64) -> Actor {
    let mut id = [0; 16];
    id[..8].copy_from_slice(&mix(n, 1).to_be_bytes());
    id[8..].copy_from_slice(&mix(n, 2).to_be_bytes());
    Actor { node: NodeId(id), generation: Generation(generation) }
}

#[test]
fn state_size_stays_bounded_after_a_year_of_churn() {
    let mut year = Year::new();
    let mut sizes = Vec::new();
    for round in 0..ROUNDS {
        // Replace 1,000 nodes in a year, which is five or six per round.
        let moves = (round + 1) * 1_000 / ROUNDS - round * 1_000 / ROUNDS;
        for n in 0..moves {
            year.depart(n % 2 == 0);
            year.join();
        }
        (0..CYCLES).for_each(|n| year.cycle(round * CYCLES + n));
        year.end_round();
        sizes.push((year.state.len(), year.bytes()));
    }
    assert!(year.names >= 1_199 && ROUNDS * CYCLES > 10_000);
    // Hours stay open while nodes are down, for at most a month. So the state has the last month's tombstones and no
    // older ones. It also has one key per departed node: for a year if the node was forgotten, forever if it was
    // removed.
    let removed = |record: &Record| record.id().kind == Kind::REMOVAL;
    let went = |record: &Record| removed(record) || record.id().kind == Kind::ROSTER && record.payload().is_none();
    let most = |rounds: std::ops::Range<usize>| {
        let of = |which: fn(&(usize, usize)) -> usize| sizes[rounds.clone()].iter().map(which).max().unwrap_or(0);
        (of(|size| size.0), of(|size| size.1))
    };
    let early = most(30..60);
    let late = most(150..183);
    let keys = year.count(went);
    assert!(
        late.0 - keys <= early.0 + early.0 / 20,
        "at most {early:?} in the third month, {late:?} in the last, {keys} keys"
    );
    assert!(
        late.1 <= early.1 + early.1 / 20 + keys * 120,
        "at most {early:?} in the third month, {late:?} in the last, {keys} keys"
    );
    // The shared service's context lists each of its writers of the last months once.
    assert!(year.longest_context <= 3 * NODES, "{}", year.longest_context);
    // After a quiet month only these remain: each node's admission, header, hours and away record, the shared service,
    // the settled fact, and the keys of departed nodes.
    (0..25).for_each(|_| year.end_round());
    let keys = year.count(went);
    assert_eq!((year.gone.len(), year.count(removed)), (0, year.removed), "all are forgotten or removed");
    let ended = year.count(|record| record.payload().is_none() && !went(record));
    let largest = year.state.snapshot().records().filter(|r| removed(r)).map(|r| r.bytes().len()).max();
    assert!(largest <= Some(120), "a removal takes {largest:?} bytes");
    assert_eq!((ended, year.state.len()), (0, 4 * NODES + 2 + keys));
    println!(
        "registers and bytes: day 2 {:?}, most in the third month {early:?}, in the last {late:?}; then {} and {}, {keys} of them keys of \
              nodes that went, {} of them removed, at most {largest:?} bytes each; longest context {}",
        sizes[0],
        year.state.len(),
        year.bytes(),
        year.removed,
        year.longest_context
    );
}
