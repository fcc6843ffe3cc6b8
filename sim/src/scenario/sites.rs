//! The `sites` key of a scenario: which hosts share an uplink, and how the internet sees them.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use super::latency::{TABLE, preset};
use super::notation::U32;
use super::service_network::MAX_LANS;
use super::syntax::{List, Mapping, Syntax as _, Words};
use crate::world::net::HostNo;
use crate::world::queue::Nanos;

/// The public addresses of hosts follow this one. Its range has room for the largest world.
const HOST_ADDRESSES: Ipv4Addr = Ipv4Addr::new(198, 18, 0, 0);
/// The public addresses of routers follow this one.
const ROUTER_ADDRESSES: Ipv4Addr = Ipv4Addr::new(203, 0, 113, 0);

/// The value of `sites`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiteLayout {
    /// One-way latencies between two sites, in the format of
    /// [`Conditions::latency`](crate::world::net::Conditions::latency).
    pub latency: Vec<Nanos>,
    /// The sites. There is at least one.
    pub list: Vec<SiteLine>,
}

/// One site of a scenario.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SiteLine {
    /// How the internet sees its hosts.
    pub kind: SiteKind,
    /// Its hosts. If it lists none, it gets a share of the hosts that no site lists.
    pub hosts: Vec<HostNo>,
}

/// How the internet sees the hosts of a site.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub enum SiteKind {
    /// Each host has a public address on its interface.
    Public,
    /// Each host has a private address, to which a 1:1 NAT forwards a public one.
    Cloud,
    /// The hosts share a router that lets no stranger in.
    Nat,
}

impl SiteKind {
    /// Returns the keyword used in scenario files.
    #[must_use]
    pub const fn word(self) -> &'static str {
        match self {
            Self::Public => "public",
            Self::Cloud => "cloud",
            Self::Nat => "nat",
        }
    }
}

/// The place of one host in the network.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Location {
    /// The index of its site.
    pub(crate) site: u32,
    pub(crate) kind: SiteKind,
    /// The address on its interface.
    pub(crate) address: Ipv4Addr,
    /// The address under which other sites see it.
    pub(crate) outside: Ipv4Addr,
}

impl Location {
    /// True if the internet reaches the host.
    pub(crate) fn is_entry(self) -> bool {
        self.kind != SiteKind::Nat
    }
}

const KIND: Words<SiteKind> = Words(&[
    (SiteKind::Public.word(), SiteKind::Public),
    (SiteKind::Cloud.word(), SiteKind::Cloud),
    (SiteKind::Nat.word(), SiteKind::Nat),
]);

/// `{latency: [15ms], list: [{kind: public, hosts: [0]}, {kind: nat}]}`.
pub(super) fn syntax() -> Mapping<SiteLayout> {
    Mapping {
        defaults: SiteLayout { latency: preset("wan").unwrap_or_default(), list: Vec::new() },
        keys: |layout, _, keys| {
            keys.always("latency", &mut layout.latency, &TABLE);
            keys.required("list", &mut layout.list, &List(&line_syntax()));
            keys.check("list", !layout.list.is_empty(), "must have at least one site");

            let mut listed = BTreeSet::new();
            let is_unique = layout.list.iter().flat_map(|line| &line.hosts).all(|no| listed.insert(*no));
            keys.check("list", is_unique, "names a host twice; a host is at one site");
        },
    }
}

fn line_syntax() -> Mapping<SiteLine> {
    Mapping {
        defaults: SiteLine { kind: SiteKind::Nat, hosts: Vec::new() },
        keys: |line, defaults, keys| {
            keys.required("kind", &mut line.kind, &KIND);
            keys.optional("hosts", &mut line.hosts, &defaults.hosts, &List(&U32));
        },
    }
}

/// Parses the value of `sites`.
pub(crate) fn read_sites(text: &str) -> Result<SiteLayout, String> {
    syntax().read_text("sites", text)
}

impl SiteLayout {
    /// Formats the value as YAML that parses back to an equal value.
    pub(crate) fn text(&self) -> String {
        syntax().write(self)
    }

    /// Returns the site and the addresses of a host.
    pub(crate) fn locate(&self, no: HostNo) -> Location {
        let site = self.find_site(no);
        let kind = self.list[site as usize].kind;
        let private = Ipv4Addr::from_bits(10 << 24 | (site % MAX_LANS) << 16 | (no + 1));
        let public = Ipv4Addr::from_bits(HOST_ADDRESSES.to_bits() + no + 1);
        let (address, outside) = match kind {
            SiteKind::Public => (public, public),
            SiteKind::Cloud => (private, public),
            SiteKind::Nat => (private, Ipv4Addr::from_bits(ROUTER_ADDRESSES.to_bits() + site + 1)),
        };
        Location { site, kind, address, outside }
    }

    /// Removes a host and renumbers the later ones. A site that has listed only that host goes too, unless it is the
    /// only one, because it would otherwise get a share of the unlisted hosts.
    pub(crate) fn remove_host(&mut self, gone: HostNo) {
        if self.list.len() > 1 {
            self.list.retain(|line| line.hosts != [gone]);
        }
        for line in &mut self.list {
            line.hosts.retain(|no| *no != gone);
            for no in line.hosts.iter_mut().filter(|no| **no > gone) {
                *no -= 1;
            }
        }
    }

    /// Hosts that no site lists are dealt in turn to the sites that list none, or else join the last site.
    fn find_site(&self, no: HostNo) -> u32 {
        let numbered = || (0_u32..).zip(&self.list);
        if let Some((site, _)) = numbered().find(|(_, line)| line.hosts.contains(&no)) {
            return site;
        }

        let open: Vec<u32> = numbered().filter(|(_, line)| line.hosts.is_empty()).map(|(site, _)| site).collect();
        if open.is_empty() {
            return numbered().last().map_or(0, |(site, _)| site);
        }
        let listed_before = self.list.iter().flat_map(|line| &line.hosts).filter(|listed| **listed < no).count();
        open[(no as usize - listed_before) % open.len()]
    }
}

#[cfg(test)]
mod tests {
    use dunlin_gossip::model::is_public;

    use super::super::parse;
    use super::*;

    #[test]
    fn unlisted_hosts_are_dealt_to_the_sites_that_list_none() -> Result<(), String> {
        let layout = read_sites("{list: [{kind: nat}, {kind: public, hosts: [1]}, {kind: nat}]}")?;
        assert_eq!([0, 1, 2, 3, 4].map(|no| layout.locate(no).site), [0, 1, 2, 0, 2]);
        Ok(())
    }

    #[test]
    fn unlisted_hosts_join_the_last_site_if_all_sites_list_theirs() -> Result<(), String> {
        let layout = read_sites("{list: [{kind: public, hosts: [0]}, {kind: nat, hosts: [1]}]}")?;
        assert_eq!(layout.locate(7).site, 1);
        Ok(())
    }

    #[test]
    fn addresses_fit_the_kind_of_site() -> Result<(), String> {
        let layout = read_sites("{list: [{kind: public, hosts: [0]}, {kind: cloud, hosts: [1, 2]}, {kind: nat}]}")?;
        let all = [0, 1, 2, 3, 4].map(|no| layout.locate(no));
        assert_eq!(all.map(|it| is_public(it.address.into())), [true, false, false, false, false]);
        assert!(all.iter().all(|it| is_public(it.outside.into())));
        assert_ne!(all[1].outside, all[2].outside);
        assert_eq!(all[3].outside, all[4].outside);
        Ok(())
    }

    #[test]
    fn invalid_sites_are_rejected_with_their_location() {
        for (keys, expected) in [
            ("sites: {list: []}", "sites.list: must have at least one site"),
            ("sites: {list: [{kind: home}]}", "sites.list[0].kind: must be public, cloud or nat"),
            ("sites: {list: [{kind: nat, hosts: [1]}, {kind: nat, hosts: [1]}]}", "sites.list: names a host twice"),
            ("sites: {list: [{kind: nat}]}\nservice-network: {lans: 2}", "sites: cannot be combined with `lans`"),
        ] {
            let text = format!("name: x\nabout: y\nhosts: 4\nend: 9s\nsettle: 1s\n{keys}\n");
            let error = parse("x", &text).expect_err(keys);
            assert!(error.contains(expected), "{error}");
        }
    }
}
