//! Nodes that have received the same records have the same state, whatever a faulty writer sends.

use super::*;

/// The number of nodes that exchange records.
const NODES: usize = 3;

/// A record from one of three writers with one of eight stamps. Its context claims arbitrary stamps of the others.
fn forged() -> impl Strategy<Value = Record> {
    let seen = prop::collection::btree_map(0_u8..3, 0_u64..8, 0..3);
    (0_u8..3, 0_u64..8, seen, 0_u8..3).prop_map(|(author, at, mut seen, text)| {
        let hlc = Hlc::from_wall(NOW).0;
        seen.insert(author, at);
        let seen = seen.into_iter().map(|(n, at)| (actor(n, 1), hlc + at)).collect();
        let context = Context { author: actor(author, 1), asker: Requester::default(), seen, below: 0 };
        Record::write(key(1), context.into(), Hlc(hlc + at), (text > 0).then_some(&[text]))
    })
}

proptest! {
    #![proptest_config(ProptestConfig {
        rng_seed: proptest::test_runner::RngSeed::Fixed(1),
        failure_persistence: None,
        ..ProptestConfig::with_cases(1_000)
    })]

    /// Each node sends all its records to the next, in a ring. After one round per record, nothing changes any more.
    #[test]
    fn nodes_converge_despite_contradictory_contexts(
        records in prop::collection::vec((0..NODES, forged()), 0..12),
    ) {
        let mut states: Vec<State> = (10..).take(NODES).map(|n| State::new(actor(n, 1))).collect();
        for (at, record) in &records {
            merge_all(&mut states[*at], [record]);
        }
        for turn in 0..NODES * (records.len() + 1) {
            let sent = contents(&states[turn % NODES]);
            merge_all(&mut states[(turn + 1) % NODES], &sent);
        }
        for state in &states[1..] {
            prop_assert_eq!(contents(state), contents(&states[0]));
        }
    }
}

#[test]
fn nodes_converge_when_faulty_writer_reuses_stamp() {
    let forge = |text: &[u8]| {
        let stamp =
            Context { author: actor(1, 1), asker: Requester::default(), seen: vec![(actor(1, 1), 7)], below: 0 }.into();
        let seq = Stamp::Sequence { generation: Generation(1), sequence: 7 };
        [
            Record::write(key(1), stamp, Hlc(7), Some(text)),
            Record::write(RecordId::header(node(1)), seq, Hlc(7), Some(text)),
            Record::write(RecordId::roster(node(1)), Stamp::Fact { author: actor(1, 1) }, Hlc(7), Some(text)),
        ]
    };
    let mut a = State::new(actor(2, 1));
    let mut b = State::new(actor(3, 1));
    merge_all(&mut a, forge(b"one").iter().chain(&forge(b"two")));
    merge_all(&mut b, forge(b"two").iter().chain(&forge(b"one")));
    assert_eq!(contents(&a), contents(&b));
    assert_eq!(a.len(), 3);
}
