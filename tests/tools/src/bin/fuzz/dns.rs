//! Fuzzes the DNS server over real sockets, with a corpus of malformed messages and mutations of them.
//!
//! The checked properties:
//!
//! - The server answers the next valid query, whatever came before, and nothing panics.
//! - A query gets at most one answer. It matches the query and is no larger than the RFCs allow for an unverified
//!   source.
//! - A client that may not query gets no more bytes than it sent.
//! - UDP (mostly the quick path) and TCP (here the full path) return the same records.
//! - A forwarded query gets a matching answer of legal size, whatever the upstream resolver returns.

use std::collections::BTreeMap;
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream, UdpSocket};
use std::sync::OnceLock;
use std::time::Duration;

use dunlin_dns::{DnsConfig, DnsServer, Upstream};
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    NodeName, Protocol, PublishedPort, Reach, RevisionId, ServiceKey, ServiceName, Slot, StackName,
};
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_names::{Instance, MAX_PAYLOAD, MIN_PAYLOAD, NameChange, ServiceInfo};
use hickory_proto::op::Message;
use hickory_proto::rr::Record;

use crate::mutate::mutate;
use crate::upstream;

/// The timeout for an answer on this host.
const TIMEOUT: Duration = Duration::from_secs(10);
/// The size of a DNS header.
const HEADER: usize = 12;
/// The flag TC, in the third byte.
const TC: u8 = 0x02;
/// The flag Z, in the fourth byte. It has no meaning, but it sends a query down the full path.
const Z: u8 = 0x40;

/// The servers under test: one allows all clients, one refuses this host, one forwards to a hostile resolver.
struct Servers {
    _runtime: tokio::runtime::Runtime,
    open: DnsServer,
    closed: DnsServer,
    forwards: DnsServer,
}

fn servers() -> Result<&'static Servers, String> {
    static SERVERS: OnceLock<Result<Servers, String>> = OnceLock::new();
    SERVERS.get_or_init(start).as_ref().map_err(Clone::clone)
}

fn start() -> Result<Servers, String> {
    let builder = tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build();
    let runtime = builder.map_err(|e| e.to_string())?;
    let _inside = runtime.enter();
    let config = || DnsConfig::new(vec![SocketAddr::from((Ipv4Addr::LOCALHOST, 0))], "dunlin.internal", "c", Seed(1));
    let mut closed = config();
    closed.allow = vec!["192.0.2.0/24".parse().expect("a network")];
    let mut forwards = config();
    forwards.forward =
        vec![Upstream { zone: None, address: upstream::start().map_err(|e| e.to_string())?, is_fallback: false }];
    let start = |config| DnsServer::start(config).map_err(|e| e.to_string());
    let open = start(config())?;
    let closed = start(closed)?;
    let forwards = start(forwards)?;
    let names = names()?;
    open.apply(&names);
    closed.apply(&names);
    drop(_inside);
    Ok(Servers { _runtime: runtime, open, closed, forwards })
}

/// Services with 0 to 120 IPv4 and IPv6 instances, on three nodes.
fn names() -> Result<Vec<NameChange>, String> {
    let mut rng = Seed(2).rng();
    let mut names = Vec::new();
    for n in 1..4 {
        names.push(NameChange::Node {
            node: NodeId([n; 16]),
            name: NodeName::new(&format!("n{n}")).map_err(|e| e.to_string())?,
            address: Some(IpAddr::from([10, 0, 0, n])),
            second: None,
            labels: BTreeMap::from([("zone".to_owned(), "a".to_owned()), ("text".to_owned(), "x".repeat(200))]),
        });
    }
    for n in 0..24_u8 {
        let service = ServiceKey {
            stack: StackName::new("shop").map_err(|e| e.to_string())?,
            service: ServiceName::new(&format!("s{n}")).map_err(|e| e.to_string())?,
        };
        let count = u32::from(n % 4) * if n % 8 == 3 { 40 } else { 1 };
        let instances = (0..count).map(|slot| instance(&mut rng, slot)).collect();
        names.push(NameChange::Service { about: ServiceInfo::default(), service, instances });
    }
    Ok(names)
}

fn instance(rng: &mut Rng, slot: u32) -> Instance {
    let draw = rng.next_u64();
    let [a, b, c, ..] = draw.to_be_bytes();
    let address =
        if draw.is_multiple_of(3) { IpAddr::from(u128::from(draw).to_be_bytes()) } else { IpAddr::from([10, a, b, c]) };
    let port = |name: &str, outer| PublishedPort {
        name: name.to_owned(),
        protocol: Protocol::Tcp,
        inner: 80,
        outer,
        reach: Reach::Cluster,
    };
    let ports = if draw.is_multiple_of(5) { vec![] } else { vec![port("http", 8_000), port("https", 8_443)] };
    Instance {
        slot: Slot::Number(slot),
        node: NodeId([1 + c % 3; 16]),
        is_suspect: draw.is_multiple_of(7),
        revision: RevisionId(1),
        address,
        second: None,
        ports,
    }
}

/// Builds a query. `counts` are the header's three record counts, and `rest` follows the question.
fn build_query(name: &str, kind: u16, class: u16, counts: [u8; 3], rest: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0xab, 0xcd, 1, 0, 0, 1, 0, counts[0], 0, counts[1], 0, counts[2]];
    for label in name.split('.').filter(|label| !label.is_empty()) {
        bytes.push(u8::try_from(label.len()).unwrap_or(63));
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.push(0);
    bytes.extend_from_slice(&kind.to_be_bytes());
    bytes.extend_from_slice(&class.to_be_bytes());
    bytes.extend_from_slice(rest);
    bytes
}

/// Builds an OPT record. Its declared length may differ from the length of `options`.
fn opt(payload: u16, version: u8, declared_length: u16, options: &[u8]) -> Vec<u8> {
    let mut bytes = vec![0, 0, 41];
    bytes.extend_from_slice(&payload.to_be_bytes());
    bytes.extend_from_slice(&[0, version, 0, 0]);
    bytes.extend_from_slice(&declared_length.to_be_bytes());
    bytes.extend_from_slice(options);
    bytes
}

/// Builds a header that announces one question, followed by arbitrary bytes.
fn raw(rest: &[u8]) -> Vec<u8> {
    [&[0xab, 0xcd, 1, 0, 0, 1, 0, 0, 0, 0, 0, 0][..], rest].concat()
}

/// A service with many instances.
const WEB: &str = "s3.shop.dunlin.internal";
/// A client cookie option.
const COOKIE: [u8; 12] = [0, 10, 0, 8, 1, 2, 3, 4, 5, 6, 7, 8];

/// Messages with malformed names and counts.
fn broken() -> Vec<Vec<u8>> {
    vec![
        // Name pointers: to itself, to each other, forward, into the header, past the end, and cut in half.
        raw(&[0xc0, 12, 0, 1, 0, 1]),
        raw(&[0xc0, 14, 0xc0, 12, 0, 1, 0, 1]),
        raw(&[0xc0, 18, 0, 1, 0, 1, 1, b'x', 0]),
        raw(&[0xc0, 0, 0, 1, 0, 1]),
        raw(&[0xff, 0xff, 0, 1, 0, 1]),
        raw(&[1, b'a', 0xc0]),
        // Reserved label types, an unterminated name, names at and over 255 bytes, and the empty name.
        raw(&[0x41, 1, 0, 0, 1, 0, 1]),
        raw(&[0x80, 1, 0, 0, 1, 0, 1]),
        raw(&[63; 400]),
        raw(&[[1, b'x'].repeat(127), vec![0, 0, 1, 0, 1]].concat()),
        raw(&[[1, b'x'].repeat(128), vec![0, 0, 1, 0, 1]].concat()),
        raw(&[0, 0, 1, 0, 1]),
        // Bytes that are not letters.
        raw(&[3, 0, 0xff, b'.', 4, b's', b'h', b'o', b'p', 0, 0, 1, 0, 1]),
        // Record counts at their maximum, and at zero.
        vec![0xab, 0xcd, 0, 0, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff, 0xff],
        vec![0xab, 0xcd, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0],
        build_query(WEB, 1, 1, [255, 255, 255], &[]),
    ]
}

/// Messages with unusual records after the question.
fn odd() -> Vec<Vec<u8>> {
    vec![
        // OPT records: duplicated, with a wrong length, among the answers, as a question, of a later version.
        build_query(WEB, 1, 1, [0, 0, 2], &[opt(1_232, 0, 0, &[]), opt(4_096, 0, 0, &[])].concat()),
        build_query(WEB, 1, 1, [0, 0, 1], &opt(1_232, 0, 0xffff, &COOKIE)),
        build_query(WEB, 1, 1, [0, 0, 1], &opt(1_232, 0, 12, &[0, 10, 0xff, 0xff, 1, 2, 3, 4, 5, 6, 7, 8])),
        build_query(WEB, 1, 1, [1, 0, 0], &opt(1_232, 0, 0, &[])),
        build_query(WEB, 41, 1, [0, 0, 0], &[]),
        build_query(WEB, 1, 1, [0, 0, 1], &opt(1_232, 1, 0, &[])),
        build_query(WEB, 1, 1, [0, 0, 1], &opt(0, 0, 0, &[])),
        build_query(WEB, 33, 1, [0, 0, 1], &opt(0xffff, 0, 0, &[])),
        // Cookies of the smallest and largest length, a client subnet, padding and keepalive.
        build_query(WEB, 1, 1, [0, 0, 1], &opt(1_232, 0, 4, &[0, 10, 0, 0])),
        build_query(WEB, 1, 1, [0, 0, 1], &opt(1_232, 0, 44, &[&[0, 10, 0, 40][..], &[7; 40]].concat())),
        build_query(WEB, 1, 1, [0, 0, 1], &opt(1_232, 0, 11, &[0, 8, 0, 7, 0, 9, 255, 255, 1, 2, 3])),
        build_query(WEB, 1, 1, [0, 0, 1], &opt(1_232, 0, 500, &[&[0, 12, 1, 0xf0][..], &[0; 496]].concat())),
        build_query(WEB, 1, 1, [0, 0, 1], &opt(1_232, 0, 8, &[0, 11, 0, 4, 1, 2, 3, 4])),
        // Signatures: TSIG and SIG(0), both empty.
        build_query(WEB, 1, 1, [0, 0, 1], &[0, 0, 250, 0, 255, 0, 0, 0, 0, 0, 0]),
        build_query(WEB, 1, 1, [0, 0, 1], &[0, 0, 24, 0, 255, 0, 0, 0, 0, 0, 0]),
        // Zone transfers: AXFR and IXFR.
        build_query("dunlin.internal", 252, 1, [0, 0, 0], &[]),
        build_query("dunlin.internal", 251, 1, [0, 1, 0], &build_query("", 6, 1, [0, 0, 0], &[])[HEADER..]),
    ]
}

/// The corpus: malformed messages, and valid queries of every kind.
fn corpus() -> Vec<Vec<u8>> {
    let mut corpus = [broken(), odd()].concat();
    for (at, value) in [(2, 0x28), (2, 0x20), (2, 0x78), (2, 0x81), (2, 0x03), (3, 0x7f), (3, 0xff)] {
        let mut odd = build_query(WEB, 1, 1, [0, 0, 0], &[]);
        odd[at] = value;
        corpus.push(odd);
    }
    for class in [0, 2, 3, 4, 254, 255] {
        corpus.push(build_query("version.bind", 16, class, [0, 0, 0], &[]));
    }
    let names = [
        "s0.shop",
        "s1.shop",
        "S11.SHOP",
        "s3.shop",
        "nope.shop",
        "shop",
        "",
        "node",
        "n1.node",
        "ns",
        "1.s3.shop",
        "_http._tcp.s3.shop",
        "_s3._tcp.shop",
        "nearest.s11.shop",
        "rr.s11.shop",
        "a.zone.s3.shop",
        "s3.shop.n1.node",
    ];
    for name in names {
        for kind in [1, 28, 33, 16, 2, 6, 64, 65, 255, 0, 999] {
            let whole = format!("{name}.dunlin.internal");
            corpus.push(build_query(&whole, kind, 1, [0, 0, 0], &[]));
            corpus.push(build_query(&whole, kind, 1, [0, 0, 1], &opt(1_232, 0, 0, &[])));
            corpus.push(build_query(&whole, kind, 1, [0, 0, 1], &opt(700, 0, 12, &COOKIE)));
        }
    }
    corpus.push(build_query("1.0.0.10.in-addr.arpa", 12, 1, [0, 0, 0], &[]));
    corpus.push(build_query("example.org", 1, 1, [0, 0, 0], &[]));
    corpus
}

/// The message for a case: a corpus entry, a mutated one, or random bytes.
fn message(rng: &mut Rng, seed: u64, corpus: &[Vec<u8>]) -> Vec<u8> {
    if let Some(plain) = usize::try_from(seed).ok().and_then(|case| corpus.get(case.wrapping_sub(1))) {
        return plain.clone();
    }
    if rng.below(50) == 0 {
        let length = rng.below(1_600);
        return (0..length).map(|_| u8::try_from(rng.below(256)).unwrap_or(0)).collect();
    }
    let mut bytes = rng.pick(corpus).cloned().unwrap_or_default();
    let other = rng.pick(corpus).cloned().unwrap_or_default();
    mutate(rng, &mut bytes, &other);
    bytes.truncate(1_600);
    bytes
}

/// Sends a message and then a valid query. Returns the replies that arrived before the valid query's answer.
fn answers(at: SocketAddr, bytes: &[u8], refuses: bool) -> Result<Vec<Vec<u8>>, String> {
    let context = |what: &'static str| move |error: std::io::Error| format!("{what}: {error}");
    let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0)).map_err(context("a socket"))?;
    socket.connect(at).map_err(context("a socket"))?;
    socket.set_read_timeout(Some(TIMEOUT)).map_err(context("a socket"))?;
    socket.send(bytes).map_err(context("sending"))?;
    let mut valid = build_query("s1.shop.dunlin.internal", 6, 1, [0, 0, 0], &[]);
    valid[0] = 0x5e;
    valid[1] = 0x11;
    socket.send(&valid).map_err(context("sending"))?;
    let mut before = Vec::new();
    let mut buffer = [0; 4_096];
    loop {
        let length = socket.recv(&mut buffer).map_err(context("no answer to a valid query after this message"))?;
        let answer = buffer.get(..length).unwrap_or_default();
        let asked = valid.get(HEADER..).unwrap_or_default();
        let is_for_valid = answer.starts_with(&[0x5e, 0x11])
            && (refuses || answer.get(HEADER..).is_some_and(|a| a.starts_with(asked)));
        if is_for_valid {
            return Ok(before);
        }
        before.push(answer.to_vec());
    }
}

/// The largest UDP answer that this query allows.
fn max_udp_size(question: &[u8]) -> usize {
    // The server ignores some things that hickory cannot parse, such as a client subnet of an unknown family.
    let Ok(message) = Message::from_vec(question) else { return MAX_PAYLOAD.into() };
    message.edns.map_or(MIN_PAYLOAD, |edns| edns.max_payload().clamp(MIN_PAYLOAD, MAX_PAYLOAD)).into()
}

/// Sends one query over TCP. Returns `None` if the server closes the connection, as it does if no answer is due.
fn by_tcp(at: SocketAddr, bytes: &[u8]) -> Result<Option<Vec<u8>>, String> {
    let ask = || -> std::io::Result<Vec<u8>> {
        let mut stream = TcpStream::connect(at)?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        let length = u16::try_from(bytes.len()).unwrap_or(u16::MAX).to_be_bytes();
        stream.write_all(&[&length[..], bytes].concat())?;
        let mut length = [0; 2];
        stream.read_exact(&mut length)?;
        let mut answer = vec![0; u16::from_be_bytes(length).into()];
        stream.read_exact(&mut answer)?;
        Ok(answer)
    };
    match ask() {
        Ok(answer) => Ok(Some(answer)),
        Err(error) if error.kind() == std::io::ErrorKind::WouldBlock => {
            Err("TCP: no answer, and the connection stays open".to_owned())
        }
        Err(_) => Ok(None),
    }
}

fn sorted(records: &[Record]) -> Vec<String> {
    let mut texts: Vec<String> = records.iter().map(|record| record.to_string().to_lowercase()).collect();
    texts.sort();
    texts
}

/// The response code and records of an answer, sorted and in lower case.
fn normalize(answer: &[u8]) -> Result<(u16, [Vec<String>; 3]), String> {
    let message = Message::from_vec(answer).map_err(|e| format!("an answer that cannot be read: {e}"))?;
    let m = &message;
    // `rr` names return a random instance each time.
    let is_drawn = m.queries.first().is_some_and(|query| query.name().to_string().to_lowercase().contains("rr."));
    let records = if is_drawn { Vec::new() } else { sorted(&m.answers) };
    let questions = m.queries.iter().map(|query| query.to_string().to_lowercase()).collect();
    Ok((m.metadata.response_code.into(), [questions, records, sorted(&m.authorities)]))
}

/// Runs one case.
pub(crate) fn case(seed: Seed) -> Result<(), String> {
    static CORPUS: OnceLock<Vec<Vec<u8>>> = OnceLock::new();
    let corpus = CORPUS.get_or_init(corpus);
    let mut rng = seed.rng();
    let bytes = message(&mut rng, seed.0, corpus);
    let servers = servers()?;
    check_query(&bytes, servers, rng.below(4) == 0).map_err(|why| format!("{why}; asked {bytes:?}"))?;
    if rng.below(4) == 0 {
        let payload = if rng.below(2) == 0 { MIN_PAYLOAD } else { MAX_PAYLOAD };
        // Each case uses its own name, so that it gets no answer cached by another case.
        let bytes = build_query(
            &format!("{:x}.example", seed.0),
            upstream::kind(&mut rng),
            1,
            [0, 0, 1],
            &opt(payload, 0, 0, &[]),
        );
        check_forwarded(&bytes, &servers.forwards).map_err(|why| format!("another zone: {why}; asked {bytes:?}"))?;
    }
    for server in [&servers.open, &servers.closed, &servers.forwards] {
        if server.answers().panics > 0 {
            return Err(format!("it made the full path panic; asked {bytes:?}"));
        }
    }
    Ok(())
}

fn address(server: &DnsServer) -> Result<SocketAddr, String> {
    server.addresses().first().copied().ok_or_else(|| "it listens nowhere".to_owned())
}

fn check_forwarded(bytes: &[u8], server: &DnsServer) -> Result<(), String> {
    let ask = || -> std::io::Result<Vec<u8>> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        socket.set_read_timeout(Some(TIMEOUT))?;
        socket.send_to(bytes, address(server).map_err(std::io::Error::other)?)?;
        let mut buffer = vec![0; usize::from(u16::MAX)];
        let length = socket.recv(&mut buffer)?;
        buffer.truncate(length);
        Ok(buffer)
    };
    let answer = ask().map_err(|e| format!("no answer: {e}"))?;
    let asked = bytes.get(HEADER..bytes.len() - opt(0, 0, 0, &[]).len()).unwrap_or_default();
    let is_answer = answer.starts_with(&bytes[..2]) && answer.get(HEADER..).is_some_and(|a| a.starts_with(asked));
    if !is_answer || answer.len() > max_udp_size(bytes) {
        return Err(format!("the answer does not match the query or is too long: {answer:?}"));
    }
    normalize(&answer).map(drop)
}

fn check_query(bytes: &[u8], servers: &Servers, with_tcp: bool) -> Result<(), String> {
    let open = address(&servers.open)?;
    let closed = address(&servers.closed)?;
    let given = answers(open, bytes, false)?;
    if given.len() > 1 {
        return Err(format!("{} answers", given.len()));
    }
    for answer in &given {
        let is_answer = answer.len() >= HEADER && answer[..2] == bytes[..2] && answer[2] & 0x80 != 0;
        if !is_answer {
            return Err(format!("the answer does not match the query: {answer:?}"));
        }
        if answer.len() > max_udp_size(bytes) {
            return Err(format!("{} bytes, where {} may be sent", answer.len(), max_udp_size(bytes)));
        }
        normalize(answer)?;
    }
    for refusal in answers(closed, bytes, true)? {
        if refusal.len() > bytes.len() {
            return Err(format!("a refused client got {} bytes for {}", refusal.len(), bytes.len()));
        }
    }
    let mut unusual = bytes.to_vec();
    if let Some(flags) = unusual.get_mut(3) {
        *flags |= Z;
    }
    if with_tcp
        && let [answer] = &given[..]
        && answer[2] & TC == 0
        && let Some(whole) = by_tcp(open, &unusual)?
        && normalize(answer)? != normalize(&whole)?
    {
        return Err(format!("UDP and TCP differ: {answer:?} and {whole:?}"));
    }
    Ok(())
}
