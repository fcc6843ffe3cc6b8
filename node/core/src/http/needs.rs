//! Decides which certificate each host name needs, and how the cluster gets it.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::sync::Arc;
use alloc::vec::Vec;

use dunlin_gossip::hash::hash64;
use dunlin_gossip::model::{Credential, CredentialPurpose, Issuer, SiteCertificate};
use dunlin_gossip::time::Wall;
use dunlin_routes::{ChainVerdict, HostName, Scheme};

use super::routes::resolve;
use crate::view::{HttpRecords, View};

/// The directory of Let's Encrypt, which is the default CA.
pub const LETS_ENCRYPT: &str = "https://acme-v02.api.letsencrypt.org/directory";
const SERVER_KEY: &str = "server";
const PRIVATE_CA_KEY: &str = "private-ca";

/// The key of a credential's register.
#[must_use]
pub fn credential_key(purpose: &CredentialPurpose) -> String {
    match purpose {
        CredentialPurpose::Server { .. } => SERVER_KEY.to_string(),
        CredentialPurpose::Account { directory, .. } => account_key(directory),
        CredentialPurpose::Zone { zone, .. } => zone_key(zone),
        CredentialPurpose::PrivateCa { .. } => PRIVATE_CA_KEY.to_string(),
    }
}

fn account_key(directory: &str) -> String {
    format!("account/{:016x}", hash64(directory.as_bytes()))
}

pub(crate) fn zone_key(zone: &str) -> String {
    format!("zone/{zone}")
}

/// The key of the register of an operator's certificate with this first name.
#[must_use]
pub fn own_key(name: &str) -> String {
    format!("own/{name}")
}

impl HttpRecords {
    /// The operator's choice of an ACME server.
    #[must_use]
    pub fn server(&self) -> Option<&Arc<Credential>> {
        self.credentials.get(SERVER_KEY)
    }

    /// The directory of the ACME server in use.
    #[must_use]
    pub fn directory(&self) -> &str {
        match self.server().map(|server| &server.purpose) {
            Some(CredentialPurpose::Server { directory }) => directory,
            _ => LETS_ENCRYPT,
        }
    }

    /// The account at the ACME server in use, with its thumbprint.
    #[must_use]
    pub fn account(&self) -> Option<(&Arc<Credential>, &str)> {
        let account = self.credentials.get(&account_key(self.directory()))?;
        let CredentialPurpose::Account { thumbprint, .. } = &account.purpose else { return None };
        Some((account, thumbprint))
    }

    /// The private CA, with its certificate.
    #[must_use]
    pub fn private_ca(&self) -> Option<(&Arc<Credential>, &str)> {
        let authority = self.credentials.get(PRIVATE_CA_KEY)?;
        let CredentialPurpose::PrivateCa { certificate } = &authority.purpose else { return None };
        Some((authority, certificate))
    }

    /// The access to a zone.
    #[must_use]
    pub fn zone(&self, zone: &str) -> Option<&Arc<Credential>> {
        self.credentials.get(&zone_key(zone))
    }

    /// The closest zone that has a name, and whether it uses wildcards.
    fn find_zone(&self, name: &HostName) -> Option<(&str, bool)> {
        let zones = self.credentials.values().filter_map(|credential| match &credential.purpose {
            CredentialPurpose::Zone { zone, uses_wildcards, .. } => Some((zone.as_str(), *uses_wildcards)),
            _ => None,
        });
        zones.filter(|(zone, _)| name.is_within(zone)).max_by_key(|(zone, _)| zone.len())
    }
}

/// The way to a certificate.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Method {
    /// An operator has added it.
    Own,
    /// The private CA signs it.
    PrivateCa,
    /// ACME with the challenge HTTP-01.
    Http,
    /// ACME with the challenge DNS-01, through the provider of this zone.
    Dns(String),
    /// There is none: the name is a wildcard outside all zones or before a single label, a single label, or an address.
    Impossible,
}

/// A certificate that routes need.
#[derive(Clone, Debug)]
pub struct Need {
    /// The way to it.
    pub method: Method,
    /// The host names of these routes.
    pub hosts: BTreeSet<HostName>,
}

/// The certificates that the served routes need, by the keys of their registers.
#[must_use]
pub fn list(view: &View) -> BTreeMap<String, Need> {
    let records = view.http();
    let served = resolve(view).into_iter().filter(|it| it.refusal.is_none() && it.route.scheme != Scheme::Http);
    let routes = served.map(|it| it.route).chain(super::routes::redirect_to_page(view));
    let hosts: BTreeSet<(HostName, Scheme)> = routes.map(|route| (route.host, route.scheme)).collect();
    let own = index_by_name(view, |certificate| certificate.issuer == Issuer::Operator);
    let mut needs = BTreeMap::new();
    for (host, scheme) in hosts {
        let (key, method) = match (find_covering(view, &own, &host), find_dns_order(view, &host)) {
            (Some((key, _)), _) => (key.to_string(), Method::Own),
            (None, _) if host.is_top_level_wildcard() => {
                // A stored certificate is still presented, so its flaw must show.
                if scheme == Scheme::Both && !records.certificates.contains_key(host.as_str()) {
                    continue;
                }
                (host.to_string(), Method::Impossible)
            }
            (None, Some((name, zone))) => (name.to_string(), Method::Dns(zone.to_string())),
            (None, None) if host.is_in_private_zone() => (host.to_string(), Method::PrivateCa),
            (None, None) if host.is_public() && !host.is_wildcard() => (host.to_string(), Method::Http),
            (None, None) if scheme == Scheme::Both => continue,
            (None, None) => (host.to_string(), Method::Impossible),
        };
        needs.entry(key).or_insert_with(|| Need { method, hosts: BTreeSet::new() }).hosts.insert(host);
    }
    needs
}

/// The name of the certificate that DNS-01 can get for a host, and the zone whose provider proves it. A provider serves
/// nothing inside the zone that is delegated to the cluster.
fn find_dns_order<'a>(view: &'a View, host: &HostName) -> Option<(HostName, &'a str)> {
    let (zone, uses_wildcards) = view.http().find_zone(host)?;
    let shared = host.wildcard().filter(|it| uses_wildcards && host.as_str() != zone && !it.is_top_level_wildcard());
    let name = shared.unwrap_or_else(|| host.clone());
    let is_delegated = view.delegated_zone().is_some_and(|delegated| name.is_within(&delegated.name));
    (!is_delegated).then_some((name, zone))
}

/// A certificate with the key of its register.
pub type Stored<'a> = (&'a str, &'a SiteCertificate);

/// The verdicts on the operators' usable certificates that have one of these names.
#[must_use]
pub fn list_verdicts(view: &View, names: &[HostName], now: Wall) -> Vec<ChainVerdict> {
    let records = view.http();
    let usable = records.certificates.values().filter(|it| now < it.not_after && !view.is_key_lost(&it.key));
    let named = usable.filter(|it| it.names.iter().any(|own| names.iter().any(|name| own == name.as_str())));
    named.filter_map(|it| records.verdicts.get(&it.chain).cloned()).collect()
}

/// A certificate that clients accept ranks highest, and then the longest-lived.
fn rank(view: &View, certificate: &SiteCertificate) -> (u8, Wall) {
    let acceptance = match view.http().verdicts.get(&certificate.chain) {
        _ if view.is_key_lost(&certificate.key) => 0,
        Some(ChainVerdict::Invalid(..)) => 1,
        Some(ChainVerdict::Incomplete(_)) | None => 2,
        Some(ChainVerdict::UnknownIssuer(_)) => 3,
        Some(ChainVerdict::Trusted | ChainVerdict::PrivateRoot(_)) => 4,
    };
    (acceptance, certificate.not_after)
}

/// The best of the selected certificates for each name that they have.
fn index_by_name(view: &View, is_selected: fn(&SiteCertificate) -> bool) -> BTreeMap<&str, Stored<'_>> {
    let mut index = BTreeMap::new();
    for (key, certificate) in view.http().certificates.iter().filter(|(_, certificate)| is_selected(certificate)) {
        for name in &certificate.names {
            let best: &mut Stored<'_> = index.entry(name.as_str()).or_insert((key, certificate));
            if rank(view, certificate) > rank(view, best.1) {
                *best = (key, certificate);
            }
        }
    }
    index
}

fn find_covering<'a>(view: &View, index: &BTreeMap<&str, Stored<'a>>, host: &HostName) -> Option<Stored<'a>> {
    let by_wildcard = host.wildcard().and_then(|wildcard| index.get(wildcard.as_str()));
    let covering = by_wildcard.into_iter().chain(index.get(host.as_str()));
    covering.max_by_key(|(_, it)| (!relies_on_top_level_wildcard(it, host), rank(view, it))).copied()
}

/// True if a certificate that covers a host does so only with a name such as `*.lan`, which clients ignore.
pub(crate) fn relies_on_top_level_wildcard(certificate: &SiteCertificate, host: &HostName) -> bool {
    let is_named = !host.is_wildcard() && certificate.names.iter().any(|name| name == host.as_str());
    !is_named && host.wildcard().is_some_and(|wildcard| wildcard.is_top_level_wildcard())
}

/// The certificate that the proxies present for each host name: the one that it needs, or meanwhile any that covers it.
#[must_use]
pub fn list_presented(view: &View) -> BTreeMap<HostName, Stored<'_>> {
    let records = view.http();
    let all = index_by_name(view, |_| true);
    let hosts = super::routes::declared(view).filter(|(_, it)| super::routes::is_enabled(view, it.source));
    let covered = hosts.filter_map(|(_, it)| Some((it.route.host.clone(), find_covering(view, &all, &it.route.host)?)));
    let mut presented: BTreeMap<_, _> = covered.collect();
    for (key, need) in list(view) {
        if let Some((key, certificate)) = records.certificates.get_key_value(&key) {
            presented.extend(need.hosts.into_iter().map(|host| (host, (key.as_str(), &**certificate))));
        }
    }
    presented
}
