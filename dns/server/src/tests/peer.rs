//! Differential tests: Knot and NSD serve the same zone, and every section and flag is compared over UDP and TCP.
//!
//! The permitted differences are:
//!
//! - ANY: dunlin answers with one type (RFC 8482 section 4.1) and no additional records, the others with all types or a
//!   different one. They are queried for the type that dunlin chose, and for ANY only if it chose none.
//! - `localhost` and each reverse name are separate zones. They are not exported, so the test builds them from dunlin's
//!   answers. Names below reverse names are not queried, because dunlin refuses them.
//! - Names with `rr`, and ports and slots below `nearest`, labels and nodes, are not exported and not queried.
//! - Ports of a service or slot without instances are unknown. dunlin answers NODATA and exports none.
//! - Additional records are each server's choice. dunlin's must be in the zone, and must hold the addresses of all
//!   targets, or nothing if those do not fit.
//! - The authority section has no NS records. Knot adds none, and NSD is configured not to (`minimal-responses`).
//! - Truncated answers (TC) may hold different records.
//! - Each server advertises its own EDNS payload size.
//! - Class ANY: Knot is authoritative, but dunlin and NSD are not (RFC 1035 section 6.2). NSD also omits the SOA of a
//!   negative answer.
//! - All servers refuse other classes. For some of them NSD does not repeat the question.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    DnsPolicy, NodeName, Protocol, PublishedPort, Reach, RevisionId, ServiceKey, ServiceKind, ServiceName, Slot,
    StackName,
};
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_names::{Answer, Data, Fqdn, Instance, NameChange, QueryType, ServiceInfo, reverse};
use dunlin_test_host::wait::until_async;
use hickory_proto::rr::{RData, Record};
use tokio::net::UdpSocket;

use crate::DnsServer;
use crate::tests::clients::{Daemon, Folder, free_port, has};
use crate::tests::wire::*;

/// The query types to test, including some that the zone has no records of.
const TYPES: [u16; 13] = [A, AAAA, SRV, SOA, ANY, 2, 12, 16, 5, 15, 64, 65, 999];
/// Names outside all zones: ancestors, siblings and unrelated names.
const OUTSIDE: [&str; 6] = ["", "internal", "dunlin.example", "arpa", "0.0.10.in-addr.arpa", "99.0.0.10.in-addr.arpa"];
/// The query classes, weighted towards IN.
const CLASSES: [u16; 16] = [1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, 1, CHAOS, HESIOD, ANY_CLASS];
const CHAOS: u16 = 3;
const HESIOD: u16 = 4;
const ANY_CLASS: u16 = 255;
/// Names whose ports are all exported. The last stack has no UDP port.
const WHOLE: [&str; 6] = ["web.shop", "site.shop", "2.web.shop", "resolver.blog", "blog", "mail"];

fn node(n: u8) -> NodeId {
    NodeId([n; 16])
}

/// IPv4 for the first three nodes, and IPv6 for the others.
fn address_of(n: u8) -> IpAddr {
    if n < 4 { IpAddr::from([10, 0, 0, n]) } else { IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, n.into())) }
}

/// The second address. Only node 3 has both families.
fn second_of(n: u8) -> Option<IpAddr> {
    (n == 3).then(|| IpAddr::V6(Ipv6Addr::new(0xfd00, 0, 0, 0, 0, 0, 0, 0x33)))
}

fn on(n: u8, slot: Slot, ports: &[(&str, Protocol, u16)]) -> Instance {
    let port = |(at, (name, protocol, inner)): (usize, &(&str, Protocol, u16))| PublishedPort {
        name: (*name).to_owned(),
        protocol: *protocol,
        inner: *inner,
        outer: 8_000 + u16::from(n) * 10 + u16::try_from(at).unwrap(),
        reach: Reach::Cluster,
    };
    let ports = ports.iter().enumerate().map(port).collect();
    Instance {
        slot,
        node: node(n),
        is_suspect: false,
        revision: RevisionId(1 + u64::from(n % 2)),
        address: address_of(n),
        second: second_of(n),
        ports,
    }
}

fn texts(all: &[(&str, &str)]) -> BTreeMap<String, String> {
    all.iter().map(|(key, value)| ((*key).to_owned(), (*value).to_owned())).collect()
}

/// Five nodes of both families in three zones, and services of every kind. The services cover TCP and UDP ports, HTTPS,
/// labels, a replica that is moving, more addresses than a datagram holds, no instances, no ports, own addresses, the
/// longest possible name, and fewer instances than desired.
fn world() -> Vec<NameChange> {
    use Protocol::{Tcp, Udp};
    let number = |n: u8| Slot::Number(n.into());
    let host = |n: u8| NameChange::Node {
        node: node(n),
        name: NodeName::new(&format!("n{n}")).unwrap(),
        address: Some(address_of(n)),
        second: second_of(n),
        labels: texts(&[("zone", ["a", "b", "c"][usize::from(n) % 3]), ("dns-weight", ["1", "5"][usize::from(n) % 2])]),
    };
    let service = |stack: &str, service: &str, kind, instances| NameChange::Service {
        service: ServiceKey { stack: StackName::new(stack).unwrap(), service: ServiceName::new(service).unwrap() },
        about: ServiceInfo {
            kind,
            labels: BTreeMap::from([
                (RevisionId(1), texts(&[("version", "1"), ("say", "a \"b\" \\ ü"), ("dns-alpn", "h2,h3")])),
                (RevisionId(2), texts(&[("version", "2"), ("canary", ""), ("dns-priority", "3")])),
            ]),
            naming: DnsPolicy { ttl: 5 },
            replicas: if kind == ServiceKind::Service { 4 } else { 0 },
        },
        instances,
    };
    let web = [("http", Tcp, 80), ("admin", Tcp, 9_000)];
    let mut own = vec![on(1, number(1), &web), on(2, number(2), &web)];
    own.iter_mut().enumerate().for_each(|(at, instance)| {
        instance.address = [IpAddr::from([172, 17, 0, 2]), "fd00:17::2".parse().unwrap()][at];
    });
    let moved = [(1, 1), (2, 2), (2, 3), (3, 4)].map(|(slot, n)| on(n, number(slot), &web)).to_vec();
    // One HTTPS port is named, and the other is an unnamed port 443.
    let https = |n: u8| if n.is_multiple_of(2) { ("https", Tcp, 8_443) } else { ("443", Tcp, 443) };
    let site = [1, 2, 4, 5].map(|n| on(n, number(n), &[https(n), ("http", Tcp, 80)])).to_vec();
    let global = (1..=4).map(|n| on(n, Slot::Node(node(n)), &[("dns", Udp, 53), ("dns-tcp", Tcp, 53)])).collect();
    let big = (1..=90).map(|n| Instance { address: IpAddr::from([10, 9, 0, n]), ..on(n % 5 + 1, number(n), &web) });
    let services = [
        service("shop", "web", ServiceKind::Service, moved),
        service("shop", "site", ServiceKind::Service, site),
        service("shop", "idle", ServiceKind::Service, vec![]),
        service("shop", "worker", ServiceKind::Job, vec![on(3, number(1), &[])]),
        service("shop", "own", ServiceKind::Service, own),
        service("shop", "big", ServiceKind::Service, big.collect()),
        service("shop", &"l".repeat(63), ServiceKind::Service, vec![on(1, number(1), &web)]),
        service("blog", "web", ServiceKind::Service, vec![on(5, number(1), &web)]),
        service("blog", "resolver", ServiceKind::Global, global),
        service("blog", "nightly", ServiceKind::Cron, vec![on(4, Slot::Run(1_764_558_000, 1), &web)]),
        service("mail", "smtp", ServiceKind::Service, vec![on(2, number(1), &[("smtp", Tcp, 25)])]),
    ];
    (1..=5).map(host).chain(services).collect()
}

/// Starts dunlin's server with that zone, as node 1.
async fn served() -> (DnsServer, SocketAddr) {
    let mut config = config();
    config.here = Some(node(1));
    let server = DnsServer::start(config).unwrap();
    server.apply(&world());
    server.set_name_servers((1..=5).flat_map(|n| [Some(address_of(n)), second_of(n)]).flatten().collect());
    let at = server.addresses()[0];
    (server, at)
}

/// The zone files for the other server: the main zone, `localhost`, and one per address with a PTR record.
fn zones(server: &DnsServer) -> Vec<(String, String)> {
    let zone = server.zone();
    let whole: String = zone.export().iter().map(|record| format!("{record}\n")).collect();
    let zone_file = |name: &Fqdn| {
        let types = [QueryType::Soa, QueryType::Ns, QueryType::Ptr, QueryType::A, QueryType::Aaaa];
        let records = types.map(|wanted| match zone.answer(name, wanted, &mut Seed(1).rng()) {
            Answer::Found { answers, .. } => answers.iter().map(|record| format!("{record}\n")).collect::<String>(),
            Answer::NoData(_) => String::new(),
            other => panic!("{name} leads to {other:?}"),
        });
        records.concat()
    };
    let localhost = ["localhost", "*.localhost"].map(|name| zone_file(&Fqdn::parse(name))).concat();
    let own = ["172.17.0.2", "fd00:17::2"].map(|ip| ip.parse().unwrap());
    let addresses = (1..=5).flat_map(|n| [Some(address_of(n)), second_of(n)]).flatten().chain(own);
    let back = addresses.map(reverse).map(|name| (name.to_string().trim_end_matches('.').to_owned(), zone_file(&name)));
    [("dunlin.internal".to_owned(), whole), ("localhost".to_owned(), localhost)].into_iter().chain(back).collect()
}

fn sorted(records: &[Record]) -> Vec<String> {
    let mut texts: Vec<String> = records.iter().map(|record| record.to_string().to_lowercase()).collect();
    texts.sort();
    texts.dedup();
    texts
}

fn pick<'a, T>(rng: &mut Rng, from: &'a [T]) -> &'a T {
    rng.pick(from).expect("not empty")
}

/// Starts a third-party server and waits until it serves the zone. Dropping the daemon kills it.
async fn peer(program: &str, args: &[&str], port: u16) -> (Daemon, SocketAddr) {
    let daemon = Daemon::start(program, args);
    let at = SocketAddr::from(([127, 0, 0, 1], port));
    let probe = async || {
        // Use a new socket per query, so that a late answer is not mistaken for the next one.
        let socket = client().await;
        let asked = socket.send_to(&Query::of("dunlin.internal", SOA).bytes(), at).await;
        let mut buffer = [0; 1_500];
        let read = tokio::time::timeout(Duration::from_millis(200), socket.recv(&mut buffer)).await;
        let is_up = asked.is_ok() && read.is_ok_and(|read| read.is_ok()) && buffer[3] & 15 == 0;
        if is_up { Ok(()) } else { Err(format!("{program} {args:?} does not serve the zone")) }
    };
    until_async(program, Duration::from_secs(30), probe).await;
    (daemon, at)
}

#[tokio::test]
async fn answers_match_knot_with_the_same_zone() {
    if !has("answers_match_knot_with_the_same_zone", "knotd") {
        return;
    }
    let folder = Folder::new("knot");
    let (server, at) = served().await;
    let port = free_port();
    let mut config = format!(
        "server:\n  rundir: {0}\n  listen: 127.0.0.1@{port}\ndatabase:\n  storage: {0}\nzone:\n",
        folder.0.display()
    );
    for (name, text) in zones(&server) {
        let _infallible = write!(
            config,
            "  - domain: {name}\n    file: {}\n    zonefile-sync: -1\n    journal-content: none\n",
            folder.write(&name, &text)
        );
    }
    let (_knot, peer) = peer("knotd", &["-c", &folder.write("knot.conf", &config)], port).await;
    compare(&server, at, peer).await;
}

#[tokio::test]
async fn answers_match_nsd_with_the_same_zone() {
    if !has("answers_match_nsd_with_the_same_zone", "nsd") {
        return;
    }
    let folder = Folder::new("nsd");
    let (server, at) = served().await;
    let port = free_port();
    let mut config = format!(
        "server:\n  ip-address: 127.0.0.1@{port}\n  username: \"\"\n  chroot: \"\"\n  database: \"\"\n  pidfile: \"{0}/pid\"\n  \
         xfrdfile: \"{0}/xfrd\"\n  zonelistfile: \"{0}/list\"\n  zonesdir: \"{0}\"\n  xfrdir: \"{0}\"\n  rrl-ratelimit: 0\n  \
         minimal-responses: yes\n\
         remote-control:\n  control-enable: no\n",
        folder.0.display()
    );
    for (name, text) in zones(&server) {
        let _infallible = write!(config, "zone:\n  name: {name}\n  zonefile: {}\n", folder.write(&name, &text));
    }
    let (_nsd, peer) = peer("nsd", &["-d", "-c", &folder.write("nsd.conf", &config)], port).await;
    compare(&server, at, peer).await;
}

/// The record's lowercase target name, if it has one.
fn target(record: &Record) -> Option<String> {
    let name = match &record.data {
        RData::SRV(srv) => &srv.target,
        RData::SVCB(svcb) => &svcb.target_name,
        RData::HTTPS(https) => &https.0.target_name,
        RData::NS(host) => &host.0,
        _ => return None,
    };
    Some(name.to_string().to_lowercase())
}

async fn compare(server: &DnsServer, at: SocketAddr, peer: SocketAddr) {
    let records = server.zone().export();
    let ours = client().await;
    let theirs = client().await;
    let known: BTreeSet<(String, IpAddr)> = records
        .iter()
        .filter_map(|record| match record.data {
            Data::Address(address) => Some((record.name.to_string(), address)),
            _ => None,
        })
        .collect();
    let mut names: Vec<String> = records.iter().map(|record| record.name.to_string()).collect();
    names.dedup();
    let apart = zones(server).into_iter().skip(1).map(|(name, _)| name);
    let apart: Vec<String> = apart.chain(["db.localhost".to_owned(), "x.y.localhost".to_owned()]).collect();
    let mut rng = Seed(8).rng();
    let mut seen = BTreeMap::<(u16, u16), u32>::new();
    for round in 0..7_000 {
        let query = question(&mut rng, &names, &apart);
        // ANY uses TCP, because over UDP the other server may truncate an answer that dunlin does not.
        let is_tcp = query.kind == ANY || rng.below(4) == 0;
        let ask = async |socket: &UdpSocket, server, query: &Query| match is_tcp {
            true => tcp(server, query).await,
            false => exchange(socket, server, &query.bytes()).await,
        };
        let a = ask(&ours, at, &query).await;
        let chosen = a.message.answers.first().filter(|_| query.kind == ANY).map(|record| record.record_type().into());
        let b = ask(&theirs, peer, &Query { kind: chosen.unwrap_or(query.kind), ..query.clone() }).await;
        let Query { name, kind, class, flags, .. } = &query;
        let asked = format!("round {round}: {name} type {kind} class {class} flags {flags:04x} tcp {is_tcp}");
        let is_any_class = *class == ANY_CLASS;
        let flags = if is_any_class { b.flags() & !AA } else { b.flags() };
        assert_eq!((a.code(), a.flags()), (b.code(), flags), "{asked}\n{}\n{}", a.message, b.message);
        let is_repeated = a.message.queries == b.message.queries || *class == HESIOD && b.message.queries.is_empty();
        assert!(chosen.is_some() || is_repeated, "{asked}\n{}\n{}", a.message, b.message);
        if a.flags() & TC == 0 {
            assert_eq!(sorted(&a.message.answers), sorted(&b.message.answers), "{asked}");
            let actual = sorted(&a.message.authorities);
            let expected = sorted(&b.message.authorities);
            assert!(actual == expected || is_any_class && expected.is_empty(), "{asked}: {actual:?} for {expected:?}");
        }
        let glue = a.message.additionals.iter().map(|record| {
            let address = record.data.ip_addr().unwrap_or_else(|| panic!("{asked}: {record}"));
            (record.name.to_string().to_lowercase(), address)
        });
        let glue: BTreeSet<(String, IpAddr)> = glue.collect();
        let targets: BTreeSet<String> = a.message.answers.iter().filter_map(target).collect();
        let wanted: BTreeSet<_> = known.iter().filter(|(name, _)| targets.contains(name)).cloned().collect();
        let may_lack = !is_tcp || query.kind == ANY;
        assert!(glue == wanted || glue.is_empty() && may_lack, "{asked}: {glue:?} for {wanted:?}");
        let edns = |reply: &Reply| {
            reply.message.edns.as_ref().map(|edns| (edns.version(), edns.flags().dnssec_ok, edns.flags().z))
        };
        assert_eq!(edns(&a), edns(&b), "{asked}");
        *seen.entry((query.kind, if a.shape().1[0] > 0 { 0 } else { 1 + a.code() })).or_default() += 1;
    }
    // Every type must have produced records, NODATA, NXDOMAIN and REFUSED at least once.
    for kind in TYPES.into_iter().filter(|kind| ![5, 15, 999].contains(kind)) {
        assert!([0, 1, 4, 6].iter().all(|how| seen.contains_key(&(kind, *how))), "type {kind}: {seen:?}");
    }
}

fn question(rng: &mut Rng, names: &[String], apart: &[String]) -> Query {
    let mut name = pick(rng, names).clone();
    match rng.below(8) {
        0 => name = format!("{}.{name}", pick(rng, &["nope", "x.y", "_x"])),
        1 => name = name.split_once('.').map_or(String::new(), |(_, above)| above.to_owned()),
        2 => name = name.to_uppercase(),
        3 => name = format!("{}dunlin.internal", pick(rng, &["none1.shop.", "none2.shop.", ""])),
        4 => {
            let port = pick(rng, &["_udp", "_tcp", "_nosuch._tcp", "_http._udp", "_1._https", "_dns._udp", "_80._tcp"]);
            name = format!("{port}.{}.dunlin.internal", pick(rng, &WHOLE));
        }
        5 => name = pick(rng, apart).clone(),
        6 => name = (*pick(rng, &OUTSIDE)).to_owned(),
        _ => {}
    }
    let flags = *pick(rng, &[0, RD, CD, RD | CD, AD, Z]);
    let query = Query { class: *pick(rng, &CLASSES), ..Query::of(&name, *pick(rng, &TYPES)).flags(flags) };
    match rng.below(3) {
        0 => query,
        1 => query.edns(Edns { payload: *pick(rng, &[512, 900, 1_232, 4_096]), ..Edns::default() }),
        _ => query.edns(Edns { payload: 1_232, flags: 0x8000, ..Edns::default() }),
    }
}
