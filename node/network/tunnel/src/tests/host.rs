//! Test hosts in network namespaces. The namespaces are unnamed, so they disappear with the test.

use std::fs::{self, File};
use std::io::{Read as _, Write as _};
use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::process::Command;
use std::thread;
use std::time::Duration;

use dunlin_test_host::{skip_test, wait};
use nix::sched::{CloneFlags, setns, unshare};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use parking_lot::Mutex;
use tempfile::TempDir;

use crate::{Config, DEFAULT_MTU, Kind, Peer, PeerStatus, PrivateKey, Repair, Tunnel};

pub(crate) const PORT: u16 = 7401;
pub(crate) const DEVICE: &str = "dunlin-test";
/// The timeout for every wait. It is long enough for an emulated machine.
pub(crate) const PATIENCE: Duration = Duration::from_secs(90);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Device {
    Kernel,
    UserSpace,
}

/// The kinds of device that this machine can test; none without root. `.ci/kernel` sets `DUNLIN_KERNEL_ONLY`.
pub(crate) fn devices() -> Vec<Device> {
    if dunlin_test_host::skips_root_test() {
        return Vec::new();
    }
    if thread::spawn(|| unshare(CloneFlags::CLONE_NEWNET)).join().unwrap().is_err() {
        skip_test(thread::current().name().unwrap_or_default(), "no right to make network namespaces");
        return Vec::new();
    }
    if std::env::var_os("DUNLIN_KERNEL_ONLY").is_some() {
        return vec![Device::Kernel];
    }
    let has_wireguard = Host::new(0, Device::Kernel).try_run("ip link add probe type wireguard").is_ok();
    if has_wireguard { vec![Device::Kernel, Device::UserSpace] } else { vec![Device::UserSpace] }
}

/// Host `n` has the subnets `10.176.n.0/24` and `fd76:n::/64`.
pub(crate) struct Host {
    number: u8,
    device: Device,
    namespace: File,
    directory: TempDir,
    pub(crate) config: Config,
    pub(crate) tunnel: Mutex<Option<Tunnel>>,
}

impl Host {
    pub(crate) fn new(number: u8, device: Device) -> Self {
        let create = || unshare(CloneFlags::CLONE_NEWNET).map(|()| File::open("/proc/thread-self/ns/net").unwrap());
        let directory = tempfile::tempdir().unwrap();
        let config = Config {
            device: DEVICE.to_owned(),
            key: PrivateKey::load_or_create(&directory.path().join("key")).unwrap(),
            port: PORT,
            mtu: DEFAULT_MTU,
            // Make the path longer than the limit for Unix socket paths.
            directory: directory.path().join("t".repeat(120)),
            command: tunnel_command(),
            force_user_space: device == Device::UserSpace,
        };
        let namespace = thread::spawn(create).join().unwrap().unwrap();
        let host = Self { number, device, namespace, directory, config, tunnel: Mutex::new(None) };
        host.run("ip link set lo up");
        host
    }

    /// Runs `work` inside the namespace.
    pub(crate) fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let inside = || setns(&self.namespace, CloneFlags::CLONE_NEWNET).map(|()| work()).unwrap();
        thread::scope(|scope| scope.spawn(inside).join().unwrap())
    }

    pub(crate) fn try_run(&self, script: &str) -> Result<String, String> {
        let output =
            self.enter(|| Command::new("sh").args(["-ec", script]).current_dir(&self.directory).output().unwrap());
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if output.status.success() { Ok(text(output.stdout)) } else { Err(text(output.stderr)) }
    }

    pub(crate) fn run(&self, script: &str) -> String {
        self.try_run(script).unwrap_or_else(|error| panic!("{script}: {error}"))
    }

    /// Connects two hosts by a veth pair whose ends have these addresses.
    pub(crate) fn plug(&self, address: &str, other: &Self, other_address: &str) {
        let here = format!("to{}", other.number);
        let there = format!("to{}", self.number);
        let namespace = format!("/proc/{}/fd/{}", std::process::id(), other.namespace.as_raw_fd());
        self.run(&format!("ip link add {here} type veth peer name {there} netns {namespace}"));
        for (host, name, address) in [(self, here, address), (other, there, other_address)] {
            let flags = if address.contains(':') { "nodad" } else { "" };
            host.run(&format!("ip address add {address} dev {name} {flags}; ip link set {name} up"));
        }
    }

    pub(crate) fn address(&self) -> IpAddr {
        IpAddr::from([10, 176, self.number, 1])
    }

    pub(crate) fn address_v6(&self) -> IpAddr {
        IpAddr::from([0xfd76, u16::from(self.number), 0, 0, 0, 0, 0, 1])
    }

    /// Returns this host as a [`Peer`] with endpoints at `addresses`.
    pub(crate) fn at(&self, addresses: &[&str]) -> Peer {
        let subnets = [format!("10.176.{}.0/24", self.number), format!("fd76:{:x}::/64", self.number)];
        Peer {
            public_key: self.config.key.public_key(),
            endpoints: addresses.iter().map(|address| SocketAddr::new(address.parse().unwrap(), PORT)).collect(),
            subnets: subnets.iter().map(|subnet| subnet.parse().unwrap()).collect(),
            is_down: false,
            boot: 1,
        }
    }

    /// Opens the tunnel and sets its routes and peers, as a starting agent does.
    pub(crate) fn start(&self, peers: &[Peer]) {
        let mut tunnel = self.enter(|| Tunnel::open(self.config.clone()).unwrap());
        assert_eq!(tunnel.kind() == Kind::Kernel, self.device == Device::Kernel, "{}", tunnel.kind());
        let pools = ["10.176.0.0/12".parse().unwrap(), "fd76::/16".parse().unwrap()];
        tunnel.set_routes(&[self.address(), self.address_v6()], &pools, &[]).unwrap();
        *self.tunnel.lock() = Some(tunnel);
        self.set_peers(peers);
    }

    pub(crate) fn set_peers(&self, peers: &[Peer]) {
        self.enter(|| self.tunnel.lock().as_mut().unwrap().set_peers(peers).unwrap());
    }

    pub(crate) fn tick(&self) -> Vec<Repair> {
        self.enter(|| self.tunnel.lock().as_mut().map(|tunnel| tunnel.tick().unwrap()).unwrap_or_default())
    }

    pub(crate) fn status_of(&self, other: &Self) -> PeerStatus {
        let all = self.tunnel.lock().as_mut().unwrap().status().unwrap();
        all.into_iter().find(|peer| peer.public_key == other.config.key.public_key()).unwrap()
    }

    /// Checks that the device's counter still includes the megabyte from [`assert_carries_data`]. A session reset would
    /// have cleared the counter.
    pub(crate) fn assert_never_reset(&self, other: &Self) {
        let status = self.status_of(other);
        assert!(status.sent_bytes > 1_000_000, "{status:?}");
    }

    /// The id of the process, which the lock file holds.
    pub(crate) fn process(&self) -> Option<Pid> {
        Some(Pid::from_raw(fs::read_to_string(self.config.directory.join("lock")).ok()?.trim().parse().ok()?))
    }

    pub(crate) fn kill_process(&self) {
        let pid = self.process().unwrap();
        kill(pid, Signal::SIGKILL).unwrap();
        wait_for_exit(pid);
    }

    pub(crate) fn udp(&self, address: IpAddr) -> UdpSocket {
        let socket = self.enter(|| UdpSocket::bind((address, 0)).unwrap());
        socket.set_read_timeout(Some(Duration::from_millis(200))).unwrap();
        socket
    }

    /// Both ends of a TCP connection from this host to `address` of `server`.
    pub(crate) fn connect(&self, server: &Self, address: IpAddr) -> (TcpStream, TcpStream) {
        let listener = server.enter(|| TcpListener::bind((address, 0)).unwrap());
        let client = self.enter(|| TcpStream::connect_timeout(&listener.local_addr().unwrap(), PATIENCE).unwrap());
        (client, listener.accept().unwrap().0)
    }
}

impl Drop for Host {
    fn drop(&mut self) {
        let _ = self.enter(|| crate::remove(DEVICE, &self.config.directory));
    }
}

pub(crate) fn wait_for_exit(pid: Pid) {
    // A zombie has no descriptors. Whether init reaps it is not the test's concern.
    let descriptors = || fs::read_dir(format!("/proc/{pid}/fd")).map_or(0, Iterator::count);
    wait::until("the process exits", PATIENCE, || {
        (descriptors() == 0).ok_or_else(|| "the process is still running".to_owned())
    });
}

/// Ticks `hosts` until `is_done` holds.
pub(crate) fn tick_until(what: &str, hosts: &[&Host], mut is_done: impl FnMut() -> bool) {
    wait::until(what, PATIENCE, || {
        hosts.iter().for_each(|host| drop(host.tick()));
        let describe = |host: &&Host| format!("{:?}\n", host.tunnel.lock().as_mut().map(Tunnel::status));
        is_done().ok_or_else(|| hosts.iter().map(describe).collect())
    });
}

/// Ticks `hosts` until a datagram gets from the first to the second, and back.
pub(crate) fn wait_until_connected(hosts: &[&Host]) {
    let there = hosts[0].udp(hosts[0].address());
    let back = hosts[1].udp(hosts[1].address());
    let passes = |from: &UdpSocket, to: &UdpSocket| {
        from.send_to(&[1; 100], to.local_addr().unwrap()).is_ok() && to.recv(&mut [0; 100]).is_ok()
    };
    tick_until("a round trip", hosts, || passes(&there, &back) && passes(&back, &there));
}

/// Sends a megabyte each way and compares it.
pub(crate) fn assert_carries_data(connection: &(TcpStream, TcpStream)) {
    let (client, server) = connection;
    let data: Vec<u8> = (0..1_000_003_u32).map(|position| (position % 251) as u8).collect();
    for (mut from, mut to) in [(client, server), (server, client)] {
        let mut received = vec![0; data.len()];
        from.set_write_timeout(Some(PATIENCE)).unwrap();
        to.set_read_timeout(Some(PATIENCE)).unwrap();
        thread::scope(|scope| {
            scope.spawn(|| from.write_all(&data).unwrap());
            to.read_exact(&mut received).unwrap();
        });
        assert!(received == data, "the received data differs from the sent data");
    }
}

/// Creates two hosts on one veth link, at 192.168.0.1 and 192.168.0.2, without tunnels.
pub(crate) fn plugged_pair(first: Device, second: Device) -> (Host, Host) {
    let a = Host::new(1, first);
    let b = Host::new(2, second);
    a.plug("192.168.0.1/24", &b, "192.168.0.2/24");
    (a, b)
}

/// Creates two hosts on one veth link with a working tunnel. The second host uses a user-space device.
pub(crate) fn connected_pair(device: Device) -> (Host, Host) {
    let (a, b) = plugged_pair(device, Device::UserSpace);
    a.start(&[b.at(&["192.168.0.2"])]);
    b.start(&[a.at(&["192.168.0.1"])]);
    wait_until_connected(&[&a, &b]);
    (a, b)
}

/// The command that starts this test program as the tunnel's process. Agents start that process through `dunlin`.
fn tunnel_command() -> Vec<std::ffi::OsString> {
    let script = r#"DUNLIN_TUNNEL_DIRECTORY=$1 exec "$0" --ignored --nocapture act_as_tunnel_process"#;
    vec!["sh".into(), "-c".into(), script.into(), std::env::current_exe().unwrap().into()]
}

/// The only other thread of this process waits for the test's result, so it holds no lock when `run` forks.
#[test]
#[ignore = "not a test: `tunnel_command` starts it"]
fn act_as_tunnel_process() {
    if let Some(directory) = std::env::var_os("DUNLIN_TUNNEL_DIRECTORY") {
        crate::run(directory.as_ref()).unwrap();
    }
}
