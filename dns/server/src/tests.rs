//! The quick path against the full one: whatever the quick one answers, the full one answers too, record by record.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv6Addr};
use std::pin::pin;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    Naming, NodeName, Protocol, PublishedPort, Reach, RevisionId, ServiceKey, ServiceName, Slot, StackName,
};
use dunlin_gossip::rng::{Rng, Seed};
use dunlin_names::{About, Instance, MAX_PAYLOAD, MIN_PAYLOAD, NameChange, Zone};
use hickory_proto::op::Message;
use tokio::sync::Semaphore;

use crate::cookie::Cookies;
use crate::gate::Network;
use crate::listen::TCP_IDLE;
use crate::reply::{Client, Reply, Shared, is_proved, reply, slip};
use crate::tally::Tally;
use crate::tcp::{TURNS, Tcp};

/// Bytes of a header.
const HEADER: usize = 12;
/// The flag TC, in the third byte.
const TC: u8 = 0x02;

/// A zone of services with 0 to 90 instances of both families, some without ports, some on suspect nodes; the first has
/// so many that no datagram holds its addresses.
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
        let about = About { naming: Naming { ttl: [1, 0, 30, 3_600][n % 4] }, ..About::default() };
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
    let port = PublishedPort { name: "http".into(), protocol: Protocol::Tcp, inner: 80, outer: 1, reach: Reach::Flock };
    let ports = if rng.below(5) == 0 { vec![] } else { vec![port] };
    Instance {
        slot: Slot::Number(u32::try_from(slot).unwrap()),
        node: NodeId([1; 16]),
        doubtful: draw.is_multiple_of(3),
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
    // One in four is broken somewhere.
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

/// An answer in a form in which neither order matters nor the letters of names (RFC 4343).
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

/// Two cut answers may differ in which records of the whole one they have, and the quick path finds room for more.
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

/// The most bytes that a client with this question may be sent in a datagram.
fn most(question: &[u8]) -> usize {
    let edns = Message::from_vec(question).unwrap().edns;
    edns.map_or(MIN_PAYLOAD, |edns| edns.max_payload().clamp(MIN_PAYLOAD, MAX_PAYLOAD)).into()
}

pub(crate) const LOOPBACK: IpAddr = IpAddr::V4(std::net::Ipv4Addr::LOCALHOST);

pub(crate) fn shared(zone: Zone, rng: &mut Rng) -> Shared {
    Shared {
        zone: ArcSwap::from_pointee(zone),
        network: arc_swap::ArcSwapOption::empty(),
        denies_from: Instant::now().into(),
        allow: Network::private(),
        cookies: Cookies::new(rng),
        forwarder: OnceLock::new(),
        clients: crate::clients::Clients::new(Arc::default(), Seed(1), Arc::default()),
        panics: AtomicU64::new(0),
        turns: Arc::new(Semaphore::new(TURNS)),
    }
}

#[tokio::test]
async fn what_takes_long_to_answer_by_a_connection_keeps_no_quick_answer_waiting() {
    let mut rng = Seed(9).rng();
    let shared = Arc::new(shared(zone(&mut rng), &mut rng));
    let tcp =
        Tcp { listener: LOOPBACK, shared: Arc::clone(&shared), tally: Arc::default(), idle: TCP_IDLE, seed: Seed(1) };
    let client = Client { address: LOOPBACK, listener: LOOPBACK, is_tcp: true };
    let [a, srv] = [1, 33].map(|kind| {
        let name = b"\x02s0\x04shop\x06dunlin\x08internal\0";
        [&[1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0][..], name, &[0, kind, 0, 1]].concat()
    });
    let most = u32::try_from(TURNS).unwrap();
    let others = Arc::clone(&shared.turns).acquire_many_owned(most).await.unwrap();
    let (mut one, mut other) = (Seed(2).rng(), Seed(3).rng());
    let mut long = pin!(tcp.answer(&srv, client, &mut one));
    let quick = tokio::select! {
        biased;
        _ = &mut long => panic!("it is not its turn"),
        quick = tcp.answer(&a, client, &mut other) => quick,
    };
    drop(others);
    for answer in [quick, long.await] {
        assert!(matches!(answer, Reply::Send(bytes) if bytes[3] & 0x0f == 0 && bytes[6..8] != [0, 0]));
    }
}

#[test]
fn who_asks_too_often_is_told_to_use_tcp_with_no_more_bytes_unless_its_cookie_proves_it() {
    let mut rng = Seed(6).rng();
    let shared = shared(Zone::new("dunlin.internal", "c", 1), &mut rng);
    let (here, there) = (IpAddr::from([192, 0, 2, 1]), IpAddr::from([192, 0, 2, 2]));
    for _ in 0..20_000 {
        let bytes = question(&mut rng);
        let Some(told) = slip(&bytes) else { continue };
        assert!(told.len() <= bytes.len() && told[2] & 0x82 == 0x82 && told[6..11] == [0; 5], "{bytes:?}");
        assert_eq!(told[..2], bytes[..2]);
        let end = told.len() - usize::from(told[11]) * 11;
        assert_eq!(told[HEADER..end], bytes[HEADER..end]);
    }
    // Who sends an OPT record gets one (RFC 6891 section 6.1.1), with the flag DO as it was.
    for dnssec_ok in [0, 0x80] {
        let opt = [0, 0, 41, 4, 208, 0, 0, dnssec_ok, 0, 0, 0];
        let asked = [&[1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 1, 1, b'x', 0, 0, 1, 0, 1][..], &opt].concat();
        let told = slip(&asked).unwrap();
        assert_eq!((told[11], &told[HEADER..]), (1, &asked[HEADER..]));
        assert_eq!(Message::from_vec(&told).unwrap().edns.map(|edns| edns.flags().dnssec_ok), Some(dnssec_ok != 0));
    }
    let mut asked = vec![
        1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 1, 1, b'x', 0, 0, 1, 0, 1, 0, 0, 41, 4, 208, 0, 0, 0, 0, 0, 28, 0, 10, 0, 24,
    ];
    asked.extend(shared.cookies.option([7; 8], here));
    assert!(is_proved(&shared, &asked, here) && !is_proved(&shared, &asked, there));
    assert!(!is_proved(&shared, &asked[..asked.len() - 1], here));
}

#[test]
fn a_server_that_has_just_come_to_know_its_zone_denies_nothing_of_it() {
    let mut rng = Seed(7).rng();
    let mut shared = shared(zone(&mut rng), &mut rng);
    let client = Client { address: LOOPBACK, listener: LOOPBACK, is_tcp: false };
    // A and AAAA of a node that has the first only, and a name that is not there.
    let mut codes = |shared: &Shared| {
        [("n1", 1), ("n1", 28), ("no", 1)].map(|(name, kind)| {
            let name = format!("\x02{name}\x04node\x06dunlin\x08internal\0");
            let asked = [&[1, 2, 0, 0, 0, 1, 0, 0, 0, 0, 0, 0][..], name.as_bytes(), &[0, kind, 0, 1]].concat();
            match reply(shared, &asked, client, &mut rng, &Tally::default()) {
                Reply::Send(answer) => answer[3] & 0x0f,
                Reply::Ask(_) | Reply::Nothing => panic!("{name:?} is not answered"),
            }
        })
    };
    assert_eq!(codes(&shared), [0, 0, 3]);
    let (now, later) = (Instant::now(), Instant::now() + Duration::from_secs(3_600));
    shared.denies_from = later.into();
    assert_eq!(codes(&shared), [0, 2, 2]);
    assert!(!shared.may_tell(true, now) && shared.may_tell(true, later));
    shared.denies_from = OnceLock::new();
    assert_eq!(codes(&shared), [2, 2, 2]);
}

#[test]
fn the_quick_path_answers_as_the_full_one_or_not_at_all() {
    let mut rng = Seed(5).rng();
    let zone = zone(&mut rng);
    let shared = shared(zone.clone(), &mut rng);
    let mut room = vec![0; u16::MAX.into()];
    let (mut quick_ones, mut negative, mut cut, mut left) = (0, 0, 0, 0);
    for _ in 0..60_000 {
        let mut bytes = question(&mut rng);
        let is_tcp = rng.below(4) == 0;
        let Some(quick) = zone.quick(&bytes, is_tcp, false, &mut rng, &mut room) else {
            left += 1;
            continue;
        };
        let mut full = |is_tcp| {
            let client = Client { address: LOOPBACK, listener: LOOPBACK, is_tcp };
            match reply(&shared, &bytes, client, &mut rng, &Tally::default()) {
                Reply::Send(full) => full,
                Reply::Ask(_) | Reply::Nothing => panic!("the full path does not answer {bytes:?}"),
            }
        };
        let (quick, same) = (&room[..quick.len], full(is_tcp));
        if quick[2] & TC == 0 {
            assert_eq!(plain(quick), plain(&same), "asked {bytes:?}");
            // Hickory repeats a name that differs in letters only; the quick path points to it.
            assert!(quick.len() <= same.len(), "asked {bytes:?}");
        } else {
            assert!(is_cut_alike(quick, &same, &full(true)) && quick.len() <= most(&bytes), "asked {bytes:?}");
            cut += 1;
        }
        quick_ones += 1;
        negative += usize::from(quick[6..8] == [0, 0]);
        // Of any class it has another answer, without AA. The class ends four bytes after the name's end, its only zero.
        let class = HEADER + bytes[HEADER..].iter().position(|byte| *byte == 0).unwrap() + 4;
        assert_eq!(std::mem::replace(&mut bytes[class], 255), 1);
        assert!(zone.quick(&bytes, is_tcp, false, &mut rng, &mut room).is_none(), "asked {bytes:?}");
    }
    let all = [quick_ones, negative, cut, left];
    assert!(quick_ones > 1_000 && negative > 100 && cut > 100 && left > 10_000, "{all:?}");
    assert_eq!(shared.panics.into_inner(), 0);
}
