//! Tests of joining, join tokens and vouchers.

use std::assert_matches;
use std::collections::BTreeMap;

use dunlin_gossip::contract::PeerChange;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, Generation};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Record, RecordId, Stamp, codec};
use tokio::task::JoinSet;

use crate::limits::Host;
use crate::tests::cluster::{DEADLINE, Node, admitted, enrol, founder, loopback, start, start_cluster, two};
use crate::{
    CERTIFICATE_LIFETIME, Credentials, JoinAttempt, JoinError, JoinRefusal, JoinToken, NetEvent, NodeKeys, join,
};

fn token(of: &Node) -> JoinToken {
    JoinToken::generate(of.credentials.cluster, of.credentials.authority.fingerprint(), of.id(), Wall(1_000)).unwrap()
}

async fn attempt(node: &mut Node) -> JoinAttempt {
    node.until("Join", |e| if let NetEvent::Join(attempt) = e { Some(attempt) } else { None }).await
}

fn seed(node: &Node) -> Vec<String> {
    vec![node.net.local_addr().to_string()]
}

/// Starts `count` concurrent joins from one address.
fn crowd(count: usize, token: &JoinToken, seeds: &[String]) -> JoinSet<()> {
    let me = NodeKeys::generate().unwrap();
    let newcomer = |_| {
        let seeds = seeds.to_vec();
        let token = token.clone();
        let me = me.clone();
        async move { drop(join(&seeds, &token, &me, "wader", &[]).await) }
    };
    (0..count).map(newcomer).collect()
}

#[tokio::test]
async fn valid_token_admits_the_node_and_it_can_link() {
    let mut host = start_cluster(1).await.remove(0);
    let token = token(&host);
    let me = NodeKeys::generate().unwrap();
    let seeds = seed(&host);
    let expected = (token.id, token.secret_hash());
    // The roster includes all past nodes, so its record count is unbounded.
    let records: Vec<Vec<u8>> = (0..21_000_u32).map(|n| vec![u8::try_from(n % 251).unwrap(); 90]).collect();
    let deciding = async {
        let attempt = attempt(&mut host).await;
        assert_eq!((attempt.token, attempt.secret_hash), expected);
        assert_eq!((attempt.node, attempt.seal_key, attempt.name.as_str()), (me.id(), me.seal_key(), "wader"));
        let certificate = host.credentials.authority.certify(&attempt.public_key, CERTIFICATE_LIFETIME).unwrap();
        attempt.accept(certificate, records.clone());
    };
    let parsed = JoinToken::parse(&token.to_text()).unwrap();
    let joining = join(&seeds, &parsed, &me, "wader", &[]);
    let (joined, ()) = tokio::join!(joining, deciding);
    let joined = joined.unwrap();
    assert_eq!(joined.roster_records, records);
    assert_eq!(joined.credentials.cluster, host.credentials.cluster);
    let mut newcomer = start(me, joined.credentials, loopback(2), 1).await;
    host.net.update_peer(&newcomer.admitted());
    newcomer.net.update_peer(&host.admitted());
    newcomer.net.dial(host.id());
    assert_eq!(newcomer.link_up().await.1, host.id());
}

/// Joins a node that only `host` knows of, and starts it from credentials saved to disk.
async fn admit(host: &mut Node, last: u8) -> Node {
    let token = token(host);
    let seeds = seed(host);
    let me = NodeKeys::generate().unwrap();
    let own = enrol(&host.credentials, &me);
    let PeerChange::Admitted { entry, .. } = admitted(&me, &own, Vec::new()) else { panic!("an admission") };
    let stamp = Stamp::Fact { author: Actor { node: host.id(), generation: Generation(1) } };
    let record = Record::write(RecordId::roster(me.id()), stamp, Hlc(1), Some(&codec::encode(&entry)));
    let deciding = async {
        attempt(host).await.accept(own.certificate.to_vec(), vec![record.bytes().to_vec()]);
    };
    let (joined, ()) = tokio::join!(join(&seeds, &token, &me, "wader", &[]), deciding);
    let dir = tempfile::tempdir().unwrap();
    joined.unwrap().credentials.save(dir.path()).unwrap();
    start(me, Credentials::load(dir.path()).unwrap().unwrap(), loopback(last), 1).await
}

/// Waits for vouched admissions and applies them as an agent would. Returns their count.
async fn take_vouched(node: &mut Node) -> usize {
    let admissions = node.until("Vouched", |e| if let NetEvent::Vouched(found) = e { Some(found) } else { None }).await;
    for admission in &admissions {
        node.net.update_peer(&PeerChange::Admitted { entry: admission.read_as().unwrap(), addresses: Vec::new() });
    }
    admissions.len()
}

/// One node admits a second, which admits a third. The first two are lost before the admissions spread.
#[tokio::test]
async fn vouchers_admit_a_node_whose_admitters_were_lost() {
    let mut nodes = start_cluster(4).await;
    let [a, b, c, lost] = &mut nodes[..] else { panic!("four nodes") };
    let mut second = admit(lost, 5).await;
    let mut third = admit(&mut second, 6).await;
    for peer in [&*a, &*b, &*c] {
        third.net.update_peer(&peer.admitted());
    }
    for known in [1, 2] {
        third.net.dial(a.id());
        assert!(third.link_down().await.1.contains("does not admit"));
        assert_eq!(take_vouched(a).await, known, "the second node must be admitted first");
    }
    third.net.dial(a.id());
    assert_eq!(third.link_up().await.1, a.id());

    // After a CA rotation, the node presents its vouchers when its request for the new CA is rejected.
    let retired = b.credentials.rotate_authority(&b.keys, CERTIFICATE_LIFETIME).unwrap().retire_previous();
    b.net.change_credentials(retired).unwrap();
    third.net.request_authority(b.id()).await.unwrap_err();
    assert_eq!(take_vouched(b).await, 1);

    // A voucher from a removed node is invalid.
    c.net.update_peer(&PeerChange::Removed { node: lost.id() });
    let refused = |e| match e {
        NetEvent::Rejected { why, .. } => why.contains("no member here vouches").then_some(()),
        NetEvent::Vouched(_) => panic!("it was let in"),
        _ => None,
    };
    third.dial_until(c.id(), c.until("refusal of its vouchers", refused)).await;
}

#[tokio::test]
async fn join_refusal_reason_reaches_both_sides() {
    let mut host = start_cluster(1).await.remove(0);
    let token = token(&host);
    let me = NodeKeys::generate().unwrap();
    let seeds = seed(&host);
    for refusal in [JoinRefusal::WrongToken, JoinRefusal::Expired, JoinRefusal::Other("the name is taken".into())] {
        let deciding = async {
            attempt(&mut host).await.refuse(refusal.clone());
            host.rejected().await
        };
        let (joined, event) = tokio::join!(join(&seeds, &token, &me, "wader", &[]), deciding);
        let error = joined.unwrap_err();
        match refusal {
            JoinRefusal::WrongToken => assert_matches!(error, JoinError::WrongToken { .. }, "{error}"),
            JoinRefusal::Expired => assert_matches!(error, JoinError::Expired { .. }, "{error}"),
            JoinRefusal::Other(_) => assert!(error.to_string().contains("the name is taken"), "{error}"),
        }
        assert!(event.contains("wader") && event.contains("not admitted"), "{event}");
    }
}

#[tokio::test]
async fn join_tries_the_next_seed_after_a_refusal() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    let token = token(a);
    let me = NodeKeys::generate().unwrap();
    let seeds = [seed(a), seed(b)].concat();
    let certificate = b.credentials.authority.certify(me.public_key(), CERTIFICATE_LIFETIME).unwrap();
    let deciding = async {
        // The first seed does not have the token yet.
        attempt(a).await.refuse(JoinRefusal::WrongToken);
        attempt(b).await.accept(certificate, Vec::new());
    };
    let (joined, ()) = tokio::join!(join(&seeds, &token, &me, "wader", &[]), deciding);
    assert_eq!(joined.unwrap().credentials.cluster, token.cluster);
}

#[tokio::test]
async fn join_error_names_another_cluster_or_lists_unreachable_seeds() {
    let host = start_cluster(1).await.remove(0);
    let (_, other) = founder();
    let me = NodeKeys::generate().unwrap();
    let foreign = JoinToken::generate(other.cluster, other.authority.fingerprint(), host.id(), Wall(1)).unwrap();
    let error = join(&seed(&host), &foreign, &me, "wader", &[]).await.unwrap_err();
    assert_matches!(error, JoinError::OtherCluster { .. }, "{error}");
    assert!(error.to_string().contains("dunlin token create"), "the CA may have been rotated: {error}");
    let closed = std::net::UdpSocket::bind(loopback(9)).unwrap().local_addr().unwrap().to_string();
    let error = join(&[closed.clone(), "nonsense".into()], &token(&host), &me, "wader", &[]).await.unwrap_err();
    let JoinError::Unreachable(reasons) = &error else { panic!("{error}") };
    assert_eq!(reasons.len(), 2);
    assert!(error.to_string().contains("nobody listens") && error.to_string().contains("nonsense"), "{error}");
}

#[tokio::test]
async fn token_guessing_and_its_events_are_rate_limited() {
    let mut host = start_cluster(1).await.remove(0);
    let token = token(&host);
    let me = NodeKeys::generate().unwrap();
    let seeds = seed(&host);
    let mut decided = 0;
    let mut events = Vec::new();
    let guessing = async {
        loop {
            match join(&seeds, &token, &me, "wader", &[]).await.unwrap_err() {
                JoinError::WrongToken { .. } => {}
                JoinError::Busy { why, .. } => break why,
                other => panic!("{other}"),
            }
        }
    };
    let why = tokio::select! {
        why = guessing => why,
        () = async {
            loop {
                match host.events.recv().await.expect("the network is running") {
                    NetEvent::Join(attempt) => {
                        decided += 1;
                        assert!(decided < 60, "a burst of 30, and one a second");
                        attempt.refuse(JoinRefusal::WrongToken);
                    }
                    NetEvent::Rejected { why, .. } => events.push(why),
                    _ => {}
                }
            }
        } => unreachable!("the loop never exits"),
    };
    assert!(decided >= 30 && why.contains("too many attempts"), "{decided} {why}");
    assert!(events.len() < decided, "a flood is reported at a bounded rate: {}", events.len());
}

#[tokio::test]
async fn admitted_joins_do_not_count_against_the_rate_limit() {
    let mut host = start_cluster(1).await.remove(0);
    let token = token(&host);
    let me = NodeKeys::generate().unwrap();
    let seeds = seed(&host);
    let certificate = host.credentials.authority.certify(me.public_key(), CERTIFICATE_LIFETIME).unwrap();
    let joining = async {
        // Twice the burst that a stranger gets.
        for _ in 0..60 {
            join(&seeds, &token, &me, "wader", &[]).await.unwrap();
        }
    };
    let admitting = async {
        for _ in 0..60 {
            attempt(&mut host).await.accept(certificate.clone(), Vec::new());
        }
    };
    tokio::join!(joining, admitting);
}

#[tokio::test]
async fn seed_whose_agent_drops_the_join_is_reported_as_busy() {
    let mut host = start_cluster(1).await.remove(0);
    let token = token(&host);
    let me = NodeKeys::generate().unwrap();
    let seeds = seed(&host);
    let dropping = async { drop(attempt(&mut host).await) };
    let (joined, ()) = tokio::join!(join(&seeds, &token, &me, "wader", &[]), dropping);
    let error = joined.unwrap_err();
    assert_matches!(error, JoinError::Busy { .. }, "{error}");
}

#[tokio::test]
async fn seed_that_rejects_the_form_of_a_request_is_not_reported_as_busy() {
    let host = start_cluster(1).await.remove(0);
    let me = NodeKeys::generate().unwrap();
    let oversized_name = "n".repeat(5_000);
    let error = join(&seed(&host), &token(&host), &me, &oversized_name, &[]).await.unwrap_err();
    assert_matches!(error, JoinError::Unreachable(_), "{error}");
}

#[tokio::test]
async fn seed_without_handshake_permits_is_reported_as_busy() {
    let host = start_cluster(1).await.remove(0);
    let me = NodeKeys::generate().unwrap();
    let mut permits = Vec::new();
    // Addresses that are not validated yet count as the unspecified one.
    for from in [[0_u8; 4], [127, 0, 0, 1]] {
        permits.extend(std::iter::from_fn(|| host.net.inner.handshakes.take(Host::new(from.into(), None))));
    }
    let error = join(&seed(&host), &token(&host), &me, "wader", &[]).await.unwrap_err();
    assert_matches!(error, JoinError::Busy { .. }, "{error}");
    drop(permits);
}

#[tokio::test]
async fn joins_from_one_address_are_queued_without_blocking_handovers() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    let host = a.id();
    let _joining = crowd(3, &token(a), &seed(a));
    let first = attempt(a).await;
    let second = attempt(a).await;
    let asked = a.until("Handover", |e| match e {
        NetEvent::Handover(asked) => {
            asked.answer(Vec::new());
            Some(())
        }
        NetEvent::Join(_) => panic!("a third concurrent join from one address"),
        _ => None,
    });
    let (handed, ()) = tokio::join!(b.net.request_authority(host), asked);
    handed.unwrap();
    first.refuse(JoinRefusal::WrongToken);
    attempt(a).await.refuse(JoinRefusal::WrongToken);
    second.refuse(JoinRefusal::WrongToken);
}

#[tokio::test]
async fn abandoned_handshakes_do_not_block_members() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    // Capture Initial packets at a silent address and replay them to the node, like spoofed handshakes.
    let nobody = tokio::net::UdpSocket::bind(loopback(9)).await.unwrap();
    let joining = crowd(300, &token(a), &[nobody.local_addr().unwrap().to_string()]);
    let mut first = BTreeMap::new();
    let mut buffer = [0; 2_048];
    while first.len() < 300 {
        let received = tokio::time::timeout(DEADLINE, nobody.recv(&mut buffer)).await;
        let length = received.expect("more handshakes").unwrap();
        // Deduplicate by connection id (RFC 9000 section 17.2): a retransmission starts no new handshake.
        first.entry(buffer[6..14].to_vec()).or_insert_with(|| buffer[..length].to_vec());
    }
    drop(joining);
    for packet in first.values() {
        nobody.send_to(packet, a.net.local_addr()).await.unwrap();
        tokio::task::yield_now().await;
    }
    b.net.dial(a.id());
    b.link_up().await;
}
