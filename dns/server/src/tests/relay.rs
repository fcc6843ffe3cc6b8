//! Tests the second name server of a workload. Only the resolver of the workload's own node knows `vpn.example`.

use std::net::{Ipv4Addr, SocketAddr, UdpSocket};

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::NodeName;
use dunlin_gossip::rng::Seed;
use dunlin_names::{NameChange, ServiceInfo};
use hickory_proto::op::ResponseCode;

use crate::tests::clients::free_port;
use crate::tests::forward::{address, fake, forwarding};
use crate::tests::network::{CLIENT, GATEWAY, NODE, PEER, SERVFAIL, STABLE, answers, ask, join_network_as};
use crate::tests::wire::*;
use crate::{DnsConfig, DnsServer};

const SECOND: NodeId = NodeId([2; 16]);
/// The address of the workload's node.
const HOST: Ipv4Addr = Ipv4Addr::new(127, 20, 0, 1);
const INSIDE: [&str; 1] = ["192.0.2.1"];
const OUTSIDE: [&str; 1] = ["192.0.2.2"];

/// Starts the second server.
async fn start_second() -> (DnsServer, SocketAddr) {
    let resolver = fake(|message, _| match message.queries[0].name().to_string().as_str() {
        "vpn.example." => message.metadata.response_code = ResponseCode::NXDomain,
        _ => address(message, 60, 2),
    });
    let port = free_port();
    let listen = vec![([127, 20, 0, 2], port).into()];
    let config =
        DnsConfig { listen, workload_port: port, here: Some(SECOND), ..forwarding(&[&resolver.at.to_string()]) };
    let (server, at) = started(config).await;
    server.apply(&[host(NODE, "n1", HOST.octets())]);
    join_network_as(&server, SECOND, false);
    (server, at)
}

fn first_config(ip: Ipv4Addr, port: u16) -> DnsConfig {
    let resolver = fake(|message, _| address(message, 60, 1));
    DnsConfig { listen: vec![(ip, port).into()], here: Some(NODE), ..forwarding(&[&resolver.at.to_string()]) }
}

#[tokio::test]
async fn container_gets_the_answers_of_its_own_host_from_the_second_server() {
    let (_second, at) = start_second().await;
    let (first, _) = started(first_config(GATEWAY, at.port())).await;
    join_network_as(&first, NODE, true);
    for name in ["vpn.example", "split.example"] {
        assert_eq!(answers(&ask(at, CLIENT, name, A).await), INSIDE, "{name}");
    }
}

#[tokio::test]
async fn second_server_resolves_names_while_the_first_is_gone_stalled_or_down() {
    let (second, at) = start_second().await;
    assert_eq!(answers(&ask(at, CLIENT, "split.example", A).await), OUTSIDE);

    let stalled = UdpSocket::bind((GATEWAY, at.port())).unwrap();
    assert_eq!(answers(&ask(at, CLIENT, "split.example", A).await), OUTSIDE);
    assert_eq!(ask(at, CLIENT, "vpn.example", A).await.code(), 3);

    stalled.set_nonblocking(true).unwrap();
    while stalled.recv(&mut [0; 512]).is_ok() {}
    let name = NodeName::new("n1").unwrap();
    second.apply(&[NameChange::Node { node: NODE, name, address: None, second: None, labels: [].into() }]);
    assert_eq!(answers(&ask(at, CLIENT, "split.example", A).await), OUTSIDE);
    assert!(stalled.recv(&mut [0; 512]).is_err(), "a node that is down is not asked");
}

#[tokio::test]
async fn second_server_leaves_a_query_to_the_node_that_has_received_it_too() {
    let (_second, at) = start_second().await;
    let (_first, first_at) = started(first_config(HOST, at.port())).await;
    assert_eq!(answers(&ask(first_at, HOST, "vpn.example", A).await), INSIDE);
    assert_eq!(ask(at, HOST, "vpn.example", A).await.code(), SERVFAIL);
    assert_eq!(answers(&ask(at, HOST, "split.example", A).await), OUTSIDE, "the host asks only this server");
}

#[tokio::test]
async fn node_that_forwards_to_the_second_server_gets_its_answer() {
    let (second, at) = start_second().await;
    second.apply(&[host(NODE, "n1", [127, 0, 0, 1])]);
    let listen = vec![([127, 0, 0, 1], at.port()).into()];
    // With the same seed, each server would take the other's loop probe for its own.
    let (_first, first_at) = started(DnsConfig { listen, seed: Seed(8), ..forwarding(&[&at.to_string()]) }).await;
    assert_eq!(answers(&ask(first_at, HOST, "split.example", A).await), OUTSIDE);
}

#[tokio::test]
async fn second_server_resolves_no_name_that_another_host_may_have_made_from_a_service_s() {
    let (second, at) = start_second().await;
    second.apply(&[NameChange::Service { about: ServiceInfo::default(), service: service(), instances: Vec::new() }]);
    assert_eq!(ask(at, HOST, WEB, A).await.shape(), (0, [0, 1, 0]));
    assert_eq!(ask(at, HOST, "web.lan", A).await.code(), SERVFAIL);
}

#[tokio::test]
async fn process_of_another_host_gets_the_virtual_address_only_if_the_zone_has_none() {
    let (second, at) = start_second().await;
    assert_eq!(answers(&ask(at, PEER, WEB, A).await), ["10.0.0.1", "10.0.0.2"]);

    second.apply(&[NameChange::Service { about: ServiceInfo::default(), service: service(), instances: Vec::new() }]);
    assert_eq!(answers(&ask(at, PEER, WEB, A).await), [STABLE]);
    assert_eq!(answers(&ask(at, HOST, WEB, A).await), [""; 0], "that host has no members");
}

#[tokio::test]
async fn second_server_resolves_names_while_the_first_is_starting() {
    let (_second, at) = start_second().await;
    let config =
        DnsConfig { knows_zone: false, pool_listener: Some(GATEWAY.into()), ..first_config(GATEWAY, at.port()) };
    let _first = started(config).await;
    assert_eq!(answers(&ask(at, CLIENT, "split.example", A).await), OUTSIDE);
}

#[tokio::test]
async fn relay_option_is_echoed() {
    let (_server, at) = server().await;
    let options = vec![0xff, 0x15, 0, 0];
    let reply = udp(at, &Query::of("dunlin.internal", SOA).edns(Edns { options, ..Edns::default() })).await;
    assert!(reply.bytes.ends_with(&[0, 4, 0xff, 0x15, 0, 0]), "{:?}", reply.bytes);
}
