//! Node removal: the node's replicas move, its agent stops its workloads and exits, and it cannot rejoin. Also changes
//! of the voter list.

use std::assert_matches;

use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::Prefer;
use dunlin_gossip::time::Duration;

use crate::contract::{Ack, RejectionKind, Reply, Request};
use crate::query;
use crate::tests::stories::cluster::{self, Cluster, service};
use crate::tests::stories::{refused, written};

fn remove(cluster: &mut Cluster, at: usize, who: usize) -> Reply {
    let timeout = Duration::from_secs(5);
    let id = cluster.request(at, Request::RemoveNode { node: cluster::id(who), ack: Ack::All, timeout });
    cluster.reply(id)
}

#[test]
fn removed_node_stops_its_workloads_and_exits() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("three are up", 3, |f| f.is_up("web", 3));
    assert_eq!(cluster.hosts[2].running.len(), 1);
    let reply = remove(&mut cluster, 0, 2);
    let Reply::Written(written) = reply else { panic!("{reply:?}") };
    assert_eq!((written.wanted, written.durable_on.len()), (2, 2), "the removed node need not acknowledge");
    cluster.until("its agent exits", 5, |f| f.hosts[2].fatal_error.is_some());
    cluster.kill_agent(2);
    assert!(cluster.hosts[2].running.is_empty(), "nothing of it runs any more");
    let last = cluster.hosts[2].fatal_error.clone().unwrap_or_default();
    assert!(last.contains("was removed from the cluster") && last.contains("empty --data-dir"), "{last}");
    cluster.until("three are up on two nodes", 5, |f| f.is_up("web", 3));
    for n in [0, 1] {
        let node = cluster.hosts[n].node.as_ref().expect("it runs");
        assert_eq!(node.gossip().member_state(cluster::id(2)), None);
        assert!(node.view().nodes().get(&cluster::id(2)).is_none_or(|view| view.allocations.is_empty()));
        assert!(cluster.ps(n).iter().all(|row| row.node_id != cluster::id(2).to_string()));
    }
}

#[test]
fn removed_node_stops_leftover_workloads_at_next_boot() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("three are up", 3, |f| f.is_up("web", 3));
    // The agent dies before any workload has stopped. At the next boot it reaches no peer, and knows only that it was
    // removed.
    cluster.hosts[2].ignores_stops = true;
    remove(&mut cluster, 0, 2);
    cluster.run(Duration::from_secs(1));
    cluster.kill_agent(2);
    cluster.hosts[2].ignores_stops = false;
    assert_eq!(cluster.hosts[2].running.len(), 1);
    cluster.cut.extend([(0, 2), (1, 2)]);
    cluster.boot(2);
    cluster.until("its agent exits again", 20, |f| f.hosts[2].fatal_error.is_some());
    assert!(cluster.hosts[2].running.is_empty());
}

#[test]
fn at_least_is_satisfied_by_node_removal() {
    let mut cluster = Cluster::new(3);
    let hlc = Hlc(written(&remove(&mut cluster, 0, 2)).hlc);
    let at_least = |cluster: &mut Cluster, n: usize| {
        let request = cluster.request(n, Request::AtLeast { hlc, timeout: Duration::from_secs(5) });
        cluster.reply(request)
    };
    assert_eq!([at_least(&mut cluster, 0), at_least(&mut cluster, 1)], [Reply::Held, Reply::Held]);
    cluster.kill_agent(1);
    cluster.boot(1);
    assert_eq!(at_least(&mut cluster, 1), Reply::Held, "it survives a restart");
}

#[test]
fn node_removed_while_down_exits_when_it_returns() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("three are up", 3, |f| f.is_up("web", 3));
    cluster.kill_agent(2);
    cluster.run(Duration::from_secs(20));
    cluster.hosts[0].events.clear();
    remove(&mut cluster, 1, 2);
    cluster.run(Duration::from_secs(1));
    assert!(cluster.ps(0).iter().all(|row| row.node != "n2"));
    let events = cluster.hosts[0].events.iter().filter(|event| event.member().is_some());
    assert_eq!(events.map(|event| event.reason.to_string()).collect::<Vec<_>>(), ["left (removed by an operator)"]);
    cluster.boot(2);
    cluster.until("its agent exits", 30, |f| f.hosts[2].fatal_error.is_some());
    assert!(cluster.hosts[2].running.is_empty());
    let node = cluster.hosts[0].node.as_ref().expect("it runs");
    assert_ne!(node.gossip().member_state(cluster::id(2)), Some(MemberState::Alive));
}

#[test]
fn removing_self_or_unknown_node_is_refused_and_repeat_is_accepted() {
    let mut cluster = Cluster::new(3);
    let (kind, text) = refused(&remove(&mut cluster, 0, 0));
    assert!(kind == RejectionKind::BadRequest && text.contains("ask another node"), "{text}");
    let (kind, text) = refused(&remove(&mut cluster, 0, 9));
    assert!(kind == RejectionKind::NotFound && text.contains("never admitted"), "{text}");
    assert_matches!(remove(&mut cluster, 0, 2), Reply::Written(_));
    assert_matches!(remove(&mut cluster, 1, 2), Reply::Written(_));
}

/// Returns a cluster in which all nodes are voters.
fn voters(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    let vote = |f: &Cluster, n: usize| f.hosts[n].node.as_ref().map_or(0, |node| node.voters().voters.len());
    cluster.until("all vote", 180, |f| (0..nodes).all(|n| vote(f, n) == nodes));
    cluster
}

/// Returns a cluster of five voters, the last of which has died.
fn five_voters_one_dead() -> Cluster {
    let mut cluster = voters(5);
    cluster.kill(4);
    cluster
}

/// True if no running node lists node `who` as a voter.
fn is_no_voter(cluster: &Cluster, who: usize) -> bool {
    let nodes = cluster.hosts.iter().filter_map(|host| host.node.as_ref());
    nodes.map(|node| &node.voters().voters).all(|voters| !voters.contains(&cluster::id(who)))
}

#[test]
fn voter_removed_on_both_sides_of_partition_is_dropped_after_heal() {
    let mut cluster = five_voters_one_dead();
    cluster.cut.extend([(0, 2), (0, 3), (1, 2), (1, 3)]);
    cluster.run(Duration::from_secs(30));
    // Each side tries to drop it from the list, but has only two of the three votes that this needs.
    remove(&mut cluster, 0, 4);
    remove(&mut cluster, 2, 4);
    cluster.run(Duration::from_secs(20));
    assert!(!is_no_voter(&cluster, 4), "two of five decide nothing");
    cluster.cut.clear();
    cluster.until("it is no longer a voter", 120, |f| is_no_voter(f, 4));
}

#[test]
fn poorly_connected_voter_does_not_block_list_change() {
    let mut cluster = five_voters_one_dead();
    // The first proposer reaches only one other voter, and the rest need that voter's promise.
    cluster.cut.extend([(0, 2), (0, 3)]);
    remove(&mut cluster, 0, 4);
    cluster.until("it is no longer a voter", 180, |f| is_no_voter(f, 4));
}

#[test]
fn dead_voter_from_previous_list_can_be_removed() {
    let mut cluster = voters(3);
    let before = cluster.hosts[0].node.as_ref().map(|node| node.voters().previous.clone());
    assert_eq!(before, Some(vec![cluster::id(0), cluster::id(1)]), "the third one came last");
    cluster.kill(1);
    remove(&mut cluster, 0, 1);
    cluster.until("it is no longer a voter", 120, |f| is_no_voter(f, 1));
}

#[test]
fn removing_majority_of_voters_warns() {
    let mut cluster = voters(3);
    cluster.kill(1);
    cluster.kill(2);
    cluster.run(Duration::from_secs(40));
    let is_warned = |reply: &Reply| written(reply).warnings.iter().any(|text| text.contains("is left (1 of 3)"));
    assert!(!is_warned(&remove(&mut cluster, 0, 1)), "two of three can vote, once the other is back");
    assert!(is_warned(&remove(&mut cluster, 0, 2)));
}

/// Returns the number of voters, as node 0 sees it.
fn count_voters(cluster: &Cluster) -> usize {
    cluster.hosts[0].node.as_ref().map_or(0, |node| node.voters().voters.len())
}

#[test]
fn third_voter_is_added_at_once_if_no_lease_was_granted() {
    let mut cluster = Cluster::new(3);
    cluster.until("a second one votes", 60, |f| count_voters(f) == 2);
    cluster.until("the third votes", 5, |f| count_voters(f) == 3);
}

#[test]
fn third_voter_waits_for_leases_of_single_voter_to_expire() {
    let mut cluster = Cluster::new(3);
    cluster.kill(1);
    cluster.kill(2);
    let mut leased = service(1);
    leased.spec.prefer = Prefer::Majority;
    written(&cluster.deploy(0, &[("db", leased)]));
    cluster.until("the only voter lets it run", 120, |f| f.placed("db").len() == 1);
    cluster.boot(1);
    cluster.boot(2);
    cluster.until("a second one votes", 60, |f| count_voters(f) == 2);
    cluster.run(Duration::from_secs(9));
    assert_eq!(count_voters(&cluster), 2, "without the first they could let it run elsewhere");
    cluster.until("the third votes", 60, |f| count_voters(f) == 3);
}

#[test]
fn third_voter_is_added_after_second_dies() {
    let mut cluster = Cluster::new(3);
    cluster.until("a second one votes", 60, |f| count_voters(f) == 2);
    let second = (1..3).find(|n| !is_no_voter(&cluster, *n)).expect("one of the others");
    cluster.kill(second);
    cluster.until("the third votes", 60, |f| count_voters(f) == 3);
}

#[test]
fn new_voters_can_be_forced_after_majority_is_removed() {
    let mut cluster = Cluster::new(4);
    let voters = |f: &Cluster, n: usize| f.hosts[n].node.as_ref().expect("it runs").voters().voters.clone();
    cluster.until("three of them vote", 120, |f| (0..4).all(|n| voters(f, n).len() == 3));
    let mut leased = service(1);
    leased.spec.prefer = Prefer::Majority;
    written(&cluster.deploy(0, &[("db", leased)]));
    cluster.until("it is up", 60, |f| f.is_up("db", 1));
    let (lost, others): (Vec<usize>, Vec<usize>) = (1..4).partition(|n| voters(&cluster, 0).contains(&cluster::id(*n)));
    lost.iter().for_each(|n| cluster.kill(*n));
    cluster.until("it stops", 60, |f| f.placed("db").is_empty());
    // Wait until no takeover delay applies any more.
    cluster.run(Duration::from_secs(40));

    let survivor = others[0];
    let new_voters = |cluster: &mut Cluster, lost_are_off| {
        let request = cluster.request(survivor, Request::NewVoters { lost_are_off });
        cluster.reply(request)
    };
    let (_, text) = refused(&new_voters(&mut cluster, true));
    assert!(text.starts_with("3 of 3 voters belong to the cluster"), "{text}");
    lost.iter().for_each(|n| drop(remove(&mut cluster, 0, *n)));
    let (_, text) = refused(&new_voters(&mut cluster, false));
    let is_named = |n: &usize| text.contains(&cluster::id(*n).to_string()) || text.contains(&format!("n{n}"));
    assert!(lost.iter().all(is_named) && text.contains("--lost-are-off"), "{text}");
    written(&new_voters(&mut cluster, true));
    cluster.run(Duration::from_secs(18));
    assert!(cluster.placed("db").is_empty(), "the leases of the lost voters may still be valid");
    cluster.until("it is up again", 60, |f| f.is_up("db", 1));
    assert!([0, survivor].iter().all(|n| voters(&cluster, *n) == [cluster::id(survivor)]), "two nodes have one voter");
}

#[test]
fn simultaneous_new_voters_requests_converge() {
    let mut cluster = Cluster::new(4);
    let voters = |f: &Cluster, n: usize| f.hosts[n].node.as_ref().expect("it runs").voters().voters.clone();
    cluster.until("three of them vote", 120, |f| (0..4).all(|n| voters(f, n).len() == 3));
    let (lost, others): (Vec<usize>, Vec<usize>) = (1..4).partition(|n| voters(&cluster, 0).contains(&cluster::id(*n)));
    for n in lost {
        cluster.kill(n);
        written(&remove(&mut cluster, 0, n));
    }
    let survivors = [0, others[0]];
    let requests = survivors.map(|n| cluster.request(n, Request::NewVoters { lost_are_off: true }));
    for request in requests {
        written(&cluster.reply(request));
    }
    cluster.until("one of them votes", 30, |f| voters(f, survivors[0]) == voters(f, survivors[1]));
    let conflicts = survivors.map(|n| query::conflicts(cluster.hosts[n].node.as_ref().expect("it runs")));
    assert!(conflicts.iter().all(Vec::is_empty), "nobody may choose the other list: {conflicts:?}");
}

#[test]
fn dead_voter_candidate_does_not_block_other_candidates() {
    let mut cluster = Cluster::new(4);
    (1..4).for_each(|n| cluster.kill(n));
    cluster.run(Duration::from_secs(30));
    let seen = |f: &Cluster| {
        let node = f.hosts[0].node.as_ref().expect("it runs");
        (node.voters().voters.len(), node.view().candidates().len())
    };
    assert_eq!(seen(&cluster), (1, 1), "one voter, of one that is alive");
    // Node 1 is back first, so it is the next candidate, but it makes no promise for ten seconds after its boot.
    for n in 1..4 {
        cluster.boot(n);
        cluster.run(Duration::from_secs(1));
    }
    assert_eq!(seen(&cluster), (1, 4));
    cluster.kill(1);
    cluster.until("the other three vote", 120, |f| seen(f) == (3, 3));
}

#[test]
fn single_voter_tries_next_candidate_if_first_is_unreachable() {
    let mut cluster = Cluster::new(3);
    let vote = |f: &Cluster| f.hosts[0].node.as_ref().map_or(0, |node| node.voters().voters.len());
    assert!(vote(&cluster) < 2, "there is no second one yet");
    // Node 2 reaches both nodes, so both count as alive.
    cluster.cut.insert((0, 1));
    cluster.until("all vote", 120, |f| vote(f) == 3);
}

#[test]
fn voter_list_changes_on_disks_slower_than_a_round() {
    let mut cluster = five_voters_one_dead();
    for host in &mut cluster.hosts {
        host.disk_latency = Duration::from_millis(2_100);
    }
    remove(&mut cluster, 0, 4);
    cluster.until("it is no longer a voter", 120, |f| is_no_voter(f, 4));
}
