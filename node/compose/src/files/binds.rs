//! Makes the host paths in a service's `volumes` absolute, and records how each was written.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use dunlin_core::storage::{PathUse, normalize};

use super::rebase;
use crate::tree::{Kind, Node};

/// How the files use each host path, keyed by the normalized path.
pub(crate) type PathUses = BTreeMap<String, PathUse>;

/// Makes the relative paths in a service's `volumes` absolute, and adds all its host paths to `uses`.
pub(super) fn resolve(volumes: &mut Node, absolute: &dyn Fn(&str) -> String, uses: &mut PathUses) {
    let Kind::List(items) = &mut volumes.kind else { return };
    for (path, usage) in items.iter_mut().filter_map(|item| short(item, absolute).or_else(|| long(item, absolute))) {
        let known = uses.entry(normalize(&path)).or_default();
        known.is_beside |= usage.is_beside;
        known.may_create |= usage.may_create;
        known.is_shared |= usage.is_shared;
    }
}

fn short(item: &mut Node, absolute: &dyn Fn(&str) -> String) -> Option<(String, PathUse)> {
    let Kind::Scalar(scalar) = &mut item.kind else { return None };
    let (source, rest) = scalar.text.split_once(':').filter(|(source, _)| source.starts_with(['.', '~', '/']))?;
    let usage = PathUse { is_beside: source.starts_with('.'), may_create: true, is_shared: false };
    let path = if source.starts_with('/') { source.into() } else { absolute(source) };
    scalar.text = format!("{path}:{rest}");
    Some((path, usage))
}

fn long(item: &mut Node, absolute: &dyn Fn(&str) -> String) -> Option<(String, PathUse)> {
    item.get("type").filter(|kind| kind.text() == "bind")?;
    let is_set = |section: &str, key: &str| {
        item.get(section)
            .and_then(|section| section.get(key))
            .is_some_and(|flag| flag.text().eq_ignore_ascii_case("true"))
    };
    let usage = PathUse {
        is_beside: !item.get("source")?.text().starts_with(['/', '~']),
        may_create: is_set("bind", "create_host_path"),
        is_shared: is_set("x-dunlin", "shared"),
    };
    let source = item.entries_mut().iter_mut().find(|entry| entry.key == "source")?;
    rebase(&mut source.value, absolute);
    Some((source.value.text().into(), usage))
}
