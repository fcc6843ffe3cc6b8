//! Tests at which addresses a host opens a cluster port, and for which replicas.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, SocketAddrV4};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{InterfaceAddress, NodeIngress, Port, Protocol, PublishScope, is_public};

use super::{Cluster, host, key, service};
use crate::{IngressPlan, Listener, OpenPort, Publication, Readiness};

const FLOATING: &str = "192.168.1.50";

const fn node(number: u8) -> NodeId {
    NodeId([number; 16])
}

const fn tcp(number: u16) -> Port {
    Port { protocol: Protocol::Tcp, number }
}

fn ip(text: &str) -> IpAddr {
    text.parse().unwrap()
}

impl Cluster {
    /// Hosts 1 and 2 share a LAN, and host 3 is in another. Hosts 1 and 2 also have public addresses in one subnet.
    fn on_two_lans() -> Self {
        let mut cluster = Self::new();
        cluster.0.services.clear();
        cluster.add_host(1, &["192.168.1.1", "203.0.113.1"]);
        cluster.add_host(2, &["192.168.1.2", "203.0.113.2"]);
        cluster.add_host(3, &["192.168.2.3"]);
        cluster
    }

    /// Adds a host that advertises the first of its addresses.
    fn add_host(&mut self, number: u8, addresses: &[&str]) {
        let interface = |text: &&str| InterfaceAddress {
            address: ip(text),
            prefix_len: if text.starts_with("100.") { 32 } else { 24 },
            is_published: !is_public(ip(text)),
            hardware: Some([number; 6]),
            is_wireless: false,
        };
        self.0.hosts.insert(node(number), crate::Host { service_address: ip(addresses[0]), ..host(number) });
        let addresses = addresses.iter().map(interface).collect();
        self.0.ingress.hosts.insert(node(number), NodeIngress { addresses, opens_loopback: true, has_vxlan: true });
    }

    fn ingress(&mut self, number: u8) -> &mut NodeIngress {
        self.0.ingress.hosts.get_mut(&node(number)).unwrap()
    }

    fn add_floating(&mut self, address: &str) {
        self.0.ingress.floating.insert(ip(address), [node(1), node(2)].into());
    }

    /// Adds a service with one replica on each of these hosts. It has the highest rank for its port.
    fn publish(&mut self, name: &str, port: u16, hosts: &[u8]) -> &mut Publication {
        let first = 10 * (u8::try_from(self.0.services.len()).unwrap() + 1);
        let addresses: Vec<Ipv4Addr> = (first..).zip(hosts).map(|(n, on)| Ipv4Addr::new(10, 176, *on, n)).collect();
        let service = service(first, &["default"], &addresses);
        let targets = service.replicas.iter().map(|replica| (replica.alloc, 8080)).collect();
        self.0.services.insert(key(name), service);
        let all = self.0.ingress.ports.entry(tcp(port)).or_default();
        let scope = PublishScope::Subnet;
        all.push(Publication {
            service: key(name),
            is_http_proxy: false,
            is_forwarded: false,
            public_hosts: hosts.iter().map(|on| node(*on)).collect(),
            scope,
            host_ips: Vec::new(),
            prefers_own_host: false,
            targets,
        });
        all.last_mut().unwrap()
    }

    fn plan(&self, on: u8) -> IngressPlan {
        IngressPlan::new(&self.0, node(on), &BTreeSet::new())
    }

    /// The addresses of all hosts at which a service's ports are open, without `localhost`.
    fn open(&self, name: &str) -> Vec<String> {
        let all = self.0.hosts.keys().flat_map(|node| self.plan(node.0[0]).ports);
        let addresses: BTreeSet<IpAddr> =
            all.filter(|open| open.service == key(name)).flat_map(|open| open.addresses).collect();
        addresses.iter().filter(|address| !address.is_loopback()).map(ToString::to_string).collect()
    }

    fn backends(&self, on: u8) -> Vec<String> {
        self.plan(on).ports[0].backends.iter().map(ToString::to_string).collect()
    }
}

#[test]
fn port_opens_on_the_replicas_subnet_and_the_floating_address() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_floating(FLOATING);
    cluster.publish("shop/web", 80, &[1]);
    assert_eq!(cluster.open("shop/web"), ["192.168.1.1", "192.168.1.2", FLOATING]);
    assert_eq!(cluster.backends(2), ["10.176.1.10:8080"]);
    assert!(cluster.plan(3).find(ip("127.0.0.1"), tcp(80)).is_some(), "localhost works on every node");
}

#[test]
fn forwarded_port_opens_only_at_private_floating_addresses() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_floating(FLOATING);
    cluster.add_floating("203.0.113.50");
    cluster.publish("shop/web", 80, &[1]).is_forwarded = true;
    cluster.0.ingress.bound.insert((node(1), tcp(80)));
    assert_eq!(cluster.open("shop/web"), [FLOATING]);
    assert_eq!(cluster.backends(2), ["10.176.1.10:8080"]);

    cluster.0.services.get_mut(&key("shop/web")).unwrap().replicas[0].location = crate::Location::Host;
    assert_eq!(cluster.backends(1), ["192.168.1.1:8080"]);
    assert_eq!(cluster.backends(2), ["10.176.1.1:8080"]);
}

#[test]
fn forwarded_port_yields_to_a_program_and_to_a_binding() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_floating(FLOATING);
    cluster.publish("shop/web", 80, &[1]).is_forwarded = true;
    let listeners = BTreeSet::from([Listener { port: tcp(80), address: ip("0.0.0.0") }]);
    let plan = IngressPlan::new(&cluster.0, node(2), &listeners);
    assert!(plan.ports.is_empty());
    assert_eq!(plan.yielded_to, listeners);

    cluster.0.ingress.bound.insert((node(2), tcp(80)));
    assert!(cluster.plan(2).ports.is_empty());
}

#[test]
fn scope_opens_further_addresses() {
    let mut cluster = Cluster::on_two_lans();
    cluster.publish("shop/web", 80, &[3]).scope = PublishScope::Private;
    cluster.publish("shop/api", 81, &[3]).scope = PublishScope::Public;
    assert_eq!(cluster.open("shop/web"), ["192.168.1.1", "192.168.1.2", "192.168.2.3"]);
    assert_eq!(cluster.open("shop/api"), ["192.168.1.1", "192.168.1.2", "192.168.2.3", "203.0.113.1", "203.0.113.2"]);
}

#[test]
fn wildcard_opens_the_public_address_of_the_replicas_host_only() {
    let mut cluster = Cluster::on_two_lans();
    cluster.publish("shop/web", 80, &[1]).host_ips = vec![ip("0.0.0.0")];
    assert_eq!(cluster.open("shop/web"), ["192.168.1.1", "192.168.1.2", "203.0.113.1"]);
}

#[test]
fn publish_on_opens_a_public_address_for_own_replicas_only() {
    let mut cluster = Cluster::on_two_lans();
    for number in [1, 2] {
        cluster.ingress(number).addresses[1].is_published = true;
    }
    cluster.publish("shop/db", 5432, &[1]).scope = PublishScope::Private;
    assert_eq!(cluster.open("shop/db"), ["192.168.1.1", "192.168.1.2", "192.168.2.3", "203.0.113.1"]);
}

#[test]
fn public_floating_address_carries_only_ports_that_ask() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_floating("203.0.113.50");
    cluster.publish("shop/db", 5432, &[3]).host_ips = vec![ip("0.0.0.0")];
    cluster.publish("shop/web", 80, &[3]).scope = PublishScope::Public;
    cluster.publish("shop/api", 81, &[3]).host_ips = vec![ip("203.0.113.50")];
    let is_open = |port| cluster.plan(1).find(ip("203.0.113.50"), tcp(port)).is_some();
    assert_eq!([5432, 80, 81].map(is_open), [false, true, true]);
}

#[test]
fn floating_address_behind_a_clouds_nat_counts_as_public() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_floating(FLOATING);
    cluster.0.ingress.behind_nat.insert(ip(FLOATING));
    cluster.publish("shop/db", 5432, &[3]);
    cluster.publish("shop/web", 80, &[3]).scope = PublishScope::Public;
    let plan = cluster.plan(1);
    assert_eq!([5432, 80].map(|port| plan.find(ip(FLOATING), tcp(port)).is_some()), [false, true]);
    assert_eq!(plan.public_floating, [ip(FLOATING)].into());
}

#[test]
fn neighbour_opens_no_default_port_that_the_replicas_host_filters() {
    let mut cluster = Cluster::on_two_lans();
    cluster.publish("shop/db", 5432, &[1]);
    cluster.publish("shop/api", 81, &[1]).scope = PublishScope::Private;
    cluster.0.ingress.filtered = [(node(1), tcp(5432)), (node(1), tcp(81))].into();
    assert!(cluster.plan(1).find(ip("192.168.1.1"), tcp(5432)).is_some());
    assert_eq!([5432, 81].map(|port| cluster.plan(2).find(ip("192.168.1.2"), tcp(port)).is_some()), [false, true]);
}

#[test]
fn host_of_a_second_replica_passes_no_client_to_a_host_that_filters() {
    let mut cluster = Cluster::on_two_lans();
    cluster.publish("shop/db", 5432, &[1, 2]);
    cluster.0.ingress.filtered = [(node(1), tcp(5432))].into();
    assert_eq!([1, 2].map(|on| cluster.plan(on).ports[0].backends.len()), [2, 1]);
}

#[test]
fn neighbour_admits_the_internet_only_to_public_ports() {
    let mut cluster = Cluster::on_two_lans();
    cluster.publish("shop/db", 5432, &[1]);
    cluster.publish("shop/web", 80, &[1]).scope = PublishScope::Public;
    cluster.publish("shop/api", 81, &[1]).scope = PublishScope::Private;
    assert!(cluster.plan(1).private_only.is_empty());

    let neighbour = ip("192.168.1.2");
    let plan = cluster.plan(2);
    assert_eq!(plan.private_only, [(neighbour, tcp(81)), (neighbour, tcp(5432))].into());
    assert!(plan.find(neighbour, tcp(5432)).is_some());
    assert!(plan.admits(ip("192.168.7.7"), neighbour, tcp(5432)));
    assert!(!plan.admits(ip("203.0.113.7"), neighbour, tcp(5432)));
}

#[test]
fn routed_address_of_an_entry_behind_nat_admits_the_internet_only_to_ports_that_ask() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_floating(FLOATING);
    cluster.0.ingress.nat_floating.insert(ip(FLOATING));
    cluster.publish("shop/db", 5432, &[1]);
    cluster.publish("shop/web", 80, &[1]).scope = PublishScope::Public;
    cluster.publish("shop/api", 81, &[1]).host_ips = vec![ip(FLOATING)];
    assert_eq!(cluster.plan(1).private_only, [(ip(FLOATING), tcp(5432))].into());
}

#[test]
fn hosts_at_different_sites_share_no_subnet() {
    let mut cluster = Cluster::on_two_lans();
    cluster.0.ingress.sites = [(node(1), ip("192.0.2.1")), (node(2), ip("192.0.2.2"))].into();
    cluster.publish("shop/db", 5432, &[1]);
    assert_eq!(cluster.open("shop/db"), ["192.168.1.1"]);
}

#[test]
fn equal_private_range_at_another_site_is_no_shared_subnet() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_host(4, &["198.51.100.4", "192.168.1.4"]);
    cluster.publish("shop/db", 5432, &[1]);
    assert_eq!(cluster.open("shop/db"), ["192.168.1.1", "192.168.1.2"]);
}

#[test]
fn hosts_of_one_lan_open_the_port_on_their_vpn_addresses_too() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_host(1, &["192.168.1.1", "100.64.0.1"]);
    cluster.add_host(2, &["192.168.1.2", "100.99.0.2"]);
    cluster.publish("shop/web", 80, &[1]);
    assert_eq!(cluster.open("shop/web"), ["100.64.0.1", "100.99.0.2", "192.168.1.1", "192.168.1.2"]);
}

#[test]
fn newer_service_has_a_shared_port_on_its_own_hosts_only() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_host(4, &["192.168.1.4"]);
    cluster.add_floating(FLOATING);
    cluster.publish("shop/web", 80, &[1]);
    cluster.publish("blog/web", 80, &[2]);
    assert_eq!(cluster.open("shop/web"), ["192.168.1.1", "192.168.1.4", FLOATING]);
    assert_eq!(cluster.open("blog/web"), ["192.168.1.2"]);
}

#[test]
fn service_that_names_a_floating_address_has_it_alone() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_floating(FLOATING);
    cluster.add_floating("192.168.1.51");
    cluster.publish("shop/web", 80, &[1]);
    cluster.publish("blog/web", 80, &[2]).host_ips = vec![ip("192.168.1.51")];
    assert_eq!(cluster.open("shop/web"), ["192.168.1.1", "192.168.1.2", FLOATING]);
    assert_eq!(cluster.open("blog/web"), ["192.168.1.51"]);
}

#[test]
fn port_22_opens_on_no_other_hosts_own_address() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_floating(FLOATING);
    cluster.publish("code/git", 22, &[1]).scope = PublishScope::Private;
    assert_eq!(cluster.open("code/git"), ["192.168.1.1", FLOATING]);
    assert!(cluster.plan(2).find(ip("127.0.0.1"), tcp(22)).is_none());
}

/// The agent, a process, `mode: host` and a stack of an earlier release all bind their ports.
#[test]
fn port_that_a_host_has_bound_is_left_alone_there() {
    let mut cluster = Cluster::on_two_lans();
    cluster.publish("shop/web", 80, &[1]);
    cluster.0.ingress.bound.insert((node(2), tcp(80)));
    assert_eq!(cluster.open("shop/web"), ["192.168.1.1"]);
}

#[test]
fn host_of_an_earlier_release_opens_nothing_but_its_replica_serves() {
    let mut cluster = Cluster::on_two_lans();
    cluster.publish("shop/web", 80, &[1]);
    cluster.0.ingress.hosts.remove(&node(1));
    assert_eq!(cluster.plan(1), IngressPlan::default());
    assert_eq!(cluster.open("shop/web"), ["192.168.1.2"]);
    assert_eq!(cluster.backends(2), ["10.176.1.10:8080"]);
}

#[test]
fn foreign_listener_wins_at_its_own_address_only() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_floating(FLOATING);
    cluster.publish("shop/web", 80, &[1]);
    let open_beside = |address| {
        let listeners = BTreeSet::from([Listener { port: tcp(80), address: ip(address) }]);
        let plan = IngressPlan::new(&cluster.0, node(2), &listeners);
        assert_eq!(plan.yielded_to, listeners);
        ["192.168.1.2", "127.0.0.1", FLOATING].map(|address| plan.find(ip(address), tcp(80)).is_some())
    };
    assert_eq!(open_beside("0.0.0.0"), [false, false, true]);
    assert_eq!(open_beside("127.0.0.1"), [true, false, true]);
}

#[test]
fn global_service_prefers_its_own_hosts_replica_while_that_is_ready() {
    let mut cluster = Cluster::on_two_lans();
    cluster.publish("edge/proxy", 80, &[1, 2]).prefers_own_host = true;
    assert_eq!(cluster.backends(1), ["10.176.1.10:8080"]);
    cluster.service("edge/proxy").replicas[0].readiness = Readiness::Running;
    assert_eq!(cluster.backends(1), ["10.176.2.11:8080"]);
}

#[test]
fn port_stays_open_without_backends_while_its_host_is_down() {
    let mut cluster = Cluster::on_two_lans();
    cluster.publish("shop/web", 80, &[1]);
    let web = cluster.service("shop/web");
    web.stranded = std::mem::take(&mut web.replicas);
    assert!(cluster.plan(2).find(ip("192.168.1.2"), tcp(80)).is_some_and(|open| open.backends.is_empty()));
}

#[test]
fn only_two_hosts_with_vxlan_are_peers() {
    let mut cluster = Cluster::on_two_lans();
    cluster.publish("shop/web", 80, &[1]);
    cluster.ingress(3).has_vxlan = false;
    assert_eq!(cluster.plan(1).vxlan_peers.into_values().collect::<Vec<_>>(), [Ipv4Addr::new(10, 176, 2, 1)]);
    assert!(cluster.plan(3).vxlan_peers.is_empty());
}

#[test]
fn loss_of_a_backend_moves_only_its_own_buckets() {
    let mut cluster = Cluster::on_two_lans();
    cluster.publish("shop/web", 80, &[1, 2, 3]);
    let mut open: OpenPort = cluster.plan(1).ports.remove(0);
    let before = open.buckets();
    let lost: SocketAddrV4 = open.backends.remove(1);
    assert!(before.iter().zip(open.buckets()).all(|(before, after)| *before == after || *before == lost));
    let share = before.iter().filter(|backend| **backend == lost).count();
    assert!((60..110).contains(&share), "{share} of 256");
}

#[test]
fn node_behind_a_clouds_nat_opens_no_private_port_of_another_host() {
    let mut cluster = Cluster::on_two_lans();
    cluster.0.hosts.get_mut(&node(3)).unwrap().service_address = ip("198.51.100.3");
    cluster.publish("shop/web", 80, &[1]).scope = PublishScope::Private;
    assert_eq!(cluster.open("shop/web"), ["192.168.1.1", "192.168.1.2"]);
}

#[test]
fn stopping_replica_gets_clients_only_while_no_other_runs() {
    let mut cluster = Cluster::on_two_lans();
    cluster.publish("shop/web", 80, &[1, 2]);
    cluster.0.services.get_mut(&key("shop/web")).unwrap().replicas[0].readiness = Readiness::Stopping;
    assert_eq!(cluster.backends(2), ["10.176.2.11:8080"]);
    cluster.0.services.get_mut(&key("shop/web")).unwrap().replicas[1].readiness = Readiness::Starting;
    assert_eq!(cluster.backends(2), ["10.176.1.10:8080"]);
}

#[test]
fn floating_address_in_a_header_is_not_one_of_the_hosts_own() {
    let mut cluster = Cluster::on_two_lans();
    cluster.add_host(2, &["192.168.1.2", FLOATING]);
    cluster.add_floating(FLOATING);
    cluster.publish("shop/web", 80, &[1]);
    cluster.publish("blog/web", 80, &[2]);
    assert_eq!(cluster.open("blog/web"), ["192.168.1.2"]);
}
