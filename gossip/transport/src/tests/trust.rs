//! Tests of certificate expiry, CA rotation, and what a node with stale credentials may do.

use std::sync::Arc;
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dunlin_test_host::wait::until_true;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::tests::cluster::{Node, start_cluster};
use crate::{Credentials, NetEvent, certificate_expiry};

const DAY: Duration = Duration::from_secs(24 * 3_600);

/// Replaces a node's credentials.
fn change(node: &mut Node, to: Credentials) {
    node.net.change_credentials(to.clone()).unwrap();
    node.credentials = to;
}

fn wall_seconds() -> u64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap().as_secs()
}

async fn stale(node: &mut Node) -> dunlin_gossip::id::NodeId {
    node.until("Stale", |e| match e {
        NetEvent::Stale { peer } => Some(peer),
        _ => None,
    })
    .await
}

/// The number of nodes that were ever removed from this cluster. The protocol must not limit it.
const GONE: usize = 10_001;

/// Replies to one request for the CA.
async fn hand_over(node: &mut Node) {
    node.until("Handover", |e| match e {
        NetEvent::Handover(asked) => {
            asked.answer(vec![b"a fact".to_vec(); GONE]);
            Some(())
        }
        _ => None,
    })
    .await;
}

#[tokio::test]
async fn link_and_request_survive_certificate_renewal() {
    let mut nodes = start_cluster(2).await;
    let [a, b] = &mut nodes[..] else { panic!("two nodes") };
    a.net.dial(b.id());
    let (link, ..) = a.link_up().await;
    b.link_up().await;
    let (mut send, mut recv) = a.net.request(b.id(), b"ask".to_vec()).await.unwrap();
    let serving = b.until("Request", |e| match e {
        NetEvent::Request { send, recv, .. } => Some((send, recv)),
        _ => None,
    });
    let (mut back, mut body) = serving.await;
    for node in [&mut *a, &mut *b] {
        let renewed = node.credentials.renew(&node.keys, DAY).unwrap();
        assert_ne!(renewed.certificate, node.credentials.certificate);
        change(node, renewed);
    }
    a.net.send_frame(link, Arc::from(&b"still here"[..]), dunlin_gossip::contract::FrameClass::Push);
    assert_eq!(b.frame().await, b"still here");
    send.write_all(b"?").await.unwrap();
    send.shutdown().await.unwrap();
    let mut asked = Vec::new();
    let mut answer = Vec::new();
    body.read_to_end(&mut asked).await.unwrap();
    back.write_all(&asked).await.unwrap();
    drop((back, body));
    recv.read_to_end(&mut answer).await.unwrap();
    assert_eq!(answer, b"?");
    assert_eq!(a.net.stats().links, 1, "nothing was dropped");
}

#[tokio::test]
async fn expired_certificate_allows_only_a_handover() {
    let mut nodes = start_cluster(2).await;
    let [a, b] = &mut nodes[..] else { panic!("two nodes") };
    let expired = b.credentials.renew(&b.keys, Duration::ZERO).unwrap();
    let end = certificate_expiry(&expired.certificate).unwrap();
    // A certificate is still valid during the second in which it expires.
    until_true("the certificate expires", Duration::from_secs(10), async || wall_seconds() > end.0 / 1_000).await;
    change(b, expired);
    b.net.dial(a.id());
    let (link, reason) = b.link_down().await;
    assert!(link.is_none() && reason.contains("out of date"), "{reason}");
    assert_eq!(stale(a).await, b.id(), "the other side is notified too");
    assert!(b.net.request(a.id(), b"ask".to_vec()).await.is_ok(), "sent before the certificate is verified");
    let served = tokio::time::timeout(
        Duration::from_millis(500),
        a.until("Request", |e| match e {
            NetEvent::Request { .. } => Some(()),
            _ => None,
        }),
    );
    assert!(served.await.is_err(), "but not served");
    a.net.dial(b.id());
    assert!(a.link_down().await.1.contains("not accepted by this cluster's authority"));
    let (handed, ()) = tokio::join!(b.net.request_authority(a.id()), hand_over(a));
    let handed = handed.unwrap();
    assert_eq!((handed.authority.serial(), handed.facts.len()), (a.credentials.authority.serial(), GONE));
    let renewed = b.credentials.renew(&b.keys, DAY).unwrap();
    change(b, renewed);
    b.net.dial(a.id());
    b.link_up().await;
}

#[tokio::test]
async fn authority_rotation_keeps_links_up_at_every_step() {
    let mut nodes = start_cluster(2).await;
    let [a, b] = &mut nodes[..] else { panic!("two nodes") };
    let rotated = a.credentials.rotate_authority(&a.keys, DAY).unwrap();
    change(a, rotated);
    // Only `a` has the new CA. It still presents the certificate that `b` trusts.
    b.net.dial(a.id());
    b.link_up().await;
    a.link_up().await;
    let (handed, ()) = tokio::join!(b.net.request_authority(a.id()), hand_over(a));
    let handed = handed.unwrap();
    let under = b.credentials.with_authority(handed.authority, &handed.previous, &b.keys, DAY).unwrap();
    change(b, under);
    let shown = a.credentials.present_next();
    change(a, shown);
    assert!(b.net.request(a.id(), b"ask".to_vec()).await.is_ok());
    // Once all nodes present new certificates, the old CA is retired.
    for node in [&mut *a, &mut *b] {
        let retired = node.credentials.retire_previous();
        change(node, retired);
    }
    assert_eq!(a.credentials.certificate, a.net.credentials().certificate);
    assert_eq!((a.net.stats().links, b.net.stats().links), (1, 1), "the link stays up");
}

#[tokio::test]
async fn node_that_missed_a_rotation_fetches_the_new_authority() {
    let mut nodes = start_cluster(2).await;
    let [a, b] = &mut nodes[..] else { panic!("two nodes") };
    let retired = a.credentials.rotate_authority(&a.keys, DAY).unwrap().retire_previous();
    change(a, retired);
    b.net.dial(a.id());
    b.link_down().await;
    let (handed, ()) = tokio::join!(b.net.request_authority(a.id()), hand_over(a));
    let under = b.credentials.with_authority(handed.unwrap().authority, &[], &b.keys, DAY).unwrap().present_next();
    change(b, under);
    b.net.dial(a.id());
    b.link_up().await;
}

#[tokio::test]
async fn removed_node_cannot_fetch_the_authority() {
    let mut nodes = start_cluster(2).await;
    let [a, b] = &mut nodes[..] else { panic!("two nodes") };
    // The node sends its request as a member and is removed before the reply.
    let (handed, ()) = tokio::join!(b.net.request_authority(a.id()), async {
        let asked = a.until("Handover", |e| if let NetEvent::Handover(asked) = e { Some(asked) } else { None }).await;
        a.net.update_peer(&dunlin_gossip::contract::PeerChange::Removed { node: b.keys.id() });
        asked.answer(Vec::new());
    });
    assert!(handed.is_err());
    // After a CA rotation, the removed node trusts no link, so it learns of its removal from a handover attempt.
    let retired = a.credentials.rotate_authority(&a.keys, DAY).unwrap().retire_previous();
    change(a, retired);
    b.net.dial(a.id());
    assert!(b.link_down().await.1.contains("not accepted by this cluster's authority"));
    let again = b.net.request_authority(a.id()).await.unwrap_err().to_string();
    assert!(again.contains("removed"), "{again}");
    let expelled_by = b.until("Expelled", |e| if let NetEvent::Expelled { by } = e { Some(by) } else { None });
    assert_eq!(expelled_by.await, a.id());
}
