//! Nodes at different sites. A node's real address stands in for its pool address, and a mute socket for its
//! direct one.

use std::collections::BTreeMap;
use std::net::UdpSocket;

use crate::congestion::is_yielding;
use crate::tests::cluster::{Node, admitted, loopback, start_cluster, two};
use crate::{NetEvent, PeerLocation};

/// Lets `from` reach `to` only through the tunnel, for as long as the returned socket lives.
fn separate(from: &Node, to: &Node) -> UdpSocket {
    let mute = UdpSocket::bind(loopback(9)).unwrap();
    from.net.update_peer(&admitted(&to.keys, &to.credentials, vec![mute.local_addr().unwrap()]));
    let location = PeerLocation { is_apart: true, pool_address: Some(to.net.local_addr()), is_routed: true };
    from.net.set_locations(&BTreeMap::from([(to.id(), location)]));
    mute
}

fn count_yielding(node: &Node) -> usize {
    node.net.inner.tables.lock().connections.values().filter(|conn| is_yielding(&conn.quinn)).count()
}

#[tokio::test]
async fn packets_take_the_tunnel_and_its_address_stays_out_of_the_book() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    let _direct_to_b = separate(a, b);
    let direct_to_a = separate(b, a);
    for _ in 0..3 {
        a.net.send_packet(b.id(), b"ping".to_vec());
    }
    assert_eq!(b.packet().await, (a.id(), b"ping".to_vec()));
    b.net.send_packet(a.id(), b"pong".to_vec());
    assert_eq!(a.packet().await, (b.id(), b"pong".to_vec()));
    assert_eq!(b.net.address_of(a.id()), Some(direct_to_a.local_addr().unwrap()));
    assert_eq!(b.net.inner.book.last_packet(a.id()), None);
}

#[tokio::test]
async fn link_and_transfer_take_the_tunnel_and_only_the_transfer_yields() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    let _direct = (separate(a, b), separate(b, a));
    a.net.dial(b.id());
    a.link_up().await;
    b.link_up().await;
    assert_eq!([count_yielding(a), count_yielding(b)], [0, 0]);

    let _asked = a.net.transfer(b.id(), b"copy".to_vec()).await.unwrap();
    let _served = b.until("Request", |event| matches!(event, NetEvent::Request { .. }).then_some(event)).await;
    assert_eq!([count_yielding(a), count_yielding(b)], [1, 1]);
}

#[tokio::test]
async fn transfer_within_a_site_does_not_yield() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    let _asked = a.net.transfer(b.id(), b"copy".to_vec()).await.unwrap();
    assert_eq!(count_yielding(a), 0);
}

#[tokio::test]
async fn source_is_forgotten_once_it_turns_out_to_be_a_pool_address() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    let direct = separate(b, a);
    b.net.set_locations(&BTreeMap::new());
    a.net.send_packet(b.id(), b"early".to_vec());
    b.packet().await;
    assert_eq!(b.net.address_of(a.id()), Some(a.net.local_addr()));

    let location = PeerLocation { is_apart: true, pool_address: Some(a.net.local_addr()), is_routed: false };
    b.net.set_locations(&BTreeMap::from([(a.id(), location)]));
    assert_eq!(b.net.address_of(a.id()), Some(direct.local_addr().unwrap()));
}
