//! Makes the host paths in a service's `volumes` absolute, and records how each was written.

use alloc::collections::BTreeMap;
use alloc::format;
use alloc::string::String;

use dunlin_core::data::deploy::PathUse;
use dunlin_core::view::mounts::normalize;

use super::rebase;
use crate::tree::{Kind, Node};

/// The host paths that the files mount. Each map is keyed by the normalized path.
#[derive(Default)]
pub(crate) struct PathUses {
    pub(crate) uses: BTreeMap<String, PathUse>,
    /// Where the content of a path is, for the mounts with `x-dunlin.deployed_from`.
    pub(crate) stand_ins: BTreeMap<String, String>,
}

/// Makes the relative paths in a service's `volumes` absolute, and adds all its host paths to `paths`.
pub(super) fn resolve(volumes: &mut Node, absolute: &dyn Fn(&str) -> String, paths: &mut PathUses) {
    let Kind::List(items) = &mut volumes.kind else { return };
    for item in items {
        let Some((mut path, usage)) = short(item, absolute).or_else(|| long(item, absolute)) else { continue };
        if let Some(original) = restore_source(item) {
            paths.stand_ins.insert(normalize(&original), core::mem::replace(&mut path, original));
        }
        let known = paths.uses.entry(normalize(&path)).or_default();
        known.is_beside |= usage.is_beside;
        known.may_create |= usage.may_create;
        known.is_shared |= usage.is_shared;
    }
}

/// Replaces a mount's source by the path in its `x-dunlin.deployed_from`, and returns that path.
fn restore_source(item: &mut Node) -> Option<String> {
    let original = item.get("x-dunlin")?.get("deployed_from").filter(|path| !path.is_null())?.clone();
    let source = item.entries_mut().iter_mut().find(|entry| entry.key == "source")?;
    source.value = original;
    Some(source.value.text().into())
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
