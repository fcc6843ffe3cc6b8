//! Merges one service over another, by the Compose Specification's rules for `extends` and for multiple files.
//!
//! Mappings are merged key by key, lists are joined, and for other values the later one wins. The tables below list the
//! keys with special rules.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;

use crate::diagnostic::Mark;
use crate::tree::{Entry, Kind, Node, Scalar};
use crate::value::{ScalarType, scalar_type};

/// Commands. A later value replaces the earlier one even if it is a list, and null removes it.
const REPLACED: [&str; 3] = ["command", "entrypoint", "test"];
/// Keys that hold name-value pairs, as a mapping or as a list of `NAME=value`.
const PAIRS: [&str; 7] = ["additional_contexts", "annotations", "args", "environment", "labels", "ssh", "sysctls"];
/// Keys for which a single string means a list of one.
const STRING_OR_LIST: [&str; 5] = ["dns", "dns_search", "env_file", "label_file", "tmpfs"];

/// Merges the services of two files by name.
pub(super) fn services(base: Vec<Entry>, over: Vec<Entry>) -> Vec<Entry> {
    if base.is_empty() {
        return over;
    }
    maps(base, over, |_, base, over| service(base, over))
}

/// Merges a service over its base.
pub(super) fn service(base: Node, over: Node) -> Node {
    let mark = over.mark;
    match (base.kind, over.kind) {
        (Kind::Map(base), Kind::Map(over)) => Node { mark, kind: Kind::Map(maps(base, over, merge)) },
        (base, Kind::Scalar(scalar)) if scalar_type(&scalar.text, scalar.plain) == ScalarType::Null => {
            Node { mark, kind: base }
        }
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

/// Merges the two values of one key. The depth limit of the trees bounds the recursion.
fn merge(key: &str, base: Node, over: Node) -> Node {
    // A disabled health check drops the test of the base.
    let is_disabled = key == "healthcheck" && over.get("disable").is_some_and(|v| v.text() == "true");
    // The options of one log driver do not apply to another.
    let is_other = key == "logging"
        && matches!((base.get("driver"), over.get("driver")), (Some(below), Some(above)) if below.text() != above.text());
    if REPLACED.contains(&key) || is_disabled || is_other {
        return over;
    }
    if over.is_null() {
        return base;
    }
    let mark = over.mark;
    // The `environment` of a config or secret is a string, not a set of pairs.
    if PAIRS.contains(&key) && !matches!(over.kind, Kind::Scalar(_)) {
        // A malformed value stays as it is, and its reader reports it.
        let Some(below) = pairs(&base) else { return base };
        let Some(above) = pairs(&over) else { return over };
        return Node { mark, kind: Kind::Map(overlay(below, above)) };
    }
    if key == "networks" {
        let Some(below) = pairs(&base) else { return base };
        let Some(above) = pairs(&over) else { return over };
        return Node { mark, kind: Kind::Map(services(below, above)) };
    }
    if key == "depends_on" {
        let Some(below) = dependency_entries(&base) else { return base };
        let Some(above) = dependency_entries(&over) else { return over };
        return Node { mark, kind: Kind::Map(services(below, above)) };
    }
    let kind = match (normalize_list(key, base), normalize_list(key, over)) {
        (Kind::Map(base), Kind::Map(over)) => Kind::Map(maps(base, over, merge)),
        (Kind::List(base), Kind::List(over)) => Kind::List(lists(key, base, over)),
        (_, over) => over,
    };
    Node { mark, kind }
}

fn normalize_list(key: &str, node: Node) -> Kind {
    let is_one = STRING_OR_LIST.contains(&key) && matches!(node.kind, Kind::Scalar(_)) && !node.is_null();
    match node.kind {
        Kind::Map(hosts) if key == "extra_hosts" => Kind::List(hosts.into_iter().flat_map(addresses).collect()),
        kind if is_one => Kind::List(vec![Node { mark: node.mark, kind }]),
        kind => kind,
    }
}

/// Converts one entry of an `extra_hosts` mapping to `NAME=ADDRESS` items. A host may have several addresses, each from
/// a different service.
fn addresses(Entry { key, value, .. }: Entry) -> Vec<Node> {
    let mut items = match value.kind {
        Kind::List(items) => items,
        Kind::Scalar(_) | Kind::Map(_) => vec![value],
    };
    for item in &mut items {
        // A malformed item stays as it is, and its reader reports it.
        if let Kind::Scalar(address) = &mut item.kind {
            *address = Scalar { text: format!("{key}={}", address.text), plain: false };
        }
    }
    items
}

/// Merges two lists. An item of `over` replaces the matching item of `base`, or else is appended.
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

/// Removes the duplicates from a list. A later item replaces the matching earlier one.
pub(super) fn unique(key: &str, items: Vec<Node>) -> Vec<Node> {
    let mut kept: Vec<Node> = Vec::new();
    let mut places: BTreeMap<String, usize> = BTreeMap::new();
    for item in items {
        // Two ports without a published number may differ only in their names, so both are kept.
        let is_named = key == "ports" && !item.entries().is_empty() && item.get("published").is_none();
        let place = identity(key, &item).filter(|_| !is_named).map(|id| *places.entry(id).or_insert(kept.len()));
        match place.and_then(|at| kept.get_mut(at)) {
            Some(same) => *same = item,
            None => kept.push(item),
        }
    }
    kept
}

/// Splits a mount at its colons, except those in a `${NAME:-default}` that was not expanded.
fn split_mount(text: &str) -> impl Iterator<Item = &str> {
    let mut depth = 0_usize;
    let mut previous = ' ';
    text.split(move |c: char| {
        match c {
            '{' if previous == '$' => depth += 1,
            '}' => depth = depth.saturating_sub(1),
            _ => {}
        }
        previous = c;
        c == ':' && depth == 0
    })
}

/// Returns the identity by which list items match, or `None` for an item that never matches.
fn identity(key: &str, item: &Node) -> Option<String> {
    let of = |key: &str| item.get(key).map_or("", Node::text);
    let part = |text: Option<&str>| text.unwrap_or_default().to_string();
    let place = |path: &str| path.trim_end_matches('/').to_string();
    match (key, &item.kind) {
        ("ports", Kind::Scalar(scalar)) => {
            let (address, protocol) = scalar.text.split_once('/').unwrap_or((scalar.text.as_str(), "tcp"));
            let mut parts = address.rsplitn(3, ':');
            let target = part(parts.next());
            let published = part(parts.next());
            let ip = part(parts.next());
            Some(format!("{ip} {published} {target} {}", protocol.to_ascii_lowercase()))
        }
        ("ports", Kind::Map(_)) => {
            let protocol = Some(of("protocol")).filter(|protocol| !protocol.is_empty()).unwrap_or("tcp");
            Some(format!("{} {} {} {protocol}", of("host_ip"), of("published"), of("target")))
        }
        // Mounts match by the path in the container, which defaults to the source path.
        ("devices" | "volumes", Kind::Scalar(scalar)) => {
            let mut parts = split_mount(&scalar.text);
            let source = parts.next();
            parts.next().or(source).map(place)
        }
        ("volumes", Kind::Map(_)) => Some(place(of("target"))),
        // The target relative to the default folder, so that it matches the short form.
        ("configs" | "secrets", Kind::Map(_)) => {
            let target = Some(of("target")).filter(|target| !target.is_empty()).unwrap_or_else(|| of("source"));
            let folder = if key == "configs" { "/" } else { "/run/secrets/" };
            Some(target.trim_prefix(folder).to_string())
        }
        (_, Kind::Scalar(scalar)) => Some(scalar.text.clone()),
        (_, Kind::List(_) | Kind::Map(_)) => None,
    }
}

/// Merges two sets of pairs. A pair of `over` replaces the pairs of `base` with the same name.
pub(crate) fn overlay(mut base: Vec<Entry>, over: Vec<Entry>) -> Vec<Entry> {
    let again: BTreeSet<&str> = over.iter().map(|entry| entry.key.as_str()).collect();
    base.retain(|entry| !again.contains(entry.key.as_str()));
    base.extend(over);
    base
}

/// Converts a mapping or a list of `NAME=value` to mapping entries. Returns `None` if the value is malformed.
pub(crate) fn pairs(value: &Node) -> Option<Vec<Entry>> {
    let of_text = |item: &Node| {
        let Kind::Scalar(scalar) = &item.kind else { return None };
        let text = scalar.text.as_str();
        let (name, value) = text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
        let is_text = scalar_type(text, scalar.plain) == ScalarType::Text;
        is_text.then(|| pair(name.to_string(), value.map(ToString::to_string), item.mark))
    };
    match &value.kind {
        Kind::Map(entries) => Some(entries.clone()),
        Kind::List(items) => items.iter().map(of_text).collect(),
        Kind::Scalar(_) => value.is_null().then(Vec::new),
    }
}

/// Converts `depends_on` to the entries of its long form. A name in the short form gets explicit defaults, so that it
/// overrides an earlier long form. Returns `None` if the value is neither a mapping nor a list of names.
pub(crate) fn dependency_entries(value: &Node) -> Option<Vec<Entry>> {
    let of_name = |item: &Node| {
        let Kind::Scalar(name) = &item.kind else { return None };
        let defaults = [("condition", "service_started"), ("required", "true")];
        let defaults = defaults.map(|(key, text)| pair(key.to_string(), Some(text.to_string()), item.mark));
        let value = Node { mark: item.mark, kind: Kind::Map(defaults.into()) };
        let is_text = scalar_type(&name.text, name.plain) == ScalarType::Text;
        is_text.then(|| Entry { key: name.text.clone(), mark: item.mark, value })
    };
    match &value.kind {
        Kind::Map(entries) => Some(entries.clone()),
        Kind::List(items) => items.iter().map(of_name).collect(),
        Kind::Scalar(_) => value.is_null().then(Vec::new),
    }
}

/// Makes a mapping entry whose value is a string, or null.
pub(crate) fn pair(key: String, text: Option<String>, mark: Mark) -> Entry {
    let scalar = Scalar { plain: text.is_none(), text: text.unwrap_or_default() };
    Entry { key, mark, value: Node { mark, kind: Kind::Scalar(scalar) } }
}

/// True if two trees are equal, ignoring their positions.
pub(super) fn is_same(a: &Node, b: &Node) -> bool {
    match (&a.kind, &b.kind) {
        (Kind::Scalar(a), Kind::Scalar(b)) => (a.plain, &a.text) == (b.plain, &b.text),
        (Kind::List(a), Kind::List(b)) => a.len() == b.len() && a.iter().zip(b).all(|(a, b)| is_same(a, b)),
        (Kind::Map(a), Kind::Map(b)) => {
            a.len() == b.len() && a.iter().zip(b).all(|(a, b)| a.key == b.key && is_same(&a.value, &b.value))
        }
        _ => false,
    }
}
