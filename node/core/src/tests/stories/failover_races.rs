//! Failover meets a job's timeout, new data, and the end of the data's protection.

use dunlin_gossip::model::{Arming, GroupId, Job, Prefer, ProtectionLevel, Service, Succession};
use dunlin_gossip::wire::Kind;

use super::backups::{node, send, with_engines};
use super::copy_reports::{mounting, volume};
use super::fed_cluster::FedCluster;
use super::*;
use crate::contract::{CopyAtRest, CopyCommand, CopyReport, MoveCommand, MoveOutcome, MoveReport, MoveStep};

fn start_armed(db: Service) -> FedCluster {
    let mut fed = FedCluster::start(3, db);
    fed.protect(ProtectionLevel::Failover);
    fed.until("it is armed", 120, FedCluster::is_armed);
    fed
}

fn find_group(fed: &FedCluster) -> GroupId {
    fed.view().group_of(&volume("data")).expect("a group").0
}

fn find_standby(fed: &FedCluster) -> usize {
    (1..3).find(|n| id(*n) == fed.standby()).expect("another node")
}

fn cut_off_home(fed: &mut FedCluster) {
    fed.cluster.cut.extend([(0, 1), (0, 2)]);
}

/// Runs for a minute in which the standby has a current copy of the whole group, and promotes it when asked.
fn offer_takeover(fed: &mut FedCluster) {
    let n = find_standby(fed);
    let copy = CopyAtRest { roots: fed.group().members.clone(), age: Duration::ZERO, was_fed: true };
    let cluster = &mut fed.cluster;
    for _ in 0..120 {
        for command in std::mem::take(&mut cluster.hosts[n].copy_commands) {
            if let CopyCommand::Inspect(group) = command {
                let report = CopyReport::Inspected(group, Some(copy.clone()));
                cluster.enqueue(n, Duration::ZERO, Input::Copy(Box::new(report)));
            }
        }
        while let Some(MoveCommand { id, attempt, step }) = cluster.hosts[n].move_commands.pop_front() {
            let outcome = match step {
                MoveStep::Promote { .. } => MoveOutcome::CaughtUp,
                MoveStep::Finish => MoveOutcome::Sealed(None),
                MoveStep::Install(..) => MoveOutcome::Done(Vec::new()),
                _ => continue,
            };
            cluster.enqueue(n, Duration::ZERO, Input::Move(Box::new(MoveReport { id, attempt, outcome })));
        }
        cluster.run(Duration::from_millis(500));
    }
}

#[test]
fn job_that_its_guard_kills_after_its_timeout_fails_and_does_not_run_again() {
    let mut job = mounting(&["data"], &[]);
    job.mode = Mode::Job(Job { timeout: Some(Duration::from_secs(20)), ..Job::default() });
    job.spec.restart.condition = RestartCondition::OnFailure;
    job.spec.stop.grace = Duration::from_secs(60);
    let mut fed = start_armed(mounting(&["data"], &[]));
    fed.cluster.hosts[0].ignores_stops = true;
    let ack = Ack::Default;
    let add = Request::Add { service: key("import"), specification: job.into(), ack, timeout: Duration::from_secs(5) };
    written(&send(&mut fed.cluster, 0, add));
    fed.run(25);

    // The job ignores the signal of its timeout, and the lease ends within its grace period.
    cut_off_home(&mut fed);
    fed.run(11);
    let mut running = fed.cluster.hosts[0].running.values();
    let alloc = running.find(|spec| spec.replica.service == key("import")).expect("it runs").alloc;
    fed.cluster.exit(0, alloc, Exit::Signal(9));
    fed.cluster.cut.clear();
    fed.run(40);

    assert_eq!(fed.cluster.placed("import"), []);
    let result = fed.view().finished(&key("import")).next().expect("a result").detail.clone();
    assert!(result.starts_with("not done within 20 s"), "{result}");
}

/// The voters' disks are slow, so the copy of the new data is current before the home has disarmed the group.
#[test]
fn new_data_is_armed_only_once_the_lease_covers_the_deadline_of_its_majority_replica() {
    for offset_ms in [0, 700, 1_400] {
        let mut lock = mounting(&["locks"], &[]);
        lock.spec.prefer = Prefer::Majority;
        let mut fed = FedCluster::around(with_engines(3), |cluster| {
            cluster.deploy(0, &[("db", mounting(&["data"], &[])), ("lock", lock)]);
            cluster.until("both run", 60, |f| f.is_up("db", 1) && f.is_up("lock", 1));
        });
        let protect_locks = |level| Request::Protect { volume: Some(volume("locks")), level, standby: None };
        written(&send(&mut fed.cluster, 0, protect_locks(ProtectionLevel::Off)));
        // The renewals of the two leases get another distance in each round.
        fed.cluster.run(Duration::from_millis(offset_ms));
        fed.protect(ProtectionLevel::Failover);
        fed.until("it is armed", 120, FedCluster::is_armed);
        fed.run(5);

        let group = find_group(&fed);
        (1..3).for_each(|n| fed.cluster.hosts[n].disk_latency = Duration::from_secs(3));
        fed.cluster.request(0, protect_locks(ProtectionLevel::Failover));
        let is_armed = |record: &Succession| record.standby().is_some() && record.members.len() == 2;
        for step in 0.. {
            assert!(step < 600, "not armed with the new data\n{}", fed.cluster.describe());
            fed.run_for(Duration::from_millis(100));
            if fed.view().successions().get(&group).is_some_and(is_armed) {
                break;
            }
        }
        let lease_end = node(&fed.cluster, 0).leases.tenures()[&group].until();
        let home = &fed.cluster.hosts[0];
        let lock = home.running.values().find(|spec| spec.replica.service == key("lock")).expect("it runs");
        assert!(lock.lease <= Some(lease_end), "{offset_ms}: {:?} is after {lease_end:?}", lock.lease);
    }
}

#[test]
fn standby_does_not_take_over_data_that_the_home_has_not_armed() {
    let mut fed = start_armed(mounting(&["data", "films"], &[]));
    let group = find_group(&fed);
    let standby = find_standby(&fed);
    cut_off_home(&mut fed);
    let view = &mut fed.cluster.hosts[standby].node.as_mut().expect("it runs").view;
    view.copies.successions.edit(group, |record| {
        record.members.remove(&volume("films"));
    });

    offer_takeover(&mut fed);
    let record = node(&fed.cluster, standby).view().successions().get(&group).expect("a record");
    assert_eq!(record.state, Arming::Armed(id(standby)));
}

/// The standby takes over while the old home is off, and an operator then ends the protection of the data.
fn take_over_and_unprotect() -> (FedCluster, usize) {
    let mut fed = start_armed(mounting(&["data"], &[]));
    let standby = find_standby(&fed);
    cut_off_home(&mut fed);
    offer_takeover(&mut fed);
    fed.cluster.kill(0);
    assert_eq!(fed.cluster.placed("db"), [("1".to_string(), standby)]);

    let off = Request::Protect { volume: None, level: ProtectionLevel::Off, standby: None };
    written(&send(&mut fed.cluster, standby, off));
    fed.cluster.run(Duration::from_secs(30));
    assert!(node(&fed.cluster, standby).view().data_groups().is_empty());
    (fed, standby)
}

#[test]
fn old_home_that_lacks_only_the_new_homes_starts_nothing_after_the_protection_has_ended() {
    let (FedCluster { mut cluster, .. }, standby) = take_over_and_unprotect();
    cluster.copy_records(standby, 0, |id| matches!(id.kind, Kind::SUCCESSION | Kind::DATA_GROUP | Kind::PROTECTION));
    cluster.boot(0);
    cluster.run(Duration::from_secs(90));
    assert_eq!(cluster.placed("db"), [("1".to_string(), standby)]);
}

#[test]
fn record_of_a_takeover_is_deleted_once_all_nodes_have_the_new_homes() {
    let (FedCluster { mut cluster, .. }, standby) = take_over_and_unprotect();
    cluster.cut.clear();
    cluster.boot(0);
    cluster.run(Duration::from_secs(30));
    cluster.hosts.iter_mut().for_each(|host| host.clock_ahead = Duration::from_secs(3 * 3_600));
    cluster.until("it is deleted", 1_800, |f| node(f, standby).view().successions().is_empty());
}
