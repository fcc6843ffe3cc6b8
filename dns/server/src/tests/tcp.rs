//! Tests of DNS over TCP (RFC 7766): pipelining, fragmented queries, idle timeouts and connection limits.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::Slot;
use dunlin_names::{Instance, NameChange, ServiceInfo};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

use crate::tests::wire::*;

#[tokio::test]
async fn pipelined_queries_are_all_answered_without_truncation() {
    let (server, at) = server().await;
    server.apply(&[NameChange::Service {
        about: ServiceInfo::default(),
        service: service(),
        instances: instances(200),
    }]);
    let mut stream = TcpStream::connect(at).await.unwrap();
    let mut pipelined = Vec::new();
    for id in 0..50_u8 {
        let mut bytes = Query::of(WEB, if id % 2 == 0 { A } else { SRV }).bytes();
        bytes[1] = id;
        pipelined.extend_from_slice(&u16::try_from(bytes.len()).unwrap().to_be_bytes());
        pipelined.extend_from_slice(&bytes);
    }
    stream.write_all(&pipelined).await.unwrap();
    let mut seen = BTreeSet::new();
    for _ in 0..50 {
        let reply = read_tcp(&mut stream).await.expect("an answer");
        assert_eq!((reply.shape().1[0], reply.flags() & TC), (200, 0));
        seen.insert(reply.bytes[1]);
    }
    assert_eq!(seen.len(), 50);
}

#[tokio::test]
async fn srv_answer_for_a_thousand_nodes_fits_without_additional_records() {
    let (server, at) = server().await;
    let mut changes = Vec::new();
    let mut everywhere = Vec::new();
    for n in 0..1_000_u16 {
        let [high, low] = n.to_be_bytes();
        let node = NodeId(u128::from(n).to_be_bytes());
        let address = [10, 1, high, low];
        changes.push(host(node, &format!("node-{n:04}"), address));
        let instance = instances(1).remove(0);
        everywhere.push(Instance { slot: Slot::Node(node), node, address: address.into(), ..instance });
    }
    changes.push(NameChange::Service { about: ServiceInfo::default(), service: service(), instances: everywhere });
    server.apply(&changes);
    for question in [Query::of(WEB, SRV), Query::of(WEB, SRV).edns(Edns::default())] {
        let reply = tcp(at, &question).await;
        assert_eq!((reply.flags(), reply.shape()), (QR | AA, (0, [1_000, 0, 0])), "{} bytes", reply.bytes.len());
        let asked = reply.message.queries[0].name();
        let answers = &reply.message.answers;
        assert!(answers.iter().all(|record| record.name == *asked));
        assert_eq!(answers.iter().map(|record| record.data.to_string()).collect::<BTreeSet<_>>().len(), 1_000);
    }
}

#[tokio::test]
async fn answer_bytes_match_hickory_encoding() {
    let (server, at) = server().await;
    // Hickory compresses the first 120 names of a message, which covers all of these.
    server.apply(&[NameChange::Service {
        about: ServiceInfo::default(),
        service: service(),
        instances: instances(50),
    }]);
    for (name, kind) in [(WEB, A), (WEB, SRV), ("WEB.shop.Dunlin.internal", SRV), (WEB, 16), (WEB, ANY), (WEB, AAAA)] {
        let reply = tcp(at, &Query::of(name, kind)).await;
        assert_eq!(reply.bytes, reply.message.to_vec().unwrap(), "{name} type {kind}: {}", reply.message);
    }
}

#[tokio::test]
async fn backlog_of_a_client_that_never_reads_is_bounded() {
    let (server, at) = server().await;
    let [instance] = &instances(1)[..] else { panic!("one instance") };
    let many = (0..1_200_u32).map(|n| {
        let address = IpAddr::V4((0x0a00_0000 + n).into());
        Instance { slot: Slot::Number(n), address, ..instance.clone() }
    });
    server.apply(&[NameChange::Service {
        about: ServiceInfo::default(),
        service: service(),
        instances: many.collect(),
    }]);
    let question = Query::of(WEB, SRV);
    let length = tcp(at, &question).await.bytes.len();
    assert!(length > 40_000, "{length}");
    let framed = [&u16::try_from(question.bytes().len()).unwrap().to_be_bytes(), &question.bytes()[..]].concat();
    let mut clients = Vec::new();
    for _ in 0..3 {
        let socket = TcpSocket::new_v4().unwrap();
        socket.set_recv_buffer_size(4_096).unwrap();
        let mut stream = socket.connect(at).await.unwrap();
        stream.write_all(&framed.repeat(200)).await.unwrap();
        clients.push(stream);
    }
    // Permits are granted in FIFO order. Once only this loop's queries get answers, the other clients are blocked.
    let mut own = 1;
    let mut alone = 0;
    while alone < 5 {
        let before = server.answers().all();
        tcp(at, &question).await;
        own += 1;
        alone = if server.answers().all() == before + 1 { alone + 1 } else { 0 };
    }
    let held = usize::try_from(server.answers().all() - own).unwrap() * length / clients.len();
    assert!((100_000..1 << 20).contains(&held), "{held} bytes a client");
}

#[tokio::test]
async fn query_sent_byte_by_byte_is_answered_after_half_close() {
    let (_server, at) = server().await;
    let mut stream = TcpStream::connect(at).await.unwrap();
    stream.set_nodelay(true).unwrap();
    let bytes = Query::of(WEB, A).bytes();
    for byte in u16::try_from(bytes.len()).unwrap().to_be_bytes().iter().chain(&bytes) {
        stream.write_all(&[*byte]).await.unwrap();
    }
    stream.shutdown().await.unwrap();
    assert_eq!(read_tcp(&mut stream).await.expect("an answer").shape(), (0, [2, 0, 0]));
    assert!(read_tcp(&mut stream).await.is_none(), "the server closes the connection");
}

#[tokio::test]
async fn disallowed_clients_do_not_exhaust_the_connection_limit() {
    let mut config = config();
    config.allow = vec!["127.0.0.2/32".parse().unwrap()];
    let (server, at) = started(config).await;
    let connect = async |last: u8| {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(([127, 0, 0, last], 0).into()).unwrap();
        socket.connect(at).await.unwrap()
    };
    let mut strangers = Vec::new();
    for last in (10..20).cycle().take(300) {
        strangers.push(connect(last).await);
    }
    let mut stream = connect(2).await;
    send_tcp(&mut stream, &Query::of(WEB, A).bytes()).await;
    assert_eq!(read_tcp(&mut stream).await.expect("an answer").code(), 0);
    assert!(server.answers().turned_away > 0);
}

#[tokio::test]
async fn idle_malformed_and_excess_connections_are_closed() {
    let mut config = config();
    config.tcp_idle = Duration::from_millis(200);
    let (server, at) = started(config).await;
    let mut silent = TcpStream::connect(at).await.unwrap();
    let ended = tokio::time::timeout(Duration::from_secs(10), silent.read_u8()).await.expect("in time");
    assert!(ended.is_err(), "an idle connection is closed");
    let mut junk = TcpStream::connect(at).await.unwrap();
    junk.write_all(&[0xff; 40]).await.unwrap();
    assert!(tokio::time::timeout(Duration::from_secs(10), junk.read_u8()).await.expect("in time").is_err());
    let mut crowd = Vec::new();
    while server.answers().turned_away == 0 {
        assert!(crowd.len() < 2_000, "no connection was rejected");
        crowd.push(TcpStream::connect(at).await.unwrap());
        tokio::task::yield_now().await;
    }
    drop(crowd);
    // New connections succeed once the connections that filled the limit are closed.
    let deadline = tokio::time::Instant::now() + Duration::from_secs(10);
    loop {
        let mut stream = TcpStream::connect(at).await.unwrap();
        send_tcp(&mut stream, &Query::of(WEB, A).bytes()).await;
        if read_tcp(&mut stream).await.is_some_and(|reply| reply.code() == 0) {
            return;
        }
        assert!(tokio::time::Instant::now() < deadline, "the connection limit was never released");
    }
}
