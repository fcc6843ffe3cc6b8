//! Tests of a server that follows another on the same sockets.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::UdpSocket;

use crate::tests::wire::*;
use crate::{DnsConfig, DnsServer};

/// Longer than any test.
const HOUR: Duration = Duration::from_secs(3_600);
const SERVFAIL: u8 = 2;
const NXDOMAIN: u8 = 3;

/// Starts and stops a server. Returns the configuration of its successor, and a client whose query waits.
async fn ask_between_servers() -> (DnsConfig, UdpSocket) {
    let config = DnsConfig { store: Some(Arc::default()), ..config() };
    let first = DnsServer::start(config.clone()).unwrap();
    let at = first.addresses()[0];
    first.stop(HOUR).await;
    let client = UdpSocket::bind("127.0.0.1:0").await.unwrap();
    client.connect(at).await.unwrap();
    client.send(&Query::of(WEB, A).bytes()).await.unwrap();
    (DnsConfig { listen: vec![at], knows_zone: false, hold: HOUR, ..config }, client)
}

async fn receive_code(client: &UdpSocket) -> u8 {
    let mut reply = [0; 512];
    tokio::time::timeout(Duration::from_secs(20), client.recv(&mut reply)).await.expect("a reply").unwrap();
    reply[3] & 0xf
}

#[tokio::test]
async fn query_between_two_servers_is_answered_once_the_zone_is_ready() {
    let (config, client) = ask_between_servers().await;
    let server = DnsServer::start(config).unwrap();
    assert!(tokio::time::timeout(Duration::from_millis(100), receive_code(&client)).await.is_err());
    server.mark_zone_ready();
    assert_eq!(receive_code(&client).await, NXDOMAIN);
}

#[tokio::test]
async fn held_query_gets_servfail_if_the_zone_is_late() {
    let (config, client) = ask_between_servers().await;
    let _server = DnsServer::start(DnsConfig { hold: Duration::from_millis(20), ..config }).unwrap();
    assert_eq!(receive_code(&client).await, SERVFAIL);
}

#[tokio::test]
async fn held_query_gets_servfail_if_the_server_gives_up() {
    let (config, client) = ask_between_servers().await;
    drop(DnsServer::start(config).unwrap());
    assert_eq!(receive_code(&client).await, SERVFAIL);
}

#[tokio::test]
async fn stored_socket_makes_room_for_a_wildcard() {
    let (config, _client) = ask_between_servers().await;
    let store = config.store.unwrap();
    store.make_room_for(SocketAddr::from((Ipv4Addr::UNSPECIFIED, config.listen[0].port())));
    assert!(store.is_empty());
}

#[tokio::test]
async fn store_notices_a_new_wildcard() {
    let (config, _client) = ask_between_servers().await;
    let store = config.store.unwrap();
    assert!(!store.has_other_wildcards(&config.listen));
    assert!(store.has_other_wildcards(&[SocketAddr::from((Ipv4Addr::UNSPECIFIED, config.listen[0].port()))]));
}
