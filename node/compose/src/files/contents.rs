//! `configs` and `secrets`: what they say, put beside each place at which a service takes one.
//!
//! It comes from a file, from a variable, from the Compose file itself or from `dunlin secret create`, and never goes
//! into a message.

use alloc::format;
use alloc::string::{String, ToString};
use alloc::vec;
use alloc::vec::Vec;
use core::mem;

use super::{Files, Format, Unreadable, merge};
use crate::external::{ExternalKind, is_external_name};
use crate::interpolate::Variables;
use crate::problem::Log;
use crate::schema::{
    Fields, Table,
    Verdict::{Refused, Used},
};
use crate::tree::{Cost, Entry, Kind, Node, Scalar, TOO_MUCH};
use crate::value::{Value, quoted};

pub(super) const FORM: &str = "write 'NAME:' lines, each with the 'file' below it that has the text";
const TEXT: &str = "name a readable text in UTF-8; put binary files into the image or a volume";

/// One of `configs` at the top level.
const CONFIG: Table = Table {
    name: "a config",
    extensible: true,
    keys: &[
        ("content", Used),
        ("environment", Used),
        ("external", Used),
        ("file", Used),
        ("labels", Used),
        ("name", Used),
        ("template_driver", Refused("templates are not filled in", "write what they would come to")),
    ],
};
/// One of `secrets` at the top level.
const SECRET: Table = Table {
    name: "a secret",
    extensible: true,
    keys: &[
        ("driver", Refused("drivers of secrets are not supported", "name a 'file' that has it")),
        ("driver_opts", Refused("drivers of secrets are not supported", "name a 'file' that has it")),
        ("environment", Used),
        ("external", Used),
        ("file", Used),
        ("labels", Used),
        ("name", Used),
        ("template_driver", Refused("templates are not filled in", "write what they would come to")),
    ],
};

/// Leaves of a declaration only where its text is: in a `file`, in `content` itself, or in a variable of the `environment` that is not
/// set, or in the file of an `external` one. Nothing if it is wrong; the log says why.
pub(super) fn settle(key: &str, entry: &mut Entry, variables: Variables<'_>, log: &mut Log<'_>) {
    let origin = origin(key, entry, variables, log);
    entry.value.kind = Kind::Map(origin.into_iter().collect());
}

fn origin(key: &str, entry: &Entry, variables: Variables<'_>, log: &mut Log<'_>) -> Option<Entry> {
    let at = Value::new(format!("{key}.{}", entry.key), &entry.value);
    if let Kind::Scalar(_) = at.node.kind {
        // Not repeated: it may be the secret itself.
        log.error(entry.mark, &at.path, "nothing says what is in it", FORM);
        return None;
    }
    let fields = Fields::read(if key == "configs" { &CONFIG } else { &SECRET }, &at, log)?;
    // Older files have its name below it.
    if let Some(external) = fields.get("external")
        && (matches!(external.node.kind, Kind::Map(_)) || external.boolean(log)?)
    {
        let stated = [external.node.get("name"), fields.get("name").map(|name| name.node)];
        let name = stated.into_iter().flatten().map(Node::text).find(|name| !name.is_empty()).unwrap_or(&entry.key);
        if !is_external_name(name) {
            let what = format!("{} cannot name a {}", quoted(name), kind_of(key).as_str());
            external.error(log, what, "write letters, digits, '_', '.' and '-'");
            return None;
        }
        let path = format!("{}/{name}", kind_of(key).folder(variables));
        return Some(merge::pair("external".to_string(), Some(path), external.mark()));
    }
    let mut origins = ["file", "environment", "content"].into_iter().filter_map(|key| fields.member(key));
    let Some(origin) = origins.next() else {
        log.error(entry.mark, &at.path, "nothing says what is in it", FORM);
        return None;
    };
    if let Some(other) = origins.next() {
        log.error(other.mark, &other.value.path, format!("'{}' says it already", origin.name), "keep one of the two");
    }
    let text = origin.value.text(log, FORM)?;
    let value = if origin.name == "environment" { variables(text) } else { None };
    let (name, text) = value.as_deref().map_or((origin.name, text), |value| ("content", value));
    Some(merge::pair(name.to_string(), Some(text.to_string()), origin.value.mark()))
}

fn kind_of(key: &str) -> ExternalKind {
    if key == "configs" { ExternalKind::Config } else { ExternalKind::Secret }
}

impl Files<'_> {
    /// Puts what they say beside the configs and secrets that a service takes: each becomes a list of the two.
    pub(super) fn fill(&mut self, service: &mut Entry, log: &mut Log<'_>) {
        let Entry { key: name, value, .. } = service;
        for key in ["configs", "secrets"] {
            let taken = value.entries_mut().iter_mut().find(|entry| entry.key == key);
            let Some(Kind::List(items)) = taken.map(|entry| &mut entry.value.kind) else { continue };
            for (number, item) in items.iter_mut().enumerate() {
                let at = Value::new(format!("services.{name}.{key}[{number}]"), item);
                let text = self.said(key, &at, log).unwrap_or_default();
                let text = Node { mark: item.mark, kind: Kind::Scalar(Scalar { text, plain: false }) };
                let kind = mem::replace(&mut item.kind, Kind::List(Vec::new()));
                item.kind = Kind::List(vec![Node { mark: item.mark, kind }, text]);
            }
        }
    }

    /// What the config or secret says that stands at a place; none if that cannot be had, and the log says why.
    fn said(&mut self, key: &str, at: &Value<'_>, log: &mut Log<'_>) -> Option<String> {
        // One without a name is refused by whoever reads the service.
        let name = if let Kind::Map(_) = at.node.kind { at.node.get("source") } else { Some(at.node) };
        let name = name.map(Node::text).filter(|name| !name.is_empty())?;
        let Some(declared) = self.declared.get(key).and_then(|known| known.get(name)) else {
            let what = format!("the file declares no {} {}", key.trim_end_matches('s'), quoted(name));
            at.error(log, what, format!("declare it under '{key}' at the top level"));
            return None;
        };
        // What is wrong with it has been said.
        let origin = declared.value.entries().first()?;
        let (mark, path) = (origin.value.mark, format!("{key}.{name}.{}", origin.key));
        let text = origin.value.text();
        match origin.key.as_str() {
            "content" => {
                self.held.charge(Cost::of_value(text)).map_err(|what| at.error(log, what, TOO_MUCH)).ok()?;
                Some(text.to_string())
            }
            "file" | "external" => {
                let (file, is_external) = (text.to_string(), origin.key == "external");
                let found = self.ask(&file, Format::Plain);
                // A plan or a simulation does without the value. Whoever deploys is refused, by the key.
                if is_external && matches!(found, Ok(None)) {
                    let (kind, name) = (kind_of(key), file.rsplit('/').next().unwrap_or_default());
                    let what = format!("the external {} {name} has no value on this machine", kind.as_str());
                    log.warn(mark, &path, what, format!("run: {}", kind.create_command(name)));
                    return None;
                }
                let found = found.and_then(|text| text.ok_or_else(Unreadable::missing));
                let refuse = |why: Unreadable| log.error(mark, &path, format!("{file}: {}", why.what), TEXT);
                let text = found.map_err(refuse).ok()?;
                self.charge(Cost::of_value(&text), at, log)?;
                Some(text.to_string())
            }
            // Simulators have no use for it, and need not know it. Whoever deploys is refused, by the key.
            _ => {
                log.warn(mark, &path, format!("the variable {text} is not set"), "set it, or name a 'file'");
                None
            }
        }
    }
}
