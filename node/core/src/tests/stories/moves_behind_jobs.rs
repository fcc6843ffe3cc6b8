//! A move of protected data waits for a job that uses the data.

use dunlin_gossip::model::{Job, ProtectionLevel};

use super::backups::{node, send};
use super::copy_reports::{mounting, volume};
use super::fed_cluster::FedCluster;
use super::*;
use crate::contract::{MoveOutcome, MoveReport, MoveStep};
use crate::query;

fn start_armed() -> FedCluster {
    let mut fed = FedCluster::start(3, mounting(&["data"], &[]));
    fed.protect(ProtectionLevel::Failover);
    fed.until("it is armed", 120, FedCluster::is_armed);
    fed
}

fn start_job(fed: &mut FedCluster) {
    let mut job = mounting(&["data"], &[]);
    job.mode = Mode::Job(Job::default());
    job.spec.restart.condition = RestartCondition::OnFailure;
    let ack = Ack::Default;
    let add = Request::Add { service: key("import"), specification: job.into(), ack, timeout: Duration::from_secs(5) };
    written(&send(&mut fed.cluster, 0, add));
    fed.until("the job runs", 20, |fed| fed.cluster.placed("import").len() == 1);
}

/// Orders a move to the node that is not the standby.
fn order_move(fed: &mut FedCluster) {
    let to = [id(1), id(2)].into_iter().find(|node| *node != fed.standby());
    written(&send(&mut fed.cluster, 0, Request::MoveData { volume: volume("data"), to, may_replace: false }));
}

fn is_sending(fed: &FedCluster) -> bool {
    fed.cluster.hosts[0].move_commands.iter().any(|command| matches!(command.step, MoveStep::Send { .. }))
}

#[test]
fn data_keeps_its_copy_and_failover_while_its_move_waits_for_a_job() {
    let mut fed = start_armed();
    start_job(&mut fed);
    order_move(&mut fed);
    fed.run(90);
    assert!(fed.is_current());
    assert!(fed.is_armed());
    let (&id, _) = fed.view().moves().iter().next().expect("an order");
    let progress = query::move_progress(node(&fed.cluster, 0), id).expect("the home works on it");
    assert_eq!(progress.detail, "the job shop/import still uses the data");

    let mut running = fed.cluster.hosts[0].running.values();
    let alloc = running.find(|spec| spec.replica.service == key("import")).expect("it runs").alloc;
    fed.cluster.exit(0, alloc, Exit::Code(0));
    fed.until("the move has begun", 5, is_sending);
    fed.until("it is disarmed", 4, |fed| !fed.is_armed());
}

#[test]
fn problem_names_the_job_that_has_begun_during_a_move_and_how_to_cancel() {
    let mut fed = start_armed();
    order_move(&mut fed);
    start_job(&mut fed);
    let command = fed.cluster.hosts[0].move_commands.pop_front().expect("the move has begun");
    let report = MoveReport { id: command.id, attempt: command.attempt, outcome: MoveOutcome::CaughtUp };
    fed.cluster.enqueue(0, Duration::ZERO, Input::Move(Box::new(report)));
    fed.run(90);

    let problems = query::problems(node(&fed.cluster, 1), fed.cluster.wall());
    let problem = problems.iter().find(|row| row.reason == "standby-behind").expect("the copy is behind");
    let cause = "its move waits for the job shop/import; `dunlin volume move data --cancel` ends the move";
    assert!(problem.text.ends_with(cause), "{}", problem.text);
}

#[test]
fn shutdown_does_not_wait_for_a_move_to_another_node_than_the_standby() {
    let mut fed = start_armed();
    start_job(&mut fed);
    order_move(&mut fed);
    fed.cluster.enqueue(0, Duration::ZERO, Input::Stopping { is_shutdown: true });
    fed.run(1);
    fed.until("it may stop", 15, |fed| node(&fed.cluster, 0).is_ready_to_stop());
}
