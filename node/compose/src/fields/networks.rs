//! The networks of a service and its names in them: `networks`, `links`, `external_links`, `container_name`, `hostname`
//! and `deploy.endpoint_mode`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::cell::Cell;
use core::net::Ipv4Addr;

use dunlin_core::template::is_template;
use dunlin_gossip::model::{Attachment, EndpointMode, NetworkName, NetworkRef, ServiceName, ServiceNetworks};

use crate::diagnostic::Log;
use crate::schema::{Fields, KeySupport::Used, Table, nearest_name};
use crate::tree::Kind;
use crate::value::{Member, Place, Value, quoted};

const FORM: &str = "write a list of networks, or 'NAME:' lines";
const NAME: &str = "write a name";
const NAMES: &str = "write a list of names";
const NO_IPV6: (&str, &str) = ("the service network has IPv4 only", "remove the key");
/// Maximum number of names compared for "did you mean" suggestions: enough for any realistic number of typos.
const MAX_COMPARED: usize = 10_000;

/// A network at the top level.
pub(crate) const NETWORK: Table = Table {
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
/// An entry of a service's `networks`.
pub(crate) const JOINED: Table = Table {
    name: "a service's network",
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

/// The networks that a file declares, by key.
#[derive(Debug)]
pub(crate) struct Networks<'t> {
    by_key: BTreeMap<&'t str, Attachment>,
    /// How many names were compared for suggestions so far.
    compared: Cell<usize>,
}

impl<'t> Networks<'t> {
    /// Reads the top-level `networks`.
    pub(crate) fn read(declared: Option<&Value<'t>>, log: &mut Log<'_>) -> Self {
        let mut by_key = BTreeMap::from([(NetworkRef::DEFAULT_KEY, default_attachment())]);
        for network in declared.and_then(|value| value.map(log, crate::files::NETWORKS)).unwrap_or_default() {
            by_key.insert(network.name, declare(&network, log));
        }
        Self { by_key, compared: Cell::new(0) }
    }

    /// Reads the networks and names of one service. `deploy` holds the keys of its `deploy`.
    pub(super) fn of_service(
        &self,
        service: &str,
        fields: &Fields<'_>,
        deploy: Option<&Fields<'_>>,
        log: &mut Log<'_>,
    ) -> ServiceNetworks {
        let is_other = |name: &String| !name.is_empty() && !name.eq_ignore_ascii_case(service);
        let mut attachments = fields.get("networks").map(|value| self.join(value, log)).unwrap_or_default();
        if let Some(name) = fields.get("network_mode").and_then(|mode| network_of_mode(mode.node.text())) {
            attachments.push(attachment(NetworkRef::Named(NetworkName::new(name))));
        }
        if attachments.is_empty() {
            attachments.extend(self.by_key.get(NetworkRef::DEFAULT_KEY).cloned());
        }
        attachments.sort_by(|one, other| one.network.cmp(&other.network));
        // Docker resolves a container's host name in all of its networks. A template gets its names later.
        let text = |key: &str| fields.get(key).map(|value| value.node.text());
        let host = text("hostname").filter(|host| !is_template(host));
        let qualified = host.zip(text("domainname")).map(|(host, domain)| format!("{host}.{domain}"));
        let names: Vec<String> = host.map(String::from).into_iter().chain(qualified).collect();
        add_aliases(&mut attachments, service, &names);
        let container_name = fields.get("container_name").and_then(|value| value.text(log, NAME));
        let service_of = |(alias, name): (String, String)| Some((alias, ServiceName::new(&name).ok()?));
        let lower = |(alias, name): (String, String)| (alias, name.to_ascii_lowercase());
        ServiceNetworks {
            attachments,
            container_name: container_name.map(str::to_ascii_lowercase).filter(is_other),
            links: link_aliases(fields.get("links"), log).into_iter().filter_map(service_of).collect(),
            external_links: link_aliases(fields.get("external_links"), log).into_iter().map(lower).collect(),
            endpoint_mode: deploy.and_then(|keys| endpoint_mode(keys.get("endpoint_mode")?, log)).unwrap_or_default(),
        }
    }

    /// Reads a service's `networks`.
    fn join(&self, value: &Value<'_>, log: &mut Log<'_>) -> Vec<Attachment> {
        let mut found = Vec::new();
        match &value.node.kind {
            Kind::List(items) => {
                for item in value.items(items) {
                    found.extend(item.text(log, FORM).and_then(|key| self.find(key, &item.place(), log)));
                }
            }
            Kind::Map(_) => {
                for Member { name, mark, value } in value.map(log, FORM).unwrap_or_default() {
                    let mut attachment = self.find(name, &Place { mark, path: value.path.clone() }, log);
                    if let Some(attachment) = attachment.as_mut().filter(|_| !value.is_null()) {
                        read_endpoint(&value, attachment, log);
                    }
                    found.extend(attachment);
                }
            }
            Kind::Scalar(_) => value.type_error(log, "a list or a mapping", FORM),
        }
        found
    }

    fn find(&self, key: &str, place: &Place, log: &mut Log<'_>) -> Option<Attachment> {
        let found = self.by_key.get(key).cloned();
        if found.is_none() {
            let compared = self.compared.replace(self.compared.get().saturating_add(self.by_key.len()));
            let remedy = nearest_name(key, self.by_key.keys().copied().take(MAX_COMPARED.saturating_sub(compared)))
                .map_or_else(
                    || "declare it under 'networks' at the top level, or remove it".to_string(),
                    |name| format!("did you mean '{name}'?"),
                );
            log.error(place.mark, &place.path, format!("the file declares no network {}", quoted(key)), remedy);
        }
        found
    }
}

/// Adds aliases to all networks of a service. Equivalent spellings must give the same result, and so the same revision.
pub(super) fn add_aliases(attachments: &mut Vec<Attachment>, service: &str, names: &[String]) {
    if attachments.is_empty() {
        attachments.push(default_attachment());
    }
    for Attachment { aliases, .. } in attachments.iter_mut() {
        aliases.extend(names.iter().map(|name| name.to_ascii_lowercase()));
        aliases.retain(|name| !name.is_empty() && !name.eq_ignore_ascii_case(service));
        aliases.sort_unstable();
        aliases.dedup();
    }
    if *attachments == [default_attachment()] {
        attachments.clear();
    }
}

const fn attachment(network: NetworkRef) -> Attachment {
    Attachment { network, aliases: Vec::new(), fixed_address: None, is_internal: false }
}

/// `container_name` as written, if the service's networks do not have it so: it has upper-case letters, or is the
/// service's own name.
pub(super) fn cased_container_name(service: &str, fields: &Fields<'_>) -> Option<String> {
    let name = fields.get("container_name")?.node.text();
    (name.eq_ignore_ascii_case(service) || name.bytes().any(|byte| byte.is_ascii_uppercase())).then(|| name.to_string())
}

fn default_attachment() -> Attachment {
    attachment(NetworkRef::Own(NetworkRef::DEFAULT_KEY.to_string()))
}

/// Returns the network that `network_mode` names, unless it is one of the engine's built-in modes.
fn network_of_mode(mode: &str) -> Option<&str> {
    let is_built_in = matches!(mode, "" | "bridge" | "default" | "host" | "none" | "disabled") || mode.contains(':');
    (!is_built_in).then_some(mode)
}

/// Reads one network of the top level.
fn declare(network: &Member<'_>, log: &mut Log<'_>) -> Attachment {
    let own = attachment(NetworkRef::Own(network.name.to_string()));
    let fields = if network.value.is_null() { None } else { Fields::read(&NETWORK, &network.value, log) };
    let Some(fields) = fields else { return own };
    // Files of version 2 write `external: {name: NAME}`.
    let is_external = |value: &&Value<'_>| matches!(value.node.kind, Kind::Map(_)) || value.boolean(log) == Some(true);
    let external = fields.get("external").filter(is_external);
    let stated = fields.get("name").and_then(|value| value.text(log, NAME)).filter(|name| !name.is_empty());
    let name = stated.or_else(|| external.map(|value| value.node.get("name").map_or(network.name, |name| name.text())));
    if let Some(at) = external.filter(|_| name == Some("host")) {
        at.warn_once(log, "this is not the host's network", "write 'network_mode: host' in the service");
    }
    if let Some(at) = fields.get("driver")
        && let Some(driver) = at.text(log, "write the name of a driver")
        && !matches!(driver, "" | "bridge" | "overlay")
    {
        let what = format!("the driver {} is not used: containers get addresses of the cluster", quoted(driver));
        at.warn_once(log, what, "publish ports, or write 'network_mode: host' in the service");
    }
    if let Some(at) = fields.get("enable_ipv6").filter(|at| at.boolean(log) == Some(true)) {
        at.warn_once(log, NO_IPV6.0, NO_IPV6.1);
    }
    Attachment {
        is_internal: fields.get("internal").and_then(|at| at.boolean(log)).unwrap_or(false),
        ..name.map_or(own, |name| attachment(NetworkRef::Named(NetworkName::new(name))))
    }
}

/// Reads the aliases and the fixed address of a service in one network.
fn read_endpoint(value: &Value<'_>, attachment: &mut Attachment, log: &mut Log<'_>) {
    let Some(fields) = Fields::read(&JOINED, value, log) else { return };
    for alias in fields.get("aliases").and_then(|at| at.list(log, NAMES)).unwrap_or_default() {
        attachment.aliases.extend(alias.scalar(log, "a name", NAMES).map(str::to_ascii_lowercase));
    }
    attachment.fixed_address = fields.get("ipv4_address").and_then(|at| fixed_address(at, log));
    if let Some(at) = fields.get("ipv6_address") {
        at.warn_once(log, NO_IPV6.0, NO_IPV6.1);
    }
    for key in ["interface_name", "link_local_ips", "mac_address"] {
        if let Some(at) = fields.get(key) {
            let what = format!("'{key}' has no effect: a container has one interface for all of its networks");
            at.warn_once(log, what, "remove the key");
        }
    }
}

fn fixed_address(value: &Value<'_>, log: &mut Log<'_>) -> Option<Ipv4Addr> {
    let remedy = "write an address such as 172.20.0.5, or remove the key";
    let text = value.text(log, remedy).filter(|text| !text.is_empty())?;
    let address = text.parse().ok();
    if address.is_none() {
        value.error(log, format!("{} is not an IPv4 address", quoted(text)), remedy);
    }
    address
}

/// Reads the `NAME:ALIAS` items of a list as pairs of lower-case alias and name.
fn link_aliases(links: Option<&Value<'_>>, log: &mut Log<'_>) -> Vec<(String, String)> {
    let links = links.and_then(|value| value.list(log, "write a list of services")).unwrap_or_default();
    let pairs = links.iter().filter_map(|link| link.node.text().split_once(':'));
    let others = pairs.filter(|(name, alias)| !name.eq_ignore_ascii_case(alias));
    others.map(|(name, alias)| (alias.to_ascii_lowercase(), name.to_string())).collect()
}

fn endpoint_mode(value: &Value<'_>, log: &mut Log<'_>) -> Option<EndpointMode> {
    let remedy = "write vip or dnsrr";
    match value.text(log, remedy)? {
        "vip" => Some(EndpointMode::Virtual),
        "dnsrr" => Some(EndpointMode::Replicas),
        other => {
            value.error(log, format!("{} is not a valid endpoint mode", quoted(other)), remedy);
            None
        }
    }
}
