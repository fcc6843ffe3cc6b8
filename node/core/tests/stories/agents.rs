//! Agents and nodes that die, come back, fail or leave, and what becomes of their work.

use dunlin_core::Node;
use dunlin_core::contract::DriverEvent;
use dunlin_gossip::engine::owed_copy;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::model::{AllocId, Job, Prefer};
use dunlin_gossip::wire::{Kind, Record};

use super::*;

#[test]
fn a_dead_node_is_replaced_and_its_names_go() {
    let mut flock = Flock::new(4);
    flock.deploy(0, &[("web", service(4))]);
    flock.until("four are up", 2, |f| f.is_up("web", 4));
    let before = flock.now;
    flock.kill(3);
    flock.until("four are up on three nodes", 10, |f| f.is_up("web", 4));
    assert!(flock.now.since(before) < Duration::from_secs(4), "{:?}", flock.now.since(before));
    flock.boot(3);
    flock.run(Duration::from_secs(15));
    assert!(flock.is_up("web", 4), "{}", flock.describe());
    assert!(flock.placed("web").iter().all(|(_, n)| *n != 3), "what runs well stays where it is");
}

#[test]
fn an_agent_that_comes_back_adopts_what_runs() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("web", service(4))]);
    flock.until("four are up", 2, |f| f.is_up("web", 4));
    let starts: usize = flock.hosts.iter().map(|h| h.starts.len()).sum();
    let placed = flock.placed("web");
    let killed = *flock.hosts[1].running.keys().next().expect("it runs");
    flock.kill_agent(1);
    flock.run(Duration::from_millis(300));
    flock.boot(1);
    flock.run(Duration::from_secs(10));
    assert!(flock.is_up("web", 4), "{}", flock.describe());
    assert_eq!(flock.placed("web"), placed);
    assert_eq!(flock.hosts.iter().map(|h| h.starts.len()).sum::<usize>(), starts);
    // And again, this time with an exit that nobody watched.
    flock.kill_agent(1);
    flock.exit(1, killed, Exit::Code(1));
    flock.run(Duration::from_millis(300));
    flock.boot(1);
    flock.until("the ended one runs again", 5, |f| f.is_up("web", 4));
    assert_eq!(flock.hosts.iter().map(|h| h.starts.len()).sum::<usize>(), starts + 1);
    assert!(flock.hosts[1].running.contains_key(&killed), "under the same claim");
}

#[test]
fn what_is_gone_when_its_agent_comes_back_counts_as_restarted() {
    let mut flock = Flock::new(1);
    flock.deploy(0, &[("web", service(1))]);
    flock.until("it is up", 2, |f| f.is_up("web", 1));
    flock.run(Duration::from_secs(2));
    flock.kill(0);
    flock.boot(0);
    flock.until("it is up again", 15, |f| f.is_up("web", 1));
    assert_eq!(flock.ps(0)[0].restarts, 1);
    flock.kill_agent(0);
    flock.boot(0);
    flock.run(Duration::from_secs(10));
    assert_eq!((flock.is_up("web", 1), flock.ps(0)[0].restarts), (true, 1), "it ran on");
}

#[test]
fn an_agent_that_comes_back_tells_its_driver_what_is_over_in_the_order_in_which_it_ended() {
    let mut flock = Flock::new(1);
    let mut sum = service(1);
    sum.mode = Mode::Job(Job { completions: 4, ..Job::default() });
    sum.spec.restart.condition = RestartCondition::OnFailure;
    written(&flock.deploy(0, &[("sum", sum)]));
    flock.until("all run", 5, |f| f.placed("sum").len() == 4);
    let ran = flock.hosts[0].running.clone();
    // Not in the order of their names.
    for alloc in ran.keys().rev() {
        flock.exit(0, *alloc, Exit::Code(0));
        flock.run(Duration::from_secs(1));
    }
    let over = std::mem::take(&mut flock.hosts[0].over);
    assert!(over.iter().eq(ran.keys().rev()), "{over:?}\n{}", flock.describe());
    flock.kill_agent(0);
    // The driver has kept them all, and cannot tell of one that it has ended.
    let kept = ran.iter().map(|(alloc, spec)| (*alloc, (spec.attempt, Exit::Code(0))));
    flock.hosts[0].ended = kept.filter(|(alloc, _)| *alloc != over[1]).collect();
    flock.hosts[0].running.insert(over[1], ran[&over[1]].clone());
    flock.boot(0);
    flock.run(Duration::from_secs(1));
    assert_eq!(flock.hosts[0].over, over);
}

#[test]
fn all_agents_killed_at_once_come_back_with_their_services() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", service(3))]);
    flock.until("three are up", 2, |f| f.is_up("web", 3));
    (0..3).for_each(|n| flock.kill(n));
    (0..3).for_each(|n| flock.boot(n));
    flock.until("three are up again", 15, |f| f.is_up("web", 3));
}

#[test]
fn after_a_boot_of_all_nothing_that_runs_is_touched_and_lost_work_waits_ten_seconds() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", service(3))]);
    flock.until("three are up", 2, |f| f.is_up("web", 3));
    let starts = |f: &Flock| f.hosts.iter().map(|h| h.starts.len()).sum::<usize>();
    let (before, kept) = (starts(&flock), flock.placed("web"));
    flock.kill(2);
    (0..2).for_each(|n| flock.kill_agent(n));
    (0..2).for_each(|n| flock.boot(n));
    let booted = flock.now;
    let adopted = |f: &Flock, n: usize| f.ps(n).iter().filter(|r| r.ready && r.node != "n2").count() == 2;
    flock.until("what runs is adopted at once", 2, |f| adopted(f, 0) && adopted(f, 1));
    flock.run(Duration::from_secs(8) - flock.now.since(booted));
    assert_eq!(starts(&flock), before, "nobody was up before to tell whether the third is only slow");
    flock.until("the lost replica is taken over", 5, |f| f.is_up("web", 3));
    assert!(flock.now.since(booted) < Duration::from_secs(12), "{:?}", flock.now.since(booted));
    assert_eq!(starts(&flock), before + 1);
    assert!(kept.iter().filter(|(_, n)| *n != 2).all(|stayed| flock.placed("web").contains(stayed)));
}

#[test]
fn agents_that_all_start_at_once_know_soon_what_there_is() {
    let mut flock = Flock::new(5);
    flock.deploy(0, &[("web", service(5))]);
    flock.until("five are up", 3, |f| f.is_up("web", 5));
    let end = |f: &mut Flock| (0..5).for_each(|n| f.kill_agent(n));
    let answering = |f: &Flock| f.hosts.iter().filter(|h| h.node.as_ref().is_some_and(Node::has_come_up)).count();
    end(&mut flock);
    (0..5).for_each(|n| flock.boot(n));
    flock.until("all answer", 2, |f| answering(f) == 5 && f.is_up("web", 5));
    // One stays away: it may be up behind a cut, and know better.
    end(&mut flock);
    (0..4).for_each(|n| flock.boot(n));
    flock.run(Duration::from_secs(9));
    assert_eq!(answering(&flock), 0, "{}", flock.describe());
    // One has not said yet what it still runs.
    end(&mut flock);
    (0..4).for_each(|n| flock.boot(n));
    flock.look_around = Duration::from_secs(4);
    flock.boot(4);
    flock.run(Duration::from_secs(3));
    assert_eq!(answering(&flock), 0, "{}", flock.describe());
    flock.until("all answer as soon as it has", 2, |f| answering(f) == 5);
}

/// Who waits until a drained node is empty would take it for that.
#[test]
fn who_reads_after_a_write_is_not_answered_before_a_node_knows_what_it_runs() {
    let mut flock = Flock::new(1);
    let hlc = Hlc(written(&flock.deploy(0, &[("web", service(1))])).hlc);
    flock.until("it is up", 3, |f| f.is_up("web", 1));
    flock.kill_agent(0);
    flock.look_around = Duration::from_secs(2);
    flock.boot(0);
    let asked = flock.request(0, Request::AtLeast { hlc, timeout: Duration::from_secs(5) });
    assert_eq!(flock.reply(asked), Reply::Held);
    let runs: Vec<String> = flock.ps(0).into_iter().map(|row| row.node).collect();
    assert_eq!(runs, ["n0"]);
}

#[test]
fn who_does_not_hold_everything_yet_claims_nothing() {
    let mut flock = Flock::new(3);
    flock.kill(2);
    flock.deploy(0, &[("web", service(3))]);
    flock.until("three are up on two nodes", 20, |f| f.is_up("web", 3));
    flock.hosts[2].disk.retain(|_, bytes| Record::read(bytes).expect("own bytes").id().kind == Kind::ROSTER);
    flock.copies_take = Duration::from_secs(12);
    flock.boot(2);
    flock.run(Duration::from_secs(1));
    // It hears what is wanted long before it hears who runs that.
    let (ack, timeout) = (Ack::Default, Duration::from_secs(5));
    let id = flock.request(0, Request::Scale { service: key("web"), replicas: 2, ack, timeout });
    written(&flock.reply(id));
    flock.run(Duration::from_secs(10));
    let has_come_up = |f: &Flock| f.hosts[2].node.as_ref().is_some_and(Node::has_come_up);
    assert!(!has_come_up(&flock), "{}", flock.describe());
    flock.until("it holds everything", 10, has_come_up);
    flock.run(Duration::from_secs(5));
    assert!(flock.hosts[2].starts.is_empty() && flock.is_up("web", 2), "{}", flock.describe());
}

#[test]
fn who_found_nobody_at_first_claims_nothing_while_it_copies() {
    let mut flock = Flock::new(3);
    flock.kill(2);
    flock.deploy(0, &[("web", service(3))]);
    flock.until("three are up on two nodes", 20, |f| f.is_up("web", 3));
    flock.hosts[2].disk.retain(|_, bytes| Record::read(bytes).expect("own bytes").id().kind == Kind::ROSTER);
    let mark = owed_copy(id(2));
    flock.hosts[2].disk.insert(mark.slot(), mark.bytes().to_vec());
    flock.copies_take = Duration::from_secs(12);
    flock.cut.extend([(0, 2), (1, 2)]);
    flock.boot(2);
    let has_come_up = |f: &Flock| f.hosts[2].node.as_ref().is_some_and(Node::has_come_up);
    flock.until("it goes on alone", 11, has_come_up);
    flock.cut.clear();
    flock.until("it copies what there is", 10, |f| !has_come_up(f));
    let (ack, timeout) = (Ack::Default, Duration::from_secs(5));
    let asked = flock.request(0, Request::Scale { service: key("web"), replicas: 2, ack, timeout });
    written(&flock.reply(asked));
    flock.until("it holds everything", 15, has_come_up);
    flock.run(Duration::from_secs(5));
    assert!(flock.hosts[2].starts.is_empty() && flock.is_up("web", 2), "{}", flock.describe());
}

#[test]
fn what_ran_under_a_lease_when_its_node_began_anew_can_be_started_again() {
    let mut flock = Flock::new(2);
    let mut db = service(2);
    (db.spec.prefer, db.spec.reservation.cpu_milli) = (Prefer::Majority, 600);
    flock.deploy(0, &[("db", db)]);
    flock.until("one is up on each node", 60, |f| f.is_up("db", 2));
    flock.kill_agent(1);
    // What was deployed is dropped from its disk, and what it said itself is not.
    flock.hosts[1].disk.retain(|_, bytes| {
        let record = Record::read(bytes).expect("own bytes");
        record.id().kind == Kind::ROSTER || record.author().is_some_and(|author| author.node == id(1))
    });
    let mark = owed_copy(id(1));
    flock.hosts[1].disk.insert(mark.slot(), mark.bytes().to_vec());
    flock.boot(1);
    flock.run(Duration::from_secs(15));
    assert!(flock.is_up("db", 2), "{}", flock.describe());
    let alloc = *flock.hosts[1].running.keys().next().expect("it runs on");
    flock.exit(1, alloc, Exit::Code(1));
    flock.until("it runs again", 20, |f| f.is_up("db", 2));
}

#[test]
fn the_first_node_names_no_voters_while_it_may_have_forgotten_them() {
    let mut flock = Flock::new(3);
    let voters = |f: &Flock, n: usize| f.hosts[n].node.as_ref().map_or(0, |node| node.voters().voters.len());
    flock.until("all vote", 180, |f| (0..3).all(|n| voters(f, n) == 3));
    flock.kill(0);
    // It had to drop what it held, and reaches nobody just then.
    flock.hosts[0].disk.retain(|_, bytes| Record::read(bytes).expect("own bytes").id().kind == Kind::ROSTER);
    let mark = owed_copy(id(0));
    flock.hosts[0].disk.insert(mark.slot(), mark.bytes().to_vec());
    flock.cut.extend([(0, 1), (0, 2)]);
    flock.boot(0);
    flock.run(Duration::from_secs(40));
    assert_eq!(voters(&flock, 0), 0, "a list of its own would let it run what runs elsewhere");
    flock.cut.clear();
    flock.until("it knows them again", 120, |f| voters(f, 0) == 3);
}

#[test]
fn a_claim_of_an_older_disk_is_not_taken_back_when_peers_know_its_end() {
    let mut flock = Flock::new(2);
    let mut large = service(2);
    large.spec.reservation.cpu_milli = 600;
    flock.deploy(0, &[("web", large)]);
    flock.until("one is up on each node", 3, |f| f.is_up("web", 2));
    let second = flock.placed("web")[1].1;
    let older = flock.hosts[second].disk.clone();
    let timeout = Duration::from_secs(5);
    let id = flock.request(0, Request::Scale { service: key("web"), replicas: 1, ack: Ack::Default, timeout });
    written(&flock.reply(id));
    flock.until("the second is gone", 3, |f| f.is_up("web", 1));
    flock.kill(second);
    flock.hosts[second].disk = older;
    flock.look_around = Duration::from_secs(2);
    flock.boot(second);
    flock.run(Duration::from_secs(10));
    assert_eq!(flock.hosts[second].starts.len(), 1, "{}", flock.describe());
    assert!(flock.is_up("web", 1));
}

#[test]
fn nothing_starts_beside_what_was_found_running_without_a_claim() {
    let mut flock = Flock::new(1);
    let mut large = service(1);
    large.spec.reservation.cpu_milli = 600;
    flock.deploy(0, &[("web", large)]);
    flock.until("it is up", 3, |f| f.is_up("web", 1));
    flock.kill_agent(0);
    flock.forget_claims(0);
    flock.hosts[0].stubborn = true;
    flock.boot(0);
    flock.run(Duration::from_secs(20));
    assert_eq!(flock.hosts[0].starts.len(), 1, "there is no room for two: {}", flock.describe());
    flock.hosts[0].stubborn = false;
    flock.until("it is told again, and makes way", 40, |f| f.hosts[0].starts.len() == 2 && f.is_up("web", 1));
}

#[test]
fn what_cannot_start_beside_something_without_a_claim_runs_elsewhere() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("web", service(4))]);
    flock.until("four are up", 2, |f| f.is_up("web", 4));
    let before = flock.hosts[0].running.len();
    // Something runs at the first node that nobody knows, and it does not end.
    flock.hosts[0].stubborn = true;
    let stray = DriverEvent::Started { alloc: AllocId(1), attempt: 1, instance: None };
    flock.later(0, Duration::ZERO, Input::Driver(stray));
    flock.deploy(1, &[("web", service(4)), ("api", service(4))]);
    flock.until("what is new is all at the other", 10, |f| f.is_up("api", 4));
    assert!(flock.placed("api").iter().all(|(_, n)| *n == 1), "{}", flock.describe());
    let ended = *flock.hosts[0].running.keys().next().expect("it runs");
    flock.exit(0, ended, Exit::Code(1));
    flock.until("what ended goes there as well", 60, |f| f.is_up("web", 4));
    assert_eq!(flock.hosts[0].running.len(), before - 1, "{}", flock.describe());
}

#[test]
fn what_runs_beside_something_without_a_claim_goes_on_until_its_new_version_can_start() {
    for ends in [true, false] {
        let mut flock = Flock::new(2);
        flock.deploy(0, &[("web", service(4))]);
        flock.until("four are up", 2, |f| f.is_up("web", 4));
        let placed = flock.placed("web");
        // Something runs at the first node that nobody knows, and it takes long to end.
        flock.hosts[0].stubborn = true;
        let stray = DriverEvent::Started { alloc: AllocId(1), attempt: 1, instance: None };
        flock.later(0, Duration::ZERO, Input::Driver(stray));
        flock.run(Duration::from_millis(10));
        flock.hosts[0].stubborn = false;
        let mut newer = service(4);
        newer.spec.environment.insert("NEW".into(), "yes".into());
        flock.deploy(1, &[("web", newer)]);
        flock.run(Duration::from_secs(25));
        let new_on = |f: &Flock, n: usize| {
            f.hosts[n].running.values().filter(|spec| spec.environment.contains_key("NEW")).count()
        };
        assert_eq!((flock.placed("web").len(), new_on(&flock, 0)), (4, 0), "{}", flock.describe());
        if ends {
            let end = DriverEvent::Exited { alloc: AllocId(1), attempt: 1, exit: Exit::Code(0) };
            flock.later(0, Duration::ZERO, Input::Driver(end));
            flock.until("all are new", 30, |f| f.is_up("web", 4) && new_on(f, 0) + new_on(f, 1) == 4);
            assert_eq!(flock.placed("web"), placed);
        } else {
            flock.hosts[0].stubborn = true;
            flock.until("all are new at the other", 60, |f| new_on(f, 1) == 4);
        }
    }
}

#[test]
fn an_agent_away_for_too_long_gives_its_surplus_up_when_it_is_back() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", service(3))]);
    flock.until("three are up", 2, |f| f.is_up("web", 3));
    flock.kill_agent(1);
    flock.until("its replica is taken over, beside the one that runs on", 5, |f| f.placed("web").len() == 4);
    flock.run(Duration::from_secs(20));
    let elsewhere: Vec<_> = flock.placed("web").into_iter().filter(|(_, n)| *n != 1).collect();
    flock.boot(1);
    flock.until("the surplus is gone", 5, |f| f.is_up("web", 3));
    assert_eq!(flock.placed("web"), elsewhere, "the newer claim wins, on every node");
    flock.run(Duration::from_secs(20));
    assert!(flock.is_up("web", 3) && flock.placed("web") == elsewhere, "{}", flock.describe());
}

#[test]
fn after_a_partition_one_of_two_claims_yields() {
    let mut flock = Flock::new(2);
    flock.deploy(0, &[("web", service(2))]);
    flock.until("two are up", 2, |f| f.is_up("web", 2));
    flock.cut.insert((0, 1));
    flock.until("both sides run everything", 60, |f| f.placed("web").len() == 4);
    flock.cut.clear();
    flock.until("the surplus is gone", 30, |f| f.is_up("web", 2));
    flock.run(Duration::from_secs(10));
    assert!(flock.is_up("web", 2));
}

#[test]
fn a_failed_disk_ends_acceptance() {
    let mut flock = Flock::new(2);
    flock.later(0, Duration::ZERO, Input::Gossip(GossipInput::PersistFailed("no space left".to_string())));
    let (kind, text) = refused(&flock.deploy(0, &[("web", service(1))]));
    assert_eq!(kind, ProblemKind::Unavailable);
    assert!(text.contains("disk failed"), "{text}");
    assert!(matches!(flock.deploy(1, &[("web", service(2))]), Reply::Written(_)));
    flock.run(Duration::from_secs(3));
    assert!(flock.hosts[0].starts.is_empty());
}

#[test]
fn each_change_of_a_member_is_told_with_its_reason() {
    use dunlin_gossip::contract::{MemberReason, MemberState};
    let mut flock = Flock::new(2);
    let told = |f: &Flock| -> Vec<(MemberState, MemberReason)> {
        f.hosts[0]
            .events
            .iter()
            .filter_map(|event| event.member())
            .map(|change| (change.state, change.reason))
            .collect()
    };
    flock.hosts[0].events.clear();
    flock.cut.insert((0, 1));
    flock.until("it is doubted", 10, |f| told(f) == [(MemberState::Suspect, MemberReason::Silence)]);
    flock.cut.clear();
    let refuted = [(MemberState::Suspect, MemberReason::Silence), (MemberState::Alive, MemberReason::Refuted)];
    flock.until("it answers after all", 10, |f| told(f) == refuted);

    flock.hosts[0].events.clear();
    flock.cut.insert((0, 1));
    let lost = [(MemberState::Suspect, MemberReason::Silence), (MemberState::Down, MemberReason::Silence)];
    flock.until("it is given up", 20, |f| told(f) == lost);
    flock.cut.clear();
    flock.until("it is back", 30, |f| told(f).get(2).is_some_and(|(state, _)| *state == MemberState::Alive));

    flock.hosts[0].events.clear();
    flock.request(1, Request::Leave);
    flock.until("it said goodbye", 10, |f| told(f).contains(&(MemberState::Left, MemberReason::Left)));
    let words: Vec<String> = flock.hosts[0].events.iter().map(|event| event.reason.to_string()).collect();
    assert!(words.iter().any(|word| word == "left (said goodbye)"), "{words:?}");
}

#[test]
fn a_node_that_leaves_hands_its_work_over() {
    let mut flock = Flock::new(3);
    flock.deploy(0, &[("web", service(3))]);
    flock.until("three are up", 3, |f| f.is_up("web", 3));
    let id = flock.request(2, Request::Leave);
    assert_eq!(flock.reply(id), Reply::Held);
    flock.run(Duration::from_millis(100));
    flock.kill(2);
    flock.until("three are up on two nodes", 5, |f| f.is_up("web", 3));
}

#[test]
fn a_newcomer_gets_the_roster_and_a_namesake_is_refused() {
    let mut flock = Flock::new(2);
    let id = flock.request(0, Request::Admit(flock::entry(5)));
    let Reply::Admitted(admission) = flock.reply(id) else { panic!("admitted") };
    assert_eq!(admission.records.len(), 3);
    let namesake = RosterEntry { node: flock::id(6), ..flock::entry(1) };
    let id = flock.request(0, Request::Admit(namesake));
    let (kind, text) = refused(&flock.reply(id));
    assert_eq!(kind, ProblemKind::Denied);
    assert!(text.contains("is named n1 already; choose another with --name"), "{text}");
}

#[test]
fn a_renamed_node_gives_its_old_name_back_and_keeps_the_new_one() {
    use dunlin_core::query;
    use dunlin_gossip::contract::MemberState;
    use dunlin_gossip::model::NodeName;

    let mut flock = Flock::new(2);
    flock.kill_agent(1);
    flock.hosts[1].header.name = NodeName::new("oslo").expect("a name");
    flock.boot(1);
    let knows = |f: &Flock| {
        let node = f.hosts[0].node.as_ref().expect("it is up");
        query::nodes(node).iter().any(|row| row.name == "oslo" && row.state == Some(MemberState::Alive))
    };
    flock.until("the other knows", 20, knows);
    let mut admit = |who: usize, name: &str| {
        let name = NodeName::new(name).expect("a name");
        let id = flock.request(0, Request::Admit(RosterEntry { name, ..flock::entry(who) }));
        flock.reply(id)
    };
    assert!(refused(&admit(5, "oslo")).1.contains("is named oslo already"));
    assert!(matches!(admit(5, "n1"), Reply::Admitted(_)));
}
