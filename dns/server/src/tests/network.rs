//! Tests of client-specific answers. The container pool is in the loopback network, so tests can send from it.

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use dunlin_gossip::id::NodeId;
use dunlin_names::{Asker, MemberNames, NameChange, Resolved, ServiceInfo};
use hickory_proto::op::ResponseCode;
use tokio::net::{TcpSocket, UdpSocket};

use crate::tests::forward::{address, fake, forwarding};
use crate::tests::wire::*;
use crate::{DnsConfig, DnsServer};

pub(super) const NODE: NodeId = NodeId([1; 16]);
const WEB_REPLICA: Ipv4Addr = Ipv4Addr::new(127, 16, 1, 2);
pub(super) const CLIENT: Ipv4Addr = Ipv4Addr::new(127, 16, 1, 3);
const INTERNAL: Ipv4Addr = Ipv4Addr::new(127, 16, 1, 4);
/// The pool address of the containers' node.
pub(super) const GATEWAY: Ipv4Addr = Ipv4Addr::new(127, 16, 1, 1);
const HOST_LISTENER: Ipv4Addr = Ipv4Addr::new(127, 9, 9, 9);
/// The address of another host that has members on its own network.
pub(super) const PEER: Ipv4Addr = Ipv4Addr::new(127, 20, 0, 9);
pub(super) const STABLE: &str = "10.191.0.1";
const PTR: u16 = 12;
pub(super) const SERVFAIL: u16 = 2;
const REFUSED: u16 = 5;

/// The stack `shop` in the pool 127.16.0.0/16. Its service `web` has one replica and a virtual address.
#[derive(Debug)]
struct Shop {
    members: Vec<Asker>,
    on_peer: BTreeMap<String, Asker>,
    me: NodeId,
    /// True if queries from 127.0.0.1 count as another node's, sent through the tunnel.
    has_tunnel: bool,
}

impl MemberNames for Shop {
    fn is_container_address(&self, address: Ipv4Addr) -> bool {
        matches!(address.octets(), [127, 16, ..])
    }

    fn is_in_pools(&self, address: Ipv4Addr) -> bool {
        matches!(address.octets(), [127, 16, ..]) || address == Ipv4Addr::LOCALHOST && self.has_tunnel
    }

    fn container(&self, address: Ipv4Addr) -> Option<&Asker> {
        self.members.iter().find(|asker| asker.address == Some(address))
    }

    fn find_peer_server(&self, client: &Asker) -> Option<Ipv4Addr> {
        (client.node != self.me).then_some(GATEWAY)
    }

    fn host_members(&self, stack: &str) -> Option<&Asker> {
        self.members.iter().find(|asker| asker.address.is_none() && asker.stack() == stack)
    }

    fn peer_members(&self, address: IpAddr) -> Option<&BTreeMap<String, Asker>> {
        (address == PEER).then_some(&self.on_peer)
    }

    fn is_internal(&self, client: &Asker) -> bool {
        client.address == Some(INTERNAL)
    }

    fn name_of(&self, _client: &Asker, address: Ipv4Addr) -> Option<String> {
        (address == WEB_REPLICA).then(|| "1.web.shop".to_owned())
    }

    fn resolve(&self, _client: &Asker, name: &str) -> Option<Resolved> {
        let addresses = vec![STABLE.parse().unwrap()];
        matches!(name, "web" | "web.shop").then_some(Resolved { addresses, zone_name: None })
    }

    fn find_route_address(&self, _container: Option<&Asker>, name: &str) -> Option<Ipv4Addr> {
        matches!(name, "login.lan" | "nas.lan" | "failing.lan").then_some(GATEWAY)
    }
}

fn join_network(server: &DnsServer) {
    join_network_as(server, NODE, false);
}

pub(super) fn join_network_as(server: &DnsServer, me: NodeId, has_tunnel: bool) {
    let members =
        [Some(CLIENT), Some(INTERNAL), None].map(|address| Asker { node: NODE, address, services: vec![service()] });
    let on_peer = [("shop".to_owned(), members[2].clone())].into();
    server.set_network(Shop { members: members.into(), on_peer, me, has_tunnel }, vec![HOST_LISTENER.into()]);
}

async fn server_in_network() -> (DnsServer, SocketAddr) {
    let (server, at) = server().await;
    join_network(&server);
    (server, at)
}

pub(super) async fn ask(at: SocketAddr, from: Ipv4Addr, name: &str, kind: u16) -> Reply {
    exchange(&UdpSocket::bind((from, 0)).await.unwrap(), at, &Query::of(name, kind).flags(RD).bytes()).await
}

pub(super) fn answers(reply: &Reply) -> Vec<String> {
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
async fn query_to_the_pool_address_gets_servfail_until_the_network_is_known() {
    let server = DnsServer::start(DnsConfig { pool_listener: Some(config().listen[0].ip()), ..config() }).unwrap();
    let at = server.addresses()[0];
    assert_eq!(ask(at, CLIENT, "web", A).await.code(), SERVFAIL);
    join_network(&server);
    assert_eq!(ask(at, CLIENT, "web", A).await.code(), 0);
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

#[tokio::test]
async fn member_gets_the_proxy_for_a_route_only_if_its_name_does_not_exist_upstream() {
    let resolver = fake(|message, _| {
        let name = message.queries[0].name().to_lowercase().to_string();
        match name.as_str() {
            "nas.lan." => address(message, 60, 1),
            "failing.lan." => message.metadata.response_code = ResponseCode::ServFail,
            _ => message.metadata.response_code = ResponseCode::NXDomain,
        }
    });
    let (server, at) = started(forwarding(&[&resolver.at.to_string()])).await;
    join_network(&server);

    assert_eq!(answers(&ask(at, CLIENT, "Login.lan", A).await), ["127.16.1.1"]);
    assert_eq!(ask(at, CLIENT, "login.lan", AAAA).await.shape(), (0, [0, 0, 0]));
    assert_eq!(answers(&ask(at, CLIENT, "nas.lan", A).await), ["192.0.2.1"]);
    assert_eq!(ask(at, CLIENT, "other.lan", A).await.code(), 3);
    assert_eq!(ask(at, Ipv4Addr::LOCALHOST, "login.lan", A).await.code(), 3);
    assert_eq!(ask(at, INTERNAL, "login.lan", A).await.code(), SERVFAIL);
    assert_eq!(ask(at, CLIENT, "failing.lan", A).await.code(), SERVFAIL);
}

#[tokio::test]
async fn containers_use_the_engine_s_resolvers_and_other_clients_the_host_s() {
    let [of_host, of_engine] = [1, 2].map(|last| fake(move |message, _| address(message, 60, last)));
    let config = DnsConfig { listen: vec!["0.0.0.0:0".parse().unwrap()], ..forwarding(&[&of_host.at.to_string()]) };
    let (mut server, wildcard) = started(config).await;
    let [at, bridge] = [[127, 0, 0, 1], [127, 17, 0, 1]].map(|ip| SocketAddr::from((ip, wildcard.port())));
    join_network(&server);
    server.set_container_listeners(vec![bridge.ip()]);
    server.forward_for_containers(&[of_engine.at.to_string().parse().unwrap()]);
    assert_eq!(answers(&ask(at, CLIENT, "example.org", A).await), ["192.0.2.2"]);
    assert_eq!(answers(&ask(bridge, Ipv4Addr::LOCALHOST, "example.org", A).await), ["192.0.2.2"]);
    assert_eq!(answers(&tcp(bridge, &Query::of("example.org", A).flags(RD)).await), ["192.0.2.2"]);
    assert_eq!(answers(&ask(at, Ipv4Addr::LOCALHOST, "example.org", A).await), ["192.0.2.1"]);

    server.forward_for_containers(&[bridge.to_string().parse().unwrap()]);
    assert_eq!(answers(&ask(at, CLIENT, "example.org", A).await), ["192.0.2.1"], "the engine names this server");
}

#[tokio::test]
async fn search_for_a_service_without_records_finds_no_foreign_host() {
    let resolver = fake(|message, _| address(message, 60, 1));
    let config = forwarding(&[&resolver.at.to_string()]);
    config.clients.add_search_domains(&["Corp.Example.".to_owned()]);
    let (server, at) = started(config).await;
    join_network(&server);
    server.apply(&[NameChange::Service { about: ServiceInfo::default(), service: service(), instances: Vec::new() }]);
    server.set_container_listeners(vec![at.ip()]);
    assert_eq!(ask(at, CLIENT, WEB, AAAA).await.shape(), (0, [0, 1, 0]));
    assert_eq!(answers(&ask(at, CLIENT, "web.corp.example", A).await), ["192.0.2.1"], "a member has found an address");
    for (last, kind) in [(1, A), (2, AAAA)] {
        let client = Ipv4Addr::new(127, 17, 0, 1 + last);
        let count = async |name| ask(at, client, name, kind).await.shape();
        assert_eq!(count("web.corp.example").await, (0, [1, 0, 0]), "the client means that host");
        assert_eq!(count(WEB).await, (0, [0, 1, 0]));
        assert_eq!(count("web.corp.example").await, (0, [0, 0, 0]));
        assert_eq!(count("web").await.1[0], 0);
        assert_eq!(count("web.example.org").await, (0, [1, 0, 0]), "that is no search domain");
        assert_eq!(count("nas.shop.dunlin.internal").await.0, 3);
        assert_eq!(count("nas.corp.example").await, (0, [1, 0, 0]));
    }
}
