//! Tests the harness's own network: each fault must take effect, and its counter must show that.

use std::io::{self, ErrorKind};
use std::net::{SocketAddr, UdpSocket};
use std::time::{Duration, Instant};

use dunlin_sim::Conditions;
use dunlin_test_host::wait::until;
use dunlin_tests::env::{has_namespaces, skip_test};
use dunlin_tests::netns::{LossCounters, Network, RateLimitCounters};

/// A socket inside a host, on the agents' port.
fn socket(network: &Network, n: usize) -> UdpSocket {
    let socket = network.within(n, || UdpSocket::bind(("0.0.0.0", 7400)));
    let socket = socket.expect("a socket in the namespace");
    socket.set_read_timeout(Some(Duration::from_secs(5))).expect("a timeout");
    socket
}

/// Receives a packet. Linux does not resume a read with a timeout after a signal, such as another test's SIGCHLD.
fn receive(socket: &UdpSocket, buffer: &mut [u8]) -> io::Result<(usize, SocketAddr)> {
    loop {
        match socket.recv_from(buffer) {
            Err(error) if error.kind() == ErrorKind::Interrupted => {}
            outcome => return outcome,
        }
    }
}

#[test]
fn relay_delays_packets_and_loss_and_rate_limit_take_effect() {
    if !has_namespaces() {
        skip_test("relay_delays_packets_and_loss_and_rate_limit_take_effect", "network namespaces need root");
        return;
    }
    let conditions = Conditions { latency: vec![20_000_000, 30_000_000], ..Conditions::default() };
    let network = Network::with_relay(2, conditions, 1);
    let here = socket(&network, 0);
    let there = socket(&network, 1);
    let to = (network.address(1), 7400);
    let mut buffer = [0; 16];
    for n in 0..20_u8 {
        let sent = Instant::now();
        here.send_to(&[0x40, n], to).expect("sent");
        let (_, from) = receive(&there, &mut buffer).expect("it arrives");
        there.send_to(&buffer[..2], from).expect("sent back");
        receive(&here, &mut buffer).expect("it comes back");
        assert!(sent.elapsed() >= Duration::from_millis(40), "each direction takes at least the minimum latency");
    }
    let relayed = network.relay();
    assert_eq!((relayed.packets, relayed.doubled), (40, 0));
    assert!(relayed.mean_held() >= Duration::from_millis(20));

    assert_eq!(network.loss_counters().lost, 0);
    network.set_loss(1, 2);
    there.set_read_timeout(Some(Duration::from_millis(50))).expect("a timeout");
    (0..200).for_each(|_| drop(here.send_to(b"lost?", to)));
    let mut arrived = 0;
    until("each packet has arrived or was counted as lost", Duration::from_secs(10), || {
        arrived += std::iter::from_fn(|| receive(&there, &mut buffer).ok()).count() as u64;
        let total = arrived + network.loss_counters().lost;
        (total == 200).ok_or_else(|| format!("{total} of 200"))
    });
    let LossCounters { lost, received } = network.loss_counters();
    assert!((50..=150).contains(&lost) && received >= 200, "{lost} of {received}");

    network.set_loss(0, 1);
    network.limit_rate(0, 10_000);
    (0..50).for_each(|_| drop(here.send_to(&[0; 1_000], to)));
    let RateLimitCounters { waited, dropped } = network.rate_limit_counters(0);
    assert!(waited > 0 && dropped > 0, "{waited} {dropped}");
}

#[test]
fn muted_host_still_receives_and_silenced_host_does_not() {
    if !has_namespaces() {
        skip_test("muted_host_still_receives_and_silenced_host_does_not", "network namespaces need root");
        return;
    }
    let network = Network::new(2);
    let here = socket(&network, 0);
    let there = socket(&network, 1);
    let sends = |from: &UdpSocket, to: &UdpSocket, n: usize, timeout: Duration| {
        to.set_read_timeout(Some(timeout)).expect("a timeout");
        let _refused = from.send_to(b"x", (network.address(n), 7400));
        receive(to, &mut [0; 4]).is_ok()
    };
    // Delivery may be slow on a busy machine, but a dropped packet is gone before `send_to` returns.
    let reaches = |from: &UdpSocket, to: &UdpSocket, n: usize| sends(from, to, n, Duration::from_secs(10));
    let is_lost = |from: &UdpSocket, to: &UdpSocket, n: usize| !sends(from, to, n, Duration::from_millis(100));
    assert!(reaches(&here, &there, 1) && reaches(&there, &here, 0));
    network.mute(0);
    assert!(is_lost(&here, &there, 1) && reaches(&there, &here, 0));
    network.heal();
    network.silence(0);
    assert!(is_lost(&here, &there, 1) && is_lost(&there, &here, 0));
    network.heal_around(0);
    network.cut(&[0], &[1]);
    assert!(is_lost(&here, &there, 1) && is_lost(&there, &here, 0));
    network.heal();
    assert!(reaches(&here, &there, 1) && reaches(&there, &here, 0));
}
