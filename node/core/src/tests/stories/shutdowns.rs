//! A shutdown of a home with failover waits for the grace periods of its containers, and for no longer.

use dunlin_gossip::model::{ContainerOption, Dependency, Hook, ProtectionLevel, Service, StartCondition, Workload};

use super::backups::{node, with_engines};
use super::copy_reports::{mounting, volume};
use super::fed_cluster::FedCluster;
use super::rollbacks::deploy_with_folders;
use super::*;

const GRACE: u64 = 120;

fn slow_service() -> Service {
    let mut service = mounting(&["data"], &[]);
    service.spec.stop.grace = Duration::from_secs(GRACE);
    service
}

/// Arms all data, and shuts some hosts down. The home's containers end only through [`end_container`].
fn shut_down(mut fed: FedCluster, hosts: &[usize]) -> FedCluster {
    fed.protect(ProtectionLevel::Failover);
    fed.until("it is armed", 120, FedCluster::is_armed);
    fed.cluster.hosts[0].ignores_stops = true;
    for n in hosts {
        fed.cluster.enqueue(*n, Duration::ZERO, Input::Stopping { is_shutdown: true });
    }
    fed.run(1);
    fed
}

fn end_container(fed: &mut FedCluster, service: &str) {
    let mut running = fed.cluster.hosts[0].running.values();
    let alloc = running.find(|spec| spec.replica.service.to_string() == service).expect("it runs").alloc;
    fed.cluster.exit(0, alloc, Exit::Signal(15));
}

fn count_staying(fed: &FedCluster) -> usize {
    (0..3).filter(|n| !node(&fed.cluster, *n).is_ready_to_stop()).count()
}

fn holds_lease(fed: &FedCluster, name: &str) -> bool {
    let (group, _) = fed.view().group_of(&volume(name)).expect("a group");
    node(&fed.cluster, 0).leases.tenures().get(&group).is_some_and(|tenure| tenure.is_held(fed.cluster.now))
}

#[test]
fn dependency_gets_its_grace_period_after_that_of_its_dependent() {
    let mut app = slow_service();
    app.spec.depends_on.push(Dependency { service: key("db").service, until: StartCondition::Started, revision: None });
    let fed = FedCluster::around(with_engines(3), |cluster| {
        cluster.deploy(0, &[("app", app), ("db", slow_service())]);
    });
    let mut fed = shut_down(fed, &[0, 1, 2]);
    for service in ["shop/app", "shop/db"] {
        fed.run(GRACE - 2);
        assert_eq!(count_staying(&fed), 3, "{service}");
        assert!(holds_lease(&fed, "data"), "{service}");
        end_container(&mut fed, service);
    }
    fed.until("all may stop", 10, |fed| count_staying(fed) == 0);
}

#[test]
fn shutdown_waits_for_pre_stop_hooks_and_the_grace_period_after_them() {
    let mut db = slow_service();
    if let Workload::Docker(image) = &mut db.spec.workload {
        image.options.push(ContainerOption::PreStop(vec![Hook { command: vec!["flush".into()], ..Hook::default() }]));
    }
    let mut fed = shut_down(FedCluster::start(3, db), &[0, 1, 2]);
    fed.run(2 * GRACE);
    assert_eq!(count_staying(&fed), 3);
}

#[test]
fn shutdown_ends_although_a_container_outlasts_its_kill() {
    let mut fed = shut_down(FedCluster::start(3, slow_service()), &[0, 1, 2]);
    fed.until("all may stop", GRACE + 60, |fed| count_staying(fed) == 0);
}

#[test]
fn leaving_hosts_do_not_stay_for_a_home_that_fails_to_disarm() {
    let mut fed = shut_down(FedCluster::start(3, slow_service()), &[]);
    fed.cluster.hosts[0].disk_latency = Duration::from_secs(300);
    for n in [1, 2] {
        fed.cluster.enqueue(n, Duration::ZERO, Input::Stopping { is_shutdown: true });
    }
    fed.run(10);
    assert_eq!(count_staying(&fed), 2);
    fed.until("they may stop", 45, |fed| count_staying(fed) == 0);
}

#[test]
fn lease_of_a_group_whose_move_has_failed_expires_while_another_group_still_stops() {
    let fed = FedCluster::around(with_engines(3), |cluster| {
        cluster.deploy(0, &[("db", slow_service())]);
        deploy_with_folders(cluster, "blog", 1, &["/blog"]);
    });
    let mut fed = shut_down(fed, &[0]);
    end_container(&mut fed, "blog/db");
    fed.run(45);
    assert!(!holds_lease(&fed, "/blog"));
    assert!(holds_lease(&fed, "data"));
}
