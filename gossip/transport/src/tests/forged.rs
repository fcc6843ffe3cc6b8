//! Tests with an on-path attacker who sees and spoofs members' packets but has no keys.

use std::net::SocketAddr;

use rustls::crypto::ring::cipher_suite::TLS13_AES_128_GCM_SHA256;
use rustls::quic::Version;
use rustls::{Side, Tls13CipherSuite};
use tokio::net::UdpSocket;
use tokio::time::timeout;

use crate::NetEvent;
use crate::tests::cluster::{DEADLINE, admitted, loopback, start_cluster, two};

async fn receive(socket: &UdpSocket) -> (Vec<u8>, SocketAddr) {
    let mut buffer = [0; 2_048];
    let (length, from) = socket.recv_from(&mut buffer).await.unwrap();
    (buffer[..length].to_vec(), from)
}

/// Forges a reply to a dialler's first packet: a close with the alert "certificate revoked". The keys derive from that
/// packet's connection ids (RFC 9001 section 5.2).
fn refusal(first: &[u8]) -> Vec<u8> {
    let (to, rest) = first[6..].split_at(usize::from(first[5]));
    let dialler = &rest[..=usize::from(rest[0])];
    let suite = TLS13_AES_128_GCM_SHA256.tls13().and_then(Tls13CipherSuite::quic_suite).unwrap();
    let keys = suite.keys(to, Side::Server, Version::V1).local;
    // A version 1 Initial packet (RFC 9000 section 17.2.2) without a source id or token. The length is followed by a
    // four-byte packet number, a padded frame (section 19.19) and a 16-byte tag.
    let number = 1_000_u32;
    let mut header = [&[0xc3, 0, 0, 0, 1][..], dialler, &[0, 0, 36], &number.to_be_bytes()].concat();
    let mut frame = [0x1c, 0x41, 44, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0, 0];
    let tag = keys.packet.encrypt_in_place(number.into(), &header, &mut frame).unwrap();
    let (kind, rest) = header.split_first_mut().unwrap();
    let at = rest.len() - 4;
    keys.header.encrypt_in_place(&frame, kind, &mut rest[at..]).unwrap();
    [&header[..], &frame, tag.as_ref()].concat()
}

/// Covers a forged close before the member replies. A test in `conn` covers one sent before the dialler's first data.
#[tokio::test]
async fn forged_removal_alert_does_not_expel_the_node() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    let attacker = UdpSocket::bind(loopback(9)).await.unwrap();
    a.net.update_peer(&admitted(&b.keys, &b.credentials, vec![attacker.local_addr().unwrap()]));
    a.net.dial(b.id());
    let (first, dialler) = timeout(DEADLINE, receive(&attacker)).await.unwrap();
    attacker.send_to(&refusal(&first), dialler).await.unwrap();
    let link_down = a.until("LinkDown", |e| match e {
        NetEvent::LinkDown { reason, .. } => Some(reason),
        NetEvent::Expelled { .. } => panic!("the node believed the forged alert"),
        _ => None,
    });
    assert!(link_down.await.contains("was removed"));
    assert!(a.events.try_recv().is_err(), "the node believed the forged alert");
}
