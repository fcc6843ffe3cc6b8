//! Newcomers and their tokens.

use std::collections::BTreeMap;

use crate::flock::{DEADLINE, Node, admitted, enrol, flock, founder, loopback, start, two};
use dunlin_gossip::contract::PeerChange;
use dunlin_gossip::hlc::Hlc;
use dunlin_gossip::id::{Actor, Generation};
use dunlin_gossip::time::Wall;
use dunlin_gossip::wire::{Record, RecordId, Stamp, codec};
use dunlin_net::{
    CERTIFICATE_LIFETIME, Credentials, JoinAttempt, JoinError, JoinRefusal, JoinToken, NetEvent, NodeKeys, join,
};
use tokio::task::JoinSet;

fn token(of: &Node) -> JoinToken {
    JoinToken::generate(of.credentials.cluster, of.credentials.authority.fingerprint(), of.id(), Wall(1_000)).unwrap()
}

async fn attempt(node: &mut Node) -> JoinAttempt {
    node.until("Join", |e| if let NetEvent::Join(attempt) = e { Some(attempt) } else { None }).await
}

fn seed(node: &Node) -> Vec<String> {
    vec![node.net.local_addr().to_string()]
}

/// So many newcomers at once, all from one address.
fn crowd(count: usize, token: &JoinToken, seeds: &[String]) -> JoinSet<()> {
    let me = NodeKeys::generate().unwrap();
    let newcomer = |_| {
        let (seeds, token, me) = (seeds.to_vec(), token.clone(), me.clone());
        async move { drop(join(&seeds, &token, &me, "wader", &[]).await) }
    };
    (0..count).map(newcomer).collect()
}

#[tokio::test]
async fn a_good_token_leads_in_and_the_newcomer_is_served() {
    let mut host = flock(1).await.remove(0);
    let (token, me) = (token(&host), NodeKeys::generate().unwrap());
    let (seeds, expected) = (seed(&host), (token.id, token.secret_hash()));
    // As many as have come and gone: no flock has a number of those.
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
    host.net.peer(&newcomer.admitted());
    newcomer.net.peer(&host.admitted());
    newcomer.net.dial(host.id());
    assert_eq!(newcomer.link_up().await.1, host.id());
}

/// A newcomer that only this host knows of, started from its disk.
async fn admit(host: &mut Node, last: u8) -> Node {
    let (token, seeds, me) = (token(host), seed(host), NodeKeys::generate().unwrap());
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

/// The admissions that a node is shown, which it takes as its agent would.
async fn take_vouched(node: &mut Node) -> usize {
    let admissions = node.until("Vouched", |e| if let NetEvent::Vouched(found) = e { Some(found) } else { None }).await;
    for admission in &admissions {
        node.net.peer(&PeerChange::Admitted { entry: admission.read_as().unwrap(), addresses: Vec::new() });
    }
    admissions.len()
}

/// One admitted another, which admitted a third, and both are lost before they have told anybody.
#[tokio::test]
async fn who_was_admitted_by_nodes_that_are_lost_belongs_all_the_same() {
    let mut nodes = flock(4).await;
    let [a, b, c, lost] = &mut nodes[..] else { panic!("four nodes") };
    let mut second = admit(lost, 5).await;
    let mut third = admit(&mut second, 6).await;
    [&*a, &*b, &*c].into_iter().for_each(|peer| third.net.peer(&peer.admitted()));
    for known in [1, 2] {
        third.net.dial(a.id());
        assert!(third.link_down().await.1.contains("does not admit"));
        assert_eq!(take_vouched(a).await, known, "who vouches for the third is a member only then");
    }
    third.net.dial(a.id());
    assert_eq!(third.link_up().await.1, a.id());

    // Where the authority was replaced meanwhile, it finds that out by asking for the new one.
    let retired = b.credentials.rotated(&b.keys, CERTIFICATE_LIFETIME).unwrap().retired();
    b.net.change_credentials(retired).unwrap();
    third.net.ask_for_authority(b.id()).await.unwrap_err();
    assert_eq!(take_vouched(b).await, 1);

    // The word of a removed node counts for nothing.
    c.net.peer(&PeerChange::Removed { node: lost.id() });
    let refused = |e| match e {
        NetEvent::Rejected { why, .. } => why.contains("no member here vouches").then_some(()),
        NetEvent::Vouched(_) => panic!("it was let in"),
        _ => None,
    };
    third.dial_until(c.id(), c.until("refusal of its vouchers", refused)).await;
}

#[tokio::test]
async fn a_wrong_and_an_expired_token_are_told_apart_on_both_sides() {
    let mut host = flock(1).await.remove(0);
    let (token, me, seeds) = (token(&host), NodeKeys::generate().unwrap(), seed(&host));
    for refusal in [JoinRefusal::WrongToken, JoinRefusal::Expired, JoinRefusal::Other("the name is taken".into())] {
        let deciding = async {
            attempt(&mut host).await.refuse(refusal.clone());
            host.rejected().await
        };
        let (joined, event) = tokio::join!(join(&seeds, &token, &me, "wader", &[]), deciding);
        let error = joined.unwrap_err();
        match refusal {
            JoinRefusal::WrongToken => assert!(matches!(error, JoinError::WrongToken { .. }), "{error}"),
            JoinRefusal::Expired => assert!(matches!(error, JoinError::Expired { .. }), "{error}"),
            JoinRefusal::Other(_) => assert!(error.to_string().contains("the name is taken"), "{error}"),
        }
        assert!(event.contains("wader") && event.contains("not admitted"), "{event}");
    }
}

#[tokio::test]
async fn what_one_host_refuses_another_may_grant() {
    let mut nodes = flock(2).await;
    let (a, b) = two(&mut nodes);
    let (token, me, seeds) = (token(a), NodeKeys::generate().unwrap(), [seed(a), seed(b)].concat());
    let certificate = b.credentials.authority.certify(me.public_key(), CERTIFICATE_LIFETIME).unwrap();
    let deciding = async {
        // It has not heard of the token yet.
        attempt(a).await.refuse(JoinRefusal::WrongToken);
        attempt(b).await.accept(certificate, Vec::new());
    };
    let (joined, ()) = tokio::join!(join(&seeds, &token, &me, "wader", &[]), deciding);
    assert_eq!(joined.unwrap().credentials.cluster, token.cluster);
}

#[tokio::test]
async fn unreachable_seeds_are_listed_with_reasons_and_another_cluster_is_named() {
    let host = flock(1).await.remove(0);
    let (_, other) = founder();
    let me = NodeKeys::generate().unwrap();
    let foreign = JoinToken::generate(other.cluster, other.authority.fingerprint(), host.id(), Wall(1)).unwrap();
    let error = join(&seed(&host), &foreign, &me, "wader", &[]).await.unwrap_err();
    assert!(matches!(error, JoinError::OtherCluster { .. }), "{error}");
    assert!(error.to_string().contains("dunlin token create"), "its authority may be a new one: {error}");
    let closed = std::net::UdpSocket::bind(loopback(9)).unwrap().local_addr().unwrap().to_string();
    let error = join(&[closed.clone(), "nonsense".into()], &token(&host), &me, "wader", &[]).await.unwrap_err();
    let JoinError::Unreachable(reasons) = &error else { panic!("{error}") };
    assert_eq!(reasons.len(), 2);
    assert!(error.to_string().contains("nobody listens") && error.to_string().contains("nonsense"), "{error}");
}

#[tokio::test]
async fn who_tries_many_tokens_is_turned_away_and_the_log_tells_it_once() {
    let mut host = flock(1).await.remove(0);
    let (token, me, seeds) = (token(&host), NodeKeys::generate().unwrap(), seed(&host));
    let (mut decided, mut told) = (0, Vec::new());
    let guessing = async {
        loop {
            match join(&seeds, &token, &me, "wader", &[]).await.unwrap_err() {
                JoinError::WrongToken { .. } => {}
                JoinError::Unreachable(reasons) => break reasons,
                other => panic!("{other}"),
            }
        }
    };
    let reasons = tokio::select! {
        reasons = guessing => reasons,
        () = async {
            loop {
                match host.events.recv().await.expect("the network lives") {
                    NetEvent::Join(attempt) => {
                        decided += 1;
                        assert!(decided < 60, "a burst of 30, and one a second");
                        attempt.refuse(JoinRefusal::WrongToken);
                    }
                    NetEvent::Rejected { why, .. } => told.push(why),
                    _ => {}
                }
            }
        } => unreachable!("it goes on for ever"),
    };
    assert!(decided >= 30 && reasons[0].1.contains("too many attempts"), "{decided} {reasons:?}");
    assert!(told.len() < decided, "a flood is told at a bounded rate: {}", told.len());
}

#[tokio::test]
async fn newcomers_of_one_address_take_turns_and_members_do_not_wait_for_them() {
    let mut nodes = flock(2).await;
    let (a, b) = two(&mut nodes);
    let (host, _joining) = (a.id(), crowd(3, &token(a), &seed(a)));
    let (first, second) = (attempt(a).await, attempt(a).await);
    let asked = a.until("Handover", |e| match e {
        NetEvent::Handover(asked) => {
            asked.answer(Vec::new());
            Some(())
        }
        NetEvent::Join(_) => panic!("a third one of the same address at once"),
        _ => None,
    });
    let (handed, ()) = tokio::join!(b.net.ask_for_authority(host), asked);
    handed.unwrap();
    first.refuse(JoinRefusal::WrongToken);
    attempt(a).await.refuse(JoinRefusal::WrongToken);
    second.refuse(JoinRefusal::WrongToken);
}

#[tokio::test]
async fn handshakes_that_nobody_goes_on_with_keep_no_member_out() {
    let mut nodes = flock(2).await;
    let (a, b) = two(&mut nodes);
    // What newcomers send to where nobody answers is sent on, as if in somebody else's name.
    let nobody = tokio::net::UdpSocket::bind(loopback(9)).await.unwrap();
    let joining = crowd(300, &token(a), &[nobody.local_addr().unwrap().to_string()]);
    let (mut first, mut buffer) = (BTreeMap::new(), [0; 2_048]);
    while first.len() < 300 {
        let received = tokio::time::timeout(DEADLINE, nobody.recv(&mut buffer)).await;
        let length = received.expect("more of them").unwrap();
        // By the connection's id (RFC 9000 section 17.2): what is sent again begins nothing new.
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
