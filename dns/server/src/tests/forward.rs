//! Tests of forwarding and caching, with resolvers that fail, send wrong ids, truncate or forward back.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, mpsc};
use std::time::{Duration, Instant};

use dunlin_test_host::wait::until_true;
use hickory_proto::op::{Message, MessageType, ResponseCode};
use hickory_proto::rr::rdata::{A as Address, SOA as Soa};
use hickory_proto::rr::{Name, RData, Record};
use parking_lot::Mutex;
use tokio::io::AsyncWriteExt as _;

use crate::tests::wire::*;
use crate::{DnsConfig, DnsServer, Upstream};

/// A fake UDP and TCP resolver that answers through a callback and counts its queries, except loop probes.
///
/// It has its own threads, so that a delayed answer blocks no task of the server under test.
pub(super) struct Fake {
    pub(super) at: SocketAddr,
    asked: Arc<AtomicUsize>,
}

pub(super) fn fake(answers: impl Fn(&mut Message, bool) + Send + Sync + 'static) -> Fake {
    let (udp, tcp) = loop {
        let tcp = TcpListener::bind("127.0.0.1:0").unwrap();
        if let Ok(udp) = UdpSocket::bind(tcp.local_addr().unwrap()) {
            break (udp, tcp);
        }
    };
    let at = udp.local_addr().unwrap();
    let asked = Arc::<AtomicUsize>::default();
    let counted = Arc::clone(&asked);
    let answer = Arc::new(move |bytes: &[u8], is_tcp| {
        let mut message = Message::from_vec(bytes).unwrap();
        if !message.queries[0].name().to_string().contains("loop-probe") {
            counted.fetch_add(1, Ordering::SeqCst);
        }
        message.metadata.message_type = MessageType::Response;
        message.metadata.recursion_available = true;
        answers(&mut message, is_tcp);
        message.to_vec().unwrap()
    });
    let answer_tcp = Arc::clone(&answer);
    std::thread::spawn(move || {
        let mut buffer = [0; 2_048];
        while let Ok((length, from)) = udp.recv_from(&mut buffer) {
            let _gone = udp.send_to(&answer(&buffer[..length], false), from);
        }
    });
    std::thread::spawn(move || {
        while let Ok((mut stream, _)) = tcp.accept() {
            let mut length = [0; 2];
            stream.read_exact(&mut length).unwrap();
            let mut bytes = vec![0; u16::from_be_bytes(length).into()];
            stream.read_exact(&mut bytes).unwrap();
            let bytes = answer_tcp(&bytes, true);
            stream.write_all(&u16::try_from(bytes.len()).unwrap().to_be_bytes()).unwrap();
            stream.write_all(&bytes).unwrap();
        }
    });
    Fake { at, asked }
}

pub(super) fn address(message: &mut Message, ttl: u32, last: u8) {
    let name = message.queries[0].name().clone();
    message.add_answer(Record::from_rdata(name, ttl, RData::A(Address::new(192, 0, 2, last))));
}

pub(super) fn forwarding(upstreams: &[&str]) -> DnsConfig {
    let mut config = config();
    config.forward = upstreams.iter().map(|text| text.parse::<Upstream>().unwrap()).collect();
    config
}

fn ask(name: &str) -> Query {
    Query::of(name, A).flags(RD)
}

fn first(reply: &Reply) -> String {
    reply.message.answers.first().map_or_else(String::new, |record| record.data.to_string())
}

#[tokio::test]
async fn forwarded_answers_are_cached_and_keep_the_query_letter_case() {
    let resolver = fake(|message, _| address(message, 60, 1));
    let (server, at) = started(forwarding(&[&resolver.at.to_string()])).await;
    let reply = udp(at, &ask("Example.ORG")).await;
    assert_eq!((reply.shape(), reply.flags(), first(&reply).as_str()), ((0, [1, 0, 0]), QR | RD | RA, "192.0.2.1"));
    assert!(reply.message.answers[0].name.to_string() == "Example.ORG.", "{}", reply.message);
    assert_eq!(udp(at, &ask("example.org")).await.shape(), (0, [1, 0, 0]));
    let mut stream = tokio::net::TcpStream::connect(at).await.unwrap();
    send_tcp(&mut stream, &ask("example.org").bytes()).await;
    send_tcp(&mut stream, &ask("other.example.org").bytes()).await;
    assert!(read_tcp(&mut stream).await.is_some() && read_tcp(&mut stream).await.is_some());
    let done = server.answers().forwarded;
    assert_eq!((done.hits, done.misses, done.cached, done.healthy), (2, 2, 2, 1));
    assert_eq!(resolver.asked.load(Ordering::SeqCst), 2);
    // Names in the zone are never forwarded, and a query without RD is refused.
    assert_eq!(udp(at, &ask("no.shop.dunlin.internal")).await.code(), 3);
    assert_eq!(udp(at, &Query::of("example.org", A)).await.code(), 5);
    // `localhost` is not forwarded either (RFC 6761 section 6.3).
    for (name, kind, address) in [("localhost", A, "127.0.0.1"), ("db.LocalHost", AAAA, "::1")] {
        assert_eq!(first(&udp(at, &Query::of(name, kind).flags(RD)).await), address, "{name}");
    }
    assert_eq!(udp(at, &Query::of("localhost", SRV).flags(RD)).await.shape(), (0, [0, 1, 0]));
    assert_eq!(resolver.asked.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn ad_flag_is_returned_only_to_clients_that_request_it() {
    // The fake echoes AD, like a resolver that has validated the answer (RFC 6840 section 5.8).
    let resolver = fake(|message, _| address(message, 60, 1));
    let (_server, at) = started(forwarding(&[&resolver.at.to_string()])).await;
    for flags in [RD, RD | AD, RD] {
        assert_eq!(udp(at, &ask("signed.example").flags(flags)).await.flags(), QR | RA | flags);
    }
    assert_eq!(resolver.asked.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn pipelined_tcp_queries_all_get_the_cached_answer() {
    let resolver = fake(|message, _| address(message, 60, 1));
    let (_server, at) = started(forwarding(&[&resolver.at.to_string()])).await;
    assert_eq!(udp(at, &ask("example.org")).await.code(), 0);
    let bytes = ask("example.org").bytes();
    let framed = [&u16::try_from(bytes.len()).unwrap().to_be_bytes(), &bytes[..]].concat();
    let mut stream = tokio::net::TcpStream::connect(at).await.unwrap();
    stream.write_all(&framed.repeat(1_000)).await.unwrap();
    for n in 0..1_000 {
        assert_eq!(read_tcp(&mut stream).await.expect("an answer").shape(), (0, [1, 0, 0]), "{n}");
    }
    assert_eq!(resolver.asked.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn concurrent_identical_queries_cause_one_lookup() {
    // The resolver holds its answer until `release` is dropped.
    let (release, held) = mpsc::channel::<()>();
    let held = Mutex::new(held);
    let resolver = fake(move |message, _| {
        if message.queries[0].name().to_string() == "crowd.example." {
            let _released = held.lock().recv();
        }
        address(message, 60, 1);
    });
    let (_server, at) = started(forwarding(&[&resolver.at.to_string()])).await;
    let crowd = client().await;
    for id in 0..200 {
        let mut bytes = ask("crowd.example").bytes();
        bytes[1] = id;
        crowd.send_to(&bytes, at).await.unwrap();
    }
    // One client's datagrams are handled in order, so all 200 queries are waiting once this one is answered.
    assert_eq!(exchange(&crowd, at, &Query::of(WEB, A).bytes()).await.code(), 0);
    drop(release);
    let mut ids = std::collections::BTreeSet::new();
    let mut buffer = [0; 512];
    while ids.len() < 200 {
        let read = tokio::time::timeout(Duration::from_secs(10), crowd.recv(&mut buffer)).await;
        let length = read.expect("an answer").unwrap();
        let reply = Reply::read(buffer[..length].to_vec());
        assert_eq!(first(&reply), "192.0.2.1");
        ids.insert(reply.bytes[1]);
    }
    assert_eq!(resolver.asked.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn nxdomain_is_cached_according_to_its_soa() {
    let resolver = fake(|message, _| {
        message.metadata.response_code = ResponseCode::NXDomain;
        let soa = Soa::new(Name::root(), Name::root(), 1, 1, 1, 1, 60);
        message.add_authority(Record::from_rdata(Name::root(), 3_600, RData::SOA(soa)));
    });
    let (server, at) = started(forwarding(&[&resolver.at.to_string()])).await;
    for _ in 0..3 {
        assert_eq!(udp(at, &ask("no.example")).await.shape(), (3, [0, 1, 0]));
    }
    assert_eq!((server.answers().forwarded.hits, resolver.asked.load(Ordering::SeqCst)), (2, 1));
}

#[tokio::test]
async fn truncated_upstream_answer_is_refetched_over_tcp() {
    let resolver = fake(|message, is_tcp| {
        message.metadata.truncation = !is_tcp;
        (0..if is_tcp { 100 } else { 0 }).for_each(|n| address(message, 60, n));
    });
    let (_server, at) = started(forwarding(&[&resolver.at.to_string()])).await;
    let cut = udp(at, &ask("big.example")).await;
    assert!(cut.flags() & TC != 0 && cut.bytes.len() <= 512);
    let mut stream = tokio::net::TcpStream::connect(at).await.unwrap();
    send_tcp(&mut stream, &ask("big.example").bytes()).await;
    assert_eq!(read_tcp(&mut stream).await.expect("an answer").shape().1[0], 100);
}

#[tokio::test]
async fn failing_resolvers_are_skipped_and_zones_use_their_own() {
    let failing = fake(|message, _| message.metadata.response_code = ResponseCode::ServFail);
    let lying = fake(|message, _| message.metadata.id ^= 1);
    let good = fake(|message, _| address(message, 60, 1));
    let corp = fake(|message, _| address(message, 60, 2));
    let upstreams =
        [failing.at.to_string(), lying.at.to_string(), good.at.to_string(), format!("corp.example={}", corp.at)];
    let upstreams: Vec<&str> = upstreams.iter().map(String::as_str).collect();
    let (server, at) = started(forwarding(&upstreams)).await;
    assert_eq!(first(&udp(at, &ask("a.example")).await), "192.0.2.1");
    assert_eq!(first(&udp(at, &ask("host.corp.example")).await), "192.0.2.2");
    assert_eq!(first(&udp(at, &ask("notcorp.example")).await), "192.0.2.1");
    assert_eq!(corp.asked.load(Ordering::SeqCst), 1);
    assert_eq!(server.answers().forwarded.resolvers, 4);
}

/// RFC 6891 section 7 requires FORMERR from a resolver without EDNS. Some send NOTIMP, and they omit the question.
#[tokio::test]
async fn resolver_without_edns_support_is_queried_without_it() {
    for code in [ResponseCode::FormErr, ResponseCode::NotImp] {
        let resolver = fake(move |message, _| {
            if message.edns.take().is_some() {
                message.queries.clear();
                message.metadata.response_code = code;
            } else {
                address(message, 60, 1);
            }
        });
        let (server, at) = started(forwarding(&[&resolver.at.to_string()])).await;
        for name in ["a.example", "b.example", "c.example"] {
            assert_eq!(first(&udp(at, &ask(name)).await), "192.0.2.1", "{name} after {code}");
        }
        // At most one query uses EDNS, because the result is remembered.
        assert!(resolver.asked.load(Ordering::SeqCst) <= 4);
        assert_eq!(server.answers().forwarded.healthy, 1);
    }
}

#[tokio::test]
async fn error_response_without_question_is_relayed_and_resolver_stays_healthy() {
    let resolver = fake(|message, _| {
        message.queries.clear();
        message.metadata.response_code = ResponseCode::Refused;
    });
    let (server, at) = started(forwarding(&[&resolver.at.to_string()])).await;
    for name in ["a.example", "b.example"] {
        assert_eq!(udp(at, &ask(name)).await.code(), 5, "{name}");
    }
    assert_eq!(server.answers().forwarded.healthy, 1);
}

#[tokio::test]
async fn next_resolver_is_queried_while_a_slow_one_may_still_answer() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let good = fake(|message, _| address(message, 60, 1));
    let (_server, at) = started(forwarding(&[&silent.local_addr().unwrap().to_string(), &good.at.to_string()])).await;
    let since = Instant::now();
    assert_eq!(first(&udp(at, &ask("a.example")).await), "192.0.2.1");
    // The answer arrives before the silent resolver's timeout of 1.5 s.
    assert!(since.elapsed() < Duration::from_millis(1_400), "{:?}", since.elapsed());

    // The first resolver answers only after the second was queried. The second never answers.
    let (other_is_asked, late_may_answer) = mpsc::channel::<()>();
    let (over, is_over) = mpsc::channel::<()>();
    let late_may_answer = Mutex::new(late_may_answer);
    let is_over = Mutex::new(is_over);
    let late = fake(move |message, _| {
        if message.queries[0].name().to_string() == "late.example." {
            let _released = late_may_answer.lock().recv();
        }
        address(message, 60, 2);
    });
    let never = fake(move |message, _| {
        if message.queries[0].name().to_string() == "late.example." {
            let _late_is_gone = other_is_asked.send(());
            let _ended = is_over.lock().recv();
        }
        address(message, 60, 3);
    });
    let (_server, at) = started(forwarding(&[&late.at.to_string(), &never.at.to_string()])).await;
    assert_eq!(first(&udp(at, &ask("late.example")).await), "192.0.2.2");
    assert_eq!(late.asked.load(Ordering::SeqCst), 1);
    drop(over);
}

#[tokio::test]
async fn failing_resolver_gives_the_stale_answer_or_servfail() {
    // The first answer has a TTL of one second. After that the resolver fails.
    static ASKED: AtomicUsize = AtomicUsize::new(0);
    let resolver = fake(|message, _| {
        if message.queries[0].name().to_string().starts_with("old") && ASKED.fetch_add(1, Ordering::SeqCst) == 0 {
            address(message, 1, 9);
        } else {
            message.metadata.response_code = ResponseCode::ServFail;
        }
    });
    let (server, at) = started(forwarding(&[&resolver.at.to_string()])).await;
    assert_eq!(udp(at, &ask("never.example")).await.code(), 2);
    assert_eq!(first(&udp(at, &ask("old.example")).await), "192.0.2.9");
    until_true("a stale answer", Duration::from_secs(20), async || {
        let reply = udp(at, &ask("old.example")).await;
        assert_eq!((reply.code(), first(&reply).as_str()), (0, "192.0.2.9"));
        server.answers().forwarded.stale > 0
    })
    .await;
}

#[tokio::test]
async fn silent_resolver_gives_the_stale_answer_without_repeated_lookups() {
    static ASKED: AtomicUsize = AtomicUsize::new(0);
    // The resolver is silent from the second query until the test ends.
    let (over, held) = mpsc::channel::<()>();
    let held = Mutex::new(held);
    let resolver = fake(move |message, _| {
        if message.queries[0].name().to_string().starts_with("old") && ASKED.fetch_add(1, Ordering::SeqCst) > 0 {
            let _ended = held.lock().recv();
        }
        address(message, 1, 9);
    });
    let (server, at) = started(forwarding(&[&resolver.at.to_string()])).await;
    assert_eq!(first(&udp(at, &ask("old.example")).await), "192.0.2.9");
    let old = async || {
        let reply = udp(at, &ask("old.example")).await;
        assert_eq!((reply.code(), first(&reply).as_str()), (0, "192.0.2.9"));
        server.answers().forwarded
    };
    until_true("a stale answer", Duration::from_secs(20), async || old().await.stale > 0).await;
    let before = server.answers().forwarded;
    for _ in 0..20 {
        let _answered = old().await;
    }
    let after = server.answers().forwarded;
    assert_eq!((after.misses, after.stale), (before.misses, before.stale + 20));
    drop(over);
}

#[tokio::test]
async fn looping_resolver_is_detected_and_skipped() {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mirror = socket.local_addr().unwrap();
    let (server, at) = started(forwarding(&[&mirror.to_string()])).await;
    // The resolver sends every query back to the server.
    tokio::spawn(async move {
        let mut buffer = [0; 2_048];
        while let Ok((length, _)) = socket.recv_from(&mut buffer).await {
            let _gone = socket.send_to(&buffer[..length], at).await;
        }
    });
    let is_found = async || server.answers().forwarded.healthy == 0;
    until_true("the loop to be found", Duration::from_secs(20), is_found).await;
    assert_eq!(server.answers().forwarded.looping, 1);
    assert_eq!(udp(at, &ask("example.org")).await.code(), 2, "no usable resolver is left");
    let mut own = config();
    own.listen = vec!["127.0.0.1:0".parse().unwrap()];
    let free = DnsServer::start(own.clone()).unwrap().addresses()[0];
    own.listen = vec![free];
    own.forward = vec![free.to_string().parse().unwrap()];
    let error = DnsServer::start(own).unwrap_err().to_string();
    assert!(error.contains("itself"), "{error}");
}

#[tokio::test]
async fn resolver_that_stops_looping_is_used_again() {
    let server_address = Arc::new(Mutex::new(None::<SocketAddr>));
    let loops_to = Arc::clone(&server_address);
    let resolver = fake(move |message, _| match *loops_to.lock() {
        Some(server) => {
            let mut query = message.clone();
            query.metadata.message_type = MessageType::Query;
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            socket.send_to(&query.to_vec().unwrap(), server).unwrap();
            let _answered = socket.recv(&mut [0; 2_048]);
        }
        None => address(message, 60, 1),
    });
    let (mut server, at) = started(config()).await;
    *server_address.lock() = Some(at);
    server.forward(&[resolver.at.to_string().parse().unwrap()]);
    let has_healthy = async |count| server.answers().forwarded.healthy == count;
    until_true("the loop to be found", Duration::from_secs(20), async || has_healthy(0).await).await;
    *server_address.lock() = None;
    until_true("the loop to end", Duration::from_secs(60), async || has_healthy(1).await).await;
    assert_eq!(first(&udp(at, &ask("example.org")).await), "192.0.2.1");
}

/// A resolver that forwards names ending in `end` back to the server (all other names if `others`) and answers the
/// rest. Send the server's address on the returned sender. The returned receiver signals each handled loop probe.
fn forwarding_back(end: &'static str, others: bool) -> (Fake, mpsc::Sender<SocketAddr>, mpsc::Receiver<()>) {
    let (set_server, server_address) = mpsc::channel();
    let (has_dealt, dealt) = mpsc::channel();
    let server_address = Mutex::new(server_address);
    let server = OnceLock::new();
    let resolver = fake(move |message, _| {
        let name = message.queries[0].name().to_string();
        if name.ends_with(end) == others {
            address(message, 60, 1);
        } else {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            let mut query = message.clone();
            query.metadata.message_type = MessageType::Query;
            let server: &SocketAddr = server.get_or_init(|| server_address.lock().recv().unwrap());
            socket.send_to(&query.to_vec().unwrap(), server).unwrap();
            let _answered = socket.recv(&mut [0; 2_048]);
        }
        if name.contains("loop-probe") {
            let _gone = has_dealt.send(());
        }
    });
    (resolver, set_server, dealt)
}

#[tokio::test]
async fn resolver_that_loops_for_one_zone_is_skipped_only_there() {
    let (resolver, set_server, _) = forwarding_back(".corp.example.", false);
    let [lab, corp] = ["lab", "corp"].map(|zone| format!("{zone}.example={}", resolver.at));
    let (mut server, at) = started(forwarding(&[&lab])).await;
    set_server.send(at).unwrap();
    server.forward(&[lab, corp].map(|text| text.parse::<Upstream>().unwrap()));
    let is_found = async || {
        let now = server.answers().forwarded;
        (now.resolvers, now.healthy) == (2, 1)
    };
    until_true("the loop to be found", Duration::from_secs(20), is_found).await;
    assert_eq!(udp(at, &ask("host.corp.example")).await.code(), 2, "no usable resolver is left");
    assert_eq!(first(&udp(at, &ask("host.lab.example")).await), "192.0.2.1");
}

#[tokio::test]
async fn resolver_that_forwards_other_zones_back_is_not_a_loop() {
    let (resolver, set_server, dealt) = forwarding_back(".corp.example.", true);
    let (server, at) = started(forwarding(&[&format!("corp.example={}", resolver.at)])).await;
    set_server.send(at).unwrap();
    tokio::task::spawn_blocking(move || dealt.recv()).await.unwrap().unwrap();
    assert_eq!(server.answers().forwarded.healthy, 1);
    assert_eq!(first(&udp(at, &ask("host.corp.example")).await), "192.0.2.1");
}

#[tokio::test]
async fn changing_resolvers_clears_the_cache() {
    let before = fake(|message, _| address(message, 60, 1));
    let after = fake(|message, _| address(message, 60, 2));
    let (mut server, at) = started(config()).await;
    let upstream = |fake: &Fake| fake.at.to_string().parse::<Upstream>().unwrap();
    assert_eq!(udp(at, &ask("a.example")).await.code(), 5, "no resolver is configured");
    server.forward(&[upstream(&before)]);
    assert_eq!(first(&udp(at, &ask("a.example")).await), "192.0.2.1");
    // Setting the same resolvers changes nothing, and neither does setting only this server itself.
    server.forward(&[upstream(&before)]);
    server.forward(&[at.to_string().parse().unwrap()]);
    assert_eq!(
        (first(&udp(at, &ask("a.example")).await), server.answers().forwarded.hits),
        ("192.0.2.1".to_owned(), 1)
    );
    server.forward(&[upstream(&after)]);
    assert_eq!(first(&udp(at, &ask("a.example")).await), "192.0.2.2");
    assert_eq!(server.answers().forwarded.resolvers, 1);
}

#[tokio::test]
async fn late_answer_from_a_replaced_resolver_is_served_but_not_cached() {
    let (is_asked, asked) = mpsc::channel::<()>();
    let (release, held) = mpsc::channel::<()>();
    let held = Mutex::new(held);
    let before = fake(move |message, _| {
        if message.queries[0].name().to_string() == "a.example." {
            let _waits = is_asked.send(());
            let _released = held.lock().recv();
        }
        address(message, 60, 1);
    });
    let after = fake(|message, _| address(message, 60, 2));
    let (mut server, at) = started(forwarding(&[&before.at.to_string()])).await;
    let late = tokio::spawn(async move { udp(at, &ask("a.example")).await });
    tokio::task::spawn_blocking(move || asked.recv()).await.unwrap().unwrap();
    server.forward(&[after.at.to_string().parse().unwrap()]);
    drop(release);
    assert_eq!(first(&late.await.unwrap()), "192.0.2.1");
    assert_eq!(first(&udp(at, &ask("a.example")).await), "192.0.2.2");
}

#[tokio::test]
async fn names_without_a_resolver_are_refused_until_one_is_set() {
    let corp = fake(|message, _| address(message, 60, 1));
    let all = fake(|message, _| address(message, 60, 2));
    let of_corp = format!("corp.example={}", corp.at);
    let (mut server, at) = started(forwarding(&[&of_corp])).await;
    let answer = udp(at, &ask("host.corp.example")).await;
    assert_eq!((first(&answer).as_str(), answer.flags()), ("192.0.2.1", QR | RD | RA));
    assert_eq!(udp(at, &ask("a.example")).await.code(), 5);
    // The RA flag shows other nodes whether this server resolves all names.
    let mut offered = Vec::new();
    for kind in [A, SRV] {
        offered.push(udp(at, &Query::of(WEB, kind)).await.flags() & RA);
    }
    let own = at.to_string().parse::<Upstream>().unwrap();
    let [of_corp, all] = [of_corp, all.at.to_string()].map(|text| text.parse::<Upstream>().unwrap());
    server.forward(&[of_corp.clone(), all]);
    assert_eq!(first(&udp(at, &ask("a.example")).await), "192.0.2.2");
    for kind in [A, SRV] {
        offered.push(udp(at, &Query::of(WEB, kind)).await.flags() & RA);
    }
    assert_eq!(offered, [0, 0, RA, RA]);
    // The host's only default resolver becomes this server, so the previous default resolver stays in use.
    server.forward(&[of_corp, own]);
    assert_eq!(first(&udp(at, &ask("b.example")).await), "192.0.2.2");
    assert_eq!(first(&udp(at, &ask("other.corp.example")).await), "192.0.2.1");
}

#[tokio::test]
async fn client_with_own_resolvers_gets_their_answers_and_the_zone() {
    let default = fake(|message, _| address(message, 60, 1));
    let own = fake(|message, _| address(message, 60, 2));
    let config = forwarding(&[&default.at.to_string()]);
    let clients = Arc::clone(&config.clients);
    let (_server, at) = started(config).await;
    assert_eq!(first(&udp(at, &ask("example.org")).await), "192.0.2.1");

    let entry = clients.expect_client().register([127, 0, 0, 1].into(), vec![own.at], None);
    assert_eq!(first(&udp(at, &ask("example.org")).await), "192.0.2.2", "the default cache is not shared");
    assert_eq!(first(&tcp(at, &ask("example.org")).await), "192.0.2.2");
    assert_eq!(udp(at, &ask("no.shop.dunlin.internal")).await.code(), 3);
    assert_eq!(own.asked.load(Ordering::SeqCst), 1, "names of the zone are not forwarded");

    drop(entry);
    assert_eq!(first(&udp(at, &ask("example.org")).await), "192.0.2.1");
}

#[tokio::test]
async fn expected_client_that_never_registers_does_not_block_others() {
    let default = fake(|message, _| address(message, 60, 1));
    let config = forwarding(&[&default.at.to_string()]);
    let _expected = config.clients.expect_client();
    let (_server, at) = started(config).await;
    assert_eq!(first(&udp(at, &ask("example.org")).await), "192.0.2.1");
}

#[tokio::test]
async fn ended_client_does_not_remove_the_next_owner_of_its_address() {
    let clients = config().clients;
    let address = [172, 17, 0, 2].into();
    let server = SocketAddr::from(([192, 0, 2, 53], 53));
    let ended = clients.expect_client().register(address, Vec::new(), None);
    let _next = clients.expect_client().register(address, vec![server], None);
    drop(ended);
    assert_eq!(clients.servers_of(address), Some(vec![server]));
}

#[tokio::test]
async fn lost_question_is_repeated_within_the_same_exchange() {
    let resolver = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (_server, at) = started(forwarding(&[&resolver.local_addr().unwrap().to_string()])).await;
    // It drops the first datagram from each port. Every new exchange has a new port.
    tokio::spawn(async move {
        let mut buffer = [0; 2_048];
        let mut seen = Vec::new();
        while let Ok((length, from)) = resolver.recv_from(&mut buffer).await {
            if seen.contains(&from) {
                let mut message = Message::from_vec(&buffer[..length]).unwrap();
                message.metadata.message_type = MessageType::Response;
                address(&mut message, 60, 1);
                resolver.send_to(&message.to_vec().unwrap(), from).await.unwrap();
            }
            seen.push(from);
        }
    });
    assert_eq!(first(&udp(at, &ask("example.org")).await), "192.0.2.1");
}

#[tokio::test]
async fn fallback_is_asked_only_while_the_other_resolver_loops() {
    let primary = fake(|message, _| message.metadata.response_code = ResponseCode::ServFail);
    let fallback = fake(|message, _| address(message, 60, 2));
    let upstream = |address, is_fallback| Upstream { zone: None, address, is_fallback };
    let (mut server, at) = started(config()).await;
    server.forward(&[upstream(primary.at, false), upstream(fallback.at, true)]);
    assert_eq!(udp(at, &ask("vpn.example")).await.code(), 2);
    assert_eq!(fallback.asked.load(Ordering::SeqCst), 0, "names of a VPN must not go to other servers");

    let mirror = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    server.forward(&[upstream(mirror.local_addr().unwrap(), false), upstream(fallback.at, true)]);
    tokio::spawn(async move {
        let mut buffer = [0; 2_048];
        while let Ok((length, _)) = mirror.recv_from(&mut buffer).await {
            let _gone = mirror.send_to(&buffer[..length], at).await;
        }
    });
    let is_found = async || server.answers().forwarded.healthy == 1;
    until_true("the loop to be found", Duration::from_secs(20), is_found).await;
    assert_eq!(first(&udp(at, &ask("example.org")).await), "192.0.2.2");
}
