//! The kernel settings that the network needs.

use std::path::Path;
use std::{fmt, fs, io};

use crate::Config;

/// The engine's default bridge. Containers that an earlier version of dunlin started send replies through it, with
/// their pool address as the source.
const DEFAULT_BRIDGE: &str = "docker0";

/// A kernel setting that the network needs.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Sysctl {
    /// The host forwards IPv4 packets.
    Forwarding,
    /// Packets between neighbours on this node's bridges pass the firewall. It is a switch of each bridge.
    BridgeNetfilter,
    /// The reverse path filter on this node's devices is not strict.
    LooseReversePath,
}

impl fmt::Display for Sysctl {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Forwarding => "net.ipv4.ip_forward=1",
            Self::BridgeNetfilter => "nf_call_iptables=1 and nf_call_ip6tables=1 on dunlin's bridges",
            Self::LooseReversePath => "net.ipv4.conf.<device>.rp_filter=2",
        })
    }
}

/// A setting that has the wrong value.
#[derive(Debug)]
pub(crate) struct Correction {
    pub(crate) sysctl: Sysctl,
    path: String,
    value: u32,
}

impl Correction {
    pub(crate) fn write(&self) -> io::Result<()> {
        write(&self.path, self.value)
    }
}

const ROOT: &str = "/proc/sys/net";
const FORWARDING: &str = "ipv4/ip_forward";
const BRIDGE_NETFILTER: &str = "bridge/bridge-nf-call-iptables";

pub(crate) fn write(path: &str, value: u32) -> io::Result<()> {
    fs::write(Path::new(ROOT).join(path), value.to_string())
}

pub(crate) fn read(path: &str) -> Option<u32> {
    fs::read_to_string(Path::new(ROOT).join(path)).ok()?.trim().parse().ok()
}

/// True if the kernel module `br_netfilter` is loaded.
pub(crate) fn has_bridge_netfilter() -> bool {
    read(BRIDGE_NETFILTER).is_some()
}

/// True if packets between the ports of every bridge go through the firewall.
pub(crate) fn filters_all_bridges() -> bool {
    read(BRIDGE_NETFILTER) == Some(1)
}

/// The seconds after which the kernel forgets an idle TCP connection.
pub(crate) fn idle_timeout() -> Option<u32> {
    read("netfilter/nf_conntrack_tcp_timeout_established")
}

/// The number of tracked connections, and its limit.
pub(crate) fn tracked_connections() -> Option<(u32, u32)> {
    read("netfilter/nf_conntrack_count").zip(read("netfilter/nf_conntrack_max"))
}

/// Returns the kernel settings that have the wrong value, given this node's bridges.
///
/// A host without a bridge needs no corrections. Waiting for a bridge also lets the engine be the one to turn on
/// forwarding. Only then does the engine set the drop policy that keeps the host from becoming a router.
pub(crate) fn find_corrections(config: &Config, bridges: &[String]) -> Vec<Correction> {
    let mut corrections = Vec::new();
    if bridges.is_empty() {
        return corrections;
    }
    if read(FORWARDING) != Some(1) {
        corrections.push(Correction { sysctl: Sysctl::Forwarding, path: FORWARDING.to_owned(), value: 1 });
    }
    // The kernel uses the larger of the value for all devices and a device's own: 0 is off, 1 strict, 2 loose.
    let for_all = read("ipv4/conf/all/rp_filter").unwrap_or(0);
    for device in bridges.iter().map(String::as_str).chain([config.tunnel_device.as_str(), DEFAULT_BRIDGE]) {
        let path = format!("ipv4/conf/{device}/rp_filter");
        if read(&path).is_some_and(|own| own.max(for_all) == 1) {
            corrections.push(Correction { sysctl: Sysctl::LooseReversePath, path, value: 2 });
        }
    }
    corrections
}
