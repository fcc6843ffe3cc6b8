//! Adds accept rules to the iptables chains of the engine and of ufw.
//!
//! A packet must pass every table, so dunlin's nftables table cannot accept a packet that another table drops. These
//! rules let dunlin's traffic through the `filter` table. A packet that dunlin's own table refuses stays refused.

use std::fs;
use std::os::fd::AsRawFd as _;

use nix::sys::socket::{AddressFamily, SockFlag, SockProtocol, SockType, socket};

use crate::marks::{CLUSTER_PORT, CLUSTER_PORT_MASK};
use crate::program::Program;
use crate::rules::PERMITTED_MARK;
use crate::{Config, Error};

/// The chain for user rules. The engine preserves these rules, and evaluates them before its own.
pub(crate) const DOCKER_USER: &str = "DOCKER-USER";

/// One of the four rule sets that iptables programs manage. A host may use several at once.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Backend {
    pub(crate) is_ipv6: bool,
    pub(crate) is_legacy: bool,
    /// The names of the programs that print and change rules, the most specific pair first.
    programs: &'static [(&'static str, &'static str)],
}

const BACKENDS: [Backend; 4] = [
    Backend {
        is_ipv6: false,
        is_legacy: false,
        programs: &[("iptables-nft-save", "iptables-nft-restore"), ("iptables-save", "iptables-restore")],
    },
    Backend {
        is_ipv6: true,
        is_legacy: false,
        programs: &[("ip6tables-nft-save", "ip6tables-nft-restore"), ("ip6tables-save", "ip6tables-restore")],
    },
    Backend { is_ipv6: false, is_legacy: true, programs: &[("iptables-legacy-save", "iptables-legacy-restore")] },
    Backend { is_ipv6: true, is_legacy: true, programs: &[("ip6tables-legacy-save", "ip6tables-legacy-restore")] },
];

impl Backend {
    /// Finds this backend's save and restore programs. Returns `None` if they are missing, or if running them would
    /// create a table.
    fn find_programs(self) -> Option<(Program, Program)> {
        if self.is_legacy && !self.has_legacy_table() {
            return None;
        }
        self.programs.iter().find_map(|(save, restore)| Program::find(save).zip(Program::find(restore)))
    }

    fn has_legacy_table(self) -> bool {
        let file = if self.is_ipv6 { "ip6_tables_names" } else { "ip_tables_names" };
        let names = fs::read_to_string(format!("/proc/thread-self/net/{file}"));
        names.is_ok_and(|names| names.lines().any(|name| name == "filter"))
    }

    /// The kernel's summary of a legacy `filter` table: where its chains start, its number of rules, its size.
    fn legacy_summary(self) -> Option<Summary> {
        /// `IPT_SO_GET_INFO` and `IP6T_SO_GET_INFO`.
        const GET_INFO: i32 = 64;
        if !self.is_legacy || !self.has_legacy_table() {
            return None;
        }
        let (family, level) =
            if self.is_ipv6 { (AddressFamily::Inet6, libc::SOL_IPV6) } else { (AddressFamily::Inet, libc::SOL_IP) };
        let socket = socket(family, SockType::Datagram, SockFlag::SOCK_CLOEXEC, SockProtocol::Udp).ok()?;
        let mut summary: Summary = [0; _];
        summary[..6].copy_from_slice(b"filter");
        let mut length = summary.len() as libc::socklen_t;
        let buffer = summary.as_mut_ptr().cast();
        // SAFETY: the kernel writes at most `length` bytes to `summary`, and both outlive the call.
        let result = unsafe { libc::getsockopt(socket.as_raw_fd(), level, GET_INFO, buffer, &raw mut length) };
        (result == 0).then_some(summary)
    }

    /// Returns the rules that dunlin needs, each with its chain. `listing` is the current `filter` table without
    /// dunlin's rules.
    fn wanted_rules(self, config: &Config, listing: &[&str]) -> Vec<(&'static str, String)> {
        let has_line = |start: String| listing.iter().any(|line| line.starts_with(&start));
        // A policy change in a legacy table cannot be detected, so legacy chains always get the accept rules.
        let may_drop = |chain| self.is_legacy || has_line(format!(":{chain} DROP")) || has_line(format!("-A {chain} "));
        let Config { tunnel_device: tunnel, bridge_prefix: bridges, .. } = config;
        let cluster_port = format!("-m mark --mark {CLUSTER_PORT:#x}/{CLUSTER_PORT_MASK:#x}");
        let mut wanted = Vec::new();
        if may_drop("INPUT") {
            wanted.push(("INPUT", cluster_port.clone()));
            wanted.extend(config.open_ports(':').iter().map(|port| ("INPUT", format!("-p udp -m udp --dport {port}"))));
            for address in config.public_dns.iter().filter(|address| address.is_ipv6() == self.is_ipv6) {
                wanted.extend(["udp", "tcp"].map(|it| ("INPUT", format!("-d {address} -p {it} -m {it} --dport 53"))));
            }
        }
        if may_drop("INPUT") && !self.is_ipv6 {
            wanted.push(("INPUT", format!("-i {tunnel}")));
            wanted.push(("INPUT", format!("-i {bridges}+ -m mark --mark {PERMITTED_MARK:#x}/{PERMITTED_MARK:#x}")));
        }
        if may_drop("FORWARD") && !self.is_ipv6 {
            let chain = if has_line(format!("-A FORWARD -j {DOCKER_USER}")) { DOCKER_USER } else { "FORWARD" };
            let matches = [
                format!("-i {tunnel} -o {bridges}+"),
                format!("-i {bridges}+ -o {tunnel}"),
                format!("-i {bridges}+ -o {bridges}+"),
                // The engine drops traffic between its networks, even to a published port.
                format!("-i {bridges}+ -m conntrack --ctstate DNAT"),
                format!("-o {bridges}+ -m conntrack --ctstate RELATED,ESTABLISHED"),
            ];
            wanted.extend(matches.map(|matches| (chain, matches)));
            // The engine drops traffic from its other networks. Clients from outside have another mark.
            let from_engine = ["docker0", "br-+"].map(|device| format!("-i {device} -m mark --mark {CLUSTER_PORT:#x}"));
            wanted.extend(from_engine.map(|matches| (chain, matches)));
            // Operators restrict published ports in `DOCKER-USER`, so this rule comes after that chain.
            wanted.push(("FORWARD", cluster_port));
        }
        wanted
    }

    /// Replaces dunlin's rules in one transaction, if `mode` requires it. Returns true if rules were missing.
    fn update(self, config: &Config, mode: Mode) -> Result<bool, Error> {
        let Some((save, restore)) = self.find_programs() else { return Ok(false) };
        let listing = match save.run(&["-t", "filter"], "") {
            Ok(listing) => listing,
            // iptables-nft refuses a table that holds native nftables rules. Leave such a table unchanged.
            Err(_) if !self.is_legacy => return Ok(false),
            Err(error) => return Err(error),
        };
        let ending = format!(" --comment {} -j ACCEPT", config.table);
        let is_own_rule = |line: &&str| line.replace('"', "").ends_with(&ending);
        let (own_rules, others): (Vec<&str>, Vec<&str>) = listing.lines().partition(is_own_rule);
        let own_rules: Vec<&str> = own_rules.iter().filter_map(|line| line.strip_prefix("-A ")).collect();
        let wanted = if mode == Mode::Remove { Vec::new() } else { self.wanted_rules(config, &others) };
        // iptables versions print the same rule differently, so compare only the number of rules in each chain.
        let is_complete = |chain: &str| {
            let present = own_rules.iter().filter(|rule| rule.split(' ').next() == Some(chain));
            present.count() == wanted.iter().filter(|(other, _)| *other == chain).count()
        };
        let is_missing = wanted.iter().any(|(chain, _)| !is_complete(chain));
        if !is_missing && own_rules.len() == wanted.len() && (mode == Mode::Repair || own_rules.is_empty()) {
            return Ok(false);
        }
        let mut script = vec!["*filter".to_owned()];
        script.extend(own_rules.iter().map(|rule| format!("-D {rule}")));
        let mut forward = others.iter().filter(|line| line.starts_with("-A FORWARD "));
        let after_user_rules = forward.position(|line| line.ends_with(DOCKER_USER)).map_or(1, |index| index + 2);
        let insert = |(chain, matches)| {
            let position = if chain == "FORWARD" { after_user_rules } else { 1 };
            format!("-I {chain} {position} {matches} -m comment --comment {} -j ACCEPT", config.table)
        };
        script.extend(wanted.into_iter().rev().map(insert));
        restore.run(&["--noflush", "--wait", "2"], &(script.join("\n") + "\nCOMMIT\n"))?;
        Ok(is_missing)
    }
}

/// How [`update`] changes dunlin's rules.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Mode {
    /// Always rewrites the rules, because an earlier run may have used another port.
    Replace,
    /// Rewrites the rules only if some are missing.
    Repair,
    Remove,
}

/// Updates dunlin's rules in all backends. Returns true if rules were missing.
pub(crate) fn update(config: &Config, mode: Mode) -> Result<bool, Error> {
    let results = BACKENDS.map(|backend| backend.update(config, mode));
    results.into_iter().try_fold(false, |any, result| Ok(any | result?))
}

/// Prints all IPv4 tables of iptables-nft and of iptables-legacy. A backend that cannot be read is skipped.
pub(crate) fn list_ipv4() -> impl Iterator<Item = (Backend, String)> {
    let ipv4 = BACKENDS.into_iter().filter(|backend| !backend.is_ipv6);
    ipv4.filter_map(list).filter_map(|(backend, listing)| Some((backend, listing.ok()?)))
}

/// Prints all IPv4 and IPv6 tables of the backends that are in use.
pub(crate) fn list_all() -> impl Iterator<Item = (Backend, Result<String, Error>)> {
    BACKENDS.into_iter().filter_map(list)
}

fn list(backend: Backend) -> Option<(Backend, Result<String, Error>)> {
    Some((backend, backend.find_programs()?.0.run(&[], "")))
}

/// The bytes of `struct ipt_getinfo`.
type Summary = [u8; 84];

/// A value that changes when rules are added to or deleted from a legacy table. The nftables generation does not cover
/// legacy tables.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct LegacyFingerprint([Option<Summary>; BACKENDS.len()]);

impl LegacyFingerprint {
    pub(crate) fn read() -> Self {
        Self(BACKENDS.map(Backend::legacy_summary))
    }
}
