//! Checks which packets pass the tunnel.

use std::net::IpAddr;
use std::process::{Child, Command, Stdio};

use dunlin_test_host::{skip_test, wait};

use crate::tests::host::{
    Device, Host, PATIENCE, PORT, assert_carries_data, connected_pair, devices, plugged_pair, tick_until,
    wait_until_connected,
};
use crate::{Peer, PublicKey};

#[test]
fn tcp_passes_over_ipv4_and_ipv6_with_the_hosts_pool_address() {
    for device in devices() {
        let (a, b) = connected_pair(device);
        for (source, target) in [(a.address(), b.address()), (a.address_v6(), b.address_v6())] {
            let connection = a.connect(&b, target);
            assert_eq!(connection.1.peer_addr().unwrap().ip(), source);
            assert_carries_data(&connection);
        }
        let status = a.status_of(&b);
        assert!(status.sent_bytes > 2_000_000 && status.received_bytes > 2_000_000, "{status:?}");
        assert!(status.last_handshake.is_some() && status.is_answering, "{status:?}");
        assert_eq!(status.relay, None);
        assert_eq!(a.process().is_none(), device == Device::Kernel);
    }
}

#[test]
fn endpoints_may_be_ipv6() {
    for device in devices() {
        let a = Host::new(1, device);
        let b = Host::new(2, Device::UserSpace);
        a.plug("fd00::1/64", &b, "fd00::2/64");
        a.start(&[b.at(&["fd00::2"])]);
        b.start(&[a.at(&["fd00::1"])]);
        wait_until_connected(&[&a, &b]);
        assert_carries_data(&a.connect(&b, b.address()));
        assert_eq!(a.status_of(&b).endpoint, Some("[fd00::2]:7401".parse().unwrap()));
    }
}

#[test]
fn large_packets_pass_a_link_with_a_smaller_mtu() {
    for device in devices() {
        let (a, b) = connected_pair(device);
        a.run("ip link set to2 mtu 1200");
        b.run("ip link set to1 mtu 1200");
        assert_carries_data(&a.connect(&b, b.address()));
    }
}

#[test]
fn packet_from_outside_the_peers_subnets_is_dropped() {
    for device in devices() {
        let (a, b) = connected_pair(device);
        b.run("ip address add 10.176.9.1/32 dev lo");
        let receiver = a.udp(a.address());
        receiver.set_read_timeout(Some(PATIENCE)).unwrap();
        for source in [IpAddr::from([10, 176, 9, 1]), b.address()] {
            b.udp(source).send_to(b"hello", receiver.local_addr().unwrap()).unwrap();
        }
        assert_eq!(receiver.recv_from(&mut [0; 8]).unwrap().1.ip(), b.address());
    }
}

#[test]
fn removed_peer_is_cut_off() {
    for device in devices() {
        let (a, b) = connected_pair(device);
        let receiver = a.udp(a.address());
        a.set_peers(&[]);
        b.udp(b.address()).send_to(b"removed", receiver.local_addr().unwrap()).unwrap();
        a.set_peers(&[b.at(&["192.168.0.2"])]);
        wait_until_connected(&[&a, &b]);
        b.udp(b.address()).send_to(b"back", receiver.local_addr().unwrap()).unwrap();
        receiver.set_read_timeout(Some(PATIENCE)).unwrap();
        assert_eq!(receiver.recv(&mut [0; 8]).unwrap(), b"back".len());
    }
}

#[test]
fn malformed_datagrams_get_no_answer_and_change_nothing() {
    for device in devices() {
        let (a, b) = plugged_pair(device, Device::UserSpace);
        // A peer without an endpoint counts as remote, so that the relay runs too.
        a.start(&[b.at(&[])]);
        b.start(&[a.at(&["192.168.0.1"])]);
        wait_until_connected(&[&a, &b]);
        let before = a.status_of(&b).endpoint;
        let process = a.process();
        let stranger = b.udp("192.168.0.2".parse().unwrap());
        for (kind, port) in (0..6_u8).flat_map(|kind| [(kind, PORT), (kind, PORT + 1)]) {
            for length in [0, 1, 4, 16, 31, 32, 33, 64, 92, 147, 148, 149, 1_312, 65_507] {
                let datagram: Vec<u8> = [kind, 0, 0, 0].into_iter().chain((7..=255).cycle()).take(length).collect();
                stranger.send_to(&datagram, ("192.168.0.1", port)).unwrap();
            }
        }
        assert_carries_data(&a.connect(&b, b.address()));
        assert_eq!(a.tick(), []);
        assert_eq!((a.status_of(&b).endpoint, a.process()), (before, process));
        assert!(stranger.recv(&mut [0; 256]).is_err());
    }
}

#[test]
fn second_endpoint_is_used_when_the_first_is_dead() {
    for device in devices() {
        let (a, b) = plugged_pair(device, Device::UserSpace);
        a.start(&[b.at(&["192.168.0.77", "192.168.0.2"])]);
        b.start(&[a.at(&["192.168.0.78"])]);
        wait_until_connected(&[&a, &b]);
        assert_eq!(a.status_of(&b).endpoint, Some("192.168.0.2:7401".parse().unwrap()));
        // Host `b` learnt the working endpoint from the handshake, and keeps it when the peer's settings change.
        b.set_peers(&[Peer { boot: 2, ..a.at(&["192.168.0.78"]) }]);
        assert_eq!(b.status_of(&a).endpoint, Some("192.168.0.1:7401".parse().unwrap()));
    }
}

#[test]
fn peer_with_a_closed_port_is_reported_as_not_answering() {
    for device in devices() {
        let (a, b) = plugged_pair(device, Device::UserSpace);
        a.start(&[b.at(&["192.168.0.2"])]);
        tick_until("silence is noticed", &[&a], || !a.status_of(&b).is_answering);
        b.start(&[a.at(&["192.168.0.1"])]);
        tick_until("the answer is noticed", &[&a, &b], || a.status_of(&b).is_answering);
    }
}

#[test]
fn device_holds_a_thousand_peers_and_one_with_many_subnets() {
    for device in devices() {
        let (a, b) = connected_pair(device);
        let absent = |number: u16| {
            let [high, low] = number.to_be_bytes();
            let mut key = [7; 32];
            key[1] = high;
            key[2] = low;
            let subnets = vec![format!("10.{}.{low}.0/24", 180 + high).parse().unwrap()];
            Peer { public_key: PublicKey(key), subnets, is_down: true, ..b.at(&["192.168.0.99"]) }
        };
        let mut large = b.at(&["192.168.0.2"]);
        large.subnets.extend("10.160.0.0/12".parse::<ipnet::IpNet>().unwrap().subnets(24).unwrap());
        let peers: Vec<Peer> = (0..999).map(absent).chain([large]).collect();
        a.set_peers(&peers);
        let status = a.tunnel.lock().as_mut().unwrap().status().unwrap();
        assert_eq!(status.iter().filter(|peer| peer.endpoint.is_some()).count(), 1_000);
        assert_carries_data(&a.connect(&b, b.address()));
    }
}

struct Killed(Child);

impl Drop for Killed {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

#[test]
fn user_space_device_works_with_wireguard_go() {
    if devices().is_empty() {
        return;
    }
    let (a, b) = plugged_pair(Device::UserSpace, Device::UserSpace);
    if b.try_run("command -v wireguard-go; command -v wg").is_err() {
        return skip_test("user_space_device_works_with_wireguard_go", "wireguard-go or wg is not installed");
    }
    // wireguard-go's control socket is outside the namespace, so the device name must be unique on the machine.
    let name = format!("go{}", std::process::id());
    let mut command = Command::new("wireguard-go");
    command.args(["--foreground", &name]).stdout(Stdio::null()).stderr(Stdio::null());
    let mut other = Killed(b.enter(|| command.spawn().unwrap()));
    let peer = format!("peer {} allowed-ips 10.176.1.0/24", a.config.key.public_key());
    // `wg` deletes a socket that exists and does not listen yet, so it must not be the first to try.
    let socket = format!("/var/run/wireguard/{name}.sock");
    wait::until("wireguard-go starts", PATIENCE, || {
        std::os::unix::net::UnixStream::connect(&socket).map_err(|error| error.to_string())
    });
    b.run(&format!("wg set {name} private-key key listen-port {PORT} {peer}"));
    b.run(&format!("ip address add 10.176.2.1/12 dev {name}; ip link set {name} mtu 1280 up"));
    a.start(&[b.at(&["192.168.0.2"])]);
    wait_until_connected(&[&a, &b]);
    assert_carries_data(&a.connect(&b, b.address()));
    // Host `b`'s kernel verifies the checksums that dunlin's tunnel process computed. Its error counter must be zero.
    assert_eq!(b.run("awk '/^Tcp: [0-9]/ { print $NF }' /proc/thread-self/net/snmp"), "0\n");
    b.run(&format!("ip link delete {name}"));
    other.0.wait().unwrap();
}
