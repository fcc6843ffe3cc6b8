use std::future::{pending, ready};
use std::net::{IpAddr, Ipv4Addr};

use super::*;

const NODE: NodeId = NodeId([1; 16]);
const DIRECT: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 168, 1, 12)), 7400);
const POOL: SocketAddr = SocketAddr::new(IpAddr::V4(Ipv4Addr::new(10, 64, 2, 1)), 7400);
const APART: PeerLocation = PeerLocation { is_apart: true, pool_address: Some(POOL), is_routed: true };

/// Sends `packets` packets, and returns what went with them.
fn send(peer: &mut Fallback, packets: u32) -> Vec<Extras> {
    (0..packets).filter_map(|_| peer.record_sent()).collect()
}

#[test]
fn peer_that_answers_directly_gets_no_copies() {
    let mut peer = Fallback::new(APART);
    for _ in 0..10 {
        assert!(send(&mut peer, MAX_UNANSWERED).is_empty());
        peer.record_received(DIRECT, false);
    }
}

#[test]
fn silent_peer_gets_copies_until_it_is_heard_directly() {
    let mut peer = Fallback::new(APART);
    peer.record_received(DIRECT, false);
    let extras = send(&mut peer, MAX_UNANSWERED + 1);
    assert_eq!(extras, [Extras { pool_address: POOL, has_trial: true, has_request: true }]);

    assert!(peer.record_received(POOL, false));
    let extras = send(&mut peer, 2 * COPIES_PER_TRIAL);
    assert_eq!(extras.len(), 8);
    assert_eq!(extras.iter().filter(|extras| extras.has_trial).count(), 2);

    assert!(!peer.record_received(DIRECT, true));
    assert_eq!(peer.record_sent(), None);
}

#[test]
fn silent_peer_gets_no_copies_at_the_same_site_or_without_a_tunnel() {
    let locations = [
        PeerLocation { is_apart: false, ..APART },
        PeerLocation { pool_address: None, ..APART },
        PeerLocation { is_routed: false, ..APART },
    ];
    for location in locations {
        assert!(send(&mut Fallback::new(location), 20).is_empty(), "{location:?}");
    }
}

#[test]
fn peer_that_asks_gets_a_few_copies_and_is_not_asked_in_return() {
    let mut peer = Fallback::new(APART);
    peer.record_received(POOL, true);
    let mut extras = Vec::new();
    for _ in 0..20 {
        peer.record_received(DIRECT, false);
        extras.extend(peer.record_sent());
    }
    assert_eq!(extras.len(), COPIES_PER_REQUEST as usize);
    assert!(extras.iter().all(|extras| !extras.has_request));
}

#[test]
fn refusal_counts_only_on_the_path_in_use() {
    let fallbacks = Fallbacks::default();
    fallbacks.set_locations(&BTreeMap::from([(NODE, APART)]));
    send(fallbacks.0.lock().get_mut(&NODE).unwrap(), MAX_UNANSWERED + 1);
    assert_eq!(fallbacks.attribute_refusal(DIRECT, vec![NODE]), [NODE]);
    assert!(fallbacks.attribute_refusal(POOL, Vec::new()).is_empty());

    fallbacks.record_received(NODE, POOL, false);
    assert!(fallbacks.attribute_refusal(DIRECT, vec![NODE]).is_empty());
    assert_eq!(fallbacks.attribute_refusal(POOL, Vec::new()), [NODE]);
}

#[tokio::test]
async fn race_does_not_wait_for_a_dial_that_hangs() {
    assert_eq!(race(pending(), ready(Ok(2))).await, Ok(2));
    assert_eq!(race(ready(Ok(1)), pending()).await, Ok(1));
}

#[tokio::test]
async fn race_of_two_failures_gives_both_reasons() {
    let fail = |why: &str| ready(Err::<(), _>(vec![why.to_owned()]));
    assert_eq!(race(fail("one"), fail("two")).await, Err(vec!["one".to_owned(), "two".to_owned()]));
}
