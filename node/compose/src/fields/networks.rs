//! `networks`, other names in `links`, and `external_links`. dunlin has one network, so none of these has an effect.
//!
//! A file that relies on an effect gets one warning, which lists what is ignored.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use crate::problem::Log;
use crate::schema::{Fields, Table, Verdict::Used, near};
use crate::tree::{Entry, Kind};
use crate::value::{Member, Place, Value, quoted};

const FORM: &str = "write a list of networks, or 'NAME:' lines";
const NAMES: &str = "write a list of names";
/// So many names are compared in search of those that were meant: enough for any slips.
const COMPARED: usize = 10_000;

/// A network at the top level.
const NETWORK: Table = Table {
    name: "a network",
    extensible: true,
    keys: &[
        ("attachable", Used),
        ("driver", Used),
        ("driver_opts", Used),
        ("enable_ipv4", Used),
        ("enable_ipv6", Used),
        ("external", Used),
        ("internal", Used),
        ("ipam", Used),
        ("labels", Used),
        ("name", Used),
    ],
};
/// One of a service's networks.
const JOINED: Table = Table {
    name: "a network of a service",
    extensible: true,
    keys: &[
        ("aliases", Used),
        ("driver_opts", Used),
        ("gw_priority", Used),
        ("interface_name", Used),
        ("ipv4_address", Used),
        ("ipv6_address", Used),
        ("link_local_ips", Used),
        ("mac_address", Used),
        ("priority", Used),
    ],
};

/// A property of Docker's networks on which a file can rely.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Feature {
    Internal,
    Isolation,
    Driver,
    Alias,
    LinkAlias,
    ExternalLink,
    FixedAddress,
    InterfaceName,
}

impl Feature {
    const fn as_str(self) -> &'static str {
        match self {
            Self::Internal => "'internal: true'",
            Self::Isolation => "isolation between networks",
            Self::Driver => "network drivers",
            Self::Alias => "aliases",
            Self::LinkAlias => "other names in links",
            Self::ExternalLink => "external_links",
            Self::FixedAddress => "fixed addresses",
            Self::InterfaceName => "interface names",
        }
    }
}

/// The features on which a file relies, each with the first place that does.
#[derive(Default)]
struct Ignored(BTreeMap<Feature, Place>);

impl Ignored {
    fn add(&mut self, feature: Feature, place: Place) {
        self.0.entry(feature).or_insert(place);
    }

    fn warn(self, log: &mut Log<'_>) {
        let Some(Place { mark, path }) = self.0.values().next() else { return };
        let features: Vec<&str> = self.0.keys().map(|feature| feature.as_str()).collect();
        let what = format!("all services share one network, so dunlin ignores {}", features.join(", "));
        log.warn(*mark, path, what, "use service names and published ports, and the hosts' firewalls to isolate");
    }
}

/// Reads the networks that a file declares, and those of all its services.
pub(crate) fn networks(declared: Option<&Member<'_>>, services: &Value<'_>, log: &mut Log<'_>) {
    let mut networks = BTreeMap::from([("default", Vec::new())]);
    for network in declared.and_then(|member| member.value.map(log, crate::files::NETWORKS)).unwrap_or_default() {
        networks.insert(network.name, features_of(&network, log));
    }
    let (mut ignored, mut memberships, mut compared) = (Ignored::default(), BTreeSet::new(), 0_usize);
    for service in services.node.entries() {
        check_links(service, &mut ignored, log);
        let mut names = BTreeSet::new();
        for (name, place) in joined(service, &mut ignored, log) {
            if networks.contains_key(name) {
                names.insert(name);
                continue;
            }
            let meant = near(name, networks.keys().copied().take(COMPARED.saturating_sub(compared)));
            compared = compared.saturating_add(networks.len());
            let remedy = meant.map_or_else(
                || "declare it under 'networks' at the top level, or remove it".to_string(),
                |name| format!("did you mean '{name}'?"),
            );
            log.error(place.mark, &place.path, format!("the file declares no network {}", quoted(name)), remedy);
        }
        if service.value.get("network_mode").is_none() {
            memberships.insert(if names.is_empty() { BTreeSet::from(["default"]) } else { names });
        }
    }
    for (feature, place) in memberships.iter().flatten().filter_map(|name| networks.get(name)).flatten() {
        ignored.add(*feature, place.clone());
    }
    if let Some(Member { mark, value, .. }) = declared
        && memberships.iter().any(|one| memberships.iter().any(|other| one.is_disjoint(other)))
    {
        ignored.add(Feature::Isolation, Place { mark: *mark, path: value.path.clone() });
    }
    ignored.warn(log);
}

/// The features on which the members of a declared network rely.
fn features_of(network: &Member<'_>, log: &mut Log<'_>) -> Vec<(Feature, Place)> {
    let fields = if network.value.is_null() { None } else { Fields::read(&NETWORK, &network.value, log) };
    let Some(fields) = fields else { return Vec::new() };
    let internal = fields.get("internal").filter(|at| at.boolean(log) == Some(true));
    let is_unusual = |driver: &str| !matches!(driver, "" | "bridge" | "overlay");
    let driver = fields.get("driver").filter(|at| at.text(log, "write the name of a driver").is_some_and(is_unusual));
    // Swarm files join the host's network as an external one called `host`.
    let host = fields.get("external").filter(|external| {
        let name = network.value.node.get("name").or_else(|| external.node.get("name"));
        name.map_or(network.name, |name| name.text()) == "host"
    });
    let features = [(Feature::Internal, internal), (Feature::Driver, driver.or(host))];
    features.into_iter().filter_map(|(feature, at)| Some((feature, at?.place()))).collect()
}

/// The networks of a service by name, each with its place.
fn joined<'t>(service: &'t Entry, ignored: &mut Ignored, log: &mut Log<'_>) -> Vec<(&'t str, Place)> {
    let Some(node) = service.value.get("networks") else { return Vec::new() };
    let (at, mut found) = (Value::new(format!("services.{}.networks", service.key), node), Vec::new());
    match &node.kind {
        Kind::List(items) => {
            for item in at.items(items) {
                found.extend(item.text(log, FORM).map(|name| (name, item.place())));
            }
        }
        Kind::Map(_) => {
            for Member { name, mark, value } in at.map(log, FORM).unwrap_or_default() {
                if !value.is_null() {
                    check_endpoint(&service.key, &value, ignored, log);
                }
                found.push((name, Place { mark, path: value.path }));
            }
        }
        Kind::Scalar(_) => at.wrong(log, "a list or a mapping", FORM),
    }
    found
}

/// Records the names and addresses that a service asks for in one network.
fn check_endpoint(service: &str, value: &Value<'_>, ignored: &mut Ignored, log: &mut Log<'_>) {
    let Some(fields) = Fields::read(&JOINED, value, log) else { return };
    for alias in fields.get("aliases").and_then(|at| at.list(log, NAMES)).unwrap_or_default() {
        if alias.text(log, NAMES).is_some_and(|name| !name.eq_ignore_ascii_case(service)) {
            ignored.add(Feature::Alias, alias.place());
        }
    }
    let addresses = ["ipv4_address", "ipv6_address", "link_local_ips", "mac_address"];
    if let Some(at) = addresses.into_iter().find_map(|key| fields.get(key)) {
        ignored.add(Feature::FixedAddress, at.place());
    }
    if let Some(at) = fields.get("interface_name") {
        ignored.add(Feature::InterfaceName, at.place());
    }
}

/// Records the names that `links` and `external_links` would add to a service's DNS.
fn check_links(service: &Entry, ignored: &mut Ignored, log: &mut Log<'_>) {
    let mut items = |key: &str| {
        let at = Value::new(format!("services.{}.{key}", service.key), service.value.get(key)?);
        at.list(log, "write a list of services")
    };
    if let Some(link) = items("external_links").unwrap_or_default().first() {
        ignored.add(Feature::ExternalLink, link.place());
    }
    for link in items("links").unwrap_or_default() {
        if link.node.text().split_once(':').is_some_and(|(name, alias)| !name.eq_ignore_ascii_case(alias)) {
            ignored.add(Feature::LinkAlias, link.place());
        }
    }
}
