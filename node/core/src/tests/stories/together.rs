//! Tests that services which talk through their host share one, and that new folders lie beside their Compose file.

use std::collections::{BTreeMap, BTreeSet};

use dunlin_gossip::model::{
    Affinity, Constraint, ConstraintOp, DriverKind, RolloutPolicy, Service, ServiceName, Taint, TaintEffect,
    Toleration, UpdateOrder, UpdatePolicy,
};
use dunlin_gossip::time::Duration;

use crate::TOGETHER;
use crate::contract::{Ack, DeployOptions, OrderEdit, Request};
use crate::forecast::{self, Planned};
use crate::tests::stories::cluster::{Cluster, id, key, service, stack};
use crate::tests::stories::failures::container;
use crate::tests::stories::rollouts::slow_start_check;
use crate::tests::stories::written;

const TIMEOUT: Duration = Duration::from_secs(5);
const NAMES: [&str; 3] = ["back-a", "back-b", "front"];

type Services = Vec<(&'static str, Service)>;

/// Three members, after `edit` has changed each by its index.
fn group(edit: impl Fn(usize, &mut Service)) -> Services {
    let mut services = Services::new();
    for (index, name) in NAMES.into_iter().enumerate() {
        let mut member = service(1);
        member.spec.labels.insert(TOGETHER.to_string(), "true".to_string());
        edit(index, &mut member);
        services.push((name, member));
    }
    services
}

fn in_zone(n: usize) -> Constraint {
    Constraint { attribute: "node.labels.zone".into(), op: ConstraintOp::Equal, value: format!("z{n}") }
}

fn hosts_of(cluster: &Cluster, name: &str) -> BTreeSet<usize> {
    let runs = |n: &usize| cluster.hosts[*n].running.values().any(|run| run.replica.service == key(name));
    (0..cluster.hosts.len()).filter(|n| cluster.hosts[*n].node.is_some()).filter(runs).collect()
}

/// The host that runs all members, if no other host runs any.
fn common_host(cluster: &Cluster) -> Option<usize> {
    let hosts = hosts_of(cluster, NAMES[0]);
    let is_common = hosts.len() == 1 && NAMES.iter().all(|name| hosts_of(cluster, name) == hosts);
    hosts.first().copied().filter(|_| is_common)
}

fn settle(cluster: &mut Cluster) -> usize {
    cluster.until("all run on one host", 90, |f| common_host(f).is_some());
    cluster.run(Duration::from_secs(10));
    common_host(cluster).expect("they stay together")
}

fn order(cluster: &mut Cluster, n: usize, edit: OrderEdit) {
    let request = cluster.request(n, Request::Order { node: id(n), edit, ack: Ack::All, timeout: TIMEOUT });
    written(&cluster.reply(request));
}

fn by_name(services: &Services) -> BTreeMap<ServiceName, Service> {
    services.iter().map(|(name, service)| (key(name).service, service.clone())).collect()
}

/// Deploys on node `n` from a folder, and returns the plan that the node made beforehand.
fn deploy_from(cluster: &mut Cluster, n: usize, folder: &str, services: &Services) -> Planned {
    let options = DeployOptions { folder: Some(folder.to_string()), ..DeployOptions::default() };
    let view = cluster.hosts[n].node.as_ref().expect("it runs").view().clone().with_origin(&stack(), &options);
    let services = by_name(services);
    let policies = BTreeMap::new();
    let plan = forecast::plan(&view, &[], &stack(), &services, &policies).expect("a plan");
    let deploy =
        Request::Deploy { stack: stack(), services, policies, waves: None, options, ack: Ack::All, timeout: TIMEOUT };
    let request = cluster.request(n, deploy);
    written(&cluster.reply(request));
    plan
}

#[test]
fn members_share_a_node_after_failover_and_drain() {
    let mut cluster = Cluster::new(5);
    let plan = deploy_from(&mut cluster, 0, "/p", &group(|_, _| {}));
    assert_eq!(plan.notes, ["back-a, back-b, front talk through their host, so they run on one host"]);
    let first = settle(&mut cluster);
    cluster.kill(first);
    let second = settle(&mut cluster);
    order(&mut cluster, second, OrderEdit::Drain { deadline: None });
    cluster.until("they have left", 90, |f| common_host(f).is_some_and(|host| host != second));
    let starts: usize = cluster.hosts.iter().map(|host| host.starts.len()).sum();
    assert_eq!(starts, 9, "no member starts on a wrong node first");
}

#[test]
fn drained_members_stay_until_the_slowest_is_ready_elsewhere() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &group(|index, member| member.spec.health = (index == 0).then(slow_start_check)));
    let first = settle(&mut cluster);
    for (n, host) in cluster.hosts.iter_mut().enumerate() {
        host.unhealthy = n != first;
    }
    order(&mut cluster, first, OrderEdit::Drain { deadline: None });
    cluster.run(Duration::from_secs(30));
    for name in NAMES {
        assert_eq!(hosts_of(&cluster, name).len(), 2, "{name} runs on the old and the new host");
    }
    for host in &mut cluster.hosts {
        host.unhealthy = false;
    }
    cluster.until("they have left", 10, |f| common_host(f).is_some_and(|host| host != first));
}

#[test]
fn group_takes_the_node_that_suits_and_holds_all_members() {
    for n in 0..4 {
        let mut cluster = Cluster::prepared(4, |other, host| {
            host.header.allocatable.cpu_milli = if other == n { 1_000 } else { 250 };
        });
        cluster.deploy(0, &group(|_, member| member.spec.reservation.cpu_milli = 200));
        assert_eq!(settle(&mut cluster), n, "only this node has room for all");

        let mut cluster = Cluster::new(4);
        cluster.deploy(0, &group(|index, member| member.spec.constraints.extend((index == 2).then(|| in_zone(n)))));
        assert_eq!(settle(&mut cluster), n, "only this node meets the constraint of one");
    }
}

#[test]
fn members_that_run_apart_come_together() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &group(|index, member| member.spec.constraints.push(in_zone(index))));
    cluster.until("each runs in its zone", 20, |f| (0..3).all(|n| hosts_of(f, NAMES[n]) == [n].into()));
    cluster.deploy(0, &group(|_, _| {}));
    settle(&mut cluster);
}

#[test]
fn members_share_a_node_after_a_partition() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &group(|_, _| {}));
    let first = settle(&mut cluster);
    cluster.cut.extend((0..3).map(|other| (first, other)));
    cluster.until("both sides run all", 120, |f| NAMES.iter().all(|name| hosts_of(f, name).len() == 2));
    cluster.cut.clear();
    settle(&mut cluster);
}

#[test]
fn start_first_update_of_a_member_with_a_fixed_port_stays_on_the_node() {
    let version = |version: &'static str| {
        group(move |index, member| {
            member.spec.ports[0].published = u16::try_from(8_080 + index).ok();
            member.spec.environment.insert("VERSION".to_string(), version.to_string());
        })
    };
    let update = UpdatePolicy { order: UpdateOrder::StartFirst, ..UpdatePolicy::default() };
    let policy = RolloutPolicy { update, ..RolloutPolicy::default() };
    let mut cluster = Cluster::new(3);
    cluster.deploy_with(0, &version("1"), policy);
    let n = settle(&mut cluster);
    cluster.deploy_with(0, &version("2"), policy);
    cluster.until("all are updated", 90, |f| {
        f.hosts[n].running.values().filter(|run| run.environment["VERSION"] == "2").count() == 3
    });
}

#[test]
fn members_without_data_wait_for_the_node_with_the_data() {
    let mut cluster = Cluster::new(3);
    let data = |index| (index == 2).then(|| Constraint::on_volume("_data"));
    cluster.deploy(0, &group(|index, member| member.spec.constraints.extend(data(index))));
    let home = settle(&mut cluster);
    cluster.kill(home);
    cluster.run(Duration::from_secs(60));
    assert!(hosts_of(&cluster, "back-a").is_empty());
    cluster.boot(home);
    assert_eq!(settle(&mut cluster), home);
}

#[test]
fn members_that_cannot_share_a_node_run_apart_with_a_warning() {
    let avoid = Affinity { stack: None, service: key("front").service, label: None, anti: true, weight: None };
    let cases = [
        (group(|index, member| member.spec.constraints.push(in_zone(index))), "no host suits their constraints"),
        (group(|_, member| member.spec.ports[0].published = Some(80)), "two of them publish port 80"),
        (group(|_, member| member.spec.placing.affinities.push(avoid.clone())), "an affinity prevents one host"),
        (group(|index, member| member.mode = service(if index == 0 { 3 } else { 1 }).mode), "has several replicas"),
    ];
    for (services, why) in cases {
        let mut cluster = Cluster::new(3);
        let warnings = written(&cluster.deploy(0, &services)).warnings.join("\n");
        assert!(warnings.contains(why), "{why}: {warnings}");
        cluster.until(why, 30, |f| NAMES.iter().all(|name| !hosts_of(f, name).is_empty()));
    }
}

fn count_starts(cluster: &Cluster, name: &str) -> usize {
    cluster.hosts.iter().flat_map(|host| &host.starts).filter(|start| start.replica.service == key(name)).count()
}

/// Members with the ports 8080, 8081 and 8082.
fn group_with_ports() -> Services {
    group(|index, member| member.spec.ports[0].published = u16::try_from(8_080 + index).ok())
}

#[test]
fn group_waits_for_the_only_node_that_can_run_all_members() {
    let mut cluster = Cluster::prepared(3, |n, host| {
        host.header.allocatable.memory_bytes = if n == 1 { 8 << 30 } else { 1 << 30 };
    });
    cluster.deploy(0, &group(|index, member| member.spec.reservation.memory_bytes <<= if index == 1 { 6 } else { 0 }));
    assert_eq!(settle(&mut cluster), 1);
    cluster.kill(1);
    cluster.run(Duration::from_secs(60));
    cluster.boot(1);
    assert_eq!(settle(&mut cluster), 1);
}

#[test]
fn group_avoids_a_node_whose_taint_one_member_does_not_tolerate() {
    let mut cluster = Cluster::new(2);
    let taint = Taint { key: "edge".to_string(), value: String::new(), effect: TaintEffect::NoSchedule };
    order(&mut cluster, 0, OrderEdit::Taint { set: vec![taint], remove: Vec::new() });
    let toleration = Toleration { key: Some("edge".to_string()), value: None, effect: None };
    let tolerations = |index| (index == 0).then(|| toleration.clone());
    cluster.deploy(0, &group(|index, member| member.spec.placing.tolerations.extend(tolerations(index))));
    assert_eq!(settle(&mut cluster), 1);
    cluster.kill(1);
    cluster.run(Duration::from_secs(60));
    cluster.boot(1);
    assert_eq!(settle(&mut cluster), 1);
}

#[test]
fn group_leaves_nodes_that_refuse_a_member_and_does_not_return() {
    for free in 0..3 {
        let mut cluster = Cluster::prepared(3, |n, host| host.busy_ports.extend((n != free).then_some(8_082)));
        cluster.deploy(0, &group_with_ports());
        assert_eq!(settle(&mut cluster), free);
        assert!(count_starts(&cluster, "back-a") <= 2, "it moves only once the refused member runs");
        let starts = NAMES.map(|name| count_starts(&cluster, name));
        cluster.run(Duration::from_secs(900));
        assert_eq!(NAMES.map(|name| count_starts(&cluster, name)), starts);
    }
}

#[test]
fn members_stay_apart_if_each_node_refuses_one() {
    let mut cluster = Cluster::prepared(2, |n, host| host.busy_ports.extend([if n == 0 { 8_082 } else { 8_080 }]));
    cluster.deploy(0, &group_with_ports());
    cluster.run(Duration::from_secs(60));
    assert_eq!((hosts_of(&cluster, "back-a"), hosts_of(&cluster, "front")), ([0].into(), [1].into()));
    let starts = NAMES.map(|name| count_starts(&cluster, name));
    cluster.run(Duration::from_secs(900));
    assert_eq!(NAMES.map(|name| count_starts(&cluster, name)), starts);
    let warnings = written(&cluster.deploy(0, &group_with_ports())).warnings.join("\n");
    assert!(warnings.contains("no host has been able to start all of them"), "{warnings}");
}

#[test]
fn member_retries_on_the_only_node_after_a_refusal() {
    let mut cluster = Cluster::prepared(1, |_, host| host.busy_ports.extend([8_082]));
    cluster.deploy(0, &group_with_ports());
    cluster.run(Duration::from_secs(5));
    cluster.hosts[0].busy_ports.clear();
    settle(&mut cluster);
}

#[test]
fn deploy_notes_that_a_group_runs_on_one_host() {
    let plan = deploy_from(&mut Cluster::new(2), 0, "/p", &group(|_, _| {}));
    assert_eq!(plan.notes, ["back-a, back-b, front talk through their host, so they run on one host"]);
}

/// `shop` has a folder, and shares a volume with `db`. `blog` has a folder of its own.
fn with_folders() -> Services {
    let mounting = |volumes: &[&str]| {
        let mut service = service(1);
        service.spec.constraints.extend(volumes.iter().map(|volume| Constraint::on_volume(volume)));
        service
    };
    vec![("shop", mounting(&["/p/orders", "_data"])), ("blog", mounting(&["/p/posts"])), ("db", mounting(&["_data"]))]
}

fn hosts_with_folders(cluster: &mut Cluster) -> BTreeSet<usize> {
    let names = ["shop", "blog", "db"];
    cluster.until("all run", 30, |f| names.iter().all(|name| !hosts_of(f, name).is_empty()));
    names.iter().flat_map(|name| hosts_of(cluster, name)).collect()
}

#[test]
fn new_folders_are_made_on_the_node_with_the_compose_file() {
    for n in 0..4 {
        let mut cluster = Cluster::new(4);
        let mut services = with_folders();
        // `db` chooses first, and must not take the volume elsewhere.
        services[2].1.spec.priority = 1;
        assert!(deploy_from(&mut cluster, n, "/p", &services).notes.is_empty());
        assert_eq!(hosts_with_folders(&mut cluster), [n].into());

        assert!(deploy_from(&mut cluster, (n + 1) % 4, "/p", &services).notes.is_empty());
        cluster.run(Duration::from_secs(20));
        assert_eq!(hosts_with_folders(&mut cluster), [n].into(), "a deploy on another node moves nothing");
    }
}

#[test]
fn new_folders_are_made_on_a_node_that_has_just_crashed() {
    for n in 0..3 {
        let mut cluster = Cluster::new(3);
        cluster.kill(n);
        cluster.hosts[n].crashed = true;
        cluster.boot(n);
        cluster.run(Duration::from_secs(15));
        deploy_from(&mut cluster, n, "/p", &with_folders());
        assert_eq!(hosts_with_folders(&mut cluster), [n].into());
    }
}

#[test]
fn new_folder_goes_elsewhere_with_a_note_if_the_node_cannot_take_it() {
    for why in ["the node is drained", "not enough cpu", "constraint node.labels.zone"] {
        let mut cluster = Cluster::prepared(2, |n, host| {
            host.header.allocatable.cpu_milli = if n == 0 && why.contains("cpu") { 50 } else { 1_000 };
        });
        let mut services = with_folders();
        if why.contains("drained") {
            order(&mut cluster, 0, OrderEdit::Drain { deadline: None });
        } else if why.contains("constraint") {
            services.iter_mut().for_each(|(_, service)| service.spec.constraints.push(in_zone(1)));
        }
        let notes = deploy_from(&mut cluster, 0, "/p", &services).notes;
        let expected = format!("/p/orders is made on n1, because shop cannot run on n0: {why}");
        assert!(notes.len() == 2 && notes[0].starts_with(&expected), "{notes:?}");
        assert_eq!(hosts_with_folders(&mut cluster), [1].into());
    }
}

#[test]
fn deploy_over_ssh_prefers_no_node() {
    let hosts = |n| {
        let mut cluster = Cluster::new(3);
        assert!(deploy_from(&mut cluster, n, "laptop:/p", &with_folders()).notes.is_empty());
        hosts_with_folders(&mut cluster)
    };
    assert_eq!(hosts(0), hosts(1));
}

#[test]
fn group_follows_the_new_folder_of_a_member() {
    for n in 0..3 {
        let mut cluster = Cluster::new(3);
        let services = group(|index, member| match index {
            0 => member.spec.priority = 1,
            _ => member.spec.constraints.push(Constraint::on_volume("/p/data")),
        });
        deploy_from(&mut cluster, n, "/p", &services);
        assert_eq!(settle(&mut cluster), n);
    }
}

#[test]
fn members_share_a_host_that_fits_them_only_with_shrunk_default_reservations() {
    let mut cluster = Cluster::prepared(3, |_, host| {
        host.header.drivers.push(DriverKind::Docker);
        host.header.allocatable.cpu_milli = 250;
    });
    written(&cluster.deploy(0, &group(|_, member| member.spec.workload = container().spec.workload)));
    settle(&mut cluster);
}
