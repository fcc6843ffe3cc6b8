//! Locates the values of external secrets and configs on the machine that deploys, and finds where they are mounted.
//!
//! `dunlin secret create` writes these files. A deploy reads them like a secret's `file`, and sends them with the
//! service. For a value without a file, the agent inserts the one that the cluster has.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec::Vec;

use dunlin_core::contract::secrets::{ExternalKind, ExternalUse, SecretKey};
use dunlin_gossip::model::{ContainerOption, Service, ServiceName};

use crate::tree::{Kind, Node};

/// The folder with one file per value: below `$XDG_CONFIG_HOME/dunlin`, by default `~/.config/dunlin`.
#[must_use]
pub fn external_folder(kind: ExternalKind, variables: &dyn Fn(&str) -> Option<String>) -> String {
    let set = |name: &str| variables(name).filter(|value| !value.is_empty());
    let base = set("XDG_CONFIG_HOME").or_else(|| set("HOME").map(|home| format!("{home}/.config")));
    format!("{}/dunlin/{}s", base.as_deref().unwrap_or(".config"), kind.as_str())
}

/// One item of a service's `configs` or `secrets`.
struct Reference<'a> {
    service: &'a ServiceName,
    target: &'a str,
    /// `configs` or `secrets`.
    section: &'static str,
    kind: ExternalKind,
    /// The key of its declaration.
    source: &'a str,
    declaration: &'a Node,
    has_content: bool,
}

fn list_references<'a>(root: &'a Node, services: &'a BTreeMap<ServiceName, Service>) -> Vec<Reference<'a>> {
    let mut references = Vec::new();
    for (service, definition) in services {
        for option in definition.spec.workload.options() {
            let (section, kind, files) = match option {
                ContainerOption::Configs(files) => ("configs", ExternalKind::Config, files),
                ContainerOption::Secrets(files) => ("secrets", ExternalKind::Secret, files),
                _ => continue,
            };
            let items = root.get("services").and_then(|services| services.get(service.as_str())?.get(section));
            for (pair, file) in items.map(list).unwrap_or_default().iter().zip(files) {
                let [item, content] = list(pair) else { continue };
                let source = item.get("source").unwrap_or(item).text();
                let Some(declaration) = root.get(section).and_then(|all| all.get(source)) else { continue };
                let target = &file.target;
                let has_content = !content.is_null();
                references.push(Reference { service, target, section, kind, source, declaration, has_content });
            }
        }
    }
    references
}

/// The external values that the services mount, by the key of their declaration. `root` is the valid, merged project.
pub(crate) fn find_uses(root: &Node, services: &BTreeMap<ServiceName, Service>) -> BTreeMap<String, ExternalUse> {
    let mut uses = BTreeMap::new();
    for reference in list_references(root, services) {
        let Reference { service, target, section, kind, source, declaration, has_content } = reference;
        let Some(path) = declaration.get("external") else { continue };
        let key = SecretKey { name: path.text().rsplit('/').next().unwrap_or_default().to_string(), kind };
        let unused = ExternalUse { key, is_local: has_content, mounts: Vec::new() };
        let found = uses.entry(format!("{section}.{source}.external")).or_insert(unused);
        found.mounts.push((service.clone(), target.to_string()));
    }
    uses
}

/// The files from which the services' configs and secrets come, by service and target. `root` is the valid, merged
/// project.
pub(crate) fn find_files(
    root: &Node,
    services: &BTreeMap<ServiceName, Service>,
) -> BTreeMap<(ServiceName, String), String> {
    let mut paths = BTreeMap::new();
    for reference in list_references(root, services) {
        if let Some(path) = reference.declaration.get("file") {
            paths.insert((reference.service.clone(), reference.target.to_string()), path.text().to_string());
        }
    }
    paths
}

fn list(node: &Node) -> &[Node] {
    if let Kind::List(items) = &node.kind { items } else { &[] }
}
