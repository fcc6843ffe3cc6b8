//! Reads `ports` in its short and long form, assigns port names, and checks `expose`.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;
use core::net::{IpAddr, Ipv4Addr};

use dunlin_gossip::model::{Constraint, HostIps, PortSpec, Protocol};

use crate::diagnostic::{Log, Mark};
use crate::schema::{self, Fields};
use crate::tree::Kind;
use crate::value::{Place, Value, quoted};

const FORMS: &str = "write \"TARGET\", \"PUBLISHED:TARGET\", \"FIRST-LAST:TARGET\" or \"PUBLISHED:TARGET/udp\"";
/// Maximum number of ports in one item.
const MAX_SPAN: u16 = 256;
/// A port name becomes a DNS label with a leading underscore, and a label has at most 63 bytes.
const MAX_PORT_NAME: usize = 62;
/// The only `app_protocol` that DNS advertises even if the port has another name.
const HTTPS: &str = "https";
const APP_PROTOCOL: &str = "write one lower-case word, as in http, https or h2c";

/// A parsed port, with the details of how it was written.
#[derive(Clone, Debug)]
pub(crate) struct Port {
    pub(crate) spec: PortSpec,
    /// The target as written, even if the specification omits it.
    pub(crate) written: Option<u16>,
    /// The range from which the node chooses the published port.
    pub(crate) range: Option<Span>,
    /// True if the port is reachable only from its own host.
    pub(crate) is_local: bool,
    /// True for `mode: host`: the engine binds the port on the hosts of its replicas.
    pub(crate) is_host_mode: bool,
    /// The `host_ip` of each item that publishes the port. Empty if none is set.
    pub(crate) host_ips: Vec<IpAddr>,
    /// True if the port serves HTTPS but is not named `https`.
    pub(crate) is_https: bool,
    pub(crate) mark: Mark,
    pub(crate) path: String,
}

/// An inclusive range of port numbers.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Span {
    pub(crate) first: u16,
    pub(crate) last: u16,
}

impl Span {
    const fn len(self) -> u32 {
        self.last as u32 - self.first as u32 + 1
    }

    /// The port number, if the range has exactly one.
    fn single(self) -> Option<u16> {
        (self.first == self.last).then_some(self.first)
    }
}

/// One port, before it has a name.
struct Draft {
    name: Option<String>,
    app_protocol: Option<String>,
    target: Option<u16>,
    published: Option<u16>,
    range: Option<Span>,
    host_ips: Vec<IpAddr>,
    is_host_mode: bool,
    protocol: Protocol,
    mark: Mark,
    path: String,
}

/// One item of `ports`, with its numbers as written.
struct Item {
    name: Option<String>,
    /// `app_protocol`, which is also the default name of the port.
    app_protocol: Option<String>,
    target: Option<Span>,
    published: Option<Span>,
    host_ip: Option<IpAddr>,
    is_host_mode: bool,
    protocol: Protocol,
}

impl Item {
    /// Expands an item into ports: one per number of a target range, or else a single one. The node may choose a single
    /// port's published number from a range.
    fn drafts(self, value: &Value<'_>, log: &mut Log<'_>) -> Vec<Draft> {
        let Self { name, app_protocol, target, published, host_ip, is_host_mode, protocol } = self;
        let draft = |target, published, range| {
            let mark = value.mark();
            let path = value.path.clone();
            let name = name.clone();
            let app_protocol = app_protocol.clone();
            Draft {
                name,
                app_protocol,
                target,
                published,
                range,
                host_ips: Vec::from_iter(host_ip),
                is_host_mode,
                protocol,
                mark,
                path,
            }
        };
        let inner = target.map_or(1, Span::len);
        let single = published.and_then(Span::single);
        let outer = published.map_or(inner, Span::len);
        if inner == 1 {
            return Vec::from([draft(target.map(|span| span.first), single, published.filter(|_| single.is_none()))]);
        }
        let error = match (inner == outer, inner > u32::from(MAX_SPAN), name.is_some()) {
            (false, ..) => Some(format!("the ranges differ in length: {outer} published ports for {inner} targets")),
            (_, true, _) => Some(format!("{inner} ports in one item, but the limit is {MAX_SPAN}")),
            (_, _, true) => Some(format!("{inner} ports cannot share one name")),
            (true, false, false) => None,
        };
        if let Some(what) = error {
            value.error(log, what, "write ranges of the same length, or each port on its own line");
            return Vec::new();
        }
        let numbers = |span: Span| span.first..=span.last;
        let outer = published.map(|span| numbers(span).collect::<Vec<u16>>()).unwrap_or_default();
        let pairs = target.into_iter().flat_map(numbers).enumerate();
        pairs.map(|(at, inner)| draft(Some(inner), outer.get(at).copied(), None)).collect()
    }
}

/// The properties of a service that affect the names and targets of its ports.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PortContext {
    /// True for a host process, which has no network of its own.
    pub(crate) is_exec: bool,
    /// True for a container with `network_mode: host`.
    pub(crate) has_host_network: bool,
    /// True if the service has an HTTP check. A single port is then named `http` by default.
    pub(crate) has_http_check: bool,
}

/// Reads the `ports` of a service.
pub(crate) fn ports(value: &Value<'_>, context: PortContext, log: &mut Log<'_>) -> Vec<Port> {
    let items = value.list(log, "write each port on a line of its own, beginning with '- '").unwrap_or_default();
    let mut drafts: Vec<Draft> = Vec::new();
    for value in &items {
        let item = match &value.node.kind {
            Kind::Map(_) => long(value, context, log),
            Kind::Scalar(_) | Kind::List(_) => short(value, log),
        };
        drafts.extend(item.map(|item| item.drafts(value, log)).unwrap_or_default());
    }
    if context.has_host_network {
        drafts.retain_mut(|draft| publish_at_target(draft, log));
    }
    let drafts = join_addresses(drafts);
    report_duplicates(&drafts, log);
    assign_names(drafts, context, log)
}

fn protocol(text: &str, value: &Value<'_>, log: &mut Log<'_>) -> Option<Protocol> {
    match text.to_ascii_lowercase().as_str() {
        "tcp" | "" => Some(Protocol::Tcp),
        "udp" => Some(Protocol::Udp),
        _ => {
            value.error(log, format!("{} is not a supported protocol", quoted(text)), "write tcp or udp");
            None
        }
    }
}

/// Parses a port number or a range of them.
pub(super) fn span(text: &str, what: &str, value: &Value<'_>, log: &mut Log<'_>) -> Option<Span> {
    let number = |text: &str| {
        let digits = !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
        text.parse::<u16>().ok().filter(|n| *n > 0 && digits)
    };
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let found = number(first).zip(number(last)).filter(|(first, last)| first <= last);
    if found.is_none() {
        let remedy = match what {
            "published port" => "write a number from 1 to 65535, or leave it out to let the node choose",
            "range of ports" => "write FIRST-LAST, as in 8000-8010",
            _ => "write a number from 1 to 65535",
        };
        value.error(log, format!("{} is not a valid {what}", quoted(text)), remedy);
    }
    found.map(|(first, last)| Span { first, last })
}

/// Parses the host address of a port. Returns `Some(None)` if it is empty, and `None` if it is invalid.
fn host_ip(text: &str, value: &Value<'_>, log: &mut Log<'_>) -> Option<Option<IpAddr>> {
    let bare = text.strip_prefix('[').and_then(|inner| inner.strip_suffix(']')).unwrap_or(text);
    match bare.parse::<IpAddr>() {
        Ok(address) => Some(Some(address.to_canonical())),
        Err(_) if bare.is_empty() => Some(None),
        Err(_) => {
            value.error(log, format!("{} is not an IP address", quoted(text)), "write an address of the host, or none");
            None
        }
    }
}

/// True if the published port is left for the node to choose: `0:80`, or `${UNSET}:80`.
fn is_left_to_node(published: &str) -> bool {
    matches!(published, "" | "0")
}

/// Merges items that differ only in their address, such as `127.0.0.1:80:80` and `[::1]:80:80`, into one port.
fn join_addresses(drafts: Vec<Draft>) -> Vec<Draft> {
    let mut joined: Vec<Draft> = Vec::new();
    let mut places = BTreeMap::new();
    for draft in drafts {
        if let ([address], Some(published)) = (draft.host_ips.as_slice(), draft.published) {
            let key = (published, draft.target, draft.protocol, draft.name.clone());
            let first = joined.len();
            let first = joined.get_mut(*places.entry(key).or_insert(first));
            if let Some(first) = first.filter(|first| !first.host_ips.contains(address)) {
                first.host_ips.push(*address);
                first.is_host_mode |= draft.is_host_mode;
                continue;
            }
        }
        joined.push(draft);
    }
    joined
}

fn short(value: &Value<'_>, log: &mut Log<'_>) -> Option<Item> {
    let text = value.scalar(log, "a port", FORMS)?;
    let (ports, proto) = text.rsplit_once('/').unwrap_or((text, "tcp"));
    let protocol = protocol(proto, value, log);
    let (published, target) = match ports.rsplit_once(':') {
        None => (None, ports),
        Some((published, target)) => (Some(published), target),
    };
    let (ip, published) = match published.and_then(|p| p.rsplit_once(':')) {
        Some((ip, published)) => (ip, Some(published)),
        None => ("", published),
    };
    let host_ip = host_ip(ip, value, log);
    let target = span(target, "port", value, log);
    let published = published.filter(|p| !is_left_to_node(p)).map(|p| span(p, "published port", value, log));
    let published = published.map_or(Some(None), |p| p.map(Some));
    Some(Item {
        name: None,
        app_protocol: None,
        target: Some(target?),
        published: published?,
        host_ip: host_ip?,
        is_host_mode: false,
        protocol: protocol?,
    })
}

fn long(value: &Value<'_>, context: PortContext, log: &mut Log<'_>) -> Option<Item> {
    let fields = Fields::read(&schema::PORT, value, log)?;
    let mut broken = false;
    let mut port = |key: &str, what: &str, log: &mut Log<'_>| {
        let field = fields.get(key)?;
        let text = field.scalar(log, "a port", "write a number from 1 to 65535");
        if key == "published" && text.is_some_and(is_left_to_node) {
            return None;
        }
        let found = text.and_then(|text| span(text, what, field, log));
        broken |= found.is_none();
        found
    };
    let target = port("target", "port", log);
    let published = port("published", "published port", log);
    let mut item = Item {
        name: None,
        app_protocol: None,
        target,
        published,
        host_ip: None,
        is_host_mode: false,
        protocol: Protocol::Tcp,
    };
    if let (Some(field), Some(Span { .. })) = (fields.get("target"), item.target.filter(|span| span.single().is_none()))
    {
        field.error(log, "'target' cannot be a range", "list each port on its own line, or use the short form");
        broken = true;
    }
    if let Some(field) = fields.get("host_ip") {
        let found = field.text(log, "write an address, or leave it out").and_then(|text| host_ip(text, field, log));
        broken |= found.is_none();
        item.host_ip = found.flatten();
    }
    if let Some(field) = fields.get("protocol") {
        let found = field.text(log, "write tcp or udp").and_then(|text| protocol(text, field, log));
        broken |= found.is_none();
        item.protocol = found.unwrap_or(Protocol::Tcp);
    }
    if let Some(field) = fields.get("name") {
        item.name = field.text(log, "write a name").and_then(|text| name(text, field, log));
    }
    if let Some(field) = fields.get("app_protocol") {
        item.app_protocol =
            field.text(log, APP_PROTOCOL).and_then(|text| read_app_protocol(text, item.name.as_deref(), field, log));
    }
    if let Some(field) = fields.get("mode") {
        item.is_host_mode = is_host_mode(field, log);
    }
    if item.target.is_none() && !broken && !(context.is_exec && item.name.is_some()) {
        let remedy =
            if context.is_exec { "add 'target', or 'name' for a port passed in $PORT" } else { "add 'target'" };
        value.error(log, "the port has no 'target'", remedy);
        broken = true;
    }
    (!broken).then_some(item)
}

fn name(text: &str, value: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
    let inner = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'-' | b'_');
    let begins = text.bytes().next().is_some_and(|b| b.is_ascii_alphanumeric());
    if begins && text.bytes().all(inner) && text.len() <= MAX_PORT_NAME {
        return Some(text.into());
    }
    let remedy = format!("use letters, digits, '-' and '_', at most {MAX_PORT_NAME}, beginning with a letter or digit");
    value.warn_once(log, format!("{} is not a valid port name in DNS and is ignored", quoted(text)), remedy);
    None
}

/// Validates `app_protocol`, and warns if the port's `name` hides it from DNS.
fn read_app_protocol(text: &str, name: Option<&str>, value: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
    let inner = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
    let is_word = text.bytes().next().is_some_and(|b| b.is_ascii_lowercase());
    if !is_word || !text.bytes().all(inner) || text.len() > MAX_PORT_NAME {
        value.warn_once(log, format!("{} is not a valid protocol name and is ignored", quoted(text)), APP_PROTOCOL);
        return None;
    }
    if let Some(name) = name.filter(|name| !name.eq_ignore_ascii_case(text) && text != HTTPS) {
        let what = format!("DNS lists this port under its name '{name}', not under its protocol {text}");
        log.warn(value.mark(), &value.path, what, format!("leave 'name' out, or write name: {text}"));
    }
    Some(text.into())
}

/// Reads `mode`. Returns true for `host`.
fn is_host_mode(value: &Value<'_>, log: &mut Log<'_>) -> bool {
    let remedy = "write ingress (the default) or host";
    let mode = value.text(log, remedy);
    if let Some(other) = mode.filter(|mode| !matches!(*mode, "host" | "ingress")) {
        value.error(log, format!("{} is not a valid port mode", quoted(other)), remedy);
    }
    mode == Some("host")
}

/// Publishes a port of a container on the host network at its target, since no port mapping exists there. Logs an error
/// and returns false if the file publishes another port.
fn publish_at_target(draft: &mut Draft, log: &mut Log<'_>) -> bool {
    let Draft { target, published, range, mark, path, .. } = draft;
    let Some(target) = *target else { return true };
    let is_there = range.is_none() && published.is_none_or(|published| published == target);
    *published = Some(target);
    if !is_there {
        let what = format!("with 'network_mode: host' the published port must equal the target, {target}");
        log.error(*mark, path, what, format!("write \"{target}:{target}\""));
    }
    is_there
}

/// Checks that `expose` is a list of scalars. It opens no port; the module `docker` keeps it for reverse proxies.
pub(super) fn expose(value: &Value<'_>, log: &mut Log<'_>) {
    const FORM: &str = "write a list of ports, as in [\"3306\", \"53/udp\"]";
    for item in value.list(log, FORM).unwrap_or_default() {
        item.scalar(log, "a port", FORM);
    }
}

/// Reports a host port that one service publishes twice.
fn report_duplicates(drafts: &[Draft], log: &mut Log<'_>) {
    let mut seen = BTreeMap::new();
    for draft in drafts {
        let Some(published) = draft.published else { continue };
        if let Some(first) = seen.insert((published, draft.protocol), draft.mark) {
            let protocol = draft.protocol.as_str();
            let first = log.format_mark(first);
            let what = format!("port {published}/{protocol} is published twice, first at {first}");
            log.error(draft.mark, &draft.path, what, "publish another one, or leave the published port out");
        }
    }
}

/// The port names in use, normalized, each with its position and protocol.
type UsedNames = BTreeMap<String, (Mark, Protocol)>;

/// Normalizes a port name for comparison: DNS ignores case, and variable names have `_` for `-`.
fn name_key(name: &str) -> String {
    name.to_ascii_lowercase().replace('-', "_")
}

fn assign_names(drafts: Vec<Draft>, context: PortContext, log: &mut Log<'_>) -> Vec<Port> {
    let single = drafts.len() == 1;
    let mut taken: UsedNames = BTreeMap::new();
    // Register the explicit names first, so that no default name takes one of them.
    for draft in &drafts {
        let Some(name) = &draft.name else { continue };
        if let Some((first, _)) = taken.insert(name_key(name), (draft.mark, draft.protocol)) {
            let what = format!("the port name '{name}' is given twice, first at {}", log.format_mark(first));
            log.error(draft.mark, &draft.path, what, "give each port of a service its own name");
        }
    }
    let mut ports = Vec::new();
    for draft in drafts {
        let name = draft.name.clone().unwrap_or_else(|| {
            let name = default_name(&draft, single, context, &taken);
            if let Some((first, _)) = taken.insert(name_key(&name), (draft.mark, draft.protocol)) {
                let what = format!("this port and the one at {} would both be named '{name}'", log.format_mark(first));
                log.error(draft.mark, &draft.path, what, "use the long form, and give each a 'name'");
            }
            name
        });
        ports.extend(finish(draft, name, context, log));
    }
    ports
}

fn default_name(draft: &Draft, single: bool, context: PortContext, taken: &UsedNames) -> String {
    if let Some(name) = draft.app_protocol.as_ref().filter(|name| !taken.contains_key(&name_key(name))) {
        return name.clone();
    }
    let is_web = matches!(draft.target, Some(80 | 3000 | 8000 | 8080));
    if single && draft.protocol == Protocol::Tcp && (context.has_http_check || is_web) {
        return "http".into();
    }
    let number = draft.target.map_or_else(|| "http".to_string(), |target| target.to_string());
    let published = draft.published.map(|published| format!("{number}-{published}"));
    let mut names = [Some(number.clone()), published].into_iter().flatten();
    let free = names.find_map(|name| match taken.get(&name_key(&name)) {
        None => Some(name),
        // DNS servers and the like listen on one number with both protocols.
        Some((_, protocol)) if *protocol != draft.protocol => {
            Some(format!("{name}-{}", draft.protocol.as_str())).filter(|name| !taken.contains_key(&name_key(name)))
        }
        Some(_) => None,
    });
    free.unwrap_or(number)
}

/// Builds the final port. A host process has no port mapping, so its target must equal its published port.
fn finish(draft: Draft, name: String, context: PortContext, log: &mut Log<'_>) -> Option<Port> {
    let Draft {
        app_protocol, target: written, published, range, mut host_ips, is_host_mode, protocol, mark, path, ..
    } = draft;
    let error = match (context.is_exec, written, published) {
        (false, ..) => None,
        (true, Some(target), _) if range.is_some() => Some((
            format!("a host process has no port mapping: it must listen on the chosen port, not on {target}"),
            "move the range to x-dunlin.ports, omit the published port, and listen on $PORT".to_string(),
        )),
        (true, Some(target), Some(published)) if target != published => Some((
            format!("a host process has no port mapping: it must listen on {published}, not on {target}"),
            format!("write \"{published}:{published}\", and listen on $PORT"),
        )),
        (true, ..) => None,
    };
    if let Some((what, remedy)) = error {
        log.error(mark, &path, what, remedy);
        return None;
    }
    let target = if context.is_exec { published } else { written };
    let is_https = app_protocol.as_deref() == Some(HTTPS) && !name.eq_ignore_ascii_case(HTTPS);
    let is_local = !host_ips.is_empty() && host_ips.iter().all(IpAddr::is_loopback);
    // `is_local` already covers 127.0.0.1. A program on the host network binds its own socket, so a wildcard address
    // has no effect on it.
    let binds_itself = context.is_exec || context.has_host_network;
    if host_ips == [IpAddr::V4(Ipv4Addr::LOCALHOST)] || (binds_itself && host_ips.iter().any(IpAddr::is_unspecified)) {
        host_ips.clear();
    }
    let spec = PortSpec { name, target, published, protocol };
    Some(Port { spec, written, range, is_local, is_host_mode, host_ips, is_https, mark, path })
}

/// Reads `x-dunlin.ports`: the range for all ports whose published number the node chooses.
pub(super) fn service_range(value: &Value<'_>, ports: &mut [Port], log: &mut Log<'_>) {
    let remedy = "write FIRST-LAST, as in 8000-8010";
    let text = value.text(log, remedy);
    let Some(range) = text.and_then(|text| span(text, "range of ports", value, log)) else { return };
    let mut is_used = false;
    for port in ports.iter_mut().filter(|port| port.spec.published.is_none() && port.range.is_none()) {
        port.range = Some(range);
        is_used = true;
    }
    if !is_used {
        value.error(log, "no port uses this range", "remove it, or add a port without a published number");
    }
}

/// Collects the host addresses of a service's ports.
pub(super) fn host_ips(ports: &[Port]) -> HostIps {
    let named = ports.iter().filter(|port| !port.host_ips.is_empty());
    HostIps { by_port: named.map(|port| (port.spec.name.clone(), port.host_ips.clone())).collect() }
}

/// A service runs only on a host that has every specific address that its ports name.
pub(super) fn address_constraints(ports: &[Port]) -> Vec<(Constraint, Place)> {
    let mut places = BTreeMap::new();
    for port in ports {
        for address in port.host_ips.iter().filter(|ip| !ip.is_loopback() && !ip.is_unspecified()) {
            places.entry(*address).or_insert_with(|| Place { mark: port.mark, path: port.path.clone() });
        }
    }
    places.into_iter().map(|(address, place)| (Constraint::on_address(address), place)).collect()
}
