//! Tests of client-specific answers. The container pool is in the loopback network, so tests can send from it.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use crate::{DnsConfig, DnsServer};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AllocId, NetworkName, NodeName, ServiceKey, ServiceName, Slot};
use dunlin_network::{Host, Location, Membership, NetworkMap, NetworkNames, Pools, Readiness, Replica, Service};
use tokio::net::{TcpSocket, UdpSocket};

use crate::tests::wire::*;

const NODE: NodeId = NodeId([1; 16]);
const WEB_REPLICA: Ipv4Addr = Ipv4Addr::new(127, 16, 1, 2);
const CLIENT: Ipv4Addr = Ipv4Addr::new(127, 16, 1, 3);
const INTERNAL: Ipv4Addr = Ipv4Addr::new(127, 16, 1, 4);
const HOST_LISTENER: Ipv4Addr = Ipv4Addr::new(127, 9, 9, 9);
const STABLE: &str = "10.191.0.1";
const PTR: u16 = 12;
const SERVFAIL: u16 = 2;
const REFUSED: u16 = 5;

fn member(name: &str, location: Location, is_internal: bool) -> (ServiceKey, Service) {
    let alloc = AllocId(name.len() as u64);
    let slot = Slot::Number(1);
    let replica = Replica {
        alloc,
        slot,
        node: NODE,
        location,
        readiness: Readiness::Ready,
        is_suspect: false,
        is_cut_off: false,
    };
    let member = Service {
        networks: [(NetworkName::new("shop_default"), Membership { is_internal, ..Membership::default() })].into(),
        virtual_address: (name == "web").then(|| STABLE.parse().unwrap()),
        replicas: vec![replica],
        ..Service::default()
    };
    (ServiceKey { service: ServiceName::new(name).unwrap(), ..service() }, member)
}

fn join_network(server: &DnsServer) {
    let host = Host {
        name: NodeName::new("n1").unwrap(),
        service_address: [10, 0, 0, 1].into(),
        addresses: vec![],
        tunnel: None,
        subnets: vec!["127.16.1.0/24".parse().unwrap()],
        lost_subnets: vec![],
        is_down: false,
        is_silent: false,
    };
    let services = [
        member("web", Location::Container(WEB_REPLICA), false),
        member("client", Location::Container(CLIENT), false),
        member("internal", Location::Container(INTERNAL), true),
        member("process", Location::Host, false),
    ];
    let pools = Pools { containers: "127.16.0.0/16".parse().unwrap(), services: "10.191.0.0/16".parse().unwrap() };
    let map = NetworkMap { pools, hosts: [(NODE, host)].into(), services: services.into() };
    server.set_network(NetworkNames::new(Arc::new(map), NODE), Some(HOST_LISTENER.into()));
}

async fn server_in_network() -> (DnsServer, SocketAddr) {
    let (server, at) = server().await;
    join_network(&server);
    (server, at)
}

async fn ask(at: SocketAddr, from: Ipv4Addr, name: &str, kind: u16) -> Reply {
    exchange(&UdpSocket::bind((from, 0)).await.unwrap(), at, &Query::of(name, kind).flags(RD).bytes()).await
}

fn answers(reply: &Reply) -> Vec<String> {
    let mut texts: Vec<String> = reply.message.answers.iter().map(|record| record.data.to_string()).collect();
    texts.sort();
    texts
}

#[tokio::test]
async fn member_gets_the_virtual_address_with_and_without_its_search_path() {
    let (_server, at) = server_in_network().await;
    for name in [WEB, "web", "WEB.shop", "web.shop.shop.dunlin.internal"] {
        assert_eq!(answers(&ask(at, CLIENT, name, A).await), [STABLE], "{name}");
        assert_eq!(ask(at, CLIENT, name, AAAA).await.shape(), (0, [0, 1, 0]), "{name}");
    }
}

#[tokio::test]
async fn member_gets_the_virtual_address_by_tcp() {
    let (_server, at) = server_in_network().await;
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind((CLIENT, 0).into()).unwrap();
    let mut stream = socket.connect(at).await.unwrap();
    send_tcp(&mut stream, &Query::of(WEB, A).bytes()).await;
    assert_eq!(answers(&read_tcp(&mut stream).await.unwrap()), [STABLE]);
}

#[tokio::test]
async fn client_outside_the_network_gets_the_addresses_of_hosts() {
    let (_server, at) = server_in_network().await;
    assert_eq!(answers(&ask(at, Ipv4Addr::LOCALHOST, WEB, A).await), ["10.0.0.1", "10.0.0.2"]);
}

#[tokio::test]
async fn member_gets_srv_records_of_published_ports_from_the_zone() {
    let (_server, at) = server_in_network().await;
    assert_eq!(ask(at, CLIENT, WEB, SRV).await.message.answers.len(), 2);
}

#[tokio::test]
async fn process_gets_the_virtual_address_at_the_listener_for_processes() {
    let (mut server, _) = server_in_network().await;
    server.listen((HOST_LISTENER, 0).into()).unwrap();
    assert_eq!(answers(&ask(server.addresses()[1], Ipv4Addr::LOCALHOST, WEB, A).await), [STABLE]);
}

#[tokio::test]
async fn unknown_container_gets_servfail() {
    let (_server, at) = server_in_network().await;
    assert_eq!(ask(at, Ipv4Addr::new(127, 16, 2, 2), WEB, A).await.code(), SERVFAIL);
}

#[tokio::test]
async fn service_s_name_in_another_search_domain_is_not_forwarded_until_the_zone_is_ready() {
    let server = DnsServer::start(DnsConfig { knows_zone: false, ..config() }).unwrap();
    let at = server.addresses()[0];
    join_network(&server);
    assert_eq!(ask(at, CLIENT, WEB, A).await.code(), SERVFAIL);
    assert_eq!(ask(at, CLIENT, "web.lan", A).await.code(), SERVFAIL);
    assert_eq!(ask(at, CLIENT, "nas.lan", A).await.code(), REFUSED, "this server has no upstream");
    server.mark_zone_ready();
    assert_eq!(ask(at, CLIENT, "web.lan", A).await.code(), REFUSED, "this server has no upstream");
}

#[tokio::test]
async fn query_of_an_internal_container_is_not_forwarded() {
    let (_server, at) = server_in_network().await;
    assert_eq!(ask(at, INTERNAL, "example.org", A).await.code(), SERVFAIL);
    assert_eq!(ask(at, CLIENT, "example.org", A).await.code(), REFUSED, "this server has no upstream");
}

#[tokio::test]
async fn reverse_lookup_in_the_pool_gives_the_replica_or_nxdomain() {
    let (_server, at) = server_in_network().await;
    assert_eq!(answers(&ask(at, CLIENT, "2.1.16.127.in-addr.arpa", PTR).await), ["1.web.shop.dunlin.internal."]);
    assert_eq!(ask(at, CLIENT, "9.1.16.127.in-addr.arpa", PTR).await.shape(), (3, [0, 1, 0]));
}

#[tokio::test]
async fn server_listens_early_at_an_address_that_the_host_lacks() {
    let (mut server, _) = server().await;
    let absent = "198.51.100.77:0".parse().unwrap();
    assert!(server.listen_early(absent).is_ok());
}
