//! Tests with malformed packets, disallowed clients and addresses that are in use.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::NodeName;
use dunlin_gossip::rng::Seed;
use dunlin_names::{Fqdn, NameChange};
use dunlin_test_host::wait::until_true;
use tokio::net::UdpSocket;

use crate::tests::wire::*;
use crate::{DnsServer, Upstream};

/// Returns once the server has read all earlier packets of a socket, and drops their answers.
async fn catch_up(socket: &UdpSocket, server: SocketAddr) {
    const ID: [u8; 2] = [0x12, 0x34];
    let query = [&ID, &Query::of(WEB, A).bytes()[2..]].concat();
    socket.send_to(&query, server).await.unwrap();
    let mut answer = [0; 4_096];
    while answer[..2] != ID {
        tokio::time::timeout(Duration::from_secs(10), socket.recv(&mut answer)).await.expect("an answer").unwrap();
    }
}

#[tokio::test]
async fn server_survives_malformed_packets() {
    let (server, at) = server().await;
    let mut rng = Seed(11).rng();
    let socket = client().await;
    let templates = [
        Query::of(WEB, A).bytes(),
        Query::of(WEB, SRV).edns(Edns::default()).bytes(),
        Query::of("dunlin.internal", ANY)
            .edns(Edns { options: vec![0, 10, 0, 8, 1, 2, 3, 4, 5, 6, 7, 8], ..Edns::default() })
            .bytes(),
        // A name that points to itself, a name without an end, and maximal section counts.
        [&[0xab, 0xcd, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0][..], &[0xc0, 12, 0, 1, 0, 1]].concat(),
        [&[0xab, 0xcd, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0][..], &[63; 400]].concat(),
        vec![0xab, 0xcd, 0, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
    ];
    for round in 0..4_000 {
        let mut bytes = templates[round % templates.len()].clone();
        for _ in 0..rng.below(6) {
            let at = usize::try_from(rng.below(bytes.len() as u64)).unwrap();
            bytes[at] = u8::try_from(rng.below(256)).unwrap();
        }
        bytes.truncate(usize::try_from(rng.below(bytes.len() as u64 + 1)).unwrap().max(bytes.len() / 2));
        socket.send_to(&bytes, at).await.unwrap();
        // Wait for the server regularly, so that neither side's queue overflows.
        if round % 16 == 0 {
            catch_up(&socket, at).await;
        }
    }
    for garbage in [&b""[..], &[0xff; 11], &[0xff; 600], &[0; 12], &[0; 1_501]] {
        socket.send_to(garbage, at).await.unwrap();
    }
    catch_up(&socket, at).await;
    assert_eq!(udp(at, &Query::of(WEB, A)).await.shape(), (0, [2, 0, 0]));
    assert!(server.answers().ignored > 0, "{:?}", server.answers());
}

#[tokio::test]
async fn responses_are_never_answered() {
    let (server, at) = server().await;
    let socket = client().await;
    let before = server.answers().all();
    socket.send_to(&Query::of(WEB, A).flags(QR).bytes(), at).await.unwrap();
    // The first datagram to arrive must be the answer to the next query.
    assert_eq!(exchange(&socket, at, &Query::of(WEB, A).bytes()).await.shape(), (0, [2, 0, 0]));
    assert_eq!(server.answers().all(), before + 1);
}

#[tokio::test]
async fn disallowed_client_is_refused_with_no_more_bytes_than_it_sent() {
    let mut config = config();
    config.allow = vec!["192.0.2.0/24".parse().unwrap()];
    let (server, at) = started(config).await;
    for query in [Query::of(WEB, A), Query::of(WEB, SRV).edns(Edns::default()), Query::of("example.org", A).flags(RD)] {
        let reply = udp(at, &query).await;
        assert_eq!(reply.shape(), (5, [0, 0, 0]));
        assert!(reply.bytes.len() <= query.bytes().len());
    }
    // A name that points into the header is longer once it is expanded.
    let sly = [1, 205, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0, 192, 0, 0, 1, 0, 1];
    let reply = exchange(&client().await, at, &sly).await;
    assert_eq!((reply.code(), reply.bytes.len()), (5, 12));
    assert_eq!(server.answers().disallowed, 4);
    assert_eq!(server.answers().with_code("refused"), 4);
    // A disallowed client still gets NOTIMP, with an OPT record but without a cookie.
    let status = Query::of(WEB, A)
        .flags(2 << 11)
        .edns(Edns { options: vec![0, 10, 0, 8, 1, 2, 3, 4, 5, 6, 7, 8], ..Edns::default() });
    let reply = udp(at, &status).await;
    assert_eq!((reply.code(), reply.message.edns.is_some()), (4, true));
    assert!(reply.bytes.len() <= status.bytes().len());
}

#[tokio::test]
async fn cluster_nodes_may_query_from_any_network_until_removed() {
    let mut config = config();
    config.allow = Vec::new();
    let (server, at) = started(config).await;
    assert_eq!(udp(at, &Query::of(WEB, A)).await.code(), 5);
    let node = |second: Option<IpAddr>| NameChange::Node {
        node: NodeId([9; 16]),
        name: NodeName::new("n9").unwrap(),
        address: Some("2001:db8::9".parse().unwrap()),
        second,
        labels: BTreeMap::new(),
    };
    server.apply(&[node(Some(at.ip()))]);
    assert_eq!(udp(at, &Query::of(WEB, A)).await.shape(), (0, [2, 0, 0]));
    for gone in [node(None), NameChange::NodeGone(NodeId([9; 16]))] {
        server.apply(&[node(Some(at.ip())), gone]);
        assert_eq!(udp(at, &Query::of(WEB, A)).await.code(), 5);
    }
}

#[tokio::test]
async fn bind_error_names_the_address_and_stop_frees_it() {
    let (_server, at) = server().await;
    let mut second = config();
    second.listen = vec![at];
    let error = DnsServer::start(second).unwrap_err().to_string();
    assert!(error.contains(&at.to_string()) && error.contains("--dns"), "{error}");
    let mut own = config();
    own.listen = vec!["127.0.0.1:0".parse().unwrap()];
    let (first, at) = started(own).await;
    first.stop(Duration::from_secs(5)).await;
    let mut again = config();
    again.listen = vec![at];
    let (_second, at) = started(again).await;
    assert_eq!(udp(at, &Query::of(WEB, A)).await.code(), 0, "a stopped server frees its address");
}

/// This happens when the host's `resolv.conf` points to this node.
#[tokio::test]
async fn wildcard_server_never_forwards_to_its_own_addresses() {
    let mut config = config();
    config.listen = vec!["0.0.0.0:0".parse().unwrap()];
    config.own = ["192.0.2.7".parse().unwrap()].into();
    let mut server = DnsServer::start(config.clone()).unwrap();
    let port = server.addresses()[0].port();
    let mut forwards = |at: String| {
        server.forward(&[at.parse::<Upstream>().unwrap()]);
        server.forwards(&Fqdn::parse("example.org"))
    };
    assert!(!forwards(format!("127.0.0.1:{port}")) && !forwards(format!("192.0.2.7:{port}")));
    assert!(forwards("127.0.0.1:9".to_owned()), "another port is another server's");
    // A server that is configured to forward to itself does not start.
    config.listen = vec!["0.0.0.0:53".parse().unwrap()];
    config.forward = vec!["192.0.2.7".parse().unwrap()];
    let error = DnsServer::start(config).unwrap_err().to_string();
    assert!(error.contains("192.0.2.7:53 is this server itself"), "{error}");
}

#[tokio::test]
async fn wildcard_socket_replies_from_the_queried_address() {
    for (listen, ask) in [("0.0.0.0:0", "127.0.0.2"), ("[::]:0", "::1"), ("[::]:0", "127.0.0.2")] {
        let mut config = config();
        config.listen = vec![listen.parse().unwrap()];
        let Ok(server) = DnsServer::start(config) else { continue };
        let at = SocketAddr::new(ask.parse().unwrap(), server.addresses()[0].port());
        let any = if at.is_ipv4() { "127.0.0.1:0" } else { "[::1]:0" };
        let Ok(socket) = UdpSocket::bind(any).await else { continue };
        // A connected socket receives only from the address that it queried.
        socket.connect(at).await.unwrap();
        socket.send(&Query::of("dunlin.internal", SOA).bytes()).await.unwrap();
        let mut buffer = [0; 512];
        let answered = tokio::time::timeout(Duration::from_secs(10), socket.recv(&mut buffer)).await;
        assert!(answered.is_ok_and(|read| read.is_ok()), "{listen} asked at {ask}");
    }
}

#[tokio::test]
async fn zone_names_get_servfail_until_the_zone_is_ready() {
    let mut config = config();
    config.knows_zone = false;
    let (server, at) = started(config).await;
    for query in [Query::of(WEB, A), Query::of(WEB, SRV), Query::of("no.shop.dunlin.internal", A)] {
        assert_eq!(udp(at, &query).await.shape(), (2, [0, 0, 0]), "{}", query.name);
    }
    assert_eq!(udp(at, &Query::of("example.org", A)).await.code(), 5);
    server.mark_zone_ready();
    assert_eq!(udp(at, &Query::of(WEB, A)).await.shape(), (0, [2, 0, 0]));
    let denies = async || udp(at, &Query::of("no.shop.dunlin.internal", A)).await.code() == 3;
    until_true("an NXDOMAIN answer", Duration::from_secs(10), denies).await;
}

#[tokio::test]
async fn answer_latency_is_recorded_per_transport() {
    let (server, at) = server().await;
    let socket = client().await;
    for _ in 0..3 {
        exchange(&socket, at, &Query::of(WEB, A).bytes()).await;
    }
    let mut stream = tokio::net::TcpStream::connect(at).await.unwrap();
    send_tcp(&mut stream, &Query::of(WEB, SRV).bytes()).await;
    assert!(read_tcp(&mut stream).await.is_some());
    // An answer may arrive before it is counted.
    let all = || {
        let answers = server.answers();
        [&answers.udp_times, &answers.tcp_times, &answers.forwarded_times].map(|times| times.count())
    };
    until_true("all to be counted", Duration::from_secs(10), async || all() == [3, 1, 0]).await;
    assert!(server.answers().udp_times.nanos > 0);
}
