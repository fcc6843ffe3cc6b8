//! Looks up whether the operator's DNS provider has the records of a public name, and whether its name servers answer.
//! `dunlin doctor` and the periodic check share this.
//!
//! The provider's own server is asked first. A resolver remembers for long that a record was missing.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use dunlin_core::public_zone::NameServer;
use dunlin_core::public_zone::records::{Alias, WantedRecords};
use dunlin_dns::{Lookup, LookupType, look_up};
use dunlin_drivers::resolv_conf::{PORT, servers};
use dunlin_gossip::model::is_public;
use dunlin_host::internet::has_route;
use futures_util::future::join_all;
use tokio::time::timeout;

/// The time for finding the provider's server. A host may be allowed to ask only its resolver.
const PROVIDER_TIMEOUT: Duration = Duration::from_secs(3);
/// How many names are looked up at once.
const MAX_CONCURRENT: usize = 16;
/// The response code for a name that does not exist.
const NO_SUCH_NAME: u16 = 3;

/// The host's first resolver. Without a `nameserver` line, the C library asks this host.
pub(crate) fn choose_resolver(resolv_conf: &str) -> SocketAddr {
    servers(resolv_conf).first().copied().unwrap_or_else(|| SocketAddr::from(([127, 0, 0, 1], PORT)))
}

/// The findings about one public name. A host name about which no server has answered is in no map.
#[derive(Debug, Default)]
pub(crate) struct Findings {
    /// The missing records of each name server, as lines of a zone file. Most lists are empty.
    pub(crate) servers: BTreeMap<String, Vec<String>>,
    /// The missing record of each alias, if it lacks one.
    pub(crate) aliases: BTreeMap<String, Option<String>>,
    /// The addresses at which each other live name server does not answer.
    pub(crate) silent: BTreeMap<String, Vec<IpAddr>>,
    /// The servers in the parent's NS records that are no entries. `None` if the parent's server cannot be asked.
    pub(crate) stale: Option<BTreeSet<String>>,
}

/// The servers that know a name's records.
#[derive(Clone, Copy, Debug)]
struct Sources {
    resolver: SocketAddr,
    /// A server of the zone above the name.
    provider: Option<SocketAddr>,
}

/// True for a reply that tells whether a record exists, unlike SERVFAIL or REFUSED.
const fn is_conclusive(found: &Lookup) -> bool {
    matches!(found.code, 0 | NO_SUCH_NAME)
}

impl Sources {
    async fn find(resolver: SocketAddr, name: &str) -> Self {
        let provider = timeout(PROVIDER_TIMEOUT, find_provider(resolver, name)).await.ok().flatten();
        Self { resolver, provider }
    }

    async fn ask_provider(self, name: &str, kind: LookupType) -> Option<Lookup> {
        look_up(self.provider?, name, kind).await.filter(is_conclusive)
    }

    /// True if the provider or the resolver has a reply that `is_good` accepts. `None` if neither gives one to judge.
    async fn has(self, name: &str, kind: LookupType, is_good: impl Fn(&Lookup) -> bool) -> Option<bool> {
        let of_provider = self.ask_provider(name, kind).await;
        if of_provider.as_ref().is_some_and(&is_good) {
            return Some(true);
        }
        match look_up(self.resolver, name, kind).await.filter(is_conclusive) {
            Some(found) => Some(is_good(&found)),
            // Only a resolver can follow an alias to another zone.
            None => of_provider.filter(|found| found.aliases.is_empty()).map(|_| false),
        }
    }
}

/// A server of the closest zone above a name.
async fn find_provider(resolver: SocketAddr, name: &str) -> Option<SocketAddr> {
    let mut parent = name;
    let server = loop {
        parent = parent.split_once('.')?.1;
        if let Some(server) = look_up(resolver, parent, LookupType::Ns).await?.servers.pop() {
            break server;
        }
    };
    let address = resolve(resolver, &server).await?.into_iter().find(|address| has_route(*address))?;
    Some(SocketAddr::new(address, PORT))
}

/// The addresses of both families. `None` if the resolver does not tell.
async fn resolve(resolver: SocketAddr, name: &str) -> Option<Vec<IpAddr>> {
    let (ipv4, ipv6) = tokio::join!(look_up(resolver, name, LookupType::A), look_up(resolver, name, LookupType::Aaaa));
    Some([ipv4.filter(is_conclusive)?.addresses, ipv6.map(|found| found.addresses).unwrap_or_default()].concat())
}

/// Checks all records of a public name. Returns `None` if the resolver does not answer.
pub(crate) async fn examine(resolver: SocketAddr, wanted: &WantedRecords) -> Option<Findings> {
    let zone = wanted.zone.name.as_str();
    look_up(resolver, zone.split_once('.').map_or(zone, |(_, parent)| parent), LookupType::Ns).await?;

    let delegation = async {
        match wanted.zone.hook {
            None => examine_delegation(Sources::find(resolver, zone).await, wanted).await,
            Some(_) => Findings::default(),
        }
    };
    let (findings, aliases) = tokio::join!(delegation, examine_aliases(resolver, wanted));
    Some(Findings { aliases, ..findings })
}

async fn examine_delegation(sources: Sources, wanted: &WantedRecords) -> Findings {
    let zone = &wanted.zone.name;
    // The entries list all name servers themselves, so only the parent zone shows which are delegated to. A recursive
    // reply comes from a router that intercepts port 53.
    let of_parent = sources.ask_provider(zone, LookupType::Ns).await.filter(|found| !found.is_recursive);
    let delegated = match &of_parent {
        Some(found) => Some(found.servers.clone()),
        None => look_up(sources.resolver, zone, LookupType::Ns).await.filter(is_conclusive).map(|found| found.servers),
    };

    let mut findings = Findings::default();
    let mut others = BTreeMap::new();
    for name in delegated.iter().flatten().filter(|name| wanted.servers.iter().all(|server| server.name != **name)) {
        others.insert(name.clone(), resolve(sources.resolver, name).await);
    }
    if of_parent.is_some() {
        // An operator may name a server differently. One that does not resolve now is judged in the next round.
        let is_foreign = |addresses: &Vec<IpAddr>| {
            addresses.is_empty() || addresses.iter().any(|address| !wanted.entry_addresses.contains(address))
        };
        let stale = others.iter().filter(|(_, addresses)| addresses.as_ref().is_some_and(is_foreign));
        findings.stale = Some(stale.map(|(name, _)| name.clone()).collect());
    }

    let other_addresses: Vec<IpAddr> = others.into_values().flatten().flatten().collect();
    let checks = wanted.servers.iter().map(|server| {
        let is_named_otherwise = server.addresses.iter().any(|address| other_addresses.contains(address));
        let is_delegated = delegated.as_ref().map(|names| names.contains(&server.name) || is_named_otherwise);
        let silent =
            async { if wanted.peers.contains(&server.node) { find_silent(zone, server, PORT).await } else { None } };
        async move { tokio::join!(list_missing(sources, zone, server, is_delegated), silent) }
    });
    for (server, (missing, silent)) in wanted.servers.iter().zip(join_all(checks).await) {
        findings.servers.extend(missing.map(|missing| (server.name.clone(), missing)));
        findings.silent.extend(silent.map(|silent| (server.name.clone(), silent)));
    }
    findings
}

/// The records that a name server lacks. `None` if some lookup has no result, and no other shows a lack.
async fn list_missing(
    sources: Sources,
    zone: &str,
    server: &NameServer,
    is_delegated: Option<bool>,
) -> Option<Vec<String>> {
    let mut results = vec![(format!("{zone} NS {}", server.name), is_delegated)];
    for address in &server.addresses {
        let (kind, word) = if address.is_ipv4() { (LookupType::A, "A") } else { (LookupType::Aaaa, "AAAA") };
        let is_present = sources.has(&server.name, kind, |found| found.addresses.contains(address)).await;
        results.push((format!("{} {word} {address}", server.name), is_present));
    }

    let is_complete = results.iter().all(|(_, is_present)| is_present.is_some());
    let missing = results.into_iter().filter(|(_, is_present)| *is_present == Some(false));
    let missing: Vec<String> = missing.map(|(record, _)| record).collect();
    (is_complete || !missing.is_empty()).then_some(missing)
}

/// The addresses at which a name server does not answer. `None` if this host has a route to none of them.
async fn find_silent(zone: &str, server: &NameServer, port: u16) -> Option<Vec<IpAddr>> {
    let mut silent = None;
    for address in server.addresses.iter().filter(|address| has_route(**address)) {
        let answer = look_up(SocketAddr::new(*address, port), zone, LookupType::Ns).await;
        let is_silent = answer.is_none_or(|found| found.servers.is_empty());
        silent.get_or_insert_with(Vec::new).extend(is_silent.then_some(*address));
    }
    silent
}

async fn examine_aliases(resolver: SocketAddr, wanted: &WantedRecords) -> BTreeMap<String, Option<String>> {
    let mut by_parent: BTreeMap<&str, Vec<&Alias>> = BTreeMap::new();
    for alias in &wanted.aliases {
        by_parent.entry(alias.name.split_once('.').map_or("", |(_, parent)| parent)).or_default().push(alias);
    }

    let mut findings = BTreeMap::new();
    for aliases in by_parent.into_values() {
        let sources = Sources::find(resolver, &aliases[0].name).await;
        for batch in aliases.chunks(MAX_CONCURRENT) {
            let results = join_all(batch.iter().map(|alias| has_alias(sources, alias, wanted))).await;
            for (alias, is_present) in batch.iter().zip(results) {
                let kind = if alias.is_bare { "ALIAS" } else { "CNAME" };
                let record = format!("{} {kind} {}", alias.name, wanted.zone.name);
                findings.extend(is_present.map(|is_present| (alias.name.clone(), (!is_present).then_some(record))));
            }
        }
    }
    findings
}

async fn has_alias(sources: Sources, alias: &Alias, wanted: &WantedRecords) -> Option<bool> {
    let name = alias.name.replace('*', "dunlin-checks-this-name");
    let kind = if wanted.entry_addresses.iter().any(IpAddr::is_ipv4) { LookupType::A } else { LookupType::Aaaa };
    sources.has(&name, kind, |found| is_alias(found, alias, wanted)).await
}

/// A provider resolves an ALIAS itself, and a hook may update several names, so only their addresses show them. An
/// entry's fixed address does not replace a CNAME, because it keeps its visitors when that entry is down.
fn is_alias(found: &Lookup, alias: &Alias, wanted: &WantedRecords) -> bool {
    let below_zone = format!(".{}", wanted.zone.name);
    if found.aliases.iter().any(|target| *target == wanted.zone.name || target.ends_with(&below_zone)) {
        return true;
    }
    let is_good = |address: &IpAddr| {
        if wanted.entry_addresses.contains(address) {
            alias.is_bare || wanted.zone.hook.is_some()
        } else {
            !is_public(*address) || wanted.floating.contains(address) || wanted.has_front_proxy
        }
    };
    !found.addresses.is_empty() && found.addresses.iter().all(is_good)
}

#[cfg(test)]
mod tests {
    use dunlin_dns::{DnsConfig, DnsServer};
    use dunlin_gossip::id::NodeId;
    use dunlin_gossip::model::PublicZone;
    use dunlin_gossip::rng::Seed;
    use dunlin_names::Fqdn;

    use super::*;

    const ZONE: &str = "in.example.com";

    fn wanted() -> WantedRecords {
        WantedRecords {
            zone: PublicZone { name: ZONE.to_owned(), hook: None },
            servers: Vec::new(),
            peers: BTreeSet::new(),
            aliases: Vec::new(),
            entry_addresses: [IpAddr::from([198, 51, 100, 1])].into(),
            floating: [IpAddr::from([198, 51, 100, 50])].into(),
            has_front_proxy: false,
        }
    }

    fn accepts(address: [u8; 4], is_bare: bool, wanted: &WantedRecords) -> bool {
        let found = Lookup { addresses: vec![address.into()], ..Lookup::default() };
        is_alias(&found, &Alias { name: "example.com".to_owned(), is_bare }, wanted)
    }

    #[test]
    fn fixed_address_of_an_entry_counts_only_for_a_bare_domain() {
        assert!(accepts([198, 51, 100, 1], true, &wanted()));
        assert!(!accepts([198, 51, 100, 1], false, &wanted()));
    }

    #[test]
    fn name_may_lead_to_a_private_or_a_floating_address() {
        assert!(accepts([192, 168, 1, 50], false, &wanted()));
        assert!(accepts([198, 51, 100, 50], false, &wanted()));
    }

    #[test]
    fn name_may_lead_elsewhere_only_behind_a_trusted_proxy() {
        assert!(!accepts([203, 0, 113, 9], false, &wanted()));
        assert!(accepts([203, 0, 113, 9], false, &WantedRecords { has_front_proxy: true, ..wanted() }));
    }

    #[tokio::test]
    async fn name_server_is_silent_at_the_address_where_it_lacks_the_zone() {
        let listen = vec![SocketAddr::from(([127, 0, 0, 1], 0))];
        let mut dns = DnsServer::start(DnsConfig::new(listen, "dunlin.internal", "c", Seed(7))).unwrap();
        let at = dns.addresses()[0];
        let other = IpAddr::from([127, 0, 0, 2]);
        dns.listen(SocketAddr::new(other, at.port())).unwrap();
        let zone = dunlin_dns::PublicZone {
            origin: Fqdn::parse(ZONE),
            addresses: Vec::new(),
            servers: vec![Fqdn::parse("a.example.com")],
            listeners: vec![at],
            trusted: Vec::new(),
        };
        dns.set_public_zone(Some(zone)).unwrap();

        let server =
            NameServer { node: NodeId([1; 16]), name: "a.example.com".to_owned(), addresses: vec![at.ip(), other] };
        assert_eq!(find_silent(ZONE, &server, at.port()).await, Some(vec![other]));
    }
}
