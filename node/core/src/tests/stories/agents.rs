//! Agents and nodes that crash, restart, fail or leave, and what happens to their replicas.

use std::assert_matches;

use dunlin_gossip::engine::copy_marker;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{AllocId, Job, Prefer};
use dunlin_gossip::wire::{Kind, Record};

use super::*;
use crate::Node;
use crate::contract::DriverEvent;

#[test]
fn dead_node_replicas_are_replaced_and_do_not_move_back() {
    let mut cluster = Cluster::new(4);
    cluster.deploy(0, &[("web", service(4))]);
    cluster.until("four are up", 2, |f| f.is_up("web", 4));
    let before = cluster.now;
    cluster.kill(3);
    cluster.until("four are up on three nodes", 10, |f| f.is_up("web", 4));
    assert!(cluster.now.since(before) < Duration::from_secs(4), "{:?}", cluster.now.since(before));
    cluster.boot(3);
    cluster.run(Duration::from_secs(15));
    assert!(cluster.is_up("web", 4), "{}", cluster.describe());
    assert!(cluster.placed("web").iter().all(|(_, n)| *n != 3), "healthy replicas do not move back");
}

#[test]
fn restarted_agent_adopts_running_workloads() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", service(4))]);
    cluster.until("four are up", 2, |f| f.is_up("web", 4));
    let starts: usize = cluster.hosts.iter().map(|h| h.starts.len()).sum();
    let placed = cluster.placed("web");
    let killed = *cluster.hosts[1].running.keys().next().expect("it runs");
    cluster.kill_agent(1);
    cluster.run(Duration::from_millis(300));
    cluster.boot(1);
    cluster.run(Duration::from_secs(10));
    assert!(cluster.is_up("web", 4), "{}", cluster.describe());
    assert_eq!(cluster.placed("web"), placed);
    assert_eq!(cluster.hosts.iter().map(|h| h.starts.len()).sum::<usize>(), starts);
    // Restart again, this time with a workload that exits while the agent is down.
    cluster.kill_agent(1);
    cluster.exit(1, killed, Exit::Code(1));
    cluster.run(Duration::from_millis(300));
    cluster.boot(1);
    cluster.until("the ended one runs again", 5, |f| f.is_up("web", 4));
    assert_eq!(cluster.hosts.iter().map(|h| h.starts.len()).sum::<usize>(), starts + 1);
    assert!(cluster.hosts[1].running.contains_key(&killed), "under the same claim");
}

#[test]
fn workload_lost_while_agent_was_down_counts_as_restart() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("web", service(1))]);
    cluster.until("it is up", 2, |f| f.is_up("web", 1));
    cluster.run(Duration::from_secs(2));
    cluster.kill(0);
    cluster.boot(0);
    cluster.until("it is up again", 15, |f| f.is_up("web", 1));
    assert_eq!(cluster.ps(0)[0].restarts, 1);
    cluster.kill_agent(0);
    cluster.boot(0);
    cluster.run(Duration::from_secs(10));
    assert_eq!((cluster.is_up("web", 1), cluster.ps(0)[0].restarts), (true, 1), "the workload kept running");
}

#[test]
fn restarted_agent_clears_finished_allocations_in_exit_order() {
    let mut cluster = Cluster::new(1);
    let mut sum = service(1);
    sum.mode = Mode::Job(Job { completions: 4, ..Job::default() });
    sum.spec.restart.condition = RestartCondition::OnFailure;
    written(&cluster.deploy(0, &[("sum", sum)]));
    cluster.until("all run", 5, |f| f.placed("sum").len() == 4);
    let ran = cluster.hosts[0].running.clone();
    // Exit in the reverse order of the allocation ids.
    for alloc in ran.keys().rev() {
        cluster.exit(0, *alloc, Exit::Code(0));
        cluster.run(Duration::from_secs(1));
    }
    let cleared = std::mem::take(&mut cluster.hosts[0].cleared);
    assert!(cleared.iter().eq(ran.keys().rev()), "{cleared:?}\n{}", cluster.describe());
    cluster.kill_agent(0);
    // The driver still has all four, and reports one of them as running.
    let kept = ran.iter().map(|(alloc, spec)| (*alloc, (spec.attempt, Exit::Code(0))));
    cluster.hosts[0].exited = kept.filter(|(alloc, _)| *alloc != cleared[1]).collect();
    cluster.hosts[0].running.insert(cleared[1], ran[&cleared[1]].clone());
    cluster.boot(0);
    cluster.run(Duration::from_secs(1));
    assert_eq!(cluster.hosts[0].cleared, cleared);
}

#[test]
fn services_return_after_all_nodes_are_killed() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("three are up", 2, |f| f.is_up("web", 3));
    (0..3).for_each(|n| cluster.kill(n));
    (0..3).for_each(|n| cluster.boot(n));
    cluster.until("three are up again", 15, |f| f.is_up("web", 3));
}

#[test]
fn cold_start_keeps_running_replicas_and_delays_takeover_ten_seconds() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("three are up", 2, |f| f.is_up("web", 3));
    let starts = |f: &Cluster| f.hosts.iter().map(|h| h.starts.len()).sum::<usize>();
    let before = starts(&cluster);
    let kept = cluster.placed("web");
    cluster.kill(2);
    (0..2).for_each(|n| cluster.kill_agent(n));
    (0..2).for_each(|n| cluster.boot(n));
    let booted = cluster.now;
    let adopted = |f: &Cluster, n: usize| f.ps(n).iter().filter(|r| r.ready && r.node != "n2").count() == 2;
    cluster.until("the running replicas are adopted", 2, |f| adopted(f, 0) && adopted(f, 1));
    cluster.run(Duration::from_secs(8) - cluster.now.since(booted));
    assert_eq!(starts(&cluster), before, "the third node may only be slow to boot");
    cluster.until("the lost replica is taken over", 5, |f| f.is_up("web", 3));
    assert!(cluster.now.since(booted) < Duration::from_secs(12), "{:?}", cluster.now.since(booted));
    assert_eq!(starts(&cluster), before + 1);
    assert!(kept.iter().filter(|(_, n)| *n != 2).all(|stayed| cluster.placed("web").contains(stayed)));
}

#[test]
fn cold_start_ends_once_all_agents_have_reported() {
    let mut cluster = Cluster::new(5);
    cluster.deploy(0, &[("web", service(5))]);
    cluster.until("five are up", 3, |f| f.is_up("web", 5));
    let kill_all = |f: &mut Cluster| (0..5).for_each(|n| f.kill_agent(n));
    let answering = |f: &Cluster| f.hosts.iter().filter(|h| h.node.as_ref().is_some_and(Node::has_come_up)).count();
    kill_all(&mut cluster);
    (0..5).for_each(|n| cluster.boot(n));
    cluster.until("all answer", 2, |f| answering(f) == 5 && f.is_up("web", 5));
    // One node stays down. It could be up behind a partition, with newer state.
    kill_all(&mut cluster);
    (0..4).for_each(|n| cluster.boot(n));
    cluster.run(Duration::from_secs(9));
    assert_eq!(answering(&cluster), 0, "{}", cluster.describe());
    // One node has not yet reported its running workloads.
    kill_all(&mut cluster);
    (0..4).for_each(|n| cluster.boot(n));
    cluster.adoption_delay = Duration::from_secs(4);
    cluster.boot(4);
    cluster.run(Duration::from_secs(3));
    assert_eq!(answering(&cluster), 0, "{}", cluster.describe());
    cluster.until("all answer once it has reported", 2, |f| answering(f) == 5);
}

/// Otherwise a client that waits for a drain would take the node for empty.
#[test]
fn at_least_waits_until_node_has_adopted_its_workloads() {
    let mut cluster = Cluster::new(1);
    let hlc = Hlc(written(&cluster.deploy(0, &[("web", service(1))])).hlc);
    cluster.until("it is up", 3, |f| f.is_up("web", 1));
    cluster.kill_agent(0);
    cluster.adoption_delay = Duration::from_secs(2);
    cluster.boot(0);
    let request = cluster.request(0, Request::AtLeast { hlc, timeout: Duration::from_secs(5) });
    assert_eq!(cluster.reply(request), Reply::Held);
    let runs: Vec<String> = cluster.ps(0).into_iter().map(|row| row.node).collect();
    assert_eq!(runs, ["n0"]);
}

#[test]
fn node_claims_nothing_before_full_sync() {
    let mut cluster = Cluster::new(3);
    cluster.kill(2);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("three are up on two nodes", 20, |f| f.is_up("web", 3));
    cluster.hosts[2].disk.retain(|_, bytes| Record::read(bytes).expect("own bytes").id().kind == Kind::ROSTER);
    cluster.sync_latency = Duration::from_secs(12);
    cluster.boot(2);
    cluster.run(Duration::from_secs(1));
    // Node 2 learns the desired state long before it learns which nodes run the replicas.
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let id = cluster.request(0, Request::Scale { service: key("web"), replicas: 2, ack, timeout });
    written(&cluster.reply(id));
    cluster.run(Duration::from_secs(10));
    let has_come_up = |f: &Cluster| f.hosts[2].node.as_ref().is_some_and(Node::has_come_up);
    assert!(!has_come_up(&cluster), "{}", cluster.describe());
    cluster.until("it holds everything", 10, has_come_up);
    cluster.run(Duration::from_secs(5));
    assert!(cluster.hosts[2].starts.is_empty() && cluster.is_up("web", 2), "{}", cluster.describe());
}

#[test]
fn node_that_booted_isolated_claims_nothing_during_full_copy() {
    let mut cluster = Cluster::new(3);
    cluster.kill(2);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("three are up on two nodes", 20, |f| f.is_up("web", 3));
    cluster.hosts[2].disk.retain(|_, bytes| Record::read(bytes).expect("own bytes").id().kind == Kind::ROSTER);
    let mark = copy_marker(id(2));
    cluster.hosts[2].disk.insert(mark.slot(), mark.bytes().to_vec());
    cluster.sync_latency = Duration::from_secs(12);
    cluster.cut.extend([(0, 2), (1, 2)]);
    cluster.boot(2);
    let has_come_up = |f: &Cluster| f.hosts[2].node.as_ref().is_some_and(Node::has_come_up);
    cluster.until("it comes up alone", 11, has_come_up);
    cluster.cut.clear();
    cluster.until("it starts the full copy", 10, |f| !has_come_up(f));
    let ack = Ack::Default;
    let timeout = Duration::from_secs(5);
    let request = cluster.request(0, Request::Scale { service: key("web"), replicas: 2, ack, timeout });
    written(&cluster.reply(request));
    cluster.until("it holds everything", 15, has_come_up);
    cluster.run(Duration::from_secs(5));
    assert!(cluster.hosts[2].starts.is_empty() && cluster.is_up("web", 2), "{}", cluster.describe());
}

#[test]
fn leased_replica_can_restart_after_its_node_dropped_its_state() {
    let mut cluster = Cluster::new(2);
    let mut db = service(2);
    db.spec.prefer = Prefer::Majority;
    db.spec.reservation.cpu_milli = 600;
    cluster.deploy(0, &[("db", db)]);
    cluster.until("one is up on each node", 60, |f| f.is_up("db", 2));
    cluster.kill_agent(1);
    // Drop the deploy from its disk, but keep the node's own records.
    cluster.hosts[1].disk.retain(|_, bytes| {
        let record = Record::read(bytes).expect("own bytes");
        record.id().kind == Kind::ROSTER || record.author().is_some_and(|author| author.node == id(1))
    });
    let mark = copy_marker(id(1));
    cluster.hosts[1].disk.insert(mark.slot(), mark.bytes().to_vec());
    cluster.boot(1);
    cluster.run(Duration::from_secs(15));
    assert!(cluster.is_up("db", 2), "{}", cluster.describe());
    let alloc = *cluster.hosts[1].running.keys().next().expect("it runs on");
    cluster.exit(1, alloc, Exit::Code(1));
    cluster.until("it runs again", 20, |f| f.is_up("db", 2));
}

#[test]
fn first_node_creates_no_voter_list_after_dropping_its_state() {
    let mut cluster = Cluster::new(3);
    let voters = |f: &Cluster, n: usize| f.hosts[n].node.as_ref().map_or(0, |node| node.voters().voters.len());
    cluster.until("all vote", 180, |f| (0..3).all(|n| voters(f, n) == 3));
    cluster.kill(0);
    // The node had to drop its state, and it is partitioned when it boots.
    cluster.hosts[0].disk.retain(|_, bytes| Record::read(bytes).expect("own bytes").id().kind == Kind::ROSTER);
    let mark = copy_marker(id(0));
    cluster.hosts[0].disk.insert(mark.slot(), mark.bytes().to_vec());
    cluster.cut.extend([(0, 1), (0, 2)]);
    cluster.boot(0);
    cluster.run(Duration::from_secs(40));
    assert_eq!(voters(&cluster, 0), 0, "its own voter list would allow duplicate leases");
    cluster.cut.clear();
    cluster.until("it knows them again", 120, |f| voters(f, 0) == 3);
}

#[test]
fn claim_on_stale_disk_is_not_restored_if_peers_know_it_ended() {
    let mut cluster = Cluster::new(2);
    let mut large = service(2);
    large.spec.reservation.cpu_milli = 600;
    cluster.deploy(0, &[("web", large)]);
    cluster.until("one is up on each node", 3, |f| f.is_up("web", 2));
    let second = cluster.placed("web")[1].1;
    let older = cluster.hosts[second].disk.clone();
    let timeout = Duration::from_secs(5);
    let id = cluster.request(0, Request::Scale { service: key("web"), replicas: 1, ack: Ack::Default, timeout });
    written(&cluster.reply(id));
    cluster.until("the second is gone", 3, |f| f.is_up("web", 1));
    cluster.kill(second);
    cluster.hosts[second].disk = older;
    cluster.adoption_delay = Duration::from_secs(2);
    cluster.boot(second);
    cluster.run(Duration::from_secs(10));
    assert_eq!(cluster.hosts[second].starts.len(), 1, "{}", cluster.describe());
    assert!(cluster.is_up("web", 1));
}

#[test]
fn nothing_starts_while_stray_workload_runs() {
    let mut cluster = Cluster::new(1);
    let mut large = service(1);
    large.spec.reservation.cpu_milli = 600;
    cluster.deploy(0, &[("web", large)]);
    cluster.until("it is up", 3, |f| f.is_up("web", 1));
    cluster.kill_agent(0);
    cluster.forget_claims(0);
    cluster.hosts[0].ignores_stops = true;
    cluster.boot(0);
    cluster.run(Duration::from_secs(20));
    assert_eq!(cluster.hosts[0].starts.len(), 1, "there is no room for two: {}", cluster.describe());
    cluster.hosts[0].ignores_stops = false;
    cluster
        .until("the repeated stop ends the stray workload", 40, |f| f.hosts[0].starts.len() == 2 && f.is_up("web", 1));
}

#[test]
fn replicas_blocked_by_stray_workload_run_elsewhere() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", service(4))]);
    cluster.until("four are up", 2, |f| f.is_up("web", 4));
    let before = cluster.hosts[0].running.len();
    // A workload without a claim runs on node 0 and ignores `Stop`.
    cluster.hosts[0].ignores_stops = true;
    let stray = DriverEvent::Started { alloc: AllocId(1), attempt: 1, instance: None };
    cluster.enqueue(0, Duration::ZERO, Input::Driver(stray));
    cluster.deploy(1, &[("web", service(4)), ("api", service(4))]);
    cluster.until("all new replicas run on the other node", 10, |f| f.is_up("api", 4));
    assert!(cluster.placed("api").iter().all(|(_, n)| *n == 1), "{}", cluster.describe());
    let ended = *cluster.hosts[0].running.keys().next().expect("it runs");
    cluster.exit(0, ended, Exit::Code(1));
    cluster.until("the exited replica moves there too", 60, |f| f.is_up("web", 4));
    assert_eq!(cluster.hosts[0].running.len(), before - 1, "{}", cluster.describe());
}

#[test]
fn stray_workload_delays_update_without_stopping_old_version() {
    for ends in [true, false] {
        let mut cluster = Cluster::new(2);
        cluster.deploy(0, &[("web", service(4))]);
        cluster.until("four are up", 2, |f| f.is_up("web", 4));
        let placed = cluster.placed("web");
        // A workload without a claim runs on node 0 and is slow to stop.
        cluster.hosts[0].ignores_stops = true;
        let stray = DriverEvent::Started { alloc: AllocId(1), attempt: 1, instance: None };
        cluster.enqueue(0, Duration::ZERO, Input::Driver(stray));
        cluster.run(Duration::from_millis(10));
        cluster.hosts[0].ignores_stops = false;
        let mut newer = service(4);
        newer.spec.environment.insert("NEW".into(), "yes".into());
        cluster.deploy(1, &[("web", newer)]);
        cluster.run(Duration::from_secs(25));
        let new_on = |f: &Cluster, n: usize| {
            f.hosts[n].running.values().filter(|spec| spec.environment.contains_key("NEW")).count()
        };
        assert_eq!((cluster.placed("web").len(), new_on(&cluster, 0)), (4, 0), "{}", cluster.describe());
        if ends {
            let end = DriverEvent::Exited { alloc: AllocId(1), attempt: 1, exit: Exit::Code(0) };
            cluster.enqueue(0, Duration::ZERO, Input::Driver(end));
            cluster.until("all are new", 30, |f| f.is_up("web", 4) && new_on(f, 0) + new_on(f, 1) == 4);
            assert_eq!(cluster.placed("web"), placed);
        } else {
            cluster.hosts[0].ignores_stops = true;
            cluster.until("all are new at the other", 60, |f| new_on(f, 1) == 4);
        }
    }
}

#[test]
fn returning_agent_stops_replica_that_was_taken_over() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("three are up", 2, |f| f.is_up("web", 3));
    cluster.kill_agent(1);
    cluster.until("its replica is taken over and runs twice", 5, |f| f.placed("web").len() == 4);
    cluster.run(Duration::from_secs(20));
    let elsewhere: Vec<_> = cluster.placed("web").into_iter().filter(|(_, n)| *n != 1).collect();
    cluster.boot(1);
    cluster.until("the surplus is gone", 5, |f| f.is_up("web", 3));
    assert_eq!(cluster.placed("web"), elsewhere, "the newer claim wins, on every node");
    cluster.run(Duration::from_secs(20));
    assert!(cluster.is_up("web", 3) && cluster.placed("web") == elsewhere, "{}", cluster.describe());
}

#[test]
fn one_of_two_claims_yields_after_partition() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", service(2))]);
    cluster.until("two are up", 2, |f| f.is_up("web", 2));
    cluster.cut.insert((0, 1));
    cluster.until("both sides run everything", 60, |f| f.placed("web").len() == 4);
    cluster.cut.clear();
    cluster.until("the surplus is gone", 30, |f| f.is_up("web", 2));
    cluster.run(Duration::from_secs(10));
    assert!(cluster.is_up("web", 2));
}

#[test]
fn node_with_failed_disk_refuses_writes() {
    let mut cluster = Cluster::new(2);
    cluster.enqueue(0, Duration::ZERO, Input::Gossip(GossipInput::PersistFailed("no space left".to_string())));
    let (kind, text) = refused(&cluster.deploy(0, &[("web", service(1))]));
    assert_eq!(kind, RejectionKind::Unavailable);
    assert!(text.contains("disk failed"), "{text}");
    assert_matches!(cluster.deploy(1, &[("web", service(2))]), Reply::Written(_));
    cluster.run(Duration::from_secs(3));
    assert!(cluster.hosts[0].starts.is_empty());
}

#[test]
fn member_events_carry_their_reason() {
    use dunlin_gossip::contract::{MemberReason, MemberState};
    let mut cluster = Cluster::new(2);
    let changes = |f: &Cluster| -> Vec<(MemberState, MemberReason)> {
        f.hosts[0]
            .events
            .iter()
            .filter_map(|event| event.member())
            .map(|change| (change.state, change.reason))
            .collect()
    };
    cluster.hosts[0].events.clear();
    cluster.cut.insert((0, 1));
    cluster.until("it is suspect", 10, |f| changes(f) == [(MemberState::Suspect, MemberReason::Silence)]);
    cluster.cut.clear();
    let refuted = [(MemberState::Suspect, MemberReason::Silence), (MemberState::Alive, MemberReason::Refuted)];
    cluster.until("it refutes the suspicion", 10, |f| changes(f) == refuted);

    cluster.hosts[0].events.clear();
    cluster.cut.insert((0, 1));
    let lost = [(MemberState::Suspect, MemberReason::Silence), (MemberState::Down, MemberReason::Silence)];
    cluster.until("it is down", 20, |f| changes(f) == lost);
    cluster.cut.clear();
    cluster.until("it is back", 30, |f| changes(f).get(2).is_some_and(|(state, _)| *state == MemberState::Alive));

    cluster.hosts[0].events.clear();
    cluster.request(1, Request::Leave);
    cluster.until("it has left", 10, |f| changes(f).contains(&(MemberState::Left, MemberReason::Left)));
    let words: Vec<String> = cluster.hosts[0].events.iter().map(|event| event.reason.to_string()).collect();
    assert!(words.iter().any(|word| word == "left (shut down cleanly)"), "{words:?}");
}

#[test]
fn replicas_of_leaving_node_are_taken_over() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("three are up", 3, |f| f.is_up("web", 3));
    let id = cluster.request(2, Request::Leave);
    assert_eq!(cluster.reply(id), Reply::Held);
    cluster.run(Duration::from_millis(100));
    cluster.kill(2);
    cluster.until("three are up on two nodes", 5, |f| f.is_up("web", 3));
}

#[test]
fn admission_returns_roster_and_refuses_duplicate_name() {
    let mut cluster = Cluster::new(2);
    let id = cluster.request(0, Request::Admit(cluster::entry(5)));
    let Reply::Admitted(admission) = cluster.reply(id) else { panic!("admitted") };
    assert_eq!(admission.records.len(), 3);
    let same_name = RosterEntry { node: cluster::id(6), ..cluster::entry(1) };
    let id = cluster.request(0, Request::Admit(same_name));
    let (kind, text) = refused(&cluster.reply(id));
    assert_eq!(kind, RejectionKind::Denied);
    assert!(text.contains("is named n1 already; choose another with --name"), "{text}");
}

#[test]
fn renamed_node_frees_old_name_and_holds_new_one() {
    use dunlin_gossip::model::NodeName;

    use crate::query;

    let mut cluster = Cluster::new(2);
    cluster.kill_agent(1);
    cluster.hosts[1].header.name = NodeName::new("oslo").expect("a name");
    cluster.boot(1);
    let knows = |f: &Cluster| {
        let node = f.hosts[0].node.as_ref().expect("it is up");
        query::nodes(node).iter().any(|row| row.name == "oslo" && row.state.as_deref() == Some("alive"))
    };
    cluster.until("the other knows", 20, knows);
    let mut admit = |who: usize, name: &str| {
        let name = NodeName::new(name).expect("a name");
        let id = cluster.request(0, Request::Admit(RosterEntry { name, ..cluster::entry(who) }));
        cluster.reply(id)
    };
    assert!(refused(&admit(5, "oslo")).1.contains("is named oslo already"));
    assert_matches!(admit(5, "n1"), Reply::Admitted(_));
}
