//! Dial-backs between real endpoints on loopback.

use tokio::time::timeout;

use crate::send_dial_back;
use crate::tests::cluster::{DEADLINE, start_cluster, two};

#[tokio::test]
async fn dial_back_arrives_and_leaves_the_senders_address_alone() {
    let mut nodes = start_cluster(2).await;
    let (asker, witness) = two(&mut nodes);
    let (nonce, mut arrival) = asker.net.expect_dial_back().unwrap();
    send_dial_back(asker.net.local_addr(), nonce).await.unwrap();
    assert_eq!(timeout(DEADLINE, arrival.recv()).await, Ok(Some(())));
    assert_eq!(asker.net.address_of(witness.id()), Some(witness.net.local_addr()));
    assert_eq!(asker.net.packet_source(witness.id()), None);
}

#[tokio::test]
async fn dial_back_with_an_earlier_nonce_does_not_count() {
    let mut nodes = start_cluster(2).await;
    let (asker, witness) = two(&mut nodes);
    let (earlier, _) = asker.net.expect_dial_back().unwrap();
    let (_, arrival) = asker.net.expect_dial_back().unwrap();
    send_dial_back(asker.net.local_addr(), earlier).await.unwrap();

    // The socket has read the dial-back once a later packet has arrived.
    witness.net.send_packet(asker.id(), b"later".to_vec());
    asker.packet().await;
    assert!(arrival.is_empty());
    assert_eq!(asker.net.packet_source(witness.id()), Some(witness.net.local_addr()));
}
