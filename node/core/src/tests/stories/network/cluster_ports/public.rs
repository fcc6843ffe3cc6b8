//! Ports that the internet reaches: how listings name them, and the problem when one closes.

use dunlin_gossip::model::{ConstraintOp, Exposure, InterfaceAddress, Taint};

use super::*;
use crate::contract::OrderEdit;
use crate::engine::Node;
use crate::query::{self, PortRow};
use crate::tests::stories::order;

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

/// Returns a cluster in which `web` has run on the entry `n1` since before the sites were known.
fn serve_before_sites() -> Cluster {
    let mut cluster = without_sites();
    allow_only(&mut cluster, 1);
    deploy_and_wait(&mut cluster, web(1), 1);
    assert_eq!(node(&cluster, 0).gossip().state().value(&RecordId::origin(&stack())), None);
    learn_sites(&mut cluster);
    wait_for_web_on(&mut cluster, 1);
    cluster
}

fn list_exposures(cluster: &Cluster) -> Vec<String> {
    let rows = query::problems(node(cluster, 0), cluster.wall()).into_iter();
    rows.filter(|row| row.reason == "port-exposed").map(|row| format!("{}: {}", row.severity, row.text)).collect()
}

/// True if the map that the agent of `n2` has got keeps the internet from a port.
fn is_restricted_on_neighbour(cluster: &Cluster) -> bool {
    let map = cluster.hosts[2].map.as_ref().expect("a map");
    !dunlin_network::IngressPlan::new(map, id(2), &Default::default()).private_only.is_empty()
}

#[test]
fn port_that_predates_the_sites_stays_public_with_a_warning_until_the_next_deploy() {
    let mut cluster = serve_before_sites();
    assert!(!is_restricted_on_neighbour(&cluster));
    let note = port_of_web(&cluster).notes.remove(0);
    assert!(note.contains("198.51.100.1:80") && note.contains("198.51.100.2:80"), "{note}");
    let warning = "warning: is open to the internet on hosts without a replica, at 198.51.100.2:80; a deploy of the \
                   whole stack closes that, and x-dunlin.publish: public keeps it";
    assert_eq!(list_exposures(&cluster), [warning]);

    written(&cluster.deploy(0, &[("web", web(1))]));
    cluster.until("the neighbour refuses the internet", 5, is_restricted_on_neighbour);
    assert_eq!(port_of_web(&cluster).notes, ["port 80/tcp is public: it is open to the internet at 198.51.100.1:80"]);
    assert_eq!(list_exposures(&cluster), [""; 0]);
    assert_eq!(cluster.hosts[1].starts.len(), 1);
}

#[test]
fn port_that_predates_the_sites_does_not_close_when_its_replica_moves_to_a_neighbour() {
    let mut cluster = serve_before_sites();
    evict_to(&mut cluster, 2);
    assert_eq!(closures(&cluster, 0), [""; 0]);
    assert!(list_exposures(&cluster)[0].contains("at 198.51.100.1:80;"));
}
