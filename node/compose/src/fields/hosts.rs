//! `container_name` and `hostname` do not resolve in DNS, which matters only if the file uses one as a host.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::String;

use crate::problem::Log;
use crate::tree::{Kind, Node};
use crate::value::{Value, quoted};

/// The keys of a service in which it can name other hosts.
const SEARCHED: [&str; 6] = ["command", "configs", "entrypoint", "environment", "healthcheck", "labels"];
/// Parts of the names of variables and options whose value is a host. A guess from real files.
const HOST_WORDS: [&str; 10] =
    ["addr", "broker", "endpoint", "host", "nodes", "seed", "server", "upstream", "uri", "url"];

/// Warns about each `container_name` and `hostname` by which the file tries to reach a service.
pub(crate) fn check_container_names(services: &Value<'_>, log: &mut Log<'_>) {
    let services = services.node.entries();
    // Each host with the services that mention it.
    let mut hosts: BTreeMap<String, BTreeSet<&str>> = BTreeMap::new();
    for service in services {
        let mut mentioned = BTreeSet::new();
        for entry in service.value.entries().iter().filter(|entry| SEARCHED.contains(&entry.key.as_str())) {
            collect_hosts(&entry.value, "", &mut mentioned);
        }
        for host in mentioned {
            hosts.entry(host).or_default().insert(&service.key);
        }
    }
    for service in services {
        hosts.remove(&service.key.to_ascii_lowercase());
    }
    for service in services {
        for key in ["container_name", "hostname"] {
            let Some(node) = service.value.get(key) else { continue };
            let at = Value::new(format!("services.{}.{key}", service.key), node);
            let Some(name) = at.text(log, "write a name") else { continue };
            // A container finds itself by its own `hostname`.
            let is_asked = |users: &BTreeSet<&str>| key != "hostname" || users.iter().any(|user| *user != service.key);
            if hosts.get(&name.to_ascii_lowercase()).is_some_and(is_asked) {
                hosts.remove(&name.to_ascii_lowercase());
                let what = format!("the file uses {} as a host, but only service names resolve", quoted(name));
                log.warn(at.mark(), &at.path, what, format!("write '{}' there", service.key));
            }
        }
    }
}

/// Adds the words of a tree that look like hosts. `before` is the key or list item in front of the node.
fn collect_hosts(node: &Node, before: &str, hosts: &mut BTreeSet<String>) {
    match &node.kind {
        Kind::Scalar(scalar) => collect_from_text(&scalar.text, before, hosts),
        Kind::Map(entries) => entries.iter().for_each(|entry| collect_hosts(&entry.value, &entry.key, hosts)),
        Kind::List(items) => {
            let mut before = "";
            for item in items {
                collect_hosts(item, before, hosts);
                before = match &item.kind {
                    Kind::Scalar(scalar) if scalar.text.starts_with('-') && !scalar.text.contains('=') => &scalar.text,
                    Kind::Scalar(_) | Kind::List(_) | Kind::Map(_) => "",
                };
            }
        }
    }
}

/// A word is a host in `//HOST`, `@HOST` and `HOST:PORT`, and as the value of `DB_HOST`, `--server` or `-h`.
fn collect_from_text(text: &str, key: &str, hosts: &mut BTreeSet<String>) {
    let is_inner = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.');
    let (mut rest, mut expects_host) = (text, introduces_host(key));
    while let Some(start) = rest.find(is_inner) {
        let (gap, from_word) = rest.split_at(start);
        let (word, after) = from_word.split_at(from_word.find(|c| !is_inner(c)).unwrap_or(from_word.len()));
        let has_port = after.strip_prefix(':').is_some_and(|port| port.starts_with(|c: char| c.is_ascii_digit()));
        let is_credential = after.starts_with([':', '@']) && !has_port;
        if has_port || (!is_credential && (expects_host || gap.ends_with("//") || gap.ends_with('@'))) {
            hosts.insert(word.to_ascii_lowercase());
        }
        expects_host = (expects_host && after.starts_with(',')) || (introduces_host(word) && !after.starts_with('/'));
        rest = after;
    }
}

fn introduces_host(word: &str) -> bool {
    let word = word.to_ascii_lowercase();
    word == "-h" || (word != "localhost" && HOST_WORDS.iter().any(|part| word.contains(part)))
}
