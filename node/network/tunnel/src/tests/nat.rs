//! Hosts behind NATs.

use dunlin_test_host::skip_test;

use crate::tests::host::{Device, Host, assert_carries_data, devices, tick_until, wait_until_connected};
use crate::{Peer, Repair};

/// A public host, and hosts `a` and `b`, each behind a NAT router that assigns random ports.
struct Sites {
    a: Host,
    b: Host,
    public: Host,
    _routers: [Host; 2],
    internet: Host,
}

impl Sites {
    fn start(device: Device, other: Device) -> Option<Self> {
        let a = Host::new(1, device);
        let b = Host::new(2, other);
        let public = Host::new(3, device);
        if a.try_run("command -v nft").is_err() {
            skip_test(std::thread::current().name().unwrap_or_default(), "nft is not installed");
            return None;
        }
        let routers = [Host::new(11, device), Host::new(12, device)];
        let internet = Host::new(10, device);
        let forward = "echo 1 >/proc/sys/net/ipv4/ip_forward";
        internet.run(forward);
        internet.plug("203.0.113.1/24", &public, "203.0.113.3/24");
        public.run("ip route add default via 203.0.113.1");
        for (site, host, router) in [(1, &a, &routers[0]), (2, &b, &routers[1])] {
            router.plug(&format!("192.168.{site}.1/24"), host, &format!("192.168.{site}.2/24"));
            host.run(&format!("ip route add default via 192.168.{site}.1"));
            internet.plug(&format!("198.18.{site}.1/24"), router, &format!("198.18.{site}.2/24"));
            router.run(&format!("{forward}; ip route add default via 198.18.{site}.1"));
            router.run(
                "nft 'add table ip nat; add chain ip nat out { type nat hook postrouting priority 100; }
                      add rule ip nat out oifname to10 masquerade fully-random'",
            );
        }
        let sites = Self { a, b, public, _routers: routers, internet };
        sites.hosts().iter().for_each(|host| host.start(&sites.peers()));
        Some(sites)
    }

    fn hosts(&self) -> [&Host; 3] {
        [&self.a, &self.b, &self.public]
    }

    fn peers(&self) -> [Peer; 3] {
        [self.a.at(&["192.168.1.2"]), self.b.at(&["192.168.2.2"]), self.public.at(&["203.0.113.3"])]
    }
}

#[test]
fn hosts_behind_different_nats_talk_through_a_relay_that_outlives_restarts() {
    for device in devices() {
        let Some(sites) = Sites::start(device, device) else { return };
        let Sites { a, b, public, .. } = &sites;
        wait_until_connected(&sites.hosts());
        let connection = a.connect(b, b.address());
        assert_carries_data(&connection);
        assert_eq!(a.status_of(b).relay, Some(public.config.key.public_key()));
        assert_eq!(b.status_of(a).relay, Some(public.config.key.public_key()));

        wait_until_connected(&[public, a, b]);
        assert_eq!(public.status_of(a).relay, None);

        assert_carries_data(&connection);
        for _ in 0..2 {
            sites.hosts().iter().for_each(|host| host.start(&sites.peers()));
        }
        a.assert_never_reset(b);
        assert_carries_data(&connection);
    }
}

#[test]
fn knock_reaches_a_public_relay_and_none_behind_nat() {
    let Some(sites) = Sites::start(Device::UserSpace, Device::UserSpace) else { return };
    wait_until_connected(&sites.hosts());
    let port = crate::relay_port(sites.public.config.port).unwrap();
    let knock_at = |address: [u8; 4]| sites.internet.enter(|| crate::knock((address, port).into())).unwrap();
    assert!(knock_at([203, 0, 113, 3]));
    assert!(!knock_at([198, 18, 1, 2]));
}

#[test]
fn relay_forwards_for_members_only() {
    for device in devices() {
        let Some(sites) = Sites::start(device, Device::UserSpace) else { return };
        let Sites { a, b, public, .. } = &sites;
        wait_until_connected(&sites.hosts());
        public.set_peers(&sites.peers()[1..]);
        let sender = a.udp(a.address());
        let receiver = b.udp(b.address());
        tick_until("the removed host reports its peer as not answering", &sites.hosts(), || {
            let _ = sender.send_to(&[1; 100], receiver.local_addr().unwrap());
            !a.status_of(b).is_answering
        });
        assert!(receiver.recv(&mut [0; 100]).is_err());
    }
}

#[test]
fn relayed_hosts_recover_when_the_relay_restarts() {
    for device in devices() {
        let Some(sites) = Sites::start(device, Device::UserSpace) else { return };
        wait_until_connected(&sites.hosts());
        sites.public.kill_process();
        assert_eq!(sites.public.tick(), [Repair::Process]);
        // Announce the restart, so that the test does not wait 25 s for the next keepalive to go unanswered.
        let peers = sites.peers().map(|peer| Peer { boot: 2, ..peer });
        sites.hosts().iter().for_each(|host| host.set_peers(&peers));
        wait_until_connected(&sites.hosts());
    }
}

#[test]
fn relayed_hosts_return_to_a_direct_path_that_appears() {
    for device in devices() {
        let Some(sites) = Sites::start(device, Device::UserSpace) else { return };
        let Sites { a, b, internet, .. } = &sites;
        wait_until_connected(&sites.hosts());
        assert!(a.status_of(b).relay.is_some());
        // The second site becomes reachable from outside.
        internet.run("ip route add 192.168.2.0/24 via 198.18.2.2");
        let sender = b.udp(b.address());
        let receiver = a.udp(a.address());
        tick_until("both use the direct path", &sites.hosts(), || {
            sender.send_to(b"hello", receiver.local_addr().unwrap()).unwrap();
            receiver.recv(&mut [0; 8]).is_ok() && a.status_of(b).relay.is_none() && b.status_of(a).relay.is_none()
        });
    }
}
