//! Published ports and the addresses of hosts.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use dunlin_gossip::model::{
    Constraint, DriverKind, HostAddresses, Image, RestartCondition, Service, ServiceName, StackName, Workload,
};
use dunlin_names::QueryType;

use super::cluster::{Cluster, service};
use crate::contract::{Ack, AddressReport, DriverEvent, Input, Reply, Request};
use crate::query::AllocationRow;

const ALL: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const OLD: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
const NEW: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 34));
const PUBLIC: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 7));
const MOMENT: Duration = Duration::from_secs(3);

/// A container that publishes port 80 and that no restart policy starts again.
fn web() -> Service {
    let image = Image { image: "web".into(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    let mut web = service(1);
    web.spec.ports[0].target = Some(80);
    web.spec.ports[0].published = Some(80);
    web.spec.workload = Workload::Docker(image);
    web.spec.restart.condition = RestartCondition::None;
    web
}

fn web_at(address: IpAddr) -> Service {
    let mut web = web();
    web.spec.host_ips.by_port.insert("http".into(), vec![address]);
    web.spec.constraints.extend((!address.is_unspecified()).then(|| Constraint::on_address(address)));
    web
}

fn with_engines(nodes: usize) -> Cluster {
    let mut cluster = Cluster::new(nodes);
    for n in 0..nodes {
        let drivers = vec![DriverKind::Exec, DriverKind::Docker];
        cluster.hosts[n].header.drivers.clone_from(&drivers);
        cluster.enqueue(n, Duration::ZERO, Input::Driver(DriverEvent::Drivers(drivers)));
    }
    cluster.run(MOMENT);
    cluster
}

fn running(service: Service) -> Cluster {
    let mut cluster = with_engines(1);
    cluster.deploy(0, &[("web", service)]);
    cluster.until("web is ready", 20, |f| f.is_up("web", 1));
    cluster
}

/// Reports that everything on a host is published at `bound`, and lets the node act.
fn report(cluster: &mut Cluster, n: usize, bound: IpAddr, change: impl FnOnce(&mut AddressReport)) {
    let host = &cluster.hosts[n];
    let bindings = host.running.values().map(|spec| ((spec.alloc, spec.attempt), vec![SocketAddr::new(bound, 80)]));
    let mut report = AddressReport {
        addresses: HostAddresses::default(),
        is_missing: false,
        listens_at: host.header.service_address,
        allows_wildcard: true,
        bindings: bindings.collect(),
    };
    change(&mut report);
    cluster.enqueue(n, Duration::ZERO, Input::Driver(DriverEvent::Addresses(Box::new(report))));
    cluster.run(MOMENT);
}

fn gets_public_address(report: &mut AddressReport) {
    report.addresses = HostAddresses { all: vec![PUBLIC], closed: vec![PUBLIC] };
    report.allows_wildcard = false;
}

fn restart_at_new_address(cluster: &mut Cluster) {
    cluster.kill_agent(0);
    cluster.hosts[0].header.service_address = NEW;
    cluster.boot(0);
    cluster.run(MOMENT);
}

fn row(cluster: &Cluster) -> AllocationRow {
    cluster.ps(0).remove(0)
}

fn warnings(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Written(written) => written.warnings,
        other => panic!("the deploy was refused: {other:?}"),
    }
}

#[test]
fn container_at_the_old_address_is_unready_until_it_has_restarted() {
    let mut cluster = running(web());
    restart_at_new_address(&mut cluster);
    assert!(!row(&cluster).ready, "nobody knows yet where it listens");
    cluster.hosts[0].ignores_stops = true;
    report(&mut cluster, 0, OLD, |_| {});
    assert_eq!((row(&cluster).ready, row(&cluster).detail.as_str()), (false, "restarts to listen at 10.0.0.34"));
    cluster.hosts[0].ignores_stops = false;
    cluster.until("it is ready again", 120, |f| row(f).ready);
    assert_eq!(cluster.hosts[0].starts.iter().map(|start| start.address).collect::<Vec<_>>(), [OLD, NEW]);
    assert_eq!(row(&cluster).endpoint, ["10.0.0.34:80/tcp"]);
}

#[test]
fn container_on_all_addresses_survives_an_address_change() {
    let mut cluster = running(web());
    restart_at_new_address(&mut cluster);
    report(&mut cluster, 0, ALL, |_| {});
    assert!(row(&cluster).ready);
    assert_eq!(cluster.hosts[0].starts.len(), 1);
}

#[test]
fn process_restarts_after_an_address_change() {
    let mut cluster = running(service(1));
    restart_at_new_address(&mut cluster);
    report(&mut cluster, 0, ALL, |_| {});
    assert!(row(&cluster).ready);
    assert_eq!(cluster.hosts[0].starts[1].environment["DUNLIN_ADDRESS"], "10.0.0.34");
}

#[test]
fn replica_is_unready_while_its_host_lacks_the_address() {
    let mut cluster = running(web());
    report(&mut cluster, 0, ALL, |report| report.is_missing = true);
    assert_eq!((row(&cluster).ready, row(&cluster).detail.as_str()), (false, "its host has lost the address 10.0.0.1"));
    report(&mut cluster, 0, ALL, |_| {});
    assert_eq!((row(&cluster).ready, row(&cluster).detail.as_str()), (true, ""));
    assert_eq!(cluster.hosts[0].starts.len(), 1);
}

#[test]
fn new_public_address_restarts_a_container_on_all_addresses_unless_its_file_asks_for_them() {
    for (service, starts) in [(web(), 2), (web_at(ALL), 1)] {
        let mut cluster = running(service);
        report(&mut cluster, 0, ALL, gets_public_address);
        assert_eq!((cluster.hosts[0].starts.len(), row(&cluster).ready), (starts, true));
    }
}

#[test]
fn deploy_and_ps_name_the_public_address_that_stays_closed() {
    let mut cluster = with_engines(1);
    report(&mut cluster, 0, OLD, gets_public_address);
    let closed = "ports stay closed on the public address of n0 (203.0.113.7); \
                  to open them write \"0.0.0.0:80:80\", or see --publish-on";
    assert_eq!(warnings(cluster.deploy(0, &[("web", web())])), [closed]);
    cluster.until("web is ready", 20, |f| f.is_up("web", 1));
    assert_eq!(row(&cluster).closed_addresses, ["203.0.113.7"]);
}

#[test]
fn only_the_deploy_that_opens_a_public_address_warns() {
    let mut cluster = with_engines(1);
    report(&mut cluster, 0, OLD, gets_public_address);
    let opens = "shop/web: host_ip 0.0.0.0 opens a port on the public address of n0 (203.0.113.7), if it runs there";
    assert_eq!(warnings(cluster.deploy(0, &[("web", web_at(ALL))])), [opens]);
    cluster.until("web is ready", 20, |f| f.is_up("web", 1));
    assert_eq!(row(&cluster).closed_addresses, [""; 0]);
    assert_eq!(warnings(cluster.deploy(0, &[("web", web_at(ALL))])), [""; 0]);
}

#[test]
fn specific_host_ip_places_the_replica_on_the_host_that_has_it() {
    let mut cluster = with_engines(3);
    let warned = warnings(cluster.deploy(0, &[("web", web_at(NEW))]));
    assert!(warned[0].contains("no node meets the constraint node.address==10.0.0.34; a port's host_ip"), "{warned:?}");
    report(&mut cluster, 2, NEW, |report| report.addresses.all = vec![NEW]);
    cluster.until("web runs on the host with that address", 20, |f| f.hosts[2].running.len() == 1 && row(f).ready);
    assert_eq!(row(&cluster).endpoint, ["10.0.0.34:80/tcp"]);
    assert_eq!(
        cluster.resolves("web.shop", QueryType::A),
        Some(Vec::new()),
        "names lead to the node's own address only"
    );
}

#[test]
fn port_conflict_with_other_stack_names_holder_and_chosen_node() {
    let mut cluster = with_engines(2);
    cluster.deploy(0, &[("web", web())]);
    cluster.until("web is ready", 20, |f| f.is_up("web", 1));
    let first = cluster.placed("web")[0].1;
    let request = Request::Deploy {
        stack: StackName::new("blog").expect("a name"),
        services: [(ServiceName::new("proxy").expect("a name"), web())].into(),
        policies: Default::default(),
        waves: None,
        options: Default::default(),
        ack: Ack::Default,
        timeout: Duration::from_secs(10),
    };
    let id = cluster.request(0, request);
    let expected = format!("blog/proxy: shop/web has port 80/tcp on n{first}, so it runs on n{}", 1 - first);
    assert_eq!(warnings(cluster.reply(id)), [expected]);
}

#[test]
fn every_node_names_holder_of_taken_port() {
    let mut cluster = with_engines(2);
    for host in &mut cluster.hosts {
        host.busy_ports.insert(80);
    }
    cluster.deploy(0, &[("web", web())]);
    let expected = "port 80 is taken there by process stranger (pid 7)";
    let reports =
        |f: &Cluster, n| f.ps(n).iter().any(|row| row.detail.contains("2 nodes") && row.detail.contains(expected));
    cluster.until("both nodes name the holder", 20, |f| reports(f, 0) && reports(f, 1));
}

#[test]
fn port_on_the_ipv6_wildcard_of_an_ipv4_node_is_shown_there_and_causes_no_restart() {
    let all = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    let mut cluster = running(web_at(all));
    report(&mut cluster, 0, all, |_| {});
    assert_eq!(cluster.ps(0)[0].endpoint, ["[::]:80/tcp"]);
    assert_eq!(cluster.hosts[0].starts.len(), 1);
}
