//! Names of other zones: asked of resolvers, once, kept; with resolvers that fail, lie, cut their answers or ask us back.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, UdpSocket};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, OnceLock, mpsc};
use std::time::{Duration, Instant};

use dunlin_dns::{DnsConfig, DnsServer, Upstream};
use dunlin_test_host::wait::until_true;
use hickory_proto::op::{Message, MessageType, ResponseCode};
use hickory_proto::rr::rdata::{A as Address, SOA as Soa};
use hickory_proto::rr::{Name, RData, Record};
use tokio::io::AsyncWriteExt as _;

use crate::wire::*;

/// A resolver that answers as a function says, over UDP and TCP, and counts what it was asked (loop probes aside).
///
/// On threads of its own: an answer that is held back must hold back no task of the server that waits for it.
struct Fake {
    at: SocketAddr,
    asked: Arc<AtomicUsize>,
}

fn fake(answers: impl Fn(&mut Message, bool) + Send + Sync + 'static) -> Fake {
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

fn address(message: &mut Message, ttl: u32, last: u8) {
    let name = message.queries[0].name().clone();
    message.add_answer(Record::from_rdata(name, ttl, RData::A(Address::new(192, 0, 2, last))));
}

fn forwarding(upstreams: &[&str]) -> DnsConfig {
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
async fn names_of_other_zones_are_asked_once_and_kept_in_the_asker_s_letters() {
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
    // Our own zone is never asked elsewhere, and who does not want recursion is refused.
    assert_eq!(udp(at, &ask("no.shop.dunlin.internal")).await.code(), 3);
    assert_eq!(udp(at, &Query::of("example.org", A)).await.code(), 5);
    // Nobody else is asked for this host either (RFC 6761 section 6.3).
    for (name, kind, address) in [("localhost", A, "127.0.0.1"), ("db.LocalHost", AAAA, "::1")] {
        assert_eq!(first(&udp(at, &Query::of(name, kind).flags(RD)).await), address, "{name}");
    }
    assert_eq!(udp(at, &Query::of("localhost", SRV).flags(RD)).await.shape(), (0, [0, 1, 0]));
    assert_eq!(resolver.asked.load(Ordering::SeqCst), 2);
}

#[tokio::test]
async fn whether_an_answer_was_validated_is_told_to_who_wants_to_know() {
    // It leaves AD as it was asked, as one does that has validated the answer (RFC 6840 section 5.8).
    let resolver = fake(|message, _| address(message, 60, 1));
    let (_server, at) = started(forwarding(&[&resolver.at.to_string()])).await;
    for flags in [RD, RD | AD, RD] {
        assert_eq!(udp(at, &ask("signed.example").flags(flags)).await.flags(), QR | RA | flags);
    }
    assert_eq!(resolver.asked.load(Ordering::SeqCst), 1);
}

#[tokio::test]
async fn a_kept_answer_goes_to_each_of_many_questions_in_one_segment() {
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
async fn a_crowd_that_asks_the_same_is_one_question() {
    // Held back until told, or until this test is over either way.
    let (release, held) = mpsc::channel::<()>();
    let held = Mutex::new(held);
    let resolver = fake(move |message, _| {
        if message.queries[0].name().to_string() == "crowd.example." {
            let _told = held.lock().unwrap().recv();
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
    // Datagrams of one client are taken in order: once this is answered, all of the crowd wait.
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
async fn what_does_not_exist_is_kept_as_its_soa_says() {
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
async fn a_cut_answer_is_fetched_whole_and_cut_for_the_asker() {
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
async fn resolvers_that_fail_are_passed_over_and_zones_go_their_own_way() {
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

/// RFC 6891 section 7 wants FORMERR of those who do not know EDNS; some say NOTIMP, and none of them says to what.
#[tokio::test]
async fn a_resolver_that_does_not_know_edns_is_asked_without() {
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
        // Once with EDNS at most: that it does not know it is remembered.
        assert!(resolver.asked.load(Ordering::SeqCst) <= 4);
        assert_eq!(server.answers().forwarded.healthy, 1);
    }
}

#[tokio::test]
async fn a_failure_without_the_question_is_told_and_is_no_silence() {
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
async fn the_next_resolver_is_asked_while_a_silent_one_may_still_answer() {
    let silent = UdpSocket::bind("127.0.0.1:0").unwrap();
    let good = fake(|message, _| address(message, 60, 1));
    let (_server, at) = started(forwarding(&[&silent.local_addr().unwrap().to_string(), &good.at.to_string()])).await;
    let since = Instant::now();
    assert_eq!(first(&udp(at, &ask("a.example")).await), "192.0.2.1");
    // Before the silent one is given up, which takes 1.5 s.
    assert!(since.elapsed() < Duration::from_millis(1_400), "{:?}", since.elapsed());

    // One answers its first question only once the other was asked, which never answers.
    let ((other_is_asked, is_told), (over, is_over)) = (mpsc::channel::<()>(), mpsc::channel::<()>());
    let (is_told, is_over) = (Mutex::new(is_told), Mutex::new(is_over));
    let late = fake(move |message, _| {
        if message.queries[0].name().to_string() == "late.example." {
            let _told = is_told.lock().unwrap().recv();
        }
        address(message, 60, 2);
    });
    let never = fake(move |message, _| {
        if message.queries[0].name().to_string() == "late.example." {
            let _late_is_gone = other_is_asked.send(());
            let _ended = is_over.lock().unwrap().recv();
        }
        address(message, 60, 3);
    });
    let (_server, at) = started(forwarding(&[&late.at.to_string(), &never.at.to_string()])).await;
    assert_eq!(first(&udp(at, &ask("late.example")).await), "192.0.2.2");
    assert_eq!(late.asked.load(Ordering::SeqCst), 1);
    drop(over);
}

#[tokio::test]
async fn when_nobody_answers_the_old_answer_is_told_or_the_failure() {
    // The first answer holds for a second; afterwards the resolver fails.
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
    until_true("an old answer to be given", Duration::from_secs(20), async || {
        let reply = udp(at, &ask("old.example")).await;
        assert_eq!((reply.code(), first(&reply).as_str()), (0, "192.0.2.9"));
        server.answers().forwarded.stale > 0
    })
    .await;
}

#[tokio::test]
async fn while_resolvers_are_silent_the_old_answer_is_told_and_they_are_not_asked_each_time() {
    static ASKED: AtomicUsize = AtomicUsize::new(0);
    // Silent from the second question on, until the test is over.
    let (over, held) = mpsc::channel::<()>();
    let held = Mutex::new(held);
    let resolver = fake(move |message, _| {
        if message.queries[0].name().to_string().starts_with("old") && ASKED.fetch_add(1, Ordering::SeqCst) > 0 {
            let _ended = held.lock().unwrap().recv();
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
    until_true("an old answer to be given", Duration::from_secs(20), async || old().await.stale > 0).await;
    let before = server.answers().forwarded;
    for _ in 0..20 {
        let _answered = old().await;
    }
    let after = server.answers().forwarded;
    assert_eq!((after.misses, after.stale), (before.misses, before.stale + 20));
    drop(over);
}

#[tokio::test]
async fn a_resolver_that_asks_us_back_is_found_and_left_out() {
    let socket = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let mirror = socket.local_addr().unwrap();
    let (server, at) = started(forwarding(&[&mirror.to_string()])).await;
    // What it is asked, it asks us.
    tokio::spawn(async move {
        let mut buffer = [0; 2_048];
        while let Ok((length, _)) = socket.recv_from(&mut buffer).await {
            let _gone = socket.send_to(&buffer[..length], at).await;
        }
    });
    let is_found = async || server.answers().forwarded.healthy == 0;
    until_true("the loop to be found", Duration::from_secs(20), is_found).await;
    assert_eq!(udp(at, &ask("example.org")).await.code(), 2, "nobody is left to ask");
    let mut own = config();
    own.listen = vec!["127.0.0.1:0".parse().unwrap()];
    let free = DnsServer::start(own.clone()).unwrap().addresses()[0];
    own.listen = vec![free];
    own.forward = vec![free.to_string().parse().unwrap()];
    let error = DnsServer::start(own).unwrap_err().to_string();
    assert!(error.contains("itself"), "{error}");
}

/// A resolver that asks a server for names that end so, or for all others, and answers the rest itself. It is told which server, and
/// tells when it has dealt with a probe.
fn asking_back(end: &'static str, others: bool) -> (Fake, mpsc::Sender<SocketAddr>, mpsc::Receiver<()>) {
    let ((tell, told), (has_dealt, dealt)) = (mpsc::channel(), mpsc::channel());
    let (told, server) = (Mutex::new(told), OnceLock::new());
    let resolver = fake(move |message, _| {
        let name = message.queries[0].name().to_string();
        if name.ends_with(end) == others {
            address(message, 60, 1);
        } else {
            let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
            socket.set_read_timeout(Some(Duration::from_secs(10))).unwrap();
            let mut query = message.clone();
            query.metadata.message_type = MessageType::Query;
            let server: &SocketAddr = server.get_or_init(|| told.lock().unwrap().recv().unwrap());
            socket.send_to(&query.to_vec().unwrap(), server).unwrap();
            let _answered = socket.recv(&mut [0; 2_048]);
        }
        if name.contains("loop-probe") {
            let _gone = has_dealt.send(());
        }
    });
    (resolver, tell, dealt)
}

#[tokio::test]
async fn a_resolver_that_asks_back_for_one_zone_is_left_out_for_that_one() {
    let (resolver, tell, _) = asking_back(".corp.example.", false);
    let [lab, corp] = ["lab", "corp"].map(|zone| format!("{zone}.example={}", resolver.at));
    let (mut server, at) = started(forwarding(&[&lab])).await;
    tell.send(at).unwrap();
    server.forward(&[lab, corp].map(|text| text.parse::<Upstream>().unwrap()));
    let is_found = async || {
        let now = server.answers().forwarded;
        (now.resolvers, now.healthy) == (2, 1)
    };
    until_true("the loop to be found", Duration::from_secs(20), is_found).await;
    assert_eq!(udp(at, &ask("host.corp.example")).await.code(), 2, "nobody is left to ask");
    assert_eq!(first(&udp(at, &ask("host.lab.example")).await), "192.0.2.1");
}

#[tokio::test]
async fn a_resolver_that_asks_us_for_other_zones_than_we_ask_it_for_makes_no_loop() {
    let (resolver, tell, dealt) = asking_back(".corp.example.", true);
    let (server, at) = started(forwarding(&[&format!("corp.example={}", resolver.at)])).await;
    tell.send(at).unwrap();
    tokio::task::spawn_blocking(move || dealt.recv()).await.unwrap().unwrap();
    assert_eq!(server.answers().forwarded.healthy, 1);
    assert_eq!(first(&udp(at, &ask("host.corp.example")).await), "192.0.2.1");
}

#[tokio::test]
async fn other_resolvers_are_asked_from_then_on_and_nothing_is_kept_of_those_before() {
    let (before, after) = (fake(|message, _| address(message, 60, 1)), fake(|message, _| address(message, 60, 2)));
    let (mut server, at) = started(config()).await;
    let upstream = |fake: &Fake| fake.at.to_string().parse::<Upstream>().unwrap();
    assert_eq!(udp(at, &ask("a.example")).await.code(), 5, "nobody is asked");
    server.forward(&[upstream(&before)]);
    assert_eq!(first(&udp(at, &ask("a.example")).await), "192.0.2.1");
    // The same again changes nothing; nor does a network whose only resolver is this server.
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
async fn what_those_before_say_late_is_told_and_not_kept() {
    let ((is_asked, asked), (release, held)) = (mpsc::channel::<()>(), mpsc::channel::<()>());
    let held = Mutex::new(held);
    let before = fake(move |message, _| {
        if message.queries[0].name().to_string() == "a.example." {
            let _waits = is_asked.send(());
            let _told = held.lock().unwrap().recv();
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
async fn names_for_which_there_is_no_resolver_are_refused_until_there_is_one() {
    let (corp, all) = (fake(|message, _| address(message, 60, 1)), fake(|message, _| address(message, 60, 2)));
    let of_corp = format!("corp.example={}", corp.at);
    let (mut server, at) = started(forwarding(&[&of_corp])).await;
    let answer = udp(at, &ask("host.corp.example")).await;
    assert_eq!((first(&answer).as_str(), answer.flags()), ("192.0.2.1", QR | RD | RA));
    assert_eq!(udp(at, &ask("a.example")).await.code(), 5);
    // By the flag RA others tell whether all names can be asked here.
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
    // The host asks this server alone from now on: whom it asked before is asked still.
    server.forward(&[of_corp, own]);
    assert_eq!(first(&udp(at, &ask("b.example")).await), "192.0.2.2");
    assert_eq!(first(&udp(at, &ask("other.corp.example")).await), "192.0.2.1");
}

#[tokio::test]
async fn client_with_own_resolvers_gets_their_answers_and_the_zone() {
    let (default, own) = (fake(|message, _| address(message, 60, 1)), fake(|message, _| address(message, 60, 2)));
    let config = forwarding(&[&default.at.to_string()]);
    let clients = Arc::clone(&config.clients);
    let (_server, at) = started(config).await;
    assert_eq!(first(&udp(at, &ask("example.org")).await), "192.0.2.1");

    let entry = clients.expect_client().register([127, 0, 0, 1].into(), vec![own.at]);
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
    let (address, server) = ([172, 17, 0, 2].into(), SocketAddr::from(([192, 0, 2, 53], 53)));
    let ended = clients.expect_client().register(address, Vec::new());
    let _next = clients.expect_client().register(address, vec![server]);
    drop(ended);
    assert_eq!(clients.servers_of(address), Some(vec![server]));
}

#[tokio::test]
async fn lost_question_is_repeated_within_the_same_exchange() {
    let resolver = tokio::net::UdpSocket::bind("127.0.0.1:0").await.unwrap();
    let (_server, at) = started(forwarding(&[&resolver.local_addr().unwrap().to_string()])).await;
    // It drops the first datagram from each port. Every new exchange has a new port.
    tokio::spawn(async move {
        let (mut buffer, mut seen) = ([0; 2_048], Vec::new());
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
    let (primary, fallback) = (
        fake(|message, _| message.metadata.response_code = ResponseCode::ServFail),
        fake(|message, _| address(message, 60, 2)),
    );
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
