//! Reads and writes the format of `resolv.conf`.

use std::fmt;
use std::net::{SocketAddr, SocketAddrV6};

use nix::net::if_::if_nametoindex;

/// The host's resolver configuration.
pub const RESOLV_CONF: &str = "/etc/resolv.conf";
/// The DNS port. `resolv.conf` cannot name another one.
pub const PORT: u16 = 53;

/// The lines of a workload's `resolv.conf`.
#[derive(PartialEq, Eq, Debug)]
pub(crate) struct ResolvConf {
    pub(crate) servers: Vec<String>,
    pub(crate) search: Vec<String>,
    pub(crate) options: Vec<String>,
}

impl ResolvConf {
    /// Adds options in place of those with the same names. Of two, glibc would take the last and musl the first.
    pub(crate) fn set_options<'a>(&mut self, options: impl IntoIterator<Item = &'a String>) {
        for option in options {
            self.options.retain(|held| held.split(':').next() != option.split(':').next());
            self.options.push(option.clone());
        }
    }
}

impl fmt::Display for ResolvConf {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.servers.iter().try_for_each(|server| writeln!(f, "nameserver {server}"))?;
        writeln!(f, "search {}", self.search.join(" "))?;
        writeln!(f, "options {}", self.options.join(" "))
    }
}

/// The name servers of a `resolv.conf`.
pub fn servers(text: &str) -> Vec<SocketAddr> {
    let named = |line: &str| {
        let mut words = line.split_whitespace();
        words.next().filter(|word| *word == "nameserver")?;
        server(words.next()?)
    };
    text.lines().filter_map(named).collect()
}

/// Parses `192.0.2.53` or `fe80::1%eth0`. None if the interface does not exist.
fn server(text: &str) -> Option<SocketAddr> {
    let Some((ip, interface)) = text.split_once('%') else { return Some(SocketAddr::new(text.parse().ok()?, PORT)) };
    let scope = if_nametoindex(interface).ok().or_else(|| interface.parse().ok())?;
    Some(SocketAddrV6::new(ip.parse().ok()?, PORT, 0, scope).into())
}

/// The search path of a `resolv.conf`. The last `search` or `domain` line counts (resolv.conf(5)).
pub(crate) fn search(text: &str) -> Vec<String> {
    let mut path = Vec::new();
    for line in text.lines() {
        let mut words = line.split_whitespace();
        if let Some("search" | "domain") = words.next() {
            path = words.map(str::to_owned).collect();
        }
    }
    path
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn name_servers_are_read_as_glibc_reads_them() {
        let scoped = |scope| SocketAddr::from(SocketAddrV6::new("fe80::1".parse().unwrap(), PORT, 0, scope));
        let text = "nameserver 192.0.2.53 # office\n#nameserver 192.0.2.1\nnameserver fe80::1%lo\nnameserver\tfe80::1%7\n\
                    nameserver fe80::1%nowhere\nnameservers 192.0.2.2\nnameserver\n";
        let lo = if_nametoindex("lo").unwrap();
        assert_eq!(servers(text), ["192.0.2.53:53".parse().unwrap(), scoped(lo), scoped(7)]);
    }
}
