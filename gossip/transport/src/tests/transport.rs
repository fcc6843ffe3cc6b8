//! Packets, links and requests between real endpoints on loopback.

use std::assert_matches;
use std::net::UdpSocket;
use std::time::Duration;

use dunlin_gossip::contract::{FrameClass, PeerChange};
use dunlin_gossip::limits::{MAX_FRAME, MAX_PACKET};
use dunlin_test_host::wait::until_true;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::tests::cluster::{
    DEADLINE, admitted, enrol, founder, loopback, start, start_cluster, start_with_uptime, two,
};
use crate::{AgentPhase, DuplicateCheck, NetError, NetEvent, NodeKeys};

#[tokio::test]
async fn packets_flow_both_ways_without_a_handshake() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    a.net.send_packet(b.id(), vec![7; MAX_PACKET]);
    assert_eq!(b.packet().await, (a.id(), vec![7; MAX_PACKET]));
    b.net.send_packet(a.id(), b"pong".to_vec());
    assert_eq!(a.packet().await, (b.id(), b"pong".to_vec()));
}

#[tokio::test]
async fn closed_port_is_reported_as_refusal_and_endpoint_survives() {
    let mut nodes = start_cluster(2).await;
    let gone = NodeKeys::generate().unwrap();
    let closed = UdpSocket::bind(loopback(9)).unwrap().local_addr().unwrap();
    let (a, b) = two(&mut nodes);
    a.net.update_peer(&admitted(&gone, &enrol(&a.credentials, &gone), vec![closed]));
    for _ in 0..3 {
        a.net.send_packet(gone.id(), b"there?".to_vec());
        let refused = |e| if let NetEvent::Refused { node } = e { Some(node) } else { None };
        assert_eq!(a.until("Refused", refused).await, gone.id());
    }
    a.net.dial(gone.id());
    let (link, reason) = a.link_down().await;
    assert!(link.is_none() && reason.contains("nobody listens"), "{reason}");
    a.net.send_packet(b.id(), b"still here".to_vec());
    assert_eq!(b.packet().await.1, b"still here");
    a.net.dial(b.id());
    a.link_up().await;
}

#[tokio::test]
async fn ipv6_wildcard_serves_ipv4_peers_and_sees_their_refusals() {
    let wildcard = std::net::SocketAddr::from(([0; 16], 0));
    if UdpSocket::bind(wildcard).is_err() {
        let test = "ipv6_wildcard_serves_ipv4_peers_and_sees_their_refusals";
        dunlin_test_host::skip_test(test, "this host has no IPv6");
        return;
    }
    let mut b = start_cluster(1).await.remove(0);
    let keys = NodeKeys::generate().unwrap();
    let gone = NodeKeys::generate().unwrap();
    let mut a = start(keys.clone(), enrol(&b.credentials, &keys), wildcard, 1).await;
    let closed = UdpSocket::bind(loopback(9)).unwrap().local_addr().unwrap();
    let reachable = std::net::SocketAddr::from(([127, 0, 0, 1], a.net.local_addr().port()));
    b.net.update_peer(&admitted(&a.keys, &a.credentials, vec![reachable]));
    a.net.update_peer(&b.admitted());
    a.net.update_peer(&admitted(&gone, &enrol(&b.credentials, &gone), vec![closed]));
    b.net.send_packet(a.id(), b"ping".to_vec());
    assert_eq!(a.packet().await, (b.id(), b"ping".to_vec()));
    a.net.send_packet(b.id(), b"pong".to_vec());
    assert_eq!(b.packet().await, (a.id(), b"pong".to_vec()));
    a.net.dial(b.id());
    a.link_up().await;
    a.net.send_packet(gone.id(), b"there?".to_vec());
    let refused = |e| if let NetEvent::Refused { node } = e { Some(node) } else { None };
    assert_eq!(a.until("Refused", refused).await, gone.id());
}

#[tokio::test]
async fn second_address_is_used_when_the_first_is_dead() {
    let mut nodes = start_cluster(2).await;
    let closed = UdpSocket::bind(loopback(9)).unwrap().local_addr().unwrap();
    let (a, b) = two(&mut nodes);
    let addresses = vec![closed, b.net.local_addr()];
    a.net.update_peer(&PeerChange::Removed { node: b.id() });
    a.net.update_peer(&admitted(&b.keys, &b.credentials, addresses));
    let wait = async {
        loop {
            a.net.send_packet(b.id(), b"x".to_vec());
            if let Ok(event) = tokio::time::timeout(Duration::from_millis(20), b.packet()).await {
                return event;
            }
        }
    };
    assert_eq!(tokio::time::timeout(DEADLINE, wait).await.unwrap().0, a.id());
    a.net.dial(b.id());
    a.link_up().await;
}

#[tokio::test]
async fn advertised_address_is_used_after_nat_mapping_expires() {
    for is_refused in [false, true] {
        let mut nodes = start_cluster(2).await;
        let (a, b) = two(&mut nodes);
        let nat = tokio::net::UdpSocket::bind(loopback(9)).await.unwrap();
        b.net.update_peer(&admitted(&a.keys, &a.credentials, vec![nat.local_addr().unwrap()]));
        b.net.send_packet(a.id(), b"from another port".to_vec());
        let mut buffer = [0; 2_048];
        let length = tokio::time::timeout(DEADLINE, nat.recv(&mut buffer)).await.unwrap().unwrap();
        nat.send_to(&buffer[..length], a.net.local_addr()).await.unwrap();
        assert_eq!(a.packet().await.0, b.id());
        if is_refused {
            drop(nat);
            a.net.send_packet(b.id(), vec![0]);
            until_true("a refusal", DEADLINE, async || a.net.stats().refusals > 0).await;
            assert!(a.events.try_recv().is_err(), "the peer may be alive at another address");
            a.net.send_packet(b.id(), vec![5]);
        } else {
            (1..=5).for_each(|n| a.net.send_packet(b.id(), vec![n]));
        }
        assert_eq!(b.packet().await, (a.id(), vec![5]));
    }
}

#[tokio::test]
async fn link_carries_frames_in_order_and_reports_credit() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    a.net.dial(b.id());
    let (at_a, peer, inbound) = a.link_up().await;
    assert!((peer, inbound) == (b.id(), false));
    let (at_b, peer, inbound) = b.link_up().await;
    assert!((peer, inbound) == (a.id(), true));
    for n in 0..100_u8 {
        a.send(at_a, &[n; 1_000]);
    }
    for n in 0..100_u8 {
        assert_eq!(b.frame().await, vec![n; 1_000]);
    }
    let mut credit = 0;
    while credit < 100_000 {
        credit += a
            .until("Credit", |e| match e {
                NetEvent::Credit { link, bytes } => Some((link == at_a, bytes)),
                _ => None,
            })
            .await
            .1;
    }
    assert_eq!(credit, 100_000);
    b.send(at_b, b"");
    b.send(at_b, b"back");
    assert_eq!((a.frame().await, a.frame().await), (Vec::new(), b"back".to_vec()));
    b.net.hangup(at_b, "tree changed");
    assert_eq!(b.link_down().await, (Some(at_b), "tree changed".to_owned()));
    let (link, reason) = a.link_down().await;
    assert!(link == Some(at_a) && reason.contains("tree changed"), "{reason}");
}

#[tokio::test]
async fn packets_pass_while_twenty_megabytes_flow() {
    const FRAMES: usize = 80;
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    a.net.dial(b.id());
    let (link, ..) = a.link_up().await;
    let net = a.net.clone();
    let to = b.id();
    let bulk = async {
        // Send one frame per credit, so that the queue never overflows.
        let mut open = 8_u64 * MAX_FRAME as u64;
        let mut sent = 0;
        while sent < FRAMES {
            if open >= MAX_FRAME as u64 {
                let content: Vec<u8> = vec![u8::try_from(sent).unwrap(); MAX_FRAME];
                a.net.send_frame(link, content.into(), FrameClass::Sync);
                open -= MAX_FRAME as u64;
                sent += 1;
                net.send_packet(to, vec![1; 60]);
            } else {
                let credit = |e| if let NetEvent::Credit { bytes, .. } = e { Some(bytes) } else { None };
                open += a.until("Credit", credit).await;
            }
        }
    };
    let reading = async {
        let mut frames = 0;
        let mut packets = 0;
        while frames < FRAMES {
            match b.until("anything", Some).await {
                NetEvent::Frame { bytes, .. } => {
                    assert!(bytes.len() == MAX_FRAME && usize::from(bytes[0]) == frames, "frame {frames} is intact");
                    frames += 1;
                }
                NetEvent::Packet { .. } => packets += 1,
                NetEvent::LinkDown { reason, .. } => panic!("the link died: {reason}"),
                _ => {}
            }
        }
        packets
    };
    let ((), packets) = tokio::time::timeout(DEADLINE * 3, async { tokio::join!(bulk, reading) }).await.unwrap();
    assert!(packets > FRAMES / 2, "{packets} of {FRAMES} packets came through");
}

#[tokio::test]
async fn requests_use_separate_streams() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    for linked in [false, true] {
        if linked {
            a.net.dial(b.id());
            a.link_up().await;
        }
        let (mut send, mut recv) = a.net.request(b.id(), b"logs web.1".to_vec()).await.unwrap();
        send.write_all(b"question").await.unwrap();
        send.shutdown().await.unwrap();
        let (peer, header, mut back, mut body) = b
            .until("Request", |e| match e {
                NetEvent::Request { peer, header, send, recv } => Some((peer, header, send, recv)),
                _ => None,
            })
            .await;
        assert!(peer == a.id() && header == b"logs web.1");
        let mut question = String::new();
        body.read_to_string(&mut question).await.unwrap();
        assert_eq!(question, "question");
        let answered = async move {
            back.write_all(&vec![5; 300_000]).await.unwrap();
            drop((back, body));
        };
        let mut answer = Vec::new();
        let (read, ()) = tokio::join!(recv.read_to_end(&mut answer), answered);
        read.unwrap();
        assert_eq!(answer.len(), 300_000, "what was written before the drop arrives");
    }
}

#[tokio::test]
async fn member_gets_a_larger_window_than_an_unauthenticated_peer() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    let (mut send, _recv) = a.net.request(b.id(), b"exec web.1".to_vec()).await.unwrap();
    let writing = tokio::time::timeout(DEADLINE, send.write_all(&[7; 512 * 1024])).await;
    writing.expect("it may send that much").unwrap();
}

#[tokio::test]
async fn unread_responses_block_neither_the_link_nor_other_responses() {
    static LONG: [u8; 2 << 20] = [7; 2 << 20];
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    a.net.dial(b.id());
    a.link_up().await;
    let (link, ..) = b.link_up().await;
    // Open more requests than one connection has streams.
    let mut unread = Vec::new();
    for _ in 0..100 {
        unread.push(a.net.request(b.id(), b"logs web.1".to_vec()).await.unwrap());
        let request = |e| if let NetEvent::Request { send, recv, .. } = e { Some((send, recv)) } else { None };
        let (mut back, asked) = b.until("Request", request).await;
        tokio::spawn(async move {
            let _cut_short = back.write_all(&LONG).await;
            drop(asked);
        });
    }
    b.send(link, b"still here");
    assert_eq!(a.frame().await, b"still here");
    for (_, answer) in &mut unread {
        let begun = tokio::time::timeout(DEADLINE, answer.read_u8()).await;
        assert_eq!(begun.expect("an answer").unwrap(), 7);
    }
    assert!(a.net.stats().connections <= 3, "one for the link and two for the requests");
}

#[tokio::test]
async fn removed_peer_is_disconnected_and_its_packets_are_ignored() {
    let mut nodes = start_cluster(3).await;
    let [a, b, c] = &mut nodes[..] else { panic!("three nodes") };
    a.net.dial(b.id());
    a.link_up().await;
    b.link_up().await;
    a.net.update_peer(&PeerChange::Removed { node: b.id() });
    let (expelled_by, (link, reason)) = b.expelled_and_link_down().await;
    assert!(link.is_some() && reason.contains("no longer a member"), "{reason}");
    assert_eq!(expelled_by, a.id());
    a.link_down().await;
    b.net.send_packet(a.id(), b"ignored".to_vec());
    c.net.send_packet(a.id(), b"heard".to_vec());
    assert_eq!(a.packet().await, (c.id(), b"heard".to_vec()));
    b.net.dial(a.id());
    let (expelled_by, (link, reason)) = b.expelled_and_link_down().await;
    assert!(link.is_none() && reason.contains("was removed"), "{reason}");
    assert_eq!(expelled_by, a.id(), "it is notified on every dial");
    assert!(a.rejected().await.contains("was removed"));
}

#[tokio::test]
async fn unknown_node_is_not_reported_as_removed() {
    let nodes = start_cluster(2).await;
    let [a, b] = &nodes[..] else { panic!("two nodes") };
    let keys = NodeKeys::generate().unwrap();
    let mut unknown = start(keys.clone(), enrol(&a.credentials, &keys), loopback(3), 1).await;
    for peer in [a, b] {
        unknown.net.update_peer(&peer.admitted());
    }
    unknown.net.dial(a.id());
    let link_down = unknown.until("LinkDown", |e| match e {
        NetEvent::LinkDown { reason, .. } => Some(reason),
        NetEvent::Expelled { by } => panic!("{by} says that it was removed"),
        _ => None,
    });
    assert!(link_down.await.contains("does not admit"));
    b.net.update_peer(&PeerChange::Removed { node: unknown.id() });
    unknown.net.dial(b.id());
    assert_eq!(unknown.expelled_and_link_down().await.0, b.id());
}

#[tokio::test]
async fn unlisted_or_foreign_node_is_rejected_with_the_reason() {
    let mut nodes = start_cluster(1).await;
    let a = &mut nodes[0];
    let keys = NodeKeys::generate().unwrap();
    let mut unknown = start(keys.clone(), enrol(&a.credentials, &keys), loopback(2), 1).await;
    unknown.net.update_peer(&a.admitted());
    unknown.net.dial(a.id());
    assert!(unknown.link_down().await.1.contains("does not admit"));
    let reason = unknown.dial_until(a.id(), a.rejected()).await;
    assert!(reason.contains("does not admit"), "{reason}");

    let (keys, other) = founder();
    let foreign = start(keys, other, loopback(3), 1).await;
    foreign.net.update_peer(&a.admitted());
    let refused = foreign.net.request(a.id(), Vec::new()).await;
    assert_matches!(&refused, Err(NetError::Unreachable { why, .. }) if why.contains("not accepted by this cluster's authority"),
        "an entry in the book does not make a foreign certificate good: {refused:?}");
}

#[tokio::test]
async fn bind_error_names_the_address_in_use() {
    let nodes = start_cluster(1).await;
    let (keys, credentials) = founder();
    let (sender, _events) = tokio::sync::mpsc::channel(1);
    let bind = nodes[0].net.local_addr();
    let generation = dunlin_gossip::id::Generation(1);
    let config = crate::NetConfig { bind, keys, credentials, generation, since: Default::default() };
    let error = crate::Net::start(config, sender).await.unwrap_err();
    assert_matches!(error, NetError::AddressInUse(at) if at == bind, "{error}");
}

#[tokio::test]
async fn garbage_is_counted_and_reported_once() {
    let mut nodes = start_cluster(2).await;
    let (a, b) = two(&mut nodes);
    let stranger = UdpSocket::bind(loopback(8)).unwrap();
    let mut state = 1_u64;
    for n in 0..600_usize {
        let junk: Vec<u8> = (0..n)
            .map(|_| {
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                u8::try_from(state >> 56).unwrap()
            })
            .collect();
        stranger.send_to(&junk, a.net.local_addr()).unwrap();
        // Pause regularly, so that the receive buffer never overflows.
        if n % 50 == 0 {
            b.net.send_packet(a.id(), vec![1]);
            let until = |e| matches!(e, NetEvent::Packet { .. } | NetEvent::Rejected { .. }).then_some(());
            a.until("life", until).await;
        }
    }
    b.net.send_packet(a.id(), b"after".to_vec());
    while a.packet().await.1 != b"after" {}
    assert!(a.net.stats().unopened > 0);
    a.net.dial(b.id());
    a.link_up().await;
}

#[test]
fn restarted_peer_resets_stale_links_at_once() {
    let runtime = || tokio::runtime::Builder::new_multi_thread().worker_threads(1).enable_all().build().unwrap();
    let here = runtime();
    let there = runtime();
    let _context = here.enter();
    let (keys, credentials) = founder();
    let mut a = here.block_on(start(keys, credentials.clone(), loopback(1), 1));
    let keys = NodeKeys::generate().unwrap();
    let own = enrol(&credentials, &keys);
    let b = there.block_on(start(keys.clone(), own.clone(), loopback(2), 1));
    let address = b.net.local_addr();
    a.net.update_peer(&b.admitted());
    b.net.update_peer(&a.admitted());
    a.net.dial(b.id());
    let (link, ..) = here.block_on(a.link_up());
    // Simulate kill -9: the port closes without a message to peers.
    there.shutdown_timeout(DEADLINE);
    drop(b);
    let b = here.block_on(start(keys, own, address, 2));
    b.net.update_peer(&a.admitted());
    a.send(link, b"are you the same?");
    let (down, reason) = here.block_on(a.link_down());
    assert!(down == Some(link) && reason.contains("restarted"), "{reason}");
}

#[tokio::test]
async fn dialling_oneself_is_distinguished_from_a_duplicate_node() {
    let mut nodes = start_cluster(1).await;
    let a = &mut nodes[0];
    a.net.dial(a.id());
    assert!(a.link_down().await.1.contains("yourself"));
    let mut duplicate = start(a.keys.clone(), a.credentials.clone(), loopback(4), 2).await;
    duplicate.net.update_peer(&a.admitted());
    duplicate.net.dial(a.id());
    assert!(duplicate.link_down().await.1.contains("runs here"));
    assert_eq!(
        duplicate.net.check_duplicate_at(a.net.local_addr(), AgentPhase::Starting).await,
        DuplicateCheck::OtherWins
    );
    for asking in [AgentPhase::Starting, AgentPhase::Running] {
        assert_eq!(
            duplicate.net.check_duplicate_at(duplicate.net.local_addr(), asking).await,
            DuplicateCheck::NotFound,
            "the node itself is not a duplicate"
        );
        assert_eq!(
            duplicate.net.check_duplicate_at(loopback(9), asking).await,
            DuplicateCheck::NotFound,
            "no reply means no duplicate"
        );
    }
}

#[tokio::test]
async fn duplicate_node_with_the_longer_uptime_wins() {
    // The dialled agent ages while the check travels, so the lead must exceed the time that a check can take.
    let (keys, credentials) = founder();
    let earlier = start_with_uptime(keys, credentials, loopback(1), 1, DEADLINE).await;
    earlier.net.update_peer(&earlier.admitted());
    // The later agent has the higher generation, as it would with a different clock.
    let mut later = start(earlier.keys.clone(), earlier.credentials.clone(), loopback(4), 9).await;
    later.net.update_peer(&earlier.admitted());
    let outlasted = |event| if let NetEvent::DuplicateNode { by } = event { Some(by) } else { None };
    assert_eq!(
        later.net.check_duplicate_at(earlier.net.local_addr(), AgentPhase::Running).await,
        DuplicateCheck::OtherWins
    );
    assert_eq!(
        earlier.net.check_duplicate_at(later.net.local_addr(), AgentPhase::Running).await,
        DuplicateCheck::OtherExits
    );
    assert_eq!(later.until("duplicate node event", outlasted).await, earlier.net.local_addr());
    assert_eq!(
        later.net.check_duplicate_at(earlier.net.local_addr(), AgentPhase::Settled).await,
        DuplicateCheck::OtherExits
    );
    // A starting agent always loses.
    assert_eq!(
        earlier.net.check_duplicate_at(later.net.local_addr(), AgentPhase::Starting).await,
        DuplicateCheck::OtherWins
    );
    later.net.close().await;
    earlier.net.close().await;
}

#[tokio::test]
async fn member_reports_a_duplicate_only_while_packets_of_the_node_arrive() {
    let mut nodes = start_cluster(2).await;
    let (original, member) = two(&mut nodes);
    let copy = start(original.keys.clone(), original.credentials.clone(), loopback(4), 2).await;
    copy.net.update_peer(&member.admitted());
    let id = member.id();
    let address = member.net.local_addr();
    original.net.send_packet(id, b"last words".to_vec());
    member.packet().await;
    assert_eq!(copy.net.find_duplicate(id, address).await, None, "a packet from before the question proves nothing");

    let probe = async {
        loop {
            original.net.send_packet(id, b"probe".to_vec());
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let found = tokio::select! {
        found = copy.net.find_duplicate(id, address) => found,
        never = probe => never,
    };
    assert_eq!(found, Some(original.net.local_addr()));
    let turned_away = |event| if let NetEvent::TurnedAway { node, at } = event { Some((node, at)) } else { None };
    assert_eq!(member.until("the copy", turned_away).await, (original.id(), copy.net.local_addr()));
}

#[tokio::test]
async fn close_frees_the_port_and_notifies_peers() {
    let mut nodes = start_cluster(2).await;
    nodes[0].net.dial(nodes[1].id());
    nodes[0].link_up().await;
    nodes[1].link_up().await;
    let b = nodes.pop().unwrap();
    b.net.close().await;
    let address = b.net.local_addr();
    assert!(nodes[0].link_down().await.1.contains("the agent stops"));
    drop(b);
    let wait = async {
        while UdpSocket::bind(address).is_err() {
            tokio::task::yield_now().await;
        }
    };
    tokio::time::timeout(DEADLINE, wait).await.expect("the port is free");
}
