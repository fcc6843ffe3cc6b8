//! Tests plans and DNS names in a small cluster: two hosts, and two stacks that share one network.

mod ingress;
mod reachability;

use std::net::{IpAddr, Ipv4Addr};
use std::sync::Arc;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    AllocId, EndpointMode, NetworkName, NodeName, Protocol, ServiceKey, ServiceName, Slot, StackName, TunnelInfo,
    TunnelKind,
};
use dunlin_names::MemberNames as _;

use crate::{
    Host, HostPlan, IngressMap, Location, Membership, NetworkMap, NetworkNames, Pools, PortAlias, Readiness, Replica,
    Service,
};

const ONE: NodeId = NodeId([1; 16]);
const TWO: NodeId = NodeId([2; 16]);
const WEB_1: Ipv4Addr = Ipv4Addr::new(10, 176, 1, 2);
const WEB_2: Ipv4Addr = Ipv4Addr::new(10, 176, 2, 2);
const DB: Ipv4Addr = Ipv4Addr::new(10, 176, 2, 3);
const PROXY: Ipv4Addr = Ipv4Addr::new(10, 176, 1, 4);
const OTHER_WEB: Ipv4Addr = Ipv4Addr::new(10, 176, 2, 5);

fn key(text: &str) -> ServiceKey {
    let (stack, service) = text.split_once('/').unwrap();
    ServiceKey { stack: StackName::new(stack).unwrap(), service: ServiceName::new(service).unwrap() }
}

const fn stable(number: u8) -> Ipv4Addr {
    Ipv4Addr::new(10, 191, 0, number)
}

fn host(number: u8) -> Host {
    Host {
        name: NodeName::new(&format!("host{number}")).unwrap(),
        service_address: [192, 0, 2, number].into(),
        addresses: vec![[192, 0, 2, number].into()],
        tunnel: Some(TunnelInfo { public_key: [number; 32], port: 7401, kind: TunnelKind::Kernel }),
        subnets: vec![format!("10.176.{number}.0/24").parse().unwrap()],
        lost_subnets: vec![],
        is_down: false,
        is_silent: false,
    }
}

fn service(number: u8, networks: &[&str], addresses: &[Ipv4Addr]) -> Service {
    let replica = |(slot, address): (u32, &Ipv4Addr)| Replica {
        alloc: AllocId(address.to_bits().into()),
        slot: Slot::Number(slot),
        node: NodeId([address.octets()[2]; 16]),
        location: Location::Container(*address),
        readiness: Readiness::Ready,
        host_name: None,
        is_suspect: false,
        is_cut_off: false,
    };
    Service {
        networks: networks.iter().map(|name| (NetworkName::new(name), Membership::default())).collect(),
        virtual_address: Some(stable(number)),
        replicas: (1..).zip(addresses).map(replica).collect(),
        ..Service::default()
    }
}

struct Cluster(NetworkMap);

impl Cluster {
    fn new() -> Self {
        let services = [
            ("shop/web", service(1, &["shop_back", "public"], &[WEB_1, WEB_2])),
            ("shop/db", service(2, &["shop_back"], &[DB])),
            ("edge/proxy", service(3, &["public"], &[PROXY])),
            ("blog/web", service(4, &["public"], &[OTHER_WEB])),
        ];
        Self(NetworkMap {
            ingress: IngressMap::default(),
            pools: Pools { containers: "10.176.0.0/13".parse().unwrap(), services: "10.191.0.0/16".parse().unwrap() },
            hosts: [(ONE, host(1)), (TWO, host(2))].into(),
            services: services.into_iter().map(|(name, service)| (key(name), service)).collect(),
        })
    }

    fn service(&mut self, name: &str) -> &mut Service {
        self.0.services.get_mut(&key(name)).unwrap()
    }

    fn membership(&mut self, name: &str, network: &str) -> &mut Membership {
        self.service(name).networks.get_mut(&NetworkName::new(network)).unwrap()
    }

    fn names(&self, at: NodeId) -> NetworkNames {
        NetworkNames::new(Arc::new(self.0.clone()), at)
    }

    /// Resolves a name for a container on both nodes, and checks that the nodes give the same answer.
    fn ask(&self, from: Ipv4Addr, name: &str) -> Option<Vec<IpAddr>> {
        let [one, two] = [ONE, TWO].map(|at| {
            let names = self.names(at);
            names.resolve(names.container(from).unwrap(), name)
        });
        assert_eq!(one, two);
        one.map(|resolved| resolved.addresses)
    }
}

fn found<const N: usize>(addresses: [Ipv4Addr; N]) -> Option<Vec<IpAddr>> {
    Some(addresses.map(IpAddr::V4).to_vec())
}

#[test]
fn every_name_of_a_service_resolves_to_its_virtual_address() {
    let mut cluster = Cluster::new();
    cluster.membership("shop/db", "shop_back").aliases.push("pg.example.com".into());
    for name in ["db", "db.shop", "db.shop_back", "shop_db", "pg.example.com"] {
        assert_eq!(cluster.ask(WEB_1, name), found([stable(2)]), "{name}");
    }
}

#[test]
fn service_names_do_not_resolve_without_a_shared_network() {
    let cluster = Cluster::new();
    for name in
        ["db", "db.shop", "1.db", "tasks.db.shop", "shop-db-1", "web.dev", &AllocId(DB.to_bits().into()).to_string()]
    {
        assert_eq!(cluster.ask(PROXY, name), None, "{name}");
    }
}

#[test]
fn own_stack_hides_a_service_of_the_same_name_in_a_shared_network() {
    let cluster = Cluster::new();
    assert_eq!(cluster.ask(WEB_1, "web"), found([stable(1)]));
    assert_eq!(cluster.ask(WEB_1, "web.blog"), found([stable(4)]));
    assert_eq!(cluster.ask(PROXY, "web"), found([stable(1), stable(4)]));
}

#[test]
fn replica_names_resolve_while_the_replica_is_not_ready() {
    let mut cluster = Cluster::new();
    cluster.service("shop/web").replicas[1].readiness = Readiness::Running;
    assert_eq!(cluster.ask(DB, "tasks.web"), found([WEB_1, WEB_2]));
    for name in ["2.web", "2.web.shop", "shop-web-2", "shop_web_2", &AllocId(WEB_2.to_bits().into()).to_string()] {
        assert_eq!(cluster.ask(DB, name), found([WEB_2]), "{name}");
    }
    assert_eq!(cluster.ask(DB, "web-2"), None);
}

#[test]
fn service_without_replicas_keeps_its_name_and_refuses_connections() {
    let mut cluster = Cluster::new();
    cluster.service("shop/db").replicas.clear();
    assert_eq!(cluster.ask(WEB_1, "db"), found([stable(2)]));
    assert!(HostPlan::new(&cluster.0, ONE).virtual_addresses[&stable(2)].addresses.is_empty());
}

#[test]
fn sole_replica_resolves_its_service_name_to_its_own_address() {
    assert_eq!(Cluster::new().ask(DB, "db"), found([DB]));
}

#[test]
fn dnsrr_resolves_to_ready_replicas_or_to_running_ones_if_none_is_ready() {
    let mut cluster = Cluster::new();
    cluster.service("shop/web").endpoint_mode = EndpointMode::Replicas;
    cluster.service("shop/web").replicas[0].readiness = Readiness::Running;
    assert_eq!(cluster.ask(DB, "web"), found([WEB_2]));
    cluster.service("shop/web").replicas[1].readiness = Readiness::Running;
    assert_eq!(cluster.ask(DB, "web"), found([WEB_1, WEB_2]));
}

#[test]
fn link_alias_resolves_only_for_the_service_that_has_the_link() {
    let mut cluster = Cluster::new();
    cluster.service("shop/web").links.insert("sql".into(), key("shop/db").service);
    cluster.service("shop/web").external_links.insert("front".into(), "edge-proxy".into());
    assert_eq!(cluster.ask(WEB_1, "sql"), found([stable(2)]));
    assert_eq!(cluster.ask(WEB_1, "front"), found([stable(3)]));
    assert_eq!(cluster.ask(DB, "sql"), None);
}

#[test]
fn service_outside_the_network_resolves_through_the_zone() {
    let mut cluster = Cluster::new();
    cluster.service("shop/db").replicas[0].location = Location::Outside;
    let names = cluster.names(ONE);
    let resolved = names.resolve(names.container(WEB_1).unwrap(), "db").unwrap();
    assert_eq!(resolved.zone_name.as_deref(), Some("db.shop"));
    assert_eq!(resolved.addresses, [IpAddr::from([192, 0, 2, 2])]);
}

#[test]
fn replica_with_port_aliases_resolves_through_the_zone() {
    let mut cluster = Cluster::new();
    cluster.service("shop/db").port_aliases.push(PortAlias { protocol: Protocol::Tcp, published: 15432, target: 5432 });
    let names = cluster.names(ONE);
    let resolved = names.resolve(names.container(WEB_1).unwrap(), "1.db").unwrap();
    assert_eq!(resolved.zone_name.as_deref(), Some("1.db.shop"));
}

#[test]
fn process_on_a_host_without_a_subnet_is_not_a_member() {
    let mut cluster = Cluster::new();
    cluster.service("edge/proxy").replicas[0].location = Location::Host;
    cluster.0.hosts.get_mut(&ONE).unwrap().subnets.clear();
    assert_eq!(cluster.names(ONE).host_members("edge"), None);
}

#[test]
fn reverse_lookup_name_resolves_back_to_the_container() {
    let cluster = Cluster::new();
    let names = cluster.names(ONE);
    let name = names.name_of(names.container(DB).unwrap(), WEB_2).unwrap();
    assert_eq!(cluster.ask(DB, &name), found([WEB_2]));
    assert_eq!(names.name_of(names.container(PROXY).unwrap(), DB), None);
}

#[test]
fn plan_permits_only_members_of_a_shared_network() {
    let plan = HostPlan::new(&Cluster::new().0, ONE);
    assert!(plan.permits(WEB_1, DB));
    assert!(plan.permits(PROXY, WEB_2));
    assert!(!plan.permits(PROXY, DB));
}

#[test]
fn plan_admits_a_known_sender_only_to_its_own_networks() {
    let plan = HostPlan::new(&Cluster::new().0, TWO);
    assert!(plan.admits(WEB_1, DB));
    assert!(!plan.admits(PROXY, DB));
}

#[test]
fn plan_admits_an_unknown_sender_unless_its_node_is_down() {
    let mut cluster = Cluster::new();
    let newcomer = Ipv4Addr::new(10, 176, 1, 9);
    assert!(HostPlan::new(&cluster.0, TWO).admits(newcomer, DB));
    cluster.0.hosts.get_mut(&ONE).unwrap().is_down = true;
    assert!(!HostPlan::new(&cluster.0, TWO).admits(newcomer, DB));
}

#[test]
fn process_makes_its_host_a_member_of_its_networks() {
    let mut cluster = Cluster::new();
    let gateway = Ipv4Addr::new(10, 176, 1, 1);
    cluster.service("edge/proxy").replicas[0].location = Location::Host;
    let plan = HostPlan::new(&cluster.0, ONE);
    assert!(plan.permits(gateway, WEB_2));
    assert!(!plan.permits(gateway, DB));
    let names = cluster.names(ONE);
    let resolved = names.resolve(names.host_members("edge").unwrap(), "web.shop");
    assert_eq!(resolved.map(|resolved| resolved.addresses), found([stable(1)]));
}

#[test]
fn container_is_internal_only_if_all_of_its_networks_are() {
    let mut cluster = Cluster::new();
    cluster.membership("shop/db", "shop_back").is_internal = true;
    cluster.membership("shop/web", "shop_back").is_internal = true;
    assert_eq!(Vec::from_iter(HostPlan::new(&cluster.0, TWO).internal), [DB]);
    let names = cluster.names(TWO);
    assert!(names.is_internal(names.container(DB).unwrap()));
    assert!(!names.is_internal(names.container(WEB_2).unwrap()));
}

#[test]
fn pools_hold_containers_gateways_and_virtual_addresses() {
    let names = Cluster::new().names(ONE);
    let gateway = Ipv4Addr::new(10, 176, 1, 1);
    let outside = Ipv4Addr::new(192, 0, 2, 7);
    let addresses = [WEB_1, gateway, stable(1), outside];
    assert_eq!(addresses.map(|address| names.is_in_pools(address)), [true, true, true, false]);
    assert_eq!(addresses.map(|address| names.is_container_address(address)), [true, false, false, false]);
}

#[test]
fn virtual_address_leaves_out_suspect_and_stopping_replicas() {
    let backends = |change: fn(&mut Replica)| {
        let mut cluster = Cluster::new();
        change(&mut cluster.service("shop/web").replicas[1]);
        HostPlan::new(&cluster.0, ONE).virtual_addresses[&stable(1)].addresses.clone()
    };
    assert_eq!(backends(|_| {}), [WEB_1, WEB_2]);
    assert_eq!(backends(|replica| replica.is_suspect = true), [WEB_1]);
    assert_eq!(backends(|replica| replica.readiness = Readiness::Stopping), [WEB_1]);
}

#[test]
fn host_that_lost_a_subnet_does_not_send_to_the_winners_replicas() {
    let mut cluster = Cluster::new();
    cluster.0.hosts.get_mut(&ONE).unwrap().lost_subnets = host(2).subnets;
    let plan = HostPlan::new(&cluster.0, ONE);
    assert!(plan.virtual_addresses[&stable(2)].addresses.is_empty());
    assert!(plan.peers[0].subnets.is_empty());
}
