//! One service laid over another, as the Compose Specification has it for `extends` and for several files.
//!
//! Mappings are merged key by key, lists are joined, and of anything else the upper one wins. Keys that are not what they look
//! like stand in the tables below.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use crate::problem::Mark;
use crate::tree::{Entry, Kind, Node, Scalar};
use crate::value::{Look, look};

/// A command is one thing, though it is a list; null takes it away.
const WHOLE: [&str; 3] = ["command", "entrypoint", "test"];
/// Names with values, in a mapping or in a list of `NAME=value`.
const PAIRS: [&str; 7] = ["additional_contexts", "annotations", "args", "environment", "labels", "ssh", "sysctls"];
/// A text that stands for a list of one.
const SOME: [&str; 5] = ["dns", "dns_search", "env_file", "label_file", "tmpfs"];

/// The services of two files.
pub(super) fn services(base: Vec<Entry>, over: Vec<Entry>) -> Vec<Entry> {
    if base.is_empty() {
        return over;
    }
    maps(base, over, |_, base, over| service(base, over))
}

/// A service over the one that it extends.
pub(super) fn service(base: Node, over: Node) -> Node {
    let mark = over.mark;
    match (base.kind, over.kind) {
        (Kind::Map(base), Kind::Map(over)) => Node { mark, kind: Kind::Map(maps(base, over, merge)) },
        (base, Kind::Scalar(scalar)) if look(&scalar.text, scalar.plain) == Look::Null => Node { mark, kind: base },
        (_, kind) => Node { mark, kind },
    }
}

fn maps(base: Vec<Entry>, over: Vec<Entry>, merge: fn(&str, Node, Node) -> Node) -> Vec<Entry> {
    let mut merged: BTreeMap<String, Entry> = base.into_iter().map(|entry| (entry.key.clone(), entry)).collect();
    for Entry { key, mark, value } in over {
        let value = match merged.remove(&key) {
            Some(below) => merge(&key, below.value, value),
            None => value,
        };
        merged.insert(key.clone(), Entry { key, mark, value });
    }
    merged.into_values().collect()
}

/// The values of one key. Depth is bounded by the trees'.
fn merge(key: &str, base: Node, over: Node) -> Node {
    // A check that is disabled has no use for the test below it.
    let is_disabled = key == "healthcheck" && over.get("disable").is_some_and(|v| v.text() == "true");
    // What is said to one log driver means nothing to another.
    let is_other = key == "logging"
        && matches!((base.get("driver"), over.get("driver")), (Some(below), Some(above)) if below.text() != above.text());
    if WHOLE.contains(&key) || is_disabled || is_other {
        return over;
    }
    if over.is_null() {
        return base;
    }
    let mark = over.mark;
    // The `environment` of a config or secret is a text.
    if PAIRS.contains(&key) && !matches!(over.kind, Kind::Scalar(_)) {
        // What is malformed stays as it is for whoever reads it.
        let Some(below) = pairs(&base) else { return base };
        let Some(above) = pairs(&over) else { return over };
        return Node { mark, kind: Kind::Map(laid(below, above)) };
    }
    if key == "networks" {
        let Some(below) = pairs(&base) else { return base };
        let Some(above) = pairs(&over) else { return over };
        return Node { mark, kind: Kind::Map(services(below, above)) };
    }
    if key == "depends_on" {
        let Some(below) = awaited(&base) else { return base };
        let Some(above) = awaited(&over) else { return over };
        return Node { mark, kind: Kind::Map(services(below, above)) };
    }
    let kind = match (listed(key, base), listed(key, over)) {
        (Kind::Map(base), Kind::Map(over)) => Kind::Map(maps(base, over, merge)),
        (Kind::List(base), Kind::List(over)) => Kind::List(lists(key, base, over)),
        (_, over) => over,
    };
    Node { mark, kind }
}

fn listed(key: &str, node: Node) -> Kind {
    let is_one = SOME.contains(&key) && matches!(node.kind, Kind::Scalar(_)) && !node.is_null();
    match node.kind {
        Kind::Map(hosts) if key == "extra_hosts" => Kind::List(hosts.into_iter().flat_map(addresses).collect()),
        kind if is_one => Kind::List(vec![Node { mark: node.mark, kind }]),
        kind => kind,
    }
}

/// A host of a mapping as `NAME=ADDRESS` items: it may have several addresses, each from another service.
fn addresses(Entry { key, value, .. }: Entry) -> Vec<Node> {
    let mut items = match value.kind {
        Kind::List(items) => items,
        Kind::Scalar(_) | Kind::Map(_) => vec![value],
    };
    for item in &mut items {
        // What is malformed stays as it is for whoever reads it.
        if let Kind::Scalar(address) = &mut item.kind {
            *address = Scalar { text: format!("{key}={}", address.text), plain: false };
        }
    }
    items
}

/// Items of `over` take the places of the same ones in `base`, or follow them all.
fn lists(key: &str, mut base: Vec<Node>, over: Vec<Node>) -> Vec<Node> {
    let places = base.iter().enumerate().filter_map(|(at, item)| Some((identity(key, item)?, at)));
    let places: BTreeMap<String, usize> = places.collect();
    for item in over {
        let place = identity(key, &item).and_then(|id| places.get(&id).copied());
        match place.and_then(|at| base.get_mut(at)) {
            Some(same) => *same = item,
            None => base.push(item),
        }
    }
    base
}

/// The items of one list. A later item takes the place of the same earlier one.
pub(super) fn unique(key: &str, items: Vec<Node>) -> Vec<Node> {
    let (mut kept, mut places): (Vec<Node>, BTreeMap<String, usize>) = (Vec::new(), BTreeMap::new());
    for item in items {
        // Ports that the node chooses can differ by their names alone.
        let is_named = key == "ports" && !item.entries().is_empty() && item.get("published").is_none();
        let place = identity(key, &item).filter(|_| !is_named).map(|id| *places.entry(id).or_insert(kept.len()));
        match place.and_then(|at| kept.get_mut(at)) {
            Some(same) => *same = item,
            None => kept.push(item),
        }
    }
    kept
}

/// What two items of a list must share to be the same one; none for what is never the same.
fn identity(key: &str, item: &Node) -> Option<String> {
    let of = |key: &str| item.get(key).map_or("", Node::text);
    let part = |text: Option<&str>| text.unwrap_or_default().to_string();
    let place = |path: &str| path.trim_end_matches('/').to_string();
    match (key, &item.kind) {
        ("ports", Kind::Scalar(scalar)) => {
            let (address, protocol) = scalar.text.split_once('/').unwrap_or((scalar.text.as_str(), "tcp"));
            let mut parts = address.rsplitn(3, ':');
            let (target, published, ip) = (part(parts.next()), part(parts.next()), part(parts.next()));
            Some(format!("{ip} {published} {target} {}", protocol.to_ascii_lowercase()))
        }
        ("ports", Kind::Map(_)) => {
            let protocol = Some(of("protocol")).filter(|protocol| !protocol.is_empty()).unwrap_or("tcp");
            Some(format!("{} {} {} {protocol}", of("host_ip"), of("published"), of("target")))
        }
        // The place in the container, which is that on the host unless it is said.
        ("devices" | "volumes", Kind::Scalar(scalar)) => {
            let mut parts = scalar.text.split(':');
            let source = parts.next();
            parts.next().or(source).map(place)
        }
        ("volumes", Kind::Map(_)) => Some(place(of("target"))),
        // The same, as the short form has it.
        ("configs" | "secrets", Kind::Map(_)) => {
            let target = Some(of("target")).filter(|target| !target.is_empty()).unwrap_or_else(|| of("source"));
            let folder = if key == "configs" { "/" } else { "/run/secrets/" };
            Some(target.strip_prefix(folder).unwrap_or(target).to_string())
        }
        (_, Kind::Scalar(scalar)) => Some(scalar.text.clone()),
        (_, Kind::List(_) | Kind::Map(_)) => None,
    }
}

/// Pairs of `base` stay where `over` has none of that name.
pub(super) fn laid(mut base: Vec<Entry>, over: Vec<Entry>) -> Vec<Entry> {
    let again: BTreeSet<&str> = over.iter().map(|entry| entry.key.as_str()).collect();
    base.retain(|entry| !again.contains(entry.key.as_str()));
    base.extend(over);
    base
}

/// Names and values as a mapping has them; none for what is neither a mapping nor a list of such texts.
pub(super) fn pairs(value: &Node) -> Option<Vec<Entry>> {
    let of_text = |item: &Node| {
        let Kind::Scalar(scalar) = &item.kind else { return None };
        let text = scalar.text.as_str();
        let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
        let is_text = look(text, scalar.plain) == Look::Text;
        is_text.then(|| pair(name.to_string(), value.map(ToString::to_string), item.mark))
    };
    match &value.kind {
        Kind::Map(entries) => Some(entries.clone()),
        Kind::List(items) => items.iter().map(of_text).collect(),
        Kind::Scalar(_) => value.is_null().then(Vec::new),
    }
}

/// Services that go first, by name, each with what is said of it: the short form says as much as the long one, and wins over
/// it. None for what is neither a mapping nor a list of names.
fn awaited(value: &Node) -> Option<Vec<Entry>> {
    let of_name = |item: &Node| {
        let Kind::Scalar(name) = &item.kind else { return None };
        let said = [("condition", "service_started"), ("required", "true")];
        let said = said.map(|(key, text)| pair(key.to_string(), Some(text.to_string()), item.mark));
        let value = Node { mark: item.mark, kind: Kind::Map(said.into()) };
        let is_text = look(&name.text, name.plain) == Look::Text;
        is_text.then(|| Entry { key: name.text.clone(), mark: item.mark, value })
    };
    match &value.kind {
        Kind::Map(entries) => Some(entries.clone()),
        Kind::List(items) => items.iter().map(of_name).collect(),
        Kind::Scalar(_) => value.is_null().then(Vec::new),
    }
}

/// A name with a text, or with nothing.
pub(super) fn pair(key: String, text: Option<String>, mark: Mark) -> Entry {
    let scalar = Scalar { plain: text.is_none(), text: text.unwrap_or_default() };
    Entry { key, mark, value: Node { mark, kind: Kind::Scalar(scalar) } }
}

/// True if two trees say the same, wherever they stand.
pub(super) fn same(a: &Node, b: &Node) -> bool {
    match (&a.kind, &b.kind) {
        (Kind::Scalar(a), Kind::Scalar(b)) => (a.plain, &a.text) == (b.plain, &b.text),
        (Kind::List(a), Kind::List(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| same(a, b)),
        (Kind::Map(a), Kind::Map(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.key == b.key && same(&a.value, &b.value))
        }
        _ => false,
    }
}
