//! Published ports and the addresses of hosts.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::time::Duration;

use dunlin_core::contract::{Ack, AddressReport, DriverEvent, Input, Reply, Request};
use dunlin_core::query::AllocationRow;
use dunlin_gossip::model::{
    Constraint, DriverKind, HostAddresses, Image, RestartCondition, Service, ServiceName, StackName, Workload,
};
use dunlin_names::Wanted;

use super::flock::{Flock, service};

const ALL: IpAddr = IpAddr::V4(Ipv4Addr::UNSPECIFIED);
const OLD: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));
const NEW: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 34));
const PUBLIC: IpAddr = IpAddr::V4(Ipv4Addr::new(203, 0, 113, 7));
const MOMENT: Duration = Duration::from_secs(3);

/// A container that publishes port 80 and that no restart policy starts again.
fn web() -> Service {
    let image = Image { image: "web".into(), entrypoint: None, command: None, working_dir: None, options: Vec::new() };
    let mut web = service(1);
    (web.spec.ports[0].target, web.spec.ports[0].published) = (Some(80), Some(80));
    web.spec.workload = Workload::Docker(image);
    web.spec.restart.condition = RestartCondition::None;
    web
}

fn web_at(address: IpAddr) -> Service {
    let mut web = web();
    web.spec.host_ips.by_port.insert("http".into(), vec![address]);
    web.spec.constraints.extend((address != ALL).then(|| Constraint::on_address(address)));
    web
}

fn with_engines(nodes: usize) -> Flock {
    let mut flock = Flock::new(nodes);
    for n in 0..nodes {
        let drivers = vec![DriverKind::Exec, DriverKind::Docker];
        flock.hosts[n].header.drivers.clone_from(&drivers);
        flock.later(n, Duration::ZERO, Input::Driver(DriverEvent::Drivers(drivers)));
    }
    flock.run(MOMENT);
    flock
}

fn running(service: Service) -> Flock {
    let mut flock = with_engines(1);
    flock.deploy(0, &[("web", service)]);
    flock.until("web is ready", 20, |f| f.is_up("web", 1));
    flock
}

/// Reports that everything on a host is published at `bound`, and lets the node act.
fn report(flock: &mut Flock, n: usize, bound: IpAddr, change: impl FnOnce(&mut AddressReport)) {
    let host = &flock.hosts[n];
    let bindings = host.running.values().map(|spec| ((spec.alloc, spec.attempt), vec![SocketAddr::new(bound, 80)]));
    let mut report = AddressReport {
        addresses: HostAddresses::default(),
        is_missing: false,
        listens_at: host.header.service_address,
        allows_wildcard: true,
        bindings: bindings.collect(),
    };
    change(&mut report);
    flock.later(n, Duration::ZERO, Input::Driver(DriverEvent::Addresses(Box::new(report))));
    flock.run(MOMENT);
}

fn gets_public_address(report: &mut AddressReport) {
    report.addresses = HostAddresses { all: vec![PUBLIC], closed: vec![PUBLIC] };
    report.allows_wildcard = false;
}

fn restart_at_new_address(flock: &mut Flock) {
    flock.kill_agent(0);
    flock.hosts[0].header.service_address = NEW;
    flock.boot(0);
    flock.run(MOMENT);
}

fn row(flock: &Flock) -> AllocationRow {
    flock.ps(0).remove(0)
}

fn warnings(reply: Reply) -> Vec<String> {
    match reply {
        Reply::Written(written) => written.warnings,
        other => panic!("the deploy was refused: {other:?}"),
    }
}

#[test]
fn container_at_the_old_address_is_unready_until_it_has_restarted() {
    let mut flock = running(web());
    restart_at_new_address(&mut flock);
    assert!(!row(&flock).ready, "nobody knows yet where it listens");
    flock.hosts[0].stubborn = true;
    report(&mut flock, 0, OLD, |_| {});
    assert_eq!((row(&flock).ready, row(&flock).detail.as_str()), (false, "restarts to listen at 10.0.0.34"));
    flock.hosts[0].stubborn = false;
    flock.until("it is ready again", 120, |f| row(f).ready);
    assert_eq!(flock.hosts[0].starts.iter().map(|start| start.address).collect::<Vec<_>>(), [OLD, NEW]);
    assert_eq!(row(&flock).endpoint, ["10.0.0.34:80/tcp"]);
}

#[test]
fn container_on_all_addresses_survives_an_address_change() {
    let mut flock = running(web());
    restart_at_new_address(&mut flock);
    report(&mut flock, 0, ALL, |_| {});
    assert!(row(&flock).ready);
    assert_eq!(flock.hosts[0].starts.len(), 1);
}

#[test]
fn process_restarts_after_an_address_change() {
    let mut flock = running(service(1));
    restart_at_new_address(&mut flock);
    report(&mut flock, 0, ALL, |_| {});
    assert!(row(&flock).ready);
    assert_eq!(flock.hosts[0].starts[1].environment["DUNLIN_ADDRESS"], "10.0.0.34");
}

#[test]
fn replica_is_unready_while_its_host_lacks_the_address() {
    let mut flock = running(web());
    report(&mut flock, 0, ALL, |report| report.is_missing = true);
    assert_eq!((row(&flock).ready, row(&flock).detail.as_str()), (false, "its host has lost the address 10.0.0.1"));
    report(&mut flock, 0, ALL, |_| {});
    assert_eq!((row(&flock).ready, row(&flock).detail.as_str()), (true, ""));
    assert_eq!(flock.hosts[0].starts.len(), 1);
}

#[test]
fn new_public_address_restarts_a_container_on_all_addresses_unless_its_file_asks_for_them() {
    for (service, starts) in [(web(), 2), (web_at(ALL), 1)] {
        let mut flock = running(service);
        report(&mut flock, 0, ALL, gets_public_address);
        assert_eq!((flock.hosts[0].starts.len(), row(&flock).ready), (starts, true));
    }
}

#[test]
fn deploy_and_ps_name_the_public_address_that_stays_closed() {
    let mut flock = with_engines(1);
    report(&mut flock, 0, OLD, gets_public_address);
    let closed = "ports stay closed on the public address of n0 (203.0.113.7); \
                  to open them write \"0.0.0.0:80:80\", or see --publish-on";
    assert_eq!(warnings(flock.deploy(0, &[("web", web())])), [closed]);
    flock.until("web is ready", 20, |f| f.is_up("web", 1));
    assert_eq!(row(&flock).closed_addresses, ["203.0.113.7"]);
}

#[test]
fn only_the_deploy_that_opens_a_public_address_warns() {
    let mut flock = with_engines(1);
    report(&mut flock, 0, OLD, gets_public_address);
    let opens = "shop/web: host_ip 0.0.0.0 opens a port on the public address of n0 (203.0.113.7)";
    assert_eq!(warnings(flock.deploy(0, &[("web", web_at(ALL))])), [opens]);
    flock.until("web is ready", 20, |f| f.is_up("web", 1));
    assert_eq!(row(&flock).closed_addresses, [""; 0]);
    assert_eq!(warnings(flock.deploy(0, &[("web", web_at(ALL))])), [""; 0]);
}

#[test]
fn specific_host_ip_places_the_replica_on_the_host_that_has_it() {
    let mut flock = with_engines(3);
    let told = warnings(flock.deploy(0, &[("web", web_at(NEW))]));
    assert!(told[0].contains("no node meets the constraint node.address==10.0.0.34; a port's host_ip"), "{told:?}");
    report(&mut flock, 2, NEW, |report| report.addresses.all = vec![NEW]);
    flock.until("web runs on the host with that address", 20, |f| f.hosts[2].running.len() == 1 && row(f).ready);
    assert_eq!(row(&flock).endpoint, ["10.0.0.34:80/tcp"]);
    assert_eq!(flock.resolves("web.shop", Wanted::A), Some(Vec::new()), "names lead to the node's own address only");
}

#[test]
fn second_stack_with_the_same_port_is_told_who_has_it_and_where_it_runs() {
    let mut flock = with_engines(2);
    flock.deploy(0, &[("web", web())]);
    flock.until("web is ready", 20, |f| f.is_up("web", 1));
    let first = flock.placed("web")[0].1;
    let request = Request::Deploy {
        stack: StackName::new("blog").expect("a name"),
        services: [(ServiceName::new("proxy").expect("a name"), web())].into(),
        policies: Default::default(),
        waves: None,
        options: Default::default(),
        ack: Ack::Default,
        timeout: Duration::from_secs(10),
    };
    let id = flock.request(0, request);
    let expected = format!("blog/proxy: shop/web has port 80/tcp on n{first}, so it runs on n{}", 1 - first);
    assert_eq!(warnings(flock.reply(id)), [expected]);
}

#[test]
fn every_node_tells_who_holds_a_taken_port() {
    let mut flock = with_engines(2);
    for host in &mut flock.hosts {
        host.busy_ports.insert(80);
    }
    flock.deploy(0, &[("web", web())]);
    let told = "port 80 is taken there by process stranger (pid 7)";
    let tells = |f: &Flock, n| f.ps(n).iter().any(|row| row.detail.contains("2 nodes") && row.detail.contains(told));
    flock.until("both nodes name the holder", 20, |f| tells(f, 0) && tells(f, 1));
}
