//! Containers that outlive their claims, and which starts may use them.

use std::time::Duration;

use dunlin_gossip::model::{
    AllocId, ContainerFile, ContainerOption, DriverKind, FileContent, Image, Prefer, RolloutPolicy, Service,
    UpdateOrder, UpdatePolicy, Workload,
};

use super::cluster::{Cluster, key, service};
use super::written;
use crate::contract::{Ack, DriverEvent, Input, Power, Request, StartSpec};

const TIMEOUT: Duration = Duration::from_secs(5);

fn web(image: &str) -> Service {
    let mut service = service(1);
    let image = Image { image: image.into(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    service.spec.workload = Workload::Docker(image);
    service
}

/// A cluster that runs a service, with its host and its allocation.
fn running(service: Service, policy: RolloutPolicy) -> (Cluster, usize, AllocId) {
    let mut cluster = Cluster::prepared(3, |_, host| host.header.drivers = vec![DriverKind::Exec, DriverKind::Docker]);
    written(&cluster.deploy_with(0, &[("web", service)], policy));
    cluster.until("it is up", 10, |f| f.is_up("web", 1));
    let (n, start) = find_run(&cluster);
    (cluster, n, start.alloc)
}

fn find_run(cluster: &Cluster) -> (usize, StartSpec) {
    let n = cluster.placed("web")[0].1;
    (n, cluster.hosts[n].running.values().find(|spec| spec.replica.service == key("web")).unwrap().clone())
}

fn wait_for_successor(cluster: &mut Cluster, old: AllocId) -> (usize, StartSpec) {
    cluster.until("a new claim runs", 60, |f| f.placed("web").len() == 1 && find_run(f).1.alloc != old);
    cluster.run(TIMEOUT);
    find_run(cluster)
}

fn send(cluster: &mut Cluster, n: usize, request: Request) {
    let id = cluster.request(n, request);
    written(&cluster.reply(id));
}

fn restart(cluster: &mut Cluster, recreates: bool) {
    send(cluster, 0, Request::Restart { services: [key("web")].into(), recreates, ack: Ack::All, timeout: TIMEOUT });
}

fn switch(cluster: &mut Cluster, n: usize, power: Power) {
    send(cluster, n, Request::Switch { services: [key("web")].into(), power, ack: Ack::Nodes(1), timeout: TIMEOUT });
}

fn stop(cluster: &mut Cluster, n: usize) {
    switch(cluster, n, Power::Off { grace: None });
    cluster.until("it has stopped", 20, |f| !f.hosts[n].stopped.is_empty());
    cluster.run(TIMEOUT);
}

#[test]
fn restart_offers_the_old_container_and_keeps_its_host_name_also_with_start_first() {
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let update = UpdatePolicy { order, ..UpdatePolicy::default() };
        let (mut cluster, n, first) = running(web("web:1"), RolloutPolicy { update, ..RolloutPolicy::default() });
        let mut old = first;
        for _ in 0..2 {
            restart(&mut cluster, false);
            let (at, start) = wait_for_successor(&mut cluster, old);
            assert_eq!((at, start.reuse.allocs, start.names.host), (n, vec![old], Some(first)), "{order:?}");
            assert!(!start.reuse.needs_epoch);
            old = start.alloc;
        }
        assert_eq!(cluster.hosts[n].stopped, []);
    }
}

#[test]
fn deploy_of_an_edited_file_keeps_the_container_or_with_start_first_sets_it_aside() {
    let with_config = |text: &str| {
        let mut service = web("web:1");
        let file = ContainerFile { target: "/a".into(), content: FileContent(text.into()), uid: 0, gid: 0, mode: 0 };
        if let Workload::Docker(image) = &mut service.spec.workload {
            image.options.push(ContainerOption::Configs(vec![file]));
        }
        service
    };
    for order in [UpdateOrder::StopFirst, UpdateOrder::StartFirst] {
        let update = UpdatePolicy { order, ..UpdatePolicy::default() };
        let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
        let (mut cluster, n, first) = running(with_config("1"), policy);
        written(&cluster.deploy_with(0, &[("web", with_config("2"))], policy));
        let (_, start) = wait_for_successor(&mut cluster, first);
        match order {
            UpdateOrder::StopFirst => assert_eq!(start.reuse.allocs, [first]),
            UpdateOrder::StartFirst => assert_eq!(cluster.hosts[n].set_aside, [first]),
        }
    }
}

#[test]
fn update_and_recreation_forget_the_old_container() {
    let (mut cluster, n, first) = running(web("web:1"), RolloutPolicy::default());
    written(&cluster.deploy(0, &[("web", web("web:2"))]));
    let (_, updated) = wait_for_successor(&mut cluster, first);
    restart(&mut cluster, true);
    let (_, recreated) = wait_for_successor(&mut cluster, updated.alloc);

    assert_eq!((updated.reuse.allocs, recreated.reuse.allocs), (vec![], vec![]));
    assert_eq!(cluster.hosts[n].stopped, []);
    assert_eq!(cluster.hosts[n].set_aside, []);

    written(&cluster.deploy(0, &[("web", web("web:2"))]));
    restart(&mut cluster, false);
    assert_eq!(wait_for_successor(&mut cluster, recreated.alloc).1.reuse.allocs, [recreated.alloc]);
}

#[test]
fn stopped_service_starts_on_the_host_of_its_container_after_a_reboot() {
    let (mut cluster, first_host, first) = running(web("web:1"), RolloutPolicy::default());
    // After this takeover the replica runs on a host that the ladder does not prefer.
    cluster.kill(first_host);
    let (n, start) = wait_for_successor(&mut cluster, first);
    cluster.boot(first_host);
    cluster.run(Duration::from_secs(600));
    stop(&mut cluster, n);
    cluster.kill(n);
    cluster.run(Duration::from_secs(20));
    cluster.boot(n);
    cluster.run(TIMEOUT);

    switch(&mut cluster, first_host, Power::On);
    let (at, again) = wait_for_successor(&mut cluster, start.alloc);
    assert_eq!((at, again.reuse.allocs), (n, vec![start.alloc]));
    assert!(cluster.hosts[n].node.as_ref().unwrap().config.header.stopped.is_empty());
}

#[test]
fn container_is_set_aside_once_another_host_runs_its_replica() {
    let (mut cluster, n, first) = running(web("web:1"), RolloutPolicy::default());
    stop(&mut cluster, n);
    cluster.kill(n);
    switch(&mut cluster, (n + 1) % 3, Power::On);
    wait_for_successor(&mut cluster, first);
    cluster.boot(n);
    cluster.until("it is set aside", 30, |f| f.hosts[n].set_aside == [first]);
}

#[test]
fn removal_forgets_a_stopped_container() {
    let (mut cluster, n, _) = running(web("web:1"), RolloutPolicy::default());
    stop(&mut cluster, n);
    written(&cluster.deploy(0, &[("other", service(1))]));
    cluster.until("it is gone", 10, |f| f.hosts[n].stopped.is_empty());
    assert_eq!(cluster.hosts[n].set_aside, []);
}

#[test]
fn container_that_the_engine_shows_late_is_set_aside_only_without_a_claim() {
    let (mut cluster, n, claimed) = running(web("web:1"), RolloutPolicy::default());
    for alloc in [claimed, AllocId(7)] {
        cluster.enqueue(n, Duration::ZERO, Input::Driver(DriverEvent::FoundUnknown(alloc)));
    }
    cluster.run(TIMEOUT);
    assert_eq!(cluster.hosts[n].set_aside, [AllocId(7)]);
}

#[test]
fn fencing_token_binds_the_container_to_its_epoch() {
    let mut service = web("web:1");
    service.spec.prefer = Prefer::New;
    assert!(find_run(&running(service, RolloutPolicy::default()).0).1.reuse.needs_epoch);
}
