//! A permanent removal beats any other removal and voids the node's records, in any order of arrival.

use super::*;
use crate::model::{Removal, RemovalKind};

fn removal(author: u8, kind: RemovalKind, at: u64) -> Record {
    let payload = codec::encode(&Removal { node: node(3), kind, by: node(author), at: Wall(at), token: None });
    Record::write(RecordId::removal(node(3)), Stamp::Fact { author: actor(author, 1) }, Hlc(at), Some(&payload))
}

proptest! {
    #[test]
    fn revocation_wins_and_voids_records_in_any_order(order in Just((0..6_usize).collect::<Vec<_>>()).prop_shuffle()) {
        let mut theirs = State::new(actor(3, 5));
        let alloc = RecordId::allocation(node(3), AllocId(1));
        let records = [
            removal(1, RemovalKind::Revoked, 10),
            removal(2, RemovalKind::Forgotten, 20),
            removal(2, RemovalKind::Left, 30),
            theirs.stage_actual(NOW, RecordId::header(node(3)), Some(&header(&[]))),
            theirs.stage_actual(NOW, alloc.clone(), Some(b"a claim")),
            theirs.stage_actual(NOW, alloc.clone(), Some(b"another")),
        ];
        let mut state = State::new(actor(1, 1));
        let mut on_disk: BTreeMap<Vec<u8>, Record> = BTreeMap::new();
        for index in &order {
            if let Merge::Changed { persist, .. } = state.merge(records[*index].clone(), NOW) {
                for op in persist {
                    match op {
                        PersistOp::Put(put) => {
                            on_disk.insert(put.slot(), Record::read(put.bytes()).unwrap());
                        }
                        PersistOp::Delete { slot } => {
                            on_disk.remove(&slot);
                        }
                    }
                }
            }
        }
        prop_assert_eq!(contents(&state), vec![records[0].clone()]);
        prop_assert_eq!(on_disk.into_values().collect::<Vec<_>>(), vec![records[0].clone()], "only the revocation is on disk");
        check_derived(&state);
    }
}

#[test]
fn staged_admission_of_removed_node_keeps_no_hour_open() {
    let mut state = State::new(actor(1, 1));
    let admission = state.stage_fact(NOW, RecordId::roster(node(3)), b"in");
    merge_all(&mut state, &[removal(2, RemovalKind::Revoked, 10)]);
    assert_eq!(state.merge(admission, NOW), Merge::Refused(MergeRefusal::Voided));
    let hours = state.publish_hours(Wall(NOW.0 + 5 * HOUR)).and_then(|record| record.read_as::<hours::Hours>());
    assert_eq!(hours.map(|hours| hours.below), Some(1_005));
}

#[test]
fn removed_node_keeps_its_own_records() {
    let mut mine = State::new(actor(3, 5));
    let alloc = RecordId::allocation(node(3), AllocId(1));
    let claim = mine.stage_actual(NOW, alloc.clone(), Some(b"a claim"));
    merge_all(&mut mine, &[claim, removal(1, RemovalKind::Revoked, 10)]);
    assert!(mine.value(&alloc).is_some());
}

/// Registers of other nodes, and kinds that this build does not know, lie between the node's registers.
#[test]
fn written_by_finds_all_records_of_node() {
    let mut state = State::new(actor(9, 1));
    let admission = state.stage_fact(NOW, RecordId::roster(node(5)), b"in");
    merge_all(&mut state, &[admission]);
    for (n, kind) in [(1, 0), (1, 35), (2, 33), (2, u16::MAX), (3, 0), (3, 33), (3, 34), (3, 700), (4, 33)] {
        for last in [1, 2] {
            let id = RecordId::new(Class::OneWriter, Kind(kind), &[&node(n).0[..], &[last]].concat());
            let stamp = Stamp::Sequence { generation: Generation(1), sequence: 1 };
            merge_all(&mut state, &[Record::write(id, stamp, Hlc(5), Some(b"x"))]);
        }
    }
    for (n, kinds) in [(0, 0), (1, 2), (2, 2), (3, 4), (4, 1), (5, 0)] {
        let found: Vec<RecordId> = state.written_by(node(n)).iter().map(|record| record.id().clone()).collect();
        let all = state.class(Class::OneWriter).map(Record::id);
        let own: Vec<RecordId> = all.filter(|id| id.writer() == Some(node(n))).cloned().collect();
        assert_eq!((found.len(), found), (2 * kinds, own));
    }
}
