//! The public zone: its answers, and that a stranger gets nothing else.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::time::Instant;

use dunlin_gossip::rng::Seed;
use dunlin_names::Fqdn;
use tokio::net::UdpSocket;

use crate::cookie::CookieStatus;
use crate::limits::{Buckets, StrangerBuckets};
use crate::listen::new_shared;
use crate::tests::wire::*;
use crate::udp::Worker;
use crate::{DnsConfig, DnsServer, LookupType, PublicZone, look_up};

const NS: u16 = 2;
const HTTPS: u16 = 65;
const AXFR: u16 = 252;
const CAA: u16 = 257;
const REFUSED: u16 = 5;
const ZONE: &str = "in.example.com";

fn zone(entries: u8, listener: SocketAddr) -> PublicZone {
    PublicZone {
        origin: Fqdn::parse(ZONE),
        addresses: (1..=entries).map(|n| IpAddr::from([198, 51, 100, n])).collect(),
        servers: vec![Fqdn::parse("ns-198-51-100-1.example.com")],
        listeners: vec![listener],
        trusted: vec!["127.0.0.1/32".parse().unwrap(), "10.0.0.9/32".parse().unwrap()],
    }
}

/// Starts a server to which every client is a stranger.
async fn serve_strangers(entries: u8) -> (DnsServer, SocketAddr) {
    let (mut server, at) = started(DnsConfig { allow: Vec::new(), ..config() }).await;
    server.set_public_zone(Some(zone(entries, at))).unwrap();
    (server, at)
}

#[tokio::test]
async fn every_name_in_the_zone_has_all_entries_in_the_letter_case_of_the_query() {
    let (_server, at) = serve_strangers(3).await;
    for name in [ZONE, "a.B.iN.eXample.COM"] {
        let query = Query::of(name, A);
        for reply in [udp(at, &query).await, tcp(at, &query).await] {
            assert_eq!(reply.shape(), (0, [3, 0, 0]));
            assert_eq!(reply.flags(), QR | AA);
            assert_eq!(reply.message.answers[0].ttl, 5);
            assert_eq!(reply.message.answers[0].name.to_ascii(), format!("{name}."));
        }
    }
}

#[tokio::test]
async fn only_the_apex_has_soa_and_ns_and_other_types_get_nodata() {
    let (_server, at) = serve_strangers(3).await;
    for kind in [SOA, NS] {
        assert_eq!(udp(at, &Query::of(ZONE, kind)).await.shape(), (0, [1, 0, 0]), "{kind}");
    }
    for kind in [SOA, NS, AAAA, HTTPS, CAA] {
        assert_eq!(udp(at, &Query::of("www.in.example.com", kind)).await.shape(), (0, [0, 1, 0]), "{kind}");
    }
}

#[tokio::test]
async fn answer_stays_small_with_many_entries() {
    let (_server, at) = serve_strangers(200).await;
    for kind in [A, ANY] {
        assert_eq!(udp(at, &Query::of(ZONE, kind)).await.shape(), (0, [8, 0, 0]));
    }
}

#[tokio::test]
async fn stranger_gets_no_other_name_and_no_transfer() {
    let (_server, at) = serve_strangers(3).await;
    for (name, kind) in [(WEB, A), ("example.com", A), ("login.example.com", A), (ZONE, AXFR)] {
        let query = Query::of(name, kind).flags(RD);
        let reply = udp(at, &query).await;
        assert_eq!(reply.shape(), (REFUSED, [0, 0, 0]), "{name}");
        assert!(reply.bytes.len() <= query.bytes().len(), "{name}");
    }
}

#[tokio::test]
async fn address_that_is_opened_for_the_zone_serves_nothing_else_to_a_private_client() {
    let (mut server, internal) = server().await;
    let public = SocketAddr::from(([127, 0, 0, 2], internal.port()));
    server.set_public_zone(Some(zone(2, public))).unwrap();

    assert_eq!(udp(public, &Query::of(ZONE, A)).await.shape(), (0, [2, 0, 0]));
    assert_eq!(udp(public, &Query::of(WEB, A)).await.code(), REFUSED);
    assert_eq!(tcp(public, &Query::of(WEB, A)).await.code(), REFUSED);
    assert_eq!(udp(internal, &Query::of(WEB, A)).await.shape(), (0, [2, 0, 0]));
    assert_eq!(server.public_listeners(), [public]);

    server.set_public_zone(None).unwrap();
    assert!(server.public_listeners().is_empty());
}

#[tokio::test]
async fn removed_zone_is_refused() {
    let (mut server, at) = serve_strangers(3).await;
    server.set_public_zone(None).unwrap();
    assert_eq!(udp(at, &Query::of(ZONE, A)).await.code(), REFUSED);
}

#[tokio::test]
async fn lookup_reads_addresses_and_name_servers() {
    let (_server, at) = serve_strangers(1).await;
    assert_eq!(look_up(at, ZONE, LookupType::A).await.unwrap().addresses, [IpAddr::from([198, 51, 100, 1])]);
    assert_eq!(look_up(at, ZONE, LookupType::Ns).await.unwrap().servers, ["ns-198-51-100-1.example.com"]);
}

#[tokio::test]
async fn private_client_gets_only_the_zone_unless_it_is_trusted() {
    let (mut server, at) = server().await;
    let laptop = UdpSocket::bind("127.0.0.3:0").await.unwrap();
    server.set_public_zone(Some(zone(3, at))).unwrap();

    let internal = Query::of(WEB, A);
    assert_eq!(exchange(&laptop, at, &Query::of(ZONE, A).flags(RD).bytes()).await.shape(), (0, [3, 0, 0]));
    assert_eq!(exchange(&laptop, at, &internal.bytes()).await.code(), REFUSED);
    assert_eq!(udp(at, &internal).await.shape(), (0, [2, 0, 0]));
    assert_eq!(server.list_refused_clients(), [laptop.local_addr().unwrap().ip()]);

    server.set_public_zone(None).unwrap();
    assert_eq!(exchange(&laptop, at, &internal.bytes()).await.shape(), (0, [2, 0, 0]));
    assert!(server.list_refused_clients().is_empty());
}

#[tokio::test]
async fn load_balancer_that_brings_resolvers_is_not_listed_as_refused() {
    let (mut server, at) = server().await;
    let balancer = UdpSocket::bind("127.0.0.3:0").await.unwrap();
    server.set_public_zone(Some(zone(3, at))).unwrap();

    assert_eq!(exchange(&balancer, at, &Query::of(ZONE, A).bytes()).await.shape(), (0, [3, 0, 0]));
    assert_eq!(exchange(&balancer, at, &Query::of("example.org", A).flags(RD).bytes()).await.code(), REFUSED);
    assert!(server.list_refused_clients().is_empty());
}

/// The test calls a worker directly, because loopback clients are never limited.
#[tokio::test]
async fn stranger_over_its_rate_must_use_tcp_unless_it_has_a_cookie() {
    let listener = SocketAddr::from(([127, 0, 0, 1], 53));
    let (shared, tally) = new_shared(&config());
    let mut worker = Worker {
        listener,
        shared: Arc::clone(&shared),
        tally,
        buckets: Buckets::new(None, BTreeSet::new(), 1),
        strangers: StrangerBuckets::new(1, 1),
        rng: Seed(1).rng(),
    };
    let now = Instant::now();
    let mut count_answers = |query: &Query, client: IpAddr| {
        (0..80).filter(|_| !worker.limits_stranger(&query.bytes(), client, now)).count()
    };
    let stranger = IpAddr::from([203, 0, 113, 9]);
    let plain = Query::of(ZONE, NS);
    assert_eq!(count_answers(&plain, stranger), 80, "without a zone, no reply exceeds its query");

    shared.public.store(Some(Arc::new(zone(3, listener))));
    assert_eq!(count_answers(&plain, stranger), 50);
    assert_eq!(count_answers(&plain, IpAddr::from([10, 0, 0, 9])), 80);

    let CookieStatus::Unverified(part) = shared.cookies.verify(&[7; 8], stranger) else { panic!("a client cookie") };
    let cookie = shared.cookies.option(part, stranger);
    let mut options = vec![0, 10, 0, u8::try_from(cookie.len()).unwrap()];
    options.extend(cookie);
    assert_eq!(count_answers(&plain.edns(Edns { options, ..Edns::default() }), stranger), 80);
}
