//! Merges `labels` and `deploy.labels` into one set. The labels go on containers, and DNS queries can select by them.

use alloc::collections::{BTreeMap, BTreeSet};
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_gossip::model::{RevisionId, Service, ServiceName, ServiceSpec};
use dunlin_names::unreadable_label;

use super::ports::Port;
use crate::diagnostic::{Log, Mark};
use crate::pre_start::find_step_owner;
use crate::tree::{Kind, Node};
use crate::value::{Value, quoted};

pub(super) const FORMS: &str = "write 'NAME: value' lines, or '- NAME=value' items";
/// Prefix of the labels that a node sets itself.
const RESERVED: &str = "dunlin.";
/// The label that lists, for DNS, the HTTPS ports that are not named `https`.
const ALSO_HTTPS: &str = "dns-https";

/// Reads the labels of a service. `labels` wins over `deploy.labels`, and within a list the last entry wins. HTTPS
/// ports may add the label `dns-https`.
///
/// Also returns [`ServiceSpec::pre_start_for`], which the export of a step of `pre_start` has as a label.
pub(crate) fn labels(
    service_name: &str,
    ports: &[Port],
    service: Option<&Value<'_>>,
    deploy: Option<&Value<'_>>,
    log: &mut Log<'_>,
) -> (BTreeMap<String, String>, Option<RevisionId>) {
    let may_be_step = find_step_owner(service_name).is_some();
    let mut labels = BTreeMap::new();
    for value in [deploy, service].into_iter().flatten() {
        each(value, log, |name, text, at, mark, log| {
            if check_label(name, text, may_be_step, at, mark, log) {
                labels.insert(name.to_string(), text.to_string());
            }
        });
    }
    let https: Vec<&str> = ports.iter().filter(|port| port.is_https).map(|port| &*port.spec.name).collect();
    if !https.is_empty() {
        labels.entry(ALSO_HTTPS.to_string()).or_insert_with(|| https.join(","));
    }

    let pre_start_for = labels.get(ServiceSpec::STEP_LABEL).and_then(|text| ServiceSpec::read_step_label(text));
    if pre_start_for.is_some() {
        labels.remove(ServiceSpec::STEP_LABEL);
    }
    (labels, pre_start_for)
}

/// The labels of each service that are not under its key `labels`. Services without such labels are left out.
pub(crate) fn find_added_labels(
    root: &Node,
    services: &BTreeMap<ServiceName, Service>,
) -> BTreeMap<ServiceName, BTreeSet<String>> {
    let mut added = BTreeMap::<_, BTreeSet<_>>::new();
    for (name, service) in services {
        let written = root.get("services").and_then(|all| all.get(name.as_str())?.get("labels"));
        let stated: BTreeSet<&str> = match written.map(|labels| &labels.kind) {
            Some(Kind::Map(entries)) => entries.iter().map(|entry| entry.key.as_str()).collect(),
            Some(Kind::List(items)) => items.iter().filter_map(|item| item.text().split('=').next()).collect(),
            Some(Kind::Scalar(_)) | None => BTreeSet::new(),
        };
        for label in service.spec.labels.keys().filter(|label| !stated.contains(label.as_str())) {
            added.entry(name.clone()).or_default().insert(label.clone());
        }
    }
    added
}

/// Reads a mapping or a list of `NAME=value`, without checking the names.
pub(super) fn pairs(value: &Value<'_>, log: &mut Log<'_>) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    each(value, log, |name, text, _, _, _| {
        found.insert(name.to_string(), text.to_string());
    });
    found
}

/// Calls `take` with each name and value of a mapping or of a list of `NAME=value`. A missing value is empty.
pub(super) fn each(
    value: &Value<'_>,
    log: &mut Log<'_>,
    mut take: impl FnMut(&str, &str, &Value<'_>, Mark, &mut Log<'_>),
) {
    each_optional(value, log, |name, text, at, mark, log| take(name, text.unwrap_or_default(), at, mark, log));
}

/// Calls `take` with each name of a mapping or of a list of `NAME[=value]`, and with its value if it has one.
pub(super) fn each_optional(
    value: &Value<'_>,
    log: &mut Log<'_>,
    mut take: impl FnMut(&str, Option<&str>, &Value<'_>, Mark, &mut Log<'_>),
) {
    match &value.node.kind {
        Kind::Map(_) => {
            for member in value.map(log, FORMS).unwrap_or_default() {
                let at = &member.value;
                if at.is_null() {
                    take(member.name, None, at, member.mark, log);
                } else if let Some(text) = at.scalar(log, "a string or number", FORMS) {
                    take(member.name, Some(text), at, member.mark, log);
                }
            }
        }
        Kind::List(items) => {
            for item in value.items(items) {
                let Some(text) = item.text(log, FORMS) else { continue };
                match text.split_once('=') {
                    Some((name, text)) => take(name, Some(text), &item, item.mark(), log),
                    None => take(text, None, &item, item.mark(), log),
                }
            }
        }
        Kind::Scalar(_) => value.type_error(log, "a mapping or a list", FORMS),
    }
}

fn check_label(name: &str, text: &str, may_be_step: bool, at: &Value<'_>, mark: Mark, log: &mut Log<'_>) -> bool {
    let error = if name.trim().is_empty() {
        Some((format!("{} is not a valid label name", quoted(name)), FORMS))
    } else if name.starts_with(RESERVED) {
        Some((
            format!("{name} is set by the node: labels that begin with {RESERVED} are reserved"),
            "choose another name",
        ))
    } else if ServiceSpec::RESERVED_LABELS.contains(&name) {
        Some((format!("{name} is reserved: dunlin stores a setting under that name"), "choose another name"))
    } else if name == ServiceSpec::STEP_LABEL && !may_be_step && ServiceSpec::read_step_label(text).is_some() {
        Some((format!("{name} with 16 hexadecimal digits marks a step of 'pre_start'"), "choose another name"))
    } else {
        unreadable_label(name, text).map(|remedy| (format!("{} is not a valid {name}", quoted(text)), remedy))
    };
    if let Some((what, remedy)) = &error {
        log.error(mark, &at.path, what.clone(), *remedy);
    }
    error.is_none()
}
