//! Removing a node for good: its work moves, it stops what it runs and ends, and no later boot of it gets anywhere.

use dunlin_core::contract::{Ack, ProblemKind, Reply, Request};
use dunlin_core::query;
use dunlin_gossip::contract::MemberState;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::Prefer;
use dunlin_gossip::time::Duration;

use crate::flock::{self, Flock, service};
use crate::{refused, written};

fn remove(flock: &mut Flock, at: usize, who: usize) -> Reply {
    let timeout = Duration::from_secs(5);
    let id = flock.request(at, Request::RemoveNode { node: flock::id(who), ack: Ack::All, timeout });
    flock.reply(id)
}

#[test]
fn its_work_moves_it_stops_what_it_runs_and_ends() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", service(3))]);
    flock.until("three are up", 3, |f| f.is_up("web", 3));
    assert_eq!(flock.hosts[2].running.len(), 1);
    let reply = remove(&mut flock, 0, 2);
    let Reply::Written(written) = reply else { panic!("{reply:?}") };
    assert_eq!((written.wanted, written.durable_on.len()), (2, 2), "who goes is not waited for");
    flock.until("it ended", 5, |f| f.hosts[2].last_words.is_some());
    flock.kill_agent(2);
    assert!(flock.hosts[2].running.is_empty(), "nothing of it runs any more");
    let last = flock.hosts[2].last_words.clone().unwrap_or_default();
    assert!(last.contains("was removed from the cluster") && last.contains("empty --data-dir"), "{last}");
    flock.until("three are up on two nodes", 5, |f| f.is_up("web", 3));
    for n in [0, 1] {
        let node = flock.hosts[n].node.as_ref().expect("it runs");
        assert_eq!(node.gossip().member_state(flock::id(2)), None);
        assert!(node.view().nodes().get(&flock::id(2)).is_none_or(|view| view.allocations.is_empty()));
        assert!(flock.ps(n).iter().all(|row| row.node_id != flock::id(2).to_string()));
    }
}

#[test]
fn its_next_boot_knows_stops_what_was_left_and_ends() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", service(3))]);
    flock.until("three are up", 3, |f| f.is_up("web", 3));
    // The agent dies before it has stopped anything; nobody can tell it more than that it was removed.
    flock.hosts[2].stubborn = true;
    remove(&mut flock, 0, 2);
    flock.run(Duration::from_secs(1));
    flock.kill_agent(2);
    flock.hosts[2].stubborn = false;
    assert_eq!(flock.hosts[2].running.len(), 1);
    flock.cut.extend([(0, 2), (1, 2)]);
    flock.boot(2);
    flock.until("it ended again", 20, |f| f.hosts[2].last_words.is_some());
    assert!(flock.hosts[2].running.is_empty());
}

#[test]
fn who_reads_after_a_removal_is_answered_by_whoever_knows_of_it() {
    let mut flock = Flock::new(3);
    let hlc = Hlc(written(&remove(&mut flock, 0, 2)).hlc);
    let ask = |flock: &mut Flock, n: usize| {
        let asked = flock.request(n, Request::AtLeast { hlc, timeout: Duration::from_secs(5) });
        flock.reply(asked)
    };
    assert_eq!([ask(&mut flock, 0), ask(&mut flock, 1)], [Reply::Held, Reply::Held]);
    flock.kill_agent(1);
    flock.boot(1);
    assert_eq!(ask(&mut flock, 1), Reply::Held, "nor is it forgotten");
}

#[test]
fn one_that_was_away_learns_it_when_it_returns() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", service(3))]);
    flock.until("three are up", 3, |f| f.is_up("web", 3));
    flock.kill_agent(2);
    flock.run(Duration::from_secs(20));
    flock.hosts[0].events.clear();
    remove(&mut flock, 1, 2);
    flock.run(Duration::from_secs(1));
    assert!(flock.ps(0).iter().all(|row| row.node != "n2"));
    let told = flock.hosts[0].events.iter().filter(|event| event.member().is_some());
    assert_eq!(told.map(|event| event.reason.to_string()).collect::<Vec<_>>(), ["left (removed by an operator)"]);
    flock.boot(2);
    flock.until("it ended", 30, |f| f.hosts[2].last_words.is_some());
    assert!(flock.hosts[2].running.is_empty());
    let node = flock.hosts[0].node.as_ref().expect("it runs");
    assert_ne!(node.gossip().member_state(flock::id(2)), Some(MemberState::Alive));
}

#[test]
fn what_makes_no_sense_is_refused_and_asking_again_is_not() {
    let mut flock = Flock::new(3);
    let (kind, text) = refused(&remove(&mut flock, 0, 0));
    assert!(kind == ProblemKind::BadRequest && text.contains("ask another node"), "{text}");
    let (kind, text) = refused(&remove(&mut flock, 0, 9));
    assert!(kind == ProblemKind::NotFound && text.contains("never admitted"), "{text}");
    assert!(matches!(remove(&mut flock, 0, 2), Reply::Written(_)));
    assert!(matches!(remove(&mut flock, 1, 2), Reply::Written(_)));
}

/// So many nodes that all vote.
fn voters(nodes: usize) -> Flock {
    let mut flock = Flock::new(nodes);
    let vote = |f: &Flock, n: usize| f.hosts[n].node.as_ref().map_or(0, |node| node.voters().voters.len());
    flock.until("all vote", 180, |f| (0..nodes).all(|n| vote(f, n) == nodes));
    flock
}

/// Five nodes that all vote, the last of which dies.
fn voters_of_whom_one_died() -> Flock {
    let mut flock = voters(5);
    flock.kill(4);
    flock
}

/// True if the others all know that one votes no more.
fn is_no_voter(flock: &Flock, who: usize) -> bool {
    let nodes = flock.hosts.iter().filter_map(|host| host.node.as_ref());
    nodes.map(|node| &node.voters().voters).all(|voters| !voters.contains(&flock::id(who)))
}

#[test]
fn who_was_removed_on_both_sides_of_a_cut_votes_no_more_after_it() {
    let mut flock = voters_of_whom_one_died();
    flock.cut.extend([(0, 2), (0, 3), (1, 2), (1, 3)]);
    flock.run(Duration::from_secs(30));
    // Each side would have it out of the list at once, and has two voters of the three that it takes.
    remove(&mut flock, 0, 4);
    remove(&mut flock, 2, 4);
    flock.run(Duration::from_secs(20));
    assert!(!is_no_voter(&flock, 4), "two of five decide nothing");
    flock.cut.clear();
    flock.until("it votes no more", 120, |f| is_no_voter(f, 4));
}

#[test]
fn a_voter_who_reaches_few_does_not_keep_the_others_from_changing_the_list() {
    let mut flock = voters_of_whom_one_died();
    // The first one that would ask reaches one other only, whose promise the rest cannot do without.
    flock.cut.extend([(0, 2), (0, 3)]);
    remove(&mut flock, 0, 4);
    flock.until("it votes no more", 180, |f| is_no_voter(f, 4));
}

#[test]
fn one_of_the_first_two_voters_is_lost_and_votes_no_more() {
    let mut flock = voters(3);
    let before = flock.hosts[0].node.as_ref().map(|node| node.voters().previous.clone());
    assert_eq!(before, Some(vec![flock::id(0), flock::id(1)]), "the third one came last");
    flock.kill(1);
    remove(&mut flock, 0, 1);
    flock.until("it votes no more", 120, |f| is_no_voter(f, 1));
}

#[test]
fn who_removes_the_majority_of_the_voters_is_told_so() {
    let mut flock = voters(3);
    flock.kill(1);
    flock.kill(2);
    flock.run(Duration::from_secs(40));
    let is_told = |reply: &Reply| written(reply).warnings.iter().any(|text| text.contains("is left (1 of 3)"));
    assert!(!is_told(&remove(&mut flock, 0, 1)), "two of three can vote, once the other is back");
    assert!(is_told(&remove(&mut flock, 0, 2)));
}

/// How many vote, as the first node knows.
fn count_voters(flock: &Flock) -> usize {
    flock.hosts[0].node.as_ref().map_or(0, |node| node.voters().voters.len())
}

#[test]
fn the_third_voter_follows_the_second_at_once_where_nothing_was_granted() {
    let mut flock = Flock::new(3);
    flock.until("a second one votes", 60, |f| count_voters(f) == 2);
    flock.until("so does the third", 5, |f| count_voters(f) == 3);
}

#[test]
fn the_third_voter_waits_for_the_end_of_what_the_first_granted_alone() {
    let mut flock = Flock::new(3);
    flock.kill(1);
    flock.kill(2);
    let mut lone = service(1);
    lone.spec.prefer = Prefer::Majority;
    written(&flock.deploy(0, &[("db", lone)]));
    flock.until("the only voter lets it run", 120, |f| f.placed("db").len() == 1);
    flock.boot(1);
    flock.boot(2);
    flock.until("a second one votes", 60, |f| count_voters(f) == 2);
    flock.run(Duration::from_secs(9));
    assert_eq!(count_voters(&flock), 2, "without the first they could let it run elsewhere");
    flock.until("so does the third", 60, |f| count_voters(f) == 3);
}

#[test]
fn the_second_voter_is_lost_and_the_first_goes_on_with_the_third() {
    let mut flock = Flock::new(3);
    flock.until("a second one votes", 60, |f| count_voters(f) == 2);
    let second = (1..3).find(|n| !is_no_voter(&flock, *n)).expect("one of the others");
    flock.kill(second);
    flock.until("the third votes", 60, |f| count_voters(f) == 3);
}

#[test]
fn where_most_voters_are_lost_for_good_people_have_others_named() {
    let mut flock = Flock::new(4);
    let voters = |f: &Flock, n: usize| f.hosts[n].node.as_ref().expect("it runs").voters().voters.clone();
    flock.until("three of them vote", 120, |f| (0..4).all(|n| voters(f, n).len() == 3));
    let mut lone = service(1);
    lone.spec.prefer = Prefer::Majority;
    written(&flock.deploy(0, &[("db", lone)]));
    flock.until("it is up", 60, |f| f.is_up("db", 1));
    let (lost, others): (Vec<usize>, Vec<usize>) = (1..4).partition(|n| voters(&flock, 0).contains(&flock::id(*n)));
    lost.iter().for_each(|n| flock.kill(*n));
    flock.until("it stops", 60, |f| f.placed("db").is_empty());
    // By then nobody hesitates any more to take over what was lost.
    flock.run(Duration::from_secs(40));

    let asked = others[0];
    let ask = |flock: &mut Flock, lost_are_off| {
        let request = flock.request(asked, Request::NewVoters { lost_are_off });
        flock.reply(request)
    };
    let (_, text) = refused(&ask(&mut flock, true));
    assert!(text.starts_with("3 of 3 voters belong to the cluster"), "{text}");
    lost.iter().for_each(|n| drop(remove(&mut flock, 0, *n)));
    let (_, text) = refused(&ask(&mut flock, false));
    let is_named = |n: &usize| text.contains(&flock::id(*n).to_string()) || text.contains(&format!("n{n}"));
    assert!(lost.iter().all(is_named) && text.contains("--lost-are-off"), "{text}");
    written(&ask(&mut flock, true));
    flock.run(Duration::from_secs(18));
    assert!(flock.placed("db").is_empty(), "what the lost ones granted may not be over");
    flock.until("it is up again", 60, |f| f.is_up("db", 1));
    assert!([0, asked].iter().all(|n| voters(&flock, *n) == [flock::id(asked)]), "two nodes have one voter");
}

#[test]
fn two_who_are_asked_for_new_voters_in_one_millisecond_come_to_the_same() {
    let mut flock = Flock::new(4);
    let voters = |f: &Flock, n: usize| f.hosts[n].node.as_ref().expect("it runs").voters().voters.clone();
    flock.until("three of them vote", 120, |f| (0..4).all(|n| voters(f, n).len() == 3));
    let (lost, others): (Vec<usize>, Vec<usize>) = (1..4).partition(|n| voters(&flock, 0).contains(&flock::id(*n)));
    for n in lost {
        flock.kill(n);
        written(&remove(&mut flock, 0, n));
    }
    let asked = [0, others[0]];
    let requests = asked.map(|n| flock.request(n, Request::NewVoters { lost_are_off: true }));
    for request in requests {
        written(&flock.reply(request));
    }
    flock.until("one of them votes", 30, |f| voters(f, asked[0]) == voters(f, asked[1]));
    let conflicts = asked.map(|n| query::conflicts(flock.hosts[n].node.as_ref().expect("it runs")));
    assert!(conflicts.iter().all(Vec::is_empty), "nobody may choose the other list: {conflicts:?}");
}

#[test]
fn a_node_that_is_lost_before_it_can_vote_does_not_keep_others_from_voting() {
    let mut flock = Flock::new(4);
    (1..4).for_each(|n| flock.kill(n));
    flock.run(Duration::from_secs(30));
    let seen = |f: &Flock| {
        let node = f.hosts[0].node.as_ref().expect("it runs");
        (node.voters().voters.len(), node.view().candidates().len())
    };
    assert_eq!(seen(&flock), (1, 1), "one voter, of one that is alive");
    // It is the first one there, so it is to be the next voter, but promises nothing for ten seconds.
    for n in 1..4 {
        flock.boot(n);
        flock.run(Duration::from_secs(1));
    }
    assert_eq!(seen(&flock), (1, 4));
    flock.kill(1);
    flock.until("the other three vote", 120, |f| seen(f) == (3, 3));
}

#[test]
fn a_lone_voter_who_does_not_reach_the_first_node_asks_the_next() {
    let mut flock = Flock::new(3);
    let vote = |f: &Flock| f.hosts[0].node.as_ref().map_or(0, |node| node.voters().voters.len());
    assert!(vote(&flock) < 2, "there is no second one yet");
    // The third one reaches both, so each of them counts as alive.
    flock.cut.insert((0, 1));
    flock.until("all vote", 120, |f| vote(f) == 3);
}

#[test]
fn voters_change_the_list_on_disks_that_take_longer_than_a_round() {
    let mut flock = voters_of_whom_one_died();
    for host in &mut flock.hosts {
        host.disk_takes = Duration::from_millis(2_100);
    }
    remove(&mut flock, 0, 4);
    flock.until("it votes no more", 120, |f| is_no_voter(f, 4));
}
