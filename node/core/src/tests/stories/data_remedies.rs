//! The problems about copies of data: each story brings one about, follows its advice, and sees it go.

use dunlin_gossip::model::{Concern, ProtectionLevel};

use super::backups::{add_target, node, send};
use super::copy_reports::{lose_with_voters, mounting, volume};
use super::fed_cluster::FedCluster;
use super::*;
use crate::contract::{FeedOutcome, MoveFailure};
use crate::query::{self, ProblemRow};

const MOUNT_POINT: &str = "\"/files/usb\" is a mount point, which cannot be copied";

fn find_problem(fed: &FedCluster, reason: &str) -> Option<ProblemRow> {
    query::problems(node(&fed.cluster, 0), fed.cluster.wall()).into_iter().find(|row| row.reason == reason)
}

/// Returns the problem once its text has these words.
pub(super) fn await_problem(fed: &mut FedCluster, reason: &str, words: &str) -> ProblemRow {
    fed.until(words, 700, |fed| find_problem(fed, reason).is_some_and(|row| row.text.contains(words)));
    find_problem(fed, reason).expect("a problem")
}

/// Checks that a problem goes, and does not return once the home has tried again.
pub(super) fn await_end(fed: &mut FedCluster, reason: &str) {
    fed.run(130);
    assert_eq!(find_problem(fed, reason), None);
}

/// Runs the `volume protect` commands before the comment of a remedy. `NODE` stands for a node without the copy.
pub(super) fn follow(fed: &mut FedCluster, remedy: &str) {
    for command in remedy.split(['#', ';']).next().expect("a command").split("&&") {
        let words: Vec<&str> = command.split_whitespace().collect();
        let ["dunlin", "volume", "protect", level, rest @ ..] = &words[..] else { panic!("{command}") };
        let levels = [ProtectionLevel::Off, ProtectionLevel::Standby, ProtectionLevel::Failover];
        let level = levels.into_iter().find(|it| it.as_str() == *level).expect("a level");
        let (names, standby) = match rest {
            [names @ .., "--on", "NODE"] => (names, [id(1), id(2)].into_iter().find(|node| *node != fed.standby())),
            names => (names, None),
        };
        let request = Request::Protect { volume: names.first().copied().map(volume), level, standby };
        written(&send(&mut fed.cluster, 0, request));
    }
}

/// Runs the command that a remedy names for the time after its cause is removed.
fn follow_retry(fed: &mut FedCluster, remedy: &str) {
    follow(fed, remedy.split_once("remove that cause, then: ").expect("a second step").1);
}

pub(super) fn protect_on_second_node(fed: &mut FedCluster, level: ProtectionLevel) {
    written(&send(&mut fed.cluster, 0, Request::Protect { volume: None, level, standby: Some(id(1)) }));
    fed.run(10);
}

fn start(level: ProtectionLevel) -> FedCluster {
    let mut fed = FedCluster::start(3, mounting(&["data", "files"], &[]));
    fed.protect(level);
    fed
}

/// A cluster whose home cannot copy `files`.
fn start_with_mount_point(level: ProtectionLevel) -> FedCluster {
    let mut fed = start(level);
    fed.set_fault(|_, transfer| {
        transfer
            .roots
            .contains_key(&volume("files"))
            .then(|| FeedOutcome::Excluded(volume("files"), MOUNT_POINT.into()))
    });
    fed
}

#[test]
fn copy_that_is_behind_gets_no_advice_beyond_that_of_its_cause() {
    let causes = [
        (FeedOutcome::Unreachable("timed out".into()), "check the network and the firewalls"),
        (FeedOutcome::Failed(MoveFailure::Permanent("Input/output error".into())), "Input/output error"),
        (FeedOutcome::Stalled("stop the process 7".into()), "stop the process 7"),
    ];
    for (outcome, words) in causes {
        let mut fed = start(ProtectionLevel::Standby);
        fed.set_fault(move |_, _| Some(outcome.clone()));
        assert_eq!(await_problem(&mut fed, "standby-behind", words).remedy, "dunlin volume ls");
        fed.clear_fault();
        await_end(&mut fed, "standby-behind");
    }
}

#[test]
fn problems_of_data_that_cannot_be_copied_go_once_the_cause_is_removed() {
    for reason in ["no-standby", "no-failover", "not-backed-up"] {
        let mut fed = start_with_mount_point(ProtectionLevel::Failover);
        add_target(&mut fed.cluster);
        let problem = await_problem(&mut fed, reason, MOUNT_POINT);
        fed.clear_fault();
        follow_retry(&mut fed, &problem.remedy);
        await_end(&mut fed, reason);
        assert_eq!(fed.view().protection_of(&volume("files")).map(|it| it.level), Some(ProtectionLevel::Failover));
        assert!(fed.is_armed());
    }
}

#[test]
fn problems_of_data_that_cannot_be_copied_go_once_it_is_declined() {
    for reason in ["no-standby", "not-backed-up"] {
        let mut fed = start_with_mount_point(ProtectionLevel::Standby);
        add_target(&mut fed.cluster);
        let problem = await_problem(&mut fed, reason, MOUNT_POINT);
        follow(&mut fed, &problem.remedy);
        await_end(&mut fed, reason);
    }
}

#[test]
fn forecast_for_data_that_cannot_be_copied_names_the_cause() {
    let mut fed = start_with_mount_point(ProtectionLevel::Failover);
    await_problem(&mut fed, "no-failover", MOUNT_POINT);
    let forecast = |fed: &FedCluster| lose_with_voters(fed.view(), |name| name == "n0").applications.remove(0);
    let risk = forecast(&fed).risks.remove(0);
    assert_eq!(risk.why, format!("files has no other copy: {MOUNT_POINT}"));

    fed.clear_fault();
    follow_retry(&mut fed, &risk.remedy);
    fed.until("it survives", 120, |fed| forecast(fed).survives);
}

#[test]
fn unprotected_data_that_prevents_failover_is_protected() {
    let mut fed = start(ProtectionLevel::Failover);
    follow(&mut fed, "dunlin volume protect off files");
    let problem = await_problem(&mut fed, "no-failover", "also need files");
    follow(&mut fed, &problem.remedy);
    await_end(&mut fed, "no-failover");
    assert!(fed.is_armed());
}

#[test]
fn cordoned_standby_is_replaced_by_a_named_one() {
    let mut fed = start(ProtectionLevel::Failover);
    let standby = (1..3).find(|n| id(*n) == fed.standby()).expect("a standby");
    order(&mut fed.cluster, standby, OrderEdit::Cordon);
    let problem = await_problem(&mut fed, "no-failover", "cordoned");
    follow(&mut fed, &problem.remedy);
    await_end(&mut fed, "no-failover");
    assert!(fed.is_armed());
}

#[test]
fn standby_that_cannot_run_the_services_is_replaced_by_a_named_one() {
    let mut cluster = backups::with_engines(3);
    cluster.kill(1);
    cluster.hosts[1].header.allocatable.memory_bytes = 1 << 20;
    cluster.boot(1);
    let mut fed = FedCluster::around(cluster, |cluster| {
        cluster.deploy(0, &[("db", mounting(&["data"], &[]))]);
    });
    protect_on_second_node(&mut fed, ProtectionLevel::Failover);
    let problem = await_problem(&mut fed, "no-failover", "its standby could not run it");
    follow(&mut fed, &problem.remedy);
    await_end(&mut fed, "no-failover");
    assert!(fed.is_armed());
}

#[test]
fn failed_check_prevents_failover_until_a_check_passes() {
    let mut fed = start(ProtectionLevel::Failover);
    fed.set_fault(|_, _| Some(FeedOutcome::Concern(Concern::Damaged, Some("rows".into()))));
    fed.run(2);
    fed.clear_fault();
    for reason in ["no-failover", "check-failed"] {
        assert_eq!(await_problem(&mut fed, reason, "check").remedy, "dunlin volume check data");
    }

    // A check that passes reports this.
    fed.set_fault(|_, _| Some(FeedOutcome::Concern(Concern::Damaged, None)));
    fed.run(2);
    fed.clear_fault();
    for reason in ["no-failover", "check-failed"] {
        await_end(&mut fed, reason);
    }
}

#[test]
fn home_that_cannot_guard_a_container_is_named_and_tries_again_by_itself() {
    let mut fed = start(ProtectionLevel::Standby);
    fed.cluster.hosts[0].refuses_guards = true;
    fed.protect(ProtectionLevel::Failover);
    let problem = await_problem(&mut fed, "no-failover", "cannot be guarded");
    assert_eq!(problem.remedy, "journalctl -u dunlin # on its home, which tries again each minute");
    fed.cluster.hosts[0].refuses_guards = false;
    await_end(&mut fed, "no-failover");
    assert!(fed.is_armed());
}

#[test]
fn problem_of_a_full_standby_names_its_host_and_goes_once_that_has_room() {
    let mut fed = start(ProtectionLevel::Standby);
    protect_on_second_node(&mut fed, ProtectionLevel::Standby);
    fed.set_fault(|_, _| Some(FeedOutcome::Concern(Concern::NoRoom, Some("no room".into()))));
    assert_eq!(await_problem(&mut fed, "standby-full", "no room").remedy, "df -h # on n1: free some space there");
    fed.clear_fault();
    await_end(&mut fed, "standby-full");
}

#[test]
fn problem_of_a_failed_history_names_its_host_and_goes_with_the_next_point() {
    let mut fed = start(ProtectionLevel::Standby);
    protect_on_second_node(&mut fed, ProtectionLevel::Standby);
    fed.set_fault(|_, _| Some(FeedOutcome::Concern(Concern::NoHistory, Some("Input/output error".into()))));
    let remedy = await_problem(&mut fed, "history-failed", "Input/output error").remedy;
    assert!(remedy.contains("on n1: remove that cause"), "{remedy}");

    // The first cut after a saved point reports this.
    fed.set_fault(|_, _| Some(FeedOutcome::Concern(Concern::NoHistory, None)));
    fed.run(2);
    fed.clear_fault();
    await_end(&mut fed, "history-failed");
}

#[test]
fn booted_home_stops_waiting_once_it_reaches_the_standby_that_it_names() {
    let mut fed = start(ProtectionLevel::Standby);
    protect_on_second_node(&mut fed, ProtectionLevel::Standby);
    fed.until("the copy is current", 60, FedCluster::is_current);
    fed.set_fault(|_, _| Some(FeedOutcome::Unreachable("timed out".into())));
    fed.cluster.kill(0);
    fed.cluster.run(Duration::from_secs(2));
    fed.cluster.boot(0);
    let remedy = await_problem(&mut fed, "standby-awaited", "waits up to").remedy;
    assert!(remedy.contains("start n1 or mend the network"), "{remedy}");

    // The wait would end by itself only after 300 s.
    fed.clear_fault();
    await_end(&mut fed, "standby-awaited");
    assert!(fed.cluster.is_up("db", 1));
}

#[test]
fn problem_of_a_home_without_a_majority_goes_once_one_node_is_back() {
    let mut fed = start(ProtectionLevel::Standby);
    protect_on_second_node(&mut fed, ProtectionLevel::Failover);
    fed.until("it is armed", 120, FedCluster::is_armed);
    fed.cluster.kill(1);
    fed.cluster.kill(2);
    let remedy = await_problem(&mut fed, "no-majority", "").remedy;
    assert_eq!(remedy, "dunlin nodes # bring more than half of them back");
    fed.cluster.boot(2);
    await_end(&mut fed, "no-majority");
}

#[test]
fn home_that_keeps_its_own_copy_asks_for_the_node_that_is_drained() {
    let mut fed = FedCluster::start(2, mounting(&["data"], &[]));
    order(&mut fed.cluster, 1, OrderEdit::Drain { deadline: None });
    add_target(&mut fed.cluster);
    fed.protect(ProtectionLevel::Standby);
    let problem = await_problem(&mut fed, "no-standby", "has its copy only on n0");
    assert!(problem.remedy.contains("undrain another node"), "{}", problem.remedy);
    order(&mut fed.cluster, 1, OrderEdit::Undrain);
    await_end(&mut fed, "no-standby");
}

#[test]
fn home_that_keeps_its_own_copy_asks_for_consent_if_only_that_is_missing() {
    let mut fed = FedCluster::around(standby_sites::start(&["198.51.100.1", "198.51.100.2"]), |cluster| {
        cluster.deploy(0, &[("db", mounting(&["data"], &[]))]);
    });
    add_target(&mut fed.cluster);
    standby_sites::protect_as_released(&mut fed.cluster);
    let problem = await_problem(&mut fed, "no-standby", "has its copy only on n0");
    follow(&mut fed, problem.text.split('`').nth(1).expect("a command"));
    await_end(&mut fed, "no-standby");
}

#[test]
fn host_path_without_a_home_is_no_problem_once_it_is_read_only() {
    let mut db = mounting(&[], &["/srv/pages"]);
    let mut fed = FedCluster::start(2, db.clone());
    assert!(await_problem(&mut fed, "no-home", "/srv/pages").remedy.ends_with("mount it with :ro"));
    db.spec.workload.mounts_mut()[0].read_only = true;
    fed.cluster.deploy(0, &[("db", db)]);
    await_end(&mut fed, "no-home");
}
