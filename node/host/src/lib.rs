//! Facts about this host: the CPU and memory that the agent may use, its name and its addresses.
//!
//! In a container, the cgroup's limits count and not the machine's. Otherwise the node would overcommit.

pub mod changes;
pub mod clock;
pub mod floating;
pub mod gpus;
pub mod heap;
pub mod hook;
pub mod internet;
pub mod load;
pub mod lookup;
pub mod open_files;
pub mod patience;
pub mod pressure;
pub mod process_ids;
pub mod sockets;
pub mod space;

use std::collections::BTreeSet;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

use dunlin_gossip::model::{NodeName, Platform, Resources, is_public};

/// The memory that is assumed if the kernel does not report it.
const UNKNOWN_MEMORY: u64 = 1 << 30;
/// The process limit that is assumed if the kernel does not report it. This is the kernel's default.
const UNKNOWN_PIDS: u64 = 32_768;
/// Documentation addresses (RFC 5737, RFC 3849). No network uses them, so they select the default route.
const INTERNET: [SocketAddr; 2] = [
    SocketAddr::new(IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), 9),
    SocketAddr::new(IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1)), 9),
];
/// The address that the NAT interfaces of VirtualBox and QEMU give to every guest. No other guest reaches it.
const GUEST_NAT: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 2, 15));

/// The CPU and memory that this process's cgroup and CPU affinity allow, at most the machine's.
#[must_use]
pub fn capacity() -> Resources {
    let status = fs::read_to_string("/proc/self/status").unwrap_or_default();
    let counted = || std::thread::available_parallelism().map_or(1, |cpus| cpus.get() as u64);
    let cpus = allowed_cpus(&status).unwrap_or_else(counted).saturating_mul(1_000);
    let machine = fs::read_to_string("/proc/meminfo").ok().and_then(|text| mem_total(&text)).unwrap_or(UNKNOWN_MEMORY);
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    let root = Path::new("/sys/fs/cgroup");
    let quota = cpu_quota(root, &groups);
    let limit = memory_limit(root, &groups);
    Resources { cpu_milli: cpus.min(quota.unwrap_or(u64::MAX)), memory_bytes: machine.min(limit.unwrap_or(u64::MAX)) }
}

/// The maximum number of processes and threads that the kernel and this process's cgroup allow.
#[must_use]
pub fn pids() -> u64 {
    let number = |text: String| text.trim().parse::<u64>().ok();
    let kernel = fs::read_to_string("/proc/sys/kernel/pid_max").ok().and_then(number).unwrap_or(UNKNOWN_PIDS);
    let groups = fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
    kernel.min(limit(Path::new("/sys/fs/cgroup"), &groups, "pids", "pids.max", "pids.max").unwrap_or(u64::MAX))
}

/// The size of the file system that holds a folder, or its nearest existing ancestor; 0 if unknown.
#[must_use]
pub fn disk(folder: &Path) -> u64 {
    // The last ancestor of a relative path is the empty path, which the kernel does not accept.
    let folder = std::path::absolute(folder).unwrap_or_else(|_| folder.to_owned());
    let found = folder.ancestors().find_map(|above| nix::sys::statvfs::statvfs(above).ok());
    found.map_or(0, |of| of.blocks().saturating_mul(of.fragment_size()))
}

fn mem_total(meminfo: &str) -> Option<u64> {
    read_memory_field(meminfo, "MemTotal:")
}

fn read_memory_field(meminfo: &str, name: &str) -> Option<u64> {
    let line = meminfo.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse::<u64>().ok()?.checked_mul(1_024)
}

/// The number of CPUs on which this process may run. For example, `0-3,8` is five.
fn allowed_cpus(status: &str) -> Option<u64> {
    let list = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"))?.trim();
    let count = |part: &str| {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        last.parse::<u64>().ok()?.checked_sub(first.parse().ok()?)?.checked_add(1)
    };
    list.split(',').map(count).sum()
}

fn memory_limit(root: &Path, groups: &str) -> Option<u64> {
    limit(root, groups, "memory", "memory.max", "memory.limit_in_bytes")
}

/// The CPU quota of this process's cgroups, in thousandths of a CPU.
fn cpu_quota(root: &Path, groups: &str) -> Option<u64> {
    let milli = |quota: &str, period: &str| {
        let quota = quota.trim().parse::<u64>().ok()?;
        let period = period.trim().parse::<u64>().ok()?;
        quota.checked_mul(1_000)?.checked_div(period)
    };
    smallest(root, groups, "cpu", |folder, is_v2| {
        let file = |name: &str| fs::read_to_string(folder.join(name)).ok();
        if is_v2 {
            let text = file("cpu.max")?;
            let (quota, period) = text.trim().split_once(' ')?;
            return milli(quota, period);
        }
        milli(&file("cpu.cfs_quota_us")?, &file("cpu.cfs_period_us")?)
    })
}

/// The smallest limit of a cgroup controller, whose file has one name in cgroup v2 and one in v1.
fn limit(root: &Path, groups: &str, controller: &str, v2_file: &str, v1_file: &str) -> Option<u64> {
    smallest(root, groups, controller, |folder, is_v2| {
        fs::read_to_string(folder.join(if is_v2 { v2_file } else { v1_file })).ok()?.trim().parse().ok()
    })
}

/// The smallest value that `read` finds from this process's cgroup up to the root, in cgroup v2 or v1.
fn smallest(root: &Path, groups: &str, controller: &str, read: impl Fn(&Path, bool) -> Option<u64>) -> Option<u64> {
    let mut smallest = None;
    for line in groups.lines() {
        let mut parts = line.splitn(3, ':');
        let id = parts.next()?;
        let controllers = parts.next()?;
        let path = parts.next()?;
        let (base, is_v2) = match (id, controllers) {
            ("0", "") => (root.to_owned(), true),
            (_, list) if list.split(',').any(|c| c == controller) => (root.join(controller), false),
            _ => continue,
        };
        for folder in Path::new(path.trim_start_matches('/')).ancestors() {
            if let Some(limit) = read(&base.join(folder), is_v2) {
                smallest = Some(smallest.map_or(limit, |s: u64| s.min(limit)));
            }
        }
    }
    smallest
}

/// Parses a node name from an operator. It becomes one label of a DNS name, so it must not have dots.
///
/// # Errors
/// Why the name is invalid.
pub fn parse_name(text: &str) -> Result<NodeName, String> {
    if text.contains('.') {
        return Err("a node's name is one label of a DNS name, so it has no dots".to_owned());
    }
    NodeName::new(text).map_err(|error| error.to_string())
}

/// The host name, reduced to a valid node name; `node` if nothing valid remains.
#[must_use]
pub fn name() -> NodeName {
    let text = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
    let short = text.trim().split('.').next().unwrap_or_default();
    let fit: String = short.chars().filter(|c| c.is_ascii_alphanumeric() || *c == '-').take(63).collect();
    let fit = fit.trim_start_matches('-').to_lowercase();
    match NodeName::new(&fit).or_else(|_| NodeName::new("node")) {
        Ok(name) => name,
        Err(_) => unreachable!("`node` is a name"),
    }
}

/// The operating system and CPU architecture, in Docker's spelling.
#[must_use]
pub fn platform() -> Platform {
    let arch = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    Platform { os: std::env::consts::OS.to_owned(), arch: arch.to_owned() }
}

/// The IPv4 address of an interface.
pub fn interface_address(name: &str) -> Option<IpAddr> {
    interfaces().into_iter().find_map(|(found, address)| (found == name && address.is_ipv4()).then_some(address))
}

/// The addresses of this host; empty if they cannot be read.
pub fn addresses() -> BTreeSet<IpAddr> {
    interfaces().into_iter().map(|(_, address)| address).collect()
}

/// Each address of this host, with the name of its interface. Floating addresses are not the host's own.
pub fn interfaces() -> Vec<(String, IpAddr)> {
    let mut held = floating::held();
    let interfaces = nix::ifaddrs::getifaddrs().into_iter().flatten().filter_map(|interface| {
        let address = interface.address?;
        let v4 = address.as_sockaddr_in().map(|v4| IpAddr::V4(v4.ip()));
        Some((interface.interface_name, v4.or_else(|| address.as_sockaddr_in6().map(|v6| v6.ip().into()))?))
    });
    // A floating address may have come or gone between the lists.
    held.extend(floating::held());
    interfaces.filter(|(_, address)| !held.contains(address)).collect()
}

/// True for a link-local address.
pub const fn is_link_local(ip: IpAddr) -> bool {
    match ip {
        IpAddr::V4(ip) => ip.is_link_local(),
        IpAddr::V6(ip) => ip.is_unicast_link_local(),
    }
}

/// The source address of the route to `towards`, or of the default route; loopback on a host without a network.
#[must_use]
pub fn own_address(towards: Option<SocketAddr>) -> IpAddr {
    first_source(towards, find_route_source)
}

fn find_route_source(target: SocketAddr) -> Option<IpAddr> {
    // Connecting a UDP socket sends nothing: it only asks the kernel for the route.
    let socket = UdpSocket::bind((wildcard_of(target.ip()), 0)).ok()?;
    socket.connect(target).ok()?;
    // The route to a floating address that this host holds has that address as its source.
    socket.local_addr().ok().map(|a| a.ip()).filter(|ip| !ip.is_unspecified() && !floating::held().contains(ip))
}

/// The address of a node that has no seed: the source of the default route, unless no other host can reach that.
#[must_use]
pub fn default_address() -> IpAddr {
    avoid_guest_nat(own_address(None), &interfaces())
}

/// Replaces [`GUEST_NAT`] by the address of another network card, if there is one.
fn avoid_guest_nat(address: IpAddr, interfaces: &[(String, IpAddr)]) -> IpAddr {
    if address != GUEST_NAT {
        return address;
    }
    let cards = interfaces.iter().filter(|(name, _)| name.starts_with("eth") || name.starts_with("en"));
    cards.map(|(_, ip)| *ip).find(|ip| ip.is_ipv4() && *ip != GUEST_NAT && !is_link_local(*ip)).unwrap_or(address)
}

/// The source of the default route in the IP family that `own` is not of, if that address is public.
#[must_use]
pub fn public_address_in_other_family(own: IpAddr) -> Option<IpAddr> {
    let target = INTERNET.into_iter().find(|target| target.is_ipv4() != own.is_ipv4())?;
    find_route_source(target).filter(|source| is_public(*source))
}

/// The source address of the first route that exists: to `towards`, the IPv4 default, then the IPv6 default.
fn first_source(towards: Option<SocketAddr>, source_of: impl Fn(SocketAddr) -> Option<IpAddr>) -> IpAddr {
    towards.into_iter().chain(INTERNET).find_map(source_of).unwrap_or(IpAddr::V4(Ipv4Addr::LOCALHOST))
}

/// The wildcard address of the same IP family.
pub fn wildcard_of(ip: IpAddr) -> IpAddr {
    match ip {
        IpAddr::V4(_) => Ipv4Addr::UNSPECIFIED.into(),
        IpAddr::V6(_) => Ipv6Addr::UNSPECIFIED.into(),
    }
}

/// The default address of the agent's port: the IPv6 wildcard, which takes IPv4 too, unless the kernel has no IPv6.
#[must_use]
pub fn default_bind() -> IpAddr {
    let both = IpAddr::V6(Ipv6Addr::UNSPECIFIED);
    if has_address(both) { both } else { Ipv4Addr::UNSPECIFIED.into() }
}

/// The default address of the API over TLS. It is the IPv6 wildcard, which takes IPv4 too, if the node advertises an
/// IPv6 address, a seed is one, or the host has only IPv6. Otherwise it is the IPv4 wildcard, because no NAT would
/// shield the API at an IPv6 address.
#[must_use]
pub fn default_api_bind(advertise: Option<SocketAddr>, seeds: &[String]) -> IpAddr {
    let seeds = seeds.iter().filter_map(|seed| seed.parse().ok());
    let ipv6 = advertise.into_iter().chain(seeds).find(SocketAddr::is_ipv6);
    wildcard_of(ipv6.map_or_else(|| own_address(None), |address| address.ip()))
}

/// The name of the interface that has this address.
pub fn device_of(address: IpAddr) -> Option<String> {
    interfaces().into_iter().find_map(|(name, own)| (own == address).then_some(name))
}

/// True if this host has the address `at`.
pub fn has_address(at: IpAddr) -> bool {
    UdpSocket::bind((at, 0)).is_ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn host_has_cpu_memory_and_a_name() {
        let found = capacity();
        assert!(found.cpu_milli >= 1_000 && found.memory_bytes > 1 << 20, "{found:?}");
        assert!(!name().as_str().is_empty());
    }

    #[test]
    fn missing_relative_folder_has_a_disk_size() {
        assert!(disk(Path::new("not-there-yet")) > 0 && disk(Path::new("not-there-yet/deep")) > 0);
    }

    #[test]
    fn smallest_cgroup_memory_limit_applies() {
        let dir = tempfile::tempdir().unwrap();
        let deep = dir.path().join("a/b");
        fs::create_dir_all(&deep).unwrap();
        fs::write(deep.join("memory.max"), "max\n").unwrap();
        fs::write(dir.path().join("a/memory.max"), "4096\n").unwrap();
        assert_eq!(memory_limit(dir.path(), "0::/a/b\n"), Some(4_096));
        assert_eq!(memory_limit(dir.path(), "garbage"), None);
        let old = dir.path().join("memory/x");
        fs::create_dir_all(&old).unwrap();
        fs::write(old.join("memory.limit_in_bytes"), "9223372036854771712\n").unwrap();
        assert_eq!(memory_limit(dir.path(), "5:cpu,memory:/x\n"), Some(9_223_372_036_854_771_712));
        assert_eq!(mem_total("MemTotal:  16 kB\n"), Some(16_384));
    }

    #[test]
    fn cpu_quota_is_read_in_thousandths() {
        let dir = tempfile::tempdir().unwrap();
        let new = dir.path().join("a");
        let old = dir.path().join("cpu/x");
        fs::create_dir_all(&new).unwrap();
        fs::create_dir_all(&old).unwrap();
        fs::write(new.join("cpu.max"), "150000 100000\n").unwrap();
        fs::write(dir.path().join("cpu.max"), "max 100000\n").unwrap();
        assert_eq!(cpu_quota(dir.path(), "0::/a\n"), Some(1_500));
        assert_eq!(cpu_quota(dir.path(), "0::/\n"), None);
        fs::write(old.join("cpu.cfs_period_us"), "100000\n").unwrap();
        fs::write(old.join("cpu.cfs_quota_us"), "-1\n").unwrap();
        assert_eq!(cpu_quota(dir.path(), "3:cpu,cpuacct:/x\n"), None);
        fs::write(old.join("cpu.cfs_quota_us"), "50000\n").unwrap();
        assert_eq!(cpu_quota(dir.path(), "3:cpu,cpuacct:/x\n"), Some(500));
        assert_eq!(allowed_cpus("Name:\tx\nCpus_allowed_list:\t0-3,8\n"), Some(5));
        assert_eq!(allowed_cpus("garbage"), None);
    }

    #[test]
    fn source_address_towards_loopback_is_loopback() {
        assert_eq!(own_address(Some("127.0.0.1:9".parse().unwrap())), IpAddr::V4(Ipv4Addr::LOCALHOST));
    }

    #[test]
    fn api_listens_on_ipv6_if_the_node_advertises_or_joins_an_ipv6_address() {
        let address = "[fd79::1]:7400";
        assert_eq!(default_api_bind(address.parse().ok(), &[]), Ipv6Addr::UNSPECIFIED);
        assert_eq!(default_api_bind(None, &["oslo:7400".to_owned(), address.to_owned()]), Ipv6Addr::UNSPECIFIED);
    }

    #[test]
    fn guest_with_a_nat_interface_is_reached_at_its_second_card() {
        let second = IpAddr::from([192, 168, 56, 11]);
        let interfaces = [("docker0", IpAddr::from([172, 17, 0, 1])), ("eth0", GUEST_NAT), ("eth1", second)];
        let interfaces = interfaces.map(|(name, address)| (name.to_owned(), address));
        assert_eq!(avoid_guest_nat(GUEST_NAT, &interfaces), second);
        assert_eq!(avoid_guest_nat(GUEST_NAT, &interfaces[..2]), GUEST_NAT);
        let other = IpAddr::from([10, 0, 2, 16]);
        assert_eq!(avoid_guest_nat(other, &interfaces), other);
    }

    #[test]
    fn a_host_without_ipv4_is_reached_by_ipv6() {
        let own: IpAddr = "2001:db8::7".parse().unwrap();
        assert_eq!(first_source(None, |to| to.is_ipv6().then_some(own)), own);
        assert_eq!(first_source(None, |_| None), IpAddr::V4(Ipv4Addr::LOCALHOST));
    }
}
