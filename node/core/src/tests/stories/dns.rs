//! DNS names and addresses of replicas, and the warnings and errors about them.

use std::net::IpAddr;
use std::time::Duration;

use dunlin_gossip::model::{
    Canary, ContainerOption, DriverKind, HealthCheck, Image, Mode, Probe, Promotion, Protocol, RolloutPolicy, Service,
    Workload,
};
use dunlin_names::QueryType;

use crate::contract::{Ack, OrderEdit, RejectionKind, Request};
use crate::query;
use crate::tests::stories::cluster::{Cluster, id, key, service};
use crate::tests::stories::{refused, written};

#[test]
fn deploy_warns_of_service_without_reachable_port() {
    let mut cluster = Cluster::new(1);
    let mut silent = service(1);
    let mut local = service(1);
    silent.spec.ports.clear();
    local.spec.local_ports.push(0);
    let reply = cluster.deploy(0, &[("web", service(1)), ("silent", silent), ("local", local)]);
    let warnings = &written(&reply).warnings;
    assert_eq!(warnings.len(), 2, "{warnings:?}");
    assert!(warnings[0].starts_with("shop/local: only its own host reaches its ports"), "{warnings:?}");
    assert!(warnings[1].starts_with("shop/silent: it publishes no port"), "{warnings:?}");
    cluster.until("all are up", 3, |f| f.ps(0).iter().filter(|row| row.ready).count() == 3);
    let at = |name: &str| {
        let row = cluster.ps(0).into_iter().find(|row| row.service == key(name).to_string());
        row.and_then(|row| row.endpoint.first()?.split_once(':').map(|(ip, _)| ip.to_string()))
    };
    assert_eq!((at("web").as_deref(), at("local").as_deref()), (Some("10.0.0.1"), Some("127.0.0.1")));
}

#[test]
fn service_name_that_differs_only_in_case_is_refused() {
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("web", service(1))]);
    let timeout = Duration::from_secs(5);
    let add = Request::Add { service: key("WEB"), specification: Box::new(service(1)), ack: Ack::Default, timeout };
    let request = cluster.request(0, add);
    let (kind, text) = refused(&cluster.reply(request));
    assert!(kind == RejectionKind::BadRequest && text.contains("there is a service shop/web already"), "{text}");
}

#[test]
fn invalid_dns_weight_label_is_refused() {
    let mut cluster = Cluster::new(1);
    let set = [("dns-weight".to_string(), "70000".to_string())].into();
    let edit = OrderEdit::Label { set, remove: Vec::new() };
    let timeout = Duration::from_secs(5);
    let request = cluster.request(0, Request::Order { node: id(0), edit, ack: Ack::Default, timeout });
    let (kind, text) = refused(&cluster.reply(request));
    assert!(kind == RejectionKind::BadRequest && text.contains("write a number from 0 to 65535"), "{text}");
}

#[test]
fn replica_lingers_after_leaving_dns() {
    let mut cluster = Cluster::new(3);
    cluster.deploy(0, &[("web", service(3))]);
    cluster.until("three are up", 5, |f| f.is_up("web", 3));
    let named = |f: &Cluster| f.hosts.iter().map(|host| host.names[&key("web")].len()).max();
    // The last replica has no successor, but clients can still have its address cached.
    for left in [2, 1, 0] {
        cluster.deploy(0, &[("web", service(left))]);
        let left = left as usize;
        cluster.until("one replica has left DNS", 1, |f| named(f) == Some(left));
        cluster.run(Duration::from_millis(900));
        assert_eq!(cluster.placed("web").len(), left + 1, "{}", cluster.describe());
        cluster.until("it is gone", 1, |f| f.placed("web").len() == left);
    }
}

#[test]
fn label_names_resolve_to_matching_revision_during_rollout() {
    let labelled = |replicas, version: &str, tag: Option<&str>| {
        let mut service: Service = service(replicas);
        let labels = &mut service.spec.labels;
        labels.insert("version".into(), version.into());
        labels.extend(tag.map(|tag| (tag.to_owned(), String::new())));
        service
    };
    let mut cluster = Cluster::new(3);
    let canary = Some(Canary { count: 1, promotion: Promotion::ByHand });
    let policy = RolloutPolicy { canary, ..RolloutPolicy::default() };
    let count = |f: &Cluster, name: &str| f.resolves(name, QueryType::A).map(|found| found.len());
    cluster.deploy_with(0, &[("web", labelled(3, "1", None))], policy);
    cluster.until("all are found by their label", 5, |f| count(f, "1.version.web.shop") == Some(3));
    cluster.deploy_with(1, &[("web", labelled(3, "2", Some("canary")))], policy);
    let is_canary = |f: &Cluster| {
        let one = f.resolves("canary.web.shop", QueryType::A).filter(|found| found.len() == 1);
        one.is_some()
            && one == f.resolves("2.version.web.shop", QueryType::A)
            && count(f, "1.version.web.shop") == Some(2)
    };
    cluster.until("the canary is found by its labels", 10, is_canary);
    // A restarted agent resolves both revisions too.
    cluster.kill_agent(2);
    cluster.run(Duration::from_millis(100));
    cluster.boot(2);
    cluster.until("the restarted agent agrees", 15, |f| f.is_up("web", 3) && is_canary(f));
}

#[test]
fn replica_on_dual_stack_node_has_both_addresses() {
    let mut cluster = Cluster::new(2);
    cluster.deploy(0, &[("web", service(2))]);
    cluster.until("both are up", 5, |f| f.is_up("web", 2));
    let second: IpAddr = "fd00::2".parse().expect("an address");
    for configured in [Some(second), None] {
        cluster.kill_agent(1);
        cluster.hosts[1].header.second_address = configured;
        cluster.boot(1);
        let expected: Vec<IpAddr> = configured.into_iter().collect();
        cluster.until("all names are updated", 20, |f| {
            let names = ["web.shop", "n1.node"];
            f.is_up("web", 2) && names.iter().all(|name| f.resolves(name, QueryType::Aaaa).as_ref() == Some(&expected))
        });
        assert_eq!(cluster.resolves("web.shop", QueryType::A).map(|found| found.len()), Some(2));
    }
}

/// Returns the addresses for a name in the zone, IPv4 first.
fn addresses(cluster: &Cluster, name: &str) -> Vec<IpAddr> {
    [QueryType::A, QueryType::Aaaa].map(|wanted| cluster.resolves(name, wanted).unwrap_or_default()).concat()
}

#[test]
fn process_resolves_only_to_addresses_where_it_listens() {
    let mut cluster = Cluster::new(1);
    let mut datagrams = service(1);
    let mut checked = service(1);
    datagrams.spec.ports[0].protocol = Protocol::Udp;
    cluster.deploy(0, &[("web", service(1)), ("log", datagrams)]);
    cluster.until("both are up", 5, |f| f.is_up("web", 1) && f.is_up("log", 1));
    let [first, second] = ["10.0.0.1", "fd00::1"].map(|text| text.parse::<IpAddr>().expect("an address"));
    cluster.kill_agent(0);
    cluster.hosts[0].header.second_address = Some(second);
    cluster.boot(0);
    for (closed, expected) in [(vec![second], vec![first]), (vec![], vec![first, second]), (vec![first], vec![second])]
    {
        cluster.hosts[0].closed_addresses = closed.into_iter().collect();
        cluster.until("names follow", 60, |f| addresses(f, "web.shop") == expected);
        assert_eq!(addresses(&cluster, "log.shop"), [first, second], "a UDP port cannot be probed");
    }
    // The health check uses an address at which the process listens.
    let probe = Probe::Tcp { port: "http".to_string() };
    let [interval, timeout, start_period] = [1, 1, 0].map(Duration::from_secs);
    checked.spec.health = Some(HealthCheck { probe, interval, timeout, retries: 3, start_period });
    cluster.deploy(0, &[("web", service(1)), ("checked", checked)]);
    cluster.until("it is healthy at the second address", 5, |f| addresses(f, "checked.shop") == [second]);
    // A process that accepts at no address keeps its last known addresses, even after an agent restart.
    cluster.hosts[0].closed_addresses.insert(second);
    cluster.run(Duration::from_secs(70));
    assert_eq!(addresses(&cluster, "web.shop"), [second]);
    cluster.kill_agent(0);
    cluster.boot(0);
    cluster.until("it is named again", 20, |f| !addresses(f, "web.shop").is_empty());
    assert_eq!(addresses(&cluster, "web.shop"), [second]);
}

/// Clients would cache a wrong address for the service's whole TTL.
#[test]
fn second_address_is_published_only_after_successful_probe() {
    let mut cluster = Cluster::new(1);
    let [first, second] = ["10.0.0.1", "fd00::1"].map(|text| text.parse::<IpAddr>().expect("an address"));
    cluster.kill_agent(0);
    cluster.hosts[0].header.second_address = Some(second);
    cluster.hosts[0].closed_addresses.insert(second);
    cluster.boot(0);
    cluster.run(Duration::from_secs(1));
    let probe = Probe::Tcp { port: "http".to_string() };
    let [interval, timeout, start_period] = [10, 1, 60].map(Duration::from_secs);
    let mut checked = service(1);
    checked.spec.health = Some(HealthCheck { probe, interval, timeout, retries: 3, start_period });
    cluster.deploy(0, &[("web", service(1)), ("checked", checked.clone())]);
    for _ in 0..600 {
        cluster.run(Duration::from_millis(5));
        let found = ["web.shop", "checked.shop"].map(|name| addresses(&cluster, name)).concat();
        assert!(found.iter().all(|at| *at == first), "{found:?}");
    }
    assert_eq!(["web.shop", "checked.shop"].map(|name| addresses(&cluster, name)), [[first], [first]]);
    // A process that opens its port late gets both addresses once it is ready, without waiting for the next scan.
    cluster.hosts[0].closed_addresses.insert(first);
    cluster.deploy(0, &[("web", service(1)), ("checked", checked.clone()), ("late", checked)]);
    cluster.until("it runs", 5, |f| f.placed("late").len() == 1);
    cluster.run(Duration::from_millis(2_800));
    cluster.hosts[0].closed_addresses.clear();
    cluster.until("it is ready", 5, |f| !addresses(f, "late.shop").is_empty());
    cluster.run(Duration::from_millis(10));
    assert_eq!(addresses(&cluster, "late.shop"), [first, second]);
}

#[test]
fn host_network_container_resolves_only_to_addresses_where_it_listens() {
    let mut cluster = Cluster::new(1);
    let [first, second] = ["10.0.0.1", "fd00::1"].map(|text| text.parse::<IpAddr>().expect("an address"));
    cluster.kill_agent(0);
    cluster.hosts[0].header.drivers.push(DriverKind::Docker);
    cluster.hosts[0].header.second_address = Some(second);
    cluster.hosts[0].closed_addresses.insert(second);
    cluster.boot(0);
    cluster.run(Duration::from_secs(1));
    let container = |options| {
        let image = Image { image: "i".to_string(), entrypoint: None, command: None, working_dir: None, options };
        let mut service = service(1);
        service.spec.workload = Workload::Docker(image);
        service
    };
    let [own, on_host] = [Vec::new(), vec![ContainerOption::HostNetwork]].map(container);
    cluster.deploy(0, &[("own", own), ("host-s", on_host)]);
    cluster.until("both are up", 20, |f| f.is_up("own", 1) && f.is_up("host-s", 1));
    assert_eq!(addresses(&cluster, "own.shop"), [first, second], "its engine publishes it at both");
    assert_eq!(addresses(&cluster, "host-s.shop"), [first]);
}

#[test]
fn global_replicas_are_named_after_their_nodes() {
    let mut cluster = Cluster::new(2);
    let mut agent = service(1);
    agent.mode = Mode::Global;
    cluster.deploy(0, &[("agent", agent)]);
    cluster.until("both nodes have one", 5, |f| f.is_up("agent", 2));
    let rows = query::named(cluster.hosts[0].node.as_ref().expect("it is up"), "agent", "shop", |_| None);
    let replicas: Vec<&str> = rows.iter().map(|row| row.replica.as_str()).collect();
    assert_eq!(replicas, ["shop/agent.n0", "shop/agent.n1"]);
}

#[test]
fn setting_that_is_stored_as_a_label_is_no_name() {
    let mut web = service(1);
    web.spec.labels.insert("version".into(), "1".into());
    web.spec.pre_start_for = Some(dunlin_gossip::model::RevisionId(0xab));
    let mut cluster = Cluster::new(1);
    cluster.deploy(0, &[("web", web)]);
    let count = |f: &Cluster, name: &str| f.resolves(name, QueryType::A).map_or(0, |found| found.len());
    cluster.until("it is found by its label", 5, |f| count(f, "1.version.web.shop") == 1);
    assert_eq!(count(&cluster, "00000000000000ab.pre-start-for.web.shop"), 0);
}
