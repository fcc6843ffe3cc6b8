//! `labels` of a service and of its `deploy`: one set, on containers and for names to choose by.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_names::unreadable_label;

use super::ports::Port;
use crate::problem::{Log, Mark};
use crate::tree::Kind;
use crate::value::{Value, quoted};

const FORMS: &str = "write 'NAME: value' lines, or '- NAME=value' items";
/// Prefix of the labels that a node sets itself.
const RESERVED: &str = "dunlin.";
/// The label by which names know ports that speak HTTPS and are called otherwise.
const ALSO_HTTPS: &str = "dns-https";

/// The labels of `deploy` and of the service, which wins, as does the last of two in one list. Ports may add one.
pub(crate) fn labels(
    ports: &[Port],
    service: Option<&Value<'_>>,
    deploy: Option<&Value<'_>>,
    log: &mut Log<'_>,
) -> BTreeMap<String, String> {
    let mut labels = BTreeMap::new();
    for value in [deploy, service].into_iter().flatten() {
        each(value, log, |name, text, at, mark, log| {
            if is_good(name, text, at, mark, log) {
                labels.insert(name.to_string(), text.to_string());
            }
        });
    }
    let https: Vec<&str> = ports.iter().filter(|port| port.is_https).map(|port| &*port.spec.name).collect();
    if !https.is_empty() {
        labels.entry(ALSO_HTTPS.to_string()).or_insert_with(|| https.join(","));
    }
    labels
}

/// Each name and its text, of a mapping or a list.
pub(super) fn each(
    value: &Value<'_>,
    log: &mut Log<'_>,
    mut take: impl FnMut(&str, &str, &Value<'_>, Mark, &mut Log<'_>),
) {
    match &value.node.kind {
        Kind::Map(_) => {
            for member in value.map(log, FORMS).unwrap_or_default() {
                let at = &member.value;
                let text = if at.is_null() { Some("") } else { at.scalar(log, "a text or number", FORMS) };
                if let Some(text) = text {
                    take(member.name, text, at, member.mark, log);
                }
            }
        }
        Kind::List(items) => {
            for item in value.items(items) {
                let Some(text) = item.text(log, FORMS) else { continue };
                let (name, text) = text.split_once('=').unwrap_or((text, ""));
                take(name, text, &item, item.mark(), log);
            }
        }
        Kind::Scalar(_) => value.wrong(log, "a mapping or a list", FORMS),
    }
}

fn is_good(name: &str, text: &str, at: &Value<'_>, mark: Mark, log: &mut Log<'_>) -> bool {
    let fault = if name.trim().is_empty() {
        Some((format!("{} cannot name a label", quoted(name)), FORMS))
    } else if name.starts_with(RESERVED) {
        Some((
            format!("{name} is set by the node: labels that begin with {RESERVED} are reserved"),
            "choose another name",
        ))
    } else {
        unreadable_label(name, text).map(|remedy| (format!("{} is no {name}", quoted(text)), remedy))
    };
    if let Some((what, remedy)) = &fault {
        log.error(mark, &at.path, what.clone(), *remedy);
    }
    fault.is_none()
}
