//! Tests opening, adopting, repairing and removing the device.

use std::assert_matches;
use std::fs;

use crate::tests::host::{
    DEVICE, Device, Host, PATIENCE, PORT, assert_carries_data, connected_pair, devices, plugged_pair, tick_until,
    wait_for_exit, wait_until_connected,
};
use crate::{Config, Error, HostRoute, Kind, PrivateKey, Repair, Tunnel, UserSpaceReason, find_overlapping_routes};

#[test]
fn reopening_keeps_session_and_process_and_loses_no_packet() {
    for device in devices() {
        let (a, b) = connected_pair(device);
        let connection = a.connect(&b, b.address());
        assert_carries_data(&connection);
        let process = a.process();
        let sender = a.udp(a.address());
        let receiver = b.udp(b.address());
        sender.connect(receiver.local_addr().unwrap()).unwrap();
        receiver.set_read_timeout(Some(PATIENCE)).unwrap();
        std::thread::scope(|scope| {
            let restarts = scope.spawn(|| {
                for _ in 0..10 {
                    *a.tunnel.lock() = None;
                    a.start(&[b.at(&["192.168.0.2"])]);
                    assert_eq!(a.tick(), []);
                }
            });
            while !restarts.is_finished() {
                sender.send(b"ping").unwrap();
                receiver.recv(&mut [0; 8]).unwrap();
            }
        });
        a.assert_never_reset(&b);
        assert_eq!(a.process(), process);
        assert_carries_data(&connection);
    }
}

#[test]
fn host_that_lost_its_sessions_reconnects_without_the_peers_help() {
    for device in devices() {
        let (a, b) = connected_pair(device);
        let connection = a.connect(&b, b.address());
        b.kill_process();
        assert_eq!(b.tick(), [Repair::Process]);
        tick_until("a handshake", &[&b], || b.status_of(&a).received_bytes > 0);
        assert_carries_data(&connection);
    }
}

#[test]
fn hung_process_is_replaced_in_one_tick() {
    if !devices().is_empty() {
        let (a, b) = connected_pair(Device::UserSpace);
        let hung = b.process().unwrap();
        nix::sys::signal::kill(hung, nix::sys::signal::Signal::SIGSTOP).unwrap();
        assert_eq!(b.tick(), [Repair::Process]);
        wait_for_exit(hung);
        wait_until_connected(&[&a, &b]);
    }
}

#[test]
fn deleted_device_route_or_address_is_restored() {
    for device in devices() {
        let (a, b) = connected_pair(device);
        for (damage, repair) in [
            (format!("ip route delete 10.176.0.0/12 dev {DEVICE}"), Repair::Routes),
            (format!("ip address flush dev {DEVICE}"), Repair::Routes),
            (format!("ip link set {DEVICE} down"), Repair::Device),
            (format!("ip link delete {DEVICE}"), Repair::Device),
        ] {
            a.run(&damage);
            assert_eq!(a.tick().first(), Some(&repair), "{damage}");
            assert_eq!(a.tick(), [], "{damage}");
            wait_until_connected(&[&a, &b]);
        }
    }
}

#[test]
fn subnet_inside_a_network_of_the_host_is_routed_only_while_the_host_has_no_route_to_that() {
    for device in devices() {
        let host = Host::new(1, device);
        host.run("ip link add vpn up type veth peer name far; ip link set far up; ip route add 10.0.0.0/8 dev vpn");
        host.run("ip route add 10.177.0.0/16 dev vpn metric 100; ip route add 10.176.0.0/16 dev vpn table 9");
        host.run("ip route add blackhole 10.176.0.0/12 metric 1000");
        host.start(&[]);
        let address = "10.176.5.1".parse().unwrap();
        let subnets = ["10.176.6.0/24", "10.177.6.0/24"].map(|subnet| subnet.parse().unwrap());
        let pool = "10.176.0.0/12".parse().unwrap();
        host.tunnel.lock().as_mut().unwrap().set_routes(&[address], &subnets, &[pool]).unwrap();
        let list = format!("ip route show dev {DEVICE} | cut -d ' ' -f 1 | xargs");
        assert_eq!(host.run(&list).trim(), "10.176.6.0/24");

        host.run("ip route delete 10.177.0.0/16");
        host.tick();
        assert_eq!(host.run(&list).trim(), "10.176.6.0/24 10.177.6.0/24");
    }
}

#[test]
fn routes_survive_deletion_of_a_bridge_with_the_same_address() {
    for device in devices() {
        let host = Host::new(1, device);
        host.run("ip link add br0 type bridge; ip address add 10.176.5.1/24 dev br0; ip link set br0 up");
        host.start(&[]);
        let address = "10.176.5.1".parse().unwrap();
        let pool = "10.176.0.0/12".parse().unwrap();
        host.tunnel.lock().as_mut().unwrap().set_routes(&[address], &[pool], &[]).unwrap();
        host.run("ip link delete br0");
        assert_eq!(host.tick(), []);
        let routes = host.run(&format!("ip route show dev {DEVICE}; ip -6 route show dev {DEVICE} proto static"));
        assert_eq!(routes.trim(), "10.176.0.0/12 proto static scope link src 10.176.5.1");
        assert!(!host.run("ip address").contains("10.176.1.1"));
    }
}

#[test]
fn adopted_device_takes_the_new_key_and_kind() {
    for device in devices() {
        let (mut a, b) = connected_pair(device);
        a.config.key = PrivateKey::load_or_create(&a.config.directory.with_file_name("second key")).unwrap();
        a.start(&[b.at(&["192.168.0.2"])]);
        b.set_peers(&[a.at(&["192.168.0.1"])]);
        wait_until_connected(&[&a, &b]);
        let open =
            |force_user_space| a.enter(|| Tunnel::open(Config { force_user_space, ..a.config.clone() }).unwrap());
        assert_eq!(open(true).kind(), Kind::UserSpace(UserSpaceReason::Forced));
        let has_wireguard = devices().contains(&Device::Kernel);
        let reason = if has_wireguard { UserSpaceReason::AlreadyRunning } else { UserSpaceReason::NoKernelSupport };
        assert_eq!(open(false).kind(), Kind::UserSpace(reason));
    }
}

#[test]
fn removal_leaves_no_device_route_process_or_file() {
    for device in devices() {
        let (a, b) = plugged_pair(device, Device::UserSpace);
        let list = || a.run("ip -brief link | cut -d' ' -f1; ip -4 route show table all; ss -uan");
        let before = list();
        a.start(&[b.at(&[])]);
        let process = a.process().unwrap();
        for _ in 0..2 {
            a.enter(|| crate::remove(DEVICE, &a.config.directory).unwrap());
        }
        wait_for_exit(process);
        assert_eq!(list().replace("linkdown ", ""), before.replace("linkdown ", ""));
        assert!(!a.config.directory.exists());
    }
}

#[test]
fn process_has_its_own_session_and_exits_when_its_directory_is_deleted() {
    if !devices().is_empty() {
        let host = Host::new(1, Device::UserSpace);
        host.start(&[]);
        let process = host.process().unwrap();
        assert_eq!(nix::unistd::getsid(Some(process)), Ok(process));
        fs::remove_dir_all(&host.config.directory).unwrap();
        wait_for_exit(process);
    }
}

#[test]
fn failures_to_open_are_typed_and_leave_no_device() {
    for device in devices() {
        let host = Host::new(1, device);
        let open = |config| host.enter(|| Tunnel::open(config).unwrap_err());
        let named = |name: &str| Config { device: name.to_owned(), ..host.config.clone() };
        assert_matches!(open(named("lo")), Error::DeviceNameTaken(_));
        assert_matches!(open(named("sixteen-letters-x")), Error::BadDeviceName(_));
        let failing = Config { command: vec!["false".into()], force_user_space: true, ..host.config.clone() };
        assert_matches!(open(failing), Error::Process(_));
        let without_rights = host.enter(|| {
            // SAFETY: takes no pointer. Unlike libc's wrapper, the system call changes this thread only.
            assert_eq!(unsafe { libc::syscall(libc::SYS_setresuid, 65_534, 65_534, 65_534) }, 0);
            Tunnel::open(host.config.clone()).unwrap_err()
        });
        assert_matches!(without_rights, Error::NoRights, "{without_rights}");
        let _other = host.enter(|| std::net::UdpSocket::bind(("0.0.0.0", PORT)).unwrap());
        assert_matches!(open(host.config.clone()), Error::PortTaken(PORT));
        assert!(!host.run("ip link").contains(DEVICE));
        assert!(!host.config.directory.exists());
    }
}

#[test]
fn overlapping_routes_are_listed_without_default_routes() {
    if !devices().is_empty() {
        let (a, _b) = plugged_pair(Device::UserSpace, Device::UserSpace);
        for subnet in ["default", "0.0.0.0/1", "10.0.0.0/8", "10.177.3.0/24 table 9", "10.192.0.0/16"] {
            a.run(&format!("ip route add {subnet} via 192.168.0.2"));
        }
        let route = |subnet: &str| HostRoute { destination: subnet.parse().unwrap(), device: Some("to2".to_owned()) };
        let found = a.enter(|| find_overlapping_routes("10.176.0.0/12".parse().unwrap()).unwrap());
        assert_eq!(found, [route("10.0.0.0/8"), route("10.177.3.0/24")]);
    }
}
