//! Hosts as network namespaces, each with its own address. They share a bridge, or a relay that delays their packets.
//! Tests can partition or silence hosts, drop packets and limit rates. Counters prove that a fault took effect.
//!
//! Packets are dropped at the receiver, so the sender sees no error or refusal, as with a cut cable.

mod relay;
pub(crate) mod tun;

use std::collections::BTreeMap;
use std::io::Write as _;
use std::net::Ipv4Addr;
use std::process::{Command, Stdio};
use std::sync::atomic::{AtomicU8, Ordering};

use dunlin_sim::Conditions;
pub use relay::RelayCounters;
use relay::{OBSERVER, Relay};

static NETWORKS: AtomicU8 = AtomicU8::new(0);

/// The iptables chains of every host: `cut` and `loss` filter input, `hush` filters output. Loopback is exempt.
const CHAINS: &str = "*filter
:INPUT ACCEPT [0:0]
:FORWARD ACCEPT [0:0]
:OUTPUT ACCEPT [0:0]
:cut - [0:0]
:loss - [0:0]
:hush - [0:0]
-A INPUT ! -i lo -j cut
-A INPUT ! -i lo -p udp --dport 7400 -j loss
-A OUTPUT ! -o lo -j hush
COMMIT
";

/// Namespaces that reach each other. Dropping it removes all of them.
#[derive(Debug)]
pub struct Network {
    tag: String,
    hosts: Vec<(String, Ipv4Addr)>,
    relay: Option<Relay>,
}

/// How many packets to agents iptables saw and dropped.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct LossCounters {
    /// Packets that were dropped.
    pub lost: u64,
    /// Packets that arrived, including the dropped ones.
    pub received: u64,
}

/// The counters of a host's `tbf` rate limit.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub struct RateLimitCounters {
    /// How often a packet had to wait for the rate.
    pub waited: u64,
    /// Packets that were dropped because they waited too long.
    pub dropped: u64,
}

pub(crate) fn run_checked(program: &str, args: &[&str]) -> String {
    let output = Command::new(program).args(args).stdin(Stdio::null()).output().expect("the program starts");
    assert!(output.status.success(), "{program} {args:?}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8_lossy(&output.stdout).into_owned()
}

pub(crate) fn run_best_effort(program: &str, args: &[&str]) {
    let _best_effort = Command::new(program).args(args).stdout(Stdio::null()).stderr(Stdio::null()).status();
}

impl Network {
    /// Creates `count` hosts on one bridge.
    ///
    /// # Panics
    /// Without root.
    #[must_use]
    pub fn new(count: u8) -> Self {
        let (network, observer) = Self::allocate(count);
        let bridge = network.bridge();
        run_checked("ip", &["link", "add", &bridge, "type", "bridge"]);
        run_checked("ip", &["link", "set", &bridge, "up"]);
        run_checked("ip", &["addr", "add", &observer, "dev", &bridge]);
        // Docker sets the policy of FORWARD to DROP, and bridged packets pass it where br_netfilter is on.
        run_best_effort("iptables", &["-I", "FORWARD", "-i", &bridge, "-o", &bridge, "-j", "ACCEPT"]);
        for (n, (name, _)) in network.hosts.iter().enumerate() {
            let inside = network.device(n);
            let outside = format!("{name}o");
            run_checked("ip", &["netns", "add", name]);
            run_checked("ip", &["link", "add", &inside, "type", "veth", "peer", "name", &outside]);
            run_checked("ip", &["link", "set", &inside, "netns", name]);
            run_checked("ip", &["link", "set", &outside, "master", &bridge, "up"]);
            network.configure_host(n);
        }
        network
    }

    /// Creates `count` hosts whose network follows `conditions`. The relay delays, duplicates and reorders packets,
    /// iptables drops them, and `tbf` limits the rate.
    ///
    /// # Panics
    /// Without root or `/dev/net/tun`.
    #[must_use]
    pub fn with_relay(count: u8, conditions: Conditions, seed: u64) -> Self {
        let (mut network, observer) = Self::allocate(count);
        let mut devices = BTreeMap::new();
        for (n, (name, address)) in network.hosts.iter().enumerate() {
            run_checked("ip", &["netns", "add", name]);
            let device = tun::open(Some(name), &network.device(n)).expect("a TUN device");
            devices.insert(address.octets()[3], device);
            network.configure_host(n);
        }
        let outside = network.bridge();
        devices.insert(OBSERVER, tun::open(None, &outside).expect("a TUN device"));
        run_checked("ip", &["addr", "add", &observer, "dev", &outside]);
        run_checked("ip", &["link", "set", &outside, "up"]);
        network.relay = Some(Relay::start(devices, conditions.clone(), seed));
        network.set(conditions);
        network
    }

    /// Chooses the hosts' names and addresses. Also returns the address of the observer, which is the test process.
    /// Partitions do not affect the observer.
    fn allocate(count: u8) -> (Self, String) {
        let serial = NETWORKS.fetch_add(1, Ordering::Relaxed);
        let tag = format!("d{:x}{serial:x}", std::process::id() % 0xffff);
        let sub = u8::try_from(std::process::id() % 200).expect("below 200");
        let hosts = (1..=count).map(|n| (format!("{tag}n{n}"), Ipv4Addr::new(10, 100 + serial, sub, n))).collect();
        (Self { tag, hosts, relay: None }, format!("10.{}.{sub}.{OBSERVER}/24", 100 + serial))
    }

    /// Sets up the address, loopback and iptables chains of a host whose device exists.
    fn configure_host(&self, n: usize) {
        let (name, address) = &self.hosts[n];
        let device = self.device(n);
        run_checked("ip", &["-n", name, "addr", "add", &format!("{address}/24"), "dev", &device]);
        run_checked("ip", &["-n", name, "link", "set", "lo", "up"]);
        run_checked("ip", &["-n", name, "link", "set", &device, "up"]);
        let prefix = self.prefix(n);
        let mut restore = Command::new(&prefix[0]);
        restore.args(&prefix[1..]).arg("iptables-restore").stdin(Stdio::piped());
        let mut restore = restore.spawn().expect("iptables-restore");
        restore.stdin.take().expect("its input").write_all(CHAINS.as_bytes()).expect("it reads the chains");
        assert!(restore.wait().expect("its exit status").success(), "iptables-restore failed");
    }

    fn bridge(&self) -> String {
        format!("{}br", self.tag)
    }

    /// The name of a host's network device.
    #[must_use]
    pub fn device(&self, n: usize) -> String {
        format!("{}i", self.hosts[n].0)
    }

    /// A host's address.
    #[must_use]
    pub fn address(&self, n: usize) -> Ipv4Addr {
        self.hosts[n].1
    }

    /// The command prefix that runs a program on a host. It avoids `ip netns exec`, which mounts another /sys and so
    /// hides the cgroups.
    #[must_use]
    pub fn prefix(&self, n: usize) -> Vec<String> {
        vec!["nsenter".to_owned(), format!("--net=/var/run/netns/{}", self.hosts[n].0)]
    }

    /// Runs `work` in this process, inside a host's namespace. Sockets that it opens stay there.
    ///
    /// # Errors
    /// Any error of `work`, or the failure to enter the namespace.
    pub fn within<T: Send>(&self, n: usize, work: impl FnOnce() -> std::io::Result<T> + Send) -> std::io::Result<T> {
        tun::within(&self.hosts[n].0, work)
    }

    /// Runs a command on a host, and returns its output.
    ///
    /// # Panics
    /// If the command fails.
    pub fn run_on(&self, n: usize, args: &[&str]) -> String {
        let prefix = self.prefix(n);
        let all: Vec<&str> = prefix.iter().skip(1).map(String::as_str).chain(args.iter().copied()).collect();
        run_checked(&prefix[0], &all)
    }

    fn octet(&self, n: usize) -> u8 {
        self.address(n).octets()[3]
    }

    /// The last octets of all hosts.
    fn octets(&self) -> impl Iterator<Item = u8> {
        self.hosts.iter().map(|(_, address)| address.octets()[3])
    }

    /// Partitions two groups of hosts. A relay applies the partition atomically; iptables applies it host by host.
    pub fn cut(&self, left: &[usize], right: &[usize]) {
        if let Some(relay) = &self.relay {
            let pairs = left.iter().flat_map(|a| right.iter().map(|b| (self.octet(*a), self.octet(*b))));
            return relay.cut(pairs.flat_map(|(a, b)| [(a, b), (b, a)]));
        }
        for a in left {
            for b in right {
                self.run_on(*a, &["iptables", "-A", "cut", "-s", &self.address(*b).to_string(), "-j", "DROP"]);
                self.run_on(*b, &["iptables", "-A", "cut", "-s", &self.address(*a).to_string(), "-j", "DROP"]);
            }
        }
    }

    /// Drops everything that a host sends, except to the observer. The host still receives.
    pub fn mute(&self, n: usize) {
        if let Some(relay) = &self.relay {
            return relay.cut(self.octets().map(|to| (self.octet(n), to)));
        }
        let mut observer = self.address(n).octets();
        observer[3] = OBSERVER;
        self.run_on(n, &["iptables", "-A", "hush", "!", "-d", &Ipv4Addr::from(observer).to_string(), "-j", "DROP"]);
    }

    /// Drops everything that a host sends or receives, as if it had lost power.
    pub fn silence(&self, n: usize) {
        if let Some(relay) = &self.relay {
            let all = self.octets().chain([OBSERVER]);
            return relay.cut(all.flat_map(|other| [(self.octet(n), other), (other, self.octet(n))]));
        }
        self.run_on(n, &["iptables", "-A", "hush", "-j", "DROP"]);
        self.run_on(n, &["iptables", "-A", "cut", "-j", "DROP"]);
    }

    /// Heals all partitions. Packet loss and rate limits stay.
    pub fn heal(&self) {
        (0..self.hosts.len()).for_each(|n| self.heal_around(n));
    }

    /// Removes the partition, mute and silence rules of one host.
    pub fn heal_around(&self, n: usize) {
        if let Some(relay) = &self.relay {
            return relay.heal_around(self.octet(n));
        }
        self.run_on(n, &["iptables", "-F", "cut"]);
        self.run_on(n, &["iptables", "-F", "hush"]);
    }

    /// Makes every host drop `num` in `den` of the packets that arrive for its agent. A `num` of 0 turns loss off.
    pub fn set_loss(&self, num: u32, den: u32) {
        for n in 0..self.hosts.len() {
            self.run_on(n, &["iptables", "-F", "loss"]);
            if num > 0 {
                let share = format!("{:.6}", f64::from(num) / f64::from(den.max(1)));
                let rule = ["-m", "statistic", "--mode", "random", "--probability", &share, "-j", "DROP"];
                self.run_on(n, &[&["iptables", "-A", "loss"], &rule[..]].concat());
            }
        }
    }

    /// The kernel's counters for the rules of [`set_loss`](Self::set_loss). Each call of that resets `lost`.
    #[must_use]
    pub fn loss_counters(&self) -> LossCounters {
        let mut sum = LossCounters::default();
        for n in 0..self.hosts.len() {
            sum.lost += packets(&self.run_on(n, &["iptables", "-nvxL", "loss"]), "DROP");
            sum.received += packets(&self.run_on(n, &["iptables", "-nvxL", "INPUT"]), "loss");
        }
        sum
    }

    /// Limits a host's send rate; 0 removes the limit. Packets may queue for up to 100 ms.
    pub fn limit_rate(&self, n: usize, bytes_per_second: u64) {
        if bytes_per_second == 0 {
            return run_best_effort(
                "ip",
                &["netns", "exec", &self.hosts[n].0, "tc", "qdisc", "del", "dev", &self.device(n), "root"],
            );
        }
        let device = self.device(n);
        let rate = format!("{}bit", bytes_per_second * 8);
        let tbf = ["root", "tbf", "rate", &rate, "burst", "3200", "latency", "100ms"];
        self.run_on(n, &[&["tc", "qdisc", "replace", "dev", &device], &tbf[..]].concat());
    }

    /// The kernel's counters for the limit that [`limit_rate`](Self::limit_rate) set on a host.
    #[must_use]
    pub fn rate_limit_counters(&self, n: usize) -> RateLimitCounters {
        let output = self.run_on(n, &["tc", "-s", "qdisc", "show", "dev", &self.device(n)]);
        let after = |word: &str| {
            let mut words = output.split_whitespace().skip_while(|w| w.trim_start_matches('(') != word).skip(1);
            words.next().and_then(|number| number.trim_end_matches(',').parse().ok()).unwrap_or(0)
        };
        RateLimitCounters { waited: after("overlimits"), dropped: after("dropped") }
    }

    /// Changes the network conditions, including loss and rate.
    ///
    /// # Panics
    /// Without a relay.
    pub fn set(&self, conditions: Conditions) {
        self.set_loss(conditions.loss.num, conditions.loss.den);
        (0..self.hosts.len()).for_each(|n| self.limit_rate(n, conditions.bandwidth));
        self.relay.as_ref().expect("a relay").set(conditions);
    }

    /// The relay's counters. They are all zero without a relay.
    #[must_use]
    pub fn relay(&self) -> RelayCounters {
        self.relay.as_ref().map(Relay::counters).unwrap_or_default()
    }
}

/// The packet count of the first rule with this target in the output of `iptables -nvxL`.
fn packets(listing: &str, target: &str) -> u64 {
    let rule = listing.lines().map(|line| line.split_whitespace().collect::<Vec<_>>());
    let mut counts = rule.filter(|words| words.get(2) == Some(&target)).filter_map(|words| words.first()?.parse().ok());
    counts.next().unwrap_or(0)
}

impl Drop for Network {
    fn drop(&mut self) {
        // A relay's devices disappear when their files are closed.
        let relayed = self.relay.take().is_some();
        for (name, _) in &self.hosts {
            run_best_effort("ip", &["netns", "del", name]);
        }
        if !relayed {
            let bridge = self.bridge();
            run_best_effort("iptables", &["-D", "FORWARD", "-i", &bridge, "-o", &bridge, "-j", "ACCEPT"]);
            run_best_effort("ip", &["link", "del", &bridge]);
        }
    }
}
