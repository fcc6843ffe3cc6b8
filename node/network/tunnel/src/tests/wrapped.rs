//! Checks TCP in UDP tunnels inside the tunnel, which the user-space device splits and joins.

use std::fs;

use crate::tests::host::{
    DEVICE, Device, Host, assert_carries_data, connected_pair, devices, plugged_pair, wait_until_connected,
};
use crate::{DEFAULT_MTU, VXLAN_PORT};

/// Sends data between a client behind `a` and a server behind `b`, in VXLAN-GPE like traffic to a published port.
fn assert_forwards_wrapped(a: &Host, b: &Host) {
    let client = Host::new(3, Device::UserSpace);
    let server = Host::new(4, Device::UserSpace);
    let port = VXLAN_PORT;
    for (host, behind, net, far) in [(a, &client, 1, b), (b, &server, 2, a)] {
        host.plug(&format!("172.16.{net}.1/24"), behind, &format!("172.16.{net}.2/24"));
        behind.run(&format!("ip route add default via 172.16.{net}.1 advmss 1204"));
        host.run(&format!(
            "echo 1 >/proc/sys/net/ipv4/ip_forward
             ip link add wrap type vxlan external gpe dstport {port}
             ip address add {own} dev wrap; ip link set wrap mtu {DEFAULT_MTU} up
             ip route add 172.16.0.0/16 encap ip id 1 src {own} dst {far} dev wrap",
            own = host.address(),
            far = far.address(),
        ));
    }
    // Make the kernel split the joined packets again, as it does for a network card without offload.
    a.run("ip link set to3 gso_max_segs 1");
    assert_carries_data(&client.connect(&server, "172.16.2.2".parse().unwrap()));
}

/// The mean size of the packets that the tunnel's device has received, and of those that it has sent.
fn mean_packet_sizes(host: &Host) -> [u64; 2] {
    let devices = host.enter(|| fs::read_to_string("/proc/thread-self/net/dev").unwrap());
    let (_, counters) = devices.split_once(&format!("{DEVICE}:")).unwrap();
    let counters: Vec<u64> = counters.split_whitespace().take(10).map(|number| number.parse().unwrap()).collect();
    [counters[0] / counters[1], counters[8] / counters[9]]
}

fn kernel_version() -> Vec<u32> {
    let release = fs::read_to_string("/proc/sys/kernel/osrelease").unwrap();
    release.split('.').map_while(|number| number.parse().ok()).collect()
}

#[test]
fn wrapped_tcp_is_forwarded_and_stays_in_large_packets_from_linux_6_17() {
    for device in devices() {
        let (a, b) = connected_pair(device);
        assert_forwards_wrapped(&a, &b);
        if kernel_version() >= vec![6, 17] {
            let sizes = mean_packet_sizes(&b);
            assert!(sizes.iter().all(|size| *size > u64::from(DEFAULT_MTU)), "{sizes:?}");
        }
    }
}

#[test]
fn device_of_release_0_2_is_reused_and_carries_wrapped_tcp() {
    if !devices().is_empty() {
        let (a, b) = plugged_pair(Device::UserSpace, Device::UserSpace);
        a.run(&format!("ip tuntap add {DEVICE} mode tun vnet_hdr"));
        a.start(&[b.at(&["192.168.0.2"])]);
        b.start(&[a.at(&["192.168.0.1"])]);
        wait_until_connected(&[&a, &b]);
        assert_forwards_wrapped(&a, &b);
        // This flag keeps that release from attaching to a device with the long header.
        let has_flag = |host: &Host| host.run(&format!("ip -details link show {DEVICE}")).contains("multi_queue");
        assert_eq!([has_flag(&a), has_flag(&b)], [false, true]);
    }
}

#[test]
fn vxlan_of_other_programs_passes() {
    for device in devices() {
        let (a, b) = connected_pair(device);
        let kinds = [(false, "noudpcsum"), (false, "udpcsum"), (true, "udp6zerocsumtx udp6zerocsumrx")];
        for (id, (is_ipv6, options)) in (1..).zip(kinds) {
            for (host, number, far) in [(&a, 1, &b), (&b, 2, &a)] {
                let remote = if is_ipv6 { far.address_v6() } else { far.address() };
                host.run(&format!(
                    "ip link add vx{id} type vxlan id {id} remote {remote} dstport 478{id} {options}
                     ip address add 172.16.{id}.{number}/24 dev vx{id}; ip link set vx{id} mtu 1200 up"
                ));
            }
            assert_carries_data(&a.connect(&b, [172, 16, id, 2].into()));
        }
    }
}
