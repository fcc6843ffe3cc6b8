//! Tests of garbage collection: which records are dropped, when, and that they never come back.

use super::super::hours::Hours;
use super::*;

fn cluster(n: u8) -> Vec<State> {
    let mut states: Vec<State> = (1..=n).map(|n| State::new(actor(n, 1))).collect();
    let facts: Vec<Record> = (1..=n).map(|n| states[0].stage_fact(NOW, RecordId::roster(node(n)), b"in")).collect();
    states.iter_mut().for_each(|state| merge_all(state, &facts));
    states
}

fn spread(states: &mut [State], record: &Record) {
    states.iter_mut().for_each(|state| merge_all(state, [record]));
}

fn publish(states: &mut [State], wall: Wall) {
    for n in 0..states.len() {
        if let Some(record) = states[n].publish_hours(wall) {
            spread(states, &record);
        }
    }
}

#[test]
fn no_record_is_stamped_in_published_hour() {
    let mut state = cluster(1).remove(0);
    write(&mut state, NOW, key(1), Some(b"x"));
    let later = Wall(NOW.0 + 2 * HOUR);
    let record = state.publish_hours(later).unwrap();
    let hours: Hours = codec::decode(record.payload().unwrap()).unwrap();
    assert_eq!((hours.below, hours.digests.len()), (1_002, 1));
    assert_eq!(state.publish_hours(later), None, "nothing new to publish");
    // The wall clock jumps back 90 minutes. The hours stay closed, even after a boot from disk.
    let back = Wall(NOW.0 + HOUR / 2);
    assert!(state.stage_desired(back, &Requester::default(), &[(key(2), None)]).0.hour() >= hours.below);
    assert!(state.stage_fact(back, RecordId::roster(node(9)), b"").hlc().hour() >= hours.below);
    let mut again = State::new(actor(1, 2));
    again.restore(record.clone());
    assert!(again.stage_desired(back, &Requester::default(), &[(key(2), None)]).0.hour() >= hours.below);
    // They also stay closed if the publication arrives from a peer, stamped too far ahead for the clock to follow.
    let mut lost = State::new(actor(1, 3));
    let _any = lost.merge(record, Wall(NOW.0 - 9 * HOUR));
    assert!(
        lost.stage_desired(Wall(NOW.0 - 9 * HOUR), &Requester::default(), &[(key(2), None)]).0.hour() >= hours.below
    );
}

#[test]
fn node_forgotten_with_future_stamp_is_readmitted_immediately() {
    let mut states = cluster(2);
    let id = RecordId::roster(node(3));
    let forgotten = states[0].stage_forgetting(Wall(NOW.0 + 24 * HOUR), node(3));
    spread(&mut states, &forgotten);
    let admission = states[1].stage_fact(NOW, id.clone(), b"in");
    spread(&mut states, &admission);
    assert!(states.iter().all(|state| state.value(&id) == Some(&admission)));
}

#[test]
fn hour_with_staged_record_stays_open() {
    let mut state = cluster(1).remove(0);
    let (hlc, records) = state.stage_desired(NOW, &Requester::default(), &[(key(1), Some(vec![1]))]);
    let later = Wall(NOW.0 + 5 * HOUR);
    let hours = |r: &Record| codec::decode::<Hours>(r.payload().unwrap()).unwrap();
    assert_eq!(hours(&state.publish_hours(later).unwrap()).below, hlc.hour());
    merge_all(&mut state, &records);
    assert_eq!(hours(&state.publish_hours(later).unwrap()).below, 1_005);
}

#[test]
fn tombstones_are_collected_once_all_agree_and_records_stay_deleted() {
    let mut states = cluster(3);
    let alive = write(&mut states[0], NOW, key(1), Some(b"x"));
    let kept = write(&mut states[0], NOW, key(2), Some(b"kept"));
    spread(&mut states, &alive);
    spread(&mut states, &kept);
    let gone = write(&mut states[1], NOW, key(1), None);
    merge_all(&mut states[0], [&gone]);
    let later = Wall(NOW.0 + 2 * HOUR);
    publish(&mut states, later);
    let partly = states[0].settle().unwrap();
    spread(&mut states, &partly);
    assert!(!states[0].ledger.is_settled(gone.hlc()), "node 3 lacks the deletion");
    merge_all(&mut states[2], [&gone]);
    publish(&mut states, later);
    let settled: Vec<Record> = states.iter_mut().filter_map(State::settle).collect();
    assert_eq!(settled, vec![settled[0].clone(); 3], "all nodes build the same fact");
    spread(&mut states, &settled[0]);
    spread(&mut states, &partly);
    for state in &mut states {
        let root = state.root();
        assert_eq!(state.settle(), None);
        assert_eq!(state.collect(Instant::from_millis(1)), Collected::default());
        let early = Instant::from_millis(1) + Duration::from_secs(599);
        assert_eq!(state.collect(early), Collected::default());
        let dropped = state.collect(Instant::from_millis(1) + Duration::from_secs(600));
        assert_eq!(dropped.persist, vec![PersistOp::Delete { slot: gone.slot() }]);
        assert_eq!(dropped.ids, vec![key(1)]);
        assert_eq!((state.root(), state.siblings(&key(1)).len()), (root, 0));
        assert_eq!(state.merge(alive.clone(), later), Merge::Refused(MergeRefusal::Settled));
        assert_eq!(state.merge(kept.clone(), later), Merge::Known);
        assert!(state.stage_desired(NOW, &Requester::default(), &[(key(3), None)]).0.hour() >= 1_002);
    }
    let mut empty = State::new(actor(4, 1));
    empty.begin_first_copy();
    merge_all(&mut empty, contents(&states[0]).iter().rev());
    empty.end_first_copy();
    assert_eq!(empty.root(), states[0].root());
}

#[test]
fn new_roster_member_blocks_settling_until_removed() {
    let mut states = cluster(2);
    let later = Wall(NOW.0 + HOUR);
    publish(&mut states, later);
    assert!(states[1].settle().is_some());
    let third = states[0].stage_fact(later, RecordId::roster(node(3)), b"in");
    spread(&mut states, &third);
    assert_eq!(states[1].settle(), None);
    let removed = states[0].stage_fact(later, RecordId::removal(node(3)), b"out");
    spread(&mut states, &removed);
    assert!(states[1].settle().is_some(), "a removed node does not block settling");
}

#[test]
fn publication_counts_only_for_node_that_had_its_roster() {
    let mut states = cluster(3);
    let later = Wall(NOW.0 + HOUR);
    let published: Vec<Record> = states.iter_mut().filter_map(|state| state.publish_hours(later)).collect();
    merge_all(&mut states[0], &published);
    assert!(states[0].settle().is_some());
    let fourth = states[0].stage_fact(later, RecordId::roster(node(4)), b"in");
    let removed = states[0].stage_fact(later, RecordId::removal(node(4)), b"out");
    spread(&mut states, &fourth);
    spread(&mut states, &removed);
    let third = states[0].stage_fact(later, RecordId::removal(node(3)), b"out");
    spread(&mut states, &third);
    // The first node had the roster of these publications when they arrived, so it knows every node that their authors
    // knew.
    assert!(states[0].settle().is_some());
    merge_all(&mut states[1], &published);
    assert_eq!(states[1].settle(), None, "the second node got them after the roster changed");
    publish(&mut states[..2], later);
    assert!(states[1].settle().is_some());
}

/// Each node publishes and settles every ten minutes, at its own offset. Every 90 seconds one node joins and another is
/// removed.
#[test]
fn hours_settle_under_constant_churn() {
    let mut states = cluster(10);
    let guest = |n: u64| Actor { node: NodeId(u128::from(n + 1).to_be_bytes()), generation: Generation(1) };
    for second in (0..12 * 3_600).step_by(30) {
        let wall = Wall(NOW.0 + second * 1_000);
        if second % 90 == 0 {
            let came = guest(second);
            let admission = states[0].stage_fact(wall, RecordId::roster(came.node), b"in");
            spread(&mut states, &admission);
            if let Some(last) = second.checked_sub(90) {
                let removal = states[0].stage_fact(wall, RecordId::removal(guest(last).node), b"out");
                spread(&mut states, &removal);
            }
            let hours = states[0].held_by(came).publish_hours(wall);
            hours.iter().for_each(|record| spread(&mut states, record));
        }
        for n in (0..10).filter(|n| (second + 60 * n) % 600 == 0) {
            let state = &mut states[n as usize];
            let written = [state.publish_hours(wall), state.settle()];
            written.iter().flatten().for_each(|record| spread(&mut states, record));
        }
    }
    assert!(states[0].settled_below() >= Hlc::from_wall(Wall(NOW.0 + 10 * HOUR)));
}

/// The register that is written in the given hour after [`NOW`].
fn hourly(hour: u64) -> RecordId {
    RecordId::new(Class::ManyWriters, Kind::SERVICE, &hour.to_be_bytes())
}

/// Makes the first node write one record in each of these hours, and delivers it to all nodes.
fn write_hourly(states: &mut [State], hours: impl Iterator<Item = u64>) {
    for hour in hours {
        let record = write(&mut states[0], Wall(NOW.0 + hour * HOUR), hourly(hour), Some(b"x"));
        spread(states, &record);
    }
}

#[test]
fn long_publication_changes_once_a_day_while_node_is_down() {
    let mut states = cluster(3);
    write_hourly(&mut states[..2], 0..720);
    let later = Wall(NOW.0 + 720 * HOUR);
    let published = states[0].publish_hours(later).unwrap();
    assert!(published.bytes().len() < 10_000, "{} bytes", published.bytes().len());
    spread(&mut states, &published);
    write(&mut states[0], later, hourly(0), Some(b"y"));
    assert_eq!(states[0].publish_hours(Wall(later.0 + HOUR)), None);
    let written = contents(&states[0]);
    states[1..].iter_mut().for_each(|state| merge_all(state, &written));
    let midnight = Wall(NOW.0 + 728 * HOUR);
    publish(&mut states, midnight);
    let settled = states[1].settle().expect("all agree");
    spread(&mut states, &settled);
    assert_eq!(states[2].settled_below(), Hlc::from_wall(midnight));
}

#[test]
fn after_forgetting_one_node_hours_settle_up_to_day_another_went_down() {
    let mut states = cluster(4);
    publish(&mut states, NOW);
    write_hourly(&mut states[..3], 0..480);
    publish(&mut states[..3], Wall(NOW.0 + 480 * HOUR));
    write_hourly(&mut states[..2], 480..720);
    let later = Wall(NOW.0 + 720 * HOUR);
    let forgotten = states[0].stage_forgetting(later, node(4));
    spread(&mut states[..2], &forgotten);
    publish(&mut states[..2], later);
    let settled = states[0].settle().expect("all agree");
    spread(&mut states[..2], &settled);
    assert_eq!(states[1].settled_below(), Hlc::from_wall(Wall(NOW.0 + 464 * HOUR)));
}

#[test]
fn late_write_does_not_shorten_publication() {
    let mut states = cluster(2);
    write_hourly(&mut states, (0..100).step_by(2));
    let later = Wall(NOW.0 + 100 * HOUR);
    let first = states[0].publish_hours(later).unwrap();
    spread(&mut states, &first);
    let late = write(&mut State::new(actor(3, 1)), Wall(NOW.0 + HOUR), key(1), Some(b"late"));
    merge_all(&mut states[0], [&late]);
    let second = states[0].publish_hours(later);
    merge_all(&mut states[0], &second);
    // The peer has not received the second publication when the next boot publishes.
    let mut again = State::new(actor(1, 2));
    for record in contents(&states[0]) {
        again.restore(record);
    }
    again.end_restore();
    assert!(!again.is_left_behind_by(&first));
    let third = again.publish_hours(Wall(later.0 + 24 * HOUR)).unwrap();
    merge_all(&mut states[1], [&third]);
    assert_eq!(states[1].take_proofs(), []);
}

#[test]
fn late_record_in_long_publication_is_republished_before_settling() {
    let mut states = cluster(4);
    write_hourly(&mut states[..3], 0..100);
    let later = Wall(NOW.0 + 100 * HOUR);
    publish(&mut states[..3], later);
    // The fourth node was partitioned and returns while the third is down.
    let late = write(&mut states[3], Wall(NOW.0 + HOUR), key(1), Some(b"late"));
    spread(&mut states[..2], &late);
    publish(&mut states[..2], Wall(later.0 + HOUR));
    let removal = states[0].stage_fact(later, RecordId::removal(node(4)), b"out");
    spread(&mut states[..2], &removal);
    let settled = states[0].settle().expect("all agree on the first hour");
    spread(&mut states, &settled);
    assert!(!states[0].ledger.is_settled(late.hlc()), "the third lacks it");
}

#[test]
fn outdated_publication_settles_no_hour() {
    let mut states = cluster(2);
    publish(&mut states, Wall(NOW.0 + 2 * HOUR));
    assert!(states[0].settle().is_some());
    let late = write(&mut State::new(actor(3, 1)), NOW, key(1), Some(b"late"));
    merge_all(&mut states[0], [&late]);
    assert_eq!(states[0].settle(), None, "the second may lack it");
    let mut again = State::new(actor(1, 2));
    for record in contents(&states[0]) {
        again.restore(record);
    }
    again.end_restore();
    assert_eq!(again.settle(), None, "the next boot does not settle either");
}

#[test]
fn write_during_first_copy_does_not_supersede_unseen_records() {
    let mut states = cluster(1);
    let held = write(&mut states[0], NOW, key(1), Some(b"held"));
    let mut newcomer = State::new(actor(2, 1));
    newcomer.begin_first_copy();
    merge_all(&mut newcomer, [&hours::settled_record(1_005)]);
    let written = write(&mut newcomer, Wall(NOW.0 + 6 * HOUR), key(1), Some(b"written"));
    merge_all(&mut states[0], [&written]);
    assert_eq!(states[0].siblings(&key(1)), [held, written]);
}

/// Makes all nodes publish and settle the hours before `wall`, then collects garbage.
fn settle_and_collect(states: &mut [State], wall: Wall, now: &mut Instant) {
    publish(states, wall);
    let settled = states[0].settle().expect("all agree");
    spread(states, &settled);
    for state in states.iter_mut() {
        let _none_due = state.collect(*now);
    }
    *now += Duration::from_secs(600);
    for state in states.iter_mut() {
        let _dropped = state.collect(*now);
    }
}

#[test]
fn one_writer_tombstone_is_collected_and_not_accepted_again() {
    let mut states = cluster(3);
    let id = RecordId::allocation(node(1), AllocId(7));
    let claim = states[0].stage_actual(NOW, id.clone(), Some(b"claim"));
    let end = states[0].stage_actual(NOW, id.clone(), None);
    spread(&mut states, &claim);
    spread(&mut states, &end);
    let later = Wall(NOW.0 + 2 * HOUR);
    let mut now = Instant::from_millis(1);
    settle_and_collect(&mut states, Wall(later.0 + HOUR), &mut now);
    for state in &mut states {
        assert_eq!(state.siblings(&id), []);
        assert_eq!(
            state.merge(end.clone(), later),
            Merge::Refused(MergeRefusal::Settled),
            "no node needs the tombstone"
        );
    }
}

#[test]
fn removal_voids_admission_and_records_of_node() {
    let mut states = cluster(3);
    let mut third = State::new(actor(3, 1));
    let records = [
        third.stage_actual(NOW, RecordId::header(node(3)), Some(&header(&[]))),
        third.stage_actual(NOW, RecordId::allocation(node(3), AllocId(1)), Some(b"x")),
    ];
    records.iter().for_each(|record| spread(&mut states, record));
    let admission = states[0].siblings(&RecordId::roster(node(3)))[0].clone();
    let removal = states[0].stage_fact(NOW, RecordId::removal(node(3)), b"out");
    spread(&mut states[..2], &removal);
    for state in &mut states[..2] {
        assert_eq!(
            state.of_writer(node(3), Kind::HEADER).count() + state.of_writer(node(3), Kind::ALLOCATION).count(),
            0
        );
        assert_eq!(state.siblings(&RecordId::roster(node(3))), []);
        for late in records.iter().chain([&admission]) {
            assert_eq!(state.merge(late.clone(), NOW), Merge::Refused(MergeRefusal::Voided));
        }
    }
    // A node that receives the removal before the removed node's records reaches the same state.
    let mut other = State::new(actor(9, 1));
    merge_all(&mut other, contents(&states[0]).iter().chain(&records).chain([&admission]));
    assert_eq!(other.root(), states[0].root());
}

#[test]
fn forgotten_node_is_readmitted_only_by_later_admission() {
    let mut states = cluster(3);
    let mut third = State::new(actor(3, 1));
    let head = third.stage_actual(NOW, RecordId::header(node(3)), Some(&header(&[])));
    spread(&mut states, &head);
    let admission = states[0].siblings(&RecordId::roster(node(3)))[0].clone();
    let forgotten = states[0].stage_forgetting(Wall(NOW.0 + HOUR), node(3));
    spread(&mut states[..2], &forgotten);
    for state in &mut states[..2] {
        assert_eq!(state.rostered().collect::<Vec<_>>(), [node(1), node(2)]);
        assert_eq!(state.merge(head.clone(), NOW), Merge::Refused(MergeRefusal::Voided));
        assert_eq!(state.merge(admission.clone(), NOW), Merge::Known);
    }
    assert!(states[2].is_left_behind_by(&forgotten) && !states[1].is_left_behind_by(&forgotten));
    let again = states[1].stage_fact(Wall(NOW.0 + 2 * HOUR), RecordId::roster(node(3)), b"again");
    spread(&mut states[..2], &again);
    assert!(states[..2].iter().all(|state| state.rostered().count() == 3 && state.forgotten(node(3)).is_none()));
}

#[test]
fn tombstone_of_forgotten_node_is_kept_for_a_year() {
    let mut states = cluster(2);
    let admission = states[0].siblings(&RecordId::roster(node(3))).first().cloned();
    assert_eq!(admission, None);
    let entry = states[0].stage_fact(NOW, RecordId::roster(node(3)), b"in");
    spread(&mut states, &entry);
    let gone = states[0].stage_forgetting(NOW, node(3));
    spread(&mut states, &gone);
    let mut now = Instant::from_millis(1);
    let year = 365 * 24 * HOUR;
    settle_and_collect(&mut states, Wall(NOW.0 + year / 2), &mut now);
    assert!(states[0].forgotten(node(3)).is_some());
    settle_and_collect(&mut states, Wall(NOW.0 + year + 2 * HOUR), &mut now);
    for state in &mut states {
        assert_eq!(state.siblings(&RecordId::roster(node(3))), []);
        // The old admission no longer readmits the node. It needs a join token.
        assert_eq!(state.merge(entry.clone(), NOW), Merge::Refused(MergeRefusal::Settled));
    }
}

#[test]
fn node_is_left_behind_by_hours_that_settled_without_it() {
    let mut states = cluster(3);
    let disk: Vec<Record> = contents(&states[2]);
    let late = write(&mut states[0], Wall(NOW.0 + 2 * HOUR), key(1), Some(b"x"));
    spread(&mut states, &late);
    let mut now = Instant::from_millis(1);
    settle_and_collect(&mut states, Wall(NOW.0 + 5 * HOUR), &mut now);
    let fact = states[0].value(&RecordId::settled()).unwrap().clone();
    assert!(states.iter().all(|state| !state.is_left_behind_by(&fact)));
    let boot = |disk: &[Record], generation| {
        let mut state = State::new(actor(3, generation));
        disk.iter().for_each(|record| state.restore(record.clone()));
        state.end_restore();
        state
    };
    // Only a node with a disk from before those hours is left behind, and only if it is not in its first copy.
    assert!(!boot(&contents(&states[2]), 2).is_left_behind_by(&fact));
    let mut old = boot(&disk, 2);
    assert!(old.is_left_behind_by(&fact));
    old.begin_first_copy();
    assert!(!old.is_left_behind_by(&fact));
    // A stale node may publish before it hears of the settled hours. Its earlier publication then shows both the node
    // and its peers that the disk is stale.
    let mut hasty = boot(&disk, 2);
    let hours = hasty.publish_hours(Wall(NOW.0 + 9 * HOUR)).unwrap();
    merge_all(&mut hasty, [&hours]);
    assert!(!hasty.is_left_behind_by(&fact));
    let before = states[0].value(&RecordId::hours(node(3))).unwrap().clone();
    assert!(hasty.is_left_behind_by(&before));
    merge_all(&mut states[0], [&hours]);
    assert_eq!(states[0].take_proofs(), [before]);
    // A boot that remembers its publication causes no proof.
    let mut whole = boot(&contents(&states[1]), 2);
    let hours = whole.publish_hours(Wall(NOW.0 + 9 * HOUR)).unwrap();
    merge_all(&mut states[1], [&hours]);
    assert_eq!(states[1].take_proofs(), []);
}

#[test]
fn full_copy_drops_unconfirmed_writes_only_in_newly_settled_hours() {
    let mut state = State::new(actor(1, 1));
    let early = write(&mut state, NOW, key(1), Some(b"x"));
    let theirs = write(&mut State::new(actor(2, 1)), NOW, key(4), Some(b"x"));
    merge_all(&mut state, [&theirs, &hours::settled_record(1_001)]);
    let later = Wall(NOW.0 + 2 * HOUR);
    let late = write(&mut state, later, key(2), Some(b"x"));
    let open = write(&mut state, Wall(later.0 + 2 * HOUR), key(3), Some(b"x"));
    state.begin_first_copy();
    merge_all(&mut state, [&hours::settled_record(1_003)]);
    assert_eq!(state.clone().drop_unconfirmed(&BTreeSet::from([late.hash()]), false), Collected::default());
    // After an interrupted copy, unconfirmed records of all settled hours are dropped.
    assert_eq!(state.clone().drop_unconfirmed(&BTreeSet::from([late.hash()]), true).ids, [key(1), key(4)]);
    let dropped = state.drop_unconfirmed(&BTreeSet::new(), false);
    assert_eq!((dropped.ids, dropped.persist), (vec![key(2)], vec![PersistOp::Delete { slot: late.slot() }]));
    assert_eq!((state.siblings(&key(1)), state.siblings(&key(3))), (&[early][..], &[open][..]));
}

#[test]
fn forgetting_a_node_needs_a_majority() {
    let mut states = cluster(4);
    let term = Duration::from_secs(3_600);
    let away = codec::encode(&AwayReport { nodes: vec![(node(4), 3_600)] });
    for (n, wanted) in [(0, vec![]), (1, vec![]), (2, vec![node(4)])] {
        let record = states[n].stage_actual(NOW, RecordId::away(node(n as u8 + 1)), Some(&away));
        spread(&mut states, &record);
        assert_eq!(states[3].overdue(term), wanted);
    }
}

#[test]
fn causal_context_omits_authors_of_settled_hours() {
    let mut states = cluster(3);
    let mut now = Instant::from_millis(1);
    let mut wall = NOW;
    for boot in 2_u8..60 {
        // A different node and boot writes the same register each time.
        let writer = usize::from(boot % 3);
        let me = states[writer].me();
        states[writer] = states[writer].held_by(Actor { generation: Generation(u64::from(boot)), ..me });
        let record = write(&mut states[writer], wall, key(1), Some(&[boot]));
        spread(&mut states, &record);
        let seen = &record.context().unwrap().seen;
        assert!(seen.len() <= 2, "{} authors after {boot} boots", seen.len());
        assert!(states.iter().all(|state| state.siblings(&key(1)).len() == 1 && state.root() == states[0].root()));
        wall = Wall(wall.0 + 2 * HOUR);
        settle_and_collect(&mut states, wall, &mut now);
    }
}
