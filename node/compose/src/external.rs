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

/// The external values that the services mount, by the key of their declaration. `root` is the valid, merged project.
pub(crate) fn find_uses(root: &Node, services: &BTreeMap<ServiceName, Service>) -> BTreeMap<String, ExternalUse> {
    let mut uses = BTreeMap::new();
    for (name, service) in services {
        for option in service.spec.workload.options() {
            let (section, kind, files) = match option {
                ContainerOption::Configs(files) => ("configs", ExternalKind::Config, files),
                ContainerOption::Secrets(files) => ("secrets", ExternalKind::Secret, files),
                _ => continue,
            };
            let items = root.get("services").and_then(|services| services.get(name.as_str())?.get(section));
            for (pair, file) in items.map(list).unwrap_or_default().iter().zip(files) {
                let [item, content] = list(pair) else { continue };
                let source = item.get("source").unwrap_or(item).text();
                let Some(path) = root.get(section).and_then(|all| all.get(source)?.get("external")) else { continue };
                let key = SecretKey { name: path.text().rsplit('/').next().unwrap_or_default().to_string(), kind };
                let unused = ExternalUse { key, is_local: !content.is_null(), mounts: Vec::new() };
                let found = uses.entry(format!("{section}.{source}.external")).or_insert(unused);
                found.mounts.push((name.clone(), file.target.clone()));
            }
        }
    }
    uses
}

fn list(node: &Node) -> &[Node] {
    if let Kind::List(items) = &node.kind { items } else { &[] }
}
