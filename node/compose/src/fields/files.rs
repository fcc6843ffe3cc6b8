//! `configs` and `secrets` of a service: files that are mounted into its containers.

use alloc::collections::BTreeSet;
use alloc::format;
use alloc::string::ToString;
use alloc::vec::Vec;

use dunlin_gossip::model::{ContainerFile, FileContent};

use crate::diagnostic::Log;
use crate::encoding::unpack_bytes;
use crate::schema::{Fields, KeySupport::Used, Table};
use crate::tree::{Kind, Node};
use crate::value::{Value, quoted};

const FORM: &str = "write its name, or 'source', 'target', 'uid', 'gid' and 'mode'";
const MODE: &str = "write permissions in octal digits, as in 0440";
/// Read-only for everyone.
const DEFAULT_MODE: u32 = 0o444;

/// An item of a service's `configs` or `secrets`, in its long form.
const FILE_REFERENCE: Table = Table {
    name: "a config or secret",
    extensible: true,
    keys: &[("gid", Used), ("mode", Used), ("source", Used), ("target", Used), ("uid", Used)],
};

/// Reads a service's `configs` or `secrets`, whose items are `[item, content]` pairs at this point. A relative target
/// is placed in `folder`. Returns `None` for an empty list.
pub(super) fn files(value: &Value<'_>, folder: &str, log: &mut Log<'_>) -> Option<Vec<ContainerFile>> {
    let mut found = Vec::new();
    let mut taken = BTreeSet::new();
    for both in value.list(log, "write '- NAME' items")? {
        let Kind::List(parts) = &both.node.kind else { continue };
        let [item, Node { kind: Kind::Scalar(text), .. }] = parts.as_slice() else { continue };
        let item = Value::new(both.path.clone(), item);
        let Some(file) = file(&item, folder, &text.text, log) else { continue };
        if !taken.insert(file.target.clone()) {
            item.error(log, format!("another file is already mounted at {}", file.target), "keep one of the two");
        }
        found.push(file);
    }
    (!found.is_empty()).then_some(found)
}

fn file(item: &Value<'_>, folder: &str, text: &str, log: &mut Log<'_>) -> Option<ContainerFile> {
    let fields = if let Kind::Map(_) = item.node.kind { Some(Fields::read(&FILE_REFERENCE, item, log)?) } else { None };
    let get = |key: &str| fields.as_ref().and_then(|fields| fields.get(key));
    let source = if fields.is_some() { get("source") } else { Some(item) };
    let Some(source) = source else {
        item.error(log, "'source' is missing", FORM);
        return None;
    };
    let source = source.text(log, FORM)?;
    let target = get("target").map_or(Some(source), |at| at.text(log, FORM))?;
    let target = if target.starts_with('/') { target.to_string() } else { format!("{folder}{target}") };
    // Some mounts are passed to the engine as colon-separated strings, so a target cannot contain a colon.
    if target.ends_with('/') || target.contains(':') {
        item.error(log, format!("{} is not a valid file target", quoted(&target)), "write '/PATH' as its 'target'");
        return None;
    }
    let id = |key: &str, log: &mut Log<'_>| get(key).and_then(|at| at.number(log, 0, u32::MAX)).unwrap_or(0);
    let uid = id("uid", log);
    let gid = id("gid", log);
    let mode = get("mode").map_or(Some(DEFAULT_MODE), |at| mode(at, log))?;
    Some(ContainerFile { target, content: FileContent(unpack_bytes(text)), uid, gid, mode })
}

/// Reads file permissions. YAML reads unquoted digits without a leading zero as decimal, as in `mode: 292`.
fn mode(value: &Value<'_>, log: &mut Log<'_>) -> Option<u32> {
    let text = value.scalar(log, "permissions", MODE)?;
    let is_octal = text.starts_with('0') || matches!(&value.node.kind, Kind::Scalar(scalar) if !scalar.plain);
    let digits = text.trim_prefix("0o");
    let found = u32::from_str_radix(digits, if is_octal { 8 } else { 10 }).ok().filter(|mode| *mode <= 0o7777);
    match found {
        Some(mode) if !is_octal => {
            value.warn_once(log, format!("{text} is a decimal number, and means 0{mode:o}"), MODE)
        }
        Some(_) => {}
        None => value.type_error(log, "permissions", MODE),
    }
    found
}
