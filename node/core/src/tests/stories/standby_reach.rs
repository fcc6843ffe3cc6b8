//! A standby that is alive, but out of its home's reach, gives way like one that is down.

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::ProtectionLevel;

use super::backups::add_target;
use super::copy_reports::mounting;
use super::fed_cluster::FedCluster;
use crate::contract::{FeedOutcome, MoveFailure};
use crate::data::standby::STANDBY_PATIENCE;

const PATIENCE: u64 = STANDBY_PATIENCE.as_secs();

fn start(nodes: usize) -> FedCluster {
    let mut fed = FedCluster::start(nodes, mounting(&["data"], &[]));
    fed.protect(ProtectionLevel::Standby);
    fed
}

fn block(fed: &mut FedCluster, nodes: Vec<NodeId>) {
    fed.set_fault(move |to, _| nodes.contains(&to).then(|| FeedOutcome::Unreachable("timed out".into())));
}

#[test]
fn unreachable_standby_gives_way_as_soon_as_one_that_is_down() {
    let mut fed = start(3);
    let first = fed.standby();
    block(&mut fed, vec![first]);
    fed.run(PATIENCE - 10);
    assert_eq!(fed.standby(), first);
    fed.until("the third node has the copy", 30, |fed| fed.standby() != first && fed.is_current());
}

#[test]
fn copy_does_not_alternate_between_two_unreachable_nodes() {
    let mut fed = start(4);
    let first = fed.standby();
    block(&mut fed, vec![first]);
    fed.until("it gives way", PATIENCE + 30, |fed| fed.standby() != first && fed.is_current());
    let second = fed.standby();
    block(&mut fed, vec![first, second]);
    fed.until("the second gives way", PATIENCE + 30, |fed| fed.standby() != second);
    assert_ne!(fed.standby(), first);
}

#[test]
fn standby_stays_if_it_answers_again_in_time() {
    let mut fed = start(3);
    let first = fed.standby();
    for _ in 0..2 {
        block(&mut fed, vec![first]);
        fed.run(PATIENCE - 100);
        fed.clear_fault();
        fed.run(100);
    }
    assert_eq!(fed.standby(), first);
}

#[test]
fn standby_stays_while_the_feed_fails_on_the_home() {
    let mut fed = start(3);
    let first = fed.standby();
    fed.set_fault(|_, _| Some(FeedOutcome::Failed(MoveFailure::Transient("the engine is down".into()))));
    fed.run(PATIENCE + 100);
    assert_eq!(fed.standby(), first);
}

#[test]
fn home_keeps_the_copy_for_backups_while_the_only_other_node_is_unreachable() {
    let mut fed = start(2);
    add_target(&mut fed.cluster);
    let home = fed.view().me();
    let first = fed.standby();
    block(&mut fed, vec![first]);
    fed.until("the home takes the copy", PATIENCE + 30, |fed| fed.standby() == home);
    fed.run(PATIENCE / 2);
    assert_eq!(fed.standby(), home);

    fed.clear_fault();
    fed.until("the other node has the copy again", PATIENCE, |fed| fed.standby() == first);
}
