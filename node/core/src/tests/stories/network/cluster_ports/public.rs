//! Ports that the internet reaches: how listings name them, and the problem when one closes.

use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, Generation};
use dunlin_gossip::model::{ConstraintOp, Exposure, InterfaceAddress, Taint};
use dunlin_gossip::wire::{Kind, Record, RecordId, Stamp, codec};

use super::*;
use crate::contract::OrderEdit;
use crate::engine::Node;
use crate::query::{self, PortRow};
use crate::tests::stories::order;
use crate::view::candidates::IPV4_LABEL;

const CLOSED: &str = "has moved from n1 to n0, which has closed 198.51.100.1:80; set x-dunlin.publish: public or the \
                      constraint node.hostname==n1, or deploy again to accept that";

/// Returns three hosts in 10.0.0.0/24. `n0` is at home, and `n1` and `n2` are neighbours behind a cloud's NAT.
fn home_and_cloud() -> Cluster {
    let mut cluster = without_sites();
    learn_sites(&mut cluster);
    cluster
}

/// Returns the three hosts before they know their outside addresses.
fn without_sites() -> Cluster {
    let mut cluster = Cluster::prepared(3, |_, host| {
        let address = host.header.service_address;
        let hardware = Some([2; 6]);
        let interface = InterfaceAddress { address, prefix_len: 24, is_published: true, hardware, is_wireless: false };
        host.header.ingress = Some(NodeIngress { addresses: vec![interface], opens_loopback: true, has_vxlan: true });
        host.header.drivers.push(DriverKind::Docker);
        add_tunnel(host);
    });
    cluster.until("all know the pools", 5, |f| f.hosts.iter().all(|host| host.map.is_some()));
    cluster
}

fn learn_sites(cluster: &mut Cluster) {
    (0..3).for_each(|n| expose(cluster, n));
    cluster.until("all know the entries", 5, |f| (0..3).all(|n| node(f, n).view().sites().entries().len() == 2));
}

fn expose(cluster: &mut Cluster, n: usize) {
    let outside = Some(IpAddr::from([[192, 0, 2, 1], [198, 51, 100, 1], [198, 51, 100, 2]][n]));
    let exposure = Exposure { outside, is_reached: n > 0, neighbour: (n == 2).then(|| id(1)) };
    cluster.enqueue(n, Duration::ZERO, Input::Exposure(exposure));
}

fn node(cluster: &Cluster, n: usize) -> &Node {
    cluster.hosts[n].node.as_ref().expect("it runs")
}

fn port_of_web(cluster: &Cluster) -> PortRow {
    query::locations(node(cluster, 0), None).remove(0).ports.remove(0)
}

/// The texts of the closed public ports that host `n` reports.
fn closures(cluster: &Cluster, n: usize) -> Vec<String> {
    let rows = query::problems(node(cluster, n), cluster.wall()).into_iter();
    rows.filter(|row| row.reason == "public-port-closed").map(|row| row.text).collect()
}

/// Lets only host `n` take new replicas.
fn allow_only(cluster: &mut Cluster, n: usize) {
    for other in 0..3 {
        order(cluster, other, if other == n { OrderEdit::Uncordon } else { OrderEdit::Cordon });
    }
    cluster.run(Duration::from_secs(1));
}

fn wait_for_web_on(cluster: &mut Cluster, n: usize) {
    cluster.until("web runs there", 90, |f| f.hosts[n].running.len() == 1 && runs(f).len() == 1);
    cluster.run(Duration::from_secs(5));
}

/// Returns a cluster in which `service` runs on the entry `n1`.
fn serve_on_entry(service: Service) -> Cluster {
    let mut cluster = home_and_cloud();
    allow_only(&mut cluster, 1);
    deploy_and_wait(&mut cluster, service, 1);
    wait_for_web_on(&mut cluster, 1);
    cluster
}

/// Moves the replica from the entry `n1`, which stays up, to host `n`.
fn evict_to(cluster: &mut Cluster, n: usize) {
    allow_only(cluster, n);
    let set = vec![Taint::parse("hot:no-execute").expect("a taint")];
    order(cluster, 1, OrderEdit::Taint { set, remove: Vec::new() });
    wait_for_web_on(cluster, n);
}

pub(super) fn public_web() -> Service {
    let mut service = web(1);
    service.spec.cluster_ports[0].scope = PublishScope::Public;
    service
}

#[test]
fn plain_port_behind_nat_is_public_only_on_its_own_host() {
    let cluster = serve_on_entry(web(1));
    let port = port_of_web(&cluster);
    assert_eq!(port.url.as_deref(), Some("http://198.51.100.1"));
    assert_eq!(port.notes, ["port 80/tcp is public: it is open to the internet at 198.51.100.1:80"]);
    assert_eq!(cluster.ps(0)[0].endpoint, ["198.51.100.1:80/tcp"]);

    let addresses_of = |name: &str| port.open.iter().find(|open| open.node == name).expect("a row").addresses.clone();
    assert_eq!(addresses_of("n1"), ["198.51.100.1:80", "10.0.0.2:80"]);
    assert_eq!(addresses_of("n2"), ["10.0.0.3:80"]);
    assert_eq!(addresses_of("n0"), ["127.0.0.1:80"], "the home has the same subnet at another site");
    assert_eq!(closures(&cluster, 0), [""; 0]);
}

#[test]
fn port_with_publish_public_stays_open_when_its_replica_moves() {
    let mut cluster = serve_on_entry(public_web());
    evict_to(&mut cluster, 0);
    let note = port_of_web(&cluster).notes.remove(0);
    assert!(note.contains("198.51.100.1:80") && note.contains("198.51.100.2:80"), "{note}");
    assert_eq!(closures(&cluster, 0), [""; 0]);
}

#[test]
fn closed_public_port_is_a_problem_on_all_nodes_until_the_next_deploy() {
    let mut cluster = serve_on_entry(web(1));
    evict_to(&mut cluster, 0);
    restart(&mut cluster, 1);
    expose(&mut cluster, 1);
    cluster.run(Duration::from_secs(10));
    for n in 0..3 {
        assert_eq!(closures(&cluster, n), [CLOSED], "on n{n}");
    }

    written(&cluster.deploy(0, &[("web", web(1))]));
    cluster.until("the closure is accepted", 5, |f| (0..3).all(|n| closures(f, n).is_empty()));
    cluster.until("the entry has forgotten it", 5, |f| node(f, 1).config.header.port_openings.is_empty());
}

#[test]
fn closed_public_port_is_no_problem_once_its_replica_is_back() {
    let mut cluster = serve_on_entry(web(1));
    allow_only(&mut cluster, 0);
    cluster.kill(1);
    wait_for_web_on(&mut cluster, 0);
    assert_eq!(closures(&cluster, 0), [CLOSED]);

    cluster.boot(1);
    expose(&mut cluster, 1);
    cluster.run(Duration::from_secs(10));
    allow_only(&mut cluster, 1);
    cluster.kill(0);
    wait_for_web_on(&mut cluster, 1);
    assert_eq!(closures(&cluster, 2), [""; 0]);
}

#[test]
fn move_to_another_entry_is_a_problem_only_while_the_first_is_up() {
    let mut cluster = serve_on_entry(web(1));
    evict_to(&mut cluster, 2);
    assert_eq!(closures(&cluster, 0).len(), 1);
    cluster.kill(1);
    cluster.until("only the lost node is a problem", 60, |f| closures(f, 0).is_empty());
}

#[test]
fn update_that_moves_the_replica_does_not_accept_its_own_closure() {
    let mut cluster = serve_on_entry(web(1));
    allow_only(&mut cluster, 0);
    let mut moved = web(1);
    let attribute = "node.hostname".into();
    moved.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value: "n0".into() });
    written(&cluster.deploy(0, &[("web", moved)]));
    wait_for_web_on(&mut cluster, 0);
    assert_eq!(closures(&cluster, 0), [CLOSED]);
}

/// True if the map that the agent of host `n` has got keeps the internet from a port.
fn is_restricted_on(cluster: &Cluster, n: usize) -> bool {
    let map = cluster.hosts[n].map.as_ref().expect("a map");
    let plan = dunlin_network::IngressPlan::new(map, id(n), &Default::default());
    !plan.private_only.is_empty() || !plan.private_bindings.is_empty()
}

/// Starts a service on host `from`, and moves it to host `to`.
fn start_and_move(cluster: &mut Cluster, service: Service, from: usize, to: usize) {
    allow_only(cluster, from);
    deploy_and_wait(cluster, service, 1);
    wait_for_web_on(cluster, from);
    assert!(!is_restricted_on(cluster, from));
    allow_only(cluster, to);
    let set = vec![Taint::parse("hot:no-execute").expect("a taint")];
    order(cluster, from, OrderEdit::Taint { set, remove: Vec::new() });
    wait_for_web_on(cluster, to);
}

#[test]
fn port_of_a_home_stays_private_on_an_entry_until_its_file_names_that_host() {
    let mut bound = web(1);
    bound.spec.cluster_ports.clear();
    for mut service in [web(1), bound] {
        let mut cluster = home_and_cloud();
        start_and_move(&mut cluster, service.clone(), 0, 1);
        written(&cluster.deploy(0, &[("web", service.clone())]));
        cluster.run(Duration::from_secs(5));
        assert!(is_restricted_on(&cluster, 1));
        let note = port_of_web(&cluster).notes.remove(0);
        assert!(note.starts_with("port 80 stays closed to the internet"), "{note}");

        let attribute = "node.hostname".into();
        service.spec.constraints.push(Constraint { attribute, op: ConstraintOp::Equal, value: "n1".into() });
        written(&cluster.deploy(0, &[("web", service)]));
        cluster.until("it is public", 30, |f| !is_restricted_on(f, 1));
    }
}

#[test]
fn public_port_is_public_on_the_next_entry_too() {
    let mut cluster = home_and_cloud();
    start_and_move(&mut cluster, web(1), 1, 2);
    assert_eq!([1, 2].map(|n| is_restricted_on(&cluster, n)), [true, false]);
}

#[test]
fn port_that_a_deploy_has_found_at_home_is_no_longer_public() {
    let mut cluster = serve_on_entry(web(1));
    evict_to(&mut cluster, 0);
    written(&cluster.deploy(0, &[("web", web(1))]));
    allow_only(&mut cluster, 2);
    cluster.kill(0);
    wait_for_web_on(&mut cluster, 2);
    assert!(is_restricted_on(&cluster, 2));
}

#[test]
fn port_with_replicas_at_home_and_on_entries_stays_public_through_an_update() {
    let mut cluster = home_and_cloud();
    let mut service = web(3);
    service.spec.placing.max_per_node = Some(1);
    deploy_and_wait(&mut cluster, service.clone(), 3);
    service.spec.environment.insert("VERSION".into(), "2".into());
    written(&cluster.deploy(0, &[("web", service)]));
    cluster.run(Duration::from_secs(60));
    assert_eq!([0, 1, 2].map(|n| is_restricted_on(&cluster, n)), [false; 3]);
}

#[test]
fn moved_port_stays_private_while_its_removed_service_stops() {
    let mut cluster = home_and_cloud();
    start_and_move(&mut cluster, web(1), 0, 1);
    let request = Request::Remove { stack: stack(), ack: Ack::All, timeout: Duration::from_secs(5) };
    let request = cluster.request(0, request);
    written(&cluster.reply(request));
    assert!(!node(&cluster, 1).view().admits_internet(&key("web"), id(1)));
}

#[test]
fn without_sites_only_the_hosts_that_a_deploy_has_printed_admit_the_internet() {
    let mut cluster = without_sites();
    let list_restricted = |cluster: &Cluster| [0, 1, 2].map(|n| is_restricted_on(cluster, n));
    start_and_move(&mut cluster, web(1), 0, 1);
    assert_eq!(list_restricted(&cluster), [false, true, true]);

    written(&cluster.deploy(0, &[("web", web(1))]));
    cluster.until("the deploy counts", 5, |f| list_restricted(f) == [false, false, true]);
    assert_eq!(list_restrictions(&cluster), [""; 0]);
}

fn list_restrictions(cluster: &Cluster) -> Vec<String> {
    let rows = query::problems(node(cluster, 0), cluster.wall()).into_iter();
    rows.filter(|row| row.reason == "port-restricted").map(|row| row.text).collect()
}

#[test]
fn port_of_an_earlier_release_is_a_problem_until_the_next_deploy() {
    let mut cluster = without_sites();
    deploy_and_wait(&mut cluster, web(1), 1);
    cluster.run(Duration::from_secs(5));
    for n in 0..3 {
        cluster.kill_agent(n);
        let before = cluster.hosts[n].disk.len();
        cluster.hosts[n].disk.retain(|_, bytes| Record::read(bytes).expect("own bytes").id().kind != Kind::FIRST_HOSTS);
        assert!(cluster.hosts[n].disk.len() < before);
    }
    (0..3).for_each(|n| cluster.boot(n));
    cluster.until("it is listed", 60, |f| list_restrictions(f).concat().contains("refuse the internet at port 80/tcp"));

    written(&cluster.deploy(0, &[("web", web(1))]));
    cluster.until("it is accepted", 5, |f| list_restrictions(f).is_empty());
}

/// Makes the admission of host `n` later than all deploys so far.
fn admit_again(cluster: &mut Cluster, n: usize) {
    let author = Actor { node: id(0), generation: Generation(1) };
    let entry = codec::encode(&crate::tests::stories::cluster::entry(n));
    let now = Hlc::from_wall(cluster.wall());
    let record = Record::write(RecordId::roster(id(n)), Stamp::Fact { author }, now, Some(&entry));
    for host in 0..3 {
        cluster.kill_agent(host);
        let disk = &mut cluster.hosts[host].disk;
        disk.retain(|_, bytes| Record::read(bytes).expect("own bytes").id() != record.id());
        disk.insert(record.slot(), record.bytes().to_vec());
    }
    (0..3).for_each(|host| cluster.boot(host));
    learn_sites(cluster);
}

#[test]
fn replica_that_has_waited_for_a_host_stays_private_on_an_entry_that_joins_later() {
    let mut cluster = home_and_cloud();
    for n in 0..3 {
        order(&mut cluster, n, OrderEdit::Cordon);
    }
    written(&cluster.deploy(0, &[("web", web(1))]));
    cluster.run(Duration::from_secs(5));
    admit_again(&mut cluster, 1);
    allow_only(&mut cluster, 1);
    wait_for_web_on(&mut cluster, 1);
    assert!(is_restricted_on(&cluster, 1));
}

#[test]
fn stated_address_of_a_home_does_not_make_its_port_public_on_an_entry() {
    let mut cluster = home_and_cloud();
    let set = [(IPV4_LABEL.to_owned(), "192.0.2.1".to_owned())].into();
    order(&mut cluster, 0, OrderEdit::Label { set, remove: Vec::new() });
    start_and_move(&mut cluster, web(1), 0, 1);
    assert!(node(&cluster, 1).view().sites().is_entry(id(0)));
    assert!(is_restricted_on(&cluster, 1));
}
