//! Elections on real kernels: two hosts and a router, each in a network namespace, on one bridge.

use std::collections::BTreeMap;
use std::fs::File;
use std::net::{IpAddr, Ipv4Addr, TcpListener, TcpStream, UdpSocket};
use std::os::fd::AsRawFd as _;
use std::process::Command;
use std::sync::Arc;
use std::time::Duration;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{
    FloatingAddress, FloatingStatus, InterfaceAddress, NodeIngress, NodeName, TunnelInfo, TunnelKind,
};
use dunlin_network::floating::{Change, TakeReason};
use dunlin_network::{Host, IngressMap, NetworkMap, Pools};
use dunlin_test_host::skip_test;
use dunlin_test_host::wait::until;
use nix::sched::{CloneFlags, setns, unshare};
use parking_lot::Mutex;

use super::{Elections, Observer, remove_all};

const PATIENCE: Duration = Duration::from_secs(30);
const ROUTER: u8 = 9;
const FLOATING: u8 = 50;

/// A network namespace, which disappears with its last user.
struct Namespace(File);

impl Namespace {
    fn new() -> std::io::Result<Self> {
        let create = || {
            unshare(CloneFlags::CLONE_NEWNET)?;
            File::open("/proc/thread-self/ns/net").map(Self)
        };
        std::thread::spawn(create).join().unwrap()
    }

    fn path(&self) -> String {
        format!("/proc/{}/fd/{}", std::process::id(), self.0.as_raw_fd())
    }

    fn enter<T: Send>(&self, work: impl FnOnce() -> T + Send) -> T {
        let inside = || {
            setns(&self.0, CloneFlags::CLONE_NEWNET).unwrap();
            work()
        };
        std::thread::scope(|scope| scope.spawn(inside).join().unwrap())
    }

    fn run(&self, script: &str) -> String {
        let output = self.enter(|| Command::new("sh").args(["-ec", script]).output()).unwrap();
        assert!(output.status.success(), "{script}: {}", String::from_utf8_lossy(&output.stderr));
        String::from_utf8(output.stdout).unwrap()
    }
}

/// What a host's elections have reported.
#[derive(Clone, Default)]
struct Log {
    status: Arc<Mutex<Option<FloatingStatus>>>,
    changes: Arc<Mutex<Vec<Change>>>,
    forgotten: Arc<Mutex<Vec<IpAddr>>>,
}

impl Observer for Log {
    fn finish_requests_to(&self, _: Vec<IpAddr>) {}

    fn report(&self, statuses: &BTreeMap<IpAddr, FloatingStatus>, changes: &[(IpAddr, Change)]) -> bool {
        self.changes.lock().extend(changes.iter().map(|(_, change)| *change));
        *self.status.lock() = statuses.values().next().cloned();
        true
    }

    fn forget_flows_from(&self, _pool: Pools, entry: Ipv4Addr) {
        self.forgotten.lock().push(entry.into());
    }

    fn release_flows_to(&self, address: IpAddr) {
        self.forgotten.lock().push(address);
    }

    fn report_crash(&self) {}
}

struct Machine {
    net: Namespace,
    elections: Option<Elections>,
    log: Log,
}

struct Lan {
    is_ipv6: bool,
    switch: Namespace,
    router: Namespace,
    hosts: Vec<Machine>,
    map: NetworkMap,
}

const fn id(n: usize) -> NodeId {
    NodeId([n as u8 + 1; 16])
}

impl Lan {
    /// Runs a test with IPv4, and then with IPv6.
    fn each(test: impl Fn(&mut Self) + Sync) {
        if dunlin_test_host::skips_root_test() {
            return;
        }
        if Namespace::new().is_err() {
            return skip_test(std::thread::current().name().unwrap_or_default(), "no right to make network namespaces");
        }
        for is_ipv6 in [false, true] {
            test(&mut Self::new(is_ipv6));
        }
    }

    fn new(is_ipv6: bool) -> Self {
        let [containers, services] = ["10.176.0.0/16", "10.191.0.0/16"].map(|pool| pool.parse().unwrap());
        let pools = Pools { containers, services };
        let map = NetworkMap { pools, hosts: [].into(), services: [].into(), ingress: IngressMap::default() };
        let [switch, router] = [(); 2].map(|()| Namespace::new().unwrap());
        switch.run("ip link add br0 type bridge; ip link set br0 up");
        let mut lan = Self { is_ipv6, switch, router, hosts: Vec::new(), map };
        lan.plug(&lan.router, ROUTER);
        for n in 0..2 {
            lan.add_host(n);
        }
        let floating = lan.address(FLOATING);
        lan.map.ingress.floating.insert(floating, [id(0), id(1)].into());
        lan.map.ingress.ownership.addresses.insert(floating, FloatingAddress::default());
        lan
    }

    fn address(&self, number: u8) -> IpAddr {
        if self.is_ipv6 { [0xfd00, 0, 0, 0, 0, 0, 0, u16::from(number)].into() } else { [10, 0, 0, number].into() }
    }

    fn assign(&self, net: &Namespace, number: u8) {
        net.run(&format!(
            "ip address add {}/{} dev eth0",
            self.address(number),
            if self.is_ipv6 { "64 nodad" } else { "24" }
        ));
    }

    fn plug(&self, net: &Namespace, number: u8) {
        let peer = format!("eth0 address 02:00:00:00:00:0{number} netns {}", net.path());
        self.switch
            .run(&format!("ip link add v{number} type veth peer name {peer}; ip link set v{number} master br0 up"));
        net.run("ip link set lo up; ip link set eth0 up");
        self.assign(net, number);
    }

    fn add_host(&mut self, n: usize) {
        let number = n as u8 + 1;
        let address = self.address(number);
        let net = Namespace::new().unwrap();
        self.plug(&net, number);
        net.run(&format!("ip route add default via {}", self.address(ROUTER)));
        let host = Host {
            name: NodeName::new(&format!("host{number}")).unwrap(),
            service_address: address,
            addresses: vec![address],
            tunnel: Some(TunnelInfo { public_key: [number; 32], port: 7401, kind: TunnelKind::Kernel }),
            subnets: vec![format!("10.176.{number}.0/24").parse().unwrap()],
            lost_subnets: Vec::new(),
            is_down: false,
            is_silent: false,
        };
        let prefix_len = if self.is_ipv6 { 64 } else { 24 };
        let hardware = Some([2, 0, 0, 0, 0, number]);
        let interface = InterfaceAddress { address, prefix_len, is_published: true, hardware, is_wireless: false };
        self.map.hosts.insert(id(n), host);
        self.map.ingress.hosts.insert(id(n), NodeIngress { addresses: vec![interface], ..NodeIngress::default() });
        self.hosts.push(Machine { net, elections: None, log: Log::default() });
    }

    /// Starts the elections that do not run, and gives the map to all.
    fn publish(&mut self) {
        let map = Arc::new(self.map.clone());
        for (n, host) in self.hosts.iter_mut().enumerate() {
            let start = || host.net.enter(|| Elections::start(id(n), host.log.clone())).unwrap();
            host.elections.get_or_insert_with(start).follow(&map, true);
        }
    }

    fn holds(&self, n: usize) -> bool {
        self.hosts[n].net.enter(dunlin_host::floating::held).contains(&self.address(FLOATING))
    }

    fn status(&self, n: usize) -> Option<FloatingStatus> {
        self.hosts[n].log.status.lock().clone()
    }

    fn wait(&self, what: &str, condition: impl Fn() -> bool) {
        until(what, PATIENCE, || condition().ok_or_else(|| format!("{:?}", [self.status(0), self.status(1)])));
    }

    /// Returns the owner and the other host, once there is exactly one owner.
    fn elect(&mut self) -> (usize, usize) {
        self.publish();
        let is_owner = |n: usize| self.status(n) == Some(FloatingStatus::Owner) && !self.holds(1 - n);
        self.wait("one owner", || is_owner(0) || is_owner(1));
        if self.holds(0) { (0, 1) } else { (1, 0) }
    }

    /// Connects from the router to the address, and checks that this host gets the connection.
    fn reach(&self, n: usize) {
        let listener = self.hosts[n].net.enter(|| TcpListener::bind((self.address(FLOATING), 0))).unwrap();
        let target = listener.local_addr().unwrap();
        self.router.enter(|| TcpStream::connect_timeout(&target, PATIENCE)).unwrap();
    }
}

#[test]
fn other_host_takes_over_from_an_unplugged_owner_and_updates_the_router() {
    Lan::each(|lan| {
        let (owner, other) = lan.elect();
        lan.reach(owner);
        lan.switch.run(&format!("ip link set v{} nomaster", owner + 1));
        lan.wait("the takeover", || lan.status(other) == Some(FloatingStatus::Owner));
        let log = &lan.hosts[other].log;
        assert_eq!(log.changes.lock().last(), Some(&Change::Taken(TakeReason::OwnerIsSilent)));
        assert!(log.forgotten.lock().contains(&[10, 176, owner as u8 + 1, 1].into()));
        let entry = || lan.router.run(&format!("ip neighbour show {}", lan.address(FLOATING)));
        lan.wait("the router's entry", || entry().contains(&format!("02:00:00:00:00:0{}", other + 1)));
        lan.reach(other);
        lan.wait("the old owner's release", || !lan.holds(owner));
    });
}

#[test]
fn address_survives_a_restart_and_is_never_the_hosts_own() {
    Lan::each(|lan| {
        let (owner, _) = lan.elect();
        let own = lan.address(owner as u8 + 1);
        let floating = lan.address(FLOATING);
        lan.hosts[owner].elections = None;
        lan.hosts[owner].log = Log::default();
        lan.reach(owner);
        let router = lan.address(ROUTER);
        lan.hosts[owner].net.enter(|| {
            assert!(dunlin_host::addresses().contains(&own));
            assert!(!dunlin_host::addresses().contains(&floating));
            assert_ne!(dunlin_host::own_address(Some((floating, 7400).into())), floating);
            // The neighbour of the floating address would be the likeliest to get it as a source.
            for target in [router, lan_neighbour(floating)] {
                let socket = UdpSocket::bind((dunlin_host::wildcard_of(own), 0)).unwrap();
                socket.connect((target, 9)).unwrap();
                assert_eq!(socket.local_addr().unwrap().ip(), own);
            }
        });
        assert_eq!(lan.elect().0, owner);
        assert_eq!(*lan.hosts[owner].log.changes.lock(), []);

        lan.hosts[owner].elections = None;
        lan.hosts[owner].net.enter(remove_all).unwrap();
        assert!(!lan.holds(owner));
    });
}

/// The address that differs in the last bit.
fn lan_neighbour(address: IpAddr) -> IpAddr {
    match address {
        IpAddr::V4(address) => Ipv4Addr::from_bits(address.to_bits() ^ 1).into(),
        IpAddr::V6(address) => std::net::Ipv6Addr::from_bits(address.to_bits() ^ 1).into(),
    }
}

#[test]
fn drained_owner_hands_over_and_a_removed_address_leaves_the_host() {
    Lan::each(|lan| {
        let (owner, other) = lan.elect();
        lan.map.ingress.ownership.drained.insert(id(owner));
        lan.publish();
        lan.wait("the handover", || lan.status(other).is_some() && lan.status(owner).is_none());
        assert_eq!(lan.hosts[other].log.changes.lock().last(), Some(&Change::Taken(TakeReason::HandedOver)));
        assert!(lan.hosts[owner].log.forgotten.lock().contains(&lan.address(FLOATING)));

        lan.map.ingress.ownership.addresses.clear();
        lan.publish();
        lan.wait("the removal", || !lan.holds(other));
    });
}

#[test]
fn foreign_machine_keeps_its_address_and_is_named() {
    Lan::each(|lan| {
        lan.assign(&lan.router, FLOATING);
        lan.publish();
        lan.wait("the report", || {
            (0..2).all(|n| lan.status(n) == Some(FloatingStatus::InUse([2, 0, 0, 0, 0, ROUTER])))
        });
        assert!(!lan.holds(0) && !lan.holds(1));
    });
}

#[test]
fn routed_address_is_held_and_a_missing_hook_is_reported() {
    Lan::each(|lan| {
        let floating = lan.address(FLOATING);
        let options = FloatingAddress { is_routed: true, hook: Some("/no/hook".into()), constraints: Vec::new() };
        lan.map.ingress.ownership.addresses.insert(floating, options);
        lan.map.ingress.floating.insert(floating, [id(0)].into());
        lan.publish();
        lan.wait(
            "the report",
            || matches!(lan.status(0), Some(FloatingStatus::HookFailed(it)) if it.contains("/no/hook")),
        );
        assert!(lan.holds(0));
    });
}

#[test]
fn routed_address_is_held_beside_another_programs_copy_and_leaves_that_alone() {
    Lan::each(|lan| {
        let floating = lan.address(FLOATING);
        let net = &lan.hosts[0].net;
        let hold = |is_routed| net.enter(|| super::kernel::hold(1, floating, is_routed));
        lan.assign(net, FLOATING);
        assert!(hold(false).is_err());
        hold(true).unwrap();
        assert!(lan.holds(0));

        net.enter(remove_all).unwrap();
        net.run(&format!("ip address add {floating} dev lo"));
        hold(true).unwrap();
        net.enter(remove_all).unwrap();
        assert_eq!(net.run(&format!("ip -oneline address show to {floating}")).lines().count(), 2);
    });
}

#[test]
fn owner_restores_an_address_that_another_program_removes() {
    Lan::each(|lan| {
        let floating = lan.address(FLOATING);
        lan.map.ingress.floating.insert(floating, [id(0)].into());
        let (owner, other) = lan.elect();
        let mut removals = 0;
        // Renewals alone would restore it only six times before the deadline.
        until("ten removals", PATIENCE, || {
            if lan.holds(owner) {
                lan.hosts[owner].net.enter(remove_all).unwrap();
                removals += 1;
            }
            if removals == 10 { Ok(()) } else { Err(format!("{removals} removals")) }
        });
        lan.wait("the address", || lan.holds(owner));
        assert!(!lan.holds(other));
    });
}
