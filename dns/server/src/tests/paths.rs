//! Unit tests of the server, including a differential test that the quick path answers exactly like the full path.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    DnsPolicy, NodeName, Protocol, PublishedPort, Reach, RevisionId, ServiceKey, ServiceName, Slot, StackName,
};
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_names::{Instance, MAX_PAYLOAD, MIN_PAYLOAD, NameChange, ServiceInfo, Zone};
use hickory_proto::op::Message;
use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::cookie::Cookies;
use crate::limits::{ConcurrencyLimit, private_networks};
use crate::listen::TCP_IDLE;
use crate::recent::Recent;
use crate::reply::{Client, Reply, Shared, has_valid_cookie, redirect_to_tcp, reply};
use crate::tally::Tally;
use crate::tcp::{MAX_FULL_PATH, Tcp};

/// Bytes of a header.
const HEADER: usize = 12;
/// The TC flag in the header's third byte.
const TC: u8 = 0x02;

/// A zone of services with 0 to 90 instances of both families, some without ports and some on suspect nodes. The first
/// service has more addresses than fit into a datagram.
fn zone(rng: &mut Rng) -> Zone {
    let mut zone = Zone::new("dunlin.internal", "c", 1).seen_from(NodeId([1; 16]));
    for n in 0..4 {
        zone.apply(&NameChange::Node {
            node: NodeId([n; 16]),
            name: NodeName::new(&format!("n{n}")).unwrap(),
            address: Some(IpAddr::from([10, 0, 0, n])),
            second: None,
            labels: BTreeMap::from([("zone".to_owned(), "a".to_owned())]),
        });
    }
    for n in 0..40 {
        let service = ServiceKey {
            stack: StackName::new(["shop", "a-very-long-name-of-a-stack-indeed", "x"][n % 3]).unwrap(),
            service: ServiceName::new(&format!("s{n}")).unwrap(),
        };
        let count = rng.below(if n % 8 == 0 { 90 } else { 4 });
        let mut instances: Vec<Instance> = (0..count).map(|i| instance(rng, i)).collect();
        if n == 0 {
            let mut rng = Seed(8).rng();
            instances.extend((count..400).map(|i| instance(&mut rng, i)));
        }
        let about = ServiceInfo { naming: DnsPolicy { ttl: [1, 0, 30, 3_600][n % 4] }, ..ServiceInfo::default() };
        zone.apply(&NameChange::Service { about, service, instances });
    }
    zone
}

fn instance(rng: &mut Rng, slot: u64) -> Instance {
    let draw = rng.below(60_000);
    let address = match rng.below(3) {
        0 => IpAddr::V6(Ipv6Addr::from(u128::from(draw))),
        _ => IpAddr::from([10, 1, u8::try_from(draw % 200).unwrap(), u8::try_from(draw / 300).unwrap()]),
    };
    let port =
        PublishedPort { name: "http".into(), protocol: Protocol::Tcp, inner: 80, outer: 1, reach: Reach::Cluster };
    let ports = if rng.below(5) == 0 { vec![] } else { vec![port] };
    Instance {
        slot: Slot::Number(u32::try_from(slot).unwrap()),
        node: NodeId([1; 16]),
        is_suspect: draw.is_multiple_of(3),
        revision: RevisionId(1),
        address,
        second: address
            .is_ipv4()
            .then(|| Ipv6Addr::from(u128::from(draw / 3)).into())
            .filter(|_| draw.is_multiple_of(4)),
        ports,
    }
}

fn question(rng: &mut Rng) -> Vec<u8> {
    let services = ["s0", "s1", "S2", "s3", "s5", "s8", "S16", "nope", "_tcp", "nearest"];
    let stacks = ["shop", "SHOP", "a-very-long-name-of-a-stack-indeed", "x", "node"];
    let tails = ["dunlin.internal", "DUNLIN.internal", "example.org", "internal"];
    let mut pick = |from: &[&str]| from[usize::try_from(rng.below(from.len() as u64)).unwrap()].to_owned();
    let name = format!("{}.{}.{}", pick(&services), pick(&stacks), pick(&tails[..]));
    let mut bytes = vec![1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0];
    bytes[2] = u8::from(rng.below(2) == 0);
    bytes[3] = [0, 0x10, 0x20, 0x30, 0x40][usize::try_from(rng.below(5)).unwrap()];
    for label in name.split('.') {
        bytes.push(u8::try_from(label.len()).unwrap());
        bytes.extend_from_slice(label.as_bytes());
    }
    bytes.extend_from_slice(&[0, 0, [1, 28, 33, 255][usize::try_from(rng.below(4)).unwrap()], 0, 1]);
    if rng.below(2) == 0 {
        let payload = [0, 512, 600, 1_232, 4_096][usize::try_from(rng.below(5)).unwrap()];
        bytes.extend_from_slice(&[0, 0, 41]);
        bytes.extend_from_slice(&u16::to_be_bytes(payload));
        bytes.extend_from_slice(&[0, 0, [0, 0x80][usize::try_from(rng.below(2)).unwrap()], 0, 0, 0]);
        bytes[11] = 1;
    }
    // Corrupt one byte in a quarter of the queries.
    if rng.below(4) == 0 {
        let at = usize::try_from(rng.below(bytes.len() as u64)).unwrap();
        bytes[at] = u8::try_from(rng.below(256)).unwrap();
    }
    if rng.below(16) == 0 {
        bytes.truncate(usize::try_from(rng.below(bytes.len() as u64)).unwrap());
    }
    if rng.below(16) == 0 {
        bytes.extend_from_slice(&[0; 3]);
    }
    bytes
}

/// Normalizes an answer, so that record order and letter case do not matter (RFC 4343).
fn plain(bytes: &[u8]) -> (Vec<u8>, [Vec<String>; 4], Option<String>) {
    let message = Message::from_vec(bytes).unwrap();
    let sorted = |records: &[hickory_proto::rr::Record]| {
        let mut texts: Vec<String> = records.iter().map(|record| record.to_string().to_lowercase()).collect();
        texts.sort();
        texts
    };
    let queries = message.queries.iter().map(ToString::to_string).collect();
    let edns = message.edns.as_ref().map(ToString::to_string);
    let m = &message;
    (bytes[..12].to_vec(), [queries, sorted(&m.answers), sorted(&m.authorities), sorted(&m.additionals)], edns)
}

/// Compares two truncated answers. They may hold different subsets of the records, and the quick path may fit more.
fn is_cut_alike(quick: &[u8], full: &[u8], whole: &[u8]) -> bool {
    let [(some, quick), (least, full)] = [quick, full].map(|bytes| {
        let (mut header, mut sections, edns) = plain(bytes);
        header[6..8].fill(0);
        (std::mem::take(&mut sections[1]), (header, sections, edns))
    });
    let all = BTreeSet::from_iter(plain(whole).1[1].clone());
    let count = some.len();
    let some = BTreeSet::from_iter(some);
    quick == full && some.len() == count && some.is_subset(&all) && (least.len()..all.len()).contains(&count)
}

/// The maximum UDP answer size for this query.
fn most(question: &[u8]) -> usize {
    let edns = Message::from_vec(question).unwrap().edns;
    edns.map_or(MIN_PAYLOAD, |edns| edns.max_payload().clamp(MIN_PAYLOAD, MAX_PAYLOAD)).into()
}

pub(crate) const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

pub(crate) fn shared(zone: Zone, rng: &mut Rng) -> Shared {
    Shared {
        hold_until: Instant::now(),
        pool_listener: None,
        zone: ArcSwap::from_pointee(zone),
        network: arc_swap::ArcSwapOption::empty(),
        public: arc_swap::ArcSwapOption::empty(),
        negatives_from: Instant::now().into(),
        allow: private_networks(),
        refusals: crate::refusals::Refusals::default(),
        cookies: Cookies::new(rng),
        forwarder: OnceLock::new(),
        clients: crate::clients::Clients::new(Arc::default(), Seed(1), Arc::default()),
        workload_port: 53,
        queries: Recent::default(),
        misses: Recent::default(),
        relays: ConcurrencyLimit::new(1, 1),
        silent_nodes: Mutex::default(),
        panics: AtomicU64::new(0),
        full_path_permits: Arc::new(Semaphore::new(MAX_FULL_PATH)),
    }
}

#[tokio::test]
async fn slow_tcp_query_does_not_block_the_quick_path() {
    let mut rng = Seed(9).rng();
    let shared = Arc::new(shared(zone(&mut rng), &mut rng));
    let tcp = Tcp { shared: Arc::clone(&shared), tally: Arc::default(), idle: TCP_IDLE, seed: Seed(1) };
    let client = Client { address: LOOPBACK, listener: LOOPBACK, port: 53, is_tcp: true };
    let [a, srv] = [1, 33].map(|kind| {
        let name = b"\x02s0\x04shop\x06dunlin\x08internal\0";
        [&[1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0][..], name, &[0, kind, 0, 1]].concat()
    });
    let most = u32::try_from(MAX_FULL_PATH).unwrap();
    let others = Arc::clone(&shared.full_path_permits).acquire_many_owned(most).await.unwrap();
    let mut one = Seed(2).rng();
    let mut other = Seed(3).rng();
    let mut long = pin!(tcp.answer(&srv, client, &mut one));
    let quick = tokio::select! {
        biased;
        _ = &mut long => panic!("the full path ran without a permit"),
        quick = tcp.answer(&a, client, &mut other) => quick,
    };
    drop(others);
    for answer in [quick, long.await] {
        assert!(matches!(answer, Reply::Send(bytes) if bytes[3] & 0x0f == 0 && bytes[6..8] != [0, 0]));
    }
}

#[test]
fn tcp_redirect_is_no_larger_than_the_query_and_cookie_proves_the_address() {
    let mut rng = Seed(6).rng();
    let shared = shared(Zone::new("dunlin.internal", "c", 1), &mut rng);
    let here = IpAddr::from([192, 0, 2, 1]);
    let there = IpAddr::from([192, 0, 2, 2]);
    for _ in 0..20_000 {
        let bytes = question(&mut rng);
        let Some(redirect) = redirect_to_tcp(&bytes) else { continue };
        assert!(redirect.len() <= bytes.len() && redirect[2] & 0x82 == 0x82 && redirect[6..11] == [0; 5], "{bytes:?}");
        assert_eq!(redirect[..2], bytes[..2]);
        let end = redirect.len() - usize::from(redirect[11]) * 11;
        assert_eq!(redirect[HEADER..end], bytes[HEADER..end]);
    }
    // A query with an OPT record gets one back (RFC 6891 section 6.1.1), with the same DO flag.
    for dnssec_ok in [0, 0x80] {
        let opt = [0, 0, 41, 4, 208, 0, 0, dnssec_ok, 0, 0, 0];
        let asked = [&[1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 1, 1, b'x', 0, 0, 1, 0, 1][..], &opt].concat();
        let redirect = redirect_to_tcp(&asked).unwrap();
        assert_eq!((redirect[11], &redirect[HEADER..]), (1, &asked[HEADER..]));
        assert_eq!(Message::from_vec(&redirect).unwrap().edns.map(|edns| edns.flags().dnssec_ok), Some(dnssec_ok != 0));
    }
    let mut asked = vec![
        1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 1, 1, b'x', 0, 0, 1, 0, 1, 0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 28, 0, 10, 0, 24,
    ];
    asked.extend(shared.cookies.option([7; 8], here));
    assert!(has_valid_cookie(&shared, &asked, here) && !has_valid_cookie(&shared, &asked, there));
    assert!(!has_valid_cookie(&shared, &asked[..asked.len() - 1], here));
}

#[test]
fn negative_answers_are_servfail_just_after_the_zone_is_ready() {
    let mut rng = Seed(7).rng();
    let mut shared = shared(zone(&mut rng), &mut rng);
    let client = Client { address: LOOPBACK, listener: LOOPBACK, port: 53, is_tcp: false };
    // Query A and AAAA for an IPv4-only node, and a name that does not exist.
    let mut codes = |shared: &Shared| {
        [("n1", 1), ("n1", 28), ("no", 1)].map(|(name, kind)| {
            let name = format!("\x02{name}\x04node\x06dunlin\x08internal\0");
            let asked = [&[1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0][..], name.as_bytes(), &[0, kind, 0, 1]].concat();
            match reply(shared, &asked, client, &mut rng, &Tally::default()) {
                Reply::Send(answer) => answer[3] & 0x0f,
                Reply::Forward(_) | Reply::Nothing => panic!("{name:?} is not answered"),
            }
        })
    };
    assert_eq!(codes(&shared), [0, 0, 3]);
    let now = Instant::now();
    let later = Instant::now() + Duration::from_secs(3_600);
    shared.negatives_from = later.into();
    assert_eq!(codes(&shared), [0, 2, 2]);
    assert!(!shared.may_answer(true, now) && shared.may_answer(true, later));
    shared.negatives_from = OnceLock::new();
    assert_eq!(codes(&shared), [2, 2, 2]);
}

#[test]
fn quick_path_matches_the_full_path_or_declines() {
    let mut rng = Seed(5).rng();
    let zone = zone(&mut rng);
    let shared = shared(zone.clone(), &mut rng);
    let mut buffer = vec![0; u16::MAX.into()];
    let mut quick_ones = 0;
    let mut negative = 0;
    let mut cut = 0;
    let mut left = 0;
    for _ in 0..60_000 {
        let mut bytes = question(&mut rng);
        let is_tcp = rng.below(4) == 0;
        let Some(quick) = zone.quick(&bytes, is_tcp, false, &mut rng, &mut buffer) else {
            left += 1;
            continue;
        };
        let mut full = |is_tcp| {
            let client = Client { address: LOOPBACK, listener: LOOPBACK, port: 53, is_tcp };
            match reply(&shared, &bytes, client, &mut rng, &Tally::default()) {
                Reply::Send(full) => full,
                Reply::Forward(_) | Reply::Nothing => panic!("the full path does not answer {bytes:?}"),
            }
        };
        let quick = &buffer[..quick.len];
        let same = full(is_tcp);
        if quick[2] & TC == 0 {
            assert_eq!(plain(quick), plain(&same), "asked {bytes:?}");
            // Hickory repeats a name that differs only in letter case, while the quick path compresses it.
            assert!(quick.len() <= same.len(), "asked {bytes:?}");
        } else {
            assert!(is_cut_alike(quick, &same, &full(true)) && quick.len() <= most(&bytes), "asked {bytes:?}");
            cut += 1;
        }
        quick_ones += 1;
        negative += usize::from(quick[6..8] == [0, 0]);
        // Class ANY needs the full path, which clears AA. The class's low byte is 4 bytes after the name's zero byte.
        let class = HEADER + bytes[HEADER..].iter().position(|byte| *byte == 0).unwrap() + 4;
        assert_eq!(std::mem::replace(&mut bytes[class], 255), 1);
        assert!(zone.quick(&bytes, is_tcp, false, &mut rng, &mut buffer).is_none(), "asked {bytes:?}");
    }
    let all = [quick_ones, negative, cut, left];
    assert!(quick_ones > 1_000 && negative > 100 && cut > 100 && left > 10_000, "{all:?}");
    assert_eq!(shared.panics.into_inner(), 0);
}
