//! Memory and a host's own folders: where their services run after a failure or a drain, and what users are told.

use dunlin_gossip::model::{Job, Service, VolumeName};

use super::*;
use crate::query::{self, ask};

/// A service that mounts the volume `sockets`, which a deploy has found in memory.
pub(super) fn with_sockets(mut service: Service) -> Service {
    service.spec.constraints.push(Constraint::on_volume("sockets"));
    service.spec.mount_findings.memory.insert("sockets".into(), None);
    service
}

fn sockets() -> VolumeName {
    VolumeName("sockets".into())
}

fn node(cluster: &Cluster, n: usize) -> &crate::Node {
    cluster.hosts[n].node.as_ref().expect("it runs")
}

/// The host of `db` and of both replicas of `web`, if they all run on one.
fn common_host(cluster: &Cluster) -> Option<usize> {
    let placed = [cluster.placed("db"), cluster.placed("web")].concat();
    let (_, host) = placed.first()?;
    (cluster.is_up("db", 1) && cluster.is_up("web", 2) && placed.iter().all(|(_, other)| other == host))
        .then_some(*host)
}

fn settle(cluster: &mut Cluster, former: Option<usize>) -> usize {
    cluster.until("they share a new host", 90, |f| common_host(f).is_some_and(|host| Some(host) != former));
    cluster.run(Duration::from_secs(15));
    common_host(cluster).expect("they stay together")
}

fn sharing(nodes: usize) -> (Cluster, usize) {
    let mut cluster = Cluster::new(nodes);
    cluster.deploy(0, &[("db", with_sockets(service(1))), ("web", with_sockets(service(2)))]);
    let host = settle(&mut cluster, None);
    (cluster, host)
}

#[test]
fn services_that_share_memory_leave_a_drained_and_a_lost_host_together() {
    let (mut cluster, first) = sharing(4);
    order(&mut cluster, first, OrderEdit::Drain { deadline: None });
    let second = settle(&mut cluster, Some(first));

    let lose = [ask::Change::Lose(format!("node=n{second}"))];
    let supposed = ask::suppose(node(&cluster, first).view(), &[], &lose).expect("a known node");
    assert!(supposed.applications.iter().all(|it| it.survives), "{supposed:?}");
    cluster.kill(second);
    let third = settle(&mut cluster, Some(second));

    cluster.boot(second);
    assert_eq!(settle(&mut cluster, None), third);
    assert_eq!(query::conflicts(node(&cluster, first)).len(), 0);
    assert!(cluster.hosts.iter().flat_map(|host| &host.starts).all(|start| start.data.is_empty()));
}

#[test]
fn services_that_share_memory_reunite_after_a_partition_without_a_conflict() {
    let (mut cluster, host) = sharing(3);
    cluster.cut.extend((0..3).filter(|n| *n != host).map(|n| (n, host)));
    cluster.until("both sides run it", 120, |f| f.placed("db").len() == 2);
    cluster.cut.clear();
    settle(&mut cluster, None);
    assert_eq!(query::conflicts(node(&cluster, 0)).len(), 0);
}

#[test]
fn memory_is_no_data_after_a_restart_of_its_agent() {
    let (mut cluster, host) = sharing(2);
    cluster.kill_agent(host);
    cluster.boot(host);
    assert_eq!(settle(&mut cluster, None), host);
    assert!(node(&cluster, host).view().volumes()[&sockets()].vacant);
}

#[test]
fn memory_follows_a_new_constraint_of_one_of_its_services() {
    let (mut cluster, first) = sharing(3);
    let wanted = (first + 1) % 3;
    let mut db = with_sockets(service(1));
    let zone = format!("z{wanted}");
    db.spec.constraints.push(Constraint { attribute: "node.labels.zone".into(), op: ConstraintOp::Equal, value: zone });
    cluster.deploy(0, &[("db", db), ("web", with_sockets(service(2)))]);
    assert_eq!(settle(&mut cluster, Some(first)), wanted);
}

#[test]
fn memory_that_a_job_has_filled_keeps_its_home() {
    let mut cluster = Cluster::new(2);
    let mut job = with_sockets(Service { mode: Mode::Job(Job::default()), ..service(1) });
    job.spec.restart.condition = RestartCondition::None;
    cluster.deploy(0, &[("fill", job)]);
    cluster.until("it runs", 20, |f| f.hosts.iter().any(|host| !host.running.is_empty()));
    let host = cluster.hosts.iter().position(|host| !host.running.is_empty()).expect("it runs");
    let alloc = *cluster.hosts[host].running.keys().next().expect("it runs");
    cluster.exit(host, alloc, Exit::Code(0));
    cluster.run(Duration::from_secs(30));
    assert_eq!(node(&cluster, 0).view().locate_volume(&sockets()), Some(id(host)));
}

#[test]
fn volume_stays_data_until_all_its_services_have_it_in_memory() {
    let unmarked = |replicas| {
        let mut service = with_sockets(service(replicas));
        service.spec.mount_findings.memory.clear();
        service
    };
    let mut cluster = Cluster::new(3);
    for (db, web, is_vacant) in [
        (unmarked(1), unmarked(2), false),
        (with_sockets(service(1)), unmarked(2), false),
        (with_sockets(service(1)), with_sockets(service(2)), true),
    ] {
        cluster.deploy(0, &[("db", db), ("web", web)]);
        cluster.run(Duration::from_secs(30));
        assert_eq!(node(&cluster, 0).view().volumes()[&sockets()].vacant, is_vacant);
    }
    let first = settle(&mut cluster, None);
    cluster.kill(first);
    settle(&mut cluster, Some(first));
}

#[test]
fn former_data_becomes_memory_even_if_its_service_does_not_start() {
    let mut before = service(1);
    before.spec.constraints.push(Constraint::on_volume("sockets"));
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("db", before)]);
    cluster.until("it is up", 10, |f| f.is_up("db", 1));
    cluster.deploy(0, &[("db", with_sockets(service(0)))]);
    cluster.until("it has no home", 30, |f| node(f, 0).view().volumes().is_empty());
}

#[test]
fn tied_service_waits_for_its_host_and_says_why() {
    let mut cluster = Cluster::new(3);
    let mut backup = service(1);
    backup.spec.tie_to_host("n2", "/home");
    cluster.deploy(0, &[("backup", backup)]);
    cluster.until("it is up", 10, |f| f.is_up("backup", 1));

    let lose = [ask::Change::Lose("node=n2".into())];
    let supposed = ask::suppose(node(&cluster, 0).view(), &[], &lose).expect("a known node");
    let risk = &supposed.applications[0].risks[0];
    assert!(risk.why.contains("it needs the /home of n2") && risk.remedy.contains("shared: true"), "{risk:?}");

    order(&mut cluster, 2, OrderEdit::Drain { deadline: None });
    cluster.until("the drain names it", 30, |f| f.ps(0)[0].detail.contains("cannot move: it needs the /home of n2"));
    order(&mut cluster, 2, OrderEdit::Undrain);
    cluster.kill(2);
    let why = "2 nodes: it needs the /home of n2, which is down";
    cluster.until("it waits", 30, |f| f.ps(0).iter().any(|row| row.detail == why));
}

#[test]
fn new_volume_is_made_on_the_host_of_its_tied_service() {
    for host in 0..3 {
        let mut cluster = Cluster::new(3);
        let mut db = service(1);
        db.spec.constraints.push(Constraint::on_volume("data"));
        let mut backup = Service { mode: Mode::Replicated(0), ..db.clone() };
        backup.spec.tie_to_host(&format!("n{host}"), "/home");
        cluster.deploy(0, &[("db", db), ("backup", backup)]);
        cluster.until("it is up", 10, |f| f.is_up("db", 1));
        assert_eq!(cluster.placed("db")[0].1, host);
    }
}
