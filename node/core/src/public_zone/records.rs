//! Says which records the operator's DNS provider must have, which nodes check them, and what those have found.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::IpAddr;

use dunlin_gossip::id::NodeId;
use dunlin_gossip::model::{AgentFault, FaultKind, PublicZone};

use super::{NameServer, name_servers};
use crate::http::routes;
use crate::view::View;
use crate::view::headers::live_headers;

/// How many entries check the records. A node cannot test its own port 53 from outside, so it takes two.
const CHECKERS: usize = 2;

/// True for a domain as its owner registers it, such as `example.co.uk`, and for the suffixes above those.
pub(crate) fn is_bare_domain(name: &str) -> bool {
    psl::domain_str(name).is_none_or(|domain| domain == name)
}

/// A host name that has to point at a public name.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Alias {
    /// The name of a route or of the page.
    pub name: String,
    /// True if it can have no CNAME.
    pub is_bare: bool,
}

/// The records that one public name needs at the DNS provider, and the facts by which a check judges others.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WantedRecords {
    /// The public name.
    pub zone: PublicZone,
    /// Its name servers. A name with a hook has none.
    pub servers: Vec<NameServer>,
    /// The live name servers other than this node.
    pub peers: BTreeSet<NodeId>,
    /// The names that point at it.
    pub aliases: Vec<Alias>,
    /// The candidates of all entries.
    pub entry_addresses: BTreeSet<IpAddr>,
    /// The floating addresses. A name that leads to one needs no public name.
    pub floating: BTreeSet<IpAddr>,
    /// True if the operator trusts a proxy in front of the cluster, so that names may lead to any address.
    pub has_front_proxy: bool,
}

impl WantedRecords {
    /// The records of one of the view's public names.
    #[must_use]
    pub fn new(view: &View, zone: &PublicZone) -> Self {
        let servers = if zone.hook.is_none() { name_servers(view, &zone.name) } else { Vec::new() };
        // The delegated zone follows a failure sooner than a hook, so the routes point at it if there is one.
        let has_aliases = zone.hook.is_none() || view.delegated_zone().is_none();
        Self {
            zone: zone.clone(),
            peers: servers.iter().map(|it| it.node).filter(|node| *node != view.me() && view.is_up(*node)).collect(),
            servers,
            aliases: if has_aliases { list_aliases(view, zone) } else { Vec::new() },
            entry_addresses: view.sites().candidates().values().flatten().map(|it| it.address).collect(),
            floating: view.addressing().floating.keys().copied().collect(),
            has_front_proxy: !view.http().settings.trusted.is_empty(),
        }
    }

    /// The records of all public names, if this node is one of those that check them.
    #[must_use]
    pub fn list_own(view: &View) -> Vec<Self> {
        let mut checkers = view.sites().candidates().keys().filter(|node| view.is_up(**node)).take(CHECKERS);
        if !checkers.any(|node| *node == view.me()) {
            return Vec::new();
        }
        view.public_zones().map(|zone| Self::new(view, zone)).collect()
    }
}

/// The public names of the routes and of the page. A name needs no record if the cluster keeps it itself.
fn list_aliases(view: &View, zone: &PublicZone) -> Vec<Alias> {
    let mut names = BTreeSet::new();
    for host in routes::resolve(view).into_iter().map(|route| route.route.host).chain(view.http().page_name()) {
        let is_kept = view.delegated_zone().is_some_and(|it| host.is_within(&it.name))
            || view.zone_with_hook().is_some_and(|it| host.as_str() == it.name);
        if host.is_public() && !is_kept {
            names.insert(host.to_string());
        }
    }

    let mut aliases = Vec::new();
    for name in names {
        let is_parent = zone.name.strip_suffix(name.as_str()).is_some_and(|rest| rest.ends_with('.'));
        aliases.push(Alias { is_bare: is_parent || is_bare_domain(&name), name });
    }
    aliases
}

/// True for the kinds of faults that the checks of the records raise.
pub(crate) const fn is_about_records(kind: FaultKind) -> bool {
    matches!(kind, FaultKind::RECORD_MISSING | FaultKind::RECORD_STALE | FaultKind::NAME_SERVER_SILENT)
}

/// The faults that live nodes report about the records, by their kind and the host name that they are about.
pub(crate) fn list_findings(view: &View) -> BTreeMap<(FaultKind, &str), &AgentFault> {
    let faults = live_headers(view).flat_map(|(_, header)| &header.agent_faults);
    let about_records = faults.filter(|fault| is_about_records(fault.kind) && view.has_public_name_keeper());
    about_records.map(|fault| ((fault.kind, fault.subject.as_str()), fault)).collect()
}

/// The name servers of the delegated zone that resolvers would ask and get an answer from, if they are up.
pub(crate) fn list_working_servers(view: &View) -> Vec<NodeId> {
    let Some(zone) = view.delegated_zone() else { return Vec::new() };
    let findings = list_findings(view);
    let servers = name_servers(view, &zone.name);
    let is_working = |server: &&NameServer| {
        let mut kinds = [FaultKind::RECORD_MISSING, FaultKind::NAME_SERVER_SILENT].into_iter();
        !kinds.any(|kind| findings.contains_key(&(kind, server.name.as_str())))
    };
    servers.iter().filter(is_working).map(|server| server.node).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn domain_below_a_public_suffix_is_bare() {
        for name in ["example.com", "example.co.uk", "co.uk", "home.duckdns.org"] {
            assert!(is_bare_domain(name), "{name}");
        }
        for name in ["in.example.com", "in.example.co.uk", "*.example.com"] {
            assert!(!is_bare_domain(name), "{name}");
        }
    }
}
